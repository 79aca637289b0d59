"""Converts Feast's feature views into Atoll's definitions.

Names and types are those of `atoll import feast`, so that a repository can use both.
"""

from __future__ import annotations

import logging
import re
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from datetime import timedelta
from typing import Any

import atoll
from feast import FeatureView, Field
from feast.feature_view import DUMMY_ENTITY_ID
from feast.value_type import ValueType

from ._names import (
    CREATED_TAG,
    DELETED_TAG,
    DESCRIPTION_BYTES,
    ENTITY_TAG,
    LABEL_BYTES,
    NAME_LENGTH,
    PROJECT_TAG,
    RESERVED_TAGS,
    VIEW_TAG,
    Project,
    check_distinct,
    check_project,
    check_view,
    describe_feature,
    find_view,
    read_tags,
    record_view,
    shorten,
    to_name,
    to_record,
)

logger = logging.getLogger(__name__)

# The server's longest ttl. Event times start in 1971, so a longer one lets nothing expire.
LONGEST_TTL = timedelta(days=36_500)
# The elements of the server's longest vector.
LONGEST_VECTOR = 16_384
# The server allows 32 tags. The others are left for the records of Feast's names.
FEAST_TAGS = 27

# How Atoll stores the scalar types of Feast: its type, and the field of Feast's `Value` that has the value.
SCALARS = {
    ValueType.BYTES: ("bytes", "bytes_val"),
    ValueType.PDF_BYTES: ("bytes", "bytes_val"),
    ValueType.IMAGE_BYTES: ("bytes", "bytes_val"),
    ValueType.STRING: ("string", "string_val"),
    ValueType.INT32: ("int32", "int32_val"),
    ValueType.INT64: ("int64", "int64_val"),
    ValueType.DOUBLE: ("float64", "double_val"),
    ValueType.FLOAT: ("float32", "float_val"),
    ValueType.BOOL: ("bool", "bool_val"),
    ValueType.UNIX_TIMESTAMP: ("timestamp", "unix_timestamp_val"),
    ValueType.JSON: ("string", "json_val"),
    ValueType.UUID: ("string", "uuid_val"),
    ValueType.TIME_UUID: ("string", "time_uuid_val"),
    ValueType.DECIMAL: ("string", "decimal_val"),
}


@dataclass(frozen=True)
class StoredType:
    """How Atoll stores a feature or join key.

    Attributes:
        element: The type of the value, or of the elements of a list.
        field: The field of Feast's `Value` that has the value. Empty: Atoll has no such type, and stores the
            serialized `Value` as bytes.
        is_list: Whether the value is a list.
        dimension: The number of elements, if all lists have the same.
    """

    element: str
    field: str
    is_list: bool = False
    dimension: int = 0

    @classmethod
    def of(cls, field: Field) -> StoredType:
        kind = field.dtype.to_value_type()
        if kind in SCALARS:
            return cls(*SCALARS[kind])
        element = ValueType.__members__.get(kind.name.removesuffix("_LIST"))
        if element not in SCALARS:
            return cls("bytes", "")
        name, value_field = SCALARS[element]
        dimension = field.vector_length if kind is ValueType.FLOAT_LIST else 0
        return cls(name, value_field.replace("_val", "_list_val"), is_list=True, dimension=dimension)

    @property
    def name(self) -> str:
        """The type in a definition file."""
        if self.dimension:
            return f"vector<{self.element}, {self.dimension}>"
        return f"list<{self.element}>" if self.is_list else self.element


def join_keys(view: FeatureView) -> dict[str, StoredType]:
    """Returns the join keys of a view with their types.

    A view without entities has only one row. In Feast, its key is an empty string.
    """
    keys = {column.name: StoredType.of(column) for column in view.entity_columns}
    return keys or {DUMMY_ENTITY_ID: StoredType(*SCALARS[ValueType.STRING])}


def add_views(
    project: Project, views: Sequence[FeatureView], known: dict[str, Any], has_ttl: bool
) -> dict[str, Any]:
    """Returns a definition file with `views` and their entities.

    Args:
        known: The present definitions. A view keeps its entity, and views with equal entities share one.
        has_ttl: Whether the views keep their ttl. Otherwise their values never expire.

    Raises:
        atoll.InvalidArgument: A name is the same as another one in Atoll, or a setting is invalid.
    """
    check_project(project, known)
    check_distinct("feature views", (view.name for view in views))
    entities = {entity["name"]: entity for entity in known["entities"]}
    definitions = []
    for view in views:
        present = find_view(view, known)
        check_view(project, view, present)
        entity = _find_entity(view, present, entities)
        entities[entity["name"]] = entity
        records = [f"{key}={value}" for key, value in record_view(project, view).items()]
        if present is None or CREATED_TAG in read_tags(present):
            records.append(CREATED_TAG)
        definitions.append(
            {
                "name": to_name(view.name),
                "entity": entity["name"],
                "ttl": _convert_ttl(view) if has_ttl else "none",
                "owner": shorten(view.owner, LABEL_BYTES),
                "description": shorten(view.description, DESCRIPTION_BYTES),
                "tags": _convert_tags(view) + records,
                "features": [_define_feature(view, feature) for feature in view.features],
            }
        )
    used = {view["entity"] for view in definitions}
    return {
        "project": project.name,
        "entities": [entities[name] for name in sorted(used)],
        "views": definitions,
    }


