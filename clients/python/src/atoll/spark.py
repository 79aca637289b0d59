"""Writes Spark DataFrames to Atoll, in batches or with Structured Streaming.

    atoll.spark.register(spark)
    frame.write.format("atoll").options(
        address="localhost:6570", project="shop", view="customer_activity", event_time="ts"
    ).mode("append").save()

The executors need this package too. `docs/how-to/batch-features.md` lists the options.
"""

from __future__ import annotations

import logging
import secrets
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from itertools import chain
from typing import Any

import numpy as np
from pyspark.sql.datasource import (
    DataSource,
    DataSourceArrowWriter,
    DataSourceStreamArrowWriter,
    WriterCommitMessage,
)

from ._client.sync_client import Client
from ._data.features import split_time_unit
from ._data.zones import missing_zone, resolve_zone
from ._display import format_count
from ._loads.loader import LoadResult
from ._loads.replacement import (
    begin_replacement,
    cancel_replacement,
    complete_replacement,
    keep_alive,
    renew_replacement,
    require_unexpired_row,
)
from ._loads.stream_load import SentPart, StreamLoad
from ._writes.result import RejectedRow
from ._writes.rule import NAMED_ROWS, WriteRule, describe_rejected_rows
from .errors import InvalidArgument, RowsRejected, renumber_rows

CLIENT_OPTIONS = (
    "address",
    "project",
    "time_zone",
    "token",
    "token_file",
    "ca_file",
    "client_certificate_file",
    "client_key_file",
)
LOAD_OPTIONS = ("view", "event_time", "ack", "nulls", "value_region", "timeout")
OPTIONS = (*CLIENT_OPTIONS, *LOAD_OPTIONS, "on_rejected", "allow_smaller")
EVENT_OPTIONS = (
    *CLIENT_OPTIONS,
    "event_time",
    "period",
    "known_after",
    "known_time",
    "allow_smaller",
    "timeout",
)
REQUIRED_OPTIONS = ("project", "view", "event_time")

# Spark passes these on, in lower case as all others.
SPARK_OPTIONS = ("checkpointlocation", "queryname")

# How long an overwrite may be without a running task, and how long it waits for all regions to have its rows.
LEASE_SECONDS = WAIT_SECONDS = 3_600


def register(spark: Any) -> None:
    """Registers Atoll with a Spark session, so that you can call `frame.write.format("atoll")`."""
    spark.dataSource.register(AtollDataSource)


class AtollDataSource(DataSource):
    """The Spark data source behind `format("atoll")`. It supports writing, but not reading."""

    @classmethod
    def name(cls) -> str:
        return "atoll"

    def writer(self, schema: Any, overwrite: bool) -> DataSourceArrowWriter:
        if "stream" in self.options:
            if not overwrite:
                raise _new_append_error("stream", self.options["stream"])
            return _PeriodWriter(self.options, schema, "stream")
        if overwrite and _names_view_with_events(self.options):
            return _PeriodWriter(self.options, schema, "view")
        return (_ReplacingWriter if overwrite else _BatchWriter)(self.options, schema)

    def streamWriter(self, schema: Any, overwrite: bool) -> DataSourceStreamArrowWriter:
        if "stream" in self.options:
            raise _new_append_error("stream", self.options["stream"])
        if overwrite:
            raise InvalidArgument(
                "a stream cannot overwrite a view, because Atoll would keep the rows that are missing from"
                ' a batch; use outputMode("append"), or for an aggregation use outputMode("update") with'
                ' foreachBatch, and write each batch with format("atoll")'
            )
        return _StreamWriter(self.options, schema)


def _names_view_with_events(options: Mapping[str, str]) -> bool:
    if any(name not in options for name in REQUIRED_OPTIONS):
        return False
    settings: dict[str, Any] = {name: options[name] for name in CLIENT_OPTIONS if name in options}
    with Client(**settings) as client:
        return client._read_schema(options["view"], float(options.get("timeout", 60.0))).takes_events


def _new_append_error(kind: str, name: str) -> InvalidArgument:
    return InvalidArgument(
        f"Spark cannot append to {kind} {name}, because a retried task would count its events twice."
        f' To replace a period, use a batch job with mode("overwrite") and the options {kind}="{name}" and'
        ' period="FROM/TO". Send live events through Kafka or with client.write',
        argument=kind,
    )


