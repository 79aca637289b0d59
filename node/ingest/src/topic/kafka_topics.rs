//! A source's topic in Kafka.
//!
//! Each partition has a queue of its own, so that one that waits for a shard delays no other. The
//! library stops fetching for a queue that is full. Offsets are stored in the region's metadata; the
//! consumer group shows them to people.

use super::{
    DeadLetter, MAX_BATCH_BYTES, MAX_BATCH_RECORDS, PartitionStream, SourceTopic,
    SourceTopicConfig, SourceTopicError, TopicDescription, TopicLookup, TopicPass, TopicProvider,
    TopicRecord, dead_letter_retention,
    dead_letters::{DeadLetterWriter, REQUEST_TIMEOUT, partition_number},
    native::{describe_topic, read_headers, read_high_watermark, read_leader_epoch},
};
use async_trait::async_trait;
use bytes::BytesMut;
use futures::{FutureExt as _, StreamExt as _};
use kafka::{BrokerConfig, LastError, retention::TopicRetention};
use proto::id::SourcePartition;
use rdkafka::{
    Message, Offset, TopicPartitionList,
    consumer::{
        BaseConsumer, CommitMode, Consumer, StreamConsumer, stream_consumer::StreamPartitionQueue,
    },
    error::{KafkaError, KafkaResult, RDKafkaErrorCode},
    message::BorrowedMessage,
};
use std::{
    collections::BTreeMap,
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::Duration,
};
use tokio::sync::{OnceCell, oneshot};

/// The size of a buffer for the keys and values of several records.
const SHARED_BUFFER_BYTES: usize = 16 << 10;
/// How many log messages of the library are taken from its queue after each description of a topic.
const MAX_LOG_MESSAGES: usize = 16;

/// Opens topics in Kafka.
#[derive(Debug, Clone, Copy, Default)]
pub struct KafkaTopics;

impl TopicProvider for KafkaTopics {
    fn open(&self, config: SourceTopicConfig) -> Result<Arc<dyn SourceTopic>, SourceTopicError> {
        let SourceTopicConfig {
            name,
            brokers,
            group,
            dead_letter_topic,
            owns_dead_letter_topic,
            dead_letter_retention,
            owner,
        } = config;
        let brokers = brokers.map_err(|error| SourceTopicError(error.to_string()))?;
        let consumer = open_consumer(&brokers, &group).map_err(to_topic_error)?;
        Ok(Arc::new(KafkaTopic(Arc::new(TopicClients {
            name,
            dead_letter_topic,
            owns_dead_letter_topic,
            dead_letter_retention,
            is_retention_checked: AtomicBool::new(false),
            owner,
            brokers,
            consumer: Some(consumer),
            describer: OnceCell::new(),
            dead_letters: OnceCell::new(),
        }))))
    }
}

struct KafkaTopic(Arc<TopicClients>);

/// The clients for one topic.
struct TopicClients {
    name: String,
    dead_letter_topic: String,
    owns_dead_letter_topic: bool,
    dead_letter_retention: TopicRetention,
    is_retention_checked: AtomicBool,
    owner: String,
    brokers: BrokerConfig,
    /// `None` only while the clients are dropped.
    consumer: Option<Arc<StreamConsumer<LastError>>>,
    /// A broker answers the requests of a connection in order, so those of `consumer` wait for its
    /// fetch, which takes half a second while the topic is quiet. This client fetches nothing.
    describer: OnceCell<Arc<BaseConsumer<LastError>>>,
    /// Opened for the first dead letter.
    dead_letters: OnceCell<DeadLetterWriter>,
}

fn open_consumer(
    brokers: &BrokerConfig,
    group: &str,
) -> KafkaResult<Arc<StreamConsumer<LastError>>> {
    let mut config = brokers.config();
    config
        .set("group.id", group)
        .set("enable.auto.commit", "false")
        .set("enable.auto.offset.store", "false")
        .set("auto.offset.reset", "error")
        .set("enable.partition.eof", "true")
        // These two limits apply to each partition.
        .set("queued.min.messages", "5000")
        .set("queued.max.messages.kbytes", "1024")
        // A full queue would otherwise delay the next request by a second.
        .set("fetch.queue.backoff.ms", "20");
    brokers.connect(&config, LastError::default())
}

