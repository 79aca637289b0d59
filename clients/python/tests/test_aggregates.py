"""Events of aggregate views, written and looked up from Python."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import datetime, timedelta, timezone

import pandas as pd
import pytest

import atoll
from atoll.definitions import Entity, EventField, Events, Feature, Key, Project, View

ARTICLE = Entity("article", [Key("article_id", "int64")])
ENGAGEMENT = View(
    "engagement",
    ARTICLE,
    events=Events([EventField("action", "string"), EventField("dwell", "int64")]),
    features=[
        Feature("views_1h", aggregate="count", window="1h", where={"action": "view"}),
        Feature("clicks_1h", aggregate="count", window="1h", where={"action": "click"}),
        Feature("ctr_1h", ratio=("clicks_1h", "views_1h"), default=0.0),
        Feature("dwell_7d", aggregate="avg", of="dwell", window=timedelta(days=7)),
    ],
)


@pytest.fixture
def feed(address: str, request: pytest.FixtureRequest) -> Iterator[atoll.Client]:
    with atoll.Client(address, project=request.node.name[:40]) as client:
        client.apply(Project(entities=[ARTICLE], views=[ENGAGEMENT]))
        yield client


def new_events() -> pd.DataFrame:
    now = datetime.now(timezone.utc)
    return pd.DataFrame(
        {
            "article_id": [7, 8, 7, 7, 7],
            "action": ["view", "view", "click", "view", "view"],
            "dwell": [10, None, 20, None, 60],
            "event_time": [now, now, now, now, now - timedelta(days=2)],
        }
    )


def test_frame_of_events_becomes_windows(feed: atoll.Client) -> None:
    assert feed.write("engagement", new_events()).accepted == 5
    found = feed.lookup(features=["engagement:*"], rows={"article_id": [7, 8, 9]}).to_pandas()
    assert found.iloc[0].tolist()[-4:] == [2, 1, 0.5, 30.0]
    assert found.iloc[1].tolist()[-4:-1] == [1, 0, 0.0]
    assert found.iloc[2].tolist()[-4:-1] == [0, 0, 0.0]
    assert found.iloc[1:, -1].isna().all()


def test_features_and_loads_are_refused(feed: atoll.Client) -> None:
    with pytest.raises(atoll.InvalidArgument, match="no event field 'views_1h'; it has action, dwell"):
        feed.write("engagement", {"article_id": 7, "views_1h": 3})
    with pytest.raises(atoll.InvalidArgument, match="would count them twice"):
        feed.load("engagement", new_events())
