"""Writes tables of all libraries to a server, and reads them back."""

from datetime import UTC, datetime, timedelta
from typing import Any

import numpy as np
import pandas as pd
import polars as pl
import pyarrow as pa
import pytest

import atoll

# Not exact as float64.
LARGE = 2**53 + 1
NOON = datetime(2026, 6, 1, 12, tzinfo=UTC)


def read_back(client: atoll.Client, written: atoll.WriteResult, ids: list[int], *names: str) -> Any:
    assert written.rejected_rows == []
    result = client.lookup(
        features=[f"profile:{name}" for name in names],
        rows={"user_id": ids},
        consistency_token=written.consistency_token,
        defaults=False,
        timeout=5,
    )
    return list(result.to_dict().values())


def test_all_types_of_python_values_come_back_unchanged(client: atoll.Client) -> None:
    row = {
        "orders": LARGE,
        "level": -7,
        "spend": 0.1,
        "ratio": 0.5,
        "active": True,
        "country": "Österreich",
        "secret": b"\x00\xff",
        "seen_at": NOON + timedelta(microseconds=1),
        "recent": ["a", "", "ß"],
        "counts": [LARGE, 2],
        "embedding": [1.0, 2.0, 3.0, 4.5],
        "small": [-128, 127],
        "half": [0.5, -2.0],
    }
    written = client.write("profile", {"user_id": 100, **row})
    assert read_back(client, written, [100], *row) == [[value] for value in row.values()]


def test_nullable_integers_stay_exact(client: atoll.Client) -> None:
    ids, values = [1, 2, 3], [LARGE, None, -LARGE]
    frames = [
        pd.DataFrame({"user_id": ids, "orders": pd.array(values, dtype="Int64")}),
        pd.DataFrame({"user_id": ids, "orders": pd.Series(values, dtype="int64[pyarrow]")}),
        pd.DataFrame({"user_id": ids, "orders": pd.Series(values, dtype=object)}),
        pl.DataFrame({"user_id": ids, "orders": values}),
        pa.table({"user_id": ids, "orders": pa.array(values, pa.int64())}),
        {"user_id": ids, "orders": values},
        [{"user_id": key, "orders": value} for key, value in zip(ids, values)],
    ]
    for frame in frames:
        client.write("profile", {"user_id": ids, "orders": [5, 5, 5]})
        assert read_back(client, client.write("profile", frame), ids, "orders") == [values]


def test_integers_in_lists_stay_exact_beside_empty_and_missing_lists(client: atoll.Client) -> None:
    counts = [np.array([LARGE]), np.array([]), None]
    written = client.write("profile", {"user_id": [1, 2, 3], "counts": counts})
    assert read_back(client, written, [1, 2, 3], "counts") == [[[LARGE], [], None]]


def test_nan_and_none_differ_in_floats(client: atoll.Client) -> None:
    ids = [11, 12, 13]
    frames = [
        pl.DataFrame({"user_id": ids, "spend": [1.5, float("nan"), None]}),
        pa.table({"user_id": ids, "spend": [1.5, float("nan"), None]}),
        {"user_id": ids, "spend": [1.5, float("nan"), None]},
    ]
    for frame in frames:
        [spend] = read_back(client, client.write("profile", frame), ids, "spend")
        assert spend[0] == 1.5 and spend[1] != spend[1] and spend[2] is None


def test_missing_strings_and_integers_of_pandas_become_null(client: atoll.Client) -> None:
    frame = pd.DataFrame({"user_id": [21, 22], "country": ["AT", None], "orders": [3, None]})
    assert frame["orders"].dtype == np.float64
    written = client.write("profile", frame)
    assert read_back(client, written, [21, 22], "country", "orders") == [["AT", None], [3, None]]


def test_timestamps_of_any_zone_mean_the_right_instant(client: atoll.Client) -> None:
    ids = [31, 32]
    in_vienna = pd.Series(pd.to_datetime(["2026-06-01 14:00", None])).dt.tz_localize("Europe/Vienna")
    in_utc = pd.Series(pd.to_datetime(["2026-06-01 12:00", None], utc=True))
    frames = [
        pd.DataFrame({"user_id": ids, "seen_at": in_vienna}),
        pd.DataFrame({"user_id": ids, "seen_at": in_utc}),
        pd.DataFrame({"user_id": ids, "seen_at": in_vienna.astype(object)}),
        pl.DataFrame({"user_id": ids, "seen_at": [NOON, None]}).with_columns(
            pl.col("seen_at").dt.convert_time_zone("Asia/Tokyo")
        ),
        pa.table({"user_id": ids, "seen_at": pa.array([NOON, None], pa.timestamp("ns", "America/Lima"))}),
    ]
    for frame in frames:
        written = client.write("profile", frame)
        assert read_back(client, written, ids, "seen_at") == [[NOON, None]]


