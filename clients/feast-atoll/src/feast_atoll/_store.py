"""The online store: carries out Feast's operations with `atoll.Client`."""

from __future__ import annotations

import copy
import logging
import re
import warnings
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from datetime import datetime
from typing import Any, Literal

import atoll
from feast import Entity, FeatureService, FeatureView, RepoConfig
from feast.infra.online_stores.online_store import OnlineStore
from feast.infra.supported_async_methods import SupportedAsyncMethods
from feast.online_response import OnlineResponse
from feast.protos.feast.serving.ServingService_pb2 import GetOnlineFeaturesResponse
from feast.protos.feast.types.EntityKey_pb2 import EntityKey
from feast.protos.feast.types.Value_pb2 import Value
from feast.repo_config import FeastConfigBaseModel

from ._definitions import StoredType, add_views, join_keys, plan_removal
from ._names import Project, check_view, find_view, to_name
from ._reads import (
    AtollOnlineResponse,
    add_to_response,
    plan_lookups,
    plan_online_read,
    to_key_values,
    to_rows,
)
from ._values import to_column

# How often a change of definitions is repeated because somebody else changed others at the same time.
APPLY_ATTEMPTS = 10

# The place of an error in the generated definitions, which the user never sees.
ERROR_PLACE = re.compile(
    r"(definitions(:\d+)*: )?((entities|views)\[\d+\](\.(?P<list>keys|features)\[(?P<index>\d+)\])?[.\w]*: )?"
)

logger = logging.getLogger(__name__)

WrittenRow = tuple[EntityKey, dict[str, Value], datetime, datetime | None]
ReadRow = tuple[datetime | None, dict[str, Value] | None]


class AtollOnlineStoreConfig(FeastConfigBaseModel):
    """The settings in the `online_store` section of `feature_store.yaml`."""

    type: Literal["feast_atoll.AtollOnlineStore"] = "feast_atoll.AtollOnlineStore"

    address: str | None = None
    """The HOST:PORT of an Atoll gateway, or a comma-separated list with the nearest gateway first. Use
    https://HOST:PORT for TLS. Default: the environment variable ATOLL_GATEWAY, or 127.0.0.1:6570."""

    token: str | None = None
    """The access token, for secure clusters. The address of another machine then needs https://, or
    http:// for a network that you trust. Default: the environment variable ATOLL_TOKEN."""

    token_file: str | None = None
    """A file to read the access token from, instead of `token`, if another program renews the token.
    Default: the environment variable ATOLL_TOKEN_FILE."""

    ca_file: str | None = None
    """The path of the cluster's CA certificate, for TLS. Default: the environment variable ATOLL_CA_FILE."""

    client_certificate_file: str | None = None
    """The path of a PEM file with a client certificate, for gateways that require mutual TLS. Default: the
    environment variable ATOLL_CLIENT_CERTIFICATE_FILE."""

    client_key_file: str | None = None
    """The path of a PEM file with the client certificate's private key. Default: the environment variable
    ATOLL_CLIENT_KEY_FILE."""

    project: str | None = None
    """The project in Atoll. Default: the name of the Feast project."""

    enforce_ttl: bool = True
    """Whether values that are older than the ttl of their feature view count as missing. Feast's other online
    stores return such values. Run `feast apply` after you change this setting."""

    read_timeout: float = 1.0
    """The time limit for a read in seconds, including retries."""

    write_timeout: float = 30.0
    """The time limit for each write request in seconds. A request contains up to 10,000 rows."""


