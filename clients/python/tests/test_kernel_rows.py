"""A training set equals a replay of the merge rule, on random histories of three regions."""

from __future__ import annotations

import json
import math
import random
from pathlib import Path
from typing import Any

import numpy as np
import pyarrow as pa
import pytest
from deltalake import DeltaTable, write_deltalake

from atoll import _messages as messages
from atoll._history.access import HistoryTable
from atoll._scans.view_history import ViewHistory, new_changes_schema, new_delays_schema
from atoll._scans.view_read import Known, ViewRead, Visibility
from atoll._training.examples import Examples
from atoll._training.job import Engine
from atoll._training.local_engine import Budget, LocalEngine
from atoll._training.rounds import Round

SECOND = 1_000_000
START = 1_700_000_000 * SECOND
REGION, REGIONS = 1, [1, 2, 3]

# For each feature: its type, how regions combine, its default, and the values that it takes.
FEATURES: dict[str, tuple[str, str, object, list[Any]]] = {
    "text": ("string", "latest", "none", list("abcdef")),
    "taste": ("vector<float32, 2>", "latest", None, [[1.0, 2.0], [3.0, 4.0]]),
    "total": ("int64", "sum", 0, [1, 20, 300, 2**63 - 1, -(2**63)]),
    "weight": ("float32", "sum", None, [1.0, 2.0**24, 2.0**127, -(2.0**127), math.nan]),
    "lowest": ("float64", "min", None, [1.0, 2.0, -math.inf, math.nan]),
    "highest": ("int32", "max", -1, [1, 2, 3]),
}


def new_read(known: Known, ttl: int | None) -> ViewRead:
    key = messages.TrainingKey(name="user_id", type="int64", table_column="user_id")
    columns = [
        messages.TrainingColumn(
            name=name,
            table_column=name,
            type=kind,
            stored_type=kind,
            steps=[
                messages.PlanStep(
                    operation="PLAN_OPERATION_"
                    + ("LATEST" if combine == "latest" else f"{combine.upper()}_OF_REGIONS")
                )
            ],
            default_json=None if default is None else json.dumps(default),
        )
        for name, (kind, combine, default, _) in FEATURES.items()
    ]
    view = messages.TrainingView(name="view@1", keys=[key], ttl_us=ttl)
    return ViewRead(view, dict(enumerate(columns)), Visibility(known, REGION, REGIONS))


def to_plan(read: ViewRead) -> messages.DescribeTrainingSetResponse:
    return messages.DescribeTrainingSetResponse(views=[read.view], columns=read.columns.values())


def compute_columns(engine: Engine, read: ViewRead, history: ViewHistory) -> pa.Table:
    engine.compute(Round(engine, [(read, history)]))
    return pa.table(engine.result.columns) if isinstance(engine, LocalEngine) else engine.result.toArrow()


def compute_features(engine: Engine, read: ViewRead, history: ViewHistory) -> pa.Table:
    """Returns the features by their names."""
    table = compute_columns(engine, read, history)
    return pa.table({column.name: table[f"_value{position}"] for position, column in read.columns.items()})


def new_local_engine(examples: pa.Table, plan: Any, **options: Any) -> LocalEngine:
    return LocalEngine(Examples(examples, plan, "at:us"), **options)


def run_locally(examples: pa.Table, read: ViewRead, history: ViewHistory) -> pa.Table:
    return compute_features(new_local_engine(examples, to_plan(read)), read, history)


