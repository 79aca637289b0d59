"""Measures what an event costs the server: when it is written, and when a view is built from a stream's history.

    pip install "./clients/python[history]"
    python benches/events.py write target/release/atoll [EARLIER_BUILD]
    python benches/events.py build target/release/atoll

Both use the views of a ranker, with 12 features in three windows. No timing is asserted. `write` can
compare the program with an earlier build.
"""

from __future__ import annotations

import argparse
import json
import os
import statistics
import subprocess
import tempfile
import time
from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from dataclasses import dataclass
from datetime import datetime, timezone
from itertools import pairwise
from pathlib import Path
from typing import Any

import duckdb
import numpy as np
import pyarrow as pa


import atoll

MINUTE = 60_000_000
HOUR = 60 * MINUTE
DAY = 24 * HOUR
ARTICLES = 20_000
EVENTS_PER_BATCH = 2_000_000
ENTITIES = {
    "user": ["user_id"],
    "article": ["article_id"],
    "author": ["author_id"],
    "user_category": ["user_id", "category"],
}
KEYS = ["user_id", "article_id", "author_id", "category"]
FIELDS = [{"name": "clicked", "type": "bool"}, {"name": "dwell", "type": "int64"}]
STREAM_FIELDS = [{"name": key, "type": "int64"} for key in KEYS] + FIELDS
FEATURES = [
    feature
    for window in ("1h", "24h", "30d")
    for feature in (
        {"name": f"views_{window}", "aggregate": "count", "window": window},
        {"name": f"clicks_{window}", "aggregate": "count", "window": window, "where": {"clicked": True}},
        {"name": f"ctr_{window}", "ratio": [f"clicks_{window}", f"views_{window}"], "default": 0.0},
        {"name": f"dwell_{window}", "aggregate": "avg", "of": "dwell", "window": window},
    )
]

random = np.random.default_rng(1)


@dataclass
class Server:
    program: str
    address: str
    http_address: str
    pid: int
    client: atoll.Client

    def run(self, *arguments: str) -> str:
        return subprocess.check_output([self.program, "--gateway", self.address, *arguments], text=True)

    def read_cpu_seconds(self) -> float:
        """Includes the threads that have ended, as those of the history do."""
        fields = Path(f"/proc/{self.pid}/stat").read_text().rpartition(")")[2].split()
        return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")

    def read_peak_mebibytes(self) -> int:
        return int(Path(f"/proc/{self.pid}/status").read_text().split("VmHWM:")[1].split()[0]) // 1024


@contextmanager
def run_server(program: str, folder: Path, memory: str, **settings: str) -> Iterator[Server]:
    command = [program, "serve", "--single", "--port", "0", "--data-dir", str(folder)]
    settings |= {"ATOLL_NODE__MEMORY": memory, "ATOLL_HISTORY__COMPACT_EVERY": "24h"}
    with subprocess.Popen(
        command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, env=os.environ | settings
    ) as process:
        try:
            addresses = json.loads(process.stdout.readline())
            with atoll.Client(addresses["grpc"], project="feed") as client:
                entities = [
                    {"name": name, "keys": [{"name": key, "type": "int64"} for key in keys]}
                    for name, keys in ENTITIES.items()
                ]
                client.apply({"entities": entities})
                yield Server(program, addresses["grpc"], addresses["http"], process.pid, client)
        finally:
            process.terminate()


def define_view(name: str, entity: str, **events: Any) -> dict[str, Any]:
    return {"name": name, "entity": entity, "features": FEATURES} | events


def now_micros() -> int:
    return time.time_ns() // 1000


