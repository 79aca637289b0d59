"""Spark with executors in processes of their own: training sets, and the format "atoll"."""

from __future__ import annotations

import os
import shutil
import sys
from collections.abc import Iterator
from dataclasses import replace
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import Any
from zoneinfo import ZoneInfo

import pyarrow as pa
import pyarrow.parquet as pq
import pyspark
import pytest
import test_computed_training as computed
import test_derived_fields as derived
import test_history_sharing as sharing
import test_kernel_streams
import test_kernel_windows
import test_lookup_fields as lookups
import test_random_aggregates
import test_requests
import test_skipped_events as skipped
import test_streams as streams
import test_time_zones as zones
from pyspark.sql import SparkSession
from random_expressions import FEATURES, Program, new_largest_program, new_programs, new_rows
from secure_server import run_mutual_tls_server, run_secure_server
from shop import HOUR, PAST, TICK, Shop, now
from test_conformance import CASES, run_case
from test_expressions import check_random_services
from test_gaps import check_baseline, check_corrections_of_folded_rows
from test_kernel_rows import SECOND, Histories, compute_features, new_read, to_plan
from test_training_set import JANUARY, define, write_randomly

import atoll
import atoll.spark
from atoll._training.spark_engine import SparkEngine

# Spark leaves its sockets to the garbage collector, and warns of pandas 3.
pytestmark = [
    pytest.mark.slow,
    pytest.mark.filterwarnings(
        "ignore::ResourceWarning",
        "ignore::pytest.PytestUnraisableExceptionWarning",
        "ignore:::pyspark",
        "ignore:some features do not cover",
    ),
]


@pytest.fixture(scope="module")
def spark(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SparkSession]:
    if shutil.which("java") is None:
        (pytest.fail if os.environ.get("CI") == "true" else pytest.skip)("Spark needs Java 25 or later")
    folder, java_options = tmp_path_factory.mktemp("spark"), "-XX:TieredStopAtLevel=1 -XX:+UseSerialGC"
    settings: dict[str, Any] = {
        "ui.enabled": False,
        "sql.shuffle.partitions": 3,
        "sql.session.timeZone": "Europe/Berlin",
        "sql.warehouse.dir": str(folder),
        "driver.extraJavaOptions": java_options,
        "executor.extraJavaOptions": java_options,
        "task.maxFailures": 1,
    }
    variables = {"SPARK_HOME": str(Path(pyspark.__file__).parent), "PYSPARK_PYTHON": sys.executable}
    with pytest.MonkeyPatch.context() as patch:
        for name, value in (variables | {"SPARK_LOCAL_IP": "127.0.0.1"}).items():
            patch.setenv(name, value)
        builder = SparkSession.Builder().master("local-cluster[2,1,1024]")
        session = builder.config(
            map={f"spark.{name}": value for name, value in settings.items()}
        ).getOrCreate()
        atoll.spark.register(session)
        yield session
        session.stop()


@pytest.mark.parametrize("store", sharing.STORES[1:])
def test_executors_need_only_the_token(
    spark: SparkSession, store: str, tmp_path_factory: pytest.TempPathFactory
) -> None:
    with run_secure_server(tmp_path_factory.mktemp("shared"), store) as server:
        sharing.add_items(server, "shop")
        with server.connect("shop", server.create_token("shop")) as reader:
            examples = spark.createDataFrame(pa.Table.from_pylist(sharing.EXAMPLES))
            rows = reader.training_set(examples, features=sharing.FEATURES).to_spark().collect()
    assert [[row["items:price"], *row["items:embedding"]] for row in rows] == sharing.EXPECTED


def test_executors_present_the_client_certificate(spark: SparkSession, tmp_path: Path) -> None:
    with run_mutual_tls_server(tmp_path) as connection, atoll.Client(project="lab", **connection) as client:
        client.apply(Path(__file__).parent / "definitions", timeout=60)
        frame = spark.sql("select 'a' as code, 7L as units, current_timestamp() as at")
        options = connection | {"project": "lab", "view": "sales", "event_time": "at"}
        frame.write.format("atoll").options(**options).mode("append").save()
        result = client.lookup(features=["sales:units"], shared={"code": "a"}, timeout=60)
    assert result.to_dict() == {"sales:units": [7]}


