"""The part of a training set's query that computes windows over archived events. It has no IO.

An event counts from when it is visible until the start of the window has passed it. Joining examples with
the events in their windows would take quadratic time for a hot key, and subtracting events that leave
would ruin sums of floats. `docs/explanation/aggregates.md` shows what the steps below do instead.
"""

from __future__ import annotations

import json
import re
from typing import TYPE_CHECKING

from . import _messages as messages

if TYPE_CHECKING:
    from ._training_sql import Dialect

_LIST_STRING_BYTES = 64

# A window's length and hop, in microseconds.
_Window = tuple[int, int]

# A list: its window, its length, the condition for its events, and the columns that order them.
_List = tuple[_Window, int, str, tuple[str, ...]]


def reach_micros(columns: list[messages.TrainingColumn]) -> int:
    """How much older than an example the events can be that count in these columns."""
    return max((it.window_us + it.hop_us for column in columns for it in column.aggregates), default=0)


def list_fields(view: messages.TrainingView, columns: list[messages.TrainingColumn]) -> dict[str, str]:
    """Returns the type of each field that the columns need, and that of the event time."""
    aggregates = [it for column in columns for it in column.aggregates]
    names = {name for it in aggregates for name in [it.field, *it.filters, *it.list_fields]}
    fields = {name: kind for name, kind in sorted(view.events.fields.items()) if name in names}
    return {"event_time": "timestamp"} | fields


