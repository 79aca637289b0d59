"""Compares logged lookups with what a training set gives for the same keys and times."""

from __future__ import annotations

from contextlib import suppress
from copy import deepcopy
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any

import numpy as np

from . import _messages as messages
from ._engines import DuckDbEngine, Source, new_changes_schema, new_delays_schema, scan, to_stored_type
from ._features import FeatureType, format_micros
from ._frames import require_package
from ._history import Gap, StorageOptions, open_tables, read_gaps, select_regions
from ._skew_report import FeatureSkew, Histogram, SkewReport
from ._training_set import Flush
from ._training_sql import Query
from .errors import NotFound

if TYPE_CHECKING:
    import pyarrow
    from deltalake import DeltaTable

# How far the known time of a change can be from the moment at which lookups begin to return it, besides
# their staleness: the offset of two clocks, and a clock that starts ahead after a restart.
MARGIN_MICROS = 2_000_000

# A gateway that is cut off from the registry can serve the rows before a replacement for this long.
GRACE_MICROS = 86_400_000_000

# By how much two sums of the same floats may differ, relative to their size or to 1.
ROUNDING = 1e-9

HISTOGRAM_BINS = 10


@dataclass(frozen=True)
class SkewCheck:
    """What a report covers. Times are microseconds since 1970.

    Attributes:
        revision: The revision of today's definitions.
        start, baseline_start: The report is about the time from `start` on. The time between these two
            is the baseline of the drift.
    """

    service: str
    described: messages.DescribeTrainingSetResponse
    status: messages.HistoryStatusResponse
    revision: int
    start: int
    baseline_start: int
    flush: Flush
    storage_options: StorageOptions

    def run(self) -> SkewReport:
        for package in ("duckdb", "pyarrow"):
            require_package(package, extra="history")
        import pyarrow as pa

        views = [_ViewCheck(self, number) for number in range(len(self.described.views))]
        regions = [region for view in views for region in view.regions]
        # This lets the gateways write their lookups, and has the changes that any of those can have seen.
        self.flush(regions, self.status.now_us + MARGIN_MICROS)
        results = [view.run() for view in views]
        by_name = {feature.name: feature for features, _ in results for feature in features}
        if not any(feature.values for feature in by_name.values()):
            raise NotFound(
                f"the history has no lookup of service {self.service} since {format_micros(self.start)};"
                " check that it has `log`, such as `log: 1%`, and that it was called"
            )
        features = [by_name[column.name] for column in self.described.columns]
        differences = pa.concat_tables(table for _, tables in results for table in tables)
        return SkewReport(self.service, self.start, self.status.now_us, features, differences)


