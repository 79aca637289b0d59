"""Loads from Arrow streams, and from tables that deltalake and pyiceberg wrote."""

from __future__ import annotations

import shutil
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import duckdb
import pyarrow as pa
import pytest
from deltalake import DeltaTable, write_deltalake
from pyiceberg.catalog.sql import SqlCatalog
from shop import Shop

import atoll

MONDAY = datetime(2024, 1, 1, tzinfo=UTC)
WITH_FEED = {"delta.enableChangeDataFeed": "true"}


def new_rows(units: dict[str, int], day: int = 0) -> pa.Table:
    times = [MONDAY + timedelta(days=day)] * len(units)
    return pa.table({"code": list(units), "units": list(units.values()), "ts": times})


def look_up(client: atoll.Client, *codes: str) -> list[Any]:
    return client.lookup(features=["sales:units"], rows={"code": codes}, timeout=30).to_dict()["sales:units"]


def test_stream_is_loaded_and_its_rejected_rows_are_counted(client: atoll.Client) -> None:
    query = """SELECT 'stream' || n AS code, n AS units, 'x' AS other,
        CASE WHEN n % 10 = 9 THEN 4000000000 ELSE 1700000000 END AS ts FROM range(25000) AS t(n)"""
    stream = duckdb.connect().sql(query).to_arrow_reader(4_000)
    loaded = client.load(
        "sales", stream, event_time="ts:s", columns=["code", "units", "ts"], on_rejected="skip"
    )
    assert (loaded.accepted, loaded.rejected, loaded.position) == (22_500, 2_500, None)
    assert [row.row for row in loaded.rejected_rows] == list(range(9, 10_000, 10))
    assert look_up(client, "stream24998", "stream24999") == [24_998, None]

    with pytest.raises(atoll.InvalidArgument, match="no feature 'other'"):
        client.load("sales", duckdb.sql(query), event_time="ts:s")
    with pytest.raises(atoll.RowsRejected):
        client.load("sales", new_rows({"future": 1}, day=99_999), event_time="ts")
    with pytest.raises(atoll.InvalidArgument, match="give a DeltaTable"):
        client.load("sales", "s3://lake/sales")


def test_change_feed_brings_updates_and_deletions(client: atoll.Client, tmp_path: Path) -> None:
    first = new_rows({"da": 1, "db": 2, "dc": 3, "dd": 4})
    write_deltalake(tmp_path, first, configuration=WITH_FEED)
    loaded = client.load("sales", DeltaTable(tmp_path), event_time="ts")
    assert (loaded.accepted, loaded.position) == (4, f"{DeltaTable(tmp_path).metadata().id}@0")

    DeltaTable(tmp_path).update({"units": "10"}, predicate="code = 'da'")
    DeltaTable(tmp_path).update({"code": "'de'"}, predicate="code = 'db'")
    DeltaTable(tmp_path).delete("code IN ('dc', 'dd')")
    write_deltalake(tmp_path, new_rows({"dd": 40}), mode="append")
    DeltaTable(tmp_path).optimize.compact()
    loaded = client.load("sales", DeltaTable(tmp_path), event_time="ts", after=loaded.position)
    assert (loaded.accepted, loaded.deleted) == (3, 3)
    assert look_up(client, "da", "db", "dc", "dd", "de") == [10, None, None, 40, 2]

    write_deltalake(tmp_path, new_rows({"da": 11}, day=1), mode="overwrite")
    loaded = client.load("sales", DeltaTable(tmp_path), event_time="ts", after=loaded.position)
    assert look_up(client, "da", "dd", "de") == [11, None, None]
    assert client.load("sales", DeltaTable(tmp_path), event_time="ts", after=loaded.position).accepted == 0


