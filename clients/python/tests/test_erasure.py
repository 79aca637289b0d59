"""An erasure stays whichever way old data comes back, and reaches all that belongs to the person."""

from __future__ import annotations

import json
import random
import shutil
import subprocess
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from server import find_binary, wait_for, wait_until_ready
from test_regions import Region, run_regions

import atoll

ERASED = "ada.lovelace"
KEPT = "grace.hopper"
OLD = datetime.now(UTC) - timedelta(minutes=30)
USER = {"name": "user_id", "type": "string"}
NOTE = {"name": "note", "type": "string"}
LAST_NOTES = {"name": "note", "aggregate": "last_n", "of": "text", "n": 3, "window": "24h"}
EVENTS = {"events": {"fields": [{"name": "text", "type": "string"}]}, "features": [LAST_NOTES]}
VIEWS: dict[str, dict[str, Any]] = {
    "profile": {"entity": "user", "features": [NOTE]},
    "session": {"entity": "user", "features": [NOTE], "order_by": "write_time"},
    "clicks": {"entity": "user", **EVENTS},
    "taste": {"entity": "user_category", "features": [NOTE]},
    "visits": {"entity": "user_category", **EVENTS},
}
# With this view, a shard looks for tombstones to drop every second, and not every minute.
PUNCTUAL_VIEW = {"punctual": VIEWS["profile"] | {"max_late": "4s"}}
# `max_future` is a second, and a primary allows twice for clocks that differ by half a second.
ERASURE_LEAD = timedelta(seconds=2)

pytestmark = pytest.mark.filterwarnings("ignore::atoll.HistoryWarning")


def define(client: atoll.Client, views: dict[str, dict[str, Any]]) -> None:
    category = {"name": "category", "type": "string"}
    entities = [
        {"name": "user_category", "keys": [category, USER], "part_of": "user"},
        {"name": "user", "keys": [USER]},
        {"name": "item", "keys": [{"name": "item_id", "type": "int64"}]},
    ]
    listed = [{"name": name, **view} for name, view in views.items()]
    listed.append({"name": "listing", "entity": "item", "features": [NOTE]})
    search = {
        "name": "search",
        "features": ["session:note", "listing:note"],
        "request": [{"name": "query", "type": "string"}],
        "log": "100%",
    }
    client.apply(
        {"entities": entities, "views": listed, "services": [search]}, prune=True, break_readers=True
    )


def new_rows(view: dict[str, Any], time: datetime = OLD, text: str = "secret") -> list[dict[str, Any]]:
    """A row or an event for each user. The value contains the key, so one search of the files finds both."""
    column = "text" if "events" in view else "note"
    pair = {"category": "books"} if view["entity"] == "user_category" else {}
    return [
        {"user_id": user, column: f"{text} of {user}", "event_time": time, **pair} for user in (ERASED, KEPT)
    ]


def write_all(client: atoll.Client, views: dict[str, dict[str, Any]], **row: Any) -> None:
    for name, view in views.items():
        assert client.write(name, new_rows(view, **row)).accepted == 2


def look_up(client: atoll.Client, views: list[str], user: str) -> list[Any]:
    rows = {"user_id": [user], "category": ["books"]}
    found = client.lookup(features=[f"{view}:note" for view in views], rows=rows, timeout=30).to_dict()
    return [values[0] for values in found.values()]


def train(
    client: atoll.Client, views: list[str], user: str, time: datetime, category: str = "books"
) -> list[Any]:
    features = [f"{view}:note" for view in views]
    examples = [{"user_id": user, "category": category, "at": time}]
    [row] = client.training_set(examples, features=features, time="at", progress=False).to_arrow().to_pylist()
    return [row[feature] for feature in features]


def check_erased(client: atoll.Client, views: list[str], step: str) -> None:
    assert not any(look_up(client, views, ERASED)), step
    assert all(look_up(client, views, KEPT)), step


def run_atoll(region: Region, *arguments: object) -> subprocess.CompletedProcess[str]:
    command = [find_binary(), "--gateway", f"127.0.0.1:{region.port}", *map(str, arguments)]
    return subprocess.run(command, capture_output=True, text=True, check=False)


