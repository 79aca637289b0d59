//! Reads another region's topic.
//!
//! Atoll stores the positions itself: it uses no consumer group, commits nothing and never lets the
//! library reset a position. When a position is no longer in the topic, the library reports an
//! error without the partition, and stops reading that partition. So the reader compares all its
//! positions with those of the broker.

use crate::region_log::{
    LogPartition, LogReadEvent, PartitionFlow, PartitionReadError, RegionLogReader,
};
use bytes::Bytes;
use kafka::{BrokerConfig, LastError, settings::CredentialsWatch};
use rdkafka::{
    Message, Offset, TopicPartitionList,
    consumer::{BaseConsumer, Consumer},
    error::{KafkaError, RDKafkaErrorCode},
};
use replication::link::ReadStart;
use std::{collections::BTreeMap, thread, time::Duration};

/// The maximum number of records that one poll returns.
const BATCH_RECORDS: usize = 1_000;
/// The approximate maximum size of the records that one poll returns.
const BATCH_BYTES: usize = 256 << 10;
/// The timeout of requests to a broker.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

/// The next position to read in a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ReadPosition {
    Beginning,
    At(u64),
    /// The position is no longer in the topic. The caller has to give a new one.
    Lost,
}

/// Reads partitions of one topic.
pub struct KafkaReader {
    topic: String,
    /// `None` only while the reader is dropped.
    consumer: Option<BaseConsumer<LastError>>,
    next_positions: BTreeMap<LogPartition, ReadPosition>,
    /// A position was lost, but it is not known in which partition.
    has_unassigned_error: bool,
    credentials: CredentialsWatch,
}

impl KafkaReader {
    /// Opens a reader that does not read any partition yet. Does not fail if the brokers are
    /// unreachable: the reader waits for them.
    pub fn open(brokers: &BrokerConfig, topic: &str) -> Result<Self, KafkaError> {
        let mut config = brokers.config();
        config
            // The reader joins no group, but the library assigns no partitions without a group id.
            .set("group.id", "atoll")
            .set("enable.auto.commit", "false")
            .set("enable.auto.offset.store", "false")
            .set("auto.offset.reset", "error")
            .set("fetch.wait.max.ms", "50")
            .set("fetch.min.bytes", "65536")
            .set("queued.max.messages.kbytes", "8192")
            .set("queued.min.messages", "10000");
        Ok(Self {
            topic: topic.to_owned(),
            consumer: Some(config.create_with_context(LastError::default())?),
            next_positions: BTreeMap::new(),
            has_unassigned_error: false,
            credentials: CredentialsWatch::default(),
        })
    }

    /// Lets the reader ask to be replaced when the credentials change.
    pub fn until_changed(mut self, credentials: CredentialsWatch) -> Self {
        self.credentials = credentials;
        self
    }

    fn consumer(&self) -> &BaseConsumer<LastError> {
        self.consumer.as_ref().expect("the consumer exists until the reader is dropped")
    }

    fn partition_list(
        &self,
        partition: LogPartition,
        offset: Offset,
    ) -> Result<TopicPartitionList, KafkaError> {
        let mut list = TopicPartitionList::new();
        list.add_partition_offset(&self.topic, i32::from(partition.0), offset)?;
        Ok(list)
    }

    fn start_reading(
        &mut self,
        partition: LogPartition,
        from: ReadStart,
    ) -> Result<(), KafkaError> {
        let next = match from {
            ReadStart::Beginning => ReadPosition::Beginning,
            ReadStart::Position(position) => ReadPosition::At(position),
            ReadStart::Time(millis) => {
                let found = self.position_at(partition, millis)?;
                let is_before = |next: &ReadPosition| matches!(next, ReadPosition::At(position) if *position <= found);
                // The reader reaches this position anyway, and other shards may need the records
                // before it.
                if self.next_positions.get(&partition).is_some_and(is_before) {
                    return Ok(());
                }
                ReadPosition::At(found)
            }
        };
        self.assign(partition, next)
    }

    fn assign(&mut self, partition: LogPartition, next: ReadPosition) -> Result<(), KafkaError> {
        let offset = match next {
            ReadPosition::Beginning => Offset::Beginning,
            ReadPosition::At(position) => Offset::Offset(to_offset(position)),
            ReadPosition::Lost => return Ok(()),
        };
        if self.next_positions.remove(&partition).is_some() {
            let list = self.partition_list(partition, Offset::Invalid)?;
            self.consumer().incremental_unassign(&list)?;
        }
        let list = self.partition_list(partition, offset)?;
        self.consumer().incremental_assign(&list)?;
        self.next_positions.insert(partition, next);
        Ok(())
    }

    fn position_at(&self, partition: LogPartition, millis: u64) -> Result<u64, KafkaError> {
        // The end is fetched first, so that records that arrive between the two requests are not
        // skipped.
        let (_, end) = self.watermarks(partition)?;
        let list = self.partition_list(partition, Offset::Offset(to_offset(millis)))?;
        let offsets = self.consumer().offsets_for_times(list, REQUEST_TIMEOUT)?;
        let partition_offset = offsets.find_partition(&self.topic, i32::from(partition.0));
        let unknown = KafkaError::OffsetFetch(RDKafkaErrorCode::UnknownPartition);
        let partition_offset = partition_offset.ok_or(unknown)?;
        // A failed response has the requested time in the field of the position.
        partition_offset.error()?;
        Ok(match partition_offset.offset() {
            Offset::Offset(offset) => u64::try_from(offset).unwrap_or(end),
            _ => end,
        })
    }

