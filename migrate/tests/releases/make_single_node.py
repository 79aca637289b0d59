"""Stores sample data in a single node, and records what its release answers.

Usage: python make_single_node.py FOLDER [ARCHIVE]

README.md says how to run it. FOLDER is a new folder to work in. Given the ARCHIVE of an earlier release,
such as 0.2.0/sample, the script upgrades that data instead.
"""

import os
import shutil
import sys
import warnings
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pyarrow as pa
import pyarrow.parquet as pq

from answers import DAY, accepted, look_up, mark_time, now, read_first_logged_prices, to_json, today, train
from nodes import PROJECT, Node, find_release, pack, unpack

RELEASE = find_release()
HAS_STREAMS = RELEASE != "0.2.0"
TODAY = today()
SINCE = TODAY - 2 * DAY
FIRST_EVENT = TODAY - 10 * DAY

# Customer 3 has expired, 4 is deleted, 5 is erased, and 6 never existed.
CUSTOMERS = [1, 2, 3, 4, 5, 6, 2**60 + 1]
ITEMS = ["a", "b", "c", "ü/ 1", "a", "none", "b"]

DEFINITIONS = f"""\
project: {PROJECT}
entities:
  - {{ name: customer, keys: [{{ name: customer_id, type: int64 }}] }}
  - {{ name: item, keys: [{{ name: item_id, type: string }}], copies: every_node }}
  - name: customer_item
    keys: [{{ name: customer_id, type: int64 }}, {{ name: item_id, type: string }}]
    {"part_of: customer" if HAS_STREAMS else "shard_by: [customer_id]"}
""" + """\
views:
  - name: profile
    entity: customer
    ttl: 30y
    purge_after: 70y
    history: 100y
    features:
      - { name: n_visits, type: int32, default: 0 }
      - { name: is_member, type: bool }
      - { name: age, type: int32 }
      - { name: points, type: int64 }
      - { name: score, type: float32, default: 0.5 }
      - { name: balance, type: float64 }
      - { name: tier, type: string, categories: [basic, gold] }
      - { name: avatar, type: bytes }
      - { name: joined, type: timestamp }
      - { name: tags, type: "list<string>" }
      - { name: taste, type: "vector<float32, 3>" }
      - { name: small_taste, type: "vector<float16, 2>" }
      - { name: code, type: "vector<int8, 2>" }
  - name: pairs
    entity: customer_item
    ttl: 100y
    history: 100y
    features: [{ name: bought, type: int64, default: 0 }]
  - name: prices
    entity: item
    history: 100y
    features: [{ name: price, type: float64 }, { name: seller_id, type: int64 }]
  - name: sales
    entity: item
    history: 100y
    features:
      - { name: units, type: int64, combine: sum, default: 0 }
      - { name: top_price, type: float64, combine: max }
  - name: notes
    entity: customer
    history: 100y
    features: [{ name: number, type: int64 }, { name: padding, type: bytes }]
  - name: site
    order_by: write_time
    history: 100y
    features: [{ name: banner, type: string }]
  - name: orders
    entity: customer
    history: 100y
    events:
      since: SINCE
      fields: [{ name: value, type: float64 }, { name: channel, type: string }]
    features:
      - { name: total, aggregate: count, window: 366d }
      - { name: in_app, aggregate: count, window: 366d, where: { channel: app } }
      - { name: app_share, ratio: [in_app, total], default: 0.0 }
      - { name: spend, aggregate: sum, of: value, window: 366d }
      - { name: mean, aggregate: avg, of: value, window: 366d }
      - { name: smallest, aggregate: min, of: value, window: 366d }
      - { name: largest, aggregate: max, of: value, window: 366d }
      - { name: latest, aggregate: last_n, of: value, n: 3, window: 366d }
""".replace("SINCE", SINCE.strftime("%FT%TZ")).replace("366d", "5y" if HAS_STREAMS else "366d")

