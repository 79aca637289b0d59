"""The streams of writers, against a gateway that answers as each test says."""

import asyncio
import multiprocessing
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import grpc
import pytest

import atoll
from atoll import _messages as messages

ROWS = [{"user_id": number, "orders": number} for number in range(3)]


class FaultyGateway(grpc.GenericRpcHandler):
    """Passes calls to a real gateway. Each fault replaces the acknowledgement of one request."""

    def __init__(self, address: str) -> None:
        self.faults: list[str] = []
        self.streams: list[list[bytes]] = []
        self.timeouts: list[str] = []
        self.is_over = threading.Event()
        self.channel = grpc.insecure_channel(address)
        self.server = grpc.server(ThreadPoolExecutor(4), handlers=[self])
        self.address = f"127.0.0.1:{self.server.add_insecure_port('127.0.0.1:0')}"

    def service(self, handler_call_details: Any) -> Any:
        path = handler_call_details.method
        if path.endswith("/WriteStream"):
            return grpc.stream_stream_rpc_method_handler(self.write_stream)
        return grpc.unary_unary_rpc_method_handler(lambda data, _: self.channel.unary_unary(path)(data))

    def write_stream(self, requests: Iterator[bytes], context: Any) -> Iterator[bytes]:
        request_ids: list[bytes] = []
        self.streams.append(request_ids)
        self.timeouts.append(dict(context.invocation_metadata())["atoll-request-timeout"])
        forward = self.channel.stream_stream("/atoll.v1.FeatureService/WriteStream")
        for request in requests:
            request_ids.append(messages.WriteRequest.FromString(request).request_id)
            (ack,) = forward(iter([request]))
            fault = self.faults.pop(0) if self.faults else None
            if fault == "break":
                context.abort(grpc.StatusCode.UNAVAILABLE, "connection reset")
            elif fault == "end":
                return
            elif fault == "hang":
                self.is_over.wait(60)
            elif fault == "overloaded":
                error = messages.WriteError(code=8, reason="OVERLOADED", retry_after_us=1_000)
                ack = messages.WriteAck(error=error).SerializeToString()
            elif fault == "denied":
                error = messages.WriteError(code=7, reason="PERMISSION_DENIED", message="no writes")
                ack = messages.WriteAck(error=error).SerializeToString()
            yield ack


@pytest.fixture
def gateway(address: str) -> Iterator[FaultyGateway]:
    gateway = FaultyGateway(address)
    gateway.server.start()
    yield gateway
    gateway.is_over.set()
    gateway.server.stop(0).wait()
    gateway.channel.close()


def write_rows(address: str, is_async: bool, timeout: float = 60) -> int:
    """Writes each row as a batch of its own, and returns the number of accepted rows."""

    async def write() -> int:
        async with atoll.AsyncClient(address, project="lab") as client:
            async with client.writer("profile", batch_rows=1, timeout=timeout) as writer:
                for row in ROWS:
                    await writer.write(row)
            return writer.result.accepted

    if is_async:
        return asyncio.run(write())
    with atoll.Client(address, project="lab") as client:
        with client.writer("profile", batch_rows=1, timeout=timeout) as writer:
            for row in ROWS:
                writer.write(row)
        return writer.result.accepted


both_clients = pytest.mark.parametrize("is_async", [False, True])


@both_clients
def test_batches_share_a_stream(
    gateway: FaultyGateway, is_async: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    # The result must not depend on how fast the machine is.
    monkeypatch.setattr("atoll._writes.stream.MAX_STREAM_SECONDS", 600)
    monkeypatch.setattr("atoll._writes.writer.IDLE_SECONDS", 600)
    assert write_rows(gateway.address, is_async, timeout=600) == len(ROWS)
    assert [len(set(request_ids)) for request_ids in gateway.streams] == [len(ROWS)]
    assert 590_000 < int(gateway.timeouts[0].removesuffix("m")) <= 600_000


@both_clients
@pytest.mark.parametrize("fault", ["break", "end", "overloaded"])
def test_batch_is_repeated_with_its_request_id(gateway: FaultyGateway, fault: str, is_async: bool) -> None:
    gateway.faults = [fault]
    assert write_rows(gateway.address, is_async) == len(ROWS)
    first, repeated, *others = [request_id for stream in gateway.streams for request_id in stream]
    assert first == repeated and len({first, *others}) == len(ROWS)


@both_clients
def test_refused_batch_raises_its_error(gateway: FaultyGateway, is_async: bool) -> None:
    gateway.faults = ["denied"]
    with pytest.raises(atoll.PermissionDenied, match="no writes"):
        write_rows(gateway.address, is_async)


@both_clients
def test_batch_without_acknowledgement_ends_at_the_timeout(gateway: FaultyGateway, is_async: bool) -> None:
    gateway.faults = ["hang"]
    with pytest.raises(atoll.DeadlineExceeded):
        write_rows(gateway.address, is_async, timeout=1)


@both_clients
def test_writer_uses_the_next_address(address: str, is_async: bool) -> None:
    assert write_rows(f"127.0.0.1:9,{address}", is_async) == len(ROWS)


def test_writer_moves_to_the_next_gateway_when_its_own_stops(gateway: FaultyGateway, address: str) -> None:
    with atoll.Client(f"{gateway.address},{address}", project="lab") as client:
        with client.writer("profile", timeout=60) as writer:
            writer.write(ROWS[0])
            writer.flush()
            # The gateway takes no new calls, and waits for the end of the stream.
            has_stopped = gateway.server.stop(grace=60)
            count = 1
            while not has_stopped.is_set():
                writer.write(ROWS[1])
                writer.flush()
                count += 1
            writer.write(ROWS[2])
        assert writer.result.accepted == count + 1


@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
def test_process_can_fork_while_a_stream_is_open(client: atoll.Client) -> None:
    with client.writer("profile") as writer:
        for row in ROWS:
            writer.write(row)
            writer.flush()
            child = multiprocessing.get_context("fork").Process(target=client.status)
            child.start()
            child.join(20)
            assert child.exitcode == 0
    assert writer.result.accepted == len(ROWS)
