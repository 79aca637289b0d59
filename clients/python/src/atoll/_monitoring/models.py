"""The calls about registered models, their drift, and the statistics of features over time."""

from __future__ import annotations

import math
import time
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import TYPE_CHECKING, Any
from zoneinfo import ZoneInfo

from .. import _messages as messages
from .._admin.view_stats import EPOCH
from .._data.durations import parse_seconds
from .._data.features import datetime_to_micros
from .._data.frames import require_package
from .._rpc.calls import Method, Operation, new_request_id
from .._rpc.core import Core
from .._training.manifest import Manifest
from .._training.summary import to_baseline
from ..errors import InvalidArgument, require_type, warn

if TYPE_CHECKING:
    import pyarrow

REGISTER_MODEL = Method("/atoll.v1.AdminService/RegisterModel", messages.RegisteredModel)
CHECK_MANIFEST = Method("/atoll.v1.AdminService/CheckManifest", messages.CheckManifestResponse)
UNREGISTER_MODEL = Method("/atoll.v1.AdminService/UnregisterModel", messages.UnregisterModelResponse)
LIST_MODELS = Method("/atoll.v1.AdminService/ListModels", messages.ListModelsResponse)
DRIFT = Method("/atoll.v1.AdminService/Drift", messages.DriftResponse)
FEATURE_STATISTICS = Method("/atoll.v1.AdminService/FeatureStatistics", messages.FeatureStatisticsResponse)
RECORD_SKEW_REPORT = Method("/atoll.v1.AdminService/RecordSkewReport", messages.RecordSkewReportResponse)

MAX_HOURS = 30 * 24


@dataclass(frozen=True)
class RegisteredModel:
    """One version of a model, from `Client.register_model` or `Client.models`.

    Attributes:
        service: The name of the service that feeds the model.
        name, version: What the model was registered as.
        author: Who registered the model.
        registered_at: When the model was registered.
        examples: The number of training examples that the model's summary is based on, at most about 20,000.
    """

    service: str
    name: str
    version: str
    author: str
    registered_at: datetime
    examples: int


def register_model(
    core: Core,
    name: str,
    version: str | int,
    manifest: Mapping[str, Any],
    service: str | None,
    timeout: float,
) -> Operation[RegisteredModel]:
    require_type("name", name, str, 'give the name of the model, such as "ranker"')
    parsed = Manifest.from_dict(manifest)
    columns = to_baseline(manifest)
    if columns and not any(column.samples for column in columns):
        message = "the training set has no examples, so there is nothing to compare lookups with"
        raise InvalidArgument(message, argument="manifest")
    request = messages.RegisterModelRequest(
        project=core.project,
        service=_choose_service(parsed, service),
        name=name,
        version=_to_version(version),
        columns=columns,
        plan=parsed.plan,
    )
    return _to_model((yield from core.call(REGISTER_MODEL, request, timeout)))


def check_manifest(
    core: Core, manifest: Mapping[str, Any], service: str | None, timeout: float
) -> Operation[None]:
    parsed = Manifest.from_dict(manifest)
    request = messages.CheckManifestRequest(
        project=core.project, service=_choose_service(parsed, service), plan=parsed.plan
    )
    yield from core.call(CHECK_MANIFEST, request, timeout)


def _choose_service(manifest: Manifest, service: str | None) -> str:
    service = service or manifest.service
    if service is None:
        raise InvalidArgument(
            "the training set was built from a list of features; name the model's service with `service`",
            argument="service",
        )
    require_type("service", service, str, "give the name of a feature service")
    return service


def unregister_model(
    core: Core, service: str, name: str, version: str | int, timeout: float
) -> Operation[None]:
    request = messages.UnregisterModelRequest(
        project=core.project,
        service=service,
        name=name,
        version=_to_version(version),
        request_id=new_request_id(),
    )
    yield from core.call(UNREGISTER_MODEL, request, timeout)


def list_models(core: Core, service: str, timeout: float) -> Operation[list[RegisteredModel]]:
    request = messages.ListModelsRequest(project=core.project, service=service)
    response = yield from core.call(LIST_MODELS, request, timeout)
    return [_to_model(model) for model in response.models]