STREAMS = """\
  - name: engagement
    entity: customer
    stream: activity
    features:
      - { name: actions, aggregate: count, window: 5y }
      - { name: long_reads, aggregate: count, window: 5y, where: { seconds: { ">=": 30 } } }
      - { name: items, aggregate: count_distinct, of: item_id, n: 10, window: 5y }
      - { name: last_items, aggregate: last_distinct, of: item_id, n: 2, window: 5y }
      - { name: spread, aggregate: stddev, of: seconds, window: 5y }
      - { name: median, aggregate: percentile, of: seconds, p: 0.5, window: 5y }
  - name: popularity
    entity: item
    stream: activity
    features:
      - { name: actions, aggregate: count, window: 5y }
      - { name: with_device, aggregate: count, window: 5y, where: { device: { "!=": null } } }
      - { name: recent, aggregate: count, window: 5y, half_life: 30d }
streams:
  - name: activity
    history: 100y
    fields:
      - { name: customer_id, type: int64 }
      - { name: item_id, type: string }
      - { name: seconds, type: int64, checks: { min: 0, on_violation: reject } }
      - { name: device, type: string, erase_with: customer }
"""

SERVICES = """\
services:
  - name: ranker
    features: ["profile:tier", "profile:score", "pairs:*", "prices:price", "orders:total"]
    log: 100%
"""

COMPUTED_SERVICE = """\
  - name: offers
    features:
      - prices:price
      - engagement:actions
      - { features: "profile:tier", as: seller, keys: { customer_id: "prices:seller_id" } }
    inputs: ["prices:seller_id", "profile:balance"]
    computed: [{ name: left_over, expression: "profile:balance - prices:price", default: 0.0 }]
"""


def make_profile(customer, number):
    return {
        "customer_id": customer, "n_visits": number, "is_member": number % 2 == 0, "age": 20 + number,
        "points": 2**53 + number, "score": number / 4, "balance": 100.1 * number,
        "tier": ["basic", "gold"][number % 2], "avatar": bytes([0, 255, number]),
        "joined": datetime(2020, 1, number, 1, 2, 3, 456789, UTC), "tags": ["é", "", str(number)],
        "taste": [0.1, -2.0, number], "small_taste": [0.5, number], "code": [-128, number],
    }  # fmt: skip


def store_notes(client, step):
    """Fills more than a segment of the store, so that the archive also has hint files."""
    for first in range(0, 600, 100):
        ids = list(range(first, first + 100))
        numbers = [1000 * step + customer for customer in ids]
        accepted(
            client.write("notes", {"customer_id": ids, "number": numbers, "padding": [b"x" * 5000] * 100})
        )


def store_the_past(node, client, folder):
    for days, price in (9, 1.25), (5, 1.5):
        rows = {"item_id": ["a", "b"], "price": [price, 10 * price], "seller_id": [2, 1]}
        accepted(client.backfill("prices", rows, event_time=TODAY - days * DAY, known_after="26h"))
    rows = {"customer_id": [1, 5], "age": [18, 55]}
    accepted(client.backfill("profile", rows, event_time=TODAY - 8 * DAY, known_after="0s"))

    times = [FIRST_EVENT + timedelta(hours=1 + 6 * step) for step in range(30)]
    customers = [1, 2, 1, 4, 5] * 6
    values = [0.25 * (step + 1) for step in range(30)]
    orders = {"customer_id": customers, "value": values, "channel": ["app", "web", None] * 10}
    pq.write_table(pa.table(orders | {"event_time": times}), folder / "orders.parquet")
    node.run("load", "--project", PROJECT, "--view", "orders", "--file", folder / "orders.parquet")
    if not HAS_STREAMS:
        return

    items = ["a", "b", "c"] * 10
    events = {"customer_id": customers, "item_id": items, "seconds": list(range(10, 70, 2))}
    events = pa.table(events | {"device": ["phone"] * 30, "event_time": times})
    client.load("activity", events, period=(FIRST_EVENT, SINCE), known_after="5s")
    # A second load corrects the first day, and a third one is taken back.
    first_day = (FIRST_EVENT, FIRST_EVENT + DAY)
    client.load("activity", events.slice(0, 3), period=first_day, known_after="5s")
    client.load("activity", events.slice(0, 2), period=first_day, known_after="5s")
    client.undo("activity")
    client.wait_for_builds(progress=False)


