"""Erases keys, and reads the receipt and later the status of an erasure."""

from __future__ import annotations

import json
import logging
import uuid
from collections.abc import Mapping
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import Any

from .. import _messages as messages
from .._data.features import FeatureType, encode_key
from .._data.tables import is_scalar, read_table
from .._rpc.calls import Method, Operation, new_request_id
from .._rpc.core import Core
from ..errors import DeadlineExceeded, InvalidArgument, require_type

ERASE = Method("/atoll.v1.FeatureService/Erase", messages.EraseResponse)
ERASURE_STATUS = Method("/atoll.v1.AdminService/ErasureStatus", messages.ErasureStatusResponse)
LIFT_ERASURE = Method("/atoll.v1.AdminService/LiftErasure", messages.LiftErasureResponse)


@dataclass(frozen=True)
class ErasedRegion:
    """When one region will have removed erased data. All times are None until it confirms the erasure.

    Attributes:
        region: The name of the region.
        unreadable_since: From when no lookup in this region returns the data. That time is in the
            future if a view is awaiting a build, or if the region caches rows of other regions.
        erased_from_disks_by: The deadline for removing the keys and their values from all files on the
            region's nodes.
        erased_from_topics_by: The deadline for removing the data from the Kafka topics between regions. None
            if the region uses no such topics.
        erased_from_history_by: The deadline for removing the data from the history. None if the region keeps
            no history.
    """

    region: str
    unreadable_since: datetime | None
    erased_from_disks_by: datetime | None
    erased_from_topics_by: datetime | None
    erased_from_history_by: datetime | None


@dataclass(frozen=True)
class ErasureReceipt:
    """The receipt that `Client.erase` returns. It contains no keys, so you can keep it for your records.

    Attributes:
        id: The id of the erasure request.
        keys: The number of distinct keys that were erased.
        views: The number of views from which the keys were erased.
        archived: Whether the erasure is recorded in the history. Until it is recorded there, restoring the
            cluster from an older backup would bring the erased data back.
        regions: An `ErasedRegion` with the deadlines for each region.
        entities_not_erased: Other entities with the same join keys. Atoll did not erase their rows.
        views_awaiting_build: Views of streams that store the erased values under other keys, such as an
            article's last readers, or pairs with another owner. They serve these values until their next
            build. If that takes longer than `store.erase_within`, the affected features become
            `UNAVAILABLE`, but remain stored until the build is done.
    """

    id: str
    keys: int
    views: int
    archived: bool
    regions: list[ErasedRegion]
    entities_not_erased: list[str]
    views_awaiting_build: list[str]

    @property
    def complete(self) -> bool:
        """Whether all regions have confirmed the erasure."""
        return all(region.unreadable_since is not None for region in self.regions)


@dataclass(frozen=True)
class LiftedErasure:
    """The result of `Client.lift_erasure`.

    Attributes:
        keys: The number of distinct keys that you passed.
        lifted: The number of those keys that were blocked.
        accepted_after: Atoll accepts the keys' data if it is dated after this time. None if no key was ever
            erased.
    """

    keys: int
    lifted: int
    accepted_after: datetime | None


@dataclass(frozen=True)
class RegionErasureStatus:
    """The progress of an erasure in one region.

    Attributes:
        region: The name of the region.
        listed: The number of keys that the region has recorded as erased.
        unreadable: The number of erased keys for which lookups no longer return data.
        removed_from_disks: The number of keys that are gone from the nodes' disks.
        removed_from_history: The number of erased keys whose data is gone from the history. None if the
            region keeps no history.
        due_by: The deadline by which the region must finish removing the erased data. None if the region has
            finished for all keys that it has recorded as erased.
        overdue: Whether the region has missed the deadline.
        problem: Why the counts may be too low, for example because a node did not answer.
    """

    region: str
    listed: int
    unreadable: int
    removed_from_disks: int
    removed_from_history: int | None
    due_by: datetime | None
    overdue: bool
    problem: str | None


@dataclass(frozen=True)
class ErasureStatus:
    """The progress of an erasure in all regions, from `Client.erasure_status`.

    Attributes:
        keys: The number of distinct keys that you asked about.
        regions: A `RegionErasureStatus` for each region.
        entities_not_erased: Other entities with the same join keys. The erasure skips their rows, which
            remain even when `complete` is True.
    """

    keys: int
    regions: list[RegionErasureStatus]
    entities_not_erased: list[str]

    @property
    def complete(self) -> bool:
        """Whether all keys are gone from the disks and the history of every region."""
        return all(region.listed == self.keys and region.due_by is None for region in self.regions)


