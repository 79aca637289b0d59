"""A gap covers each example whose value is missing from the history, also in another region."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

import pyarrow as pa
import pytest
from deltalake import CommitProperties, DeltaTable, Transaction, write_deltalake
from test_kernel_rows import (
    REGION,
    SECOND,
    START,
    compute_columns,
    new_local_engine,
    new_read,
    run_locally,
    to_plan,
)

from atoll import _messages as messages
from atoll._history.access import HistoryTable, _lacks_commits
from atoll._history.tables import FOLD_REASON, read_gaps
from atoll._plan.coverage import Reason
from atoll._scans.view_history import ViewHistory, new_baselines_schema, new_changes_schema, new_delays_schema
from atoll._scans.view_read import Known
from atoll._training.job import Engine, note_gaps

WINNER_KNOWN = START + 10 * SECOND
BASELINE = "the log was gone before it was archived"


def new_remote_write(time: int, text: str) -> dict[str, Any]:
    flags = dict.fromkeys(["_deleted", "_erased", "_backfill"], False)
    times = {"event_time": time, "_known_time": time, "_write_time": time // 1_000 << 16}
    return {"user_id": 7, "text": text, "_origin": 2, "_shard": 0} | flags | times


@pytest.mark.parametrize("reason", [FOLD_REASON, BASELINE], ids=["fold", "baseline"])
@pytest.mark.parametrize(
    ("known", "recorded_seconds", "extra_seconds"),
    [("available", [], 1), ("available", [30], 30), ("served", [30], 30), ("event", [30], 0)],
)
def test_gap_lasts_until_the_winner_has_arrived(
    tmp_path: Path, known: Known, recorded_seconds: list[int], extra_seconds: int, reason: str
) -> None:
    read = new_read(known, None)

    def write_table(name: str, rows: list[Any], schema: pa.Schema | None = None) -> list[HistoryTable]:
        write_deltalake(tmp_path / name, pa.Table.from_pylist(rows, schema))
        return [HistoryTable(DeltaTable(tmp_path / name))]

    def new_delay(time: int, seconds: int) -> dict[str, int]:
        link = {"region": REGION, "origin": 2, "residency": read.view.residency, "shard": 0}
        period = {"first_known_time": time, "last_known_time": time + 999}
        return link | period | {"arrival_time": time + seconds * SECOND}

    recorded = [new_delay(WINNER_KNOWN, seconds) for seconds in recorded_seconds]
    unrelated = [
        new_delay(WINNER_KNOWN + SECOND, 99),
        new_delay(WINNER_KNOWN, 99) | {"region": 3},
        new_delay(WINNER_KNOWN, 99) | {"residency": 99},
    ]
    delays = write_table("delays", recorded + unrelated if recorded else [], new_delays_schema())
    history = ViewHistory(
        write_table("folded", [new_remote_write(WINNER_KNOWN, "new")], new_changes_schema(read)), delays
    )
    row = {"view_id": read.view.id, "origin": 2, "start_time": 0, "end_time": WINNER_KNOWN}
    gaps = write_table("gaps", [row | {"reason": reason}])

    (gap,) = read_gaps(gaps, read.view, [], partial(history.find_last_arrival, read))

    # The history lacks the older value, so an example that does not see the winner gets the default.
    examples = pa.table({"user_id": [7], "at": [gap.end + 1]})
    assert run_locally(examples, read, history)["text"].to_pylist() == ["new"]
    assert gap.end == WINNER_KNOWN + extra_seconds * SECOND


def new_correction(user_id: int, event_time: int, known_time: int, **values: object) -> dict[str, Any]:
    """A row of a backfill with `replace=True`."""
    row = new_remote_write(known_time, "") | {"user_id": user_id, "event_time": event_time, "text": None}
    return row | {"_backfill": True, "_replaces": True, "_backfill_time": START + 99 * SECOND} | values


def check_corrections_of_folded_rows(folder: Path, new_engine: Callable[[pa.Table, Any], Engine]) -> None:
    kept = [
        new_remote_write(WINNER_KNOWN, "kept") | {"user_id": user_id, "_backfill": True}
        for user_id in range(5)
    ]
    corrections = [
        new_correction(1, WINNER_KNOWN, WINNER_KNOWN, text="corrected"),
        new_correction(2, WINNER_KNOWN, WINNER_KNOWN, taste=[1.0, 2.0]),
        new_correction(3, WINNER_KNOWN, START + 30 * SECOND, text="known later"),
        new_correction(4, START + 15 * SECOND, START + 15 * SECOND, taste=[1.0, 2.0]),
    ]
    cases = [
        (0, 20, "kept", Reason.COMPLETE),
        (1, 20, "corrected", Reason.COMPLETE),
        (2, 20, "none", Reason.CORRECTED_AFTER_RETENTION),
        (3, 20, "none", Reason.CORRECTED_AFTER_RETENTION),
        (3, 40, "known later", Reason.COMPLETE),
        (4, 20, "kept", Reason.COMPLETE),
    ]
    read = new_read("available", None)
    write_deltalake(folder / "changes", pa.Table.from_pylist(kept + corrections, new_changes_schema(read)))
    # The gap of the fold disappears in a longer one.
    gap = {"view_id": read.view.id, "origin": 2, "start_time": 0}
    gap_rows = [
        gap | {"end_time": START + 16 * SECOND, "reason": BASELINE},
        gap | {"end_time": WINNER_KNOWN, "reason": FOLD_REASON},
    ]
    write_deltalake(folder / "gaps", pa.Table.from_pylist(gap_rows))
    examples = [{"user_id": user_id, "at": START + seconds * SECOND} for user_id, seconds, *_ in cases]
    read = replace(read, columns={0: read.columns[0]})
    engine = new_engine(pa.Table.from_pylist(examples), to_plan(read))

    gaps = read_gaps([HistoryTable(DeltaTable(folder / "gaps"))], read.view, [])
    history = ViewHistory([HistoryTable(DeltaTable(folder / "changes"))])
    rows = compute_columns(engine, note_gaps(read, gaps), history).to_pylist()

    assert [(row["_value0"], Reason(row["_reasons0"][0])) for row in rows] == [case[2:] for case in cases]


@pytest.mark.parametrize("is_local", [True, False], ids=["files", "streams"])
def test_coverage_reports_corrections_that_need_folded_rows(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_local: bool
) -> None:
    monkeypatch.setattr("atoll._scans.source.is_local", lambda uri: is_local)
    check_corrections_of_folded_rows(tmp_path, new_local_engine)


def check_baseline(folder: Path, new_engine: Callable[[pa.Table, Any], Engine]) -> None:
    """Each user has a change from before a baseline, which ends only those that it could have repeated."""
    end = START + 20 * SECOND
    differences: list[dict[str, Any]] = [
        {},
        {"_baseline_time": end},
        {"_shard": 1},
        {"_origin": 3},
        {"_backfill": True},
    ]
    changes = [
        new_remote_write(WINNER_KNOWN, "old") | {"user_id": user_id} | difference
        for user_id, difference in enumerate(differences)
    ]
    read = new_read("available", None)
    gap = {"view_id": read.view.id, "origin": 2, "shard": 0, "start_time": end - SECOND, "end_time": end}
    gap |= {"generation": read.view.id, "baseline_time": end}
    schema = (
        new_baselines_schema()
        .append(pa.field("start_time", pa.int64()))
        .append(pa.field("reason", pa.string()))
    )
    write_deltalake(
        folder / "gaps", pa.Table.from_pylist([gap | {"reason": BASELINE, "tombstone_watermark": 0}], schema)
    )
    gaps = [HistoryTable(DeltaTable(folder / "gaps"))]
    read = note_gaps(replace(read, columns={0: read.columns[0]}), read_gaps(gaps, read.view, []))
    write_deltalake(folder / "changes", pa.Table.from_pylist(changes, new_changes_schema(read)))
    examples = [{"user_id": user_id, "at": at} for at in (end - 2 * SECOND, end + 1) for user_id in range(5)]
    engine = new_engine(pa.Table.from_pylist(examples), to_plan(read))

    history = ViewHistory([HistoryTable(DeltaTable(folder / "changes"))], gaps=gaps)
    values = compute_columns(engine, read, history)["_value0"].to_pylist()

    assert values == ["old"] * 5 + ["none"] + ["old"] * 4


@pytest.mark.parametrize("is_local", [True, False], ids=["files", "streams"])
def test_baseline_ends_the_lost_changes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_local: bool
) -> None:
    monkeypatch.setattr("atoll._scans.source.is_local", lambda uri: is_local)
    check_baseline(tmp_path, new_local_engine)


def test_server_gives_folds_the_reason_that_the_client_looks_for() -> None:
    source = Path(__file__).parents[3] / "node/history/src/maintenance/round.rs"
    assert f'const EXPIRED: &str = "{FOLD_REASON}"' in source.read_text()


def test_shared_table_without_any_commit_of_a_running_region_lacks_its_rows(tmp_path: Path) -> None:
    commit_of_eu = CommitProperties(app_transactions=[Transaction("atoll/region-1/group-1", 7)])
    write_deltalake(tmp_path, pa.table({"id": [1]}), commit_properties=commit_of_eu)
    table = DeltaTable(tmp_path)
    running = messages.HistoryRegion(is_writing=True)
    of_us = {"atoll/region-2/group-1": 3}
    assert _lacks_commits(table, of_us, running, "views/shop/profile")
    assert not _lacks_commits(table, {"atoll/region-1/group-1": 7}, running, "views/shop/profile")
    # The other regions record a gap for a region that no longer archives.
    assert not _lacks_commits(table, of_us, messages.HistoryRegion(), "views/shop/profile")
