"""Feast's operations on a real server. They cover what Feast's own tests of online stores cover.

Feast's package does not contain those tests. README.md says how to run them.
"""

from __future__ import annotations

import asyncio
import uuid
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from pathlib import Path
from typing import Any

import atoll
import pandas as pd
import pytest
from feast import (
    Entity,
    FeatureService,
    FeatureStore,
    FeatureView,
    Field,
    FileSource,
    OnDemandFeatureView,
    PushSource,
    ValueType,
)
from feast.protos.feast.serving.ServingService_pb2 import FieldStatus
from feast.protos.feast.types.EntityKey_pb2 import EntityKey
from feast.protos.feast.types.Value_pb2 import Value, ZonedTimestamp
from feast.transformation.python_transformation import PythonTransformation
from feast.types import (
    Array,
    Bool,
    Bytes,
    FeastType,
    Float32,
    Float64,
    Int32,
    Int64,
    Json,
    Map,
    Set,
    String,
    Struct,
    UnixTimestamp,
    Uuid,
)
from feast.types import Decimal as DecimalType
from feast.types import ZonedTimestamp as ZonedTimestampType

NOW = datetime.now(UTC).replace(microsecond=0)
HOUR = timedelta(hours=1)
# Not exact as float64.
LARGE = 2**53 + 1

DRIVER = Entity(name="driver", join_keys=["driver_id"], value_type=ValueType.INT64)
CITY = Entity(name="city", join_keys=["city_id"], value_type=ValueType.STRING)


def new_view(name: str, entities: list[Entity], types: dict[str, FeastType], **options: Any) -> FeatureView:
    options.setdefault("source", FileSource(name=f"{name}_source", path="none.parquet", timestamp_field="ts"))
    schema = [Field(name=feature, dtype=dtype) for feature, dtype in types.items()]
    return FeatureView(name=name, entities=entities, schema=schema, **options)


def rename(view: FeatureView, name: str, **join_keys: str) -> Any:
    return view.with_join_key_map(join_keys).with_name(name)


def write(store: FeatureStore, view: str, time: datetime = NOW, **columns: list[Any]) -> None:
    store.write_to_online_store(view, pd.DataFrame(columns).assign(ts=time))


def read(store: FeatureStore, features: Any, **keys: list[Any]) -> dict[str, list[Any]]:
    rows = [dict(zip(keys, values)) for values in zip(*keys.values())]
    response = store.get_online_features(features, rows).to_dict()
    return {name: values for name, values in response.items() if name not in keys}


def test_values_of_all_types_come_back_unchanged(store: FeatureStore) -> None:
    identifier = uuid.uuid4()
    values: dict[str, tuple[FeastType, Any]] = {
        "bool": (Bool, True),
        "int32": (Int32, -7),
        "int64": (Int64, LARGE),
        "float32": (Float32, 0.5),
        "float64": (Float64, 0.1),
        "string": (String, "Österreich"),
        "bytes": (Bytes, b"\x00\xff"),
        "time": (UnixTimestamp, NOW),
        "json": (Json, {"a": [1, None]}),
        "uuid": (Uuid, identifier),
        "decimal": (DecimalType, Decimal("1.10")),
        "bools": (Array(Bool), [True, False]),
        "ints": (Array(Int64), [LARGE, 2]),
        "floats": (Array(Float32), [0.5, -2.0]),
        "strings": (Array(String), ["a", "", "ß"]),
        "times": (Array(UnixTimestamp), [NOW, NOW - HOUR]),
        "uuids": (Array(Uuid), [identifier]),
        "map": (Map, {"a": 1, "b": "x"}),
        "set": (Set(String), {"q", "r"}),
        "struct": (Struct({"a": Int64}), {"a": 3}),
        "lists": (Array(Array(Int64)), [[1, 2], [3]]),
    }
    written = {name: value for name, (_, value) in values.items()}
    written |= {
        "json": '{"a": [1, null]}',
        "uuid": str(identifier),
        "uuids": [str(identifier)],
        "set": ["q", "r"],
    }
    view = new_view("types", [DRIVER], {name: dtype for name, (dtype, _) in values.items()})
    store.apply([DRIVER, view])
    # In two frames, since Feast converts integers beside nulls to floats.
    nulls = {**dict.fromkeys(values), "bool": False}
    for driver_id, row in ((1, written), (2, nulls)):
        store.write_to_online_store("types", pd.DataFrame([{"driver_id": driver_id, "ts": NOW, **row}]))
    found = read(store, [f"types:{name}" for name in values], driver_id=[2, 1, 3])
    assert found == {name: [nulls[name], value, None] for name, (_, value) in values.items()}


