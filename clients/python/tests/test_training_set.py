"""Training sets from the history of a real server."""

from __future__ import annotations

import random
import re
import subprocess
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta, timezone
from pathlib import Path
from typing import Any

import duckdb
import numpy as np
import pandas as pd
import polars as pl
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from deltalake import DeltaTable
from pandas.testing import assert_frame_equal
from polars.testing import assert_frame_equal as assert_polars_equal
from server import find_binary, run_server

import atoll

DAY = timedelta(days=1)
JANUARY = datetime(2024, 1, 1, tzinfo=UTC)

# For each feature: its definition, and a function that draws a value.
PROFILE: dict[str, tuple[dict[str, object], Any]] = {
    "orders": ({"type": "int64", "default": -1}, lambda draw: draw.randrange(2**62)),
    "level": ({"type": "int32"}, lambda draw: draw.randrange(100)),
    "ratio": ({"type": "float32", "default": 0.1, "default_for_null": True}, lambda draw: draw.random()),
    "active": ({"type": "bool", "default": True}, lambda draw: draw.random() < 0.5),
    "order": ({"type": "string", "default": "it's \\ {none}"}, lambda draw: str(draw.random())),
    "secret": ({"type": "bytes", "default": "AP8="}, lambda draw: draw.randbytes(3)),
    "seen": (
        {"type": "timestamp", "default": "2020-02-03T04:05:06Z"},
        lambda draw: JANUARY + draw.random() * DAY,
    ),
    "recent": ({"type": "list<string>", "default": []}, lambda draw: ["a"] * draw.randrange(3)),
    "taste": ({"type": "vector<float32, 2>"}, lambda draw: [draw.random(), 1.0]),
    "small": ({"type": "vector<int8, 2>", "default": [1, -1]}, lambda draw: [draw.randrange(99), 0]),
    "half": ({"type": "vector<float16, 2>"}, lambda draw: [draw.random(), 0.5]),
    "total": ({"type": "int64", "combine": "sum", "default": 0}, lambda draw: draw.randrange(9)),
}


def define(client: atoll.Client, **changes: dict[str, object]) -> None:
    features = {name: definition for name, (definition, _) in PROFILE.items()} | changes
    user, code = {"name": "user_id", "type": "int64"}, {"name": "code", "type": "string"}
    profile = [{"name": name, **definition} for name, definition in features.items()]
    views = [
        {"name": "profile", "entity": "user", "ttl": "10d", "features": profile},
        {"name": "pair", "entity": "pair", "features": [{"name": "clicks", "type": "int64", "default": 0}]},
        {"name": "brief", "entity": "user", "history": "none", "features": [{"name": "x", "type": "int64"}]},
    ]
    entities = [{"name": "user", "keys": [user]}, {"name": "pair", "keys": [user, code]}]
    service = {"name": "ranking", "features": ["pair:*", *(f"profile:{name}" for name in PROFILE)]}
    client.apply({"entities": entities, "views": views, "services": [service]})


@pytest.fixture
def shop(address: str, request: pytest.FixtureRequest) -> Iterator[atoll.Client]:
    """A client for a project of the test's own."""
    with atoll.Client(address, project=re.sub(r"\W", "_", request.node.name)[:40].strip("_")) as client:
        define(client)
        yield client


def now_between_writes() -> datetime:
    """Returns a time after all earlier writes and before all later ones. Their times have milliseconds."""
    time = datetime.now(UTC)
    while datetime.now(UTC) < time + timedelta(milliseconds=1):
        pass
    return time


