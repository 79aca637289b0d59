"""Reads the rows of a batch source from its warehouse, one period at a time."""

from __future__ import annotations

import itertools
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING
from zoneinfo import ZoneInfo

from .. import _messages as messages
from .._data.features import ViewSchema, split_time_unit
from ..errors import Error, InvalidArgument
from .columns import ColumnSelection
from .periods import to_datetimes
from .query import PARAMETERS, Query
from .warehouses import Bounds, RunQuery

if TYPE_CHECKING:
    import pyarrow


@dataclass
class QueryRows:
    """The result of one query. Its batches are read while they are written.

    Attributes:
        event_time: See `ColumnSelection`.
        has_local_times: Whether the event times lack a zone. None if only rows could tell.
    """

    batches: Iterator[pyarrow.RecordBatch]
    is_empty: bool
    event_time: str | None
    has_local_times: bool | None


class SourceReader:
    """Raises an error for each failure of a query, also while its batches are read.

    Args:
        zone: The declared zone of times that have none.
        show_rows: Gets the size of each batch.
    """

    def __init__(
        self,
        source: messages.BatchSource,
        schema: ViewSchema,
        run: RunQuery,
        zone: ZoneInfo | None,
        show_rows: Callable[[int], None],
    ) -> None:
        self._event_time = source.event_time
        _, unit = split_time_unit(source.event_time, "event_time")
        self._query = Query.parse(source.query, has_periods=bool(source.every_us), time_unit=unit)
        self._schema = schema
        self._run = run
        self._declared_zone = zone.key if zone else "UTC"
        # The database must compare times without a zone in the client's zone, and dates in UTC.
        self._possible_zones = {self._declared_zone, "UTC"} if source.every_us else {"UTC"}
        self._show_rows = show_rows

    @contextmanager
    def read(self, period: messages.EventPeriod | None) -> Iterator[QueryRows]:
        bounds = dict(zip(PARAMETERS, to_datetimes(period))) if period else {}
        with ExitStack() as cleanup:
            start = partial(self._start, bounds, cleanup)
            zone, *others = sorted(self._possible_zones)
            rows = start(zone)
            if others and rows.has_local_times is None:
                [zone] = others
                rows = start(zone)
            if others and rows.has_local_times is not None:
                right = self._declared_zone if rows.has_local_times else "UTC"
                self._possible_zones = {right}
                if zone != right:
                    rows = start(right)
            yield rows

    def _start(self, bounds: Bounds, cleanup: ExitStack, zone: str) -> QueryRows:
        cleanup.close()
        with _explain_driver_errors():
            reader = cleanup.enter_context(self._run(self._query, bounds, zone))
        selection = ColumnSelection(self._schema, self._event_time, reader.schema)
        batches = self._read_batches(reader, selection)
        first = next(batches, None)
        return QueryRows(
            batches if first is None else itertools.chain([first], batches),
            first is None,
            selection.event_time,
            selection.has_local_times(first),
        )

    def _read_batches(
        self, reader: pyarrow.RecordBatchReader, selection: ColumnSelection
    ) -> Iterator[pyarrow.RecordBatch]:
        row_count, null_counts = 0, Counter[str]()
        for batch in map(selection.select, _drain(reader)):
            row_count += len(batch)
            null_counts.update({name: batch[name].null_count for name in batch.schema.names})
            yield batch
            self._show_rows(len(batch))
        for name, limit in self._schema.max_null_shares.items():
            if row_count and null_counts[name] / row_count > limit:
                raise InvalidArgument(
                    f"{name} is null in {null_counts[name]:,} of {row_count:,} rows, but its check"
                    f" max_null_share is {limit}; correct the data or the check",
                    reason="CHECK_FAILED",
                    argument=name,
                )


def _drain(reader: pyarrow.RecordBatchReader) -> Iterator[pyarrow.RecordBatch]:
    with _explain_driver_errors():
        yield from filter(len, reader)


@contextmanager
def _explain_driver_errors() -> Iterator[None]:
    """Each driver has exceptions of its own."""
    try:
        yield
    except Error:
        raise
    except Exception as error:
        raise Error(f"the query failed: {str(error).strip()}") from error
