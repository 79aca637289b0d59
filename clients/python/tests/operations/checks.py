"""Compares the cluster with the model."""

from __future__ import annotations

import time
from contextlib import suppress
from copy import deepcopy
from pathlib import Path
from typing import Any

import pyarrow as pa
import pyarrow.parquet as pq
from server import wait_for

import atoll
from atoll._scans.view_read import EXPECTED_DELAY_MICROS, Known

from .cluster import TIMEOUT_SECONDS, wait_for_success, wait_until
from .experiment import Experiment, Rule, Violation, operation, to_datetime
from .model import Lookup, View

# Switches and gaps are dated in milliseconds, so a lookup keeps this distance from the steps around it.
PRECISION_SECONDS = 0.005


def _flatten(value: Any) -> set[Any]:
    if isinstance(value, dict):
        return _flatten(list(value.values()))
    if isinstance(value, list):
        return set().union(*map(_flatten, value))
    return {value}


def _check_not_erased(test: Experiment, place: str, content: Any) -> None:
    if found := test.erased_values & _flatten(content):
        raise Violation(Rule.ERASURE, f"{place} has the erased values {sorted(found, key=str)}")


def _compare(test: Experiment, rule: Rule, place: str, seen: Any, expected: Any) -> None:
    _check_not_erased(test, place, seen)
    if seen != expected:
        raise Violation(rule, f"{place} has {seen}, and the model has {expected}")


def _list_features(view: View) -> list[str]:
    return [f"{view.label}:{name}" for name in view.names]


def _to_rows(view: View, keys: list[int]) -> list[dict[str, Any]] | None:
    return [view.join_keys(key) for key in keys] if view.entity else None


def look_up(client: atoll.Client, view: View, keys: list[int], **options: Any) -> list[list[Any]]:
    found = client.lookup(
        features=_list_features(view), rows=_to_rows(view, keys), timeout=TIMEOUT_SECONDS, **options
    )
    return [list(row) for row in zip(*found.to_dict().values())]


def _wait_for_other_regions(test: Experiment) -> None:
    """Waits until all regions have the last step, and until training sets assume that they have it."""
    done_at = time.time()
    revision = test.client.status().revision
    wait_until(done_at + EXPECTED_DELAY_MICROS / 1e6)

    def has_arrived() -> bool:
        for client in test.cluster.clients:
            if client.status().revision < revision:
                return False
            for view in test.live_views:
                look_up(client, view, view.keys, max_staleness=time.time() - done_at)
        return True

    wait_for_success("the other regions", has_arrived)


def check_lookups(test: Experiment) -> None:
    if test.setup.region_count > 1:
        _wait_for_other_regions(test)
    wait_until(time.time() + PRECISION_SECONDS)
    for view in test.live_views:
        expected = [view.row(key, time.time()) for key in view.keys]
        for region, client in enumerate(test.cluster.clients):
            seen = look_up(client, view, view.keys)
            _compare(test, Rule.LOOKUP, f"a lookup of {view.label} in region {region}", seen, expected)
            # This one is logged, unless a rollback has removed the service. A value may not fit the type
            # that the service has kept for a widened feature.
            with suppress(atoll.NotFound):
                rows = _to_rows(view, view.keys)
                client.lookup(view.service, rows=rows, on_unavailable="serve", timeout=TIMEOUT_SECONDS)
            view.lookups.append(Lookup(time.time(), region, may_be_in_gap=not view.has_history))
    wait_until(time.time() + PRECISION_SECONDS)


@operation
def export(test: Experiment, view: View) -> None:
    folder = test.new_path()
    test.attempt(lambda: test.client.export(view.label, folder))
    test.exports[view.kind] = (folder, deepcopy(view))
    exported = [row for file in folder.glob("*.parquet") for row in pq.read_table(file).to_pylist()]
    absent = view.row(-1, time.time(), with_defaults=False)
    for place, rows in {"export": exported, "sample": test.client.sample(view.label, 100)}.items():
        by_key = {row.get("k", 0): [row.get(name) for name in view.names] for row in rows}
        seen = [by_key.get(key, absent) for key in view.keys]
        expected = [view.row(key, time.time(), with_defaults=False) for key in view.keys]
        _compare(test, Rule.EXPORT, f"the {place} of {view.label}", seen, expected)


