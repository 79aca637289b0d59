"""The skew of derived features: those that are computed, and those whose key comes from another feature.

`skew` compares each view with the history of the keys that were logged. This module follows the
differences that it has found through the keys and the expressions of the service.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any

import numpy as np
import numpy.typing as npt

from .. import _messages as messages
from .._data.features import FeatureType
from .._data.frames import to_arrow_type
from .._lookups.result import Status
from .._plan.expressions import list_dependencies, list_inputs, select_computed
from .._scans.database import open_database
from .._scans.view_history import to_stored_type
from .._training.computed import evaluate_expressions
from .._training.examples import list_keys
from .._training.kernel import narrow
from .histograms import new_histogram
from .skew_report import CAUSES, FeatureSkew
from .skew_rows import Flags, JoinedLookups, LoggedView, choose, find_distinct, find_indexes, to_flags

if TYPE_CHECKING:
    import pyarrow

# If several inputs differ, the first of their causes counts. So no input excuses an unexplained one.
RANKED_CAUSES = list(dict.fromkeys(["unexplained", "unavailable", "definitions", *CAUSES]))
UNEXPLAINED, UNAVAILABLE, DEFINITIONS = range(3)
ERASED = RANKED_CAUSES.index("erased")
NO_CAUSE = len(RANKED_CAUSES)

Causes = npt.NDArray[np.integer[Any]]


def has_derived_features(plan: messages.DescribeTrainingSetResponse) -> bool:
    return bool(plan.computed) or any(key.feature for view in plan.views for key in view.keys)


@dataclass(frozen=True)
class _Side:
    """A feature's values in the lookups or in the training set. Unavailable values are null."""

    values: pyarrow.Array
    is_unavailable: Flags

    def withhold(self, is_withheld: Flags) -> _Side:
        return _Side(choose(is_withheld, None, self.values), self.is_unavailable | is_withheld)


@dataclass(frozen=True)
class _Comparison:
    """One feature in each slot of `JoinedLookups`.

    Attributes:
        is_known: Whether the log contains all that the two values depend on. Otherwise they mean nothing.
        causes: Indexes into `RANKED_CAUSES`, or `NO_CAUSE` where the two sides agree.
    """

    served: _Side
    trained: _Side
    is_known: Flags
    causes: Causes


@dataclass(frozen=True)
class _Keys:
    """The join keys of a feature in the lookups and in the training set."""

    served: dict[str, pyarrow.Array]
    trained: dict[str, pyarrow.Array]
    differ: Flags


