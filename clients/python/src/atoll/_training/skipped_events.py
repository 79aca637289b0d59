"""Warns of the features of a training set that skip events in a way that their author may not expect."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable
from typing import Any

from .. import _messages as messages
from .._plan.primitives import list_window_steps
from .._plan.sql import listed, select
from .._queries.aggregate_sql import LIST_STRING_BYTES, list_filter_conditions, list_length_conditions
from .._queries.training_sql import ViewRead
from ..errors import warn

# A warning names so many values of a field, and so many characters of each.
NAMED_VALUES = 5
NAMED_CHARACTERS = 40

# Runs a query that returns one row. Its table `changes` has these fields of the view's events.
SelectRow = Callable[[str, list[str]], dict[str, Any]]


def warn_of_unmatched_filters(read: ViewRead, select_row: SelectRow, erased_fields: set[str]) -> None:
    """Looks at the events of all keys, so that a small set of examples causes no warning by chance.

    The files may still contain erased values of `erased_fields`, so the warning names none of them.
    """
    features: dict[str, list[str]] = defaultdict(list)
    fields: dict[str, list[str]] = {}
    for name, events in _list_windows(read):
        if condition := " AND ".join(list_filter_conditions(read, events)):
            features[condition].append(name)
            fields[condition] = sorted({part.field for part in events.conditions})
    if not features:
        return
    needed = sorted({field for names in fields.values() for field in names})
    total, *counts = _count_events(read, ["TRUE", *features], needed, select_row)
    for (condition, names), count in zip(features.items(), counts):
        if total and not count:
            named = [field for field in fields[condition] if field not in erased_fields]
            seen = "".join(
                f" In those events, {_describe_values(read, field, select_row)}." for field in named
            )
            warn(
                f"the `where` of {listed(dict.fromkeys(names))} matches no event in the windows of this"
                f" training set.{seen} Correct the filter, unless such events are rare"
            )


def warn_of_long_texts(read: ViewRead, select_row: SelectRow) -> None:
    features: dict[tuple[str, str], list[str]] = defaultdict(list)
    needed: set[str] = set()
    for name, events in _list_windows(read):
        for field, fits in list_length_conditions(read, events).items():
            is_left_out = " AND ".join([*list_filter_conditions(read, events), f"NOT ({fits})"])
            features[field, is_left_out].append(name)
            needed |= {field, *(condition.field for condition in events.conditions)}
    if not features:
        return
    counts = _count_events(read, [condition for _, condition in features], sorted(needed), select_row)
    for ((field, _), names), count in zip(features.items(), counts):
        if count:
            warn(
                f"some events are left out of {listed(names)}, because their {field} has more than the"
                f" {LIST_STRING_BYTES} bytes that a list keeps. Lookups will leave them out too; to keep"
                " them, list a field with a shorter id or a hash"
            )


def _list_windows(read: ViewRead) -> list[tuple[str, messages.WindowEvents]]:
    columns = read.columns.values()
    return [(column.name, step.events) for column in columns for step in list_window_steps([column])]


def _count_events(
    read: ViewRead, conditions: list[str], fields: list[str], select_row: SelectRow
) -> list[int]:
    counts = (f"count(CASE WHEN {sql} THEN 1 END) AS count{number}" for number, sql in enumerate(conditions))
    row = select_row(f"{select(*counts)}\nFROM {read.table('changes')} AS c WHERE NOT _erased", fields)
    return list(row.values())


def _describe_values(read: ViewRead, field: str, select_row: SelectRow) -> str:
    """Names the most frequent values of a field."""
    column = read.column(field)
    frequent = (
        f"SELECT left(CAST({column} AS STRING), {NAMED_CHARACTERS}) AS seen, -count(*) AS _rank"
        f" FROM {read.table('changes')} AS c WHERE NOT _erased AND {column} IS NOT NULL"
        f" GROUP BY {column} ORDER BY _rank, seen LIMIT {NAMED_VALUES + 1}"
    )
    ranked = read.dialect.first_values.format("seen", NAMED_VALUES + 1)
    values = select_row(f"SELECT {ranked} AS seen FROM ({frequent}) AS frequent", [field])["seen"]
    if not values:
        return f"{field} is always null"
    to_text = repr if read.view.events.fields[field] == "string" else str
    others = " and others" if len(values) > NAMED_VALUES else ""
    return f"{field} has the values {listed(map(to_text, values[:NAMED_VALUES]))}{others}"
