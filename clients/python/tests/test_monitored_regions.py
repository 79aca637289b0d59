"""Models, checks and logged lookups work with several regions, a restore and an erasure."""

from __future__ import annotations

from pathlib import Path

import pytest
import yaml
from server import wait_for
from test_erasure import ERASED, KEPT, find_in_files, now, start_cluster, succeed, wait_until_removed
from test_regions import succeeds

import atoll

DEFINITIONS = yaml.safe_load("""
entities:
  - { name: user, keys: [{ name: user_id, type: string }] }
  - { name: item, keys: [{ name: item_id, type: int64 }] }
views:
  - { name: profile, entity: user, features: [{ name: age, type: int64 }] }
  - name: listing
    entity: item
    features: [{ name: price, type: float64, checks: { min: 0, on_violation: reject } }]
services:
  - { name: offers, features: ["listing:*"] }
  - { name: feed, features: ["profile:*", "listing:*"], log: 100% }
""")
ITEMS = list(range(1_000))


def test_model_and_checks_reach_all_regions_and_outlive_the_cluster(tmp_path: Path) -> None:
    def serve(client: atoll.Client, items: list[int]) -> None:
        for item in items:
            client.lookup(
                "offers", rows={"item_id": [item]}, consistency_token=written.consistency_token, timeout=30
            )

    def read_state(client: atoll.Client) -> str:
        return client.drift("offers", model="ranker")["state"][0].as_py()

    with start_cluster(tmp_path / "first", ["eu", "us"]) as [eu, us]:
        eu.client.apply(DEFINITIONS)
        written = eu.client.write("listing", {"item_id": ITEMS, "price": [item / 10 for item in ITEMS]})
        examples = {"item_id": ITEMS, "event_time": [now()] * len(ITEMS)}
        manifest = eu.client.training_set(examples, "offers", progress=False).manifest
        model = us.client.register_model("ranker", version="1", manifest=manifest)
        wait_for("the model in the other region", lambda: eu.client.models("offers") == [model])

        serve(eu.client, ITEMS[::3])
        serve(us.client, ITEMS[:334])
        assert (read_state(eu.client), read_state(us.client)) == ("stable", "drifted")
        with pytest.raises(atoll.InvalidArgument, match="below the minimum"):
            us.client.replace("listing", {"item_id": ITEMS, "price": [-1.0] * len(ITEMS)})
        succeed(eu, "backup", "--to", tmp_path / "backup")

    with start_cluster(tmp_path / "second", ["eu"]) as [restored]:
        succeed(restored, "restore", "--from", tmp_path / "backup")
        assert restored.client.models("offers") == [model]
        assert read_state(restored.client) == "too_few_samples"
        result = restored.client.write(
            "listing", {"item_id": [1, 2], "price": [1.0, -1.0]}, on_rejected="skip"
        )
        assert [row.reason for row in result.rejected_rows] == ["CHECK_FAILED"]


@pytest.mark.filterwarnings("ignore::atoll.HistoryWarning")
def test_logged_features_cover_all_regions_and_forget_an_erased_user(tmp_path: Path) -> None:
    with start_cluster(tmp_path / "cluster", ["eu", "us"]) as [eu, us]:
        eu.client.apply(DEFINITIONS)
        written = eu.client.write("profile", {"user_id": [ERASED, KEPT], "age": [30, 40]})
        wait_for("the service", lambda: succeeds(lambda: us.client.models("feed")))
        for region, user, request_id in (eu, ERASED, "visit-of-ann"), (us, KEPT, "visit-of-bob"):
            keys = {"user_id": user, "item_id": 1}
            region.client.lookup(
                "feed",
                shared=keys,
                request_id=request_id,
                consistency_token=written.consistency_token,
                timeout=30,
            )

        columns = ["request_id", "lookup_region", "user_id", "profile:age"]
        served = eu.client.logged_features("feed").select(columns).to_pylist()
        assert [list(row.values()) for row in served] == [
            ["visit-of-ann", "eu", ERASED, 30],
            ["visit-of-bob", "us", KEPT, 40],
        ]

        us.client.erase("user", {"user_id": ERASED})
        wait_until_removed(us.client)
        logged = eu.client.logged_features("feed").to_pydict()
        assert [set(logged[name]) - {None} for name in ("user_id", "profile:age")] == [{KEPT}, {40}]
        assert find_in_files(tmp_path / "cluster" / "bucket", "visit-of-ann") == set()
        assert find_in_files(tmp_path / "cluster" / "bucket", "visit-of-bob") != set()
