"""Client for Atoll, a multi-region feature database.

import atoll

client = atoll.Client("localhost:6570", project="shop")
features = client.lookup("item_ranking_v1", shared={"customer_id": 17850}, rows={"stock_code": codes})
model.predict(features.to_numpy())
"""

from ._async_client import AsyncClient
from ._client import Client
from ._lookup_result import LookupResult, Status
from ._registry import ApplyResult, Change, ClusterStatus, Definitions, Plan
from ._write_result import RejectedRow, WriteResult
from ._writer import AsyncWriter, Writer, WriteTotals
from .errors import (
    DeadlineExceeded,
    Error,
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
    "Change",
    "Client",
    "ClusterStatus",
    "DeadlineExceeded",
    "Definitions",
    "Error",
    "InvalidArgument",
    "LookupResult",
    "NotFound",
    "Overloaded",
    "PermissionDenied",
    "Plan",
    "RejectedRow",
    "RowsRejected",
    "Stale",
    "Status",
    "Unavailable",
    "WriteResult",
    "WriteTotals",
    "Writer",
]
