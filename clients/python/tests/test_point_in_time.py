"""What an example sees of its past: no label leak, backfills that can be repaired, coverage and manifests."""

from __future__ import annotations

import json
import random
from collections.abc import Iterator
from typing import Any

import numpy as np
import pandas as pd
import polars as pl
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from shop import DAY, HOUR, PAST, TICK, Shop, now

import atoll
from atoll._history.tables import Gap
from atoll._plan.primitives import check_plan

RIDES = """
views:
  - name: rides
    events: { since: SINCE, fields: [{ name: fare, type: float64 }] }
    features:
      - { name: count, aggregate: count, window: 10d }
      - { name: spend, aggregate: sum, of: fare, window: 10d }
      - { name: mean, aggregate: avg, of: fare, window: 1d }
"""
PLANS = "views: [{ name: plans, features: [{ name: price, type: int32, default: -1 }] }]"


def coverage_of(training: atoll.TrainingSet) -> dict[tuple[str, str], float]:
    return {(row["feature"], row["reason"]): row["share"] for row in training.coverage.to_pylist()}


def test_change_from_a_fast_clock_counts_from_its_arrival_only_as_served(store: Shop) -> None:
    store.define(RIDES)
    store.define(PLANS)
    store.write("rides", {"id": 1}, event_time=now() + HOUR / 15)
    store.write("plans", {"id": 1, "price": 5}, event_time=now() + HOUR / 15)
    times = [now()]
    for known, expected in [("available", [0, -1]), ("event", [0, -1]), ("served", [1, 5])]:
        assert [
            store.trained(name, 1, times, known=known)[0] for name in ("rides:count", "plans:price")
        ] == expected


def test_known_times_have_microseconds(store: Shop) -> None:
    store.define(PLANS)
    known = PAST + HOUR + 700 * TICK
    store.backfill("plans", {"id": 1, "price": 5, "event_time": PAST, "seen": known}, known_time="seen")
    assert store.trained("plans:price", 1, [known - TICK, known]) == [-1, 5]

    times = []
    for price in range(50):
        times.append(now())
        store.write("plans", {"id": 2, "price": price}, event_time=PAST)
    assert store.trained("plans:price", 2, times) == list(range(-1, 49))
    written = pa.table(store.history("plans").scan(predicate="id = 2"))["_known_time"].to_pylist()
    assert any(time.microsecond % 1_000 for time in written)


def test_loaded_events_count_after_their_time_and_their_delay(store: Shop) -> None:
    store.define(RIDES)
    events = {"id": [1, 1], "fare": [2.0, 3.0], "event_time": [PAST + HOUR] * 2}
    times = [PAST + HOUR, PAST + HOUR + TICK, PAST + 3 * HOUR - TICK, PAST + 3 * HOUR]
    store.load_events("rides", events)
    assert store.trained("rides:spend", 1, times) == [0, 5, 5, 5]
    store.load_events("rides", events, "--known-after", "2h")
    assert store.trained("rides:spend", 1, times) == [0, 0, 0, 5]


def test_load_asks_when_events_with_only_dates_were_known(store: Shop) -> None:
    store.define(RIDES)
    day = PAST.date()
    pq.write_table(pa.table({"id": [1], "fare": [1.0], "event_time": [day]}), store.folder / "days.parquet")
    (store.folder / "days.csv").write_text(f"id,fare,event_time\n1,1.0,{day}\n")
    (store.folder / "days.jsonl").write_text(json.dumps({"id": 1, "fare": 1.0, "event_time": str(day)}))
    for name in ("days.parquet", "days.csv", "days.jsonl"):
        refused = store.run("load", "--view", "rides", "--file", store.folder / name)
        assert refused.returncode == 2 and "--known-after 1d" in refused.stderr, refused.stderr
    store.load_events("rides", {"id": [1], "fare": [1.0], "event_time": [day]}, "--known-after", "1d")
    assert store.trained("rides:count", 1, [PAST + 9 * HOUR, PAST + DAY]) == [0, 1]