def succeed(region: Region, *arguments: object) -> str:
    result = run_atoll(region, *arguments)
    assert result.returncode == 0, result.stderr
    return result.stdout


def read_metric(region: Region, series: str) -> float:
    with urllib.request.urlopen(f"http://127.0.0.1:{region.port + 1}/metrics") as response:
        _, after = response.read().decode().split(f"\n{series} ")
    return float(after.split()[0])


def find_in_files(folder: Path, text: str) -> set[str]:
    found = set()
    for path in folder.rglob("*"):
        # A file may be deleted at any moment.
        with suppress(FileNotFoundError, IsADirectoryError):
            content = path.read_bytes()
            if path.suffix == ".parquet":
                content = str(pq.read_table(pa.BufferReader(content)).to_pylist()).encode()
            if text.encode() in content:
                found.add(str(path.relative_to(folder)))
    return found


def start_cluster(folder: Path, names: list[str], shards: int = 4) -> AbstractContextManager[list[Region]]:
    folder.mkdir()
    store = '[store]\nerase_within = "20s"\nsegment_bytes = "4MiB"\n'
    return run_regions(
        folder, store, dict.fromkeys(names, "bucket"), f'shards = {shards}\nmax_future = "1s"\n'
    )


def now() -> datetime:
    return datetime.now(UTC)


def wait_until_erasure_has_passed() -> None:
    end = now() + ERASURE_LEAD
    wait_for("the date of the erasure", lambda: now() > end)


def wait_until_removed(client: atoll.Client) -> None:
    wait_for("the removal", lambda: client.erasure_status("user", {"user_id": ERASED}).complete)


@pytest.fixture
def region(tmp_path: Path) -> Iterator[Region]:
    with start_cluster(tmp_path / "cluster", ["eu"]) as [region]:
        define(region.client, VIEWS)
        yield region


def spread_data(region: Region, tmp_path: Path) -> datetime:
    """Puts the data of both users into every place that can hold some. Returns a time after that."""
    client = region.client
    profile = VIEWS["profile"]
    define(client, VIEWS | {"retired": profile})
    write_all(client, VIEWS | {"retired": profile})
    # This pair is only in the history.
    client.backfill(
        "taste", [row | {"category": "maps"} for row in new_rows(VIEWS["taste"])], known_after="1s"
    )
    for user in (ERASED, KEPT):
        client.lookup(
            "search", shared={"user_id": user, "query": f"gifts for {user}"}, rows={"item_id": [1, 2]}
        )
    before = now()
    assert all(train(client, list(VIEWS), ERASED, before))
    client.export("profile", tmp_path / "export")
    succeed(region, "backup", "--to", tmp_path / "backup")
    define(client, VIEWS)
    succeed(region, "view", "purge", "--project", "shop", "retired")
    check_all_kinds_of_files(tmp_path / "cluster", ERASED)
    return before


def check_all_kinds_of_files(folder: Path, user: str) -> None:
    places = " ".join(find_in_files(folder, user))
    assert all(place in places for place in ["eu/", "views/shop/retired", "lookups/shop/listing"]), places


def erase_while_cut_off(eu: Region, us: Region, ap: Region) -> None:
    """Lets one region write rows that the others lack, and erases the key while that region is away."""

    def is_unconfirmed() -> bool:
        with pytest.raises(atoll.Error) as error:
            eu.client.erase("user", {"user_id": ERASED}, timeout=6)
        return "not confirmed by ap yet" in str(error.value)

    revision = eu.client.definitions().revision
    wait_for("the definitions", lambda: ap.client.status().revision >= revision)
    eu.kill()
    us.kill()
    write_all(ap.client, VIEWS)
    ap.kill()
    eu.start()
    us.start()
    wait_for("the erasure in two regions", is_unconfirmed)
    with pytest.raises(atoll.DeadlineExceeded, match="needs all regions"):
        eu.client.lift_erasure("user", {"user_id": ERASED}, timeout=120)
    ap.start()
    wait_until_removed(eu.client)
    for region in (eu, us, ap):
        check_erased(region.client, list(VIEWS), region.name)
    succeed(eu, "verify")


