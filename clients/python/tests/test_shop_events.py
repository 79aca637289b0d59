"""All transaction lines of the sample data go through Kafka into three regions, whose nodes are killed.

Lookups and training sets equal a plain SQL query over the lines.
"""

from __future__ import annotations

import os
import subprocess
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path

import duckdb
import pyarrow as pa
import pytest
from server import find_port, wait_for
from test_regions import STORES, Region, run_regions, succeeds

import atoll

ROOT = Path(__file__).parents[3]
KAFKA = ROOT / "deploy/dev/kafka.sh"
ROUNDS = 3

# For each window: its length and its hop in hours.
WINDOWS = {"24h": (24, 1), "7d": (7 * 24, 6), "30d": (30 * 24, 24), "366d": (366 * 24, 24)}

# For each feature: its definition, and the same in SQL.
FEATURES = {
    "lines": ({"aggregate": "count"}, "count(invoice_time)"),
    "units": ({"aggregate": "sum", "of": "quantity"}, "coalesce(sum(quantity), 0)::BIGINT"),
    "price": ({"aggregate": "avg", "of": "unit_price"}, "avg(unit_price)"),
    "largest": ({"aggregate": "max", "of": "quantity"}, "max(quantity)"),
    "german": (
        {"aggregate": "count", "where": {"country": ["Germany", "Austria"]}},
        "count(*) FILTER (country IN ('Germany', 'Austria'))",
    ),
    "items": (
        {"aggregate": "last_n", "of": "stock_code", "n": 5},
        "coalesce(max_by(stock_code, (invoice_time, stock_code), 5), [])",
    ),
}
FIELDS = {"stock_code": "string", "quantity": "int64", "unit_price": "float64", "country": "string"}
DEFINITIONS = {
    "entities": [{"name": "customer", "keys": [{"name": "customer_id", "type": "int64"}]}],
    "sources": [
        {"name": f"lines_{it}", "topic": f"lines-{it}", "brokers": "lab", "region": it} for it in STORES
    ],
    "views": [
        {
            "name": "buying",
            "entity": "customer",
            "events": {
                "sources": [f"lines_{name}" for name in STORES],
                "event_time": {"field": "invoice_time"},
                "fields": [{"name": name, "type": kind} for name, kind in FIELDS.items()],
            },
            "features": [
                {"name": f"{name}_{window}", "window": window, **definition}
                for window in WINDOWS
                for name, (definition, _) in FEATURES.items()
            ],
        }
    ],
}


class Broker:
    """A broker, and the tools that come with Kafka."""

    def __init__(self, port: int) -> None:
        self.address = f"127.0.0.1:{port}"
        self._jars = subprocess.check_output([KAFKA, "path"], text=True).strip()

    def run(self, tool: str, *arguments: str, lines: str = "") -> None:
        java = ["java", "-cp", f"{self._jars}/*", f"org.apache.kafka.tools.{tool}"]
        command = [*java, "--bootstrap-server", self.address, *arguments]
        subprocess.run(command, input=lines, text=True, check=True, capture_output=True)


@pytest.fixture
def broker(tmp_path: Path) -> Iterator[Broker]:
    variables = os.environ | {"ATOLL_KAFKA_DATA": str(tmp_path), "ATOLL_KAFKA_OWNER": str(os.getpid())}
    port = find_port()
    subprocess.run([KAFKA, "install"], check=True)
    subprocess.run([KAFKA, "start", "shop", str(port)], env=variables, check=True)
    yield Broker(port)
    subprocess.run([KAFKA, "wipe", "shop"], env=variables, check=True)


def read_lines(database: duckdb.DuckDBPyConnection) -> None:
    """Fills the table `lines`. The last of them is an hour old, and invoices are spread over the regions."""
    database.execute(f"""
        SET TimeZone = 'UTC';
        CREATE TABLE lines AS
        SELECT * REPLACE (
            now() - INTERVAL 1 HOUR - (max(invoice_time) OVER () - invoice_time) AS invoice_time),
          hash(invoice_no) % {len(STORES)} AS region, ntile({ROUNDS}) OVER (ORDER BY invoice_time) AS round
        FROM '{ROOT / "examples/data/online_retail.parquet"}'""")
    assert database.sql("SELECT count(*) FROM lines").fetchall() == [(541_909,)]


