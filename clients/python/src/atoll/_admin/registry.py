"""Definition files, and what the registry and the cluster return about themselves."""

from __future__ import annotations

import json
import os
import re
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from datetime import date, timedelta
from pathlib import Path
from textwrap import shorten
from typing import Any

import numpy as np

from .. import _messages as messages
from .._display import (
    Description,
    describe_service,
    describe_stream,
    describe_view,
    find_version,
    to_html_table,
    to_text_table,
)
from ..definitions import Project
from ..errors import InvalidArgument, NotFound, describe, require_type

SUFFIXES = {".yaml", ".yml", ".json"}
# The server's limit for one file, and that for all files of a request, which has other fields too.
FILE_BYTES = 8 << 20
TOTAL_BYTES = 60 << 20
# The path of a schema file in the definition of a source.
SCHEMA_FILE = re.compile(r"""\b(?:key_)?schema["']?:\s*["']?([^\s"',}]+\.(?:avsc|proto))(?![^\s"',}])""")
# The path of a file with the query of a batch source, outside of comments.
QUERY_FILE = re.compile(r"""^[^#\n]*?\bquery["']?:[ \t]*["']?([^\n"',}#]+\.sql)(?![^\s"',}])""", re.MULTILINE)

# The name of the file in which a dict is sent, and a position in it as errors of the registry have it.
DICT_FILE = "definitions"
DICT_POSITION = re.compile(rf"\b{DICT_FILE}:(\d+):\d+(: \w+(?:\[\d+\]|\.\w+)*(?=: ))?")

DURATION_UNITS = {
    "d": timedelta(days=1),
    "h": timedelta(hours=1),
    "m": timedelta(minutes=1),
    "s": timedelta(seconds=1),
    "ms": timedelta(milliseconds=1),
    "us": timedelta(microseconds=1),
}

Paths = str | os.PathLike[str] | Iterable[str | os.PathLike[str]] | Mapping[str, Any] | Project


@dataclass(frozen=True)
class Change:
    """One difference between your definitions and the definitions that the cluster uses.

    Attributes:
        object: The changed object, such as "view customer_activity@1".
        summary: A one-line description of the change.
        breaks_readers: Whether the change would make currently working lookups fail.
        read_by: The feature services that read the object.
    """

    object: str
    summary: str
    breaks_readers: bool
    read_by: list[str]


@dataclass(frozen=True)
class Plan:
    """The changes that `Client.apply` would make. Print a plan to review it.

    Attributes:
        project: The project that would change.
        revision: The revision that your definitions were compared with. Pass it to `Client.apply` as
            `expect_revision` to apply exactly this plan.
        changes: A `Change` for each difference.
        errors: The problems that prevent applying the definitions, if any.
        unlisted: The objects that exist in the cluster but are missing from your definitions.
        breaks_readers: Whether applying the plan requires `break_readers=True`.
        warnings: Effects to check first, such as rows that a shorter TTL would hide.
    """

    project: str
    revision: int
    changes: list[Change]
    errors: list[str]
    unlisted: list[str]
    breaks_readers: bool
    warnings: list[str]

    def __str__(self) -> str:
        lines = [change.summary for change in self.changes] + [f"error: {error}" for error in self.errors]
        lines += [f"not in the files: {item}" for item in self.unlisted]
        lines += [f"warning: {warning}" for warning in self.warnings]
        return "\n".join([f"project {self.project}", *lines]) if lines else "no changes"


@dataclass(frozen=True)
class ApplyResult:
    """The outcome of `Client.apply` or `Client.rollback`.

    Attributes:
        revision: The revision of the definitions that includes the changes.
        changes: A `Change` for each difference that was applied.
    """

    revision: int
    changes: list[Change]


