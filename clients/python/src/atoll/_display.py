"""Tables for terminals and notebooks."""

from __future__ import annotations

from dataclasses import dataclass
from html import escape
from textwrap import shorten
from typing import Any


def format_count(count: int, noun: str) -> str:
    """Returns "1 row" or "2,000 rows", for a noun with a regular plural."""
    return f"{count:,} {noun}{'' if count == 1 else 's'}"


def _to_texts(rows: list[dict[str, Any]]) -> list[list[str]]:
    """Returns the header and the rows."""

    def to_text(value: object) -> str:
        return "-" if value is None else f"{value:.3f}" if isinstance(value, float) else str(value)

    return [list(row) for row in rows[:1]] + [list(map(to_text, row.values())) for row in rows]


def to_html_table(rows: list[dict[str, Any]]) -> str:
    lines = [
        "".join(f"<td>{escape(text)}" if number else f"<th>{text}" for text in row)
        for number, row in enumerate(_to_texts(rows))
    ]
    return f"<table><tr>{'<tr>'.join(lines)}</table>" if lines else ""


def to_text_table(rows: list[dict[str, Any]]) -> str:
    texts = _to_texts(rows)
    widths = [max(map(len, column)) for column in zip(*texts)]
    return "\n".join(
        "  ".join(text.ljust(width) for text, width in zip(row, widths)).rstrip() for row in texts
    )


@dataclass(frozen=True, repr=False)
class Description:
    """A summary of a stream, a view or a service, which displays as a table in terminals and notebooks.

    Attributes:
        title: The line above the table, with the object's name, owner and description.
        rows: The table's rows, as dicts.
    """

    title: str
    rows: list[dict[str, Any]]

    def __repr__(self) -> str:
        return f"{self.title}\n\n{to_text_table(self.rows)}"

    def _repr_html_(self) -> str:
        return f"<p>{escape(self.title)}</p>{to_html_table(self.rows)}"


def _to_title(kind: str, content: dict[str, Any], *settings: str) -> str:
    given = (f", {name} {content[name]}" for name in (*settings, "owner") if content.get(name))
    description = content.get("description")
    return f"{kind} {content['name']}{''.join(given)}{f': {description}' if description else ''}"


def describe_view(view: dict[str, Any]) -> Description:
    rows = [
        {"feature": it["name"]}
        | {name: it.get(name) for name in ("type", "default", "description")}
        | {"categories": shorten(", ".join(it.get("categories", [])), 60) or None}
        for it in view["features"]
    ]
    return Description(_to_title("view", view, "version", "entity", "stream", "ttl", "freshness"), rows)


def describe_stream(stream: dict[str, Any]) -> Description:
    rows = [
        {"field": field["name"]} | {name: field.get(name) for name in ("type", "expression", "erase_with")}
        for field in stream["fields"]
    ]
    return Description(_to_title("stream", stream, "event_id", "max_late", "freshness", "history"), rows)


def describe_service(service: dict[str, Any], views: list[dict[str, Any]]) -> Description:
    """`views` give the owners and descriptions of its features."""

    def describe(part: str | dict[str, Any]) -> dict[str, Any]:
        reference, role = (part, None) if isinstance(part, str) else (part["features"], part["as"])
        view_name, _, name = reference.partition(":")
        view = find_version(views, view_name) or {}
        feature = next((it for it in view.get("features", []) if it["name"] == name), {})
        description = feature.get("description") or view.get("description")
        return {"features": reference, "as": role, "owner": view.get("owner"), "description": description}

    def describe_keys(part: str | dict[str, Any]) -> str | None:
        keys = {} if isinstance(part, str) else part.get("keys", {})
        return ", ".join(f"{key} = {origin}" for key, origin in keys.items() if ":" in origin) or None

    inputs = service.get("inputs", [])
    request = [f"request:{feature['name']}" for feature in service.get("request", [])]
    hidden_request = [name for name in request if name in inputs or "request:*" in inputs]
    returned = [
        *service.get("columns", service["features"]),
        *(name for name in request if name not in hidden_request),
    ]
    hidden = [*service["input_columns"], *hidden_request] if "input_columns" in service else inputs
    rows = [describe(part) | {"from": describe_keys(part), "hidden": None} for part in returned]
    rows += [
        describe(f"computed:{feature['name']}")
        | {"description": feature.get("description"), "from": feature["expression"], "hidden": None}
        for feature in service.get("computed", [])
    ]
    rows += [
        describe(part) | {"from": describe_keys(part), "hidden": "yes"}
        for part in hidden
        if part not in returned
    ]
    return Description(_to_title("service", service, "log"), _drop_empty_columns(rows, "from", "hidden"))


def _drop_empty_columns(rows: list[dict[str, Any]], *names: str) -> list[dict[str, Any]]:
    empty = {name for name in names if all(row[name] is None for row in rows)}
    return [{name: value for name, value in row.items() if name not in empty} for row in rows]


def find_version(items: list[dict[str, Any]], name: str) -> dict[str, Any] | None:
    """Finds "name@version", or the newest version of "name"."""
    matching = (it for it in items if name in (it["name"], f"{it['name']}@{it.get('version', 1)}"))
    return max(matching, key=lambda it: it.get("version", 1), default=None)
