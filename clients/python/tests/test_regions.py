"""Three regions under random writes, a kill and a freeze: the history explains all that they served."""

from __future__ import annotations

import os
import random
import shutil
import signal
import subprocess
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pandas as pd
import pyarrow as pa
import pytest
import yaml
from deltalake import DeltaTable
from server import LISTENERS, find_binary, find_port, wait_for, wait_until_ready
from test_skew import log_all
from test_training_set import DAY, PROFILE, define

import atoll
from atoll._history.tables import COMPLETE_THROUGH
from atoll._monitoring.lookup_log import MARGIN_MICROS
from atoll._scans.view_history import ViewHistory, new_stalls_schema

# Two regions share their tables.
STORES = {"eu": "shared", "us": "shared", "ap": "own"}
KEYS = {"user_id": [0, 1, 2, 3], "code": ["a", "b", "a", "b"]}

# The service `feed` has computed features, keys from features, and the less common aggregates.
FEED = yaml.safe_load("""
entities:
  - { name: article, keys: [{ name: code, type: string }] }
  - { name: author, keys: [{ name: author_id, type: int64 }] }
views:
  - name: content
    entity: article
    features: [{ name: author, type: int64 }, { name: topics, type: "vector<float32, 2>" }]
  - name: reads
    entity: author
    events:
      fields: [{ name: device, type: string }, { name: dwell, type: float64 }, { name: liked, type: bool }]
    features:
      - { name: devices, aggregate: count_distinct, of: device, window: 30d, n: 100 }
      - { name: last_devices, aggregate: last_distinct, of: device, window: 30d, n: 3 }
      - { name: spread, aggregate: stddev, of: dwell, window: 30d }
      - { name: p90, aggregate: percentile, of: dwell, p: 0.9, window: 30d }
      - { name: recent_count, aggregate: count, window: 30d, half_life: 7d }
      - { name: recent_sum, aggregate: sum, of: dwell, window: 30d, half_life: 7d }
      - { name: recent_mean, aggregate: avg, of: dwell, window: 30d, half_life: 7d }
      - { name: likes, aggregate: sum, of: liked, window: 30d }
      - { name: like_share, aggregate: avg, of: liked, window: 30d }
      - { name: long_reads, aggregate: count, window: 1825d, where: { dwell: { ">=": 30 }, device: null } }
services:
  - name: feed
    features: [{ features: "reads:*", as: author, keys: { author_id: "content:author" } }]
    inputs: ["content:*", "profile:taste", "profile:seen"]
    request: [{ name: boost, type: float64 }]
    computed:
      - { name: similarity, expression: "cosine(profile:taste, content:topics)", default: 0.0 }
      - { name: absence, expression: "seconds(profile:seen, now())" }
      - { name: score, expression: "similarity * boost + author:likes + user_id" }
    log: 100%
""")


class Region:
    """One node, and a client that writes and looks up at random until it is stopped."""

    def __init__(
        self,
        name: str,
        folder: Path,
        port: int,
        seeds: list[str],
        settings: str,
        region: str = "",
        variables: dict[str, str] | None = None,
    ) -> None:
        self.variables = variables or {}
        self.name, self._folder, self.port = name, folder, port
        listen = "".join(f'{it} = "127.0.0.1:{port + number}"\n' for number, it in enumerate(LISTENERS))
        node = f'name = "{name}-0"\nregion = "{region or name}"\ndata_dir = "{folder / name}"'
        (folder / f"{name}.toml").write_text(
            f'[node]\n{node}\n[cluster]\nseeds = {seeds}\n[listen]\n{listen}[history]\ninterval = "2s"\n'
            + settings
        )
        self.client = atoll.Client(f"127.0.0.1:{port}", project="shop")
        self.steps = 0
        self.start()

    def start(self) -> None:
        command = [find_binary(), "serve", "--config", self._folder / f"{self.name}.toml"]
        with open(self._folder / f"{self.name}.log", "ab") as log:
            self.process = subprocess.Popen(command, env=os.environ | self.variables, stdout=log, stderr=log)

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    def work(self, stop: threading.Event) -> None:
        draw = random.Random(self.name)
        while not stop.wait(0.02):
            event_time = datetime.now(UTC) - draw.choice([0, 0, 0, 1, 11]) * DAY
            names, key = draw.sample(list(PROFILE), 3), {"user_id": draw.randrange(4)}
            row = {name: None if draw.random() < 0.2 else PROFILE[name][1](draw) for name in names}
            with suppress(atoll.Unavailable, atoll.DeadlineExceeded):
                if draw.random() < 0.03:
                    self.client.delete("profile", key, event_time=event_time, timeout=1)
                else:
                    self.client.write("profile", [key | row], event_time=event_time, timeout=1)
                self.client.lookup("ranking", rows=KEYS)
                self.steps += 1

    def read_articles(self, stop: threading.Event) -> None:
        draw = random.Random(self.name)
        while not stop.wait(0.1):
            article = {"author": draw.choice([1, 2, 3, None]), "topics": [draw.random(), 1.0]}
            event = {
                "author_id": draw.randint(1, 3),
                "device": draw.choice([None, f"phone {draw.randrange(200)}"]),
                "dwell": draw.uniform(1, 60),
                "liked": draw.random() < 0.5,
                "event_time": datetime.now(UTC) - draw.choice([0, 0, 1]) * DAY,
            }
            with suppress(atoll.Unavailable, atoll.DeadlineExceeded):
                if draw.random() < 0.2:
                    self.client.write("content", [{"code": draw.choice("ab")} | article], timeout=1)
                self.client.write("reads", [event], timeout=1)
                self.look_up_feed(user=draw.randrange(4))

    def look_up_feed(self, user: int = 0) -> None:
        self.client.lookup("feed", shared={"user_id": user}, rows={"code": ["a", "b"], "boost": [0.5, 2.0]})


