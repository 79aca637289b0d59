"""Conversions of lookup results, with a server."""

from datetime import UTC, datetime
from functools import partial
from typing import Literal

import numpy as np
import pandas as pd
import polars as pl
import pytest

import atoll


@pytest.fixture(scope="module")
def result(address: str) -> atoll.LookupResult:
    """One user and three items, of which the last does not exist."""
    with atoll.Client(address, project="lab") as client:
        user = client.write("profile", {"user_id": 7, "orders": 3, "spend": None})
        rows = [
            {"code": "a", "units": 5, "price": 1.5, "taste": [1, 2]},
            {"code": "b", "units": None, "price": 2.5, "taste": [3, 4]},
        ]
        items = client.write("sales", rows, consistency_token=user.consistency_token)
        return client.lookup(
            "ranking_v1",
            shared={"user_id": 7},
            rows={"code": ["a", "b", "c"]},
            consistency_token=items.consistency_token,
            timeout=5,
        )


NAN = float("nan")


def test_matrix_has_the_order_of_the_service_and_nan_for_missing_values(result: atoll.LookupResult) -> None:
    expected = [
        [3, NAN, 5, 1.5, 1, 2],
        [3, NAN, NAN, 2.5, 3, 4],
        [3, NAN, NAN, 9.5, NAN, NAN],
    ]
    matrix = result.to_numpy()
    assert matrix.dtype == np.float64 and matrix.flags.c_contiguous
    np.testing.assert_array_equal(matrix, np.array(expected, "float32"))
    assert result.matrix_columns == [
        "profile:orders",
        "profile:spend",
        "sales:units",
        "sales:price",
        "sales:taste[0]",
        "sales:taste[1]",
    ]
    np.testing.assert_array_equal(
        result.to_numpy("float64", columns=["sales:units", "profile:orders"], missing=-1),
        [[5, 3], [-1, 3], [-1, 3]],
    )


def test_statuses_say_why_a_value_is_missing(result: atoll.LookupResult) -> None:
    present, null, not_found = atoll.Status.PRESENT, atoll.Status.NULL_VALUE, atoll.Status.NOT_FOUND
    assert result.statuses.tolist() == [
        [present, null, present, present, present],
        [present, null, null, present, present],
        [present, null, not_found, not_found, not_found],
    ]
    assert np.argwhere(result.defaulted).tolist() == [[2, 3]]


def test_frames_keep_exact_types(result: atoll.LookupResult) -> None:
    pandas_frame = result.to_pandas()
    assert pandas_frame["sales:units"].dtype == "Int64"
    assert pandas_frame["profile:orders"].dtype == "Int64"
    assert pandas_frame["sales:units"].tolist() == [5, pd.NA, pd.NA]
    polars_frame = result.to_polars()
    assert polars_frame.schema["sales:units"] == pl.Int64
    assert polars_frame["sales:taste"].to_list() == [[1, 2], [3, 4], None]
    expected = result.to_dict()
    assert expected["sales:price"] == [1.5, 2.5, 9.5]
    assert polars_frame.to_dict(as_series=False) == expected
    assert result.to_arrow().to_pydict() == expected


def test_frames_have_all_types(client: atoll.Client) -> None:
    now = pd.Timestamp("2026-06-01T12:00Z")
    row = {"active": True, "country": "AT", "secret": b"x", "seen_at": now, "recent": ["a"], "counts": [1]}
    written = client.write("profile", {"user_id": 8, **row})
    result = client.lookup(
        features=["profile:*"],
        rows={"user_id": [8, 9]},
        consistency_token=written.consistency_token,
        defaults=False,
        timeout=5,
    )
    expected = result.to_dict()
    assert expected["profile:country"] == ["AT", None]
    assert result.to_arrow().to_pydict() == expected
    assert result.to_polars().to_dict(as_series=False) == expected
    frame = result.to_pandas()
    assert frame["profile:seen_at"].tolist() == [now, pd.NaT]
    assert frame["profile:active"].tolist() == [True, pd.NA]
    assert frame["profile:recent"].tolist() == [["a"], None]
    with pytest.raises(atoll.InvalidArgument, match=r"profile:country \(string\)"):
        result.to_numpy()


def test_only_a_shared_entity_is_one_row(client: atoll.Client, result: atoll.LookupResult) -> None:
    one = client.lookup(features=["profile:orders"], shared={"user_id": 7})
    assert one.to_numpy().tolist() == [[3]]
    none = client.lookup("ranking_v1", shared={"user_id": 7}, rows={"code": []})
    assert none.to_numpy().shape == (0, 6)
    assert len(none.to_pandas()) == len(none.to_polars()) == 0