class DerivedCheck:
    """Compares the derived features of one service."""

    def __init__(
        self,
        plan: messages.DescribeTrainingSetResponse,
        status: messages.HistoryStatusResponse,
        start: int,
        views: list[LoggedView],
    ) -> None:
        self._plan = plan
        self._views = views
        self._region_names = {region.id: region.name for region in status.regions}
        self._lookups = JoinedLookups(self._plan, [view.rows for view in views])
        self._is_recent = self._lookups.times >= start
        self._nowhere = np.zeros(len(self._lookups), bool)
        self._has_erased_key = self._any(self._read_flags(view, "_is_erased") for view in range(len(views)))
        columns = [*self._plan.columns, *self._plan.request, *self._plan.computed]
        returned = (column.name for column in columns if not column.is_hidden)
        self._positions = {name: position for position, name in enumerate(returned)}
        self._comparisons: dict[str, _Comparison] = {}
        self._features: list[FeatureSkew] = []
        self._differences: list[pyarrow.Table] = []

    def run(self) -> tuple[list[FeatureSkew], list[pyarrow.Table]]:
        with open_database() as self._database:
            for column in self._plan.columns:
                if self._list_suppliers(column.view):
                    self._compare(column.name)
            if self._plan.computed:
                self._report_computed_features()
        return self._features, self._differences

    def _compare(self, name: str) -> _Comparison:
        """Compares any feature or a join key, after all that it depends on."""
        if name not in self._comparisons:
            column = next((column for column in self._plan.columns if column.name == name), None)
            if computed := next((column for column in self._plan.computed if column.name == name), None):
                self._comparisons[name] = self._compare_computed(computed)
            elif column is None:
                values, is_known = self._lookups.read_given(name)
                given = _Side(values, self._nowhere)
                self._comparisons[name] = _Comparison(given, given, is_known, np.full(len(values), NO_CAUSE))
            elif self._list_suppliers(column.view):
                self._compare_dependent_view(column.view)
            else:
                self._comparisons[name] = self._read_logged(column)
        return self._comparisons[name]

    def _list_suppliers(self, view: int) -> list[str]:
        return [key.feature for key in self._plan.views[view].keys if key.feature]

    def _list_columns(self, view: int) -> list[messages.TrainingColumn]:
        return [column for column in self._plan.columns if column.view == view]

    def _read_logged(self, column: messages.TrainingColumn) -> _Comparison:
        """Returns the comparison in which the training set uses the logged key."""
        import pyarrow as pa

        number = self._list_columns(column.view).index(column)

        def read(prefix: str) -> pyarrow.ChunkedArray:
            return self._lookups.read(column.view, f"{prefix}{number}")

        statuses = read("_status").fill_null(0).to_numpy()
        served = self._narrow(read("_served"), column).withhold(statuses == Status.UNAVAILABLE)
        causes = find_indexes(read("_cause"), pa.array(RANKED_CAUSES)).fill_null(NO_CAUSE).to_numpy()
        causes = np.where(statuses == Status.UNAVAILABLE, UNAVAILABLE, causes)
        return _Comparison(served, self._narrow(read("_trained"), column), statuses > 0, causes)

    def _narrow(self, stored: pyarrow.Array, column: messages.TrainingColumn) -> _Side:
        """Converts values to the service's type. A value that does not fit is unavailable."""
        if column.type == column.stored_type:
            return _Side(stored.cast(to_stored_type(column)), self._nowhere)
        values = narrow(stored.cast(to_stored_type(column)), column)
        return _Side(values, to_flags(values.is_null()) & to_flags(stored.is_valid()))

    def _compare_dependent_view(self, view: int) -> None:
        """Compares what the lookups read with the features of the key that the training set uses."""
        names = self._list_suppliers(view)
        suppliers = [self._compare(name) for name in names]
        keys = self._find_keys(view)
        # Without a key, the lookup has logged no row. It has served what every null key gets.
        lacks_key = self._any(to_flags(supplier.served.values.is_null()) for supplier in suppliers)
        lacks_key &= ~self._lookups.has_row(view)
        is_failed = lacks_key & self._any(supplier.served.is_unavailable for supplier in suppliers)
        is_withheld = self._any(supplier.trained.is_unavailable for supplier in suppliers)
        can_train = self._can_train(view)
        needs_training = keys.differ | lacks_key
        with_trained_key = self._train(view, keys.trained, needs_training & can_train & self._is_recent)
        without_key = self._train(view, keys.served, lacks_key & can_train)
        for column, retrained, default in zip(self._list_columns(view), with_trained_key, without_key):
            logged = self._read_logged(column)
            has_default = lacks_key & ~is_failed & self._lookups.has_defaults
            served = _choose_side(has_default, default, logged.served).withhold(is_failed)
            # Another key is no excuse for a value that does not match the history of its own key.
            is_wrong = logged.causes == UNEXPLAINED
            is_replaced = needs_training & ~is_wrong
            trained = _choose_side(is_replaced, retrained.withhold(is_withheld), logged.trained)
            causes = np.where(is_replaced, self._inherit_causes(suppliers, served, trained), logged.causes)
            is_known = can_train & (logged.is_known | lacks_key)
            is_known &= ~(has_default & self._had_other_default(column))
            comparison = _Comparison(served, trained, is_known | is_wrong, causes)
            self._comparisons[column.name] = comparison
            self._report(column, comparison, names, replace(keys, differ=keys.differ & can_train & ~is_wrong))

    def _find_keys(self, view: int) -> _Keys:
        served = {}
        trained = {}
        for key in self._plan.views[view].keys:
            kind = to_arrow_type(FeatureType(key.type))
            source = self._compare(key.feature or key.name)
            logged = self._lookups.read(view, key.table_column)
            expected = source.served.values.cast(kind)
            served[key.table_column] = choose(self._lookups.has_row(view), logged, expected)
            trained[key.table_column] = source.trained.values.cast(kind)
        return _Keys(
            served, trained, self._any(find_distinct(served[name], trained[name]) for name in served)
        )

    def _can_train(self, view: int) -> Flags:
        """Whether the training set's key is known. If one part is null, the caller's parts do not matter."""
        suppliers = [self._compare(name) for name in self._list_suppliers(view)]
        given = [self._compare(key.name) for key in self._plan.views[view].keys if not key.feature]
        is_null = self._any(to_flags(supplier.trained.values.is_null()) for supplier in suppliers)
        is_logged_here = np.isin(self._lookups.regions, self._views[view].regions)
        return is_logged_here & self._are_known(suppliers) & (is_null | self._are_known(given))

    def _train(self, view: int, keys: dict[str, pyarrow.Array], is_needed: Flags) -> list[_Side]:
        """Returns the view's columns in a training set with these keys, and nulls in the other slots."""
        import pyarrow as pa

        lookups = self._lookups
        slots = np.arange(len(lookups))
        examples = pa.table(keys | {"_slot": slots, "_t": lookups.times, "_region": lookups.regions})
        rows = self._views[view].train(examples.filter(is_needed))
        indexes = find_indexes(examples["_slot"], rows["_slot"])
        return [
            self._narrow(rows[f"_trained{number}"].take(indexes), column)
            for number, column in enumerate(self._list_columns(view))
        ]

    def _compare_computed(self, column: messages.TrainingColumn) -> _Comparison:
        lookups = self._lookups
        plan = select_computed(self._plan, column)
        inputs = {name: self._compare(name) for name in list_inputs(plan)}

        def evaluate(sides: list[_Side], *, include_defaults: bool = True) -> pyarrow.ChunkedArray:
            values = {name: side.values for name, side in zip(inputs, sides)}
            return evaluate_expressions(plan, values, lookups.times, include_defaults=include_defaults)[0]

        own = list(inputs.values())
        served_inputs, trained_inputs = [source.served for source in own], [source.trained for source in own]
        with_defaults = without_defaults = evaluate(served_inputs)
        if not lookups.has_defaults.all():
            without_defaults = evaluate(served_inputs, include_defaults=False)
        served = self._to_result(choose(lookups.has_defaults, with_defaults, without_defaults), served_inputs)
        trained = self._to_result(evaluate(trained_inputs), trained_inputs)
        return _Comparison(served, trained, self._are_known(own), self._inherit_causes(own, served, trained))

    def _report_computed_features(self) -> None:
        given = {name: self._compare(name).served.values for name, _ in sorted(list_keys(self._plan))}
        for column in self._plan.computed:
            names = sorted(list_dependencies(self._plan, column))
            self._report(column, self._compare(column.name), names, _Keys(given, given, self._nowhere))

    def _to_result(self, values: pyarrow.Array, inputs: list[_Side]) -> _Side:
        return _Side(values, self._nowhere).withhold(self._any(side.is_unavailable for side in inputs))

    def _inherit_causes(self, inputs: list[_Comparison], served: _Side, trained: _Side) -> Causes:
        causes = np.where(served.is_unavailable, UNAVAILABLE, NO_CAUSE)
        for source in inputs:
            causes = np.minimum(causes, source.causes)
        of_equal_inputs = np.where(self._lookups.has_defaults, UNEXPLAINED, DEFINITIONS)
        causes = np.where(causes == NO_CAUSE, of_equal_inputs, causes)
        has_other_status = served.is_unavailable != trained.is_unavailable
        return np.where(find_distinct(served.values, trained.values) | has_other_status, causes, NO_CAUSE)

    def _had_other_default(self, column: messages.TrainingColumn) -> Flags:
        times = self._lookups.times
        periods = column.other_defaults
        return self._any((times >= period.since_us) & (times <= period.until_us) for period in periods)

    def _report(
        self, column: messages.TrainingColumn, comparison: _Comparison, inputs: list[str], keys: _Keys
    ) -> None:
        """Adds a feature's line and its differences to the report."""
        import pyarrow as pa

        lookups = self._lookups
        served = comparison.served.values
        trained = comparison.trained.values
        # A service with `add_columns` may have got this column after a lookup.
        was_served = lookups.column_counts > self._positions.get(column.name, 0)
        was_served &= lookups.select_once(comparison.is_known)
        is_known = was_served & comparison.is_known
        is_compared = is_known & self._is_recent
        slots = np.flatnonzero(is_compared & find_distinct(served, trained))
        slots = slots[np.argsort(lookups.times[slots], kind="stable")]
        causes = [RANKED_CAUSES[cause] for cause in comparison.causes[slots]]
        differing = {name: self._compare(name).causes != NO_CAUSE for name in inputs}
        trained_keys = zip(self._format_keys(keys.trained, slots), keys.differ[slots])
        texts = {
            "feature": [column.name] * len(slots),
            "key": self._format_keys(keys.served, slots),
            "region": [self._region_names[region] for region in lookups.regions[slots]],
            "served": self._format(served.take(slots)),
            "trained": self._format(trained.take(slots)),
            "cause": causes,
            "inputs": [", ".join(name for name in inputs if differing[name][slot]) or None for slot in slots],
            "trained_key": [text if differs else None for text, differs in trained_keys],
        }
        may_be_erased = self._find_erased(column.name) | (comparison.causes == ERASED)
        for name in ("key", "served", "trained", "trained_key"):
            texts[name] = [None if may_be_erased[slot] else text for text, slot in zip(texts[name], slots)]
        times = pa.array(lookups.times[slots], pa.timestamp("us", tz="UTC"))
        table = pa.table(texts, pa.schema(dict.fromkeys(texts, pa.string())))
        self._differences.append(table.append_column("time", times))

        # The labels of a histogram are served values.
        is_shown = is_known & ~may_be_erased
        shown = (served.filter(is_shown), lookups.times[is_shown], self._is_recent[is_shown])
        self._features.append(
            FeatureSkew(
                column.name,
                int(is_compared.sum()),
                Counter(causes),
                new_histogram(FeatureType.parse(column.type), *shown),
                other_keys=int((is_compared & keys.differ).sum()),
                not_compared=int((was_served & self._is_recent & ~is_known).sum()),
            )
        )

    def _find_erased(self, name: str) -> Flags:
        """Where a feature's line would show erased data: a key of its lookup, or what it is derived from."""
        for column in self._plan.computed:
            if column.name == name:
                inputs = list_dependencies(self._plan, column)
                return self._any([self._has_erased_key, *map(self._find_erased, inputs)])
        for column in self._plan.columns:
            if column.name == name:
                number = self._list_columns(column.view).index(column)
                is_blanked = self._read_flags(column.view, f"_is_blanked{number}")
                suppliers = self._list_suppliers(column.view)
                return self._any([self._has_erased_key, is_blanked, *map(self._find_erased, suppliers)])
        return self._has_erased_key

    def _read_flags(self, view: int, column: str) -> Flags:
        return to_flags(self._lookups.read(view, column).fill_null(False))

    def _format_keys(self, keys: dict[str, pyarrow.Array], slots: Any) -> list[str]:
        """Leaves out the keys that are null, such as that of the items in a lookup's shared slot."""
        texts = {name: self._format(values.take(slots)) for name, values in keys.items()}
        return [
            ", ".join(f"{name}={values[row]}" for name, values in texts.items() if values[row] is not None)
            for row in range(len(slots))
        ]

    def _format(self, values: pyarrow.Array) -> list[str | None]:
        import pyarrow as pa

        texts = self._database.from_arrow(pa.table({"shown": values})).project("shown::VARCHAR")
        return [text for (text,) in texts.fetchall()]

    def _are_known(self, comparisons: list[_Comparison]) -> Flags:
        return ~self._any(~comparison.is_known for comparison in comparisons)

    def _any(self, flags: Iterable[Flags]) -> Flags:
        return np.asarray(np.any([self._nowhere, *flags], axis=0))


def _choose_side(condition: Flags, chosen: _Side, other: _Side) -> _Side:
    is_unavailable = np.where(condition, chosen.is_unavailable, other.is_unavailable)
    return _Side(choose(condition, chosen.values, other.values), is_unavailable)
