"""Loads Arrow streams and the tables of lakes into a view."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from datetime import date, datetime
from functools import partial
from typing import TYPE_CHECKING, Any
from zoneinfo import ZoneInfo

from .._data.features import ViewSchema, split_time_unit, to_numbers
from .._data.frames import require_package, without_views
from .._data.tables import library_of, read_column, with_nan_as_value
from .._writes.result import RejectedRow, WriteResult, describe_erased, describe_restated
from .._writes.rule import WriteRule
from ..errors import Error, InvalidArgument, renumber_rows

if TYPE_CHECKING:
    import pyarrow

MAX_REJECTED_ROWS = 1_000

LAKES = ("deltalake", "pyiceberg")


@dataclass
class LoadResult:
    """The outcome of `Client.load`.

    Attributes:
        accepted, expired, erased, restated, backfill: See `WriteResult`.
        superseded: The number of rows and deletions that changed nothing, because Atoll already stored values
            with a later event time.
        deleted: The number of keys that an incremental load deleted, because they were removed from the Delta
            table.
        rejected: The number of rows and deletions that Atoll rejected.
        rejected_rows: A `RejectedRow` for each of the first 1,000 rejections. Row positions count from the
            start of the load.
        position: The id and version of the loaded Delta table, as "ID@VERSION". Pass the position as `after`
            to load only later changes. None for other sources.
        period: For a load of events, the start and the end of the period that the load replaced.
        hidden: For a load of events, the number of events that counted in that period before. None if the
            response with this number was lost, or if the files of those events could not be read.
        consistency_token: For `Client.replace`, a token with which lookups never return the old rows. It is
            empty for other loads.
        unknown: In the `result` of an error, the positions of the rows that Atoll did not confirm. The load
            has stopped after the batch with these rows.
    """

    accepted: int = 0
    superseded: int = 0
    expired: int = 0
    deleted: int = 0
    rejected: int = 0
    rejected_rows: list[RejectedRow] = field(default_factory=list, repr=False)
    position: str | None = None
    restated: int | None = 0
    period: tuple[datetime, datetime] | None = None
    hidden: int | None = None
    consistency_token: bytes = b""
    unknown: list[int] = field(default_factory=list, repr=False)
    erased: int = 0
    backfill: int | None = None
    _accepted_deletions: int = field(default=0, repr=False, compare=False)

    def _count_rows(self) -> tuple[int, int]:
        return self.accepted + self._accepted_deletions, self.rejected

    def __repr__(self) -> str:
        if self.period is not None:
            period = "/".join(limit.isoformat() for limit in self.period)
            return (
                f"LoadResult(accepted={self.accepted}, hidden={self.hidden}, period={period!r};"
                " call wait_for_builds() before you look up these events)"
            )
        return (
            f"LoadResult(accepted={self.accepted}, superseded={self.superseded}, expired={self.expired},"
            f" deleted={self.deleted}, rejected={self.rejected}, position={self.position!r}"
            f"{describe_erased(self.erased)}{describe_restated(self.restated)})"
        )


@dataclass
class Loader:
    """Sends batches one after the other, so that a later row of a key wins over an earlier one.

    Attributes:
        write: Writes a batch, without applying the `rule`.
        columns: The columns to load; None for all.
        known_time: The column with the known times of a backfill.
        deleted: The column that marks the deletions of a backfill.
    """

    schema: ViewSchema
    write: Callable[[Any], WriteResult]
    rule: WriteRule
    zone: ZoneInfo | None
    event_time: str | date | None
    columns: Sequence[str] | None = None
    known_time: str | None = None
    deleted: str | None = None
    result: LoadResult = field(default_factory=LoadResult)
    _sent_rows: int = 0

    def load(self, source: Any) -> LoadResult:
        require_package("pyarrow")
        if lake := find_lake(source):
            self._refuse_repeated_rows(source)
            batches = _scan_lake(source)
        elif hasattr(source, "__arrow_c_stream__"):
            batches = self._read_stream(source)
        else:
            raise InvalidArgument(
                f"source is a {type(source).__name__}; give a DeltaTable, an Iceberg table or an Arrow"
                " stream",
                argument="source",
            )
        return self.load_batches(batches, format_position(source) if lake == "deltalake" else None)

    def load_batches(self, batches: Iterable[pyarrow.RecordBatch], position: str | None = None) -> LoadResult:
        with self._reporting_errors():
            self._write_all(batches)
        return self._finish(position)

    def _read_stream(self, source: Any) -> Iterable[pyarrow.RecordBatch]:
        import pyarrow as pa

        is_pandas = library_of(source) == "pandas"
        if is_pandas and not any(source.index.names):
            # Arrow would turn the row numbers of a filtered frame into a column.
            source = source.reset_index(drop=True)
        stream = pa.RecordBatchReader.from_stream(source)
        checked = [name for name in self.schema.finite if is_pandas and name in source]
        if not checked:
            return stream
        # Arrow has turned the NaN of pandas into null, which would pass the check `finite`.
        table = stream.read_all()
        for name in checked:
            if not (feature := self.schema.features[name]).is_list and not feature.dimension:
                column = with_nan_as_value(read_column(source[name], name))
                array = pa.array(to_numbers(name, column.values, column.nulls, feature), mask=column.nulls)
                table = table.set_column(table.column_names.index(name), name, array)
        return table.to_batches()

    def _split_event_time(self, names: Sequence[str]) -> tuple[str, str | None] | None:
        """Returns the column from which a write of these columns takes its event times, and their unit."""
        if isinstance(self.event_time, str):
            return split_time_unit(self.event_time, "event_time")
        has_column = self.event_time is None and "event_time" in (self.columns or names)
        return ("event_time", None) if has_column else None

    def _refuse_repeated_rows(self, source: Any) -> None:
        """A lake's files have no order, so any of several rows with one key and time could win."""
        import pyarrow as pa

        present = _scan_lake(source).schema.names
        times = [self._split_event_time(present)]
        times.append(split_time_unit(self.known_time, "known_time") if self.known_time else None)
        names = list(dict.fromkeys([*self.schema.keys, *(time[0] for time in times if time)]))
        names += [self.deleted] if self.deleted else []
        _require_columns(present, names)
        parts = [without_views(batch.select(names)) for batch in _scan_lake(source, names or present[:1])]
        if not (row_count := sum(map(len, parts))):
            return
        groups = pa.Table.from_batches(parts).group_by(names).aggregate([([], "count_all")])
        if len(groups) < row_count:
            example = groups.sort_by([("count_all", "descending")]).select(names).slice(0, 1).to_pylist()[0]
            described = ", ".join(f"{name}={value}" for name, value in example.items())
            raise InvalidArgument(
                f"the table has several rows with {described}, so Atoll cannot tell which row is the"
                " newest; pass a column that orders the rows as event_time. If it does not matter which"
                " row wins, pass the table as an Arrow stream",
                argument="source",
            )

    def _write_all(self, batches: Iterable[pyarrow.RecordBatch]) -> None:
        for batch in filter(len, batches):
            self._send(len(batch), partial(self.write, select(batch, self.columns)), self._count_writes)

    def _count_writes(self, written: WriteResult) -> None:
        self.result.accepted += written.accepted
        self.result.expired += written.expired
        self.result.erased += written.erased

    def _send(
        self, row_count: int, call: Callable[[], WriteResult], count: Callable[[WriteResult], None]
    ) -> None:
        """Writes or deletes one batch. Rejected rows do not stop the load, but unconfirmed rows do."""

        def add(part: WriteResult) -> None:
            count(part)
            start, space = self._sent_rows, MAX_REJECTED_ROWS - len(self.result.rejected_rows)
            self.result.rejected_rows += [
                replace(it, row=start + it.row) for it in part.rejected_rows[:space]
            ]
            self.result.rejected += len(part.rejected_rows)
            self.result.superseded += part.superseded
            self.result.unknown += [start + row for row in part.unknown]

        try:
            with renumber_rows(lambda row: self._sent_rows + row):
                add(call())
        except Error as error:
            if error.result is not None:
                add(error.result)
            raise
        self._sent_rows += row_count
        if self.result.unknown:
            advice = "the load has stopped there, so repeat it with a longer timeout"
            replace(self.rule, unknown_advice=advice).enforce(self.result)

    @contextmanager
    def _reporting_errors(self) -> Iterator[None]:
        try:
            yield
        except Error as error:
            if error.result is not self.result:
                self.rule.report_interruption(error, self.result)
            raise

    def _finish(self, position: str | None) -> LoadResult:
        """Only a load that has read everything has a position from which the next one may go on."""
        self.result.position = position
        self.rule.enforce(self.result)
        return self.result