class _ViewCheck:
    def __init__(self, check: SkewCheck, number: int) -> None:
        self._check, self._view = check, deepcopy(check.described.views[number])
        # The log has the join keys under their own names, also those of a role.
        for key in self._view.keys:
            key.name = key.table_column
        self.regions = select_regions(check.status, self._view, check.storage_options, allow_gaps=True)
        # The log has the values as they were before a service narrowed them.
        self._columns = [
            _copy(column, view=0, type=column.stored_type)
            for column in check.described.columns
            if column.view == number
        ]
        region_ids = sorted(region.id for region in check.status.regions)
        self._query = Query([self._view], self._columns, "available", 0, region_ids)
        self._keys = [f'"{key.name}"' for key in self._view.keys]
        self._is_same_key = " AND ".join(f"c.{key} = d.{key}" for key in self._keys) or "TRUE"

    def run(self) -> tuple[list[FeatureSkew], list[pyarrow.Table]]:
        import duckdb

        with duckdb.connect() as self._database:
            self._database.execute("SET TimeZone = 'UTC'")
            self._read_logged_lookups()
            tables = self._open(self._view.path)
            changes = Source(tables, new_changes_schema(self._query, 0))
            gaps = read_gaps(self._open("gaps"), self._view, self.regions, self._columns)
            differences = [table for region in self.regions for table in self._compare(region, changes, gaps)]
            return [self._summarize(number, differences) for number in range(len(self._columns))], differences

    def _open(self, path: str, regions: list[messages.HistoryRegion] | None = None) -> list[DeltaTable]:
        return open_tables(regions or self.regions, path, self._check.storage_options)

    def _read_logged_lookups(self) -> None:
        """Fills the table `logged`, with `_servedN` and `_statusN` for the Nth column."""
        import pyarrow as pa

        tables: list[DeltaTable] = []
        for region in {region.url: region for region in self.regions}.values():
            # A table begins with its first lookup.
            with suppress(NotFound):
                tables += self._open(self._view.path.replace("views/", "lookups/", 1), [region])
        names = max(
            ([column.name for column in table.schema().fields] for table in tables), key=len, default=[]
        )
        features = names[names.index("_statuses") + 1 :] if names else []

        stored = new_changes_schema(self._query, 0)
        own = dict.fromkeys(["_region", "_revision", "_staleness_us", "_ttl_us"], pa.int64())
        own |= {"_lookup_time": pa.timestamp("us", tz="UTC"), "_statuses": pa.list_(pa.int8())}
        own["_role"] = pa.string()
        keys = {key.name: stored.field(key.name).type for key in self._view.keys}
        values = {column.table_column: to_stored_type(column) for column in self._columns}
        source = Source(tables, pa.schema(keys | values | own))
        since = format_micros(self._check.baseline_start)
        predicate = f"_service = '{self._check.service}' AND _lookup_time >= '{since}'"
        self._database.register(
            "log", pa.RecordBatchReader.from_batches(source.schema, scan(source, predicate))
        )
        served = []
        for number, column in enumerate(self._columns):
            name = column.table_column
            status = f"coalesce(_statuses[{features.index(name) + 1}], 0)" if name in features else "0"
            served.append(f'"{name}" AS _served{number}, {status} AS _status{number}')
        self._database.execute(f"""
            CREATE TABLE logged AS
            SELECT {"".join(f"{key}, " for key in self._keys)}
              epoch_us(_lookup_time) AS _t, _region, _revision, _ttl_us,
              coalesce(epoch_us(_lookup_time) - _staleness_us - {MARGIN_MICROS}, 0) AS _settled,
              {", ".join(served)}
            FROM log
            WHERE epoch_us(_lookup_time) <= {self._check.status.now_us}
              AND coalesce(_role, '') = '{self._view.role}'""")

    def _compare(
        self, region: messages.HistoryRegion, changes: Source, gaps: list[Gap]
    ) -> list[pyarrow.Table]:
        """Returns the differences of each column among the lookups of one region."""
        import pyarrow as pa

        query, sources = replace(self._query, region=region.id), {"changes_0": changes}
        if query.needs_delays:
            sources["delays"] = Source(self._open("delays", [region]), new_delays_schema())
        rows = self._select(f"FROM logged WHERE _region = {region.id} AND _t >= {self._check.start}")
        self._database.register("compared", _add_features(rows, "_trained", query, "_t", sources))
        rows = self._select(
            f"FROM compared WHERE {' OR '.join(map(self._differs, range(len(self._columns))))}"
        )

        # Without defaults and backfills: the values at the lookup's time, and those that it had to reflect.
        stored = replace(
            query, known="served", columns=[_copy(column, default_json=None) for column in self._columns]
        )
        rows = _add_features(rows, "_stored", stored, "_t", sources)
        rows = _add_features(
            rows, "_settled", replace(stored, has_delays=False), "_settled", {"changes_0": changes}
        )
        self._database.register("differing", rows)
        batches = scan(changes) if len(rows) else iter([])
        self._database.register("stream", pa.RecordBatchReader.from_batches(changes.schema, batches))
        self._database.execute(f"""
            CREATE OR REPLACE TABLE changes AS
            FROM stream AS c SEMI JOIN differing AS d ON {self._is_same_key}""")
        return [self._explain(number, region.name, gaps) for number in range(len(self._columns))]

    def _differs(self, number: int) -> str:
        # The status is 0 in lookups from before the service had the column.
        return (
            f"(_status{number} > 0 AND NOT {self._is_same(number, f'_served{number}', f'_trained{number}')})"
        )

    def _is_same(self, number: int, one: str, other: str) -> str:
        """Sums of floats are added in another order than at a gateway, so they differ by rounding."""
        column, is_equal = self._columns[number], f"{one} IS NOT DISTINCT FROM {other}"
        if column.stored_type == "float64" and any(it.function in ("sum", "avg") for it in column.aggregates):
            return (
                f"coalesce({is_equal} OR abs({one} - {other}) <= {ROUNDING} * greatest(abs({one}), 1), FALSE)"
            )
        return f"({is_equal})"

    def _explain(self, number: int, region: str, gaps: list[Gap]) -> pyarrow.Table:
        column, status, stored = self._columns[number], f"_status{number}", f"_stored{number}"
        served = f"(CASE WHEN {status} = 1 THEN _served{number} END)"
        changes_of_key = f"FROM changes AS c WHERE {self._is_same_key}"
        changed = f'c."{column.table_column}"'
        is_set = f"_deleted OR {changed} IS NOT NULL OR list_contains(_nulls, '{column.table_column}')"
        is_combined = column.combine != "latest"
        # Any regional value can have changed a combination, and an expired value is not logged.
        is_served = f"{changed} IS NOT DISTINCT FROM {served} OR {is_combined} OR {status} % 16 = 4"
        # Any event can have changed a window.
        is_cause = "TRUE" if column.aggregates else f"({is_set}) AND ({is_served})"
        is_recent = f"NOT _backfill AND epoch_us(_known_time) BETWEEN _settled AND _t + {MARGIN_MICROS}"
        was_settled = (
            f"{self._is_same(number, served, f'_settled{number}')} AND {served} IS DISTINCT FROM {stored}"
        )
        is_in_gap = " OR ".join(f"_t BETWEEN {gap.start} AND {gap.end}" for gap in gaps) or "FALSE"
        has_other_default = f"{status} IN (3, 4) OR {status} > 1 AND _revision < {self._check.revision}"
        switches = (
            it for it in self._view.switches if it.at_us >= self._check.start - GRACE_MICROS and it.at_us
        )
        is_switching = " OR ".join(f"(_t >= {it.at_us}) <> (_revision >= {it.revision})" for it in switches)
        ttl = self._view.ttl_us if self._view.HasField("ttl_us") else "NULL"
        may_have_expired = f"{served} IS NULL OR {stored} IS NULL OR {is_combined}"
        key = " || ', ' || ".join(f"'{it.name}=' || \"{it.name}\"::VARCHAR" for it in self._view.keys)
        return self._select(f"""
            SELECT '{column.name}' AS feature, {key or "''"} AS key, make_timestamptz(_t) AS time,
              '{region}' AS region, _served{number}::VARCHAR AS served, _trained{number}::VARCHAR AS trained,
              CASE
                WHEN {status} = 5 THEN 'unavailable'
                WHEN EXISTS ({changes_of_key} AND _erased) THEN 'erased'
                WHEN {is_in_gap} THEN 'gap'
                WHEN {is_switching or "FALSE"} THEN 'in_flight'
                WHEN {served} IS NOT DISTINCT FROM {stored} AND EXISTS ({changes_of_key} AND _backfill)
                  THEN 'backfill'
                WHEN {was_settled} THEN 'in_flight'
                WHEN EXISTS ({changes_of_key} AND {is_recent} AND {is_cause})
                  THEN 'in_flight'
                WHEN {stored} IS NULL AND ({has_other_default}) THEN 'definitions'
                WHEN _ttl_us IS DISTINCT FROM {ttl} AND ({may_have_expired}) THEN 'definitions'
                ELSE 'unexplained'
              END AS cause
            FROM differing AS d WHERE {self._differs(number)} ORDER BY _t""")

    def _summarize(self, number: int, differences: list[pyarrow.Table]) -> FeatureSkew:
        column = self._columns[number]
        causes: dict[str, int] = {}
        for table in differences[number :: len(self._columns)]:
            for item in table["cause"].value_counts().to_pylist():
                causes[item["values"]] = causes.get(item["values"], 0) + item["counts"]
        measure, quantity = _measure(FeatureType.parse(column.type), f"_served{number}")
        rows = self._select(
            f"SELECT {measure} AS value, _t >= {self._check.start} AS is_recent FROM logged WHERE"
            f" _status{number} > 0"
        )
        is_recent = rows["is_recent"].to_numpy()
        histogram = _new_histogram(quantity, rows["value"], is_recent)
        return FeatureSkew(column.name, int(is_recent.sum()), causes, histogram)

    def _select(self, query: str) -> pyarrow.Table:
        return self._database.sql(query).to_arrow_table()


