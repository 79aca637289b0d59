"""Real clusters for the tests: the demo, and a secure region of three processes."""

import json
import os
import random
import shutil
import socket
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

ROOT = Path(__file__).parents[2]
PROGRAM = os.environ.get("ATOLL_BINARY", "atoll")
DEADLINE_SECONDS = 120
# Settings of the developer must not reach the nodes and commands.
ENVIRONMENT = {name: value for name, value in os.environ.items() if not name.startswith("ATOLL_")}


def wait_for[T](what: str, check: Callable[[], T | None]) -> T:
    deadline = time.monotonic() + DEADLINE_SECONDS
    while not (result := check()):
        assert time.monotonic() < deadline, f"waited in vain for {what}"
        time.sleep(0.1)
    return result


def find_ports(count: int) -> int:
    """Returns the first of free ports in a row, below those that the kernel gives to connections."""

    def try_range() -> int | None:
        # The other test suites, which run at the same time, use lower ports.
        first = random.randrange(29_000, 32_000)
        try:
            for port in range(first, first + count):
                for kind in socket.SOCK_STREAM, socket.SOCK_DGRAM:
                    with socket.socket(type=kind) as probe:
                        probe.bind(("127.0.0.1", port))
        except OSError:
            return None
        return first

    return wait_for("free ports", try_range)


@contextmanager
def start(arguments: list[str], log: Path) -> Iterator[subprocess.Popen[bytes]]:
    with log.open("ab") as output:
        process = subprocess.Popen([PROGRAM, *arguments], stdout=output, stderr=output, env=ENVIRONMENT)
    try:
        yield process
    finally:
        process.kill()
        process.wait()


class Cluster:
    """The first gateway of a cluster."""

    def __init__(self, port: int, folder: Path) -> None:
        self.port, self.folder, self.admin_token = port, folder, ""
        self.url = f"http://127.0.0.1:{port + 1}"

    def environment(self, token: str | None = None) -> dict[str, str]:
        token = token or self.admin_token
        variables = {**ENVIRONMENT, "ATOLL_GATEWAY": f"127.0.0.1:{self.port}"}
        return variables | {"ATOLL_TOKEN": token} if token else variables

    def try_run(
        self, *arguments: str, token: str | None = None, text: str = ""
    ) -> subprocess.CompletedProcess[str]:
        command, environment = [PROGRAM, *arguments], self.environment(token)
        return subprocess.run(
            command, env=environment, input=text, capture_output=True, text=True, cwd=self.folder
        )

    def run(self, *arguments: str, token: str | None = None, text: str = "") -> str:
        result = self.try_run(*arguments, token=token, text=text)
        assert result.returncode == 0, result.stdout + result.stderr
        return result.stdout

    def run_json(self, *arguments: str) -> list[Any]:
        return [json.loads(line) for line in self.run(*arguments, "--output", "json").splitlines()]

    def apply(self, definitions: str, *options: str) -> None:
        (self.folder / "definitions.yaml").write_text(definitions)
        self.run("apply", "definitions.yaml", "--yes", *options)

    def write(self, project: str, view: str, *rows: dict[str, Any]) -> None:
        text = "\n".join(map(json.dumps, rows))
        self.run("write", "--project", project, "--view", view, "--file", "-", text=text)

    def create_token(self, name: str, role: str, project: str | None) -> str:
        scope = ["--project", project] if project else ["--all-projects"]
        return self.run("token", "create", "--name", name, "--role", role, *scope).split()[0]


class Region(Cluster):
    """A secure cluster of three nodes."""

    def __init__(self, folder: Path, stack: ExitStack, settings: str) -> None:
        super().__init__(find_ports(15), folder)
        self.nodes = [self._start_node(0, stack, settings)]
        config = '[cluster]\nname = "lab"\nshards = 8\nsecure = true\n[[region]]\nname = "eu"\ncopies = 2\n'
        (folder / "cluster.toml").write_text(config)
        init = "init", "--config", "cluster.toml", "--at", f"127.0.0.1:{self.port + 2}"
        wait_for("the cluster", lambda: self.try_run(*init).returncode == 0)
        self.admin_token = (folder / "eu-0/secrets/first-admin-token").read_text().strip()
        for index in 1, 2:
            token = wait_for("a join token", lambda: self.try_run("token", "create", "--role", "join").stdout)
            (folder / f"join-{index}").write_text(token)
            join = (
                f'cluster.join_token_file = "{folder}/join-{index}"\n'
                f'cluster.seeds = ["127.0.0.1:{self.port + 2}"]'
            )
            self.nodes.append(self._start_node(index, stack, f"{join}\n{settings}"))
        wait_for("three healthy nodes", self.is_healthy)

    def is_healthy(self) -> bool:
        status = json.loads(self.try_run("status", "--output", "json").stdout or "{}")
        shards = map(json.loads, self.try_run("shards", "--output", "json").stdout.splitlines())
        in_sync = [sum(it["in_sync"] for it in shard["replicas"]) for shard in shards]
        nodes = status.get("nodes", [])
        is_balanced = len(nodes) == 3 and all(node["primaries"] > 0 for node in nodes)
        return is_balanced and not status["warnings"] and set(in_sync) == {2}

    def _start_node(self, index: int, stack: ExitStack, settings: str) -> subprocess.Popen[bytes]:
        name, listeners = f"eu-{index}", ["grpc", "http", "peer", "link", "gossip"]
        lines = [
            f'node.name = "{name}"\nnode.region = "eu"\nnode.zone = "zone-{index}"',
            f'node.data_dir = "{self.folder / name}"',
            'store.segment_bytes = "8MiB"',
            *(
                f'listen.{it} = "127.0.0.1:{port}"'
                for port, it in enumerate(listeners, self.port + 5 * index)
            ),
            settings,
        ]
        (self.folder / f"{name}.toml").write_text("\n".join(lines))
        return stack.enter_context(
            start(["serve", "--config", f"{self.folder / name}.toml"], self.folder / f"{name}.log")
        )


@contextmanager
def start_region(folder: Path, settings: str = "") -> Iterator[Region]:
    with ExitStack() as stack:
        yield Region(folder, stack, settings)
    for data in folder.glob("eu-?"):
        shutil.rmtree(data)


@contextmanager
def start_demo(folder: Path, *arguments: str) -> Iterator[Cluster]:
    """Returns when its load has begun."""
    cluster, log = Cluster(find_ports(320), folder), folder / "demo.log"
    load = "--events-per-second", "20", "--lookups-per-second", "12", "--duration", "1h"
    with start(
        ["demo", "--port", str(cluster.port), "--data-dir", str(folder / "data"), *load, *arguments], log
    ) as demo:
        wait_for("the demo's load", lambda: "demo is running" in log.read_text() or demo.poll() is not None)
        assert demo.poll() is None, log.read_text()
        yield cluster
    shutil.rmtree(folder / "data")
