"""Warns of examples from a time when a view counted its events late.

The history does not say which keys a late follower concerned, or a late shard from before a restore into
another number of shards. All keys get the longest delay, so an example may lack events that lookups had
counted.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

import numpy as np

from .._data.features import NEVER, format_micros
from .._display import format_count
from .._scans.stream_timeline import Period
from .._scans.view_read import ViewRead
from ..errors import warn

if TYPE_CHECKING:
    import pyarrow

# Shorter delays are normal during a failover or a restart.
MIN_OUTAGE_MICROS = 60_000_000


def find_outages(read: ViewRead, delays: pyarrow.Table, earliest: int) -> list[Period]:
    """Returns the periods in which some events were not counted yet, without overlaps and in their order."""
    if not len(delays):
        return []
    starts, ends, streams = (
        delays[name].cast("int64").fill_null(-1).to_numpy()
        for name in ("first_known_time", "arrival_time", "stream_id")
    )
    has_unknown_keys = (streams == read.view.id) | (
        starts < (read.sharding.since_us if read.sharding else NEVER)
    )
    rows = np.flatnonzero(has_unknown_keys & (ends >= earliest) & (ends - starts >= MIN_OUTAGE_MICROS))
    outages: list[Period] = []
    for start, end in sorted(zip(starts[rows].tolist(), ends[rows].tolist())):
        if outages and start <= outages[-1][1]:
            outages[-1] = (outages[-1][0], max(outages[-1][1], end))
        else:
            outages.append((start, end))
    return outages


def warn_of_outages(
    view: str, outages: list[Period], count_examples: Callable[[list[Period]], list[int]]
) -> None:
    counts = count_examples(outages) if outages else []
    affected = [outage for outage, count in zip(outages, counts) if count]
    if not affected:
        return
    start, end = map(format_micros, affected[0])
    others = f" and in {format_count(len(affected) - 1, 'later period')}" if affected[1:] else ""
    warn(
        f"view {view} counted some events late from {start} to {end}{others}. The history does not say for"
        f" which keys, so {format_count(sum(counts), 'example')} may lack events that lookups had counted."
        " Drop these examples, or use client.logged_features"
    )
