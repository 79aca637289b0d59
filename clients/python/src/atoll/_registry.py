"""Definition files, and what the registry and the cluster return about themselves."""

from __future__ import annotations

import json
import os
import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from . import _messages as messages
from .errors import InvalidArgument, require_type

SUFFIXES = {".yaml", ".yml", ".json"}
# The path of a schema file in the definition of a source.
SCHEMA_FILE = re.compile(r"""\bschema:\s*["']?([^\s"',}]+\.(?:avsc|proto))""")

Paths = str | os.PathLike[str] | Iterable[str | os.PathLike[str]] | Mapping[str, Any]


@dataclass(frozen=True)
class Change:
    """One difference between definition files and the registry.

    Attributes:
        object: The changed object, such as "view customer_activity@1".
        summary: The change in one line.
        breaks_readers: Whether lookups that succeed now would fail.
        read_by: The services that read the object.
    """

    object: str
    summary: str
    breaks_readers: bool
    read_by: list[str]


@dataclass(frozen=True)
class Plan:
    """What `apply` would change.

    Attributes:
        revision: The revision that the files were compared with. Give it to `apply` as
            `expect_revision` to apply exactly this plan.
        changes: The differences; empty if there are none.
        errors: Why the files cannot be applied; empty if they can.
        unlisted: Objects that are in the registry but not in the files.
        breaks_readers: Whether `apply` needs `break_readers=True`.
    """

    revision: int
    changes: list[Change]
    errors: list[str]
    unlisted: list[str]
    breaks_readers: bool

    def __str__(self) -> str:
        lines = [change.summary for change in self.changes] + [f"error: {error}" for error in self.errors]
        return "\n".join(lines) or "no changes"


@dataclass(frozen=True)
class ApplyResult:
    """The revision that contains the changes, and the changes."""

    revision: int
    changes: list[Change]


@dataclass(frozen=True)
class Definitions:
    """The definitions of a project.

    Attributes:
        revision: The revision that they are from. Give it to `apply` as `expect_revision` if you apply
            changed definitions.
        content: A dict with the keys of a definition file: `project`, `entities`, `views` and
            `services`.
    """

    revision: int
    content: dict[str, Any]


@dataclass(frozen=True)
class ClusterStatus:
    """The cluster as the gateway that answered knows it.

    Attributes:
        cluster: The name of the cluster.
        region: The region of the gateway.
        revision: The current revision of the registry.
        nodes: Whether each node of the region is reachable, by its name.
        warnings: Problems that need attention.
        safety: How many nodes can fail before acknowledged data is lost.
    """

    cluster: str
    region: str
    revision: int
    nodes: dict[str, bool]
    warnings: list[str]
    safety: str


def read_definitions(paths: Paths) -> list[messages.DefinitionFile]:
    """Reads files, and the YAML and JSON files of folders. A mapping is the content of a file.

    Raises:
        InvalidArgument: A path does not exist, or there is no definition file.
    """
    if isinstance(paths, Mapping):
        try:
            return [messages.DefinitionFile(name="definitions", text=json.dumps(paths))]
        except TypeError as error:
            raise InvalidArgument(
                f"paths: {error}; use only dicts, lists, strings and numbers", argument="paths"
            ) from error
    advice = "give files or folders, or a dict with the content of a file"
    roots = [paths] if isinstance(paths, str) or not isinstance(paths, Iterable) else list(paths)
    for root in roots:
        require_type("paths", root, (str, os.PathLike), advice)
        if "\n" in str(root):
            raise InvalidArgument(f"paths is a text of several lines; {advice}", argument="paths")
    files: list[Path] = []
    for root in map(Path, roots):
        if root.is_dir():
            files += sorted(path for path in root.rglob("*") if path.suffix in SUFFIXES)
        elif root.is_file():
            files.append(root)
        else:
            raise InvalidArgument(
                f"there is no file or folder {root}; relative paths start at {Path.cwd()}", argument="paths"
            )
    if not files:
        raise InvalidArgument(
            f"{', '.join(map(str, roots))} has no definition files (*.yaml, *.yml, *.json)",
            argument="paths",
        )
    texts = {path: _read_text(path) for path in files}
    # Sources name the files of their schemas, which nodes cannot read.
    for path, text in list(texts.items()):
        for schema in SCHEMA_FILE.findall(text):
            texts[path.parent / schema] = _read_text(path.parent / schema)
    return [messages.DefinitionFile(name=str(path), text=text) for path, text in texts.items()]


def _read_text(path: Path) -> str:
    try:
        return path.read_text("utf-8")
    except (OSError, UnicodeDecodeError) as error:
        raise InvalidArgument(
            f"cannot read {path} ({error}); check that it exists and is text in UTF-8", argument="paths"
        ) from error


def new_definitions(project: str, response: messages.ListResponse) -> Definitions:
    content: dict[str, Any] = {"project": project, "entities": [], "views": [], "services": []}
    keys = {"entity": "entities", "view": "views", "service": "services"}
    for item in response.objects:
        content[keys[item.object]].append(json.loads(item.definition))
    return Definitions(response.revision, content)


def new_changes(changes: Iterable[messages.Change]) -> list[Change]:
    return [
        Change(change.object, change.summary, change.breaks_readers, list(change.read_by))
        for change in changes
    ]
