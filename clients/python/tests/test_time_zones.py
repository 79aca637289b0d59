"""Times without a zone: they are refused, unless the client declares their zone."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from datetime import UTC, date, datetime, timedelta
from pathlib import Path
from typing import Any
from zoneinfo import ZoneInfo

import numpy as np
import pandas as pd
import polars as pl
import pyarrow as pa
import pytest
from deltalake import DeltaTable, write_deltalake
from shop import DAY, HOUR, PAST, Shop

import atoll
from atoll._data.zones import find_offsets

NEW_YORK = "America/New_York"
LOCAL = datetime(2024, 7, 1, 8)
INSTANT = datetime(2024, 7, 1, 12, tzinfo=UTC)
REMEDY = "has no time zone.*time_zone=.*ATOLL_TIME_ZONE"

DEFINITIONS = """
entities: [{ name: slot, keys: [{ name: hour, type: timestamp }] }]
streams: [{ name: orders, fields: [{ name: id, type: int64 }] }]
views:
  - name: visits
    features:
      - { name: n, type: int64 }
      - { name: seen, type: timestamp }
      - { name: all, type: "list<timestamp>" }
  - { name: slots, entity: slot, features: [{ name: n, type: int64 }] }
  - { name: buying, stream: orders, features: [{ name: orders, aggregate: count, window: 60d }] }
services:
  - { name: model, features: ["visits:n"], request: [{ name: asked, type: timestamp }] }
