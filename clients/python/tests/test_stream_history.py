"""The table of a stream keeps all events through erasures and restores, and forgets who was erased."""

from __future__ import annotations

import shutil
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest
from server import find_binary, wait_for, wait_until_ready
from test_erasure import (
    ERASED,
    KEPT,
    OLD,
    find_in_files,
    now,
    run_atoll,
    start_cluster,
    succeed,
    wait_until_removed,
)
from test_regions import run_regions

import atoll

USER = {"name": "user_id", "type": "string"}
PAGE = {"name": "page_id", "type": "int64"}
FIELDS = [USER, PAGE, {"name": "device", "type": "string", "erase_with": "user"}]
COUNT = {"aggregate": "count"}

pytestmark = pytest.mark.filterwarnings("ignore::atoll.HistoryWarning")


def new_view(name: str, entity: str, feature: dict[str, Any]) -> dict[str, Any]:
    features = [{"name": "value", "window": "24h", **feature}]
    return {"name": name, "entity": entity, "stream": "activity", "features": features}


def define(client: atoll.Client, fields: list[dict[str, str]], *views: dict[str, Any]) -> None:
    client.apply(
        {
            "entities": [{"name": "user", "keys": [USER]}, {"name": "page", "keys": [PAGE]}],
            "streams": [{"name": "activity", "fields": fields}],
            "views": [new_view("visits", "user", COUNT), new_view("hits", "page", COUNT), *views],
        }
    )


def new_events(**fields: Any) -> list[dict[str, Any]]:
    """An event for each user. The device contains the key, so one search of the files finds both."""
    return [
        {"user_id": user, "page_id": 7, "device": f"phone of {user}", "ts": OLD, **fields}
        for user in (ERASED, KEPT)
    ]


def look_up(client: atoll.Client, view: str) -> list[Any]:
    rows = {"user_id": [ERASED, KEPT]} if view == "visits" else {"page_id": [7]}
    return client.lookup(features=[f"{view}:value"], rows=rows, timeout=30).to_dict()[f"{view}:value"]


def train(client: atoll.Client, view: str) -> list[Any]:
    examples = [{"user_id": user, "page_id": 7, "at": now()} for user in (ERASED, KEPT)]
    training = client.training_set(examples, features=[f"{view}:value"], time="at", progress=False)
    return list(training.to_arrow()[f"{view}:value"].to_pylist())


def test_erasure_blanks_the_files_and_survives_a_reload(tmp_path: Path) -> None:
    with start_cluster(tmp_path / "cluster", ["eu"]) as [region]:
        client = region.client
        define(client, FIELDS)
        client.write("activity", new_events(), event_time="ts")
        assert train(client, "visits") == [1, 1]
        assert client.erase("user", {"user_id": ERASED}).views_awaiting_build == []
        assert train(client, "visits") == [0, 1]
        wait_until_removed(client)
        assert find_in_files(tmp_path, ERASED) == set()
        assert train(client, "hits") == [2, 2]

        period = (OLD - timedelta(minutes=1), OLD + timedelta(minutes=1))
        client.load("activity", new_events() * 2, event_time="ts", period=period)
        define(client, FIELDS, new_view("readers", "page", {"aggregate": "last_n", "of": "user_id", "n": 5}))
        client.wait_for_builds("activity")
        assert look_up(client, "visits") == train(client, "visits") == [0, 2]
        assert look_up(client, "hits") == [4]
        assert look_up(client, "readers") == [[KEPT, KEPT]]
        assert find_in_files(tmp_path / "cluster" / "bucket", ERASED) == set()
        assert client.erase("user", {"user_id": KEPT}).views_awaiting_build == ["readers@1"]


def test_late_events_of_an_erased_user_reach_neither_other_views_nor_the_disks(tmp_path: Path) -> None:
    with start_cluster(tmp_path / "cluster", ["eu", "us"]) as regions:
        client = regions[0].client
        distinct = {"aggregate": "count_distinct", "of": "user_id", "n": 10}
        define(client, FIELDS, new_view("readers", "page", distinct))
        client.wait_for_builds("activity")
        receipt = client.erase("user", {"user_id": ERASED})
        assert all(region.unreadable_since > now() for region in receipt.regions)
        wait_until_removed(client)
        for region in regions:
            assert region.client.write("activity", new_events(ts=now()), event_time="ts").erased == 1
        wait_for("both regions' events", lambda: look_up(client, "hits") == [4])
        assert look_up(client, "readers") == [1]
        assert find_in_files(tmp_path, ERASED) == set()


