"""A store whose gateway requires mutual TLS."""

from __future__ import annotations

from collections.abc import Callable
from datetime import UTC, datetime
from pathlib import Path

import pandas as pd
from feast import Entity, FeatureStore, FeatureView, Field, FileSource, ValueType
from feast.types import Int64
from secure_server import run_mutual_tls_server


def test_store_presents_its_client_certificate(
    new_store: Callable[..., FeatureStore], tmp_path: Path
) -> None:
    user = Entity(name="user", join_keys=["user_id"], value_type=ValueType.INT64)
    source = FileSource(name="rows", path="rows.parquet", timestamp_field="at")
    schema = [Field(name="user_id", dtype=Int64), Field(name="level", dtype=Int64)]
    view = FeatureView(name="profile", entities=[user], schema=schema, source=source)
    rows = pd.DataFrame({"user_id": [1], "level": [7], "at": [datetime.now(UTC)]})
    with run_mutual_tls_server(tmp_path) as connection:
        store = new_store(**connection)
        store.apply([user, view])
        store.write_to_online_store("profile", rows)
        assert store.get_online_features(["profile:level"], [{"user_id": 1}]).to_dict()["level"] == [7]
