//! Writes each dead letter to Kafka exactly once (`docs/internals/streams.md`).
//!
//! Each partition of a source has a transactional id. A transaction contains letters and a mark: the
//! offset before which all letters of the partition are sent. A producer reads the mark after it has
//! fenced all earlier producers, and leaves out the letters before it.
//!
//! On brokers without transactions, the mark is committed after its letters, and nobody is fenced. A
//! letter may then be repeated, but a mark still covers only letters that are durable.

use super::{DeadLetter, TopicPass};
use kafka::{BrokerConfig, KafkaLogContext, retention::TopicRetention};
use parking_lot::Mutex;
use proto::id::SourcePartition;
use rdkafka::{
    ClientContext, Offset, TopicPartitionList,
    admin::{AdminClient, AdminOptions, NewTopic, TopicReplication},
    consumer::{BaseConsumer, CommitMode, Consumer as _},
    error::{KafkaError, KafkaResult, RDKafkaErrorCode},
    message::{Header, OwnedHeaders},
    producer::{BaseProducer, BaseRecord, DeliveryResult, Producer as _, ProducerContext},
};
use serde::{Deserialize, Serialize};
use std::{
    collections::VecDeque,
    sync::{Arc, OnceLock},
    thread,
    time::Duration,
};

/// The timeout of requests to a broker.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// A record that was compressed in its topic may be much larger than the brokers' default limit.
const MAX_LETTER_BYTES: &str = "16000000";
/// How many producers stay open while they are not in use. Each has several threads.
const MAX_IDLE_PRODUCERS: usize = 16;
/// How long the brokers may take to admit a transactional producer. They may have to create an
/// internal topic, or to replace a coordinator.
const TRANSACTION_INIT_TIMEOUT: Duration = Duration::from_secs(30);
/// The timeout of each step of a transaction.
const TRANSACTION_STEP_TIMEOUT: Duration = Duration::from_secs(15);
const ABORT_TIMEOUT: Duration = Duration::from_secs(1);
const DELIVERY_POLL_INTERVAL: Duration = Duration::from_millis(1);
const TOO_LARGE: KafkaError = KafkaError::MessageProduction(RDKafkaErrorCode::MessageSizeTooLarge);

/// Writes the dead letters of one source. Its methods block their thread.
pub(super) struct DeadLetterWriter {
    brokers: BrokerConfig,
    source_topic: String,
    /// The topic for the letters.
    topic: String,
    /// Why the brokers did not create that topic. It may exist nevertheless.
    pub(super) topic_refusal: Option<RDKafkaErrorCode>,
    /// The consumer group that stores the marks. The transactional ids begin with it too.
    group_id: String,
    /// Reads marks. It never joins the group.
    group: Arc<BaseConsumer<KafkaLogContext>>,
    /// The producers that are not in use, the most recently used one last.
    idle_producers: Mutex<VecDeque<PartitionProducer>>,
    /// The first producer that opens decides this.
    has_transactions: OnceLock<bool>,
    init_timeout: Duration,
}

struct PartitionProducer {
    partition: SourcePartition,
    producer: Arc<BaseProducer<FailedDeliveries>>,
    is_transactional: bool,
    /// The partition's mark. With transactions, no other producer can change it without fencing this one.
    mark: Option<SentMark>,
}

/// How far the letters of a partition are sent. It is the metadata of the group's offset.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct SentMark {
    pass: TopicPass,
    /// A position, so that a mark does not cover the records that replace truncated ones.
    next_offset: u64,
}

/// Collects the indexes of the letters that were not delivered, with the reasons.
#[derive(Default)]
struct FailedDeliveries(Mutex<Vec<(usize, KafkaError)>>);

impl ClientContext for FailedDeliveries {}

impl ProducerContext for FailedDeliveries {
    type DeliveryOpaque = usize;

    fn delivery(&self, result: &DeliveryResult<'_>, index: usize) {
        if let Err((error, _)) = result {
            self.0.lock().push((index, error.clone()));
        }
    }
}

