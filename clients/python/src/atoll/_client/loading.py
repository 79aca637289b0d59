"""The methods of `Client` for batch jobs, which load, replace, restore and export whole tables."""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence
from datetime import date, datetime, timedelta
from typing import Any

from .._admin.builds import BuildStatus, list_builds, wait_for_builds
from .._admin.command import format_time
from .._batch.calls import serve_periods
from .._data.durations import parse_seconds
from .._history.status import read_history_status
from .._history.tables import select_regions
from .._loads.change_load import ChangeLoader
from .._loads.loader import Loader, LoadResult, is_stream, read_batches
from .._loads.lookup_fields import join_batches
from .._loads.replacement import (
    LEASE_SECONDS,
    begin_replacement,
    cancel_replacement,
    complete_replacement,
    keep_alive,
    renew_replacement,
    require_unexpired_row,
    undo_change,
)
from .._loads.stream_load import Period
from .._training.restatements import count_restated_rows
from .._writes.backfill import BackfillRun
from .._writes.requests import Ack, Nulls, WriteOptions
from .._writes.result import WriteResult
from .._writes.rule import OnRejected, WriteRule
from ..errors import Error, InvalidArgument, require_type
from .event_loading import EventLoadingMethods


class LoadingMethods(EventLoadingMethods):
    def load(
        self,
        view: str,
        source: Any,
        *,
        event_time: str | date | None = None,
        columns: Sequence[str] | None = None,
        after: str | None = None,
        period: Period | None = None,
        known_after: str | timedelta | None = None,
        known_time: str | None = None,
        allow_smaller: bool = False,
        ack: Ack = "region",
        nulls: Nulls = "value",
        on_rejected: OnRejected = "fail",
        value_region: str | None = None,
        timeout: float = 60.0,
    ) -> LoadResult:
        """Loads a table of any size into a feature view, or replaces a period of a stream with its events.

        A load runs at a lower priority than lookups, and you can safely repeat it.

        A load into a feature view is not atomic, so a failure can leave some rows written, which the error
        reports. To switch all rows at once, use `Client.replace`.

        A load into a stream is atomic, and hides all other events of its period. The table needs a column for
        every field that writers send, and one rejected event fails the load even with `on_rejected="skip"`.
        Training sets include the events when the call returns. To wait until lookups include them too, call
        `Client.wait_for_builds`.

        A lookup field without a column gets the value that was known at each event's time. This needs the
        package extra `history`, and the past rows of the looked-up view.

        A view with inline `events` is loaded like a stream, and takes the same arguments. If the view has a
        `since`, the default period ends at that time.

        Args:
            view, event_time, ack, nulls, on_rejected, value_region, timeout: See `Client.write`.
            source: A DataFrame, a `deltalake.DeltaTable`, a pyiceberg table or scan, or any Arrow stream,
                such as the result of a DuckDB query. For a feature view, a Delta or Iceberg table must not
                contain two rows with the same key and event time, because it has no row order to decide which
                of them wins.
            columns: The columns to load, including the join keys and the times. Defaults to all columns.
            after: For an incremental load, the `position` that the previous load of this Delta table
                returned. The client then loads only the later changes, from the table's change data feed. A
                key that was removed from the table is deleted in Atoll too, unless Atoll stores a newer
                value. Incremental loads require a table with at most one row for each key, and fail if a
                key's event time has moved backwards.
            period: For a stream, the event times to replace, as `(start, end)`. The end is not included. Pass
                datetimes, or dates, which mean midnight UTC, or either as ISO 8601 strings.
                By default, the load covers its first through its last event, and may hide only an earlier
                load of the same period.
            known_after: For a stream, how long after its own time each event counts in training sets, such as
                "5s" if live events usually take that long to arrive. Required if the event times are dates,
                or are all at midnight, unless you give `known_time`.
            known_time: For a stream, the column that says when each event became known, for facts that arrive
                late, such as returns. For a column of integers, append the unit, as in "arrived_at:ms".
            allow_smaller: For a stream, whether to accept a load that has no events, or fewer than half as
                many as it hides, either in all or for one of the stream's views.

        Returns:
            A `LoadResult` with the row counts, and with the `position` of a Delta table.

        Raises:
            InvalidArgument: You named a stream's view instead of the stream. For a stream, a field has no
                column, an event is outside the period, the period is in the future, or the load is too small.
            RowsRejected: Atoll rejected rows. A view has received the other rows, and a stream is unchanged.
            IncompleteHistory: The history of a looked-up view begins after some events.
            Error: Any error that `Client.write` raises.

        Warns:
            HistoryWarning: A load without `known_time` has discarded the arrival times of live events.

        Examples:
            loaded = client.load("item_sales", DeltaTable(url), event_time="ts")
            # Later, load only what has changed.
            client.load("item_sales", DeltaTable(url), event_time="ts", after=loaded.position)

            client.load("activity", november, event_time="ts", period=("2026-11-01", "2026-12-01"))
        """
        options = WriteOptions(event_time, ack, nulls, value_region=value_region, is_bulk=True)

        def write(rows: Any) -> WriteResult:
            return self._run(self._writes.write_part(view, rows, options, timeout))

        def delete(keys: Any, event_time_us: int | None) -> WriteResult:
            return self._run(self._writes.delete_part(view, keys, event_time_us, ack, timeout))

        rule, zone = WriteRule(view, on_rejected), self._core.zone
        schema = self._read_schema(view, timeout)
        schema.refuse_view_of_stream()
        if schema.takes_events:
            _refuse_arguments(
                f"{schema.kind} {view}",
                after=after is not None,
                ack=ack != "region",
                nulls=nulls != "value",
                value_region=value_region is not None,
            )
            if not isinstance(event_time, str | None):
                raise InvalidArgument(
                    "event_time must name the column with each event's time", argument="event_time"
                )
            pieces = read_batches(source)
            return self._load_events(
                schema,
                join_batches(pieces) if schema.lookups and is_stream(source) else pieces,
                columns,
                event_time=event_time or "event_time",
                period=period,
                known_after=known_after,
                known_time=known_time,
                allow_smaller=allow_smaller,
                timeout=timeout,
            )
        _refuse_arguments(
            f"view {view}",
            period=period is not None,
            known_after=known_after is not None,
            known_time=known_time is not None,
            allow_smaller=allow_smaller,
        )
        if after is None:
            return Loader(schema, write, rule, zone, event_time, columns).load(source)
        return ChangeLoader(schema, write, rule, zone, event_time, columns, delete=delete).load_changes(
            source, after
        )

    def builds(self, name: str | None = None, *, timeout: float = 30.0) -> list[BuildStatus]:
        """Reports which aggregate views are being built, and from when their totals are complete.

        A build computes a view from its archived events. Atoll starts a build by itself after you add or
        correct a feature, or load events.

        Args:
            name: The name of a stream, or of an aggregate view. Defaults to all views of the project.
            timeout: The time limit in seconds.

        Returns:
            A `BuildStatus` for each view, including the views that are up to date.
        """
        return self._run(list_builds(self._core, name, timeout))

    def wait_for_builds(
        self, name: str | None = None, *, timeout: float = 3600.0, progress: bool = True
    ) -> None:
        """Waits until lookups reflect the current definitions and all loads of events.

        This includes the changes that other clients have made before the call, in any region.

        Args:
            name: See `Client.builds`.
            timeout: How long to wait, in seconds. The builds continue if you stop waiting.
            progress: Whether to show the progress of a long wait. This needs the package extra `history`.

        Raises:
            DeadlineExceeded: A build did not finish within `timeout`.
            Error: A build has kept failing for a minute. The message gives the reason.

        Examples:
            client.load("activity", november, event_time="ts", period=("2026-11-01", "2026-12-01"))
            client.wait_for_builds("activity")
        """
        self._run(wait_for_builds(self._core, name, timeout, progress=progress))

    def replace(
        self,
        view: str,
        data: Any,
        *,
        event_time: str | date | None = None,
        allow_smaller: bool = False,
        wait: str | float | timedelta = "1h",
        timeout: float = 60.0,
    ) -> WriteResult | LoadResult:
        """Atomically replaces all rows of a view. If the replacement fails, the view keeps its old rows.

        While you replace a view's rows, lookups keep returning the old rows until all regions have received
        the new rows. During that time, Atoll refuses other writes to the view. For one day afterwards,
        `Client.undo` can bring the old rows back.

        Args:
            view, event_time, timeout: See `Client.write`.
            data: The new rows, in any form that `Client.write` or `Client.load` accepts. The data needs a
                column for every feature that is not deprecated.
            allow_smaller: By default, Atoll refuses data that is empty or contains less than half as many
                rows as the view. Pass True if you intend to shrink the view that much.
            wait: How long to wait for all regions to receive the new rows, such as "1h" or a number of
                seconds.

        Returns:
            A `LoadResult` if `data` is a Delta table, an Iceberg table or a stream, and otherwise a
            `WriteResult`. A lookup with the result's `consistency_token` never returns the old rows.

        Raises:
            RowsRejected: Atoll rejected at least one row.
            InvalidArgument: The new data lacks a column, fails the `checks` of a feature, contains only
                expired rows, or would shrink the view too much (see `allow_smaller`).
            DeadlineExceeded: A region did not receive the rows in time.
            Error: The view cannot be replaced, for example because a Kafka source feeds it or another
                replacement is running.
        """

        def write(target: str) -> WriteResult | LoadResult:
            if is_stream(data):
                return self.load(target, data, event_time=event_time, timeout=timeout)
            return self._run(self._writes.write(target, data, WriteOptions(event_time), "fail", timeout))

        wait_seconds = parse_seconds(wait, "wait")
        target = self._run(begin_replacement(self._core, view, LEASE_SECONDS))
        return self._fill_replacement(view, target, write, wait_seconds, allow_smaller=allow_smaller)

    def _fill_replacement(
        self,
        view: str,
        target: str,
        write: Callable[[str], WriteResult | LoadResult],
        wait_seconds: float,
        *,
        allow_smaller: bool,
    ) -> WriteResult | LoadResult:
        """Writes the rows of a replacement that has begun, and completes or cancels it."""
        try:
            with keep_alive(lambda: self._run(renew_replacement(self._core, target))):
                result = write(target)
                require_unexpired_row(result, view)
                complete = complete_replacement(
                    self._core,
                    target,
                    wait_seconds,
                    allow_smaller=allow_smaller,
                    token=result.consistency_token,
                )
                result.consistency_token = self._run(complete)
        except BaseException:
            self._run(cancel_replacement(self._core, target))
            raise
        return result

    def undo(
        self, view: str, *, backfill: int | None = None, break_readers: bool = False, timeout: float = 30.0
    ) -> None:
        """Takes back a view's last replacement, backfill or correction, or the last load into a stream.

        When you undo a `Client.replace`, you also lose everything that was written to the view since that
        call. Undoing a correction or a load loses no written events, but lookups may need a build to follow;
        see `Client.wait_for_builds`. If you undo a period that `Client.sync` has added to a feature view,
        that period is due again.

        Args:
            view: The name of a feature view to undo its last replacement or backfill, of a stream's view to
                undo its last correction, or of a stream to undo its last load. For a view with inline
                `events`, Atoll undoes the last load or the last correction, whichever came later.
            backfill: The id of a backfill to take back instead. You find it in the result of
                `Client.backfill`, and with `atoll registry show`.
            break_readers: Whether to allow undoing the correction of a feature that a service reads.
            timeout: The time limit in seconds.

        Raises:
            InvalidArgument: There is nothing to undo. Without `backfill` you can undo only once, and a
                replacement or a load only within a day.
        """
        if self._run(undo_change(self._core, view, timeout, backfill=backfill, break_readers=break_readers)):
            self._run(serve_periods(self._core, view, timeout))

    def restore(
        self,
        view: str,
        *,
        as_of: datetime | None = None,
        backup: str | os.PathLike[str] | None = None,
        allow_smaller: bool = False,
        timeout: float | None = None,
    ) -> dict[str, Any]:
        """Restores a view's rows from an earlier time or from a backup.

        The restored rows replace all current rows, but erased keys stay erased. This method runs the command
        `atoll view restore`, so the `atoll` program must be installed (see `atoll.local`).

        Args:
            view: The name of the view to restore.
            as_of: The time to go back to, as a datetime. Atoll reads the rows from the view's history. Pass
                either `as_of` or `backup`.
            backup: The folder or URL of the backup to read the rows from.
            allow_smaller: Whether to proceed if the view would become empty or lose more than half of its
                rows.
            timeout: The time limit in seconds. By default, there is no limit.

        Returns:
            The JSON output of `atoll view restore`, as a dict.

        Raises:
            Error: The rows cannot be restored, and the view is unchanged. The message gives the reason.
        """
        if (as_of is None) == (backup is None):
            raise InvalidArgument("give either as_of or backup", argument="as_of")
        zone = self._core.zone
        options = [f"--from={backup}" if as_of is None else f"--as-of={format_time('as_of', as_of, zone)}"]
        if allow_smaller:
            options.append("--allow-smaller")
        return self._run_command(["view", "restore"], [*options, "--", view], timeout)

    def export(
        self,
        view: str,
        to: str | os.PathLike[str],
        *,
        since: datetime | None = None,
        timeout: float | None = None,
    ) -> dict[str, Any]:
        """Exports a view's current rows to Parquet files.

        This method runs the command `atoll export`, so the `atoll` program must be installed (see
        `atoll.local`).

        Args:
            view: The name of the view to export.
            to: The destination: a local folder, or a URL such as `s3://bucket/folder`.
            since: Export only rows whose event time is at or after this datetime.
            timeout: The time limit in seconds. By default, there is no limit.

        Returns:
            The JSON output of `atoll export`, as a dict.

        Raises:
            Error: The export failed. The message gives the reason.
        """
        options = [f"--view={view}", f"--to={to}"]
        if since is not None:
            options.append(f"--since={format_time('since', since, self._core.zone)}")
        return self._run_command(["export"], options, timeout)

    def backfill(
        self,
        view: str,
        data: Any,
        *,
        event_time: str | date = "event_time",
        known_after: str | timedelta | None = None,
        known_time: str | None = None,
        deleted: str | None = None,
        replace: bool = False,
        nulls: Nulls = "value",
        on_rejected: OnRejected = "fail",
        value_region: str | None = None,
        timeout: float = 60.0,
    ) -> WriteResult | LoadResult:
        """Adds past rows to a view's history, so that training sets can use them.

        Lookups never return backfilled rows. To serve the current values too, write them with `Client.write`.
        `Client.sync` does both for a view with a `batch`.

        A backfill is atomic, so one that fails adds no rows. `Client.undo` takes a whole backfill back.

        Every backfilled row needs a known time, which is the earliest moment at which a model server could
        have looked the row up. A training example sees only rows that were known at its timestamp, which
        prevents label leakage. Set the known time with either `known_after` or `known_time`.

        Args:
            view, event_time, nulls, on_rejected, value_region, timeout: See `Client.write`.
            data: The past rows, in any form that `Client.write` or `Client.load` accepts.
            known_after: How long after its event time each row would have become available to lookups, such
                as "26h" for a nightly job, or "0s" for no delay.
            known_time: The name of the column that says when each row would have become available to lookups.
                For a column of integers, append the unit, as in "loaded_at:ms".
            deleted: The name of a boolean column that marks deletions. A row with True records that its key
                was deleted at that time, and its feature values are ignored. If the backfill contains both a
                deletion and an ordinary row with the same key and times, the ordinary row wins.
            replace: Whether to discard previously backfilled rows that have the same key and event time as a
                new row. Use this if an earlier backfill used the wrong `known_after` or `known_time`.

        Returns:
            A `LoadResult` if `data` is a Delta table, an Iceberg table or a stream, and otherwise a
            `WriteResult`. Its `backfill` is the id for `Client.undo`. Rows of erased keys are counted as
            `erased`.

        Raises:
            Error: Any error that `Client.write` raises.

        Examples:
            >>> from datetime import datetime, timedelta, timezone
            >>> day = datetime.now(timezone.utc) - timedelta(days=7)
            >>> past = {"customer_id": [12583, 13047], "orders": [4, 9]}
            >>> client.backfill("customer_profile", past, event_time=day, known_after="26h").accepted
            2

        Notes:
            To overwrite backfilled values, repeat the backfill with the same event times and the same
            `known_after` or `known_time`.

            If you backfill a row again and declare that it became known later, Atoll treats the new row as a
            correction and keeps both versions. Training examples from before the correction get the old
            values, and later examples get the new values. The result's `restated` attribute counts the old
            rows that were kept.
        """
        if (known_after is None) == (known_time is None):
            raise InvalidArgument(
                "a backfill must say when its rows became known; give either known_after (a delay, such as"
                ' "26h" for a nightly job) or known_time (a column), but not both',
                argument="known_after",
            )
        if known_after is not None:
            require_type("known_after", known_after, (str, timedelta), 'name its unit, such as "26h"')
        micros = None if known_after is None else round(parse_seconds(known_after, "known_after") * 1e6)
        if deleted is not None:
            require_type("deleted", deleted, str, "give the name of a boolean column")
        require_type("replace", replace, bool, "give True or False")
        run = BackfillRun(micros, deleted, replace)
        options = WriteOptions(
            event_time, nulls=nulls, value_region=value_region, backfill=run, known_time=known_time
        )
        if is_stream(data):
            loader = Loader(
                self._read_schema(view, timeout),
                lambda rows: self._run(self._writes.write_part(view, rows, options, timeout)),
                WriteRule(view, on_rejected, is_backfill=True),
                self._core.zone,
                event_time,
                known_time=known_time,
                deleted=deleted,
            )
            result = loader.load(data)
        else:
            result = self._run(self._writes.write(view, data, options, on_rejected, timeout))
        self._run(run.complete(self._core, view, timeout))
        result.backfill = run.id
        if result.accepted and not replace:
            result.restated = self._count_restated_rows(view, run, timeout)
        return result

    def _count_restated_rows(self, view: str, run: BackfillRun, timeout: float) -> int | None:
        """Returns None if the history cannot be read, since a backfill needs only the right to write."""
        if run.id is None:
            return None
        try:
            [described] = self._describe_view(view, timeout).views
            status = self._run(read_history_status(self._core, timeout))
            with self._access_history(None, None, timeout) as access:
                regions = select_regions(status, described, access, allow_gaps=True)
                tables = access.open_tables(regions, described.path)
                return count_restated_rows(described, tables, run.id, run.event_times)
        except Error:
            return None


def _refuse_arguments(target: str, **is_given: bool) -> None:
    for name in filter(is_given.get, is_given):
        raise InvalidArgument(f"`{name}` does not apply to a load into {target}; leave it out", argument=name)
