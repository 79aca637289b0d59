"""Measures the time from Kafka's acknowledgement of an event until a lookup counts it.

    pip install "./clients/python[history]" confluent-kafka
    deploy/dev/kafka.sh install
    python benches/event_delays.py local target/release/atoll
    python benches/event_delays.py regions target/release/atoll [--transport direct]

local    sends one record at a time, and compares an aggregate view with a stored view of the same topic.
regions  sends 500 events a second to one of two regions, and compares the other region with that one.

Every event has a new key, which is looked up until the event counts. A delay therefore includes a lookup,
and part of the pause between lookups. All processes run on this machine, so the network adds no delay.
Every event must count exactly once, but no timing is asserted.
"""

import argparse
import json
import random
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass, field
from functools import partial
from itertools import islice
from pathlib import Path
from queue import SimpleQueue
from threading import Event

import numpy as np
import payments
from confluent_kafka import KafkaError, KafkaException, Message, Producer
from confluent_kafka.admin import AdminClient
from confluent_kafka.cimpl import NewTopic
from events import run_server
from local_servers import TIMEOUT_SECONDS, exit_on_sigterm, run_broker, run_regions, wait_for

import atoll

DEFAULT_SECONDS = {"local": 40, "regions": 20}
TRANSPORTS = ["direct", "kafka"]
EVENTS_PER_SECOND = 500
PARTITIONS = 4
# Java compiles the broker's code for this long, which takes much of the CPU.
MAX_WARM_UP_SECONDS = 60
# Random pauses keep the records from arriving in step with a timer of the server.
MAX_RECORD_PAUSE_SECONDS = 0.1
LOCAL_POLL_SECONDS = 0.001
# Two nodes and the broker need the CPU too.
REGIONS_POLL_SECONDS = 0.003
TOTAL = payments.name_total("user")


class PaymentTopic:
    """A topic in which each record is the only payment of a new user."""

    def __init__(self, broker: str, name: str) -> None:
        admin = AdminClient({"bootstrap.servers": broker})
        admin.create_topics([NewTopic(name, PARTITIONS)])[name].result(TIMEOUT_SECONDS)
        self.name = name
        self.producer = Producer({"bootstrap.servers": broker, "linger.ms": 0})
        self.sent = 0
        # The key of each record, and when the broker acknowledged it.
        self.acknowledgements = SimpleQueue[tuple[int, float]]()

    def define_source(self, name: str, **settings: str) -> payments.Definition:
        return {"name": name, "topic": self.name, "brokers": "local"} | settings

    def send(self) -> None:
        key = self.sent
        self.sent += 1

        def acknowledge(error: KafkaError | None, _: Message) -> None:
            if error is not None:
                raise KafkaException(error)
            self.acknowledgements.put((key, time.monotonic()))

        record = json.dumps({"user_id": key, "amount": 1})
        self.producer.produce(
            self.name, record, str(key), partition=key % PARTITIONS, on_delivery=acknowledge
        )

    def flush(self) -> None:
        if self.producer.flush(TIMEOUT_SECONDS):
            raise TimeoutError(f"the broker did not acknowledge all records of {self.name}")

    def send_steadily(self, seconds: float, stop: Event) -> None:
        started = time.monotonic()
        for number in range(int(seconds * EVENTS_PER_SECOND)):
            # `poll` notes acknowledgements as they arrive. It waits for whole milliseconds.
            while (pause := started + number / EVENTS_PER_SECOND - time.monotonic()) > 0:
                self.producer.poll(max(pause, 0.001))
            if stop.is_set():
                break
            self.send()
        self.flush()

    def take_acknowledgements(self) -> dict[int, float]:
        return dict(self.acknowledgements.get() for _ in range(self.acknowledgements.qsize()))


@dataclass
class Observer:
    """Looks up one feature until the events have arrived, and records their delays."""

    label: str
    client: atoll.Client
    feature: str
    # When the broker acknowledged each key that has not arrived, with the oldest first.
    pending: dict[int, float] = field(default_factory=dict)
    millis: list[float] = field(default_factory=list)

    def poll(self) -> None:
        keys = list(islice(self.pending, payments.KEYS_PER_LOOKUP))
        if not keys:
            return
        values = payments.read_values(self.client, self.feature, {"user_id": keys})
        now = time.monotonic()
        for key, value in zip(keys, values):
            if value:
                self.millis.append(1e3 * (now - self.pending.pop(key)))
            elif now > self.pending[key] + TIMEOUT_SECONDS:
                raise TimeoutError(f"{self.label}: the event of user {key} never arrived")

    def has_all(self, topic: PaymentTopic) -> bool:
        """Checks the last record of each partition."""
        keys = list(range(topic.sent))[-PARTITIONS:]
        return all(payments.read_values(self.client, self.feature, {"user_id": keys}))

    def catch_up(self, topic: PaymentTopic) -> None:
        wait_for(f"the last events ({self.label})", partial(self.has_all, topic))

    def check(self, topic: PaymentTopic) -> None:
        self.catch_up(topic)
        payments.check_values(self.client, self.feature, "user", dict.fromkeys(range(topic.sent), 1))


