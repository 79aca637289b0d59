"""An aggregate view of release 0.2.0 keeps its totals and its past through an upgrade and a restore."""

from __future__ import annotations

import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from datetime import datetime, timedelta
from pathlib import Path
from typing import Any

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from operations.cluster import Topic, wait_for_success
from server import wait_for, wait_until_ready
from test_erasure import now, succeed
from test_regions import Region, run_regions
from test_shop_events import Broker, broker  # noqa: F401

pytestmark = [pytest.mark.long, pytest.mark.filterwarnings("ignore::atoll.HistoryWarning")]

PREVIOUS_RELEASE = Path(__file__).parents[3] / "deploy/dev/previous-release.sh"
KEPT = 1
DELETED = 2
USERS = [KEPT, DELETED]
DAY = timedelta(days=1)


@contextmanager
def use_previous_release() -> Iterator[None]:
    subprocess.run([PREVIOUS_RELEASE, "install", "0.2.0"], check=True)
    with pytest.MonkeyPatch.context() as patch:
        program = subprocess.check_output([PREVIOUS_RELEASE, "path", "0.2.0"], text=True)
        patch.setenv("ATOLL_BINARY", program.strip())
        yield


class Clicks:
    """Defines the view, sends events to it, and remembers what lookups have returned."""

    def __init__(self, regions: list[Region], topic: Topic) -> None:
        self.regions = regions
        self._topic = topic
        self._since = now() - DAY
        self._windows: list[str] = []
        self._counts = dict.fromkeys(USERS, 0)
        self._past_counts: dict[datetime, int] = {}

    @property
    def _features(self) -> list[str]:
        return [f"clicks:count_{window}" for window in self._windows]

    def add_window(self, window: str) -> None:
        self.request_window(window)
        self._windows.append(window)
        self.check_lookups()

    def request_window(self, window: str) -> None:
        """Defines a window without expecting that lookups return it."""
        spans = [*self._windows, window]
        features = [{"name": f"count_{span}", "aggregate": "count", "window": span} for span in spans]
        fields = [{"name": "page", "type": "string"}]
        events = {"sources": ["feed"], "since": self._since.isoformat(), "fields": fields}
        definitions: dict[str, Any] = {
            "entities": [{"name": "user", "keys": [{"name": "user_id", "type": "int64"}]}],
            "sources": [{"name": "feed", "topic": self._topic.name, "brokers": "lab", "region": "eu"}],
            "views": [{"name": "clicks", "entity": "user", "events": events, "features": features}],
        }
        wait_for_success("the new window", lambda: self.regions[0].client.apply(definitions))

    def load(self, file: Path) -> None:
        # The older events are outside of all windows, and make those windows complete.
        times = [self._since - 60 * DAY, self._since - DAY]
        rows = [{"user_id": user, "page": "home", "ts": time} for user in USERS for time in times]
        pq.write_table(pa.Table.from_pylist(rows), file)
        self.send_file(file)
        for user in USERS:
            self._counts[user] += 1

    def send_file(self, file: Path) -> None:
        succeed(self.regions[0], "load", "--project=shop", "--view=clicks", "--file", file, "--event-time=ts")

    def send(self, user: int) -> None:
        """Sends one event through Kafka, and one through each region."""
        event = {"user_id": user, "page": "home"}
        self._topic.send(event)
        for region in self.regions:
            region.client.write("clicks", [event], event_time=now(), timeout=60)
        self._counts[user] += 1 + len(self.regions)
        self.check_lookups()

    def delete(self, user: int) -> None:
        self.regions[-1].client.delete("clicks", {"user_id": user})
        self._counts[user] = 0
        self.check_lookups()

    def check_lookups(self) -> None:
        def read() -> list[Any]:
            rows = {"user_id": USERS}
            results = [region.client.lookup(features=self._features, rows=rows) for region in self.regions]
            return [column for result in results for column in result.to_dict().values()]

        expected = [list(self._counts.values())] * len(self._windows) * len(self.regions)
        # After a timeout, the assertion below shows the difference.
        with suppress(AssertionError):
            wait_for_success("the totals", lambda: read() == expected)
        assert read() == expected
        checked_at = now()
        self._past_counts[checked_at] = self._counts[KEPT]
        # Kafka rounds the time of the next record down to a millisecond.
        wait_for("the next millisecond", lambda: now() > checked_at + timedelta(milliseconds=1))

    def forget_lookups(self) -> None:
        self._past_counts.clear()

    def check_training_set(self, allow_gaps: bool = False) -> None:
        # By event time, the result does not depend on the estimated delay between the regions.
        examples = [{"user_id": user, "at": time} for time in self._past_counts for user in USERS]
        found = self.regions[0].client.training_set(
            examples, features=self._features, time="at", known="event", allow_gaps=allow_gaps, progress=False
        )
        expected = [count for kept in self._past_counts.values() for count in (kept, 0)]
        table = found.to_arrow()
        for feature in self._features:
            assert table[feature].to_pylist() == expected, feature


