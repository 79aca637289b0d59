"""A restored cluster trains on its past, and writes that were lost stop counting."""

from __future__ import annotations

import shutil
from contextlib import suppress
from datetime import datetime, timedelta
from pathlib import Path
from typing import Any

import pyarrow as pa
import pytest
from deltalake import DeltaTable
from server import wait_for, wait_until_ready
from test_erasure import (
    ERASED,
    ERASURE_LEAD,
    KEPT,
    PUNCTUAL_VIEW,
    VIEWS,
    define,
    find_in_files,
    look_up,
    now,
    read_metric,
    run_atoll,
    start_cluster,
    succeed,
    train,
    wait_until_removed,
    write_all,
)
from test_regions import run_regions, succeeds

import atoll
from atoll._monitoring.lookup_log import MARGIN_MICROS

BOTH = {name: VIEWS[name] for name in ["profile", "clicks"]}

pytestmark = pytest.mark.filterwarnings("ignore::atoll.HistoryWarning")


class Lookups:
    """Remembers lookups, and checks that a training set repeats them."""

    def __init__(self, views: list[str]) -> None:
        self._views = views
        self.times: list[datetime] = []
        self.values: list[list[Any]] = []

    def add(self, client: atoll.Client) -> None:
        self.values.append(look_up(client, self._views, KEPT))
        self.times.append(now())

    def check(self, client: atoll.Client) -> None:
        features = [f"{view}:note" for view in self._views]
        examples = [{"user_id": KEPT, "at": time} for time in self.times]
        rows = (
            client.training_set(examples, features=features, time="at", progress=False).to_arrow().to_pylist()
        )
        assert [[row[feature] for feature in features] for row in rows] == self.values


def test_history_outlives_two_clusters(tmp_path: Path) -> None:
    lookups = Lookups(list(BOTH))

    def write(client: atoll.Client, text: str) -> None:
        write_all(client, BOTH, time=now(), text=text)
        lookups.add(client)

    with start_cluster(tmp_path / "first", ["eu"]) as [region]:
        define(region.client, VIEWS)
        write(region.client, "kept")
        succeed(region, "backup", "--to", tmp_path / "backup")
        write(region.client, "lost")
        region.client.replace("profile", [{"user_id": user, "note": "replaced"} for user in (ERASED, KEPT)])
        lookups.add(region.client)
        succeed(region, "history", "flush")
    during_outage = now()
    old_url = (tmp_path / "first").as_uri()
    new_url = (tmp_path / "first").rename(tmp_path / "moved").as_uri()
    with start_cluster(tmp_path / "second", ["eu"], shards=7) as [region]:
        restore = ["restore", "--from", tmp_path / "backup", "--replaces-original", "--moved-history"]
        assert "correct the old URL" in run_atoll(region, *restore, f"{old_url[:-1]}={new_url}").stderr
        assert "correct the new URL" in run_atoll(region, *restore, f"{old_url}={new_url}/typo").stderr
        two_places = [f"{old_url}={new_url}", "--moved-history", f"{old_url}={new_url}/other"]
        assert "only once" in run_atoll(region, *restore, *two_places).stderr
        assert "warning" not in succeed(region, *restore, f"{old_url}={new_url}")
        region.client.wait_for_builds("clicks")
        lookups.add(region.client)
        # Rows return to the backup, while the archived events count again.
        assert lookups.values[-1] == [lookups.values[0][0], lookups.values[1][1]]
        write(region.client, "kept too")
        succeed(region, "backup", "--to", tmp_path / "later backup")
        write(region.client, "lost too")
        lookups.check(region.client)
    with start_cluster(tmp_path / "third", ["eu"], shards=3) as [region]:
        client = region.client
        restore = ["restore", "--from", tmp_path / "later backup", "--replaces-original"]
        assert "warning" not in succeed(region, *restore)
        client.erase("user", {"user_id": ERASED})
        client.wait_for_builds("clicks")
        lookups.add(client)
        with pytest.raises(atoll.IncompleteHistory, match="restored from a backup"):
            train(client, ["profile"], KEPT, during_outage)
        with pytest.raises(atoll.Error, match="does not show its rows"):
            client.restore("profile", as_of=lookups.times[0] - timedelta(days=1), allow_smaller=True)
        client.restore("profile", as_of=lookups.times[1])
        assert look_up(client, ["profile"], KEPT) == [f"lost of {KEPT}"]
        wait_until_removed(client)
        for name in ["moved", "second", "third"]:
            assert find_in_files(tmp_path / name / "bucket", ERASED) == set(), name
            assert find_in_files(tmp_path / name / "bucket", KEPT), name
        shutil.rmtree(tmp_path / "moved")
        shutil.rmtree(tmp_path / "second")
        lookups.check(client)


