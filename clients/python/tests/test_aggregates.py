"""Events of aggregate views, written and looked up from Python."""

from __future__ import annotations

import io
import json
import shutil
import subprocess
import urllib.request
from collections.abc import Iterator
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd
import pytest
from server import find_binary

import atoll
from atoll.definitions import Entity, EventField, Events, Feature, Key, Project, Service, View

# The views of these tests are younger than their windows.
pytestmark = pytest.mark.filterwarnings("ignore:some features do not cover")

ARTICLE = Entity("article", [Key("article_id", "int64")])
FIELDS = [EventField("action", "string"), EventField("dwell", "int64")]
ENGAGEMENT = View(
    "engagement",
    ARTICLE,
    events=Events(FIELDS),
    features=[
        Feature("views_1h", aggregate="count", window="1h", where={"action": "view"}),
        Feature("clicks_1h", aggregate="count", window="1h", where={"action": "click"}),
        Feature("ctr_1h", ratio=("clicks_1h", "views_1h"), default=0.0),
        Feature("dwell_7d", aggregate="avg", of="dwell", window=timedelta(days=7)),
    ],
)
RECENT = View(
    "recent",
    ARTICLE,
    events=ENGAGEMENT.events,
    features=[
        Feature("dwells", aggregate="last_n", of="dwell", n=3, window="7d"),
        Feature("times", aggregate="last_n", of="event_time", n=3, window="7d"),
    ],
)
RANKING = Service("ranking", ["engagement:*", "recent:*"], log="100%")
KEYS = {"article_id": [7, 8, 9]}


@pytest.fixture
def feed(address: str, request: pytest.FixtureRequest) -> Iterator[atoll.Client]:
    with atoll.Client(address, project=request.node.name[:40]) as client:
        client.apply(Project(entities=[ARTICLE], views=[ENGAGEMENT, RECENT], services=[RANKING]))
        yield client


def new_events() -> pd.DataFrame:
    now = datetime.now(UTC)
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


def test_features_cannot_be_written(feed: atoll.Client) -> None:
    with pytest.raises(atoll.InvalidArgument, match="no event field 'views_1h'; it has action, dwell"):
        feed.write("engagement", {"article_id": 7, "views_1h": 3})


def write_events(feed: atoll.Client) -> None:
    events = new_events()
    for view in ("engagement", "recent"):
        feed.write(view, events)


def examples_of_now() -> pd.DataFrame:
    return pd.DataFrame(KEYS | {"at": datetime.now(UTC)})


def serve_and_train(feed: atoll.Client, feature: str, **options: Any) -> list[object]:
    """Returns the present values, on which a lookup and a training set must agree."""
    served = feed.lookup(features=[feature], rows=KEYS, timeout=30).to_dict()[feature]
    trained = feed.training_set(examples_of_now(), features=[feature], time="at", **options).to_arrow()
    assert trained[feature].to_pylist() == served
    return served


def run_atoll(address: str, client: atoll.Client, *arguments: str | Path, text: str = "") -> tuple[int, str]:
    command = [
        find_binary(),
        *arguments,
        "--project",
        client.definitions().content["project"],
        "--gateway",
        address,
    ]
    result = subprocess.run(command, input=text, capture_output=True, text=True)
    return result.returncode, result.stdout + result.stderr


