"""What the queries of all views have in common: which changes an example sees, and the form of the result.

A training set runs one query for each view, or several for a very wide one. `stored_sql` and
`aggregate_sql` write them, and `tests/golden/` shows their output. A query reads these tables:

    examples      `_row`, `_time` in microseconds since 1970, and the view's join keys as `_k0`, `_k1` …
                  If a feature supplies the Nth key, `_key_reasonN` is the `Reason` of that feature.
                  If the query needs it, `_shard` is the key's shard.
    changes       the view's history, which for an aggregate view consists of events
    erasures      the rows of that history that erase a key
    replacements  the rows of that history that take back earlier backfills
    corrections   those replacements whose event times are in the folded part of the history
    baselines     the view's rows in the table of gaps
    delays        when the late writes of other regions arrived
    stalls        the same table, for the events that the views of a stream have counted late
    defaults      one row, with the default of the Nth column of the training set as `_defaultN`

It returns `_row`, the Nth column of the training set as `_valueN`, and the columns with `Reason`s.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Literal

from .. import _messages as messages
from .._plan.coverage import Reason
from .._plan.sql import Dialect, Steps, exceeds_float32, listed, select

Known = Literal["available", "served", "event"]

# A write of another region that took longer than this to arrive has a row in `delays`.
EXPECTED_DELAY_MICROS = 1_000_000


@dataclass(frozen=True)
class Visibility:
    """Decides from when on examples see a change.

    Attributes:
        region: The id of the region whose lookups are repeated.
        regions: The ids of all regions, in ascending order.
        has_delays: Whether the writes of other regions take time to arrive, and events to be counted.
        sees_early_arrivals: Whether a change that is dated ahead counts from its arrival, as in a lookup.
            This is always so for "served".
    """

    known: Known
    region: int
    regions: list[int]
    has_delays: bool = True
    sees_early_arrivals: bool = False

    @property
    def needs_delays(self) -> bool:
        return self.needs_follower_delays and len(self.regions) > 1

    @property
    def needs_follower_delays(self) -> bool:
        """Whether it matters when the views of a stream have counted its events."""
        return self.has_delays and self.known != "event"


@dataclass(frozen=True)
class ViewRead:
    """Some columns of one view, by their positions in the training set, and the SQL that reads its rows.

    Attributes:
        folded_through: Up to this time, retention has kept only the changes that still decided a value.
        baseline_ends: The times after which some lost changes no longer count, in ascending order.
        sharding: For a view of a stream, how to find a key's shard. None: all keys wait for the slowest one.
    """

    view: messages.TrainingView
    columns: dict[int, messages.TrainingColumn]
    visibility: Visibility
    dialect: Dialect
    folded_through: int = 0
    baseline_ends: tuple[int, ...] = ()
    sharding: messages.ViewSharding | None = None

    @property
    def has_events(self) -> bool:
        return self.view.HasField("events")

    @property
    def sees_folded_backfills(self) -> bool:
        return self.folded_through > 0 and self.visibility.known != "served"

    @property
    def event_time(self) -> str:
        return f"{self.dialect.micros}(c.event_time)"

    @property
    def known_time(self) -> str:
        return f"{self.dialect.micros}(c._known_time)"

    def table(self, name: str) -> str:
        return self.dialect.table.format(name)

    def column(self, name: str, table: str = "c") -> str:
        return f"{table}.{self.dialect.name.format(name)}"

    def visible_time(self) -> str:
        """The time of the first example that can see the change `c` of a stored row."""
        # An example is often an event itself. If it saw events of its own time, it would see its label.
        after_event = f"{self.event_time} + 1"
        if self.visibility.known == "event":
            return after_event
        arrival = self._arrival_time()
        if self.visibility.known == "served":
            return arrival
        return arrival if self.visibility.sees_early_arrivals else f"greatest({arrival}, {after_event})"

    def _arrival_time(self) -> str:
        if not self.visibility.needs_delays:
            return self.known_time
        is_local = f"c._origin = {self.visibility.region} OR c._backfill"
        recorded = f"{self.dialect.micros}(late.arrival_time)"
        remote = f"coalesce({recorded}, {self.known_time} + {EXPECTED_DELAY_MICROS})"
        return f"CASE WHEN {is_local} THEN {self.known_time} ELSE {remote} END"

    def begin_query(self) -> Steps:
        """Returns the steps that replace the join keys of the examples by one number, `_key`."""
        steps = Steps(self.dialect)
        keys = listed([*(f"_k{index}" for index in range(len(self.view.keys))), "_served_generation"])
        dates = f"{self._generation_of_example()} AS _served_generation"
        if self.baseline_ends:
            dates += f", {self._last_baseline()} AS _last_baseline"
            keys += ", _last_baseline"
        shard = ", min(_shard) AS _shard" if self.sharding else ""
        steps.add(
            "dated_examples",
            f"The examples, each with the generation of view {self.view.name} that was served at its time.",
            f"SELECT *, {dates} FROM {self.table('examples')}",
        )
        steps.add(
            "example_keys",
            "Each key gets a number. After a replacement of the view, it counts as another key.",
            f"SELECT {keys}, min(_row) AS _key, min(_time) AS _earliest, max(_time) AS _latest{shard}",
            f"FROM dated_examples GROUP BY {keys}",
            is_shared=True,
        )
        steps.add(
            "keyed_examples",
            "The examples with that number, which is null if a join key is null.",
            f"SELECT _row, _time, _key FROM dated_examples LEFT JOIN example_keys USING ({keys})",
        )
        return steps

    def _last_baseline(self) -> str:
        cases = "".join(f" WHEN _time > {end} THEN {end}" for end in reversed(self.baseline_ends))
        return f"CASE{cases} ELSE 0 END"

    def _generation_of_example(self) -> str:
        """A generation of a stream's view is named after the revision that decides its loads."""
        switches = [(switch.at_us, switch.generation) for switch in self.view.switches]
        if self.has_events and self.visibility.known == "served":
            switches = [(build.at_us, build.built_from) for build in self.view.stream.builds]
        (_, first), *later = switches or [(0, self.view.id)]
        cases = "".join(f" WHEN _time >= {time} THEN {generation}" for time, generation in reversed(later))
        return f"CASE{cases} ELSE {first} END" if later else str(first)

    def list_key_conditions(self) -> list[str]:
        """The conditions under which the change `c` has the join keys of a row of `example_keys`."""
        return [f"{self.column(key.table_column)} = _k{index}" for index, key in enumerate(self.view.keys)]

    def from_changes_of_examples(self) -> str:
        """The FROM clause for the changes `c` of the examples' keys, in a view that stores rows."""
        conditions = self.list_key_conditions()
        conditions.append(f"coalesce(c._generation, {self.view.id}) = _served_generation")
        clause = f"FROM {self.table('changes')} AS c JOIN example_keys ON {' AND '.join(conditions)}"
        if not self.visibility.needs_delays:
            return clause
        micros = self.dialect.micros
        # Delays are recorded for whole milliseconds.
        period = f"{micros}(late.first_known_time) AND {micros}(late.last_known_time)"
        return (
            f"{clause}\nLEFT JOIN {self.table('delays')} AS late"
            f" ON late.region = {self.visibility.region} AND late.residency = {self.view.residency}"
            "\n  AND late.origin = c._origin AND late.shard = c._shard"
            f"\n  AND {self.known_time} - {self.known_time} % 1000 BETWEEN {period}"
        )

    def unless_erased(self, condition: str) -> str:
        """Drops the change `c` if a row of `{erasures}` for its key or owner meets the condition."""
        joins = [self.unless_hidden_by("erasures", condition.format(erasures="erasures"))]
        if owner := list(self.view.owner_columns):
            other = next(key.table_column for key in self.view.keys if key.table_column not in owner)
            table = "owner_erasures"
            is_erased = f"{self.column(other, table)} IS NULL AND {condition.format(erasures=table)}"
            joins.append(self.unless_hidden_by(table, is_erased, owner))
        return "\n".join(joins)

    def unless_hidden_by(self, table: str, condition: str, key_columns: list[str] | None = None) -> str:
        """A join that drops the change `c` if a row of `table` has its key and meets the condition."""
        names = key_columns or [key.table_column for key in self.view.keys]
        same_key = [f"{self.column(name, table)} = {self.column(name)}" for name in names]
        return f"ANTI JOIN {self.table(table)} AS {table} ON " + "\n  AND ".join([*same_key, condition])