def test_chunked_arrow_columns_arrive_complete(client: atoll.Client) -> None:
    texts = pa.list_(pa.string())
    parts = [
        pa.table({"user_id": [n], "orders": [n], "recent": pa.array([["x"] * (n % 3)], texts)})
        for n in range(40, 47)
    ]
    table = pa.concat_tables(parts)
    assert table.column("orders").num_chunks == 7
    ids = list(range(40, 47))
    for frame in (table, table.slice(0), pl.concat([pl.DataFrame(part) for part in parts], rechunk=False)):
        orders, recent = read_back(client, client.write("profile", frame), ids, "orders", "recent")
        assert orders == ids
        assert recent == [["x"] * (n % 3) for n in ids]


def test_vectors_can_be_matrices_and_lists(client: atoll.Client) -> None:
    vectors = np.arange(8, dtype="float32").reshape(2, 4)
    ids = [51, 52]
    columns = [
        vectors,
        pd.Series(list(vectors)),
        pl.Series(vectors),
        pl.Series(vectors.tolist()),
        pa.array(vectors.tolist(), pa.list_(pa.float32(), 4)),
        pa.array(vectors.tolist()),
    ]
    for column in columns:
        written = client.write("profile", {"user_id": ids, "embedding": column})
        assert read_back(client, written, ids, "embedding") == [vectors.tolist()]


def test_absent_feature_keeps_its_value(client: atoll.Client) -> None:
    client.write("profile", {"user_id": [61, 62], "orders": [1, 1], "level": [2, 2]})
    written = client.write("profile", [{"user_id": 61, "orders": 5}, {"user_id": 62, "level": None}])
    assert read_back(client, written, [61, 62], "orders", "level") == [[5, 1], [2, None]]
    written = client.write(
        "profile", {"user_id": [61, 62], "orders": [None, 7], "level": [3, 3]}, nulls="skip"
    )
    assert read_back(client, written, [61, 62], "orders", "level") == [[5, 7], [3, 3]]


def test_event_times_decide_which_value_stands(client: atoll.Client) -> None:
    now = pd.Timestamp.now("UTC").floor("ms")
    frame = pd.DataFrame({"user_id": [71, 71], "orders": [2, 1], "ts": [now, now - pd.Timedelta("1h")]})
    written = client.write("profile", frame, event_time="ts")
    assert (written.accepted, written.superseded) == (2, 1)
    result = client.lookup(features=["profile:orders"], shared={"user_id": 71}, event_times=True)
    assert result["profile:orders"].tolist() == [2]
    assert result.event_times[0, 0] == np.datetime64(now.tz_localize(None))
    millis = frame.assign(ts=[int(now.timestamp() * 1000) + 1, 0])[:1]
    assert client.write("profile", millis, event_time="ts:ms").superseded == 0
    with pytest.raises(atoll.InvalidArgument, match="ts:ms"):
        client.write("profile", millis, event_time="ts")


@pytest.mark.parametrize("library", ["pandas", "polars", "pyarrow", "dict"])
def test_rejected_rows_are_a_frame_with_reasons(client: atoll.Client, library: str) -> None:
    times = [datetime.now(UTC), datetime.now(UTC) + timedelta(days=2)]
    data: Any = {"user_id": [81, 82], "orders": [1, 2], "event_time": times}
    convert = {"pandas": pd.DataFrame, "polars": pl.DataFrame, "pyarrow": pa.table, "dict": dict}[library]
    data = convert(data)
    written = client.write("profile", data, on_rejected="skip")
    assert written.accepted == 1
    rejected = written.rejected
    if library != "dict":
        rejected = (
            rejected.to_dict("records")
            if library == "pandas"
            else getattr(rejected, "to_dicts" if library == "polars" else "to_pylist")()
        )
    assert [(row["row"], row["reason"], row["user_id"]) for row in rejected] == [
        (1, "EVENT_TIME_IN_FUTURE", 82)
    ]
    valid = convert({"user_id": [81], "orders": [1]})
    assert len(client.write("profile", valid).rejected) == 0


def test_rejected_row_of_a_plain_dict_keeps_its_lists(client: atoll.Client) -> None:
    future = datetime.now(UTC) + timedelta(days=2)
    with pytest.raises(atoll.RowsRejected) as error:
        client.write("profile", {"user_id": 1, "recent": ["a", "b"], "event_time": future})
    assert [row["recent"] for row in error.value.result.rejected] == [["a", "b"]]
    assert client.write("profile", []).accepted == 0


