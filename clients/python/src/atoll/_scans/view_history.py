"""The inputs of a training set: which rows and columns of which Delta tables a view reads."""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING

from .. import _messages as messages
from .._data.features import FeatureType
from .._data.frames import to_arrow_type
from .._plan.primitives import reach_micros, to_history_type
from .source import Source
from .stream_history import StreamFile, plan_scan
from .stream_timeline import Period, list_erasure_rules, list_stored_fields
from .view_read import EXPECTED_DELAY_MICROS, ViewRead

if TYPE_CHECKING:
    import pyarrow

    from .._history.access import HistoryTable


@dataclass(frozen=True)
class ViewHistory:
    """The tables with the changes of one view, with the delays of the reading region, and with the gaps.

    Attributes:
        stream_files: For an aggregate view, the result of `list_stream_files`.
    """

    tables: list[HistoryTable]
    delays: list[HistoryTable] = field(default_factory=list)
    gaps: list[HistoryTable] = field(default_factory=list)
    stream_files: list[StreamFile] = field(default_factory=list)

    def select_changes(self, reads: list[ViewRead], examples: Period) -> Source:
        """Returns what the examples between two times need of views that all have this history."""
        import pyarrow as pa

        earliest, latest = examples
        has_events = reads[0].has_events
        changes = Source(self.tables, pa.unify_schemas(list(map(new_changes_schema, reads))))
        has_ids = any(read.view.stream.event_id for read in reads)
        # An event that is dated ahead can lose to a copy that was accepted after all examples.
        newest = latest + reads[0].view.events.max_future_us if has_ids else latest
        changes = changes.where(("event_time", "<=", newest), ("_known_time", "<=", latest))
        oldest = min(_find_oldest_read_time(read, earliest) for read in reads)
        changes = _select_recent(changes, oldest, has_events=has_events)
        if not has_events:
            return changes
        scans = [plan_scan(read, self.stream_files, *examples) for read in reads]
        files = frozenset(name for scan in scans for name in scan.event_files)
        changes = replace(changes, tables=[table.with_files(files) for table in self.tables])
        if not any(scan.copied for scan in scans):
            changes = changes.where(("_is_copy", "=", False))
            if not has_ids:
                return changes
        identity = pa.schema({"_log": pa.int64(), "_offset": pa.int64()})
        return replace(changes, schema=pa.unify_schemas([changes.schema, identity]))

    def select_erasures(self, read: ViewRead, earliest: int) -> Source | None:
        """Returns the rows that erase a key, or None if no erasure can affect the columns."""
        import pyarrow as pa

        oldest = _find_oldest_read_time(read, earliest)
        schema = new_changes_schema(read)
        if not read.has_events:
            erasures = _select_recent(Source(self.tables, schema, flag="_erased"), oldest, has_events=False)
            keys = [key.table_column for key in read.view.keys]
            return erasures.select([*keys, "_write_time", "event_time", "_known_time"])
        if not list_erasure_rules(read):
            return None
        files = frozenset(file.name for file in self.stream_files if file.has_notices)
        tables = [table.with_files(files) for table in self.tables]
        # Only a notice has a value in the column of an expression field.
        keys = {name for rule in list_erasure_rules(read) for name in rule.key_fields} - set(schema.names)
        for name in sorted(keys):
            schema = schema.append(pa.field(name, to_arrow_type(FeatureType(read.view.events.fields[name]))))
        notices = Source(tables, schema.append(pa.field("_erased_entity", pa.string())), flag="_erased")
        # A notice also covers the events that were accepted before it, and are dated later.
        return _select_recent(notices, oldest - read.view.events.max_future_us, has_events=True)

    def read_baselines(self, read: ViewRead) -> pyarrow.Table:
        tables = self.gaps if read.baseline_ends else []
        baselines = Source(tables, new_baselines_schema(), required="baseline_time")
        return baselines.where(("view_id", "=", read.view.id)).read()

    def read_delays(self, read: ViewRead, examples: Period) -> pyarrow.Table:
        """Returns the view's delays and stalls that can matter to the examples between two times."""
        earliest, latest = examples
        delays = Source(self.delays, new_stalls_schema()).where(("region", "=", read.visibility.region))
        delays = delays.where(("first_known_time", "<=", latest))
        # An event that was dated ahead can arrive this long before it is in a window.
        oldest = find_oldest_needed_time(read, earliest) - read.view.events.max_future_us
        if read.has_events and oldest > 0:
            delays = delays.where(("arrival_time", ">=", oldest))
        rows = delays.read()
        if not len(rows):
            return rows
        streams, residencies = (rows[name].fill_null(-1).to_numpy() for name in ("stream_id", "residency"))
        return rows.filter((streams == read.view.id) | (residencies == read.view.residency))

    def find_last_arrival(self, read: ViewRead, known_through: int) -> int:
        """Returns a time by which the reading region had received all changes up to a known time."""
        if not read.visibility.needs_delays:
            return known_through
        late = self.read_delays(read, (known_through, known_through))["arrival_time"]
        return int(late.cast("int64").to_numpy().max(initial=known_through + EXPECTED_DELAY_MICROS))


