"""Decides whether the writes that were on their way during a lookup explain the value that it returned.

A busy key always has such writes, so their mere presence explains nothing. A lookup may have seen any subset
of them. That gives a range for each step of a feature's plan, and the served value must be in the last one.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from . import _messages as messages
from ._plan import Primitive


@dataclass(frozen=True)
class Range:
    """The numbers from `low` to `high`, and perhaps null. It has no number if `low` is above `high`.

    Attributes:
        gap: No number but 0 itself is closer to 0 than this. That limits a quotient if the divisor may be 0.
    """

    low: float
    high: float
    may_be_null: bool = False
    gap: float = 0

    @classmethod
    def of(cls, values: Sequence[float | None]) -> Range:
        numbers = [value for value in values if value is not None]
        if any(number != number for number in numbers):
            return ANY_VALUE
        return cls(min(numbers, default=math.inf), max(numbers, default=-math.inf), None in values)

    def __contains__(self, value: float | None) -> bool:
        return self.may_be_null if value is None else self == ANY_VALUE or self.low <= value <= self.high

    def widen(self, margin: float) -> Range:
        return Range(self.low - margin, self.high + margin, self.may_be_null, max(self.gap - margin, 0))

    def divide(self, divisor: Range) -> Range:
        if self.low > self.high or divisor.low > divisor.high or divisor.low == divisor.high == 0:
            return Range.of([None])
        may_be_null = self.may_be_null or divisor.may_be_null or 0 in divisor
        divisors = [divisor.low, divisor.high]
        if 0 in divisor:
            gap = 1 if isinstance(divisor.low, int) else divisor.gap
            if not gap:
                return ANY_VALUE
            divisors = [
                number for number in [*divisors, -gap, gap] if abs(number) >= gap and number in divisor
            ]
        quotients = [float(top) / float(bottom) for top in (self.low, self.high) for bottom in divisors]
        return Range.of([*quotients, *[None] * may_be_null])


ANY_VALUE = Range(-math.inf, math.inf, may_be_null=True)


@dataclass(frozen=True)
class StepEvidence:
    """What the history says about one step at the time of a lookup.

    Attributes:
        value: Its result from all events that had been accepted by then.
        counted: The values of those of these events that the lookup may not have seen yet.
        uncounted: The values of events that it may have seen although they came just after it, or had just
            left the window.
        settled: For an extreme, a value that the lookup must have reached without the events in flight.
        rounding: How far a sum of floats may be off.
        smallest: For a sum of floats, the least value of all events that had been accepted.
    """

    value: Any
    counted: list[Any]
    uncounted: list[Any]
    settled: Any = None
    rounding: float = 0
    smallest: float | None = None


def can_explain_window(
    served: Any, steps: Sequence[messages.PlanStep], evidence: dict[int, StepEvidence]
) -> bool:
    """Whether a feature can have been `served`. `evidence` has the steps that read events, by index."""
    if steps[-1].operation == Primitive.LAST_N:
        return served is not None and _can_explain_list(served, evidence[len(steps) - 1], steps[-1].events.n)
    ranges: list[Range] = []
    for index, step in enumerate(steps):
        if step.operation == Primitive.DIVIDE:
            ranges.append(ranges[step.operands[0]].divide(ranges[step.operands[1]]))
        else:
            ranges.append(_bound_step(Primitive(step.operation), evidence[index]))
    return served in ranges[-1]


def _bound_step(operation: Primitive, step: StepEvidence) -> Range:
    if operation == Primitive.COUNT:
        return Range(step.value - len(step.counted), step.value + len(step.uncounted))
    if operation in (Primitive.INTEGER_SUM, Primitive.FLOAT_SUM):
        changes = [*step.uncounted, *(-value for value in step.counted)]
        losses = sum(change for change in changes if change < 0)
        gains = sum(change for change in changes if change > 0)
        return Range(step.value + losses, step.value + gains, gap=_find_gap(step)).widen(step.rounding)
    reached = Range.of([step.value, *step.uncounted])
    if step.value is None:
        return reached
    certain = step.settled if step.value in step.counted else step.value
    if operation == Primitive.MIN:
        return Range(reached.low, math.inf if certain is None else certain, certain is None)
    return Range(-math.inf if certain is None else certain, reached.high, certain is None)


def _find_gap(step: StepEvidence) -> float:
    """Returns the least positive value that a sum can have had, or 0 if its values can cancel."""
    values = [step.smallest or 0, *step.counted, *step.uncounted]
    if min(values) < 0:
        return 0
    return min((value for value in values if value > 0), default=0)


def _can_explain_list(served: list[Any], step: StepEvidence, n: int) -> bool:
    # An event that is missing lets an older one stay, and an additional one pushes the oldest one out.
    surplus = Counter(served) - Counter(step.value) - Counter(step.uncounted)
    lacking = Counter(step.value) - Counter(served) - Counter(step.counted)
    may_stay = len(step.counted) if len(step.value) == n else 0
    may_leave = len(step.uncounted) if len(served) == n else 0
    in_flight = {*step.counted, *step.uncounted}
    settled = [[item for item in items if item not in in_flight] for items in (served, step.value)]
    has_same_order = all(one == other for one, other in zip(*settled))
    return has_same_order and surplus.total() <= may_stay and lacking.total() <= may_leave


def can_explain_combination(served: Any, column: messages.TrainingColumn, regions: list[list[Any]]) -> bool:
    """Whether a feature with `combine` can have been `served`, if each region had one of these values."""
    if served is None:
        return all(None in values for values in regions)
    if column.steps[0].operation != Primitive.SUM_OF_REGIONS or column.stored_type == "bool":
        return any(served in Range.of([value]) for values in regions for value in values)
    ranges = [Range.of([value or 0 for value in values]) for values in regions]
    if ANY_VALUE in ranges:
        return True
    low, high = sum(part.low for part in ranges), sum(part.high for part in ranges)
    if column.stored_type.startswith("float"):
        return served in Range(low, high).widen(max(abs(low), abs(high)) * 2**-23)
    limit = 2**31 if column.stored_type == "int32" else 2**63
    return served in Range(min(low, limit - 1), max(high, -limit))
