"""The Python client for Atoll, a multi-region feature store.

Connect to a server with `atoll.Client`, or start a server on this machine with `atoll.local`:

    client = atoll.Client("localhost:6570", project="shop")
    features = client.lookup(features=["item_sales:*"], rows={"stock_code": ["85123A", "71053"]})
    model.predict(features.to_numpy())
"""

import importlib

from . import definitions
from ._admin.builds import BuildStatus
from ._admin.erasure import ErasedRegion, ErasureReceipt, ErasureStatus, LiftedErasure, RegionErasureStatus
from ._admin.registry import ApplyResult, Change, ClusterStatus, Definitions, Plan
from ._admin.view_stats import FeatureStats, ViewStats
from ._batch.result import SyncedPeriod, SyncResult
from ._client.async_client import AsyncClient
from ._client.local import LocalClient, local
from ._client.sync_client import Client
from ._data.feature_table import Features
from ._display import Description
from ._loads.loader import LoadResult
from ._lookups.result import LookupResult, Status
from ._monitoring.models import RegisteredModel
from ._monitoring.skew_report import SkewReport
from ._training.training_set import TrainingSet
from ._writes.result import RejectedRow, WriteResult
from ._writes.writer import AsyncWriter, Writer, WriteTotals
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
    "LiftedErasure",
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
    "SyncResult",
    "SyncedPeriod",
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
