"""Compares logged lookups with what a training set gives for the same keys and times."""

from __future__ import annotations

from collections.abc import Iterator
from copy import deepcopy
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any

from .. import _messages as messages
from .._data.features import FeatureType, format_micros
from .._data.frames import require_package
from .._history.tables import Gap, select_regions
from .._plan.aggregate_functions import WINDOW_FUNCTIONS
from .._plan.evidence import StepEvidence
from .._plan.primitives import Primitive, check_plan, list_fields
from .._plan.sql import DUCKDB, floor_to
from .._queries.aggregate_sql import is_selected
from .._queries.sources import Source, ViewHistory, new_changes_schema, to_stored_type
from .._queries.stream_history import plan_scan
from .._queries.stream_sql import select_unique_events
from .._queries.stream_timeline import list_erasure_rules
from .._queries.training_sql import ViewRead, Visibility
from .._training.duckdb_engine import DuckDbEngine, open_database, select_source
from .._training.examples import Examples
from .._training.job import Flush, find_gaps, note_gaps, note_sharding, note_stream_files, prepare_queries
from ..errors import NotFound
from .in_flight import can_explain_combination, can_explain_window
from .lookup_log import MARGIN_MICROS, LookupLog, copy_column, is_served_by, to_logged_form
from .skew_derived import DerivedCheck, has_derived_features
from .skew_report import FeatureSkew, SkewReport, new_histogram, select_measure
from .skew_rows import LoggedView, find_indexes

if TYPE_CHECKING:
    import pyarrow

    from .._history.access import HistoryAccess, HistoryTable

# A gateway that is cut off from the registry can serve the rows before a replacement for this long.
GRACE_MICROS = 86_400_000_000

