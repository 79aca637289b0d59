//! A source's topic in Kafka.
//!
//! Each partition has a queue of its own, so that one that waits for a shard delays no other. The
//! library stops fetching for a queue that is full. Offsets are stored in the region's metadata; the
//! consumer group only shows them to people.

use super::{
    DeadLetter, MAX_BATCH_BYTES, MAX_BATCH_RECORDS, PartitionStream, SourceTopic,
    SourceTopicConfig, SourceTopicError, TopicDescription, TopicProvider, TopicRecord,
    native::{describe_topic, read_headers},
};
use crate::region_log::kafka::{BrokerConfig, LastError};
use async_trait::async_trait;
use bytes::Bytes;
use futures::{FutureExt as _, future::try_join_all};
use proto::id::SourcePartition;
use rdkafka::{
    Message, Offset, TopicPartitionList,
    admin::{AdminClient, AdminOptions, NewTopic, TopicReplication},
    client::DefaultClientContext,
    consumer::{CommitMode, Consumer, StreamConsumer, stream_consumer::StreamPartitionQueue},
    error::{KafkaError, KafkaResult, RDKafkaErrorCode},
    message::{BorrowedMessage, Header, OwnedHeaders},
    producer::{FutureProducer, FutureRecord},
};
use std::{collections::BTreeMap, ops::Range, sync::Arc, thread, time::Duration};
use tokio::sync::OnceCell;

/// The timeout of requests to a broker.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// A record that was compressed in its topic may be much larger than the brokers' default limit.
const MAX_DEAD_LETTER_BYTES: &str = "16000000";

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
        } = config;
        let brokers = brokers.map_err(SourceTopicError)?;
        let consumer = open_consumer(&brokers, &group).map_err(to_topic_error)?;
        Ok(Arc::new(KafkaTopic(Arc::new(TopicClients {
            name,
            dead_letter_topic,
            brokers,
            consumer: Some(Arc::new(consumer)),
            producer: OnceCell::new(),
        }))))
    }
}

struct KafkaTopic(Arc<TopicClients>);

/// The clients for one topic.
struct TopicClients {
    name: String,
    dead_letter_topic: String,
    brokers: BrokerConfig,
    /// `None` only while the clients are dropped.
    consumer: Option<Arc<StreamConsumer<LastError>>>,
    /// Writes dead letters. Opened for the first one.
    producer: OnceCell<FutureProducer>,
}

fn open_consumer(brokers: &BrokerConfig, group: &str) -> KafkaResult<StreamConsumer<LastError>> {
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
    config.create_with_context(LastError::default())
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
        let number = i32::try_from(partition.0).unwrap_or(i32::MAX);
        list.add_partition_offset(&self.name, number, offset)?;
        Ok(list)
    }

    fn watermarks(&self, partition: SourcePartition) -> KafkaResult<Range<u64>> {
        let number = i32::try_from(partition.0).unwrap_or(i32::MAX);
        let consumer = self.consumer();
        let (low, high) = consumer.fetch_watermarks(&self.name, number, REQUEST_TIMEOUT)?;
        Ok(to_offset(low)..to_offset(high))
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

    /// Opens the producer for dead letters, and creates their topic if it does not exist.
    async fn producer(&self) -> KafkaResult<&FutureProducer> {
        let open = || async {
            let mut config = self.brokers.config();
            let admin: AdminClient<DefaultClientContext> = config.create()?;
            // -1 means the default of the brokers.
            let topic = NewTopic::new(&self.dead_letter_topic, 1, TopicReplication::Fixed(-1))
                .set("max.message.bytes", MAX_DEAD_LETTER_BYTES);
            let options = AdminOptions::new().request_timeout(Some(REQUEST_TIMEOUT));
            // If the topic can neither be found nor created, the first dead letter fails.
            admin.create_topics(&[topic], &options).await?;
            config
                .set("enable.idempotence", "true")
                .set("acks", "all")
                .set("message.timeout.ms", "30000")
                .set("compression.type", "lz4")
                .set("message.max.bytes", MAX_DEAD_LETTER_BYTES)
                .create()
        };
        self.producer.get_or_try_init(open).await
    }

    /// Describes an error with the last message of the library, which says more than the code.
    fn describe_error(&self, error: KafkaError) -> SourceTopicError {
        let message = self.consumer().context().message();
        match message.is_empty() {
            true => to_topic_error(error),
            false => SourceTopicError(format!("topic {}: {error} ({message})", self.name)),
        }
    }
}

/// In tests the library sometimes hung while it closed a consumer. So a thread of its own closes it,
/// and nothing waits for that thread.
impl Drop for TopicClients {
    fn drop(&mut self) {
        let consumer = self.consumer.take();
        let end = thread::Builder::new().name("source-end".to_owned());
        // If no thread can be started, the consumer is closed here.
        drop(end.spawn(move || drop(consumer)));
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
}

#[async_trait]
impl SourceTopic for KafkaTopic {
    async fn describe(&self) -> Result<TopicDescription, SourceTopicError> {
        // The consumer's own queue has only errors, which other calls return too.
        while self.0.consumer().recv().now_or_never().is_some() {}
        let clients = Arc::clone(&self.0);
        let request = move || describe_topic(clients.consumer().client(), &clients.name);
        let described = tokio::task::spawn_blocking(request).await;
        described.map_err(|error| SourceTopicError(error.to_string()))?
    }

