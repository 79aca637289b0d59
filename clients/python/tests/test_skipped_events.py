"""What views leave out of their events, and how writes, loads, builds and training sets say so."""

from __future__ import annotations

import json
import math
import urllib.request
from datetime import datetime
from typing import Any

import pyarrow as pa
import pytest
from shop import DAY, HOUR, PAST, Shop, now

import atoll
from atoll import _messages as messages
from atoll._training.job import TrainingJob

pytestmark = pytest.mark.filterwarnings("ignore:some features do not cover", "ignore:no view can count")

STREAM = """
entities: [{ name: page, keys: [{ name: page, type: string }] }]
streams:
  - name: visits
    fields:
      - { name: id, type: int64 }
      - { name: page, type: string }
      - { name: action, type: string }
      - { name: seconds, type: float64 }
views:
"""
ACTIVITY = """
  - name: activity
    stream: visits
    features:
      - { name: visits, aggregate: count, window: 7d }
      - { name: seconds, aggregate: sum, of: seconds, window: 7d }
"""
RECENT = """
  - name: recent
    stream: visits
    features: [{ name: pages, aggregate: last_distinct, of: page, n: 5, window: 7d }]
"""
PAGES = """
  - { name: pages, entity: page, stream: visits, features: [{ name: visits, aggregate: count, window: 7d }] }
"""
BUYING = """
  - name: buying
    stream: visits
    features: [{ name: buys, aggregate: count, window: 7d, where: { action: buy } }]
"""
LONGEST_TEXT, LONG_TEXT, LONG_KEY = "é" * 32, "x" * 65, "x" * 2_000
YESTERDAY = (PAST + 39 * DAY, PAST + 40 * DAY)