def test_lists_are_padded_alike_in_all_matrices(feed: atoll.Client, address: str) -> None:
    write_events(feed)
    found = feed.lookup("ranking", rows=KEYS)
    matrix = found.to_numpy()
    assert found.matrix_columns[4:7] == [f"recent:dwells[{index}]" for index in range(3)]
    np.testing.assert_array_equal(matrix[:, 4:7], [[20, 10, 60], [np.nan] * 3, [np.nan] * 3])
    feed.write("recent", {"article_id": 8, "dwell": 5}, event_time=datetime.now(UTC))
    matrix = feed.lookup("ranking", rows=KEYS).to_numpy()
    np.testing.assert_array_equal(matrix[1, 4:7], [5, np.nan, np.nan])

    from_gateway = feed.lookup("ranking", rows=KEYS, matrix="float64")
    training_set = feed.training_set(examples_of_now(), "ranking", time="at")
    for other in (from_gateway, training_set):
        np.testing.assert_array_equal(other.to_numpy(), matrix)
        np.testing.assert_array_equal(other.to_numpy(missing=-1), np.nan_to_num(matrix, nan=-1))
        assert other.matrix_columns == found.matrix_columns
    assert from_gateway.to_dict()["recent:dwells"] == [[20, 10, 60], [5], []]
    host, port = address.split(":")
    body = json.dumps(
        {"project": feed.definitions().content["project"], "service": "ranking", "rows": KEYS}
    ).encode()
    headers = {"Accept": "application/x-npy", "Content-Type": "application/json"}
    request = urllib.request.Request(f"http://{host}:{int(port) + 1}/v1/lookup", body, headers)
    with urllib.request.urlopen(request) as response:
        np.testing.assert_array_equal(np.load(io.BytesIO(response.read())), matrix)


def test_training_set_equals_the_lookups_until_a_key_is_deleted(feed: atoll.Client) -> None:
    examples, served = [], []
    for _ in range(3):
        write_events(feed)
        served.append(feed.lookup("ranking", rows=KEYS).to_dict())
        examples.append(examples_of_now())
    training_set = feed.training_set(pd.concat(examples), "ranking", time="at").to_arrow().to_pydict()
    for name in served[0]:
        assert training_set[name] == [value for found in served for value in found[name]], name
    reports = (feed.skew_report("ranking").to_pandas() for _ in range(20))
    report = next(it for it in reports if it["values"].min() == 3 * 3)
    assert report["unexplained"].sum() == 0

    feed.delete("engagement", {"article_id": 7})
    trained = feed.training_set(examples[-1], features=["engagement:views_1h"], time="at").to_pandas()
    assert trained["engagement:views_1h"].tolist() == [0, 3, 0]


def test_commands_write_and_export(feed: atoll.Client, address: str, tmp_path: Path) -> None:
    now = datetime.now(UTC).isoformat()
    events = [{"article_id": 7, "action": "view", "event_time": now}, {"article_id": 8, "event_time": now}]
    lines = "".join(json.dumps(event) + "\n" for event in events * 2)
    status, output = run_atoll(address, feed, "write", "--view", "engagement", "-", text=lines)
    assert status == 0, output
    status, output = run_atoll(address, feed, "export", "--view", "engagement", "--to", tmp_path / "out")
    assert status == 0, output
    exported = pd.concat(map(pd.read_parquet, (tmp_path / "out").glob("*.parquet")))
    exported = exported.sort_values("article_id").fillna(-1)
    assert exported[["article_id", "views_1h", "ctr_1h"]].values.tolist() == [[7, 2, 0], [8, 0, -1]]


