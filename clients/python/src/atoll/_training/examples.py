"""Reads the examples of a training set, and gives their own columns back unchanged."""

from __future__ import annotations

import copy
from collections.abc import Iterable, Mapping, Sequence, Sized
from datetime import date
from typing import TYPE_CHECKING, Any
from zoneinfo import ZoneInfo

import numpy as np

from .. import _messages as messages
from .._data.features import (
    PACKED_FIELDS,
    FeatureType,
    encode_column,
    read_times,
    split_time_unit,
    to_fixed_width,
    to_text,
)
from .._data.frames import to_arrow_type, without_views
from .._data.tables import TableColumn, is_date_type, library_of, read_column, with_nan_as_null
from ..errors import InvalidArgument

if TYPE_CHECKING:
    import pandas
    import polars
    import pyarrow

# The name of a column of the examples, and the type as which it is read. Views may read one column as
# different types, so the name alone is not enough.
Input = tuple[str, str]


def list_keys(plan: messages.DescribeTrainingSetResponse) -> list[Input]:
    """Returns the join keys that the examples contain. Features supply the others."""
    keys = (key for view in plan.views for key in view.keys if not key.feature)
    return list(dict.fromkeys((key.name, key.type) for key in keys))


def list_request_features(plan: messages.DescribeTrainingSetResponse) -> list[Input]:
    return [(column.table_column, column.type) for column in plan.request]


def name_inputs(plan: messages.DescribeTrainingSetResponse) -> dict[str, Input]:
    """Returns the join keys and request features by the names that expressions have for them."""
    keys = {name: (name, kind) for name, kind in list_keys(plan)}
    return keys | {column.name: (column.table_column, column.type) for column in plan.request}


def list_returned_columns(plan: messages.DescribeTrainingSetResponse) -> list[messages.TrainingColumn]:
    return [column for column in [*plan.columns, *plan.request, *plan.computed] if not column.is_hidden]


def check_names(
    plan: messages.DescribeTrainingSetResponse, names: Sequence[object], time_column: str
) -> None:
    """Checks that the examples have each column that the plan needs exactly once, and none that it adds."""
    advice = {
        name: "it is a join key, so use reset_index() if it is the index" for name, _ in list_keys(plan)
    }
    advice |= {name: "it is a request feature of the service" for name, _ in list_request_features(plan)}
    advice[time_column] = "pass the name of the timestamp column as `time`"
    for name in advice:
        if (count := names.count(name)) != 1:
            columns = f"{count} columns" if count else "no column"
            raise InvalidArgument(
                f"the examples have {columns} named {name!r}; {advice[name]}. Their columns are"
                f" {', '.join(map(str, names)) or 'none'}",
                reason=None if name == time_column else "MISSING_KEY",
                argument="time" if name == time_column else name,
            )
    for column in list_returned_columns(plan):
        if column.name in names:
            raise InvalidArgument(
                f"the examples have a column {column.name!r} already; drop it", argument="examples"
            )


def is_spark_frame(examples: object) -> bool:
    return type(examples).__module__.startswith("pyspark.sql")


def refuse_dates(name: str) -> InvalidArgument:
    return InvalidArgument(
        f"column {name!r} has dates, which are days without a time zone or a time of day, and guessing the"
        " moment could leak future values into the training set; give the time of each prediction",
        argument="time",
    )


def _has_date(column: TableColumn) -> bool:
    if column.values.dtype.kind != "O":
        return is_date_type(column.values.dtype)
    return any(
        type(value) is date or (isinstance(value, np.datetime64) and is_date_type(value.dtype))
        for value in column.values
    )


class Examples:
    """A copy of examples that are in this process's memory.

    Attributes:
        names: The names of all their columns.
        times: The time of each example, in microseconds since 1970.
        inputs: The join keys and the request features.
    """

    def __init__(
        self, data: Any, plan: messages.DescribeTrainingSetResponse, time: str, zone: ZoneInfo | None = None
    ) -> None:
        import pyarrow as pa

        self._data = data = _copy_examples(data)
        self.names: list[Any] = list(
            data
            if isinstance(data, dict)
            else data.column_names
            if isinstance(data, pa.Table)
            else data.columns
        )
        time_column, unit = split_time_unit(time, "time")
        check_names(plan, self.names, time_column)
        self.inputs = {
            (name, kind): _read_input(name, data[name], FeatureType.parse(kind), zone)
            for name, kind in [*list_keys(plan), *list_request_features(plan)]
        }
        times = read_column(data[time_column], time_column)
        if _has_date(times):
            raise refuse_dates(time_column)
        self.times = read_times(time_column, times, unit, "time", zone)
        _check_lengths(self.inputs.values(), len(self.times))

    def __len__(self) -> int:
        return len(self.times)

    def count(self, periods: list[tuple[int, int]]) -> list[int]:
        """Returns how many examples are in each period, including its ends."""
        return [int(np.count_nonzero((self.times >= start) & (self.times <= end))) for start, end in periods]

    @property
    def index(self) -> pandas.Index:
        import pandas as pd

        return self._data.index if library_of(self._data) == "pandas" else pd.RangeIndex(len(self))

    def to_arrow(self) -> pyarrow.Table:
        import pyarrow as pa

        if isinstance(self._data, dict):
            _check_lengths(self._data.values(), len(self))
        try:
            if isinstance(self._data, dict):
                columns = {name: _convert_matrix(column) for name, column in self._data.items()}
                return without_views(pa.table(columns))
            if library_of(self._data) != "pandas":
                return without_views(pa.table(self._data))
            frame = self._data
            # An index with a name is data, such as the id of a click.
            levels = [name for name in frame.index.names if name is not None and name not in frame]
            frame = frame.reset_index(levels) if levels else frame
            arrays = [pa.array(column) for _, column in frame.items()]
            return pa.table(arrays, names=list(map(str, frame.columns)))
        except (pa.ArrowException, TypeError, OverflowError) as error:
            message = (
                f"a column of the examples cannot be converted to Arrow ({error}); drop it, or convert it"
                " to text"
            )
            raise InvalidArgument(message, argument="examples") from error

    def to_pandas(self) -> pandas.DataFrame:
        import pandas as pd

        if library_of(self._data) == "pandas":
            return self._data
        table = self.to_arrow()
        return pd.concat(map(_to_exact_series, table.columns), axis=1, keys=table.column_names)

    def to_polars(self) -> polars.DataFrame:
        import polars as pl

        return self._data if library_of(self._data) == "polars" else pl.DataFrame(self.to_arrow())


