"""Writers: they collect single rows and write them in batches, in the background."""

from __future__ import annotations

import asyncio
import atexit
import logging
import os
import queue
import threading
import time
import weakref
from collections.abc import Awaitable, Callable, Mapping
from contextlib import AbstractContextManager, ExitStack, suppress
from dataclasses import replace
from typing import Any

import numpy as np

from ..errors import Error, InvalidArgument, describe, renumber_rows, warn
from .result import RejectedRow, WriteResult, describe_uncounted
from .rule import WriteRule
from .unfinished import REPEAT_ADVICE

Row = Mapping[str, Any]

# An event ends a batch, and is set when the rows before it are written. None ends the writer.
QueueItem = Row | threading.Event | None

# A writer that runs for days must not collect rejected rows without a limit.
MAX_REJECTED_ROWS = 10_000

# A writer closes its stream if no row arrives for this long. An open stream delays `fork`, and the
# orderly stop of its gateway.
IDLE_SECONDS = 0.5

LEFT_OVER_ADVICE = (
    "The writer has stopped, and keeps the rows of this batch in writer.result.unconfirmed, and later rows in"
    " writer.result.unsent"
)
UNKNOWN_ADVICE = (
    "use a longer timeout, and write the rows in writer.result.unconfirmed and writer.result.unsent again"
)


def _check_limits(batch_rows: object, max_delay: object, queue_rows: object) -> None:
    for argument, rows in (("batch_rows", batch_rows), ("queue_rows", queue_rows)):
        if not isinstance(rows, (int, np.integer)) or rows < 1:
            raise InvalidArgument(f"{argument} is {describe(rows)}; give 1 or more rows", argument=argument)
    if not isinstance(max_delay, (int, float)) or not 0 <= max_delay <= threading.TIMEOUT_MAX:
        raise InvalidArgument(f"max_delay is {describe(max_delay)}; give seconds", argument="max_delay")


def _copy_row(row: Row) -> Row:
    """Returns a copy, because the caller may reuse the dict or its arrays while the row waits."""
    return {
        name: value.copy() if isinstance(value, (list, bytearray, np.ndarray)) else value
        for name, value in row.items()
    }


