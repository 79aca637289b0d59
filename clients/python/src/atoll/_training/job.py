"""Builds a training set: waits for the history, computes the features, and checks what the examples lack.

A training set that is known to differ from what was served fails. One that only lacks what lookups lacked
too, such as the start of a young window, causes a warning.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import partial
from zoneinfo import ZoneInfo

from .. import _kernel
from .. import _messages as messages
from .._data.features import NEVER, format_micros
from .._data.frames import require_package
from .._display import format_count
from .._history.access import HistoryAccess
from .._history.tables import CLOCK_MARGIN_MICROS, Gap, read_gaps, read_recorded_gaps, select_regions
from .._plan.coverage import Coverage, Reason, Shortfall
from .._plan.expressions import list_dependencies, select_computed
from .._plan.primitives import check_plan, list_key_features, list_rounds, list_used_columns
from .._scans.stream_history import find_stream_gaps, list_stream_files, plan_scan
from .._scans.stream_timeline import INHERITED_LOAD, list_build_periods
from .._scans.view_history import ViewHistory
from .._scans.view_read import Known, ViewRead, Visibility
from ..errors import IncompleteHistory, InvalidArgument, NotFound, warn
from .examples import Examples, is_spark_frame
from .kernel_plan import name_added_rows, name_reasons
from .local_engine import LocalEngine
from .manifest import Manifest
from .outages import find_outages, warn_of_outages
from .rounds import Round, RoundView
from .skipped_events import warn_of_canceling_divisors, warn_of_long_texts, warn_of_unmatched_filters
from .spark_engine import SparkEngine
from .survey import list_holes
from .training_set import TrainingSet

# Waits until these regions have archived all writes to the needed tables before a time, or before now.
Flush = Callable[[list[messages.HistoryRegion], int | None], None]

Engine = LocalEngine | SparkEngine


def note_stream_files(
    history: ViewHistory, view: messages.TrainingView, regions: list[messages.HistoryRegion]
) -> ViewHistory:
    """Tells a stream's view about the files in the tables of these regions."""
    if not view.HasField("events"):
        return history
    origins = {region.id for region in regions if region.is_writing and not region.is_removed}
    return replace(history, stream_files=list_stream_files(history.tables, view, origins))


def find_gaps(
    read: ViewRead, history: ViewHistory, regions: list[messages.HistoryRegion], period: tuple[int, int]
) -> list[Gap]:
    """Returns the gaps of a view, or at least those that concern the examples of a period."""
    if read.has_events:
        recorded = read_recorded_gaps(history.gaps, read.view, regions, history.tables)
        return find_stream_gaps(read, history.stream_files, recorded, *period)
    find_last_arrival = partial(history.find_last_arrival, read)
    return read_gaps(history.gaps, read.view, regions, find_last_arrival, history.tables)


def note_gaps(read: ViewRead, gaps: list[Gap]) -> ViewRead:
    """Tells a view how much of its history has been folded, and when changes were lost."""
    baseline_ends = {gap.baseline_end for gap in gaps}
    folded_through = max((gap.folded_through for gap in gaps), default=0)
    return replace(read, folded_through=folded_through, baseline_ends=tuple(sorted(baseline_ends - {0})))


def list_changed_settings(
    count_examples: Callable[[list[tuple[int, int]]], list[int]],
    plan: messages.DescribeTrainingSetResponse,
    known: Known,
) -> list[str]:
    """Describes the settings that were different at the time of some examples."""
    settings = {f"the ttl of view {view.name}": view.other_ttls for view in plan.views}
    for column in [*list_used_columns(plan).values(), *plan.computed]:
        settings[f"the default of {column.name}"] = column.other_defaults
    changes = [(setting, period) for setting, periods in settings.items() for period in periods]
    changes += [
        (f"the definition of {column.name}", messages.TrainingPeriod(since_us=since, until_us=until))
        for column in plan.columns
        for build, (since, until) in list_build_periods(plan.views[column.view].stream)
        if known == "served" and column.feature in build.corrected_features
    ]
    if not changes:
        return []
    counts = count_examples([(period.since_us, period.until_us - 1) for _, period in changes])
    examples: Counter[str] = Counter()
    for (setting, _), count in zip(changes, counts):
        examples[setting] += count
    return [f"{setting} ({format_count(count, 'example')})" for setting, count in examples.items() if count]