def test_training_set_equals_the_replay(spark: SparkSession, tmp_path: Path) -> None:
    histories = Histories(tmp_path / "tables", 200)
    read = new_read("served", 10 * SECOND)
    engine = SparkEngine(spark.createDataFrame(histories.examples), to_plan(read), "at:us")
    histories.check(compute_features(engine, read, histories.history), "served", 10 * SECOND)


def test_baseline_ends_the_lost_changes(spark: SparkSession, tmp_path: Path) -> None:
    check_baseline(
        tmp_path, lambda examples, plan: SparkEngine(spark.createDataFrame(examples), plan, "at:us")
    )


def test_coverage_reports_corrections_that_need_folded_rows(spark: SparkSession, tmp_path: Path) -> None:
    check_corrections_of_folded_rows(
        tmp_path, lambda examples, plan: SparkEngine(spark.createDataFrame(examples), plan, "at:us")
    )


def test_windows_equal_the_plain_count(spark: SparkSession, tmp_path: Path) -> None:
    histories = test_kernel_windows.EventHistories(tmp_path, 60)
    read = test_kernel_windows.new_read("available")
    engine = SparkEngine(spark.createDataFrame(histories.examples), to_plan(read), "at:us")
    histories.check(compute_features(engine, read, histories.history), "available")


def test_windows_of_a_stream_equal_the_plain_count(spark: SparkSession, tmp_path: Path) -> None:
    histories = test_kernel_streams.StreamHistories(tmp_path)
    read = test_kernel_streams.new_read("served")
    read = replace(read, columns={position: read.columns[position] for position in (1, 2)})
    engine = SparkEngine(spark.createDataFrame(histories.examples), to_plan(read), "at:us")
    histories.check(compute_features(engine, read, histories.history), "served")


def test_training_set_equals_the_local_result(spark: SparkSession, address: str) -> None:
    with atoll.Client(address, project="on_spark") as client:
        define(client)
        examples = pa.Table.from_pandas(write_randomly(client, seed=3, steps=40)[0], preserve_index=False)
        frame = spark.createDataFrame(examples)
        result = client.training_set(frame, "ranking", time="at").to_spark().toArrow()
        assert (
            result.to_pylist() == client.training_set(examples, "ranking", time="at").to_arrow().to_pylist()
        )

        # Spark draws other rows if it reads other columns.
        sample = frame.repartition(4).sample(fraction=0.3, seed=1)
        rows = client.training_set(sample, "ranking", time="at").to_spark().toArrow().to_pylist()
        assert rows and all(row in result.to_pylist() for row in rows)

        for column, kind, message in [("at", "timestamp_ntz", "time zone"), ("user_id", "double", "cast")]:
            with pytest.raises(atoll.InvalidArgument, match=message):
                client.training_set(frame.withColumn(column, frame[column].cast(kind)), "ranking", time="at")


def test_request_features_and_functions_equals_the_local_result(spark: SparkSession, address: str) -> None:
    with atoll.Client(address, project="spark_requests") as client:
        test_requests.define(client)
        examples = test_requests.new_examples(item=["a", "b", "c"], score=[0.1, float("nan"), None])
        local, remote = (
            client.training_set(it, "model", time="at").with_features(twice=lambda r: 2 * r["request:score"])
            for it in (examples, spark.createDataFrame(examples))
        )
        features = remote.to_spark().toArrow().select(remote.columns)
        assert features.to_pylist() == local.to_arrow().select(local.columns).to_pylist()
        assert remote.manifest["summary"] == local.manifest["summary"]


