"""The engines of a training set: DuckDB in this process, or the session of a Spark DataFrame."""

from __future__ import annotations

import base64
import json
import re
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

import numpy as np

from . import _messages as messages
from ._aggregate_sql import list_fields
from ._features import (
    FeatureType,
    read_times,
    split_time_unit,
    to_fixed_width,
    to_text,
    wrong_type,
)
from ._frames import require_package, to_arrow_type
from ._history import read_statistics
from ._tables import library_of, read_column, with_nan_as_null
from ._training_sql import DUCKDB, ROW, SPARK, TIME, Query
from .errors import Error, InvalidArgument

if TYPE_CHECKING:
    import pyarrow
    from deltalake import DeltaTable

RESULT_BATCH_BYTES = 32 << 20

# The steps of the query have several copies of each value.
MEMORY_PER_RESULT_BYTE = 8

# Shorter steps show no progress.
PROGRESS_DELAY_SECONDS = 2.0


@dataclass(frozen=True)
class Source:
    """The columns that a query reads from the tables of all regions. A file without one of them has nulls."""

    tables: list[DeltaTable]
    schema: pyarrow.Schema


def is_spark_frame(examples: object) -> bool:
    return type(examples).__module__.startswith("pyspark.sql")


def new_changes_schema(query: Query, view: int) -> pyarrow.Schema:
    import pyarrow as pa

    time = pa.timestamp("us", tz="UTC")
    fields = {key.table_column: to_arrow_type(FeatureType(key.type)) for key in query.views[view].keys}
    fields |= {"event_time": time, "_known_time": time, "_write_time": pa.int64()}
    fields |= dict.fromkeys(["_origin", "_shard"], pa.int32())
    fields |= dict.fromkeys(["_deleted", "_erased", "_backfill"], pa.bool_())
    columns = list(query.columns_of(view).values())
    if query.views[view].HasField("events"):
        fields |= dict.fromkeys(["_source", "_topic", "_offset"], pa.int64())
        fields |= {"_partition": pa.int32(), "_deleted_through": time}
        types = list_fields(query.views[view], columns)
        return pa.schema(fields | {name: to_arrow_type(FeatureType(kind)) for name, kind in types.items()})
    fields |= {"_value_region": pa.int32(), "_generation": pa.int64(), "_nulls": pa.list_(pa.string())}
    return pa.schema(fields | {column.table_column: to_stored_type(column) for column in columns})


def new_delays_schema() -> pyarrow.Schema:
    import pyarrow as pa

    times = ["first_known_time", "last_known_time", "arrival_time"]
    integers = dict.fromkeys(["region", "origin", "residency", "shard"], pa.int32())
    return pa.schema(integers | dict.fromkeys(times, pa.timestamp("us", tz="UTC")))


def to_stored_type(column: messages.TrainingColumn) -> pyarrow.DataType:
    feature = FeatureType.parse(column.stored_type)
    element = "float32" if feature.element == "float16" else feature.element
    return to_arrow_type(FeatureType(element, feature.is_list or feature.dimension > 0))


def _new_defaults(query: Query) -> pyarrow.Table:
    import pyarrow as pa

    def parse(value: Any, element: str) -> object:
        if isinstance(value, list):
            return [parse(item, element) for item in value]
        if element == "timestamp":
            return int(np.datetime64(value.removesuffix("Z"), "us").astype(np.int64))
        if element == "bytes":
            return base64.b64decode(value)
        return float(value) if element.startswith("float") else value

    defaults = {}
    for name, column in query.defaults.items():
        value = parse(json.loads(column.default_json), FeatureType.parse(column.stored_type).element)
        defaults[name] = pa.array([value], to_stored_type(column))
    return pa.table(defaults)


def _list_keys(query: Query, names: Sequence[object], time_column: str) -> dict[str, FeatureType]:
    """Returns the join keys of all views, and checks that the examples have the right columns."""
    keys = {key.name: FeatureType(key.type) for view in query.views for key in view.keys}
    request = [column.table_column for column in query.request]
    for name in [*keys, *request, time_column]:
        if (count := list(names).count(name)) == 1:
            continue
        advice = (
            "it is a join key, so use reset_index() if it is the index"
            if name in keys
            else "it is a request feature of the service"
            if name in request
            else "name the column with their times as `time`"
        )
        raise InvalidArgument(
            f"the examples have {count or 'no'} columns named {name!r}; {advice}. Their columns are"
            f" {', '.join(map(str, names)) or 'none'}",
            reason=None if name == time_column else "MISSING_KEY",
            argument="time" if name == time_column else name,
        )
    for name in [ROW, TIME, *(column.name for column in [*query.columns, *query.request])]:
        if name in names:
            raise InvalidArgument(
                f"the examples have a column {name!r} already; drop it", argument="examples"
            )
    return keys


