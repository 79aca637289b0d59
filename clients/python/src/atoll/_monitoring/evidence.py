"""What the history says about a lookup during which writes were in flight, and the values that fit it."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any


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

    def __contains__(self, value: Any) -> bool:
        if value is None:
            return self.may_be_null
        return self == ANY_VALUE or (not isinstance(value, (str, bytes)) and self.low <= value <= self.high)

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
        settled: Its result from events that the lookup must have seen, if that is known.
        related: The results of the other steps that its function asks for, from the same events as `value`.
    """

    value: Any
    counted: list[Any]
    uncounted: list[Any]
    settled: Any = None
    related: Mapping[str, Any] = field(default_factory=dict)

    def bound_sum(self) -> Range:
        """Returns the range of a step that adds up the values of its events."""
        changes = [*self.uncounted, *(-value for value in self.counted)]
        losses = sum(change for change in changes if change < 0)
        gains = sum(change for change in changes if change > 0)
        return Range(self.value + losses, self.value + gains)


@dataclass(frozen=True)
class PossibleLists:
    """The lists of the newest `n` values that a lookup can have returned."""

    step: StepEvidence
    n: int
    may_repeat: bool

    def __contains__(self, served: Any) -> bool:
        if served is None or (not self.may_repeat and len(set(served)) < len(served)):
            return False
        step = self.step
        # An event that is missing lets an older one stay, and an additional one pushes the oldest one out.
        surplus = Counter(served) - Counter(step.value) - Counter(step.uncounted)
        lacking = Counter(step.value) - Counter(served) - Counter(step.counted)
        may_stay = len(step.counted) if len(step.value) == self.n else 0
        may_leave = len(step.uncounted) if len(served) == self.n else 0
        in_flight = {*step.counted, *step.uncounted}
        settled = [[item for item in items if item not in in_flight] for items in (served, step.value)]
        has_same_order = all(one == other for one, other in zip(*settled))
        return has_same_order and surplus.total() <= may_stay and lacking.total() <= may_leave
