"""Runs a region under a steady load, and plots what must not keep growing.

    pip install "./clients/python[history]" matplotlib pandas pytest
    ATOLL_BINARY=target/release/atoll PYTHONPATH=clients/python/tests python benches/steady_run.py out/steady

Three nodes receive events, rows and logged lookups. The periods of the history are so short that all kinds of
cleanup begin within the first hour. The script writes `out/steady.csv` as it runs. At the end, it checks that every
event was counted once, draws `out/steady.svg`, and compares the last two quarters of the run. It runs on Linux.
"""

from __future__ import annotations

import argparse
import os
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path

import numpy as np
import pandas as pd
from matplotlib import pyplot
from server import LISTENERS, find_binary, find_port, wait_for, wait_until_ready

import atoll

NODE_COUNT = 3
KEY_COUNT = 1_000
SAMPLE_SECONDS = 30
MIB = 1 << 20
DEFINITIONS = {
    "entities": [{"name": "user", "keys": [{"name": "user_id", "type": "int64"}]}],
    "views": [
        {
            "name": "profile",
            "entity": "user",
            "history": "20m",
            "features": [{"name": "score", "type": "float64"}],
        },
        {
            "name": "clicks",
            "entity": "user",
            "history": "20m",
            "events": {"fields": [{"name": "price", "type": "float64"}]},
            "features": [
                {"name": "count", "aggregate": "count", "window": "5m"},
                {"name": "spent", "aggregate": "sum", "of": "price", "window": "5m"},
            ],
        },
        # This window covers the whole run, so that the count can be checked. Atoll keeps its
        # events for as long, so they have their own line in the plots.
        {
            "name": "visits",
            "entity": "user",
            "history": "none",
            "events": {"fields": [{"name": "price", "type": "float64"}]},
            "features": [{"name": "count", "aggregate": "count", "window": "30d"}],
        },
    ],
    "services": [{"name": "ranker", "features": ["profile:*", "clicks:*"], "log": "20%"}],
}


@contextmanager
def run_region(folder: Path) -> Iterator[tuple[str, list[int]]]:
    """Yields the address of a gateway, and the process IDs of the nodes."""
    first_port = find_port(NODE_COUNT * len(LISTENERS))
    ports = range(first_port, first_port + NODE_COUNT * len(LISTENERS), len(LISTENERS))
    seeds = [f"127.0.0.1:{port + LISTENERS.index('peer')}" for port in ports]
    cluster = [
        'cluster = { name = "lab", shards = 8, secure = false }',
        "[[region]]",
        'name = "eu"',
        "copies = 3",
    ]
    cluster.append(f'object_store.url = "{(folder / "objects").as_uri()}"')
    (folder / "cluster.toml").write_text("\n".join(cluster))

    with ExitStack() as cleanup:
        nodes = []
        for number, port in enumerate(ports):
            name = f"eu-{number}"
            settings = [
                f'node = {{ name = "{name}", region = "eu", data_dir = "{folder / name}", memory = "1GiB" }}'
            ]
            settings += [f"cluster.seeds = {seeds}", 'history = { interval = "2s", compact_every = "2m" }']
            settings += [
                f'listen.{listener} = "127.0.0.1:{at}"' for at, listener in enumerate(LISTENERS, port)
            ]
            (folder / f"{name}.toml").write_text("\n".join(settings))
            log = cleanup.enter_context((folder / f"{name}.log").open("wb"))
            serve = [find_binary(), "serve", "--config", folder / f"{name}.toml"]
            node = cleanup.enter_context(subprocess.Popen(serve, stdout=log, stderr=log))
            cleanup.callback(node.kill)
            nodes.append(node)
        init = [find_binary(), "init", "--at", seeds[0], "--config", folder / "cluster.toml"]
        wait_for("the cluster", lambda: subprocess.run(init).returncode == 0, pause_seconds=2)
        for node, port in zip(nodes, ports, strict=True):
            wait_until_ready(node, port)
        yield f"127.0.0.1:{first_port}", [node.pid for node in nodes]


def measure_mib(files: Iterable[Path]) -> float:
    total = 0
    for file in files:
        with suppress(FileNotFoundError):
            total += file.stat().st_size
    return round(total / MIB, 3)


def list_files(folder: Path) -> list[Path]:
    # Unlike `rglob`, `os.walk` does not mind if a folder is deleted meanwhile.
    return [Path(parent, name) for parent, _, names in os.walk(folder) for name in names]


