"""The builds that compute the views of a stream, and how the client waits for them."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import datetime, timedelta
from functools import partial
from importlib.util import find_spec

from .. import _messages as messages
from .._data.durations import parse_seconds
from .._data.features import EPOCH
from .._rpc.calls import Method, Operation, Pause
from .._rpc.core import Core
from ..errors import DeadlineExceeded, Error, Overloaded, Unavailable, require_type, warn

LIST_BUILDS = Method("/atoll.v1.AdminService/ListBuilds", messages.ListBuildsResponse)

# The time limit for each call of a client that waits for builds.
LIST_BUILDS_SECONDS = 10.0

POLL_SECONDS = 0.25

# Atoll retries a build that fails, and a failover takes seconds. A problem that lasts longer needs a person.
PROBLEM_SECONDS = 60.0

# A shorter wait shows no progress.
PROGRESS_DELAY_SECONDS = 2.0


@dataclass(frozen=True)
class BuildStatus:
    """Says whether lookups of an aggregate view reflect the view's definition and all loads.

    Attributes:
        view: The view, as "view@version".
        stream: The name of the stream that feeds the view, or None for a view with inline `events`.
        is_building: Whether Atoll is still computing the view. Lookups return the old totals meanwhile.
        progress: The share of the build that is done, from 0 to 1.
        began_at: When the build began, or None.
        waiting_for: The regions whose events the build still lacks.
        problem: Why the build makes no progress, or None. Atoll keeps trying.
        unavailable_features: The features that lookups report as `UNAVAILABLE` until the build is done.
        complete_from: The time from which the served totals contain all events. A window that begins earlier
            may undercount. None until the view's first build is done. A load moves this time back only if it
            leaves no hole. If you create a stream at 14:00 and load a year up to midnight, the year counts,
            but this time stays at 14:00 until you also load the 14 hours between.
        warnings: What the build of the served totals has left out, such as texts too long for a list.
    """

    view: str
    stream: str | None
    is_building: bool
    progress: float
    began_at: datetime | None
    waiting_for: list[str]
    problem: str | None
    unavailable_features: list[str]
    complete_from: datetime | None
    warnings: list[str]


def new_build_status(status: messages.ViewBuildStatus) -> BuildStatus:
    def read_time(field: str) -> datetime | None:
        return EPOCH + timedelta(microseconds=getattr(status, field)) if status.HasField(field) else None

    return BuildStatus(
        view=status.view,
        stream=status.stream or None,
        is_building=status.is_building,
        progress=status.progress if status.is_building else 1.0,
        began_at=read_time("began_at_us"),
        waiting_for=list(status.waiting_for),
        problem=status.problem or None,
        unavailable_features=list(status.unavailable_features),
        complete_from=read_time("complete_from_us"),
        warnings=list(status.warnings),
    )


def poll_builds(
    list_builds: Callable[[], Operation[list[BuildStatus]]], timeout: float, *, progress: bool
) -> Operation[None]:
    """Ends when none of the listed views is being built, and warns of what their builds have left out."""
    healthy_at = time.monotonic()
    deadline = healthy_at + timeout
    with _display_progress(is_wanted=progress) as show:
        while True:
            try:
                builds = yield from list_builds()
            except DeadlineExceeded, Overloaded, Unavailable:
                if time.monotonic() >= min(deadline, healthy_at + PROBLEM_SECONDS):
                    raise
                yield Pause(POLL_SECONDS)
                continue
            running = [build for build in builds if build.is_building]
            if not running:
                for build in builds:
                    for warning in build.warnings:
                        warn(warning)
                return
            show(sum(build.progress for build in builds) / len(builds))
            stuck = next((build for build in running if build.problem), None)
            now = time.monotonic()
            if now >= deadline:
                raise DeadlineExceeded(_describe_unfinished(stuck or running[0]), reason="DEADLINE")
            if stuck is None:
                healthy_at = now
            elif now >= healthy_at + PROBLEM_SECONDS:
                raise Error(_describe_unfinished(stuck))
            yield Pause(POLL_SECONDS)


def _describe_unfinished(build: BuildStatus) -> str:
    state = f"the build of view {build.view} is {build.progress:.0%} done"
    if build.problem:
        state += f", and makes no progress: {build.problem}"
    elif build.waiting_for:
        state += f", and lacks the events of {', '.join(build.waiting_for)}"
    return f"{state}. Atoll continues the build, so you can call wait_for_builds again"


@contextmanager
def _display_progress(*, is_wanted: bool) -> Iterator[Callable[[float], object]]:
    """Yields a function that shows a share from 0 to 1. tqdm comes only with the extra `history`."""
    if not is_wanted or find_spec("tqdm") is None:
        yield lambda share: None
        return
    from tqdm import tqdm

    layout = "{l_bar}{bar}| {elapsed}"
    with tqdm(
        desc="building views",
        total=100,
        bar_format=layout,
        delay=PROGRESS_DELAY_SECONDS,
        leave=False,
        miniters=0,
    ) as bar:
        yield lambda share: bar.update(round(share * 100) - bar.n)


def list_builds(
    core: Core, name: str | None, timeout: float, *, confirm_completion: bool = False
) -> Operation[list[BuildStatus]]:
    if name is not None:
        require_type("name", name, str, "give the name of a stream or of one of its views")
    request = messages.ListBuildsRequest(
        project=core.project,
        name=name,
        min_revision=core.revision,
        confirm_completion=confirm_completion,
    )
    response = yield from core.call(LIST_BUILDS, request, timeout)
    return [new_build_status(status) for status in response.views]


def wait_for_builds(core: Core, name: str | None, timeout: float, *, progress: bool) -> Operation[None]:
    list_again = partial(list_builds, core, name, LIST_BUILDS_SECONDS, confirm_completion=True)
    return poll_builds(list_again, parse_seconds(timeout, "timeout"), progress=progress)
