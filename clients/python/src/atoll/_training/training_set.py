"""The result of `Client.training_set`, and its conversions."""

from __future__ import annotations

import copy
import os
from collections.abc import Iterator
from dataclasses import dataclass, replace
from functools import cached_property
from pathlib import Path
from typing import TYPE_CHECKING, Any

import numpy as np
import numpy.typing as npt

from .._data.feature_table import FeatureFunction, compute_features
from .._data.features import FeatureColumn, FeatureType
from .._data.frames import (
    ColumnNames,
    name_for_model,
    new_arrow_field,
    new_model_pandas_frame,
    new_model_polars_frame,
    new_pandas_frame,
    new_polars_frame,
    parse_matrix_type,
    refuse_dtype,
    refuse_non_numeric,
    rename_columns,
    require_package,
    to_arrow_type,
    with_categories,
)
from .._data.tables import read_column
from .._display import format_count
from .._plan.coverage import Coverage
from .._plan.primitives import type_of
from ..errors import InvalidArgument, NotFound
from .examples import Examples, Input, list_keys, list_returned_columns
from .manifest import Manifest
from .summary import SUMMARIZED_EXAMPLES, Sample, summarize

if TYPE_CHECKING:
    import pandas
    import polars
    import pyarrow

    from .spark_engine import SparkEngine

# Matrices, on-demand functions and Parquet files get the rows in pieces of about this size.
PIECE_BYTES = 16 << 20


