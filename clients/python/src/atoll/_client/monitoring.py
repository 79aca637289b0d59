"""The methods of `Client` that watch models and the features that they get."""

from __future__ import annotations

import logging
from collections.abc import Mapping
from datetime import datetime, timedelta
from typing import TYPE_CHECKING, Any, Literal, overload
from zoneinfo import ZoneInfo

from .. import _messages as messages
from .._admin.operations import read_revisions
from .._data.durations import parse_seconds
from .._data.features import datetime_to_micros
from .._history.access import Access, StorageOptions
from .._history.status import read_history_status
from .._history.tables import list_paths
from .._monitoring import models
from .._monitoring.models import RegisteredModel
from .._monitoring.skew_report import SkewReport
from .._training.planning import describe_training_set
from .._training.training_set import TrainingSet
from ..errors import Error
from .base import ClientBase

if TYPE_CHECKING:
    import pyarrow


class MonitoringMethods(ClientBase):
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
        # Model servers never need this module, so `import atoll` leaves it out.
        from .._monitoring.skew import SkewCheck

        status = self._run(read_history_status(self._core, timeout))
        period = _to_period(since, status.now_us, self._core.zone)
        earlier = period if baseline is None else round(parse_seconds(baseline, "baseline") * 1e6)
        described = self._run(describe_training_set(self._core, service, None, timeout))
        with self._access_history(access, storage_options, timeout) as tables:
            report = SkewCheck(
                service,
                described,
                status,
                *self._run(read_revisions(self._core, service, timeout)),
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

    @overload
    def logged_features(
        self,
        service: str,
        *,
        since: str | float | timedelta | datetime = ...,
        as_training_set: Literal[False] = ...,
        access: Access | None = ...,
        storage_options: StorageOptions = ...,
        timeout: float = ...,
    ) -> pyarrow.Table: ...

    @overload
    def logged_features(
        self,
        service: str,
        *,
        since: str | float | timedelta | datetime = ...,
        as_training_set: Literal[True],
        access: Access | None = ...,
        storage_options: StorageOptions = ...,
        timeout: float = ...,
    ) -> TrainingSet: ...

    def logged_features(
        self,
        service: str,
        *,
        since: str | float | timedelta | datetime = "1d",
        as_training_set: bool = False,
        access: Access | None = None,
        storage_options: StorageOptions = None,
        timeout: float = 300.0,
    ) -> pyarrow.Table | TrainingSet:
        """Returns the features that a service has really served, so that you can train on them.

        The service must log lookups, for example with `log: 100%` in its definition. The result covers all
        regions, and includes the logged lookups that were answered before this call. Lookups of erased
        keys are left out.

        Args:
            service: The name of the feature service.
            since: The period to read, which ends now. See `Client.skew_report`. Its lookups must fit into
                memory.
            as_training_set: Whether to return the same rows as a `TrainingSet`. That gives you the model's
                matrix, and a manifest for `Client.register_model`.
            access, storage_options, timeout: See `Client.training_set`.

        Returns:
            An Arrow table with one row for each row that was looked up, oldest lookup first. Its columns are
            `request_id`, `lookup_time`, `lookup_region`, `lookup_row` (the index in the lookup's `rows`), the
            join keys, and then the features as in `LookupResult.to_arrow`. A join key that is named like one
            of the first four gets the prefix "key:". The table is empty if no lookup was logged.

        Raises:
            InvalidArgument: With `as_training_set`, a feature's definition, TTL or default has changed since
                one of the lookups.
            Error: Any error that `Client.training_set` raises.

        Examples:
            client.lookup("feed_v2", shared={"user_id": 7}, rows={"article_id": ids}, request_id="r-17")
            served = client.logged_features("feed_v2", since="1d").to_pandas()
            examples = served.merge(clicks, on=["request_id", "article_id"], how="left")
        """
        # Model servers never need these modules, so `import atoll` leaves them out.
        from .._monitoring.logged_features import read_logged_features
        from .._monitoring.lookup_log import MARGIN_MICROS, LookupLog

        status = self._run(read_history_status(self._core, timeout))
        start = max(status.now_us - _to_period(since, status.now_us, self._core.zone), 0)
        plan = self._run(describe_training_set(self._core, service, None, timeout))
        _, service_revision = self._run(read_revisions(self._core, service, timeout))
        flush = self._new_flush(list_paths(plan.views, with_lookups=True), timeout)
        with self._access_history(access, storage_options, timeout) as tables:
            # The clock of another gateway may be ahead.
            log = LookupLog(service, start, status.now_us + MARGIN_MICROS, tables)
            logged = read_logged_features(
                log, plan, status, service_revision, flush, needs_coverage=as_training_set
            )
        return logged.to_training_set(self._core.project, service) if as_training_set else logged.to_arrow()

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


def _to_period(since: str | float | timedelta | datetime, now_micros: int, zone: ZoneInfo | None) -> int:
    """Returns the microseconds from the beginning of a period until now."""
    if not isinstance(since, datetime):
        return round(parse_seconds(since, "since") * 1e6)
    return now_micros - datetime_to_micros("since", since, zone)
