//! Log entries with one row each. A row is reduced to its version, and each key keeps the largest
//! version.

use bytes::Bytes;
use proto::{
    entry::{EntryBuilder, EntryHeader, EntryKind},
    hlc::Hlc,
    id::{
        ClusterId, Epoch, FeatureId, Position, RegionId, ResidencyId, RowSetId, SchemaVersion,
        ShardId, StreamId,
    },
    link::LinkEntry,
    record::{RecordKind, encode, seal},
    request::{RequestId, RequestPartNumber},
    row::{Cell, CellValue, Row},
    schema::{Column, RowSchema},
    time::EventTime,
    token::StreamPosition,
    version::CellVersion,
};
use replication::{
    LogEntry,
    streams::{EndedIncarnation, encode_incarnations},
};
use std::collections::BTreeMap;

pub const CLUSTER: ClusterId = ClusterId(7);
pub const SHARD: ShardId = ShardId(3);
pub const RESIDENCY: ResidencyId = ResidencyId(1);

/// The version that a region returns for each key.
pub type Rows = BTreeMap<u8, CellVersion>;
pub type WrittenRow = Option<(u8, CellVersion)>;

pub fn merge(rows: &mut Rows, key: u8, version: CellVersion) {
    let current = rows.entry(key).or_insert(version);
    *current = (*current).max(version);
}

pub fn contains(rows: &Rows, key: u8, version: CellVersion) -> bool {
    rows.get(&key).is_some_and(|known_version| *known_version >= version)
}

pub const fn stream(origin: RegionId) -> StreamId {
    StreamId { origin, shard: SHARD, residency: RESIDENCY }
}

pub fn version(event_time_micros: u64, write_time: Hlc, origin: RegionId) -> CellVersion {
    CellVersion { event_time: EventTime::saturating(event_time_micros), write_time, origin }
}

fn record(key: u8, version: CellVersion) -> Vec<u8> {
    let column = Column::new("bool".parse().expect("bool is a type"));
    let schema = RowSchema::new(RowSetId(1), SchemaVersion(1), vec![column]);
    let mut row = Row::default();
    let content = CellValue::Value(vec![1].into());
    row.set(FeatureId(0), Cell::Latest { version, content });
    let encoded = encode(&row, RecordKind::ImageAndDelta, &[key], &schema);
    let mut bytes = encoded.expect("the row is small").bytes;
    seal(&mut bytes, Position(1));
    bytes
}

pub fn own_entry(
    origin: RegionId,
    kind: EntryKind,
    position: StreamPosition,
    hlc: Hlc,
    ended_incarnations: &[EndedIncarnation],
    row: WrittenRow,
) -> LogEntry {
    let header = EntryHeader {
        shard: SHARD,
        origin,
        kind,
        epoch: Epoch(1),
        previous_epoch: Epoch(1),
        position: Position(1),
        incarnation: position.incarnation,
        residency: RESIDENCY,
        part: RequestPartNumber(0),
        sequence: position.sequence,
        hlc,
        request: RequestId::NONE,
        transport_position: 0,
    };
    let mut builder = match kind {
        EntryKind::Start => {
            EntryBuilder::with_extras(header, &encode_incarnations(ended_incarnations))
        }
        _ => EntryBuilder::new(header),
    };
    if let Some((key, version)) = row {
        builder.push(&record(key, version));
    }
    LogEntry::decode(builder.finish()).expect("the builder creates valid entries")
}

pub fn stream_position(entry: &LogEntry) -> StreamPosition {
    StreamPosition { incarnation: entry.header().incarnation, sequence: entry.header().sequence }
}

pub fn row_of(entry: &LinkEntry) -> WrittenRow {
    let row = entry.rows().next()?;
    Some((row.key()[0], row.version()))
}

pub fn encode_for_link(entry: &LogEntry) -> Bytes {
    let view =
        proto::entry::EntryView::parse(entry.bytes()).expect("the builder creates valid entries");
    proto::link::encode_entry(CLUSTER, &view).expect("own entries can be shipped")
}
