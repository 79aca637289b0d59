"""Trains a model that ranks a shop's items for a customer, and serves it over HTTP."""

import argparse
from pathlib import Path

import atoll
import pandas as pd
import uvicorn
from data import CANDIDATES, pick_examples, read_catalog, read_purchases
from fastapi import FastAPI
from pydantic import BaseModel
from sklearn.decomposition import TruncatedSVD
from sklearn.ensemble import HistGradientBoostingClassifier


def publish(client: atoll.Client, view: str, rows: object, time: pd.Timestamp) -> None:
    client.backfill(view, rows, event_time=time, known_after="1h")  # for training and loads
    client.write(view, rows, event_time=time)  # for serving and live purchases


def publish_embeddings(client: atoll.Client, purchases: pd.DataFrame) -> None:
    """Learns embeddings from who bought what, and stores them as a nightly job would."""
    bought = purchases.value_counts(["customer_id", "item_id"]).unstack(fill_value=0) > 0
    svd = TruncatedSVD(16, random_state=0).fit(bought)
    taste = {"customer_id": bought.index, "embedding": svd.transform(bought)}
    style = {"item_id": bought.columns, "embedding": svd.components_.T}
    publish(client, "taste", taste, purchases.time.max())
    publish(client, "style", style, purchases.time.max())


def train(client: atoll.Client, purchases: pd.DataFrame) -> HistGradientBoostingClassifier:
    train_from = purchases.time.max() - pd.Timedelta(days=42)
    test_from = purchases.time.max() - pd.Timedelta(days=14)
    # Embeddings that had seen the later purchases would leak the labels.
    earlier = purchases[purchases.time < train_from - pd.Timedelta(days=1)]
    publish_embeddings(client, earlier)
    bestsellers = earlier.item_id.value_counts().index[:1000]
    examples = pick_examples(purchases[purchases.time >= train_from], bestsellers)

    training = client.training_set(examples, "ranker", time="time")
    features = training.to_numpy("float64")
    is_test = examples.time >= test_from
    model = HistGradientBoostingClassifier(max_depth=3, random_state=0)
    model.fit(features[~is_test], examples.bought[~is_test])

    bought = examples.bought[is_test].to_numpy().reshape(-1, CANDIDATES).argmax(axis=1)
    print(f"Share of {len(bought)} later orders whose item is ranked first of {CANDIDATES}:")
    for name, scores in {
        "baseline": training.to_numpy(columns=["sales:month"])[is_test],
        "model": model.decision_function(features[is_test]),
    }.items():
        first = scores.reshape(-1, CANDIDATES).argmax(axis=1)
        print(f"  {name}: {(first == bought).mean():.2f}")
    return model


class Candidates(BaseModel):
    customer_id: int
    items: list[str]


def create_app(client: atoll.Client, model: HistGradientBoostingClassifier) -> FastAPI:
    app = FastAPI()

    @app.post("/rank")
    def rank(request: Candidates) -> list[str]:
        if not request.items:
            return []
        customer = {"customer_id": request.customer_id}
        found = client.lookup("ranker", shared=customer, rows={"item_id": request.items})
        scores = model.decision_function(found.to_numpy("float64"))
        return [request.items[index] for index in (-scores).argsort()]

    return app


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--customers", type=int, help="use only this many customers")
    parser.add_argument("--port", type=int, default=8000)
    options = parser.parse_args()

    purchases = read_purchases(options.customers)
    with atoll.local() as client:
        client.apply(Path(__file__).parent / "features.yaml")
        # Each purchase gets the category that the catalog had at the time of that purchase.
        publish(client, "catalog", read_catalog(), purchases.time.min() - pd.Timedelta(days=1))
        client.load("purchases", purchases, event_time="time")
        model = train(client, purchases)
        client.wait_for_builds()
        print(f"Atoll runs at {client.address}, and its console at {client.console_url}")
        uvicorn.run(create_app(client, model), port=options.port)