class WriteTotals:
    """The running totals for all batches that a writer has sent.

    Attributes:
        accepted, superseded, expired, erased, duplicates, uncounted, first_uncounted, unknown: See
            `WriteResult`. Row positions count from the writer's first row.
        rejected_count: The number of rows that Atoll rejected.
        rejected: The first 10,000 rejected rows, as dicts that also contain `reason`, `field` and `message`.
        rejected_rows: A `RejectedRow` for each of those rows.
        consistency_token: A token that you can pass to a later call, so that the call sees the last batch.
        error: The exception that stopped the writer, or None.
        unconfirmed: The rows in the batch that failed. To retry without counting events twice, pass this list
            to `Client.write` within ten minutes. Use the same client, and the same `event_time` and `nulls`
            as for the writer.
        unsent: The rows that were queued behind the failed batch. Write these rows in a separate call.
    """

    def __init__(self, rule: WriteRule) -> None:
        self._rule = replace(rule, unknown_advice=UNKNOWN_ADVICE)
        self.accepted = 0
        self.superseded = 0
        self.expired = 0
        self.erased = 0
        self.duplicates = 0
        self.rejected_count = 0
        self.rejected: list[dict[str, Any]] = []
        self.rejected_rows: list[RejectedRow] = []
        self.unknown: list[int] = []
        self.uncounted = 0
        self.first_uncounted: RejectedRow | None = None
        self.consistency_token = b""
        self.unconfirmed: list[Row] = []
        self.unsent: list[Row] = []
        self.error: Exception | None = None
        self._was_reported = False
        self._has_warned = False

    def _count_rows(self) -> tuple[int, int]:
        return self.accepted, self.rejected_count

    def _numbering_rows(self) -> AbstractContextManager[None]:
        """Lets an error of the next batch count rows from the writer's first row."""
        return renumber_rows(lambda row: sum(self._count_rows()) + row)

    def _add(self, result: WriteResult) -> None:
        start = sum(self._count_rows())
        if result._kind != self._rule.kind:
            self._rule = replace(self._rule, kind=result._kind)
        self.accepted += result.accepted
        self.superseded += result.superseded
        self.expired += result.expired
        self.erased += result.erased
        self.duplicates += result.duplicates
        free = MAX_REJECTED_ROWS - len(self.rejected)
        self.rejected += [
            # The index of the row in its batch means nothing to the caller.
            {name: value for name, value in row.items() if name != "row"}
            for row in result.rejected[:free]
        ]
        self.rejected_rows += [replace(it, row=start + it.row) for it in result.rejected_rows[:free]]
        self.rejected_count += len(result.rejected_rows)
        self.uncounted += result.uncounted
        if self.first_uncounted is None and (first := result.first_uncounted) is not None:
            self.first_uncounted = replace(first, row=start + first.row)
        self.consistency_token = result.consistency_token
        if result.unknown:
            self.unknown = [start + row for row in result.unknown]
            self._rule.enforce(self)

    def _fail(self, rows: list[Row], error: Exception) -> None:
        if isinstance(error, Error) and REPEAT_ADVICE in error.message:
            advice = (
                "To count each event exactly once, call client.write with writer.result.unconfirmed within"
                " ten minutes, and then with writer.result.unsent"
            )
            error._reword(error.message.replace(REPEAT_ADVICE, advice))
            error.result = self
        elif isinstance(error, Error) and error.result is not self:
            self._rule.report_interruption(error, self)
            error._reword(f"{error.message}. {LEFT_OVER_ADVICE}")
        self.unconfirmed = rows
        self._was_reported = False
        self.error = error

    @property
    def _has_lost_row(self) -> bool:
        return self.rejected_count > 0 and self._rule.on_rejected == "fail"

    def _check(self, row: object) -> None:
        """Raises the error of an earlier batch, or an error if `row` is not a row."""
        self._raise_error()
        if not isinstance(row, Mapping):
            raise InvalidArgument(
                f"row is a {type(row).__name__}; give a dict, or use client.write for a table",
                argument="row",
            )

    def _raise_error(self) -> None:
        if self.error is not None:
            self._was_reported = True
            raise self.error

    def _require_success(self) -> None:
        """Raises the error of a batch, or that of the `WriteRule` for all rows so far."""
        self._raise_error()
        try:
            self._rule.enforce(self)
        except Error:
            self._was_reported = True
            raise
        self._warn_once()

    def _warn_once(self) -> None:
        """Runs in the caller's thread, because a filter can turn the warning into an exception."""
        if self.first_uncounted is not None and not self._has_warned:
            self._has_warned = True
            message = describe_uncounted(self._rule.target, self.uncounted, self.first_uncounted)
            warn(f"{message}. The writer warns only once, and counts such events in `result.uncounted`")


