"""The client reads the durations that the tests of `proto/src/duration.rs` list, and refuses the same."""

from datetime import timedelta

import pytest

import atoll
from atoll._data.durations import parse_seconds

MICROS = {
    "0s": 0,
    "7us": 7,
    "250ms": 250_000,
    "1.5s": 1_500_000,
    "1.s": 1_000_000,
    " 5 s ": 5_000_000,
    "1m 30s": 90_000_000,
    "1h30m": 5_400_000_000,
    "1d12h": 129_600_000_000,
    "1y": 31_536_000_000_000,
    "2 hours": 7_200_000_000,
    "PT2H30M": 9_000_000_000,
    1.5: 1_500_000,
    timedelta(minutes=1): 60_000_000,
}
TEXTS = ["", "5", "s", ".5s", "1.2.3s", "1m30", "-1s", "1e3s", "30 days", "PT1D", "86,400s", "9" * 20 + "s"]


def test_units_fractions_and_sums_are_parsed():
    assert {duration: round(parse_seconds(duration, "wait") * 1e6) for duration in MICROS} == MICROS


@pytest.mark.parametrize("duration", [*TEXTS, -1, float("nan"), timedelta(seconds=-1), None])
def test_anything_else_is_refused(duration):
    with pytest.raises(atoll.InvalidArgument, match=r"wait is .*; give seconds"):
        parse_seconds(duration, "wait")
