//! The rows of the store benchmark. Each row has one vector of 237 numbers, which are 948 bytes
//! that do not compress.

use bytes::Bytes;
use cli::demo::lookups::FastRandom;
use proto::{
    hlc::Hlc,
    id::{RegionId, RowSetId, SchemaVersion, ShardId},
    key::EntityKey,
    record::{self, RecordKind},
    row::{Cell, CellValue, Row},
    schema::{Column, RowSchema},
    time::EventTime,
    types::{ElementType, FeatureType},
    version::CellVersion,
};

/// The only view.
pub const VIEW: RowSetId = RowSetId(1);
/// Number of shards that contain the rows.
pub const SHARD_COUNT: u64 = 8;
/// Size of a row's value.
pub const ROW_BYTES: usize = 948;
/// Number of elements in the vector.
const ELEMENTS: u32 = 237;
/// The amount of random data. Each value is a slice of it.
const RANDOM_BYTES: usize = 64 << 10;

/// The schema and the random data of the rows.
pub struct BenchmarkTable {
    /// Number of rows. Their keys are the numbers from 0 to `rows` - 1.
    pub row_count: u64,
    schema: RowSchema,
    random_bytes: Bytes,
}

/// The id of the shard with this number.
pub fn shard_id(number: u64) -> ShardId {
    ShardId(u16::try_from(number).expect("few shards"))
}

/// Returns the entity key with the number `key_number`.
pub fn entity_key(key_number: u64) -> EntityKey {
    let mut key = EntityKey::new();
    key.push_number(key_number.cast_signed()).expect("a number is short enough");
    key
}

/// Returns the hash of a key in the index.
pub fn index_hash(key: &EntityKey) -> u64 {
    key.hash().with_row_set(VIEW)
}

impl BenchmarkTable {
    pub fn new(rows: u64) -> Self {
        let column = Column::new(FeatureType::Vector(ElementType::Float32, ELEMENTS));
        let mut random = FastRandom::new(1);
        let random_bytes = (0..RANDOM_BYTES).map(|_| random.next_below(256) as u8).collect();
        Self {
            row_count: rows,
            schema: RowSchema::new(VIEW, SchemaVersion(1), vec![column]),
            random_bytes,
        }
    }

    /// Encodes the row with the key number `key_number`. The record is not sealed yet. Its value starts with
    /// the key number, so reads can check it.
    pub fn encode_record(
        &self,
        key_number: u64,
        key: &EntityKey,
        write_time: Hlc,
        event_micros: u64,
    ) -> Vec<u8> {
        let offset =
            (key_number as usize * 64 + event_micros as usize) % (RANDOM_BYTES - ROW_BYTES);
        let mut value = self.random_bytes[offset..offset + ROW_BYTES].to_vec();
        value[..8].copy_from_slice(&key_number.to_le_bytes());
        let version = CellVersion {
            event_time: EventTime::saturating(event_micros),
            write_time,
            origin: RegionId(1),
        };
        let cell = Cell::Latest { version, content: CellValue::Value(value.into()) };
        let row = Row { deletion_mark: None, deletion: None, cells: vec![Some(cell)] };
        let encoded = record::encode(&row, RecordKind::ImageAndDelta, key.as_bytes(), &self.schema);
        encoded.expect("a row of one value fits").bytes
    }
}
