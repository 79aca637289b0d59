"""Loads Arrow streams, the tables of lakes, and the change feed of a Delta table."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from datetime import date, datetime
from time import time_ns
from typing import TYPE_CHECKING, Any

import numpy as np

from ._display import format_count
from ._features import ViewSchema, read_times, split_time_unit
from ._frames import require_package, without_views
from ._lookup_request import parse_seconds
from ._tables import library_of, read_column
from ._write_result import RejectedRow, WriteResult, describe_restated, require_accepted_row
from .errors import DeadlineExceeded, Error, InvalidArgument, RowsRejected, renumber_rows

if TYPE_CHECKING:
    import pyarrow

MAX_REJECTED_ROWS = 1_000

# The keys and times of this many rows of a lake's table are compared in memory.
MAX_COMPARED_ROWS = 2_000_000

LAKES = ("deltalake", "pyiceberg")


@dataclass
class LoadResult:
    """The outcome of `Client.load`.

    Attributes:
        accepted, expired, restated: See `WriteResult`.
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
            empty for other loads, and if the cluster runs release 0.2.0.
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
            f"{describe_restated(self.restated)})"
        )


@dataclass
class Loader:
    """Sends batches one after the other, so that a later row of a key wins over an earlier one.

    Attributes:
        columns: The columns to load; None for all.
        known_time: The column with the known times of a backfill.
        deleted: The column that marks the deletions of a backfill.
    """

    schema: ViewSchema
    write: Callable[[Any], WriteResult]
    event_time: str | date | None
    columns: Sequence[str] | None = None
    known_time: str | None = None
    deleted: str | None = None
    result: LoadResult = field(default_factory=LoadResult)
    _sent_rows: int = 0

    def load(self, source: Any) -> LoadResult:
        require_package("pyarrow")
        import pyarrow as pa

        if lake := _find_lake(source):
            if lake == "deltalake":
                self.result.position = _format_position(source)
            self._refuse_repeated_rows(source)
            self._write_all(_scan_lake(source))
        elif hasattr(source, "__arrow_c_stream__"):
            self._write_all(pa.RecordBatchReader.from_stream(source))
        else:
            raise InvalidArgument(
                f"source is a {type(source).__name__}; give a DeltaTable, an Iceberg table or an Arrow"
                " stream",
                argument="source",
            )
        return self._finish()

    def _split_event_time(self, names: Sequence[str]) -> tuple[str, str | None] | None:
        """Returns the column from which a write of these columns takes its event times, and their unit."""
        if isinstance(self.event_time, str):
            return split_time_unit(self.event_time, "event_time")
        has_column = self.event_time is None and "event_time" in (self.columns or names)
        return ("event_time", None) if has_column else None

    def _refuse_repeated_rows(self, source: Any) -> None:
        """A lake's files have no order, so any of several rows with one key and time could win."""
        import pyarrow as pa

        parts, names, row_count = [], [], 0
        for batch in _scan_lake(source):
            times = [self._split_event_time(batch.column_names)]
            times.append(split_time_unit(self.known_time, "known_time") if self.known_time else None)
            names = list(dict.fromkeys([*self.schema.keys, *(time[0] for time in times if time)]))
            names += [self.deleted] if self.deleted else []
            parts.append(without_views(_select(batch, names)))
            if (row_count := row_count + len(batch)) >= MAX_COMPARED_ROWS:
                break
        if not row_count:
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
            written = self._send(len(batch), self.write, _select(batch, self.columns))
            self.result.accepted += written.accepted
            self.result.expired += written.expired

    def _send(self, row_count: int, call: Callable[..., WriteResult], *arguments: object) -> WriteResult:
        try:
            with renumber_rows(lambda row: self._sent_rows + row):
                result = call(*arguments)
        except RowsRejected as error:
            result = error.result
        if result.unknown:
            raise DeadlineExceeded(
                f"Atoll did not confirm {format_count(len(result.unknown), 'row')} of view"
                f" {self.schema.name} before the timeout; use a longer timeout, and repeat the load",
                reason="DEADLINE",
            )
        space = MAX_REJECTED_ROWS - len(self.result.rejected_rows)
        self.result.rejected_rows += [
            replace(it, row=self._sent_rows + it.row) for it in result.rejected_rows[:space]
        ]
        self.result.rejected += len(result.rejected_rows)
        self.result.superseded += result.superseded
        self._sent_rows += row_count
        return result

    def _finish(self) -> LoadResult:
        if self.result.rejected == self._sent_rows:
            require_accepted_row(WriteResult(rejected_rows=self.result.rejected_rows), self.schema.name)
        return self.result


