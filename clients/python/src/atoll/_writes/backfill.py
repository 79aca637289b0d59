"""The calls that begin and complete a backfill. Its rows count only in the end, so a failure leaves none."""

from __future__ import annotations

from dataclasses import dataclass

import numpy as np

from .. import _messages as messages
from .._rpc.calls import Caller, Delivery, Method, Operation
from .._rpc.core import Core
from ..errors import DeadlineExceeded, Unavailable

BEGIN_BACKFILL = Method("/atoll.v1.AdminService/BeginBackfill", messages.BeginBackfillResponse)
COMPLETE_BACKFILL = Method("/atoll.v1.AdminService/CompleteBackfill", messages.CompleteBackfillResponse)


@dataclass
class BackfillRun:
    """One backfill: its arguments, and what its requests so far have in common.

    Attributes:
        period: The period of a batch source that the backfill supplies.
        is_repeat: Whether it takes the place of an earlier sync of that period.
        id: None until the backfill has begun.
        gateway: The one that has begun the backfill. All rows must go to the history of its region.
        event_times: The first and the last event time of its rows.
    """

    known_after_us: int | None = None
    deleted: str | None = None
    replace: bool = False
    period: messages.EventPeriod | None = None
    is_repeat: bool = False
    id: int | None = None
    gateway: Caller | None = None
    request_count: int = 0
    event_times: tuple[int, int] = (2**62, 0)

    def begin(self, core: Core, view: str, timeout: float, *, only_first: bool = False) -> Operation[Caller]:
        """Begins the backfill unless it is running, and returns its gateway."""
        if self.gateway is None:
            request = messages.BeginBackfillRequest(
                project=core.project,
                view=view,
                replace=self.replace,
                period=self.period,
                is_repeat=self.is_repeat,
            )
            delivery = Delivery()
            response = yield from core.call(
                BEGIN_BACKFILL, request, timeout, only_first=only_first, delivery=delivery
            )
            assert delivery.address is not None
            self.id, self.gateway = response.id, Caller([delivery.address])
        return self.gateway

    def number_request(self, request: messages.WriteRequest) -> None:
        assert self.id is not None
        request.backfill.id, request.backfill.sequence = self.id, self.request_count
        self.request_count += 1

    def add_response(self, request: messages.WriteRequest, response: messages.WriteResponse) -> None:
        times = np.frombuffer(b"".join(request.writes[0].event_times_us), "<i8")
        if len(times) > 1:
            times = np.delete(times, [rejected.row for rejected in response.rejected])
        if response.accepted:
            first, last = self.event_times
            self.event_times = (min(first, int(times.min())), max(last, int(times.max())))

    def complete(self, core: Core, view: str, timeout: float) -> Operation[bool]:
        """Returns whether the rows count. They do not if another sync has finished the period first."""
        if self.gateway is None:
            return False
        request = messages.CompleteBackfillRequest(project=core.project, view=view, id=self.id)
        try:
            response = yield from self.gateway.call(COMPLETE_BACKFILL, request, timeout)
        except (DeadlineExceeded, Unavailable) as error:
            error._reword(f"{error.message}. The backfill may have been completed; it is safe to repeat it")
            raise
        core.observe_revision(response.revision)
        return not response.is_void
