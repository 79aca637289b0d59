"""Builds a training set: waits for the history, runs the queries, and checks what the examples lack.

A training set that is known to differ from what was served fails. One that only lacks what lookups lacked
too, such as the start of a young window, causes a warning.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import partial
from typing import Any
from zoneinfo import ZoneInfo

from .. import _messages as messages
from .._data.features import NEVER, format_micros
from .._display import format_count
from .._history.access import HistoryAccess
from .._history.tables import (
    CLOCK_MARGIN_MICROS,
    Gap,
    read_gaps,
    read_recorded_gaps,
    read_statistics,
    select_regions,
)
from .._plan import expression_sql
from .._plan.coverage import Coverage, Reason, Shortfall
from .._plan.primitives import Primitive, check_plan, list_rounds, list_used_columns
from .._queries import aggregate_sql, stored_sql
from .._queries.sources import Source, ViewHistory, find_oldest_needed_time
from .._queries.stream_history import find_stream_gaps, list_stream_files, plan_scan
from .._queries.stream_sql import add_archived_events
from .._queries.stream_timeline import INHERITED_LOAD, list_build_periods, list_erasure_rules
from .._queries.training_sql import Known, Query, ViewRead, Visibility
from ..errors import IncompleteHistory, InvalidArgument, NotFound, warn
from .duckdb_engine import DuckDbEngine, open_database
from .examples import Examples
from .manifest import Manifest
from .outages import find_outages, warn_of_outages
from .skipped_events import warn_of_long_texts, warn_of_unmatched_filters
from .spark_engine import SparkEngine, is_spark_frame
from .training_set import TrainingSet

# The time to plan a query grows faster than the number of its columns.
COLUMNS_PER_QUERY = 128

# Waits until these regions have archived all writes to the needed tables before a time, or before now.
Flush = Callable[[list[messages.HistoryRegion], int | None], None]

Engine = DuckDbEngine | SparkEngine


def note_stream_files(
    history: ViewHistory, view: messages.TrainingView, regions: list[messages.HistoryRegion]
) -> ViewHistory:
    """Tells the queries of a stream's view about the files in the tables of these regions."""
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
    """Tells the queries of a view how much of its history has been folded, and when changes were lost."""
    baseline_ends = {gap.baseline_end for gap in gaps}
    folded_through = max((gap.folded_through for gap in gaps), default=0)
    return replace(read, folded_through=folded_through, baseline_ends=tuple(sorted(baseline_ends - {0})))


def note_sharding(
    read: ViewRead, history: ViewHistory, status: messages.HistoryStatusResponse, period: tuple[int, int]
) -> ViewRead:
    """Lets the queries tell the shards of keys apart. That takes time, so it is done only if one was late."""
    if not (read.has_events and read.visibility.needs_delays):
        return read
    was_shard_late = history.read_delays(read, *period)["stream_id"].null_count > 0
    return replace(read, sharding=status.shardings.get(read.view.name)) if was_shard_late else read


def prepare_queries(
    engine: Engine, read: ViewRead, history: ViewHistory
) -> list[tuple[Query, dict[str, Source]]]:
    """Surveys the history of a view, and returns the queries for its columns, each with its inputs."""
    columns = list(read.columns.items())
    queries = []
    for start in range(0, len(columns), COLUMNS_PER_QUERY):
        part = replace(read, columns=dict(columns[start : start + COLUMNS_PER_QUERY]))
        queries += (_prepare_events if read.has_events else _prepare_rows)(engine, part, history)
    return [(query, history.list_sources(query.read, *engine.period)) for query in queries]


def _prepare_rows(engine: Engine, read: ViewRead, history: ViewHistory) -> list[Query]:
    sources = history.list_sources(read, *engine.period)
    changes = sources["changes"]
    surveyed = {"changes": changes, "replacements": sources["replacements"]}
    row = engine.select_row(stored_sql.write_survey(read), read, surveyed)
    first_known = min(read_statistics(changes.tables, "min._known_time"), default=NEVER)
    has_older_changes = first_known < find_oldest_needed_time(read, engine.period[0])
    return stored_sql.write_queries(
        read, stored_sql.read_survey(read, row, has_older_changes=has_older_changes)
    )


def _prepare_events(engine: Engine, read: ViewRead, history: ViewHistory) -> list[Query]:
    changes = history.list_sources(read, *engine.period)["changes"]
    surveyed = aggregate_sql.list_surveyed_columns(read)
    row = engine.select_row(aggregate_sql.write_survey(read), read, {"changes": changes.select(surveyed)})
    survey = aggregate_sql.read_survey(read, row, engine.period[0])
    first_event = min(read_statistics(changes.tables, "min.event_time"), default=NEVER)
    if survey.new_fields and first_event < survey.first_read:
        files = plan_scan(read, history.stream_files, 0, engine.period[1]).event_files
        tables = [table.with_files(files) for table in history.tables]
        older = replace(changes, tables=tables, period=f"event_time < '{format_micros(survey.first_read)}'")
        survey = replace(survey, new_fields=_confirm_new_fields(engine, read, older, survey.new_fields))
    if read.view.events.has_plain_float_sums:
        _warn_of_canceling_divisors(read, survey.signed_fields)
    return [aggregate_sql.write_query(read, survey, plan_scan(read, history.stream_files, *engine.period))]


