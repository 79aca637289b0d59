"""The result of a sync, and the display of its progress."""

from __future__ import annotations

import itertools
from dataclasses import dataclass, field
from datetime import datetime
from importlib.util import find_spec
from typing import Any

from .._display import format_count
from .periods import format_period

# A shorter sync shows no progress.
PROGRESS_DELAY_SECONDS = 2.0


@dataclass(frozen=True)
class SyncedPeriod:
    """One query that `Client.sync` has run.

    Attributes:
        name: The view as "view@version", or the stream.
        period: The start and the end of the period, or None for a whole table.
        rows: The number of rows or events that the query returned.
    """

    name: str
    period: tuple[datetime, datetime] | None
    rows: int


@dataclass
class SyncResult:
    """The outcome of `Client.sync`. Print it to see a line for each view and stream.

    Attributes:
        periods: A `SyncedPeriod` for each period that this call has finished.
    """

    periods: list[SyncedPeriod] = field(default_factory=list)

    @property
    def rows(self) -> int:
        """The number of rows and events in all periods."""
        return sum(synced.rows for synced in self.periods)

    @property
    def empty(self) -> list[SyncedPeriod]:
        """The periods for which the query returned no rows."""
        return [synced for synced in self.periods if not synced.rows]

    def __repr__(self) -> str:
        groups = itertools.groupby(self.periods, lambda synced: synced.name)
        return (
            "\n".join(f"{name}: {_summarize(list(group))}" for name, group in groups) or "no period was due"
        )


def _summarize(synced: list[SyncedPeriod]) -> str:
    rows = format_count(sum(one.rows for one in synced), "row")
    if not synced[0].period or not synced[-1].period:
        return f"replaced with {rows}"
    span = format_period((synced[0].period[0], synced[-1].period[1]))
    empty_count = sum(not one.rows for one in synced)
    empty = f"; {empty_count:,} without rows" if empty_count else ""
    return f"{rows} in {format_count(len(synced), 'period')} ({span}){empty}"


class Progress:
    """Shows how far the sync of one source is. tqdm comes only with the extra `history`."""

    def __init__(self, name: str, period_count: int, *, is_wanted: bool) -> None:
        self._bar: Any = None
        self._row_count = 0
        if is_wanted and find_spec("tqdm"):
            from tqdm import tqdm

            delay = PROGRESS_DELAY_SECONDS
            self._bar = tqdm(
                desc=name,
                total=period_count,
                unit="period",
                delay=delay,
                leave=False,
                miniters=0,
                mininterval=1,
            )

    def add(self, rows: int, periods: int = 0) -> None:
        self._row_count += rows
        if self._bar is not None:
            self._bar.set_postfix_str(format_count(self._row_count, "row"), refresh=False)
            self._bar.update(periods)

    def close(self) -> None:
        if self._bar is not None:
            self._bar.close()