    async fn offsets(&self, partition: SourcePartition) -> Result<Range<u64>, SourceTopicError> {
        self.run(move |clients| clients.watermarks(partition)).await
    }

    async fn offset_at(
        &self,
        partition: SourcePartition,
        millis: u64,
    ) -> Result<u64, SourceTopicError> {
        self.run(move |clients| clients.offset_at(partition, millis))
            .await
    }

    async fn read(
        &self,
        partition: SourcePartition,
        offset: u64,
    ) -> Result<Box<dyn PartitionStream>, SourceTopicError> {
        let (clients, consumer) = (&self.0, self.0.consumer());
        let number = i32::try_from(partition.0).unwrap_or(i32::MAX);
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
            partition,
            failure: None,
            clients: Arc::clone(clients),
        }))
    }

    async fn send_dead_letters(&self, letters: Vec<DeadLetter>) -> Result<(), SourceTopicError> {
        let clients = &self.0;
        let producer = clients.producer().await.map_err(to_topic_error)?;
        let deliveries = letters.iter().map(|letter| async move {
            let topic = &clients.dead_letter_topic;
            match send_letter(producer, topic, letter).await {
                // It would block its partition for ever. Its headers say where the original is.
                Err(KafkaError::MessageProduction(RDKafkaErrorCode::MessageSizeTooLarge)) => {
                    send_letter(producer, topic, &letter.without_contents()).await
                }
                result => result,
            }
        });
        let delivered = try_join_all(deliveries).await;
        delivered.map(drop).map_err(|error| {
            SourceTopicError(format!(
                "records that cannot be used must go to topic {}, and that fails: {error}; create the topic, or allow \
                 the user of these brokers to write to it",
                clients.dead_letter_topic
            ))
        })
    }

    fn commit(&self, offsets: &BTreeMap<SourcePartition, u64>) {
        let mut list = TopicPartitionList::new();
        for (partition, offset) in offsets {
            let number = i32::try_from(partition.0).unwrap_or(i32::MAX);
            let offset = Offset::Offset(i64::try_from(*offset).unwrap_or(i64::MAX));
            if list
                .add_partition_offset(&self.0.name, number, offset)
                .is_err()
            {
                return;
            }
        }
        if let Err(error) = self.0.consumer().commit(&list, CommitMode::Async) {
            tracing::debug!(topic = self.0.name, %error, "the offsets for monitoring tools were not committed");
        }
    }
}

async fn send_letter(
    producer: &FutureProducer,
    topic: &str,
    letter: &DeadLetter,
) -> KafkaResult<()> {
    let mut headers = OwnedHeaders::new();
    for (name, value) in &letter.record.headers {
        let value = value.as_deref();
        headers = headers.insert(Header { key: name, value });
    }
    for (name, value) in &letter.headers() {
        headers = headers.insert(Header {
            key: name,
            value: Some(value),
        });
    }
    let mut record = FutureRecord::<[u8], [u8]>::to(topic).headers(headers);
    record.key = letter.record.key.as_deref();
    record.payload = letter.record.value.as_deref();
    let delivery = producer.send_result(record).map_err(|(error, _)| error)?;
    let result = delivery.await.map_err(|_| KafkaError::Canceled)?;
    result.map(drop).map_err(|(error, _)| error)
}

/// The records of one partition. The fields are dropped in this order, so the clients close the
/// consumer.
struct KafkaRecords {
    queue: StreamPartitionQueue<LastError>,
    next_offset: u64,
    partition: SourcePartition,
    /// An error that arrived behind records. The end of the partition is reported as an error too.
    failure: Option<KafkaError>,
    clients: Arc<TopicClients>,
}

#[async_trait]
impl PartitionStream for KafkaRecords {
    async fn next(&mut self) -> Result<Vec<TopicRecord>, SourceTopicError> {
        let mut records = Vec::new();
        let mut bytes = 0;
        while self.failure.is_none() && records.len() < MAX_BATCH_RECORDS && bytes < MAX_BATCH_BYTES
        {
            let message = match records.is_empty() {
                true => self.queue.recv().await,
                false => match self.queue.recv().now_or_never() {
                    Some(message) => message,
                    None => return Ok(records),
                },
            };
            match message {
                Ok(message) => {
                    let record = to_record(&message);
                    // The queue may still have records that were fetched for an earlier reader.
                    if record.offset >= self.next_offset {
                        self.next_offset = record.offset + 1;
                        bytes += record.bytes();
                        records.push(record);
                    }
                }
                Err(error) => self.failure = Some(error),
            }
        }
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

fn to_record(message: &BorrowedMessage<'_>) -> TopicRecord {
    let copy = |bytes: Option<&[u8]>| bytes.map(Bytes::copy_from_slice);
    TopicRecord {
        offset: to_offset(message.offset()),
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