def check(
    database: duckdb.DuckDBPyConnection, examples: pa.Table, found: pa.Table, windows: list[str]
) -> None:
    database.register("examples", examples.append_column("number", pa.array(range(len(examples)))))
    for window in windows:
        hours, hop = WINDOWS[window]
        expected = database.sql(f"""
            SELECT {", ".join(f"{sql} AS {name}" for name, (_, sql) in FEATURES.items())}
            FROM examples AS e LEFT JOIN lines AS l
              ON l.customer_id = e.customer_id AND invoice_time < e."at"
              AND invoice_time >= time_bucket(INTERVAL {hop} HOUR, e."at" - INTERVAL {hours} HOUR)
            GROUP BY number ORDER BY number""").to_arrow_table()
        assert any(expected["lines"].to_pylist())
        for name in FEATURES:
            values = expected[name].to_pylist()
            actual = found[f"buying:{name}_{window}"].to_pylist()
            assert actual == (pytest.approx(values) if name == "price" else values), (name, window)


def check_lookup(database: duckdb.DuckDBPyConnection, region: Region, sent_at: datetime) -> None:
    customers = database.sql(
        "SELECT DISTINCT customer_id FROM lines WHERE customer_id NOT NULL"
    ).to_arrow_table()

    def look_up() -> None:
        before = datetime.now(UTC)
        found = region.client.lookup(
            features=["buying:*"], rows=customers, max_staleness=before - sent_at, on_stale="fail", timeout=30
        )
        if datetime.now(UTC).hour != before.hour:
            return look_up()
        check(
            database,
            customers.append_column("at", pa.repeat(before, len(customers))),
            found.to_arrow(),
            [*WINDOWS],
        )

    wait_for(f"region {region.name} to have all lines", lambda: succeeds(look_up))


@pytest.mark.long
def test_lookups_and_training_sets_equal_a_query_of_the_lines(broker: Broker, tmp_path: Path) -> None:
    settings = f'[kafka.lab]\nbrokers = ["{broker.address}"]\n'
    with duckdb.connect() as database, run_regions(tmp_path, settings) as regions:
        read_lines(database)
        for name in STORES:
            broker.run("TopicCommand", "--create", "--topic", f"lines-{name}", "--partitions", "4")
        wait_for("the definitions", lambda: succeeds(lambda: regions[0].client.apply(DEFINITIONS)))
        for step in range(1, ROUNDS + 1):
            for number, region in enumerate(regions):
                query = f"SELECT to_json(lines) FROM lines WHERE region = {number} AND round = {step}"
                lines = "".join(f"{line}\n" for (line,) in database.sql(query).fetchall())
                broker.run("ConsoleProducer", "--topic", f"lines-{region.name}", lines=lines)
                if number == step - 1:
                    region.kill()
                    region.start()
        sent_at = datetime.now(UTC)
        for region in regions:
            check_lookup(database, region, sent_at)

        client, now = regions[1].client, datetime.now(UTC)
        wait_for("the arrivals to be past", lambda: datetime.now(UTC) > now + timedelta(seconds=1))
        examples = database.sql("""
            SELECT customer_id, invoice_time AS "at" FROM lines
            WHERE customer_id NOT NULL AND invoice_time > now() - INTERVAL 300 DAY
            ORDER BY hash(invoice_no, stock_code) LIMIT 5000""").to_arrow_table()
        # The longest window of most examples begins before the first line.
        with pytest.warns(atoll.HistoryWarning, match="lines_366d.* neither a load nor live events"):
            past = client.training_set(examples, features=["buying:*"], time="at", known="event")
        check(database, examples, past.to_arrow(), ["24h", "7d", "30d"])
        examples = examples.set_column(1, "at", pa.repeat(datetime.now(UTC), len(examples)))
        check(
            database,
            examples,
            client.training_set(examples, features=["buying:*"], time="at").to_arrow(),
            [*WINDOWS],
        )
