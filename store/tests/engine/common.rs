//! Rows, entries and small stores for the store's tests.

use bytes::Bytes;
use proto::{
    entry::{EntryBuilder, EntryHeader, EntryKind},
    hlc::Hlc,
    id::{
        Epoch, Incarnation, Position, RegionId, ResidencyId, RowSetId, SchemaVersion, Sequence,
        ShardId,
    },
    key::EntityKey,
    record::{self, RecordKind},
    request::{RequestId, RequestPartNumber},
    row::{Cell, CellValue, Row},
    schema::{Column, RowSchema},
    time::EventTime,
    types::{FeatureType, ScalarType},
    version::CellVersion,
};
use std::sync::Arc;
use store::{
    ReadRequest, RowState, StagingBuffer, Store, StoreConfig, StoreWriter, disk::FaultDisk,
};

pub const ROW_SET: RowSetId = RowSetId(7);
pub const OTHER_ROW_SET: RowSetId = RowSetId(8);
/// Space for about twenty rows, so that the cache often evicts rows.
const ROW_CACHE_BYTES: u64 = 32 << 10;

pub fn settings() -> StoreConfig {
    StoreConfig {
        segment_bytes: 64 << 10,
        spare_count: 1,
        tail_bytes: 8 << 10,
        row_cache_bytes: ROW_CACHE_BYTES,
        ..StoreConfig::default()
    }
}

pub fn open(disk: &FaultDisk) -> (Arc<Store>, StoreWriter, store::RecoveredStore) {
    Store::open(Arc::new(disk.clone()), settings()).expect("the store opens")
}

pub fn schema(row_set: RowSetId) -> RowSchema {
    RowSchema::new(
        row_set,
        SchemaVersion(1),
        vec![
            Column::new(FeatureType::Scalar(ScalarType::Int64)),
            Column::new(FeatureType::Scalar(ScalarType::Bytes)),
        ],
    )
}

pub fn key(n: u64) -> EntityKey {
    let mut key = EntityKey::new();
    key.push_number(n as i64).unwrap();
    key
}

pub fn hash(row_set: RowSetId, n: u64) -> u64 {
    key(n).hash().with_row_set(row_set)
}

/// The HLC timestamp of the entry at `position`. Entries are two minutes apart, so the store
/// forgets their request ids after five entries, and segments can be deleted.
pub fn hlc_at(position: Position) -> Hlc {
    Hlc::from_millis(1_000 + position.0 * 120_000)
}

fn version(event_time: u64, position: Position) -> CellVersion {
    CellVersion {
        event_time: EventTime::saturating(event_time),
        write_time: hlc_at(position),
        origin: RegionId(1),
    }
}

/// A row that a test writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TestRow {
    pub row_set: RowSetId,
    pub key: u64,
    /// The value; `None` for a tombstone.
    pub value: Option<i64>,
    pub event_time: u64,
    pub padding: usize,
}

pub fn put(key: u64, value: i64) -> TestRow {
    TestRow { row_set: ROW_SET, key, value: Some(value), event_time: value as u64, padding: 40 }
}

pub fn tombstone(key: u64, event_time: u64) -> TestRow {
    TestRow { row_set: ROW_SET, key, value: None, event_time, padding: 0 }
}

/// What an erasure writes instead of a tombstone.
pub fn removal(key: u64) -> TestRow {
    TestRow { padding: usize::MAX, ..tombstone(key, 0) }
}

