"""The rule that a call fails unless it has stored every row, for writes, loads, writers and Spark."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Literal, Protocol

from .._display import format_count
from ..errors import DeadlineExceeded, Error, InvalidArgument, RowsRejected
from .result import RejectedRow

OnRejected = Literal["fail", "skip"]

# The number of rows that a message names.
NAMED_ROWS = 3

# The reasons for which a row is rejected because of its own content.
ROW_FAULTS = {
    "CHECK_FAILED",
    "EVENT_TIME_IN_FUTURE",
    "EVENT_TIME_TOO_OLD",
    "INVALID_REQUEST",
    "MISSING_KEY",
    "TOO_LARGE",
    "WRONG_TYPE",
}

REPEAT_ROWS_ADVICE = "use a longer timeout, and write the same rows with the same event times again"


class Outcome(Protocol):
    """A `WriteResult`, a `LoadResult` or `WriteTotals`. Their lists of rejected rows may be cut off."""

    rejected_rows: list[RejectedRow]
    unknown: list[int]

    def _count_rows(self) -> tuple[int, int]:
        """Returns how many rows Atoll has accepted, and how many it has rejected."""
        ...


@dataclass(frozen=True)
class WriteRule:
    """Judges the outcome of one call.

    Attributes:
        name: The name of the view or stream, or the target of a replacement.
        kind: "view" or "stream".
        has_events: Whether the rows are events, which count again each time that they are written.
        unknown_advice: What to do about rows that Atoll did not confirm.
        is_backfill: Whether the rows count only if the call succeeds.
        can_skip: Whether the call has the argument `on_rejected`.
    """

    name: str
    on_rejected: OnRejected = "fail"
    kind: str = "view"
    unknown_advice: str = REPEAT_ROWS_ADVICE
    has_events: bool = False
    is_backfill: bool = False
    can_skip: bool = True

    def __post_init__(self) -> None:
        check_on_rejected(self.on_rejected)

    def enforce(self, result: Outcome) -> None:
        """Raises an error with the result if a row is lost. Even "skip" does not accept the loss of all."""
        written, rejected = result._count_rows()
        has_lost_all = not written and not result.unknown
        if rejected and (self.on_rejected == "fail" or has_lost_all):
            first = result.rejected_rows[0]
            message = self._describe_rejections(result)
            error: Error = RowsRejected(message, reason=first.reason, argument=first.field or None)
        elif result.unknown:
            error = DeadlineExceeded(
                f"{self._describe_unknown(result)}, and {self._describe_effect(written)};"
                f" {self.unknown_advice}",
                reason="DEADLINE",
            )
        else:
            return
        error.result = result
        raise error

    def report_interruption(self, error: Error, result: Outcome) -> None:
        """Tells another error what the call had written before it."""
        error.result = result
        if written := result._count_rows()[0]:
            error._reword(f"{error.message}. Before this error, Atoll {self._describe_effect(written)}")

    @property
    def target(self) -> str:
        return f"{self.kind} {self.name.partition('#')[0]}"

    @property
    def _is_replacement(self) -> bool:
        return "#" in self.name

    def _describe_effect(self, written: int) -> str:
        if self._is_replacement:
            return f"has not replaced {self.target}"
        if self.is_backfill:
            return f"has not changed the history of {self.target}"
        return f"has written {format_count(written, 'row')} to {self.target}"

    def _describe_unknown(self, result: Outcome) -> str:
        rows = ", ".join(map(str, result.unknown[:NAMED_ROWS])) + ", …" * (len(result.unknown) > NAMED_ROWS)
        return f"Atoll did not confirm {format_count(len(result.unknown), 'row')} ({rows}) before the timeout"

    def _describe_rejections(self, result: Outcome) -> str:
        written, rejected = result._count_rows()
        rows = describe_rejected_rows(result.rejected_rows, rejected)
        if self._is_replacement:
            return (
                f"{self.target} was not replaced, because Atoll rejected rows; {rows}. Resolve these causes,"
                " and repeat the replacement"
            )
        if not written and not result.unknown:
            return (
                f"Atoll rejected every row of the write to {self.target}, and has written nothing; {rows}."
                " Resolve these causes, and write the rows again"
            )
        reason = ", because the other events would count twice" if self.has_events else ""
        advice = f"Resolve these causes, and write only the rejected rows again{reason}"
        if self.is_backfill:
            advice = "Resolve these causes, and repeat the call"
        if self.can_skip and all(row.reason in ROW_FAULTS for row in result.rejected_rows):
            advice += '. To go on without such rows, set on_rejected="skip"'
        if result.unknown:
            return (
                f"Atoll rejected {format_count(rejected, 'row')}, and {self._describe_effect(written)};"
                f" {rows}. {advice}. {self._describe_unknown(result)} either; {self.unknown_advice}"
            )
        effect = f"has written the others ({format_count(written, 'row')}) to {self.target}"
        if self.is_backfill:
            effect = self._describe_effect(written)
        return f"Atoll rejected {format_count(rejected, 'row')}, and {effect}; {rows}. {advice}"


def check_on_rejected(on_rejected: object) -> None:
    if on_rejected not in ("fail", "skip"):
        raise InvalidArgument(f'on_rejected is {on_rejected!r}; use "fail" or "skip"', argument="on_rejected")


def describe_rejected_rows(rows: Sequence[RejectedRow], count: int) -> str:
    """Names the first of `count` rejected rows with their causes."""
    named = [f"row {row.row}: {row.message}" for row in rows[:NAMED_ROWS]]
    if count > len(named):
        named.append(f"and {count - len(named):,} more")
    return "; ".join(named)
