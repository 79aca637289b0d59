"""Puts logged lookups together again from the rows in the tables of their views.

Each lookup gets one *slot* for the values that all its rows share, followed by one slot for each row. A
shared value appears in all slots of its lookup. The arrays of this module have one element for each slot.
"""

from __future__ import annotations

import base64
import json
from collections.abc import Callable
from dataclasses import dataclass
from functools import cached_property
from typing import TYPE_CHECKING, Any

import numpy as np
import numpy.typing as npt

from .. import _messages as messages
from .._data.features import FeatureType, parse_micros
from .._data.frames import to_arrow_type

if TYPE_CHECKING:
    import pyarrow

Flags = npt.NDArray[np.bool_]

# These columns are equal in all logged rows of one lookup.
LOOKUP_COLUMNS = [
    "_lookup_id",
    "_t",
    "_region",
    "_row_count",
    "_column_count",
    "_has_defaults",
    "_request_id",
]


@dataclass(frozen=True)
class LoggedView:
    """The logged lookups of one view in one role, compared with the history of their logged keys.

    Attributes:
        rows: The join keys, `LOOKUP_COLUMNS`, `_row`, `_request` and `_is_erased`. The view's Nth column is
            in `_servedN`, `_statusN`, `_is_blankedN`, `_trainedN` and `_causeN`. The last two are null in
            the baseline period.
        regions: The ids of the regions that log the view.
        train: Adds `_trainedN` to a table of join keys, `_t` and `_region`, and may reorder its rows.
    """

    rows: pyarrow.Table
    regions: list[int]
    train: Callable[[pyarrow.Table], pyarrow.Table]


class JoinedLookups:
    """All lookups of which at least one view has logged a row."""

    def __init__(self, plan: messages.DescribeTrainingSetResponse, views: list[pyarrow.Table]) -> None:
        """`views` has the logged rows of each view of the plan."""
        import pyarrow as pa

        self._plan = plan
        self._views = views
        logged = pa.concat_tables(rows.select(LOOKUP_COLUMNS) for rows in views)
        self._ids, first_rows = np.unique(logged["_lookup_id"].to_numpy(), return_index=True)
        sizes = logged["_row_count"].to_numpy()[first_rows] + 1
        self._starts = np.cumsum(sizes) - sizes
        self._shared_slots = np.repeat(self._starts, sizes)
        slots = logged.take(np.repeat(first_rows, sizes))
        self.times = slots["_t"].to_numpy()
        self.regions = slots["_region"].to_numpy()
        self.request_ids = slots["_request_id"]
        self.row_counts = slots["_row_count"].to_numpy()
        # The index of each slot among the rows of its lookup, or -1 for a shared slot.
        self.row_numbers = np.arange(len(slots)) - self._shared_slots - 1
        self.column_counts = slots["_column_count"].to_numpy()
        self.has_defaults = to_flags(slots["_has_defaults"])
        self._indexes = [self._find_rows(rows) for rows in views]

    def __len__(self) -> int:
        return len(self.times)

    def read(self, view: int, column: str) -> pyarrow.ChunkedArray:
        """Returns a column of a view's rows, with nulls where the view has logged none."""
        return self._views[view][column].take(self._indexes[view])

    def has_row(self, view: int) -> Flags:
        return to_flags(self._indexes[view].is_valid())

    def select_once(self, is_known: Flags) -> Flags:
        """Selects each lookup's shared slot if a value is known there, and otherwise its other slots."""
        is_shared = self._shared_slots == np.arange(len(self))
        return np.asarray(is_shared == is_known[self._shared_slots])

    def read_given(self, name: str) -> tuple[pyarrow.Array, Flags]:
        """Returns a join key or a request feature that the caller has sent, and where the log contains it."""
        import pyarrow.compute as pc

        for column in self._plan.request:
            if name in (column.name, column.table_column):
                return self._read_request_feature(column)
        copies = (
            self.read(number, key.table_column)
            for number, view in enumerate(self._plan.views)
            for key in view.keys
            if key.name == name and not key.feature
        )
        values = pc.call_function("coalesce", list(copies))
        return values, to_flags(values.is_valid())

    def _find_slots(self, rows: pyarrow.Table) -> Any:
        starts = self._starts[np.searchsorted(self._ids, rows["_lookup_id"].to_numpy())]
        return starts + rows["_row"].fill_null(-1).to_numpy() + 1

    def _find_rows(self, rows: pyarrow.Table) -> pyarrow.Array:
        import pyarrow as pa

        indexes = np.full(len(self), -1)
        indexes[self._find_slots(rows)] = np.arange(len(rows))
        indexes = np.maximum(indexes, indexes[self._shared_slots])
        return pa.array(indexes, mask=indexes < 0)

    @cached_property
    def _requests(self) -> list[dict[str, Any]]:
        """The request features that the log contains for each slot."""
        logged: dict[int, dict[str, Any]] = {}
        for logged_rows in self._views:
            for slot, text in zip(
                self._find_slots(logged_rows).tolist(), logged_rows["_request"].to_pylist()
            ):
                request = json.loads(text or "{}")
                rows = enumerate(request, slot + 1) if isinstance(request, list) else [(slot, request)]
                for row_slot, features in rows:
                    logged.setdefault(row_slot, {}).update(features)
        # What a logged row leaves out is a shared vector, which another row of its lookup contains.
        shared_slots = self._shared_slots.tolist()
        of_lookup: dict[int, dict[str, Any]] = {}
        for slot, features in logged.items():
            of_lookup.setdefault(shared_slots[slot], {}).update(features)
        return [
            of_lookup[shared] | logged[slot] if slot in logged else logged.get(shared, {})
            for slot, shared in enumerate(shared_slots)
        ]

    def _read_request_feature(self, column: messages.TrainingColumn) -> tuple[pyarrow.Array, Flags]:
        import pyarrow as pa

        name = column.table_column
        kind = FeatureType.parse(column.type)
        element = "float32" if kind.element == "float16" else kind.element
        values = [request.get(name) for request in self._requests]
        # The rows that share a vector refer to one object, which is converted only once.
        identities = np.array([id(value) for value in values], np.uint64)
        _, firsts, indexes = np.unique(identities, return_index=True, return_inverse=True)
        parsed = [_parse(values[first], element) for first in firsts]
        distinct = pa.array(parsed, to_arrow_type(FeatureType(element, is_list=kind.dimension > 0)))
        return distinct.take(indexes), np.array([name in request for request in self._requests], bool)


