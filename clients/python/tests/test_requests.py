"""What real requests have: views without an entity, null keys, request features, categories and times."""

from __future__ import annotations

import json
import urllib.error
import urllib.request
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd
import pyarrow as pa
import pytest
from deltalake import DeltaTable
from server import wait_for
from test_replace import now, run_atoll

import atoll
from atoll.definitions import Entity, Feature, Key, Project, RequestFeature, Service, View

NAN = float("nan")
JOINED = datetime(2024, 1, 1, 0, 0, 1, 500_000, UTC)
ROWS = {"item": ["a", None, "b"], "score": [0.25, 2.0, None]}
# The tier and time of the user, the kind of the item, the rate, and the request.
EXPECTED = [
    [1, JOINED.timestamp(), 0, 0.5, 9, 1, 0.25],
    [1, JOINED.timestamp(), 1, 0.5, 9, 1, 2],
    [1, JOINED.timestamp(), NAN, 0.5, 9, 1, NAN],
]
SHARED = {"user": 1, "hour": 9, "device": "phone"}


def define(client: atoll.Client) -> None:
    user, item = Entity("user", [Key("user", "int64")]), Entity("item", [Key("item", "string")])
    tier, joined = Feature("tier", "string", categories=["gold", "basic"]), Feature("joined", "timestamp")
    views = [
        View("profile", user, [tier, joined], owner="growth", description="What users chose", freshness="1h"),
        View(
            "catalog",
            item,
            [Feature("kind", "string", default="new", categories=["toy", "new"])],
            freshness="1h",
        ),
        View("market", None, [Feature("rate", "float64")]),
        View("unused", None, [Feature("rate", "float64")], freshness="1h"),
    ]
    device = RequestFeature("device", "string", ["desktop", "phone"])
    request = [RequestFeature("hour", "int32"), device, RequestFeature("score", "float32")]
    service = Service("model", ["profile:*", "catalog:*", "market:*"], request=request, log="100%")
    client.apply(Project(entities=[user, item], views=views, services=[service]))
    client.write("profile", {"user": 1, "tier": "basic", "joined": JOINED})
    client.write("catalog", {"item": ["a", "b"], "kind": ["toy", "unheard of"]}, event_time=JOINED)
    client.write("market", {"rate": 0.5})


def new_examples(**changes: Any) -> pa.Table:
    columns = {name: [value] * 3 for name, value in (SHARED | {"at": datetime.fromisoformat(now())}).items()}
    return pa.table(columns | ROWS | changes)


def double_score(features: atoll.Features) -> Any:
    return features["request:score"] * features["market:rate"] * 4


@pytest.fixture
def site(address: str, request: pytest.FixtureRequest) -> Iterator[atoll.Client]:
    with atoll.Client(address, project=request.node.name[:40]) as client:
        define(client)
        yield client


def test_model_gets_the_same_inputs_in_training_and_serving(site: atoll.Client) -> None:
    for matrix in None, "float64":
        served = site.lookup("model", shared=SHARED, rows=ROWS, matrix=matrix)
        np.testing.assert_array_equal(served.to_numpy(), EXPECTED)
        assert served.statuses[1].tolist() == [1, 1, atoll.Status.NOT_FOUND, 1, 1, 1, 1]
    served = site.lookup("model", shared=SHARED, rows=ROWS).with_features(double=double_score)
    with pytest.warns(atoll.HistoryWarning, match="1 example, the join key item"):
        training = site.training_set(new_examples(), "model", time="at").with_features(double=double_score)
    np.testing.assert_array_equal(training.to_numpy(), np.c_[EXPECTED, [0.5, 4, NAN]])
    np.testing.assert_array_equal(training.to_numpy(), served.to_numpy(), strict=True)
    frame = served.to_pandas(names="view__feature")
    pd.testing.assert_frame_equal(training.to_pandas(names="view__feature").loc[:, frame.columns], frame)
    assert frame["profile__tier"].cat.categories.tolist() == ["gold", "basic"]
    assert frame["catalog__kind"].cat.codes.tolist() == [0, 1, -1]


def test_function_gets_exact_values_from_a_matrix_or_none(site: atoll.Client) -> None:
    def compute(matrix: Any, function: Any) -> Any:
        return site.lookup("model", shared=SHARED, rows=ROWS, matrix=matrix).with_features(it=function)["it"]

    for function in double_score, lambda r: r["request:score"] / 3, lambda r: r.values("request:hour") >> 1:
        np.testing.assert_array_equal(compute("float64", function), compute(None, function), strict=True)
    with pytest.raises(atoll.InvalidArgument, match="has rounded market:rate, so your function"):
        compute("float32", lambda r: r["market:rate"])


def test_anonymous_visitor_lacks_only_its_own_columns(site: atoll.Client) -> None:
    for user in None, NAN, pd.NA:
        result = site.lookup("model", shared=SHARED | {"user": user}, rows=pd.DataFrame(ROWS))
        np.testing.assert_array_equal(result.to_numpy(), [[NAN, NAN, *row[2:]] for row in EXPECTED])
    users = site.lookup(features=["profile:tier"], rows={"user": pd.Series([None, 1])}).to_pandas(keys=True)
    assert (users["user"].tolist(), users["profile:tier"].cat.codes.tolist()) == ([None, 1], [-1, 1])


