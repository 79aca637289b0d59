//! How the shards store an event stream until it is counted and archived. These are stored formats.
//!
//! A stream has 16 partitions, each in one shard. A region appends events to a partition in
//! *chunks*, and each chunk is an ordinary row with a single cell of bytes. Replication, repair and
//! backups therefore need to know nothing about streams. `docs/internals/streams.md` has
//! the design.
//!
//! ```text
//! chunk   cluster 16 | revision | first offset | kind of origin 1 | two numbers of the origin |
//!         from Kafka only: the pass | in a retraction only: its numbers | events
//! event   time, as a difference from the previous one | from Kafka only: partition, and offset as a
//!         difference | number of cells | length of the cells | the cells
//! ```
//!
//! All numbers without a size are varints.

mod ids;

use crate::{
    cell_list::CellList,
    codec::{ByteReader, DecodeError, put_difference, put_varint},
    id::{
        ClusterId, FeatureId, Incarnation, RegionId, Revision, RowSetId, ShardId, SourceId,
        SourcePartition,
    },
    key::{EntityKey, TAG_NUMBER},
    record::RecordView,
    request::RequestId,
    schema::RowSchema,
    shard::Sharding,
    time::EventTime,
};
use bytes::Bytes;
pub use ids::{AcceptedCopy, CopyRank, EventIdHash, Leftovers, Retraction};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use xxhash_rust::xxh3::xxh3_64;

/// The number of partitions of a stream. Each key of a view stores an offset for every partition,
/// so more partitions would make all rows larger.
pub const PARTITION_COUNT: u8 = 16;
/// The largest size of the fields of one event.
pub const EVENT_BYTES: usize = 64 << 10;
/// The last cell of a loaded event has this id if the load says when the event became known.
pub const KNOWN_TIME_FIELD: FeatureId = FeatureId(u16::MAX);
/// The most events in one chunk.
pub const CHUNK_EVENTS: usize = 1_024;

/// One of the ordered sequences that make up a stream in a region.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct StreamPartition(pub u8);

impl StreamPartition {
    pub fn all() -> impl Iterator<Item = Self> {
        (0..PARTITION_COUNT).map(Self)
    }

    /// A repeated request must reach the shard that remembers its id.
    pub fn for_request(id: RequestId) -> Self {
        Self::for_number(xxh3_64(&id.as_bytes()[..]))
    }

    /// The records of a Kafka partition must stay in their order.
    pub fn for_kafka(partition: SourcePartition) -> Self {
        Self::for_number(partition.0.into())
    }

    pub fn for_number(number: u64) -> Self {
        Self((number % u64::from(PARTITION_COUNT)) as u8)
    }

    /// The shard that stores this partition of a stream, in every region.
    pub fn shard(self, stream: RowSetId, sharding: &Sharding) -> ShardId {
        let index = u64::from(stream.0) * u64::from(PARTITION_COUNT) + u64::from(self.0);
        ShardId((index % u64::from(sharding.shards)) as u16)
    }
}

/// Identifies the chunks that one region appends to one partition. A data loss or a restore begins
/// a new log, so that a log and an offset always mean the same event. It fits a signed integer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct LogId(pub u64);

impl LogId {
    /// `incarnation` is that of the partition's shard.
    pub fn new(
        cluster: ClusterId,
        region: RegionId,
        incarnation: Incarnation,
        partition: StreamPartition,
    ) -> Self {
        let mut bytes = cluster.0.to_le_bytes().to_vec();
        bytes.extend(region.0.to_le_bytes());
        bytes.extend(incarnation.0.to_le_bytes());
        Self((xxh3_64(&bytes) >> 9 << 8) | u64::from(partition.0))
    }

    /// The log beside this one, with the events that its region takes back. They may have to wait for
    /// another region, and must not hold up new events.
    pub const fn of_retractions(self) -> Self {
        Self(self.0 | PARTITION_COUNT as u64)
    }

