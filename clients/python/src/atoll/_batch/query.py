"""Finds the parameters `$start` and `$end` in a query. This module has no IO."""

from __future__ import annotations

import re
from collections.abc import Callable
from dataclasses import dataclass

from ..errors import InvalidArgument

PARAMETERS: tuple[str, str] = ("start", "end")

TOKEN = re.compile(
    r"""
      (?P<comment> --[^\n]* | /\*.*?\*/ )
    | [eE]'(?:[^'\\]|\\.|'')*+' | '[^']*' | "[^"]*" | `[^`]*`
    | \$(?P<tag>\w*)\$ .*? \$(?P=tag)\$
    | \$(?P<parameter>start|end)(?![\w$])
    | [\w$]+ | \s+ | .
    """,
    re.VERBOSE | re.DOTALL,
)


@dataclass(frozen=True)
class Query:
    """One statement, divided at its parameters. It has one text more than it has parameters.

    Attributes:
        time_unit: The unit of the event times that it returns, if they are numbers.
    """

    texts: list[str]
    parameters: list[str]
    time_unit: str | None

    @classmethod
    def parse(cls, sql: str, *, has_periods: bool, time_unit: str | None = None) -> Query:
        texts, parameters = [""], []
        has_ended = False
        for token in TOKEN.finditer(sql):
            if token[0] == ";":
                has_ended = True
            elif has_ended:
                if not token["comment"] and not token[0].isspace():
                    raise InvalidArgument("batch.query has several statements; keep only one SELECT")
            elif token["parameter"]:
                parameters.append(token["parameter"])
                texts.append("")
            else:
                texts[-1] += token[0]
        for name in PARAMETERS:
            if has_periods and name not in parameters:
                raise InvalidArgument(
                    f"batch.query does not use ${name}; it is a parameter, so write it without quotes, as in"
                    " `WHERE day >= $start AND day < $end`"
                )
        return cls(texts, parameters, time_unit)

    def format(self, mark: Callable[[str], str]) -> str:
        """Returns the SQL with a driver's own mark for each parameter."""
        marks = [*map(mark, self.parameters), "\n"]
        return "".join(text + following for text, following in zip(self.texts, marks, strict=True))
