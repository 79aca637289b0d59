"""A gap covers each example whose value is missing from the history, also in another region."""

from __future__ import annotations

from functools import partial
from pathlib import Path
from typing import Any

import pyarrow as pa
import pytest
from deltalake import DeltaTable, write_deltalake
from test_training_sql import REGION, SECOND, START, new_read, run_on_duckdb

from atoll._history import read_gaps
from atoll._sources import ViewHistory, new_changes_schema, new_delays_schema
from atoll._training_sql import Known

WINNER_KNOWN = START + 10 * SECOND
FOLD = "its changes are older than the `history` of the view"
BASELINE = "the log was gone before it was archived"


def new_remote_write(time: int, text: str) -> dict[str, Any]:
    flags = dict.fromkeys(["_deleted", "_erased", "_backfill"], False)
    times = {"event_time": time, "_known_time": time, "_write_time": time // 1_000 << 16}
    return {"user_id": 7, "text": text, "_origin": 2, "_shard": 0} | flags | times


@pytest.mark.parametrize("reason", [FOLD, BASELINE], ids=["fold", "baseline"])
@pytest.mark.parametrize(
    ("known", "recorded_seconds", "extra_seconds"),
    [("available", [], 1), ("available", [30], 30), ("served", [30], 30), ("event", [30], 0)],
)
def test_gap_lasts_until_the_winner_has_arrived(
    tmp_path: Path, known: Known, recorded_seconds: list[int], extra_seconds: int, reason: str
) -> None:
    read = new_read(known, None)

    def write_table(name: str, rows: list[Any], schema: pa.Schema | None = None) -> list[DeltaTable]:
        write_deltalake(tmp_path / name, pa.Table.from_pylist(rows, schema))
        return [DeltaTable(tmp_path / name)]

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

    (gap,) = read_gaps(
        gaps, read.view, [], list(read.columns.values()), partial(history.find_last_arrival, read)
    )

    # The history lacks the older value, so an example that does not see the winner gets the default.
    examples = pa.table({"user_id": [7], "at": [gap.end + 1]})
    assert run_on_duckdb(examples, read, history)["text"].to_pylist() == ["new"]
    assert gap.end == WINNER_KNOWN + extra_seconds * SECOND