    /// What the keys of views store beside their offsets in this log. It leaves out the partition,
    /// because a key stores equal numbers only once.
    pub const fn sequence_id(self) -> u32 {
        (self.0 >> 8) as u32
    }
}

/// Identifies a load of past events. It is random, and fits a signed integer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LoadId(pub u64);

/// What one sender has written for a load. Each attempt of a Spark task has a part of its own, so
/// that the load can leave out the attempts that failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct LoadPart {
    pub load: LoadId,
    pub part: u64,
}

impl LoadPart {
    /// Parses `LOAD` or `LOAD.PART`, which follows the `#` in the target of a write.
    pub fn parse(text: &str) -> Option<Self> {
        let (load, part) = text.split_once('.').unwrap_or((text, "0"));
        let parse = |number: &str| u64::try_from(number.parse::<i64>().ok()?).ok();
        Some(Self { load: LoadId(parse(load)?), part: parse(part)? })
    }
}

/// The key of a row of a stream, or of a write to it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StreamRowKey {
    pub partition: StreamPartition,
    pub kind: StreamRowKind,
}

/// What a [`StreamRowKey`] refers to within its partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StreamRowKind {
    /// A live event on its way to the primary, which puts it into a chunk.
    LiveEvent,
    /// The same for an event whose id has selected the partition. The primary drops duplicates.
    IdentifiedEvent,
    /// The same for an event of a load.
    LoadedEvent(LoadPart),
    /// A write that adds no event, and only raises [`LogHead::revision`].
    Barrier,
    /// The row with the [`LogHead`].
    Head(LogId),
    /// The row with a [`Chunk`]. The chunks of a log are numbered from 0.
    Chunk { log: LogId, number: u64 },
    /// The row that says how many chunks of a log the views have received.
    Checkpoint(LogId),
    /// The row with the last [`FollowerDelay`] of a log. The history records each of its versions.
    Delay(LogId),
    /// The row with the [`KafkaOffsets`] of a source, whichever region reads it.
    Offsets(SourceId),
    /// Tells the history that a key was erased. No row is stored for it.
    Erasure { list: RowSetId, key: EntityKey },
    /// The row with an [`AcceptedCopy`], which is in the stream's row set of ids.
    Id(EventIdHash),
    /// The row with the [`Leftovers`] of a log.
    Leftovers(LogId),
    /// The row with the time of the newest event that a region has counted, if the stream has a
    /// `freshness`.
    NewestEvent(RegionId),
}

impl StreamRowKind {
    pub const fn is_live_event(&self) -> bool {
        matches!(self, Self::LiveEvent | Self::IdentifiedEvent)
    }
}

impl StreamRowKey {
    /// Encodes the key as four integers, which an erased key may follow.
    pub fn encode(&self) -> EntityKey {
        let numbers = match self.kind {
            StreamRowKind::LiveEvent => [0, 0, 0],
            StreamRowKind::LoadedEvent(LoadPart { load, part }) => [1, load.0, part],
            StreamRowKind::Barrier => [2, 0, 0],
            StreamRowKind::Head(log) => [3, log.0, 0],
            StreamRowKind::Chunk { log, number } => [4, log.0, number],
            StreamRowKind::Checkpoint(log) => [5, log.0, 0],
            StreamRowKind::Offsets(source) => [6, source.0.into(), 0],
            StreamRowKind::Erasure { list, .. } => [7, list.0.into(), 0],
            StreamRowKind::Delay(log) => [8, log.0, 0],
            StreamRowKind::IdentifiedEvent => [9, 0, 0],
            StreamRowKind::Id(EventIdHash(hash)) => [10, (hash >> u64::BITS) as u64, hash as u64],
            StreamRowKind::Leftovers(log) => [11, log.0, 0],
            StreamRowKind::NewestEvent(region) => [12, region.0.into(), 0],
        };
        let mut key = EntityKey::new();
        for number in [self.partition.0.into()].into_iter().chain(numbers) {
            key.push_number(number.cast_signed()).expect("four numbers fit a key");
        }
        if let StreamRowKind::Erasure { key: erased, .. } = &self.kind {
            return EntityKey::from_canonical(&[key.as_bytes(), erased.as_bytes()].concat());
        }
        key
    }