@pytest.mark.filterwarnings("ignore:the `where` of filled")
def test_backfill_fills_the_windows_once(feed: atoll.Client, address: str, tmp_path: Path) -> None:
    since = datetime.now(UTC) - timedelta(minutes=10)
    view = replace(ENGAGEMENT, name="filled", events=Events(FIELDS, since=since.isoformat()))
    project = Project(entities=[ARTICLE], views=[view], services=[Service("filled", ["filled:*"])])
    [warning] = feed.plan(project).warnings
    assert "service filled reads a window of 7d in view filled@1" in warning
    feed.apply(project)
    feed.write("filled", {"article_id": 7, "action": "view", "dwell": 1_000}, event_time=since)
    too_early = since - timedelta(seconds=1)
    assert feed.write("filled", {"article_id": 7, "action": "view"}, event_time=too_early).superseded == 1
    assert serve_and_train(feed, "filled:views_1h") == [1, 0, 0]

    # One event is too new, and one too old.
    minutes = [0, *range(1, 41), *range(120, 9_000, 30), 20_000]
    past = pd.DataFrame({"article_id": 7, "action": "view", "dwell": range(len(minutes))})
    past["ts"] = [since - timedelta(minutes=it) for it in minutes]
    (tmp_path / "past").mkdir()
    for number in range(2):
        past[number::2].to_parquet(tmp_path / "past" / f"{number}.parquet", index=False)

    def load(*options: str, files: Path = tmp_path / "past") -> str:
        status, output = run_atoll(address, feed, "load", "--view", "filled", "--file", files, *options)
        assert status != 0, output
        return output

    assert "row 1 is not a valid event: the event time is missing" in load("--map", "ts=-")
    assert "no column for dwell" in load("--event-time", "ts", "--map", "dwell=-")
    assert load("--event-time", "ts", "--backfill", "--known-after", "0s").endswith("without --backfill\n")
    past[:1].to_parquet(tmp_path / "new.parquet", index=False)
    assert "no event before" in load("--event-time", "ts", files=tmp_path / "new.parquet")
    expected = [41, (1_000 + past["dwell"][1:-1].sum()) / (len(past) - 1)]
    assert "Nothing was loaded" in load("--event-time", "ts", "--batch-rows", "7")
    assert serve_and_train(feed, "filled:views_1h") == [1, 0, 0]
    past[2::2].to_parquet(tmp_path / "past" / "0.parquet", index=False)
    for batch_rows in ("7", "100"):
        options = ["--file", tmp_path / "past", "--event-time", "ts", "--batch-rows", batch_rows]
        status, output = run_atoll(address, feed, "load", "--view", "filled", *options)
        assert status == 0, output
        found = feed.lookup(features=["filled:views_1h", "filled:dwell_7d"], rows={"article_id": [7]})
        assert found.to_numpy().tolist() == [expected]
    past[-1:].to_parquet(tmp_path / "few.parquet", index=False)
    assert "smaller" in load("--event-time", "ts", files=tmp_path / "few.parquet")
    assert feed.plan(project).warnings == []

    times = [since - timedelta(minutes=19_990), since - timedelta(minutes=31), datetime.now(UTC)]
    examples = pd.DataFrame({"article_id": 7, "at": times})
    available = feed.training_set(examples, "filled", time="at")
    assert available.to_pandas()["filled:views_1h"].tolist() == [1, 9, 41]
    with pytest.warns(atoll.HistoryWarning, match="stream filled may have neither a load nor live events"):
        as_served = feed.training_set(examples, "filled", time="at", known="served")
    assert as_served.to_pandas()["filled:views_1h"].tolist() == [0, 0, 41]

    # A longer window also gets the loaded event that was too old for the others, and each once.
    longer = Feature("views_30d", aggregate="count", window="30d", where={"action": "view"})
    add_features(feed, view, longer)
    found = feed.lookup(features=["filled:views_30d"], rows={"article_id": [7]})
    assert found.to_numpy().tolist() == [[len(past)]]


def test_backfill_names_mistakes_in_its_files_before_it_begins(
    feed: atoll.Client, address: str, tmp_path: Path
) -> None:
    since = datetime.now(UTC) - timedelta(minutes=10)
    view = replace(ENGAGEMENT, name="filled", events=Events(FIELDS, since=since.isoformat()))
    feed.apply(Project(entities=[ARTICLE], views=[view]))
    past = pd.DataFrame({"article_id": [7], "action": "view", "dwell": 5, "ts": since - timedelta(minutes=1)})

    def load(name: str, *frames: pd.DataFrame) -> str:
        folder = tmp_path / name.replace(".", "_")
        folder.mkdir()
        for number, frame in enumerate(frames):
            if name.endswith(".csv"):
                frame.to_csv(folder / f"{number}{name}", index=False)
            else:
                frame.to_json(folder / f"{number}{name}", orient="records", lines=True, date_format="iso")
        return run_atoll(address, feed, "load", "--view", "filled", "--file", folder, "--event-time", "ts")[1]

    assert load("extra.csv", past.assign(order=1)).endswith("leave it out with --map order=-\n")
    assert "order: view filled has no join key or event field" in load("extra.jsonl", past.assign(order=1))
    assert "--event-time COLUMN:s" in load("seconds.csv", past.assign(ts=int(since.timestamp()) - 60))
    without_dwell = past.drop(columns="dwell")
    assert "no column for dwell" in load("missing.jsonl", without_dwell, without_dwell)
    assert "accepted 2" in load("sparse.jsonl", past, without_dwell)
    found = feed.lookup(features=["filled:views_1h", "filled:dwell_7d"], rows={"article_id": [7]})
    assert found.to_numpy().tolist() == [[2, 5]]


