"""Training sets: checks that the history covers the examples, and converts the result."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

import numpy as np
import numpy.typing as npt

from . import _messages as messages
from ._engines import DuckDbEngine, Source, SparkEngine, is_spark_frame, new_changes_schema, new_delays_schema
from ._feature_table import FeatureFunction, compute_features
from ._features import FeatureColumn, FeatureType, format_micros
from ._frames import (
    ColumnNames,
    new_pandas_frame,
    new_polars_frame,
    parse_matrix_type,
    refuse_non_numeric,
    rename_columns,
    require_package,
    to_arrow_type,
    without_views,
)
from ._history import Gap, StorageOptions, open_tables, read_gaps, read_statistics, select_regions, warn
from ._tables import library_of, read_column
from ._training_sql import TIME, Known, Query
from .errors import IncompleteHistory, InvalidArgument, NotFound

if TYPE_CHECKING:
    import pandas
    import polars
    import pyarrow

# The clock that stamped the examples may be this far ahead of the gateway's.
CLOCK_MARGIN_MICROS = 5_000_000

# Waits until these regions have archived all writes before a time, or before now.
Flush = Callable[[list[messages.HistoryRegion], int | None], None]


class TrainingSet:
    """The examples with the features that a lookup would have returned at the time of each.

    Rows are in the order of the examples. The columns of the examples come first, then the features in
    the order of a lookup. Each conversion runs the query, on the tables as they were when this object
    was made. Convert it within hours, before their files are compacted and deleted.

    Attributes:
        columns: The name of each feature, as "view:feature".
    """

    def __init__(
        self,
        engine: DuckDbEngine | SparkEngine,
        query: Query,
        sources: dict[str, Source],
        steps: Sequence[dict[str, FeatureFunction]] = (),
    ) -> None:
        self._engine, self._query, self._sources, self._steps = engine, query, sources, list(steps)
        self._given = {
            it.name: FeatureType.parse(it.type, it.categories, sum(part.n for part in it.aggregates))
            for it in [*query.columns, *query.request]
        }
        computed = [name for functions in steps for name in functions]
        self._types = [*self._given.values(), *[FeatureType("float64")] * len(computed)]
        self.columns = [*self._given, *computed]

    def __repr__(self) -> str:
        return f"<TrainingSet: {len(self.columns)} features>"

    @property
    def sql(self) -> str:
        """The query, in the dialect of the engine that runs it."""
        return self._query.to_sql(self._engine.dialect)

    @property
    def matrix_columns(self) -> list[str]:
        """The name of each column of `to_numpy()`; elements of vectors are "view:feature[0]" …"""
        return [
            f"{name}[{index}]" if kind.width > 1 else name
            for name, kind in zip(self.columns, self._types)
            for index in range(kind.width)
        ]

    def with_features(self, **functions: FeatureFunction) -> TrainingSet:
        """Returns a training set with more columns, as `LookupResult.with_features` does for a lookup.

        Each function gets some rows at a time, as `Features`. With Spark it runs on the executors.
        """
        for name in functions:
            if name in self.columns or name in self._engine.example_names:
                raise InvalidArgument(f"there already is a column {name}", argument=name)
        return TrainingSet(self._engine, self._query, self._sources, [*self._steps, functions])

    def to_arrow(self) -> pyarrow.Table:
        """Returns an Arrow table with the exact types; missing values are null."""
        return _beside(self._examples_as_arrow(), self._read_features())

    def to_pandas(self, *, names: ColumnNames = "view:feature") -> pandas.DataFrame:
        """Returns a DataFrame with the types of `LookupResult.to_pandas`, and the index of the examples.

        Args:
            names: The form of the features' names: "view:feature", "view__feature" or "feature".
        """
        require_package("pandas")
        import pandas as pd

        examples = self._local_engine().examples
        if library_of(examples) != "pandas":
            examples = self._examples_as_arrow().to_pandas()
        columns = rename_columns(self._read_columns(), names, examples.columns)
        features = new_pandas_frame({}, columns, len(examples))
        return pd.concat([examples.reset_index(drop=True), features], axis=1).set_axis(examples.index)

    def to_polars(self) -> polars.DataFrame:
        """Returns a DataFrame with the exact types; missing values are null."""
        require_package("polars")
        import polars as pl

        examples = pl.DataFrame(self._examples_as_arrow())
        return examples.hstack(new_polars_frame(self._read_columns(), len(examples)))

    def to_numpy(
        self,
        dtype: npt.DTypeLike | None = None,
        *,
        columns: list[str] | None = None,
        missing: float = float("nan"),
    ) -> npt.NDArray[Any]:
        """Returns the features alone, as the matrix that `LookupResult.to_numpy` returns for a lookup.

        It has the shape (examples, columns), and the same arguments and errors.
        """
        positions = {name: index for index, name in enumerate(self.columns)}
        for name in columns or []:
            if name not in positions:
                raise NotFound(f"the training set has no feature {name!r}; see its `columns`", argument=name)
        selected = range(len(self.columns)) if columns is None else [positions[name] for name in columns]
        types = {self.columns[index]: self._types[index] for index in selected}
        refuse_non_numeric([f"{name} ({kind})" for name, kind in types.items() if not kind.fits_matrix])
        is_wide = any(kind.element in ("int32", "int64", "float64", "timestamp") for kind in types.values())
        target = parse_matrix_type(dtype if dtype is not None else "float64" if is_wide else "float32")
        features, parts = self._read_columns(), []
        for column in (features[index].to_numbers() for index in selected):
            part = column.values.astype(target).reshape(-1, column.width)
            if column.missing is not None:
                part[column.missing] = missing
            parts.append(part)
        return np.hstack(parts)

    def to_parquet(self, path: str | os.PathLike[str]) -> None:
        """Writes one Parquet file, piece by piece: only the examples must fit into memory.

        The file appears when it is complete. Vectors are lists of any length, which more tools can read.
        """
        import pyarrow as pa
        import pyarrow.parquet as pq

        examples, start = self._examples_as_arrow(), 0
        types = (to_arrow_type(FeatureType(it.element, it.is_list or it.dimension > 0)) for it in self._types)
        features = pa.schema(zip(self.columns, types))
        schema = pa.schema([*examples.schema, *features])
        unfinished = Path(f"{os.fspath(path)}.unfinished")
        try:
            with pq.ParquetWriter(unfinished, schema, compression="zstd") as writer:
                for part in self._stream_features(features):
                    writer.write_table(_beside(examples.slice(start, len(part)), part))
                    start += len(part)
            unfinished.replace(path)
        except pa.ArrowNotImplementedError as error:
            message = f"a column of the examples has no type in Parquet ({error}); convert it to text"
            raise InvalidArgument(message, argument="examples") from error
        finally:
            unfinished.unlink(missing_ok=True)

    def to_spark(self) -> Any:
        """Returns a Spark DataFrame, if the examples are one. Vectors are arrays, and float16 is float."""
        if not isinstance(self._engine, SparkEngine):
            raise InvalidArgument("the examples are not a Spark DataFrame; use to_pandas() or to_parquet()")
        frame = self._engine.to_frame(self._sources)
        if not self._steps:
            return frame
        from pyspark.sql.types import DoubleType, StructField, StructType

        given, steps, computed = self._given, self._steps, self.columns[len(self._given) :]

        def add_columns(batches: Iterator[pyarrow.RecordBatch]) -> Iterator[pyarrow.RecordBatch]:
            import pyarrow as pa

            for batch in batches:
                added = _compute(given, [batch[name] for name in given], steps)
                yield pa.RecordBatch.from_arrays(batch.columns + added, batch.schema.names + computed)

        fields = [*frame.schema, *(StructField(name, DoubleType()) for name in computed)]
        return frame.mapInArrow(add_columns, StructType(fields))

    def _local_engine(self) -> DuckDbEngine:
        if not isinstance(self._engine, DuckDbEngine):
            raise InvalidArgument(
                "the examples are a Spark DataFrame; use to_spark(), and then Spark's methods"
            )
        return self._engine

    def _examples_as_arrow(self) -> pyarrow.Table:
        import pyarrow as pa

        examples = self._local_engine().examples
        try:
            if library_of(examples) != "pandas":
                return without_views(pa.table(examples))
            # An index with a name is data, such as the id of a click.
            has_name = any(name is not None and name not in examples for name in examples.index.names)
            frame = examples.reset_index() if has_name else examples
            return pa.Table.from_pandas(frame, preserve_index=False).replace_schema_metadata(None)
        except (pa.ArrowException, TypeError) as error:
            message = (
                f"a column of the examples has no type in Arrow ({error}); drop it, or convert it to text"
            )
            raise InvalidArgument(message, argument="examples") from error

    def _stream_features(self, schema: pyarrow.Schema) -> Iterator[pyarrow.Table]:
        import pyarrow as pa

        for batch in self._local_engine().read_features(self._sources):
            arrays = batch.columns + _compute(self._given, batch.columns, self._steps)
            yield pa.Table.from_arrays([it.cast(to) for it, to in zip(arrays, schema.types)], schema=schema)

    def _read_features(self) -> pyarrow.Table:
        import pyarrow as pa

        schema = pa.schema(zip(self.columns, map(to_arrow_type, self._types)))
        return pa.concat_tables([schema.empty_table(), *self._stream_features(schema)])

    def _read_columns(self) -> list[FeatureColumn]:
        return list(map(_to_feature_column, self.columns, self._types, self._read_features().columns))


def _beside(left: pyarrow.Table, right: pyarrow.Table) -> pyarrow.Table:
    import pyarrow as pa

    return pa.Table.from_arrays(left.columns + right.columns, schema=pa.schema([*left.schema, *right.schema]))


def _compute(
    types: dict[str, FeatureType], arrays: list[pyarrow.Array], steps: list[dict[str, FeatureFunction]]
) -> list[pyarrow.Array]:
    import pyarrow as pa

    if not steps:
        return []
    exact = (pa.chunked_array([it.cast(to_arrow_type(kind))]) for it, kind in zip(arrays, types.values()))
    columns = list(map(_to_feature_column, types, types.values(), exact))
    return [pa.array(it.values, mask=it.missing) for it in compute_features(columns, len(arrays[0]), steps)]


def _to_feature_column(name: str, feature: FeatureType, array: pyarrow.ChunkedArray) -> FeatureColumn:
    if not feature.dimension:
        column = read_column(array, name)
        return FeatureColumn(name, feature, column.values, column.nulls, False)
    missing = array.is_null().to_numpy()
    values = np.zeros((len(array), feature.dimension), feature.element)
    values[~missing] = array.combine_chunks().flatten().to_numpy().reshape(-1, feature.dimension)
    return FeatureColumn(name, feature, values, missing, False)


def new_training_set(
    examples: object,
    described: messages.DescribeTrainingSetResponse,
    status: messages.HistoryStatusResponse,
    flush: Flush,
    wait_for_arrivals: Callable[[set[str], int], None],
    *,
    time: str,
    known: Known,
    allow_gaps: bool,
    storage_options: StorageOptions,
    progress: bool,
    memory_limit: str | None,
) -> TrainingSet:
    """Checks the examples, waits for the history, and opens its tables; see `Client.training_set`."""
    if known not in ("available", "served", "event"):
        raise InvalidArgument(f'known is {known!r}; use "available", "served" or "event"', argument="known")
    [own] = [region for region in status.regions if region.name == status.region]
    region_ids = sorted(region.id for region in status.regions)
    query = Query(
        list(described.views),
        list(described.columns),
        known,
        own.id,
        region_ids,
        request=list(described.request),
    )
    if is_spark_frame(examples):
        engine = SparkEngine(examples, query, time)
    else:
        engine = DuckDbEngine(examples, query, time, progress=progress, memory_limit=memory_limit)
    last_time = _check_examples(engine, query, status.now_us)

    holders = [select_regions(status, view, storage_options, allow_gaps=allow_gaps) for view in query.views]
    regions = list({region.name: region for regions in holders for region in regions}.values())
    for region in regions:
        if not region.is_writing and not region.is_removed:
            warn(f"region {region.name} archives no more, so its last writes may be missing")

    def open_sources() -> dict[str, Source]:
        sources = {
            f"changes_{number}": Source(
                open_tables(holders[number], view.path, storage_options), new_changes_schema(query, number)
            )
            for number, view in enumerate(query.views)
        }
        if query.needs_delays:
            tables = open_tables([own] if own.url else [], "delays", storage_options)
            sources["delays"] = Source(tables, new_delays_schema())
        return sources

    if query.needs_delays:
        wait_for_arrivals({region.name for region in regions}, last_time)
    # Old examples also need what is new: arrivals, erasures and gaps. A region that holds the views knows
    # of these, so the others may be away. By its event time, any new write can belong to an old example.
    is_holder = all(own in regions for regions in holders)
    flush([own] if is_holder and known != "event" else [*regions, own] if own.url else regions, None)
    flush(regions, last_time)
    try:
        sources = open_sources()
    except NotFound:
        # A new view gets its table with the next batch.
        flush(regions, None)
        sources = open_sources()
    # A gap is published before its baseline, so it is read after the changes.
    tables = open_tables(regions, "gaps", storage_options)
    gaps = [
        (view, gap)
        for number, view in enumerate(query.views)
        for gap in read_gaps(tables, view, holders[number], list(query.columns_of(number).values()))
    ]
    _check_gaps(engine, query, gaps, allow_gaps=allow_gaps)
    _warn_of_early_examples(engine, query, sources)
    return TrainingSet(engine, query, sources)


def _check_examples(engine: DuckDbEngine | SparkEngine, query: Query, now: int) -> int:
    """Returns the time of the last example."""
    keys = list({key.name: None for view in query.views for key in view.keys})
    null_counts = [f"count_if({name} IS NULL)" for name in [TIME, *map(engine.dialect.name.format, keys)]]
    last_time, null_times, *null_keys = engine.aggregate([f"max({TIME})", *null_counts])
    if null_times:
        raise InvalidArgument(f"{null_times} examples have no time; drop them", argument="time")
    if last_time is not None and last_time > now + CLOCK_MARGIN_MICROS:
        raise InvalidArgument(
            f"the last example is at {format_micros(last_time)}, but it is only {format_micros(now)};"
            " check the"
            " zone and the unit of their times",
            argument="time",
        )
    for name, count in zip(keys, null_keys):
        if count:
            warn(f"{count} examples have no {name}, so the views with this key give them only their defaults")
    return last_time or 0


def _check_gaps(
    engine: DuckDbEngine | SparkEngine,
    query: Query,
    gaps: list[tuple[messages.TrainingView, Gap]],
    *,
    allow_gaps: bool,
) -> None:
    if not gaps:
        return
    # The events of the missing changes can be older than the gap.
    starts = [0 if query.known == "event" else gap.start for _, gap in gaps]
    counts = [f"count_if({TIME} BETWEEN {start} AND {gap.end})" for start, (_, gap) in zip(starts, gaps)]
    for (view, gap), count in zip(gaps, engine.aggregate(counts)):
        message = f"the history of view {view.name} lacks changes {gap}. {count} examples may get old values"
        if count and not allow_gaps:
            raise IncompleteHistory(f"{message}; drop them, or pass allow_gaps=True")
        if count:
            warn(message)


def _warn_of_early_examples(
    engine: DuckDbEngine | SparkEngine, query: Query, sources: dict[str, Source]
) -> None:
    firsts = []
    for number, view in enumerate(query.views):
        is_by_event = query.known == "event" or (query.known == "available" and view.HasField("events"))
        statistic = "min.event_time" if is_by_event else "min._known_time"
        firsts.append(min(read_statistics(sources[f"changes_{number}"].tables, statistic), default=None))
    counts = ["count(*)" if first is None else f"count_if({TIME} < {first})" for first in firsts]
    for view, first, count in zip(query.views, firsts, engine.aggregate(counts)):
        if count and view.HasField("events"):
            warn(f"{count} examples precede all events of view {view.name}, so their windows are empty")
        elif count:
            change = "any change" if first is None else f"the first change ({format_micros(first)})"
            warn(
                f"{count} examples precede {change} of view {view.name}, so they have only its defaults."
                " A write"
                " is known from when it arrives, whatever its event time; add past rows with client.backfill"
            )
