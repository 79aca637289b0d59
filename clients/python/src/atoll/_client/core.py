"""The operations of the client: they build requests and read responses. They have no IO.

`Client` and `AsyncClient` carry out the steps of each operation; see `_rpc.calls`.
"""

from __future__ import annotations

import json
import logging
import os
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import date
from functools import partial
from typing import Any, Literal
from zoneinfo import ZoneInfo

import numpy as np

from .. import _messages as messages
from .._admin.builds import BuildStatus, new_build_status, poll_builds
from .._admin.erasure import ErasureReceipt, ErasureStatus, new_erasure_status, new_receipt
from .._admin.registry import (
    ApplyResult,
    ClusterStatus,
    Definitions,
    Paths,
    Plan,
    name_places,
    new_changes,
    new_definitions,
    read_definitions,
)
from .._admin.view_stats import ViewStats, new_view_stats
from .._data.durations import parse_seconds
from .._data.features import (
    TIME_TYPES,
    FeatureType,
    ViewSchema,
    datetime_to_micros,
    encode_column,
    encode_key,
    format_micros,
    is_rounded,
    read_times,
    split_time_unit,
    to_numbers,
    wrong_type,
)
from .._data.tables import Table, TableColumn, is_scalar, read_table, with_nan_as_value
from .._display import format_count
from .._history.tables import warn
from .._lookups.request import LookupRequest, check_token
from .._lookups.result import LookupResult
from .._plan.primitives import PLAN_VERSION
from .._rpc.calls import Caller, Delivery, Method, Operation, Pause, Result
from .._writes.result import RejectedRow, WriteResult, describe_uncounted
from .._writes.rule import ROW_FAULTS, OnRejected, WriteRule
from .._writes.unfinished import EXPIRED_ADVICE, REPEAT_ADVICE, UnfinishedWrites, WriteProgress
from ..errors import (
    DeadlineExceeded,
    Error,
    InvalidArgument,
    Unavailable,
    renumber_rows,
    require_type,
)

Ack = Literal["region", "one_other", "all"]
Nulls = Literal["value", "skip"]

Send = Callable[[messages.WriteRequest, Delivery], Operation[messages.WriteResponse]]

LOOKUP = Method("/atoll.v1.FeatureService/Lookup", bytes)
WRITE = Method("/atoll.v1.FeatureService/Write", messages.WriteResponse, is_write=True)
WRITE_STREAM = Method(
    "/atoll.v1.FeatureService/WriteStream", messages.WriteAck, is_write=True, is_stream=True
)
DELETE = Method("/atoll.v1.FeatureService/Delete", messages.WriteResponse, is_write=True)
GET = Method("/atoll.v1.RegistryService/Get", messages.RegistryObject)
LIST = Method("/atoll.v1.RegistryService/List", messages.ListResponse)
PLAN = Method("/atoll.v1.RegistryService/Plan", messages.PlanResponse)
APPLY = Method("/atoll.v1.RegistryService/Apply", messages.ApplyResponse)
STATUS = Method("/atoll.v1.AdminService/Status", messages.StatusResponse)
ERASE = Method("/atoll.v1.FeatureService/Erase", messages.EraseResponse)
ERASURE_STATUS = Method("/atoll.v1.AdminService/ErasureStatus", messages.ErasureStatusResponse)
ROLLBACK = Method("/atoll.v1.RegistryService/Rollback", messages.ApplyResponse)
HISTORY_STATUS = Method("/atoll.v1.AdminService/HistoryStatus", messages.HistoryStatusResponse)
FLUSH_HISTORY = Method("/atoll.v1.AdminService/FlushHistory", messages.HistoryStatusResponse)
DESCRIBE_TRAINING_SET = Method(
    "/atoll.v1.AdminService/DescribeTrainingSet", messages.DescribeTrainingSetResponse
)
BEGIN_REPLACEMENT = Method("/atoll.v1.AdminService/BeginReplacement", messages.BeginReplacementResponse)
RENEW_REPLACEMENT = Method("/atoll.v1.AdminService/RenewReplacement", messages.ReplacementResponse)
COMPLETE_REPLACEMENT = Method(
    "/atoll.v1.AdminService/CompleteReplacement", messages.CompleteReplacementResponse
)
CANCEL_REPLACEMENT = Method("/atoll.v1.AdminService/CancelReplacement", messages.ReplacementResponse)
VIEW_STATS = Method("/atoll.v1.AdminService/ViewStats", messages.ViewStatsResponse)
UNDO_REPLACEMENT = Method("/atoll.v1.AdminService/UndoReplacement", messages.ReplacementResponse)
LIST_BUILDS = Method("/atoll.v1.AdminService/ListBuilds", messages.ListBuildsResponse)