impl SentMark {
    /// Whether a letter need not be sent. A later replay reads the records of an earlier one again.
    fn covers(&self, pass: &TopicPass, letter: &DeadLetter) -> bool {
        let is_sent = letter.record.offset < self.next_offset;
        self.pass.topic_id == pass.topic_id
            && (self.pass.replay > pass.replay || self.pass.replay == pass.replay && is_sent)
    }

    /// The mark after `letters`, which must not be empty.
    fn after(pass: &TopicPass, letters: &[DeadLetter]) -> Self {
        let next_offset = letters.last().map_or(0, |last| last.record.offset + 1);
        Self { pass: pass.clone(), next_offset }
    }
}

impl DeadLetterWriter {
    /// Creates the topic `name` if it does not exist. Each `owner` has its own marks.
    pub(super) async fn open(
        brokers: &BrokerConfig,
        source_topic: &str,
        name: &str,
        owner: &str,
        retention: TopicRetention,
    ) -> KafkaResult<Self> {
        let admin: Arc<AdminClient<_>> = brokers.connect(&brokers.config(), KafkaLogContext)?;
        let create = |settings| request_topic(&admin, name, settings);
        // If the topic can neither be found nor created, the first letter fails.
        let topic_refusal = create_topic(retention.settings(), create).await?;
        Ok(Self { topic_refusal, ..Self::new(brokers, source_topic, name, owner)? })
    }

    fn new(
        brokers: &BrokerConfig,
        source_topic: &str,
        name: &str,
        owner: &str,
    ) -> KafkaResult<Self> {
        let group_id = format!("{name}.{owner}");
        let mut config = brokers.config();
        config
            .set("group.id", &group_id)
            .set("enable.auto.commit", "false")
            // With this, reading a mark waits for a transaction that is being committed.
            .set("isolation.level", "read_committed");
        Ok(Self {
            brokers: brokers.clone(),
            source_topic: source_topic.to_owned(),
            topic: name.to_owned(),
            topic_refusal: None,
            group_id,
            group: brokers.connect(&config, KafkaLogContext)?,
            idle_producers: Mutex::default(),
            has_transactions: OnceLock::new(),
            init_timeout: TRANSACTION_INIT_TIMEOUT,
        })
    }

    /// Sends those letters of one partition that were not sent before in this pass.
    pub(super) fn send(&self, pass: &TopicPass, mut letters: Vec<DeadLetter>) -> KafkaResult<()> {
        let Some(partition) = letters.first().map(|letter| letter.partition) else {
            return Ok(());
        };
        let mark = SentMark::after(pass, &letters);
        // Another node may have fenced an idle producer. A producer is not used after a failure.
        if let Some(producer) = self.take_idle_producer(partition)
            && self.send_with(producer, &mark, &mut letters).is_ok()
        {
            return Ok(());
        }
        loop {
            let before = letters.clone();
            match self.send_with(self.open_producer(partition)?, &mark, &mut letters) {
                // At least one more letter was truncated or delivered, so this loop ends.
                Err(_) if letters != before => {}
                result => return result,
            }
        }
    }

    fn take_idle_producer(&self, partition: SourcePartition) -> Option<PartitionProducer> {
        let mut idle = self.idle_producers.lock();
        let index = idle.iter().rposition(|open| open.partition == partition)?;
        idle.remove(index)
    }

    fn open_producer(&self, partition: SourcePartition) -> KafkaResult<PartitionProducer> {
        let transactional = self.open_transactional_producer(partition)?;
        let is_transactional = transactional.is_some();
        let producer = transactional.map_or_else(|| self.open_plain_producer(), Ok)?;
        let mark = self.read_mark(partition)?;
        if !is_transactional && self.has_transactions.set(false).is_ok() {
            tracing::warn!(
                topic = self.topic,
                "the brokers offer no transactions, so a failure can repeat dead letters"
            );
        }
        Ok(PartitionProducer { partition, producer, is_transactional, mark })
    }

