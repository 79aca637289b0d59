"""`logged_features` returns exactly what the lookups returned."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from copy import deepcopy
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
import yaml
from deltalake import DeltaTable
from server import read_metrics, run_server, run_server_process, wait_for
from test_erasure import find_in_files

import atoll
from atoll._monitoring.lookup_log import LookupLog

DEFINITIONS = yaml.safe_load("""
entities:
  - { name: user, keys: [{ name: user_id, type: int64 }] }
  - { name: article, keys: [{ name: code, type: string }] }
  - { name: author, keys: [{ name: author_id, type: int64 }] }
views:
  - name: profile
    entity: user
    features:
      - { name: taste, type: "vector<float16, 2>" }
      - { name: plan, type: string, categories: [free, paid], default: free }
      - { name: joined_at, type: timestamp }
  - name: content
    entity: article
    features:
      - { name: author, type: int64 }
      - { name: topics, type: "vector<float32, 2>", default: [0, 0] }
      - { name: tags, type: "list<string>" }
  - name: reads
    entity: author
    events: { fields: [{ name: dwell, type: float64 }] }
    features:
      - { name: count, aggregate: count, window: 7d }
      - { name: mean, aggregate: avg, of: dwell, window: 7d, default: -1.0 }
services:
  - name: feed
    features:
      - "profile:*"
      - "content:topics"
      - "content:tags"
      - { features: "reads:*", as: by, keys: { author_id: "content:author" } }
    inputs: ["content:author"]
    request:
      - { name: hour, type: int32 }
      - { name: position, type: int64 }
      - { name: device, type: string, categories: [ios, web] }
    computed:
      - name: score
        expression: "dot(profile:taste, content:topics) + by:mean * request:position"
        default: 0.0
    log: 100%
  - { name: user, features: ["profile:*"], log: 100% }
""")

VISITS = yaml.safe_load("""
streams:
  - name: visits
    fields:
      - { name: user_id, type: int64 }
      - { name: code, type: string }
      - { name: device, type: string, erase_with: user }
views:
  - name: visitors
    entity: article
    stream: visits
    features: [{ name: devices, aggregate: last_n, n: 3, of: device, window: 7d }]
  - name: traffic
    entity: article
    stream: visits
    features: [{ name: n, aggregate: count, window: 7d }]
