"""The queries for a view that stores rows. This module has no IO.

For each example and feature, the change with the largest version wins among those that the example can see.
Then the TTL and the default apply. `docs/internals/history.md` says why an as-of join cannot do that.

A change may set only some features, so each feature can have its own winner. But usually they are written
together. A first, cheap query finds such *groups*, and the main query looks for one winner for each group.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Any

from .. import _messages as messages
from .._data.features import NEVER, FeatureType
from .._plan.coverage import Reason
from .._plan.primitives import Primitive
from .._plan.sql import INFINITY, Dialect, exceeds_float32, listed, saturate, select
from .training_sql import FeatureSql, Query, ViewRead, finish_query

# Each group needs a join, and the time to plan a query grows faster than the number of its joins.
GROUPS_PER_QUERY = 8


@dataclass(frozen=True)
class ChangeSurvey:
    """What is known about the changes of a view before its main query. Times are microseconds since 1970.

    Attributes:
        history_start: Examples before this time precede all changes, including those that were not read.
        first_change: When the first change that was read became visible.
        first_writes: For each column, when its first value arrived that is not from a backfill.
        first_values: For each column, when its first value became visible.
        groups: The columns that are always set together.
        value_bytes: For each column, about the size of its largest value.
    """

    history_start: int
    first_change: int
    first_writes: dict[int, int]
    first_values: dict[int, int]
    groups: list[list[int]]
    value_bytes: dict[int, int]


def write_survey(read: ViewRead) -> str:
    """Returns the query whose only row `read_survey` takes."""
    visible = replace(read, visibility=replace(read.visibility, has_delays=False)).visible_time()
    if read.view.switches:
        starts = "".join(f" WHEN {switch.generation} THEN {switch.at_us}" for switch in read.view.switches)
        visible = (
            f"greatest({visible}, CASE coalesce(c._generation, {read.view.id}){starts} ELSE {NEVER} END)"
        )
    results = ["min(_visible) AS first_change"]
    for position, column in read.columns.items():
        is_set = _is_set(read, column)
        results.append(f"min(CASE WHEN {is_set} THEN _visible END) AS first_value{position}")
        results.append(f"min(CASE WHEN {is_set} THEN _written END) AS first_write{position}")
        # Two columns get the same number only if the same changes set them.
        results.append(f"bit_xor(CASE WHEN {is_set} THEN _row_hash END) AS setters{position}")
        if size := _variable_size(read, column):
            results.append(f"max({size}) AS bytes{position}")
    written = f"CASE WHEN NOT _backfill THEN {visible} END"
    added = f"{visible} AS _visible, {written} AS _written, {read.dialect.row_hash} AS _row_hash"
    changes = f"SELECT *, {added} FROM {read.table('changes')} AS c"
    return f"{select(*results)}\nFROM ({changes}) AS c\n{_unless_replaced(read)}\nWHERE {_is_counted(read)}"


def read_survey(read: ViewRead, row: Mapping[str, Any], *, has_older_changes: bool) -> ChangeSurvey:
    """Reads the survey. A view `has_older_changes` if some were skipped because they had expired."""
    groups: dict[object, list[int]] = {}
    value_bytes = {}
    for position, column in read.columns.items():
        groups.setdefault((row[f"setters{position}"], _combines_regions(column)), []).append(position)
        fixed_bytes = 16 + 4 * FeatureType.parse(column.stored_type).dimension
        value_bytes[position] = fixed_bytes + (row.get(f"bytes{position}") or 0)
    first_change = row["first_change"] or NEVER
    return ChangeSurvey(
        history_start=0 if has_older_changes else first_change,
        first_change=first_change,
        first_writes={position: row[f"first_write{position}"] or 0 for position in read.columns},
        first_values={position: row[f"first_value{position}"] or NEVER for position in read.columns},
        groups=list(groups.values()),
        value_bytes=value_bytes,
    )


def write_queries(read: ViewRead, survey: ChangeSurvey) -> list[Query]:
    queries = []
    for start in range(0, len(survey.groups), GROUPS_PER_QUERY):
        groups = survey.groups[start : start + GROUPS_PER_QUERY]
        columns = {position: read.columns[position] for group in groups for position in group}
        queries.append(_QueryWriter(replace(read, columns=columns), survey, groups).write())
    return queries


@dataclass(frozen=True)
class _Cell:
    """What has one winner: a group of columns, or one region's values of a group with `combine`.

    Attributes:
        is_set: The condition under which a change sets it.
    """

    number: int
    positions: list[int]
    is_set: str


class _QueryWriter:
    def __init__(self, read: ViewRead, survey: ChangeSurvey, groups: list[list[int]]) -> None:
        self._read = read
        self._survey = survey
        self._steps = read.begin_query()
        self._ttl = read.view.ttl_us if read.view.HasField("ttl_us") else None
        self._cells: list[_Cell] = []
        for group in groups:
            column = read.columns[group[0]]
            conditions = [_is_set(read, column)]
            if _combines_regions(column):
                regions = read.visibility.regions
                conditions = [f"{conditions[0]} AND c._value_region = {region}" for region in regions]
            for condition in conditions:
                self._cells.append(_Cell(len(self._cells), group, condition))

    def write(self) -> Query:
        self._select_changes()
        self._rank_changes()
        self._find_late_data()
        self._find_winners()
        sources = ["FROM winners", *map(self._join_values, self._cells)]
        if self._read.sees_folded_backfills:
            sources.append(self._join_corrections_of_folded_rows())
        features = {position: self._feature(position) for position in self._read.columns}
        row_bytes = sum(self._survey.value_bytes[position] for position in features)
        return finish_query(self._read, self._steps, sources, features, row_bytes)

    def _select_changes(self) -> None:
        read = self._read
        is_erased = (
            "(c.event_time < {erasures}.event_time"
            " OR c.event_time = {erasures}.event_time AND c._write_time <= {erasures}._write_time)"
        )
        self._steps.add(
            "changes_of_examples",
            "The changes of the examples' keys, unless they were erased or replaced.",
            select(
                f"_key, _earliest, _latest, {read.event_time} AS _at, {read.known_time} AS _known",
                f"{read.visible_time()} AS _visible",
                "c._write_time, c._origin, c._backfill, c._backfill_time, c._deleted",
                *(f"c._deleted OR {cell.is_set} AS _sets{cell.number}" for cell in self._cells),
                *(
                    f"{read.column(column.table_column)} AS _f{position}"
                    for position, column in read.columns.items()
                ),
            ),
            read.from_changes_of_examples(),
            read.unless_erased(is_erased),
            _unless_replaced(read),
            *([_unless_before_baseline(read)] if read.baseline_ends else []),
            f"WHERE {_is_counted(read)}",
        )

    def _rank_changes(self) -> None:
        # Backfills of one event time are ordered by their known times, and then by when they were made.
        written = "CASE WHEN _backfill THEN _known ELSE (_write_time >> 16) * 1000 END"
        version = f"_at, {written}, _backfill_time NULLS FIRST, _write_time, _origin, _deleted"
        # A baseline repeats versions. Spark may compute this step twice, and must rank them alike.
        tie_breakers = listed(["_visible", *(f"_sets{cell.number}" for cell in self._cells)])
        is_relevant = "least(_visible, _at) <= _latest"
        if self._ttl is not None:
            is_relevant += f" AND greatest(_at, _known) >= _earliest - {self._ttl}"
        self._steps.add(
            "ranked_changes",
            "The changes that can matter to some example. Of two changes, the one with the higher rank wins.",
            select(
                "*",
                f"row_number() OVER (PARTITION BY _key ORDER BY\n    {version}, {tie_breakers}) AS _rank",
            ),
            f"FROM changes_of_examples WHERE {is_relevant}",
            is_shared=True,
        )

    def _find_late_data(self) -> None:
        # It is no mistake to write a row that was also backfilled, or to restate one that came in time.
        only_written = [
            f"CASE WHEN bool_and(NOT _backfill) FILTER (WHERE _sets{cell.number}) THEN _at END"
            f" AS _written{cell.number}"
            for cell in self._cells
        ]
        expired_until = "CAST(NULL AS BIGINT)"
        if self._ttl is not None and self._read.visibility.known == "available":
            known = "min(_known) FILTER (WHERE _backfill)"
            expired_until = f"CASE WHEN {known} >= _at + {self._ttl} THEN {known} + {self._ttl} END"
        self._steps.add(
            "late_data",
            "For the coverage: past rows that were only written, or expired before they were known.",
            select("_key, _at", f"{expired_until} AS _expired_until", *only_written),
            "FROM ranked_changes",
            f"WHERE NOT _deleted AND (_backfill OR _at < {max(self._survey.first_writes.values())})",
            "GROUP BY _key, _at",
        )

    def _find_winners(self) -> None:
        numbers = [cell.number for cell in self._cells]
        late = ["_expired_until", *(f"_written{number}" for number in numbers)]
        no_ranks = listed(["NULL"] * len(numbers))
        self._steps.add(
            "timeline",
            "Each change when it becomes visible, late data when it happened, and the examples.",
            select(
                "_key, _visible AS _time, NULL AS _row",
                *(f"CASE WHEN _sets{number} THEN _rank END AS _rank{number}" for number in numbers),
                listed(f"NULL AS {name}" for name in late),
            ),
            "FROM ranked_changes",
            f"UNION ALL SELECT _key, _at + 1, NULL, {no_ranks}, {listed(late)}",
            f"FROM late_data WHERE coalesce({listed(late)}) IS NOT NULL",
            f"UNION ALL SELECT _key, _time, _row, {no_ranks}{', NULL' * len(late)} FROM keyed_examples",
        )
        self._steps.add(
            "leaders",
            "For each cell, the highest rank and the newest late data so far.",
            select(
                "_key, _time, _row",
                *(f"max(_rank{number}) OVER so_far AS _winner{number}" for number in numbers),
                *(f"max({name}) OVER so_far AS {name}" for name in late),
            ),
            "FROM timeline",
            "WINDOW so_far AS (PARTITION BY _key ORDER BY _time, _row NULLS FIRST ROWS UNBOUNDED PRECEDING)",
        )
        self._steps.add(
            "winners",
            "For each example and cell, the rank of the change that wins.",
            "SELECT * FROM leaders WHERE _row IS NOT NULL",
            is_shared=True,
        )

    def _join_values(self, cell: _Cell) -> str:
        name = f"cell{cell.number}"
        is_winner = f"{name}._key = winners._key AND {name}._rank = _winner{cell.number}"
        # An engine that does not keep shared steps would find the winners again for each cell.
        if not self._read.dialect.materialized:
            return f"LEFT JOIN ranked_changes AS {name} ON {is_winner}"
        self._steps.add(
            name,
            "The values of the changes that win this cell for some example.",
            select(
                "_key, _rank, _at, _deleted",
                listed(f"_f{position}" for position in cell.positions),
            ),
            f"FROM ranked_changes AS {name} SEMI JOIN winners ON {is_winner}",
        )
        return f"LEFT JOIN {name} ON {is_winner}"

    def _join_corrections_of_folded_rows(self) -> str:
        """A correction can take back a row that a fold has kept, and the rows before that one are gone."""
        read = self._read
        has_key = " AND ".join(read.list_key_conditions()) or "TRUE"
        self._steps.add(
            "last_corrections",
            "For the coverage: the newest event time in the folded history whose backfills were taken back.",
            f"SELECT _key, max({read.event_time}) AS _corrected",
            f"FROM {read.table('corrections')} AS c JOIN example_keys ON {has_key} GROUP BY _key",
        )
        return "LEFT JOIN last_corrections ON last_corrections._key = winners._key"

    def _feature(self, position: int) -> FeatureSql:
        column = self._read.columns[position]
        cells = [f"cell{cell.number}" for cell in self._cells if position in cell.positions]
        values = [f"{cell}._f{position}" for cell in cells]
        are_served = [f"NOT {cell}._deleted" for cell in cells]
        if oldest := self._oldest_served_time():
            are_served = [f"NOT {cell}._deleted AND {cell}._at >= {oldest}" for cell in cells]
            values = [
                f"CASE WHEN {is_served} THEN {value} END" for is_served, value in zip(are_served, values)
            ]
        value = _combine(values, column, self._read.dialect)
        is_served = " OR ".join(are_served)
        reasons = self._list_reasons(position, is_served)
        if column.default_for_null:
            return FeatureSql(value, [(f"({is_served}) AND {value} IS NULL", Reason.NULL_VALUE), *reasons])
        return FeatureSql(value, reasons, takes_default=f"NOT coalesce({is_served}, FALSE)")

    def _oldest_served_time(self) -> str | None:
        """Older values had expired at the example's time, or had been purged under a shorter TTL."""
        by_ttl = None if self._ttl is None else f"_time - {self._ttl}"
        if not self._read.view.purges:
            return by_ttl
        cases = "".join(
            f" WHEN _time >= {purge.at_us} THEN {purge.purged_before_us}"
            for purge in reversed(self._read.view.purges)
        )
        return f"greatest({by_ttl or 0}, CASE{cases} ELSE 0 END)"

    def _list_reasons(self, position: int, is_served: str) -> list[tuple[str, Reason]]:
        survey = self._survey
        cells = [cell for cell in self._cells if position in cell.positions]
        # Once writes arrive at all, a late one is no mistake, because lookups have missed it too.
        has_newer_write = " OR ".join(self._would_win(f"_written{cell.number}", cell) for cell in cells)
        misses_write = f"_time < {survey.first_writes[position]} AND ({has_newer_write})"
        reasons = [("winners._key IS NULL", Reason.NO_KEY)]
        if self._read.sees_folded_backfills:
            needs_older_row = " OR ".join(self._would_win("_corrected", cell) for cell in cells)
            reasons.append((f"_corrected < _time AND ({needs_older_row})", Reason.CORRECTED_AFTER_RETENTION))
        return [
            *reasons,
            (f"_time < {survey.history_start}", Reason.BEFORE_HISTORY),
            (misses_write, Reason.WRITTEN_LATER),
            (is_served, Reason.COMPLETE),
            (
                f"_time >= {survey.first_change} AND _time < {survey.first_values[position]}",
                Reason.BEFORE_FEATURE,
            ),
            ("_time <= _expired_until", Reason.KNOWN_AFTER_TTL),
            ("TRUE", Reason.NOT_FOUND if self._oldest_served_time() is None else Reason.NOT_FOUND_OR_EXPIRED),
        ]

    def _would_win(self, event_time: str, cell: _Cell) -> str:
        """Whether the example would get the value of a row with this event time, if it could see that row."""
        is_newer = f"{event_time} > coalesce(cell{cell.number}._at, 0)"
        return is_newer if self._ttl is None else f"{is_newer} AND {event_time} >= _time - {self._ttl}"


