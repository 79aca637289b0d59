"""A view of release 0.2.0 keeps its events if a crash, a restore or a data loss interrupts its conversion."""

from __future__ import annotations

import re
import shutil
import signal
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from datetime import datetime
from pathlib import Path
from typing import Any

import pyarrow as pa
import pytest
from server import find_binary, wait_for, wait_until_ready
from test_erasure import ERASURE_LEAD, now, run_atoll, succeed
from test_regions import Region, run_regions
from test_shop_events import Broker, broker  # noqa: F401
from test_upgrade import DAY, KEPT, Clicks, start_cluster, start_previous_release, use_previous_release

import atoll

pytestmark = [pytest.mark.long, pytest.mark.filterwarnings("ignore::atoll.HistoryWarning")]


def restart(region: Region) -> None:
    region.kill()
    region.start()
    wait_until_ready(region.process, region.port)


def upgrade(region: Region) -> None:
    restart(region)
    wait_for("the new release", lambda: "all nodes read" in succeed(region, "upgrade", "status"))


def begin_conversion(region: Region) -> None:
    """Returns once the view has its stream, while the old path is still open."""
    command = [find_binary(), "upgrade", "finalize", f"--gateway=127.0.0.1:{region.port}"]
    with subprocess.Popen(command) as process:
        try:
            wait_for_phase(region, "switching")
        finally:
            process.kill()


def wait_for_phase(region: Region, phase: str) -> None:
    wait_for(f"the phase {phase}", lambda: f"clicks@1: {phase}" in succeed(region, "upgrade", "status"))


def wait_until_converted(region: Region) -> None:
    wait_for("the conversion", lambda: "clicks" not in succeed(region, "upgrade", "status"))


@contextmanager
def pause_import(region: Region, folder: Path) -> Iterator[None]:
    """Hides the last file of the old table, so that the import fails after copying the earlier files."""
    succeed(region, "history", "flush")
    *_, last = sorted(folder.glob("bucket/**/views/shop/clicks-*/*.parquet"))
    hidden = last.rename(folder / "hidden")
    wait_for_phase(region, "copying")
    wait_for("the failed import", lambda: last.name in (folder / "eu.log").read_text())
    yield
    hidden.rename(last)


def check_build(clicks: Clicks) -> None:
    """A new window makes the view compute all its totals from the stream's table."""
    clicks.add_window("30d")
    clicks.send(KEPT)


def test_conversion_continues_after_crashes_before_and_during_the_import(
    broker: Broker,  # noqa: F811
    tmp_path: Path,
) -> None:
    with ExitStack() as cleanup:
        clicks = start_previous_release(tmp_path / "cluster", broker.address, ["eu"], cleanup)
        [region] = clicks.regions
        upgrade(region)
        begin_conversion(region)
        # The cutover time is still ahead, so this write normally takes the old path.
        clicks.send(KEPT)
        restart(region)
        clicks.send(KEPT)
        with pause_import(region, tmp_path / "cluster"):
            clicks.send(KEPT)
            restart(region)
            clicks.send(KEPT)
        wait_until_converted(region)
        restart(region)
        check_build(clicks)
        clicks.check_training_set()


@pytest.mark.parametrize("old_import", ["partial", "complete"])
def test_backup_from_before_the_import_counts_each_event_once(
    broker: Broker,  # noqa: F811
    tmp_path: Path,
    old_import: str,
) -> None:
    with ExitStack() as cleanup:
        clicks = start_previous_release(tmp_path / "first", broker.address, ["eu"], cleanup)
        [region] = clicks.regions
        upgrade(region)
        begin_conversion(region)
        clicks.send(KEPT)
        if old_import == "partial":
            with pause_import(region, tmp_path / "first"):
                succeed(region, "backup", "--to", tmp_path / "backup")
                clicks.send(KEPT)
                succeed(region, "history", "flush")
                region.kill()
        else:
            succeed(region, "backup", "--to", tmp_path / "backup")
            assert "switching" in succeed(region, "upgrade", "status")
            clicks.send(KEPT)
            wait_until_converted(region)
            clicks.send(KEPT)
            succeed(region, "history", "flush")
    with ExitStack() as cleanup:
        [region] = clicks.regions = start_cluster(tmp_path / "second", broker.address, ["eu"], cleanup)
        succeed(region, "restore", "--from", tmp_path / "backup")
        wait_until_converted(region)
        clicks.send(KEPT)
        check_build(clicks)
        clicks.check_training_set(allow_gaps=True)


