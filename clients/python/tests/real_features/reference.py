"""The features of definitions.yaml in plain pandas, computed from the events before each request."""

from __future__ import annotations

import math
from collections import Counter
from functools import cache
from typing import Any

import numpy as np
import pandas as pd

from .data import CATALOG_DELAY, ShopData, derive_payments

EARTH_RADIUS_KM = 6371.0088
HOPS = [pd.Timedelta(hop) for hop in ("10s", "1min", "5min", "15min", "1h", "6h", "1D")]
LIFETIME = "1825D"


@cache
def measure_window(window: str) -> tuple[pd.Timedelta, pd.Timedelta]:
    """Returns the length of a window, and the step in which its start moves."""
    length = pd.Timedelta(window)
    if length.days > 366:
        return length, pd.Timedelta(days=30)
    return length, max(hop for hop in HOPS if hop <= length / 10)


def find_starts(times: pd.Series, window: str) -> pd.Series:
    length, hop = measure_window(window)
    return (times - length).dt.floor(hop)


def measure_km(latitude: Any, longitude: Any, other_latitude: Any, other_longitude: Any) -> Any:
    north, east = np.radians(other_latitude - latitude), np.radians(other_longitude - longitude)
    shrinkage = np.cos(np.radians(latitude)) * np.cos(np.radians(other_latitude))
    haversine = np.sin(north / 2) ** 2 + shrinkage * np.sin(east / 2) ** 2
    return 2 * EARTH_RADIUS_KM * np.arcsin(np.sqrt(haversine))


def join_tables(rows: pd.DataFrame, shop: ShopData) -> pd.DataFrame:
    """Adds the profile, and the catalog's row that was known at `read_at`."""
    catalog = shop.catalog.assign(read_at=shop.catalog.time + CATALOG_DELAY).drop(columns="time")
    joined = pd.merge_asof(rows.sort_values("read_at", kind="stable"), catalog, on="read_at", by="item_id")
    return joined.merge(shop.profiles.drop(columns="time"), on="customer_id", how="left")


def pair_with_earlier(lines: pd.DataFrame, others: pd.DataFrame, key: str, window: str) -> Any:
    """Groups by each line the other lines with its key that were in the window at its `read_at`."""
    readers = lines[[key, "read_at"]].assign(start=find_starts(lines.read_at, window))
    pairs = readers.reset_index(names="line").merge(others, on=key)
    return pairs[(pairs.start <= pairs.time) & (pairs.time < pairs.read_at)].groupby("line")


def enrich(lines: pd.DataFrame, shop: ShopData) -> pd.DataFrame:
    """Adds to each line what could be looked up at its `read_at`, and what follows from that."""
    lines = join_tables(lines, shop)
    lines["value"] = lines.quantity * lines.price
    lines["failed"] = lines.invoice_no.str.startswith("C")
    lines["on_weekend"] = lines.time.dt.day_name().isin(["Saturday", "Sunday"])
    lines["names_bag"] = lines.memo.str.contains("bag", case=False)
    lines["names_employer"] = [name.upper() in memo.upper() for name, memo in zip(lines.employer, lines.memo)]
    lines["cents"] = (lines.price * 100).round() % 100

    places = lines[["customer_id", "time", "latitude", "longitude"]]
    readers = lines[["customer_id", "read_at"]]
    previous = pd.merge_asof(
        readers, places, left_on="read_at", right_on="time", by="customer_id", allow_exact_matches=False
    )
    lines["distance"] = measure_km(previous.latitude, previous.longitude, lines.latitude, lines.longitude)
    purchases = pair_with_earlier(lines, lines[["customer_id", "time", "value"]], "customer_id", "90D")
    lines["buyer_spending"] = purchases.value.sum().reindex(lines.index, fill_value=0)
    failures = lines.loc[lines.failed, ["address", "time", "customer_id"]]
    failed_users = pair_with_earlier(lines, failures, "address", "30D").customer_id.nunique()
    lines["failed_users"] = failed_users.reindex(lines.index, fill_value=0)
    return add_keys(lines)


