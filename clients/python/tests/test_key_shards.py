"""Training sets find a key's shard themselves, to delay only the keys of a shard that was late."""

from __future__ import annotations

from pathlib import Path

import pyarrow as pa
from deltalake import DeltaTable
from test_regions import run_regions

from atoll._history.status import flush_history, read_history_status
from atoll._queries.shards import find_shards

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
            shards = find_shards(status.shardings[f"{name}_counts@1"], [rows[key] for key in keys], len(rows))
            assert len(rows) >= 2
            assert shards.to_pylist() == rows["_shard"].to_pylist(), name