@pytest.mark.filterwarnings("ignore:no view can count")
def test_longer_window_gets_the_events_that_had_expired(feed: atoll.Client) -> None:
    long_ago = datetime.now(UTC) - timedelta(days=20)
    assert feed.write("engagement", {"article_id": 7}, event_time=long_ago).expired == 1
    add_features(feed, ENGAGEMENT, Feature("count_30d", aggregate="count", window="30d"))
    assert serve_and_train(feed, "engagement:count_30d") == [1, 0, 0]


def add_features(feed: atoll.Client, view: View, *features: Feature) -> None:
    """Applies the features, and waits until they are built."""
    feed.apply(Project(entities=[ARTICLE], views=[replace(view, features=[*view.features, *features])]))
    feed.wait_for_builds(view.name, timeout=120)


def test_view_can_be_loaded_twice_and_the_last_load_undone(feed: atoll.Client) -> None:
    start = datetime.now(UTC) - timedelta(days=3)
    period = (start, start + timedelta(days=1))
    for dwell in (10, 30):
        events = pd.DataFrame({"article_id": [7, 8], "action": "view", "dwell": dwell, "ts": start})
        feed.load("recent", events, event_time="ts", period=period)
        feed.wait_for_builds("recent", timeout=120)
        assert serve_and_train(feed, "recent:dwells") == [[dwell], [dwell], []]
    feed.undo("recent")
    feed.wait_for_builds("recent", timeout=120)
    assert serve_and_train(feed, "recent:dwells") == [[10], [10], []]
    feed.delete("recent", {"article_id": 7})
    assert serve_and_train(feed, "recent:dwells") == [[], [10], []]


def test_deletion_removes_earlier_events_and_blocks_no_later_one(feed: atoll.Client) -> None:
    def write(dwell: int, time: datetime) -> int:
        return feed.write("recent", {"article_id": 7, "dwell": dwell}, event_time=time).superseded

    start = datetime.now(UTC)
    ahead = start + timedelta(minutes=4)
    assert [write(1, start), write(2, ahead)] == [0, 0]
    feed.delete("recent", {"article_id": 7}, timeout=60)
    assert [write(3, datetime.now(UTC)), write(4, ahead), write(1, start)] == [0, 0, 1]
    # Only these training sets contain events that are dated after their examples.
    assert serve_and_train(feed, "recent:dwells", known="served") == [[4, 3], [], []]

    add_features(feed, RECENT, Feature("total", aggregate="sum", of="dwell", window="1d"))
    assert serve_and_train(feed, "recent:total", known="served") == [7, 0, 0]


def test_backup_that_outlasts_the_totals_of_a_view_begins_again(
    feed: atoll.Client, address: str, tmp_path: Path
) -> None:
    def back_up(folder: Path, *options: str) -> str:
        command = [find_binary(), "--gateway", address, "backup", "--to", folder, *options]
        return subprocess.run(command, capture_output=True, text=True, check=True).stdout

    def read_manifest(folder: Path) -> dict[str, Any]:
        return json.loads((folder / "manifest.json").read_text())["backup"]

    write_events(feed)
    complete, partial = tmp_path / "complete", tmp_path / "partial"
    back_up(complete)
    # This is what a backup leaves if it is interrupted after its last part.
    first = read_manifest(complete)
    (complete / "manifest.json").unlink()
    (complete / "_progress").mkdir(exist_ok=True)
    for part in first["parts"]:
        (complete / f"_progress/{part['shard']:05}-{part['placement']:05}.json").write_text(json.dumps(part))
    shutil.copytree(complete, partial)
    add_features(feed, RECENT, Feature("total", aggregate="sum", of="dwell", window="1d"))
    status, output = run_atoll(address, feed, "view", "purge", "recent")
    assert status == 0, output

    assert "lacks the totals" not in back_up(complete, "--verify")
    assert read_manifest(complete)["began_at_us"] > first["ended_at_us"]
    assert "lacks the totals of view recent@1" in back_up(partial, "--allow-missing-totals")
    assert read_manifest(partial)["began_at_us"] == first["began_at_us"]


