"""A region gets an object store later, moves its history to another one, or replaces one that is gone."""

from __future__ import annotations

import shutil
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager
from datetime import datetime, timedelta
from pathlib import Path

import pyarrow as pa
import pytest
import test_streams as streams
from secure_server import CREDENTIALS, run_object_store
from server import wait_for, wait_until_ready
from shop import Shop
from test_erasure import (
    ERASED,
    KEPT,
    VIEWS,
    define,
    find_in_files,
    look_up,
    now,
    run_atoll,
    start_cluster,
    succeed,
    train,
    wait_until_removed,
    write_all,
)
from test_regions import Region, run_regions, succeeds
from test_restored_history import BOTH, Lookups

import atoll

pytestmark = pytest.mark.filterwarnings("ignore::atoll.HistoryWarning")


def start_regions(folder: Path, **stores: str) -> AbstractContextManager[list[Region]]:
    # A short `erase_within` would also shorten the grace period of a move. But a node would then give up
    # its unarchived log after seconds, and a slow move would leave a gap.
    return run_regions(folder, 'compact_every = "5s"\n', stores)


def set_store(region: Region, folder: Path, *options: str) -> str:
    return succeed(region, "region", "set-object-store", region.name, folder.as_uri(), *options)


def read_refusal(region: Region, folder: Path, *options: str) -> str:
    result = run_atoll(region, "region", "set-object-store", region.name, folder.as_uri(), *options)
    assert result.returncode != 0, result.stdout
    return result.stderr


def wait_until_emptied(region: Region, folder: Path) -> None:
    wait_for("the end of the move", lambda: "not deleted yet" not in succeed(region, "status"))
    assert [path.name for path in folder.rglob("*") if path.is_file()] == ["moved-to.json"]


def write_and_look_up(client: atoll.Client, lookups: Lookups, text: str) -> None:
    write_all(client, BOTH, time=now(), text=text)
    lookups.add(client)


def test_region_without_a_store_gets_one_while_it_runs(tmp_path: Path) -> None:
    lookups = Lookups(["profile"])
    settings = '[store]\nerase_within = "20s"\nsegment_bytes = "4MiB"\n'
    with run_regions(tmp_path, settings, {"eu": ""}) as [region]:
        client = region.client
        define(client, VIEWS)
        write_all(client, BOTH)
        client.erase("user", {"user_id": ERASED})
        wait_until_removed(client)
        with pytest.raises(atoll.Error, match="atoll region set-object-store"):
            train(client, ["profile"], KEPT, now())
        assert "cannot use" in read_refusal(region, tmp_path / "cluster.toml" / "below-a-file")
        assert "dry run" in set_store(region, tmp_path / "bucket", "--dry-run")
        assert "there is no history" in succeed(region, "status")

        assert "begins its history" in set_store(region, tmp_path / "bucket")
        assert "has its history" in set_store(region, tmp_path / "bucket")
        succeed(region, "history", "flush")
        assert find_in_files(tmp_path / "bucket", ERASED) == set()
        lookups.add(client)
        write_and_look_up(client, lookups, "later")
        lookups.check(client)
        client.lookup("search", shared={"user_id": KEPT, "query": "logged query"}, rows={"item_id": [1]})
        wait_for("the logged lookup", lambda: bool(find_in_files(tmp_path / "bucket", "logged query")))


def test_stream_without_a_store_refuses_loads_and_corrections(tmp_path: Path) -> None:
    with (
        start_regions(tmp_path, eu="") as [region],
        Shop(region.client._config.addresses[0], tmp_path) as shop,
    ):
        shop.define(streams.STREAM + streams.VIEWS)
        events = streams.new_events(0, 1)
        shop.write("activity", events, event_time="ts")
        with pytest.raises(atoll.Error, match=r"object.store"):
            shop.load("activity", events, event_time="ts", period=streams.days(0, 1))
        with pytest.raises(atoll.Error, match=r"object.store"):
            shop.define(streams.VIEWS.replace("action: click", "action: view"))
        later = shop.definitions().content["views"][0] | {"name": "later"}
        assert "empty" in str(shop.plan({"views": [later]}))
        streams.check_totals(shop, events)


