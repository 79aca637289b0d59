"""The methods of `Client` that define features, inspect data and erase it."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from .._admin.command import format_key
from .._admin.erasure import (
    ErasureReceipt,
    ErasureStatus,
    LiftedErasure,
    erase_keys,
    lift_erasure,
    read_erasure_status,
)
from .._admin.operations import apply_changes, list_definitions, plan_changes, read_status, roll_back
from .._admin.registry import ApplyResult, ClusterStatus, Definitions, Paths, Plan
from .._admin.view_stats import ViewStats, read_sample, read_stats
from .base import ClientBase


class AdminMethods(ClientBase):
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
        return self._run(list_definitions(self._core, timeout))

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
        return self._run(plan_changes(self._core, paths, prune, timeout))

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
        return self._run(apply_changes(self._core, paths, prune, break_readers, expect_revision, timeout))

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
        return self._run(roll_back(self._core, revision, break_readers, timeout))

    def status(self, *, timeout: float = 5.0) -> ClusterStatus:
        """Returns a `ClusterStatus` that shows which nodes are reachable and what needs attention."""
        return self._run(read_status(self._core, timeout))

    def stats(self, view: str, *, timeout: float = 30.0) -> ViewStats:
        """Summarizes the data in a view.

        Returns:
            A `ViewStats` with the view's row count and freshness, and with each feature's null rate and
            quantiles.
        """
        return self._run(read_stats(self._core, view, timeout))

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
        return self._run(read_sample(self._core, view, rows, timeout))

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

    def erase(self, entity: str, keys: Any, *, timeout: float = 60.0) -> ErasureReceipt:
        """Permanently erases all data about some keys, for example to fulfill a GDPR request.

        Atoll erases the keys from all views and regions, and from the history. It also erases the matching
        rows of entities that are declared as `part_of` this entity, such as a customer's customer-item pairs.
        You need the admin role.

        An erasure cannot be undone. The keys stay blocked until you call `Client.lift_erasure`: Atoll drops
        their rows, and counts them as `erased`.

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
            InvalidArgument: No key was erased, because a key is invalid, or because an entity with further
                join keys has no `part_of`.
            DeadlineExceeded: A region has not confirmed the erasure. You can safely repeat the call.

        Examples:
            >>> receipt = client.erase("customer", {"customer_id": [901, 902, 903]})
            >>> receipt.keys, receipt.complete
            (3, True)
        """
        return self._run(erase_keys(self._core, entity, keys, timeout))

    def lift_erasure(self, entity: str, keys: Any, *, timeout: float = 60.0) -> LiftedErasure:
        """Lets erased keys have new data, for example when a customer signs up again.

        The erased data does not come back, and Atoll keeps ignoring data that is dated before the lift, or
        within `max_future` after the erasure. You need the admin role.

        Args:
            entity, keys: The entity and the keys that you passed to `Client.erase`.
            timeout: The time limit in seconds.

        Returns:
            A `LiftedErasure` that says from which time on data is accepted.

        Raises:
            DeadlineExceeded: A region has not confirmed the lift. You can safely repeat the call.
        """
        return self._run(lift_erasure(self._core, entity, keys, timeout))

    def erasure_status(self, entity: str, keys: Any, *, timeout: float = 60.0) -> ErasureStatus:
        """Checks how far each region has progressed in removing erased keys from its storage.

        Args:
            entity, keys: The entity and the keys that you passed to `Client.erase`.
            timeout: The time limit in seconds.

        Returns:
            An `ErasureStatus`, whose `complete` is True once every region has removed the keys.
        """
        return self._run(read_erasure_status(self._core, entity, keys, timeout))
