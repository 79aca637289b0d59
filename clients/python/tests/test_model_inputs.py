"""Functions, categories and frames give a model the same input in training and in serving."""

from __future__ import annotations

from typing import Any

import numpy as np
import pandas as pd
import polars as pl
import pyarrow as pa
import pytest
import requests
from shop import DAY, PAST, Shop, now

import atoll

pytestmark = pytest.mark.filterwarnings("ignore:some features do not cover")

DEFINITIONS = """
views:
  - name: member
    features:
      - { name: points, type: int32 }
      - { name: card, type: int64 }
      - { name: active, type: bool }
      - { name: score, type: float32 }
      - { name: joined, type: timestamp }
      - { name: tier, type: string, categories: [trial, gold, basic] }
      - { name: taste, type: "vector<float32, 2>" }
  - name: orders
    events: { fields: [{ name: item, type: int64 }, { name: price, type: float64 }] }
    features:
      - { name: items, aggregate: last_n, of: item, n: 2, window: 30d }
      - { name: spend, aggregate: sum, of: price, window: 30d }
services:
  - name: model
    features: ["member:*", "orders:*"]
    request: [{ name: device, type: string, categories: [phone, desk] }]
"""


def add_members(store: Shop, count: int) -> pd.DataFrame:
    """Writes random features with nulls and undeclared categories, and returns examples. Key 0 has none."""
    store.define(DEFINITIONS)
    draw, ids = np.random.default_rng(3), np.arange(1, count)
    members = {
        "points": draw.integers(0, 2**25, len(ids)),
        "card": draw.integers(0, 2**54, len(ids)),
        "active": draw.random(len(ids)) < 0.5,
        "score": draw.random(len(ids)),
        "joined": [PAST - days * DAY for days in draw.random(len(ids)) * 900],
        "tier": np.resize(["basic", "vip", "gold"], len(ids)),
        "taste": draw.random((len(ids), 2)),
    }
    with_nulls = {
        name: [None if draw.random() < 0.1 else value for value in members[name]] for name in members
    }
    store.write("member", {"id": ids} | with_nulls)
    buyers = draw.choice(ids, 3 * count)
    orders = {
        "id": buyers,
        "item": buyers + draw.choice([0, 2**55], len(buyers)),
        "price": draw.random(len(buyers)),
    }
    store.write("orders", orders, event_time=now())
    return pd.DataFrame({"id": range(count), "device": np.resize(["desk", "tv"], count), "event_time": now()})


def fill_in_place(features: atoll.Features) -> Any:
    scores = features["member:score"]
    scores[np.isnan(scores)] = 0
    return scores


FUNCTIONS: dict[str, Any] = {
    "square": lambda f: f["member:points"] ** 2,
    "twice": lambda f: f["member:active"] + f["member:active"],
    "inactive": lambda f: ~f.values("member:active") & ~f.missing("member:active"),
    "last_digit": lambda f: f.values("member:card") % 10,
    "filled": fill_in_place,
    "third": lambda f: f["member:score"] / 3,
    "micros": lambda f: f.values("member:joined").astype("int64") % 1_000,
    "is_vip": lambda f: f["member:tier"] == "vip",
    "letters": lambda f: [len(tier) for tier in f.values("member:tier")],
    "on_tv": lambda f: f["request:device"] == "tv",
    "size": lambda f: f["member:taste"].sum(axis=1),
    "has_bought": lambda f: [key + 2**55 in items for key, items in zip(f["id"], f.values("orders:items"))],
}


def test_functions_depend_neither_on_other_rows_nor_on_the_matrix(store: Shop) -> None:
    examples = add_members(store, 20).astype({"id": "Int64"})
    examples.loc[19, "id"] = pd.NA
    trained = store.training_set(examples, "model").with_features(**FUNCTIONS)
    assert all(len(np.unique(values)) > 1 for values in trained.to_numpy(columns=list(FUNCTIONS)).T)
    for matrix in (None, "float32", "float64"):
        for size in (1, 20):
            parts = (examples[start : start + size] for start in range(0, 20, size))
            found = (store.lookup("model", rows=part, matrix=matrix, timeout=30) for part in parts)
            served = [result.with_features(**FUNCTIONS) for result in found]
            for missing in (np.nan, -1):
                rows = np.vstack([result.to_numpy(missing=missing) for result in served])
                np.testing.assert_array_equal(rows, trained.to_numpy(matrix, missing=missing), strict=True)
    with pytest.raises(atoll.InvalidArgument, match=r"use features\.values"):
        trained.with_features(negated=lambda f: ~f["member:active"]).to_numpy()


def test_new_category_reaches_only_new_services(store: Shop) -> None:
    examples = add_members(store, 20)

    def read(service: str) -> list[Any]:
        found, matrix = (
            store.lookup(service, rows=examples, matrix=kind, timeout=30) for kind in (None, "float32")
        )
        trained = store.training_set(examples, service).to_numpy()
        return [found.to_polars().schema, str(matrix.to_numpy().tolist()), str(trained.tolist())]

    before = read("model")
    with_vip = DEFINITIONS.replace("basic]", "basic, vip]")
    store.define(with_vip)
    store.define(with_vip.replace("name: model", "name: next"))
    assert read("model") == before
    assert all(new != old for new, old in zip(read("next"), before))
    assert not store.plan(store.definitions().content).changes
    with pytest.raises(atoll.Error, match="service with another name"):
        store.define(with_vip.replace("desk]", "desk, tv]"))


def test_every_format_has_the_declared_categories(store: Shop) -> None:
    examples, declared = add_members(store, 20), ["trial", "gold", "basic"]
    trained, found = store.training_set(examples, "model"), store.lookup("model", rows=examples, timeout=30)
    path = store.folder / "set.parquet"
    trained.to_parquet(path)
    host, port = store.address.split(":")
    response = requests.post(
        f"http://{host}:{int(port) + 1}/v1/lookup",
        json={"project": store.project, "features": ["member:tier"], "rows": {"id": list(range(20))}},
        headers={"Accept": "application/vnd.apache.arrow.stream"},
    )
    codes = found.to_pandas()["member:tier"].cat.codes.tolist()
    tables = [trained.to_arrow(), found.to_arrow(), pa.ipc.open_stream(response.content).read_all()]
    for frame in [pd.read_parquet(path), *(table.to_pandas() for table in tables)]:
        tiers = frame["member:tier"].cat
        assert (tiers.categories.tolist(), tiers.codes.tolist()) == (declared, codes)
    for frame in [trained.to_polars(), found.to_polars(), pl.read_parquet(path)]:
        assert frame["member:tier"].dtype == pl.Enum(declared)
        assert frame["member:tier"].to_physical().fill_null(-1).to_list() == codes