impl TopicClients {
    fn consumer(&self) -> &Arc<StreamConsumer<LastError>> {
        let consumer = self.consumer.as_ref();
        consumer.expect("the consumer exists until the clients are dropped")
    }

    fn partition_list(
        &self,
        partition: SourcePartition,
        offset: Offset,
    ) -> KafkaResult<TopicPartitionList> {
        let mut list = TopicPartitionList::new();
        let number = partition_number(partition);
        list.add_partition_offset(&self.name, number, offset)?;
        Ok(list)
    }

    fn watermarks(&self, partition: SourcePartition) -> KafkaResult<Range<u64>> {
        let number = partition_number(partition);
        let consumer = self.consumer();
        let (low, high) = consumer.fetch_watermarks(&self.name, number, REQUEST_TIMEOUT)?;
        Ok(to_offset(low)..to_offset(high))
    }

    fn end_offsets(
        &self,
        partitions: &[SourcePartition],
    ) -> KafkaResult<BTreeMap<SourcePartition, u64>> {
        let mut list = TopicPartitionList::new();
        for partition in partitions {
            list.add_partition_offset(&self.name, partition_number(*partition), Offset::End)?;
        }
        let ends = self.consumer().offsets_for_times(list, REQUEST_TIMEOUT)?;
        Ok(partitions
            .iter()
            .filter_map(|partition| Some((*partition, self.find_offset(&ends, *partition)?)))
            .collect())
    }

    fn committed_offset(&self, partition: SourcePartition) -> KafkaResult<Option<u64>> {
        let list = self.partition_list(partition, Offset::Invalid)?;
        match self.consumer().committed_offsets(list, REQUEST_TIMEOUT) {
            Ok(list) => Ok(self.find_offset(&list, partition)),
            Err(KafkaError::MetadataFetch(RDKafkaErrorCode::GroupAuthorizationFailed)) => Ok(None),
            Err(error) => Err(error),
        }
    }

    fn find_offset(&self, list: &TopicPartitionList, partition: SourcePartition) -> Option<u64> {
        let found = list.find_partition(&self.name, partition_number(partition))?;
        found.error().ok()?;
        u64::try_from(found.offset().to_raw()?).ok()
    }

    /// The end is fetched first, so that records that arrive between the two requests are not
    /// skipped.
    fn offset_at(&self, partition: SourcePartition, millis: u64) -> KafkaResult<u64> {
        let end = self.watermarks(partition)?.end;
        let time = Offset::Offset(i64::try_from(millis).unwrap_or(i64::MAX));
        let list = self.partition_list(partition, time)?;
        let offsets = self.consumer().offsets_for_times(list, REQUEST_TIMEOUT)?;
        let found = offsets.elements().into_iter().next();
        let found = found.ok_or(KafkaError::OffsetFetch(RDKafkaErrorCode::UnknownPartition))?;
        // A failed response has the requested time in the field of the offset.
        found.error()?;
        Ok(match found.offset() {
            Offset::Offset(offset) => to_offset(offset),
            _ => end,
        })
    }

    /// Describes an error with the last message of the library, which says more than the code.
    fn describe_error(&self, error: KafkaError) -> SourceTopicError {
        let message = self.consumer().context().message();
        if message.is_empty() {
            to_topic_error(error)
        } else {
            SourceTopicError(format!("topic {}: {error} ({message})", self.name))
        }
    }
}

/// In tests the library sometimes hung while it closed a consumer. So a thread of its own closes it,
/// and nothing waits for that thread.
impl Drop for TopicClients {
    fn drop(&mut self) {
        let clients = (self.consumer.take(), self.describer.take(), self.dead_letters.take());
        let end = thread::Builder::new().name("source-end".to_owned());
        // If no thread can be started, the clients are closed here.
        drop(end.spawn(move || drop(clients)));
    }
}

