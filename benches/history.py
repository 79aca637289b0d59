"""Measures the history and training sets, side by side with their references.

    pip install "./clients/python[history]" pandas "feast[duckdb]==0.68.0"
    python benches/history.py target/release/atoll [query | server] [--changes 1000000]

`query` compares a training set with Feast's DuckDB engine on the same rows. `server` compares the CPU of
writes with and without a history, that of lookups with and without `log: 1%`, and the size of the table with
one Parquet file. It runs on Linux. No timing is asserted.
"""

from __future__ import annotations

import argparse
import os
import socket
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ProcessPoolExecutor
from contextlib import contextmanager, suppress
from datetime import timedelta
from itertools import cycle, islice
from multiprocessing import get_context
from pathlib import Path

import numpy as np
import pandas as pd

import atoll

FEATURES = [f"f{number}" for number in range(20)]
START = pd.Timestamp("2025-01-01", tz="UTC")
DAY_MILLIS = 86_400_000
# The log of a round is less than a batch, so nothing is archived during its steps.
ROUNDS, STEPS_PER_ROUND = 10, 100


@contextmanager
def run_server(binary: str, folder: Path) -> Iterator[tuple[str, int]]:
    """Yields the address and the process id of a single node."""
    with socket.create_server(("127.0.0.1", 0)) as probe:
        port = probe.getsockname()[1]
    command = [binary, "serve", "--single", "--port", str(port), "--data-dir", folder / "data"]
    with open(folder / "log", "wb") as log, subprocess.Popen(command, stdout=log, stderr=log) as server:
        try:
            with atoll.Client(f"127.0.0.1:{port}", project="lab") as client:
                while server.poll() is None:
                    with suppress(atoll.Unavailable):
                        client.status()
                        break
            yield f"127.0.0.1:{port}", server.pid
        finally:
            server.terminate()


def define(client: atoll.Client, views: dict[str, dict[str, str]], services: list[dict[str, object]]) -> None:
    features = [{"name": name, "type": "float64"} for name in FEATURES]
    entity = {"name": "user", "keys": [{"name": "user_id", "type": "int64"}]}
    defined = [{"name": name, "entity": "user", "features": features} | it for name, it in views.items()]
    client.apply({"entities": [entity], "views": defined, "services": services})


def new_rows(random: np.random.Generator, count: int, key_count: int) -> pd.DataFrame:
    values = {name: random.random(count).round(4) for name in FEATURES}
    return pd.DataFrame({"user_id": random.integers(key_count, size=count)} | values)


def draw_times(random: np.random.Generator, count: int, first_day: int) -> pd.DatetimeIndex:
    """Returns different times before day 90, because Feast has no rule for equal ones."""
    millis = first_day * DAY_MILLIS + random.choice((90 - first_day) * DAY_MILLIS, count, replace=False)
    return START + pd.to_timedelta(np.sort(millis), "ms")


def query(engine: str, address: str, view: str, folder: Path) -> tuple[float, int, np.ndarray]:
    """Returns the CPU seconds of one query, the peak memory of this process in MiB, and the features."""
    import duckdb  # noqa: F401 - importing does not count as the query

    examples, names = pd.read_parquet(folder / "examples.parquet"), [f"{view}:{name}" for name in FEATURES]
    if engine == "Feast":
        store = open_feast(view, folder)
        started = time.process_time()
        job = store.get_historical_features(examples, names, filter_by_created_timestamp=True)
        table = job.to_arrow()
    else:
        import deltalake  # noqa: F401

        client, started = atoll.Client(address, project="lab"), time.process_time()
        table = client.training_set(
            examples, features=names, time="event_timestamp", progress=False
        ).to_arrow()
    seconds = time.process_time() - started
    # getrusage would report the peak of the parent, if that is higher.
    peak = int(Path("/proc/self/status").read_text().partition("VmHWM:")[2].split()[0]) >> 10
    frame = table.to_pandas().rename(columns=lambda name: name.rpartition(":")[2])
    return seconds, peak, frame.sort_values("event_timestamp")[FEATURES].to_numpy()


def open_feast(view: str, folder: Path):
    from feast import Entity, FeatureStore, FeatureView, Field, FileSource, RepoConfig, ValueType
    from feast.types import Float64

    settings = {"provider": "local", "online_store": None, "entity_key_serialization_version": 3}
    registry = str(folder / f"{view}.db")
    config = RepoConfig(project="lab", registry=registry, offline_store={"type": "duckdb"}, **settings)
    user = Entity(name="user", join_keys=["user_id"], value_type=ValueType.INT64)
    path = str(folder / "changes.parquet")
    source = FileSource(path=path, timestamp_field="event_time", created_timestamp_column="known")
    schema = [Field(name=name, dtype=Float64) for name in FEATURES]
    store = FeatureStore(config=config)
    store.apply(
        [user, FeatureView(name=view, entities=[user], ttl=timedelta(30), schema=schema, source=source)]
    )
    return store


