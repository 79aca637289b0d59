"""The query of an aggregate view equals a plain count of the events that each example can see."""

from __future__ import annotations

import random
from pathlib import Path
from typing import Any

import aggregate_reference as reference
import pyarrow as pa
import pytest
from deltalake import DeltaTable, write_deltalake
from test_training_sql import REGION, REGIONS, SECOND, START, is_visible, run_on_duckdb

from atoll import _messages as messages
from atoll._history.access import HistoryTable
from atoll._plan.sql import DUCKDB
from atoll._queries.sources import ViewHistory, new_changes_schema
from atoll._queries.training_sql import Known, ViewRead, Visibility

FIELDS = {"action": "string", "amount": "int64", "price": "float64", "item": "string", "is_new": "bool"}
ODD_ACTION = "it's {é}\\"
VALUES: dict[str, list[Any]] = {
    "action": ["view", "view", "click", ODD_ACTION],
    "amount": [1, -20, 300, 2**63 - 1],
    # Their sums are exact, except with the largest one. It must leave no trace once it has left a window.
    "price": [*[0.25, 1.5, -3.0] * 10, 2.0**80],
    "item": ["a", "B", "é", "ab"],
    "is_new": [False, True],
}


def step(
    operation: str, field: str, seconds: int, listed: list[str] | None = None, **where: list[Any]
) -> messages.PlanStep:
    events = messages.WindowEvents(
        field=field,
        window_us=seconds * SECOND,
        hop_us=(10 if seconds < 600 else 60) * SECOND,
        n=3 if listed else 0,
        list_fields=listed,
    )
    for name, values in where.items():
        events.conditions.add(field=name, **{"strings" if FIELDS[name] == "string" else "integers": values})
    return messages.PlanStep(operation=f"PLAN_OPERATION_{operation}", events=events)


def with_settings(step: messages.PlanStep, **settings: Any) -> messages.PlanStep:
    step.events.MergeFrom(messages.WindowEvents(**settings))
    return step


DECAY = {"half_life_us": 60 * SECOND, "epoch_half_lives": 21}
VIEWS = step("COUNT", "event_time", 125, action=["view"])
DIVIDE = messages.PlanStep(operation="PLAN_OPERATION_DIVIDE", operands=[0, 1])
FEATURES = {
    "views": ("int64", [VIEWS]),
    "odd": ("int64", [step("COUNT", "item", 600, action=["click", ODD_ACTION], is_new=[1])]),
    "total": ("int64", [step("INTEGER_SUM", "amount", 125)]),
    "revenue": ("float64", [step("FLOAT_SUM", "price", 125)]),
    "mean": (
        "float64",
        [*(step(name, "amount", 600, amount=[1, -20]) for name in ("INTEGER_SUM", "COUNT")), DIVIDE],
    ),
    "lowest": ("float64", [step("MIN", "price", 600)]),
    "latest": ("timestamp", [step("MAX", "event_time", 125)]),
    "rate": ("float64", [step("INTEGER_SUM", "amount", 600), VIEWS, DIVIDE]),
    "items": ("list<string>", [step("LAST_N", "item", 125, ["item", "amount"])]),
    "amounts": ("list<int64>", [step("LAST_N", "amount", 125, ["item", "amount"])]),
    "times": ("list<timestamp>", [step("LAST_N", "event_time", 600, ["event_time"], action=["click"])]),
    "kinds": ("int64", [with_settings(step("COUNT_DISTINCT", "item", 125), n=3)]),
    "last_kinds": ("list<string>", [step("LAST_DISTINCT", "item", 600, ["item"])]),
    "median": ("float64", [with_settings(step("PERCENTILE", "price", 125), p=0.5)]),
    "trend": ("float64", [with_settings(step("DECAYED_SUM", "price", 125), **DECAY)]),
}


def new_read(known: Known) -> ViewRead:
    key = messages.TrainingKey(name="user_id", type="int64", table_column="user_id")
    view = messages.TrainingView(name="view@1", keys=[key], events=messages.TrainingEvents(fields=FIELDS))
    columns = [
        messages.TrainingColumn(
            name=name, type=kind, stored_type=kind, steps=steps, default_json="-1" if name == "rate" else None
        )
        for name, (kind, steps) in FEATURES.items()
    ]
    return ViewRead(view, dict(enumerate(columns)), Visibility(known, REGION, REGIONS), DUCKDB)