services: [{ name: page, features: ["visitors:*", "traffic:*"], log: 100% }]
""")


@pytest.fixture
def client(address: str, request: pytest.FixtureRequest) -> Iterator[atoll.Client]:
    now = datetime.now(UTC)
    with atoll.Client(address, project=request.node.name[5:45].strip("_")) as client:
        client.apply(DEFINITIONS)
        client.write(
            "profile",
            {
                "user_id": [1, 2],
                "taste": [[1, 0.5], None],
                "plan": ["paid", "trial"],
                "joined_at": [now, None],
            },
        )
        client.write(
            "content",
            {"code": ["a", "b"], "author": [7, None], "topics": [[1, 2], [3, 4]], "tags": [["x"], []]},
        )
        client.write("reads", {"author_id": [7, 7], "dwell": [1.0, 2.0], "event_time": [now, now]})
        yield client


def look_up(client: atoll.Client, user_id: int | None, codes: list[str | None], **options: Any) -> pa.Table:
    rows = {"code": codes, "position": list(range(len(codes)))}
    shared = {"user_id": user_id, "hour": 9, "device": "web"}
    result = client.lookup("feed", shared=shared, rows=rows, timeout=30, **options)
    return result.to_arrow().select(result.columns)


def speed_up_maintenance(monkeypatch: pytest.MonkeyPatch, erase_within: str) -> None:
    """Makes the servers that a test starts maintain their history every two seconds."""
    monkeypatch.setenv("ATOLL_STORE__ERASE_WITHIN", erase_within)
    monkeypatch.setenv("ATOLL_HISTORY__INTERVAL", "1s")
    monkeypatch.setenv("ATOLL_HISTORY__COMPACT_EVERY", "2s")


def test_table_has_the_values_of_each_row_that_was_looked_up(client: atoll.Client) -> None:
    empty = client.logged_features("feed")
    served = [
        look_up(client, 1, ["a", "b", "unknown", None, "a"], request_id="r-1"),
        look_up(client, 2, ["b", "a"]),
        look_up(client, None, ["a", "b"], request_id="r-3"),
        look_up(client, 3, ["unknown", None], request_id="r-4", defaults=False),
    ]
    client.lookup("user", shared={"user_id": 1}, request_id="u-1")
    client.lookup(
        "feed", shared={"user_id": 1, "hour": 9, "device": "web"}, rows={"code": [], "position": []}
    )

    logged = client.logged_features("feed")
    expected = pa.concat_tables(served)
    assert logged.select(expected.column_names).to_pylist() == expected.to_pylist()
    assert logged.select(expected.column_names).schema == expected.schema
    assert logged.column_names[:6] == [
        "request_id",
        "lookup_time",
        "lookup_region",
        "lookup_row",
        "user_id",
        "code",
    ]
    assert logged["request_id"].to_pylist() == ["r-1"] * 5 + [None] * 2 + ["r-3"] * 2 + ["r-4"] * 2
    assert logged["user_id"].to_pylist() == [1] * 5 + [2] * 2 + [None] * 2 + [3] * 2
    assert logged["code"].to_pylist()[:7] == ["a", "b", "unknown", None, "a", "b", "a"]
    assert (len(empty), empty.schema) == (0, logged.schema)
    [only] = client.logged_features("user").to_pylist()
    assert (only["request_id"], only["lookup_row"], only["profile:plan"]) == ("u-1", 0, "paid")


def test_training_set_has_the_matrix_that_was_served_and_can_register_a_model(client: atoll.Client) -> None:
    client.apply({"services": [{"name": "numbers", "features": ["profile:taste", "reads:*"], "log": "100%"}]})
    empty = client.logged_features("numbers", as_training_set=True)
    with pytest.raises(atoll.InvalidArgument, match="has no examples"):
        client.register_model("ranker", version="1", manifest=empty.manifest)
    rows = {"user_id": [1, 2, 3], "author_id": [7, 7, 8]}
    served = client.lookup("numbers", rows=rows, request_id="r-1", timeout=30)

    training = client.logged_features("numbers", as_training_set=True)
    np.testing.assert_array_equal(training.to_numpy(), served.to_numpy())
    assert training.to_arrow().to_pylist() == client.logged_features("numbers").to_pylist()
    model = client.register_model("ranker", version="1", manifest=training.manifest)
    assert (model.service, model.examples) == ("numbers", 3)


def test_training_set_refuses_lookups_from_before_a_feature_changed(client: atoll.Client) -> None:
    client.apply({"services": [{"name": "reading", "features": ["reads:count"], "log": "100%"}]})
    client.lookup("reading", rows={"author_id": [7]}, timeout=30)
    reads = deepcopy(DEFINITIONS["views"][2])
    reads["features"][0]["where"] = {"dwell": {">": 1.5}}
    client.apply({"views": [reads]}, break_readers=True)
    client.wait_for_builds("reads", progress=False)
    changed_at = datetime.now(UTC)
    client.lookup("reading", rows={"author_id": [7]}, timeout=30)

    assert client.logged_features("reading")["reads:count"].to_pylist() == [2, 1]
    with pytest.raises(atoll.InvalidArgument, match=r"the definition of reads:count \(1 example\)"):
        client.logged_features("reading", as_training_set=True)
    later = client.logged_features("reading", since=changed_at, as_training_set=True)
    assert later.to_numpy().tolist() == [[1]]


def test_lookups_of_erased_keys_are_left_out_at_once(client: atoll.Client) -> None:
    for request_id, user_id, code in ("erased user", 1, "b"), ("erased author", 2, "a"), ("kept", 2, "b"):
        look_up(client, user_id, [code], request_id=request_id)
    client.erase("user", {"user_id": 1})
    assert client.logged_features("feed")["request_id"].to_pylist() == ["erased author", "kept"]
    client.erase("author", {"author_id": 7})
    assert client.logged_features("feed")["request_id"].to_pylist() == ["kept"]
    differences = client.skew_report("feed").differences.to_pylist()
    assert {"profile:plan", "by:count", "computed:score"} <= {row["feature"] for row in differences}
    assert {(row["cause"], row["key"], row["served"]) for row in differences} == {("erased", None, None)}


def test_erased_values_that_were_served_for_another_key_are_left_out(client: atoll.Client) -> None:
    client.apply(VISITS)
    client.write("visits", {"user_id": 1, "code": "a", "device": "phone", "event_time": datetime.now(UTC)})
    client.wait_for_builds("visits")

    def look_up_page() -> dict[str, Any]:
        return client.lookup("page", shared={"code": "a"}, timeout=30).to_dict()

    assert look_up_page() == {"visitors:devices": [["phone"]], "traffic:n": [1]}
    assert client.logged_features("page")["visitors:devices"].to_pylist() == [["phone"]]
    client.erase("user", {"user_id": 1})
    look_up_page()
    with pytest.warns(atoll.HistoryWarning, match="view visitors@1 are left out|visitors:devices"):
        logged = client.logged_features("page").to_pydict()
    assert "phone" not in str(logged) and logged["traffic:n"] == [1, 1]


@pytest.mark.filterwarnings("ignore::atoll.HistoryWarning")
def test_erased_value_does_not_return_between_the_blanking_of_events_and_the_next_build(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    speed_up_maintenance(monkeypatch, erase_within="40s")
    with run_server(tmp_path) as address, atoll.Client(address, project="news") as client:
        client.apply(VISITS | {"entities": DEFINITIONS["entities"]})

        def serves_erased_value() -> bool:
            return "phone" in str(client.lookup("page", shared={"code": "a"}, timeout=30).to_dict())

        def check_logs_until_the_build() -> bool:
            is_served = serves_erased_value()
            assert "phone" not in str(client.logged_features("page").to_pylist())
            with suppress(atoll.NotFound):  # Maintenance may just have dropped all logged lookups.
                assert "phone" not in describe_all(client.skew_report("page"), tmp_path)
            return not is_served

        # The second erasure meets a build that is too young to be repeated at once.
        for user_id in 1, 2:
            event = {"user_id": user_id, "code": "a", "device": "phone"}
            client.write("visits", event | {"event_time": datetime.now(UTC)})
            client.wait_for_builds("visits")
            assert serves_erased_value()
            client.erase("user", {"user_id": user_id})
            wait_for("the next build", check_logs_until_the_build, pause_seconds=0.5)


MAIL = yaml.safe_load("""
entities:
  - { name: user, keys: [{ name: user_id, type: int64 }] }
  - { name: mailbox, keys: [{ name: address, type: string }] }
  - { name: item, keys: [{ name: item_id, type: int64 }] }
