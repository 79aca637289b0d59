"""The query of a training set: one SQL text for DuckDB and Spark. It has no IO.

For each example and feature, the largest version wins among the changes that were visible at the example's
time. Then the TTL and the default apply. `docs/explanation/history.md` says why no as-of join can do that.

The query reads these tables:

    examples    the join keys, ROW and TIME
    changes_N   the history of the Nth view; of an aggregate view, its events
    delays      when late writes of other regions arrived; only with several regions
    defaults    one row, with the column `_N` for the default of the Nth column; only if there is a default
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Literal

from . import _messages as messages
from ._aggregate_sql import AggregateSteps, list_fields, reach_micros

Known = Literal["available", "served", "event"]

# The position of an example, and its time in microseconds since 1970.
ROW, TIME = "_atoll_row", "_atoll_time"

# A write of another region that took longer to arrive has a row in `delays`.
EXPECTED_DELAY_MICROS = 1_000_000

# From this size on, a float64 is rounded to an infinite float32.
FLOAT32_OVERFLOW = "3.4028235677973366e38"
INFINITY = "CAST('Infinity' AS DOUBLE)"


@dataclass(frozen=True)
class Dialect:
    """All that differs between the engines.

    Attributes:
        micros: The function that returns the microseconds of a timestamp.
        wide: An integer type of at least 126 bits.
        max_by: The aggregate that returns the value with the largest version, also if it is null.
        name, table: Formats that quote a name, and that refer to one of the tables.
        once: Makes a step that is used several times read its tables once. DuckDB gets them as streams.
        series: A format for a row with each number from the first to the last, in steps of the third.
        first_values: A format for the aggregate that lists the first so many values, by `_rank`.
        empty_list: A list of any type.
    """

    micros: str
    wide: str
    max_by: str
    name: str
    table: str
    once: str
    series: str
    first_values: str
    empty_list: str


DUCKDB = Dialect(
    micros="epoch_us",
    wide="HUGEINT",
    max_by="arg_max_null",
    name='"{}"',
    table="{}",
    once="MATERIALIZED ",
    series="unnest(generate_series({}, {}, {}))",
    first_values="min_by({}, _rank, {})",
    empty_list="[]",
)
SPARK = Dialect(
    micros="unix_micros",
    wide="DECIMAL(38,0)",
    max_by="max_by",
    name="`{}`",
    table="{{{}}}",
    once="",
    series="explode(sequence({}, {}, CAST({} AS BIGINT)))",
    first_values="slice(sort_array(collect_list(struct(_rank, {} AS value))).value, 1, {})",
    empty_list="array()",
)


@dataclass(frozen=True)
class Query:
    """What a training set asks for.

    Attributes:
        region: The id of the region whose lookups it repeats.
        regions: The ids of all regions, in ascending order.
        has_delays: Whether the writes of other regions take time to arrive.
        request: The request features. They are columns of the examples, so the engine adds them.
    """

    views: list[messages.TrainingView]
    columns: list[messages.TrainingColumn]
    known: Known
    region: int
    regions: list[int]
    has_delays: bool = True
    request: list[messages.TrainingColumn] = field(default_factory=list)

    @property
    def needs_delays(self) -> bool:
        return self.has_delays and self.known != "event" and len(self.regions) > 1

    @property
    def defaults(self) -> dict[str, messages.TrainingColumn]:
        """The columns that have a default, by their names in the table `defaults`."""
        numbered = enumerate(self.columns)
        return {f"_{number}": column for number, column in numbered if column.HasField("default_json")}

    def columns_of(self, view: int) -> dict[int, messages.TrainingColumn]:
        return {number: column for number, column in enumerate(self.columns) if column.view == view}

    def to_sql(self, dialect: Dialect) -> str:
        """Returns the columns of `examples` and then the features, in the order of the examples."""
        quote, table = dialect.name.format, dialect.table.format
        steps = ",\n".join(_ViewQuery(self, view, dialect).to_sql() for view in range(len(self.views)))
        columns = [
            f"{_narrow(_with_default(number, column), column)} AS {quote(column.name)}"
            for number, column in enumerate(self.columns)
        ]
        sources = [f"{table('examples')} AS e"]
        if self.defaults:
            sources.append(f"CROSS JOIN {table('defaults')} AS d")
        for number, view in enumerate(self.views):
            equal = [f"e.{quote(key.name)} = f{number}._k{index}" for index, key in enumerate(view.keys)]
            equal.append(f"e.{TIME} = f{number}._t")
            sources.append(f"LEFT JOIN features_{number} AS f{number} ON {' AND '.join(equal)}")
        return f"WITH\n{steps}\nSELECT e.*,\n    {_each(columns)}\nFROM {_lines(sources)}\nORDER BY e.{ROW}"


@dataclass(frozen=True)
class _Cell:
    """What has one winner: a feature, or one region's value of a feature with `combine`."""

    name: str
    source: str
    is_set: str