# The time limit for each call of a client that waits for builds.
LIST_BUILDS_SECONDS = 10.0

# The gateway waits ten seconds for other regions before it answers a call of a replacement.
REPLACEMENT_SECONDS = 30.0

# The server's limit for a sample.
SAMPLE_ROWS = 1_000

# The server's limit for one write.
WRITE_ROWS = 10_000

# The server accepts 64 MiB. Smaller requests use less memory on both sides and are as fast.
WRITE_BYTES = 8 * 1024 * 1024

# Errors of a write that can come from a schema that is no longer current.
OUTDATED_SCHEMA_REASONS = {"WRONG_TYPE", "MISSING_KEY", "UNKNOWN_FEATURE", "UNKNOWN_VIEW"}


# The client reads a schema again after this time, for the changes that no write reveals, such as
# `combine` in a new version of a view.
SCHEMA_SECONDS = 30.0

# A gateway answers a flush after some seconds, also if it is not complete yet.
FLUSH_CALL_SECONDS = 30.0
FLUSH_PAUSE_SECONDS = 0.2


@dataclass
class BackfillRun:
    """One call of `Client.backfill`: its arguments, and what its requests so far have in common.

    Attributes:
        began_at: The server's time of the first request, which orders this backfill among others.
        event_times: The first and the last event time of its rows.
    """

    known_after_us: int | None
    known_time: str | None
    deleted: str | None
    replace: bool
    request_count: int = 0
    began_at: int | None = None
    event_times: tuple[int, int] = (2**62, 0)

    def number_request(self, request: messages.WriteRequest) -> None:
        request.backfill.sequence = self.request_count
        if self.began_at is not None:
            request.backfill.backfill_time_us = self.began_at
        self.request_count += 1

    def add_response(self, request: messages.WriteRequest, response: messages.WriteResponse) -> None:
        self.began_at = response.backfill_time_us or None
        times = np.frombuffer(b"".join(request.writes[0].event_times_us), "<i8")
        if len(times) > 1:
            times = np.delete(times, [rejected.row for rejected in response.rejected])
        if response.accepted:
            first, last = self.event_times
            self.event_times = (min(first, int(times.min())), max(last, int(times.max())))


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
    # Whether rejected rows fail the call, which the caller may then repeat.
    fails_on_rejected: bool = False


@dataclass(frozen=True)
class CachedSchema:
    """A schema, and the time of `time.monotonic` until which the client uses it."""

    schema: ViewSchema
    expires: float