def store_first_values(client):
    profiles = [make_profile(customer, n) for n, customer in enumerate([1, 2, 4, 5, CUSTOMERS[-1]], 1)]
    accepted(client.write("profile", profiles, event_time=TODAY - DAY))
    accepted(client.write("profile", make_profile(3, 9), event_time=TODAY - 31 * 365 * DAY))
    accepted(
        client.write("pairs", {"customer_id": [1, 2, 4], "item_id": ["a", "b", "ü/ 1"], "bought": [3, 1, 7]})
    )
    accepted(
        client.write(
            "prices", {"item_id": ["a", "b", "c"], "price": [2.0, 20.0, 7.5], "seller_id": [2, 1, 1]}
        )
    )
    accepted(client.write("sales", {"item_id": ["a", "b"], "units": [120, 35], "top_price": [2.5, 21.0]}))
    accepted(client.write("site", {"banner": "winter"}))
    store_notes(client, 1)
    orders = {
        "customer_id": [1, 2, 4, 5],
        "value": [10.5, 20.0, 40.0, 50.0],
        "channel": ["app", "web", "app", "app"],
    }
    accepted(client.write("orders", orders, event_time=now()))
    if HAS_STREAMS:
        events = {"customer_id": [1, None, 5], "item_id": ["c", "a", "a"], "seconds": [5, 45, 90]}
        accepted(client.write("activity", events | {"device": ["tv"] * 3}, event_time=now()))


def store_changes(node, client):
    accepted(client.write("profile", {"customer_id": 1, "visits": 2**40, "age": None}))
    client.replace(
        "prices", {"item_id": ["a", "b", "ü/ 1"], "price": [2.5, 18.0, 0.75], "seller_id": [2, 1, 2]}
    )
    accepted(client.write("sales", {"item_id": "a", "units": 130}))
    accepted(client.write("site", {"banner": "spring"}))
    store_notes(client, 2)
    accepted(client.write("orders", {"customer_id": 1, "value": 99.0, "channel": "web"}, event_time=now()))
    accepted(client.delete("profile", {"customer_id": 4}))
    node.run("delete", "--project", PROJECT, "--view", "orders", "customer_id=4")
    node.run("erase", "--project", PROJECT, "--entity", "customer", "customer_id=5")


def record(client, times):
    """Returns the questions that the tests ask, with this release's answers."""
    keys = {"customer_id": CUSTOMERS, "item_id": ITEMS}
    views = {
        "profile": ["customer_id"],
        "pairs": list(keys),
        "prices": ["item_id"],
        "sales": ["item_id"],
        "site": [],
    }
    views |= {"orders": ["customer_id"]}
    if HAS_STREAMS:
        views |= {"engagement": ["customer_id"], "popularity": ["item_id"]}
    aggregates = {"orders", "engagement", "popularity"}
    # Lookups change when the first event leaves its window. Training sets of the past never change.
    until = (FIRST_EVENT + (5 * 365 if HAS_STREAMS else 366) * DAY).isoformat()

    subjects = [(view, {"features": [f"{view}:*"]}, names) for view, names in views.items()]
    subjects += [("notes", {"features": ["notes:number"]}, ["customer_id"])]
    subjects += [(name, {"service": name}, list(keys)) for name in ["ranker"] + ["offers"] * HAS_STREAMS]
    lookups, training_sets = [], []
    for name, selection, key_names in subjects:
        examples = {key: keys[key] * len(times) for key in key_names}
        examples["at"] = [moment.isoformat() for moment in times for _ in CUSTOMERS]
        training_sets.append({"name": name, "select": selection, "examples": examples})

        lookup = {"name": name, "select": selection, "rows": {key: keys[key] for key in key_names}}
        # A decayed count changes all the time, and erased devices leave lookups only with the next build.
        if name == "popularity":
            lookup["select"] = {"features": ["popularity:actions"]}
        if name in aggregates or "service" in selection:
            lookup["until"] = until
        lookups.append(lookup)
    all_notes = {"customer_id": list(range(600))}
    lookups.append({"name": "all notes", "select": {"features": ["notes:number"]}, "rows": all_notes})
    for lookup in lookups:
        lookup["expected"] = look_up(client, lookup)
    for training_set in training_sets:
        training_set["expected"] = train(client, training_set)
    return {"lookups": lookups, "training_sets": training_sets}


