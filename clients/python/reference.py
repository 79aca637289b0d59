"""Writes `docs/reference/python.md` from the docstrings of the package.

Run it after a docstring has changed: `python clients/python/reference.py`. A test fails if the page
is not current.
"""

import dataclasses
import inspect
import re
import textwrap
from pathlib import Path

import atoll

PAGE = Path(__file__).parents[2] / "docs" / "reference" / "python.md"

INTRODUCTION = """\
# Python client

The package `atoll` is the Python client: `pip install ./clients/python`. Its
[README](../../clients/python/README.md) shows how to begin. This page is made from the docstrings.

`AsyncClient` has the methods of `Client`, with `await`, except `load`, `replace`, `undo`, `backfill`,
`training_set`, `skew_report` and `history`. `AsyncWriter` has those of `Writer`.
"""

DEFINITIONS = """\
The classes of `atoll.definitions` have the fields of [definition files](registry.md#settings). A field
that is `None` is left out, and `atoll.definitions.NULL` is the `null` that removes a default or a source.
[Test a model server](../how-to/test-a-model-server.md) has an example."""

CLASSES = [
    atoll.Client,
    atoll.LocalClient,
    atoll.LookupResult,
    atoll.Features,
    atoll.Status,
    atoll.TrainingSet,
    atoll.SkewReport,
    atoll.ViewStats,
    atoll.FeatureStats,
    atoll.ErasureReceipt,
    atoll.ErasedRegion,
    atoll.ErasureStatus,
    atoll.RegionErasureStatus,
    atoll.WriteResult,
    atoll.LoadResult,
    atoll.RejectedRow,
    atoll.Writer,
    atoll.WriteTotals,
    atoll.Definitions,
    atoll.Plan,
    atoll.Change,
    atoll.ApplyResult,
    atoll.ClusterStatus,
    atoll.HistoryWarning,
]

SECTIONS = {"Args", "Attributes", "Raises", "Returns"}


def wrap(text: str, first: str = "", rest: str = "") -> str:
    return textwrap.fill(
        " ".join(text.split()),
        100,
        initial_indent=first,
        subsequent_indent=rest,
        break_long_words=False,
        break_on_hyphens=False,
    )


def split_items(lines: list[str]) -> list[str]:
    """Joins the lines of each item of a section. Further lines of an item are indented."""
    items: list[str] = []
    for line in lines:
        if line.startswith(" ") and items:
            items[-1] += " " + line.strip()
        elif line:
            items.append(line)
    return items


def render_section(title: str, lines: list[str]) -> str:
    lines = textwrap.dedent("\n".join(lines)).splitlines()
    if title == "Returns":
        return wrap(f"**Returns** {' '.join(lines)}")
    items = [item.partition(": ") for item in split_items(lines)]
    rendered = [wrap(f"`{name}`: {text}", "- ", "  ") for name, _, text in items]
    return f"**{title}**\n\n" + "\n".join(rendered)


def render_docstring(documented: object) -> str:
    """Converts a docstring to Markdown: paragraphs, indented code, and sections with items."""
    blocks: list[str] = []
    for block in re.split(r"\n\n(?! )", inspect.getdoc(documented) or ""):
        first, _, rest = block.partition("\n")
        if first.rstrip(":") in SECTIONS:
            blocks.append(render_section(first.rstrip(":"), rest.splitlines()))
            continue
        for part in re.split(r"\n\n", block):
            if part.startswith("    "):
                blocks.append(f"```python\n{textwrap.dedent(part)}\n```")
            else:
                blocks.append(wrap(part))
    return "\n\n".join(blocks)


def render_signature(name: str, function: object) -> str:
    signature = inspect.signature(function)  # type: ignore[arg-type]
    parameters = [
        parameter.replace(annotation=inspect.Parameter.empty)
        for parameter in signature.parameters.values()
        if parameter.name != "self"
    ]
    arguments = str(inspect.Signature(parameters))[1:-1]
    call = f"{name}({arguments})"
    if len(call) > 100:
        call = f"{name}(\n{wrap(arguments, '    ', '    ')}\n)"
    return f"```python\n{call}\n```"


def render_class(kind: type) -> str:
    parts = [f"## {kind.__name__}", render_docstring(kind)]
    for name, member in vars(kind).items():
        if name.startswith("_") and name != "__getitem__":
            continue
        if inspect.isfunction(member):
            parts += [f"### {kind.__name__}.{name}", render_signature(name, member), render_docstring(member)]
        elif isinstance(member, property) or type(member).__name__ == "cached_property":
            parts += [f"### {kind.__name__}.{name}", render_docstring(member)]
    if kind is atoll.Status:
        parts.append("\n".join(f"- `{status.name}` = {status.value}" for status in atoll.Status))
    return "\n\n".join(parts)


def render_errors() -> str:
    kinds = [*atoll.Error.__subclasses__(), *atoll.InvalidArgument.__subclasses__()]
    subclasses = sorted(kinds, key=lambda kind: kind.__name__)
    rows = [f"- `{kind.__name__}`: {inspect.getdoc(kind)}" for kind in subclasses]
    items = [wrap(row[2:], "- ", "  ") for row in rows]
    return "\n\n".join(["## Error", render_docstring(atoll.Error), "Subclasses:", "\n".join(items)])


def render_definitions() -> str:
    parts = ["## Definitions as classes", DEFINITIONS]
    for name, kind in vars(atoll.definitions).items():
        if dataclasses.is_dataclass(kind) and not name.startswith("_"):
            parts += [f"### definitions.{name}", render_signature(name, kind), render_docstring(kind)]
    from_frame = atoll.definitions.View.from_frame
    parts += ["### definitions.View.from_frame", render_signature("from_frame", from_frame)]
    return "\n\n".join([*parts, render_docstring(from_frame)])


def render_page() -> str:
    local = ["## local", render_signature("atoll.local", atoll.local), render_docstring(atoll.local)]
    parts = [
        INTRODUCTION.rstrip(),
        *local,
        *map(render_class, CLASSES),
        render_definitions(),
        render_errors(),
    ]
    return "\n\n".join(parts) + "\n"


if __name__ == "__main__":
    PAGE.write_text(render_page())
