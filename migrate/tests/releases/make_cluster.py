"""Stores sample data in a cluster of two regions, and records what its release answers.

Usage: python make_cluster.py regions|no-store FOLDER

README.md says how to run it. FOLDER is a new folder to work in.
"""

import copy
import json
import os
import shutil
import sys
import time
import warnings
from datetime import timedelta
from pathlib import Path

import pyarrow as pa
import pyarrow.parquet as pq
from server import wait_for

from answers import DAY, accepted, look_up, look_up_customers, mark_time, now, today, train, wait_until_equal
from nodes import PROJECT, Broker, Cluster, find_release, pack
from orders import CUSTOMERS, Orders

RELEASE = find_release()
HAS_STREAMS = RELEASE != "0.2.0"
SINCE = today() - 2 * DAY

# The nodes of each kind of archive, and the regions that have an object store.
KINDS = {
    "regions": (["eu-0", "eu-1", "eu-2", "us-0"], ["eu", "us"]),
    "no-store": (["eu-0", "us-0"], ["eu"]),
}

# A node that is opened later first calls its peers at their old addresses. No test listens on this host.
HOST = "127.0.0.96"

FIELDS = [{"name": "value", "type": "float64"}, {"name": "channel", "type": "string"}]
COUNT = {"name": "total", "aggregate": "count", "window": "366d"}


def make_view(name, features, **settings):
    return {"name": name, "entity": "customer", "history": "100y", "features": features} | settings


def make_source(name, topic, region):
    return {"name": name, "topic": topic, "region": region, "brokers": "lab", "time_zone": "UTC"}


def make_definitions():
    events = {
        "fields": FIELDS,
        "sources": ["orders_eu", "orders_us"],
        "event_time": {"field": "ts"},
        "since": SINCE.strftime("%FT%TZ"),
    }
    spend = {"name": "spend", "aggregate": "sum", "of": "value", "window": "366d"}
    latest = {"name": "latest", "aggregate": "last_n", "of": "value", "n": 3, "window": "366d"}
    points = {"name": "points", "type": "int64"}
    views = [
        make_view("orders", [COUNT, spend, latest], events=events),
        make_view("app_orders", [COUNT | {"where": {"channel": "app"}}], events={"fields": FIELDS}),
        make_view("unarchived", [COUNT], events={"fields": FIELDS}, history="none"),
        make_view("drafts", [COUNT], events={"fields": FIELDS}),
        make_view("profile", [points], ttl="30y", purge_after="70y"),
        make_view("stock", [points | {"combine": "sum"}]),
        make_view("scores", [points], **{"from": {"source": "scores"}}),
    ]
    sources = [make_source(f"orders_{region}", f"orders-{region}", region) for region in ("eu", "us")]
    definitions = {
        "project": PROJECT,
        "entities": [{"name": "customer", "keys": [{"name": "customer_id", "type": "int64"}]}],
        "sources": [*sources, make_source("scores", "scores", "us")],
        "views": views,
        "services": [{"name": "ranker", "features": ["profile:points", "orders:total", "orders:spend"]}],
    }
    if HAS_STREAMS:
        names = ["purchases_eu", "purchases_us"]
        definitions["sources"] += [source | {"name": name} for source, name in zip(sources, names)]
        stream = {"name": "purchases", "history": "100y", "sources": names, "event_time": {"field": "ts"}}
        definitions["streams"] = [stream | {"fields": [{"name": "customer_id", "type": "int64"}, *FIELDS]}]
        views.append({"name": "buyers", "entity": "customer", "stream": "purchases", "features": [COUNT]})
    return definitions


