"""Runs the queries of a training set in the session of a Spark DataFrame."""

from __future__ import annotations

import re
import tempfile
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import closing
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any
from zoneinfo import ZoneInfo

import numpy as np

from .. import _messages as messages
from .._data.features import MICROS_PER_UNIT, FeatureType, split_time_unit, wrong_type
from .._data.zones import find_offsets, missing_zone, to_utc
from .._display import format_count
from .._history.shared_files import MIN_SKIPPED_BYTES, Gateway, SharedFiles
from .._plan.expression_sql import ExpressionQuery, list_inputs
from .._plan.sql import INFINITY, SPARK, exceeds_float32, listed
from .._queries.shards import find_shards
from .._queries.sources import Source, conform, new_defaults
from .._queries.training_sql import Query, ResultColumns, ViewRead
from ..errors import InvalidArgument
from .examples import Input, check_names, list_keys, list_request_features, name_inputs, refuse_dates

if TYPE_CHECKING:
    import pyarrow

# How much of the history one task downloads through the gateway, and how many rows it hands over at once.
TASK_BYTES = 32 << 20
BATCH_ROWS = 10_000

# Spark's optimizer is recursive, and its time grows faster than the depth of a plan.
LAYERS_PER_CHECKPOINT = 16

INTEGERS = ("tinyint", "smallint", "int", "bigint")

# For each type of an input: Spark's name for it, and the types of Spark that may be converted to it. Spark
# would convert any other type too, which can make different keys equal.
INPUT_TYPES = {
    "bool": ("boolean", ["boolean"]),
    "int8": ("tinyint", INTEGERS),
    "int32": ("int", INTEGERS),
    "int64": ("bigint", INTEGERS),
    "float16": ("float", [*INTEGERS, "float", "double"]),
    "float32": ("float", [*INTEGERS, "float", "double"]),
    "float64": ("double", [*INTEGERS, "float", "double"]),
    "string": ("string", ["string"]),
    "bytes": ("binary", ["binary"]),
    "timestamp": ("timestamp", ["timestamp", "timestamp_ntz"]),
}


def is_spark_frame(examples: object) -> bool:
    return type(examples).__module__.startswith("pyspark.sql")