def take_sample(folder: Path, process_ids: list[int]) -> dict[str, float]:
    """Returns one value for each line of the plots. The keys have the form "plot: line"."""
    sample = {}
    for number, process_id in enumerate(process_ids):
        node = f"eu-{number}"
        status = dict(
            line.split(":", 1) for line in Path(f"/proc/{process_id}/status").read_text().splitlines()
        )
        sample[f"memory in MiB: {node}"] = round(int(status["RssAnon"].split()[0]) / 1024, 1)
        sample[f"open files: {node}"] = len(os.listdir(f"/proc/{process_id}/fd"))
        sample[f"data folder in MiB: {node}"] = measure_mib(list_files(folder / node))

    kinds: dict[str, list[Path]] = {"Delta logs": [], "logged lookups": [], "views and batches": []}
    kinds["events of visits"] = []
    for file in list_files(folder / "objects"):
        if "_delta_log" in file.parts:
            kinds["Delta logs"].append(file)
        elif "lookups" in file.parts:
            kinds["logged lookups"].append(file)
        elif any(part.startswith("visits-") for part in file.parts):
            kinds["events of visits"].append(file)
        else:
            kinds["views and batches"].append(file)
    for kind, files in kinds.items():
        sample[f"files in the object store: {kind}"] = len(files)
        sample[f"object store in MiB: {kind}"] = measure_mib(files)
    return sample


def retry(call: Callable[[], object]) -> None:
    """Repeats a call that a busy machine has delayed. The client keeps the request IDs, so events count once."""
    for _ in range(10):
        try:
            call()
            return
        except (atoll.Unavailable, atoll.DeadlineExceeded) as error:
            print(f"a call is repeated: {error}", flush=True)
    raise RuntimeError("a call has failed ten times")


def send_one_second(client: atoll.Client, random: np.random.Generator, rate: int) -> None:
    keys = random.integers(KEY_COUNT, size=rate)
    events = pd.DataFrame(
        {"user_id": keys, "price": random.random(rate), "event_time": pd.Timestamp.now("UTC")}
    )
    retry(partial(client.write, "clicks", events, timeout=30))
    retry(partial(client.write, "visits", events, timeout=30))
    retry(partial(client.write, "profile", {"user_id": keys, "score": random.random(rate)}, timeout=30))
    for _ in range(5):
        retry(
            partial(
                client.lookup, "ranker", rows={"user_id": random.integers(KEY_COUNT, size=20)}, timeout=10
            )
        )


def report(output: Path) -> None:
    samples = pd.read_csv(output.with_suffix(".csv"), index_col="minute")
    titles = list(dict.fromkeys(column.split(": ")[0] for column in samples))
    pyplot.rcParams["svg.fonttype"] = "none"
    figure, plots = pyplot.subplots(len(titles), sharex=True, figsize=(9, 2.2 * len(titles)), layout="tight")
    for title, plot in zip(titles, plots, strict=True):
        lines = samples.filter(like=f"{title}: ").rename(columns=lambda column: column.split(": ")[1])
        lines.plot(ax=plot, title=title, ylim=(0, 1.1 * lines.max(axis=None)), linewidth=1)
    figure.savefig(output.with_suffix(".svg"))

    quarters = samples.groupby(pd.cut(samples.index, 4, labels=False)).mean()
    print("| mean of | third quarter | last quarter | ratio |\n|---|--:|--:|--:|")
    for name, means in quarters.items():
        print(f"| {name} | {means[2]:.1f} | {means[3]:.1f} | {means[3] / means[2]:.2f} |")


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("output", type=Path, help="the path of the results, without a suffix")
    parser.add_argument("--minutes", type=float, default=120)
    parser.add_argument(
        "--rate", type=int, default=100, help="rows or events per second, for each of three views"
    )
    options = parser.parse_args()

    random = np.random.default_rng(1)
    with (
        tempfile.TemporaryDirectory() as folder,
        run_region(Path(folder)) as (address, process_ids),
        atoll.Client(address, project="lab") as client,
    ):
        client.apply(DEFINITIONS)
        samples = []
        sent = 0
        started = time.monotonic()
        while (elapsed := time.monotonic() - started) < options.minutes * 60:
            send_one_second(client, random, options.rate)
            sent += options.rate
            if elapsed >= len(samples) * SAMPLE_SECONDS:
                samples.append({"minute": round(elapsed / 60, 1)} | take_sample(Path(folder), process_ids))
                pd.DataFrame(samples).to_csv(options.output.with_suffix(".csv"), index=False)
            time.sleep(max(0, started + sent / options.rate - time.monotonic()))

        report(options.output)
        counts = client.lookup(features=["visits:count"], rows={"user_id": np.arange(KEY_COUNT)}, timeout=10)
        counted = counts.to_pandas().iloc[:, -1].sum()
        print(f"\n{counted} of {sent} events were counted.")
        assert counted == sent


if __name__ == "__main__":
    main()
