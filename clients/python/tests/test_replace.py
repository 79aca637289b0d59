"""Replacing all rows of a view, undoing that, and what training sets make of both."""

from __future__ import annotations

import os
import re
import subprocess
import time
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from server import find_binary
from test_documentation import REPOSITORY

import atoll

MONDAY = datetime(2024, 1, 1, tzinfo=UTC)
CODES = {"code": ["a", "b", "c"]}


def define(client: atoll.Client, **settings: Any) -> None:
    item = {"name": "item", "keys": [{"name": "code", "type": "string"}]}
    features = [{"name": "units", "type": "int64"}, {"name": "old", "type": "bool", "deprecated": True}]
    view = {"name": "item_sales", "entity": "item", "features": features} | settings
    service = {"name": "ranking", "features": ["item_sales:units"], "log": "100%"}
    client.apply({"entities": [item], "views": [view], "services": [service]}, break_readers=True)


@pytest.fixture
def shop(address: str, request: pytest.FixtureRequest) -> Iterator[atoll.Client]:
    with atoll.Client(address, project=request.node.name[:40]) as client:
        define(client)
        client.write("item_sales", new_rows(a=1, b=2), event_time=MONDAY)
        yield client


def new_rows(**units: int) -> pa.Table:
    return pa.table({"code": list(units), "units": list(units.values())})


def look_up(client: atoll.Client) -> list[Any]:
    return client.lookup("ranking", rows=CODES, timeout=30).to_dict()["item_sales:units"]


def now() -> str:
    """Known times have milliseconds, so a moment must not share one with a change."""
    time.sleep(0.002)
    moment = datetime.now(UTC)
    time.sleep(0.002)
    return moment.isoformat()


def run_atoll(client: atoll.Client, *arguments: object) -> str:
    """Returns the exit status and the output of a command in the client's project."""
    project = [] if arguments[0] in ("backup", "registry") else ["--project", client._core.project]
    command = [find_binary(), "--gateway", client._config.addresses[0], *map(str, arguments), *project]
    result = subprocess.run(command, capture_output=True, text=True)
    return f"{result.returncode} {result.stdout}{result.stderr}"


def test_training_sets_see_each_switch_at_its_time(shop: atoll.Client) -> None:
    times, served = [], []

    def record(expected: list[int | None]) -> None:
        assert look_up(shop) == expected
        # Known times have milliseconds, so an example must not share one with a change.
        time.sleep(0.002)
        times.append(datetime.now(UTC))
        served.extend(expected)
        time.sleep(0.002)

    record([1, 2, None])
    shop.replace("item_sales", new_rows(b=-1, c=-1), event_time=MONDAY + timedelta(days=9))
    record([None, -1, -1])
    shop.undo("item_sales")
    record([1, 2, None])
    # The repaired job has older event times than the bad one.
    shop.write("item_sales", new_rows(b=3), event_time=MONDAY + timedelta(days=1))
    record([1, 3, None])
    shop.replace("item_sales", new_rows(a=4, c=5).to_reader(1), event_time=MONDAY)
    record([4, None, 5])

    examples = {"code": CODES["code"] * len(times), "event_time": [it for it in times for _ in range(3)]}
    assert shop.training_set(examples, "ranking").to_arrow()["item_sales:units"].to_pylist() == served
    assert shop.skew_report("ranking").unexplained == 0

    # A backfill lasts until the first replacement after its known time.
    shop.backfill("item_sales", new_rows(c=7), event_time=MONDAY, known_after="0s")
    trained = shop.training_set(examples, "ranking").to_arrow()["item_sales:units"].to_pylist()
    assert trained[2::3] == [7, -1, 7, 7, 5]


def test_token_of_a_replacement_names_its_switch(shop: atoll.Client) -> None:
    token = shop.replace("item_sales", new_rows(a=3, b=4)).consistency_token
    result = shop.lookup("ranking", rows={"code": ["a", "b"]}, consistency_token=token, timeout=30)
    assert result.to_dict()["item_sales:units"] == [3, 4]

    # A token ends with the revision of the last switch, which every lookup adds.
    first = shop.lookup("ranking", rows=CODES, timeout=30).consistency_token
    assert token[-8:] == first[-8:]

    streamed = shop.replace("item_sales", new_rows(a=5, b=6).to_reader())
    assert isinstance(streamed, atoll.LoadResult)
    second = shop.lookup(
        "ranking", rows={"code": ["a"]}, consistency_token=streamed.consistency_token, timeout=30
    )
    assert second.to_dict()["item_sales:units"] == [5]
    assert streamed.consistency_token[-8:] == second.consistency_token[-8:] != first[-8:]


