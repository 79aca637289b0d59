"""A call that does not store every row fails, and an event that no view counts causes a warning."""

from __future__ import annotations

import asyncio
import pickle
from collections.abc import Callable
from typing import Any

import pyarrow as pa
import pytest
from server import wait_for
from shop import DAY, HOUR, Shop, now
from test_event_writes import lose_response

import atoll
from atoll import _messages as messages
from atoll._rpc.calls import Call

DEFINITIONS = """
streams: [{ name: orders, fields: [{ name: id, type: int64 }] }]
views:
  - name: listing
    ttl: 30d
    features: [{ name: price, type: float64, checks: { min: 0, on_violation: reject } }]
  - { name: buying, stream: orders, features: [{ name: orders, aggregate: count, window: 7d }] }
"""

PRICES = [5.0, -1.0, 5.0, -2.0, 5.0]
MESSAGE = r'rejected 2 rows, and {}.* row 1: .*-1.* row 3: .*-2.*on_rejected="skip"'
UNCHANGED = "has not changed the history"


@pytest.fixture
def shop(store: Shop) -> Shop:
    store.define(DEFINITIONS)
    return store


def new_rows() -> pa.Table:
    return pa.table({"id": range(5), "price": PRICES, "event_time": [now() - HOUR] * 5})


def write_with_writer(shop: Shop, **options: Any) -> atoll.WriteTotals:
    with shop.writer("listing", max_delay=600, **options) as writer:
        for row in new_rows().to_pylist():
            writer.write(row)
    return writer.result


async def write_async(shop: Shop, **options: Any) -> atoll.WriteResult:
    async with atoll.AsyncClient(shop.address, project=shop.project) as client:
        return await client.write("listing", new_rows(), **options)


async def write_with_async_writer(shop: Shop, **options: Any) -> atoll.WriteTotals:
    async with atoll.AsyncClient(shop.address, project=shop.project) as client:
        async with client.writer("listing", max_delay=600, **options) as writer:
            for row in new_rows().to_pylist():
                await writer.write(row)
        return writer.result


CALLS: dict[str, Callable[..., Any]] = {
    "write": lambda shop, **options: shop.write("listing", new_rows(), **options),
    "load": lambda shop, **options: shop.load("listing", new_rows().to_reader(2), **options),
    "backfill": lambda shop, **options: shop.backfill("listing", new_rows(), known_after="0s", **options),
    "backfill of a stream": lambda shop, **options: shop.backfill(
        "listing", new_rows().to_reader(2), known_after="0s", **options
    ),
    "writer": write_with_writer,
    "async write": lambda shop, **options: asyncio.run(write_async(shop, **options)),
    "async writer": lambda shop, **options: asyncio.run(write_with_async_writer(shop, **options)),
}


def change_responses(client: atoll.Client, change: Callable[[messages.WriteResponse], None]) -> None:
    call_server = client._call

    def call(call: Call, stream: Any) -> object:
        reply: Any = call_server(call, stream)
        if call.method.is_write:
            change(reply.response if call.method.is_stream else reply)
        return reply

    client._call = call


def leave_first_row_unconfirmed(response: messages.WriteResponse) -> None:
    response.accepted -= 1
    response.unknown.append(0)


@pytest.mark.parametrize("name", CALLS)
def test_rejected_row_fails_the_call_unless_it_is_skipped(shop: Shop, name: str) -> None:
    with pytest.raises(atoll.InvalidArgument, match="on_rejected is 'ignore'"):
        CALLS[name](shop, on_rejected="ignore")
    assert shop.served("listing:price", [0]) == [None]

    effect = UNCHANGED if "backfill" in name else r"has written the others \(3 rows\)"
    with pytest.raises(atoll.RowsRejected, match=MESSAGE.format(effect)) as error:
        CALLS[name](shop)
    assert (error.value.reason, error.value.argument) == ("CHECK_FAILED", "price")
    if "backfill" not in name:
        assert shop.served("listing:price", [0, 1, 4]) == [5.0, None, 5.0]
    copied = pickle.loads(pickle.dumps(error.value))
    for result in (error.value.result, copied.result, CALLS[name](shop, on_rejected="skip")):
        assert (result.accepted, [row.row for row in result.rejected_rows]) == (3, [1, 3])


