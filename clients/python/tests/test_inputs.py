"""Missing values and exact values, in the forms that libraries give them."""

from datetime import UTC, date, datetime
from decimal import Decimal
from fractions import Fraction
from typing import Any
from uuid import UUID

import numpy as np
import pandas as pd
import polars as pl
import pyarrow as pa
import pytest

import atoll

LARGE = 2**62 + 3
DAY = date(2025, 3, 9)
MIDNIGHT = datetime(2025, 3, 9, tzinfo=UTC)
NAN = float("nan")
TIMES = np.array(["2025-03-09", "NaT"], "datetime64[s]")

TYPES = {
    "count": "int64",
    "amount": "float64",
    "flag": "bool",
    "text": "string",
    "blob": "bytes",
    "time": "timestamp",
    "counts": "list<int64>",
    "amounts": "list<float64>",
    "texts": "list<string>",
    "times": "list<timestamp>",
    "pair": "vector<float32, 2>",
}


@pytest.fixture(scope="module")
def client(address: str) -> Any:
    features = [{"name": name, "type": kind} for name, kind in TYPES.items()]
    with atoll.Client(address, project="inputs", time_zone="UTC") as client:
        client.apply(
            {
                "project": "inputs",
                "entities": [
                    {"name": "row", "keys": [{"name": "id", "type": "int64"}]},
                    {"name": "day", "keys": [{"name": "day", "type": "timestamp"}]},
                ],
                "views": [
                    {"name": "all", "entity": "row", "features": features},
                    {"name": "daily", "entity": "day", "features": features[:1]},
                ],
            }
        )
        yield client


def store(client: atoll.Client, feature: str, column: Any, **options: Any) -> list[Any]:
    ids = list(range(len(column)))
    written = client.write("all", {"id": ids, feature: column}, **options)
    result = client.lookup(
        features=[f"all:{feature}"], rows={"id": ids}, consistency_token=written.consistency_token, timeout=10
    )
    return result.to_dict()[f"all:{feature}"]


def mask_last(values: Any, dtype: Any = None) -> Any:
    array = np.ma.array(values, dtype)
    array[-1] = np.ma.masked
    return array


@pytest.mark.parametrize(
    ("feature", "column", "first"),
    [
        ("count", mask_last([LARGE, 7]), LARGE),
        ("count", mask_last([4, 0.5]), 4),
        ("count", list(mask_last([4, 7])), 4),
        ("count", [LARGE, np.float32("nan")], LARGE),
        ("count", list(pa.array([LARGE, None])), LARGE),
        ("amount", mask_last([0.25, 7]), 0.25),
        ("flag", mask_last([False, True]), False),
        ("text", mask_last(["a", "b"]), "a"),
        ("text", mask_last(["a", 5], object), "a"),
        ("time", mask_last(["2025-03-09", "2025-03-10"], "datetime64[D]"), MIDNIGHT),
        ("time", list(TIMES), MIDNIGHT),
        ("time", [MIDNIGHT, pd.NaT], MIDNIGHT),
        ("pair", mask_last([[1, 2], [3, 4]]), [1, 2]),
        ("counts", mask_last([[1, 2], [3, 4]]), [1, 2]),
        ("pair", pl.Series([[1, 2], None], dtype=pl.Array(pl.Float32, 2)), [1, 2]),
        ("amount", pd.Series([0.25, NAN]), 0.25),
        ("amount", pd.Series([0.25, NAN], dtype="float32"), 0.25),
        ("amount", pd.Series([0.25, NAN], dtype=object), 0.25),
        ("amount", pd.Series([0.25, NAN], dtype="category"), 0.25),
        ("amount", pd.Series([0.25, NAN], dtype="Sparse[float]"), 0.25),
    ],
)
def test_missing_value_is_null(client: atoll.Client, feature: str, column: Any, first: object) -> None:
    assert store(client, feature, column) == [first, None]


def test_nan_from_pandas_is_skipped_like_other_nulls(client: atoll.Client) -> None:
    store(client, "amount", [1.0, 2.0])
    assert store(client, "amount", pd.Series([3.0, NAN]), nulls="skip", on_rejected="skip") == [3.0, 2.0]


