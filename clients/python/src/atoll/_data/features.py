"""Types of features, and the encoding of columns for writes and of keys for all calls."""

from __future__ import annotations

import base64
import itertools
import json
import math
import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from datetime import UTC, date, datetime
from decimal import Decimal
from fractions import Fraction
from typing import Any
from uuid import UUID
from zoneinfo import ZoneInfo

import numpy as np
import numpy.typing as npt

from .. import _messages as messages
from .._display import format_count
from ..errors import InvalidArgument, describe, renumber_rows, require_type
from .tables import (
    Mask,
    TableColumn,
    from_objects,
    is_date_type,
    is_scalar,
    library_of,
    read_column,
    with_nan_as_null,
)
from .zones import LOCAL_EPOCH, MICROSECOND, to_utc

# A time after all examples.
NEVER = 2**62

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

EPOCH = datetime(1970, 1, 1, tzinfo=UTC)

MICROS_PER_UNIT = {"s": 1_000_000, "ms": 1_000, "us": 1}

TIME_TYPES = (date, np.datetime64)
NUMBER_TYPES = (int, float, Decimal, Fraction, np.integer, np.floating, np.bool_)


@dataclass(frozen=True)
class FeatureType:
    """The type of a feature: a scalar, a list, or a vector of `dimension` elements.

    Attributes:
        max_length: The `n` of a `last_n` feature. Other lists have any length.
    """

    element: str
    is_list: bool = False
    dimension: int = 0
    categories: tuple[str, ...] = ()
    max_length: int = 0

    @classmethod
    def parse(cls, text: str, categories: Iterable[str] = (), max_length: int = 0) -> FeatureType:
        """Parses a type of a definition file, such as "vector<float32, 64>"."""
        match = re.fullmatch(r"(list|vector)< *(\w+) *(?:, *(\d+) *)?>", text)
        if match is None:
            return cls(text, categories=tuple(categories))
        return cls(match[2], match[1] == "list", int(match[3] or 0), max_length=max_length)

    @property
    def is_numeric(self) -> bool:
        return not self.is_list and self.element not in ("string", "bytes", "timestamp")

    @property
    def fits_matrix(self) -> bool:
        is_number = self.element not in ("string", "bytes") or bool(self.categories)
        return is_number and (not self.is_list or self.max_length > 0)

    @property
    def width(self) -> int:
        """The number of columns in the matrix."""
        return self.dimension or self.max_length or 1

    def __str__(self) -> str:
        if self.dimension:
            return f"vector<{self.element}, {self.dimension}>"
        return f"list<{self.element}>" if self.is_list else self.element


class FeatureColumn:
    """One feature of a lookup: its type, and its values for all rows or one value that all rows share."""

    def __init__(
        self,
        name: str,
        feature_type: FeatureType,
        values: npt.NDArray[Any],
        missing: Mask | None,
        is_shared: bool,
    ) -> None:
        self.name = name
        self.type = feature_type
        self.values = values
        self.missing = missing
        self.is_shared = is_shared

    @property
    def width(self) -> int:
        """The number of columns in the matrix."""
        return self.type.width

    def expand(self, row_count: int) -> tuple[npt.NDArray[Any], Mask | None]:
        """Returns the values and the mask of missing ones, with one entry for each row."""
        if not self.is_shared:
            return self.values, self.missing
        missing = None if self.missing is None else np.repeat(self.missing, row_count, axis=0)
        return np.repeat(self.values, row_count, axis=0), missing

    def to_numbers(self) -> FeatureColumn:
        """Returns the column as in a matrix: times as seconds since 1970, and categories as their index.

        Lists get equal lengths. Then the mask of missing values has an entry for each element.
        """
        values, missing = self.values, self.missing
        if self.type.categories:
            codes = {name: code for code, name in enumerate(self.type.categories)}
            values = np.fromiter((codes.get(value, -1) for value in values.tolist()), np.int32, len(values))
            missing = values < 0 if missing is None else missing | (values < 0)
        elif self.type.max_length and self.type.fits_matrix:
            values = np.full((len(values), self.width), np.nan)
            for row in range(len(values)) if missing is None else np.flatnonzero(~missing):
                items = self.values[row][: self.width]
                if self.type.element == "timestamp":
                    items = [time.timestamp() for time in items]
                values[row, : len(items)] = items
            missing = np.isnan(values)
        elif values.dtype.kind == "M":
            values = values.astype("datetime64[us]").astype(np.int64) / 1e6
        return FeatureColumn(self.name, self.type, values, missing, self.is_shared)