def new_history(key: int) -> tuple[list[dict[str, Any]], dict[str, int]]:
    """Returns the changes of a key, and an outage of the link from region 2. Equal times are frequent."""
    draw = random.Random(key)
    cut = START + draw.randint(0, 40) * SECOND
    last, arrival = cut + 15 * SECOND, cut + 17 * SECOND
    delay = {"region": REGION, "origin": 2, "residency": 0, "shard": key}
    changes = []
    for number in range(draw.randint(0, 40)):
        origin, written = draw.choice(REGIONS), START + draw.randint(0, 60) * SECOND
        is_backfill, is_deleted = draw.random() < 0.1, draw.random() < 0.1
        is_erased = is_deleted and draw.random() < 0.1
        names = [] if is_deleted else draw.sample(list(FEATURES), 3)
        values = {name: None if draw.random() < 0.2 else draw.choice(FEATURES[name][3]) for name in names}
        seen = arrival if origin == 2 and cut <= written <= last else written + SECOND
        changes.append(
            values
            | {
                "user_id": key,
                "event_time": written - draw.choice([0, 0, 1, 2, 5, 20, -3]) * SECOND,
                "_known_time": written,
                "_write_time": (written // 1000 << 16) + number,
                "_origin": origin,
                "_shard": key,
                "_value_region": None if is_deleted else draw.choice([origin, origin, 1]),
                "_deleted": is_deleted,
                "_erased": is_erased,
                "_backfill": is_backfill,
                "_nulls": [name for name in values if values[name] is None] or None,
                "seen": written if origin == REGION or is_backfill else seen,
            }
        )
    return changes, delay | {"first_known_time": cut, "last_known_time": last, "arrival_time": arrival}


def is_visible(change: dict[str, Any], known: Known, now: int) -> bool:
    has_arrived, is_earlier = change["seen"] <= now, change["event_time"] < now
    return {"available": has_arrived and is_earlier, "served": has_arrived, "event": is_earlier}[known]


def look_up(changes: list[dict[str, Any]], known: Known, ttl: int | None, now: int) -> dict[str, object]:
    """Applies the visible changes in the order of their versions, and answers as a gateway does."""
    cells: dict[tuple[str, int], tuple[int, Any]] = {}
    for change in sorted(changes, key=lambda it: (it["event_time"], it["_write_time"], it["_origin"])):
        is_counted = is_visible(change, known, now) and not (known == "served" and change["_backfill"])
        if not is_counted and not change["_erased"]:
            continue
        if change["_deleted"]:
            cells.clear()
        for name in FEATURES.keys() & change:
            region = 0 if FEATURES[name][1] == "latest" else change["_value_region"]
            cells[name, region] = (change["event_time"], change[name])
    row = {}
    for name, (kind, method, default, _) in FEATURES.items():
        own = [cells[cell] for cell in sorted(cells) if cell[0] == name]
        served = [value for event_time, value in own if ttl is None or event_time >= now - ttl]
        values = [value for value in served if value is not None]
        row[name] = combine(values, kind, method) if values else None if served else default
    return row


def combine(values: list[Any], kind: str, method: str) -> object:
    if method == "latest":
        return values[0]
    if any(map(math.isnan, values)):
        return math.nan
    if method != "sum":
        return min(values) if method == "min" else max(values)
    if kind == "int64":
        return max(-(2**63), min(2**63 - 1, sum(values)))
    total = 0.0
    for value in values:
        total += value
    with np.errstate(over="ignore"):
        return float(np.float32(total))


class Histories:
    """Delta tables with the histories of many keys, and examples for them."""

    def __init__(self, folder: Path, key_count: int) -> None:
        self._histories = [new_history(key) for key in range(key_count)]
        rows = {
            "changes": [change for changes, _ in self._histories for change in changes],
            "delays": [delay for _, delay in self._histories],
        }
        schemas = {
            "changes": new_changes_schema(new_read("served", None)),
            "delays": new_delays_schema(),
        }
        for name, schema in schemas.items():
            write_deltalake(folder / name, pa.Table.from_pylist(rows[name], schema))
        folder = folder.rename(folder.with_name("not a [pattern]"))
        self.history = ViewHistory(
            [HistoryTable(DeltaTable(folder / "changes"))], [HistoryTable(DeltaTable(folder / "delays"))]
        )
        draw = random.Random(0)
        self._keys = [draw.randrange(key_count) for _ in range(10 * key_count)]
        self._times = [START + draw.randint(-2, 80) * SECOND + draw.choice([0, 0, -1, 1]) for _ in self._keys]
        self.examples = pa.table({"user_id": self._keys, "at": self._times})

    def check(self, result: pa.Table, known: Known, ttl: int | None) -> None:
        rows = result.select(list(FEATURES)).to_pylist()
        for row, key, time in zip(rows, self._keys, self._times, strict=True):
            # As texts, NaN equals NaN.
            assert repr(row) == repr(look_up(self._histories[key][0], known, ttl, time)), (key, time)


@pytest.mark.parametrize(
    ("known", "ttl"), [("served", 10 * SECOND), ("served", None), ("available", None), ("event", 10 * SECOND)]
)
def test_kernel_equals_the_replay(tmp_path: Path, known: Known, ttl: int | None) -> None:
    histories = Histories(tmp_path / "tables", 500)
    histories.check(run_locally(histories.examples, new_read(known, ttl), histories.history), known, ttl)


def test_tables_are_streamed_as_from_an_object_store(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("atoll._scans.source.is_local", lambda uri: False)
    test_kernel_equals_the_replay(tmp_path, "available", 10 * SECOND)


def use_tiny_budget(monkeypatch: pytest.MonkeyPatch) -> None:
    """Makes each step spill and divide its buckets, and reads the history once for every 1,100 examples."""
    monkeypatch.setattr(Budget, "from_limit", lambda _: Budget(3, 30_000, 1_100 * 128))


def test_result_is_the_same_with_hardly_any_memory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    use_tiny_budget(monkeypatch)
    test_kernel_equals_the_replay(tmp_path, "available", None)
