"""The operations on definitions, and on the whole cluster."""

from __future__ import annotations

import time
from copy import deepcopy
from dataclasses import replace
from typing import Any

from .cluster import PROJECT, Cluster, Topic, wait_for_success, wait_until
from .experiment import Backup, Experiment, Revision, operation, to_datetime
from .model import Erasures, Feature, View, new_generation
from .rows import EVENTS_SINCE, expect_replay, wait_for_source

KEY = {"name": "k", "type": "int64"}
ENTITIES = [
    {"name": "user", "keys": [KEY]},
    {"name": "user_category", "keys": [KEY, {"name": "category", "type": "string"}], "part_of": "user"},
    {
        "name": "user_tag",
        "keys": [{"name": "tag", "type": "string"}, KEY],
        "shard_by": ["tag", "k"],
        "part_of": "user",
    },
    {"name": "user_day", "keys": [KEY, {"name": "day", "type": "string"}], "part_of": "none"},
    {"name": "place", "keys": [KEY], "copies": "every_node"},
]

# An aggregate view begins with the first four, and can get the others one by one.
WINDOWS: list[dict[str, Any]] = [
    {"aggregate": "count", "of": "x", "window": "1h"},
    {"aggregate": "sum", "of": "x", "window": "24h"},
    {"aggregate": "max", "of": "x", "window": "7d", "default": -1},
    {"aggregate": "last_n", "of": "x", "window": "7d", "n": 3},
    {"aggregate": "sum", "of": "x", "window": "6h"},
    {"aggregate": "sum", "of": "x", "window": "14d"},
    {"aggregate": "min", "of": "x", "window": "1h"},
]

# A node may have promised write times this far ahead. Training sets equal lookups only up to that offset.
CLOCK_BOUND_SECONDS = 1.3


def _describe(test: Experiment, view: View) -> dict[str, Any]:
    features = [
        {"name": feature.names[-1], "renamed_from": feature.names[:-1], **feature.settings}
        for feature in view.features
        if feature.is_listed
    ]
    definition = {"name": view.kind, "version": view.version, "features": features, **view.settings}
    if view.entity:
        definition["entity"] = view.entity
    if view.kind == "last":
        definition["order_by"] = "write_time"
    if view.kind == "topic":
        definition["from"] = {"source": "stream", "event_time": {"field": "at", "unit": "ms"}}
    if view.has_events:
        since = to_datetime(test.to_event_time(EVENTS_SINCE)).isoformat()
        definition["events"] = {"fields": [{"name": "x", "type": "int64"}], "since": since}
    return definition


def _apply(test: Experiment, *, must_fail: bool = False) -> bool:
    views = test.live_views
    definitions = {
        "entities": ENTITIES,
        "views": [_describe(test, view) for view in views],
        "services": [
            {"name": view.service, "features": [f"{view.label}:*"], "log": "100%"} for view in views
        ],
    }
    if test.topic and test.find_view("topic"):
        definitions["sources"] = [
            {"name": "stream", "topic": test.topic.name, "brokers": "lab", "region": "r0"}
        ]
    is_accepted = test.attempt(
        lambda: test.client.apply(definitions, prune=True, break_readers=True), must_fail=must_fail
    )
    if is_accepted:
        _note_revision(test)
    return is_accepted


def _note_revision(test: Experiment) -> None:
    """Remembers the definitions for a rollback, and waits until the history and new windows follow them."""
    definitions = test.client.definitions()
    copies = [(view, deepcopy(view.features), dict(view.settings)) for view in test.live_views]
    test.revisions.append(Revision(definitions.revision, copies))
    for view in test.live_views:
        if not view.has_history:
            # Old backfills count again if the history returns before its files are deleted.
            has_backfills = any(
                change.is_backfill for changes in view.generation().values() for change in changes
            )
            view.has_lasting_gap |= view.has_events or has_backfills
            for lookup in view.lookups:
                lookup.may_be_in_gap = True

    def is_settled() -> bool:
        return all(client.status().revision >= definitions.revision for client in test.cluster.clients)

    wait_for_success("the definitions", is_settled)
    for view in test.live_views:
        if view.has_events:
            test.client.wait_for_builds(view.label, progress=False)
    if any(view.lookups and view.lookups[-1].may_be_in_gap for view in test.live_views):
        flush(test)


