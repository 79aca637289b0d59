"""Event streams: after each write, load or change, lookups and training sets agree with pandas."""

from __future__ import annotations

import asyncio
from datetime import datetime
from typing import Any

import numpy as np
import pandas as pd
import polars as pl
import pyarrow as pa
import pytest
from server import wait_for
from shop import DAY, PAST, Shop, now

import atoll
from atoll._loads.stream_load import StreamLoad

IDS = [0, 1, 2]
STREAM = """
entities: [{ name: item, keys: [{ name: code, type: int64 }] }]
streams:
  - name: activity
    fields:
      - { name: id, type: int64 }
      - { name: code, type: int64 }
      - { name: action, type: string }
      - { name: price, type: float64 }
"""
VIEWS = """
views:
  - name: sales
    entity: item
    stream: activity
    features: [{ name: revenue, aggregate: sum, of: price, window: 60d }]
  - name: habits
    stream: activity
    features:
      - { name: clicks, aggregate: count, window: 60d, where: { action: click } }
"""
PAIRS = """
entities: [{ name: pair, keys: [{ name: id, type: int64 }, { name: code, type: int64 }] }]
views:
  - { name: pairs, entity: pair, stream: activity, features: [{ name: n, aggregate: count, window: 1d }] }
"""


@pytest.fixture
def shop(store: Shop) -> Shop:
    store.define(STREAM + VIEWS)
    return store


def days(first: int, end: int) -> tuple[datetime, datetime]:
    return PAST + first * DAY, PAST + end * DAY


def new_events(first: int, end: int) -> pd.DataFrame:
    """Returns an event for each hour of some days. Each period has other values."""
    times = pd.date_range(*days(first, end), freq="h", inclusive="left")
    random = np.random.default_rng([first, end])
    choices: dict[str, Any] = {"id": IDS, "code": IDS, "action": ["click", "view"], "price": [0.5, 3.0, 20.0]}
    return pd.DataFrame({name: random.choice(values, len(times)) for name, values in choices.items()}).assign(
        ts=times
    )


def count(events: Any, action: str) -> list[int]:
    return [int(((events["id"] == key) & (events["action"] == action)).sum()) for key in IDS]


def check_totals(shop: Shop, events: Any, action: str = "click", **options: Any) -> None:
    shop.wait_for_builds("activity", timeout=120)
    rows = {"id": IDS, "code": IDS}
    found = shop.lookup(features=["habits:clicks", "sales:revenue"], rows=rows, timeout=30, **options)
    revenues = [events["price"][events["code"] == key].sum() for key in IDS]
    assert found.to_dict() == {"habits:clicks": count(events, action), "sales:revenue": revenues}


def test_event_is_written_once_and_counts_in_every_view(shop: Shop) -> None:
    assert [build.is_building for build in shop.builds()] == [False, False]
    assert shop.builds("activity@1") == shop.builds()
    events = new_events(0, 2)
    shop.write("activity", events[:20], event_time="ts")
    anonymous = {"code": 1, "action": "click", "price": 7.0, "ts": PAST}
    with shop.writer("activity", event_time="ts") as writer:
        for event in [*pa.table(events[20:]).to_pylist(), anonymous]:
            writer.write(event)
    check_totals(
        shop,
        pd.concat([events, pd.DataFrame([anonymous])]),
        consistency_token=writer.result.consistency_token,
    )

    definitions = shop.definitions()
    assert "id, code, action, price" in str(definitions)
    assert len(definitions.stream("activity").rows) == 4
    assert not shop.plan(definitions.content).changes