@dataclass(kw_only=True)
class ChangeLoader(Loader):
    """Follows the change data feed of a Delta table."""

    delete: Callable[[Any, Any], WriteResult]

    def load_changes(self, table: Any, after: str) -> LoadResult:
        require_package("pyarrow")
        if _find_lake(table) != "deltalake":
            raise InvalidArgument("`after` needs a deltalake.DeltaTable", argument="after")
        self.result.position = _format_position(table)
        table_id, _, loaded = str(after).rpartition("@")
        if table_id != table.metadata().id or not loaded.isdecimal() or int(loaded) > table.version():
            raise InvalidArgument(
                f"after is {after!r}, but the table is at {self.result.position!r}; give the `position` of"
                " the last load. If the table was created again, load the whole table without `after`",
                argument="after",
            )
        # deltalake does not refuse such a table, and makes up changes from the files that were replaced.
        if table.metadata().configuration.get("delta.enableChangeDataFeed", "").lower() != "true":
            raise InvalidArgument(
                "the table has no change data feed; set delta.enableChangeDataFeed, and load the whole"
                " table once without `after`",
                argument="after",
            )
        self.columns = list(self.columns or (column.name for column in table.schema().fields))
        # A feed of several commits has no order.
        for version in range(int(loaded) + 1, table.version() + 1):
            self._load_commit(_read_changes(table, version))
        return self._finish()

    def _load_commit(self, feed: Iterable[pyarrow.RecordBatch]) -> None:
        """Writes the new rows, and then deletes the keys that lost a row and got none."""
        names = list(self.schema.keys)
        written: set[tuple[Any, ...]] = set()
        removed: dict[tuple[Any, ...], int | None] = {}
        for batch in feed:
            is_new = np.isin(batch["_change_type"].to_pylist(), ["insert", "update_postimage"])
            keys = list(zip(*(column.to_pylist() for column in _select(batch, names).columns)))
            self._write_all([without_views(batch).filter(is_new)])
            for key, time, is_written in zip(keys, self._read_event_times(batch), is_new):
                if is_written:
                    written.add(key)
                else:
                    removed[key] = time if time is None else max(time, removed.get(key) or time)
        # A deletion has the time of its row, so that it hides neither a newer row nor this one if it returns.
        keys_by_time: dict[int | None, list[dict[str, Any]]] = {}
        earliest = self._find_earliest_accepted_time()
        for key, time in removed.items():
            if key not in written:
                keys_by_time.setdefault(time and max(time, earliest), []).append(dict(zip(names, key)))
        for time, rows in keys_by_time.items():
            moment = np.datetime64(time, "us") if time is not None else self.event_time
            deleted = self._send(len(rows), self.delete, rows, moment)
            self.result.deleted += deleted.accepted - deleted.superseded

    def _find_earliest_accepted_time(self) -> int:
        """A tenth of `max_late` is left for the way to the server, and for the offset of the clocks."""
        if self.schema.max_late is None:
            return 0
        return time_ns() // 1_000 - round(parse_seconds(self.schema.max_late, "max_late") * 0.9e6)

    def _read_event_times(self, batch: pyarrow.RecordBatch) -> list[int | None]:
        if (column := self._split_event_time(batch.column_names)) is None:
            return [None] * len(batch)
        name, unit = column
        return read_times(name, read_column(_select(batch, [name])[0], name), unit, "event_time").tolist()


def is_stream(data: object) -> bool:
    """Whether `data` gives its rows piece by piece, unlike a table in memory."""
    is_table = library_of(data) is not None and hasattr(data, "columns")
    return _find_lake(data) is not None or (hasattr(data, "__arrow_c_stream__") and not is_table)


def read_batches(source: Any) -> Iterable[object]:
    """Returns the pieces of a lake's table or of an Arrow stream. A table in memory is one piece."""
    if not is_stream(source):
        return [source]
    require_package("pyarrow")
    import pyarrow as pa

    return _scan_lake(source) if _find_lake(source) else pa.RecordBatchReader.from_stream(source)


def _find_lake(source: object) -> str | None:
    return library_of(source, among=LAKES)


def _scan_lake(source: Any) -> pyarrow.RecordBatchReader:
    import pyarrow as pa

    if _find_lake(source) == "deltalake":
        return pa.RecordBatchReader.from_stream(source.scan())
    return (source.scan() if hasattr(source, "scan") else source).to_arrow_batch_reader()


def _format_position(table: Any) -> str:
    return f"{table.metadata().id}@{table.version()}"


def _read_changes(table: Any, version: int) -> Iterator[pyarrow.RecordBatch]:
    import pyarrow as pa
    from deltalake.exceptions import DeltaError

    try:
        feed = table.load_cdf(starting_version=version, ending_version=version)
        yield from pa.RecordBatchReader.from_stream(feed)
    except (DeltaError, pa.ArrowException) as error:
        raise Error(
            f"cannot read the changes of version {version} ({error}). If its files were cleaned up, or the"
            " table has column mapping, load the whole table without `after`"
        ) from error


def _select(batch: pyarrow.RecordBatch, columns: Sequence[str] | None) -> pyarrow.RecordBatch:
    for name in columns or []:
        if name not in batch.column_names:
            message = f"the source has no column {name!r}; it has {', '.join(batch.column_names)}"
            raise InvalidArgument(message, argument=name)
    return batch if columns is None else batch.select(list(columns))