def test_frames_and_streams_are_written(spark: SparkSession, address: str, tmp_path: Path) -> None:
    options = {"address": address, "project": "from_spark", "view": "pair", "event_time": "ts"}
    clicks = [2**60 + 1, None, 3]
    rows = pa.table({"user_id": [1, 2, 3], "code": ["a"] * 3, "clicks": clicks, "ts": [JANUARY] * 3})
    frame = spark.createDataFrame(rows).repartition(2)
    with atoll.Client(address, project="from_spark") as client:
        define(client)

        def look_up() -> atoll.LookupResult:
            return client.lookup(features=["pair:*"], rows=rows, event_times=True, timeout=30)

        frame.write.format("atoll").options(**options).mode("append").save()
        assert look_up().to_dict()["pair:clicks"] == clicks
        assert look_up().event_times[0, 0].item() == JANUARY.replace(tzinfo=None)

        (tmp_path / "new").mkdir()
        pq.write_table(rows.set_column(2, "clicks", [[4, 5, 6]]), tmp_path / "new" / "rows.parquet")
        stream = spark.readStream.schema(frame.schema).parquet(str(tmp_path / "new")).writeStream
        stream = stream.format("atoll").options(**options, checkpointLocation=str(tmp_path / "state"))
        stream.trigger(availableNow=True).start().awaitTermination()
        assert look_up().to_dict()["pair:clicks"] == [4, 5, 6]

        before = datetime.now(UTC)
        overwrite = frame.where("user_id = 1").write.format("atoll").options(**options).mode("overwrite")
        with pytest.raises(Exception, match="has 1 row, and the view has 3"):
            overwrite.save()
        overwrite.option("allow_smaller", True).save()
        assert look_up().to_dict()["pair:clicks"] == [2**60 + 1, 0, 0]
        times = [before, datetime.now(UTC)]
        examples = spark.createDataFrame(
            pa.table({"user_id": [2, 2], "code": ["a", "a"], "event_time": times})
        )
        training = client.training_set(examples, features=["pair:*"]).to_spark().toArrow()
        assert training["pair:clicks"].to_pylist() == [5, 0]
        client.undo("pair")

        local = frame.withColumn("ts", frame["ts"].cast("timestamp_ntz"))
        with pytest.raises(Exception, match="has no time zone"):
            local.write.format("atoll").options(**options).mode("append").save()

        # The second row has no key, and the third is from the future.
        time = "ts + make_interval(IF(user_id = 3, 99, 0)) AS ts"
        faulty = frame.selectExpr("nullif(user_id, 2) AS user_id", "code", "7 AS clicks", time)
        writer = faulty.coalesce(1).write.format("atoll").options(**options).mode("append")
        with pytest.raises(Exception, match="rejected 2 rows, and has written the others"):
            writer.save()
        assert look_up().to_dict()["pair:clicks"] == [7, 5, 6]
        writer.option("on_rejected", "skip").save()


@pytest.mark.filterwarnings("ignore:PySpark does not yet")
def test_training_set_warns_of_skipped_events(spark: SparkSession, store: Shop) -> None:
    store.define(skipped.STREAM + skipped.BUYING)
    skipped.write_unmatched_events(store)
    store.write("visits", skipped.new_events(now(), 1, page=[skipped.LONG_TEXT], action=["view"]))
    examples = spark.createDataFrame(pa.table({"id": [1], "event_time": [now()]}))
    skipped.check_unmatched_filter(store, examples)
    feature = {"name": "pages", "aggregate": "last_n", "of": "page", "n": 5, "window": "7d"}
    view = {"name": "trial", "entity": "customer", "stream": "visits", "features": [feature]}
    with pytest.warns(atoll.HistoryWarning, match="left out of trial:pages"):
        store.training_set(examples, features=["trial:*"], definitions={"views": [view]})


def test_overwrite_replaces_a_period_of_a_stream(spark: SparkSession, store: Shop) -> None:
    store.define(streams.STREAM + streams.VIEWS)
    events = streams.new_events(0, 4)
    store.write("activity", streams.new_events(1, 2), event_time="ts")
    period = "/".join(limit.date().isoformat() for limit in streams.days(0, 4))
    frame = spark.createDataFrame(pa.Table.from_pandas(events)).repartition(3)
    writer = frame.write.format("atoll").options(
        address=store.address, project=store.project, stream="activity", event_time="ts", period=period
    )
    with pytest.raises(Exception, match="would count its events twice"):
        writer.mode("append").save()
    writer.mode("overwrite").save()
    streams.check_totals(store, events)


