"""The queries for an aggregate view, which compute windows over its archived events. This module has no IO.

`stream_sql` selects the events, `_plan.aggregate_functions` has each function, and this module joins them.
"""

from __future__ import annotations

import re
import struct
from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass
from typing import Any

from .. import _messages as messages
from .._data.features import NEVER
from .._plan.aggregate_functions import FORMULAS, WINDOW_FUNCTIONS, Count, WindowFunction
from .._plan.coverage import Reason
from .._plan.primitives import COMPARISONS, list_fields, list_window_steps
from .._plan.sql import listed, select, to_double_literal
from .._plan.window_sql import QueryParts, WindowSql
from .stream_history import StreamScan
from .stream_sql import add_archived_events
from .stream_timeline import Period, find_holes, find_incomplete_examples, list_erasure_rules, merge_periods
from .training_sql import FeatureSql, Query, ViewRead, finish_query

LIST_STRING_BYTES = 64

# If the first events lack a field, that may be chance, unless so many of them should have had it.
MIN_MISSING_VALUES = 20


@dataclass(frozen=True)
class EventSurvey:
    """What is known about the events of a view before its main query. Times are microseconds since 1970.

    Attributes:
        first_arrival: When the first event arrived that counts only from its arrival. None unless an
            example precedes that.
        first_read: The time of the oldest event that the query reads.
        new_fields: The fields that began later than that, each with the time of its first value.
        sizes: The smallest and the largest absolute value apart from zero, for the fields that need them.
        signed_fields: Those of these fields that have negative values.
        fields_without_nulls: The counted fields that every event has. Their counts equal that of all events.
    """

    first_arrival: int | None
    first_read: int
    new_fields: dict[str, int]
    sizes: dict[str, tuple[float, float]]
    signed_fields: set[str]
    fields_without_nulls: set[str]


def _list_operands(read: ViewRead, is_wanted: Callable[[WindowFunction], bool] = lambda _: True) -> list[str]:
    steps = list_window_steps(read.columns.values())
    names = {step.events.field for step in steps if is_wanted(WINDOW_FUNCTIONS[step.operation])}
    return sorted(names - {"event_time"})


def _list_sized_fields(read: ViewRead) -> list[str]:
    return _list_operands(read, lambda function: function.needs_sizes)


def _counts_from_arrival(read: ViewRead) -> str:
    return {"available": "_load IS NULL", "served": "TRUE", "event": "FALSE"}[read.visibility.known]


def list_surveyed_columns(read: ViewRead) -> list[str]:
    return ["event_time", "_known_time", "_load", "_is_copy", "_erased", *_list_operands(read)]


def write_survey(read: ViewRead) -> str:
    """Returns the query whose only row `read_survey` takes."""
    micros = read.dialect.micros
    results = [
        f"{micros}(min(c.event_time)) AS first_read",
        f"{micros}(max(c.event_time)) AS last_read, count(*) AS events",
        f"{micros}(min(CASE WHEN {_counts_from_arrival(read)} THEN c._known_time END)) AS first_arrival",
    ]
    for number, name in enumerate(_list_operands(read)):
        time = f"CASE WHEN {read.column(name)} IS NOT NULL THEN c.event_time END"
        results.append(f"{micros}(min({time})) AS first_value{number}")
        results.append(f"count({read.column(name)}) AS values{number}")
    for number, name in enumerate(_list_sized_fields(read)):
        value = f"CAST({read.column(name)} AS DOUBLE)"
        size = f"nullif(abs({value}), 0)"
        results += [f"min({size}) AS smallest{number}", f"max({size}) AS largest{number}"]
        results.append(f"min({value}) < 0 AS is_signed{number}")
    return f"{select(*results)}\nFROM {read.table('changes')} AS c WHERE NOT _erased"


