"""The manifest of a training set, which pins the definitions that it was built with."""

from __future__ import annotations

import re
from collections.abc import Mapping
from copy import deepcopy
from dataclasses import dataclass, replace
from typing import Any, cast

from google.protobuf import json_format

from .. import _messages as messages
from .._data.features import format_micros, parse_micros
from .._plan.primitives import check_plan, list_field_names, name_key_field
from .._scans.stream_timeline import INHERITED_LOAD, list_supplies
from .._scans.view_read import Known
from ..errors import InvalidArgument, require_type

MANIFEST_VERSION = 1


@dataclass(frozen=True)
class Manifest:
    """What decides the values of a training set, apart from its examples and the history.

    Attributes:
        time: The argument that named the examples' times.
        built_at: The server's time, in microseconds since 1970. Later backfills and loads were not included.
        period: The times of the first and the last example.
        tables: For each view, the ids of its Delta tables. A history that begins again has other ids.
        backfilled_rows: For each view, how many rows its backfills had for that period. Before cluster
            format 7, rows counted at once, so a backfill that was still running has more by now.
        definitions: The files with definitions that were tried without being applied.
        cluster: The id of the cluster whose history was read. Empty if the manifest does not record it.
        client_version: The version of the client that computed the values. It can be empty too.
    """

    project: str
    service: str | None
    region: str
    known: Known
    time: str
    built_at: int
    period: tuple[int, int]
    plan: messages.DescribeTrainingSetResponse
    tables: list[list[str]]
    backfilled_rows: list[int]
    definitions: list[messages.DefinitionFile]
    cluster: str = ""
    client_version: str = ""

    def to_dict(self) -> dict[str, Any]:
        plan = deepcopy(self.plan)
        # A rebuild gets these fields from the server again, or does not need them.
        for view in plan.views:
            for name in ("path", "regions", "residency", "switches", "restore", "restore_without_history"):
                view.ClearField(name)
            if view.HasField("stream"):
                suppliers = {supply.load for supply in list_supplies(view.stream.loads)}
                loads = [load for load in view.stream.loads if load.id in suppliers]
                stream = messages.TrainingStream(name=view.stream.name, loads=loads)
                stream.event_id, stream.max_late_us = view.stream.event_id, view.stream.max_late_us
                view.stream.CopyFrom(stream)
        for column in plan.columns:
            for name in ("table_column", "stored_type"):
                column.ClearField(name)
        return {
            "manifest_version": MANIFEST_VERSION,
            "project": self.project,
            "service": self.service,
            **({"cluster": self.cluster} if self.cluster else {}),
            **({"client_version": self.client_version} if self.client_version else {}),
            "region": self.region,
            "known": self.known,
            "time": self.time,
            "built_at": format_micros(self.built_at),
            "period": list(map(format_micros, self.period)),
            "tables": deepcopy(self.tables),
            "backfilled_rows": list(self.backfilled_rows),
            "definitions": {file.name: file.text for file in self.definitions},
            "plan": json_format.MessageToDict(plan, preserving_proto_field_name=True),
        }

    @classmethod
    def from_dict(cls, document: Mapping[str, Any]) -> Manifest:
        require_type("manifest", document, Mapping, "give the dict `training.manifest`, or use json.load")
        try:
            if document["manifest_version"] != MANIFEST_VERSION:
                raise ValueError(f"its version is {document['manifest_version']}")
            plan = json_format.ParseDict(document["plan"], messages.DescribeTrainingSetResponse())
            check_plan(plan)
            if not len(plan.views) == len(document["tables"]) == len(document["backfilled_rows"]):
                raise ValueError("its lists do not have one entry for each view")
            return cls(
                project=document["project"],
                service=document["service"],
                region=document["region"],
                known=cast(Known, document["known"]),
                time=document["time"],
                built_at=parse_micros(document["built_at"]),
                period=(parse_micros(document["period"][0]), parse_micros(document["period"][1])),
                plan=plan,
                tables=[list(map(str, ids)) for ids in document["tables"]],
                backfilled_rows=list(map(int, document["backfilled_rows"])),
                definitions=[
                    messages.DefinitionFile(name=name, text=text)
                    for name, text in document.get("definitions", {}).items()
                ],
                cluster=document.get("cluster", ""),
                client_version=document.get("client_version", ""),
            )
        except (LookupError, TypeError, ValueError, AttributeError, json_format.ParseError) as error:
            raise InvalidArgument(
                f"this client cannot read the manifest ({error!r}); pass `training.manifest` unchanged, and"
                " upgrade the client if a newer one wrote it",
                argument="manifest",
            ) from error

    def list_features(self) -> list[str]:
        """Names each column's feature with the version of its view, so that no service is needed."""
        return [f"{self.plan.views[column.view].name}:{column.feature}" for column in self.plan.columns]

    def shares_history_with(
        self,
        project: str,
        status: messages.HistoryStatusResponse,
        present: messages.DescribeTrainingSetResponse,
    ) -> bool:
        """Whether a project has the history that the training set was built from, or has restored it."""
        if project != self.project or all(region.name != self.region for region in status.regions):
            return False
        is_other_cluster = self.cluster and status.cluster_id and self.cluster != status.cluster_id
        return not is_other_cluster or any(view.restore.at_us > self.built_at for view in present.views)

    def transfer(self, present: messages.DescribeTrainingSetResponse) -> messages.DescribeTrainingSetResponse:
        """Like `pin`, for another cluster or project. Only definitions carry over, and no ids or loads."""
        plan = deepcopy(self.plan)
        for column, present_column in zip(plan.columns, present.columns, strict=True):
            view, present_view = plan.views[column.view], present.views[present_column.view]
            is_same_stream = view.HasField("stream") and view.stream.name == present_view.stream.name
            # `pin` accepts another computation only for the same stream, and no stream has the id 0.
            view.id = present_view.id if is_same_stream else 0
            if is_same_stream:
                view.stream.CopyFrom(present_view.stream)
            if view.HasField("events"):
                view.events.has_full_precision = present_view.events.has_full_precision
            column.ClearField("other_defaults")
            column.lacks_inherited_events = present_column.lacks_inherited_events
        return replace(self, plan=plan).pin(present)

    def pin(self, present: messages.DescribeTrainingSetResponse) -> messages.DescribeTrainingSetResponse:
        """Returns the pinned plan, but with today's places of the data. `present` plans `list_features`."""
        plan = deepcopy(self.plan)
        present_views = {}
        for column, present_column in zip(plan.columns, present.columns, strict=True):
            view, present_view = plan.views[column.view], present.views[present_column.view]
            # Only what the server has just confirmed may reach the kernel, since a manifest is a file.
            has_same_keys = _list_table_keys(view) == _list_table_keys(present_view)
            is_widened = re.sub("32$", "64", column.type) == present_column.type
            has_same_type = column.type == present_column.type or is_widened
            has_valid_steps = column.steps == present_column.steps
            if view.HasField("stream"):
                # A stream keeps all events, so a feature can still be computed as before its correction.
                has_valid_steps = view.id == present_view.id and _has_fields(present_view, column)
            elif view.HasField("events") and not present_view.stream.inherited_before_us:
                # The manifest names no stream, so its events count only if today's stream has inherited them.
                has_valid_steps = False
            if not has_same_keys or not has_same_type or not has_valid_steps:
                raise InvalidArgument(
                    f"view {view.name} was redefined after the manifest was created, and {column.name}"
                    " means something else now; build a new training set without the manifest",
                    argument="manifest",
                )
            column.table_column = present_column.table_column
            column.stored_type = present_column.stored_type
            present_views[column.view] = present_view
        for number, present_view in present_views.items():
            view = plan.views[number]
            pinned = deepcopy(view)
            view.CopyFrom(present_view)
            view.ClearField("keys")
            view.ClearField("ttl_us")
            ttl = pinned.ttl_us if pinned.HasField("ttl_us") else None
            view.MergeFrom(messages.TrainingView(keys=pinned.keys, ttl_us=ttl, role=pinned.role))
            if view.HasField("events"):
                view.events.has_full_precision = pinned.events.has_full_precision
                for name, expression in pinned.events.expressions.items():
                    view.events.expressions[name].CopyFrom(expression)
            # No later load changes what was served.
            if view.HasField("stream") and self.known != "served":
                view.stream.ClearField("loads")
                inherited = [load for load in present_view.stream.loads if load.id == INHERITED_LOAD]
                view.stream.loads.extend(pinned.stream.loads if pinned.HasField("stream") else inherited)
                _pin_ids(view.stream, pinned.stream)
        return plan


def _pin_ids(stream: messages.TrainingStream, pinned: messages.TrainingStream) -> None:
    """A later `event_id`, or another `max_late`, would change which events of the pinned loads count."""
    if stream.event_id == pinned.event_id:
        stream.max_late_us = pinned.max_late_us
    else:
        stream.event_id, stream.max_late_us, stream.ids_since_us = "", 0, 0


def _has_fields(view: messages.TrainingView, column: messages.TrainingColumn) -> bool:
    """Whether a view has a stream with all fields that a column reads."""
    return view.HasField("stream") and list_field_names([column]) <= {"event_time", *view.events.fields}


def _list_table_keys(view: messages.TrainingView) -> list[tuple[str, str, str]]:
    return [(key.table_column, name_key_field(key), key.type) for key in view.keys]
