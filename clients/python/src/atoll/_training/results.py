"""Keeps the columns of a training set in temporary files, so that they may be larger than the memory."""

from __future__ import annotations

import mmap
import tempfile
import threading
from collections.abc import Mapping
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    import pyarrow


class Results:
    """Columns by their names. Those of a `ResultFile` are mapped into memory."""

    def __init__(self, columns: Mapping[str, pyarrow.ChunkedArray] | None = None) -> None:
        self.columns = dict(columns or {})
        self._maps: list[mmap.mmap] = []

    def add_file(self, file: ResultFile) -> None:
        content, table = file.map()
        self._maps += [content] if content else []
        self.columns |= zip(table.column_names, table.columns)
        self.release_pages()

    def release_pages(self) -> None:
        """Pages that were read count as this process's memory until they are released."""
        if hasattr(mmap, "MADV_DONTNEED"):
            for content in self._maps:
                content.madvise(mmap.MADV_DONTNEED)


class ResultFile:
    """Takes batches from several threads, and puts them into the order of their numbers."""

    def __init__(self, schema: pyarrow.Schema) -> None:
        self._schema = schema
        self._file = tempfile.TemporaryFile(prefix="atoll-")
        self._lock = threading.Lock()
        # The number, the offset and the size of each batch.
        self._places: list[tuple[int, int, int]] = []

    def __enter__(self) -> ResultFile:
        return self

    def __exit__(self, *exception: object) -> None:
        self._file.close()

    def write(self, number: int, batch: pyarrow.RecordBatch) -> None:
        """Batches with the same number keep their order."""
        if not len(batch):
            return
        content = batch.serialize()
        with self._lock:
            self._places.append((number, self._file.tell(), content.size))
            self._file.write(content)

    def map(self) -> tuple[mmap.mmap | None, pyarrow.Table]:
        import pyarrow as pa

        if not self._places:
            return None, self._schema.empty_table()
        self._file.flush()
        content = mmap.mmap(self._file.fileno(), 0, access=mmap.ACCESS_READ)
        buffer = pa.py_buffer(content)
        messages = (buffer.slice(offset, size) for _, offset, size in sorted(self._places))
        batches = (pa.ipc.read_record_batch(message, self._schema) for message in messages)
        return content, pa.Table.from_batches(batches)