def test_functions_add_features(result: atoll.LookupResult) -> None:
    more = result.with_features(revenue=lambda r: r["sales:units"] * r["sales:price"])
    assert more.to_numpy()[0, -1] == 7.5
    assert more.to_dict()["revenue"] == [7.5, None, None]
    assert more.columns == [*result.columns, "revenue"]
    with pytest.raises(atoll.InvalidArgument, match="revenue"):
        result.with_features(revenue=lambda r: [1, 2])


def assert_equal_results(matrix: atoll.LookupResult, columns: atoll.LookupResult, dtype: str) -> None:
    assert matrix.to_numpy(dtype).dtype == dtype
    np.testing.assert_array_equal(matrix.to_numpy(dtype), columns.to_numpy(dtype))
    np.testing.assert_array_equal(matrix.to_numpy(dtype, missing=-1), columns.to_numpy(dtype, missing=-1))
    np.testing.assert_array_equal(matrix.statuses, columns.statuses)
    np.testing.assert_array_equal(matrix.defaulted, columns.defaulted)
    np.testing.assert_array_equal(matrix.event_times, columns.event_times)
    assert matrix.matrix_columns == columns.matrix_columns
    first, last = columns.columns[0], columns.columns[-1]
    np.testing.assert_array_equal(
        matrix.to_numpy(dtype, columns=[last, first], missing=-1),
        columns.to_numpy(dtype, columns=[last, first], missing=-1),
    )


@pytest.mark.parametrize("dtype", ["float32", "float64"])
def test_matrix_response_has_the_same_numbers(
    client: atoll.Client, dtype: Literal["float32", "float64"]
) -> None:
    rows = [
        {
            "user_id": 701,
            "orders": 2**53 + 1,  # not exact in any of the types
            "level": -7,
            "spend": 0.1,
            "ratio": 0.5,
            "active": True,
            "embedding": [1, NAN, 3, 4.5],
            "small": [-128, 127],
            "half": [0.1, -2],
        },
        {"user_id": 702, "orders": None, "spend": NAN, "ratio": None, "active": False},
    ]
    token = client.write("profile", rows).consistency_token
    names = [f"profile:{name}" for name in rows[0] if name != "user_id"]
    lookup = partial(client.lookup, event_times=True, consistency_token=token, timeout=5)
    one_row_each = {"features": names, "rows": {"user_id": [701, 702, 703]}}
    matrix = lookup(**one_row_each, matrix=dtype)
    assert_equal_results(matrix, lookup(**one_row_each), dtype)
    assert matrix.to_numpy()[0, 5:].tolist() == [
        1,
        pytest.approx(NAN, nan_ok=True),
        3,
        4.5,
        -128,
        127,
        0.0999755859375,
        -2,
    ]
    assert np.isnan(matrix.to_numpy()[2, 1:]).all() and matrix["profile:orders"][2] == 0

    with_items = {"shared": {"user_id": 701}, "rows": {"code": ["a", "b", "c"]}}
    assert_equal_results(
        lookup("ranking_v1", **with_items, matrix=dtype), lookup("ranking_v1", **with_items), dtype
    )
    only_shared = {"features": names, "shared": {"user_id": 701}}
    assert_equal_results(lookup(**only_shared, matrix=dtype), lookup(**only_shared), dtype)


def test_matrix_response_can_be_a_frame(client: atoll.Client) -> None:
    client.write("sales", {"code": "m", "units": 3, "taste": [1, 2]})
    result = client.lookup(
        features=["sales:units", "sales:taste"], rows={"code": ["m", "n"]}, matrix="float32"
    )
    assert result.to_polars().schema["sales:units"] == pl.Float32
    assert result.to_dict() == {"sales:units": [3, None], "sales:taste": [[1, 2], None]}
    assert result.to_arrow().to_pydict() == result.to_dict()
    empty = client.lookup("ranking_v1", shared={"user_id": 7}, rows={"code": []}, matrix="float32")
    assert empty.to_numpy().shape == (0, 6) and len(empty.to_pandas()) == 0


def test_matrix_is_not_rounded_by_default(client: atoll.Client) -> None:
    row = {"spend": 19.99, "level": 2**24 + 1, "ratio": 0.5, "active": True, "half": [1, 2]}
    token = client.write("profile", {"user_id": 721, **row}).consistency_token
    names = [f"profile:{name}" for name in row]
    lookup = partial(
        client.lookup, features=names, shared={"user_id": 721}, consistency_token=token, timeout=5
    )
    for result in (lookup(), lookup(matrix="float64")):
        assert result.to_numpy().tolist() == [[19.99, 2**24 + 1, 0.5, 1, 1, 2]]
    assert lookup().to_numpy(columns=["profile:level"]).tolist() == [[2**24 + 1]]
    narrow = lookup(features=names[2:])
    assert narrow.to_numpy().dtype == lookup().to_numpy(columns=names[2:]).dtype == np.float32
    assert narrow.with_features(tenth=lambda _: 0.1).to_numpy()[0, -1].item() == 0.1

    rounded = lookup(matrix="float32")
    assert rounded.to_numpy().dtype == np.float32
    assert rounded.to_numpy("float64", columns=["profile:ratio"]).tolist() == [[0.5]]
    with pytest.raises(atoll.InvalidArgument, match=r'rounded profile:spend .* matrix="float64"'):
        rounded.to_numpy("float64")


