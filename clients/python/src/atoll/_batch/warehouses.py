"""Runs a query with bound parameters through DuckDB or an ADBC driver, and streams its result."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager, closing, contextmanager, suppress
from datetime import datetime, time
from functools import partial
from typing import TYPE_CHECKING, Any
from zoneinfo import ZoneInfo

from .._data.tables import library_of
from ..errors import InvalidArgument
from .query import Query

if TYPE_CHECKING:
    import pyarrow

# The values of `$start` and `$end`, in UTC.
Bounds = Mapping[str, datetime]

# Its last argument is the zone in which the database compares a bound with a time that has no zone.
RunQuery = Callable[[Query, Bounds, str], AbstractContextManager["pyarrow.RecordBatchReader"]]

BATCH_ROWS = 50_000

UNITS_PER_SECOND = {"s": 1, "ms": 10**3, "us": 10**6, "ns": 10**9}


def choose_runner(name: str, connection: Any) -> RunQuery:
    if library_of(connection, among=["duckdb", "_duckdb"]) and hasattr(connection, "cursor"):
        return partial(_run_in_duckdb, connection)
    if not hasattr(connection, "adbc_get_info"):
        kind = f"{type(connection).__module__}.{type(connection).__name__}"
        raise InvalidArgument(
            f"connection {name} is a {kind}; give a URI, a DuckDB connection, or an ADBC connection such as"
            " adbc_driver_postgresql.dbapi.connect(uri)",
            argument="connections",
        )
    runners = {"PostgreSQL": _run_in_postgresql, "SQLite": _run_in_sqlite}
    return partial(runners.get(connection.adbc_get_info().get("vendor_name"), _run_with_adbc), connection)


@contextmanager
def _run_in_duckdb(
    connection: Any, query: Query, bounds: Bounds, zone: str
) -> Iterator[pyarrow.RecordBatchReader]:
    import duckdb

    [(own_zone,)] = connection.execute("SELECT current_setting('TimeZone')").fetchall()
    connection.execute("SET TimeZone = ?", [zone])
    try:
        result = connection.sql(query.format(lambda name: f"${name}"), params=bounds or None)
        if result is None:
            raise InvalidArgument("batch.query returns no table; write a SELECT statement")
        with closing(_make_signed(result).to_arrow_reader(BATCH_ROWS)) as reader:
            yield reader
    finally:
        # A failed query aborts an open transaction, and its own error says more.
        with suppress(duckdb.Error):
            connection.execute("SET TimeZone = ?", [own_zone])


def _make_signed(result: Any) -> Any:
    """DuckDB exports a large UHUGEINT as a negative number, whereas a cast fails."""
    import duckdb

    types = [str(kind) for kind in result.types]
    if not any("UHUGEINT" in kind for kind in types):
        return result
    columns = [
        duckdb.SQLExpression(f"CAST(#{number} AS {kind.replace('UHUGEINT', 'HUGEINT')})").alias(name)
        for number, (name, kind) in enumerate(zip(result.columns, types), start=1)
    ]
    return result.select(*columns)


@contextmanager
def _run_in_postgresql(
    connection: Any, query: Query, bounds: Bounds, zone: str
) -> Iterator[pyarrow.RecordBatchReader]:
    """The driver streams only statements without parameters, so the bounds are bound to settings instead."""
    settings = {"TimeZone": zone, "transaction_read_only": "on"}
    settings |= {f"atoll.period_{name}": bound.isoformat() for name, bound in bounds.items()}
    with _roll_back_afterwards(connection), connection.cursor() as cursor:
        for setting in settings.items():
            cursor.execute("SELECT set_config($1, $2, true)", setting)
            cursor.fetchall()
        cursor.execute(query.format(lambda name: f"(current_setting('atoll.period_{name}')::timestamptz)"))
        with closing(cursor.fetch_record_batch()) as reader:
            yield reader


@contextmanager
def _roll_back_afterwards(connection: Any) -> Iterator[None]:
    """Takes back the settings, but keeps any transaction that the connection's owner has begun."""
    begin, end = ["SAVEPOINT atoll"], ["ROLLBACK TO SAVEPOINT atoll", "RELEASE SAVEPOINT atoll"]
    if connection.adbc_connection.get_option("adbc.connection.autocommit") == "true":
        begin, end = ["BEGIN"], ["ROLLBACK"]

    def execute(statements: list[str]) -> None:
        with connection.cursor() as cursor:
            for statement in statements:
                cursor.execute(statement)

    execute(begin)
    try:
        yield
    finally:
        try:
            execute(end)
        except connection.Error:
            # After a failed query, the driver accepts only a whole rollback. If the connection is broken
            # too, the error that led here says more.
            with suppress(connection.Error):
                connection.rollback()


