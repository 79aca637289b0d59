"""Fills the table `invoices` of the PostgreSQL database in $WAREHOUSE with a year of a real shop."""

import argparse
import os
from pathlib import Path

import adbc_driver_postgresql.dbapi
import pandas as pd
import pyarrow as pa

FILE = Path(__file__).parents[1] / "data" / "online_retail.parquet"


def read_invoices(days: int) -> pd.DataFrame:
    """Returns the orders and refunds of the last days, moved in time so that the last one was yesterday."""
    lines = pd.read_parquet(FILE).dropna(subset="customer_id").astype({"customer_id": "int64"})
    today = pd.Timestamp.now("UTC").floor("D")
    lines["time"] = lines.invoice_time + (today - lines.invoice_time.max().ceil("D"))
    lines["amount"] = lines.quantity * lines.unit_price
    recent = lines[lines.time >= today - pd.Timedelta(days=days)]
    return recent.groupby("invoice_no", as_index=False).agg(
        customer_id=("customer_id", "first"), time=("time", "max"), amount=("amount", "sum")
    )


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--days", type=int, default=365, help="use only the last days")
    invoices = pa.table(read_invoices(parser.parse_args().days))
    with (
        adbc_driver_postgresql.dbapi.connect(os.environ["WAREHOUSE"]) as warehouse,
        warehouse.cursor() as cursor,
    ):
        cursor.adbc_ingest("invoices", invoices)
        cursor.execute("CREATE INDEX ON invoices (customer_id, time)")
        warehouse.commit()
    print(f"created the table invoices with {len(invoices):,} rows")
