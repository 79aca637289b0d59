"""The examples in the docstrings, and so in the API reference, print what they show."""

import doctest
import inspect
from pathlib import Path

import pytest
from server import run_server

import atoll


def test_examples_of_docstrings_run(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(Path(__file__).parents[3])
    runner = doctest.DocTestRunner(verbose=False, optionflags=doctest.NORMALIZE_WHITESPACE)
    # Other tests write to the project shop, so the examples need their own server.
    with run_server(tmp_path) as address, atoll.Client(address, project="shop") as client:
        client.apply("examples/shop")
        for public in [*atoll.Client.__bases__, *(getattr(atoll, name) for name in atoll.__all__)]:
            names = {"atoll": atoll, "client": client}
            for test in doctest.DocTestFinder().find(public, module=inspect.getmodule(public), globs=names):
                runner.run(test)
    failed, attempted = runner.summarize()
    assert attempted and not failed
