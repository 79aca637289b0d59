"""The methods of `Client` that replace a period of a stream, and fill its lookup fields."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any

from .._data.features import ViewSchema
from .._data.frames import require_package
from .._history.status import read_history_status
from .._loads.loader import LoadResult
from .._loads.lookup_fields import TIME_COLUMN, PastValues, Plan
from .._loads.stream_load import Period, StreamLoad, parse_period
from .._plan.coverage import Coverage
from .._training.planning import describe_training_set, describe_trial
from ..errors import Error, InvalidArgument
from .base import ClientBase

if TYPE_CHECKING:
    from .._training.training_set import TrainingSet


class EventLoadingMethods(ClientBase):
    def refill(self, stream: str, period: Period, *, timeout: float = 300.0) -> LoadResult:
        """Fills the lookup fields that the past events of a stream lack.

        Call this method after you have added a lookup field. It reads the events of the period from the
        history, looks up the values that were known at each event's time, and loads the events again. They
        keep their other fields and their arrival times. Like any load, a refill is atomic, can be undone, and
        hides events of its period that arrive later. It needs the package extra `history`.

        Args:
            stream: The name of the stream.
            period: The event times to fill, as `(start, end)`. See `Client.load`.
            timeout: The time limit of each call to the server, in seconds.

        Returns:
            A `LoadResult`. To wait until lookups reflect the new values, call `Client.wait_for_builds`.

        Raises:
            IncompleteHistory: The history of a looked-up view begins after some events, or that of the
                stream has a gap in the period.
            InvalidArgument: The stream has no lookup field, or the period has no events, or has got further
                events during the call.

        Examples:
            client.refill("purchases", period=("2026-11-01", "2026-12-01"))
        """
        require_package("pyarrow", extra="history")
        # This module needs the training kernel, which `import atoll` leaves out.
        from .._loads.refill import KNOWN_TIME, PROBE_FEATURE, ArchivedEvents, define_probe

        schema = self._read_schema(stream, timeout)
        schema.refuse_view_of_stream()
        if not schema.lookups:
            message = f"{schema.kind} {stream} has no lookup field to fill; apply its definition first"
            raise InvalidArgument(message, argument="stream")
        limits = parse_period(period, self._core.zone)
        plan, _ = self._run(describe_trial(self._core, None, [PROBE_FEATURE], define_probe(stream), timeout))
        archive = ArchivedEvents(schema, plan, self._run(read_history_status(self._core, timeout)))
        values = self._new_past_values(schema, timeout)

        def send(load: StreamLoad, pieces: Iterable[Any]) -> LoadResult:
            part = self._run(load.send(archive.fill(piece, values) for piece in pieces))
            if not part.events:
                message = f"stream {stream} has no events in that period; choose another one"
                raise InvalidArgument(message, argument="period")
            return self._run(load.complete(self._core, [part], archive.copy))

        options: dict[str, Any] = {"event_time": "event_time", "known_time": KNOWN_TIME, "period": period}
        # The server compares the exact number of events instead.
        options |= {"allow_smaller": True, "timeout": timeout}
        with self._access_history(None, None, timeout) as access:
            pieces = archive.read(limits, access, self._new_flush([plan.views[0].path], timeout))
            return self._load_in_passes(values, pieces, send, options)

    def _load_events(
        self, schema: ViewSchema, pieces: Iterable[Any], columns: Sequence[str] | None, **options: Any
    ) -> LoadResult:
        """`options` are those of `StreamLoad`."""
        values = self._new_past_values(schema, options["timeout"])

        def send(load: StreamLoad, pieces: Iterable[Any]) -> LoadResult:
            part = self._run(load.send(pieces, columns=columns, lookups=values))
            return self._run(load.complete(self._core, [part]))

        return self._load_in_passes(values, pieces, send, options)

    def _load_in_passes(
        self,
        values: PastValues,
        pieces: Iterable[Any],
        send: Callable[[StreamLoad, Iterable[Any]], LoadResult],
        options: dict[str, Any],
    ) -> LoadResult:
        """A field that looks up a view of its own stream needs the loaded events, and so a second pass."""
        new_load = partial(StreamLoad, self._core.project, values.schema, zone=self._core.zone, **options)
        first = new_load()
        self._run(first.begin(self._core))
        if values.may_read_own_stream():
            pieces = list(pieces)
        result = send(first, pieces)
        if values.has_read_own_stream:
            second = new_load(period=result.period, allow_smaller=True, first_pass=first.target)
            try:
                self._run(second.begin(self._core))
                send(second, pieces)
            except Error as error:
                cause = error.message.removesuffix(f". {second.describe_effect()}")
                error._reword(
                    f"{cause}. The events are loaded, but the fields that look up views of the same stream"
                    " are not right yet; repeat the call after `client.undo`"
                )
                raise
        return result

    def _new_past_values(self, schema: ViewSchema, timeout: float) -> PastValues:
        def describe(features: Sequence[str]) -> Plan:
            return self._run(describe_training_set(self._core, None, features, timeout))

        def train(plan: Plan, examples: Mapping[str, Any], check: Callable[[Coverage], None]) -> TrainingSet:
            status = self._run(read_history_status(self._core, timeout))
            with self._access_history(None, None, timeout) as access:
                job = self._new_training_job(plan, status, access, timeout)
                job = replace(job, time=f"{TIME_COLUMN}:us", check_coverage=check)
                return job.run(examples, progress=False, memory_limit=None)

        return PastValues(schema, describe, train)
