"""Counts the rows of earlier backfills that a new backfill does not take the place of."""

from __future__ import annotations

from typing import TYPE_CHECKING

from .. import _messages as messages
from .._scans.database import open_database
from .._scans.source import Source
from .._scans.view_history import new_changes_schema
from .._scans.view_read import ViewRead, Visibility

if TYPE_CHECKING:
    from .._history.access import HistoryTable


def count_restated_rows(
    view: messages.TrainingView, tables: list[HistoryTable], backfill_time: int, event_times: tuple[int, int]
) -> int:
    """Counts the earlier rows that share a key and an event time with a backfill, but no known time.

    Args:
        backfill_time: The id of that backfill, which its rows have as their `_backfill_time`.
        event_times: Its first and its last event time.
    """
    identity = [*(key.table_column for key in view.keys), "event_time"]
    schema = new_changes_schema(ViewRead(view, {}, Visibility("available", 0, [])))
    first, last = event_times
    source = Source(tables, schema, flag="_backfill")
    source = source.where(("event_time", ">=", first)).where(("event_time", "<=", last))
    source = source.select([*identity, "_known_time", "_backfill_time", "_replaces"])
    columns = ", ".join(f'"{name}"' for name in identity)
    query = f"""
        WITH counted AS (
          SELECT * REPLACE (coalesce(_replaces, epoch_us(_backfill_time) IN $replacing) AS _replaces)
          FROM backfills WHERE _replaces IS NOT NULL OR coalesce(epoch_us(_backfill_time), 0) NOT IN $void),
        versions AS MATERIALIZED (
          SELECT {columns}, coalesce(epoch_us(max(_backfill_time)), 0) AS _made,
            epoch_us(max(_backfill_time) FILTER (_replaces)) AS _replacing
          FROM counted GROUP BY {columns}, _known_time),
        touched AS (
          SELECT {columns}, coalesce(max(_replacing), 0) AS _replaced_before
          FROM versions GROUP BY {columns} HAVING count(*) > 1 AND bool_or(_made = {backfill_time}))
        SELECT count(*) FROM versions JOIN touched USING ({columns})
        WHERE _made >= _replaced_before AND _made < {backfill_time}"""
    with open_database() as database:
        database.register("backfills", source.to_stream())
        ids = {"void": list(view.backfills.void), "replacing": list(view.backfills.replacing)}
        return database.execute(query, ids).fetchall()[0][0]