class _ViewQuery:
    """The steps that lead from the changes of one view to its features for each key and time."""

    def __init__(self, query: Query, number: int, dialect: Dialect) -> None:
        self._query, self._number, self._dialect = query, number, dialect
        self._view = query.views[number]
        self._columns = query.columns_of(number)
        self._cells = {number: self._list_cells(number, column) for number, column in self._columns.items()}

    def to_sql(self) -> str:
        n, quote, table = self._number, self._dialect.name.format, self._dialect.table.format
        join_keys = {f"_k{index}": key for index, key in enumerate(self._view.keys)}
        keys = ", ".join(join_keys)
        asked_keys = ", ".join(f"{quote(key.name)} AS {alias}" for alias, key in join_keys.items())
        is_asked = " AND ".join(
            f"c.{quote(key.table_column)} = a.{alias}" for alias, key in join_keys.items()
        )
        if not join_keys:
            keys, asked_keys, is_asked = "_k", "TRUE AS _k", "a._k"
        # After a replacement, a key is like another one: only erasures and its generation's changes count.
        if self._view.switches:
            keys, asked_keys = f"{keys}, _g", f"{asked_keys}, {self._generation_of_example()} AS _g"
            is_asked += f" AND (_erased OR coalesce(_generation, {self._view.id}) = a._g)"
        asked = f"""-- {self._view.name}
asked_{n} AS (SELECT DISTINCT {asked_keys}, {TIME} AS _t FROM {table("examples")}),
periods_{n} AS (SELECT {keys}, min(_t) AS _earliest, max(_t) AS _latest FROM asked_{n} GROUP BY {keys}),
"""
        changes = f"{table(f'changes_{n}')} AS c\n  JOIN periods_{n} AS a ON {is_asked}{self._join_delays()}"
        steps = self._event_steps if self._view.HasField("events") else self._change_steps
        return asked + steps(keys, changes)

    def _event_steps(self, keys: str, changes: str) -> str:
        n, dialect, columns = self._number, self._dialect, list(self._columns.values())
        steps = AggregateSteps(n, keys, list_fields(self._view, columns), dialect)
        fields = ", ".join(f"c.{dialect.name.format(name)} AS {it}" for name, it in steps.columns.items())
        visible, time = self._visible_time(), f"{dialect.micros}(event_time)"
        place = "_source, _topic, _partition, _offset"
        return f"""seen_{n} AS {dialect.once}(
  SELECT {keys}, {visible} AS _t, {time} AS _at, _erased,
    {dialect.micros}(_deleted_through) AS _through, {place}, {fields}
  FROM {changes}
  WHERE _erased OR {visible} <= _latest AND {time} >= _earliest - {reach_micros(columns)}),
erasures_{n} AS (SELECT {keys}, max(_through) AS _erasure FROM seen_{n} WHERE _erased GROUP BY {keys}),
-- A record that was read again after a data loss can be archived twice.
copies_{n} AS (
  SELECT *, row_number() OVER (PARTITION BY {keys}, {place} ORDER BY _t) AS _copy
  FROM seen_{n} LEFT JOIN erasures_{n} USING ({keys})
  WHERE NOT _erased AND _through >= coalesce(_erasure, 0)),
events_{n} AS {dialect.once}(
  SELECT {keys}, _t, _at, {", ".join(steps.columns.values())}
  FROM copies_{n} WHERE _copy = 1 OR _offset IS NULL),
{steps.to_sql(self._columns)}"""

    def _change_steps(self, keys: str, changes: str) -> str:
        n, quote, max_by = self._number, self._dialect.name.format, self._dialect.max_by
        sources = [
            f"c.{quote(column.table_column)} AS _f{number}" for number, column in self._columns.items()
        ]
        cells = [cell for cells in self._cells.values() for cell in cells]
        # A deletion sets every cell to null.
        versions = {cell: f"CASE WHEN _deleted OR {cell.is_set} THEN _version END" for cell in cells}
        winners = [
            f"{max_by}({c.source}, {v}) AS {c.name}, max({v}) AS {c.name}_v" for c, v in versions.items()
        ]
        winners_so_far = [
            f"{max_by}({c.name}, {c.name}_v) OVER so_far AS {c.name},"
            f" max({c.name}_v) OVER so_far AS {c.name}_v"
            for c in cells
        ]
        return f"""timeline_{n} AS (
  SELECT {keys}, {self._visible_time()} AS _t, 0 AS _is_example,
    {self._version()} AS _version,
    _deleted, _nulls, _value_region, {", ".join(sources)}
  FROM {changes}
  WHERE {self._is_relevant()}
  UNION ALL
  SELECT {keys}, _t, 1, {", ".join(["NULL"] * (4 + len(sources)))} FROM asked_{n}),
-- Each change belongs to the first example that sees it.
assigned_{n} AS (
  SELECT *, min(CASE WHEN _is_example = 1 THEN _t END) OVER (
    PARTITION BY {keys} ORDER BY _t DESC, _is_example DESC ROWS UNBOUNDED PRECEDING) AS _next
  FROM timeline_{n}),
-- The winner of each cell among the changes since the previous example.
steps_{n} AS (
  SELECT {keys}, _next AS _t,
    {_each(winners)}
  FROM assigned_{n} GROUP BY {keys}, _next),
states_{n} AS (
  SELECT {keys}, _t,
    {_each(winners_so_far)}
  FROM steps_{n} WINDOW so_far AS (PARTITION BY {keys} ORDER BY _t ROWS UNBOUNDED PRECEDING)),
features_{n} AS (
  SELECT {keys}, _t,
    {_each([self._feature(number) for number in self._columns])}
  FROM states_{n})"""

    def _list_cells(self, number: int, column: messages.TrainingColumn) -> list[_Cell]:
        source = f"_f{number}"
        is_set = f"({source} IS NOT NULL OR array_contains(_nulls, '{column.table_column}'))"
        if column.combine == "latest":
            return [_Cell(f"_c{number}", source, is_set)]
        return [
            _Cell(f"_c{number}_{region}", source, f"{is_set} AND _value_region = {region}")
            for region in self._query.regions
        ]

    def _generation_of_example(self) -> str:
        first, *later = self._view.switches
        cases = "".join(f" WHEN {TIME} >= {it.at_us} THEN {it.generation}" for it in reversed(later))
        return f"CASE{cases} ELSE {first.generation} END" if later else str(first.generation)

    def _is_relevant(self) -> str:
        """Some example of the key sees the change. One that has expired for all hides only expired ones."""
        conditions = [f"{self._visible_time()} <= _latest"]
        if self._view.HasField("ttl_us"):
            conditions.append(f"{self._dialect.micros}(event_time) >= _earliest - {self._view.ttl_us}")
        if self._query.known == "served":
            conditions.append("NOT _backfill")
        if not self._view.switches:
            conditions.append("_generation IS NULL")
        return " AND ".join(conditions)

    def _visible_time(self) -> str:
        micros = self._dialect.micros
        time = f"{micros}({'event_time' if self._query.known == 'event' else '_known_time'})"
        has_events = self._view.HasField("events")
        if self._query.needs_delays:
            arrival = f"coalesce({micros}(_arrival), {time} + {EXPECTED_DELAY_MICROS})"
            is_at_once = f"_origin = {self._query.region}" + ("" if has_events else " OR _backfill")
            time = f"CASE WHEN {is_at_once} THEN {time} ELSE {arrival} END"
        # Before their load, the events of a backfill count as if they had been on time.
        if has_events and self._query.known == "available":
            time = f"CASE WHEN _backfill THEN {micros}(event_time) ELSE {time} END"
        # An erasure hides the past too, also before the files are rewritten.
        return f"CASE WHEN _erased THEN 0 ELSE {time} END"

    def _join_delays(self) -> str:
        if not self._query.needs_delays:
            return ""
        return f"""
  LEFT JOIN (
    SELECT origin AS _from, shard AS _in, first_known_time AS _first, last_known_time AS _last,
      arrival_time AS _arrival
    FROM {self._dialect.table.format("delays")}
    WHERE region = {self._query.region} AND residency = {self._view.residency}) AS late
    ON _from = _origin AND _in = _shard AND _known_time BETWEEN _first AND _last"""

    def _version(self) -> str:
        """One integer that is ordered as (event time, write time, origin, is a deletion)."""
        event = self._first_version_at(f"{self._dialect.micros}(event_time)")
        write = f"CAST(_write_time AS {self._dialect.wide}) * 1024"
        return f"{event} + {write} + _origin * 2 + CAST(_deleted AS INT)"

    def _first_version_at(self, event_micros: str) -> str:
        return f"CAST({event_micros} AS {self._dialect.wide}) * {2**70}"

    def _feature(self, number: int) -> str:
        """The value of a feature, and for its default, whether a value or a null is served."""
        column, cells = self._columns[number], self._cells[number]
        is_fresh = "IS NOT NULL"
        if self._view.HasField("ttl_us"):
            is_fresh = f">= {self._first_version_at(f'_t - {self._view.ttl_us}')}"
        values = [f"CASE WHEN {cell.name}_v {is_fresh} THEN {cell.name} END" for cell in cells]
        value = f"{_combine(values, column, self._dialect)} AS _value{number}"
        if not column.HasField("default_json") or column.default_for_null:
            return value
        is_written = " OR ".join(f"{cell.name}_v {is_fresh} AND {cell.name}_v % 2 = 0" for cell in cells)
        return f"{value}, {is_written} AS _is_written{number}"


