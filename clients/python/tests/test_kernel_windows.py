"""The windows of a training set equal a plain count of the events that each example can see."""

from __future__ import annotations

import json
import random
from pathlib import Path
from typing import Any

import aggregate_reference as reference
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from deltalake import DeltaTable
from test_kernel_rows import REGION, REGIONS, SECOND, START, is_visible, run_locally, use_tiny_budget

from atoll import _messages as messages
from atoll._data.features import format_micros
from atoll._history.access import HistoryTable
from atoll._scans.stream_history import list_stream_files
from atoll._scans.view_history import ViewHistory, new_changes_schema
from atoll._scans.view_read import Known, ViewRead, Visibility

FIELDS = {"action": "string", "amount": "int64", "price": "float64", "item": "string", "is_new": "bool"}
ODD_ACTION = "it's {é}\\"
VALUES: dict[str, list[Any]] = {
    "action": ["view", "view", "click", ODD_ACTION],
    "amount": [1, -20, 300, 2**63 - 1],
    # Their sums are exact, except with the largest one. It must leave no trace once it has left a window.
    # A percentile rounds the second one.
    "price": [*[0.25, 1.5 + 2**-8, -3.0] * 10, 2.0**80],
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
LOAD = messages.TrainingLoad(
    id=2**62,
    start_us=START + 500 * SECOND,
    end_us=START + 650 * SECOND,
    written_before_us=START + 2_000 * SECOND,
    completed_at=1,
)


def new_read(known: Known) -> ViewRead:
    key = messages.TrainingKey(name="user_id", type="int64", table_column="user_id")
    events = messages.TrainingEvents(fields=FIELDS | {"user_id": "int64"}, max_future_us=250 * SECOND)
    events.has_full_precision = True
    stream = messages.TrainingStream(name="stream", fields_added_at_us=dict.fromkeys(events.fields, START))
    stream.loads.append(LOAD)
    stream.builds.add(built_from=LOAD.completed_at, has_full_precision=True)
    stream.erasure_rules.add(entity="user", key_fields=["user_id"], blanked_fields=["user_id"])
    view = messages.TrainingView(name="view@1", keys=[key], events=events, stream=stream)
    columns = [
        messages.TrainingColumn(
            name=name, type=kind, stored_type=kind, steps=steps, default_json="-1" if name == "rate" else None
        )
        for name, (kind, steps) in FEATURES.items()
    ]
    return ViewRead(view, dict(enumerate(columns)), Visibility(known, REGION, REGIONS))


def new_history(key: int) -> tuple[list[dict[str, Any]], list[dict[str, Any]]]:
    """Returns a key's rows in the stream's table, and the events that count. Equal times are frequent."""
    draw = random.Random(key)
    erased_through = START + 300 * SECOND if draw.random() < 0.2 else 0
    common = {"user_id": key, "_erased": False, "_is_copy": False, "_load": None, "_log": key}
    rows, events = [], []
    if erased_through:
        notice = {"_erased": True, "_erased_entity": "user", "_origin": 2, "_archived_by": 2}
        rows.append(common | notice | dict.fromkeys(["event_time", "_known_time"], erased_through))
    for offset in range(draw.choice([0, 3, 30, 150])):
        origin, known = draw.choice(REGIONS), START + draw.randint(0, 300) * 5 * SECOND
        time = known - draw.choice([0, 0, 0, 5, 60, 130, 700, -250]) * SECOND
        row = common | {name: None if draw.random() < 0.1 else draw.choice(it) for name, it in VALUES.items()}
        row |= {"event_time": time, "_known_time": known, "_origin": origin, "_archived_by": origin}
        row |= {"_offset": offset, "seen": known if origin == REGION else known + SECOND}
        is_hidden = LOAD.start_us <= time < LOAD.end_us
        if is_hidden and draw.random() < 0.7:
            row |= {"_load": LOAD.id, "_load_part": 0, "seen": time}
            is_hidden = False
        # After a data loss, a region archives some events again.
        rows += [row, row | {"_is_copy": True}] if draw.random() < 0.15 else [row]
        if min(time, known) > erased_through and not is_hidden:
            events.append(row)
    return rows, events


def write_stream_table(folder: Path, read: ViewRead, all_rows: list[dict[str, Any]]) -> None:
    """Divides the rows into files as the server does, and writes only the statistics that it writes."""
    files: dict[object, list[dict[str, Any]]] = {}
    for row in all_rows:
        kind = tuple(map(row.get, ["_origin", "_archived_by", "_is_copy", "_load", "_erased"]))
        files.setdefault(kind, []).append(row)
    others = {"_archived_by": "int32", "_log": "int64", "_offset": "int64", "_erased_entity": "string"}
    schema = pa.schema([*new_changes_schema(read), *pa.schema(others)])
    DeltaTable.create(folder, schema)
    actions = []
    for number, rows in enumerate(files.values()):
        path = folder / f"{number}.parquet"
        pq.write_table(pa.Table.from_pylist(rows, schema), path)
        names = [] if rows[0]["_erased"] else ["_origin", "_archived_by", "_is_copy", "_load"]
        common = {name: rows[0][name] for name in names if rows[0][name] is not None}
        stats: dict[str, Any] = {"numRecords": len(rows)}
        for key, choose in ("minValues", min), ("maxValues", max):
            stats[key] = common | {
                time: format_micros(choose(row[time] for row in rows))
                for time in ("event_time", "_known_time")
            }
        file = {"path": path.name, "size": path.stat().st_size, "stats": json.dumps(stats)}
        actions.append({"add": file | {"partitionValues": {}, "modificationTime": 0, "dataChange": True}})
    (folder / "_delta_log" / f"{1:020}.json").write_text("\n".join(map(json.dumps, actions)))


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
        read = new_read("served")
        write_stream_table(folder, read, [row for rows, _ in histories for row in rows])
        tables = [HistoryTable(DeltaTable(folder))]
        self.history = ViewHistory(tables, stream_files=list_stream_files(tables, read.view, set(REGIONS)))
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
def test_kernel_equals_the_plain_count(tmp_path: Path, known: Known) -> None:
    histories = EventHistories(tmp_path, 150)
    histories.check(run_locally(histories.examples, new_read(known), histories.history), known)


def test_tables_are_streamed_as_from_an_object_store(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("atoll._scans.source.is_local", lambda uri: False)
    test_kernel_equals_the_plain_count(tmp_path, "available")


def test_result_is_the_same_with_hardly_any_memory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    use_tiny_budget(monkeypatch)
    test_kernel_equals_the_plain_count(tmp_path, "available")
