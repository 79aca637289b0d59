"""Converts the columns of a lookup to tables of pandas, polars and Arrow.

The type of a column follows from its feature alone, so that the results of several lookups can be joined.
"""

from __future__ import annotations

import importlib
import re
from collections.abc import Collection
from typing import TYPE_CHECKING, Any, Literal

import numpy as np
import numpy.typing as npt

from ._features import FeatureColumn, FeatureType
from ._tables import Mask
from .errors import Error, InvalidArgument

if TYPE_CHECKING:
    import pandas
    import polars
    import pyarrow

ColumnNames = Literal["view:feature", "view__feature", "feature"]


def rename_columns(
    columns: list[FeatureColumn], names: ColumnNames, keys: Collection[str]
) -> dict[str, FeatureColumn]:
    """Returns the columns by their new names, which differ from each other and from `keys`."""
    if names not in ("view:feature", "view__feature", "feature"):
        raise InvalidArgument(
            f'names is {names!r}; use "view:feature", "view__feature" or "feature"', argument="names"
        )
    renamed: dict[str, FeatureColumn] = {}
    for column in columns:
        name = column.name
        if names == "view__feature":
            name = re.sub(r"@(\d+):", r"_v\1:", name).replace(":", "__")
        elif names == "feature":
            name = name.rpartition(":")[2]
        if name in keys or renamed.setdefault(name, column) is not column:
            other = "another column" if name in keys else renamed[name].name
            raise InvalidArgument(
                f"{column.name} and {other} would both be named {name!r}; use other `names`", argument="names"
            )
    return renamed


def to_arrow_type(feature: FeatureType) -> pyarrow.DataType:
    import pyarrow as pa

    element_types = {
        "bool": pa.bool_(),
        "string": pa.string(),
        "bytes": pa.binary(),
        "timestamp": pa.timestamp("us", tz="UTC"),
    }
    element = element_types.get(feature.element) or pa.from_numpy_dtype(np.dtype(feature.element))
    if feature.dimension:
        return pa.list_(element, feature.dimension)
    return pa.list_(element) if feature.is_list else element


def without_views(rows: Any) -> Any:
    """Converts the string views of an Arrow table or batch, which many functions of Arrow refuse."""
    import pyarrow as pa

    def convert(kind: Any) -> Any:
        if pa.types.is_dictionary(kind):
            return pa.dictionary(kind.index_type, convert(kind.value_type), kind.ordered)
        if pa.types.is_struct(kind):
            return pa.struct([field.with_type(convert(field.type)) for field in kind])
        if pa.types.is_list(kind) or pa.types.is_large_list(kind):
            new_list = pa.list_ if pa.types.is_list(kind) else pa.large_list
            return new_list(kind.value_field.with_type(convert(kind.value_type)))
        if pa.types.is_string_view(kind):
            return pa.large_string()
        return pa.large_binary() if pa.types.is_binary_view(kind) else kind

    return rows.cast(pa.schema(field.with_type(convert(field.type)) for field in rows.schema))


def new_arrow_table(columns: list[FeatureColumn], row_count: int) -> pyarrow.Table:
    require_package("pyarrow")
    import pyarrow as pa

    arrays = []
    for column in columns:
        values, missing = column.expand(row_count)
        items: Any = values if values.ndim == 1 else list(values)
        arrays.append(pa.array(items, to_arrow_type(column.type), mask=missing, from_pandas=False))
    return pa.table(arrays, names=[column.name for column in columns])


def new_pandas_frame(
    keys: dict[str, npt.NDArray[Any]], columns: dict[str, FeatureColumn], row_count: int
) -> pandas.DataFrame:
    require_package("pandas")
    import pandas as pd

    series: dict[str, Any] = {}
    for name, values in keys.items():
        key = pd.Series(values)
        series[name] = key.dt.tz_localize("UTC") if values.dtype.kind == "M" else key
    # "str" from pandas 3 on, and objects before.
    text_type = pd.Series([""]).dtype
    for name, column in columns.items():
        if column.type.categories:
            codes, missing = column.to_numbers().expand(row_count)
            codes = codes if missing is None else np.where(missing, -1, codes)
            series[name] = pd.Categorical.from_codes(codes, pd.Index(column.type.categories))
            continue
        values, missing = column.expand(row_count)
        item = _new_pandas_series(values, np.zeros(row_count, np.bool_) if missing is None else missing)
        is_text = column.type.element == "string" and not column.type.is_list
        series[name] = item.astype(text_type) if is_text else item
    return pd.DataFrame(series, index=pd.RangeIndex(row_count))


def _new_pandas_series(values: npt.NDArray[Any], missing: Mask) -> Any:
    import pandas as pd

    kind = values.dtype.kind
    if values.ndim == 2 or kind == "O":
        objects = np.fromiter(values, object, len(values))
        objects[missing] = None
        return pd.Series(objects, dtype=object)
    if kind == "i":
        return pd.arrays.IntegerArray(values, missing, copy=True)
    if kind == "b":
        return pd.arrays.BooleanArray(values, missing, copy=True)
    if kind == "M":
        return pd.Series(np.where(missing, np.datetime64("NaT", "us"), values)).dt.tz_localize("UTC")
    return np.where(missing, values.dtype.type("nan"), values)


def new_polars_frame(columns: list[FeatureColumn], row_count: int) -> polars.DataFrame:
    require_package("polars")
    import polars as pl

    element_types = {
        "bool": pl.Boolean(),
        "int32": pl.Int32(),
        "int64": pl.Int64(),
        "float32": pl.Float32(),
        "float64": pl.Float64(),
        "string": pl.String(),
        "bytes": pl.Binary(),
        "timestamp": pl.Datetime("us", "UTC"),
    }
    series = []
    for column in columns:
        values, missing = column.expand(row_count)
        if values.dtype.kind == "M":
            item = pl.Series(column.name, values).dt.replace_time_zone("UTC")
        elif values.dtype.kind == "O":
            element = element_types[column.type.element]
            kind = pl.List(element) if column.type.is_list else element
            item = pl.Series(column.name, values.tolist(), dtype=kind)
        else:
            item = pl.Series(column.name, values)
        if missing is not None and missing.any():
            nulls = pl.Series(column.name, [None] * row_count, dtype=item.dtype)
            item = item.zip_with(pl.Series(~missing), nulls)
        series.append(item)
    return pl.DataFrame(series)


def parse_matrix_type(dtype: npt.DTypeLike) -> np.dtype[Any]:
    try:
        target = np.dtype(dtype)
    except TypeError:
        raise InvalidArgument(f'dtype is {dtype!r}; use "float32" or "float64"', argument="dtype") from None
    if target.kind != "f":
        raise InvalidArgument(
            f'dtype {target} has no NaN for missing values; use "float32" or "float64", or'
            " to_pandas() for exact integers",
            argument="dtype",
        )
    return target


def refuse_non_numeric(features: list[str]) -> None:
    if features:
        raise InvalidArgument(
            f"a matrix has only numbers, and these features are not numeric: {', '.join(features)};"
            " name the numeric ones with to_numpy(columns=[…]), give strings `categories`, or use"
            " to_pandas()",
            argument="columns",
        )


def require_package(name: str, *, extra: str | None = None) -> None:
    try:
        importlib.import_module(name)
    except ImportError as error:
        wanted = f'"./clients/python[{extra}]"' if extra else name
        raise Error(f"cannot import {name} ({error}); install it: pip install {wanted}") from error