@dataclass(frozen=True)
class FeatureSql:
    """How one column follows from the last step of its query.

    Attributes:
        takes_default: The condition under which the default replaces `value`. None: if that is null.
        reasons: Why the value is missing or incomplete. The first condition that holds counts.
        holes: The periods in which the column's stream lacks events.
    """

    value: str
    reasons: list[tuple[str, Reason]]
    takes_default: str | None = None
    holes: Sequence[tuple[int, int]] = ()


@dataclass(frozen=True)
class Query:
    """A query that is ready to run.

    Attributes:
        reason_columns: For each column of the training set, the column of the result with its `Reason`.
        row_bytes: About how much memory the features of one example take.
        holes: For each column of the training set, the periods in which its stream lacks events.
    """

    read: ViewRead
    sql: str
    reason_columns: dict[int, str]
    row_bytes: int
    holes: dict[int, Sequence[tuple[int, int]]]


@dataclass(frozen=True)
class ResultColumns:
    """For each feature that some queries have computed, the columns with its value and its `Reason`."""

    values: dict[str, str] = field(default_factory=dict)
    reasons: dict[str, str] = field(default_factory=dict)

    def add(self, query: Query) -> None:
        for position, column in query.read.columns.items():
            self.values[column.name] = f"_value{position}"
            self.reasons[column.name] = query.reason_columns[position]


