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
from .._data.features import FeatureType
from .._data.frames import to_arrow_type
from .._history.tables import to_lookups_path
from .._plan.primitives import name_key_field
from .._scans.database import open_database
from .._scans.source import Source
from .._scans.stream_timeline import Period, list_build_periods, list_erasure_rules, merge_periods
from .._scans.view_history import ViewHistory, to_stored_type
from .._scans.view_read import ViewRead
from .._training.job import note_stream_files
from .skew_rows import Flags, keep_rows, to_flags

if TYPE_CHECKING:
    import pyarrow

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
        read: ViewRead,
        regions: list[messages.HistoryRegion],
        *,
        is_joined: bool,
        has_statuses: bool = True,
        keeps_null_keys: bool = False,
    ) -> pyarrow.Table:
        """Returns the logged rows, with `_servedN` and `_statusN` for the Nth column.

        With `is_joined`, the table also has the columns by which `JoinedLookups` combines several views.
        Rows with a null join key have read nothing, and are left out unless `keeps_null_keys` is set.

        Nobody may see the key and the values of a row with `_is_erased`, or a value with `_is_blankedN`,
        which may contain the data of another erased key.
        """
        import pyarrow as pa

        erasures = self._read_erasures(read, regions)
        tables = self._open(read.view, regions)
        keys = {key.name: to_arrow_type(FeatureType(key.type)) for key in read.view.keys}
        copied = keys | dict.fromkeys(["_region", "_revision", "_ttl_us"], pa.int64())
        if is_joined:
            copied |= dict.fromkeys(["_lookup_id", "_row", "_row_count", "_column_count"], pa.int64())
            copied |= {"_has_defaults": pa.bool_(), "_request": pa.string(), "_request_id": pa.string()}
        others = {column.table_column: to_stored_type(column) for column in read.columns.values()}
        others |= {
            "_role": pa.string(),
            "_end_time": pa.timestamp("us", tz="UTC"),
            "_staleness_us": pa.int64(),
        }
        others |= {"_statuses": pa.list_(pa.int8())} if has_statuses else {}
        log = self._select(tables, copied | others).read()

        # In files without `_end_time`, the lookup's time was taken after all reads.
        ends = _to_micros(log["_end_time"].fill_null(log["_lookup_time"]))
        is_kept = (ends <= self.end) & _has_role(log["_role"], read.view.role)
        for name in [] if keeps_null_keys else keys:
            is_kept &= to_flags(log[name].is_valid())
        log, ends = keep_rows(log, is_kept), ends[is_kept]
        times = _to_micros(log["_lookup_time"])
        # A lookup of unknown staleness may have read any earlier state.
        staleness = log["_staleness_us"].fill_null(0).to_numpy() + MARGIN_MICROS
        settled = np.where(to_flags(log["_staleness_us"].is_valid()), times - staleness, 0)
        columns: dict[str, Any] = {name: log[name] for name in copied}
        columns |= {"_entry": np.arange(len(log)), "_t": times, "_until": ends + MARGIN_MICROS}
        columns["_settled"] = settled
        columns["_is_erased"] = _find_erased(pa.table(columns), read, erasures)
        for number, column in read.columns.items():
            columns[f"_served{number}"] = log[column.table_column]
            columns[f"_is_blanked{number}"] = _may_be_blanked(read, number, times)
        if has_statuses:
            columns |= _split_statuses(log["_statuses"], read, tables)
        return pa.table(columns)

    def mark_removed(
        self, rows: pyarrow.Table, view: messages.TrainingView, regions: list[messages.HistoryRegion]
    ) -> pyarrow.Table:
        """Sets `_is_erased` in the joined rows that the log has lost since `load` read them.

        Call it after all views are loaded. A view that was loaded later may already lack the row of the
        erased person, which would have marked the lookup.
        """
        import pyarrow as pa

        remaining = self._select(self._open(view, regions), {"_lookup_id": pa.int64()}).read()
        is_removed = ~np.isin(rows["_lookup_id"].to_numpy(), remaining["_lookup_id"].drop_null().to_numpy())
        is_erased = pa.array(to_flags(rows["_is_erased"]) | is_removed)
        return rows.drop_columns("_is_erased").append_column("_is_erased", is_erased)

    def _open(self, view: messages.TrainingView, regions: list[messages.HistoryRegion]) -> list[HistoryTable]:
        # A table begins with its first lookup.
        return self.access.open_tables(regions, to_lookups_path(view), may_be_missing=True)

    def _select(self, tables: list[HistoryTable], columns: dict[str, Any]) -> Source:
        import pyarrow as pa

        schema = pa.schema(columns | {"_service": pa.string(), "_lookup_time": pa.timestamp("us", tz="UTC")})
        return (
            Source(tables, schema)
            .where(("_service", "=", self.service))
            .where(("_lookup_time", ">=", self.start))
        )

    def _read_erasures(self, read: ViewRead, regions: list[messages.HistoryRegion]) -> pyarrow.Table | None:
        """Returns None if no erasure can affect the view.

        This also marks the builds of `read.view` that may have served erased values.
        """
        history = ViewHistory(self.access.open_tables(regions, read.view.path))
        source = note_stream_files(history, read.view, regions).select_erasures(read, self.start)
        if source is None:
            return None
        erasures = source.read()
        _mark_builds_with_erased_values(erasures, read, history.tables, regions)
        return erasures


