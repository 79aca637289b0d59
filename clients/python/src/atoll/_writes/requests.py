"""Checks the columns of a table against a schema, and encodes the table as requests."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from datetime import date
from typing import Any, Literal
from zoneinfo import ZoneInfo

import numpy as np

from .. import _messages as messages
from .._data.features import (
    TIME_TYPES,
    FeatureType,
    ViewSchema,
    datetime_to_micros,
    encode_column,
    encode_key,
    is_rounded,
    read_times,
    split_time_unit,
    to_numbers,
    wrong_type,
)
from .._data.tables import Table, TableColumn, is_scalar, with_nan_as_value
from ..errors import InvalidArgument, renumber_rows, require_type
from .backfill import BackfillRun

Ack = Literal["region", "one_other", "all"]
Nulls = Literal["value", "skip"]

# The server's limit for one write.
WRITE_ROWS = 10_000

# The server accepts 64 MiB. Smaller requests use less memory on both sides and are as fast.
WRITE_BYTES = 8 * 1024 * 1024


@dataclass(frozen=True)
class WriteOptions:
    """How rows are written; see `Client.write`."""

    event_time: str | date | None = None
    ack: Ack = "region"
    nulls: Nulls = "value"
    consistency_token: bytes | None = None
    value_region: str | None = None
    is_streamed: bool = False
    is_bulk: bool = False
    backfill: BackfillRun | None = None
    # The column that says when each row of a backfill, or each event of a load, became known.
    known_time: str | None = None
    # Whether rejected rows fail the call, which the caller may then repeat.
    fails_on_rejected: bool = False


def to_table_data(data: object, schema: ViewSchema) -> object:
    """Returns a table. One row can be a plain dict, which becomes a list of one row."""
    if not isinstance(data, Mapping):
        return data
    if schema.takes_events and not schema.keys:
        return [data] if all(map(is_scalar, data.values())) else data
    # A view without an entity has only one row, whose lists are values.
    return (
        [data] if not schema.keys or any(is_scalar(data[key]) for key in schema.keys if key in data) else data
    )


def _split_event_time(options: WriteOptions) -> tuple[str, str | None]:
    """Returns the column of the event times, and the unit of its integers."""
    if options.event_time is None or isinstance(options.event_time, TIME_TYPES):
        return "event_time", None
    advice = "give the name of a column, or a datetime for all rows"
    require_type("event_time", options.event_time, str, advice)
    return split_time_unit(options.event_time, "event_time")


def _unknown_columns(table: Table, schema: ViewSchema, options: WriteOptions) -> list[str]:
    time_column, _ = _split_event_time(options)
    known = {*schema.keys, *schema.features, time_column}
    if options.known_time is not None:
        known.add(split_time_unit(options.known_time, "known_time")[0])
    if options.backfill is not None and options.backfill.deleted is not None:
        known.add(options.backfill.deleted)
    return [name for name in table.columns if name not in known]


def check_keys(table: Table, schema: ViewSchema) -> None:
    missing = [key for key in schema.keys if key not in table.columns]
    if missing:
        raise InvalidArgument(
            f"the data has no column {missing[0]!r}, which is a join key of view {schema.name}; its columns"
            f" are {', '.join(table.columns) or 'none'}. Add the column, or use reset_index() if it is the"
            " index of a DataFrame",
            reason="MISSING_KEY",
            argument=missing[0],
        )


def check_columns(table: Table, schema: ViewSchema, options: WriteOptions) -> None:
    check_keys(table, schema)
    schema.refuse_expression_fields(table.columns)
    unknown = _unknown_columns(table, schema, options)
    if unknown:
        advice = "Remove or rename the column, or name it as event_time"
        if schema.version > 1 and "@" not in schema.name:
            advice += (
                f". Without a version, the view's name refers to version {schema.version}; to select"
                f" another version, write for example {schema.name}@1"
            )
        owner = "stream" if schema.is_stream else "view"
        kind = "event field" if schema.takes_events else "feature"
        raise InvalidArgument(
            f"{owner} {schema.name} has no {kind} {unknown[0]!r}; it has {', '.join(schema.features)}."
            f" {advice}",
            reason="UNKNOWN_FEATURE",
            argument=unknown[0],
        )
    absent = [names[0] for names in schema.active_names if table.columns.keys().isdisjoint(names)]
    if absent and "#" in schema.name:
        raise InvalidArgument(
            f"the data has no column {absent[0]!r}, so the replacement would remove all its values; add the"
            " column, or deprecate the feature",
            argument=absent[0],
        )
    time_column, _ = _split_event_time(options)
    if isinstance(options.event_time, str) and time_column not in table.columns:
        raise InvalidArgument(
            f"the data has no column {time_column!r} for the event time; its columns are"
            f" {', '.join(table.columns)}",
            argument="event_time",
        )
    if options.nulls not in ("value", "skip"):
        raise InvalidArgument(f'nulls is {options.nulls!r}; use "value" or "skip"', argument="nulls")


def has_rounded_values(table: Table, schema: ViewSchema) -> bool:
    return any(
        is_rounded(name, column, schema.features[name])
        for name, column in table.columns.items()
        if name in schema.features
    )


def encode_keys(table: Table, schema: ViewSchema, zone: ZoneInfo | None) -> list[messages.KeyColumn]:
    return [encode_key(key, table.columns[key], key, kind, zone) for key, kind in schema.keys.items()]


def parse_ack(ack: Ack) -> Any:
    values = {"region": 0, "one_other": 1, "all": 2}
    if ack not in values:
        raise InvalidArgument(f'ack is {ack!r}; use "region", "one_other" or "all"', argument="ack")
    return values[ack]


def encode_table(
    project: str, schema: ViewSchema, table: Table, options: WriteOptions, zone: ZoneInfo | None
) -> dict[int, messages.WriteRequest]:
    """Returns the requests that write a table, by the index of their first row."""
    requests: dict[int, messages.WriteRequest] = {}
    for start in range(0, table.row_count, WRITE_ROWS):
        requests |= _new_write_requests(
            project, schema, table.slice(start, start + WRITE_ROWS), start, options, zone
        )
    return requests


def _new_write_requests(
    project: str, schema: ViewSchema, table: Table, start: int, options: WriteOptions, zone: ZoneInfo | None
) -> dict[int, messages.WriteRequest]:
    """Returns requests of limited size, by the index of their first row. That of `table` is `start`."""
    with renumber_rows(lambda row: start + row):
        request = _new_write_request(project, schema, table, options, zone)
    if request.ByteSize() <= WRITE_BYTES or table.row_count == 1:
        return {start: request}
    half = table.row_count // 2
    first = _new_write_requests(project, schema, table.slice(0, half), start, options, zone)
    return first | _new_write_requests(
        project, schema, table.slice(half, table.row_count), start + half, options, zone
    )


def _new_write_request(
    project: str, schema: ViewSchema, table: Table, options: WriteOptions, zone: ZoneInfo | None
) -> messages.WriteRequest:
    features = []
    for name, column in table.columns.items():
        if name in schema.features:
            # pandas has one NaN for a missing number and for 0/0, which the check `finite` must catch.
            values = with_nan_as_value(column) if name in schema.finite else column
            kind = schema.features[name]
            features.append(encode_column(name, values, kind, zone, skip_nulls=options.nulls == "skip"))
    rows = messages.ViewRows(
        view=schema.name,
        keys=encode_keys(table, schema, zone),
        features=features,
        event_times_us=_encode_event_times(table, options, zone),
    )
    if options.known_time is not None:
        rows.features.append(_encode_known_times(table, options.known_time, zone))
    backfill = None
    if (run := options.backfill) is not None:
        deleted_rows = [] if run.deleted is None else _find_deleted_rows(table, run.deleted)
        backfill = messages.Backfill(known_after_us=run.known_after_us, deleted_rows=deleted_rows)
    return messages.WriteRequest(
        project=project,
        writes=[rows],
        ack=parse_ack(options.ack),
        token=options.consistency_token,
        value_region=options.value_region,
        backfill=backfill,
    )


def _find_deleted_rows(table: Table, name: str) -> list[int]:
    if name not in table.columns:
        message = f"the data has no column {name!r} for deletions; its columns are {', '.join(table.columns)}"
        raise InvalidArgument(message, argument="deleted")
    column = table.columns[name]
    if column.nulls is not None:
        raise wrong_type(name, "bool", f"row {np.argmax(column.nulls)} is null", "give True or False")
    return np.flatnonzero(to_numbers(name, column.values, None, FeatureType("bool"))).tolist()


def _encode_event_times(table: Table, options: WriteOptions, zone: ZoneInfo | None) -> list[bytes]:
    if isinstance(options.event_time, TIME_TYPES):
        return [datetime_to_micros("event_time", options.event_time, zone).to_bytes(8, "little", signed=True)]
    name, unit = _split_event_time(options)
    column = table.columns.get(name)
    if column is None:
        return []
    return [read_times(name, column, unit, "event_time", zone).astype("<i8", copy=False).tobytes()]


def _encode_known_times(table: Table, known_time: str, zone: ZoneInfo | None) -> messages.Column:
    name, unit = split_time_unit(known_time, "known_time")
    if name not in table.columns:
        message = (
            f"the data has no column {name!r} for the known time; its columns are {', '.join(table.columns)}"
        )
        raise InvalidArgument(message, argument="known_time")
    times = read_times(name, table.columns[name], unit, "known_time", zone).view("datetime64[us]")
    return encode_column("_known_time", TableColumn(times, zone="UTC"), FeatureType("timestamp"), zone)