def test_two_moves_keep_each_event_once_and_an_older_backup_finds_the_history(tmp_path: Path) -> None:
    lookups = Lookups(list(BOTH))
    is_done = threading.Event()

    def keep_writing(client: atoll.Client) -> list[str]:
        texts: list[str] = []
        while not is_done.wait(0.02):
            texts.append(f"{len(texts):06}")
            client.write("clicks", [{"user_id": "busy", "text": texts[-1], "event_time": now()}], timeout=60)
        return texts

    with start_regions(tmp_path, eu="first") as [region], ThreadPoolExecutor() as pool:
        client = region.client
        define(client, VIEWS)
        write_and_look_up(client, lookups, "first")
        succeed(region, "backup", "--to", tmp_path / "backup")
        writes = pool.submit(keep_writing, client)
        try:
            for old, new in [("first", "second"), ("second", "third")]:
                assert "copies its history" in set_store(region, tmp_path / new)
                write_and_look_up(client, lookups, new)
                wait_until_emptied(region, tmp_path / old)
        finally:
            is_done.set()
        written = writes.result()
        archived = pa.table(client.history("clicks").scan(predicate="user_id = 'busy'"))
        assert sorted(map(str, archived["text"])) == written
        lookups.check(client)
        assert "cannot use it again" in read_refusal(region, tmp_path / "first")
        assert client.erase("user", {"user_id": ERASED}).archived
    with start_cluster(tmp_path / "restored", ["eu"]) as [region]:
        assert "warning" not in succeed(region, "restore", "--from", tmp_path / "backup")
        lookups.check(region.client)
        assert look_up(region.client, ["profile"], ERASED) == [None]


def test_failing_move_survives_a_restart_and_can_be_cancelled(tmp_path: Path) -> None:
    lookups = Lookups(list(BOTH))
    with start_regions(tmp_path, eu="old") as [region]:
        client = region.client
        define(client, VIEWS)
        write_and_look_up(client, lookups, "before")
        succeed(region, "history", "flush")
        [root] = (tmp_path / "old" / "history").iterdir()
        assert "the store around it" in read_refusal(region, root)
        # No listing shows this link. It makes the copy fail when the old store is closed already.
        obstacle = tmp_path / "new" / "history" / root.name / "regions"
        obstacle.parent.mkdir(parents=True)
        obstacle.symlink_to(tmp_path / "nowhere")
        assert "The move continues" in read_refusal(region, tmp_path / "new", "--timeout", "0s")
        wait_for(
            "the warning", lambda: "history-move of node eu-0 keeps failing" in succeed(region, "status")
        )
        write_and_look_up(client, lookups, "meanwhile")
        region.kill()
        region.start()
        wait_until_ready(region.process, region.port)
        assert "to cancel that" in read_refusal(region, tmp_path / "third")

        assert "cancels the move" in set_store(region, tmp_path / "old")
        wait_until_emptied(region, tmp_path / "new")
        lookups.check(client)


def test_lost_store_is_only_replaced_on_request_and_leaves_a_gap(tmp_path: Path) -> None:
    with start_regions(tmp_path, eu="old") as [region]:
        client = region.client
        define(client, VIEWS)
        write_all(client, BOTH)
        before = now()
        succeed(region, "history", "flush")
        assert "nothing needs to be lost" in read_refusal(region, tmp_path / "new", "--accept-loss")
        region.kill()
        shutil.rmtree(tmp_path / "old")
        (tmp_path / "old").write_text("This file keeps the folder from being created again.")
        region.start()
        wait_until_ready(region.process, region.port)
        assert "--accept-loss" in read_refusal(region, tmp_path / "new")

        set_store(region, tmp_path / "new", "--accept-loss")
        succeed(region, "history", "flush")
        with pytest.raises(atoll.IncompleteHistory, match="files were lost"):
            train(client, ["profile"], KEPT, before)
        assert train(client, ["profile"], KEPT, now()) == [f"secret of {KEPT}"]


