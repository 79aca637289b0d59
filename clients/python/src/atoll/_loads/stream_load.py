"""Replaces a period of a stream, for `Client.load` and Spark.

The events of a load count only once the load is completed, so a failure needs no cleanup.
"""

from __future__ import annotations

import logging
import re
import time
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from datetime import date, datetime, timedelta
from zoneinfo import ZoneInfo

import numpy as np
import numpy.typing as npt

from .. import _messages as messages
from .._data.durations import parse_seconds
from .._data.features import EPOCH, ViewSchema, datetime_to_micros, format_micros, read_times, split_time_unit
from .._data.tables import Table, read_table
from .._data.zones import DAY_MICROS, is_all_at_midnight
from .._display import format_count
from .._rpc.calls import Caller, Delivery, Method, Operation, Pause, new_request_id
from .._rpc.core import Core
from .._writes.operations import WRITE, read_rejected_row
from .._writes.requests import WRITE_ROWS, WriteOptions, encode_table
from .._writes.result import WriteResult
from .._writes.rule import ROW_FAULTS, describe_rejected_rows
from ..errors import (
    DeadlineExceeded,
    Error,
    InvalidArgument,
    Overloaded,
    RowsRejected,
    Unavailable,
    renumber_rows,
    require_type,
    warn,
)
from .completion import repeat_until_complete
from .loader import LoadResult
from .lookup_fields import PastValues

Period = tuple[str | date, str | date] | str

BEGIN_LOAD = Method("/atoll.v1.AdminService/BeginLoad", messages.BeginLoadResponse)
COMPLETE_LOAD = Method("/atoll.v1.AdminService/CompleteLoad", messages.CompleteLoadResponse)

# A long load must outlast a failover. The region remembers a request's id for ten minutes.
REPEAT_SECONDS = 120.0
REPEAT_PAUSE_SECONDS = 1.0

# How long the history may take to archive the events of a load.
COMPLETION_SECONDS = 3_600.0

HOUR_MICROS = 3_600_000_000

# In UTC, the midnight of a time zone is at one time of day in winter, and at another in summer.
MAX_MIDNIGHTS = 2


@dataclass
class SentPart:
    """The events that one attempt of one sender has written."""

    number: int
    events: int = 0
    is_all_at_midnight: bool = True
    # Only as many as are needed to tell times from dates.
    times_of_day: set[int] = field(default_factory=set)


@dataclass
class CopiedPeriod:
    """What a load has found in the events that it replaces by copies."""

    event_count: int = 0
    holes: list[messages.LoadHole] = field(default_factory=list)