def new_receipt(response: messages.EraseResponse) -> ErasureReceipt:
    regions = [
        ErasedRegion(
            region=region.region,
            unreadable_since=_read_time(region, "unreadable_at_us"),
            erased_from_disks_by=_read_time(region, "erased_from_disks_at_us"),
            erased_from_topics_by=_read_time(region, "erased_from_topics_at_us"),
            erased_from_history_by=_read_time(region, "erased_from_history_at_us"),
        )
        for region in response.regions
    ]
    request_id = str(uuid.UUID(bytes=response.request_id))
    return ErasureReceipt(
        request_id,
        response.keys,
        response.views,
        response.is_archived,
        regions,
        list(response.entities_not_erased),
        list(response.views_awaiting_build),
    )


def new_erasure_status(response: messages.ErasureStatusResponse) -> ErasureStatus:
    regions = [
        RegionErasureStatus(
            region=region.region,
            listed=region.listed,
            unreadable=region.unreadable,
            removed_from_disks=region.removed_from_disks,
            removed_from_history=region.removed_from_history
            if region.HasField("removed_from_history")
            else None,
            due_by=_read_time(region, "due_at_us"),
            overdue=region.is_overdue,
            problem=region.problem or None,
        )
        for region in response.regions
    ]
    return ErasureStatus(response.keys, regions, list(response.entities_not_erased))


def _read_time(message: Any, field: str) -> datetime | None:
    if not message.HasField(field):
        return None
    return datetime.fromtimestamp(0, UTC) + timedelta(microseconds=getattr(message, field))


def erase_keys(core: Core, entity: str, keys: object, timeout: float) -> Operation[ErasureReceipt]:
    columns = yield from _encode_entity_keys(core, entity, keys, timeout)
    request = messages.EraseRequest(
        project=core.project, entity=entity, keys=columns, request_id=new_request_id()
    )
    receipt = new_receipt((yield from core.call(ERASE, request, timeout)))
    if missing := [region.region for region in receipt.regions if region.unreadable_since is None]:
        message = f"the erasure is not confirmed by {', '.join(missing)} yet; call erase again for a receipt"
        raise DeadlineExceeded(message, reason="DEADLINE")
    if receipt.views_awaiting_build:
        logging.getLogger("atoll").warning(
            "These views still serve data of the erased keys until their next build: %s. If that takes"
            " longer than `store.erase_within`, the affected features become UNAVAILABLE, but remain"
            " stored. A view of pairs is erased at once if its entity has"
            " `part_of: %s`",
            ", ".join(receipt.views_awaiting_build),
            entity,
        )
    return receipt


def lift_erasure(core: Core, entity: str, keys: object, timeout: float) -> Operation[LiftedErasure]:
    columns = yield from _encode_entity_keys(core, entity, keys, timeout)
    request = messages.LiftErasureRequest(project=core.project, entity=entity, keys=columns)
    response = yield from core.call(LIFT_ERASURE, request, timeout)
    return LiftedErasure(response.keys, response.lifted, _read_time(response, "accepted_after_us"))


def read_erasure_status(core: Core, entity: str, keys: object, timeout: float) -> Operation[ErasureStatus]:
    columns = yield from _encode_entity_keys(core, entity, keys, timeout)
    request = messages.ErasureStatusRequest(project=core.project, entity=entity, keys=columns)
    return new_erasure_status((yield from core.call(ERASURE_STATUS, request, timeout)))


def _encode_entity_keys(
    core: Core, entity: str, keys: object, timeout: float
) -> Operation[list[messages.KeyColumn]]:
    require_type("entity", entity, str, "give the name of an entity")
    definition = json.loads((yield from core.read_definition("entity", entity, timeout)))
    types = {key["name"]: FeatureType.parse(key["type"]) for key in definition["keys"]}
    is_one_key = isinstance(keys, Mapping) and all(map(is_scalar, keys.values()))
    table = read_table([keys] if is_one_key else keys, "keys")
    # With a further column, the caller may mean a pair, and would erase the whole person instead.
    if set(table.columns) != set(types):
        raise InvalidArgument(
            f"keys has the columns {', '.join(table.columns) or 'none'}; give exactly the join keys of"
            f" entity {entity}: {', '.join(types)}",
            argument="keys",
        )
    return [encode_key(name, table.columns[name], name, kind, core.zone) for name, kind in types.items()]
