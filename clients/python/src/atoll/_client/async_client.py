"""The client for asyncio."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable, Mapping, Sequence
from contextlib import closing
from datetime import date, timedelta
from typing import TYPE_CHECKING, Any

import grpc
import grpc.aio

from .._admin.builds import BuildStatus, list_builds, wait_for_builds
from .._admin.erasure import (
    ErasureReceipt,
    ErasureStatus,
    LiftedErasure,
    erase_keys,
    lift_erasure,
    read_erasure_status,
)
from .._admin.operations import apply_changes, list_definitions, plan_changes, read_status
from .._admin.registry import ApplyResult, ClusterStatus, Definitions, Paths, Plan
from .._admin.view_stats import ViewStats, read_sample, read_stats
from .._data.zones import resolve_zone
from .._lookups.operations import Lookups
from .._lookups.request import Matrix, OnStale, OnUnavailable, new_lookup_request
from .._lookups.result import LookupResult
from .._monitoring.models import check_manifest
from .._rpc.calls import Call, Caller, Operation, Result
from .._rpc.connection import Channels, ConnectionConfig, read_failure
from .._rpc.core import Core
from .._writes.operations import Writes
from .._writes.requests import Ack, Nulls, WriteOptions
from .._writes.result import WriteResult
from .._writes.rule import OnRejected, WriteRule
from .._writes.stream import AsyncWriteStream
from .._writes.writer import AsyncWriter
from ..errors import Error


class AsyncClient:
    """The asyncio version of `Client`, with the same arguments, results and errors.

    `AsyncClient` omits the methods for batch jobs and maintenance. Use a `Client` for `load`, `replace`,
    `undo`, `restore`, `export`, `explain`, `backfill`, `sync`, `training_set`, `skew_report`, `history` and
    `rollback`, and for logged features, models, drift and statistics over time.

    Examples:
        async with atoll.AsyncClient("localhost:6570", project="shop") as client:
            result = await client.lookup(features=["customer_activity:*"], shared={"customer_id": 17850})
    """

    def __init__(
        self,
        address: str | list[str] | None = None,
        *,
        project: str,
        time_zone: str | None = None,
        token: str | Callable[[], str] | None = None,
        token_file: str | os.PathLike[str] | None = None,
        ca_file: str | os.PathLike[str] | None = None,
        client_certificate_file: str | os.PathLike[str] | None = None,
        client_key_file: str | os.PathLike[str] | None = None,
    ) -> None:
        config = ConnectionConfig.new(
            address, token, token_file, ca_file, client_certificate_file, client_key_file
        )
        self._channels = Channels(config, grpc.aio)
        self._config = config
        self._core = Core(project, Caller(config.addresses), resolve_zone(time_zone))
        self._lookups = Lookups(self._core)
        self._writes = Writes(self._core)
        self._is_closed = False

    async def lookup(
        self,
        service: str | None = None,
        *,
        features: Sequence[str] | None = None,
        shared: Mapping[str, object] | None = None,
        rows: Any = None,
        max_staleness: str | float | timedelta | None = None,
        on_stale: OnStale = "fail",
        on_unavailable: OnUnavailable = "fail",
        consistency_token: bytes | None = None,
        timeout: float = 1.0,
        defaults: bool = True,
        event_times: bool = False,
        matrix: Matrix | None = None,
        request_id: str | None = None,
    ) -> LookupResult:
        """Reads the current feature values from the online store. See `Client.lookup`."""
        request = new_lookup_request(
            self._core.project,
            service,
            features=features,
            shared=shared,
            rows=rows,
            max_staleness=max_staleness,
            on_stale=on_stale,
            on_unavailable=on_unavailable,
            consistency_token=consistency_token,
            defaults=defaults,
            event_times=event_times,
            matrix=matrix,
            request_id=request_id,
            zone=self._core.zone,
        )
        return await self._run(self._lookups.lookup(request, timeout))

    async def write(
        self,
        view: str,
        data: Any,
        *,
        event_time: str | date | None = None,
        ack: Ack = "region",
        nulls: Nulls = "value",
        on_rejected: OnRejected = "fail",
        consistency_token: bytes | None = None,
        value_region: str | None = None,
        timeout: float = 10.0,
    ) -> WriteResult:
        """Writes rows to a feature view, or events to a stream. See `Client.write`."""
        options = WriteOptions(event_time, ack, nulls, consistency_token, value_region)
        return await self._run(self._writes.write(view, data, options, on_rejected, timeout))

    def writer(
        self,
        view: str,
        *,
        event_time: str | None = None,
        ack: Ack = "region",
        nulls: Nulls = "value",
        on_rejected: OnRejected = "fail",
        value_region: str | None = None,
        batch_rows: int = 1_000,
        max_delay: float = 0.05,
        queue_rows: int = 10_000,
        timeout: float = 10.0,
    ) -> AsyncWriter:
        """Creates an `AsyncWriter` that sends single rows in batches. See `Client.writer`."""
        options = WriteOptions(event_time, ack, nulls, value_region=value_region, is_streamed=True)
        stream = AsyncWriteStream(self._channels, self._config)
        return AsyncWriter(
            lambda rows: self._run(self._writes.write_part(view, rows, options, timeout), stream),
            stream.close,
            WriteRule(view, on_rejected),
            batch_rows=batch_rows,
            max_delay=max_delay,
            queue_rows=queue_rows,
        )

    async def delete(
        self,
        view: str,
        keys: Any,
        *,
        event_time: date | None = None,
        ack: Ack = "region",
        on_rejected: OnRejected = "fail",
        timeout: float = 10.0,
    ) -> WriteResult:
        """Deletes rows from a view. See `Client.delete`."""
        return await self._run(self._writes.delete(view, keys, event_time, ack, on_rejected, timeout))

    async def erase(self, entity: str, keys: Any, *, timeout: float = 60.0) -> ErasureReceipt:
        """Permanently erases all data about some keys. See `Client.erase`."""
        return await self._run(erase_keys(self._core, entity, keys, timeout))

    async def lift_erasure(self, entity: str, keys: Any, *, timeout: float = 60.0) -> LiftedErasure:
        """Lets erased keys have new data. See `Client.lift_erasure`."""
        return await self._run(lift_erasure(self._core, entity, keys, timeout))

    async def erasure_status(self, entity: str, keys: Any, *, timeout: float = 60.0) -> ErasureStatus:
        """Checks the progress of an erasure in each region. See `Client.erasure_status`."""
        return await self._run(read_erasure_status(self._core, entity, keys, timeout))

    async def builds(self, name: str | None = None, *, timeout: float = 30.0) -> list[BuildStatus]:
        """Reports which aggregate views are being built. See `Client.builds`."""
        return await self._run(list_builds(self._core, name, timeout))

    async def wait_for_builds(
        self, name: str | None = None, *, timeout: float = 3600.0, progress: bool = True
    ) -> None:
        """Waits until lookups reflect the definitions and all loads. See `Client.wait_for_builds`."""
        await self._run(wait_for_builds(self._core, name, timeout, progress=progress))

    async def stats(self, view: str, *, timeout: float = 30.0) -> ViewStats:
        """Summarizes the data in a view. See `Client.stats`."""
        return await self._run(read_stats(self._core, view, timeout))

    async def sample(self, view: str, rows: int = 10, *, timeout: float = 30.0) -> list[dict[str, Any]]:
        """Returns up to 1,000 of a view's rows. See `Client.sample`."""
        return await self._run(read_sample(self._core, view, rows, timeout))

    async def definitions(self, *, timeout: float = 30.0) -> Definitions:
        """Fetches the project's current definitions. See `Client.definitions`."""
        return await self._run(list_definitions(self._core, timeout))

    async def plan(self, paths: Paths, *, prune: bool = False, timeout: float = 30.0) -> Plan:
        """Shows what `apply` would change, without changing anything. See `Client.plan`."""
        return await self._run(plan_changes(self._core, paths, prune, timeout))

    async def apply(
        self,
        paths: Paths,
        *,
        prune: bool = False,
        break_readers: bool = False,
        expect_revision: int | None = None,
        timeout: float = 30.0,
    ) -> ApplyResult:
        """Creates or updates the project's definitions. See `Client.apply`."""
        return await self._run(
            apply_changes(self._core, paths, prune, break_readers, expect_revision, timeout)
        )

    async def check_manifest(
        self, manifest: Mapping[str, Any], *, service: str | None = None, timeout: float = 30.0
    ) -> None:
        """Checks that a service gives a model what it was trained on. See `Client.check_manifest`."""
        await self._run(check_manifest(self._core, manifest, service, timeout))

    async def status(self, *, timeout: float = 5.0) -> ClusterStatus:
        """Reports the cluster's health. See `Client.status`."""
        return await self._run(read_status(self._core, timeout))

    async def close(self) -> None:
        """Closes the connections. Later calls raise `Error`."""
        self._is_closed = True
        for channel in self._channels.take_all():
            await channel.close()

    if not TYPE_CHECKING:
        # Only for the message: type checkers must still refuse a plain `with`.
        def __enter__(self):
            raise Error("an AsyncClient needs `async with`; without asyncio, use atoll.Client")

        def __exit__(self, *exception):
            pass

    async def __aenter__(self) -> AsyncClient:
        return self

    async def __aexit__(self, *exception: object) -> None:
        await self.close()

    async def _run(self, operation: Operation[Result], stream: AsyncWriteStream | None = None) -> Result:
        """Carries out the steps of an operation. Only writers have a stream."""
        reply: object = None
        # An operation that is cancelled or interrupted must learn of that at once.
        with closing(operation):
            while True:
                try:
                    step = operation.send(reply)
                except StopIteration as end:
                    return end.value
                if isinstance(step, Call):
                    reply = await self._call(step, stream)
                else:
                    await asyncio.sleep(step.seconds)
                    reply = None

    async def _call(self, call: Call, stream: AsyncWriteStream | None) -> object:
        if self._is_closed:
            raise Error("the client is closed; create a new one")
        if stream is not None:
            if call.method.is_stream:
                return await stream.call(call)
            stream.close()
        method = self._channels.method(call, asyncio.get_running_loop())
        try:
            return await method(call.request, timeout=call.timeout, metadata=self._config.metadata(call))
        except grpc.RpcError as error:
            return read_failure(error)