def _is_counted(read: ViewRead) -> str:
    return "NOT c._erased AND NOT c._backfill" if read.visibility.known == "served" else "NOT c._erased"


def _unless_replaced(read: ViewRead) -> str:
    # This reaches across generations, because a corrected known time can move a row into another one.
    is_replaced = (
        "replacements.event_time = c.event_time AND c._backfill"
        " AND coalesce(c._backfill_time < replacements._backfill_time, TRUE)"
    )
    return read.unless_hidden_by("replacements", is_replaced)


def _unless_before_baseline(read: ViewRead) -> str:
    """A baseline repeats all that its shard still had, so what it does not repeat was lost or deleted."""
    conditions = [
        "baselines.origin = c._origin AND baselines.shard = c._shard",
        "baselines.generation = _served_generation",
        f"{read.dialect.micros}(baselines.end_time) <= _last_baseline",
        "coalesce(c._baseline_time, c._known_time) < baselines.baseline_time",
        "NOT c._backfill AND NOT (c._deleted AND c._write_time <= baselines.tombstone_watermark)",
    ]
    return f"ANTI JOIN {read.table('baselines')} AS baselines ON " + "\n  AND ".join(conditions)


def _is_set(read: ViewRead, column: messages.TrainingColumn) -> str:
    name = column.table_column
    return f"({read.column(name)} IS NOT NULL OR array_contains(c._nulls, '{name}'))"


