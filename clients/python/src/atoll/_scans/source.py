"""Reads some rows and columns of Delta tables, in this process."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from functools import partial, reduce
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

from .._data.features import format_micros
from ..errors import Error

if TYPE_CHECKING:
    import pyarrow
    from pyarrow.parquet import ParquetFile

    from .._history.access import HistoryTable

ARROW_FUNCTIONS = {"=": "equal", "<": "less", "<=": "less_equal", ">": "greater", ">=": "greater_equal"}

BATCH_BYTES = 2 << 20
# The size of a row is estimated from so many, because a file stores a repeated text only once.
SAMPLED_ROWS = 64
# Several threads read a file that is larger than this.
PART_BYTES = 8 << 20

# Yields some of the batches of a source. Each part can run in a thread of its own.
Part = Callable[[], Iterator["pyarrow.RecordBatch"]]


class Comparison(NamedTuple):
    """Compares a column with a value. A time is given in microseconds since 1970."""

    column: str
    operator: str
    value: int | str


@dataclass(frozen=True)
class Source:
    """Some columns of the tables of all regions. A file that lacks one of the columns gives nulls.

    Attributes:
        conditions: A row must pass one comparison of each. Files without such rows are not opened.
        flag: If set, only the rows in which this column is true are read.
        required: If set, only the rows in which this column is not null are read.
    """

    tables: list[HistoryTable]
    schema: pyarrow.Schema
    conditions: tuple[tuple[Comparison, ...], ...] = ()
    flag: str | None = None
    required: str | None = None

    def where(self, *alternatives: tuple[str, str, int | str]) -> Source:
        """Keeps the rows that pass any of these comparisons."""
        condition = tuple(Comparison(*alternative) for alternative in alternatives)
        return replace(self, conditions=(*self.conditions, condition))

    def select(self, names: Iterable[str]) -> Source:
        """Keeps these columns, and those by which rows are chosen."""
        import pyarrow as pa

        compared = (comparison.column for condition in self.conditions for comparison in condition)
        kept = dict.fromkeys([*names, *compared, *filter(None, [self.flag, self.required])])
        return replace(self, schema=pa.schema(map(self.schema.field, kept)))

    @property
    def predicate(self) -> str | None:
        """The conditions in the SQL that both deltalake and Spark understand."""
        texts = (" OR ".join(map(self._to_sql, condition)) for condition in self.conditions)
        return " AND ".join(f"({text})" for text in texts) or None

    def _to_sql(self, comparison: Comparison) -> str:
        import pyarrow as pa

        column, operator, value = comparison
        if isinstance(value, int) and pa.types.is_timestamp(self.schema.field(column).type):
            value = format_micros(value)
        literal = "'" + value.replace("'", "''") + "'" if isinstance(value, str) else str(value).lower()
        return f"{column} {operator} {literal}"

    def list_files(self) -> list[str]:
        return [uri for table in self.tables for uri in table.list_files(self.predicate)]

    def read(self, limit: int | None = None) -> pyarrow.Table:
        """Returns the rows, or only the first ones."""
        import pyarrow as pa

        batches = []
        count = 0
        for batch in self.read_batches():
            batches.append(batch)
            count += len(batch)
            if limit is not None and count >= limit:
                break
        return pa.Table.from_batches(batches, self.schema).slice(0, limit)

    def count(self) -> int:
        return sum(map(len, self.select([]).read_batches()))

    def to_stream(self) -> pyarrow.RecordBatchReader:
        import pyarrow as pa

        return pa.RecordBatchReader.from_batches(self.schema, self.read_batches())

    def read_batches(self) -> Iterator[pyarrow.RecordBatch]:
        return (self.filter(batch) for part in self.list_parts() for batch in part())

    def list_parts(self, thread_count: int = 1) -> list[Part]:
        """Downloads what is read through the gateway. The parts may also yield rows that were not chosen."""
        parts: list[Part] = []
        for table in self.tables:
            uris = table.list_files(self.predicate)
            if not all(map(is_local, uris)):
                parts += [partial(_take_turns, self._scan(table), threading.Lock())] * thread_count
                continue
            table.fetch(self.predicate, self.schema.names)
            for uri, size in zip(uris, table.list_sizes(self.predicate).values(), strict=True):
                count = size // PART_BYTES + 1
                parts += [partial(self.read_file, uri, slice(index, None, count)) for index in range(count)]
        return parts

    def read_file(self, path: str, row_groups: slice = slice(None)) -> Iterator[pyarrow.RecordBatch]:
        import pyarrow.parquet as pq

        with (
            _explain_read_errors(f"the file {Path(path).name}"),
            pq.ParquetFile(path, buffer_size=1 << 16, pre_buffer=False) as file,
        ):
            present = set(file.schema_arrow.names)
            names = [name for name in self.schema.names if name in present]
            for group in range(file.num_row_groups)[row_groups]:
                if self.flag is None or (self.flag in present and _has_flag(file, group, self.flag)):
                    rows = self._count_batch_rows(file, group, names)
                    for batch in file.iter_batches(rows, [group], names, use_threads=False):
                        yield conform(batch, self.schema)

    def _count_batch_rows(self, file: ParquetFile, group: int, names: list[str]) -> int:
        import pyarrow as pa

        row_bytes = 8 * len(self.schema)
        texts = [name for name in names if not pa.types.is_primitive(self.schema.field(name).type)]
        metadata = file.metadata.row_group(group)
        if texts and metadata.num_rows > SAMPLED_ROWS:
            sample = next(file.iter_batches(SAMPLED_ROWS, [group], texts, use_threads=False))
            row_bytes += max(sample.nbytes // SAMPLED_ROWS, metadata.total_byte_size // metadata.num_rows)
        return max(BATCH_BYTES // row_bytes, SAMPLED_ROWS)

    def _scan(self, table: HistoryTable) -> Iterator[pyarrow.RecordBatch]:
        """pyarrow would need its own settings for each kind of object store, so deltalake reads those."""
        import pyarrow as pa

        present = {column.name for column in table.delta.schema().fields}
        if self.flag is not None and self.flag not in present:
            return
        names = [name for name in self.schema.names if name in present]
        predicate = " AND ".join(filter(None, [self.flag, self.predicate])) or None
        with _explain_read_errors(table.delta.table_uri):
            for batch in pa.RecordBatchReader.from_stream(table.delta.scan(names, predicate)):
                yield conform(batch, self.schema)

    def filter(self, batch: pyarrow.RecordBatch) -> pyarrow.RecordBatch:
        """Keeps the chosen rows of a batch."""
        import pyarrow as pa
        import pyarrow.compute as pc

        def compare(comparison: Comparison) -> Any:
            values = batch[comparison.column]
            limit = pa.scalar(comparison.value, values.type)
            return pc.call_function(ARROW_FUNCTIONS[comparison.operator], [values, limit])

        def combine(function: str, masks: Iterable[Any]) -> Any:
            return reduce(lambda one, other: pc.call_function(function, [one, other]), masks)

        masks = [combine("or_kleene", map(compare, condition)) for condition in self.conditions]
        masks += [batch[self.flag]] if self.flag else []
        masks += [batch[self.required].is_valid()] if self.required else []
        if not masks or (mask := combine("and_kleene", masks)).true_count == len(batch):
            return batch
        return batch.filter(mask)


def is_local(uri: str) -> bool:
    return "://" not in uri


def conform(batch: pyarrow.RecordBatch, schema: pyarrow.Schema) -> pyarrow.RecordBatch:
    """Converts the rows of an older file, which may lack some columns or have narrower types."""
    import pyarrow as pa

    if batch.schema.equals(schema):
        return batch
    present = dict(zip(batch.schema.names, batch.columns))
    columns = [
        present[field.name] if field.name in present else pa.nulls(len(batch), field.type) for field in schema
    ]
    columns = [
        column if column.type == kind else column.cast(kind) for column, kind in zip(columns, schema.types)
    ]
    return pa.RecordBatch.from_arrays(columns, schema=schema)


def _has_flag(file: ParquetFile, group: int, flag: str) -> bool:
    return any(chunk.true_count for chunk in file.read_row_group(group, [flag], False)[flag].chunks)


def _take_turns(
    batches: Iterator[pyarrow.RecordBatch], lock: threading.Lock
) -> Iterator[pyarrow.RecordBatch]:
    while True:
        with lock:
            batch = next(batches, None)
        if batch is None:
            return
        yield batch


@contextmanager
def _explain_read_errors(place: str) -> Iterator[None]:
    import pyarrow as pa
    from deltalake.exceptions import DeltaError

    try:
        yield
    except (pa.ArrowException, DeltaError, OSError, UnicodeError) as error:
        raise Error(
            f"cannot read the history in {place} ({' '.join(str(error).split())}). If a file is damaged, see"
            " `atoll history status`. If it is missing, the history was compacted meanwhile, so try again"
        ) from error