def find_indexes(values: pyarrow.ChunkedArray, among: pyarrow.Array) -> pyarrow.ChunkedArray:
    """Returns the index of each value in another array, or null if that array does not contain it."""
    import pyarrow.compute as pc

    return pc.call_function("index_in", [values], pc.SetLookupOptions(among))


def to_flags(values: pyarrow.Array | pyarrow.ChunkedArray) -> Flags:
    return np.array(values.to_numpy(zero_copy_only=False), bool)


def find_distinct(one: Any, other: Any) -> Flags:
    """Compares two arrays of one type, as SQL's IS DISTINCT FROM does. NaN equals NaN."""
    import pyarrow as pa
    import pyarrow.compute as pc

    one, other = (pa.table([array], ["values"])[0].combine_chunks() for array in (one, other))
    are_valid = to_flags(one.is_valid()) & to_flags(other.is_valid())
    is_distinct = to_flags(one.is_null()) != to_flags(other.is_null())
    if not pa.types.is_list(one.type):
        differ = to_flags(pc.call_function("not_equal", [one, other]).fill_null(False))
        if pa.types.is_floating(one.type) and differ.any():
            differ &= ~(to_flags(one.is_null(nan_is_null=True)) & to_flags(other.is_null(nan_is_null=True)))
        return is_distinct | differ
    lengths, other_lengths = (array.value_lengths().fill_null(0).to_numpy() for array in (one, other))
    is_distinct |= lengths != other_lengths
    rows = np.flatnonzero(are_valid & ~is_distinct)
    differ = find_distinct(one.take(rows).flatten(), other.take(rows).flatten())
    is_distinct[np.repeat(rows, lengths[rows])[differ]] = True
    return is_distinct


def keep_rows(rows: pyarrow.Table, is_kept: Flags) -> pyarrow.Table:
    """Filters a table, and copies nothing if all rows stay."""
    return rows if is_kept.all() else rows.filter(is_kept)


def _parse(value: Any, element: str) -> object:
    if isinstance(value, list):
        return [_parse(item, element) for item in value]
    if not isinstance(value, str) or element == "string":
        return value
    if element == "timestamp":
        number, is_beyond_calendar, _ = value.partition(" microseconds")
        return int(number) if is_beyond_calendar else parse_micros(value)
    return base64.b64decode(value) if element == "bytes" else float(value)


def choose(condition: Flags, chosen: Any, other: pyarrow.Array) -> pyarrow.Array:
    """Returns `chosen` where the condition holds, which can be an array, a scalar, or None for null."""
    import pyarrow as pa
    import pyarrow.compute as pc

    if not condition.any():
        return other
    values = pa.scalar(None, other.type) if chosen is None else chosen
    return pc.call_function("if_else", [pa.array(condition), values, other])
