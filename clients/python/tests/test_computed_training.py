"""Training sets of services with computed features, hidden inputs, and keys that come from features."""

from __future__ import annotations

import json
import math
from pathlib import Path
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from shop import DAY, PAST, TICK, Shop, now
from test_conformance import Train
from test_expressions import train_locally

import atoll

# A customer has an agent, who works in an office.
DEFINITIONS = """
entities:
  - { name: agent, keys: [{ name: agent_id, type: int32 }] }
  - { name: office, keys: [{ name: city, type: string }] }
  - { name: contact, part_of: none, keys: [{ name: id, type: int64 }, { name: agent_id, type: int32 }] }
views:
  - name: account
    ttl: 100d
    features: [{ name: advisor, type: int32, default: 9 }, { name: unused, type: string }]
  - { name: staff, entity: agent, ttl: 10d, features: [{ name: town, type: string }] }
  - { name: rents, entity: office, features: [{ name: rent, type: float64, default: -1.0 }] }
  - name: calls
    entity: contact
    events: { fields: [] }
    features: [{ name: total, aggregate: count, window: 60d }]
services:
  - name: model
    features:
      - { features: "rents:rent", as: place, keys: { city: "helper:town" } }
      - { features: "calls:total", as: talks, keys: { agent_id: "account:advisor" } }
    inputs:
      - account:*
      - { features: "staff:town", as: helper, keys: { agent_id: "account:advisor" } }
    computed:
      - { name: cost, expression: "place:rent * id", default: 0.5 }
"""
COLUMNS = ["place:rent", "talks:total", "computed:cost"]

pytestmark = pytest.mark.filterwarnings("ignore:some features do not cover")


def define(store: Shop) -> None:
    store.define(DEFINITIONS)
    store.write("rents", {"city": ["Oslo", "Rome", "Lima"], "rent": [10.0, 20.0, 30.0]}, event_time=PAST)
    store.write("staff", {"agent_id": [1, 2, 9], "town": ["Oslo", "Rome", "Lima"]}, event_time=PAST)
    store.write("account", {"id": [2, 3], "advisor": [1, None]}, event_time=PAST)
    store.write("account", {"id": 2, "advisor": 2}, event_time=PAST + 2 * DAY)
    store.write("rents", {"city": "Rome", "rent": 25.0}, event_time=PAST + 3 * DAY)
    store.write("calls", {"id": [2, 2, 2], "agent_id": [1, 2, 2]}, event_time=PAST)
    store.write("staff", {"agent_id": 2, "town": "Oslo"}, event_time=PAST + 39 * DAY)


def new_examples(*ids: int) -> pa.Table:
    return pa.table({"id": list(ids), "event_time": [now()] * len(ids)})


def to_rows(table: pa.Table) -> list[list[Any]]:
    return [list(row.values()) for row in table.select(COLUMNS).to_pylist()]


def check_keys_of_the_past(store: Shop, train: Train) -> None:
    define(store)
    cases = [
        # The customer gets another agent, and then the rent of that agent's office rises.
        (2, 2 * DAY, [10.0, 1, 20.0]),
        (2, 2 * DAY + TICK, [20.0, 2, 40.0]),
        (2, 10 * DAY, [25.0, 2, 50.0]),
        # The agent's town expires, and later the agent moves.
        (2, 10 * DAY + TICK, [-1.0, 2, -2.0]),
        (2, 40 * DAY, [10.0, 2, 20.0]),
        # A null is no key, but a default is one.
        (3, DAY, [-1.0, None, -3.0]),
        (4, DAY, [30.0, 0, 120.0]),
        (None, DAY, [30.0, None, 0.5]),
    ]
    # A column with the name of a key that a feature supplies is only passed through.
    examples = [{"id": key, "event_time": PAST + age, "agent_id": 1} for key, age, _ in cases]
    trained = train(store, pa.Table.from_pylist(examples), service="model", known="event")
    assert trained.column_names == ["id", "event_time", "agent_id", *COLUMNS]
    assert to_rows(trained) == [expected for _, _, expected in cases]


def check_unavailable_values(store: Shop, train: Train) -> None:
    define(store)
    store.define(DEFINITIONS.replace("advisor, type: int32", "advisor, type: int64"))
    store.write("account", {"id": 5, "advisor": 2**40})
    expected = [[10.0, 2, 20.0], [None, None, None]]
    assert to_rows(train(store, new_examples(2, 5), service="model")) == expected
    served = store.lookup("model", rows={"id": [2, 5]}, on_unavailable="serve", timeout=30)
    assert to_rows(served.to_arrow()) == expected


