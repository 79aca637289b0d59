//! A region's log in Kafka, over librdkafka.
//!
//! In tests with a real broker these settings kept every acknowledged record exactly once and in
//! order, despite kills, freezes and outages. `docs/internals/replication-between-regions.md`
//! explains the rules behind them.
//!
//! - A reader has one queue for all partitions. A queue for each would show which partition has
//!   lost records, but the library's memory limit applies to each queue.
//! - A reader does not compare topic ids. It notices a recreated topic by a position beyond the
//!   end, or by missing sequence numbers.
//! - An unsuitable topic is repaired and never recreated, because another node may have written to
//!   it since it was found empty.

mod consumer;
mod reader;
mod topics;
mod writer;

pub use consumer::{ConsumerEvent, ReadPosition, TopicConsumer};
pub use reader::KafkaReader;
pub use topics::{TopicConfig, TopicError, topic_name};
pub use writer::KafkaWriter;

use super::RegionLogWriter;
use kafka::{BrokerConfig, settings::CredentialsWatch};
use tokio::runtime::Handle;

/// Opens the clients of the regions' topics. The simulator has brokers of its own.
pub trait RegionBrokers: Send + Sync {
    fn open_reader(&self, brokers: &BrokerConfig, topic: &str) -> anyhow::Result<KafkaReader>;

    /// Creates the topic, or repairs the existing one, and opens a writer that fails when the
    /// credentials change. May block the thread until `runtime` has run the requests.
    fn open_writer(
        &self,
        brokers: &BrokerConfig,
        topic: &TopicConfig,
        credentials: CredentialsWatch,
        runtime: &Handle,
    ) -> anyhow::Result<Box<dyn RegionLogWriter>>;
}

/// Real Kafka brokers.
#[derive(Debug, Clone, Copy, Default)]
pub struct KafkaBrokers;

impl RegionBrokers for KafkaBrokers {
    fn open_reader(&self, brokers: &BrokerConfig, topic: &str) -> anyhow::Result<KafkaReader> {
        Ok(KafkaReader::open(brokers, topic)?)
    }

    fn open_writer(
        &self,
        brokers: &BrokerConfig,
        topic: &TopicConfig,
        credentials: CredentialsWatch,
        runtime: &Handle,
    ) -> anyhow::Result<Box<dyn RegionLogWriter>> {
        topic.ensure(brokers, runtime)?;
        Ok(Box::new(KafkaWriter::open(brokers, &topic.name)?.until_changed(credentials)))
    }
}