@contextmanager
def run_regions(
    tmp_path: Path,
    settings: str = "",
    stores: dict[str, str] = STORES,
    cluster_settings: str = "shards = 4\n",
    variables: dict[str, dict[str, str]] | None = None,
) -> Iterator[list[Region]]:
    """A store is the name of a folder, or a table in TOML. `variables` has the environment of each region."""
    first = find_port(len(stores) * len(LISTENERS))
    ports = [first + number * len(LISTENERS) for number in range(len(stores))]
    seeds = [f"127.0.0.1:{port + LISTENERS.index('peer')}" for port in ports]
    cluster = '[cluster]\nname = "lab"\n' + cluster_settings
    for name, store in stores.items():
        cluster += f'[[region]]\nname = "{name}"\ncopies = 1\n'
        if store.startswith("{"):
            cluster += f"object_store = {store}\n"
        elif store:
            (tmp_path / store).mkdir(exist_ok=True)
            cluster += f'object_store.url = "{(tmp_path / store).as_uri()}"\n'
    (tmp_path / "cluster.toml").write_text(cluster)
    with ExitStack() as cleanup:
        regions = []
        for name, port in zip(stores, ports):
            regions.append(
                Region(name, tmp_path, port, seeds, settings, variables=(variables or {}).get(name))
            )
            cleanup.callback(regions[-1].kill)
            cleanup.enter_context(regions[-1].client)
        init = [find_binary(), "init", "--at", seeds[0], "--config", tmp_path / "cluster.toml"]
        wait_for("the cluster", lambda: subprocess.run(init, capture_output=True).returncode == 0)
        for region in regions:
            wait_until_ready(region.process, region.port)
        yield regions


@pytest.fixture
def regions(tmp_path: Path) -> Iterator[list[Region]]:
    with run_regions(tmp_path) as regions:
        yield regions


def succeeds(call: Callable[[], object]) -> bool:
    with suppress(atoll.NotFound, atoll.Stale, atoll.Unavailable, atoll.DeadlineExceeded):
        call()
        return True
    return False


def wait_until_fresh(regions: list[Region]) -> None:
    for region in regions:

        def look_up(client: atoll.Client = region.client) -> None:
            client.lookup("ranking", rows=KEYS, max_staleness="2s")

        wait_for(f"region {region.name} to catch up", lambda: succeeds(look_up))


def let_work(regions: list[Region], steps: int) -> None:
    goals = [region.steps + steps for region in regions]
    wait_for("more writes", lambda: all(it.steps >= goal for it, goal in zip(regions, goals)))