def add_keys(rows: pd.DataFrame) -> pd.DataFrame:
    return rows.assign(
        cell_north=rows.latitude // 1,
        cell_east=rows.longitude // 1,
        card_prefix=rows.card.str[:2],
        card_start=rows.day_number - rows.card_age,
    )


def list_newest(values: pd.Series, count: int) -> list[Any]:
    return values.dropna().tolist()[::-1][:count]


def rank_by_frequency(values: list[Any]) -> list[Any]:
    """Returns the three most frequent values. The earlier value wins a tie."""
    return [*(value for value, _ in Counter(values).most_common(3)), None, None, None][:3]


def compute_features(requests: pd.DataFrame, lines: pd.DataFrame, shop: ShopData) -> dict[str, list[Any]]:
    """Returns each feature's values for requests that are in the order of their `time`."""
    lines = enrich(lines, shop)
    payments = derive_payments(lines).assign(customer_id=lines.customer_id)
    # Selecting rows is much faster with all texts in one block of objects.
    lines = lines.astype(dict.fromkeys(lines.select_dtypes("str"), object)).copy()
    requests = add_keys(join_tables(requests.assign(read_at=requests.time), shop))
    rows = [compute_row(request, lines, payments) for request in requests.itertuples()]
    return {name: [row[name] for row in rows] for name in rows[0]}


