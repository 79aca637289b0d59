"""A change of a TTL can be undone, and training sets keep agreeing with lookups."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest
from server import wait_for

import atoll

# Each key is the age of its row in days.
AGES = [0, 3, 20]


@pytest.fixture
def client(address: str, request: pytest.FixtureRequest) -> Iterator[atoll.Client]:
    with atoll.Client(address, project=request.node.name[:40].rstrip("_")) as client:
        yield client


def definitions(name: str = "orders", default: int = -1, **settings: str) -> dict[str, Any]:
    features = [{"name": "total", "type": "int64", "default": default}]
    return {
        "entities": [{"name": "user", "keys": [{"name": "user_id", "type": "int64"}]}],
        "views": [{"name": name, "entity": "user", "features": features, **settings}],
    }


def now() -> datetime:
    return datetime.now(UTC)


def write(client: atoll.Client, view: str = "orders") -> None:
    client.write(view, [{"user_id": age, "total": age, "event_time": now() - timedelta(age)} for age in AGES])


def look_up(client: atoll.Client) -> list[int]:
    return client.lookup(features=["orders:total"], rows={"user_id": AGES}).to_dict()["orders:total"]


def train(client: atoll.Client, time: datetime) -> list[int]:
    examples = [{"user_id": age, "at": time} for age in AGES]
    table = client.training_set(examples, features=["orders:total"], time="at", progress=False).to_arrow()
    return table["orders:total"].to_pylist()


def wait_until_purged(client: atoll.Client, view: str) -> None:
    wait_for(f"the purge of {view}", lambda: client.stats(view).rows == 1)


def test_typo_needs_a_confirmation_and_a_rollback_brings_the_rows_back(client: atoll.Client) -> None:
    revision = client.apply(definitions(ttl="90d")).revision
    write(client)
    [warning] = client.plan(definitions(ttl="90m")).warnings
    assert "would hide 2 of 3 rows in view orders@1" in warning
    with pytest.raises(atoll.Error, match="break-readers"):
        client.apply(definitions(ttl="90m"))
    client.apply(definitions(ttl="90m"), break_readers=True)
    assert look_up(client) == [0, -1, -1]
    [warning] = client.plan(definitions()).warnings
    assert "leaves `ttl` out" in warning
    during_typo = now()
    # Once this view has lost its old rows, the watermarks of all views have had their turn.
    client.apply(definitions("witness", ttl="1h", purge_after="1h"))
    write(client, "witness")
    wait_until_purged(client, "witness")
    client.rollback(revision)
    assert look_up(client) == AGES
    assert train(client, now()) == AGES
    with pytest.warns(atoll.HistoryWarning, match=r"the ttl of view orders@1 \(3 examples\)"):
        assert train(client, during_typo) == AGES


def test_purged_rows_are_missing_from_training_sets_until_a_restore(client: atoll.Client) -> None:
    client.apply(definitions(ttl="90d"))
    write(client)
    before_typo = now()
    client.apply(definitions(ttl="90m", purge_after="1s"), break_readers=True)
    wait_until_purged(client, "orders")
    with pytest.raises(atoll.Error, match="apply the old ttl"):
        client.restore("orders", as_of=before_typo)
    client.apply(definitions(ttl="90d"))
    assert look_up(client) == [0, -1, -1]
    before_restore = now()
    client.restore("orders", as_of=before_typo)
    assert look_up(client) == AGES
    assert [train(client, time) for time in (before_typo, before_restore, now())] == [AGES, [0, -1, -1], AGES]
    client.undo("orders")
    assert look_up(client) == train(client, now()) == [0, -1, -1]


def test_examples_from_the_time_of_another_default_get_a_warning(client: atoll.Client) -> None:
    client.apply(definitions(ttl="10d"))
    write(client)
    before_change = now()
    assert train(client, before_change) == [0, 3, -1]
    client.apply(definitions(ttl="10d", default=-2))
    assert train(client, now()) == [0, 3, -2]
    with pytest.warns(atoll.HistoryWarning, match=r"the default of orders:total \(3 examples\)"):
        assert train(client, before_change) == [0, 3, -2]


def test_shorter_history_needs_a_confirmation(client: atoll.Client) -> None:
    client.apply(definitions(history="90d"))
    for shorter in ["90m", "none"]:
        with pytest.raises(atoll.Error, match=r"DELETES.*break-readers"):
            client.apply(definitions(history=shorter))
    client.apply(definitions(history="none"), break_readers=True)
    client.apply(definitions(history="90m"))
    client.apply(definitions(history="90d"))