class Core:
    """The operations on one project. `zone` is the declared zone of times that have none."""

    def __init__(self, project: str, caller: Caller, zone: ZoneInfo | None) -> None:
        require_type("project", project, str, "give the name of a project")
        self.project = project
        self.zone = zone
        self._caller = caller
        self._schemas: dict[str, CachedSchema] = {}
        self._unfinished_writes = UnfinishedWrites()
        # The revision of this client's last change, which may have begun builds.
        self._revision = 0
        # The types of the request features, for the services whose lookups have needed them.
        self._request_types: dict[str, dict[str, FeatureType]] = {}

    def lookup(self, request: LookupRequest, timeout: float) -> Operation[LookupResult]:
        if request.unencoded:
            return (yield from self._look_up_with_vectors(request, timeout))
        try:
            response = yield from self._caller.call(LOOKUP, request.encoded, timeout)
        except InvalidArgument as error:
            is_refused = error.reason == "WRONG_TYPE" and "floats" in error.message
            if (is_refused or error.reason == "MISSING_KEY") and error.argument in request.omitted:
                raise request.omitted[error.argument] from None
            raise
        return LookupResult(response, request)

    def _look_up_with_vectors(self, request: LookupRequest, timeout: float) -> Operation[LookupResult]:
        types = self._request_types.get(request.service or "")
        if types is None:
            types = yield from self._read_request_types(request.service, timeout)
        try:
            return (yield from self.lookup(request.with_vectors(types), timeout))
        except InvalidArgument:
            # The service may have been defined anew since its types were read.
            new_types = yield from self._read_request_types(request.service, timeout)
            if new_types == types:
                raise
        return (yield from self.lookup(request.with_vectors(new_types), timeout))

    def _read_request_types(self, service: str | None, timeout: float) -> Operation[dict[str, FeatureType]]:
        if service is None:
            return {}
        request = messages.GetRequest(
            project=self.project, object="service", name=service, include_streams=True
        )
        definition = json.loads((yield from self._caller.call(GET, request, timeout)).definition)
        types = {
            feature["name"]: FeatureType.parse(feature["type"]) for feature in definition.get("request", [])
        }
        self._request_types[service] = types
        return types

    def write(
        self, view: str, data: object, options: WriteOptions, on_rejected: OnRejected, timeout: float
    ) -> Operation[WriteResult]:
        """Writes all rows, and fails unless they are stored."""
        options = replace(options, fails_on_rejected=on_rejected == "fail")
        return _require_stored(self.write_part(view, data, options, timeout), WriteRule(view, on_rejected))

    def write_part(
        self, view: str, data: object, options: WriteOptions, timeout: float
    ) -> Operation[WriteResult]:
        """Writes rows, in several requests if there are many. The caller applies the `WriteRule`."""
        _check_view(view)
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
        data = _to_table_data(data, schema)
        table = read_table(data, "data")
        if not table.columns and not table.row_count:
            return WriteResult(_data=data)
        _check_columns(table, schema, options)
        if is_cached and _has_rounded_values(table, schema):
            # The feature may have been widened, and the gateway would accept the rounded values.
            schema = yield from self.read_schema(schema.name, timeout)
            _check_columns(table, schema, options)
        is_bulk = options.is_bulk or table.row_count > WRITE_ROWS
        # A gateway of another region would replace that region's value.
        only_first = options.value_region is None and not schema.combined.isdisjoint(table.columns)
        # All rows are encoded first, so that a bad one leaves nothing written.
        requests = encode_table(self.project, schema, table, options, self.zone)

        def send(request: messages.WriteRequest, delivery: Delivery) -> Operation[messages.WriteResponse]:
            method: Method[Any] = WRITE_STREAM if options.is_streamed else WRITE
            reply = yield from self._caller.call(
                method, request, timeout, is_bulk=is_bulk, only_first=only_first, delivery=delivery
            )
            return reply.response if options.is_streamed else reply

        if schema.takes_events and options.backfill is None:
            return (yield from self._send_events(schema, data, requests, send, options))
        return (yield from _send_rows(data, requests, send, options.backfill))

    def _send_events(
        self,
        schema: ViewSchema,
        data: object,
        requests: dict[int, messages.WriteRequest],
        send: Send,
        options: WriteOptions,
    ) -> Operation[WriteResult]:
        """Sends the requests in order, and stops at the first one whose outcome is not known."""
        progress = self._unfinished_writes.take(list(requests.values())) or WriteProgress(
            WriteResult(_kind=schema.kind, _has_events=True)
        )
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
            micros = datetime_to_micros("event_time", event_time, self.zone)
        return _require_stored(
            self.delete_part(view, keys, micros, ack, timeout), WriteRule(view, on_rejected)
        )

    def delete_part(
        self, view: str, keys: object, event_time_us: int | None, ack: Ack, timeout: float
    ) -> Operation[WriteResult]:
        """Deletes rows. The caller applies the `WriteRule`."""
        _check_view(view)

        def delete_rows(schema: ViewSchema, is_cached: bool) -> Operation[WriteResult]:
            return self._delete_rows(schema, keys, event_time_us, ack, timeout)

        return (yield from self._with_schema(view, delete_rows, timeout))

    def _delete_rows(
        self, schema: ViewSchema, keys: object, event_time_us: int | None, ack: Ack, timeout: float
    ) -> Operation[WriteResult]:
        if schema.is_stream or schema.fed_by is not None:
            raise InvalidArgument(
                f"the events of stream {schema.fed_by or schema.name} cannot be deleted by key; use erase to"
                " remove a person, or load a period again without the unwanted events",
                argument="view",
            )
        keys = _to_table_data(keys, schema)
        table = read_table(keys, "keys")
        _check_keys(table, schema)
        if table.columns and not schema.keys:
            message = (
                f"view {schema.name} has no entity; to delete its single row, which all lookups share, give"
                f" keys={{}}"
            )
            raise InvalidArgument(message, argument="keys")
        result = WriteResult(_data=keys)
        if table.row_count > WRITE_ROWS:
            # A bad key must be found before any row is deleted.
            _encode_keys(table, schema, self.zone)
        for start in range(0, table.row_count, WRITE_ROWS):
            part = table.slice(start, start + WRITE_ROWS)
            request = messages.DeleteRequest(
                project=self.project,
                view=schema.name,
                keys=_encode_keys(part, schema, self.zone),
                event_time_us=event_time_us,
                request_id=new_request_id(),
                ack=_parse_ack(ack),
            )
            try:
                response = yield from self._caller.call(DELETE, request, timeout)
            except Error as error:
                error.result = result if start else None
                raise
            _add_response(result, response, start)
        return result

    def erase(self, entity: str, keys: object, timeout: float) -> Operation[ErasureReceipt]:
        columns = yield from self._encode_entity_keys(entity, keys, timeout)
        request = messages.EraseRequest(
            project=self.project, entity=entity, keys=columns, request_id=new_request_id()
        )
        receipt = new_receipt((yield from self._caller.call(ERASE, request, timeout)))
        if missing := [region.region for region in receipt.regions if region.unreadable_since is None]:
            message = (
                f"the erasure is not confirmed by {', '.join(missing)} yet; call erase again for a receipt"
            )
            raise DeadlineExceeded(message, reason="DEADLINE")
        if receipt.views_awaiting_build:
            logging.getLogger("atoll").warning(
                "These views still serve data of the erased keys until their next build: %s. If that takes"
                " longer than `store.erase_within`, the affected features become UNAVAILABLE, but remain"
                " stored. A view of pairs is erased at once if its entity has"
                " `part_of: %s`",
                ", ".join(receipt.views_awaiting_build),
                entity,
            )
        return receipt

    def erasure_status(self, entity: str, keys: object, timeout: float) -> Operation[ErasureStatus]:
        columns = yield from self._encode_entity_keys(entity, keys, timeout)
        request = messages.ErasureStatusRequest(project=self.project, entity=entity, keys=columns)
        return new_erasure_status((yield from self._caller.call(ERASURE_STATUS, request, timeout)))

    def _encode_entity_keys(
        self, entity: str, keys: object, timeout: float
    ) -> Operation[list[messages.KeyColumn]]:
        require_type("entity", entity, str, "give the name of an entity")
        request = messages.GetRequest(project=self.project, object="entity", name=entity)
        definition = json.loads((yield from self._caller.call(GET, request, timeout)).definition)
        types = {key["name"]: FeatureType.parse(key["type"]) for key in definition["keys"]}
        is_one_key = isinstance(keys, Mapping) and all(map(is_scalar, keys.values()))
        table = read_table([keys] if is_one_key else keys, "keys")
        # With a further column, the caller may mean a pair, and would erase the whole person instead.
        if set(table.columns) != set(types):
            raise InvalidArgument(
                f"keys has the columns {', '.join(table.columns) or 'none'}; give exactly the join keys of"
                f" entity {entity}: {', '.join(types)}",
                argument="keys",
            )
        return [encode_key(name, table.columns[name], name, kind, self.zone) for name, kind in types.items()]

    def begin_replacement(self, view: str, lease_seconds: int) -> Operation[str]:
        """Returns the target, which stands for the view in the writes of the new rows."""
        _check_view(view)
        request = messages.BeginReplacementRequest(
            project=self.project, view=view, lease_seconds=lease_seconds, request_id=new_request_id()
        )
        return (yield from self._caller.call(BEGIN_REPLACEMENT, request, REPLACEMENT_SECONDS)).target

    def renew_replacement(self, target: str) -> Operation[None]:
        request = messages.RenewReplacementRequest(project=self.project, target=target)
        yield from self._caller.call(RENEW_REPLACEMENT, request, REPLACEMENT_SECONDS)

    def complete_replacement(
        self, target: str, wait_seconds: float, *, allow_smaller: bool, token: bytes = b""
    ) -> Operation[bytes]:
        """Returns the token of the job's writes, extended by the switch."""
        self._schemas.pop(target, None)
        request = messages.CompleteReplacementRequest(
            project=self.project, target=target, allow_smaller=allow_smaller, token=token
        )
        end = time.monotonic() + wait_seconds
        while True:
            try:
                response = yield from self._caller.call(COMPLETE_REPLACEMENT, request, REPLACEMENT_SECONDS)
                return response.token
            except (DeadlineExceeded, Unavailable):
                if time.monotonic() >= end:
                    raise
            yield Pause(1.0)

    def cancel_replacement(self, target: str) -> Operation[None]:
        """Reports no error: the one that led here matters more, and the replacement expires anyway."""
        self._schemas.pop(target, None)
        request = messages.CancelReplacementRequest(project=self.project, view=target)
        with suppress(Error):
            yield from self._caller.call(CANCEL_REPLACEMENT, request, REPLACEMENT_SECONDS)

    def undo(self, view: str, timeout: float, *, break_readers: bool) -> Operation[None]:
        _check_view(view)
        require_type("break_readers", break_readers, bool, "give True or False")
        request = messages.UndoReplacementRequest(
            project=self.project, view=view, break_readers=break_readers, request_id=new_request_id()
        )
        self.observe_revision((yield from self._caller.call(UNDO_REPLACEMENT, request, timeout)).revision)

    def observe_revision(self, revision: int) -> None:
        """Makes `builds` wait for a change, so that a gateway which lags cannot overlook its builds."""
        self._revision = max(self._revision, revision)

    def builds(
        self, name: str | None, timeout: float, *, confirm_completion: bool = False
    ) -> Operation[list[BuildStatus]]:
        if name is not None:
            require_type("name", name, str, "give the name of a stream or of one of its views")
        request = messages.ListBuildsRequest(
            project=self.project,
            name=name,
            min_revision=self._revision,
            confirm_completion=confirm_completion,
        )
        response = yield from self._caller.call(LIST_BUILDS, request, timeout)
        return [new_build_status(status) for status in response.views]

    def wait_for_builds(self, name: str | None, timeout: float, *, progress: bool) -> Operation[None]:
        list_builds = partial(self.builds, name, LIST_BUILDS_SECONDS, confirm_completion=True)
        return poll_builds(list_builds, parse_seconds(timeout, "timeout"), progress=progress)

    def stats(self, view: str, timeout: float) -> Operation[ViewStats]:
        _check_view(view)
        request = messages.ViewStatsRequest(project=self.project, view=view)
        return new_view_stats((yield from self._caller.call(VIEW_STATS, request, timeout)))

    def sample(self, view: str, rows: int, timeout: float) -> Operation[list[dict[str, Any]]]:
        _check_view(view)
        require_type("rows", rows, (int,), "give a number of rows")
        if not 0 <= rows <= SAMPLE_ROWS:
            raise InvalidArgument(
                f"rows is {rows}; a sample can contain at most {SAMPLE_ROWS:,} rows", argument="rows"
            )
        request = messages.ViewStatsRequest(project=self.project, view=view, sample_rows=rows)
        response = yield from self._caller.call(VIEW_STATS, request, timeout)
        return [json.loads(row) for row in response.sample]

    def definitions(self, timeout: float) -> Operation[Definitions]:
        response = yield from self._caller.call(
            LIST, messages.ListRequest(project=self.project, include_streams=True), timeout
        )
        return new_definitions(self.project, response)

    def read_revisions(self, service: str, timeout: float) -> Operation[tuple[int, int]]:
        """Returns the revision of the definitions, and the one that created a service."""
        response = yield from self._caller.call(
            LIST, messages.ListRequest(project=self.project, include_streams=True), timeout
        )
        created = {item.name: item.revision for item in response.objects if item.object == "service"}
        return response.revision, created.get(service, 0)

    def plan(self, paths: Paths, prune: bool, timeout: float) -> Operation[Plan]:
        request = messages.PlanRequest(files=read_definitions(paths), project=self.project, prune=prune)
        response = yield from _name_places(paths, self._caller.call(PLAN, request, timeout))
        return Plan(
            project=self.project,
            revision=response.base_revision,
            changes=new_changes(response.changes),
            errors=[name_places(paths, error.message) for error in response.errors],
            unlisted=list(response.unlisted),
            warnings=list(response.warnings),
            breaks_readers=response.breaks_readers,
        )

    def apply(
        self,
        paths: Paths,
        prune: bool,
        break_readers: bool,
        expect_revision: int | None,
        timeout: float,
    ) -> Operation[ApplyResult]:
        if expect_revision is not None:
            require_type("expect_revision", expect_revision, int, "give the `revision` of a plan")
        request = messages.ApplyRequest(
            files=read_definitions(paths),
            project=self.project,
            prune=prune,
            break_readers=break_readers,
            expect_revision=expect_revision,
            request_id=new_request_id(),
        )
        # The whole cluster remembers the request id, so any gateway can repeat the call.
        response = yield from _name_places(paths, self._caller.call(APPLY, request, timeout))
        self.observe_revision(response.revision)
        self._schemas.clear()
        changes = new_changes(response.changes)
        for change in changes:
            if "; WARNING: " in change.summary:
                logging.getLogger("atoll").warning(change.summary)
        return ApplyResult(response.revision, changes)

    def rollback(self, revision: int, break_readers: bool, timeout: float) -> Operation[ApplyResult]:
        require_type("revision", revision, int, "give the `revision` of an earlier apply")
        if revision < 0:
            raise InvalidArgument(
                f"revision is {revision}; give the `revision` that an earlier apply returned",
                argument="revision",
            )
        request = messages.RollbackRequest(
            revision=revision, break_readers=break_readers, request_id=new_request_id()
        )
        response = yield from self._caller.call(ROLLBACK, request, timeout)
        self.observe_revision(response.revision)
        self._schemas.clear()
        return ApplyResult(response.revision, new_changes(response.changes))

    def status(self, timeout: float) -> Operation[ClusterStatus]:
        response = yield from self._caller.call(STATUS, messages.StatusRequest(), timeout)
        return ClusterStatus(
            cluster=response.cluster_name,
            region=response.region,
            revision=response.global_revision,
            nodes={node.name: node.reachable for node in response.nodes},
            warnings=list(response.warnings),
            safety=response.safety,
            freshness={it.view: it.state for it in response.freshness if it.project == self.project},
        )

    def describe_training_set(
        self,
        service: str | None,
        features: Sequence[str] | None,
        timeout: float,
        definitions: Sequence[messages.DefinitionFile] = (),
    ) -> Operation[messages.DescribeTrainingSetResponse]:
        if service is not None:
            require_type("service", service, str, "give the name of a feature service")
        if features is not None:
            require_type("features", features, (list, tuple), 'give a list, such as ["view:*"]')
        request = messages.DescribeTrainingSetRequest(
            project=self.project,
            service=service,
            features=features,
            plan_version=PLAN_VERSION,
            definitions=definitions,
        )
        return (yield from self._caller.call(DESCRIBE_TRAINING_SET, request, timeout))

    def describe_trial(
        self, service: str | None, features: Sequence[str] | None, paths: Paths, timeout: float
    ) -> Operation[tuple[messages.DescribeTrainingSetResponse, list[messages.DefinitionFile]]]:
        """Plans a training set with definitions that are not applied. Also returns their files."""
        files = read_definitions(paths)
        plan = yield from _name_places(paths, self.describe_training_set(service, features, timeout, files))
        return plan, files

    def call(
        self, method: Method[Any], request: Any, timeout: float, delivery: Delivery | None = None
    ) -> Operation[Any]:
        return self._caller.call(method, request, timeout, delivery=delivery)

    def history_status(self, timeout: float) -> Operation[messages.HistoryStatusResponse]:
        request = messages.HistoryStatusRequest(project=self.project)
        return (yield from self._caller.call(HISTORY_STATUS, request, timeout))

    def wait_for_arrivals(self, names: set[str], through_us: int, timeout: float) -> Operation[None]:
        """Waits until the gateway's region has received all that these regions accepted before a time."""
        deadline = time.monotonic() + timeout
        while True:
            status = yield from self.history_status(FLUSH_CALL_SECONDS)
            senders = (it for it in status.regions if it.name in names and it.is_writing)
            late = [it.name for it in senders if it.arrived_through_us < through_us]
            if not late:
                return
            if time.monotonic() > deadline:
                raise DeadlineExceeded(
                    f"region {status.region} may not have received all writes from {', '.join(late)} up to"
                    f" {format_micros(through_us)}, so Atoll cannot tell yet which writes the latest"
                    " examples should see; check the replication lag with `atoll lag`, or use older"
                    " examples",
                    reason="DEADLINE",
                )
            yield Pause(FLUSH_PAUSE_SECONDS)

    def flush_history(
        self, regions: list[messages.HistoryRegion], paths: list[str], through_us: int | None, timeout: float
    ) -> Operation[None]:
        """Waits until these tables of the regions that still write are complete through a time, or now."""
        deadline, names = time.monotonic() + timeout, {region.name for region in regions}
        while through_us is None or _list_late(regions, through_us):
            if through_us is not None and time.monotonic() > deadline:
                raise DeadlineExceeded(_describe_late(regions, through_us), reason="DEADLINE")
            request = messages.FlushHistoryRequest(project=self.project, through_us=through_us, tables=paths)
            status = yield from self._caller.call(FLUSH_HISTORY, request, FLUSH_CALL_SECONDS)
            regions = [region for region in status.regions if region.name in names]
            through_us = status.now_us if through_us is None else through_us
            if _list_late(regions, through_us):
                yield Pause(FLUSH_PAUSE_SECONDS)

    def _with_schema(
        self, view: str, operation: Callable[[ViewSchema, bool], Operation[WriteResult]], timeout: float
    ) -> Operation[WriteResult]:
        """Runs an operation with a view's schema, and again if it fails because the view has changed."""
        cached = self._schemas.get(view)
        if cached is None or cached.expires <= time.monotonic():
            schema = yield from self.read_schema(view, timeout)
            return (yield from operation(schema, False))
        try:
            return (yield from operation(cached.schema, True))
        except Error as error:
            if not isinstance(error, InvalidArgument) and error.reason not in OUTDATED_SCHEMA_REASONS:
                raise
            schema = yield from self.read_schema(view, timeout)
            if schema == cached.schema:
                raise
        return (yield from operation(schema, False))

    def read_first_feature(self, view: str, timeout: float) -> Operation[str]:
        request = messages.GetRequest(project=self.project, object="view", name=view)
        found = yield from self._caller.call(GET, request, timeout)
        return json.loads(found.definition)["features"][0]["name"]

    def read_schema(self, view: str, timeout: float) -> Operation[ViewSchema]:
        """Returns the present types of a view's keys and features, which the client then remembers."""
        request = messages.GetRequest(
            project=self.project, object="view", name=view.partition("#")[0], include_streams=True
        )
        found = yield from self._caller.call(GET, request, timeout)
        entity = None
        if entity_name := ViewSchema.entity_of(found.definition):
            request = messages.GetRequest(project=self.project, object="entity", name=entity_name)
            entity = (yield from self._caller.call(GET, request, timeout)).definition
        schema = ViewSchema.from_definitions(view, found.definition, entity)
        self._schemas[view] = CachedSchema(schema, time.monotonic() + SCHEMA_SECONDS)
        return schema


