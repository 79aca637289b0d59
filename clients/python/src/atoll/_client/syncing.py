"""The method of `Client` that fills views and streams from their batch sources."""

from __future__ import annotations

import logging
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass, field, replace
from datetime import date
from typing import Any

from .. import _messages as messages
from .._batch.calls import WAIT_SECONDS, finish_empty_period, list_batch_sources, serve_periods
from .._batch.connections import Connections
from .._batch.periods import (
    format_period,
    list_named_periods,
    parse_named_times,
    select_sources,
    to_datetimes,
)
from .._batch.reader import QueryRows, SourceReader
from .._batch.result import Progress, SyncedPeriod, SyncResult
from .._data.features import ViewSchema
from .._data.frames import require_package
from .._display import format_count
from .._loads.completion import PAUSE_SECONDS
from .._loads.loader import Loader, LoadResult
from .._loads.lookup_fields import join_batches
from .._loads.replacement import LEASE_SECONDS, begin_replacement
from .._loads.stream_load import Period
from .._writes.backfill import BackfillRun
from .._writes.requests import WriteOptions
from .._writes.result import WriteResult
from .._writes.rule import NAMED_ROWS, WriteRule
from ..errors import DeadlineExceeded, Error, InvalidArgument, Unavailable, require_type
from .loading import LoadingMethods


@dataclass
class _Sync:
    """The arguments of one call, and what it has done so far.

    Attributes:
        is_repeat: Whether the caller has named the periods, which then run even if they are finished.
    """

    connections: Connections
    is_repeat: bool
    allow_smaller: bool
    progress: bool
    timeout: float
    result: SyncResult = field(default_factory=SyncResult)


class SyncMethods(LoadingMethods):
    def sync(
        self,
        connections: Mapping[str, Any],
        *,
        names: str | Sequence[str] | None = None,
        period: Period | date | None = None,
        allow_smaller: bool = False,
        progress: bool = True,
        timeout: float = 60.0,
    ) -> SyncResult:
        """Runs the `batch` queries of the project's views and streams for every period that is due.

        Each period is added completely or not at all, so you can repeat a sync, kill it, or run two at once.
        When the call returns, training sets see the new periods, and lookups in this region return each
        key's newest row. If a query fails, its later periods wait, and the other queries still run.

        Args:
            connections: A connection for each name that the definitions use. It can be an ADBC connection, a
                DuckDB connection, or a URI such as "postgresql://USER@HOST/DATABASE", "duckdb:FILE" or
                "sqlite:FILE". A query that fails also ends the connection's open transaction.
            names: The views and streams to sync. Defaults to all that have a `batch`.
            period: Runs these periods instead, even if they are finished, and replaces their rows. Give a
                date or a time to name the period that contains it, or `(start, end)` for several periods.
            allow_smaller: Whether a named period may lose all its rows, a stream's period more than half of
                its events, and a view without periods more than half of its rows.
            progress: Whether to show the progress of a long sync. This needs the package extra `history`.
            timeout: The time limit of each call to the server, in seconds.

        Returns:
            A `SyncResult`, which also lists the periods without rows.

        Raises:
            InvalidArgument: A query lacks a column, or returns rows that lie outside their period or fail
                the `checks`. The message names the period, and the error's `result` lists the finished ones.
            Error: A query or a connection has failed.

        Examples:
            with adbc_driver_postgresql.dbapi.connect(uri) as connection:
                client.sync(connections={"warehouse": connection})
                # After you have corrected a day in the warehouse:
                client.sync({"warehouse": connection}, names="customer_stats", period="2026-03-14")
        """
        require_package("pyarrow", extra="history")
        require_type("allow_smaller", allow_smaller, bool, "give True or False")
        times = None if period is None else parse_named_times(period, self._core.zone)
        listed = self._run(list_batch_sources(self._core, timeout))
        if not listed.sources:
            message = f"no view or stream of project {self._core.project} has a `batch`; apply one first"
            raise InvalidArgument(message)
        sources = select_sources(listed.sources, names)
        if times is not None:
            sources = _with_named_periods(sources, times, listed.now_us)
        errors: list[Error] = []
        with ExitStack() as cleanup:
            sync = _Sync(
                Connections(connections, cleanup), times is not None, allow_smaller, progress, timeout
            )
            for source in sources:
                try:
                    self._sync_source(source, sync)
                except Error as error:
                    errors.append(error)
        if errors:
            errors[0]._reword("\n".join(error.message for error in errors))
            errors[0].result = sync.result
            raise errors[0]
        return sync.result

    def _sync_source(self, source: messages.BatchSource, sync: _Sync) -> None:
        with _name_errors(source.name):
            schema = self._read_schema(source.name, sync.timeout)
        if not source.every_us:
            with _name_errors(source.name):
                return self._sync_table(source, schema, sync)
        try:
            self._sync_periods(source, schema, sync)
        except DeadlineExceeded, Unavailable:
            # The server serves the finished periods by itself once it is back.
            raise
        except Error:
            self._wait_for_lookups(source, schema, sync)
            raise
        finally:
            _report_empty_periods(source.name, sync)
        self._wait_for_lookups(source, schema, sync)

    def _wait_for_lookups(self, source: messages.BatchSource, schema: ViewSchema, sync: _Sync) -> None:
        with _name_errors(source.name):
            if schema.takes_events:
                self.wait_for_builds(source.name, timeout=WAIT_SECONDS, progress=sync.progress)
            else:
                self._run(serve_periods(self._core, source.name, sync.timeout))

    def _new_reader(
        self, source: messages.BatchSource, schema: ViewSchema, sync: _Sync, progress: Progress
    ) -> SourceReader:
        run = sync.connections.open(source.connection)
        return SourceReader(source, schema, run, self._core.zone, progress.add)

    def _sync_table(self, source: messages.BatchSource, schema: ViewSchema, sync: _Sync) -> None:
        with closing(Progress(source.name, 1, is_wanted=sync.progress)) as progress:
            reader = self._new_reader(source, schema, sync, progress)

            def write(target: str) -> LoadResult:
                with reader.read(None) as rows:
                    options = WriteOptions(rows.event_time, is_bulk=True)
                    return self._write_query_rows(target, schema, rows, options, sync)

            target = self._begin_replacement_when_free(source.name)
            result = self._fill_replacement(
                source.name, target, write, WAIT_SECONDS, allow_smaller=sync.allow_smaller
            )
        sync.result.periods.append(SyncedPeriod(source.name, None, result.accepted))

    def _begin_replacement_when_free(self, view: str) -> str:
        """Another sync may be running, or may have been killed before its replacement has expired."""
        deadline = time.monotonic() + WAIT_SECONDS
        while True:
            try:
                return self._run(begin_replacement(self._core, view, LEASE_SECONDS))
            except Error as error:
                if error.reason != "BEING_REPLACED" or time.monotonic() >= deadline:
                    raise
            time.sleep(PAUSE_SECONDS)

    def _sync_periods(self, source: messages.BatchSource, schema: ViewSchema, sync: _Sync) -> None:
        if not source.due:
            return
        with closing(Progress(source.name, len(source.due), is_wanted=sync.progress)) as progress:
            with _name_errors(source.name):
                reader = self._new_reader(source, schema, sync, progress)
            for period in source.due:
                limits = to_datetimes(period)
                with _name_errors(f"the period {format_period(limits)} of {source.name}"):
                    row_count = self._sync_period(schema, reader, period, sync)
                if row_count is not None:
                    sync.result.periods.append(SyncedPeriod(source.name, limits, row_count))
                progress.add(0, periods=1)
        if source.has_more_due:
            listed = self._run(list_batch_sources(self._core, sync.timeout))
            self._sync_periods(select_sources(listed.sources, source.name)[0], schema, sync)

    def _sync_period(
        self, schema: ViewSchema, reader: SourceReader, period: messages.EventPeriod, sync: _Sync
    ) -> int | None:
        """Returns the number of rows, or None if another sync has finished the period first."""
        name, timeout = schema.name, sync.timeout
        with reader.read(period) as rows:
            if rows.is_empty and not (sync.is_repeat and sync.allow_smaller):
                self._run(finish_empty_period(self._core, name, period, timeout))
                return 0
            if schema.takes_events:
                return self._load_events(
                    schema,
                    join_batches(rows.batches) if schema.lookups else rows.batches,
                    None,
                    event_time=rows.event_time,
                    period=to_datetimes(period),
                    allow_smaller=sync.allow_smaller,
                    is_synced=True,
                    timeout=timeout,
                ).accepted
            run = BackfillRun(period=period, is_repeat=sync.is_repeat)
            self._run(run.begin(self._core, name, timeout))
            options = WriteOptions(rows.event_time, is_bulk=True, backfill=run)
            row_count = self._write_query_rows(name, schema, rows, options, sync).accepted
        return row_count if self._run(run.complete(self._core, name, timeout)) else None

    def _write_query_rows(
        self, target: str, schema: ViewSchema, rows: QueryRows, options: WriteOptions, sync: _Sync
    ) -> LoadResult:
        def write(batch: Any) -> WriteResult:
            result = self._run(self._writes.write_part(target, batch, options, sync.timeout))
            # The number of a row does not help to find it in the warehouse.
            for index, row in enumerate(result.rejected_rows[:NAMED_ROWS] if schema.keys else []):
                key = ", ".join(f"{name}={batch[name][row.row]}" for name in schema.keys)
                result.rejected_rows[index] = replace(row, message=f"{row.message} ({key})")
            return result

        rule = WriteRule(target, is_backfill=options.backfill is not None, can_skip=False)
        return Loader(schema, write, rule, self._core.zone, rows.event_time).load_batches(rows.batches)