impl KafkaTopic {
    /// Runs a request that blocks its thread.
    async fn run<T: Send + 'static>(
        &self,
        request: impl FnOnce(&TopicClients) -> KafkaResult<T> + Send + 'static,
    ) -> Result<T, SourceTopicError> {
        let clients = Arc::clone(&self.0);
        let request = move || request(&clients).map_err(|error| clients.describe_error(error));
        let response = tokio::task::spawn_blocking(request).await;
        response.map_err(|error| SourceTopicError(error.to_string()))?
    }

    /// Checks the dead-letter topic before the first letter, because somebody else may have created it
    /// since the source started. A topic that is not Atoll's own gets no letter until it has passed.
    /// It may be another program's, and erasures forget it once the source names another one.
    async fn check_retention_once(&self, refusal: &str) -> Result<(), SourceTopicError> {
        if self.0.is_retention_checked.load(Ordering::Relaxed) {
            return Ok(());
        }
        if self.0.owns_dead_letter_topic {
            super::try_to_limit_dead_letters(self).await;
        } else if !self.limit_dead_letter_retention().await? {
            return Err(SourceTopicError(format!(
                "records that cannot be used must go to topic {}, which Atoll cannot find{refusal}; create the topic, and permit Atoll to use it",
                self.0.dead_letter_topic
            )));
        }
        self.0.is_retention_checked.store(true, Ordering::Relaxed);
        Ok(())
    }
}

#[async_trait]
impl SourceTopic for KafkaTopic {
    async fn look_up(&self) -> Result<TopicLookup, SourceTopicError> {
        let clients = Arc::clone(&self.0);
        let request = move || describe_topic(clients.consumer().client(), &clients.name);
        let described = tokio::task::spawn_blocking(request).await;
        let described = described.map_err(|error| SourceTopicError(error.to_string()))?;
        // The consumer's own queue has only errors and log messages. A log message ends a round.
        let consumer = self.0.consumer();
        for _ in 0..MAX_LOG_MESSAGES {
            while consumer.recv().now_or_never().is_some() {}
        }
        if let Some(describer) = self.0.describer.get() {
            (0..MAX_LOG_MESSAGES).for_each(|_| drop(describer.poll(Duration::ZERO)));
        }
        // With a wrong password or certificate, the request itself only times out.
        described.map_err(|error| match consumer.context().message().as_str() {
            "" => error,
            cause => SourceTopicError(format!("{error} (last error of the connection: {cause})")),
        })
    }

    async fn describe_at_once(&self) -> Result<TopicDescription, SourceTopicError> {
        let brokers = &self.0.brokers;
        let connect = async || brokers.connect(&brokers.config(), LastError::default());
        let describer = self.0.describer.get_or_try_init(connect).await.map_err(to_topic_error)?;
        let (describer, name) = (Arc::clone(describer), self.0.name.clone());
        let described =
            tokio::task::spawn_blocking(move || describe_topic(describer.client(), &name));
        match described.await.map_err(|error| SourceTopicError(error.to_string()))?? {
            TopicLookup::Found(description) => Ok(description),
            TopicLookup::Missing(error) => Err(error),
        }
    }

    async fn offsets(&self, partition: SourcePartition) -> Result<Range<u64>, SourceTopicError> {
        self.run(move |clients| clients.watermarks(partition)).await
    }

    async fn end_offsets(
        &self,
        partitions: Vec<SourcePartition>,
    ) -> Result<BTreeMap<SourcePartition, u64>, SourceTopicError> {
        self.run(move |clients| clients.end_offsets(&partitions)).await
    }

    fn high_watermark(&self, partition: SourcePartition) -> Option<u64> {
        read_high_watermark(self.0.consumer().client(), &self.0.name, partition_number(partition))
    }

    async fn offset_at(
        &self,
        partition: SourcePartition,
        millis: u64,
    ) -> Result<u64, SourceTopicError> {
        self.run(move |clients| clients.offset_at(partition, millis)).await
    }

