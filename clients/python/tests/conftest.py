"""A server with the definitions of the tests, and a client for it."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest
from server import run_server
from shop import Shop

import atoll

DEFINITIONS = Path(__file__).parent / "definitions"


@pytest.fixture(scope="session")
def address(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """The address of a server with the definitions of the tests."""
    with run_server(tmp_path_factory.mktemp("server")) as address:
        with atoll.Client(address, project="lab") as client:
            client.apply(DEFINITIONS)
        yield address


@pytest.fixture
def client(address: str) -> Iterator[atoll.Client]:
    with atoll.Client(address, project="lab") as client:
        yield client


@pytest.fixture
def store(address: str, tmp_path: Path) -> Iterator[Shop]:
    shop = Shop(address, tmp_path)
    with shop:
        yield shop