def test_new_features_are_unavailable_until_they_are_right(shop: Shop) -> None:
    events = new_events(0, 2)
    shop.write("activity", events, event_time="ts")
    feature = "{ name: views, aggregate: count, window: 90d, where: { action: view } }"
    views = f"{VIEWS}      - {feature}\n  - {{ name: later, stream: activity, features: [{feature}] }}"
    shop.define(views)

    def is_served() -> bool:
        assert shop.served("habits:clicks", IDS) == count(events, "click")
        found = shop.lookup(
            features=["habits:views", "later:views"], rows={"id": IDS}, on_unavailable="serve", timeout=30
        )
        is_right = found.to_numpy() == np.array(count(events, "view"))[:, None]
        assert (is_right | (found.statuses == atoll.Status.UNAVAILABLE)).all()
        return bool(is_right.all())

    is_served()
    # A change during a build joins the next one. The new field is null in the earlier events.
    rated = "      - { name: ratings, aggregate: count, of: stars, window: 60d }\n"
    shop.define(STREAM + "      - { name: stars, type: int32 }\n" + f"{VIEWS}      - {feature}\n{rated}")
    shop.write("activity", {"id": 1, "stars": 5, "event_time": now()})
    wait_for("the new features", is_served)

    async def wait() -> list[atoll.BuildStatus]:
        async with atoll.AsyncClient(shop.address, project=shop.project) as client:
            await client.wait_for_builds("habits", timeout=120)
            return await client.builds("habits")

    [build] = asyncio.run(wait())
    assert (build.view, build.unavailable_features) == ("habits@1", [])
    assert shop.served("habits:ratings", IDS) == [0, 1, 0]


def test_undo_of_a_correction_keeps_later_events(shop: Shop) -> None:
    events = new_events(0, 2)
    shop.write("activity", events[:30], event_time="ts")
    shop.define(VIEWS.replace("action: click", "action: view"))
    check_totals(shop, events[:30], "view")
    shop.write("activity", events[30:], event_time="ts")
    shop.undo("habits")
    check_totals(shop, events)


def test_newest_load_supplies_its_period(shop: Shop) -> None:
    first = new_events(0, 4)
    second = new_events(2, 6)
    late = new_events(3, 7)
    shop.load("activity", first, event_time="ts", period=days(0, 4))
    batches = pa.table(second).to_reader(max_chunksize=40)
    loaded = shop.load("activity", batches, event_time="ts", period=days(2, 6), known_after="5s")
    assert (loaded.accepted, loaded.hidden, loaded.period) == (96, 48, days(2, 6))
    assert "wait_for_builds" in repr(loaded)
    assert shop.write("activity", late, event_time="ts").superseded == 72
    expected = pd.concat([first[:48], second, late[72:]])
    assert shop.trained("habits:clicks", IDS, [now()] * 3) == count(expected, "click")
    check_totals(shop, expected)
    shop.undo("activity")
    check_totals(shop, pd.concat([first, late[24:]]))


def test_events_of_an_abandoned_attempt_do_not_count(shop: Shop) -> None:
    events = new_events(0, 1)
    schema = shop._read_schema("activity", 30)
    load = StreamLoad(
        shop.project, schema, event_time="ts", period=None, known_after=None, allow_smaller=False, timeout=60
    )
    shop._run(load.begin(shop._core))
    attempts = [shop._run(load.send([events], number=number)) for number in (1, 2**62 - 1)]
    shop._run(load.complete(shop._core, attempts[1:]))
    check_totals(shop, events)


def test_bad_input_is_refused_and_changes_nothing(shop: Shop) -> None:
    events = new_events(0, 2)
    shop.write("activity", events, event_time="ts")
    other = events.assign(action="click")
    for data, period, message in [
        (other[:5], days(0, 2), "allow.smaller"),
        (other, None, "period"),
        (other.assign(a=1, b=2), days(0, 2), "no field 'a' or 'b'.* columns=.*'price', 'ts'"),
        (other, days(0, 50), "ends in the future"),
        (other, days(0, 1), "row 24 .* outside the period"),
        (other, (PAST.replace(tzinfo=None), now()), "time zone"),
        (other.drop(columns="price"), days(0, 2), "no column 'price'"),
        (other.assign(action=["click"] * 47 + ["x" * 70_000]), days(0, 2), "rejected the event in row 47"),
        (other.assign(ts=other["ts"].dt.tz_localize(None)), days(0, 2), "no time zone"),
        (other.assign(ts=other["ts"].dt.date), days(0, 2), "known_after"),
        (other.assign(ts=int(PAST.timestamp())), days(0, 2), "unit"),
    ]:
        with pytest.raises(atoll.Error, match=message):
            shop.load("activity", data, event_time="ts", period=period)
    with pytest.raises(atoll.Error, match=r"field price is float64 .* cannot become string"):
        shop.define(STREAM.replace("float64", "string"))
    with pytest.raises(atoll.Error, match="stream activity"):
        shop.apply(shop.definitions().content | {"streams": []}, prune=True, break_readers=True)
    with pytest.raises(atoll.InvalidArgument, match="write them to activity"):
        shop.write("habits", other, event_time="ts")
    with pytest.raises(atoll.RowsRejected, match="write to stream activity"):
        shop.write("activity", {"id": 1})
    local_time = PAST.replace(tzinfo=None)
    with pytest.raises(atoll.InvalidArgument, match="no time zone"):
        shop.write("activity", {"id": 1, "event_time": local_time})
    with pytest.raises(atoll.InvalidArgument, match="no time zone"):
        shop.write("activity", {"id": 1}, event_time=local_time)
    with pytest.raises(atoll.InvalidArgument, match="use `atoll erase`"):
        shop.delete("habits", {"id": 1})
    check_totals(shop, events)

    shop.load("activity", [], period=days(0, 1), allow_smaller=True)
    check_totals(shop, events[24:])


