"""Compares logged lookups with what a training set gives for the same keys and times."""

from __future__ import annotations

from copy import deepcopy
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any

import numpy as np

from .. import _messages as messages
from .._data.features import FeatureType, format_micros
from .._data.frames import require_package
from .._history.tables import Gap, select_regions
from .._plan.primitives import Primitive, check_plan, list_fields
from .._scans.view_history import ViewHistory, to_stored_type
from .._scans.view_read import ViewRead, Visibility
from .._training.examples import Examples
from .._training.job import Flush, find_gaps, note_gaps, note_stream_files
from .._training.local_engine import LocalEngine
from .._training.rounds import Round
from ..errors import NotFound
from .bounds import WINDOW_FUNCTIONS
from .histograms import new_histogram
from .lookup_log import MARGIN_MICROS, LookupLog, copy_column, to_logged_form
from .skew_causes import CauseFinder, find_leaving_micros, list_event_steps, new_differences_schema
from .skew_derived import DerivedCheck, has_derived_features
from .skew_report import FeatureSkew, SkewReport
from .skew_rows import Flags, LoggedView, find_distinct, find_indexes, keep_rows, to_flags

if TYPE_CHECKING:
    import pyarrow

    from .._history.access import HistoryAccess, HistoryTable


@dataclass(frozen=True)
class SkewCheck:
    """What a report covers. Times are microseconds since 1970.

    Attributes:
        revision: The revision of today's definitions.
        service_revision: The revision that created the service. An earlier one may have had its name.
        start, baseline_start: The report is about the time from `start` on. The time between these two
            is the baseline of the drift.
    """

    service: str
    described: messages.DescribeTrainingSetResponse
    status: messages.HistoryStatusResponse
    revision: int
    service_revision: int
    start: int
    baseline_start: int
    flush: Flush
    access: HistoryAccess

    def run(self) -> SkewReport:
        require_package("pyarrow", extra="history")
        import pyarrow as pa
        import pyarrow.compute as pc

        check_plan(self.described)
        if not self.described.views:
            raise NotFound(
                f"service {self.service} reads no view, so its lookups are not logged and cannot be compared"
            )
        views = [_ViewCheck(self, number) for number in range(len(self.described.views))]
        regions = [region for view in views for region in view.regions]
        # This lets the gateways write their lookups, and has the changes that any of those can have seen.
        # With one clock, a lookup that has ended by now can have seen only changes that were stored by now.
        margin = 0 if self.status.has_one_clock else MARGIN_MICROS
        self.flush(regions, self.status.now_us + margin)
        results = [view.run() for view in views]
        by_name = {feature.name: feature for features, _ in results for feature in features}
        if not any(feature.values for feature in by_name.values()):
            raise NotFound(
                f"the history has no lookup of service {self.service} since {format_micros(self.start)};"
                " check that the service turns on lookup logging, such as `log: 1%`, and that it was"
                " called in this period. Erasing a key can also remove logged lookups"
            )
        tables = [table.drop_columns("_entry") for _, tables in results for table in tables]
        differences = pa.concat_tables(tables)
        if has_derived_features(self.described):
            logs = [view.to_logged_view(tables) for view, (_, tables) in zip(views, results)]
            derived, derived_tables = DerivedCheck(self.described, self.status, self.start, logs).run()
            by_name |= {feature.name: feature for feature in derived}
            names = pa.array([feature.name for feature in derived])
            direct = differences.filter(~pc.field("feature").isin(names))
            differences = pa.concat_tables([direct, *derived_tables], promote_options="default")
        features = [by_name[column.name] for column in [*self.described.columns, *self.described.computed]]
        return SkewReport(self.service, self.start, self.status.now_us, features, differences)


