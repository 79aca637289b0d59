"""Reads the events of a period from a stream's history, and fills the lookup fields that they lack."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field
from itertools import pairwise
from typing import TYPE_CHECKING, Any

import numpy as np

from .. import _messages as messages
from .._data.features import ViewSchema, format_micros
from .._data.frames import to_arrow_type
from .._history.access import HistoryAccess
from .._history.tables import select_regions
from .._scans.source import Source
from .._scans.stream_history import find_first_live_event
from .._scans.stream_timeline import (
    BEFORE_SINCE,
    LIVE,
    Period,
    Supply,
    find_creation_time,
    list_missing_periods,
    list_supplies,
    merge_periods,
)
from .._scans.view_history import ViewHistory
from .._scans.view_read import ViewRead, Visibility
from .._training.job import Flush, find_gaps, note_stream_files
from ..errors import IncompleteHistory
from .lookup_fields import FILLED_ROWS, PastValues
from .stream_load import CopiedPeriod

if TYPE_CHECKING:
    import pyarrow

# Only a view has a plan, which says where its stream's events are. This one is never applied.
PROBE_VIEW = "atoll_refill"
PROBE_FEATURE = f"{PROBE_VIEW}:count"

KNOWN_TIME = "_load_known_time"

# A gateway may accept events without a new field for this long.
DEFINITION_DELAY_MICROS = 60_000_000


def define_probe(stream: str) -> dict[str, Any]:
    feature = {"name": "count", "aggregate": "count", "window": "2m"}
    return {"views": [{"name": PROBE_VIEW, "stream": stream, "features": [feature]}]}


@dataclass
class ArchivedEvents:
    """The events that count in a stream. `plan` is that of `PROBE_FEATURE`.

    Attributes:
        copy: What `read` has found so far.
    """

    schema: ViewSchema
    plan: messages.DescribeTrainingSetResponse
    status: messages.HistoryStatusResponse
    copy: CopiedPeriod = field(default_factory=CopiedPeriod)

    @property
    def _stream(self) -> messages.TrainingStream:
        return self.plan.views[0].stream

    def read(self, period: Period, access: HistoryAccess, flush: Flush) -> Iterator[pyarrow.Table]:
        """Yields the fields, `event_time`, `KNOWN_TIME`, and when and how the stream got each event."""
        history = self._open_history(period, access, flush)
        supplies = list_supplies(self._stream.loads, since=self._stream.since_us)
        self._note_holes(period, supplies, find_first_live_event(self._stream, history.stream_files))
        for supply in supplies:
            start, end = max(supply.start, period[0]), min(supply.end, period[1])
            files = [
                file
                for file in history.stream_files
                if not file.has_notices and file.load == supply.load
                if file.event_times[0] < end and start < file.event_times[1]
            ]
            if start >= end or supply.load == BEFORE_SINCE or not files:
                continue
            names = frozenset(file.name for file in files)
            source = Source([table.with_files(names) for table in history.tables], self._new_schema())
            piece_count = sum(file.row_count for file in files) // FILLED_ROWS + 1
            limits = [start + (end - start) * piece // piece_count for piece in range(piece_count + 1)]
            for first, after in pairwise(limits):
                rows = source.where(("event_time", ">=", first)).where(("event_time", "<", after)).read()
                if len(events := self._select_events(rows, supply)):
                    yield events

    def _open_history(self, period: Period, access: HistoryAccess, flush: Flush) -> ViewHistory:
        """Refuses a period with a gap, which a load would hide."""
        [view] = self.plan.views
        regions = select_regions(self.status, view, access, allow_gaps=False)
        flush(regions, None)
        history = ViewHistory(
            access.open_tables(regions, view.path), gaps=access.open_tables(regions, "gaps")
        )
        history = note_stream_files(history, view, regions)
        read = ViewRead(view, {0: self.plan.columns[0]}, Visibility("event", 0, []))
        for gap in find_gaps(read, history, regions, period):
            if gap.start < period[1] and period[0] <= gap.end:
                raise IncompleteHistory(
                    f"the history of stream {self.schema.name} may lack events from"
                    f" {format_micros(gap.start)} to {format_micros(gap.end)} ({gap.reason}); load that time"
                    " from your own copy of the events, or refill another period"
                )
        return history

    def _note_holes(self, period: Period, supplies: list[Supply], first_live_event: int) -> None:
        """A load vouches for its whole period, unless it says what was missing."""
        created_at = find_creation_time(self._stream)
        sent = [name for name in self.schema.features if name not in self.schema.lookups]
        for name in ["", *(name for name in sent if self._stream.fields_added_at_us[name] > created_at)]:
            fields = {name} if name else set[str]()
            holes = list_missing_periods(
                self._stream, supplies, fields, first_live_event, lacks_inherited_events=False
            )
            for start, end in merge_periods(
                (max(start, period[0]), min(end, period[1])) for start, end in holes
            ):
                hole = messages.LoadHole(period=messages.EventPeriod(start_us=start, end_us=end), field=name)
                self.copy.holes.append(hole)

    def _new_schema(self) -> pyarrow.Schema:
        import pyarrow as pa

        fields = {name: to_arrow_type(kind) for name, kind in self.schema.features.items()}
        fields |= dict.fromkeys(["event_time", "_known_time", KNOWN_TIME], pa.timestamp("us", tz="UTC"))
        return pa.schema(fields | dict.fromkeys(["_log", "_offset", "_load", "_load_part"], pa.int64()))

    def _select_events(self, rows: pyarrow.Table, supply: Supply) -> pyarrow.Table:
        import pyarrow as pa

        times, written = _to_numbers(rows["event_time"]), _to_numbers(rows["_known_time"])
        # Several regions archive each event.
        places = np.column_stack([_to_numbers(rows["_log"]), _to_numbers(rows["_offset"])])
        is_kept = np.zeros(len(rows), bool)
        is_kept[np.unique(places, axis=0, return_index=True)[1]] = True
        known = written
        if supply.load != LIVE:
            load = next(load for load in self._stream.loads if load.id == supply.load)
            is_kept &= written < load.written_before_us
            is_kept &= ~np.isin(_to_numbers(rows["_load_part"]), np.array(load.abandoned_parts, np.int64))
            known = np.maximum(times + load.known_after_us, _to_numbers(rows[KNOWN_TIME]))
            known = np.maximum(known, load.known_at_us)
        self.copy.event_count += int(is_kept.sum())
        if self._stream.event_id:
            # An event whose id was erased has no other field either, and no load accepts it.
            has_id = rows[self._stream.event_id].is_valid().to_numpy()
            is_kept &= has_id | (times < self._stream.ids_since_us)
        known = np.minimum(np.maximum(known, times), self.status.now_us)
        column = pa.array(known, pa.timestamp("us", tz="UTC"))
        return rows.drop_columns(KNOWN_TIME).append_column(KNOWN_TIME, column).filter(is_kept)

    def fill(self, events: pyarrow.Table, values: PastValues) -> pyarrow.Table:
        """Keeps each value that was looked up when its event arrived, also if it is null."""
        import pyarrow as pa
        import pyarrow.compute as pc

        is_loaded = events["_load"].is_valid().to_numpy()
        written = _to_numbers(events["_known_time"])
        for name, lookup in self.schema.lookups.items():
            added_at = self._stream.fields_added_at_us[name]
            is_new = added_at > find_creation_time(self._stream)
            is_older = is_new & (written < added_at + np.where(is_loaded, 0, DEFINITION_DELAY_MICROS))
            # An erasure has blanked both the key and the value, which must not become the default.
            has_key = np.all([events[key].is_valid().to_numpy() for key in lookup.keys.values()], axis=0)
            is_missing = ((is_loaded & has_key) | is_older) & events[name].is_null().to_numpy()
            if not is_missing.any():
                continue
            lacking = events.filter(is_missing)
            columns = dict(zip(lacking.column_names, lacking.columns))
            found = values.read([name], columns, _to_numbers(lacking["event_time"]))[name]
            arguments = [events[name].combine_chunks(), pa.array(is_missing), found.combine_chunks()]
            filled = pc.call_function("replace_with_mask", arguments)
            events = events.set_column(events.column_names.index(name), name, filled)
        return events.select([*self.schema.features, "event_time", KNOWN_TIME])


def _to_numbers(column: pyarrow.ChunkedArray) -> Any:
    return column.cast("int64").fill_null(0).to_numpy()