def new_events(time: datetime, count: int, **columns: list[Any]) -> pa.Table:
    usual = {"id": [1], "page": ["/"], "action": ["buy"], "seconds": [1.0], "event_time": [time]}
    types = {"id": pa.int64(), "page": pa.string(), "action": pa.string(), "seconds": pa.float64()}
    values = {name: column * (count // len(column)) for name, column in (usual | columns).items()}
    return pa.table({name: pa.array(column, types.get(name)) for name, column in values.items()})


def load(store: Shop, count: int, *, allow_smaller: bool = False, **columns: Any) -> None:
    events = new_events(YESTERDAY[0] + 1.5 * HOUR, count, **columns)
    store.load("visits", events, period=YESTERDAY, known_after="1s", allow_smaller=allow_smaller)


def post_events(store: Shop, *changes: dict[str, Any]) -> dict[str, Any]:
    rows = [{"event_time": now().isoformat()} | change for change in changes]
    body = json.dumps({"project": store.project, "view": "visits", "rows": rows, "deadline": "30s"})
    headers = {"content-type": "application/json"}
    host, port = store.address.rsplit(":", 1)
    request = urllib.request.Request(f"http://{host}:{int(port) + 1}/v1/write", body.encode(), headers)
    with urllib.request.urlopen(request) as response:
        return json.load(response)


@pytest.mark.filterwarnings("ignore:the build of view")
def test_limit_of_one_feature_costs_no_other_feature_an_event(store: Shop) -> None:
    def check(expected: dict[str, Any]) -> None:
        store.wait_for_builds()
        for feature, value in expected.items():
            assert store.served(feature, [1]) == store.trained(feature, 1, [now()]) == [value], feature

    columns: dict[str, Any] = {
        "page": [LONGEST_TEXT, LONG_TEXT, LONG_KEY, LONGEST_TEXT],
        "seconds": [1.0, math.nan, math.inf, -math.inf],
    }
    store.define(STREAM + ACTIVITY + RECENT + PAGES)
    assert store.write("visits", new_events(now(), 4, **columns)).accepted == 4
    check({"activity:visits": 4, "activity:seconds": 1.0, "recent:pages": [LONGEST_TEXT]})
    load(store, 4, **columns)
    check({"activity:visits": 8, "activity:seconds": 2.0, "recent:pages": [LONGEST_TEXT]})
    found = store.lookup(features=["pages:visits"], rows={"page": [LONGEST_TEXT, LONG_TEXT]}, timeout=30)
    assert found.to_dict() == {"pages:visits": [4, 2]}


def test_trial_plan_and_build_say_that_a_list_leaves_out_long_texts(store: Shop) -> None:
    def try_list() -> list[Any]:
        feature = {"name": "pages", "aggregate": "last_n", "of": "page", "n": 5, "window": "7d"}
        view = {"name": "trial", "entity": "customer", "stream": "visits", "features": [feature]}
        return store.trained("trial:pages", 1, [now()], definitions={"views": [view]})

    store.define(STREAM + ACTIVITY)
    store.write("visits", new_events(now(), 1, page=[LONGEST_TEXT]))
    assert try_list() == [[LONGEST_TEXT]]
    store.write("visits", new_events(now(), 1, page=[LONG_TEXT]))
    with pytest.warns(atoll.HistoryWarning, match=r"left out of trial:pages, because their page .* 64 bytes"):
        assert try_list() == [[LONGEST_TEXT]]

    file = store.folder / "recent.yaml"
    view = RECENT.replace("stream:", "entity: customer\n    stream:")
    file.write_text(f"project: {store.project}\nviews:{view}")
    warning = "view recent@1 will leave an event out of pages"
    assert warning in str(store.plan(file))
    store.define("views:" + RECENT)
    assert warning not in str(store.plan(file))
    with pytest.warns(atoll.HistoryWarning, match="view recent@1 has left events out of the list pages"):
        store.wait_for_builds()
    assert {build.view: len(build.warnings) for build in store.builds()} == {"activity@1": 0, "recent@1": 1}


def test_write_names_the_first_event_that_no_view_can_count(store: Shop) -> None:
    def find_uncounted(*events: dict[str, Any]) -> tuple[int, int, str] | None:
        response = post_events(store, *events)
        first = response["first_uncounted"]
        return first and (response["uncounted"], first["row"], first["reason"])

    store.define(STREAM + "  []")
    assert find_uncounted({"id": None}) is None
    store.define("views:" + RECENT)
    assert find_uncounted({"id": 1, "page": "/"}, {"id": 1, "page": LONG_TEXT}) == (1, 1, "TOO_LARGE")
    store.define("views:" + BUYING + PAGES)
    assert find_uncounted({"id": 1, "action": "view"}, {"page": "/"}, {"id": 1, "page": LONG_KEY}) is None
    assert find_uncounted({"id": 1}, {"id": None}, {"page": LONG_KEY}) == (2, 1, "MISSING_KEY")
    assert find_uncounted({"id": 1, "event_time": PAST.isoformat()}) == (1, 0, "EVENT_TIME_TOO_OLD")
    rejected = {"id": None, "event_time": (now() + DAY).isoformat()}
    assert find_uncounted(rejected, {"id": 1}, {"id": None}) == (1, 2, "MISSING_KEY")


@pytest.mark.parametrize(
    ("columns", "view"),
    [
        ({"id": [None]}, "activity"),
        ({"id": [1, None, None, None]}, "activity"),
        ({"page": [LONG_KEY]}, "pages"),
        ({"action": ["BUY"]}, "buying"),
    ],
)
def test_load_that_takes_most_events_from_a_view_is_refused(
    store: Shop, columns: dict[str, Any], view: str
) -> None:
    store.define(STREAM + ACTIVITY + PAGES + BUYING)
    load(store, 20)
    with pytest.raises(
        atoll.InvalidArgument, match=f"view {view}@1 would count only .* the 20 .*allow.smaller"
    ):
        load(store, 20, **columns)
    assert store.trained("buying:buys", 1, [now()]) == [20]
    load(store, 20, id=[1, None])
    assert store.trained("buying:buys", 1, [now()]) == [10]
    load(store, 20, allow_smaller=True, **columns)


def check_unmatched_filter(store: Shop, examples: Any) -> None:
    """The examples are of customer 1, after `write_unmatched_events`."""
    with pytest.warns(atoll.HistoryWarning, match=r"`where` of buying:buys .* the values 'view', 'BUY'\."):
        store.training_set(examples, features=["buying:buys"])


def write_unmatched_events(store: Shop) -> None:
    store.write("visits", new_events(now(), 4, action=["view", "BUY", "view", None]))


def test_filter_that_matches_no_event_is_reported(store: Shop) -> None:
    store.define(STREAM + BUYING)
    assert store.stats("buying").warnings == []
    write_unmatched_events(store)
    (warning,) = store.stats("buying").warnings
    assert "action is" in warning and "nothing is counted in buys" in warning
    check_unmatched_filter(store, [{"id": 1, "event_time": now()}])

    store.write("visits", new_events(now(), 1, id=[2]))
    assert store.stats("buying").warnings == []
    assert store.trained("buying:buys", 1, [now()]) == [0]


def test_filter_is_not_blamed_for_a_window_without_events(store: Shop) -> None:
    store.define(STREAM + BUYING.replace("7d", "2m"))
    events = new_events(PAST + 1.5 * HOUR, 1)
    store.load("visits", events, period=(PAST, PAST + DAY), known_after="1s")
    store.wait_for_builds()
    assert store.stats("buying").warnings == []


def test_training_set_refuses_examples_after_a_region_stopped_archiving(
    store: Shop, monkeypatch: pytest.MonkeyPatch
) -> None:
    store.define(STREAM + ACTIVITY)
    load(store, 2)
    check_regions = TrainingJob._check_regions_archive
    stopped_at = int((YESTERDAY[0] + 12 * HOUR).timestamp() * 1e6)
    stopped = messages.HistoryRegion(name="us", complete_through_us=stopped_at)
    monkeypatch.setattr(
        TrainingJob, "_check_regions_archive", lambda job, engine, _: check_regions(job, engine, [stopped])
    )
    assert store.trained("activity:visits", 1, [YESTERDAY[0] + 11 * HOUR]) == [2]
    with pytest.raises(atoll.IncompleteHistory, match=r"region us no longer archives.*allow_gaps=True"):
        store.trained("activity:visits", 1, [now()])
    with pytest.warns(atoll.HistoryWarning, match="region us no longer archives"):
        assert store.trained("activity:visits", 1, [now()], allow_gaps=True) == [2]


def test_what_was_served_cannot_be_reproduced_after_a_correction(store: Shop) -> None:
    store.define(STREAM + BUYING)
    store.write("visits", new_events(now(), 3, action=["buy", "view", "view"]))
    before = now()
    store.define(STREAM + BUYING.replace("buy }", "view }"))
    store.wait_for_builds()
    with pytest.raises(atoll.IncompleteHistory, match=r"the definition of buying:buys.*allow_gaps=True"):
        store.trained("buying:buys", 1, [before], known="served")
    assert store.trained("buying:buys", 1, [before]) == [2]
