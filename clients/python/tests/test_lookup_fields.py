"""Live events, loads and refills give lookup fields the values of their time, and keep arrival times."""

from __future__ import annotations

import warnings
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from itertools import count
from typing import Any

import numpy as np
import pandas as pd
import pyarrow as pa
import pytest

import atoll
from atoll._loads import refill

HOUR = timedelta(hours=1)
START = datetime.now(UTC).replace(minute=0, second=0, microsecond=0) - 96 * HOUR
CUSTOMERS = [1, 2, 3, 4]
PROJECT_NUMBERS = count()

ENTITIES = [
    {"name": "customer", "keys": [{"name": "customer_id", "type": "int64"}]},
    {"name": "article", "keys": [{"name": "sku", "type": "string"}]},
]
CATALOG = {
    "name": "catalog",
    "entity": "article",
    "features": [
        {"name": "price", "type": "float64", "default": 1},
        {"name": "department", "type": "string", "categories": ["garden"]},
    ],
}
SENT = [
    {"name": "customer_id", "type": "int64"},
    {"name": "item", "type": "string"},
    {"name": "quantity", "type": "int64"},
]
DERIVED = [
    {"name": "price", "lookup": "catalog:price", "keys": {"sku": "item"}},
    {"name": "department", "lookup": "catalog:department", "keys": {"sku": "item"}},
    {"name": "value", "expression": "quantity * price"},
]
PREVIOUS = {"name": "previous", "lookup": "basket:last_quantity"}


def new_view(name: str, **features: dict[str, Any]) -> dict[str, Any]:
    listed = [{"name": name, "window": "30d"} | feature for name, feature in features.items()]
    return {"name": name, "entity": "customer", "stream": "purchases", "features": listed}


BASKET = new_view(
    "basket", count={"aggregate": "count"}, last_quantity={"aggregate": "last", "of": "quantity"}
)
SPENDING = new_view(
    "spending",
    total={"aggregate": "sum", "of": "value"},
    toys={"aggregate": "count", "where": {"department": "toys"}},
)
HABITS = new_view("habits", previous={"aggregate": "sum", "of": "previous"})

# The prices change after 20 hours, and the catalog never has the article "d".
ARTICLES = pd.DataFrame(
    {
        "sku": ["a", "b", "c"] * 2,
        "price": [2.0, 3.0, 5.0, 20.0, 30.0, 50.0],
        "department": ["toys", "garden", None, "garden", "toys", "toys"],
        "ts": [START - HOUR] * 3 + [START + 20 * HOUR] * 3,
    }
)


def draw_purchases(seed: int, start: datetime, step: timedelta, size: int) -> pd.DataFrame:
    random = np.random.default_rng(seed)
    return pd.DataFrame(
        {
            "customer_id": random.choice(CUSTOMERS, size),
            "item": random.choice(["a", "b", "c", "d", None], size),
            "quantity": random.integers(1, 9, size),
            "ts": [start + number * step for number in range(size)],
        }
    )


PAST = draw_purchases(1, START, timedelta(minutes=17), 150)


def compute_with_pandas(events: pd.DataFrame, articles: pd.DataFrame = ARTICLES) -> dict[str, list[Any]]:
    events = events.assign(sku=events["item"].fillna("")).sort_values("ts")
    joined = pd.merge_asof(events, articles.sort_values("ts"), on="ts", by="sku")
    joined = joined.assign(value=joined.quantity * joined.price.fillna(1), toy=joined.department == "toys")
    sums = joined.groupby("customer_id")[["value", "toy"]].sum().reindex(CUSTOMERS, fill_value=0)
    return {"spending:total": sums.value.tolist(), "spending:toys": sums.toy.tolist()}


def look_up(client: atoll.Client, view: str = "spending") -> dict[str, list[Any]]:
    client.wait_for_builds("purchases")
    return client.lookup(features=[f"{view}:*"], rows={"customer_id": CUSTOMERS}, timeout=30).to_dict()


def train(client: atoll.Client, view: str = "spending", time: datetime | None = None) -> dict[str, list[Any]]:
    examples = pd.DataFrame({"customer_id": CUSTOMERS, "event_time": time or datetime.now(UTC)})
    with warnings.catch_warnings(action="ignore", category=atoll.HistoryWarning):
        columns = client.training_set(examples, features=[f"{view}:*"]).to_arrow().to_pydict()
    return {name: values for name, values in columns.items() if ":" in name}


def define(client: atoll.Client, fields: list[dict[str, Any]], *views: dict[str, Any]) -> None:
    client.apply({"streams": [{"name": "purchases", "fields": SENT + fields}], "views": [BASKET, *views]})


def write_live(client: atoll.Client, seed: int, age: timedelta = timedelta(seconds=1)) -> pd.DataFrame:
    events = draw_purchases(seed, datetime.now(UTC) - age, timedelta(microseconds=7), 30)
    assert client.write("purchases", events, event_time="ts").accepted == len(events)
    return events


def publish_catalog(client: atoll.Client) -> None:
    client.apply({"entities": ENTITIES, "views": [CATALOG]})
    client.backfill("catalog", ARTICLES, event_time="ts", known_after="0s")
    client.write("catalog", ARTICLES.tail(3), event_time="ts")


@pytest.fixture
def client(address: str) -> Iterator[atoll.Client]:
    with atoll.Client(address, project=f"lookup_fields_{next(PROJECT_NUMBERS)}") as client:
        publish_catalog(client)
        yield client