def read_drift(
    core: Core,
    service: str,
    model: str | None,
    version: str | int | None,
    since: str | float | timedelta | datetime,
    timeout: float,
) -> Operation[pyarrow.Table]:
    require_package("pyarrow", extra="history")
    import pyarrow as pa

    request = messages.DriftRequest(
        project=core.project,
        service=service,
        model=model,
        version=None if version is None else _to_version(version),
        hours=_to_hours(since, core.zone),
    )
    response = yield from core.call(DRIFT, request, timeout)
    _warn_of_missing_nodes(response.unreachable_nodes)
    rows = [
        {
            "column": column.name,
            "state": column.state,
            "psi": _get(column, "psi"),
            "samples": column.served.samples,
            "measure": column.measure,
            "median": _get(column.served, "median"),
            "baseline_median": _get(column.baseline, "median"),
            "null_share": column.served.null_share,
            "baseline_null_share": column.baseline.null_share,
            "non_finite_share": column.served.non_finite_share,
            "baseline_non_finite_share": column.baseline.non_finite_share,
            "default_share": column.served.default_share,
            "histogram": [
                {"values": item.label, "baseline_share": item.baseline_share, "share": item.served_share}
                for item in column.classes
            ],
        }
        for column in response.columns
    ]
    classes = pa.struct({"values": pa.string(), "baseline_share": pa.float64(), "share": pa.float64()})
    types = dict.fromkeys(["column", "state", "measure"], pa.string())
    types |= {"samples": pa.int64(), "histogram": pa.list_(classes)}
    return pa.Table.from_pylist(rows, pa.schema({name: types.get(name, pa.float64()) for name in rows[0]}))


def read_statistics(
    core: Core,
    view: str | None,
    service: str | None,
    since: str | float | timedelta | datetime,
    timeout: float,
) -> Operation[pyarrow.Table]:
    require_package("pyarrow", extra="history")
    import pyarrow as pa

    request = messages.FeatureStatisticsRequest(
        project=core.project, view=view, service=service, hours=_to_hours(since, core.zone), histograms=True
    )
    shares = ["null_share", "default_share", "non_finite_share"]
    quartiles = ["lower_quartile", "median", "upper_quartile"]
    rows = []
    unreachable_nodes: set[str] = set()
    while True:
        response = yield from core.call(FEATURE_STATISTICS, request, timeout)
        unreachable_nodes.update(response.unreachable_nodes)
        rows += [
            {"column": column.name, "measure": column.measure, "start": period.start_us}
            | {name: getattr(period, name) for name in ["hours", "samples", *shares]}
            | {name: _get(period, name) for name in quartiles}
            | {"histogram": [(item.low, item.high, item.count) for item in period.histogram]}
            for column in response.columns
            for period in column.periods
        ]
        request.offset += len(response.columns)
        if request.offset >= response.total:
            break
    _warn_of_missing_nodes(unreachable_nodes)
    types = {"column": pa.string(), "start": pa.timestamp("us", tz="UTC"), "hours": pa.int32()}
    types |= {
        "samples": pa.int64(),
        "measure": pa.string(),
        **dict.fromkeys(shares + quartiles, pa.float64()),
    }
    types["histogram"] = pa.list_(pa.struct({"low": pa.float64(), "high": pa.float64(), "count": pa.int64()}))
    return pa.Table.from_pylist(rows, pa.schema(types))


def _get(message: Any, name: str) -> float | None:
    return getattr(message, name) if message.HasField(name) else None


def _to_version(version: str | int) -> str:
    require_type("version", version, (str, int), 'give a string such as "7"')
    return str(version)


def _to_hours(since: str | float | timedelta | datetime, zone: ZoneInfo | None) -> int:
    """Returns how many hours before the present one a period begins."""
    if not isinstance(since, datetime):
        hours = math.ceil(parse_seconds(since, "since") / 3600)
    else:
        hours = int(time.time() // 3600) - datetime_to_micros("since", since, zone) // 3_600_000_000
    if hours < 0:
        raise InvalidArgument("since is in the future; give an earlier time, or a duration", argument="since")
    if hours > MAX_HOURS:
        raise InvalidArgument('statistics are kept for 30 days; use at most since="30d"', argument="since")
    return hours


def _to_model(model: messages.RegisteredModel) -> RegisteredModel:
    registered_at = EPOCH + timedelta(microseconds=model.registered_at_us)
    return RegisteredModel(
        model.service, model.name, model.version, model.author, registered_at, model.examples
    )


def _warn_of_missing_nodes(names: Iterable[str]) -> None:
    if listed := ", ".join(sorted(names)):
        warn(f"the statistics that these nodes store are missing, because they did not answer: {listed}")
