"""Asks the server for the plan of a training set."""

from __future__ import annotations

import json
from collections.abc import Sequence

from .. import _messages as messages
from .._admin.operations import name_places_in_error
from .._admin.registry import Paths, read_definitions
from .._plan.primitives import PLAN_VERSION
from .._rpc.calls import Method, Operation
from .._rpc.core import Core
from ..errors import require_type

DESCRIBE_TRAINING_SET = Method(
    "/atoll.v1.AdminService/DescribeTrainingSet", messages.DescribeTrainingSetResponse
)


def describe_training_set(
    core: Core,
    service: str | None,
    features: Sequence[str] | None,
    timeout: float,
    definitions: Sequence[messages.DefinitionFile] = (),
) -> Operation[messages.DescribeTrainingSetResponse]:
    if service is not None:
        require_type("service", service, str, "give the name of a feature service")
    if features is not None:
        require_type("features", features, (list, tuple), 'give a list, such as ["view:*"]')
    request = messages.DescribeTrainingSetRequest(
        project=core.project,
        service=service,
        features=features,
        plan_version=PLAN_VERSION,
        definitions=definitions,
    )
    return (yield from core.call(DESCRIBE_TRAINING_SET, request, timeout))


def describe_trial(
    core: Core, service: str | None, features: Sequence[str] | None, paths: Paths, timeout: float
) -> Operation[tuple[messages.DescribeTrainingSetResponse, list[messages.DefinitionFile]]]:
    """Plans a training set with definitions that are not applied. Also returns their files."""
    files = read_definitions(paths)
    plan = yield from name_places_in_error(
        paths, describe_training_set(core, service, features, timeout, files)
    )
    return plan, files


def describe_view(core: Core, view: str, timeout: float) -> Operation[messages.DescribeTrainingSetResponse]:
    """Returns a plan whose only view is this one."""
    plan = yield from describe_training_set(core, None, [f"{view}:*"], timeout)
    if plan.views:
        return plan
    # A star leaves out deprecated features, and a view may have no others.
    name = json.loads((yield from core.read_definition("view", view, timeout)))["features"][0]["name"]
    return (yield from describe_training_set(core, None, [f"{view}:{name}"], timeout))