def test_types_of_frames_do_not_depend_on_the_values(address: str) -> None:
    now = datetime(2026, 6, 1, tzinfo=UTC)
    scalars = {"bool": True, "int32": 1, "int64": 1, "float32": 0.5, "float64": 0.5}
    scalars |= {"string": "a", "bytes": b"a", "timestamp": now}
    values = scalars | {f"list<{kind}>": [value] for kind, value in scalars.items()}
    values |= {f"vector<{kind}, 2>": [1, 2] for kind in ("float32", "float16", "int8")}
    features = [{"name": f"f{index}", "type": kind} for index, kind in enumerate(values)]
    row = {feature["name"]: values[feature["type"]] for feature in features}
    empty = {feature["name"]: [] for feature in features if feature["type"].startswith("list")}
    with atoll.Client(address, project="types") as client:
        entity = {"name": "e", "keys": [{"name": "id", "type": "int64"}]}
        view = {"name": "v", "entity": "e", "features": features}
        client.apply({"project": "types", "entities": [entity], "views": [view]})
        token = client.write("v", [{"id": 1, **row}, {"id": 2, **empty}]).consistency_token
        full, *others = (
            client.lookup(features=["v:*"], rows={"id": ids}, consistency_token=token, timeout=5)
            for ids in ([1], [2], [3], [3, 2, 1], [])
        )
    assert full.to_polars().schema["v:f9"] == pl.List(pl.Int32)
    for result in others:
        assert result.to_polars().schema == full.to_polars().schema
        assert result.to_polars().to_dict(as_series=False) == result.to_dict()
        assert result.to_arrow().schema == full.to_arrow().schema
        assert result.to_pandas().dtypes.to_dict() == full.to_pandas().dtypes.to_dict()
        assert result.to_pandas().isna().to_numpy().tolist() == (result.statuses != 1).tolist()


def test_pandas_frame_can_have_keys_and_other_names(client: atoll.Client, result: atoll.LookupResult) -> None:
    frame = result.to_pandas(names="view__feature", keys=True)
    assert list(frame.columns[:4]) == ["user_id", "code", "profile__orders", "profile__spend"]
    assert (frame["user_id"].tolist(), frame["code"].tolist()) == ([7, 7, 7], ["a", "b", "c"])
    assert list(result.to_pandas(names="feature")) == ["orders", "spend", "units", "price", "taste"]
    with pytest.raises(atoll.InvalidArgument, match="both be named 'units'"):
        result.with_features(units=lambda _: 1).to_pandas(names="feature")
    day = pd.Timestamp("2026-06-01T00:00Z")
    dated = client.lookup(
        features=["profile@1:orders", "sales:units"],
        shared={"user_id": 7},
        rows={"day": [day], "code": ["a"]},
        timeout=5,
    )
    frame = dated.to_pandas(names="view__feature", keys=True)
    assert frame["day"].tolist() == [day] and all(name.isidentifier() for name in frame.columns)


def test_other_columns_of_the_candidates_are_ignored(
    client: atoll.Client, result: atoll.LookupResult
) -> None:
    candidates = pd.DataFrame(
        {"score": [0.5, NAN], "code": ["b", "a"], "note": ["x", None], "tags": [["x"], []]}
    )
    lookup = partial(client.lookup, features=["sales:price"], timeout=5)
    assert lookup(rows=candidates)["sales:price"].tolist() == [2.5, 1.5]
    with pytest.raises(atoll.InvalidArgument, match=r"rows\['code'\] has type string, but row 1"):
        lookup(rows={"rank": [1, 2], "code": ["a", 1]})
    with pytest.raises(atoll.InvalidArgument, match=r"rows\['code'\] has type string, but row 1"):
        lookup(shared={"code": "a"}, rows={"rank": [1, 2], "code": ["a", 1]})


def test_matrix_response_needs_numbers(client: atoll.Client) -> None:
    with pytest.raises(atoll.InvalidArgument, match=r"profile:country \(string\), .*leave them out") as error:
        client.lookup(features=["profile:*"], shared={"user_id": 7}, matrix="float32")
    assert (error.value.reason, error.value.argument) == ("WRONG_TYPE", "profile:country")
