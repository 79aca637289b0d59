"""Loads the changes of a Delta table from its change data feed."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from time import time_ns
from typing import TYPE_CHECKING, Any, NamedTuple

import numpy as np

from .._data.durations import parse_seconds
from .._data.features import TIME_TYPES, datetime_to_micros, format_micros, read_times
from .._data.frames import require_package, without_views
from .._data.tables import read_column
from .._display import format_count
from .._writes.result import WriteResult
from ..errors import Error, InvalidArgument
from .loader import Loader, LoadResult, find_lake, format_position, select

if TYPE_CHECKING:
    import pyarrow

Key = tuple[Any, ...]


class RowChange(NamedTuple):
    """A row that a commit adds or removes. An update does both. Without a column of times, `time` is None."""

    key: Key
    time: int | None
    is_new: bool


@dataclass(kw_only=True)
class ChangeLoader(Loader):
    """Follows the change data feed of a Delta table.

    Attributes:
        delete: Deletes keys at an event time, without applying the `rule`.
        _current: For each key that this load has changed, the event time of its last row or deletion.
        _removed: For each such key, the latest event time of a row that the table no longer contains.
    """

    delete: Callable[[Any, int | None], WriteResult]
    _current: dict[Key, int] = field(default_factory=dict)
    _removed: dict[Key, int] = field(default_factory=dict)

    def load_changes(self, table: Any, after: str) -> LoadResult:
        require_package("pyarrow")
        loaded = _parse_position(table, after)
        self.columns = list(self.columns or (column.name for column in table.schema().fields))
        with self._reporting_errors():
            # A feed of several commits has no order.
            for version in range(loaded + 1, table.version() + 1):
                self._load_commit(_read_feed(table, version), version)
            if not self.schema.is_ordered_by_write:
                self._refuse_missed_changes(table, loaded)
        return self._finish(format_position(table))

    def _load_commit(self, feed: Iterable[pyarrow.RecordBatch], version: int) -> None:
        """Writes the new rows, and then deletes the keys that lost a row and got none."""
        written: dict[Key, int | None] = {}
        removed: dict[Key, None] = {}
        for batch in feed:
            changes = self._read_changes(batch)
            for key, time, is_new in changes:
                if not is_new:
                    removed[key] = None
                    self._note_removal(key, time)
                elif key not in written:
                    written[key] = time
                elif time is None or time == written[key]:
                    raise InvalidArgument(
                        f"version {version} of the table adds several rows with {self._describe(key)} and the"
                        " same event time, so Atoll cannot tell which row is the newest; remove the"
                        " duplicates, and load the whole table without `after`",
                        argument="source",
                    )
                else:
                    written[key] = max(time, written[key] or time)
            self._write_all([without_views(batch).filter(np.array([it.is_new for it in changes], np.bool_))])
        self._current |= {key: time for key, time in written.items() if time is not None}
        self._delete_all(key for key in removed if key not in written)

    def _delete_all(self, keys: Iterable[Key]) -> None:
        """A deletion has its row's time, so that it hides neither a newer row nor this one if it returns."""
        keys_by_time: dict[int | None, list[dict[str, Any]]] = {}
        earliest = self._find_earliest_accepted_time()
        common_time = self._find_common_time()
        for key in keys:
            time = common_time
            if key in self._removed:
                time = self._current[key] = max(self._removed[key], earliest)
            keys_by_time.setdefault(time, []).append(dict(zip(self.schema.keys, key)))
        for time, rows in keys_by_time.items():
            self._send(len(rows), partial(self.delete, rows, time), self._count_deletions)

    def _count_deletions(self, deleted: WriteResult) -> None:
        self.result._accepted_deletions += deleted.accepted
        self.result.deleted += deleted.accepted - deleted.superseded - deleted.erased

    def _note_removal(self, key: Key, time: int | None) -> None:
        if time is not None:
            self._removed[key] = max(time, self._removed.get(key, time))

    def _refuse_missed_changes(self, table: Any, loaded: int) -> None:
        """Atoll keeps a removed row, or its deletion, if the key's present row has an earlier event time."""
        if self.result.superseded and self._current:
            self._note_earlier_removals(table, loaded)
        missed = [key for key, time in self._current.items() if time < self._removed.get(key, time)]
        if missed:
            key = missed[0]
            raise InvalidArgument(
                f"the event time of {format_count(len(missed), 'key')} has moved backwards in the table, for"
                f" {self._describe(key)} from {format_micros(self._removed[key])} to"
                f" {format_micros(self._current[key])}, so Atoll ignores the change. Pass the table to"
                " client.replace, and go on from the `position` that it returns",
                argument="after",
            )

    def _note_earlier_removals(self, table: Any, loaded: int) -> None:
        """What superseded a row may be a removal in an earlier load. The feed tells, as far as it is kept."""
        with suppress(Error):
            for version in range(loaded, 0, -1):
                for batch in _read_feed(table, version):
                    for key, time, is_new in self._read_changes(batch):
                        if not is_new and key in self._current:
                            self._note_removal(key, time)

    def _read_changes(self, batch: pyarrow.RecordBatch) -> list[RowChange]:
        columns = [column.to_pylist() for column in select(batch, list(self.schema.keys)).columns]
        keys = zip(*columns) if columns else [()] * len(batch)
        are_new = (kind in ("insert", "update_postimage") for kind in batch["_change_type"].to_pylist())
        return list(map(RowChange, keys, self._read_event_times(batch), are_new, strict=True))

    def _read_event_times(self, batch: pyarrow.RecordBatch) -> list[int | None]:
        if (column := self._split_event_time(batch.column_names)) is None:
            return [None] * len(batch)
        name, unit = column
        times = read_column(select(batch, [name])[0], name)
        return read_times(name, times, unit, "event_time", self.zone).tolist()

    def _find_common_time(self) -> int | None:
        """Returns the one event time that the caller has given for all rows."""
        if not isinstance(self.event_time, TIME_TYPES):
            return None
        return datetime_to_micros("event_time", self.event_time, self.zone)

    def _find_earliest_accepted_time(self) -> int:
        """A tenth of `max_late` is left for the way to the server, and for the offset of the clocks."""
        if self.schema.max_late is None:
            return 0
        return time_ns() // 1_000 - round(parse_seconds(self.schema.max_late, "max_late") * 0.9e6)

    def _describe(self, key: Key) -> str:
        return ", ".join(f"{name}={value}" for name, value in zip(self.schema.keys, key)) or "no key"


def _parse_position(table: Any, after: str) -> int:
    """Returns the version that was loaded last, if the table can tell its changes since then."""
    if find_lake(table) != "deltalake":
        raise InvalidArgument("`after` needs a deltalake.DeltaTable", argument="after")
    table_id, _, loaded = str(after).rpartition("@")
    if table_id != table.metadata().id or not loaded.isdecimal() or int(loaded) > table.version():
        raise InvalidArgument(
            f"after is {after!r}, but the table is at {format_position(table)!r}; give the `position` of"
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
    return int(loaded)


def _read_feed(table: Any, version: int) -> Iterator[pyarrow.RecordBatch]:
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
