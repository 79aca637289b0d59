"""A model gets the columns that it was trained on, also if it was trained in another cluster or project."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any
from uuid import uuid4

import pyarrow as pa
import pytest
import yaml
from server import run_server

import atoll

pytestmark = pytest.mark.filterwarnings("ignore::atoll.HistoryWarning")

DEFINITIONS = """
entities:
  - { name: user, keys: [{ name: id, type: int64 }] }
streams:
  - name: orders
    fields: &fields
      - { name: id, type: int64 }
      - { name: amount, type: float64 }
      - { name: tax, type: float64 }
      - { name: kind, type: string }
  - { name: returns, fields: *fields }
views:
  - name: profile
    entity: user
    ttl: 90d
    features:
      - { name: age, type: int32, default: 30 }
      - { name: plan, type: string, categories: [free, paid] }
  - name: secrets
    entity: user
    features: [{ name: score, type: float64, default: 0.5 }, { name: unused, type: bool }]
  - name: buying
    entity: user
    stream: orders
    features:
      - { name: orders, aggregate: count, window: 7d }
      - { name: spend, aggregate: sum, of: amount, window: 30d, where: { kind: [book, toy] } }
      - { name: typical, aggregate: percentile, p: 0.5, of: amount, window: 20d }
      - { name: recent, aggregate: last_n, n: 3, of: amount, window: 10d }
      - { name: trend, aggregate: count, half_life: 1d, window: 5d }
services:
  - name: churn
    features:
      - "profile:*"
      - "buying:*"
      - { features: "profile:age", as: friend, keys: { id: friend_id } }
    inputs: ["secrets:*"]
    request: [{ name: hour, type: int64 }]
    computed: [{ name: risk, expression: "secrets:score * 2" }]