def read_survey(read: ViewRead, row: Mapping[str, Any], first_example: int) -> EventSurvey:
    fields = list(enumerate(_list_operands(read)))
    can_miss_writes = first_example < (row["first_arrival"] or 0)
    floats = list(enumerate(_list_sized_fields(read)))
    erasable = {name for rule in list_erasure_rules(read) for name in rule.blanked_fields}
    counted = set(_list_operands(read, lambda function: isinstance(function, Count))) - erasable
    return EventSurvey(
        fields_without_nulls={
            name for number, name in fields if name in counted and row[f"values{number}"] == row["events"]
        },
        first_arrival=row["first_arrival"] if can_miss_writes else None,
        first_read=row["first_read"] or NEVER,
        new_fields={
            name: row[f"first_value{number}"] or NEVER
            for number, name in fields
            if _seems_new(read, row, number, name)
        },
        sizes={
            name: (row[f"smallest{number}"] or 1.0, row[f"largest{number}"] or 1.0) for number, name in floats
        },
        signed_fields={name for number, name in floats if row[f"is_signed{number}"]},
    )


def _seems_new(read: ViewRead, row: Mapping[str, Any], number: int, field: str) -> bool:
    """Whether the first events of a survey lack a field for longer than chance would explain."""
    value_count = row[f"values{number}"]
    if not value_count:
        return row["events"] > 0
    first_value = row[f"first_value{number}"]
    absence = first_value - row["first_read"]
    steps = list_window_steps(read.columns.values())
    if absence > max(step.events.window_us for step in steps if step.events.field == field):
        return True
    later_rate = (value_count - 1) / max(row["last_read"] - first_value, 1)
    return min(absence * later_rate, row["events"] - value_count) >= MIN_MISSING_VALUES


def write_query(read: ViewRead, survey: EventSurvey, scan: StreamScan) -> Query:
    return _QueryWriter(read, survey, scan).write()


def is_selected(read: ViewRead, events: messages.WindowEvents, without_nulls: Collection[str] = ()) -> str:
    """The condition under which a step reads the event `c`, apart from its window."""
    needed = [name for name in events.list_fields or [events.field] if name != "event_time"]
    conditions = [f"{read.column(name)} IS NOT NULL" for name in needed if name not in without_nulls]
    conditions += list_filter_conditions(read, events)
    conditions += list_length_conditions(read, events).values()
    return " AND ".join(conditions) or "TRUE"


def list_filter_conditions(read: ViewRead, events: messages.WindowEvents) -> list[str]:
    """The conditions that the `where` of a step puts on the event `c`."""
    types = read.view.events.fields
    return [
        _write_condition(read.column(condition.field), types[condition.field], condition)
        for condition in events.conditions
    ]


def list_length_conditions(read: ViewRead, events: messages.WindowEvents) -> dict[str, str]:
    """For each field of texts in a list, the condition that the event `c` is short enough for it."""
    return {
        name: f"length(hex({read.column(name)})) <= {2 * LIST_STRING_BYTES}"
        for name in events.list_fields
        if read.view.events.fields.get(name) in ("string", "bytes")
    }


def _write_condition(column: str, kind: str, condition: messages.EventCondition) -> str:
    values: Iterable[str]
    if kind == "bool":
        values = ("TRUE" if number else "FALSE" for number in condition.integers)
    elif condition.integers:
        values = map(str, condition.integers)
    elif condition.floats:
        # Adding zero turns -0.0 into 0.0.
        column = f"CAST({column} AS DOUBLE) + 0e0"
        numbers = struct.iter_unpack("<d", b"".join(condition.floats))
        values = (to_double_literal(number + 0.0) for (number,) in numbers)
    elif all(re.fullmatch(r"[\w .:/-]*", text, re.ASCII) for text in condition.strings):
        values = map(repr, condition.strings)
    else:
        # The engines escape other characters in different ways.
        column = f"hex({column})"
        values = (repr(text.encode().hex().upper()) for text in condition.strings)
    return f"{column} {COMPARISONS[condition.comparison].format(listed(values))}"


def _define(names_by_sql: Mapping[str, str]) -> list[str]:
    return [f"{sql} AS {name}" for sql, name in names_by_sql.items()]


