"""Warns of the features of a training set that treat events in a way that their author may not expect."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable
from dataclasses import replace
from typing import TYPE_CHECKING

from .._plan.primitives import Primitive
from .._scans.source import Source
from .._scans.stream_timeline import list_erasure_rules, list_stream_fields
from ..errors import warn
from .rounds import RoundView
from .survey import list_field_surveys

if TYPE_CHECKING:
    import pyarrow

LIST_STRING_BYTES = 64

# A warning names so many values of a field, and so many characters of each. It looks at so many events.
NAMED_VALUES = 5
NAMED_CHARACTERS = 40
SAMPLED_EVENTS = 100_000

# Returns the first rows of a source.
Read = Callable[[Source, int], "pyarrow.Table"]


def warn_of_unmatched_filters(view: RoundView, events: Source, read: Read) -> None:
    """The survey covers the events of all keys, so a small set of examples causes no warning by chance."""
    columns = list(view.read.columns.values())
    features: dict[bytes, list[str]] = defaultdict(list)
    fields: dict[bytes, set[str]] = {}
    for column, step in view.survey["unmatched"] if view.survey["rows"] else []:
        conditions = columns[column].steps[step].events.conditions
        where = b"".join(condition.SerializeToString() for condition in conditions)
        features[where].append(columns[column].name)
        fields[where] = {condition.field for condition in conditions}
    # The files may still contain erased values of these fields, so the warning names none of them.
    rules = list_erasure_rules(view.read) if view.erasures is not None else []
    erased_fields = {field for rule in rules for field in rule.blanked_fields}
    for where, names in features.items():
        named = sorted(fields[where] - erased_fields - set(view.read.view.events.expressions))
        seen = "".join(f" In those events, {_describe_values(events, field, read)}." for field in named)
        warn(
            f"the `where` of {', '.join(dict.fromkeys(names))} matches no event in the windows of this"
            f" training set.{seen} Correct the filter, unless such events are rare"
        )


def _describe_values(events: Source, field: str, read: Read) -> str:
    """Names the most frequent values of a field."""
    rows = read(replace(events, required=field).select(["_erased"]), SAMPLED_EVENTS).to_pydict()
    counts = Counter(value for value, is_notice in zip(rows[field], rows["_erased"]) if not is_notice)
    values = sorted(counts, key=lambda value: (-counts[value], value))
    if not values:
        return f"{field} is always null"
    others = " and others" if len(values) > NAMED_VALUES else ""
    return f"{field} has the values {', '.join(map(_to_text, values[:NAMED_VALUES]))}{others}"


def _to_text(value: object) -> str:
    if isinstance(value, (str, bytes)):
        return repr(value[:NAMED_CHARACTERS])
    return str(value).lower()


def warn_of_long_texts(view: RoundView) -> None:
    columns, fields = list(view.read.columns.values()), list_stream_fields(view.read)
    features: dict[str, list[str]] = defaultdict(list)
    for column, field in view.survey["long_texts"]:
        features[fields[field]].append(columns[column].name)
    for field, names in features.items():
        warn(
            f"some events are left out of {', '.join(names)}, because their {field} has more than the"
            f" {LIST_STRING_BYTES} bytes that a list keeps. Lookups will leave them out too; to keep"
            " them, list a field with a shorter id or a hash"
        )


def warn_of_canceling_divisors(view: RoundView) -> None:
    read = view.read
    surveys = list_field_surveys(read, view.survey)
    signed_fields = {name for name, survey in surveys.items() if survey["has_negatives"]}
    for column in read.columns.values():
        if column.steps[-1].operation != Primitive.DIVIDE:
            continue
        divisor = column.steps[column.steps[-1].operands[1]]
        parts = [divisor, *(column.steps[index] for index in divisor.operands)]
        if any(
            step.operation == Primitive.FLOAT_SUM and step.events.field in signed_fields for step in parts
        ):
            warn(
                f"{column.name} divides by a sum whose positive and negative values can cancel out, and"
                f" view {read.view.name} stores plain sums of floats, which have rounding errors. Where a"
                " training set divides by 0, a lookup may return a huge number. Define the next version of"
                " the view"
            )
