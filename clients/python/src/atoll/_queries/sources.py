"""The inputs of a training set's queries: which rows and columns of which Delta tables they read."""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING

from .. import _messages as messages
from .._data.features import FeatureType, format_micros, parse_json_value
from .._data.frames import to_arrow_type
from .._plan.primitives import reach_micros
from .stream_history import StreamFile, StreamScan, plan_scan
from .stream_sql import list_stream_fields
from .stream_timeline import list_erasure_rules
from .training_sql import EXPECTED_DELAY_MICROS, ViewRead

if TYPE_CHECKING:
    import pyarrow

    from .._history.access import HistoryTable


@dataclass(frozen=True)
class Source:
    """Some columns of the tables of all regions. A file that lacks one of the columns gives nulls.

    Attributes:
        period: A condition on the times of the rows. Files without such rows are not opened.
        flag: If set, only the rows in which this column is true are read.
    """

    tables: list[HistoryTable]
    schema: pyarrow.Schema
    period: str | None = None
    flag: str | None = None

    @property
    def condition(self) -> str | None:
        """The SQL that selects the rows. deltalake, DuckDB and Spark all understand it."""
        return " AND ".join(filter(None, [self.flag, self.period])) or None

    def select(self, names: Iterable[str]) -> Source:
        import pyarrow as pa

        return replace(self, schema=pa.schema(map(self.schema.field, names)))

    def fetch(self) -> None:
        """Downloads what a scan needs of the tables that are read through the gateway."""
        words = re.findall(r"\w+", self.condition or "")
        for table in self.tables:
            table.fetch(self.period, {*self.schema.names, *words})

    def list_files(self) -> list[str]:
        return [uri for table in self.tables for uri in table.list_files(self.period)]

    def to_stream(self) -> pyarrow.RecordBatchReader:
        import pyarrow as pa

        self.fetch()
        return pa.RecordBatchReader.from_batches(self.schema, self._scan())

    def _scan(self) -> Iterator[pyarrow.RecordBatch]:
        import pyarrow as pa

        for table in self.tables:
            present = {column.name for column in table.delta.schema().fields}
            if self.flag is not None and self.flag not in present:
                continue
            names = [name for name in self.schema.names if name in present]
            for batch in pa.RecordBatchReader.from_stream(table.delta.scan(names, self.condition)):
                yield conform(batch, self.schema)


def conform(batch: pyarrow.RecordBatch, schema: pyarrow.Schema) -> pyarrow.RecordBatch:
    """Converts the rows of an older file, which may lack some columns or have narrower types."""
    import pyarrow as pa

    present = set(batch.schema.names)
    columns = (batch[name] if name in present else pa.nulls(len(batch)) for name in schema.names)
    return pa.RecordBatch.from_arrays(
        [column.cast(kind) for column, kind in zip(columns, schema.types)], schema=schema
    )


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

    def list_sources(self, read: ViewRead, earliest: int, latest: int) -> dict[str, Source]:
        """Returns the inputs of a query whose examples are between two times, by their names in its SQL."""
        everything = Source(self.tables, new_changes_schema(read))
        keys = [key.table_column for key in read.view.keys]
        end = format_micros(latest)
        period = f"(event_time <= '{end}' OR _known_time <= '{end}')"
        is_recent = None
        if (oldest := find_oldest_needed_time(read, earliest)) > 0:
            is_recent = f"event_time >= '{format_micros(oldest)}'"
            if not read.has_events:
                # The coverage tells of rows that had expired by the time they became known.
                is_recent = f"({is_recent} OR _known_time >= '{format_micros(oldest)}')"
            period += f" AND {is_recent}"
        sources = {"changes": replace(everything, period=period)}
        if read.has_events:
            scan = plan_scan(read, self.stream_files, earliest, latest)
            sources = _list_stream_sources(read, scan, sources["changes"], oldest)
        else:
            erasures = everything.select([*keys, "_write_time", "_erased", "event_time", "_known_time"])
            sources["erasures"] = replace(erasures, flag="_erased", period=is_recent)
            replacements = everything.select(
                [*keys, "_backfill_time", "_replaces", "event_time", "_known_time"]
            )
            sources["replacements"] = replace(replacements, flag="_replaces", period=period)
            # This is a source of its own, because a query can read each stream only once.
            if read.sees_folded_backfills:
                is_folded = f"{period} AND event_time <= '{format_micros(read.folded_through)}'"
                sources["corrections"] = replace(sources["replacements"], period=is_folded)
            if read.baseline_ends:
                sources["baselines"] = Source(self.gaps, new_baselines_schema(), f"view_id = {read.view.id}")
            if read.view.owner_columns:
                sources["owner_erasures"] = sources["erasures"]
        if read.visibility.needs_delays:
            sources["delays"] = Source(self.delays, new_delays_schema())
        if read.has_events and read.visibility.needs_follower_delays:
            sources["stalls"] = Source(self.delays, new_stalls_schema())
        return sources

    def read_delays(self, read: ViewRead, earliest: int, latest: int) -> pyarrow.Table:
        """Returns the view's delays and stalls that can matter to the examples between two times."""
        is_relevant = (
            f"region = {read.visibility.region} AND first_known_time <= '{format_micros(latest)}'"
            f" AND arrival_time >= '{format_micros(earliest)}'"
        )
        delays = Source(self.delays, new_stalls_schema(), is_relevant).to_stream().read_all()
        streams, residencies = (delays[name].fill_null(-1).to_numpy() for name in ("stream_id", "residency"))
        return delays.filter((streams == read.view.id) | (residencies == read.view.residency))

    def find_last_arrival(self, read: ViewRead, known_through: int) -> int:
        """Returns a time by which the reading region had received all changes up to a known time."""
        if not read.visibility.needs_delays:
            return known_through
        expected = known_through + EXPECTED_DELAY_MICROS
        is_in_flight = (
            f"region = {read.visibility.region} AND residency = {read.view.residency}"
            f" AND first_known_time <= '{format_micros(known_through)}'"
            f" AND arrival_time > '{format_micros(expected)}'"
        )
        late = Source(self.delays, new_delays_schema(), is_in_flight).to_stream().read_all()
        return int(late["arrival_time"].cast("int64").to_numpy().max(initial=expected))