"""

AGE = "      - { name: age, type: int32, default: 30 }\n"
NOW = datetime.now(UTC)


def new_project(address: str, *definitions: str) -> atoll.Client:
    client = atoll.Client(address, project=f"models_{uuid4().hex}")
    for text in definitions:
        client.apply(yaml.safe_load(text))
    return client


def load_orders(client: atoll.Client, count: int) -> None:
    times = [NOW - timedelta(hours=1, minutes=number) for number in range(count)]
    events = {"id": [1] * count, "amount": [2.0] * count, "tax": [0.0] * count, "kind": ["toy"] * count}
    client.load("orders", pa.table(events | {"at": times}), event_time="at", period=(times[-1], NOW))
    client.wait_for_builds(progress=False)


def new_examples() -> dict[str, list[Any]]:
    return {"id": [1], "friend_id": [2], "hour": [9], "event_time": [datetime.now(UTC)]}


@pytest.fixture(scope="module")
def manifest(tmp_path_factory: pytest.TempPathFactory) -> dict[str, Any]:
    """The manifest from a laptop, on which `age` was added after `plan`."""
    earlier = DEFINITIONS.replace(AGE, "").partition("services:")[0]
    with (
        run_server(tmp_path_factory.mktemp("laptop")) as address,
        atoll.Client(address, project="churn") as client,
    ):
        client.apply(yaml.safe_load(earlier))
        client.apply(yaml.safe_load(DEFINITIONS))
        load_orders(client, 2)
        return json.loads(json.dumps(client.training_set(new_examples(), "churn", progress=False).manifest))


@pytest.fixture(scope="module")
def production(address: str) -> Iterator[atoll.Client]:
    with atoll.Client(address, project="churn") as client:
        client.apply(yaml.safe_load(DEFINITIONS))
        yield client


def test_manifest_from_a_laptop_passes_in_production(
    address: str, production: atoll.Client, manifest: dict[str, Any]
) -> None:
    async def check_in_asyncio() -> None:
        async with atoll.AsyncClient(address, project="churn") as client:
            await client.check_manifest(manifest)

    assert list(manifest["summary"])[:2] == ["profile:age", "profile:plan"]
    production.check_manifest(manifest)
    asyncio.run(check_in_asyncio())
    of_release_0_3 = {key: value for key, value in manifest.items() if key != "cluster"}
    assert production.register_model("churn", version=1, manifest=of_release_0_3).service == "churn"
    with pytest.raises(atoll.NotFound, match="no feature service"):
        production.check_manifest(manifest, service="other")


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ("[book, toy]", "[toy, book]"),
        ("window: 7d", "window: 168h"),
        ("secrets:score * 2", "(secrets:score)*2"),
        ("unused, type: bool", "unused, type: string"),
        ("  - name: profile\n", "  - name: profile\n    version: 2\n    owner: ann\n"),
    ],
)
def test_another_spelling_passes(address: str, manifest: dict[str, Any], old: str, new: str) -> None:
    assert old in DEFINITIONS
    with new_project(address, DEFINITIONS.replace(old, new)) as client:
        client.check_manifest(manifest)


@pytest.mark.parametrize(
    ("old", "new", "difference"),
    [
        (
            '"profile:*"',
            '"profile:plan"\n      - "profile:age"',
            "order of the columns is [profile:age, profile:plan",
        ),
        ('"profile:*"', '"profile:age"', "does not return profile:plan"),
        (AGE, AGE + AGE.replace("age", "rank"), "also returns profile:rank"),
        ("age, type: int32", "age, type: int64", "profile:age has the type int32 in the manifest, but int64"),
        ("default: 30", "default: 31", "profile:age has the default 30 in the manifest, but 31"),
        ("default: 30", "default: 30, default_for_null: true", "but 30 (also for nulls)"),
        ("default: 30", "default: 30, combine: max", "function latest in the manifest, but max_of_regions"),
        ("ttl: 90d", "ttl: 9d", "ttl 90d in the manifest, but 9d"),
        ("[free, paid]", "[paid, free]", 'categories ["free", "paid"] in the manifest, but ["paid", "free"]'),
        ("window: 7d", "window: 1h", "buying:orders has the window 7d in the manifest, but 1h"),
        ("aggregate: sum", "aggregate: max", "function float_sum in the manifest, but max"),
        ("sum, of: amount", "sum, of: tax", "field amount in the manifest, but tax"),
        ("[book, toy]", "book", 'filter [kind in ["book", "toy"]] in the manifest, but [kind in ["book"]]'),
        ("p: 0.5", "p: 0.9", "p 0.5 in the manifest, but 0.9"),
        ("n: 3", "n: 4", "n 3 in the manifest, but 4"),
        ("half_life: 1d", "half_life: 2d", "half_life 1d in the manifest, but 2d"),
        ("stream: orders", "stream: returns", "stream orders in the manifest, but returns"),
        ("id: friend_id", "id: rival_id", "friend:age has the keys [id (int64) from friend_id]"),
        ("hour, type: int64", "hour, type: float64", "request:hour has the type int64"),
        ("score * 2", "score * 3", "computed:risk has the expression"),
        ("default: 0.5", "default: 0.25", "secrets:score has the default 0.5"),
    ],
)
def test_any_difference_is_refused_and_named(
    address: str, manifest: dict[str, Any], old: str, new: str, difference: str
) -> None:
    assert old in DEFINITIONS
    with new_project(address, DEFINITIONS.replace(old, new)) as client:
        with pytest.raises(atoll.InvalidArgument) as checked:
            client.check_manifest(manifest)
        with pytest.raises(atoll.InvalidArgument) as registered:
            client.register_model("churn", version=1, manifest=manifest)
        assert difference in checked.value.message
        assert registered.value.message == checked.value.message
        assert client.models("churn") == []


def test_model_of_a_trial_passes_only_once_the_trial_is_applied(address: str) -> None:
    trial = yaml.safe_load(DEFINITIONS.replace("window: 7d", "window: 30d"))
    with new_project(address, DEFINITIONS) as client:
        load_orders(client, 2)
        manifest = client.training_set(new_examples(), "churn", definitions=trial, progress=False).manifest
        with pytest.raises(atoll.InvalidArgument, match="window 30d in the manifest, but 7d"):
            client.check_manifest(manifest)
        client.apply(trial, break_readers=True)
        client.check_manifest(manifest)


def test_manifest_from_a_laptop_rebuilds_with_the_data_of_production(
    address: str, production: atoll.Client, manifest: dict[str, Any]
) -> None:
    load_orders(production, 5)
    of_release_0_3 = {key: value for key, value in manifest.items() if key != "cluster"} | {
        "region": "laptop"
    }
    for saved in manifest, of_release_0_3:
        with pytest.warns(atoll.HistoryWarning, match="from another cluster"):
            rebuilt = production.training_set(new_examples(), manifest=saved, progress=False)
        assert rebuilt.to_arrow()["buying:orders"].to_pylist() == [5]
        assert rebuilt.manifest["cluster"] != manifest["cluster"]
        production.check_manifest(rebuilt.manifest)

    with new_project(
        address, DEFINITIONS.replace("stream: orders", "stream: returns").replace("7d", "8d")
    ) as other:
        with pytest.raises(atoll.InvalidArgument, match="means something else"):
            other.training_set(new_examples(), manifest=manifest, progress=False)


def test_scans_keep_their_columns_after_a_view_is_reordered(address: str) -> None:
    def define(*names: str) -> str:
        features = ", ".join(f"{{ name: {name}, type: int64 }}" for name in names)
        return (
            DEFINITIONS.partition("streams:")[0]
            + f"views: [{{ name: counts, entity: user, features: [{features}] }}]"
        )

    with new_project(address, define("week"), define("day", "week")) as client:
        client.write("counts", {"id": [1], "day": [1], "week": [7]})
        assert client.lookup(features=["counts:*"], rows={"id": [1]}).to_numpy().tolist() == [[1, 7]]
        [row] = client.sample("counts")
        assert (row["day"], row["week"]) == (1, 7)
        assert client.plan(client.definitions().content).changes == []


def test_folder_gives_its_visible_definition_files(address: str, tmp_path: Path) -> None:
    entity = "entities: [{ name: %s, keys: [{ name: id, type: int64 }] }]\r\n"
    for path, name in [("a.yaml", "a"), ("team/b.YML", "b"), (".ipynb_checkpoints/a.yaml", "a")]:
        (tmp_path / path).parent.mkdir(exist_ok=True)
        (tmp_path / path).write_bytes((entity % name).encode("utf-8-sig"))
    with new_project(address) as client:
        assert [change.object for change in client.plan(tmp_path).changes][1:] == ["entity a", "entity b"]
        with (tmp_path / "large.yaml").open("wb") as file:
            file.truncate(1 << 40)
        with pytest.raises(atoll.InvalidArgument, match=r"large\.yaml has 1099511627776 bytes, but at most"):
            client.plan(tmp_path)
