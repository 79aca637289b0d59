//! The interface to the topic of a source.

#![allow(
    clippy::disallowed_methods,
    reason = "these are the real and the in-memory Kafka clients, which the simulator chooses between"
)]

mod dead_letter_retention;
mod dead_letters;
mod kafka_topics;
mod memory;
mod native;

pub use kafka_topics::KafkaTopics;
pub use memory::MemoryTopics;

use async_trait::async_trait;
use bytes::Bytes;
use kafka::{BrokerConfig, retention::TopicRetention};
use proto::{id::SourcePartition, reason::RequestError};
use raft::placement::source::TopicIdentity;
use registry::source::positions::kafka_offset;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, ops::Range, sync::Arc};

/// The maximum number of records that a reader handles at once.
pub const MAX_BATCH_RECORDS: usize = 5_000;
/// The approximate maximum size of these records.
pub const MAX_BATCH_BYTES: usize = 1 << 20;

/// Opens the topics of sources. A component, so that demos and tests need no Kafka.
pub trait TopicProvider: Send + Sync {
    /// Opens a topic. Does not fail if its brokers are unreachable.
    fn open(&self, config: SourceTopicConfig) -> Result<Arc<dyn SourceTopic>, SourceTopicError>;
}

/// A failure does not hold up the source. `atoll erase --status` tries again, and reports it.
pub(crate) async fn try_to_limit_dead_letters(topic: &dyn SourceTopic) {
    if let Err(error) = topic.limit_dead_letter_retention().await {
        tracing::warn!(%error, "the retention of a source's dead letters could not be limited");
    }
}

/// How to reach a source's topic.
#[derive(Debug)]
pub struct SourceTopicConfig {
    pub name: String,
    /// The brokers, or why this node has no settings for them.
    pub brokers: anyhow::Result<BrokerConfig>,
    /// The consumer group to which offsets are committed for monitoring.
    pub group: String,
    /// The topic for records that cannot be used.
    pub dead_letter_topic: String,
    /// Whether Atoll has named that topic. Any other one may hold other data, so its settings stay.
    pub owns_dead_letter_topic: bool,
    pub dead_letter_retention: TopicRetention,
    /// Identifies the cluster, the region and the source. Others may use the same topics.
    pub owner: String,
}

/// The topic of a source, and the topic for its records that cannot be used.
#[async_trait]
pub trait SourceTopic: Send + Sync {
    /// Fails if the brokers do not say whether the topic exists.
    async fn look_up(&self) -> Result<TopicLookup, SourceTopicError>;

    async fn describe(&self) -> Result<TopicDescription, SourceTopicError> {
        match self.look_up().await? {
            TopicLookup::Found(description) => Ok(description),
            TopicLookup::Missing(error) => Err(error),
        }
    }

    /// Like [`Self::describe`], for a caller with records that should not wait.
    async fn describe_at_once(&self) -> Result<TopicDescription, SourceTopicError> {
        self.describe().await
    }

    /// The offset of the first record in a partition, and the one after the last that can be read.
    async fn offsets(&self, partition: SourcePartition) -> Result<Range<u64>, SourceTopicError>;

    /// The ends of [`Self::offsets`] for several partitions, with one request to each broker.
    async fn end_offsets(
        &self,
        partitions: Vec<SourcePartition>,
    ) -> Result<BTreeMap<SourcePartition, u64>, SourceTopicError>;

    /// The offset after the last record of a partition that is being read, with those of open transactions,
    /// as the brokers last reported it.
    fn high_watermark(&self, partition: SourcePartition) -> Option<u64>;

    /// The offset of the first record of this time or later; the end of the partition if there is
    /// none.
    async fn offset_at(
        &self,
        partition: SourcePartition,
        millis: u64,
    ) -> Result<u64, SourceTopicError>;

    /// Starts to read a partition. Nobody else reads it through this object.
    async fn read(
        &self,
        partition: SourcePartition,
        offset: u64,
    ) -> Result<Box<dyn PartitionStream>, SourceTopicError>;

