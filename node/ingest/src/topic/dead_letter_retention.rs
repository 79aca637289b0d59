//! Shortens the retention of an existing dead-letter topic. Its records may be those of an erased
//! person, and Atoll cannot tell whose they are, so all of them must expire in time.

use super::{SourceTopicError, dead_letters::REQUEST_TIMEOUT};
use kafka::{
    BrokerConfig, KafkaLogContext,
    retention::TopicRetention,
    topic_settings::{self, TopicSettings},
};
use rdkafka::{
    admin::{AdminClient, AdminOptions, ResourceSpecifier},
    error::KafkaError,
};
use std::{sync::Arc, time::Duration};
use tokio::time::sleep;

/// How many times the topic is described until a change is visible.
const CHECK_COUNT: u32 = 20;
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Returns false if the brokers describe no such topic. Only checks the topic unless `may_change`.
#[allow(clippy::disallowed_methods, reason = "only real brokers are waited for")]
pub(super) async fn limit(
    brokers: &BrokerConfig,
    topic: &str,
    retention: TopicRetention,
    may_change: bool,
) -> Result<bool, SourceTopicError> {
    let to_error = |error: KafkaError| SourceTopicError(format!("topic {topic}: {error}"));
    let admin: Arc<AdminClient<_>> =
        brokers.connect(&brokers.config(), KafkaLogContext).map_err(to_error)?;
    let options = AdminOptions::new().request_timeout(Some(REQUEST_TIMEOUT));
    let resources = [ResourceSpecifier::Topic(topic)];
    let mut missing = Vec::new();
    for attempt in 0..CHECK_COUNT {
        let described = admin.describe_configs(&resources, &options);
        let Some(found) = TopicSettings::from_response(described.await.map_err(to_error)?) else {
            return Ok(false);
        };
        missing = retention.find_missing(|key| found.get(key));
        if missing.is_empty() {
            return Ok(true);
        }
        if !may_change {
            break;
        }
        if attempt == 0 {
            // The library does not report whether the brokers refused the change.
            let changes = [found.to_change(topic, &missing)];
            admin.alter_configs(&changes, &options).await.map_err(to_error)?;
        }
        sleep(CHECK_INTERVAL).await;
    }
    let obstacle = if may_change {
        "the brokers do not let Atoll change that;"
    } else {
        "Atoll does not change a topic that a definition names; if it holds nothing else,"
    };
    Err(SourceTopicError(format!(
        "topic {topic} keeps dead letters beyond `store.erase_within`, and {obstacle} run \
         `{} --bootstrap-server {}`",
        topic_settings::to_command(topic, &missing),
        brokers.addresses.join(",")
    )))
}