def compute_row(request: Any, lines: pd.DataFrame, payments: pd.DataFrame) -> dict[str, Any]:
    now = request.time

    def select(events: pd.DataFrame, *keys: str) -> pd.DataFrame:
        """Returns the earlier events that have the request's keys."""
        matches = [events[key] == getattr(request, key) for key in keys]
        return events[np.logical_and.reduce([events.time < now, *matches])]

    def within(events: pd.DataFrame, window: str, end: str | None = None) -> pd.DataFrame:
        """Returns the events in a window, except those that are also in the shorter window `end`."""
        length, hop = measure_window(window)
        events = events.iloc[events.time.searchsorted((now - length).floor(hop)) :]
        return events if end is None else events.iloc[: len(events) - len(within(events, end))]

    def seconds_since(time: pd.Timestamp) -> float:
        return (now - time).total_seconds()

    own, item = select(lines, "customer_id"), select(lines, "item_id")
    terminal = select(lines, "terminal_id")
    month, quarter, year, ever = (within(own, window) for window in ("30D", "90D", "365D", LIFETIME))
    row: dict[str, Any] = {}

    for window in "3D", "14D", "30D":
        values, suffix = within(own, window).value, window.lower()
        row[f"f01_sum_{suffix}"] = values.sum()
        row[f"f01_count_{suffix}"] = len(values)
        row[f"f01_mean_{suffix}"] = values.mean()
    row["f02_prices"] = list_newest(ever.price, 10)
    row["f03_click_rate"] = within(select(item, "country"), "90D").clicked.mean()
    row["f04_mean_list_price"] = quarter.list_price.dropna().tail(5).mean()
    has_spread = month.value.nunique() > 1
    row["f06_z_score"] = (request.value - month.value.mean()) / month.value.std() if has_spread else None
    distances = measure_km(ever.latitude.values, ever.longitude.values, request.latitude, request.longitude)
    row["f07_distance"] = distances[-1] if len(ever) else None
    row["f08_was_viewed"] = request.item_id in list_newest(quarter.item_id, 10)
    for day in range(1, 8):
        row[f"f09_day_{day}"] = within(own, f"{day}D", f"{day - 1}D" if day > 1 else None).value.sum()
    row["f10_sum_1h"] = within(own, "1h").value.sum()
    row["f11_on_weekends"] = month.on_weekend.sum()
    row["f14_issuer"] = {"4": "visa", "5": "mastercard"}.get(request.card[0], "other")
    words = set(request.query.upper().split())
    has_title = pd.notna(request.title)
    row["f15_shared_words"] = len(words & set(request.title.upper().split())) if has_title else None
    for minutes in 10, 30, 60:
        row[f"f17_failed_{minutes}m"] = within(own, f"{minutes}min").failed.sum()
    row["f18_spending_change"] = month.value.sum() - within(own, "60D", "30D").value.sum()
    row["f19_bags"] = quarter.value[quarter.names_bag].sum()
    row["f20_income"] = quarter.value[quarter.names_employer].sum()
    categories = rank_by_frequency(list_newest(year.category, 256))
    row["f22_first_category"], row["f22_second_category"], _ = categories
    row["f24_cancelled_share"] = ever.failed.mean()
    row["f25_failed_payments"] = within(select(payments, "customer_id"), "30D").failed.sum()
    row["f26_lines_in_area"] = len(within(select(lines, "cell_north", "cell_east"), "7D"))
    for suffix, window in ("10m", "10min"), ("1h", "1h"), ("7d", "7D"):
        values = within(own, window).value
        row[f"f27_count_{suffix}"], row[f"f27_sum_{suffix}"] = len(values), values.sum()
    row["f28_days_to_expiry"] = (request.card_expires_at - now) / pd.Timedelta(days=1)
    row["f29_mean_distance"] = quarter.distance.mean()
    row["f30_month_sine"] = math.sin(math.tau * now.month / 12)
    row["f30_month_cosine"] = math.cos(math.tau * now.month / 12)
    row["f31_rate_plus_value"] = request.rate + request.value
    row["f32_clicks_1h"] = within(select(lines, "address"), "1h").clicked.sum()
    quantities = rank_by_frequency(list_newest(quarter.quantity, 100))
    row["f33_first_quantity"], row["f33_second_quantity"], row["f33_third_quantity"] = quantities
    row["f34_mean_of_ten"] = quarter.value.tail(10).mean()
    local = now.tz_convert("Europe/London")
    row["f35_is_weekend"], row["f35_is_night"] = local.weekday() >= 5, local.hour <= 6
    for window in "1D", "7D", "30D":
        values, suffix = within(own, window).value, window.lower()
        row[f"f36_count_{suffix}"], row[f"f36_mean_{suffix}"] = len(values), values.mean()
    row["f37_fraud_rate_7d"] = within(terminal, "14D", "7D").failed.mean()
    row["f37_fraud_rate_30d"] = within(terminal, "37D", "7D").failed.mean()
    client = within(select(lines, "card_prefix", "address", "card_start"), "90D")
    row["f38_mean_value"], row["f39_distinct_cents"] = client.value.mean(), client.cents.nunique()
    row["f40_seconds_since_click"] = seconds_since(ever.time.max())
    ages = now - quarter.time[quarter.item_id == request.item_id]
    row["f43_weighted_purchases"] = (0.5 ** (ages / pd.Timedelta(days=14))).sum()
    row["f44_week_last_year"] = len(within(item, "365D", "358D"))
    has_department = pd.notna(request.department)
    row["f45_purchases"] = (quarter.department == request.department).sum() if has_department else None
    row["f46_age_difference"] = request.age - within(item, "90D").age.mean()
    row["f47_seconds_since_candidate"] = seconds_since(within(select(item, "invoice_no"), "1D").time.max())
    row["f50_favorite_department"] = rank_by_frequency(list_newest(year.department, 256))[0]
    row["f52_buyer_spending"] = within(item, "90D").buyer_spending.mean()
    row["f53_click_rate"] = within(select(lines, "department"), "30D").clicked.mean()
    row["f55_seconds_since_first_seen"] = seconds_since(ever.time.min())
    row["f56_orders_20m"] = within(terminal, "20min").invoice_no.nunique()
    row["f57_pair_count"] = (quarter.terminal_id == request.terminal_id).sum()
    row["f60_most_failed_users"] = month.failed_users.max()
    return {name: None if pd.isna(value) is True else value for name, value in row.items()}
