"""Lookups of a service with computed features, hidden inputs, a key from a feature and a vector."""

from __future__ import annotations

import json
import subprocess
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from typing import Any

import numpy as np
import pandas as pd
import polars as pl
import pyarrow as pa
import pytest
from server import find_binary

import atoll
from atoll.definitions import (
    ComputedFeature,
    Entity,
    EventField,
    Events,
    Feature,
    Key,
    Project,
    RequestFeature,
    Role,
    Service,
    View,
)

VECTOR = "vector<float32, 2>"
SEARCH = Service(
    "search",
    [Role("fame:fans", "author", {"author_id": "content:author_id"})],
    inputs=["content:*", "request:query"],
    request=[RequestFeature("query", VECTOR)],
    computed=[
        ComputedFeature("score", "dot(content:embedding, query)", default=-1.0),
        ComputedFeature("size", "if(author:fans > 10, 'large', 'small')", categories=["small", "large"]),
    ],
)
CLOCK = Service(
    "clock",
    inputs=["request:at"],
    request=[RequestFeature("at", "timestamp")],
    computed=[ComputedFeature("hour_of_day", "hour(at)")],
)
AGGREGATES = [
    Feature("p90", aggregate="percentile", of="dwell", p=0.9, window="1d", where={"dwell": {">=": 0.5}}),
    Feature(
        "timed", aggregate="count", window="1d", half_life=timedelta(hours=6), where={"dwell": {"!=": None}}
    ),
]
PROJECT = Project(
    entities=[Entity("article", [Key("id", "int64")]), Entity("writer", [Key("author_id", "int64")])],
    views=[
        View("content", "article", [Feature("author_id", "int64"), Feature("embedding", VECTOR)]),
        View("fame", "writer", [Feature("fans", "int64", default=0)]),
        View("reads", "article", AGGREGATES, events=Events([EventField("dwell", "float64")])),
    ],
    services=[SEARCH, CLOCK],
)


@pytest.fixture(scope="module")
def news(address: str) -> Iterator[atoll.Client]:
    with atoll.Client(address, project="computed_lookups") as client:
        client.apply(PROJECT)
        client.write("content", {"id": [1, 2], "author_id": [7, None], "embedding": [[1, 2], [3, 4]]})
        client.write("fame", {"author_id": [7], "fans": [50]})
        yield client


def test_definitions_can_be_read_and_applied_again(news: atoll.Client) -> None:
    definitions = news.definitions()
    for unchanged in PROJECT, definitions.content:
        plan = news.plan(unchanged)
        assert (plan.changes, plan.errors) == ([], [])
    assert "hour_of_day" in str(definitions)
    assert [(row["features"], row["from"], row["hidden"]) for row in definitions.service("search").rows] == [
        ("fame:fans", "author_id = content:author_id", None),
        ("computed:score", "dot(content:embedding, query)", None),
        ("computed:size", "if(author:fans > 10, 'large', 'small')", None),
        ("content:*", None, "yes"),
        ("request:query", None, "yes"),
    ]


@pytest.mark.parametrize("query", [[10, 0.5], np.array([10, 0.5], np.float32), pd.Series([10, 0.5])])
def test_columns_and_matrices_have_the_computed_features(news: atoll.Client, query: Any) -> None:
    for matrix in None, "float32", "float64":
        result = news.lookup("search", shared={"query": query}, rows={"id": [1, 2, 3]}, matrix=matrix)
        assert result.columns == ["author:fans", "computed:score", "computed:size"]
        assert result.to_numpy().tolist() == [[50, 11, 1], [0, 32, 0], [0, -1, 0]]


def test_python_functions_get_computed_features_unless_a_matrix_has_rounded_them(news: atoll.Client) -> None:
    def scale(**options: Any) -> list[float]:
        result = news.lookup("search", shared={"query": [10, 0.5]}, rows={"id": [1, 2, 3]}, **options)
        extended = result.with_features(scaled=lambda features: features["computed:score"] * features["id"])
        return extended["scaled"].tolist()

    assert scale() == scale(matrix="float64") == [11, 64, -3]
    with pytest.raises(atoll.InvalidArgument, match="has rounded computed:score"):
        scale(matrix="float32")


@pytest.mark.parametrize("to_table", [dict, pd.DataFrame, pl.DataFrame, pa.table])
def test_each_row_can_have_its_own_vector_or_none(news: atoll.Client, to_table: Any) -> None:
    rows = to_table({"id": [1, 2], "query": [None, [1.0, 1.0]], "unused": [[1.0], [1.0, 2.0]]})
    assert news.lookup("search", rows=rows)["computed:score"].tolist() == [-1, 7]


def test_rows_can_consist_of_vectors_alone(news: atoll.Client) -> None:
    for queries, scores in (np.eye(2), [3, 4]), (np.empty((0, 2)), []):
        result = news.lookup("search", shared={"id": 2}, rows={"query": queries})
        assert result["computed:score"].tolist() == scores


def test_wrong_values_of_hidden_request_features_are_refused(news: atoll.Client) -> None:
    with pytest.raises(atoll.InvalidArgument, match="3 elements; give 2"):
        news.lookup("search", shared={"id": 1, "query": np.ones(3)})
    noon = datetime(2026, 1, 1, 12, tzinfo=UTC)
    assert news.lookup("clock", shared={"at": noon}).to_numpy().tolist() == [[12]]
    with pytest.raises(atoll.InvalidArgument, match="give a datetime"):
        news.lookup("clock", shared={"at": int(noon.timestamp())})


def test_command_line_looks_up_and_explains_the_service(news: atoll.Client, address: str) -> None:
    def run(*arguments: str) -> str:
        options = ["--gateway", address, "--project", "computed_lookups", "--service", "search"]
        return subprocess.check_output([str(find_binary()), *arguments, *options], text=True)

    response = json.loads(run("get", "--rows", "id=1,2", "query=[1,1],null", "--output", "json"))
    assert response["features"][1]["values"] == [3, -1]
    assert "Round 2: fame@1 as author, author_id=7 from content:author_id" in run(
        "explain", "id=1", "query=[1,1]"
    )
    explanation = json.loads(run("explain", "id=3", "query=[1,1]", "--output", "json"))
    assert [read["reason"] for read in explanation["reads"]] == [None, "content:author_id is NOT_FOUND"]
    assert explanation["computed"][0]["reason"] == "content:embedding is NOT_FOUND"
