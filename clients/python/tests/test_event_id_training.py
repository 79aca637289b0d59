"""Lookups, builds and training sets count the same copy of an event, with a real server."""

from __future__ import annotations

import json
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from itertools import count
from typing import Any

import pytest

import atoll

pytestmark = pytest.mark.filterwarnings("ignore::atoll.HistoryWarning")

HOUR = timedelta(hours=1)
# A load whose events are all at midnight is refused without `known_after`, so this is never a full hour.
START = datetime.now(UTC).replace(minute=1, second=0, microsecond=0) - 48 * HOUR
USERS = [1, 2]
FIELDS = [
    {"name": "user_id", "type": "int64"},
    {"name": "payment_id", "type": "string"},
    {"name": "amount", "type": "int64"},
]
WITHOUT_ID = {"name": "payments", "fields": FIELDS}
WITH_ID = WITHOUT_ID | {"event_id": "payment_id", "max_late": "6h"}
PROJECT_NUMBERS = count()


def new_view(name: str, window: str = "7d") -> dict[str, Any]:
    feature = {"name": "total", "aggregate": "sum", "of": "amount", "window": window}
    return {"name": name, "entity": "user", "stream": "payments", "features": [feature]}


def define(client: atoll.Client, stream: dict[str, Any]) -> None:
    entity = {"name": "user", "keys": FIELDS[:1]}
    client.apply({"entities": [entity], "streams": [stream], "views": [new_view("spending")]})


def pay(payment_id: str, user_id: int, amount: int, time: datetime) -> dict[str, Any]:
    return {"payment_id": payment_id, "user_id": user_id, "amount": amount, "ts": time}


def load(client: atoll.Client, events: list[dict[str, Any]], first_hour: int = 0, end_hour: int = 24) -> None:
    period = (START + first_hour * HOUR, START + end_hour * HOUR)
    client.load("payments", events, event_time="ts", period=period)
    client.wait_for_builds("payments")


def look_up(client: atoll.Client, view: str = "spending") -> list[int]:
    result = client.lookup(features=[f"{view}:total"], rows={"user_id": USERS}, timeout=30)
    return result.to_dict()[f"{view}:total"]


def new_examples(time: datetime | None = None) -> list[dict[str, Any]]:
    return [{"user_id": user, "event_time": time or datetime.now(UTC)} for user in USERS]


def train(
    client: atoll.Client, view: str = "spending", time: datetime | None = None, **options: Any
) -> list[float]:
    training = client.training_set(new_examples(time), features=[f"{view}:total"], **options)
    return training.to_numpy()[:, 0].tolist()


@pytest.fixture
def client(address: str) -> Iterator[atoll.Client]:
    with atoll.Client(address, project=f"event_id_training_{next(PROJECT_NUMBERS)}") as client:
        yield client


def test_lookups_builds_and_training_sets_count_the_same_copies(client: atoll.Client) -> None:
    define(client, WITH_ID)
    recently = datetime.now(UTC) - timedelta(minutes=1)
    client.write("payments", [pay("live", 1, 1, recently)] * 2, event_time="ts")
    client.write("payments", [pay("live", 2, 2, recently)], event_time="ts")
    loaded = [
        *[pay("repeated", 1, 10, START)] * 3,
        # The earlier copy wins, although it is sent later and has another key.
        pay("differing", 1, 100, START + 2 * HOUR),
        pay("differing", 2, 200, START + HOUR),
        # These two are more than `max_late` apart.
        pay("reused", 2, 1_000, START + HOUR),
        pay("reused", 2, 2_000, START + 8 * HOUR),
    ]
    load(client, loaded)
    expected = [11, 3_200]
    assert look_up(client) == expected
    for known in ("available", "served", "event"):
        assert train(client, known=known) == expected

    later = {"views": [new_view("later")]}
    assert train(client, "later", definitions=later) == expected
    client.apply(later)
    client.wait_for_builds("payments")
    assert look_up(client, "later") == expected


