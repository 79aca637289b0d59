"""Definitions as dicts and files, and as the registry returns them."""

import json
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest

import atoll
from atoll import _messages as messages
from atoll._registry import new_definitions, read_definitions


def define(**settings: Any) -> dict[str, Any]:
    view = {"name": "a", "entity": "e", "tags": [], "features": [{"name": "n", "type": "int64"}]}
    return {
        "project": "dicts",
        "entities": [{"name": "e", "keys": ({"name": "id", "type": "int64"},)}],
        "views": [view, {**view, "name": "b", **settings}],
    }


@pytest.mark.parametrize(
    ("settings", "place"),
    [
        ({"tags": {"team": "a"}}, "views[1].tags"),
        ({"ttl": "soon"}, "views[1].ttl"),
        ({"colour": "red"}, "views[1].colour"),
        ({"features": [{"name": "n", "type": "integer"}]}, "views[1].features[0].type"),
    ],
)
def test_error_names_the_place_in_a_dict(address: str, settings: dict[str, Any], place: str) -> None:
    with atoll.Client(address, project="dicts") as client:
        for call in (client.plan, client.apply):
            with pytest.raises(atoll.InvalidArgument) as error:
                call(define(**settings))
            assert str(error.value).startswith(f"{place}: ") and str(error.value).count(place) == 1


def test_durations_can_be_timedeltas(address: str) -> None:
    with atoll.Client(address, project="dicts") as client:
        client.apply(define(ttl=timedelta(days=1, hours=12), freshness=timedelta(seconds=1.5)))
        assert client.plan(define(ttl="36h", freshness="1500ms")).changes == []
        assert client.plan(client.definitions().content).changes == []


def test_client_changes_only_its_own_project(address: str) -> None:
    with atoll.Client(address, project="trial") as client:
        for call in (client.plan, client.apply):
            with pytest.raises(atoll.InvalidArgument, match="the file is for project dicts"):
                call(define())
        client.apply({key: value for key, value in define().items() if key != "project"})
        assert client.definitions().content["project"] == "trial"


def test_definitions_include_sources() -> None:
    source = {"name": "clicks", "topic": "web-clicks"}
    listed = messages.RegistryObject(object="source", name="clicks", definition=json.dumps(source))
    content = new_definitions("shop", messages.ListResponse(objects=[listed])).content
    assert content == {"project": "shop", "entities": [], "sources": [source], "views": [], "services": []}


def test_schema_files_of_keys_and_values_are_sent(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    Path("key.avsc").write_text("key")
    Path("value.proto").write_text("value")
    content = {"sources": [{"name": "s", "key_schema": "./key.avsc", "schema": "value.proto"}]}
    Path("a.json").write_text(json.dumps(content))
    Path("a.yaml").write_text("sources:\n  - { name: s, key_schema: ./key.avsc, schema: 'value.proto' }\n")
    for paths in (content, "a.json", "a.yaml"):
        schemas = {file.name: file.text for file in read_definitions(paths)[1:]}
        assert schemas == {"./key.avsc": "key", "value.proto": "value"}
