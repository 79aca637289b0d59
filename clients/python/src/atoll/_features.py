"""Types of features, and the encoding of columns for writes and of keys for all calls."""

from __future__ import annotations

import itertools
import json
import re
from dataclasses import dataclass
from datetime import datetime, timedelta, timezone
from decimal import Decimal
from typing import Any

import numpy as np
import numpy.typing as npt

from . import _messages as messages
from ._tables import Mask, TableColumn
from .errors import InvalidArgument, describe

# The number of each element type in the schema.
TYPE_NUMBERS = {
    "bool": 1,
    "int32": 2,
    "int64": 3,
    "float32": 4,
    "float64": 5,
    "string": 6,
    "bytes": 7,
    "timestamp": 8,
    "float16": 9,
    "int8": 10,
}
TYPE_NAMES = {number: name for name, number in TYPE_NUMBERS.items()}

# How values of fixed width look on the wire: the field of `Column`, and the numpy type.
PACKED_FIELDS = {
    "bool": ("bools", np.dtype("?")),
    "int32": ("i32", np.dtype("<i4")),
    "int64": ("i64", np.dtype("<i8")),
    "float32": ("f32", np.dtype("<f4")),
    "float64": ("f64", np.dtype("<f8")),
    "timestamp": ("i64", np.dtype("<i8")),
    "float16": ("raw", np.dtype("<f2")),
    "int8": ("raw", np.dtype("i1")),
}

EPOCH = datetime(1970, 1, 1, tzinfo=timezone.utc)


@dataclass(frozen=True)
class FeatureType:
    """The type of a feature: a scalar, a list of any length, or a vector of `dimension` elements."""

    element: str
    is_list: bool = False
    dimension: int = 0

    @classmethod
    def parse(cls, text: str) -> FeatureType:
        """Parses a type of a definition file, such as "vector<float32, 64>"."""
        match = re.fullmatch(r"(list|vector)< *(\w+) *(?:, *(\d+) *)?>", text)
        if match is None:
            return cls(text)
        return cls(match[2], match[1] == "list", int(match[3] or 0))

    def __str__(self) -> str:
        if self.dimension:
            return f"vector<{self.element}, {self.dimension}>"
        return f"list<{self.element}>" if self.is_list else self.element


@dataclass(frozen=True)
class ViewSchema:
    """What a write needs to know about a view.

    Attributes:
        keys: The type of each join key.
        features: The type of each feature.
        combined: The features that have a value for each region (`combine: sum`, `min` or `max`).
    """

    name: str
    keys: dict[str, FeatureType]
    features: dict[str, FeatureType]
    combined: set[str]

    @staticmethod
    def entity_of(view: str) -> str:
        """Returns the name of the entity in the definition of a view."""
        return json.loads(view)["entity"]

    @classmethod
    def from_definitions(cls, name: str, view: str, entity: str) -> ViewSchema:
        """Reads the definitions as the registry returns them."""

        def types(items: list[dict[str, str]]) -> dict[str, FeatureType]:
            return {item["name"]: FeatureType.parse(item["type"]) for item in items}

        features = json.loads(view)["features"]
        combined = {item["name"] for item in features if item.get("combine") not in (None, "latest")}
        return cls(name, types(json.loads(entity)["keys"]), types(features), combined)


def wrong_type(argument: str, expected: object, found: str, advice: str = "") -> InvalidArgument:
    return InvalidArgument(
        f"{argument} has type {expected}, but {found}{advice and '; ' + advice}",
        reason="WRONG_TYPE",
        argument=argument,
    )


def encode_column(
    name: str, column: TableColumn, feature: FeatureType, *, skip_nulls: bool = False
) -> messages.Column:
    """Encodes one feature of a write.

    Raises:
        InvalidArgument: A value does not have the feature's type, or would change.
    """
    nulls = find_nulls(column, feature)
    encoded = messages.Column(
        feature=name,
        type=TYPE_NUMBERS[feature.element],  # type: ignore[arg-type]
        list=feature.is_list,
        dimension=feature.dimension,
    )
    if feature.is_list or feature.dimension:
        values, ends = _flatten(name, column.values, nulls, feature)
        if feature.is_list:
            encoded.ends.extend(ends.tolist())
        _fill(encoded, name, values, None, feature)
    else:
        _fill(encoded, name, column.values, nulls, feature)
    if nulls is not None:
        cells = np.where(nulls, 0 if skip_nulls else 2, 1).astype(np.uint8)
        if column.absent is not None:
            cells[column.absent] = 0
        encoded.cells = cells.tobytes()
    return encoded


