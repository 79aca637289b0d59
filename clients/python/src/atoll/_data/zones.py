"""Time zones: the zone that a user declares, and the one conversion of local times to UTC.

Times are microseconds since 1970. A local time is counted as if it were in UTC.
"""

from __future__ import annotations

import os
from contextlib import suppress
from datetime import UTC, datetime, timedelta, tzinfo
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

import numpy as np
import numpy.typing as npt

from ..errors import InvalidArgument, require_type
from .tables import Mask, TableColumn

Micros = npt.NDArray[np.int64]

ZONE_VARIABLE = "ATOLL_TIME_ZONE"

DAY_MICROS = 86_400_000_000
MICROSECOND = timedelta(microseconds=1)
LOCAL_EPOCH = datetime(1970, 1, 1)

# The times that `datetime` can hold in every zone. No zone changes its offset at these limits.
FIRST_MICROS = (datetime(1, 1, 3) - LOCAL_EPOCH) // MICROSECOND
LAST_MICROS = (datetime(9999, 12, 29) - LOCAL_EPOCH) // MICROSECOND


def resolve_zone(time_zone: str | None) -> ZoneInfo | None:
    """Returns the zone that the argument `time_zone` or else the environment declares."""
    source = ZONE_VARIABLE if time_zone is None else "time_zone"
    name = os.environ.get(ZONE_VARIABLE) or None if time_zone is None else time_zone
    if name is None:
        return None
    advice = 'give the IANA name of a zone, such as "UTC" or "America/New_York"'
    require_type("time_zone", name, str, advice)
    try:
        return ZoneInfo(name)
    except ZoneInfoNotFoundError, ValueError, OSError:
        raise InvalidArgument(
            f"{source} is {name!r}, which is not a known time zone; {advice}. If this system has no database"
            " of time zones, install the package tzdata",
            argument="time_zone",
        ) from None


def missing_zone(name: str, place: str = "") -> InvalidArgument:
    return InvalidArgument(
        f"{name} has no time zone{place}. Atoll refuses times without a time zone, because a wrong guess"
        " would leak future values into training sets. Add the zone to these times, or declare it once, as in"
        ' time_zone="UTC" for Client, AsyncClient, atoll.local() or the options of a Spark write, or in the'
        f" environment variable {ZONE_VARIABLE}",
        reason="WRONG_TYPE",
        argument=name,
    )


def to_utc(name: str, local: Micros, zone: ZoneInfo | None, rows: npt.NDArray[np.intp] | None) -> Micros:
    """Converts local times. `rows` has the row of each time, or is None if the times are in no table.

    Raises:
        InvalidArgument: No zone is declared, or the zone's clocks skipped or repeated one of the times.
    """

    def place(index: int) -> str:
        return "" if rows is None else f" in row {rows[index]}"

    if not len(local):
        return local
    if zone is None:
        raise missing_zone(name, place(0))
    before, after = find_offsets(local, zone)
    if len(unclear := np.flatnonzero(before != after)):
        index = int(unclear[0])
        problem = "occurs twice" if before[index] > after[index] else "does not exist"
        raise InvalidArgument(
            f"{name}{place(index)} is {_to_datetime(int(local[index]))}, which {problem} in the time zone"
            f" {zone.key}, because the clocks change then; give the time with its offset from UTC",
            reason="WRONG_TYPE",
            argument=name,
        )
    return local - before


def find_offsets(local: Micros, zone: ZoneInfo) -> tuple[Micros, Micros]:
    """Returns two offsets from UTC for each local time. They differ if the clocks skip or repeat the time."""
    if (fixed := zone.utcoffset(None)) is not None:
        offsets = np.full(len(local), fixed // MICROSECOND)
        return offsets, offsets

    def look_up(times: Micros, fold: int) -> Micros:
        moments = (_to_datetime(time).replace(fold=fold) for time in times.tolist())
        return np.array([(zone.utcoffset(it) or timedelta()) // MICROSECOND for it in moments], np.int64)

    # Most days have one offset throughout, so only the times of the other days are looked up one by one.
    days, positions = np.unique(local // DAY_MICROS, return_inverse=True)
    before = look_up(days * DAY_MICROS, fold=0)[positions]
    after = look_up((days + 1) * DAY_MICROS - 1, fold=1)[positions]
    changing: Mask = before != after
    before[changing], after[changing] = look_up(local[changing], fold=0), look_up(local[changing], fold=1)
    return before, after


def is_all_at_midnight(column: TableColumn, times: Micros, declared: ZoneInfo | None) -> bool:
    """Whether the `times` of a column each begin a day in UTC, in their own zone or in the declared zone."""
    if not (times % DAY_MICROS).any():
        return True
    moments = np.unique(times).tolist()
    zones = [zone for zone in (_find_own_zone(column), declared) if zone is not None]
    if any(all(_begins_day(moment, zone) for moment in moments) for zone in zones):
        return True
    # Each datetime of a column of objects has its own zone.
    return column.values.dtype.kind == "O" and all(
        isinstance(value, datetime) and value.tzinfo is not None and _begins_day(int(time), value.tzinfo)
        for value, time in zip(column.values, times)
    )


def _find_own_zone(column: TableColumn) -> tzinfo | None:
    if not isinstance(column.zone, str):
        return column.zone
    # Arrow names a zone as IANA does, or by its offset. Spark passes on other names of Java too.
    with suppress(ValueError):
        return datetime.strptime(column.zone, "%z").tzinfo
    with suppress(InvalidArgument):
        return resolve_zone(column.zone)
    return None


def _begins_day(time: int, zone: tzinfo) -> bool:
    """Where the clocks skip midnight, a day begins at one o'clock."""
    moment = _to_datetime(time).replace(tzinfo=UTC)
    return moment.astimezone(zone).date() != (moment - MICROSECOND).astimezone(zone).date()


def _to_datetime(time: int) -> datetime:
    return LOCAL_EPOCH + min(max(time, FIRST_MICROS), LAST_MICROS) * MICROSECOND
