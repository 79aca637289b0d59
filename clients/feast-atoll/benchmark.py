"""Measures what a lookup costs the client: Atoll's clients beside those of Feast, Redis and Hopsworks.

    pip install ./clients/python ./clients/feast-atoll[test] feast[redis] msgpack hopsworks==5.2.1
    ATOLL_BINARY=target/release/atoll REDIS_SERVER=redis-server python clients/feast-atoll/benchmark.py

One lookup reads one user and 50 or 500 items: 58 features for each row, 18 of the user and 40 of the item.
CPU time is that of this process with all its threads, without the servers. Run it on an idle machine.
ROUNDS=1 makes a short run.
"""

from __future__ import annotations

import importlib
import json
import os
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from datetime import UTC, datetime
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import atoll
import grpc
import msgpack
import numpy as np
import pandas as pd
import redis
from atoll import _messages as messages
from feast import Entity, FeatureService, FeatureStore, FeatureView, Field, FileSource, RepoConfig, ValueType
from feast.types import Float64, Int64

sys.path.append(str(Path(__file__).parents[1] / "python" / "tests"))
from server import FIRST_PORT, run_server

ITEMS = 500
USER_FEATURES = [f"u{number}" for number in range(18)]
ITEM_FEATURES = [f"i{number}" for number in range(40)]
REDIS_PORT = FIRST_PORT + 100
ROUNDS = int(os.environ.get("ROUNDS", "15"))
SECONDS_PER_ROUND = 0.2

Call = Callable[[], Any]


@contextmanager
def run_redis(folder: str) -> Iterator[redis.Redis]:
    binary = os.environ.get("REDIS_SERVER", "redis-server")
    options = ["--bind", "127.0.0.1", "--save", "", "--dir", folder]
    process = subprocess.Popen([binary, "--port", str(REDIS_PORT), *options], stdout=subprocess.DEVNULL)
    try:
        while True:
            with socket.socket() as connection:
                if connection.connect_ex(("127.0.0.1", REDIS_PORT)) == 0:
                    break
            if process.poll() is not None:
                raise SystemExit(f"{binary} ended with status {process.returncode}")
            time.sleep(0.05)
        yield redis.Redis(port=REDIS_PORT)
    finally:
        process.terminate()
        process.wait(10)


def new_frames() -> tuple[pd.DataFrame, pd.DataFrame]:
    random = np.random.default_rng(1)
    now = datetime.now(UTC)
    users = pd.DataFrame(random.random((1, len(USER_FEATURES))), columns=USER_FEATURES)
    items = pd.DataFrame(random.integers(0, 10**6, (ITEMS, len(ITEM_FEATURES))), columns=ITEM_FEATURES)
    return users.assign(user_id=1, ts=now), items.assign(item_id=range(ITEMS), ts=now)


def new_store(folder: str, online_store: dict[str, Any], frames: tuple[pd.DataFrame, ...]) -> FeatureStore:
    """Creates a Feast repository with the data of the benchmark."""
    registry = f"{folder}/{online_store['type']}.db"
    store = FeatureStore(config=RepoConfig(project="bench", registry=registry, online_store=online_store))
    views = []
    for name, features, dtype in (("user", USER_FEATURES, Float64), ("item", ITEM_FEATURES, Int64)):
        entity = Entity(name=name, join_keys=[f"{name}_id"], value_type=ValueType.INT64)
        schema = [Field(name=feature, dtype=dtype) for feature in features]
        source = FileSource(name=name, path="none.parquet", timestamp_field="ts")
        views.append(FeatureView(name=f"{name}s", entities=[entity], schema=schema, source=source))
        store.apply([entity, views[-1]])
    store.apply([FeatureService(name="ranking", features=views)])
    for view, frame in zip(views, frames):
        store.write_to_online_store(view.name, frame)
    return store


def new_feast_call(store: FeatureStore, item_ids: list[int]) -> Call:
    service = store.get_feature_service("ranking")
    entities = {"user_id": [1] * len(item_ids), "item_id": item_ids}
    return lambda: store.get_online_features(service, entities).to_dict()


def new_mget_call(client: redis.Redis, item_ids: list[int]) -> Call:
    keys = ["user:1", *(f"item:{item}" for item in item_ids)]

    def read() -> Any:
        user, *items = [msgpack.unpackb(value) for value in client.mget(keys)]  # type: ignore[union-attr]
        return np.array([user + item for item in items], np.float32)

    return read


