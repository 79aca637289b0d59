"""The results that the skew report accepts for each operation while events are in flight. It has no IO.

The kernel computes the operations themselves, and `docs/internals/streams.md` defines their arithmetic.
"""

from __future__ import annotations

import math
from abc import ABC, abstractmethod
from collections.abc import Container, Sequence
from dataclasses import dataclass, replace
from typing import Any

from .. import _messages as messages
from .evidence import ANY_VALUE, PossibleLists, Range, StepEvidence

# The size and the finest resolution of the histogram from which a percentile is read.
MAX_BUCKETS = 256
BUCKETS_PER_OCTAVE = 64

# From this size on, the square or the weighted form of a value could overflow.
TOO_LARGE = 1e140
# The squares of smaller values would lose bits, and count as 0.
MIN_SQUARED = 1e-150
# If all values are smaller than this, the missing squares would distort their standard deviation.
MIN_DEVIATING = 1e-130

# A decayed total may be rounded by this fraction of its terms, compared with exact weights.
DECAY_ROUNDING = 1e-10


class WindowFunction(ABC):
    """An operation that reads the events of a window.

    Attributes:
        result_type: A format, which is given the type of the field.
        needs_settled: Whether `bound` uses `StepEvidence.settled`.
        needs_ages: Whether `contribute` uses the age of an event.
    """

    result_type = "float64"
    needs_settled = False
    needs_ages = False

    @abstractmethod
    def bound(self, events: messages.WindowEvents, step: StepEvidence) -> Container[Any]:
        """Returns the results that a lookup can have had. For a number, they are a `Range`."""

    def contribute(self, events: messages.WindowEvents, value: Any, age: int) -> Any:
        """Returns what `StepEvidence` lists for an event in flight. Its age is in microseconds."""
        return value

    def list_related(self, events: messages.WindowEvents) -> dict[str, messages.PlanStep]:
        """Returns the other steps whose results `bound` needs, by their names in `StepEvidence.related`."""
        return {}


class Formula(ABC):
    """An operation that computes a float64 from earlier steps."""

    @abstractmethod
    def bound(self, operands: Sequence[Range], evidence: Sequence[StepEvidence]) -> Range:
        """Returns the results that a lookup can have had. `evidence` has the operands that read events."""


def _new_step(operation: str, events: messages.WindowEvents) -> messages.PlanStep:
    return messages.PlanStep(operation=f"PLAN_OPERATION_{operation.upper()}", events=events)


class Count(WindowFunction):
    result_type = "int64"

    def bound(self, events: messages.WindowEvents, step: StepEvidence) -> Range:
        return Range(step.value - len(step.counted), step.value + len(step.uncounted))


class IntegerSum(WindowFunction):
    result_type = "int64"

    def bound(self, events: messages.WindowEvents, step: StepEvidence) -> Range:
        return step.bound_sum()


class FloatSum(WindowFunction):
    def list_related(self, events: messages.WindowEvents) -> dict[str, messages.PlanStep]:
        return {name: _new_step(name, events) for name in ("count", "min", "max")}

    def bound(self, events: messages.WindowEvents, step: StepEvidence) -> Range:
        values = [step.related["min"] or 0, step.related["max"] or 0, *step.counted, *step.uncounted]
        # In any order, a sum of n floats is off by less than n^2 * 2^-52 times the largest of them.
        rounding = (step.related["count"] + len(step.uncounted)) ** 2 * 2**-52 * max(map(abs, values))
        # Unless values can cancel, a sum is 0 or at least its least positive value.
        gap = 0 if min(values) < 0 else min(filter(None, values), default=0)
        return replace(step.bound_sum(), gap=gap).widen(rounding)


@dataclass(frozen=True)
class Extreme(WindowFunction):
    name: str

    result_type = "{}"
    needs_settled = True

    def bound(self, events: messages.WindowEvents, step: StepEvidence) -> Range:
        reached = Range.of([step.value, *step.uncounted])
        if step.value is None:
            return reached
        certain = step.settled if step.value in step.counted else step.value
        if self.name == "min":
            return Range(reached.low, math.inf if certain is None else certain, certain is None)
        return Range(-math.inf if certain is None else certain, reached.high, certain is None)


class Last(WindowFunction):
    result_type = "{}"

    def bound(self, events: messages.WindowEvents, step: StepEvidence) -> Container[Any]:
        # Without the newest events, any older one can have been the last.
        if step.value in step.counted:
            return ANY_VALUE
        values = [step.value, *step.uncounted]
        return values if any(isinstance(value, (str, bytes)) for value in values) else Range.of(values)


class LastN(WindowFunction):
    result_type = "list<{}>"

    def bound(self, events: messages.WindowEvents, step: StepEvidence) -> PossibleLists:
        return PossibleLists(step, events.n, may_repeat=True)


class LastDistinct(WindowFunction):
    result_type = "list<{}>"

    def bound(self, events: messages.WindowEvents, step: StepEvidence) -> PossibleLists:
        return PossibleLists(step, events.n, may_repeat=False)


