"""Writes `docs/reference/python.md` from the docstrings of the package.

Run it after a docstring has changed: `python clients/python/reference.py`. A test fails if the page
is not current.

Docstrings use Google-style sections. `tests/test_docstrings.py` runs the examples that begin with `>>>`.
"""

import dataclasses
import inspect
import re
import textwrap
from collections.abc import Callable, Iterator
from functools import cached_property
from pathlib import Path
from typing import Any

import atoll

PAGE = Path(__file__).parents[2] / "docs" / "reference" / "python.md"
WIDTH = 100

INTRODUCTION = """\
# Python API reference

This page describes the classes and methods in the Python package `atoll`. To install the package
and make your first lookup, start with the [client's README](../../clients/python/README.md). The
[glossary](glossary.md) explains Atoll's terms.

The reference is generated from the docstrings, so `help(atoll.Client.lookup)` shows the same text.
Its examples assume this setup, run from the root of the repository:

```python
import atoll

client = atoll.local(project="shop")
client.apply("examples/shop")
```

| Task | Where to look |
|---|---|
| Connect | `Client`, `AsyncClient`, `atoll.local` |
| Define features | `Client.plan`, `Client.apply`, [definitions as classes](#definitions-as-classes) |
| Write features | `Client.write`, `Client.writer`, `Client.load`, `Client.replace`, `Client.sync` |
| Serve a model | `Client.lookup`, `Client.check_manifest`, `LookupResult` |
| Train a model | `Client.training_set`, `Client.backfill`, `TrainingSet` |
| Monitor a model | `Client.register_model`, `Client.drift`, `Client.logged_features` |
| Inspect data | `Client.stats`, `Client.sample`, `Client.explain`, `Client.skew_report` |
| Remove data | `Client.delete`, `Client.erase` |
| Handle failures | `Error`, `WriteResult` |"""

DEFINITIONS = """\
## Definitions as classes

The classes in `atoll.definitions` let you write definitions in Python instead of YAML. Their
arguments match the [settings in definition files](definitions.md).

Passing None to a definition class is the same as omitting the setting from a file. To remove an
existing default or source, pass `atoll.definitions.NULL`, which stands for YAML's `null`. A
`Duration` is a timedelta or a string such as "30d"."""

CLASSES = [
    atoll.Client,
    atoll.AsyncClient,
    atoll.LocalClient,
    atoll.LookupResult,
    atoll.Features,
    atoll.Status,
    atoll.TrainingSet,
    atoll.SkewReport,
    atoll.RegisteredModel,
    atoll.WriteResult,
    atoll.LoadResult,
    atoll.SyncResult,
    atoll.SyncedPeriod,
    atoll.BuildStatus,
    atoll.RejectedRow,
    atoll.Writer,
    atoll.AsyncWriter,
    atoll.WriteTotals,
    atoll.ViewStats,
    atoll.FeatureStats,
    atoll.ErasureReceipt,
    atoll.ErasedRegion,
    atoll.ErasureStatus,
    atoll.RegionErasureStatus,
    atoll.LiftedErasure,
    atoll.Definitions,
    atoll.Description,
    atoll.Plan,
    atoll.Change,
    atoll.ApplyResult,
    atoll.ClusterStatus,
    atoll.HistoryWarning,
]

SECTION_TITLE = re.compile(r"^(Args|Attributes|Returns|Raises|Warns|Examples|Notes):\n", re.MULTILINE)

# Readers cannot look up private type aliases, so signatures show what these stand for. The parameter's
# description lists the allowed strings.
ALIASES = {
    r"Ack|Nulls|OnStale|Matrix|Known|Access|ColumnNames": "str",
    r"Paths": "str | PathLike | Iterable | Mapping | Project",
    r"StorageOptions": "Mapping | None",
    r"FeatureFunction": "Callable[[Features], ArrayLike]",
    r"Row": "Mapping[str, Any]",
    r"Mask": "NDArray[np.bool_]",
    r"_Null": "NULL",
    r"npt\.|os\.": "",
}


def wrap(text: str, first: str = "", rest: str = "") -> str:
    return textwrap.fill(
        " ".join(add_links(text).split()),
        WIDTH,
        initial_indent=first,
        subsequent_indent=rest,
        break_long_words=False,
        break_on_hyphens=False,
    )


def add_links(text: str) -> str:
    """Links names such as `Client.write` to their headings, and fails if the member does not exist."""

    def link(match: re.Match[str]) -> str:
        name, member = match[1], match[2] or ""
        if name not in atoll.__all__ or name == "definitions":
            return match[0]
        if member and not hasattr(getattr(atoll, name), member):
            raise ValueError(f"a docstring refers to {match[0]}, which does not exist")
        return f"[{match[0]}](#{name.lower()}{member})"

    return re.sub(r"`(?:atoll\.)?(\w+)(?:\.(\w+))?`", link, text)


def split_items(text: str) -> list[str]:
    """Splits a list whose items continue on indented lines."""
    return re.split(r"\n(?! )", text)


