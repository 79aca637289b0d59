"""The result of a comparison between logged lookups and the history, as numbers and as a page."""

from __future__ import annotations

import os
from dataclasses import dataclass
from html import escape
from pathlib import Path
from typing import TYPE_CHECKING, Any

import numpy as np

from .. import _messages as messages
from .._data.features import format_micros
from .._data.frames import require_package
from .._display import format_count, to_html_table, to_text_table

if TYPE_CHECKING:
    import pandas
    import pyarrow

CAUSES = ("unexplained", "backfill", "in_flight", "unavailable", "gap", "definitions", "erased", "rounding")

# The page lists this many unexplained differences.
LISTED_DIFFERENCES = 100

# The server keeps the counts of this many features for the console.
RECORDED_FEATURES = 50

# From this index on, a feature counts as drifted.
DRIFT_LIMIT = 0.25

# With fewer values, chance alone can give a large index. `features/statistics/src/drift.rs` does the same.
MIN_SAMPLES = 200

# An empty bin counts as this share, because the index would be infinite.
MIN_SHARE = 1e-4

# The colors and sizes are those of the console.
STYLE = """
:root { color-scheme: light dark; --line: light-dark(#dde3e7, #2a3842); --muted: light-dark(#566671, #9dadb8);
  --surface: light-dark(#fff, #162027) }
body { max-width: 76rem; margin: 0 auto; padding: 1.5rem 2rem; font: 14px/1.5 Inter, system-ui, sans-serif;
  background: light-dark(#f6f8f9, #0e151a); color: light-dark(#17232b, #e4ebef) }
h1 { font-size: 1.5rem; margin: 0 } h2 { font-size: 1rem; margin-top: 1.5rem }
small, th { color: var(--muted) }
.table, figure { border: 1px solid var(--line); border-radius: .5rem; background: var(--surface) }
.table { overflow-x: auto }
table { width: 100%; border-collapse: collapse; font-variant-numeric: tabular-nums }
td, th { padding: .5rem .75rem; text-align: right } :is(td, th):first-child { text-align: left }
th { font-size: .75rem; font-weight: 500 } td { border-top: 1px solid var(--line) }
.figures { display: grid; grid-template-columns: repeat(auto-fill, minmax(22rem, 1fr)); gap: 1rem }
figure { margin: 0; padding: 1rem } figcaption { margin-bottom: .5rem; overflow-wrap: anywhere }
svg text { fill: var(--muted); font-size: 12px }
.baseline { fill: #8795a0; color: var(--muted) }
.recent { fill: #12939a; color: light-dark(#086b72, #5ccfd0) }
.notice { padding: .5rem .75rem; border-left: 3px solid; border-radius: .25rem }
.badge { padding: 0 .5rem; border-radius: 1rem; font-size: .75rem; white-space: nowrap }
.good { color: light-dark(#17683f, #73d59e); background: light-dark(#e0f3e7, #143225) }
.bad { color: light-dark(#ab2323, #ff9a90); background: light-dark(#fde6e4, #411d1c) }
.neutral { color: var(--muted); background: light-dark(#eef2f4, #202c35) }
"""