class AtollOnlineStore(OnlineStore):
    """A Feast online store that keeps its features in Atoll.

    `feast apply` creates the feature views in Atoll, and `get_online_features` reads all requested views in
    one lookup. Values that are older than their view's `ttl` count as missing, unless you set `enforce_ttl:
    false`.
    """

    def __init__(self) -> None:
        # Feast can use one store for several projects.
        self._clients: dict[str, atoll.Client] = {}
        self._async_clients: dict[str, atoll.AsyncClient] = {}
        self._checked_views: set[tuple[object, ...]] = set()

    @property
    def async_supported(self) -> SupportedAsyncMethods:
        return SupportedAsyncMethods(read=True, write=True)

    def update(
        self,
        config: RepoConfig,
        tables_to_delete: Sequence[FeatureView],
        tables_to_keep: Sequence[FeatureView],
        entities_to_delete: Sequence[Entity],
        entities_to_keep: Sequence[Entity],
        partial: bool,
    ) -> None:
        if tables_to_delete:
            self._change(config, _remove_views, tables_to_delete)
        if tables_to_keep:
            self._change(config, _add_views, tables_to_keep)

    def teardown(self, config: RepoConfig, tables: Sequence[FeatureView], entities: Sequence[Entity]) -> None:
        self._change(config, _remove_views, tables)

    def online_write_batch(
        self,
        config: RepoConfig,
        table: FeatureView,
        data: list[WrittenRow],
        progress: Callable[[int], Any] | None,
    ) -> None:
        if data:
            client = self._connect_for(config, [table], _settings(config).write_timeout)
            with _rewording_rejections(table, data):
                client.write(**_new_write(config, table, data))
        if progress:
            progress(len(data))

    async def online_write_batch_async(
        self,
        config: RepoConfig,
        table: FeatureView,
        data: list[WrittenRow],
        progress: Callable[[int], Any] | None,
    ) -> None:
        if data:
            client = await self._connect_async_for(config, [table], _settings(config).write_timeout)
            with _rewording_rejections(table, data):
                await client.write(**_new_write(config, table, data))
        if progress:
            progress(len(data))

    def online_read(
        self,
        config: RepoConfig,
        table: FeatureView,
        entity_keys: list[EntityKey],
        requested_features: list[str] | None = None,
    ) -> list[ReadRow]:
        if not entity_keys:
            return []
        lookup = plan_online_read(table, entity_keys, requested_features)
        timeout = _settings(config).read_timeout
        requests, client = lookup.requests(timeout), self._connect_for(config, [table], timeout)
        return [row for request in requests for row in to_rows(lookup, client.lookup(**request))]

    async def online_read_async(
        self,
        config: RepoConfig,
        table: FeatureView,
        entity_keys: list[EntityKey],
        requested_features: list[str] | None = None,
    ) -> list[ReadRow]:
        if not entity_keys:
            return []
        lookup = plan_online_read(table, entity_keys, requested_features)
        timeout = _settings(config).read_timeout
        requests, client = lookup.requests(timeout), await self._connect_async_for(config, [table], timeout)
        return [row for request in requests for row in to_rows(lookup, await client.lookup(**request))]

    def _read_features_per_fv(
        self,
        config: RepoConfig,
        grouped_refs: list[tuple[FeatureView, list[str]]],
        join_key_values: dict[str, list[Value]],
        entity_name_to_join_key_map: dict[str, str],
        online_features_response: GetOnlineFeaturesResponse,
        full_feature_names: bool,
        include_feature_view_version_metadata: bool,
    ) -> None:
        """Reads all views of a request at once. Feast calls this for `get_online_features`."""
        timeout = _settings(config).read_timeout
        client = self._connect_for(config, (view for view, _ in grouped_refs), timeout)
        lookups = [
            (lookup, [client.lookup(**request) for request in lookup.requests(timeout)])
            for lookup in plan_lookups(grouped_refs, join_key_values)
        ]
        add_to_response(
            online_features_response, lookups, full_feature_names, include_feature_view_version_metadata
        )

    async def _read_features_per_fv_async(
        self,
        config: RepoConfig,
        grouped_refs: list[tuple[FeatureView, list[str]]],
        join_key_values: dict[str, list[Value]],
        entity_name_to_join_key_map: dict[str, str],
        online_features_response: GetOnlineFeaturesResponse,
        full_feature_names: bool,
        include_feature_view_version_metadata: bool,
    ) -> None:
        timeout = _settings(config).read_timeout
        client = await self._connect_async_for(config, (view for view, _ in grouped_refs), timeout)
        lookups = []
        for lookup in plan_lookups(grouped_refs, join_key_values):
            lookups.append((lookup, [await client.lookup(**request) for request in lookup.requests(timeout)]))
        add_to_response(
            online_features_response, lookups, full_feature_names, include_feature_view_version_metadata
        )

    def get_online_features(
        self, config: RepoConfig, features: list[str] | FeatureService, *arguments: Any, **options: Any
    ) -> OnlineResponse:
        response = super().get_online_features(config, _without_vectors(features), *arguments, **options)
        return AtollOnlineResponse(response.proto, response._feature_types)

    async def get_online_features_async(
        self, config: RepoConfig, features: list[str] | FeatureService, *arguments: Any, **options: Any
    ) -> OnlineResponse:
        features = _without_vectors(features)
        response = await super().get_online_features_async(config, features, *arguments, **options)
        return AtollOnlineResponse(response.proto, response._feature_types)

    def write_precomputed_vector(self, *arguments: Any, **options: Any) -> None:
        """Does nothing. Feast precomputes the vectors of a service because it reads view by view."""

    async def close(self) -> None:
        while self._clients:
            self._clients.popitem()[1].close()
        while self._async_clients:
            await self._async_clients.popitem()[1].close()

    def _connect(self, config: RepoConfig) -> atoll.Client:
        project = _project(config).name
        if project not in self._clients:
            self._clients[project] = atoll.Client(**_connection(config))
        return self._clients[project]

    def _connect_for(self, config: RepoConfig, views: Iterable[FeatureView], timeout: float) -> atoll.Client:
        """Returns the client, after checking once that the rows of these views are their own.

        Feast's registry can keep a view although `update` has refused it.
        """
        client = self._connect(config)
        if unchecked := self._find_unchecked(config, views):
            self._check_views(config, unchecked, client.definitions(timeout=timeout))
        return client

    async def _connect_async_for(
        self, config: RepoConfig, views: Iterable[FeatureView], timeout: float
    ) -> atoll.AsyncClient:
        project = _project(config).name
        if project not in self._async_clients:
            self._async_clients[project] = atoll.AsyncClient(**_connection(config))
        client = self._async_clients[project]
        if unchecked := self._find_unchecked(config, views):
            self._check_views(config, unchecked, await client.definitions(timeout=timeout))
        return client

    def _find_unchecked(self, config: RepoConfig, views: Iterable[FeatureView]) -> list[FeatureView]:
        return [view for view in views if _list_names(config, view) not in self._checked_views]

    def _check_views(self, config: RepoConfig, views: list[FeatureView], known: atoll.Definitions) -> None:
        for view in views:
            present = find_view(view, known.content)
            check_view(_project(config), view, present)
            if present is not None:
                self._checked_views.add(_list_names(config, view))

    def _change(
        self,
        config: RepoConfig,
        change: Callable[[atoll.Client, RepoConfig, Sequence[FeatureView], atoll.Definitions], None],
        views: Sequence[FeatureView],
    ) -> None:
        """Calls `change` with the present definitions, and again if these change in the meantime."""
        client = self._connect(config)
        self._checked_views.clear()
        for attempt in range(1, APPLY_ATTEMPTS + 1):
            try:
                return change(client, config, views, _read_definitions(client, _project(config).name))
            except atoll.Error as error:
                if error.reason != "REVISION_CHANGED" or attempt == APPLY_ATTEMPTS:
                    raise