def _confirm_new_fields(
    engine: Engine, read: ViewRead, older: Source, fields: dict[str, int]
) -> dict[str, int]:
    """Leaves out the fields that `older` events have. Those are rare, or have only paused, as at night."""
    counts = ", ".join(f"count({read.column(name)}) AS values{number}" for number, name in enumerate(fields))
    sql = f"SELECT {counts} FROM {read.table('changes')} AS c"
    row = engine.select_row(sql, read, {"changes": older.select(["event_time", *fields])})
    return {name: fields[name] for number, name in enumerate(fields) if not row[f"values{number}"]}


def _list_changed_settings(
    engine: Engine, plan: messages.DescribeTrainingSetResponse, known: Known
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
    counts = engine.count_examples([(period.since_us, period.until_us - 1) for _, period in changes])
    examples: Counter[str] = Counter()
    for (setting, _), count in zip(changes, counts):
        examples[setting] += count
    return [f"{setting} ({format_count(count, 'example')})" for setting, count in examples.items() if count]


def _warn_of_canceling_divisors(read: ViewRead, signed_fields: set[str]) -> None:
    for column in read.columns.values():
        if column.steps[-1].operation != Primitive.DIVIDE:
            continue
        divisor = column.steps[column.steps[-1].operands[1]]
        parts = [divisor, *(column.steps[index] for index in divisor.operands)]
        if any(
            step.operation == Primitive.FLOAT_SUM and step.events.field in signed_fields for step in parts
        ):
            warn(
                f"{column.name} divides by a sum whose positive and negative values can cancel out, and"
                f" view {read.view.name} stores plain sums of floats, which have rounding errors. Where a"
                " training set divides by 0, a lookup may return a huge number. Define the next version of"
                " the view"
            )


@dataclass(frozen=True)
class TrainingJob:
    """One call of `Client.training_set`, which describes most of these attributes.

    Attributes:
        pinned: The manifest, if this rebuilds an earlier training set.
        wait_for_arrivals: Waits until the gateway's region has the writes of these regions before a time.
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
        if is_spark_frame(examples):
            return self._build(SparkEngine(examples, self.plan, self.time, self.zone))
        with open_database(memory_limit) as database:
            return self._build(
                DuckDbEngine(database, Examples(examples, self.plan, self.time, self.zone), progress=progress)
            )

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
        reads = [ViewRead(view, {}, visibility, engine.dialect) for view in self.plan.views]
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
        reads = [note_sharding(*of_view, self.status, engine.period) for of_view in zip(reads, histories)]

        result, queries = _read_views(engine, self.plan, reads, histories)
        # This needs the keys that features supply.
        manifest = self._write_manifest(engine, reads, histories)
        coverage = _measure_coverage(engine, result, queries)
        self._check_coverage(coverage)
        self._warn_of_skipped_events(engine, reads, histories)
        texts = [query.sql for query in queries]
        if self.plan.computed:
            expressions = expression_sql.write_query(self.plan, engine.dialect, engine.columns.reasons)
            result = engine.evaluate(self.plan, expressions)
            texts.append(expressions.sql)
        sql = ";\n\n".join(texts)
        examples = engine.examples if isinstance(engine, DuckDbEngine) else engine
        return TrainingSet(examples, result, manifest, coverage, sql)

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
        changed = _list_changed_settings(engine, self.plan, self.known)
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
        if warning := coverage.to_warning():
            warn(warning)

    def _warn_of_skipped_events(
        self, engine: Engine, reads: list[ViewRead], histories: list[ViewHistory]
    ) -> None:
        for read, history in zip(reads, histories):
            if not read.has_events:
                continue
            sources = history.list_sources(read, *engine.period)
            select_row = partial(_select_from_events, engine, read, sources["changes"])
            pending = [rule for rule in list_erasure_rules(read) if sources["erasures"].list_files()]
            erased_fields = {field for rule in pending for field in rule.blanked_fields}
            warn_of_unmatched_filters(read, select_row, erased_fields)
            outages = find_outages(read, history, engine.period)
            warn_of_outages(read.view.name, outages, engine.count_examples)
            # For a list that is applied, the plan and the build have said so.
            if self.definitions:
                warn_of_long_texts(read, select_row)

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

    def _write_manifest(
        self, engine: Engine, reads: list[ViewRead], histories: list[ViewHistory]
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
            elif count := _count_added_rows(engine, read, history, self.pinned.built_at):
                cause = "a load" if read.has_events else "a backfill"
                if self.known == "event":
                    has_pinned_loads = read.has_events and not was_converted
                    cause = "a late write" if has_pinned_loads else f"{cause} or a late write"
                changes[read.view.name] = (
                    f"{cause} has added {format_count(count, 'row')} for the examples' keys"
                )
            elif (
                _count_backfilled_rows(engine, read, history, self.pinned)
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


def _find_inherited_delay(view: messages.TrainingView) -> int:
    return next((load.known_after_us for load in view.stream.loads if load.id == INHERITED_LOAD), 0)


def _read_views(
    engine: Engine,
    plan: messages.DescribeTrainingSetResponse,
    reads: list[ViewRead],
    histories: list[ViewHistory],
) -> tuple[Any, list[Query]]:
    """Computes the stored features in rounds, so that each example uses the keys of its own time."""
    used = list_used_columns(plan)
    result = None
    finished = []
    for numbers in list_rounds(plan) or [[]]:
        queries = []
        for number in numbers:
            columns = {position: column for position, column in used.items() if column.view == number}
            queries += prepare_queries(engine, replace(reads[number], columns=columns), histories[number])
        result = engine.compute(queries)
        finished += [query for query, _ in queries]
    return result, finished


def _select_from_events(
    engine: Engine, read: ViewRead, events: Source, sql: str, fields: list[str]
) -> dict[str, Any]:
    columns = dict.fromkeys([*aggregate_sql.list_surveyed_columns(replace(read, columns={})), *fields])
    return engine.select_row(sql, read, {"changes": events.select(columns)})


def _count_backfilled_rows(engine: Engine, read: ViewRead, history: ViewHistory, manifest: Manifest) -> int:
    """Counts the rows for the period of a manifest whose backfills had begun when it was written."""
    if read.has_events or read.visibility.known == "served":
        return 0
    rows = history.list_sources(read, *manifest.period)["changes"]
    rows = replace(rows, flag="_backfill").select(
        ["_backfill", "_backfill_time", "event_time", "_known_time"]
    )
    had_begun = f"{read.dialect.micros}(_backfill_time) <= {manifest.built_at}"
    sql = f"SELECT count(*) AS backfilled FROM {read.table('changes')} WHERE {had_begun}"
    return engine.select_row(sql, read, {"changes": rows})["backfilled"]


def _count_added_rows(engine: Engine, read: ViewRead, history: ViewHistory, since: int) -> int:
    """Counts the rows that were added after a time, although they belong to the examples' past."""
    if read.visibility.known == "served":
        return 0
    if read.has_events:
        return _count_added_events(engine, read, history, since)
    added_at = f"coalesce({read.dialect.micros}(c._backfill_time), {read.known_time})"
    is_seen = f"{read.visible_time()} <= _latest OR c._replaces AND {read.event_time} < _latest"
    is_past = f"{read.event_time} < {since}" if read.visibility.known == "event" else "c._backfill"
    sql = read.begin_query().finish(
        "SELECT count(*) AS added",
        read.from_changes_of_examples(),
        f"WHERE {added_at} > {since} AND {is_past} AND ({is_seen})",
    )
    without_values = replace(read, columns={})
    return engine.select_row(sql, read, history.list_sources(without_values, *engine.period))["added"]


def _count_added_events(engine: Engine, read: ViewRead, history: ViewHistory, since: int) -> int:
    """A manifest pins all loads except an inherited one, which may have run after it was written."""
    is_unpinned = f"_load = {INHERITED_LOAD}"
    if read.visibility.known == "event":
        is_unpinned += " OR _load IS NULL"
    elif all(load.id != INHERITED_LOAD for load in read.view.stream.loads):
        return 0
    steps = read.begin_query()
    add_archived_events(steps, read, plan_scan(read, history.stream_files, *engine.period))
    sql = steps.finish(
        f"SELECT count(*) AS added FROM archived_events AS c WHERE ({is_unpinned}) AND _visible <= _latest",
        f"AND {read.known_time} > {since} AND {read.event_time} < {since}",
    )
    return engine.select_row(sql, read, history.list_sources(read, *engine.period))["added"]


def _measure_coverage(engine: Engine, result: Any, queries: list[Query]) -> Coverage:
    names = sorted({name for query in queries for name in query.reason_columns.values()})
    counts = engine.count_values(result, names) if names else {}
    shortfalls = [
        Shortfall(
            query.read.columns[position].name,
            query.read.view,
            reason,
            counts[name][reason.value],
            query.holes[position],
        )
        for query in queries
        for position, name in query.reason_columns.items()
        for reason in Reason
        if reason != Reason.COMPLETE and reason.value in counts[name]
    ]
    return Coverage(shortfalls, engine.example_count)


def _list_distinct(holders: list[list[messages.HistoryRegion]]) -> list[messages.HistoryRegion]:
    return list({region.name: region for regions in holders for region in regions}.values())
