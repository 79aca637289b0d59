"""Reads a shop's invoices, and labels its orders. Replace this file to use your own data."""

from pathlib import Path

import pandas as pd

FILE = Path(__file__).parents[1] / "data" / "online_retail.parquet"
# An order's label is known only after this time, as with chargebacks.
LABEL_DELAY = pd.Timedelta(days=14)


def read_invoices(customers=None):
    """Returns a year of orders and refunds, moved in time so that the last one was yesterday."""
    lines = pd.read_parquet(FILE).dropna(subset="customer_id").astype({"customer_id": "int64"})
    lines = lines[lines.customer_id.isin(lines.customer_id.unique()[:customers])]
    yesterday = pd.Timestamp.now("UTC").floor("D") - pd.Timedelta(days=1)
    lines = lines.assign(
        time=lines.invoice_time + (yesterday - lines.invoice_time.max().floor("D")),
        kind=lines.invoice_no.str.startswith("C").map({False: "order", True: "refund"}),
        amount=lines.quantity.abs() * lines.unit_price,
    ).sort_values("time", kind="stable")
    invoices = lines.groupby("invoice_no").agg(
        customer_id=("customer_id", "first"),
        kind=("kind", "first"),
        amount=("amount", "sum"),
        lines=("amount", "size"),
        first_item=("stock_code", "first"),
        time=("time", "max"),
    )
    invoices["is_refunded"] = invoices.index.isin(find_refunded_orders(lines))
    return invoices.reset_index()


def find_refunded_orders(lines):
    """A refund does not name its order, so take the customer's previous order of the same item."""
    refunds = lines[lines.kind == "refund"].drop(columns="invoice_no")
    orders = lines[lines.kind == "order"]
    keys = ["customer_id", "stock_code"]
    return pd.merge_asof(refunds, orders, on="time", by=keys, tolerance=LABEL_DELAY).invoice_no