@pytest.mark.parametrize(
    ("feature", "column"),
    [
        ("counts", [np.array([1]), mask_last([2, 3])]),
        ("counts", [[], [2, None]]),
        ("counts", [[], mask_last([2])]),
        ("amounts", [[1.0], [2.0, np.ma.masked]]),
        ("amounts", [[1.0], pl.Series([2.0, None])]),
        ("amounts", pa.array([[1.0], [None, 2.0]])),
        ("texts", [["a"], mask_last(["b", "c"])]),
        ("times", [TIMES[:1], TIMES]),
        ("times", [[MIDNIGHT], [pd.NaT]]),
        ("times", np.array([TIMES[[0, 0]], TIMES])),
        ("pair", np.ma.array([[1, 2], [3, 4]], mask=[[False, False], [False, True]])),
        ("pair", pl.Series([[1, 2], [None, 4]], dtype=pl.Array(pl.Float32, 2))),
        ("pair", pl.Series([[1, 2], [None, 4]], dtype=pl.Array(pl.Int64, 2))),
        ("pair", pa.array([[1, 2], [None, 4]], pa.list_(pa.float32(), 2))),
    ],
)
def test_missing_element_is_refused(client: atoll.Client, feature: str, column: Any) -> None:
    with pytest.raises(atoll.InvalidArgument, match=f"{feature} .* row 1 has a missing element"):
        store(client, feature, column)


def test_masked_keys_and_event_times_are_no_values(client: atoll.Client) -> None:
    with pytest.raises(atoll.InvalidArgument, match="no value in row 1"):
        client.write("all", {"id": mask_last([1, 2]), "count": [1, 2]})
    client.write("all", {"id": 2, "count": 2})
    result = client.lookup(features=["all:count"], rows={"id": mask_last([2, 2])})
    assert result.to_dict() == {"all:count": [2, None]}
    for times in (mask_last(TIMES[[0, 0]]), list(TIMES)):
        with pytest.raises(atoll.InvalidArgument, match="no event time in row 1"):
            client.write("all", {"id": [1, 2], "count": [1, 2], "event_time": times})


@pytest.mark.parametrize(
    ("feature", "column", "expected"),
    [
        ("count", [Decimal(LARGE), Decimal("5.00"), None], [LARGE, 5, None]),
        ("count", pa.array([Decimal(LARGE)], pa.decimal128(38, 0)), [LARGE]),
        ("count", pl.Series([Decimal(LARGE)]), [LARGE]),
        ("count", [LARGE, 2.0, np.uint64(3), Fraction(8, 2)], [LARGE, 2, 3, 4]),
        ("count", np.array([3], "float16"), [3]),
        ("counts", [np.array([LARGE]), np.array([1], "uint64")], [[LARGE], [1]]),
        ("counts", [[Decimal(LARGE)], pd.Series([1, 2])], [[LARGE], [1, 2]]),
        ("amount", [Decimal("0.1"), 2**70], [0.1, 2.0**70]),
        ("time", [DAY, None], [MIDNIGHT, None]),
        ("time", pl.Series([DAY, None]), [MIDNIGHT, None]),
        ("time", pa.array([DAY, None]), [MIDNIGHT, None]),
        ("times", [[DAY]], [[MIDNIGHT]]),
        ("blob", [bytearray(b"a"), memoryview(b"b"), UUID(int=0)], [b"a", b"b", bytes(16)]),
        ("text", [UUID(int=1)], ["00000000-0000-0000-0000-000000000001"]),
    ],
)
def test_exact_value_is_accepted(client: atoll.Client, feature: str, column: Any, expected: Any) -> None:
    assert store(client, feature, column) == expected


@pytest.mark.parametrize(
    ("feature", "value"),
    [
        ("count", Decimal("1.000000000000000000001")),
        ("count", Decimal(2**63)),
        ("count", Decimal("Infinity")),
        ("count", np.float32(2**24)),
        ("count", np.timedelta64(5, "s")),
        ("flag", Decimal(2)),
        ("amount", Decimal("1e400")),
        ("amount", 10**400),
        ("amounts", np.zeros((2, 2))),
    ],
)
def test_value_that_would_change_is_refused(client: atoll.Client, feature: str, value: object) -> None:
    with pytest.raises(atoll.InvalidArgument, match=f"{feature} has type"):
        store(client, feature, [value, None])


def test_dates_are_keys_and_event_times(client: atoll.Client) -> None:
    token = client.write("daily", {"day": DAY, "count": 6}, event_time=DAY).consistency_token
    for day in (DAY, MIDNIGHT, TIMES[0]):
        result = client.lookup(
            features=["daily:count"],
            shared={"day": day},
            consistency_token=token,
            event_times=True,
            timeout=10,
        )
        assert (result["daily:count"][0], result.event_times[0, 0]) == (6, TIMES[0])


@pytest.mark.parametrize("base", [pd.DataFrame, pl.DataFrame])
def test_subclass_of_a_frame_is_a_frame(client: atoll.Client, base: type) -> None:
    frame = type("Orders", (base,), {"__module__": "shop.frames"})({"id": [1], "count": [2]})
    written = client.write("all", frame)
    assert written.accepted == 1 and isinstance(written.rejected, base)
