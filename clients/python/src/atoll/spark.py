"""Writes Spark DataFrames to Atoll, in batches or with Structured Streaming.

    atoll.spark.register(spark)
    frame.write.format("atoll").options(
        address="localhost:6570", project="shop", view="customer_activity", event_time="ts"
    ).mode("append").save()

The executors need this package too. `docs/how-to/train-a-model.md` lists the options.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from itertools import chain
from typing import Any

from pyspark.sql.datasource import (
    DataSource,
    DataSourceArrowWriter,
    DataSourceStreamArrowWriter,
    WriterCommitMessage,
)

from ._client import Client
from ._features import split_time_unit
from .errors import Error, InvalidArgument

CLIENT_OPTIONS = ("address", "project", "token", "ca_file")
LOAD_OPTIONS = ("view", "event_time", "ack", "nulls", "value_region", "timeout")
REQUIRED_OPTIONS = ("project", "view", "event_time")

# Spark passes these on, in lower case as all others.
SPARK_OPTIONS = ("checkpointlocation", "queryname")


def register(spark: Any) -> None:
    """Adds the format "atoll" to a session."""
    spark.dataSource.register(AtollDataSource)


class AtollDataSource(DataSource):
    """The format "atoll". It can only be written."""

    @classmethod
    def name(cls) -> str:
        return "atoll"

    def writer(self, schema: Any, overwrite: bool) -> DataSourceArrowWriter:
        if overwrite:
            raise InvalidArgument('Atoll would keep the rows that the frame lacks; use mode("append")')
        return _BatchWriter(self.options, schema.names)

    def streamWriter(self, schema: Any, overwrite: bool) -> DataSourceStreamArrowWriter:
        if overwrite:
            raise InvalidArgument('Atoll would keep the rows that a batch lacks; use outputMode("append")')
        return _StreamWriter(self.options, schema.names)


@dataclass
class _TaskResult(WriterCommitMessage):
    rejected: int
    first_reason: str


class _Writer:
    def __init__(self, options: Mapping[str, str], columns: list[str]) -> None:
        for name in options:
            if name not in CLIENT_OPTIONS + LOAD_OPTIONS + SPARK_OPTIONS:
                known = ", ".join(CLIENT_OPTIONS + LOAD_OPTIONS)
                raise InvalidArgument(
                    f"the format atoll has no option {name!r}; it has {known}", argument=name
                )
        for name in REQUIRED_OPTIONS:
            if name not in options:
                reason = ", because Spark repeats tasks, and old rows must not win" * (name == "event_time")
                raise InvalidArgument(f"the format atoll needs the option {name}{reason}", argument=name)
        if (time := split_time_unit(options["event_time"], "event_time")[0]) not in columns:
            raise InvalidArgument(
                f"the frame has no column {time!r} for the event time", argument="event_time"
            )
        self._client: dict[str, Any] = {name: options[name] for name in CLIENT_OPTIONS if name in options}
        self._load: dict[str, Any] = {name: options[name] for name in LOAD_OPTIONS if name in options}
        if "timeout" in options:
            self._load["timeout"] = float(options["timeout"])

    def write(self, iterator: Iterator[Any]) -> _TaskResult:
        import pyarrow as pa

        first = next(iterator, None)
        if first is None:
            return _TaskResult(0, "")
        stream = pa.RecordBatchReader.from_batches(first.schema, chain([first], iterator))
        with Client(**self._client) as client:
            result = client.load(source=stream, **self._load)
        return _TaskResult(result.rejected, "".join(row.message for row in result.rejected_rows[:1]))

    def check(self, results: list[Any]) -> None:
        """Fails the job if rows were rejected. It is not atomic: the other rows stay."""
        rejecting = [result for result in results if result is not None and result.rejected]
        if rejecting:
            raise Error(
                f"Atoll rejected {sum(result.rejected for result in rejecting)} rows, and has written the"
                " others."
                f" One reason: {rejecting[0].first_reason}"
            )


class _BatchWriter(_Writer, DataSourceArrowWriter):
    def commit(self, messages: list[Any]) -> None:
        self.check(messages)


class _StreamWriter(_Writer, DataSourceStreamArrowWriter):
    def commit(self, messages: list[Any], batchId: int) -> None:
        self.check(messages)
