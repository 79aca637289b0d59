"""A server with the definitions of the tests, and a client for it."""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest
from server import MAX_WORKERS, run_server
from shop import Shop

import atoll

DEFINITIONS = Path(__file__).parent / "definitions"

# These files start first, so that a run does not end with one busy worker.
LONGEST_FILES = [
    "test_documentation.py",
    "test_erasure.py",
    "test_logged_features.py",
    "test_restored_history.py",
    "test_stream_history.py",
    "test_object_store_change.py",
    "test_regions.py",
    "test_operations.py",
    "test_drift.py",
    "test_history_faults.py",
    "test_point_in_time.py",
    "test_stream_faults.py",
    "test_spark.py",
    "test_sync_postgres.py",
]


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    ranks = {name: rank for rank, name in enumerate(LONGEST_FILES)}
    items.sort(key=lambda item: ranks.get(item.path.name, len(ranks)))


def pytest_xdist_auto_num_workers(config: pytest.Config) -> int:
    """The quick tests mostly wait, so a core can serve two workers. A single file needs no worker."""
    workers_per_core = 2 if "not slow" in config.option.markexpr else 1
    workers = min(workers_per_core * (os.cpu_count() or 1), MAX_WORKERS)
    if any(Path(argument).is_dir() for argument in config.args):
        return workers
    files = {argument.partition("::")[0] for argument in config.args}
    return min(workers, len(files)) if len(files) > 1 else 0


@pytest.fixture(scope="module")
def address(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """A server with the definitions of the tests. Each file has its own, so files can run in any order."""
    folder = tmp_path_factory.mktemp("server")
    with run_server(folder) as address:
        with atoll.Client(address, project="lab") as client:
            client.apply(DEFINITIONS)
        yield address
    shutil.rmtree(folder / "data")


@pytest.fixture
def client(address: str) -> Iterator[atoll.Client]:
    with atoll.Client(address, project="lab") as client:
        yield client


@pytest.fixture
def store(address: str, tmp_path: Path) -> Iterator[Shop]:
    shop = Shop(address, tmp_path)
    with shop:
        yield shop
