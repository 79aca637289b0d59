"""The result of a write."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

from .._data.tables import library_of
from .._display import format_count


@dataclass(frozen=True)
class RejectedRow:
    """A row that Atoll refused to write, with the reason.

    Attributes:
        row: The row's position in your data, counted from 0.
        reason: A stable error code, such as "EVENT_TIME_IN_FUTURE".
        field: The join key or feature that caused the rejection.
        message: A description of the problem.
    """

    row: int
    reason: str
    field: str
    message: str


@dataclass
class WriteResult:
    """The outcome of a write, a deletion or a backfill.

    Attributes:
        accepted: The number of rows that Atoll accepted, including superseded, expired and erased rows, and
            duplicates.
        superseded: The number of accepted rows that changed nothing, because Atoll already stored values with
            a later event time. For a stream, the number of events that do not count, because a load has
            replaced their period. They count only if you undo that load.
        expired: The number of accepted rows that lookups ignore, because the rows are older than the view's
            `ttl` or than all of its windows.
        erased: The number of accepted rows that Atoll dropped, because their keys are erased. An event of an
            erased key still counts in the views of other entities. See `Client.lift_erasure`.
        duplicates: The number of accepted events that Atoll dropped, because their stream already had an
            event with the same `event_id`.
        rejected_rows: A `RejectedRow` for each row that Atoll refused.
        unknown: In the `result` of an error, the positions of the rows that Atoll did not confirm before the
            timeout. Write these rows again with the same event times.
        consistency_token: A token that you can pass to a later call, so that the call sees this write.
        region: The region that accepted the write.
        confirmed: The regions that have confirmed the complete write.
        restated: The number of rows from earlier backfills that this backfill did not overwrite, because it
            gave the same key and event time a different `known_after` or `known_time`. Some training examples
            still get the old values. To remove the old rows, backfill with `replace=True`. The count is None
            if the client cannot read the history.
        backfill: The id of a backfill, with which `Client.undo` takes it back.
        uncounted: The number of accepted events that no view can count.
        first_uncounted: The first of those events with the reason, or None.
    """

    accepted: int = 0
    superseded: int = 0
    expired: int = 0
    rejected_rows: list[RejectedRow] = field(default_factory=list)
    unknown: list[int] = field(default_factory=list)
    consistency_token: bytes = b""
    region: str = ""
    confirmed: list[str] = field(default_factory=list)
    restated: int | None = 0
    uncounted: int = 0
    first_uncounted: RejectedRow | None = None
    erased: int = 0
    duplicates: int = 0
    backfill: int | None = None
    _data: Any = field(default=None, repr=False)
    _kind: str = field(default="view", repr=False, compare=False)
    _has_events: bool = field(default=False, repr=False, compare=False)

    def __repr__(self) -> str:
        return (
            f"<WriteResult: accepted {self.accepted}, superseded {self.superseded}, expired {self.expired},"
            f" rejected {len(self.rejected_rows)}, unknown {len(self.unknown)}"
            f"{describe_erased(self.erased)}{_describe_duplicates(self.duplicates)}"
            f"{describe_restated(self.restated)}>"
        )

    def _count_rows(self) -> tuple[int, int]:
        return self.accepted, len(self.rejected_rows)

    @property
    def rejected(self) -> Any:
        """The rejected rows as a table, with the reason for each rejection.

        If you wrote a pandas DataFrame, a polars DataFrame or an Arrow table, you get the rejected rows back
        in the same form. For any other input, you get a list of dicts.

        Each rejected row begins with the columns `row`, `reason`, `field` and `message`, followed by the
        columns that you wrote. If one of your columns has one of these four names, it is left out.
        """
        rows = [rejected.row for rejected in self.rejected_rows]
        reasons: dict[str, list[Any]] = {
            name: [getattr(rejected, name) for rejected in self.rejected_rows]
            for name in ("row", "reason", "field", "message")
        }
        data, library = self._data, library_of(self._data)
        if library == "pandas":
            import pandas as pd

            others = data.iloc[rows].drop(columns=list(reasons), errors="ignore")
            return pd.concat([pd.DataFrame(reasons, index=others.index), others], axis=1)
        if library == "polars":
            import polars as pl

            schema = {"row": pl.Int64, "reason": pl.String, "field": pl.String, "message": pl.String}
            others = data.select(pl.all().gather(rows)).drop(*reasons, strict=False)
            return pl.DataFrame(reasons, schema=schema).hstack(others)
        if library == "pyarrow":
            import pyarrow as pa

            types = {"row": pa.int64()}
            table = {name: pa.array(items, types.get(name, pa.string())) for name, items in reasons.items()}
            others = data.take(pa.array(rows, pa.int64()))
            table |= {name: others.column(name) for name in others.column_names if name not in table}
            return pa.table(table)
        return [
            {name: items[index] for name, items in reasons.items()}
            | {name: value for name, value in _row_of(data, row).items() if name not in reasons}
            for index, row in enumerate(rows)
        ]


def describe_erased(count: int) -> str:
    return f", erased {count}" if count else ""


def _describe_duplicates(count: int) -> str:
    return f", duplicates {count}" if count else ""


def describe_restated(count: int | None) -> str:
    if not count:
        return ""
    return (
        f", restated {count} (rows from earlier backfills with a different known time, which some examples"
        " still see; replace=True removes them with all their features)"
    )


def describe_uncounted(name: str, count: int, first: RejectedRow) -> str:
    return (
        f"no view can count {format_count(count, 'event')} that Atoll accepted for {name}; the first is in"
        f" row {first.row}: {first.message}"
    )


def _row_of(data: Any, row: int) -> dict[str, Any]:
    # A load does not keep its rows.
    if data is None:
        return {}
    if isinstance(data, Mapping):
        # The index of a pandas series has labels, and `row` is a position.
        return {name: getattr(column, "iloc", column)[row] for name, column in data.items()}
    return dict(data[row])
