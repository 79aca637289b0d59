//! What a reader needs from a Kafka consumer, and how librdkafka provides it.
//!
//! Atoll stores the positions itself: it uses no consumer group, commits nothing and never lets the
//! library reset a position.

use crate::region_log::{LogPartition, PartitionFlow};
use bytes::Bytes;
use kafka::{BrokerConfig, LastError};
use rdkafka::{
    Message as _, Offset, TopicPartitionList,
    consumer::{BaseConsumer, Consumer as _},
    error::{KafkaError, KafkaResult, RDKafkaErrorCode},
};
use std::{ops::Range, sync::Arc, thread, time::Duration};

/// The timeout of requests to a broker.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

/// The next position to read in a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReadPosition {
    Beginning,
    At(u64),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ConsumerEvent {
    Record {
        partition: LogPartition,
        offset: u64,
        record: Bytes,
    },
    /// The position of some partition is not in the topic. The consumer does not say of which, and
    /// reads that partition no further until it is assigned again.
    PositionOutOfRange,
    /// A message for the operator.
    Problem(String),
}

/// A consumer of one topic.
pub trait TopicConsumer: Send {
    /// Starts to read a partition that is not assigned.
    fn assign(&mut self, partition: LogPartition, from: ReadPosition) -> anyhow::Result<()>;
    fn unassign(&mut self, partition: LogPartition) -> anyhow::Result<()>;
    fn set_flow(&mut self, partition: LogPartition, flow: PartitionFlow) -> anyhow::Result<()>;
    /// Asks the broker for the offsets that a partition has.
    fn offsets(&self, partition: LogPartition) -> anyhow::Result<Range<u64>>;
    /// Asks the broker for the first record that was written at a time or later.
    fn offset_at(&self, partition: LogPartition, millis: u64) -> anyhow::Result<Option<u64>>;
    /// Waits up to `wait` for an event.
    fn poll(&mut self, wait: Duration) -> Option<ConsumerEvent>;
}

pub(super) struct KafkaConsumer {
    topic: String,
    /// `None` only while the consumer is dropped.
    consumer: Option<Arc<BaseConsumer<LastError>>>,
}

impl KafkaConsumer {
    /// Does not fail if the brokers are unreachable: the consumer waits for them.
    pub(super) fn open(brokers: &BrokerConfig, topic: &str) -> KafkaResult<Self> {
        let mut config = brokers.config();
        config
            // The consumer joins no group, but the library assigns no partitions without a group id.
            .set("group.id", "atoll")
            .set("enable.auto.commit", "false")
            .set("enable.auto.offset.store", "false")
            .set("auto.offset.reset", "error")
            .set("fetch.wait.max.ms", "50")
            // A whole response must arrive within `socket.timeout.ms`. On a slow link with a backlog,
            // a larger one would time out again and again.
            .set("fetch.max.bytes", "1000000")
            .set("queued.max.messages.kbytes", "8192")
            .set("queued.min.messages", "10000");
        let consumer = brokers.connect(&config, LastError::default())?;
        Ok(Self { topic: topic.to_owned(), consumer: Some(consumer) })
    }

    fn consumer(&self) -> &BaseConsumer<LastError> {
        self.consumer.as_ref().expect("the consumer exists until it is dropped")
    }

    fn partition_list(
        &self,
        partition: LogPartition,
        offset: Offset,
    ) -> KafkaResult<TopicPartitionList> {
        let mut list = TopicPartitionList::new();
        list.add_partition_offset(&self.topic, i32::from(partition.0), offset)?;
        Ok(list)
    }
}

impl TopicConsumer for KafkaConsumer {
    fn assign(&mut self, partition: LogPartition, from: ReadPosition) -> anyhow::Result<()> {
        let offset = match from {
            ReadPosition::Beginning => Offset::Beginning,
            ReadPosition::At(position) => to_offset(position),
        };
        Ok(self.consumer().incremental_assign(&self.partition_list(partition, offset)?)?)
    }

    fn unassign(&mut self, partition: LogPartition) -> anyhow::Result<()> {
        let list = self.partition_list(partition, Offset::Invalid)?;
        Ok(self.consumer().incremental_unassign(&list)?)
    }

    fn set_flow(&mut self, partition: LogPartition, flow: PartitionFlow) -> anyhow::Result<()> {
        let list = self.partition_list(partition, Offset::Invalid)?;
        match flow {
            PartitionFlow::Open => self.consumer().resume(&list)?,
            PartitionFlow::Paused => self.consumer().pause(&list)?,
        }
        Ok(())
    }

    fn offsets(&self, partition: LogPartition) -> anyhow::Result<Range<u64>> {
        let partition = i32::from(partition.0);
        let (low, high) =
            self.consumer().fetch_watermarks(&self.topic, partition, REQUEST_TIMEOUT)?;
        let to_position = |watermark| u64::try_from(watermark).unwrap_or(0);
        Ok(to_position(low)..to_position(high))
    }

    fn offset_at(&self, partition: LogPartition, millis: u64) -> anyhow::Result<Option<u64>> {
        let list = self.partition_list(partition, to_offset(millis))?;
        let offsets = self.consumer().offsets_for_times(list, REQUEST_TIMEOUT)?;
        let found = offsets.find_partition(&self.topic, i32::from(partition.0));
        let found = found.ok_or(KafkaError::OffsetFetch(RDKafkaErrorCode::UnknownPartition))?;
        // A failed response has the requested time in the field of the position.
        found.error()?;
        Ok(match found.offset() {
            Offset::Offset(offset) => u64::try_from(offset).ok(),
            _ => None,
        })
    }

    fn poll(&mut self, wait: Duration) -> Option<ConsumerEvent> {
        match self.consumer().poll(wait)? {
            Ok(message) => Some(ConsumerEvent::Record {
                partition: LogPartition(u16::try_from(message.partition()).ok()?),
                offset: u64::try_from(message.offset()).ok()?,
                record: Bytes::copy_from_slice(message.payload().unwrap_or_default()),
            }),
            Err(KafkaError::MessageConsumption(RDKafkaErrorCode::AutoOffsetReset)) => {
                Some(ConsumerEvent::PositionOutOfRange)
            }
            // The library reports the reason before this error.
            Err(KafkaError::MessageConsumption(RDKafkaErrorCode::AllBrokersDown)) => None,
            Err(_) => {
                let reason = self.consumer().context().message();
                Some(ConsumerEvent::Problem(format!("topic {}: {reason}", self.topic)))
            }
        }
    }
}

/// In tests the library sometimes hung while it closed a consumer that had lost its position and
/// was assigned again. So a thread of its own closes it, and nothing waits for that thread.
impl Drop for KafkaConsumer {
    fn drop(&mut self) {
        let consumer = self.consumer.take();
        let end = thread::Builder::new().name("kafka-reader-end".to_owned());
        // If no thread can be started, the consumer is closed here.
        drop(end.spawn(move || drop(consumer)));
    }
}

fn to_offset(number: u64) -> Offset {
    Offset::Offset(i64::try_from(number).unwrap_or(i64::MAX))
}
