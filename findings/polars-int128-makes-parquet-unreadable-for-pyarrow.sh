#!/usr/bin/env bash
# Polars 2.2.0, pyarrow 27.0.0, DuckDB 2.0.1: Polars writes a column of type Int128 to Parquet without a warning, and
# pyarrow then cannot read any column of the file, also if it is asked only for the others. DuckDB reads the numbers as
# bytes.
#
# The Parquet schema is ordinary: 16 bytes without a logical type. The cause is the Arrow schema in the metadata of the
# file, where Polars declares an integer of 128 bits, which Arrow does not have.
#
# Remedy: cast the column to Int64 or Decimal before writing.
#
# Output seen:
#   Polars: [(1, 5)]
#   pyarrow, only the column id: Integers with more than 64 bits not implemented
#   DuckDB: 05000000000000000000000000000000
set -euo pipefail
folder="$(mktemp -d)"
trap 'rm -rf "$folder"' EXIT
cd "$folder"
python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check --no-compile polars==2.2.0 pyarrow==27.0.0 duckdb==2.0.1

venv/bin/python - <<'PYTHON'
import duckdb
import polars as pl
import pyarrow as pa
import pyarrow.parquet as pq


def expect(expected, description, found):
    print(f"{description}: {found}")
    assert found == expected, f"expected {expected}"


pl.DataFrame({"id": [1], "total": pl.Series([5], dtype=pl.Int128)}).write_parquet("rows.parquet")
expect([(1, 5)], "Polars", pl.read_parquet("rows.parquet").rows())
try:
    result = pq.read_table("rows.parquet", columns=["id"]).to_pydict()
except pa.ArrowNotImplementedError as error:
    result = str(error)
expect("Integers with more than 64 bits not implemented", "pyarrow, only the column id", result)
expect("05" + "00" * 15, "DuckDB", duckdb.sql("SELECT total FROM 'rows.parquet'").fetchall()[0][0].hex())
PYTHON
