"""A service that reads one view in several roles."""

from __future__ import annotations

import json
import subprocess
import urllib.request
from collections.abc import Iterator
from datetime import UTC, datetime

import pyarrow as pa
import pytest
from server import find_binary, wait_for

import atoll
from atoll.definitions import Entity, Feature, Key, Project, Role, Service, View

SELLERS = [2, 1, 9]
EXPECTED = [[10, 20, 0.25], [10, 10, 0.5], [10, 0, -1]]


@pytest.fixture(scope="module")
def market(address: str) -> Iterator[atoll.Client]:
    customer = Entity("customer", [Key("customer_id", "int64")])
    features = [Feature("orders", "int64", default=0), Feature("rating", "float32", default=-1.0)]
    seller = Role("activity:*", "seller", {"customer_id": "seller_id"})
    service = Service("deal", ["activity:orders", seller], log="100%")
    reversed_service = Service("reversed", [seller, "activity:orders"])
    with atoll.Client(address, project="market") as client:
        client.apply(
            Project(
                entities=[customer],
                views=[View("activity", customer, features)],
                services=[service, reversed_service],
            )
        )
        client.write("activity", {"customer_id": [1, 2], "orders": [10, 20], "rating": [0.5, 0.25]})
        yield client


def test_lookups_matrices_and_training_sets_agree(market: atoll.Client) -> None:
    for matrix in None, "float32":
        served = market.lookup("deal", shared={"customer_id": 1}, rows={"seller_id": SELLERS}, matrix=matrix)
        assert served.to_numpy().tolist() == EXPECTED
    examples = pa.table({"customer_id": [1] * 3, "seller_id": SELLERS, "at": [datetime.now(UTC)] * 3})
    training = market.training_set(examples, service="deal", time="at")
    assert training.to_arrow().column_names[3:] == ["activity:orders", "seller:orders", "seller:rating"]
    assert training.to_numpy().tolist() == EXPECTED

    def count_compared_rows() -> list[int]:
        report = market.skew_report("deal", since="1h")
        assert report.unexplained == 0
        return report.to_pandas()["values"].tolist()

    wait_for("the logged lookups", lambda: count_compared_rows() == [2, 6, 6])


def test_missing_key_of_a_role_is_named(market: atoll.Client) -> None:
    with pytest.raises(atoll.InvalidArgument, match="seller_id"):
        market.lookup("deal", shared={"customer_id": 1})


def test_command_line_and_feast_clients_know_the_keys_of_a_role(market: atoll.Client, address: str) -> None:
    get = "get --project market --service deal --shared customer_id=1 --rows seller_id=2".split()
    output = subprocess.run([find_binary(), "--gateway", address, *get], check=True, capture_output=True)
    assert b"0.25" in output.stdout

    host, _, port = address.rpartition(":")
    # The name of an entity stands for its own join key, and not for that of a role.
    entities = {"customer": [1], "seller_id": [2]}
    body = {"feature_service": "reversed", "entities": entities, "full_feature_names": True}
    url = f"http://{host}:{int(port) + 1}/feast/market/get-online-features"
    request = urllib.request.Request(url, json.dumps(body).encode(), {"content-type": "application/json"})
    with urllib.request.urlopen(request) as response:
        answer = json.load(response)
    values = dict(zip(answer["metadata"]["feature_names"], (it["values"] for it in answer["results"])))
    assert (values["activity__orders"], values["seller__orders"]) == ([10], [20])