def _find_entity(
    view: FeatureView, present: dict[str, Any] | None, entities: dict[str, Any]
) -> dict[str, Any]:
    """Returns the entity with the view's join keys: that of the present view, or one named after Feast's."""
    keys = {to_name(name): stored.name for name, stored in join_keys(view).items()}
    record = to_record(",".join(view.entities))

    def has_keys(name: str) -> bool:
        return {key["name"]: key["type"] for key in entities[name]["keys"]} == keys

    if present is not None and "entity" in present and has_keys(present["entity"]):
        return entities[present["entity"]]
    base = name = to_name("_".join(view.entities))
    number = 2
    while name in entities:
        if has_keys(name) and read_tags(entities[name]).get(ENTITY_TAG, record) == record:
            return entities[name]
        suffix = f"_{number}"
        name, number = base[: NAME_LENGTH - len(suffix)] + suffix, number + 1
    return {
        "name": name,
        "keys": [{"name": key, "type": keys[key]} for key in keys],
        "tags": [f"{ENTITY_TAG}={record}"],
    }


def _convert_ttl(view: FeatureView) -> str:
    # Zero means no ttl in Feast. On-demand views that are written to the online store cannot have one.
    ttl: timedelta | None = getattr(view, "ttl", None)
    if not ttl or ttl > LONGEST_TTL:
        return "none"
    if ttl < timedelta(0):
        raise atoll.InvalidArgument(
            f"feature view {view.name!r} has a negative ttl; use a positive one, or zero for none",
            reason="INVALID_DEFINITION",
        )
    return f"{max(ttl // timedelta(milliseconds=1), 1)}ms"


def _convert_tags(view: FeatureView) -> list[str]:
    """Returns the tags that fit. They are information for people, and Feast's registry keeps all of them."""
    tags = (f"{key}={value}" if value else key for key, value in sorted(view.tags.items()))
    allowed = (tag for tag in tags if tag and tag.partition("=")[0] not in RESERVED_TAGS)
    return list(dict.fromkeys(shorten(tag, LABEL_BYTES) for tag in allowed))[:FEAST_TAGS]


def _define_feature(view: FeatureView, feature: Field) -> dict[str, Any]:
    stored = StoredType.of(feature)
    if stored.dimension > LONGEST_VECTOR:
        raise atoll.InvalidArgument(
            f"Atoll refuses feature view {view.name!r}: feature {feature.name!r} has a vector_length above"
            f" {LONGEST_VECTOR}; remove vector_length to store it as a list",
            reason="INVALID_DEFINITION",
        )
    return {"name": to_name(feature.name), "type": stored.name, "description": describe_feature(feature)}


@dataclass(frozen=True)
class Removal:
    """The views and entities that a deletion in Feast removes from Atoll, as definitions."""

    views: list[dict[str, Any]]
    entities: list[dict[str, Any]]

    @property
    def objects(self) -> set[str]:
        """The objects as a plan names them."""
        views = {f"view {view['name']}@1" for view in self.views}
        return views | {f"entity {entity['name']}" for entity in self.entities}

    def subtract_from(self, known: dict[str, Any]) -> dict[str, Any]:
        """Returns all other definitions, of whatever kind."""
        return {
            **known,
            "entities": [entity for entity in known["entities"] if entity not in self.entities],
            "views": [view for view in known["views"] if view not in self.views],
        }

    def mark_as_deleted(self, project: Project) -> dict[str, Any]:
        """Returns a definition file that keeps the views, but hides their rows from Feast."""
        views = [{**view, "tags": list(dict.fromkeys([*view["tags"], DELETED_TAG]))} for view in self.views]
        return {"project": project.name, "views": views}


def plan_removal(project: Project, views: Iterable[FeatureView], known: dict[str, Any]) -> Removal:
    """Selects those of `views` that this project has created, and Feast's entities that only those have.

    Raises:
        ValueError: A feature service in Atoll reads one of the views.
    """
    removed = []
    for view in views:
        present = find_view(view, known)
        if present is None:
            continue
        tags = read_tags(present)
        is_same = tags.get(PROJECT_TAG) == project.record and tags.get(VIEW_TAG) == to_record(view.name)
        if not is_same or CREATED_TAG not in tags:
            logger.warning(
                "View %s stays in Atoll with its rows, because feature view %r of Feast did not create it.",
                present["name"],
                view.name,
            )
            continue
        for service in known["services"]:
            parts = service.get("features", []) + service.get("inputs", [])
            # A role is a mapping.
            references = (part if isinstance(part, str) else part["features"] for part in parts)
            if any(re.match(f"{present['name']}(@1)?:", reference) for reference in references):
                raise ValueError(
                    f"feature view {view.name} cannot be deleted, because feature service {service['name']}"
                    " reads it in Atoll; remove the service from your definition files, and apply them with"
                    " --prune"
                )
        removed.append(present)
    remaining = [view for view in known["views"] if view not in removed]
    unused = {view["entity"] for view in removed} - {view.get("entity") for view in remaining}
    entities = [it for it in known["entities"] if it["name"] in unused and ENTITY_TAG in read_tags(it)]
    return Removal(removed, entities)
