"""The operations on rows. For example, `write plain 1 -10m v` writes a row that is ten minutes old."""

from __future__ import annotations

import json
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime
from typing import Any

import pyarrow as pa

from .checks import look_up
from .cluster import PROJECT, TIMEOUT_SECONDS, wait_for_success, wait_until
from .experiment import Experiment, Rule, Violation, operation, to_datetime
from .model import NEVER, Change, Generation, View, new_generation

EVERYWHERE: dict[str, Any] = {"ack": "all", "timeout": TIMEOUT_SECONDS}

# An aggregate view takes older events only from a load.
EVENTS_SINCE = "-26h"

# A record with this key shows that a source has read all earlier ones.
MARKER_KEY = 99

ALLOWED_DURING_REPLACEMENT = ("erase", "lift", "backup", "write", "undo", "flush", "export")


def _to_key(view: View, word: str) -> int:
    return int(word) if view.entity else 0


def _load(test: Experiment, view: View, file: object, *options: str) -> None:
    test.cluster.run("load", "--project", PROJECT, "--view", view.label, "--file", file, *options)


@operation
def write(test: Experiment, view: View, key_word: str, age: str, mask: str) -> None:
    key = _to_key(view, key_word)
    event_time = test.to_event_time(age)
    values = test.new_values(view, key, mask)
    row = test.to_row(view, key, event_time, values)
    must_fail = not view.has_events and (view.is_being_replaced or not values)
    is_superseded = view.has_events and event_time < test.to_event_time(EVENTS_SINCE)

    def call() -> None:
        erased = test.client.write(view.label, row, **EVERYWHERE).erased
        reaches_key = not view.has_events or (not is_superseded and values.get(0) is not None)
        if reaches_key and erased != view.is_blocked(key):
            raise Violation(Rule.ERASURE, f"the write of key {key} reports {erased} erased rows")

    is_accepted = test.attempt(call, must_fail=must_fail)
    if is_accepted and not is_superseded:
        test.record(view, key, event_time, values)


@operation
def load(test: Experiment, view: View, key_word: str, age: str) -> None:
    """Loads a file with one row. For an aggregate view, the model knows one load before its `since`."""
    key = _to_key(view, key_word)
    event_time = test.to_event_time(age)
    if view.has_events and (view.find_loaded_event() or event_time >= test.to_event_time(EVENTS_SINCE)):
        return
    values = test.new_values(view, key, "v")
    file = test.new_path(".jsonl")
    file.write_text(json.dumps(test.to_row(view, key, event_time, values), default=datetime.isoformat))
    test.attempt(lambda: _load(test, view, file))
    if view.has_events:
        view.generation()[key].append(Change(event_time, time.time(), values, is_backfill=True))
    else:
        test.record(view, key, event_time, values)


@operation
def race(test: Experiment, view: View, key_word: str, beside: str = "nothing") -> None:
    """Lets several threads write one key through all regions, also `beside` an erasure of that key."""
    key = _to_key(view, key_word)
    is_erasing = beside == "erasure" and view.entity is not None
    # Without an erasure, nobody can tell which of these writes has arrived last.
    if view.kind == "last" and not is_erasing:
        return
    writes = [
        (
            number % test.setup.region_count,
            test.to_event_time("-10m") + number,
            test.new_values(view, key, mask),
        )
        for number, mask in enumerate(["v", "v-", "vn", "v--", "v", "v-v"] * 2)
    ]
    with ThreadPoolExecutor(4) as threads:
        calls = []
        for region, event_time, values in writes:
            row = test.to_row(view, key, event_time, values)
            calls.append(threads.submit(test.cluster.clients[region].write, view.label, row, **EVERYWHERE))
        if is_erasing:
            erase(test, key_word)
    for call, (region, event_time, values) in zip(calls, writes):
        test.attempt(call.result)
        test.cluster.region = region
        test.record(view, key, event_time, values)


@operation
def delete(test: Experiment, view: View, key_word: str, age: str) -> None:
    key = _to_key(view, key_word)
    if view.has_events:
        through = time.time()
        test.attempt(lambda: test.client.delete(view.label, view.join_keys(key), **EVERYWHERE))
        position = next(index for index, other in enumerate(test.views) if other is view)
        for version in test.views[position:]:
            if version.kind == view.kind:
                version.deletions.through[key] = through
        return
    event_time = test.to_event_time(age)
    dated = to_datetime(event_time)
    test.attempt(lambda: test.client.delete(view.label, view.join_keys(key), event_time=dated, **EVERYWHERE))
    test.record(view, key, event_time, None)