pub fn record(test_row: &TestRow, position: Position) -> Vec<u8> {
    if *test_row == removal(test_row.key) {
        let digest = proto::erasure::KeyDigest::new(key(test_row.key).as_bytes(), 0);
        let mut removal = record::UnsealedRecord::removal(digest, &schema(ROW_SET));
        record::seal(&mut removal.bytes, position);
        return removal.bytes;
    }
    let version = version(test_row.event_time, position);
    let row = match test_row.value {
        None => Row { deletion_mark: None, deletion: Some(version), cells: Vec::new() },
        Some(value) => {
            let cell = |bytes: Vec<u8>| {
                Some(Cell::Latest { version, content: CellValue::Value(bytes.into()) })
            };
            // Zeros would take no space on disk.
            let padding = vec![value as u8 | 1; test_row.padding];
            Row {
                deletion_mark: None,
                deletion: None,
                cells: vec![cell(value.to_le_bytes().to_vec()), cell(padding)],
            }
        }
    };
    let mut encoded = record::encode(
        &row,
        RecordKind::ImageAndDelta,
        key(test_row.key).as_bytes(),
        &schema(test_row.row_set),
    )
    .unwrap();
    record::seal(&mut encoded.bytes, position);
    encoded.bytes
}

/// The offset of a record's stored form in a file.
pub fn offset_of(disk: &FaultDisk, path: &str, record: &[u8]) -> u64 {
    let mut packed = Vec::new();
    record::pack(&record::RecordView::parse(record).unwrap(), &mut packed);
    let content = store::disk::read_file(disk, path).unwrap().unwrap();
    let index = content.windows(packed.len()).position(|window| window == packed);
    index.expect("the record is there") as u64
}

pub fn header(shard: ShardId, epoch: u32, position: Position) -> EntryHeader {
    EntryHeader {
        shard,
        origin: RegionId(1),
        kind: EntryKind::Rows,
        epoch: Epoch(epoch),
        previous_epoch: Epoch(epoch),
        position,
        incarnation: Incarnation(1),
        residency: ResidencyId(1),
        part: RequestPartNumber(0),
        sequence: Sequence(position.0),
        hlc: hlc_at(position),
        request: RequestId::from_parts(1_000 + position.0, u128::from(position.0)),
        transport_position: 0,
    }
}

pub fn entry(shard: ShardId, epoch: u32, position: Position, rows: &[TestRow]) -> Bytes {
    let mut builder = EntryBuilder::new(header(shard, epoch, position));
    rows.iter().for_each(|test_row| builder.push(&record(test_row, position)));
    builder.finish()
}

/// An entry that sets the tombstone watermark to `tombstone_watermark`.
pub fn watermarks_entry(
    shard: ShardId,
    epoch: u32,
    position: Position,
    tombstone_watermark: Hlc,
) -> Bytes {
    let header = EntryHeader {
        kind: EntryKind::Watermarks,
        sequence: Sequence(0),
        hlc: tombstone_watermark,
        request: RequestId::NONE,
        transport_position: tombstone_watermark.0,
        ..header(shard, epoch, position)
    };
    EntryBuilder::new(header).finish()
}

/// Raises the tombstone watermark of a shard.
pub fn raise_tombstone_watermark(
    writer: &mut StoreWriter,
    shard: ShardId,
    tombstone_watermark: Hlc,
) {
    let position = writer.log_end(shard).position.next();
    let entry = watermarks_entry(shard, 1, position, tombstone_watermark);
    writer.append(&[entry]).expect("the entry is appended");
    writer.sync().expect("the log is synced");
    writer.commit(shard, position).expect("the entry is committed");
}

/// Appends one entry after the shard's last one.
pub fn append(writer: &mut StoreWriter, shard: ShardId, rows: &[TestRow]) -> Position {
    append_in_epoch(writer, shard, 1, rows)
}

pub fn append_in_epoch(
    writer: &mut StoreWriter,
    shard: ShardId,
    epoch: u32,
    rows: &[TestRow],
) -> Position {
    let position = writer.log_end(shard).position.next();
    let built = entry(shard, epoch, position, rows);
    writer.append(&[built]).expect("the entry is appended");
    position
}

/// Appends, syncs and commits one entry.
pub fn write(writer: &mut StoreWriter, shard: ShardId, rows: &[TestRow]) -> Position {
    let position = append(writer, shard, rows);
    writer.sync().expect("the log is synced");
    writer.commit(shard, position).expect("the entry is committed");
    position
}

/// Logs and syncs the commits, as a driver does when there is nothing else to append.
pub fn flush(writer: &mut StoreWriter) {
    writer.log_commits().expect("commits are logged");
    writer.sync().expect("the log is synced");
}

