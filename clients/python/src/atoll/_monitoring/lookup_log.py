"""Reads the logged lookups of one service from the table of one of its views.

The log keeps erased data until the history's maintenance rewrites its files, which can take days. Until then,
the notices of erasures tell readers what to hide. Maintenance first removes a person's lookups from the logs
of other views, then from the log of the person's view, and the notices last. A reader therefore takes the
notices first, and checks at the end which of the lookups that it has read are gone.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from copy import deepcopy
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any

import numpy as np

from .. import _messages as messages
from .._data.features import format_micros
from .._history.tables import to_lookups_path
from .._queries.sources import Source, ViewHistory, new_changes_schema, to_stored_type
from .._queries.stream_timeline import list_build_periods, list_erasure_rules, merge_periods
from .._queries.training_sql import ViewRead
from .._training.duckdb_engine import select_source
from .._training.job import note_stream_files
from .skew_rows import to_flags

if TYPE_CHECKING:
    import pyarrow
    from duckdb import DuckDBPyConnection

    from .._history.access import HistoryAccess, HistoryTable

# How far the known time of a change can be from the moment at which lookups begin to return it, besides
# their staleness: the offset of two clocks, and a clock that starts ahead after a restart.
MARGIN_MICROS = 2_000_000


@dataclass(frozen=True)
class LookupLog:
    """The lookups that began at `start` or later, and had ended by `end`, in microseconds since 1970."""

    service: str
    start: int
    end: int
    access: HistoryAccess

    def load(
        self,
        database: DuckDBPyConnection,
        read: ViewRead,
        regions: list[messages.HistoryRegion],
        *,
        is_joined: bool,
        keeps_null_keys: bool = False,
    ) -> None:
        """Fills the table `logged`, with `_servedN` and `_statusN` for the Nth column.

        With `is_joined`, the table also has the columns by which `JoinedLookups` combines several views.
        Rows with a null join key have read nothing, and are left out unless `keeps_null_keys` is set.

        Nobody may see the key and the values of a row with `_is_erased`, or a value with `_is_blankedN`,
        which may contain the data of another erased key.
        """
        import pyarrow as pa

        has_erasures = self._load_erasures(database, read, regions)
        tables = self._open(read.view, regions)
        schemas = ([column.name for column in table.delta.schema().fields] for table in tables)
        features = max((names[names.index("_statuses") + 1 :] for names in schemas), key=len, default=[])

        stored = new_changes_schema(read)
        own = dict.fromkeys(["_region", "_revision", "_staleness_us", "_ttl_us"], pa.int64())
        own |= {"_lookup_time": pa.timestamp("us", tz="UTC"), "_statuses": pa.list_(pa.int8())}
        own |= {"_role": pa.string(), "_end_time": own["_lookup_time"]}
        joined = {}
        if is_joined:
            joined = dict.fromkeys(["_lookup_id", "_row", "_row_count", "_column_count"], pa.int64())
            joined |= {"_has_defaults": pa.bool_(), "_request": pa.string(), "_request_id": pa.string()}
        own |= joined
        keys = {key.name: stored.field(key.name).type for key in read.view.keys}
        values = {column.table_column: to_stored_type(column) for column in read.columns.values()}
        database.register("log", self._select(tables, pa.schema(keys | values | own)).to_stream())
        served = []
        for number, column in read.columns.items():
            name = column.table_column
            status = f"coalesce(_statuses[{features.index(name) + 1}], 0)" if name in features else "0"
            served.append(f'"{name}" AS _served{number}, {status} AS _status{number}')
            served.append(f"{_may_be_blanked(read, number)} AS _is_blanked{number}")
        copied = "".join(f'"{name}", ' for name in [*keys, *joined])
        has_key = "" if keeps_null_keys else "".join(f' AND "{name}" IS NOT NULL' for name in keys)
        # In files without `_end_time`, the lookup's time was taken after all reads.
        end = "epoch_us(coalesce(_end_time, _lookup_time))"
        database.execute(f"""
            CREATE OR REPLACE TABLE logged AS
            SELECT {copied} row_number() OVER () AS _entry,
              {end} + {MARGIN_MICROS} AS _until,
              epoch_us(_lookup_time) AS _t, _region, _revision, _ttl_us,
              coalesce(epoch_us(_lookup_time) - _staleness_us - {MARGIN_MICROS}, 0) AS _settled,
              FALSE AS _is_erased, {", ".join(served)}
            FROM log
            WHERE {end} <= {self.end}{has_key}
              AND coalesce(_role, '') = '{read.view.role}'""")
        for condition in _list_erasure_conditions(read) if has_erasures else []:
            database.execute(
                f"UPDATE logged SET _is_erased = TRUE WHERE EXISTS (FROM erasures AS e WHERE {condition})"
            )

    def mark_removed(
        self, rows: pyarrow.Table, view: messages.TrainingView, regions: list[messages.HistoryRegion]
    ) -> pyarrow.Table:
        """Sets `_is_erased` in the joined rows that the log has lost since `load` read them.

        Call it after all views are loaded. A view that was loaded later may already lack the row of the
        erased person, which would have marked the lookup.
        """
        import pyarrow as pa

        schema = pa.schema({"_lookup_id": pa.int64()})
        remaining = self._select(self._open(view, regions), schema).to_stream().read_all()
        is_removed = ~np.isin(rows["_lookup_id"].to_numpy(), remaining["_lookup_id"].drop_null().to_numpy())
        is_erased = pa.array(to_flags(rows["_is_erased"]) | is_removed)
        return rows.drop_columns("_is_erased").append_column("_is_erased", is_erased)

    def _open(self, view: messages.TrainingView, regions: list[messages.HistoryRegion]) -> list[HistoryTable]:
        # A table begins with its first lookup.
        return self.access.open_tables(regions, to_lookups_path(view), may_be_missing=True)

    def _select(self, tables: list[HistoryTable], schema: pyarrow.Schema) -> Source:
        predicate = f"_service = '{self.service}' AND _lookup_time >= '{format_micros(self.start)}'"
        return Source(tables, schema, predicate)

    def _load_erasures(
        self, database: DuckDBPyConnection, read: ViewRead, regions: list[messages.HistoryRegion]
    ) -> bool:
        """Fills the table `erasures`, and returns False instead if no erasure can affect the view.

        This also marks the builds of `read.view` that may have served erased values.
        """
        history = ViewHistory(self.access.open_tables(regions, read.view.path))
        sources = note_stream_files(history, read.view, regions).list_sources(read, self.start, self.end)
        if "erasures" not in sources:
            return False
        query = select_source(database, "erasures", sources["erasures"])
        database.execute(f"CREATE OR REPLACE TABLE erasures AS {query}")
        _mark_builds_with_erased_values(database, read, history.tables, regions)
        return True


def _list_erasure_conditions(read: ViewRead) -> list[str]:
    """Returns the conditions under which the notice `e` erases the key that a row of `logged` has read."""
    keys = [key.table_column for key in read.view.keys]

    def list_equal(names: Iterable[str]) -> list[str]:
        return [f'e."{name}" = logged."{name}"' for name in names]

    if read.has_events:
        rules = (rule for rule in list_erasure_rules(read) if set(rule.key_fields) <= set(keys))
        matches = [[f"_erased_entity = '{rule.entity}'", *list_equal(rule.key_fields)] for rule in rules]
    else:
        matches = [list_equal(keys)]
        # The erasure of an owner, such as the user of a user-item pair, has no value for the other keys.
        if owner := read.view.owner_columns:
            matches.append([*list_equal(owner), *(f'e."{key}" IS NULL' for key in keys if key not in owner)])
    # A stale replica can still return the key's values after the erasure.
    is_later = "epoch_us(greatest(e._known_time, e.event_time)) >= _settled"
    return [" AND ".join([*match, is_later]) for match in matches]


def _may_be_blanked(read: ViewRead, number: int) -> str:
    """Lookups keep returning the values of another erased key until the view's next build."""
    if not _list_rules_of_other_keys(replace(read, columns={number: read.columns[number]})):
        return "FALSE"
    return is_served_by(read.view, lambda build: build.may_have_erased_values)