def _to_micros(times: pyarrow.ChunkedArray) -> Any:
    return times.cast("int64").to_numpy()


def _has_role(roles: pyarrow.ChunkedArray, role: str) -> Flags:
    import pyarrow.compute as pc

    return to_flags(pc.call_function("equal", [roles.fill_null(""), role]))


def _split_statuses(
    lists: pyarrow.ChunkedArray, read: ViewRead, tables: list[HistoryTable]
) -> dict[str, Any]:
    """A row has a status for each feature that its table had then. It is 0 if the lookup has not read it."""
    schemas = ([column.name for column in table.delta.schema().fields] for table in tables)
    features = max((names[names.index("_statuses") + 1 :] for names in schemas), key=len, default=[])
    joined: Any = lists.combine_chunks()
    lengths = joined.value_lengths().fill_null(0).to_numpy()
    statuses = np.zeros((len(joined), len(features) + 1), np.int8)
    statuses[np.arange(len(features) + 1) < lengths[:, None]] = joined.flatten().fill_null(0).to_numpy()
    positions = {name: position for position, name in enumerate(features)}
    return {
        f"_status{number}": np.ascontiguousarray(statuses[:, positions.get(column.table_column, -1)])
        for number, column in read.columns.items()
    }


def _find_erased(logged: pyarrow.Table, read: ViewRead, erasures: pyarrow.Table | None) -> Flags:
    is_erased = np.zeros(len(logged), bool)
    if erasures is None or not len(erasures):
        return is_erased
    with open_database() as database:
        database.register("logged", logged)
        database.register("erasures", erasures)
        for condition in _list_erasure_conditions(read):
            query = f"SELECT _entry FROM logged WHERE EXISTS (FROM erasures AS e WHERE {condition})"
            is_erased[database.sql(query).to_arrow_table()["_entry"].to_numpy()] = True
    return is_erased


def _list_erasure_conditions(read: ViewRead) -> list[str]:
    """Returns the conditions under which the notice `e` erases the key that a row of `logged` has read."""
    keys = {name_key_field(key): key.table_column for key in read.view.keys}

    def list_equal(fields: Iterable[str]) -> list[str]:
        return [f'e."{field}" = logged."{keys[field]}"' for field in fields]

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


def _may_be_blanked(read: ViewRead, number: int, times: Any) -> Flags:
    """Lookups keep returning the values of another erased key until the view's next build."""
    may_be_blanked = np.zeros(len(times), bool)
    if read.has_events and _list_rules_of_other_keys(replace(read, columns={number: read.columns[number]})):
        for since, until in list_periods_of(read.view, lambda build: build.may_have_erased_values):
            may_be_blanked |= (times >= since) & (times < until)
    return may_be_blanked


def list_periods_of(
    view: messages.TrainingView, is_wanted: Callable[[messages.TrainingBuild], bool]
) -> list[Period]:
    """Returns when lookups have read one of some builds of a stream's view."""
    return merge_periods(period for build, period in list_build_periods(view.stream) if is_wanted(build))


def _mark_builds_with_erased_values(
    erasures: pyarrow.Table,
    read: ViewRead,
    tables: list[HistoryTable],
    regions: list[messages.HistoryRegion],
) -> None:
    """Sets `may_have_erased_values` in the view's builds that began before a relevant erasure.

    The server sets it only when it schedules the next build, which can be days after the erasure. The notices
    of recent erasures are in `erasures`. The stream's `tables` record the time of earlier ones.
    """
    for rule in _list_rules_of_other_keys(read):
        names = [f"atoll/region-{region.id}/last-erasure/{rule.entity}" for region in regions]
        recorded = (table.delta.transaction_version(name) for table in tables for name in names)
        times = [1_000 * millis for millis in recorded if millis is not None]
        notices = erasures.filter(erasures["_erased_entity"].to_numpy() == rule.entity)
        times += [
            time for name in ("_known_time", "event_time") for time in _to_micros(notices[name]).tolist()
        ]
        for build in read.view.stream.builds:
            if times and build.began_at_us <= max(times):
                build.may_have_erased_values = True


def _list_rules_of_other_keys(read: ViewRead) -> list[messages.TrainingErasureRule]:
    """Returns the rules by which the erasure of another key changes a view's values.

    An example is the list of an article's last readers. The log does not say whose values it has.
    """
    keys = set(map(name_key_field, read.view.keys))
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
