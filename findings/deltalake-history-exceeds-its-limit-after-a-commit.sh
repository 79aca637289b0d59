#!/usr/bin/env bash
# deltalake 1.7.0: if another writer has committed since a table was opened, `history(1)` returns more than one
# commit. It counts the limit back from the version that was opened, and adds all later commits.
#
# Code that unpacks the single result thus works until a commit lands between opening the table and this call.
#
# Remedy: do not rely on the number of results.
#
# Output seen:
#   before: ['CREATE TABLE']
#   after two more commits: ['WRITE', 'WRITE', 'CREATE TABLE']
set -euo pipefail
folder="$(mktemp -d)"
trap 'rm -rf "$folder"' EXIT
cd "$folder"
python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check --no-compile deltalake==1.7.0 pyarrow==27.0.0

venv/bin/python - <<'PYTHON'
import pyarrow as pa
from deltalake import DeltaTable, write_deltalake

rows = pa.table({"id": [1]})
DeltaTable.create("table", rows.schema)
reader = DeltaTable("table")


def expect(moment, expected):
    found = [commit["operation"] for commit in reader.history(1)]
    print(f"{moment}: {found}")
    assert found == expected, f"expected {expected}"


expect("before", ["CREATE TABLE"])
for _ in range(2):
    write_deltalake("table", rows, mode="append")
expect("after two more commits", ["WRITE", "WRITE", "CREATE TABLE"])
PYTHON
