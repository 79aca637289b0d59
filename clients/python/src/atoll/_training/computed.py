"""Evaluates the computed features of a plan with the kernel."""

from __future__ import annotations

import base64
import json
import struct
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

import numpy as np

from .. import _kernel
from .. import _messages as messages
from .._data.features import FeatureType
from .._data.frames import to_arrow_type
from .._plan.expressions import list_inputs
from .._plan.primitives import to_history_type, type_of
from .._scans.source import conform
from ..errors import Error
from .examples import list_keys
from .kernel import check_version, explain_kernel_errors, name_type
from .kernel_plan import ReasonPlace

if TYPE_CHECKING:
    import pyarrow

# The name of the examples' times among the inputs. No feature or join key can have it.
NOW = "now()"

LITERAL_KINDS = {
    "bool_value": "bool",
    "integer_value": "int64",
    "float_value": "float64",
    "string_value": "string",
    "bytes_value": "bytes",
    "timestamp_us": "timestamp",
}


class ComputedFeatures:
    """A program that can be sent to Spark's executors. It returns the Nth feature as `{prefix}N`.

    Args:
        reasons: Where the reasons are of each input that can be unavailable.

    Attributes:
        inputs: The columns that the program reads: `list_inputs`, `NOW`, and those with reasons.
    """

    def __init__(
        self,
        plan: messages.DescribeTrainingSetResponse,
        reasons: Mapping[str, ReasonPlace],
        *,
        prefix: str = "_result",
        include_defaults: bool = True,
    ) -> None:
        import pyarrow as pa

        declared = dict(list_keys(plan))
        declared |= {column.name: column.type for column in [*plan.columns, *plan.request]}
        if unknown := [name for name in list_inputs(plan) if name not in declared]:
            raise Error(f"a computed feature reads {unknown[0]}, which the plan lacks; upgrade the client")
        types = {name: FeatureType.parse(declared[name]) for name in list_inputs(plan)}
        places = {name: reasons[name] for name in types if name in reasons}
        types[NOW] = FeatureType("timestamp")
        fields = {name: to_history_type(kind) for name, kind in types.items()}
        self.inputs = pa.schema(fields | {place.column: pa.binary() for place in places.values()})
        outputs = [
            {
                "name": f"{prefix}{number}",
                "step": column.expression_step,
                "type": column.type,
                "default_json": column.default_json if column.HasField("default_json") else None,
            }
            for number, column in enumerate(plan.computed)
        ]
        steps = [_describe_step(step, types) for step in plan.expression_steps]
        spec = {"steps": steps, "outputs": outputs, "reasons": places, "include_defaults": include_defaults}
        self._program = json.dumps(spec)
        self._version = _kernel.VERSION
        self._open()
        result_types = [to_arrow_type(type_of(feature)) for feature in plan.computed]
        self.results = pa.schema({f"{prefix}{number}": kind for number, kind in enumerate(result_types)})

    def _open(self) -> _kernel.Expressions:
        check_version(self._version)
        with explain_kernel_errors():
            return _kernel.Expressions(self._program)

    def evaluate(self, inputs: pyarrow.RecordBatch) -> pyarrow.RecordBatch:
        with explain_kernel_errors():
            return self._open().evaluate(conform(inputs, self.inputs))


def _describe_step(step: messages.ExpressionStep, types: Mapping[str, FeatureType]) -> dict[str, Any]:
    if step.operator in ("input", "now"):
        name = step.input if step.operator == "input" else NOW
        return {"input": (name, name_type(types[name]))}
    if step.operator != "literal":
        return {"call": (step.operator, list(step.operands))}
    if (field := step.WhichOneof("literal")) is None:
        return {"null": step.type}
    value = getattr(step, field)
    if field == "float_value":
        (value,) = struct.unpack("<Q", struct.pack("<d", value))
    elif field == "bytes_value":
        value = base64.b64encode(value).decode()
    return {LITERAL_KINDS[field]: value}


def evaluate_expressions(
    plan: messages.DescribeTrainingSetResponse,
    inputs: Mapping[str, Any],
    times: Any,
    *,
    include_defaults: bool = True,
) -> pyarrow.Table:
    """Returns the computed features by their names, from an Arrow array for each of `list_inputs`."""
    import pyarrow as pa

    features = ComputedFeatures(plan, {}, include_defaults=include_defaults)
    batches = pa.table({**inputs, NOW: np.asarray(times, np.int64)}).to_batches()
    results = pa.Table.from_batches(map(features.evaluate, batches), features.results)
    return results.rename_columns([column.name for column in plan.computed])
