"""Asks how complete the history is, and waits until it is complete enough. This module has no IO."""

from __future__ import annotations

import time

from .. import _messages as messages
from .._data.features import format_micros
from .._rpc.calls import Method, Operation, Pause
from .._rpc.core import Core
from ..errors import DeadlineExceeded

HISTORY_STATUS = Method("/atoll.v1.AdminService/HistoryStatus", messages.HistoryStatusResponse)
FLUSH_HISTORY = Method("/atoll.v1.AdminService/FlushHistory", messages.HistoryStatusResponse)

# A gateway answers a flush after some seconds, also if it is not complete yet.
FLUSH_CALL_SECONDS = 30.0
FLUSH_PAUSE_SECONDS = 0.2


def read_history_status(core: Core, timeout: float) -> Operation[messages.HistoryStatusResponse]:
    request = messages.HistoryStatusRequest(project=core.project)
    return (yield from core.call(HISTORY_STATUS, request, timeout))


def wait_for_arrivals(core: Core, names: set[str], through_us: int, timeout: float) -> Operation[None]:
    """Waits until the gateway's region has received all that these regions accepted before a time."""
    deadline = time.monotonic() + timeout
    while True:
        status = yield from read_history_status(core, FLUSH_CALL_SECONDS)
        senders = (it for it in status.regions if it.name in names and it.is_writing)
        late = [it.name for it in senders if it.arrived_through_us < through_us]
        if not late:
            return
        if time.monotonic() > deadline:
            raise DeadlineExceeded(
                f"region {status.region} may not have received all writes from {', '.join(late)} up to"
                f" {format_micros(through_us)}, so Atoll cannot tell yet which writes the latest"
                " examples should see; check the replication lag with `atoll lag`, or use older"
                " examples",
                reason="DEADLINE",
            )
        yield Pause(FLUSH_PAUSE_SECONDS)


def flush_history(
    core: Core,
    regions: list[messages.HistoryRegion],
    paths: list[str],
    through_us: int | None,
    timeout: float,
) -> Operation[None]:
    """Waits until these tables of the regions that still write are complete through a time, or now."""
    deadline, names = time.monotonic() + timeout, {region.name for region in regions}
    while through_us is None or _list_late(regions, through_us):
        if through_us is not None and time.monotonic() > deadline:
            raise DeadlineExceeded(_describe_late(regions, through_us), reason="DEADLINE")
        request = messages.FlushHistoryRequest(project=core.project, through_us=through_us, tables=paths)
        status = yield from core.call(FLUSH_HISTORY, request, FLUSH_CALL_SECONDS)
        regions = [region for region in status.regions if region.name in names]
        through_us = status.now_us if through_us is None else through_us
        if _list_late(regions, through_us):
            yield Pause(FLUSH_PAUSE_SECONDS)


def _list_late(regions: list[messages.HistoryRegion], through_us: int) -> list[messages.HistoryRegion]:
    return [region for region in regions if region.is_writing and region.complete_through_us < through_us]


def _describe_late(regions: list[messages.HistoryRegion], through_us: int) -> str:
    region = _list_late(regions, through_us)[0]
    if not region.complete_through_us:
        return (
            f"cannot tell how complete the history of region {region.name} is:"
            f" {region.problem or 'its first batch is still being written'}"
        )
    complete = format_micros(region.complete_through_us)
    return (
        f"the history of region {region.name} is complete through {complete}, but this call needs it"
        f" through {format_micros(through_us)}: {region.problem or 'it is still being written'}. Use older"
        " examples or a longer timeout"
    )