def test_job_that_fails_changes_nothing_and_blocks_nothing(shop: atoll.Client) -> None:
    def fail_later() -> Iterator[pa.RecordBatch]:
        yield from new_rows(a=8, b=8).to_batches()
        assert look_up(shop) == [1, 2, None]
        for call in (shop.write, shop.replace):
            with pytest.raises(atoll.Error, match="is being replaced"):
                call("item_sales", new_rows(c=3))
        raise RuntimeError("the source is gone")

    late = new_rows(a=8, b=8).append_column("event_time", [[MONDAY, MONDAY + timedelta(days=99_999)]])
    for data, message in [
        (pa.RecordBatchReader.from_batches(late.schema.remove(2), fail_later()), "the source is gone"),
        (late, "rejected rows; row 1"),
        (new_rows(a=8, b=8).slice(0, 0), "has 0 rows, and the view has 2"),
        (new_rows(a=8).rename_columns({"units": "other"}), "no feature 'other'"),
        ({"code": ["a"], "old": [True]}, "no column 'units'"),
    ]:
        with pytest.raises(Exception, match=message):
            shop.replace("item_sales", data)
    with pytest.raises(atoll.InvalidArgument, match="nothing to undo"):
        shop.undo("item_sales")
    shop.write("item_sales", new_rows(c=3))
    examples = CODES | {"event_time": [datetime.now(UTC) + timedelta(milliseconds=2)] * 3}
    assert shop.training_set(examples, "ranking").to_numpy()[:, 0].tolist() == look_up(shop) == [1, 2, 3]

    define(shop, ttl="1d")
    with pytest.raises(atoll.InvalidArgument, match="older than its ttl"):
        shop.replace("item_sales", new_rows(a=8, b=8), event_time=MONDAY)


def test_erased_key_does_not_return_with_an_undo(shop: atoll.Client, address: str) -> None:
    shop.replace("item_sales", new_rows(a=3, b=4))
    erase = ["erase", "--project", shop.definitions().content["project"], "--entity", "item", "code=a"]
    subprocess.run([find_binary(), "--gateway", address, *erase], check=True, capture_output=True)
    assert look_up(shop) == [None, 4, None]
    shop.undo("item_sales")
    assert look_up(shop) == [None, 2, None]


def test_restore_returns_to_any_time_and_lets_older_events_win_again(shop: atoll.Client) -> None:
    moments = {now(): [1, 2, None]}
    shop.backfill("item_sales", new_rows(c=7), event_time=MONDAY, known_after="1s")
    # Of equal event times the later write wins, and an older event loses.
    shop.write("item_sales", new_rows(a=3), event_time=MONDAY)
    shop.write("item_sales", new_rows(a=0), event_time=MONDAY - timedelta(days=1))
    shop.delete("item_sales", {"code": "b"})
    moments[now()] = [3, None, None]
    shop.replace("item_sales", new_rows(b=4, c=5), event_time=MONDAY)
    moments[now()] = [None, 4, 5]
    shop.write("item_sales", new_rows(a=-1, b=-1, c=-1))

    for moment, expected in reversed(moments.items()):
        assert run_atoll(shop, "view", "restore", "item_sales", "--as-of", moment).startswith("0 ")
        assert look_up(shop) == expected
    shop.write("item_sales", new_rows(a=6), event_time=MONDAY + timedelta(days=1))
    examples = CODES | {"event_time": [datetime.fromisoformat(now())] * 3}
    assert shop.training_set(examples, "ranking").to_arrow()[2].to_pylist() == look_up(shop) == [6, 2, None]

    for moment, error in {
        "2020-01-01T00:00:00Z": "it begins at",
        "2025-01-01T00:00:00Z": "backfills do not count",
        "2100-01-01T00:00:00Z": "not come yet",
    }.items():
        assert re.match(f"1 .*{error}", run_atoll(shop, "view", "restore", "item_sales", "--as-of", moment))
    assert shop.write("item_sales", new_rows(c=8)).accepted == 1
    assert look_up(shop) == [6, 2, 8]