def test_wrong_request_features_are_named(site: atoll.Client) -> None:
    for shared in (
        {"user": 1, "device": "phone"},
        SHARED | {"hour": "nine"},
        SHARED | {"hour": 9.5},
        SHARED | {"hour": 2**40},
    ):
        with pytest.raises(atoll.InvalidArgument, match="hour"):
            site.lookup("model", shared=shared, rows=ROWS)
    site.lookup("model", shared=SHARED, rows={"item": ["a"], "score": np.array(["NaT"], "datetime64[us]")})
    with pytest.raises(atoll.InvalidArgument, match="score has type float32, but the value is a timestamp"):
        site.lookup("model", shared=SHARED | {"score": JOINED}, rows={"item": ["a"]})
    site.apply(
        Project(services=[Service("timed", ["market:*"], request=[RequestFeature("at", "timestamp")])])
    )
    for at, expected in (None, NAN), (JOINED, JOINED.timestamp()):
        np.testing.assert_array_equal(site.lookup("timed", shared={"at": at}).to_numpy(), [[0.5, expected]])
    with pytest.raises(atoll.InvalidArgument, match="at has type timestamp, but the value is a number"):
        site.lookup("timed", shared={"at": 1_790_000_000})
    long_text = site.lookup("model", shared=SHARED | {"device": "x" * 5_000}, rows=ROWS)["request:device"]
    assert len(long_text[0]) == 5_000
    with pytest.raises(atoll.InvalidArgument, match="'hour'; it is a request feature"):
        site.training_set(new_examples().drop_columns("hour"), "model", time="at")


def test_request_is_logged_and_causes_no_skew(site: atoll.Client) -> None:
    site.lookup("model", shared=SHARED, rows=ROWS)
    wait_for("the log", lambda: site.skew_report("model").to_pandas()["values"].tolist() == [1, 1, 2, 1])
    assert site.skew_report("model").unexplained == 0

    def read_log(view: str) -> list[Any]:
        table = DeltaTable(site.history(view).table_uri.replace("/views/", "/lookups/"))
        return [(it["_row"], json.loads(it["_request"])) for it in pa.table(table.scan()).to_pylist()]

    requests = [{"hour": 9, "device": "phone", "score": score} for score in ROWS["score"]]
    assert read_log("catalog") == list(enumerate(requests))
    assert read_log("profile") == [(None, requests)]


def test_view_without_an_entity_works_with_each_command(site: atoll.Client, tmp_path: Path) -> None:
    def read() -> Any:
        return site.lookup(features=["market:rate"]).to_dict()["market:rate"][0]

    moment = now()
    assert site.sample("market") == [{"rate": 0.5}]
    assert run_atoll(site, "export", "--view", "market", "--to", tmp_path / "out").startswith("0 ")
    with pytest.raises(atoll.InvalidArgument, match="has no entity"):
        site.delete("market", {"user": 1})
    site.delete("market", {})
    assert read() is None
    assert run_atoll(site, "view", "restore", "market", "--as-of", moment).startswith("0 ")
    assert "0.5" in run_atoll(site, "explain", "--view", "market")
    assert "0.5" in run_atoll(site, "get", "--features", "market:rate")
    assert run_atoll(site, "delete", "--view", "market").startswith("0 ")
    assert read() is None
    assert run_atoll(site, "load", "--view", "market", "--replace", "--file", tmp_path / "out").startswith(
        "0 "
    )
    assert read() == 0.5
    site.replace("market", pa.table({"rate": [0.75]}))
    examples = {"event_time": [datetime.fromisoformat(it) for it in (moment, now())]}
    assert site.training_set(examples, features=["market:rate"]).to_numpy().tolist() == [[0.5], [0.75]]


def test_other_clients_send_request_features_too(site: atoll.Client, address: str) -> None:
    host, _, port = address.rpartition(":")

    def post(path: str, body: object) -> Any:
        url, headers = f"http://{host}:{int(port) + 1}{path}", {"content-type": "application/json"}
        with urllib.request.urlopen(
            urllib.request.Request(url, json.dumps(body).encode(), headers)
        ) as response:
            return json.load(response)

    project = site._core.project
    answer = post("/v1/lookup", {"project": project, "service": "model", "shared": SHARED, "rows": ROWS})
    assert answer["features"][-1]["values"] == ROWS["score"]
    with pytest.raises(urllib.error.HTTPError) as refusal:
        post("/v1/delete", {"project": project, "view": "market", "keys": [{"user": 1}]})
    with refusal.value:
        assert b"the view has no entity" in refusal.value.read()
    entities = {name: [value] * 2 for name, value in SHARED.items()} | {
        "item": ["a", "b"],
        "score": [1.5, None],
    }
    answer = post(
        f"/feast/{project}/get-online-features",
        {"feature_service": "model", "entities": entities, "full_feature_names": True},
    )
    values = dict(zip(answer["metadata"]["feature_names"], (it["values"] for it in answer["results"])))
    assert (values["market__rate"], values["request__score"]) == ([0.5, 0.5], [1.5, None])
    shared = [f"{name}={value}" for name, value in SHARED.items()]
    assert "1.75" in run_atoll(
        site, "get", "--service", "model", "--shared", *shared, "--rows", "item=a", "score=1.75"
    )


def test_use_and_freshness_of_views_are_shown(site: atoll.Client) -> None:
    for _ in range(3):
        site.lookup("model", shared=SHARED, rows=ROWS)
    stats = site.stats("catalog")
    assert (stats.writes_last_hour, stats.lookups_last_hour) == (2, 3)
    assert stats.last_write is not None and stats.last_write > JOINED + timedelta(days=1)
    assert site.status().freshness == {"profile@1": "fresh", "catalog@1": "late", "unused@1": "empty"}
    definitions = site.definitions()
    for shown in site, definitions.view("profile"), definitions.service("model"):
        assert "growth" in shown._repr_html_() and "What users chose" in shown._repr_html_()