def test_other_regions_follow_a_move(tmp_path: Path) -> None:
    with start_regions(tmp_path, eu="own", us="other") as [eu, us]:
        define(eu.client, VIEWS)
        write_all(eu.client, BOTH)
        succeed(eu, "history", "flush")
        assert "choose another bucket" in read_refusal(eu, tmp_path / "other")
        command = "region", "set-object-store", "eu", (tmp_path / "new").as_uri()
        assert "use a gateway of region eu" in run_atoll(us, *command).stderr

        succeed(eu, *command)
        wait_until_emptied(eu, tmp_path / "own")
        assert train(us.client, list(BOTH), KEPT, now()) == [f"secret of {KEPT}", [f"secret of {KEPT}"]]


def wait_in_each(regions: list[Region], what: str, is_reached: Callable[[Region], object]) -> None:
    wait_for(what, lambda: all(map(is_reached, regions)))


def is_moving(region: Region) -> bool:
    status = succeed(region, "status")
    return "is being copied to" in status or "not deleted yet" in status


def read_training_set(region: Region, times: list[datetime]) -> list[list[object]]:
    return [train(region.client, list(BOTH), KEPT, time) for time in times]


def write_in_each(regions: list[Region], text: str) -> datetime:
    """Returns a time at which a training set assumes that the writes have reached all regions."""
    for region in regions:
        write_all(region.client, BOTH, time=now(), text=f"{text} in {region.name}")
    expected = [f"{text} in {regions[-1].name} of {KEPT}"]
    wait_in_each(regions, "the writes", lambda region: look_up(region.client, ["profile"], KEPT) == expected)
    arrived = now() + timedelta(seconds=1)
    wait_for("the assumed lag", lambda: now() > arrived)
    return arrived


def define_in_all(regions: list[Region]) -> None:
    define(regions[0].client, VIEWS)
    wait_in_each(
        regions, "the views", lambda region: succeeds(lambda: look_up(region.client, list(BOTH), KEPT))
    )


def test_regions_move_their_shared_tables_together(tmp_path: Path) -> None:
    is_done = threading.Event()

    def keep_writing(region: Region) -> list[str]:
        texts: list[str] = []
        while not is_done.wait(0.05):
            texts.append(f"{region.name} {len(texts):06}")
            event = {"user_id": "busy", "text": texts[-1], "event_time": now()}
            region.client.write("clicks", [event], timeout=60)
        return texts

    settings = 'compact_every = "5s"\n[store]\nerase_within = "60s"\n'
    with run_regions(tmp_path, settings, {"eu": "old", "us": "old"}) as regions, ThreadPoolExecutor() as pool:
        eu, us = regions
        define_in_all(regions)
        times = [write_in_each(regions, "first"), write_in_each(regions, "second")]
        before = [read_training_set(region, times) for region in regions]
        assert [row[0] for row in before[0]] == [f"first in us of {KEPT}", f"second in us of {KEPT}"]
        writes = [pool.submit(keep_writing, region) for region in regions]
        try:
            assert "set-object-store` for eu" in set_store(us, tmp_path / "new")
            assert "set-object-store` for eu" in succeed(us, "status")
            wait_for("the refusal", lambda: "another move" in read_refusal(eu, tmp_path / "third"))
            assert "copies its history" in set_store(eu, tmp_path / "new")
            times.append(write_in_each(regions, "third"))
        finally:
            is_done.set()
        written = sorted(text for texts in writes for text in texts.result())
        assert eu.client.erase("user", {"user_id": ERASED}).archived
        wait_in_each(regions, "the end of the move", lambda region: not is_moving(region))
        wait_until_emptied(eu, tmp_path / "old")

        for region, expected in zip(regions, before):
            *after, last = read_training_set(region, times)
            assert after == expected and last[0] == f"third in us of {KEPT}"
        archived = pa.table(eu.client.history("clicks").scan(predicate="user_id = 'busy' AND NOT _is_copy"))
        assert sorted(map(str, archived["text"])) == written
        wait_for("the erasure", lambda: not find_in_files(tmp_path / "new", ERASED))
        assert not any(path.is_file() for path in tmp_path.glob("new/history/*/moving/*"))


