"""Gives past events the values that their lookup fields would have got, from training sets."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

import numpy as np

from .. import _messages as messages
from .._data.features import ViewSchema
from .._data.frames import require_package
from .._data.tables import Table, read_column
from .._display import format_count
from .._plan.coverage import Coverage, Reason
from ..errors import IncompleteHistory, warn

if TYPE_CHECKING:
    import pyarrow

    from .._training.training_set import TrainingSet

Plan = messages.DescribeTrainingSetResponse

# Each training set reads the history again, so small batches are joined up to this size.
FILLED_ROWS = 2_000_000

# The server stores a longer text as null.
FIELD_BYTES = 1_024

# No join key can have this name.
TIME_COLUMN = "_event_time"

# With these, a null would mean that the past is missing, and not that a key had no row.
MISSING_PAST = (Reason.BEFORE_HISTORY, Reason.BEFORE_FEATURE, Reason.WRITTEN_LATER)


@dataclass
class PastValues:
    """Reads the lookup fields of one stream at the times of its events.

    Attributes:
        describe: Plans a training set with some features.
        train: Computes a plan for examples with `TIME_COLUMN`, and passes their coverage to a function.
        has_read_own_stream: Whether a value came from a view of the stream itself, and so will change once
            the events are loaded.
    """

    schema: ViewSchema
    describe: Callable[[Sequence[str]], Plan]
    train: Callable[[Plan, Mapping[str, Any], Callable[[Coverage], None]], TrainingSet]
    has_read_own_stream: bool = False

    def may_read_own_stream(self) -> bool:
        features = sorted({lookup.feature for lookup in self.schema.lookups.values()})
        return bool(features) and any(map(self._is_own, self.describe(features).views))

    def _is_own(self, view: messages.TrainingView) -> bool:
        return view.stream.name == self.schema.name

    def add_missing_columns(self, table: Table, times: Any) -> Table:
        missing = [name for name in self.schema.lookups if name not in table.columns]
        found = self.read(missing, table.columns, times)
        added = {name: read_column(values, name) for name, values in found.items()}
        return Table(table.columns | added, table.row_count)

    def read(
        self, fields: Iterable[str], columns: Mapping[str, Any], times: Any
    ) -> dict[str, pyarrow.ChunkedArray]:
        """Returns the values of some lookup fields. `times` are microseconds since 1970."""
        # Fields that take their join keys from the same columns share a training set.
        groups: dict[tuple[tuple[str, str], ...], list[str]] = {}
        for name in fields:
            groups.setdefault(tuple(self.schema.lookups[name].keys.items()), []).append(name)
        found = {}
        for keys, names in groups.items():
            require_package("pyarrow", extra="history")
            features = list(dict.fromkeys(self.schema.lookups[name].feature for name in names))
            plan = self.describe(features)
            self.has_read_own_stream |= any(map(self._is_own, plan.views))
            examples = {key: columns[field] for key, field in keys} | {TIME_COLUMN: times}
            arrays = self.train(plan, examples, self._check_coverage)._read_service_arrays()
            by_feature = dict(zip(features, map(_drop_long_texts, arrays), strict=True))
            found |= {name: by_feature[self.schema.lookups[name].feature] for name in names}
        return found

    def _check_coverage(self, coverage: Coverage) -> None:
        for shortfall in coverage.shortfalls:
            events = format_count(shortfall.count, "event")
            if shortfall.reason == Reason.NO_KEY or not shortfall.explain() or self._is_own(shortfall.view):
                continue
            if shortfall.view.HasField("events"):
                warn(
                    f"the lookup of {shortfall.feature} may be incomplete for {events}, because stream"
                    f" {shortfall.view.stream.name} lacks events in the window before them; load those first"
                )
            elif shortfall.reason in MISSING_PAST:
                raise IncompleteHistory(
                    f"{shortfall.feature} cannot be looked up for {events}, because the history of that"
                    " feature begins later. Add its past rows with client.backfill, choose a later period,"
                    " or load the older events with a column for the lookup field"
                )
            else:
                warn(f"{shortfall.feature}: for {events}, {shortfall.explain()}")


def _drop_long_texts(values: pyarrow.ChunkedArray) -> pyarrow.ChunkedArray:
    import pyarrow as pa
    import pyarrow.compute as pc

    if pa.types.is_primitive(values.type):
        return values
    lengths = pc.call_function("binary_length", [values]).fill_null(0).to_numpy()
    if not np.any(lengths > FIELD_BYTES):
        return values
    shortened: pyarrow.ChunkedArray = pc.call_function(
        "if_else", [pa.array(lengths > FIELD_BYTES), pa.scalar(None, values.type), values]
    )
    return shortened


def join_batches(batches: Iterable[Any]) -> Iterator[pyarrow.Table]:
    import pyarrow as pa

    joined = []
    row_count = 0
    for batch in batches:
        joined.append(batch)
        row_count += len(batch)
        if row_count >= FILLED_ROWS:
            yield pa.Table.from_batches(joined)
            joined, row_count = [], 0
    if joined:
        yield pa.Table.from_batches(joined)
