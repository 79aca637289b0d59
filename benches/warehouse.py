"""Measures what it costs to keep features up to date from a warehouse.

    pip install "./clients/python[history]" "feast[duckdb,redis]"
    REDIS_SERVER=valkey-server python benches/warehouse.py target/release/atoll

loads   loads a day of events into a stream with three views, after some past events and after ten times as
        many, with the same number of events for each user. It then compares the bytes that the server
        writes for a load of one event with those of building the views anew.
sync    compares `python -m atoll sync` with Feast's `materialize` into Valkey. Both read one day of a Parquet
        file through DuckDB. It counts the client and the server, and also the client's peak memory for ten
        times as many rows.

FEAST_PYTHON names another Python for Feast, which may need an older DuckDB than the client.
The values are checked, but no timing is asserted. It runs on Linux.
"""

import argparse
import os
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import duckdb
import events
import pyarrow as pa
from computed import read_precise_cpu_seconds
from events import DAY, Server, run_server
from local_servers import exit_on_sigterm, find_free_ports, wait_for

ENTITIES = ["user", "article", "user_category"]
EVENTS_PER_USER = 100
ROUNDS = 3
FEATURES = [f"f{number}" for number in range(20)]

FEAST_PYTHON = os.environ.get("FEAST_PYTHON", sys.executable)
ATOLL_JOB = "from atoll.__main__ import main; assert main() == 0"
FEAST_JOB = """
import sys
from datetime import datetime, timedelta
from feast import Entity, FeatureStore, FeatureView, Field, FileSource, RepoConfig, ValueType
from feast.data_format import ParquetFormat
from feast.types import Float64

folder, file, port, day, *features = sys.argv[1:]
online = {"type": "redis", "connection_string": f"127.0.0.1:{port}"}
settings = {"registry": f"{folder}/registry.db", "offline_store": {"type": "duckdb"}, "online_store": online}
store = FeatureStore(config=RepoConfig(project="feed", provider="local", **settings))
user = Entity(name="user", join_keys=["user_id"], value_type=ValueType.INT64)
source = FileSource(path=file, file_format=ParquetFormat(), timestamp_field="day")
schema = [Field(name=name, dtype=Float64) for name in features]
store.apply([user, FeatureView(name="stats", entities=[user], schema=schema, source=source)])
start = datetime.fromisoformat(day)
store.materialize(start, start + timedelta(days=1))
assert store.get_online_features(["stats:f3"], [{"user_id": 7}]).to_dict()["f3"] == [7 / 4]
"""


@dataclass
class Cost:
    cpu_seconds: float = 0.0
    written_bytes: int = 0


@contextmanager
def measure_until_built(server: Server) -> Iterator[Cost]:
    """Counts the CPU time of the client and the server, and the bytes that the server writes."""

    def read() -> Cost:
        counters = dict(line.split(": ") for line in Path(f"/proc/{server.pid}/io").read_text().splitlines())
        return Cost(time.process_time() + read_precise_cpu_seconds(server), int(counters["wchar"]))

    before, cost = read(), Cost()
    yield cost
    server.client.wait_for_builds("activity", progress=False)
    after = read()
    cost.cpu_seconds = after.cpu_seconds - before.cpu_seconds
    cost.written_bytes = after.written_bytes - before.written_bytes


def define_views(server: Server, features: list[dict[str, Any]]) -> None:
    views = [{"name": name, "entity": name, "stream": "activity", "features": features} for name in ENTITIES]
    server.client.apply({"views": views})


