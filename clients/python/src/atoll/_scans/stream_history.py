"""The tables of a stream: which of their files a view needs, and which events they lack.

Each file contains one class of rows: erasure notices, or the originals or copies of one region's live events
or of one load. So the statistics in a table's log tell which files need no download.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterator
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING

from .. import _messages as messages
from .._data.features import NEVER, format_micros
from .._history.tables import Gap, merge_gaps
from .._plan.primitives import reach_micros
from .stream_timeline import (
    BEFORE_SINCE,
    INHERITED_LOAD,
    LIVE,
    Period,
    Timeline,
    find_creation_time,
    has_loads,
    list_build_periods,
    list_timelines,
)
from .view_read import ViewRead

if TYPE_CHECKING:
    from .._history.access import HistoryTable

# The times in a table's log are cut to milliseconds.
PRECISION_MICROS = 1_000


@dataclass(frozen=True)
class StreamFile:
    """The statistics of one file. A file of notices names no regions."""

    name: str
    row_count: int
    event_times: Period
    known_times: Period
    origin: int | None
    archived_by: int | None
    load: int
    has_copies: bool
    has_notices: bool


@dataclass(frozen=True)
class StreamScan:
    """What a view reads of a stream.

    Attributes:
        event_files: The names of the files.
        copied: The known times in which copies are read, so that events may repeat.
        first_live_event: The time of the oldest live event, as far as the statistics tell. Where they
            would mislead, it is the time at which the first event arrived.
    """

    timelines: list[Timeline]
    event_files: frozenset[str]
    copied: Period | None
    first_live_event: int


def list_stream_files(
    tables: list[HistoryTable], view: messages.TrainingView, archiving_origins: Collection[int]
) -> list[StreamFile]:
    """Returns all files except the copies of events that the tables of `archiving_origins` must have."""
    restored_at = view.restore.at_us
    return [
        file
        for table in tables
        for file in _read_files(table)
        if not file.has_copies
        or file.origin == file.archived_by
        or file.origin not in archiving_origins
        or file.known_times[0] <= restored_at
    ]


def _read_files(table: HistoryTable) -> Iterator[StreamFile]:
    import pyarrow as pa

    if not table.list_files(None):
        return
    actions = table.files
    names = ["num_records", "min._origin", "min._archived_by", "min._load", "max._is_copy"]
    names += [f"{end}.{time}" for end in ("min", "max") for time in ("event_time", "_known_time")]
    numbers = pa.table({name: actions[name].cast(pa.int64()) for name in names})
    for name, row in zip(actions["path"].to_pylist(), numbers.to_pylist()):
        yield StreamFile(
            name=name,
            row_count=row["num_records"],
            event_times=(row["min.event_time"], row["max.event_time"] + PRECISION_MICROS),
            known_times=(row["min._known_time"], row["max._known_time"] + PRECISION_MICROS),
            origin=row["min._origin"],
            archived_by=row["min._archived_by"],
            load=LIVE if row["min._load"] is None else row["min._load"],
            has_copies=bool(row["max._is_copy"]),
            has_notices=row["min._origin"] is None,
        )


def plan_scan(read: ViewRead, files: list[StreamFile], earliest: int, latest: int) -> StreamScan:
    """Chooses the files for the examples between two times."""
    timelines = list_timelines(read, earliest, latest)
    periods: dict[int, set[Period]] = {}
    for timeline in timelines:
        for start, end, load in timeline.read_supplies:
            periods.setdefault(load, set()).add((start, end))

    def is_supplied(file: StreamFile) -> bool:
        first, last = file.event_times
        return any(first < end and start < last for start, end in periods.get(file.load, ()))

    with_events = [file for file in files if not file.has_notices]
    needed = list(filter(is_supplied, with_events))
    copied = [time for file in needed if file.has_copies for time in file.known_times]
    return StreamScan(
        timelines=timelines,
        event_files=frozenset(file.name for file in needed),
        copied=(min(copied), max(copied)) if copied else None,
        first_live_event=find_first_live_event(read.view.stream, files),
    )


def find_first_live_event(stream: messages.TrainingStream, files: list[StreamFile]) -> int:
    live = [file for file in files if file.load == LIVE and not file.has_notices]
    live = [file for file in live if file.event_times[1] > stream.since_us]
    first_event = min((file.event_times[0] for file in live), default=NEVER)
    first_arrival = min((file.known_times[0] for file in live), default=NEVER)
    # In a view without join keys, the time of a deleted event is overwritten with 0.
    if first_event == 0:
        return first_arrival
    # Without fields, the creation time is unknown, and a late event must not hide the hole after a load.
    if has_loads(stream) and not find_creation_time(stream):
        return max(first_event, first_arrival)
    return first_event


def find_stream_gaps(
    read: ViewRead, files: list[StreamFile], recorded: list[Gap], earliest: int, latest: int
) -> list[Gap]:
    """Returns the periods in which examples may lack events. `recorded` are the gaps of the stream itself."""
    stream = read.view.stream
    loads = {load.id: load for load in stream.loads}
    row_counts: Counter[int] = Counter()
    for file in files:
        row_counts[file.load] += file.row_count
    copied_loads = {file.load for file in files if file.has_copies}
    expired = [gap for gap in recorded if gap.folded_through]
    expired_through = max((gap.end for gap in expired), default=0)
    created_at = find_creation_time(stream)
    # After a restore with a baseline, lookups lack what the table lacks, so later examples are right.
    outages = [Gap(gap.start, gap.end, gap.reason) for gap in recorded if gap.baseline_end]
    lost = [
        replace(gap, start=max(gap.start, created_at))
        for gap in recorded
        if not gap.folded_through and not gap.baseline_end
    ]

    def list_missing(supplier: int) -> list[Gap]:
        if supplier == LIVE:
            return expired + lost
        if supplier == BEFORE_SINCE:
            return []
        load = loads[supplier]
        if row_counts[supplier] >= load.event_count:
            # Rows that do not count can make up the number of the expired ones.
            return expired if load.abandoned_parts or supplier in copied_loads else []
        if expired_through >= (load.start_us if row_counts[supplier] else load.end_us - 1):
            return expired
        reason = (
            f"events of the load from {format_micros(load.start_us)} to {format_micros(load.end_us)} are not"
            f" in the table of stream {stream.name}"
        )
        return [Gap(load.start_us, load.end_us, reason)]

    reach = reach_micros(read.columns.values()) + read.view.events.max_future_us
    gaps = _list_forgotten_builds(read) + _list_restored_builds(read, latest) + outages
    gaps += _list_dropped_loads(read, files)
    for timeline in list_timelines(read, earliest, latest):
        for supply in timeline.supplies:
            for gap in list_missing(supply.load):
                missing = (max(gap.start, supply.start), min(gap.end + 1, supply.end))
                if missing[0] < missing[1]:
                    examples = timeline.find_examples(missing, reach)
                    gaps += [Gap(start, end - 1, gap.reason) for start, end in examples]
    return merge_gaps(gaps)


def _list_restored_builds(read: ViewRead, latest: int) -> list[Gap]:
    """Until its first build after a restore, a view serves totals without the events since the backup."""
    restored_at = read.view.restore.at_us
    if read.visibility.known != "served" or not restored_at:
        return []
    return [
        Gap(restored_at, min(until - 1, latest), "the view still served the totals of a backup")
        for build, (since, until) in list_build_periods(read.view.stream)
        if build.may_lack_events and since <= restored_at < min(until, latest)
    ]


def _list_dropped_loads(read: ViewRead, files: list[StreamFile]) -> list[Gap]:
    """A restored cluster counts only the loads in its backup, but the old one has served later ones too."""
    restored_at = read.view.restore.at_us
    listed = {LIVE, *(load.id for load in read.view.stream.loads)}
    first = min((file.known_times[0] for file in files if file.load not in listed), default=NEVER)
    if read.visibility.known != "served" or first > restored_at:
        return []
    return [Gap(first, restored_at, "the old cluster may have served a load that its backup lacks")]


def _list_forgotten_builds(read: ViewRead) -> list[Gap]:
    stream = read.view.stream
    # Each event of an inherited load was served from its known time on, without a build.
    loads = [load for load in stream.loads if load.id != INHERITED_LOAD]
    if read.visibility.known != "served" or not loads:
        return []
    known_since = stream.builds[0].at_us
    restored_at = read.view.restore.at_us
    # The old cluster cannot have served a load that was made after the restore.
    if any(load.written_before_us <= restored_at for load in loads):
        known_since = max(known_since, restored_at)
    reason = "it is no longer known which loads were served at that time"
    return [Gap(0, known_since - 1, reason)] if known_since else []
