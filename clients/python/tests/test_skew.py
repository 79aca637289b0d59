"""Logged lookups of a real server, and the skew report."""

from __future__ import annotations

import threading
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from server import wait_for
from shop import Shop, now
from test_training_set import JANUARY, PROFILE, define, write_randomly

import atoll
from atoll import _messages as messages
from atoll.__main__ import main
from atoll._monitoring.evidence import StepEvidence
from atoll._monitoring.in_flight import can_explain_window


def log_all(client: atoll.Client) -> None:
    define(client)
    [service] = client.definitions().content["services"]
    assert "log" in str(client.plan({"services": [service | {"log": "100%"}]}))
    client.apply({"services": [service | {"log": "100%"}]})


def test_stored_null_without_its_default_is_explained_by_the_definitions(address: str) -> None:
    feature = {"name": "age", "type": "int64", "default": 2, "default_for_null": True}
    with atoll.Client(address, project="null_default") as client:
        client.apply(
            {
                "entities": [{"name": "user", "keys": [{"name": "user_id", "type": "int64"}]}],
                "views": [{"name": "profile", "entity": "user", "features": [feature]}],
                "services": [{"name": "ages", "features": ["profile:age"], "log": "100%"}],
            }
        )
        client.write("profile", {"user_id": [1], "age": [None]})

        def is_write_settled() -> bool:
            client.lookup("ages", rows={"user_id": [1]}, defaults=False, timeout=30)
            causes.update(client.skew_report("ages").differences["cause"].to_pylist())
            return causes != {"in_flight"}

        causes = {"in_flight"}
        wait_for("a lookup after the write has settled", is_write_settled)
        assert causes == {"in_flight", "definitions"}


def test_value_that_does_not_fit_the_type_of_an_older_service_is_no_difference(address: str) -> None:
    def define_views(integer: str, number: str) -> list[dict]:
        features = [{"name": "count", "type": integer}, {"name": "price", "type": number}]
        return [{"name": "profile", "entity": "user", "features": features}]

    with atoll.Client(address, project="widened") as client:
        client.apply(
            {
                "entities": [{"name": "user", "keys": [{"name": "user_id", "type": "int64"}]}],
                "views": define_views("int32", "float32"),
                "services": [{"name": "old", "features": ["profile:*"], "log": "100%"}],
            }
        )
        client.apply({"views": define_views("int64", "float64")})
        client.write("profile", {"user_id": [1, 2], "count": [7, 2**40], "price": [0.1, 1e300]})
        client.lookup("old", rows={"user_id": [1, 2]}, on_unavailable="serve", timeout=30)
        report = client.skew_report("old", timeout=60)
    assert report.to_pandas()["values"].tolist() == [2, 2]
    assert set(report.differences["cause"].to_pylist()) <= {"unavailable"}