def _copy(column: messages.TrainingColumn, **changes: Any) -> messages.TrainingColumn:
    fields = {field.name: value for field, value in column.ListFields()}
    return messages.TrainingColumn(**fields | changes)


def _add_features(
    rows: pyarrow.Table, prefix: str, query: Query, time: str, sources: dict[str, Source]
) -> pyarrow.Table:
    """Adds the Nth column of a training set for these rows as `{prefix}N`."""
    import pyarrow as pa

    engine = DuckDbEngine(rows, query, f"{time}:us", progress=False)
    batches = list(engine.read_features(sources)) if len(rows) else []
    for number, column in enumerate(query.columns):
        kind = to_stored_type(column)
        values = pa.chunked_array([batch[number].cast(kind) for batch in batches], kind)
        rows = rows.append_column(f"{prefix}{number}", values)
    return rows


def _measure(feature: FeatureType, value: str) -> tuple[str, str]:
    """Returns the number or the text whose distribution stands for a feature, and what it is."""
    if feature.dimension:
        return f"sqrt(list_dot_product({value}::DOUBLE[], {value}::DOUBLE[]))", "norm"
    if feature.is_list:
        return f"len({value})::DOUBLE", "length"
    if feature.element == "timestamp":
        return f"(_t - epoch_us({value})) / 1e6", "age in seconds"
    return f"{value}::{'VARCHAR' if feature.element in ('bool', 'string', 'bytes') else 'DOUBLE'}", "value"