def _list_late(regions: list[messages.HistoryRegion], through_us: int) -> list[messages.HistoryRegion]:
    return [region for region in regions if region.is_writing and region.complete_through_us < through_us]


def _describe_late(regions: list[messages.HistoryRegion], through_us: int) -> str:
    region = _list_late(regions, through_us)[0]
    if not region.complete_through_us:
        return (
            f"cannot tell how complete the history of region {region.name} is:"
            f" {region.problem or 'its first batch is still being written'}"
        )
    complete = format_micros(region.complete_through_us)
    return (
        f"the history of region {region.name} is complete through {complete}, but this call needs it"
        f" through {format_micros(through_us)}: {region.problem or 'it is still being written'}. Use older"
        " examples or a longer timeout"
    )


def _name_places(paths: Paths, call: Operation[Result]) -> Operation[Result]:
    """Makes a call with definitions, and rewrites its error as `name_places` does."""
    try:
        return (yield from call)
    except Error as error:
        error._reword(name_places(paths, error.message))
        raise


def _has_rounded_values(table: Table, schema: ViewSchema) -> bool:
    return any(
        is_rounded(name, column, schema.features[name])
        for name, column in table.columns.items()
        if name in schema.features
    )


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
    data: object, requests: dict[int, messages.WriteRequest], send: Send, backfill: BackfillRun | None
) -> Operation[WriteResult]:
    result = WriteResult(_data=data)
    for start, request in requests.items():
        request.request_id = new_request_id()
        if backfill is not None:
            backfill.number_request(request)
        delivery = Delivery()
        try:
            response = yield from _call_after(
                result.consistency_token, request, partial(send, request, delivery)
            )
        except Error as error:
            if delivery.address is not None:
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