    pub fn decode(key: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = ByteReader::new(key, "key in a stream");
        let mut numbers = [0; 4];
        for number in &mut numbers {
            if reader.u8()? != TAG_NUMBER {
                return Err(reader.malformed("it does not begin with four numbers"));
            }
            *number = reader.u64()?;
        }
        let [partition, kind, first, second] = numbers;
        let kind = match kind {
            0 => StreamRowKind::LiveEvent,
            1 => StreamRowKind::LoadedEvent(LoadPart { load: LoadId(first), part: second }),
            2 => StreamRowKind::Barrier,
            3 => StreamRowKind::Head(LogId(first)),
            4 => StreamRowKind::Chunk { log: LogId(first), number: second },
            5 => StreamRowKind::Checkpoint(LogId(first)),
            6 => StreamRowKind::Offsets(SourceId(first as u32)),
            7 => StreamRowKind::Erasure {
                list: RowSetId(first as u32),
                key: EntityKey::from_canonical(reader.rest()),
            },
            8 => StreamRowKind::Delay(LogId(first)),
            9 => StreamRowKind::IdentifiedEvent,
            10 => {
                StreamRowKind::Id(EventIdHash(u128::from(first) << u64::BITS | u128::from(second)))
            }
            11 => StreamRowKind::Leftovers(LogId(first)),
            12 => StreamRowKind::NewestEvent(RegionId(first as u16)),
            _ => return Err(reader.malformed("its kind is unknown")),
        };
        if partition >= PARTITION_COUNT.into() {
            return Err(reader.malformed("its partition does not exist"));
        }
        Ok(Self { partition: StreamPartition(partition as u8), kind })
    }
}

/// Returns the only cell of a row of a stream, or `None` if the row is deleted.
pub fn read_cell<'a>(
    record: &RecordView<'a>,
    schema: &'a RowSchema,
) -> Result<Option<&'a [u8]>, DecodeError> {
    if record.kind().is_tombstone() {
        return Ok(None);
    }
    record.cells(schema)?.bytes(FeatureId(0)).map(Some)
}

/// Says that the views have counted the chunks of a period late. Training sets need to know that,
/// because lookups lacked these events meanwhile. The times are in milliseconds since 1970.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FollowerDelay {
    pub first_appended: u64,
    pub last_appended: u64,
    pub counted: u64,
}

impl FollowerDelay {
    /// Shorter delays are not worth a further write.
    const MIN_MILLIS: u64 = 1_000;

    /// Returns `None` if the chunks that were appended at these times were counted promptly.
    pub fn measure(appended: &[u64], counted: u64) -> Option<Self> {
        let first_appended = *appended.iter().min()?;
        let last_appended = *appended.iter().max()?;
        let is_late = counted > first_appended + Self::MIN_MILLIS;
        is_late.then_some(Self { first_appended, last_appended, counted })
    }

    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        for millis in [self.first_appended, self.last_appended, self.counted] {
            put_varint(millis, &mut out);
        }
        out
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = ByteReader::new(bytes, "delay of a follower");
        Ok(Self {
            first_appended: reader.varint()?,
            last_appended: reader.varint()?,
            counted: reader.varint()?,
        })
    }
}

/// The end of a log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct LogHead {
    pub chunk_count: u64,
    pub event_count: u64,
    /// No further chunk gets a smaller [`Chunk::revision`], even from a primary with old definitions.
    pub revision: Revision,
}

