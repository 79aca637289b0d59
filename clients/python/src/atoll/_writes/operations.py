"""Sends the requests of a write or a deletion, and adds up their results. This module has no IO."""

from __future__ import annotations

import time
from collections.abc import Callable
from dataclasses import replace
from datetime import date
from functools import partial
from typing import Any

from .. import _messages as messages
from .._data.features import TIME_TYPES, ViewSchema, datetime_to_micros
from .._data.tables import read_table
from .._display import format_count
from .._lookups.request import check_token
from .._rpc.calls import Delivery, Method, Operation, new_request_id
from .._rpc.core import Core, check_view
from ..errors import DeadlineExceeded, Error, InvalidArgument, Unavailable, require_type, warn
from .backfill import BackfillRun
from .requests import (
    WRITE_ROWS,
    Ack,
    WriteOptions,
    check_columns,
    check_keys,
    encode_keys,
    encode_table,
    has_rounded_values,
    parse_ack,
    to_table_data,
)
from .result import RejectedRow, WriteResult, describe_uncounted
from .rule import ROW_FAULTS, OnRejected, WriteRule
from .unfinished import EXPIRED_ADVICE, REPEAT_ADVICE, UnfinishedWrites, WriteProgress

Send = Callable[[messages.WriteRequest, Delivery], Operation[messages.WriteResponse]]


WRITE = Method("/atoll.v1.FeatureService/Write", messages.WriteResponse, is_write=True)
WRITE_STREAM = Method(
    "/atoll.v1.FeatureService/WriteStream", messages.WriteAck, is_write=True, is_stream=True
)
DELETE = Method("/atoll.v1.FeatureService/Delete", messages.WriteResponse, is_write=True)

# Errors of a write that can come from a schema that is no longer current.
OUTDATED_SCHEMA_REASONS = {"WRONG_TYPE", "MISSING_KEY", "UNKNOWN_FEATURE", "UNKNOWN_VIEW"}