def test_backfill_is_corrected_restated_and_replaced(store: Shop) -> None:
    store.define(PLANS)

    def backfill(ids: Any, price: int, delay: str, **options: Any) -> Any:
        rows = pd.DataFrame({"id": ids, "price": price})
        return store.backfill("plans", rows, event_time=PAST, known_after=delay, **options)

    times = [PAST + HOUR, PAST + 3 * HOUR, PAST + 5 * HOUR]
    backfill(range(10_001), 1, "0s")
    assert backfill([10_000], 2, "0s").restated == 0
    assert store.trained("plans:price", 10_000, times) == [2, 2, 2]
    restated = backfill([10_000, 20_000], 3, "4h")
    assert restated.restated == 1 and "replace=True" in str(restated)
    assert store.trained("plans:price", 10_000, times) == [2, 2, 3]
    backfill([10_000], 4, "2h", replace=True)
    assert store.trained("plans:price", 10_000, times) == [-1, 4, 4]
    assert store.trained("plans:price", [10_000, 7], [times[0]] * 2) == [-1, 1]
    assert backfill([10_000], 5, "2h").restated == 0


def test_replacing_backfill_keeps_its_own_restatements_and_all_writes(store: Shop) -> None:
    store.define(PLANS)
    store.write("plans", {"id": 1, "price": 3}, event_time=PAST)
    rows = pa.table({"id": [1, 1], "price": [1, 2], "seen": [PAST + HOUR, PAST + DAY]})
    store.backfill("plans", rows.to_reader(max_chunksize=1), event_time=PAST, known_time="seen", replace=True)
    assert store.trained("plans:price", 1, [PAST + HOUR, PAST + DAY, now()]) == [1, 2, 3]


def test_table_with_periods_of_validity_goes_in_exactly(store: Shop) -> None:
    store.define(PLANS)
    periods = pd.DataFrame({"id": 1, "price": [10, 20, 30], "start": [0, 1, 3], "end": [1, 2, 4]})
    starts = periods.assign(event_time=PAST + periods["start"] * DAY, ended=False)
    ends = periods.assign(event_time=PAST + periods["end"] * DAY, ended=True)
    rows = pd.concat([starts, ends]).drop(columns=["start", "end"])
    store.backfill("plans", rows, known_after="0s", deleted="ended")
    times = [PAST + day * DAY + HOUR for day in range(5)]
    assert store.trained("plans:price", 1, times) == [10, 20, -1, 30, -1]
    store.backfill("plans", {"id": 1, "ended": True}, event_time=PAST, known_after="0s", deleted="ended")
    assert store.trained("plans:price", 1, times[:2]) == [-1, 20]
    with pytest.raises(atoll.InvalidArgument, match="row 0 is null"):
        store.backfill("plans", rows.assign(ended=None), known_after="0s", deleted="ended")


@pytest.mark.parametrize("largest_exponent", [4, 307])
def test_sums_of_floats_have_the_bits_that_lookups_return(store: Shop, largest_exponent: int) -> None:
    store.define(RIDES)
    draw, ids = random.Random(5), list(range(200))
    events = []
    for key in ids:
        exponent = draw.randint(-largest_exponent - 12, largest_exponent)
        fares = [draw.uniform(-9, 9) * 10.0 ** (exponent - draw.choice([0, 0, 5, 20])) for _ in range(6)]
        fares += [-fare for fare in fares[: key % 7]]
        events += [{"id": key, "fare": fare, "event_time": now() - draw.random() * 9 * DAY} for fare in fares]
    draw.shuffle(events)
    for start in range(4):
        store.write("rides", events[start::4])
    served = store.served("rides:spend", ids)
    assert repr(store.trained("rides:spend", ids, [now()] * len(ids))) == repr(served)
    assert set(served[6::7]) == {0}


def test_coverage_of_windows_names_what_is_missing(store: Shop) -> None:
    store.define(RIDES)
    store.load_events("rides", {"id": [1], "fare": [1.0], "event_time": [PAST]}, "--known-after", "0s")
    store.write("rides", {"id": 1, "fare": 1.0}, event_time=PAST + 35 * DAY)
    examples = pd.DataFrame({"id": 1, "event_time": [PAST + day * DAY for day in (5, 20, 21, 36)]})
    with pytest.warns(atoll.HistoryWarning, match="rides:count: for 1 example, the window .* client.load"):
        training = store.training_set(examples, features=["rides:count", "rides:mean"])
    assert coverage_of(training) == {
        ("rides:mean", "empty_window"): 0.75,
        ("rides:count", "incomplete_window"): 0.25,
        ("rides:count", "written_later"): 0.25,
        ("rides:mean", "written_later"): 0.25,
    }
    assert not store.training_set(examples[1:3], features=["rides:count"]).coverage


