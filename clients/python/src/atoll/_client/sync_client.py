"""The synchronous client."""

from __future__ import annotations

import logging
import os
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import closing
from datetime import date, datetime, timedelta
from functools import partial
from html import escape
from typing import TYPE_CHECKING, Any
from zoneinfo import ZoneInfo

import grpc
from google.protobuf.message import Message

from .. import _messages as messages
from .._admin.builds import BuildStatus
from .._admin.command import format_key, format_time, run_command
from .._admin.erasure import ErasureReceipt, ErasureStatus
from .._admin.registry import ApplyResult, ClusterStatus, Definitions, Paths, Plan
from .._admin.view_stats import ViewStats
from .._data.durations import parse_seconds
from .._data.features import ViewSchema, datetime_to_micros
from .._data.zones import resolve_zone
from .._history.access import Access, HistoryAccess, StorageOptions
from .._history.tables import list_paths, select_regions, select_store, warn
from .._loads.change_load import ChangeLoader
from .._loads.loader import Loader, LoadResult, is_stream, read_batches
from .._loads.replacement import LEASE_SECONDS, keep_alive, require_unexpired_row
from .._loads.stream_load import Period, StreamLoad
from .._lookups.request import Matrix, OnStale, OnUnavailable, new_lookup_request
from .._lookups.result import LookupResult
from .._monitoring import models
from .._monitoring.logged_features import read_logged_features
from .._monitoring.lookup_log import MARGIN_MICROS, LookupLog
from .._monitoring.models import RegisteredModel
from .._monitoring.skew import SkewCheck
from .._monitoring.skew_report import SkewReport
from .._queries.training_sql import Known
from .._rpc.calls import Call, Caller, Method, Operation, Result
from .._rpc.connection import FORK_BARRIER, Channels, ConnectionConfig, read_failure
from .._rpc.token import TokenSource
from .._training.job import Flush, TrainingJob
from .._training.manifest import Manifest
from .._training.restatements import count_restated_rows
from .._training.training_set import TrainingSet
from .._writes.result import WriteResult
from .._writes.rule import OnRejected, WriteRule
from .._writes.stream import WriteStream
from .._writes.writer import Writer, WriterSet
from ..errors import Error, InvalidArgument, require_type
from .core import Ack, BackfillRun, Core, Nulls, WriteOptions

if TYPE_CHECKING:
    import pyarrow
    from deltalake import DeltaTable