def write_randomly(
    client: atoll.Client, seed: int, steps: int
) -> tuple[pd.DataFrame, list[atoll.LookupResult]]:
    """Returns examples, and what lookups returned for them between partial, late and deleting writes."""
    # No write is dated ahead, because lookups would return it before examples may see it.
    draw, start = random.Random(seed), datetime.now(UTC) - timedelta(hours=1)
    keys = {"user_id": [0, 1, 2, 2, 3], "code": ["a", "b", "a", "b", "a"]}
    examples, lookups = [], []
    for step in range(steps):
        # Equal event times are frequent, and the oldest ones have expired.
        user, event_time = (
            draw.randrange(3),
            start - draw.choice([0, 1, 2, 3, 11]) * DAY + step // 9 * DAY / 1e5,
        )
        row = {name: None if draw.random() < 0.2 else value(draw) for name, (_, value) in PROFILE.items()}
        row = {name: row[name] for name in draw.sample(list(row), draw.randint(1, 6))}
        if step == steps // 2:
            define(client, level={"type": "int64"}, added={"type": "string"})
        if step > steps // 2 and draw.random() < 0.3:
            row |= {"level": draw.choice([7, 2**40]), "added": "new"}
        if draw.random() < 0.1:
            client.delete("profile", {"user_id": user}, event_time=event_time)
        else:
            client.write("profile", [{"user_id": user} | row], event_time=event_time)
        client.write(
            "pair", {"user_id": user, "code": draw.choice("ab"), "clicks": step}, event_time=event_time
        )
        lookups.append(client.lookup("ranking", rows=keys, on_unavailable="serve", timeout=30))
        examples.append(pd.DataFrame(keys).assign(at=now_between_writes(), label=step))
    return pd.concat(examples), lookups


def test_training_set_has_what_lookups_returned(shop: atoll.Client, tmp_path: Path) -> None:
    examples, lookups = write_randomly(shop, seed=1, steps=120)
    with pytest.warns(atoll.HistoryWarning, match="no key had a value for the feature"):
        training = shop.training_set(examples, "ranking", time="at")
    assert (training.columns, training.matrix_columns) == (lookups[0].columns, lookups[0].matrix_columns)

    served = pa.concat_tables(lookup.to_arrow() for lookup in lookups)
    assert training.to_arrow().select(training.columns).equals(served)
    frames = pd.concat(lookup.to_pandas() for lookup in lookups)
    assert_frame_equal(training.to_pandas(), pd.concat([examples, frames], axis=1))
    polars = pl.concat(lookup.to_polars() for lookup in lookups)
    assert_polars_equal(training.to_polars().select(training.columns), polars)
    for names in (["profile:orders", "profile:half", "profile:level"], ["profile:taste", "profile:active"]):
        matrix = np.vstack([lookup.to_numpy(columns=names) for lookup in lookups])
        np.testing.assert_array_equal(training.to_numpy(columns=names), matrix, strict=True)
    training.to_parquet(tmp_path / "set.parquet")
    assert pq.read_table(tmp_path / "set.parquet").to_pylist() == training.to_arrow().to_pylist()

    # Each kind of answer was among them.
    assert set(np.concatenate([lookup.statuses for lookup in lookups]).flat) == set(atoll.Status)


def test_late_event_is_seen_only_after_it_arrived(shop: atoll.Client) -> None:
    shop.write("pair", {"user_id": 1, "code": "a", "clicks": 1}, event_time=JANUARY)
    examples = [{"user_id": 1, "code": "a", "event_time": now_between_writes()}]
    shop.write("pair", {"user_id": 1, "code": "a", "clicks": 2}, event_time=JANUARY + DAY)
    assert shop.training_set(examples, features=["pair:*"]).to_numpy().tolist() == [[1]]
    assert shop.training_set(examples, features=["pair:*"], known="event").to_numpy().tolist() == [[2]]


