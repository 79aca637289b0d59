"""The reproducible sum of floats in SQL. It gives the same bits as `features/aggregate/src/float_sum.rs`.

Each value is split into two neighboring digits in base 2^62, whose positions are called bins. The digits of
each bin are added as integers. The sum is made of the two highest bins that any of its values has reached.
"""

from __future__ import annotations

import math
from collections.abc import Callable

from .sql import Dialect

BIN_BITS = 62

# Smaller values fit entirely into the bin below this one.
LOWEST_TOP_BIN = -17


def find_top_bins(smallest: float, largest: float) -> range:
    """Returns the bins in which the first digit of a value can be, if its size is between these two."""
    lowest, highest = (
        max((math.frexp(size)[1] - 1) // BIN_BITS, LOWEST_TOP_BIN) for size in (smallest, largest)
    )
    return range(lowest, highest + 1)


def write_float_sum(value: str, top_bins: range, add_up: Callable[[str], str], dialect: Dialect) -> str:
    """Returns the sum of the DOUBLE `value`. `add_up` gives the sum of an integer over the same events."""

    def add_digits(number: int) -> str:
        cases = []
        if number + 2 in top_bins:
            cases.append(f"WHEN abs({value}) >= {_unit(number + 2)} THEN 0")
        if number + 1 in top_bins:
            scaled = f"{value} / {_unit(number + 1)}"
            second_digit = f"({scaled} - {dialect.truncate.format(scaled)}) * {_unit(1)}"
            is_above = f"abs({value}) >= {_unit(number + 1)}" if number in top_bins else "TRUE"
            cases.append(f"WHEN {is_above} THEN {second_digit}")
        if number in top_bins:
            cases.append(f"WHEN TRUE THEN {value} / {_unit(number)}")
        total = add_up(dialect.truncate.format(f"CASE {' '.join(cases)} END"))
        return f"CAST({total} AS DOUBLE)"

    results = []
    for top in reversed(top_bins):
        is_reached = "TRUE"
        if top - 1 in top_bins:
            is_reached = add_up(f"CAST(abs({value}) >= {_unit(top)} AS INT)") + " > 0"
        total = f"({add_digits(top)}\n      + {add_digits(top - 1)} / {_unit(1)}) * {_unit(top)}"
        results.append(f"\n    WHEN {is_reached} THEN {total}")
    return f"CASE{''.join(results)} END"


def _unit(number: int) -> str:
    """The value of the digit 1 in a bin. With an exponent, both engines read a number as a DOUBLE."""
    return "1e0" if number == 0 else repr(math.ldexp(1.0, number * BIN_BITS))
