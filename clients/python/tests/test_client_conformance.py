"""Runs the cases that all clients share. `conformance/README.md` describes their format."""

from __future__ import annotations

import base64
import json
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import numpy as np
import pytest

import atoll

FOLDER = Path(__file__).parents[3] / "conformance" / "clients"
FILE = json.loads((FOLDER / "cases.json").read_text(encoding="utf-8"))


@pytest.fixture(scope="module")
def client(address: str) -> Iterator[atoll.Client]:
    with atoll.Client(address, project="conformance") as client:
        client.apply(FOLDER / "definitions.yaml")
        yield client


def parse(value: Any, kind: str) -> Any:
    """Converts a value, or a list of values, from JSON."""
    if isinstance(value, list):
        return [parse(element, kind) for element in value]
    if value is not None and "bytes" in kind:
        return base64.b64decode(value)
    if value is not None and "timestamp" in kind:
        is_now = value == "now"
        return datetime.now(UTC) if is_now else datetime.fromisoformat(value.replace("Z", "+00:00"))
    return value


def parse_columns(columns: dict[str, Any] | None, types: dict[str, str]) -> dict[str, Any] | None:
    return columns and {name: parse(values, types[name]) for name, values in columns.items()}


def check_write(client: atoll.Client, step: dict[str, Any], types: dict[str, str]) -> bytes:
    write = step["write"]
    data = parse_columns(write["keys"] | write["features"], types) or {}
    if "event_times" in write:
        data["at"] = parse(write["event_times"], "timestamp")
    result = client.write(
        write["view"], data, event_time="at" if "at" in data else None, on_rejected="skip", timeout=60
    )
    outcome = {name: getattr(result, name) for name in ("accepted", "superseded", "expired")}
    rejected = [{"row": row.row, "reason": row.reason} for row in result.rejected_rows]
    assert outcome | {"rejected": rejected} == step.get("written")
    return result.consistency_token


def check_lookup(
    client: atoll.Client, step: dict[str, Any], types: dict[str, str], token: bytes | None
) -> None:
    lookup = step["lookup"]
    arguments: dict[str, Any] = {
        "features": lookup.get("features"),
        "shared": parse_columns(lookup.get("shared"), types),
        "rows": parse_columns(lookup.get("rows"), types),
        "defaults": not lookup.get("without_defaults"),
        "consistency_token": token,
        "timeout": 60,
    }
    result = client.lookup(lookup.get("service"), **arguments)
    if "columns" in step:
        assert result.columns == [column["name"] for column in step["columns"]]
        values = result.to_dict()
        for index, column in enumerate(step["columns"]):
            name = column["name"]
            assert values[name] == parse(column["values"], types[name.partition(":")[2]]), name
            assert [atoll.Status(status).name for status in result.statuses[:, index]] == column["statuses"]
    if "matrix" in step:
        for dtype in "float32", "float64":
            expected = np.array(step["matrix"], np.float64).astype(dtype)
            from_gateway = client.lookup(lookup.get("service"), matrix=dtype, **arguments)
            np.testing.assert_array_equal(result.to_numpy(dtype), expected, strict=True)
            np.testing.assert_array_equal(from_gateway.to_numpy(), expected, strict=True)


@pytest.mark.parametrize("case", FILE["cases"], ids=lambda case: case["name"])
def test_client_passes_the_shared_case(client: atoll.Client, case: dict[str, Any]) -> None:
    types = FILE["types"] | case.get("types", {})
    token = None
    for step in case["steps"]:
        reason = None
        try:
            if "write" in step:
                token = check_write(client, step, types)
            else:
                check_lookup(client, step, types, token)
        except atoll.Error as error:
            if "error" not in step:
                raise
            reason = error.reason
        assert reason == step.get("error"), step