class CountDistinct(WindowFunction):
    result_type = "int64"
    needs_settled = True

    def bound(self, events: messages.WindowEvents, step: StepEvidence) -> Range:
        fewest = max(step.value - len(set(step.counted)), step.settled or 0)
        return Range(fewest, min(step.value + len(set(step.uncounted)), events.n))


class Percentile(WindowFunction):
    # The skew report looks at the percentiles that are this far from `p`.
    DISTANCES = (-1, -0.2, -0.05, -0.01, -0.001, 0.001, 0.01, 0.05, 0.2, 1)

    def _list_neighbors(self, p: float) -> dict[str, float]:
        return {f"near{index}": min(max(p + distance, 0), 1) for index, distance in enumerate(self.DISTANCES)}

    def list_related(self, events: messages.WindowEvents) -> dict[str, messages.PlanStep]:
        steps = {"count": _new_step("count", events)}
        for name, p in self._list_neighbors(events.p).items():
            steps[name] = _new_step("percentile", events)
            steps[name].events.p = p
        return steps

    def bound(self, events: messages.WindowEvents, step: StepEvidence) -> Range:
        count = step.related["count"]
        if count and step.value is None:
            return ANY_VALUE
        by_rank = {
            math.floor(p * (count - 1)): step.related[name]
            for name, p in self._list_neighbors(events.p).items()
            if count
        }
        # Each event in flight moves the result by at most one rank.
        rank = math.floor(events.p * (count - 1))
        shift = len(step.counted) + len(step.uncounted)
        widest = Range.of([*by_rank.values(), *step.uncounted])
        if widest.low > widest.high:
            return Range.of([None])
        low = max((value for other, value in by_rank.items() if other <= rank - shift), default=widest.low)
        high = min((value for other, value in by_rank.items() if other >= rank + shift), default=widest.high)
        # With enough events, those in flight can also have changed the width of the buckets.
        error = 1 / 8 if count + len(step.uncounted) > MAX_BUCKETS else 1 / BUCKETS_PER_OCTAVE
        return Range(low - abs(low) * error, high + abs(high) * error, count <= len(step.counted))


class SumOfSquares(WindowFunction):
    def contribute(self, events: messages.WindowEvents, value: Any, age: int) -> Any:
        return float(value) ** 2 if MIN_SQUARED <= abs(value) < TOO_LARGE else 0.0

    def bound(self, events: messages.WindowEvents, step: StepEvidence) -> Range:
        return step.bound_sum()


class StandardDeviation(Formula):
    def bound(self, operands: Sequence[Range], evidence: Sequence[StepEvidence]) -> Range:
        counts, _, squares, lows, highs = operands
        if counts.high < 2:
            return Range.of([None])
        size = max(abs(lows.low), abs(highs.high))
        if size >= TOO_LARGE or 0 < size < MIN_DEVIATING:
            return ANY_VALUE
        # An additional event never reduces the sum of the squared deviations.
        total = evidence[1]
        least = squares.low - (total.value - sum(total.counted)) ** 2 / max(counts.low, 1)
        most = squares.high - (total.value + sum(total.uncounted)) ** 2 / counts.high
        rounding = counts.high * 2**-47 * squares.high
        return Range(
            math.sqrt(max(least - rounding, 0) / (counts.high - 1)),
            math.sqrt(max(most + rounding, 0) / max(counts.low - 1, 1)),
            may_be_null=counts.low < 2,
        )


class DecayedCount(WindowFunction):
    needs_ages = True

    def contribute(self, events: messages.WindowEvents, value: Any, age: int) -> Any:
        return 0.5 ** (age / events.half_life_us)

    def bound(self, events: messages.WindowEvents, step: StepEvidence) -> Range:
        terms = [step.value, *step.counted, *step.uncounted]
        if None in terms:
            return ANY_VALUE
        return step.bound_sum().widen(DECAY_ROUNDING * sum(map(abs, terms)))


class DecayedSum(DecayedCount):
    def contribute(self, events: messages.WindowEvents, value: Any, age: int) -> Any:
        return value * super().contribute(events, value, age) if abs(value) < TOO_LARGE else None


class Divide(Formula):
    def bound(self, operands: Sequence[Range], evidence: Sequence[StepEvidence]) -> Range:
        return operands[0].divide(operands[1])


# The keys of both tables are the values of `PlanOperation`.
WINDOW_FUNCTIONS: dict[int, WindowFunction] = {
    5: Count(),
    6: IntegerSum(),
    7: FloatSum(),
    8: Extreme("min"),
    9: Extreme("max"),
    10: LastN(),
    12: CountDistinct(),
    13: LastDistinct(),
    14: Percentile(),
    15: SumOfSquares(),
    17: DecayedCount(),
    18: DecayedSum(),
    19: Last(),
}
FORMULAS: dict[int, Formula] = {11: Divide(), 16: StandardDeviation()}
