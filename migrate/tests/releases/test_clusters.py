"""The data of a cluster of each earlier release opens whole, and can be worked with as before."""

import json
import shutil
from contextlib import contextmanager
from datetime import datetime, timedelta
from functools import partial
from pathlib import Path

import atoll
import pyarrow as pa
import pytest
from server import wait_for

from answers import (
    CALL_SECONDS,
    DAY,
    accepted,
    compare,
    look_up,
    look_up_customers,
    now,
    train,
    train_now,
    wait_until_equal,
)
from nodes import PROJECT, Broker, Cluster, interrupt_upgrade, unpack
from orders import CUSTOMERS, Orders

ARCHIVES = ["0.2.0/regions", "0.2.0/no-store", "0.3.0/regions", "0.3.0/no-store"]
CASES = [(archive, way) for archive in ARCHIVES for way in ["stopped", "crashed", "backup"]]
CASES += [(archive, "interrupted") for archive in ARCHIVES if archive.startswith("0.2.0")]
# The other archive of the same release is opened in these ways in every run.
LONG_CASES = {("regions", "stopped"), ("regions", "interrupted"), ("no-store", "crashed")}


class Opened:
    """A cluster with the data of an archive, which is unpacked in the working directory."""

    def __init__(self, cluster, answers, is_restored):
        self.cluster = cluster
        self.answers = answers
        self.is_restored = is_restored
        self.has_history = "us" in answers["stores"]
        self.clients = cluster.connect()
        self.eu, self.us = self.clients.values()
        self.before_deletions = datetime.fromisoformat(answers["made"]) - DAY / 24
        file = Path("backed-up-features.json" if is_restored else "features.json")
        self.definitions = json.loads(file.read_text())
        sent = [order for order in answers["orders"] if not (is_restored and order.get("is_lost_in_restore"))]
        self.orders = Orders(cluster.broker, sent, answers["features"])
        # The orders of the last customer are deleted after the backup.
        self.customers = CUSTOMERS[:-1] if is_restored else CUSTOMERS

    def check_orders(self, title):
        self.orders.check_lookups(title, self.clients, self.customers)

    def check_lookups(self):
        lookup = self.answers["lookup"]
        last_writes = [None, None, 90] if self.is_restored else [70, 80, None]
        for region, client in self.clients.items():
            compare(f"the lookup in {region}", look_up(client, lookup), lookup["expected"])
            wait_until_equal(
                f"the last writes, in {region}",
                lambda client=client: look_up_customers(client, "profile:points", [7, 8, 9]),
                lambda: last_writes,
            )
        self.check_orders("the old orders")

    def check_tokens(self):
        def connect(node, name):
            return self.cluster.enter_context(node.connect(token_file=Path("tokens", name)))

        def read(client):
            return look_up_customers(client, "profile:points", [2])

        def is_refused(client):
            try:
                read(client)
            except atoll.PermissionDenied as error:
                assert error.reason == "UNAUTHENTICATED"
                return True
            return False

        for node in self.cluster.nodes:
            wait_for("the last token", lambda node=node: not is_refused(connect(node, "created-last")))
            assert read(connect(node, "reader")) == [20]
            assert is_refused(connect(node, "revoked"))
            assert is_refused(connect(node, "revoked-last"))
        row = {"customer_id": 100, "points": 1}
        accepted(connect(self.cluster.first, "writer").write("profile", row, timeout=60))
        with pytest.raises(atoll.PermissionDenied):
            connect(self.cluster.first, "reader").write("profile", row)

    def check_definitions(self):
        for client in self.clients.values():
            assert list(client.plan(self.definitions, prune=True).changes) == []
            with pytest.raises(atoll.NotFound):
                client.lookup(features=["drafts:total"], rows={"customer_id": [1]})

    def add_orders(self):
        """A reader gets to the new records only after the old ones, which must not count again."""
        for region, client in self.clients.items():
            self.orders.write(client, [1, 3])
            self.orders.produce(region, [2])
        self.check_orders("the new orders")

    def check_source_of_rows(self):
        self.cluster.broker.send("scores", 1, {"customer_id": 1, "points": 100})

        def read():
            return look_up_customers(self.eu, "scores:points", [1, 2, 4, 5])

        wait_until_equal("the scores", read, lambda: [100, 2, 4, None])

    def replay_old_data(self):
        """Customer 4 is deleted only from `orders` and `profile`, and 5 is erased from everything."""
        for client in self.clients.values():
            rows = {"customer_id": [4, 5], "points": [-1, -1]}
            client.write("profile", rows, event_time=self.before_deletions, ack="all", timeout=60)
            assert look_up_customers(client, "profile:points", [4, 5]) == [None, None]
            orders = {"customer_id": [4, 5], "value": [-1.0, -1.0], "channel": ["app", "app"]}
            client.write("orders", orders, event_time=self.before_deletions, timeout=60)
        if self.has_history:
            self.cluster.first.run("load", f"--project={PROJECT}", "--view=orders", "--file=orders.parquet")
            self.wait_for_builds()
        self.check_orders("the orders after a replay")

    def check_erasure_in_new_view(self):
        features = [{"name": "points", "type": "int64"}]
        self.definitions["views"].append({"name": "later", "entity": "customer", "features": features})
        self.eu.apply(self.definitions)

        def is_listed():
            return all(
                region.listed for region in self.eu.erasure_status("customer", {"customer_id": 5}).regions
            )

        wait_for("the erasure list", is_listed)
        rows = {"customer_id": [4, 5], "points": [4, 5]}
        self.eu.write("later", rows, event_time=self.before_deletions, ack="all", timeout=60)
        assert look_up_customers(self.eu, "later:points", [4, 5]) == [4, None]

    def wait_for_builds(self):
        self.eu.wait_for_builds(timeout=CALL_SECONDS, progress=False)

    def wait_for_blocked_build(self):
        wait_for("the blocked build", lambda: "may lack events" in self.cluster.first.run("view", "builds"))

    def add_feature(self, view, feature):
        [features] = [each["features"] for each in self.definitions["views"] if each["name"] == view]
        features.append({"aggregate": "count"} | feature)
        self.eu.apply(self.definitions)

    def build_new_window(self):
        self.add_feature("orders", {"name": "long_total", "window": "5y"})
        self.wait_for_builds()
        self.orders.features.append("orders:long_total")
        self.check_orders("the new window")

    def check_training_sets(self):
        for question in self.answers["training_sets"]:
            found = train(self.clients[question["region"]], question)
            compare(
                f"training set of {question['select']} in {question['region']}", found, question["expected"]
            )

    def check_history_of_all_orders(self):
        features = [feature for feature in self.orders.features if not feature.startswith("unarchived")]
        lookup = {"select": {"features": features}, "rows": {"customer_id": self.customers}}
        for region, client in self.clients.items():
            # Every restore leaves a gap, because the old cluster may have accepted further events.
            found = train_now(client, lookup, known="event", allow_gaps=self.is_restored)
            compare(f"the history in {region}", found, self.orders.expect(self.customers, features))

    def check_after_upgrade(self):
        self.cluster.first.finish_upgrade()
        # A restore rebuilds the views of a stream. Without a history, that takes a whole window.
        if self.has_history or not self.is_restored:
            self.wait_for_builds()
        self.check_lookups()
        self.check_definitions()
        if not self.is_restored:
            self.check_tokens()
        self.check_training_sets()
        self.add_orders()
        self.check_source_of_rows()
        if self.has_history:
            self.build_new_window()
        self.check_erasure_in_new_view()
        self.replay_old_data()
        self.add_orders()
        if self.has_history:
            self.check_history_of_all_orders()