def test_training_set_at_once_loses_the_events_of_a_key_of_the_greatest_length(address: str) -> None:
    users = [letter * 1_021 for letter in "ab"]
    with atoll.Client(address, project="long_keys") as client:
        view = {"name": "clicks", "entity": "user", "events": {"fields": [PAGE]}}
        view["features"] = [{"name": "value", "window": "24h", **COUNT}]
        client.apply({"entities": [{"name": "user", "keys": [USER]}], "views": [view]})
        client.write("clicks", [{"user_id": user, "page_id": 7, "event_time": OLD} for user in users])

        def count_clicks() -> list[int]:
            examples = [{"user_id": user, "at": now()} for user in users]
            training = client.training_set(examples, features=["clicks:value"], time="at", progress=False)
            return training.to_arrow()["clicks:value"].to_pylist()

        assert count_clicks() == [1, 1]
        client.erase("user", {"user_id": users[0]})
        assert count_clicks() == [0, 1]


def test_version_that_follows_a_deletion_at_once_lacks_the_deleted_events(address: str) -> None:
    with atoll.Client(address, project="versions") as client:
        first = {"name": "clicks", "entity": "user", "events": {"fields": [PAGE]}}
        first["features"] = [{"name": "value", "window": "24h", **COUNT}]
        definitions = {"entities": [{"name": "user", "keys": [USER]}], "views": [first]}
        client.apply(definitions)
        events = [{"user_id": user, "page_id": 7, "event_time": OLD} for user in (ERASED, KEPT)]
        client.write("clicks", events)
        client.delete("clicks", {"user_id": ERASED})
        client.apply(definitions | {"views": [first, first | {"version": 2}]})
        client.write("clicks@2", events)
        assert train(client, "clicks@1") == train(client, "clicks@2") == [0, 1]


def test_restore_of_a_cluster_without_a_history_warns_of_later_erasures(tmp_path: Path) -> None:
    first, second, backup = (tmp_path / name for name in ("first", "second", "backup"))
    first.mkdir()
    with run_regions(first, stores={"eu": ""}) as [region]:
        define(region.client, FIELDS)
        region.client.write("activity", new_events(), event_time="ts")
        succeed(region, "backup", "--to", backup)
    second.mkdir()
    with run_regions(second, stores={"eu": ""}) as [region]:
        assert "the backup names no history" in succeed(region, "restore", "--from", backup)
        assert look_up(region.client, "hits") == [2]


def test_restored_cluster_builds_a_new_view_over_the_whole_past(tmp_path: Path) -> None:
    backup = tmp_path / "backup"
    with start_cluster(tmp_path / "first", ["eu"]) as [region]:
        client = region.client
        define(client, FIELDS)
        client.write("activity", new_events(), event_time="ts")
        succeed(region, "backup", "--to", backup)
        define(client, [*FIELDS, {"name": "score", "type": "string"}])
        client.write("activity", new_events(score="high"), event_time="ts")
        assert client.erase("user", {"user_id": ERASED}).archived
    with start_cluster(tmp_path / "second", ["eu"], shards=7) as [region]:
        client = region.client
        succeed(region, "restore", "--from", backup)
        define(client, [*FIELDS, {"name": "score", "type": "int64"}], new_view("later", "page", COUNT))
        client.write("activity", new_events(score=3), event_time="ts")
        client.wait_for_builds("activity")
        assert look_up(client, "later") == look_up(client, "hits") == [6]
        assert look_up(client, "visits") == [0, 3]
    with start_cluster(tmp_path / "drill", ["eu"]) as [region]:
        output = succeed(region, "restore", "--from", backup, "--skip-old-history")
        assert "stream shop/activity will serve the backup's totals" in output
        region.client.wait_for_builds("activity")
        region.client.write("activity", new_events(), event_time="ts")
        assert look_up(region.client, "hits") == [4]


def test_build_does_not_replace_restored_totals_from_an_older_history(tmp_path: Path) -> None:
    bucket = tmp_path / "first" / "bucket"
    with start_cluster(tmp_path / "first", ["eu"]) as [region]:
        define(region.client, FIELDS)
        region.client.write("activity", new_events(), event_time="ts")
        succeed(region, "history", "flush")
        region.kill()
        shutil.copytree(bucket, tmp_path / "lagging_replica")
        region.start()
        wait_until_ready(region.process, region.port)
        region.client.write("activity", new_events(), event_time="ts", timeout=60)
        succeed(region, "backup", "--to", tmp_path / "backup")
    shutil.rmtree(bucket)
    (tmp_path / "lagging_replica").rename(bucket)
    with start_cluster(tmp_path / "second", ["eu"]) as [region]:
        succeed(region, "restore", "--from", tmp_path / "backup")
        wait_for("the problem", lambda: "not archived" in (region.client.builds("hits")[0].problem or ""))
        assert look_up(region.client, "hits") == [4]


