"""The logged lookups and the skew report of services with computed features and keys from features."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from deltalake import DeltaTable
from server import wait_for
from shop import PAST, Shop
from test_erasure import start_cluster
from test_skew import rewrite

import atoll

NEWS = """
entities:
  - { name: article, keys: [{ name: article_id, type: int64 }] }
  - { name: writer, keys: [{ name: writer_id, type: int64 }] }
views:
  - { name: profile, features: [{ name: level, type: int32 }] }
  - name: content
    entity: article
    features: [{ name: author, type: int64 }, { name: topics, type: "vector<float32, 2>" }]
  - { name: fame, entity: writer, features: [{ name: fans, type: int64, default: -1 }] }
services:
  - name: feed
    features: [{ features: "fame:*", as: author, keys: { writer_id: "content:author" } }]
    inputs: ["content:*", "profile:level", "request:query"]
    request: [{ name: boost, type: float64 }, { name: query, type: "vector<float32, 2>" }]
    computed:
      - { name: doubled, expression: "2 * profile:level", default: 0.0 }
      - { name: score, expression: "doubled + author:fans * boost + article_id" }
      - { name: relevance, expression: "dot(query, content:topics)" }
    log: 100%
"""


@pytest.fixture
def news(store: Shop) -> Shop:
    store.define(NEWS)
    store.write("profile", {"id": 1, "level": 50})
    store.write("fame", {"writer_id": [7, 8], "fans": [70, 80]})
    store.write("content", {"article_id": [1, 2], "author": [7, 7], "topics": [[1.0, 0.0]] * 2})
    return store


def look_up(news: Shop, articles: list[int], user: int | None = 1, **options: Any) -> dict[str, list[Any]]:
    rows = {"article_id": articles, "boost": [2.0] * len(articles)}
    shared = {"id": user, "query": [0.5, 4.0]}
    return news.lookup("feed", shared=shared, rows=rows, timeout=30, **options).to_dict()


def read_log(client: atoll.Client, view: str, column: str) -> list[Any]:
    table = DeltaTable(client.history(view).table_uri.replace("/views/", "/lookups/"))
    return list(pa.table(table.scan())[column].to_pylist())


def list_differences(report: atoll.SkewReport, *columns: str) -> dict[str, tuple[Any, ...]]:
    rows = report.differences.to_pylist()
    by_feature = {row["feature"]: tuple(row[column] for column in columns) for row in rows}
    assert len(by_feature) == len(rows), rows
    return by_feature


def test_difference_of_an_input_is_followed_through_keys_and_expressions(news: Shop) -> None:
    article = {"article_id": [3], "author": [8], "topics": [[1.0, 1.0]]}
    news.backfill("content", article, event_time=PAST, known_after="0s")
    assert look_up(news, [1, 2, 3, 4])["computed:score"] == [241, 242, 101, 102]

    report = news.skew_report("feed")
    assert list_differences(report, "key", "served", "trained", "inputs", "trained_key") == {
        "content:author": ("article_id=3", None, "8", None, None),
        "content:topics": ("article_id=3", None, "[1.0, 1.0]", None, None),
        "author:fans": ("", "-1", "80", "content:author", "writer_id=8"),
        "computed:score": ("article_id=3, id=1", "101.0", "263.0", "author:fans", None),
        "computed:relevance": ("article_id=3, id=1", None, "4.5", "content:topics", None),
    }
    assert set(report.differences["cause"].to_pylist()) == {"backfill"}
    assert (report.other_keys, report.not_compared) == ({"author:fans": 1}, {})
    counts = report.to_pandas()["values"]
    assert counts[["author:fans", "computed:doubled", "computed:score"]].tolist() == [4, 1, 4]

    assert read_log(news, "fame", "writer_id") == [7, 7, None, None]
    requests = list(map(json.loads, read_log(news, "fame", "_request")))
    assert requests == [{"boost": 2.0, "query": [0.5, 4.0]}] + [{"boost": 2.0}] * 3


def test_wrong_key_in_the_history_leaves_all_that_follows_unexplained(news: Shop) -> None:
    look_up(news, [1])
    for file in news.history("content").file_uris():
        rows = pq.read_table(file)
        authors = pa.array([8] * len(rows))
        rewrite(Path(file), rows.set_column(rows.column_names.index("author"), "author", authors))
    assert list_differences(news.skew_report("feed"), "key", "trained_key", "cause") == {
        "content:author": ("article_id=1", None, "unexplained"),
        "author:fans": ("writer_id=7", "writer_id=8", "unexplained"),
        "computed:score": ("article_id=1, id=1", None, "unexplained"),
    }


def test_value_whose_input_is_not_logged_is_not_compared(news: Shop) -> None:
    look_up(news, [1, 2], user=None)
    report = news.skew_report("feed")
    assert report.not_compared == {"computed:doubled": 2, "computed:score": 2}
    assert report.to_pandas()["values"][["computed:score", "computed:relevance"]].tolist() == [0, 2]
    assert "4 values not compared" in str(report)


def test_lookup_without_defaults_is_repeated_without_them(news: Shop) -> None:
    look_up(news, [4], user=2, defaults=False)
    assert list_differences(news.skew_report("feed"), "served", "trained", "cause") == {
        "author:fans": (None, "-1", "definitions"),
        "computed:doubled": (None, "0.0", "definitions"),
        "computed:score": (None, "2.0", "definitions"),
    }


def test_input_that_outgrew_its_type_is_unavailable_on_both_sides(news: Shop) -> None:
    news.define(NEWS.replace("int32", "int64"))
    news.write("profile", {"id": 2, "level": 2**40})
    assert look_up(news, [1], user=2, on_unavailable="serve")["computed:doubled"] == [None]
    report = news.skew_report("feed")
    assert set(list_differences(report)) <= {"profile:level"}
    assert (report.unexplained, report.to_pandas()["values"]["computed:doubled"]) == (0, 1)


@pytest.mark.long
def test_erasure_removes_the_logged_keys_that_came_from_a_person(tmp_path: Path) -> None:
    entities = [{"name": name, "keys": [{"name": name, "type": "string"}]} for name in ("user", "device")]
    views = [
        {"name": "profile", "entity": "user", "features": [{"name": "phone", "type": "string"}]},
        {"name": "risk", "entity": "device", "features": [{"name": "score", "type": "int64"}]},
    ]
    role = {"features": "risk:*", "as": "phone", "keys": {"device": "profile:phone"}}
    service = {"name": "fraud", "features": [role], "inputs": ["profile:phone"], "log": "100%"}
    with start_cluster(tmp_path / "cluster", ["eu"]) as [region]:
        client = region.client
        client.apply({"entities": entities, "views": views, "services": [service]})
        for user in ("ada", "grace"):
            client.write("profile", {"user": user, "phone": f"phone of {user}"})
            client.history("profile")
            client.lookup("fraud", rows={"user": [user]}, timeout=30)
        assert client.skew_report("fraud").to_pandas()["values"]["phone:score"] == 2
        client.erase("user", {"user": ["ada"]})
        wait_for("the erasure", lambda: read_log(client, "risk", "device") == ["phone of grace"])