def _new_histogram(quantity: str, values: pyarrow.ChunkedArray, is_recent: Any) -> Histogram:
    """The bins are the deciles or the most frequent texts of both periods, and the missing values."""
    import pyarrow as pa

    if pa.types.is_floating(values.type):
        numbers = values.to_numpy()
        finite = numbers[np.isfinite(numbers)]
        shares = np.arange(1, HISTOGRAM_BINS) / HISTOGRAM_BINS
        edges = np.unique(np.quantile(finite, shares, method="lower")) if len(finite) else np.zeros(1)
        labels = [*(f"≤ {edge:.6g}" for edge in edges), f"> {edges[-1]:.6g}", "missing"]
        bins = np.where(np.isnan(numbers), len(edges) + 1, np.searchsorted(edges, numbers))
    else:
        coded = values.combine_chunks().dictionary_encode()
        codes = coded.indices.fill_null(len(coded.dictionary)).to_numpy()
        frequent = np.argsort(-np.bincount(codes, minlength=len(coded.dictionary) + 1)[:-1])[:HISTOGRAM_BINS]
        labels = [*coded.dictionary.take(frequent).to_pylist(), "other", "missing"]
        bin_of_code = np.full(len(coded.dictionary) + 1, len(frequent))
        bin_of_code[frequent], bin_of_code[-1] = np.arange(len(frequent)), len(frequent) + 1
        bins = bin_of_code[codes]
    baseline, recent = (
        np.bincount(bins[mask], minlength=len(labels)).tolist() for mask in (~is_recent, is_recent)
    )
    return Histogram(quantity, labels, baseline, recent)
