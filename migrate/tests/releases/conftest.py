import pytest


@pytest.fixture
def folder(tmp_path, monkeypatch):
    """The working directory of the test and its nodes, in which a cluster finds its object stores."""
    monkeypatch.chdir(tmp_path)
    return tmp_path
