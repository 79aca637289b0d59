"""The SQL for the computed features of a service. This module has no IO.

The registry has parsed the expressions into typed steps, which `docs/reference/definitions.md` defines.
DuckDB and Spark disagree about nulls, overflows and indexes, so each operator has guards that give the
result of a lookup and never raise an error. Guards repeat their operands, so each step is a named column.

In these columns, a timestamp is a BIGINT of microseconds, and a DOUBLE is never NaN, infinite or -0.0. Only
the elements of vectors can still have such values.
"""

from __future__ import annotations

import json
import math
import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from .. import _messages as messages
from .._data.features import FeatureType, parse_json_value
from ..errors import Error
from .coverage import Reason
from .sql import DUCKDB, INFINITY, SPARK, Dialect, Steps, listed, select

HOUR = 3_600_000_000
DAY = 24 * HOUR
WEEK = 7 * DAY

RADIANS_PER_DEGREE = "0.017453292519943295e0"
EARTH_DIAMETER_KM = "12742.0176e0"

# The smallest number that is rounded to an infinite float32.
FLOAT32_LIMIT = "3.4028235677973366e38"

SQL_TYPES = {"bool": "BOOLEAN", "string": "STRING", "bytes": "BINARY"}
SQL_TYPES |= dict.fromkeys(["int32", "int64", "timestamp"], "BIGINT")
SQL_TYPES |= dict.fromkeys(["int8", "float16", "float32", "float64"], "DOUBLE")

COLUMN_NAME = re.compile(r"\b_[a-z]+\d*\b")


@dataclass(frozen=True)
class _Syntax:
    """The formats that differ between the engines. A function of an element calls that element `item`.

    Attributes:
        to_micros, from_micros: DuckDB takes some timestamps for infinite, so Arrow converts them instead.
        element: Counts from 0.
        dot: Adds the products in their order. A built-in dot product might fuse or reorder its operations.
    """

    to_micros: str
    from_micros: str
    decode: str
    list_type: str
    transform: str
    filter: str
    length: str
    element: str
    dot: str


SYNTAXES = {
    DUCKDB: _Syntax(
        to_micros="{}",
        from_micros="{}",
        decode="decode({})",
        list_type="{}[]",
        transform="list_transform({}, lambda item: {})",
        filter="list_filter({}, lambda item: {})",
        length="len({})",
        element="list_extract({}, {} + 1)",
        dot="list_sum(list_transform({}, lambda item, place: item * list_extract({}, place)))",
    ),
    SPARK: _Syntax(
        to_micros="unix_micros({})",
        from_micros="timestamp_micros({})",
        decode="CAST({} AS STRING)",
        list_type="ARRAY<{}>",
        transform="transform({}, item -> {})",
        filter="filter({}, item -> {})",
        length="CAST(array_size({}) AS BIGINT)",
        element="get({}, TRY_CAST({} AS INT))",
        dot="aggregate(zip_with({}, {}, (item, other) -> item * other), 0e0, (total, item) -> total + item)",
    ),
}


def check_expressions(plan: messages.DescribeTrainingSetResponse) -> None:
    """Refuses the operators and types that this client does not know."""
    for index, step in enumerate(plan.expression_steps):
        is_known = step.operator in OPERATORS or step.operator in ("input", "literal")
        has_known_type = FeatureType.parse(step.type).element in SQL_TYPES
        if not is_known or not has_known_type or any(operand >= index for operand in step.operands):
            raise Error(
                f"a computed feature uses the operator {step.operator!r} with the type {step.type}, which"
                " this client does not know; upgrade the client"
            )


def list_inputs(plan: messages.DescribeTrainingSetResponse) -> list[str]:
    """Returns the names of the columns and join keys that the expressions read."""
    return list(dict.fromkeys(step.input for step in plan.expression_steps if step.operator == "input"))


def list_dependencies(
    plan: messages.DescribeTrainingSetResponse, column: messages.TrainingColumn
) -> set[str]:
    """Returns the inputs that a computed feature reads, also through other computed features."""
    steps = plan.expression_steps
    needed = {column.expression_step}
    for index in range(column.expression_step, -1, -1):
        if index in needed:
            needed.update(steps[index].operands)
    return {steps[index].input for index in needed if steps[index].operator == "input"}


