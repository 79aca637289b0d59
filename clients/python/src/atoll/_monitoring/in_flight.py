"""Decides whether the writes that were on their way during a lookup explain the value that it returned.

A busy key always has such writes, so their mere presence explains nothing. A lookup may have seen any subset
of them. That gives a range for each step of a feature's plan, and the served value must be in the last one.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from .. import _messages as messages
from .._plan.primitives import Primitive
from .bounds import FORMULAS, WINDOW_FUNCTIONS
from .evidence import ANY_VALUE, Range, StepEvidence


def can_explain_window(
    served: Any, steps: Sequence[messages.PlanStep], evidence: dict[int, StepEvidence]
) -> bool:
    """Whether a feature can have been `served`. `evidence` has the steps that read events, by index."""
    possible: list[Any] = []
    for index, step in enumerate(steps):
        if formula := FORMULAS.get(step.operation):
            known = [evidence[operand] for operand in step.operands if operand in evidence]
            possible.append(formula.bound([possible[operand] for operand in step.operands], known))
        else:
            possible.append(WINDOW_FUNCTIONS[step.operation].bound(step.events, evidence[index]))
    return served in possible[-1]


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
