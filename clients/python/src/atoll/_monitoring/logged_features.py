"""Builds one table of what a service has returned, from the logged rows of its views."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING

import numpy as np

from .. import _messages as messages
from .._data.features import FeatureType
from .._data.frames import new_arrow_field, require_package, to_arrow_type, with_categories
from .._display import format_count
from .._history.tables import read_lookup_gaps, select_regions
from .._lookups.result import Status
from .._plan.expression_sql import list_dependencies, list_inputs
from .._plan.primitives import check_plan, type_of
from .._plan.sql import DUCKDB
from .._queries.sources import to_stored_type
from .._queries.training_sql import ViewRead, Visibility, narrow
from .._training.duckdb_engine import evaluate_expressions, open_database
from .._training.examples import list_keys, list_returned_columns
from .._training.job import Flush
from ..errors import InvalidArgument, warn
from .lookup_log import LookupLog, to_logged_form
from .skew_rows import Flags, JoinedLookups, choose, to_flags

if TYPE_CHECKING:
    import pyarrow
    from duckdb import DuckDBPyConnection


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
) -> pyarrow.Table:
    """Carries out `Client.logged_features`. `service_revision` is the one that created the service."""
    for package in ("duckdb", "pyarrow"):
        require_package(package, extra="history")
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
        reads.append(ViewRead(view, dict(enumerate(columns)), Visibility("served", 0, []), DUCKDB))
    with open_database() as database:
        database.execute("SET TimeZone = 'UTC'")
        views = []
        has_old_lookups = False
        for read, regions in zip(reads, holders):
            log.load(database, read, regions, is_joined=True, keeps_null_keys=True)
            # An earlier service may have had the same name.
            rows = database.sql(f"FROM logged WHERE _revision >= {service_revision}").to_arrow_table()
            views.append(rows.filter(rows["_row_count"].is_valid()))
            has_old_lookups |= len(views[-1]) < len(rows)
        if has_old_lookups:
            warn(
                "the logged lookups without a `_row_count` are left out, because their rows cannot be joined"
            )
        if len(views) > 1:
            views = [
                log.mark_removed(rows, read.view, regions)
                for rows, read, regions in zip(views, reads, holders)
            ]
        erased_ids = np.concatenate(
            [rows.filter(rows["_is_erased"])["_lookup_id"].to_numpy() for rows in views]
        )
        views = [rows.filter(~np.isin(rows["_lookup_id"].to_numpy(), erased_ids)) for rows in views]
        views = [_drop_blanked_values(rows, read) for rows, read in zip(views, reads)]
        builder = _TableBuilder(database, plan, JoinedLookups(plan, views))
        return builder.build({region.id: region.name for region in status.regions})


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
    return rows.filter(~is_blanked)


class _TableBuilder:
    def __init__(
        self,
        database: DuckDBPyConnection,
        plan: messages.DescribeTrainingSetResponse,
        lookups: JoinedLookups,
    ) -> None:
        self._database = database
        self._plan = plan
        self._lookups = lookups
        self._nowhere = np.zeros(len(lookups), bool)
        self._columns: dict[str, _Column] = {}

    def build(self, region_names: dict[int, str]) -> pyarrow.Table:
        import pyarrow as pa

        lookups = self._lookups
        # A lookup without `rows` returns one row, which is its shared slot.
        slots = np.flatnonzero((lookups.row_numbers >= 0) | (lookups.row_counts == 0))
        slots = slots[np.argsort(lookups.times[slots], kind="stable")]
        own = {
            "request_id": lookups.request_ids.take(slots),
            "lookup_time": pa.array(lookups.times[slots], pa.timestamp("us", tz="UTC")),
            "lookup_region": pa.array(
                [region_names[region] for region in lookups.regions[slots]], pa.string()
            ),
            "lookup_row": pa.array(np.maximum(lookups.row_numbers[slots], 0), pa.int32()),
        }
        table = pa.table(own)
        for name, kind in list_keys(self._plan):
            keys = self._read(name).values.take(slots).cast(to_arrow_type(FeatureType(kind)))
            table = table.append_column(f"key:{name}" if name in own else name, keys)

        self._compute_features()
        unknown = {}
        for position, column in enumerate(list_returned_columns(self._plan)):
            # A service with `add_columns` may have got this column after a lookup.
            was_returned = lookups.column_counts > position
            found = self._read(column.name)
            kind = type_of(column)
            field = new_arrow_field(column.name, kind)
            returned = choose(~was_returned, None, found.values).take(slots)
            values = with_categories(pa.table([returned], [column.name])[0], kind)
            table = table.append_column(field, values.cast(field.type))
            if count := int((found.is_unknown & was_returned)[slots].sum()):
                unknown[column.name] = count
        if unknown:
            listed = ", ".join(f"{name} ({format_count(count, 'row')})" for name, count in unknown.items())
            warn(
                f"the log does not say what some lookups returned for {listed}, so these values are null."
                " That happens after an erasure, and in a region that does not hold a view"
            )
        return table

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
        import pyarrow as pa

        lookups = self._lookups
        view = column.view
        number = [other.name for other in self._plan.columns if other.view == view].index(column.name)
        values = lookups.read(view, f"_served{number}").cast(to_stored_type(column))
        statuses = lookups.read(view, f"_status{number}").fill_null(0).to_numpy()
        is_unavailable = statuses == Status.UNAVAILABLE

        if column.type != column.stored_type:
            stored = self._database.from_arrow(pa.table({"stored": values}))
            narrowed = stored.project(narrow("stored", column)).to_arrow_table().column(0)
            is_unavailable |= to_flags(narrowed.is_null()) & to_flags(values.is_valid())
            values = narrowed
        return _Column(values, is_unavailable, is_unknown=~lookups.has_row(view))

    def _compute_features(self) -> None:
        """Computed features are not logged. Their inputs are, and training computes them to the same bits."""
        if not self._plan.computed:
            return
        lookups = self._lookups
        inputs = {name: self._read(name).values for name in list_inputs(self._plan)}
        with_defaults = evaluate_expressions(self._database, self._plan, inputs, lookups.times)
        without_defaults = with_defaults
        if not lookups.has_defaults.all():
            without_defaults = evaluate_expressions(
                self._database, self._plan, inputs, lookups.times, include_defaults=False
            )
        for column in self._plan.computed:
            sources = [self._read(name) for name in list_dependencies(self._plan, column)]
            is_unavailable = self._any([source.is_unavailable for source in sources])
            is_unknown = self._any([source.is_unknown for source in sources])
            values = choose(lookups.has_defaults, with_defaults[column.name], without_defaults[column.name])
            values = choose(is_unavailable | is_unknown, None, values)
            self._columns[column.name] = _Column(values, is_unavailable, is_unknown)

    def _any(self, flags: list[Flags]) -> Flags:
        return np.asarray(np.any([self._nowhere, *flags], axis=0))