# The writes in flight are collected for so many lookups at a time, because a hot key has thousands for each.
LOOKUPS_PER_BATCH = 256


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
        for package in ("duckdb", "pyarrow"):
            require_package(package, extra="history")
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
        self._read = ViewRead(self._view, dict(enumerate(self._columns)), self._visibility, DUCKDB)
        self._keys = [f'"{key.name}"' for key in self._view.keys]
        self._is_same_key = " AND ".join(f"c.{key} = d.{key}" for key in self._keys) or "TRUE"

    def run(self) -> tuple[list[FeatureSkew], list[pyarrow.Table]]:
        with open_database() as self._database:
            self._database.execute("SET TimeZone = 'UTC'")
            self._log.load(self._database, self._read, self.regions, is_joined=self._kept is not None)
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

        with open_database() as self._database:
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
        """Lets the following queries see the history as the lookups of this region did."""
        visibility = replace(self._visibility, region=region.id)
        delays = self._open("delays", [region]) if visibility.needs_delays or self._read.has_events else []
        self._history = replace(self._history, delays=delays)
        return visibility

    def _open(self, path: str, regions: list[messages.HistoryRegion] | None = None) -> list[HistoryTable]:
        return self._check.access.open_tables(regions or self.regions, path)

    def _compare(self, region: messages.HistoryRegion, gaps: list[Gap]) -> list[pyarrow.Table]:
        """Returns the differences of each column among the lookups of one region."""
        visibility = self._enter_region(region)
        rows = self._select(f"FROM logged WHERE _region = {region.id} AND _t >= {self._check.start}")
        rows = self._add_features(rows, "_trained", self._columns, visibility)
        self._database.register("compared", rows)
        if self._kept is not None:
            baseline = self._select(f"FROM logged WHERE _region = {region.id} AND _t < {self._check.start}")
            self._kept += [rows, baseline]
        any_differs = " OR ".join(map(_differs, range(len(self._columns))))
        rows = self._select(
            f"SELECT *, row_number() OVER (ORDER BY _t) AS _id FROM compared WHERE {any_differs}"
        )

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
        self._database.register("differing", rows)
        history = self._select_changes(self._history if len(rows) else ViewHistory([]))
        self._database.execute(f"""
            CREATE OR REPLACE TABLE key_changes AS
            FROM ({history}) AS c SEMI JOIN differing AS d ON {self._is_same_key}""")
        return [self._explain(number, region.name, gaps) for number in range(len(self._columns))]

    def _select_changes(self, history: ViewHistory) -> str:
        """Returns the query for the view's changes. For a stream, it also fills the table `erased_keys`."""
        read = self._read
        if not read.has_events:
            return select_source(self._database, "history", Source(history.tables, new_changes_schema(read)))
        period = (self._period[0] - MARGIN_MICROS, self._period[1])
        inputs = {
            name: select_source(self._database, name, source)
            for name, source in history.list_sources(read, *period).items()
        }
        if "erasures" in inputs:
            self._database.execute(f"CREATE OR REPLACE TABLE erased_keys AS {inputs.pop('erasures')}")
        events = select_unique_events(read, plan_scan(read, history.stream_files, *period).copied)
        # A loaded event is never in flight, because a build switches to all of them at once.
        return f"""
            WITH {", ".join(f"{name} AS ({query})" for name, query in inputs.items())}
            SELECT * REPLACE (if(_load IS NULL, _known_time, make_timestamptz(-1)) AS _known_time),
              FALSE AS _erased, FALSE AS _backfill
            FROM ({events})"""

    def _may_be_blanked(self, number: int) -> str:
        """The condition under which an erasure in a stream can have changed a column of the lookup `d`."""
        keys = {key.name for key in self._view.keys}
        conditions = [f"_is_blanked{number}"]
        for rule in list_erasure_rules(replace(self._read, columns={number: self._columns[number]})):
            matches = [f"_erased_entity = '{rule.entity}'"]
            matches += [f'c."{name}" = d."{name}"' for name in rule.key_fields if name in keys]
            if keys.issuperset(rule.key_fields):
                matches.append("epoch_us(c.event_time) >= _settled")
            conditions.append(f"EXISTS (FROM erased_keys AS c WHERE {' AND '.join(matches)})")
        return " OR ".join(conditions)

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

        result = None
        if len(rows):
            examples = Examples(rows, messages.DescribeTrainingSetResponse(views=[self._view]), f"{time}:us")
            engine = DuckDbEngine(self._database, examples)
            read = replace(self._read, columns=dict(enumerate(columns)), visibility=visibility)
            read = note_sharding(read, self._history, self._check.status, engine.period)
            result = engine.compute(prepare_queries(engine, read, self._history))
        for number, column in enumerate(columns):
            values = pa.nulls(0) if result is None else result[f"_value{number}"]
            rows = rows.append_column(f"{prefix}{number}", values.cast(to_stored_type(column)))
        return rows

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
            for index, step in _list_event_steps(column):
                function = WINDOW_FUNCTIONS[step.operation]
                kind = fields[step.events.field]
                for name, related in {"value": step, **function.list_related(step.events)}.items():
                    by_time["_t"][f"_{name}{number}_{index}"] = _to_column(related, kind)
                if function.needs_settled:
                    # This window lacks the events that will leave the real one before the lookup.
                    shorter = deepcopy(step)
                    shorter.events.window_us -= _leaving_micros(step.events)
                    by_time["_settled"][f"_settled{number}_{index}"] = _to_column(shorter, kind)
        for time, columns in by_time.items():
            if columns:
                added = self._add_features(rows, "_step", list(columns.values()), accepted, time)
                rows = added.rename_columns([*rows.column_names, *columns])
        return rows

    def _collect_in_flight(self, number: int, results: list[str]) -> Iterator[dict[str, Any]]:
        """Yields `results` for each lookup `d` that differs in a column. They can aggregate the writes `c`
        that were on their way during that lookup."""
        ids = self._select(f"SELECT _id FROM differing WHERE {_differs(number)} ORDER BY _id")[
            "_id"
        ].to_pylist()
        served = _to_plain(
            f"CASE WHEN _status{number} = 1 THEN _served{number} END", self._columns[number].type
        )
        # A lookup is logged with the time of its end, so its windows may have begun one hop earlier.
        periods = {("epoch_us(c._known_time)", "_settled", "_until")}
        for _, step in _list_event_steps(self._columns[number]):
            first, last = _window_starts(step.events)
            periods.add(("epoch_us(c.event_time)", first, f"{last} - 1"))
        is_in_flight = " OR ".join(f"{time} BETWEEN {first} AND {last}" for time, first, last in periods)
        is_near = " OR ".join(
            f"{time} BETWEEN (SELECT min({first}) FROM batch) AND (SELECT max({last}) FROM batch)"
            for time, first, last in periods
        )
        for start in range(0, len(ids), LOOKUPS_PER_BATCH):
            batch = ids[start : start + LOOKUPS_PER_BATCH]
            yield from self._select(f"""
                WITH batch AS (
                  FROM differing WHERE {_differs(number)} AND _id BETWEEN {batch[0]} AND {batch[-1]})
                SELECT _id, {served} AS served, {", ".join(results)}
                FROM (FROM key_changes AS c WHERE {is_near}) AS c
                RIGHT JOIN batch AS d ON {self._is_same_key} AND ({is_in_flight})
                GROUP BY ALL""").to_pylist()

    def _explain_windows(self, number: int) -> dict[int, str]:
        """Returns the cause of each lookup whose value the events in flight or rounding can explain."""
        column = self._columns[number]
        fields = list_fields(self._view, self._columns)
        results = []
        for index, step in _list_event_steps(column):
            events, kind = step.events, fields[step.events.field]
            first_start, start = _window_starts(events)
            function = WINDOW_FUNCTIONS[step.operation]
            value = _to_plain(self._read.column(events.field), kind)
            values = f"list({function.write_contribution(events, value, '_t - epoch_us(c.event_time)')})"
            is_read = (
                f"{is_selected(self._read, events)} AND epoch_us(c.event_time) >= {first_start}"
                " AND epoch_us(c._known_time) <= _until"
            )
            is_counted = f"(epoch_us(c.event_time) >= {start} AND epoch_us(c._known_time) <= _t)"
            is_recent = "epoch_us(c._known_time) >= _settled"
            result_type = function.result_type.format(kind)
            results += [
                f"{_to_plain(f'_value{number}_{index}', result_type)} AS value{index}",
                f"{values} FILTER ({is_read} AND {is_counted} AND {is_recent}) AS counted{index}",
                f"{values} FILTER ({is_read} AND NOT {is_counted}) AS uncounted{index}",
            ]
            results += [
                f"_{name}{number}_{index} AS {name}_{index}" for name in function.list_related(events)
            ]
            if function.needs_settled:
                settled = _to_plain(f"_settled{number}_{index}", result_type)
                is_in_window = f"_t - _settled <= {_leaving_micros(events)}"
                results.append(f"CASE WHEN {is_in_window} THEN {settled} END AS settled{index}")
        has_float_sum = any(step.operation == Primitive.FLOAT_SUM for step in column.steps)
        causes = {}
        for row in self._collect_in_flight(number, results):
            evidence = {index: _read_evidence(row, index, step) for index, step in _list_event_steps(column)}
            if not can_explain_window(row["served"], column.steps, evidence):
                continue
            if any(step.counted or step.uncounted for step in evidence.values()):
                causes[row["_id"]] = "in_flight"
            elif self._view.events.has_plain_float_sums and has_float_sum:
                causes[row["_id"]] = "rounding"
        return causes

    def _explain_combinations(self, number: int) -> dict[int, str]:
        """Returns the lookups whose value the regional values in flight can explain."""
        column = self._columns[number]
        regions = self._visibility.regions
        value = _to_plain(self._read.column(column.table_column), column.type)
        results = []
        for region in regions:
            known = (_to_plain(f"_{name}_in{region}_{number}", column.type) for name in ("settled", "latest"))
            is_own = f"NOT _backfill AND (_deleted OR _value_region = {region} AND {_is_set(column)})"
            results += [
                f"[{', '.join(known)}] AS known{region}",
                f"list({value}) FILTER ({is_own}) AS recent{region}",
            ]
        causes = {}
        for row in self._collect_in_flight(number, results):
            values = [row[f"known{region}"] + (row[f"recent{region}"] or []) for region in regions]
            if any(row[f"recent{region}"] for region in regions) and can_explain_combination(
                row["served"], column, values
            ):
                causes[row["_id"]] = "in_flight"
        return causes

    def _explain_latest_values(self, number: int) -> dict[int, str]:
        """Returns the lookups that got the value of a write in flight, or the one before those writes."""
        column = self._columns[number]
        served = f"(CASE WHEN _status{number} = 1 THEN _served{number} END)"
        # The log does not have the value of a write that had expired.
        is_served = f'c."{column.table_column}" IS NOT DISTINCT FROM {served} OR _status{number} % 16 = 4'
        explained = self._select(f"""
            SELECT _id FROM differing AS d WHERE {_differs(number)} AND (
              {served} IS NOT DISTINCT FROM _settled{number} AND {served} IS DISTINCT FROM _stored{number}
              OR EXISTS (
                FROM key_changes AS c WHERE {self._is_same_key} AND NOT _backfill
                  AND epoch_us(_known_time) BETWEEN _settled AND _until
                  AND (_deleted OR {_is_set(column)}) AND ({is_served})))""")
        return dict.fromkeys(explained["_id"].to_pylist(), "in_flight")

    def _explain(self, number: int, region: str, gaps: list[Gap]) -> pyarrow.Table:
        import pyarrow as pa

        column, status, stored = self._columns[number], f"_status{number}", f"_stored{number}"
        served = f"(CASE WHEN {status} = 1 THEN _served{number} END)"
        changes_of_key = f"FROM key_changes AS c WHERE {self._is_same_key}"
        is_combined = not self._read.has_events and column.steps[0].operation != Primitive.LATEST
        if self._read.has_events:
            causes = self._explain_windows(number)
        else:
            causes = (self._explain_combinations if is_combined else self._explain_latest_values)(number)
        explained = {
            "_id": pa.array(list(causes), pa.int64()),
            "_cause": pa.array(list(causes.values()), pa.string()),
        }
        self._database.register("explained", pa.table(explained))
        is_later_erasure = "_erased AND epoch_us(greatest(c._known_time, c.event_time)) >= _settled"
        is_in_gap = " OR ".join(f"_t BETWEEN {gap.start} AND {gap.end}" for gap in gaps) or "FALSE"
        is_undelayed = f"_served{number} IS NOT DISTINCT FROM _undelayed{number}"
        has_other_default = f"{status} IN (2, 3, 4) OR {status} > 1 AND _revision < {self._check.revision}"
        switches = (
            it
            for it in [*self._view.switches, *self._view.stream.builds]
            if it.at_us >= self._check.start - GRACE_MICROS and it.at_us
        )
        is_switching = " OR ".join(f"(_t >= {it.at_us}) <> (_revision >= {it.revision})" for it in switches)
        was_corrected = is_served_by(self._view, lambda build: column.feature in build.corrected_features)
        ttl = self._view.ttl_us if self._view.HasField("ttl_us") else "NULL"
        may_have_expired = f"{served} IS NULL OR {stored} IS NULL OR {is_combined}"
        key = " || ', ' || ".join(f"'{it.name}=' || \"{it.name}\"::VARCHAR" for it in self._view.keys)
        # The log keeps erased data until its files are rewritten, but the report must not show it.
        return self._select(f"""
            WITH marked AS (
              SELECT *, _is_erased OR EXISTS ({changes_of_key} AND {is_later_erasure}) AS _is_key_erased,
                {self._may_be_blanked(number)} AS _is_blanked
              FROM differing AS d WHERE {_differs(number)})
            SELECT '{column.name}' AS feature,
              if(_is_key_erased OR _is_blanked, NULL, {key or "''"}) AS key,
              make_timestamptz(_t) AS time, '{region}' AS region,
              if(_is_key_erased OR _is_blanked, NULL, _served{number}::VARCHAR) AS served,
              _trained{number}::VARCHAR AS trained,
              CASE
                WHEN {status} % 16 = 5 THEN 'unavailable'
                WHEN _is_key_erased THEN 'erased'
                WHEN {is_in_gap} THEN 'gap'
                WHEN {is_switching or "FALSE"} THEN 'in_flight'
                WHEN {served} IS NOT DISTINCT FROM {stored} AND EXISTS ({changes_of_key} AND _backfill)
                  THEN 'backfill'
                WHEN {was_corrected} THEN 'definitions'
                WHEN _is_blanked THEN 'erased'
                WHEN _cause IS NOT NULL THEN _cause
                WHEN {is_undelayed} THEN 'in_flight'
                WHEN {stored} IS NULL AND ({has_other_default}) THEN 'definitions'
                WHEN _ttl_us IS DISTINCT FROM {ttl} AND ({may_have_expired}) THEN 'definitions'
                WHEN {is_served_by(self._view, lambda build: build.may_lack_events)} THEN 'gap'
                ELSE 'unexplained'
              END AS cause, _entry
            FROM marked AS d LEFT JOIN explained USING (_id) ORDER BY _t""")

    def _summarize(self, number: int, differences: list[pyarrow.Table]) -> FeatureSkew:
        column = self._columns[number]
        causes: dict[str, int] = {}
        for table in differences[number :: len(self._columns)]:
            for item in table["cause"].value_counts().to_pylist():
                causes[item["values"]] = causes.get(item["values"], 0) + item["counts"]
        measure, quantity = select_measure(FeatureType.parse(column.type), f"_served{number}")
        rows = self._select(f"""
            SELECT {measure} AS value, _t >= {self._check.start} AS is_recent,
              NOT (_is_erased OR _is_blanked{number}) AS may_be_shown
            FROM logged WHERE _status{number} > 0""")
        # The labels of a histogram are served values.
        shown = rows.filter(rows["may_be_shown"])
        histogram = new_histogram(quantity, shown["value"], shown["is_recent"].to_numpy())
        return FeatureSkew(column.name, int(rows["is_recent"].to_numpy().sum()), causes, histogram)

    def _select(self, query: str) -> pyarrow.Table:
        return self._database.sql(query).to_arrow_table()