    /// Returns `None` if the brokers offer no transactions. Event Hubs refuses to name their
    /// coordinator, which the library reports only as a timeout. That differs from an outage in that
    /// the brokers answer other requests: one before it, and the one for the mark after it.
    fn open_transactional_producer(
        &self,
        partition: SourcePartition,
    ) -> KafkaResult<Option<Arc<BaseProducer<FailedDeliveries>>>> {
        match self.has_transactions.get() {
            Some(false) => return Ok(None),
            Some(true) => {}
            None => drop(self.group.fetch_metadata(Some(&self.source_topic), REQUEST_TIMEOUT)?),
        }
        let id = format!("{}.{partition}", self.group_id);
        let mut config = self.brokers.config();
        config
            .set("transactional.id", id)
            .set("transaction.timeout.ms", "30000")
            .set("linger.ms", "1")
            // A broker refuses a whole batch as too large, so a large letter must be alone in it.
            .set("batch.size", "16384")
            .set("compression.type", self.brokers.compression.name())
            .set("message.max.bytes", MAX_LETTER_BYTES);
        let producer: Arc<BaseProducer<_>> =
            self.brokers.connect(&config, FailedDeliveries::default())?;
        let Err(error) = producer.init_transactions(self.init_timeout) else {
            self.has_transactions.get_or_init(|| true);
            return Ok(Some(producer));
        };
        let is_unsupported = matches!(
            error.rdkafka_error_code(),
            Some(RDKafkaErrorCode::OperationTimedOut | RDKafkaErrorCode::UnsupportedFeature)
        );
        if is_unsupported && self.has_transactions.get() != Some(&true) {
            Ok(None)
        } else {
            Err(error)
        }
    }

    /// The tier of Event Hubs that lacks transactions lacks compression too, and closes the connection
    /// after a request of over 1,046,528 bytes. The library refuses a larger letter itself.
    fn open_plain_producer(&self) -> KafkaResult<Arc<BaseProducer<FailedDeliveries>>> {
        let mut config = self.brokers.config();
        config
            .set("acks", "all")
            .set("message.timeout.ms", "30000")
            .set("linger.ms", "1")
            .set("batch.size", "16384")
            .set("message.max.bytes", "1000000");
        self.brokers.connect(&config, FailedDeliveries::default())
    }

    /// The consumer's queue has no records, but would grow if nothing emptied it.
    fn empty_group_queue(&self) {
        while self.group.poll(Duration::ZERO).is_some() {}
    }

    fn read_mark(&self, partition: SourcePartition) -> KafkaResult<Option<SentMark>> {
        self.empty_group_queue();
        let mut list = TopicPartitionList::new();
        list.add_partition(&self.source_topic, partition_number(partition));
        let list = self.group.committed_offsets(list, REQUEST_TIMEOUT)?;
        let Some(committed) = list.elements().pop() else {
            return Ok(None);
        };
        committed.error()?;
        Ok(serde_json::from_str(committed.metadata()).ok())
    }

    /// Sends letters and the `mark` after them. If that fails, `letters` has those that must be sent
    /// again. Those that are too large are truncated: they would block their partition for ever.
    fn send_with(
        &self,
        mut open: PartitionProducer,
        mark: &SentMark,
        letters: &mut Vec<DeadLetter>,
    ) -> KafkaResult<()> {
        let sent = open.mark.as_ref();
        let count = letters.len();
        letters.retain(|letter| !sent.is_some_and(|sent| sent.covers(&mark.pass, letter)));
        if letters.len() < count {
            tracing::info!(
                topic = self.topic,
                partition = %open.partition,
                count = count - letters.len(),
                "dead letters were left out, because an earlier reader has sent them"
            );
        }
        if !letters.is_empty() {
            if open.is_transactional {
                self.send_in_transaction(&open, mark, letters)?;
            } else {
                self.deliver(&open, letters)?;
                // The letters are durable. Sending them again for their mark would only repeat them.
                if let Err(error) = self.commit_mark(open.partition, mark) {
                    tracing::debug!(topic = self.topic, %error, "a mark of dead letters was not stored");
                }
            }
            open.mark = Some(mark.clone());
        }
        let mut idle = self.idle_producers.lock();
        idle.push_back(open);
        let oldest = (idle.len() > MAX_IDLE_PRODUCERS).then(|| idle.pop_front());
        // Closing a producer waits for its threads, so the lock is released first.
        drop((idle, oldest));
        Ok(())
    }