@dataclass(frozen=True)
class TrainingJob:
    """One call of `Client.training_set`, which describes most of these attributes.

    Attributes:
        pinned: The manifest, if this rebuilds an earlier training set.
        present: The plan with today's definitions, if `plan` has those of a manifest.
        wait_for_arrivals: Waits until the gateway's region has the writes of these regions before a time.
        check_coverage: Takes the place of the warning about examples that lack features.
    """

    project: str
    service: str | None
    plan: messages.DescribeTrainingSetResponse
    status: messages.HistoryStatusResponse
    pinned: Manifest | None
    definitions: list[messages.DefinitionFile]
    flush: Flush
    wait_for_arrivals: Callable[[set[str], int], None]
    time: str
    known: Known
    allow_gaps: bool
    access: HistoryAccess
    zone: ZoneInfo | None
    check_coverage: Callable[[Coverage], None] | None = None
    present: messages.DescribeTrainingSetResponse | None = None

    def run(self, examples: object, *, progress: bool, memory_limit: str | None) -> TrainingSet:
        if self.known not in ("available", "served", "event"):
            raise InvalidArgument(
                f'known is {self.known!r}; use "available", "served" or "event"', argument="known"
            )
        check_plan(self.plan)
        for view in self.plan.views:
            if self.known == "served" and view.HasField("events") and not view.stream.builds:
                message = f'view {view.name} was never applied, so nothing was served; use known="available"'
                raise InvalidArgument(message, argument="known")
        require_package("pyarrow", extra="history")
        if is_spark_frame(examples):
            return self._build(SparkEngine(examples, self.plan, self.time, self.zone))
        local = Examples(examples, self.plan, self.time, self.zone)
        return self._build(LocalEngine(local, memory_limit=memory_limit, progress=progress))

    def _build(self, engine: Engine) -> TrainingSet:
        _, latest = engine.period
        if latest > self.status.now_us + CLOCK_MARGIN_MICROS:
            raise InvalidArgument(
                f"the last example is at {format_micros(latest)}, which is in the future (the server's time"
                f" is {format_micros(self.status.now_us)}); check the time zone and the unit of the"
                " examples' timestamps",
                argument="time",
            )
        own = self._find_region()
        visibility = Visibility(self.known, own.id, sorted(region.id for region in self.status.regions))
        shardings = self.status.shardings
        reads = [
            ViewRead(
                view,
                {},
                visibility,
                sharding=shardings.get(view.name),
                corrections=self._list_corrections(view),
            )
            for view in self.plan.views
        ]
        for position, column in enumerate(self.plan.columns):
            reads[column.view].columns[position] = column
        holders = [
            select_regions(self.status, view, self.access, allow_gaps=self.allow_gaps)
            for view in self.plan.views
        ]
        self._check_regions_archive(engine, _list_distinct(holders))
        histories = self._open_histories(own, holders, visibility, latest) if holders else []
        # A gap is published before its baseline, so it is read after the changes.
        gap_tables = self.access.open_tables(_list_distinct(holders), "gaps")
        histories = [
            note_stream_files(replace(history, gaps=gap_tables), view, regions)
            for history, view, regions in zip(histories, self.plan.views, holders)
        ]
        gaps = [find_gaps(*of_view, engine.period) for of_view in zip(reads, histories, holders)]
        self._check_gaps(engine, gaps)
        if self.pinned is None:
            self._check_settings(engine)
        reads = [note_gaps(read, of_view) for read, of_view in zip(reads, gaps)]

        views = self._compute_views(engine, reads, histories)
        manifest = self._write_manifest(
            engine, reads, histories, _count_added_rows(engine, views, self.pinned)
        )
        coverage = _measure_coverage(engine, list(views.values()))
        self._check_coverage(coverage)
        for view in views.values():
            if view.read.has_events:
                self._warn_of_events(engine, view)
        if self.plan.computed:
            engine.evaluate(self.plan)
        examples = engine.examples if isinstance(engine, LocalEngine) else engine
        return TrainingSet(examples, engine.result, manifest, coverage)

    def _compute_views(
        self, engine: Engine, reads: list[ViewRead], histories: list[ViewHistory]
    ) -> dict[int, RoundView]:
        """Computes the stored features in rounds, so that each example uses the keys of its own time."""
        used = list_used_columns(self.plan)
        pinned = self.pinned if self.known != "served" else None
        finished = {}
        for numbers in list_rounds(self.plan):
            needed = {}
            for number in numbers:
                columns = {position: column for position, column in used.items() if column.view == number}
                if columns:
                    needed[number] = (replace(reads[number], columns=columns), histories[number])
            if needed:
                _compute_keys(engine, self.plan, [self.plan.views[number] for number in needed])
                views = Round(engine, list(needed.values()), pinned)
                engine.compute(views)
                finished |= zip(needed, views.views)
        return finished

    def _find_region(self) -> messages.HistoryRegion:
        """Returns the region whose lookups the training set repeats."""
        name = self.pinned.region if self.pinned else self.status.region
        return next(region for region in self.status.regions if region.name == name)

    def _open_histories(
        self,
        own: messages.HistoryRegion,
        holders: list[list[messages.HistoryRegion]],
        visibility: Visibility,
        latest: int,
    ) -> list[ViewHistory]:
        regions = _list_distinct(holders)
        if visibility.needs_delays:
            self.wait_for_arrivals({region.name for region in regions}, latest)
        # Old examples also need what is new: arrivals, erasures and gaps. A region that holds the views knows
        # of these, so the others may be away. By its event time, any new write can belong to an old example.
        if self.known != "event" and all(own in of_view for of_view in holders):
            self.flush([own], None)
        else:
            self.flush([*regions, own] if own.url else regions, None)
        self.flush(regions, latest)
        has_streams = any(view.HasField("events") for view in self.plan.views)
        needs_delays = visibility.needs_follower_delays if has_streams else visibility.needs_delays

        def open_all() -> list[ViewHistory]:
            delays = self.access.open_tables([own] if own.url and needs_delays else [], "delays")
            # The views of one stream share its downloads.
            places = {view.path: of_view for view, of_view in zip(self.plan.views, holders)}
            tables = {path: self.access.open_tables(of_view, path) for path, of_view in places.items()}
            return [ViewHistory(tables[view.path], delays) for view in self.plan.views]

        try:
            return open_all()
        except NotFound:
            # A new view gets its table with the next batch.
            self.flush(regions, None)
            return open_all()

    def _refuse_unless_allowed(self, problem: str, remedy: str) -> None:
        if not self.allow_gaps:
            raise IncompleteHistory(f"{problem}; {remedy}, or pass allow_gaps=True")
        warn(problem)

    def _check_regions_archive(self, engine: Engine, regions: list[messages.HistoryRegion]) -> None:
        for region in regions:
            is_new = not region.complete_through_us and not region.problem
            if region.is_writing or region.is_removed or region.is_fully_archived or is_new:
                continue
            start = 0 if self.known == "event" else region.complete_through_us
            if count := engine.count_examples([(start, NEVER)])[0]:
                self._refuse_unless_allowed(
                    f"region {region.name} no longer archives its writes, so the history may lack those"
                    f" since {format_micros(region.complete_through_us)}, and"
                    f" {format_count(count, 'example')} may get old values",
                    "drop the affected examples, return the region to service",
                )

    def _check_settings(self, engine: Engine) -> None:
        changed = list_changed_settings(engine.count_examples, self.plan, self.known)
        if not changed:
            return
        problem = (
            f"these settings have changed since the time of some examples: {', '.join(changed)}. The"
            " training set uses today's settings, so it may differ from what was served"
        )
        if self.known == "served":
            self._refuse_unless_allowed(problem, "drop the affected examples, use client.logged_features")
        else:
            # The model will be served with today's TTLs and defaults, so it is trained with them too.
            warn(problem)

    def _check_coverage(self, coverage: Coverage) -> None:
        if not self.allow_gaps and (lost := coverage.find(Reason.CORRECTED_AFTER_RETENTION)):
            examples = format_count(lost.count, "example")
            raise IncompleteHistory(
                f"{lost.feature}: for {examples}, {lost.explain()}, or pass allow_gaps=True"
            )
        if self.check_coverage is not None:
            self.check_coverage(coverage)
        elif warning := coverage.to_warning():
            warn(warning)

    def _warn_of_events(self, engine: Engine, view: RoundView) -> None:
        read = view.read
        if read.view.events.has_plain_float_sums:
            warn_of_canceling_divisors(view)
        warn_of_unmatched_filters(view, view.history.select_changes([read], engine.period), engine.read)
        outages = find_outages(read, view.delays, engine.period[0])
        warn_of_outages(read.view.name, outages, engine.count_examples)
        # For a list that is applied, the plan and the build have said so.
        if self.definitions:
            warn_of_long_texts(view)

    def _check_gaps(self, engine: Engine, gaps_by_view: list[list[Gap]]) -> None:
        gaps = [(view, gap) for view, of_view in zip(self.plan.views, gaps_by_view) for gap in of_view]
        # The events of the missing changes can be older than the gap.
        periods = [(0 if self.known == "event" else gap.start, gap.end) for _, gap in gaps]
        for (view, gap), count in zip(gaps, engine.count_examples(periods)):
            if not count:
                continue
            message = (
                f"the history of view {view.name} lacks changes {gap}. {format_count(count, 'example')} may"
                " get old values"
            )
            if self.known == "event":
                message += ', since with known="event" a missing change can belong to any earlier example'
            self._refuse_unless_allowed(message, "drop the affected examples")

    def _list_corrections(self, view: messages.TrainingView) -> dict[str, messages.FieldExpression]:
        return {
            name: expression
            for present in (self.present or self.plan).views
            if present.name == view.name
            for name, expression in present.events.expressions.items()
            if expression != view.events.expressions.get(name)
        }

    def _write_manifest(
        self, engine: Engine, reads: list[ViewRead], histories: list[ViewHistory], added_rows: dict[int, int]
    ) -> Manifest:
        """Returns the manifest of this training set. A rebuild keeps its manifest unless the past differs."""
        tables = [sorted(str(table.delta.metadata().id) for table in history.tables) for history in histories]
        manifest = Manifest(
            project=self.project,
            service=self.service,
            region=self._find_region().name,
            known=self.known,
            time=self.time,
            built_at=self.status.now_us,
            period=engine.period,
            plan=self.plan,
            tables=tables,
            backfilled_rows=[],
            definitions=self.definitions,
            cluster=self.status.cluster_id,
            client_version=_kernel.VERSION,
        )
        for read, history in zip(reads, histories):
            manifest.backfilled_rows.append(_count_backfilled_rows(engine, read, history, manifest))
        if self.pinned is None:
            return manifest
        changes = {}
        for number, (read, history) in enumerate(zip(reads, histories)):
            pinned_view = self.pinned.plan.views[number]
            was_converted = read.has_events and not pinned_view.HasField("stream")
            was_copied = was_converted or read.view.restore.at_us > self.pinned.built_at
            if not was_copied and not set(self.pinned.tables[number]) <= set(tables[number]):
                changes[read.view.name] = "its history tables were recreated"
            elif was_converted and pinned_view.events.known_after_us != _find_inherited_delay(read.view):
                changes[read.view.name] = "a load has set a different --known-after"
            elif count := added_rows.get(number):
                cause = "a load" if read.has_events else "a backfill"
                if self.known == "event":
                    has_pinned_loads = read.has_events and not was_converted
                    cause = "a late write" if has_pinned_loads else f"{cause} or a late write"
                backfills = read.view.backfills
                effect = "added or taken back" if backfills.void or backfills.periods else "added"
                changes[read.view.name] = (
                    f"{cause} has {effect} {format_count(count, 'row')} for the examples' keys"
                )
            elif (
                not pinned_view.HasField("backfills")
                and _count_backfilled_rows(engine, read, history, self.pinned)
                > self.pinned.backfilled_rows[number]
            ):
                changes[read.view.name] = "a backfill was still running when the manifest was written"
        for view, change in changes.items():
            self._refuse_unless_allowed(
                f"the history of view {view} has changed since the manifest was written: {change}. The"
                " values may differ from those that the model was trained on",
                "build a new training set without the manifest",
            )
        return manifest if changes else self.pinned