@operation
def erase(test: Experiment, key_word: str) -> None:
    key = int(key_word)
    for entity in ("user", "place"):
        assert test.client.erase(entity, {"k": key}, timeout=TIMEOUT_SECONDS).archived
    test.erased_values |= test.values_by_key[key]
    test.erasures.through[key] = NEVER


@operation
def lift(test: Experiment, key_word: str) -> None:
    key = int(key_word)
    was_blocked = test.erasures.through.get(key) == NEVER
    for entity in ("user", "place"):
        result = test.client.lift_erasure(entity, {"k": key}, timeout=TIMEOUT_SECONDS)
        if result.lifted != was_blocked:
            raise Violation(Rule.ERASURE, f"the lift of {entity} {key} has found {result.lifted} blocks")
        if was_blocked:
            test.erasures.through[key] = result.accepted_after.timestamp()
            # A row with the age `now` is dated a millisecond or two ago.
            wait_until(test.erasures.through[key] + 0.01)


@operation
def backfill(test: Experiment, view: View, key_word: str, age: str, mask: str) -> None:
    """The row is known since just after its event, or with the age `now`, since the last lookup but one."""
    key = _to_key(view, key_word)
    event_time = test.to_event_time("-1m" if age == "now" else age)
    known_time = event_time + test.new_number() % 50_000 / 1000
    if age == "now" and len(view.lookups) > 1:
        known_time = view.lookups[-2].time - 0.002
    values = test.new_values(view, key, mask.replace("-", "v"))
    row = test.to_row(view, key, event_time, values) | {"at": to_datetime(known_time)}
    is_accepted = test.attempt(
        lambda: test.client.backfill(view.label, row, known_time="at"),
        must_fail=view.has_events or not view.has_history,
    )
    if is_accepted and not view.is_erased(key, event_time):
        ordered_by = known_time if view.kind == "last" else event_time
        change = Change(ordered_by, known_time, values, test.cluster.region, is_backfill=True)
        view.generation(known_time)[key].append(change)


@operation
def produce(test: Experiment, key_word: str, age: str) -> None:
    """Sends a record to the topic. Its event time is unique, so a replay cannot change which row wins."""
    view = test.find_view("topic")
    if view is None or test.topic is None:
        return
    key = int(key_word)
    event_time = test.to_event_time("-1m" if age == "now" else age) + 20 + len(test.records)
    values = {index: test.new_number() for index in range(2)}
    test.values_by_key[key] |= set(values.values())
    test.topic.send({"k": key, "f0": values[0], "f1": values[1], "at": int(event_time * 1000)})
    test.records.append((key, Change(event_time, 0, values)))
    test.record(view, key, event_time, values)
    wait_for_source(test, view)


@operation
def replay(test: Experiment) -> None:
    if view := test.find_view("topic"):
        test.cluster.region = 0
        start = to_datetime(test.started_at).isoformat()
        test.attempt(
            lambda: test.cluster.run("ingest", "replay", "--project", PROJECT, "stream", "--from", start)
        )
        expect_replay(test, view)


def expect_replay(test: Experiment, view: View) -> None:
    for key, record in test.records:
        test.record(view, key, record.event_time, record.values)
    wait_for_source(test, view)


def wait_for_source(test: Experiment, view: View) -> None:
    """The rows of a batch reach their shards in any order, so only a second marker follows them all."""
    assert test.topic is not None
    for _ in range(2):
        marker = test.new_number()
        test.topic.send({"k": MARKER_KEY, "f0": marker, "f1": 0, "at": int(time.time() * 1000)})
        wait_for_success(
            "the source", lambda marker=marker: look_up(test.client, view, [MARKER_KEY])[0][0] == marker
        )


def _can_replace(test: Experiment, view: View) -> bool:
    combines_regions = view.kind == "total" and test.setup.region_count > 1
    return not (view.has_events or view.kind == "topic" or combines_regions)


def _switch(view: View, generation: Generation) -> None:
    view.previous = view.generation()
    view.switches.append((time.time(), generation))


