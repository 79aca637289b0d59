"""Which columns of a view a training set computes, and which changes its examples see."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Literal

from .. import _messages as messages

Known = Literal["available", "served", "event"]

# A write of another region that took longer than this to arrive has a row in the table of delays.
EXPECTED_DELAY_MICROS = 1_000_000


@dataclass(frozen=True)
class Visibility:
    """Decides from when on examples see a change.

    Attributes:
        region: The id of the region whose lookups are repeated.
        regions: The ids of all regions, in ascending order.
        has_delays: Whether the writes of other regions take time to arrive, and events to be counted.
        sees_early_arrivals: Whether a change that is dated ahead counts from its arrival, as in a lookup.
            This is always so for "served".
    """

    known: Known
    region: int
    regions: list[int]
    has_delays: bool = True
    sees_early_arrivals: bool = False

    @property
    def needs_delays(self) -> bool:
        return self.needs_follower_delays and len(self.regions) > 1

    @property
    def needs_follower_delays(self) -> bool:
        """Whether it matters when the views of a stream have counted its events."""
        return self.has_delays and self.known != "event"


@dataclass(frozen=True)
class ViewRead:
    """Some columns of one view, by their positions in the training set.

    Attributes:
        folded_through: Up to this time, retention has kept only the changes that still decided a value.
        baseline_ends: The times after which some lost changes no longer count, in ascending order.
        sharding: For a view of a stream, how to find a key's shard. None: all keys wait for the slowest one.
        corrections: Today's expressions of the fields for which a manifest has pinned others.
    """

    view: messages.TrainingView
    columns: dict[int, messages.TrainingColumn]
    visibility: Visibility
    folded_through: int = 0
    baseline_ends: tuple[int, ...] = ()
    sharding: messages.ViewSharding | None = None
    corrections: Mapping[str, messages.FieldExpression] = field(default_factory=dict)

    @property
    def has_events(self) -> bool:
        return self.view.HasField("events")