class StreamLoad:
    """One load. It has no connection, so Spark can copy it to its executors after `begin`."""

    def __init__(
        self,
        project: str,
        schema: ViewSchema,
        *,
        event_time: str,
        timeout: float,
        period: Period | None = None,
        known_after: str | timedelta | None = None,
        allow_smaller: bool = False,
        zone: ZoneInfo | None = None,
        known_time: str | None = None,
        first_pass: str = "",
        is_synced: bool = False,
    ) -> None:
        require_type("allow_smaller", allow_smaller, bool, "give True or False")
        self._project = project
        self._schema = schema
        self._options = WriteOptions(event_time, known_time=known_time)
        self._time_column, self._time_unit = split_time_unit(event_time, "event_time")
        self._time_columns = [self._time_column]
        if known_time is not None:
            require_type("known_time", known_time, str, "give the name of a column")
            self._time_columns.append(split_time_unit(known_time, "known_time")[0])
            if known_after is not None:
                raise InvalidArgument(
                    "give either known_after or known_time, but not both", argument="known_time"
                )
        self._may_leak_days = known_after is None and known_time is None and not is_synced
        self._is_synced = is_synced
        self._first_pass = first_pass
        self._period = None if period is None else parse_period(period, zone)
        self._zone = zone
        self._known_after_us: int | None = None
        if known_after is not None:
            require_type("known_after", known_after, (str, timedelta), 'name its unit, such as "5s"')
            self._known_after_us = round(parse_seconds(known_after, "known_after") * 1e6)
        self._allow_smaller = allow_smaller
        self._timeout = timeout
        self.target = ""
        # All later calls go to the gateway that began the load, because a load must stay in one region.
        self._address = ""

    def check_columns(self, names: Sequence[str], *, fills_lookups: bool = False) -> None:
        kind = self._schema.kind
        owner = f"{kind} {self._schema.name}"
        self._schema.refuse_expression_fields(names)
        fields = [*self._schema.keys, *self._schema.features]
        if missing := [name for name in self._schema.keys if name not in names]:
            message = f"the data has no column {missing[0]!r}, which is a join key; add or rename one"
            raise InvalidArgument(message, reason="MISSING_KEY", argument=missing[0])
        for column, argument in zip(self._time_columns, ["event_time", "known_time"]):
            if column not in names:
                raise InvalidArgument(
                    f"the data has no column {column!r} for the {argument.replace('_', ' ')}; name one of its"
                    f" columns as {argument}: {', '.join(names)}",
                    argument=argument,
                )
        lookups = self._schema.lookups
        if not fills_lookups and (missing := [name for name in lookups if name not in names]):
            raise InvalidArgument(
                f"the data has no column {missing[0]!r}, which is a lookup field of {owner}; add it from a"
                " training set, or with nulls that `client.refill` fills afterwards",
                argument=missing[0],
            )
        if missing := [name for name in fields if name not in names and name not in lookups]:
            raise InvalidArgument(
                f"the data has no column {missing[0]!r}, which is a field of {owner}; add the column,"
                " with nulls if the events lack this field",
                argument=missing[0],
            )
        known = dict.fromkeys([*fields, *self._time_columns])
        if unknown := [name for name in names if name not in known]:
            raise InvalidArgument(
                f"{owner} has no field {' or '.join(map(repr, unknown))}. Add the missing fields to"
                f" the {kind}, or load only its columns, in `client.load` with"
                f" columns={[name for name in known if name in names]}",
                reason="UNKNOWN_FEATURE",
                argument=unknown[0],
            )

    def begin(self, core: Core) -> Operation[None]:
        request = messages.BeginLoadRequest(
            project=self._project, stream=self._schema.name, period=self._encode_period()
        )
        delivery = Delivery()
        self.target = (yield from core.call(BEGIN_LOAD, request, self._timeout, delivery=delivery)).target
        assert delivery.address is not None
        self._address = delivery.address

    def send(
        self,
        batches: Iterable[object],
        *,
        number: int = 0,
        columns: Sequence[str] | None = None,
        lookups: PastValues | None = None,
    ) -> Operation[SentPart]:
        """Writes tables as one part of the load. No other attempt may use the part's number.

        `lookups` fills the lookup fields that have no column.
        """
        part = SentPart(number)
        target = replace(self._schema, name=f"{self.target}.{number}" if number else self.target)
        try:
            for table in self._read_tables(batches, columns, part, lookups):
                with renumber_rows(lambda row: part.events + row):
                    requests = encode_table(self._project, target, table, self._options, self._zone)
                for start, request in requests.items():
                    yield from self._write(request, part.events + start)
                part.events += table.row_count
        except Error as error:
            cause = error.message.removesuffix(". The write may have been applied")
            error._reword(f"{cause}. {self.describe_effect()}")
            raise
        return part

    def complete(
        self, core: Core, parts: Sequence[SentPart], copy: CopiedPeriod | None = None
    ) -> Operation[LoadResult]:
        filled = [part for part in parts if part.events]
        if self._may_leak_days and filled and all(part.is_all_at_midnight for part in filled):
            error = self._new_dates_error("has only times at midnight")
            error._reword(f"{error.message}. {self.describe_effect()}")
            raise error
        request = messages.CompleteLoadRequest(
            project=self._project,
            target=self.target,
            period=self._encode_period(),
            known_after_us=self._known_after_us,
            has_known_times=self._options.known_time is not None,
            first_pass=self._first_pass,
            is_synced=self._is_synced,
            copied_events=copy.event_count if copy else None,
            holes=copy.holes if copy else None,
            allow_smaller=self._allow_smaller,
            parts=[messages.LoadedPart(part=part.number, events=part.events) for part in filled],
        )
        try:
            response = yield from repeat_until_complete(
                lambda: Caller([self._address]).call(COMPLETE_LOAD, request, self._timeout),
                COMPLETION_SECONDS,
            )
        except (DeadlineExceeded, Overloaded, Unavailable) as error:
            error._reword(f"{error.message}. The load may have been completed; it is safe to repeat it")
            raise
        core.observe_revision(response.revision)
        if response.lost_arrival_times:
            warn(
                "the load has discarded the arrival times of"
                f" {format_count(response.lost_arrival_times, 'event')}, so training sets may now see late"
                " events too early; repeat it with `known_time`, the column that says when each became known"
            )
        if self._may_leak_days and _has_one_time_of_day(parts):
            logging.getLogger("atoll").warning(
                "All loaded events have the same time of day. If their times are really dates, repeat the"
                ' load with known_after="1d", so that a training example in the morning does not see the'
                " whole day"
            )
        start = EPOCH + timedelta(microseconds=response.period.start_us)
        end = EPOCH + timedelta(microseconds=response.period.end_us)
        hidden = response.hidden_events if response.HasField("hidden_events") else None
        return LoadResult(accepted=response.events, period=(start, end), hidden=hidden)

    def describe_effect(self) -> str:
        return f"The load has not changed {self._schema.kind} {self._schema.name}"

    def _new_dates_error(self, finding: str) -> InvalidArgument:
        return InvalidArgument(
            f"column {self._time_column!r} {finding}, so a training example in the morning would see the"
            ' events of the whole day; say when they became known, such as known_after="1d", or "0s" if they'
            " really happened at midnight. A plain date means midnight UTC, so if your day ends later than"
            " that of UTC, add the difference",
            argument="known_after",
        )

    def _read_tables(
        self,
        batches: Iterable[object],
        columns: Sequence[str] | None,
        part: SentPart,
        lookups: PastValues | None,
    ) -> Iterator[Table]:
        """Yields small tables, so that a large frame is never encoded all at once."""
        for batch in batches:
            table = read_table(batch, "source")
            if not table.row_count:
                continue
            if columns is not None:
                table.columns = {name: column for name, column in table.columns.items() if name in columns}
            self.check_columns(list(table.columns), fills_lookups=lookups is not None)
            with renumber_rows(lambda row: part.events + row):
                times = self._read_times(table, part)
                if lookups is not None:
                    table = lookups.add_missing_columns(table, times)
            for start in range(0, table.row_count, WRITE_ROWS):
                yield table.slice(start, start + WRITE_ROWS)

    def _encode_period(self) -> messages.EventPeriod | None:
        if self._period is None:
            return None
        return messages.EventPeriod(start_us=self._period[0], end_us=self._period[1])

    def _read_times(self, table: Table, part: SentPart) -> npt.NDArray[np.int64]:
        name = self._time_column
        column = table.columns[name]
        times = read_times(name, column, self._time_unit, "event_time", self._zone)
        if self._is_synced and column.has_only_dates:
            # The delay of a live source would show the events of a whole day in its morning.
            self._known_after_us = DAY_MICROS
        if self._may_leak_days and part.is_all_at_midnight:
            if column.has_only_dates:
                raise self._new_dates_error("contains dates")
            part.is_all_at_midnight = is_all_at_midnight(column, times, self._zone)
        if len(part.times_of_day) <= MAX_MIDNIGHTS:
            part.times_of_day.update(np.unique(times % DAY_MICROS)[: MAX_MIDNIGHTS + 1].tolist())
        if self._period is None:
            return times
        start, end = self._period
        if len(outside := np.flatnonzero((times < start) | (times >= end))):
            raise InvalidArgument(
                f"the event in row {outside[0]} is at {format_micros(int(times[outside[0]]))}, outside the"
                f" period from {format_micros(start)} up to but not including {format_micros(end)};"
                " filter the events, or widen the period, in which a plain date means midnight UTC",
                argument="period",
            )
        return times

    def _write(self, request: messages.WriteRequest, first_row: int) -> Operation[None]:
        """Repeats a request with the same id until all its events are stored."""
        request.request_id = new_request_id()
        deadline = time.monotonic() + REPEAT_SECONDS
        while True:
            try:
                response = yield from Caller([self._address]).call(
                    WRITE, request, self._timeout, is_bulk=True
                )
                _require_all_events(response, first_row)
                return
            except DeadlineExceeded, Overloaded, Unavailable:
                if time.monotonic() >= deadline:
                    raise
            yield Pause(REPEAT_PAUSE_SECONDS)