def test_manifest_survives_a_restore_and_an_event_after_the_backup_counts_once(tmp_path: Path) -> None:
    clicks = {"clicks": VIEWS["clicks"]}
    with start_cluster(tmp_path / "first", ["eu"]) as [region]:
        define(region.client, VIEWS)
        succeed(region, "backup", "--to", tmp_path / "backup")
        write_all(region.client, clicks)
        examples = [{"user_id": KEPT, "event_time": now()}]
        trained = region.client.training_set(examples, features=["clicks:note"])
    with start_cluster(tmp_path / "second", ["eu"]) as [region]:
        succeed(region, "restore", "--from", tmp_path / "backup")
        region.client.wait_for_builds("clicks")
        assert look_up(region.client, ["clicks"], KEPT) == [[f"secret of {KEPT}"]]
        rebuilt = region.client.training_set(examples, manifest=trained.manifest)
        assert (rebuilt.manifest, rebuilt.to_arrow()) == (trained.manifest, trained.to_arrow())
        by_event_time = region.client.training_set(
            examples, features=["clicks:note"], known="event", allow_gaps=True
        )
        assert by_event_time.to_arrow() == trained.to_arrow()


@pytest.mark.slow
@pytest.mark.parametrize("is_replaced", [False, pytest.param(True, marks=pytest.mark.long)])
def test_copy_gets_the_logged_lookups_and_never_changes_the_original(
    tmp_path: Path, is_replaced: bool
) -> None:
    def search(client: atoll.Client, user: str) -> None:
        shared = {"user_id": user, "query": f"query of {user}"}
        client.lookup("search", shared=shared, rows={"item_id": [1, 2]}, request_id=user, timeout=30)

    def list_logged_users(client: atoll.Client) -> list[str]:
        return client.logged_features("search")["request_id"].to_pylist()

    def read_original() -> dict[Path, bytes]:
        return {path: path.read_bytes() for path in (tmp_path / "original").rglob("*") if path.is_file()}

    backup = tmp_path / "backup"
    with start_cluster(tmp_path / "original", ["eu"]) as [original]:
        define(original.client, VIEWS)
        write_all(original.client, BOTH)
        for user in ERASED, KEPT, "gone.before":
            search(original.client, user)
        assert len(list_logged_users(original.client)) == 6
        succeed(original, "backup", "--to", backup)
        assert original.client.erase("user", {"user_id": "gone.before"}).archived
    files = read_original()
    with start_cluster(tmp_path / "drill", ["eu"]) as [drill]:
        assert "is a copy" in succeed(drill, "restore", "--from", backup)
        wait_for("the copy", lambda: "copied" not in succeed(drill, "history", "status"))
        assert list_logged_users(drill.client) == [ERASED, ERASED, KEPT, KEPT]
        assert find_in_files(tmp_path / "drill" / "bucket", "gone.before") == set()
        succeed(drill, "backup", "--to", tmp_path / "backup of the drill")
        drill.client.erase("user", {"user_id": ERASED})
        wait_until_removed(drill.client)
        assert find_in_files(tmp_path / "drill" / "bucket", ERASED) == set()
    if is_replaced:
        with start_cluster(tmp_path / "next drill", ["eu"]) as [drill]:
            succeed(drill, "restore", "--from", tmp_path / "backup of the drill", "--replaces-original")
            wait_until_removed(drill.client)
    assert read_original() == files


@pytest.mark.slow
def test_late_copy_leaves_out_the_logged_lookups_that_an_erasure_cannot_link(tmp_path: Path) -> None:
    requests = {"browse": {"name": "query", "type": "string"}, "shelf": {"name": "hour", "type": "int32"}}
    services = [
        {"name": name, "features": ["listing:note"], "request": [request], "log": "100%"}
        for name, request in requests.items()
    ]
    with start_cluster(tmp_path / "original", ["eu"]) as [original]:
        client = original.client
        define(client, VIEWS)
        client.apply({"services": services})
        client.lookup("browse", shared={"item_id": 1, "query": f"gifts for {ERASED}"}, timeout=30)
        client.lookup("shelf", shared={"item_id": 1, "hour": 9}, timeout=30)
        assert [len(client.logged_features(name)) for name in requests] == [1, 1]
        succeed(original, "backup", "--to", tmp_path / "backup")
    # The copy fails while these files are missing.
    files = {path: path.read_bytes() for path in tmp_path.rglob("lookups/shop/listing-*/*.parquet")}
    for path in files:
        path.unlink()
    with start_cluster(tmp_path / "drill", ["eu"]) as [drill]:
        client = drill.client
        succeed(drill, "restore", "--from", tmp_path / "backup")
        client.lookup("shelf", shared={"item_id": 1, "hour": 10}, timeout=30)
        assert len(client.logged_features("shelf")) == 1
        client.erase("user", {"user_id": ERASED})
        wait_until_removed(client)
        for path, content in files.items():
            path.write_bytes(content)
        wait_for("the copy", lambda: len(client.logged_features("shelf")) == 2, pause_seconds=0.5)
        assert find_in_files(tmp_path / "drill" / "bucket", ERASED) == set()


