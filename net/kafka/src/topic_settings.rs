//! Reads and changes the settings of an existing topic.

use rdkafka::{
    admin::{AlterConfig, ConfigResource, ConfigSource, ResourceSpecifier},
    types::RDKafkaErrorCode,
};

/// The settings of a topic, as the brokers describe them.
pub struct TopicSettings(ConfigResource);

impl TopicSettings {
    /// Returns `None` if the topic does not exist, or if the brokers refuse to describe it. The
    /// library reports neither, but returns no settings.
    pub fn from_response(results: Vec<Result<ConfigResource, RDKafkaErrorCode>>) -> Option<Self> {
        let found = results.into_iter().find_map(Result::ok)?;
        if found.entries.is_empty() { None } else { Some(Self(found)) }
    }

    pub fn get(&self, key: &str) -> Option<&str> {
        self.0.get(key)?.value.as_deref()
    }

    /// A change replaces all of the topic's own settings, so it repeats the others.
    pub fn to_change<'a>(
        &'a self,
        topic: &'a str,
        changes: &'a [(&'static str, String)],
    ) -> AlterConfig<'a> {
        let mut change = AlterConfig::new(ResourceSpecifier::Topic(topic));
        let entries = self.0.entries.iter();
        for entry in entries.filter(|entry| entry.source == ConfigSource::DynamicTopic) {
            if let Some(value) = &entry.value {
                change = change.set(&entry.name, value);
            }
        }
        for (key, value) in changes {
            change = change.set(key, value);
        }
        change
    }
}

/// The command of Kafka that makes these changes, without its `--bootstrap-server`.
pub fn to_command(topic: &str, changes: &[(&'static str, String)]) -> String {
    let changes: Vec<_> = changes.iter().map(|(key, value)| format!("{key}={value}")).collect();
    format!(
        "kafka-configs.sh --alter --entity-type topics --entity-name {topic} --add-config {}",
        changes.join(",")
    )
}
