"""The calls that list batch sources, and record and serve their periods. This module has no IO."""

from __future__ import annotations

from .. import _messages as messages
from .._loads.completion import repeat_until_complete
from .._rpc.calls import Method, Operation
from .._rpc.core import Core

LIST_BATCH_SOURCES = Method("/atoll.v1.AdminService/ListBatchSources", messages.ListBatchSourcesResponse)
FINISH_EMPTY_PERIOD = Method("/atoll.v1.AdminService/FinishEmptyPeriod", messages.ReplacementResponse)
SERVE_PERIODS = Method("/atoll.v1.AdminService/ServePeriods", messages.ReplacementResponse)

# How long a sync waits for lookups to get its rows, or for another sync of the same table.
WAIT_SECONDS = 3_600.0


def list_batch_sources(core: Core, timeout: float) -> Operation[messages.ListBatchSourcesResponse]:
    request = messages.ListBatchSourcesRequest(project=core.project, min_revision=core.revision)
    return core.call(LIST_BATCH_SOURCES, request, timeout)


def finish_empty_period(
    core: Core, name: str, period: messages.EventPeriod, timeout: float
) -> Operation[None]:
    request = messages.FinishEmptyPeriodRequest(project=core.project, name=name, period=period)
    core.observe_revision((yield from core.call(FINISH_EMPTY_PERIOD, request, timeout)).revision)


def serve_periods(core: Core, view: str, timeout: float) -> Operation[None]:
    """Waits until lookups have the finished periods of a view."""
    request = messages.ServePeriodsRequest(project=core.project, view=view)
    response = yield from repeat_until_complete(
        lambda: core.call(SERVE_PERIODS, request, timeout), WAIT_SECONDS
    )
    core.observe_revision(response.revision)
