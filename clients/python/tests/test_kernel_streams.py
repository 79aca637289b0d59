"""The training set of a stream's view equals a plain count, with loads, copies, erasures and delays."""

from __future__ import annotations

import json
import random
from dataclasses import replace
from pathlib import Path
from typing import Any

import pyarrow as pa
import pytest
import test_kernel_windows
from deltalake import DeltaTable, write_deltalake
from test_kernel_rows import REGION, REGIONS, SECOND, START, run_locally, to_plan, use_tiny_budget
from test_kernel_windows import VALUES, look_up, write_stream_table

from atoll import HistoryWarning
from atoll import _messages as messages
from atoll._data.features import NEVER
from atoll._history.access import HistoryTable
from atoll._history.tables import Gap
from atoll._plan.coverage import Coverage, Reason, Shortfall
from atoll._scans.stream_history import StreamFile, find_stream_gaps, list_stream_files, plan_scan
from atoll._scans.stream_timeline import (
    INHERITED_LOAD,
    LIVE,
    find_incomplete_examples,
    list_supplies,
    list_timelines,
)
from atoll._scans.view_history import ViewHistory, new_stalls_schema
from atoll._scans.view_read import Known, ViewRead
from atoll._training.manifest import Manifest
from atoll._training.outages import find_outages, warn_of_outages
from atoll.errors import InvalidArgument

KEY_COUNT = 12
REMOVED_REGION = 3


def at(seconds: int) -> int:
    return START + seconds * SECOND


def new_load(revision: int, start: int, end: int, **options: Any) -> messages.TrainingLoad:
    return messages.TrainingLoad(
        id=2**62 + revision,
        start_us=at(start),
        end_us=at(end),
        event_count=1,
        written_before_us=at(800),
        completed_at=revision,
        **options,
    )


LOADS = [
    new_load(10, 300, 400),
    new_load(20, 100, 600, known_after_us=30 * SECOND, abandoned_parts=[2]),
    new_load(30, 200, 250),
    new_load(40, 500, 750, undone_at=50),
]
# The time of each switch, and the revision of its build. The last switch is an undo.
BUILDS = [(0, 1), (at(800), 10), (at(850), 30), (at(950), 40), (at(1100), 30)]
# For some shards of region 2: the first and last known time of their late writes, and their arrival.
DELAYS = [
    (0, at(900), at(1000), at(1001)),
    (1, at(900), at(920), at(921)),
    (2, at(950), at(1200), at(1201)),
    (3, at(810), at(880), at(890)),
]
# The last of these delays is from a time with other shards, so it concerns all keys.
SHARDING = messages.ViewSharding(seed=7, project_id=1, shard_by=[0], shard_count=4, since_us=at(900))
SHARDS = dict(enumerate([1, 3, 2, 3, 1, 1, 3, 3, 1, 3, 0, 2]))
# The origin of events that followers have counted late, their first and last known time, and that moment.
STALLS = [
    (1, at(1220), at(1300), at(1350)),
    (1, at(1250), at(1320), at(1400)),
    (2, at(820), at(880), at(910)),
]
RULES = {"user": ("user_id", ["user_id"]), "shop": ("shop_id", ["shop_id", "item"])}
ERASURES = [("user", 1, at(300)), ("user", 1, at(900)), ("user", 2, at(220)), ("shop", 0, at(1000))]


def new_read(known: Known) -> ViewRead:
    read = test_kernel_windows.new_read(known)
    read.view.events.fields["shop_id"] = "int64"
    read.view.events.max_future_us = 60 * SECOND
    stream = read.view.stream
    stream.Clear()
    stream.fields_added_at_us.update(dict.fromkeys(read.view.events.fields, START))
    stream.loads.extend(LOADS)
    for time, revision in BUILDS:
        stream.builds.add(at_us=time, built_from=revision, has_full_precision=True)
    for entity, (key, blanked) in RULES.items():
        stream.erasure_rules.add(entity=entity, key_fields=[key], blanked_fields=blanked)
    return replace(read, sharding=SHARDING)


