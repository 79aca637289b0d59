"""Typical mistakes. Each one raises an exception that names the argument and says what to do."""

import pickle
import sys
from collections.abc import Callable
from datetime import timedelta
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd
import pytest

import atoll

Action = Callable[[atoll.Client], Any]

ROWS = {"code": ["a"]}
USER = {"user_id": 1}
ROW = {"user_id": [1], "orders": [1]}


def look_up(client: atoll.Client) -> atoll.LookupResult:
    return client.lookup(features=["profile:orders"], shared=USER, timeout=10)


MISTAKES: dict[str, tuple[type[atoll.Error], str, Action]] = {
    "misspelled service": (
        atoll.NotFound,
        "ranking_v1",
        lambda c: c.lookup("rankin_v1", shared=USER, rows=ROWS),
    ),
    "misspelled feature": (
        atoll.NotFound,
        "orders",
        lambda c: c.lookup(features=["profile:order"], shared=USER),
    ),
    "unknown view": (atoll.NotFound, "profile", lambda c: c.write("profil", {"user_id": 1})),
    "no service": (atoll.InvalidArgument, r"features=\[", lambda c: c.lookup(shared=USER)),
    "no keys": (atoll.InvalidArgument, "shared or rows", lambda c: c.lookup("ranking_v1")),
    "key missing": (atoll.InvalidArgument, "user_id", lambda c: c.lookup("ranking_v1", rows=ROWS)),
    "features as text": (
        atoll.InvalidArgument,
        r'features=\["profile',
        lambda c: c.lookup(features="profile:a", shared=USER),
    ),
    "one value as rows": (
        atoll.InvalidArgument,
        r"rows\['code'\]",
        lambda c: c.lookup("ranking_v1", rows={"code": "a"}),
    ),
    "list as shared": (
        atoll.InvalidArgument,
        "rows=",
        lambda c: c.lookup("ranking_v1", shared={"user_id": [1, 2]}),
    ),
    "shared without name": (
        atoll.InvalidArgument,
        "shared is 17850 .* give a dict",
        lambda c: c.lookup("ranking_v1", shared=17850, rows=ROWS),  # type: ignore[arg-type]
    ),
    "service as list": (
        atoll.InvalidArgument,
        r"service is .* features=\[",
        lambda c: c.lookup(["profile:orders"], shared=USER),  # type: ignore[arg-type]
    ),
    "set as rows": (
        atoll.InvalidArgument,
        r"rows\['code'\] is .* give a list",
        lambda c: c.lookup("ranking_v1", shared=USER, rows={"code": {"a", "b"}}),
    ),
    "matrix as rows": (
        atoll.InvalidArgument,
        "2 dimensions",
        lambda c: c.lookup("ranking_v1", shared=USER, rows={"code": np.array([["a"], ["b"]])}),
    ),
    "token as text": (
        atoll.InvalidArgument,
        "`consistency_token` of an earlier result",
        lambda c: c.lookup("ranking_v1", shared=USER, consistency_token="AQ=="),  # type: ignore[arg-type]
    ),
    "unequal lengths": (
        atoll.InvalidArgument,
        "x has 2",
        lambda c: c.lookup("ranking_v1", rows={"code": ["a"], "x": [1, 2]}),
    ),
    "text for an integer key": (
        atoll.InvalidArgument,
        "user_id",
        lambda c: c.lookup("ranking_v1", shared={"user_id": "1"}, rows=ROWS),
    ),
    "fraction as key": (
        atoll.InvalidArgument,
        "1.5",
        lambda c: c.lookup("ranking_v1", shared={"user_id": 1.5}, rows=ROWS),
    ),
    "missing key value": (
        atoll.InvalidArgument,
        "row 1",
        lambda c: c.lookup("ranking_v1", shared=USER, rows=[{"code": "a"}, {}]),
    ),
    "wrong duration": (
        atoll.InvalidArgument,
        "5s",
        lambda c: c.lookup("ranking_v1", shared=USER, max_staleness="5 days"),
    ),
    "wrong on_stale": (
        atoll.InvalidArgument,
        "serve",
        lambda c: c.lookup("ranking_v1", shared=USER, on_stale="x"),  # type: ignore[arg-type]
    ),
    "missing key column": (
        atoll.InvalidArgument,
        "user_id",
        lambda c: c.write("profile", pd.DataFrame({"orders": [1]})),
    ),
    "unknown column": (
        atoll.InvalidArgument,
        "orders",
        lambda c: c.write("profile", {"user_id": [1], "order": [1]}),
    ),
    "duplicate column": (
        atoll.InvalidArgument,
        "two columns",
        lambda c: c.write("profile", pd.DataFrame([[1, 2, 3]], columns=["user_id", "orders", "orders"])),
    ),
    "text for a number": (
        atoll.InvalidArgument,
        "row 1 is 'x'",
        lambda c: c.write("profile", {"user_id": [1, 2], "orders": [1, "x"]}),
    ),
    "number for text": (
        atoll.InvalidArgument,
        r"astype\(str\)",
        lambda c: c.write("profile", {"user_id": [1], "country": [1]}),
    ),
    "fraction for an integer": (
        atoll.InvalidArgument,
        "Int64",
        lambda c: c.write("profile", {"user_id": [1], "orders": [1.5]}),
    ),
    "integer that lost digits": (
        atoll.InvalidArgument,
        "exact",
        lambda c: c.write("profile", {"user_id": [1], "orders": [2.0**60]}),
    ),
    "too large for int32": (
        atoll.InvalidArgument,
        "2147483647",
        lambda c: c.write("profile", {"user_id": [1], "level": [2**31]}),
    ),
    "beyond 64 bits": (
        atoll.InvalidArgument,
        "orders",
        lambda c: c.write("profile", {"user_id": [1], "orders": [2**70]}),
    ),
    "vector of the wrong size": (
        atoll.InvalidArgument,
        "3 elements",
        lambda c: c.write("profile", {"user_id": 1, "embedding": [1, 2, 3]}),
    ),
    "missing event time column": (
        atoll.InvalidArgument,
        "'ts'",
        lambda c: c.write("profile", {"user_id": 1, "orders": 1}, event_time="ts"),
    ),
    "number as event time": (
        atoll.InvalidArgument,
        "event_time is 5 .* a column, or a datetime",
        lambda c: c.write("profile", {"user_id": 1, "orders": 1}, event_time=5),  # type: ignore[arg-type]
    ),
    "array as table": (atoll.InvalidArgument, "DataFrame", lambda c: c.write("profile", np.zeros((2, 2)))),
    "no such folder": (atoll.InvalidArgument, "no file", lambda c: c.apply("definition/")),
    "unknown column of a result": (
        atoll.NotFound,
        "profile:orders",
        lambda c: c.lookup(features=["profile:orders"], shared=USER)["orders"],
    ),
    "view and data swapped": (
        atoll.InvalidArgument,
        "name of a view first",
        lambda c: c.write(pd.DataFrame(ROW), "profile"),  # type: ignore[arg-type]
    ),
    "key as index": (
        atoll.InvalidArgument,
        "reset_index",
        lambda c: c.write("profile", pd.DataFrame(ROW).set_index("user_id")),
    ),
    "empty text as table": (
        atoll.InvalidArgument,
        "DataFrame",
        lambda c: c.write("profile", ""),
    ),
    "frame as column": (
        atoll.InvalidArgument,
        "give one column",
        lambda c: c.lookup("ranking_v1", shared=USER, rows={"code": pd.DataFrame(ROWS)}),
    ),
    "number as column name": (
        atoll.InvalidArgument,
        "must be strings",
        lambda c: c.lookup("ranking_v1", shared=USER, rows=[{1: "a"}]),
    ),
    "generator as features": (
        atoll.InvalidArgument,
        "give a list",
        lambda c: c.lookup(features=iter(["profile:orders"]), shared=USER),  # type: ignore[arg-type]
    ),
    "timeout of zero": (
        atoll.InvalidArgument,
        "more than 0",
        lambda c: c.status(timeout=0),
    ),
    "negative staleness": (
        atoll.InvalidArgument,
        "max_staleness",
        lambda c: c.lookup("ranking_v1", shared=USER, max_staleness=timedelta(seconds=-1)),
    ),
    "infinite staleness": (
        atoll.InvalidArgument,
        "max_staleness",
        lambda c: c.lookup("ranking_v1", shared=USER, max_staleness=float("inf")),
    ),
    "too large for float32": (
        atoll.InvalidArgument,
        "scale the values",
        lambda c: c.write("profile", {"user_id": 1, "ratio": 1e300}),
    ),
    "too large for float16": (
        atoll.InvalidArgument,
        "scale the values",
        lambda c: c.write("profile", {"user_id": 1, "half": [1, 70_000]}),
    ),
    "invalid text": (
        atoll.InvalidArgument,
        "encoding",
        lambda c: c.write("profile", {"user_id": 1, "country": "\udc80"}),
    ),
    "nanoseconds as seconds": (
        atoll.InvalidArgument,
        "smaller unit",
        lambda c: c.write("profile", {**ROW, "ts": [17 * 10**17]}, event_time="ts:s"),
    ),
    "NaT as event time": (
        atoll.InvalidArgument,
        "NaT",
        lambda c: c.write("profile", ROW, event_time=pd.NaT),  # type: ignore[arg-type]
    ),
    "number as region": (
        atoll.InvalidArgument,
        "name of a region",
        lambda c: c.write("profile", ROW, value_region=1),  # type: ignore[arg-type]
    ),
    "text as delay": (
        atoll.InvalidArgument,
        "max_delay .* give seconds",
        lambda c: c.writer("profile", max_delay="50ms"),  # type: ignore[arg-type]
    ),
    "queue without limit": (
        atoll.InvalidArgument,
        "queue_rows",
        lambda c: c.writer("profile", queue_rows=0),
    ),
    "no definitions": (
        atoll.InvalidArgument,
        "files or folders",
        lambda c: c.apply(None),  # type: ignore[arg-type]
    ),
    "YAML instead of a path": (
        atoll.InvalidArgument,
        "several lines",
        lambda c: c.apply("project: lab\nviews: []\n"),
    ),
    "object in definitions": (
        atoll.InvalidArgument,
        "only dicts",
        lambda c: c.apply({"project": object()}),
    ),
    "binary file as definitions": (
        atoll.InvalidArgument,
        "UTF-8",
        lambda c: c.apply(Path(__file__).parents[3] / "examples/data/news_articles.parquet"),
    ),
    "plan as revision": (
        atoll.InvalidArgument,
        "`revision` of a plan",
        lambda c: c.apply({"project": "lab"}, expect_revision=c.plan({"project": "lab"})),  # type: ignore[arg-type]
    ),
    "result as matrix": (
        atoll.InvalidArgument,
        "to_numpy",
        lambda c: np.asarray(look_up(c)),
    ),
    "misspelled dtype": (
        atoll.InvalidArgument,
        "float32",
        lambda c: look_up(c).to_numpy("flaot32"),
    ),
    "columns as text": (
        atoll.InvalidArgument,
        "give a list",
        lambda c: look_up(c).to_numpy(columns="profile:orders"),  # type: ignore[arg-type]
    ),
    "text for missing values": (
        atoll.InvalidArgument,
        "give a number",
        lambda c: look_up(c).to_numpy(missing="zero"),  # type: ignore[arg-type]
    ),
    "list as name of a feature": (
        atoll.InvalidArgument,
        "one name",
        lambda c: look_up(c)[["profile:orders"]],  # type: ignore[arg-type]
    ),
    "value instead of a function": (
        atoll.InvalidArgument,
        "lambda",
        lambda c: look_up(c).with_features(bias=1),  # type: ignore[arg-type]
    ),
    "line break in access token": (
        atoll.InvalidArgument,
        "strip",
        lambda c: atoll.Client(project="lab", token="secret\n"),
    ),
    "True as certificate": (
        atoll.InvalidArgument,
        "authority.pem",
        lambda c: atoll.Client(project="lab", ca_file=True),  # type: ignore[arg-type]
    ),
    "pickled client": (atoll.Error, "create it in the process", pickle.dumps),
}


