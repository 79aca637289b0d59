"""What Atoll should return, computed from lists of all changes. Times are seconds since 1970."""

from __future__ import annotations

import math
from collections import defaultdict
from dataclasses import dataclass, field
from typing import Any

NEVER = math.inf
KEYS = [1, 2, 3]

# The entity of each kind of view.
ENTITY_OF_KIND = {
    "plain": "user",
    "last": "user",  # with `order_by: write_time`
    "total": "user",  # with `combine: sum`
    "clicks": "user",  # an aggregate view
    "topic": "user",  # with a Kafka source
    "pair": "user_category",  # with `part_of: user`
    "spread": "user_tag",  # the same, but sharded by both keys
    "kept": "user_day",  # with `part_of: none`
    "small": "place",  # on every node
    "world": None,
}

SECOND_KEY_OF_KIND = {"pair": "category", "spread": "tag", "kept": "day"}

# The values of a write by the index of their feature. An event has one value.
Values = dict[int, Any]


def parse_seconds(text: str) -> int:
    return int(text[:-1]) * {"s": 1, "m": 60, "h": 3600, "d": 86400}[text[-1]]


@dataclass
class Change:
    """A write, an event, or a deletion, whose `values` are None.

    Attributes:
        undone_at: For a loaded event: when its load was undone.
    """

    event_time: float
    known_time: float
    values: Values | None
    region: int = 0
    is_backfill: bool = False
    undone_at: float = NEVER


# The changes of each key.
Generation = defaultdict[int, list[Change]]


def new_generation() -> Generation:
    return defaultdict(list)


class Erasures:
    """Until when each key is erased, which is `NEVER` while it is blocked.

    No copy of a view has its own, so only a lift can take one back.
    """

    def __init__(self) -> None:
        self.through: dict[int, float] = {}

    def __deepcopy__(self, memo: object) -> Erasures:
        return self


@dataclass
class Feature:
    """The last of its `names` is the present one. A feature that the definitions omit is still served."""

    names: list[str]
    settings: dict[str, Any]
    is_listed: bool = True


@dataclass
class Lookup:
    """A lookup that a training set must repeat. If it `may_be_in_gap`, that may refuse it instead."""

    time: float
    region: int
    may_be_in_gap: bool


@dataclass(eq=False)
class View:
    """One version of a view.

    Attributes:
        switches: From when on each generation was served.
        previous: The generation to which an undo returns.
        state: "live", "removed" while a rollback can bring it back, or "dropped".
        has_lasting_gap: Whether the history may lack changes that also matter to future lookups.
        deletions: For an aggregate view, where a deletion covers the events that were dated or accepted
            before it.
    """

    kind: str
    version: int
    features: list[Feature]
    erasures: Erasures
    settings: dict[str, str] = field(default_factory=dict)
    switches: list[tuple[float, Generation]] = field(default_factory=lambda: [(0, new_generation())])
    previous: Generation | None = None
    lookups: list[Lookup] = field(default_factory=list)
    state: str = "live"
    is_being_replaced: bool = False
    has_lasting_gap: bool = False
    deletions: Erasures = field(default_factory=Erasures)

    @property
    def label(self) -> str:
        return f"{self.kind}@{self.version}"

    @property
    def service(self) -> str:
        return f"{self.kind}_{self.version}"

    @property
    def entity(self) -> str | None:
        return ENTITY_OF_KIND[self.kind]

    @property
    def keys(self) -> list[int]:
        return KEYS if self.entity else [0]

    @property
    def names(self) -> list[str]:
        return [feature.names[-1] for feature in self.features]

    @property
    def types(self) -> list[str]:
        """The types of the values in a write."""
        return ["int64"] if self.has_events else [feature.settings["type"] for feature in self.features]

    @property
    def has_history(self) -> bool:
        return self.settings.get("history") != "none"

    @property
    def has_events(self) -> bool:
        return self.kind == "clicks"

    def join_keys(self, key: int) -> dict[str, Any]:
        if self.kind in SECOND_KEY_OF_KIND:
            return {"k": key, SECOND_KEY_OF_KIND[self.kind]: "books"}
        return {"k": key} if self.entity else {}

    def generation(self, at: float = NEVER) -> Generation:
        return [generation for since, generation in self.switches if since <= at][-1]

    def find_loaded_event(self) -> Change | None:
        """A sequence loads at most one event into each aggregate view."""
        changes = (change for of_key in self.generation().values() for change in of_key)
        return next((change for change in changes if self.has_events and change.is_backfill), None)

    def is_blocked(self, key: int) -> bool:
        return self.erasures.through.get(key) == NEVER

    def is_erased(self, key: int, event_time: float) -> bool:
        return event_time <= max(self.erasures.through.get(key, 0), self.deletions.through.get(key, 0))

    def is_fresh(self, event_time: float, at: float) -> bool:
        return "ttl" not in self.settings or event_time >= at - parse_seconds(self.settings["ttl"])

    def list_visible(self, key: int, at: float, with_backfills: bool) -> list[Change]:
        """Returns the changes that count at a time, the winner last."""

        def counts(change: Change) -> bool:
            date = min(change.event_time, change.known_time) if self.has_events else change.event_time
            if self.is_erased(key, date):
                return False
            # Loaded events are served from their load on, and training sets see them from their own time.
            if self.has_events and change.is_backfill:
                if with_backfills:
                    return change.undone_at == NEVER
                return change.known_time <= at < change.undone_at
            return change.known_time <= at and (with_backfills or not change.is_backfill)

        changes = filter(counts, self.generation(at)[key])
        return sorted(changes, key=lambda change: (change.event_time, change.known_time))

    def list_cells(self, key: int, at: float, with_backfills: bool = False) -> list[Change]:
        """Returns the winning value of each feature as a change. With `combine`, each region has one."""
        cells: dict[tuple[int, int | None], Change] = {}
        for change in self.list_visible(key, at, with_backfills):
            if change.values is None:
                cells.clear()
                continue
            for index, value in change.values.items():
                region = change.region if "combine" in self.features[index].settings else None
                cells[index, region] = Change(change.event_time, 0, {index: value}, change.region)
        return list(cells.values())

    def row(
        self, key: int, at: float, *, with_backfills: bool = False, with_defaults: bool = True
    ) -> list[Any]:
        """Returns the features of a key at a time, under today's TTL and defaults."""
        row = []
        for index, feature in enumerate(self.features):
            default = feature.settings.get("default") if with_defaults else None
            if self.has_events:
                row.append(_aggregate(self.list_visible(key, at, with_backfills), feature, at, default))
                continue
            fresh = [
                cell.values[index]
                for cell in self.list_cells(key, at, with_backfills)
                if cell.values and index in cell.values and self.is_fresh(cell.event_time, at)
            ]
            row.append(_combine(fresh) if fresh else default)
        return row


def _combine(values: list[Any]) -> Any:
    present = [value for value in values if value is not None]
    return sum(present) if len(present) > 1 else next(iter(present), None)


def _aggregate(events: list[Change], feature: Feature, at: float, default: Any) -> Any:
    """No event of a sequence is near the start of a window, so the model needs no hops."""
    start = at - parse_seconds(feature.settings["window"])
    values = [event.values[0] for event in reversed(events) if event.values and event.event_time > start]
    values = [value for value in values if value is not None]
    match feature.settings["aggregate"]:
        case "count":
            return len(values)
        case "sum":
            return sum(values)
        case "min":
            return min(values, default=default)
        case "max":
            return max(values, default=default)
        case _:
            return values[: feature.settings["n"]]