def new_event(draw: random.Random, offset: int) -> dict[str, Any]:
    choices = VALUES | {"user_id": range(KEY_COUNT), "shop_id": range(3)}
    event = {name: None if draw.random() < 0.1 else draw.choice(values) for name, values in choices.items()}
    if draw.random() < 0.4:
        load = draw.choice(LOADS)
        origin = REMOVED_REGION if load == LOADS[2] else 2
        known = at(draw.choice([790, 790, 800]))
        time = draw.randrange(load.start_us, load.end_us, 5 * SECOND)
        event |= {"_load": load.id, "_load_part": draw.randrange(3), "seen": time + load.known_after_us}
    else:
        origin = draw.choice(REGIONS)
        known = at(5 * draw.randrange(200 if origin == REMOVED_REGION else 300))
        time = known - draw.choice([0, 0, 0, 5, 130, 700, -50]) * SECOND
        ends = [end for region, first, last, end in STALLS if region == origin and first <= known <= last]
        counted = max([known, *ends])
        arrivals = [
            arrival
            for shard, first, _, arrival in DELAYS
            if origin == 2 and first <= counted < arrival
            if shard == SHARDS.get(event["user_id"]) or first < SHARDING.since_us
        ]
        event |= {"_load": None, "seen": counted if origin == REGION else max([counted + SECOND, *arrivals])}
    place = {"_origin": origin, "_log": offset % 2, "_offset": offset // 2}
    return event | place | {"event_time": time, "_known_time": known, "_erased": False}


def archive(draw: random.Random, event: dict[str, Any]) -> list[dict[str, Any]]:
    """Returns the rows for an event. Region 1 has recovered from a data loss, and region 3 is gone."""
    origin = event["_origin"]
    rows = [event | {"_archived_by": region, "_is_copy": region != origin} for region in (1, 2)]
    if origin == 1 and at(1000) < event["_known_time"] < at(1200):
        rows.append(rows[0] | {"_is_copy": True})
        return rows[draw.randrange(2) :]
    if origin == REMOVED_REGION and draw.random() < 0.2:
        # Only one region has finished an erasure.
        event["user_id"] = rows[0]["user_id"] = None
    return rows


def is_supplied(event: dict[str, Any], revision: int) -> bool:
    for load in reversed(LOADS):
        counts = load.completed_at <= revision < (load.undone_at or NEVER)
        if counts and load.start_us <= event["event_time"] < load.end_us:
            is_own = event["_load"] == load.id and event["_known_time"] < load.written_before_us
            return is_own and event["_load_part"] not in load.abandoned_parts
    return event["_load"] is None


def blank(event: dict[str, Any]) -> dict[str, Any]:
    return event | {
        name: None
        for entity, key, through in ERASURES
        for name in RULES[entity][1]
        if event[RULES[entity][0]] == key and min(event["event_time"], event["_known_time"]) <= through
    }


class StreamHistories:
    """The table of a stream, and examples for it."""

    def __init__(self, folder: Path) -> None:
        draw = random.Random(0)
        events = [new_event(draw, offset) for offset in range(1_500)]
        rows = [row for event in events for row in archive(draw, event)]
        self._events = list(map(blank, events))
        for entity, key, through in ERASURES:
            notice = {"_erased": True, "_erased_entity": entity, RULES[entity][0]: key, "_is_copy": False}
            rows.append(
                notice | {"event_time": through, "_known_time": through, "_origin": 1, "_archived_by": 1}
            )
        read = new_read("served")
        write_stream_table(folder / "stream", read, rows)
        delays: list[Any] = [(REGION, 2, 0, *delay, None) for delay in DELAYS]
        delays += [(REGION, origin, None, 0, *times, read.view.id) for origin, *times in STALLS]
        delays.append((REGION, REGION, None, 0, at(0), at(1500), at(1600), read.view.id + 1))
        write_deltalake(folder / "delays", pa.table(list(zip(*delays)), schema=new_stalls_schema()))
        tables = [HistoryTable(DeltaTable(folder / "stream"))]
        self.history = ViewHistory(
            tables,
            [HistoryTable(DeltaTable(folder / "delays"))],
            stream_files=list_stream_files(tables, read.view, {1, 2}),
        )
        keys = [draw.randrange(KEY_COUNT) for _ in range(400)]
        times = [at(5 * draw.randrange(350)) + draw.choice([0, -1, 1]) for _ in keys]
        self.examples = pa.table({"user_id": keys, "at": times})

    def check(self, result: pa.Table, known: Known) -> None:
        numbers = {"latest": pa.int64(), "times": pa.list_(pa.int64())}
        table = pa.table(
            {name: result[name].cast(numbers.get(name, result[name].type)) for name in result.column_names}
        )
        for row, example in zip(table.to_pylist(), self.examples.to_pylist(), strict=True):
            _, served = max(build for build in BUILDS if build[0] <= example["at"])
            events = [event for event in self._events if event["user_id"] == example["user_id"]]
            events = [event for event in events if is_supplied(event, served if known == "served" else 99)]
            assert row.items() <= look_up(events, known, example["at"]).items(), example


@pytest.fixture(scope="module")
def histories(tmp_path_factory: pytest.TempPathFactory) -> StreamHistories:
    return StreamHistories(tmp_path_factory.mktemp("stream"))


@pytest.mark.parametrize(("known", "is_local"), [("available", True), ("served", True), ("event", False)])
def test_kernel_equals_the_plain_count(
    histories: StreamHistories, known: Known, is_local: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("atoll._scans.source.is_local", lambda uri: is_local)
    histories.check(run_locally(histories.examples, new_read(known), histories.history), known)


def test_result_is_the_same_with_hardly_any_memory(
    histories: StreamHistories, monkeypatch: pytest.MonkeyPatch
) -> None:
    use_tiny_budget(monkeypatch)
    histories.check(run_locally(histories.examples, new_read("served"), histories.history), "served")


def test_served_percentiles_have_the_precision_of_their_build(histories: StreamHistories) -> None:
    read = new_read("served")
    median = next(column for column in read.columns.values() if column.name == "median")
    read = replace(read, columns={0: median})
    full = run_locally(histories.examples, read, histories.history)["median"].to_pylist()
    read.view.stream.builds[1].has_full_precision = False
    mixed = run_locally(histories.examples, read, histories.history)["median"].to_pylist()
    times = [
        time for time, *both in zip(histories.examples["at"].to_pylist(), full, mixed) if len(set(both)) > 1
    ]
    assert times and all(BUILDS[1][0] <= time < BUILDS[2][0] for time in times)


def test_examples_during_a_long_delay_cause_a_warning(histories: StreamHistories) -> None:
    def list_outages(read: ViewRead, earliest: int) -> list[tuple[int, int]]:
        return find_outages(read, histories.history.read_delays(read, (earliest, at(1700))), earliest)

    read = new_read("available")
    outages = list_outages(read, at(850))
    assert outages == [(at(810), at(910)), (at(1220), at(1400))]
    assert list_outages(replace(read, sharding=None), at(1100)) == [(at(950), at(1201)), (at(1220), at(1400))]
    with pytest.warns(HistoryWarning, match="and in 1 later period.* 5 examples may lack"):
        warn_of_outages("clicks", outages, lambda periods: [2, 3])
    assert list_outages(read, at(1500)) == []


def test_hidden_loads_and_needless_copies_are_not_read(histories: StreamHistories) -> None:
    files = histories.history.stream_files
    scan = plan_scan(new_read("available"), files, at(0), at(2000))
    needed = [file for file in files if file.name in scan.event_files]
    assert {file.load for file in needed} == {LIVE, LOADS[1].id, LOADS[2].id}
    assert {(file.origin, file.archived_by) for file in needed if file.has_copies} == {(1, 1), (3, 1), (3, 2)}
    assert len(histories.history.select_erasures(new_read("available"), at(0)).list_files()) == 1


def test_a_load_repairs_a_gap_and_a_deleted_load_is_one(histories: StreamHistories) -> None:
    read = new_read("available")
    # The window, its hop and `max_future` add up to 195 seconds.
    read = replace(read, columns={0: read.columns[0]})
    files = histories.history.stream_files
    recorded = [Gap(at(150), at(300), "repaired"), Gap(at(550), at(700), "partly repaired")]
    assert find_stream_gaps(read, files, recorded, at(0), at(2000)) == [
        Gap(at(600), at(895), "partly repaired")
    ]
    remaining = [file for file in files if file.load != LOADS[2].id]
    [gap] = find_stream_gaps(read, remaining, [], at(0), at(2000))
    assert (gap.start, gap.end) == (at(200), at(445) - 1)


def test_restore_with_a_baseline_leaves_a_gap_only_for_the_outage(histories: StreamHistories) -> None:
    read = new_read("available")
    read.view.stream.MergeFrom(messages.TrainingStream(since_us=at(600)))
    outage = Gap(at(700), at(800), "restored")
    recorded = [replace(outage, baseline_end=outage.end)]
    assert find_stream_gaps(read, histories.history.stream_files, recorded, at(0), at(2000)) == [outage]


def test_served_totals_of_a_backup_are_a_gap_until_the_next_build() -> None:
    read = new_read("served")
    stream = read.view.stream
    del stream.loads[:], stream.builds[:]
    stream.builds.add(may_lack_events=True)
    stream.builds.add(at_us=at(900))
    read.view.restore.at_us = at(800)
    [gap] = find_stream_gaps(read, [], [], at(0), at(2000))
    assert (gap.start, gap.end) == (at(800), at(900) - 1)


def test_surplus_rows_do_not_hide_that_a_load_has_partly_expired(histories: StreamHistories) -> None:
    expired = Gap(0, at(150), "expired", folded_through=at(150))
    read = new_read("available")
    read = replace(read, columns={0: read.columns[0]})
    [gap] = find_stream_gaps(read, histories.history.stream_files, [expired], at(0), at(2000))
    assert gap.end == at(150 + 195)


def test_windows_are_incomplete_outside_loads_until_the_stream_or_a_field_begins() -> None:
    read = new_read("available")
    added_at = read.view.stream.fields_added_at_us
    added_at.update(dict.fromkeys(added_at, at(700)))
    [timeline] = list_timelines(read, at(0), at(2000))
    incomplete = find_incomplete_examples(read.view, read.columns[0], timeline, NEVER)
    assert incomplete == [(1, at(225)), (at(600) + 1, at(825))]
    late_event = at(601)
    assert find_incomplete_examples(read.view, read.columns[0], timeline, late_event) == incomplete
    added_at["action"] = at(900)
    assert find_incomplete_examples(read.view, read.columns[0], timeline, NEVER) == [(1, at(1025))]


def find_incomplete_in_file(read: ViewRead, first_event: int, first_arrival: int) -> list[tuple[int, int]]:
    """Returns the examples with incomplete windows, if the live events are in one file."""
    file = StreamFile(
        name="live",
        row_count=2,
        event_times=(first_event, at(2000)),
        known_times=(first_arrival, at(2000)),
        origin=REGION,
        archived_by=REGION,
        load=LIVE,
        has_copies=False,
        has_notices=False,
    )
    scan = plan_scan(read, [file], at(0), at(2000))
    return find_incomplete_examples(read.view, read.columns[0], scan.timelines[0], scan.first_live_event)


def test_deleted_events_of_a_view_without_join_keys_do_not_date_its_start_to_1970() -> None:
    read = new_read("available")
    read.view.stream.ClearField("loads")
    assert find_incomplete_in_file(read, first_event=0, first_arrival=at(700)) == [(1, at(825))]
    assert find_incomplete_in_file(read, first_event=at(100), first_arrival=at(700)) == [(1, at(225))]


def test_late_event_does_not_hide_the_hole_after_a_load_if_the_events_have_no_fields() -> None:
    read = new_read("available")
    # This is what the client finds if no field tells when the stream was created.
    added_at = read.view.stream.fields_added_at_us
    added_at.update(dict.fromkeys(added_at, 0))
    incomplete = find_incomplete_in_file(read, first_event=at(590), first_arrival=at(700))
    assert incomplete == [(1, at(225)), (at(600) + 1, at(825))]


def new_converted_read() -> ViewRead:
    """The inherited load covers the seconds from 100 to 400. A later load replaces those from 600 on."""
    read = new_read("available")
    stream = read.view.stream
    stream.MergeFrom(messages.TrainingStream(since_us=at(400), inherited_before_us=at(900)))
    stream.ClearField("loads")
    stream.loads.extend([new_load(10, 100, 400), new_load(20, 600, 790)])
    stream.loads[0].id = INHERITED_LOAD
    return read


def test_converted_view_is_incomplete_for_a_new_filter_except_in_later_loads() -> None:
    read = new_converted_read()
    column = read.columns[0]
    [timeline] = list_timelines(read, at(0), at(2000))
    assert find_incomplete_examples(read.view, column, timeline, at(0)) == [(1, at(225))]
    column.lacks_inherited_events = True
    incomplete = find_incomplete_examples(read.view, column, timeline, at(0))
    assert incomplete == [(1, at(725)), (at(790) + 1, at(1025))]


def test_manifest_from_before_a_conversion_gets_only_the_inherited_load() -> None:
    plan = to_plan(test_kernel_windows.new_read("available"))
    plan.views[0].ClearField("stream")
    manifest = Manifest("lab", None, "eu", "available", "at", 0, (0, 0), plan, [[]], [0], [])
    [view] = manifest.pin(to_plan(new_converted_read())).views
    assert [load.id for load in view.stream.loads] == [INHERITED_LOAD]
    with pytest.raises(InvalidArgument, match="was redefined"):
        manifest.pin(to_plan(new_read("available")))


@pytest.mark.parametrize(("hole", "is_reported"), [(SECOND, True), (SECOND // 10, False)])
def test_only_a_tiny_hole_after_a_load_is_ignored(hole: int, is_reported: bool) -> None:
    read = new_read("available")
    added_at = read.view.stream.fields_added_at_us
    added_at.update(dict.fromkeys(added_at, at(600) + hole))
    [timeline] = list_timelines(read, at(600), at(700))
    incomplete = find_incomplete_examples(read.view, read.columns[0], timeline, NEVER)
    assert any(start <= at(650) < end for start, end in incomplete) == is_reported


def test_warning_also_names_the_features_with_fewer_incomplete_windows() -> None:
    view = new_read("available").view
    counts = {"a": 100, "b": 90, "c": 90, "d": 25}
    shortfalls = [Shortfall(name, view, Reason.INCOMPLETE_WINDOW, count) for name, count in counts.items()]
    assert "a, b, c and 1 more: for 25 to 100 examples" in str(Coverage(shortfalls, 100).to_warning())


def test_a_manifest_keeps_its_loads_and_steps_but_cannot_name_unknown_fields() -> None:
    plan = to_plan(new_read("available"))
    plan.plan_version = 1
    saved = json.dumps(
        Manifest("lab", None, "eu", "available", "at", 0, (0, 0), plan, [[]], [0], []).to_dict()
    )
    present = to_plan(new_read("available"))
    present.views[0].stream.loads.append(new_load(60, 0, 700))
    present.columns[0].steps[0].events.ClearField("conditions")
    pinned = Manifest.from_dict(json.loads(saved)).pin(present)
    assert list_supplies(pinned.views[0].stream.loads) == list_supplies(LOADS)
    assert pinned.columns[0].steps == plan.columns[0].steps
    with pytest.raises(InvalidArgument, match="was redefined"):
        Manifest.from_dict(json.loads(saved.replace("action", "other"))).pin(present)
