"""The methods of `Client` that look up, write and delete current values."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from datetime import date, timedelta
from typing import Any

from .._lookups.request import Matrix, OnStale, OnUnavailable, new_lookup_request
from .._lookups.result import LookupResult
from .._writes.requests import Ack, Nulls, WriteOptions
from .._writes.result import WriteResult
from .._writes.rule import OnRejected, WriteRule
from .._writes.stream import WriteStream
from .._writes.writer import Writer
from .base import ClientBase


class OnlineMethods(ClientBase):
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
        return self._run(self._lookups.lookup(request, timeout))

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

        If the stream has an `event_id`, events with the same id count once, so you can repeat a write from
        any client and in any region. Otherwise, an event that you write twice counts twice. However, if a
        call fails and you repeat it with the same data, the client resumes where the failed call stopped.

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
            A `WriteResult` with the row counts. Superseded, expired and erased rows are no failure, and
            neither are duplicates.

        Raises:
            NotFound: The project or view does not exist.
            InvalidArgument: A column is missing, unknown or of the wrong type, or a time has no zone. Nothing
                was written, because the client checks all rows before it sends any.
            RowsRejected: Atoll rejected rows, and wrote the others. The error's `result` lists the rejected
                rows.
            DeadlineExceeded, Overloaded, Unavailable: Some rows may have been written. For a feature view, or
                a stream with an `event_id`, you can safely write the same rows with the same event times
                again. For other events, repeat the whole call within ten minutes, with the same data and the
                same client object.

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
        return self._run(self._writes.write(view, data, options, on_rejected, timeout))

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
            lambda rows: self._run(self._writes.write_part(view, rows, options, timeout), stream),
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

        An aggregate view is an exception, and must be the only view of its stream. It loses all events of the
        key for good, also in training sets. The key's later events count as usual. Such a deletion takes
        about a second, and has no `event_time`.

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
        return self._run(self._writes.delete(view, keys, event_time, ack, on_rejected, timeout))