class Writes:
    """The writes and deletions of one client."""

    def __init__(self, core: Core) -> None:
        self._core = core
        self._unfinished_writes = UnfinishedWrites()

    def write(
        self, view: str, data: object, options: WriteOptions, on_rejected: OnRejected, timeout: float
    ) -> Operation[WriteResult]:
        """Writes all rows, and fails unless they are stored."""
        options = replace(options, fails_on_rejected=on_rejected == "fail")
        rule = WriteRule(view, on_rejected, is_backfill=options.backfill is not None)
        return _require_stored(self.write_part(view, data, options, timeout), rule)

    def write_part(
        self, view: str, data: object, options: WriteOptions, timeout: float
    ) -> Operation[WriteResult]:
        """Writes rows, in several requests if there are many. The caller applies the `WriteRule`."""
        check_view(view)
        check_token(options.consistency_token)
        if options.value_region is not None:
            require_type("value_region", options.value_region, str, "give the name of a region")

        def write_rows(schema: ViewSchema, is_cached: bool) -> Operation[WriteResult]:
            return self._write_rows(schema, data, options, timeout, is_cached=is_cached)

        return (yield from self._with_schema(view, write_rows, timeout))

    def _write_rows(
        self, schema: ViewSchema, data: object, options: WriteOptions, timeout: float, *, is_cached: bool
    ) -> Operation[WriteResult]:
        schema.refuse_view_of_stream()
        if schema.is_stream and options.backfill is not None:
            message = f"{schema.name} is a stream; add its past events with load instead of backfill"
            raise InvalidArgument(message, argument="view")
        data = to_table_data(data, schema)
        table = read_table(data, "data")
        if not table.columns and not table.row_count:
            return WriteResult(_data=data)
        check_columns(table, schema, options)
        if is_cached and has_rounded_values(table, schema):
            # The feature may have been widened, and the gateway would accept the rounded values.
            schema = yield from self._core.read_schema(schema.name, timeout)
            check_columns(table, schema, options)
        is_bulk = options.is_bulk or table.row_count > WRITE_ROWS
        # A gateway of another region would replace that region's value.
        only_first = options.value_region is None and not schema.combined.isdisjoint(table.columns)
        # All rows are encoded first, so that a bad one leaves nothing written.
        requests = encode_table(self._core.project, schema, table, options, self._core.zone)
        call = self._core.call
        if options.backfill is not None and requests:
            call = (
                yield from options.backfill.begin(self._core, schema.name, timeout, only_first=only_first)
            ).call

        def send(request: messages.WriteRequest, delivery: Delivery) -> Operation[messages.WriteResponse]:
            method: Method[Any] = WRITE_STREAM if options.is_streamed else WRITE
            reply = yield from call(
                method, request, timeout, is_bulk=is_bulk, only_first=only_first, delivery=delivery
            )
            return reply.response if options.is_streamed else reply

        if schema.takes_events and options.backfill is None:
            return (yield from self._send_events(schema, data, requests, send, options))
        return (yield from _send_rows(schema, data, requests, send, options.backfill))

    def _send_events(
        self,
        schema: ViewSchema,
        data: object,
        requests: dict[int, messages.WriteRequest],
        send: Send,
        options: WriteOptions,
    ) -> Operation[WriteResult]:
        """Sends the requests in order, and stops at the first one whose outcome is not known."""
        # An unfinished write may be older than the stream's `event_id`, and still needs its request id.
        progress = self._unfinished_writes.take(list(requests.values()))
        if progress is None and schema.has_event_id:
            result = yield from _send_rows(schema, data, requests, send, None)
            if not options.is_streamed:
                _warn_of_lost_events(schema, result)
            return result
        progress = progress or WriteProgress(WriteResult(_kind=schema.kind, _has_events=True))
        try:
            for start, request in list(requests.items())[progress.confirmed_requests :]:
                if progress.delivery.address is None:
                    progress.request_id = new_request_id()
                request.request_id = progress.request_id
                is_repeat = progress.delivery.address is not None
                response = yield from _call_after(
                    progress.result.consistency_token, request, partial(send, request, progress.delivery)
                )
                _require_known_outcome(response, is_repeat=is_repeat)
                _add_response(progress.result, response, start)
                progress = WriteProgress(progress.result, progress.confirmed_requests + 1)
            # A filter can turn the warning into an exception. The write must then be safe to repeat, and a
            # writer must not stop.
            if not options.is_streamed:
                _warn_of_lost_events(schema, progress.result)
        except BaseException as error:
            if progress.confirmed_requests or progress.delivery.address is not None:
                self._unfinished_writes.add(list(requests.values()), progress)
                if isinstance(error, Error):
                    advice = EXPIRED_ADVICE if error.reason == "REQUEST_ID_EXPIRED" else REPEAT_ADVICE
                    error._reword(
                        f"{error.message}. Atoll has confirmed"
                        f" {format_count(progress.result.accepted, 'event')}. {advice}"
                    )
                    error.result = _copy_result(progress.result, data)
            raise
        if options.fails_on_rejected and progress.result.rejected_rows and progress.result.accepted:
            # A repeat of the failed call gets the same result, and sends nothing.
            self._unfinished_writes.add(list(requests.values()), progress)
        return _copy_result(progress.result, data)

    def delete(
        self,
        view: str,
        keys: object,
        event_time: date | None,
        ack: Ack,
        on_rejected: OnRejected,
        timeout: float,
    ) -> Operation[WriteResult]:
        """Deletes all rows, and fails unless the deletions are stored."""
        micros = None
        if event_time is not None:
            require_type("event_time", event_time, TIME_TYPES, "give one datetime for all rows")
            micros = datetime_to_micros("event_time", event_time, self._core.zone)
        return _require_stored(
            self.delete_part(view, keys, micros, ack, timeout), WriteRule(view, on_rejected)
        )

    def delete_part(
        self, view: str, keys: object, event_time_us: int | None, ack: Ack, timeout: float
    ) -> Operation[WriteResult]:
        """Deletes rows. The caller applies the `WriteRule`."""
        check_view(view)

        def delete_rows(schema: ViewSchema, is_cached: bool) -> Operation[WriteResult]:
            return self._delete_rows(schema, keys, event_time_us, ack, timeout)

        return (yield from self._with_schema(view, delete_rows, timeout))

    def _delete_rows(
        self, schema: ViewSchema, keys: object, event_time_us: int | None, ack: Ack, timeout: float
    ) -> Operation[WriteResult]:
        if schema.is_stream:
            raise InvalidArgument(
                f"the events of stream {schema.name} cannot be deleted by key; use erase to"
                " remove a person, or load a period again without the unwanted events",
                argument="view",
            )
        keys = to_table_data(keys, schema)
        table = read_table(keys, "keys")
        check_keys(table, schema)
        if table.columns and not schema.keys:
            message = (
                f"view {schema.name} has no entity; to delete its single row, which all lookups share, give"
                f" keys={{}}"
            )
            raise InvalidArgument(message, argument="keys")
        result = WriteResult(_data=keys)
        if table.row_count > WRITE_ROWS:
            # A bad key must be found before any row is deleted.
            encode_keys(table, schema, self._core.zone)
        for start in range(0, table.row_count, WRITE_ROWS):
            part = table.slice(start, start + WRITE_ROWS)
            request = messages.DeleteRequest(
                project=self._core.project,
                view=schema.name,
                keys=encode_keys(part, schema, self._core.zone),
                event_time_us=event_time_us,
                request_id=new_request_id(),
                ack=parse_ack(ack),
            )
            try:
                response = yield from self._core.call(DELETE, request, timeout)
            except Error as error:
                error.result = result if start else None
                raise
            _add_response(result, response, start)
        return result

    def _with_schema(
        self, view: str, operation: Callable[[ViewSchema, bool], Operation[WriteResult]], timeout: float
    ) -> Operation[WriteResult]:
        """Runs an operation with a view's schema, and again if it fails because the view has changed."""
        cached = self._core.schemas.get(view)
        if cached is None or cached.expires <= time.monotonic():
            schema = yield from self._core.read_schema(view, timeout)
            return (yield from operation(schema, False))
        try:
            return (yield from operation(cached.schema, True))
        except Error as error:
            if not isinstance(error, InvalidArgument) and error.reason not in OUTDATED_SCHEMA_REASONS:
                raise
            schema = yield from self._core.read_schema(view, timeout)
            if schema == cached.schema:
                raise
        return (yield from operation(schema, False))