@dataclass(frozen=True)
class Definitions:
    """A project's current definitions. Print them to see a table with owners and descriptions.

    Attributes:
        revision: The revision of these definitions. If you edit and apply `content`, pass the revision as
            `expect_revision` to avoid overwriting somebody else's change.
        content: A dict in the format of a definition file, with the keys `project`, `entities`, `sources`,
            `views` and `services`. A project with streams also has the key `streams`.
    """

    revision: int
    content: dict[str, Any]

    def __str__(self) -> str:
        return to_text_table(self._list_objects())

    def _repr_html_(self) -> str:
        return to_html_table(self._list_objects())

    def view(self, name: str) -> Description:
        """Returns a `Description` that lists a view's features.

        Args:
            name: "view@version", or "view" for the newest version.

        Raises:
            NotFound: The view does not exist.
        """
        return describe_view(self._find("view", name))

    def stream(self, name: str) -> Description:
        """Returns a `Description` that lists a stream's fields.

        Raises:
            NotFound: The stream does not exist.
        """
        return describe_stream(self._find("stream", name))

    def service(self, name: str) -> Description:
        """Returns a `Description` that lists a service's features and their owners.

        Raises:
            NotFound: The service does not exist.
        """
        return describe_service(self._find("service", name), self.content["views"])

    def _find(self, kind: str, name: str) -> dict[str, Any]:
        found = find_version(self.content.get(f"{kind}s", []), name)
        if found is None:
            raise NotFound(f"project {self.content['project']} has no {kind} {name!r}", argument="name")
        return found

    def _list_objects(self) -> list[dict[str, Any]]:
        def name_of(part: str | dict[str, Any]) -> str:
            if isinstance(part, str):
                return part
            return part["name"] if "name" in part else f"{part['features']} as {part['as']}"

        return [
            {
                "kind": kind,
                "name": f"{item['name']}@{item['version']}" if "version" in item else item["name"],
                "owner": item.get("owner"),
                "description": item.get("description"),
                "columns": shorten(", ".join(map(name_of, item[columns] + item.get("computed", []))), 100),
            }
            for kind, key, columns in [
                ("entity", "entities", "keys"),
                ("stream", "streams", "fields"),
                ("view", "views", "features"),
                ("service", "services", "features"),
            ]
            for item in self.content.get(key, [])
        ]


@dataclass(frozen=True)
class ClusterStatus:
    """The cluster's health, as seen by the gateway that answered `Client.status`.

    Attributes:
        cluster: The name of the cluster.
        region: The gateway's region.
        revision: The current revision of the definitions.
        nodes: A dict that maps each node name in the region to whether the node is reachable.
        warnings: Problems that need attention.
        safety: A sentence that says how many nodes can fail before acknowledged data is lost.
        freshness: A dict that maps "view@version", or a stream's name, to "fresh", "late", "empty" or
            "unknown". It covers the project's views and streams that set `freshness`.
    """

    cluster: str
    region: str
    revision: int
    nodes: dict[str, bool]
    warnings: list[str]
    safety: str
    freshness: dict[str, str]


def read_definitions(paths: Paths) -> list[messages.DefinitionFile]:
    """Reads files, and the YAML and JSON files below folders. A mapping is the content of a file.

    Raises:
        InvalidArgument: A path does not exist, there is no definition file, or the files are too large.
    """
    if isinstance(paths, Project):
        paths = paths.to_dict()
    if isinstance(paths, Mapping):
        text = _to_json(paths)
        _check_sizes({"the dict, as JSON,": len(text)})
        return _with_named_files({Path(DICT_FILE): text})
    advice = "give files or folders, or a dict with the content of a file"
    roots = [paths] if isinstance(paths, str) or not isinstance(paths, Iterable) else list(paths)
    for root in roots:
        require_type("paths", root, (str, os.PathLike), advice)
        if "\n" in str(root):
            raise InvalidArgument(f"paths is a string with several lines; {advice}", argument="paths")
    files: list[Path] = []
    for root in map(Path, roots):
        if root.is_dir():
            files += _list_definition_files(root, set())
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
    _check_sizes({str(path): path.stat().st_size for path in files if path.exists()})
    return _with_named_files({path: _read_text(path) for path in files})


def _list_definition_files(folder: Path, ancestors: set[Path]) -> Iterator[Path]:
    """Skips hidden files and folders, which belong to other tools or are copies, as Jupyter makes them."""
    if folder.resolve() in ancestors:
        raise InvalidArgument(
            f"{folder} links to a folder that contains it; remove the link", argument="paths"
        )
    try:
        paths = sorted(path for path in folder.iterdir() if not path.name.startswith("."))
    except OSError as error:
        raise InvalidArgument(
            f"cannot read {folder} ({error}); check its permissions", argument="paths"
        ) from error
    for path in paths:
        if path.is_dir():
            yield from _list_definition_files(path, ancestors | {folder.resolve()})
        elif path.suffix.lower() in SUFFIXES:
            yield path


