//! A topic of the users, and the records that Atoll rejects.

use crate::{broker::KafkaBroker, process::wait_for};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use rdkafka::{
    ClientConfig, Message as _, Offset, TopicPartitionList,
    admin::{AdminClient, AdminOptions, NewTopic, ResourceSpecifier, TopicReplication},
    client::DefaultClientContext,
    consumer::{BaseConsumer, Consumer as _},
    message::{Header, Headers as _, OwnedHeaders},
    producer::{DeliveryFuture, FutureProducer, FutureRecord, Producer as _},
};
use serde_json::Value as Json;
use std::{collections::BTreeMap, time::Duration};

const TIMEOUT: Duration = Duration::from_secs(30);

pub struct UserTopic {
    config: ClientConfig,
    name: String,
    producer: FutureProducer,
}

/// A record that Atoll could not use.
#[derive(Debug)]
pub struct DeadLetterRecord {
    pub key: String,
    pub value: String,
    pub headers: BTreeMap<String, String>,
}

/// A transaction whose records the broker has.
pub struct OpenTransaction(FutureProducer);

impl OpenTransaction {
    pub fn commit(self) {
        self.0.commit_transaction(TIMEOUT).unwrap();
    }

    pub fn abort(self) {
        self.0.abort_transaction(TIMEOUT).unwrap();
    }
}

impl UserTopic {
    pub fn create(broker: &KafkaBroker, name: &str, partitions: i32) -> Self {
        let mut config = ClientConfig::new();
        config
            .set("bootstrap.servers", broker.address())
            .set("group.id", "tests")
            .set("enable.idempotence", "true")
            .set("auto.offset.reset", "earliest");
        let topic = Self { producer: config.create().unwrap(), config, name: name.to_owned() };
        topic.create_in_broker(partitions);
        topic
    }

    fn create_in_broker(&self, partitions: i32) {
        wait_for("the topic to be created", || {
            // Recorded records have old timestamps, and Kafka would delete them at once.
            let topic = NewTopic::new(&self.name, partitions, TopicReplication::Fixed(1))
                .set("retention.ms", "-1");
            self.with_admin(async |admin, options| {
                let results = admin.create_topics(&[topic], options).await;
                results.unwrap().remove(0).is_ok().then_some(())
            })
        });
    }

    /// The value of one of the topic's settings, such as `retention.ms`.
    pub fn setting(&self, key: &str) -> String {
        self.with_admin(async |admin, options| {
            let topics = [ResourceSpecifier::Topic(&self.name)];
            let found = admin.describe_configs(&topics, options).await.unwrap().remove(0).unwrap();
            found.get(key).unwrap().value.clone().unwrap()
        })
    }

    pub fn delete(self) {
        self.with_admin(async |admin, options| {
            let results = admin.delete_topics(&[&self.name], options).await;
            results.unwrap().remove(0).unwrap();
        });
    }

    fn with_admin<T>(
        &self,
        request: impl AsyncFnOnce(&AdminClient<DefaultClientContext>, &AdminOptions) -> T,
    ) -> T {
        let admin = self.config.create().unwrap();
        let options = AdminOptions::new().operation_timeout(Some(TIMEOUT));
        let runtime = tokio::runtime::Runtime::new().unwrap();
        runtime.block_on(request(&admin, &options))
    }

    /// Sends records, and waits until Kafka has them.
    pub fn send(&self, records: impl IntoIterator<Item = (i32, Json)>) {
        let records = records.into_iter();
        self.deliver(
            &self.producer,
            records.map(|(partition, value)| (partition, value.to_string().into())),
        );
    }

    /// As [`Self::send`], with records whose timestamp is this many milliseconds after 1970.
    pub fn send_at(&self, millis: i64, records: impl IntoIterator<Item = (i32, Json)>) {
        let send = |(partition, value): (i32, Json)| {
            let value = value.to_string();
            let record = FutureRecord::<str, str>::to(&self.name).timestamp(millis);
            let sent = self.producer.send_result(record.partition(partition).payload(&value));
            sent.map_err(|(error, _)| error).unwrap()
        };
        wait_for_deliveries(records.into_iter().map(send).collect());
    }

    fn deliver(&self, producer: &FutureProducer, records: impl Iterator<Item = (i32, Vec<u8>)>) {
        let send = |(partition, value): (i32, Vec<u8>)| {
            let record = FutureRecord::<str, [u8]>::to(&self.name);
            let sent = producer.send_result(record.partition(partition).payload(&value));
            sent.map_err(|(error, _)| error).unwrap()
        };
        wait_for_deliveries(records.map(send).collect());
    }