class Sample:
    def __init__(self, cluster, regions_with_store):
        self.cluster = cluster
        self.regions_with_store = regions_with_store
        self.has_history = "us" in regions_with_store
        self.clients = cluster.connect()
        self.eu, self.us = self.clients.values()
        self.run = cluster.first.run
        self.definitions = make_definitions()
        features = ["orders:total", "orders:spend", "orders:latest", "app_orders:total", "unarchived:total"]
        self.orders = Orders(cluster.broker, [], features + ["buyers:total"] * HAS_STREAMS)
        self.times = [SINCE - 4 * DAY]

    def find_view(self, name):
        return next(view for view in self.definitions["views"] if view["name"] == name)

    def apply(self):
        return self.eu.apply(self.definitions, prune=True, break_readers=True).revision

    def wait_for_builds(self):
        if HAS_STREAMS:
            self.eu.wait_for_builds(progress=False)
        wait_for("the new window", lambda: "still computing" not in str(self.eu.status()))

    def settle(self):
        self.orders.check_lookups("the sample", self.clients)
        self.times.append(mark_time())

    def create_token(self, name, role):
        token = self.run("token", "create", f"--role={role}", f"--project={PROJECT}", f"--name={name}")
        (self.cluster.folder / "tokens" / name).write_text(token)

    def revoke_token(self, name):
        [line] = [line for line in self.run("token", "list").splitlines() if name in line.split()]
        self.run("token", "revoke", line.split()[0])

    def load_past_orders(self):
        rows = []
        for step, customer in enumerate([1, 2, 4, 5] * 3):
            moment = SINCE - 8 * DAY + step * timedelta(hours=15)
            rows.append(self.orders.add(customer, ["orders"], moment) | {"event_time": moment})
        pq.write_table(pa.Table.from_pylist(rows), "orders.parquet")
        self.run("load", f"--project={PROJECT}", "--view=orders", "--file=orders.parquet")
        self.wait_for_builds()

    def store_first_values(self):
        self.apply()
        wait_for("the definitions in us", lambda: not self.us.plan(self.definitions).changes)
        for name, role in ("reader", "reader"), ("writer", "writer"), ("revoked", "reader"):
            self.create_token(name, role)
        self.revoke_token("revoked")
        if self.has_history:
            self.load_past_orders()
        # A new window would lack the orders of a region without an object store.
        for region in self.regions_with_store:
            self.orders.write(self.clients[region], [1, 2, 4, 5])
            self.orders.produce(region, [1, 4, 5])
        rows = {"customer_id": [1, 2, 4, 5, 9], "points": [10, 20, 40, 50, 90]}
        accepted(self.eu.write("profile", rows, event_time=today() - DAY, ack="all"))
        expired = today() - 35 * 365 * DAY
        accepted(self.us.write("profile", {"customer_id": 3, "points": 30}, event_time=expired, ack="all"))
        for points, client in enumerate(self.clients.values(), 1):
            accepted(client.write("stock", {"customer_id": 1, "points": points}, ack="all"))
            accepted(client.write("drafts", {"customer_id": 1, "value": 1.0}, event_time=now()))
        for customer in 1, 2, 4, 5:
            self.cluster.broker.send("scores", customer % 2, {"customer_id": customer, "points": customer})
        self.wait_for_scores([1, 2, 4, 5])
        self.settle()

    def wait_for_scores(self, expected):
        def read():
            return look_up_customers(self.eu, "scores:points", [1, 2, 4, 5])

        wait_until_equal("the scores", read, lambda: expected)

    def change_definitions(self):
        if self.has_history or not HAS_STREAMS:
            self.find_view("orders")["features"].append(COUNT | {"name": "recent", "window": "365d"})
            self.orders.features.append("orders:recent")
            self.apply()
            self.wait_for_builds()
        self.find_view("profile")["ttl"] = "32y"
        self.definitions["views"].remove(self.find_view("drafts"))
        revision = self.apply()

        # A rollback takes this change back, which has removed a view and shown an expired row.
        kept = copy.deepcopy(self.definitions)
        self.find_view("profile")["ttl"] = "40y"
        self.definitions["views"].remove(self.find_view("app_orders"))
        self.apply()
        self.run("registry", "rollback", str(revision), "--yes", "--break-readers")

        # One of these is refused for its content, and the other for its revision.
        refused = self.cluster.folder / "refused.json"
        for feature_type, options in ("string", []), ("int64", [f"--expect-revision={revision}"]):
            self.find_view("profile")["features"] = [{"name": "points", "type": feature_type}]
            refused.write_text(json.dumps(self.definitions))
            assert self.cluster.first.try_to_run("apply", refused, "--yes", *options).returncode != 0
        self.definitions = kept
        wait_for("the definitions in us", lambda: not self.us.plan(self.definitions).changes)
        self.wait_for_builds()

    def store_changes(self):
        for region, client in self.clients.items():
            self.orders.write(client, [0, 1, 2, 4, 5, 9])
            self.orders.produce(region, [2, 4, 5])
        accepted(self.us.write("profile", {"customer_id": 1, "points": 11}, ack="all"))
        self.settle()
        for view in "orders", "profile":
            accepted(self.us.delete(view, {"customer_id": 4}, ack="all"))
        self.orders.forget(4, ["orders"])
        for customer in 0, 5:
            self.run("erase", f"--project={PROJECT}", "--entity=customer", f"customer_id={customer}")
            self.orders.forget(customer, ["orders", "app_orders", "unarchived", "buyers"])
        self.settle()
        # An erasure is dated ahead by `max_future`, and by the offset that clocks may have.
        time.sleep(2)
        self.orders.write(self.eu, [0])
        self.settle()

    def record(self):
        """Customer 9 is left out, because a later deletion changes the past of an aggregate view."""
        customers = CUSTOMERS[:7]
        stored = ["profile:points", "stock:points", "scores:points"]
        lookup = {"select": {"features": stored}, "rows": {"customer_id": customers}}
        lookup["expected"] = look_up(self.eu, lookup)
        examples = {
            "customer_id": customers * len(self.times),
            "at": [moment.isoformat() for moment in self.times for _ in customers],
        }
        aggregates = [feature for feature in self.orders.features if not feature.startswith("unarchived")]
        selections = [{"features": stored}, {"features": aggregates}, {"service": "ranker"}]
        training_sets = []
        for region, client in self.clients.items() if self.has_history else []:
            for selection in selections:
                question = {"region": region, "select": selection, "examples": examples}
                training_sets.append(question | {"expected": train(client, question)})
        return {"lookup": lookup, "training_sets": training_sets}

    def back_up(self):
        self.run("backup", "--to=backup")
        self.orders.is_backed_up = True
        # Release 0.2.0 does not record where its history ends. Only a file that is more than one
        # interval newer shows that the history contains all events of the backup.
        time.sleep(3)
        for region in self.clients:
            self.orders.produce(region, [1, 2])
        self.orders.check_lookups("the orders after the backup", self.clients)
        if self.has_history:
            self.run("history", "flush")

    def store_last_writes_and_stop(self):
        """Leaves writes that are not archived, and writes that the other region has not received."""
        *in_eu, in_us = self.cluster.nodes
        for node in reversed(self.cluster.nodes):
            node.stop()
        # A new primary archives at once, so a restore would otherwise get some of the writes below.
        shutil.copytree("stores", "backed-up-stores")
        self.cluster.history_interval = "1h"
        self.cluster.start()
        for node in self.cluster.nodes:
            node.wait_until_in_sync()
        for region, client in self.clients.items():
            self.orders.write(client, [1, 7])
            self.orders.produce(region, [1, 7])
        self.orders.check_lookups("the unarchived orders", self.clients)

        self.create_token("revoked-last", "reader")
        for node in reversed(in_eu):
            node.stop()
        self.orders.write(self.us, [1, 8])
        accepted(self.us.write("profile", {"customer_id": 8, "points": 80}, timeout=60))
        in_us.stop()

        # The node in us also misses the last changes of the registry.
        self.cluster.start(in_eu)
        for node in in_eu:
            node.wait_until_in_sync()
        self.revoke_token("revoked-last")
        self.create_token("created-last", "reader")
        self.find_view("orders")["description"] = "The last change of the definitions."
        self.apply()
        self.orders.write(self.eu, [1, 8])
        self.orders.produce("eu", [2])
        accepted(self.eu.write("profile", {"customer_id": 7, "points": 70}))
        for view in "orders", "profile":
            accepted(self.eu.delete(view, {"customer_id": 9}))
        self.orders.forget(9, ["orders"])
        self.orders.check_lookups("the last orders of eu", {"eu": self.eu}, [2, 9])
        for node in reversed(in_eu):
            node.stop()


