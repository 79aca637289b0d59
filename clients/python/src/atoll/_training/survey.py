"""Concludes from the kernel's survey of a history for which examples a column is incomplete. It has no IO.

`features/training/src/survey.rs` defines the survey, and `coverage.rs` beside it defines the result.
"""

from __future__ import annotations

from typing import Any

from .. import _messages as messages
from .._data.features import NEVER
from .._plan.coverage import Reason
from .._plan.primitives import list_window_steps
from .._scans.stream_history import StreamScan
from .._scans.stream_timeline import (
    Period,
    find_holes,
    find_incomplete_examples,
    list_stream_fields,
    merge_periods,
)
from .._scans.view_read import ViewRead
from .kernel_plan import Json

# If the first events lack a field, that may be chance, unless so many of them should have had it.
MIN_MISSING_VALUES = 20


def describe_row_coverage(survey: Json, *, has_older_changes: bool) -> list[Json]:
    """A view `has_older_changes` if some were skipped because they had expired."""
    return [
        {
            "history_start": 0 if has_older_changes else survey["first"],
            "first_write": _or_zero(field["first_write"]),
            "periods": [_to_period(survey["first"], field["first_value"], Reason.BEFORE_FEATURE)],
        }
        for field in survey["fields"]
    ]


def list_field_surveys(read: ViewRead, survey: Json) -> dict[str, Json]:
    """Returns what is known of each field that a column aggregates."""
    operands = {step.events.field for step in list_window_steps(read.columns.values())}
    fields = zip(list_stream_fields(read), survey["fields"])
    return {name: field_survey for name, field_survey in fields if name in operands}


def find_new_fields(read: ViewRead, survey: Json) -> dict[str, int]:
    """Returns the stored fields that seem to begin after the first event, with their first values' times."""
    return {
        name: field["first_value"]
        for name, field in list_field_surveys(read, survey).items()
        if name not in read.view.events.expressions and _seems_new(read, survey, name, field)
    }


def _seems_new(read: ViewRead, survey: Json, name: str, field: Json) -> bool:
    """Whether the first events of a survey lack a field for longer than chance would explain."""
    if not field["values"]:
        return survey["rows"] > 0
    absence = field["first_value"] - survey["first"]
    steps = list_window_steps(read.columns.values())
    if absence > max(step.events.window_us for step in steps if step.events.field == name):
        return True
    later_rate = (field["values"] - 1) / max(survey["last"] - field["first_value"], 1)
    return min(absence * later_rate, survey["rows"] - field["values"]) >= MIN_MISSING_VALUES


def describe_event_coverage(
    read: ViewRead, scan: StreamScan, survey: Json, new_fields: dict[str, int]
) -> list[Json]:
    coverage = []
    for column in read.columns.values():
        periods = []
        if first_value := max(new_fields.get(step.events.field, 0) for step in column.steps):
            longest_window = max(step.events.window_us for step in column.steps)
            periods.append(_to_period(survey["first"] + 1, first_value + 1, Reason.BEFORE_FEATURE))
            periods.append(_to_period(-NEVER, first_value + longest_window, Reason.INCOMPLETE_WINDOW))
        incomplete = merge_periods(
            period
            for timeline in scan.timelines
            for period in find_incomplete_examples(read.view, column, timeline, scan.first_live_event)
        )
        periods += [_to_period(start, end, Reason.INCOMPLETE_WINDOW) for start, end in incomplete]
        first_write = _or_zero(survey["first_arrival"])
        coverage.append({"history_start": -NEVER, "first_write": first_write, "periods": periods})
    return coverage


def list_holes(read: ViewRead, scan: StreamScan, column: messages.TrainingColumn) -> list[Period]:
    """Returns the periods in which a column's stream lacks events."""
    return [
        hole
        for timeline in scan.timelines
        for hole in find_holes(read.view, column, timeline, scan.first_live_event)
    ]


def _to_period(start: int, end: int, reason: Reason) -> tuple[Any, ...]:
    return start, end, reason.name.lower()


def _or_zero(time: int) -> int:
    return 0 if time == NEVER else time
