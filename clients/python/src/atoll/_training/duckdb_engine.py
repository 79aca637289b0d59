"""Runs the queries of a training set with DuckDB, in this process."""

from __future__ import annotations

import glob
import mmap
import tempfile
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any

import numpy as np

from .. import _messages as messages
from .._data.features import FeatureType
from .._data.frames import require_package, to_arrow_type
from .._plan.expression_sql import ExpressionQuery, list_inputs, write_query
from .._plan.primitives import type_of
from .._plan.sql import DUCKDB, listed
from .._queries.shards import find_shards
from .._queries.sources import Source, new_defaults
from .._queries.training_sql import Query, ResultColumns, ViewRead
from ..errors import Error, InvalidArgument
from .examples import Examples, name_inputs

if TYPE_CHECKING:
    import pyarrow
    from duckdb import DuckDBPyConnection

RESULT_BATCH_BYTES = 32 << 20

# The steps of a query hold several copies of each value.
MEMORY_PER_RESULT_BYTE = 8

# A shorter training set shows no progress.
PROGRESS_DELAY_SECONDS = 2.0


@contextmanager
def open_database(memory_limit: str | None = None) -> Iterator[DuckDBPyConnection]:
    """Yields a database that spills to a temporary folder, and turns its errors into the client's."""
    for package in ("duckdb", "pyarrow"):
        require_package(package, extra="history")
    import duckdb

    with (
        tempfile.TemporaryDirectory(prefix="atoll-") as folder,
        duckdb.connect(config={"temp_directory": folder}) as database,
    ):
        try:
            if memory_limit is not None:
                database.execute("SET memory_limit = ?", [memory_limit])
        except duckdb.Error as error:
            message = f'memory_limit is {memory_limit!r}; give a size with its unit, such as "4GB"'
            raise InvalidArgument(message, argument="memory_limit") from error
        # DuckDB takes a stream for small, and would keep all changes in the hash table of a join.
        database.execute("SET disabled_optimizers = 'join_order,build_side_probe_side'")
        database.execute("SET enable_progress_bar = false; SET parquet_metadata_cache = true")
        # A downloaded file gets further columns between two queries.
        database.execute("SET enable_external_file_cache = false")
        try:
            yield database
        except duckdb.OutOfMemoryException as error:
            raise Error(
                f"the training set needs more memory or disk space ({str(error).splitlines()[0]}); raise"
                " memory_limit, set TMPDIR to a larger disk, or use Spark"
            ) from error
        except (duckdb.Error, OSError) as error:
            raise Error(
                f"cannot read the history ({error}). If a file is missing, the history was compacted"
                " meanwhile, so try again. If the disk is full, set TMPDIR or use Spark"
            ) from error


def is_local(uri: str) -> bool:
    return "://" not in uri


def select_source(database: DuckDBPyConnection, name: str, source: Source) -> str:
    """Returns a SELECT that one query can use to read a source.

    DuckDB reads local files itself, because it can then skip the rows of other keys while it decodes them.
    For object stores it would have to download extensions, so deltalake streams those under this name.
    """
    types = {field.name: _to_sql_type(field.type) for field in source.schema}
    files = source.list_files()
    if not files:
        nulls = (f'NULL::{kind} AS "{column}"' for column, kind in types.items())
        return f"SELECT {listed(nulls)} WHERE FALSE"
    if not all(map(is_local, files)):
        database.register(f"{name}_stream", source.to_stream())
        return f"FROM {name}_stream"
    source.fetch()
    paths = listed("'" + glob.escape(file).replace("'", "''") + "'" for file in files)
    schema = listed(
        f"'{column}': {{name: '{column}', type: '{kind}', default_value: NULL}}"
        for column, kind in types.items()
    )
    options = f"schema = MAP {{{schema}}}, hive_partitioning = FALSE"
    return f"FROM read_parquet([{paths}], {options}) WHERE {source.condition or 'TRUE'}"


def _to_sql_type(kind: pyarrow.DataType) -> str:
    import pyarrow as pa

    if pa.types.is_list(kind):
        return f"{_to_sql_type(kind.value_type)}[]"
    # DuckDB knows the other types by their names in Arrow. Its own INT8 has eight bytes.
    return "TIMESTAMPTZ" if pa.types.is_timestamp(kind) else "TINYINT" if kind == pa.int8() else str(kind)


