"""A write of events counts each of them once, or none, whatever goes wrong."""

from __future__ import annotations

import asyncio
import json
import uuid
from typing import Any

import pandas as pd
import pytest
from shop import Shop, now

import atoll
from atoll._rpc.calls import Call, new_request_id
from atoll.errors import DEADLINE_EXCEEDED, CallFailure

TAPS = """
views:
  - name: taps
    events: { fields: [{ name: force, type: float32 }] }
    features: [{ name: count, aggregate: count, window: 1h }]
"""
PAYMENTS = """
streams:
  - name: payments
    event_id: payment_id
    fields: [{ name: payment_id, type: int64 }, { name: id, type: int64 }]
views: [{ name: paid, stream: payments, features: [{ name: count, aggregate: count, window: 1h }] }]
"""


def lose_response(client: atoll.Client, number: int) -> None:
    """Lets the server execute a write, and the client miss its response."""
    call_server, writes = client._call, []

    def call(call: Call, stream: Any) -> object:
        response = call_server(call, stream)
        if not call.method.is_write:
            return response
        writes.append(call)
        return CallFailure(DEADLINE_EXCEEDED, "Deadline Exceeded") if len(writes) == number else response

    client._call = call


def test_bad_row_of_a_large_write_is_named_and_nothing_counts(store: Shop) -> None:
    store.define(TAPS)
    for name, value in [("force", 1e300), ("force", "hard"), ("id", None), ("event_time", None)]:
        events: dict[str, list[Any]] = {
            "id": [1] * 12_000,
            "force": [1.0] * 12_000,
            "event_time": [now()] * 12_000,
        }
        events[name][11_500] = value
        with pytest.raises(atoll.InvalidArgument, match="row 11500"):
            store.write("taps", events)
    assert store.served("taps:count", [1]) == [0]

    store.define("views: [{ name: carts, features: [{ name: items, type: list<int32> }] }]")
    with pytest.raises(atoll.InvalidArgument, match="row 1 is"):
        store.write("carts", {"id": [1, 2], "items": [[1, 2, 3], [2**40]]})


def test_repeated_call_counts_once_after_a_timeout_and_again_after_a_success(store: Shop) -> None:
    store.define(TAPS)
    events = pd.DataFrame({"id": [1] * 20_005, "event_time": now()})
    lose_response(store, 2)
    with pytest.raises(atoll.DeadlineExceeded, match=r"confirmed 10,000 events.* repeat the whole call"):
        store.write("taps", events, timeout=60)
    assert store.write("taps", events, timeout=60).accepted == 20_005
    assert store.served("taps:count", [1]) == [20_005]
    store.write("taps", events, timeout=60)
    assert store.served("taps:count", [1]) == [40_010]


def test_failed_batch_of_a_writer_can_be_repeated(store: Shop) -> None:
    store.define(TAPS)
    lose_response(store, 1)
    writer = store.writer("taps")
    with pytest.raises(atoll.DeadlineExceeded, match=r"result.unconfirmed"), writer:
        writer.write({"id": 1, "event_time": now()})
    assert store.write("taps", writer.result.unconfirmed).accepted == 1
    assert store.served("taps:count", [1]) == [1]


@pytest.mark.filterwarnings("error")
def test_any_client_can_repeat_events_with_ids(store: Shop) -> None:
    store.define(PAYMENTS)
    events = {"payment_id": [1, 2, 2], "id": [1, 1, 1], "event_time": [now()] * 3}
    lose_response(store, 1)
    with pytest.raises(atoll.DeadlineExceeded, match="it is safe to write the same rows"):
        store.write("payments", events)
    with atoll.Client(store.address, project=store.project) as other:
        result = other.write("payments", events)
        assert (result.accepted, result.duplicates) == (3, 3)
        assert "duplicates 3" in repr(result)
        with other.writer("payments") as writer:
            for payment_id in 2, 3:
                writer.write({"payment_id": payment_id, "id": 1, "event_time": now()})
        assert (writer.result.accepted, writer.result.duplicates) == (2, 1)
    assert store.served("paid:count", [1]) == [3]


def test_write_that_failed_before_the_stream_got_its_id_still_counts_once(store: Shop) -> None:
    store.define(PAYMENTS.replace("event_id: payment_id", ""))
    event = {"payment_id": 1, "id": 1, "event_time": now()}
    lose_response(store, 1)
    with pytest.raises(atoll.DeadlineExceeded, match="repeat the whole call"):
        store.write("payments", event)
    store.define(PAYMENTS)
    assert store.write("payments", event).accepted == 1
    assert store.served("paid:count", [1]) == [1]


def test_cancelled_write_can_be_repeated(store: Shop) -> None:
    store.define(TAPS)
    event = {"id": 1, "event_time": now()}

    async def write_twice() -> None:
        async with atoll.AsyncClient(store.address, project=store.project) as client:
            call_server = client._call

            async def cancel_after_write(call: Call, stream: Any) -> object:
                response = await call_server(call, stream)
                if call.method.is_write:
                    raise asyncio.CancelledError
                return response

            client._call = cancel_after_write
            with pytest.raises(asyncio.CancelledError):
                await client.write("taps", event)
            client._call = call_server
            await client.write("taps", event)

    asyncio.run(write_twice())
    assert store.served("taps:count", [1]) == [1]


def test_command_resumes_at_the_unconfirmed_request(store: Shop) -> None:
    store.define(TAPS)
    path = store.folder / "taps.jsonl"
    path.write_text((json.dumps({"id": 1, "event_time": now().isoformat()}) + "\n") * 1_003)
    place = f"1001:{uuid.UUID(bytes=new_request_id())}"
    for _ in range(2):
        store.run("write", "--view", "taps", "--file", path, "--resume", place).check_returncode()
    assert store.served("taps:count", [1]) == [3]


def test_second_version_is_refused_until_writers_name_theirs(store: Shop) -> None:
    store.define(TAPS + "services: [{ name: model, features: ['taps:*'] }]")
    second = TAPS.replace("name: taps", "name: taps\n    version: 2")
    advice = "breaks writers that name no version; change them to write to taps@1"
    with pytest.raises(atoll.Error, match=advice):
        store.define(second)
    store.write("taps", {"id": 1}, event_time=now())
    store.define(second, break_readers=True)
    store.write("taps@1", {"id": 1}, event_time=now())
