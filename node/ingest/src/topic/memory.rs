//! Topics in the memory of the process, for the demo and for tests.

use super::{
    DeadLetter, MAX_BATCH_RECORDS, PartitionStream, SourceTopic, SourceTopicConfig,
    SourceTopicError, TopicDescription, TopicLookup, TopicPass, TopicProvider, TopicRecord,
};
use async_trait::async_trait;
use parking_lot::Mutex;
use proto::id::SourcePartition;
use raft::placement::source::TopicIdentity;
use std::{
    collections::{BTreeMap, VecDeque},
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};
use tokio::sync::watch;
use uuid::Uuid;

/// The maximum number of records of a partition. Older ones are deleted.
const MAX_RECORDS: usize = 100_000;

/// Topics that live as long as the process. Clones share them.
#[derive(Debug, Clone)]
pub struct MemoryTopics {
    topics: Arc<Mutex<BTreeMap<String, MemoryTopic>>>,
    /// Rises with each record and each new topic.
    published: watch::Sender<u64>,
    /// The maximum number of records that a reader gets at once.
    batch_records: usize,
    /// Whether readers get neither records nor descriptions. Producers are not affected.
    is_unreachable: Arc<AtomicBool>,
}

impl Default for MemoryTopics {
    fn default() -> Self {
        Self::with_batches_of(MAX_BATCH_RECORDS)
    }
}

#[derive(Debug, Default)]
struct MemoryTopic {
    /// Differs for each topic that was created.
    id: Uuid,
    partitions: Vec<MemoryPartition>,
    dead_letters: Vec<DeadLetter>,
    /// Why dead letters cannot be sent.
    dead_letter_error: Option<SourceTopicError>,
}

#[derive(Debug, Default)]
struct MemoryPartition {
    /// The offset of the first record.
    start: u64,
    leader_epoch: i32,
    /// The offset of the consumer group.
    committed: Option<u64>,
    records: VecDeque<TopicRecord>,
}

impl MemoryPartition {
    fn offsets(&self) -> Range<u64> {
        self.start..self.start + self.records.len() as u64
    }
}

impl MemoryTopics {
    /// Creates the topics of a process, whose readers get at most this many records at once.
    pub fn with_batches_of(batch_records: usize) -> Self {
        Self {
            topics: Arc::default(),
            published: watch::Sender::new(0),
            batch_records,
            is_unreachable: Arc::default(),
        }
    }

    /// Creates an empty topic. It replaces one of the same name.
    pub fn create(&self, name: &str, partitions: u32) {
        self.create_with_id(name, partitions, Uuid::now_v7().as_u128());
    }

    /// Like [`Self::create`], for a simulation, whose runs must be equal.
    pub fn create_with_id(&self, name: &str, partitions: u32, id: u128) {
        let topic = MemoryTopic {
            id: Uuid::from_u128(id),
            partitions: (0..partitions).map(|_| MemoryPartition::default()).collect(),
            ..MemoryTopic::default()
        };
        self.topics.lock().insert(name.to_owned(), topic);
        self.published.send_modify(|published| *published += 1);
    }

    /// Adds a record to a partition, and gives it its offset.
    pub fn publish(
        &self,
        name: &str,
        partition: SourcePartition,
        mut record: TopicRecord,
    ) -> Result<(), SourceTopicError> {
        self.with_partition(name, partition, |partition| {
            record.offset = partition.offsets().end;
            record.leader_epoch = Some(partition.leader_epoch);
            partition.records.push_back(record);
            if partition.records.len() > MAX_RECORDS {
                partition.records.pop_front();
                partition.start += 1;
            }
        })?;
        self.published.send_modify(|published| *published += 1);
        Ok(())
    }

    /// Gives a partition a new leader, which has only the records with these offsets.
    #[cfg(test)]
    pub fn keep_only(&self, name: &str, partition: SourcePartition, offsets: Range<u64>) {
        let changed = self.with_partition(name, partition, |partition| {
            partition.records.retain(|record| offsets.contains(&record.offset));
            partition.start = offsets.start;
            partition.leader_epoch += 1;
        });
        changed.expect("the test has created the partition");
    }

    #[cfg(test)]
    pub fn delete(&self, name: &str) {
        self.topics.lock().remove(name);
    }

    /// Cuts the readers off while `outage` runs.
    #[cfg(test)]
    pub async fn while_unreachable(&self, outage: impl Future<Output = ()>) {
        self.is_unreachable.store(true, Ordering::Relaxed);
        outage.await;
        self.is_unreachable.store(false, Ordering::Relaxed);
    }

    fn check_reachable(&self) -> Result<(), SourceTopicError> {
        if self.is_unreachable.load(Ordering::Relaxed) {
            return Err(SourceTopicError("the brokers do not answer".to_owned()));
        }
        Ok(())
    }

    /// Sets the offset of a partition's consumer group, if the partition exists.
    pub fn commit(&self, name: &str, partition: SourcePartition, offset: u64) {
        let _ =
            self.with_partition(name, partition, |partition| partition.committed = Some(offset));
    }

    /// The records that were diverted from a topic.
    pub fn dead_letters(&self, name: &str) -> Vec<DeadLetter> {
        let topics = self.topics.lock();
        let topic = topics.get(name);
        topic.map_or_else(Vec::new, |topic| topic.dead_letters.clone())
    }

    /// Lets the dead letters of a topic fail with this error. `None` accepts them again.
    pub fn set_dead_letter_error(&self, name: &str, error: Option<SourceTopicError>) {
        if let Some(topic) = self.topics.lock().get_mut(name) {
            topic.dead_letter_error = error;
        }
    }

