"""One call's trouble must not fail the other calls on the same connection."""

from __future__ import annotations

import signal
from pathlib import Path

import grpc
import pytest
from server import run_server_process

import atoll


def test_calls_that_timed_out_during_a_stall_do_not_close_the_connection(tmp_path: Path) -> None:
    # Atoll's client would hide a closed connection by repeating the call.
    options = [("grpc.enable_retries", 0)]
    with (
        run_server_process(tmp_path) as (address, process),
        grpc.insecure_channel(address, options) as channel,
    ):
        check_health = channel.unary_unary("/grpc.health.v1.Health/Check")
        healthy = check_health(b"", timeout=60)
        process.send_signal(signal.SIGSTOP)
        try:
            impatient = [check_health.future(b"", timeout=0.5) for _ in range(60)]
            assert grpc.StatusCode.DEADLINE_EXCEEDED in {call.code() for call in impatient}
            patient = check_health.future(b"", timeout=60)
        finally:
            process.send_signal(signal.SIGCONT)
        assert patient.result() == healthy


def test_error_about_a_very_long_name_keeps_its_reason(client: atoll.Client) -> None:
    with pytest.raises(atoll.NotFound) as caught:
        client.lookup("profile:level, " * 1_000, shared={"user_id": 1})
    assert caught.value.reason == "UNKNOWN_SERVICE"


def test_token_leaves_the_machine_without_tls_only_if_the_address_says_so() -> None:
    # A client opens no connection before its first call.
    for address in ["b.test:1", "https://a.test:1,b.test:1", "192.0.2.1:1", "localhost.test:1"]:
        atoll.Client(address, project="lab").close()
        for client_class in (atoll.Client, atoll.AsyncClient):
            with pytest.raises(atoll.InvalidArgument, match=f"write https://{address.split(',')[-1]}"):
                client_class(address, project="lab", token="secret")
    for address in ["https://b.test:1", "http://b.test:1", "localhost:1", "127.0.0.2:1", "[::1]:1"]:
        atoll.Client(address, project="lab", token="secret").close()
