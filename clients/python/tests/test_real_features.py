"""Features from real projects have the values that pandas computes, in lookups and in training sets.

The features are 46 of a list of 60, which were collected from other feature stores' examples, from benchmarks
and from winning solutions of competitions. `real_features/` contains their definitions, the data and the same
features in pandas. A shop's past invoices are loaded, and its last invoices are written live.
"""

from __future__ import annotations

import re
import warnings
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pandas as pd
import pytest
from real_features import data
from real_features.reference import compute_features
from server import wait_for

import atoll

pytestmark = pytest.mark.slow

DEFINITIONS = Path(__file__).parent / "real_features/definitions.yaml"

# Each feature with its source. Where Atoll's definition only approximates the original, a comment says how.
FEATURES = {
    1: "Sum, count and mean of purchases in 3, 14 and 30 days (Chronon)",
    2: "The last ten purchase prices ever (Chronon)",  # Five years stand for ever.
    3: "An ad's click rate by platform, which another table supplies (Chronon)",
    4: "Mean price of the listings last viewed (Chronon)",  # The prices are those at the time of viewing.
    6: "A payment's z-score (Tecton)",
    7: "Distance from the previous payment (Tecton)",
    8: "Whether the candidate is among the last ten viewed (Tecton)",
    9: "Seven daily sums (Tecton)",  # The days are differences of windows, whose starts move in steps.
    10: "Hourly sum of quantity times price (Tecton)",
    11: "Weekend payments in 30 days (Tecton)",
    14: "Card issuer, from the first digit (Tecton)",
    15: "Words shared by query and title (Tecton)",
    17: "Failed logins in 10, 30 and 60 minutes (Chalk)",
    18: "Change of spending against the previous 30 days (Chalk)",
    19: "Sum of payments whose memo contains a word (Chalk)",
    20: "Income whose memo names the user's employer (Chalk)",
    22: "The most frequent categories (Chalk)",  # Only the newest 256 events count.
    24: "A driver's share of cancelled trips ever (Fennel)",  # Five years stand for ever.
    25: "A driver's failed payments, from events without the driver's id (Fennel)",
    26: "Market area, keyed by rounded coordinates (Fennel)",
    27: "A card's count and sum, from 10 minutes to 7 days (Hopsworks)",
    28: "Days until the card expires (Hopsworks)",
    29: "Mean distance between consecutive payments (Hopsworks)",  # Events of a write do not see each other.
    30: "Sine and cosine of the month (Hopsworks)",
    31: "A stored rate plus a request value (Feast)",
    32: "An address's clicks in the last hour (OpenMLDB)",
    33: "The three most frequent values in the last 100 rows (FEBench)",
    34: "Mean of the last ten rows (FEBench)",
    35: "Weekend and night flags (Fraud Detection Handbook)",
    36: "A customer's count and mean in 1, 7 and 30 days (Fraud Detection Handbook)",
    37: "A terminal's fraud rate in windows that end a week ago (Fraud Detection Handbook)",  # As in 9.
    38: "Mean amount by a client key, made from card, address and card age (IEEE-CIS)",
    39: "A client's distinct cent amounts (IEEE-CIS)",
    40: "Seconds since the previous click (TalkingData)",
    43: "Time-weighted purchases of the candidate (H&M)",
    44: "Purchases in the same week last year (H&M)",  # As in 9.
    45: "Purchases in the candidate's category (H&M)",
    46: "The user's age minus the mean age of the item's buyers (H&M)",
    47: "Time since the candidate last occurred in the visit (OTTO)",
    50: "A customer's most frequent department (RelBench)",  # Only the newest 256 events count.
    52: "Mean three-month spending of an item's buyers (RelBench)",  # Summed at each purchase.
    53: "Click rate of the item's genre (Metarank)",
    55: "Seconds since a card was first seen (Stripe)",  # Five years stand for ever.
    56: "A store's orders in the last minutes (DoorDash)",
    57: "Bookings of a pair of driver and passenger (Grab)",
    60: "Most failed users at any address of this user's logins (Sumatra)",  # Counted at each login.
}
# These depend only on the time, which is the same for all rows of a lookup.
CLOCK_FEATURES = [30, 35]

type Columns = dict[str, list[Any]]


@dataclass
class Comparison:
    found: Columns
    expected: Columns


@dataclass
class Results:
    lookup: Comparison
    training_set: Comparison


def now() -> pd.Timestamp:
    return pd.Timestamp.now("UTC")