@dataclass(frozen=True)
class FieldLookup:
    """A feature as "view@version:feature", and the field for each join key of its view."""

    feature: str
    keys: Mapping[str, str]


@dataclass(frozen=True)
class ViewSchema:
    """What a write needs to know about a view.

    Attributes:
        keys: The type of each join key.
        features: The type of each feature, also by the names that it had; or of each field of an event.
        combined: The features that have a value for each region (`combine: sum`, `min` or `max`).
        active_names: For each feature that is not deprecated, its name and those that it had.
        takes_events: Whether it is a stream or an aggregate view.
        is_stream: Whether it is an event stream, whose fields include the join keys of its views.
        fed_by: The name of the stream that feeds the view. Such a view accepts no writes.
        finite: The features or fields that have the check `finite`.
        max_null_shares: The check of that name, for the features of a view that have it.
        is_ordered_by_write: Whether the last write of a key wins, whatever its event time.
        has_event_id: Whether it is a stream that counts events with the same id once.
        lookups: Those of a stream's `features` that Atoll looks up. Only a load can send them.
        expression_fields: The fields of a stream that Atoll computes. They are not among `features`.
    """

    name: str
    keys: dict[str, FeatureType]
    features: dict[str, FeatureType]
    combined: set[str]
    version: int = 1
    max_late: str | None = None
    active_names: tuple[tuple[str, ...], ...] = ()
    takes_events: bool = False
    is_stream: bool = False
    fed_by: str | None = None
    finite: frozenset[str] = frozenset()
    is_ordered_by_write: bool = False
    has_event_id: bool = False
    lookups: Mapping[str, FieldLookup] = field(default_factory=dict)
    expression_fields: frozenset[str] = frozenset()
    max_null_shares: Mapping[str, float] = field(default_factory=dict)

    @property
    def kind(self) -> str:
        return "stream" if self.is_stream else "view"

    def refuse_view_of_stream(self) -> None:
        if self.fed_by is not None:
            raise InvalidArgument(
                f"view {self.name} gets its events from stream {self.fed_by}; write them to {self.fed_by}, or"
                f" load a period of {self.fed_by}",
                argument="view",
            )

    def refuse_expression_fields(self, columns: Iterable[str]) -> None:
        for name in self.expression_fields.intersection(columns):
            raise InvalidArgument(
                f"stream {self.name} computes the field {name} with an expression; leave that column out",
                argument=name,
            )

    @staticmethod
    def entity_of(view: str) -> str | None:
        """Returns the name of the entity in the definition of a view."""
        return json.loads(view).get("entity")

    @classmethod
    def from_definitions(cls, name: str, view: str, entity: str | None) -> ViewSchema:
        """Reads the definitions as the registry returns them."""

        def types(items: list[dict[str, str]]) -> dict[str, FeatureType]:
            return {item["name"]: FeatureType.parse(item["type"]) for item in items}

        def find_finite(items: list[dict[str, Any]]) -> frozenset[str]:
            return frozenset(item["name"] for item in items if item.get("checks", {}).get("finite"))

        defined = json.loads(view).get("fields", [])
        if fields := [item for item in defined if "expression" not in item]:
            return cls(
                name,
                {},
                types(fields),
                set(),
                takes_events=True,
                is_stream=True,
                finite=find_finite(fields),
                has_event_id=bool(json.loads(view).get("event_id")),
                lookups={
                    item["name"]: FieldLookup(item["lookup"], item.get("keys", {}))
                    for item in fields
                    if "lookup" in item
                },
                expression_fields=frozenset(item["name"] for item in defined if "expression" in item),
            )
        keys = types(json.loads(entity)["keys"]) if entity else {}
        if stream := json.loads(view).get("stream"):
            return cls(name, keys, {}, set(), takes_events=True, fed_by=stream)
        events = json.loads(view).get("events")
        features = json.loads(view)["features"] if events is None else events.get("fields", [])
        active_names = []
        for item in list(features):
            former = item.get("renamed_from", [])
            former = [former] if isinstance(former, str) else former
            features += [item | {"name": old} for old in former]
            if not item.get("deprecated"):
                active_names.append((item["name"], *former))
        version = json.loads(view).get("version", 1)
        combined = {item["name"] for item in features if item.get("combine") not in (None, "latest")}
        max_late = json.loads(view).get("max_late")
        return cls(
            name,
            keys,
            types(features),
            combined,
            version,
            max_late,
            tuple(active_names),
            takes_events=events is not None,
            finite=find_finite(features),
            max_null_shares={
                item["name"]: item["checks"]["max_null_share"]
                for item in features
                if "max_null_share" in item.get("checks", {})
            },
            is_ordered_by_write=json.loads(view).get("order_by") == "write_time",
        )