def try_ways_back(region: Region, tmp_path: Path, before: datetime) -> None:
    client = region.client
    profile = VIEWS["profile"]

    def restart() -> None:
        region.kill()
        region.start()
        wait_until_ready(region.process, region.port)

    load = ["load", "--project", "shop", "--view", "profile", "--file", tmp_path / "export"]
    ways: dict[str, Callable[[], object]] = {
        "a restart": restart,
        "a replay": lambda: write_all(client, VIEWS),
        "a load": lambda: succeed(region, *load),
        "a backfill": lambda: client.backfill("profile", new_rows(profile), known_after="1s"),
        "a replacement": lambda: client.replace("profile", new_rows(profile)),
        "an undo": lambda: client.undo("profile"),
        "a restore from the history": lambda: client.restore("profile", as_of=before),
        "a purge": lambda: succeed(region, "view", "purge", "--project", "shop", "profile"),
        "a restore from a backup": lambda: client.restore("profile", backup=tmp_path / "backup"),
        "a restore of pairs": lambda: client.restore("taste", backup=tmp_path / "backup"),
        "a restore by write time": lambda: client.restore("session", backup=tmp_path / "backup"),
    }
    for step, try_way in ways.items():
        try_way()
        check_erased(client, list(VIEWS), step)
    new_views = {"profile@2": profile | {"name": "profile", "version": 2}, "orders": VIEWS["clicks"]}
    define(client, VIEWS | new_views)
    write_all(client, new_views)
    all_views = ["profile@1", *list(VIEWS)[1:], *new_views]
    check_erased(client, all_views, "new views")
    assert not any(train(client, all_views, ERASED, now()))
    assert all(train(client, all_views, KEPT, now()))


@pytest.mark.slow
def test_no_way_leads_back_and_no_file_keeps_the_key(tmp_path: Path) -> None:
    with start_cluster(tmp_path / "cluster", ["eu", "us", "ap"]) as [eu, us, ap]:
        before = spread_data(eu, tmp_path)
        erase_while_cut_off(eu, us, ap)
        try_ways_back(eu, tmp_path, before)
        wait_until_removed(eu.client)
        assert find_in_files(tmp_path / "cluster", ERASED) == set()
        check_all_kinds_of_files(tmp_path / "cluster", KEPT)
    with start_cluster(tmp_path / "restored", ["eu"]) as [region]:
        succeed(region, "restore", "--from", tmp_path / "backup")
        write_all(region.client, VIEWS)
        check_erased(region.client, list(VIEWS), "a restored cluster")
        # The command waits only a minute for the copy of the old tables.
        wait_for("the copy", lambda: "copied" not in succeed(region, "history", "status"), pause_seconds=1)
        assert not any(train(region.client, list(VIEWS), ERASED, before))
        assert all(train(region.client, list(VIEWS), KEPT, before))
        assert find_in_files(tmp_path / "restored", ERASED) == set()


def test_erasure_takes_effect_with_its_receipt(region: Region, tmp_path: Path) -> None:
    client = region.client
    before = spread_data(region, tmp_path)
    receipt = client.erase("user", {"user_id": [ERASED]})
    assert (receipt.keys, receipt.views, receipt.complete, receipt.archived) == (1, 5, True, True)
    check_erased(client, list(VIEWS), "the erasure")
    assert not any(train(client, list(VIEWS), ERASED, before))
    assert not any(train(client, ["taste"], ERASED, before, "maps"))
    assert all(train(client, ["taste"], KEPT, before, "maps"))
    explain = ["explain", "--project", "shop", "--view", "taste", "category=books"]
    assert "was erased" in succeed(region, *explain, f"user_id={ERASED}")
    assert "was erased" not in succeed(region, *explain, f"user_id={KEPT}")