def _apply(client: atoll.Client, definitions: Any, revision: int) -> None:
    """`feast apply` cannot confirm a shorter ttl, so that gets a warning instead. It can still be undone."""
    try:
        client.apply(definitions, expect_revision=revision)
    except atoll.Error as error:
        if error.reason != "INCOMPATIBLE_CHANGE":
            raise
        plan = client.plan(definitions)
        breaking = [change for change in plan.changes if change.breaks_readers]
        if not breaking or not all(f"{change.object}: ttl " in change.summary for change in breaking):
            raise
        client.apply(definitions, break_readers=True, expect_revision=revision)
        warnings.warn("; ".join(plan.warnings), stacklevel=2)


def _add_views(
    client: atoll.Client, config: RepoConfig, views: Sequence[FeatureView], known: atoll.Definitions
) -> None:
    project, has_ttl = _project(config), _settings(config).enforce_ttl
    definitions = add_views(project, views, known.content, has_ttl)
    try:
        _apply(client, definitions, known.revision)
    except atoll.Error as error:
        if error.reason not in ("INVALID_DEFINITION", "INCOMPATIBLE_CHANGE"):
            raise
        # The server names places in the generated definitions. A plan for each view finds Feast's object.
        for view in views:
            if errors := _find_errors(client, view, add_views(project, [view], known.content, has_ttl)):
                message = f"Atoll refuses feature view {view.name!r}: {errors}"
                if error.reason == "INCOMPATIBLE_CHANGE":
                    message += ". Feast cannot select versions, so give the feature view another name instead"
                raise type(error)(message, reason=error.reason, argument=view.name) from None
        raise


