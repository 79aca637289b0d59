"""A project whose view `stats` has a batch source with daily periods, for the tests of `Client.sync`."""

import itertools
from datetime import UTC, datetime, timedelta

import atoll

DAY = timedelta(days=1)
HOUR = timedelta(hours=1)
# No period becomes due while a test runs, because the next one is ready in more than an hour.
TODAY = (datetime.now(UTC) - HOUR).replace(hour=0, minute=0, second=0, microsecond=0)
READY_AFTER = (
    (datetime.now(UTC) - TODAY - timedelta(minutes=5)) // timedelta(minutes=1) * timedelta(minutes=1)
)
QUERY = "SELECT * FROM stats WHERE day >= $start AND day < $end"
ENTITIES = [{"name": "customer", "keys": [{"name": "customer_id", "type": "int64"}]}]
VALUE = {"name": "value", "type": "float64"}

_numbers = itertools.count()


def day(number):
    """Day 0 is today, so the last due period is day -1."""
    return TODAY + number * DAY


def ready(number):
    return day(number + 1) + READY_AFTER


def new_client(address, **options):
    return atoll.Client(address, project=f"synced_{next(_numbers)}", **options)


def new_batch(days, **changes):
    schedule = {"event_time": "day", "start": day(-days), "every": "1d", "ready_after": READY_AFTER}
    return {"connection": "warehouse", "query": QUERY} | schedule | changes


def define(client, days=3, features=(VALUE,), **batch):
    view = {"name": "stats", "entity": "customer", "features": list(features), "history": "2y"}
    client.apply({"entities": ENTITIES, "views": [view | {"batch": new_batch(days, **batch)}]})


def look_up(client, customers=(1, 2), feature="stats:value"):
    return client.lookup(features=[feature], rows={"customer_id": list(customers)}, timeout=30).to_dict()[
        feature
    ]


def train(client, *examples, feature="stats:value"):
    """Each example is a customer and a time."""
    customers, times = zip(*examples)
    rows = {"customer_id": list(customers), "event_time": list(times)}
    return client.training_set(rows, features=[feature], progress=False).to_arrow()[feature].to_pylist()