@operation
def create(test: Experiment, label: str) -> None:
    """Creates a view, or the next version of one. After `remove`, it is a new view with the old name."""
    kind, _, version = label.partition("@")
    if test.find_view(label) or (kind == "topic" and version):
        return
    counter: dict[str, Any] = {"type": "int32", "default": -1}
    settings = {
        "clicks": WINDOWS[:4],
        "topic": [counter, {"type": "int64"}],
        "total": [counter | {"combine": "sum"}, {"type": "string"}],
    }.get(kind, [counter, {"type": "float32"}, {"type": "string"}])
    features = [Feature([f"f{index}"], dict(of_feature)) for index, of_feature in enumerate(settings)]
    view = View(kind, int(version or 1), features, Erasures() if kind == "kept" else test.erasures)
    for earlier in test.views:
        if earlier.kind == kind and earlier.state != "dropped":
            view.deletions.through |= earlier.deletions.through
    test.views.append(view)
    if kind == "topic":
        assert test.setup.broker, "this sequence needs Kafka"
        test.topic = Topic(test.setup.broker)
        test.records = []
    _apply(test)
    if kind == "topic":
        wait_for_source(test, view)


@operation
def remove(test: Experiment, view: View) -> None:
    # The model must know which events a later restore finds in the history.
    if view.has_events and test.backup:
        flush(test)
    if view.kind != "topic":
        view.state = "removed"
        _apply(test)


@operation
def purge(test: Experiment, label: str) -> None:
    """Drops the rows that an undo or a rollback could bring back."""
    live = test.find_view(label)
    view = live or test.find_view(label, "removed")
    if view is None:
        return
    has_nothing_to_drop = view.previous is None and not test.find_view(label, "removed")
    test.attempt(
        lambda: test.cluster.run("view", "purge", "--project", PROJECT, view.label),
        may_fail=has_nothing_to_drop,
    )
    view.previous = None
    while removed := test.find_view(label, "removed"):
        removed.state = "dropped"


@operation
def configure(test: Experiment, view: View, setting: str, value: str) -> None:
    """Sets the `ttl` or the `history` of a view, or returns to its `default`."""
    before = dict(view.settings)
    view.settings.pop(setting, None)
    if value != "default":
        view.settings[setting] = value
    if not _apply(test, must_fail=view.has_events and "ttl" in view.settings):
        view.settings = before


@operation
def extend(test: Experiment, view: View) -> None:
    """Adds a feature. A new window gets the events that the history has, so the model needs all of them."""
    count = len(view.features)
    if view.kind == "topic" or (view.has_events and (count == len(WINDOWS) or view.has_lasting_gap)):
        return
    settings = WINDOWS[count] if view.has_events else {"type": "int32", "default": 0}
    view.features.append(Feature([f"f{count}"], dict(settings)))
    _apply(test)


@operation
def change(test: Experiment, view: View, how: str, index: str) -> None:
    """Changes a feature. Those of a source must keep the names of its records' fields."""
    feature = view.features[int(index) % len(view.features)]
    if how == "omit" and view.kind != "topic":
        is_last = sum(other.is_listed for other in view.features) == 1
        feature.is_listed = is_last or not feature.is_listed
    elif not feature.is_listed:
        return
    elif how == "rename" and view.kind != "topic":
        feature.names.append(f"f{test.new_number()}")
    elif how == "widen" and not view.has_events:
        feature.settings["type"] = feature.settings["type"].replace("32", "64")
    elif how == "default" and "default" in feature.settings:
        feature.settings["default"] -= 1
    _apply(test)


