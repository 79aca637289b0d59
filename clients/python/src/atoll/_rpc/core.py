"""What all operations on one project share. This module has no IO.

Each subpackage has the operations of its subject, which build requests and read responses. `Client` and
`AsyncClient` carry out their steps; see `calls`.
"""

from __future__ import annotations

import time
from dataclasses import dataclass
from zoneinfo import ZoneInfo

from .. import _messages as messages
from .._data.features import ViewSchema
from ..errors import require_type
from .calls import Caller, Method, Operation

GET = Method("/atoll.v1.RegistryService/Get", messages.RegistryObject)

# The client reads a schema again after this time, for the changes that no write reveals, such as
# `combine` in a new version of a view.
SCHEMA_SECONDS = 30.0


@dataclass(frozen=True)
class CachedSchema:
    """A schema, and the time of `time.monotonic` until which the client uses it."""

    schema: ViewSchema
    expires: float


class Core:
    """The state of a client that its operations read and change.

    Attributes:
        zone: The declared zone of times that have none.
        call: Calls a gateway, with retries.
        schemas: The schemas that the client has read, by the names under which it writes.
        revision: The revision of this client's last change, which may have begun builds.
    """

    def __init__(self, project: str, caller: Caller, zone: ZoneInfo | None) -> None:
        require_type("project", project, str, "give the name of a project")
        self.project = project
        self.zone = zone
        self.call = caller.call
        self.schemas: dict[str, CachedSchema] = {}
        self.revision = 0

    def observe_revision(self, revision: int) -> None:
        """Makes `builds` wait for a change, so that a gateway which lags cannot overlook its builds."""
        self.revision = max(self.revision, revision)

    def read_definition(self, kind: str, name: str, timeout: float) -> Operation[str]:
        """Returns the JSON that defines one object. The kind "view" also finds a stream."""
        request = messages.GetRequest(project=self.project, object=kind, name=name, include_streams=True)
        return (yield from self.call(GET, request, timeout)).definition

    def read_schema(self, view: str, timeout: float) -> Operation[ViewSchema]:
        """Returns the present types of a view's keys and features, which the client then remembers."""
        definition = yield from self.read_definition("view", view.partition("#")[0], timeout)
        entity = None
        if entity_name := ViewSchema.entity_of(definition):
            entity = yield from self.read_definition("entity", entity_name, timeout)
        schema = ViewSchema.from_definitions(view, definition, entity)
        self.schemas[view] = CachedSchema(schema, time.monotonic() + SCHEMA_SECONDS)
        return schema


def check_view(view: object) -> None:
    require_type("view", view, str, 'give the name of a view first, such as "customer_activity"')
