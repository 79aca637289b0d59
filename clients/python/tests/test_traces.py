"""The gateway learns the OpenTelemetry span in which a client calls it."""

from __future__ import annotations

import asyncio
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from opentelemetry.sdk.trace import TracerProvider
from server import run_server, wait_for

import atoll

LOOKUP: dict[str, Any] = {"features": ["profile:level"], "shared": {"user_id": 1}, "timeout": 60}


def test_gateway_logs_the_current_span_of_both_clients(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("ATOLL_LOG__SLOW_LOOKUP", "1us")
    tracer = TracerProvider().get_tracer("test")

    def wait_for_line(text: str, look_up: Callable[[], object]) -> None:
        # The gateway logs only a few lookups in each second, so this repeats the lookup.
        wait_for(text, lambda: look_up() is not None and text in (tmp_path / "log").read_text())

    with run_server(tmp_path) as address, atoll.Client(address, project="lab") as client:

        async def look_up_async() -> atoll.LookupResult:
            async with atoll.AsyncClient(address, project="lab") as async_client:
                return await async_client.lookup(**LOOKUP)

        client.apply(Path(__file__).parent / "definitions")
        wait_for_line('trace="none"', lambda: client.lookup(**LOOKUP))
        for look_up in lambda: client.lookup(**LOOKUP), lambda: asyncio.run(look_up_async()):
            with tracer.start_as_current_span("rank") as span:
                context = span.get_span_context()
                wait_for_line(f"00-{context.trace_id:032x}-{context.span_id:016x}-", look_up)


def test_client_does_not_import_opentelemetry(address: str) -> None:
    program = f"import atoll, sys; atoll.Client({address!r}, project='lab').lookup(**{LOOKUP!r})"
    subprocess.run(
        [sys.executable, "-c", f"{program}; assert 'opentelemetry' not in sys.modules"], check=True
    )