def test_coverage_of_rows_names_what_is_missing(store: Shop) -> None:
    store.define(
        "views: [{ name: v, ttl: 1d, features: [{ name: old, type: bool }, { name: new, type: bool }] }]"
    )
    store.backfill("v", {"id": 1, "old": True}, event_time=PAST, known_after="1h")
    store.backfill("v", {"id": 2, "old": True}, event_time=PAST, known_after="26h")
    store.write("v", {"id": 3, "old": True, "new": True}, event_time=PAST)
    for key, hours, feature, reason, remedy in [
        (1, 0, "v:old", "before_history", "client.backfill"),
        (1, 2, "v:new", "before_feature", "client.backfill"),
        (2, 27, "v:old", "known_after_ttl", "Raise the ttl"),
        (3, 2, "v:old", "written_later", "instead of writing"),
    ]:
        with pytest.warns(atoll.HistoryWarning, match=f"{feature}: for 1 example, .*{remedy}"):
            training = store.training_set(
                [{"id": key, "event_time": PAST + hours * HOUR}], features=[feature]
            )
        assert coverage_of(training) == {(feature, reason): 1}
    examples = {"id": [1, 4], "event_time": [PAST + 5 * DAY] * 2}
    assert coverage_of(store.training_set(examples, features=["v:old"])) == {
        ("v:old", "not_found_or_expired"): 1
    }


@pytest.mark.filterwarnings("ignore:some features do not cover")
def test_coverage_of_rows_notices_data_that_came_too_late(store: Shop) -> None:
    store.define("views: [{ name: v, ttl: 2d, features: [{ name: x, type: int64 }] }]")

    def reasons(key: int, hours: int) -> list[str]:
        training = store.training_set([{"id": key, "event_time": PAST + hours * HOUR}], features=["v:x"])
        return [reason for _, reason in coverage_of(training)]

    store.backfill("v", {"id": [1, 2], "x": [1, 1]}, event_time=PAST, known_after="0s")
    store.backfill("v", {"id": [1, 2], "x": [1, 1]}, event_time=PAST, known_after="2h", replace=True)
    assert reasons(1, 1) == ["before_history"]
    store.backfill("v", {"id": 3, "x": 1}, event_time=PAST, known_after="3d")
    assert reasons(3, 5) == ["known_after_ttl"]
    # Key 2 follows the guide, which says to write the current rows of a backfill too.
    store.write("v", {"id": [1, 2], "x": [2, 1], "event_time": [PAST + DAY, PAST]})
    assert [reasons(1, 5), reasons(1, 25), reasons(2, 25)] == [[], ["written_later"], []]
    store.write("v", {"id": 2, "x": 2}, event_time=PAST + DAY)
    assert [reasons(2, 25), reasons(2, 100)] == [["written_later"], ["not_found_or_expired"]]


@pytest.mark.filterwarnings("ignore:some features do not cover")
def test_coverage_of_windows_notices_a_new_field_but_not_the_writes_of_other_keys(store: Shop) -> None:
    store.define(RIDES)
    times = [PAST + day * DAY for day in range(30)]
    events = {"id": [1] * 30, "fare": [None] * 20 + [1.0] * 10, "event_time": times}
    store.load_events("rides", events, "--known-after", "0s")
    store.write("rides", {"id": 2, "fare": 1.0}, event_time=PAST + 35 * DAY)
    examples = pd.DataFrame({"id": 1, "event_time": [PAST + day * DAY for day in (15, 25, 31, 36)]})
    assert coverage_of(store.training_set(examples, features=["rides:count", "rides:spend"])) == {
        ("rides:spend", "before_feature"): 0.25,
        ("rides:spend", "incomplete_window"): 0.25,
    }


def test_coverage_notices_a_field_that_began_within_the_only_window(store: Shop) -> None:
    store.define(RIDES)
    times = [PAST + hour * HOUR for hour in range(720)]
    store.load_events(
        "rides", {"id": [1] * 720, "fare": [None] * 600 + [1.0, None] * 60, "event_time": times}
    )
    with pytest.warns(atoll.HistoryWarning, match="rides:spend"):
        training = store.training_set([{"id": 1, "event_time": times[-1]}], features=["rides:*"])
    assert coverage_of(training) == {("rides:spend", "incomplete_window"): 1}


def test_coverage_does_not_take_a_field_that_paused_for_a_new_one(store: Shop) -> None:
    store.define(RIDES)
    times = [PAST + hour * HOUR for hour in range(720)]
    fares = [1.0] * 100 + [None] * 500 + [1.0] * 120
    store.load_events("rides", {"id": [1] * 720, "fare": fares, "event_time": times})
    assert not coverage_of(store.training_set([{"id": 1, "event_time": times[-1]}], features=["rides:*"]))