class DuckDbEngine:
    """The examples' own columns do not pass through DuckDB, so they keep their types.

    Attributes:
        columns: Where the features that `compute` has added so far are in its result.
    """

    dialect = DUCKDB

    def __init__(self, database: DuckDBPyConnection, examples: Examples, *, progress: bool = False) -> None:
        self._database = database
        self._progress = progress
        self._results: dict[str, pyarrow.ChunkedArray] = {}
        self._shards: dict[tuple[str, str], pyarrow.Array] = {}
        self.columns = ResultColumns()
        self.examples = examples
        self.example_count = len(examples)
        times = examples.times
        self.period = (int(times.min()), int(times.max())) if len(times) else (0, 0)

    def count_examples(self, periods: list[tuple[int, int]]) -> list[int]:
        """Returns how many examples are in each period, including its ends."""
        times = self.examples.times
        return [int(np.count_nonzero((times >= start) & (times <= end))) for start, end in periods]

    def select_row(self, sql: str, read: ViewRead, sources: Mapping[str, Source]) -> dict[str, Any]:
        """Runs a query that returns one row."""
        result = self._database.execute(self._add_inputs(sql, self._select_examples(read), sources))
        return {column[0]: value for column, value in zip(result.description, result.fetchall()[0])}

    def compute(self, queries: list[tuple[Query, dict[str, Source]]]) -> pyarrow.Table:
        """Returns the results of these and all earlier queries side by side, in the order of the examples.

        The table is mapped from a temporary file, so it may be larger than the memory.
        """
        require_package("tqdm", extra="history")
        import pyarrow as pa
        from tqdm import tqdm

        options: dict[str, Any] = {"unit": " queries", "delay": PROGRESS_DELAY_SECONDS, "leave": False}
        self._results |= _map_from_file(
            (_new_result_schema(query), self._read_batches(query, sources))
            for query, sources in tqdm(queries, "training set", disable=not self._progress, **options)
        )
        for query, _ in queries:
            self.columns.add(query)
        return pa.table(self._results)

    def evaluate(self, plan: messages.DescribeTrainingSetResponse, query: ExpressionQuery) -> pyarrow.Table:
        """Returns the result of `compute` together with the computed features."""
        import pyarrow as pa

        inputs: dict[str, Any] = {name: self._results[column] for name, column in self.columns.values.items()}
        inputs |= {name: self.examples.inputs[item] for name, item in name_inputs(plan).items()}
        others: dict[str, Any] = {column: self._results[column] for column in self.columns.reasons.values()}
        others["_time"] = self.examples.times
        return pa.table(self._results | _evaluate(self._database, plan, query, inputs, others))

    def count_values(self, result: pyarrow.Table, names: list[str]) -> dict[str, dict[int, int]]:
        """Returns how often each value occurs in these columns of the result of `compute`."""
        return {
            name: {item["values"]: item["counts"] for item in result[name].value_counts().to_pylist()}
            for name in names
        }

    def _read_batches(self, query: Query, sources: Mapping[str, Source]) -> Iterator[pyarrow.RecordBatch]:
        """DuckDB cannot spill all steps, so each pass takes only as many examples as fit into memory."""
        limit = self._database.execute("SELECT parse_formatted_bytes(current_setting('memory_limit'))")
        pass_rows = max(limit.fetchall()[0][0] // (MEMORY_PER_RESULT_BYTE * query.row_bytes), 1)
        if defaults := new_defaults(query.read):
            self._database.register("defaults", defaults)
        examples = self._select_examples(query.read)
        for start in range(0, len(examples), pass_rows):
            sql = self._add_inputs(query.sql, examples.slice(start, pass_rows), sources)
            result = self._database.sql(f"{sql} ORDER BY _row")
            yield from result.to_arrow_reader(max(RESULT_BATCH_BYTES // query.row_bytes, 1))

    def _select_examples(self, read: ViewRead) -> pyarrow.Table:
        import pyarrow as pa

        columns: dict[str, Any] = {"_row": np.arange(self.example_count), "_time": self.examples.times}
        for index, key in enumerate(read.view.keys):
            if key.feature:
                values = self._results[self.columns.values[key.feature]]
                columns[f"_k{index}"] = values.cast(to_arrow_type(FeatureType(key.type)))
                columns[f"_key_reason{index}"] = self._results[self.columns.reasons[key.feature]]
            else:
                columns[f"_k{index}"] = self.examples.inputs[key.name, key.type]
        if read.sharding:
            name = (read.view.name, read.view.role)
            if name not in self._shards:
                keys = [columns[f"_k{index}"] for index in range(len(read.view.keys))]
                self._shards[name] = find_shards(read.sharding, keys, self.example_count)
            columns["_shard"] = self._shards[name]
        return pa.table(columns)

    def _add_inputs(self, sql: str, examples: pyarrow.Table, sources: Mapping[str, Source]) -> str:
        self._database.register("examples", examples)
        inputs = (
            f"{name} AS NOT MATERIALIZED ({select_source(self._database, name, source)})"
            for name, source in sources.items()
        )
        return f"WITH {listed(inputs)}\nFROM ({sql})"


def evaluate_expressions(
    database: DuckDBPyConnection,
    plan: messages.DescribeTrainingSetResponse,
    inputs: Mapping[str, Any],
    times: Any,
    *,
    include_defaults: bool = True,
) -> pyarrow.Table:
    """Returns the computed features by their names, from an Arrow array for each of `list_inputs`."""
    import pyarrow as pa

    query = write_query(plan, DUCKDB, {}, include_defaults=include_defaults)
    results = _evaluate(database, plan, query, inputs, {"_time": times})
    return pa.table(list(results.values()), names=[column.name for column in plan.computed])


def _evaluate(
    database: DuckDBPyConnection,
    plan: messages.DescribeTrainingSetResponse,
    query: ExpressionQuery,
    inputs: Mapping[str, Any],
    other_columns: dict[str, Any],
) -> dict[str, pyarrow.ChunkedArray]:
    import pyarrow as pa

    columns = {f"_input{number}": inputs[name] for number, name in enumerate(list_inputs(plan))}
    rows = pa.table(columns | other_columns | {"_row": np.arange(len(other_columns["_time"]))})
    operands = pa.schema({field.name: _to_operand_type(field.type) for field in rows.schema})
    types = [to_arrow_type(type_of(column)) for column in plan.computed]
    schema = pa.schema({f"_result{number}": kind for number, kind in enumerate(types)})
    row_bytes = rows.nbytes // max(len(rows), 1) + 16 * len(types)
    pass_rows = max(RESULT_BATCH_BYTES // max(row_bytes, 1), 1)

    def read_batches() -> Iterator[pyarrow.RecordBatch]:
        for start in range(0, len(rows), pass_rows):
            database.register("inputs", rows.slice(start, pass_rows).cast(operands))
            yield from database.sql(f"{query.sql} ORDER BY _row").to_arrow_reader(pass_rows)

    return _map_from_file([(schema, read_batches())])


def _to_operand_type(kind: Any) -> pyarrow.DataType:
    """DuckDB has no float16, and takes the largest and the smallest timestamps for infinite."""
    import pyarrow as pa

    if pa.types.is_nested(kind):
        return pa.list_(_to_operand_type(kind.value_type))
    return pa.int64() if pa.types.is_timestamp(kind) else pa.float32() if kind == pa.float16() else kind


def _map_from_file(
    results: Iterable[tuple[pyarrow.Schema, Iterator[pyarrow.RecordBatch]]],
) -> dict[str, pyarrow.ChunkedArray]:
    """Writes results to a temporary file, and returns their columns without reading them into memory."""
    import pyarrow as pa

    starts = []
    with tempfile.TemporaryFile(prefix="atoll-") as file:
        for schema, batches in results:
            starts.append(file.tell())
            with pa.ipc.new_stream(file, schema) as writer:
                for batch in batches:
                    writer.write_batch(batch.select(schema.names).cast(schema))
        if not starts:
            return {}
        file.flush()
        content = pa.py_buffer(mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ))
    tables = [pa.ipc.open_stream(content[start:]).read_all() for start in starts]
    return {name: table[name] for table in tables for name in table.column_names}


def _new_result_schema(query: Query) -> pyarrow.Schema:
    import pyarrow as pa

    values = {
        f"_value{position}": to_arrow_type(type_of(column)) for position, column in query.read.columns.items()
    }
    return pa.schema(values | dict.fromkeys(query.reason_columns.values(), pa.int8()))
