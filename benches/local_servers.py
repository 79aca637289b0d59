"""Runs a Kafka broker and regions of one node on free local ports, and stops them afterwards."""

import json
import os
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Generator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path

import atoll

KAFKA_SCRIPT = Path(__file__).resolve().parent.parent / "deploy/dev/kafka.sh"
LISTENERS = ["grpc", "http", "peer", "link", "gossip"]
SHARDS = 64
TIMEOUT_SECONDS = 120


def exit_on_sigterm() -> None:
    """Lets the `with` blocks stop their servers, as they do after Ctrl-C."""
    signal.signal(signal.SIGTERM, lambda number, _: sys.exit(128 + number))


def find_free_ports(count: int) -> range:
    """Returns consecutive ports that are free for both TCP and UDP."""
    for _ in range(100):
        with suppress(OSError, OverflowError), ExitStack() as stack:
            with socket.create_server(("127.0.0.1", 0)) as probe:
                first = probe.getsockname()[1]
            ports = range(first, first + count)
            for port in ports:
                for kind in socket.SOCK_STREAM, socket.SOCK_DGRAM:
                    stack.enter_context(socket.socket(type=kind)).bind(("127.0.0.1", port))
            return ports
    raise RuntimeError(f"found no {count} consecutive free ports")


def wait_for(goal: str, is_reached: Callable[[], object]) -> None:
    """Tries again after an error of Atoll, which a starting cluster returns."""
    deadline = time.monotonic() + TIMEOUT_SECONDS
    last_error = None
    while time.monotonic() < deadline:
        try:
            if is_reached():
                return
        except atoll.Error as error:
            last_error = error
        time.sleep(0.2)
    raise TimeoutError(f"waited {TIMEOUT_SECONDS} s for {goal}") from last_error


@contextmanager
def run_broker(folder: Path) -> Generator[str]:
    """Yields the broker's address."""
    environment = os.environ | {
        "ATOLL_KAFKA_DATA": str(folder),
        "ATOLL_KAFKA_HOST": "127.0.0.1",
        "ATOLL_KAFKA_OWNER": str(os.getpid()),
    }
    try:
        start = [KAFKA_SCRIPT, "start", "bench", str(find_free_ports(2)[0])]
        yield subprocess.check_output(start, env=environment, text=True).strip()
    finally:
        subprocess.run([KAFKA_SCRIPT, "stop", "bench"], env=environment, check=True)


def describe_node(folder: Path, region: str, ports: Sequence[int], seed: str, broker: str) -> str:
    lines = [
        f'node = {{ name = "{region}-1", region = "{region}", data_dir = "{folder}", memory = "2GiB" }}',
        f'cluster.seeds = ["{seed}"]',
        f'kafka.local.brokers = ["{broker}"]',
        *(f'listen.{listener} = "127.0.0.1:{port}"' for listener, port in zip(LISTENERS, ports)),
    ]
    return "\n".join(lines)


def describe_cluster(folder: Path, regions: Sequence[str], transport: str, broker: str) -> str:
    lines = [f'cluster = {{ name = "bench", shards = {SHARDS}, secure = false, transport = "{transport}" }}']
    for region in regions:
        lines += ["[[region]]", f'name = "{region}"', "copies = 1"]
        lines.append(f'object_store.url = "{(folder / f"{region}-objects").as_uri()}"')
        if transport == "kafka":
            lines.append(f'kafka.brokers = ["{broker}"]')
    return "\n".join(lines)


def has_all_primaries(program: str, address: str, region: str) -> bool:
    """The count also includes a few shards that every region has in addition to `SHARDS`."""
    command = [program, "--gateway", address, "status", "--output", "json"]
    status = json.loads(subprocess.run(command, capture_output=True).stdout or "{}")
    nodes = status.get("nodes", [])
    return any(node["name"] == f"{region}-1" and node["primaries"] >= SHARDS for node in nodes)


@contextmanager
def run_regions(
    program: str, folder: Path, regions: Sequence[str], transport: str, broker: str
) -> Generator[list[str]]:
    """Yields the gRPC address of each region. All regions share the broker, which sources know as `local`."""
    folder.mkdir()
    ports = find_free_ports(len(regions) * len(LISTENERS))
    seed = f"127.0.0.1:{ports[LISTENERS.index('peer')]}"
    with ExitStack() as stack:
        nodes: list[subprocess.Popen[bytes]] = []
        for index, region in enumerate(regions):
            settings = folder / f"{region}.toml"
            own_ports = ports[index * len(LISTENERS) :]
            settings.write_text(describe_node(folder / region, region, own_ports, seed, broker))
            log = stack.enter_context((folder / f"{region}.log").open("wb"))
            node = subprocess.Popen([program, "serve", "--config", settings], stdout=log, stderr=log)
            nodes.append(stack.enter_context(node))
            stack.callback(node.kill)
        cluster = folder / "cluster.toml"
        cluster.write_text(describe_cluster(folder, regions, transport, broker))

        def initialize() -> bool:
            for region, node in zip(regions, nodes):
                if node.poll() is not None:
                    output = (folder / f"{region}.log").read_text()
                    raise RuntimeError(f"the node of {region} has ended: {output}")
            init = [program, "init", "--at", seed, "--config", cluster]
            return subprocess.run(init, capture_output=True).returncode == 0

        wait_for("`atoll init` to succeed", initialize)
        addresses = [f"127.0.0.1:{port}" for port in ports[:: len(LISTENERS)]]
        for region, address in zip(regions, addresses):
            wait_for(f"the shards of {region}", partial(has_all_primaries, program, address, region))
        yield addresses
