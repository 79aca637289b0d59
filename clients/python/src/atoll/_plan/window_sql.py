"""The building blocks from which `aggregate_functions` writes its SQL. This module has no IO.

An event counts from when it is visible until the start of the window has passed it. Joining each example
with the events in its windows would take quadratic time for a hot key. So sums and extremes each have their
own method, as do the classes of `ranked_sql`.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any, NamedTuple, Protocol

from .. import _messages as messages
from .float_sum_sql import find_top_bins, write_float_sum
from .sql import Dialect, Steps, floor_to, listed, select

MICROS_PER_UNIT = {"d": 86_400_000_000, "h": 3_600_000_000, "m": 60_000_000, "s": 1_000_000, "us": 1}


class Window(NamedTuple):
    """A window in microseconds. Its `label` is unique in a query, and becomes a part of names."""

    length: int
    hop: int
    label: str

    @property
    def exit_time(self) -> str:
        """The first time at which the window no longer contains the event of the time `_at`."""
        return f"{floor_to('_at', self.hop)} + {self.hop + self.length}"


class Part(Protocol):
    """Steps that several features can share."""

    def write(self, name: str, steps: Steps, dialect: Dialect) -> None:
        """Adds the steps up to `name`, which has at most one row for each `_row` of an example."""


class QueryParts:
    """Collects what the features of one query need, so that the query computes each thing once."""

    def __init__(self, dialect: Dialect) -> None:
        self.dialect = dialect
        self.sums = Sums(dialect)
        self._labels: dict[tuple[int, int], str] = {}
        self._shared: dict[Part, tuple[str, Any]] = {}
        # The name of each intermediate value, by its SQL.
        self.event_values: dict[str, str] = {}
        self.example_values: dict[str, str] = {}

    def find_window(self, events: messages.WindowEvents) -> Window:
        length = events.window_us
        unit = next(unit for unit, size in MICROS_PER_UNIT.items() if length % size == 0)
        label = f"{length // MICROS_PER_UNIT[unit]}{unit}"
        # Windows of one length can have different hops.
        if label in self._labels.values():
            label += f"_{len(self._labels)}"
        return Window(length, events.hop_us, self._labels.setdefault((length, events.hop_us), label))

    def share[SomePart: Part](self, prefix: str, part: SomePart) -> tuple[str, SomePart]:
        """Returns the query's part that equals this one, after the name of its last step."""
        return self._shared.setdefault(part, (f"{prefix}{len(self._shared)}", part))

    def name_event_value(self, sql: str) -> str:
        """Returns the name of a column with this value for each event. It can use earlier such columns."""
        return self.event_values.setdefault(sql, f"_derived{len(self.event_values)}")

    def name_example_value(self, sql: str) -> str:
        """Returns the name of a column with this value for each example. It can use earlier such columns."""
        return self.example_values.setdefault(sql, f"_shared{len(self.example_values)}")

    def write(self, steps: Steps) -> list[str]:
        """Adds the steps of all parts, and returns the FROM clause that joins them for each example."""
        if self.sums:
            self.sums.write(steps)
        clauses = [f"FROM {'sums' if self.sums else 'keyed_examples'}"]
        for name, part in self._shared.values():
            part.write(name, steps, self.dialect)
            clauses.append(f"LEFT JOIN {name} USING (_row)")
        return clauses


@dataclass(frozen=True)
class WindowSql:
    """The events that one step of a plan reads. In the SQL, `c` is an event.

    Attributes:
        condition: Selects the events, apart from the window.
        sizes: The smallest and the largest absolute value of the field, apart from zero. They are known
            only to a function that `needs_sizes`.
    """

    parts: QueryParts
    events: messages.WindowEvents
    condition: str
    field_type: str
    sizes: tuple[float, float]

    @property
    def window(self) -> Window:
        return self.parts.find_window(self.events)

    @property
    def field(self) -> str:
        return self.column(self.events.field)

    @property
    def number(self) -> str:
        return f"CAST({self.field} AS DOUBLE)"

    @property
    def distinct_value(self) -> str:
        """The field, with 0.0 for -0.0."""
        if not self.field_type.startswith("float"):
            return self.field
        return f"CASE WHEN {self.field} < 0 THEN {self.field} ELSE abs({self.field}) END"

    def column(self, name: str) -> str:
        return f"c.{self.parts.dialect.name.format(name)}"

    def sum_integers(self, integer: str) -> str:
        return self.parts.sums.sum(self.window, self.condition, integer)

    def sum_floats(self, number: str, smallest: float, largest: float) -> str:
        """Returns the reproducible sum of a DOUBLE that is 0, or has a size between these two."""
        top_bins = find_top_bins(smallest, largest)
        return write_float_sum(number, top_bins, self.sum_integers, self.parts.dialect)


class Sums:
    """Sums of integers. An event is added when it enters a window, and subtracted when it leaves."""

    def __init__(self, dialect: Dialect) -> None:
        self._dialect = dialect
        # The name of each aggregate over some events, by its SQL.
        self._terms: dict[str, str] = {}
        # The term and the window of each sum, by its name.
        self._sums: dict[str, tuple[str, Window]] = {}

    def __bool__(self) -> bool:
        return bool(self._sums)

    def count(self, window: Window, condition: str) -> str:
        return self._add(window, f"count(CASE WHEN {condition} THEN 1 END)", "_count")

    def sum(self, window: Window, condition: str, integer: str) -> str:
        term = self._dialect.wide_sum.format(f"CASE WHEN {condition} THEN {integer} ELSE 0 END")
        return self._add(window, term, "_sum")

    def _add(self, window: Window, sql: str, prefix: str) -> str:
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

    def _select_exits(self, window: Window) -> str:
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


@dataclass(frozen=True)
class Extremes:
    """The minima and maxima of one window. They cannot be subtracted, so time is split into buckets of one
    hop, during which no event leaves the window.

    Suppose that an example at 12:03 needs a maximum, and that the window last moved at 12:00. It gets the
    larger of two maxima: that of the events that were in the window at 12:00, which are *carried* into its
    bucket, and that of the events that arrived between 12:00 and 12:03.
    """

    window: Window
    # The column of each extreme, by its function and its value for one event.
    _names: dict[tuple[str, str], str] = field(default_factory=dict, compare=False)

    def add(self, function: str, condition: str, value: str) -> str:
        extreme = (function, f"CASE WHEN {condition} THEN {value} END")
        return self._names.setdefault(extreme, f"_{function}{len(self._names)}")

    def write(self, name: str, steps: Steps, dialect: Dialect) -> None:
        length, hop, label = self.window
        bucket = floor_to(f"_time - {length}", hop)
        first_bucket = floor_to(f"_visible - {length}", hop)
        # A block is as long as a window. Joining on it keeps the join below from comparing all pairs.
        block = (length // hop + 1) * hop
        blocks = dialect.series.format(floor_to(f"_first + {hop}", block), "_last", block)
        names = listed(self._names.values())
        combined = listed(f"{function}({alias}) AS {alias}" for (function, _), alias in self._names.items())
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
                *(f"{value} AS {alias}" for (_, value), alias in self._names.items()),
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
            name,
            "The extremes so far in each bucket.",
            select(
                "_row",
                *(
                    f"{function}({alias}) OVER so_far AS {alias}"
                    for (function, _), alias in self._names.items()
                ),
            ),
            f"FROM timeline_{label} WINDOW so_far AS (",
            "  PARTITION BY _key, _bucket ORDER BY _time, _row NULLS FIRST ROWS UNBOUNDED PRECEDING)",
        )
