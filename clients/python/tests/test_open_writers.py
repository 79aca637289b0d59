"""Writers that nobody closes."""

import subprocess
import sys

import pytest

import atoll

START = """
import atexit, itertools, multiprocessing, sys, threading, atoll

def write(feature="level"):
    writer = atoll.Client(sys.argv[1], project="lab").writer("profile", max_delay=3_600)
    for n in range(20):
        writer.write({"user_id": int(sys.argv[2]) + n, feature: n})
    return writer

def write_late():
    threading.main_thread().join()
    write()
"""

ENDS = [
    "write()",
    "write(); sys.exit(0)",
    "atexit.register(write().close)",
    "child = multiprocessing.get_context('fork').Process(target=write); child.start(); child.join()",
    "threading.Thread(target=write_late).start()",
]


def run_script(address: str, end: str, first_id: int) -> str:
    command = [sys.executable, "-c", START + end, address, str(first_id)]
    return subprocess.run(command, capture_output=True, text=True, check=True, timeout=120).stderr


@pytest.mark.parametrize("end", ENDS)
def test_rows_are_written_when_the_program_ends(address: str, client: atoll.Client, end: str) -> None:
    first_id = 40_000 + 100 * ENDS.index(end)
    errors = run_script(address, end, first_id)
    ids = list(range(first_id, first_id + 20))
    result = client.lookup(features=["profile:level"], rows={"user_id": ids}, timeout=10)
    assert result.to_dict()["profile:level"] == list(range(20)), errors


def test_program_ends_while_a_daemon_thread_writes(address: str) -> None:
    script = """
writer = write()
def produce():
    for user_id in itertools.count(10**9):
        writer.write({"user_id": user_id, "level": 1})
threading.Thread(target=produce, daemon=True).start()
"""
    assert "did not write" not in run_script(address, script, 43_000)


def test_error_at_the_end_of_the_program_is_logged_once(address: str) -> None:
    assert run_script(address, "write('colour')", 41_000).count("has no feature 'colour'") == 1


def test_closing_the_client_writes_the_rows(address: str) -> None:
    with atoll.Client(address, project="lab") as client:
        writer = client.writer("profile", max_delay=3_600)
        writer.write({"user_id": 42_000, "level": 1})
    assert writer.result.accepted == 1


def test_closing_the_client_raises_the_error_of_a_writer(address: str) -> None:
    with pytest.raises(atoll.InvalidArgument, match="colour"), atoll.Client(address, project="lab") as client:
        client.writer("profile").write({"user_id": 42_001, "colour": 1})
