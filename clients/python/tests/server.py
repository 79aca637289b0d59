"""Starts a server for the tests of the Python packages."""

from __future__ import annotations

import os
import shutil
import socket
import subprocess
import time
import urllib.error
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

# A debug build on a busy machine needs a while.
START_SECONDS = 60.0

# The tests use 100 ports from this one on.
FIRST_PORT = int(os.environ.get("ATOLL_TEST_PORT", "27000"))


def find_binary() -> str:
    """Returns the path of the server, or skips the test if there is none."""
    binary = os.environ.get("ATOLL_BINARY") or shutil.which("atoll")
    if binary is None:
        reason = "set ATOLL_BINARY to the atoll binary, or put it on the PATH"
        if os.environ.get("CI") == "true":
            pytest.fail(reason)
        pytest.skip(f"skipped: {reason}")
    return str(Path(binary).absolute())


def find_port() -> int:
    """Returns a port that is free together with the following one, which HTTP uses."""
    for port in range(FIRST_PORT, FIRST_PORT + 100, 2):
        with socket.socket() as grpc_socket, socket.socket() as http_socket:
            try:
                grpc_socket.bind(("127.0.0.1", port))
                http_socket.bind(("127.0.0.1", port + 1))
            except OSError:
                continue
            return port
    raise RuntimeError(f"no two free ports from {FIRST_PORT} to {FIRST_PORT + 100}; set ATOLL_TEST_PORT")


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
        time.sleep(0.1)
    raise RuntimeError("the server did not become ready; see its log in the temporary folder")


@contextmanager
def run_server(folder: Path) -> Iterator[str]:
    """Runs the binary in ATOLL_BINARY, or `atoll` on the PATH, and yields its address."""
    binary = find_binary()
    port = find_port()
    command = [binary, "serve", "--single", "--port", str(port), "--data-dir", str(folder / "data")]
    with open(folder / "log", "wb") as log:
        process = subprocess.Popen(command, stdout=log, stderr=log)
        try:
            wait_until_ready(process, port)
            yield f"127.0.0.1:{port}"
        finally:
            process.terminate()
            process.wait(30)
