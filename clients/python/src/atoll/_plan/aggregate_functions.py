"""The operations of which the server builds aggregate features. This module has no IO.

Each class contains all that the client knows about one operation: its SQL, and the results that the skew
report accepts while events are in flight. The SQL repeats the arithmetic of `features/aggregate/` in the same
order, because both must give the same bits. `docs/internals/streams.md` defines that arithmetic.
"""

from __future__ import annotations

import math
from abc import ABC, abstractmethod
from collections.abc import Container, Sequence
from dataclasses import dataclass, replace
from typing import Any

from .. import _messages as messages
from .evidence import ANY_VALUE, PossibleLists, Range, StepEvidence
from .ranked_sql import (
    BUCKETS_PER_OCTAVE,
    MAX_BUCKETS,
    DistinctCount,
    NewestEvents,
    NewestValues,
    Percentiles,
)
from .sql import floor_to, saturate
from .window_sql import Extremes, WindowSql

# From this size on, the square or the weighted form of a value could overflow.
TOO_LARGE = 1e140
# The squares of smaller values would lose bits, and count as 0.
MIN_SQUARED = 1e-150
# If all values are smaller than this, the missing squares would distort their standard deviation.
MIN_DEVIATING = 1e-130

# The SQL may round a decayed total by this fraction of its terms, compared with exact weights.
DECAY_ROUNDING = 1e-10


class WindowFunction(ABC):
    """An operation that reads the events of a window.

    Attributes:
        result_type: A format, which is given the type of the field.
        needs_sizes: Whether the SQL depends on the smallest and the largest size of the field's values.
        needs_settled: Whether `bound` uses `StepEvidence.settled`.
    """

    result_type = "float64"
    may_be_null = False
    needs_sizes = False
    needs_settled = False

    @abstractmethod
    def write(self, sql: WindowSql) -> str:
        """Returns the result for one example."""

    @abstractmethod
    def bound(self, events: messages.WindowEvents, step: StepEvidence) -> Container[Any]:
        """Returns the results that a lookup can have had. For a number, they are a `Range`."""

    def finish(self, result: str) -> str:
        """Converts the result if it is the feature itself, instead of an operand."""
        return result

    def write_contribution(self, events: messages.WindowEvents, value: str, age: str) -> str:
        """Returns DuckDB's SQL for what `StepEvidence` lists for an event in flight."""
        return value

    def list_related(self, events: messages.WindowEvents) -> dict[str, messages.PlanStep]:
        """Returns the other steps whose results `bound` needs, by their names in `StepEvidence.related`."""
        return {}


class Formula(ABC):
    """An operation that computes a float64 from earlier steps."""

    operand_count: int
    may_be_null = True

    @abstractmethod
    def write(self, operands: Sequence[str]) -> str:
        """Returns the result for one example. The operands are DOUBLEs."""

    @abstractmethod
    def bound(self, operands: Sequence[Range], evidence: Sequence[StepEvidence]) -> Range:
        """Returns the results that a lookup can have had. `evidence` has the operands that read events."""


def _new_step(operation: str, events: messages.WindowEvents) -> messages.PlanStep:
    return messages.PlanStep(operation=f"PLAN_OPERATION_{operation.upper()}", events=events)


class Count(WindowFunction):
    result_type = "int64"

    def write(self, sql: WindowSql) -> str:
        return f"CAST({sql.parts.sums.count(sql.window, sql.condition)} AS BIGINT)"

    def bound(self, events: messages.WindowEvents, step: StepEvidence) -> Range:
        return Range(step.value - len(step.counted), step.value + len(step.uncounted))


class IntegerSum(WindowFunction):
    result_type = "int64"

    def write(self, sql: WindowSql) -> str:
        return sql.sum_integers(f"CAST({sql.field} AS INT)" if sql.field_type == "bool" else sql.field)

    def finish(self, result: str) -> str:
        return saturate(result, "int64")

    def bound(self, events: messages.WindowEvents, step: StepEvidence) -> Range:
        return step.bound_sum()