@pytest.mark.parametrize("name", [name for name in CALLS if "async" not in name])
def test_unconfirmed_row_always_fails_the_call(shop: Shop, name: str) -> None:
    change_responses(shop, leave_first_row_unconfirmed)
    effect = UNCHANGED if "backfill" in name else "has written"
    with pytest.raises(atoll.DeadlineExceeded, match=rf"did not confirm 1 row \(0\).* {effect}") as error:
        CALLS[name](shop, on_rejected="skip")
    assert error.value.result.unknown == [0]
    with pytest.raises(atoll.RowsRejected, match=r"row 1: .* did not confirm 1 row"):
        CALLS[name](shop)


def test_deletion_fails_unless_every_key_is_deleted(shop: Shop) -> None:
    def reject_second_key(response: messages.WriteResponse) -> None:
        response.accepted -= 1
        response.rejected.add(row=1, reason="NO_PRIMARY", message="its shard has no primary")

    change_responses(shop, reject_second_key)
    with pytest.raises(atoll.RowsRejected, match="row 1: its shard has no primary"):
        shop.delete("listing", {"id": [1, 2]})
    assert shop.delete("listing", {"id": [1, 2]}, on_rejected="skip").accepted == 1


def test_superseded_expired_and_erased_rows_are_no_failure(shop: Shop) -> None:
    shop.write("listing", {"id": 1, "price": 1.0})
    shop.erase("customer", {"id": 3})
    times = [now() - HOUR, now() - 40 * DAY, now() - HOUR]
    rows = pa.table({"id": [1, 2, 3], "price": [2.0] * 3, "event_time": times})
    for call in (shop.write, shop.load):
        result = call("listing", rows)
        assert (result.accepted, result.erased) == (3, 1)
    assert shop.served("listing:price", [1, 2, 3]) == [1.0, None, None]


def test_writer_takes_no_row_after_it_has_lost_one(shop: Shop) -> None:
    writer = shop.writer("listing", batch_rows=1)
    writer.write({"id": 1, "price": 1.0})
    writer.write({"id": 2, "price": -1.0})
    wait_for("the rejection", lambda: writer.result.rejected_count == 1)
    for step in (lambda: writer.write({"id": 3, "price": 1.0}), writer.flush, writer.close):
        with pytest.raises(atoll.RowsRejected, match="row 1: feature price"):
            step()
    assert shop.served("listing:price", [1, 2, 3]) == [1.0, None, None]


def test_interrupted_write_says_what_it_has_written(shop: Shop) -> None:
    lose_response(shop, 2)
    with pytest.raises(atoll.DeadlineExceeded, match="has written 10,000 rows to view listing") as error:
        shop.write("listing", {"id": range(10_001), "price": [1.0] * 10_001}, timeout=60)
    assert error.value.result.accepted == 10_000


def test_write_warns_of_the_first_event_that_no_view_counts(shop: Shop) -> None:
    events = {"id": [*[1] * 10_001, None, None]}
    with pytest.warns(atoll.HistoryWarning, match="no view can count 2 events.* row 10001: .*id"):
        written = shop.write("orders", events, event_time=now(), timeout=60)
    assert (written.accepted, written.uncounted) == (10_003, 2)


def test_writer_warns_once_of_events_that_no_view_counts(shop: Shop) -> None:
    with pytest.warns(atoll.HistoryWarning, match="row 1: ") as caught:
        with shop.writer("orders", batch_rows=1) as writer:
            for key in (1, None, None, None):
                writer.write({"id": key, "event_time": now()})
                writer.flush()
    assert (len(caught), writer.result.uncounted) == (1, 3)


def test_repeating_a_write_with_a_rejected_event_counts_the_others_once(shop: Shop) -> None:
    events = {"id": [1, 1, 1], "event_time": [now() - HOUR, now() + DAY, now() - HOUR]}
    for _ in range(2):
        with pytest.raises(atoll.RowsRejected, match="the other events would count twice"):
            shop.write("orders", events)
    result = shop.write("orders", events, on_rejected="skip")
    assert (result.accepted, [row.row for row in result.rejected_rows]) == (2, [1])
    # Events of a later write count after any that the repeats would have sent.
    token = shop.write("orders", {"id": [2], "event_time": [now()]}).consistency_token
    found = shop.lookup(features=["buying:orders"], rows={"id": [1, 2]}, consistency_token=token)
    assert found.to_dict() == {"buying:orders": [2, 1]}


def test_load_takes_a_filtered_frame(shop: Shop) -> None:
    frame = new_rows().to_pandas().iloc[[0, 4, 2]]
    assert shop.load("listing", frame).accepted == 3
