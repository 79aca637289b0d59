"""Reads the rows of a batch source from its warehouse, one period at a time."""

from __future__ import annotations

import itertools
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from typing import TYPE_CHECKING
from zoneinfo import ZoneInfo

from .. import _messages as messages
from .._data.features import ViewSchema
from ..errors import Error, InvalidArgument
from .columns import ColumnSelection
from .periods import to_datetimes
from .query import PARAMETERS, Query
from .warehouses import RunQuery

if TYPE_CHECKING:
    import pyarrow


@dataclass
class QueryRows:
    """The result of one query. Its batches are read while they are written.

    Attributes:
        event_time: See `ColumnSelection`.
    """

    batches: Iterator[pyarrow.RecordBatch]
    is_empty: bool
    event_time: str | None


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
        self._query = Query.parse(source.query, has_periods=bool(source.every_us))
        self._schema = schema
        self._run = run
        self._declared_zone = zone.key if zone else "UTC"
        self._session_zone = "UTC"
        self._show_rows = show_rows

    @contextmanager
    def read(self, period: messages.EventPeriod | None) -> Iterator[QueryRows]:
        bounds = dict(zip(PARAMETERS, to_datetimes(period))) if period else {}
        with ExitStack() as cleanup:

            def start() -> tuple[pyarrow.RecordBatchReader, ColumnSelection]:
                with _explain_driver_errors():
                    reader = cleanup.enter_context(self._run(self._query, bounds, self._session_zone))
                return reader, ColumnSelection(self._schema, self._event_time, reader.schema)

            reader, selection = start()
            if bounds and selection.has_local_times and self._session_zone != self._declared_zone:
                # The database must read these times in the same zone as the client.
                cleanup.close()
                self._session_zone = self._declared_zone
                reader, selection = start()
            batches = self._read_batches(reader, selection)
            first = list(itertools.islice(batches, 1))
            yield QueryRows(itertools.chain(first, batches), not first, selection.event_time)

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