def render_prose(text: str) -> Iterator[str]:
    for paragraph in text.split("\n\n"):
        if paragraph.startswith("- "):
            yield "\n".join(wrap(item, rest="  ") for item in split_items(paragraph))
        else:
            yield wrap(paragraph)


def render_item(item: str, documented: object) -> str:
    names, _, description = item.partition(": ")
    label = ", ".join(f"`{name}`" for name in names.split(", "))
    if documented is atoll.Status:
        label += f" ({atoll.Status[names].value})"
    return wrap(f"{label}: {description}", "- ", "  ")


def render_docstring(documented: object) -> Iterator[str]:
    description, *sections = SECTION_TITLE.split(inspect.getdoc(documented) or "")
    yield from render_prose(description.strip())
    for title, indented in zip(sections[::2], sections[1::2]):
        text = textwrap.dedent(indented).strip()
        yield f"**{'Parameters' if title == 'Args' else title}**"
        if title == "Examples":
            yield f"```{'pycon' if text.startswith('>>>') else 'python'}\n{text}\n```"
        elif title in ("Returns", "Notes"):
            yield from render_prose(text)
        else:
            yield "\n".join(render_item(item, documented) for item in split_items(text))


def render_type(annotation: str) -> str:
    for alias, meaning in ALIASES.items():
        annotation = re.sub(rf"\b(?:{alias})\b", meaning, annotation)
    return annotation


def render_signature(name: str, function: Callable[..., Any]) -> str:
    """Shows the types and defaults, with one parameter on each line if the signature is long."""
    signature = inspect.signature(function)
    parts: list[str] = []
    for parameter in signature.parameters.values():
        if parameter.name == "self":
            continue
        if parameter.kind is parameter.KEYWORD_ONLY and "*" not in parts:
            parts.append("*")
        stars = "**" if parameter.kind is parameter.VAR_KEYWORD else ""
        default = "" if parameter.default is parameter.empty else f" = {parameter.default!r}"
        parts.append(f"{stars}{parameter.name}: {render_type(parameter.annotation)}{default}")
    start = f"async {name}(" if inspect.iscoroutinefunction(function) else f"{name}("
    end = ")" if inspect.isclass(function) else f") -> {render_type(signature.return_annotation)}"
    call = start + ", ".join(parts) + end
    if len(call) > 80:
        call = "\n".join([start, *(f"    {part}," for part in parts), end])
    return "```python\n" + call.replace("'", '"') + "\n```"


def render_members(kind: type, prefix: str = "") -> Iterator[str]:
    # `Client` inherits its methods from one private class for each job.
    owners = kind.__mro__[:-1] if kind is atoll.Client else [kind]
    for name in (name for owner in owners for name in vars(owner)):
        if name.startswith("_") and name != "__getitem__":
            continue
        member = getattr(kind, name)
        # Markdown would show a name between double underscores in bold.
        heading = f"### `{kind.__name__}.{name}`" if "__" in name else f"### {prefix}{kind.__name__}.{name}"
        if inspect.isfunction(member) or inspect.ismethod(member):
            yield from (heading, render_signature(name, member), *render_docstring(member))
        elif isinstance(member, (property, cached_property)):
            getter = member.fget if isinstance(member, property) else member.func
            declaration = f"```python\n{name}: {render_type(getter.__annotations__['return'])}\n```"
            yield from (heading, declaration, *render_docstring(member))


def render_class(kind: type) -> Iterator[str]:
    yield f"## {kind.__name__}"
    # Users construct only the clients. All other objects are results.
    if kind in (atoll.Client, atoll.AsyncClient):
        yield render_signature(f"atoll.{kind.__name__}", kind)
    yield from render_docstring(kind)
    # The asynchronous methods would only repeat those of `Client`.
    if kind is not atoll.AsyncClient:
        yield from render_members(kind)


def render_definitions() -> Iterator[str]:
    yield DEFINITIONS
    for name, kind in vars(atoll.definitions).items():
        if inspect.isclass(kind) and dataclasses.is_dataclass(kind) and not name.startswith("_"):
            yield from (f"### definitions.{name}", render_signature(name, kind), *render_docstring(kind))
            yield from render_members(kind, "definitions.")


def render_errors() -> Iterator[str]:
    yield from render_class(atoll.Error)
    for name in atoll.__all__:
        kind = getattr(atoll, name)
        if inspect.isclass(kind) and atoll.Error in kind.__mro__[1:]:
            bases = ", ".join(base.__name__ for base in kind.__bases__)
            yield from (f"### {name}", f"```python\nclass {name}({bases})\n```", *render_docstring(kind))


def render_page() -> str:
    blocks = [add_links(INTRODUCTION), "## local", render_signature("atoll.local", atoll.local)]
    blocks += render_docstring(atoll.local)
    for kind in CLASSES:
        blocks += render_class(kind)
    return "\n\n".join([*blocks, *render_definitions(), *render_errors()]) + "\n"


if __name__ == "__main__":
    PAGE.write_text(render_page())
