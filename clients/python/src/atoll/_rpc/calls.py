"""How the client calls gateways: which address, how often, and until when. It has no IO.

An operation is a generator. It yields a `Call` and receives the response or a `CallFailure`, or it
yields a `Pause`. `Client` and `AsyncClient` carry out these steps, each in its own way, so both make
the same decisions.
"""

from __future__ import annotations

import os
import random
import time
from collections.abc import Callable, Generator
from dataclasses import dataclass
from typing import Any, TypeVar

from google.protobuf.message import Message

from ..errors import (
    DEADLINE_EXCEEDED,
    INTERNAL,
    UNAVAILABLE,
    CallFailure,
    InvalidArgument,
    require_type,
)

Result = TypeVar("Result")

# After this time the client tries a failed address again, if the address precedes the current one.
FAILED_ADDRESS_SECONDS = 30.0

# An address that lets so many calls in a row run into their deadline counts as failed. A single late
# answer is no reason to leave the nearest region.
TIMEOUTS_BEFORE_FAILOVER = 3

# A gateway itself repeats what fails inside its region. So the client only bridges the loss of a
# gateway, and does not hide a longer outage. Until its first answer, a gateway counts as starting.
MAX_ATTEMPTS = 5
FIRST_BACKOFF_SECONDS = 0.05

# gRPC ends a call at once if its deadline is after the year 2262. A year is as good as no limit.
MAX_TIMEOUT_SECONDS = 365 * 86_400.0

# Keeps retries apart even if a gateway asks for none.
MIN_PAUSE_SECONDS = 0.005

# A refusal with one of these reasons comes from the gateway and not from the request, so another one
# may accept it.
FAILOVER_REASONS = {"NOT_HELD_HERE", "NOT_A_GATEWAY", "REGION_READ_ONLY", "NOT_READY"}

# With these reasons a gateway refuses every call, and not only those of one view or only writes.
REFUSES_ALL_CALLS = {"NOT_A_GATEWAY", "NOT_READY"}

# gRPC reports this if there was no connection, so that it sent nothing.
NOT_SENT = "failed to connect to all addresses"


@dataclass(frozen=True)
class Method[Response: Message | bytes]:
    """A gRPC method. If its response is `bytes`, the caller encodes the request and decodes the response."""

    path: str
    response: type[Response]
    is_write: bool = False
    is_stream: bool = False


@dataclass(slots=True)
class Call:
    """One attempt of a call."""

    address: str
    method: Method[Any]
    request: Message | bytes
    timeout: float
    is_bulk: bool = False


@dataclass(frozen=True)
class Pause:
    """Time to wait before the next step."""

    seconds: float


@dataclass
class Delivery:
    """The address at which a write may have arrived. Only that gateway's region knows its request id.

    Attributes:
        can_fail_over: Whether every region recognizes a repeat of the write, because its events have ids.
    """

    address: str | None = None
    can_fail_over: bool = False


Operation = Generator[Call | Pause, Any, Result]


class AddressSelector:
    """Selects the first address that works. The nearest one comes first."""

    def __init__(self, addresses: list[str], clock: Callable[[], float]) -> None:
        self.addresses = addresses
        self._clock = clock
        self._failed_until = dict.fromkeys(addresses, float("-inf"))
        self._timeouts = dict.fromkeys(addresses, 0)

    def select(self, tried: set[str]) -> str:
        """Returns the address for the next attempt. Addresses in `tried` are the last choice."""
        if len(self.addresses) == 1:
            return self.addresses[0]
        now = self._clock()
        return min(
            self.addresses,
            key=lambda address: (address in tried, self._failed_until[address] > now),
        )

    def report_success(self, address: str) -> None:
        self._timeouts[address] = 0
        self._failed_until[address] = float("-inf")

    def report_failure(self, address: str) -> None:
        self._timeouts[address] = 0
        self._failed_until[address] = self._clock() + FAILED_ADDRESS_SECONDS

    def report_timeout(self, address: str) -> None:
        self._timeouts[address] += 1
        if self._timeouts[address] >= TIMEOUTS_BEFORE_FAILOVER:
            self.report_failure(address)


