"""Trains a model that predicts whether an order will be refunded, and serves it over HTTP."""

import argparse
from pathlib import Path

import atoll
import pandas as pd
import uvicorn
from data import LABEL_DELAY, read_invoices
from fastapi import FastAPI
from pydantic import BaseModel
from sklearn.ensemble import HistGradientBoostingClassifier
from sklearn.metrics import roc_auc_score


def train(client, invoices):
    # Earlier orders have incomplete windows, and later orders have no labels yet.
    start = invoices.time.min() + pd.Timedelta(days=100)
    end = invoices.time.max() - LABEL_DELAY
    orders = invoices[(invoices.kind == "order") & invoices.time.between(start, end)]
    features = client.training_set(orders, "risk", time="time").to_numpy("float64")

    # The model learns only from labels that were known when the test period began.
    test_from = end - pd.Timedelta(days=60)
    is_train = orders.time < test_from - LABEL_DELAY
    is_test = orders.time >= test_from
    model = HistGradientBoostingClassifier(max_depth=3, learning_rate=0.05, random_state=0)
    model.fit(features[is_train], orders.is_refunded[is_train])

    labels = orders.is_refunded[is_test]
    print(f"ROC AUC for {len(labels)} later orders, of which {labels.sum()} were refunded:")
    print(f"  baseline: {roc_auc_score(labels, orders.amount[is_test]):.2f}")
    print(f"  model: {roc_auc_score(labels, model.decision_function(features[is_test])):.2f}")
    return model


class Order(BaseModel):
    customer_id: int
    amount: float
    lines: int


def create_app(client, model):
    app = FastAPI()

    @app.post("/score")
    def score(order: Order) -> dict[str, float]:
        found = client.lookup("risk", shared=dict(order))
        return {"risk": model.predict_proba(found.to_numpy("float64"))[0, 1]}

    return app


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--customers", type=int, help="use only this many customers")
    parser.add_argument("--port", type=int, default=8000)
    options = parser.parse_args()

    invoices = read_invoices(options.customers)
    with atoll.local() as client:
        client.apply(Path(__file__).parent / "features.yaml")
        client.load("invoices", invoices.drop(columns=["lines", "is_refunded"]), event_time="time")
        model = train(client, invoices)
        client.wait_for_builds()
        print(f"Atoll runs at {client.address}, and its console at {client.console_url}")
        uvicorn.run(create_app(client, model), port=options.port)
