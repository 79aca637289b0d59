"""Calls the kernel for single columns, and turns its errors into the client's."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from typing import TYPE_CHECKING, Any

import numpy as np

from .. import _kernel
from .. import _messages as messages
from .._data.features import FeatureType
from .._plan.primitives import to_history_type
from ..errors import Error

if TYPE_CHECKING:
    import pyarrow


@contextmanager
def explain_kernel_errors() -> Iterator[None]:
    import pyarrow as pa

    try:
        yield
    except _kernel.PlanError as error:
        raise Error(
            f"this client cannot compute the plan of the training set ({error}); pass a manifest unchanged,"
            " and upgrade the client if it is older than the servers"
        ) from error
    except (_kernel.DataError, pa.ArrowInvalid) as error:
        raise Error(f"the history is damaged ({error}); see `atoll history status`") from error
    except OSError as error:
        raise Error(
            f"the training set needs more space for temporary files ({error}); set TMPDIR to a larger disk,"
            " or use Spark"
        ) from error


def check_version(version: str) -> None:
    """Spark's executors exchange records in a format that can change with each release."""
    if version != _kernel.VERSION:
        raise Error(
            f"the driver has version {version} of the package atoll, but an executor has {_kernel.VERSION};"
            " install the same version on all of them"
        )


def name_type(kind: FeatureType) -> str:
    """Returns the type as which the kernel reads a column of `to_history_type`."""
    return str(replace(kind, element="float32") if kind.element == "float16" else kind)


def measure(kind: FeatureType, values: Any, times: Any) -> tuple[str, pyarrow.ChunkedArray]:
    """Returns the name of the measure that the server has for a type, and one number for each value."""
    import pyarrow as pa

    table = pa.table({"values": values.cast(to_history_type(kind)), "_time": np.asarray(times, np.int64)})
    batches = table.to_batches() or [pa.RecordBatch.from_pylist([], table.schema)]
    with explain_kernel_errors():
        results = [_kernel.measure(batch, name_type(kind), kind.categories) for batch in batches]
    return results[0][0], pa.chunked_array([numbers for _, numbers in results])


def narrow(values: Any, column: messages.TrainingColumn) -> pyarrow.ChunkedArray:
    """A service keeps the type that a feature had before it was widened. What does not fit becomes null."""
    import pyarrow as pa

    batches = pa.table({"values": values}).to_batches()
    with explain_kernel_errors():
        return pa.chunked_array(
            [_kernel.narrow(batch, column.stored_type, column.type) for batch in batches],
            to_history_type(FeatureType(column.type)),
        )