class _QueryWriter:
    def __init__(self, read: ViewRead, survey: EventSurvey, scan: StreamScan) -> None:
        self._read = read
        self._survey = survey
        self._scan = scan
        self._parts = QueryParts(read.dialect)

    def write(self) -> Query:
        read = self._read
        # Translating the columns collects the parts that they need.
        results = [
            f"{self._result(column)} AS _result{position}" for position, column in read.columns.items()
        ]
        steps = read.begin_query()
        derived = _define(self._parts.event_values)
        add_archived_events(steps, read, self._scan)
        steps.add(
            "plain_events" if derived else "events",
            "Those that an example can see.",
            f"SELECT *, {read.event_time} AS _at FROM archived_events AS c WHERE _visible <= _latest",
        )
        if derived:
            comment = "The same, with the values that the features derive from each event."
            steps.add("events", comment, select("*", *derived), "FROM plain_events AS c")
        joined_parts = self._parts.write(steps)
        steps.add(
            "results",
            "The features of each example, before their defaults.",
            select("_row, _key, _time", *_define(self._parts.example_values), *results),
            *joined_parts,
        )
        features = {position: self._feature(position, column) for position, column in read.columns.items()}
        row_bytes = sum(
            24 * (1 + step.events.n if step.events.list_fields else 1)
            for step in list_window_steps(read.columns.values())
        )
        sources = ["FROM results"]
        if self._survey.first_arrival is not None:
            steps.add(
                "oldest_writes",
                "For the coverage: the oldest event of each key that was written instead of loaded.",
                f"SELECT _key, min({read.event_time}) AS _oldest_write",
                f"FROM archived_events AS c WHERE {_counts_from_arrival(read)} GROUP BY _key",
            )
            sources.append("LEFT JOIN oldest_writes USING (_key)")
        return finish_query(read, steps, sources, features, row_bytes)

    def _result(self, column: messages.TrainingColumn) -> str:
        last = column.steps[-1]
        value = self._translate(column, last)
        return value if last.operation in FORMULAS else WINDOW_FUNCTIONS[last.operation].finish(value)

    def _translate(self, column: messages.TrainingColumn, step: messages.PlanStep) -> str:
        if formula := FORMULAS.get(step.operation):
            operands = (self._translate(column, column.steps[index]) for index in step.operands)
            names = [self._parts.name_example_value(f"CAST({operand} AS DOUBLE)") for operand in operands]
            return formula.write(names)
        events = step.events
        sql = WindowSql(
            self._parts,
            events,
            is_selected(self._read, events, self._survey.fields_without_nulls),
            list_fields(self._read.view, [column])[events.field],
            self._survey.sizes.get(events.field, (1, 1)),
        )
        return WINDOW_FUNCTIONS[step.operation].write(sql)

    def _feature(self, position: int, column: messages.TrainingColumn) -> FeatureSql:
        survey = self._survey
        longest_window = max(step.events.window_us for step in column.steps)
        reasons = [("_key IS NULL", Reason.NO_KEY)]
        # Once events arrive at all, a late one is no mistake, because lookups have missed it too.
        if survey.first_arrival is not None:
            reasons.append(
                (f"_time > _oldest_write AND _time < {survey.first_arrival}", Reason.WRITTEN_LATER)
            )
        if first_value := max(survey.new_fields.get(step.events.field, 0) for step in column.steps):
            reasons.append((f"_time > {survey.first_read} AND _time <= {first_value}", Reason.BEFORE_FEATURE))
            reasons.append((f"_time < {first_value + longest_window}", Reason.INCOMPLETE_WINDOW))
        view, first_live_event = self._read.view, self._scan.first_live_event
        holes: list[Period] = []
        incomplete: list[Period] = []
        for timeline in self._scan.timelines:
            holes += find_holes(view, column, timeline, first_live_event)
            incomplete += find_incomplete_examples(view, column, timeline, first_live_event)
        for start, end in merge_periods(incomplete):
            reasons.append((f"_time >= {start} AND _time < {end}", Reason.INCOMPLETE_WINDOW))
        if (WINDOW_FUNCTIONS | FORMULAS)[column.steps[-1].operation].may_be_null:
            reasons.append((f"_result{position} IS NULL", Reason.EMPTY_WINDOW))
        return FeatureSql(f"CASE WHEN _key IS NOT NULL THEN _result{position} END", reasons, holes=holes)
