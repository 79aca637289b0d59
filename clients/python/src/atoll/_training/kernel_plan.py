"""Describes a view to the kernel, in the JSON that `features/training/src/spec.rs` defines. It has no IO."""

from __future__ import annotations

import struct
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, NamedTuple

from .. import _messages as messages
from .._data.features import NEVER, FeatureType
from .._plan.primitives import OPERATIONS, Primitive, name_key_field, reach_micros
from .._scans import view_read
from .._scans.stream_history import StreamScan
from .._scans.stream_timeline import (
    BEFORE_SINCE,
    INHERITED_LOAD,
    LIVE,
    Period,
    Supply,
    list_erasure_rules,
    list_stream_fields,
)
from .._scans.view_history import find_oldest_needed_time
from .._scans.view_read import ViewRead
from ..errors import Error
from .kernel import name_type

if TYPE_CHECKING:
    import pyarrow

Json = dict[str, Any]

# For each `EventComparison`: the operator, and whether it has values. The others compare with null.
COMPARISONS = dict(
    enumerate([*((operator, True) for operator in "= != < <= > >=".split()), ("=", False), ("!=", False)])
)

COMBINATIONS = {
    Primitive.LATEST: "latest",
    Primitive.SUM_OF_REGIONS: "sum",
    Primitive.MIN_OF_REGIONS: "min",
    Primitive.MAX_OF_REGIONS: "max",
}


class ReasonPlace(NamedTuple):
    """A column of the result that has one `Reason` byte for each feature of a view, and an index into it."""

    column: str
    byte: int


@dataclass(frozen=True)
class ResultColumns:
    """For each feature that has been computed, the column with its values, and where its reasons are.

    Attributes:
        key_inputs: For each computed feature that supplies a key, the features that it reads.
    """

    values: dict[str, str] = field(default_factory=dict)
    reasons: dict[str, ReasonPlace] = field(default_factory=dict)
    key_inputs: dict[str, set[str]] = field(default_factory=dict)

    def add(self, read: ViewRead) -> None:
        for index, (position, column) in enumerate(read.columns.items()):
            self.values[column.name] = f"_value{position}"
            self.reasons[column.name] = ReasonPlace(name_reasons(read), index)

    def add_key(self, feature: str, column: str, inputs: set[str]) -> None:
        self.values[feature] = column
        self.key_inputs[feature] = inputs

    def list_key_reasons(self, feature: str) -> list[ReasonPlace]:
        """Returns the places that say where a feature which supplies a key is unavailable."""
        names = self.key_inputs.get(feature, {feature})
        return [self.reasons[name] for name in sorted(names & self.reasons.keys())]


def name_reasons(read: ViewRead) -> str:
    return f"_reasons{min(read.columns)}"


def name_added_rows(read: ViewRead) -> str:
    return f"_added{min(read.columns)}"


def name_key(read: ViewRead, index: int) -> str:
    return f"_key{min(read.columns)}_{index}"


def describe_view(
    read: ViewRead, examples: Period, earlier: ResultColumns, delays: pyarrow.Table, pinned_at: int | None
) -> Json:
    """Returns all but the `history`. `pinned_at` is the time at which a manifest was written."""
    return {
        "keys": [
            {
                "column": name_key_field(key),
                "input": name_key(read, index),
                "type": key.type,
                "supplier": earlier.list_key_reasons(key.feature) if key.feature else None,
            }
            for index, key in enumerate(read.view.keys)
        ],
        "columns": [
            {
                "name": f"_value{position}",
                "type": name_type(FeatureType.parse(column.type)),
                "stored_type": name_type(FeatureType.parse(column.stored_type)),
                "default_json": column.default_json if column.HasField("default_json") else None,
            }
            for position, column in read.columns.items()
        ],
        "reasons": name_reasons(read),
        "pinned": None if pinned_at is None else {"built_at": pinned_at, "added": name_added_rows(read)},
        "oldest": max(find_oldest_needed_time(read, examples[0]), 0),
        "latest": examples[1],
        "arrivals": _describe_arrivals(read, delays),
    }


