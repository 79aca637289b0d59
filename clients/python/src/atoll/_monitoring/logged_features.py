"""Builds one table of what a service has returned, from the logged rows of its views."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

import numpy as np

from .. import _kernel
from .. import _messages as messages
from .._data.features import FeatureType
from .._data.frames import new_arrow_field, require_package, to_arrow_type, with_categories
from .._display import format_count
from .._history.tables import read_lookup_gaps, select_regions
from .._lookups.result import Status
from .._plan.coverage import Coverage, Reason, Shortfall
from .._plan.expressions import list_dependencies, list_inputs
from .._plan.primitives import check_plan, type_of
from .._scans.view_read import ViewRead, Visibility
from .._training.computed import evaluate_expressions
from .._training.examples import Examples, list_keys, list_returned_columns
from .._training.job import Flush, list_changed_settings
from .._training.kernel import narrow
from .._training.manifest import Manifest
from .._training.results import Results
from .._training.training_set import TrainingSet
from ..errors import InvalidArgument, warn
from .lookup_log import LookupLog, to_logged_form
from .skew_rows import Flags, JoinedLookups, choose, keep_rows, to_flags

if TYPE_CHECKING:
    import pyarrow

REASONS = {
    Status.NULL_VALUE: Reason.NULL_VALUE,
    Status.NOT_FOUND: Reason.NOT_FOUND,
    Status.OUTSIDE_MAX_AGE: Reason.NOT_FOUND_OR_EXPIRED,
    Status.UNAVAILABLE: Reason.UNAVAILABLE,
}


@dataclass(frozen=True)
class _Column:
    """The values of a feature or a join key in each slot of `JoinedLookups`.

    Attributes:
        is_unavailable: Where the lookup could not read the value. What depends on it was unavailable too.
        is_unknown: Where the log does not say what the lookup returned. The value is null there.
    """

    values: pyarrow.Array
    is_unavailable: Flags
    is_unknown: Flags


def read_logged_features(
    log: LookupLog,
    plan: messages.DescribeTrainingSetResponse,
    status: messages.HistoryStatusResponse,
    service_revision: int,
    flush: Flush,
    *,
    needs_coverage: bool,
) -> LoggedFeatures:
    """Carries out `Client.logged_features`. `service_revision` is the one that created the service."""
    require_package("pyarrow", extra="history")
    check_plan(plan)
    if not plan.views:
        raise InvalidArgument(f"service {log.service} reads no view, so its lookups are not logged")
    holders = [select_regions(status, view, log.access, allow_gaps=True) for view in plan.views]
    all_regions = list({region.name: region for regions in holders for region in regions}.values())
    flush(all_regions, None)
    _warn_of_gaps(log, all_regions)
    reads = []
    for number in range(len(plan.views)):
        view, columns = to_logged_form(plan, number)
        reads.append(ViewRead(view, dict(enumerate(columns)), Visibility("served", 0, [])))
    # The statuses take longer to read than the values, and only these need them.
    has_statuses = needs_coverage or bool(plan.computed)
    views = []
    has_old_lookups = False
    for read, regions in zip(reads, holders):
        rows = log.load(read, regions, is_joined=True, has_statuses=has_statuses, keeps_null_keys=True)
        # An earlier service may have had the same name.
        rows = keep_rows(rows, rows["_revision"].fill_null(0).to_numpy() >= service_revision)
        views.append(keep_rows(rows, to_flags(rows["_row_count"].is_valid())))
        has_old_lookups |= len(views[-1]) < len(rows)
    if has_old_lookups:
        warn("the logged lookups without a `_row_count` are left out, because their rows cannot be joined")
    if len(views) > 1:
        views = [
            log.mark_removed(rows, read.view, regions) for rows, read, regions in zip(views, reads, holders)
        ]
    erased_ids = np.concatenate(
        [rows["_lookup_id"].to_numpy()[to_flags(rows["_is_erased"])] for rows in views]
    )
    views = [keep_rows(rows, ~np.isin(rows["_lookup_id"].to_numpy(), erased_ids)) for rows in views]
    views = [_drop_blanked_values(rows, read) for rows, read in zip(views, reads)]
    return LoggedFeatures(plan, status, JoinedLookups(plan, views), has_statuses=has_statuses)


def _warn_of_gaps(log: LookupLog, regions: list[messages.HistoryRegion]) -> None:
    if any(region.is_copying for region in regions):
        warn("the lookups from before the restore may not be copied yet; see `atoll history status`")
    recorded = read_lookup_gaps(log.access.open_tables(regions, "gaps"))
    if gaps := [gap for gap in recorded if gap.end >= log.start and gap.start <= log.end]:
        others = f", and in {format_count(len(gaps) - 1, 'earlier period')}" if len(gaps) > 1 else ""
        warn(f"the log may lack lookups of service {log.service} {gaps[-1]}{others}")


def _drop_blanked_values(rows: pyarrow.Table, read: ViewRead) -> pyarrow.Table:
    """Drops the rows that may contain a field which the erasure of another key has blanked."""
    is_blanked = np.any([to_flags(rows[f"_is_blanked{number}"]) for number in read.columns], axis=0)
    if count := int(is_blanked.sum()):
        warn(
            f"the values of view {read.view.name} are left out of {format_count(count, 'logged row')},"
            " because they may contain the data of an erased key"
        )
    return keep_rows(rows, ~is_blanked)


class LoggedFeatures:
    """The rows that logged lookups have returned, the oldest lookup first."""

    def __init__(
        self,
        plan: messages.DescribeTrainingSetResponse,
        status: messages.HistoryStatusResponse,
        lookups: JoinedLookups,
        *,
        has_statuses: bool,
    ) -> None:
        self._plan = plan
        self._status = status
        self._lookups = lookups
        self._has_statuses = has_statuses
        self._nowhere = np.zeros(len(lookups), bool)
        self._columns: dict[str, _Column] = {}
        # A lookup without `rows` returns one row, which is its shared slot.
        slots = np.flatnonzero((lookups.row_numbers >= 0) | (lookups.row_counts == 0))
        self._slots = slots[np.argsort(lookups.times[slots], kind="stable")]

    def to_arrow(self) -> pyarrow.Table:
        import pyarrow as pa

        own = self._read_own_columns()
        columns = list_returned_columns(self._plan)
        fields = [new_arrow_field(column.name, type_of(column)) for column in columns]
        arrays = self._read_features()
        features = (with_categories(array, type_of(column)) for array, column in zip(arrays, columns))
        return pa.Table.from_arrays([*own.columns, *features], schema=pa.schema([*own.schema, *fields]))

    def to_training_set(self, project: str, service: str) -> TrainingSet:
        plan, status = self._plan, self._status
        examples = Examples(self._read_own_columns(), messages.DescribeTrainingSetResponse(), "lookup_time")
        if changed := list_changed_settings(examples.count, plan, "served"):
            raise InvalidArgument(
                f"these settings have changed since some lookups were logged: {', '.join(changed)}. The"
                " manifest would not describe what those lookups returned, so pass a later `since`",
                argument="since",
            )
        names = [column.name for column in list_returned_columns(plan)]
        features = dict(zip(names, self._read_features()))
        examples.inputs = {(name, kind): self._read_key(name, kind) for name, kind in list_keys(plan)}
        examples.inputs |= {
            (column.table_column, column.type): features[column.name].combine_chunks()
            for column in plan.request
            if not column.is_hidden
        }
        values = {
            f"_value{number}": column for number, column in enumerate(plan.columns) if not column.is_hidden
        }
        values |= {f"_result{number}": feature for number, feature in enumerate(plan.computed)}
        times = examples.times.tolist()
        manifest = Manifest(
            project=project,
            service=service,
            region=status.region,
            known="served",
            time="lookup_time",
            built_at=status.now_us,
            period=(min(times, default=0), max(times, default=0)),
            plan=plan,
            tables=[[] for _ in plan.views],
            backfilled_rows=[0] * len(plan.views),
            definitions=[],
            cluster=status.cluster_id,
            client_version=_kernel.VERSION,
        )
        results = Results({name: features[column.name] for name, column in values.items()})
        return TrainingSet(examples, results, manifest, self._measure_coverage())

    def _read_own_columns(self) -> pyarrow.Table:
        import pyarrow as pa

        lookups, slots = self._lookups, self._slots
        names = {region.id: region.name for region in self._status.regions}
        regions, indexes = np.unique(lookups.regions[slots], return_inverse=True)
        own = {
            "request_id": lookups.request_ids.take(slots),
            "lookup_time": pa.array(lookups.times[slots], pa.timestamp("us", tz="UTC")),
            "lookup_region": pa.array([names[region] for region in regions], pa.string()).take(indexes),
            "lookup_row": pa.array(np.maximum(lookups.row_numbers[slots], 0), pa.int32()),
        }
        table = pa.table(own)
        for name, kind in list_keys(self._plan):
            table = table.append_column(f"key:{name}" if name in own else name, self._read_key(name, kind))
        return table

    def _read_key(self, name: str, kind: str) -> pyarrow.Array:
        return self._read(name).values.take(self._slots).cast(to_arrow_type(FeatureType(kind)))

    def _read_features(self) -> list[pyarrow.ChunkedArray]:
        """Returns the values of each column that a lookup returns."""
        import pyarrow as pa

        self._compute_features()
        features = []
        unknown = {}
        for position, column in enumerate(list_returned_columns(self._plan)):
            # A service with `add_columns` may have got this column after a lookup.
            was_returned = self._lookups.column_counts > position
            found = self._read(column.name)
            returned = choose(~was_returned, None, found.values).take(self._slots)
            features.append(pa.table([returned], [column.name])[0].cast(to_arrow_type(type_of(column))))
            if count := np.count_nonzero((found.is_unknown & was_returned)[self._slots]):
                unknown[column.name] = int(count)
        if unknown:
            listed = ", ".join(f"{name} ({format_count(count, 'row')})" for name, count in unknown.items())
            warn(
                f"the log does not say what some lookups returned for {listed}, so these values are null."
                " That happens after an erasure, and in a region that does not hold a view"
            )
        return features

    def _measure_coverage(self) -> Coverage:
        shortfalls = []
        for column in self._plan.columns:
            # The higher bits of a status say whether the default was served.
            counts = np.bincount(self._read_statuses(column)[self._slots] % 16, minlength=16)
            shortfalls += [
                Shortfall(column.name, self._plan.views[column.view], reason, int(counts[status]))
                for status, reason in REASONS.items()
                if counts[status]
            ]
        return Coverage(shortfalls, len(self._slots))

    def _read(self, name: str) -> _Column:
        """Reads a stored feature, a request feature or a join key."""
        if name not in self._columns:
            stored = next((column for column in self._plan.columns if column.name == name), None)
            if stored is None:
                values, is_logged = self._lookups.read_given(name)
                is_feature = any(name == column.name for column in self._plan.request)
                self._columns[name] = _Column(values, self._nowhere, ~is_logged & is_feature)
            else:
                self._columns[name] = self._read_stored(stored)
        return self._columns[name]

    def _read_stored(self, column: messages.TrainingColumn) -> _Column:
        values = self._lookups.read(column.view, f"_served{self._find_number(column)}")
        is_unavailable = self._nowhere
        if self._has_statuses:
            is_unavailable = self._read_statuses(column) == Status.UNAVAILABLE
        if column.type != column.stored_type:
            narrowed = narrow(values, column)
            is_unavailable = is_unavailable | to_flags(narrowed.is_null()) & to_flags(values.is_valid())
            values = narrowed
        return _Column(values, is_unavailable, is_unknown=~self._lookups.has_row(column.view))

    def _read_statuses(self, column: messages.TrainingColumn) -> Any:
        return self._lookups.read(column.view, f"_status{self._find_number(column)}").fill_null(0).to_numpy()

    def _find_number(self, column: messages.TrainingColumn) -> int:
        """Returns the index of a column among those of its view."""
        return [other.name for other in self._plan.columns if other.view == column.view].index(column.name)

    def _compute_features(self) -> None:
        """Computed features are not logged. Their inputs are, and training computes them to the same bits."""
        if not self._plan.computed:
            return
        lookups = self._lookups
        inputs = {name: self._read(name).values for name in list_inputs(self._plan)}
        with_defaults = evaluate_expressions(self._plan, inputs, lookups.times)
        without_defaults = with_defaults
        if not lookups.has_defaults.all():
            without_defaults = evaluate_expressions(self._plan, inputs, lookups.times, include_defaults=False)
        for column in self._plan.computed:
            sources = [self._read(name) for name in list_dependencies(self._plan, column)]
            is_unavailable = self._any([source.is_unavailable for source in sources])
            is_unknown = self._any([source.is_unknown for source in sources])
            values = choose(lookups.has_defaults, with_defaults[column.name], without_defaults[column.name])
            values = choose(is_unavailable | is_unknown, None, values)
            self._columns[column.name] = _Column(values, is_unavailable, is_unknown)

    def _any(self, flags: list[Flags]) -> Flags:
        return np.asarray(np.any([self._nowhere, *flags], axis=0))
