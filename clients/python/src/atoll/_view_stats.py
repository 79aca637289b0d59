"""What a view contains."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime, timedelta, timezone
from html import escape
from typing import Any

import numpy as np

from . import _messages as messages
from ._display import to_html_table, to_text_table

EPOCH = datetime(1970, 1, 1, tzinfo=timezone.utc)
QUANTILES = ("min", "25 %", "median", "75 %", "max")


@dataclass(frozen=True)
class FeatureStats:
    """The values of a feature in a sample of rows.

    Attributes:
        null_share: The share of rows in which it is null, was never set, or is past the ttl. None if the
            sample is empty.
        quantiles: Of its finite numbers: the minimum, the three quartiles and the maximum. Empty if it has
            none.
    """

    type: str
    null_share: float | None
    quantiles: list[float]


@dataclass(frozen=True)
class ViewStats:
    """The rows of a view in the gateway's region. It prints as a table.

    Attributes:
        rows: Rows past their ttl count until they are purged; deleted rows do not.
        bytes: The size of one replica's records.
        last_write: When a row last changed. If none has since the nodes started: the last in the sample.
        writes_last_hour, lookups_last_hour: The rows that changed, by writes of any region, and the lookups
            that this region answered. A node that restarts begins at zero.
        is_fresh: Whether the newest event time is within the `freshness` of the view; None if it has none.
        sampled_rows: The rows that `features` describes: at most 1,000, without those past their ttl.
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

    def __str__(self) -> str:
        return f"{self._summarize()}\n\n{to_text_table(self._list_features())}"

    def _repr_html_(self) -> str:
        return f"<p>{escape(self._summarize())}</p>{to_html_table(self._list_features())}"

    def _summarize(self) -> str:
        freshness = {True: ", within its freshness", False: ", NOT within its freshness", None: ""}
        return (
            f"{self.view}: {self.rows:,} rows, {self.bytes:,} bytes, newest event time"
            f" {self.newest_event_time}{freshness[self.is_fresh]}, last write {self.last_write}."
            f" In the last hour: {self.writes_last_hour:,} rows written, {self.lookups_last_hour:,} lookups."
            f" Of {self.sampled_rows:,} sampled rows:"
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
    )
