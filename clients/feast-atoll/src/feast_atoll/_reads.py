"""Reads of the online store: Feast's requests as lookups, and their results as Feast's responses."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from typing import Any

import atoll
import numpy as np
from feast import FeatureView, utils
from feast.feature_view import DUMMY_ENTITY_ID, DUMMY_ENTITY_VAL
from feast.metrics import track_feature_statuses
from feast.online_response import TIMESTAMP_POSTFIX, OnlineResponse
from feast.protos.feast.serving.ServingService_pb2 import GetOnlineFeaturesResponse
from feast.protos.feast.types.EntityKey_pb2 import EntityKey
from feast.protos.feast.types.Value_pb2 import Value
from feast.type_map import feast_value_type_to_python_type
from feast.value_type import ValueType

from ._definitions import SCALARS, StoredType, join_keys
from ._names import to_name
from ._values import ReadColumn, encode_column, encode_event_times, to_key_column, to_values

# The server's limit for one lookup.
LOOKUP_ROWS = 10_000

EPOCH = datetime(1970, 1, 1, tzinfo=UTC)

# A plain number is quicker to find than a member of an enum.
PRESENT, NULL_VALUE = int(atoll.Status.PRESENT), int(atoll.Status.NULL_VALUE)

# The types whose values are the same in Python as in the field of Feast's `Value`.
PLAIN_FIELDS = {
    kind: SCALARS[kind][1]
    for kind in (
        ValueType.BOOL,
        ValueType.INT32,
        ValueType.INT64,
        ValueType.FLOAT,
        ValueType.DOUBLE,
        ValueType.STRING,
        ValueType.BYTES,
    )
}


@dataclass
class Lookup:
    """A lookup for all views whose join keys have the same values.

    Attributes:
        sources: For each join key in Atoll, the name of the request's column. They differ if a feature
            service maps join keys.
        keys: The values of the join keys.
        views: The views, each with the requested features.
        positions: The place of each view in the request.
        features: The types of the features, by "view:feature".
    """

    sources: dict[str, str] = field(default_factory=dict)
    keys: dict[str, Any] = field(default_factory=dict)
    views: list[tuple[FeatureView, list[str]]] = field(default_factory=list)
    positions: list[int] = field(default_factory=list)
    features: dict[str, StoredType] = field(default_factory=dict)

    def add(self, view: FeatureView, features: list[str], position: int = 0) -> None:
        self.views.append((view, features))
        self.positions.append(position)
        fields = {item.name: item for item in view.features}
        for feature in features:
            self.features[_reference(view, feature)] = StoredType.of(fields[feature])

    def requests(self, timeout: float) -> Iterator[dict[str, Any]]:
        """Yields the arguments for `atoll.Client.lookup`: once for each 10,000 rows.

        A key that all rows have in common is shared: Atoll reads and returns its features only once.
        """
        shared = {
            key: column[0]
            for key, column in self.keys.items()
            if isinstance(column, list) and column.count(column[0]) == len(column)
        }
        if len(shared) == len(self.keys):
            shared = {}
        rows = {key: column for key, column in self.keys.items() if key not in shared}
        for start in range(0, len(next(iter(rows.values()))), LOOKUP_ROWS):
            yield {
                "features": list(self.features),
                "shared": shared,
                "rows": {key: column[start : start + LOOKUP_ROWS] for key, column in rows.items()},
                "event_times": True,
                "timeout": timeout,
            }

    def read_columns(self, result: atoll.LookupResult) -> dict[str, ReadColumn]:
        """Returns the columns of the result by "view:feature"."""
        statuses = np.ascontiguousarray(result.statuses.T)
        missing = (statuses != PRESENT) & ~result.defaulted.T
        event_times = np.ascontiguousarray(result.event_times.T)
        return {
            name: ReadColumn(stored, result.values(name), statuses[index], missing[index], event_times[index])
            for index, (name, stored) in enumerate(self.features.items())
        }


def _reference(view: FeatureView, feature: str) -> str:
    return f"{to_name(view.name)}:{to_name(feature)}"


def plan_lookups(
    requested: Iterable[tuple[FeatureView, list[str]]], join_key_values: Mapping[str, Sequence[Value]]
) -> list[Lookup]:
    """Returns as few lookups as possible: one, unless a feature service maps join keys.

    Raises:
        KeyError: The request has no values for a join key.
    """
    lookups: list[Lookup] = []
    for position, (view, features) in enumerate(requested):
        aliases = view.projection.join_key_map
        sources = {to_name(key): aliases.get(key, key) for key in join_keys(view)}
        missing = [source for source in sources.values() if not join_key_values.get(source)]
        if missing:
            raise KeyError(
                f"Missing join key values for keys: {missing}. Feature view {view.name} needs them."
            )
        for lookup in lookups:
            if all(lookup.sources.get(key, source) == source for key, source in sources.items()):
                break
        else:
            lookup = Lookup()
            lookups.append(lookup)
        for key, source in sources.items():
            if key not in lookup.keys:
                lookup.sources[key] = source
                lookup.keys[key] = to_key_column(join_key_values[source], source)
        lookup.add(view, features, position)
    return lookups


def add_to_response(
    response: GetOnlineFeaturesResponse,
    lookups: list[tuple[Lookup, list[atoll.LookupResult]]],
    full_feature_names: bool,
    include_versions: bool,
) -> None:
    """Adds the results of all lookups to the response of `get_online_features`, in the request's order."""
    views: dict[int, tuple[FeatureView, list[str], list[dict[str, ReadColumn]]]] = {}
    row_count = 0
    for lookup, results in lookups:
        parts = [lookup.read_columns(result) for result in results]
        row_count = sum(result.row_count for result in results)
        for position, (view, features) in zip(lookup.positions, lookup.views):
            views[position] = (view, features, parts)
    encoded_times: dict[bytes, bytes] = {}
    for position in sorted(views):
        view, features, parts = views[position]
        start = len(response.results)
        # Without rows, this only adds the names of the features, and an empty vector for each.
        utils._populate_response_from_feature_data(
            features, [], [], response, full_feature_names, view, 0, include_versions
        )
        missing_count = 0
        for vector, feature in zip(response.results[start:], features):
            for columns in parts:
                column = columns[_reference(view, feature)]
                times = column.event_times.tobytes()
                if times not in encoded_times:
                    encoded_times[times] = encode_event_times(column.event_times)
                vector.MergeFromString(encode_column(column, encoded_times[times]))
                missing_count += int(np.count_nonzero(column.missing))
        track_feature_statuses(view.name, len(features) * row_count - missing_count, missing_count)