@pytest.mark.slow
def test_no_difference_is_unexplained_and_late_arrivals_are_known(regions: list[Region]) -> None:
    eu, us, ap = regions
    log_all(eu.client)
    eu.client.apply(FEED)
    wait_until_fresh(regions)
    wait_for("the service", lambda: all(succeeds(region.look_up_feed) for region in regions))
    stop = threading.Event()
    tasks = [task for region in regions for task in (region.work, region.read_articles)]
    workers = [threading.Thread(target=task, args=(stop,)) for task in tasks]
    try:
        for worker in workers:
            worker.start()
        let_work(regions, 50)
        us.kill()
        let_work([eu, ap], 50)
        us.start()
        let_work(regions, 50)
        wait_for("the new schema", lambda: succeeds(lambda: define(eu.client, level={"type": "int64"})))

        # The frozen region gets this write seconds after the others.
        ap.process.send_signal(signal.SIGSTOP)
        eu.client.write("pair", {"user_id": 0, "code": "a", "clicks": 7})
        late = datetime.now(UTC) + timedelta(seconds=3)
        wait_for("the example's time", lambda: datetime.now(UTC) > late + timedelta(seconds=1))
        example = [{"user_id": 0, "code": "a", "event_time": late}]
        with pytest.raises(atoll.DeadlineExceeded, match="may not have received all writes from ap"):
            eu.client.training_set(example, features=["pair:*"], timeout=10)
        ap.process.send_signal(signal.SIGCONT)
        wait_until_fresh(regions)
        let_work(regions, 50)
    finally:
        stop.set()
        for worker in workers:
            worker.join()

    seen = [it.client.training_set(example, features=["pair:*"]).to_numpy().item() for it in (eu, ap)]
    assert seen == [7, 0]

    report = eu.client.skew_report("ranking")
    unexpected = report.differences.to_pandas().query("cause not in ('in_flight', 'unavailable')")
    assert unexpected.empty, unexpected.to_string()
    assert set(report.differences["region"].to_pylist()) == set(STORES)
    check_skew_of_feed(eu.client.skew_report("feed"))

    # Once all writes have arrived, each region serves exactly what a training set has.
    settled = datetime.now(UTC) + timedelta(seconds=3)
    wait_for("the writes to be older than the staleness", lambda: datetime.now(UTC) > settled)
    wait_until_fresh(regions)
    examples = pd.DataFrame(KEYS).assign(event_time=datetime.now(UTC))
    for region in regions:
        served = region.client.lookup("ranking", rows=KEYS, timeout=30).to_arrow()
        assert (
            region.client.training_set(examples, "ranking").to_arrow().select(served.column_names) == served
        )
    origins = [
        set(pa.table(eu.client.history("profile", region=name).scan())["_origin"].to_pylist())
        for name in ("us", "ap")
    ]
    assert list(map(len, origins)) == [2, 1]


def check_skew_of_feed(report: atoll.SkewReport) -> None:
    differences = report.differences.to_pandas()
    unexpected = differences.query("cause not in ('in_flight', 'unavailable')")
    assert unexpected.empty, unexpected.to_string()
    assert not report.not_compared

    # Each feature was compared in every row. It differed in some of them, so its values were not all null.
    summary = report.to_pandas()
    aggregates = [f"author:{feature['name']}" for feature in FEED["views"][1]["features"]]
    of_articles = summary.loc[[*aggregates, "computed:similarity", "computed:score"]]
    assert (of_articles["values"] == summary["values"]["content:author"]).all(), report
    assert of_articles["in_flight"].all(), report
    assert summary["values"]["computed:absence"] == summary["values"]["profile:seen"] > 0
    assert set(report.other_keys) == set(aggregates)
    assert set(differences.query("feature == 'computed:score'")["region"]) == set(STORES)


def test_remaining_regions_archive_the_writes_of_a_lost_one(regions: list[Region], tmp_path: Path) -> None:
    eu, _, ap = regions
    define(eu.client)
    wait_until_fresh(regions)

    def write(user: int, clicks: int) -> None:
        ap.client.write("pair", {"user_id": user, "code": "a", "clicks": clicks}, ack="all")

    def train(time: datetime) -> list[float]:
        examples = {"user_id": [0, 1], "code": ["a", "a"], "event_time": [time, time]}
        return eu.client.training_set(examples, features=["pair:*"]).to_numpy()[:, 0].tolist()

    def now() -> datetime:
        return datetime.now(UTC)

    write(0, 1)
    early = now() + timedelta(seconds=2)
    table = ap.client.history("pair", region="ap")
    gaps = DeltaTable(table.table_uri.partition("views/")[0] + "gaps")
    origin = pa.table(table.scan())["_origin"][0].as_py()

    def is_archived() -> bool:
        gaps.update_incremental()
        return (gaps.transaction_version(COMPLETE_THROUGH.format(origin)) or 0) > early.timestamp() * 1_000

    wait_for("the region to say how complete it is", is_archived)
    # From now on, it cannot archive.
    (tmp_path / "own").rename(tmp_path / "away")
    (tmp_path / "own").touch()
    write(1, 2)
    ap.kill()
    late = now()
    (tmp_path / "own").unlink()
    (tmp_path / "away").rename(tmp_path / "own")
    remove = ["region", "decommission", "ap", "--accept-loss", "--cluster", "lab"]
    command = [find_binary(), "--gateway", f"127.0.0.1:{eu.port}", *remove]
    wait_for("the removal", lambda: subprocess.run(command, capture_output=True).returncode == 0)

    with pytest.raises(atoll.IncompleteHistory, match="may not have archived its last writes"):
        train(late)
    # In another region, a gap lasts one second longer, for the replication lag.
    after_gap = now() + timedelta(seconds=1)
    assert (train(early), train(after_gap)) == ([1, 0], [1, 2])

    shutil.rmtree(tmp_path / "own")
    assert train(after_gap) == [1, 2]
    with pytest.raises(atoll.IncompleteHistory, match="its tables cannot be read"):
        train(early)