def measure_loads(server: Server, past_count: int, day_count: int) -> tuple[Cost, Cost, Cost]:
    """Returns the costs of a day's load, of a load of one event, and of building the views anew."""
    users = past_count // EVENTS_PER_USER
    start = events.now_micros() // DAY * DAY - 28 * DAY
    loaded = 0

    def load(count: int, days: int) -> None:
        nonlocal start, loaded
        end = start + days * DAY
        tables = (events.draw_events(count // days, users, day, day + DAY) for day in range(start, end, DAY))
        batches = (batch for table in tables for batch in table.to_batches())
        reader = pa.RecordBatchReader.from_batches(events.draw_events(1, 1, start, end).schema, batches)
        period = datetime.fromtimestamp(start / 1e6, UTC), datetime.fromtimestamp(end / 1e6, UTC)
        loaded += server.client.load("activity", reader, period=period, timeout=600).accepted
        start = end

    server.client.apply({"streams": [{"name": "activity", "fields": events.STREAM_FIELDS}]})
    load(past_count, 20)
    define_views(server, events.FEATURES)
    server.client.wait_for_builds("activity", progress=False)
    days = []
    for _ in range(ROUNDS):
        with measure_until_built(server) as cost:
            load(day_count, 1)
        days.append(cost)
    with measure_until_built(server) as single:
        load(1, 1)
    halves = ({"article_id": range(first, events.ARTICLES, 2)} for first in (0, 1))
    found = (server.client.lookup(features=["article:views_30d"], rows=rows, timeout=60) for rows in halves)
    assert sum(half.to_numpy("float64").sum() for half in found) == loaded
    with measure_until_built(server) as anew:
        define_views(server, [*events.FEATURES, {"name": "views_29d", "aggregate": "count", "window": "29d"}])
    return Cost(statistics.median(cost.cpu_seconds for cost in days)), single, anew


def compare_loads(program: str, past_count: int) -> None:
    day_count = past_count // 200
    costs = []
    for count in past_count // 10, past_count:
        with tempfile.TemporaryDirectory() as folder, run_server(program, Path(folder), "8GiB") as server:
            costs.append(measure_loads(server, count, day_count))
    (short, _, _), (long, single, anew) = costs
    label = f"CPU seconds for {day_count:,} events after {past_count:,}, against a tenth of that past"
    print_ratio(label, long.cpu_seconds, short.cpu_seconds)
    label = "MiB written for a load of one event, against building the views anew"
    print_ratio(label, single.written_bytes / 2**20, anew.written_bytes / 2**20)


def write_table(file: Path, row_count: int, day: datetime) -> None:
    columns = ", ".join(f"range / {number + 1} AS {name}" for number, name in enumerate(FEATURES))
    time = f"TIMESTAMPTZ '{day}' + INTERVAL 1 HOUR AS day"
    rows = f"SELECT range AS user_id, {time}, {columns} FROM range({row_count})"
    duckdb.execute(f"COPY ({rows}) TO ?", [str(file)])


def run_python(python: str, program: str, *arguments: object) -> tuple[float, float]:
    """Returns the CPU seconds and the peak MiB of a Python program."""
    # The peak that `getrusage` reports for a child includes that of its parent.
    peak = "open('/proc/self/status').read().split('VmHWM:')[1].split()[0]"
    report = f"import time; print(time.process_time(), {peak})"
    command = [python, "-c", f"{program}\n{report}", *map(str, arguments)]
    seconds, kibibytes = subprocess.check_output(command, text=True).split()[-2:]
    return float(seconds), int(kibibytes) / 1024


def measure_sync(program: str, file: Path, day: datetime) -> tuple[float, float]:
    """Returns the CPU seconds of the client and the server, and the client's peak MiB."""
    query = f"SELECT * FROM '{file}' WHERE day >= $start AND day < $end"
    batch = {"connection": "warehouse", "query": query, "event_time": "day", "start": day, "every": "1d"}
    features = [{"name": name, "type": "float64"} for name in FEATURES]
    with tempfile.TemporaryDirectory() as folder, run_server(program, Path(folder), "8GiB") as server:
        server.client.apply(
            {"views": [{"name": "stats", "entity": "user", "features": features, "batch": batch}]}
        )
        before = read_precise_cpu_seconds(server)
        seconds, mebibytes = run_python(
            sys.executable,
            ATOLL_JOB,
            "sync",
            "--gateway",
            server.address,
            "--connection",
            "warehouse=duckdb:",
        )
        server.run("history", "flush")
        seconds += read_precise_cpu_seconds(server) - before
        assert server.client.lookup(features=["stats:f3"], rows={"user_id": [7]}).to_dict()["stats:f3"] == [
            7 / 4
        ]
    return seconds, mebibytes


def measure_feast(file: Path, day: datetime) -> float:
    [port] = find_free_ports(1)
    command = [
        os.environ.get("REDIS_SERVER", "valkey-server"),
        "--bind",
        "127.0.0.1",
        "--port",
        str(port),
        "--save",
        "",
    ]

    def is_listening() -> bool:
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    with subprocess.Popen(command, stdout=subprocess.DEVNULL, cwd=file.parent) as valkey:
        try:
            wait_for("Valkey", is_listening)
            seconds, _ = run_python(
                FEAST_PYTHON, FEAST_JOB, file.parent, file, port, day.isoformat(), *FEATURES
            )
            return seconds + time.clock_gettime((~valkey.pid << 3) | 2)
        finally:
            valkey.kill()


def compare_syncs(program: str, row_count: int) -> None:
    day = datetime.now(UTC).replace(hour=0, minute=0, second=0, microsecond=0) - timedelta(days=1)
    with tempfile.TemporaryDirectory() as folder:
        small, large = Path(folder, "small.parquet"), Path(folder, "large.parquet")
        write_table(small, row_count, day)
        write_table(large, 10 * row_count, day)
        seconds, mebibytes = measure_sync(program, small, day)
        print_ratio(
            f"CPU seconds for a sync of {row_count:,} rows, against Feast", seconds, measure_feast(small, day)
        )
        _, more_mebibytes = measure_sync(program, large, day)
        print_ratio("Peak MiB of the client for ten times as many rows", more_mebibytes, mebibytes)


def print_ratio(label: str, value: float, baseline: float) -> None:
    print(f"| {label} | {value:,.2f} | {baseline:,.2f} | {value / baseline:.3f} |", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("program")
    parser.add_argument("--only", choices=["loads", "sync"], help="default: both")
    parser.add_argument("--events", type=int, default=20_000_000, help="the longer past")
    parser.add_argument("--rows", type=int, default=1_000_000, help="the rows of the smaller table")
    options = parser.parse_args()
    exit_on_sigterm()
    print("| Work | Value | Baseline | Ratio |")
    print("|---|--:|--:|--:|")
    if options.only != "sync":
        compare_loads(options.program, options.events)
    if options.only != "loads":
        compare_syncs(options.program, options.rows)


if __name__ == "__main__":
    main()
