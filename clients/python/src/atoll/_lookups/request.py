"""Encodes the request of a lookup.

A model server repeats one lookup with other keys. The fields of a protobuf message can be encoded
separately and then joined. So all fields but the keys are checked and encoded only once.
"""

from __future__ import annotations

import struct
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from datetime import timedelta
from functools import lru_cache
from typing import Any, Literal, NamedTuple
from zoneinfo import ZoneInfo

import numpy as np

from .. import _messages as messages
from .._data.durations import parse_seconds
from .._data.features import FeatureColumn, FeatureType, encode_key, encode_vectors, infer_key_type
from .._data.tables import TableColumn, from_objects, is_scalar, read_table
from ..errors import InvalidArgument, require_type

Matrix = Literal["float32", "float64"]
OnStale = Literal["fail", "serve"]
OnUnavailable = Literal["fail", "serve"]

# The numbers of `MatrixType`.
MATRIX_TYPES = {None: 0, "float32": 1, "float64": 2}

# The number of different lookups, and of key columns, whose encoded fields are remembered.
CACHED_FIELDS = 512


class UnencodedValues(NamedTuple):
    """An entry of `shared` or a column of `rows` that is sent only if the service takes it as a vector."""

    name: str
    column: TableColumn
    is_shared: bool


class LookupRequest(NamedTuple):
    """An encoded request, and what is needed to read its response.

    Attributes:
        omitted: The columns that cannot be join keys, each with the error to raise if the lookup needs it
            as one. Of these only floats are sent, because they may be request features.
        unencoded: The values that `with_vectors` has yet to encode or to leave out.
        lacks_rows: Whether all columns of `rows` are in `unencoded`.
    """

    encoded: bytes
    row_count: int
    matrix: Matrix | None
    omitted: dict[str, InvalidArgument]
    service: str | None = None
    unencoded: Sequence[UnencodedValues] = ()
    lacks_rows: bool = False

    def with_vectors(self, request_types: Mapping[str, FeatureType]) -> LookupRequest:
        """Adds the vectors that the service takes. Other embeddings in a frame of candidates are not sent."""
        added = messages.LookupRequest()
        for name, column, is_shared in self.unencoded:
            if name in request_types and request_types[name].dimension:
                field = "shared" if is_shared else "rows"
                getattr(added, field).append(
                    encode_vectors(name, column, f"{field}[{name!r}]", request_types[name])
                )
            elif is_shared:
                raise InvalidArgument(
                    f"shared[{name!r}] has several values; give one, or use rows={{{name!r}: […]}}",
                    argument=name,
                )
        if self.lacks_rows and not added.rows:
            raise next(self.omitted[values.name] for values in self.unencoded if not values.is_shared)
        return self._replace(encoded=self.encoded + added.SerializeToString(), unencoded=(), lacks_rows=False)

    def decode_keys(self) -> dict[str, FeatureColumn]:
        """Returns each key that was sent, with one value for each row."""
        request = messages.LookupRequest.FromString(self.encoded)
        keys = {}
        for column in [*request.shared, *request.rows]:
            if column.floats:
                continue
            if column.strings or column.blobs:
                kind = "string" if column.strings else "bytes"
                values = np.fromiter(column.strings or column.blobs, object)
            else:
                kind = "timestamp" if column.is_timestamp else "int64"
                values = np.frombuffer(b"".join(column.ints), "<i8" if kind == "int64" else "datetime64[us]")
            nulls = np.resize(np.frombuffer(column.nulls, np.bool_), self.row_count) if column.nulls else None
            keys[column.name] = FeatureColumn(
                column.name, FeatureType(kind), np.resize(values, self.row_count), nulls, False
            )
        return keys


