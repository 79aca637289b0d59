"""The synchronous client."""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import closing
from datetime import date, datetime, timedelta
from functools import partial
from html import escape
from typing import TYPE_CHECKING, Any

import grpc
from google.protobuf.message import Message

from . import _messages as messages
from ._calls import Call, Caller, Method, Operation, Result
from ._command import format_key, format_time, run_command
from ._connection import FORK_BARRIER, Channels, ConnectionConfig, read_failure
from ._core import Ack, BackfillRun, Core, Nulls, WriteOptions
from ._erasure import ErasureReceipt, ErasureStatus
from ._features import ViewSchema, datetime_to_micros
from ._history import list_paths, select_regions, select_store
from ._history_access import Access, HistoryAccess, StorageOptions
from ._load import ChangeLoader, Loader, LoadResult, is_stream
from ._lookup_request import Matrix, OnStale, new_lookup_request, parse_seconds
from ._lookup_result import LookupResult
from ._manifest import Manifest
from ._registry import ApplyResult, ClusterStatus, Definitions, Paths, Plan
from ._replacement import LEASE_SECONDS, keep_alive, require_complete
from ._restatements import count_restated_rows
from ._skew import SkewCheck
from ._skew_report import SkewReport
from ._token import TokenSource
from ._training import Flush, TrainingJob
from ._training_set import TrainingSet
from ._training_sql import Known
from ._view_stats import ViewStats
from ._write_result import WriteResult
from ._write_stream import WriteStream
from ._writer import Writer, WriterSet
from .errors import Error, InvalidArgument, require_type

if TYPE_CHECKING:
    from deltalake import DeltaTable


