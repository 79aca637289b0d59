"""Measures the CPU time that lookup fields, expression fields and computed features add.

    pip install "./clients/python[history]"
    python benches/derived_fields.py target/release/atoll

writes   compares batches of 1,000 events that get one lookup field and two expression fields with batches
         that bring those three fields ready-made. It counts the server.
loads    compares a load that gets one lookup field with a load that brings the field ready-made. It counts
         the client and the server, once until the load returns and once until the view is built.
lookups  compares a ranker's lookup of 500 candidates with and without 20 expressions. It counts the client
         and the server.

The compared ways take turns on one server, so that they share the machine's noise. The values are
checked, but no timing is asserted. It runs on Linux.
"""

import argparse
import tempfile
import time
from collections.abc import Iterator, Sequence
from datetime import UTC, datetime, timedelta
from pathlib import Path

import computed
import events
import numpy as np
import payments
import pyarrow as pa
from event_costs import BATCH_SIZE, BATCH_USERS, CHECKED_KEYS, ROUNDS, print_costs
from events import Server, run_server
from local_servers import exit_on_sigterm
from payments import Definition, define_integer

CATEGORIES = 20
LOADED_DAYS = 28
EXPRESSIONS = 20
KEYS = ["user_id", "category"]
ENTITY = {"name": "interest", "keys": [define_integer(key) for key in KEYS], "part_of": "user"}
SENT = ["user_id", "article_id", "quantity", "price"]
LOOKUP_FIELD = {"name": "category", "lookup": "catalog:category"}
EXPRESSION_FIELDS = [
    {"name": "value", "expression": "quantity * price"},
    {"name": "is_bulk", "expression": "quantity >= 5"},
]
TYPES = dict.fromkeys([*SENT, "category"], "int64") | {
    "price": "float64",
    "value": "float64",
    "is_bulk": "bool",
}


def publish_catalog(server: Server) -> None:
    """Stores each article's category for live events, and in the history for loads."""
    view = {"name": "catalog", "entity": "article", "features": [define_integer("category")]}
    server.client.apply({"views": [view]})
    articles = np.arange(events.ARTICLES)
    rows = {"article_id": articles, "category": articles % CATEGORIES}
    published_at = datetime.now(UTC) - timedelta(days=LOADED_DAYS + 1)
    server.client.backfill("catalog", rows, event_time=published_at, known_after="0s", timeout=600)
    server.client.write("catalog", rows, event_time=published_at, timeout=600)


def define_purchases(server: Server, name: str, sent: Sequence[str], derived: Sequence[Definition]) -> None:
    """Defines a stream with one view, whose key is the user and the category."""
    fields = [{"name": field, "type": TYPES[field]} for field in sent] + list(derived)
    totals: dict[str, Definition] = {"count": {"aggregate": "count"}}
    if any(field["name"] == "value" for field in fields):
        totals["value"] = {"aggregate": "sum", "of": "value"}
        totals["bulk_value"] = {"aggregate": "sum", "of": "value", "where": {"is_bulk": True}}
    features = [
        {"name": f"{total}_{window}", "window": window} | settings
        for total, settings in totals.items()
        for window in ("1h", "24h", "30d")
    ]
    view = {"name": f"{name}_totals", "entity": "interest", "stream": name, "features": features}
    server.client.apply(
        {"entities": [ENTITY], "streams": [{"name": name, "fields": fields}], "views": [view]}
    )
    server.client.wait_for_builds(name, progress=False)


def draw_purchases(count: int, start: int, end: int) -> pa.Table:
    """Returns all fields ready-made. The prices are quarters, so their sums are exact."""
    drawn = events.draw_events(count, BATCH_USERS, start, end)
    quantity = events.random.integers(1, 10, count)
    price = events.random.integers(1, 400, count) / 4
    return pa.table(
        {name: drawn[name] for name in ("user_id", "article_id", "event_time")}
        | {"quantity": quantity, "price": price, "value": quantity * price, "is_bulk": quantity >= 5}
        | {"category": drawn["article_id"].to_numpy() % CATEGORIES}
    )


def check_totals(server: Server, stream: str, total: str, purchases: pa.Table, addends: np.ndarray) -> None:
    """Checks the sum of `addends` for the keys of the last purchases."""
    sums = purchases.append_column("addend", pa.array(addends)).group_by(KEYS).aggregate([("addend", "sum")])
    expected = (
        purchases.select(KEYS).slice(max(0, len(purchases) - CHECKED_KEYS)).join(sums, KEYS).to_pydict()
    )
    feature = f"{stream}_totals:{total}_30d"
    found = payments.read_values(server.client, feature, {key: expected[key] for key in KEYS})
    assert found == expected["addend_sum"], f"{feature} has wrong values"


def take_turns(names: Sequence[str]) -> Iterator[list[str]]:
    """Yields the order of each round. `print_costs` leaves out the first round."""
    for number in range(ROUNDS + 1):
        yield list(reversed(names) if number % 2 else names)


def read_total_cpu_seconds(server: Server) -> float:
    return time.process_time() + computed.read_precise_cpu_seconds(server)


