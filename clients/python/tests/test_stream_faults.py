"""A stream in three regions that are killed or lose data. Its views end equal to plain SQL."""

from __future__ import annotations

import random
import shutil
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import duckdb
import pyarrow as pa
import pytest
from deltalake import DeltaTable
from operations.cluster import Topic, wait_for_success
from server import find_binary, wait_for, wait_until_ready
from test_erasure import succeed
from test_regions import STORES, Region, run_regions
from test_shop_events import Broker, broker  # noqa: F401

import atoll

Event = dict[str, Any]

KEY_COUNT = 12
FIELDS = {"user_id": "int64", "item_id": "int64", "action": "string", "cents": "int64"}
AGGREGATES = ["events", "revenue", "purchases"]
DAY = timedelta(days=1)
TIMEOUT_SECONDS = 120


class Activity:
    """Defines the stream and a view for each entity, and remembers the events that must count."""

    def __init__(self, regions: list[Region], topics: dict[str, Topic]) -> None:
        self.regions = regions
        self.entities = ["user"]
        self.purchase_action = "buy"
        self.events: list[Event] = []
        # The region that now reads each region's topic.
        self.source_regions = {region: region for region in topics}
        self._topics = topics
        self._random = random.Random(1)

    def apply(self) -> None:
        sources = [
            {
                "name": f"feed_{region}",
                "topic": topic.name,
                "brokers": "lab",
                "region": self.source_regions[region],
            }
            for region, topic in self._topics.items()
        ]
        fields = [{"name": name, "type": kind} for name, kind in FIELDS.items()]
        stream: dict[str, Any] = {"name": "activity", "fields": fields}
        if sources:
            stream["sources"] = [source["name"] for source in sources]
            stream["event_time"] = {"field": "ts", "unit": "ms"}
        is_purchase = {"action": self.purchase_action}
        features = [
            {"name": "events", "aggregate": "count", "window": "30d"},
            {"name": "revenue", "aggregate": "sum", "of": "cents", "window": "30d"},
            {"name": "purchases", "aggregate": "count", "window": "30d", "where": is_purchase},
        ]
        entities = [
            {"name": name, "keys": [{"name": f"{name}_id", "type": "int64"}]} for name in self.entities
        ]
        views = [
            {"name": f"{name}s", "entity": name, "stream": "activity", "features": features}
            for name in self.entities
        ]
        definitions = {"entities": entities, "sources": sources, "streams": [stream], "views": views}
        client = self.regions[0].client
        wait_for_success("a leader of the global group", lambda: client.apply({"entities": entities}))
        revision = client.apply(definitions).revision
        wait_for_success(
            "the definitions",
            lambda: all(region.client.status().revision >= revision for region in self.regions),
        )

    def draw_events(self, count: int, start: datetime | None = None) -> list[Event]:
        """Draws events of the day from `start` on, or of the last 24 hours."""
        start = start or datetime.now(UTC) - DAY
        events = [
            {
                "user_id": self._random.randrange(KEY_COUNT),
                "item_id": self._random.randrange(KEY_COUNT),
                "action": self._random.choice(["view", "view", "buy"]),
                "cents": self._random.randrange(1, 10_000),
                "ts": start + timedelta(seconds=self._random.randrange(86_400)),
            }
            for _ in range(count)
        ]
        self.events.extend(events)
        return events

    def write(self, region: Region, count: int) -> None:
        region.client.write("activity", self.draw_events(count), event_time="ts", timeout=TIMEOUT_SECONDS)

    def produce(self, region: Region, events: list[Event]) -> None:
        for event in events:
            self._topics[region.name].send(event | {"ts": int(event["ts"].timestamp() * 1_000)})

    def query(self, entity: str) -> list[list[int]]:
        """Returns one column for each of AGGREGATES."""
        sql = f"""
            SELECT count(cents), coalesce(sum(cents), 0), count(*) FILTER (action = '{self.purchase_action}')
            FROM range({KEY_COUNT}) AS ids(id) LEFT JOIN events ON {entity}_id = id
            GROUP BY id ORDER BY id"""
        with duckdb.connect() as database:
            database.register("events", pa.Table.from_pylist(self.events))
            return [list(column) for column in zip(*database.sql(sql).fetchall())]

    def wait_until_exact(self, regions: list[Region] | None = None) -> None:
        for region in regions or self.regions:
            for entity in self.entities:
                wait_for_totals(region, entity, self.query(entity))


def look_up(region: Region, entity: str, max_staleness: str | None = None) -> atoll.LookupResult:
    features = [f"{entity}s:{name}" for name in AGGREGATES]
    rows = {f"{entity}_id": list(range(KEY_COUNT))}
    return region.client.lookup(
        features=features, rows=rows, max_staleness=max_staleness, on_unavailable="serve", timeout=30
    )