def _without_zone(name: str, advice: str) -> InvalidArgument:
    return InvalidArgument(
        f"column {name!r} has times without a time zone, and a wrong guess would let the future into the"
        f" training set; {advice}",
        argument="time",
    )


class DuckDbEngine:
    """Only the keys and times of the examples enter DuckDB, so their other columns keep their types."""

    dialect = DUCKDB

    def __init__(
        self, examples: Any, query: Query, time: str, *, progress: bool, memory_limit: str | None = None
    ) -> None:
        for package in ("duckdb", "pyarrow", "tqdm"):
            require_package(package, extra="history")
        import pyarrow as pa

        self.examples = examples = _read_examples(examples)
        self._query, self._progress, self._memory_bytes = query, progress, _parse_memory_limit(memory_limit)
        time_column, unit = split_time_unit(time, "time")
        names = list(examples.column_names if isinstance(examples, pa.Table) else examples)
        keys = {
            name: _read_key(name, examples[name], key_type)
            for name, key_type in _list_keys(query, names, time_column).items()
        }
        times = _read_example_times(time_column, examples[time_column], unit)
        self.example_names = names
        self._request = {
            it.name: _read_key(it.table_column, examples[it.table_column], FeatureType(it.type))
            for it in query.request
        }
        if any(len(key) != len(times) for key in [*keys.values(), *self._request.values()]):
            message = "the columns of the examples have different lengths; give one value for each row"
            raise InvalidArgument(message, reason="UNEQUAL_LENGTHS", argument="examples")
        self._asked = pa.table({ROW: np.arange(len(times)), TIME: times} | keys)

    def aggregate(self, expressions: list[str]) -> list[Any]:
        """Returns aggregates over the examples."""
        import duckdb

        with duckdb.connect() as database:
            database.register("examples", self._asked)
            return list(database.sql(f"SELECT {', '.join(expressions)} FROM examples").fetchall()[0])

    def read_features(self, sources: dict[str, Source]) -> Iterator[pyarrow.RecordBatch]:
        """Yields the features in the order of the examples.

        DuckDB spills the changes to a temporary folder, but not the values that it carries forward. So each
        pass over the changes takes only as many examples as fit into memory with their features.
        """
        import duckdb

        tables = [table for source in sources.values() for table in source.tables]
        row_bytes = _estimate_row_bytes(self._query, sources)
        pass_rows = max(self._memory_bytes // (MEMORY_PER_RESULT_BYTE * row_bytes), 1)
        starts, done = range(0, len(self._asked), pass_rows), 0
        with (
            self._show("reading changes", len(starts) * sum(read_statistics(tables, "num_records"))) as read,
            self._show("joining examples", len(self._asked)) as joined,
        ):
            try:
                for start in starts:
                    examples = self._asked.slice(start, pass_rows)
                    for batch in self._run(examples, sources, max(RESULT_BATCH_BYTES // row_bytes, 1), read):
                        joined.update(len(batch))
                        features = batch.select(range(examples.num_columns, batch.num_columns))
                        for name, values in self._request.items():
                            features = features.append_column(name, values.slice(done, len(batch)))
                        done += len(batch)
                        yield features
            except duckdb.OutOfMemoryException as error:
                raise Error(
                    f"the training set needs more memory or disk space ({str(error).splitlines()[0]}); raise"
                    " memory_limit, set TMPDIR to a larger disk, or use Spark"
                ) from error
            except (duckdb.Error, OSError) as error:
                raise Error(
                    f"cannot compute the training set ({error}). If a file is missing, the history was"
                    " compacted meanwhile: call training_set again. (atoll.local() also deletes its files"
                    " when it closes.) If the disk is full, set TMPDIR or use Spark"
                ) from error

    def _run(
        self, examples: pyarrow.Table, sources: dict[str, Source], batch_rows: int, progress: Any
    ) -> Iterator[pyarrow.RecordBatch]:
        import duckdb
        import pyarrow as pa

        with (
            tempfile.TemporaryDirectory(prefix="atoll-") as folder,
            duckdb.connect(
                config={"temp_directory": folder, "memory_limit": f"{self._memory_bytes}B"}
            ) as database,
        ):
            # DuckDB takes a stream for small, and would keep all changes in the hash table of a join.
            database.sql("SET disabled_optimizers = 'join_order,build_side_probe_side'")
            database.sql("SET enable_progress_bar = false")
            database.register("examples", examples)
            if self._query.defaults:
                database.register("defaults", _new_defaults(self._query))
            for name, source in sources.items():
                stream = pa.RecordBatchReader.from_batches(source.schema, scan(source, progress=progress))
                # The query reads the delays once for each view.
                database.register(name, stream.read_all() if name == "delays" else stream)
            yield from database.sql(self._query.to_sql(DUCKDB)).to_arrow_reader(batch_rows)

    def _show(self, step: str, total: int) -> Any:
        from tqdm import tqdm

        options: dict[str, Any] = {"unit": " rows", "unit_scale": True, "delay": PROGRESS_DELAY_SECONDS}
        return tqdm(desc=step, total=total, disable=not self._progress, leave=False, **options)


def _parse_memory_limit(text: str | None) -> int:
    import duckdb

    try:
        with duckdb.connect(config={} if text is None else {"memory_limit": text}) as database:
            return database.sql("SELECT parse_formatted_bytes(current_setting('memory_limit'))").fetchall()[
                0
            ][0]
    except duckdb.Error as error:
        message = f'memory_limit is {text!r}; give a size with its unit, such as "4GB"'
        raise InvalidArgument(message, argument="memory_limit") from error


def _estimate_row_bytes(query: Query, sources: dict[str, Source]) -> int:
    """The memory of one example's features, each with its version. Only the files show how long texts are."""
    types = [FeatureType.parse(column.stored_type) for column in query.columns]
    row_bytes = sum(24 + 4 * it.dimension for it in types)
    row_bytes += sum(24 * (1 + it.n) for column in query.columns for it in column.aggregates)
    for number in range(len(query.views)):
        tables = sources[f"changes_{number}"].tables
        if any(
            types[it].is_list or types[it].element in ("string", "bytes") for it in query.columns_of(number)
        ):
            size, count = (sum(read_statistics(tables, name)) for name in ("size_bytes", "num_records"))
            row_bytes += 2 * size // max(count, 1)
    return row_bytes


def scan(source: Source, predicate: str | None = None, progress: Any = None) -> Iterator[pyarrow.RecordBatch]:
    import pyarrow as pa

    for table in source.tables:
        names = [column.name for column in table.schema().fields if column.name in source.schema.names]
        for batch in pa.RecordBatchReader.from_stream(table.scan(names, predicate)):
            if progress is not None:
                progress.update(len(batch))
            columns = (batch[it.name] if it.name in names else pa.nulls(len(batch)) for it in source.schema)
            arrays = [column.cast(kind) for column, kind in zip(columns, source.schema.types)]
            yield pa.RecordBatch.from_arrays(arrays, schema=source.schema)


def _read_examples(examples: Any) -> Any:
    """Returns a pandas DataFrame, an Arrow table, or a dict of columns."""
    import pyarrow as pa

    if library_of(examples) == "pandas" and hasattr(examples, "columns"):
        return examples.copy(deep=False)
    if isinstance(examples, Mapping):
        return dict(examples)
    if hasattr(examples, "__arrow_c_stream__"):
        return pa.table(examples)
    if isinstance(examples, (list, tuple)) and all(isinstance(row, Mapping) for row in examples):
        names = dict.fromkeys(name for row in examples for name in row)
        return {name: [row.get(name) for row in examples] for name in names}
    raise InvalidArgument(
        f"examples is a {type(examples).__name__}; give a DataFrame of pandas, polars or Spark, an Arrow"
        " table,"
        " a dict of columns or a list of dicts",
        argument="examples",
    )


def _read_key(name: str, data: object, key_type: FeatureType) -> pyarrow.Array:
    import pyarrow as pa

    column = read_column(data, name)
    nulls = with_nan_as_null(column).nulls
    convert = to_text if key_type.element in ("string", "bytes") else to_fixed_width
    values: Any = convert(name, column.values, nulls, key_type)
    if key_type.element.startswith("float"):
        values = values.astype(np.float64).astype(key_type.element)
    return pa.array(values, to_arrow_type(key_type), mask=nulls)


def _read_example_times(name: str, data: Any, unit: str | None) -> Any:
    column = read_column(data, name)
    if column.has_times_without_zone:
        raise _without_zone(name, f'name their zone, in pandas with frame["{name}"].dt.tz_localize("UTC")')
    return read_times(name, column, unit, "time")


def _cast_request_feature(column: messages.TrainingColumn) -> str:
    """As in a lookup, NaN is null."""
    name = f"`{column.table_column}`"
    if column.type.startswith("float"):
        name = f"nanvl(CAST({name} AS DOUBLE), NULL)"
    kind = {"int32": "INT", "int64": "BIGINT", "float32": "FLOAT"}.get(column.type)
    return f"CAST({name} AS {kind})" if kind else name


class SparkEngine:
    """The executors read the files of the tables. The driver reads only their logs."""

    dialect = SPARK

    def __init__(self, examples: Any, query: Query, time: str) -> None:
        from pyspark.sql import functions

        self._query, self._session = query, examples.sparkSession
        time_column, unit = split_time_unit(time, "time")
        types = dict(examples.dtypes)
        integers = ("tinyint", "smallint", "int", "bigint")
        self.example_names = examples.columns
        request = {it.table_column: FeatureType(it.type) for it in query.request}
        for name, key_type in (_list_keys(query, examples.columns, time_column) | request).items():
            # Spark would compare them nevertheless, after a conversion that can make different keys equal.
            allowed = {"int32": integers, "int64": integers, "bytes": ("binary",), "bool": ("boolean",)}
            allowed |= dict.fromkeys(["float32", "float64"], (*integers, "float", "double"))
            if types[name] not in allowed.get(key_type.element, (key_type.element,)):
                raise wrong_type(name, key_type, f"the examples have {types[name]}", "cast the column")
        quoted = f"`{time_column.replace('`', '``')}`"
        if types[time_column] == "timestamp" and unit is None:
            micros = f"unix_micros({quoted})"
        elif types[time_column] in integers and unit is not None:
            scale = {"s": "* 1000000", "ms": "* 1000", "us": "", "ns": "DIV 1000"}[unit]
            micros = f"CAST({quoted} AS BIGINT) {scale}"
        elif types[time_column] in ("timestamp_ntz", "date"):
            raise _without_zone(time_column, "cast it to `timestamp`, which uses the zone of the session")
        else:
            advice = f'give timestamps, or integers with their unit: time="{time_column}:ms"'
            raise wrong_type(time_column, "timestamp", f"the examples have {types[time_column]}", advice)
        added = {ROW: functions.monotonically_increasing_id(), TIME: functions.expr(micros)}
        # The query reads them several times. A sample, also with a seed, can have other rows each time.
        self._asked = examples.withColumns(added).localCheckpoint()

    def aggregate(self, expressions: list[str]) -> list[Any]:
        """Returns aggregates over the examples."""
        return list(self._asked.selectExpr(*expressions).first())

    def to_frame(self, sources: dict[str, Source]) -> Any:
        tables = {name: self._read(source) for name, source in sources.items()}
        if self._query.defaults:
            tables["defaults"] = self._session.createDataFrame(_new_defaults(self._query))
        frame = self._session.sql(self._query.to_sql(SPARK), examples=self._asked, **tables)
        # Spark Connect drops the examples once no plan in Python refers to them, and that of a text does not.
        frame = frame.unionByName(self._asked.limit(0), allowMissingColumns=True).drop(ROW, TIME)
        request = (f"{_cast_request_feature(it)} AS `{it.name}`" for it in self._query.request)
        return frame.selectExpr("*", *request)

    def _read(self, source: Source) -> Any:
        from pyspark.sql.pandas.types import from_arrow_schema

        schema = from_arrow_schema(source.schema)
        # The tables have no deletion vectors, so Spark needs no JAR for Delta. Hadoop calls S3 s3a.
        files = [uri.replace("s3://", "s3a://", 1) for table in source.tables for uri in table.file_uris()]
        if not files:
            return self._session.createDataFrame([], schema)
        # Spark takes each path for a pattern.
        return self._session.read.schema(schema).parquet(
            *(re.sub(r"[][{}*?\\]", r"\\\g<0>", it) for it in files)
        )
