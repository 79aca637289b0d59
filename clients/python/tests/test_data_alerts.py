"""Planted faults raise their alerts: Prometheus's own tool applies the rules to a server's real metrics."""

from __future__ import annotations

import json
import subprocess
from copy import deepcopy
from pathlib import Path

import numpy as np
import pandas as pd
import pytest
import test_skipped_events as skipped
from operations.cluster import Topic
from server import read_metrics, run_server, wait_for
from shop import Shop
from test_drift import COUNT, DEFINITIONS, articles, random, save_each_second, serve, train  # noqa: F401
from test_regions import run_regions
from test_shop_events import Broker, broker  # noqa: F401

import atoll

pytestmark = pytest.mark.long

OBSERVABILITY = Path(__file__).parents[3] / "deploy" / "observability"
ALERTS = "AtollModelDrift|AtollValuesMissing|AtollCheckViolations|AtollViewFailsChecks"

Metrics = dict[str, float]


def check_alerts(folder: Path, healthy: Metrics, faulty: Metrics, expected_labels: list[str]) -> None:
    """Lets the metrics stay healthy for two hours, and demands these alerts in the 16 minutes after that."""
    prefixes = "atoll_model_", "atoll_service_", "atoll_check_"
    series = [
        {"series": name, "values": f"{healthy.get(name, '_')}x120 {value}x30"}
        for name, value in faulty.items()
        if name.startswith(prefixes)
    ]
    firing = f'ALERTS{{alertstate="firing", alertname=~"{ALERTS}"}}'
    query = f"group by (alertname, service, feature) (last_over_time({firing}[3h]))"
    expected = [{"labels": f"{{{labels}}}", "value": 1} for labels in expected_labels]
    checks = [
        {"expr": query, "eval_time": "119m", "exp_samples": []},
        {"expr": query, "eval_time": "137m", "exp_samples": expected},
    ]
    test = {"interval": "1m", "input_series": series, "promql_expr_test": checks}
    file = folder / "alerts.json"
    file.write_text(json.dumps({"rule_files": [str(OBSERVABILITY / "rules.yml")], "tests": [test]}))
    subprocess.run([OBSERVABILITY / "check.sh", "install"], check=True)
    promtool = subprocess.check_output([OBSERVABILITY / "check.sh", "path"], text=True).strip()
    subprocess.run([promtool, "test", "rules", file], check=True)


def test_shift_defaults_and_bad_values_raise_their_alerts(
    tmp_path: Path,
    articles: pd.DataFrame,  # noqa: F811
    random: np.random.Generator,  # noqa: F811
) -> None:
    def wait_for_series(name: str, count: int) -> None:
        def count_series() -> int:
            return sum(
                series.startswith(name) and value > 0 for series, value in read_metrics(address).items()
            )

        wait_for(f"{count} series of {name}", lambda: count_series() == count)

    services = "unchanged", "shifted", "flooded"
    checked = deepcopy(DEFINITIONS)
    checked["views"][0]["features"][1]["checks"] = {"max": 1}
    with run_server(tmp_path) as address, atoll.Client(address, project="news") as client:
        manifest = train(client, articles, random)
        for service in services:
            client.register_model("ranker", version="7", manifest=manifest, service=service)
            serve(client, service, random)
        client.apply(checked)
        wait_for_series("atoll_model_drift{", len(services))
        healthy = read_metrics(address)

        serve(client, "flooded", random, ids=100 * COUNT)
        client.write("content", articles.assign(polarity=articles["polarity"] + 1))
        serve(client, "shifted", random)
        # A change of the view makes the server sample it now, instead of in the next hour.
        checked["views"][0]["features"][1]["checks"]["min"] = -1
        client.apply(checked)
        wait_for_series("atoll_model_drifted_columns", 2)
        wait_for_series("atoll_check_failing_features", 1)
        faulty = read_metrics(address)

    expected = [
        'alertname="AtollModelDrift", service="shifted"',
        'alertname="AtollModelDrift", service="flooded"',
        'alertname="AtollValuesMissing", service="flooded"',
        'alertname="AtollCheckViolations", feature="polarity"',
        'alertname="AtollViewFailsChecks"',
    ]
    check_alerts(tmp_path, healthy, faulty, expected)


def test_kafka_records_are_counted_or_refused(broker: Broker, tmp_path: Path) -> None:  # noqa: F811
    topic = Topic(broker.address)
    fields = [
        {"name": "age", "type": "int64", "checks": {"min": 0, "on_violation": "reject"}},
        {"name": "score", "type": "float64", "checks": {"max": 1}},
    ]
    key = {"name": "user_id", "type": "int64"}
    total = {"name": "total", "aggregate": "sum", "of": "score", "window": "7d"}
    definitions = {
        "entities": [{"name": "user", "keys": [key]}],
        "sources": [{"name": name, "topic": topic.name, "brokers": "lab"} for name in ("rows", "events")],
        "streams": [{"name": "visits", "sources": ["events"], "fields": [key, *fields]}],
        "views": [
            {"name": "profile", "entity": "user", "from": {"source": "rows"}, "features": fields},
            {"name": "activity", "entity": "user", "stream": "visits", "features": [total]},
        ],
    }
    with run_regions(tmp_path, f'[kafka.lab]\nbrokers = ["{broker.address}"]\n', {"eu": "bucket"}) as [eu]:
        eu.client.apply(definitions)
        for user_id, age, score in (1, -1, 0.5), (2, 30, 7.0), (3, 30, 0.5):
            topic.send({"user_id": user_id, "age": age, "score": score})

        def look_up() -> list[list[float | None]]:
            features = ["profile:score", "activity:total"]
            result = eu.client.lookup(features=features, rows={"user_id": [1, 2, 3]}, timeout=30)
            return [result.to_dict()[name] for name in features]

        wait_for("the last record", lambda: [values[2] for values in look_up()] == [0.5, 0.5])
        scores, totals = look_up()
        assert (scores, totals[1:], bool(totals[0])) == ([None, 7.0, 0.5], [7.0, 0.5], False)
        metrics = read_metrics(f"127.0.0.1:{eu.port}").items()
        violations = [name for name, count in metrics if name.startswith("atoll_check_violations") and count]
        assert {tuple(name.split('"')[3::2]) for name in violations} == {
            (view, *check) for view in ("profile@1", "visits") for check in [("age", "min"), ("score", "max")]
        }


def test_filter_that_matches_no_event_reaches_the_metrics(tmp_path: Path) -> None:
    def count_unmatched() -> list[float]:
        metrics = read_metrics(address).items()
        return [value for series, value in metrics if series.startswith("atoll_view_unmatched_filters{")]

    with run_server(tmp_path) as address, Shop(address, tmp_path) as store:
        store.define(skipped.STREAM + skipped.BUYING)
        wait_for("the first sample", lambda: count_unmatched() == [0])
        skipped.write_unmatched_events(store)
        wait_for("a sample after the events", lambda: count_unmatched() == [1])
