"""Lets Spark's executors read the files of the history. The driver reads only the tables' logs."""

from __future__ import annotations

import re
import tempfile
from collections.abc import Callable, Iterable, Iterator
from contextlib import closing
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

from .. import _messages as messages
from .._history.shared_files import MIN_SKIPPED_BYTES, Gateway, SharedFiles
from .._scans.source import Source, conform

if TYPE_CHECKING:
    from pyarrow import RecordBatch

# How much of the history one task downloads through the gateway.
TASK_BYTES = 32 << 20

Transform = Callable[[Iterable["RecordBatch"]], Iterable["RecordBatch"]]


def read_source(session: Any, source: Source) -> Any:
    """Returns the rows of a source as a DataFrame."""
    from pyspark.sql.pandas.types import from_arrow_schema

    schema = from_arrow_schema(source.schema)
    if not (uris := source.list_files()):
        return session.createDataFrame([], schema).limit(0)
    if _is_shared(source):
        filter_rows = partial(map, replace(source, tables=[]).filter)
        return _map_through_gateway(session, source, filter_rows, schema)
    # The tables have no deletion vectors, so Spark needs no JAR for Delta. Hadoop calls S3 s3a.
    files = (uri.replace("s3://", "s3a://", 1) for uri in uris)
    # Spark takes each path for a pattern.
    patterns = (re.sub(r"[][{}*?\\]", r"\\\g<0>", file) for file in files)
    conditions = [source.flag, source.predicate, source.required and f"`{source.required}` IS NOT NULL"]
    return (
        session.read.schema(schema).parquet(*patterns).where(" AND ".join(filter(None, conditions)) or "TRUE")
    )


def map_source(session: Any, source: Source, transform: Transform, schema: Any) -> Any:
    """Transforms the batches of each task, which may also contain rows that the source does not choose."""
    if source.list_files() and _is_shared(source):
        return _map_through_gateway(session, source, transform, schema)
    columns = source.schema
    return read_source(session, source).mapInArrow(
        lambda batches: transform(conform(batch, columns) for batch in batches), schema
    )


def _is_shared(source: Source) -> bool:
    return any(table.shared for table in source.tables)


def _map_through_gateway(session: Any, source: Source, transform: Transform, schema: Any) -> Any:
    """Each task asks the gateway for its own files when it runs, so no URL expires while tasks wait."""
    files = []
    connect: Any = None
    for table in source.tables:
        assert table.shared is not None, "all tables of a training set are read in the same way"
        connect = table.shared.gateway.for_executors()
        encoded = table.shared.table.SerializeToString()
        files += [
            _File(encoded, table.shared.has_urls, name, size)
            for name, size in table.list_sizes(source.predicate).items()
        ]
    tasks = _divide(files)
    read = partial(_read_tasks, connect, tasks, replace(source, tables=[]))
    numbers = session.range(len(tasks), numPartitions=len(tasks))
    return numbers.mapInArrow(lambda batches: iter(transform(read(batches))), schema)


@dataclass(frozen=True)
class _File:
    """A data file for an executor. `table` is an encoded `SharedTable`."""

    table: bytes
    has_urls: bool
    name: str
    size: int


def _divide(files: list[_File]) -> list[list[_File]]:
    """Returns the files of each task. They are from one table."""
    tasks: list[list[_File]] = []
    task_bytes = 0
    for file in files:
        if not tasks or tasks[-1][0].table != file.table or task_bytes + file.size > TASK_BYTES:
            tasks.append([])
            task_bytes = 0
        tasks[-1].append(file)
        task_bytes += max(file.size, MIN_SKIPPED_BYTES)
    return tasks


def _read_tasks(
    connect: Callable[[], Gateway], tasks: list[list[_File]], source: Source, numbers: Iterable[RecordBatch]
) -> Iterator[RecordBatch]:
    """Runs on an executor, and yields the rows of the tasks with these numbers."""
    with closing(connect()) as gateway:
        for batch in numbers:
            for number in batch["id"].to_pylist():
                yield from _read_files(gateway, tasks[number], source)


def _read_files(gateway: Gateway, files: list[_File], source: Source) -> Iterator[RecordBatch]:
    table = messages.SharedTable.FromString(files[0].table)
    with tempfile.TemporaryDirectory(prefix="atoll-") as folder:
        shared = SharedFiles(gateway, table, Path(folder), {}, has_urls=files[0].has_urls)
        shared.download({file.name: file.size for file in files}, set(source.schema.names))
        for file in files:
            yield from source.read_file(str(shared.folder / file.name))
