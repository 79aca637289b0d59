"""Prepares the views that the kernel computes in one pass over the examples, for either engine."""

from __future__ import annotations

import json
from collections.abc import Iterator
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, NamedTuple, Protocol

from .. import _kernel
from .. import _messages as messages
from .._data.features import NEVER, FeatureType
from .._history.tables import read_statistics
from .._plan.primitives import to_history_type
from .._scans.source import Source
from .._scans.stream_history import plan_scan
from .._scans.stream_timeline import Period
from .._scans.view_history import ViewHistory, find_oldest_needed_time, new_changes_schema
from .._scans.view_read import ViewRead
from . import kernel_plan, survey
from .kernel import check_version, explain_kernel_errors
from .kernel_plan import Json, ResultColumns
from .manifest import Manifest

if TYPE_CHECKING:
    import pyarrow


class Engine(Protocol):
    """What a round needs to know of the engine that will compute it.

    Attributes:
        period: The times of the first and the last example.
        columns: Where the features of the earlier rounds are in the result.
    """

    period: Period
    columns: ResultColumns

    def read(self, source: Source, limit: int | None = None) -> pyarrow.Table:
        """Brings the rows of a small source, or the first rows of any source, to this process."""
        ...


class Scan(NamedTuple):
    """The rows of one history, and the numbers of the round's views that read them."""

    views: list[int]
    source: Source


class PortablePlan(NamedTuple):
    """The arguments of a plan, which can be sent to Spark's executors."""

    version: str
    views: str
    erasures: list[pyarrow.RecordBatch | None]

    def open(self) -> _kernel.Plan:
        check_version(self.version)
        with explain_kernel_errors():
            return _kernel.Plan(self.views, self.erasures)


@dataclass
class RoundView:
    """One view of a round. `survey` is what the kernel has found in its history."""

    read: ViewRead
    history: ViewHistory
    delays: pyarrow.Table
    erasures: pyarrow.RecordBatch | None
    survey: Json


