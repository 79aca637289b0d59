#!/usr/bin/env bash
# pandas 3.1.2, pyarrow 27.0.0: a frame that is indexed by evenly spaced ids, written with
# `to_parquet(partition_cols=…)` and read back, has its ids attached to other rows. There is no error or warning.
#
# `set_index` makes a RangeIndex of a column of evenly spaced integers. Such an index is not stored as a column: every
# file of the folder describes the range of the whole frame in its metadata. The reader joins the files in the order of
# their folders, and numbers the rows anew. With ids that are not evenly spaced, the same code is right.
#
# Remedy: write with `index=True`, or `reset_index()` first. A reader of single files must not trust the range unless
# its length is the number of rows in the file.
#
# Output seen:
#   ids 1 2 3 4: {1: 20, 2: 40, 3: 10, 4: 30}
#   ids 1 2 3 5: {1: 10, 2: 20, 3: 30, 5: 50}
#   ids 1 2 3 4, index=True: {1: 10, 2: 20, 3: 30, 4: 40}
set -euo pipefail
folder="$(mktemp -d)"
trap 'rm -rf "$folder"' EXIT
cd "$folder"
python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check --no-compile pandas==3.1.2 pyarrow==27.0.0

venv/bin/python - <<'PYTHON'
import tempfile

import pandas as pd


def expect(expected, description, ids, **options):
    """Each row's value is ten times its id."""
    frame = pd.DataFrame({"id": ids, "value": [10 * id for id in ids], "country": ["US", "DE", "US", "DE"]})
    folder = tempfile.mkdtemp(dir=".")
    frame.set_index("id").to_parquet(folder, partition_cols=["country"], **options)
    found = pd.read_parquet(folder)["value"].sort_index().to_dict()
    print(f"{description}: {found}")
    assert found == expected, f"expected {expected}"


expect({1: 20, 2: 40, 3: 10, 4: 30}, "ids 1 2 3 4", [1, 2, 3, 4])
expect({1: 10, 2: 20, 3: 30, 5: 50}, "ids 1 2 3 5", [1, 2, 3, 5])
expect({1: 10, 2: 20, 3: 30, 4: 40}, "ids 1 2 3 4, index=True", [1, 2, 3, 4], index=True)
PYTHON
