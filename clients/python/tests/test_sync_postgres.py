"""`Client.sync` with a real PostgreSQL server, also while clients and nodes are killed."""

import os
import subprocess
import sys
from datetime import UTC, datetime
from uuid import UUID

import adbc_driver_postgresql.dbapi as driver
import pytest
from batch_sources import QUERY, READY_AFTER, VALUE, day, define, look_up, new_client, ready, train
from postgres import execute, run_postgres
from server import wait_for, wait_until_ready
from test_regions import run_regions

import atoll
from atoll._batch.calls import list_batch_sources

pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore::atoll.HistoryWarning")]

CUSTOMERS = range(40)


@pytest.fixture(scope="module")
def uri():
    """Each customer has a row on one day in seven, and some days have no rows at all."""
    with run_postgres() as uri:
        execute(
            uri,
            f"""CREATE TABLE stats AS
            SELECT customer_id, date '{day(0).date()}' - age AS day, (age + customer_id / 100.0) AS value
            FROM generate_series(0, {CUSTOMERS[-1]}) AS customer_id, generate_series(0, 370) AS age
            WHERE (age + customer_id) % 7 = 0 AND age % 11 <> 5""",
            "ALTER DATABASE postgres SET TimeZone = 'America/New_York'",
        )
        yield uri


def join_as_of(uri, days):
    """Returns examples, and the values that the warehouse had delivered by their times."""
    with driver.connect(uri) as connection, connection.cursor() as cursor:
        cursor.execute(f"""
            SELECT customer_id, time, (
                SELECT value::float8 FROM stats
                WHERE stats.customer_id = examples.customer_id AND day >= '{day(-days).date()}'
                    AND (day + 1)::timestamp AT TIME ZONE 'UTC'
                        + interval '{READY_AFTER.total_seconds()} s' < time
                ORDER BY day DESC LIMIT 1) AS value
            FROM generate_series(0, {CUSTOMERS[-1]}) AS examples (customer_id),
                generate_series(timestamptz '{ready(-1)}' + interval '1 s', '{day(-days)}',
                    interval '-101 hours') AS time
            ORDER BY time, customer_id""")
        rows = cursor.fetch_arrow_table().to_pydict()
    return list(zip(rows["customer_id"], rows["time"])), rows["value"]


def test_year_of_daily_periods_equals_an_as_of_join(address, uri):
    with new_client(address) as client, driver.connect(uri) as connection:
        define(client, days=365)
        result = client.sync(connections={"warehouse": connection})
        assert (len(result.periods), len(result.empty)) == (365, 33)
        examples, expected = join_as_of(uri, 365)
        assert len(set(expected)) > 1_500
        assert train(client, *examples) == expected
        assert look_up(client, CUSTOMERS) == expected[-len(CUSTOMERS) :]


def test_types_of_postgresql_become_features(address, uri):
    columns = {
        "whole": ("int64", "9007199254740993::numeric", 9007199254740993),
        "price": ("float64", "0.3::numeric", 0.3),
        "id": ("string", f"'{UUID(int=1)}'::uuid", str(UUID(int=1))),
        "tags": ("list<string>", "ARRAY['a', 'b']", ["a", "b"]),
        "prices": ("list<float64>", "ARRAY[1.5, 2]::numeric[]", [1.5, 2.0]),
        "nothing": ("timestamp", "NULL", None),
    }
    selected = ", ".join(f"{sql} AS {name}" for name, (_, sql, _) in columns.items())
    features = [{"name": name, "type": kind} for name, (kind, _, _) in columns.items()]
    with new_client(address) as client:
        define(
            client, 1, features, query=f"SELECT 1 AS customer_id, $start AS day, $end AS other, {selected}"
        )
        client.sync({"warehouse": uri})
        found = {name: look_up(client, [1], f"stats:{name}")[0] for name in columns}
        assert found == {name: value for name, (_, _, value) in columns.items()}
        query = f"SELECT 1 AS customer_id, $start AS day, $end, 1.5::money AS value, {selected}"
        define(client, 1, [*features, VALUE], query=query)
        with pytest.raises(atoll.InvalidArgument, match="money without its decimal point"):
            client.sync({"warehouse": uri}, period=day(-1))


@pytest.mark.parametrize("autocommit", [False, True])
def test_sync_only_reads_and_leaves_the_callers_session_as_it_was(address, uri, autocommit):
    execute(uri, "CREATE SEQUENCE IF NOT EXISTS numbers")
    with (
        new_client(address) as client,
        driver.connect(uri, autocommit=autocommit) as connection,
        connection.cursor() as cursor,
    ):
        define(client, query=QUERY.replace("*", "*, nextval('numbers')"))
        with pytest.raises(atoll.Error, match="read-only transaction"):
            client.sync({"warehouse": connection})
        cursor.execute("CREATE TEMPORARY TABLE own AS SELECT * FROM stats")
        define(client, features=[VALUE], query=QUERY.replace("stats", "own"))
        assert client.sync({"warehouse": connection}).rows == 16
        cursor.execute("SELECT current_setting('TimeZone'), current_setting('transaction_read_only')")
        assert cursor.fetchall() == [("America/New_York", "off")]


@pytest.mark.parametrize("password", ["s3%zzcret", "s3cret"])
def test_failed_connection_does_not_show_the_password(address, uri, password):
    with new_client(address) as client:
        define(client)
        with pytest.raises(atoll.Error, match="cannot open connection warehouse") as raised:
            client.sync({"warehouse": uri.replace("@", f":{password}@") + "_missing"})
        assert "cret" not in str(raised.value)


def test_kills_in_two_regions_and_an_erasure_end_like_a_clean_run(uri, tmp_path):
    days, erased = 60, 7
    with run_regions(tmp_path, stores={"eu": "eu", "us": "us"}) as regions:
        eu, us = regions
        define(eu.client, days=days)

        def count_due(region):
            sources = region.client._run(list_batch_sources(region.client._core, 60)).sources
            return len(sources[0].due) if sources else days

        def start_sync(region):
            wait_for("the definition", lambda: region.client.definitions().content.get("views"))
            command = [sys.executable, "-m", "atoll", "sync", "--connection", f"warehouse={uri}"]
            variables = os.environ | {"ATOLL_GATEWAY": f"127.0.0.1:{region.port}"}
            return subprocess.Popen(command, env=variables)

        def interrupt_sync(region, *, kills_node):
            due = count_due(region)
            with start_sync(region) as sync:
                wait_for("some periods", lambda: count_due(region) <= due - 6, pause_seconds=0.01)
                if kills_node:
                    region.kill()
                sync.kill()
            if kills_node:
                region.start()
                wait_until_ready(region.process, region.port)

        interrupt_sync(eu, kills_node=False)
        interrupt_sync(us, kills_node=True)
        eu.client.erase("customer", {"customer_id": [erased]})
        interrupt_sync(eu, kills_node=True)
        assert count_due(eu) > 0
        with start_sync(eu) as first, start_sync(us) as second:
            assert (first.wait(), second.wait()) == (0, 0)

        examples, expected = join_as_of(uri, days)
        expected = [None if customer == erased else value for (customer, _), value in zip(examples, expected)]
        newest = expected[-len(CUSTOMERS) :]
        for region in regions:
            wait_for("the served rows", lambda client=region.client: look_up(client, CUSTOMERS) == newest)
            present = [(customer, datetime.now(UTC)) for customer in CUSTOMERS]
            assert train(region.client, *examples, *present) == expected + newest