    /// Sends a record of a file in `node/ingest/tests/records` to the first partition.
    pub fn send_recorded(&self, line: &Json) {
        self.send_recorded_with(&self.producer, line);
    }

    /// Sends such records in a transaction, which stays open.
    pub fn begin_transaction<'a>(
        &self,
        lines: impl IntoIterator<Item = &'a Json>,
    ) -> OpenTransaction {
        let mut config = self.config.clone();
        config.set("transactional.id", &self.name).set("transaction.timeout.ms", "600000");
        let producer: FutureProducer = config.create().unwrap();
        producer.init_transactions(TIMEOUT).unwrap();
        producer.begin_transaction().unwrap();
        lines.into_iter().for_each(|line| self.send_recorded_with(&producer, line));
        OpenTransaction(producer)
    }

    fn send_recorded_with(&self, producer: &FutureProducer, line: &Json) {
        let decode = |text: &Json| text.as_str().map(|text| STANDARD.decode(text).unwrap());
        let mut headers = OwnedHeaders::new();
        for (key, value) in line["headers"].as_object().unwrap() {
            let value = decode(value);
            headers = headers.insert(Header { key, value: value.as_deref() });
        }
        let key = decode(&line["key"]);
        let value = decode(&line["value"]);
        let record = FutureRecord {
            topic: &self.name,
            partition: Some(0),
            payload: value.as_deref(),
            key: key.as_deref(),
            timestamp: line["timestamp_ms"].as_i64(),
            headers: Some(headers),
        };
        let sent = producer.send_result(record);
        wait_for_deliveries(vec![sent.map_err(|(error, _)| error).unwrap()]);
    }

    /// Sends one record to the first partition, compressed with `codec`.
    pub fn send_bytes(&self, codec: &str, value: &[u8]) {
        let mut config = self.config.clone();
        config.set("compression.type", codec).set("message.max.bytes", "10000000");
        self.deliver(&config.create().unwrap(), [(0, value.to_vec())].into_iter());
    }

    /// Reads the first `count` records that Atoll has rejected from source `source`.
    pub fn dead_letters(&self, source: &str, count: usize) -> Vec<DeadLetterRecord> {
        self.read_dead_letters(source).take(count).collect()
    }

    /// Reads the records that Atoll has rejected from source `source`, and waits for each one.
    pub fn read_dead_letters(&self, source: &str) -> impl Iterator<Item = DeadLetterRecord> {
        let consumer: BaseConsumer = self.config.create().unwrap();
        let mut partitions = TopicPartitionList::new();
        let topic = format!("atoll.dead.{source}");
        partitions.add_partition_offset(&topic, 0, Offset::Beginning).unwrap();
        consumer.assign(&partitions).unwrap();
        std::iter::repeat_with(move || {
            wait_for("a dead letter", || {
                // The topic does not exist before the first record.
                let message = consumer.poll(Duration::from_millis(100))?.ok()?;
                let headers = message.headers().unwrap().iter();
                let text = |bytes: Option<&[u8]>| {
                    String::from_utf8(bytes.unwrap_or_default().to_vec()).unwrap()
                };
                Some(DeadLetterRecord {
                    key: String::from_utf8_lossy(message.key().unwrap_or_default()).into_owned(),
                    value: text(message.payload()),
                    headers: headers
                        .map(|header| (header.key.to_owned(), text(header.value)))
                        .collect(),
                })
            })
        })
    }

    /// The offsets that Atoll has committed for tools, by partition.
    pub fn committed_offsets(&self, source: &str, partitions: i32) -> Vec<Option<i64>> {
        let mut config = self.config.clone();
        config.set("group.id", format!("atoll.{source}"));
        let consumer: BaseConsumer = config.create().unwrap();
        let mut list = TopicPartitionList::new();
        list.add_partition_range(&self.name, 0, partitions - 1);
        // A new broker has no coordinator for the group at first.
        let committed = wait_for("the offsets of the group", || {
            consumer.committed_offsets(list.clone(), TIMEOUT).ok()
        });
        committed.elements().into_iter().map(|partition| partition.offset().to_raw()).collect()
    }
}

fn wait_for_deliveries(deliveries: Vec<DeliveryFuture>) {
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    for delivery in deliveries {
        let result = runtime.block_on(delivery).unwrap();
        result.map_err(|(error, _)| error).unwrap();
    }
}