def _find_errors(client: atoll.Client, view: FeatureView, definitions: dict[str, Any]) -> str:
    """Returns why Atoll refuses the definitions of a view, or an empty text."""
    try:
        errors = client.plan(definitions).errors
    except atoll.InvalidArgument as error:
        errors = [error.message]

    def name_object(place: re.Match[str]) -> str:
        if place["list"] == "features":
            return f"feature {view.features[int(place['index'])].name!r}: "
        if place["list"] == "keys":
            return f"join key {list(join_keys(view))[int(place['index'])]!r}: "
        return ""

    return "; ".join(ERROR_PLACE.sub(name_object, error) for error in errors)


def _remove_views(
    client: atoll.Client, config: RepoConfig, views: Sequence[FeatureView], known: atoll.Definitions
) -> None:
    removal = plan_removal(_project(config), views, known.content)
    if not removal.views:
        return
    # Only pruning removes a view, and it also removes objects that the server or the client does not list.
    remaining = removal.subtract_from(known.content)
    others = {change.object for change in client.plan(remaining, prune=True).changes} - removal.objects
    if not others:
        client.apply(remaining, prune=True, break_readers=True, expect_revision=known.revision)
        return
    client.apply(removal.mark_as_deleted(_project(config)), expect_revision=known.revision)
    logger.warning(
        "Atoll keeps the rows of %s, because removing them would also change %s. To remove them, run"
        " `atoll apply --prune` with definition files that have all other objects of the project.",
        ", ".join(f"view {view['name']}" for view in removal.views),
        ", ".join(sorted(others)),
    )


def _list_names(config: RepoConfig, view: FeatureView) -> tuple[object, ...]:
    """Returns all names that `check_view` compares."""
    return (config.project, view.name, *[field.name for field in (*view.entity_columns, *view.features)])


def _settings(config: RepoConfig) -> AtollOnlineStoreConfig:
    return config.online_store  # type: ignore[return-value]


def _project(config: RepoConfig) -> Project:
    return Project(config.project, _settings(config).project)


def _connection(config: RepoConfig) -> dict[str, Any]:
    settings = _settings(config)
    return {
        "address": settings.address,
        "project": _project(config).name,
        # Feast's times have no zone, and are in UTC whatever ATOLL_TIME_ZONE says.
        "time_zone": "UTC",
        "token": settings.token,
        "token_file": settings.token_file,
        "ca_file": settings.ca_file,
        "client_certificate_file": settings.client_certificate_file,
        "client_key_file": settings.client_key_file,
    }


def _read_definitions(client: atoll.Client, project: str) -> atoll.Definitions:
    try:
        return client.definitions()
    except atoll.NotFound:
        revision = client.plan({"project": project}).revision
        return atoll.Definitions(revision, {"project": project, "entities": [], "views": [], "services": []})


def _new_write(config: RepoConfig, view: FeatureView, rows: list[WrittenRow]) -> dict[str, Any]:
    """Returns the arguments for `atoll.Client.write`."""
    types = join_keys(view)
    columns: dict[str, Any] = {
        to_name(key): to_column(values, types[key], key)
        for key, values in to_key_values([row[0] for row in rows]).items()
    }
    for feature in view.features:
        if feature.name in rows[0][1]:
            values = [row[1].get(feature.name) for row in rows]
            columns[to_name(feature.name)] = to_column(values, StoredType.of(feature), feature.name)
    return {
        "view": to_name(view.name),
        "data": {**columns, "event_time": [row[2] for row in rows]},
        "timeout": _settings(config).write_timeout,
    }


@contextmanager
def _rewording_rejections(view: FeatureView, rows: list[WrittenRow]) -> Iterator[None]:
    """Names Feast's view, and leaves out the advice on `on_rejected`, which Feast's users cannot pass."""
    try:
        yield
    except atoll.RowsRejected as error:
        result, first = error.result, error.result.rejected_rows[0]
        reworded = atoll.RowsRejected(
            f"Atoll rejected {len(result.rejected_rows)} of {len(rows)}"
            f" {'row' if len(rows) == 1 else 'rows'} of feature view {view.name}; the first one is row"
            f" {first.row}: {first.message}. It has written {result.accepted}; resolve the cause, and write"
            " all rows again",
            reason=error.reason,
            argument=error.argument,
        )
        reworded.result = result
        raise reworded from None


def _without_vectors(features: list[str] | FeatureService) -> list[str] | FeatureService:
    """Returns a service that reads its views and no precomputed vectors, which this store does not need."""
    if isinstance(features, FeatureService) and features.precompute_online:
        features = copy.copy(features)
        features.precompute_online = False
    return features