def test_restores_keep_deletions_so_that_a_replay_brings_no_key_back(
    shop: atoll.Client, tmp_path: Path
) -> None:
    tuesday = MONDAY + timedelta(days=1)
    shop.delete("item_sales", {"code": ["a", "b"]}, event_time=tuesday)
    # Of equal event times the later write wins, so this value must outlive its key's deletion.
    shop.write("item_sales", new_rows(b=5), event_time=tuesday)
    moment = now()
    assert run_atoll(shop, "backup", "--to", tmp_path / "backup").startswith("0 ")
    for source in ["--as-of", moment], ["--from", tmp_path / "backup"]:
        shop.write("item_sales", new_rows(a=-1, b=-1))
        assert "it has 1 row" in run_atoll(shop, "view", "restore", "item_sales", *source)
        shop.write("item_sales", new_rows(a=1, b=2), event_time=MONDAY)
        assert look_up(shop) == [None, 5, None]
        examples = CODES | {"event_time": [datetime.fromisoformat(now())] * 3}
        assert shop.training_set(examples, "ranking").to_arrow()[2].to_pylist() == [None, 5, None]


def test_restores_keep_values_of_all_types_with_their_event_times(atoll_address: str, tmp_path: Path) -> None:
    values: dict[str, Any] = {
        "bool": True,
        "int32": -1,
        "float32": 0.1,
        "float64": -0.1,
        "string": "é",
        "bytes": b"\0",
    }
    values |= {
        "timestamp": MONDAY,
        "list<string>": ["", "x"],
        "list<bool>": [False],
        "list<timestamp>": [MONDAY],
    }
    values |= {f"vector<{element}, 2>": [1, -2] for element in ("float16", "float32", "int8")}
    features = [{"name": f"f{number}", "type": kind} for number, kind in enumerate(values)]
    keys = [{"name": "id", "type": "int32"}, {"name": "day", "type": "timestamp"}]
    view = {"name": "wide", "entity": "thing", "features": features}
    rows = {"id": [1, 2], "day": [MONDAY] * 2}

    def read() -> tuple[Any, ...]:
        result = client.lookup(features=["wide:*"], rows=rows, event_times=True, timeout=30)
        return result.to_dict(), result.statuses.tolist(), result.event_times.tolist()

    with atoll.Client(atoll_address, project="wide") as client:
        client.apply({"entities": [{"name": "thing", "keys": keys}], "views": [view]})
        row = {f"f{number}": value for number, value in enumerate(values.values())}
        client.write("wide", [{"id": it, "day": MONDAY} | row for it in (1, 2)], event_time=MONDAY)
        client.write("wide", {"id": 2, "day": MONDAY, "f0": None, "f1": 5})
        moment = now()
        assert run_atoll(client, "backup", "--to", tmp_path / "backup").startswith("0 ")
        features[1]["type"] = "int64"
        features.append({"name": "later", "type": "int64"})
        client.apply({"views": [view]})
        expected = read()
        for source in ["--as-of", moment], ["--from", tmp_path / "backup"]:
            client.write("wide", {"id": 1, "day": MONDAY, "f1": 2**40, "later": 1})
            assert run_atoll(client, "view", "restore", "wide", *source).startswith("0 ")
            assert read() == expected

        client.apply({"views": [view | {"name": "other"}]})
        refusal = run_atoll(client, "view", "restore", "other", "--from", tmp_path / "backup")
        assert "the backup has no view wide/other@1" in refusal


@pytest.mark.parametrize("order_by", ["event_time", "write_time"])
def test_erased_key_returns_with_no_restore_backfill_or_training_set(
    atoll_address: str, tmp_path: Path, order_by: str
) -> None:
    with atoll.Client(atoll_address, project=f"by_{order_by}") as shop:
        define(shop, order_by=order_by)
        shop.write("item_sales", new_rows(a=1, b=2))
        moment = now()
        assert run_atoll(shop, "backup", "--to", tmp_path / "backup").startswith("0 ")
        assert run_atoll(shop, "erase", "--entity", "item", "code=a").startswith("0 ")
        shop.replace("item_sales", new_rows(b=3))
        for source in ["--as-of", moment], ["--from", tmp_path / "backup"]:
            assert run_atoll(shop, "view", "restore", "item_sales", *source).startswith("0 ")
            assert look_up(shop) == [None, 2, None]
        if order_by == "event_time":
            shop.backfill("item_sales", new_rows(a=9), event_time=MONDAY, known_after="1s")
        examples = CODES | {"event_time": [datetime.fromisoformat(moment)] * 3}
        assert shop.training_set(examples, "ranking").to_arrow()[2].to_pylist() == [None, 2, None]