class Client:
    """A client for one project. It can be used by several threads, and after `fork`.

        client = atoll.Client("localhost:6570", project="shop")
        features = client.lookup(
            "item_ranking_v1", shared={"customer_id": 17850}, rows={"stock_code": ["85123A", "71053"]}
        )

    Args:
        address: HOST:PORT of a gateway, or several, the nearest first: "eu:6570,us:6570" or a list. The
            client uses the next one if a gateway fails, and returns after 30 seconds. Use
            `https://HOST:PORT` for TLS. Default: the environment variable ATOLL_GATEWAY, or
            127.0.0.1:6570.
        project: The project of all calls.
        token: For secure clusters: an access token, a token of an identity provider, or a function that
            returns one. The function is called about once a second during calls, so it should cache its
            token. Default: the environment variable ATOLL_TOKEN.
        token_file: Instead of `token`, a file that another program renews, such as the projected token of a
            Kubernetes service account. Default: the environment variable ATOLL_TOKEN_FILE.
        ca_file: The certificate authority of the cluster (`authority.pem`), for TLS. Default: the
            environment variable ATOLL_CA_FILE, or the authorities that gRPC trusts.

    All methods raise subclasses of `atoll.Error`. Timeouts are in seconds and include retries. A new
    client waits that long for a gateway that is starting.
    """

    def __init__(
        self,
        address: str | list[str] | None = None,
        *,
        project: str,
        token: str | Callable[[], str] | None = None,
        token_file: str | os.PathLike[str] | None = None,
        ca_file: str | os.PathLike[str] | None = None,
    ) -> None:
        self._connect(ConnectionConfig.new(address, token, token_file, ca_file), project)

    def _connect(self, config: ConnectionConfig, project: str) -> None:
        self._channels = Channels(config, grpc)
        self._config = config
        self._core = Core(project, Caller(config.addresses))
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
        token: bytes | None = None,
        timeout: float = 1.0,
        defaults: bool = True,
        event_times: bool = False,
        matrix: Matrix | None = None,
    ) -> LookupResult:
        """Returns the features of one shared entity and of any number of rows.

        Args:
            service: The name of a feature service. Its columns and their order never change.
            features: Instead of a service: "view:feature", "view@version:feature" or "view:*".
            shared: The join keys of the entity that all rows share, such as the user, and request features
                with one value. A key that is None finds no row.
            rows: A list or array for each join key or request feature, with one value for each row, such
                as the candidates. A DataFrame works too; other columns are ignored. At most 10,000 rows.
            max_staleness: How far replication may lag: "5s", "200ms", or seconds. The result reflects
                every write that was acknowledged longer ago. This does not limit the age of the values;
                the `ttl` of their view does.
            on_stale: What to do if replication lags more, or has not reached `token`: "fail" raises
                `Stale`, "serve" returns it with `stale` set.
            token: The `token` of an earlier result that this lookup must reflect.
            defaults: Whether the defaults of features replace values that were never written or have
                expired. They do not replace a null that was written.
            event_times: Whether to return the event time of each value.
            matrix: "float32" or "float64" returns the values as one matrix of this type, which
                `to_numpy` then only has to copy. The fastest way to a model. Needs numeric features.
                "float32" rounds; `LookupResult.to_numpy` says when that is safe.

        Raises:
            NotFound: The project, service, view or feature does not exist.
            InvalidArgument: A join key is missing, has the wrong type, or lists differ in length.
            Stale: The data is not as fresh as requested.
            DeadlineExceeded: There was no answer within `timeout`.
            Overloaded, Unavailable: The gateways cannot answer now.
        """
        request = new_lookup_request(
            self._core.project,
            service,
            features=features,
            shared=shared,
            rows=rows,
            max_staleness=max_staleness,
            on_stale=on_stale,
            token=token,
            defaults=defaults,
            event_times=event_times,
            matrix=matrix,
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
        token: bytes | None = None,
        value_region: str | None = None,
        timeout: float = 10.0,
    ) -> WriteResult:
        """Writes rows to a feature view.

        The columns of the data are the join keys and any features of the view. Features without a
        column keep their values. None, NaT, masked elements and the nulls of pandas, polars and Arrow
        are written as null, and so is NaN in a pandas column of plain floats or objects. Any other NaN
        is a value for a feature of floats, and null for other features. Elements of lists and vectors
        cannot be null. A date is its first moment in UTC.

        The rows of an aggregate view are events: the join keys, any of its fields, and an event time.
        An event that you write again counts again, unless you repeat a call that has failed: the client
        remembers that call by its data, and continues it so that each event counts once.

        Args:
            view: "view" or "view@version".
            data: A pandas or polars DataFrame, an Arrow table, a dict of columns, a list of dicts, or a
                dict for one row. More than 10,000 rows are sent in several requests.
            event_time: The column that says when the values became true, or one datetime for all rows.
                For integers name their unit: "ts:ms" (s, ms, us, ns). Times without a time zone are in
                UTC. Default: the column `event_time`, or the time of the write.
            ack: When to return: "region" when the rows are durable in one region, "one_other" when one
                other region has them too, "all" when all regions have them.
            nulls: "value" writes nulls, "skip" keeps the present value of the feature instead. Atoll
                rejects a row that then sets no feature.
            token: The `token` of an earlier result that this write must follow.
            value_region: For features with `combine`: the region whose value is written. Without it,
                such a write goes only to the first address, since another region would replace its own
                value.
            timeout: Seconds for each request.

        Returns:
            Counts, and the rejected rows with reasons. Rejected rows raise no exception if another row is
            accepted.

        Raises:
            NotFound: The project or view does not exist.
            InvalidArgument: A column is missing, unknown or of the wrong type. The client checks all rows
                before it sends any, so nothing is written.
            RowsRejected: Atoll rejected all rows.
            DeadlineExceeded, Overloaded, Unavailable: Some rows may be written. It is safe to write the
                same rows with the same event times again. For events, repeat the whole call with the same
                data and the same client within ten minutes.
        """
        options = WriteOptions(event_time, ack, nulls, token, value_region)
        return self._run(self._core.write(view, data, options, timeout))

    def writer(
        self,
        view: str,
        *,
        event_time: str | None = None,
        ack: Ack = "region",
        nulls: Nulls = "value",
        value_region: str | None = None,
        batch_rows: int = 1_000,
        max_delay: float = 0.05,
        queue_rows: int = 10_000,
        timeout: float = 10.0,
    ) -> Writer:
        """Returns a writer that sends single rows in batches, in the background.

            with client.writer("customer_activity") as writer:
                writer.write({"customer_id": 1, "orders_30d": 5})

        Leaving the block waits until all rows are written. So do `close` of the client and the normal
        end of the program.

        Args:
            batch_rows: The maximum number of rows in a request.
            max_delay: The seconds that a row waits for others.
            queue_rows: The number of waiting rows at which `write` blocks.

        The other arguments are those of `write`.
        """
        options = WriteOptions(event_time, ack, nulls, value_region=value_region, is_streamed=True)
        stream = WriteStream(self._channels, self._config)
        writer = Writer(
            lambda rows: self._run(self._core.write(view, rows, options, timeout), stream),
            stream.close,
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
        timeout: float = 10.0,
    ) -> WriteResult:
        """Deletes rows of a view.

        Args:
            keys: The join keys: a dict for one row, or a table as in `write`. `{}` without an entity.
            event_time: Values with a later event time remain. Default: now.
        """
        return self._run(self._core.delete(view, keys, event_time, ack, timeout))

    def load(
        self,
        view: str,
        source: Any,
        *,
        event_time: str | date | None = None,
        columns: Sequence[str] | None = None,
        after: str | None = None,
        ack: Ack = "region",
        nulls: Nulls = "value",
        value_region: str | None = None,
        timeout: float = 60.0,
    ) -> LoadResult:
        """Writes a table of any size piece by piece, with a priority below that of lookups.

            loaded = client.load("item_sales", DeltaTable(url), event_time="ts")
            client.load("item_sales", DeltaTable(url), event_time="ts", after=loaded.position)

        Args:
            source: A `deltalake.DeltaTable`, a table or scan of pyiceberg, or any Arrow stream, such as
                the result of a DuckDB query. A lake's table must have one row for each key and event time.
            columns: Only these columns of the source. List the join keys and the event time too.
            after: The `position` of an earlier load of this Delta table. Only the changes since then are
                loaded, from its change data feed. A key that a commit removes is deleted, unless Atoll has a
                newer event. The table must have one row for each key.

        The other arguments and the errors are those of `write`. A load is not atomic, and can be repeated.
        """
        options = WriteOptions(event_time, ack, nulls, value_region=value_region, is_bulk=True)

        def write(rows: Any) -> WriteResult:
            return self._run(self._core.write(view, rows, options, timeout))

        def delete(keys: Any, time: date | None) -> WriteResult:
            return self._run(self._core.delete(view, keys, time, ack, timeout))

        schema = self._read_schema(view, timeout)
        if schema.takes_events:
            raise InvalidArgument(
                f"view {view} counts events, and this load would count them twice if it were repeated;"
                " use write, or `atoll load` for past events",
                argument="view",
            )
        if after is None:
            return Loader(schema, write, event_time, columns).load(source)
        return ChangeLoader(schema, write, event_time, columns, delete=delete).load_changes(source, after)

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
        """Makes these rows the whole view, at one moment. If anything fails, nothing changes.

        Lookups return the old rows until all regions have the new ones. Other writes to the view are refused
        meanwhile. `undo` takes it back for a day.

        Args:
            data: What `write` or `load` takes, with a column for each feature that is not deprecated.
            allow_smaller: Whether to accept no rows, or less than half as many as the view has.
            wait: How long to wait until all regions have the new rows.

        The other arguments and the result are those of `write`, or of `load` for a lake's table or a stream.

        Raises:
            RowsRejected: Atoll rejected a row.
            InvalidArgument: There are too few rows, or all have expired, or a column is missing.
            Error: The view cannot be replaced, for example because it has a source or another replacement.
            DeadlineExceeded: A region did not get the rows in time.
        """
        wait_seconds = parse_seconds(wait, "wait")
        target = self._run(self._core.begin_replacement(view, LEASE_SECONDS))
        try:
            with keep_alive(lambda: self._run(self._core.renew_replacement(target))):
                write = self.load if is_stream(data) else self.write
                result = write(target, data, event_time=event_time, timeout=timeout)
                require_complete(result, view)
                self._run(self._core.complete_replacement(target, wait_seconds, allow_smaller=allow_smaller))
        except BaseException:
            self._run(self._core.cancel_replacement(target))
            raise
        return result

    def undo(self, view: str, *, timeout: float = 30.0) -> None:
        """Returns to the rows before the last replacement. Writes since then are dropped with it.

        Raises:
            InvalidArgument: The view was not replaced within the last day, or that was undone already.
        """
        self._run(self._core.undo(view, timeout))

    def restore(
        self,
        view: str,
        *,
        as_of: datetime | None = None,
        backup: str | os.PathLike[str] | None = None,
        allow_smaller: bool = False,
        timeout: float | None = None,
    ) -> dict[str, Any]:
        """Replaces all rows of a view by those of an earlier time or of a backup. Erased keys stay erased.

        This runs `atoll view restore`, and returns its JSON. It finds the program as `atoll.local` does.

        Args:
            as_of: A time with its zone. The rows come from the view's history.
            backup: The folder or URL of a backup, instead of `as_of`.
            allow_smaller: Accept no rows, or less than half as many as the view has.
            timeout: In seconds. By default, there is no limit.

        Raises:
            Error: The rows cannot be restored, and the view is unchanged. The message says why.
        """
        if (as_of is None) == (backup is None):
            raise InvalidArgument("give either as_of or backup", argument="as_of")
        options = [f"--from={backup}" if as_of is None else f"--as-of={format_time('as_of', as_of)}"]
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
        """Writes the rows that a view serves now to Parquet files.

        This runs `atoll export`, and returns its JSON. It finds the program as `atoll.local` does.

        Args:
            to: A local folder, or a URL such as `s3://bucket/folder`.
            since: Export only the rows with this event time or a later one.
            timeout: In seconds. By default, there is no limit.

        Raises:
            Error: The export has failed. The message says why.
        """
        options = [f"--view={view}", f"--to={to}"]
        if since is not None:
            options.append(f"--since={format_time('since', since)}")
        return self._run_command(["export"], options, timeout)

    def explain(self, view: str, key: Mapping[str, Any], *, timeout: float = 60.0) -> dict[str, Any]:
        """Shows what each replica stores for one key: each value, when it was written, and in which region.

        This runs `atoll explain`, and returns its JSON. It finds the program as `atoll.local` does.

        Args:
            key: One value for each join key, such as `{"customer_id": 17850}`.

        Raises:
            Error: The view or the key is unknown or invalid.
        """
        return self._run_command(["explain"], [f"--view={view}", "--", *format_key(key)], timeout)

    def _run_command(self, name: list[str], options: list[str], timeout: float | None) -> dict[str, Any]:
        return run_command(self._config, [*name, f"--project={self._core.project}", *options], timeout)

    def erase(self, entity: str, keys: Any, *, timeout: float = 60.0) -> ErasureReceipt:
        """Erases keys for good: in all views and regions, in the history, and in entities with `part_of`.

        No replay, load or restore brings their data back, and the erasure cannot be undone. It needs the
        role admin.

            receipt = client.erase("user", {"user_id": [1, 2, 3]})

        Args:
            keys: A table with up to 100,000 rows and exactly the entity's join keys, or a dict with one key.
            timeout: How long to wait for all regions, in seconds.

        Raises:
            InvalidArgument: A key is invalid, so none was erased.
            DeadlineExceeded: A region has not confirmed. It is safe to call this again.
        """
        return self._run(self._core.erase(entity, keys, timeout))

    def erasure_status(self, entity: str, keys: Any, *, timeout: float = 60.0) -> ErasureStatus:
        """Checks in each region what has really been removed of keys that `erase` was given."""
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
        value_region: str | None = None,
        timeout: float = 60.0,
    ) -> WriteResult | LoadResult:
        """Adds past rows to the history of a view, for training sets. Lookups never return them.

        Say when each row could first have been looked up, so that no example sees its future. Give either
        `known_after` or `known_time`.

        Args:
            known_after: The time from a row's event until then, such as "26h" for a nightly job, or "0s".
            known_time: The column with that time, named as `event_time` is.
            deleted: A boolean column that is true in the rows that delete their key. Their features are
                ignored. If the backfill also has a row with the same key and times, that row stays.
            replace: Whether each row removes all rows that earlier backfills have for its key and event time.
                Use it to repair a wrong known time.

        The other arguments, the result and the errors are those of `write`. `data` can also be a lake's table
        or a stream of any size, with the result of `load`. Rows of erased keys count as superseded.

        If you repeat a backfill with the same event times and known times, the new values win. With later
        known times it is a restatement, so examples before those times still get the old values. The result
        counts such rows as `restated`.
        """
        if (known_after is None) == (known_time is None):
            raise InvalidArgument(
                'give either known_after, such as "26h" for a nightly job, or known_time, not both',
                argument="known_after",
            )
        if known_after is not None:
            require_type("known_after", known_after, (str, timedelta), 'name its unit, such as "26h"')
        micros = None if known_after is None else round(parse_seconds(known_after, "known_after") * 1e6)
        if deleted is not None:
            require_type("deleted", deleted, str, "give the name of a boolean column")
        require_type("replace", replace, bool, "give True or False")
        # An older server would ignore both options.
        if (deleted or replace) and not self._describe_view(view, timeout).plan_version:
            raise Error(
                "the server runs release 0.2.0, whose backfills neither delete nor replace; upgrade it"
            )
        run = BackfillRun(micros, known_time, deleted, replace)
        options = WriteOptions(event_time, nulls=nulls, value_region=value_region, backfill=run)

        def write(rows: Any) -> WriteResult:
            return self._run(self._core.write(view, rows, options, timeout))

        if is_stream(data):
            schema = self._read_schema(view, timeout)
            result = Loader(schema, write, event_time, known_time=known_time, deleted=deleted).load(data)
        else:
            result = write(data)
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
        """Returns for each example what a lookup in this client's region would have returned at its time.

            training = client.training_set(clicks, service="item_ranking_v1", time="shown_at")
            model.fit(training.to_numpy(), clicks["clicked"])

        It reads the history with DuckDB, or in the session of a Spark DataFrame. A reader's token is enough.
        Install the package with the extra `history` or `spark`. TTLs and defaults are those of today, unless
        you pass a `manifest`. A `HistoryWarning` tells of examples that the history does not cover.

        Args:
            examples: A table with the join keys, the request features, a time, and any other columns, such
                as labels: a DataFrame of pandas, polars or Spark, an Arrow table, a dict of columns or a list
                of dicts.
            service, features: As in `lookup`.
            manifest: Instead of these, the `manifest` of an earlier training set. It also gives `known`, and
                the default for `time`. A warning says if backfills, loads or retention have changed the past.
            time: The column with the time of each example. It needs a time zone. For integers name their
                unit: "ts:ms" (s, ms, us, ns). Default: "event_time".
            known: Which changes an example sees. By default, "available", it sees those with an earlier event
                time that had reached the region, and backfills from their declared time. With "event" it sees
                all with an earlier event time, even if they arrived later, which leaks the future into a
                model. "served" repeats what lookups returned: it goes by arrival alone and ignores backfills.
            allow_gaps: Whether to only warn if the history lacks changes for some examples.
            access: With "gateway", the token lets this process, or Spark's executors, download the needed
                files to a temporary folder. With "direct", they read the object stores with credentials of
                their own. Default: "gateway", unless you pass `storage_options`.
            storage_options: For direct access, the settings of the object store for `deltalake`. Default:
                from the environment.
            progress: Whether a long query shows its progress.
            memory_limit: The memory that DuckDB may use, such as "4GB". Default: 80 % of the machine's.
            timeout: Seconds to wait until the regions have archived the time of the last example.

        Raises:
            InvalidArgument: A key or the time is missing or of the wrong type, or a time is in the future.
            IncompleteHistory: Examples are in a gap of the history, or a region has no history.
            DeadlineExceeded: The history did not reach the last example.
            NotFound: The service, a view or a table does not exist.
        """
        pinned = None if manifest is None else Manifest.from_dict(manifest)
        if pinned is not None:
            if (
                features is not None
                or service not in (None, pinned.service)
                or known not in (None, pinned.known)
            ):
                message = "the manifest decides the service, the features and `known`; leave these out"
                raise InvalidArgument(message, argument="manifest")
            if pinned.project != self._core.project:
                message = f"the manifest is from project {pinned.project}; use a client for that project"
                raise InvalidArgument(message, argument="manifest")
            service, known, time = pinned.service, pinned.known, time or pinned.time
            plan = pinned.pin(
                self._run(self._core.describe_training_set(None, pinned.list_features(), timeout))
            )
        else:
            plan = self._run(self._core.describe_training_set(service, features, timeout))
        tables = self._access_history(access, storage_options, timeout)
        job = TrainingJob(
            project=self._core.project,
            service=service,
            plan=plan,
            status=self._run(self._core.history_status(timeout)),
            pinned=pinned,
            flush=self._new_flush(list_paths(plan.views), timeout),
            wait_for_arrivals=lambda names, through: self._run(
                self._core.wait_for_arrivals(names, through, timeout)
            ),
            time="event_time" if time is None else time,
            known="available" if known is None else known,
            allow_gaps=allow_gaps,
            access=tables,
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
        """Compares what a service with `log` has returned, in all regions, with what training sets give.

        The logged lookups of both periods must fit into memory. Those of the last seconds may be missing if
        their gateway leads no shard.

        Args:
            since: The length of the period that ends now: "7d", "2h", or seconds. Or its start, with a zone.
            baseline: The length of the period before it, from which the drift is measured. Default: as long.

        The other arguments and the errors are those of `training_set`. Without any logged lookup in the
        period, it raises `NotFound`.
        """
        status = self._run(self._core.history_status(timeout))
        if isinstance(since, datetime) and since.tzinfo is not None:
            period = status.now_us - datetime_to_micros(since)
        elif isinstance(since, datetime):
            raise InvalidArgument("since has no time zone; add one, or give a duration", argument="since")
        else:
            period = round(parse_seconds(since, "since") * 1e6)
        earlier = period if baseline is None else round(parse_seconds(baseline, "baseline") * 1e6)
        described = self._run(self._core.describe_training_set(service, None, timeout))
        with self._access_history(access, storage_options, timeout) as tables:
            return SkewCheck(
                service,
                described,
                status,
                self.definitions(timeout=timeout).revision,
                start=max(status.now_us - period, 0),
                baseline_start=max(status.now_us - period - earlier, 0),
                flush=self._new_flush(list_paths(described.views, with_lookups=True), timeout),
                access=tables,
            ).run()

    def history(
        self,
        view: str,
        *,
        region: str | None = None,
        storage_options: StorageOptions = None,
        timeout: float = 300.0,
    ) -> DeltaTable:
        """Returns the Delta table with all changes of a view until now. Only read it.

        The table is opened in its object store, so this process needs credentials of its own.

        Args:
            view: "view" or "view@version".
            region: The region whose table to open, if the regions of the view have different object stores.

        The other arguments and the errors are those of `training_set`.
        """
        [described] = self._describe_view(view, timeout).views
        status = self._run(self._core.history_status(timeout))
        tables = self._access_history("direct", storage_options, timeout)
        regions = select_store(status, described, region, tables)
        self._run(self._core.flush_history(regions, [described.path], None, timeout))
        return tables.open_tables(regions, described.path, may_be_missing=False)[0].delta

    def stats(self, view: str, *, timeout: float = 30.0) -> ViewStats:
        """Returns how many rows a view has, how new they are, and the nulls and quantiles of its features."""
        return self._run(self._core.stats(view, timeout))

    def sample(self, view: str, rows: int = 10, *, timeout: float = 30.0) -> list[dict[str, Any]]:
        """Returns up to 1,000 rows of a view, with their join keys and without defaults.

        Values are as in JSON, so times and bytes are text. `pandas.DataFrame(rows)` makes a table of them.
        """
        return self._run(self._core.sample(view, rows, timeout))

    def definitions(self, *, timeout: float = 30.0) -> Definitions:
        """Returns the definitions of the project, as the registry has them.

        Raises:
            NotFound: The project does not exist.
        """
        return self._run(self._core.definitions(timeout))

    def plan(self, paths: Paths, *, prune: bool = False, timeout: float = 30.0) -> Plan:
        """Compares definition files with the registry. Changes nothing.

        Args:
            paths: As in `apply`.
            prune: Whether objects that the files do not contain would be removed.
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
        """Applies definition files to the registry: all changes or none.

        Args:
            paths: Files or folders with YAML or JSON files, an `atoll.definitions.Project`, or a dict with
                the content of a file. In the last two, durations can be timedeltas, and paths of schemas
                start at the working directory.
            prune: Whether to remove objects that the files do not contain.
            break_readers: Whether to apply changes that make lookups fail that succeed now.
            expect_revision: Fail if the definitions have changed since this revision of a `Plan`.

        Raises:
            InvalidArgument: The definitions contradict themselves.
            Error: A change would break readers or stored rows.
        """
        return self._run(self._core.apply(paths, prune, break_readers, expect_revision, timeout))

    def rollback(self, revision: int, *, break_readers: bool = False, timeout: float = 30.0) -> ApplyResult:
        """Returns the definitions of all projects to an earlier revision. It removes no rows.

        Args:
            revision: The `revision` of an earlier `apply` or of `definitions`.
            break_readers: Allow changes after which lookups that work now fail or lose values.

        Raises:
            Error: The revision is too old, or a change since then cannot be undone.
        """
        return self._run(self._core.rollback(revision, break_readers, timeout))

    def status(self, *, timeout: float = 5.0) -> ClusterStatus:
        """Returns the state of the cluster."""
        return self._run(self._core.status(timeout))

    def close(self) -> None:
        """Writes the rows of open writers, and closes the connections. Later calls raise `Error`."""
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
        return partial(
            self._connect, config.addresses, token, config.certificates, self.project, self._timeout
        )

    @classmethod
    def _connect(
        cls, addresses: list[str], token: str | None, certificates: bytes | None, project: str, timeout: float
    ) -> _HistoryGateway:
        client = Client.__new__(Client)
        client._connect(ConnectionConfig(addresses, TokenSource.new(token, None), certificates), project)
        return cls(client, timeout)

    def close(self) -> None:
        self._client.close()
