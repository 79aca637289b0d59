"""Summarizes the columns of a training set, as the baseline that drift is measured against.

The kernel measures each value as the server measures what it serves (`features/statistics/src/measure.rs`).
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from functools import cache, partial
from itertools import pairwise
from typing import TYPE_CHECKING, Any

import numpy as np
import numpy.typing as npt

from .. import _messages as messages
from .._data.features import FeatureType
from .._plan.expressions import list_dependencies
from .._plan.primitives import type_of
from ..errors import InvalidArgument
from .examples import list_returned_columns

if TYPE_CHECKING:
    import pyarrow

# A larger training set is summarized from a random sample of this size, which is plenty for deciles.
SUMMARIZED_EXAMPLES = 20_000

BINS = 10

# Up to this many different strings each get a bin of their own.
SEPARATE_CATEGORIES = 32


@dataclass(frozen=True)
class Sample:
    """Some or all examples of a training set.

    Attributes:
        features: The values of each column that a lookup returns.
        keys: The join keys of the examples, by their names.
        times: The times of the examples, in microseconds since 1970.
    """

    features: list[pyarrow.ChunkedArray]
    keys: dict[str, Any]
    times: npt.NDArray[Any]


def summarize(plan: messages.DescribeTrainingSetResponse, sample: Sample) -> dict[str, Any]:
    """Returns the `summary` of a manifest."""
    count_samples = cache(partial(_count_independent_samples, sample))
    return {
        column.name: _summarize_column(type_of(column), values, sample.times)
        | {"samples": count_samples(_list_deciding_keys(plan, column.name))}
        for column, values in zip(list_returned_columns(plan), sample.features)
    }


def _list_deciding_keys(plan: messages.DescribeTrainingSetResponse, name: str) -> frozenset[str] | None:
    """Returns the examples' keys on which a column depends, or None if it depends on a request feature."""
    if stored := next((column for column in plan.columns if column.name == name), None):
        sources = [key.feature or key.name for key in plan.views[stored.view].keys]
    elif computed := next((column for column in plan.computed if column.name == name), None):
        sources = list_dependencies(plan, computed)
    else:
        return None if any(column.name == name for column in plan.request) else frozenset([name])
    found = [_list_deciding_keys(plan, source) for source in sources]
    return None if None in found else frozenset(key for keys in found for key in keys or ())


def _count_independent_samples(sample: Sample, keys: frozenset[str] | None) -> int:
    """Counts the examples with the same time and keys as one observation.

    A ranker's training set repeats one user's features for each of a hundred items, which says no more about
    users than one row does. For groups of unequal sizes, this is Kish's effective sample size.
    """
    import pyarrow as pa

    if keys is None or not len(sample.times):
        return len(sample.times)
    table = pa.table({"_time": sample.times} | {f"key:{name}": sample.keys[name] for name in keys})
    # Examples with a null key, such as anonymous visitors, have nothing in common.
    keyed = table.drop_null()
    sizes = keyed.group_by(table.column_names).aggregate([([], "count_all")])["count_all"].to_numpy()
    return int(len(table) ** 2 // ((sizes**2).sum() + len(table) - len(keyed)))


def _summarize_column(
    kind: FeatureType, column: pyarrow.ChunkedArray, times: npt.NDArray[Any]
) -> dict[str, Any]:
    # `import atoll` loads this module, but not the kernel.
    from .kernel import measure as measure_values

    measure, observations = measure_values(kind, column, times)
    numbers = observations.drop_null().to_numpy()
    finite = numbers[np.isfinite(numbers)]
    is_separate = measure in ("category", "hash") and len(np.unique(finite)) <= SEPARATE_CATEGORIES
    summary = {
        "measure": measure,
        "nulls": column.null_count,
        "non_finite": len(numbers) - len(finite),
        "histogram": _count_in_bins(finite, SEPARATE_CATEGORIES if is_separate else BINS),
    }
    if measure == "category":
        summary["categories"] = list(kind.categories)
    return summary


def to_baseline(manifest: Mapping[str, Any]) -> list[messages.BaselineColumn]:
    """Converts the summary in a manifest for the server."""
    try:
        return [
            messages.BaselineColumn(
                name=name,
                measure=column["measure"],
                categories=column.get("categories"),
                samples=column["samples"],
                nulls=column["nulls"],
                non_finite=column["non_finite"],
                histogram=[
                    messages.SummaryBin(low=low, high=high, count=count)
                    for low, high, count in column["histogram"]
                ],
            )
            for name, column in manifest["summary"].items()
        ]
    except (LookupError, TypeError, ValueError, AttributeError, OverflowError) as error:
        raise InvalidArgument(
            f"the manifest has no valid summary of its training set ({error!r}); pass `training.manifest`"
            " unchanged",
            argument="manifest",
        ) from error


def _count_in_bins(numbers: npt.NDArray[np.float32], max_bins: int) -> list[list[float]]:
    """Returns `[low, high, count]` for bins of about equal size. A frequent number gets one of its own."""
    distinct, counts = np.unique(numbers, return_counts=True)
    running_counts = np.concatenate([[0], np.cumsum(counts)])

    def find_borders(capacity: int) -> list[int]:
        borders = [0]
        while borders[-1] < len(distinct) and len(borders) <= max_bins:
            fitting = np.searchsorted(running_counts, running_counts[borders[-1]] + capacity, "right") - 1
            borders.append(max(int(fitting), borders[-1] + 1))
        return borders

    # This is a binary search for the smallest capacity with which the bins take all numbers.
    too_small, large_enough = 0, len(numbers)
    while large_enough - too_small > 1:
        capacity = (too_small + large_enough) // 2
        if find_borders(capacity)[-1] == len(distinct):
            large_enough = capacity
        else:
            too_small = capacity
    borders = find_borders(large_enough)
    return [
        [float(distinct[start]), float(distinct[end - 1]), int(running_counts[end] - running_counts[start])]
        for start, end in pairwise(borders)
    ]
