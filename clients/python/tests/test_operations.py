"""Sequences of ordinary operations agree with the model in `operations/`, which notices planted faults."""

from __future__ import annotations

import itertools
import shutil
import time
from collections.abc import Iterable
from typing import Any

import pytest
from operations.cluster import LISTENERS, Cluster, Setup
from operations.experiment import Rule
from operations.sequences import generate, run, run_all
from server import FIRST_PORT, SEARCHED_PORTS, find_binary
from test_shop_events import Broker, broker  # noqa: F401

import atoll

# These ports follow those that `find_port` hands out.
OWN_PORT = FIRST_PORT + SEARCHED_PORTS
PORT_COUNT = 40

# Each of these covers faults that Atoll once had.
REGRESSIONS = [
    "create plain; write plain 1 -10m v; backup; export plain; erase 1; delete plain 1 now; reload plain;"
    " replace plain 23 now; purge plain; restore plain backup; create plain@2; reload plain@2",
    "create last; create pair; write pair 1 -10m v; replace last 12 -10m around; erase 1;"
    " race last 2 erasure",
    "create plain; write plain 1 -10d v; configure plain ttl 1h; write plain 2 -10d v; rollback 1;"
    " replace plain 12 -10m; backup; write plain 1 now v; flush; recover; restore plain 5",
    "create clicks; race clicks 1; write clicks 2 -3h v; backup; write clicks 1 now v; flush; recover;"
    " load clicks 1 -10d; extend clicks; erase 2",
    "create spread; create kept; write spread 1 -10m v; write kept 1 -10m v; erase 1; write spread 1 now v;"
    " backup; lift 1; flush; recover; write spread 1 -10m v; write spread 1 now v",
    "create clicks; write clicks 1 soon v; delete clicks 1 now; write clicks 1 now v; write clicks 1 -10m v;"
    " extend clicks",
    "create small; create plain; rollback 1; backfill plain 1 -10m v",
]


def check(sequences: Iterable[list[str]], setup: Setup, jobs: int) -> None:
    find_binary()
    outcomes = list(run_all(sequences, setup, jobs))
    failures = [str(outcome) for outcome in outcomes if outcome.failure]
    assert outcomes and not failures, "\n".join(failures)


def test_sequences_with_earlier_faults_agree_on_one_region() -> None:
    check([steps.split("; ") for steps in REGRESSIONS], Setup(OWN_PORT), jobs=2)


@pytest.mark.slow
def test_random_sequences_agree_on_one_region() -> None:
    check([generate(seed, 15, with_kafka=False) for seed in range(2)], Setup(OWN_PORT), jobs=2)


@pytest.mark.slow
def test_sequence_agrees_on_two_regions() -> None:
    steps = "create total; race total 1; export total; reload total; backup; write total 1 now v; recover"
    check([list(steps.split("; "))], Setup(OWN_PORT, region_count=2), jobs=1)


@pytest.mark.long
@pytest.mark.parametrize("region_count", [1, 2])
def test_random_sequences_agree_for_five_minutes(region_count: int, broker: Broker) -> None:  # noqa: F811
    end = time.monotonic() + 300
    seeds = itertools.takewhile(lambda _: time.monotonic() < end, itertools.count(1))
    replays: list[str] = list(
        "create topic; produce 1 -10m; backup; produce 2 -10m; erase 1; replay; recover".split("; ")
    )
    sequences = itertools.chain([replays], (generate(seed, 20, with_kafka=True) for seed in seeds))
    jobs = PORT_COUNT // (len(LISTENERS) * region_count)
    check(sequences, Setup(OWN_PORT, region_count, broker.address), jobs)


def find_broken_rule(steps: str) -> Rule | None:
    outcome = run(steps.split("; "), Setup(OWN_PORT))
    if outcome.folder:
        shutil.rmtree(outcome.folder)
    return outcome.rule


def test_lost_deletion_is_noticed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(atoll.Client, "delete", lambda *arguments, **options: None)
    assert find_broken_rule("create plain; write plain 1 -10m v; delete plain 1 now") == Rule.LOOKUP


def test_missing_refusal_is_noticed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(atoll.Client, "undo", lambda *arguments: None)
    assert find_broken_rule("create plain; undo plain") == Rule.REFUSAL


@pytest.mark.slow
@pytest.mark.parametrize(("step", "rule"), [("erase 1", Rule.ERASURE), ("flush", Rule.REFUSAL)])
def test_restore_without_the_old_history_is_noticed(
    monkeypatch: pytest.MonkeyPatch, step: str, rule: Rule
) -> None:
    run_command = Cluster.run

    def skip_history(cluster: Cluster, *arguments: Any) -> str:
        return run_command(
            cluster, *arguments, *(["--skip-old-history"] if arguments[0] == "restore" else [])
        )

    monkeypatch.setattr(Cluster, "run", skip_history)
    assert find_broken_rule(f"create plain; write plain 1 -10m v; backup; {step}; recover") == rule
