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
    steps = plan.expression_steps
    needed = {column.expression_step}
    for index in range(column.expression_step, -1, -1):
        if index in needed:
            needed.update(steps[index].operands)
    return {steps[index].input for index in needed if steps[index].operator == "input"}