    async fn read(
        &self,
        partition: SourcePartition,
        offset: u64,
    ) -> Result<Box<dyn PartitionStream>, SourceTopicError> {
        let clients = &self.0;
        let consumer = self.0.consumer();
        let number = partition_number(partition);
        // The queue is separated first. Otherwise the first records would go to the common queue.
        let queue = consumer.split_partition_queue(&clients.name, number);
        let queue = queue.ok_or_else(|| {
            SourceTopicError(format!("topic {} has no partition {number}", clients.name))
        })?;
        let start = Offset::Offset(i64::try_from(offset).unwrap_or(i64::MAX));
        let assigned = clients
            .partition_list(partition, start)
            .and_then(|list| consumer.incremental_assign(&list));
        assigned.map_err(|error| clients.describe_error(error))?;
        Ok(Box::new(KafkaRecords {
            queue,
            next_offset: offset,
            last_batch_records: 0,
            partition,
            failure: None,
            clients: Arc::clone(clients),
        }))
    }

    async fn limit_dead_letter_retention(&self) -> Result<bool, SourceTopicError> {
        let TopicClients { brokers, dead_letter_topic: name, .. } = &*self.0;
        let may_change = self.0.owns_dead_letter_topic;
        if dead_letter_retention::limit(brokers, name, self.0.dead_letter_retention, may_change)
            .await?
        {
            return Ok(true);
        }
        let exists = self.run(|clients| {
            let name = Some(clients.dead_letter_topic.as_str());
            let metadata = clients.consumer().fetch_metadata(name, REQUEST_TIMEOUT)?;
            Ok(metadata.topics().iter().any(|topic| !topic.partitions().is_empty()))
        });
        if exists.await? {
            return Err(SourceTopicError(format!(
                "the brokers do not show how long topic {name} keeps dead letters; permit Atoll \
                 the operations DescribeConfigs and AlterConfigs on that topic"
            )));
        }
        Ok(false)
    }

    async fn send_dead_letters(
        &self,
        pass: TopicPass,
        letters: Vec<DeadLetter>,
    ) -> Result<(), SourceTopicError> {
        let clients = &self.0;
        let name = &self.0.dead_letter_topic;
        let open = || {
            DeadLetterWriter::open(
                &clients.brokers,
                &clients.name,
                name,
                &clients.owner,
                clients.dead_letter_retention,
            )
        };
        let opened = clients.dead_letters.get_or_try_init(open).await;
        let refusal = opened.map_err(to_topic_error)?.topic_refusal;
        let refusal = refusal.map_or_else(String::new, |code| {
            format!(", and the brokers refuse to create the topic: {code}")
        });
        self.check_retention_once(&refusal).await?;
        // A process that stops would wait for a task of `spawn_blocking`, and so for the brokers.
        let clients = Arc::clone(clients);
        let (reply, result) = oneshot::channel();
        let send = move || {
            let writer = clients.dead_letters.get().expect("it was just opened");
            // The reader may have stopped.
            let _ = reply.send(writer.send(&pass, letters));
        };
        let sender = thread::Builder::new().name("dead-letters".to_owned());
        sender.spawn(send).map_err(|error| SourceTopicError(error.to_string()))?;
        let result = result.await.unwrap_or(Err(KafkaError::Canceled));
        result.map_err(|error| {
            SourceTopicError(format!(
                "records that cannot be used must go to topic {name}, and that fails: {error}{refusal}; create \
                 the topic, and permit Atoll to use the topic, the consumer groups and the transactional ids that begin \
                 with {name}"
            ))
        })
    }

    fn commit(&self, offsets: &BTreeMap<SourcePartition, u64>) {
        let mut list = TopicPartitionList::new();
        for (partition, offset) in offsets {
            let number = partition_number(*partition);
            let offset = Offset::Offset(i64::try_from(*offset).unwrap_or(i64::MAX));
            if list.add_partition_offset(&self.0.name, number, offset).is_err() {
                return;
            }
        }
        if let Err(error) = self.0.consumer().commit(&list, CommitMode::Async) {
            tracing::debug!(topic = self.0.name, %error, "the offsets for monitoring tools were not committed");
        }
    }

    async fn committed_offset(
        &self,
        partition: SourcePartition,
    ) -> Result<Option<u64>, SourceTopicError> {
        self.run(move |clients| clients.committed_offset(partition)).await
    }
}

/// The records of one partition. The fields are dropped in this order, so the clients close the
/// consumer.
struct KafkaRecords {
    queue: StreamPartitionQueue<LastError>,
    next_offset: u64,
    /// The size of the last batch. The next one is usually as large.
    last_batch_records: usize,
    partition: SourcePartition,
    /// An error that arrived behind records. The end of the partition is reported as an error too.
    failure: Option<KafkaError>,
    clients: Arc<TopicClients>,
}