impl LogHead {
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        for number in [self.chunk_count, self.event_count, self.revision.0] {
            put_varint(number, &mut out);
        }
        out
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = ByteReader::new(bytes, "head of a log");
        let head = Self {
            chunk_count: reader.varint()?,
            event_count: reader.varint()?,
            revision: Revision(reader.varint()?),
        };
        reader.finish().map(|()| head)
    }
}

/// The place of a record in its Kafka partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct KafkaOffset {
    /// A hash of the topic's id, which changes when the topic is created again.
    pub topic: u32,
    pub offset: u64,
}

/// The last record of each Kafka partition that a stream has taken from one source. Where ids spread
/// the records, the history has a further entry for each [share](KafkaOffsets::share_of).
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct KafkaOffsets(pub BTreeMap<SourcePartition, KafkaOffset>);

impl KafkaOffsets {
    /// Stands for those records of a Kafka partition that have gone to one partition of the stream.
    pub fn share_of(partition: SourcePartition, target: StreamPartition) -> SourcePartition {
        SourcePartition((u32::from(target.0) + 1) << u16::BITS | partition.0)
    }

    /// Whether the stream has already passed this record.
    pub fn covers(&self, partition: SourcePartition, record: KafkaOffset) -> bool {
        let last = self.0.get(&partition);
        last.is_some_and(|last| last.topic == record.topic && last.offset >= record.offset)
    }

    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        for (partition, last) in &self.0 {
            for number in [partition.0.into(), last.topic.into(), last.offset] {
                put_varint(number, &mut out);
            }
        }
        out
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = ByteReader::new(bytes, "Kafka offsets of a stream");
        let mut offsets = BTreeMap::new();
        while !reader.rest().is_empty() {
            let partition = SourcePartition(reader.varint_as()?);
            let last = KafkaOffset { topic: reader.varint_as()?, offset: reader.varint()? };
            offsets.insert(partition, last);
        }
        Ok(Self(offsets))
    }
}

/// Events that were appended together.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Chunk {
    /// The cluster that appended the chunk. After a restore, another one stores it.
    pub cluster: ClusterId,
    /// The revision of the definitions at the time. The generations that existed then get these
    /// events from the log, and later generations get them from the history.
    pub revision: Revision,
    /// The number of earlier events in the log.
    pub first_offset: u64,
    pub origin: ChunkOrigin,
    /// Whether no further chunk of the same write follows. Only chunks of the write API store this,
    /// and those of earlier releases never say so.
    pub ends_write: bool,
    pub events: Vec<StreamEvent>,
}

/// Where the events of a chunk came from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ChunkOrigin {
    WriteApi,
    /// `topic` is [`KafkaOffset::topic`].
    Kafka {
        source: SourceId,
        topic: u32,
        pass: KafkaPass,
    },
    Load(LoadPart),
    /// Only a [log of retractions](LogId::of_retractions) has such chunks.
    Retraction(Retraction),
}

impl ChunkOrigin {
    pub const fn kafka_pass(self) -> Option<KafkaPass> {
        match self {
            Self::Kafka { pass, .. } => Some(pass),
            Self::WriteApi | Self::Load(_) | Self::Retraction(_) => None,
        }
    }

    /// Whether the chunk has events that are new to the stream, and that the history archives.
    pub fn adds_events(self) -> bool {
        !self.is_replay() && !matches!(self, Self::Retraction(_))
    }

    /// See [`KafkaPass::is_replay`].
    pub fn is_replay(self) -> bool {
        self.kafka_pass().is_some_and(|pass| pass.is_replay)
    }
}

/// The circumstances in which the records of a chunk were read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct KafkaPass {
    /// The sum of the incarnations of the region's shards, which grows with each data loss.
    pub incarnations: u64,
    /// Whether the stream had these records before. They then only repair the totals of views, and
    /// are not archived.
    pub is_replay: bool,
}

impl KafkaPass {
    /// The second bit is unused.
    fn to_number(self) -> u64 {
        self.incarnations << 2 | u64::from(self.is_replay)
    }

