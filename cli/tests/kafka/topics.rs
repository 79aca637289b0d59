//! Topics that exist before Atoll needs them.

use super::{collect_delivery_reports, ensure_topic, topic_config, wait_until, write_numbers};
use kafka::BrokerConfig;
use rdkafka::{
    ClientConfig,
    admin::{AdminClient, AdminOptions, NewTopic, ResourceSpecifier, TopicReplication},
    client::DefaultClientContext,
    producer::{BaseProducer, BaseRecord, Producer as _},
};
use shards::region_log::kafka::{KafkaWriter, TopicConfig};
use std::{collections::BTreeMap, time::Duration};
use test_harness::{broker::KafkaBroker, process::wait_for};

/// The requests of another user of the broker.
struct OtherUser {
    config: ClientConfig,
    admin: AdminClient<DefaultClientContext>,
    runtime: tokio::runtime::Runtime,
}

impl OtherUser {
    fn new(broker: &KafkaBroker) -> Self {
        let mut config = ClientConfig::new();
        config.set("bootstrap.servers", broker.address());
        Self {
            admin: config.create().unwrap(),
            config,
            runtime: tokio::runtime::Runtime::new().unwrap(),
        }
    }

    fn create_compacted_topic(&self, name: &str) {
        let topic = NewTopic::new(name, 1, TopicReplication::Fixed(1))
            .set("cleanup.policy", "compact")
            .set("segment.ms", "7000000")
            .set("segment.bytes", "70000000");
        let topics = [topic];
        let options = AdminOptions::new().operation_timeout(Some(Duration::from_secs(30)));
        let results = self.runtime.block_on(self.admin.create_topics(&topics, &options));
        results.unwrap().remove(0).unwrap();
        // The broker lists a partition before it has opened its log. Each attempt has its own client,
        // so that it cannot depend on metadata from before the topic existed.
        wait_for("the offsets of the new topic", || {
            let producer: BaseProducer = self.config.create().unwrap();
            let offsets = producer.client().fetch_watermarks(name, 0, Duration::from_secs(5));
            offsets.inspect_err(|error| println!("{name}: {error}")).ok()
        });
    }

    fn topic_settings(&self, name: &str) -> BTreeMap<String, String> {
        let resources = [ResourceSpecifier::Topic(name)];
        let options = AdminOptions::new();
        let results = self.runtime.block_on(self.admin.describe_configs(&resources, &options));
        results
            .unwrap()
            .remove(0)
            .unwrap()
            .entries
            .into_iter()
            .filter_map(|entry| Some((entry.name, entry.value?)))
            .collect()
    }

    fn write_record(&self, topic: &str) {
        let producer: BaseProducer = self.config.create().unwrap();
        let record = BaseRecord::to(topic).key("a key").payload("a value");
        producer.send(record).unwrap();
        producer.flush(Duration::from_secs(30)).unwrap();
    }
}

/// A topic is changed so that links can use it, unless that could delete records of somebody else.
pub fn check_repairs(broker: &KafkaBroker) {
    let brokers = BrokerConfig::plaintext(broker.address());
    let looked_up = topic_config("looked-up");
    broker.create_topic_by_lookup(&looked_up.name);
    ensure_topic(&looked_up, &brokers).unwrap();
    let mut writer = KafkaWriter::open(&brokers, &looked_up.name).unwrap();
    let mut delivered = write_numbers(&mut writer, 0..1);
    wait_until("a record in the added partition", || {
        collect_delivery_reports(&mut writer, &mut delivered);
        delivered.len() == 1
    });
    // Partitions beyond the configured ones stay empty.
    let with_fewer_partitions = TopicConfig { partitions: 1, ..looked_up };
    ensure_topic(&with_fewer_partitions, &brokers).unwrap();

    let other_user = OtherUser::new(broker);
    let compacted = topic_config("compacted");
    other_user.create_compacted_topic(&compacted.name);
    ensure_topic(&compacted, &brokers).unwrap();
    let settings = other_user.topic_settings(&compacted.name);
    let expected = [
        ("cleanup.policy", "delete"),
        ("retention.ms", "3600000"),
        ("segment.ms", "600000"),
        ("segment.bytes", "70000000"),
    ];
    for (key, value) in expected {
        assert_eq!(settings[key], value, "{key}");
    }

    let in_use = topic_config("in-use");
    other_user.create_compacted_topic(&in_use.name);
    other_user.write_record(&in_use.name);
    let error = ensure_topic(&in_use, &brokers).unwrap_err().to_string();
    let command = format!(
        "kafka-configs.sh --alter --entity-type topics --entity-name {} --add-config cleanup.policy=delete",
        in_use.name
    );
    assert!(
        error.contains("has cleanup.policy = compact and needs delete") && error.contains(&command),
        "{error}"
    );
}