@pytest.mark.filterwarnings("error::atoll.HistoryWarning")
def test_write_warns_of_events_that_no_training_set_will_have(store: Shop) -> None:
    store.define(RIDES.replace("since: SINCE, ", ""))
    events = {"id": [1, 1], "event_time": [now() - 20 * DAY, now()]}
    with pytest.raises(atoll.HistoryWarning):
        store.write("rides", events)
    with pytest.warns(atoll.HistoryWarning, match=r"row 0: .* training sets lack it"):
        assert store.write("rides", events).expired == 1
    assert store.lookup(features=["rides:count"], rows={"id": [1]}, timeout=30).to_numpy().tolist() == [[1]]


def test_manifest_notices_a_backfill_that_was_running(store: Shop) -> None:
    store.define(PLANS)
    examples = [{"id": 0, "event_time": PAST + DAY}]
    batch = pa.record_batch({"id": range(100_000), "price": range(100_000)})
    manifests = []

    def read_batches() -> Iterator[pa.RecordBatch]:
        yield batch
        with pytest.warns(atoll.HistoryWarning, match="precedes the first change"):
            training = store.training_set(examples, features=["plans:*"])
        assert training.to_arrow()["plans:price"].to_pylist() == [-1]
        manifests.append(training.manifest)
        yield pa.record_batch({"id": [-1], "price": [5]})

    stream = pa.RecordBatchReader.from_batches(batch.schema, read_batches())
    store.backfill("plans", stream, event_time=PAST, known_after="0s")
    with pytest.raises(atoll.IncompleteHistory, match="a backfill has added 1 row"):
        store.training_set(examples, manifest=manifests[0])


def test_load_refuses_midnights_in_the_zone_of_their_column(store: Shop) -> None:
    store.define(RIDES)
    midnights = pd.to_datetime(["2024-03-30", "2024-04-02"]).tz_localize("Europe/Berlin")
    pd.DataFrame({"id": 1, "fare": 1.0, "event_time": midnights}).to_parquet(store.folder / "days.parquet")
    refused = store.run("load", "--view", "rides", "--file", store.folder / "days.parquet")
    assert refused.returncode == 2 and "--known-after 1d" in refused.stderr, refused.stderr


def test_rows_of_a_later_replacement_do_not_cover_examples(store: Shop) -> None:
    store.define(PLANS)
    store.replace("plans", {"id": [1], "price": [5]}, event_time=PAST)
    with pytest.warns(atoll.HistoryWarning, match="precedes the first change"):
        store.training_set([{"id": 1, "event_time": PAST + DAY}], features=["plans:*"], known="event")


def test_manifest_pins_the_definitions_and_notices_a_changed_past(
    store: Shop, monkeypatch: pytest.MonkeyPatch
) -> None:
    store.define(
        PLANS
        + "\nservices: [{ name: model, features: [{ features: 'plans:*', as: own, keys: { id: payer } }] }]"
    )
    store.backfill("plans", {"id": [1, 2], "price": [5, 6]}, event_time=PAST, known_after="0s")
    examples = {"payer": [1, 2, 3], "at": [PAST + 5 * DAY] * 3}
    first = store.training_set(examples, "model", time="at")
    manifest = json.loads(json.dumps(first.manifest))

    changed = (
        "views: [{ name: plans, ttl: 1d, features: [{ name: cost, renamed_from: price, type: int64 }] }]"
    )
    store.define(changed, prune=True, break_readers=True)
    store.write("plans", {"id": 1, "cost": 9})
    store.backfill("plans", {"id": 1, "cost": 8}, event_time=PAST + 6 * DAY, known_after="0s")
    rebuilt = store.training_set(examples, manifest=manifest)
    assert rebuilt.to_arrow().equals(first.to_arrow()) and rebuilt.manifest == manifest

    store.run("erase", "--entity", "customer", "id=2").check_returncode()
    assert store.training_set(examples, manifest=manifest).to_numpy().tolist() == [[5], [-1], [-1]]

    with monkeypatch.context() as patch:
        gap = Gap(0, 2**51, "its changes are older than the `history` of the view")
        patch.setattr("atoll._training.job.read_gaps", lambda *_: [gap])
        with pytest.raises(atoll.IncompleteHistory, match=r"older than the `history`.*allow_gaps=True"):
            store.training_set(examples, manifest=manifest)
        with pytest.warns(atoll.HistoryWarning, match="older than the `history`"):
            store.training_set(examples, manifest=manifest, allow_gaps=True)

    store.backfill("plans", {"id": 1, "cost": 7}, event_time=PAST, known_after="0s")
    with pytest.raises(atoll.IncompleteHistory, match=r"a backfill has added 1 row for.*the manifest"):
        store.training_set(examples, manifest=manifest)
    with pytest.warns(atoll.HistoryWarning, match="a backfill has added 1 row for"):
        assert store.training_set(examples, manifest=manifest, allow_gaps=True).to_numpy()[0, 0] == 7