class SparkEngine:
    """The executors read the files of the tables, and the driver reads only their logs.

    Spark ignores the case of names and splits them at dots. So the columns of the examples are named by their
    positions, as `_own0`, `_own1` …, until the training set is complete.

    Attributes:
        names: The real names of these columns.
        columns: Where the features that `compute` has added so far are in its result.
    """

    dialect = SPARK

    def __init__(
        self,
        examples: Any,
        plan: messages.DescribeTrainingSetResponse,
        time: str,
        zone: ZoneInfo | None = None,
    ) -> None:
        self._session = examples.sparkSession
        self.names: list[str] = examples.columns
        self.columns = ResultColumns()
        self._types = dict(examples.dtypes)
        time_column, unit = split_time_unit(time, "time")
        check_names(plan, self.names, time_column)
        inputs = [*list_keys(plan), *list_request_features(plan)]
        for name, kind in inputs:
            feature = FeatureType.parse(kind)
            form = "array<{}>" if feature.dimension else "{}"
            if self._types[name] not in map(form.format, INPUT_TYPES[feature.element][1]):
                raise wrong_type(name, kind, f"the examples have {self._types[name]}", "cast the column")
        self.own_columns = [f"_own{index}" for index in range(len(self.names))]
        read = dict.fromkeys([time_column, *(name for name, _ in inputs)])
        local = [name for name in read if self._types[name] == "timestamp_ntz"]
        frame = examples.toDF(*self.own_columns)
        for name in local:
            if zone is None:
                raise missing_zone(name)
            frame = frame.withColumn(self._value_column(name), _convert_to_utc(self._own_column(name), zone))
        added = ["monotonically_increasing_id() AS _row", f"{self._to_micros(time_column, unit)} AS _time"]
        # The queries read the examples several times. A sample, also with a seed, can differ each time.
        self._examples = frame.selectExpr("*", *added).localCheckpoint()
        for name in local:
            self._refuse_unclear_times(name, zone)

        checks = [f"count_if({_does_not_fit(self._own_column(name), kind)})" for name, kind in inputs]
        summary = self._examples.selectExpr("count(*)", "count(_time)", "min(_time)", "max(_time)", *checks)
        self.example_count, time_count, earliest, latest, *misfit_counts = summary.first()
        self.period = (earliest or 0, latest or 0)
        if missing := self.example_count - time_count:
            message = (
                f"the time is missing or too large for its unit in {format_count(missing, 'example')}; drop"
                " such examples"
            )
            raise InvalidArgument(message, argument="time")
        for (name, kind), count in zip(inputs, misfit_counts):
            if count:
                problem = "the value is too large for that type"
                if FeatureType.parse(kind).dimension:
                    problem = "the vector has another length, or an element that is null or too large,"
                raise wrong_type(name, kind, f"{problem} in {format_count(count, 'example')}")

    def count_examples(self, periods: list[tuple[int, int]]) -> list[int]:
        """Returns how many examples are in each period, including its ends."""
        counts = [f"count_if(_time BETWEEN {start} AND {end})" for start, end in periods]
        return list(self._examples.selectExpr(*counts).first()) if counts else []

    def select_row(self, sql: str, read: ViewRead, sources: Mapping[str, Source]) -> dict[str, Any]:
        """Runs a query that returns one row."""
        return self._run(sql, read, sources).first().asDict()

    def compute(self, queries: list[tuple[Query, dict[str, Source]]]) -> Any:
        """Returns the examples beside the results of all queries so far. The executors keep that frame."""
        frame = self._examples
        for query, sources in queries:
            frame = frame.join(self._run(query.sql, query.read, sources), "_row")
            self.columns.add(query)
        self._examples = frame.orderBy("_row").localCheckpoint()
        return self._examples

    def evaluate(self, plan: messages.DescribeTrainingSetResponse, query: ExpressionQuery) -> Any:
        """Returns the result of `compute` together with the computed features."""
        values = {name: self.select_input(item) for name, item in name_inputs(plan).items()}
        values |= self.columns.values
        inputs = (f"{values[name]} AS _input{number}" for number, name in enumerate(list_inputs(plan)))
        kept = self._examples.columns
        frame = self._examples.selectExpr(*kept, *inputs)
        for count, layer in enumerate(query.layers, start=1):
            frame = frame.selectExpr(*dict.fromkeys([*kept, *layer]))
            # Without the last checkpoint, a filter of the caller would expand all steps into one expression.
            if count % LAYERS_PER_CHECKPOINT == 0 or count == len(query.layers):
                frame = frame.localCheckpoint()
        return frame

    def count_values(self, result: Any, names: list[str]) -> dict[str, dict[int, int]]:
        """Returns how often each value occurs in these columns of the result of `compute`."""
        counts: dict[str, dict[int, int]] = {name: {} for name in names}
        values = result.selectExpr(f"posexplode(array({listed(names)}))")
        for index, value, count in values.groupBy("pos", "col").count().collect():
            counts[names[index]][value] = count
        return counts

    def select_input(self, item: Input) -> str:
        """Returns the SQL for a join key or a request feature. As in a lookup, NaN is null."""
        name, kind = item
        value = self._value_column(name)
        if (feature := FeatureType.parse(kind)).dimension:
            value = f"CAST({value} AS ARRAY<DOUBLE>)"
            if feature.element == "float16":
                value = f"transform({value}, item -> {_round_to_float16('item')})"
            return f"CAST({value} AS ARRAY<{INPUT_TYPES[feature.element][0]}>)"
        if kind.startswith("float"):
            value = f"nanvl(CAST({value} AS DOUBLE), NULL)"
        return f"CAST({value} AS {INPUT_TYPES[kind][0]})"

    def _own_column(self, name: str) -> str:
        return self.own_columns[self.names.index(name)]

    def _value_column(self, name: str) -> str:
        """Local times have a second column with their instants, because the examples come back unchanged."""
        return self._own_column(name) + "_utc" * (self._types[name] == "timestamp_ntz")

    def _refuse_unclear_times(self, name: str, zone: ZoneInfo | None) -> None:
        """An executor's error would not reach the caller as such, so the driver converts that time again."""
        own = self._own_column(name)
        unclear = self._examples.where(f"{own} IS NOT NULL AND {self._value_column(name)} IS NULL")
        if (row := unclear.select(own).first()) is not None:
            to_utc(name, np.array([row[0]], "datetime64[us]").astype(np.int64), zone, None)

    def _to_micros(self, name: str, unit: str | None) -> str:
        column, kind = self._value_column(name), self._types[name]
        if kind in ("timestamp", "timestamp_ntz") and unit is None:
            return f"unix_micros({column})"
        if kind in INTEGERS and unit == "ns":
            return f"{column} DIV 1000"
        if kind in INTEGERS and unit is not None:
            return f"try_multiply(CAST({column} AS BIGINT), {MICROS_PER_UNIT[unit]})"
        if kind == "date":
            raise refuse_dates(name)
        advice = f'give timestamps, or integers with their unit: time="{name}:ms"'
        raise wrong_type(name, "timestamp", f"the examples have {kind}", advice)

    def _run(self, sql: str, read: ViewRead, sources: Mapping[str, Source]) -> Any:
        keys = []
        for index, key in enumerate(read.view.keys):
            if key.feature:
                value = f"CAST({self.columns.values[key.feature]} AS {INPUT_TYPES[key.type][0]})"
                keys.append(f"{self.columns.reasons[key.feature]} AS _key_reason{index}")
            else:
                value = self.select_input((key.name, key.type))
            keys.append(f"{value} AS _k{index}")
        tables = {name: self._read(source) for name, source in sources.items()}
        tables["examples"] = self._examples.selectExpr("_row", "_time", *keys)
        if read.sharding:
            shard = _select_shard(read.sharding.SerializeToString(), len(read.view.keys))
            tables["examples"] = tables["examples"].withColumn("_shard", shard)
        if defaults := new_defaults(read):
            tables["defaults"] = self._session.createDataFrame(defaults)
        return self._session.sql(sql, **tables)

    def _read(self, source: Source) -> Any:
        from pyspark.sql.pandas.types import from_arrow_schema

        schema = from_arrow_schema(source.schema)
        if any(table.shared for table in source.tables):
            return self._read_through_gateway(source, schema).where(source.condition or "TRUE")
        # The tables have no deletion vectors, so Spark needs no JAR for Delta. Hadoop calls S3 s3a.
        files = [uri.replace("s3://", "s3a://", 1) for uri in source.list_files()]
        if not files:
            return self._session.createDataFrame([], schema).limit(0)
        # Spark takes each path for a pattern.
        patterns = (re.sub(r"[][{}*?\\]", r"\\\g<0>", file) for file in files)
        return self._session.read.schema(schema).parquet(*patterns).where(source.condition or "TRUE")

    def _read_through_gateway(self, source: Source, schema: Any) -> Any:
        """Each task asks the gateway for its own files when it runs, so no URL expires while tasks wait."""
        files = []
        connect = None
        for table in source.tables:
            assert table.shared is not None, "all tables of a training set are read in the same way"
            connect = table.shared.gateway.for_executors()
            encoded = table.shared.table.SerializeToString()
            files += [
                _File(encoded, table.shared.has_urls, name, size)
                for name, size in table.list_sizes(source.period).items()
            ]
        if connect is None or not files:
            return self._session.createDataFrame([], schema).limit(0)
        tasks = _divide(files)
        read = partial(_read_tasks, connect, tasks, source.schema, source.flag)
        return self._session.range(len(tasks), numPartitions=len(tasks)).mapInArrow(read, schema)


