"""What differs between the SQL of DuckDB and that of Spark, and how a query is put together from steps."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass


@dataclass(frozen=True)
class Dialect:
    """The SQL of one engine. A text with braces is a format for `str.format`.

    Attributes:
        name, table: Quote the name of a column, and refer to an input table.
        micros: The function that returns the microseconds of a timestamp.
        wide: An integer type of at least 126 bits.
        wide_sum: Adds integers into that type.
        truncate: Converts a DOUBLE to a BIGINT, toward zero.
        divide_integers: Divides two integers, toward zero.
        shift_right: Shifts an integer by an INT. Spark cannot parse `>>` after a call of `struct`.
        row_hash: A 64-bit number that differs for each row.
        materialized: Makes the engine compute a step only once.
        series: Gives a row for each number from the first to the second, in steps of the third.
        first_values: The aggregate that lists the first so many values, by `_rank`.
        empty_list: A list of any type.
        keeps_row_order: Whether a window function sees the rows of a sorted subquery in their order.
    """

    name: str
    table: str
    micros: str
    wide: str
    wide_sum: str
    truncate: str
    divide_integers: str
    shift_right: str
    row_hash: str
    materialized: str
    series: str
    first_values: str
    empty_list: str
    keeps_row_order: bool


DUCKDB = Dialect(
    name='"{}"',
    table="{}",
    micros="epoch_us",
    wide="HUGEINT",
    wide_sum="sum({})",
    truncate="CAST(trunc({}) AS BIGINT)",
    divide_integers="({} // {})",
    shift_right="({} >> {})",
    row_hash="hash(row_number() OVER ())",
    materialized="MATERIALIZED ",
    series="unnest(generate_series({}, {}, {}))",
    first_values="min_by({}, _rank, {})",
    empty_list="[]",
    keeps_row_order=True,
)
SPARK = Dialect(
    name="`{}`",
    table="{{{}}}",
    micros="unix_micros",
    wide="DECIMAL(38,0)",
    wide_sum="sum(CAST({} AS DECIMAL(38,0)))",
    truncate="CAST({} AS BIGINT)",
    divide_integers="({} DIV {})",
    shift_right="shiftright({}, {})",
    row_hash="xxhash64(monotonically_increasing_id())",
    materialized="",
    series="explode(sequence({}, {}, CAST({} AS BIGINT)))",
    first_values="slice(sort_array(collect_list(struct(_rank, {} AS value))).value, 1, {})",
    empty_list="array()",
    keeps_row_order=False,
)


class Steps:
    """The common table expressions of a query. Each has a name, and a comment that says what it contains."""

    def __init__(self, dialect: Dialect) -> None:
        self._dialect = dialect
        self._texts: list[str] = []

    def add(self, name: str, comment: str, *clauses: str, is_shared: bool = False) -> None:
        """Adds a step. It `is_shared` if several later steps read it. Empty clauses are left out."""
        body = "\n".join(filter(None, clauses)).replace("\n", "\n  ")
        self._texts.append(f"-- {comment}\n{name} AS {self._dialect.materialized * is_shared}(\n  {body})")

    def finish(self, *clauses: str) -> str:
        """Returns the query that ends with these clauses."""
        return "\n".join(["WITH", ",\n".join(self._texts), *filter(None, clauses)])


def select(*columns: str) -> str:
    """Returns a SELECT clause with each argument on a line of its own."""
    return "SELECT " + ",\n  ".join(filter(None, columns))


def listed(items: Iterable[str]) -> str:
    return ", ".join(items)


def floor_to(time: str, step: int | str) -> str:
    return f"({time} - ({time}) % {step})"


def to_double_literal(number: float) -> str:
    """With an exponent, both engines read a finite number as a DOUBLE."""
    return repr(number) if "e" in repr(number) else f"{number!r}e0"


def saturate(number: str, kind: str) -> str:
    """Converts an integer to "int32" or "int64". A number that does not fit becomes the nearest limit."""
    limit, name = (2**31, "INT") if kind == "int32" else (2**63, "BIGINT")
    return f"CAST(greatest({-limit}, least({limit - 1}, {number})) AS {name})"


INFINITY = "CAST('Infinity' AS DOUBLE)"


def exceeds_float32(value: str) -> str:
    """Whether a finite DOUBLE would become infinite as a FLOAT. Both engines sort NaN after infinity."""
    return f"abs({value}) >= 3.4028235677973366e38 AND abs({value}) < {INFINITY}"
