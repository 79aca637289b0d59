"""Checks on data: bad replacements and loads are refused, and bad writes are counted or rejected."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from typing import Any

import numpy as np
import pandas as pd
import pytest
import yaml
from server import read_metrics

import atoll

DEFINITIONS = """
entities: [{ name: article, keys: [{ name: article_id, type: int64 }] }]
streams:
  - name: reads
    fields: [{ name: article_id, type: int64 }, { name: dwell, type: float64, checks: { min: 0 } }]
views:
  - name: content
    entity: article
    features:
      - { name: embedding, type: "vector<float32, 2>", checks: { finite: true, max_null_share: 0.01 } }
      - { name: words, type: int64, checks: { min: 0, max: 100000 } }
      - { name: channel, type: string, checks: { allowed: [tech, world], on_violation: reject } }
  - name: attention
    entity: article
    stream: reads
    features: [{ name: dwell_7d, aggregate: sum, of: dwell, window: 7d }]
"""


@pytest.fixture
def client(address: str, request: pytest.FixtureRequest) -> Iterator[atoll.Client]:
    with atoll.Client(address, project=request.node.name[5:45].strip("_")) as client:
        client.apply(yaml.safe_load(DEFINITIONS))
        yield client


def new_rows(words: int, count: int = 200) -> dict[str, Any]:
    return {
        "article_id": list(range(count)),
        "embedding": [[1.0, 0.0]] * count,
        "words": [words] * count,
        "channel": ["tech"] * count,
    }


def read(client: atoll.Client, feature: str, article_id: int) -> Any:
    return client.lookup(features=[feature], shared={"article_id": article_id}).to_dict()[feature][0]


def count_violations(address: str, client: atoll.Client) -> dict[str, float]:
    own = f'atoll_check_violations_total{{project="{client._core.project}",'
    metrics = read_metrics(address).items()
    return {name.removeprefix(own)[:-1]: count for name, count in metrics if name.startswith(own) and count}


def test_bad_replacement_does_not_switch_and_says_by_how_much_it_fails(client: atoll.Client) -> None:
    good = new_rows(words=1)
    good["embedding"][:2] = [None, None]
    client.replace("content", good)

    bad = new_rows(words=2)
    bad["embedding"][:53] = [None] * 3 + [[np.nan, 0.0]] * 50
    bad["words"][198:] = [-7, -2]
    with pytest.raises(atoll.InvalidArgument) as refusal:
        client.replace("content", bad)
    assert refusal.value.reason == "CHECK_FAILED"
    assert (
        "embedding is NaN or infinite in 50 of 200 rows (25 %), and is null in 3 of 200 rows (1.5 %), where"
        " 1 % are allowed; words is below the minimum of 0 in 2 of 200 rows (1 %), reaching -7"
    ) in refusal.value.message
    assert read(client, "content:words", 100) == 1

    # These rows are rejected as they are written, so even a late writer cannot slip them in.
    unknown_channel = new_rows(words=3)
    unknown_channel["channel"][100] = "sports"
    with pytest.raises(atoll.RowsRejected, match="channel fails its checks"):
        client.replace("content", unknown_channel)
    assert read(client, "content:words", 100) == 1

    definitions = yaml.safe_load(DEFINITIONS)
    for feature in definitions["views"][0]["features"]:
        del feature["checks"]
    assert not client.plan(definitions).changes
    for feature in definitions["views"][0]["features"]:
        feature["checks"] = {}
    assert len(client.apply(definitions).changes) == 3
    client.replace("content", bad)
    assert read(client, "content:words", 100) == 2


def test_write_counts_violations_and_rejects_only_where_declared(client: atoll.Client, address: str) -> None:
    rows = {"article_id": [1, 2, 3, 4], "words": [5, -1, 5, 5], "channel": ["tech", "tech", "sports", None]}
    written = client.write("content", rows, on_rejected="skip")
    [rejected] = written.rejected_rows
    assert (written.accepted, rejected.row, rejected.reason, rejected.field) == (
        3,
        2,
        "CHECK_FAILED",
        "channel",
    )
    assert [read(client, "content:words", article) for article in (2, 3)] == [-1, None]
    assert count_violations(address, client) == {
        'view="content@1",feature="words",check="min"': 1,
        'view="content@1",feature="channel",check="allowed"': 1,
    }


def test_bad_load_leaves_its_stream_unchanged_but_a_live_event_counts(
    client: atoll.Client, address: str
) -> None:
    now = datetime.now(UTC)
    events = {"article_id": [1, 1], "dwell": [4.0, -3.0], "event_time": [now - timedelta(days=1)] * 2}
    with pytest.raises(atoll.RowsRejected, match=r"dwell fails its checks: -3 is below the minimum of 0"):
        client.load("reads", events)
    assert client.write("reads", {"article_id": 1, "dwell": -1.0, "event_time": now}).accepted == 1
    client.wait_for_builds("reads")
    assert read(client, "attention:dwell_7d", 1) == -1.0
    assert count_violations(address, client) == {'view="reads",feature="dwell",check="min"': 2}


def test_nan_of_pandas_fails_the_check_finite(client: atoll.Client) -> None:
    checked = {"name": "ctr", "type": "float64", "checks": {"finite": True, "on_violation": "reject"}}
    features = [checked, {"name": "plain", "type": "float64", "checks": {"min": 0}}]
    client.apply({"views": [{"name": "rates", "entity": "article", "features": features}]})
    columns = [
        (pd.Series([0.5, np.nan, 0.25]), [1]),
        (pd.Series([None, np.nan, pd.NA], dtype=object), [1]),
        (pd.Series([0.5, pd.NA, None], dtype="Float64"), []),
        (pd.Series([0.5, None, 0.5], dtype="category"), []),
    ]
    for column, failing in columns:
        frame = pd.DataFrame({"article_id": [0, 1, 2], "ctr": column, "plain": np.nan})
        for call in (client.write, client.load):
            result = call("rates", frame, on_rejected="skip")
            assert [row.row for row in result.rejected_rows] == failing
            assert [read(client, "rates:ctr", 1), read(client, "rates:plain", 0)] == [None, None]
    with pytest.raises(atoll.RowsRejected, match="ctr fails its checks"):
        client.replace("rates", pd.DataFrame({"article_id": [0, 1, 2], "ctr": np.nan, "plain": 1.0}))

    # The values of a deletion are ignored.
    gone = pd.DataFrame({"article_id": [0], "ctr": [np.nan], "gone": [True]})
    past = datetime.now(UTC) - timedelta(days=1)
    assert client.backfill("rates", gone, event_time=past, known_after="0s", deleted="gone").accepted == 1


@pytest.mark.parametrize(
    ("old", "new", "message"),
    [
        ("min: 0, max: 100000", "finite: true", "`finite` needs floats"),
        ("min: 0, max: 100000", "minimum: 0", "no field minimum here; did you mean min"),
        ("window: 7d", "window: 7d, checks: { min: 0 }", "declare them on the fields of its stream"),
        ("checks: { min: 0 }", "checks: { max_null_share: 0 }", "a stream has none"),
    ],
)
def test_meaningless_checks_are_refused(address: str, old: str, new: str, message: str) -> None:
    with atoll.Client(address, project="refused") as client, pytest.raises(atoll.Error, match=message):
        client.apply(yaml.safe_load(DEFINITIONS.replace(old, new)))
