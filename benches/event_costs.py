"""Measures the CPU time and the memory that the server needs for events from the write API.

    pip install "./clients/python[history]"
    python benches/event_costs.py single target/release/atoll
    python benches/event_costs.py ids target/release/atoll
    python benches/event_costs.py memory target/release/atoll

single  compares the CPU time of a single event for four views with that of a single stored row.
ids     compares the CPU time of events in batches of 1,000, with and without an `event_id`.
memory  compares the anonymous memory during a million single events with `node.memory`.

The compared writes take turns on one server, so that they share the machine's noise. The totals are
checked, but no timing is asserted. It runs on Linux.
"""

import argparse
import random
import statistics
import tempfile
import time
import uuid
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from datetime import UTC, datetime
from pathlib import Path

import events
import payments
import pyarrow as pa
from events import Server, Way, run_server
from http_writers import write_singly
from local_servers import exit_on_sigterm

DEFAULT_EVENTS = {"single": 100_000, "ids": 300_000, "memory": 1_000_000}
ROUNDS = 5
WRITERS = 32
BATCH_SIZE = 1_000
BATCH_USERS = 20_000
CHECKED_KEYS = 1_000
SMALL_NODE_MIB = 512
EVENTS_PER_MEMORY_SAMPLE = 5_000

type Row = Mapping[str, object]


class PaymentLedger:
    """Draws payments of 1, and remembers the total that each key must have."""

    def __init__(self, key_count: int) -> None:
        self.key_count = key_count
        self.totals = {entity: Counter[int]() for entity in payments.ENTITIES}
        self.random = random.Random(1)

    def draw(self, count: int) -> Iterator[Row]:
        for _ in range(count):
            row: dict[str, object] = {"amount": 1, "event_time": datetime.now(UTC).isoformat()}
            for entity, totals in self.totals.items():
                key = self.random.randrange(self.key_count)
                row[f"{entity}_id"] = key
                totals[key] += 1
            yield row

    def check(self, server: Server) -> None:
        for entity, totals in self.totals.items():
            payments.check_values(server.client, payments.name_total(entity), entity, totals)


def write_rows(server: Server, target: str, rows: Iterable[Row]) -> float:
    """Returns the server's CPU seconds."""
    before = server.read_cpu_seconds()
    write_singly(server.http_address, payments.PROJECT, target, rows, WRITERS)
    return server.read_cpu_seconds() - before


def print_costs(label: str, costs: list[float], references: list[float]) -> None:
    """Prints the medians of all rounds but the first, which fills the caches, and the range of the ratios."""
    costs, references = costs[1:], references[1:]
    ratios = [cost / reference if reference else float("nan") for cost, reference in zip(costs, references)]
    print(
        f"| {label} | {statistics.median(costs):.1f} | {statistics.median(references):.1f} "
        f"| {statistics.median(ratios):.2f} | {min(ratios):.2f} to {max(ratios):.2f} |",
        flush=True,
    )


def measure_single_events(server: Server, event_count: int) -> None:
    definitions = payments.define_payments(payments.ENTITIES)
    definitions["views"].append(payments.define_stored_view())
    server.client.apply(definitions)
    server.client.wait_for_builds(progress=False)
    ledger = PaymentLedger(5_000)
    count = event_count // ROUNDS
    stored_keys = range((ROUNDS + 1) * count)
    event_micros: list[float] = []
    row_micros: list[float] = []
    for first in stored_keys[::count]:
        rows = ({"user_id": key, "amount": 1} for key in range(first, first + count))
        row_micros.append(1e6 * write_rows(server, "stored", rows) / count)
        event_micros.append(1e6 * write_rows(server, "payments", ledger.draw(count)) / count)
    ledger.check(server)
    payments.check_values(server.client, "stored:amount", "user", dict.fromkeys(stored_keys, 1))

    print("| Single writes | CPU µs per event | CPU µs per stored row | Ratio | Ratios of the rounds |")
    print("|---|--:|--:|--:|--:|")
    print_costs(f"{WRITERS} writers, four views", event_micros, row_micros)


def define_impressions(server: Server, name: str, entities: list[str], **settings: str) -> Way:
    """Every such stream has the field `id`, so that only the search for duplicates differs."""
    keys = [key for key in events.KEYS if any(key in events.ENTITIES[entity] for entity in entities)]
    fields = [*map(payments.define_integer, keys), {"name": "id", "type": "string"}, *events.FIELDS]
    views = [events.define_view(f"{name}_{entity}", entity, stream=name) for entity in entities]
    server.client.apply({"streams": [{"name": name, "fields": fields} | settings], "views": views})
    server.client.wait_for_builds(name, progress=False)
    return Way(server, {name: [*keys, "id"]})


def draw_batch() -> pa.Table:
    now = events.now_micros()
    batch = events.draw_events(BATCH_SIZE, BATCH_USERS, now - 10**6, now)
    return batch.append_column("id", pa.array([str(uuid.uuid4()) for _ in range(BATCH_SIZE)]))


