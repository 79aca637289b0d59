"""Starts a server for the tests of the Python packages."""

from __future__ import annotations

import itertools
import os
import shutil
import socket
import subprocess
import time
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

# A debug build on a busy machine needs a while.
START_SECONDS = 60.0

# Each worker of pytest-xdist has ports of its own. `find_port` searches the first of them, and
# test_operations.py uses the rest. The ports of all workers end where those of the console's tests begin.
MAX_WORKERS = 10
PORTS_PER_WORKER = 150
SEARCHED_PORTS = 100


def _first_port() -> int:
    first = int(os.environ.get("ATOLL_TEST_PORT", "27000"))
    worker = os.environ.get("PYTEST_XDIST_WORKER")
    if worker is None:
        return first
    # The tests of Go, Feast and Java use the ports in between.
    return first + 500 + PORTS_PER_WORKER * int(worker.removeprefix("gw"))


FIRST_PORT = _first_port()
_candidate_ports = itertools.cycle(range(FIRST_PORT, FIRST_PORT + SEARCHED_PORTS))

# A node has one port for each of these.
LISTENERS = ["grpc", "http", "peer", "link", "gossip"]


def find_binary() -> str:
    """Returns the path of the server, or skips the test if there is none."""
    binary = os.environ.get("ATOLL_BINARY") or shutil.which("atoll")
    if binary is None:
        reason = "set ATOLL_BINARY to the atoll binary, or put it on the PATH"
        if os.environ.get("CI") == "true":
            pytest.fail(reason)
        pytest.skip(f"skipped: {reason}")
    return str(Path(binary).absolute())


def find_port(count: int = len(LISTENERS)) -> int:
    """Returns the first of some free ports in a row. By default, they are enough for one node.

    The search continues where the last one ended, because a server may not listen on its ports yet.
    """
    row: list[int] = []
    for port in itertools.islice(_candidate_ports, SEARCHED_PORTS + count):
        if port == FIRST_PORT:
            row = []
        row = [*row, port] if _is_free(port) else []
        if len(row) == count:
            return row[0]
    end = FIRST_PORT + SEARCHED_PORTS
    raise RuntimeError(f"no {count} free ports from {FIRST_PORT} to {end}; set ATOLL_TEST_PORT")


def _is_free(port: int) -> bool:
    # Like a server, this ignores the closed connections that linger for a minute.
    with suppress(OSError), socket.create_server(("127.0.0.1", port)):
        return True
    return False


def wait_for(description: str, condition: Callable[[], bool], pause_seconds: float = 0.1) -> None:
    end = time.monotonic() + 2 * START_SECONDS
    while not condition():
        assert time.monotonic() < end, f"gave up waiting for {description}"
        time.sleep(pause_seconds)


def wait_until_ready(process: subprocess.Popen[bytes], port: int) -> None:
    end = time.monotonic() + START_SECONDS
    while time.monotonic() < end and process.poll() is None:
        try:
            urllib.request.urlopen(f"http://127.0.0.1:{port + 1}/readyz", timeout=1).close()
            return
        except urllib.error.HTTPError as error:
            error.close()
        except OSError:
            pass
        time.sleep(0.02)
    raise RuntimeError("the server did not become ready; see its log in the temporary folder")


@contextmanager
def run_server(folder: Path) -> Iterator[str]:
    """Runs the binary in ATOLL_BINARY, or `atoll` on the PATH, and yields its address."""
    with run_server_process(folder) as (address, _):
        yield address


@contextmanager
def run_server_process(folder: Path) -> Iterator[tuple[str, subprocess.Popen[bytes]]]:
    """Like `run_server`, but also yields the process."""
    binary = find_binary()
    port = find_port()
    command = [binary, "serve", "--single", "--port", str(port), "--data-dir", str(folder / "data")]
    with open(folder / "log", "wb") as log:
        process = subprocess.Popen(command, stdout=log, stderr=log)
        try:
            wait_until_ready(process, port)
            yield f"127.0.0.1:{port}", process
        finally:
            process.terminate()
            process.wait(30)


def read_metrics(address: str) -> dict[str, float]:
    """Returns the value of each series of a server, by its name with its labels."""
    host, _, port = address.rpartition(":")
    with urllib.request.urlopen(f"http://{host}:{int(port) + 1}/metrics") as response:
        lines = response.read().decode().splitlines()
    series = (line.rpartition(" ") for line in lines if not line.startswith("#"))
    return {name: float(value) for name, _, value in series}
