"""The Python client for Atoll, a multi-region feature store.

Connect to a server with `atoll.Client`, or start a server on this machine with `atoll.local`:

    client = atoll.Client("localhost:6570", project="shop")
    features = client.lookup(features=["item_sales:*"], rows={"stock_code": ["85123A", "71053"]})
    model.predict(features.to_numpy())
"""

import importlib

from . import definitions
from ._async_client import AsyncClient
from ._builds import BuildStatus
from ._client import Client
from ._display import Description
from ._erasure import ErasedRegion, ErasureReceipt, ErasureStatus, RegionErasureStatus
from ._feature_table import Features
from ._load import LoadResult
from ._local import LocalClient, local
from ._lookup_result import LookupResult, Status
from ._monitoring import RegisteredModel
from ._registry import ApplyResult, Change, ClusterStatus, Definitions, Plan
from ._skew_report import SkewReport
from ._training_set import TrainingSet
from ._view_stats import FeatureStats, ViewStats
from ._write_result import RejectedRow, WriteResult
from ._writer import AsyncWriter, Writer, WriteTotals
from .errors import (
    DeadlineExceeded,
    Error,
    HistoryWarning,
    IncompleteHistory,
    InvalidArgument,
    NotFound,
    Overloaded,
    PermissionDenied,
    RowsRejected,
    Stale,
    Unavailable,
)

__all__ = [
    "ApplyResult",
    "AsyncClient",
    "AsyncWriter",
    "BuildStatus",
    "Change",
    "Client",
    "ClusterStatus",
    "DeadlineExceeded",
    "Definitions",
    "Description",
    "ErasedRegion",
    "ErasureReceipt",
    "ErasureStatus",
    "Error",
    "FeatureStats",
    "Features",
    "HistoryWarning",
    "IncompleteHistory",
    "InvalidArgument",
    "LoadResult",
    "LocalClient",
    "LookupResult",
    "NotFound",
    "Overloaded",
    "PermissionDenied",
    "Plan",
    "RegionErasureStatus",
    "RegisteredModel",
    "RejectedRow",
    "RowsRejected",
    "SkewReport",
    "Stale",
    "Status",
    "TrainingSet",
    "Unavailable",
    "ViewStats",
    "WriteResult",
    "WriteTotals",
    "Writer",
    "definitions",
    "local",
]


def __getattr__(name: str) -> object:
    # `atoll.spark` imports Spark, which most users do not have.
    if name == "spark":
        return importlib.import_module("atoll.spark")
    raise AttributeError(f"module 'atoll' has no attribute {name!r}")
