"""Says for which examples a feature is missing or incomplete, and warns if the user can repair that."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from enum import Enum
from typing import TYPE_CHECKING

from .. import _messages as messages
from .._data.features import NEVER, format_micros
from .._display import format_count

if TYPE_CHECKING:
    import pyarrow

# A warning names so many problems, and so many features and periods for each of them.
WARNED_PROBLEMS = 5
WARNED_FEATURES = 3
WARNED_HOLES = 3


class Reason(Enum):
    """Why an example lacks a value. `docs/how-to/train-a-model.md` explains the warnings.

    The kernel has the same numbers (`features/training/src/coverage.rs`).
    """

    COMPLETE = 0
    NO_KEY = 1
    BEFORE_HISTORY = 2
    BEFORE_FEATURE = 3
    WRITTEN_LATER = 4
    KNOWN_AFTER_TTL = 5
    INCOMPLETE_WINDOW = 6
    CORRECTED_AFTER_RETENTION = 7
    # A lookup gives the same result in these cases, so they cause no warning.
    NOT_FOUND = 8
    NOT_FOUND_OR_EXPIRED = 9
    NULL_VALUE = 10
    EMPTY_WINDOW = 11
    NO_KEY_FROM_FEATURE = 12
    UNAVAILABLE = 13


@dataclass(frozen=True)
class Shortfall:
    """How many examples lack a feature for one reason. `holes` are the periods without its events."""

    feature: str
    view: messages.TrainingView
    reason: Reason
    count: int
    holes: Sequence[tuple[int, int]] = ()

    def explain(self) -> str | None:
        """Continues the words "for N examples," with the problem and its remedy. None if nothing is wrong."""
        view = self.view.name
        add_past = "Add past rows with client.backfill"
        stream = self.view.stream
        if self.view.HasField("events"):
            add_past = "Add past events with client.load"
        if stream.inherited_before_us:
            add_past += (
                f" (before its upgrade at {format_micros(stream.inherited_before_us)}, the view may not"
                " have kept all events)"
            )
        keys = " or ".join(key.name for key in self.view.keys if not key.feature)
        explanations = {
            Reason.NO_KEY: (
                f"the join key {keys} is null, so defaults were used. Fill in the key if your model server"
                " knows it"
            ),
            Reason.BEFORE_HISTORY: (
                f"the timestamp precedes the first change of view {view}, so defaults were used. Examples"
                " see a written row only after it arrived, and a backfilled row only after its known time."
                f" {add_past}, or drop these examples"
            ),
            Reason.BEFORE_FEATURE: (
                "the timestamp is from a time when no key had a value for the feature, so defaults were"
                f" used. {add_past}, or drop these examples"
            ),
            Reason.WRITTEN_LATER: (
                f"past data is missing, because view {view} received it after the example's timestamp."
                " Examples see a write only after it arrived, even if its event time is earlier."
                f" {add_past} instead of writing them"
            ),
            Reason.KNOWN_AFTER_TTL: (
                f"defaults were used because backfilled rows were older than the ttl of view {view} when"
                " they became known. Raise the ttl above known_after plus the time between two rows of a"
                " key, or repeat the backfill with replace=True and an earlier known time"
            ),
            Reason.INCOMPLETE_WINDOW: (
                f"the window may undercount, because it overlaps a period in which stream {stream.name} may"
                f" have neither a load nor live events with the required fields. {add_past}, or drop these"
                " examples"
            ),
            Reason.CORRECTED_AFTER_RETENTION: (
                f"an older value may be missing. A backfill with replace=True corrected rows of view {view}"
                " that are older than its `history` retention, and the preceding rows were already"
                " removed. Repeat the correction with all features and with the earlier rows of each key,"
                " or drop these examples"
            ),
        }
        return explanations.get(self.reason)


class Coverage:
    """The shortfalls of a training set, the largest first."""

    def __init__(self, shortfalls: list[Shortfall], example_count: int) -> None:
        self.shortfalls = sorted(shortfalls, key=lambda shortfall: -shortfall.count)
        self._example_count = example_count

    def find(self, reason: Reason) -> Shortfall | None:
        """Returns the largest shortfall with this reason."""
        return next((shortfall for shortfall in self.shortfalls if shortfall.reason == reason), None)

    def to_arrow(self) -> pyarrow.Table:
        import pyarrow as pa

        rows = [
            {
                "feature": item.feature,
                "reason": item.reason.name.lower(),
                "share": item.count / self._example_count,
            }
            for item in self.shortfalls
        ]
        schema = pa.schema({"feature": pa.string(), "reason": pa.string(), "share": pa.float64()})
        return pa.Table.from_pylist(rows, schema)

    def to_warning(self) -> str | None:
        problems: dict[str, list[Shortfall]] = {}
        for shortfall in self.shortfalls:
            if explanation := shortfall.explain():
                problems.setdefault(explanation, []).append(shortfall)
        if not problems:
            return None
        lines = [
            f"some features do not cover all examples in this training set ({self._example_count:,} in"
            " total); its `coverage` attribute lists every affected feature:"
        ]
        for explanation, shortfalls in list(problems.items())[:WARNED_PROBLEMS]:
            count = shortfalls[0].count
            names = ", ".join(shortfall.feature for shortfall in shortfalls[:WARNED_FEATURES])
            if len(shortfalls) > WARNED_FEATURES:
                names += f" and {len(shortfalls) - WARNED_FEATURES} more"
            fewest = f"{shortfalls[-1].count:,} to " if shortfalls[-1].count < count else ""
            lacks_events = shortfalls[0].reason in (Reason.INCOMPLETE_WINDOW, Reason.BEFORE_FEATURE)
            if lacks_events and (holes := _describe_holes(shortfalls)):
                explanation += f". Events or their fields may be missing {holes}"
            lines.append(f"- {names}: for {fewest}{format_count(count, 'example')}, {explanation}.")
        return "\n".join(lines)


def _describe_holes(shortfalls: list[Shortfall]) -> str:
    holes = sorted({hole for shortfall in shortfalls for hole in shortfall.holes})
    texts = [_describe_period(start, end) for start, end in holes[:WARNED_HOLES]]
    if len(holes) > WARNED_HOLES:
        texts.append(f"in {format_count(len(holes) - WARNED_HOLES, 'later period')}")
    return ", and ".join(texts)


def _describe_period(start: int, end: int) -> str:
    if end >= NEVER:
        return f"since {format_micros(start)}" if start else "for the whole past"
    return f"from {format_micros(start)} to {format_micros(end)}" if start else f"before {format_micros(end)}"
