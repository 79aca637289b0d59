"""Runs the cases of `conformance/` against the lookups and the training sets of a real server."""

from __future__ import annotations

import re
import uuid
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pyarrow as pa
import pytest
import yaml

import atoll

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
def test_lookups_and_training_sets_conform(path: Path, address: str) -> None:
    run_case(path, address, lambda client, rows, **options: client.training_set(rows, **options).to_arrow())