@pytest.mark.long
def test_restore_finds_the_erasures_that_a_stuck_list_has_missed(tmp_path: Path) -> None:
    with start_cluster(tmp_path / "first", ["eu"]) as [region]:
        client = region.client
        define(client, VIEWS)
        write_all(client, BOTH)
        client.erase("user", {"user_id": "somebody"})
        succeed(region, "backup", "--to", tmp_path / "backup")
        [folder] = tmp_path.rglob("erasures/shop/user-*")
        table = DeltaTable(folder)
        table.alter.set_table_properties({"delta.appendOnly": "false"})
        assert not client.erase("user", {"user_id": ERASED}).archived
        define(client, VIEWS | {"profile": VIEWS["profile"] | {"ttl": "9d"}})
        meanwhile = now()
        client.history("profile")
    (folder / "_delta_log" / f"{table.version():020}.json").unlink()
    with start_cluster(tmp_path / "second", ["eu"]) as [region]:
        succeed(region, "restore", "--from", tmp_path / "backup")
        assert not any(look_up(region.client, list(BOTH), ERASED))
        with pytest.warns(atoll.HistoryWarning, match="the ttl of view profile"):
            assert all(train(region.client, ["profile"], KEPT, meanwhile))


@pytest.mark.long
def test_gap_lasts_until_the_lost_rows_are_back_from_another_region(tmp_path: Path) -> None:
    def has_baseline() -> bool:
        run_atoll(eu, "recover", "--region", "eu", "--accept-loss", "--cluster", "lab")
        return any(tmp_path.rglob("gaps/*.parquet"))

    with start_cluster(tmp_path / "cluster", ["eu", "us"]) as [eu, us]:
        define(eu.client, VIEWS)
        eu.client.write("profile", {"user_id": KEPT, "note": "kept"}, ack="all", timeout=60)
        succeed(eu, "history", "flush")
        eu.kill()
        shutil.rmtree(tmp_path / "cluster" / "eu" / "store")
        eu.start()
        wait_for("the recovery", has_baseline)
        wait_until_ready(eu.process, eu.port)
        lookups = Lookups(["profile"])
        while lookups.values[-2:] != [["kept"]] * 2:
            assert len(lookups.values) < 60, "the row has not returned"
            lookups.add(eu.client)
            wait_for("the next example", lambda: now() > lookups.times[-1] + timedelta(seconds=2))
        for time, served in zip(lookups.times, lookups.values):
            with suppress(atoll.IncompleteHistory):
                assert train(eu.client, ["profile"], KEPT, time) == served
        end_of_gap = now() + timedelta(seconds=1)
        wait_for("the end of the gap", lambda: now() > end_of_gap)
        assert train(us.client, ["profile"], KEPT, now()) == ["kept"]