def test_apply_creates_definitions(store: FeatureStore, address: str) -> None:
    embedding = Field(name="Embedding", dtype=Array(Float32), vector_index=True, vector_length=2)
    view = FeatureView(
        name="DriverStats",
        entities=[DRIVER, CITY],
        ttl=timedelta(days=2),
        schema=[embedding, Field(name="trips", dtype=Array(Int64)), Field(name="seen", dtype=UnixTimestamp)],
        source=FileSource(path="none.parquet", timestamp_field="ts"),
        tags={"team": "core"},
    )
    store.apply([DRIVER, CITY, view])
    with atoll.Client(address, project=store.project.lower()) as client:
        [found] = client.definitions().content["views"]
        [entity] = client.definitions().content["entities"]
    assert {feature["name"]: feature["type"] for feature in found["features"]} == {
        "embedding": "vector<float32, 2>",
        "trips": "list<int64>",
        "seen": "timestamp",
    }
    assert (found["name"], found["ttl"]) == ("driverstats", "2d")
    assert found["tags"] == [
        "team=core",
        f"feast:project={store.project}",
        "feast:view=DriverStats",
        "feast:keys=city_id,driver_id",
        "feast:created",
    ]
    assert entity["name"] == found["entity"] == "driver_city"
    assert {key["name"]: key["type"] for key in entity["keys"]} == {"driver_id": "int64", "city_id": "string"}

    write(store, "DriverStats", driver_id=[1], city_id=["x"], Embedding=[[1.0, 2.0]], trips=[[3]], seen=[NOW])
    found = read(store, ["DriverStats:Embedding", "DriverStats:seen"], driver_id=[1], city_id=["x"])
    assert found == {"Embedding": [[1.0, 2.0]], "seen": [NOW]}


def test_materialize_loads_the_latest_values(store: FeatureStore, tmp_path: Path) -> None:
    path = tmp_path / "trips.parquet"
    hours = [HOUR * 4, HOUR * 2, HOUR * 3, HOUR * 1]
    frame = pd.DataFrame({"driver_id": [1, 1, 2, 2], "trips": [10, 11, 20, 21]})
    frame.assign(ts=[NOW - age for age in hours]).to_parquet(path)
    source = FileSource(path=str(path), timestamp_field="ts")
    store.apply([DRIVER, new_view("trips", [DRIVER], {"trips": Int64}, source=source, ttl=HOUR * 24)])
    store.materialize(NOW - HOUR * 5, NOW - HOUR * 1.5)
    assert read(store, ["trips:trips"], driver_id=[1, 2]) == {"trips": [11, 20]}
    store.materialize_incremental(NOW)
    assert read(store, ["trips:trips"], driver_id=[1, 2]) == {"trips": [11, 21]}


def test_shorter_ttl_is_applied_with_a_warning(store: FeatureStore) -> None:
    store.apply([DRIVER, new_view("trips", [DRIVER], {"trips": Int64}, ttl=HOUR * 24)])
    with pytest.warns(UserWarning, match="a ttl of 1h would hide 0 of 0 rows"):
        store.apply([DRIVER, new_view("trips", [DRIVER], {"trips": Int64}, ttl=HOUR)])


def test_push_and_read(store: FeatureStore) -> None:
    batch = FileSource(name="batch", path="none.parquet", timestamp_field="ts")
    view = new_view(
        "city", [CITY], {"heat": Int32}, source=PushSource(name="heat_events", batch_source=batch)
    )
    store.apply([CITY, view])
    store.push("heat_events", pd.DataFrame({"city_id": ["x"], "heat": [4], "ts": [NOW]}))
    assert read(store, ["city:heat"], city_id=["x"]) == {"heat": [4]}

    async def push_and_read() -> dict[str, Any]:
        await store.initialize()
        await store.push_async("heat_events", pd.DataFrame({"city_id": ["y"], "heat": [5], "ts": [NOW]}))
        response = await store.get_online_features_async(["city:heat"], [{"city_id": "y"}])
        await store.close()
        return response.to_dict()

    assert asyncio.run(push_and_read()) == {"city_id": ["y"], "heat": [5]}


