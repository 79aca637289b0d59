//! The state of each shard besides its rows, and the expiry watermarks of the row sets. Both are
//! written to the log as *State* entries, at the head of each segment and whenever they change.
//! Other stores receive a shard's state only in the header of a snapshot.

mod shard;

use bytes::Bytes;
use proto::{
    codec::{ByteReader, DecodeError},
    entry::{EntryBuilder, EntryHeader, EntryKind},
    hlc::Hlc,
    id::{
        Epoch, Incarnation, LogPosition, Position, RegionId, ResidencyId, RowSetId, Sequence,
        ShardId, StreamKey,
    },
    request::{RequestId, RequestPartNumber},
    time::EventTime,
};
use std::collections::BTreeMap;

const TAG_STORE: u8 = 2;
const TAG_SHARD: u8 = 3;
/// Stands for the group that contains the state itself. A state that resets a shard uses it as the
/// reset group, because the number of that group is not known yet when the state is encoded.
const CONTAINING_GROUP: u64 = u64::MAX;

/// How far a replication stream is applied to a shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct StoredWatermark {
    pub incarnation: Incarnation,
    /// The last sequence of that incarnation.
    pub sequence: Sequence,
    /// The largest HLC timestamp of the applied entries.
    pub hlc: Hlc,
    /// The closed timestamp of the stream, as of the last *watermarks* entry.
    pub closed: Hlc,
    /// Where to continue reading the stream in the transport. For a stream of this region: the log
    /// position up to which everything was shipped.
    pub transport_position: u64,
}

/// Whether a shard's rows can be used.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum ShardHealth {
    /// The shard has all its rows.
    #[default]
    Complete,
    /// A snapshot installation has started and not finished. The rows that exist are void.
    Installing,
    /// Corruption destroyed entries: a row that is not found may have existed.
    Quarantined,
}

/// A committed entry of this store's log that carried out a request recently.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecentRequest {
    pub header: EntryHeader,
    /// They contain the outcome of the request.
    pub extras: Vec<u8>,
}

/// A file next to the segments that holds the attachment of a snapshot. The store does not
/// interpret its content.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SnapshotAttachment {
    /// The id in the file's name.
    pub(crate) file: u64,
    /// The checksum of the file.
    pub(crate) crc: u32,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ShardState {
    /// The last entry that was appended and not truncated.
    pub last: LogPosition,
    /// The last committed entry.
    pub commit: LogPosition,
    /// The applied watermark of each replication stream, by origin region and residency.
    pub streams: BTreeMap<StreamKey, StoredWatermark>,
    /// Deletions up to this HLC timestamp may have been collected.
    pub tombstone_watermark: Hlc,
    /// The largest HLC timestamp of a committed entry.
    pub largest_hlc: Hlc,
    /// Whether the rows can be used.
    pub health: ShardHealth,
    /// The extras of the last *start* entry of each stream. Replication reads them.
    pub stream_starts: BTreeMap<StreamKey, Bytes>,
    /// The attachment of the snapshot that the shard was installed from.
    pub snapshot_attachment: Option<SnapshotAttachment>,
    /// The group that reset the shard. Rows of earlier groups are void.
    pub(crate) reset_group: u64,
}

/// The content of a *State* entry.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum StateRecord {
    Shard(ShardId, ShardState),
    ExpiryWatermarks(Vec<(RowSetId, EventTime)>),
}

impl ShardState {
    /// The state of a shard that is reset: it has no rows. The group that contains this state
    /// becomes its first group.
    pub(crate) fn reset(health: ShardHealth) -> Self {
        Self { health, reset_group: CONTAINING_GROUP, ..Self::default() }
    }