def _compute_keys(
    engine: Engine, plan: messages.DescribeTrainingSetResponse, views: list[messages.TrainingView]
) -> None:
    """Evaluates the computed features from which these views take their keys."""
    keys = set[str]().union(*map(list_key_features, views)) - engine.columns.values.keys()
    for number, column in enumerate(plan.computed):
        if column.name in keys:
            engine.evaluate(select_computed(plan, column), f"_computed_key{number}_")
            engine.columns.add_key(column.name, f"_computed_key{number}_0", list_dependencies(plan, column))


def _find_inherited_delay(view: messages.TrainingView) -> int:
    return next((load.known_after_us for load in view.stream.loads if load.id == INHERITED_LOAD), 0)


def _count_backfilled_rows(engine: Engine, read: ViewRead, history: ViewHistory, manifest: Manifest) -> int:
    """Counts the rows for the period of a manifest whose backfills had begun when it was written."""
    if read.has_events or read.visibility.known == "served":
        return 0
    rows = replace(history.select_changes([read], manifest.period), flag="_backfill")
    return engine.count(rows.where(("_backfill_time", "<=", manifest.built_at)))


def _count_added_rows(engine: Engine, views: dict[int, RoundView], pinned: Manifest | None) -> dict[int, int]:
    """Counts for each view the rows that were added after a manifest, although they belong to its past."""
    if pinned is None or pinned.known == "served":
        return {}
    names = {number: name_added_rows(view.read) for number, view in views.items()}
    counts = engine.count_values(list(names.values()))
    return {
        number: sum(rows * example_count for rows, example_count in counts[name].items())
        for number, name in names.items()
    }


def _measure_coverage(engine: Engine, views: list[RoundView]) -> Coverage:
    counts = engine.count_values([name_reasons(view.read) for view in views])
    shortfalls = []
    for view in views:
        read = view.read
        scan = plan_scan(read, view.history.stream_files, *engine.period) if read.has_events else None
        for index, column in enumerate(read.columns.values()):
            reasons: Counter[int] = Counter()
            for of_columns, count in counts[name_reasons(read)].items():
                reasons[of_columns[index]] += count
            del reasons[Reason.COMPLETE.value]
            holes = list_holes(read, scan, column) if scan and reasons else []
            shortfalls += [
                Shortfall(column.name, read.view, Reason(reason), count, holes)
                for reason, count in sorted(reasons.items())
            ]
    return Coverage(shortfalls, engine.example_count)


def _list_distinct(holders: list[list[messages.HistoryRegion]]) -> list[messages.HistoryRegion]:
    return list({region.name: region for regions in holders for region in regions}.values())
