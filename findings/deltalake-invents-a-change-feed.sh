#!/usr/bin/env bash
# deltalake 1.7.0: `load_cdf` refuses a table without a change data feed if the range begins at version 0, but for
# later versions it returns changes that it derives from the replaced files: a deletion of one row then appears as
# deletions of all rows of its file, and insertions of the others.
#
# A job that reads increments thus works until it applies these rows in another order, or counts them.
#
# Remedy: check the table property delta.enableChangeDataFeed before reading the feed.
#
# Output seen:
#   from version 0: DeltaError
#   from version 1: [(1, 'delete'), (1, 'insert'), (2, 'delete'), (3, 'delete'), (3, 'insert')]
set -euo pipefail
folder="$(mktemp -d)"
trap 'rm -rf "$folder"' EXIT
cd "$folder"
python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check --no-compile deltalake==1.7.0 pyarrow==27.0.0

venv/bin/python - <<'PYTHON'
import pyarrow as pa
from deltalake import DeltaTable, write_deltalake
from deltalake.exceptions import DeltaError


def expect(expected, version):
    try:
        rows = pa.table(DeltaTable("table").load_cdf(starting_version=version)).to_pylist()
        found = sorted((row["id"], row["_change_type"]) for row in rows)
    except DeltaError:
        found = "DeltaError"
    print(f"from version {version}: {found}")
    assert found == expected, f"expected {expected}"


write_deltalake("table", pa.table({"id": [1, 2, 3]}))
DeltaTable("table").delete("id = 2")
expect("DeltaError", 0)
expect([(1, "delete"), (1, "insert"), (2, "delete"), (3, "delete"), (3, "insert")], 1)
PYTHON
