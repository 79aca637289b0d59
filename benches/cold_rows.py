"""Measures how much a bulk load delays lookups of 51 rows that are only on disk.

    pip install "./clients/python[history]" redis
    python benches/cold_rows.py target/release/atoll

Two nodes of the same build take turns. One lets background work pause for its disk, as is the default,
and the other does not. The load overwrites the rows, so compaction and the archiver run too. To keep
the rows cold without filling the machine's memory, the nodes have no row cache, and their files are
dropped from the page cache several times a second. No timing is asserted.
"""

from __future__ import annotations

import argparse
import asyncio
import gc
import itertools
import multiprocessing
import os
import tempfile
import time
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path

import grpc
import numpy as np
from events import Server, random, run_server
from ranker import Send, measure_latencies

import atoll
from atoll import _messages as messages
from atoll._lookups.operations import LOOKUP
from atoll._lookups.request import MATRIX_TYPES
from atoll._rpc.connection import CHANNEL_OPTIONS

FEATURES = [f"x{n}" for n in range(58)]
ROWS_PER_LOOKUP = 51
# The client sends so large a table as a bulk load.
ROWS_PER_TABLE = 50_000
EVICTION_SECONDS = 0.25
PROCESSES = multiprocessing.get_context("spawn")


def write_tables(client: atoll.Client, row_count: int) -> Iterator[None]:
    """Writes all rows again and again, and yields after each table."""
    values = {name: random.random(ROWS_PER_TABLE, np.float32) for name in FEATURES}
    for first in itertools.cycle(range(0, row_count, ROWS_PER_TABLE)):
        client.write("profile", {"user_id": np.arange(first, first + ROWS_PER_TABLE)} | values, timeout=600)
        yield


def keep_loading(address: str, row_count: int, loaded_rows: multiprocessing.sharedctypes.Synchronized) -> None:
    # A real load runs on another machine, so its client should not delay the node.
    os.nice(19)
    with atoll.Client(address, project="feed") as client:
        for _ in write_tables(client, row_count):
            loaded_rows.value += ROWS_PER_TABLE


def keep_evicting(folder: Path) -> None:
    while True:
        for path in folder.rglob("*"):
            if path.suffix in (".log", ".base"):
                with suppress(FileNotFoundError), path.open("rb") as file:
                    os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
        time.sleep(EVICTION_SECONDS)


@contextmanager
def running(function: Callable, *arguments: object) -> Iterator[None]:
    process = PROCESSES.Process(target=function, args=arguments)
    process.start()
    try:
        yield
        assert process.is_alive(), f"{function.__name__} failed"
    finally:
        process.kill()
        process.join()


def connect(server: Server, row_count: int) -> Send:
    options = [*CHANNEL_OPTIONS, ("grpc.enable_http_proxy", 0)]
    call = grpc.aio.insecure_channel(server.address, options).unary_unary(LOOKUP.path)

    def send(_: int):
        users = random.integers(row_count, size=ROWS_PER_LOOKUP)
        request = messages.LookupRequest(
            project="feed",
            service="profiles",
            rows=[messages.KeyColumn(name="user_id", ints=[users.tobytes()])],
            matrix=MATRIX_TYPES["float32"],
            omit_names=True,
        )
        return call(request.SerializeToString(), timeout=5)

    return send


def read_metric(server: Server, series: str) -> float:
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with opener.open(f"http://{server.http_address}/metrics") as page:
        (line,) = (line for line in page.read().decode().splitlines() if line.startswith(f"{series} "))
    return float(line.split()[1])


@dataclass
class Samples:
    """What all rounds measured on one node, either with or without the load."""

    latencies: list[float] = field(default_factory=list)
    cold_rows: float = 0
    loaded_rows: int = 0
    slowdowns: list[float] = field(default_factory=list)

    async def measure(self, server: Server, send: Send, options: argparse.Namespace) -> None:
        series = 'atoll_store_rows_read_total{tier="disk"}'
        before = read_metric(server, series)
        self.latencies.extend(await measure_latencies(send, options.rate, options.seconds))
        self.cold_rows += read_metric(server, series) - before
        self.slowdowns.append(read_metric(server, "atoll_background_slowdown"))


async def compare(nodes: dict[str, tuple[Server, Path]], options: argparse.Namespace) -> None:
    samples = {label: (Samples(), Samples()) for label in nodes}
    # A collection in this process would look like a slow server.
    gc.disable()
    for _ in range(options.rounds):
        for label, (server, folder) in nodes.items():
            alone, beside_load = samples[label]
            send = connect(server, options.rows)
            loaded_rows = PROCESSES.Value("q", 0)
            with running(keep_evicting, folder):
                await measure_latencies(send, options.rate, options.seconds / 4)
                await alone.measure(server, send, options)
                with running(keep_loading, server.address, options.rows, loaded_rows):
                    # The pace needs some seconds to adapt.
                    await measure_latencies(send, options.rate, options.seconds / 2)
                    before = loaded_rows.value
                    await beside_load.measure(server, send, options)
                    beside_load.loaded_rows += loaded_rows.value - before
            server.run("history", "flush")
            gc.collect()

    print("| Node | Load, rows/s | Cold rows | Slowdown | p50 ms | p99 ms | p99.9 ms | p99 ratio |")
    print("|---|--:|--:|--:|--:|--:|--:|--:|")
    for label, (alone, beside_load) in samples.items():
        for each in alone, beside_load:
            millis = np.percentile(each.latencies, [50, 99, 99.9], method="higher")
            cells = [
                f"{each.loaded_rows / options.rounds / options.seconds:.0f}",
                f"{100 * each.cold_rows / len(each.latencies) / ROWS_PER_LOOKUP:.0f} %",
                f"{np.median(each.slowdowns):.1f}",
                *(f"{percentile:.1f}" for percentile in millis),
                f"{millis[1] / np.percentile(alone.latencies, 99, method='higher'):.2f}",
            ]
            print(f"| {label} | {' | '.join(cells)} |")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program")
    parser.add_argument("--rows", type=int, default=1_000_000, help=f"a multiple of {ROWS_PER_TABLE}")
    parser.add_argument("--rate", type=int, default=150, help="lookups a second")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=20, help="how long each round measures each case")
    options = parser.parse_args()
    with ExitStack() as stack:
        nodes = {}
        for label, settings in {"Without pauses": {"ATOLL_STORE__MAX_BACKGROUND_SLOWDOWN": "1"}, "Default": {}}.items():
            folder = Path(stack.enter_context(tempfile.TemporaryDirectory())) / "data"
            server = run_server(options.program, folder, "4GiB", ATOLL_STORE__ROW_CACHE="0", **settings)
            server = stack.enter_context(server)
            view = {"name": "profile", "entity": "user", "features": [{"name": name, "type": "float32"} for name in FEATURES]}
            server.client.apply({"views": [view], "services": [{"name": "profiles", "features": ["profile:*"]}]})
            list(itertools.islice(write_tables(server.client, options.rows), options.rows // ROWS_PER_TABLE))
            server.run("history", "flush")
            nodes[label] = server, folder / "store"
        asyncio.run(compare(nodes, options))


if __name__ == "__main__":
    main()