def test_key_leaves_the_disk_while_other_rows_keep_changing(tmp_path: Path) -> None:
    settings = '[store]\nerase_within = "20s"\nsegment_bytes = "2MiB"\n'
    users = [f"user {number}" for number in range(2000)]
    draw = random.Random(1)
    with run_regions(tmp_path, settings, {"eu": "bucket"}, "shards = 1\n") as [region]:
        client = region.client

        def write(keys: list[str]) -> None:
            client.write(
                "session", {"user_id": keys, "note": [draw.randbytes(2000).hex() for _ in keys]}, timeout=60
            )

        def is_removed() -> bool:
            write(draw.sample(users, 1))
            return client.erasure_status("user", {"user_id": ERASED}).complete

        define(client, {"session": VIEWS["session"] | {"history": "none"}})
        write([ERASED, *users])
        client.erase("user", {"user_id": ERASED})
        wait_for("the removal", is_removed)
        assert find_in_files(tmp_path, ERASED) == set()
        region.kill()
        region.start()
        wait_until_ready(region.process, region.port)
        assert client.stats("session").rows == len(users)


def test_person_who_returns_gets_new_rows_only_after_a_lift_and_no_old_ones(region: Region) -> None:
    client = region.client
    write_all(client, VIEWS)
    client.erase("user", {"user_id": ERASED})
    wait_until_erasure_has_passed()
    for name, view in VIEWS.items():
        result = client.write(name, new_rows(view, now(), "blocked"))
        assert (result.accepted, result.erased, result.superseded) == (2, 1, 0), name
    rows = pa.Table.from_pylist(new_rows(VIEWS["profile"], now(), "blocked"))
    assert client.load("profile", rows).erased == client.replace("profile", rows).erased == 1
    assert client.backfill("profile", rows, known_after="0s").erased == 1
    check_erased(client, list(VIEWS), "new rows")
    assert not any(train(client, list(VIEWS), ERASED, now()))

    lift = ["erase", "--project", "shop", "--entity", "user", "--lift", f"user_id={ERASED}"]
    assert "lifted the block of 1 key" in succeed(region, *lift)
    assert client.lift_erasure("user", {"user_id": [ERASED, KEPT]}).lifted == 0
    client.delete("profile", {"user_id": ERASED})
    write_all(client, VIEWS, time=now(), text="news")
    write_all(client, VIEWS)
    news = f"news of {ERASED}"
    expected = [[news] if "events" in view else news for view in VIEWS.values()]
    assert look_up(client, list(VIEWS), ERASED) == expected
    assert train(client, list(VIEWS), ERASED, now()) == expected
    assert news in str(client.explain("profile", {"user_id": ERASED}))
    wait_until_removed(client)
    assert train(client, list(VIEWS), ERASED, now()) == expected


def test_deletion_reaches_only_its_view_and_the_later_versions(region: Region) -> None:
    client = region.client
    others = {"orders": VIEWS["clicks"], "everybody": EVENTS}
    define(client, VIEWS | others)
    write_all(client, VIEWS | {"orders": VIEWS["clicks"]})
    client.write("everybody", {"text": "hello", "event_time": OLD})
    assert client.delete("clicks", {"user_id": ERASED}, ack="all").accepted == 1
    succeed(region, "delete", "--project", "shop", "--view", "everybody")
    views = ["clicks", "everybody", "orders", "visits", "profile"]
    for values in (look_up(client, views, ERASED), train(client, views, ERASED, now())):
        assert list(map(bool, values)) == [False, False, True, True, True]

    later = {"clicks@2": VIEWS["clicks"] | {"name": "clicks", "version": 2}}
    define(client, VIEWS | others | later)
    write_all(client, later)
    check_erased(client, ["clicks@2"], "the next version")
    assert not any(train(client, ["clicks@2"], ERASED, now()))
    client.delete("clicks@2", {"user_id": KEPT})
    assert list(map(bool, look_up(client, ["clicks@1", "clicks@2"], KEPT))) == [True, False]


def test_job_that_began_before_an_erasure_cannot_write_its_rows_without_times(region: Region) -> None:
    client = region.client
    table = pa.Table.from_pylist(new_rows(VIEWS["session"])).drop_columns("event_time")

    def batches() -> Iterator[pa.RecordBatch]:
        client.erase("user", {"user_id": ERASED})
        client.lift_erasure("user", {"user_id": ERASED})
        wait_until_erasure_has_passed()
        yield from table.to_batches()

    write_all(client, VIEWS)
    client.replace("session", pa.RecordBatchReader.from_batches(table.schema, batches()))
    check_erased(client, list(VIEWS), "the replacement")