@pytest.mark.long
def test_lost_deletion_stops_counting_and_a_collected_one_does_not(tmp_path: Path) -> None:
    users = ["collected", "returned", "lost"]
    expected = [[None], [None], ["written in us"]]

    def has_baseline() -> bool:
        run_atoll(eu, "recover", "--region", "eu", "--accept-loss", "--cluster", "lab")
        return any(tmp_path.rglob("gaps/*.parquet"))

    def has_no_tombstones() -> bool:
        return not any(read_metric(region, "atoll_store_tombstones") for region in (eu, us))

    with start_cluster(tmp_path / "cluster", ["eu", "us"], shards=1) as [eu, us]:
        define(us.client, {"session": VIEWS["session"]} | PUNCTUAL_VIEW)
        us.client.write("session", {"user_id": users, "note": ["written in us"] * 3}, ack="all", timeout=60)
        eu.client.delete("session", {"user_id": "collected"}, ack="all", timeout=60)
        wait_for("the collection", has_no_tombstones)
        eu.client.delete("session", {"user_id": "returned"}, ack="all", timeout=60)
        us.kill()
        eu.client.delete("session", {"user_id": "lost"})
        [table] = tmp_path.rglob("views/shop/session-*")
        wait_for("the archive", lambda: len(pa.table(DeltaTable(table).scan(predicate="_deleted"))) == 3)
        eu.kill()
        shutil.rmtree(tmp_path / "cluster" / "eu" / "store")
        eu.start()
        us.start()
        wait_for("the recovery", has_baseline)
        wait_until_ready(eu.process, eu.port)
        wait_for("the rows", lambda: [look_up(eu.client, ["session"], user) for user in users] == expected)
        # Tombstones are collected again once the recovery is complete.
        eu.client.delete("session", {"user_id": "later"}, ack="all", timeout=60)
        wait_for("the next collection", has_no_tombstones)
        for region in (eu, us):
            assert [train(region.client, ["session"], user, now()) for user in users] == expected
        eu.client.restore("session", as_of=now(), allow_smaller=True)
        assert [look_up(eu.client, ["session"], user) for user in users] == expected


def test_damaged_old_table_holds_up_only_the_past_of_its_own_view(tmp_path: Path) -> None:
    with start_cluster(tmp_path / "first", ["eu"]) as [region]:
        define(region.client, VIEWS)
        write_all(region.client, BOTH)
        before = now()
        # A training set waits until the rows are archived.
        assert all(train(region.client, ["profile", "clicks"], KEPT, before))
        succeed(region, "backup", "--to", tmp_path / "backup")
    files = {file: file.read_bytes() for file in (tmp_path / "first").rglob("views/shop/profile-*/*.parquet")}
    assert files
    for file in files:
        file.unlink()
    with start_cluster(tmp_path / "second", ["eu"]) as [region]:
        client = region.client
        assert "cannot be copied" in succeed(region, "restore", "--from", tmp_path / "backup")
        assert all(train(client, ["clicks"], KEPT, before) + train(client, ["profile"], KEPT, now()))
        with pytest.raises(atoll.IncompleteHistory, match="not copied yet"):
            train(client, ["profile"], KEPT, before)
        with pytest.raises(atoll.Error, match="not copied yet"):
            client.restore("profile", as_of=before, allow_smaller=True)
        for file, content in files.items():
            file.write_bytes(content)
        wait_for("the copy", lambda: "copied" not in succeed(region, "history", "status"))
        assert all(train(client, ["profile"], KEPT, before))


@pytest.mark.slow
def test_each_row_is_copied_once_although_the_original_rewrites_a_shared_table(tmp_path: Path) -> None:
    def read_tables(store: Path, pattern: str) -> list[DeltaTable]:
        first_commits = store.glob(f"history/*/{pattern}/_delta_log/{0:020}.json")
        return [DeltaTable(commit.parents[1]) for commit in first_commits]

    def list_users(store: Path, pattern: str) -> list[str]:
        """Leaves out the rows that the restore has loaded from the backup."""
        [table] = read_tables(store, pattern)
        rows = pa.table(table.scan()).to_pylist()
        return [row["user_id"] for row in rows if row[patterns[pattern]] < before_restore]

    def list_files_of_us() -> list[Path]:
        tables = [table for pattern in patterns for table in read_tables(bucket, pattern)]
        files = [Path(uri.removeprefix("file://")) for table in tables for uri in table.file_uris()]
        return [file for file in files if file.name.startswith("part-2-")]

    def wait_for_copy(name: str) -> list[list[str]]:
        def is_copied() -> bool:
            tables = [table for pattern in patterns for table in read_tables(copy / stores[name], pattern)]
            transaction = f"atoll/copied/region-{list(stores).index(name) + 1}"
            return [table.transaction_version(transaction) for table in tables] == [1, 1]

        wait_for(f"the copy of {name}", is_copied)
        return [list_users(copy / stores[name], pattern) for pattern in patterns]

    patterns = {"views/shop/session-*": "_known_time", "lookups/shop/session-*": "_lookup_time"}
    bucket = tmp_path / "original" / "bucket"
    copy = tmp_path / "copy"
    copy.mkdir()
    stores = {"eu": "eu-bucket", "us": "us-bucket"}
    with (
        start_cluster(tmp_path / "original", ["eu", "us"]) as [eu, us],
        run_regions(copy, stores=stores) as copies,
    ):
        define(eu.client, VIEWS)
        wait_for("the views", lambda: succeeds(lambda: look_up(us.client, ["session"], KEPT)))
        for region, user in (eu, "in.eu"), (us, ERASED), (us, KEPT):
            region.client.write("session", {"user_id": user, "note": "note"}, ack="all", timeout=60)
            shared = {"user_id": user, "query": "books"}
            region.client.lookup("search", shared=shared, rows={"item_id": [1]}, timeout=30)
        assert len(eu.client.logged_features("search")) == 3
        succeed(eu, "backup", "--to", tmp_path / "backup")
        before_restore = now()

        # Without these files, `us` cannot copy before it is stopped.
        files = {file: file.read_bytes() for file in list_files_of_us()}
        for file in files:
            file.unlink()
        assert "cannot be copied" in succeed(copies[0], "restore", "--from", tmp_path / "backup")
        copies[1].kill()
        for file, content in files.items():
            file.write_bytes(content)
        assert wait_for_copy("eu") == [["in.eu"], ["in.eu"]]
        for operation in "evacuate", "decommission":
            wait_for(operation, lambda it=operation: run_atoll(eu, "region", it, "us").returncode == 0)
        eu.client.erase("user", {"user_id": ERASED})
        wait_for("the rewrite", lambda: all(ERASED not in list_users(bucket, it) for it in patterns))

        copies[1].start()
        changes, lookups = wait_for_copy("us")
        # The original has archived the values of the removed region again.
        assert (set(changes), lookups) == ({KEPT}, [KEPT])