@operation
def replace(test: Experiment, view: View, key_digits: str, age: str, how: str = "plainly") -> None:
    """With `around`, the next step runs in the middle of the job. With `failing`, its rows are rejected."""
    event_time = test.to_event_time("3h" if how == "failing" else age)
    keys = sorted({_to_key(view, digit) for digit in key_digits})
    values = {key: test.new_values(view, key, "v") for key in keys}
    table = pa.Table.from_pylist([test.to_row(view, key, event_time, values[key]) for key in keys])
    violations: list[Violation] = []

    def read_batches() -> Iterator[pa.RecordBatch]:
        if how == "around" and test.steps and test.steps[0].startswith(ALLOWED_DURING_REPLACEMENT):
            view.is_being_replaced = True
            # Arrow would turn the exception into one of its own.
            try:
                test.run_next_step()
            except Violation as violation:
                violations.append(violation)
            view.is_being_replaced = False
        yield from table.to_batches()

    # A view with `order_by: write_time` ignores event times, so it has no reason to reject these rows.
    if view.kind == "last" and how == "failing":
        return
    batches = pa.RecordBatchReader.from_batches(table.schema, read_batches())
    is_accepted = test.attempt(
        lambda: test.client.replace(view.label, batches, allow_smaller=True),
        must_fail=not _can_replace(test, view) or how == "failing",
        may_fail=view.kind != "last" and not view.is_fresh(event_time, time.time()),
    )
    if violations:
        raise violations[0]
    if is_accepted:
        generation = new_generation()
        for key in keys:
            test.record(view, key, event_time, values[key], into=generation)
        _switch(view, generation)


@operation
def undo(test: Experiment, view: View) -> None:
    if (event := view.find_loaded_event()) and event.undone_at == NEVER:
        test.attempt(lambda: test.client.undo(view.label))
        test.client.wait_for_builds(view.label, progress=False)
        event.undone_at = time.time()
        return
    test.attempt(lambda: test.client.undo(view.label), must_fail=view.previous is None)
    if view.previous is not None:
        _switch(view, view.previous)
        view.previous = None


@operation
def restore(test: Experiment, view: View, source_word: str) -> None:
    """Restores a view from the `backup`, or as of so many lookups ago."""
    must_fail = not _can_replace(test, view)
    if source_word == "backup":
        if test.backup is None:
            return
        source = next((saved for saved, _ in test.backup.views if saved.label == view.label), None)
        # A view that was defined anew may have other features under the same names.
        if source is None or any(
            old.names[-1] not in new.names for old, new in zip(source.features, view.features)
        ):
            return
        options: dict[str, Any] = {"backup": test.backup.folder}
        at = test.backup.time
        may_fail = source.types != view.types
    elif view.lookups:
        lookup = view.lookups[-min(int(source_word), len(view.lookups))]
        source = view
        options = {"as_of": to_datetime(lookup.time)}
        at = lookup.time
        must_fail |= not view.has_history
        may_fail = must_fail or lookup.may_be_in_gap or not any(view.list_cells(key, at) for key in view.keys)
    else:
        return

    def call() -> None:
        test.client.restore(view.label, allow_smaller=True, **options)

    if test.attempt(call, must_fail=must_fail, may_fail=may_fail):
        generation = new_generation()
        for key in view.keys:
            cells = source.list_cells(key, at)
            deletions = [change for change in source.list_visible(key, at, False) if change.values is None]
            generation[key] = [Change(deletion.event_time, 0, None) for deletion in deletions[-1:]]
            generation[key] += [cell for cell in cells if max(cell.values or [0]) < len(view.features)]
            for change in generation[key]:
                change.known_time = time.time()
        _switch(view, generation)


@operation
def reload(test: Experiment, view: View) -> None:
    """Loads the last export of this kind of view, which may be of another version."""
    if view.kind not in test.exports:
        return
    folder, source = test.exports[view.kind]
    now = time.time()
    has_same_features = source.types == view.types and source.names == view.names
    if not has_same_features or not any(folder.glob("*.parquet")):
        return
    # An export has the sum of all regions, and the results of windows instead of their events.
    must_fail = view.has_events or (view.kind == "total" and test.setup.region_count > 1)
    is_accepted = test.attempt(lambda: _load(test, view, folder, "--restart"), must_fail=must_fail)
    for key in view.keys if is_accepted else []:
        for cell in source.list_cells(key, now):
            if source.is_fresh(cell.event_time, now):
                test.record(view, key, cell.event_time, cell.values)