def _require_stored(operation: Operation[WriteResult], rule: WriteRule) -> Operation[WriteResult]:
    try:
        result = yield from operation
    except Error as error:
        # A write of events says itself how far it has got.
        if error.result is not None and not error.result._has_events:
            rule.report_interruption(error, error.result)
        raise
    replace(rule, kind=result._kind, has_events=result._has_events).enforce(result)
    return result


def _send_rows(
    schema: ViewSchema,
    data: object,
    requests: dict[int, messages.WriteRequest],
    send: Send,
    backfill: BackfillRun | None,
) -> Operation[WriteResult]:
    """Sends what is safe to write twice: rows, or events with ids."""
    result = WriteResult(_data=data, _kind=schema.kind)
    for start, request in requests.items():
        request.request_id = new_request_id()
        if backfill is not None:
            backfill.number_request(request)
        delivery = Delivery(can_fail_over=schema.has_event_id)
        try:
            response = yield from _call_after(
                result.consistency_token, request, partial(send, request, delivery)
            )
        except Error as error:
            if backfill is not None:
                error._reword(error.message.removesuffix(". The write may have been applied"))
            elif delivery.address is not None:
                error._reword(
                    f"{error.message}; it is safe to write the same rows with the same event times again"
                )
            error.result = result if start else None
            raise
        if backfill is not None:
            backfill.add_response(request, response)
        _add_response(result, response, start)
    return result


def _copy_result(result: WriteResult, data: object) -> WriteResult:
    """An unfinished write goes on changing its own result, and must not keep the caller's data alive."""
    return replace(result, rejected_rows=list(result.rejected_rows), _data=data)


def _require_known_outcome(response: messages.WriteResponse, *, is_repeat: bool) -> None:
    """Raises an error if some events may or may not have counted."""
    if response.unknown:
        raise DeadlineExceeded(
            f"Atoll did not confirm {format_count(len(response.unknown), 'event')} before the timeout",
            reason="DEADLINE",
        )
    # A shard that refuses a repeat, for example while it has no primary, may have accepted the first attempt.
    for row in response.rejected if is_repeat else []:
        if row.reason not in ROW_FAULTS:
            raise Unavailable(row.message, reason=row.reason)


def _call_after(
    earlier: bytes,
    request: messages.WriteRequest,
    call: Callable[[], Operation[messages.WriteResponse]],
) -> Operation[messages.WriteResponse]:
    """Sends one request of a write. The token of the response also covers the `earlier` token.

    In clusters with thousands of shards a token can become too large. Atoll then returns one that it
    later refuses. It must not stop the write, but the caller has to receive it.
    """
    own_token = request.token
    request.token = earlier or own_token
    try:
        return (yield from call())
    except Error as error:
        if not earlier or error.reason != "TOKEN_UNKNOWN":
            raise
    request.token = own_token
    response = yield from call()
    response.token = earlier
    return response


def _warn_of_lost_events(schema: ViewSchema, result: WriteResult) -> None:
    if result.first_uncounted is not None:
        warn(describe_uncounted(f"{schema.kind} {schema.name}", result.uncounted, result.first_uncounted))


def read_rejected_row(row: messages.RejectedRow, start: int) -> RejectedRow:
    """Reads a row of a request whose first row has the index `start`."""
    return RejectedRow(start + row.row, row.reason, row.field, row.message)


def _add_response(result: WriteResult, response: messages.WriteResponse, start: int) -> None:
    """Adds the outcome of one request whose first row has the index `start`."""
    result.accepted += response.accepted
    result.superseded += response.superseded
    result.expired += response.expired
    result.erased += response.erased
    result.duplicates += response.duplicates
    result.rejected_rows += [read_rejected_row(row, start) for row in response.rejected]
    result.uncounted += response.uncounted
    if response.uncounted and result.first_uncounted is None:
        result.first_uncounted = read_rejected_row(response.first_uncounted, start)
    result.unknown += [start + row for row in response.unknown]
    result.consistency_token = response.token
    result.region = response.region
    confirmed = list(response.confirmed)
    is_first = start == 0
    result.confirmed = [name for name in confirmed if is_first or name in result.confirmed]
