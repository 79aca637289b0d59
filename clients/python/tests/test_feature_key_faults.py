"""A lookup with keys from features equals two lookups by hand, also while some shards fail."""

from __future__ import annotations

import json
import signal
import subprocess
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from itertools import chain
from pathlib import Path
from typing import Any, NamedTuple

import pytest
import yaml
from server import LISTENERS, find_binary, find_port, wait_for, wait_until_ready
from test_regions import Region, succeeds

import atoll
from atoll import Status

DEFINITIONS = yaml.safe_load("""
entities:
  - { name: article, keys: [{ name: article_id, type: int64 }] }
  - { name: writer, keys: [{ name: writer_id, type: int64 }] }
views:
  - { name: content, entity: article, features: [{ name: author, type: int64, default: 0 }] }
  - name: fame
    entity: writer
    features: [{ name: fans, type: int64, default: -1 }, { name: title, type: string }]
services:
  - name: feed
    features: [{ features: "fame:*", as: author, keys: { writer_id: "content:author" } }]
    inputs: ["content:author"]
    computed:
      - { name: fans, expression: "coalesce(author:fans, -2)", default: -3 }
      - { name: is_signed, expression: "content:author is not null", default: false }
""")

ARTICLES = {"article_id": [*range(300), None]}


class Cell(NamedTuple):
    value: Any
    status: int = Status.PRESENT
    is_default: bool = False


FAILED = Cell(None, Status.UNAVAILABLE)


@pytest.fixture
def nodes(tmp_path: Path) -> Iterator[list[Region]]:
    """Three nodes of one region that has a single copy of each shard."""
    first = find_port(3 * len(LISTENERS))
    ports = [first + number * len(LISTENERS) for number in range(3)]
    seeds = [f"127.0.0.1:{port + LISTENERS.index('peer')}" for port in ports]
    cluster = tmp_path / "cluster.toml"
    cluster.write_text('[cluster]\nname = "lab"\nshards = 8\n[[region]]\nname = "eu"\ncopies = 1\n')
    with ExitStack() as cleanup:
        nodes = []
        for name, port in zip("abc", ports):
            nodes.append(Region(name, tmp_path, port, seeds, "", region="eu"))
            cleanup.callback(nodes[-1].kill)
            cleanup.enter_context(nodes[-1].client)
        init = [find_binary(), "init", "--at", seeds[0], "--config", cluster]
        wait_for("the cluster", lambda: subprocess.run(init, capture_output=True).returncode == 0)
        for node in nodes:
            wait_until_ready(node.process, node.port)
        wait_for("the shards to spread", lambda: is_balanced(nodes[0]))
        yield nodes


def is_balanced(node: Region) -> bool:
    """Whether each node stores a third of the eight ordinary and the four reference shards."""
    command = [find_binary(), "--gateway", f"127.0.0.1:{node.port}", "status", "--output", "json"]
    status = json.loads(subprocess.run(command, capture_output=True).stdout or "{}")
    replicas = [(member["primaries"], member["secondaries"]) for member in status.get("nodes", [])]
    return replicas == [(4, 0)] * 3 and not status["moves"]


def list_rows(result: atoll.LookupResult) -> list[list[Cell]]:
    rows = zip(zip(*result.to_dict().values()), result.statuses.tolist(), result.defaulted.tolist())
    return [list(map(Cell, *row, strict=True)) for row in rows]


def look_up_by_hand(client: atoll.Client, **options: Any) -> list[list[Cell]]:
    first = client.lookup(features=["content:author"], rows=ARTICLES, on_unavailable="serve", **options)
    authors = [author for [author] in list_rows(first)]
    keys = {"writer_id": [author.value for author in authors]}
    second = client.lookup(features=["fame:*"], rows=keys, on_unavailable="serve", **options)
    rows = []
    for author, [fans, title] in zip(authors, list_rows(second)):
        coalesced = FAILED if fans == FAILED else Cell(-2 if fans.value is None else fans.value)
        row = [fans, title, coalesced, Cell(author.value is not None)]
        rows.append([FAILED] * len(row) if author == FAILED else row)
    return rows


def wait_for_answers(description: str, condition: Callable[[], bool]) -> None:
    """Like `wait_for`, but tries again if the gateway itself was too slow to answer."""

    def holds() -> bool:
        with suppress(atoll.DeadlineExceeded):
            return condition()
        return False

    wait_for(description, holds)


def test_one_lookup_equals_two_by_hand_while_a_node_is_frozen_or_dead(nodes: list[Region]) -> None:
    client = nodes[0].client
    wait_for("the definitions", lambda: succeeds(lambda: client.apply(DEFINITIONS)))
    # Authors repeat. Some articles have a null author or no row, and some authors have no row.
    authors = [None if article % 11 == 0 else article % 40 for article in range(280)]
    client.write("content", {"article_id": range(280), "author": authors}, timeout=60)
    writers = {"writer_id": range(30), "fans": range(100, 130), "title": ["Dr", None, "Prof"] * 10}
    client.write("fame", writers, timeout=60)

    def look_up(timeout: float, *, defaults: bool = True) -> tuple[list[list[Cell]], list[list[Cell]]]:
        by_hand = look_up_by_hand(client, timeout=timeout, defaults=defaults)
        options = {"on_unavailable": "serve", "timeout": 2 * timeout, "defaults": defaults}
        return by_hand, list_rows(client.lookup("feed", rows=ARTICLES, **options))

    for defaults in (False, True):
        complete, served = look_up(30, defaults=defaults)
        assert served == complete
        assert FAILED not in chain(*complete)

    def lacks_only_one_node() -> bool:
        """On a busy machine, a healthy node can miss a deadline too. Even then, no value may be wrong."""
        by_hand, served = look_up(2)
        for rows in (by_hand, served):
            assert all(cell in (right, FAILED) for cell, right in zip(chain(*rows), chain(*complete)))
        # Of a row's four values, none fails, three fail with the author, or all fail with the key.
        return served == by_hand and {row.count(FAILED) for row in served} == {0, 3, 4}

    def fails_by_default() -> bool:
        with pytest.raises(atoll.Unavailable) as error:
            client.lookup("feed", rows=ARTICLES, timeout=4)
        assert error.value.reason == "VALUE_UNAVAILABLE"
        return True

    nodes[2].process.send_signal(signal.SIGSTOP)
    wait_for_answers("equal lookups beside a frozen node", lacks_only_one_node)
    nodes[2].kill()
    wait_for_answers("equal lookups beside a dead node", lacks_only_one_node)
    wait_for_answers("a refusal", fails_by_default)