@pytest.mark.parametrize("history", ["outdated", "skipped"])
def test_restore_keeps_the_totals_if_the_import_lacks_events(
    broker: Broker,  # noqa: F811
    tmp_path: Path,
    history: str,
) -> None:
    bucket = tmp_path / "first" / "bucket"
    with ExitStack() as cleanup:
        clicks = start_previous_release(tmp_path / "first", broker.address, ["eu"], cleanup)
        [region] = clicks.regions
        upgrade(region)
        begin_conversion(region)
        succeed(region, "history", "flush")
        region.process.send_signal(signal.SIGSTOP)
        earlier_bucket = shutil.copytree(bucket, tmp_path / "earlier")
        region.process.send_signal(signal.SIGCONT)
        clicks.send(KEPT)
        succeed(region, "backup", "--to", tmp_path / "backup")
        assert "switching" in succeed(region, "upgrade", "status")
    # The history now looks as if archiving had stopped before the last events.
    shutil.rmtree(bucket)
    shutil.move(earlier_bucket, bucket)
    with ExitStack() as cleanup:
        [region] = clicks.regions = start_cluster(tmp_path / "second", broker.address, ["eu"], cleanup)
        options = ["--skip-old-history"] if history == "skipped" else []
        succeed(region, "restore", "--from", tmp_path / "backup", *options)
        wait_until_converted(region)
        clicks.request_window("30d")
        wait_for("the blocked build", lambda: "may lack events" in succeed(region, "view", "builds"))
        clicks.forget_lookups()
        clicks.send(KEPT)
        with pytest.raises(atoll.IncompleteHistory):
            clicks.check_training_set()


def lose_shards(region: Region, folder: Path) -> None:
    succeed(region, "history", "flush")
    region.kill()
    shutil.rmtree(folder / "eu" / "store")
    region.start()
    recover = ["recover", "--region=eu", "--accept-loss", "--cluster=lab"]
    wait_for("the recovery", lambda: "done: incarnation" in run_atoll(region, *recover).stdout)
    wait_until_ready(region.process, region.port)


@pytest.mark.parametrize("phase", ["switching", "copying"])
def test_archived_events_return_after_a_data_loss(broker: Broker, tmp_path: Path, phase: str) -> None:  # noqa: F811
    folder = tmp_path / "cluster"
    with ExitStack() as cleanup:
        clicks = start_previous_release(folder, broker.address, ["eu"], cleanup)
        [region] = clicks.regions
        upgrade(region)
        begin_conversion(region)
        clicks.send(KEPT)
        if phase == "copying":
            with pause_import(region, folder):
                clicks.send(KEPT)
                lose_shards(region, folder)
        else:
            lose_shards(region, folder)
        wait_until_converted(region)
        clicks.send(KEPT)
        check_build(clicks)
        with pytest.raises(atoll.IncompleteHistory, match="data loss"):
            clicks.check_training_set()
        clicks.check_training_set(allow_gaps=True)


def count_pages(client: atoll.Client, pages: list[str]) -> None:
    features = [
        {"name": page, "aggregate": "count", "window": "7d", "where": {"page": page}} for page in pages
    ]
    events = {"fields": [{"name": "page", "type": "string"}]}
    definitions: dict[str, Any] = {
        "entities": [{"name": "user", "keys": [{"name": "user_id", "type": "int64"}]}],
        "views": [{"name": "clicks", "entity": "user", "events": events, "features": features}],
    }
    client.apply(definitions)


def test_feature_waits_for_a_load_of_the_events_that_were_never_archived(tmp_path: Path) -> None:
    features = ["clicks:home", "clicks:cart"]
    events: list[dict[str, Any]] = []

    def send(time: datetime) -> None:
        rows = [{"user_id": KEPT, "page": page, "ts": time} for page in ["home", "cart", "cart"]]
        client.write("clicks", rows, event_time="ts")
        events.extend(rows)

    def look_up() -> list[Any]:
        found = client.lookup(features=features, rows={"user_id": [KEPT]}, on_unavailable="serve").to_dict()
        return [found[feature][0] for feature in features]

    def train() -> list[Any]:
        examples = [{"user_id": KEPT, "at": now()}]
        found = client.training_set(examples, features=features, time="at", progress=False).to_arrow()
        return [found[feature][0].as_py() for feature in features]

    def load(start: datetime, end: datetime) -> None:
        rows = [event for event in events if start <= event["ts"] < end]
        client.load("clicks", pa.Table.from_pylist(rows), event_time="ts", period=(start, end))

    def wait_until_blocked(missing_from: str = "") -> None:
        reason = re.compile(f"may lack events from {missing_from}.*kept only the events")
        wait_for("the blocked build", lambda: bool(reason.search(succeed(region, "view", "builds"))))

    with ExitStack() as cleanup:
        with use_previous_release():
            settings = 'shards = 4\nmax_future = "1s"\n'
            [region] = cleanup.enter_context(run_regions(tmp_path, "", {"eu": "bucket"}, settings))
        client = region.client
        count_pages(client, ["home"])
        send(now() - 3 * DAY)
        send(now() - DAY)
        upgrade(region)
        succeed(region, "upgrade", "finalize")
        # An event of the old path can be dated slightly ahead, and a load cannot end in the future.
        end_of_old_events = now() + ERASURE_LEAD
        count_pages(client, ["home", "cart"])
        send(now())
        wait_until_blocked()
        assert look_up() == [3, None]

        middle = now() - 2 * DAY
        load(now() - 8 * DAY, middle)
        wait_until_blocked(missing_from=middle.date().isoformat())
        assert look_up() == [3, None]
        with pytest.warns(atoll.HistoryWarning, match="clicks:cart.*may not have kept all events"):
            train()

        wait_for("the end of the missing period", lambda: now() > end_of_old_events)
        load(middle, now())
        client.wait_for_builds("clicks", timeout=120, progress=False)
        assert look_up() == train() == [3, 6]