def _convert_to_utc(column: str, zone: ZoneInfo) -> Any:
    """Returns the instants of local times. A time that the clocks skip or repeat becomes null."""
    import pyarrow as pa
    from pyspark.sql import functions

    def convert(times: Any) -> Any:
        local = times.cast(pa.int64()).fill_null(0).to_numpy()
        before, after = find_offsets(local, zone)
        return pa.array(local - before, mask=times.is_null().to_numpy(False) | (before != after))

    udf: Any = functions.arrow_udf(convert, "long", functions.ArrowUDFType.SCALAR)
    return functions.timestamp_micros(udf(column))


def _select_shard(sharding: bytes, key_count: int) -> Any:
    """Returns the shards of the examples' keys. `sharding` is an encoded `ViewSharding`."""
    from pyspark.sql import functions

    def find(rows: Any, *keys: Any) -> Any:
        return find_shards(messages.ViewSharding.FromString(sharding), keys, len(rows))

    udf: Any = functions.arrow_udf(find, "int", functions.ArrowUDFType.SCALAR)
    return udf("_row", *(f"_k{index}" for index in range(key_count)))


def _does_not_fit(value: str, kind: str) -> str:
    """Without ANSI mode, Spark casts a number that does not fit to another number."""
    if (feature := FeatureType.parse(kind)).dimension:
        is_wrong = f"item IS NULL OR {_does_not_fit('item', feature.element)}"
        return f"array_size({value}) <> {feature.dimension} OR exists({value}, item -> {is_wrong})"
    number = f"CAST({value} AS DOUBLE)"
    conditions = {
        "int8": f"{value} NOT BETWEEN -128 AND 127",
        "int32": f"{value} NOT BETWEEN {-(2**31)} AND {2**31 - 1}",
        "float16": f"abs({number}) >= 65520 AND abs({number}) < {INFINITY}",
        "float32": exceeds_float32(number),
    }
    return conditions.get(kind, "FALSE")