views:
  - name: profile
    entity: user
    features: [{ name: email, type: string }, { name: salary, type: float64 }]
  - { name: spam, entity: mailbox, features: [{ name: score, type: float64 }] }
  - { name: stock, entity: item, features: [{ name: price, type: float64, default: 0.0 }] }
services:
  - name: offer
    features:
      - { features: "spam:*", as: own, keys: { address: "profile:email" } }
      - "stock:*"
      - "profile:*"
    request: [{ name: query, type: string }]
    computed:
      - { name: left, expression: "profile:salary - stock:price" }
      - { name: twice, expression: "2 * stock:price" }
    log: 100%
""")


def look_up_two_users(client: atoll.Client) -> None:
    client.apply(MAIL)
    emails = ["ann@example.org", "bob@example.org"]
    client.write("profile", {"user_id": [77703, 1], "email": emails, "salary": [88803.0, 9e5]})
    client.write("spam", {"address": emails, "score": [66603.0, 9e5]})
    # Lookups do not see this price, so the values that depend on it differ with the cause `backfill`.
    yesterday = datetime.now(UTC) - timedelta(days=1)
    client.backfill("stock", {"item_id": [2], "price": [3.0]}, event_time=yesterday, known_after="1h")
    for user_id, query in (77703, "ann's query"), (1, "bob's query"):
        client.lookup("offer", shared={"user_id": user_id, "query": query}, rows={"item_id": [2]}, timeout=30)


def describe_all(report: atoll.SkewReport, folder: Path) -> str:
    """Returns the differences and the page with the histograms. The digits of a time could match an id."""
    report.to_html(folder / "skew.html")
    page = (folder / "skew.html").read_text(encoding="utf-8")
    return f"{report.differences.drop_columns('time').to_pylist()} {page}"


def assert_shows_only_bob(text: str) -> None:
    assert "bob@example.org" in text
    assert [secret for secret in ("ann@", "ann's", "77703", "88803", "66603") if secret in text] == []


def test_skew_report_hides_an_erased_person_in_histograms_and_under_other_causes(
    address: str, tmp_path: Path
) -> None:
    with atoll.Client(address, project="mail") as client:
        look_up_two_users(client)
        assert "77703" in describe_all(client.skew_report("offer"), tmp_path)
        client.erase("user", {"user_id": 77703})
        report = client.skew_report("offer")
    assert_shows_only_bob(describe_all(report, tmp_path))
    twice = [row for row in report.differences.to_pylist() if row["feature"] == "computed:twice"]
    assert [(row["cause"], row["key"]) for row in twice] == [
        ("backfill", None),
        ("backfill", "item_id=2, user_id=1"),
    ]


@pytest.mark.filterwarnings("ignore::atoll.HistoryWarning")
@pytest.mark.parametrize("reader", ["logged_features", "skew_report"])
def test_erased_person_stays_hidden_if_maintenance_runs_between_the_views_of_a_call(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, reader: str
) -> None:
    speed_up_maintenance(monkeypatch, erase_within="60s")
    with run_server(tmp_path) as address, atoll.Client(address, project="mail") as client:
        look_up_two_users(client)
        assert len(client.logged_features("offer")) == 2
        client.erase("user", {"user_id": 77703})
        load = LookupLog.load

        def is_removed() -> bool:
            return 77703 not in pa.table(client.history("profile").scan())["user_id"].to_pylist()

        def load_after_maintenance(log: LookupLog, read: Any, *rest: Any, **options: Any) -> pa.Table:
            if read.view.name.startswith("profile"):
                wait_for("the maintenance", is_removed, pause_seconds=0.5)
            return load(log, read, *rest, **options)

        monkeypatch.setattr(LookupLog, "load", load_after_maintenance)
        if reader == "logged_features":
            assert_shows_only_bob(
                str(client.logged_features("offer").drop_columns("lookup_time").to_pylist())
            )
        else:
            assert_shows_only_bob(describe_all(client.skew_report("offer"), tmp_path))


CONTACTS = yaml.safe_load("""
entities:
  - { name: user, keys: [{ name: user_id, type: int64 }] }
  - { name: item, keys: [{ name: item_id, type: int64 }] }