@pytest.mark.slow
def test_failed_region_holds_up_no_old_example_and_an_evacuated_one_leaves_no_gap(
    regions: list[Region],
) -> None:
    eu, _, ap = regions
    define(eu.client)
    wait_until_fresh(regions)

    def train(time: datetime, timeout: float = 60) -> list[float]:
        examples = {"user_id": [0], "code": ["a"], "event_time": [time]}
        return eu.client.training_set(examples, features=["pair:*"], timeout=timeout).to_numpy()[0].tolist()

    def write_and_wait(clicks: int) -> datetime:
        """Returns a time at which a training set assumes that the write has arrived."""
        ap.client.write("pair", {"user_id": 0, "code": "a", "clicks": clicks}, ack="all", timeout=60)
        arrived = datetime.now(UTC) + timedelta(seconds=1)
        wait_for("the replication lag", lambda: datetime.now(UTC) > arrived)
        return arrived

    def change_region(operation: str) -> None:
        command = [find_binary(), "--gateway", f"127.0.0.1:{eu.port}", "region", operation, "ap"]
        wait_for(operation, lambda: subprocess.run(command, capture_output=True).returncode == 0)

    archived = write_and_wait(1)
    assert train(archived)[0] == 1
    ap.kill()
    assert train(archived)[0] == 1
    with pytest.raises(atoll.DeadlineExceeded):
        train(datetime.now(UTC), timeout=1)

    ap.start()
    wait_until_ready(ap.process, ap.port)
    write_and_wait(2)
    change_region("evacuate")
    ap.kill()
    idle = datetime.now(UTC)
    assert train(idle)[0] == 2
    change_region("decommission")
    assert (train(archived)[0], train(idle)[0]) == (1, 2)


def test_write_that_arrived_before_its_recorded_time_is_in_flight(
    regions: list[Region], monkeypatch: pytest.MonkeyPatch
) -> None:
    """The history only knows by when a write had arrived, so a lookup can return it earlier than that."""
    eu, us, _ = regions
    stored = [
        {"name": "cleared", "type": "int64", "default": -1},
        {"name": "total", "type": "int64", "combine": "sum", "default": 0},
    ]
    events = {"fields": [{"name": "amount", "type": "int64"}]}
    windows = [{"name": "revenue", "aggregate": "sum", "of": "amount", "window": "30d"}]
    views = [
        {"name": "profile", "entity": "user", "features": stored},
        {"name": "sales", "entity": "user", "events": events, "features": windows},
    ]
    user = {"name": "user", "keys": [{"name": "user_id", "type": "int64"}]}
    service = {"name": "model", "features": ["profile:*", "sales:*"], "log": "100%"}
    eu.client.apply({"entities": [user], "views": views, "services": [service]})
    now = datetime.now(UTC)
    eu.client.write("profile", [{"user_id": 1, "cleared": None, "total": 3}], event_time=now, timeout=30)
    eu.client.write("sales", [{"user_id": 1, "amount": 5}], event_time=now, timeout=30)

    staleness = timedelta(seconds=2)
    settled = datetime.now(UTC) + staleness + timedelta(microseconds=MARGIN_MICROS)
    wait_for("the writes to be older than the staleness", lambda: datetime.now(UTC) > settled)

    def look_up() -> None:
        us.client.lookup("model", rows={"user_id": [1]}, max_staleness=staleness, timeout=30)

    wait_for("a fresh lookup", lambda: succeeds(look_up))

    # The recorded time is seldom late enough by itself, so the report is told that all writes took an hour.
    monkeypatch.setattr("atoll._scans.view_read.EXPECTED_DELAY_MICROS", 3_600_000_000)
    monkeypatch.setattr(ViewHistory, "read_delays", lambda *_: new_stalls_schema().empty_table())
    differences = eu.client.skew_report("model").differences.to_pylist()
    assert {(row["feature"], row["served"], row["cause"]) for row in differences} == {
        ("profile:cleared", None, "in_flight"),
        ("profile:total", "3", "in_flight"),
        ("sales:revenue", "5", "in_flight"),
    }