class Writer:
    """Sends rows in batches from a background thread. Create a writer with `Client.writer`.

    A writer sends rows in the order in which you add them. Several threads can share a writer, but each
    process needs its own.

    If a batch fails, the writer stops sending, and the next `write`, `flush` or `close` raises the error.
    `WriteTotals` explains how to retry the remaining rows.

    If Atoll rejects a row, the writer still sends the rows that it has queued, but takes no new ones: every
    later `write`, `flush` or `close` raises `RowsRejected`. With `on_rejected="skip"`, only `flush` and
    `close` raise it, and only if Atoll has rejected every row so far.

    A writer that is still open when the program exits sends its waiting rows then. An error at that point is
    only logged, and does not change the exit status. If a failed write should fail your job, close the writer
    or use a `with` block.

    Attributes:
        result: The `WriteTotals` for the rows sent so far.
    """

    def __init__(
        self,
        send: Callable[[list[Row]], WriteResult],
        close_stream: Callable[[], None],
        rule: WriteRule,
        *,
        batch_rows: int,
        max_delay: float,
        queue_rows: int,
    ) -> None:
        _check_limits(batch_rows, max_delay, queue_rows)
        self.result = WriteTotals(rule)
        self._send = send
        self._close_stream = close_stream
        self._batch_rows = batch_rows
        self._max_delay = max_delay
        self._queue: queue.Queue[QueueItem] = queue.Queue(queue_rows)
        # A flush would wait for ever behind the item that ends the thread.
        self._queue_lock = threading.Lock()
        self._is_closed = False
        self._process = os.getpid()
        self._thread = threading.Thread(target=self._run, name="atoll-writer", daemon=True)
        self._thread.start()
        _ALL_WRITERS.add(self)

    def write(self, row: Row) -> None:
        """Queues a copy of a row for sending. Blocks while the queue is full.

        Args:
            row: A dict with the join keys and the features to set. Features that you leave out keep their
                values.
        """
        self._check_process()
        # While a flush waits for room in the queue, new rows wait here and do not take that room.
        with self._queue_lock:
            if self._is_closed:
                raise Error("the writer is closed; create a new one")
        if self.result._has_lost_row:
            # This raises the error, once it can say what became of all earlier rows.
            self.flush()
        self.result._check(row)
        self._queue.put(_copy_row(row))
        self.result._warn_once()

    def flush(self) -> None:
        """Waits until the writer has written every row that was queued before this call."""
        self._check_process()
        is_written = threading.Event()
        with self._queue_lock:
            is_open = not self._is_closed
            if is_open:
                self._queue.put(is_written)
        if is_open:
            is_written.wait()
        else:
            self._thread.join()
        self.result._require_success()

    def close(self) -> None:
        """Writes all queued rows, and stops the background thread."""
        # The waiting rows belong to the process that created the writer, which writes them.
        if os.getpid() != self._process:
            return
        with self._queue_lock:
            if not self._is_closed:
                self._is_closed = True
                self._queue.put(None)
        self._thread.join()
        self.result._require_success()

    def __enter__(self) -> Writer:
        return self

    def __exit__(self, kind: object, *exception: object) -> None:
        try:
            self.close()
        except Error:
            # The exception of the block is more important than this one.
            if kind is None:
                raise

    def _check_process(self) -> None:
        # `fork` does not copy the background thread, so rows would never be written.
        if os.getpid() != self._process:
            raise Error(
                "the writer was created before the fork, and works only in the parent process; create a"
                " writer in each process"
            )

    def _run(self) -> None:
        is_open = True
        while is_open:
            batch = self._next_batch()
            rows = [row for row in batch if isinstance(row, Mapping)]
            is_open = batch[-1] is not None
            # After an error the rest is set aside, so that no caller waits for ever.
            if rows and self.result.error is None:
                try:
                    with self.result._numbering_rows():
                        sent = self._send(rows)
                    self.result._add(sent)
                except Exception as error:
                    self.result._fail(rows, error)
            else:
                self.result.unsent += rows
            if not is_open or self.result.error is not None:
                self._close_stream()
            if isinstance(batch[-1], threading.Event):
                batch[-1].set()

    def _next_batch(self) -> list[QueueItem]:
        """Waits for a row, and then a moment for others."""
        try:
            batch = [self._queue.get(timeout=IDLE_SECONDS)]
        except queue.Empty:
            self._close_stream()
            batch = [self._queue.get()]
        # The stream must not stay open during a long wait for more rows either.
        if self._max_delay > IDLE_SECONDS:
            self._close_stream()
        end = time.monotonic() + self._max_delay
        while isinstance(batch[-1], Mapping) and len(batch) < self._batch_rows:
            try:
                batch.append(self._queue.get(timeout=max(end - time.monotonic(), 0)))
            except queue.Empty:
                break
        return batch


class WriterSet:
    """Writers whose rows must not be lost if their owner forgets to close them."""

    def __init__(self) -> None:
        # The thread of an open writer keeps it alive.
        self._writers: weakref.WeakValueDictionary[int, Writer] = weakref.WeakValueDictionary()

    def add(self, writer: Writer) -> None:
        self._writers[id(writer)] = writer

    def list_open(self) -> list[Writer]:
        """Returns the open writers of this process."""
        # Unlike iteration, `valuerefs` allows other threads to add writers meanwhile.
        writers = (reference() for reference in self._writers.valuerefs())
        return [item for item in writers if item and not item._is_closed and item._process == os.getpid()]

    def close(self) -> None:
        """Closes all writers, and raises the errors that they have not raised yet."""
        with ExitStack() as stack:
            for writer in self.list_open():
                stack.callback(_finish, writer, Writer.close)


