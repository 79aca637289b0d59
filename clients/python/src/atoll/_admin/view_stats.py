"""What a view contains."""

from __future__ import annotations

import json
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from html import escape
from typing import Any

import numpy as np

from .. import _messages as messages
from .._display import format_count, to_html_table, to_text_table
from .._rpc.calls import Method, Operation
from .._rpc.core import Core, check_view
from ..errors import InvalidArgument, require_type

VIEW_STATS = Method("/atoll.v1.AdminService/ViewStats", messages.ViewStatsResponse)

# The server's limit for a sample.
SAMPLE_ROWS = 1_000

EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
QUANTILES = ("min", "25 %", "median", "75 %", "max")


@dataclass(frozen=True)
class FeatureStats:
    """Statistics for one feature, computed from a sample of the view's rows.

    Attributes:
        type: The feature's type, such as "int64".
        null_share: The fraction of sampled rows, from 0 to 1, in which the feature is null, was never written
            or has expired. None if the sample is empty.
        quantiles: The minimum, the three quartiles and the maximum of the feature's finite values. Empty if
            the sample contains no finite numbers.
    """

    type: str
    null_share: float | None
    quantiles: list[float]


@dataclass(frozen=True)
class ViewStats:
    """Statistics for a view in the gateway's region, from `Client.stats`. Print them to see a table.

    Attributes:
        view: The name of the view.
        rows: The number of stored rows. Expired rows count until they are purged, and deleted rows do not
            count.
        bytes: The size of one copy of the view's data, in bytes.
        newest_event_time: The latest event time in the view, or None.
        is_fresh: Whether the newest event time meets the view's `freshness` setting. None if the view does
            not set `freshness`.
        sampled_rows: The size of the sample, which contains up to 1,000 unexpired rows.
        features: The `FeatureStats` for each feature name, computed from the sample.
        last_write: When a row last changed. After the nodes restart, this time is estimated from a sample of
            the rows until a row changes again.
        writes_last_hour: The number of rows that writes from any region changed in the last hour.
        lookups_last_hour: The number of lookups that this region answered in the last hour. A node that
            restarts loses its part of this count and of `writes_last_hour`.
        warnings: One for each `where` that matches no event of any sampled key, although events arrive.
    """

    view: str
    rows: int
    bytes: int
    newest_event_time: datetime | None
    is_fresh: bool | None
    sampled_rows: int
    features: dict[str, FeatureStats]
    last_write: datetime | None
    writes_last_hour: int
    lookups_last_hour: int
    warnings: list[str]

    def __str__(self) -> str:
        warnings = "".join(f"\n! {warning}" for warning in self.warnings)
        return f"{self._summarize()}\n\n{to_text_table(self._list_features())}{warnings}"

    def _repr_html_(self) -> str:
        warnings = "".join(f"<p>{escape(warning)}</p>" for warning in self.warnings)
        return f"<p>{escape(self._summarize())}</p>{to_html_table(self._list_features())}{warnings}"

    def _summarize(self) -> str:
        freshness = {True: ", within its freshness", False: ", NOT within its freshness", None: ""}
        return (
            f"{self.view}: {format_count(self.rows, 'row')}, {format_count(self.bytes, 'byte')}, newest"
            f" event time {self.newest_event_time}{freshness[self.is_fresh]}, last write {self.last_write}."
            f" In the last hour: {format_count(self.writes_last_hour, 'row')} written,"
            f" {format_count(self.lookups_last_hour, 'lookup')}. Statistics from"
            f" {format_count(self.sampled_rows, 'sampled row')}:"
        )

    def _list_features(self) -> list[dict[str, Any]]:
        return [
            {"feature": name, "type": it.type, "null share": it.null_share}
            | dict(zip(QUANTILES, [f"{value:g}" for value in it.quantiles] or [None] * len(QUANTILES)))
            for name, it in self.features.items()
        ]


def new_view_stats(response: messages.ViewStatsResponse) -> ViewStats:
    features = {
        it.name: FeatureStats(
            it.type,
            it.null_share if it.HasField("null_share") else None,
            np.frombuffer(b"".join(it.quantiles), "<f8").tolist(),
        )
        for it in response.features
    }
    has_time = response.HasField("newest_event_time_us")
    return ViewStats(
        response.view,
        response.rows,
        response.bytes,
        EPOCH + timedelta(microseconds=response.newest_event_time_us) if has_time else None,
        response.is_fresh if response.HasField("is_fresh") else None,
        response.sampled_rows,
        features,
        EPOCH + timedelta(microseconds=response.last_write_us)
        if response.HasField("last_write_us")
        else None,
        response.writes_last_hour,
        response.lookups_last_hour,
        list(response.warnings),
    )


def read_stats(core: Core, view: str, timeout: float) -> Operation[ViewStats]:
    check_view(view)
    request = messages.ViewStatsRequest(project=core.project, view=view)
    return new_view_stats((yield from core.call(VIEW_STATS, request, timeout)))


def read_sample(core: Core, view: str, rows: int, timeout: float) -> Operation[list[dict[str, Any]]]:
    check_view(view)
    require_type("rows", rows, (int,), "give a number of rows")
    if not 0 <= rows <= SAMPLE_ROWS:
        raise InvalidArgument(
            f"rows is {rows}; a sample can contain at most {SAMPLE_ROWS:,} rows", argument="rows"
        )
    request = messages.ViewStatsRequest(project=core.project, view=view, sample_rows=rows)
    response = yield from core.call(VIEW_STATS, request, timeout)
    return [json.loads(row) for row in response.sample]
