"""The result of a write."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

from ._tables import library_of
from .errors import DeadlineExceeded, RowsRejected


@dataclass(frozen=True)
class RejectedRow:
    """A row that was not written, and why.

    Attributes:
        row: The index of the row in the data that was written.
        reason: The stable name of the error, such as "EVENT_TIME_IN_FUTURE".
        field: The key or feature at fault.
        message: What is wrong.
    """

    row: int
    reason: str
    field: str
    message: str


@dataclass
class WriteResult:
    """What happened to the rows of a write.

    Attributes:
        accepted: The number of durable rows, including superseded and expired ones.
        superseded: How many of them changed nothing, because a newer event was stored already.
        expired: How many of them are older than the ttl of the view, or than all its windows, so that
            lookups ignore them.
        restated: For a backfill: how many rows of earlier backfills have the key and the event time of a new
            row, but another known time. Some examples still see them, unless you pass `replace=True`. None
            if this process cannot read the history.
        rejected_rows: The rows that were not written.
        unknown: Indexes of the rows without a result by the deadline. Write them again with the same
            event times. A write of events raises `DeadlineExceeded` instead.
        token: Pass it to a later call that must see this write.
        region: The region that accepted the write.
        confirmed: The regions that have the complete write.
    """

    accepted: int = 0
    superseded: int = 0
    expired: int = 0
    rejected_rows: list[RejectedRow] = field(default_factory=list)
    unknown: list[int] = field(default_factory=list)
    token: bytes = b""
    region: str = ""
    confirmed: list[str] = field(default_factory=list)
    restated: int | None = 0
    _data: Any = field(default=None, repr=False)

    def __repr__(self) -> str:
        return (
            f"<WriteResult: accepted {self.accepted}, superseded {self.superseded}, expired {self.expired},"
            f" rejected {len(self.rejected_rows)}, unknown {len(self.unknown)}"
            f"{describe_restated(self.restated)}>"
        )

    @property
    def rejected(self) -> Any:
        """The rejected rows with the columns `row`, `reason`, `field` and `message`.

        It has the type of the data that was written: a pandas or polars DataFrame or an Arrow table,
        with the columns of the rejected rows behind the reasons, or else a list of dicts. A column of
        the data that is named like one of the four is left out.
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


def describe_restated(count: int | None) -> str:
    if not count:
        return ""
    return (
        f", restated {count} (these earlier rows keep their own known times; replace=True removes them with"
        " all their features)"
    )


def require_accepted_row(result: WriteResult, view: str) -> WriteResult:
    """Returns the result, or raises an error if there were rows and none was accepted."""
    if result.accepted:
        return result
    if result.unknown:
        raise DeadlineExceeded(
            f"no row of view {view} was confirmed by the deadline; use a longer timeout, and write the same"
            " rows with the same event times again",
            reason="DEADLINE",
        )
    if result.rejected_rows:
        first = result.rejected_rows[0]
        error = RowsRejected(
            f"Atoll rejected all rows ({len(result.rejected_rows)}) of the write to view {view}; the first"
            f" one is row {first.row}: {first.message}",
            reason=first.reason,
            argument=first.field or None,
        )
        error.result = result
        raise error
    return result


def _row_of(data: Any, row: int) -> dict[str, Any]:
    if isinstance(data, Mapping):
        # The index of a pandas series has labels, and `row` is a position.
        return {name: getattr(column, "iloc", column)[row] for name, column in data.items()}
    return dict(data[row])