class AtollOnlineResponse(OnlineResponse):
    """The response of `get_online_features`. It converts to Python values in a twentieth of Feast's time."""

    def to_dict(self, include_event_timestamps: bool = False) -> dict[str, Any]:
        response: dict[str, list[Any]] = {}
        for name, vector in zip(self.proto.metadata.feature_names.val, self.proto.results):
            kind = self._feature_types.get(name)
            field = None if kind is None else PLAIN_FIELDS.get(kind)
            if field is None:
                response[name] = [feast_value_type_to_python_type(value, kind) for value in vector.values]
            else:
                response[name] = [
                    getattr(value, field)
                    if value.HasField(field)
                    else feast_value_type_to_python_type(value, kind)
                    for value in vector.values
                ]
            if include_event_timestamps:
                response[name + TIMESTAMP_POSTFIX] = [time.seconds for time in vector.event_timestamps]
        return response


def plan_online_read(
    view: FeatureView, keys: Sequence[EntityKey], requested_features: list[str] | None
) -> Lookup:
    """Returns the lookup for `online_read`, which reads one view."""
    columns = to_key_values(keys).items()
    lookup = Lookup(keys={to_name(name): to_key_column(values, name) for name, values in columns})
    lookup.add(view, requested_features or [item.name for item in view.features])
    return lookup


def to_key_values(keys: Sequence[EntityKey]) -> dict[str, list[Value]]:
    """Returns the values of each join key. The only row of a view without entities can come without one."""
    only_row = {DUMMY_ENTITY_ID: Value(string_val=DUMMY_ENTITY_VAL)}
    rows = [dict(zip(key.join_keys, key.entity_values)) or only_row for key in keys]
    return {name: [row[name] for row in rows] for name in rows[0]}


def to_rows(
    lookup: Lookup, result: atoll.LookupResult
) -> list[tuple[datetime | None, dict[str, Value] | None]]:
    """Returns the event time and the present values of each row, as `online_read` does."""
    [(view, features)] = lookup.views
    columns = lookup.read_columns(result)
    rows: list[dict[str, Value]] = [{} for _ in range(result.row_count)]
    times: list[datetime | None] = [None] * result.row_count
    for feature in features:
        column = columns[_reference(view, feature)]
        values = to_values(column)
        micros = column.event_times.astype(np.int64).tolist()
        for row in np.flatnonzero(~column.missing | (column.statuses == NULL_VALUE)).tolist():
            rows[row][feature] = values[row]
            times[row] = EPOCH + timedelta(microseconds=micros[row])
    return [(time, row or None) for time, row in zip(times, rows)]
