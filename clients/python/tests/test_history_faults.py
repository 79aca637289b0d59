"""A problem in one part of the history does not spread to the others."""

from __future__ import annotations

import json
import random
import re
import shutil
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from urllib.request import urlopen

import pyarrow as pa
import pytest
from server import run_server, wait_for, wait_until_ready
from test_erasure import (
    ERASED,
    KEPT,
    PUNCTUAL_VIEW,
    VIEWS,
    define,
    find_in_files,
    look_up,
    new_rows,
    now,
    read_metric,
    start_cluster,
    succeed,
    train,
    wait_until_removed,
    write_all,
)
from test_regions import Region, run_regions

import atoll

pytestmark = pytest.mark.filterwarnings("ignore::atoll.HistoryWarning")


def test_view_that_is_created_during_a_batch_does_not_delay_the_next_one(tmp_path: Path) -> None:
    is_done = threading.Event()

    def keep_flushing() -> None:
        while not is_done.is_set():
            succeed(region, "history", "flush")

    with start_cluster(tmp_path / "cluster", ["eu"], shards=256) as [region], ThreadPoolExecutor() as pool:
        flushes = pool.submit(keep_flushing)
        views = {"session": VIEWS["session"]}
        try:
            for number in range(15):
                new_view = {f"view{number}": VIEWS["profile"]}
                views |= new_view
                define(region.client, views)
                write_all(region.client, new_view)
        finally:
            is_done.set()
        flushes.result()
        workers = succeed(region, "status", "--workers")
        assert "history-archiver" in workers
        assert "does not know" not in workers


def test_no_file_has_a_newer_schema_than_the_definition_in_the_store(tmp_path: Path) -> None:
    """After a disaster, the restored cluster has only that definition to erase in the old files."""
    bucket = tmp_path / "cluster" / "bucket"
    features = list(VIEWS["session"]["features"])
    views = {"session": VIEWS["session"] | {"features": features}}

    def extend_and_check() -> bool:
        features.append({"name": f"new{len(features)}", "type": "int64"})
        define(region.client, views)
        log = "".join(file.read_text() for file in bucket.rglob("views/shop/session-*/_delta_log/*.json"))
        records = [json.loads(file.read_text())["view"] for file in bucket.rglob("definitions/*.json")]
        [recorded] = [view["schema"] for view in records if view["name"] == "session"]
        assert max(map(int, re.findall(r'schemaVersion":"(\d+)', log))) <= recorded
        return "DELETE" in log

    with start_cluster(tmp_path / "cluster", ["eu"]) as [region]:
        define(region.client, views)
        write_all(region.client, views)
        region.client.erase("user", {"user_id": ERASED})
        wait_for("the rewrite", extend_and_check)


def test_stuck_build_is_in_the_metrics_and_the_status_until_it_is_repaired(tmp_path: Path) -> None:
    def read_series(name: str) -> float | None:
        with urlopen(f"http://127.0.0.1:{region.port + 1}/metrics", timeout=60) as response:
            lines = response.read().decode().splitlines()
        return next((float(line.split()[-1]) for line in lines if line.startswith(name)), None)

    age = 'atoll_window_build_age_seconds{project="shop",view="clicks@1"}'
    errors = 'atoll_worker_errors_total{worker="stream-build"}'
    new_window = {"name": "recent", "aggregate": "count", "window": "3h"}
    extended = VIEWS["clicks"] | {"features": [*VIEWS["clicks"]["features"], new_window]}
    with start_cluster(tmp_path / "cluster", ["eu"]) as [region]:
        client = region.client
        define(client, VIEWS)
        write_all(client, VIEWS, time=now())
        files = {file: file.read_bytes() for file in map(Path, client.history("clicks").file_uris())}
        for file in files:
            file.unlink()
        assert [read_series(age), read_series(errors)] == [None, 0]

        define(client, VIEWS | {"clicks": extended})
        wait_for("the metrics", lambda: bool(read_series(age) and read_series(errors)))
        with pytest.raises(atoll.DeadlineExceeded, match="clicks"):
            client.wait_for_builds("clicks", timeout=1)
        assert "is missing" in succeed(region, "status", "--workers")

        for file, content in files.items():
            file.write_bytes(content)
        wait_for("the end of the build", lambda: read_series(age) is None)
        found = client.lookup(features=["clicks:recent"], rows={"user_id": [KEPT]}, timeout=60)
        assert found.to_numpy().item() == 1