def write_batches(way: Way, batches: list[pa.Table]) -> float:
    """Returns the server's CPU microseconds for each event, including those for archiving it."""
    before = way.server.read_cpu_seconds()
    for batch in batches:
        way.write(batch)
    way.server.run("history", "flush")
    return 1e6 * (way.server.read_cpu_seconds() - before) / (len(batches) * BATCH_SIZE)


def check_impressions(server: Server, stream: str, entities: list[str], written: pa.Table) -> None:
    """Checks the keys of the last events in each view."""
    for entity in entities:
        keys = events.ENTITIES[entity]
        counts = written.group_by(keys).aggregate([([], "count_all")])
        expected = written.select(keys).slice(len(written) - CHECKED_KEYS).join(counts, keys).to_pydict()
        feature = f"{stream}_{entity}:views_24h"
        found = payments.read_values(server.client, feature, {key: expected[key] for key in keys})
        assert found == expected["count_all"], f"{feature} has wrong counts"


def measure_ids(server: Server, event_count: int) -> None:
    print("| Batches of 1,000 | CPU µs per event with ids | Without ids | Ratio | Ratios of the rounds |")
    print("|---|--:|--:|--:|--:|")
    batch_count = max(1, event_count // (ROUNDS * BATCH_SIZE))
    for label, entities in ("one view", ["article"]), ("four views", list(events.ENTITIES)):
        plain_name = label.replace(" ", "_")
        unique_name = f"{plain_name}_with_ids"
        plain = define_impressions(server, plain_name, entities)
        unique = define_impressions(server, unique_name, entities, event_id="id", max_late="24h")
        written: list[pa.Table] = []
        plain_micros: list[float] = []
        unique_micros: list[float] = []
        turns = [(plain, plain_micros), (unique, unique_micros)]
        for _ in range(ROUNDS + 1):
            batches = [draw_batch() for _ in range(batch_count)]
            for way, micros in turns:
                micros.append(write_batches(way, batches))
            turns.reverse()
            written += batches

        repeated = written[-1].select([*unique.targets[unique_name], "clicked", "dwell", "event_time"])
        duplicates = server.client.write(unique_name, repeated, timeout=60).duplicates
        assert duplicates == BATCH_SIZE, f"only {duplicates} events of a repeated batch were duplicates"
        for stream in plain_name, unique_name:
            check_impressions(server, stream, entities, pa.concat_tables(written))
        print_costs(label, unique_micros, plain_micros)


def read_anonymous_mebibytes(server: Server) -> float:
    """Includes memory that is swapped out."""
    status = Path(f"/proc/{server.pid}/status").read_text()
    return sum(int(status.split(name)[1].split()[0]) for name in ("RssAnon:", "VmSwap:")) / 1024


def measure_memory(server: Server, event_count: int) -> None:
    server.client.apply(payments.define_payments(payments.ENTITIES))
    server.client.wait_for_builds(progress=False)
    ledger = PaymentLedger(1_000)
    samples = [read_anonymous_mebibytes(server)]

    def draw_and_sample() -> Iterator[Row]:
        for number, row in enumerate(ledger.draw(event_count)):
            if number % EVENTS_PER_MEMORY_SAMPLE == 0:
                samples.append(read_anonymous_mebibytes(server))
            yield row

    started = time.monotonic()
    write_rows(server, "payments", draw_and_sample())
    seconds = time.monotonic() - started
    samples.append(read_anonymous_mebibytes(server))
    ledger.check(server)

    print(f"| {event_count:,} single events in {seconds:.0f} s | Anonymous MiB | Ratio to node.memory |")
    print("|---|--:|--:|")
    for label, mebibytes in ("before", samples[0]), ("after", samples[-1]), ("highest", max(samples)):
        print(f"| {label} | {mebibytes:.0f} | {mebibytes / SMALL_NODE_MIB:.2f} |")


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("benchmark", choices=DEFAULT_EVENTS)
    parser.add_argument("program")
    defaults = ", ".join(f"{count:,} for {name}" for name, count in DEFAULT_EVENTS.items())
    parser.add_argument("--events", type=int, help=f"measured events for each stream; default: {defaults}")
    options = parser.parse_args()
    if options.events is not None and options.events < ROUNDS:
        parser.error(f"--events must be at least {ROUNDS}, which is the number of rounds")
    exit_on_sigterm()
    measure, memory = {
        "single": (measure_single_events, "4GiB"),
        "ids": (measure_ids, "4GiB"),
        "memory": (measure_memory, f"{SMALL_NODE_MIB}MiB"),
    }[options.benchmark]
    with (
        tempfile.TemporaryDirectory() as folder,
        run_server(options.program, Path(folder) / "data", memory) as server,
    ):
        measure(server, options.events or DEFAULT_EVENTS[options.benchmark])


if __name__ == "__main__":
    main()
