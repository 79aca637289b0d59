"""A client of release 0.2.0 gets all columns of a newer service, or an error that says to upgrade."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from server import find_binary
from test_replace import run_atoll
from test_upgrade import use_previous_release

import atoll
from atoll import _messages as messages
from atoll._client.core import DESCRIBE_TRAINING_SET, GET

AUTHOR = {"features": "people:age", "as": "author", "keys": {"id": "people:friend"}}
SERVICES = {
    "calculated": {
        "features": ["people:age"],
        "inputs": ["people:friend"],
        "computed": [{"name": "total", "expression": "people:age + people:friend"}],
    },
    "hidden": {"features": ["people:age"], "inputs": ["people:friend"]},
    "chained": {"features": ["people:friend", AUTHOR]},
    "vector": {"features": ["people:age"], "request": [{"name": "query", "type": "vector<float32, 2>"}]},
}
OLD_CLIENT_SCRIPT = """
import os, sys
import atoll, pytest

assert atoll.__file__.startswith(os.environ["PYTHONPATH"])
with atoll.Client(sys.argv[1], project=sys.argv[2]) as client:
    client.write("people", {"id": [1, 2], "age": [30, 40], "friend": [2, 1]})
    for service, expected in {"calculated": [30, 32], "hidden": [30], "chained": [2, 40]}.items():
        assert client.lookup(service, rows={"id": [1]}, timeout=30).to_numpy().tolist() == [expected]
        with pytest.raises(atoll.InvalidArgument, match="upgrade the client"):
            client._run(client._core.describe_training_set(service, None, 30))
    plan = client.plan(client.definitions().content, prune=True)
    assert not plan.changes and not plan.errors
"""


def define(client: atoll.Client) -> None:
    features = [{"name": name, "type": "int64"} for name in ("age", "friend")]
    spread = {"name": "spread", "aggregate": "stddev", "of": "amount", "window": "1h"}
    events = {"fields": [{"name": "amount", "type": "float64"}]}
    client.apply(
        {
            "entities": [{"name": "person", "keys": [{"name": "id", "type": "int64"}]}],
            "views": [
                {"name": "people", "entity": "person", "features": features},
                {"name": "payments", "entity": "person", "events": events, "features": [spread]},
            ],
            "services": [{"name": name, **settings} for name, settings in SERVICES.items()],
        }
    )


@pytest.fixture(scope="module")
def client(address: str) -> Iterator[atoll.Client]:
    with atoll.Client(address, project="old_clients") as client:
        define(client)
        yield client


def test_requests_of_old_clients_are_refused_for_each_new_setting(client: atoll.Client) -> None:
    core = client._core
    windows = messages.DescribeTrainingSetRequest(project=core.project, features=["payments:*"])
    with pytest.raises(atoll.InvalidArgument, match="upgrade the client"):
        client._run(core.call(DESCRIBE_TRAINING_SET, windows, 30))
    for name in SERVICES:
        training = messages.DescribeTrainingSetRequest(project=core.project, service=name)
        with pytest.raises(atoll.InvalidArgument, match="upgrade the client"):
            client._run(core.call(DESCRIBE_TRAINING_SET, training, 30))
        get = messages.GetRequest(project=core.project, object="service", name=name)
        with pytest.raises(atoll.InvalidArgument, match="upgrade the client"):
            client._run(core.call(GET, get, 30))

    get = messages.GetRequest(project=core.project, object="service", name="calculated", include_streams=True)
    found = client._run(core.call(GET, get, 30))
    assert list(found.columns) == ["people@1:age", "computed:total"]
    assert list(found.inputs) == ["people@1:friend"]
    assert [(column.name, column.type) for column in found.computed] == [("total", "float64")]


@pytest.mark.long
def test_previous_release_gets_all_columns_and_definitions(
    client: atoll.Client, address: str, tmp_path: Path
) -> None:
    with use_previous_release():
        commit = find_binary().rpartition("-")[2]
        assert "upgrade the client" in run_atoll(client, "get", "--service", "chained", "--rows", "id=1")
    command = ["git", "archive", f"{commit}:clients/python/src"]
    archive = subprocess.check_output(command, cwd=Path(__file__).parents[3])
    subprocess.run(["tar", "-x", "-C", tmp_path], input=archive, check=True)
    command = [sys.executable, "-c", OLD_CLIENT_SCRIPT, address, client._core.project]
    subprocess.run(command, env=os.environ | {"PYTHONPATH": str(tmp_path)}, check=True)
