"""What the erasure of keys returns: its receipt, and later its status."""

from __future__ import annotations

import uuid
from dataclasses import dataclass
from datetime import datetime, timedelta, timezone
from typing import Any

from . import _messages as messages


@dataclass(frozen=True)
class ErasedRegion:
    """What one region promises. All times are None if the region has not confirmed the erasure.

    Attributes:
        unreadable_since: No lookup in this region returns the data any more.
        erased_from_disks_by: No file of its nodes contains the keys or their values.
        erased_from_topics_by: The same for the Kafka topics between regions. None if it has none.
        erased_from_history_by: The same for its history. None if it has none.
    """

    region: str
    unreadable_since: datetime | None
    erased_from_disks_by: datetime | None
    erased_from_topics_by: datetime | None
    erased_from_history_by: datetime | None


@dataclass(frozen=True)
class ErasureReceipt:
    """The receipt of `Client.erase`. It contains no keys, so you can keep it.

    Attributes:
        keys: The number of different keys.
        views: The number of views in which they were erased.
        archived: Whether the history has a copy of the erasure. Only then does it survive the restore of
            an older backup.
        entities_not_erased: Other entities that contain these join keys, and whose rows stay because they
            lack `part_of`.
    """

    id: str
    keys: int
    views: int
    archived: bool
    regions: list[ErasedRegion]
    entities_not_erased: list[str]

    @property
    def complete(self) -> bool:
        """Whether all regions have confirmed the erasure."""
        return all(region.unreadable_since is not None for region in self.regions)


@dataclass(frozen=True)
class RegionErasureStatus:
    """How many of the keys have reached each step in one region.

    Attributes:
        listed: The region knows of their erasure.
        removed_from_history: None if the region has no history.
        due_by: The promised date for what is left. None if nothing is left of the listed keys.
        problem: Why the numbers may be too low, such as a node that does not answer.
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
    """The result of `Client.erasure_status`.

    Attributes:
        keys: The number of different keys that you asked about.
        entities_not_erased: As in `ErasureReceipt`. `complete` says nothing about their rows.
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
    return datetime.fromtimestamp(0, timezone.utc) + timedelta(microseconds=getattr(message, field))