def new_history(key: int) -> tuple[list[dict[str, Any]], list[dict[str, Any]]]:
    """Returns the rows of a key's table, and the events among them that count. Equal times are frequent."""
    draw = random.Random(key)
    erasure = START + 300 * SECOND if draw.random() < 0.2 else 0
    common = {"user_id": key, "_shard": 0, "_deleted": False, "_erased": False, "_backfill": False}
    rows, events = [], []
    if erasure:
        times = dict.fromkeys(["event_time", "_known_time", "_deleted_through"], erasure)
        rows.append(common | times | {"_origin": 2, "_deleted": True, "_erased": True})
    for offset in range(draw.choice([0, 3, 30, 150])):
        origin, known = draw.choice(REGIONS), START + draw.randint(0, 300) * 5 * SECOND
        row = common | {name: None if draw.random() < 0.1 else draw.choice(it) for name, it in VALUES.items()}
        row |= {
            "event_time": known - draw.choice([0, 0, 0, 5, 60, 130, 700, -250]) * SECOND,
            "_known_time": known,
            "_origin": origin,
            # A region may not have heard of the erasure.
            "_deleted_through": draw.choice([0, erasure]),
            "seen": known if origin == REGION else known + SECOND,
        }
        if draw.random() < 0.1:
            row |= {"_backfill": True, "seen": row["event_time"]}
        if draw.random() < 0.7:
            row |= {"_source": 1, "_topic": 9, "_partition": offset % 2, "_offset": offset // 2}
            rows += [row | {"_known_time": known + 20 * SECOND}] * (draw.random() < 0.2)
        rows.append(row)
        events += [row] * (row["_deleted_through"] == erasure)
    return rows, events


def compute(step: messages.PlanStep, events: list[dict[str, Any]], now: int) -> Any:
    window = step.events
    start = (now - window.window_us) // window.hop_us * window.hop_us
    events = [
        event
        for event in events
        if event["event_time"] >= start
        and all(event[where.field] in [*where.strings, *where.integers] for where in window.conditions)
        and all(event[name] is not None for name in [window.field, *window.list_fields])
    ]
    events.sort(key=lambda event: [event[name] for name in ["event_time", *window.list_fields]], reverse=True)
    values = [event[window.field] for event in events]
    timed = [(event["event_time"], event[window.field]) for event in events]
    operations: Any = step.DESCRIPTOR.fields_by_name["operation"].enum_type
    operation = operations.values_by_number[step.operation].name
    return {
        "COUNT": lambda: len(values),
        "INTEGER_SUM": lambda: sum(values),
        "FLOAT_SUM": lambda: reference.sum_floats(values),
        "SUM_OF_SQUARES": lambda: reference.sum_squares(values),
        "MIN": lambda: min(values, default=None),
        "MAX": lambda: max(values, default=None),
        "LAST_N": lambda: values[: window.n],
        "COUNT_DISTINCT": lambda: min(len(set(values)), window.n),
        "LAST_DISTINCT": lambda: list(dict.fromkeys(values))[: window.n],
        "PERCENTILE": lambda: reference.find_percentile(values, window.p),
        "DECAYED_SUM": lambda: reference.sum_decayed(
            timed, now, window.half_life_us, window.epoch_half_lives
        ),
    }[operation.removeprefix("PLAN_OPERATION_")]()


def look_up(events: list[dict[str, Any]], known: Known, now: int) -> dict[str, Any]:
    visible = [event for event in events if is_visible(event, known, now)]
    row = {}
    for name, (kind, steps) in FEATURES.items():
        value, *divisor = (compute(step, visible, now) for step in steps[:2])
        if divisor:
            value = float(value) / divisor[0] if divisor[0] else -1 if name == "rate" else None
        row[name] = min(value, 2**63 - 1) if kind == "int64" else value
    return row


class EventHistories:
    """A Delta table with the events of many keys, and examples for them."""

    def __init__(self, folder: Path, key_count: int) -> None:
        histories = [new_history(key) for key in range(key_count)]
        self._events = [events for _, events in histories]
        schema = new_changes_schema(new_read("served"))
        write_deltalake(folder, pa.Table.from_pylist([row for rows, _ in histories for row in rows], schema))
        self.history = ViewHistory([HistoryTable(DeltaTable(folder))])
        draw = random.Random(0)
        self._keys = [draw.randrange(key_count) for _ in range(20 * key_count)]
        self._times = [
            START + draw.randint(-2, 500) * 5 * SECOND + draw.choice([0, -1, 1]) for _ in self._keys
        ]
        self.examples = pa.table({"user_id": self._keys, "at": self._times})

    def check(self, result: pa.Table, known: Known) -> None:
        numbers = {"latest": pa.int64(), "times": pa.list_(pa.int64())}
        table = pa.table({name: result[name].cast(numbers.get(name, result[name].type)) for name in FEATURES})
        for row, key, time in zip(table.to_pylist(), self._keys, self._times, strict=True):
            assert row == look_up(self._events[key], known, time), (key, time)


@pytest.mark.parametrize("known", ["available", "event"])
def test_duckdb_equals_the_plain_count(tmp_path: Path, known: Known) -> None:
    histories = EventHistories(tmp_path, 150)
    histories.check(run_on_duckdb(histories.examples, new_read(known), histories.history), known)


def test_tables_are_streamed_as_from_an_object_store(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("atoll._training.duckdb_engine.is_local", lambda uri: False)
    test_duckdb_equals_the_plain_count(tmp_path, "available")