def new_lookup_request(
    project: str,
    service: str | None,
    *,
    features: Sequence[str] | None,
    shared: Mapping[str, object] | None,
    rows: object,
    max_staleness: str | float | timedelta | None,
    on_stale: OnStale,
    on_unavailable: OnUnavailable,
    consistency_token: bytes | None,
    defaults: bool,
    event_times: bool,
    matrix: Matrix | None,
    request_id: str | None,
    zone: ZoneInfo | None,
) -> LookupRequest:
    """Builds the request of a lookup.

    Raises:
        InvalidArgument: An argument has the wrong form.
    """
    if type(features) is list:
        features = tuple(features)
    options = (
        project,
        service,
        features,
        max_staleness,
        on_stale,
        on_unavailable,
        defaults,
        event_times,
        matrix,
    )
    # Another collection may change while its hash stays the same.
    encode = _encode_repeated_options if features is None or type(features) is tuple else _encode_options
    try:
        encoded = encode(*options)
    except TypeError:
        # An argument has no hash, so it cannot be remembered.
        encoded = _encode_options(*options)
    if consistency_token is not None:
        check_token(consistency_token)
        encoded += messages.LookupRequest(token=consistency_token).SerializeToString()
    if request_id is not None:
        require_type("request_id", request_id, str, "convert it with str()")
        if not request_id:
            raise InvalidArgument(
                "request_id is empty; pass None for a lookup without one", argument="request_id"
            )
        encoded += messages.LookupRequest(request_id=request_id).SerializeToString()
    if shared is not None and type(shared) is not dict:
        require_type("shared", shared, Mapping, 'give a dict, such as {"customer_id": 17850}')
    omitted: dict[str, InvalidArgument] = {}
    unencoded: list[UnencodedValues] = []
    if shared:
        for name, value in shared.items():
            encoded += _encode_shared(name, value, zone, omitted, unencoded)
    # Without rows there is still the shared entity, whose features are one row for a model.
    plain = (b"", 1) if rows is None else _encode_plain_rows(rows)
    keys, row_count = plain or _encode_table(rows, shared or (), zone, omitted, unencoded)
    lacks_rows = not keys and any(not values.is_shared for values in unencoded)
    return LookupRequest(encoded + keys, row_count, matrix, omitted, service, unencoded, lacks_rows)


def _encode_options(
    project: str,
    service: str | None,
    features: Sequence[str] | None,
    max_staleness: str | float | timedelta | None,
    on_stale: OnStale,
    on_unavailable: OnUnavailable,
    defaults: bool,
    event_times: bool,
    matrix: Matrix | None,
) -> bytes:
    if (service is None) == (features is None):
        raise InvalidArgument("give either the name of a feature service or features=[…]", argument="service")
    if service is not None:
        require_type("service", service, str, "give the name of a feature service, or features=[…]")
    if isinstance(features, str):
        raise InvalidArgument(
            f'features is a string; give a list, such as features=["{features}"]', argument="features"
        )
    if features is not None:
        require_type("features", features, Collection, 'give a list, such as ["view:feature"]')
    for feature in () if features is None else features:
        require_type("features", feature, str, 'give names, such as "view:feature"')
    for argument, choice in (("on_stale", on_stale), ("on_unavailable", on_unavailable)):
        if choice not in ("fail", "serve"):
            raise InvalidArgument(f'{argument} is {choice!r}; use "fail" or "serve"', argument=argument)
    if matrix not in (None, "float32", "float64"):
        raise InvalidArgument(f'matrix is {matrix!r}; use "float32" or "float64"', argument="matrix")
    request = messages.LookupRequest(
        project=project,
        service=service,
        features=None if features is None else messages.Features(names=features),
        on_stale=int(on_stale == "serve"),  # type: ignore[arg-type]
        on_unavailable=int(on_unavailable == "serve"),  # type: ignore[arg-type]
        event_times=bool(event_times),
        no_defaults=not defaults,
        exact_values=matrix is not None,
        matrix=MATRIX_TYPES[matrix],  # type: ignore[arg-type]
    )
    if max_staleness is not None:
        request.max_staleness_us = round(parse_seconds(max_staleness, "max_staleness") * 1e6)
    return request.SerializeToString()


_encode_repeated_options = lru_cache(CACHED_FIELDS)(_encode_options)


@lru_cache(CACHED_FIELDS)
def _encode_column_prefix(field: str, name: str, count: int) -> bytes:
    """Encodes a column of `count` integer keys in `field`, up to the integers, which are its end."""
    column = messages.KeyColumn(name=name, is_timestamp=False, ints=[bytes(8 * count)])
    request = messages.LookupRequest(**{field: [column]})  # type: ignore[arg-type]
    tag_and_length = request.SerializeToString()[: -column.ByteSize()]
    # Protobuf would put the flag after the integers, but it reads fields in any order.
    description = messages.KeyColumn(name=name, is_timestamp=False).SerializeToString()
    integers = messages.KeyColumn(ints=column.ints).SerializeToString()
    return tag_and_length + description + integers[: -8 * count]


