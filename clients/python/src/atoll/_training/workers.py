"""Runs the steps of a training set in threads, shows their progress, and stops them at Ctrl-C."""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from concurrent.futures import FIRST_EXCEPTION, ThreadPoolExecutor, wait
from typing import Any

from .._data.frames import require_package

# A shorter training set shows no progress.
PROGRESS_DELAY_SECONDS = 2.0
PROGRESS_INTERVAL_SECONDS = 0.2


class Workers:
    def __init__(self, thread_count: int, *, progress: bool) -> None:
        self.thread_count = thread_count
        self._shows_progress = progress
        self._started_at = time.monotonic()

    def run(self, step: str, tasks: Sequence[Callable[[], object]], cancel: Callable[[], None]) -> None:
        """Returns when all tasks are done. After an error, `cancel` must end those that are running."""
        if not tasks:
            return
        bar: Any = None
        threads = ThreadPoolExecutor(self.thread_count, "atoll-training")
        try:
            pending = {threads.submit(task) for task in tasks}
            while pending:
                done, pending = wait(pending, PROGRESS_INTERVAL_SECONDS, FIRST_EXCEPTION)
                for future in done:
                    future.result()
                bar = self._open_bar(step, len(tasks)) if bar is None else bar
                if bar is not None:
                    bar.update(len(tasks) - len(pending) - bar.n)
        except BaseException:
            cancel()
            raise
        finally:
            threads.shutdown(cancel_futures=True)
            if bar is not None:
                bar.close()

    def _open_bar(self, step: str, total: int) -> Any:
        if not self._shows_progress or time.monotonic() - self._started_at < PROGRESS_DELAY_SECONDS:
            return None
        require_package("tqdm", extra="history")
        from tqdm import tqdm

        return tqdm(desc=f"training set: {step}", total=total, unit=" parts", leave=False)
