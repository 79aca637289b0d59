"""Tokens that change while a client is in use."""

import asyncio
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import grpc
import pytest

import atoll


class RefusingGateway(grpc.GenericRpcHandler):
    """Refuses each call, with its header `authorization` as the reason."""

    def service(self, handler_call_details: Any) -> Any:
        header = dict(handler_call_details.invocation_metadata).get("authorization", "none")
        return grpc.unary_unary_rpc_method_handler(
            lambda _, context: context.abort(grpc.StatusCode.UNAUTHENTICATED, f"got {header}.")
        )


@pytest.fixture
def gateway(monkeypatch: pytest.MonkeyPatch) -> Iterator[str]:
    monkeypatch.setattr("atoll._rpc.token.REUSE_SECONDS", 0)
    server = grpc.server(ThreadPoolExecutor(1), handlers=[RefusingGateway()])
    port = server.add_insecure_port("127.0.0.1:0")
    server.start()
    yield f"127.0.0.1:{port}"
    server.stop(0).wait()


def expect_token(client: atoll.Client, token: str) -> None:
    with pytest.raises(atoll.Error, match=f"got Bearer {token}\\."):
        client.definitions()


def test_client_follows_a_file_and_keeps_its_token_while_the_file_is_replaced(
    gateway: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    file = tmp_path / "token"
    monkeypatch.setenv("ATOLL_TOKEN_FILE", str(file))
    with pytest.raises(atoll.InvalidArgument, match="cannot read the token"):
        atoll.Client(gateway, project="shop")
    file.write_text("first\n")
    with atoll.Client(gateway, project="shop") as client:
        for text, token in ("first\n", "first"), ("", "first"), ("second", "second"):
            file.write_text(text)
            expect_token(client, token)
    with atoll.Client(gateway, project="shop", token="argument") as client:
        expect_token(client, "argument")
    monkeypatch.setenv("ATOLL_TOKEN", "variable")
    with pytest.raises(atoll.InvalidArgument, match="not both"):
        atoll.Client(gateway, project="shop")


def test_both_clients_ask_a_function(gateway: str) -> None:
    tokens = iter(["first", "second", "third"])
    with atoll.Client(gateway, project="shop", token=lambda: next(tokens)) as client:
        expect_token(client, "first")
        expect_token(client, "second")

    async def call() -> None:
        async with atoll.AsyncClient(gateway, project="shop", token=lambda: next(tokens)) as client:
            await client.definitions()

    with pytest.raises(atoll.Error, match="got Bearer third"):
        asyncio.run(call())