streams:
  - name: logins
    fields: [{ name: user_id, type: int64 }, { name: email, type: string, erase_with: user }]
views:
  - { name: profile, entity: user, features: [{ name: email, type: string }] }
  - name: recent
    entity: user
    stream: logins
    features: [{ name: emails, aggregate: last_n, n: 3, of: email, window: 7d }]
  - { name: stock, entity: item, features: [{ name: price, type: float64 }] }
services:
  - { name: profile, features: ["profile:*"], request: [{ name: query, type: string }], log: 100% }
  - { name: recent, features: ["recent:*"], request: [{ name: query, type: string }], log: 100% }
  - { name: shelf, features: ["stock:*"], log: 100% }
""")


@pytest.mark.filterwarnings("ignore::atoll.HistoryWarning")
def test_erased_person_stays_hidden_while_the_maintenance_of_logged_lookups_fails(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    speed_up_maintenance(monkeypatch, erase_within="40s")
    views = ["profile", "recent"]
    with run_server(tmp_path) as address, atoll.Client(address, project="mail") as client:

        def count_histories_with(text: str) -> int:
            tables = (pa.table(client.history(view).scan()).select(["user_id", "email"]) for view in views)
            return sum(text in str(table.to_pylist()) for table in tables)

        def assert_logs_show_only_bob() -> None:
            for service in views:
                logged = client.logged_features(service).drop_columns("lookup_time")
                assert_shows_only_bob(str(logged.to_pylist()))

        client.apply(CONTACTS)
        client.wait_for_builds("logins")
        for user_id, name in (77703, "ann"), (1, "bob"):
            row = {"user_id": user_id, "email": f"{name}@example.org"}
            client.write("profile", row)
            client.write("logins", row | {"event_time": datetime.now(UTC)})
            for service in views:
                client.lookup(service, shared={"user_id": user_id, "query": f"{name}'s query"}, timeout=30)
        client.lookup("shelf", shared={"item_id": 2}, timeout=30)
        assert [len(client.logged_features(service)) for service in [*views, "shelf"]] == [2, 2, 1]
        assert count_histories_with("ann@") == 2

        # Maintenance searches the logs of all views for the other rows of a person's lookups.
        [damaged] = tmp_path.rglob("lookups/mail/stock-*/*.parquet")
        content = damaged.read_bytes()
        damaged.unlink()
        client.erase("user", {"user_id": 77703})
        wait_for("the values to go", lambda: count_histories_with("ann@") == 0, pause_seconds=0.5)
        # A recent notice stays in any case, so let several rounds pass. Each has a few errors.
        errors = count_worker_errors(address)
        wait_for("more failed rounds", lambda: count_worker_errors(address) > errors + 30)
        assert_logs_show_only_bob()

        damaged.write_bytes(content)
        wait_for("the notices to go", lambda: count_histories_with("77703") == 0, pause_seconds=0.5)
        assert_logs_show_only_bob()


SELLERS = yaml.safe_load("""
entities:
  - { name: user, keys: [{ name: user_id, type: int64 }] }
  - { name: item, keys: [{ name: item_id, type: int64 }] }
  - { name: account, keys: [{ name: number, type: int64 }] }
