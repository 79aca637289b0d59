"""`Client.sync` and `python -m atoll sync`, with DuckDB and SQLite."""

import sqlite3
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from datetime import UTC, datetime, timedelta
from zoneinfo import ZoneInfo

import duckdb
import pytest
from batch_sources import (
    ENTITIES,
    HOUR,
    QUERY,
    VALUE,
    day,
    define,
    look_up,
    new_batch,
    new_client,
    ready,
    train,
)
from server import find_binary, read_metrics

import atoll
from atoll.__main__ import main
from atoll._batch.query import Query

# Some examples precede the first period on purpose.
pytestmark = pytest.mark.filterwarnings(
    "ignore:(?s).*(precedes the first change|may undercount):atoll.HistoryWarning"
)

MOMENT = timedelta(microseconds=1)


@pytest.fixture
def client(address):
    with new_client(address) as client:
        yield client


@pytest.fixture
def warehouse():
    """Customer 2 has only an old row, and day -2 has no rows."""
    with duckdb.connect() as database:
        database.execute("SET TimeZone = 'America/New_York'")
        database.execute("CREATE TABLE stats (customer_id BIGINT, day DATE, value DECIMAL(9, 2), note TEXT)")
        for customer, number, value in (1, -3, 1.1), (2, -3, 2.2), (1, -1, 3.3), (1, 0, 99):
            database.execute("INSERT INTO stats VALUES (?, ?, ?, '')", [customer, day(number).date(), value])
        yield database


def sync(client, warehouse, **options):
    return client.sync(connections={"warehouse": warehouse}, progress=False, **options)


def test_first_sync_makes_the_past_trainable_and_serves_each_newest_row(client, warehouse, caplog):
    define(client)
    result = sync(client, warehouse)
    assert [(one.period, one.rows) for one in result.periods] == [
        ((day(-3), day(-2)), 2),
        ((day(-2), day(-1)), 0),
        ((day(-1), day(0)), 1),
    ]
    assert "no rows for 1 period" in caplog.text and result.empty == [result.periods[1]]
    assert look_up(client) == [3.3, 2.2]
    times = [ready(-3) - MOMENT, ready(-3) + MOMENT, ready(-1) - MOMENT, ready(-1) + MOMENT]
    assert train(client, *((1, time) for time in times)) == [None, 1.1, 1.1, 3.3]
    assert str(sync(client, warehouse)) == "no period was due"
    assert warehouse.sql("SELECT current_setting('TimeZone')").fetchall() == [("America/New_York",)]


def test_named_period_is_corrected_in_lookups_and_training_sets_until_it_is_undone(client, warehouse):
    define(client)
    sync(client, warehouse)
    client.write("stats", {"customer_id": 4, "value": 4.0})
    warehouse.execute("UPDATE stats SET customer_id = 3 WHERE value = 3.3")
    assert sync(client, warehouse, period=day(-1).date()).rows == 1
    examples = [(customer, ready(-1) + MOMENT) for customer in (1, 2, 3)]
    assert (look_up(client, [1, 2, 3, 4]), train(client, *examples)) == (
        [1.1, 2.2, 3.3, 4.0],
        [1.1, 2.2, 3.3],
    )
    assert train(client, (1, datetime.now(UTC)), (3, datetime.now(UTC))) == [1.1, 3.3]

    client.undo("stats")
    assert (look_up(client, [1, 2, 3, 4]), train(client, *examples)) == (
        [3.3, 2.2, None, 4.0],
        [3.3, 2.2, None],
    )
    assert sync(client, warehouse).rows == 1
    assert look_up(client, [1, 3]) == [1.1, 3.3]


def test_correction_keeps_what_was_written_or_deleted_besides(client, warehouse):
    warehouse.execute("INSERT INTO stats VALUES (3, ?, 3, '')", [day(-3).date()])
    define(client)
    sync(client, warehouse)
    client.write("stats", {"customer_id": 2, "value": 22.0}, event_time=day(-3))
    client.delete("stats", {"customer_id": 3}, event_time=day(-3))
    client.write("stats", {"customer_id": 4, "value": 44.0}, event_time=day(-1) + HOUR)
    warehouse.execute("UPDATE stats SET value = 4.4 WHERE value = 3.3")
    sync(client, warehouse, period=day(-1))
    assert look_up(client, [1, 2, 3, 4]) == [4.4, 22.0, None, 44.0]
    client.undo("stats")
    assert look_up(client, [1, 2, 3, 4]) == [3.3, 22.0, None, 44.0]
    with pytest.raises(atoll.Error, match="they come from the periods of its `batch`"):
        client.replace("stats", {"customer_id": [1, 2, 3], "value": [1.0, 2.0, 3.0]})


