"""Reads the logged lookups of one service from the table of one of its views."""

from __future__ import annotations

from copy import deepcopy
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from . import _messages as messages
from ._duckdb_engine import select_source
from ._features import format_micros
from ._history import to_lookups_path
from ._sources import Source, ViewHistory, new_changes_schema, to_stored_type
from ._stream_timeline import list_erasure_rules
from ._training import note_stream_files
from ._training_sql import ViewRead

if TYPE_CHECKING:
    from duckdb import DuckDBPyConnection

    from ._history_access import HistoryAccess, HistoryTable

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
        """
        import pyarrow as pa

        # A table begins with its first lookup.
        tables = self.access.open_tables(regions, to_lookups_path(read.view), may_be_missing=True)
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
        predicate = f"_service = '{self.service}' AND _lookup_time >= '{format_micros(self.start)}'"
        database.register("log", Source(tables, pa.schema(keys | values | own), predicate).to_stream())
        served = []
        for number, column in read.columns.items():
            name = column.table_column
            status = f"coalesce(_statuses[{features.index(name) + 1}], 0)" if name in features else "0"
            served.append(f'"{name}" AS _served{number}, {status} AS _status{number}')
        copied = "".join(f'"{name}", ' for name in [*keys, *joined])
        has_key = "" if keeps_null_keys else "".join(f' AND "{name}" IS NOT NULL' for name in keys)
        # Release 0.2.0 logged no end, but its time was taken after all reads.
        end = "epoch_us(coalesce(_end_time, _lookup_time))"
        database.execute(f"""
            CREATE OR REPLACE TABLE logged AS
            SELECT {copied} row_number() OVER () AS _entry,
              {end} + {MARGIN_MICROS} AS _until,
              epoch_us(_lookup_time) AS _t, _region, _revision, _ttl_us,
              coalesce(epoch_us(_lookup_time) - _staleness_us - {MARGIN_MICROS}, 0) AS _settled,
              {", ".join(served)}
            FROM log
            WHERE {end} <= {self.end}{has_key}
              AND coalesce(_role, '') = '{read.view.role}'""")

    def load_erasures(
        self, database: DuckDBPyConnection, read: ViewRead, regions: list[messages.HistoryRegion]
    ) -> bool:
        """Fills the table `erasures`, and returns False instead if no erasure can affect the view.

        The history's maintenance removes erased data from the log's files too, but that can take days. This
        also marks the builds of `read.view` that may have served erased values.
        """
        history = ViewHistory(self.access.open_tables(regions, read.view.path))
        sources = note_stream_files(history, read.view, regions).list_sources(read, self.start, self.end)
        if "erasures" not in sources:
            return False
        query = select_source(database, "erasures", sources["erasures"])
        database.execute(f"CREATE OR REPLACE TABLE erasures AS {query}")
        _mark_builds_with_erased_values(database, read, history.tables, regions)
        return True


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
    for rule in list_rules_of_other_keys(read):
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


def list_rules_of_other_keys(read: ViewRead) -> list[messages.TrainingErasureRule]:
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
