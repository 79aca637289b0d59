"""Reads a shop's purchases, and picks training examples. Replace this file to use your own data."""

from pathlib import Path

import numpy as np
import pandas as pd

FILE = Path(__file__).parents[1] / "data" / "online_retail.parquet"
CANDIDATES = 20


def read_purchases(customers: int | None = None) -> pd.DataFrame:
    """Returns the purchases of four months, moved in time so that the last one was yesterday."""
    lines = pd.read_parquet(FILE).query("quantity > 0 and customer_id.notna()")
    lines = lines.rename(columns={"stock_code": "item_id"}).astype({"customer_id": "int64"})
    # A few orders span two minutes. Their first lines must not give away the later ones.
    lines["time"] = lines.groupby("invoice_no").invoice_time.transform("max")
    yesterday = pd.Timestamp.now("UTC").floor("D") - pd.Timedelta(days=1)
    lines["time"] += yesterday - lines.time.max().floor("D")
    lines = lines[lines.time > yesterday - pd.Timedelta(days=120)]
    lines = lines[lines.customer_id.isin(lines.customer_id.unique()[:customers])]
    # An order can list an item several times, which counts as one purchase.
    purchases = lines.groupby(["customer_id", "item_id", "time"], sort=False, as_index=False)
    return purchases.agg(quantity=("quantity", "sum"), price=("unit_price", "mean"))


def read_catalog() -> pd.DataFrame:
    """The data has no categories, but the shop gives neighbouring codes to related items."""
    codes = pd.read_parquet(FILE, columns=["stock_code"]).stock_code.drop_duplicates()
    return pd.DataFrame({"item_id": codes, "category": codes.str[:4]})


def pick_examples(purchases: pd.DataFrame, items: pd.Index) -> pd.DataFrame:
    """Hides one item of each order among random items that are not in the order."""
    random = np.random.default_rng(0)
    rows = []
    orders = purchases[purchases.item_id.isin(items)].groupby(["time", "customer_id"]).item_id
    for (time, customer_id), basket in orders:
        bought = random.choice(basket)
        others = random.choice(items[~items.isin(basket)], CANDIDATES - 1, replace=False)
        for item_id in random.permutation([bought, *others]).tolist():
            rows.append((time, customer_id, item_id, item_id == bought))
    return pd.DataFrame(rows, columns=["time", "customer_id", "item_id", "bought"])