class TrainingSet:
    """Your examples with their point-in-time correct features, as `Client.training_set` returns them.

    A training set keeps the rows in the order of your examples. The examples' own columns come first,
    followed by the features in the same order as in a lookup.

    A training set's features are computed only once, so methods such as `to_pandas` do not read the history
    again. The features are kept in a temporary file, or on Spark's executors, until your program no longer
    refers to the training set or to the results of these methods.

    Attributes:
        columns: The feature names, as "view:feature".

    Examples:
        training = client.training_set(clicks, features=["item_sales:*"], time="shown_at")
        model.fit(training.to_numpy(), clicks["clicked"])
    """

    def __init__(
        self, examples: Examples | SparkEngine, result: Any, manifest: Manifest, coverage: Coverage
    ) -> None:
        self._examples = examples
        self._result = result
        self._manifest = manifest
        self._coverage = coverage
        self._plan = plan = manifest.plan
        self._types = [type_of(column) for column in list_returned_columns(plan)]
        self.columns = [column.name for column in list_returned_columns(plan)]
        keys = [(name, FeatureType(kind)) for name, kind in list_keys(plan)]
        self._functions = _Functions(list(zip(self.columns, self._types)), keys, [])

    def __repr__(self) -> str:
        return f"<TrainingSet: {format_count(len(self.columns), 'feature')}>"

    @property
    def coverage(self) -> pyarrow.Table:
        """An Arrow table of the features that are missing or incomplete for some examples.

        Each row of the coverage table names a `feature`, the `reason` why some examples lack its values, and
        the `share` of examples affected, from 0 to 1. The largest share comes first, and features without
        problems are not listed. For the possible reasons, see "Coverage warnings" in the guide to building a
        training set.
        """
        return self._coverage.to_arrow()

    @property
    def manifest(self) -> dict[str, Any]:
        """The definitions that this training set was built with, as a JSON-serializable dict.

        Store the manifest with your model. `client.training_set(examples, manifest=…)` then reproduces the
        values, even after defaults, TTLs or categories have changed.

        The manifest's `summary` has a small histogram of each feature, which `Client.register_model` uses to
        watch for drift. The manifest contains no keys, no strings from your data, and none of the functions
        that you passed to `with_features`.
        """
        return self._manifest.to_dict() | {"summary": copy.deepcopy(self._summary)}

    @cached_property
    def _summary(self) -> dict[str, Any]:
        return summarize(self._plan, self._take_sample())

    def _take_sample(self) -> Sample:
        import pyarrow as pa

        engine = self._examples
        keys = list_keys(self._plan)
        if not isinstance(engine, Examples):
            places = [*keys, *self._locate_columns()]
            values = (place if isinstance(place, str) else engine.select_input(place) for place in places)
            named = (f"{value} AS _sampled{number}" for number, value in enumerate(values))
            frame = self._result.sample(min(1.0, SUMMARIZED_EXAMPLES / max(engine.example_count, 1)), seed=0)
            *arrays, times = frame.selectExpr(*named, "_time").toArrow().columns
            key_arrays = {name: array for (name, _), array in zip(keys, arrays)}
            return Sample(arrays[len(keys) :], key_arrays, times.to_numpy())
        count = min(len(engine), SUMMARIZED_EXAMPLES)
        rows = np.sort(np.random.default_rng(0).choice(len(engine), count, replace=False))
        arrays = [*self._read_service_arrays(), *(engine.inputs[key] for key in keys)]
        table = _to_table(arrays)
        pieces = [table.slice(0, 0)]
        for start, piece in self._list_pieces(table):
            first, end = np.searchsorted(rows, [start, start + len(piece)])
            pieces.append(piece.take(rows[first:end] - start))
        sampled = pa.concat_tables(pieces).combine_chunks().columns
        key_arrays = {name: array for (name, _), array in zip(keys, sampled[len(arrays) - len(keys) :])}
        return Sample(sampled[: len(arrays) - len(keys)], key_arrays, np.asarray(engine.times)[rows])

    def _list_pieces(self, table: pyarrow.Table) -> Iterator[tuple[int, pyarrow.Table]]:
        """Yields the pieces of a table with their first rows. Only one at a time takes memory."""
        start = 0
        for piece in _split(table):
            yield start, piece
            start += len(piece)
            self._result.release_pages()

    @property
    def matrix_columns(self) -> list[str]:
        """The column names for `to_numpy()`. Vector elements are named "view:feature[0]" and so on."""
        return [
            f"{name}[{index}]" if kind.width > 1 else name
            for name, kind in zip(self.columns, self._types)
            for index in range(kind.width)
        ]

    def with_features(self, **functions: FeatureFunction) -> TrainingSet:
        """Adds on-demand features, which your Python functions compute from the other features.

        The training set already contains the service's computed features. Your functions can read those, but
        not the service's hidden inputs.

        Args:
            **functions: The same functions that you pass to `LookupResult.with_features` in production. Each
                function receives one batch of rows at a time, as `Features`. With Spark, the functions run on
                the executors.

        Returns:
            A new `TrainingSet` in which the computed columns follow the existing columns.
        """
        for name in functions:
            if name in self.columns or name in self._examples.names:
                raise InvalidArgument(
                    f"there already is a column {name}; choose another name for the new feature",
                    argument=name,
                )
        extended = copy.copy(self)
        extended.columns = [*self.columns, *functions]
        extended._types = [*self._types, *[FeatureType("float64")] * len(functions)]
        extended._functions = replace(self._functions, calls=[*self._functions.calls, functions])
        return extended

    def to_arrow(self) -> pyarrow.Table:
        """Returns the examples and features as an Arrow table, typed as in `LookupResult.to_arrow`."""
        import pyarrow as pa

        examples = self._local_examples().to_arrow()
        features = map(with_categories, self._read_arrays(), self._types, strict=True)
        schema = pa.schema([*examples.schema, *map(new_arrow_field, self.columns, self._types, strict=True)])
        return pa.Table.from_arrays([*examples.columns, *features], schema=schema)

    def to_pandas(
        self,
        *,
        names: ColumnNames | None = None,
        model_ready: bool = False,
        dtype: npt.DTypeLike | None = None,
    ) -> pandas.DataFrame:
        """Returns the examples and features as a pandas DataFrame that keeps the examples' index.

        The features get the same names and types as in `LookupResult.to_pandas`, which also describes the
        arguments. With `model_ready=True`, the frame contains only the features, without keys or labels.
        """
        require_package("pandas")
        import pandas as pd

        examples = self._local_examples()
        if model_ready:
            return new_model_pandas_frame(*self._read_for_model(names, dtype)).set_axis(examples.index)
        refuse_dtype(dtype)
        features = new_pandas_frame(
            {}, rename_columns(self._read_columns(), names, examples.names), len(examples)
        )
        return pd.concat([examples.to_pandas().reset_index(drop=True), features], axis=1).set_axis(
            examples.index
        )

    def to_polars(
        self,
        *,
        names: ColumnNames | None = None,
        model_ready: bool = False,
        dtype: npt.DTypeLike | None = None,
    ) -> polars.DataFrame:
        """Returns the examples and features as a polars DataFrame. See `LookupResult.to_polars`."""
        require_package("polars")
        examples = self._local_examples()
        if model_ready:
            return new_model_polars_frame(*self._read_for_model(names, dtype))
        refuse_dtype(dtype)
        features = new_polars_frame(
            rename_columns(self._read_columns(), names, examples.names), len(examples)
        )
        return examples.to_polars().hstack(features)

    def to_numpy(
        self,
        dtype: npt.DTypeLike | None = None,
        *,
        columns: list[str] | None = None,
        missing: float = float("nan"),
    ) -> npt.NDArray[Any]:
        """Returns only the features, as a matrix of shape (examples, columns).

        The training matrix contains the same columns that the model will get from a lookup. See
        `LookupResult.to_numpy` for the arguments and errors.
        """
        positions = {name: index for index, name in enumerate(self.columns)}
        for name in columns or []:
            if name not in positions:
                raise NotFound(f"the training set has no feature {name!r}; see its `columns`", argument=name)
        selected = [
            (name, self._types[positions[name]]) for name in (self.columns if columns is None else columns)
        ]
        refuse_non_numeric([f"{name} ({kind})" for name, kind in selected if not kind.fits_matrix])
        is_wide = any(kind.element in ("int32", "int64", "float64", "timestamp") for _, kind in selected)
        target = parse_matrix_type(dtype if dtype is not None else "float64" if is_wide else "float32")
        arrays = self._read_arrays()
        matrix = np.empty((len(self._local_examples()), sum(kind.width for _, kind in selected)), target)
        table = _to_table([arrays[positions[name]] for name, _ in selected])
        for first_row, piece in self._list_pieces(table):
            # Filling one column at a time is faster if each column is contiguous.
            block = np.empty((len(piece), matrix.shape[1]), target, order="F")
            start = 0
            for (name, kind), array in zip(selected, piece.columns):
                column = _to_feature_column(name, kind, array).to_numbers()
                part = block[:, start : start + kind.width]
                part[...] = column.values.reshape(-1, kind.width)
                if column.missing is not None:
                    part[column.missing] = missing
                start += kind.width
            matrix[first_row : first_row + len(piece)] = block
        return matrix

    def to_parquet(self, path: str | os.PathLike[str]) -> None:
        """Writes the examples and features to one Parquet file.

        The features are written in batches, so only the examples must fit into memory. The file appears at
        `path` once it is complete. Vectors are stored as variable-length lists, because more tools can read
        that type.
        """
        import pyarrow as pa
        import pyarrow.parquet as pq

        table = self.to_arrow()
        stored_types = (
            FeatureType(kind.element, is_list=True) if kind.dimension else kind for kind in self._types
        )
        own_fields = list(table.schema)[: -len(self.columns)]
        schema = pa.schema([*own_fields, *map(new_arrow_field, self.columns, stored_types, strict=True)])
        unfinished = Path(f"{os.fspath(path)}.unfinished")
        try:
            with pq.ParquetWriter(unfinished, schema, compression="zstd") as writer:
                for _, piece in self._list_pieces(table):
                    writer.write_table(piece.cast(schema))
            unfinished.replace(path)
        except pa.ArrowNotImplementedError as error:
            message = f"a column of the examples cannot be stored in Parquet ({error}); convert it to text"
            raise InvalidArgument(message, argument="examples") from error
        finally:
            unfinished.unlink(missing_ok=True)

    def to_spark(self) -> Any:
        """Returns the examples and features as a Spark DataFrame.

        In Spark, vectors become arrays, and float16 becomes float. Features with `categories` remain strings,
        because Spark has no categorical type. A string outside the declared categories becomes null.

        Raises:
            InvalidArgument: The examples were not a Spark DataFrame.
        """
        engine = self._examples
        if isinstance(engine, Examples):
            raise InvalidArgument("the examples are not a Spark DataFrame; use to_pandas() or to_parquet()")
        from pyspark.sql.functions import col, when

        places = [*self._locate_columns(), *list_keys(self._plan)]
        values = (place if isinstance(place, str) else engine.select_input(place) for place in places)
        arguments = [f"{value} AS _argument{index}" for index, value in enumerate(values)]
        frame = self._result.selectExpr(*engine.own_columns, *arguments)
        given = [f"_argument{index}" for index in range(len(self._functions.features))]
        computed = [f"_computed{index}" for index in range(len(self.columns) - len(given))]
        if computed:
            frame = self._functions.add_to_spark_frame(frame, computed)
        features = [
            when(col(name).isin(list(kind.categories)), col(name)) if kind.categories else col(name)
            for name, kind in zip([*given, *computed], self._types)
        ]
        return frame.select(*engine.own_columns, *features).toDF(*engine.names, *self.columns)

    def _locate_columns(self) -> list[str | Input]:
        """Returns for each column of a lookup its name in the result, or its input in the examples."""
        plan = self._plan
        return [
            *(f"_value{position}" for position, column in enumerate(plan.columns) if not column.is_hidden),
            *((column.table_column, column.type) for column in plan.request if not column.is_hidden),
            *(f"_result{number}" for number in range(len(plan.computed))),
        ]

    def _local_examples(self) -> Examples:
        if not isinstance(self._examples, Examples):
            raise InvalidArgument(
                "the examples are a Spark DataFrame; use to_spark(), and then Spark's methods"
            )
        return self._examples

    def _read_service_arrays(self) -> list[pyarrow.ChunkedArray]:
        """Returns the values of each column that a lookup returns."""
        import pyarrow as pa

        inputs = self._local_examples().inputs
        return [
            self._result.columns[place] if isinstance(place, str) else pa.chunked_array([inputs[place]])
            for place in self._locate_columns()
        ]

    def _read_arrays(self) -> list[pyarrow.ChunkedArray]:
        """Returns the values of each of `columns`."""
        import pyarrow as pa

        inputs = self._local_examples().inputs
        arrays = self._read_service_arrays()
        computed_count = len(self.columns) - len(arrays)
        if not computed_count:
            return arrays
        arguments = [*arrays, *(inputs[key] for key in list_keys(self._plan))]
        table = _to_table(arguments)
        pieces = [self._functions.compute(piece.columns) for _, piece in self._list_pieces(table)]
        return arrays + [
            pa.chunked_array([piece[index] for piece in pieces], pa.float64())
            for index in range(computed_count)
        ]

    def _read_columns(self) -> list[FeatureColumn]:
        return list(map(_to_feature_column, self.columns, self._types, self._read_arrays(), strict=True))

    def _read_for_model(
        self, names: ColumnNames | None, dtype: npt.DTypeLike | None
    ) -> tuple[list[str], npt.NDArray[Any]]:
        return name_for_model(zip(self.columns, self._types), names), self.to_numpy(dtype or "float64")