def _round_to_float16(number: str) -> str:
    """Spark has no such type. It has ten bits after the point, and exponents from -14 to 15."""
    spacing = f"pow(2, floor(least(greatest(log2(abs({number})), -14), 15)) - 10)"
    return f"rint({number} / {spacing}) * {spacing}"


@dataclass(frozen=True)
class _File:
    """A data file for an executor. `table` is an encoded `SharedTable`."""

    table: bytes
    has_urls: bool
    name: str
    size: int


def _divide(files: list[_File]) -> list[list[_File]]:
    """Returns the files of each task. They are from one table."""
    tasks: list[list[_File]] = []
    task_bytes = 0
    for file in files:
        if not tasks or tasks[-1][0].table != file.table or task_bytes + file.size > TASK_BYTES:
            tasks.append([])
            task_bytes = 0
        tasks[-1].append(file)
        task_bytes += max(file.size, MIN_SKIPPED_BYTES)
    return tasks


def _read_tasks(
    connect: Callable[[], Gateway],
    tasks: list[list[_File]],
    schema: pyarrow.Schema,
    flag: str | None,
    numbers: Iterable[pyarrow.RecordBatch],
) -> Iterator[pyarrow.RecordBatch]:
    """Runs on an executor, and yields the rows of the tasks with these numbers."""
    with closing(connect()) as gateway:
        for batch in numbers:
            for number in batch["id"].to_pylist():
                yield from _read_files(gateway, tasks[number], schema, flag)


def _read_files(
    gateway: Gateway, files: list[_File], schema: pyarrow.Schema, flag: str | None
) -> Iterator[pyarrow.RecordBatch]:
    import pyarrow.parquet as pq

    table = messages.SharedTable.FromString(files[0].table)
    with tempfile.TemporaryDirectory(prefix="atoll-") as folder:
        shared = SharedFiles(gateway, table, Path(folder), {}, has_urls=files[0].has_urls)
        shared.download({file.name: file.size for file in files}, set(schema.names))
        for file in files:
            with pq.ParquetFile(shared.folder / file.name) as reader:
                present = [name for name in reader.schema_arrow.names if name in schema.names]
                for batch in reader.iter_batches(BATCH_ROWS, columns=present):
                    rows = conform(batch, schema)
                    yield rows.filter(rows[flag]) if flag else rows
