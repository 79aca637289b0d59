"""What a job does while it replaces the rows of a view."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress

from .._writes.result import WriteResult
from ..errors import Error, InvalidArgument
from .loader import LoadResult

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