def test_lookups_and_training_sets_agree_after_max_late_has_changed(client: atoll.Client) -> None:
    define(client, WITH_ID)
    load(client, [pay("reused", 1, 1, START), pay("reused", 1, 10, START + 8 * HOUR)])
    for max_late, total in [("6h", 11), ("12h", 1), ("1h", 11)]:
        client.apply({"streams": [WITH_ID | {"max_late": max_late}]})
        client.wait_for_builds("payments")
        assert look_up(client) == train(client) == [total, 0]


def test_load_whose_ids_were_rounded_does_not_empty_its_period(client: atoll.Client) -> None:
    define(client, WITH_ID)
    load(client, [pay(str(number), 1, 1, START) for number in range(10)])
    with pytest.raises(atoll.InvalidArgument, match="10 events with only about 1 different id,"):
        load(client, [pay("1.23457E+15", 1, 1, START)] * 10)
    assert look_up(client) == [10, 0]


def test_copies_do_not_come_back_when_their_id_is_erased(client: atoll.Client) -> None:
    buyer_key = {"name": "buyer_id", "type": "int64"}
    fields = [FIELDS[0], FIELDS[1] | {"erase_with": "buyer"}, FIELDS[2], buyer_key]
    client.apply({"entities": [{"name": "buyer", "keys": [buyer_key]}]})
    define(client, WITH_ID | {"fields": fields})
    copies = [pay("erased", 1, 1, START) | {"buyer_id": 7}, pay("kept", 1, 10, START) | {"buyer_id": 8}] * 3
    load(client, copies)
    assert look_up(client) == [11, 0]

    client.erase("buyer", {"buyer_id": [7]})
    client.apply({"views": [new_view("later")]})
    client.wait_for_builds("payments")
    assert look_up(client, "later") == train(client, "later") == [10, 0]


def test_copy_loses_to_an_event_of_an_older_load_outside_its_window(client: atoll.Client) -> None:
    define(client, WITH_ID)
    load(client, [pay("copied", 1, 1, START + HOUR)], end_hour=2)
    load(client, [pay("copied", 1, 10, START + 6 * HOUR), pay("other", 2, 20, START + 6 * HOUR)], 2)
    trial = {"views": [new_view("recent", "1h")]}
    assert train(client, "recent", START + 6.5 * HOUR, definitions=trial) == [0, 20]


def test_later_id_spares_the_earlier_live_events_and_the_earlier_manifests(client: atoll.Client) -> None:
    define(client, WITHOUT_ID)
    recently = datetime.now(UTC) - timedelta(minutes=1)
    client.write("payments", [pay("live", 1, 1, recently)] * 2, event_time="ts")
    load(client, [pay("loaded", 2, 10, START)] * 2)
    examples = new_examples()
    before = client.training_set(examples, features=["spending:total"])
    assert before.to_numpy()[:, 0].tolist() == [2, 20]
    assert train(client, definitions={"streams": [WITH_ID]}) == [2, 10]

    client.apply({"streams": [WITH_ID], "views": [new_view("later")]})
    client.wait_for_builds("payments")
    assert look_up(client, "later") == train(client, "later") == [2, 10]
    rebuilt = client.training_set(examples, manifest=json.loads(json.dumps(before.manifest)))
    assert rebuilt.to_numpy()[:, 0].tolist() == [2, 20]


def test_loaded_copy_counts_from_its_own_known_time(address):
    with atoll.Client(address, project="known_copies") as client:
        define(client, WITH_ID)
        events = [
            pay("a", 1, 10, START) | {"known": START + 10 * HOUR},
            pay("a", 1, 10, START + HOUR) | {"known": START + 2 * HOUR},
        ]
        client.load("payments", events, event_time="ts", known_time="known")
        assert [train(client, time=START + hours * HOUR) for hours in (3, 11)] == [[0, 0], [10, 0]]