def _combine(values: list[str], column: messages.TrainingColumn, dialect: Dialect) -> str:
    """Combines the values of the regions as a gateway does. Nulls do not count, and NaN wins."""
    if len(values) == 1:
        return values[0]
    listed, stored = ", ".join(values), column.stored_type
    is_float = stored.startswith("float")
    if column.combine == "max" or (column.combine == "sum" and stored == "bool"):
        return f"greatest({listed})"
    if column.combine == "min":
        nan = f"WHEN isnan(greatest({listed})) THEN greatest({listed})"
        return f"CASE {nan} ELSE least({listed}) END" if is_float else f"least({listed})"
    total = " + ".join(
        f"CAST(coalesce({it}, 0) AS {'DOUBLE' if is_float else dialect.wide})" for it in values
    )
    if stored == "float32":
        infinite = f"sign({total}) * {INFINITY}"
        total = f"CAST(CASE WHEN {_exceeds_float32(total)} THEN {infinite} ELSE {total} END AS FLOAT)"
    elif not is_float:
        limit, name = (2**31, "INT") if stored == "int32" else (2**63, "BIGINT")
        total = f"CAST(greatest({-limit}, least({limit - 1}, {total})) AS {name})"
    return f"CASE WHEN coalesce({listed}) IS NOT NULL THEN {total} END"


def _with_default(number: int, column: messages.TrainingColumn) -> str:
    value = f"f{column.view}._value{number}"
    if not column.HasField("default_json"):
        return value
    if column.default_for_null or column.aggregates:
        return f"coalesce({value}, d._{number})"
    return f"CASE WHEN f{column.view}._is_written{number} THEN {value} ELSE d._{number} END"


def _narrow(value: str, column: messages.TrainingColumn) -> str:
    """A service keeps the type that a feature had before it was widened. What does not fit is missing."""
    if column.type == column.stored_type:
        return value
    if column.type == "int32":
        return f"TRY_CAST({value} AS INT)"
    return f"CASE WHEN NOT ({_exceeds_float32(value)}) THEN TRY_CAST({value} AS FLOAT) END"


def _exceeds_float32(value: str) -> str:
    # For both engines, NaN is larger than infinity.
    return f"abs({value}) >= {FLOAT32_OVERFLOW} AND abs({value}) < {INFINITY}"


def _each(items: list[str]) -> str:
    return ",\n    ".join(items)


def _lines(items: list[str]) -> str:
    return "\n".join(items)