def test_rollback_brings_the_rows_of_a_removed_view_back_until_they_are_purged(atoll_address: str) -> None:
    with atoll.Client(atoll_address, project="removed") as shop:
        define(shop)
        shop.replace("item_sales", new_rows(a=1, b=2))
        definitions = shop.definitions()
        rollback = ["registry", "rollback", definitions.revision, "--yes"]
        without_view = {"entities": definitions.content["entities"]}

        shop.apply(without_view, prune=True, break_readers=True)
        assert run_atoll(shop, "erase", "--entity", "item", "code=a").startswith("0 ")
        assert run_atoll(shop, *rollback).startswith("0 ")
        assert look_up(shop) == [None, 2, None]

        shop.apply(without_view, prune=True, break_readers=True)
        assert run_atoll(shop, "view", "purge", "item_sales").startswith("0 ")
        assert run_atoll(shop, *rollback).startswith("0 ")
        assert look_up(shop) == [None, None, None]


def test_json_lines_must_mention_each_feature_in_some_file(shop: atoll.Client, tmp_path: Path) -> None:
    def replace(*files: str) -> str:
        for number, lines in enumerate(files):
            (tmp_path / f"part-{number}.jsonl").write_text(lines)
        return run_atoll(shop, "load", "--view", "item_sales", "--replace", "--file", tmp_path)

    without_units = '{"code": "a", "old": true}\n'
    assert re.match("1 .*no line has units", replace(without_units, without_units), re.DOTALL)
    assert look_up(shop) == [1, 2, None]
    assert replace(without_units, '{"code": "b", "units": 7}\n').startswith("0 ")
    assert look_up(shop) == [None, 7, None]
    # A null is a deliberate value, and the deprecated feature may be left out.
    assert replace('{"code": "a", "units": null}\n', '{"code": "b", "units": null}\n').startswith("0 ")
    assert look_up(shop) == [None, None, None]


def test_commands_of_the_guide_work(atoll_address: str, tmp_path: Path) -> None:
    page = (REPOSITORY / "docs" / "how-to" / "batch-features.md").read_text()
    (replace,) = re.findall(r"atoll load .* --replace\n", page)
    (undo,) = re.findall(r"atoll view undo item_sales .*\n", page)
    (restore,) = re.findall(r"`(atoll view restore item_sales .*?)`", page)
    (tmp_path / "atoll").symlink_to(find_binary())
    variables = os.environ | {"PATH": f"{tmp_path}:{os.environ['PATH']}", "ATOLL_GATEWAY": atoll_address}

    def run(commands: str, rows: pa.Table) -> str:
        pq.write_table(rows, tmp_path / "tonight.parquet")
        result = subprocess.run(["bash", "-ec", commands], cwd=tmp_path, env=variables, capture_output=True)
        return f"{result.returncode} {(result.stdout + result.stderr).decode()}"

    with atoll.Client(atoll_address, project="catalog") as client:
        define(client)
        assert re.match("0 .*now has 3 rows instead of 0", run(replace, new_rows(a=1, b=2, c=3)), re.DOTALL)
        assert re.match("1 .*has 1 row, and the view has 3", run(replace, new_rows(a=9)), re.DOTALL)
        assert re.match(
            "1 .*no column for units", run(replace, pa.table(CODES | {"old": [True] * 3})), re.DOTALL
        )
        assert run(replace, new_rows(a=-1, b=-1)).startswith("0 ")
        assert look_up(client) == [-1, -1, None]
        assert run(undo, new_rows(a=1)).startswith("0 ")
        assert look_up(client) == [1, 2, 3]
        assert re.match("1 .*nothing to undo", run(undo, new_rows(a=1)))
        evening = now()
        client.write("item_sales", new_rows(a=-1))
        assert run(re.sub(r"2026\S+", evening, restore), new_rows(a=1)).startswith("0 ")
        assert look_up(client) == [1, 2, 3]
