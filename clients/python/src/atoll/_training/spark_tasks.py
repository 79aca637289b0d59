"""What Spark's executors run. `features/training/src/task.rs` describes the records between the steps."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import TYPE_CHECKING, Any

from .. import _kernel
from .._scans.source import conform
from .computed import ComputedFeatures
from .kernel import explain_kernel_errors
from .rounds import PortablePlan

if TYPE_CHECKING:
    from pyarrow import RecordBatch, Schema, StructArray

RECORDS = "stage tinyint, key_high long, key_low long, place long, payload binary"

# The values of `stage`. The payload of the last one is the JSON of a task's surveys.
MERGE, SWEEP, SURVEY = 0, 1, 3


def add_examples(
    plan: PortablePlan, schema: Schema, examples: Iterable[RecordBatch]
) -> Iterator[RecordBatch]:
    task = _kernel.Task(plan.open())
    for batch in examples:
        yield task.add_examples(conform(batch, schema))


def select(
    plan: PortablePlan, views: list[int], only_surveys: bool, rows: Iterable[RecordBatch]
) -> Iterator[RecordBatch]:
    task = _kernel.Task(plan.open(), only_surveys=only_surveys)
    with explain_kernel_errors():
        for batch in rows:
            yield task.select(views, batch)
    yield _to_record(task.surveys())


def merge(plan: PortablePlan, only_surveys: bool, records: Iterable[RecordBatch]) -> Iterator[RecordBatch]:
    task = _kernel.Task(plan.open(), only_surveys=only_surveys)
    yield from map(task.merge, _conform(records))
    yield task.merge(None)
    yield _to_record(task.surveys())


def sweep(plan: PortablePlan, coverage: str, records: Iterable[RecordBatch]) -> Iterator[RecordBatch]:
    yield from map(_kernel.Task(plan.open(), coverage).sweep, _conform(records))


def assemble(plan: PortablePlan, records: Iterable[RecordBatch]) -> Iterator[RecordBatch]:
    task = _kernel.Task(plan.open())
    for batch in _conform(records):
        yield from task.assemble(batch)
    yield from task.assemble(None)


def evaluate(features: ComputedFeatures, inputs: Sequence[Any]) -> StructArray:
    import pyarrow as pa

    return features.evaluate(pa.record_batch(list(inputs), features.inputs.names)).to_struct_array()


def _new_schema() -> Schema:
    import pyarrow as pa

    return pa.schema(dict.fromkeys(["key_high", "key_low", "place"], pa.int64()) | {"payload": pa.binary()})


def _conform(records: Iterable[RecordBatch]) -> Iterator[RecordBatch]:
    """A session can be set to use Arrow's large types."""
    schema = _new_schema()
    return (conform(batch, schema) for batch in records)


def _to_record(surveys: str) -> RecordBatch:
    import pyarrow as pa

    # All batches of a task must have the same schema, and the kernel's columns are not nullable.
    fields = [pa.field("stage", pa.int8()), *_new_schema()]
    schema = pa.schema(field.with_nullable(False) for field in fields)
    return pa.record_batch([[SURVEY], [0], [0], [0], [surveys.encode()]], schema=schema)