    const fn from_number(number: u64) -> Self {
        Self { incarnations: number >> 2, is_replay: number & 1 != 0 }
    }
}

/// An event that its stream has accepted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StreamEvent {
    pub time: EventTime,
    /// The Kafka partition and offset, exactly if the chunk came from Kafka.
    pub record: Option<(SourcePartition, u64)>,
    /// The id of each cell is the index of its field. A missing field is null.
    pub fields: CellList,
}

/// Reads the [`KNOWN_TIME_FIELD`] of an event, in microseconds since 1970.
pub fn find_known_time(fields: &CellList) -> Option<i64> {
    let (_, value) = fields.iter().find(|(field, _)| *field == KNOWN_TIME_FIELD)?;
    Some(i64::from_le_bytes(*value?.first_chunk()?))
}

impl Chunk {
    pub fn encode(&self) -> Vec<u8> {
        let mut out = self.cluster.0.to_le_bytes().to_vec();
        out.reserve(self.events.iter().map(|event| event.fields.as_bytes().len() + 16).sum());
        let origin = match self.origin {
            ChunkOrigin::WriteApi => [0, self.ends_write.into(), 0],
            ChunkOrigin::Kafka { source, topic, .. } => [1, source.0.into(), topic.into()],
            ChunkOrigin::Load(LoadPart { load, part }) => [2, load.0, part],
            ChunkOrigin::Retraction(_) => [3, 0, 0],
        };
        let pass = self.origin.kafka_pass().map(KafkaPass::to_number);
        for number in [self.revision.0, self.first_offset].into_iter().chain(origin).chain(pass) {
            put_varint(number, &mut out);
        }
        if let ChunkOrigin::Retraction(retraction) = self.origin {
            retraction.encode(&mut out);
        }
        let mut last_micros = 0;
        let mut last_offset = 0;
        for event in &self.events {
            put_difference(event.time.micros(), last_micros, &mut out);
            last_micros = event.time.micros();
            if let Some((partition, offset)) = event.record {
                put_varint(partition.0.into(), &mut out);
                put_difference(offset, last_offset, &mut out);
                last_offset = offset;
            }
            put_varint(event.fields.count().into(), &mut out);
            put_varint(event.fields.as_bytes().len() as u64, &mut out);
            out.extend_from_slice(event.fields.as_bytes());
        }
        out
    }