@dataclass(frozen=True)
class ExpressionQuery:
    """Computes the Nth computed feature as `_resultN`.

    It reads `_time`, the Nth of `list_inputs` as `_inputN`, and the columns with the inputs' `Reason`s.

    Attributes:
        layers: The columns of a series of queries, each of which reads only the one before it.
    """

    dialect: Dialect
    layers: list[list[str]]

    @property
    def sql(self) -> str:
        """The layers as one query of the table `inputs`, which also returns its column `_row`."""
        steps = Steps(self.dialect)
        source = self.dialect.table.format("inputs")
        for number, layer in enumerate(self.layers):
            comment = "The steps of the computed features whose operands are ready."
            steps.add(f"layer{number}", comment, select("_row", *layer), f"FROM {source}")
            source = f"layer{number}"
        return steps.finish(f"SELECT * FROM {source}")


def write_query(
    plan: messages.DescribeTrainingSetResponse,
    dialect: Dialect,
    reason_columns: Mapping[str, str],
    *,
    include_defaults: bool = True,
) -> ExpressionQuery:
    """`reason_columns` names the column with the `Reason` of each input that can be unavailable."""
    check_expressions(plan)
    writer = _Writer(dialect)
    inputs = list_inputs(plan)
    values: list[str] = []
    for step in plan.expression_steps:
        kind = FeatureType.parse(step.type)
        operands = [values[index] for index in step.operands]
        if step.operator == "literal":
            field = step.WhichOneof("literal")
            values.append(writer.literal(getattr(step, field) if field else None, kind))
        elif step.operator == "input":
            values.append(writer.name(writer.widen(f"_input{inputs.index(step.input)}", kind)))
        elif step.operator == "with_default" and not include_defaults:
            values.append(operands[0])
        else:
            rule = OPERATORS[step.operator]
            sql = rule.format(*operands) if isinstance(rule, str) else rule(writer, *operands)
            values.append(writer.name(sql))
    results = []
    for column in plan.computed:
        value = values[column.expression_step]
        if include_defaults and column.HasField("default_json"):
            default = parse_json_value(json.loads(column.default_json), column.type)
            value = f"coalesce({value}, {writer.literal(default, FeatureType(column.type))})"
        dependencies = list_dependencies(plan, column) & reason_columns.keys()
        if reasons := sorted({reason_columns[name] for name in dependencies}):
            value = f"CASE WHEN {Reason.UNAVAILABLE.value} IN ({listed(reasons)}) THEN NULL ELSE {value} END"
        results.append(writer.syntax.from_micros.format(value) if column.type == "timestamp" else value)
    return ExpressionQuery(dialect, writer.list_layers(results))


def _when(condition: str, value: str) -> str:
    return f"CASE WHEN {condition} THEN {value} END"


def _finite(value: str) -> str:
    """Both engines sort NaN after infinity. Adding zero turns -0.0 into 0.0."""
    return _when(f"abs({value}) < {INFINITY}", f"({value}) + 0e0")


def _rounded(value: str) -> str:
    """The last bit of such functions as `ln` differs between engines, and rounding to float32 hides that."""
    return _when(f"abs({value}) < {FLOAT32_LIMIT}", f"CAST(TRY_CAST({value} AS FLOAT) AS DOUBLE) + 0e0")


def _divide(dividend: str, divisor: str) -> str:
    return _finite(f"{dividend} / {_when(f'{divisor} <> 0', divisor)}")