def test_report_of_a_single_node_does_not_wait_for_other_clocks(
    address: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("atoll._monitoring.skew.MARGIN_MICROS", 3_600_000_000)
    with atoll.Client(address, project="one_clock") as client:
        log_all(client)
        client.write("pair", {"user_id": 1, "code": "a", "clicks": 7})
        client.lookup("ranking", shared={"user_id": 1, "code": "a"}, timeout=30)
        report = client.skew_report("ranking", timeout=60)
    assert report.to_pandas()["values"]["pair:clicks"] == 1
    assert report.differences.num_rows == 0


def test_lookups_during_random_writes_have_no_unexplained_difference(address: str) -> None:
    with atoll.Client(address, project="busy") as client:
        log_all(client)
        writer = threading.Thread(target=write_randomly, args=(client, 4, 100))
        writer.start()
        count = 5 * 100
        while writer.is_alive():
            client.lookup(
                "ranking",
                shared={"user_id": count % 3},
                rows={"code": ["a", "b"]},
                on_unavailable="serve",
                timeout=30,
            )
            count += 2
        client.lookup("ranking", shared={"user_id": 9, "code": "a"}, defaults=False, timeout=30)
        client.backfill(
            "pair", {"user_id": 8, "code": "a", "clicks": 1}, event_time=JANUARY, known_after="0s"
        )
        client.lookup("ranking", shared={"user_id": 8, "code": "a"}, timeout=30)
        report = client.skew_report("ranking")
        summary = report.to_pandas()
        assert report.unexplained == 0, report.differences.to_pandas().query("cause == 'unexplained'")
        assert (len(summary), summary["values"]["pair:clicks"]) == (1 + len(PROFILE), count + 2)
        assert (summary["definitions"]["pair:clicks"], summary["backfill"]["pair:clicks"]) == (1, 1)


def test_wrong_history_and_drift_fail_the_command(
    address: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    with atoll.Client(address, project="wrong") as client:
        log_all(client)
        command = ["skew", "ranking", "--project", "wrong", "--gateway", address]
        assert main(command) == 2
        assert "check that the service turns on lookup logging" in capsys.readouterr().err

        keys = {"user_id": list(range(50)), "code": ["<b>"] * 50}
        client.write("pair", keys | {"clicks": range(50)})
        client.lookup("ranking", rows=keys, timeout=30)
        between = datetime.now(UTC)
        assert client.skew_report("ranking").drift["pair:clicks"] is None
        client.write("pair", keys | {"clicks": range(100, 150)})
        client.lookup("ranking", rows=keys, timeout=30)
        assert main(command) == 0

        since = between.isoformat()
        assert main([*command, "--since", since, "--baseline", "1h", "--max-drift", "0.25"]) == 1
        assert "error: pair:clicks has drifted" in capsys.readouterr().err

        # What an archiver would have written that gets one value of each batch wrong.
        for file in client.history("pair").file_uris():
            rows = pq.read_table(file)
            clicks = [-1 if value in (7, 107) else value for value in rows["clicks"].to_pylist()]
            rewrite(Path(file), rows.set_column(rows.num_columns - 1, "clicks", pa.array(clicks)))
        assert main([*command, "--html", str(tmp_path / "skew.html")]) == 1
        assert "error: found 2 unexplained differences" in capsys.readouterr().err
        page = (tmp_path / "skew.html").read_text()
        assert "user_id=7, code=&lt;b&gt;" in page and page.count("<svg") == 1 + len(PROFILE)


def rewrite(file: Path, rows: pa.Table) -> None:
    """Replaces a file by one of the same size, because readers take the size from the log."""
    sink = pa.BufferOutputStream()
    pq.write_table(
        rows, sink, compression="zstd", store_schema=False, write_statistics=False, use_dictionary=False
    )
    data = sink.getvalue().to_pybytes()
    footer = len(data) - 8 - int.from_bytes(data[-8:-4], "little")
    file.write_bytes(data[:footer] + bytes(file.stat().st_size - len(data)) + data[footer:])


def test_busy_key_excuses_only_what_its_events_in_flight_can_change(address: str, tmp_path: Path) -> None:
    store = Shop(address, tmp_path)
    with store:
        store.define("""
views:
  - name: sales
    events: { fields: [{ name: amount, type: float64 }] }
    features:
      - { name: total, aggregate: sum, of: amount, window: 30d }
      - { name: mean, aggregate: avg, of: amount, window: 30d }
      - { name: top, aggregate: max, of: amount, window: 30d }
      - { name: last, aggregate: last_n, of: amount, n: 200, window: 30d }
services: [{ name: model, features: ["sales:*"], log: 100% }]""")
        store.write("sales", {"id": 1, "amount": 5e6}, event_time=now())
        [file] = store.history("sales").file_uris()

        def sell() -> None:
            for number in range(100):
                store.write("sales", {"id": 1, "amount": number / 7}, event_time=now())

        seller = threading.Thread(target=sell)
        seller.start()
        store.lookup("model", rows={"id": [1]}, timeout=30)
        while seller.is_alive():
            store.lookup("model", rows={"id": [1]}, timeout=30)
        assert store.skew_report("model").unexplained == 0

        rows = pq.read_table(file)
        rewrite(Path(file), rows.set_column(rows.column_names.index("amount"), "amount", pa.array([1e3])))
        summary = store.skew_report("model").to_pandas()
        assert summary["unexplained"].tolist() == summary["values"].tolist()


@pytest.mark.parametrize(
    ("costs", "explained", "unexplained"),
    [([2.0, 0.5], [None, 4.0, 5.0, 20.0], [3.0, 21.0, 1e16, -5.0]), ([0.1, 0.2, -0.3], [None, 3.6e17], [])],
)
def test_divisor_that_may_have_been_zero_excuses_any_ratio_only_if_it_can_cancel(
    costs: list[float], explained: list[float | None], unexplained: list[float]
) -> None:
    total = messages.PlanStep(operation="PLAN_OPERATION_FLOAT_SUM")
    steps = [total, total, messages.PlanStep(operation="PLAN_OPERATION_DIVIDE", operands=[0, 1])]
    evidence = {
        0: StepEvidence(10.0, counted=[], uncounted=[], related={"count": 1, "min": 10.0, "max": 10.0}),
        1: StepEvidence(
            sum(costs),
            counted=costs,
            uncounted=[],
            related={"count": len(costs), "min": min(costs), "max": max(costs)},
        ),
    }
    served = [*explained, *unexplained]
    assert [ratio for ratio in served if can_explain_window(ratio, steps, evidence)] == explained


def test_event_in_flight_explains_every_aggregate_function(address: str, tmp_path: Path) -> None:
    store = Shop(address, tmp_path)
    with store:
        store.define("""
views:
  - name: sales
    events: { fields: [{ name: amount, type: float64 }] }
    features:
      - { name: kinds, aggregate: count_distinct, of: amount, n: 5, window: 30d }
      - { name: last, aggregate: last_distinct, of: amount, n: 5, window: 30d }
      - { name: spread, aggregate: stddev, of: amount, window: 30d }
      - { name: median, aggregate: percentile, of: amount, p: 0.5, window: 30d }
      - { name: trend, aggregate: avg, of: amount, half_life: 1d, window: 30d }
services: [{ name: model, features: ["sales:*"], log: 100% }]""")
        earlier = now() - timedelta(hours=1)
        store.write("sales", {"id": [1, 1, 1], "amount": [1.0, 2.0, None]}, event_time=earlier)
        before_lookup = now()
        store.lookup("model", rows={"id": [1]}, timeout=30)
        assert len(store.skew_report("model").differences) == 0

        # Now the history claims that a third amount was in flight, and then also a wrong settled amount.
        [file] = store.history("sales").file_uris()
        rows = pq.read_table(file)
        known_times = pa.array([earlier, earlier, before_lookup])
        rows = rows.set_column(rows.column_names.index("_known_time"), rows.field("_known_time"), known_times)
        for amounts, cause in [([1.0, 2.0, 9.0], "in_flight"), ([7.0, 7.0, None], "unexplained")]:
            rewrite(Path(file), rows.set_column(rows.column_names.index("amount"), "amount", [amounts]))
            assert store.skew_report("model").differences["cause"].to_pylist() == [cause] * 5


def test_extreme_in_flight_excuses_nothing_below_the_settled_one(address: str, tmp_path: Path) -> None:
    store = Shop(address, tmp_path)
    with store:
        store.define("""
views:
  - name: sales
    events: { fields: [{ name: amount, type: float64 }] }
    features: [{ name: top, aggregate: max, of: amount, window: 30d }]
services: [{ name: model, features: ["sales:*"], log: 100% }]""")
        store.write("sales", {"id": [1, 1], "amount": [1.0, 2.0]}, event_time=now() - timedelta(hours=1))
        store.lookup("model", rows={"id": [1]}, timeout=30)
        [file] = store.history("sales").file_uris()
        rows = pq.read_table(file)
        # The lookup has returned 2. Now the history claims one old event, and a larger one in flight.
        known_times = pa.array([now() - timedelta(hours=1), rows["_known_time"][0].as_py()])
        rows = rows.set_column(rows.column_names.index("_known_time"), rows.field("_known_time"), known_times)
        rewrite(
            Path(file), rows.set_column(rows.column_names.index("amount"), "amount", pa.array([5.0, 9.0]))
        )
        assert store.skew_report("model").unexplained == 1


def test_lookups_around_the_switch_of_a_build_have_no_unexplained_difference(address: str) -> None:
    keys = [{"name": "id", "type": "int64"}]
    feature = {"name": "different", "aggregate": "count_distinct", "of": "device", "n": 1000, "window": "1d"}
    with atoll.Client(address, project="switch") as client:
        client.apply(
            {
                "entities": [{"name": "user", "keys": keys}],
                "streams": [{"name": "logins", "fields": [*keys, {"name": "device", "type": "int64"}]}],
                "views": [{"name": "devices", "entity": "user", "stream": "logins", "features": [feature]}],
                "services": [{"name": "fraud", "features": ["devices:different"], "log": "100%"}],
            }
        )
        start = datetime.now(UTC)
        earlier = start - timedelta(hours=1)
        client.write("logins", {"id": [1] * 600, "device": range(-600, 0)}, event_time=earlier)
        correct = pa.table({"id": [1], "device": [-1], "at": [earlier]})
        period = (start - timedelta(hours=2), start - timedelta(minutes=1))
        client.load("logins", correct, event_time="at", known_time="at", period=period, allow_smaller=True)
        served = []

        def has_served_the_build() -> bool:
            client.write("logins", {"id": [1], "device": [len(served) % 300]}, event_time=datetime.now(UTC))
            served.append(client.lookup("fraud", rows={"id": [1]}, timeout=30).to_numpy().item())
            return sum(count < 600 for count in served) == 5

        wait_for("five lookups after the switch", has_served_the_build)
        assert "unexplained" not in client.skew_report("fraud").differences["cause"].to_pylist()