def test_restored_cluster_knows_the_erasures_since_the_backup(tmp_path: Path) -> None:
    backup = tmp_path / "backup"
    with start_cluster(tmp_path / "first", ["eu"]) as [region]:
        define(region.client, VIEWS)
        write_all(region.client, VIEWS)
        succeed(region, "backup", "--to", backup)
        region.client.erase("user", {"user_id": ERASED})
    with start_cluster(tmp_path / "second", ["eu"], shards=7) as [region]:
        assert "warning" not in succeed(region, "restore", "--from", backup, "--replaces-original")
        write_all(region.client, VIEWS)
        check_erased(region.client, list(VIEWS), "the restore")
        assert find_in_files(tmp_path / "second", ERASED) == set()
        succeed(region, "backup", "--to", tmp_path / "later backup")
        region.client.erase("user", {"user_id": KEPT})
    moved = (tmp_path / "second").rename(tmp_path / "moved")
    with start_cluster(tmp_path / "third", ["eu"]) as [region]:
        assert "erased in that cluster" in run_atoll(region, "restore", "--from", backup).stderr
        move = f"{(tmp_path / 'second').as_uri()}={moved.as_uri()}"
        assert "warning" not in succeed(region, "restore", "--from", backup, "--moved-history", move)
        assert not any(look_up(region.client, list(VIEWS), KEPT)), "the second cluster has erased this user"
    with start_cluster(tmp_path / "fourth", ["eu"]) as [region]:
        restore = ["restore", "--from", tmp_path / "later backup"]
        assert "history is missing" in run_atoll(region, *restore).stderr
        before_restore = now()
        succeed(region, *restore, "--skip-old-history")
        with pytest.raises(atoll.IncompleteHistory, match="restored without its earlier history"):
            train(region.client, ["profile"], KEPT, before_restore)
        assert all(train(region.client, ["profile"], KEPT, now()))
        region.client.backfill("profile", new_rows(VIEWS["profile"], text="past")[1:], known_after="1s")
        assert train(region.client, ["profile"], KEPT, before_restore) == [f"past of {KEPT}"]
        write_all(region.client, VIEWS)
        check_erased(region.client, list(VIEWS), "the backup itself has the first erasure")


@pytest.mark.parametrize("placement", [{"shard_by": ["user_id"]}, {}, {"copies": "every_node"}])
def test_entity_that_becomes_a_part_loses_the_erased_pairs_also_in_a_restore(
    tmp_path: Path, placement: dict[str, Any]
) -> None:
    pair = {"name": "user_category", "keys": [USER, {"name": "category", "type": "string"}], **placement}
    with start_cluster(tmp_path / "first", ["eu"]) as [region]:
        client = region.client
        entities = [{"name": "user", "keys": [USER]}, pair]
        client.apply({"entities": entities, "views": [{"name": "taste", **VIEWS["taste"]}]})
        write_all(client, {"taste": VIEWS["taste"]})
        succeed(region, "backup", "--to", tmp_path / "backup")
        with pytest.raises(atoll.InvalidArgument, match=r"entity user_category .* `part_of: none`"):
            client.erase("user", {"user_id": ERASED})
        client.apply({"entities": [pair | {"part_of": "none"}]})
        assert client.erase("user", {"user_id": ERASED}).entities_not_erased == []
        assert all(look_up(client, ["taste"], ERASED))
        client.apply({"entities": [pair | {"part_of": "user"}]})
        wait_for("the eraser", lambda: not any(look_up(client, ["taste"], ERASED)))
        assert not any(train(client, ["taste"], ERASED, now()))
        # These pairs are in all shards, and the receipt covers each of them.
        pairs = {"user_id": ["other"] * 40, "category": [str(number) for number in range(40)]}
        client.write("taste", pairs | {"note": ["x"] * 40})
        client.erase("user", {"user_id": "other"})
        assert [row["user_id"] for row in client.sample("taste", 100)] == [KEPT]
        assert client.write("taste", pairs | {"note": ["x"] * 40}).erased == 40
    with start_cluster(tmp_path / "second", ["eu"], shards=7) as [region]:
        succeed(region, "restore", "--from", tmp_path / "backup")
        check_erased(region.client, ["taste"], "the restore")
        assert region.client.write("taste", pairs | {"note": ["x"] * 40}).erased == 40


