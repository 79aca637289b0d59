"""Reads a shop's purchases, and picks training examples. Replace this file to use your own data."""

from pathlib import Path

import numpy as np
import pandas as pd

FILE = Path(__file__).parents[1] / "data" / "online_retail.parquet"
CANDIDATES = 20


def read_purchases(customers=None):
    """Returns the purchases of four months, moved in time so that the last one was yesterday."""
    lines = pd.read_parquet(FILE).query("quantity > 0 and customer_id.notna()")
    lines = lines.rename(columns={"stock_code": "item_id"}).astype({"customer_id": "int64"})
    # A few orders span two minutes. Their first lines must not give away the later ones.
    lines["time"] = lines.groupby("invoice_no").invoice_time.transform("max")
    yesterday = pd.Timestamp.now("UTC").floor("D") - pd.Timedelta(days=1)
    lines["time"] += yesterday - lines.time.max().floor("D")
    lines = lines[lines.time > yesterday - pd.Timedelta(days=120)]
    lines = lines[lines.customer_id.isin(lines.customer_id.unique()[:customers])]
    # The data has no categories, but the shop gives neighbouring codes to related items.
    lines["category"] = lines.item_id.str[:4]
    return lines[["customer_id", "item_id", "category", "time"]].drop_duplicates()


def pick_examples(purchases, items):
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