@contextmanager
def open_archive(answers, way, folder, *restore_options):
    is_restored = way == "backup"
    names = ["eu-0", "us-0"] if is_restored else answers["nodes"]
    if is_restored and "us" in answers["stores"]:
        # The old cluster was lost soon after the backup, before its last writes and deletions.
        shutil.rmtree(folder / "stores")
        (folder / "backed-up-stores").rename(folder / "stores")
    with (
        Broker(folder) as broker,
        Cluster(folder / "new" if is_restored else folder, names, broker) as cluster,
    ):
        if is_restored:
            cluster.folder.mkdir()
            cluster.create(answers["stores"])
            cluster.first.run("backup", "verify", "backup")
            cluster.first.run("restore", "--from=backup", *restore_options)
        else:
            if way == "crashed":
                for node in cluster.nodes:
                    node.forget_clean_stop()
            if way == "interrupted":
                interrupt_upgrade(cluster.nodes, cluster.start)
            cluster.start()
        cluster.wait_until_ready()
        yield Opened(cluster, answers, is_restored)


def mark_case(archive, way):
    is_long = (archive.partition("/")[2], way) in LONG_CASES
    return pytest.param(archive, way, marks=[pytest.mark.long] if is_long else [])


@pytest.mark.parametrize(("archive", "way"), [mark_case(*case) for case in CASES])
def test_cluster_opens(archive, way, folder):
    with open_archive(unpack(archive, folder), way, folder) as opened:
        # Lookups and writes do not wait for the end of the upgrade.
        if way == "stopped":
            opened.orders.write(opened.eu, [1])
            opened.orders.write(opened.us, [2])
        opened.check_after_upgrade()


