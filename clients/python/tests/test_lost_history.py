"""Readers learn what a lost region or a restore has cost, and the history of a removed view expires."""

from __future__ import annotations

import warnings
from datetime import datetime, timedelta
from pathlib import Path

import pyarrow as pa
import pytest
import test_stream_history as streams
from deltalake import DeltaTable
from server import wait_for
from test_erasure import (
    ERASED,
    KEPT,
    OLD,
    VIEWS,
    define,
    find_in_files,
    now,
    run_atoll,
    start_cluster,
    succeed,
    wait_until_removed,
    write_all,
)
from test_regions import Region, run_regions, succeeds

import atoll

pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore::atoll.HistoryWarning")]


def search(region: Region) -> None:
    region.client.lookup("search", shared={"user_id": KEPT, "query": "gifts"}, rows={"item_id": [1]})


def list_warnings(region: Region, since: datetime) -> list[str]:
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        region.client.logged_features("search", since=since)
    return [str(warning.message) for warning in caught if "may lack lookups" in str(warning.message)]


def read_start_of_gap(bucket: Path) -> datetime:
    [gaps] = bucket.glob("history/*/gaps")
    return min(pa.table(DeltaTable(gaps).scan(predicate="view_id = 0"))["start_time"].to_pylist())


def test_logged_lookups_of_a_lost_region_get_a_gap(tmp_path: Path) -> None:
    with run_regions(tmp_path, stores={"eu": "eu-bucket", "us": "us-bucket", "ap": "ap-bucket"}) as regions:
        eu, _, ap = regions
        define(eu.client, VIEWS)
        wait_for("the service", lambda: succeeds(lambda: search(ap)))
        assert list_warnings(eu, OLD) == []
        before = now()
        search(ap)
        ap.kill()
        remove = "region", "decommission", "ap", "--accept-loss", "--cluster", "lab"
        wait_for("the removal", lambda: run_atoll(eu, *remove).returncode == 0)
        [warning] = list_warnings(eu, before)
        assert "a region was lost" in warning
        assert list_warnings(eu, now()) == []
        assert OLD < read_start_of_gap(tmp_path / "eu-bucket") <= before


def test_logged_lookups_of_the_old_cluster_get_a_gap_although_none_was_archived(tmp_path: Path) -> None:
    with start_cluster(tmp_path / "first", ["eu"]) as [region]:
        define(region.client, VIEWS)
        succeed(region, "history", "flush")
        succeed(region, "backup", "--to", tmp_path / "backup")
        before = now()
        search(region)
    with start_cluster(tmp_path / "second", ["eu"]) as [region]:
        succeed(region, "restore", "--from", tmp_path / "backup")
        wait_for("the copy", lambda: "copied" not in succeed(region, "history", "status"))
        [warning] = list_warnings(region, before)
        assert "restored from a backup" in warning
        assert list_warnings(region, now()) == []
        assert OLD < read_start_of_gap(tmp_path / "second" / "bucket") <= before


def test_served_values_of_a_load_that_the_backup_lacks_are_refused(tmp_path: Path) -> None:
    def train(client: atoll.Client, time: object, known: str) -> object:
        examples = [{"page_id": 7, "at": time}]
        found = client.training_set(examples, features=["hits:value"], time="at", known=known, progress=False)
        return found.to_arrow()["hits:value"][0].as_py()

    with start_cluster(tmp_path / "first", ["eu"]) as [region]:
        client = region.client
        streams.define(client, streams.FIELDS)
        client.write("activity", streams.new_events(ts=now()), event_time="ts")
        before_load = now()
        succeed(region, "backup", "--to", tmp_path / "backup")
        period = OLD - timedelta(minutes=1), OLD + timedelta(minutes=1)
        client.load("activity", streams.new_events(), event_time="ts", period=period, known_after="1s")
        client.wait_for_builds("activity")
        assert streams.look_up(client, "hits") == [4]
        after_load = now()
        assert train(client, after_load, "served") == 4
        # The gap of the restore itself begins where the old history ends.
        end = after_load + timedelta(seconds=2)
        wait_for("a later time", lambda: now() > end)
        succeed(region, "history", "flush")
    with start_cluster(tmp_path / "second", ["eu"]) as [region]:
        succeed(region, "restore", "--from", tmp_path / "backup")
        wait_for("the copy", lambda: "copied" not in succeed(region, "history", "status"))
        assert train(region.client, before_load, "served") == 2
        assert train(region.client, after_load, "available") == 2
        with pytest.raises(atoll.IncompleteHistory, match="a load that its backup lacks"):
            train(region.client, after_load, "served")


def test_history_of_a_removed_view_expires(tmp_path: Path) -> None:
    short = {"profile": VIEWS["profile"] | {"history": "5s"}}
    long = {name: VIEWS[name] for name in ["clicks", "taste"]}
    remaining = {"session": VIEWS["session"]}
    with start_cluster(tmp_path / "cluster", ["eu"]) as [region]:
        define(region.client, short | long | remaining)
        write_all(region.client, short, time=now(), text="expires")
        write_all(region.client, long, text="stays")
        succeed(region, "history", "flush")
        bucket = tmp_path / "cluster" / "bucket"
        assert find_in_files(bucket, "expires of")
        define(region.client, remaining)
        for name in long | short:
            succeed(region, "view", "purge", "--project", "shop", name)
        wait_for("the expiry", lambda: not find_in_files(bucket, "expires of"))
        region.client.erase("user", {"user_id": ERASED})
        wait_until_removed(region.client)
        assert find_in_files(bucket, ERASED) == set()
        folders = {path.split("/")[2] for path in find_in_files(bucket, f"stays of {KEPT}")}
        assert folders == {"views", "streams"}