class FloatSum(WindowFunction):
    needs_sizes = True

    def write(self, sql: WindowSql) -> str:
        return sql.sum_floats(sql.number, *sql.sizes)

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
    may_be_null = True
    needs_settled = True

    def write(self, sql: WindowSql) -> str:
        name, extremes = sql.parts.share("extremes", Extremes(sql.window))
        return f"{name}.{extremes.add(self.name, sql.condition, sql.field)}"

    def bound(self, events: messages.WindowEvents, step: StepEvidence) -> Range:
        reached = Range.of([step.value, *step.uncounted])
        if step.value is None:
            return reached
        certain = step.settled if step.value in step.counted else step.value
        if self.name == "min":
            return Range(reached.low, math.inf if certain is None else certain, certain is None)
        return Range(-math.inf if certain is None else certain, reached.high, certain is None)


class LastN(WindowFunction):
    result_type = "list<{}>"

    def write(self, sql: WindowSql) -> str:
        fields = tuple(map(sql.column, sql.events.list_fields))
        name, _ = sql.parts.share("list", NewestEvents(sql.window, sql.events.n, sql.condition, fields))
        return f"coalesce({name}._item{fields.index(sql.field)}, {sql.parts.dialect.empty_list})"

    def bound(self, events: messages.WindowEvents, step: StepEvidence) -> PossibleLists:
        return PossibleLists(step, events.n, may_repeat=True)


class LastDistinct(WindowFunction):
    result_type = "list<{}>"

    def write(self, sql: WindowSql) -> str:
        values = NewestValues(sql.window, sql.events.n, sql.condition, sql.distinct_value)
        name, _ = sql.parts.share("list", values)
        return f"coalesce({name}._item, {sql.parts.dialect.empty_list})"

    def bound(self, events: messages.WindowEvents, step: StepEvidence) -> PossibleLists:
        return PossibleLists(step, events.n, may_repeat=False)


class CountDistinct(WindowFunction):
    result_type = "int64"
    needs_settled = True

    def write(self, sql: WindowSql) -> str:
        name, _ = sql.parts.share("distinct", DistinctCount(sql.window, sql.condition, sql.distinct_value))
        return f"CAST(least({name}._values, {sql.events.n}) AS BIGINT)"

    def bound(self, events: messages.WindowEvents, step: StepEvidence) -> Range:
        fewest = max(step.value - len(set(step.counted)), step.settled or 0)
        return Range(fewest, min(step.value + len(set(step.uncounted)), events.n))


class Percentile(WindowFunction):
    may_be_null = True
    needs_sizes = True

    # The skew report looks at the percentiles that are this far from `p`.
    DISTANCES = (-1, -0.2, -0.05, -0.01, -0.001, 0.001, 0.01, 0.05, 0.2, 1)

    def write(self, sql: WindowSql) -> str:
        percentiles = Percentiles(sql.window, sql.condition, sql.number, sql.sizes)
        name, shared = sql.parts.share("percentiles", percentiles)
        if sql.events.p not in shared.fractions:
            shared.fractions.append(sql.events.p)
        return f"{name}._percentile{shared.fractions.index(sql.events.p)}"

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
    needs_sizes = True

    def write(self, sql: WindowSql) -> str:
        smallest, largest = (min(max(size, MIN_SQUARED), TOO_LARGE) for size in sql.sizes)
        square = sql.parts.name_event_value(self._square(sql.number))
        return sql.sum_floats(square, smallest * smallest, largest * largest)

    def write_contribution(self, events: messages.WindowEvents, value: str, age: str) -> str:
        return self._square(f"CAST({value} AS DOUBLE)")

    def _square(self, number: str) -> str:
        is_in_range = f"abs({number}) >= {MIN_SQUARED} AND abs({number}) < {TOO_LARGE}"
        return f"CASE WHEN {is_in_range}\n    THEN {number} * {number} ELSE 0e0 END"

    def bound(self, events: messages.WindowEvents, step: StepEvidence) -> Range:
        return step.bound_sum()


