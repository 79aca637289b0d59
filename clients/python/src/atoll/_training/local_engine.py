"""Computes a training set in this process, with all of its cores."""

from __future__ import annotations

import os
import re
import sys
import tempfile
from collections import Counter
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Any

import numpy as np

from .. import _kernel
from .. import _messages as messages
from .._data.features import FeatureType
from .._data.frames import to_arrow_type
from .._history.tables import read_statistics
from .._plan.primitives import type_of
from .._scans.source import Part, Source, conform
from ..errors import InvalidArgument
from .computed import NOW, ComputedFeatures
from .examples import Examples, name_inputs
from .kernel import explain_kernel_errors
from .kernel_plan import ResultColumns
from .results import ResultFile, Results
from .rounds import Round
from .workers import Workers

if TYPE_CHECKING:
    import pyarrow

# A thread cannot use more memory than this, and would be slow with less.
MAX_THREAD_BYTES = 192 << 20
MIN_THREAD_BYTES = 24 << 20

EXAMPLES_PER_BATCH = 65_536

SIZE = re.compile(r"(\d+\.?\d*) *(?:([kmgt])(i)?b?|(kilo|mega|giga|tera)bytes?|b|bytes?)", re.IGNORECASE)


@dataclass(frozen=True)
class Budget:
    """How the memory is divided.

    The keys of the examples get two fifths, and so do the threads. The rest is for reading files, and for
    what the allocator keeps.

    Attributes:
        key_bytes: If the examples' keys need more, the history is read once for each part of the examples.
    """

    thread_count: int
    thread_bytes: int
    key_bytes: int | None

    @classmethod
    def from_limit(cls, memory_limit: str | None) -> Budget:
        cores = os.process_cpu_count() or 1
        if memory_limit is None:
            return cls(cores, MAX_THREAD_BYTES, None)
        share = max(min(_parse_size(memory_limit), sys.maxsize) * 2 // 5, MIN_THREAD_BYTES)
        thread_count = min(cores, share // MIN_THREAD_BYTES)
        return cls(thread_count, min(share // thread_count, MAX_THREAD_BYTES), share)


def _parse_size(text: object) -> int:
    match = SIZE.fullmatch(text.strip()) if isinstance(text, str) else None
    if match is None:
        message = f'memory_limit is {text!r}; give a size with its unit, such as "4GB"'
        raise InvalidArgument(message, argument="memory_limit")
    prefix = (match[2] or match[4] or " ")[0].lower()
    return int(float(match[1]) * (1024 if match[3] else 1000) ** " kmgt".index(prefix))


class LocalEngine:
    """The examples' own columns do not pass through the kernel, so they keep their types.

    Args:
        epoch_times: For each example, the time whose build it reads. By default, that is its own time.

    Attributes:
        result: The features that `compute` and `evaluate` have added, in the order of the examples.
        columns: Where they are in the result.
    """

    def __init__(
        self,
        examples: Examples,
        *,
        memory_limit: str | None = None,
        progress: bool = False,
        epoch_times: Any = None,
    ) -> None:
        self._budget = Budget.from_limit(memory_limit)
        self._workers = Workers(self._budget.thread_count, progress=progress)
        self._times = {"_time": examples.times} | (
            {} if epoch_times is None else {"_epoch_time": epoch_times}
        )
        self.result = Results()
        self.columns = ResultColumns()
        self.examples = examples
        self.example_count = len(examples)
        time_columns = [times for times in self._times.values() if len(times)]
        limits = [int(end) for times in time_columns for end in (times.min(), times.max())]
        self.period = (min(limits, default=0), max(limits, default=0))

    def count_examples(self, periods: list[tuple[int, int]]) -> list[int]:
        return self.examples.count(periods)

    def read(self, source: Source, limit: int | None = None) -> pyarrow.Table:
        return source.read(limit)

    def count(self, source: Source) -> int:
        return source.count()

    def compute(self, views: Round) -> None:
        """Adds the features of a round to the result."""
        import pyarrow as pa

        plan = views.plan.open()
        examples = self._select_examples(views)
        columns = {position: column for view in views.views for position, column in view.read.columns.items()}
        types = {f"_value{position}": to_arrow_type(type_of(column)) for position, column in columns.items()}
        fields = views.new_result_schema()
        schema = pa.schema({field.name: types.get(field.name, field.type) for field in fields})
        part_rows = max(self.example_count, 1)
        if self._budget.key_bytes is not None:
            part_rows = self._budget.key_bytes // (_kernel.LocalJob.BYTES_PER_EXAMPLE * len(views.views))
        with explain_kernel_errors(), ResultFile(schema) as file:

            def write(number: int, batch: pyarrow.RecordBatch) -> None:
                file.write(number, conform(batch, schema))

            def compute_part(start: int) -> None:
                """Frees the job's memory before the next part begins."""
                job = self._run_job(views, plan, examples.slice(start, part_rows))
                buckets = range(job.begin_assembly())
                tasks = [partial(job.assemble, bucket, partial(write, start + bucket)) for bucket in buckets]
                self._workers.run("writing the features", tasks, job.cancel)

            for start in range(0, max(self.example_count, 1), part_rows):
                compute_part(start)
            self.result.add_file(file)
        for view in views.views:
            self.columns.add(view.read)

    def _run_job(self, views: Round, plan: _kernel.Plan, examples: pyarrow.Table) -> _kernel.LocalJob:
        """Returns a job whose results are ready to be assembled."""
        import pyarrow as pa

        scans = views.list_scans()
        row_count = sum(
            len(scan.views) * sum(read_statistics(scan.source.tables, "num_records")) for scan in scans
        )
        job = _kernel.LocalJob(
            plan, len(examples), row_count, self._budget.thread_bytes, tempfile.gettempdir()
        )
        start = 0
        for batch in examples.to_batches(EXAMPLES_PER_BATCH):
            job.add_examples(batch.append_column("_row", pa.array(start + np.arange(len(batch)))))
            start += len(batch)

        def select(numbers: list[int], part: Part) -> None:
            for batch in part():
                job.select(numbers, batch)

        threads = self._workers.thread_count
        tasks = [
            partial(select, scan.views, part) for scan in scans for part in scan.source.list_parts(threads)
        ]
        self._workers.run("reading the history", tasks, job.cancel)
        while bucket_count := job.begin_merge():
            tasks = [partial(job.merge, bucket) for bucket in range(bucket_count)]
            self._workers.run("merging repeated rows", tasks, job.cancel)
        coverage = views.conclude(job.surveys())
        tasks = [partial(job.sweep, bucket) for bucket in range(job.begin_sweep(coverage))]
        self._workers.run("computing the features", tasks, job.cancel)
        return job

    def _select_examples(self, views: Round) -> pyarrow.Table:
        import pyarrow as pa

        results = self.result.columns
        reasons = {name: results[name] for name in views.list_supplier_reasons()}
        columns: dict[str, Any] = self._times | reasons
        for name, key in views.list_keys():
            if key.feature:
                columns[name] = results[self.columns.values[key.feature]].cast(
                    to_arrow_type(FeatureType(key.type))
                )
            else:
                columns[name] = self.examples.inputs[key.name, key.type]
        return pa.table(columns)

    def evaluate(self, plan: messages.DescribeTrainingSetResponse, prefix: str = "_result") -> None:
        """Adds the computed features to the result."""
        import pyarrow as pa

        features = ComputedFeatures(plan, self.columns.reasons, prefix=prefix)
        available: dict[str, Any] = self.result.columns | {NOW: self.examples.times}
        available |= {name: self.result.columns[column] for name, column in self.columns.values.items()}
        available |= {name: self.examples.inputs[item] for name, item in name_inputs(plan).items()}
        inputs = pa.table({name: available[name] for name in features.inputs.names})
        with explain_kernel_errors(), ResultFile(features.results) as file:

            def evaluate(number: int, batch: pyarrow.RecordBatch) -> None:
                file.write(number, features.evaluate(batch))
                self.result.release_pages()

            batches = inputs.to_batches(EXAMPLES_PER_BATCH)
            tasks = [partial(evaluate, number, batch) for number, batch in enumerate(batches)]
            self._workers.run("evaluating expressions", tasks, lambda: None)
            self.result.add_file(file)

    def count_values(self, names: list[str]) -> dict[str, Counter[Any]]:
        """Returns how often each value occurs in these columns of the result, which have one type."""
        counts: dict[str, Counter[Any]] = {name: Counter() for name in names}
        for name in names:
            for chunk in self.result.columns[name].chunks:
                found = chunk.value_counts()
                counts[name].update(dict(zip(*(part.to_pylist() for part in found.flatten()))))
                self.result.release_pages()
        return counts
