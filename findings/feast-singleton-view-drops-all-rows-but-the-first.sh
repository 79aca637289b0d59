#!/usr/bin/env bash
# Feast 0.68.0: an on-demand feature view with `mode="python"` and `singleton=True` computes only the first row
# of a `get_online_features` call. The other rows get no value, and nothing is raised, so the response has
# columns of different lengths.
#
# Remedy: look up one row at a time, or write the view over lists without `singleton`.
#
# Output seen:
#   three rows at once: {'user_id': [1, 2, 3], 'doubled': [20]}
#   one row at a time: [20, 40, 60]
set -euo pipefail
folder="$(mktemp -d)"
trap 'rm -rf "$folder"' EXIT
cd "$folder"
python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check --no-compile feast==0.68.0

cat >feature_store.yaml <<'YAML'
project: shop
provider: local
registry: registry.db
online_store: { type: sqlite, path: online.db }
entity_key_serialization_version: 3
YAML

cat >check.py <<'PYTHON'
from datetime import datetime, timezone
from typing import Any

import pandas as pd
from feast import Entity, FeatureStore, FeatureView, Field, FileSource, ValueType
from feast.on_demand_feature_view import on_demand_feature_view
from feast.types import Int64

rows = pd.DataFrame({"user_id": [1, 2, 3], "orders": [10, 20, 30], "ts": datetime.now(timezone.utc)})
rows.to_parquet("rows.parquet")
user = Entity(name="user", join_keys=["user_id"], value_type=ValueType.INT64)
source = FileSource(path="rows.parquet", timestamp_field="ts")
stats = FeatureView(name="stats", entities=[user], schema=[Field(name="orders", dtype=Int64)], source=source)


@on_demand_feature_view(sources=[stats], schema=[Field(name="doubled", dtype=Int64)], mode="python", singleton=True)
def derived(inputs: dict[str, Any]) -> dict[str, Any]:
    return {"doubled": 2 * inputs["orders"]}


store = FeatureStore(".")
store.apply([user, stats, derived])
store.write_to_online_store("stats", rows)


def look_up(users):
    return store.get_online_features(["derived:doubled"], [{"user_id": user} for user in users]).to_dict()


together = look_up([1, 2, 3])
print("three rows at once:", together)
separately = [look_up([user])["doubled"][0] for user in [1, 2, 3]]
print("one row at a time:", separately)
assert together == {"user_id": [1, 2, 3], "doubled": [20]} and separately == [20, 40, 60]
PYTHON
venv/bin/python -W ignore check.py
