"""Sends a lookup, and learns the types of request features if it needs them. This module has no IO."""

from __future__ import annotations

import json

from .._data.features import FeatureType
from .._rpc.calls import Method, Operation
from .._rpc.core import Core
from ..errors import InvalidArgument
from .request import LookupRequest
from .result import LookupResult

LOOKUP = Method("/atoll.v1.FeatureService/Lookup", bytes)


class Lookups:
    """The lookups of one client."""

    def __init__(self, core: Core) -> None:
        self._core = core
        # The types of the request features, for the services whose lookups have needed them.
        self._request_types: dict[str, dict[str, FeatureType]] = {}

    def lookup(self, request: LookupRequest, timeout: float) -> Operation[LookupResult]:
        if request.unencoded:
            return (yield from self._look_up_with_vectors(request, timeout))
        try:
            response = yield from self._core.call(LOOKUP, request.encoded, timeout)
        except InvalidArgument as error:
            is_refused = error.reason == "WRONG_TYPE" and "floats" in error.message
            if (is_refused or error.reason == "MISSING_KEY") and error.argument in request.omitted:
                raise request.omitted[error.argument] from None
            raise
        return LookupResult(response, request)

    def _look_up_with_vectors(self, request: LookupRequest, timeout: float) -> Operation[LookupResult]:
        types = self._request_types.get(request.service or "")
        if types is None:
            types = yield from self._read_request_types(request.service, timeout)
        try:
            return (yield from self.lookup(request.with_vectors(types), timeout))
        except InvalidArgument:
            # The service may have been defined anew since its types were read.
            new_types = yield from self._read_request_types(request.service, timeout)
            if new_types == types:
                raise
        return (yield from self.lookup(request.with_vectors(new_types), timeout))

    def _read_request_types(self, service: str | None, timeout: float) -> Operation[dict[str, FeatureType]]:
        if service is None:
            return {}
        definition = json.loads((yield from self._core.read_definition("service", service, timeout)))
        types = {
            feature["name"]: FeatureType.parse(feature["type"]) for feature in definition.get("request", [])
        }
        self._request_types[service] = types
        return types