def test_backfill_is_known_from_its_declared_time_and_never_served(shop: atoll.Client) -> None:
    days = pd.date_range(JANUARY, periods=3)
    past = pd.DataFrame({"user_id": 1, "code": "a", "clicks": [1, 2, 3], "day": days})
    assert shop.backfill("pair", past, event_time="day", known_after="26h").accepted == 3
    correction = past[:1].assign(clicks=9, fixed=JANUARY + 2 * DAY)
    shop.backfill("pair", correction, event_time="day", known_time="fixed")

    hours = [25, 26, 47, 48, 50, 999]
    examples = pd.DataFrame({"user_id": 1, "code": "a", "at": JANUARY + pd.to_timedelta(hours, "h")})
    with pytest.warns(
        atoll.HistoryWarning, match="1 example, the timestamp precedes the first change"
    ) as warned:
        assert shop.training_set(examples, features=["pair:*"], time="at").to_numpy()[:, 0].tolist() == [
            *(0, 1, 1, 9, 2, 3)
        ]
    assert warned[0].filename == __file__
    with pytest.warns(atoll.HistoryWarning, match="6 examples, the timestamp precedes the first change"):
        assert (
            not shop.training_set(examples, features=["pair:*"], time="at", known="served").to_numpy().any()
        )
    assert not shop.lookup(features=["pair:*"], rows=past[:1], timeout=30).to_numpy().any()

    with pytest.raises(atoll.InvalidArgument, match="either known_after"):
        shop.backfill("pair", past, event_time="day")
    with pytest.raises(atoll.RowsRejected, match="known time is in the future"):
        shop.backfill("pair", past, event_time="day", known_after="9999d")
    with pytest.raises(atoll.RowsRejected, match="known time is before the event time"):
        shop.backfill("pair", correction, event_time="fixed", known_time="day")
    with pytest.raises(atoll.InvalidArgument, match="name its unit"):
        shop.backfill("pair", past, event_time="day", known_after=26)  # type: ignore[arg-type]
    with pytest.raises(atoll.InvalidArgument, match="history: none"):
        shop.backfill("brief", {"user_id": 1, "x": 1}, event_time=JANUARY, known_after="0s")


@pytest.mark.parametrize("is_stream", [False, True], ids=["table", "stream"])
def test_last_row_of_a_large_backfill_wins(shop: atoll.Client, is_stream: bool) -> None:
    rows = pd.DataFrame({"user_id": np.arange(25_000) % 2, "code": "a", "clicks": np.arange(25_000)})
    data = pa.table(rows).to_reader(max_chunksize=4_000) if is_stream else rows
    assert shop.backfill("pair", data, event_time=JANUARY, known_after="0s").accepted == 25_000
    examples = {"user_id": [0, 1], "code": ["a", "a"], "at": [int(JANUARY.timestamp()) + 1] * 2}
    assert shop.training_set(examples, features=["pair:*"], time="at:s").to_numpy().tolist() == [
        [24_998],
        [24_999],
    ]


def test_every_example_stays_in_its_place(shop: atoll.Client) -> None:
    shop.write("pair", {"user_id": [1, 2**60 + 1], "code": ["a", "a"], "clicks": [5, 6]})
    at = now_between_writes().astimezone(timezone(timedelta(hours=-8)))
    examples = pl.DataFrame({"user_id": [2**60 + 1, None, 1, 2**60, 1], "code": "a", "event_time": at})
    with pytest.warns(atoll.HistoryWarning, match="1 example, the join key user_id"):
        frame = shop.training_set(examples, features=["pair:*"]).to_polars()
    assert_polars_equal(frame, examples.with_columns(pl.Series("pair:clicks", [6, 0, 5, 0, 5])))
    assert shop.training_set(examples[:0], "ranking").to_pandas().shape == (0, 4 + len(PROFILE))


def test_other_columns_of_the_examples_reach_each_format(shop: atoll.Client, tmp_path: Path) -> None:
    shop.backfill("pair", {"user_id": 1, "code": "a", "clicks": 1}, event_time=JANUARY, known_after="0s")
    keys = {"user_id": [1], "code": ["a"], "event_time": [JANUARY + DAY]}
    polars = pl.DataFrame(keys | {"tags": [["x"]], "tier": pl.Series(["gold"], dtype=pl.Categorical)})
    pandas = pd.DataFrame(keys, index=pd.Index([7], name="click")).astype({"event_time": "category"})
    for examples, name, value in [(polars, "tags", ["x"]), (polars, "tier", "gold"), (pandas, "click", 7)]:
        training = shop.training_set(examples, features=["pair:*"])
        training.to_parquet(tmp_path / "set.parquet")
        assert pq.read_table(tmp_path / "set.parquet")[name].to_pylist() == [value]
        assert training.to_pandas()["pair:clicks"].tolist() == [1]
    with pytest.raises(atoll.InvalidArgument, match="cannot be converted to Arrow"):
        shop.training_set(pandas.assign(other=object()), features=["pair:*"]).to_polars()