def _require_all_events(response: messages.WriteResponse, first_row: int) -> None:
    rejected = [read_rejected_row(row, first_row) for row in response.rejected]
    if invalid := [row for row in rejected if row.reason in ROW_FAULTS]:
        error = RowsRejected(
            f"Atoll rejected the event in {describe_rejected_rows(invalid, len(invalid))}. Correct or remove"
            " such events, and repeat the load",
            reason=invalid[0].reason,
            argument=invalid[0].field or None,
        )
        error.result = WriteResult(rejected_rows=rejected)
        raise error
    if rejected:
        raise Unavailable(rejected[0].message, reason=rejected[0].reason)
    if response.unknown:
        message = "Atoll did not confirm all events in time; repeat the load with a longer timeout"
        raise DeadlineExceeded(message, reason="DEADLINE")


def _has_one_time_of_day(parts: Sequence[SentPart]) -> bool:
    """Whether the times look like dates that were converted in a time zone that the data does not name."""
    times = {time for part in parts for time in part.times_of_day}
    if not 0 < len(times) <= MAX_MIDNIGHTS or any(time % (HOUR_MICROS // 4) for time in times):
        return False
    return max(times) - min(times) in (0, HOUR_MICROS, DAY_MICROS - HOUR_MICROS)


def parse_period(period: Period, zone: ZoneInfo | None) -> tuple[int, int]:
    limits = period.split("/") if isinstance(period, str) else period
    if not isinstance(limits, (list, tuple)) or len(limits) != 2:
        message = f'period is {period!r}; give a start and an end, as a pair or as "2026-11-01/2026-12-01"'
        raise InvalidArgument(message, argument="period")
    return _parse_limit(limits[0], zone), _parse_limit(limits[1], zone)


def _parse_limit(limit: str | date, zone: ZoneInfo | None) -> int:
    moment = limit
    if isinstance(limit, str):
        kind = date if re.fullmatch(r"\d{4}-?\d\d-?\d\d", limit) else datetime
        with suppress(ValueError):
            moment = kind.fromisoformat(limit.replace("Z", "+00:00"))
    if not isinstance(moment, date):
        raise InvalidArgument(
            f'period contains {limit!r}; give a time with a time zone, such as "2026-11-01T06:00:00Z", or a'
            " date, which means midnight UTC",
            argument="period",
        )
    return datetime_to_micros("period", moment, zone)
