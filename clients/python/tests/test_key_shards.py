"""Training sets find a key's shard themselves, to delay only the keys of a shard that was late."""

from __future__ import annotations

from pathlib import Path

import pyarrow as pa
from deltalake import DeltaTable, write_deltalake
from test_kernel_rows import SECOND, START, run_locally
from test_kernel_windows import step, write_stream_table
from test_regions import run_regions

from atoll import _messages as messages
from atoll._history.access import HistoryTable
from atoll._history.status import flush_history, read_history_status
from atoll._scans.stream_history import list_stream_files
from atoll._scans.view_history import ViewHistory, new_stalls_schema
from atoll._scans.view_read import ViewRead, Visibility

NUMBERS = range(-20, 20)
KEYS = pa.table(
    {
        "small": pa.array(NUMBERS, pa.int32()),
        "large": [number * 2**57 for number in NUMBERS],
        "flag": [number % 2 == 0 for number in NUMBERS],
        "time": pa.array([(100 + number) * 10**13 for number in NUMBERS], pa.timestamp("us", "UTC")),
        "text": ["é" * (number + 21) * 3 for number in NUMBERS],
        "data": [bytes([number + 20]) for number in NUMBERS],
    }
)
TYPES = dict(zip(KEYS.column_names, ["int32", "int64", "bool", "timestamp", "string", "bytes"]))
ENTITIES = {
    **{name: ([name], {}) for name in TYPES},
    "pair": (["text", "small"], {}),
    "part": (["data", "large"], {"shard_by": ["large"], "part_of": "none"}),
    "everywhere": (["large", "flag"], {"copies": "every_node", "part_of": "none"}),
}


def define(name, keys, settings):
    """An entity with a stored view and an aggregate view."""
    entity = {"name": name, "keys": [{"name": key, "type": TYPES[key]} for key in keys], **settings}
    stored = {"name": f"{name}_rows", "entity": name, "features": [{"name": "row", "type": "int64"}]}
    count = {"name": "events", "aggregate": "count", "window": "1d"}
    return entity, [stored, {"name": f"{name}_counts", "entity": name, "events": {}, "features": [count]}]


def find_shards(folder: Path, sharding: messages.ViewSharding, rows: pa.Table) -> list[int]:
    """Each key has one event from another region, and shard N delivers it after 10 + N seconds."""
    names = rows.column_names
    view = messages.TrainingView(
        keys=[messages.TrainingKey(name=name, table_column=name, type=TYPES[name]) for name in names],
        events=messages.TrainingEvents(fields={name: TYPES[name] for name in names}),
        stream=messages.TrainingStream(name="stream"),
        id=1,
    )
    column = messages.TrainingColumn(
        name="n", type="int64", stored_type="int64", steps=[step("COUNT", "event_time", 600)]
    )
    read = ViewRead(view, {0: column}, Visibility("available", 1, [1, 2]), sharding=sharding)
    event = {"event_time": START, "_known_time": START, "_origin": 2, "_archived_by": 2, "_load": None}
    event |= {"_is_copy": False, "_erased": False}
    write_stream_table(folder / "stream", read, [key | event for key in rows.to_pylist()])
    shards = range(sharding.first_shard + sharding.shard_count)
    delays = [(1, 2, 0, shard, START, START, START + (10 + shard) * SECOND, None) for shard in shards]
    write_deltalake(folder / "delays", pa.table(list(zip(*delays)), schema=new_stalls_schema()))
    tables, late = ([HistoryTable(DeltaTable(folder / name))] for name in ("stream", "delays"))
    history = ViewHistory(tables, late, stream_files=list_stream_files(tables, view, {1, 2}))
    times = [START + (10 + shard) * SECOND for shard in shards]
    examples = pa.concat_tables(rows.append_column("at", [[time] * len(rows)]) for time in times)
    counts = run_locally(examples, read, history)["n"].to_numpy().reshape(len(times), len(rows))
    return (counts == 0).sum(axis=0).tolist()


def test_client_finds_the_shards_in_which_the_server_stores_keys(tmp_path: Path) -> None:
    defined = [define(name, *entity) for name, entity in ENTITIES.items()]
    with run_regions(tmp_path, stores={"eu": "own"}, cluster_settings="shards = 7\n") as [eu]:
        client = eu.client
        client.apply({"entities": [it for it, _ in defined], "views": [v for _, it in defined for v in it]})
        for name, (keys, _) in ENTITIES.items():
            client.write(f"{name}_rows", KEYS.select(keys).append_column("row", [NUMBERS]), timeout=60)
        status = client._run(read_history_status(client._core, 60))
        client._run(flush_history(client._core, list(status.regions), [], None, 60))
        for name, (keys, _) in ENTITIES.items():
            [table] = [table for table in status.tables if table.view == f"{name}_rows"]
            rows = pa.table(DeltaTable(table.url).scan())
            shards = find_shards(tmp_path / name, status.shardings[f"{name}_counts@1"], rows.select(keys))
            assert len(rows) >= 2
            assert shards == rows["_shard"].to_pylist(), name