# A build that has lost its files counts as stuck only after a minute.
@pytest.mark.parametrize("is_built", [True, pytest.param(False, marks=pytest.mark.slow)])
def test_load_repairs_a_period_whose_files_are_missing(tmp_path: Path, is_built: bool) -> None:
    period = (OLD - timedelta(minutes=1), OLD + timedelta(minutes=1))
    with start_cluster(tmp_path / "cluster", ["eu"]) as [region]:
        client = region.client
        define(client, FIELDS)
        client.load("activity", new_events(), event_time="ts", period=period)
        if is_built:
            client.wait_for_builds("activity")
        for file in list(tmp_path.glob("**/streams/**/*.parquet")):
            file.unlink()
        with pytest.raises(atoll.InvalidArgument, match="cannot be counted"):
            client.load("activity", new_events() * 2, event_time="ts", period=period)
        client.load("activity", new_events() * 2, event_time="ts", period=period, allow_smaller=True)
        client.wait_for_builds("activity")
        assert look_up(client, "hits") == [4]


def test_view_that_a_rollback_brings_back_loses_the_users_erased_meanwhile(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("ATOLL_BINARY", find_binary())
    with atoll.local(data_dir=tmp_path) as client:
        define(client, FIELDS)
        without_readers = client.definitions().content
        define(client, FIELDS, new_view("readers", "page", {"aggregate": "last_n", "of": "user_id", "n": 5}))
        client.write("activity", new_events(), event_time="ts")
        client.wait_for_builds("activity")
        revision = client.definitions().revision
        client.apply(without_readers, prune=True, break_readers=True)
        client.erase("user", {"user_id": ERASED})
        client.rollback(revision)
        wait_for("the build", lambda: look_up(client, "readers") == [[KEPT]])


def test_feature_with_erased_values_is_withheld_without_an_object_store(tmp_path: Path) -> None:
    readers = new_view("readers", "page", {"aggregate": "last_n", "of": "user_id", "n": 5})
    readers["features"].append({"name": "total", "window": "24h", **COUNT})
    with run_regions(tmp_path, '[store]\nerase_within = "4s"\n', {"eu": ""}) as [region]:
        client = region.client
        define(client, FIELDS, readers)
        client.write("activity", new_events(), event_time="ts")
        client.erase("user", {"user_id": ERASED})
        succeed(region, "backup", "--to", tmp_path / "backup")
        wait_for("the deadline", lambda: "withholds value," in succeed(region, "view", "builds"))
        wait_for("the wait", lambda: "windows are full" in succeed(region, "view", "builds"))
        features = ["readers:value", "readers:total"]
        found = client.lookup(features=features, rows={"page_id": [7]}, on_unavailable="serve")
        assert found.to_dict() == {"readers:value": [None], "readers:total": [2]}
        explained = succeed(region, "explain", "--project=shop", "--view=readers", "page_id=7")
        assert "UNAVAILABLE" in explained and ERASED not in explained
        status = client.erasure_status("user", {"user_id": ERASED})
        assert status.regions[0].unreadable == 1 and not status.complete
    (tmp_path / "restored").mkdir()
    with run_regions(tmp_path / "restored", '[store]\nerase_within = "3s"\n', {"eu": ""}) as [region]:
        succeed(region, "restore", "--from", tmp_path / "backup", "--skip-old-history")
        with pytest.raises(atoll.Unavailable, match="readers:value"):
            region.client.lookup(features=["readers:value"], rows={"page_id": [7]})


def test_data_loss_is_announced_and_leaves_a_gap(tmp_path: Path) -> None:
    with start_cluster(tmp_path / "cluster", ["eu"]) as [region]:
        client = region.client
        define(client, FIELDS)
        client.write("activity", new_events(), event_time="ts")
        succeed(region, "history", "flush")
        region.kill()
        lost_at = now()
        shutil.rmtree(tmp_path / "cluster" / "eu" / "store")
        region.start()
        recover = ["recover", "--region=eu"]
        warning = "can fall by events that region eu accepted after 20"
        wait_for("the plan", lambda: warning in run_atoll(region, *recover, "--dry-run").stderr)
        confirmed = [*recover, "--accept-loss", "--cluster=lab"]
        wait_for("the recovery", lambda: "done: incarnation" in run_atoll(region, *confirmed).stdout)
        wait_until_ready(region.process, region.port)
        client.wait_for_builds("activity")
        assert look_up(client, "hits") == [2]
        assert (client.builds("hits")[0].complete_from or OLD) > lost_at
        with pytest.raises(atoll.IncompleteHistory, match="data loss"):
            train(client, "hits")