def _check_view(view: object) -> None:
    require_type("view", view, str, 'give the name of a view first, such as "customer_activity"')


def new_request_id() -> bytes:
    """Returns a UUID of version 7, which starts with the time in milliseconds."""
    number = time.time_ns() // 1_000_000 << 80 | int.from_bytes(os.urandom(10), "big")
    number = number & ~(0xF << 76) | 0x7 << 76
    number = number & ~(0x3 << 62) | 0x2 << 62
    return number.to_bytes(16, "big")


def _to_table_data(data: object, schema: ViewSchema) -> object:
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
    if options.backfill is not None and options.backfill.known_time is not None:
        known.add(split_time_unit(options.backfill.known_time, "known_time")[0])
    if options.backfill is not None and options.backfill.deleted is not None:
        known.add(options.backfill.deleted)
    return [name for name in table.columns if name not in known]


def _check_keys(table: Table, schema: ViewSchema) -> None:
    missing = [key for key in schema.keys if key not in table.columns]
    if missing:
        raise InvalidArgument(
            f"the data has no column {missing[0]!r}, which is a join key of view {schema.name}; its columns"
            f" are {', '.join(table.columns) or 'none'}. Add the column, or use reset_index() if it is the"
            " index of a DataFrame",
            reason="MISSING_KEY",
            argument=missing[0],
        )