class Caller:
    """Calls gateways with retries.

    A retry sends the same request, and so the same request id. A write whose outcome is unknown is
    repeated only at the same address: another region does not know its request id, and would store
    a second regional value for features with `combine`. Only events with ids may go elsewhere.
    """

    def __init__(self, addresses: list[str], clock: Callable[[], float] = time.monotonic) -> None:
        self._addresses = AddressSelector(addresses, clock)
        self._clock = clock
        self._has_connected = False

    def call[Response: Message | bytes](
        self,
        method: Method[Response],
        request: Message | bytes,
        timeout: float,
        *,
        is_bulk: bool = False,
        only_first: bool = False,
        delivery: Delivery | None = None,
    ) -> Operation[Response]:
        """Returns the response, or raises the error of the last attempt.

        With `only_first`, the client calls only the first address, even if it fails. A write keeps
        `delivery` up to date, so that its caller can repeat it even after a cancellation.
        """
        require_type("timeout", timeout, (int, float), "give seconds")
        if not timeout > 0:
            raise InvalidArgument(f"timeout is {timeout}; give more than 0 seconds", argument="timeout")
        deadline = self._clock() + min(timeout, MAX_TIMEOUT_SECONDS)
        tried: set[str] = set()
        address = self._addresses.addresses[0] if only_first else self._addresses.select(tried)
        is_unknown = False
        if delivery is not None and delivery.address is not None:
            address, is_unknown = delivery.address, True
        can_fail_over = delivery is not None and delivery.can_fail_over
        failures = 0
        while True:
            remaining = deadline - self._clock()
            if delivery is not None:
                delivery.address = address
            reply = yield Call(address, method, request, max(remaining, 0.001), is_bulk)
            if not isinstance(reply, CallFailure):
                self._addresses.report_success(address)
                self._has_connected = True
                return reply
            self._report(address, reply)
            tried.add(address)
            # Only the deadline limits the retries at a gateway that is starting, or says when to return.
            is_starting = reply.reason == "NOT_READY" or (
                NOT_SENT in reply.message and not self._has_connected
            )
            failures += reply.retry_after is None and not is_starting
            self._has_connected |= reply.reason != "NOT_READY" and NOT_SENT not in reply.message
            is_unknown = is_unknown or (method.is_write and _may_have_arrived(reply))
            if delivery is not None and not is_unknown:
                delivery.address = None
            must_stay = only_first or (is_unknown and not can_fail_over)
            following = address if must_stay else self._addresses.select(tried)
            pause = self._pause_before_retry(reply, failures, is_other=following not in tried)
            remaining = deadline - self._clock()
            if pause is None or pause >= remaining or failures == MAX_ATTEMPTS:
                error = reply.to_error(address)
                if is_unknown:
                    error._reword(f"{error.message}. The write may have been applied")
                raise error
            if pause > 0:
                yield Pause(pause)
            address = following

    def _report(self, address: str, failure: CallFailure) -> None:
        if failure.code == DEADLINE_EXCEEDED and failure.reason is None:
            self._addresses.report_timeout(address)
        elif failure.reason in REFUSES_ALL_CALLS or _is_connection_failure(failure):
            self._addresses.report_failure(address)

    @staticmethod
    def _pause_before_retry(failure: CallFailure, failures: int, *, is_other: bool) -> float | None:
        """Returns the seconds to wait, or None if a retry does not help."""
        # The gateway has already spent the deadline on other replicas.
        if failure.reason == "VALUE_UNAVAILABLE":
            return None
        if failure.retry_after is not None:
            return max(failure.retry_after, MIN_PAUSE_SECONDS)
        if is_other and (failure.reason in FAILOVER_REASONS or failure.code == UNAVAILABLE):
            return 0.0
        if failure.reason == "NOT_READY" or (failure.code == UNAVAILABLE and not failures):
            return FIRST_BACKOFF_SECONDS * random.uniform(1, 3)
        if failure.code == UNAVAILABLE:
            return FIRST_BACKOFF_SECONDS * 2 ** (failures - 1) * random.uniform(0.75, 1.25)
        return None


def _is_connection_failure(failure: CallFailure) -> bool:
    return failure.code == UNAVAILABLE and failure.reason is None


def _may_have_arrived(failure: CallFailure) -> bool:
    """Whether a gateway may have executed the call although it failed."""
    if failure.reason is None:
        return NOT_SENT not in failure.message
    return failure.code in (DEADLINE_EXCEEDED, INTERNAL)


def parse_addresses(address: str | list[str]) -> list[str]:
    """Splits "HOST:PORT,HOST:PORT" and checks each address."""
    require_type("address", address, (str, list, tuple), "use HOST:PORT")
    texts = address.split(",") if isinstance(address, str) else address
    for text in texts:
        require_type("address", text, str, "use HOST:PORT")
    addresses = [text.strip() for text in texts if text.strip()]
    if not addresses:
        raise InvalidArgument("address is empty; use HOST:PORT", argument="address")
    for text in addresses:
        port = text.removeprefix("http://").removeprefix("https://").rpartition(":")[2]
        if not port.isdigit():
            raise InvalidArgument(
                f"address {text!r} does not end with a port; use HOST:PORT, such as localhost:6570",
                argument="address",
            )
    return list(dict.fromkeys(addresses))


def new_request_id() -> bytes:
    """Returns a UUID of version 7, which starts with the time in milliseconds."""
    number = time.time_ns() // 1_000_000 << 80 | int.from_bytes(os.urandom(10), "big")
    number = number & ~(0xF << 76) | 0x7 << 76
    number = number & ~(0x3 << 62) | 0x2 << 62
    return number.to_bytes(16, "big")