def test_period_that_has_become_empty_keeps_its_rows_unless_that_is_allowed(client, warehouse):
    define(client)
    sync(client, warehouse)
    warehouse.execute("DELETE FROM stats")
    assert len(sync(client, warehouse, period=(day(-9), day(9))).empty) == 3
    assert look_up(client) == [3.3, 2.2]
    sync(client, warehouse, period=day(-3), allow_smaller=True)
    assert (look_up(client), train(client, (2, ready(-2)))) == ([3.3, None], [None])
    with pytest.raises(atoll.InvalidArgument, match="no batch source has such a period"):
        sync(client, warehouse, period=day(0))


# Each fault comes after many good rows.
MANY = (
    "SELECT range AS customer_id, $start AS day, 5.0 AS value FROM range(60000) WHERE $start < $end UNION ALL"
)


@pytest.mark.parametrize(
    ("query", "cause"),
    [
        (f"{MANY} SELECT 1, $start, error('the disk is full')", "the query failed: .*the disk is full"),
        (f"{MANY} SELECT 1, $end, 5.0", "row 60000: the row is at .* outside its period"),
        (f"{MANY} SELECT 1, $start, -5.0", "row 60000: .*value.*customer_id=1"),
        (f"{MANY} SELECT 1, 'infinity'::TIMESTAMPTZ, 5.0", "infinite time"),
        (f"{MANY} SELECT NULL, $start, 5.0", "customer_id has no value in row 60000"),
        (QUERY.replace("*", "customer_id, day, NULL AS value"), "value is null in 1 of 1 rows"),
        (QUERY.replace("*", "customer_id, day") + " AND false", "returns no column 'value'"),
    ],
)
def test_failed_period_is_named_and_leaves_the_data_as_it_was(client, warehouse, query, cause):
    features = [VALUE | {"checks": {"min": 0, "max_null_share": 0.5}}]
    define(client, features=features)
    sync(client, warehouse, period=(day(-3), day(-1)))
    define(client, features=features, query=query)
    with pytest.raises(
        atoll.Error, match=f"(?s)the period {day(-1).date()}T00:00:00Z/.* of stats@1: .*{cause}"
    ):
        sync(client, warehouse)
    assert (
        look_up(client, [1, 7])
        == train(client, (1, ready(-1) + MOMENT), (7, ready(-1) + MOMENT))
        == [1.1, None]
    )
    define(client, features=features)
    assert sync(client, warehouse).rows == 1


def test_two_syncs_at_once_finish_each_period_once(client, warehouse):
    define(client, days=10, query="SELECT 1 AS customer_id, $start AS day, epoch($end) AS value")
    with ThreadPoolExecutor() as threads:
        results = list(threads.map(lambda _: sync(client, warehouse.cursor()), range(2)))
    assert sorted(one.period[0] for result in results for one in result.periods) == list(
        map(day, range(-10, 0))
    )
    assert look_up(client, [1]) == [day(0).timestamp()]


def test_whole_table_replaces_the_rows_and_keeps_the_change_in_the_history(client, warehouse):
    batch = {
        "connection": "warehouse",
        "query": "SELECT customer_id, max(value) AS VALUE FROM stats GROUP BY 1",
    }
    view = {"name": "stats", "entity": "customer", "features": [VALUE], "batch": batch}
    client.apply({"entities": ENTITIES, "views": [view]})
    assert str(sync(client, warehouse)) == "stats@1: replaced with 2 rows"
    between = datetime.now(UTC)
    warehouse.execute("UPDATE stats SET customer_id = 3 WHERE customer_id = 2")
    with ThreadPoolExecutor() as threads:
        list(threads.map(lambda _: sync(client, warehouse.cursor()), range(2)))
    assert look_up(client, [1, 2, 3]) == [99, None, 2.2]
    assert train(client, (2, between), (2, datetime.now(UTC))) == [2.2, None]
    warehouse.execute("DELETE FROM stats")
    with pytest.raises(atoll.InvalidArgument, match="cannot sync stats@1"):
        sync(client, warehouse)
    assert look_up(client, [1]) == [99]


def define_orders(client, warehouse):
    warehouse.execute("CREATE TABLE orders (customer_id BIGINT, day TIMESTAMPTZ)")
    warehouse.executemany("INSERT INTO orders VALUES (1, ?)", [[day(-3) + HOUR], [day(-1) + HOUR]])
    batch = new_batch(3, query=QUERY.replace("stats", "orders"))
    stream = {"name": "orders", "fields": [{"name": "customer_id", "type": "int64"}], "batch": batch}
    count = {"name": "count", "aggregate": "count", "window": "30d"}
    view = {"name": "totals", "entity": "customer", "stream": "orders", "features": [count]}
    client.apply({"entities": ENTITIES, "streams": [stream], "views": [view]})