def _list_stream_sources(read: ViewRead, scan: StreamScan, rows: Source, oldest: int) -> dict[str, Source]:
    import pyarrow as pa

    events = replace(rows, tables=[table.with_files(scan.event_files) for table in rows.tables])
    if scan.copied:
        first, last = map(format_micros, scan.copied)
        may_repeat = f"{rows.period} AND _known_time >= '{first}' AND _known_time <= '{last}'"
        schema = pa.schema([*rows.schema, pa.field("_log", pa.int64()), pa.field("_offset", pa.int64())])
        sources = {"changes": events, "repeated_changes": Source(events.tables, schema, may_repeat)}
    else:
        sources = {"changes": replace(events, period=f"{rows.period} AND _is_copy = false")}
    if list_erasure_rules(read):
        tables = [table.with_files(scan.notice_files) for table in rows.tables]
        schema = rows.schema.append(pa.field("_erased_entity", pa.string()))
        # A notice also covers the events that were accepted before it, and are dated later.
        oldest -= read.view.events.max_future_us
        is_recent = f"event_time >= '{format_micros(oldest)}'" if oldest > 0 else None
        sources["erasures"] = Source(tables, schema, is_recent, "_erased")
    return sources


def find_oldest_needed_time(read: ViewRead, earliest: int) -> int:
    """Returns the event time before which nothing can matter to the examples from `earliest` on."""
    if read.has_events:
        return earliest - reach_micros(read.columns.values())
    return earliest - read.view.ttl_us if read.view.HasField("ttl_us") else 0


def new_changes_schema(read: ViewRead) -> pyarrow.Schema:
    import pyarrow as pa

    time = pa.timestamp("us", tz="UTC")
    if read.has_events:
        kinds = read.view.events.fields
        fields = {name: to_arrow_type(FeatureType(kinds[name])) for name in list_stream_fields(read)}
        fields |= {"event_time": time, "_known_time": time, "_origin": pa.int32(), "_is_copy": pa.bool_()}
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
    feature = FeatureType.parse(column.stored_type)
    element = "float32" if feature.element == "float16" else feature.element
    return to_arrow_type(FeatureType(element, feature.is_list or feature.dimension > 0))


def new_defaults(read: ViewRead) -> pyarrow.Table:
    """Returns the table `defaults`. It has no rows if no column has a default."""
    import pyarrow as pa

    defaults = {}
    for position, column in read.columns.items():
        if column.HasField("default_json"):
            element = FeatureType.parse(column.stored_type).element
            value = parse_json_value(json.loads(column.default_json), element)
            defaults[f"_default{position}"] = pa.array([value], to_stored_type(column))
    return pa.table(defaults)