def test_events_keep_the_values_of_their_time_until_an_erasure(client: atoll.Client) -> None:
    define(client, DERIVED, SPENDING)
    batches = pa.Table.from_pandas(PAST).to_reader(max_chunksize=16)
    assert client.load("purchases", batches, event_time="ts").accepted == len(PAST)
    events = pd.concat([PAST, write_live(client, 2)], ignore_index=True)
    client.write("catalog", {"sku": "a", "price": 1_000.0})
    assert look_up(client) == train(client) == compute_with_pandas(events)
    earlier = START + 30 * HOUR
    assert train(client, time=earlier) == compute_with_pandas(events[events.ts < earlier])

    client.erase("article", {"sku": ["b"]})
    assert train(client) == compute_with_pandas(events[events["item"] != "b"])


def test_load_needs_the_past_of_the_view_or_its_own_values(client: atoll.Client) -> None:
    define(client, DERIVED, SPENDING)
    older = PAST.assign(ts=PAST.ts - 10 * HOUR)
    with pytest.raises(atoll.IncompleteHistory, match=r"catalog@1:\w+ cannot be looked up for \d+ events"):
        client.load("purchases", older, event_time="ts")
    with pytest.raises(atoll.InvalidArgument, match="looks up the field price itself"):
        client.write("purchases", PAST.assign(price=1.0), event_time="ts")
    client.load("purchases", older.assign(price=2.0, department="toys"), event_time="ts")
    quantities = older.groupby("customer_id").quantity
    assert look_up(client) == {
        "spending:total": list(2 * quantities.sum()),
        "spending:toys": list(quantities.size()),
    }


def test_load_reads_its_own_events_and_one_undo_takes_it_back(client: atoll.Client) -> None:
    define(client, [PREVIOUS], HABITS)
    client.load("purchases", PAST, event_time="ts")
    quantities = PAST.groupby("customer_id").quantity
    expected = {"habits:previous": list(quantities.sum() - quantities.last())}
    assert look_up(client, "habits") == train(client, "habits") == expected
    client.undo("purchases")
    assert look_up(client, "basket")["basket:count"] == [0] * len(CUSTOMERS)


def test_refill_fills_new_fields_and_keeps_the_rest(client: atoll.Client) -> None:
    define(client, [])
    client.load("purchases", PAST, event_time="ts", known_after="2h")
    late = write_live(client, 3, age=HOUR)
    events = pd.concat([PAST, late])
    times = [START + 30 * HOUR, datetime.now(UTC) - HOUR / 2, datetime.now(UTC)]
    before = [train(client, "basket", time) for time in times]
    assert sum(before[2]["basket:count"]) - sum(before[1]["basket:count"]) == len(late)
    with pytest.raises(atoll.InvalidArgument, match="has no lookup field"):
        client.refill("purchases", period=(START, times[2]))

    define(client, [*DERIVED, PREVIOUS], SPENDING, HABITS)
    assert look_up(client)["spending:total"] == [0] * len(CUSTOMERS)
    assert client.refill("purchases", period=(START, times[2])).accepted == len(events)
    assert look_up(client) == train(client) == compute_with_pandas(events)
    assert [train(client, "basket", time) for time in times] == before
    assert all(look_up(client, "habits")["habits:previous"])


def test_refill_keeps_holes_and_erasures_and_hides_no_late_event(
    client: atoll.Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    define(client, DERIVED, SPENDING)
    client.load("purchases", PAST, event_time="ts")
    period = (START - 100 * HOUR, START + 80 * HOUR)
    examples = {"customer_id": [1], "event_time": [datetime.now(UTC)]}

    def describe_holes() -> str:
        with pytest.warns(atoll.HistoryWarning, match="may be missing") as caught:
            client.training_set(examples, features=["basket:count"])
        return str(caught[0].message)

    holes = describe_holes()
    client.erase("article", {"sku": ["b"]})
    for _ in range(2):
        client.refill("purchases", period)
        assert train(client) == compute_with_pandas(PAST[PAST["item"] != "b"])
    assert describe_holes() == holes

    # The period of this refill ends with live events, to which another is added while it runs.
    write_live(client, 6)
    fill = refill.ArchivedEvents.fill

    def fill_during_write(*arguments: Any) -> Any:
        client.write("purchases", {"customer_id": 1}, event_time=end - HOUR)
        return fill(*arguments)

    end = datetime.now(UTC)
    monkeypatch.setattr(refill.ArchivedEvents, "fill", fill_during_write)
    with pytest.raises(atoll.InvalidArgument, match="has got 1 more event since it was read"):
        client.refill("purchases", (period[1], end))


def test_known_time_hides_late_facts_and_a_load_without_it_warns(client: atoll.Client) -> None:
    define(client, [])
    delays = pd.to_timedelta(np.random.default_rng(4).integers(0, 20, len(PAST)), "h")
    events = PAST.assign(seen=PAST.ts + delays)
    client.load("purchases", events, event_time="ts", known_time="seen")
    time = START + 25 * HOUR + timedelta(seconds=1)
    known = events[events.seen <= time].groupby("customer_id").size()
    assert known.sum() < (events.ts < time).sum()
    assert train(client, "basket", time)["basket:count"] == list(known)
    assert look_up(client, "basket")["basket:count"] == list(events.groupby("customer_id").size())

    for wrong, cause in (PAST.ts - HOUR, "before the event time"), (PAST.ts + 500 * HOUR, "in the future"):
        with pytest.raises(atoll.RowsRejected, match=cause):
            client.load("purchases", PAST.assign(seen=wrong), event_time="ts", known_time="seen")
    with pytest.warns(atoll.HistoryWarning, match="arrival times of 150 events"):
        client.load("purchases", PAST, event_time="ts")
    live = write_live(client, 5)
    with pytest.warns(atoll.HistoryWarning, match="arrival times of 30 events"):
        client.load("purchases", live, event_time="ts", period=(START + 60 * HOUR, datetime.now(UTC)))