def observe_one_at_a_time(topic: PaymentTopic, observers: list[Observer], seconds: float) -> None:
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        for observer in observers:
            time.sleep(random.uniform(0, MAX_RECORD_PAUSE_SECONDS))
            topic.send()
            topic.flush()
            observer.pending |= topic.take_acknowledgements()
            observer.poll()
            while observer.pending:
                time.sleep(LOCAL_POLL_SECONDS)
                observer.poll()


def observe_steady_rate(topic: PaymentTopic, observers: list[Observer], seconds: float) -> None:
    """The producer does not wait for the lookups, so a stall delays many events, as in production."""
    stop = Event()
    with ThreadPoolExecutor(1) as threads, ExitStack() as stack:
        stack.callback(stop.set)
        sending = threads.submit(topic.send_steadily, seconds, stop)
        while True:
            is_sent = sending.done()
            acknowledgements = topic.take_acknowledgements()
            # An observer that always went second would seem slower.
            for observer in random.sample(observers, len(observers)):
                observer.pending |= acknowledgements
                observer.poll()
            if is_sent and not any(observer.pending for observer in observers):
                return sending.result()
            time.sleep(REGIONS_POLL_SECONDS)


def measure_delays(
    topic: PaymentTopic,
    observers: list[Observer],
    observe: Callable[[PaymentTopic, list[Observer], float], None],
    seconds: float,
) -> None:
    """Waits until every partition is being read, warms up, measures, and checks the totals."""
    for _ in range(PARTITIONS):
        topic.send()
    topic.flush()
    topic.take_acknowledgements()
    for observer in observers:
        observer.catch_up(topic)
    observe(topic, observers, min(3 * seconds, MAX_WARM_UP_SECONDS))
    for observer in observers:
        observer.millis.clear()
    observe(topic, observers, seconds)
    for observer in observers:
        observer.check(topic)


def print_header(percentile: int) -> None:
    print(f"| From Kafka to a lookup | Events | p50 ms | p95 ms | p99 ms | Max ms | Ratio at p{percentile} |")
    print("|---|--:|--:|--:|--:|--:|--:|")


def print_delays(observers: list[Observer], percentile: int) -> None:
    """The ratios refer to the first observer."""
    reference = np.percentile(observers[0].millis, percentile)
    for observer in observers:
        cells = " | ".join(f"{millis:.1f}" for millis in np.percentile(observer.millis, [50, 95, 99, 100]))
        ratio = np.percentile(observer.millis, percentile) / reference
        print(f"| {observer.label} | {len(observer.millis):,} | {cells} | {ratio:.2f} |", flush=True)


def measure_local(program: str, folder: Path, broker: str, seconds: float) -> None:
    topic = PaymentTopic(broker, "payments")
    definitions = payments.define_payments(["user"], sources=["for_events"])
    definitions["sources"] = [topic.define_source("for_events"), topic.define_source("for_rows")]
    definitions["views"].append(payments.define_stored_view() | {"from": {"source": "for_rows"}})
    with run_server(program, folder, "2GiB", ATOLL_KAFKA__LOCAL__BROKERS=json.dumps([broker])) as server:
        server.client.apply(definitions)
        server.client.wait_for_builds(timeout=TIMEOUT_SECONDS, progress=False)
        observers = [
            Observer("stored view", server.client, "stored:amount"),
            Observer("aggregate view", server.client, TOTAL),
        ]
        measure_delays(topic, observers, observe_one_at_a_time, seconds)
    print_delays(observers, 95)


def measure_regions(program: str, folder: Path, broker: str, seconds: float, transport: str) -> None:
    topic = PaymentTopic(broker, f"payments-{transport}")
    definitions = payments.define_payments(["user"], sources=["in_eu"])
    definitions["sources"] = [topic.define_source("in_eu", region="eu")]
    with (
        run_regions(program, folder, ["eu", "us"], transport, broker) as addresses,
        atoll.Client(addresses[0], project=payments.PROJECT) as eu,
        atoll.Client(addresses[1], project=payments.PROJECT) as us,
    ):
        wait_for("the definitions", lambda: eu.apply(definitions) is not None)
        eu.wait_for_builds(timeout=TIMEOUT_SECONDS, progress=False)
        observers = [
            Observer(f"{transport} transport, same region", eu, TOTAL),
            Observer(f"{transport} transport, other region", us, TOTAL),
        ]
        measure_delays(topic, observers, observe_steady_rate, seconds)
    print_delays(observers, 99)


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("benchmark", choices=DEFAULT_SECONDS)
    parser.add_argument("program")
    defaults = ", ".join(f"{seconds} for {name}" for name, seconds in DEFAULT_SECONDS.items())
    parser.add_argument("--seconds", type=int, help=f"how long to send events; default: {defaults}")
    parser.add_argument("--transport", choices=TRANSPORTS, help="for regions; default: one after the other")
    options = parser.parse_args()
    if options.seconds is not None and options.seconds < 1:
        parser.error("--seconds must be at least 1")
    seconds = options.seconds or DEFAULT_SECONDS[options.benchmark]
    exit_on_sigterm()
    with tempfile.TemporaryDirectory() as folder, run_broker(Path(folder) / "broker") as broker:
        if options.benchmark == "local":
            print_header(95)
            measure_local(options.program, Path(folder) / "data", broker, seconds)
            return
        print_header(99)
        for transport in [options.transport] if options.transport else TRANSPORTS:
            measure_regions(options.program, Path(folder) / transport, broker, seconds, transport)


if __name__ == "__main__":
    main()
