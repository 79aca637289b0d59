"""What the computed features of a plan read."""

from __future__ import annotations

from .. import _messages as messages


def list_inputs(plan: messages.DescribeTrainingSetResponse) -> list[str]:
    """Returns the names of the columns and join keys that the expressions read."""
    return list(dict.fromkeys(step.input for step in plan.expression_steps if step.operator == "input"))


def list_dependencies(
    plan: messages.DescribeTrainingSetResponse, column: messages.TrainingColumn
) -> set[str]:
    """Returns the inputs that a computed feature reads, also through other computed features."""
    steps = (plan.expression_steps[index] for index in _list_steps(plan, column))
    return {step.input for step in steps if step.operator == "input"}


def select_computed(
    plan: messages.DescribeTrainingSetResponse, column: messages.TrainingColumn
) -> messages.DescribeTrainingSetResponse:
    """Returns a plan with only one of the computed features, and only the steps that this one needs."""
    numbers = {old: new for new, old in enumerate(_list_steps(plan, column))}
    selected = messages.DescribeTrainingSetResponse(
        views=[messages.TrainingView(keys=view.keys) for view in plan.views],
        columns=[messages.TrainingColumn(name=stored.name, type=stored.type) for stored in plan.columns],
        request=plan.request,
        computed=[column],
        expression_steps=[plan.expression_steps[old] for old in numbers],
    )
    selected.computed[0].expression_step = len(numbers) - 1
    for step in selected.expression_steps:
        step.operands[:] = [numbers[old] for old in step.operands]
    return selected


def _list_steps(plan: messages.DescribeTrainingSetResponse, column: messages.TrainingColumn) -> list[int]:
    needed = {column.expression_step}
    for index in range(column.expression_step, -1, -1):
        if index in needed:
            needed.update(plan.expression_steps[index].operands)
    return sorted(needed)