def wait_for_totals(region: Region, entity: str, expected: list[list[int]]) -> None:
    def read() -> list[list[int]]:
        return list(look_up(region, entity).to_dict().values())

    # After a timeout, the assertion below shows the difference.
    with suppress(AssertionError):
        wait_for_success("the totals", lambda: read() == expected)
    assert read() == expected, f"{entity}s in {region.name}: {region.client.builds()}"


def wait_until_fresh(region: Region) -> None:
    wait_until_ready(region.process, region.port)
    wait_for_success(f"region {region.name} to catch up", lambda: look_up(region, "user", "5s"))


def accept_loss(region: Region, *command: str) -> subprocess.CompletedProcess[str]:
    options = ["--accept-loss", "--cluster", "lab", "--gateway", f"127.0.0.1:{region.port}"]
    return subprocess.run([find_binary(), *command, *options], capture_output=True, text=True)


class Reader:
    """Looks up all keys in one region, except while the region's only node restarts."""

    def __init__(self, region: Region) -> None:
        self.entities = ["user"]
        self.first: dict[str, list[int]] = {}
        self.decreases: list[str] = []
        self._region = region
        self._last: dict[str, tuple[int, list[int]]] = {}
        self._lock = threading.Lock()

    def run(self, stop: threading.Event) -> None:
        while not stop.wait(0.05):
            self.read()

    def read(self) -> None:
        with self._lock:
            for entity in self.entities:
                found = look_up(self._region, entity)
                for feature, values in found.to_dict().items():
                    self._check(feature, found.revision, values)

    def _check(self, feature: str, revision: int, values: list[Any]) -> None:
        if None in values:
            assert feature not in self._last, f"{feature} has become unavailable in {self._region.name}"
            return
        self.first.setdefault(feature, values)
        last_revision, last_values = self._last.get(feature, (revision, values))
        if any(value < last for value, last in zip(values, last_values)):
            assert revision > last_revision, f"{feature} fell from {last_values} to {values} without a switch"
            self.decreases.append(feature)
        self._last[feature] = (revision, values)

    def kill_and_restart(self) -> None:
        with self._lock:
            self._region.kill()
            self._region.start()
            wait_until_fresh(self._region)


@pytest.mark.long
def test_views_are_added_corrected_and_reloaded_while_nodes_are_killed(
    broker: Broker,  # noqa: F811
    tmp_path: Path,
) -> None:
    topics = {name: Topic(broker.address, partition_count=4) for name in STORES}
    settings = f'[kafka.lab]\nbrokers = ["{broker.address}"]\n'
    with run_regions(tmp_path, settings) as regions, ThreadPoolExecutor(len(regions) + 1) as threads:
        eu, us, ap = regions
        activity = Activity(regions, topics)
        activity.purchase_action = "view"
        activity.apply()
        start = datetime.now(UTC).replace(microsecond=0) - 5 * DAY
        bad_day = activity.draw_events(300, start)
        for event in bad_day:
            event["cents"] *= 100
        for index, region in enumerate(regions):
            activity.produce(region, bad_day[index :: len(regions)])
            activity.write(region, 2_000)
        activity.wait_until_exact()
        earlier_counts = activity.query("item")[0]

        stop = threading.Event()
        readers = {region: Reader(region) for region in regions}

        def produce() -> None:
            while not stop.wait(0.05):
                for region in regions:
                    activity.produce(region, activity.draw_events(1))

        def kill_during_build(victim: Region) -> None:
            readers[victim].kill_and_restart()
            for region in regions:
                activity.write(region, 100)
                region.client.wait_for_builds("activity", timeout=TIMEOUT_SECONDS, progress=False)
                readers[region].read()

        tasks = [threads.submit(produce), *(threads.submit(reader.run, stop) for reader in readers.values())]
        try:
            activity.entities.append("item")
            activity.apply()
            for reader in readers.values():
                reader.entities = activity.entities
            kill_during_build(us)

            activity.purchase_action = "buy"
            activity.apply()
            kill_during_build(ap)

            for event in bad_day:
                event["cents"] //= 100
            table = pa.Table.from_pylist(bad_day)
            eu.client.load("activity", table, event_time="ts", period=(start, start + DAY))
            kill_during_build(eu)
            # A lagging producer repeats what the load contains.
            activity.produce(us, bad_day[:50])
        finally:
            stop.set()
            for task in tasks:
                task.result()

        activity.produce(us, activity.draw_events(20))
        activity.wait_until_exact()
        for reader in readers.values():
            assert all(first >= count for first, count in zip(reader.first["items:events"], earlier_counts))
            intended = ["items:purchases", "items:revenue", "users:purchases", "users:revenue"]
            assert sorted(reader.decreases) == intended


