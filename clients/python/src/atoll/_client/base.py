"""The connection of the synchronous client, and the steps that several groups of its methods share."""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import closing
from functools import partial
from typing import TYPE_CHECKING, Any
from zoneinfo import ZoneInfo

import grpc
from google.protobuf.message import Message

from .. import _messages as messages
from .._admin.command import run_command
from .._data.features import ViewSchema
from .._history.access import Access, HistoryAccess, StorageOptions
from .._history.status import flush_history, wait_for_arrivals
from .._history.tables import list_paths
from .._lookups.operations import Lookups
from .._rpc.calls import Call, Caller, Method, Operation, Result
from .._rpc.connection import FORK_BARRIER, Channels, ConnectionConfig, read_failure
from .._rpc.core import Core
from .._rpc.token import TokenSource
from .._training.planning import describe_view
from .._writes.operations import Writes
from .._writes.stream import WriteStream
from .._writes.writer import WriterSet
from ..errors import Error

if TYPE_CHECKING:
    from .._training.job import Flush, TrainingJob


class ClientBase:
    """Carries out operations with blocking calls."""

    def __init__(self, config: ConnectionConfig, project: str, zone: ZoneInfo | None) -> None:
        self._channels = Channels(config, grpc)
        self._config = config
        self._core = Core(project, Caller(config.addresses), zone)
        self._lookups = Lookups(self._core)
        self._writes = Writes(self._core)
        self._writers = WriterSet()
        self._is_closed = False

    def close(self) -> None:
        """Flushes and closes all open writers, and then closes the connections.

        Calls on a closed client raise `Error`.
        """
        try:
            self._writers.close()
        finally:
            self._is_closed = True
            for channel in self._channels.take_all():
                channel.close()

    def _run(self, operation: Operation[Result], stream: WriteStream | None = None) -> Result:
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
                    reply = self._call(step, stream)
                else:
                    time.sleep(step.seconds)
                    reply = None

    def _call(self, call: Call, stream: WriteStream | None) -> object:
        if self._is_closed:
            raise Error("the client is closed; create a new one")
        if stream is not None:
            if call.method.is_stream:
                return stream.call(call)
            stream.close()
        try:
            with FORK_BARRIER:
                method = self._channels.method(call)
                return method(call.request, timeout=call.timeout, metadata=self._config.metadata(call))
        except grpc.RpcError as error:
            return read_failure(error)

    def _run_command(self, name: list[str], options: list[str], timeout: float | None) -> dict[str, Any]:
        arguments = [*name, f"--project={self._core.project}", *options]
        return run_command(self._config, self._core.zone, arguments, timeout)

    def _read_schema(self, view: str, timeout: float) -> ViewSchema:
        return self._run(self._core.read_schema(view, timeout))

    def _describe_view(self, view: str, timeout: float) -> messages.DescribeTrainingSetResponse:
        return self._run(describe_view(self._core, view, timeout))

    def _access_history(
        self, access: Access | None, storage_options: StorageOptions, timeout: float
    ) -> HistoryAccess:
        return HistoryAccess(_HistoryGateway(self, timeout), access, storage_options)

    def _new_flush(self, paths: list[str], timeout: float) -> Flush:
        return lambda regions, through: self._run(flush_history(self._core, regions, paths, through, timeout))

    def _new_training_job(
        self,
        plan: messages.DescribeTrainingSetResponse,
        status: messages.HistoryStatusResponse,
        access: HistoryAccess,
        timeout: float,
    ) -> TrainingJob:
        # Model servers never need this module, so `import atoll` leaves it out.
        from .._training.job import TrainingJob

        return TrainingJob(
            project=self._core.project,
            service=None,
            plan=plan,
            status=status,
            pinned=None,
            definitions=[],
            flush=self._new_flush(list_paths(plan.views), timeout),
            wait_for_arrivals=lambda names, through: self._run(
                wait_for_arrivals(self._core, names, through, timeout)
            ),
            time="event_time",
            known="available",
            allow_gaps=False,
            access=access,
            zone=self._core.zone,
        )


class _HistoryGateway:
    """Makes the calls with which the history is read, each with the same timeout."""

    def __init__(self, client: ClientBase, timeout: float) -> None:
        self.project = client._core.project
        self._client = client
        self._timeout = timeout

    def call(self, method: Method[Any], request: Message) -> Any:
        return self._client._run(self._client._core.call(method, request, self._timeout))

    def for_executors(self) -> Callable[[], _HistoryGateway]:
        config = self._client._config
        token = config.token.get() if config.token else None
        # A function that returns tokens may not work in another process, so executors get the present token.
        return partial(self._connect, config.with_token(None), token, self.project, self._timeout)

    @classmethod
    def _connect(
        cls, config: ConnectionConfig, token: str | None, project: str, timeout: float
    ) -> _HistoryGateway:
        client = ClientBase(config.with_token(TokenSource.new(token, None)), project, None)
        return cls(client, timeout)

    def close(self) -> None:
        self._client.close()