def test_import_continues_after_a_failure_and_a_crash(folder):
    answers = unpack("0.2.0/regions", folder)
    # The import fails after it has copied the earlier files.
    *_, last = sorted(folder.glob("stores/us/**/views/shop/orders-*/*.parquet"))
    hidden = last.rename(folder / "hidden")
    with open_archive(answers, "stopped", folder) as opened:
        cluster = opened.cluster
        with cluster.first.finalize_in_background():
            list_workers = partial(cluster.gateways["us"].run, "status", "--workers", "--output=json")
            wait_for("the failed import", lambda: last.name in list_workers(), pause_seconds=1)
        assert cluster.first.list_unfinished_views()
        for client in opened.clients.values():
            opened.orders.write(client, [1, 2])
        opened.check_lookups()
        cluster.kill()
        hidden.rename(last)
        cluster.start()
        cluster.wait_until_ready()
        opened.check_after_upgrade()


def test_feature_waits_for_a_load_of_the_events_that_were_never_archived(folder):
    """Release 0.2.0 has archived only the orders from the app in `app_orders`."""
    with open_archive(unpack("0.2.0/regions", folder), "stopped", folder) as opened:
        opened.cluster.first.finish_upgrade()
        # An old event can be dated slightly ahead, and a load cannot end in the future.
        end_of_old_events = now() + timedelta(seconds=3)
        opened.add_feature("app_orders", {"name": "web", "window": "366d", "where": {"channel": "web"}})
        opened.wait_for_blocked_build()
        opened.check_orders("the orders during a blocked build")

        wait_for("the end of the missing period", lambda: now() > end_of_old_events)
        orders = [order for order in opened.orders.sent if "app_orders" in order["views"]]
        table = pa.Table.from_pylist(
            [order | {"time": datetime.fromisoformat(order["time"])} for order in orders]
        )
        table = table.select(["customer_id", "value", "channel", "time"])
        start = min(opened.before_deletions, now() - 368 * DAY)
        opened.eu.load("app_orders", table, event_time="time", period=(start, now()))
        opened.wait_for_builds()
        opened.orders.features.append("app_orders:web")
        opened.check_orders("the loaded orders")
        opened.check_history_of_all_orders()


def test_restore_without_the_history_keeps_the_totals(folder):
    answers = unpack("0.2.0/regions", folder)
    with open_archive(answers, "backup", folder, "--skip-old-history") as opened:
        opened.cluster.first.finish_upgrade()
        opened.check_lookups()
        opened.add_feature("orders", {"name": "long_total", "window": "5y"})
        opened.wait_for_blocked_build()
        opened.add_orders()
        of_orders = next(each for each in answers["training_sets"] if "orders:total" in str(each["select"]))
        with pytest.raises(atoll.IncompleteHistory):
            train(opened.eu, of_orders)
        # Only the tombstones in the backup know of the erasure.
        opened.check_erasure_in_new_view()