def finish_query(
    read: ViewRead, steps: Steps, sources: list[str], features: dict[int, FeatureSql], row_bytes: int
) -> Query:
    """Applies the defaults and the service's types. `sources` are the FROM clause and its joins."""
    has_feature_keys = any(key.feature for key in read.view.keys)
    if has_feature_keys:
        sources = [*sources, _join_keyless_examples(read, steps)]
    values = []
    # Most columns have the same reasons, and share a column for them.
    names_by_case: dict[str, str] = {}
    reason_columns = {}
    for position, feature in features.items():
        column = read.columns[position]
        stored = _with_default(feature, position, column)
        value = narrow(stored, column)
        causes = list(feature.reasons)
        if has_feature_keys:
            causes.insert(0, ("_keyless_row IS NOT NULL", Reason.NO_KEY_FROM_FEATURE))
        if value != stored:
            causes.insert(0, (f"({stored}) IS NOT NULL AND {value} IS NULL", Reason.UNAVAILABLE))
        if has_feature_keys:
            causes.insert(0, ("_is_key_unavailable", Reason.UNAVAILABLE))
            value = f"CASE WHEN _is_key_unavailable THEN NULL ELSE {value} END"
        values.append(f"{value} AS _value{position}")
        case = "".join(f"\n    WHEN {condition} THEN {reason.value}" for condition, reason in causes)
        reason_columns[position] = names_by_case.setdefault(case, f"_reason{position}")
    reasons = [f"CAST(CASE{case} END AS TINYINT) AS {name}" for case, name in names_by_case.items()]
    if any(column.HasField("default_json") for column in read.columns.values()):
        sources = [*sources, f"CROSS JOIN {read.table('defaults')}"]
    sql = steps.finish(select("_row", *values, *reasons), *sources)
    holes = {position: feature.holes for position, feature in features.items()}
    return Query(read, sql, reason_columns, row_bytes, holes)


def _join_keyless_examples(read: ViewRead, steps: Steps) -> str:
    indexes = [index for index, key in enumerate(read.view.keys) if key.feature]
    reasons = listed(f"_key_reason{index}" for index in indexes)
    steps.add(
        "keyless_examples",
        "The examples for which a feature supplies no key. If it is unavailable, they get no defaults.",
        f"SELECT _row AS _keyless_row, {Reason.UNAVAILABLE.value} IN ({reasons}) AS _is_key_unavailable",
        f"FROM {read.table('examples')} WHERE " + " OR ".join(f"_k{index} IS NULL" for index in indexes),
    )
    return "LEFT JOIN keyless_examples ON _keyless_row = _row"


def _with_default(feature: FeatureSql, position: int, column: messages.TrainingColumn) -> str:
    if not column.HasField("default_json"):
        return feature.value
    if feature.takes_default is None:
        return f"coalesce({feature.value}, _default{position})"
    return f"CASE WHEN {feature.takes_default} THEN _default{position} ELSE {feature.value} END"


def narrow(value: str, column: messages.TrainingColumn) -> str:
    """A service keeps the type that a feature had before it was widened. What does not fit is missing."""
    if column.type == column.stored_type:
        return value
    if column.type == "int32":
        return f"TRY_CAST({value} AS INT)"
    return f"CASE WHEN NOT ({exceeds_float32(value)}) THEN TRY_CAST({value} AS FLOAT) END"
