"""One cluster beside its model. Each operation changes both."""

from __future__ import annotations

import itertools
import re
import time
from collections import defaultdict, deque
from collections.abc import Callable
from dataclasses import dataclass
from datetime import UTC, datetime
from enum import Enum
from pathlib import Path
from typing import Any

import atoll

from .cluster import MAX_FUTURE_SECONDS, Cluster, Setup, Topic
from .model import ENTITY_OF_KIND, Change, Erasures, Feature, Generation, Values, View, parse_seconds

# No other number in the files of the history is near this one.
FIRST_VALUE = 7_000_000

OPERATIONS: dict[str, Callable[..., None]] = {}


def operation[Function: Callable[..., None]](function: Function) -> Function:
    """Lets sequences call a function by its name. The words after the name are its arguments."""
    OPERATIONS[function.__name__] = function
    return function


class Rule(Enum):
    LOOKUP = "lookups equal the model"
    TRAINING = "training sets repeat the lookups"
    ERASURE = "erased values are nowhere"
    EXPORT = "exports and samples equal the lookups"
    REFUSAL = "only what the docs forbid is refused, with a clear message"


class Violation(Exception):
    def __init__(self, rule: Rule, details: str) -> None:
        super().__init__(details)
        self.rule = rule


@dataclass
class Backup:
    """Each view as the backup has it, and as it goes on in the cluster that was backed up."""

    folder: Path
    time: float
    views: list[tuple[View, View]]


@dataclass
class Revision:
    number: int
    views: list[tuple[View, list[Feature], dict[str, str]]]


def to_datetime(seconds: float) -> datetime:
    return datetime.fromtimestamp(seconds, UTC)


class Experiment:
    def __init__(self, folder: Path, setup: Setup, steps: list[str]) -> None:
        self.setup = setup
        self.steps = deque(steps)
        self.started_at = int(time.time())
        self.bucket = folder / "bucket"
        self.bucket.mkdir()
        self._folder = folder
        self._numbers = itertools.count(FIRST_VALUE)
        self.cluster = Cluster(self.new_path(), self.bucket, setup)

        self.views: list[View] = []
        self.revisions: list[Revision] = []
        self.backup: Backup | None = None
        # The last export of each kind of view, with the cells that it has.
        self.exports: dict[str, tuple[Path, View]] = {}
        self.topic: Topic | None = None
        self.records: list[tuple[int, Change]] = []
        self.erasures = Erasures()
        self.values_by_key: defaultdict[int, set[Any]] = defaultdict(set)
        self.erased_values: set[Any] = set()

    @property
    def client(self) -> atoll.Client:
        return self.cluster.client

    @property
    def live_views(self) -> list[View]:
        return [view for view in self.views if view.state == "live"]

    def find_view(self, label: str, state: str = "live") -> View | None:
        labels = (label, f"{label}@1")
        return next((view for view in self.views if view.label in labels and view.state == state), None)

    def run_next_step(self) -> None:
        """An operation on a view that does not exist does nothing, so any steps can be left out."""
        name, *words = self.steps.popleft().split()
        if name in ("create", "purge") or not words or words[0].split("@")[0] not in ENTITY_OF_KIND:
            OPERATIONS[name](self, *words)
        elif view := self.find_view(words[0]):
            OPERATIONS[name](self, view, *words[1:])

    def attempt(self, call: Callable[[], object], *, must_fail: bool = False, may_fail: bool = False) -> bool:
        """Returns whether a call was accepted."""
        try:
            call()
        except atoll.Error as error:
            is_unclear = re.search("(?i)internal|panic", str(error)) or isinstance(
                error, atoll.DeadlineExceeded
            )
            if is_unclear or not (must_fail or may_fail):
                raise Violation(Rule.REFUSAL, f"refused: {error}") from None
            return False
        if must_fail:
            raise Violation(Rule.REFUSAL, "accepted, but the docs say that it is refused")
        return True

    def new_number(self) -> int:
        return next(self._numbers)

    def new_path(self, suffix: str = "") -> Path:
        return self._folder / f"{self.new_number()}{suffix}"

    def new_values(self, view: View, key: int, mask: str) -> Values:
        """For each feature in turn, the mask has `v` for a new value, `n` for a null, or `-` for nothing."""
        values: Values = {}
        for index, (kind, letter) in enumerate(zip(view.types, itertools.cycle(mask))):
            number = self.new_number()
            by_type = {
                "int32": number,
                "int64": number + 2**40,
                "float32": number + 0.5,
                "float64": number + 0.1,
            }
            value = by_type.get(kind, f"secret{number}")
            if view.erasures is self.erasures:
                self.values_by_key[key].add(value)
            if letter != "-":
                values[index] = value if letter == "v" else None
        return values

    def to_event_time(self, age: str) -> float:
        """Rows of the same age have the same event time, so their order of arrival decides."""
        if age == "soon":
            return round(time.time(), 3) + 0.99 * MAX_FUTURE_SECONDS
        return round(time.time(), 3) - 0.001 if age == "now" else self.started_at + parse_seconds(age)

    def to_row(self, view: View, key: int, event_time: float, values: Values) -> dict[str, Any]:
        names = ["x"] if view.has_events else view.names
        named = {names[index]: value for index, value in values.items()}
        return view.join_keys(key) | named | {"event_time": to_datetime(event_time)}

    def record(
        self, view: View, key: int, event_time: float, values: Values | None, into: Generation | None = None
    ) -> None:
        """Adds a change to the model that the cluster has just acknowledged."""
        now = time.time()
        if values and event_time <= view.erasures.through.get(key, 0):
            self.erased_values |= set(values.values()) - {None}
            return
        change = Change(now if view.kind == "last" else event_time, now, values, self.cluster.region)
        (view.generation() if into is None else into)[key].append(change)
