"""Real models predict the same from a training set and from a lookup, or the client says what is wrong."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import numpy as np
import pandas as pd
import pytest
from catboost import CatBoostRegressor
from lightgbm import LGBMRegressor
from shop import Shop
from sklearn.ensemble import HistGradientBoostingRegressor
from test_model_inputs import add_members
from threadpoolctl import threadpool_limits
from xgboost import XGBRegressor

import atoll

# Some libraries point out that they were trained with column names and now get none, or the reverse.
pytestmark = [
    pytest.mark.slow,
    pytest.mark.filterwarnings("ignore:some features do not cover", "ignore:X .* feature names"),
]

MODELS: dict[str, Any] = {
    "lightgbm": lambda: LGBMRegressor(n_estimators=20, min_child_samples=2, verbose=-1, n_jobs=1),
    "xgboost": lambda: XGBRegressor(n_estimators=20, n_jobs=1),
    "catboost": lambda: CatBoostRegressor(
        iterations=20, verbose=0, allow_writing_files=False, thread_count=1
    ),
    "scikit-learn": lambda: HistGradientBoostingRegressor(max_iter=20, min_samples_leaf=2),
}

Members = tuple[Shop, pd.DataFrame, atoll.TrainingSet]


@pytest.fixture(scope="module")
def members(address: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Members]:
    store = Shop(address, tmp_path_factory.mktemp("models"))
    with store, threadpool_limits(1):
        examples = add_members(store, 300).assign(label=np.random.default_rng(1).random(300))
        yield store, examples, store.training_set(examples, "model")


def convert(result: atoll.TrainingSet | atoll.LookupResult, dtype: str) -> list[Any]:
    return [
        result.to_numpy(dtype),
        result.to_pandas(model_ready=True, dtype=dtype),
        result.to_polars(model_ready=True, dtype=dtype),
    ]


@pytest.mark.parametrize("dtype", ["float32", "float64"])
@pytest.mark.parametrize("library", MODELS)
def test_each_way_to_train_and_to_serve_gives_equal_predictions(
    members: Members, library: str, dtype: Any
) -> None:
    store, examples, training = members
    lookups = [store.lookup("model", rows=examples, matrix=matrix, timeout=30) for matrix in (None, dtype)]
    for trained in convert(training, dtype):
        model = MODELS[library]().fit(trained, examples["label"].to_numpy())
        expected = model.predict(trained)
        assert len(set(expected)) > 100
        for served in (table for lookup in lookups for table in convert(lookup, dtype)):
            np.testing.assert_array_equal(model.predict(served), expected)


def test_frame_from_a_rounded_matrix_is_refused(members: Members) -> None:
    store, examples, _ = members
    with pytest.raises(atoll.InvalidArgument, match=r'has rounded .* with matrix="float32"'):
        store.lookup("model", rows=examples, matrix="float32", timeout=30).to_pandas(model_ready=True)


@pytest.mark.filterwarnings("ignore")
def test_mlflow_keeps_the_signature_and_the_manifest(members: Members) -> None:
    from mlflow import lightgbm, pyfunc
    from mlflow.models import infer_signature

    store, examples, training = members
    frame = training.to_pandas(model_ready=True)
    model = MODELS["lightgbm"]().fit(frame, examples["label"])
    path = str(store.folder / "model")
    metadata = {"atoll": training.manifest}
    lightgbm.save_model(
        model.booster_, path, signature=infer_signature(frame), metadata=metadata, pip_requirements=[]
    )

    loaded: Any = pyfunc.load_model(path)
    # The first key has no values at all.
    for count in (1, 300):
        served = store.lookup("model", rows=examples[:count], timeout=30).to_pandas(model_ready=True)
        np.testing.assert_array_equal(loaded.predict(served), model.predict(frame)[:count])
    rebuilt = store.training_set(examples, manifest=loaded.metadata.metadata["atoll"])
    pd.testing.assert_frame_equal(rebuilt.to_pandas(model_ready=True), frame)
