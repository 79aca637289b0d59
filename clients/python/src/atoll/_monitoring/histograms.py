"""Counts the served values of a feature in the bins that a skew report plots."""

from __future__ import annotations

from typing import Any

import numpy as np

from .._data.features import FeatureType
from .._training.kernel import measure
from .skew_report import Histogram
from .skew_rows import Flags

BINS = 10

# What the plot calls each measure of the server.
QUANTITIES = {"norm": "norm", "length": "length", "age": "age in seconds"}


def new_histogram(kind: FeatureType, values: Any, times: Any, is_recent: Flags) -> Histogram:
    """The bins are the deciles or the most frequent texts of both periods, and the missing values."""
    import pyarrow as pa

    quantity = "value"
    if kind.dimension or kind.is_list or kind.element == "timestamp":
        name, values = measure(kind, values, times)
        quantity = QUANTITIES[name]
    if quantity == "value" and kind.element in ("bool", "string", "bytes"):
        labels, bins = _bin_texts(pa.table([values], ["values"])[0].combine_chunks())
        counts = [np.bincount(bins[mask], minlength=len(labels)).tolist() for mask in (~is_recent, is_recent)]
    else:
        labels, counts = _count_numbers(
            np.asarray(values.to_numpy(zero_copy_only=False), np.float64), is_recent
        )
    return Histogram(quantity, labels, *counts)


def _count_numbers(numbers: Any, is_recent: Flags) -> tuple[list[str], list[list[int]]]:
    # NaN stands for a missing value, and is sorted last.
    periods = [np.sort(numbers[mask]) for mask in (~is_recent, is_recent)]
    both = np.sort(np.concatenate(periods), kind="stable")
    finite = both[np.isfinite(both)]
    ranks = np.arange(1, BINS) * (len(finite) - 1) // BINS
    edges = np.unique(finite[ranks]) if len(finite) else np.zeros(1)
    labels = [*(f"≤ {edge:.6g}" for edge in edges), f"> {edges[-1]:.6g}", "missing"]
    ends = ([0, *np.searchsorted(period, [*edges, np.inf], "right"), len(period)] for period in periods)
    return labels, [np.diff(of_period).tolist() for of_period in ends]


def _bin_texts(values: Any) -> tuple[list[str], Any]:
    coded = values.dictionary_encode()
    codes = coded.indices.fill_null(len(coded.dictionary)).to_numpy()
    frequent = np.argsort(-np.bincount(codes, minlength=len(coded.dictionary) + 1)[:-1])[:BINS]
    bin_of_code = np.full(len(coded.dictionary) + 1, len(frequent))
    bin_of_code[frequent], bin_of_code[-1] = np.arange(len(frequent)), len(frequent) + 1
    return [*map(_to_label, coded.dictionary.take(frequent).to_pylist()), "other", "missing"], bin_of_code[
        codes
    ]


def _to_label(value: str | bytes | bool) -> str:
    if isinstance(value, bytes):
        return value.decode("ascii", "backslashreplace")
    return str(value).lower() if isinstance(value, bool) else value
