"""Tables for terminals and notebooks."""

from __future__ import annotations

from html import escape
from typing import Any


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
