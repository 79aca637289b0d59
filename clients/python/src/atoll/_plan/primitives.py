"""The plan of a training set, which the server builds from a few primitives.

`proto/atoll/v1/admin.proto` defines the primitives, and the cases in `conformance/` show what they mean.
"""

from __future__ import annotations

from collections.abc import Iterable
from copy import deepcopy
from enum import IntEnum
from typing import TYPE_CHECKING, Any

from .. import _messages as messages
from .._data.features import FeatureType
from .._data.frames import to_arrow_type
from ..errors import Error, InvalidArgument
from .expressions import list_dependencies, list_inputs

if TYPE_CHECKING:
    import pyarrow

PLAN_VERSION = 1

# The name of each value of `PlanOperation`, without its prefix and in lowercase.
_OPERATION_FIELD: Any = messages.PlanStep.DESCRIPTOR.fields_by_name["operation"]
OPERATIONS = {
    value.number: value.name.removeprefix("PLAN_OPERATION_").lower()
    for value in _OPERATION_FIELD.enum_type.values
    if value.number
}


class Primitive(IntEnum):
    """The values of `PlanOperation` that matter to the client itself."""

    LATEST = 1
    SUM_OF_REGIONS = 2
    MIN_OF_REGIONS = 3
    MAX_OF_REGIONS = 4
    FLOAT_SUM = 7
    DIVIDE = 11
    PERCENTILE = 14


STORED_PRIMITIVES = {
    Primitive.LATEST,
    Primitive.SUM_OF_REGIONS,
    Primitive.MIN_OF_REGIONS,
    Primitive.MAX_OF_REGIONS,
}


def check_plan(plan: messages.DescribeTrainingSetResponse) -> None:
    """Refuses a plan with any part that this client does not know. The kernel checks the steps' types."""
    known_parts = deepcopy(plan)
    known_parts.DiscardUnknownFields()
    if plan.plan_version != PLAN_VERSION or known_parts.ByteSize() != plan.ByteSize():
        raise Error(
            "this client does not understand the plan of the training set; upgrade the client, or the servers"
            " if they are older"
        )
    names = set()
    for column in plan.columns:
        if not _can_compute(column, plan.views[column.view]):
            raise Error(f"this client does not know how {column.name} is computed; upgrade the client")
        if column.name in names:
            message = f"`features` lists {column.name} twice, perhaps once through `*`; remove the duplicate"
            raise InvalidArgument(message, argument="features")
        names.add(column.name)
    steps = plan.expression_steps
    uses_later_step = any(operand >= index for index, step in enumerate(steps) for operand in step.operands)
    if uses_later_step or any(column.expression_step >= len(steps) for column in plan.computed):
        raise Error("this client does not know how the computed features are computed; upgrade the client")


def list_rounds(plan: messages.DescribeTrainingSetResponse) -> list[list[int]]:
    """Groups the numbers of the views, so that each view comes after those that supply its keys."""
    rounds = []
    waiting = {number: _list_stored_suppliers(plan, view) for number, view in enumerate(plan.views)}
    while waiting:
        known = {column.name for column in plan.columns if column.view not in waiting}
        ready = [number for number, features in waiting.items() if features <= known]
        if not ready:
            raise Error("this client cannot find the features that supply the join keys; upgrade the client")
        rounds.append(ready)
        waiting = {number: features for number, features in waiting.items() if number not in ready}
    return rounds


def _list_stored_suppliers(
    plan: messages.DescribeTrainingSetResponse, view: messages.TrainingView
) -> set[str]:
    """Replaces each computed key of a view by the stored columns that it reads."""
    suppliers = list_key_features(view)
    for column in plan.computed:
        if column.name in suppliers:
            suppliers.remove(column.name)
            suppliers |= list_dependencies(plan, column) & {stored.name for stored in plan.columns}
    return suppliers


def list_key_features(view: messages.TrainingView) -> set[str]:
    return {key.feature for key in view.keys if key.feature}


def list_used_columns(plan: messages.DescribeTrainingSetResponse) -> dict[int, messages.TrainingColumn]:
    """Returns the stored columns by their positions, without the hidden ones that nothing reads."""
    read = set(list_inputs(plan)).union(*map(list_key_features, plan.views))
    columns = enumerate(plan.columns)
    return {position: column for position, column in columns if not column.is_hidden or column.name in read}


def _can_compute(column: messages.TrainingColumn, view: messages.TrainingView) -> bool:
    if not view.HasField("events"):
        return len(column.steps) == 1 and column.steps[0].operation in STORED_PRIMITIVES
    return bool(column.steps) and all(
        step.operation in OPERATIONS and all(operand < index for operand in step.operands)
        for index, step in enumerate(column.steps)
    )


def type_of(column: messages.TrainingColumn) -> FeatureType:
    """Returns the type that a lookup gives this column."""
    max_length = column.steps[-1].events.n if column.steps else 0
    return FeatureType.parse(column.type, column.categories, max_length)


def to_history_type(kind: FeatureType) -> pyarrow.DataType:
    """The history and the kernel have vectors as plain lists, and float16 as float32."""
    element = "float32" if kind.element == "float16" else kind.element
    return to_arrow_type(FeatureType(element, kind.is_list or kind.dimension > 0))


def list_window_steps(columns: Iterable[messages.TrainingColumn]) -> list[messages.PlanStep]:
    """Returns the steps that read events."""
    return [step for column in columns for step in column.steps if step.HasField("events")]


def reach_micros(columns: Iterable[messages.TrainingColumn]) -> int:
    """Returns how much older than an example an event can be, and still count in one of these columns."""
    return max((step.events.window_us + step.events.hop_us for step in list_window_steps(columns)), default=0)


def list_field_names(columns: Iterable[messages.TrainingColumn]) -> set[str]:
    names = set()
    for step in list_window_steps(columns):
        names |= {step.events.field, *step.events.list_fields}
        names |= {condition.field for condition in step.events.conditions}
    return names


def list_fields(view: messages.TrainingView, columns: Iterable[messages.TrainingColumn]) -> dict[str, str]:
    """Returns the type of each field of the events that these columns read, and that of the event time."""
    names = list_field_names(columns)
    fields = {name: kind for name, kind in sorted(view.events.fields.items()) if name in names}
    return {"event_time": "timestamp"} | fields


def name_key_field(key: messages.TrainingKey) -> str:
    """Returns the field in which the events of an aggregate view have a join key."""
    return key.event_field or key.table_column


def add_inputs(view: messages.TrainingView, fields: Iterable[str]) -> set[str]:
    """Returns some fields together with all those from which expressions compute them."""
    found = set(fields)
    unread = list(found)
    while unread:
        if expression := view.events.expressions.get(unread.pop()):
            unread += set(expression.inputs) - found
            found.update(expression.inputs)
    return found
