"""A pytest plugin that gives each test an empty project on a real server.

pytest finds it once the package is installed. `docs/how-to/test-a-model-server.md` has an example.
"""

from __future__ import annotations

import json
import os
import shutil
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

from ._client import Client

START_SECONDS = 60.0


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addini("atoll_project", "the name of the project of the fixture atoll_client", default="test")


@pytest.fixture(scope="session")
def atoll_address(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """The gRPC address of a server that runs until the tests end. HTTP has the next port."""
    binary = shutil.which(os.environ.get("ATOLL_BINARY", "atoll"))
    if binary is None:
        pytest.fail("put the program atoll on the PATH, or set ATOLL_BINARY to its path", pytrace=False)
    folder = tmp_path_factory.mktemp("atoll")
    command = [binary, "serve", "--single", "--port", "0", "--data-dir", folder / "data"]
    # Settings of a real cluster must not reach this server.
    variables = {name: value for name, value in os.environ.items() if not name.startswith("ATOLL_")}
    with (
        open(folder / "log", "wb") as log,
        subprocess.Popen(command, stdout=subprocess.PIPE, stderr=log, env=variables) as server,
        ThreadPoolExecutor(1) as reader,
    ):
        try:
            assert server.stdout is not None
            ports = reader.submit(server.stdout.readline).result(START_SECONDS)
            if not ports:
                pytest.fail(f"the server did not start:\n{(folder / 'log').read_text()}", pytrace=False)
            yield json.loads(ports)["grpc"]
        finally:
            server.kill()
    shutil.rmtree(folder / "data")


@pytest.fixture
def atoll_client(
    atoll_address: str, pytestconfig: pytest.Config, monkeypatch: pytest.MonkeyPatch
) -> Iterator[Client]:
    """A client of an empty project. Clients that the test creates without an address call the same server."""
    monkeypatch.setenv("ATOLL_GATEWAY", atoll_address)
    for name in "ATOLL_TOKEN", "ATOLL_TOKEN_FILE", "ATOLL_CA_FILE":
        monkeypatch.delenv(name, raising=False)
    with Client(atoll_address, project=pytestconfig.getini("atoll_project")) as client:
        client.apply({}, prune=True, break_readers=True)
        yield client
