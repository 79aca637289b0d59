"""A part of the sample shop's transactions, with the further columns and tables that the features need.

The invoices, customers, countries, items, titles, quantities, prices, cancellations and the intervals between
invoices are real. The shop recorded nothing else, so the other columns are derived from those. One line of an
invoice stands for a purchase, a payment, a click or a login, and a cancellation for a failure or a fraud.
"""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path

import numpy as np
import pandas as pd

FILE = Path(__file__).parents[4] / "examples/data/online_retail.parquet"
ITEMS = 150
CUSTOMERS = 60
LIVE_INVOICES = 16
# Lines are dated just after a full minute, so no line has the time at which a row becomes known.
CATALOG_DELAY = pd.Timedelta(seconds=90)

KEYS = ["customer_id", "item_id", "invoice_no", "terminal_id", "address"]
REQUEST = ["latitude", "longitude", "card", "card_age", "day_number"]


@dataclass
class ShopData:
    past_lines: pd.DataFrame
    # The last invoices, which get their times when they are written.
    live_lines: pd.DataFrame
    catalog: pd.DataFrame
    profiles: pd.DataFrame


def read_shop(end: pd.Timestamp) -> ShopData:
    """Moves the data in time, so that the last of the past lines is two minutes older than `end`."""
    lines = derive_columns(select_lines())
    is_live = lines.invoice_no.isin(lines.invoice_no.unique()[-LIVE_INVOICES:])
    lines["time"] += end - pd.Timedelta(minutes=2) - lines.time[~is_live].max()
    past, live = lines[~is_live].drop(columns="country"), lines[is_live].drop(columns="country")
    return ShopData(past, live, derive_catalog(past), derive_profiles(lines))


def select_lines() -> pd.DataFrame:
    """Keeps the best sellers that some regular customers bought, so that a key has many events."""
    lines = pd.read_parquet(FILE).dropna(subset="customer_id").astype({"customer_id": "int64"})
    names = {"stock_code": "item_id", "description": "memo", "unit_price": "price", "invoice_time": "time"}
    lines = lines.rename(columns=names)
    lines = lines[lines.item_id.isin(lines.groupby("item_id").size().nlargest(ITEMS).index)]
    invoices = lines.groupby("customer_id").invoice_no.nunique()
    regulars = invoices[invoices.between(15, 60)].sample(CUSTOMERS, random_state=3).index
    return lines[lines.customer_id.isin(regulars)].sort_values("time", kind="stable", ignore_index=True)


def derive_columns(lines: pd.DataFrame) -> pd.DataFrame:
    number = lines.invoice_no.str[-6:].astype("int64")
    day_number = (lines.time - lines.time.min()).dt.days
    return lines.assign(
        # The data has only minutes. Milliseconds keep the lines of a minute in the order of the file.
        time=lines.time + pd.to_timedelta(lines.groupby("time").cumcount(), "ms"),
        category=lines.memo.str.split().str[-1],
        clicked=lines.quantity >= 12,
        terminal_id=number % 5,
        address="10.0.0." + ((lines.customer_id + number % 2) % 12).astype(str),
        latitude=50 + number % 37 / 10,
        longitude=-2 + number % 29 / 10,
        card=(3 + lines.customer_id % 4).astype(str) + lines.customer_id.astype(str),
        card_age=day_number + lines.customer_id % 3,
        day_number=day_number,
    )


def derive_catalog(lines: pd.DataFrame) -> pd.DataFrame:
    """An item's first sale in each 30 days sets its title and price. Its very first sale finds no row."""
    rows = lines.groupby(["item_id", lines.day_number // 30]).head(1)
    return pd.DataFrame(
        {
            "item_id": rows.item_id,
            "title": rows.memo.str.split().str.join(" "),
            "department": rows.item_id.str[:3],
            "list_price": rows.price,
            # Atoll refuses to load lines that are older than the catalog's whole history.
            "time": rows.time.mask(rows.time == rows.time.min(), rows.time - pd.Timedelta(days=1)),
        }
    )


def derive_profiles(lines: pd.DataFrame) -> pd.DataFrame:
    rows = lines.drop_duplicates("customer_id")
    return pd.DataFrame(
        {
            "customer_id": rows.customer_id,
            "country": rows.country,
            "age": 18 + rows.customer_id % 60,
            "employer": np.array(["Heart", "Retrospot", "Vintage"])[rows.customer_id % 3],
            "rate": rows.customer_id % 100 / 100,
            "card_expires_at": rows.time + pd.Timedelta(days=730),
            "time": lines.time.min() - pd.Timedelta(days=1),
        }
    )


def derive_invoices(lines: pd.DataFrame) -> pd.DataFrame:
    rows = lines.drop_duplicates("invoice_no")
    return pd.DataFrame({"invoice_no": rows.invoice_no, "buyer": rows.customer_id, "time": rows.time})


def derive_payments(lines: pd.DataFrame) -> pd.DataFrame:
    """Each invoice is paid just after its last line. The payment of a cancellation fails."""
    rows = lines.drop_duplicates("invoice_no", keep="last")
    failed = rows.invoice_no.str.startswith("C")
    time = rows.time + pd.Timedelta(microseconds=1)
    return pd.DataFrame({"invoice_no": rows.invoice_no, "failed": failed, "time": time})


def draw_requests(lines: pd.DataFrame, others: pd.DataFrame) -> pd.DataFrame:
    """Makes a request like each line. Its place, its query and every third item come from other lines."""
    lines = lines.reset_index(drop=True)
    others = others.sample(len(lines), random_state=1, ignore_index=True)
    return lines[[*KEYS, *REQUEST, "time"]].assign(
        item_id=lines.item_id.where(lines.index % 3 > 0, others.item_id),
        latitude=others.latitude,
        longitude=others.longitude,
        value=lines.quantity * lines.price,
        query=(others.memo + " " + lines.category).str.split().str.join(" ").str.title(),
    )


def draw_examples(lines: pd.DataFrame) -> pd.DataFrame:
    """Returns requests at the time of a line, or up to a week later. Rare kinds of lines get their own."""
    cancelled = lines[lines.invoice_no.str.startswith("C")]
    kinds = [(lines, 100), (cancelled, 30), (lines.tail(200), 20), (lines.head(50), 5)]
    examples = draw_requests(pd.concat(kind.sample(count, random_state=2) for kind, count in kinds), lines)
    minutes = [0, 0, 0, 1, 8, 11, 25, 50, 64, *range(8 * 60, 7 * 24 * 60, 20 * 60)]
    delays = pd.to_timedelta(np.random.default_rng(0).choice(minutes, len(examples)), "min")
    return examples.assign(time=(examples.time + delays).clip(upper=lines.time.max()))
