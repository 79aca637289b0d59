"""Clients of a gateway that requires mutual TLS."""

from __future__ import annotations

import asyncio
import pickle
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from secure_server import run_mutual_tls_server

import atoll
from atoll import _messages as messages
from atoll._admin.command import run_command
from atoll._admin.operations import LIST
from atoll._client.base import _HistoryGateway

DEFINITIONS = Path(__file__).parent / "definitions"
LOOKUP: dict[str, Any] = {"features": ["profile:level"], "shared": {"user_id": 1}, "timeout": 60}
EXPECTED = {"profile:level": [7]}


@pytest.fixture(scope="module")
def connection(tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, Any]]:
    with run_mutual_tls_server(tmp_path_factory.mktemp("mutual-tls")) as arguments:
        with atoll.Client(project="lab", **arguments) as client:
            client.apply(DEFINITIONS, timeout=60)
            client.write("profile", [{"user_id": 1, "level": 7}], timeout=60)
        yield arguments | {"project": "lab"}


def without_certificate(connection: dict[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in connection.items() if not name.startswith("client_")}


def test_gateway_answers_only_once_the_variables_name_a_certificate(
    connection: dict[str, Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    with atoll.Client(**without_certificate(connection)) as client:
        with pytest.raises((atoll.Unavailable, atoll.DeadlineExceeded)):
            client.lookup(features=["profile:level"], shared={"user_id": 1}, timeout=1)
    monkeypatch.setenv("ATOLL_CLIENT_CERTIFICATE_FILE", connection["client_certificate_file"])
    monkeypatch.setenv("ATOLL_CLIENT_KEY_FILE", connection["client_key_file"])
    with atoll.Client(**without_certificate(connection)) as client:
        assert client.lookup(**LOOKUP).to_dict() == EXPECTED


def test_async_client_presents_its_certificate(connection: dict[str, Any]) -> None:
    async def look_up() -> atoll.LookupResult:
        async with atoll.AsyncClient(**connection) as client:
            return await client.lookup(**LOOKUP)

    assert asyncio.run(look_up()).to_dict() == EXPECTED


def test_certificate_reaches_the_atoll_command_and_executors(connection: dict[str, Any]) -> None:
    with atoll.Client(**connection) as client:
        assert run_command(client._config, None, ["token", "list"], 60)
        connect = pickle.dumps(_HistoryGateway(client, 60).for_executors())
    with closing(pickle.loads(connect)()) as executor:
        assert executor.call(LIST, messages.ListRequest(project=executor.project)).objects


def test_mistakes_in_the_files_are_named(connection: dict[str, Any]) -> None:
    for change, advice in [
        ({"client_key_file": None}, "set client_key_file or ATOLL_CLIENT_KEY_FILE too"),
        ({"client_certificate_file": None}, "set client_certificate_file or"),
        ({"client_key_file": "absent.key"}, "there is no file absent.key"),
        ({"client_key_file": connection["client_certificate_file"]}, "contains no usable private key"),
        ({"client_certificate_file": connection["client_key_file"]}, "contains no certificate"),
    ]:
        with pytest.raises(atoll.InvalidArgument, match=advice):
            atoll.Client(**connection | change)
