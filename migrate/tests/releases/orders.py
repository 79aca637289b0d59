"""Sends orders to a cluster, remembers them, and computes what its aggregate views must return."""

from datetime import datetime

from answers import DAY, accepted, look_up, now, wait_until_equal
from nodes import PARTITIONS

# Customer 0 has returned after an erasure, 4 is deleted from two views, 5 is erased, 6 never existed, and 9
# is deleted after the backup.
CUSTOMERS = [0, 1, 2, 3, 4, 5, 6, 7, 8, 9]

# What each feature computes from the orders in its window, and the window's length in days.
FEATURES = {
    "orders:total": (len, 366),
    "orders:spend": (lambda orders: sum((order["value"] for order in orders), 0.0), 366),
    "orders:latest": (lambda orders: [order["value"] for order in reversed(orders[-3:])], 366),
    "orders:recent": (len, 365),
    "orders:long_total": (len, 5 * 365),
    "app_orders:total": (lambda orders: sum(order["channel"] == "app" for order in orders), 366),
    "app_orders:web": (lambda orders: sum(order["channel"] == "web" for order in orders), 366),
    "unarchived:total": (len, 366),
    "buyers:total": (len, 366),
}


def find_start_of_window(days):
    hop = (DAY if days <= 366 else 30 * DAY).total_seconds()
    return (now() - days * DAY).timestamp() // hop * hop


class Orders:
    """`sent` has each order, with the views that count it. `features` are those that are defined."""

    def __init__(self, broker, sent, features):
        self._broker = broker
        self.sent = sent
        self.features = features
        self.is_backed_up = False

    def _list_views(self):
        return {feature.split(":")[0] for feature in self.features}

    def add(self, customer, views, time):
        """Each order has another value, so that the sums show which one is missing."""
        number = len(self.sent) + 1
        order = {
            "customer_id": customer,
            "value": number + 0.25,
            "channel": ["app", "app", "web"][number % 3],
        }
        self.sent.append(order | {"time": time.isoformat(), "views": sorted(views)})
        return order

    def write(self, client, customers):
        for customer in customers:
            time = now()
            order = self.add(customer, self._list_views(), time)
            # Only Kafka has the orders that a backup lacks.
            self.sent[-1]["is_lost_in_restore"] = self.is_backed_up
            for view in self._list_views():
                name = "purchases" if view == "buyers" else view
                accepted(client.write(name, order, event_time=time, timeout=60))

    def produce(self, region, customers):
        """Sends an order of each customer to each partition of a region's topic."""
        for customer in customers:
            for partition in PARTITIONS:
                time = now()
                order = self.add(customer, self._list_views() & {"orders", "buyers"}, time)
                self._broker.send(f"orders-{region}", partition, order | {"ts": time.isoformat()})

    def forget(self, customer, views):
        for order in self.sent:
            if order["customer_id"] == customer:
                order["views"] = [view for view in order["views"] if view not in views]

    def compute(self, feature, customer):
        function, days = FEATURES[feature]
        start = find_start_of_window(days)
        view = feature.split(":")[0]
        orders = [order for order in self.sent if order["customer_id"] == customer and view in order["views"]]
        orders = [order for order in orders if datetime.fromisoformat(order["time"]).timestamp() >= start]
        return function(sorted(orders, key=lambda order: order["time"]))

    def expect(self, customers, features):
        return {feature: [self.compute(feature, customer) for customer in customers] for feature in features}

    def check_lookups(self, title, clients, customers=CUSTOMERS):
        question = {"select": {"features": self.features}, "rows": {"customer_id": customers}}
        for region, client in clients.items():

            def read(client=client):
                found = look_up(client, question)
                return {feature: found[feature] for feature in self.features}

            wait_until_equal(f"{title}, in {region}", read, lambda: self.expect(customers, self.features))
