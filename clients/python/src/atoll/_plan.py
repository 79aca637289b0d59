"""The plan of a training set, which the server builds from a few primitives.

`proto/atoll/v1/admin.proto` defines the primitives, and the cases in `conformance/` show what they mean.
"""

from __future__ import annotations

from collections.abc import Iterable
from copy import deepcopy
from enum import IntEnum

from . import _messages as messages
from ._features import FeatureType
from .errors import Error, InvalidArgument

PLAN_VERSION = 1


class Primitive(IntEnum):
    """The values of `PlanOperation` that this client can translate to SQL."""

    LATEST = 1
    SUM_OF_REGIONS = 2
    MIN_OF_REGIONS = 3
    MAX_OF_REGIONS = 4
    COUNT = 5
    INTEGER_SUM = 6
    FLOAT_SUM = 7
    MIN = 8
    MAX = 9
    LAST_N = 10
    DIVIDE = 11


STORED_PRIMITIVES = {
    Primitive.LATEST,
    Primitive.SUM_OF_REGIONS,
    Primitive.MIN_OF_REGIONS,
    Primitive.MAX_OF_REGIONS,
}


def check_plan(plan: messages.DescribeTrainingSetResponse) -> None:
    """Refuses a plan of which this client might compute any part differently than a lookup does."""
    if plan.plan_version == 0:
        raise Error("the server runs release 0.2.0; upgrade it, or train with the client of that release")
    known_parts = deepcopy(plan)
    known_parts.DiscardUnknownFields()
    if plan.plan_version != PLAN_VERSION or known_parts.ByteSize() != plan.ByteSize():
        raise Error("this client does not understand the plan of the training set; upgrade the client")
    names = set()
    for column in plan.columns:
        if not _can_compute(column, plan.views[column.view]):
            raise Error(f"this client does not know how {column.name} is computed; upgrade the client")
        if column.name in names:
            message = f"`features` lists {column.name} twice, perhaps once through `*`; remove the duplicate"
            raise InvalidArgument(message, argument="features")
        names.add(column.name)


def _can_compute(column: messages.TrainingColumn, view: messages.TrainingView) -> bool:
    if not view.HasField("events"):
        return len(column.steps) == 1 and column.steps[0].operation in STORED_PRIMITIVES
    for index, step in enumerate(column.steps):
        if step.operation == Primitive.DIVIDE:
            if len(step.operands) != 2 or max(step.operands) >= index:
                return False
        elif step.operation not in set(Primitive) - STORED_PRIMITIVES or not step.events.hop_us:
            return False
    return bool(column.steps)


def type_of(column: messages.TrainingColumn) -> FeatureType:
    """Returns the type that a lookup gives this column."""
    max_length = column.steps[-1].events.n if column.steps else 0
    return FeatureType.parse(column.type, column.categories, max_length)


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
