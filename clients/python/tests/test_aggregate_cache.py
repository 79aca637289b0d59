"""Whatever happens between two lookups, cached rows equal those that plain Python computes."""

from __future__ import annotations

import math
import random
import re
import time
import uuid
from typing import Any
from urllib.request import urlopen

import pyarrow as pa
import pytest

import atoll

HOUR = 3_600_000_000
KEYS = range(40)
FEATURES: dict[str, dict[str, Any]] = {
    "count": {"aggregate": "count"},
    "mean": {"aggregate": "avg", "of": "dwell"},
    "peak": {"aggregate": "max", "of": "dwell", "default": -1},
    "kinds": {"aggregate": "count_distinct", "of": "dwell", "n": 10},
}


def compute(name: str, dwells: list[int | None]) -> float | None:
    values = [dwell for dwell in dwells if dwell is not None]
    return {
        "count": len(dwells),
        "mean": sum(values) / len(values) if values else None,
        "peak": max(values, default=-1),
        "kinds": len(set(values)),
    }[name]


def count_cache_hits(address: str) -> int:
    host, port = address.rsplit(":", 1)
    metrics = urlopen(f"http://{host}:{int(port) + 1}/metrics").read().decode()
    return int(re.findall(r'atoll_cache_reads_total{cache="keys",result="hit"} (\d+)', metrics)[0])


@pytest.mark.filterwarnings("ignore::atoll.HistoryWarning")
def test_lookups_between_random_events_and_erasures_equal_the_reference(address: str) -> None:
    draw = random.Random(0)
    dwells: dict[int, list[int | None]] = {key: [] for key in KEYS}
    erased: set[int] = set()
    view = {
        "name": "reads",
        "entity": "page",
        "events": {"fields": [{"name": "dwell", "type": "int64"}]},
        "features": [{"name": name, "window": "10d"} | feature for name, feature in FEATURES.items()],
    }
    scores: dict[int, int | None] = {}
    stored_view = {"name": "rating", "entity": "page", "features": [{"name": "score", "type": "int64"}]}
    entity = {"name": "page", "keys": [{"name": "id", "type": "int64"}]}
    schema = pa.schema({"id": "int64", "dwell": "int64", "at": pa.timestamp("us", tz="UTC")})
    hits_before = count_cache_hits(address)
    with atoll.Client(address, project=f"cache_{uuid.uuid4().hex}") as client:
        client.apply({"entities": [entity], "views": [view, stored_view]})
        for step in range(1, 41):
            now = time.time_ns() // 1000
            events = [
                {
                    "id": key,
                    "dwell": draw.choice([None, draw.randrange(5)]),
                    "at": now - draw.randrange(99 * HOUR),
                }
                for key in draw.choices([key for key in KEYS if key not in erased], k=3)
            ]
            client.write("reads", pa.Table.from_pylist(events, schema), event_time="at", timeout=60)
            for event in events:
                dwells[event["id"]].append(event["dwell"])
            # The cache holds this stored row in one entry with the windows of its key.
            rated = draw.choice([key for key in KEYS if key not in erased])
            scores[rated] = draw.choice([None, step])
            if scores[rated] is None:
                client.delete("rating", {"id": [rated]}, timeout=60)
            else:
                client.write("rating", {"id": rated, "score": step}, timeout=60)
            if step % 10 == 0:
                key = events[0]["id"]
                client.erase("page", {"id": [key]}, timeout=60)
                erased.add(key)
                dwells[key].clear()
                scores.pop(key, None)

            # Two selections of the same view have separate cached values.
            for names in list(FEATURES), ["peak", "mean"]:
                keys = draw.choices(KEYS, k=60)
                expected = [
                    [*(compute(name, dwells[key]) for name in names), scores.get(key)] for key in keys
                ]
                request: dict[str, Any] = {
                    "features": [*(f"reads:{name}" for name in names), "rating:score"],
                    "rows": {"id": keys},
                }
                columns = client.lookup(**request, timeout=60).to_dict().values()
                assert [list(row) for row in zip(*columns)] == expected, step
                matrix = client.lookup(**request, matrix="float64", timeout=60).to_numpy().tolist()
                assert [
                    [None if math.isnan(number) else number for number in row] for row in matrix
                ] == expected
    assert count_cache_hits(address) - hits_before > 1_000