def _describe_arrivals(read: ViewRead, delays: pyarrow.Table) -> Json:
    visibility, sharding = read.visibility, read.sharding
    names = ["stream_id", "origin", "shard", "first_known_time", "last_known_time", "arrival_time"]
    rows = list(zip(*(_to_numbers(delays[name]) for name in names)))
    has_stalls = read.has_events and visibility.needs_follower_delays
    return {
        "known": visibility.known,
        "region": visibility.region,
        "sees_early_arrivals": visibility.sees_early_arrivals,
        "expected_delay": view_read.EXPECTED_DELAY_MICROS if visibility.needs_delays else 0,
        "delays": [row[1:] for row in rows if row[0] < 0 and visibility.needs_delays],
        "stalls": [row[1:] for row in rows if row[0] == read.view.id and has_stalls],
        "sharding": sharding
        and {
            "seed": sharding.seed,
            "project_id": sharding.project_id,
            "shard_by": list(sharding.shard_by),
            "first_shard": sharding.first_shard,
            "shard_count": sharding.shard_count,
            "since_us": sharding.since_us,
        },
    }


def _to_numbers(column: pyarrow.ChunkedArray, null: int = -1) -> list[int]:
    return column.cast("int64").fill_null(null).to_pylist() if len(column) else []


def describe_rows(
    read: ViewRead,
    examples: Period,
    baselines: pyarrow.Table,
    pinned: messages.TrainingView | None,
    *,
    has_replacements: bool,
) -> Json:
    """`pinned` is the view as a manifest has it."""
    view = read.view
    names = ["generation", "origin", "shard", "end_time", "baseline_time"]
    numbers = [_to_numbers(baselines[name]) for name in names]
    return {
        "features": [
            {
                "column": column.table_column,
                "combine": COMBINATIONS[Primitive(column.steps[0].operation)],
                "default_for_null": column.default_for_null,
            }
            for column in read.columns.values()
        ],
        "regions": read.visibility.regions,
        "first_generation": view.id,
        "switches": [(switch.at_us, switch.generation) for switch in view.switches],
        "epochs": _list_row_epochs(read, examples),
        "baselines": list(zip(*numbers, _to_numbers(baselines["tombstone_watermark"], NEVER))),
        "ttl": view.ttl_us if view.HasField("ttl_us") else None,
        "purges": [(purge.at_us, purge.purged_before_us) for purge in view.purges],
        "owner_keys": [
            index for index, key in enumerate(view.keys) if key.table_column in view.owner_columns
        ],
        "has_replacements": has_replacements,
        "backfills": _describe_backfills(view.backfills),
        "pinned_backfills": _describe_backfills(pinned.backfills)
        if pinned and pinned.HasField("backfills")
        else None,
        "folded_through": read.folded_through,
    }


def _describe_backfills(backfills: messages.TrainingBackfills) -> Json:
    return {
        "last_id": backfills.last_id,
        "void": list(backfills.void),
        "replacing": list(backfills.replacing),
        "periods": [{"start": it.start_us, "end": it.end_us, "id": it.id} for it in backfills.periods],
    }


def _list_row_epochs(read: ViewRead, examples: Period) -> list[Json]:
    """The first generation also stands for all that are forgotten."""
    earliest, latest = examples
    switches = [(switch.at_us, switch.generation) for switch in read.view.switches] or [(0, read.view.id)]
    changes = {*(time for time, _ in switches[1:]), *(end + 1 for end in read.baseline_ends)}
    starts = [earliest, *sorted(time for time in changes if earliest < time <= latest)]
    return [
        {
            "since": since,
            "until": until,
            "generation": next(
                (generation for time, generation in reversed(switches) if time <= since), switches[0][1]
            ),
            "last_baseline": max((end for end in read.baseline_ends if end < since), default=0),
        }
        for since, until in zip(starts, [*starts[1:], latest + 1])
    ]