def test_stuck_table_stops_nothing_else_and_loses_nothing(tmp_path: Path) -> None:
    bucket = tmp_path / "cluster" / "bucket"
    with start_cluster(tmp_path / "cluster", ["eu"]) as [region]:
        client = region.client
        define(client, VIEWS | PUNCTUAL_VIEW)
        write_all(client, VIEWS)
        table = client.history("profile")
        table.update(new_values={"_shard": 0})
        # deltalake 1.8 reads the log again for this list, and Atoll will later reuse the commit's version.
        foreign_files = table.file_uris()
        [foreign_commit] = bucket.rglob(f"views/shop/profile-*/_delta_log/{table.version():020}.json")
        write_all(client, VIEWS, time=now(), text="second")
        meanwhile = now()
        assert train(client, ["session"], KEPT, meanwhile) == [f"second of {KEPT}"]
        write_all(client, VIEWS, time=now(), text="third")
        assert "is stuck: another tool" in succeed(region, "history", "status")

        assert client.erase("user", {"user_id": ERASED}).archived
        with pytest.raises(atoll.DeadlineExceeded, match="is stuck"):
            client.training_set(
                [{"user_id": KEPT, "event_time": meanwhile}], features=["profile:note"], timeout=1
            )
        wait_for(
            "the other tables", lambda: all("/profile-" in path for path in find_in_files(bucket, ERASED))
        )
        assert not client.erasure_status("user", {"user_id": ERASED}).complete

        client.delete("session", {"user_id": KEPT})
        assert read_metric(region, "atoll_store_tombstones") > 0
        wait_for("the removal of the tombstone", lambda: read_metric(region, "atoll_store_tombstones") == 0)

        foreign_commit.unlink()
        assert train(client, ["profile"], KEPT, meanwhile) == [f"second of {KEPT}"]
        assert train(client, ["profile"], ERASED, meanwhile) == [None]
        assert len(pa.table(client.history("profile").scan(predicate=f"user_id = '{KEPT}'"))) == 3
        wait_for(
            "the other tool's file",
            lambda: "may contain erased keys" in succeed(region, "status", "--workers"),
        )
        assert not client.erasure_status("user", {"user_id": ERASED}).complete
        for file in foreign_files:
            Path(file).unlink()
        wait_until_removed(client)
        assert find_in_files(bucket, ERASED) == set()


def archive_two_writes(region: Region) -> None:
    """Gives each view's table one commit for the text "first", and another for "second"."""
    define(region.client, VIEWS)
    for text in "first", "second":
        write_all(region.client, VIEWS, time=now(), text=text)
        succeed(region, "history", "flush")


def test_table_whose_last_commit_is_deleted_is_stuck_until_that_is_put_back(tmp_path: Path) -> None:
    with run_regions(tmp_path, stores={"eu": "bucket"}) as [region]:
        client = region.client
        archive_two_writes(region)
        region.kill()
        commit = max(tmp_path.rglob("views/shop/profile-*/_delta_log/*.json"))
        hidden = commit.rename(tmp_path / "hidden")
        region.start()
        wait_until_ready(region.process, region.port)
        wait_for("the problem", lambda: "the last commits" in succeed(region, "history", "status"))
        hidden.rename(commit)
        assert train(client, ["profile"], KEPT, now()) == [f"second of {KEPT}"]


def test_training_set_is_refused_as_soon_as_the_last_commit_is_deleted(tmp_path: Path) -> None:
    with run_regions(tmp_path, stores={"eu": "bucket"}) as [region]:
        client = region.client
        archive_two_writes(region)
        examples = [{"user_id": KEPT, "event_time": now()}]
        commit = max(tmp_path.rglob("views/shop/profile-*/_delta_log/*.json"))

        for access in "gateway", "direct":
            training = client.training_set(examples, features=["profile:note"], access=access)
            assert training.to_arrow()["profile:note"].to_pylist() == [f"second of {KEPT}"]
            hidden = commit.rename(tmp_path / "hidden")
            with pytest.raises(atoll.Error, match="the last commits"):
                client.training_set(examples, features=["profile:note"], access=access)
            hidden.rename(commit)