class Client:
    """Looks up features, writes them, and builds training sets for one project.

    Create one client and reuse it. Several threads can share a client, and the client keeps working in
    processes that you fork later. Call `close` when you are done, or use a `with` block.

    A method that fails raises a subclass of `atoll.Error`. Every `timeout` is in seconds and includes
    retries. If the server is still starting, a new client waits for it until the call times out.

    Args:
        address: The `HOST:PORT` of a gateway, which is an Atoll node that answers clients. Use
            `https://HOST:PORT` for TLS. For failover, list several gateways with the nearest first, as
            "eu:6570,us:6570" or as a list. If a gateway fails, the client switches to the next, and tries the
            failed gateway again after 30 seconds. Defaults to the environment variable `ATOLL_GATEWAY`, or
            else 127.0.0.1:6570.
        project: The name of the project that contains your views and services.
        time_zone: The zone of all times that you pass without one, such as "UTC" or "America/New_York". If
            you declare no zone, the client refuses such times. It always refuses a time that the zone's
            clocks skip or repeat. Dates mean midnight UTC in every zone. Defaults to the environment
            variable `ATOLL_TIME_ZONE`.
        token: The access token for a secure cluster, issued by Atoll or by your identity provider. For tokens
            that expire, pass a function that returns the current token. A busy client calls the function
            about once a second, so the function should cache its result. Defaults to the environment variable
            `ATOLL_TOKEN`.
        token_file: A file to read the access token from, instead of `token`. Use a file when another program
            renews the token, as Kubernetes does for service accounts. Defaults to the environment variable
            `ATOLL_TOKEN_FILE`.
        ca_file: The path of the cluster's CA certificate (`authority.pem`), for TLS. Defaults to the
            environment variable `ATOLL_CA_FILE`, or else the certificate authorities that gRPC trusts.
        client_certificate_file: The path of a PEM file with a client certificate and its chain, for gateways
            that require mutual TLS. The client reads the file once. Defaults to the environment variable
            `ATOLL_CLIENT_CERTIFICATE_FILE`.
        client_key_file: The path of a PEM file with the client certificate's unencrypted private key.
            Defaults to the environment variable `ATOLL_CLIENT_KEY_FILE`.

    Examples:
        with atoll.Client("localhost:6570", project="shop") as client:
            result = client.lookup(features=["customer_activity:*"], shared={"customer_id": 17850})
    """

    def __init__(
        self,
        address: str | list[str] | None = None,
        *,
        project: str,
        time_zone: str | None = None,
        token: str | Callable[[], str] | None = None,
        token_file: str | os.PathLike[str] | None = None,
        ca_file: str | os.PathLike[str] | None = None,
        client_certificate_file: str | os.PathLike[str] | None = None,
        client_key_file: str | os.PathLike[str] | None = None,
    ) -> None:
        config = ConnectionConfig.new(
            address, token, token_file, ca_file, client_certificate_file, client_key_file
        )
        self._connect(config, project, resolve_zone(time_zone))

    def _connect(self, config: ConnectionConfig, project: str, zone: ZoneInfo | None) -> None:
        self._channels = Channels(config, grpc)
        self._config = config
        self._core = Core(project, Caller(config.addresses), zone)
        self._writers = WriterSet()
        self._is_closed = False

    def lookup(
        self,
        service: str | None = None,
        *,
        features: Sequence[str] | None = None,
        shared: Mapping[str, object] | None = None,
        rows: Any = None,
        max_staleness: str | float | timedelta | None = None,
        on_stale: OnStale = "fail",
        on_unavailable: OnUnavailable = "fail",
        consistency_token: bytes | None = None,
        timeout: float = 1.0,
        defaults: bool = True,
        event_times: bool = False,
        matrix: Matrix | None = None,
        request_id: str | None = None,
    ) -> LookupResult:
        """Reads the current feature values from the online store.

        One lookup can fetch everything that a model needs for a request. To rank items for a customer, for
        example, pass the customer's key in `shared` and the items' keys in `rows`. The result contains one
        row for each item, and repeats the customer's features in every row.

        Args:
            service: The name of the feature service that lists the model's features. A service keeps its
                columns in a fixed order. Pass either `service` or `features`.
            features: The features to read, each as "view:feature" or "view@version:feature". "view:*" selects
                all features of a view.
            shared: The join keys and request features that are the same for all rows, such as
                `{"customer_id": 17850}`. A key that is None matches no stored row. Pass a vector as a list or
                a numpy array.
            rows: The join keys and request features that differ between rows, for up to 10,000 rows. Pass a
                dict of equally long lists or arrays, or a DataFrame. Other columns are ignored. Pass vectors
                as an array of shape (rows, elements), or as a column of lists.
            max_staleness: The largest replication lag that you accept, such as "5s", "200ms" or a number of
                seconds. With "5s", the result includes every write that was acknowledged more than 5 seconds
                ago. To limit the age of the values themselves, set the view's `ttl` instead.
            on_stale: What happens if Atoll cannot meet `max_staleness` or `consistency_token`. "fail" raises
                `Stale`. "serve" returns the available values, and sets `stale` in the result.
            on_unavailable: What happens if no replica can provide a value in time, or if a feature is still
                being built. "fail" raises `Unavailable`. "serve" returns the other values, and gives the
                missing ones the status `UNAVAILABLE`. In a matrix, they are NaN like any missing value.
            consistency_token: The `consistency_token` from an earlier write or lookup. This lookup then sees
                everything that the earlier call wrote or saw (read-your-writes consistency).
            timeout: The time limit in seconds.
            defaults: Whether to return a feature's default if its value was never written or has expired. A
                written null stays null, unless the feature sets `default_for_null`.
            event_times: Whether to also fetch each value's event time, for `LookupResult.event_times`.
            matrix: Set this to "float64" or "float32" to let the server build the model's input matrix. This
                is the fastest way to feed a model, because `to_numpy` then only copies the matrix. All
                features must be numeric. `LookupResult.to_numpy` explains when rounding to float32 is safe.
            request_id: Your name for this lookup, of at most 128 bytes. If the service logs the lookup,
                `Client.logged_features` returns its values under this name, so that you can join labels.

        Returns:
            A `LookupResult` with the rows in the order of `rows`. Without `rows`, the result contains one
            row.

        Raises:
            NotFound: The project, service, view or feature does not exist.
            InvalidArgument: A join key is missing or has the wrong type, or the lists in `rows` differ in
                length.
            Stale: Atoll cannot meet `max_staleness` or `consistency_token`.
            DeadlineExceeded: No answer arrived within `timeout`.
            Overloaded: The gateway is too busy.
            Unavailable: No gateway can answer, or a value is unavailable (see `on_unavailable`).

        Examples:
            >>> written = client.write("item_sales", {"stock_code": "85123A", "units_30d": 120})
            >>> result = client.lookup(
            ...     features=["customer_activity:orders_30d", "item_sales:units_30d"],
            ...     shared={"customer_id": 17850},
            ...     rows={"stock_code": ["85123A", "84406B"]},
            ...     consistency_token=written.consistency_token,
            ... )
            >>> result.to_dict()
            {'customer_activity:orders_30d': [0, 0], 'item_sales:units_30d': [120, 0]}
        """
        request = new_lookup_request(
            self._core.project,
            service,
            features=features,
            shared=shared,
            rows=rows,
            max_staleness=max_staleness,
            on_stale=on_stale,
            on_unavailable=on_unavailable,
            consistency_token=consistency_token,
            defaults=defaults,
            event_times=event_times,
            matrix=matrix,
            request_id=request_id,
            zone=self._core.zone,
        )
        return self._run(self._core.lookup(request, timeout))

    def write(
        self,
        view: str,
        data: Any,
        *,
        event_time: str | date | None = None,
        ack: Ack = "region",
        nulls: Nulls = "value",
        on_rejected: OnRejected = "fail",
        consistency_token: bytes | None = None,
        value_region: str | None = None,
        timeout: float = 10.0,
    ) -> WriteResult:
        """Writes rows to a feature view, or events to a stream.

        For a feature view, the data needs a column for each join key and for each feature that you want to
        set. Features that you leave out keep their current values.

        For a stream, each row is an event that consists of an event time and any of the stream's fields. The
        call returns when all views of the stream have counted the events. A view with inline `events` accepts
        events too, which must include its join keys.

        An event that you write twice normally counts twice. However, if a call fails and you repeat it with
        the same data, the client resumes where the failed call stopped, so each event counts once.

        Args:
            view: The name of a stream, or of a view as "view" or "view@version".
            data: A pandas or polars DataFrame, an Arrow table, a dict of columns, a list of dicts, or a dict
                for a single row. The client splits more than 10,000 rows into several requests.
            event_time: The name of the column that says when each row's values became true, or one datetime
                for all rows. For a column of integers, append the unit (s, ms, us or ns), as in "ts:ms".
                Times need a time zone, unless the client has a `time_zone`. Defaults to the column
                `event_time` if it exists, or else the time of the write. Events must have a time, and never
                get the time of the write.
            ack: Which regions must store the rows before the call returns. "region" waits until the rows are
                durable in one region, "one_other" also waits for a second region, and "all" waits for all
                regions.
            nulls: "value" stores each null. "skip" ignores nulls, so those features keep their current
                values. With "skip", Atoll rejects a row whose features are all null.
            on_rejected: What happens if Atoll rejects rows, for example because they fail a check. The other
                rows are written either way. "fail" then raises `RowsRejected`. "skip" lists the rejected rows
                in the result, and raises only if Atoll rejected every row.
            consistency_token: The `consistency_token` from an earlier call. Atoll orders this write after
                that call.
            value_region: The region whose value to set, for a feature that stores one value for each region
                (such as a counter with `combine: sum`). If you omit this argument, the client sends such
                writes only to its first gateway address. It does not fail over, because a gateway in another
                region would overwrite that region's value.
            timeout: The time limit for each request, in seconds.

        Returns:
            A `WriteResult` with the row counts. Superseded and expired rows are no failure.

        Raises:
            NotFound: The project or view does not exist.
            InvalidArgument: A column is missing, unknown or of the wrong type, or a time has no zone. Nothing
                was written, because the client checks all rows before it sends any.
            RowsRejected: Atoll rejected rows, and wrote the others. The error's `result` lists the rejected
                rows.
            DeadlineExceeded, Overloaded, Unavailable: Some rows may have been written. For a feature view,
                you can safely write the same rows with the same event times again. For events, repeat the
                whole call within ten minutes, with the same data and the same client object.

        Warns:
            HistoryWarning: No view can count some of the events. The message names the first such row.

        Examples:
            >>> client.write("item_catalog", {"stock_code": ["22752", "21730"], "unit_price": [7.65, 4.25]})
            <WriteResult: accepted 2, superseded 0, expired 0, rejected 0, unknown 0>

        Notes:
            The client writes None, NaT, masked numpy elements and the nulls of pandas, polars and Arrow as
            null. The elements of a list or a vector cannot be null. A date is written as midnight UTC.

            NaN in a pandas column of plain floats or objects is written as null, because pandas marks missing
            values that way. For a feature with the check `finite`, it stays NaN and fails the check. Any
            other NaN stays NaN in a float feature, and becomes null in a feature of another type.
        """
        options = WriteOptions(event_time, ack, nulls, consistency_token, value_region)
        return self._run(self._core.write(view, data, options, on_rejected, timeout))

    def writer(
        self,
        view: str,
        *,
        event_time: str | None = None,
        ack: Ack = "region",
        nulls: Nulls = "value",
        on_rejected: OnRejected = "fail",
        value_region: str | None = None,
        batch_rows: int = 1_000,
        max_delay: float = 0.05,
        queue_rows: int = 10_000,
        timeout: float = 10.0,
    ) -> Writer:
        """Creates a writer that collects single rows and sends them in batches, in the background.

        Use a writer when rows arrive one at a time, for example from a message queue. Leaving the writer's
        `with` block waits until all rows are written. Waiting rows are also written when you close the
        client, or when the program exits normally.

        Args:
            view, event_time, ack, nulls, on_rejected, value_region, timeout: See `Client.write`.
            batch_rows: The maximum number of rows in one request.
            max_delay: How long to wait for more rows before sending an incomplete batch, in seconds.
            queue_rows: The maximum number of waiting rows. `Writer.write` blocks while the queue is full.

        Returns:
            An open `Writer`.

        Examples:
            >>> with client.writer("customer_activity") as writer:
            ...     for customer_id in range(100):
            ...         writer.write({"customer_id": customer_id, "orders_30d": 1})
            >>> writer.result.accepted
            100
        """
        options = WriteOptions(event_time, ack, nulls, value_region=value_region, is_streamed=True)
        stream = WriteStream(self._channels, self._config)
        writer = Writer(
            lambda rows: self._run(self._core.write_part(view, rows, options, timeout), stream),
            stream.close,
            WriteRule(view, on_rejected),
            batch_rows=batch_rows,
            max_delay=max_delay,
            queue_rows=queue_rows,
        )
        self._writers.add(writer)
        return writer

    def delete(
        self,
        view: str,
        keys: Any,
        *,
        event_time: date | None = None,
        ack: Ack = "region",
        on_rejected: OnRejected = "fail",
        timeout: float = 10.0,
    ) -> WriteResult:
        """Deletes rows from a view, so that lookups no longer find them.

        The deleted rows' earlier values stay in the history for training sets. To remove personal data
        everywhere, use `Client.erase`.

        A view with inline `events` is an exception. It loses all events of the key for good, also in training
        sets, and ignores the key's events of the next five minutes. Such a deletion takes no `event_time`.

        Args:
            view, ack, on_rejected, timeout: See `Client.write`.
            keys: The join keys of the rows to delete, as a dict for one row or as a table. For a view without
                an entity, pass `{}`.
            event_time: The event time of the deletion. Values with a later event time are kept. Defaults to
                now.

        Returns:
            A `WriteResult` that counts the deletions.

        Examples:
            >>> client.delete("customer_activity", {"customer_id": [1, 2]}).accepted
            2
        """
        return self._run(self._core.delete(view, keys, event_time, ack, on_rejected, timeout))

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
        every field, and one rejected event fails the load even with `on_rejected="skip"`. Training sets
        include the events when the call returns. To wait until lookups include them too, call
        `Client.wait_for_builds`.

        A view with inline `events` is loaded like a stream, and takes the same arguments. If the view has a
        `since`, the default period ends at that time.

        Args:
            view, event_time, ack, nulls, on_rejected, value_region, timeout: See `Client.write`.
            source: A DataFrame, a `deltalake.DeltaTable`, a pyiceberg table or scan, or any Arrow stream,
                such as the result of a DuckDB query. For a feature view, a Delta or Iceberg table must not
                contain two rows with the same key and event time, because it has no row order to decide which
                of them wins.
            columns: The columns to load, including the join keys and the event time. Defaults to all columns.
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
                or are all at midnight.
            allow_smaller: For a stream, whether to accept a load that has no events, or fewer than half as
                many as it hides, either in all or for one of the stream's views.

        Returns:
            A `LoadResult` with the row counts, and with the `position` of a Delta table.

        Raises:
            InvalidArgument: You named a stream's view instead of the stream. For a stream, a field has no
                column, an event is outside the period, the period is in the future, or the load is too small.
            RowsRejected: Atoll rejected rows. A view has received the other rows, and a stream is unchanged.
            Error: Any error that `Client.write` raises.

        Examples:
            loaded = client.load("item_sales", DeltaTable(url), event_time="ts")
            # Later, load only what has changed.
            client.load("item_sales", DeltaTable(url), event_time="ts", after=loaded.position)

            client.load("activity", november, event_time="ts", period=("2026-11-01", "2026-12-01"))
        """
        options = WriteOptions(event_time, ack, nulls, value_region=value_region, is_bulk=True)

        def write(rows: Any) -> WriteResult:
            return self._run(self._core.write_part(view, rows, options, timeout))

        def delete(keys: Any, event_time_us: int | None) -> WriteResult:
            return self._run(self._core.delete_part(view, keys, event_time_us, ack, timeout))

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
            load = StreamLoad(
                self._core.project,
                schema,
                event_time=event_time or "event_time",
                period=period,
                known_after=known_after,
                allow_smaller=allow_smaller,
                timeout=timeout,
                zone=zone,
            )
            self._run(load.begin(self._core))
            part = self._run(load.send(read_batches(source), columns=columns))
            return self._run(load.complete(self._core, [part]))
        _refuse_arguments(
            f"view {view}",
            period=period is not None,
            known_after=known_after is not None,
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
        return self._run(self._core.builds(name, timeout))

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
        self._run(self._core.wait_for_builds(name, timeout, progress=progress))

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
        wait_seconds = parse_seconds(wait, "wait")
        target = self._run(self._core.begin_replacement(view, LEASE_SECONDS))
        try:
            with keep_alive(lambda: self._run(self._core.renew_replacement(target))):
                write = self.load if is_stream(data) else self.write
                result = write(target, data, event_time=event_time, timeout=timeout)
                require_unexpired_row(result, view)
                complete = self._core.complete_replacement(
                    target, wait_seconds, allow_smaller=allow_smaller, token=result.consistency_token
                )
                result.consistency_token = self._run(complete)
        except BaseException:
            self._run(self._core.cancel_replacement(target))
            raise
        return result

    def undo(self, view: str, *, break_readers: bool = False, timeout: float = 30.0) -> None:
        """Takes back the last replacement of a view, correction of its features, or load into a stream.

        When you undo a `Client.replace`, you also lose everything that was written to the view since that
        call. Undoing a correction or a load loses no written events, but lookups may need a build to follow;
        see `Client.wait_for_builds`.

        Args:
            view: The name of a feature view to undo its replacement, of a stream's view to undo its last
                correction, or of a stream to undo its last load. For a view with inline `events`, Atoll
                undoes the last load or the last correction, whichever came later.
            break_readers: Whether to allow undoing the correction of a feature that a service reads.
            timeout: The time limit in seconds.

        Raises:
            InvalidArgument: There is nothing to undo. You can undo only once, and a replacement or a load
                only within a day.
        """
        self._run(self._core.undo(view, timeout, break_readers=break_readers))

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

    def explain(self, view: str, key: Mapping[str, Any], *, timeout: float = 60.0) -> dict[str, Any]:
        """Shows what each replica stores for one key, to help you debug an unexpected value.

        This method runs the command `atoll explain`, so the `atoll` program must be installed (see
        `atoll.local`). To explain the computed features of a service, run `atoll explain --service`.

        Args:
            view: The name of the view to inspect.
            key: One value for each join key, such as `{"customer_id": 17850}`.
            timeout: The time limit in seconds.

        Returns:
            The JSON output of `atoll explain`, as a dict. It lists each value with the time and the region of
            its write.

        Raises:
            Error: The view or the key is unknown or invalid.
        """
        return self._run_command(
            ["explain"], [f"--view={view}", "--", *format_key(key, self._core.zone)], timeout
        )

    def _run_command(self, name: list[str], options: list[str], timeout: float | None) -> dict[str, Any]:
        arguments = [*name, f"--project={self._core.project}", *options]
        return run_command(self._config, self._core.zone, arguments, timeout)

    def erase(self, entity: str, keys: Any, *, timeout: float = 60.0) -> ErasureReceipt:
        """Permanently erases all data about some keys, for example to fulfill a GDPR request.

        Atoll erases the keys from all views and regions, and from the history. It also erases the matching
        rows of entities that are declared as `part_of` this entity, such as a customer's customer-item pairs.
        You need the admin role.

        An erasure cannot be undone. Replaying a topic, loading a file or restoring a view does not bring the
        erased data back.

        If a view of a stream keeps serving erased data until its next build, the client logs a warning, and
        the receipt lists the view in `views_awaiting_build`.

        Args:
            entity: The name of the entity, such as "customer".
            keys: A dict for one key, or a table with up to 100,000 rows. The columns must be exactly the
                entity's join keys.
            timeout: How long to wait for all regions to confirm, in seconds.

        Returns:
            An `ErasureReceipt` that says by when each region will have removed the data from its storage.

        Raises:
            InvalidArgument: A key is invalid, so no key was erased.
            DeadlineExceeded: A region has not confirmed the erasure. You can safely repeat the call.

        Examples:
            >>> receipt = client.erase("customer", {"customer_id": [901, 902, 903]})
            >>> receipt.keys, receipt.complete
            (3, True)
        """
        return self._run(self._core.erase(entity, keys, timeout))

    def erasure_status(self, entity: str, keys: Any, *, timeout: float = 60.0) -> ErasureStatus:
        """Checks how far each region has progressed in removing erased keys from its storage.

        Args:
            entity, keys: The entity and the keys that you passed to `Client.erase`.
            timeout: The time limit in seconds.

        Returns:
            An `ErasureStatus`, whose `complete` is True once every region has removed the keys.
        """
        return self._run(self._core.erasure_status(entity, keys, timeout))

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
            `WriteResult`. Rows of erased keys are counted as `superseded`.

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
        run = BackfillRun(micros, known_time, deleted, replace)
        options = WriteOptions(event_time, nulls=nulls, value_region=value_region, backfill=run)
        if is_stream(data):
            loader = Loader(
                self._read_schema(view, timeout),
                lambda rows: self._run(self._core.write_part(view, rows, options, timeout)),
                WriteRule(view, on_rejected),
                self._core.zone,
                event_time,
                known_time=known_time,
                deleted=deleted,
            )
            result = loader.load(data)
        else:
            result = self._run(self._core.write(view, data, options, on_rejected, timeout))
        if result.accepted and not replace:
            result.restated = self._count_restated_rows(view, run, timeout)
        return result

    def _count_restated_rows(self, view: str, run: BackfillRun, timeout: float) -> int | None:
        """Returns None if the history cannot be read, since a backfill needs only the right to write."""
        if run.began_at is None:
            return None
        try:
            [described] = self._describe_view(view, timeout).views
            status = self._run(self._core.history_status(timeout))
            with self._access_history(None, None, timeout) as access:
                regions = select_regions(status, described, access, allow_gaps=True)
                tables = access.open_tables(regions, described.path)
                return count_restated_rows(described, tables, run.began_at, run.event_times)
        except Error:
            return None

    def _access_history(
        self, access: Access | None, storage_options: StorageOptions, timeout: float
    ) -> HistoryAccess:
        return HistoryAccess(_HistoryGateway(self, timeout), access, storage_options)

    def _new_flush(self, paths: list[str], timeout: float) -> Flush:
        return lambda regions, through: self._run(self._core.flush_history(regions, paths, through, timeout))

    def _describe_view(self, view: str, timeout: float) -> messages.DescribeTrainingSetResponse:
        plan = self._run(self._core.describe_training_set(None, [f"{view}:*"], timeout))
        if plan.views:
            return plan
        # A star leaves out deprecated features, and a view may have no others.
        name = self._run(self._core.read_first_feature(view, timeout))
        return self._run(self._core.describe_training_set(None, [f"{view}:{name}"], timeout))

    def training_set(
        self,
        examples: Any,
        service: str | None = None,
        *,
        features: Sequence[str] | None = None,
        definitions: Paths | None = None,
        manifest: Mapping[str, Any] | None = None,
        time: str | None = None,
        known: Known | None = None,
        allow_gaps: bool = False,
        access: Access | None = None,
        storage_options: StorageOptions = None,
        progress: bool = True,
        memory_limit: str | None = None,
        timeout: float = 300.0,
    ) -> TrainingSet:
        """Builds a point-in-time correct training set by adding features to your examples.

        Each example gets the values that a lookup in this client's region would have returned at the
        example's timestamp. TTLs and defaults are the exception: they come from today's definitions, which
        your model will also get in production. To use the TTLs and defaults of an earlier training set
        instead, pass that training set's `manifest`.

        The client computes the training set with DuckDB, which comes with the package extra `history`. If the
        examples are a Spark DataFrame, the client uses their Spark session and needs the extra `spark`. On a
        secure cluster, the reader role is sufficient.

        Args:
            examples: A table with the join keys, a timestamp and the service's request features. Other
                columns, such as labels, are passed through. Use a pandas, polars or Spark DataFrame, an Arrow
                table, a dict of columns or a list of dicts.
            service, features: The features to add. See `Client.lookup`.
            definitions: Definitions to try, in any form that `Client.apply` accepts. The training set is
                computed as if they were applied, but nothing changes on the server. They can add or correct
                views of existing streams, and add entities and services.
            manifest: The `TrainingSet.manifest` of an earlier training set that you want to reproduce. The
                manifest records that training set's arguments, so omit `service`, `features`, `definitions`
                and `known`. Pass `time` only if your timestamp column now has another name. A manifest from
                another cluster or project gives its definitions with this project's data, and a warning.
            time: The name of the timestamp column, by default "event_time". The timestamps need a time zone,
                unless the client has a `time_zone`. For a column of integers, append the unit (s, ms, us or
                ns), as in "ts:ms".
            known: How to treat data that reached Atoll late: "available" (the default), "event" or "served".
                The notes below describe each choice.
            allow_gaps: Whether to warn instead of failing if the training set is known to differ from what
                was served, as under `IncompleteHistory` below.
            access: How to read the history. With "gateway", this process or Spark's executors download the
                required files to a temporary folder, and need only the Atoll access token. With "direct",
                they read the object stores with their own credentials. Defaults to "gateway", unless you pass
                `storage_options`.
            storage_options: The object store settings that `deltalake` uses for direct access. By default,
                the settings come from the environment.
            progress: Whether to show the progress of a long query.
            memory_limit: How much memory DuckDB may use, such as "4GB". Defaults to 80 % of the machine's
                memory.
            timeout: How many seconds to wait for the history to contain all writes up to the latest example's
                timestamp.

        Returns:
            A `TrainingSet` with one row for each example.

        Raises:
            InvalidArgument: A join key or the timestamp is missing or has the wrong type, or a timestamp is
                in the future.
            IncompleteHistory: Some examples fall into a gap in the history, a region does not archive its
                writes, or the past has changed since `manifest` was written. With `known="served"`, also if
                a TTL, a default or a feature's definition has changed since some examples.
            DeadlineExceeded: The history did not catch up with the latest example within `timeout`.
            NotFound: The service, a view or a history table does not exist.

        Warns:
            HistoryWarning: The history does not cover some examples, or a filter matches no event. With
                `definitions`, also if a list leaves out a long text.

        Examples:
            >>> from datetime import datetime, timezone
            >>> times = []
            >>> for orders in 1, 2:
            ...     written = client.write("customer_activity", {"customer_id": 14688, "orders_7d": orders})
            ...     times.append(datetime.now(timezone.utc))
            >>> clicks = {"customer_id": [14688, 14688], "shown_at": times, "clicked": [False, True]}
            >>> features = ["customer_activity:orders_7d"]
            >>> client.training_set(clicks, features=features, time="shown_at").to_numpy()
            array([[1.],
                   [2.]])

        Notes:
            With `known="available"`, a training example sees a value only if, by the example's timestamp, the
            event had happened and the write had arrived in the region. For a backfilled row, the arrival time
            is the time that you declared with `known_after` or `known_time`.

            With `known="event"`, a training example sees every change with an earlier event time, even if the
            change arrived later. This setting leaks information that the model would not have had in
            production.

            With `known="served"`, the training set reproduces what lookups actually returned. An example sees
            the writes that had arrived by its timestamp, whatever their event times. It sees no backfilled
            rows, because lookups never return them. It sees a load of a stream only if lookups included that
            load by then.
        """
        pinned = None if manifest is None else Manifest.from_dict(manifest)
        if pinned is not None:
            if (
                features is not None
                or definitions is not None
                or service not in (None, pinned.service)
                or known not in (None, pinned.known)
            ):
                message = (
                    "the manifest already sets `service`, `features`, `definitions` and `known`; leave these"
                    " arguments out"
                )
                raise InvalidArgument(message, argument="manifest")
            service, known, time = pinned.service, pinned.known, time or pinned.time
            files = pinned.definitions
            plan = messages.DescribeTrainingSetResponse()
            if stored := pinned.list_features():
                plan = self._run(self._core.describe_training_set(None, stored, timeout, files))
        elif definitions is not None:
            plan, files = self._run(self._core.describe_trial(service, features, definitions, timeout))
        else:
            files = []
            plan = self._run(self._core.describe_training_set(service, features, timeout))
        status = self._run(self._core.history_status(timeout))
        if pinned is not None and pinned.shares_history_with(self._core.project, status, plan):
            plan = pinned.pin(plan)
        elif pinned is not None:
            plan, pinned = pinned.transfer(plan), None
            warn(
                "the manifest is from another cluster or project. The training set has its definitions, but"
                " the data of this project, so the values may differ from those that the model was trained on"
            )
        tables = self._access_history(access, storage_options, timeout)
        job = TrainingJob(
            project=self._core.project,
            service=service,
            plan=plan,
            status=status,
            pinned=pinned,
            definitions=files,
            flush=self._new_flush(list_paths(plan.views), timeout),
            wait_for_arrivals=lambda names, through: self._run(
                self._core.wait_for_arrivals(names, through, timeout)
            ),
            time="event_time" if time is None else time,
            known="available" if known is None else known,
            allow_gaps=allow_gaps,
            access=tables,
            zone=self._core.zone,
        )
        with tables:
            return job.run(examples, progress=progress, memory_limit=memory_limit)

    def skew_report(
        self,
        service: str,
        *,
        since: str | float | timedelta | datetime = "1d",
        baseline: str | float | timedelta | None = None,
        access: Access | None = None,
        storage_options: StorageOptions = None,
        timeout: float = 300.0,
    ) -> SkewReport:
        """Measures the training-serving skew and the feature drift of a feature service.

        To find skew, the client compares the logged lookups from all regions with a training set for the same
        keys and times. To find drift, it compares the served values with the values from an earlier baseline
        period. The service must log lookups, for example with `log: 1%` in its definition.

        Args:
            service: The name of the feature service.
            since: The period to check, which ends now. Pass its length, such as "7d", "2h" or a number of
                seconds, or its start as a datetime.
            baseline: The length of the earlier period that drift is measured against. By default, it is as
                long as the checked period, and it always comes directly before it. For example, `since="7d"`
                compares the last week with the week before.
            access, storage_options, timeout: See `Client.training_set`.

        Returns:
            A `SkewReport` with the differences, their causes, and each feature's drift.

        Raises:
            NotFound: No lookup was logged during the checked period.
            Error: Any error that `Client.training_set` raises.

        Examples:
            report = client.skew_report("item_ranking_v1", since="7d")
            report.to_html("skew.html")

        Notes:
            A skew report loads all logged lookups from the two periods that it compares, so they must fit
            into memory.

            The console shows the counts of the latest report on the service's page, if your access token has
            the role writer.
        """
        status = self._run(self._core.history_status(timeout))
        period = _to_period(since, status.now_us, self._core.zone)
        earlier = period if baseline is None else round(parse_seconds(baseline, "baseline") * 1e6)
        described = self._run(self._core.describe_training_set(service, None, timeout))
        with self._access_history(access, storage_options, timeout) as tables:
            report = SkewCheck(
                service,
                described,
                status,
                *self._run(self._core.read_revisions(service, timeout)),
                start=max(status.now_us - period, 0),
                baseline_start=max(status.now_us - period - earlier, 0),
                flush=self._new_flush(list_paths(described.views, with_lookups=True), timeout),
                access=tables,
            ).run()
        request = messages.RecordSkewReportRequest(
            project=self._core.project, service=service, report=report._to_summary()
        )
        try:
            self._run(self._core.call(models.RECORD_SKEW_REPORT, request, min(timeout, 10.0)))
        except Error as error:
            logging.getLogger("atoll").info("the console will not show this skew report: %s", error)
        return report

    def logged_features(
        self,
        service: str,
        *,
        since: str | float | timedelta | datetime = "1d",
        access: Access | None = None,
        storage_options: StorageOptions = None,
        timeout: float = 300.0,
    ) -> pyarrow.Table:
        """Returns the features that a service has really served, so that you can train on them.

        The service must log lookups, for example with `log: 100%` in its definition. The result covers all
        regions, and includes the logged lookups that were answered before this call. Lookups of erased
        keys are left out.

        Args:
            service: The name of the feature service.
            since: The period to read, which ends now. See `Client.skew_report`. Its lookups must fit into
                memory.
            access, storage_options, timeout: See `Client.training_set`.

        Returns:
            An Arrow table with one row for each row that was looked up, oldest lookup first. Its columns are
            `request_id`, `lookup_time`, `lookup_region`, `lookup_row` (the index in the lookup's `rows`), the
            join keys, and then the features as in `LookupResult.to_arrow`. A join key that is named like one
            of the first four gets the prefix "key:". The table is empty if no lookup was logged.

        Raises:
            Error: Any error that `Client.training_set` raises.

        Examples:
            client.lookup("feed_v2", shared={"user_id": 7}, rows={"article_id": ids}, request_id="r-17")
            served = client.logged_features("feed_v2", since="1d").to_pandas()
            examples = served.merge(clicks, on=["request_id", "article_id"], how="left")
        """
        status = self._run(self._core.history_status(timeout))
        start = max(status.now_us - _to_period(since, status.now_us, self._core.zone), 0)
        plan = self._run(self._core.describe_training_set(service, None, timeout))
        _, service_revision = self._run(self._core.read_revisions(service, timeout))
        flush = self._new_flush(list_paths(plan.views, with_lookups=True), timeout)
        with self._access_history(access, storage_options, timeout) as tables:
            # The clock of another gateway may be ahead.
            log = LookupLog(service, start, status.now_us + MARGIN_MICROS, tables)
            return read_logged_features(log, plan, status, service_revision, flush)

    def register_model(
        self,
        name: str,
        *,
        version: str | int,
        manifest: Mapping[str, Any],
        service: str | None = None,
        timeout: float = 30.0,
    ) -> RegisteredModel:
        """Tells Atoll what a model was trained on, so that it can watch the model's features for drift.

        Atoll stores only the summary in the manifest, and not the model. From then on, it compares what the
        service serves with that summary, and plans name the model if they affect its service. You need the
        role writer. Registering the same version with the same data again changes nothing.

        Args:
            name: The name of the model, such as "ranker".
            version: The version of the model. The drift metric covers the most recently registered version.
            manifest: The `TrainingSet.manifest` of the model's training set.
            service: The service that feeds the model. Defaults to the service of the training set.
            timeout: The time limit in seconds.

        Returns:
            The `RegisteredModel`.

        Raises:
            InvalidArgument: The version exists with other training data, the manifest fails
                `Client.check_manifest`, or the service already has 20 registered versions.

        Examples:
            training = client.training_set(clicks, "feed_v2", time="shown_at")
            client.register_model("ranker", version="7", manifest=training.manifest)
        """
        return self._run(models.register_model(self._core, name, version, manifest, service, timeout))

    def check_manifest(
        self, manifest: Mapping[str, Any], *, service: str | None = None, timeout: float = 30.0
    ) -> None:
        """Checks that a service gives a model the columns that the model was trained on.

        Call it when a model server starts. The server compares the names, order and types of the columns,
        and how each is computed: functions, windows, filters, keys, TTLs, defaults, categories and
        expressions. The manifest may come from another cluster or project. The role reader is sufficient.

        Args:
            manifest: The `TrainingSet.manifest` of the model's training set.
            service: The service that feeds the model. Defaults to the service of the training set.
            timeout: The time limit in seconds.

        Raises:
            InvalidArgument: The service would give the model something else. The message says what differs.
            NotFound: The service does not exist.

        Examples:
            client.check_manifest(json.loads(Path("manifest.json").read_text()))
        """
        self._run(models.check_manifest(self._core, manifest, service, timeout))

    def unregister_model(self, name: str, *, version: str | int, service: str, timeout: float = 30.0) -> None:
        """Removes one version of a model from its service.

        Raises:
            NotFound: The service has no such model or version.
        """
        self._run(models.unregister_model(self._core, service, name, version, timeout))

    def models(self, service: str, *, timeout: float = 30.0) -> list[RegisteredModel]:
        """Returns a `RegisteredModel` for each version of a service's models, the newest first."""
        return self._run(models.list_models(self._core, service, timeout))

    def drift(
        self,
        service: str,
        *,
        model: str | None = None,
        version: str | int | None = None,
        since: str | float | timedelta | datetime = "1d",
        timeout: float = 30.0,
    ) -> pyarrow.Table:
        """Compares what a service has served in this client's region with a model's training data.

        Gateways sample the lookups of every service, so the service needs no `log`.

        Args:
            service: The name of the feature service.
            model: The name of a registered model. You can omit it if the service has only one.
            version: The model's version. Defaults to the most recently registered one.
            since: The period to compare, as a duration of up to "30d" or as its beginning. It is extended to
                begin at a full hour.
            timeout: The time limit in seconds.

        Returns:
            An Arrow table with one row for each `column` of the model. The `state` is "stable", "drifted" if
            the population stability index `psi` is 0.25 or more, or "too_few_samples". The other columns are
            described in the guide to monitoring a model.

        Raises:
            NotFound: The service has no such model or version.

        Examples:
            drift = client.drift("feed_v2", model="ranker").to_pandas()
            print(drift[drift.state == "drifted"])
        """
        return self._run(models.read_drift(self._core, service, model, version, since, timeout))

    def feature_statistics(
        self,
        *,
        view: str | None = None,
        service: str | None = None,
        since: str | float | timedelta | datetime = "7d",
        timeout: float = 30.0,
    ) -> pyarrow.Table:
        """Returns hourly summaries of a view's stored rows, or of what a service has served in this region.

        Args:
            view, service: What to describe. Pass one of them.
            since: The period to return, as a duration of up to "30d" or as its beginning. Days before the
                last week have one summary each.
            timeout: The time limit of each request, in seconds.

        Returns:
            An Arrow table with one row for each `column` and period. It has the shares of nulls, defaults and
            non-finite values, the quartiles and a histogram, as the guide to monitoring a model describes.
        """
        return self._run(models.read_statistics(self._core, view, service, since, timeout))

    def history(
        self,
        view: str,
        *,
        region: str | None = None,
        storage_options: StorageOptions = None,
        timeout: float = 300.0,
    ) -> DeltaTable:
        """Opens the Delta table that contains all changes to a view up to now, for your own queries.

        The client opens the history table directly in the object store, so your process needs its own
        credentials for that store. Never write to the table, because it would then no longer record what
        lookups returned.

        The table of an aggregate view contains its events. That includes the copies from other regions
        (`_is_copy`) and the events that a later load has replaced.

        Args:
            view: The view's name, as "view" or "view@version".
            region: The region whose table to open. Required if the view's regions use different object
                stores.
            storage_options, timeout: See `Client.training_set`.

        Returns:
            A `deltalake.DeltaTable`.

        Raises:
            Error: Any error that `Client.training_set` raises.
        """
        [described] = self._describe_view(view, timeout).views
        status = self._run(self._core.history_status(timeout))
        tables = self._access_history("direct", storage_options, timeout)
        regions = select_store(status, described, region, tables)
        self._run(self._core.flush_history(regions, [described.path], None, timeout))
        return tables.open_tables(regions, described.path, may_be_missing=False)[0].delta

    def stats(self, view: str, *, timeout: float = 30.0) -> ViewStats:
        """Summarizes the data in a view.

        Returns:
            A `ViewStats` with the view's row count and freshness, and with each feature's null rate and
            quantiles.
        """
        return self._run(self._core.stats(view, timeout))

    def sample(self, view: str, rows: int = 10, *, timeout: float = 30.0) -> list[dict[str, Any]]:
        """Returns some of a view's rows, so that you can inspect the data without knowing any keys.

        Args:
            view: The name of the view.
            rows: The number of rows to return, at most 1,000.
            timeout: The time limit in seconds.

        Returns:
            One dict for each row, with its join keys and features. You can pass the list to
            `pandas.DataFrame`. Defaults are not filled in, and timestamps and bytes are strings, as in JSON.
        """
        return self._run(self._core.sample(view, rows, timeout))

    def definitions(self, *, timeout: float = 30.0) -> Definitions:
        """Fetches the project's current entities, sources, streams, views and services.

        Returns:
            The `Definitions`, which print as a table.

        Raises:
            NotFound: The project does not exist.

        Examples:
            >>> sorted(entity["name"] for entity in client.definitions().content["entities"])
            ['article', 'customer', 'item']
        """
        return self._run(self._core.definitions(timeout))

    def plan(self, paths: Paths, *, prune: bool = False, timeout: float = 30.0) -> Plan:
        """Shows what `Client.apply` would change, without changing anything.

        Args:
            paths, prune, timeout: See `Client.apply`.

        Returns:
            A `Plan` that lists the changes, and any errors that would prevent them.

        Examples:
            >>> print(client.plan("examples/shop"))
            no changes
        """
        return self._run(self._core.plan(paths, prune, timeout))

    def apply(
        self,
        paths: Paths,
        *,
        prune: bool = False,
        break_readers: bool = False,
        expect_revision: int | None = None,
        timeout: float = 30.0,
    ) -> ApplyResult:
        """Creates or updates entities, sources, streams, views and services from your definitions.

        Applying definitions is atomic: either all changes take effect, or none does.

        Args:
            paths: One or more YAML or JSON files, or folders that contain such files, also in subfolders.
                Hidden files and folders are skipped. You can also pass an
                `atoll.definitions.Project`, or a dict with the content of a file. In a `Project` or a dict,
                durations can be timedeltas, and schema paths are relative to the working directory.
            prune: Whether to remove the project's objects that are missing from your definitions.
            break_readers: Whether to allow changes that would make currently working lookups fail.
            expect_revision: The `revision` of a `Plan` that you have reviewed. The call fails if somebody has
                changed the project's definitions since then.
            timeout: The time limit in seconds.

        Returns:
            An `ApplyResult` with the changes and the resulting revision.

        Raises:
            InvalidArgument: The definitions are inconsistent.
            Error: A change would break existing lookups, or is incompatible with the stored rows.

        Examples:
            >>> plan = client.plan("examples/shop")
            >>> applied = client.apply("examples/shop", expect_revision=plan.revision)
        """
        return self._run(self._core.apply(paths, prune, break_readers, expect_revision, timeout))

    def rollback(self, revision: int, *, break_readers: bool = False, timeout: float = 30.0) -> ApplyResult:
        """Reverts the definitions to an earlier revision, without removing any rows.

        A rollback affects all projects in the cluster, and not only this client's project.

        Args:
            revision: A `revision` that `Client.apply` or `Client.definitions` returned earlier.
            break_readers: Whether to allow changes that would make currently working lookups fail or lose
                values.
            timeout: The time limit in seconds.

        Returns:
            An `ApplyResult` with the changes and the resulting revision.

        Raises:
            Error: Atoll no longer keeps that revision, or a change made since then cannot be undone, such as
                widening a feature's type.
        """
        return self._run(self._core.rollback(revision, break_readers, timeout))

    def status(self, *, timeout: float = 5.0) -> ClusterStatus:
        """Returns a `ClusterStatus` that shows which nodes are reachable and what needs attention."""
        return self._run(self._core.status(timeout))

    def close(self) -> None:
        """Flushes and closes all open writers, and then closes the connections.

        Calls on a closed client raise `Error`.
        """
        try:
            self._writers.close()
        finally:
            self._is_closed = True
            for channel in self._channels.take_all():
                channel.close()

    def __repr__(self) -> str:
        return f"<Client: project {self._core.project} at {','.join(self._config.addresses)}>"

    def _repr_html_(self) -> str:
        try:
            table = self.definitions(timeout=2.0)._repr_html_()
        except Error as error:
            table = f"<p>{escape(error.message)}</p>"
        return f"<p>{escape(repr(self)[1:-1])}</p>{table}"

    def __enter__(self) -> Client:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()

    def _read_schema(self, view: str, timeout: float) -> ViewSchema:
        return self._run(self._core.read_schema(view, timeout))

    def _run(self, operation: Operation[Result], stream: WriteStream | None = None) -> Result:
        """Carries out the steps of an operation. Only writers have a stream."""
        reply: object = None
        # An operation that is cancelled or interrupted must learn of that at once.
        with closing(operation):
            while True:
                try:
                    step = operation.send(reply)
                except StopIteration as end:
                    return end.value
                if isinstance(step, Call):
                    reply = self._call(step, stream)
                else:
                    time.sleep(step.seconds)
                    reply = None

    def _call(self, call: Call, stream: WriteStream | None) -> object:
        if self._is_closed:
            raise Error("the client is closed; create a new one")
        if stream is not None:
            if call.method.is_stream:
                return stream.call(call)
            stream.close()
        try:
            with FORK_BARRIER:
                method = self._channels.method(call)
                return method(call.request, timeout=call.timeout, metadata=self._config.metadata(call))
        except grpc.RpcError as error:
            return read_failure(error)


def _to_period(since: str | float | timedelta | datetime, now_micros: int, zone: ZoneInfo | None) -> int:
    """Returns the microseconds from the beginning of a period until now."""
    if not isinstance(since, datetime):
        return round(parse_seconds(since, "since") * 1e6)
    return now_micros - datetime_to_micros("since", since, zone)


def _refuse_arguments(target: str, **is_given: bool) -> None:
    for name in filter(is_given.get, is_given):
        raise InvalidArgument(f"`{name}` does not apply to a load into {target}; leave it out", argument=name)


class _HistoryGateway:
    """Makes the calls with which the history is read, each with the same timeout."""

    def __init__(self, client: Client, timeout: float) -> None:
        self.project = client._core.project
        self._client = client
        self._timeout = timeout

    def call(self, method: Method[Any], request: Message) -> Any:
        return self._client._run(self._client._core.call(method, request, self._timeout))

    def for_executors(self) -> Callable[[], _HistoryGateway]:
        config = self._client._config
        token = config.token.get() if config.token else None
        # A function that returns tokens may not work in another process, so executors get the present token.
        return partial(self._connect, config.with_token(None), token, self.project, self._timeout)

    @classmethod
    def _connect(
        cls, config: ConnectionConfig, token: str | None, project: str, timeout: float
    ) -> _HistoryGateway:
        client = Client.__new__(Client)
        client._connect(config.with_token(TokenSource.new(token, None)), project, None)
        return cls(client, timeout)

    def close(self) -> None:
        self._client.close()