def check_request_vectors(store: Shop, train: Train) -> None:
    store.define("""
services:
  - name: search
    request: [{ name: query, type: "vector<float16, 2>" }, { name: weights, type: "vector<int8, 2>" }]
    inputs: ["request:weights"]
    computed: [{ name: score, expression: "dot(request:query, request:weights)" }]""")
    rows = {"query": [[0.1, 2049.0], None, [math.inf, 0.0], [4e-8, -1.0]], "weights": [[2, 1]] * 4}
    expected = {
        "request:query": [[0.0999755859375, 2048.0], None, [math.inf, 0.0], [2.0**-24, -1.0]],
        "computed:score": [2048.199951171875, None, None, 2.0**-23 - 1],
    }
    examples: dict[str, Any] = rows | {"event_time": [now()] * 4}
    trained = train(store, pa.table(examples), service="search")
    assert trained.drop_columns(list(examples)).to_pydict() == expected
    for wrong in [1], [1, None], [1, 128]:
        with pytest.raises(atoll.InvalidArgument, match="weights has type vector<int8, 2>"):
            train(store, pa.table(examples | {"weights": [wrong] * 4}), service="search")
    assert store.lookup("search", rows=rows, timeout=30).to_arrow().to_pydict() == expected


def test_examples_can_give_vectors_as_a_matrix(store: Shop) -> None:
    store.define("""
services:
  - name: norms
    request: [{ name: query, type: "vector<float32, 2>" }]
    computed: [{ name: square, expression: "dot(query, query)" }]""")
    queries = np.ma.array([[1, 2], [3, 4]], np.float32, mask=[[True, True], [False, False]])
    examples = {"query": queries, "event_time": [now()] * 2}
    trained = store.training_set(examples, "norms", progress=False).to_arrow()
    assert trained["query"].to_pylist() == [None, [3, 4]]
    assert trained["computed:square"].to_pylist() == [None, 25]


def test_examples_use_the_keys_of_their_own_time(store: Shop) -> None:
    check_keys_of_the_past(store, train_locally)


def test_unavailable_values_never_become_defaults(store: Shop) -> None:
    check_unavailable_values(store, train_locally)


def test_vectors_of_a_request_are_rounded_as_in_lookups(store: Shop) -> None:
    check_request_vectors(store, train_locally)


def test_model_gets_the_columns_of_a_lookup(store: Shop, tmp_path: Path) -> None:
    define(store)
    examples = new_examples(2, 3)

    def add_key(features: atoll.Features) -> Any:
        return features["computed:cost"] + features["id"]

    training = store.training_set(examples, "model").with_features(more=add_key)
    np.testing.assert_array_equal(training.to_numpy(), [[10, 2, 20, 22], [-1, math.nan, -3, 0]])
    training.to_parquet(tmp_path / "training.parquet")
    assert pq.read_schema(tmp_path / "training.parquet").names[2:] == [*COLUMNS, "more"]
    reasons = {(row["feature"], row["reason"]) for row in training.coverage.to_pylist()}
    assert {("helper:town", "no_key_from_feature"), ("place:rent", "no_key_from_feature")} <= reasons
    assert not any(name == "account:unused" or reason == "no_key" for name, reason in reasons)
    assert store.training_set(examples.slice(0, 0), "model").to_numpy().shape == (0, 3)

    served = store.lookup("model", rows={"id": [2, 3]}, timeout=30).with_features(more=add_key)
    np.testing.assert_array_equal(training.to_numpy(), served.to_numpy(), strict=True)
    assert training.to_pandas(model_ready=True).equals(served.to_pandas(model_ready=True))


def test_manifest_rebuilds_the_keys_except_for_erased_ones(store: Shop) -> None:
    define(store)
    examples = new_examples(2)
    manifest = json.loads(json.dumps(store.training_set(examples, "model").manifest))
    store.write("account", {"id": 2, "advisor": 1})
    assert to_rows(train_locally(store, examples, manifest=manifest)) == [[10.0, 2, 20.0]]
    store.erase("agent", {"agent_id": [2]})
    assert to_rows(train_locally(store, examples, manifest=manifest)) == [[-1.0, 2, -2.0]]


def test_expression_is_tried_without_being_applied(store: Shop) -> None:
    define(store)
    computed = [{"name": "product", "expression": "account:advisor * id"}]
    trial = {"services": [{"name": "trial", "inputs": ["account:advisor"], "computed": computed}]}
    training = store.training_set(new_examples(2, 4), "trial", definitions=trial)
    assert training.to_numpy().tolist() == [[4], [36]]