def test_new_view_counts_the_events_of_a_region_that_was_lost_with_its_store(tmp_path: Path) -> None:
    with run_regions(tmp_path) as [eu, us, ap]:
        activity = Activity([eu, us, ap], topics={})
        activity.apply()
        # With a file in place of its object store, the region cannot archive anything.
        (tmp_path / "own").rename(tmp_path / "away")
        (tmp_path / "own").touch()
        for region in [ap, ap, ap, eu, us]:
            activity.write(region, 100)
        activity.wait_until_exact()

        wait_until_fresh(eu)
        ap.kill()
        lost_at = datetime.now(UTC)
        activity.regions.remove(ap)
        plan = accept_loss(eu, "region", "decommission", "ap", "--dry-run").stdout
        assert "the views of stream shop/activity will be built again" in plan
        stated = datetime.fromisoformat(plan.split("accepted after ")[1][:19] + "+00:00")
        assert lost_at - timedelta(minutes=1) < stated < lost_at
        wait_for("the removal", lambda: accept_loss(eu, "region", "decommission", "ap").returncode == 0)
        activity.entities.append("item")
        activity.apply()
        for region in activity.regions:
            activity.write(region, 100)
            region.client.wait_for_builds("activity", timeout=TIMEOUT_SECONDS, progress=False)
        activity.wait_until_exact()
        assert all((build.complete_from or stated) > lost_at for build in eu.client.builds("activity"))
        examples = [{"user_id": 1, "at": datetime.now(UTC)}]
        with pytest.raises(atoll.IncompleteHistory, match="a region was lost"):
            eu.client.training_set(examples, features=["users:events"], time="at", progress=False).to_arrow()


@pytest.mark.long
def test_totals_become_exact_again_after_a_data_loss(broker: Broker, tmp_path: Path) -> None:  # noqa: F811
    def count_archived_events() -> int:
        logs = (tmp_path / "own").glob("**/streams/shop/activity-*/_delta_log/00000000000000000000.json")
        tables = [pa.table(DeltaTable(log.parents[1]).scan()) for log in logs]
        return sum(table["_is_copy"].to_pylist().count(False) for table in tables)

    with run_regions(tmp_path, f'[kafka.lab]\nbrokers = ["{broker.address}"]\n') as [eu, us, ap]:
        activity = Activity([eu, us, ap], {"ap": Topic(broker.address, partition_count=4)})
        activity.apply()
        activity.write(ap, 100)
        activity.produce(ap, activity.draw_events(50))
        activity.wait_until_exact()

        # Only the history will keep the next events, and only the topic the ones after them.
        eu.kill()
        us.kill()
        activity.write(ap, 100)
        activity.produce(ap, activity.draw_events(50))
        wait_for("the archive", lambda: count_archived_events() == len(activity.events))
        (tmp_path / "own").rename(tmp_path / "away")
        (tmp_path / "own").touch()
        activity.produce(ap, activity.draw_events(50))
        activity.wait_until_exact([ap])
        ap.kill()
        shutil.rmtree(tmp_path / "ap" / "store")
        (tmp_path / "own").unlink()
        (tmp_path / "away").rename(tmp_path / "own")

        activity.produce(ap, activity.draw_events(50))
        for region in activity.regions:
            region.start()
        wait_for(
            "the recovery", lambda: "done: incarnation" in accept_loss(ap, "recover", "--region=ap").stdout
        )
        succeed(ap, "ingest", "resume", "feed_ap")
        for region in activity.regions:
            wait_until_fresh(region)
            activity.write(region, 100)
        activity.wait_until_exact()

        # A record that was archived twice would show only in a later build.
        activity.entities.append("item")
        activity.apply()
        activity.wait_until_exact()


@pytest.mark.long
def test_replay_without_a_store_gives_a_later_view_nothing_from_before_its_start(
    broker: Broker,  # noqa: F811
    tmp_path: Path,
) -> None:
    with run_regions(tmp_path, f'[kafka.lab]\nbrokers = ["{broker.address}"]\n', {"eu": ""}) as [eu]:
        activity = Activity([eu], {"eu": Topic(broker.address, partition_count=4)})
        activity.apply()
        activity.produce(eu, activity.draw_events(50))
        activity.wait_until_exact()
        activity.entities.append("item")
        activity.apply()
        eu.client.wait_for_builds("activity")
        # These records arrive after the build, but are dated before it.
        later_events = activity.draw_events(50)
        activity.produce(eu, later_events)
        wait_for_totals(eu, "user", activity.query("user"))

        eu.kill()
        shutil.rmtree(tmp_path / "eu" / "store")
        eu.start()
        wait_for(
            "the recovery", lambda: "done: incarnation" in accept_loss(eu, "recover", "--region=eu").stdout
        )
        succeed(eu, "ingest", "resume", "feed_eu")
        wait_for_totals(eu, "user", activity.query("user"))
        activity.events = later_events
        wait_for_totals(eu, "item", activity.query("item"))


