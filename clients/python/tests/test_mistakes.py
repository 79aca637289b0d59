"""Typical mistakes. Each one raises an exception that names the argument and says what to do."""

import pickle
from collections.abc import Callable
from typing import Any

import numpy as np
import pandas as pd
import pytest

import atoll

Action = Callable[[atoll.Client], Any]

ROWS = {"code": ["a"]}
USER = {"user_id": 1}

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
    "no keys": (atoll.InvalidArgument, "rows=", lambda c: c.lookup("ranking_v1")),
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
        "`token` of an earlier result",
        lambda c: c.lookup("ranking_v1", shared=USER, token="AQ=="),  # type: ignore[arg-type]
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
        lambda c: c.lookup("ranking_v1", rows={"code": ["a", None]}),
    ),
    "wrong duration": (
        atoll.InvalidArgument,
        "5s",
        lambda c: c.lookup("ranking_v1", shared=USER, max_staleness="5 sec"),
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