def draw_events(count: int, users: int, start: int, end: int) -> pa.Table:
    """Returns events in the order of their times. Users are equally active, and articles follow Zipf's law."""
    weights = 1 / np.arange(1, ARTICLES + 1)
    articles = random.choice(ARTICLES, count, p=weights / weights.sum())
    return pa.table(
        {
            "user_id": random.integers(users, size=count),
            "article_id": articles,
            "author_id": articles % 2_000,
            "category": articles % 20,
            "clicked": random.random(count) < 0.1,
            "dwell": random.integers(300, size=count),
            "event_time": pa.array(np.sort(random.integers(start, end, count)), pa.timestamp("us", "UTC")),
        }
    )


@dataclass
class Way:
    """One way to get events into some views."""

    server: Server
    # Each view or stream that needs a write, with the keys that it takes.
    targets: dict[str, list[str]]

    def write(self, events: pa.Table) -> None:
        for name, keys in self.targets.items():
            rows = events.select([*keys, "clicked", "dwell", "event_time"])
            assert self.server.client.write(name, rows, timeout=600).accepted == len(events)


def define_stream(server: Server, name: str, entities: list[str]) -> Way:
    keys = [key for key in KEYS if any(key in ENTITIES[entity] for entity in entities)]
    fields = [{"name": key, "type": "int64"} for key in keys] + FIELDS
    views = [define_view(f"{name}_{entity}", entity, stream=name) for entity in entities]
    server.client.apply({"streams": [{"name": name, "fields": fields}], "views": views})
    return Way(server, {name: keys})