def _differs(number: int) -> str:
    # The status is 0 in lookups from before the service had the column.
    return f"(_status{number} > 0 AND _served{number} IS DISTINCT FROM _trained{number})"


def _is_set(column: messages.TrainingColumn) -> str:
    return f"""(c."{column.table_column}" IS NOT NULL OR list_contains(_nulls, '{column.table_column}'))"""


def _to_plain(value: str, kind: str) -> str:
    """Turns timestamps into numbers, which can be compared with the ends of a range."""
    if kind == "list<timestamp>":
        return f"[epoch_us(_item) FOR _item IN {value}]"
    return f"epoch_us({value})" if kind == "timestamp" else value


def _window_starts(events: messages.WindowEvents) -> tuple[str, str]:
    """Returns where a window began when a lookup started, at the earliest, and where when it ended."""
    earliest = floor_to(f"_t - {events.window_us + MARGIN_MICROS}", events.hop_us)
    return earliest, floor_to(f"_t - {events.window_us}", events.hop_us)


def _leaving_micros(events: messages.WindowEvents) -> int:
    """How far a window may move between `_settled` and the lookup, for its settled result to be known."""
    return min(events.window_us // 2, 60_000_000)


def _list_event_steps(column: messages.TrainingColumn) -> list[tuple[int, messages.PlanStep]]:
    return [(index, step) for index, step in enumerate(column.steps) if step.HasField("events")]


def _to_column(step: messages.PlanStep, field_type: str) -> messages.TrainingColumn:
    """Returns a column that has one step."""
    kind = WINDOW_FUNCTIONS[step.operation].result_type.format(field_type)
    return messages.TrainingColumn(type=kind, stored_type=kind, steps=[step])


def _read_evidence(row: dict[str, Any], index: int, step: messages.PlanStep) -> StepEvidence:
    related = WINDOW_FUNCTIONS[step.operation].list_related(step.events)
    return StepEvidence(
        row[f"value{index}"],
        row[f"counted{index}"] or [],
        row[f"uncounted{index}"] or [],
        row.get(f"settled{index}"),
        {name: row[f"{name}_{index}"] for name in related},
    )