def _check_columns(table: Table, schema: ViewSchema, options: WriteOptions) -> None:
    _check_keys(table, schema)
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


def _warn_of_lost_events(schema: ViewSchema, result: WriteResult) -> None:
    if result.first_uncounted is not None:
        warn(describe_uncounted(f"{schema.kind} {schema.name}", result.uncounted, result.first_uncounted))


def _encode_keys(table: Table, schema: ViewSchema, zone: ZoneInfo | None) -> list[messages.KeyColumn]:
    return [encode_key(key, table.columns[key], key, kind, zone) for key, kind in schema.keys.items()]


def _parse_ack(ack: Ack) -> Any:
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
        keys=_encode_keys(table, schema, zone),
        features=features,
        event_times_us=_encode_event_times(table, options, zone),
    )
    backfill = None
    if (run := options.backfill) is not None:
        if run.known_time is not None:
            rows.features.append(_encode_known_times(table, run.known_time, zone))
        deleted_rows = [] if run.deleted is None else _find_deleted_rows(table, run.deleted)
        backfill = messages.Backfill(
            known_after_us=run.known_after_us, replace=run.replace, deleted_rows=deleted_rows
        )
    return messages.WriteRequest(
        project=project,
        writes=[rows],
        ack=_parse_ack(options.ack),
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


def read_rejected_row(row: messages.RejectedRow, start: int) -> RejectedRow:
    """Reads a row of a request whose first row has the index `start`."""
    return RejectedRow(start + row.row, row.reason, row.field, row.message)


def _add_response(result: WriteResult, response: messages.WriteResponse, start: int) -> None:
    """Adds the outcome of one request whose first row has the index `start`."""
    result.accepted += response.accepted
    result.superseded += response.superseded
    result.expired += response.expired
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