def is_stream(data: object) -> bool:
    """Whether `data` gives its rows piece by piece, unlike a table in memory."""
    is_table = library_of(data) is not None and hasattr(data, "columns")
    return find_lake(data) is not None or (hasattr(data, "__arrow_c_stream__") and not is_table)


def read_batches(source: Any) -> Iterable[object]:
    """Returns the pieces of a lake's table or of an Arrow stream. A table in memory is one piece."""
    if not is_stream(source):
        return [source]
    require_package("pyarrow")
    import pyarrow as pa

    return _scan_lake(source) if find_lake(source) else pa.RecordBatchReader.from_stream(source)


def find_lake(source: object) -> str | None:
    return library_of(source, among=LAKES)


def _scan_lake(source: Any, columns: list[str] | None = None) -> pyarrow.RecordBatchReader:
    import pyarrow as pa

    if find_lake(source) == "deltalake":
        return pa.RecordBatchReader.from_stream(source.scan(columns))
    scan = source.scan() if hasattr(source, "scan") else source
    return (scan if columns is None else scan.select(*columns)).to_arrow_batch_reader()


def format_position(table: Any) -> str:
    return f"{table.metadata().id}@{table.version()}"


def select(batch: pyarrow.RecordBatch, columns: Sequence[str] | None) -> pyarrow.RecordBatch:
    _require_columns(batch.column_names, columns or [])
    return batch if columns is None else batch.select(list(columns))


def _require_columns(present: Sequence[str], columns: Sequence[str]) -> None:
    for name in columns:
        if name not in present:
            raise InvalidArgument(
                f"the source has no column {name!r}; it has {', '.join(present)}", argument=name
            )
