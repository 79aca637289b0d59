"""Writes random features for ModelServerTest, and saves Python's matrix and scores in big-endian order."""

import sys
from datetime import datetime, timezone
from pathlib import Path

import numpy as np

import atoll

address, folder = sys.argv[1], Path(sys.argv[2])
items = [f"item-{item}" for item in range(500)]
random = np.random.default_rng(1)


def draw_item(code: str) -> dict[str, object]:
    features = {
        "price": random.uniform(0, 100),
        "units": int(random.integers(2**31)),
        "in_stock": bool(random.integers(2)),
        "color": str(random.choice(["red", "green", "undeclared"])),
        "listed_at": datetime.fromtimestamp(random.uniform(0, 2e9), timezone.utc),
        "topics": random.normal(size=3).astype(np.float32),
        "look": random.normal(size=2).astype(np.float16),
        "size": random.integers(-128, 128, 1, np.int8),
    }
    return {"stock_code": code} | {name: None if random.random() < 0.1 else value for name, value in features.items()}


with atoll.Client(address, project="shop") as client:
    client.write("profile", [{"customer_id": 17850, "orders": 2**24 + 1, "taste": [0.1, -0.2, 0.3]}])
    # The last items have no row.
    assert client.write("catalog", [draw_item(code) for code in items[:480]]).accepted == 480
    # Python builds this matrix from the columns, whereas Java gets its matrix from the gateway.
    result = client.lookup("ranking", shared={"customer_id": 17850}, rows={"stock_code": items}, timeout=60)
matrix = result.to_numpy("float32")
assert 0.05 < np.isnan(matrix).mean() < 0.5
weights = 1 / (np.arange(matrix.shape[1]) - 7.5)
(folder / "matrix").write_bytes(matrix.astype(">f4").tobytes())
(folder / "scores").write_bytes((np.nan_to_num(matrix) @ weights).astype(">f8").tobytes())
