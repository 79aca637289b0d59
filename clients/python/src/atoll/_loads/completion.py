"""Repeats the call that completes a load or a replacement, and says what a long wait is for."""

from __future__ import annotations

import logging
import time
from collections.abc import Callable

from .._rpc.calls import Operation, Pause
from ..errors import DeadlineExceeded, Overloaded, Unavailable

PAUSE_SECONDS = 1.0
QUIET_SECONDS = 20.0


def repeat_until_complete[Response](
    complete: Callable[[], Operation[Response]],
    wait_seconds: float,
    clock: Callable[[], float] = time.monotonic,
) -> Operation[Response]:
    """Returns the first response, or raises the last error after `wait_seconds`."""
    started = clock()
    reported = ""
    while True:
        try:
            return (yield from complete())
        except (DeadlineExceeded, Overloaded, Unavailable) as error:
            waited = clock() - started
            if waited >= wait_seconds:
                raise
            if waited >= QUIET_SECONDS and error.message != reported:
                reported = error.message
                logging.getLogger("atoll").warning("Still waiting after %.0f s: %s", waited, reported)
        yield Pause(PAUSE_SECONDS)