def test_write_without_an_accepted_row_raises(client: atoll.Client) -> None:
    future = datetime.now(UTC) + timedelta(hours=3)
    ids = pd.Series([83, 84], index=[7, 0])
    with pytest.raises(atoll.RowsRejected, match="every row of the write to view profile") as error:
        client.write("profile", {"user_id": ids, "orders": [1, 2]}, event_time=future)
    assert error.value.reason == "EVENT_TIME_IN_FUTURE"
    assert [row["user_id"] for row in error.value.result.rejected] == [83, 84]
    with pytest.raises(atoll.InvalidArgument) as error:
        client.delete("profile", {"user_id": 83}, event_time=future)
    assert error.value.reason == "EVENT_TIME_IN_FUTURE"


def test_skipping_writer_raises_only_if_it_has_no_accepted_row(client: atoll.Client) -> None:
    early = {"user_id": 85, "orders": 1, "event_time": datetime.now(UTC) + timedelta(hours=3)}
    with (
        pytest.raises(atoll.InvalidArgument, match="every row"),
        client.writer("profile", on_rejected="skip") as writer,
    ):
        writer.write(early)
    with client.writer("profile", batch_rows=1, on_rejected="skip") as writer:
        writer.write(early)
        writer.write({"user_id": 85, "orders": 1})
    assert (writer.result.accepted, writer.result.rejected_count) == (1, 1)


def test_write_result_prints_its_counts(client: atoll.Client) -> None:
    written = client.write("profile", {"user_id": 86, "orders": 1})
    assert repr(written) == "<WriteResult: accepted 1, superseded 0, expired 0, rejected 0, unknown 0>"


def test_parts_of_pandas_are_columns(client: atoll.Client) -> None:
    frame = pd.DataFrame({"user_id": [1, 2], "seen_at": pd.to_datetime([NOON, NOON])}).set_index("user_id")
    columns = {
        "user_id": frame.index,
        "seen_at": pd.DatetimeIndex(frame["seen_at"]),
        "country": pd.Categorical(["AT", None]),
        "orders": pd.array([LARGE, None], dtype="Int64"),
    }
    written = client.write("profile", columns)
    expected = [[NOON, NOON], ["AT", None], [LARGE, None]]
    assert read_back(client, written, [1, 2], "seen_at", "country", "orders") == expected


def test_large_frame_is_sent_in_parts(client: atoll.Client) -> None:
    count = 10_050
    frame = pd.DataFrame({"user_id": np.arange(count) + 1_000_000, "orders": np.arange(count)})
    written = client.write("profile", frame, timeout=60)
    assert written.accepted == count
    ids = [1_000_000, 1_000_000 + count - 1]
    assert read_back(client, written, ids, "orders") == [[0, count - 1]]


def test_request_above_the_size_limit_is_split(client: atoll.Client) -> None:
    texts = [str(n) * 60_000 for n in range(10)] * 20
    written = client.write("profile", {"user_id": list(range(200, 400)), "country": texts}, timeout=60)
    assert written.accepted == 200
    assert read_back(client, written, [200, 399], "country") == [[texts[0], texts[-1]]]


def test_delete_removes_the_row(client: atoll.Client) -> None:
    client.write("profile", {"user_id": [91, 92], "orders": [1, 2]})
    deleted = client.delete("profile", {"user_id": 91})
    assert read_back(client, deleted, [91, 92], "orders") == [[None, 2]]


def test_writer_writes_all_rows_when_it_closes(client: atoll.Client) -> None:
    with client.writer("profile", batch_rows=10, queue_rows=20) as writer:
        for n in range(95):
            writer.write({"user_id": 500 + n, "orders": n})
    assert writer.result.accepted == 95
    result = client.lookup(
        features=["profile:orders"],
        rows={"user_id": range(500, 595)},
        consistency_token=writer.result.consistency_token,
    )
    assert result["profile:orders"].tolist() == list(range(95))


def test_writer_keeps_the_values_of_a_row_that_is_reused(client: atoll.Client) -> None:
    row = {"user_id": 0, "counts": [0]}
    with client.writer("profile", max_delay=60) as writer:
        for n in (701, 702):
            row["user_id"] = row["counts"][0] = n
            writer.write(row)
    result = client.lookup(
        features=["profile:counts"],
        rows={"user_id": [701, 702]},
        consistency_token=writer.result.consistency_token,
    )
    assert "profile:counts" in result
    assert result.to_dict() == {"profile:counts": [[701], [702]]}


def test_categories_of_integers_can_be_missing(client: atoll.Client) -> None:
    written = client.write("profile", {"user_id": [711, 712], "level": pd.Categorical([3, None])})
    assert read_back(client, written, [711, 712], "level") == [[3, None]]


def test_writer_raises_the_error_of_a_batch(client: atoll.Client) -> None:
    writer = client.writer("profile")
    writer.write({"user_id": 1, "colour": "red"})
    with pytest.raises(atoll.InvalidArgument, match="colour"):
        writer.flush()
    with pytest.raises(atoll.InvalidArgument, match="colour"):
        writer.close()
    with pytest.raises(atoll.Error, match="closed"):
        writer.write({"user_id": 1})