def test_loading_an_export_never_changes_a_sum_of_regions(tmp_path: Path) -> None:
    features = [{"name": "total", "type": "int64", "combine": "sum"}, {"name": "level", "type": "int64"}]
    definitions = {
        "entities": [{"name": "user", "keys": [{"name": "user_id", "type": "int64"}]}],
        "views": [{"name": "orders", "entity": "user", "features": features}],
    }
    with run_regions(tmp_path, stores={"eu": "shared", "us": "shared"}) as [eu, us]:

        def run(*arguments: object) -> subprocess.CompletedProcess[str]:
            place = ["--gateway", f"127.0.0.1:{eu.port}", "--project", "shop", "--view", "orders"]
            return subprocess.run(
                [find_binary(), *map(str, arguments), *place], capture_output=True, text=True
            )

        revision = eu.client.apply(definitions).revision
        wait_for("the definitions", lambda: us.client.status().revision >= revision)
        for region, total in [(eu, 10), (us, 5)]:
            region.client.write("orders", {"user_id": 1, "total": total, "level": 1}, ack="all", timeout=60)
        for options in ([], ["--omit-feature-times"]):
            folder = tmp_path / f"export-{len(options)}"
            run("export", "--to", folder, *options).check_returncode()
            assert "total is the sum of all regions" in run("load", "--file", folder).stderr
            loaded = run("load", "--file", folder, "--map", "total=-")
            assert loaded.returncode == 0, loaded.stderr
        found = eu.client.lookup(features=["orders:total"], rows={"user_id": [1]}, timeout=30)
        assert found.to_dict() == {"orders:total": [15]}


def test_region_that_does_not_hold_a_view_cannot_block_its_replacement(tmp_path: Path) -> None:
    features = [{"name": "total", "type": "int64"}]
    definitions = {
        "entities": [{"name": "user", "keys": [{"name": "user_id", "type": "int64"}]}],
        "views": [{"name": "orders", "entity": "user", "regions": ["eu", "us"], "features": features}],
    }

    def can_apply() -> bool:
        with suppress(atoll.Unavailable, atoll.DeadlineExceeded):
            return eu.client.apply(definitions).revision > 0
        return False

    with run_regions(tmp_path) as [eu, us, ap]:
        ap.kill()
        wait_for("a leader of the global group", can_apply)
        eu.client.replace("orders", [{"user_id": 1, "total": 7}], wait="1m")
        revision = eu.client.status().revision
        wait_for("the switch", lambda: us.client.status().revision >= revision)
        found = us.client.lookup(features=["orders:total"], rows={"user_id": [1]}, timeout=30)
        assert found.to_dict() == {"orders:total": [7]}


@pytest.mark.slow
def test_erasure_is_incomplete_while_another_region_may_have_cached_the_row(tmp_path: Path) -> None:
    entity = {"name": "user", "keys": [{"name": "user_id", "type": "int64"}]}
    features = [{"name": "total", "type": "int64"}]
    view = {"name": "orders", "entity": "user", "regions": ["eu"], "remote_reads": "cache"}

    def count_unreadable() -> dict[str, int]:
        status = eu.client.erasure_status("user", {"user_id": [1]})
        assert not status.complete
        return {region.region: region.unreadable for region in status.regions if region.listed}

    with run_regions(tmp_path, stores={"eu": "", "us": ""}) as [eu, _]:
        eu.client.apply({"entities": [entity], "views": [view | {"features": features}]})
        eu.client.write("orders", {"user_id": 1, "total": 7})
        eu.client.erase("user", {"user_id": [1]})
        wait_for("only the cache to remain", lambda: count_unreadable() == {"eu": 1, "us": 0})
        wait_for("the cache to expire", lambda: count_unreadable() == {"eu": 1, "us": 1})
