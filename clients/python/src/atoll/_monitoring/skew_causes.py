"""Finds the cause of each difference between a logged lookup and a training set.

The kernel has computed all values by then. DuckDB joins the lookups with the writes that were in flight.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from .. import _kernel
from .. import _messages as messages
from .._data.features import FeatureType
from .._data.frames import to_arrow_type
from .._history.tables import Gap
from .._plan.primitives import Primitive, list_fields, name_key_field
from .._scans.database import open_database
from .._scans.source import Source, conform
from .._scans.stream_timeline import Period, list_erasure_rules, list_stored_fields, list_stream_fields
from .._scans.view_history import ViewHistory, new_changes_schema
from .._scans.view_read import ViewRead
from .._training.kernel import explain_kernel_errors
from .._training.rounds import open_plan_without_history
from .bounds import WINDOW_FUNCTIONS
from .evidence import StepEvidence
from .in_flight import can_explain_combination, can_explain_window
from .lookup_log import MARGIN_MICROS, list_periods_of

if TYPE_CHECKING:
    import pyarrow

# A gateway that is cut off from the registry can serve the rows before a replacement for this long.
GRACE_MICROS = 86_400_000_000

# The writes in flight are collected for so many lookups at a time, because a hot key has thousands for each.
LOOKUPS_PER_BATCH = 256


def new_differences_schema() -> pyarrow.Schema:
    import pyarrow as pa

    texts = dict.fromkeys(["feature", "key", "time", "region", "served", "trained", "cause"], pa.string())
    return pa.schema(texts | {"time": pa.timestamp("us", tz="UTC"), "_entry": pa.int64()})


class CauseFinder:
    """Explains the differences of one view in one region. In its SQL, `d` is a lookup and `c` is a change.

    Args:
        period: The times of the lookups.
        revision: The revision of today's definitions.
    """

    def __init__(
        self, read: ViewRead, history: ViewHistory, gaps: list[Gap], period: Period, revision: int
    ) -> None:
        self._read = read
        self._view = read.view
        self._columns = list(read.columns.values())
        self._history = history
        self._gaps = gaps
        self._period = period
        self._revision = revision
        # The join key that each column of the changes has.
        self._keys = {name_key_field(key): key.name for key in self._view.keys}
        matches = [f'c."{field}" = d."{key}"' for field, key in self._keys.items()]
        self._is_same_key = " AND ".join(matches) or "TRUE"

    def explain(self, differing: pyarrow.Table, region: str) -> list[pyarrow.Table]:
        """Returns the differences of each column. `skew` has added all values that can explain them."""
        with open_database() as self._database:
            self._database.register("differing", differing)
            changes = self._read_events() if self._read.has_events else self._read_rows()
            self._database.register("key_changes", changes)
            return [
                self._explain(number, region)
                if any(chunk.true_count for chunk in differing[f"_differs{number}"].chunks)
                else new_differences_schema().empty_table()
                for number in range(len(self._columns))
            ]

    def _read_rows(self) -> pyarrow.Table:
        changes = Source(self._history.tables, new_changes_schema(self._read))
        return self._read_changes_of_keys(changes.to_stream(), "FROM history")

    def _read_events(self) -> pyarrow.Table:
        """Returns each event once, with a flag for each step that reads it. Also fills `erased_keys`."""
        import pyarrow as pa

        period = (self._period[0] - MARGIN_MICROS, self._period[1])
        if erasures := self._history.select_erasures(self._read, period[0]):
            self._database.register("erased_keys", erasures.read())
        source = self._history.select_changes([self._read], period)
        events = "FROM history WHERE NOT _erased"
        if "_offset" in source.schema.names:
            # Of an event's copies, the one with the most erased fields is the most recent.
            nulls = " + ".join(
                f'("{name}" IS NULL)::INT' for name in ["_load", *list_stored_fields(self._read)]
            )
            events += f" QUALIFY row_number() OVER (PARTITION BY _log, _offset ORDER BY {nulls} DESC) = 1"
        # A loaded event is never in flight, because a build switches to all of them at once.
        known = "if(_load IS NULL, _known_time, make_timestamptz(-1)) AS _known_time"
        plan = open_plan_without_history(self._read)
        events = self._read_changes_of_keys(
            self._add_expression_fields(source, plan),
            f"SELECT * REPLACE ({known}), FALSE AS _backfill FROM ({events})",
        )
        batches = [conform(batch, source.schema) for batch in events.to_batches()]
        with explain_kernel_errors():
            for number, column in enumerate(self._columns):
                for index, _ in list_event_steps(column):
                    flags = [plan.find_read_events(0, number, index, batch) for batch in batches]
                    events = events.append_column(
                        f"_is_read{number}_{index}", pa.chunked_array(flags, pa.bool_())
                    )
        return events

    def _add_expression_fields(self, source: Source, plan: _kernel.Plan) -> pyarrow.RecordBatchReader:
        import pyarrow as pa

        events = self._view.events
        names = [name for name in list_stream_fields(self._read) if name in events.expressions]
        added = [pa.field(name, to_arrow_type(FeatureType(events.fields[name]))) for name in names]
        schema = pa.schema([*source.schema, *added])

        def complete(batch: pyarrow.RecordBatch) -> pyarrow.RecordBatch:
            with explain_kernel_errors():
                computed = [plan.read_field(0, field.name, batch).cast(field.type) for field in added]
            return pa.record_batch([*batch.columns, *computed], schema=schema)

        return pa.RecordBatchReader.from_batches(schema, map(complete, source.to_stream()))

    def _read_changes_of_keys(self, history: pyarrow.RecordBatchReader, query: str) -> pyarrow.Table:
        self._database.register("history", history)
        return self._select(f"FROM ({query}) AS c SEMI JOIN differing AS d ON {self._is_same_key}")

    def _collect_in_flight(self, number: int, results: list[str]) -> Iterator[dict[str, Any]]:
        """Yields `results` for each lookup `d` that differs in a column. They can aggregate the writes `c`
        that were on their way during that lookup."""
        ids = self._select(f"SELECT _id FROM differing WHERE _differs{number} ORDER BY _id")[
            "_id"
        ].to_pylist()
        served = _to_plain(
            f"CASE WHEN _status{number} = 1 THEN _served{number} END", self._columns[number].type
        )
        # A lookup is logged with the time of its end, so its windows may have begun one hop earlier.
        periods = {("epoch_us(c._known_time)", "_settled", "_until")}
        for _, step in list_event_steps(self._columns[number]):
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
                  FROM differing WHERE _differs{number} AND _id BETWEEN {batch[0]} AND {batch[-1]})
                SELECT _id, {served} AS served, {", ".join(results)}
                FROM (FROM key_changes AS c WHERE {is_near}) AS c
                RIGHT JOIN batch AS d ON {self._is_same_key} AND ({is_in_flight})
                GROUP BY ALL""").to_pylist()

    def _explain_windows(self, number: int) -> dict[int, str]:
        """Returns the cause of each lookup whose value the events in flight or rounding can explain."""
        column = self._columns[number]
        fields = list_fields(self._view, self._columns)
        results = []
        for index, step in list_event_steps(column):
            events, kind = step.events, fields[step.events.field]
            first_start, start = _window_starts(events)
            function = WINDOW_FUNCTIONS[step.operation]
            value = _to_plain(_quote(events.field), kind)
            if function.needs_ages:
                value = f"{{'value': {value}, 'age': _t - epoch_us(c.event_time)}}"
            values = f"list({value})"
            is_read = (
                f"c._is_read{number}_{index} AND epoch_us(c.event_time) >= {first_start}"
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
                is_in_window = f"_t - _settled <= {find_leaving_micros(events)}"
                results.append(f"CASE WHEN {is_in_window} THEN {settled} END AS settled{index}")
        has_float_sum = any(step.operation == Primitive.FLOAT_SUM for step in column.steps)
        causes = {}
        for row in self._collect_in_flight(number, results):
            evidence = {index: _read_evidence(row, index, step) for index, step in list_event_steps(column)}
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
        regions = self._read.visibility.regions
        value = _to_plain(_quote(column.table_column), column.type)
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
            SELECT _id FROM differing AS d WHERE _differs{number} AND (
              {served} IS NOT DISTINCT FROM _settled{number} AND {served} IS DISTINCT FROM _stored{number}
              OR EXISTS (
                FROM key_changes AS c WHERE {self._is_same_key} AND NOT _backfill
                  AND epoch_us(_known_time) BETWEEN _settled AND _until
                  AND (_deleted OR {_is_set(column)}) AND ({is_served})))""")
        return dict.fromkeys(explained["_id"].to_pylist(), "in_flight")

    def _explain(self, number: int, region: str) -> pyarrow.Table:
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
        is_in_gap = " OR ".join(f"_t BETWEEN {gap.start} AND {gap.end}" for gap in self._gaps) or "FALSE"
        is_undelayed = f"_served{number} IS NOT DISTINCT FROM _undelayed{number}"
        has_other_default = f"{status} IN (2, 3, 4) OR {status} > 1 AND _revision < {self._revision}"
        switches = (
            switch
            for switch in [*self._view.switches, *self._view.stream.builds]
            if switch.at_us >= self._period[0] - GRACE_MICROS and switch.at_us
        )
        is_switching = " OR ".join(
            f"(_t >= {switch.at_us}) <> (_revision >= {switch.revision})" for switch in switches
        )
        was_corrected = _is_served_by(self._view, lambda build: column.feature in build.corrected_features)
        ttl = self._view.ttl_us if self._view.HasField("ttl_us") else "NULL"
        may_have_expired = f"{served} IS NULL OR {stored} IS NULL OR {is_combined}"
        key_names = [key.name for key in self._view.keys]
        key = " || ', ' || ".join(f"'{name}=' || \"{name}\"::VARCHAR" for name in key_names)
        # The log keeps erased data until its files are rewritten, but the report must not show it.
        return self._select(f"""
            WITH marked AS (
              SELECT *, _is_erased OR EXISTS ({changes_of_key} AND {is_later_erasure}) AS _is_key_erased,
                {self._may_be_blanked(number)} AS _is_blanked
              FROM differing AS d WHERE _differs{number})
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
                WHEN {_is_served_by(self._view, lambda build: build.may_lack_events)} THEN 'gap'
                ELSE 'unexplained'
              END AS cause, _entry
            FROM marked AS d LEFT JOIN explained USING (_id) ORDER BY _t""").cast(new_differences_schema())

    def _may_be_blanked(self, number: int) -> str:
        """The condition under which an erasure in a stream can have changed a column of the lookup `d`."""
        keys = self._keys
        conditions = [f"_is_blanked{number}"]
        for rule in list_erasure_rules(replace(self._read, columns={number: self._columns[number]})):
            matches = [f"_erased_entity = '{rule.entity}'"]
            matches += [f'c."{name}" = d."{keys[name]}"' for name in rule.key_fields if name in keys]
            if keys.keys() >= set(rule.key_fields):
                matches.append("epoch_us(c.event_time) >= _settled")
            conditions.append(f"EXISTS (FROM erased_keys AS c WHERE {' AND '.join(matches)})")
        return " OR ".join(conditions)

    def _select(self, query: str) -> pyarrow.Table:
        return self._database.sql(query).to_arrow_table()


def _quote(name: str) -> str:
    return f'c."{name}"'


def _floor_to(time: str, step: int) -> str:
    return f"({time} - ({time}) % {step})"


def _is_served_by(view: messages.TrainingView, is_wanted: Callable[[messages.TrainingBuild], bool]) -> str:
    """The condition under which a lookup has read one of some builds of a stream's view."""
    periods = " OR ".join(
        f"_t >= {since} AND _t < {until}" for since, until in list_periods_of(view, is_wanted)
    )
    return f"({periods or 'FALSE'})"


def _is_set(column: messages.TrainingColumn) -> str:
    return f"""(c."{column.table_column}" IS NOT NULL OR list_contains(_nulls, '{column.table_column}'))"""


def _to_plain(value: str, kind: str) -> str:
    """Turns timestamps into numbers, which can be compared with the ends of a range."""
    if kind == "list<timestamp>":
        return f"[epoch_us(_item) FOR _item IN {value}]"
    return f"epoch_us({value})" if kind == "timestamp" else value


def _window_starts(events: messages.WindowEvents) -> tuple[str, str]:
    """Returns where a window began when a lookup started, at the earliest, and where when it ended."""
    earliest = _floor_to(f"_t - {events.window_us + MARGIN_MICROS}", events.hop_us)
    return earliest, _floor_to(f"_t - {events.window_us}", events.hop_us)


def find_leaving_micros(events: messages.WindowEvents) -> int:
    """How far a window may move between `_settled` and the lookup, for its settled result to be known."""
    return min(events.window_us // 2, 60_000_000)


def list_event_steps(column: messages.TrainingColumn) -> list[tuple[int, messages.PlanStep]]:
    return [(index, step) for index, step in enumerate(column.steps) if step.HasField("events")]


def _read_evidence(row: dict[str, Any], index: int, step: messages.PlanStep) -> StepEvidence:
    function = WINDOW_FUNCTIONS[step.operation]

    def list_contributions(name: str) -> list[Any]:
        events = row[f"{name}{index}"] or []
        if function.needs_ages:
            return [function.contribute(step.events, event["value"], event["age"]) for event in events]
        return [function.contribute(step.events, value, 0) for value in events]

    return StepEvidence(
        row[f"value{index}"],
        list_contributions("counted"),
        list_contributions("uncounted"),
        row.get(f"settled{index}"),
        {name: row[f"{name}_{index}"] for name in function.list_related(step.events)},
    )