def load_past(client: atoll.Client, shop: data.ShopData) -> None:
    lines = shop.past_lines
    for view, rows, delay in [
        ("catalog", shop.catalog, data.CATALOG_DELAY),
        ("profile", shop.profiles, "0s"),
        ("invoices", data.derive_invoices(lines), "0s"),
    ]:
        client.backfill(view, rows, event_time="time", known_after=delay)
        client.write(view, rows, event_time="time", timeout=60)
    period = (lines.time.min(), now())
    client.load("lines", lines, event_time="time", period=period)
    client.load("payments", data.derive_payments(lines), event_time="time", period=period)
    client.wait_for_builds(progress=False)


def write_invoice(client: atoll.Client, lines: pd.DataFrame) -> pd.DataFrame:
    """Returns the lines with their times. All of them look up the values from before the write."""
    # The windows that the lines look up move at midnight, and pandas must know on which day that was.
    wait_for("midnight to pass", lambda: now().ceil("D") - now() > pd.Timedelta(seconds=5))
    read_at = now()
    lines = lines.assign(time=read_at + pd.to_timedelta(range(len(lines)), "us"))
    for target, rows in [
        ("invoices", data.derive_invoices(lines)),
        ("lines", lines),
        ("payments", data.derive_payments(lines)),
    ]:
        assert client.write(target, rows, event_time="time", timeout=60).accepted == len(rows)
    return lines.assign(read_at=read_at)


def keep_numbered(columns: Columns) -> Columns:
    return {
        found[1]: values for name, values in columns.items() if (found := re.search(r":(f\d\d_.+)", name))
    }


@pytest.fixture(scope="module")
def results(address: str) -> Results:
    with atoll.Client(address, project="real_features") as client:
        client.apply(DEFINITIONS)
        shop = data.read_shop(now())
        load_past(client, shop)
        invoices = shop.live_lines.groupby("invoice_no", sort=False)
        live = pd.concat(write_invoice(client, lines) for _, lines in invoices)

        requests = data.draw_requests(live.groupby("invoice_no").head(3), shop.past_lines)
        found = client.lookup("everything", rows=requests.drop(columns="time"), event_times=True, timeout=60)
        # The last column is computed, so its event time is the time of the lookup.
        requests["time"] = pd.to_datetime(found.event_times[0, -1], utc=True).as_unit("us")
        past_examples = data.draw_examples(shop.past_lines).sort_values("time")
        examples = pd.concat([past_examples, requests], ignore_index=True)
        with warnings.catch_warnings():
            # The longer windows begin before the shop's first invoice.
            warnings.filterwarnings("ignore", "some features do not cover", atoll.HistoryWarning)
            training = client.training_set(examples, "everything", time="time", progress=False)

    lines = pd.concat([shop.past_lines.assign(read_at=shop.past_lines.time), live])
    expected = compute_features(examples, lines, shop)
    expected_now = {name: values[-len(requests) :] for name, values in expected.items()}
    return Results(
        lookup=Comparison(keep_numbered(found.to_dict()), expected_now),
        training_set=Comparison(keep_numbered(training.to_arrow().to_pydict()), expected),
    )


def compare(comparison: Comparison, number: int) -> list[list[Any]]:
    """Checks the columns of one feature, and returns them."""
    names = [name for name in comparison.expected if name.startswith(f"f{number:02}_")]
    for name in names:
        # Atoll rounds distances, sines and cosines to float32, and adds floats in another order.
        expected = [
            pytest.approx(value, rel=1e-6, abs=1e-9) if isinstance(value, float) else value
            for value in comparison.expected[name]
        ]
        assert comparison.found[name] == expected, name
    return [comparison.found[name] for name in names]


def varies(values: list[Any]) -> bool:
    """Whether at least two values differ, not counting nulls."""
    return len({str(value) for value in values if value is not None}) > 1


def test_atoll_and_pandas_compute_the_same_46_features(results: Results) -> None:
    names = results.lookup.expected.keys()
    assert results.lookup.found.keys() == results.training_set.found.keys() == names
    assert {int(name[1:3]) for name in names} == FEATURES.keys()
    assert len(FEATURES) == 46


@pytest.mark.parametrize("number", FEATURES)
def test_lookup_equals_pandas(results: Results, number: int) -> None:
    columns = compare(results.lookup, number)
    assert number in CLOCK_FEATURES or any(map(varies, columns)), FEATURES[number]


@pytest.mark.parametrize("number", FEATURES)
def test_training_set_equals_pandas(results: Results, number: int) -> None:
    columns = compare(results.training_set, number)
    assert columns and all(map(varies, columns)), FEATURES[number]