def _finish(writer: Writer, step: Callable[[Writer], None]) -> None:
    """Flushes or closes a writer, without repeating an error that its owner has seen."""
    was_reported, earlier = writer.result._was_reported, writer.result.error
    try:
        step(writer)
    except Exception:
        if not was_reported or writer.result.error is not earlier:
            raise


def _finish_at_exit(step: Callable[[Writer], None]) -> None:
    for writer in _ALL_WRITERS.list_open():
        try:
            _finish(writer, step)
        except Exception as error:
            logging.getLogger("atoll").error(
                "a writer was open at the end of the program, and did not write all rows: %s", error
            )


_ALL_WRITERS = WriterSet()

# gRPC needs new threads, which `atexit` cannot start, and `multiprocessing` skips
# `atexit`. So writers are flushed earlier, by the hook that `concurrent.futures` uses. It raises an error
# if the program is ending already. `atexit` then takes the rows that other threads have added since.
with suppress(RuntimeError):
    threading._register_atexit(_finish_at_exit, Writer.flush)  # type: ignore[attr-defined]
atexit.register(_finish_at_exit, Writer.close)


class AsyncWriter:
    """The asyncio version of `Writer`, which works only inside an `async with` block.

    Attributes:
        result: The `WriteTotals` for the rows sent so far.

    Examples:
        async with client.writer("customer_activity") as writer:
            await writer.write({"customer_id": 17850, "orders_30d": 5})
    """

    def __init__(
        self,
        send: Callable[[list[Row]], Awaitable[WriteResult]],
        close_stream: Callable[[], None],
        rule: WriteRule,
        *,
        batch_rows: int,
        max_delay: float,
        queue_rows: int,
    ) -> None:
        _check_limits(batch_rows, max_delay, queue_rows)
        self.result = WriteTotals(rule)
        self._send = send
        self._close_stream = close_stream
        self._batch_rows = batch_rows
        self._max_delay = max_delay
        self._queue: asyncio.Queue[Row | None] = asyncio.Queue(queue_rows)
        self._task: asyncio.Task[None] | None = None

    async def write(self, row: Row) -> None:
        """Queues a copy of a row for sending. Waits while the queue is full."""
        if self._task is None:
            raise Error("the writer is not open; use it in a block: async with client.writer(view) as writer")
        if self.result._has_lost_row:
            # This raises the error, once it can say what became of all earlier rows.
            await self.flush()
        self.result._check(row)
        await self._queue.put(_copy_row(row))
        self.result._warn_once()

    async def flush(self) -> None:
        """Waits until the writer has written all queued rows."""
        await self._queue.join()
        self.result._require_success()

    async def __aenter__(self) -> AsyncWriter:
        self._task = asyncio.create_task(self._run())
        return self

    async def __aexit__(self, kind: object, *exception: object) -> None:
        task, self._task = self._task, None
        if task is not None:
            await self._queue.put(None)
            await task
        if kind is None:
            self.result._require_success()

    async def _run(self) -> None:
        is_open = True
        while is_open:
            batch = await self._next_batch()
            rows = [row for row in batch if row is not None]
            is_open = len(rows) == len(batch)
            if rows and self.result.error is None:
                try:
                    with self.result._numbering_rows():
                        sent = await self._send(rows)
                    self.result._add(sent)
                except Exception as error:
                    self.result._fail(rows, error)
            else:
                self.result.unsent += rows
            if not is_open or self.result.error is not None:
                self._close_stream()
            for _ in batch:
                self._queue.task_done()

    async def _next_batch(self) -> list[Row | None]:
        idle = asyncio.get_running_loop().call_later(IDLE_SECONDS, self._close_stream)
        try:
            batch = [await self._queue.get()]
        finally:
            idle.cancel()
        if self._max_delay > IDLE_SECONDS:
            self._close_stream()
        end = time.monotonic() + self._max_delay
        while batch[-1] is not None and len(batch) < self._batch_rows:
            if self._queue.empty():
                remaining = end - time.monotonic()
                if remaining <= 0:
                    break
                # Not wait_for(queue.get()), which can lose a row when it is cancelled.
                await asyncio.sleep(min(remaining, 0.005))
            else:
                batch.append(self._queue.get_nowait())
        return batch
