"""The plan of a training set, which the server builds from a few primitives.

`proto/atoll/v1/admin.proto` defines the primitives, and the cases in `conformance/` show what they mean.
"""

from __future__ import annotations

from collections.abc import Iterable
from copy import deepcopy
from enum import IntEnum

from .. import _messages as messages
from .._data.features import FeatureType
from ..errors import Error, InvalidArgument
from .aggregate_functions import FORMULAS, WINDOW_FUNCTIONS
from .expression_sql import check_expressions, list_inputs

PLAN_VERSION = 1


class Primitive(IntEnum):
    """The values of `PlanOperation` that have a meaning outside of `aggregate_functions`."""

    LATEST = 1
    SUM_OF_REGIONS = 2
    MIN_OF_REGIONS = 3
    MAX_OF_REGIONS = 4
    FLOAT_SUM = 7
    DIVIDE = 11


STORED_PRIMITIVES = {
    Primitive.LATEST,
    Primitive.SUM_OF_REGIONS,
    Primitive.MIN_OF_REGIONS,
    Primitive.MAX_OF_REGIONS,
}

# The SQL of each `EventComparison`. It follows the field, and is given the values.
COMPARISONS = dict(
    enumerate(["IN ({})", "NOT IN ({})", "< {}", "<= {}", "> {}", ">= {}", "IS NULL", "IS NOT NULL"])
)


def check_plan(plan: messages.DescribeTrainingSetResponse) -> None:
    """Refuses a plan of which this client might compute any part differently than a lookup does."""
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
    check_expressions(plan)


def list_rounds(plan: messages.DescribeTrainingSetResponse) -> list[list[int]]:
    """Groups the numbers of the views, so that each view comes after those that supply its keys."""
    rounds = []
    waiting = {number: list_key_features(view) for number, view in enumerate(plan.views)}
    while waiting:
        known = {column.name for column in plan.columns if column.view not in waiting}
        ready = [number for number, features in waiting.items() if features <= known]
        if not ready:
            raise Error("this client cannot find the features that supply the join keys; upgrade the client")
        rounds.append(ready)
        waiting = {number: features for number, features in waiting.items() if number not in ready}
    return rounds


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
    for index, step in enumerate(column.steps):
        if formula := FORMULAS.get(step.operation):
            if len(step.operands) != formula.operand_count or max(step.operands) >= index:
                return False
        elif step.operation not in WINDOW_FUNCTIONS or not step.events.hop_us:
            return False
        if any(condition.comparison not in COMPARISONS for condition in step.events.conditions):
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
