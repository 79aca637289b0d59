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


def test_token_is_not_sent_without_tls_because_one_address_lacks_its_scheme() -> None:
    with pytest.raises(atoll.InvalidArgument, match="write https://b:6570"):
        atoll.Client("https://a:6570,b:6570", project="lab", token="secret")
