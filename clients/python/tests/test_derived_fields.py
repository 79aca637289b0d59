"""Expression fields, renamed keys and `last` give the same values in lookups, builds and training sets."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from itertools import count
from typing import Any

import numpy as np
import pandas as pd
import pyarrow as pa
import pytest
from test_conformance import Train
from test_expressions import train_locally

import atoll

pytestmark = pytest.mark.filterwarnings("ignore::atoll.HistoryWarning")

HOUR = timedelta(hours=1)
START = datetime.now(UTC).replace(minute=0, second=0, microsecond=0) - 96 * HOUR
ACCOUNTS = list(range(1, 7))
ACCOUNT = {"name": "account", "keys": [{"name": "account_id", "type": "int64"}]}
BAND = {"name": "band", "keys": [{"name": "band_id", "type": "int64"}]}
PROJECT_NUMBERS = count()


def new_stream(total: str = "quantity * price", *more_fields: dict[str, Any]) -> dict[str, Any]:
    fields = [
        {"name": "total", "expression": total},
        {"name": "payer", "type": "int64"},
        {"name": "payee", "type": "int64"},
        {"name": "quantity", "type": "int32"},
        {"name": "price", "type": "float64"},
        {"name": "memo", "type": "string", "erase_with": "account", "keys": {"account_id": "payer"}},
        {"name": "is_rent", "expression": "contains(lower(memo), 'rent')"},
        {"name": "is_night", "expression": "hour(event_time, 'Asia/Kolkata') < 6"},
        {"name": "word", "expression": "coalesce(element(split(memo, ' '), 0), 'none')"},
        {"name": "bucket", "expression": "int(total / 100)"},
    ]
    return {"name": "transfers", "fields": [*fields, *more_fields]}


def new_view(name: str, key: str, *features: dict[str, Any]) -> dict[str, Any]:
    return {
        "name": name,
        "entity": "account",
        "stream": "transfers",
        "keys": {"account_id": key},
        "features": [{"window": "30d"} | feature for feature in features],
    }


VIEWS = [
    new_view(
        "sent",
        "payer",
        {"name": "total", "aggregate": "sum", "of": "total"},
        {"name": "rents", "aggregate": "count", "where": {"is_rent": True}},
        {"name": "at_night", "aggregate": "count", "where": {"is_night": True}},
        {"name": "last_payee", "aggregate": "last", "of": "payee"},
        {"name": "totals", "aggregate": "last_n", "of": "total", "n": 5},
    ),
    new_view(
        "received",
        "payee",
        {"name": "count", "aggregate": "count"},
        {"name": "last_word", "aggregate": "last", "of": "word"},
    ),
    new_view("priced", "bucket", {"name": "count", "aggregate": "count"})
    | {"entity": "band"}
    | {"keys": {"band_id": "bucket"}},
]
SERVICE = {
    "name": "risk",
    "log": "100%",
    "features": [
        *(f"sent:{name}" for name in ("total", "rents", "at_night", "last_payee")),
        "received:*",
        {"features": "received:count", "as": "partner", "keys": {"account_id": "sent:last_payee"}},
        "priced:count",
    ],
    "inputs": ["sent:totals"],
    "computed": [{"name": "usual", "expression": "mean(sent:totals)"}],
}
KEYS = {"account_id": ACCOUNTS, "band_id": [account - 1 for account in ACCOUNTS]}


def draw_transfers(seed: int, start: datetime, step: timedelta, size: int = 200) -> pd.DataFrame:
    """Account 6 only receives. All sums are exact in floats."""
    random = np.random.default_rng(seed)
    return pd.DataFrame(
        {
            "payer": random.integers(1, 6, size),
            "payee": random.integers(1, 7, size),
            "quantity": pd.array(random.choice([1, 2, 3, 4, None], size), "Int32"),
            "price": random.integers(1, 400, size) / 4,
            "memo": random.choice(["RENT for May", "café au lait", "Parents", None], size),
            "ts": [start + number * step for number in range(size)],
        }
    )


PAST = draw_transfers(1, START, timedelta(minutes=17))


def compute_with_pandas(events: pd.DataFrame, surcharge: float = 0) -> dict[str, list[Any]]:
    events = events.sort_values("ts").assign(
        total=lambda frame: frame.quantity.astype(float) * frame.price + surcharge,
        is_rent=lambda frame: frame.memo.str.lower().str.contains("rent", na=False),
        is_night=lambda frame: frame.ts.dt.tz_convert("Asia/Kolkata").dt.hour < 6,
        word=lambda frame: frame.memo.str.split(" ").str[0].fillna("none"),
    )
    sent, received = events.groupby("payer"), events.groupby("payee")
    last_payees = sent.payee.last().reindex(ACCOUNTS)
    columns = {
        "sent:total": sent.total.sum().reindex(ACCOUNTS, fill_value=0),
        "sent:rents": sent.is_rent.sum().reindex(ACCOUNTS, fill_value=0),
        "sent:at_night": sent.is_night.sum().reindex(ACCOUNTS, fill_value=0),
        "sent:last_payee": last_payees,
        "received:count": received.size().reindex(ACCOUNTS, fill_value=0),
        "received:last_word": received.word.last().reindex(ACCOUNTS),
        "partner:count": last_payees.map(received.size()),
        "priced:count": (events.total // 100).value_counts().reindex(KEYS["band_id"], fill_value=0),
        "computed:usual": sent.total.apply(lambda totals: totals.dropna().tail(5).mean()).reindex(ACCOUNTS),
    }
    return {name: [None if pd.isna(value) else value for value in values] for name, values in columns.items()}


def look_up(client: atoll.Client) -> dict[str, list[Any]]:
    client.wait_for_builds("transfers")
    return client.lookup("risk", rows=KEYS, timeout=30).to_dict()


def new_training_set(client: atoll.Client, time: datetime | None = None, **options: Any) -> atoll.TrainingSet:
    examples = pd.DataFrame(KEYS | {"event_time": time or datetime.now(UTC)})
    return client.training_set(examples, **options or {"service": "risk"})


def train(client: atoll.Client, time: datetime | None = None, **options: Any) -> dict[str, list[Any]]:
    columns = new_training_set(client, time, **options).to_arrow().to_pydict()
    return {name: values for name, values in columns.items() if ":" in name}


def define(client: atoll.Client) -> None:
    client.apply(
        {"entities": [ACCOUNT, BAND], "streams": [new_stream()], "views": VIEWS, "services": [SERVICE]}
    )
    client.load("transfers", PAST, event_time="ts")


@pytest.fixture
def client(address: str) -> Iterator[atoll.Client]:
    with atoll.Client(address, project=f"derived_fields_{next(PROJECT_NUMBERS)}") as client:
        define(client)
        yield client


def write_live(client: atoll.Client, seed: int) -> pd.DataFrame:
    events = draw_transfers(seed, datetime.now(UTC) - timedelta(seconds=1), timedelta(microseconds=7), 40)
    assert client.write("transfers", events, event_time="ts").accepted == len(events)
    return events


def test_loaded_and_live_events_give_what_pandas_computes(client: atoll.Client) -> None:
    events = pd.concat([PAST, write_live(client, 2)])
    assert look_up(client) == train(client) == compute_with_pandas(events)
    earlier = START + 20 * HOUR
    assert train(client, earlier) == compute_with_pandas(events[events.ts < earlier])


def test_correction_changes_the_past_but_not_a_manifest(client: atoll.Client) -> None:
    before = compute_with_pandas(PAST)
    assert look_up(client) == before
    trained_at = datetime.now(UTC)
    manifest = new_training_set(client, trained_at).manifest
    corrected = {"streams": [new_stream("quantity * price + 50")]}
    assert train(client, service="risk", definitions=corrected) == compute_with_pandas(PAST, 50)

    with pytest.raises(atoll.Error, match="sent@1:total"):
        client.apply(corrected)
    client.apply(corrected, break_readers=True)
    events = pd.concat([PAST, write_live(client, 3)])
    assert look_up(client) == train(client) == compute_with_pandas(events, 50)
    assert train(client, trained_at, manifest=manifest) == before
    with pytest.raises(atoll.Error, match="expression fields"):
        client.check_manifest(manifest)
    report = client.skew_report("risk")
    assert report.unexplained == 0
    assert "definitions" in report.differences["cause"].to_pylist()


def test_new_field_covers_the_past_at_once(client: atoll.Client) -> None:
    view = new_view("doubled", "payer", {"name": "total", "aggregate": "sum", "of": "twice"})
    added = {"streams": [new_stream("quantity * price", {"name": "twice", "expression": "2 * total"})]}
    added["views"] = [view]
    expected = {"doubled:total": [2 * total for total in compute_with_pandas(PAST)["sent:total"]]}
    assert train(client, features=list(expected), definitions=added) == expected
    client.apply(added)
    client.wait_for_builds("transfers")
    assert client.lookup(features=list(expected), rows={"account_id": ACCOUNTS}).to_dict() == expected


def test_one_erasure_reaches_payer_and_payee_and_what_is_computed_from_them(client: atoll.Client) -> None:
    events = pd.concat([PAST, write_live(client, 4)], ignore_index=True)
    # The payer of the last transfer is the one whose memo some payee shows.
    erased = int(events.payer.iloc[-1])
    assert look_up(client) == compute_with_pandas(events)
    receipt = client.erase("account", {"account_id": [erased]})
    assert sorted(receipt.views_awaiting_build) == ["received@1", "sent@1"]
    events = pd.concat([events, write_live_despite_erasure(client)], ignore_index=True)
    events.loc[events.payer == erased, "memo"] = None
    blanked = events.assign(
        **{name: events[name].where(events[name] != erased) for name in ("payer", "payee")}
    )
    expected = compute_with_pandas(blanked)
    assert train(client) == expected
    report = client.skew_report("risk")
    differences = report.differences.to_pandas()
    assert report.unexplained == 0
    assert f"account_id={erased}" not in set(differences.key)
    assert differences.served[differences.feature == "sent:last_payee"].isna().all()

    # This correction changes no value, and starts the builds without waiting for the erasure's deadline.
    stream = new_stream("price * quantity")
    stream["fields"][8]["expression"] = "coalesce(element(split(memo, ' '), 0), lower('NONE'))"
    client.apply({"streams": [stream]}, break_readers=True)
    assert look_up(client) == expected


def write_live_despite_erasure(client: atoll.Client) -> pd.DataFrame:
    events = draw_transfers(5, datetime.now(UTC), timedelta(microseconds=1), 40)
    client.write("transfers", events, event_time="ts", on_rejected="skip")
    return events


def test_expression_field_cannot_be_written(client: atoll.Client) -> None:
    for send in client.write, client.load:
        with pytest.raises(atoll.InvalidArgument, match="computes the field total"):
            send("transfers", PAST.assign(total=1.0), event_time="ts")


def test_erasure_of_a_computed_key_blanks_its_inputs(client: atoll.Client) -> None:
    client.wait_for_builds("transfers")
    assert client.lookup("risk", rows=KEYS, timeout=30).to_dict()["priced:count"][1] > 0
    client.erase("band", {"band_id": [1]})
    events = pd.concat([PAST, write_live_despite_erasure(client)], ignore_index=True)
    events.loc[events.quantity.astype(float) * events.price // 100 == 1, "price"] = None
    expected = compute_with_pandas(events)
    assert expected["priced:count"][1] == 0
    assert train(client) == expected
    assert train(client, features=["sent:at_night"]) == {"sent:at_night": expected["sent:at_night"]}
    amounts = new_view("amounts", "payer", {"name": "sum", "aggregate": "sum", "of": "price"})
    tried = train(client, features=["amounts:sum"], definitions={"views": [amounts]})
    assert tried["amounts:sum"] == list(events.groupby("payer").price.sum().reindex(ACCOUNTS, fill_value=0))
    assert client.skew_report("risk").unexplained == 0

    # With another expression, the events of the erased key would come back under other keys.
    corrected = {"streams": [new_stream("quantity * price + 50")]}
    with pytest.raises(atoll.Error, match="gives the key of band, which has erased keys"):
        client.apply(corrected, break_readers=True)
    with pytest.raises(atoll.Error, match="gives the key of band, which has erased keys"):
        train(client, features=["sent:total"], definitions=corrected)

    view = new_view("again", "payer", {"name": "total", "aggregate": "sum", "of": "total"})
    client.apply({"views": [view]})
    client.wait_for_builds("transfers")
    built = client.lookup(features=["again:total"], rows={"account_id": ACCOUNTS}).to_dict()
    assert built["again:total"] == expected["sent:total"]


def test_manifest_obeys_the_erasure_of_a_key_whose_expression_was_corrected(client):
    trained_at = datetime.now(UTC)
    manifest = new_training_set(client, trained_at, features=["sent:total"]).manifest
    client.apply({"streams": [new_stream("quantity * price + 50")]}, break_readers=True)
    client.erase("band", {"band_id": [1]})
    events = PAST.copy()
    events.loc[(events.quantity.astype(float) * events.price + 50) // 100 == 1, "price"] = None
    expected = compute_with_pandas(events)["sent:total"]
    assert train(client, trained_at, manifest=manifest) == {"sent:total": expected}


def test_erased_fallback_key_counts_no_events(address):
    stream = new_stream()
    stream["fields"][9]["expression"] = "coalesce(int(total / 100), 0)"
    with atoll.Client(address, project="fallback_key") as client:
        client.apply({"entities": [ACCOUNT, BAND], "streams": [stream], "views": VIEWS[2:]})
        client.load("transfers", PAST, event_time="ts")
        client.wait_for_builds("transfers")
        client.erase("band", {"band_id": [0]})
        expected = {"priced:count": [0, *compute_with_pandas(PAST)["priced:count"][1:]]}
        found = client.lookup(features=list(expected), rows={"band_id": KEYS["band_id"]}, timeout=30)
        assert found.to_dict() == train(client, features=list(expected)) == expected


def check_computed_keys_of_roles(client: atoll.Client, train: Train) -> None:
    def new_role(feature: str, name: str, key: str) -> dict[str, Any]:
        return {"features": feature, "as": name, "keys": {key: f"computed:{name}"}}

    service = {
        "name": "computed_keys",
        "log": "100%",
        "request": [{"name": "amount", "type": "float64"}],
        "features": [
            new_role("received:count", "next", "account_id"),
            new_role("priced:count", "offered", "band_id"),
            new_role("priced:count", "chained", "band_id"),
        ],
        "inputs": ["sent:last_payee"],
        "computed": [
            {"name": "unused", "expression": "sent:last_payee / request:amount"},
            {"name": "next", "expression": "int(sent:last_payee + 1)"},
            {"name": "offered", "expression": "int(request:amount / 100)", "default": 2},
            {"name": "chained", "expression": "int(next:count / 10)"},
        ],
    }
    client.apply({"services": [service]})
    client.wait_for_builds("transfers")
    known = compute_with_pandas(PAST)
    received = PAST.payee.value_counts()
    bands = (PAST.quantity.astype(float) * PAST.price // 100).value_counts()
    amounts = [50.0, 150.0, None, 350.0, 10_000.0, 99.0]
    following = [None if payee is None else received.get(payee + 1, 0) for payee in known["sent:last_payee"]]
    expected = {
        "next:count": following,
        "offered:count": [bands.get(2 if amount is None else amount // 100, 0) for amount in amounts],
        "chained:count": [None if count is None else bands.get(count // 10, 0) for count in following],
    }
    rows = {"account_id": ACCOUNTS, "amount": amounts}
    served = client.lookup("computed_keys", rows=rows, timeout=30).to_dict()
    examples = pa.table(rows | {"event_time": [datetime.now(UTC)] * len(ACCOUNTS)})
    trained = train(client, examples, service="computed_keys").to_pydict()
    for name, values in expected.items():
        assert served[name] == trained[name] == values, name

    for offered in [50.0, 150.0], []:
        shared = client.lookup("computed_keys", shared={"account_id": 1}, rows={"amount": offered})
        assert shared.to_dict()["offered:count"] == expected["offered:count"][: len(offered)]
        assert shared.to_dict()["next:count"] == following[:1] * len(offered)
    report = client.skew_report("computed_keys")
    assert (report.unexplained, len(report.differences)) == (0, 0)


def test_role_takes_its_key_from_a_computed_feature(client: atoll.Client) -> None:
    check_computed_keys_of_roles(client, train_locally)


def test_erasure_reaches_a_field_that_a_view_names_later(address: str) -> None:
    with atoll.Client(address, project="key_named_later") as client:
        client.apply({"entities": [ACCOUNT], "streams": [new_stream()], "views": VIEWS[:1]})
        events = write_live(client, 6)
        client.erase("account", {"account_id": [1]})
        with pytest.raises(atoll.InvalidArgument, match="earlier erasures of account have not reached"):
            train(client, features=["received:count"], definitions={"views": VIEWS[1:2]})
        client.apply({"views": VIEWS[1:2]})
        client.wait_for_builds("transfers")
        counts = compute_with_pandas(events)["received:count"]
        assert counts[0] > 0
        expected = {"received:count": [0, *counts[1:]]}
        found = client.lookup(features=list(expected), rows={"account_id": ACCOUNTS}, timeout=30)
        assert found.to_dict() == train(client, features=list(expected)) == expected
