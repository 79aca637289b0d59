"""Runs random sequences of operations, or given ones, and prints those that fail."""

from __future__ import annotations

import argparse
import sys

from .cluster import Setup
from .sequences import generate, run_all, shrink


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m operations", description=__doc__)
    parser.add_argument("--seeds", default="1-10", metavar="FIRST-LAST")
    parser.add_argument("--length", type=int, default=20, help="the steps of a random sequence")
    parser.add_argument("--run", action="append", metavar="STEPS", help="a sequence instead of the seeds")
    parser.add_argument("--regions", type=int, default=1)
    parser.add_argument("--kafka", metavar="HOST:PORT", help="a broker, for views with a source")
    parser.add_argument("--jobs", type=int, default=8, help="how many sequences run at once")
    parser.add_argument("--port", type=int, default=22000, help="each job needs five ports for each region")
    parser.add_argument("--shrink", type=int, default=0, metavar="SECONDS", help="shorten the first failure")
    options = parser.parse_args()

    first, last = map(int, options.seeds.split("-"))
    sequences = [steps.split("; ") for steps in options.run or []] or [
        generate(seed, options.length, with_kafka=bool(options.kafka)) for seed in range(first, last + 1)
    ]
    setup = Setup(options.port, options.regions, options.kafka)
    failures = []
    step_count = 0
    for count, outcome in enumerate(run_all(sequences, setup, options.jobs), 1):
        step_count += len(outcome.steps)
        if outcome.failure:
            failures.append(outcome)
            print(f"FAILED: {outcome}", flush=True)
        if count % 10 == 0 or count == len(sequences):
            print(f"{count} sequences with {step_count} steps, {len(failures)} failed", flush=True)
    if failures and options.shrink:
        print(f"SHORTENED: {shrink(failures[0], setup, options.shrink)}")
    sys.exit(bool(failures))


if __name__ == "__main__":
    main()
