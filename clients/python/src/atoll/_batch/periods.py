"""Selects the sources and the periods of a sync. This module has no IO."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import date, datetime, timedelta
from zoneinfo import ZoneInfo

from .. import _messages as messages
from .._data.features import EPOCH
from .._loads.stream_load import Period, parse_period
from ..errors import InvalidArgument, NotFound, require_type


def select_sources(
    sources: Sequence[messages.BatchSource], names: str | Sequence[str] | None
) -> list[messages.BatchSource]:
    """A name without a version stands for all versions. Views precede the streams that may look them up."""
    selected = list(sources)
    if names is not None:
        require_type("names", names, (str, list, tuple), "give the names of views or streams")
        wanted = [names] if isinstance(names, str) else names
        spellings = [(source.name, source.name.partition("@")[0]) for source in sources]
        for name in wanted:
            if not any(name in spelling for spelling in spellings):
                known = ", ".join(source.name for source in sources) or "none"
                message = f"no view or stream {name} has a `batch`; those that have one are: {known}"
                raise NotFound(message, reason="UNKNOWN_VIEW", argument="names")
        selected = [source for source, own in zip(sources, spellings) if not set(own).isdisjoint(wanted)]
    return sorted(selected, key=lambda source: "@" not in source.name)


def parse_named_times(period: Period | date, zone: ZoneInfo | None) -> tuple[int, int]:
    """Returns the first time and the end, in microseconds. A single date or time is one moment."""
    if isinstance(period, date) or (isinstance(period, str) and "/" not in period):
        moment, _ = parse_period((period, period), zone)
        return moment, moment + 1
    start, end = parse_period(period, zone)
    if start >= end:
        raise InvalidArgument("period ends before it starts; its end is not included", argument="period")
    return start, end


def list_named_periods(
    source: messages.BatchSource, times: tuple[int, int], now_us: int
) -> list[messages.EventPeriod]:
    """Returns the periods of a source that overlap some times, as far as they are ready."""
    if not source.every_us:
        return []
    start, end = times
    first = source.start_us + max(start - source.start_us, 0) // source.every_us * source.every_us
    last_ready = now_us - source.ready_after_us - source.every_us
    starts = range(first, min(end, last_ready + 1), source.every_us)
    return [messages.EventPeriod(start_us=start, end_us=start + source.every_us) for start in starts]


def to_datetimes(period: messages.EventPeriod) -> tuple[datetime, datetime]:
    return EPOCH + timedelta(microseconds=period.start_us), EPOCH + timedelta(microseconds=period.end_us)


def format_period(period: tuple[datetime, datetime]) -> str:
    """Returns the text with which a sync can name the period."""
    return "/".join(limit.isoformat().replace("+00:00", "Z") for limit in period)