def test_events_without_a_live_source_are_known_when_their_period_is_due(client, warehouse):
    define_orders(client, warehouse)
    assert sync(client, warehouse).rows == 2
    assert look_up(client, [1], "totals:count") == [2]
    times = [ready(-3) - MOMENT, ready(-3) + MOMENT, ready(-1) - MOMENT, ready(-1) + MOMENT]
    assert train(client, *((1, time) for time in times), feature="totals:count") == [0, 1, 1, 2]


def test_events_with_a_live_source_lose_their_duplicates_and_keep_its_delay(client, warehouse):
    define_orders(client, warehouse)
    client.write("orders", {"customer_id": [1, 1, 2]}, event_time=day(-1) + HOUR)
    client.write("orders", {"customer_id": [3] * 20}, event_time=datetime.now(UTC))
    sync(client, warehouse, allow_smaller=True)
    assert look_up(client, [1, 2, 3], "totals:count") == [2, 0, 20]
    assert train(client, (1, day(-1) + HOUR), (1, day(-1) + 2 * HOUR), feature="totals:count") == [1, 2]


def test_local_times_are_compared_and_read_in_the_declared_zone(address, warehouse):
    late = day(-1) + 23 * HOUR
    warehouse.execute(
        "CREATE TABLE local AS SELECT 1 AS customer_id, ? AS day, 1.0 AS value",
        [late.replace(tzinfo=None) + 9 * HOUR],
    )
    with new_client(address, time_zone="Asia/Tokyo") as client:
        define(client, days=1, query=QUERY.replace("stats", "local"))
        assert sync(client, warehouse).rows == 1


@pytest.mark.parametrize(("zone", "hour"), [("Asia/Tokyo", 23), ("America/New_York", 1)])
def test_local_text_times_of_sqlite_belong_to_the_period_of_their_moment(address, tmp_path, zone, hour):
    local = (day(-2) + hour * HOUR).astimezone(ZoneInfo(zone)).replace(tzinfo=None)
    with closing(sqlite3.connect(tmp_path / "shop.db")) as database:
        database.execute(f"CREATE TABLE stats AS SELECT 1 AS customer_id, '{local}' AS day, 1.0 AS value")
    with new_client(address, time_zone=zone) as client:
        define(client)
        assert [one.rows for one in sync(client, f"sqlite:{tmp_path}/shop.db").periods] == [0, 1, 0]


@pytest.mark.parametrize(
    ("stored", "event_time", "comparison"),
    [
        ("unixepoch(?) * 1000", "day:ms", "day {} unixepoch({}) * 1000"),
        ("strftime('%Y-%m-%dT%H:%M:%SZ', ?)", "day", "datetime(day) {} datetime({})"),
        ("datetime(?)", "day", "day {} {}"),
    ],
)
def test_period_is_not_finished_if_sqlite_cannot_compare_its_times(
    address, tmp_path, stored, event_time, comparison
):
    with closing(sqlite3.connect(tmp_path / "shop.db")) as database:
        columns = f"1 AS customer_id, {stored} AS day, 1.0 AS value"
        database.execute(f"CREATE TABLE stats AS SELECT {columns}", [(day(-2) + 7 * HOUR).isoformat()])
    uri = f"sqlite:{tmp_path}/shop.db"
    query = (
        f"SELECT * FROM stats WHERE {comparison.format('>=', '$start')} AND {comparison.format('<', '$end')}"
    )
    with new_client(address, time_zone="UTC") as client:
        if query != QUERY:
            define(client, days=2, every="6h", event_time=event_time)
            with pytest.raises(atoll.InvalidArgument, match=r"T06:00:00Z/.* misses the rows of this period"):
                sync(client, uri)
        define(client, days=2, every="6h", event_time=event_time, query=query)
        assert sync(client, uri).rows == 1
        assert look_up(client, [1]) == [1.0]