def is_served_by(view: messages.TrainingView, is_wanted: Callable[[messages.TrainingBuild], bool]) -> str:
    """The condition under which a lookup has read one of some builds of a stream's view."""
    wanted = merge_periods(period for build, period in list_build_periods(view.stream) if is_wanted(build))
    periods = " OR ".join(f"_t >= {since} AND _t < {until}" for since, until in wanted)
    return f"({periods or 'FALSE'})"


def _mark_builds_with_erased_values(
    database: DuckDBPyConnection,
    read: ViewRead,
    tables: list[HistoryTable],
    regions: list[messages.HistoryRegion],
) -> None:
    """Sets `may_have_erased_values` in the view's builds that began before a relevant erasure.

    The server sets it only when it schedules the next build, which can be days after the erasure. The notices
    of recent erasures must be in the table `erasures`. The stream's `tables` record the time of earlier ones.
    """
    for rule in _list_rules_of_other_keys(read):
        names = [f"atoll/region-{region.id}/last-erasure/{rule.entity}" for region in regions]
        recorded = (table.delta.transaction_version(name) for table in tables for name in names)
        times = [1_000 * millis for millis in recorded if millis is not None]
        notices = database.sql(
            "SELECT max(epoch_us(greatest(_known_time, event_time))) FROM erasures"
            f" WHERE _erased_entity = '{rule.entity}'"
        )
        times += [time for (time,) in notices.fetchall() if time is not None]
        for build in read.view.stream.builds:
            if times and build.began_at_us <= max(times):
                build.may_have_erased_values = True


def _list_rules_of_other_keys(read: ViewRead) -> list[messages.TrainingErasureRule]:
    """Returns the rules by which the erasure of another key changes a view's values.

    An example is the list of an article's last readers. The log does not say whose values it has.
    """
    keys = {key.table_column for key in read.view.keys}
    return [rule for rule in list_erasure_rules(read) if not keys.issuperset(rule.key_fields)]


def to_logged_form(
    plan: messages.DescribeTrainingSetResponse, number: int
) -> tuple[messages.TrainingView, list[messages.TrainingColumn]]:
    """Returns one view of a plan and its columns, as the log has them."""
    view = deepcopy(plan.views[number])
    # The log has the join keys under their own names, also those of a role.
    for key in view.keys:
        key.name = key.table_column
        key.feature = ""
    # The log has the values as they were before a service narrowed them.
    columns = (column for column in plan.columns if column.view == number)
    return view, [copy_column(column, view=0, type=column.stored_type) for column in columns]


def copy_column(column: messages.TrainingColumn, **changes: Any) -> messages.TrainingColumn:
    fields = {field.name: value for field, value in column.ListFields()}
    return messages.TrainingColumn(**fields | changes)
