"""Generated files are current, and the examples of the documentation work."""

import json
import os
import re
import runpy
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
from postgres import run_postgres
from server import find_binary, find_port

PACKAGE = Path(__file__).parents[1]
REPOSITORY = PACKAGE.parents[1]
NOTEBOOK = REPOSITORY / "examples" / "notebooks" / "features_for_a_model.ipynb"
PAGES = [
    "README.md",
    "examples/shop/README.md",
    "docs/reference/http.md",
    "docs/tutorial.md",
    "docs/how-to/batch-features.md",
    "docs/how-to/count-events.md",
    "docs/how-to/train-a-model.md",
    "docs/how-to/serve-a-model.md",
    "docs/how-to/ship-to-production.md",
    "docs/how-to/monitor-a-model.md",
    "docs/how-to/from-chronon.md",
]


def test_reference_page_is_current() -> None:
    reference = runpy.run_path(str(PACKAGE / "reference.py"))
    assert reference["PAGE"].read_text() == reference["render_page"](), "run clients/python/reference.py"


def test_messages_are_current() -> None:
    digest = runpy.run_path(str(PACKAGE / "generate.py"))["digest_schema"]()
    module = (PACKAGE / "src" / "atoll" / "_messages.py").read_text()
    assert digest in module, "the schema has changed: run clients/python/generate.py"


def test_notebook_runs(address: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("ATOLL_GATEWAY", address)
    monkeypatch.chdir(NOTEBOOK.parent)
    namespace: dict[str, Any] = {}
    for cell in json.loads(NOTEBOOK.read_text())["cells"]:
        if cell["cell_type"] == "code":
            exec("".join(cell["source"]), namespace)
    matrix = namespace["matrix"]
    assert getattr(matrix, "shape", None) == (50, 3)
    assert namespace["training"]["customer_activity:orders_30d"].tolist() == [0, 1]


@pytest.mark.parametrize("page", PAGES)
def test_page_works_as_a_reader_follows_it(address: str, tmp_path: Path, page: str) -> None:
    """Saves the files of the page, runs its commands, and compares their output."""
    (tmp_path / "atoll").symlink_to(find_binary())
    (tmp_path / "examples").symlink_to(REPOSITORY / "examples")
    # Instead of `pip install ./clients/python`.
    variables = {
        "PATH": f"{tmp_path}:{Path(sys.executable).parent}:{os.environ['PATH']}",
        "PYTHONPATH": str(PACKAGE / "src"),
        "ATOLL_GATEWAY": address,
    }
    port = address.rpartition(":")[2]
    command = [sys.executable, PACKAGE / "tests" / "run_blocks.py", REPOSITORY / page, port, str(find_port())]
    subprocess.run(command, cwd=tmp_path, env=os.environ | variables, check=True, timeout=600)


@pytest.mark.slow
def test_warehouse_guide_works_with_postgresql(address, tmp_path, monkeypatch):
    with run_postgres() as uri:
        monkeypatch.setenv("WAREHOUSE", uri)
        test_page_works_as_a_reader_follows_it(address, tmp_path, "docs/how-to/sync-a-warehouse.md")


def test_examples_of_the_readme_run(address: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(REPOSITORY)
    namespace: dict[str, object] = {}
    for example in re.findall(r"```python\n(.*?)```", (PACKAGE / "README.md").read_text(), re.DOTALL):
        exec(example.replace("localhost:6570", address), namespace)
