"""The calls that replace the rows of a view or undo a change, and what a job does between them."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress

from .. import _messages as messages
from .._rpc.calls import Method, Operation, new_request_id
from .._rpc.core import Core, check_view
from .._writes.result import WriteResult
from ..errors import Error, InvalidArgument, require_type
from .completion import repeat_until_complete
from .loader import LoadResult

BEGIN_REPLACEMENT = Method("/atoll.v1.AdminService/BeginReplacement", messages.BeginReplacementResponse)
RENEW_REPLACEMENT = Method("/atoll.v1.AdminService/RenewReplacement", messages.ReplacementResponse)
COMPLETE_REPLACEMENT = Method(
    "/atoll.v1.AdminService/CompleteReplacement", messages.CompleteReplacementResponse
)
CANCEL_REPLACEMENT = Method("/atoll.v1.AdminService/CancelReplacement", messages.ReplacementResponse)
UNDO_REPLACEMENT = Method("/atoll.v1.AdminService/UndoReplacement", messages.ReplacementResponse)

# The gateway waits ten seconds for other regions before it answers a call of a replacement.
REPLACEMENT_SECONDS = 30.0

# If the process is killed, other writes to the view are refused for this long.
LEASE_SECONDS = 60
RENEW_SECONDS = 15


@contextmanager
def keep_alive(renew: Callable[[], None]) -> Iterator[None]:
    """Renews a replacement in the background. If it has expired nevertheless, the job's writes fail."""
    has_ended = threading.Event()

    def run() -> None:
        while not has_ended.wait(RENEW_SECONDS):
            with suppress(Error):
                renew()

    thread = threading.Thread(target=run, name="atoll-replacement", daemon=True)
    thread.start()
    try:
        yield
    finally:
        has_ended.set()
        thread.join()


def require_unexpired_row(result: WriteResult | LoadResult, view: str) -> None:
    """Raises an error if lookups would return none of the new rows."""
    if 0 < result.accepted == result.expired:
        message = (
            f"view {view} was not replaced, because all new rows are older than its ttl; check their times"
        )
        raise InvalidArgument(message, argument="event_time")


def begin_replacement(core: Core, view: str, lease_seconds: int) -> Operation[str]:
    """Returns the target, which stands for the view in the writes of the new rows."""
    check_view(view)
    request = messages.BeginReplacementRequest(
        project=core.project, view=view, lease_seconds=lease_seconds, request_id=new_request_id()
    )
    return (yield from core.call(BEGIN_REPLACEMENT, request, REPLACEMENT_SECONDS)).target


def renew_replacement(core: Core, target: str) -> Operation[None]:
    request = messages.RenewReplacementRequest(project=core.project, target=target)
    yield from core.call(RENEW_REPLACEMENT, request, REPLACEMENT_SECONDS)


def complete_replacement(
    core: Core, target: str, wait_seconds: float, *, allow_smaller: bool, token: bytes = b""
) -> Operation[bytes]:
    """Returns the token of the job's writes, extended by the switch."""
    core.schemas.pop(target, None)
    request = messages.CompleteReplacementRequest(
        project=core.project, target=target, allow_smaller=allow_smaller, token=token
    )
    response = yield from repeat_until_complete(
        lambda: core.call(COMPLETE_REPLACEMENT, request, REPLACEMENT_SECONDS), wait_seconds
    )
    return response.token


def cancel_replacement(core: Core, target: str) -> Operation[None]:
    """Reports no error: the one that led here matters more, and the replacement expires anyway."""
    core.schemas.pop(target, None)
    request = messages.CancelReplacementRequest(project=core.project, view=target)
    with suppress(Error):
        yield from core.call(CANCEL_REPLACEMENT, request, REPLACEMENT_SECONDS)


def undo_change(
    core: Core, view: str, timeout: float, *, backfill: int | None, break_readers: bool
) -> Operation[bool]:
    """Returns whether it has taken back a backfill."""
    check_view(view)
    require_type("break_readers", break_readers, bool, "give True or False")
    if backfill is not None and not (type(backfill) is int and 0 < backfill < 2**63):
        message = f"backfill is {backfill!r}; give the attribute `backfill` of a backfill's result"
        raise InvalidArgument(message, argument="backfill")
    request = messages.UndoReplacementRequest(
        project=core.project,
        view=view,
        backfill=backfill,
        break_readers=break_readers,
        request_id=new_request_id(),
    )
    response = yield from core.call(UNDO_REPLACEMENT, request, timeout)
    core.observe_revision(response.revision)
    return response.HasField("undone_backfill")