class _Writer:
    """Collects the named columns. The operands of its methods are such names, or literals."""

    def __init__(self, dialect: Dialect) -> None:
        self.syntax = SYNTAXES[dialect]
        self._divide_integers = dialect.divide_integers.format
        self._names: dict[str, str] = {}
        self._depths: dict[str, int] = {}

    def name(self, sql: str) -> str:
        """Returns the name of a column with this value."""
        name = self._names.setdefault(sql, f"_step{len(self._names)}")
        depths = (self._depths.get(operand, 0) for operand in COLUMN_NAME.findall(sql))
        self._depths[name] = max(depths, default=0) + 1
        return name

    def list_layers(self, results: Sequence[str]) -> list[list[str]]:
        """Each layer passes on only the columns that later ones read."""
        values = {name: sql for sql, name in self._names.items()}
        layers = [[f"{sql} AS _result{number}" for number, sql in enumerate(results)]]
        for depth in range(max(self._depths.values(), default=0), 0, -1):
            needed = dict.fromkeys(COLUMN_NAME.findall(" ".join(results)))
            results = [values[name] if self._depths.get(name) == depth else name for name in needed]
            layers.append([name if sql == name else f"{sql} AS {name}" for sql, name in zip(results, needed)])
        return layers[::-1]

    def literal(self, value: Any, kind: FeatureType) -> str:
        """Strings are written in hexadecimal, so that no text of a user reaches an engine."""
        if isinstance(value, str):
            return self.syntax.decode.format(f"unhex('{value.encode().hex()}')")
        if isinstance(value, bytes):
            return f"unhex('{value.hex()}')"
        text = "NULL"
        if isinstance(value, int):
            text = f"'{value}'"
        elif isinstance(value, float) and math.isfinite(value):
            text = f"'{value + 0.0!r}'"
        return self._cast(text, kind)

    def _cast(self, value: str, kind: FeatureType) -> str:
        name = SQL_TYPES[kind.element]
        if kind.is_list or kind.dimension:
            name = self.syntax.list_type.format(name)
        return f"CAST({value} AS {name})"

    def widen(self, value: str, kind: FeatureType) -> str:
        if kind.is_list:
            return self.syntax.transform.format(value, self.widen("item", FeatureType(kind.element)))
        if kind.element == "timestamp":
            return self.syntax.to_micros.format(value)
        is_float = kind.element.startswith("float") and not kind.dimension
        return _finite(self._cast(value, kind)) if is_float else self._cast(value, kind)

    def is_in(self, value: str, *literals: str) -> str:
        return f"{value} IN ({listed(literals)})"

    def distance_km(self, lat1: str, lon1: str, lat2: str, lon2: str) -> str:
        north = f"sin(({lat2} - {lat1}) * {RADIANS_PER_DEGREE} / 2)"
        east = f"sin(({lon2} - {lon1}) * {RADIANS_PER_DEGREE} / 2)"
        cosines = f"cos({lat1} * {RADIANS_PER_DEGREE}) * cos({lat2} * {RADIANS_PER_DEGREE})"
        haversine = f"{north} * {north} + {cosines} * {east} * {east}"
        distance = f"{EARTH_DIAMETER_KM} * asin(sqrt(least({haversine}, 1e0)))"
        is_valid = f"abs({lat1}) <= 90 AND abs({lat2}) <= 90 AND abs({lon1}) <= 180 AND abs({lon2}) <= 180"
        return _when(is_valid, f"CAST(CAST({distance} AS FLOAT) AS DOUBLE)")

    def seconds(self, start: str, end: str) -> str:
        """The difference can need 65 bits. Both of its halves are exact, so only their sum is rounded."""
        high = f"CAST(({end} >> 32) - ({start} >> 32) AS DOUBLE)"
        low = f"CAST(({end} & {2**32 - 1}) - ({start} & {2**32 - 1}) AS DOUBLE)"
        return f"({high} * {2**32}e0 + {low}) / 1e6"

    def hour(self, time: str) -> str:
        return self._divide_integers(f"(({time} % {DAY} + {DAY}) % {DAY})", HOUR)

    def weekday(self, time: str) -> str:
        # The year 1970 began on a Thursday.
        return self._divide_integers(f"(({time} % {WEEK} + {WEEK + 3 * DAY}) % {WEEK})", DAY)

    def dot(self, left: str, right: str) -> str:
        return _finite(self.name(self.syntax.dot.format(left, right)))

    def cosine(self, left: str, right: str) -> str:
        norms = self.name(f"sqrt({self.dot(left, left)}) * sqrt({self.dot(right, right)})")
        return _divide(self.name(self.dot(left, right)), norms)

    def length(self, items: str) -> str:
        return self.syntax.length.format(items)

    def element(self, items: str, index: str) -> str:
        length = self.length(items)
        from_start = f"WHEN {index} >= 0 AND {index} < {length} THEN {index}"
        from_end = f"WHEN {index} < 0 AND {index} >= -{length} THEN {index} + {length}"
        return self.syntax.element.format(items, f"CASE {from_start} {from_end} END")

    def count_of(self, items: str, value: str) -> str:
        return _when(f"{value} IS NOT NULL", self.length(self.syntax.filter.format(items, f"item = {value}")))

    def position(self, items: str, value: str) -> str:
        found = f"CAST(array_position({items}, {value}) AS BIGINT)"
        return _when(f"{value} IS NOT NULL AND {found} > 0", f"{found} - 1")

    def overlap(self, left: str, right: str) -> str:
        common = f"array_intersect({self._without_nulls(left)}, {right})"
        return _when(f"{left} IS NOT NULL AND {right} IS NOT NULL", self.length(common))

    def median(self, items: str) -> str:
        numbers = self._cast(self._without_nulls(items), FeatureType("float64", is_list=True))
        ordered = self.name(f"array_sort({numbers})")
        length = self.length(ordered)
        lower = self.syntax.element.format(ordered, self._divide_integers(f"({length} - 1)", 2))
        upper = self.syntax.element.format(ordered, self._divide_integers(length, 2))
        return f"CASE WHEN {length} % 2 = 1 THEN {upper} ELSE {lower} / 2 + {upper} / 2 + 0e0 END"

    def _without_nulls(self, items: str) -> str:
        return self.syntax.filter.format(items, "item IS NOT NULL")


