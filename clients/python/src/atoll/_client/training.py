"""The methods of `Client` that read the history for training."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from .. import _messages as messages
from .._admin.registry import Paths
from .._history.access import Access, StorageOptions
from .._history.status import flush_history, read_history_status
from .._history.tables import select_store
from .._scans.view_read import Known
from .._training.manifest import Manifest
from .._training.planning import describe_training_set, describe_trial
from .._training.training_set import TrainingSet
from ..errors import InvalidArgument, warn
from .base import ClientBase

if TYPE_CHECKING:
    from deltalake import DeltaTable


class TrainingMethods(ClientBase):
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

        The client computes the training set on all cores of this machine, and needs the package extra
        `history`. If the examples are a Spark DataFrame, the client uses their Spark session and needs the
        extra `spark`. On a secure cluster, the reader role is sufficient.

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
            progress: Whether to show the progress of a long computation.
            memory_limit: How much memory the computation may use besides the examples, such as "4GB".
                It may always use 250 MB. By default, it takes up to 200 MB for each core, and 130 bytes for
                each example and view.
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
                plan = self._run(describe_training_set(self._core, None, stored, timeout, files))
        elif definitions is not None:
            plan, files = self._run(describe_trial(self._core, service, features, definitions, timeout))
        else:
            files = []
            plan = self._run(describe_training_set(self._core, service, features, timeout))
        status = self._run(read_history_status(self._core, timeout))
        present = plan
        if pinned is not None and pinned.shares_history_with(self._core.project, status, plan):
            plan = pinned.pin(plan)
        elif pinned is not None:
            plan, pinned = pinned.transfer(plan), None
            warn(
                "the manifest is from another cluster or project. The training set has its definitions, but"
                " the data of this project, so the values may differ from those that the model was trained on"
            )
        tables = self._access_history(access, storage_options, timeout)
        job = replace(
            self._new_training_job(plan, status, tables, timeout),
            service=service,
            pinned=pinned,
            present=present,
            definitions=files,
            time="event_time" if time is None else time,
            known="available" if known is None else known,
            allow_gaps=allow_gaps,
        )
        with tables:
            return job.run(examples, progress=progress, memory_limit=memory_limit)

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

        For an aggregate view, you get its stream's events. They include the copies from other regions
        (`_is_copy`) and the events that a later load has replaced. Likewise, the table of a feature view
        contains the rows of backfills that have failed or were undone.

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
        status = self._run(read_history_status(self._core, timeout))
        tables = self._access_history("direct", storage_options, timeout)
        regions = select_store(status, described, region, tables)
        self._run(flush_history(self._core, regions, [described.path], None, timeout))
        return tables.open_tables(regions, described.path, may_be_missing=False)[0].delta
