"""A project of a test's own, whose definitions are written in YAML."""

from __future__ import annotations

import subprocess
import uuid
import warnings
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pyarrow as pa
import pyarrow.parquet as pq
import yaml
from server import find_binary

import atoll

TICK, HOUR, DAY = timedelta(microseconds=1), timedelta(hours=1), timedelta(days=1)


def now() -> datetime:
    return datetime.now(UTC)


PAST = now().replace(hour=0, minute=0, second=0, microsecond=0) - 40 * DAY


class Shop(atoll.Client):
    """A client whose views belong to an entity with the key `id`, unless they name another one."""

    def __init__(self, address: str, folder: Path) -> None:
        self.project, self.address, self.folder = f"shop_{uuid.uuid4().hex}", address, folder
        super().__init__(address, project=self.project)
        self.apply({"entities": [{"name": "customer", "keys": [{"name": "id", "type": "int64"}]}]})

    def __enter__(self) -> Shop:
        return self

    def define(self, text: str, **options: Any) -> None:
        """Applies definitions, in which SINCE stands for a time ten days ago."""
        content = yaml.safe_load(text.replace("SINCE", repr((PAST + 30 * DAY).isoformat())))
        views = [{"entity": "customer"} | view for view in content.get("views", [])]
        self.apply(content | {"views": views}, **options)

    def run(self, command: str, *arguments: object) -> subprocess.CompletedProcess[str]:
        words = [find_binary(), command, "--gateway", self.address, "--project", self.project]
        return subprocess.run([*words, *map(str, arguments)], capture_output=True, text=True)

    def load_events(self, view: str, events: dict[str, Any], *options: str) -> None:
        pq.write_table(pa.table(events), self.folder / "events.parquet")
        done = self.run("load", "--view", view, "--file", self.folder / "events.parquet", *options)
        assert done.returncode == 0, done.stderr

    def served(self, feature: str, ids: list[int]) -> list[Any]:
        return self.lookup(features=[feature], rows={"id": ids}, timeout=30).to_dict()[feature]

    def trained(self, feature: str, ids: int | list[int], times: list[datetime], **options: Any) -> list[Any]:
        """Returns one feature of a training set, whatever its coverage is."""
        examples = {"id": [ids] * len(times) if isinstance(ids, int) else ids, "event_time": times}
        with warnings.catch_warnings():
            warnings.filterwarnings("ignore", "some features do not cover")
            return self.training_set(examples, features=[feature], **options).to_arrow()[feature].to_pylist()