def _with_named_periods(
    sources: list[messages.BatchSource], times: tuple[int, int], now_us: int
) -> list[messages.BatchSource]:
    """Makes the named periods the due ones, and leaves out the sources that have none of them."""
    for source in sources:
        del source.due[:]
        source.due.extend(list_named_periods(source, times, now_us))
        source.has_more_due = False
    if not any(source.due for source in sources):
        raise InvalidArgument(
            "no batch source has such a period that is ready; a source needs `every`, and a period is ready"
            " at its end plus `ready_after`, if it does not lie before `start`",
            argument="period",
        )
    return [source for source in sources if source.due]


@contextmanager
def _name_errors(subject: str) -> Iterator[None]:
    try:
        yield
    except Error as error:
        error._reword(f"cannot sync {subject}: {error.message}")
        raise


def _report_empty_periods(name: str, sync: _Sync) -> None:
    empty = [synced.period for synced in sync.result.empty if synced.name == name and synced.period]
    if not empty or (sync.is_repeat and sync.allow_smaller):
        return
    advice = "If rows arrive late, run that period again with --period or `period`"
    if sync.is_repeat:
        advice = (
            "Any earlier rows of such a period remain, unless you pass --allow-smaller or `allow_smaller`"
        )
    elif len(empty) > 1 and not any(synced.rows for synced in sync.result.periods if synced.name == name):
        advice = (
            "Check that the query compares $start and $end with times, and then run these periods again with"
            " --period or `period`"
        )
    logging.getLogger("atoll").warning(
        "The query of %s returned no rows for %s, most recently for %s. %s",
        name,
        format_count(len(empty), "period"),
        format_period(empty[-1]),
        advice,
    )
