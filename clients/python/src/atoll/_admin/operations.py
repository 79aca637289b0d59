"""Reads and changes a project's definitions, and asks for the cluster's status."""

from __future__ import annotations

import logging

from .. import _messages as messages
from .._rpc.calls import Method, Operation, Result, new_request_id
from .._rpc.core import Core
from ..errors import Error, InvalidArgument, require_type
from .registry import (
    ApplyResult,
    ClusterStatus,
    Definitions,
    Paths,
    Plan,
    name_places,
    new_changes,
    new_definitions,
    read_definitions,
)

LIST = Method("/atoll.v1.RegistryService/List", messages.ListResponse)
PLAN = Method("/atoll.v1.RegistryService/Plan", messages.PlanResponse)
APPLY = Method("/atoll.v1.RegistryService/Apply", messages.ApplyResponse)
ROLLBACK = Method("/atoll.v1.RegistryService/Rollback", messages.ApplyResponse)
STATUS = Method("/atoll.v1.AdminService/Status", messages.StatusResponse)


def list_definitions(core: Core, timeout: float) -> Operation[Definitions]:
    response = yield from core.call(
        LIST, messages.ListRequest(project=core.project, include_streams=True), timeout
    )
    return new_definitions(core.project, response)


def read_revisions(core: Core, service: str, timeout: float) -> Operation[tuple[int, int]]:
    """Returns the revision of the definitions, and the one that created a service."""
    response = yield from core.call(
        LIST, messages.ListRequest(project=core.project, include_streams=True), timeout
    )
    created = {item.name: item.revision for item in response.objects if item.object == "service"}
    return response.revision, created.get(service, 0)


def plan_changes(core: Core, paths: Paths, prune: bool, timeout: float) -> Operation[Plan]:
    request = messages.PlanRequest(files=read_definitions(paths), project=core.project, prune=prune)
    response = yield from name_places_in_error(paths, core.call(PLAN, request, timeout))
    return Plan(
        project=core.project,
        revision=response.base_revision,
        changes=new_changes(response.changes),
        errors=[name_places(paths, error.message) for error in response.errors],
        unlisted=list(response.unlisted),
        warnings=list(response.warnings),
        breaks_readers=response.breaks_readers,
    )


def apply_changes(
    core: Core,
    paths: Paths,
    prune: bool,
    break_readers: bool,
    expect_revision: int | None,
    timeout: float,
) -> Operation[ApplyResult]:
    if expect_revision is not None:
        require_type("expect_revision", expect_revision, int, "give the `revision` of a plan")
    request = messages.ApplyRequest(
        files=read_definitions(paths),
        project=core.project,
        prune=prune,
        break_readers=break_readers,
        expect_revision=expect_revision,
        request_id=new_request_id(),
    )
    # The whole cluster remembers the request id, so any gateway can repeat the call.
    response = yield from name_places_in_error(paths, core.call(APPLY, request, timeout))
    core.observe_revision(response.revision)
    core.schemas.clear()
    changes = new_changes(response.changes)
    for change in changes:
        if "; WARNING: " in change.summary:
            logging.getLogger("atoll").warning(change.summary)
    return ApplyResult(response.revision, changes)


def roll_back(core: Core, revision: int, break_readers: bool, timeout: float) -> Operation[ApplyResult]:
    require_type("revision", revision, int, "give the `revision` of an earlier apply")
    if revision < 0:
        raise InvalidArgument(
            f"revision is {revision}; give the `revision` that an earlier apply returned",
            argument="revision",
        )
    request = messages.RollbackRequest(
        revision=revision, break_readers=break_readers, request_id=new_request_id()
    )
    response = yield from core.call(ROLLBACK, request, timeout)
    core.observe_revision(response.revision)
    core.schemas.clear()
    return ApplyResult(response.revision, new_changes(response.changes))


def read_status(core: Core, timeout: float) -> Operation[ClusterStatus]:
    response = yield from core.call(STATUS, messages.StatusRequest(), timeout)
    return ClusterStatus(
        cluster=response.cluster_name,
        region=response.region,
        revision=response.global_revision,
        nodes={node.name: node.reachable for node in response.nodes},
        warnings=list(response.warnings),
        safety=response.safety,
        freshness={it.view: it.state for it in response.freshness if it.project == core.project},
    )


def name_places_in_error(paths: Paths, call: Operation[Result]) -> Operation[Result]:
    """Makes a call with definitions, and rewrites its error as `name_places` does."""
    try:
        return (yield from call)
    except Error as error:
        error._reword(name_places(paths, error.message))
        raise