    /// Updates the state for a committed entry. `start_extras` contains the entry's extras if it is a
    /// *start* entry.
    pub(crate) fn apply_commit(&mut self, header: &EntryHeader, start_extras: Option<Bytes>) {
        let stream = StreamKey::from(header);
        if let Some(extras) = start_extras {
            self.stream_starts.insert(stream, extras);
        }
        self.commit = LogPosition { epoch: header.epoch, position: header.position };
        self.largest_hlc = self.largest_hlc.max(header.hlc);
        if header.kind == EntryKind::Watermarks {
            self.apply_watermarks(header);
            return;
        }
        if header.sequence == Sequence(0) && header.kind != EntryKind::TransportPosition {
            return;
        }
        let has_started = |watermark: &StoredWatermark| watermark.sequence > Sequence(0);
        if header.sequence > Sequence(0) && !self.streams.get(&stream).is_some_and(has_started) {
            self.start_stream(stream, header.hlc);
        }
        let watermark = self.streams.entry(stream).or_default();
        if header.sequence > Sequence(0) {
            watermark.incarnation = header.incarnation;
            watermark.sequence = header.sequence;
            watermark.hlc = watermark.hlc.max(header.hlc);
        }
        if header.transport_position > 0 {
            watermark.transport_position = header.transport_position;
        }
    }
}

impl ShardState {
    /// All entries of all streams with an HLC timestamp at or below this one are applied. The value
    /// is that of the last *watermarks* entry, unless a stream has since started with an older entry.
    pub fn complete_through(&self) -> Hlc {
        self.streams
            .values()
            .filter(|watermark| watermark.sequence > Sequence(0))
            .map(|watermark| watermark.closed)
            .min()
            .unwrap_or(self.tombstone_watermark)
    }

    /// A stream has nothing before its first entry, so the shard stays complete up to that time.
    /// Other regions rely on what it has reported, and refuse to copy from a shard that claims less.
    /// While a region is down, no further *watermarks* entry could raise the claim again.
    fn start_stream(&mut self, stream: StreamKey, first_hlc: Hlc) {
        let complete = self.complete_through().min(Hlc(first_hlc.0.saturating_sub(1)));
        let watermark = self.streams.entry(stream).or_default();
        watermark.closed = watermark.closed.max(complete);
    }

    fn apply_watermarks(&mut self, header: &EntryHeader) {
        self.tombstone_watermark = self.tombstone_watermark.max(header.hlc);
        // All streams are complete at least up to the tombstone watermark.
        let complete = Hlc(header.transport_position).max(header.hlc);
        for watermark in self.streams.values_mut() {
            watermark.closed = watermark.closed.max(complete);
        }
    }
}

impl StateRecord {
    /// Encodes the record as a log entry.
    pub(crate) fn to_entry(&self) -> Bytes {
        let mut extras = Vec::new();
        let shard = match self {
            Self::Shard(shard, state) => {
                extras.push(TAG_SHARD);
                state.encode(&mut extras);
                *shard
            }
            Self::ExpiryWatermarks(watermarks) => {
                extras.push(TAG_STORE);
                extras.extend((watermarks.len() as u32).to_le_bytes());
                for (row_set, watermark) in watermarks {
                    extras.extend(row_set.0.to_le_bytes());
                    extras.extend(watermark.micros().to_le_bytes());
                }
                ShardId(0)
            }
        };
        EntryBuilder::with_extras(internal_header(shard, EntryKind::State), &extras).finish()
    }

    /// Reads the extras of a *State* entry of `shard` from `group`.
    pub(crate) fn decode(shard: ShardId, extras: &[u8], group: u64) -> Result<Self, DecodeError> {
        let mut reader = ByteReader::new(extras, "state");
        let record = match reader.u8()? {
            TAG_SHARD => {
                let mut state = ShardState::decode(&mut reader)?;
                if state.reset_group == CONTAINING_GROUP {
                    state.reset_group = group;
                }
                Self::Shard(shard, state)
            }
            TAG_STORE => {
                let count = reader.u32()?;
                let mut watermark =
                    || Ok((RowSetId(reader.u32()?), EventTime::saturating(reader.u64()?)));
                Self::ExpiryWatermarks((0..count).map(|_| watermark()).collect::<Result<_, _>>()?)
            }
            _ => return Err(reader.malformed("its tag is unknown")),
        };
        reader.finish()?;
        Ok(record)
    }
}

/// The entry that voids all earlier entries of `shard` after position `after`.
pub(crate) fn truncate_entry(shard: ShardId, after: Position) -> Bytes {
    EntryBuilder::with_extras(internal_header(shard, EntryKind::Truncate), &after.0.to_le_bytes())
        .finish()
}

