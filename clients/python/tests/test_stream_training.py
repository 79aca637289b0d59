"""Training sets, trials and skew reports for the views of a stream, with a real server."""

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
START = datetime.now(UTC).replace(microsecond=0) - 48 * HOUR
FIELDS = [
    {"name": "user_id", "type": "int64"},
    {"name": "item_id", "type": "int64"},
    {"name": "action", "type": "string"},
]
PROJECT_NUMBERS = count()


def new_view(name: str = "engagement", entity: str = "user", **where: str) -> dict[str, Any]:
    feature = {"name": "events", "aggregate": "count", "window": "7d"} | ({"where": where} if where else {})
    return {"name": name, "entity": entity, "stream": "activity", "features": [feature]}


def load(client: atoll.Client, actions: list[str], **options: Any) -> None:
    events = [{"user_id": 1, "item_id": 7, "action": action, "ts": START} for action in actions]
    client.load(
        "activity", events, event_time="ts", period=(START, START + 24 * HOUR), known_after="1h", **options
    )


def new_examples() -> list[dict[str, Any]]:
    times = [START + HOUR / 2, START + HOUR, datetime.now(UTC)]
    return [{"user_id": 1, "item_id": 7, "event_time": time} for time in times]


def train(client: atoll.Client, *service: str, **options: Any) -> list[float]:
    return client.training_set(new_examples(), *service, **options).to_numpy()[:, 0].tolist()


@pytest.fixture
def client(address: str) -> Iterator[atoll.Client]:
    with atoll.Client(address, project=f"stream_training_{next(PROJECT_NUMBERS)}") as client:
        client.apply(
            {
                "entities": [{"name": "user", "keys": FIELDS[:1]}],
                "streams": [{"name": "activity", "fields": FIELDS}],
                "views": [new_view(action="click")],
                "services": [{"name": "feed", "features": ["engagement:events"], "log": "100%"}],
            }
        )
        event = {"user_id": 1, "item_id": 7, "action": "click", "ts": START + 30 * HOUR}
        with pytest.warns(UserWarning, match="user_id is null"):
            client.write("activity", [event, event | {"user_id": None}], event_time="ts")
        yield client


def test_late_events_do_not_hide_the_hole_after_a_load(client: atoll.Client) -> None:
    feature = {"name": "events", "aggregate": "count", "window": "1h"}
    client.apply({"views": [new_view("recent") | {"features": [feature]}]})
    load(client, ["click"])
    # The only live event is at hour 30.
    examples = [{"user_id": 1, "event_time": START + hours * HOUR} for hours in (23, 27, 40)]
    hole = f"missing from {START + 24 * HOUR:%Y-%m-%dT%H:%M}"
    with pytest.warns(atoll.HistoryWarning, match=f"for 2 examples, .* a load nor live events.* {hole}"):
        client.training_set(examples, features=["recent:events"], known="event")


def test_loads_and_corrections_change_neither_a_manifest_nor_what_was_served(client: atoll.Client) -> None:
    load(client, ["click", "click", "view"])
    client.wait_for_builds("activity")
    client.lookup("feed", shared={"user_id": 1}, timeout=30)
    examples = new_examples()
    with pytest.warns(atoll.HistoryWarning, match="neither a load nor live events"):
        first = client.training_set(examples, "feed")
    assert first.to_numpy()[:, 0].tolist() == [0, 2, 3]

    load(client, ["view"] * 4, allow_smaller=True)
    assert client.training_set(examples, "feed", known="served").to_numpy()[:, 0].tolist() == [0, 0, 3]
    client.apply({"views": [new_view(action="view")]}, break_readers=True)
    assert train(client, "feed") == [0, 4, 4]
    assert train(client, manifest=json.loads(json.dumps(first.manifest))) == [0, 2, 3]
    client.wait_for_builds("activity")
    client.lookup("feed", shared={"user_id": 1}, timeout=30)
    assert client.skew_report("feed").differences["cause"].to_pylist() == ["definitions"]
    with pytest.raises(atoll.Error, match=r"service feed .*break_readers"):
        client.undo("engagement")
    client.undo("engagement", break_readers=True)


def test_a_later_view_has_not_served_a_load_before_the_load_was_written(client: atoll.Client) -> None:
    load(client, ["click", "view"])
    client.apply({"views": [new_view("later")]})
    assert train(client, features=["later:events"], known="served") == [0, 0, 3]


def test_a_trial_applies_nothing_and_respects_erasures(client: atoll.Client) -> None:
    before = client.definitions().content
    assert train(client, "feed", definitions={"views": [new_view(action="view")]}) == [0, 0, 0]
    trial = {"entities": [{"name": "item", "keys": FIELDS[1:2]}], "views": [new_view("trial", "item")]}
    training = client.training_set(new_examples(), features=["trial:*", "engagement:*"], definitions=trial)
    assert training.to_numpy()[-1].tolist() == [2, 1]
    client.erase("user", {"user_id": [1]})
    assert client.training_set(new_examples(), manifest=training.manifest).to_numpy()[-1].tolist() == [2, 0]
    assert client.definitions().content == before


def test_features_without_history_are_refused(client: atoll.Client) -> None:
    device = {"name": "device", "type": "string"}
    trials = {
        "only a view with `stream`": {"views": [{"name": "trial", "entity": "user", "features": [device]}]},
        "its stream is new": {
            "streams": [{"name": "other", "fields": FIELDS}],
            "views": [new_view("trial") | {"stream": "other"}],
        },
        "the new field device": {
            "streams": [{"name": "activity", "fields": [*FIELDS, device]}],
            "views": [new_view("trial", device="phone")],
        },
    }
    for message, definitions in trials.items():
        with pytest.raises(atoll.InvalidArgument, match=message):
            train(client, features=["trial:*"], definitions=definitions)
