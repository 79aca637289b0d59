"""The steps for windows that need a key's individual values: lists, distinct counts and percentiles.

Each class adds steps that read `events` and `keyed_examples`. Its last step has the `name` that it is given,
and at most one row for each example. `docs/internals/streams.md` defines the arithmetic.
"""

from __future__ import annotations

import math
import sys
from dataclasses import dataclass, field

from .sql import Dialect, Steps, floor_to, listed, select, to_double_literal
from .window_sql import Window

# A percentile's finest buckets divide the range between two powers of two into this many parts.
BUCKETS_PER_OCTAVE = 64
# If a window fills more buckets than this, neighboring buckets are merged. Each merge is one level.
MAX_BUCKETS = 256
LEVEL_COUNT = 5

# Each pass over the events finds this many bits of a percentile's bucket.
DIGIT_BITS = 3


def _so_far(partition: str) -> str:
    return f"(PARTITION BY {partition} ORDER BY _time, _row NULLS FIRST ROWS UNBOUNDED PRECEDING)"


def _add_example_ranges(name: str, steps: Steps, items: list[str]) -> None:
    """Turns the period of each event in `{name}_stays` into a range of its key's examples."""
    names = listed(items)
    steps.add(
        f"{name}_timeline",
        "The arrival and the end of each event, and the examples.",
        f"SELECT _key, CASE WHEN _is_end THEN _end ELSE _visible END AS _time, NULL AS _row, _rank, {names}",
        f"FROM {name}_stays CROSS JOIN (VALUES (FALSE), (TRUE)) AS ends(_is_end) WHERE _visible < _end",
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


@dataclass(frozen=True)
class NewestEvents:
    """The newest `n` events. Each event is offered only to the examples between its arrival and its end, so
    an example chooses among about `n` events, however hot its key is."""

    window: Window
    n: int
    condition: str
    fields: tuple[str, ...]

    def write(self, name: str, steps: Steps, dialect: Dialect) -> None:
        items = [f"_item{index}" for index in range(len(self.fields))]
        newest_first = listed(f"{column} DESC" for column in ["_at", *self.fields])
        next_newer = f"PARTITION BY _key ORDER BY _rank ROWS BETWEEN {self.n} PRECEDING AND 1 PRECEDING"
        steps.add(
            f"{name}_events",
            "The events of the list, ranked from the newest one.",
            select(
                "_key, _visible, _at",
                listed(f"{value} AS {item}" for value, item in zip(self.fields, items)),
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
        _add_example_ranges(name, steps, items)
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


@dataclass(frozen=True)
class NewestValues:
    """The newest `n` distinct values. Any number of repeats can follow an event without pushing it off the
    list, so the method of `NewestEvents` does not apply. Instead, a segment tree over the examples of each
    key keeps the `n` newest values in each node.

    Each event is stored in the nodes that cover the examples for which it is the newest one with its value.
    An example then merges only the nodes between its leaf and the root.
    """

    window: Window
    n: int
    condition: str
    value: str

    def write(self, name: str, steps: Steps, dialect: Dialect) -> None:
        order = f"_at DESC, {self.value} DESC, _visible"
        steps.add(
            f"{name}_events",
            "The events of the list, ranked from the newest one.",
            select(
                f"_key, _visible, _at, {self.value} AS _item",
                f"row_number() OVER (PARTITION BY _key ORDER BY {order}) AS _rank",
            ),
            f"FROM events AS c WHERE {self.condition}",
        )
        steps.add(
            f"{name}_stays",
            "An event ends when it leaves the window, or once a newer event with its value is visible.",
            f"SELECT *, least({self.window.exit_time}, min(_visible) OVER newer) AS _end",
            f"FROM {name}_events WINDOW newer AS (",
            "  PARTITION BY _key, _item ORDER BY _rank ROWS BETWEEN UNBOUNDED PRECEDING AND 1 PRECEDING)",
        )
        _add_example_ranges(name, steps, ["_item"])
        self._add_tree(name, steps, dialect)
        levels = dialect.series.format(0, "CAST(log2(_number) AS INT) + 1", 1)
        steps.add(
            f"{name}_paths",
            "The nodes above each example. A full node rules out all values that are older than its own.",
            "SELECT _row, _key, _level, _node, _newest, min(_oldest) OVER (PARTITION BY _row) AS _cutoff",
            f"FROM (SELECT _row, _key, _level, {_find_node('_number', dialect)} AS _node",
            f"  FROM (SELECT *, {levels} AS _level FROM {name}_numbered WHERE _row IS NOT NULL) AS levels",
            ") AS above JOIN (",
            "  SELECT _key, _level, _node, min(_rank) AS _newest,",
            f"    CASE WHEN count(*) = {self.n} THEN max(_rank) END AS _oldest",
            f"  FROM {name}_tree GROUP BY _key, _level, _node",
            ") AS nodes USING (_key, _level, _node)",
        )
        steps.add(
            name,
            "The newest values in the remaining nodes.",
            f"SELECT _row, {dialect.first_values.format('_item', self.n)} AS _item",
            f"FROM {name}_paths JOIN {name}_tree USING (_key, _level, _node)",
            "WHERE _cutoff IS NULL OR _newest <= _cutoff GROUP BY _row",
        )

    def _add_tree(self, name: str, steps: Steps, dialect: Dialect) -> None:
        levels = dialect.series.format(0, "CAST(log2(_last - _first + 1) AS INT) + 1", 1)
        steps.add(
            f"{name}_spans",
            "A node covers 2^level examples. These are the outermost nodes that fit into each range.",
            select(
                "_key, _rank, _item, _level",
                f"{_find_node('(_first - 1)', dialect)} + 1 AS _left",
                f"{_find_node('(_last + 1)', dialect)} - 1 AS _right",
            ),
            f"FROM (SELECT *, {levels} AS _level FROM {name}_ranges WHERE _first <= _last) AS levels",
        )
        steps.add(
            f"{name}_nodes",
            "Those whose parent does not fit. Together, they cover the range exactly once.",
            "SELECT _key, _rank, _item, _level, CASE WHEN _is_left THEN _left ELSE _right END AS _node",
            f"FROM {name}_spans CROSS JOIN (VALUES (TRUE), (FALSE)) AS sides(_is_left)",
            "WHERE _left <= _right AND CASE WHEN _is_left THEN _left % 2 = 1 ELSE _right % 2 = 0 END",
        )
        steps.add(
            f"{name}_tree",
            "The newest values of each node.",
            "SELECT * FROM (",
            "  SELECT *, row_number() OVER (PARTITION BY _key, _level, _node ORDER BY _rank) AS _place",
            f"  FROM {name}_nodes) AS placed WHERE _place <= {self.n}",
            is_shared=True,
        )


def _find_node(example_number: str, dialect: Dialect) -> str:
    return dialect.shift_right.format(example_number, "CAST(_level AS INT)")


def _add_count_changes(name: str, steps: Steps, window: Window, condition: str, value: str) -> None:
    entry = "greatest(_visible, _earliest)"
    steps.add(
        f"{name}_changes",
        "How the number of events with each value changes, as events enter and leave the window.",
        select(
            f"_key, {value} AS _item, CAST(NULL AS BIGINT) AS _row",
            f"CASE WHEN _sign = 1 THEN {entry} ELSE {window.exit_time} END AS _time",
            "CAST(sum(_sign) AS BIGINT) AS _change",
        ),
        "FROM events AS c CROSS JOIN (VALUES (1), (-1)) AS signs(_sign)",
        f"WHERE {condition} AND {window.exit_time} > {entry} GROUP BY ALL",
    )


def _change_of_presence(value: str) -> str:
    """1 for a change that brings the first events with a value, and -1 for one that takes the last away."""
    count = f"sum(_change) OVER {_so_far(f'_key, {value}')}"
    return f"CAST({count} > 0 AS INT)\n    - CAST({count} > _change AS INT)"


@dataclass(frozen=True)
class DistinctCount:
    """The number of distinct values, without any cap. It rises when the running count of a value's events
    leaves zero, and falls when that count returns to zero."""

    window: Window
    condition: str
    value: str

    def write(self, name: str, steps: Steps, dialect: Dialect) -> None:
        _add_count_changes(name, steps, self.window, self.condition, self.value)
        steps.add(
            f"{name}_timeline",
            "When each value appears and disappears, and the examples.",
            select("_key, _time, _row", f"{_change_of_presence('_item')} AS _presence"),
            f"FROM {name}_changes UNION ALL SELECT _key, _time, _row, 0 FROM keyed_examples",
        )
        steps.add(
            name,
            "The number of values at each moment.",
            f"SELECT _row, sum(_presence) OVER {_so_far('_key')} AS _values",
            f"FROM {name}_timeline WHERE _row IS NOT NULL OR _presence <> 0",
        )


@dataclass(frozen=True)
class Percentiles:
    """Percentiles of one field. Each example searches for the bucket that contains its rank, a few bits at
    a time, in running counts of the events.

    Buckets are numbered in the order of their values, with 0 for zero. The numbers skip the octaves below
    the field's smallest size, so that they need few bits.

    Attributes:
        sizes: The smallest and the largest absolute value of the field, apart from zero.
        fractions: The `p` of each result, which is the column `_percentileN`.
    """

    window: Window
    condition: str
    value: str
    sizes: tuple[float, float]
    fractions: list[float] = field(default_factory=list, compare=False)

    @property
    def _exponents(self) -> range:
        """The exponent of each octave. The first octave contains only zero."""
        lowest, highest = (math.frexp(max(size, sys.float_info.min))[1] - 1 for size in self.sizes)
        return range(lowest - 1, highest + 1)

    def write(self, name: str, steps: Steps, dialect: Dialect) -> None:
        # Adding this to the number of a bucket gives its code, which is never negative.
        offset = len(self._exponents) * BUCKETS_PER_OCTAVE
        self._add_ranks(name, steps, offset)
        source = f"{name}_ranks"
        for shift in reversed(range(0, (2 * offset - 1).bit_length(), DIGIT_BITS)):
            _add_digit_search(f"{name}_bit{shift}", steps, source, shift)
            source = f"{name}_bit{shift}"
        start = floor_to(f"abs(_code - {offset})", "(1 << _level)")
        steps.add(
            f"{name}_buckets",
            "The middle of the bucket that each example has found, at the example's level.",
            select(
                f"_row, _index, sign(_code - {offset}) AS _sign",
                f"{start} + floor((1 << _level) / 2) AS _middle",
            ),
            f"FROM {source} WHERE _row IS NOT NULL AND _level < {LEVEL_COUNT}",
        )
        exponent = f"floor(_middle / {BUCKETS_PER_OCTAVE}) + {self._exponents[0]}"
        value = f"_sign * (1 + _middle % {BUCKETS_PER_OCTAVE} / {BUCKETS_PER_OCTAVE}) * pow(2e0, {exponent})"
        results = (
            f"max(CASE WHEN _index = {index} THEN {value} END) AS _percentile{index}"
            for index in range(len(self.fractions))
        )
        comment = "The values of these buckets."
        steps.add(name, comment, select("_row", *results), f"FROM {name}_buckets GROUP BY _row")

    def _write_bucket(self) -> str:
        size = f"abs({self.value})"
        smallest = to_double_literal(sys.float_info.min)
        # A logarithm is inexact, but the nearest power of two is one of the two that surround the size.
        nearest = f"least(round(log2(greatest({size}, {smallest}))), 1023)"
        exponent = f"({nearest}\n      - CAST({size} < pow(2e0, {nearest}) AS INT))"
        octaves = f"({exponent} - ({self._exponents[1]})) * {BUCKETS_PER_OCTAVE}"
        fraction = f"floor({size} / pow(2e0, {exponent}) * {BUCKETS_PER_OCTAVE})"
        number = f"CAST(sign({self.value}) * ({octaves}\n    + {fraction}) AS INT)"
        return f"CASE WHEN {size} < {smallest} THEN 0\n    ELSE {number} END"

    def _add_ranks(self, name: str, steps: Steps, offset: int) -> None:
        _add_count_changes(name, steps, self.window, self.condition, self._write_bucket())
        levels = [level for level in range(LEVEL_COUNT) if (2 * offset) >> level > MAX_BUCKETS]
        # For a negative number, `floor_to` rounds toward zero.
        presences = (
            f"{_change_of_presence(floor_to('_item', 2**level))} AS _presence{level}" for level in levels
        )
        fractions = listed(f"({index}, {to_double_literal(p)})" for index, p in enumerate(self.fractions))
        steps.add(
            f"{name}_timeline",
            "When the buckets of each level fill and empty, and the examples once for each percentile.",
            select(
                f"_key, _time, _row, NULL AS _index, NULL AS _p, _item + {offset} AS _code, _change",
                *presences,
            ),
            f"FROM {name}_changes UNION ALL SELECT _key, _time, _row, _index, _p, 0, 0{', 0' * len(levels)}",
            f"FROM keyed_examples CROSS JOIN (VALUES {fractions}) AS fractions(_index, _p)",
        )
        overfull = (f"CAST(sum(_presence{level}) OVER so_far > {MAX_BUCKETS} AS INT)" for level in levels)
        steps.add(
            f"{name}_totals",
            "The number of events at each moment, and the first level that has few enough buckets.",
            select(
                "_key, _time, _row, _index, _p, _code, _change, sum(_change) OVER so_far AS _total",
                "\n    + ".join(["0", *overfull]) + " AS _level",
            ),
            f"FROM {name}_timeline WINDOW so_far AS {_so_far('_key')}",
        )
        steps.add(
            f"{name}_ranks",
            "The rank that each example searches for, unless its window is empty.",
            "SELECT *, CAST(floor(_p * CAST(_total - 1 AS DOUBLE)) AS BIGINT) AS _rank",
            f"FROM {name}_totals WHERE _row IS NULL OR _total > 0",
        )


def _add_digit_search(name: str, steps: Steps, source: str, shift: int) -> None:
    """Finds the digit of each example's `_code` that begins at the bit `shift`."""
    base = 2**DIGIT_BITS
    digits = range(1, base)
    counts = (
        f"sum(CASE WHEN _code % {base << shift} < {digit << shift} THEN _change ELSE 0 END) OVER so_far"
        f" AS _below{digit}"
        for digit in digits
    )
    steps.add(
        f"{name}_counts",
        "Among the events with the digits that an example has found so far: how many are below each digit.",
        select("*", *counts),
        f"FROM {source} WINDOW so_far AS {_so_far('_key, ' + floor_to('_code', base << shift))}",
    )
    found = "".join(f"\n    WHEN _below{digit} <= _rank THEN {digit << shift}" for digit in reversed(digits))
    skipped = "".join(f"\n    WHEN _below{digit} <= _rank THEN _below{digit}" for digit in reversed(digits))
    steps.add(
        name,
        "The next digit of each example, and its rank among the events with that digit.",
        select(
            "_key, _time, _row, _index, _level, _change",
            f"_code + CASE{found} ELSE 0 END AS _code",
            f"_rank - CASE{skipped} ELSE 0 END AS _rank",
        ),
        f"FROM {name}_counts",
    )
