//! What region links and sources need from a node's settings to reach Kafka.

use crate::BrokerConfig;
use registry::region::KafkaConfig;

/// Finds brokers and schema registries, with the credentials that only this node has. Each call reads the
/// files of the credentials again. An error says what to change in the settings.
pub trait KafkaSettings: Send + Sync {
    /// The brokers that carry the writes of `region` to other regions.
    fn region_brokers(&self, region: &str, kafka: &KafkaConfig) -> anyhow::Result<BrokerConfig>;

    /// The brokers of a source: those with this name, or else those of the node's region.
    fn source_brokers(
        &self,
        name: Option<&str>,
        region_kafka: Option<&KafkaConfig>,
    ) -> anyhow::Result<BrokerConfig>;

    /// The URL of a schema registry, and an HTTP client for it.
    fn schema_registry(&self, name: &str) -> anyhow::Result<(String, reqwest::Client)>;
}
