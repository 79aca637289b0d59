"""Measures the request of a real ranker: one user, 500 candidates, and 94 features from six views.

    pip install "./clients/python[history]" redis hiredis matplotlib
    PATH="$(deploy/dev/peers.sh):$PATH"
    python benches/ranker.py cpu target/release/atoll [EARLIER_BUILD]

Four of the views are windows over 30 days of events, so many values are missing. Half of the candidates
are popular articles, and the others come from the whole catalog. The caller sends each candidate's
author and category. The peer is Valkey with finished float32 rows, which one MGET reads without
repeating a key. Valkey computes no windows, so it is a lower bound and not a replacement.

The systems take turns, so that they share the machine's noise. The values of different builds and
topologies are compared, but no timing is asserted.
"""

from __future__ import annotations

import argparse
import asyncio
import gc
import json
import multiprocessing
import os
import socket
import statistics
import subprocess
import tempfile
import threading
import time
from collections.abc import Awaitable, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, field, replace
from datetime import datetime, timezone
from functools import partial
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import grpc
import numpy as np
import pyarrow as pa
import redis
from events import DAY, ENTITIES, MINUTE, STREAM_FIELDS, define_view, now_micros, run_server

import atoll
from atoll import _messages as messages
from atoll._lookups.operations import LOOKUP
from atoll._lookups.request import MATRIX_TYPES
from atoll._rpc.connection import CHANNEL_OPTIONS

USERS = 20_000
AUTHORS = 2_000
CATEGORIES = 20
CANDIDATES = 500
EVENTS_PER_SECOND = 5_000
EVENTS_PER_WRITE = 100
LATENCY_BUDGET_MILLIS = 10
# The entity of each view, and for views of rows the number of their features.
STORED_VIEWS = {"profile": ("user", 18), "content": ("article", 28)}
WINDOW_VIEWS = {"activity": "user", "popularity": "article", "author_stats": "author", "affinity": "user_category"}
SERVICE = ["profile", "activity", "content", "popularity", "author_stats", "affinity"]
# The features of a user, an article, and an author or a category.
USER_WIDTH, ARTICLE_WIDTH, WINDOW_WIDTH = 30, 40, 12

Request = tuple[int, np.ndarray]


