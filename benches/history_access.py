"""Compares a training set through the gateway with one that reads the object store directly.

    pip install "./clients/python[history,spark]" pandas pytest
    deploy/dev/object-store.sh install seaweedfs
    ATOLL_BINARY=target/release/atoll PYTHONPATH=clients/python/tests python benches/history_access.py

Both ways take turns on the same table, and must give the same values. No timing is asserted.
"""

from __future__ import annotations

import argparse
import os
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd
from history import FEATURES, define, draw_times, new_rows
from secure_server import CREDENTIALS, run_secure_server
from server import find_binary

import atoll

CHANGES_PER_KEY = 20
WAYS: dict[str, dict[str, Any]] = {
    "gateway": {"access": "gateway"},
    "direct": {"storage_options": CREDENTIALS},
}


def compare(name: str, client: atoll.Client, examples: Any, feature_count: int, rounds: int) -> None:
    """Prints the medians of all rounds but the first, which warms up."""
    features = [f"changes:{feature}" for feature in FEATURES[:feature_count]]
    seconds: dict[str, list[float]] = {way: [] for way in WAYS}
    cpu_seconds: dict[str, list[float]] = {way: [] for way in WAYS}
    for _ in range(rounds + 1):
        results = []
        for way, options in WAYS.items():
            started = time.monotonic()
            cpu_before = time.process_time()
            training = client.training_set(examples, features=features, progress=False, **options)
            seconds[way].append(time.monotonic() - started)
            cpu_seconds[way].append(time.process_time() - cpu_before)
            is_spark = not isinstance(examples, pd.DataFrame)
            results.append(training.to_spark().toArrow() if is_spark else training.to_arrow())
        assert results[0] == results[1]
    gateway, direct = (statistics.median(seconds[way][1:]) for way in WAYS)
    gateway_cpu, direct_cpu = (statistics.median(cpu_seconds[way][1:]) for way in WAYS)
    print(
        f"| {name} | {feature_count} | {gateway:.2f} | {direct:.2f} | {gateway / direct:.2f}"
        f" | {gateway_cpu:.2f} | {direct_cpu:.2f} |",
        flush=True,
    )


def to_spark(examples: pd.DataFrame, jars: Path, endpoint: str | None) -> Any:
    from pyspark.sql import SparkSession

    os.environ["PYSPARK_PYTHON"] = sys.executable
    settings = {"spark.ui.enabled": False, "spark.driver.memory": "3g", "spark.sql.shuffle.partitions": 4}
    settings |= {
        "spark.driver.extraClassPath": f"{jars.absolute()}/*",
        "spark.hadoop.fs.s3a.endpoint": endpoint or "",
        "spark.hadoop.fs.s3a.endpoint.region": CREDENTIALS["AWS_REGION"],
        "spark.hadoop.fs.s3a.access.key": CREDENTIALS["AWS_ACCESS_KEY_ID"],
        "spark.hadoop.fs.s3a.secret.key": CREDENTIALS["AWS_SECRET_ACCESS_KEY"],
        "spark.hadoop.fs.s3a.path.style.access": True,
    }
    return (
        SparkSession.Builder().master("local[*]").config(map=settings).getOrCreate().createDataFrame(examples)
    )


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--changes", type=int, default=1_000_000)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument(
        "--spark",
        type=Path,
        metavar="JARS",
        help="also measure Spark; this folder has hadoop-aws and its dependencies",
    )
    options = parser.parse_args()

    random = np.random.default_rng(1)
    key_count = options.changes // CHANGES_PER_KEY
    changes = new_rows(random, options.changes, key_count).assign(
        event_time=draw_times(random, options.changes, 0)
    )
    times = draw_times(random, options.changes // 10, 30)
    examples = pd.DataFrame({"user_id": random.integers(key_count, size=len(times)), "event_time": times})
    print(subprocess.check_output([find_binary(), "--version"], text=True))
    print("| store and engine | features | gateway, s | direct, s | ratio | CPU s, gateway | CPU s, direct |")
    print("|---|--:|--:|--:|--:|--:|--:|")
    for store in ("seaweedfs", "folder"):
        # An administrator's flushes are not limited, so no round waits for its turn.
        with (
            tempfile.TemporaryDirectory() as folder,
            run_secure_server(Path(folder), store) as server,
            server.connect("lab") as client,
        ):
            define(client, {"changes": {"ttl": "30d"}}, [])
            client.backfill("changes", changes, known_after="0s", timeout=600)
            for feature_count in (len(FEATURES), 2):
                compare(f"{store}, DuckDB", client, examples, feature_count, options.rounds)
            if options.spark:
                frame = to_spark(examples, options.spark, server.store_endpoint)
                compare(f"{store}, Spark", client, frame, len(FEATURES), options.rounds)


if __name__ == "__main__":
    main()
