"""Converts the columns of a lookup to tables of pandas, polars and Arrow.

The type of a column follows from its feature alone, so that the results of several lookups can be joined.
"""

from __future__ import annotations

import importlib
import re
from collections.abc import Collection, Iterable
from typing import TYPE_CHECKING, Any, Literal

import numpy as np
import numpy.typing as npt

from ..errors import Error, InvalidArgument
from .features import FeatureColumn, FeatureType
from .tables import Mask

if TYPE_CHECKING:
    import pandas
    import polars
    import pyarrow

ColumnNames = Literal["view:feature", "view__feature", "feature"]


def rename_columns(
    columns: list[FeatureColumn], names: ColumnNames | None, keys: Collection[str]
) -> dict[str, FeatureColumn]:
    """Returns the columns by their new names, which differ from each other and from `keys`."""
    renamed: dict[str, FeatureColumn] = {}
    for column in columns:
        name = _rename(column.name, names or "view:feature")
        if name in keys or renamed.setdefault(name, column) is not column:
            raise _same_name(column.name, "another column" if name in keys else renamed[name].name, name)
    return renamed


def name_for_model(features: Iterable[tuple[str, FeatureType]], names: ColumnNames | None) -> list[str]:
    """Names each column of the matrix without colons and brackets, which LightGBM and XGBoost refuse."""
    features_by_name: dict[str, str] = {}
    for feature, kind in features:
        if not kind.fits_matrix:
            raise InvalidArgument(
                f"a model-ready frame can contain only numbers, but {feature} is {kind}; declare"
                " `categories` if the feature is a string, or use a service without this feature",
                argument="model_ready",
            )
        stem = _rename(feature, names or "view__feature")
        for name in [stem] if kind.width == 1 else [f"{stem}__{index}" for index in range(kind.width)]:
            if name in features_by_name:
                raise _same_name(feature, features_by_name[name], name)
            features_by_name[name] = feature
    return list(features_by_name)


def _rename(name: str, names: ColumnNames) -> str:
    if names == "view:feature":
        return name
    if names == "view__feature":
        return re.sub(r"@(\d+):", r"_v\1:", name).replace(":", "__")
    if names == "feature":
        return name.rpartition(":")[2]
    raise InvalidArgument(
        f'names is {names!r}; use "view:feature", "view__feature" or "feature"', argument="names"
    )


def _same_name(one: str, other: str, name: str) -> InvalidArgument:
    return InvalidArgument(
        f"{one} and {other} would both be named {name!r}; choose another style with the argument `names`",
        argument="names",
    )


def refuse_dtype(dtype: npt.DTypeLike | None) -> None:
    if dtype is not None:
        raise InvalidArgument(
            "dtype applies only with model_ready=True; pass both, or leave dtype out", argument="dtype"
        )


def new_model_pandas_frame(names: list[str], matrix: npt.NDArray[Any]) -> pandas.DataFrame:
    require_package("pandas")
    import pandas as pd

    return pd.DataFrame(matrix, columns=pd.Index(names), copy=False)


def new_model_polars_frame(names: list[str], matrix: npt.NDArray[Any]) -> polars.DataFrame:
    require_package("polars")
    import polars as pl

    return pl.DataFrame(matrix, schema=names, orient="row")


def new_arrow_field(name: str, feature: FeatureType) -> pyarrow.Field:
    """Returns the field for a result of `with_categories`."""
    import pyarrow as pa

    if not feature.categories:
        return pa.field(name, to_arrow_type(feature))
    # Without this, Polars would forget the categories that no row has, and the order of the others.
    enum = "".join(f"{len(category.encode())};{category}" for category in feature.categories)
    return pa.field(name, pa.dictionary(pa.int32(), pa.string()), metadata={"_PL_ENUM_VALUES2": enum})


def with_categories(values: pyarrow.ChunkedArray, feature: FeatureType) -> pyarrow.ChunkedArray:
    """Encodes a string that has categories with their declared list. Any other string becomes null."""
    import pyarrow as pa
    import pyarrow.compute as pc

    if not feature.categories:
        return values
    categories = pa.array(feature.categories, pa.string())
    codes = pc.call_function("index_in", [values], pc.SetLookupOptions(categories)).combine_chunks()
    return pa.chunked_array([pa.DictionaryArray.from_arrays(codes, categories)])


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
        array = pa.array(items, to_arrow_type(column.type), mask=missing, from_pandas=False)
        arrays.append(with_categories(pa.chunked_array([array]), column.type))
    return pa.Table.from_arrays(
        arrays, schema=pa.schema(new_arrow_field(column.name, column.type) for column in columns)
    )


def new_pandas_frame(
    keys: dict[str, FeatureColumn], columns: dict[str, FeatureColumn], row_count: int
) -> pandas.DataFrame:
    require_package("pandas")
    import pandas as pd

    series: dict[str, Any] = {}
    for name, column in keys.items():
        values = column.values
        if column.missing is not None:
            values = values.astype(values.dtype if values.dtype.kind == "M" else object)
            values[column.missing] = None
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


def new_polars_frame(columns: dict[str, FeatureColumn], row_count: int) -> polars.DataFrame:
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
    for name, column in columns.items():
        values, missing = column.expand(row_count)
        if values.dtype.kind == "M":
            item = pl.Series(name, values).dt.replace_time_zone("UTC")
        elif values.dtype.kind == "O":
            element = element_types[column.type.element]
            kind = pl.List(element) if column.type.is_list else element
            item = pl.Series(name, values.tolist(), dtype=kind)
        else:
            item = pl.Series(name, values)
        if missing is not None and missing.any():
            nulls = pl.Series(name, [None] * row_count, dtype=item.dtype)
            item = item.zip_with(pl.Series(~missing), nulls)
        if column.type.categories:
            item = item.cast(pl.Enum(column.type.categories), strict=False)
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
            f"a matrix can contain only numbers, but these features are not numeric: {', '.join(features)};"
            " select the numeric features with to_numpy(columns=[…]), declare `categories` for string"
            " features, or use to_pandas()",
            argument="columns",
        )


def require_package(name: str, *, extra: str | None = None) -> None:
    try:
        importlib.import_module(name)
    except ImportError as error:
        wanted = f'"./clients/python[{extra}]"' if extra else name
        raise Error(f"cannot import {name} ({error}); install it: pip install {wanted}") from error