@dataclass(frozen=True)
class _Functions:
    """The functions of each call of `with_features`, and the columns that they can read."""

    features: list[tuple[str, FeatureType]]
    keys: list[tuple[str, FeatureType]]
    calls: list[dict[str, FeatureFunction]]

    def compute(self, arrays: list[pyarrow.ChunkedArray]) -> list[pyarrow.Array]:
        """Returns the result of each function. `arrays` are the features and then the keys of some rows."""
        import pyarrow as pa

        inputs = {
            name: (kind, array)
            for (name, kind), array in zip([*self.features, *self.keys], arrays, strict=True)
        }
        computed: dict[str, FeatureColumn] = {}

        def read(name: str) -> FeatureColumn | None:
            return _to_feature_column(name, *inputs[name]) if name in inputs else computed.get(name)

        for functions in self.calls:
            names = [*(name for name, _ in self.features), *computed]
            computed |= compute_features(functions, names, len(arrays[0]), read)
        return [pa.array(column.values, mask=column.missing) for column in computed.values()]

    def add_to_spark_frame(self, frame: Any, names: list[str]) -> Any:
        """Adds the results under these names to a frame whose last columns are the features and the keys."""
        from pyspark.sql.types import DoubleType, StructField, StructType

        def add_columns(batches: Iterator[pyarrow.RecordBatch]) -> Iterator[pyarrow.RecordBatch]:
            import pyarrow as pa

            for batch in batches:
                arguments = batch.columns[-len(self.features) - len(self.keys) :]
                added = self.compute([pa.chunked_array([array]) for array in arguments])
                yield pa.RecordBatch.from_arrays(batch.columns + added, batch.schema.names + names)

        fields = [*frame.schema, *(StructField(name, DoubleType()) for name in names)]
        return frame.mapInArrow(add_columns, StructType(fields))


def _to_table(arrays: list[Any]) -> pyarrow.Table:
    import pyarrow as pa

    return pa.table(arrays, names=list(map(str, range(len(arrays)))))


def _split(table: pyarrow.Table) -> Iterator[pyarrow.Table]:
    piece_rows = max(PIECE_BYTES * len(table) // max(table.nbytes, 1), 1)
    return (table.slice(start, piece_rows) for start in range(0, len(table), piece_rows))


def _to_feature_column(name: str, feature: FeatureType, array: pyarrow.ChunkedArray) -> FeatureColumn:
    if array.type != (kind := to_arrow_type(feature)):
        array = array.cast(kind)
    if not feature.dimension:
        column = read_column(array, name)
        return FeatureColumn(name, feature, column.values, column.nulls, False)
    missing = array.is_null().to_numpy()
    values = np.zeros((len(array), feature.dimension), feature.element)
    values[~missing] = array.combine_chunks().flatten().to_numpy().reshape(-1, feature.dimension)
    return FeatureColumn(name, feature, values, missing, False)