def test_view_is_built_while_a_region_is_evacuated(tmp_path: Path) -> None:
    with run_regions(tmp_path) as [eu, us, ap]:
        activity = Activity([eu, us, ap], topics={})
        activity.apply()
        activity.write(ap, 100)
        succeed(eu, "region", "evacuate", "ap")
        activity.entities.append("item")
        activity.apply()
        activity.write(us, 100)
        activity.wait_until_exact([eu, us])

        succeed(eu, "region", "rejoin", "ap")
        wait_until_fresh(ap)
        activity.write(ap, 100)
        activity.wait_until_exact()


@pytest.mark.long
@pytest.mark.parametrize(("limit", "amount"), [("--stored-rows", "1"), ("--stored-bytes", "1KB")])
@pytest.mark.filterwarnings("ignore:no view can count")
def test_storage_quota_stops_new_events_but_no_build(
    broker: Broker,  # noqa: F811
    tmp_path: Path,
    limit: str,
    amount: str,
) -> None:
    def is_write_refused() -> bool:
        # No view counts an event without keys, so it does not matter how many are accepted.
        event = {"action": "probe", "ts": datetime.now(UTC)}
        try:
            eu.client.write("activity", [event], event_time="ts", timeout=2)
        except atoll.Error as error:
            return "has reached its quota" in str(error)
        return False

    with run_regions(tmp_path, f'[kafka.lab]\nbrokers = ["{broker.address}"]\n', {"eu": "own"}) as [eu]:
        activity = Activity([eu], {"eu": Topic(broker.address, partition_count=4)})
        activity.apply()
        activity.write(eu, 100)
        activity.produce(eu, activity.draw_events(50))
        activity.wait_until_exact()
        succeed(eu, "quota", "set", "shop", limit, amount)
        wait_for("the quota", is_write_refused)

        activity.entities.append("item")
        before_quota = {entity: activity.query(entity) for entity in activity.entities}
        activity.produce(eu, activity.draw_events(50))
        activity.apply()
        eu.client.wait_for_builds("activity", timeout=TIMEOUT_SECONDS, progress=False)
        for entity, totals in before_quota.items():
            wait_for_totals(eu, entity, totals)

        # The source must have kept the records that were refused.
        succeed(eu, "quota", "set", "shop", limit, "none")
        activity.wait_until_exact()
        activity.write(eu, 100)
        activity.wait_until_exact()


@pytest.mark.long
def test_records_count_once_if_their_topic_is_created_again(broker: Broker, tmp_path: Path) -> None:  # noqa: F811
    topic = Topic(broker.address)
    with run_regions(tmp_path, f'[kafka.lab]\nbrokers = ["{broker.address}"]\n', {"eu": "own"}) as [eu]:
        activity = Activity([eu], {"eu": topic})
        activity.apply()
        activity.produce(eu, activity.draw_events(100))
        activity.wait_until_exact()

        # The stream has already seen all of these offsets in the old topic.
        topic.delete_and_create_again()
        activity.produce(eu, activity.draw_events(30))
        activity.wait_until_exact()

        eu.kill()
        activity.produce(eu, activity.draw_events(100))
        eu.start()
        wait_until_fresh(eu)
        activity.entities.append("item")
        activity.apply()
        activity.wait_until_exact()


@pytest.mark.long
def test_records_count_once_if_their_source_leaves_an_evacuated_region(
    broker: Broker,  # noqa: F811
    tmp_path: Path,
) -> None:
    with run_regions(tmp_path, f'[kafka.lab]\nbrokers = ["{broker.address}"]\n') as [eu, us, ap]:
        activity = Activity([eu, us, ap], {"ap": Topic(broker.address, partition_count=4)})
        activity.apply()
        activity.produce(ap, activity.draw_events(100))
        activity.wait_until_exact()
        activity.source_regions["ap"] = "eu"
        with pytest.raises(atoll.Error, match="evacuate or decommission it"):
            activity.apply()

        # The region may append some of these records without counting them.
        activity.produce(ap, activity.draw_events(50))
        succeed(eu, "region", "evacuate", "ap")
        activity.produce(ap, activity.draw_events(50))
        activity.apply()
        activity.produce(ap, activity.draw_events(50))
        activity.wait_until_exact([eu, us])

        succeed(eu, "region", "rejoin", "ap")
        wait_until_fresh(ap)
        activity.produce(ap, activity.draw_events(50))
        activity.wait_until_exact()

        # A record that both regions have archived would show only in a later build.
        activity.entities.append("item")
        activity.apply()
        activity.wait_until_exact()