def test_training_set_lacks_the_erased_pairs_as_soon_as_their_entity_becomes_a_part(address: str) -> None:
    pair = {"name": "user_category", "keys": [USER, {"name": "category", "type": "string"}]}
    views = {name: VIEWS[name] for name in ["taste", "visits"]}
    with atoll.Client(address, project="late_owner") as client:
        entities = [{"name": "user", "keys": [USER]}, pair | {"part_of": "none"}]
        client.apply({"entities": entities, "views": [{"name": name, **views[name]} for name in views]})
        # Neither of these leaves a stored row whose removal could hide it.
        client.backfill("taste", new_rows(VIEWS["taste"]), known_after="1s")
        write_all(client, {"visits": VIEWS["visits"]})
        before = now()
        client.erase("user", {"user_id": ERASED})
        assert all(train(client, list(views), ERASED, before))
        client.apply({"entities": [pair | {"part_of": "user"}]})
        assert not any(train(client, list(views), ERASED, before))
        assert train(client, list(views), KEPT, before) == [f"secret of {KEPT}", [f"secret of {KEPT}"]]


def test_entity_with_erasures_cannot_return_with_other_keys(region: Region) -> None:
    client = region.client
    client.erase("user", {"user_id": ERASED})
    client.apply({"entities": []}, prune=True, break_readers=True)
    for changed in ({"keys": [USER | {"type": "bytes"}]}, {"keys": [USER], "copies": "every_node"}):
        with pytest.raises(atoll.Error, match="entity user has erased keys"):
            client.apply({"entities": [{"name": "user", **changed}]})
    client.apply({"entities": [{"name": "user", "keys": [USER]}, {"name": "item", "keys": [NOTE]}]})


@pytest.mark.long
def test_batch_of_100_000_keys_is_erased_as_a_whole_or_not_at_all(region: Region) -> None:
    client = region.client
    define(client, {"session": VIEWS["session"]})
    for view in ["profile", "clicks", "taste", "visits"]:
        succeed(region, "view", "purge", "--project", "shop", view)
    users = [f"user {number}" for number in range(100_000)]
    client.write("session", {"user_id": [*users[::1000], KEPT], "note": ["x"] * 101})
    with pytest.raises(atoll.InvalidArgument, match="100000 keys"):
        client.erase("user", {"user_id": [*users, "one more"]})
    with pytest.raises(atoll.InvalidArgument):
        client.erase("user", {"user_id": [users[0], None]})
    with pytest.raises(atoll.InvalidArgument, match="exactly the join keys"):
        client.erase("user", {"user_id": users[0], "category": "books"})
    assert len(client.sample("session", 200)) == 101
    assert client.erase("user", {"user_id": users}, timeout=300).keys == 100_000
    assert [row["user_id"] for row in client.sample("session", 200)] == [KEPT]


def test_command_erases_the_keys_of_a_file(region: Region, tmp_path: Path) -> None:
    erase = ["erase", "--project", "shop", "--entity", "user", "--output", "json", "--keys-file"]
    (tmp_path / "keys.csv").write_text('\ufeffuser_id,ticket\r\n"a,1",7\r\nb,8\r\nb,9\r\n')
    (tmp_path / "keys.txt").write_text("\ufeffc\r\n\r\nd\r\n")
    (tmp_path / "keys.jsonl").write_text('{"user_id": "e"}\n{"user_id": "f", "ticket": 7}\n')
    pq.write_table(pa.table({"ticket": [7, 8], "user_id": ["g", "h"]}), tmp_path / "keys.parquet")
    assert "has no erasure for 2" in run_atoll(region, *erase, tmp_path / "keys.csv", "--status").stderr
    for file in tmp_path.glob("keys.*"):
        receipt = json.loads(succeed(region, *erase, file))
        assert (receipt["keys"], receipt["entities_not_erased"]) == (2, [])
        assert json.loads(succeed(region, *erase, file, "--status"))["regions"][0]["unreadable"] == 2
    assert "one key or several" in run_atoll(region, *erase[:-1], "user_id=i,j").stderr
    (tmp_path / "padded.txt").write_text("i\nj \n")
    assert 'row 2: user_id: "j " begins' in run_atoll(region, *erase, tmp_path / "padded.txt").stderr
    (tmp_path / "bad.jsonl").write_text('{"user_id": "i"}\n{"user": "j"}\n')
    assert "row 2: user_id: the join key" in run_atoll(region, *erase, tmp_path / "bad.jsonl").stderr
    assert region.client.erasure_status("user", {"user_id": ["a,1", *"bcdefghi"]}).regions[0].listed == 8