def main(kind, folder):
    warnings.simplefilter("ignore")
    folder.mkdir()
    os.chdir(folder)
    names, regions_with_store = KINDS[kind]
    with Broker(folder) as broker, Cluster(folder, names, broker, HOST) as cluster:
        broker.create_topics(["orders-eu", "orders-us", "scores"])
        cluster.create(regions_with_store)
        # With this key, a voter replaces its certificate when the archive is older than 30 days.
        voter_count = 3 if len(names) >= 3 else 1
        wait_for(
            "the authority's key", lambda: len(list(folder.glob("*/secrets/authority.key"))) >= voter_count
        )
        sample = Sample(cluster, regions_with_store)
        sample.store_first_values()
        sample.change_definitions()
        sample.store_changes()
        answers = sample.record()
        Path("backed-up-features.json").write_text(json.dumps(sample.definitions))
        sample.back_up()
        sample.store_last_writes_and_stop()
        Path("features.json").write_text(json.dumps(sample.definitions))

    answers |= {"release": RELEASE, "made": now().isoformat(), "nodes": names, "stores": regions_with_store}
    answers |= {"orders": sample.orders.sent, "features": sample.orders.features}
    parts = ["stores", "tokens", "backup", "kafka/log", "features.json", "backed-up-features.json"]
    if sample.has_history:
        parts += ["backed-up-stores", "orders.parquet"]
    pack(f"{RELEASE}/{kind}", folder, parts + names, answers)


if __name__ == "__main__":
    main(sys.argv[1], Path(sys.argv[2]).resolve())
