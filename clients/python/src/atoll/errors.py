"""The exceptions of the client.

Every exception is an `Error`. Its message says what happened and what to do. `reason` is the stable
name of the error, such as "UNKNOWN_SERVICE"; the reference of the HTTP interface lists them all.
"""

from __future__ import annotations

import inspect
import os
import re
import warnings
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any

from . import _messages as messages


class Error(Exception):
    """The base class of all exceptions that the client raises.

    Attributes:
        message: What happened, and what to do next.
        reason: A stable error code that your program can check, such as "OVERLOADED". None if the error has
            no code.
        argument: The argument, join key, column or feature that caused the error, or None.
        retry_after: How many seconds to wait before retrying, or None if the server suggested no delay.
        result: What a failed write has stored, or None if the client knows of nothing. This is the
            `WriteResult` or `LoadResult` that the call would have returned, or a writer's `WriteTotals`.

    Examples:
        >>> try:
        ...     client.lookup("no_such_service", shared={"customer_id": 17850})
        ... except atoll.NotFound as error:
        ...     print(error.reason)
        UNKNOWN_SERVICE
    """

    def __init__(
        self,
        message: str,
        *,
        reason: str | None = None,
        argument: str | None = None,
        retry_after: float | None = None,
    ) -> None:
        super().__init__(message)
        self.message = message
        self.reason = reason
        self.argument = argument
        self.retry_after = retry_after
        self.result: Any = None

    def _reword(self, message: str) -> None:
        self.message = message
        self.args = (message,)


class NotFound(Error):
    """The project, view, feature, service or entity does not exist."""


class InvalidArgument(Error, ValueError):
    """An argument is invalid. Correct the argument, because retrying the same call will fail again."""


class RowsRejected(InvalidArgument):
    """Atoll rejected rows of a write, a load, a backfill, a deletion or a replacement.

    The message names the first of these rows, and says what was written. `result.rejected_rows` gives the
    reason for each row.
    """


class Stale(Error):
    """Replication lags too far behind to meet the call's `max_staleness` or `consistency_token`."""


class IncompleteHistory(Error):
    """The history lacks changes or has changed, so a training set would differ from what was served."""


class HistoryWarning(UserWarning):
    """Warns that training data may be incomplete, or may differ from what you expect.

    For example, the client issues this warning when training examples get defaults because they are older
    than the view's history.
    """


class Overloaded(Error):
    """The gateway is too busy, or the project has used up its quota. Wait before you retry."""


class Unavailable(Error):
    """The client could not reach any gateway, or Atoll cannot read or write the data at the moment.

    If a lookup cannot get one of its values, the `reason` is "VALUE_UNAVAILABLE".
    """


class PermissionDenied(Error):
    """The access token is missing, invalid, or does not allow the call."""


class DeadlineExceeded(Error):
    """The call did not finish within its `timeout`. A write that times out may still have been applied."""


def describe(value: object) -> str:
    """Returns a value and its type for a message."""
    text = repr(value)
    return f"{text if len(text) <= 40 else text[:40] + '…'} ({type(value).__name__})"


@contextmanager
def renumber_rows(to_row: Callable[[int], int]) -> Iterator[None]:
    """Corrects the row that an error names, for code that sees only a part of the caller's data."""
    try:
        yield
    except InvalidArgument as error:
        error._reword(re.sub(r"(?<= row )\d+", lambda row: str(to_row(int(row[0]))), error.message, count=1))
        raise


def require_type(argument: str, value: object, kinds: type | tuple[type, ...], advice: str) -> None:
    """Raises `InvalidArgument` if an argument has another type than `kinds`."""
    if not isinstance(value, kinds):
        raise InvalidArgument(
            f"{argument} is {describe(value)}; {advice}",
            reason="WRONG_TYPE",
            argument=argument,
        )


# Numbers of gRPC status codes.
INVALID_ARGUMENT = 3
DEADLINE_EXCEEDED = 4
UNIMPLEMENTED = 12
INTERNAL = 13
UNAVAILABLE = 14

_CLASSES: dict[int, type[Error]] = {
    INVALID_ARGUMENT: InvalidArgument,
    DEADLINE_EXCEEDED: DeadlineExceeded,
    5: NotFound,
    7: PermissionDenied,
    8: Overloaded,
    11: InvalidArgument,
    UNAVAILABLE: Unavailable,
    16: PermissionDenied,
}


@dataclass(frozen=True)
class CallFailure:
    """A gRPC call that failed, as the transport reports it."""

    code: int
    message: str
    reason: str | None = None
    argument: str | None = None
    retry_after: float | None = None

    def to_error(self, address: str) -> Error:
        """Returns the exception that the caller of the client sees."""
        kind = Stale if self.reason == "STALE" else _CLASSES.get(self.code, Error)
        return kind(
            self._describe(address),
            reason=self.reason,
            argument=self.argument,
            retry_after=self.retry_after,
        )

    def _describe(self, address: str) -> str:
        if self.reason is not None:
            return self.message
        if self.code == UNAVAILABLE:
            return (
                f"cannot reach a gateway at {address} ({self.message}); check that Atoll runs there and"
                " that this is its gRPC port (6570 by default)"
            )
        if self.code == DEADLINE_EXCEEDED:
            return f"{address} did not answer in time; use a longer timeout, or check the gateway"
        if self.code == UNIMPLEMENTED:
            return f"{address} does not support this call; check that it is the gRPC port of a gateway"
        return f"{address}: {self.message}"


def parse_failure(code: int, message: str, details: bytes | None) -> CallFailure:
    """Reads the error details that a gateway sends with a gRPC status."""
    reason = argument = retry_after = None
    status = messages.StatusDetails.FromString(details or b"")
    for detail in status.details:
        kind = detail.type_url.rpartition(".")[2]
        if kind == "ErrorInfo":
            reason = messages.ErrorInfo.FromString(detail.value).reason
        elif kind == "BadRequest":
            fields = messages.BadRequest.FromString(detail.value).field_violations
            argument = fields[0].field if fields else None
        elif kind == "RetryInfo":
            delay = messages.RetryInfo.FromString(detail.value).retry_delay
            retry_after = delay.seconds + delay.nanos / 1e9
    # The details repeat the message, which grpcio 1.86 in rare cases leaves percent-encoded.
    return CallFailure(code, status.message or message, reason, argument, retry_after)


def warn(message: str) -> None:
    """Warns in the name of the code that called the client."""
    package = os.path.dirname(__file__) + os.sep
    frame, level = inspect.currentframe(), 1
    while frame is not None and frame.f_code.co_filename.startswith(package):
        frame, level = frame.f_back, level + 1
    warnings.warn(message, HistoryWarning, stacklevel=level)