def test_overwrite_takes_known_times_and_leaves_lookups_to_a_refill(
    spark: SparkSession, address: str
) -> None:
    events = lookups.PAST.assign(seen=lookups.PAST.ts + 3 * HOUR)
    frame = spark.createDataFrame(pa.Table.from_pandas(events)).repartition(2)
    period = lookups.START, lookups.START + 48 * HOUR
    options = {"address": address, "project": "spark_lookups", "stream": "purchases", "event_time": "ts"}
    options |= {"known_time": "seen", "period": "/".join(limit.isoformat() for limit in period)}
    with atoll.Client(address, project="spark_lookups") as client:
        lookups.publish_catalog(client)
        lookups.define(client, lookups.DERIVED, lookups.SPENDING)
        with pytest.raises(Exception, match="which is a lookup field"):
            frame.write.format("atoll").options(**options).mode("overwrite").save()
        frame = frame.selectExpr("*", "double(NULL) AS price", "string(NULL) AS department")
        frame.write.format("atoll").options(**options).mode("overwrite").save()
        client.refill("purchases", period)
        # A null whose key is null too may have been erased, so it does not become the default.
        events = events[events["item"].notna()]
        assert lookups.look_up(client) == lookups.compute_with_pandas(events)
        time = lookups.START + 25 * HOUR
        assert lookups.train(client, time=time) == lookups.compute_with_pandas(events[events.seen <= time])


def test_local_times_need_a_declared_zone(spark: SparkSession, store: Shop) -> None:
    store.define(zones.DEFINITIONS)
    options = {"address": store.address, "project": store.project, "view": "visits", "event_time": "ts"}
    rows = pa.table({"id": [1], "n": [7], "seen": [zones.LOCAL], "ts": [zones.INSTANT]})
    writer = spark.createDataFrame(rows, "id long, n long, seen timestamp_ntz, ts timestamp").write
    writer = writer.format("atoll").options(**options).mode("append")
    with pytest.raises(Exception, match=zones.REMEDY):
        writer.save()
    writer.option("time_zone", zones.NEW_YORK).save()
    assert store.served("visits:seen", [1]) == [zones.INSTANT]

    def new_examples(*times: datetime) -> Any:
        values = ", ".join(f"TIMESTAMP_NTZ'{time}'" for time in times)
        return spark.sql(f"SELECT 2L AS id, at, at AS asked FROM (SELECT explode(array({values})) AS at)")

    noon = PAST + 12 * HOUR
    local = noon.astimezone(ZoneInfo(zones.NEW_YORK)).replace(tzinfo=None)
    store.backfill("visits", {"id": 2, "n": 5}, event_time=noon, known_after="0s")
    with atoll.Client(store.address, project=store.project, time_zone=zones.NEW_YORK) as client:
        examples = new_examples(local, local + TICK)
        found = client.training_set(examples, "model", time="at").to_spark().toArrow().to_pydict()
        assert (found["at"][0], found["request:asked"][0]) == (local, noon)
        assert found["visits:n"] == [None, 5]
        with pytest.raises(atoll.InvalidArgument, match="at is 2024-11-03 01:30:00, which occurs twice"):
            client.training_set(new_examples(datetime(2024, 11, 3, 1, 30)), "model", time="at")


def test_dates_that_the_session_has_cast_need_known_after(spark: SparkSession, store: Shop) -> None:
    store.define(zones.DEFINITIONS)
    frame = spark.sql(
        "SELECT id, CAST(date_sub(current_date(), 2 + int(id)) AS timestamp) AS ts FROM range(2)"
    )
    writer = frame.write.format("atoll").mode("overwrite")
    writer = writer.options(address=store.address, project=store.project, stream="orders", event_time="ts")
    with pytest.raises(Exception, match="only times at midnight"):
        writer.save()
    writer.option("known_after", "1d").save()
    store.wait_for_builds(progress=False)
    assert store.served("buying:orders", [0, 1]) == [1, 1]


def train_on(spark: SparkSession, client: atoll.Client, examples: pa.Table, **options: Any) -> pa.Table:
    return client.training_set(spark.createDataFrame(examples), **options).to_spark().toArrow()