streams:
  - name: offers
    fields:
      - { name: item_id, type: int64 }
      - { name: user_id, type: int64 }
      - { name: paid_to, type: int64, erase_with: user }
views:
  - { name: stock, entity: item, features: [{ name: price, type: float64 }] }
  - { name: bank, entity: account, features: [{ name: risk, type: float64 }] }
  - name: offered
    entity: item
    stream: offers
    features: [{ name: payee, aggregate: max, of: paid_to, window: 7d }]
services:
  - { name: search, features: ["stock:*"], request: [{ name: query, type: string }], log: 100% }
  - { name: shelf, features: ["stock:*"], request: [{ name: hour, type: int32 }], log: 100% }
  - name: payout
    features: [{ features: "bank:*", as: payee, keys: { number: "offered:payee" } }]
    inputs: ["offered:payee"]
    log: 100%
""")


@pytest.mark.filterwarnings("ignore::atoll.HistoryWarning")
def test_lookups_without_the_erased_key_are_gone_when_the_status_is_complete(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    speed_up_maintenance(monkeypatch, erase_within="20s")
    with run_server(tmp_path) as address, atoll.Client(address, project="market") as client:
        client.apply(SELLERS)
        client.wait_for_builds("offers")
        offer = {"item_id": 2, "user_id": 1, "paid_to": 987654321987}
        client.write("offers", offer | {"event_time": datetime.now(UTC)})
        for service, request in ("search", {"query": "rash cream"}), ("shelf", {"hour": 9}), ("payout", {}):
            client.lookup(service, shared={"item_id": 2, **request}, timeout=30)
            assert len(client.logged_features(service)) == 1

        def find_secrets() -> list[str]:
            [logs] = tmp_path.rglob("lookups")
            return [secret for secret in ("rash cream", "987654321987") if find_in_files(logs, secret)]

        assert len(find_secrets()) == 2
        client.erase("user", {"user_id": 1})
        wait_for(
            "the history",
            lambda: client.erasure_status("user", {"user_id": 1}).regions[0].removed_from_history,
            pause_seconds=0.5,
        )
        assert find_secrets() == []
        assert len(client.logged_features("shelf")) == 1


@pytest.mark.slow
def test_erasure_removes_the_lookups_from_before_a_service_read_the_person(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    speed_up_maintenance(monkeypatch, erase_within="20s")
    search = {"name": "search", "request": [{"name": "query", "type": "string"}], "log": "100%"}
    with run_server(tmp_path) as address, atoll.Client(address, project="market") as client:
        client.apply(CONTACTS | {"services": [search | {"features": ["stock:*"]}]})
        client.lookup("search", shared={"item_id": 2, "query": "rash cream"}, timeout=30)
        client.apply(CONTACTS | {"services": []}, prune=True, break_readers=True)
        client.apply({"services": [search | {"features": ["stock:*", "profile:*"]}]})
        client.lookup("search", shared={"item_id": 2, "user_id": 2, "query": "teapot"}, timeout=30)
        client.erase("user", {"user_id": 1})
        wait_for(
            "the history",
            lambda: client.erasure_status("user", {"user_id": 1}).regions[0].removed_from_history,
            pause_seconds=0.5,
        )
        [logs] = tmp_path.rglob("lookups")
        assert [query for query in ("rash cream", "teapot") if find_in_files(logs, query)] == ["teapot"]


def count_worker_errors(address: str) -> float:
    metrics = read_metrics(address)
    return sum(count for name, count in metrics.items() if name.startswith("atoll_worker_errors_total"))


def test_lookups_and_rows_without_any_key_are_logged(client: atoll.Client) -> None:
    served = [look_up(client, None, ["a", None]), look_up(client, None, [None], request_id="anonymous")]
    client.lookup("user", shared={"user_id": None}, request_id="u-1")

    logged = client.logged_features("feed")
    expected = pa.concat_tables(served)
    assert logged.select(expected.column_names).to_pylist() == expected.to_pylist()
    assert logged["request_id"].to_pylist() == [None, None, "anonymous"]
    [only] = client.logged_features("user").to_pylist()
    assert (only["request_id"], only["user_id"], only["profile:plan"]) == ("u-1", None, "free")
    assert len(client.skew_report("feed").differences) == 0


def test_erasure_finds_an_incomplete_pair_only_by_its_user(client: atoll.Client) -> None:
    definitions = """
    entities:
      - name: user_story
        keys: [{ name: user_id, type: int64 }, { name: story_id, type: int64 }]
        part_of: user
    views: [{ name: affinity, entity: user_story, features: [{ name: score, type: float64 }] }]
    services: [{ name: pairs, features: ["affinity:*"], log: 100% }]
    """
    client.apply(yaml.safe_load(definitions))
    for user_id, story_id in (1, None), (None, 1), (2, None):
        client.lookup("pairs", shared={"user_id": user_id, "story_id": story_id}, timeout=30)

    def read_keys() -> list[tuple[int | None, int | None]]:
        return [(row["user_id"], row["story_id"]) for row in client.logged_features("pairs").to_pylist()]

    assert read_keys() == [(1, None), (None, 1), (2, None)]
    client.erase("user", {"user_id": 1})
    assert read_keys() == [(None, 1), (2, None)]


def test_blocked_key_is_not_logged_until_its_lift(tmp_path: Path) -> None:
    definitions = """
    entities:
      - { name: user, keys: [{ name: name, type: string }] }
      - { name: item, keys: [{ name: item_id, type: int64 }] }
      - name: pair
        keys: [{ name: item_id, type: int64 }, { name: name, type: string }]
        part_of: user
    views:
      - { name: profile, entity: user, features: [{ name: age, type: int64 }] }
      - { name: stock, entity: item, features: [{ name: price, type: float64 }] }
      - { name: affinity, entity: pair, features: [{ name: score, type: float64 }] }
    services:
      - name: search
        features: ["profile:*", "stock:*"]
        request: [{ name: query, type: string }]
        log: 100%
      - { name: users, features: ["profile:*"], log: 100% }
      - { name: pairs, features: ["affinity:*"], log: 100% }
    """
    with run_server(tmp_path) as address, atoll.Client(address, project="market") as client:

        def look_up_both() -> None:
            names = ["ann.blocked", "bob"]
            client.lookup("users", rows={"name": names}, timeout=30)
            for name in names:
                shared = {"name": name, "query": f"gifts for {name}"}
                client.lookup("search", shared=shared, rows={"item_id": [1]}, timeout=30)
                client.lookup("pairs", shared={"name": name}, rows={"item_id": [1, None]}, timeout=30)
                client.lookup("pairs", shared={"name": name, "item_id": None}, timeout=30)

        def count_logged(name: str) -> list[int]:
            tables = [pq.read_table(path) for path in tmp_path.rglob("lookups/*/*/part-*.parquet")]
            rows = [row for table in tables for row in table.to_pylist()]
            services = [row["_service"] for row in rows if name in str(row)]
            return [services.count(service) for service in ("users", "search", "pairs")]

        client.apply(yaml.safe_load(definitions))
        assert client.erase("user", {"name": "ann.blocked"}).archived
        look_up_both()
        assert client.logged_features("search")["name"].to_pylist() == ["bob"]
        assert (count_logged("ann.blocked"), count_logged("bob")) == ([0, 0, 0], [1, 2, 3])
        client.lift_erasure("user", {"name": "ann.blocked"})
        look_up_both()
        client.logged_features("search")
        assert count_logged("ann.blocked") == [1, 2, 3]


def test_lookups_are_dropped_while_the_erasure_list_is_unreadable(tmp_path: Path) -> None:
    with run_server(tmp_path) as address, atoll.Client(address, project="news") as client:
        client.apply(DEFINITIONS)
        assert client.erase("user", {"user_id": 1}).archived
        [log] = tmp_path.rglob("erasures/news/user-*/_delta_log")
        damaged = log / f"{len(list(log.glob('0*.json'))):020}.json"
        damaged.write_text("no commit")
        client.lookup("user", shared={"user_id": 1}, timeout=30)
        with suppress(atoll.Error, atoll.HistoryWarning):
            client.logged_features("user", timeout=0.1)
        wait_for("the drop", lambda: read_metrics(address)["atoll_history_dropped_lookups_total"] == 1)
        damaged.unlink()
        assert not list(tmp_path.rglob("lookups/*/*/part-*.parquet"))


@pytest.mark.parametrize(
    ("request_id", "message"), [(17, "str"), ("", "is empty"), ("x" * 129, "at most 128")]
)
def test_invalid_request_id_is_refused(address: str, request_id: Any, message: str) -> None:
    with atoll.Client(address, project="lab") as client, pytest.raises(atoll.InvalidArgument, match=message):
        client.lookup(features=["profile:level"], shared={"user_id": 1}, request_id=request_id)


def test_stopping_node_keeps_its_lookups_and_dropped_ones_leave_a_gap(tmp_path: Path) -> None:
    def look_up_user(client: atoll.Client, request_id: str) -> None:
        client.lookup("user", shared={"user_id": 1}, request_id=request_id, timeout=30)

    with run_server(tmp_path) as address, atoll.Client(address, project="news") as client:
        client.apply(DEFINITIONS)
        look_up_user(client, "before the stop")
    with run_server(tmp_path) as address, atoll.Client(address, project="news") as client:
        assert client.logged_features("user")["request_id"].to_pylist() == ["before the stop"]
        # With a file in place of their folder, no lookups can be uploaded.
        [folder] = tmp_path.rglob("lookups/news/profile-*")
        hidden = folder.rename(tmp_path / "hidden")
        folder.touch()
        look_up_user(client, "dropped")
        with suppress(atoll.Error, atoll.HistoryWarning):
            client.logged_features("user", timeout=0.1)
        wait_for("the drop", lambda: read_metrics(address)["atoll_history_dropped_lookups_total"] == 1)
        folder.unlink()
        hidden.rename(folder)
        look_up_user(client, "after the drop")
        with pytest.warns(atoll.HistoryWarning, match="may lack lookups of service user from"):
            logged = client.logged_features("user")
        assert logged["request_id"].to_pylist() == ["before the stop", "after the drop"]


def test_crash_leaves_a_gap_from_the_last_archived_lookups_to_the_restart(tmp_path: Path) -> None:
    def list_marked_times() -> list[float]:
        names = (path.name.rpartition("-")[2] for path in tmp_path.rglob("logging/*/*"))
        return [int(name) / 1_000 for name in names if name.isdigit()]

    with (
        run_server_process(tmp_path) as (address, process),
        atoll.Client(address, project="news") as client,
    ):
        client.apply(DEFINITIONS)
        wait_for("the mark", lambda: len(list_marked_times()) == 1)
        client.lookup("user", shared={"user_id": 1}, request_id="lost", timeout=30)
        process.kill()
        process.wait()
    [marked] = list_marked_times()
    crashed = datetime.now(UTC)
    with run_server(tmp_path) as address, atoll.Client(address, project="news") as client:
        with pytest.warns(atoll.HistoryWarning, match="may lack lookups of service user from .* crashed"):
            assert len(client.logged_features("user")) == 0
        [folder] = tmp_path.rglob("gaps")
        [gap] = pa.table(DeltaTable(folder).scan()).to_pylist()
        assert (gap["view_id"], gap["start_time"].timestamp()) == (0, marked)
        assert crashed < gap["end_time"] < datetime.now(UTC)
    assert list_marked_times() == []