def test_load_of_midnights_needs_known_after(shop: Shop) -> None:
    events = new_events(0, 2)
    in_new_york = events["ts"].dt.tz_convert("America/New_York").dt.normalize()
    in_utc = events["ts"].dt.normalize()
    midnights = [
        events.assign(ts=in_utc),
        events.assign(ts=in_utc.dt.tz_convert("Asia/Tokyo")),
        events.assign(ts=in_new_york),
        events.assign(ts=in_new_york.astype(object)),
        pa.table(events.assign(ts=in_new_york)),
        pa.table(events.assign(ts=events["ts"].dt.tz_convert("+05:30").dt.normalize())),
        pl.from_pandas(events.assign(ts=in_new_york)),
    ]
    for data in midnights:
        with pytest.raises(
            atoll.InvalidArgument, match=r"only times at midnight.*known_after.*has not changed"
        ):
            shop.load("activity", data, event_time="ts")
    with atoll.Client(shop.address, project=shop.project, time_zone="America/New_York") as client:
        for times in (in_new_york.dt.tz_localize(None), in_new_york.dt.tz_convert("UTC")):
            with pytest.raises(atoll.InvalidArgument, match="only times at midnight"):
                client.load("activity", events.assign(ts=times), event_time="ts")
    assert shop.load("activity", midnights[0], event_time="ts", known_after="1d").accepted == 48

    # One time of day in the last batch is enough.
    batches = pa.table(events.assign(ts=[*in_utc[:-1], events["ts"].iloc[-1]])).to_reader(10)
    assert shop.load("activity", batches, event_time="ts", period=days(0, 2)).accepted == 48


def test_load_warns_of_dates_in_an_unknown_time_zone(shop: Shop, caplog: pytest.LogCaptureFixture) -> None:
    events = new_events(0, 2)
    midnights = events["ts"].dt.tz_convert("America/New_York").dt.normalize().dt.tz_convert("UTC")
    shop.load("activity", events.assign(ts=midnights), event_time="ts")
    assert 'known_after="1d"' in caplog.text


def test_refusals_say_what_to_write_instead(shop: Shop) -> None:
    events = new_events(0, 1)
    shop.write("activity", events, event_time="ts")
    with pytest.raises(atoll.InvalidArgument, match="name its period") as refusal:
        shop.load("activity", events, event_time="ts")
    period = refusal.value.message.split('"')[1]
    with pytest.warns(atoll.HistoryWarning, match="arrival times of 24 events"):
        assert shop.load("activity", events, event_time="ts", period=period).hidden == 24
    with pytest.raises(atoll.Error, match="did you mean avg"):
        shop.define(VIEWS.replace("sum", "mean"))
    with pytest.raises(atoll.Error, match="valid values for the field code"):
        shop.define(VIEWS.replace("action: click", 'code: ">0"'))


def test_pairs_without_an_owner_cause_warnings(shop: Shop, caplog: pytest.LogCaptureFixture) -> None:
    owned = PAIRS.replace("name: pair,", "name: pair, part_of: item,")
    shop.define(owned.replace("pair", "part"))
    assert "part_of" not in caplog.text
    shop.define(PAIRS)
    assert "entity pair has no `part_of`" in caplog.text
    with pytest.raises(atoll.InvalidArgument, match="rows of entity pair contain the key of item"):
        shop.erase("item", {"code": 1})
    shop.define(PAIRS.replace("name: pair,", "name: pair, part_of: none,"))
    shop.erase("item", {"code": 1})
    assert "until their next build: pairs@1." in caplog.text
    shop.define(owned)
    assert shop.erase("item", {"code": 1}).views_awaiting_build == []