def find_nulls(column: TableColumn, feature: FeatureType) -> Mask | None:
    """Returns where a column has no value of the feature's type.

    Libraries without nullable types write NaN for a missing integer, string or list. For floats, NaN
    is a value.
    """
    nulls = column.nulls
    values = column.values
    is_number = feature.element.startswith("float") and not feature.is_list and not feature.dimension
    if not is_number and values.ndim == 1 and values.dtype.kind in "fO":
        if values.dtype.kind == "f":
            missing = np.isnan(values)
        elif float in set(map(type, values)):
            missing = np.fromiter((type(v) is float and v != v for v in values), np.bool_, len(values))
        else:
            return nulls
        if missing.any():
            nulls = missing if nulls is None else nulls | missing
    return nulls


def _fill(
    encoded: messages.Column,
    name: str,
    values: npt.NDArray[Any],
    nulls: Mask | None,
    feature: FeatureType,
) -> None:
    if feature.element in ("string", "bytes"):
        items = to_text(name, values, nulls, feature)
        _extend(encoded.strings if feature.element == "string" else encoded.blobs, items, name)
        return
    field, dtype = PACKED_FIELDS[feature.element]
    packed = to_fixed_width(name, values, nulls, feature).astype(dtype, copy=False).tobytes()
    if field == "raw":
        encoded.raw = packed
    elif packed:
        getattr(encoded, field).append(packed)


def _extend(field: Any, items: list[Any], name: str) -> None:
    try:
        field.extend(items)
    except ValueError as error:
        raise InvalidArgument(
            f"{name} has a text that is not valid Unicode; read the data with its right encoding",
            argument=name,
        ) from error


def to_text(name: str, values: npt.NDArray[Any], nulls: Mask | None, feature: FeatureType) -> list[Any]:
    """Returns strings or bytes; a null is empty."""
    kind = str if feature.element == "string" else bytes
    items = values.tolist()
    if nulls is not None:
        for row in np.flatnonzero(nulls).tolist():
            items[row] = kind()
    if set(map(type, items)) <= {kind}:
        return items
    for row, item in enumerate(items):
        if not isinstance(item, kind):
            advice = "convert the column with astype(str)" if kind is str else "encode it to bytes"
            raise wrong_type(name, feature, f"row {row} is {describe(item)}", advice)
    return items


def to_fixed_width(
    name: str, values: npt.NDArray[Any], nulls: Mask | None, feature: FeatureType
) -> npt.NDArray[Any]:
    """Returns numbers, booleans or timestamps in microseconds; a null is 0."""
    if feature.element == "timestamp":
        return _to_micros(name, values, nulls, feature)
    if values.dtype.kind == "O":
        values = _infer_numbers(values, nulls)
    elif nulls is not None:
        values = np.where(nulls, values.dtype.type(0), values)
    if values.dtype.kind not in "biuf":
        row = next((i for i, value in enumerate(values.tolist()) if not isinstance(value, (int, float))), 0)
        raise wrong_type(name, feature, f"row {row} is {describe(values.tolist()[row])}", "give numbers")
    if feature.element.startswith("float"):
        _check_floats(name, values, feature)
        return values
    _check_integers(name, values, feature)
    return values.astype(np.bool_ if feature.element == "bool" else np.int64)


def _infer_numbers(values: npt.NDArray[Any], nulls: Mask | None) -> npt.NDArray[Any]:
    items = values.tolist()
    if nulls is not None:
        # Not 0, which would turn a column of booleans into one of integers.
        items = [False if is_null else item for item, is_null in zip(items, nulls.tolist())]
    items = [float(item) if isinstance(item, Decimal) else item for item in items]
    if not all(isinstance(item, (int, float, np.number, np.bool_)) for item in items):
        return values
    return np.array(items)


def _check_floats(name: str, values: npt.NDArray[Any], feature: FeatureType) -> None:
    """Refuses numbers that would become infinite in the type of the feature."""
    if np.can_cast(values.dtype, feature.element):
        return
    with np.errstate(over="ignore"):
        is_wrong = np.isinf(values.astype(feature.element)) & np.isfinite(values)
    if is_wrong.any():
        found = f"{values[is_wrong][0]} is too large for it"
        raise wrong_type(name, feature, found, "scale the values, or use a feature with larger floats")


def _check_integers(name: str, values: npt.NDArray[Any], feature: FeatureType) -> None:
    """Refuses numbers that the integer type of the feature would change."""
    if feature.element == "bool":
        is_wrong = (values != 0) & (values != 1)
        low, high = 0, 1
    else:
        limits = np.iinfo(feature.element)
        low, high = int(limits.min), int(limits.max)
        is_wrong = (values < low) | (values > high)
        if values.dtype.kind == "f":
            # A larger float may have been another integer before.
            exact = 2 ** (np.finfo(values.dtype).nmant + 1)
            is_wrong = is_wrong | (values != np.trunc(values)) | (np.abs(values) >= exact)
    if is_wrong.any():
        row = int(np.argmax(is_wrong))
        advice = f"give integers from {low} to {high}"
        if values.dtype.kind == "f":
            advice += ', for example with the pandas type "Int64", which keeps missing values exact'
        raise wrong_type(name, feature, f"row {row} is {values[row]}", advice)