def store_unarchived_writes(client):
    """These come after the backup and the last flush, so a later release must archive them."""
    accepted(client.write("pairs", {"customer_id": 7, "item_id": "a", "bought": 77}))
    accepted(client.write("orders", {"customer_id": 7, "value": 7.5, "channel": "app"}, event_time=now()))
    return {
        "name": "writes after the backup",
        "select": {"features": ["pairs:bought", "orders:spend"]},
        "examples": {"customer_id": [7], "item_id": ["a"], "at": [mark_time().isoformat()]},
        "expected": {"pairs:bought": [77], "orders:spend": [7.5]},
        "is_in_backup": False,
    }


def fill(node, client, folder):
    file = folder / "features.yaml"
    text = DEFINITIONS + STREAMS * HAS_STREAMS + SERVICES + COMPUTED_SERVICE * HAS_STREAMS
    file.write_text(text)
    client.apply(file)
    store_the_past(node, client, folder)
    times = [TODAY - 7 * DAY, TODAY - 3 * DAY, mark_time()]
    store_first_values(client)
    client.lookup("ranker", shared={"customer_id": 1}, rows={"item_id": ["a", "b", "c"]}, timeout=30)
    times.append(mark_time())

    file.write_text(text.replace("n_visits, type: int32", "visits, renamed_from: n_visits, type: int64"))
    client.apply(file)
    store_changes(node, client)
    times.append(mark_time())

    expected = {"release": RELEASE, "made": now().isoformat()} | record(client, times)
    client.skew_report("ranker")  # Archives the logged lookups.
    expected["first_logged_prices"] = read_first_logged_prices(folder / "data")
    assert expected["first_logged_prices"] == [2.0, 20.0, 7.5]
    if HAS_STREAMS:
        examples = {"customer_id": CUSTOMERS, "item_id": ITEMS, "event_time": [times[-1]] * len(ITEMS)}
        manifest = client.training_set(examples, "offers", progress=False).manifest
        model = client.register_model("offer_model", version="7", manifest=manifest)
        expected["models"] = {"offers": [[model.name, model.version, model.examples]]}
    node.run("backup", "--to", folder / "backup")
    node.run("history", "flush")
    expected["training_sets"].append(store_unarchived_writes(client))
    return to_json(expected)


def upgrade(node, client, folder, expected):
    """Leaves what a user has after an upgrade. The answers remain those of the earlier release."""
    node.finish_upgrade()
    client.wait_for_builds(progress=False)
    node.run("history", "flush")
    shutil.rmtree(folder / "backup")
    node.run("backup", "--to", folder / "backup")
    node.run("history", "flush")
    for training_set in expected["training_sets"]:
        training_set.pop("is_in_backup", None)
    return expected


def main(folder, earlier=None):
    warnings.simplefilter("ignore")
    os.environ["ATOLL_STORE__SEGMENT_BYTES"] = "2MiB"
    folder = Path(folder).resolve()
    folder.mkdir()
    answers = unpack(earlier, folder) if earlier else None
    with Node(folder / "data") as node:
        node.start()
        node.wait_until_ready()
        with node.connect() as client:
            answers = upgrade(node, client, folder, answers) if earlier else fill(node, client, folder)
        node.stop()
    answers["data_dir"] = str(node.data_dir)
    name = "upgraded" if earlier else "sample"
    pack(f"{RELEASE}/{name}", folder, ["features.yaml", "data", "backup"], answers)


if __name__ == "__main__":
    main(*sys.argv[1:])