def compare_queries(address: str, folder: Path, count: int) -> None:
    client, random = atoll.Client(address, project="lab"), np.random.default_rng(1)
    for per_key in (20, 1_000):
        view, key_count = f"changes_{per_key}", count // per_key
        define(client, {view: {"ttl": "30d"}}, [])
        times = draw_times(random, count, 0)
        changes = new_rows(random, count, key_count).assign(event_time=times, known=times)
        changes.to_parquet(folder / "changes.parquet")
        client.backfill(view, changes, known_time="known")
        keys, times = random.integers(key_count, size=count // 10), draw_times(random, count // 10, 30)
        pd.DataFrame({"user_id": keys, "event_timestamp": times}).to_parquet(folder / "examples.parquet")

        results = {}
        for engine in ("Atoll", "Feast"):
            with ProcessPoolExecutor(1, get_context("spawn")) as process:
                results[engine] = process.submit(query, engine, address, view, folder).result()
        (seconds, peak, values), (feast_seconds, feast_peak, feast_values) = results.values()
        np.testing.assert_array_equal(values, feast_values)
        print(
            f"{per_key} changes for each key: {seconds:.1f} CPU s and {peak} MiB; Feast needs"
            f" {feast_seconds / seconds:.2f} and {feast_peak / peak:.2f} times as much for equal values"
        )


def compare_rounds(
    name: str, process: int, steps: dict[str, Callable[[], int]], flush: Callable[[], object]
) -> None:
    """Prints the server's CPU for each unit that a step counts. The first step is the reference.

    The speed of a machine drifts, so short steps alternate. The flush after each round counts for the second.
    """

    def read_cpu_micros() -> float:
        # This clock includes the threads that have ended.
        return time.clock_gettime(~process << 3 | 2) * 1e6

    first, second = steps
    costs: dict[str, list[float]] = {label: [] for label in steps}
    for _ in range(ROUNDS):
        micros, units = dict.fromkeys(steps, 0.0), dict.fromkeys(steps, 0)
        for label in [first, second, second, first] * (STEPS_PER_ROUND // 2):
            before = read_cpu_micros()
            units[label] += steps[label]()
            micros[label] += read_cpu_micros() - before
        before = read_cpu_micros()
        flush()
        micros[second] += read_cpu_micros() - before
        for label in steps:
            costs[label].append(micros[label] / units[label])
    reference, other = costs.values()
    ratios = sorted(one / base for one, base in zip(other, reference))
    print(
        f"{name}: {statistics.median(reference):.1f} µs {first}, {statistics.median(other):.1f} µs {second};"
        f" ratio {statistics.median(ratios):.2f} ({ratios[0]:.2f} to {ratios[-1]:.2f})"
    )


def compare_server(address: str, process: int, folder: Path, count: int) -> None:
    client, random = atoll.Client(address, project="lab"), np.random.default_rng(1)
    services = [
        {"name": name, "features": ["kept:*"], "log": log} for name, log in [("a", "0%"), ("b", "1%")]
    ]
    define(client, {"plain": {"history": "none"}, "kept": {}}, services)
    rows = new_rows(random, count // ROUNDS, count // 20)
    requests = [rows[start : start + 100].to_dict("series") for start in range(0, len(rows), 100)]

    pending = {view: cycle(requests) for view in ("plain", "kept")}

    def write(view: str) -> int:
        step = islice(pending[view], len(requests) // STEPS_PER_ROUND)
        return sum(client.write(view, request).accepted for request in step)

    def look_up(service: str) -> int:
        for _ in range(100):
            client.lookup(service, rows={"user_id": random.integers(count // 20, size=50)}, timeout=10)
        return 100

    writes = {"without a history": lambda: write("plain"), "with it": lambda: write("kept")}
    compare_rounds("a row in writes of 100", process, writes, lambda: client.history("kept"))
    lookups = {"without a log": lambda: look_up("a"), "with 1 %": lambda: look_up("b")}
    compare_rounds("a lookup of 50 rows", process, lookups, lambda: client.history("kept"))

    import pyarrow as pa
    import pyarrow.parquet as pq

    table = client.history("kept")
    for name, columns in [("its rows", None), ("only what was written", ["user_id", "event_time", *FEATURES])]:
        pq.write_table(pa.table(table.scan(columns)), folder / "one.parquet")
        ratio = sum(map(os.path.getsize, table.file_uris())) / os.path.getsize(folder / "one.parquet")
        print(f"the table: {len(table.file_uris())} files, {ratio:.2f} times one file of pyarrow with {name}")


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("binary")
    parser.add_argument("part", nargs="?", choices=["query", "server"])
    parser.add_argument("--changes", type=int, default=1_000_000)
    parser.add_argument("--smoke", action="store_true", help="only check that the benchmark works")
    options = parser.parse_args()
    if options.smoke:
        global ROUNDS, STEPS_PER_ROUND
        ROUNDS = 1
        STEPS_PER_ROUND = 2
        options.changes = 2_000
    elif "quick build" in subprocess.check_output([options.binary, "--version"], text=True):
        parser.error(f"{options.binary} is a quick build; build it with `cargo build --release --bin atoll`")
    with tempfile.TemporaryDirectory() as name, run_server(options.binary, Path(name)) as (address, process):
        if options.part != "query":
            compare_server(address, process, Path(name), options.changes)
        if options.part != "server":
            compare_queries(address, Path(name), options.changes)


if __name__ == "__main__":
    main()