/// The result of reading a row: its state, and its value if it was found.
pub type ReadResult = (RowState, Option<i64>);

pub fn read_all(store: &Store, shard: ShardId, row_set: RowSetId, keys: &[u64]) -> Vec<ReadResult> {
    let canonical: Vec<EntityKey> = keys.iter().map(|n| key(*n)).collect();
    let requests: Vec<ReadRequest<'_>> = keys
        .iter()
        .zip(&canonical)
        .map(|(n, key)| ReadRequest {
            shard,
            row_set_index: 0,
            hash: hash(row_set, *n),
            key: key.as_bytes(),
        })
        .collect();
    let mut staging = StagingBuffer::new();
    store.read_batch(&requests, &[row_set], &mut staging);
    (0..keys.len())
        .map(|index| (staging.rows()[index].state, value_of(&staging, index, row_set)))
        .collect()
}

pub fn read(store: &Store, shard: ShardId, key: u64) -> ReadResult {
    read_all(store, shard, ROW_SET, &[key])[0]
}

fn value_of(staging: &StagingBuffer, index: usize, row_set: RowSetId) -> Option<i64> {
    let record = staging.record(index).filter(|record| !record.kind().is_tombstone())?;
    let row = record.to_row(&schema(row_set)).unwrap();
    match &row.cells[0] {
        Some(Cell::Latest { content: CellValue::Value(bytes), .. }) => {
            Some(i64::from_le_bytes(bytes.as_ref().try_into().unwrap()))
        }
        _ => None,
    }
}

pub const fn found(value: i64) -> ReadResult {
    (RowState::Found, Some(value))
}

pub const MISSING: ReadResult = (RowState::Missing, None);
pub const DELETED: ReadResult = (RowState::Deleted, None);
pub const DAMAGED: ReadResult = (RowState::Damaged, None);

pub const SHARD: ShardId = ShardId(3);

pub fn store_with_hint_files(disk: &FaultDisk) -> (Arc<Store>, StoreWriter) {
    let (store, mut writer, _) = open(disk);
    for n in 0..60 {
        write(&mut writer, SHARD, &[TestRow { padding: 2_500, ..put(n, n as i64) }]);
    }
    writer.log_commits().unwrap();
    writer.sync().unwrap();
    while store.hint_step().unwrap() {}
    (store, writer)
}

/// Writes four rows of each shard once and another row many times, until the four rows are in base
/// segments.
pub fn write_until_compacted(store: &Store, writer: &mut StoreWriter, shards: &[ShardId]) {
    let padding = 2_500;
    for n in 0..4 {
        for shard in shards {
            write(writer, *shard, &[TestRow { padding, ..put(n, n as i64) }]);
        }
    }
    for n in 0..80 {
        for shard in shards {
            write(writer, *shard, &[TestRow { padding, ..put(99, n) }]);
        }
        flush(writer);
        while store.hint_step().expect("hint files are written") {}
        store.compact_step(1 << 20).expect("compaction succeeds");
    }
}

pub fn read_snapshot_chunks(store: &Arc<Store>, bytes: usize) -> Vec<Bytes> {
    let mut reader = store.snapshot(SHARD).unwrap();
    let mut chunks = Vec::new();
    while let Some(chunk) = reader.next_chunk(bytes).unwrap() {
        chunks.push(chunk);
    }
    chunks
}

/// The attachment of the snapshots in these tests. The store does not interpret it.
pub const ATTACHMENT: &[u8] = b"what replication knows";

pub fn install_snapshot(writer: &mut StoreWriter, chunks: &[Bytes]) -> store::InstalledSnapshot {
    let mut installer = writer.begin_install(SHARD).unwrap();
    writer.sync().unwrap();
    chunks.iter().for_each(|chunk| installer.receive_chunk(chunk).unwrap());
    installer.seal(ATTACHMENT).unwrap();
    writer.finish_install(installer).unwrap()
}