def measure_writes(server: Server, earlier: Server | None, past_events: int) -> None:
    """Measures streams with one view and with four."""
    # The first word of a label says which measurement it is compared with.
    ways = {}
    for count, noun, entities in ("four", "views", list(ENTITIES)), ("one", "view", ["article"]):
        if earlier:
            ways[f"{count} {noun} of a stream, earlier build"] = define_stream(earlier, count, entities)
        ways[f"{count} {noun} of a stream"] = define_stream(server, count, entities)
    users = past_events // 20
    past = draw_events(past_events, users, now_micros() - 30 * DAY, now_micros())
    for way in ways.values():
        way.write(past)
        way.server.run("history", "flush")

    print("| Events in a request | Written to | CPU µs per event | Ratio | Median ms for all writes |")
    print("|--:|---|--:|--:|--:|")
    for size, requests in (1, past_events // 1_000), (1_000, past_events // 20_000), (past_events // 20, 2):
        cpu_micros = defaultdict(list)
        millis = defaultdict(list)
        for _ in range(3):
            batches = [draw_events(size, users, now_micros() - 10**6, now_micros()) for _ in range(requests)]
            for label, way in ways.items():
                before = way.server.read_cpu_seconds()
                for batch in batches:
                    started = time.monotonic()
                    way.write(batch)
                    millis[label].append(1e3 * (time.monotonic() - started))
                way.server.run("history", "flush")
                cpu_micros[label].append(1e6 * (way.server.read_cpu_seconds() - before) / (size * requests))
        references: dict[str, float] = {}
        for label in ways:
            cost = statistics.mean(cpu_micros[label])
            reference = references.setdefault(label.split()[0], cost)
            ratio = cost / reference if reference else float("nan")
            latency = statistics.median(millis[label])
            print(f"| {size:,} | {label} | {cost:.1f} | {ratio:.2f} | {latency:.1f} |", flush=True)


def load_events(server: Server, events: int, users: int) -> None:
    """Loads 29 days of events in the order of their times."""
    batch_count = -(-events // EVENTS_PER_BATCH)
    start = (now_micros() - 29 * DAY) // MINUTE * MINUTE
    end = start + 29 * DAY
    bounds = np.linspace(start, end, batch_count + 1).astype(np.int64)
    tables = (draw_events(events // batch_count, users, *period) for period in pairwise(bounds))
    batches = (batch for table in tables for batch in table.to_batches())
    reader = pa.RecordBatchReader.from_batches(draw_events(1, 1, start, end).schema, batches)
    first, last = (datetime.fromtimestamp(micros // 10**6, timezone.utc) for micros in (start, end))
    server.client.load("activity", reader, event_time="event_time", period=(first, last))


def compute_with_duckdb(files: list[Path], users: list[int], memory: str) -> tuple[float, list[list[float]]]:
    """Returns the CPU seconds for the tiles of all users, and three features of some users."""
    database = duckdb.connect(config={"temp_directory": tempfile.gettempdir(), "memory_limit": memory})
    database.execute("SET enable_progress_bar = false")
    now = now_micros()
    hop = f"CASE WHEN t >= {now - HOUR} THEN {5 * MINUTE} WHEN t >= {now - DAY} THEN {HOUR} ELSE {DAY} END"
    before = time.process_time()
    database.execute(
        f"""CREATE TABLE tiles AS
        SELECT user_id, t - t % {hop} AS start, count(*) AS views, count(*) FILTER (clicked) AS clicks,
            sum(dwell) AS dwell_sum, count(dwell) AS dwell_count
        FROM (SELECT *, epoch_us(event_time) AS t FROM read_parquet(?)) GROUP BY ALL""",
        [[str(file) for file in files]],
    )
    seconds = time.process_time() - before
    features = database.execute(
        """SELECT sum(views), sum(clicks), sum(dwell_sum) / sum(dwell_count) FROM tiles
        WHERE user_id IN (SELECT unnest(?)) GROUP BY user_id ORDER BY user_id""",
        [users],
    )
    return seconds, [list(row) for row in features.fetchall()]


def measure_build(server: Server, folder: Path, events: int, memory: str) -> None:
    """Adds a view to a stream with 100 events for each user, and compares its features with DuckDB's."""
    users = events // 100
    checked_users = list(range(0, users, max(1, users // 1_000)))
    print("| Step | CPU µs per event | Seconds | Peak memory so far, MiB |")
    print("|---|--:|--:|--:|")

    @contextmanager
    def measure(step: str) -> Iterator[None]:
        before = server.read_cpu_seconds()
        started = time.monotonic()
        yield
        micros = 1e6 * (server.read_cpu_seconds() - before) / events
        seconds = time.monotonic() - started
        print(f"| {step} | {micros:.2f} | {seconds:.0f} | {server.read_peak_mebibytes()} |", flush=True)

    server.client.apply({"streams": [{"name": "activity", "fields": STREAM_FIELDS}]})
    with measure("Load"):
        load_events(server, events, users)
    files = list(folder.rglob("streams/feed/activity-*/*.parquet"))
    duckdb_seconds, expected = compute_with_duckdb(files, checked_users, memory)
    print(f"| DuckDB {duckdb.__version__} | {1e6 * duckdb_seconds / events:.2f} | | |")
    with measure("Build"):
        server.client.apply({"views": [define_view("engagement", "user", stream="activity")]})
        server.client.wait_for_builds("activity", timeout=3_600, progress=False)

    names = [f"engagement:{name}_30d" for name in ("views", "clicks", "dwell")]
    found = server.client.lookup(features=names, rows={"user_id": checked_users}, timeout=60)
    assert found.to_numpy("float64").tolist() == expected


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("benchmark", choices=["write", "build"])
    parser.add_argument("program")
    parser.add_argument("earlier", nargs="?", help="a build to compare with")
    parser.add_argument(
        "--events",
        type=int,
        help="past events, at least 20,000; default: 400,000 to write, 100 million to build",
    )
    parser.add_argument("--memory", default="4GiB", help="the server's node.memory")
    options = parser.parse_args()
    with (
        tempfile.TemporaryDirectory() as folder,
        run_server(options.program, Path(folder) / "data", options.memory) as server,
    ):
        if options.benchmark == "build":
            measure_build(server, Path(folder), options.events or 100_000_000, options.memory)
            return
        baseline = options.earlier and run_server(options.earlier, Path(folder) / "earlier", options.memory)
        with baseline or nullcontext() as earlier:
            measure_writes(server, earlier, options.events or 400_000)


if __name__ == "__main__":
    main()
