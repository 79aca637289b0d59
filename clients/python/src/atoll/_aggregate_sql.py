"""The queries for an aggregate view, which compute windows over its archived events. This module has no IO.

An event counts from when it is visible until the start of the window has passed it. Joining each example
with the events in its windows would take quadratic time for a hot key. So sums, extremes and lists each have
their own method, which `docs/explanation/aggregates.md` illustrates.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping
from dataclasses import dataclass
from typing import Any, NamedTuple

from . import _messages as messages
from ._coverage import Reason
from ._features import NEVER
from ._float_sum_sql import find_top_bins, write_float_sum
from ._plan import Primitive, list_fields, list_window_steps, reach_micros
from ._sql import Dialect, Steps, floor_to, listed, saturate, select
from ._stream_history import StreamScan
from ._stream_sql import add_archived_events
from ._stream_timeline import Period, find_holes, find_incomplete_examples, list_erasure_rules, merge_periods
from ._training_sql import FeatureSql, Query, ViewRead, finish_query

LIST_STRING_BYTES = 64

# If the first events lack a field, that may be chance, unless so many of them should have had it.
MIN_MISSING_VALUES = 20


@dataclass(frozen=True)
class EventSurvey:
    """What is known about the events of a view before its main query. Times are microseconds since 1970.

    Attributes:
        first_event: The time of the oldest event in the history.
        first_arrival: When the first event arrived that counts only from its arrival. None unless an
            example precedes that.
        first_read: The time of the oldest event that the query reads.
        new_fields: The fields that began later than that, each with the time of its first value.
        top_bins: For each field of floats that is summed up, the result of `find_top_bins`.
        signed_fields: Those of these fields that have negative values.
        fields_without_nulls: The counted fields that every event has. Their counts equal that of all events.
        stream: Set for a view of a stream.
    """

    first_event: int
    first_arrival: int | None
    first_read: int
    new_fields: dict[str, int]
    top_bins: dict[str, range]
    signed_fields: set[str]
    fields_without_nulls: set[str]
    stream: StreamScan | None = None


def _list_operands(read: ViewRead, *operations: Primitive) -> list[str]:
    steps = list_window_steps(read.columns.values())
    return sorted({step.events.field for step in steps if step.operation in operations} - {"event_time"})


def _counts_from_arrival(read: ViewRead) -> str:
    if read.has_stream and read.visibility.known == "available":
        return "_load IS NULL"
    return {"available": "NOT _backfill", "served": "TRUE", "event": "FALSE"}[read.visibility.known]


def list_surveyed_columns(read: ViewRead) -> list[str]:
    kinds = ["_load", "_is_copy"] if read.has_stream else ["_backfill"]
    return ["event_time", "_known_time", *kinds, "_erased", *_list_operands(read, *Primitive)]


def write_survey(read: ViewRead) -> str:
    """Returns the query whose only row `read_survey` takes."""
    micros = read.dialect.micros
    results = [
        f"{micros}(min(c.event_time)) AS first_read",
        f"{micros}(max(c.event_time)) AS last_read, count(*) AS events",
        f"{micros}(min(CASE WHEN {_counts_from_arrival(read)} THEN c._known_time END)) AS first_arrival",
    ]
    for number, name in enumerate(_list_operands(read, *Primitive)):
        time = f"CASE WHEN {read.column(name)} IS NOT NULL THEN c.event_time END"
        results.append(f"{micros}(min({time})) AS first_value{number}")
        results.append(f"count({read.column(name)}) AS values{number}")
    for number, name in enumerate(_list_operands(read, Primitive.FLOAT_SUM)):
        size = f"nullif(abs({read.column(name)}), 0)"
        results.append(f"min({size}) AS smallest{number}, max({size}) AS largest{number}")
        results.append(f"min({read.column(name)}) < 0 AS is_signed{number}")
    return f"{select(*results)}\nFROM {read.table('changes')} AS c WHERE NOT _erased"


def read_survey(read: ViewRead, row: Mapping[str, Any], first_event: int, first_example: int) -> EventSurvey:
    fields = list(enumerate(_list_operands(read, *Primitive)))
    can_miss_writes = first_example < (row["first_arrival"] or 0)
    floats = list(enumerate(_list_operands(read, Primitive.FLOAT_SUM)))
    erasable = {name for rule in list_erasure_rules(read) for name in rule.blanked_fields}
    counted = set(_list_operands(read, Primitive.COUNT)) - erasable
    return EventSurvey(
        fields_without_nulls={
            name for number, name in fields if name in counted and row[f"values{number}"] == row["events"]
        },
        first_event=first_event,
        first_arrival=row["first_arrival"] if can_miss_writes else None,
        first_read=row["first_read"] or NEVER,
        new_fields={
            name: row[f"first_value{number}"] or NEVER
            for number, name in fields
            if _seems_new(read, row, number, name)
        },
        top_bins={
            name: find_top_bins(row[f"smallest{number}"] or 1.0, row[f"largest{number}"] or 1.0)
            for number, name in floats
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


def write_query(read: ViewRead, survey: EventSurvey) -> Query:
    return _QueryWriter(read, survey).write()


def is_selected(read: ViewRead, events: messages.WindowEvents, without_nulls: Collection[str] = ()) -> str:
    """The condition under which a step reads the event `c`, apart from its window."""
    types = read.view.events.fields
    needed = [name for name in events.list_fields or [events.field] if name != "event_time"]
    conditions = [f"{read.column(name)} IS NOT NULL" for name in needed if name not in without_nulls]
    for condition in events.conditions:
        conditions.append(_is_one_of(read.column(condition.field), types[condition.field], condition))
    # Events that are older than a list may have longer strings than it keeps.
    for name in events.list_fields:
        if types.get(name) in ("string", "bytes"):
            conditions.append(f"length(hex({read.column(name)})) <= {2 * LIST_STRING_BYTES}")
    return " AND ".join(conditions) or "TRUE"


def _is_one_of(column: str, kind: str, condition: messages.EventCondition) -> str:
    if kind == "bool":
        return f"{column} IN ({listed('TRUE' if number else 'FALSE' for number in condition.integers)})"
    if condition.integers:
        return f"{column} IN ({listed(map(str, condition.integers))})"
    if all(re.fullmatch(r"[\w .:/-]*", text, re.ASCII) for text in condition.strings):
        return f"{column} IN ({listed(map(repr, condition.strings))})"
    # The engines escape other characters in different ways.
    return f"hex({column}) IN ({listed(repr(text.encode().hex().upper()) for text in condition.strings)})"


class _Window(NamedTuple):
    length: int
    hop: int

    @property
    def label(self) -> str:
        """The length as a part of names."""
        units = {"d": 86_400_000_000, "h": 3_600_000_000, "m": 60_000_000, "s": 1_000_000, "us": 1}
        return next(f"{self.length // size}{unit}" for unit, size in units.items() if self.length % size == 0)

    @property
    def exit_time(self) -> str:
        """The first time at which the window no longer contains the event of the time `_at`."""
        return f"{floor_to('_at', self.hop)} + {self.hop + self.length}"


class _Sums:
    """Sums of integers. An event is added when it enters a window, and subtracted when it leaves."""

    def __init__(self, dialect: Dialect) -> None:
        self._dialect = dialect
        # The name of each aggregate over some events, by its SQL.
        self._terms: dict[str, str] = {}
        # The term and the window of each sum, by its name.
        self._sums: dict[str, tuple[str, _Window]] = {}

    def __bool__(self) -> bool:
        return bool(self._sums)

    def count(self, window: _Window, condition: str) -> str:
        return self._add(window, f"count(CASE WHEN {condition} THEN 1 END)", "_count")

    def sum(self, window: _Window, condition: str, integer: str) -> str:
        term = self._dialect.wide_sum.format(f"CASE WHEN {condition} THEN {integer} ELSE 0 END")
        return self._add(window, term, "_sum")

    def _add(self, window: _Window, sql: str, prefix: str) -> str:
        term = self._terms.setdefault(sql, f"{prefix}{len(self._terms)}")
        name = f"{term}_{window.label}"
        self._sums[name] = (term, window)
        return name

    def write(self, steps: Steps) -> None:
        """Adds the steps up to `sums`, which has a row for each example."""
        windows = sorted({window for _, window in self._sums.values()})
        entry = "greatest(_visible, _earliest)"
        steps.add(
            "stays",
            "When events enter the windows and leave each one, clamped to the period of the key's examples.",
            select(
                f"_key, {entry} AS _entry",
                *(
                    f"least(greatest({window.exit_time}, {entry}), _latest + 1) AS _exit_{window.label}"
                    for window in windows
                ),
                *(f"{sql} AS {term}" for sql, term in self._terms.items()),
            ),
            "FROM events AS c GROUP BY ALL",
            is_shared=True,
        )
        entries = [
            f"CASE WHEN _exit_{window.label} > _entry THEN {term} ELSE 0 END AS {name}"
            for name, (term, window) in self._sums.items()
        ]
        steps.add(
            "timeline",
            "What each entry adds and each exit subtracts, and the examples.",
            select("_key, _entry AS _time, NULL AS _row", *entries),
            "FROM stays",
            *map(self._select_exits, windows),
            f"UNION ALL SELECT _key, _time, _row{', 0' * len(self._sums)} FROM keyed_examples",
        )
        self._add_running_sums(steps)

    def _select_exits(self, window: _Window) -> str:
        def subtract(term: str) -> str:
            return f"CAST(-sum({term}) AS BIGINT)" if term.startswith("_count") else f"-sum({term})"

        changes = listed(subtract(term) if own == window else "0" for term, own in self._sums.values())
        time = f"_exit_{window.label}"
        return (
            f"UNION ALL SELECT _key, {time}, NULL, {changes}\n"
            f"FROM stays WHERE {time} > _entry GROUP BY _key, {time}"
        )

    def _add_running_sums(self, steps: Steps) -> None:
        sums = [f"sum({name}) OVER so_far AS {name}" for name in self._sums]
        order = "_time, _row NULLS FIRST"
        is_example = "_row IS NOT NULL"
        if self._dialect.keeps_row_order:
            # This takes half the time of a window with partitions. Should a later version of the engine
            # reorder the rows, the query fails instead of returning wrong sums.
            is_unsorted = (
                "_key < lag(_key) OVER () OR _key = lag(_key) OVER () AND _time < lag(_time) OVER ()"
            )
            is_example = (
                f"CASE WHEN _is_unsorted THEN error('the timeline is not sorted') ELSE {is_example} END"
            )
            steps.add(
                "running_sums",
                "The entries and exits of a key add up to zero, so one running sum serves all keys.",
                select("_row, _key, _time", f"{is_unsorted} AS _is_unsorted", *sums),
                f"FROM (SELECT * FROM timeline ORDER BY _key, {order})",
                "WINDOW so_far AS (ROWS UNBOUNDED PRECEDING)",
            )
        else:
            steps.add(
                "running_sums",
                "The sums of each key at each moment.",
                select("_row, _key, _time", *sums),
                "FROM timeline",
                f"WINDOW so_far AS (PARTITION BY _key ORDER BY {order} ROWS UNBOUNDED PRECEDING)",
            )
        steps.add("sums", "The sums of each example.", f"SELECT * FROM running_sums WHERE {is_example}")


class _Extremes:
    """The minima and maxima of one window. They cannot be subtracted, so time is split into buckets of one
    hop, during which no event leaves the window."""

    def __init__(self, window: _Window) -> None:
        self.name = f"extremes_{window.label}"
        self._window = window
        # The name of each extreme, by its function and its value for one event.
        self._names: dict[tuple[str, str], str] = {}

    def add(self, function: str, condition: str, value: str) -> str:
        extreme = (function, f"CASE WHEN {condition} THEN {value} END")
        return f"{self.name}.{self._names.setdefault(extreme, f'_{function}{len(self._names)}')}"

    def write(self, steps: Steps, dialect: Dialect) -> None:
        length, hop = self._window
        label = self._window.label
        bucket = floor_to(f"_time - {length}", hop)
        first_bucket = floor_to(f"_visible - {length}", hop)
        # A block is as long as a window. Joining on it keeps the join below from comparing all pairs.
        block = (length // hop + 1) * hop
        blocks = dialect.series.format(floor_to(f"_first + {hop}", block), "_last", block)
        names = listed(self._names.values())
        combined = listed(f"{function}({name}) AS {name}" for (function, _), name in self._names.items())
        steps.add(
            f"buckets_{label}",
            "The buckets that have examples. A bucket is named after the start of its window.",
            select(f"DISTINCT _key, {bucket} AS _bucket", f"{floor_to(bucket, block)} AS _block"),
            "FROM keyed_examples",
        )
        steps.add(
            f"arrivals_{label}",
            "Each event with the bucket in which it arrives, and the last one in which it counts.",
            select(
                f"_key, _visible, {first_bucket} AS _bucket, {floor_to('_at', hop)} AS _last",
                *(f"{value} AS {name}" for (_, value), name in self._names.items()),
            ),
            f"FROM events AS c WHERE {first_bucket} <= _at",
        )
        steps.add(
            f"tiles_{label}",
            "The extremes of the events that count in the same buckets.",
            f"SELECT _key, _bucket AS _first, _last, {combined}",
            f"FROM arrivals_{label} WHERE _bucket < _last GROUP BY _key, _bucket, _last",
        )
        steps.add(
            f"carried_{label}",
            "The extremes with which each bucket begins.",
            f"SELECT _key, _bucket, {combined}",
            f"FROM (SELECT *, {blocks} AS _block FROM tiles_{label}) AS spread",
            f"JOIN buckets_{label} USING (_key, _block)",
            "WHERE _bucket > _first AND _bucket <= _last GROUP BY _key, _bucket",
        )
        steps.add(
            f"timeline_{label}",
            "In each bucket: what is carried into it, the events that arrive, and the examples.",
            f"SELECT _key, _bucket, _bucket AS _time, NULL AS _row, {names} FROM carried_{label}",
            f"UNION ALL SELECT _key, _bucket, _visible, NULL, {names}",
            f"FROM arrivals_{label} SEMI JOIN buckets_{label} USING (_key, _bucket)",
            f"UNION ALL SELECT _key, {bucket}, _time, _row{', NULL' * len(self._names)} FROM keyed_examples",
        )
        steps.add(
            self.name,
            "The extremes so far in each bucket.",
            select(
                "_row",
                *(f"{function}({name}) OVER so_far AS {name}" for (function, _), name in self._names.items()),
            ),
            f"FROM timeline_{label} WINDOW so_far AS (",
            "  PARTITION BY _key, _bucket ORDER BY _time, _row NULLS FIRST ROWS UNBOUNDED PRECEDING)",
        )


@dataclass(frozen=True)
class _List:
    """The newest `n` events. Each event is offered only to the examples between its arrival and its end, so
    an example chooses among about `n` events, however hot its key is."""

    window: _Window
    n: int
    condition: str
    fields: tuple[str, ...]

    def write(self, name: str, steps: Steps, dialect: Dialect) -> None:
        items = [f"_item{index}" for index in range(len(self.fields))]
        names = listed(items)
        newest_first = listed(f"{column} DESC" for column in ["_at", *self.fields])
        next_newer = f"PARTITION BY _key ORDER BY _rank ROWS BETWEEN {self.n} PRECEDING AND 1 PRECEDING"
        steps.add(
            f"{name}_events",
            "The events of the list, ranked from the newest one.",
            select(
                "_key, _visible, _at",
                listed(f"{field} AS {item}" for field, item in zip(self.fields, items)),
                f"row_number() OVER (PARTITION BY _key ORDER BY {newest_first}, _visible) AS _rank",
            ),
            f"FROM events AS c WHERE {self.condition}",
        )
        steps.add(
            f"{name}_stays",
            f"An event ends when it leaves the window, or once the {self.n} next newer ones are visible.",
            f"SELECT *, least({self.window.exit_time},",
            f"  CASE WHEN _rank > {self.n} THEN max(_visible) OVER ({next_newer}) END) AS _end",
            f"FROM {name}_events",
        )
        steps.add(
            f"{name}_timeline",
            "The arrival and the end of each event, and the examples.",
            f"SELECT _key, _visible AS _time, NULL AS _row, _rank, {names}",
            f"FROM {name}_stays WHERE _visible < _end",
            f"UNION ALL SELECT _key, _end, NULL, _rank, {names} FROM {name}_stays WHERE _visible < _end",
            f"UNION ALL SELECT _key, _time, _row, NULL{', NULL' * len(items)} FROM keyed_examples",
        )
        steps.add(
            f"{name}_numbered",
            "The same, with the number of the key's examples so far.",
            "SELECT *, count(_row) OVER (",
            "  PARTITION BY _key ORDER BY _time, _row NULLS FIRST ROWS UNBOUNDED PRECEDING) AS _number",
            f"FROM {name}_timeline",
            is_shared=True,
        )
        steps.add(
            f"{name}_ranges",
            "The numbers of the first and the last example that may list each event.",
            f"SELECT _key, _rank, {names}, min(_number) + 1 AS _first, max(_number) AS _last",
            f"FROM {name}_numbered WHERE _row IS NULL GROUP BY _key, _rank, {names}",
        )
        steps.add(
            f"{name}_offers",
            "Each event once for each of these examples.",
            f"SELECT *, {dialect.series.format('_first', '_last', 1)} AS _number",
            f"FROM {name}_ranges WHERE _first <= _last",
        )
        steps.add(
            name,
            "The newest events that were offered to each example.",
            select("_row", *(f"{dialect.first_values.format(item, self.n)} AS {item}" for item in items)),
            f"FROM {name}_offers",
            f"JOIN (SELECT _key, _row, _number FROM {name}_numbered WHERE _row IS NOT NULL) AS numbers",
            "USING (_key, _number) GROUP BY _row",
        )


class _QueryWriter:
    def __init__(self, read: ViewRead, survey: EventSurvey) -> None:
        self._read = read
        self._survey = survey
        self._sums = _Sums(read.dialect)
        self._extremes: dict[_Window, _Extremes] = {}
        self._lists: dict[_List, str] = {}

    def write(self) -> Query:
        read = self._read
        # Translating the columns collects the sums, extremes and lists that they need.
        results = [
            f"{self._result(column)} AS _result{position}" for position, column in read.columns.items()
        ]
        steps = read.begin_query()
        self._select_events(steps)
        if self._sums:
            self._sums.write(steps)
        for extremes in self._extremes.values():
            extremes.write(steps, read.dialect)
        for events, name in self._lists.items():
            events.write(name, steps, read.dialect)
        joined = [*(extremes.name for extremes in self._extremes.values()), *self._lists.values()]
        steps.add(
            "results",
            "The features of each example, before their defaults.",
            select("_row, _key, _time", *results),
            f"FROM {'sums' if self._sums else 'keyed_examples'}",
            *(f"LEFT JOIN {name} USING (_row)" for name in joined),
        )
        features = {position: self._feature(position, column) for position, column in read.columns.items()}
        row_bytes = sum(24 * (1 + step.events.n) for step in list_window_steps(read.columns.values()))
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

    def _select_events(self, steps: Steps) -> None:
        read = self._read
        fields = listed(map(read.column, list_fields(read.view, read.columns.values())))
        if self._survey.stream:
            add_archived_events(steps, read, self._survey.stream)
            steps.add(
                "events",
                "Those that an example can see.",
                f"SELECT *, {read.event_time} AS _at FROM archived_events AS c WHERE _visible <= _latest",
            )
            return
        place = "c._source, c._topic, c._partition, c._offset"
        steps.add(
            "archived_events",
            "The events of the examples' keys that can be in a window, unless they were erased.",
            select(
                f"_key, _earliest, _latest, c._backfill, {place}",
                f"{read.visible_time()} AS _visible",
                fields,
            ),
            read.from_changes_of_examples(),
            read.unless_erased("c._deleted_through < {erasures}._deleted_through"),
            f"WHERE NOT c._erased AND {read.event_time} >= _earliest - {reach_micros(read.columns.values())}",
            is_shared=True,
        )
        columns = f"_key, _earliest, _latest, {fields}"
        steps.add(
            "events",
            "A record that was read again after a data loss can be archived twice, but counts once.",
            f"SELECT {columns}, {read.event_time} AS _at, _visible",
            "FROM archived_events AS c WHERE _visible <= _latest AND _offset IS NULL",
            f"UNION ALL SELECT {columns}, {read.event_time}, min(_visible)",
            "FROM archived_events AS c WHERE _visible <= _latest AND _offset IS NOT NULL",
            f"GROUP BY {columns}, {place}",
        )

    def _result(self, column: messages.TrainingColumn) -> str:
        last = column.steps[-1]
        value = self._translate(column, last)
        # As at a server, a sum of integers is exact, and only the feature itself saturates.
        if last.operation == Primitive.INTEGER_SUM:
            return saturate(value, "int64")
        return value

    def _translate(self, column: messages.TrainingColumn, step: messages.PlanStep) -> str:
        read, events = self._read, step.events
        operation = Primitive(step.operation)
        if operation == Primitive.DIVIDE:
            dividend, divisor = (self._translate(column, column.steps[index]) for index in step.operands)
            return f"(CAST({dividend} AS DOUBLE) / nullif(CAST({divisor} AS DOUBLE), 0))"
        window = _Window(events.window_us, events.hop_us)
        condition = is_selected(read, events, self._survey.fields_without_nulls)
        field = read.column(events.field)
        match operation:
            case Primitive.COUNT:
                return f"CAST({self._sums.count(window, condition)} AS BIGINT)"
            case Primitive.INTEGER_SUM:
                return self._sums.sum(window, condition, field)
            case Primitive.FLOAT_SUM:
                return write_float_sum(
                    f"CAST({field} AS DOUBLE)",
                    self._survey.top_bins[events.field],
                    lambda integer: self._sums.sum(window, condition, integer),
                    read.dialect,
                )
            case Primitive.MIN | Primitive.MAX:
                extremes = self._extremes.setdefault(window, _Extremes(window))
                return extremes.add(operation.name.lower(), condition, field)
            case Primitive.LAST_N:
                shared = _List(window, events.n, condition, tuple(map(read.column, events.list_fields)))
                name = self._lists.setdefault(shared, f"list{len(self._lists)}")
                return f"coalesce({name}._item{shared.fields.index(field)}, {read.dialect.empty_list})"
            case _:
                raise AssertionError(f"check_plan has let {operation.name} read events")

    def _feature(self, position: int, column: messages.TrainingColumn) -> FeatureSql:
        survey = self._survey
        longest_window = max(step.events.window_us for step in column.steps)
        reasons = [("_key IS NULL", Reason.NO_KEY)]
        # Once events arrive at all, a late one is no mistake, because lookups have missed it too.
        if survey.first_arrival is not None:
            reasons.append(
                (f"_time > _oldest_write AND _time < {survey.first_arrival}", Reason.WRITTEN_LATER)
            )
        first_event = survey.first_event
        if first_value := max(survey.new_fields.get(step.events.field, 0) for step in column.steps):
            reasons.append((f"_time > {survey.first_read} AND _time <= {first_value}", Reason.BEFORE_FEATURE))
            first_event = first_value
        if first_value or not survey.stream:
            reasons.append((f"_time < {first_event + longest_window}", Reason.INCOMPLETE_WINDOW))
        holes: list[Period] = []
        if scan := survey.stream:
            view = self._read.view
            incomplete: list[Period] = []
            for timeline in scan.timelines:
                holes += find_holes(view, column, timeline, scan.first_live_event)
                incomplete += find_incomplete_examples(view, column, timeline, scan.first_live_event)
            for start, end in merge_periods(incomplete):
                reasons.append((f"_time >= {start} AND _time < {end}", Reason.INCOMPLETE_WINDOW))
        if column.steps[-1].operation in (Primitive.MIN, Primitive.MAX, Primitive.DIVIDE):
            reasons.append((f"_result{position} IS NULL", Reason.EMPTY_WINDOW))
        return FeatureSql(f"CASE WHEN _key IS NOT NULL THEN _result{position} END", reasons, holes=holes)