@dataclass(frozen=True)
class Histogram:
    """How many served values each bin has, in the baseline and in the period of the report."""

    quantity: str
    labels: list[str]
    baseline: list[int]
    recent: list[int]

    @property
    def stability_index(self) -> float | None:
        """The population stability index; None if a period has no values."""
        if not sum(self.baseline) or not sum(self.recent):
            return None
        old, new = (np.maximum(_to_shares(counts), MIN_SHARE) for counts in (self.baseline, self.recent))
        return float(((new - old) * np.log(new / old)).sum())

    @property
    def has_enough_values(self) -> bool:
        old, new = sum(self.baseline), sum(self.recent)
        return old * new >= MIN_SAMPLES * (old + new) > 0

    def to_badge(self) -> str:
        index = self.stability_index
        if index is None or not self.has_enough_values:
            return '<span class="badge neutral">too few values</span>'
        tone, state = ("bad", "drifted") if index >= DRIFT_LIMIT else ("good", "stable")
        return f'<span class="badge {tone}">{state}: {index:.2f}</span>'

    def to_svg(self) -> str:
        periods = {"baseline": _to_shares(self.baseline), "recent": _to_shares(self.recent)}
        shapes = []
        for number, label in enumerate(self.labels):
            top = 22 * number
            shapes.append(f'<text x="115" y="{top + 13}" text-anchor="end">{escape(label[:18])}</text>')
            for offset, (period, shares) in zip((0, 9), periods.items()):
                size = f'width="{200 * shares[number]:.1f}" height="8"'
                title = f"<title>{period}: {shares[number]:.1%}</title>"
                shapes.append(f'<rect class="{period}" x="120" y="{top + offset}" {size}>{title}</rect>')
        return f'<svg role="img" width="320" height="{22 * len(self.labels)}">{"".join(shapes)}</svg>'


@dataclass(frozen=True)
class FeatureSkew:
    name: str
    values: int
    causes: dict[str, int]
    histogram: Histogram
    other_keys: int = 0
    not_compared: int = 0

    @property
    def severity(self) -> tuple[int, int, float]:
        """Orders features by their unexplained differences, then by all differences, and then by drift."""
        drift = self.histogram.stability_index if self.histogram.has_enough_values else None
        return self.causes.get("unexplained", 0), sum(self.causes.values()), drift or 0.0