def test_changes_of_another_or_a_cleaned_table_are_refused(client: atoll.Client, tmp_path: Path) -> None:
    write_deltalake(tmp_path, new_rows({"ra": 1}), configuration=WITH_FEED)
    position = client.load("sales", DeltaTable(tmp_path), event_time="ts").position
    write_deltalake(tmp_path, new_rows({"ra": 2}), mode="overwrite")
    DeltaTable(tmp_path).vacuum(0, dry_run=False, enforce_retention_duration=False)
    with pytest.raises(atoll.Error, match="cannot read the changes of version 1"):
        client.load("sales", DeltaTable(tmp_path), event_time="ts", after=position)
    shutil.rmtree(tmp_path)
    write_deltalake(tmp_path, new_rows({"ra": 3}), configuration=WITH_FEED)
    with pytest.raises(atoll.InvalidArgument, match="created again"):
        client.load("sales", DeltaTable(tmp_path), event_time="ts", after=position)


def test_deletion_counts_only_if_it_hides_its_row(client: atoll.Client, tmp_path: Path) -> None:
    rows = new_rows({"ua": 1, "ub": 2}).rename_columns({"ts": "event_time"})
    write_deltalake(tmp_path, rows, configuration=WITH_FEED)
    position = client.load("sales", DeltaTable(tmp_path), columns=["code", "units"]).position
    DeltaTable(tmp_path).delete("code = 'ua'")
    # The rows have the time of their write, which is later than that of the table's column.
    for columns, counts, units in [(None, (0, 1), 1), (["code", "units"], (1, 0), None)]:
        loaded = client.load("sales", DeltaTable(tmp_path), columns=columns, after=position)
        assert ((loaded.deleted, loaded.superseded), look_up(client, "ua")) == (counts, [units])


def test_row_that_is_older_than_max_late_is_deleted(address: str, tmp_path: Path) -> None:
    entity = {"name": "item", "keys": [{"name": "code", "type": "string"}]}
    view = {"name": "sales", "entity": "item", "features": [{"name": "units", "type": "int64"}]}
    rows = new_rows({"a": 1}, day=(datetime.now(UTC) - MONDAY).days - 2)
    write_deltalake(tmp_path, rows, configuration=WITH_FEED)
    with atoll.Client(address, project="late_deletion") as client:
        client.apply({"entities": [entity], "views": [view | {"max_late": "7d"}]})
        position = client.load("sales", DeltaTable(tmp_path), event_time="ts").position
        client.apply({"entities": [entity], "views": [view | {"max_late": "1h"}]})
        DeltaTable(tmp_path).delete()
        assert client.load("sales", DeltaTable(tmp_path), event_time="ts", after=position).deleted == 1
        assert look_up(client, "a") == [None]


def test_table_with_two_rows_of_one_key_and_time_is_refused(client: atoll.Client, tmp_path: Path) -> None:
    for units, day in [(1, 0), (2, 1)]:
        write_deltalake(tmp_path, new_rows({"twice": units}, day), mode="append")
    with pytest.raises(atoll.InvalidArgument, match="several rows with code=twice, so Atoll cannot tell"):
        client.load("sales", DeltaTable(tmp_path), columns=["code", "units"])
    assert look_up(client, "twice") == [None]
    client.load("sales", DeltaTable(tmp_path), event_time="ts")
    assert look_up(client, "twice") == [2]


def test_duplicates_are_found_at_the_end_of_a_large_table(client: atoll.Client, tmp_path: Path) -> None:
    ids = pa.array([*range(2_200_000), 2_199_999])
    write_deltalake(tmp_path, pa.table({"user_id": ids, "orders": ids}))
    with pytest.raises(atoll.InvalidArgument, match="several rows with user_id=2199999"):
        client.load("profile", DeltaTable(tmp_path))


def test_commit_with_two_rows_of_one_key_and_time_is_refused(client: atoll.Client, tmp_path: Path) -> None:
    write_deltalake(tmp_path, new_rows({"ca": 1}), configuration=WITH_FEED)
    position = client.load("sales", DeltaTable(tmp_path), event_time="ts").position
    write_deltalake(tmp_path, pa.concat_tables([new_rows({"cb": 1}), new_rows({"cb": 2})]), mode="append")
    with pytest.raises(atoll.InvalidArgument, match="version 1 of the table adds several rows with code=cb"):
        client.load("sales", DeltaTable(tmp_path), event_time="ts", after=position)


