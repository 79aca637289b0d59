"""Statistics and samples of a view."""

from __future__ import annotations

import json
import subprocess
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta

import numpy as np
import pytest
from server import find_binary

import atoll
from atoll.definitions import Entity, Feature, Key, Project, Role, Service, View

NOW = datetime.now(UTC)


@pytest.fixture
def shop(address: str, request: pytest.FixtureRequest) -> Iterator[atoll.Client]:
    item = Entity("item", [Key("id", "int64")])
    features = [Feature("price", "float32", default=9.0), Feature("tags", "list<string>")]
    view = View("items", item, features, ttl="2d", freshness="1h", owner="ann", description="<b>new</b>")
    service = Service("pair", ["items:price", Role("items:price", "other", {"id": "other_id"})])
    with atoll.Client(address, project=request.node.name[:40]) as client:
        client.apply(Project(entities=[item], views=[view], services=[service]))
        yield client


def test_small_view_is_described_exactly(shop: atoll.Client) -> None:
    empty = shop.stats("items")
    assert (empty.rows, empty.newest_event_time, empty.is_fresh) == (0, None, False)
    assert (empty.features["price"], shop.sample("items")) == (atoll.FeatureStats("float32", None, []), [])

    yesterday, prices = NOW - timedelta(days=1), [0.1, 2.0, 3.0, 4.0, 5.0, None, None, None, 99.0]
    shop.write("items", {"id": range(9), "price": prices, "tags": [["a"]] * 9}, event_time=yesterday)
    shop.delete("items", {"id": [8]})
    stats = shop.stats("items")
    assert (stats.rows, stats.sampled_rows, stats.newest_event_time, stats.is_fresh) == (
        8,
        8,
        yesterday,
        False,
    )
    assert stats.features == {
        "price": atoll.FeatureStats("float32", 3 / 8, [0.1, 2.0, 3.0, 4.0, 5.0]),
        "tags": atoll.FeatureStats("list<string>", 0.0, []),
    }
    rows = sorted(shop.sample("items"), key=lambda row: row["id"])
    assert rows == [{"id": id, "price": price, "tags": ["a"]} for id, price in enumerate(prices[:8])]
    assert "NOT within its freshness" in str(stats)

    shop.write("items", {"id": [0], "price": [1.0]})
    assert shop.stats("items").is_fresh


def test_sample_of_a_large_view_is_random_among_the_rows_within_the_ttl(shop: atoll.Client) -> None:
    ids = np.arange(30_000)
    shop.write("items", {"id": ids, "price": ids.astype(np.float32)})
    shop.write(
        "items", {"id": -1 - ids, "price": -ids.astype(np.float32)}, event_time=NOW - timedelta(days=3)
    )
    stats = shop.stats("items")
    assert (stats.rows, stats.sampled_rows, stats.features["tags"].null_share) == (60_000, 1_000, 1.0)
    # Six standard errors.
    assert stats.features["price"].quantiles == pytest.approx([0, 7_500, 15_000, 22_500, 30_000], abs=3_000)
    assert len(shop.sample("items", 3)) == 3
    with pytest.raises(atoll.InvalidArgument, match="at most 1,000"):
        shop.sample("items", 1_001)


def test_command_line_shows_the_same(shop: atoll.Client, address: str) -> None:
    shop.write("items", {"id": [7], "price": [1.5]})

    def run(*arguments: str) -> str:
        where = ["items", "--project", shop.definitions().content["project"], "--gateway", address]
        return subprocess.check_output([find_binary(), "view", *arguments, *where], text=True)

    assert json.loads(run("stats", "--output", "json"))["rows"] == 1
    assert run("stats").splitlines()[-2].split() == ["price", "float32", "0.0", "%", *["1.5"] * 5]
    assert run("sample") == '{"id":7,"price":1.5,"tags":null}\n'


def test_definitions_print_with_owners_and_descriptions(shop: atoll.Client) -> None:
    definitions = shop.definitions()
    assert "<td>ann<td>&lt;b&gt;new&lt;/b&gt;<td>price, tags" in definitions._repr_html_()
    assert str(definitions).endswith("items:price, items:price as other")