def _check_sizes(sizes: Mapping[str, int]) -> None:
    for name, size in sizes.items():
        if size > FILE_BYTES:
            message = f"{name} has {size} bytes, but at most {FILE_BYTES} are allowed; split it"
            raise InvalidArgument(message, reason="INVALID_DEFINITION", argument="paths")
    if (total := sum(sizes.values())) > TOTAL_BYTES:
        raise InvalidArgument(
            f"the definition files have {total} bytes together, but at most {TOTAL_BYTES} are allowed; apply"
            " them in several parts",
            reason="TOO_LARGE",
            argument="paths",
        )


def _with_named_files(texts: dict[Path, str]) -> list[messages.DefinitionFile]:
    """Adds the files with schemas and queries that the definitions name, which nodes cannot read."""
    files = {str(path): text for path, text in texts.items()}
    for path, text in texts.items():
        for name in [*SCHEMA_FILE.findall(text), *QUERY_FILE.findall(text)]:
            # The registry looks for exactly this name, so a "./" in it must remain.
            files[os.path.join(os.path.dirname(path), name)] = _read_text(path.parent / name)
    return [messages.DefinitionFile(name=name, text=text) for name, text in files.items()]


def _to_json(definitions: object) -> str:
    """Returns JSON with a line for each value, so that the number of a line names a place."""
    try:
        return json.dumps(definitions, indent=1, default=_to_json_value)
    except TypeError as error:
        raise InvalidArgument(
            f"paths: {error}; use only dicts, lists, strings, numbers and timedeltas", argument="paths"
        ) from error


def _to_json_value(value: object) -> object:
    if isinstance(value, Mapping):
        return dict(value)
    if isinstance(value, timedelta):
        return next(f"{value // unit}{name}" for name, unit in DURATION_UNITS.items() if not value % unit)
    if isinstance(value, date):
        return value.isoformat()
    if isinstance(value, (np.bool_, np.integer, np.floating)):
        return value.item()
    raise TypeError(f"the definitions contain {describe(value)}")


def name_places(paths: Paths, message: str) -> str:
    """Replaces positions in the JSON of a dict, which the caller never sees, by places: `views[0].tags`."""
    if isinstance(paths, Project):
        paths = paths.to_dict()
    if not isinstance(paths, Mapping):
        return message
    places = dict(enumerate(_list_places(paths, ""), 1))

    def replace(match: re.Match[str]) -> str:
        place = places.get(int(match[1])) or DICT_FILE
        named = (match[2] or "").removeprefix(": ")
        # Some errors name their place themselves.
        return named if named and place.startswith(named) else place + (match[2] or "")

    return DICT_POSITION.sub(replace, message)


def _list_places(value: object, place: str) -> Iterator[str]:
    """Yields the place of each line that `_to_json` writes for a value."""
    yield place
    if isinstance(value, Mapping):
        children = [(f"{place}.{key}" if place else str(key), item) for key, item in value.items()]
    elif isinstance(value, (list, tuple)):
        children = [(f"{place}[{index}]", item) for index, item in enumerate(value)]
    else:
        return
    for name, item in children:
        yield from _list_places(item, name)
    if children:
        yield place


def _read_text(path: Path) -> str:
    try:
        _check_sizes({str(path): path.stat().st_size})
        return path.read_text("utf-8")
    except (OSError, UnicodeDecodeError) as error:
        raise InvalidArgument(
            f"cannot read {path} ({error}); check that it exists and is text in UTF-8", argument="paths"
        ) from error


def new_definitions(project: str, response: messages.ListResponse) -> Definitions:
    keys = {"entity": "entities"} | {kind: f"{kind}s" for kind in ("source", "stream", "view", "service")}
    content: dict[str, Any] = {"project": project} | {key: [] for key in keys.values()}
    for item in response.objects:
        content[keys[item.object]].append(json.loads(item.definition))
    return Definitions(response.revision, content)


def new_changes(changes: Iterable[messages.Change]) -> list[Change]:
    return [
        Change(change.object, change.summary, change.breaks_readers, list(change.read_by))
        for change in changes
    ]
