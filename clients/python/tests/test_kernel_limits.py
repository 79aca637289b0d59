"""The kernel with little memory, with damaged input, and when it is interrupted."""

from __future__ import annotations

import json
import multiprocessing
import random
import signal
import threading
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import numpy as np
import pyarrow as pa
import pytest

import atoll
from atoll._scans.source import Source
from atoll._training.kernel import check_version

# The stream is younger than the windows.
pytestmark = pytest.mark.filterwarnings("ignore::atoll.HistoryWarning")

KEYS = [{"name": "id", "type": "int64"}]
DEFINITIONS = {
    "entities": [{"name": "user", "keys": KEYS}],
    "streams": [{"name": "payments", "fields": [*KEYS, {"name": "cents", "type": "int64"}]}],
    "views": [
        {
            "name": "spend",
            "entity": "user",
            "stream": "payments",
            "features": [
                {"name": "total", "aggregate": "sum", "of": "cents", "window": "30d"},
                {"name": "latest", "aggregate": "last_n", "n": 2, "of": "cents", "window": "30d"},
                {"name": "median", "aggregate": "percentile", "of": "cents", "p": 0.5, "window": "30d"},
            ],
        }
    ],
    "services": [
        {
            "name": "fraud",
            "features": ["spend:*"],
            "computed": [{"name": "share", "expression": "spend:median / (spend:total + 1)"}],
        }
    ],
}
START = datetime.now(UTC) - timedelta(days=2)


def new_payments(count: int) -> pa.Table:
    """Every second payment belongs to user 0."""
    numbers = np.arange(count)
    times = pa.array(int(START.timestamp() * 1e6) + 10 * numbers, pa.timestamp("us", "UTC"))
    return pa.table({"id": numbers % 2 * (1 + numbers % 97), "cents": numbers % 13, "at": times})


def load(client: atoll.Client, payments: pa.Table) -> None:
    client.apply(DEFINITIONS)
    client.load("payments", payments, event_time="at", timeout=120)
    client.wait_for_builds("payments", progress=False)


def train(client: atoll.Client, payments: pa.Table, **options: Any) -> atoll.TrainingSet:
    """Each example is just after a payment."""
    times = pa.array(payments["at"].cast("int64").to_numpy() + 1, pa.timestamp("us", "UTC"))
    service = None if "manifest" in options else "fraud"
    return client.training_set(pa.table({"id": payments["id"], "at": times}), service, time="at", **options)


@pytest.fixture(scope="module")
def client(address: str) -> Iterator[atoll.Client]:
    with atoll.Client(address, project="small") as client:
        load(client, new_payments(50))
        yield client


@pytest.mark.slow
def test_key_with_half_of_all_events_is_right_with_the_smallest_memory_limit(address: str) -> None:
    payments = new_payments(600_000)
    with atoll.Client(address, project="hot") as client:
        load(client, payments)
        totals = train(client, payments, memory_limit="1MB").to_arrow()["spend:total"].to_numpy()
    ids, cents = payments["id"].to_numpy(), payments["cents"].to_numpy()
    for user in np.unique(ids):
        np.testing.assert_array_equal(totals[ids == user], cents[ids == user].cumsum())


def test_interrupt_ends_all_threads(client: atoll.Client, monkeypatch: pytest.MonkeyPatch) -> None:
    read_file = Source.read_file
    main_thread = threading.main_thread()
    ended_by_itself = threading.Event()

    def interrupt_and_go_on(source: Source, *arguments: Any) -> Iterator[pa.RecordBatch]:
        batches = list(read_file(source, *arguments))
        yield from batches
        if threading.current_thread() is not main_thread and batches:
            signal.pthread_kill(main_thread.ident, signal.SIGINT)
            while not ended_by_itself.wait(0.01):
                yield batches[0].slice(0, 0)

    # A process that was started in the background ignores this signal.
    handler = signal.signal(signal.SIGINT, signal.default_int_handler)
    give_up = threading.Timer(120, ended_by_itself.set)
    give_up.start()
    try:
        with monkeypatch.context() as patches, pytest.raises(KeyboardInterrupt):
            patches.setattr(Source, "read_file", interrupt_and_go_on)
            train(client, new_payments(50), memory_limit="1MB")
    finally:
        give_up.cancel()
        signal.signal(signal.SIGINT, handler)
    assert not ended_by_itself.is_set()
    for thread in threading.enumerate():
        if thread.name.startswith("atoll-training"):
            thread.join(60)
            assert not thread.is_alive()
    assert len(train(client, new_payments(50)).to_arrow()) == 50


def test_damaged_file_raises_an_error(address: str) -> None:
    payments = new_payments(50)
    with atoll.Client(address, project="damaged") as client:
        load(client, payments)
        for file in map(Path, client.history("spend").file_uris()):
            content = file.read_bytes()
            footer = len(content) - 8 - int.from_bytes(content[-8:-4], "little")
            file.write_bytes(content[:4] + bytes(footer - 4) + content[footer:])
        with pytest.raises(atoll.Error, match=r"the file .*\.parquet"):
            train(client, payments)


def list_places(document: Any) -> Iterator[tuple[Any, Any]]:
    """Yields each container of a JSON document, with each of its keys."""
    for key, value in document.items() if isinstance(document, dict) else enumerate(document):
        yield document, key
        if isinstance(value, dict | list):
            yield from list_places(value)


def test_damaged_plan_of_a_manifest_gives_a_result_or_an_error_of_the_client(client: atoll.Client) -> None:
    payments = new_payments(50)
    text = json.dumps(train(client, payments).manifest)
    draw = random.Random(1)
    refused = 0
    for _ in range(60):
        manifest = json.loads(text)
        container, key = draw.choice(list(list_places(manifest["plan"])))
        container[key] = draw.choice([0, -1, 99, "", "other", [], None])
        try:
            assert len(train(client, payments, manifest=manifest).to_arrow()) == 50
        except atoll.Error:
            refused += 1
    assert 10 < refused < 60


def test_executor_of_another_version_is_refused() -> None:
    with pytest.raises(atoll.Error, match=r"the driver has version 0\.0\.1"):
        check_version("0.0.1")


def test_huge_memory_limit_is_no_limit(client: atoll.Client) -> None:
    assert len(train(client, new_payments(50), memory_limit=f"{10**20}TB").to_arrow()) == 50


@pytest.mark.filterwarnings("ignore:This process .* is multi-threaded")
def test_fork_of_a_process_that_has_trained_gets_an_ordinary_error(client: atoll.Client) -> None:
    def train_again() -> None:
        with pytest.raises(atoll.Error, match="spawn"):
            train(client, new_payments(50))

    train(client, new_payments(50))
    child = multiprocessing.get_context("fork").Process(target=train_again, daemon=True)
    child.start()
    child.join(120)
    assert child.exitcode == 0


def test_missing_temporary_folder_is_named_as_the_cause(
    client: atoll.Client, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path / "removed"))
    with pytest.raises(atoll.Error, match="TMPDIR"):
        train(client, new_payments(50))


def test_label_of_another_length_is_named_as_the_cause(client: atoll.Client) -> None:
    training = client.training_set({"id": [1], "at": [START], "label": [0, 1]}, "fraud", time="at")
    with pytest.raises(atoll.InvalidArgument, match="different lengths"):
        training.to_arrow()
