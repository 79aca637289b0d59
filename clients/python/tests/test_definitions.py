"""Definitions as classes: they have the fields of definition files, and make the same definitions."""

from __future__ import annotations

import json
from dataclasses import MISSING, fields, replace
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from pathlib import Path
from typing import Any, Literal, get_args, get_origin, get_type_hints

import numpy as np
import polars as pl
import pyarrow as pa
import pytest
from test_documentation import REPOSITORY

import atoll
from atoll import definitions
from atoll.definitions import NULL, Entity, Feature, Key, Project, Role, Service, View

SCHEMA = json.loads((REPOSITORY / "docs" / "reference" / "definitions.schema.json").read_text())
CLASSES = {name.removesuffix("Definition"): it for name, it in SCHEMA["$defs"].items() if "properties" in it}
# The client names the project, and only exported files have the others.
WITHOUT_FIELD = {"project", "columns", "input_columns", "types", "category_counts"}
ITEM = Entity("item", [Key("code", "string")])


def list_literals(hint: Any) -> set[str]:
    arguments = get_args(hint)
    return set(arguments) if get_origin(hint) is Literal else set().union(*map(list_literals, arguments))


@pytest.mark.parametrize(("name", "schema"), [*CLASSES.items(), ("Project", SCHEMA)])
def test_class_has_the_fields_of_the_schema(name: str, schema: dict[str, Any]) -> None:
    kind = getattr(definitions, name)
    own = {field.name.rstrip("_"): field for field in fields(kind)}
    assert own.keys() == schema["properties"].keys() - WITHOUT_FIELD
    # A view without an entity says so with None.
    required = set(schema.get("required", [])) | ({"entity"} if name == "View" else set())
    assert {name for name, field in own.items() if field.default is MISSING} == required
    hints = get_type_hints(kind)
    for key, field in own.items():
        if choices := schema["properties"][key].get("enum"):
            assert list_literals(hints[field.name]) == set(choices) - {None}


def test_classes_and_a_file_make_the_same_definitions(address: str, tmp_path: Path) -> None:
    (tmp_path / "file.yaml").write_text("""
entities: [{ name: item, keys: [{ name: code, type: string }] }]
views:
  - { name: sales, entity: item, ttl: 2d, owner: ann, features: [{ name: units, type: int64, default: 0 }] }
services:
  - { name: pair, features: ['sales:*', { features: 'sales:units', as: other, keys: { code: next } }] }
""")
    view = View("sales", ITEM, [Feature("units", "int64", default=0)], ttl=timedelta(days=2), owner="ann")
    service = Service("pair", ["sales:*", Role("sales:units", "other", {"code": "next"})])
    project = Project(entities=[ITEM], views=[view], services=[service])
    with atoll.Client(address, project="classes") as client:
        client.apply(project)
        assert client.plan(tmp_path).changes == []

        view = replace(view, features=[Feature("units", "int64", default=NULL)])
        assert ["default" in it.summary for it in client.plan(Project(views=[view])).changes] == [True]
        with pytest.raises(atoll.InvalidArgument, match=r"views\[0\].ttl"):
            client.apply(Project(views=[replace(view, ttl="soon")]))


@pytest.mark.parametrize("library", ["arrow", "polars", "pandas"])
def test_view_from_a_frame_takes_that_frame(address: str, library: str) -> None:
    now = datetime.now(UTC)
    table = pa.table(
        {
            "code": ["a"],
            "at": [now],
            "small": pa.array([1], pa.uint16()),
            "colour": pa.array(["red"]).dictionary_encode(),
            "seen": [now],
            "prices": [[1.5]],
            "embedding": pa.FixedSizeListArray.from_arrays(np.ones(2, np.float32), 2),
        }
    )
    frame = {"arrow": table, "polars": pl.from_arrow(table), "pandas": table.to_pandas()}[library]
    view = View.from_frame(library, ITEM, frame, without=["at"])
    # The type of a pandas column does not say that its arrays have one length.
    embedding = "list<float32>" if library == "pandas" else "vector<float32, 2>"
    assert [it.type for it in view.features] == ["int32", "string", "timestamp", "list<float64>", embedding]
    with atoll.Client(address, project="frames") as client:
        client.apply(Project(entities=[ITEM], views=[view]))
        assert client.write(library, frame, event_time="at").accepted == 1


@pytest.mark.parametrize("values", [[Decimal("1.5")], pa.array([1], pa.uint64()), [None], [{"a": 1}]])
def test_column_that_no_type_holds_is_refused(values: Any) -> None:
    with pytest.raises(atoll.InvalidArgument, match=r"column odd has type .* cast the column"):
        View.from_frame("sales", ITEM, pa.table({"code": ["a"], "odd": values}))