#[async_trait]
impl PartitionStream for KafkaRecords {
    fn position(&self) -> u64 {
        let positions = self.clients.consumer().position().ok();
        let position = positions.and_then(|list| self.clients.find_offset(&list, self.partition));
        position.unwrap_or(0).max(self.next_offset)
    }

    async fn next(&mut self) -> Result<Vec<TopicRecord>, SourceTopicError> {
        let mut records = Vec::new();
        let mut bytes = 0;
        let mut buffer = BytesMut::new();
        let mut messages = self.queue.stream();
        while self.failure.is_none() && records.len() < MAX_BATCH_RECORDS && bytes < MAX_BATCH_BYTES
        {
            let message = if records.is_empty() {
                messages.next().await
            } else {
                messages.next().now_or_never().flatten()
            };
            let Some(message) = message else { break };
            match message {
                Ok(message) => {
                    let record = to_record(&message, &mut buffer);
                    // The queue may still have records that were fetched for an earlier reader.
                    if record.offset >= self.next_offset {
                        self.next_offset = record.offset + 1;
                        bytes += record.bytes();
                        if records.is_empty() {
                            records.reserve(self.last_batch_records);
                        }
                        records.push(record);
                    }
                }
                Err(error) => self.failure = Some(error),
            }
        }
        self.last_batch_records = records.len();
        match self.failure.take_if(|_| records.is_empty()) {
            None | Some(KafkaError::PartitionEOF(_)) => Ok(records),
            Some(error) => Err(self.clients.describe_error(error)),
        }
    }
}

impl Drop for KafkaRecords {
    fn drop(&mut self) {
        let list = self.clients.partition_list(self.partition, Offset::Invalid);
        let unassigned = list.and_then(|list| self.clients.consumer().incremental_unassign(&list));
        if let Err(error) = unassigned {
            tracing::debug!(topic = self.clients.name, %error, "a partition could not be unassigned");
        }
    }
}

/// Copies a record. Its key and value go to `buffer`, which many records share.
fn to_record(message: &BorrowedMessage<'_>, buffer: &mut BytesMut) -> TopicRecord {
    let mut copy = |bytes: Option<&[u8]>| {
        let bytes = bytes?;
        if buffer.capacity() < bytes.len() {
            *buffer = BytesMut::with_capacity(bytes.len().max(SHARED_BUFFER_BYTES));
        }
        buffer.extend_from_slice(bytes);
        Some(buffer.split().freeze())
    };
    TopicRecord {
        offset: to_offset(message.offset()),
        leader_epoch: read_leader_epoch(message),
        timestamp_millis: message.timestamp().to_millis(),
        key: copy(message.key()),
        value: copy(message.payload()),
        headers: read_headers(message),
    }
}

fn to_topic_error(error: KafkaError) -> SourceTopicError {
    SourceTopicError(error.to_string())
}

/// Offsets in Kafka are never negative.
fn to_offset(offset: i64) -> u64 {
    u64::try_from(offset).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use rdkafka::mocking::MockCluster;

    #[tokio::test]
    async fn group_has_only_the_offsets_that_were_committed() {
        let brokers = MockCluster::new(1).unwrap();
        brokers.create_topic("clicks", 2, 1).unwrap();
        let config = SourceTopicConfig {
            name: "clicks".to_owned(),
            brokers: Ok(BrokerConfig::plaintext(brokers.bootstrap_servers())),
            group: "atoll.clicks".to_owned(),
            dead_letter_topic: String::new(),
            owns_dead_letter_topic: true,
            dead_letter_retention: TopicRetention::from_millis(0),
            owner: String::new(),
        };
        let topic = KafkaTopics.open(config).unwrap();
        assert_eq!(topic.committed_offset(SourcePartition(0)).await, Ok(None));
        topic.commit(&[(SourcePartition(0), 3)].into());
        assert_eq!(topic.committed_offset(SourcePartition(0)).await, Ok(Some(3)));
        assert_eq!(topic.committed_offset(SourcePartition(1)).await, Ok(None));
    }
}