# For each operator, a format or a method that is given the operands.
OPERATORS: dict[str, str | Callable[..., str]] = {
    "now": "_time",
    "to_float": "CAST({0} AS DOUBLE)",
    "add": _finite("{0} + {1}"),
    "subtract": _finite("{0} - {1}"),
    "multiply": _finite("{0} * {1}"),
    "divide": _divide("{0}", "{1}"),
    "negate": "0e0 - {0}",
    "abs": "abs({0})",
    # Spark's floor is a BIGINT. Floats that are too large for it are whole numbers already.
    "floor": "CASE WHEN abs({0}) < 1e18 THEN CAST(floor({0}) AS DOUBLE) ELSE {0} END",
    "sqrt": "sqrt(CASE WHEN {0} >= 0 THEN {0} END)",
    "ln": _rounded("ln(CASE WHEN {0} > 0 THEN {0} END)"),
    "log2": _rounded("log2(CASE WHEN {0} > 0 THEN {0} END)"),
    "log10": _rounded("log10(CASE WHEN {0} > 0 THEN {0} END)"),
    "exp": _rounded("exp({0})"),
    "pow": _rounded("pow({0}, {1})"),
    "distance_km": _Writer.distance_km,
    "least": "CASE WHEN {0} <= {1} THEN {0} WHEN {0} > {1} THEN {1} END",
    "greatest": "CASE WHEN {0} >= {1} THEN {0} WHEN {0} < {1} THEN {1} END",
    "equal": "{0} = {1}",
    "not_equal": "{0} <> {1}",
    "less": "{0} < {1}",
    "less_or_equal": "{0} <= {1}",
    "greater": "{0} > {1}",
    "greater_or_equal": "{0} >= {1}",
    "in": _Writer.is_in,
    "and": "{0} AND {1}",
    "or": "{0} OR {1}",
    "not": "NOT {0}",
    "is_null": "{0} IS NULL",
    "if": "CASE WHEN {0} THEN {1} ELSE {2} END",
    "coalesce": "coalesce({0}, {1})",
    "with_default": "coalesce({0}, {1})",
    "seconds": _Writer.seconds,
    "hour": _Writer.hour,
    "weekday": _Writer.weekday,
    "dot": _Writer.dot,
    "cosine": _Writer.cosine,
    "length": _Writer.length,
    "element": _Writer.element,
    "count_of": _Writer.count_of,
    "position": _Writer.position,
    "overlap": _Writer.overlap,
    "median": _Writer.median,
}