def test_writes_that_a_shard_has_lost_stop_counting_after_its_baseline(tmp_path: Path) -> None:
    def is_recovered() -> bool:
        run_atoll(region, "recover", "--region", "eu", "--accept-loss", "--cluster", "lab")
        return run_atoll(region, "history", "flush", "--deadline", "1s").returncode == 0

    def is_folded() -> bool:
        return any(
            "atoll.folded" in file.read_text() for file in tmp_path.rglob("profile-*/_delta_log/*.json")
        )

    lookups = Lookups(["profile"])
    profile = {"profile": VIEWS["profile"]}
    with start_cluster(tmp_path / "cluster", ["eu"]) as [region]:
        client = region.client
        define(client, VIEWS)
        write_all(client, profile, time=now(), text="lost")
        lookups.add(client)
        # A gap begins earlier than the last batch, by twice the allowed offset of the clocks.
        wait_for("the margin", lambda: now() > lookups.times[0] + timedelta(seconds=1.1))
        succeed(region, "history", "flush")
        region.kill()
        shutil.rmtree(tmp_path / "cluster" / "eu" / "store")
        region.start()
        wait_for("the recovery", is_recovered)
        wait_until_ready(region.process, region.port)
        lookups.add(client)
        write_all(client, profile, text="older")
        lookups.add(client)
        assert lookups.values[1:] == [[None], [f"older of {KEPT}"]]
        lookups.check(client)
        define(client, VIEWS | {"profile": VIEWS["profile"] | {"history": "1s"}})
        wait_for("the fold", is_folded)
        assert train(client, ["profile"], KEPT, now()) == lookups.values[-1]
        client.restore("profile", as_of=now())
        assert look_up(client, ["profile"], KEPT) == lookups.values[-1]


@pytest.mark.slow
def test_lookups_after_a_lift_survive_the_maintenance_and_a_restore(tmp_path: Path) -> None:
    def search(client: atoll.Client, request_id: str) -> None:
        shared = {"user_id": ERASED, "query": "gifts"}
        client.lookup("search", shared=shared, rows={"item_id": [1]}, request_id=request_id, timeout=30)

    def list_requests(client: atoll.Client) -> list[str]:
        return client.logged_features("search")["request_id"].to_pylist()

    with start_cluster(tmp_path / "original", ["eu"]) as [original]:
        client = original.client
        define(client, VIEWS)
        search(client, "before")
        client.erase("user", {"user_id": ERASED})
        client.lift_erasure("user", {"user_id": ERASED})
        settled = now() + ERASURE_LEAD + timedelta(microseconds=2 * MARGIN_MICROS)
        wait_for("lookups that cannot have read the erased data", lambda: now() > settled)
        search(client, "after")
        wait_until_removed(client)
        assert list_requests(client) == ["after"]
        succeed(original, "backup", "--to", tmp_path / "backup")
    with start_cluster(tmp_path / "drill", ["eu"]) as [drill]:
        succeed(drill, "restore", "--from", tmp_path / "backup")
        wait_for("the copy", lambda: "copied" not in succeed(drill, "history", "status"))
        assert list_requests(drill.client) == ["after"]
