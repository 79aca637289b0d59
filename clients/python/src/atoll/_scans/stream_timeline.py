"""Says which events of a stream count for which examples. This module has no IO.

For each event time, the newest load that covers it supplies all events, and live events count only where no
load does. Times are microseconds since 1970, and periods include their start but not their end.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterable
from typing import NamedTuple

from .. import _messages as messages
from .._data.features import NEVER
from .._plan.primitives import add_inputs, list_fields, list_window_steps, name_key_field, reach_micros
from .view_read import ViewRead

# Stands for the live events where the id of a load is expected.
LIVE = -1

# Supplies no events. It hides the live events before the stream's `since`.
BEFORE_SINCE = 1

# The id of the load that a stream has inherited, together with the table of a view that had no stream.
INHERITED_LOAD = 2

# A hole that is shorter than this share of a window does not make the window incomplete.
TOLERATED_HOLE_SHARE = 0.001

Period = tuple[int, int]


class Supply(NamedTuple):
    """A period of event times, and the load whose events count in it."""

    start: int
    end: int
    load: int


class Timeline(NamedTuple):
    """The supplies that the examples of a period see. They are those of one revision of the registry.

    Attributes:
        read_supplies: Also contains the older supplies whose events can win against a copy in a window.
    """

    examples: Period
    supplies: list[Supply]
    read_supplies: list[Supply]
    has_full_precision: bool

    def find_examples(self, events: Period, reach: int) -> list[Period]:
        """Returns the period of the examples whose windows can contain these events, unless it is empty."""
        start = max(events[0], self.examples[0])
        end = min(events[1] + reach, self.examples[1])
        return [(start, end)] if start < end else []


def list_supplies(
    loads: Iterable[messages.TrainingLoad], revision: int = NEVER, since: int = 0
) -> list[Supply]:
    """Divides all event times among the live events and the loads that counted at a revision."""
    starts = [0, since] if since else [0]
    suppliers = [BEFORE_SINCE, LIVE] if since else [LIVE]
    for load in loads:
        if load.completed_at > revision or (load.HasField("undone_at") and load.undone_at <= revision):
            continue
        covered = slice(bisect_left(starts, load.start_us), bisect_right(starts, load.end_us))
        suppliers[covered] = [load.id, suppliers[covered.stop - 1]]
        starts[covered] = [load.start_us, load.end_us]
    return list(map(Supply, starts, [*starts[1:], NEVER], suppliers, strict=True))


def list_build_periods(stream: messages.TrainingStream) -> list[tuple[messages.TrainingBuild, Period]]:
    """Returns when each build was served. The first one also stands for all that are forgotten."""
    switches = [build.at_us for build in stream.builds[1:]]
    return list(zip(stream.builds, zip([0, *switches], [*switches, NEVER])))


def list_timelines(read: ViewRead, earliest: int, latest: int) -> list[Timeline]:
    """Returns the timelines of the examples between two times, with the supplies that their windows reach."""
    stream = read.view.stream
    current = messages.TrainingBuild(built_from=NEVER, has_full_precision=read.view.events.has_full_precision)
    builds = [(current, (0, NEVER))]
    if read.visibility.known == "served":
        builds = list_build_periods(stream)
    reach = reach_micros(read.columns.values())
    timelines = []
    for build, (since, until) in builds:
        if since <= latest and earliest < until:
            oldest = max(since, earliest) - reach
            newest = min(until, latest) + read.view.events.max_future_us
            supplies = list_supplies(stream.loads, build.built_from, stream.since_us)
            oldest_rival = oldest - stream.max_late_us
            needed = [supply for supply in supplies if supply.end > oldest_rival and supply.start <= newest]
            reached = [supply for supply in needed if supply.end > oldest]
            timelines.append(Timeline((since, until), reached, needed, build.has_full_precision))
    return timelines


def list_used_fields(view: messages.TrainingView, columns: Iterable[messages.TrainingColumn]) -> set[str]:
    """Returns the fields that some columns depend on, including the join keys and all inputs."""
    return add_inputs(view, [*list_fields(view, columns), *map(name_key_field, view.keys)]) - {"event_time"}


def _list_deciding_fields(read: ViewRead) -> set[str]:
    """Returns the used fields, and the id that decides which copy of an event counts."""
    used = list_used_fields(read.view, read.columns.values())
    event_id = read.view.stream.event_id
    return used | {event_id} if event_id else used


def list_erasure_rules(read: ViewRead) -> list[messages.TrainingErasureRule]:
    """Returns the rules that can change the columns."""
    used = _list_deciding_fields(read)
    rules = read.view.stream.erasure_rules
    return [rule for rule in rules if not rule.key_fields or used.intersection(rule.blanked_fields)]


def list_stream_fields(read: ViewRead) -> list[str]:
    """Returns the fields that are read, including the join keys by which erasures find events."""
    erased_keys = {name for rule in list_erasure_rules(read) for name in rule.key_fields}
    if erased_keys:
        # An erasure names its key by today's expressions.
        erased_keys.update(*(expression.inputs for expression in read.corrections.values()))
    return sorted(_list_deciding_fields(read) | (add_inputs(read.view, erased_keys) - {"event_time"}))


def list_stored_fields(read: ViewRead) -> list[str]:
    """Like `list_stream_fields`, without the expression fields, which the history lacks."""
    return [name for name in list_stream_fields(read) if name not in read.view.events.expressions]


def find_creation_time(stream: messages.TrainingStream) -> int:
    return min(stream.fields_added_at_us.values(), default=0)


def has_loads(stream: messages.TrainingStream) -> bool:
    """Whether the stream has a load that was not undone."""
    return any(not load.HasField("undone_at") for load in stream.loads)


def _find_start_of_live_events(stream: messages.TrainingStream, first_live_event: int) -> int:
    """Returns the time from which the live events are taken for complete."""
    if not has_loads(stream):
        return first_live_event
    # The first live event says nothing about the time after a load: it may be a single late event, or follow
    # a quiet moment. It decides only if the creation time is unknown.
    return stream.since_us or find_creation_time(stream) or first_live_event


def find_incomplete_examples(
    view: messages.TrainingView, column: messages.TrainingColumn, timeline: Timeline, first_live_event: int
) -> list[Period]:
    """Returns the times of the examples whose windows overlap a period without the events of a column."""
    return merge_periods(
        examples
        for start, end in find_holes(view, column, timeline, first_live_event)
        for examples in timeline.find_examples((start + 1, end), _find_longest_window(column))
    )


def _find_longest_window(column: messages.TrainingColumn) -> int:
    return max(step.events.window_us for step in list_window_steps([column]))


def find_holes(
    view: messages.TrainingView, column: messages.TrainingColumn, timeline: Timeline, first_live_event: int
) -> list[Period]:
    """Returns the periods for which neither a load nor the live events have what a column needs."""
    stored_fields = list_used_fields(view, [column]) - set(view.events.expressions)
    holes = list_missing_periods(
        view.stream,
        timeline.supplies,
        stored_fields,
        first_live_event,
        lacks_inherited_events=column.lacks_inherited_events,
    )
    # A load without a period ends with its last event, which leaves a short hole before the next load.
    tolerated = _find_longest_window(column) * TOLERATED_HOLE_SHARE
    return [(start, end) for start, end in holes if end - start >= tolerated]


def list_missing_periods(
    stream: messages.TrainingStream,
    supplies: list[Supply],
    fields: set[str],
    first_live_event: int,
    *,
    lacks_inherited_events: bool,
) -> list[Period]:
    """Returns the periods that may lack events, or the values of some stored fields."""
    added_at = max((stream.fields_added_at_us[name] for name in fields), default=0)
    live_since = _find_start_of_live_events(stream, first_live_event)
    if added_at > find_creation_time(stream):
        live_since = max(live_since, added_at)
    incomplete_loads = {load.id for load in stream.loads if load.written_before_us < added_at}
    if lacks_inherited_events:
        live_since = max(live_since, stream.inherited_before_us)
        incomplete_loads.add(INHERITED_LOAD)
    recorded = {load.id: load.holes for load in stream.loads}
    holes = []
    for start, end, load in supplies:
        if load in (LIVE, BEFORE_SINCE) or load in incomplete_loads:
            holes.append((start, min(end, live_since) if load == LIVE else end))
        copied = (hole.period for hole in recorded.get(load, ()) if not hole.field or hole.field in fields)
        holes += [(max(start, period.start_us), min(end, period.end_us)) for period in copied]
    return merge_periods(holes)


def merge_periods(periods: Iterable[Period]) -> list[Period]:
    """Sorts periods, joins those that touch, and drops the empty ones."""
    merged: list[Period] = []
    for start, end in sorted(periods):
        if merged and start <= merged[-1][1]:
            merged[-1] = (merged[-1][0], max(merged[-1][1], end))
        elif start < end:
            merged.append((start, end))
    return merged