def test_erasure_hides_the_past_at_once(shop: atoll.Client, address: str) -> None:
    rows = {"user_id": [1, 2], "code": ["a", "a"], "event_time": [JANUARY] * 2}
    shop.backfill("pair", rows | {"clicks": [5, 6]}, known_after="0s")
    rows["event_time"] = [JANUARY + DAY] * 2
    assert shop.training_set(rows, features=["pair:*"]).to_numpy().tolist() == [[5], [6]]
    project = shop.definitions().content["project"]
    erase = ["erase", "--gateway", address, "--project", project, "--entity", "pair", "user_id=1", "code=a"]
    subprocess.run([find_binary(), *erase], check=True, capture_output=True)
    assert shop.training_set(rows, features=["pair:*"]).to_numpy().tolist() == [[0], [6]]


def test_bad_examples_are_refused(shop: atoll.Client) -> None:
    good = pd.DataFrame({"user_id": [1], "code": ["a"], "event_time": [JANUARY]})
    naive = JANUARY.replace(tzinfo=None)
    for examples, message in [
        (good.assign(event_time=naive), "without a time zone"),
        ({"user_id": [1, 1], "code": ["a", "a"], "event_time": [JANUARY, naive]}, "without a time zone"),
        ({"user_id": [1], "code": ["a"], "event_time": [JANUARY.date()]}, "without a time zone"),
        (pl.from_pandas(good.assign(event_time=naive)), "without a time zone"),
        (good.assign(event_time=1_700_000_000), 'time="event_time:ms"'),
        (good.assign(event_time="2024-01-01"), "give datetimes"),
        ({"user_id": [1], "code": ["a"], "event_time": [None]}, "has no time in row 0"),
        (good.assign(event_time=JANUARY + 99_999 * DAY), "check the time zone and the unit"),
        (good.assign(user_id="1"), "user_id has type int64"),
        (good.assign(user_id=1.5), "user_id has type int64"),
        (good.assign(code=7), "code has type string"),
        (good.drop(columns="code"), "no column named 'code'"),
        (good.assign(**{"pair:clicks": 1}), "already; drop it"),
        ("examples.parquet", "give a DataFrame"),
    ]:
        with pytest.raises(atoll.InvalidArgument, match=message):
            shop.training_set(examples, "ranking")
    with pytest.raises(atoll.InvalidArgument, match="history: none"):
        shop.training_set(good, features=["brief:x"])
    with pytest.raises(atoll.NotFound):
        shop.training_set(good, "rankin")


def test_view_whose_history_was_off_has_a_gap_and_a_baseline(shop: atoll.Client) -> None:
    shop.write("brief", {"user_id": 1, "x": 1})
    during = [{"user_id": 1, "event_time": now_between_writes()}]
    shop.write("brief", {"user_id": 1, "x": 2})
    # The archive passes these writes.
    shop.history("pair")
    content = shop.definitions().content
    shop.apply(content | {"views": [view | {"history": "1y"} for view in content["views"]]})

    with pytest.raises(atoll.IncompleteHistory, match=r"the history of the view was off.* 1 example may"):
        shop.training_set(during, features=["brief:x"])
    with pytest.warns(atoll.HistoryWarning, match="lacks changes|precede") as warned:
        shop.training_set(during, features=["brief:x"], allow_gaps=True)
    assert "lacks changes" in str(warned[0].message)
    assert pa.table(shop.history("brief").scan())["x"].to_pylist() == [2]
    after = [{"user_id": 1, "event_time": now_between_writes()}]
    assert shop.training_set(after, features=["brief:x"]).to_numpy().tolist() == [[2]]


