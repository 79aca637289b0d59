"""What `atoll import feast` converts returns what Feast computes, or reads the same table."""

import itertools
import math
import subprocess
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import atoll
import duckdb
import numpy as np
import pandas as pd
import pytest
import yaml
from feast import (
    Entity,
    FeatureService,
    FeatureStore,
    FeatureView,
    Field,
    FileSource,
    RedshiftSource,
    RequestSource,
    ValueType,
)
from feast.on_demand_feature_view import on_demand_feature_view
from feast.types import Bool, FeastType, Float64, Int64, String
from server import find_binary

# numpy warns about the logarithm of zero, and Feast about its experimental features.
pytestmark = pytest.mark.filterwarnings("ignore::RuntimeWarning")


def fields(**types: FeastType) -> list[Field]:
    return [Field(name=name, dtype=dtype) for name, dtype in types.items()]


CARD = Entity(name="card", join_keys=["card_id"], value_type=ValueType.INT64)
STATS = FeatureView(
    name="stats",
    entities=[CARD],
    schema=fields(card_id=Int64, spend=Float64, orders=Int64, country=String),
    source=FileSource(path="unused.parquet", timestamp_field="event_time"),
)
PAYMENT = RequestSource(name="payment", schema=fields(amount=Float64))
COMBINATIONS = itertools.product([12.5, 0.0, -3.0, None], [4, 0, None], ["fi", "", None])
ROWS = [
    {"card_id": card_id, "spend": spend, "orders": orders, "country": country}
    for card_id, (spend, orders, country) in enumerate(COMBINATIONS)
]


@on_demand_feature_view(
    sources=[STATS, PAYMENT],
    schema=fields(mean=Float64, size=Float64, capped=Float64, band=String, odd=Bool, abroad=Int64),
)
def with_pandas(inputs: pd.DataFrame) -> pd.DataFrame:
    """Docstrings and comments are skipped."""
    result = pd.DataFrame()
    gap = inputs["amount"] - inputs["stats__spend"]  # a full feature name
    result["mean"] = inputs["spend"] / inputs["orders"]
    result["size"] = np.log(inputs["spend"]) + np.sqrt(gap.abs()) - gap**2
    result["capped"] = np.minimum(inputs["spend"], 10) * np.log1p(inputs["orders"].fillna(1))
    result["band"] = np.where((gap > 0) & ~(inputs["orders"] >= 1), "new", "usual")
    result["odd"] = (inputs["spend"] != inputs["orders"]) | inputs["country"].isna()
    result["abroad"] = (~inputs["country"].isin(["fi", "se"])).astype(int)
    return result


@on_demand_feature_view(
    sources=[STATS, PAYMENT], schema=fields(share=Float64, same=Bool, count=Int64), mode="python"
)
def with_lists(inputs: dict[str, Any]) -> dict[str, Any]:
    spends = inputs["spend"]
    result: dict[str, Any] = {
        "share": [amount / spend if spend else -1.0 for amount, spend in zip(inputs["amount"], spends)],
        "same": [spend == orders for spend, orders in zip(spends, inputs["orders"])],
    }
    result["count"] = [(orders or 7) + 1 for orders in inputs["orders"]]
    return result


@on_demand_feature_view(
    sources=[STATS, PAYMENT], schema=fields(root=Float64, place=String), mode="python", singleton=True
)
def with_one_row(row: dict[str, Any]) -> dict[str, Any]:
    is_known = row["spend"] is not None and row["orders"] not in (-1, 0)
    return {
        "root": math.sqrt(max(row["spend"], row["amount"])) if is_known else 0.0,
        "place": row["country"] or "unknown",
    }


@on_demand_feature_view(sources=[PAYMENT], schema=fields(doubled=Float64))
def request_only(inputs: pd.DataFrame) -> pd.DataFrame:
    return pd.DataFrame({"doubled": inputs["amount"] * 2})


@on_demand_feature_view(sources=[STATS], schema=fields(centered=Float64))
def across_rows(inputs: pd.DataFrame) -> pd.DataFrame:
    return pd.DataFrame({"centered": inputs["spend"] - inputs["spend"].mean()})


