"""The streams over which writers send their batches.

A stream carries one request at a time, so the retries of `_rpc.calls` apply as they do to single calls. It
opens with the first request, and closes after a failure, after a second, and while its writer is idle.
"""

from __future__ import annotations

import asyncio
import math
import queue
import threading
import time
from contextlib import ExitStack, suppress
from typing import Any

import grpc

from .. import _messages as messages
from .._rpc.calls import Call
from .._rpc.connection import FORK_BARRIER, Channels, ConnectionConfig, read_failure
from ..errors import DEADLINE_EXCEEDED, UNAVAILABLE, CallFailure

# A timeout in a header has at most 8 digits.
MAX_TIMEOUT_MILLIS = 99_999_999

# A gateway that stops waits some seconds for its open streams and then cuts them, which leaves the
# outcome of a request unknown. A new stream is refused before it sends anything, and another gateway
# takes it.
MAX_STREAM_SECONDS = 1.0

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


class _OpenStream:
    """A stream of grpcio, and the call that opened it."""

    def __init__(self, stream: Any, first: Call) -> None:
        self.stream = stream
        self._first = first
        self._end = time.monotonic() + MAX_STREAM_SECONDS

    def can_carry(self, call: Call) -> bool:
        # A retry has less time than later requests, so the stream that it opened is not kept for them.
        return (
            (self._first.address, self._first.is_bulk) == (call.address, call.is_bulk)
            and math.isclose(self._first.timeout, call.timeout, rel_tol=0.01)
            and time.monotonic() < self._end
            and not self.stream.done()
        )


class WriteStream:
    """The stream of a `Writer`. Only the writer's thread uses it."""

    def __init__(self, channels: Channels, config: ConnectionConfig) -> None:
        self._channels = channels
        self._config = config
        self._open: _OpenStream | None = None
        self._requests: queue.SimpleQueue[object] = queue.SimpleQueue()
        self._cleanup = ExitStack()

    def call(self, call: Call) -> messages.WriteAck | CallFailure:
        """Sends a request, and waits for its acknowledgement."""
        if self._open is None or not self._open.can_carry(call):
            self.close()
            self._open = _OpenStream(self._open_stream(call), call)
        acks = self._open.stream
        self._requests.put(call.request)
        timer = threading.Timer(call.timeout, acks.cancel)
        timer.daemon = True
        timer.start()
        try:
            reply = _read_ack(next(acks))
        except StopIteration:
            reply = ENDED
        except grpc.RpcError as error:
            reply = TIMED_OUT if acks.cancelled() else read_failure(error)
        finally:
            timer.cancel()
            timer.join()
        if isinstance(reply, CallFailure) or FORK_BARRIER.is_forking:
            self.close()
        return reply

    def _open_stream(self, call: Call) -> Any:
        # For gRPC, an open stream is a call in progress.
        self._cleanup.enter_context(FORK_BARRIER)
        requests = self._requests = queue.SimpleQueue()
        method = self._channels.method(call)
        acks = method(iter(requests.get, None), metadata=_stream_metadata(self._config, call))
        has_ended = threading.Event()
        acks.add_done_callback(lambda _: has_ended.set())

        def end() -> None:
            requests.put(None)
            # The gateway ends the stream in turn. After `cancel`, gRPC would still be busy with it.
            if not has_ended.wait(MAX_STREAM_SECONDS):
                acks.cancel()

        self._cleanup.callback(end)
        return acks

    def close(self) -> None:
        self._open = None
        self._cleanup.close()


class AsyncWriteStream:
    """The stream of an `AsyncWriter`."""

    def __init__(self, channels: Channels, config: ConnectionConfig) -> None:
        self._channels = channels
        self._config = config
        self._open: _OpenStream | None = None

    async def call(self, call: Call) -> messages.WriteAck | CallFailure:
        """Sends a request, and waits for its acknowledgement."""
        if self._open is None or not self._open.can_carry(call):
            self.close()
            method = self._channels.method(call, asyncio.get_running_loop())
            self._open = _OpenStream(method(metadata=_stream_metadata(self._config, call)), call)
        try:
            reply = await asyncio.wait_for(_exchange(self._open.stream, call), call.timeout)
        except TimeoutError:
            reply = TIMED_OUT
        except grpc.RpcError as error:
            reply = read_failure(error)
        if isinstance(reply, CallFailure):
            self.close()
        return reply

    def close(self) -> None:
        if self._open is not None:
            self._open.stream.cancel()
        self._open = None


async def _exchange(stream: Any, call: Call) -> messages.WriteAck | CallFailure:
    # If the stream has ended, only `read` tells why.
    with suppress(asyncio.InvalidStateError, grpc.RpcError):
        await stream.write(call.request)
    ack = await stream.read()
    return _read_ack(ack) if isinstance(ack, messages.WriteAck) else ENDED