@pytest.mark.parametrize("change", ["update", "restore", "return after a loaded deletion"])
def test_event_time_that_moves_backwards_fails_the_load(store: Shop, tmp_path: Path, change: str) -> None:
    store.define("views: [{ name: sales, features: [{ name: units, type: int64 }] }]")

    def commit(units: int, day: int) -> None:
        rows = pa.table({"id": [1, 2], "units": [units, 0], "ts": [MONDAY + timedelta(days=day), MONDAY]})
        write_deltalake(tmp_path / "lake", rows, mode="overwrite", configuration=WITH_FEED)

    def load(after: str | None) -> str | None:
        return store.load("sales", DeltaTable(tmp_path / "lake"), event_time="ts", after=after).position

    commit(units=1, day=1)
    commit(units=5, day=5)
    position = load(None)
    if change == "restore":
        DeltaTable(tmp_path / "lake").restore(0)
    else:
        if change != "update":
            DeltaTable(tmp_path / "lake").delete("id = 1")
            position = load(position)
        commit(units=1, day=1)
    with pytest.raises(
        atoll.InvalidArgument, match=r"id=1 from 2024-01-06T.* to 2024-01-02T.*replace"
    ) as error:
        load(position)
    assert error.value.result.position is None

    replaced = store.replace("sales", DeltaTable(tmp_path / "lake"), event_time="ts")
    assert isinstance(replaced, atoll.LoadResult) and store.served("sales:units", [1, 2]) == [1, 0]
    commit(units=2, day=2)
    load(replaced.position)
    assert store.served("sales:units", [1, 2]) == [2, 0]


def test_changes_that_end_right_are_no_failure(client: atoll.Client, tmp_path: Path) -> None:
    write_deltalake(tmp_path, new_rows({"ea": 1, "eb": 1, "ec": 1}, day=5), configuration=WITH_FEED)
    position = client.load("sales", DeltaTable(tmp_path), event_time="ts").position
    client.write("sales", new_rows({"ec": 9}, day=9), event_time="ts")
    write_deltalake(tmp_path, new_rows({"ea": 2, "eb": 2, "ec": 2}, day=2), mode="overwrite")
    write_deltalake(tmp_path, new_rows({"ea": 7, "ec": 7}, day=7), mode="overwrite")
    for _ in range(2):
        client.load("sales", DeltaTable(tmp_path), event_time="ts", after=position)
        assert look_up(client, "ea", "eb", "ec") == [7, None, 9]


def test_view_that_is_ordered_by_writes_follows_an_earlier_time(store: Shop, tmp_path: Path) -> None:
    store.define("views: [{ name: sales, order_by: write_time, features: [{ name: units, type: int64 }] }]")
    position = None
    for day in (5, 1):
        rows = pa.table({"id": [1], "units": [day], "ts": [MONDAY + timedelta(days=day)]})
        write_deltalake(tmp_path / "lake", rows, mode="overwrite", configuration=WITH_FEED)
        position = store.load(
            "sales", DeltaTable(tmp_path / "lake"), event_time="ts", after=position
        ).position
    assert store.served("sales:units", [1]) == [1]


def test_table_without_change_feed_is_refused(client: atoll.Client, tmp_path: Path) -> None:
    write_deltalake(tmp_path, new_rows({"na": 1}))
    write_deltalake(tmp_path, new_rows({"nb": 2}), mode="append")
    with pytest.raises(atoll.Error, match="enableChangeDataFeed"):
        client.load(
            "sales", DeltaTable(tmp_path), event_time="ts", after=f"{DeltaTable(tmp_path).metadata().id}@0"
        )


@pytest.mark.filterwarnings("ignore:::pyiceberg")
def test_iceberg_table_is_loaded_without_its_deleted_rows(client: atoll.Client, tmp_path: Path) -> None:
    catalog = SqlCatalog("lake", uri="sqlite:///:memory:", warehouse=tmp_path.as_uri())
    catalog.create_namespace("shop")
    rows = new_rows({"ia": 1, "ib": 2})
    table = catalog.create_table("shop.sales", rows.schema)
    table.append(rows)
    table.delete("code = 'ia'")
    assert client.load("sales", table, event_time="ts").accepted == 1
    assert look_up(client, "ia", "ib") == [None, 2]
    catalog.close()