    /// Decodes the [cell](read_cell) of a chunk's row. The events share its buffer.
    pub fn decode(bytes: &Bytes) -> Result<Self, DecodeError> {
        let mut reader = ByteReader::new(bytes, "chunk of events");
        let cluster = ClusterId(u128::from_le_bytes(reader.array()?));
        let revision = Revision(reader.varint()?);
        let first_offset = reader.varint()?;
        let numbers = [reader.varint()?, reader.varint()?, reader.varint()?];
        let ends_write = matches!(numbers, [0, 1, _]);
        let origin = match numbers {
            [0, ..] => ChunkOrigin::WriteApi,
            [1, source, topic] => ChunkOrigin::Kafka {
                source: SourceId(source as u32),
                topic: topic as u32,
                pass: KafkaPass::from_number(reader.varint()?),
            },
            [2, load, part] => ChunkOrigin::Load(LoadPart { load: LoadId(load), part }),
            [3, ..] => ChunkOrigin::Retraction(Retraction::decode(&mut reader)?),
            _ => return Err(reader.malformed("its origin is unknown")),
        };
        let mut events = Vec::new();
        let mut micros = 0;
        let mut offset = 0;
        while !reader.rest().is_empty() {
            micros = reader.difference(micros)?;
            let mut record = None;
            if matches!(origin, ChunkOrigin::Kafka { .. }) {
                let partition = SourcePartition(reader.varint_as()?);
                offset = reader.difference(offset)?;
                record = Some((partition, offset));
            }
            let count = reader.varint_as()?;
            let length = reader.varint_as()?;
            let fields = CellList::decode(count, bytes.slice_ref(reader.take(length)?))?;
            events.push(StreamEvent { time: EventTime::saturating(micros), record, fields });
        }
        Ok(Self { cluster, revision, first_offset, origin, ends_write, events })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::row::CellValue;
    use proptest::prelude::*;

    fn kafka_chunk(events: &[(u32, u64, Option<Vec<u8>>)]) -> Chunk {
        let to_event = |(micros, offset, value): &(u32, u64, Option<Vec<u8>>)| {
            let value =
                value.clone().map_or(CellValue::Null, |bytes| CellValue::Value(bytes.into()));
            StreamEvent {
                time: EventTime::saturating((*micros).into()),
                record: Some((SourcePartition(3), *offset)),
                fields: [(FeatureId(1), value)].into_iter().collect(),
            }
        };
        Chunk {
            cluster: ClusterId(0),
            revision: Revision(9),
            first_offset: 100,
            origin: ChunkOrigin::Kafka {
                source: SourceId(2),
                topic: 77,
                pass: KafkaPass { incarnations: 17, is_replay: false },
            },
            ends_write: false,
            events: events.iter().map(to_event).collect(),
        }
    }

    #[test]
    fn stored_bytes_of_a_chunk_never_change() {
        let bytes = kafka_chunk(&[(5, 20, Some(vec![42]))]).encode();
        assert_eq!(bytes[16..], [9, 100, 1, 2, 77, 68, 10, 3, 40, 1, 7, 1, 0, 1, 0, 0, 0, 42]);
    }

    #[test]
    fn chunk_of_the_write_api_says_whether_it_ends_its_write() {
        for ends_write in [false, true] {
            let chunk = Chunk { origin: ChunkOrigin::WriteApi, ends_write, ..kafka_chunk(&[]) };
            assert_eq!(Chunk::decode(&chunk.encode().into()), Ok(chunk));
        }
    }

    #[test]
    fn every_kind_of_key_is_decoded_as_it_was() {
        let mut user = EntityKey::new();
        user.push_string("ada").unwrap();
        for kind in [
            StreamRowKind::LiveEvent,
            StreamRowKind::LoadedEvent(LoadPart::parse("12.5").unwrap()),
            StreamRowKind::Barrier,
            StreamRowKind::Head(LogId(7)),
            StreamRowKind::Chunk { log: LogId(7), number: 8 },
            StreamRowKind::Checkpoint(LogId(7)),
            StreamRowKind::Delay(LogId(7)),
            StreamRowKind::IdentifiedEvent,
            StreamRowKind::Id(EventIdHash::new(b"order-1")),
            StreamRowKind::Leftovers(LogId(7)),
            StreamRowKind::NewestEvent(RegionId(2)),
            StreamRowKind::Offsets(SourceId(2)),
            StreamRowKind::Erasure { list: RowSetId(u32::MAX), key: user },
        ] {
            let key = StreamRowKey { partition: StreamPartition(15), kind };
            assert_eq!(StreamRowKey::decode(key.encode().as_bytes()), Ok(key));
        }
    }

    proptest! {
        #[test]
        fn chunk_is_decoded_as_it_was(events: Vec<(u32, u64, Option<Vec<u8>>)>) {
            let chunk = kafka_chunk(&events);
            prop_assert_eq!(Chunk::decode(&chunk.encode().into()), Ok(chunk));
        }
    }

    #[test]
    fn only_a_delay_of_more_than_a_second_is_recorded() {
        assert_eq!(FollowerDelay::measure(&[], 9_000), None);
        assert_eq!(FollowerDelay::measure(&[100, 700], 1_100), None);
        let stored = FollowerDelay::measure(&[100, 700], 1_101).unwrap().encode();
        let expected = FollowerDelay { first_appended: 100, last_appended: 700, counted: 1_101 };
        assert_eq!(FollowerDelay::decode(&stored).unwrap(), expected);
    }
}
