"""Computes a training set in the session of a Spark DataFrame. Spark sorts, and its tasks call the kernel."""

from __future__ import annotations

from collections import Counter
from functools import partial, reduce
from typing import TYPE_CHECKING, Any
from zoneinfo import ZoneInfo

import numpy as np

from .. import _messages as messages
from .._data.features import MICROS_PER_UNIT, FeatureType, split_time_unit, wrong_type
from .._data.frames import to_arrow_type
from .._data.zones import find_offsets, missing_zone, to_utc
from .._display import format_count
from .._scans.source import Source
from ..errors import InvalidArgument
from . import spark_tasks
from .computed import NOW, ComputedFeatures
from .examples import Input, check_names, list_keys, list_request_features, name_inputs, refuse_dates
from .kernel_plan import ResultColumns
from .rounds import Round
from .spark_sources import map_source, read_source
from .spark_tasks import MERGE, RECORDS, SURVEY, SWEEP

if TYPE_CHECKING:
    import pyarrow

INFINITY = "CAST('Infinity' AS DOUBLE)"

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


class SparkEngine:
    """Spark ignores the case of names and splits them at dots. So the columns of the examples are named by
    their positions, as `_own0`, `_own1` …, until the training set is complete.

    Attributes:
        names: The real names of these columns.
        result: The examples beside the features that have been computed. The executors keep this frame.
        columns: Where those features are in the result.
    """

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
        # The examples are read several times. A sample, also with a seed, can differ each time.
        self.result = frame.selectExpr("*", *added).localCheckpoint()
        for name in local:
            self._refuse_unclear_times(name, zone)

        checks = [f"count_if({_does_not_fit(self._own_column(name), kind)})" for name, kind in inputs]
        summary = self.result.selectExpr("count(*)", "count(_time)", "min(_time)", "max(_time)", *checks)
        self.example_count, time_count, earliest, latest, *misfit_counts = summary.first()
        self.period: tuple[int, int] = (earliest or 0, latest or 0)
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
        return list(self.result.selectExpr(*counts).first()) if counts else []

    def read(self, source: Source, limit: int | None = None) -> pyarrow.Table:
        if not source.list_files():
            return source.schema.empty_table()
        frame = read_source(self._session, source)
        return (frame if limit is None else frame.limit(limit)).toArrow().cast(source.schema)

    def count(self, source: Source) -> int:
        return read_source(self._session, source.select([])).count() if source.list_files() else 0

    def compute(self, views: Round) -> None:
        """Adds the features of a round to the result."""
        import pyarrow as pa
        from pyspark.sql.pandas.types import from_arrow_schema

        plan = views.plan
        surveys = self._select(views, only_surveys=True).where(f"stage = {SURVEY}").select("payload")
        coverage = views.conclude(
            plan.open().merge_surveys([survey.decode() for (survey,) in surveys.collect()])
        )
        examples, schema = self._select_examples(views)
        records = examples.mapInArrow(partial(spark_tasks.add_examples, plan, schema), RECORDS)
        records = records.union(self._select(views, only_surveys=False).where(f"stage = {SWEEP}"))
        results = _sort(records).mapInArrow(partial(spark_tasks.sweep, plan, coverage), RECORDS)
        columns = from_arrow_schema(views.new_result_schema().insert(0, pa.field("_row", pa.int64())))
        features = _sort(results).mapInArrow(partial(spark_tasks.assemble, plan), columns)
        self.result = self.result.join(features, "_row").orderBy("_row").localCheckpoint()
        for view in views.views:
            self.columns.add(view.read)

    def _select(self, views: Round, *, only_surveys: bool) -> Any:
        """Returns the records of all changes, and the surveys. Reading twice costs less than keeping them."""
        frames = []
        for numbers, source in views.list_scans():
            select = partial(spark_tasks.select, views.plan, numbers, only_surveys)
            frames.append(map_source(self._session, source, select, RECORDS))
        records = reduce(lambda one, other: one.union(other), frames)
        merge = partial(spark_tasks.merge, views.plan, only_surveys)
        for _ in range(views.count_merges()):
            records = records.localCheckpoint()
            merged = _sort(records.where(f"stage = {MERGE}")).mapInArrow(merge, RECORDS)
            records = records.where(f"stage <> {MERGE}").union(merged)
        return records

    def _select_examples(self, views: Round) -> tuple[Any, pyarrow.Schema]:
        import pyarrow as pa

        types = {"_row": pa.int64(), "_time": pa.int64()}
        types |= dict.fromkeys(views.list_supplier_reasons(), pa.binary())
        values = list(types)
        for name, key in views.list_keys():
            types[name] = to_arrow_type(FeatureType(key.type))
            if key.feature:
                values.append(
                    f"CAST({self.columns.values[key.feature]} AS {INPUT_TYPES[key.type][0]}) AS {name}"
                )
            else:
                values.append(f"{self.select_input((key.name, key.type))} AS {name}")
        return self.result.selectExpr(*values), pa.schema(types)

    def evaluate(self, plan: messages.DescribeTrainingSetResponse, prefix: str = "_result") -> None:
        """Adds the computed features to the result."""
        from pyspark.sql import functions
        from pyspark.sql.pandas.types import from_arrow_schema

        features = ComputedFeatures(plan, self.columns.reasons, prefix=prefix)
        values = {name: self.select_input(item) for name, item in name_inputs(plan).items()}
        values |= self.columns.values | {NOW: "_time"}

        def evaluate(*inputs: Any) -> Any:
            return spark_tasks.evaluate(features, inputs)

        kind = from_arrow_schema(features.results)
        udf: Any = functions.arrow_udf(evaluate, kind, functions.ArrowUDFType.SCALAR)
        results = udf.asNondeterministic()(
            *(functions.expr(values.get(name) or name) for name in features.inputs.names)
        )
        frame = self.result.withColumn("_results", results)
        self.result = frame.select(*self.result.columns, "_results.*").localCheckpoint()

    def count_values(self, names: list[str]) -> dict[str, Counter[Any]]:
        """Returns how often each value occurs in these columns of the result, which have one type."""
        counts: dict[str, Counter[Any]] = {name: Counter() for name in names}
        if names:
            values = self.result.selectExpr(f"posexplode(array({', '.join(names)}))")
            for index, value, count in values.groupBy("pos", "col").count().collect():
                counts[names[index]][bytes(value) if isinstance(value, bytearray) else value] = count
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
        unclear = self.result.where(f"{own} IS NOT NULL AND {self._value_column(name)} IS NULL")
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


def _sort(records: Any) -> Any:
    return records.drop("stage").repartition("key_low").sortWithinPartitions("key_low", "key_high", "place")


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
        "float32": f"abs({number}) >= 3.4028235677973366e38 AND abs({number}) < {INFINITY}",
    }
    return conditions.get(kind, "FALSE")


def _round_to_float16(number: str) -> str:
    """Spark has no such type. It has ten bits after the point, and exponents from -14 to 15."""
    spacing = f"pow(2, floor(least(greatest(log2(abs({number})), -14), 15)) - 10)"
    return f"rint({number} / {spacing}) * {spacing}"