def _to_micros(
    name: str, values: npt.NDArray[Any], nulls: Mask | None, feature: FeatureType
) -> npt.NDArray[np.int64]:
    if values.dtype.kind == "M":
        micros = values.astype("datetime64[us]").astype(np.int64)
        return micros if nulls is None else np.where(nulls, 0, micros)
    result = np.zeros(len(values), np.int64)
    for row, value in enumerate(values.tolist()):
        if nulls is not None and nulls[row]:
            continue
        if isinstance(value, np.datetime64):
            result[row] = value.astype("datetime64[us]").astype(np.int64)
        elif isinstance(value, datetime):
            result[row] = datetime_to_micros(value)
        else:
            advice = "give datetimes, for example with pandas.to_datetime(column, unit=...)"
            raise wrong_type(name, feature, f"row {row} is {describe(value)}", advice)
    return result


def datetime_to_micros(value: datetime) -> int:
    """Returns microseconds since 1970. A datetime without a time zone is in UTC."""
    # pandas.NaT is a datetime.
    if value != value:
        raise InvalidArgument("the time is NaT; give a datetime that is not missing", argument="event_time")
    if value.tzinfo is None:
        value = value.replace(tzinfo=timezone.utc)
    return (value - EPOCH) // timedelta(microseconds=1)


def _flatten(
    name: str, values: npt.NDArray[Any], nulls: Mask | None, feature: FeatureType
) -> tuple[npt.NDArray[Any], npt.NDArray[Any]]:
    """Returns the elements of all lists, and the end of each list."""
    if values.ndim == 2:
        lengths = np.full(len(values), values.shape[1])
        flat = values.reshape(-1)
    else:
        filler = np.zeros(feature.dimension)
        rows = [
            filler if nulls is not None and nulls[row] else item for row, item in enumerate(values.tolist())
        ]
        for row, item in enumerate(rows):
            if not isinstance(item, (list, tuple, np.ndarray)):
                raise wrong_type(name, feature, f"row {row} is {describe(item)}", "give lists or arrays")
        lengths = np.fromiter((len(item) for item in rows), np.int64, len(rows))
        flat = _concatenate(rows)
    if feature.dimension and (lengths != feature.dimension).any():
        row = int(np.argmax(lengths != feature.dimension))
        raise wrong_type(name, feature, f"row {row} has {lengths[row]} elements", f"give {feature.dimension}")
    return flat, np.cumsum(lengths)


def _concatenate(rows: list[Any]) -> npt.NDArray[Any]:
    # An empty array can have another type, to which numpy would convert all elements.
    rows = [item for item in rows if len(item)]
    if rows and all(isinstance(item, np.ndarray) and item.dtype.kind in "biufM" for item in rows):
        return np.concatenate(rows)
    items = list(itertools.chain.from_iterable(rows))
    flat = np.empty(len(items), dtype=object)
    flat[:] = items
    return flat


def encode_key(
    name: str, column: TableColumn, argument: str, key_type: FeatureType | None = None
) -> messages.KeyColumn:
    """Encodes the values of one join key. Without a type, the values determine it.

    Raises:
        InvalidArgument: A value is missing or has another type than the others.
    """
    values = column.values
    if values.ndim != 1:
        raise InvalidArgument(
            f"{argument} has {values.ndim} dimensions; give one value for each row", argument=name
        )
    is_missing = find_nulls(column, key_type or FeatureType("int64"))
    for mask in (is_missing, column.absent):
        if mask is not None and mask.any():
            row = int(np.argmax(mask))
            raise InvalidArgument(
                f"{argument} has no value in row {row}; each row needs all join keys",
                reason="MISSING_KEY",
                argument=name,
            )
    key_type = key_type or FeatureType(_infer_key_type(values))
    encoded = messages.KeyColumn(name=name)
    if key_type.element == "string":
        _extend(encoded.strings, to_text(argument, values, None, key_type), argument)
    elif key_type.element == "bytes":
        encoded.blobs.extend(to_text(argument, values, None, key_type))
    elif len(values):
        numbers = to_fixed_width(argument, values, None, key_type)
        encoded.ints.append(numbers.astype("<i8", copy=False).tobytes())
    return encoded


def _infer_key_type(values: npt.NDArray[Any]) -> str:
    if values.dtype.kind == "M":
        return "timestamp"
    if values.dtype.kind == "O" and len(values):
        kinds: list[tuple[type, str]] = [(str, "string"), (bytes, "bytes"), (datetime, "timestamp")]
        return next((name for kind, name in kinds if isinstance(values[0], kind)), "int64")
    return "int64"