class _ViewCheck:
    def __init__(self, check: SkewCheck, number: int) -> None:
        self._check = check
        self._log = LookupLog(check.service, check.baseline_start, check.status.now_us, check.access)
        self._view, self._columns = to_logged_form(check.described, number)
        # The logged rows with their trained values, if other features are derived from them.
        self._kept: list[pyarrow.Table] | None = [] if has_derived_features(check.described) else None
        self.regions = select_regions(check.status, self._view, check.access, allow_gaps=True)
        region_ids = sorted(region.id for region in check.status.regions)
        # This is known="served", except that it includes backfills, so that the report can point them out.
        self._visibility = Visibility("available", 0, region_ids, sees_early_arrivals=True)
        if self._view.HasField("events"):
            self._visibility = replace(self._visibility, known="served")
        self._period = (check.start, check.status.now_us + MARGIN_MICROS)
        sharding = check.status.shardings.get(self._view.name)
        self._read = ViewRead(self._view, dict(enumerate(self._columns)), self._visibility, sharding=sharding)

    def run(self) -> tuple[list[FeatureSkew], list[pyarrow.Table]]:
        self._logged = self._log.load(self._read, self.regions, is_joined=self._kept is not None)
        self._is_recent = self._logged["_t"].to_numpy() >= self._check.start
        history = ViewHistory(self._open(self._view.path), gaps=self._open("gaps"))
        self._history = note_stream_files(history, self._view, self.regions)
        undelayed = replace(self._read, visibility=replace(self._visibility, has_delays=False))
        gaps = find_gaps(undelayed, self._history, self.regions, self._period)
        self._read = note_gaps(self._read, gaps)
        differences = [table for region in self.regions for table in self._compare(region, gaps)]
        return [self._summarize(number, differences) for number in range(len(self._columns))], differences

    def to_logged_view(self, differences: list[pyarrow.Table]) -> LoggedView:
        """Returns all logged rows with the results of `run`."""
        import pyarrow as pa
        import pyarrow.compute as pc

        rows = pa.concat_tables(self._kept, promote_options="default")
        # Rows without a `_row_count` cannot be joined, and their lookups had no derived features.
        is_current = pc.field("_revision") >= self._check.service_revision
        rows = rows.filter(is_current & pc.field("_row_count").is_valid())
        rows = self._log.mark_removed(rows, self._view, self.regions)
        for number in range(len(self._columns)):
            explained = pa.concat_tables(differences[number :: len(self._columns)])
            causes = explained["cause"].take(find_indexes(rows["_entry"], explained["_entry"]))
            rows = rows.append_column(f"_cause{number}", causes)
        return LoggedView(rows, [region.id for region in self.regions], self._train)

    def _train(self, examples: pyarrow.Table) -> pyarrow.Table:
        import pyarrow as pa
        import pyarrow.compute as pc

        return pa.concat_tables(
            self._add_features(
                examples.filter(pc.field("_region") == region.id),
                "_trained",
                self._columns,
                self._enter_region(region),
            )
            for region in self.regions
        )

    def _enter_region(self, region: messages.HistoryRegion) -> Visibility:
        """Lets the following training sets see the history as the lookups of this region did."""
        visibility = replace(self._visibility, region=region.id)
        delays = self._open("delays", [region]) if visibility.needs_delays or self._read.has_events else []
        self._history = replace(self._history, delays=delays)
        return visibility

    def _open(self, path: str, regions: list[messages.HistoryRegion] | None = None) -> list[HistoryTable]:
        return self._check.access.open_tables(regions or self.regions, path)

    def _compare(self, region: messages.HistoryRegion, gaps: list[Gap]) -> list[pyarrow.Table]:
        """Returns the differences of each column among the lookups of one region."""
        visibility = self._enter_region(region)
        is_own = self._logged["_region"].to_numpy() == region.id
        rows = keep_rows(self._logged, is_own & self._is_recent)
        rows = self._add_features(rows, "_trained", self._columns, visibility)
        if self._kept is not None:
            self._kept += [rows, self._logged.filter(is_own & ~self._is_recent)]
        differ = [_find_differences(rows, number) for number in range(len(self._columns))]
        indexes = np.flatnonzero(np.any(differ, axis=0))
        if not len(indexes):
            return [new_differences_schema().empty_table()] * len(self._columns)
        indexes = indexes[np.argsort(rows["_t"].to_numpy()[indexes], kind="stable")]
        added = {f"_differs{number}": flags[indexes] for number, flags in enumerate(differ)}
        rows = _add_columns(rows.take(indexes), added | {"_id": np.arange(len(indexes))})

        # The history records one arrival time for a whole period of another region's writes, such as those in
        # a snapshot, so a lookup may have had one of them earlier. These are the values without any delay.
        # They include the defaults, which tell a null from a missing value. Windows move as time passes, so
        # they are computed for the time of the lookup.
        undelayed = replace(visibility, has_delays=False)
        time = "_t" if self._read.has_events else "_settled"
        rows = self._add_features(rows, "_undelayed", self._columns, undelayed, time)

        without_defaults = [copy_column(column, default_json=None) for column in self._columns]
        served = replace(visibility, known="served")
        rows = self._add_features(rows, "_stored", without_defaults, served)
        accepted = replace(served, has_delays=False)
        if self._read.has_events:
            rows = self._add_step_values(rows, accepted)
        else:
            rows = self._add_settled_values(rows, without_defaults, accepted)
        read = replace(self._read, visibility=visibility)
        finder = CauseFinder(read, self._history, gaps, self._period, self._check.revision)
        return finder.explain(rows, region.name)

    def _add_features(
        self,
        rows: pyarrow.Table,
        prefix: str,
        columns: list[messages.TrainingColumn],
        visibility: Visibility,
        time: str = "_t",
    ) -> pyarrow.Table:
        """Adds the Nth column of a training set for these rows as `{prefix}N`."""
        import pyarrow as pa

        values = [pa.array([], to_stored_type(column)) for column in columns]
        if len(rows):
            examples = Examples(rows, messages.DescribeTrainingSetResponse(views=[self._view]), f"{time}:us")
            # Whatever the time, only the build that has answered a lookup says what it can have returned.
            engine = LocalEngine(
                examples, epoch_times=rows["_t"].to_numpy() if self._read.has_events else None
            )
            read = replace(self._read, columns=dict(enumerate(columns)), visibility=visibility)
            engine.compute(Round(engine, [(read, self._history)]))
            results = engine.result.columns
            values = [
                results[f"_value{number}"].cast(to_stored_type(column))
                for number, column in enumerate(columns)
            ]
        return _add_columns(rows, {f"{prefix}{number}": array for number, array in enumerate(values)})

    def _add_settled_values(
        self, rows: pyarrow.Table, columns: list[messages.TrainingColumn], accepted: Visibility
    ) -> pyarrow.Table:
        """Adds the values that each lookup had to reflect, and for `combine` also those of each region."""
        rows = self._add_features(rows, "_settled", columns, accepted, "_settled")
        if any(column.steps[0].operation != Primitive.LATEST for column in columns):
            for region in accepted.regions:
                own = replace(accepted, regions=[region])
                rows = self._add_features(rows, f"_settled_in{region}_", columns, own, "_settled")
                rows = self._add_features(rows, f"_latest_in{region}_", columns, own)
        return rows

    def _add_step_values(self, rows: pyarrow.Table, accepted: Visibility) -> pyarrow.Table:
        """Adds the result of each step that reads events, and the other results that its function needs."""
        fields = list_fields(self._view, self._columns)
        by_time: dict[str, dict[str, messages.TrainingColumn]] = {"_t": {}, "_settled": {}}
        for number, column in enumerate(self._columns):
            for index, step in list_event_steps(column):
                function = WINDOW_FUNCTIONS[step.operation]
                kind = fields[step.events.field]
                for name, related in {"value": step, **function.list_related(step.events)}.items():
                    by_time["_t"][f"_{name}{number}_{index}"] = _to_column(related, kind)
                if function.needs_settled:
                    # This window lacks the events that will leave the real one before the lookup.
                    shorter = deepcopy(step)
                    shorter.events.window_us -= find_leaving_micros(step.events)
                    by_time["_settled"][f"_settled{number}_{index}"] = _to_column(shorter, kind)
        for time, columns in by_time.items():
            if columns:
                added = self._add_features(rows, "_step", list(columns.values()), accepted, time)
                rows = added.rename_columns([*rows.column_names, *columns])
        return rows

    def _summarize(self, number: int, differences: list[pyarrow.Table]) -> FeatureSkew:
        column = self._columns[number]
        causes: dict[str, int] = {}
        for table in differences[number :: len(self._columns)]:
            for item in table["cause"].value_counts().to_pylist():
                causes[item["values"]] = causes.get(item["values"], 0) + item["counts"]
        logged = self._logged
        was_read = logged[f"_status{number}"].to_numpy() > 0
        # The labels of a histogram are served values.
        is_shown = was_read & ~to_flags(logged["_is_erased"]) & ~to_flags(logged[f"_is_blanked{number}"])
        shown = keep_rows(logged.select([f"_served{number}", "_t"]), is_shown)
        kind = FeatureType.parse(column.type)
        histogram = new_histogram(kind, shown[0], shown["_t"].to_numpy(), self._is_recent[is_shown])
        return FeatureSkew(column.name, int(np.count_nonzero(was_read & self._is_recent)), causes, histogram)


def _add_columns(rows: pyarrow.Table, added: dict[str, Any]) -> pyarrow.Table:
    import pyarrow as pa

    return pa.table(dict(zip(rows.column_names, rows.columns)) | added)


def _find_differences(rows: pyarrow.Table, number: int) -> Flags:
    # The status is 0 in lookups from before the service had the column.
    was_read = rows[f"_status{number}"].to_numpy() > 0
    return was_read & find_distinct(rows[f"_served{number}"], rows[f"_trained{number}"])


def _to_column(step: messages.PlanStep, field_type: str) -> messages.TrainingColumn:
    """Returns a column that has one step."""
    kind = WINDOW_FUNCTIONS[step.operation].result_type.format(field_type)
    return messages.TrainingColumn(type=kind, stored_type=kind, steps=[step])