/// Reads the extras of a *Truncate* entry.
pub(crate) fn decode_truncate(extras: &[u8]) -> Result<Position, DecodeError> {
    let mut reader = ByteReader::new(extras, "truncate entry");
    let after = Position(reader.u64()?);
    reader.finish()?;
    Ok(after)
}

fn internal_header(shard: ShardId, kind: EntryKind) -> EntryHeader {
    EntryHeader {
        shard,
        origin: RegionId(0),
        kind,
        epoch: Epoch(0),
        previous_epoch: Epoch(0),
        position: Position(0),
        incarnation: Incarnation(0),
        residency: ResidencyId(0),
        part: RequestPartNumber(0),
        sequence: Sequence(0),
        hlc: Hlc(0),
        request: RequestId::NONE,
        transport_position: 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proto::entry::EntryView;

    #[test]
    fn state_records_survive_encoding_and_decoding() {
        let watermark = StoredWatermark {
            incarnation: Incarnation(2),
            sequence: Sequence(9),
            hlc: Hlc(5),
            closed: Hlc(4),
            transport_position: 88,
        };
        let state = ShardState {
            last: LogPosition { epoch: Epoch(3), position: Position(12) },
            commit: LogPosition { epoch: Epoch(2), position: Position(10) },
            streams: BTreeMap::from([(StreamKey::new(RegionId(1), ResidencyId(2)), watermark)]),
            tombstone_watermark: Hlc(1),
            largest_hlc: Hlc(6),
            health: ShardHealth::Quarantined,
            stream_starts: BTreeMap::from([(
                StreamKey::new(RegionId(1), ResidencyId(2)),
                Bytes::from_static(b"extras"),
            )]),
            snapshot_attachment: Some(SnapshotAttachment { file: 3, crc: 5 }),
            reset_group: 4,
        };
        for record in [
            StateRecord::Shard(ShardId(7), state),
            StateRecord::ExpiryWatermarks(vec![(RowSetId(1), EventTime::saturating(44))]),
        ] {
            let entry = record.to_entry();
            let row_set = EntryView::parse(&entry).unwrap();
            row_set.verify().unwrap();
            assert_eq!(
                StateRecord::decode(row_set.header().shard, row_set.extras(), 1).unwrap(),
                record
            );
        }
    }

    #[test]
    fn watermarks_entry_covers_a_later_stream_up_to_its_first_entry() {
        let mut state = ShardState::default();
        let header = |kind, origin, hlc, transport_position| EntryHeader {
            kind,
            origin: RegionId(origin),
            hlc: Hlc(hlc),
            transport_position,
            ..internal_header(ShardId(7), kind)
        };
        let write = |origin| EntryHeader {
            sequence: Sequence(1),
            ..header(EntryKind::Rows, origin, 20, 0)
        };
        state.apply_commit(&write(1), None);
        state.apply_commit(&header(EntryKind::Watermarks, 1, 5, 9), None);
        assert_eq!((state.tombstone_watermark, state.complete_through()), (Hlc(5), Hlc(9)));
        state.apply_commit(&write(2), None);
        assert_eq!(state.complete_through(), Hlc(9));
        state.apply_commit(&EntryHeader { hlc: Hlc(7), ..write(3) }, None);
        assert_eq!(state.complete_through(), Hlc(6), "further old entries may follow");
        // A shard is complete at least through its tombstone watermark.
        state.apply_commit(&header(EntryKind::Watermarks, 1, 8, 0), None);
        assert_eq!((state.tombstone_watermark, state.complete_through()), (Hlc(8), Hlc(8)));
        assert_eq!(state.largest_hlc, Hlc(20));
    }

    #[test]
    fn reset_state_records_the_group_that_contains_it() {
        let entry =
            StateRecord::Shard(ShardId(7), ShardState::reset(ShardHealth::Installing)).to_entry();
        let extras = EntryView::parse(&entry).unwrap().extras().to_vec();
        let StateRecord::Shard(_, state) = StateRecord::decode(ShardId(7), &extras, 31).unwrap()
        else {
            panic!("a shard's state");
        };
        assert_eq!((state.reset_group, state.health), (31, ShardHealth::Installing));
    }
}
