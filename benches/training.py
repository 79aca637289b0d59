"""Measures a training set of 48 windowed features, side by side with a handwritten Polars query.

    pip install "./clients/python[history]" pandas polars
    python benches/training.py target/release/atoll [--events 10000000]

There is one example for every ten events. Each engine runs in a new process, whose imports count, and the
server's CPU time counts for Atoll. Polars subtracts running sums, which is right only because no event here
is late, repeated or erased. It runs on Linux. No timing is asserted.
"""

import argparse
import tempfile
import time
import warnings
from concurrent.futures import ProcessPoolExecutor
from multiprocessing import get_context
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np

DAY_MICROS = 86_400_000_000
ENTITIES = {
    "user": ["user_id"],
    "article": ["article_id"],
    "author": ["author_id"],
    "user_category": ["user_id", "category"],
}
# The length and the hop of each window.
WINDOWS = {
    "1h": (DAY_MICROS // 24, DAY_MICROS // 288),
    "24h": (DAY_MICROS, DAY_MICROS // 24),
    "30d": (30 * DAY_MICROS, DAY_MICROS),
}


class Result(NamedTuple):
    cpu_seconds: float
    peak_mib: int
    sample: np.ndarray


def describe_definitions() -> dict[str, Any]:
    features: list[dict[str, Any]] = []
    for window in WINDOWS:
        features += [
            {"name": f"views_{window}", "aggregate": "count", "window": window},
            {"name": f"clicks_{window}", "aggregate": "count", "window": window, "where": {"clicked": True}},
            {"name": f"ctr_{window}", "ratio": [f"clicks_{window}", f"views_{window}"], "default": 0.0},
            {"name": f"dwell_{window}", "aggregate": "avg", "of": "dwell", "window": window},
        ]
    integers = ["user_id", "article_id", "author_id", "category", "dwell"]
    fields = [{"name": name, "type": "int64"} for name in integers] + [{"name": "clicked", "type": "bool"}]
    return {
        "entities": [
            {"name": name, "keys": [{"name": key, "type": "int64"} for key in keys]}
            for name, keys in ENTITIES.items()
        ],
        "streams": [{"name": "impressions", "fields": fields}],
        "views": [
            {"name": f"by_{name}", "entity": name, "stream": "impressions", "features": features}
            for name in ENTITIES
        ],
        "services": [{"name": "ranker", "features": [f"by_{name}:*" for name in ENTITIES]}],
    }


def load_events(address: str, folder: Path, event_count: int) -> None:
    """Also writes the events and the examples to files. The articles' popularity follows Zipf's law."""
    import pyarrow as pa
    import pyarrow.parquet as pq

    import atoll

    random = np.random.default_rng(1)
    now = int(time.time() - 5) * 1_000_000
    key_count = event_count // 50
    authors = random.integers(key_count // 10, size=key_count)
    categories = random.integers(20, size=key_count)
    popularity = 1 / np.arange(1, key_count + 1)

    def draw(count: int, days: int) -> pa.Table:
        articles = random.choice(key_count, count, p=popularity / popularity.sum())
        times = np.sort(random.integers(now - days * DAY_MICROS, now, count))
        columns = {
            "user_id": random.integers(key_count, size=count),
            "article_id": articles,
            "author_id": authors[articles],
            "category": categories[articles],
            "clicked": random.random(count) < 0.1,
            "dwell": random.integers(300, size=count),
            "event_time": pa.array(times, pa.timestamp("us", "UTC")),
        }
        return pa.table(columns)

    events = draw(event_count, days=30)
    examples = draw(event_count // 10, days=10).drop_columns(["clicked", "dwell"])
    pq.write_table(events, folder / "events.parquet")
    pq.write_table(examples, folder / "examples.parquet")
    with atoll.Client(address, project="lab") as client:
        client.apply(describe_definitions())
        client.load("impressions", events, event_time="event_time", timeout=600)
        client.wait_for_builds("impressions", progress=False)


def query_atoll(address: str, folder: Path) -> np.ndarray:
    import pyarrow.parquet as pq

    import atoll

    # The first examples have less than 30 days of events before them.
    warnings.simplefilter("ignore", atoll.HistoryWarning)
    examples = pq.read_table(folder / "examples.parquet")
    with atoll.Client(address, project="lab") as client:
        return client.training_set(examples, "ranker", time="event_time", progress=False).to_numpy()


def query_polars(folder: Path, keys: list[str]) -> np.ndarray:
    """Joins the running sums to each example four times: at its own time, and at the start of each window."""
    import polars as pl

    micros = pl.col("event_time").dt.epoch("us")
    totals = ["views", "clicks", "dwell"]
    events = pl.scan_parquet(folder / "events.parquet").select(
        *keys, "dwell", time=micros, clicks=pl.col("clicked").cast(pl.Int64)
    )
    running_sums = events.sort("time").with_columns(
        pl.col("clicks", "dwell").cum_sum().over(keys),
        views=pl.col("time").cum_count().over(keys).cast(pl.Int64),
    )
    sums = running_sums.collect().lazy()

    rows = pl.scan_parquet(folder / "examples.parquet").select(*keys, at=micros).with_row_index().sort("at")
    edges = {name: (pl.col("at") - length) // hop * hop for name, (length, hop) in WINDOWS.items()}
    for name, edge in (edges | {"now": pl.col("at")}).items():
        renamed = sums.rename({total: f"{total}_{name}" for total in totals})
        rows = rows.with_columns(time=edge - 1).join_asof(renamed, on="time", by=keys, check_sortedness=False)

    features = []
    for window in WINDOWS:
        views, clicks, dwell = (
            pl.col(f"{total}_now").fill_null(0) - pl.col(f"{total}_{window}").fill_null(0) for total in totals
        )
        rate = pl.when(views > 0).then(clicks / views).otherwise(0.0)
        features += [views, clicks, rate, pl.when(views > 0).then(dwell / views)]
    columns = [feature.cast(pl.Float64).alias(str(number)) for number, feature in enumerate(features)]
    return rows.sort("index").select(columns).collect().to_numpy()


def run_engine(engine: str, address: str, folder: Path) -> Result:
    if engine == "Atoll":
        matrix = query_atoll(address, folder)
    else:
        matrix = np.hstack([query_polars(folder, keys) for keys in ENTITIES.values()])
    # getrusage would report the peak of the parent, if that is higher.
    peak_kib = int(Path("/proc/self/status").read_text().partition("VmHWM:")[2].split()[0])
    return Result(time.process_time(), peak_kib >> 10, matrix[::97])


def compare(address: str, server: int, folder: Path) -> None:
    def run(engine: str) -> Result:
        with ProcessPoolExecutor(1, get_context("spawn")) as process:
            return process.submit(run_engine, engine, address, folder).result()

    server_clock = ~server << 3 | 2
    before = time.clock_gettime(server_clock)
    ours = run("Atoll")
    seconds = ours.cpu_seconds + time.clock_gettime(server_clock) - before
    polars = run("Polars")
    np.testing.assert_allclose(ours.sample, polars.sample, rtol=1e-6)
    print(f"Atoll: {seconds:.1f} CPU s and {ours.peak_mib} MiB")
    print(f"Polars: {polars.cpu_seconds:.1f} CPU s and {polars.peak_mib} MiB, for equal values")


def main() -> None:
    # The engines' processes import this file too, and must not pay for pandas.
    from history import run_server

    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("binary")
    parser.add_argument("--events", type=int, default=10_000_000)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as name, run_server(options.binary, Path(name)) as (address, server):
        load_events(address, Path(name), options.events)
        compare(address, server, Path(name))


if __name__ == "__main__":
    main()