def _encode_shared(
    name: str,
    value: object,
    zone: ZoneInfo | None,
    omitted: dict[str, InvalidArgument],
    unencoded: list[UnencodedValues],
) -> bytes:
    if type(value) is int and type(name) is str and -(2**63) <= value < 2**63:
        return _encode_column_prefix("shared", name, 1) + value.to_bytes(8, "little", signed=True)
    require_type("shared", name, str, "the names of join keys are strings")
    if type(value) is str:
        column = messages.KeyColumn(name=name, strings=[value])
    elif is_scalar(value):
        column = _encode_key(name, from_objects([value]), f"shared[{name!r}]", zone, omitted)
    else:
        is_floats = type(value) is np.ndarray and value.dtype.kind == "f"
        vector = TableColumn(np.asarray(value)[np.newaxis]) if is_floats else from_objects([value])
        unencoded.append(UnencodedValues(name, vector, is_shared=True))
        return b""
    return messages.LookupRequest(shared=[column]).SerializeToString()


def _encode_plain_rows(rows: object) -> tuple[bytes, int] | None:
    """Encodes the usual `rows`, a dict with lists of integers or of strings, without the cost of a table.

    Returns the field and the number of rows. Returns None in any other case, also if a key is invalid.
    """
    if type(rows) is not dict:
        return None
    fields: list[bytes] = []
    lengths: set[int] = set()
    for name, values in rows.items():
        field = _encode_plain_column(name, values)
        if field is None:
            return None
        fields.append(field)
        lengths.add(len(values))
    return (b"".join(fields), lengths.pop()) if len(lengths) == 1 else None


def _encode_plain_column(name: object, values: Any) -> bytes | None:
    if type(name) is not str:
        return None
    if type(values) is np.ndarray and values.ndim == 1 and values.dtype.str == "<i8" and len(values):
        return _encode_column_prefix("rows", name, len(values)) + values.tobytes()
    kinds = set(map(type, values)) if type(values) is list else None
    try:
        if kinds == {int}:
            count = len(values)
            return _encode_column_prefix("rows", name, count) + struct.pack(f"<{count}q", *values)
        if kinds == {str}:
            column = messages.KeyColumn(name=name, strings=values)
            return messages.LookupRequest(rows=[column]).SerializeToString()
    except struct.error, ValueError:
        pass
    return None


def _encode_table(
    rows: object,
    shared: Collection[str],
    zone: ZoneInfo | None,
    omitted: dict[str, InvalidArgument],
    unencoded: list[UnencodedValues],
) -> tuple[bytes, int]:
    """Encodes the columns that can be join keys or request features, and adds the others to `omitted`.

    A frame of candidates often has more columns, such as scores. Only the gateway knows which it needs.
    """
    table = read_table(rows, "rows")
    columns: list[messages.KeyColumn] = []
    for name, column in table.columns.items():
        try:
            columns.append(_encode_key(name, column, f"rows[{name!r}]", zone, omitted))
        except InvalidArgument as error:
            # The gateway would use the shared value for all rows.
            if name in shared:
                raise
            omitted[name] = error
            unencoded.append(UnencodedValues(name, column, is_shared=False))
    return messages.LookupRequest(rows=columns).SerializeToString(), table.row_count if table.columns else 1


def _encode_key(
    name: str, column: TableColumn, argument: str, zone: ZoneInfo | None, omitted: dict[str, InvalidArgument]
) -> messages.KeyColumn:
    """Encodes a key or a request feature."""
    element = infer_key_type(column)
    try:
        return encode_key(name, column, argument, FeatureType(element), zone, allow_nulls=True)
    except InvalidArgument as error:
        if element != "int64":
            raise
        with suppress(InvalidArgument):
            floats = encode_key(name, column, argument, FeatureType("float64"), zone, allow_nulls=True)
            omitted[name] = error
            return floats
        raise


def check_token(token: object) -> None:
    if token is not None:
        advice = (
            "give the `consistency_token` of an earlier result. Decode a token from HTTP or the command line"
            " with base64.b64decode"
        )
        require_type("consistency_token", token, bytes, advice)