"""

COLUMNS: dict[str, Callable[[list[Any]], Any]] = {
    "datetimes": list,
    "numpy": lambda times: np.array(times, "datetime64[s]"),
    "numpy scalars": lambda times: list(np.array(times, "datetime64[s]")),
    "pandas": pd.Series,
    "pandas objects": lambda times: pd.Series(times).astype(object),
    "pandas categories": lambda times: pd.Series(times).astype("category"),
    "polars": pl.Series,
    "arrow": pa.array,
    "arrow dictionary": lambda times: pa.array(times).dictionary_encode(),
}


@pytest.fixture
def shop(store: Shop) -> Shop:
    store.define(DEFINITIONS)
    return store


@pytest.fixture
def new_york(shop: Shop) -> Iterator[atoll.Client]:
    with atoll.Client(shop.address, project=shop.project, time_zone=NEW_YORK) as client:
        yield client


def read_event_time(client: atoll.Client, key: int) -> datetime:
    found = client.lookup(features=["visits:n"], shared={"id": key}, event_times=True, timeout=30)
    return found.event_times[0, 0].item().replace(tzinfo=UTC)


def test_columns_of_every_library_need_a_zone(shop: Shop, new_york: atoll.Client) -> None:
    for key, new_column in enumerate(COLUMNS.values()):
        column, row = new_column([LOCAL]), {"id": [key], "n": [1]}
        for data in (row | {"event_time": column}, row | {"seen": column}, row | {"all": [column]}):
            with pytest.raises(atoll.InvalidArgument, match=REMEDY):
                shop.write("visits", data)
        assert shop.served("visits:n", [key]) == [None]
        new_york.write("visits", row | {"event_time": column, "seen": column, "all": [column]})
        assert read_event_time(shop, key) == INSTANT
        assert [*shop.served("visits:seen", [key]), *shop.served("visits:all", [key])] == [INSTANT, [INSTANT]]


def test_zones_dates_numbers_and_nulls_ignore_the_declared_zone(shop: Shop, new_york: atoll.Client) -> None:
    midnight, in_tokyo = INSTANT.replace(hour=0), INSTANT.astimezone(ZoneInfo("Asia/Tokyo"))
    columns = [
        *((new([in_tokyo]), INSTANT) for name, new in COLUMNS.items() if not name.startswith("numpy")),
        *((new([LOCAL.date()]), midnight) for new in (list, pl.Series, pa.array)),
        (np.array([LOCAL], "datetime64[D]"), midnight),
    ]
    for client in (shop, new_york):
        for column, expected in columns:
            client.write("visits", {"id": [1], "seen": column, "all": [column]})
            assert [*shop.served("visits:seen", [1]), *shop.served("visits:all", [1])] == [
                expected,
                [expected],
            ]
        client.write("visits", {"id": [1], "seen": np.array(["NaT"], "datetime64[s]")})
        assert shop.served("visits:seen", [1]) == [None]
        client.write("visits", {"id": 2, "n": 1, "ts": int(INSTANT.timestamp())}, event_time="ts:s")
        assert read_event_time(shop, 2) == INSTANT


def test_every_call_refuses_a_time_without_a_zone(shop: Shop, tmp_path: Path) -> None:
    row = {"id": [1], "n": [1]}
    table = pa.table(row | {"event_time": [LOCAL]})
    write_deltalake(tmp_path / "lake", table)
    examples = {"id": [1], "event_time": [INSTANT], "asked": [INSTANT]}
    calls = [
        lambda: shop.write("visits", row, event_time=LOCAL),
        lambda: shop.write("slots", {"hour": LOCAL, "n": 1}),
        lambda: shop.write("orders", {"id": 1, "event_time": LOCAL}),
        lambda: shop.delete("visits", {"id": 1}, event_time=LOCAL),
        lambda: shop.delete("slots", {"hour": LOCAL}),
        lambda: shop.erase("slot", {"hour": LOCAL}),
        lambda: shop.explain("slots", {"hour": LOCAL}),
        lambda: shop.load("visits", table),
        lambda: shop.load("visits", DeltaTable(tmp_path / "lake")),
        lambda: shop.load("orders", [], period=("2024-07-01T08:00", "2024-07-02")),
        lambda: shop.replace("slots", {"hour": [LOCAL], "n": [1]}),
        lambda: shop.backfill("visits", table, known_after="0s"),
        lambda: shop.backfill("visits", row | {"at": [LOCAL]}, event_time=INSTANT, known_time="at"),
        lambda: shop.lookup(features=["slots:n"], shared={"hour": LOCAL}),
        lambda: shop.lookup(features=["slots:n"], rows={"hour": [LOCAL]}),
        lambda: shop.lookup("model", rows={"id": [1], "asked": [LOCAL]}),
        lambda: shop.training_set(examples | {"event_time": [LOCAL]}, "model"),
        lambda: shop.training_set(examples | {"asked": [LOCAL]}, "model"),
        lambda: shop.export("visits", tmp_path / "export", since=LOCAL),
        lambda: shop.restore("visits", as_of=LOCAL),
        lambda: shop.skew_report("model", since=LOCAL),
        lambda: shop.logged_features("model", since=LOCAL),
        lambda: shop.drift("model", since=LOCAL),
        lambda: shop.feature_statistics(view="visits", since=LOCAL),
    ]
    for call in calls:
        with pytest.raises(atoll.InvalidArgument, match=REMEDY):
            call()
    with pytest.raises(atoll.InvalidArgument, match=REMEDY), shop.writer("visits") as writer:
        writer.write({"id": 1, "n": 1, "event_time": LOCAL})
    with pytest.raises(atoll.InvalidArgument):
        shop.lookup("model", shared={"id": 1, "asked": LOCAL.isoformat()})
    # A column that the lookup does not need is neither stored nor compared.
    assert shop.lookup(features=["visits:n"], rows=table).to_dict() == {"visits:n": [None]}


def test_keys_and_request_features_are_in_the_declared_zone(shop: Shop, new_york: atoll.Client) -> None:
    new_york.write("slots", {"hour": LOCAL, "n": 7})
    assert shop.lookup(features=["slots:n"], shared={"hour": INSTANT}).to_dict() == {"slots:n": [7]}
    assert new_york.lookup(features=["slots:n"], rows={"hour": [LOCAL]}).to_dict() == {"slots:n": [7]}
    assert new_york.explain("slots", {"hour": LOCAL})["replicas"][0]["cells"][0]["value"] == 7

    async def ask() -> atoll.LookupResult:
        async with atoll.AsyncClient(shop.address, project=shop.project, time_zone=NEW_YORK) as client:
            return await client.lookup("model", shared={"id": 1, "asked": LOCAL}, timeout=30)

    assert asyncio.run(ask()).to_dict()["request:asked"] == [INSTANT]


@pytest.mark.filterwarnings("ignore::atoll.HistoryWarning")
def test_backfills_streams_and_examples_are_in_the_declared_zone(shop: Shop, new_york: atoll.Client) -> None:
    def to_local(time: datetime) -> datetime:
        return time.astimezone(ZoneInfo(NEW_YORK)).replace(tzinfo=None)

    noon, second = PAST + 12 * HOUR, timedelta(seconds=1)
    past = {"id": [1], "n": [7], "event_time": [to_local(noon)], "known": [to_local(noon + HOUR)]}
    new_york.backfill("visits", past, known_time="known")
    assert shop.trained("visits:n", 1, [noon + HOUR - second, noon + HOUR]) == [None, 7]

    local = [to_local(noon + HOUR - second), to_local(noon + HOUR)]
    examples = pd.DataFrame({"id": 1, "event_time": local, "asked": LOCAL})
    rows = new_york.training_set(examples, "model").to_arrow().to_pydict()
    assert (rows["visits:n"], rows["request:asked"], rows["event_time"]) == ([None, 7], [INSTANT] * 2, local)

    period = (to_local(noon).isoformat(), to_local(noon + DAY))
    loaded = new_york.load("orders", {"id": [1], "event_time": [to_local(noon + second)]}, period=period)
    assert loaded.period == (noon, noon + DAY)
    assert shop.trained("buying:orders", 1, [noon, noon + 2 * second]) == [0, 1]


@pytest.mark.parametrize(
    ("time", "problem"),
    [(datetime(2024, 11, 3, 1, 30), "occurs twice"), (datetime(2024, 3, 10, 2, 30), "does not exist")],
)
def test_repeated_or_skipped_hour_is_refused_with_its_row(
    shop: Shop, new_york: atoll.Client, time: datetime, problem: str
) -> None:
    frame = pd.DataFrame({"id": range(10_002), "n": 1, "event_time": [*[LOCAL] * 10_001, time]})
    message = f"event_time in row 10001 is {time}, which {problem} in the time zone {NEW_YORK}"
    with pytest.raises(atoll.InvalidArgument, match=message):
        new_york.write("visits", frame)
    assert shop.served("visits:n", [0]) == [None]
    with pytest.raises(atoll.InvalidArgument, match=message):
        new_york.training_set(frame, features=["visits:n"])
    with pytest.raises(atoll.InvalidArgument, match=f"{message}.* has written 10,000 rows") as error:
        new_york.load("visits", pa.table(frame).to_reader(5_000))
    assert error.value.result.accepted == 10_000
    with pytest.raises(atoll.InvalidArgument, match=f"in row 1 is {time}"):
        with new_york.writer("visits", batch_rows=1) as writer:
            writer.write({"id": 1, "seen": LOCAL})
            writer.write({"id": 2, "seen": time})
    with pytest.raises(atoll.InvalidArgument, match=f"all in row 1 is {time}"):
        new_york.write("visits", {"id": [1, 2], "all": [[LOCAL, LOCAL], [time]]})


@pytest.mark.parametrize(
    "name", [NEW_YORK, "America/Sao_Paulo", "Australia/Lord_Howe", "Pacific/Apia", "UTC"]
)
def test_offsets_equal_those_of_pandas(name: str) -> None:
    times = pd.Series(pd.date_range(date(2011, 1, 1), date(2012, 3, 1), freq="10min", unit="us"))
    expected = times.dt.tz_localize(name, ambiguous="NaT", nonexistent="NaT")
    local = times.to_numpy().astype(np.int64)
    before, after = find_offsets(local, ZoneInfo(name))
    assert np.array_equal(before != after, expected.isna())
    assert np.array_equal((local - before)[before == after], expected.dropna().astype("int64"))


def test_environment_declares_the_zone_unless_the_client_does(
    shop: Shop, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("ATOLL_TIME_ZONE", NEW_YORK)
    for time_zone, expected in [(None, INSTANT), ("UTC", LOCAL.replace(tzinfo=UTC))]:
        with atoll.Client(shop.address, project=shop.project, time_zone=time_zone) as client:
            client.write("visits", {"id": 1, "seen": LOCAL})
        assert shop.served("visits:seen", [1]) == [expected]


@pytest.mark.parametrize("name", ["Mars/Olympus", "America", "New York"])
def test_unknown_zone_is_refused_at_once(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    for new_client in (atoll.Client, atoll.AsyncClient, atoll.local):
        with pytest.raises(atoll.InvalidArgument, match=f"time_zone is '{name}', which is not a known"):
            new_client(project="lab", time_zone=name)
    monkeypatch.setenv("ATOLL_TIME_ZONE", name)
    with pytest.raises(atoll.InvalidArgument, match="ATOLL_TIME_ZONE is"):
        atoll.Client(project="lab")