def wrong_type(argument: str, expected: object, found: str, advice: str = "") -> InvalidArgument:
    return InvalidArgument(
        f"{argument} has type {expected}, but {found}{advice and '; ' + advice}",
        reason="WRONG_TYPE",
        argument=argument,
    )


def encode_column(
    name: str, column: TableColumn, feature: FeatureType, zone: ZoneInfo | None, *, skip_nulls: bool = False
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
        elements, ends = _flatten(name, column.values, nulls, feature)
        if feature.is_list:
            encoded.ends.extend(ends.tolist())
        row_ends = ends if feature.is_list else np.arange(1, len(ends) + 1) * feature.dimension
        with renumber_rows(lambda element: int(np.searchsorted(row_ends, element, side="right"))):
            _fill(encoded, name, elements, feature, zone)
    else:
        _fill(encoded, name, column.with_nulls(nulls), feature, zone)
    if nulls is not None:
        cells = np.where(nulls, 0 if skip_nulls else 2, 1).astype(np.uint8)
        if column.absent is not None:
            cells[column.absent] = 0
        encoded.cells = cells.tobytes()
    return encoded


def is_rounded(name: str, column: TableColumn, feature: FeatureType) -> bool:
    """Whether `encode_column` rounds a value in a way that a gateway cannot notice.

    A gateway accepts float32 for a feature that has become float64. It refuses all other outdated floats.
    """
    if feature != FeatureType("float32") or np.can_cast(column.values.dtype, np.float32):
        return False
    numbers = to_numbers(name, column.values, column.nulls, feature)
    return not np.array_equal(numbers.astype(np.float32), numbers, equal_nan=True)


def find_nulls(column: TableColumn, feature: FeatureType) -> Mask | None:
    """Returns where a column has no value of the feature's type.

    Libraries without nullable types write NaN for a missing integer, string or list. For floats, NaN
    is a value, unless the column has marked it as null.
    """
    is_number = feature.element.startswith("float") and not feature.is_list and not feature.dimension
    return column.nulls if is_number else with_nan_as_null(column).nulls


def _fill(
    encoded: messages.Column, name: str, column: TableColumn, feature: FeatureType, zone: ZoneInfo | None
) -> None:
    if feature.element in ("string", "bytes"):
        items = to_text(name, column.values, column.nulls, feature)
        _extend(encoded.strings if feature.element == "string" else encoded.blobs, items, name)
        return
    field, dtype = PACKED_FIELDS[feature.element]
    packed = to_fixed_width(name, column, feature, zone).astype(dtype, copy=False).tobytes()
    if field == "raw":
        encoded.raw = packed
    elif packed:
        getattr(encoded, field).append(packed)


def _extend(field: Any, items: list[Any], name: str) -> None:
    try:
        field.extend(items)
    except ValueError as error:
        raise InvalidArgument(
            f"{name} contains a string that is not valid Unicode; read the data with the correct encoding",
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
        if isinstance(item, UUID):
            items[row] = str(item) if kind is str else item.bytes
        elif kind is bytes and isinstance(item, (bytearray, memoryview)):
            items[row] = bytes(item)
        elif not isinstance(item, kind):
            advice = "convert the column with astype(str)" if kind is str else "encode it to bytes"
            raise wrong_type(name, feature, f"row {row} is {describe(item)}", advice)
    return items


def to_fixed_width(
    name: str, column: TableColumn, feature: FeatureType, zone: ZoneInfo | None
) -> npt.NDArray[Any]:
    """Returns numbers, booleans or timestamps in microseconds; a null is 0."""
    if feature.element == "timestamp":
        return _to_micros(name, column, feature, zone)
    return to_numbers(name, column.values, column.nulls, feature)


def to_numbers(
    name: str, values: npt.NDArray[Any], nulls: Mask | None, feature: FeatureType
) -> npt.NDArray[Any]:
    """Returns numbers or booleans; a null is 0."""
    if values.dtype.kind == "O":
        values = _convert_objects(name, values, nulls, feature)
    elif nulls is not None and values.dtype.kind in "biuf":
        values = np.where(nulls, values.dtype.type(0), values)
    if values.dtype.kind not in "biuf":
        raise wrong_type(name, feature, f"the column has type {values.dtype}", "give numbers")
    if feature.element.startswith("float"):
        _check_floats(name, values, feature)
        return values
    _check_integers(name, values, feature)
    return values.astype(np.bool_ if feature.element == "bool" else np.int64)


def _convert_objects(
    name: str, values: npt.NDArray[Any], nulls: Mask | None, feature: FeatureType
) -> npt.NDArray[Any]:
    """Converts objects one by one, since numpy would convert a mix of types to floats."""
    items = (values if nulls is None else np.where(nulls, 0, values)).tolist()
    kinds = set(map(type, items))
    # For numpy, a duration is an integer.
    wrong = {kind for kind in kinds if not issubclass(kind, NUMBER_TYPES) or kind is np.timedelta64}
    if wrong:
        row = next(row for row, item in enumerate(items) if type(item) in wrong)
        raise wrong_type(name, feature, f"row {row} is {describe(items[row])}", "give numbers")
    if feature.element.startswith("float"):
        floats = [
            item if type(item) is float else _to_float(name, row, item, feature)
            for row, item in enumerate(items)
        ]
        return np.array(floats, np.float64)
    integers = [_to_integer(item) for item in items]
    if None in integers:
        raise _wrong_integer(name, values, integers.index(None), feature)
    return np.array(integers, np.int64)


def _to_float(name: str, row: int, number: Any, feature: FeatureType) -> float:
    try:
        result = float(number)
    except OverflowError:
        result = math.inf
    if math.isinf(result) and number != result:
        raise _too_large(name, row, describe(number), feature)
    return result


def _to_integer(number: Any) -> int | None:
    """Returns the int64 that a number is, or None if it is no such integer for certain."""
    if isinstance(number, (float, np.floating)):
        if not abs(number) < exact_limit(np.asarray(number).dtype):
            return None
    elif isinstance(number, Decimal) and not number.is_finite():
        return None
    integer = int(number)
    return integer if integer == number and -(2**63) <= integer < 2**63 else None


def exact_limit(dtype: np.dtype[Any]) -> int:
    """Returns the size from which a float may have been another integer before."""
    return 2 ** (np.finfo(dtype).nmant + 1)


def _too_large(name: str, row: int, number: str, feature: FeatureType) -> InvalidArgument:
    advice = "scale the values, or use a feature with larger floats"
    return wrong_type(name, feature, f"{number} is too large for it in row {row}", advice)


def _check_floats(name: str, values: npt.NDArray[Any], feature: FeatureType) -> None:
    """Refuses numbers that would become infinite in the type of the feature."""
    if np.can_cast(values.dtype, feature.element):
        return
    with np.errstate(over="ignore"):
        is_wrong = np.isinf(values.astype(feature.element)) & np.isfinite(values)
    if is_wrong.any():
        raise _too_large(name, int(np.argmax(is_wrong)), str(values[is_wrong][0]), feature)


def _integer_range(feature: FeatureType) -> tuple[int, int]:
    if feature.element == "bool":
        return 0, 1
    limits = np.iinfo(feature.element)
    return int(limits.min), int(limits.max)


def _check_integers(name: str, values: npt.NDArray[Any], feature: FeatureType) -> None:
    """Refuses numbers that the integer type of the feature would change."""
    low, high = _integer_range(feature)
    if values.dtype.kind == "f":
        # The limits of the integers may not fit into narrower floats.
        floats = values.astype(np.promote_types(values.dtype, np.float64), copy=False)
        is_wrong = (floats < low) | (floats > high) | (floats != np.trunc(floats))
        is_wrong |= np.abs(floats) >= exact_limit(values.dtype)
    else:
        is_wrong = (values < low) | (values > high)
    if is_wrong.any():
        raise _wrong_integer(name, values, int(np.argmax(is_wrong)), feature)


def _wrong_integer(name: str, values: npt.NDArray[Any], row: int, feature: FeatureType) -> InvalidArgument:
    low, high = _integer_range(feature)
    advice = f"give integers from {low} to {high}"
    if isinstance(values[row], (float, np.floating)):
        advice += ', for example with the pandas type "Int64", which keeps missing values exact'
    return wrong_type(name, feature, f"row {row} is {values[row]}", advice)


def _to_micros(
    name: str, column: TableColumn, feature: FeatureType, zone: ZoneInfo | None
) -> npt.NDArray[np.int64]:
    """Converts times. Those without a zone of their own are in `zone`."""
    values, nulls = column.values, column.nulls
    is_local = np.zeros(len(values), np.bool_)
    if values.dtype.kind == "M":
        micros = values.astype("datetime64[us]").astype(np.int64)
        is_local[:] = column.zone is None and not is_date_type(values.dtype)
        if nulls is not None:
            micros[nulls], is_local[nulls] = 0, False
    else:
        micros = np.zeros(len(values), np.int64)
        for row, value in enumerate(values.tolist()):
            if nulls is not None and nulls[row]:
                continue
            if not isinstance(value, TIME_TYPES):
                advice = "give datetimes, for example with pandas.to_datetime(column, unit=..., utc=True)"
                raise wrong_type(name, feature, f"row {row} is {describe(value)}", advice)
            micros[row], is_local[row] = _count_micros(value)
    if is_local.any():
        micros[is_local] = to_utc(name, micros[is_local], zone, np.flatnonzero(is_local))
    return micros


def _count_micros(value: date | np.datetime64) -> tuple[int, bool]:
    """Returns the microseconds since 1970, and whether they are local. A date means midnight UTC."""
    if isinstance(value, np.datetime64):
        return int(value.astype("datetime64[us]").astype(np.int64)), not is_date_type(value.dtype)
    if not isinstance(value, datetime):
        return (value - LOCAL_EPOCH.date()) // MICROSECOND, False
    is_local = value.utcoffset() is None
    return (value - (LOCAL_EPOCH if is_local else EPOCH)) // MICROSECOND, is_local


def parse_json_value(value: Any, element: str) -> object:
    """Converts a value from its form in HTTP responses. Timestamps become microseconds."""
    if isinstance(value, list):
        return [parse_json_value(item, element) for item in value]
    if element == "timestamp":
        return parse_micros(value)
    if element == "bytes":
        return base64.b64decode(value)
    return float(value) if element.startswith("float") else value


def datetime_to_micros(argument: str, value: date | np.datetime64, zone: ZoneInfo | None) -> int:
    """Returns the microseconds since 1970 of one time. A time without a zone of its own is in `zone`."""
    # pandas.NaT is a datetime.
    if value != value:
        raise InvalidArgument("the time is NaT; give a datetime that is not missing", argument=argument)
    micros, is_local = _count_micros(value)
    return int(to_utc(argument, np.array([micros]), zone, None)[0]) if is_local else micros


def parse_micros(text: str) -> int:
    """Reads a time in UTC that `format_micros` or the server has written."""
    return int(np.datetime64(text.removesuffix("Z"), "us").astype(np.int64))


def format_micros(micros: int) -> str:
    return f"{np.datetime64(micros, 'us')}Z"


def split_time_unit(column: str, argument: str) -> tuple[str, str | None]:
    """Splits "ts:ms" into the name of a column and the unit of its integers."""
    require_type(argument, column, str, "give the name of a column")
    name, _, unit = column.partition(":")
    if unit and unit not in (*MICROS_PER_UNIT, "ns"):
        message = f"{argument}={column!r} has an unknown unit; use s, ms, us or ns"
        raise InvalidArgument(message, argument=argument)
    return name, unit or None


def read_times(
    name: str, column: TableColumn, unit: str | None, argument: str, zone: ZoneInfo | None
) -> npt.NDArray[np.int64]:
    """Returns the microseconds since 1970 of a column that has a time in each row."""
    for mask in (column.nulls, column.absent):
        if mask is not None and mask.any():
            missing = argument.replace("_", " ")
            raise InvalidArgument(f"column {name!r} has no {missing} in row {np.argmax(mask)}", argument=name)
    if unit is None:
        if column.values.dtype.kind in "iuf" and len(column.values):
            raise InvalidArgument(
                f"column {name!r} contains numbers, so its time unit must be given; use"
                f' {argument}="{name}:ms" (s, ms, us or ns)',
                reason="WRONG_TYPE",
                argument=argument,
            )
        return _to_micros(name, column, FeatureType("timestamp"), zone)
    if column.values.dtype.kind == "f" and (column.values != np.trunc(column.values)).any():
        advice = f'convert it, for example with pandas.to_datetime(column, unit="{unit}", utc=True)'
        raise wrong_type(name, "timestamp", "its numbers have fractions", advice)
    numbers = to_numbers(name, column.values, None, FeatureType("int64"))
    # An overflow would give an arbitrary time, which Atoll may accept.
    if unit != "ns" and (np.abs(numbers) > (2**63 - 1) // MICROS_PER_UNIT[unit]).any():
        raise InvalidArgument(
            f"column {name!r} has numbers that are too large for the unit {unit}; name a smaller unit"
            " (ms, us or ns)",
            argument=argument,
        )
    return numbers // 1000 if unit == "ns" else numbers * MICROS_PER_UNIT[unit]


def _flatten(
    name: str, values: npt.NDArray[Any], nulls: Mask | None, feature: FeatureType
) -> tuple[TableColumn, npt.NDArray[Any]]:
    """Returns the elements of all lists, and the end of each list. A null vector has zeros."""
    is_present = np.ones(len(values), np.bool_) if nulls is None else ~nulls
    if values.ndim == 2:
        lengths = np.full(len(values), values.shape[1])
        elements = read_column(values.reshape(-1), name)
    else:
        rows = [
            _read_list(name, row, item, feature) if is_list else ()
            for row, (item, is_list) in enumerate(zip(values.tolist(), is_present.tolist()))
        ]
        lengths = np.fromiter(map(len, rows), np.int64, len(rows))
        elements = _concatenate(name, rows)
    ends = np.cumsum(lengths)
    if elements.nulls is not None:
        row = int(np.searchsorted(ends, np.argmax(elements.nulls), side="right"))
        advice = "elements cannot be null, so remove or fill it, or give None for the whole row"
        raise wrong_type(name, feature, f"row {row} has a missing element", advice)
    if not feature.dimension:
        return elements, ends
    is_wrong = is_present & (lengths != feature.dimension)
    if is_wrong.any():
        row = int(np.argmax(is_wrong))
        raise wrong_type(
            name,
            feature,
            f"row {row} has {format_count(int(lengths[row]), 'element')}",
            f"give {feature.dimension}",
        )
    if nulls is None:
        return elements, ends
    flat = np.zeros(len(values) * feature.dimension, elements.values.dtype)
    flat[np.repeat(is_present, feature.dimension)] = elements.values
    return TableColumn(flat), ends


def _read_list(name: str, row: int, item: Any, feature: FeatureType) -> Any:
    """Returns the list of one row as a list, a tuple or a flat array."""
    if isinstance(item, (list, tuple)) or (isinstance(item, np.ndarray) and item.ndim == 1):
        return item
    if library_of(item) is None or is_scalar(item):
        raise wrong_type(name, feature, f"row {row} is {describe(item)}", "give lists or flat arrays")
    column = read_column(item, name)
    values = column.values
    if column.zone is not None:
        # An array cannot say that its times are in UTC.
        micros = _to_micros(name, column, feature, None).tolist()
        values = np.array([EPOCH + time * MICROSECOND for time in micros], object)
    return values if column.nulls is None else np.ma.array(values, mask=column.nulls)


def _concatenate(name: str, rows: list[Any]) -> TableColumn:
    rows = [item for item in rows if len(item)]
    # numpy would drop masks, and convert arrays of different types to one that may not be exact.
    if all(type(item) is np.ndarray and item.ndim == 1 for item in rows):
        if len({item.dtype for item in rows}) == 1:
            return read_column(np.concatenate(rows), name)
    return from_objects(list(itertools.chain.from_iterable(rows)))


def encode_key(
    name: str,
    column: TableColumn,
    argument: str,
    key_type: FeatureType,
    zone: ZoneInfo | None,
    *,
    allow_nulls: bool = False,
) -> messages.KeyColumn:
    """Encodes the values of one join key, or of a request feature.

    Raises:
        InvalidArgument: A value is missing or has another type than the others.
    """
    values = column.values
    if values.ndim != 1:
        raise InvalidArgument(
            f"{argument} has {values.ndim} dimensions; give one value for each row", argument=name
        )
    nulls = with_nan_as_null(column).nulls
    for mask in (None if allow_nulls else nulls, column.absent):
        if mask is not None and mask.any():
            row = int(np.argmax(mask))
            raise InvalidArgument(
                f"{argument} has no value in row {row}; each row needs all join keys",
                reason="MISSING_KEY",
                argument=name,
            )
    encoded = messages.KeyColumn(name=name, nulls=None if nulls is None else nulls.tobytes())
    if nulls is not None and nulls.all():
        return encoded
    if key_type.element == "string":
        _extend(encoded.strings, to_text(argument, values, nulls, key_type), argument)
    elif key_type.element == "bytes":
        encoded.blobs.extend(to_text(argument, values, nulls, key_type))
    elif len(values):
        numbers = to_fixed_width(argument, column.with_nulls(nulls), key_type, zone)
        if key_type.element == "float64":
            encoded.floats.append(numbers.astype("<f8", copy=False).tobytes())
        else:
            encoded.ints.append(numbers.astype("<i8", copy=False).tobytes())
            encoded.is_timestamp = key_type.element == "timestamp"
    return encoded


def encode_vectors(name: str, column: TableColumn, argument: str, feature: FeatureType) -> messages.KeyColumn:
    """Encodes a request feature that is a vector. The gateway rounds the elements to the feature's type."""
    if column.absent is not None:
        message = f"{argument} has no value in row {np.argmax(column.absent)}; give None if it is not known"
        raise InvalidArgument(message, reason="MISSING_KEY", argument=name)
    values = column.values
    nulls = find_nulls(column, feature)
    if values.dtype.kind != "f" or values.shape[1:] != (feature.dimension,):
        elements, _ = _flatten(argument, values, nulls, feature)
        with renumber_rows(lambda element: element // feature.dimension):
            values = to_numbers(argument, elements.values, None, feature)
    return messages.KeyColumn(
        name=name,
        floats=[values.astype("<f8", copy=False).tobytes()],
        dimension=feature.dimension,
        nulls=None if nulls is None else nulls.tobytes(),
    )


def infer_key_type(column: TableColumn) -> str:
    """Returns the type of a join key whose definition is not known."""
    values = column.values
    if values.dtype.kind == "O" and (nulls := with_nan_as_null(column).nulls) is not None:
        values = values[~nulls]
    if values.dtype.kind == "M":
        return "timestamp"
    if values.dtype.kind == "O" and len(values):
        kinds = [(str, "string"), ((bytes, bytearray, memoryview), "bytes"), (TIME_TYPES, "timestamp")]
        return next((name for kind, name in kinds if isinstance(values[0], kind)), "int64")
    return "int64"
