"""Syncs features from PostgreSQL, trains a model that predicts whether a customer returns, and serves it."""

import argparse
import os
from pathlib import Path

import adbc_driver_postgresql.dbapi
import atoll
import pandas as pd
import uvicorn
from fastapi import FastAPI
from pydantic import BaseModel
from sklearn.ensemble import HistGradientBoostingClassifier
from sklearn.metrics import roc_auc_score

LABEL_DELAY = pd.Timedelta(days=30)
# The first week has too little past, and the orders of the last 30 days have no labels yet.
EXAMPLES = """
    SELECT customer_id, time, amount, EXISTS (
        SELECT FROM invoices AS later
        WHERE later.customer_id = orders.customer_id AND later.amount > 0
            AND later.time BETWEEN orders.time + interval '1 day' AND orders.time + interval '30 days'
    ) AS has_returned
    FROM invoices AS orders
    WHERE amount > 0
        AND time BETWEEN (SELECT min(time) FROM invoices) + interval '7 days' AND now() - interval '30 days'
"""


def train(client: atoll.Client, orders: pd.DataFrame) -> HistGradientBoostingClassifier:
    features = client.training_set(orders, "return_visit", time="time").to_numpy("float64")

    # The model learns only from labels that were known when the test period began.
    test_from = orders.time.max() - pd.Timedelta(days=30)
    is_train = orders.time < test_from - LABEL_DELAY
    is_test = orders.time >= test_from
    model = HistGradientBoostingClassifier(max_depth=3, learning_rate=0.05, random_state=0)
    model.fit(features[is_train], orders.has_returned[is_train])

    labels = orders.has_returned[is_test]
    print(f"ROC AUC for {len(labels)} later orders, after which {labels.sum()} customers returned:")
    print(f"  baseline: {roc_auc_score(labels, orders.amount[is_test]):.2f}")
    print(f"  model: {roc_auc_score(labels, model.decision_function(features[is_test])):.2f}")
    return model


class Order(BaseModel):
    customer_id: int
    amount: float


def create_app(client: atoll.Client, model: HistGradientBoostingClassifier) -> FastAPI:
    app = FastAPI()

    @app.post("/score")
    def score(order: Order) -> dict[str, float]:
        found = client.lookup("return_visit", shared=dict(order))
        return {"returns": model.predict_proba(found.to_numpy("float64"))[0, 1]}

    return app


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--port", type=int, default=8000)
    options = parser.parse_args()

    with atoll.local() as client:
        client.apply(Path(__file__).parent / "features.yaml")
        with adbc_driver_postgresql.dbapi.connect(os.environ["WAREHOUSE"]) as warehouse:
            print(client.sync(connections={"warehouse": warehouse}))
            orders = pd.read_sql(EXAMPLES, warehouse)
        model = train(client, orders)
        print(f"Atoll runs at {client.address}, and its console at {client.console_url}")
        uvicorn.run(create_app(client, model), port=options.port)
