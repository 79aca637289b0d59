"""Draws sequences at random, runs several at once, and makes a failing one shorter."""

from __future__ import annotations

import multiprocessing
import random
import re
import shutil
import tempfile
import time
import traceback
import warnings
from collections.abc import Iterable, Iterator
from concurrent.futures import FIRST_COMPLETED, Future, ProcessPoolExecutor, wait
from dataclasses import dataclass, replace
from pathlib import Path

import atoll

from . import changes, checks  # noqa: F401 (importing a module registers its operations)
from .cluster import LISTENERS, Setup
from .experiment import Experiment, Rule, Violation
from .model import ENTITY_OF_KIND

WRITE = "write {view} {key} {age} {mask}"

# Steps with their weights. A star stands for another random step.
TEMPLATES = {
    WRITE: 12,
    "load {view} {key} {age}": 2,
    "race {view} {key}": 2,
    "race {view} {key} erasure": 1,
    "delete {view} {key} {age}": 3,
    "erase {key}": 2,
    "erase {key}; *; lift {key}; write {view} {key} now {mask}": 3,
    "lift {key}": 1,
    "backfill {view} {key} {age} {mask}": 2,
    "replace {view} {keys} {age}": 3,
    "replace {view} {keys} {age} around": 2,
    "replace {view} {keys} {age} failing": 1,
    "undo {view}": 3,
    "restore {view} {back}": 3,
    "backup; *; restore {view} backup": 2,
    "purge {view}": 1,
    "export {view}; *; reload {view}": 2,
    "create {view}": 2,
    "remove {view}; *; rollback 1": 2,
    "remove {view}; *; create {view}": 1,
    "rollback {back}": 2,
    "extend {view}": 3,
    "change {view} {how} {key}": 5,
    "configure {view} ttl {ttl}; *; rollback 1": 1,
    "configure {view} ttl {ttl}": 2,
    "configure {view} history none; *; *; configure {view} history default": 2,
    "flush": 1,
    "crash": 1,
    "backup; *; *; flush; recover": 2,
    "backup; *; recover": 1,
    "erase {key}; backup; lift {key}; *; flush; recover; write {view} {key} now {mask}": 1,
    "recover": 1,
    "train {view}": 1,
    "skew {view}": 1,
    "move": 1,
}
KAFKA_TEMPLATES = {"produce {key} {age}": 12, "replay": 3}


@dataclass(frozen=True)
class Outcome:
    """How a sequence has ended. After a failure, `folder` still has its files and logs.

    Attributes:
        steps: The steps that ran, up to the one that failed.
        rule: The rule that was broken. None also if an exception ended the sequence.
    """

    steps: list[str]
    failure: str | None = None
    rule: Rule | None = None
    folder: Path | None = None

    def __str__(self) -> str:
        return f"{'; '.join(self.steps)}\n    {self.failure}\n    see {self.folder}"


def generate(seed: int, length: int, *, with_kafka: bool) -> list[str]:
    """Each sequence uses one or two kinds of view and half of the operations, so that rare pairs meet."""
    dice = random.Random(seed)
    candidates = [kind for kind in ["plain", "clicks", *ENTITY_OF_KIND] if with_kafka or kind != "topic"]
    kinds = dice.sample(candidates, dice.choice([1, 1, 2]))
    views = kinds * 3 + [f"{kinds[0]}@2"] * dice.choice([0, 0, 2])
    templates = {text: weight for text, weight in TEMPLATES.items() if text == WRITE or dice.random() < 0.5}
    if "topic" in kinds:
        templates |= KAFKA_TEMPLATES

    def draw() -> str:
        [template] = dice.choices(list(templates), list(templates.values()))
        text = template.format(
            view=dice.choice(views),
            key=dice.choice([1, 1, 2, 3]),
            keys=dice.choice(["1", "12", "23", "123"]),
            age=dice.choice(["now", "now", "-10m", "-10m", "-3h", "-2d", "-10d"]),
            mask="".join(dice.choices("vvvn--", k=3)),
            back=dice.choice([1, 2, 3, 5, 8]),
            how=dice.choice(["omit", "rename", "widen", "default"]),
            ttl=dice.choice(["1h", "1d", "default"]),
        )
        return re.sub(r"\*", lambda _: draw(), text)

    steps = [f"create {kind}" for kind in kinds]
    while len(steps) < length:
        steps += draw().split("; ")
    return steps


def run(steps: list[str], setup: Setup) -> Outcome:
    """Runs a sequence on a new cluster. Lookups are checked after each step, and all the rest at its end."""
    folder = Path(tempfile.mkdtemp(prefix="atoll-operations-"))
    test = Experiment(folder, setup, steps)
    try:
        with warnings.catch_warnings():
            warnings.simplefilter("ignore", atoll.HistoryWarning)
            _run_steps(test)
    except Violation as violation:
        return Outcome(steps[: len(steps) - len(test.steps)], str(violation), violation.rule, folder)
    except Exception:
        return Outcome(steps[: len(steps) - len(test.steps)], traceback.format_exc(-4), None, folder)
    finally:
        test.cluster.kill()
    shutil.rmtree(folder)
    return Outcome(steps)


def _run_steps(test: Experiment) -> None:
    test.cluster.create()
    while test.steps:
        test.cluster.region = len(test.steps) % test.setup.region_count
        test.run_next_step()
        checks.check_lookups(test)
    for view in test.live_views:
        checks.export(test, view)
        checks.train(test, view)
    checks.settle(test)


def run_all(sequences: Iterable[list[str]], setup: Setup, jobs: int) -> Iterator[Outcome]:
    """Runs so many sequences at once, each on ports of its own. They spend most of their time waiting."""
    port_count = len(LISTENERS) * setup.region_count
    idle = [replace(setup, first_port=setup.first_port + job * port_count) for job in range(jobs)]
    running: dict[Future[Outcome], Setup] = {}
    remaining = iter(sequences)
    with ProcessPoolExecutor(jobs, multiprocessing.get_context("spawn")) as processes:
        while True:
            while idle and (steps := next(remaining, None)):
                place = idle.pop()
                running[processes.submit(run, steps, place)] = place
            if not running:
                return
            for done in wait(running, return_when=FIRST_COMPLETED).done:
                idle.append(running.pop(done))
                yield done.result()


def shrink(failed: Outcome, setup: Setup, seconds: float) -> Outcome:
    """Leaves out ever smaller runs of steps, as long as the same rule is broken."""
    deadline = time.monotonic() + seconds
    size = len(failed.steps) // 2
    while size:
        for start in reversed(range(1, len(failed.steps), size)):
            if time.monotonic() > deadline:
                return failed
            shorter = run(failed.steps[:start] + failed.steps[start + size :], setup)
            if shorter.failure and shorter.rule == failed.rule:
                failed, shorter = shorter, failed
            if shorter.folder:
                shutil.rmtree(shorter.folder)
        size //= 2
    return failed
