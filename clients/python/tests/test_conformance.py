"""Runs the cases of `conformance/` against a real server and DuckDB, and shows the SQL that they need."""

from __future__ import annotations

import os
import re
import uuid
from collections.abc import Callable
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pyarrow as pa
import pytest
import test_aggregate_sql
import test_stream_sql
import test_training_sql
import yaml

import atoll
from atoll._plan.sql import DUCKDB, SPARK
from atoll._queries import aggregate_sql, stored_sql
from atoll._queries.stream_history import plan_scan

CASES = sorted((Path(__file__).parents[3] / "conformance").glob("*.yaml"))
assert CASES

UNITS = {"d": timedelta(days=1), "us": timedelta(microseconds=1)}

# Builds a training set from a client, examples, and the other arguments of `training_set`.
Train = Callable[..., pa.Table]


def last_midnight() -> datetime:
    return datetime.now(UTC).replace(hour=0, minute=0, second=0, microsecond=0)


def read_time(text: str, midnight: datetime) -> datetime:
    assert re.fullmatch(r"([+-]\d+(d|us))+", text), text
    offsets = (int(count) * UNITS[unit] for count, unit in re.findall(r"([+-]\d+)([a-z]+)", text))
    return midnight + sum(offsets, timedelta())


def check_rows(result: pa.Table, expected_rows: list[dict[str, Any]]) -> None:
    result = result.rename_columns([name.replace("computed:", "case:") for name in result.column_names])
    for row, expected in zip(result.to_pylist(), expected_rows, strict=True):
        found = {name: expected[name] if name in ("id", "at") else row[f"case:{name}"] for name in expected}
        # As texts, 0.0 differs from -0.0 and from 0.
        assert repr(found) == repr(expected)


def run_case(path: Path, address: str, train: Train) -> None:
    case = yaml.safe_load(path.read_text())
    midnight = last_midnight()
    with atoll.Client(address, project=f"case_{uuid.uuid4().hex}") as client:
        entity = {"name": "thing", "keys": [{"name": "id", "type": "int64"}]}
        view = case["view"] | {"name": "case", "entity": "thing"}
        streams = []
        if "fields" in case:
            streams.append({"name": "events", "fields": entity["keys"] + case["fields"]})
            view["stream"] = "events"
        client.apply({"entities": [entity], "streams": streams, "views": [view]})
        selection: dict[str, Any] = {"features": ["case:*"]}
        if "computed" in case:
            service = {"name": "model", "inputs": ["case:*"], "computed": case["computed"]}
            client.apply({"services": [service]})
            selection = {"service": "model"}
        for row in case["input"]:
            send = client.delete if row.pop("delete", False) else client.write
            send(view.get("stream", "case"), row, event_time=read_time(row.pop("at"), midnight))
        ids = [row["id"] for row in case["served"]]
        served = client.lookup(**selection, rows={"id": ids}, timeout=30)
        times = [datetime.now(UTC)] * len(ids)
        if last_midnight() != midnight:
            # The windows have moved meanwhile.
            return run_case(path, address, train)
        check_rows(served.to_arrow(), case["served"])

        ids += [row["id"] for row in case["past"]]
        times += [read_time(row["at"], midnight) for row in case["past"]]
        trained = train(client, pa.table({"id": ids, "event_time": times}), **selection, known="event")
        check_rows(trained, case["served"] + case["past"])


@pytest.mark.filterwarnings("ignore::atoll.HistoryWarning")
@pytest.mark.parametrize("path", CASES, ids=lambda path: path.stem)
def test_lookups_and_duckdb_conform(path: Path, address: str) -> None:
    run_case(path, address, lambda client, rows, **options: client.training_set(rows, **options).to_arrow())


@pytest.mark.parametrize("engine", ["duckdb", "spark"])
def test_sql_matches_the_golden_files(engine: str) -> None:
    dialect = DUCKDB if engine == "duckdb" else SPARK
    rows = replace(test_training_sql.new_read("available", 60_000_000), dialect=dialect)
    rows = replace(rows, columns={position: rows.columns[position] for position in (0, 1, 2)})
    numbers = dict.fromkeys(rows.columns, 1_000)
    change_survey = stored_sql.ChangeSurvey(1_000, 1_000, numbers, numbers, [[0, 1], [2]], numbers)
    events = replace(test_aggregate_sql.new_read("available"), dialect=dialect)
    ranked = replace(events, columns={position: events.columns[position] for position in range(11, 15)})
    events = replace(events, columns={position: events.columns[position] for position in (0, 3, 5, 7, 8)})
    event_survey = aggregate_sql.EventSurvey(3_000, 2_000, {}, {"price": (0.25, 3.0)}, set(), set())
    stream = replace(test_stream_sql.new_read("served"), dialect=dialect)
    stream = replace(stream, columns={1: stream.columns[1]})
    scan = replace(plan_scan(stream, [], 0, test_stream_sql.at(900)), copied=(4_000, 5_000))
    plain_scan = plan_scan(events, [], 0, test_stream_sql.at(900))
    queries = {
        "functions": [aggregate_sql.write_query(ranked, event_survey, plain_scan).sql],
        "stream": [aggregate_sql.write_query(stream, event_survey, scan).sql],
        "rows": [stored_sql.write_survey(rows), stored_sql.write_queries(rows, change_survey)[0].sql],
        "events": [
            aggregate_sql.write_survey(events),
            aggregate_sql.write_query(events, event_survey, plain_scan).sql,
        ],
    }
    for name, texts in queries.items():
        path = Path(__file__).parent / "golden" / f"{name}.{engine}.sql"
        text = ";\n\n".join(texts) + "\n"
        if os.environ.get("ATOLL_REWRITE_GOLDEN_SQL"):
            path.write_text(text)
        assert path.read_text() == text, "if the change is intended, run this with ATOLL_REWRITE_GOLDEN_SQL=1"
