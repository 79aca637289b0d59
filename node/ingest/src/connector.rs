//! Connects to the topic and the schema registry of a source, with the settings of this node.

use super::{assignment::SourceReadPlan, decoder::SourceDecoder};
use crate::{
    record::schema_registry::SchemaRegistryClient,
    topic::{SourceTopic, SourceTopicConfig, SourceTopicError, TopicProvider},
};
use kafka::{retention::TopicRetention, settings::KafkaSettings};
use proto::{
    environment::Clock,
    id::RegionId,
    reason::{ErrorReason, RequestError},
};
use registry::{Catalog, source::Source};
use std::sync::Arc;
use tokio::sync::watch;

/// Connects to sources. Cheap to clone.
#[derive(Clone)]
pub struct SourceConnector {
    /// This node's region.
    pub region: RegionId,
    pub settings: Arc<dyn KafkaSettings>,
    pub topics: Arc<dyn TopicProvider>,
    pub catalogs: watch::Receiver<Arc<Catalog>>,
    pub clock: Arc<dyn Clock>,
    pub dead_letter_retention: TopicRetention,
}

impl SourceConnector {
    /// Opens the topic of a source. Does not wait for the brokers.
    pub fn open_topic(
        &self,
        plan: &SourceReadPlan,
    ) -> Result<Arc<dyn SourceTopic>, SourceTopicError> {
        let catalog = self.catalogs.borrow();
        let region = catalog.registry().regions.get(&self.region);
        let region_kafka = region.and_then(|region| region.settings.kafka.as_ref());
        let name = plan.source.kafka_name();
        let suffix = catalog.registry().copy_suffix();
        let options = &plan.source.settings;
        let cluster = catalog.cluster_settings();
        let cluster = cluster.map_or_else(String::new, |cluster| cluster.id.to_string());
        let config = SourceTopicConfig {
            name: options.topic.clone(),
            brokers: self.settings.source_brokers(options.brokers.as_deref(), region_kafka),
            group: format!("atoll.{name}{suffix}"),
            dead_letter_topic: dead_letter_topic(&plan.source, &catalog),
            owns_dead_letter_topic: options.dead_letter_topic.is_none(),
            dead_letter_retention: self.dead_letter_retention,
            owner: format!("{cluster}.{}.{}", self.region, plan.source.id),
        };
        self.topics.open(config)
    }

    /// Creates the decoder of a source.
    pub fn open_decoder(&self, plan: &SourceReadPlan) -> Result<SourceDecoder, RequestError> {
        let registry = match &plan.source.settings.registry {
            Some(name) => self.open_schema_registry(name),
            None => Err(RequestError::new(
                ErrorReason::InvalidRequest,
                "the record names a schema, and the source has no schema registry; add registry: NAME to the source",
            )),
        };
        SourceDecoder::new(plan, registry)
    }

    /// Finds a schema registry in this node's settings.
    pub fn open_schema_registry(&self, name: &str) -> Result<SchemaRegistryClient, RequestError> {
        let (url, client) = self
            .settings
            .schema_registry(name)
            .map_err(|error| RequestError::new(ErrorReason::NotReady, error.to_string()))?;
        Ok(SchemaRegistryClient::new(&url, client))
    }
}

/// The topic for the records of a source that cannot be used.
pub fn dead_letter_topic(source: &Source, catalog: &Catalog) -> String {
    let suffix = catalog.registry().copy_suffix();
    match &source.settings.dead_letter_topic {
        Some(name) => format!("{name}{suffix}"),
        None => format!("atoll.dead.{}{suffix}", source.kafka_name()),
    }
}