def start_previous_release(folder: Path, address: str, names: list[str], cleanup: ExitStack) -> Clicks:
    """Creates a view with a load, events from Kafka and from writes, an added window and a deletion."""
    with use_previous_release():
        clicks = Clicks(start_cluster(folder, address, names, cleanup), Topic(address, partition_count=2))
        clicks.add_window("7d")
        clicks.load(folder / "past.parquet")
        clicks.forget_lookups()
        clicks.send(KEPT)
        clicks.send(DELETED)
        clicks.add_window("14d")
        wait_for("the fill", lambda: "still computing" not in str(clicks.regions[0].client.status()))
        clicks.delete(DELETED)
        clicks.send(KEPT)
        return clicks


def start_cluster(folder: Path, address: str, names: list[str], cleanup: ExitStack) -> list[Region]:
    folder.mkdir()
    settings = f'[kafka.lab]\nbrokers = ["{address}"]\n'
    return cleanup.enter_context(run_regions(folder, settings, dict.fromkeys(names, "bucket")))


def test_each_event_counts_once_through_an_upgrade(broker: Broker, tmp_path: Path) -> None:  # noqa: F811
    with ExitStack() as cleanup:
        clicks = start_previous_release(tmp_path / "cluster", broker.address, ["eu", "us", "ap"], cleanup)
        for region in clicks.regions:
            region.kill()
            region.start()
            wait_until_ready(region.process, region.port)
            clicks.send(KEPT)
        clicks.check_training_set()

        eu = clicks.regions[0]
        wait_for("all nodes", lambda: "all nodes read" in succeed(eu, "upgrade", "status"))
        with ThreadPoolExecutor() as executor:
            finalized = executor.submit(succeed, eu, "upgrade", "finalize")
            while not finalized.done():
                clicks.send(KEPT)
        assert "clicks" not in finalized.result()
        clicks.check_training_set()

        # This build reads only the new table.
        clicks.add_window("30d")
        clicks.send(KEPT)
        clicks.check_training_set()

        # Repeating the old load neither doubles its events nor brings the deleted user back.
        clicks.send_file(tmp_path / "cluster" / "past.parquet")
        clicks.check_lookups()


def test_backup_of_the_previous_release_is_converted(broker: Broker, tmp_path: Path) -> None:  # noqa: F811
    with ExitStack() as cleanup:
        clicks = start_previous_release(tmp_path / "first", broker.address, ["eu"], cleanup)
        with use_previous_release():
            succeed(clicks.regions[0], "backup", "--to", tmp_path / "backup")
            # Release 0.2.0 does not record where its history ends. Only a file that is more than one
            # interval newer shows that the history contains all events of the backup.
            next_interval = now() + timedelta(seconds=3)
            wait_for("the next interval", lambda: now() > next_interval)
            clicks.send(KEPT)
            succeed(clicks.regions[0], "history", "flush")
    with ExitStack() as cleanup:
        [region] = start_cluster(tmp_path / "second", broker.address, ["eu"], cleanup)
        clicks.regions = [region]
        succeed(region, "restore", "--from", tmp_path / "backup")
        wait_for("the conversion", lambda: "clicks" not in succeed(region, "upgrade", "status"))
        # Every restore leaves a gap, because the old cluster may have accepted further events.
        clicks.check_training_set(allow_gaps=True)
        clicks.send(KEPT)
        clicks.add_window("30d")
