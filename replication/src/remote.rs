//! Data of other regions as a shard's primary receives it: rows that are merged with the rows of
//! this region, and the applied watermark of their stream.
//!
//! The primary does not check these rows, because the origin region admitted them. An entry of
//! another region's stream, the stream's applied watermark and its position in the transport become
//! one entry of this log, so none of them can be ahead of the others.

use crate::link::AppliedWatermark;
use bytes::Bytes;
use proto::{
    entry::{Arrival, EntryKind},
    hlc::Hlc,
    id::{Position, RegionId, ResidencyId},
    link::LinkEntry,
    record::UnsealedRecord,
    token::StreamPosition,
    tombstone::TombstoneWatermarks,
};

/// An entry for this region's log whose data was not written in this region.
#[derive(Debug, Clone)]
pub struct RemoteEntry {
    pub(crate) kind: EntryKind,
    pub(crate) origin: RegionId,
    pub(crate) residency: ResidencyId,
    pub(crate) stream_position: StreamPosition,
    pub(crate) hlc: Hlc,
    pub(crate) transport_position: u64,
    pub(crate) extras: Bytes,
    pub(crate) rows: Vec<UnsealedRecord>,
    pub(crate) arrival: Option<Arrival>,
}

impl RemoteEntry {
    /// Consecutive entries of another region's stream as one entry: `last` is the last of them,
    /// `hlc` is the largest HLC timestamp of all, and `rows` are the merged rows. Reading the
    /// transport continues at `position`. An entry that lists ended incarnations must be alone.
    pub fn from_stream_entries(
        last: &LinkEntry,
        hlc: Hlc,
        position: u64,
        rows: Vec<UnsealedRecord>,
    ) -> Self {
        Self {
            kind: EntryKind::Remote,
            origin: last.stream().origin,
            residency: last.stream().residency,
            stream_position: last.stream_position(),
            hlc,
            transport_position: position,
            // A token of an earlier incarnation is checked against this list.
            extras: Bytes::copy_from_slice(last.ended_incarnations()),
            rows,
            arrival: None,
        }
    }

    /// Rows without a position in a stream: from a region copy, or the first rows of an entry that
    /// is larger here than at its origin.
    pub fn from_merged_rows(
        origin: RegionId,
        residency: ResidencyId,
        hlc: Hlc,
        rows: Vec<UnsealedRecord>,
    ) -> Self {
        Self {
            kind: EntryKind::Merged,
            origin,
            residency,
            stream_position: StreamPosition::default(),
            hlc,
            transport_position: 0,
            extras: Bytes::new(),
            rows,
            arrival: None,
        }
    }

    /// The applied watermark of another region's stream after a copy of a region's rows was merged.
    /// `start_extras` are the extras of the stream's last *start* entry in that region.
    pub fn from_region_copy(
        origin: RegionId,
        residency: ResidencyId,
        watermark: &AppliedWatermark,
        start_extras: Bytes,
    ) -> Self {
        Self {
            kind: EntryKind::Remote,
            origin,
            residency,
            stream_position: watermark.stream_position,
            hlc: watermark.hlc,
            transport_position: watermark.transport_position,
            extras: start_extras,
            rows: Vec::new(),
            arrival: None,
        }
    }

    /// Records when the entries of a stream, or a copy that replaces them, arrived.
    #[must_use]
    pub fn with_arrival(self, arrival: Option<Arrival>) -> Self {
        Self { arrival, ..self }
    }

    /// The position from which to continue reading another region's stream.
    pub const fn transport_position(
        origin: RegionId,
        residency: ResidencyId,
        position: u64,
    ) -> Self {
        Self {
            kind: EntryKind::TransportPosition,
            origin,
            residency,
            stream_position: StreamPosition {
                incarnation: proto::id::Incarnation(0),
                sequence: proto::id::Sequence(0),
            },
            hlc: Hlc::ZERO,
            transport_position: position,
            extras: Bytes::new(),
            rows: Vec::new(),
            arrival: None,
        }
    }

    /// The HLC timestamps through which all streams are complete here, and through which tombstones
    /// may be collected.
    pub const fn tombstone_watermarks(
        own_region_id: RegionId,
        watermarks: TombstoneWatermarks,
    ) -> Self {
        let mut remote =
            Self::transport_position(own_region_id, ResidencyId(0), watermarks.complete.0);
        remote.kind = EntryKind::Watermarks;
        remote.hlc = watermarks.collected;
        remote
    }

    /// How far one of the region's own streams was shipped: all its entries at or below log
    /// position `through`.
    pub const fn shipped_position(
        own_region_id: RegionId,
        residency: ResidencyId,
        through: Position,
    ) -> Self {
        Self::transport_position(own_region_id, residency, through.0)
    }
}