class Catalog:
    """The articles, and how their popularity is distributed."""

    def __init__(self, article_count: int, skew: float) -> None:
        self.random = np.random.default_rng(1)
        self.article_count = article_count
        self.authors = self.random.integers(AUTHORS, size=article_count)
        self.categories = self.random.integers(CATEGORIES, size=article_count)
        weights = np.arange(1, article_count + 1) ** -skew
        self._popularity = np.cumsum(weights / weights.sum())

    def draw_popular(self, count: int) -> np.ndarray:
        return np.searchsorted(self._popularity[:-1], self.random.random(count))

    def keys_of(self, articles: np.ndarray) -> dict[str, np.ndarray]:
        return {"article_id": articles, "author_id": self.authors[articles], "category": self.categories[articles]}

    def draw_events(self, count: int, start: int, end: int) -> pa.Table:
        times = np.sort(self.random.integers(start, end, count))
        return pa.table(
            {
                "user_id": self.random.integers(USERS, size=count),
                **self.keys_of(self.draw_popular(count)),
                "clicked": self.random.random(count) < 0.1,
                "dwell": self.random.integers(300, size=count),
                "event_time": pa.array(times, pa.timestamp("us", "UTC")),
            }
        )

    def draw_request(self) -> Request:
        popular = list(dict.fromkeys(self.draw_popular(4 * CANDIDATES).tolist()))[: CANDIDATES // 2]
        others = self.random.integers(self.article_count, size=CANDIDATES).tolist()
        articles = list(dict.fromkeys(popular + others))[:CANDIDATES]
        return int(self.random.integers(USERS)), np.array(articles)


def read_cpu_seconds(pid: int) -> float:
    """Reads the CPU clock of another process, whose id Linux derives from the process id."""
    return time.clock_gettime((~pid << 3) | 2)


@dataclass
class Store:
    """A system that answers the ranker's request, and the CPU µs for a request in each round."""

    label: str
    address: str
    pids: list[int]
    rank: Callable[[int, np.ndarray], np.ndarray | None]
    client_micros: list[float] = field(default_factory=list)
    server_micros: list[float] = field(default_factory=list)

    def read_cpu_seconds(self) -> float:
        return sum(map(read_cpu_seconds, self.pids))

    def measure(self, requests: list[Request], background_cores: float = 0) -> float:
        """Adds a round, and returns how many seconds it took."""
        started, client_before, server_before = time.monotonic(), time.process_time(), self.read_cpu_seconds()
        for request in requests:
            self.rank(*request)
        seconds = time.monotonic() - started
        server_seconds = self.read_cpu_seconds() - server_before - background_cores * seconds
        self.client_micros.append(1e6 * (time.process_time() - client_before) / len(requests))
        self.server_micros.append(1e6 * server_seconds / len(requests))
        return seconds

    def measure_background_cores(self, seconds: float) -> float:
        before = self.read_cpu_seconds()
        time.sleep(seconds)
        return (self.read_cpu_seconds() - before) / seconds


class Benchmark:
    """Starts the systems, and gives all of them the same data."""

    def __init__(self, stack: ExitStack, catalog: Catalog, event_count: int) -> None:
        self.stack = stack
        self.catalog = catalog
        self.folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        end = now_micros() // MINUTE * MINUTE
        self.period = [datetime.fromtimestamp(micros // 10**6, timezone.utc) for micros in (end - 30 * DAY, end)]
        self.events = catalog.draw_events(event_count, end - 30 * DAY, end)
        row_counts = {"user": USERS, "article": catalog.article_count}
        self.rows = {
            view: {f"{entity}_id": np.arange(row_counts[entity])}
            | {f"x{n}": catalog.random.random(row_counts[entity], np.float32) for n in range(count)}
            for view, (entity, count) in STORED_VIEWS.items()
        }

    def start_node(self, label: str, program: str, **settings: str) -> Store:
        server = self.stack.enter_context(run_server(program, self.folder / label, "8GiB", **settings))
        return self._fill(label, server.client, server.address, program, [server.pid])

    def start_cluster(self, program: str, node_count: int) -> Store:
        """Starts nodes and a gateway that keeps a copy of the articles and authors."""
        roles = [["node", "voter"] if index < 3 else ["node"] for index in range(node_count)]
        roles.append(["gateway", "reference"])
        listeners = ["grpc", "http", "peer", "link", "gossip"]
        addresses = iter(find_free_addresses(len(roles) * len(listeners)))
        listens = [{listener: next(addresses) for listener in listeners} for _ in roles]
        seeds = [listen["peer"] for listen in listens[:3]]
        pids = []
        for index, (role, listen) in enumerate(zip(roles, listens)):
            settings = self.folder / f"{index}.toml"
            settings.write_text(
                f'[node]\nname = "eu-{index}"\nregion = "eu"\nzone = "zone-{index % 3}"\nroles = {role}\n'
                f'memory = "{"8GiB" if "gateway" in role else "1GiB"}"\ndata_dir = "{self.folder / str(index)}"\n'
                f"[cluster]\nseeds = {seeds}\n[listen]\n"
                + "".join(f'{listener} = "{address}"\n' for listener, address in listen.items())
            )
            pids.append(self._spawn(program, "serve", "--config", settings))
        cluster = self.folder / "cluster.toml"
        history = f'[region.object_store]\nurl = "file://{self.folder}/objects"\n'
        cluster.write_text(f'[cluster]\nname = "ranker"\nshards = 64\n[[region]]\nname = "eu"\ncopies = 2\n{history}')
        init = [program, "init", "--at", seeds[0], "--config", cluster]
        wait_for("the cluster", lambda: subprocess.run(init, capture_output=True).returncode == 0)
        gateway = listens[-1]["grpc"]
        client = self.stack.enter_context(atoll.Client(gateway, project="feed"))
        placements = {"article": {"copies": "every_node"}, "author": {"copies": "every_node"}}
        placements["user_category"] = {"part_of": "user"}
        entities = [
            {"name": name, "keys": [{"name": key, "type": "int64"} for key in keys]} | placements.get(name, {})
            for name, keys in ENTITIES.items()
        ]
        wait_for("the definitions", lambda: client.apply({"entities": entities}))
        wait_for("balanced nodes", lambda: is_balanced(program, gateway, node_count))
        return self._fill(f"Gateway and {node_count} nodes", client, gateway, program, pids)

    def _spawn(self, *command: object) -> int:
        process = subprocess.Popen(list(map(str, command)), stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        self.stack.enter_context(process)
        self.stack.callback(process.kill)
        return process.pid

    def _fill(self, label: str, client: atoll.Client, address: str, program: str, pids: list[int]) -> Store:
        stored = [
            {"name": view, "entity": entity, "features": [{"name": f"x{n}", "type": "float32"} for n in range(count)]}
            for view, (entity, count) in STORED_VIEWS.items()
        ]
        client.apply({"streams": [{"name": "reads", "fields": STREAM_FIELDS}], "views": stored})
        for view, rows in self.rows.items():
            client.write(view, rows, timeout=3_600)
        client.load("reads", self.events, event_time="event_time", period=tuple(self.period))
        windows = [define_view(view, entity, stream="reads") for view, entity in WINDOW_VIEWS.items()]
        service = {"name": "ranker", "features": [f"{view}:*" for view in SERVICE]}
        client.apply({"views": windows, "services": [service]})
        client.wait_for_builds("reads", timeout=3_600, progress=False)
        subprocess.run([program, "--gateway", address, "history", "flush"], check=True, capture_output=True)

        def rank(user: int, articles: np.ndarray) -> np.ndarray:
            rows = self.catalog.keys_of(articles)
            result = client.lookup("ranker", shared={"user_id": user}, rows=rows, matrix="float32", timeout=10)
            return result.to_numpy("float32")

        return Store(label, address, pids, rank)

    def start_valkey(self) -> Store:
        (address,) = find_free_addresses(1)
        host, port = address.split(":")
        pid = self._spawn("valkey-server", "--bind", host, "--port", port, "--save", "")
        valkey = self.stack.enter_context(redis.Redis(host, int(port)))
        wait_for("Valkey", valkey.ping)
        user, article, window = (bytes(4 * width) for width in (USER_WIDTH, ARTICLE_WIDTH, WINDOW_WIDTH))
        valkey.mset({f"u{key}": user for key in range(USERS)} | {f"a{key}": window for key in range(AUTHORS)})
        valkey.mset(dict.fromkeys(range(self.catalog.article_count), article))
        for category in range(CATEGORIES):
            valkey.mset({f"c{key}:{category}": window for key in range(USERS)})

        def rank(user: int, articles: np.ndarray) -> np.ndarray:
            keys, author_rows, category_rows = self.list_valkey_keys(user, articles)
            numbers = np.frombuffer(b"".join(valkey.mget(keys)), np.float32)
            of_user, of_articles, of_others = np.split(numbers, [USER_WIDTH, USER_WIDTH + CANDIDATES * ARTICLE_WIDTH])
            of_others = of_others.reshape(-1, WINDOW_WIDTH)
            of_user = np.broadcast_to(of_user, (CANDIDATES, USER_WIDTH))
            of_articles = of_articles.reshape(CANDIDATES, -1)
            return np.hstack([of_user, of_articles, of_others[author_rows], of_others[category_rows]])

        return Store("Valkey", address, [pid], rank)

    def list_valkey_keys(self, user: int, articles: np.ndarray) -> tuple[list, np.ndarray, np.ndarray]:
        """Also returns where each candidate's author and category are among the keys after the articles."""
        authors, author_rows = np.unique(self.catalog.authors[articles], return_inverse=True)
        categories, category_rows = np.unique(self.catalog.categories[articles], return_inverse=True)
        keys = [f"u{user}", *articles.tolist(), *(f"a{key}" for key in authors.tolist())]
        keys += [f"c{user}:{key}" for key in categories.tolist()]
        return keys, author_rows, len(authors) + category_rows

    def draw_requests(self, count: int) -> list[Request]:
        return [self.catalog.draw_request() for _ in range(count)]

    def check_equal_values(self, one: Store, other: Store) -> None:
        for request in self.draw_requests(5):
            # A window can move between two lookups, so only a repeated result is compared.
            before, compared, after = (store.rank(*request) for store in (one, other, one))
            is_stable = np.isclose(before, after, equal_nan=True)
            assert before.shape == (CANDIDATES, USER_WIDTH + ARTICLE_WIDTH + 2 * WINDOW_WIDTH)
            np.testing.assert_array_equal(compared[is_stable], before[is_stable])


def find_free_addresses(count: int) -> list[str]:
    with ExitStack() as stack:
        sockets = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(count)]
        return [f"127.0.0.1:{each.getsockname()[1]}" for each in sockets]


def wait_for(goal: str, is_reached: Callable[[], object]) -> None:
    deadline = time.monotonic() + 600
    while time.monotonic() < deadline:
        with suppress(atoll.Error, redis.ConnectionError):
            if is_reached():
                return
        time.sleep(0.5)
    raise TimeoutError(f"waited too long for {goal}")


def is_balanced(program: str, address: str, node_count: int) -> bool:
    output = subprocess.run([program, "--gateway", address, "status", "--output", "json"], capture_output=True).stdout
    status = json.loads(output or "{}")
    return sum(node["primaries"] > 0 for node in status.get("nodes", [])) == node_count and not status["moves"]


def print_costs(title: str, stores: list[Store]) -> None:
    """Prints the medians of all rounds but the first, which fills the caches. The ratios refer to the first store."""
    print(f"\n{title}\n")
    print("| System | Server CPU µs | Client CPU µs | Server ratio | Ratio of both |\n|---|--:|--:|--:|--:|")
    first_server, first_client = np.array(stores[0].server_micros[1:]), np.array(stores[0].client_micros[1:])
    for store in stores:
        server, client = np.array(store.server_micros[1:]), np.array(store.client_micros[1:])
        ratios = np.median(server / first_server), np.median((server + client) / (first_server + first_client))
        print(f"| {store.label} | {np.median(server):.0f} | {np.median(client):.0f} | {ratios[0]:.2f} | {ratios[1]:.2f} |")
    for store in stores:
        store.server_micros.clear()
        store.client_micros.clear()


def compare_cpu(title: str, benchmark: Benchmark, stores: list[Store], options: argparse.Namespace) -> None:
    for _ in range(options.rounds + 1):
        requests = benchmark.draw_requests(options.requests)
        for store in stores:
            store.measure(requests)
    print_costs(title, stores)


def write_events(address: str, catalog: Catalog, has_started: multiprocessing.synchronize.Event) -> None:
    with atoll.Client(address, project="feed") as client:
        due = time.monotonic()
        while True:
            client.write("reads", catalog.draw_events(EVENTS_PER_WRITE, now_micros() - 10**6, now_micros()), timeout=60)
            has_started.set()
            due += EVENTS_PER_WRITE / EVENTS_PER_SECOND
            time.sleep(max(0, due - time.monotonic()))


@contextmanager
def writing_events(store: Store, catalog: Catalog) -> Iterator[None]:
    context = multiprocessing.get_context("spawn")
    has_started = context.Event()
    writer = context.Process(target=write_events, args=(store.address, catalog, has_started))
    writer.start()
    try:
        assert has_started.wait(120), "the writer of events did not start"
        yield
        assert writer.is_alive(), "the writer of events failed"
    finally:
        writer.kill()
        writer.join()


def run_cpu(stack: ExitStack, options: argparse.Namespace) -> None:
    """Compares the CPU time of a request with Valkey's, without and with concurrent events."""
    benchmark = Benchmark(stack, Catalog(20_000, skew=1.0), options.events or 400_000)
    valkey = benchmark.start_valkey()
    builds = start_builds(benchmark, options)
    compare_cpu("Without writes", benchmark, [valkey, *builds], options)

    for build in builds:
        with writing_events(build, benchmark.catalog):
            # The first events of a key cost more than later ones, so their cost is sampled around each round.
            time.sleep(2 * options.seconds)
            cores_before = build.measure_background_cores(options.seconds / 2)
            for _ in range(options.rounds + 1):
                requests = benchmark.draw_requests(2 * options.requests)
                valkey.measure(requests)
                seconds = build.measure(requests)
                cores_after = build.measure_background_cores(options.seconds / 2)
                build.server_micros[-1] -= 1e6 * (cores_before + cores_after) / 2 * seconds / len(requests)
                cores_before = cores_after
        title = f"While Atoll takes {EVENTS_PER_SECOND:,} events a second, without their own {cores_before:.2f} cores"
        print_costs(title, [valkey, build])


def run_catalog(stack: ExitStack, options: argparse.Namespace) -> None:
    """Compares builds on so many articles, all equally popular, that few of them repeat."""
    benchmark = Benchmark(stack, Catalog(options.articles, skew=0.0), options.events or options.articles)
    compare_cpu(f"{options.articles:,} articles", benchmark, start_builds(benchmark, options)[::-1], options)


def run_other_work(stack: ExitStack, options: argparse.Namespace) -> None:
    """Compares builds on the work that a faster ranker must not make more expensive."""
    benchmark = Benchmark(stack, Catalog(20_000, skew=1.0), options.events or 400_000)
    builds = start_builds(benchmark, options)[::-1]
    clients = [stack.enter_context(atoll.Client(build.address, project="feed")) for build in builds]
    content = pa.table(benchmark.rows["content"])

    def look_up_feed(client: atoll.Client, user: int, articles: np.ndarray) -> None:
        rows = {"article_id": articles[:50]}
        client.lookup(features=["profile:*", "content:*"], shared={"user_id": user}, rows=rows, timeout=10)

    def write_rows(client: atoll.Client, _: int, articles: np.ndarray) -> None:
        client.write("content", content.take(articles[-100:]), timeout=60)

    def write_stream(client: atoll.Client, *_: object) -> None:
        client.write("reads", benchmark.catalog.draw_events(100, now_micros() - 10**6, now_micros()), timeout=60)

    def load_rows(client: atoll.Client, *_: object) -> None:
        client.load("content", content.to_reader())

    for title, work, count in [
        ("A feed lookup of one user and 50 articles", look_up_feed, 5 * options.requests),
        ("A write of 100 rows", write_rows, options.requests),
        ("A write of 100 events", write_stream, options.requests),
        (f"A bulk load of {len(content):,} rows", load_rows, 1 + options.requests // 50),
    ]:
        stores = [replace(build, rank=partial(work, client)) for build, client in zip(builds, clients)]
        for _ in range(options.rounds + 1):
            requests = benchmark.draw_requests(count)
            for store in stores:
                store.measure(requests)
        print_costs(title, stores)


class SpanSink(BaseHTTPRequestHandler):
    """Takes a batch of spans as a collector does, and discards it."""

    def do_POST(self) -> None:
        self.rfile.read(int(self.headers["content-length"]))
        self.send_response(200)
        self.send_header("content-length", "0")
        self.end_headers()

    def log_message(self, *_: object) -> None:
        pass


def run_monitoring(stack: ExitStack, options: argparse.Namespace) -> None:
    """Compares nodes with and without statistics and tracing. Two equal nodes show the noise."""
    benchmark = Benchmark(stack, Catalog(20_000, skew=1.0), options.events or 100_000)
    sink = stack.enter_context(HTTPServer(("127.0.0.1", 0), SpanSink))
    threading.Thread(target=sink.serve_forever, daemon=True).start()
    stack.callback(sink.shutdown)
    plain = {"ATOLL_STATISTICS__ENABLED": "false"}
    tracing = {"ATOLL_TRACING__ENDPOINT": f"http://127.0.0.1:{sink.server_port}", "ATOLL_TRACING__SAMPLE": "1%"}
    variants = [
        ("Neither", options.program, plain),
        ("Neither, again", options.program, plain),
        ("Statistics", options.program, {}),
        ("Tracing at 1 %", options.program, plain | tracing),
    ]
    if options.earlier:
        variants.insert(0, ("Earlier build", options.earlier, {}))
    with ThreadPoolExecutor() as threads:
        starts = [threads.submit(benchmark.start_node, *names, **settings) for *names, settings in variants]
        nodes = [start.result() for start in starts]
    clients = [stack.enter_context(atoll.Client(node.address, project="feed")) for node in nodes]
    content = pa.table(benchmark.rows["content"])

    def rank(candidate_count: int, client: atoll.Client, user: int, articles: np.ndarray) -> None:
        rows = benchmark.catalog.keys_of(articles[:candidate_count])
        client.lookup("ranker", shared={"user_id": user}, rows=rows, matrix="float32", timeout=10)

    def write_rows(client: atoll.Client, _: int, articles: np.ndarray) -> None:
        client.write("content", content.take(articles[-100:]), timeout=60)

    for title, work in [
        ("A lookup of one user and 50 articles", partial(rank, 50)),
        (f"A lookup of one user and {CANDIDATES} articles", partial(rank, CANDIDATES)),
        ("A write of 100 rows", write_rows),
    ]:
        stores = [replace(node, rank=partial(work, client)) for node, client in zip(nodes, clients)]
        for _ in range(options.rounds + 1):
            requests = benchmark.draw_requests(options.requests)
            # Samples are measured and spans are sent in the background, so a node's cost includes the
            # time in which the others have their turns.
            before = [store.read_cpu_seconds() for store in stores]
            for index in benchmark.catalog.random.permutation(len(stores)):
                stores[index].measure(requests)
            for store, cpu_seconds in zip(stores, before):
                store.server_micros[-1] = 1e6 * (store.read_cpu_seconds() - cpu_seconds) / len(requests)
        print_costs(title, stores)


def run_cluster(stack: ExitStack, options: argparse.Namespace) -> None:
    """Compares all processes of a cluster with one node."""
    benchmark = Benchmark(stack, Catalog(20_000, skew=1.0), options.events or 400_000)
    stores = [benchmark.start_node("One node", options.program), benchmark.start_cluster(options.program, options.nodes)]
    benchmark.check_equal_values(*stores)
    idle_cores = [[], []]
    for _ in range(options.rounds + 1):
        requests = benchmark.draw_requests(2 * options.requests)
        for store, cores in zip(stores, idle_cores):
            cores.append(store.measure_background_cores(options.seconds / 2))
            store.measure(requests, cores[-1])
    print_costs("Without the CPU time of the idle processes", stores)
    for store, cores in zip(stores, idle_cores):
        print(f"{store.label}, idle: {statistics.median(cores):.3f} cores")


def start_builds(benchmark: Benchmark, options: argparse.Namespace) -> list[Store]:
    # The nodes are filled at the same time. A virtual machine can reclaim the memory of a node that
    # idles while the other is filled, which makes that node up to three times as slow.
    programs = [options.program, *filter(None, [options.earlier])]
    with ThreadPoolExecutor() as threads:
        builds = list(threads.map(benchmark.start_node, ["Atoll", "Atoll, earlier build"], programs))
    if options.earlier:
        benchmark.check_equal_values(*builds)
    return builds


# The load generator sends ready-made requests and only receives the responses, so that it needs
# less CPU than the servers.
Send = Callable[[int], Awaitable[object]]


async def connect_to_atoll(benchmark: Benchmark, store: Store, requests: list[Request]) -> Send:
    def encode(user: int, articles: np.ndarray) -> bytes:
        keys = benchmark.catalog.keys_of(articles)
        return messages.LookupRequest(
            project="feed",
            service="ranker",
            shared=[messages.KeyColumn(name="user_id", ints=[np.int64(user).tobytes()])],
            rows=[messages.KeyColumn(name=name, ints=[values.tobytes()]) for name, values in keys.items()],
            matrix=MATRIX_TYPES["float32"],
            omit_names=True,
        ).SerializeToString()

    encoded = [encode(*request) for request in requests]
    options = [*CHANNEL_OPTIONS, ("grpc.enable_http_proxy", 0)]
    call = grpc.aio.insecure_channel(store.address, options).unary_unary(LOOKUP.path)
    return lambda number: call(encoded[number % len(encoded)], timeout=5)


async def connect_to_valkey(benchmark: Benchmark, store: Store, requests: list[Request]) -> Send:
    """Pipelines the requests on one connection, and recognizes the end of a response by its length."""
    host, port = store.address.split(":")
    reader, writer = await asyncio.open_connection(host, int(port), limit=1 << 24)
    encoded = []
    for request in requests:
        keys, _, _ = benchmark.list_valkey_keys(*request)
        widths = [USER_WIDTH] + [ARTICLE_WIDTH] * CANDIDATES + [WINDOW_WIDTH] * (len(keys) - CANDIDATES - 1)
        length = len(f"*{len(keys)}\r\n") + sum(len(f"${4 * width}\r\n\r\n") + 4 * width for width in widths)
        encoded.append((b"".join(redis.Connection().pack_command("MGET", *keys)), length))
    turn = asyncio.Lock()

    async def send(number: int) -> None:
        command, length = encoded[number % len(encoded)]
        writer.write(command)
        async with turn:
            assert (await reader.readexactly(length)).startswith(b"*")

    return send


async def measure_latencies(send: Send, rate: int, seconds: float) -> np.ndarray:
    """Sends requests at random times whether or not earlier ones are answered, as independent users do.

    Returns the milliseconds from when each request was due. A request that fails counts as infinitely slow.
    """

    async def time_request(number: int, due: float) -> float:
        try:
            await send(number)
        except grpc.RpcError:
            return float("inf")
        return 1e3 * (time.monotonic() - due)

    pauses = np.random.default_rng(rate).exponential(1 / rate, int(rate * seconds))
    tasks = []
    for number, due in enumerate((time.monotonic() + np.cumsum(pauses)).tolist()):
        await asyncio.sleep(due - time.monotonic())
        tasks.append(asyncio.create_task(time_request(number, due)))
    return np.array(await asyncio.gather(*tasks))


async def measure_curves(
    benchmark: Benchmark, stores: list[Store], options: argparse.Namespace
) -> dict[str, dict[int, np.ndarray]]:
    """Returns p50, p99 and p99.9 of each store by rate, until its median exceeds the latency budget."""
    requests = benchmark.draw_requests(5 * options.requests)
    senders = {}
    for store in stores:
        connect = connect_to_valkey if store.label == "Valkey" else connect_to_atoll
        senders[store.label] = await connect(benchmark, store, requests)
        for number in range(len(requests)):
            await senders[store.label](number)
    # A collection in this process would look like a slow server.
    gc.disable()
    curves = {label: {} for label in senders}
    print("| Requests a second | System | p50 ms | p99 ms | p99.9 ms |\n|--:|---|--:|--:|--:|")
    for rate in options.rates:
        for label, send in list(senders.items()):
            latencies = await measure_latencies(send, rate, options.seconds)
            gc.collect()
            curves[label][rate] = np.percentile(latencies, [50, 99, 99.9], method="higher")
            print(f"| {rate} | {label} | {' | '.join(f'{each:.1f}' for each in curves[label][rate])} |", flush=True)
            if curves[label][rate][0] > LATENCY_BUDGET_MILLIS:
                del senders[label]
    return curves


def run_latency(stack: ExitStack, options: argparse.Namespace) -> None:
    """Measures the latency against the request rate, with each server on one core and the generator on another."""
    server_core, client_core, *_ = sorted(os.sched_getaffinity(0))
    benchmark = Benchmark(stack, Catalog(20_000, skew=1.0), options.events or 400_000)
    # A process inherits the cores of the thread that starts it.
    os.sched_setaffinity(0, {server_core})
    stores = [benchmark.start_valkey(), *start_builds(benchmark, options)]
    for thread in os.listdir("/proc/self/task"):
        with suppress(ProcessLookupError):
            os.sched_setaffinity(int(thread), {client_core})
    curves = asyncio.run(measure_curves(benchmark, stores, options))
    for label, curve in curves.items():
        best = max((rate for rate, (_, p99, _) in curve.items() if p99 < LATENCY_BUDGET_MILLIS), default=0)
        print(f"{label}: {best} requests a second with a p99 below {LATENCY_BUDGET_MILLIS} ms")
    if options.plot:
        plot_curves(curves, options.plot)


def plot_curves(curves: dict[str, dict[int, np.ndarray]], file: Path) -> None:
    from matplotlib import pyplot

    pyplot.rcParams["svg.fonttype"] = "none"
    _, axes = pyplot.subplots(figsize=(7, 3.6), layout="constrained")
    for label, curve in curves.items():
        medians, tails, _ = np.transpose(list(curve.values()))
        (line,) = axes.plot(list(curve), tails, marker="o", markersize=3, label=f"{label}, p99")
        axes.plot(list(curve), medians, linestyle=":", color=line.get_color(), label=f"{label}, median")
    axes.set(xlabel="Requests a second on one core", ylabel="Latency in ms", xlim=0, ylim=(0, 30))
    axes.grid(alpha=0.3)
    axes.legend(fontsize="small")
    pyplot.savefig(file, metadata={"Date": None})


def main() -> None:
    benchmarks = {
        "cpu": run_cpu,
        "catalog": run_catalog,
        "cluster": run_cluster,
        "latency": run_latency,
        "monitoring": run_monitoring,
        "other-work": run_other_work,
    }
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("benchmark", choices=benchmarks)
    parser.add_argument("program")
    parser.add_argument("earlier", nargs="?", help="an earlier build with event streams, as a baseline")
    parser.add_argument("--rounds", type=int, default=8)
    parser.add_argument("--requests", type=int, default=300, help="the requests in a round")
    parser.add_argument("--seconds", type=float, default=4, help="how long a rate or the background is measured")
    parser.add_argument("--events", type=int, help="the number of past events")
    parser.add_argument("--articles", type=int, default=2_000_000, help="for `catalog`")
    parser.add_argument("--nodes", type=int, default=12, help="for `cluster`")
    rates = [25, 50, 75, 100, 150, 200, 300, 400, 500, 600, 700, 800, 1_000, 1_200]
    parser.add_argument("--rates", type=int, nargs="+", default=rates, help="for `latency`")
    parser.add_argument("--plot", type=Path, help="for `latency`: an SVG file for the curves")
    options = parser.parse_args()
    with ExitStack() as stack:
        benchmarks[options.benchmark](stack, options)


if __name__ == "__main__":
    main()