def test_other_tools_read_the_table(shop: atoll.Client) -> None:
    write_randomly(shop, seed=2, steps=20)
    table = shop.history("profile")
    rows = pa.table(table.scan())
    assert (len(rows), rows.schema.field("level").type) == (20, pa.int64())
    assert pl.read_delta(table.table_uri)["orders"].max() == max(filter(None, rows["orders"].to_pylist()))
    files = duckdb.read_parquet(table.file_uris(), union_by_name=True)
    assert files.aggregate("count(*), count(taste)").fetchall() == [(20, 20 - rows["taste"].null_count)]


def test_table_with_checkpoint_is_read_and_refused_after_another_tool_changed_it(tmp_path: Path) -> None:
    with run_server(tmp_path) as address, atoll.Client(address, project="shop") as client:
        define(client)
        for day in range(105):
            row = {"user_id": 1, "code": "a", "clicks": day}
            client.backfill("pair", row, event_time=JANUARY + day * DAY, known_after="0s", replace=True)
        url = client.history("pair").table_uri
        log = Path(url.removeprefix("file://")) / "_delta_log"
        assert len(list(log.glob("*.checkpoint.parquet"))) == 1
        # Readers must get the first files from the checkpoint.
        (log / f"{5:020}.json").unlink()
        examples = {
            "user_id": [1, 1],
            "code": ["a", "a"],
            "event_time": [JANUARY + 5.5 * DAY, JANUARY + 200 * DAY],
        }
        assert client.training_set(examples, features=["pair:*"]).to_numpy().tolist() == [[5], [104]]
        assert len(pl.read_delta(url)) == 105

        DeltaTable(url).delete("clicks = 104")
        with pytest.raises(atoll.Error, match="another program has changed the table"):
            client.training_set(examples, features=["pair:*"])


def test_commit_that_lands_while_a_table_is_opened_does_no_harm(
    address: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    with atoll.Client(address, project="racing_commit") as client:
        define(client)
        read_commits = DeltaTable.history

        def add_commit() -> None:
            row = {"user_id": 1, "code": "a", "clicks": 1}
            client.backfill("pair", row, event_time=JANUARY, known_after="0s", replace=True)

        def read_commits_late(table: DeltaTable, limit: int) -> object:
            add_commit()
            return read_commits(table, limit)

        add_commit()
        monkeypatch.setattr(DeltaTable, "history", read_commits_late)
        table = client.history("pair")
        assert table.version() < DeltaTable(table.table_uri).version()


def test_result_that_is_larger_than_the_memory_is_written_to_parquet(address: str, tmp_path: Path) -> None:
    entity = {"name": "item", "keys": [{"name": "id", "type": "int64"}]}
    view = {"name": "text", "entity": "item", "features": [{"name": "v", "type": "vector<float32, 512>"}]}
    ids = np.arange(150_000) * 7 % 100
    with atoll.Client(address, project="wide") as client:
        client.apply({"entities": [entity], "views": [view]})
        vectors = np.arange(100, dtype="float32").repeat(512).reshape(100, 512)
        client.backfill("text", {"id": np.arange(100), "v": vectors}, event_time=JANUARY, known_after="0s")
        examples = {"id": ids, "at": int(JANUARY.timestamp()) + 1 + np.arange(len(ids))}
        training = client.training_set(examples, features=["text:v"], time="at:s", memory_limit="250MB")
        training.to_parquet(tmp_path / "wide.parquet")
        with pytest.raises(atoll.InvalidArgument, match="a size with its unit"):
            client.training_set(examples, features=["text:v"], time="at:s", memory_limit="much")
    batches = pq.ParquetFile(tmp_path / "wide.parquet").iter_batches(10_000, columns=["text:v"])
    assert np.array_equal(np.concatenate([it[0].flatten().to_numpy()[511::512] for it in batches]), ids)