@operation
def rollback(test: Experiment, steps_back: str) -> None:
    if len(test.revisions) < 2:
        return
    revision = test.revisions[-min(int(steps_back) + 1, len(test.revisions))]
    views = [view for view, _, _ in revision.views]
    if any(view.state == "dropped" or test.find_view(view.label) not in (view, None) for view in views):
        return
    is_widened = any(
        old.settings.get("type") != new.settings.get("type")
        for view, features, _ in revision.views
        for old, new in zip(features, view.features)
    )
    # A service that was defined again with other features cannot return to its earlier columns.
    has_omitted = any(not feature.is_listed for view in views for feature in view.features)
    if not test.attempt(
        lambda: test.client.rollback(revision.number, break_readers=True),
        must_fail=is_widened,
        may_fail=has_omitted,
    ):
        return
    for view, features, settings in revision.views:
        later_features = [replace(feature, is_listed=False) for feature in view.features[len(features) :]]
        view.features = deepcopy(features) + later_features
        view.settings = dict(settings)
        view.state = "live"
    _note_revision(test)


@operation
def flush(test: Experiment) -> None:
    test.attempt(lambda: test.cluster.run("history", "flush"))


@operation
def move(test: Experiment) -> None:
    """Moves the history to another object store. With several regions, the tables are shared and stay."""
    if test.setup.region_count == 1:
        _wait_for_end_of_move(test)
        test.cluster.run("region", "set-object-store", "r0", (test.bucket / test.new_path().name).as_uri())


def _wait_for_end_of_move(test: Experiment) -> None:
    wait_for_success(
        "the deletion of the old files", lambda: "not deleted yet" not in test.cluster.run("status")
    )


@operation
def crash(test: Experiment) -> None:
    test.cluster.kill()
    wait_until(time.time() + CLOCK_BOUND_SECONDS)
    test.cluster.start()
    test.cluster.wait_until_ready()


@operation
def backup(test: Experiment) -> None:
    folder = test.new_path()
    test.attempt(lambda: test.cluster.run("backup", "--to", folder))
    test.backup = Backup(folder, time.time(), [(deepcopy(view), view) for view in test.live_views])


@operation
def recover(test: Experiment) -> None:
    """Kills the cluster, and restores the last backup into a new one."""
    saved = test.backup
    if saved is None:
        return
    # Aggregate views are built again from what was archived before the kill, which a purge deletes.
    aggregate_views = [original for _, original in saved.views if original.has_events]
    if any(view.state == "dropped" for view in aggregate_views):
        return
    if aggregate_views:
        test.cluster.run("history", "flush")
    # Otherwise the restore would ask the operator to delete the old files.
    _wait_for_end_of_move(test)
    test.cluster.kill()
    test.cluster = Cluster(test.new_path(), test.bucket, test.setup)
    test.cluster.create()
    test.attempt(lambda: test.cluster.run("restore", "--from", saved.folder, "--replaces-original"))
    test.views = [_restore_view(in_backup, original, saved.time) for in_backup, original in saved.views]
    test.revisions = []
    _note_revision(test)
    if view := test.find_view("topic"):
        expect_replay(test, view)


def _restore_view(in_backup: View, original: View, backup_time: float) -> View:
    """The view gets the rows of the backup, and the past of the cluster that was backed up."""
    now = time.time()
    view = replace(deepcopy(in_backup), previous=None, is_being_replaced=False)
    saved = in_backup.generation()
    # The changes after a new schema are not copied, so their examples are in a gap.
    if original.types == in_backup.types:
        view.switches = deepcopy(original.switches)
    view.lookups = deepcopy(original.lookups)
    for lookup in view.lookups:
        lookup.may_be_in_gap |= lookup.time > backup_time or not in_backup.has_history
    if view.has_events:
        # Written events return from the history, but only the registry knows of loads.
        for key, events in view.generation().items():
            events[:] = [event for event in events if not event.is_backfill]
            events += [deepcopy(event) for event in saved[key] if event.is_backfill]
        for lookup in view.lookups:
            lookup.may_be_in_gap |= in_backup.find_loaded_event() is not None
        view.has_lasting_gap |= original.has_lasting_gap
        return view
    restored = new_generation()
    for key, changes in saved.items():
        restored[key] = [change for change in changes if not change.is_backfill]
    view.switches.append((now, restored))
    return view