@operation
def train(test: Experiment, view: View) -> None:
    """Repeats all earlier lookups of a view as training sets."""
    changes = [
        change for _, generation in view.switches for of_key in generation.values() for change in of_key
    ]
    modes: list[Known] = ["served"]
    if any(change.is_backfill for change in changes) and not view.has_lasting_gap:
        modes.append("available")
    for region in range(test.setup.region_count):
        for may_be_in_gap in (False, True):
            lookups = [
                lookup
                for lookup in view.lookups
                if (lookup.region, lookup.may_be_in_gap) == (region, may_be_in_gap)
            ]
            for known in modes if lookups else []:
                _check_training_set(test, view, lookups, known)


def _check_training_set(test: Experiment, view: View, lookups: list[Lookup], known: Known) -> None:
    cases = [(lookup, key) for lookup in lookups for key in view.keys]
    examples = [view.join_keys(key) | {"at": to_datetime(lookup.time)} for lookup, key in cases]
    features = _list_features(view)
    rows: list[dict[str, Any]] = []

    def build(*, allow_gaps: bool = False) -> None:
        client = test.cluster.clients[lookups[0].region]
        result = client.training_set(
            examples, features=features, time="at", known=known, allow_gaps=allow_gaps, progress=False
        )
        rows.extend(result.to_arrow().to_pylist())

    may_fail = lookups[0].may_be_in_gap or (view.has_events and view.has_lasting_gap)

    def build_with_present_settings() -> None:
        try:
            build()
        except atoll.IncompleteHistory as error:
            # The expected rows follow today's ttl and defaults too, so they can still be compared.
            if may_fail or "settings have changed" not in error.message:
                raise
            build(allow_gaps=True)

    if test.attempt(build_with_present_settings, must_fail=not view.has_history, may_fail=may_fail):
        for row, (lookup, key) in zip(rows, cases, strict=True):
            number = view.lookups.index(lookup)
            place = f"the training set ({known}) of {view.label} for key {key} at lookup {number}"
            expected = view.row(key, lookup.time, with_backfills=known == "available")
            _compare(test, Rule.TRAINING, place, [row[feature] for feature in features], expected)
    elif view.has_history:
        test.attempt(lambda: build(allow_gaps=True))
        _check_not_erased(test, f"a training set of {view.label} with gaps", rows)


@operation
def skew(test: Experiment, view: View) -> None:
    """A report needs logged lookups, which an erasure or a crash may have taken."""
    with suppress(atoll.NotFound):
        if view.has_history:
            differences = test.client.skew_report(view.service).differences.to_pylist()
            unexplained = [difference for difference in differences if difference["cause"] == "unexplained"]
            _compare(test, Rule.TRAINING, f"the skew report of {view.label}", unexplained[:1], [])


@operation
def settle(test: Experiment) -> None:
    """Waits until Atoll says that the erased data is gone, and then searches the bucket and the disks."""
    keys = {"k": list(test.erasures.through)}
    if not keys["k"]:
        return
    wait_for(
        "the removal",
        lambda: all(test.client.erasure_status(entity, keys).complete for entity in ("user", "place")),
        pause_seconds=1,
    )
    for file in [*test.bucket.rglob("*"), *test.cluster.folder.rglob("*")]:
        # The maintenance can delete a file at any moment.
        with suppress(FileNotFoundError, IsADirectoryError):
            _check_not_erased(test, str(file), _read_values(test, file))


def _read_values(test: Experiment, file: Path) -> list[Any]:
    content = file.read_bytes()
    if file.suffix == ".parquet":
        return pq.ParquetFile(pa.BufferReader(content)).read(use_threads=False).to_pylist()
    # Most of a segment is reserved space, which takes long to search.
    content = content.rstrip(b"\0")
    return [value for value in test.erased_values if isinstance(value, str) and value.encode() in content]
