"""Drift and statistics on real articles: planted faults are found, and unchanged data is stable."""

from __future__ import annotations

import json
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd
import pytest
import yaml
from server import read_metrics, run_server, wait_for

import atoll

ARTICLES = Path(__file__).parents[3] / "examples" / "data" / "news_articles.parquet"
COUNT = 2_000
LOOKUPS = 500

DEFINITIONS = yaml.safe_load("""
entities: [{ name: article, keys: [{ name: article_id, type: int64 }] }]
views:
  - name: content
    entity: article
    features:
      - { name: words, type: int64, default: 0 }
      - { name: polarity, type: float64 }
      - { name: topics, type: "vector<float32, 5>" }
      - { name: size, type: string, categories: [short, long] }
      - { name: url, type: string }
      - { name: is_popular, type: bool }
      - { name: links, type: "list<float32>" }
      - { name: published_at, type: timestamp }
""")
DEFINITIONS["services"] = [
    {
        "name": name,
        "features": ["content:*"],
        "request": [{"name": "hour", "type": "int32"}],
        "computed": [{"name": "double", "expression": "2 * content:polarity"}],
    }
    for name in ("unchanged", "shifted", "flooded", "poisoned", "quiet")
]


@pytest.fixture(autouse=True)
def save_each_second(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("ATOLL_STATISTICS__INTERVAL", "1s")


@pytest.fixture
def articles() -> pd.DataFrame:
    news = pd.read_parquet(ARTICLES).sample(COUNT, random_state=0).reset_index(drop=True)
    topics = news[[name for name in news if name.lower().startswith("lda")]].to_numpy(np.float32)
    return pd.DataFrame(
        {
            "article_id": news.index,
            "words": news["n_tokens_content"].astype("int64"),
            "polarity": news["global_sentiment_polarity"].where(news["num_imgs"] > 0),
            "topics": list(topics),
            "size": np.array(["short", "other", "long"])[np.digitize(news["n_tokens_content"], [300, 900])],
            "url": news["url"],
            "is_popular": news["shares"] > 5_000,
            "links": [[0.5] * min(int(count), 20) for count in news["num_hrefs"]],
            "published_at": datetime.now(UTC) - pd.to_timedelta(news["timedelta"] + news.index / COUNT, "D"),
        }
    )


@pytest.fixture
def random() -> np.random.Generator:
    return np.random.default_rng(1)


def train(client: atoll.Client, articles: pd.DataFrame, random: np.random.Generator) -> dict[str, Any]:
    """Loads the articles, and returns the manifest of a training set on them."""
    client.apply(DEFINITIONS)
    client.write("content", articles)
    examples = {"article_id": random.integers(COUNT, size=5_000), "hour": random.integers(24, size=5_000)}
    frame = pd.DataFrame(examples).assign(event_time=datetime.now(UTC) + timedelta(milliseconds=1))
    return json.loads(json.dumps(client.training_set(frame, "unchanged").manifest, allow_nan=False))


def serve(
    client: atoll.Client, service: str, random: np.random.Generator, ids: int = COUNT, lookups: int = LOOKUPS
) -> None:
    for _ in range(lookups):
        shared = {"hour": int(random.integers(24))}
        client.lookup(service, shared=shared, rows={"article_id": random.integers(ids, size=5)}, timeout=30)


def list_drifted(client: atoll.Client, service: str) -> set[str]:
    rows = client.drift(service, model="ranker").to_pylist()
    assert len(rows) == 10 and all(row["samples"] == LOOKUPS and row["psi"] is not None for row in rows)
    return {row["column"].split(":")[1] for row in rows if row["state"] == "drifted"}


def test_planted_faults_drift_and_unchanged_data_does_not_even_after_a_restart(
    tmp_path: Path, articles: pd.DataFrame, random: np.random.Generator
) -> None:
    with run_server(tmp_path) as address, atoll.Client(address, project="news") as client:
        manifest = train(client, articles, random)
        assert "http" not in json.dumps(manifest)
        for service in DEFINITIONS["services"]:
            client.register_model("ranker", version="7", manifest=manifest, service=service["name"])
        serve(client, "unchanged", random)
        serve(client, "quiet", random, ids=2 * COUNT, lookups=20)
        serve(client, "flooded", random, ids=2 * COUNT)
        client.replace("content", articles.assign(polarity=articles["polarity"] + 0.1))
        serve(client, "shifted", random)
        client.replace("content", articles.assign(topics=[np.full(5, np.nan, np.float32)] * COUNT))
        serve(client, "poisoned", random)

        def sees_nan() -> bool:
            hours = client.feature_statistics(view="content").to_pylist()
            return any(hour["column"] == "topics" and hour["non_finite_share"] == 1 for hour in hours)

        wait_for("the sample of the replaced view", sees_nan)
        missing = read_metrics(address)[
            'atoll_service_missing_ratio{project="news",service="flooded",view="content@1"}'
        ]
        assert missing == pytest.approx(0.5, abs=0.1)

    with run_server(tmp_path) as address, atoll.Client(address, project="news") as client:
        assert list_drifted(client, "unchanged") == set()
        assert list_drifted(client, "shifted") == {"polarity", "double"}
        assert list_drifted(client, "poisoned") == {"topics"}
        assert {"words", "topics", "url"} <= list_drifted(client, "flooded")
        words = client.drift("flooded").to_pylist()[0]
        assert (words["default_share"], words["null_share"]) == (pytest.approx(0.5, abs=0.15), 0)
        quiet = client.drift("quiet", model="ranker").to_pydict()
        assert (set(quiet["state"]), set(quiet["psi"]), set(quiet["samples"])) == (
            {"too_few_samples"},
            {None},
            {20},
        )

        served = client.feature_statistics(service="unchanged").to_pandas()
        words = served[served["column"] == "content:words"]
        assert words["samples"].sum() == LOOKUPS
        # Each sample stands for the five rows of its lookup.
        assert sum(item["count"] for bins in words["histogram"] for item in bins) == 5 * LOOKUPS

        def read_drifted_counts() -> dict[str, float]:
            metrics = read_metrics(address).items()
            return {name.split('"')[3]: count for name, count in metrics if "model_drifted_columns" in name}

        wait_for("the drift metrics", lambda: len(read_drifted_counts()) == 4)
        assert read_drifted_counts().items() >= {"unchanged": 0, "shifted": 2, "poisoned": 1}.items()
    files = b"".join(path.read_bytes() for path in (tmp_path / "data" / "statistics").glob("*/*"))
    assert b"content:url" in files and b"http" not in files


@pytest.fixture
def news(address: str) -> Iterator[atoll.Client]:
    with atoll.Client(address, project="news_models") as client:
        yield client


def test_models_belong_to_their_service_and_plans_name_them(
    news: atoll.Client, articles: pd.DataFrame, random: np.random.Generator
) -> None:
    manifest = train(news, articles, random)
    with pytest.raises(atoll.NotFound, match="no registered model"):
        news.drift("unchanged")
    first = news.register_model("ranker", version=7, manifest=manifest)
    assert (first.service, first.version, first.examples) == ("unchanged", "7", 5_000)
    assert news.register_model("ranker", version="7", manifest=manifest) == first

    manifest["summary"]["content:words"]["nulls"] += 1
    with pytest.raises(atoll.InvalidArgument, match="registered with other training data"):
        news.register_model("ranker", version="7", manifest=manifest)
    news.register_model("ranker", version="8", manifest=manifest)
    news.register_model("filter", version="1", manifest=manifest)
    with pytest.raises(atoll.InvalidArgument, match="several models"):
        news.drift("unchanged")
    with pytest.raises(atoll.NotFound, match="only 8, 7"):
        news.drift("unchanged", model="ranker", version="9")
    renamed = manifest | {"summary": {"content:word": manifest["summary"]["content:words"]}}
    with pytest.raises(atoll.InvalidArgument, match="content:word is not returned by service unchanged"):
        news.register_model("ranker", version="9", manifest=renamed)

    news.unregister_model("ranker", version="7", service="unchanged")
    assert [(model.name, model.version) for model in news.models("unchanged")] == [
        ("filter", "1"),
        ("ranker", "8"),
    ]
    changed = json.loads(json.dumps(DEFINITIONS))
    changed["views"][0]["features"][0]["default"] = 1
    assert news.plan(changed).warnings == ["this affects the models of service unchanged: filter 1, ranker 8"]

    without = DEFINITIONS | {"services": DEFINITIONS["services"][1:]}
    assert "filter 1, ranker 8" in str(news.plan(without, prune=True))
    news.apply(without, prune=True, break_readers=True)
    news.apply(DEFINITIONS)
    assert news.models("unchanged") == []


def test_categories_are_compared_one_by_one_and_must_be_those_of_the_service(address: str) -> None:
    cities = [f"city {number}" for number in range(20)]
    services = [
        {
            "name": name,
            "request": [{"name": "city", "type": "string", "categories": categories}],
            "features": ["trips:count"],
        }
        for name, categories in [("rides", cities), ("reversed", cities[::-1])]
    ]
    definitions = {
        "entities": [{"name": "rider", "keys": [{"name": "rider_id", "type": "int64"}]}],
        "views": [{"name": "trips", "entity": "rider", "features": [{"name": "count", "type": "int64"}]}],
        "services": services,
    }
    with atoll.Client(address, project="taxi") as client:
        client.apply(definitions)
        client.write("trips", {"rider_id": 1, "count": 3})
        started = pd.Timestamp.now("UTC")
        examples = pd.DataFrame({"rider_id": 1, "city": cities * 200, "event_time": started})
        manifest = client.training_set(examples, "rides").manifest
        client.register_model("fare", version="1", manifest=manifest)
        with pytest.raises(atoll.InvalidArgument, match="request:city has the categories"):
            client.register_model("fare", version="1", manifest=manifest, service="reversed")

        # Ten groups of two neighboring cities would keep their shares.
        for city in cities[::2] * 50:
            client.lookup("rides", shared={"rider_id": 1, "city": city}, timeout=30)
        _, drift = client.drift("rides", since=started).to_pylist()
        assert (drift["column"], drift["state"], drift["samples"]) == ("request:city", "drifted", 500)
        with pytest.raises(atoll.InvalidArgument, match="in the future"):
            client.drift("rides", since=started + pd.Timedelta("2h"))


def test_repeated_users_and_rounded_unit_vectors_raise_no_false_alarm(
    address: str, random: np.random.Generator
) -> None:
    definitions = """
    entities:
      - { name: user, keys: [{ name: user_id, type: int64 }] }
      - { name: item, keys: [{ name: item_id, type: int64 }] }
    views:
      - { name: profile, entity: user, features: [{ name: age, type: float64 }] }
      - { name: content, entity: item, features: [{ name: embedding, type: "vector<float32, 64>" }] }
    services:
      - name: feed
        features: ["profile:*", "content:*"]
        request: [{ name: position, type: int64 }]
        computed:
          - { name: decades, expression: "profile:age / 10" }
          - { name: mixed, expression: "profile:age + request:position" }
    """
    ids = np.arange(COUNT)
    vectors = random.normal(size=(COUNT, 64))

    def write_unit_vectors(vectors: np.ndarray) -> None:
        unit_vectors = vectors / np.linalg.norm(vectors, axis=1, keepdims=True)
        client.write("content", {"item_id": ids, "embedding": unit_vectors.astype(np.float32)}, timeout=60)

    with atoll.Client(address, project="ranking") as client:
        client.apply(yaml.safe_load(definitions))
        client.write("profile", {"user_id": ids, "age": random.normal(40, 10, COUNT)})
        write_unit_vectors(vectors)
        examples = pd.DataFrame({"user_id": ids // 40, "item_id": ids, "position": ids % 40})
        manifest = client.training_set(examples.assign(event_time=pd.Timestamp.now("UTC")), "feed").manifest
        assert {name: column["samples"] for name, column in manifest["summary"].items()} == {
            "profile:age": 50,
            "content:embedding": COUNT,
            "request:position": COUNT,
            "computed:decades": 50,
            "computed:mixed": COUNT,
        }
        anonymous = examples.assign(
            user_id=pd.array([None] * COUNT, "Int64"), event_time=pd.Timestamp.now("UTC")
        )
        with pytest.warns(atoll.HistoryWarning, match="the join key user_id is null"):
            summary = client.training_set(anonymous, "feed").manifest["summary"]
        assert summary["profile:age"]["samples"] == COUNT
        assert client.register_model("ranker", version="1", manifest=manifest).examples == COUNT

        write_unit_vectors(vectors.astype(np.float16).astype(np.float32) * np.float32(3))
        for key in ids[:LOOKUPS]:
            client.lookup("feed", shared={"user_id": key, "item_id": key, "position": key % 40}, timeout=30)
        states = {row["column"]: row["state"] for row in client.drift("feed").to_pylist()}
        assert (states["profile:age"], states["content:embedding"]) == ("too_few_samples", "stable")