def _refuse_unknown_options(options: Mapping[str, str], known: Sequence[str], target: str) -> None:
    for name in options:
        if name not in (*known, *SPARK_OPTIONS):
            message = f"the format atoll has no option {name!r} for {target}; it has {', '.join(known)}"
            raise InvalidArgument(message, argument=name)


def _read_allow_smaller(options: Mapping[str, str]) -> bool:
    if (text := options.get("allow_smaller", "false").lower()) not in ("true", "false"):
        raise InvalidArgument(f"allow_smaller is {text!r}; use true or false", argument="allow_smaller")
    return text == "true"


def _read_client_options(options: Mapping[str, str], schema: Any) -> dict[str, Any]:
    """Resolves the time zone on the driver, because the executors may have another environment."""
    settings: dict[str, Any] = {name: options[name] for name in CLIENT_OPTIONS if name in options}
    if (zone := resolve_zone(options.get("time_zone"))) is not None:
        return settings | {"time_zone": zone.key}
    for column in schema:
        if column.dataType.simpleString() in ("timestamp_ntz", "array<timestamp_ntz>"):
            raise missing_zone(column.name)
    return settings


@dataclass
class _TaskResult(WriterCommitMessage):
    """The outcome of one task, whose rows are numbered within its partition."""

    loaded: LoadResult


def _add(total: LoadResult, part: LoadResult) -> None:
    total.accepted += part.accepted
    total.expired += part.expired
    total.erased += part.erased
    total.rejected += part.rejected
    total.rejected_rows = [*total.rejected_rows, *part.rejected_rows][:NAMED_ROWS]


class _Writer:
    def __init__(self, options: Mapping[str, str], schema: Any) -> None:
        _refuse_unknown_options(options, OPTIONS, "a view")
        for name in REQUIRED_OPTIONS:
            if name not in options:
                reason = ", because Spark retries tasks, and a retried row must not overwrite a newer row" * (
                    name == "event_time"
                )
                raise InvalidArgument(f"the format atoll needs the option {name}{reason}", argument=name)
        if (time := split_time_unit(options["event_time"], "event_time")[0]) not in schema.names:
            raise InvalidArgument(
                f"the frame has no column {time!r} for the event time", argument="event_time"
            )
        if schema[time].dataType.simpleString() == "date":
            raise InvalidArgument(
                f"column {time!r} is a date, which has no time zone; cast it to `timestamp`, which uses the"
                " zone of the session",
                argument="event_time",
            )
        on_rejected: Any = options.get("on_rejected", "fail")
        self._rule = WriteRule(options["view"], on_rejected)
        self._time_column = time
        self._client = _read_client_options(options, schema)
        self._load: dict[str, Any] = {name: options[name] for name in LOAD_OPTIONS if name in options}
        if "timeout" in options:
            self._load["timeout"] = float(options["timeout"])

    def write(self, iterator: Iterator[Any]) -> _TaskResult:
        result, batches = _TaskResult(LoadResult()), filter(len, iterator)
        if (first := next(batches, None)) is None:
            return result
        with Client(**self._client) as client:
            view = client._read_schema(self._load["view"], self._load.get("timeout", 60.0))
            view.refuse_view_of_stream()
            if view.takes_events:
                raise _new_append_error(view.kind, view.name)
            keys = list(view.keys)
            for name in keys:
                if name not in first.column_names:
                    message = f"the frame has no column {name!r}, which is a join key; add or rename one"
                    raise InvalidArgument(message, reason="MISSING_KEY", argument=name)
            for batch in chain([first], batches):
                self._write_batch(client, batch, keys, result.loaded)
        return result

    def _write_batch(self, client: Client, batch: Any, keys: list[str], total: LoadResult) -> None:
        rows = total.accepted + total.rejected + np.arange(len(batch))
        # The client would refuse the whole batch for these rows.
        for name in [*keys, self._time_column]:
            if count := batch[name].null_count:
                is_valid = batch[name].is_valid().to_numpy(zero_copy_only=False)
                reason = "MISSING_KEY" if name in keys else "INVALID_REQUEST"
                first = RejectedRow(int(rows[~is_valid][0]), reason, name, f"{name} is null")
                _add(total, LoadResult(rejected=count, rejected_rows=[first]))
                batch, rows = batch.filter(is_valid), rows[is_valid]
        # The driver applies the rule to the whole job.
        try:
            with renumber_rows(lambda row: int(rows[row])):
                loaded = client.load(source=batch, on_rejected="skip", **self._load)
        except RowsRejected as error:
            loaded = error.result

        def name_key(rejected: RejectedRow) -> RejectedRow:
            key = ", ".join(f"{name}={batch[name][rejected.row]}" for name in keys)
            return replace(rejected, row=int(rows[rejected.row]), message=f"{rejected.message} ({key})")

        _add(total, replace(loaded, rejected_rows=list(map(name_key, loaded.rejected_rows[:NAMED_ROWS]))))

    def check(self, results: list[Any]) -> LoadResult:
        """Adds up the outcomes of the tasks, and fails the job if rows were rejected."""
        total = LoadResult()
        for result in filter(None, results):
            _add(total, result.loaded)
        # A streaming query must also get past a batch of which no row was accepted.
        if self._rule.on_rejected == "fail":
            self._rule.enforce(total)
        elif total.rejected:
            rows = describe_rejected_rows(total.rejected_rows, total.rejected)
            logging.getLogger("atoll").warning(
                "Atoll rejected %s; %s", format_count(total.rejected, "row"), rows
            )
        return total