def _check_lengths(columns: Iterable[object], length: int) -> None:
    if any(not isinstance(column, Sized) or len(column) != length for column in columns):
        message = "the columns of the examples have different lengths; give one value for each row"
        raise InvalidArgument(message, reason="UNEQUAL_LENGTHS", argument="examples")


def _copy_examples(examples: Any) -> Any:
    """Returns a DataFrame, an Arrow table or a dict of columns that later changes of the caller miss."""
    import pyarrow as pa

    if library_of(examples) == "pandas" and hasattr(examples, "columns"):
        return examples.copy()
    if library_of(examples) == "polars" and hasattr(examples, "get_columns"):
        return examples.clone()
    if isinstance(examples, Mapping):
        return {
            name: column.copy() if hasattr(column, "copy") else copy.copy(column)
            for name, column in examples.items()
        }
    if hasattr(examples, "__arrow_c_stream__"):
        return pa.table(examples)
    if isinstance(examples, (list, tuple)) and all(isinstance(row, Mapping) for row in examples):
        names = dict.fromkeys(name for row in examples for name in row)
        return {name: [row.get(name) for row in examples] for name in names}
    raise InvalidArgument(
        f"examples is a {type(examples).__name__}; give a DataFrame of pandas, polars or Spark, an Arrow"
        " table, a dict of columns or a list of dicts",
        argument="examples",
    )


def _convert_matrix(column: Any) -> Any:
    """Converts a 2-D array, which Arrow does not accept, to a column of vectors. Other columns stay."""
    import pyarrow as pa

    if not isinstance(column, np.ndarray) or column.ndim != 2:
        return column
    is_null = pa.array(np.ma.getmaskarray(column).all(axis=1))
    return pa.FixedSizeListArray.from_arrays(pa.array(column.ravel()), column.shape[1], mask=is_null)


def _read_input(name: str, data: object, kind: FeatureType, zone: ZoneInfo | None) -> pyarrow.Array:
    import pyarrow as pa

    column = read_column(data, name)
    nulls = with_nan_as_null(column).nulls
    if kind.dimension:
        encoded = encode_column(name, column, kind, zone)
        elements = np.frombuffer(encoded.raw or b"".join(encoded.f32), PACKED_FIELDS[kind.element][1])
        mask = None if nulls is None else pa.array(nulls)
        return pa.FixedSizeListArray.from_arrays(pa.array(elements), kind.dimension, mask=mask)
    if kind.element in ("string", "bytes"):
        try:
            return pa.array(to_text(name, column.values, nulls, kind), to_arrow_type(kind), mask=nulls)
        except UnicodeEncodeError as error:
            message = f"column {name!r} has a text that is not valid Unicode ({error}); repair or drop it"
            raise InvalidArgument(message, argument=name) from error
    values = to_fixed_width(name, column.with_nulls(nulls), kind, zone)
    if kind.element.startswith("float"):
        values = values.astype(np.float64).astype(kind.element)
    return pa.array(values, to_arrow_type(kind), mask=nulls)


def _to_exact_series(column: pyarrow.ChunkedArray) -> pandas.Series:
    """By default, Arrow converts integers to floats if one of them is null, which rounds large ids."""
    import pandas as pd
    import pyarrow as pa

    if column.null_count and pa.types.is_integer(column.type):
        name = f"{'UInt' if pa.types.is_unsigned_integer(column.type) else 'Int'}{column.type.bit_width}"
        return column.to_pandas(types_mapper=lambda _: pd.api.types.pandas_dtype(name))
    if column.null_count and pa.types.is_boolean(column.type):
        return column.to_pandas(types_mapper=lambda _: pd.BooleanDtype())
    return column.to_pandas(integer_object_nulls=True)