    /// Whether the partition still has a record that was written before a time. Records are deleted
    /// in the order in which they were written.
    pub fn has_records_before(
        &self,
        partition: LogPartition,
        millis: u64,
    ) -> Result<bool, KafkaError> {
        let (first, _) = self.watermarks(partition)?;
        Ok(self.position_at(partition, millis)? > first)
    }

    /// The first position in the partition, and the one after the last.
    fn watermarks(&self, partition: LogPartition) -> Result<(u64, u64), KafkaError> {
        let partition = i32::from(partition.0);
        let (low, high) =
            self.consumer().fetch_watermarks(&self.topic, partition, REQUEST_TIMEOUT)?;
        let to_position = |watermark| u64::try_from(watermark).unwrap_or(0);
        Ok((to_position(low), to_position(high)))
    }

    /// Finds the partitions whose position the broker no longer has. They stop until the caller
    /// gives a new position. If there is none, all partitions are assigned again, because the
    /// library has stopped one of them.
    fn check_positions(&mut self) -> Vec<LogReadEvent> {
        let mut events = Vec::new();
        let all: Vec<_> =
            self.next_positions.iter().map(|(partition, next)| (*partition, *next)).collect();
        for (partition, next) in &all {
            let ReadPosition::At(position) = next else {
                continue;
            };
            match self.watermarks(*partition) {
                Ok((low, high)) if (low..=high).contains(position) => {}
                Ok(_) => {
                    self.next_positions.insert(*partition, ReadPosition::Lost);
                    events.push(LogReadEvent::PositionUnavailable(*partition));
                }
                // The state of this partition is unknown. The next poll checks again.
                Err(error) => return vec![LogReadEvent::Warning(error.to_string())],
            }
        }
        self.has_unassigned_error = false;
        if events.is_empty() {
            for (partition, next) in all {
                if let Err(error) = self.assign(partition, next) {
                    events.push(LogReadEvent::Warning(error.to_string()));
                }
            }
        }
        events
    }

    fn poll_once(&mut self, wait: Duration) -> Option<Vec<LogReadEvent>> {
        if self.has_unassigned_error {
            return Some(self.check_positions());
        }
        match self.consumer().poll(wait)? {
            Ok(message) => {
                let partition = u16::try_from(message.partition()).ok().map(LogPartition)?;
                let position = u64::try_from(message.offset()).ok()? + 1;
                let record = Bytes::copy_from_slice(message.payload().unwrap_or_default());
                // The library may still return a record of a partition that is no longer assigned.
                *self.next_positions.get_mut(&partition)? = ReadPosition::At(position);
                Some(vec![LogReadEvent::Record { partition, position, record }])
            }
            Err(KafkaError::MessageConsumption(RDKafkaErrorCode::AutoOffsetReset)) => {
                self.has_unassigned_error = true;
                Some(self.check_positions())
            }
            // The library reports the reason before this error.
            Err(KafkaError::MessageConsumption(RDKafkaErrorCode::AllBrokersDown)) => None,
            Err(_) => {
                let reason = self.consumer().context().message();
                let warning = format!("topic {}: {reason}", self.topic);
                Some(vec![LogReadEvent::Warning(warning)])
            }
        }
    }
}

impl RegionLogReader for KafkaReader {
    fn is_outdated(&self) -> bool {
        self.credentials.has_changed()
    }

    fn read(&mut self, partition: LogPartition, from: ReadStart) -> Result<(), PartitionReadError> {
        self.start_reading(partition, from)
            .map_err(|error| PartitionReadError { partition, error: error.to_string() })
    }

    fn set_flow(
        &mut self,
        partition: LogPartition,
        flow: PartitionFlow,
    ) -> Result<(), PartitionReadError> {
        let set = |list: &TopicPartitionList| match flow {
            PartitionFlow::Open => self.consumer().resume(list),
            PartitionFlow::Paused => self.consumer().pause(list),
        };
        let list = self.partition_list(partition, Offset::Invalid);
        list.and_then(|list| set(&list))
            .map_err(|error| PartitionReadError { partition, error: error.to_string() })
    }

    fn poll(&mut self, wait: Duration) -> Vec<LogReadEvent> {
        let Some(mut events) = self.poll_once(wait) else {
            return Vec::new();
        };
        let mut bytes: usize = events.iter().map(LogReadEvent::bytes).sum();
        while events.len() < BATCH_RECORDS
            && bytes < BATCH_BYTES
            && let Some(more) = self.poll_once(Duration::ZERO)
        {
            bytes += more.iter().map(LogReadEvent::bytes).sum::<usize>();
            events.extend(more);
        }
        events
    }
}

/// In tests the library sometimes hung while it closed a consumer that had lost its position and
/// was assigned again. So a thread of its own closes it, and nothing waits for that thread.
impl Drop for KafkaReader {
    fn drop(&mut self) {
        let consumer = self.consumer.take();
        let end = thread::Builder::new().name("kafka-reader-end".to_owned());
        // If no thread can be started, the consumer is closed here.
        drop(end.spawn(move || drop(consumer)));
    }
}

fn to_offset(number: u64) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}