@pytest.mark.parametrize("name", MISTAKES)
def test_mistake_has_a_helpful_message(client: atoll.Client, name: str) -> None:
    kind, text, action = MISTAKES[name]
    with pytest.raises(kind, match=text) as error:
        action(client)
    print(f"{name}: {error.value}")
    assert type(error.value) is kind
    copy = pickle.loads(pickle.dumps(error.value))
    assert (str(copy), copy.reason) == (str(error.value), error.value.reason)


def test_missing_package_is_named(client: atoll.Client, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "polars", None)
    with pytest.raises(atoll.Error, match="pip install polars"):
        look_up(client).to_polars()


def test_async_client_needs_async_with() -> None:
    with pytest.raises(atoll.Error, match="async with"), atoll.AsyncClient(project="lab"):  # type: ignore[attr-defined]
        pass


def test_closed_client_says_so(address: str) -> None:
    client = atoll.Client(address, project="lab")
    client.close()
    with pytest.raises(atoll.Error, match="closed"):
        client.status()


def test_unreachable_server_is_named() -> None:
    with atoll.Client("localhost:9", project="lab") as client:
        with pytest.raises(atoll.Unavailable, match="localhost:9"):
            client.lookup("ranking_v1", shared=USER)


def test_http_port_is_recognized(address: str) -> None:
    port = int(address.rpartition(":")[2]) + 1
    with atoll.Client(f"127.0.0.1:{port}", project="lab") as client:
        with pytest.raises(atoll.Error, match="gRPC is usually on port"):
            client.status()


def test_address_without_port_is_refused() -> None:
    with pytest.raises(atoll.InvalidArgument, match="localhost:6570"):
        atoll.Client("localhost", project="lab")