    fn with_topic<T>(
        &self,
        name: &str,
        use_topic: impl FnOnce(&mut MemoryTopic) -> T,
    ) -> Result<T, SourceTopicError> {
        let mut topics = self.topics.lock();
        let topic = topics.get_mut(name);
        let topic = topic.ok_or_else(|| SourceTopicError(format!("there is no topic {name}")))?;
        Ok(use_topic(topic))
    }

    fn with_partition<T>(
        &self,
        name: &str,
        partition: SourcePartition,
        use_partition: impl FnOnce(&mut MemoryPartition) -> T,
    ) -> Result<T, SourceTopicError> {
        self.with_topic(name, |topic| {
            let found = topic.partitions.get_mut(partition.0 as usize);
            found.map(use_partition)
        })?
        .ok_or_else(|| SourceTopicError(format!("topic {name} has no partition {partition}")))
    }
}

impl TopicProvider for MemoryTopics {
    fn open(&self, config: SourceTopicConfig) -> Result<Arc<dyn SourceTopic>, SourceTopicError> {
        Ok(Arc::new(OpenMemoryTopic { topics: self.clone(), name: config.name }))
    }
}

struct OpenMemoryTopic {
    topics: MemoryTopics,
    name: String,
}

#[async_trait]
impl SourceTopic for OpenMemoryTopic {
    async fn look_up(&self) -> Result<TopicLookup, SourceTopicError> {
        self.topics.check_reachable()?;
        let described = self.topics.with_topic(&self.name, |topic| TopicDescription {
            identity: TopicIdentity { name: self.name.clone(), id: topic.id.to_string() },
            partitions: u32::try_from(topic.partitions.len()).unwrap_or(u32::MAX),
        });
        Ok(described.map_or_else(TopicLookup::Missing, TopicLookup::Found))
    }

    async fn offsets(&self, partition: SourcePartition) -> Result<Range<u64>, SourceTopicError> {
        self.topics.check_reachable()?;
        self.topics.with_partition(&self.name, partition, |partition| partition.offsets())
    }

    async fn end_offsets(
        &self,
        partitions: Vec<SourcePartition>,
    ) -> Result<BTreeMap<SourcePartition, u64>, SourceTopicError> {
        let end = |number| {
            self.topics
                .with_partition(&self.name, number, |partition| (number, partition.offsets().end))
        };
        partitions.into_iter().map(end).collect()
    }

    fn high_watermark(&self, partition: SourcePartition) -> Option<u64> {
        self.topics.with_partition(&self.name, partition, |partition| partition.offsets().end).ok()
    }

    async fn offset_at(
        &self,
        partition: SourcePartition,
        millis: u64,
    ) -> Result<u64, SourceTopicError> {
        let is_later = |record: &TopicRecord| {
            let timestamp = record.timestamp_millis;
            timestamp.is_some_and(|timestamp| u64::try_from(timestamp).unwrap_or(0) >= millis)
        };
        self.topics.with_partition(&self.name, partition, |partition| {
            let found = partition.records.iter().find(|record| is_later(record));
            found.map_or(partition.offsets().end, |record| record.offset)
        })
    }

    async fn read(
        &self,
        partition: SourcePartition,
        offset: u64,
    ) -> Result<Box<dyn PartitionStream>, SourceTopicError> {
        Ok(Box::new(MemoryRecords {
            topics: self.topics.clone(),
            name: self.name.clone(),
            partition,
            next_offset: offset,
            knows_end: false,
        }))
    }

    /// These topics end with their process, so no second reader repeats a letter.
    async fn send_dead_letters(
        &self,
        _: TopicPass,
        letters: Vec<DeadLetter>,
    ) -> Result<(), SourceTopicError> {
        self.topics.with_topic(&self.name, |topic| {
            topic.dead_letter_error.clone().map_or(Ok(()), Err)?;
            topic.dead_letters.extend(letters);
            Ok(())
        })?
    }

    async fn limit_dead_letter_retention(&self) -> Result<bool, SourceTopicError> {
        Ok(false)
    }

    fn commit(&self, offsets: &BTreeMap<SourcePartition, u64>) {
        for (partition, offset) in offsets {
            self.topics.commit(&self.name, *partition, *offset);
        }
    }

    async fn committed_offset(
        &self,
        partition: SourcePartition,
    ) -> Result<Option<u64>, SourceTopicError> {
        self.topics.with_partition(&self.name, partition, |partition| partition.committed)
    }
}

struct MemoryRecords {
    topics: MemoryTopics,
    name: String,
    partition: SourcePartition,
    next_offset: u64,
    /// Whether the reader knows that it has all records.
    knows_end: bool,
}

#[async_trait]
impl PartitionStream for MemoryRecords {
    fn position(&self) -> u64 {
        self.next_offset
    }

    async fn next(&mut self) -> Result<Vec<TopicRecord>, SourceTopicError> {
        let mut published = self.topics.published.subscribe();
        loop {
            published.borrow_and_update();
            self.topics.check_reachable()?;
            let next_offset = self.next_offset;
            let batch_records = self.topics.batch_records;
            let read = |partition: &mut MemoryPartition| {
                let first = next_offset.saturating_sub(partition.start) as usize;
                partition.records.iter().skip(first).take(batch_records).cloned().collect()
            };
            let records: Vec<TopicRecord> =
                self.topics.with_partition(&self.name, self.partition, read)?;
            if let Some(last) = records.last() {
                self.next_offset = last.offset + 1;
                self.knows_end = false;
                return Ok(records);
            }
            if !self.knows_end {
                self.knows_end = true;
                return Ok(records);
            }
            // The sender lives as long as `self`.
            let _ = published.changed().await;
        }
    }
}
