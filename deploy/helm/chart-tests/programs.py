"""Runs Helm and Atoll, and waits."""

import os
import shutil
import subprocess
import time
from collections.abc import Callable
from pathlib import Path

HELM_FOLDER = Path(__file__).parents[1]
CHART = HELM_FOLDER / "atoll"
HELM = os.environ.get("ATOLL_HELM", "helm")
ATOLL = shutil.which(os.environ.get("ATOLL_BINARY", "atoll")) or "atoll"
DEADLINE_SECONDS = 300
# Neither the developer's settings nor a cluster of theirs may be reached.
ENVIRONMENT = {"PATH": os.environ["PATH"], "KUBECONFIG": os.devnull, "HOME": "/nonexistent"}


def try_run(*command: object, text: str = "", **variables: str) -> subprocess.CompletedProcess[str]:
    words, environment = [str(word) for word in command], ENVIRONMENT | variables
    return subprocess.run(
        words, input=text, env=environment, capture_output=True, text=True, timeout=2 * DEADLINE_SECONDS
    )


def run(*command: object, text: str = "", **variables: str) -> str:
    result = try_run(*command, text=text, **variables)
    assert result.returncode == 0, f"{command}: {result.stdout}{result.stderr}"
    return result.stdout


def wait_for[T](what: str, check: Callable[[], T | None]) -> T:
    deadline = time.monotonic() + DEADLINE_SECONDS
    while not (result := check()):
        assert time.monotonic() < deadline, f"waited in vain for {what}"
        time.sleep(0.5)
    return result
