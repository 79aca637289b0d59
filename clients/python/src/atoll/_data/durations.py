"""Reads durations in the grammar of the server, which `proto/src/duration.rs` defines."""

from __future__ import annotations

import re
from datetime import timedelta

from ..errors import InvalidArgument

# A day has 24 hours, and a year 365 days.
SPELLINGS = {
    365 * 86_400.0: "y",
    86_400.0: "d",
    3_600.0: "h hr hrs hour hours",
    60.0: "m min mins minute minutes",
    1.0: "s sec secs second seconds",
    1e-3: "ms msec msecs milli millis millisecond milliseconds",
    1e-6: "us µs usec usecs micro micros microsecond microseconds",
    1e-9: "ns nsec nsecs nano nanos nanosecond nanoseconds",
}
UNIT_SECONDS = {unit: seconds for seconds, units in SPELLINGS.items() for unit in units.split()}

TERM = r"([0-9]+(?:\.[0-9]*)?)\s*([a-zµ]+)\s*"


def parse_seconds(duration: str | float | timedelta, argument: str) -> float:
    """Reads a duration: a text such as "20ms" or "1h30m", seconds as a number, or a timedelta."""
    seconds = duration
    if isinstance(duration, timedelta):
        seconds = duration.total_seconds()
    elif isinstance(duration, str):
        seconds = _parse_text(duration.strip())
    if not isinstance(seconds, (int, float)) or not 0 <= seconds * 1e6 < 2**63:
        raise InvalidArgument(
            f'{argument} is {duration!r}; give seconds, or a string such as "5s" or "1h30m" (us, ms, s, m, h,'
            " d or y)",
            argument=argument,
        )
    return float(seconds)


def _parse_text(text: str) -> float | None:
    # In ISO 8601, the same terms follow "PT".
    if re.fullmatch(r"PT([0-9.]+[HMS])+", text, re.IGNORECASE):
        text = text[2:].lower()
    if not re.fullmatch(f"(?:{TERM})+", text):
        return None
    terms = re.findall(TERM, text)
    if any(unit not in UNIT_SECONDS for _, unit in terms):
        return None
    return sum(float(number) * UNIT_SECONDS[unit] for number, unit in terms)
