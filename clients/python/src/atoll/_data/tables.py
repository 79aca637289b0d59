"""Reads tables of any library as numpy columns with separate masks for nulls.

A null is a missing value: None, NaT, a masked element of numpy, or a null of pandas, polars or Arrow.
NaN is a number, except in the columns in which pandas uses it for a missing value. No value passes
through a type that could change it, so nullable integers stay exact.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import date, tzinfo
from decimal import Decimal
from typing import Any

import numpy as np
import numpy.typing as npt

from ..errors import InvalidArgument, require_type

Mask = npt.NDArray[np.bool_]

LIBRARIES = ("pandas", "polars", "pyarrow")

# Values of these types are never null, and need no conversion.
PLAIN_TYPES = {bool, int, float, str, bytes, list, tuple}

NAN_TYPES = (float, np.floating, Decimal)


@dataclass
class TableColumn:
    """The values of one column.

    Attributes:
        values: One value for each row. Strings, bytes and lists are Python objects. Datetimes are
            objects or datetime64. The value of a null is arbitrary.
        nulls: Where the value is null; None if there is no null.
        absent: Where the row has no such field; None if every row has it.
        zone: The zone that values of the type datetime64 had before they were converted to UTC, or its name.
            Without a zone, such values are local times.
        nans: Where a null stands for NaN, which may be the result of a computation.
    """

    values: npt.NDArray[Any]
    nulls: Mask | None = None
    absent: Mask | None = None
    zone: tzinfo | str | None = None
    nans: Mask | None = None

    @property
    def has_only_dates(self) -> bool:
        if self.values.dtype.kind == "O":
            return all(type(value) is date for value in self.values)
        return is_date_type(self.values.dtype)

    def with_nulls(self, nulls: Mask | None) -> TableColumn:
        return self if nulls is self.nulls else replace(self, nulls=nulls)

    def slice(self, start: int, end: int) -> TableColumn:
        def cut(mask: Mask | None) -> Mask | None:
            return mask[start:end] if mask is not None and mask[start:end].any() else None

        return TableColumn(
            self.values[start:end], cut(self.nulls), cut(self.absent), self.zone, cut(self.nans)
        )


@dataclass
class Table:
    """Columns of equal length."""

    columns: dict[str, TableColumn]
    row_count: int

    def slice(self, start: int, end: int) -> Table:
        end = min(end, self.row_count)
        columns = {name: column.slice(start, end) for name, column in self.columns.items()}
        return Table(columns, end - start)


def library_of(data: object, among: Sequence[str] = LIBRARIES) -> str | None:
    """Returns the library that defines the type of `data` or a base class, without importing it."""
    packages = (kind.__module__.partition(".")[0] for kind in type(data).__mro__)
    return next((package for package in packages if package in among), None)


def is_date_type(dtype: np.dtype[Any]) -> bool:
    """Whether a type of numpy counts days or longer periods, and so has no time of day."""
    return dtype.kind == "M" and np.datetime_data(dtype)[0] in ("Y", "M", "W", "D")


def is_scalar(value: object) -> bool:
    """Whether `value` is one value and not a column."""
    if isinstance(value, (str, bytes, bytearray, memoryview)):
        return True
    return not hasattr(value, "__len__") or (isinstance(value, np.ndarray) and value.ndim == 0)


def read_table(data: object, argument: str) -> Table:
    """Reads a DataFrame, an Arrow table, a mapping of columns, or a sequence of mappings (rows).

    Raises:
        InvalidArgument: `data` is none of these, or its columns have different lengths.
    """
    library = library_of(data)
    if library == "pandas" and hasattr(data, "columns"):
        frame: Any = data
        names = list(frame.columns)
        columns = [read_column(frame.iloc[:, i], str(name)) for i, name in enumerate(names)]
    elif library == "polars" and hasattr(data, "get_columns"):
        frame = data
        names = list(frame.columns)
        columns = [read_column(series, series.name) for series in frame.get_columns()]
    elif library == "pyarrow" and hasattr(data, "column_names"):
        frame = data
        names = list(frame.column_names)
        columns = [read_column(frame.column(i), name) for i, name in enumerate(names)]
    elif isinstance(data, Mapping):
        names = list(data)
        columns = [read_column(data[name], f"{argument}[{name!r}]") for name in names]
    elif isinstance(data, Sequence) and not is_scalar(data) and all(isinstance(row, Mapping) for row in data):
        return _read_rows(data, argument)
    else:
        raise InvalidArgument(
            f"{argument} is a {type(data).__name__}; give a DataFrame, an Arrow table, a dict of columns or"
            " a list of dicts",
            argument=argument,
        )
    return _new_table(names, columns, argument)


def _new_table(names: list[Any], columns: list[TableColumn], argument: str) -> Table:
    for position, name in enumerate(names):
        if not isinstance(name, str):
            raise InvalidArgument(
                f"{argument} has a column named {name!r}; column names must be strings", argument=argument
            )
        if name in names[:position]:
            raise InvalidArgument(
                f"{argument} has two columns named {name!r}; remove or rename one", argument=name
            )
    lengths = {name: len(column.values) for name, column in zip(names, columns)}
    if len(set(lengths.values())) > 1:
        text = ", ".join(f"{name} has {length}" for name, length in lengths.items())
        raise InvalidArgument(
            f"the columns of {argument} have different lengths: {text}; give one value for each row",
            reason="UNEQUAL_LENGTHS",
            argument=argument,
        )
    return Table(dict(zip(names, columns)), next(iter(lengths.values()), 0))


def _read_rows(rows: Sequence[Mapping[str, object]], argument: str) -> Table:
    names = dict.fromkeys(name for row in rows for name in row)
    columns: dict[str, TableColumn] = {}
    for name in names:
        require_type(argument, name, str, "the names of columns must be strings")
        column = from_objects([row.get(name) for row in rows])
        absent = np.fromiter((name not in row for row in rows), np.bool_, len(rows))
        column.absent = absent if absent.any() else None
        columns[name] = column
    return Table(columns, len(rows))


def read_column(data: object, argument: str) -> TableColumn:
    """Reads a series, an Arrow array, a numpy array or any sequence."""
    if isinstance(data, TableColumn):
        return data
    library = library_of(data)
    if library is not None and hasattr(type(data), "columns"):
        raise InvalidArgument(
            f'{argument} is a {type(data).__name__}; give one column, such as frame["name"]',
            argument=argument,
        )
    if library == "pandas":
        return _read_pandas(data)
    if library == "polars":
        return _read_polars(data)
    if library == "pyarrow":
        return _read_arrow(data)
    if isinstance(data, np.ndarray) and data.ndim > 0:
        return _read_numpy(data)
    # The order of a set is arbitrary.
    if is_scalar(data) or isinstance(data, (Mapping, set, frozenset)):
        raise InvalidArgument(
            f"{argument} is {data!r}; give a list or an array with one value for each row",
            argument=argument,
        )
    return from_objects(list(data))  # type: ignore[call-overload]


def from_objects(objects: list[Any]) -> TableColumn:
    """Reads Python objects. Numbers of one kind become an array of that kind."""
    kinds = set(map(type, objects))
    if kinds in ({int}, {float}, {bool}):
        return TableColumn(np.array(objects))
    if not kinds <= PLAIN_TYPES | {type(None)}:
        objects = [item if type(item) in PLAIN_TYPES else _unwrap(item) for item in objects]
    values = np.fromiter(objects, object, len(objects))
    if kinds <= PLAIN_TYPES:
        return TableColumn(values)
    return _new_column(values, np.fromiter((item is None for item in objects), np.bool_, len(objects)))


def _unwrap(value: Any) -> object:
    """Returns None for each kind of null, and the content of an Arrow scalar or an array without axes."""
    if isinstance(value, np.ndarray):
        if value.ndim > 0:
            return value
        return None if np.ma.is_masked(value) else _unwrap(value[()])
    if isinstance(value, (np.datetime64, np.timedelta64)):
        return None if np.isnat(value) else value
    if hasattr(value, "as_py"):
        return value.as_py()
    return None if type(value).__name__ in ("NAType", "NaTType") else value


def _new_column(values: npt.NDArray[Any], *masks: Mask | None) -> TableColumn:
    """Returns a column that is null wherever one of the masks is set."""
    used = [mask for mask in masks if mask is not None and mask.any()]
    return TableColumn(values, np.logical_or.reduce(used) if used else None)


def with_nan_as_null(column: TableColumn) -> TableColumn:
    """Returns a column in which each NaN is null. NaN inside of a list remains."""
    values = column.values
    if values.ndim == 1 and values.dtype.kind == "f":
        is_nan = np.isnan(values)
    elif values.dtype.kind == "O" and any(issubclass(kind, NAN_TYPES) for kind in set(map(type, values))):
        is_nan = np.fromiter((isinstance(v, NAN_TYPES) and v != v for v in values), np.bool_, len(values))
    else:
        return column
    return replace(_new_column(values, column.nulls, is_nan), absent=column.absent, nans=is_nan)


def with_nan_as_value(column: TableColumn) -> TableColumn:
    """Takes back `with_nan_as_null`, for a feature whose check must see NaN."""
    if column.nulls is None or column.nans is None:
        return column
    return replace(_new_column(column.values, column.nulls & ~column.nans), absent=column.absent)


def _read_numpy(values: npt.NDArray[Any]) -> TableColumn:
    if np.ma.is_masked(values):
        if values.ndim > 1:
            # A matrix has no other way to mark a missing row than to mask all its elements.
            return from_objects([None if np.ma.getmaskarray(row).all() else row for row in values])
        column = _read_numpy(np.asarray(values))
        return _new_column(column.values, column.nulls, np.ma.getmaskarray(values))
    # Subclasses, such as matrices and masked arrays, have their own rules for shapes and operators.
    values = np.asarray(values)
    if values.dtype.kind in "OT":
        return from_objects(list(values))
    if values.dtype.kind in "US":
        return TableColumn(values.astype(object))
    if values.dtype.kind in "Mm" and values.ndim == 1:
        return _new_column(values, np.isnat(values))
    return TableColumn(values)


def _read_pandas(data: Any) -> TableColumn:
    import pandas as pd

    # An index or an extension array becomes a series, which has all conversions.
    series: Any = pd.Series(data)
    dtype = series.dtype
    if isinstance(dtype, np.dtype):
        # These types have no other way to mark a missing value. `to_parquet` writes null too.
        return with_nan_as_null(_read_numpy(series.to_numpy()))
    if type(dtype).__name__ == "ArrowDtype":
        return _read_arrow(series.array.__arrow_array__())
    if type(dtype).__name__ == "CategoricalDtype":
        # The type of the categories may have no null, as with integers.
        has_nulls = series.isna().any()
        if has_nulls and dtype.categories.dtype.kind in "biu":
            categories = [*dtype.categories.tolist(), None]
            return from_objects([categories[code] for code in series.cat.codes])
        # NaN cannot be a category, so here it always means a missing value.
        return replace(_read_pandas(series.astype(dtype.categories.dtype)), nans=None)
    if type(dtype).__name__ == "DatetimeTZDtype":
        column = _read_numpy(series.dt.tz_convert("UTC").dt.tz_localize(None).to_numpy())
        return replace(column, zone=dtype.tz)
    numpy_dtype = getattr(dtype, "numpy_dtype", None)
    if numpy_dtype is not None and numpy_dtype.kind in "biuf":
        nulls = series.isna().to_numpy()
        values = series.to_numpy(dtype=numpy_dtype, na_value=numpy_dtype.type(0))
        return TableColumn(values, nulls if nulls.any() else None)
    return from_objects(series.to_numpy(dtype=object, na_value=None).tolist())


def _read_polars(series: Any) -> TableColumn:
    kind = type(series.dtype).__name__
    kind = series.dtype.__name__ if kind == "DataTypeClass" else kind
    nulls = series.is_null().to_numpy() if series.null_count() else None
    if _has_numpy_type(series.dtype):
        return TableColumn(series.fill_null(0).to_numpy(), nulls)
    if kind == "Boolean":
        return TableColumn(series.fill_null(False).to_numpy(), nulls)
    if kind == "Datetime":
        instants = series.to_physical().fill_null(0).to_numpy().view(f"datetime64[{series.dtype.time_unit}]")
        return TableColumn(instants, nulls, zone=series.dtype.time_zone)
    if kind == "Array" and nulls is None and _has_numpy_type(series.dtype.inner):
        matrix = series.to_numpy()
        # `to_numpy` turns a null element into NaN. Only lists tell the two apart.
        if not np.isnan(matrix).any():
            return TableColumn(matrix)
    return from_objects(series.to_list())


def _has_numpy_type(dtype: Any) -> bool:
    """Whether numpy has the same numbers as a type of polars."""
    return (dtype.is_integer() or dtype.is_float()) and not str(dtype).endswith("128")


def _read_arrow(array: Any) -> TableColumn:
    import pyarrow as pa
    import pyarrow.compute as pc

    if isinstance(array, pa.ChunkedArray):
        array = pa.concat_arrays(array.chunks) if array.num_chunks else pa.array([], array.type)
    kind = array.type
    nulls = array.is_null().to_numpy(zero_copy_only=False) if array.null_count else None
    if pa.types.is_timestamp(kind):
        instants = pc.fill_null(array.cast(pa.int64()), 0).to_numpy(zero_copy_only=False)
        return TableColumn(instants.view(f"datetime64[{kind.unit}]"), nulls, zone=kind.tz)
    if pa.types.is_date32(kind):
        days = pc.fill_null(array.cast(pa.int32()), 0).to_numpy(zero_copy_only=False)
        return TableColumn(days.astype("datetime64[D]"), nulls)
    if pa.types.is_integer(kind) or pa.types.is_floating(kind) or pa.types.is_boolean(kind):
        filled = pc.fill_null(array, pa.scalar(0, pa.int8()).cast(kind)) if array.null_count else array
        return TableColumn(filled.to_numpy(zero_copy_only=False), nulls)
    if pa.types.is_fixed_size_list(kind) and nulls is None:
        items = array.flatten()
        if items.null_count == 0 and pa.types.is_floating(items.type):
            return TableColumn(items.to_numpy().reshape(-1, kind.list_size))
    return from_objects(array.to_pylist())