def test_older_event_does_not_overwrite_a_newer_one(store: FeatureStore) -> None:
    store.apply([CITY, new_view("city", [CITY], {"heat": Int32})])
    times = [NOW - HOUR, NOW, NOW - HOUR * 2]
    frame = pd.DataFrame({"city_id": ["x", "x", "x"], "heat": [1, 2, 3], "ts": times})
    store.write_to_online_store("city", frame)
    write(store, "city", NOW - HOUR, city_id=["x", "y"], heat=[4, 5])
    response = store.get_online_features(["city:heat"], [{"city_id": "x"}, {"city_id": "y"}])
    assert response.to_dict(include_event_timestamps=True) == {
        "city_id": ["x", "y"],
        "city_id__ts": [0, 0],
        "heat": [2, 5],
        "heat__ts": [NOW.timestamp(), (NOW - HOUR).timestamp()],
    }


def test_expired_value_is_missing_unless_the_ttl_is_ignored(new_store: Callable[..., FeatureStore]) -> None:
    view = new_view("city", [CITY], {"heat": Int32}, ttl=HOUR)
    store = new_store()
    store.apply([CITY, view])
    write(store, "city", NOW - HOUR * 2, city_id=["old"], heat=[1])
    write(store, "city", city_id=["new", "null"], heat=[2, None])
    rows = [{"city_id": city} for city in ("old", "new", "null", "none")]
    response = store.get_online_features(["city:heat"], rows)
    assert response.to_dict()["heat"] == [None, 2, None, None]
    [_, heat] = response.proto.results
    assert list(heat.statuses) == [
        FieldStatus.OUTSIDE_MAX_AGE,
        FieldStatus.PRESENT,
        FieldStatus.NULL_VALUE,
        FieldStatus.NOT_FOUND,
    ]
    store = new_store(enforce_ttl=False)
    store.apply([CITY, view])
    assert read(store, ["city:heat"], city_id=["old", "new"]) == {"heat": [1, 2]}


def test_deleted_view_loses_its_rows_and_others_keep_theirs(store: FeatureStore, address: str) -> None:
    heat, rain = new_view("heat", [CITY], {"heat": Int32}), new_view("rain", [CITY], {"rain": Int32})
    store.apply([CITY, heat, rain])
    write(store, "heat", city_id=["x"], heat=[1])
    write(store, "rain", city_id=["x"], rain=[2])
    store.apply([heat], objects_to_delete=[rain], partial=False)
    assert read(store, ["heat:heat"], city_id=["x"]) == {"heat": [1]}
    store.apply([rain])
    assert read(store, ["rain:rain"], city_id=["x"]) == {"rain": [None]}
    with atoll.Client(address, project=store.project.lower()) as client:
        content = client.definitions().content
        client.apply({**content, "services": [{"name": "weather", "features": ["rain:*"]}]})
        with pytest.raises(ValueError, match="feature service weather reads it"):
            store.teardown()
        client.apply(content, prune=True, break_readers=True)
        store.teardown()
        content = client.definitions().content
    assert (content["entities"], content["views"]) == ([], [])


def test_service_reads_views_with_other_keys_at_once(store: FeatureStore) -> None:
    heat = new_view("heat", [CITY], {"heat": Int32})
    visits = new_view("visits", [DRIVER, CITY], {"visits": Int64})
    total = new_view("total", [], {"rides": Int64})
    trip = FeatureService(
        name="trip",
        features=[
            rename(heat, "start", city_id="start_id"),
            rename(heat, "end", city_id="end_id"),
            total,
        ],
    )
    # Feast reads precomputed vectors for such a service, and fails without them.
    here = FeatureService(name="here", features=[heat, visits], precompute_online=True)
    store.apply([CITY, DRIVER, heat, visits, total, trip, here])
    write(store, "heat", city_id=["x", "y"], heat=[1, 2])
    write(store, "visits", driver_id=[1, 1], city_id=["x", "y"], visits=[10, 20])
    write(store, "total", rides=[7])
    rows = [{"start_id": "x", "end_id": "y"}, {"start_id": "y", "end_id": "none"}]
    assert store.get_online_features(trip, rows, full_feature_names=True).to_dict() == {
        "start_id": ["x", "y"],
        "end_id": ["y", "none"],
        "start__heat": [1, 2],
        "end__heat": [2, None],
        "total__rides": [7, 7],
    }
    assert read(store, here, driver_id=[1, 1, 2], city_id=["x", "y", "x"]) == {
        "heat": [1, 2, 1],
        "visits": [10, 20, None],
    }
    with pytest.raises(KeyError, match="city_id"):
        read(store, ["visits:visits"], driver_id=[1])


