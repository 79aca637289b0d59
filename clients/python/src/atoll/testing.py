"""A pytest plugin that gives each test an empty project on a real server.

pytest finds it once the package is installed. `docs/how-to/ship-to-production.md` has an example.
"""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from ._client.local import LocalServer
from ._client.sync_client import Client
from ._rpc.connection import CREDENTIAL_VARIABLES
from .errors import Error


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addini("atoll_project", "the name of the project of the fixture atoll_client", default="test")


@pytest.fixture(scope="session")
def atoll_address() -> Iterator[str]:
    """Starts a server for the test session, and returns its gRPC address. HTTP uses the next port."""
    try:
        server = LocalServer()
    except Error as error:
        raise pytest.fail.Exception(error.message, pytrace=False) from None
    yield server.address
    server.stop()


@pytest.fixture
def atoll_client(
    atoll_address: str, pytestconfig: pytest.Config, monkeypatch: pytest.MonkeyPatch
) -> Iterator[Client]:
    """Returns a client for an empty project on the test server.

    The fixture also sets `ATOLL_GATEWAY`, so clients that your code creates without an address connect to the
    same server.
    """
    monkeypatch.setenv("ATOLL_GATEWAY", atoll_address)
    for name in CREDENTIAL_VARIABLES:
        monkeypatch.delenv(name, raising=False)
    with Client(atoll_address, project=pytestconfig.getini("atoll_project")) as client:
        client.apply({}, prune=True, break_readers=True)
        yield client