def create_repository(folder: Path) -> FeatureStore:
    """Returns a store that keeps `ROWS` in SQLite, so that Atoll has no part in its results."""
    settings = {"project": "imported", "provider": "local", "registry": "registry.db"}
    settings = settings | {"online_store": {"type": "sqlite", "path": str(folder / "online.db")}}
    (folder / "feature_store.yaml").write_text(yaml.safe_dump(settings))
    store = FeatureStore(str(folder))
    services = [
        FeatureService(name="stored", features=[STATS]),
        FeatureService(name="mixed", features=[STATS, with_pandas, with_lists, with_one_row, request_only]),
        FeatureService(name="left_out", features=[STATS, across_rows]),
    ]
    store.apply([CARD, STATS, with_pandas, with_lists, with_one_row, request_only, across_rows, *services])
    rows = pd.DataFrame(ROWS, dtype=object).assign(event_time=datetime.now(UTC))
    store.write_to_online_store("stats", rows)
    return store


def run_import(folder: Path, *options: str) -> tuple[dict[str, Any], str]:
    command = [find_binary(), "import", "feast", folder / "feature_store.yaml", *options]
    result = subprocess.run(command, capture_output=True, text=True)
    assert result.returncode == 0, result.stderr
    return yaml.safe_load(result.stdout), result.stderr


def to_expected(value: object) -> object:
    """Applies the documented differences to a result of Feast."""
    if not isinstance(value, float):
        return value
    return pytest.approx(value, rel=1e-6) if math.isfinite(value) else None


def test_converted_views_return_what_feast_computes(address: str, tmp_path: Path) -> None:
    store = create_repository(tmp_path)
    stored_only, _ = run_import(tmp_path, "--skip-on-demand")
    assert stored_only["services"] == [
        {
            "name": "stored",
            "tags": ["feast:name=stored"],
            "features": [f"stats:{field.name}" for field in STATS.features],
            "add_columns": True,
        }
    ]
    definitions, notes = run_import(tmp_path)
    assert '"across_rows" was not imported: it uses `.mean()`' in notes
    assert '"left_out" was not imported' in notes
    assert notes.count("was not imported:") == 2, notes

    # The last card has no row.
    requests = [{"card_id": card_id, "amount": 5.0} for card_id in range(len(ROWS) + 1)]
    with atoll.Client(address, project="imported") as client:
        # An import can add the on-demand views later, and can be repeated.
        for file in stored_only, definitions, definitions:
            client.apply(file)
        client.write("stats", ROWS)
        found = client.lookup("mixed", rows=pd.DataFrame(requests), timeout=30).to_dict()
        alone = client.lookup("request_only", rows={"amount": [5.0]}, timeout=30).to_dict()
        assert alone == {"computed:doubled": [10.0]}

    service = store.get_feature_service("mixed")
    # Feast passes only the first row to a singleton function. The second row keeps the columns numeric:
    # if all values of a column are missing, pandas gets `None` instead of NaN.
    for index, request in enumerate(requests):
        answer = store.get_online_features(service, [request, requests[0]]).to_dict()
        expected = {name: to_expected(values[0]) for name, values in answer.items() if name not in request}
        actual = {name.partition(":")[2]: values[index] for name, values in found.items()}
        assert actual == expected, request


@pytest.mark.parametrize("origin", [{"table": "cards", "schema": "main"}, {"query": "SELECT * FROM cards;"}])
def test_table_or_query_of_a_batch_source_can_be_synced(address, tmp_path, origin):
    source = RedshiftSource(
        name="cards",
        timestamp_field="day",
        created_timestamp_column="created",
        field_mapping={"total": "Spend"},
        **origin,
    )
    view = FeatureView(
        name="Cards", entities=[CARD], schema=fields(card_id=Int64, Spend=Float64), source=source
    )
    # `apply` would connect to Redshift.
    create_repository(tmp_path).registry.apply_feature_view(view, "imported")
    definitions, notes = run_import(tmp_path, "--skip-on-demand")
    assert "set `ready_after`" in notes
    assert [view["name"] for view in definitions["views"] if "batch" in view] == ["cards"]

    day = datetime.now(UTC) - timedelta(days=3)
    definitions["project"] = f"from_{next(iter(origin))}"
    with duckdb.connect() as warehouse, atoll.Client(address, project=definitions["project"]) as client:
        rows = "VALUES (1, 20.0, $1::TIMESTAMPTZ, 2), (1, 10.0, $1::TIMESTAMPTZ, 1)"
        warehouse.execute(
            f"CREATE TABLE cards AS FROM ({rows}) AS rows (card_id, total, day, created)", [day]
        )
        client.apply(definitions)
        client.sync({"warehouse": warehouse}, period=day)
        assert client.lookup(features=["cards:spend"], rows={"card_id": [1]}).to_dict() == {
            "cards:spend": [20.0]
        }