def test_shared_move_survives_restarts_and_any_region_can_cancel_it(tmp_path: Path) -> None:
    def begin_move_that_fails(folder: Path) -> Path:
        # No listing shows this link. It makes the copy fail when all regions have closed the old store.
        [root] = (tmp_path / "old" / "history").iterdir()
        obstacle = folder / "history" / root.name / "regions"
        obstacle.parent.mkdir(parents=True)
        obstacle.symlink_to(tmp_path / "nowhere")
        for region in regions:
            run_atoll(region, "region", "set-object-store", region.name, folder.as_uri(), "--timeout", "0s")
        wait_for("the closed store", lambda: any(obstacle.parent.glob("moving/close-*")))
        wait_for("the failure", lambda: "history-move of node eu-0 keeps failing" in succeed(eu, "status"))
        return obstacle

    with start_regions(tmp_path, eu="old", us="old") as regions:
        eu, us = regions
        define_in_all(regions)
        times = [write_in_each(regions, "first")]
        succeed(eu, "history", "flush")
        begin_move_that_fails(tmp_path / "cancelled")
        times.append(write_in_each(regions, "second"))
        assert "cancels the move" in set_store(us, tmp_path / "old")
        wait_in_each(regions, "the end of the move", lambda region: not is_moving(region))
        wait_until_emptied(eu, tmp_path / "cancelled")
        before = read_training_set(eu, times)

        obstacle = begin_move_that_fails(tmp_path / "new")
        times.append(write_in_each(regions, "third"))
        for region in regions:
            region.kill()
        obstacle.unlink()
        for region in regions:
            region.start()
        for region in regions:
            wait_until_ready(region.process, region.port)
        switched = f"the history is in {(tmp_path / 'new').as_uri()}"
        wait_in_each(regions, "the switch", lambda region: switched in succeed(region, "status"))
        after = read_training_set(eu, times)
        assert after[:2] == before
        assert [row[0] for row in after] == [
            f"{text} in us of {KEPT}" for text in ("first", "second", "third")
        ]
        assert set(after[2][1]) >= {f"third in {name} of {KEPT}" for name in ("eu", "us")}


def test_old_files_stay_if_the_new_store_loses_a_table(tmp_path: Path) -> None:
    # The grace period is a day, until the node restarts with a shorter one.
    with run_regions(tmp_path, stores={"eu": "old"}) as [region]:
        define(region.client, VIEWS)
        write_all(region.client, BOTH)
        succeed(region, "history", "flush")
        set_store(region, tmp_path / "new")
        region.kill()
        [table] = (tmp_path / "new").rglob("views/shop/profile-*")
        shutil.rmtree(table)
        with open(tmp_path / "eu.toml", "a") as settings:
            settings.write('compact_every = "5s"')
        region.start()
        wait_until_ready(region.process, region.port)
        wait_for("the refusal", lambda: "has lost the table" in succeed(region, "status", "--workers"))
        assert "gives up its files" in set_store(region, tmp_path / "new", "--accept-loss")
        assert "not deleted yet" not in succeed(region, "status")
        assert any("profile" in path for path in find_in_files(tmp_path / "old", KEPT))


def test_new_endpoint_is_accepted_only_if_each_table_there_is_current(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name, value in CREDENTIALS.items():
        monkeypatch.setenv(name, value)
    with (
        run_object_store(tmp_path / "objects", "s3") as endpoint,
        run_regions(tmp_path, stores={"eu": ""}) as [region],
    ):
        assert "has no endpoint" in read_refusal(region, tmp_path / "folder", "--endpoint", endpoint)
        command = "region", "set-object-store", "eu", "s3://history", "--endpoint"
        succeed(region, *command, endpoint)
        define(region.client, VIEWS)
        for _ in range(2):
            write_all(region.client, BOTH)
            succeed(region, "history", "flush")

        # Both endpoints lead to one server, so a hidden file makes the bucket look like an incomplete copy.
        new_endpoint = endpoint.replace("127.0.0.1", "localhost")
        [table] = tmp_path.rglob("streams/shop/clicks-*")
        for pattern in "_delta_log/*.json", "*.parquet":
            file = max(table.glob(pattern))
            hidden = file.rename(tmp_path / "hidden")
            refusal = run_atoll(region, *command, new_endpoint)
            assert refusal.returncode != 0 and "incomplete copy" in refusal.stderr
            hidden.rename(file)
        assert "reaches the same history" in succeed(region, *command, new_endpoint)