def test_columns_have_the_order_of_the_service(store: FeatureStore) -> None:
    heat, rain = new_view("heat", [CITY], {"heat": Int32}), new_view("rain", [CITY], {"rain": Int32})
    parts = [(heat, "a", "start_id"), (rain, "b", "end_id"), (rain, "c", "start_id"), (heat, "d", "end_id")]
    trip = FeatureService(
        name="trip", features=[rename(view, name, city_id=key) for view, name, key in parts]
    )
    store.apply([CITY, heat, rain, trip])
    write(store, "heat", city_id=["x", "y"], heat=[1, 4])
    write(store, "rain", city_id=["x", "y"], rain=[3, 2])
    rows = [{"start_id": "x", "end_id": "y"}]

    async def read_async() -> Any:
        response = await store.get_online_features_async(trip, rows, full_feature_names=True)
        await store.close()
        return response

    for response in (
        store.get_online_features(trip, rows, full_feature_names=True),
        asyncio.run(read_async()),
    ):
        columns = list(response.to_dict().items())[2:]
        assert columns == [("a__heat", [1]), ("b__rain", [2]), ("c__rain", [3]), ("d__heat", [4])]


def test_request_can_have_more_rows_than_a_lookup(store: FeatureStore) -> None:
    store.apply([DRIVER, new_view("trips", [DRIVER], {"trips": Int64})])
    ids = list(range(10_001))
    write(store, "trips", driver_id=ids, trips=ids)
    assert read(store, ["trips:trips"], driver_id=[*ids[::-1], -1]) == {"trips": [*ids[::-1], None]}


def test_on_demand_view_reads_stored_features(store: FeatureStore) -> None:
    heat = new_view("heat", [CITY], {"heat": Int64})

    def convert(inputs: dict[str, Any]) -> dict[str, Any]:
        return {"fahrenheit": [value * 9 / 5 + 32 for value in inputs["heat"]]}

    on_demand = OnDemandFeatureView(
        name="converted",
        sources=[heat],
        schema=[Field(name="fahrenheit", dtype=Float64)],
        mode="python",
        feature_transformation=PythonTransformation(udf=convert, udf_string="convert"),
    )
    store.apply([CITY, heat, on_demand])
    write(store, "heat", city_id=["x"], heat=[20])
    assert read(store, ["converted:fahrenheit"], city_id=["x"]) == {"fahrenheit": [68.0]}


def test_online_read_returns_values_of_types_without_equivalent(store: FeatureStore) -> None:
    view = new_view("city", [CITY], {"heat": Int32, "dawn": ZonedTimestampType})
    store.apply([CITY, view])
    key = EntityKey(join_keys=["city_id"], entity_values=[Value(string_val="x")])
    values = {
        "heat": Value(int32_val=-3),
        "dawn": Value(zoned_timestamp_val=ZonedTimestamp(unix_timestamp=1, zone="Europe/Berlin")),
    }
    provider = store._get_provider()
    provider.online_write_batch(store.config, view, [(key, values, NOW, None)], None)
    other = EntityKey(join_keys=["city_id"], entity_values=[Value(string_val="none")])
    assert provider.online_read(store.config, view, [other, key]) == [(None, None), (NOW, values)]


def test_times_are_in_utc_whatever_the_environment_says(
    new_store: Callable[..., FeatureStore], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("ATOLL_TIME_ZONE", "Asia/Tokyo")
    store, view = new_store(), new_view("city", [CITY], {"dawn": UnixTimestamp})
    store.apply([CITY, view])
    key = EntityKey(join_keys=["city_id"], entity_values=[Value(string_val="x")])
    values = {"dawn": Value(unix_timestamp_val=1_700_000_000)}
    provider = store._get_provider()
    provider.online_write_batch(store.config, view, [(key, values, NOW.replace(tzinfo=None), None)], None)
    assert provider.online_read(store.config, view, [key]) == [(NOW, values)]


def test_mistakes_have_clear_messages(store: FeatureStore, new_store: Callable[..., FeatureStore]) -> None:
    store.apply([CITY, new_view("city", [CITY], {"heat": Int32})])
    with pytest.raises(
        atoll.Error, match="rejected 1 of 2 rows of feature view city; the first one is row 1"
    ):
        times = [NOW, NOW + timedelta(days=1)]
        store.write_to_online_store(
            "city", pd.DataFrame({"city_id": ["x", "y"], "heat": [1, 2], "ts": times})
        )
    with pytest.raises(atoll.Unavailable, match=r"cannot reach a gateway at 127\.0\.0\.1:9"):
        new_store(address="127.0.0.1:9").apply([new_view("other", [CITY], {"heat": Int32})])
    with pytest.raises(
        atoll.Error, match=r"heat is int32 and cannot become string.*give the feature view another"
    ):
        store.apply([new_view("city", [CITY], {"heat": String})])
