"""Asks the recorded questions, and compares the answers with those of the release that made an archive."""

import json
import math
import time
from contextlib import suppress
from datetime import UTC, datetime, timedelta

import atoll
import pyarrow as pa
from deltalake import DeltaTable
from server import wait_for

from nodes import PROJECT

DAY = timedelta(days=1)
CALL_SECONDS = 120


def now():
    return datetime.now(UTC)


def today():
    return now().replace(hour=0, minute=0, second=0, microsecond=0)


def mark_time():
    """Returns a time that is clearly after the writes so far, and before the next ones."""
    time.sleep(1.5)
    moment = now()
    time.sleep(1.5)
    return moment


def accepted(result):
    assert not result.rejected, result.rejected


def to_json(value):
    """Converts a result to what JSON can hold, so that results can be stored and compared."""

    def convert(item):
        if isinstance(item, bytes):
            return item.hex()
        if isinstance(item, datetime):
            return item.isoformat()
        return item.tolist()

    return json.loads(json.dumps(value, default=convert))


def look_up(client, question):
    """Returns the values of a recorded lookup, and their statuses, once all of them are available."""
    found = None

    def is_available():
        nonlocal found
        with suppress(atoll.Unavailable):
            found = client.lookup(**question["select"], rows=question["rows"] or None, timeout=30)
        return found is not None and not (found.statuses == atoll.Status.UNAVAILABLE).any()

    wait_for(f"the values of {question['select']}", is_available)
    return to_json(found.to_dict() | {"statuses": found.statuses})


def look_up_customers(client, feature, customers):
    return look_up(client, {"select": {"features": [feature]}, "rows": {"customer_id": customers}})[feature]


def train(client, question, **options):
    """Returns the features of a recorded training set."""
    examples = dict(question["examples"])
    examples["at"] = [datetime.fromisoformat(text) for text in examples["at"]]
    options |= question["select"]
    training = client.training_set(examples, time="at", progress=False, timeout=CALL_SECONDS, **options)
    columns = training.to_arrow().to_pydict()
    return to_json({name: values for name, values in columns.items() if name not in examples})


def train_now(client, lookup, **options):
    """Computes from the history what a lookup must return now."""
    row_count = len(next(iter(lookup["rows"].values())))
    examples = lookup["rows"] | {"at": [now().isoformat()] * row_count}
    return train(client, {"select": lookup["select"], "examples": examples}, **options)


def read_first_logged_prices(data_dir):
    """Reads the documented Delta table, because `logged_features` leaves out the lookups of 0.2.0."""
    (folder,) = data_dir.glob(f"history/*/lookups/{PROJECT}/prices-v1-*")
    table = pa.table(DeltaTable(str(folder)).scan(columns=["_lookup_time", "_row", "price"]))
    rows = table.sort_by([("_lookup_time", "ascending"), ("_row", "ascending")]).to_pylist()
    return [row["price"] for row in rows if row["_lookup_time"] == rows[0]["_lookup_time"]]


def find_difference(got, expected, place="the result"):
    """Describes the first difference. Floats may differ in their last bits, and nothing else may."""
    if isinstance(got, dict) and isinstance(expected, dict):
        if list(got) != list(expected):
            return f"{place} has the columns {list(got)} instead of {list(expected)}"
        parts = [(got[name], expected[name], name) for name in expected]
    elif isinstance(got, list) and isinstance(expected, list) and len(got) == len(expected):
        parts = [(*pair, f"{place}[{index}]") for index, pair in enumerate(zip(got, expected))]
    else:
        is_equal = type(got) is type(expected) and (
            math.isclose(got, expected, rel_tol=1e-12) if isinstance(got, float) else got == expected
        )
        return None if is_equal else f"{place} is {got!r:.200} instead of {expected!r:.200}"
    return next(filter(None, (find_difference(*part) for part in parts)), None)


def compare(title, got, expected):
    difference = find_difference(got, expected)
    assert difference is None, f"{title}: {difference}"


def wait_until_equal(title, read, expect):
    """For values that are still on their way from Kafka or from another region."""
    # After a timeout, the comparison below shows the difference.
    with suppress(AssertionError):
        wait_for(title, lambda: find_difference(read(), expect()) is None)
    compare(title, read(), expect())
