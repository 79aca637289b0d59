"""The Delta tables of the history: where they are, how complete they are, and what they lack.

`docs/reference/history.md` describes the tables.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Any

from .. import _messages as messages
from .._data.features import format_micros
from ..errors import Error, IncompleteHistory, InvalidArgument
from .access import HistoryAccess, HistoryTable, find_place

# The transaction in the table of gaps whose version is the millisecond through which a region is archived.
COMPLETE_THROUGH = "atoll/region-{}/complete-through"

# The reason of the gap that the server records when it folds old changes.
FOLD_REASON = "its changes are older than the `history` of the view"

# The reason of a gap in which readers of the removed region's own tables lack nothing.
EVACUATION_REASON = "a region was removed after it had archived all writes"

# The clock that stamped a time may be this far from the one that stamped another.
CLOCK_MARGIN_MICROS = 5_000_000

# Takes the place of the view's id in a gap of the logged lookups.
LOGGED_LOOKUPS = 0


@dataclass(frozen=True)
class Gap:
    """A period in which the history of a view lacks changes. Times are microseconds since 1970.

    Attributes:
        folded_through: The end of the part of this gap that a fold has caused, or 0.
        baseline_end: The end of its last part after which lost changes no longer count, or 0.
    """

    start: int
    end: int
    reason: str
    folded_through: int = 0
    baseline_end: int = 0

    def __str__(self) -> str:
        start = f"from {format_micros(self.start)} " if self.start > 0 else ""
        return f"{start}until {format_micros(self.end)}, because {self.reason}"


def select_regions(
    status: messages.HistoryStatusResponse,
    view: messages.TrainingView,
    access: HistoryAccess,
    *,
    allow_gaps: bool,
) -> list[messages.HistoryRegion]:
    """Returns the regions that archive a view, and the removed ones whose table can still be read.

    Raises:
        InvalidArgument: The view has no history.
        IncompleteHistory: One of its regions has none.
    """
    if not view.path:
        raise InvalidArgument(
            f"view {view.name} has no history, because of `history: none` in its definition; remove that"
            " setting, or leave the view's features out"
        )
    regions = [region for region in status.regions if region.name in view.regions]
    regions = [region for region in regions if not region.is_removed or _has_table(region, view.path, access)]
    archiving = [region for region in regions if region.url]
    for region in regions:
        if region.url:
            continue
        message = f"the writes of region {region.name} to view {view.name} are not archived: {region.problem}"
        if not archiving:
            raise IncompleteHistory(message)
        if not allow_gaps:
            raise IncompleteHistory(
                f"{message}. If that region never writes to the view, pass allow_gaps=True"
            )
    return archiving


def list_paths(views: Sequence[messages.TrainingView], *, with_lookups: bool = False) -> list[str]:
    """Returns the paths of the tables that must be complete before these views are read."""
    lookups = [to_lookups_path(view) for view in views if with_lookups]
    return ["gaps", "delays", *(view.path for view in views), *lookups]


def to_lookups_path(view: messages.TrainingView) -> str:
    return view.stream.lookups_path or view.path.replace("views/", "lookups/", 1)


def _has_table(region: messages.HistoryRegion, path: str, access: HistoryAccess) -> bool:
    with suppress(Error):
        return bool(region.url and access.open_tables([region], path))
    return False


def select_store(
    status: messages.HistoryStatusResponse,
    view: messages.TrainingView,
    name: str | None,
    access: HistoryAccess,
) -> list[messages.HistoryRegion]:
    """Returns the regions that share the table of the region `name`, or the only table of the view."""
    regions = select_regions(status, view, access, allow_gaps=True)
    places = {find_place(region) for region in regions if name in (None, region.name)}
    if len(places) != 1:
        names = ", ".join(region.name for region in regions)
        raise InvalidArgument(
            f"view {view.name} has separate history tables in {names}; choose one with the argument `region`",
            argument="region",
        )
    return [region for region in regions if find_place(region) in places]


def read_gaps(
    tables: list[HistoryTable],
    view: messages.TrainingView,
    regions: list[messages.HistoryRegion],
    find_last_arrival: Callable[[int], int] | None = None,
    changes: Sequence[HistoryTable] = (),
) -> list[Gap]:
    """Returns the gaps of a view that stores rows, in their order. Gaps that overlap are merged.

    Args:
        tables: The tables of gaps.
        regions: The regions whose changes of the view are read.
        find_last_arrival: Returns when the reading region had received all changes up to a known time.
        changes: The tables of the view. After a restore, they say whether the earlier history is copied.
    """
    reason = "its rows of that time were replaced, and are older than its `history`"
    replaced = [Gap(0, switch.at_us - 1, reason) for switch in view.switches[:1] if switch.at_us]
    found = read_recorded_gaps(tables, view, regions, changes)
    # A region serves a value that the history lacks until its successor arrives, and only that region
    # records the arrival.
    if find_last_arrival:
        found = [replace(gap, end=find_last_arrival(gap.end)) for gap in merge_gaps(found)]
    return merge_gaps(replaced + found + _find_lost_beginning(view, changes))


def _find_lost_beginning(view: messages.TrainingView, changes: Sequence[HistoryTable]) -> list[Gap]:
    """Returns the time before a restore without the old history, as far as no backfill covers it."""
    if not view.HasField("restore_without_history"):
        return []
    restore = view.restore_without_history
    first_known = min(read_statistics(list(changes), "min._known_time"), default=restore.since_us)
    is_backfilled = first_known < restore.since_us - CLOCK_MARGIN_MICROS
    end = first_known if is_backfilled else restore.until_us
    return [Gap(0, end - 1, "the cluster was restored without its earlier history")]


def read_recorded_gaps(
    tables: list[HistoryTable],
    view: messages.TrainingView,
    regions: list[messages.HistoryRegion],
    changes: Sequence[HistoryTable],
) -> list[Gap]:
    """Returns the single gaps that the tables record for a view or its stream."""
    import pyarrow as pa

    # The gap of a removed region begins where its own tables end.
    ends_of_tables = {
        region.id: 1_000 * millis
        for region in regions
        for table in tables
        if region.is_removed
        and (millis := table.delta.transaction_version(COMPLETE_THROUGH.format(region.id)))
    }
    found: list[Gap] = []
    for transaction in view.restore.transactions:
        if not any(table.delta.transaction_version(transaction) for table in changes):
            reason = "the history from before the restore is not copied yet (see `atoll history status`)"
            found.append(Gap(0, view.restore.at_us, reason))
    for table in tables:
        if not table.delta.file_uris():
            continue
        table.fetch()
        rows = pa.table(table.delta.scan(predicate=f"view_id = {view.id}"))
        starts, ends = (rows[name].cast(pa.int64()).to_pylist() for name in ("start_time", "end_time"))
        have_baselines = [False] * len(rows)
        if "baseline_time" in rows.column_names:
            have_baselines = rows["baseline_time"].is_valid().to_pylist()
        for origin, start, end, reason, has_baseline in zip(
            rows["origin"].to_pylist(), starts, ends, rows["reason"].to_pylist(), have_baselines
        ):
            if start is None and origin not in ends_of_tables:
                found.append(Gap(0, end, "a region was removed, and its tables cannot be read"))
            elif start is None and (ends_of_tables[origin] > end or reason == EVACUATION_REASON):
                continue  # The removed region's own tables cover the whole gap.
            elif has_baseline:
                found.append(Gap(start or 0, end, reason, baseline_end=end))
            elif reason == FOLD_REASON:
                found.append(Gap(0, end, reason, folded_through=end))
            else:
                found.append(Gap(ends_of_tables[origin] if start is None else start, end, reason))
    return found


def read_lookup_gaps(tables: list[HistoryTable]) -> list[Gap]:
    """Returns the periods in which logged lookups of any service were dropped, in their order."""
    return merge_gaps(read_recorded_gaps(tables, messages.TrainingView(id=LOGGED_LOOKUPS), [], ()))


def merge_gaps(unsorted: list[Gap]) -> list[Gap]:
    gaps: list[Gap] = []
    for gap in sorted(unsorted, key=lambda gap: gap.start):
        if gaps and gap.start <= gaps[-1].end:
            last = gaps[-1]
            gaps[-1] = replace(
                last,
                end=max(last.end, gap.end),
                folded_through=max(last.folded_through, gap.folded_through),
                baseline_end=max(last.baseline_end, gap.baseline_end),
            )
        else:
            gaps.append(gap)
    return gaps


def read_statistics(tables: list[HistoryTable], name: str) -> list[int]:
    """Returns a number from the log for each file, such as "num_records" or "min.event_time"."""
    import pyarrow as pa

    numbers: list[Any] = []
    for table in tables:
        if table.list_files(None):
            numbers += table.files[name].cast(pa.int64()).to_pylist()
    return numbers