class AggregateSteps:
    """The steps from `events_N` and `asked_N` to `features_N`, for the Nth view of a query.

    `events_N` has the keys, the time `_t` from which an event is visible, its time `_at`, and the `columns`.

    Attributes:
        columns: The name of each field in `events_N`.
    """

    def __init__(self, number: int, keys: str, types: dict[str, str], dialect: Dialect) -> None:
        self._number, self._keys, self._types, self._dialect = number, keys, types, dialect
        self.columns = {name: f"_e{index}" for index, name in enumerate(types)}
        # For each window: the name of each total, by its function and its value for one event.
        self._totals: dict[_Window, dict[tuple[str, str], str]] = {}
        self._lists: list[_List] = []

    def to_sql(self, columns: dict[int, messages.TrainingColumn]) -> str:
        n, keys = self._number, self._keys
        values = ",\n    ".join(f"{self._value(it)} AS _value{number}" for number, it in columns.items())
        steps = [self._total_steps(f"{n}_{index}", window) for index, window in enumerate(self._totals)]
        steps += [self._list_steps(f"{n}_{index}", it) for index, it in enumerate(self._lists)]
        tables = [f"totals_{n}_{index} AS w{index}" for index in range(len(self._totals))]
        tables += [f"lists_{n}_{index} AS l{index}" for index in range(len(self._lists))]
        joins = "".join(f"\n  LEFT JOIN {table} USING ({keys}, _t)" for table in tables)
        features = f"features_{n} AS (\n  SELECT {keys}, _t,\n    {values}\n  FROM asked_{n}{joins})"
        return ",\n".join([*steps, features])

    def _value(self, column: messages.TrainingColumn) -> str:
        first, *divisor = column.aggregates
        if divisor:
            return _divide(self._number_of(first), self._number_of(divisor[0]))
        if first.function == "last_n":
            return self._list_of(first)
        if first.function in ("count", "sum") and column.stored_type == "int64":
            return f"CAST(greatest({-(2**63)}, least({2**63 - 1}, {self._number_of(first)})) AS BIGINT)"
        return self._number_of(first)

    def _number_of(self, aggregate: messages.TrainingAggregate) -> str:
        """As at a gateway, a sum of integers is exact, and only the feature itself saturates."""
        field, window = self.columns[aggregate.field], (aggregate.window_us, aggregate.hop_us)
        totals = self._totals.setdefault(window, {})

        def total(function: str, value: str) -> str:
            selected = f"CASE WHEN {self._condition(aggregate, [field])} THEN {value} END"
            name = totals.setdefault((function, selected), f"_x{len(totals)}")
            return f"w{list(self._totals).index(window)}.{name}"

        if aggregate.function in ("min", "max"):
            return total(aggregate.function, field)
        if aggregate.function == "count":
            return f"coalesce({total('sum', '1')}, 0)"
        kind = "DOUBLE" if self._types[aggregate.field].startswith("float") else self._dialect.wide
        summed = f"coalesce({total('sum', f'CAST({field} AS {kind})')}, 0)"
        return summed if aggregate.function == "sum" else _divide(summed, total("sum", "1"))

    def _list_of(self, aggregate: messages.TrainingAggregate) -> str:
        fields = tuple(self.columns[name] for name in aggregate.list_fields)
        window = (aggregate.window_us, aggregate.hop_us)
        # Events that precede the list may have longer strings than it keeps.
        texts = [self.columns[it] for it in aggregate.list_fields if self._types[it] in ("string", "bytes")]
        lengths = "".join(f" AND length(hex({it})) <= {2 * _LIST_STRING_BYTES}" for it in texts)
        shared = (window, aggregate.n, self._condition(aggregate, list(fields)) + lengths, fields)
        if shared not in self._lists:
            self._lists.append(shared)
        values = f"l{self._lists.index(shared)}.{self.columns[aggregate.field]}"
        return f"coalesce({values}, {self._dialect.empty_list})"

    def _condition(self, aggregate: messages.TrainingAggregate, needed: list[str]) -> str:
        conditions = [f"{column} IS NOT NULL" for column in needed]
        for name, values in sorted(aggregate.filters.items()):
            conditions.append(_is_one_of(self.columns[name], json.loads(values)))
        return " AND ".join(conditions)

    def _total_steps(self, n: str, window: _Window) -> str:
        """Times are split into buckets in which the window has one start, `_b`."""
        (length, hop), keys, totals = window, self._keys, self._totals[window]
        bucket, block = _floor(f"_t - {length}", hop), (length // hop + 1) * hop
        names = ", ".join(totals.values())
        values = ", ".join(f"{value} AS {name}" for (_, value), name in totals.items())
        combined = ", ".join(f"{function}({name}) AS {name}" for (function, _), name in totals.items())
        running = ", ".join(f"{function}({name}) OVER w AS {name}" for (function, _), name in totals.items())
        blocks = self._dialect.series.format(_floor(f"_first + {hop}", block), "_last", block)
        return f"""buckets_{n} AS (
  SELECT DISTINCT {keys}, {bucket} AS _b, {_floor(bucket, block)} AS _block FROM asked_{self._number}),
parts_{n} AS (
  SELECT {keys}, _t, {bucket} AS _b, {_floor("_at", hop)} AS _last, {values}
  FROM events_{self._number} WHERE {bucket} <= _at),
-- Events count in all of each bucket after their first one, through their last one.
tiles_{n} AS (
  SELECT {keys}, _b AS _first, _last, {combined} FROM parts_{n} WHERE _b < _last GROUP BY {keys}, _b, _last),
carried_{n} AS (
  SELECT {keys}, _b, {combined}
  FROM (SELECT *, {blocks} AS _block FROM tiles_{n}) AS spread JOIN buckets_{n} USING ({keys}, _block)
  WHERE _b > _first AND _b <= _last GROUP BY {keys}, _b),
timeline_{n} AS (
  SELECT {keys}, _b, _b AS _t, 0 AS _is_example, {names} FROM carried_{n}
  UNION ALL SELECT {keys}, _b, _t, 0, {names} FROM parts_{n} SEMI JOIN buckets_{n} USING ({keys}, _b)
  UNION ALL SELECT {keys}, {bucket}, _t, 1{", NULL" * len(totals)} FROM asked_{self._number}),
running_{n} AS (
  SELECT {keys}, _t, _is_example, {running} FROM timeline_{n}
  WINDOW w AS (PARTITION BY {keys}, _b ORDER BY _t, _is_example ROWS UNBOUNDED PRECEDING)),
totals_{n} AS (SELECT {keys}, _t, {names} FROM running_{n} WHERE _is_example = 1)"""

    def _list_steps(self, n: str, shared: _List) -> str:
        """Each event is given to the examples between its arrival and its end, which are about `count`."""
        ((length, hop), count, condition, fields), keys = shared, self._keys
        names, dialect = ", ".join(fields), self._dialect
        order = ", ".join(f"{column} DESC" for column in ["_at", *fields])
        newer = f"PARTITION BY {keys} ORDER BY _rank ROWS BETWEEN {count} PRECEDING AND 1 PRECEDING"
        return f"""ranked_{n} AS (
  SELECT {keys}, _t, _at, {names}, row_number() OVER (PARTITION BY {keys} ORDER BY {order}, _t) AS _rank
  FROM events_{self._number} WHERE {condition}),
-- An event ends when it leaves the window, or once the {count} next newer ones are visible.
spans_{n} AS (
  SELECT *, least({_floor("_at", hop)} + {hop + length},
    CASE WHEN _rank > {count} THEN max(_t) OVER ({newer}) END) AS _end
  FROM ranked_{n}),
marks_{n} AS (
  SELECT {keys}, _t, 0 AS _is_example, _rank, {names} FROM spans_{n} WHERE _t < _end
  UNION ALL SELECT {keys}, _end, 0, _rank, {names} FROM spans_{n} WHERE _t < _end
  UNION ALL SELECT {keys}, _t, 1, NULL{", NULL" * len(fields)} FROM asked_{self._number}),
numbered_{n} AS (
  SELECT *, sum(_is_example) OVER (
    PARTITION BY {keys} ORDER BY _t, _is_example ROWS UNBOUNDED PRECEDING) AS _number
  FROM marks_{n}),
ranges_{n} AS (
  SELECT {keys}, _rank, {names}, CAST(min(_number) + 1 AS BIGINT) AS _first,
    CAST(max(_number) AS BIGINT) AS _last
  FROM numbered_{n} WHERE _is_example = 0 GROUP BY {keys}, _rank, {names}),
candidates_{n} AS (
  SELECT *, {dialect.series.format("_first", "_last", 1)} AS _number FROM ranges_{n} WHERE _first <= _last),
lists_{n} AS (
  SELECT {keys}, _t, {", ".join(f"{dialect.first_values.format(it, count)} AS {it}" for it in fields)}
  FROM candidates_{n} JOIN (SELECT {keys}, _t, _number FROM numbered_{n} WHERE _is_example = 1) AS examples
    USING ({keys}, _number)
  GROUP BY {keys}, _t)"""


def _floor(time: str, step: int) -> str:
    return f"({time} - ({time}) % {step})"


def _divide(dividend: str, divisor: str) -> str:
    return f"CAST({dividend} AS DOUBLE) / nullif(CAST({divisor} AS DOUBLE), 0)"


def _is_one_of(column: str, values: list[str] | list[int] | list[bool]) -> str:
    if all(not isinstance(value, str) for value in values):
        return f"{column} IN ({', '.join(map(str, values))})"
    texts = [str(value) for value in values]
    # The engines escape texts in different ways.
    if not all(re.fullmatch(r"[\w .:/-]*", text, re.ASCII) for text in texts):
        column, texts = f"hex({column})", [text.encode().hex().upper() for text in texts]
    return f"{column} IN ({', '.join(map(repr, texts))})"