class _BatchWriter(_Writer, DataSourceArrowWriter):
    def commit(self, messages: list[Any]) -> None:
        self.check(messages)


class _ReplacingWriter(_Writer, DataSourceArrowWriter):
    """The mode "overwrite". Spark runs each method in another process, so no thread can renew all along."""

    def __init__(self, options: Mapping[str, str], schema: Any) -> None:
        super().__init__(options, schema)
        self._view = options["view"]
        self._allows_smaller = _read_allow_smaller(options)
        with Client(**self._client) as client:
            self._load["view"] = client._run(begin_replacement(client._core, self._view, LEASE_SECONDS))
        self._rule = replace(self._rule, name=self._load["view"])

    def write(self, iterator: Iterator[Any]) -> _TaskResult:
        with self._keep_alive():
            return super().write(iterator)

    def commit(self, messages: list[Any]) -> None:
        require_unexpired_row(self.check(messages), self._view)
        with self._keep_alive() as client:
            target = self._load["view"]
            client._run(
                complete_replacement(client._core, target, WAIT_SECONDS, allow_smaller=self._allows_smaller)
            )

    def abort(self, messages: list[Any]) -> None:
        with Client(**self._client) as client:
            client._run(cancel_replacement(client._core, self._load["view"]))

    @contextmanager
    def _keep_alive(self) -> Iterator[Client]:
        with Client(**self._client) as client:

            def renew() -> None:
                client._run(renew_replacement(client._core, self._load["view"]))

            renew()
            with keep_alive(renew):
                yield client


@dataclass
class _PartResult(WriterCommitMessage):
    part: SentPart


class _PeriodWriter(DataSourceArrowWriter):
    """Replaces a period of an event stream.

    Each attempt of a task writes a part of its own. Spark commits one attempt of each task, and the events of
    all other parts never count.
    """

    def __init__(self, options: Mapping[str, str], schema: Any, kind: str) -> None:
        _refuse_unknown_options(options, (kind, *EVENT_OPTIONS), f"a {kind}")
        for name in ("project", "event_time"):
            if name not in options:
                raise InvalidArgument(f"the format atoll needs the option {name}", argument=name)
        self._client = _read_client_options(options, schema)
        timeout = float(options.get("timeout", 60.0))
        with Client(**self._client) as client:
            stream = client._read_schema(options[kind], timeout)
            stream.refuse_view_of_stream()
            if stream.kind != kind:
                message = f"{stream.name} is a {stream.kind}; name it in the option {stream.kind}"
                raise InvalidArgument(message, argument=kind)
            self._load = StreamLoad(
                options["project"],
                stream,
                event_time=options["event_time"],
                period=options.get("period"),
                known_after=options.get("known_after"),
                known_time=options.get("known_time"),
                allow_smaller=_read_allow_smaller(options),
                timeout=timeout,
                zone=client._core.zone,
            )
            self._load.check_columns(schema.names)
            client._run(self._load.begin(client._core))

    def write(self, iterator: Iterator[Any]) -> _PartResult:
        with Client(**self._client) as client:
            return _PartResult(client._run(self._load.send(iterator, number=secrets.randbits(62))))

    def commit(self, messages: list[Any]) -> None:
        with Client(**self._client) as client:
            client._run(self._load.complete(client._core, [message.part for message in messages]))


class _StreamWriter(_Writer, DataSourceStreamArrowWriter):
    def commit(self, messages: list[Any], batchId: int) -> None:
        self.check(messages)