@contextmanager
def _run_in_sqlite(
    connection: Any, query: Query, bounds: Bounds, zone: str
) -> Iterator[pyarrow.RecordBatchReader]:
    """SQLite compares times as text, and finds no rows instead of failing if they have another form."""
    import pyarrow as pa

    local = {name: bound.astimezone(ZoneInfo(zone)).replace(tzinfo=None) for name, bound in bounds.items()}
    # The driver takes the type of a column from the first batch.
    options = {"adbc.sqlite.query.batch_rows": str(BATCH_ROWS)}

    def has_rows(values: Mapping[str, object]) -> bool:
        with _run_with_adbc(connection, query, values, zone, options) as reader:
            return any(map(len, reader))

    def read_batches(reader: pyarrow.RecordBatchReader) -> Iterator[pyarrow.RecordBatch]:
        is_empty = True
        for batch in filter(len, reader):
            is_empty = False
            yield batch
        if bounds and not query.time_unit:
            _refuse_missed_iso_times(has_rows, local["start"], local["end"])
        elif bounds and query.time_unit and is_empty:
            factor = UNITS_PER_SECOND[query.time_unit]
            if has_rows({name: round(bound.timestamp()) * factor for name, bound in bounds.items()}):
                raise _missed_rows(f"column >= unixepoch($start) * {factor}")

    texts = {name: _format_for_sqlite(bound) for name, bound in local.items()}
    with _run_with_adbc(connection, query, texts, zone, options) as reader:
        yield pa.RecordBatchReader.from_batches(reader.schema, read_batches(reader))


def _format_for_sqlite(bound: datetime) -> str:
    """A plain date sorts before every spelling of a time on that day."""
    return str(bound.date()) if bound.time() == time.min else bound.isoformat(" ")


def _refuse_missed_iso_times(
    has_rows: Callable[[Mapping[str, object]], bool], start: datetime, end: datetime
) -> None:
    """A time with a `T` sorts after every bound on its day, so it is missed on the day of `$end`."""
    first = max(start, datetime.combine(end.date(), time.min))
    if (
        first < end
        and has_rows({"start": first.isoformat(), "end": end.isoformat()})
        and not has_rows({"start": _format_for_sqlite(first), "end": _format_for_sqlite(end)})
    ):
        raise _missed_rows("datetime(column) >= datetime($start)")


def _missed_rows(comparison: str) -> InvalidArgument:
    return InvalidArgument(
        "the query misses the rows of this period, because SQLite cannot compare their times"
        f" with $start and $end; write `{comparison}`, and the same for $end"
    )


@contextmanager
def _run_with_adbc(
    connection: Any,
    query: Query,
    bounds: Mapping[str, object],
    zone: str,
    options: Mapping[str, str] | None = None,
) -> Iterator[pyarrow.RecordBatchReader]:
    with connection.cursor(adbc_stmt_kwargs=options) as cursor:
        cursor.execute(query.format(lambda name: "?"), [bounds[name] for name in query.parameters] or None)
        with closing(cursor.fetch_record_batch()) as reader:
            yield reader
