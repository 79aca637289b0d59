"""Remembers the writes of events that have failed, so that repeating one counts no event twice.

A server recognizes a repeated request by its id. So a write with the same content as an unfinished one goes
on where that one stopped, with the same id and at the same address.
"""

from __future__ import annotations

import hashlib
import threading
from dataclasses import dataclass, field

from .. import _messages as messages
from .._rpc.calls import Delivery
from .result import WriteResult

# Each takes a few hundred bytes. Beyond this number, the oldest one is forgotten.
MAX_UNFINISHED_WRITES = 100_000

REPEAT_ADVICE = (
    "To count each event exactly once, repeat the whole call with the same"
    " data and this same client within ten minutes. Another client, or other data, would count them again"
)
EXPIRED_ADVICE = (
    "The server no longer knows whether it counted the remaining events. Write them with a new client only"
    " if counting some twice is better than losing them"
)


@dataclass
class WriteProgress:
    """How far a write has got.

    Attributes:
        result: The outcome of the first `confirmed_requests` requests.
        request_id, delivery: The id of the next request, and where it may have arrived.
    """

    result: WriteResult
    confirmed_requests: int = 0
    request_id: bytes = b""
    delivery: Delivery = field(default_factory=Delivery)


class UnfinishedWrites:
    def __init__(self) -> None:
        # Several threads may have failed with equal events, and each will repeat its own write.
        self._writes: dict[bytes, list[WriteProgress]] = {}
        self._lock = threading.Lock()

    def add(self, requests: list[messages.WriteRequest], progress: WriteProgress) -> None:
        digest = _digest(requests)
        with self._lock:
            self._writes.setdefault(digest, []).append(progress)
            if len(self._writes) > MAX_UNFINISHED_WRITES:
                del self._writes[next(iter(self._writes))]

    def take(self, requests: list[messages.WriteRequest]) -> WriteProgress | None:
        """Removes and returns an unfinished write with the same events."""
        if not self._writes:
            return None
        digest = _digest(requests)
        with self._lock:
            if digest not in self._writes:
                return None
            first, *others = self._writes.pop(digest)
            if others:
                self._writes[digest] = others
            return first


def _digest(requests: list[messages.WriteRequest]) -> bytes:
    digest = hashlib.sha256()
    for request in requests:
        digest.update(request.writes[0].SerializeToString())
    return digest.digest()
