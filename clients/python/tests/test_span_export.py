"""A gateway's spans reach a real OpenTelemetry Collector, within the trace of the caller."""

from __future__ import annotations

import json
import subprocess
import threading
import urllib.error
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from typing import Any

import pytest
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.sampling import ALWAYS_OFF
from server import find_port, read_metrics, run_server, wait_for

import atoll

pytestmark = pytest.mark.slow

SCRIPT = Path(__file__).parents[3] / "deploy" / "dev" / "collector.sh"
LOOKUP: dict[str, Any] = {"features": ["profile:level"], "rows": {"user_id": [1, 2]}, "timeout": 60}

Span = dict[str, Any]


@contextmanager
def run_collector(folder: Path) -> Iterator[tuple[str, list[Span], subprocess.Popen[bytes]]]:
    """Yields the collector's URL, the spans that it has decoded and passed on, and its process."""
    spans: list[Span] = []

    class Sink(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            body = json.loads(self.rfile.read(int(self.headers["content-length"])))
            for resource in body["resourceSpans"]:
                for scope in resource["scopeSpans"]:
                    spans.extend(span | {"resource": resource["resource"]} for span in scope["spans"])
            self.send_response(200)
            self.end_headers()

    subprocess.run([SCRIPT, "install"], check=True)
    address = f"127.0.0.1:{find_port()}"
    with HTTPServer(("127.0.0.1", 0), Sink) as sink, (folder / "collector.log").open("wb") as log:
        threading.Thread(target=sink.serve_forever, daemon=True).start()
        exporter = {
            "endpoint": f"http://127.0.0.1:{sink.server_port}",
            "encoding": "json",
            "compression": "none",
        }
        config = {
            "receivers": {"otlp": {"protocols": {"http": {"endpoint": address}}}},
            "exporters": {"otlp_http": exporter},
            "service": {
                "pipelines": {"traces": {"receivers": ["otlp"], "exporters": ["otlp_http"]}},
                "telemetry": {"metrics": {"level": "none"}},
            },
        }
        (folder / "collector.yaml").write_text(json.dumps(config))
        with subprocess.Popen([SCRIPT, "start", folder / "collector.yaml"], stderr=log) as process:
            try:
                wait_for("the collector", lambda: "is ready" in (folder / "collector.log").read_text())
                yield f"http://{address}", spans, process
            finally:
                process.kill()
                sink.shutdown()


def read_attributes(item: Span) -> dict[str, str]:
    return {pair["key"]: next(iter(pair["value"].values())) for pair in item.get("attributes", [])}


def test_steps_of_sampled_calls_are_spans_of_the_callers_trace(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with run_collector(tmp_path) as (url, spans, collector):
        monkeypatch.setenv("ATOLL_TRACING__ENDPOINT", url)
        monkeypatch.setenv("ATOLL_TRACING__SAMPLE", "10%")
        with run_server(tmp_path) as address, atoll.Client(address, project="lab") as client:
            client.apply(Path(__file__).parent / "definitions")
            for _ in range(100):
                client.lookup(**LOOKUP)
            with TracerProvider(ALWAYS_OFF).get_tracer("test").start_as_current_span("unsampled"):
                for _ in range(100):
                    client.lookup(**LOOKUP)
            with TracerProvider().get_tracer("test").start_as_current_span("rank") as parent:
                client.write("profile", {"user_id": 1, "level": 3})
                client.lookup(**LOOKUP)
                with pytest.raises(atoll.NotFound):
                    client.lookup("no_service")
            wait_for("the last call's span", lambda: any(span["status"].get("code") for span in spans))

            def list_children(span_id: str | None) -> list[Span]:
                return [span for span in spans if (span.get("parentSpanId") or None) == span_id]

            assert 8 <= len(list_children(None)) <= 12
            context = parent.get_span_context()
            write, lookup, failed = calls = list_children(f"{context.span_id:016x}")
            assert len({span["traceId"] for span in spans}) == len(list_children(None)) + 1
            steps = {call["spanId"]: list_children(call["spanId"]) for call in calls}
            assert [[span["name"] for span in [call, *steps[call["spanId"]]]] for call in calls] == [
                ["atoll.write", "admit", "parse", "replicate"],
                ["atoll.lookup", "admit", "plan", "fetch", "assemble"],
                ["atoll.lookup", "admit"],
            ]
            for call in calls:
                own = steps[call["spanId"]]
                assert {span["traceId"] for span in [call, *own]} == {f"{context.trace_id:032x}"}
                times = [span[edge] for span in own for edge in ("startTimeUnixNano", "endTimeUnixNano")]
                times = list(map(int, [call["startTimeUnixNano"], *times, call["endTimeUnixNano"]]))
                assert times == sorted(times)
            assert read_attributes(write)["atoll.rows"] == "1"
            assert read_attributes(lookup) == {"atoll.project": "lab", "atoll.service": "", "atoll.rows": "2"}
            assert read_attributes(failed) == {"error.type": "UNKNOWN_SERVICE"}
            assert read_attributes(lookup["resource"])["service.name"] == "atoll"

            assert read_metrics(address)["atoll_traces_dropped_total"] == 0
            collector.kill()
            for _ in range(30):
                client.lookup(**LOOKUP)
            wait_for("dropped spans", lambda: read_metrics(address)["atoll_traces_dropped_total"] > 0)
            wait_for("a line in the log", lambda: "spans were dropped" in (tmp_path / "log").read_text())


def test_invalid_http_call_has_a_span(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with run_collector(tmp_path) as (url, spans, _):
        monkeypatch.setenv("ATOLL_TRACING__ENDPOINT", url)
        monkeypatch.setenv("ATOLL_TRACING__SAMPLE", "100%")
        with run_server(tmp_path) as address:
            host, port = address.split(":")
            body = json.dumps({"project": "no_project", "service": "feed"}).encode()
            with pytest.raises(urllib.error.HTTPError) as refusal:
                urllib.request.urlopen(f"http://{host}:{int(port) + 1}/v1/lookup", body, timeout=60)
            refusal.value.close()
            wait_for("the call's span", lambda: len(spans) > 0)
            assert read_attributes(spans[0]) == {"error.type": "UNKNOWN_PROJECT"}