@pytest.mark.filterwarnings("ignore:some features do not cover")
def test_manifest_leaves_out_a_later_load(store: Shop) -> None:
    store.define(RIDES)
    examples = [{"id": 1, "event_time": PAST + DAY}]
    manifest = store.training_set(examples, features=["rides:*"]).manifest
    store.load_events("rides", {"id": [1], "fare": [1.0], "event_time": [PAST]}, "--known-after", "0s")
    assert store.trained("rides:count", 1, [PAST + DAY]) == [1]
    assert store.training_set(examples, manifest=manifest).to_arrow()["rides:count"].to_pylist() == [0]


def test_plan_with_anything_unknown_is_refused(store: Shop) -> None:
    store.define(RIDES)
    unknown_field = b"\xf8\x07\x01"
    for change in (
        lambda plan: setattr(plan.columns[0].steps[0], "operation", 99),
        lambda plan: plan.columns[0].steps[0].events.MergeFromString(unknown_field),
        lambda plan: setattr(plan, "plan_version", 2),
    ):
        plan = store._describe_view("rides", 30)
        check_plan(plan)
        change(plan)
        with pytest.raises(atoll.Error, match="upgrade the client"):
            check_plan(plan)


def test_names_that_repeat_are_never_merged(store: Shop) -> None:
    store.define(PLANS)
    store.define("""
entities: [{ name: card, keys: [{ name: id, type: string }] }]
views: [{ name: cards, entity: card, features: [{ name: age, type: int64 }] }]""")
    for features, key, message in [
        (["plans:*", "plans:price"], 7, "plans:price twice"),
        (["plans:*", "cards:*"], "007", "id has type int64"),
        (["cards:*", "plans:*"], 7, "id has type string"),
    ]:
        with pytest.raises(atoll.InvalidArgument, match=message):
            store.training_set([{"id": key, "event_time": PAST}], features=features)


def test_own_columns_come_back_unchanged_and_the_query_runs_once(
    store: Shop, monkeypatch: pytest.MonkeyPatch
) -> None:
    store.define(PLANS)
    store.backfill("plans", {"id": [1, 2], "price": [5, 6]}, event_time=PAST, known_after="0s")
    ids, large = np.array([1, 2]), 2**60 + 1
    columns = {"id": ids, "event_time": [PAST + DAY] * 2, "order": [large, None], "cart": [[large, None], []]}
    polars = pl.DataFrame(columns | {"id": [1, 2]}).with_columns(size=pl.lit("s", pl.Enum(["m", "s"])))
    pandas = (
        pd.DataFrame(columns).assign(click=[8, 9]).set_index("click").set_index("id", drop=False, append=True)
    )
    from_dict, from_polars, from_pandas = (
        store.training_set(examples, features=["plans:*"]) for examples in (columns, polars, pandas)
    )
    ids[:] = 0
    monkeypatch.delattr("duckdb.connect")
    for frame in (from_dict.to_pandas(), from_polars.to_pandas()):
        first = frame.to_dict("records")[0]
        assert (first["id"], int(first["order"]), int(first["cart"][0]), first["plans:price"]) == (
            1,
            large,
            large,
            5,
        )
    assert from_polars.to_polars().drop("plans:price").schema == polars.schema
    assert from_pandas.to_arrow()["click"].to_pylist() == [8, 9]


def test_files_outside_the_windows_of_the_examples_are_not_read(store: Shop) -> None:
    store.define(RIDES)
    store.load_events("rides", {"id": [1], "fare": [1.0], "event_time": [PAST]}, "--known-after", "0s")
    for file in store.history("rides").file_uris():
        open(file, "w").close()
    store.write("rides", {"id": 1, "fare": 2.0}, event_time=now())
    assert store.trained("rides:spend", 1, [now()]) == [2]
    with pytest.raises(atoll.Error, match="cannot read the history"):
        store.trained("rides:spend", 1, [PAST + DAY])