    fn send_in_transaction(
        &self,
        open: &PartitionProducer,
        mark: &SentMark,
        letters: &mut Vec<DeadLetter>,
    ) -> KafkaResult<()> {
        open.producer.begin_transaction()?;
        let result = self.deliver(open, letters).and_then(|()| self.commit(open, mark));
        if result.is_err() {
            // Otherwise consumers wait for the transaction until the next producer aborts it.
            let _ = open.producer.abort_transaction(ABORT_TIMEOUT);
        }
        result
    }

    fn deliver(&self, open: &PartitionProducer, letters: &mut Vec<DeadLetter>) -> KafkaResult<()> {
        let producer = &open.producer;
        let mut failures = Vec::new();
        for (index, letter) in letters.iter().enumerate() {
            if let Err((error, _)) = producer.send(self.to_record(index, letter)) {
                failures.push((index, error));
            }
        }
        // The library's own flush would take 100 ms. Each letter is delivered or fails within the
        // producer's timeout.
        while producer.in_flight_count() > 0 {
            thread::sleep(DELIVERY_POLL_INTERVAL);
            producer.poll(Duration::ZERO);
        }
        failures.append(&mut producer.context().0.lock());
        for (index, _) in failures.iter().filter(|(_, error)| *error == TOO_LARGE) {
            letters[*index] = letters[*index].without_contents();
        }
        // Without a transaction to abort, the other letters stay in the topic.
        if !open.is_transactional {
            failures.sort_by_key(|(index, _)| *index);
            *letters = failures.iter().map(|(index, _)| letters[*index].clone()).collect();
        }
        let first = failures.into_iter().next();
        first.map_or(Ok(()), |(_, error)| Err(error))
    }

    fn to_record<'a>(
        &'a self,
        index: usize,
        letter: &'a DeadLetter,
    ) -> BaseRecord<'a, [u8], [u8], usize> {
        let mut headers = OwnedHeaders::new();
        for (key, value) in &letter.record.headers {
            let value = value.as_deref();
            headers = headers.insert(Header { key, value });
        }
        for (key, value) in &letter.headers() {
            let value = Some(value);
            headers = headers.insert(Header { key, value });
        }
        let mut record = BaseRecord::with_opaque_to(&self.topic, index).headers(headers);
        record.key = letter.record.key.as_deref();
        record.payload = letter.record.value.as_deref();
        record
    }

    fn to_offsets(
        &self,
        partition: SourcePartition,
        mark: &SentMark,
    ) -> KafkaResult<TopicPartitionList> {
        let mut list = TopicPartitionList::new();
        let mut entry = list.add_partition(&self.source_topic, partition_number(partition));
        entry.set_offset(Offset::Offset(mark.next_offset.cast_signed()))?;
        entry.set_metadata(serde_json::to_string(mark).expect("a mark is plain data"));
        Ok(list)
    }

    fn commit_mark(&self, partition: SourcePartition, mark: &SentMark) -> KafkaResult<()> {
        self.empty_group_queue();
        self.group.commit(&self.to_offsets(partition, mark)?, CommitMode::Sync)
    }

    fn commit(&self, open: &PartitionProducer, mark: &SentMark) -> KafkaResult<()> {
        let list = self.to_offsets(open.partition, mark)?;
        let group = self.group.group_metadata();
        let group = group.expect("the consumer has a group id");
        let producer = &open.producer;
        producer.send_offsets_to_transaction(&list, &group, TRANSACTION_STEP_TIMEOUT)?;
        producer.commit_transaction(TRANSACTION_STEP_TIMEOUT)
    }
}