def describe_events(read: ViewRead, scan: StreamScan) -> Json:
    types = read.view.events.fields
    loads = {load.id: load for load in read.view.stream.loads}
    fields, expressions = list_stream_fields(read), read.view.events.expressions
    texts = {name: expressions[name].text for name in fields if name in expressions}
    corrected = {name: read.corrections[name].text for name in fields if name in read.corrections}
    has_erased_keys = any(rule.key_fields for rule in list_erasure_rules(read))
    return {
        "fields": [(name, types[name]) for name in fields],
        "expressions": texts,
        "erasure_expressions": texts | corrected if corrected and has_erased_keys else None,
        "features": [
            [_describe_step(step, types) for step in column.steps] for column in read.columns.values()
        ],
        "reach": reach_micros(read.columns.values()),
        "epochs": [
            {
                "since": timeline.examples[0],
                "until": timeline.examples[1],
                "precision": "full" if timeline.has_full_precision else "rounded",
                "supplies": [
                    _describe_supply(supply, loads)
                    for supply in timeline.read_supplies
                    if supply.load != BEFORE_SINCE
                ],
            }
            for timeline in scan.timelines
        ],
        "erasure_rules": [
            {
                "entity": rule.entity,
                "key_fields": list(rule.key_fields),
                "blanked_fields": list(rule.blanked_fields),
            }
            for rule in list_erasure_rules(read)
        ],
        "copied": scan.copied,
        "inherited_load": INHERITED_LOAD,
        "ids": _describe_ids(read.view),
    }


def _describe_ids(view: messages.TrainingView) -> Json | None:
    if not view.stream.event_id:
        return None
    return {
        "field": view.stream.event_id,
        "max_late": view.stream.max_late_us,
        "since": view.stream.ids_since_us,
        "max_future": view.events.max_future_us,
    }


def _describe_supply(supply: Supply, loads: dict[int, messages.TrainingLoad]) -> Json:
    load = messages.TrainingLoad(written_before_us=NEVER) if supply.load == LIVE else loads[supply.load]
    return {
        "start": supply.start,
        "end": supply.end,
        "load": None if supply.load == LIVE else supply.load,
        "known_after": load.known_after_us,
        "known_at": load.known_at_us,
        "written_before": load.written_before_us,
        "abandoned_parts": list(load.abandoned_parts),
    }


def _describe_step(step: messages.PlanStep, types: Any) -> Json:
    events = step.events
    window = {
        "field": events.field,
        "window_us": events.window_us,
        "hop_us": events.hop_us,
        "conditions": [
            _describe_condition(condition, types.get(condition.field)) for condition in events.conditions
        ],
        "n": events.n or None,
        "list_fields": list(events.list_fields),
        "p": events.p if step.operation == Primitive.PERCENTILE else None,
        "half_life_us": events.half_life_us or None,
    }
    return {
        "operation": OPERATIONS[step.operation],
        "operands": list(step.operands),
        "events": window if step.HasField("events") else None,
    }


def _describe_condition(condition: messages.EventCondition, kind: str | None) -> Json:
    if condition.comparison not in COMPARISONS:
        raise Error(f"this client does not know a comparison of {condition.field}; upgrade the client")
    if any(len(number) != 8 for number in condition.floats):
        raise Error(f"a number in a condition on {condition.field} is damaged; pass a manifest unchanged")
    operator, has_values = COMPARISONS[condition.comparison]
    integers = map(bool, condition.integers) if kind == "bool" else condition.integers
    floats = (number for (number,) in struct.iter_unpack("<d", b"".join(condition.floats)))
    values = [*condition.strings, *integers, *floats]
    return {"field": condition.field, "comparison": operator, "values": values if has_values else None}