class Round:
    """Views whose keys are all known. A view that takes a key from a feature needs a later round.

    Args:
        pinned: The manifest whose past must not have changed.
    """

    def __init__(
        self, engine: Engine, views: list[tuple[ViewRead, ViewHistory]], pinned: Manifest | None = None
    ) -> None:
        self._engine = engine
        self._pinned_at = pinned.built_at if pinned else None
        self._pinned_views = {view.name: view for view in pinned.plan.views} if pinned else {}
        self.views = [self._read_small_inputs(read, history) for read, history in views]
        specs = json.dumps(list(map(self._describe, self.views)))
        self.plan = PortablePlan(_kernel.VERSION, specs, [view.erasures for view in self.views])

    def _read_small_inputs(self, read: ViewRead, history: ViewHistory) -> RoundView:
        period = self._engine.period
        source = history.select_erasures(read, period[0])
        erasures = self._engine.read(source).combine_chunks().to_batches() if source else []
        with_erasures = erasures[0] if erasures and len(erasures[0]) else None
        return RoundView(read, history, history.read_delays(read, period), with_erasures, {})

    def _describe(self, view: RoundView) -> Json:
        read, history, period = view.read, view.history, self._engine.period
        spec = kernel_plan.describe_view(read, period, self._engine.columns, view.delays, self._pinned_at)
        if read.has_events:
            events = kernel_plan.describe_events(read, plan_scan(read, history.stream_files, *period))
            return spec | {"history": {"events": events}}
        has_replacements = False
        if read.visibility.known != "served":
            # Before cluster format 7, each row said whether it replaces others.
            replacements = replace(history.select_changes([read], period), flag="_replaces").select([])
            has_replacements = bool(
                read.view.backfills.replacing or len(self._engine.read(replacements, limit=1))
            )
        baselines = history.read_baselines(read)
        pinned = self._pinned_views.get(read.view.name)
        rows = kernel_plan.describe_rows(read, period, baselines, pinned, has_replacements=has_replacements)
        return spec | {"history": {"rows": rows}}

    def list_scans(self) -> list[Scan]:
        """The views of one stream, and the roles of one view, read their history only once."""
        numbers_by_table: dict[int, list[int]] = {}
        for number, view in enumerate(self.views):
            numbers_by_table.setdefault(view.read.view.id, []).append(number)
        scans = []
        for numbers in numbers_by_table.values():
            reads = [self.views[number].read for number in numbers]
            source = self.views[numbers[0]].history.select_changes(reads, self._engine.period)
            scans.append(Scan(numbers, source))
        return scans

    def count_merges(self) -> int:
        """Events that were archived several times are merged before those that have the same id."""
        for view in self.views:
            read, files = view.read, view.history.stream_files
            if read.view.stream.event_id and plan_scan(read, files, *self._engine.period).copied:
                return 2
        return 1 if self.plan.open().needs_merge() else 0

    def list_keys(self) -> Iterator[tuple[str, messages.TrainingKey]]:
        """Yields each join key with the name under which the kernel expects it in the examples."""
        for view in self.views:
            for index, key in enumerate(view.read.view.keys):
                yield kernel_plan.name_key(view.read, index), key

    def list_supplier_reasons(self) -> list[str]:
        """Returns the columns of earlier rounds that say where a key is unavailable."""
        list_reasons = self._engine.columns.list_key_reasons
        return sorted({place.column for _, key in self.list_keys() for place in list_reasons(key.feature)})

    def new_result_schema(self) -> pyarrow.Schema:
        """Returns the columns that the kernel assembles, without `_row`."""
        import pyarrow as pa

        fields = {}
        for read in (view.read for view in self.views):
            for position, column in read.columns.items():
                fields[f"_value{position}"] = to_history_type(FeatureType.parse(column.type))
            fields[kernel_plan.name_reasons(read)] = pa.binary()
            if self._pinned_at is not None:
                fields[kernel_plan.name_added_rows(read)] = pa.int64()
        return pa.schema(fields)

    def conclude(self, surveys: str) -> str:
        """Takes the kernel's surveys, and returns the coverage that it needs for the sweep."""
        for view, found in zip(self.views, json.loads(surveys), strict=True):
            view.survey = found
        return json.dumps(list(map(self._describe_coverage, self.views)))

    def _describe_coverage(self, view: RoundView) -> list[Json]:
        read, history, period = view.read, view.history, self._engine.period
        if not read.has_events:
            first_known = min(read_statistics(history.tables, "min._known_time"), default=NEVER)
            has_older_changes = first_known < find_oldest_needed_time(read, period[0])
            return survey.describe_row_coverage(view.survey, has_older_changes=has_older_changes)
        new_fields = survey.find_new_fields(read, view.survey).items()
        confirmed = {name: time for name, time in new_fields if not self._has_older_values(view, name)}
        scan = plan_scan(read, history.stream_files, *period)
        return survey.describe_event_coverage(read, scan, view.survey, confirmed)

    def _has_older_values(self, view: RoundView, field: str) -> bool:
        """A field that seems new may be rare, or may only have paused, as at night."""
        files = plan_scan(view.read, view.history.stream_files, 0, self._engine.period[1]).event_files
        tables = [table.with_files(files) for table in view.history.tables]
        older = Source(tables, new_changes_schema(view.read), required=field)
        older = older.where(("event_time", "<", view.survey["first"])).select([])
        return len(self._engine.read(older, limit=1)) > 0


def open_plan_without_history(read: ViewRead) -> _kernel.Plan:
    """Returns a plan that knows the features of a stream's view, for questions about single events."""
    history, period = ViewHistory([]), (0, 0)
    spec = kernel_plan.describe_view(read, period, ResultColumns(), history.read_delays(read, period), None)
    spec["history"] = {"events": kernel_plan.describe_events(read, plan_scan(read, [], *period))}
    return PortablePlan(_kernel.VERSION, json.dumps([spec]), [None]).open()