    /// Writes records of one partition that cannot be used to the topic for them. Returns when they
    /// are durable. They must be in the order of their offsets, and all earlier ones must already
    /// be sent.
    ///
    /// A record is written once in each `pass`, also if several readers send it.
    async fn send_dead_letters(
        &self,
        pass: TopicPass,
        letters: Vec<DeadLetter>,
    ) -> Result<(), SourceTopicError>;

    /// Shortens the retention of the topic for dead letters, if it keeps them too long, or fails if
    /// Atoll may not. Returns whether that topic exists.
    async fn limit_dead_letter_retention(&self) -> Result<bool, SourceTopicError>;

    /// Commits offsets to the consumer group. Failures are ignored, as no reader depends on them.
    fn commit(&self, offsets: &BTreeMap<SourcePartition, u64>);

    /// The offset of the consumer group, if it has one that Atoll may read.
    async fn committed_offset(
        &self,
        partition: SourcePartition,
    ) -> Result<Option<u64>, SourceTopicError>;
}

/// The records of one partition, in order.
#[async_trait]
pub trait PartitionStream: Send + Sync {
    /// Waits for the next record. Returns it with those behind it that have arrived, up to the
    /// limits of a batch. Returns none, once, when the end of the partition is reached. Offsets do not
    /// show that: the last ones may belong to the markers of transactions.
    async fn next(&mut self) -> Result<Vec<TopicRecord>, SourceTopicError>;

    /// Right after the end was reached: the offset of that end, which follows such markers.
    fn position(&self) -> u64;
}

/// One reading of a topic. A new one begins with each replay, and if the topic is created again.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopicPass {
    pub topic_id: String,
    /// The number of the replay; 0 for the first reading.
    pub replay: u32,
}

/// What the brokers answer when they are asked for a topic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TopicLookup {
    Found(TopicDescription),
    Missing(SourceTopicError),
}

/// A topic as it exists now.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TopicDescription {
    pub identity: TopicIdentity,
    pub partitions: u32,
}

/// A record of a source's topic.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct TopicRecord {
    /// A reader replaces it by the record's [position](registry::source::positions).
    pub offset: u64,
    /// The epoch of the partition's leader that wrote the record, if the brokers report it.
    pub leader_epoch: Option<i32>,
    /// Milliseconds since 1970; `None` if the record has no timestamp.
    pub timestamp_millis: Option<i64>,
    pub key: Option<Bytes>,
    pub value: Option<Bytes>,
    pub headers: Vec<(String, Option<Bytes>)>,
}

impl TopicRecord {
    /// The timestamp, unless the record has none or is dated before 1970.
    pub fn millis(&self) -> Option<u64> {
        u64::try_from(self.timestamp_millis?).ok()
    }

    /// The approximate size in memory.
    pub fn bytes(&self) -> usize {
        let length = |bytes: &Option<Bytes>| bytes.as_ref().map_or(0, Bytes::len);
        let headers = self.headers.iter().map(|(name, value)| name.len() + length(value));
        size_of::<Self>() + length(&self.key) + length(&self.value) + headers.sum::<usize>()
    }
}

/// A record that cannot be used, and why.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeadLetter {
    pub partition: SourcePartition,
    pub record: TopicRecord,
    /// The view that refused the record, as `project/view@version`.
    pub view: String,
    pub error: RequestError,
}

impl DeadLetter {
    /// The letter without the key, value and headers of its record, for one that is too large.
    fn without_contents(&self) -> Self {
        let record = TopicRecord {
            offset: self.record.offset,
            timestamp_millis: self.record.timestamp_millis,
            headers: vec![("atoll-truncated".to_owned(), Some("true".into()))],
            ..TopicRecord::default()
        };
        Self { record, ..self.clone() }
    }

    /// The headers that are added to those of the record.
    pub fn headers(&self) -> [(&'static str, String); 6] {
        [
            ("atoll-reason", self.error.reason.to_string()),
            ("atoll-field", self.error.field.clone()),
            ("atoll-message", self.error.message.clone()),
            ("atoll-view", self.view.clone()),
            ("atoll-partition", self.partition.to_string()),
            ("atoll-offset", kafka_offset(self.record.offset).to_string()),
        ]
    }
}

/// A request to a topic failed. The reader waits and repeats it.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct SourceTopicError(pub String);