def _select_recent(rows: Source, oldest: int, *, has_events: bool) -> Source:
    if oldest <= 0:
        return rows
    # The coverage tells of stored rows that had expired by the time they became known.
    columns = ["event_time"] if has_events else ["event_time", "_known_time"]
    return rows.where(*((column, ">=", oldest) for column in columns))


def find_oldest_needed_time(read: ViewRead, earliest: int) -> int:
    """Returns the event time before which nothing can matter to the examples from `earliest` on."""
    if read.has_events:
        return earliest - reach_micros(read.columns.values())
    return earliest - read.view.ttl_us if read.view.HasField("ttl_us") else 0


def _find_oldest_read_time(read: ViewRead, earliest: int) -> int:
    """In a stream with ids, an event that is too old for all windows can still win against its copies."""
    return find_oldest_needed_time(read, earliest) - read.view.stream.max_late_us


def new_changes_schema(read: ViewRead) -> pyarrow.Schema:
    import pyarrow as pa

    time = pa.timestamp("us", tz="UTC")
    if read.has_events:
        kinds = read.view.events.fields
        fields = {name: to_arrow_type(FeatureType(kinds[name])) for name in list_stored_fields(read)}
        fields |= {"event_time": time, "_known_time": time, "_origin": pa.int32(), "_is_copy": pa.bool_()}
        if any(load.has_known_times for load in read.view.stream.loads):
            fields["_load_known_time"] = time
        return pa.schema(fields | {"_load": pa.int64(), "_load_part": pa.int64(), "_erased": pa.bool_()})
    fields = {key.table_column: to_arrow_type(FeatureType(key.type)) for key in read.view.keys}
    fields |= {"event_time": time, "_known_time": time, "_origin": pa.int32(), "_shard": pa.int32()}
    fields |= {"_erased": pa.bool_(), "_backfill": pa.bool_()}
    if read.baseline_ends:
        fields["_baseline_time"] = time
    fields |= {
        "_write_time": pa.int64(),
        "_deleted": pa.bool_(),
        "_backfill_time": time,
        "_replaces": pa.bool_(),
    }
    fields |= {"_value_region": pa.int32(), "_generation": pa.int64(), "_nulls": pa.list_(pa.string())}
    return pa.schema(
        fields | {column.table_column: to_stored_type(column) for column in read.columns.values()}
    )


def new_baselines_schema() -> pyarrow.Schema:
    import pyarrow as pa

    fields = {"view_id": pa.int64(), "generation": pa.int64(), "origin": pa.int32(), "shard": pa.int32()}
    times = dict.fromkeys(["end_time", "baseline_time"], pa.timestamp("us", tz="UTC"))
    return pa.schema(fields | times | {"tombstone_watermark": pa.int64()})


def new_stalls_schema() -> pyarrow.Schema:
    import pyarrow as pa

    return new_delays_schema().append(pa.field("stream_id", pa.int64()))


def new_delays_schema() -> pyarrow.Schema:
    import pyarrow as pa

    times = ["first_known_time", "last_known_time", "arrival_time"]
    integers = dict.fromkeys(["region", "origin", "residency", "shard"], pa.int32())
    return pa.schema(integers | dict.fromkeys(times, pa.timestamp("us", tz="UTC")))


def to_stored_type(column: messages.TrainingColumn) -> pyarrow.DataType:
    return to_history_type(FeatureType.parse(column.stored_type))