/// Creates the topic for the letters with `request`, and returns the brokers' refusal, if any. Managed
/// services limit the size of records, so a second attempt accepts their default size.
async fn create_topic<F: Future<Output = KafkaResult<Option<RDKafkaErrorCode>>>>(
    settings: Vec<(&'static str, String)>,
    request: impl Fn(Vec<(&'static str, String)>) -> F,
) -> KafkaResult<Option<RDKafkaErrorCode>> {
    let mut with_large_records = settings.clone();
    with_large_records.push(("max.message.bytes", MAX_LETTER_BYTES.to_owned()));
    if request(with_large_records).await?.is_none() {
        return Ok(None);
    }
    request(settings).await
}

/// Creates a topic unless it exists, and returns the brokers' refusal, if any.
async fn request_topic(
    admin: &AdminClient<KafkaLogContext>,
    name: &str,
    settings: Vec<(&'static str, String)>,
) -> KafkaResult<Option<RDKafkaErrorCode>> {
    // -1 means the default of the brokers.
    let mut topic = NewTopic::new(name, 1, TopicReplication::Fixed(-1));
    for (key, value) in &settings {
        topic = topic.set(key, value);
    }
    let options = AdminOptions::new().request_timeout(Some(REQUEST_TIMEOUT));
    let results = admin.create_topics(&[topic], &options).await?;
    let refusal = results.into_iter().find_map(Result::err).map(|(_, code)| code);
    Ok(refusal.filter(|code| *code != RDKafkaErrorCode::TopicAlreadyExists))
}

pub(super) fn partition_number(partition: SourcePartition) -> i32 {
    i32::try_from(partition.0).unwrap_or(i32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topic::TopicRecord;
    use proto::reason::{ErrorReason, RequestError};
    use rdkafka::{
        mocking::{MockCluster, MockCoordinator},
        producer::DefaultProducerContext,
        types::RDKafkaApiKey,
    };

    type MockBrokers = MockCluster<'static, DefaultProducerContext>;

    fn letter(offset: u64, timestamp_millis: i64) -> DeadLetter {
        DeadLetter {
            partition: SourcePartition(0),
            record: TopicRecord {
                offset,
                timestamp_millis: Some(timestamp_millis),
                ..TopicRecord::default()
            },
            view: String::new(),
            error: RequestError::new(ErrorReason::WrongType, ""),
        }
    }

    fn pass(topic_id: &str, replay: u32) -> TopicPass {
        let topic_id = topic_id.to_owned();
        TopicPass { topic_id, replay }
    }

    /// The transactions of partition 1 have no coordinator, so their producer times out as on Event Hubs.
    fn start_brokers() -> MockBrokers {
        let brokers = MockCluster::new(2).unwrap();
        brokers.create_topic("clicks", 2, 1).unwrap();
        brokers.create_topic("letters", 1, 1).unwrap();
        brokers.partition_leader("letters", 0, Some(1)).unwrap();
        for (coordinator, broker) in [
            (MockCoordinator::Group("letters.owner".into()), 1),
            (MockCoordinator::Transaction("letters.owner.0".into()), 1),
            (MockCoordinator::Transaction("letters.owner.1".into()), 2),
        ] {
            brokers.coordinator(coordinator, broker).unwrap();
        }
        brokers.broker_down(2).unwrap();
        brokers
    }

    fn new_writer(brokers: &MockBrokers) -> DeadLetterWriter {
        let addresses = brokers.bootstrap_servers();
        let config = BrokerConfig::plaintext(addresses.split(',').next().unwrap().to_owned());
        DeadLetterWriter::new(&config, "clicks", "letters", "owner").unwrap()
    }

    fn count_letters(writer: &DeadLetterWriter) -> i64 {
        writer.group.fetch_watermarks("letters", 0, TRANSACTION_STEP_TIMEOUT).unwrap().1
    }

    #[test]
    fn brokers_without_transactions_get_each_letter_and_its_mark() {
        let brokers = start_brokers();
        brokers.apiversion(RDKafkaApiKey::InitProducerId, None, None).unwrap();
        let mut letters = vec![letter(3, 0), letter(4, 0), letter(5, 0)];
        letters[1].record.value = Some(vec![0; 1_040_000].into());
        let writer = new_writer(&brokers);
        writer.send(&pass("a", 0), letters.clone()).unwrap();
        assert_eq!(count_letters(&writer), 3);

        letters.push(letter(6, 0));
        new_writer(&brokers).send(&pass("a", 0), letters).unwrap();
        assert_eq!(count_letters(&writer), 4);
    }

    #[test]
    fn missing_coordinator_ends_transactions_only_if_the_brokers_never_had_one() {
        for had_transactions in [false, true] {
            let brokers = start_brokers();
            let mut writer = new_writer(&brokers);
            if had_transactions {
                writer.send(&pass("a", 0), vec![letter(3, 0)]).unwrap();
            }
            writer.init_timeout = Duration::from_millis(200);
            let other = DeadLetter { partition: SourcePartition(1), ..letter(3, 0) };
            assert_eq!(writer.send(&pass("a", 0), vec![other]).is_err(), had_transactions);
            assert_eq!(writer.has_transactions.get(), Some(&had_transactions));
            // The marker of a transaction takes an offset too.
            assert_eq!(count_letters(&writer), 1 + i64::from(had_transactions));
        }
    }

    #[test]
    fn mark_covers_only_letters_that_were_sent_or_that_a_later_replay_sends() {
        let mark = SentMark::after(&pass("a", 1), &[letter(3, 700), letter(5, 600)]);
        for (pass, letter, is_covered) in [
            (pass("a", 1), letter(3, 700), true),
            (pass("a", 1), letter(5, 600), true),
            (pass("a", 1), letter(6, 600), false),
            (pass("a", 1), letter(4, i64::MAX), true),
            (pass("a", 2), letter(3, 700), false),
            (pass("b", 1), letter(3, 700), false),
            (pass("a", 0), letter(9, 900), true),
        ] {
            assert_eq!(mark.covers(&pass, &letter), is_covered, "{pass:?} {letter:?}");
        }
    }

    #[tokio::test]
    async fn topic_gets_the_default_size_if_the_brokers_refuse_a_larger_one() {
        let policy = Some(RDKafkaErrorCode::PolicyViolation);
        for (forbidden, expected_requests, expected_refusal) in [
            ("nothing", vec!["retention.ms max.message.bytes"], None),
            ("max.message.bytes", vec!["retention.ms max.message.bytes", "retention.ms"], None),
            ("retention.ms", vec!["retention.ms max.message.bytes", "retention.ms"], policy),
        ] {
            let requests = Mutex::new(Vec::new());
            let request = |settings: Vec<(&'static str, String)>| {
                let keys: Vec<_> = settings.iter().map(|(key, _)| *key).collect();
                requests.lock().push(keys.join(" "));
                std::future::ready(Ok(if keys.contains(&forbidden) { policy } else { None }))
            };
            let refusal = create_topic(vec![("retention.ms", "1000".into())], request).await;
            assert_eq!(refusal, Ok(expected_refusal));
            assert_eq!(requests.into_inner(), expected_requests);
        }
    }

    #[test]
    fn mark_does_not_hide_an_older_record_that_replaces_a_truncated_one() {
        let mark = SentMark::after(&pass("a", 0), &[letter(5, 700)]);
        let mut losses = registry::source::positions::PartitionLosses::default();
        losses.accept(losses.truncation_at(4));
        assert!(!mark.covers(&pass("a", 0), &letter(losses.position_of(4), 600)));
    }
}