@pytest.mark.parametrize("separator", ["T", " "])
def test_period_across_midnight_gets_all_of_its_rows_from_sqlite(address, tmp_path, separator):
    """In Tokyo, a day of UTC begins at 09:00."""
    times = [(day(-2).replace(tzinfo=None) + hours * HOUR).isoformat(separator) for hours in (12, 26)]
    with closing(sqlite3.connect(tmp_path / "shop.db")) as database, database:
        database.execute("CREATE TABLE stats (customer_id, day, value)")
        database.executemany("INSERT INTO stats VALUES (?, ?, 1.0)", enumerate(times))
    uri = f"sqlite:{tmp_path}/shop.db"
    with new_client(address, time_zone="Asia/Tokyo") as client:
        define(client, days=2)
        if separator == "T":
            with pytest.raises(atoll.InvalidArgument, match="misses the rows of this period"):
                sync(client, uri, period=day(-2))
            assert look_up(client, [0, 1]) == [None, None]
            within = "datetime(day) >= datetime($start) AND datetime(day) < datetime($end)"
            define(client, days=2, query=f"SELECT * FROM stats WHERE {within}")
        assert sync(client, uri).rows == 2
        assert look_up(client, [0, 1]) == [1.0, 1.0]


def test_unsigned_integer_of_duckdb_never_becomes_negative(address):
    query = "SELECT 1 AS customer_id, $start AS day, $end AS other, '{}'::UHUGEINT AS value"
    with new_client(address) as client, duckdb.connect() as connection:
        define(client, days=1, query=query.format(2**128 - 1))
        with pytest.raises(atoll.Error, match="out of range"):
            sync(client, connection)
        define(client, days=1, query=query.format(7))
        sync(client, connection)
        assert look_up(client, [1]) == [7.0]


@pytest.mark.parametrize(
    "arguments",
    [
        ["--connection", "warehouse=duckdb:", "other=postgresql://bob:s3cret@db"],
        ["stats", "--connection", "warehouse=duckdb:", "other=postgresql://bob:s3cret@db"],
        ["--connection", "warehouse=duckdb:missing?token=s3cret"],
        ["--connection", "warehouse=sqlite://bob:s3cret@db"],
    ],
)
def test_command_shows_no_password(address, client, capsys, arguments):
    define(client)
    with suppress(SystemExit):
        main(["sync", "--gateway", address, "--project", client._core.project, *arguments])
    errors = capsys.readouterr().err
    assert "error: " in errors and "s3cret" not in errors


def test_overdue_period_shows_in_the_status_and_the_metrics(address, client, warehouse):
    def read_overdue():
        status = subprocess.check_output([find_binary(), "--gateway", address, "status"], text=True)
        name = f'atoll_batch_overdue_seconds{{project="{client._core.project}",view="stats@1"}}'
        return f"{client._core.project}/stats@1 has been overdue" in status, read_metrics(address)[name] > 0

    define(client)
    assert read_overdue() == (True, True)
    sync(client, warehouse)
    assert read_overdue() == (False, False)


@pytest.mark.parametrize("spelling", ["%Y-%m-%d", "%Y-%m-%d %H:%M:%S", "%Y-%m-%dT%H:%M:%SZ"])
def test_command_reads_a_query_file_and_the_text_times_of_sqlite(address, client, tmp_path, capsys, spelling):
    with closing(sqlite3.connect(tmp_path / "shop 1.db")) as database, database:
        database.execute("CREATE TABLE stats (customer_id, day, value)")
        rows = [(1, day(number).strftime(spelling), number) for number in (-2, -1, 0)]
        database.executemany("INSERT INTO stats VALUES (?, ?, ?)", rows)
    query = tmp_path / "daily stats.sql"
    query.write_bytes(f"\ufeff-- Not before $start's day\r\n{QUERY}; -- done".encode())
    define(client, days=2, query=str(query))
    command = [
        "sync",
        "--gateway",
        address,
        "--project",
        client._core.project,
        "--time-zone",
        "UTC",
        "--connection",
    ]
    assert main([*command, f"other=sqlite:{tmp_path}/shop 1.db"]) == 1
    assert "it needs the connection warehouse" in capsys.readouterr().err
    assert main([*command, f"warehouse=sqlite:///{tmp_path}/shop 1.db"]) == 0
    assert capsys.readouterr().out.startswith("stats@1: 2 rows in 2 periods")
    assert look_up(client, [1]) == [-1]


def test_only_parameters_outside_of_strings_and_comments_are_bound():
    text = (
        """SELECT '$start''s', "$end", $x$ $end; $x$, $started /* $end */ FROM t WHERE a>=$start AND a<$end"""
    )
    query = Query.parse(f"{text}; -- $end", has_periods=True)
    assert query.format(lambda name: "?") == text.replace("=$start", "=?").replace("<$end", "<?") + "\n"
    with pytest.raises(atoll.InvalidArgument, match="write it without quotes"):
        Query.parse("SELECT * FROM t WHERE a >= '$start' AND a < $end", has_periods=True)
    with pytest.raises(atoll.InvalidArgument, match="several statements"):
        Query.parse("SELECT 1; DROP TABLE t", has_periods=False)