def measure_writes(server: Server, event_count: int) -> None:
    publish_catalog(server)
    sent_by_stream = {"written_derived": SENT, "written_ready": list(TYPES)}
    define_purchases(server, "written_derived", SENT, [LOOKUP_FIELD, *EXPRESSION_FIELDS])
    define_purchases(server, "written_ready", list(TYPES), [])
    server.run("history", "flush")
    batch_count = max(1, event_count // (ROUNDS * BATCH_SIZE))
    micros: dict[str, list[float]] = {stream: [] for stream in sent_by_stream}
    written: list[pa.Table] = []
    for streams in take_turns(list(sent_by_stream)):
        now = events.now_micros()
        batches = [draw_purchases(BATCH_SIZE, now - 10**6, now) for _ in range(batch_count)]
        for stream in streams:
            before = computed.read_precise_cpu_seconds(server)
            for batch in batches:
                server.client.write(
                    stream, batch.select([*sent_by_stream[stream], "event_time"]), timeout=600
                )
            server.run("history", "flush")
            seconds = computed.read_precise_cpu_seconds(server) - before
            micros[stream].append(1e6 * seconds / (batch_count * BATCH_SIZE))
        written += batches

    purchases = pa.concat_tables(written)
    bulk_values = purchases["value"].to_numpy() * purchases["is_bulk"].to_numpy()
    for stream in sent_by_stream:
        check_totals(server, stream, "bulk_value", purchases, bulk_values)
    print_costs("A written event with one lookup field and two expressions", *micros.values())


def measure_loads(server: Server, event_count: int) -> None:
    """Each round loads new streams, because replacing an earlier load would add to the cost."""
    publish_catalog(server)
    server.run("history", "flush")
    end = events.now_micros()
    purchases = draw_purchases(event_count, end - LOADED_DAYS * events.DAY, end)
    fields_by_way = {"derived": (SENT, [LOOKUP_FIELD]), "ready": ([*SENT, "category"], [])}
    load_micros: dict[str, list[float]] = {way: [] for way in fields_by_way}
    built_micros: dict[str, list[float]] = {way: [] for way in fields_by_way}
    for number, ways in enumerate(take_turns(list(fields_by_way))):
        for way in ways:
            stream = f"loaded_{way}_{number}"
            sent, derived = fields_by_way[way]
            define_purchases(server, stream, sent, derived)
            rows = purchases.select([*sent, "event_time"])
            before = read_total_cpu_seconds(server)
            server.client.load(stream, rows, event_time="event_time", timeout=600)
            load_micros[way].append(1e6 * (read_total_cpu_seconds(server) - before) / event_count)
            server.client.wait_for_builds(stream, progress=False)
            built_micros[way].append(1e6 * (read_total_cpu_seconds(server) - before) / event_count)
            check_totals(server, stream, "count", purchases, np.ones(event_count, np.int64))
    print_costs("A loaded event with one lookup field", *load_micros.values())
    print_costs("The same, including the build of its view", *built_micros.values())


def measure_lookups(server: Server, lookup_count: int) -> None:
    computed.store_features(server.client)
    expressions = computed.define_expressions(EXPRESSIONS)
    server.client.apply(
        {"services": [{"name": "twenty", "features": computed.PLAIN, "computed": expressions}]}
    )
    server.run("history", "flush")
    ways = {name: computed.Way(name, server, computed.look_up(name)) for name in ("twenty", "plain")}
    for names in take_turns(list(ways)):
        for name in names:
            ways[name].measure(max(1, lookup_count // ROUNDS))

    # The matrix begins with 10 features of the user and 20 of the article, and ends with the expressions.
    matrix = ways["twenty"].request(server.client, *computed.draw_request())
    for number, values in enumerate(matrix[:, -EXPRESSIONS:].T):
        _, formula = computed.FORMULAS[number % len(computed.FORMULAS)]
        expected = formula(matrix[:, 10 + number], matrix[:, number % 10])
        np.testing.assert_allclose(values, expected, rtol=1e-5, atol=1e-6)
    micros = [way.total_micros().tolist() for way in ways.values()]
    print_costs(f"A ranker's lookup with {EXPRESSIONS} expressions", *micros)


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("program")
    parser.add_argument("--only", choices=["writes", "loads", "lookups"], help="default: all three")
    parser.add_argument("--events", type=int, default=300_000, help="measured events for each stream")
    parser.add_argument("--loaded", type=int, default=500_000, help="events in each load")
    parser.add_argument("--lookups", type=int, default=5_000, help="measured lookups for each service")
    options = parser.parse_args()
    if min(options.events, options.loaded, options.lookups) < 1:
        parser.error("--events, --loaded and --lookups must be at least 1")
    exit_on_sigterm()
    print("| Work | CPU µs | Ready-made, or without expressions | Ratio | Ratios of the rounds |")
    print("|---|--:|--:|--:|--:|")
    for name, measure, count in [
        ("writes", measure_writes, options.events),
        ("loads", measure_loads, options.loaded),
        ("lookups", measure_lookups, options.lookups),
    ]:
        if options.only not in (None, name):
            continue
        # Each comparison has its own server, so that it does not pay for the maintenance of earlier data.
        with (
            tempfile.TemporaryDirectory() as folder,
            run_server(options.program, Path(folder) / "data", "4GiB") as server,
        ):
            measure(server, count)


if __name__ == "__main__":
    main()