class StandardDeviation(Formula):
    operand_count = 5

    def write(self, operands: Sequence[str]) -> str:
        count, total, squares, low, high = operands
        size = f"greatest(abs({low}), abs({high}))"
        spread = f"(({high} - {low}) * ({high} - {low}))"
        # The subtraction can lose all digits, but the range of the values limits its true result.
        deviations = f"{squares} - {total} * ({total} / {count})"
        limited = f"least(greatest({deviations},\n      {spread} / 2),\n      {spread} * {count} / 4)"
        return (
            f"CASE WHEN {count} < 2 THEN NULL\n    WHEN {low} = {high} THEN 0e0"
            f"\n    WHEN {size} >= {MIN_DEVIATING}\n      AND {size} < {TOO_LARGE}"
            f"\n    THEN sqrt({limited} / ({count} - 1)) END"
        )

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
    """An event's weight grows with its time since the start of its epoch, so the weight never changes, and
    the total is scaled to the example's time at the end. A window touches two epochs at most."""

    def write(self, sql: WindowSql) -> str:
        return self._write_total(sql, "1e0", 1, 1)

    def _write_total(self, sql: WindowSql, number: str, smallest: float, largest: float) -> str:
        parts = sql.parts
        divide = parts.dialect.divide_integers.format
        half_life = sql.events.half_life_us
        doublings = sql.events.epoch_half_lives
        epoch = half_life * doublings
        growth = _write_exp(parts.name_event_value(_write_phase("_at", half_life)))
        weight = parts.name_event_value(f"{growth} * pow(2e0, {divide('_at', half_life)} % {doublings})")
        weighted = parts.name_event_value(f"{number} * {weight}")

        now = "greatest(_time, 0)"
        start = f"greatest({floor_to(f'_time - {sql.window.length}', sql.window.hop)}, 0)"
        first_epoch = parts.name_example_value(divide(start, epoch))
        totals = []
        for parity in (0, 1):
            own = replace(sql, condition=f"{sql.condition} AND {divide('_at', epoch)} % 2 = {parity}")
            total = own.sum_floats(weighted, smallest, math.ldexp(largest, doublings))
            own_epoch = f"({first_epoch} + ({first_epoch} + {parity}) % 2)"
            totals.append(f"{total} * pow(2e0, {own_epoch} * {doublings} - {divide(now, half_life)})")
        phase = parts.name_example_value(_write_phase(now, half_life))
        return f"(({' + '.join(totals)})\n    / {parts.name_example_value(_write_exp(phase))} + 0e0)"

    def write_contribution(self, events: messages.WindowEvents, value: str, age: str) -> str:
        return f"pow(0.5e0, ({age}) / {events.half_life_us})"

    def bound(self, events: messages.WindowEvents, step: StepEvidence) -> Range:
        terms = [step.value, *step.counted, *step.uncounted]
        if None in terms:
            return ANY_VALUE
        return step.bound_sum().widen(DECAY_ROUNDING * sum(map(abs, terms)))


class DecayedSum(DecayedCount):
    may_be_null = True
    needs_sizes = True

    def write(self, sql: WindowSql) -> str:
        smallest, largest = sql.sizes
        if largest < TOO_LARGE:
            return self._write_total(sql, sql.number, smallest, largest)
        is_too_large = f"abs({sql.number}) >= {TOO_LARGE}"
        number = f"CASE WHEN {is_too_large} THEN 0e0 ELSE {sql.number} END"
        total = self._write_total(sql, number, min(smallest, TOO_LARGE), TOO_LARGE)
        return f"CASE WHEN {sql.sum_integers(f'CAST({is_too_large} AS INT)')} = 0 THEN {total} END"

    def write_contribution(self, events: messages.WindowEvents, value: str, age: str) -> str:
        number = f"CAST({value} AS DOUBLE)"
        weight = super().write_contribution(events, value, age)
        return f"CASE WHEN abs({number}) < {TOO_LARGE} THEN {number} * {weight} END"


def _write_phase(time: str, half_life: int) -> str:
    """The natural logarithm of how much weights have grown since the last multiple of the half-life."""
    return f"CAST({time} % {half_life} AS DOUBLE) / {half_life}e0 * 0.6931471805599453e0"


def _write_exp(exponent: str) -> str:
    """The Taylor series of `exp`, because the engines' own functions differ in the last bit."""
    series = "1e0"
    for term in range(12, 0, -1):
        series = f"(1e0 + {exponent} / {term}e0 * {series})"
    return series


class Divide(Formula):
    operand_count = 2

    def write(self, operands: Sequence[str]) -> str:
        return f"({operands[0]} / nullif({operands[1]}, 0))"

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
}
FORMULAS: dict[int, Formula] = {11: Divide(), 16: StandardDeviation()}
