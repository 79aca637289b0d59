"""Loads Arrow streams, the tables of lakes, and the change feed of a Delta table."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field, replace
from datetime import date
from typing import TYPE_CHECKING, Any

import numpy as np

from ._features import read_times, split_time_unit
from ._frames import require_package, without_views
from ._tables import read_column
from ._write_result import RejectedRow, WriteResult, require_accepted_row
from .errors import DeadlineExceeded, InvalidArgument, RowsRejected

if TYPE_CHECKING:
    import pyarrow

MAX_REJECTED_ROWS = 1_000


@dataclass
class LoadResult:
    """What happened to the rows of a load.

    Attributes:
        accepted, superseded, expired: As in `WriteResult`.
        deleted: The number of keys that were deleted because a change feed removed their rows.
        rejected: The number of rows and deletions that Atoll rejected.
        rejected_rows: The first 1,000 of them. `row` counts from the start of the load.
        version: The version of the Delta table that was loaded. Pass it to the next load as
            `after_version`. None for other sources.
    """

    accepted: int = 0
    superseded: int = 0
    expired: int = 0
    deleted: int = 0
    rejected: int = 0
    rejected_rows: list[RejectedRow] = field(default_factory=list, repr=False)
    version: int | None = None


@dataclass
class Loader:
    """Sends batches one after the other, so that a later row of a key wins over an earlier one."""

    view: str
    keys: list[str]
    event_time: str | date | None
    write: Callable[[Any], WriteResult]
    delete: Callable[[Any, Any], WriteResult]
    result: LoadResult = field(default_factory=LoadResult)
    _sent_rows: int = 0

    def load(self, source: Any, columns: Sequence[str] | None, after_version: int | None) -> LoadResult:
        require_package("pyarrow")
        import pyarrow as pa

        package = type(source).__module__.partition(".")[0]
        if after_version is not None and package != "deltalake":
            raise InvalidArgument("after_version needs a deltalake.DeltaTable", argument="after_version")
        if package == "deltalake":
            self.result.version = source.version()
        if after_version is not None:
            self._load_changes(source, columns, after_version)
        elif package == "pyiceberg":
            scan = source.scan() if hasattr(source, "scan") else source
            self._write_all(scan.to_arrow_batch_reader(), columns)
        elif package == "deltalake" or hasattr(source, "__arrow_c_stream__"):
            stream = source.scan() if package == "deltalake" else source
            self._write_all(pa.RecordBatchReader.from_stream(stream), columns)
        else:
            raise InvalidArgument(
                f"source is a {type(source).__name__}; give a DeltaTable, an Iceberg table or an Arrow"
                " stream",
                argument="source",
            )
        if not self.result.accepted and not self.result.deleted:
            require_accepted_row(WriteResult(rejected_rows=self.result.rejected_rows), self.view)
        return self.result

    def _write_all(self, batches: Iterable[pyarrow.RecordBatch], columns: Sequence[str] | None) -> None:
        for batch in filter(len, batches):
            written = self._send(len(batch), self.write, _select(batch, columns))
            self.result.accepted += written.accepted
            self.result.superseded += written.superseded
            self.result.expired += written.expired

    def _load_changes(self, table: Any, columns: Sequence[str] | None, after_version: int) -> None:
        import pyarrow as pa

        if not 0 <= after_version <= table.version():
            raise InvalidArgument(
                f"after_version is {after_version}, but the table has the versions 0 to {table.version()}; if"
                " it was created again, load all of it",
                argument="after_version",
            )
        # deltalake does not refuse such a table, and makes up changes from the files that were replaced.
        if table.metadata().configuration.get("delta.enableChangeDataFeed", "").lower() != "true":
            raise InvalidArgument(
                "the table has no change data feed; set delta.enableChangeDataFeed, and load all of it once",
                argument="after_version",
            )
        names = list(columns or (column.name for column in table.schema().fields))
        # A feed of several commits has no order.
        for version in range(after_version + 1, table.version() + 1):
            feed = table.load_cdf(starting_version=version, ending_version=version)
            self._load_commit(pa.RecordBatchReader.from_stream(feed), names)

    def _load_commit(self, feed: Iterable[pyarrow.RecordBatch], columns: list[str]) -> None:
        """Writes the new rows, and then deletes the keys that lost a row and got none."""
        written: set[tuple[Any, ...]] = set()
        removed: dict[tuple[Any, ...], int | None] = {}
        for batch in feed:
            is_new = np.isin(batch["_change_type"].to_pylist(), ["insert", "update_postimage"])
            keys = list(zip(*(column.to_pylist() for column in _select(batch, self.keys).columns)))
            self._write_all([without_views(batch).filter(is_new)], columns)
            for key, time, is_written in zip(keys, self._read_event_times(batch), is_new):
                if is_written:
                    written.add(key)
                else:
                    removed[key] = time if time is None else max(time, removed.get(key) or time)
        # A deletion has the time of its row, so that it hides neither a newer row nor this one if it returns.
        keys_by_time: dict[int | None, list[dict[str, Any]]] = {}
        for key, time in removed.items():
            if key not in written:
                keys_by_time.setdefault(time, []).append(dict(zip(self.keys, key)))
        for time, rows in keys_by_time.items():
            moment = np.datetime64(time, "us") if time is not None else self.event_time
            self.result.deleted += self._send(len(rows), self.delete, rows, moment).accepted

    def _read_event_times(self, batch: pyarrow.RecordBatch) -> list[int | None]:
        if isinstance(self.event_time, str) or (
            self.event_time is None and "event_time" in batch.column_names
        ):
            name, unit = split_time_unit(self.event_time or "event_time", "event_time")
            return read_times(name, read_column(_select(batch, [name])[0], name), unit, "event_time").tolist()
        return [None] * len(batch)

    def _send(self, row_count: int, call: Callable[..., WriteResult], *arguments: object) -> WriteResult:
        try:
            result = call(*arguments)
        except RowsRejected as error:
            result = error.result
        if result.unknown:
            raise DeadlineExceeded(
                f"{len(result.unknown)} rows of view {self.view} were not confirmed by the deadline; use"
                " a longer"
                " timeout, and repeat the load",
                reason="DEADLINE",
            )
        space = MAX_REJECTED_ROWS - len(self.result.rejected_rows)
        self.result.rejected_rows += [
            replace(it, row=self._sent_rows + it.row) for it in result.rejected_rows[:space]
        ]
        self.result.rejected += len(result.rejected_rows)
        self._sent_rows += row_count
        return result


def _select(batch: pyarrow.RecordBatch, columns: Sequence[str] | None) -> pyarrow.RecordBatch:
    for name in columns or []:
        if name not in batch.column_names:
            message = f"the source has no column {name!r}; it has {', '.join(batch.column_names)}"
            raise InvalidArgument(message, argument=name)
    return batch if columns is None else batch.select(list(columns))