def test_view_gets_a_correction_a_field_and_a_new_filter(feed: atoll.Client) -> None:
    def count(name: str, **where: str) -> Feature:
        return Feature(name, aggregate="count", window="7d", where=where)

    def try_out(view: View, feature: str) -> list[object]:
        trial = Project(entities=[ARTICLE], views=[view])
        training = feed.training_set(examples_of_now(), features=[feature], time="at", definitions=trial)
        return training.to_arrow()[feature].to_pylist()

    mistaken = View("taps", ARTICLE, events=Events(FIELDS), features=[count("clicks", action="tap")])
    with pytest.raises(atoll.InvalidArgument, match="its view is new"):
        try_out(mistaken, "taps:clicks")
    add_features(feed, mistaken)
    feed.write("taps", new_events())

    features = [
        count("clicks", action="click"),
        count("views", action="view"),
        count("mobile", device="phone"),
    ]
    corrected = replace(mistaken, events=Events([*FIELDS, EventField("device", "string")]), features=features)
    assert try_out(corrected, "taps:views") == [3, 1, 0]
    with pytest.raises(atoll.InvalidArgument, match="no event of view taps contains the new field device"):
        try_out(corrected, "taps:mobile")
    add_features(feed, corrected)
    feed.write("taps", {"article_id": 9, "device": "phone"}, event_time=datetime.now(UTC))
    values = [serve_and_train(feed, f"taps:{feature.name}") for feature in features]
    assert values == [[1, 0, 0], [3, 1, 0], [0, 0, 1]]


def test_view_without_history_gets_windows_but_no_training_set(feed: atoll.Client) -> None:
    view = replace(ENGAGEMENT, name="brief", history="none")
    add_features(feed, view)
    feed.write("brief", new_events())
    add_features(feed, view, Feature("count_1d", aggregate="count", window="1d"))
    found = feed.lookup(features=["brief:count_1d"], rows=KEYS, timeout=30)
    assert found.to_dict() == {"brief:count_1d": [3, 1, 0]}
    with pytest.raises(atoll.InvalidArgument, match="history: none"):
        feed.training_set(examples_of_now(), features=["brief:count_1d"], time="at")


def test_new_windows_fill_themselves_and_equal_the_training_set(feed: atoll.Client) -> None:
    for _ in range(3):
        write_events(feed)
    feed.delete("engagement", {"article_id": 8})
    add_features(
        feed,
        ENGAGEMENT,
        Feature("views_2m", aggregate="count", window="2m", where={"action": "view"}),
        Feature("views_30d", aggregate="count", window="30d", where={"action": "view"}),
        Feature("longest", aggregate="max", of="dwell", window="1d"),
        Feature("last", aggregate="last_n", of="dwell", n=2, window="3d"),
    )
    write_events(feed)
    names = [f"engagement:{it}" for it in ("views_1h", "views_30d", "longest", "last")]
    served = feed.lookup(features=names, rows=KEYS).to_dict()
    assert [served[name] for name in names] == [[8, 1, 0], [12, 1, 0], [20, None, None], [[20, 10], [], []]]
    trained = feed.training_set(examples_of_now(), features=names, time="at").to_arrow().to_pydict()
    assert [trained[name] for name in names] == [served[name] for name in names]
    feed.delete("engagement", {"article_id": 7})
    assert feed.lookup(features=names[:2], rows=KEYS).to_numpy().tolist() == [[0, 0], [1, 1], [0, 0]]


def test_new_list_leaves_out_earlier_strings_that_it_cannot_keep(feed: atoll.Client) -> None:
    now = datetime.now(UTC)
    feed.write(
        "engagement", {"article_id": [7, 7], "action": ["x" * 65, "é" * 32], "dwell": [1, 1]}, event_time=now
    )
    with pytest.warns(atoll.HistoryWarning, match="has left events out of the list actions"):
        add_features(feed, ENGAGEMENT, Feature("actions", aggregate="last_n", of="action", n=5, window="1h"))
    assert serve_and_train(feed, "engagement:actions") == [["é" * 32], [], []]