def test_http_erases_all_keys_or_none(region: Region) -> None:
    def erase(*keys: dict[str, Any]) -> Any:
        body = json.dumps({"project": "shop", "entity": "user", "keys": keys}).encode()
        with urllib.request.urlopen(f"http://127.0.0.1:{region.port + 1}/v1/erase", body) as response:
            return json.load(response)

    write_all(region.client, VIEWS)
    with pytest.raises(urllib.error.HTTPError) as refusal:
        erase({"user_id": KEPT}, {"user": ERASED})
    with refusal.value as response:
        assert b"keys[1]" in response.read()
    receipt = erase({"user_id": ERASED}, {"user_id": "nobody"})
    assert (receipt["keys"], receipt["complete"], receipt["regions"][0]["region"]) == (2, True, "eu")
    check_erased(region.client, list(VIEWS), "the erasure")


def test_missed_date_shows_in_the_status_and_in_a_metric(region: Region, tmp_path: Path) -> None:
    def overdue_seconds() -> float:
        return read_metric(region, 'atoll_erasure_overdue_seconds{place="history"}')

    write_all(region.client, VIEWS)
    succeed(region, "history", "flush")
    # The archiver may have run in the middle of the write, and then there are several files.
    files = list((tmp_path / "cluster").rglob("views/shop/profile-*/*.parquet"))
    assert files
    for file in files:
        file.rename(tmp_path / file.name)
    region.client.erase("user", {"user_id": ERASED})
    status = ["erase", "--project", "shop", "--entity", "user", "--status", f"user_id={ERASED}"]
    wait_for("the status", lambda: "missed the promised date" in run_atoll(region, *status).stderr)
    wait_for("the metric", lambda: overdue_seconds() > 0)
    bucket = tmp_path / "cluster" / "bucket"
    wait_for("the other tables", lambda: all("/profile-" in path for path in find_in_files(bucket, ERASED)))
    for file in files:
        (tmp_path / file.name).rename(file)
    wait_until_removed(region.client)
    wait_for("the metric", lambda: overdue_seconds() == 0)
    assert find_in_files(bucket, ERASED) == set()


def test_shards_that_have_lost_their_data_get_their_erasures_back(region: Region, tmp_path: Path) -> None:
    def is_listed() -> bool:
        run_atoll(region, "recover", "--region", "eu", "--accept-loss", "--cluster", "lab")
        with suppress(atoll.Unavailable, atoll.DeadlineExceeded):
            return region.client.erasure_status("user", {"user_id": ERASED}, timeout=5).regions[0].listed == 1
        return False

    write_all(region.client, VIEWS)
    region.client.erase("user", {"user_id": ERASED})
    region.kill()
    shutil.rmtree(tmp_path / "cluster" / "eu" / "store")
    region.start()
    wait_for("the recovery", is_listed)
    wait_until_ready(region.process, region.port)
    assert not any(look_up(region.client, ["profile", "session", "taste"], KEPT)), "the rows are lost"
    for view in ["clicks", "visits"]:
        region.client.wait_for_builds(view, timeout=120)
        assert not any(look_up(region.client, [view], ERASED)), "the build from the history"
    write_all(region.client, VIEWS)
    check_erased(region.client, list(VIEWS), "the recovery")
