"""The streams over which writers send their batches.

A stream carries one request at a time, so the retries of `_calls` apply as they do to single calls. It
opens with the first request, and closes after a failure and while its writer is idle.
"""

from __future__ import annotations

import asyncio
import math
import queue
import threading
from contextlib import ExitStack, suppress
from typing import Any

import grpc

from . import _messages as messages
from ._calls import Call
from ._connection import FORK_GATE, Channels, ConnectionConfig, read_failure
from .errors import DEADLINE_EXCEEDED, UNAVAILABLE, CallFailure

# A timeout in a header has at most 8 digits.
MAX_TIMEOUT_MILLIS = 99_999_999

TIMED_OUT = CallFailure(DEADLINE_EXCEEDED, "the request was not acknowledged in time")
ENDED = CallFailure(UNAVAILABLE, "the gateway ended the stream")


def _stream_metadata(config: ConnectionConfig, call: Call) -> list[tuple[str, str]]:
    millis = min(math.ceil(call.timeout * 1_000), MAX_TIMEOUT_MILLIS)
    return [*config.metadata(call), ("atoll-request-timeout", f"{millis}m")]


def _read_ack(ack: messages.WriteAck) -> messages.WriteAck | CallFailure:
    if not ack.HasField("error"):
        return ack
    error = ack.error
    retry_after = error.retry_after_us / 1e6 if error.HasField("retry_after_us") else None
    return CallFailure(error.code, error.message, error.reason, error.field or None, retry_after)


def _is_compatible(first: Call | None, call: Call) -> bool:
    """Whether the stream that `first` opened can carry `call`.

    A retry has less time than later requests, so the stream that it opened is not kept for them.
    """
    return (
        first is not None
        and (first.address, first.is_bulk) == (call.address, call.is_bulk)
        and math.isclose(first.timeout, call.timeout, rel_tol=0.01)
    )


class WriteStream:
    """The stream of a `Writer`. Only the writer's thread uses it."""

    def __init__(self, channels: Channels, config: ConnectionConfig) -> None:
        self._channels = channels
        self._config = config
        self._first_call: Call | None = None
        self._requests: queue.SimpleQueue[object] = queue.SimpleQueue()
        self._acks: Any = None
        self._cleanup = ExitStack()

    def call(self, call: Call) -> messages.WriteAck | CallFailure:
        """Sends a request, and waits for its acknowledgement."""
        if not _is_compatible(self._first_call, call):
            self._open(call)
        self._requests.put(call.request)
        timer = threading.Timer(call.timeout, self._acks.cancel)
        timer.daemon = True
        timer.start()
        try:
            reply = _read_ack(next(self._acks))
        except StopIteration:
            reply = ENDED
        except grpc.RpcError as error:
            reply = TIMED_OUT if self._acks.cancelled() else read_failure(error)
        finally:
            timer.cancel()
        # The timer may have ended the stream just after the acknowledgement.
        if isinstance(reply, CallFailure) or self._acks.done() or FORK_GATE.is_forking:
            self.close()
        return reply

    def _open(self, call: Call) -> None:
        self.close()
        # For gRPC, an open stream is a call in progress.
        self._cleanup.enter_context(FORK_GATE)
        self._requests = queue.SimpleQueue()
        self._cleanup.callback(self._requests.put, None)
        requests = iter(self._requests.get, None)
        self._acks = self._channels.method(call)(requests, metadata=_stream_metadata(self._config, call))
        self._cleanup.callback(self._acks.cancel)
        self._first_call = call

    def close(self) -> None:
        self._first_call = None
        self._cleanup.close()


class AsyncWriteStream:
    """The stream of an `AsyncWriter`."""

    def __init__(self, channels: Channels, config: ConnectionConfig) -> None:
        self._channels = channels
        self._config = config
        self._first_call: Call | None = None
        self._stream: Any = None

    async def call(self, call: Call) -> messages.WriteAck | CallFailure:
        """Sends a request, and waits for its acknowledgement."""
        if not _is_compatible(self._first_call, call):
            self.close()
            method = self._channels.method(call, asyncio.get_running_loop())
            self._stream = method(metadata=_stream_metadata(self._config, call))
            self._first_call = call
        try:
            reply = await asyncio.wait_for(self._exchange(call), call.timeout)
        except asyncio.TimeoutError:
            reply = TIMED_OUT
        except grpc.RpcError as error:
            reply = read_failure(error)
        if isinstance(reply, CallFailure):
            self.close()
        return reply

    async def _exchange(self, call: Call) -> messages.WriteAck | CallFailure:
        # If the stream has ended, only `read` tells why.
        with suppress(asyncio.InvalidStateError, grpc.RpcError):
            await self._stream.write(call.request)
        ack = await self._stream.read()
        return _read_ack(ack) if isinstance(ack, messages.WriteAck) else ENDED

    def close(self) -> None:
        if self._first_call is not None:
            self._stream.cancel()
        self._first_call = None