class SkewReport:
    """The training-serving skew and the drift of a service's features, from `Client.skew_report`.

    When a served value differs from the value in a training set, the report assigns one of these causes:

    - `backfill`: The training set uses a backfilled value, which lookups never return, or a synced one that
      lookups had not got yet. Write backfilled values with `Client.write` too, and run `Client.sync` as soon
      as a period is due.
    - `in_flight`: The served and the training value differ because of writes that were still in transit
      during the lookup. A write counts as in transit for the replication lag plus two seconds.
    - `unavailable`: A failure kept the lookup from reading the value.
    - `gap`: The history is missing changes from that time.
    - `definitions`: The feature, its TTL or its default changed after the lookup, or the lookup used
      `defaults=False`.
    - `erased`: The key was erased, or the value may contain an erased key's data. `differences` then
      shows neither the key nor the served value.
    - `rounding`: Serving and training added the same floats in a different order, so the sums were rounded
      differently. This affects only views that store plain sums of floats.
    - `unexplained`: No other cause applies. Please report such a difference as a bug.

    Computed features are not logged, so the report computes them again from the logged inputs. A difference
    gets the cause of the inputs that differ. Likewise, if a key comes from a feature and the training set
    has another key, the difference gets the cause of that feature.

    Attributes:
        unexplained: The number of unexplained differences.
        drift: Each feature's population stability index (PSI), which measures how much its distribution has
            changed since the baseline period. Values above 0.25 are commonly considered large. The index is
            None if either period contains no lookups.
        differences: An Arrow table with one row for each difference, and the columns `feature`, `key`,
            `time`, `region`, `served`, `trained` and `cause`. For a service with computed features or keys
            from features, `inputs` names the features from which a difference comes, and `trained_key` is
            the training set's key if the lookup used another one.
        other_keys: For each feature that a lookup read with another key than the training set does, how
            often that happened, even if the values were equal.
        not_compared: For each feature of which some values could not be compared, how many. This happens
            if the log lacks an input of a computed feature, or the feature that supplies a key.
    """

    def __init__(
        self, service: str, start: int, end: int, features: list[FeatureSkew], differences: pyarrow.Table
    ) -> None:
        self._title = f"{service} from {format_micros(start)[:19]} to {format_micros(end)[:19]} UTC"
        self._start = start
        self._end = end
        self._features = features
        self._worst_first = sorted(features, key=lambda feature: feature.severity, reverse=True)
        self.differences = differences
        self.unexplained = sum(feature.causes.get("unexplained", 0) for feature in features)
        self.drift = {feature.name: feature.histogram.stability_index for feature in features}
        self.other_keys = {feature.name: feature.other_keys for feature in features if feature.other_keys}
        self.not_compared = {
            feature.name: feature.not_compared for feature in features if feature.not_compared
        }

    def __repr__(self) -> str:
        return f"<SkewReport: {self._summarize()}>"

    def __str__(self) -> str:
        return "\n".join(
            [self._title, self._summarize(), "", to_text_table(self._list_features(self._features))]
        )

    def to_pandas(self) -> pandas.DataFrame:
        """Returns a DataFrame that shows each feature's drift, and how many values differed and why."""
        require_package("pandas")
        import pandas as pd

        return pd.DataFrame(self._list_features(self._features)).set_index("feature")

    def to_html(self, path: str | os.PathLike[str]) -> None:
        """Writes the report to a self-contained HTML file with plots, with the worst features first.

        The HTML file contains join keys and feature values, so share it as carefully as the data itself.
        """
        is_unexplained = [cause == "unexplained" for cause in self.differences["cause"].to_pylist()]
        unexplained = self.differences.filter(np.array(is_unexplained, bool))[:LISTED_DIFFERENCES]
        figures = [
            f"<figure><figcaption><b>{escape(feature.name)}</b> <small>{feature.histogram.quantity}</small>"
            f" {feature.histogram.to_badge()}</figcaption>{feature.histogram.to_svg()}</figure>"
            for feature in self._worst_first
        ]
        parts = [
            '<!doctype html><html lang="en"><meta charset="utf-8">',
            '<meta name="viewport" content="width=device-width, initial-scale=1">',
            f"<title>Skew of {escape(self._title)}</title>",
            f"<style>{STYLE}</style><h1>Skew of {escape(self._title)}</h1>",
            f'<p class="notice {"bad" if self.unexplained else "good"}">{self._summarize()}.</p>',
            f'<div class="table">{to_html_table(self._list_features(self._worst_first))}</div>',
        ]
        if self.unexplained:
            parts.append("<h2>The first unexplained differences</h2>")
            parts.append(f'<div class="table">{to_html_table(unexplained.to_pylist())}</div>')
        parts += [
            "<h2>Drift</h2><p>The shares of served values",
            '<b class="baseline">in the baseline</b> (upper bars)',
            'and <b class="recent">in this period</b> (lower bars).</p>',
            f'<div class="figures">{"".join(figures)}</div>',
        ]
        Path(path).write_text("\n".join(parts), "utf-8")

    def _to_summary(self) -> messages.SkewSummary:
        """Returns the counts for the console, without keys and values."""
        differing = [feature for feature in self._worst_first if feature.causes][:RECORDED_FEATURES]
        return messages.SkewSummary(
            start_us=self._start,
            end_us=self._end,
            values=sum(feature.values for feature in self._features),
            differences=len(self.differences),
            unexplained=self.unexplained,
            features=[
                messages.SkewedFeature(name=feature.name, values=feature.values, causes=feature.causes)
                for feature in differing
            ],
        )

    def _summarize(self) -> str:
        values = sum(feature.values for feature in self._features)
        summary = (
            f"{format_count(len(self.differences), 'difference')} in {format_count(values, 'value')},"
            f" {self.unexplained:,} unexplained"
        )
        if skipped := sum(self.not_compared.values()):
            summary += f"; {format_count(skipped, 'value')} not compared, because the log lacks an input"
        return summary

    def _list_features(self, features: list[FeatureSkew]) -> list[dict[str, Any]]:
        has_derived = "inputs" in self.differences.column_names
        return [
            {"feature": feature.name, "values": feature.values}
            | {cause: feature.causes.get(cause, 0) for cause in CAUSES}
            | ({"other_key": feature.other_keys, "not_compared": feature.not_compared} if has_derived else {})
            | {"drift": self.drift[feature.name]}
            for feature in features
        ]


def _to_shares(counts: list[int]) -> list[float]:
    return [count / max(sum(counts), 1) for count in counts]
