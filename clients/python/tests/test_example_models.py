"""The models of `examples/` train, beat their baselines, and serve."""

from __future__ import annotations

import os
import re
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd
import pytest
import requests
from postgres import execute, run_postgres
from server import find_binary

import atoll

REPOSITORY = Path(__file__).parents[3]
EXAMPLES = REPOSITORY / "examples"
REGULAR_CUSTOMER = 14911
UNKNOWN_CUSTOMER = 1


@contextmanager
def run_example(name: str, *options: str) -> Iterator[tuple[atoll.Client, str]]:
    """Runs an example until it serves, and yields a client of its Atoll and the model server's URL."""
    command = [sys.executable, "-u", EXAMPLES / name / "main.py", *options, "--port=0"]
    # The threads of scikit-learn slow each other down while other tests use the cores.
    variables = os.environ | {"ATOLL_BINARY": str(find_binary()), "OMP_NUM_THREADS": "1"}
    with subprocess.Popen(
        command, env=variables, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
    ) as process:
        try:
            assert process.stdout is not None
            output = ""
            while not (url := re.search(r"Uvicorn running on (\S+)", output)):
                line = process.stdout.readline()
                assert line, output
                output += line
            print(output)
            assert "HistoryWarning" not in output
            scores = dict(re.findall(r"  (baseline|model): (\S+)", output))
            assert float(scores["model"]) > float(scores["baseline"])
            with atoll.Client(re.findall(r"Atoll runs at (\S+),", output)[0], project="default") as client:
                yield client, url[1]
        finally:
            process.send_signal(signal.SIGINT)
            process.communicate()


def post(url: str, **body: Any) -> Any:
    response = requests.post(url, json=body, timeout=60)
    response.raise_for_status()
    return response.json()


def check_lookup_equals_training_set(client: atoll.Client, service: str, rows: pd.DataFrame) -> None:
    found = client.lookup(service, rows=rows, event_times=True, timeout=30)
    # The last column is computed, so its event time is the time of the lookup.
    now = pd.to_datetime(found.event_times[0, -1], utc=True)
    # The loaded events end yesterday, and no live events follow them.
    with pytest.warns(atoll.HistoryWarning, match="may undercount"):
        training = client.training_set(rows.assign(event_time=now), service)
    served = found.to_numpy("float64")
    np.testing.assert_allclose(served, training.to_numpy("float64"), rtol=1e-9)
    for name, values in zip(found.columns, served.T):
        # The last order may be more than a day old.
        assert name == "orders:count_24h" or np.nan_to_num(values).any(), f"{name} has no values"


@pytest.mark.slow
def test_ranker_serves_the_features_that_it_was_trained_on() -> None:
    items = [str(code) for code in range(22000, 23500, 3)]
    with run_example("ranker", "--customers=150") as (client, url):
        pairs = [(customer, item) for customer in (REGULAR_CUSTOMER, UNKNOWN_CUSTOMER) for item in items]
        rows = pd.DataFrame([{"customer_id": customer, "item_id": item} for customer, item in pairs])
        check_lookup_equals_training_set(client, "ranker", rows)
        for customer in REGULAR_CUSTOMER, UNKNOWN_CUSTOMER:
            assert post(f"{url}/rank", customer_id=customer, items=["unsold", "22423"]) == ["22423", "unsold"]
        assert post(f"{url}/rank", customer_id=REGULAR_CUSTOMER, items=[]) == []

        # A purchase names no category. Item 22424 is in the same category as item 22423.
        order = {"item_id": ["22423", "23084"], "quantity": [3, 1], "price": [10.0, 10.0]}
        order["customer_id"] = [UNKNOWN_CUSTOMER] * 2
        client.write("purchases", order, event_time=pd.Timestamp.now("UTC"))
        candidates = {"item_id": ["22423", "22424", "23084"]}
        found = client.lookup("ranker", shared={"customer_id": UNKNOWN_CUSTOMER}, rows=candidates).to_dict()
        assert found["computed:spending_share"] == pytest.approx([0.75, 0.75, 0.25])


@pytest.mark.slow
def test_fraud_model_serves_the_features_that_it_was_trained_on() -> None:
    with run_example("fraud", "--customers=1000") as (client, url):
        customers = range(REGULAR_CUSTOMER, REGULAR_CUSTOMER + 500)
        rows = pd.DataFrame({"customer_id": customers, "amount": 250.0, "lines": 12})
        check_lookup_equals_training_set(client, "risk", rows)
        small = post(f"{url}/score", customer_id=UNKNOWN_CUSTOMER, amount=20, lines=1)
        large = post(f"{url}/score", customer_id=REGULAR_CUSTOMER, amount=2500, lines=60)
        assert 0 < small["risk"] < large["risk"] < 1

        order = {"invoice_no": "new", "customer_id": UNKNOWN_CUSTOMER, "kind": "order", "amount": 20.0}
        written = [client.write("invoices", order, event_time=pd.Timestamp.now("UTC")) for _ in range(2)]
        assert [result.duplicates for result in written] == [0, 1]
        found = client.lookup(features=["orders:count_24h"], shared={"customer_id": UNKNOWN_CUSTOMER})
        assert found.to_dict() == {"orders:count_24h": [1]}


@pytest.mark.slow
def test_warehouse_model_serves_the_newest_rows_of_its_table(monkeypatch):
    folder = EXAMPLES / "warehouse"
    with run_postgres() as uri:
        monkeypatch.setenv("WAREHOUSE", uri)
        subprocess.run([sys.executable, folder / "seed.py", "--days=120"], check=True)
        # This is what `dbt run` does with the model.
        execute(
            uri, f"CREATE TABLE customer_stats AS {(folder / 'dbt/models/customer_stats.sql').read_text()}"
        )
        with run_example("warehouse") as (client, url):
            regular = post(f"{url}/score", customer_id=REGULAR_CUSTOMER, amount=250)
            unknown = post(f"{url}/score", customer_id=UNKNOWN_CUSTOMER, amount=250)
            assert 0 < unknown["returns"] < regular["returns"] < 1
            assert not client.status().warnings