@pytest.mark.long
def test_lost_log_leaves_a_gap_only_in_the_views_with_rows(tmp_path: Path) -> None:
    def has_lost_its_log() -> bool:
        return not find_in_files(tmp_path / "cluster" / "eu", "overwritten")

    with start_cluster(tmp_path / "cluster", ["eu"]) as [region]:
        client = region.client
        define(client, VIEWS)
        succeed(region, "history", "flush")
        [manifests] = tmp_path.rglob("batches")
        shutil.rmtree(manifests)
        manifests.write_text("This file keeps batches from being written.")
        for text in ["overwritten", "last"]:
            write_all(client, {"profile": VIEWS["profile"]}, time=now(), text=text)
        meanwhile = now()
        wait_for("the compaction", has_lost_its_log)
        # The node also has the end of its log in memory.
        region.kill()
        manifests.unlink()
        region.start()
        wait_until_ready(region.process, region.port)
        with pytest.raises(atoll.IncompleteHistory, match="log was deleted"):
            train(client, ["profile"], KEPT, meanwhile)
        assert train(client, ["session", "clicks"], KEPT, meanwhile) == [None, []]


def write_noise(client: atoll.Client, kilobytes: int) -> None:
    """Overwrites the same rows with values that cannot be compressed, so that only the history grows."""
    users = [f"user {number}" for number in range(10)]
    notes = [random.randbytes(50 * kilobytes).hex() for _ in users]
    client.write("profile", {"user_id": users, "note": notes}, timeout=3)


def test_history_counts_toward_the_quota_until_it_is_shortened(tmp_path: Path) -> None:
    def is_refused() -> bool:
        try:
            write_noise(region.client, 1)
        except atoll.Error as error:
            return error.reason == "QUOTA"
        return False

    with start_cluster(tmp_path / "cluster", ["eu"]) as [region]:
        define(region.client, VIEWS)
        for _ in range(20):
            write_noise(region.client, 100)
        succeed(region, "quota", "set", "shop", "--stored-bytes", "1MiB")
        wait_for("the quota", is_refused)
        with pytest.raises(atoll.Error, match="reached its quota"):
            region.client.backfill("profile", new_rows(VIEWS["profile"]), known_after="1s", timeout=3)
        define(region.client, VIEWS | {"profile": VIEWS["profile"] | {"history": "1s"}})
        wait_for("the retention", lambda: not is_refused())


@pytest.mark.long
def test_history_in_the_data_directory_pauses_before_it_takes_all_space(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def is_paused() -> bool:
        return any("no more space" in warning for warning in client.status().warnings)

    def write_until_paused() -> bool:
        for _ in range(5):
            write_noise(client, 500)
        client.history("profile")
        return is_paused()

    def measure_history() -> int:
        return sum(Path(file).stat().st_size for file in client.history("profile").file_uris())

    for name, value in {"MAX_BYTES": "64MiB", "SEGMENT_BYTES": "2MiB", "ERASE_WITHIN": "40s"}.items():
        monkeypatch.setenv(f"ATOLL_STORE__{name}", value)
    with run_server(tmp_path) as address, atoll.Client(address, project="shop") as client:
        define(client, VIEWS)
        wait_for("the pause", write_until_paused)
        size = measure_history()
        write_noise(client, 500)
        write_all(client, {"session": VIEWS["session"]})
        assert measure_history() <= size
        assert client.erase("user", {"user_id": ERASED}).archived
        with pytest.raises(atoll.IncompleteHistory, match="no space"):
            train(client, ["session"], KEPT, now())
        assert train(client, ["clicks"], KEPT, now()) == [[]]

        define(client, VIEWS | {"profile": VIEWS["profile"] | {"history": "none"}})
        wait_for("space", lambda: not is_paused())
        client.history("session")
        assert (
            train(client, ["session"], KEPT, now())
            == look_up(client, ["session"], KEPT)
            == [f"secret of {KEPT}"]
        )
