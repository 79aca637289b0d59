"""The migration steps of the page "Move from Feast" work for the repository that `feast init` creates."""

from __future__ import annotations

import re
import subprocess
import sys
from datetime import UTC, datetime
from pathlib import Path

import yaml

PAGE = Path(__file__).parents[3] / "docs" / "how-to" / "from-feast.md"
HEADING = "\n## Replace Redis with the plugin\n"


def run(command: str, folder: Path) -> str:
    """Runs a command with Feast's executable on the PATH, and returns its output."""
    script = f'set -e; PATH="{Path(sys.executable).parent}:$PATH"; {command}'
    result = subprocess.run(["bash", "-c", script], cwd=folder, capture_output=True, text=True)
    assert result.returncode == 0, f"{command}\n{result.stdout}\n{result.stderr}"
    return result.stdout


def test_page_moves_a_repository(address: str, tmp_path: Path) -> None:
    run("feast init -t local drivers", tmp_path)
    folder = tmp_path / "drivers" / "feature_repo"
    now = datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%S")
    # The store that the page replaces is SQLite here.
    run(f"feast apply; feast materialize-incremental {now}", folder)

    steps = PAGE.read_text().split(HEADING)[1].split("\n## ")[0]
    tables: list[str] = []
    for kind, block in re.findall(r"```(\w+)\n(.*?)```", steps, re.DOTALL):
        block = block.replace("localhost:6570", address)
        if kind == "yaml":
            path = folder / "atoll.yaml"
            path.write_text(yaml.safe_dump(yaml.safe_load(path.read_text()) | yaml.safe_load(block)))
        elif kind == "python":
            (folder / "compare.py").write_text(block)
            tables = re.split(r"\n(?= +\w+_)", run("python compare.py", folder).strip("\n"))
        elif not block.startswith("pip install"):
            run(block, folder)
    old, new = (sorted(table.split()) for table in tables)
    assert old == new and "1001" in old and "NaN" not in old and "None" not in old
    assert "AtollOnlineStore" in (folder / "feature_store.yaml").read_text()