@pytest.mark.filterwarnings("ignore::atoll.HistoryWarning")
@pytest.mark.long
def test_random_aggregates_equal_the_reference(spark: SparkSession, address: str) -> None:
    test_random_aggregates.check_random_events(address, partial(train_on, spark), seed=1)


@pytest.mark.filterwarnings("ignore::atoll.HistoryWarning")
@pytest.mark.parametrize("path", CASES, ids=lambda path: path.stem)
def test_spark_conforms(spark: SparkSession, path: Path, address: str) -> None:
    run_case(path, address, partial(train_on, spark))


def check_on_spark(spark: SparkSession, program: Program, rows: pa.Table) -> None:
    """Evaluates the program as if earlier rounds had returned these rows."""
    times = list(range(len(rows)))
    columns = {
        name: rows[name].cast(pa.list_(pa.float32())) if kind.startswith("vector") else rows[name]
        for name, kind in FEATURES.items()
    }
    engine = SparkEngine(spark.createDataFrame(pa.table(columns | {"at": times})), program.plan, "at:us")
    engine.columns.values.update(zip((f"edge:{name}" for name in FEATURES), engine.own_columns))
    engine.evaluate(program.plan)
    names = (f"_result{number} AS `{column.name}`" for number, column in enumerate(program.plan.computed))
    program.check(engine.result.selectExpr(*names).toArrow(), rows, times)


def test_random_expressions_equal_lookups(spark: SparkSession, store: Shop) -> None:
    check_random_services(store, partial(train_on, spark), new_programs(2, 2))


@pytest.mark.long
@pytest.mark.parametrize("is_ansi", [True, False])
def test_expressions_equal_plain_python(spark: SparkSession, is_ansi: bool) -> None:
    session = spark.newSession()
    session.conf.set("spark.sql.ansi.enabled", is_ansi)
    for program in [*new_programs(0, 1), *new_programs(1, 3), new_largest_program()]:
        check_on_spark(session, program, new_rows(500))


@pytest.mark.long
def test_examples_use_the_keys_of_their_own_time(spark: SparkSession, store: Shop) -> None:
    computed.check_keys_of_the_past(store, partial(train_on, spark))


@pytest.mark.long
def test_unavailable_values_never_become_defaults(spark: SparkSession, store: Shop) -> None:
    computed.check_unavailable_values(store, partial(train_on, spark))


@pytest.mark.filterwarnings("ignore::atoll.HistoryWarning")
def test_role_takes_its_key_from_a_computed_feature(spark: SparkSession, address: str) -> None:
    with atoll.Client(address, project="spark_roles") as client:
        derived.define(client)
        derived.check_computed_keys_of_roles(client, partial(train_on, spark))


def test_vectors_of_a_request_are_rounded_as_in_lookups(spark: SparkSession, store: Shop) -> None:
    computed.check_request_vectors(store, partial(train_on, spark))


def test_own_columns_are_unchanged_without_ansi_mode(spark: SparkSession, store: Shop) -> None:
    store.define("""
views: [{ name: v, features: [{ name: x, type: int64 }] }]
services: [{ name: model, features: ["v:x"], request: [{ name: hour, type: int32 }] }]""")
    store.write("v", {"id": 1, "x": 5})
    session = spark.newSession()
    session.conf.set("spark.sql.ansi.enabled", False)
    own = {"id": 1, "ID": "one", "a.b": 2**60 + 1, "_row": "mine", "hour": 7, "event_time": now()}
    examples = session.createDataFrame([tuple(own.values())]).toDF(*own)
    training = store.training_set(examples, "model").with_features(sum=lambda f: f["v:x"] + f["id"])
    assert training.to_spark().toArrow().to_pylist() == [own | {"v:x": 5, "request:hour": 7, "sum": 6}]
    too_large = session.createDataFrame([(1, 2**32 + 5, now())], ["id", "hour", "event_time"])
    with pytest.raises(atoll.InvalidArgument, match="hour has type int32"):
        store.training_set(too_large, "model")