def _variable_size(read: ViewRead, column: messages.TrainingColumn) -> str | None:
    kind = FeatureType.parse(column.stored_type)
    if kind.element in ("string", "bytes") or kind.is_list:
        return f"length(CAST({read.column(column.table_column)} AS STRING))"
    return None


def _combines_regions(column: messages.TrainingColumn) -> bool:
    return column.steps[0].operation != Primitive.LATEST


def _combine(values: list[str], column: messages.TrainingColumn, dialect: Dialect) -> str:
    """Combines the values of the regions as a gateway does. Nulls do not count, and NaN wins."""
    if len(values) == 1:
        return values[0]
    kind = column.stored_type
    largest = f"greatest({listed(values)})"
    smallest = f"least({listed(values)})"
    match Primitive(column.steps[0].operation):
        case Primitive.MAX_OF_REGIONS:
            return largest
        case Primitive.MIN_OF_REGIONS if kind.startswith("float"):
            return f"CASE WHEN isnan({largest}) THEN {largest} ELSE {smallest} END"
        case Primitive.MIN_OF_REGIONS:
            return smallest
        case Primitive.SUM_OF_REGIONS if kind == "bool":
            return largest
        case Primitive.SUM_OF_REGIONS:
            return f"CASE WHEN coalesce({listed(values)}) IS NOT NULL THEN {_add(values, kind, dialect)} END"
        case other:
            raise AssertionError(f"check_plan has let {other.name} combine regions")


def _add(values: list[str], kind: str, dialect: Dialect) -> str:
    exact_type = "DOUBLE" if kind.startswith("float") else dialect.wide
    total = " + ".join(f"CAST(coalesce({value}, 0) AS {exact_type})" for value in values)
    if kind == "float32":
        infinite = f"sign({total}) * {INFINITY}"
        return f"CAST(CASE WHEN {exceeds_float32(total)} THEN {infinite} ELSE {total} END AS FLOAT)"
    return total if kind == "float64" else saturate(total, kind)