def new_hopsworks_call(frames: tuple[pd.DataFrame, ...], item_ids: list[int]) -> Call:
    """The decoder of Hopsworks' REST client. A prepared JSON response takes the place of its server."""
    group = SimpleNamespace(id=1)
    roles = dict.fromkeys(["label", "inference_helper_column", "training_helper_column"], False)
    names = USER_FEATURES + ITEM_FEATURES
    features = [SimpleNamespace(name=name, type="double", feature_group=group, **roles) for name in names]
    module = importlib.import_module("hsfs.core.online_store_rest_client_engine")
    engine = module.OnlineStoreRestClientEngine("bench", "ranking", 1, features)
    user = frames[0][USER_FEATURES].to_numpy().tolist()[0]
    items = frames[1][ITEM_FEATURES].to_numpy()[item_ids].tolist()
    response = json.dumps({"features": [user + item for item in items], "status": ["COMPLETE"] * len(items)})
    engine._online_store_rest_client_api = SimpleNamespace(
        _get_batch_raw_feature_vectors=lambda payload, timeout: json.loads(response)
    )
    entries = [{"user_id": 1, "item_id": item} for item in item_ids]
    columns = tuple(range(len(names)))
    return lambda: np.array(engine._get_batch_feature_vectors(entries, projection=columns), np.float32)


def new_atoll_call(client: atoll.Client, item_ids: list[int], **options: Any) -> Call:
    features = ["users:*", "items:*"]
    keys = {"shared": {"user_id": 1}, "rows": {"item_id": item_ids}}
    return lambda: client.lookup(features=features, **keys, timeout=10, **options).to_numpy()


def new_empty_call(address: str) -> Call:
    call = grpc.insecure_channel(address).unary_unary("/grpc.health.v1.Health/Check")
    return lambda: call(b"")


def new_undecoded_call(address: str, item_ids: list[int]) -> Call:
    """The matrix lookup with grpcio alone: the request is prepared, and the response is not decoded."""
    request = messages.LookupRequest(
        project="bench",
        features=messages.Features(names=["users:*", "items:*"]),
        shared=[messages.KeyColumn(name="user_id", ints=[np.array([1], "<i8").tobytes()])],
        rows=[messages.KeyColumn(name="item_id", ints=[np.array(item_ids, "<i8").tobytes()])],
        matrix=1,  # type: ignore[arg-type]
    ).SerializeToString()
    call = grpc.insecure_channel(address).unary_unary("/atoll.v1.FeatureService/Lookup")
    return lambda: call(request, timeout=10)


def measure(calls: dict[str, Call]) -> dict[str, tuple[float, float]]:
    """Returns the CPU time and the elapsed time of each call in microseconds: medians of rounds in turn."""
    rounds: dict[str, list[tuple[float, float]]] = {name: [] for name in calls}
    for _ in range(ROUNDS):
        for name, call in calls.items():
            call()
            count, cpu, start = 0, time.process_time(), time.perf_counter()
            while time.perf_counter() - start < SECONDS_PER_ROUND:
                call()
                count += 1
            elapsed = time.perf_counter() - start
            rounds[name].append(((time.process_time() - cpu) / count * 1e6, elapsed / count * 1e6))
    return {
        name: (statistics.median(cpu for cpu, _ in times), statistics.median(elapsed for _, elapsed in times))
        for name, times in rounds.items()
    }


def main() -> None:
    with ExitStack() as stack:
        folder = stack.enter_context(tempfile.TemporaryDirectory())
        address = stack.enter_context(run_server(Path(folder)))
        redis_client = stack.enter_context(run_redis(folder))
        frames = new_frames()
        atoll_options = {"type": "feast_atoll.AtollOnlineStore", "address": address, "read_timeout": 10}
        on_atoll = new_store(folder, atoll_options, frames)
        on_redis = new_store(
            folder, {"type": "redis", "connection_string": f"127.0.0.1:{REDIS_PORT}"}, frames
        )
        for name, features, frame in zip(("user", "item"), (USER_FEATURES, ITEM_FEATURES), frames):
            for identifier, values in zip(frame[f"{name}_id"], frame[features].to_numpy().tolist()):
                redis_client.set(f"{name}:{identifier}", msgpack.packb(values))
        client = stack.enter_context(atoll.Client(address, project="bench"))
        print("| client | rows × features | CPU µs | elapsed µs | CPU of an empty call |")
        print("|---|--:|--:|--:|--:|")
        for count in (50, ITEMS):
            ids = list(range(count))
            results = measure(
                {
                    "empty grpcio call": new_empty_call(address),
                    "grpcio alone, matrix response": new_undecoded_call(address, ids),
                    "atoll, matrix response": new_atoll_call(client, ids, matrix="float32"),
                    "atoll, columns": new_atoll_call(client, ids),
                    "redis MGET + msgpack": new_mget_call(redis_client, ids),
                    "Hopsworks, only the decoder": new_hopsworks_call(frames, ids),
                    "Feast with feast-atoll": new_feast_call(on_atoll, ids),
                    "Feast with Redis": new_feast_call(on_redis, ids),
                }
            )
            empty = results["empty grpcio call"][0]
            for name, (cpu, elapsed) in results.items():
                print(f"| {name} | {count} × 58 | {cpu:,.0f} | {elapsed:,.0f} | {cpu / empty:.1f} × |")


if __name__ == "__main__":
    main()
