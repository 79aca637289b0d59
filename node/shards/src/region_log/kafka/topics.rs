//! Creates a region's topic according to the settings, and repairs an existing topic that links
//! cannot use.

use kafka::{
    BrokerConfig, KafkaLogContext,
    retention::TopicRetention,
    topic_settings::{self, TopicSettings},
    without_repetitions,
};
use proto::limits::LINK_RECORD_BYTES;
use rdkafka::{
    ClientContext,
    admin::{
        AdminClient, AdminOptions, NewPartitions, NewTopic, ResourceSpecifier, TopicReplication,
    },
    config::RDKafkaLogLevel,
    error::{KafkaError, KafkaResult, RDKafkaErrorCode},
    metadata::MetadataTopic,
    producer::{BaseProducer, DeliveryResult, Producer as _, ProducerContext},
};
use std::{
    sync::{Arc, OnceLock},
    thread,
    time::{Duration, Instant},
};
use tokio::runtime::Handle;

/// The timeout of requests to a broker.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// How many times a topic is looked up until a change is visible.
const LOOKUP_ATTEMPTS: u32 = 50;
/// The pause between two lookups.
const LOOKUP_INTERVAL: Duration = Duration::from_millis(100);

/// The smallest `max.message.bytes` that a topic may have: a link record with Kafka's own header.
const REQUIRED_MESSAGE_BYTES: usize = LINK_RECORD_BYTES + 1_024;

/// The required settings of a topic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TopicConfig {
    pub name: String,
    pub partitions: u16,
    /// The number of brokers that store each partition; `None` for the brokers' default.
    pub replication: Option<u16>,
    /// The retention of records in milliseconds.
    pub retention_ms: u64,
}

/// The name of a region's topic. Views that only some regions hold have a topic per residency.
pub fn topic_name(cluster: &str, region: &str, residency: Option<&str>) -> String {
    let residency = residency.map_or_else(String::new, |residency| format!(".{residency}"));
    format!("atoll.{cluster}.{region}{residency}")
}

/// The topic cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum TopicError {
    /// The brokers do not answer or refuse a request.
    #[error(
        "cannot {action} topic {name}: {cause}{}; check the brokers' addresses, kafka.security and the credentials",
        details.as_ref().map_or_else(String::new, |details| format!(" ({details})"))
    )]
    Brokers {
        /// The action that failed.
        action: &'static str,
        name: String,
        cause: Box<KafkaError>,
        /// The error that the library reported about the connection.
        details: Option<Box<str>>,
    },
    /// Links cannot use the topic, and Atoll cannot change that.
    #[error("topic {name} {problem}: {cause}; run `{command}`")]
    Unsuitable {
        name: String,
        /// What is wrong with the topic.
        problem: String,
        /// Why Atoll does not repair it.
        cause: String,
        /// The command of Kafka that repairs it.
        command: String,
    },
}

/// Records the first connection error of a client.
#[derive(Default)]
struct FirstConnectionError(OnceLock<String>);

impl ClientContext for FirstConnectionError {
    fn log(&self, _: RDKafkaLogLevel, _: &str, _: &str) {}

    fn error(&self, _: KafkaError, reason: &str) {
        // The first error is the most specific one.
        let _ = self.0.set(reason.to_owned());
    }
}

impl ProducerContext for FirstConnectionError {
    type DeliveryOpaque = ();

    fn delivery(&self, _: &DeliveryResult<'_>, (): ()) {}
}

/// Finds out why brokers do not answer, for example because they refuse the password. The library
/// reports connection errors only to producers, not to admin clients.
fn find_connection_error(brokers: &BrokerConfig) -> Option<String> {
    let error = FirstConnectionError::default();
    let producer: Arc<BaseProducer<_>> = brokers.connect(&brokers.config(), error).ok()?;
    let started = Instant::now();
    while started.elapsed() < REQUEST_TIMEOUT {
        producer.poll(Duration::from_millis(100));
        if let Some(reason) = producer.context().0.get() {
            return Some(without_repetitions(reason).to_owned());
        }
    }
    None
}

impl TopicConfig {
    /// Creates the topic, or changes an existing one so that links can use it. Blocks the thread, so
    /// `runtime` must not run on it.
    pub fn ensure(&self, brokers: &BrokerConfig, runtime: &Handle) -> Result<(), TopicError> {
        let client = brokers.connect(&brokers.config(), KafkaLogContext);
        let ensured = match client {
            Ok(client) => TopicAdmin { topic: self, brokers, client, runtime }.ensure(),
            Err(error) => Err(self.broker_error("connect to the brokers of", error)),
        };
        ensured.map_err(|error| match error {
            TopicError::Brokers { action, name, cause, .. } => TopicError::Brokers {
                action,
                name,
                cause,
                details: find_connection_error(brokers).map(String::into_boxed_str),
            },
            error @ TopicError::Unsuitable { .. } => error,
        })
    }

    fn broker_error(&self, action: &'static str, error: KafkaError) -> TopicError {
        TopicError::Brokers {
            action,
            name: self.name.clone(),
            cause: Box::new(error),
            details: None,
        }
    }

    /// The settings of a new topic.
    fn settings(&self) -> Vec<(&'static str, String)> {
        let mut settings = TopicRetention::from_millis(self.retention_ms).settings();
        settings.push(("max.message.bytes", REQUIRED_MESSAGE_BYTES.to_string()));
        if self.replication.is_some_and(|replication| replication > 2) {
            settings.push(("min.insync.replicas", "2".to_owned()));
        }
        settings
    }

    /// Returns the settings that an existing topic must change, with their required values. Records
    /// have no key, which a compacted topic refuses. With a small size limit, the first large entry
    /// would block its stream. With a longer retention, erased data would stay in the topic for
    /// longer than `atoll erase` promises.
    fn unsuitable_settings(&self, found: &TopicSettings) -> Vec<(&'static str, String)> {
        let retention = TopicRetention::from_millis(self.retention_ms);
        let mut settings = retention.find_missing(|key| found.get(key));
        let max_bytes = found.get("max.message.bytes").and_then(|bytes| bytes.parse().ok());
        if max_bytes < Some(REQUIRED_MESSAGE_BYTES) {
            settings.push(("max.message.bytes", REQUIRED_MESSAGE_BYTES.to_string()));
        }
        settings
    }
}

/// How the brokers store a topic.
struct TopicLayout {
    partitions: usize,
    /// The number of brokers that store each partition.
    copies: usize,
}

/// The requests that create, inspect and change one topic.
struct TopicAdmin<'a> {
    topic: &'a TopicConfig,
    brokers: &'a BrokerConfig,
    client: Arc<AdminClient<KafkaLogContext>>,
    runtime: &'a Handle,
}

impl TopicAdmin<'_> {
    fn ensure(&self) -> Result<(), TopicError> {
        // Brokers may refuse this even if the topic exists, to a user who may only write to it.
        if let Some(refusal) = self.create()?
            && self.look_up()?.partitions == 0
        {
            return Err(refusal);
        }
        let needed = usize::from(self.topic.partitions);
        for _ in 0..LOOKUP_ATTEMPTS {
            let layout = self.look_up()?;
            match layout.partitions {
                // The new topic is not visible yet.
                0 => {}
                // Shards are assigned to partitions by the settings, so more partitions stay empty.
                found if found >= needed => {
                    self.check_copies(layout.copies);
                    return self.repair_settings();
                }
                found => self.add_partitions(found)?,
            }
            thread::sleep(LOOKUP_INTERVAL);
        }
        let code = RDKafkaErrorCode::UnknownTopicOrPartition;
        Err(self.topic.broker_error("find", KafkaError::MetadataFetch(code)))
    }

    /// Creates the topic unless it exists. Returns an error to report if the brokers refuse it.
    fn create(&self) -> Result<Option<TopicError>, TopicError> {
        let TopicConfig { name, partitions, replication, .. } = self.topic;
        let settings = self.topic.settings();
        // -1 means the default of the brokers.
        let copies = TopicReplication::Fixed(replication.map_or(-1, i32::from));
        let mut new_topic = NewTopic::new(name, i32::from(*partitions), copies);
        for (key, value) in &settings {
            new_topic = new_topic.set(key, value);
        }
        let new_topics = [new_topic];
        let call = self.client.create_topics(&new_topics, &options());
        Ok(match self.run("create", call)? {
            None | Some(RDKafkaErrorCode::TopicAlreadyExists) => None,
            Some(code) => {
                let settings: String = settings
                    .iter()
                    .map(|(key, value)| format!(" --config {key}={value}"))
                    .collect();
                let replication = replication
                    .map_or_else(String::new, |factor| format!(" --replication-factor {factor}"));
                let action = format!(
                    "--create --topic {name} --partitions {partitions}{replication}{settings}"
                );
                Some(self.unsuitable(
                    "does not exist".to_owned(),
                    format!("the brokers refuse to create it ({code})"),
                    &format!("kafka-topics.sh {action}"),
                ))
            }
        })
    }

    /// Returns the layout of the topic, without any partitions if the topic does not exist.
    fn look_up(&self) -> Result<TopicLayout, TopicError> {
        let name = &self.topic.name;
        let client = self.client.inner();
        let metadata = client.fetch_metadata(Some(name), REQUEST_TIMEOUT);
        let metadata = metadata.map_err(|error| self.topic.broker_error("look up", error))?;
        let topic = metadata.topics().iter().find(|topic| topic.name() == name);
        let partitions = topic.map_or(&[][..], MetadataTopic::partitions);
        let copies = partitions.iter().map(|partition| partition.replicas().len());
        Ok(TopicLayout { partitions: partitions.len(), copies: copies.min().unwrap_or(0) })
    }

    /// Warns if fewer brokers store the topic than configured. The library cannot change this.
    fn check_copies(&self, copies: usize) {
        let TopicConfig { name, replication, .. } = self.topic;
        if let Some(replication) = *replication
            && copies < usize::from(replication)
        {
            tracing::warn!(
                topic = name,
                copies,
                replication,
                "fewer brokers store the topic than region.kafka.replication says; add replicas with kafka-reassign-partitions.sh"
            );
        }
    }

    /// Adds the missing partitions. No shard moves to another partition, because shards are assigned
    /// by the settings and not by the topic.
    fn add_partitions(&self, found: usize) -> Result<(), TopicError> {
        let TopicConfig { name, partitions, .. } = self.topic;
        let new_partitions = [NewPartitions::new(name, usize::from(*partitions))];
        let call = self.client.create_partitions(&new_partitions, &options());
        match self.run("add partitions to", call)? {
            // Another node has added them meanwhile.
            None | Some(RDKafkaErrorCode::InvalidPartitions) => Ok(()),
            Some(code) => Err(self.unsuitable(
                format!("has {found} of {partitions} partitions"),
                format!("the brokers refuse to add the others ({code})"),
                &format!("kafka-topics.sh --alter --topic {name} --partitions {partitions}"),
            )),
        }
    }

    fn repair_settings(&self) -> Result<(), TopicError> {
        let found = self.describe()?;
        let unsuitable = self.topic.unsuitable_settings(&found);
        if unsuitable.is_empty() {
            return Ok(());
        }
        let is_compacted = unsuitable.iter().any(|(key, _)| *key == "cleanup.policy");
        if is_compacted && self.has_records()? {
            let cause = "a change could delete its records, which Atoll did not write";
            return Err(self.unsuitable_settings_error(&found, &unsuitable, cause));
        }
        self.change_settings(&found, &unsuitable)?;
        // The library does not report whether the brokers refused the change.
        for _ in 0..LOOKUP_ATTEMPTS {
            if self.topic.unsuitable_settings(&self.describe()?).is_empty() {
                return Ok(());
            }
            thread::sleep(LOOKUP_INTERVAL);
        }
        let cause = "the brokers do not make the change";
        Err(self.unsuitable_settings_error(&found, &unsuitable, cause))
    }

    fn describe(&self) -> Result<TopicSettings, TopicError> {
        let name = &self.topic.name;
        let resources = [ResourceSpecifier::Topic(name)];
        let call = self.client.describe_configs(&resources, &options());
        let results = self.runtime.block_on(call);
        let results = results.map_err(|error| self.topic.broker_error("describe", error))?;
        TopicSettings::from_response(results).ok_or_else(|| {
            self.unsuitable(
                "has unknown settings".to_owned(),
                "the brokers refuse to show them to this user".to_owned(),
                &format!(
                    "kafka-acls.sh --add --allow-principal User:NAME --operation All --topic {name}"
                ),
            )
        })
    }

    /// Whether the topic has any records.
    fn has_records(&self) -> Result<bool, TopicError> {
        for partition in 0..self.look_up()?.partitions {
            let partition = i32::try_from(partition).expect("Kafka numbers partitions with an i32");
            let client = self.client.inner();
            let watermarks = client.fetch_watermarks(&self.topic.name, partition, REQUEST_TIMEOUT);
            let (low, high) = watermarks.map_err(|error| self.topic.broker_error("read", error))?;
            if low < high {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn change_settings(
        &self,
        found: &TopicSettings,
        changes: &[(&'static str, String)],
    ) -> Result<(), TopicError> {
        let changes = [found.to_change(&self.topic.name, changes)];
        let call = self.client.alter_configs(&changes, &options());
        self.run("change the settings of", call).map(drop)
    }

    /// Waits for a request to change the topic. Returns the error code if the brokers refuse it.
    fn run<T>(
        &self,
        action: &'static str,
        call: impl Future<Output = KafkaResult<Vec<Result<T, (T, RDKafkaErrorCode)>>>>,
    ) -> Result<Option<RDKafkaErrorCode>, TopicError> {
        let results = self.runtime.block_on(call);
        let results = results.map_err(|error| self.topic.broker_error(action, error))?;
        let refusal = results.into_iter().find_map(Result::err);
        Ok(refusal.map(|(_, code)| code))
    }

    fn unsuitable_settings_error(
        &self,
        found: &TopicSettings,
        unsuitable: &[(&'static str, String)],
        cause: &str,
    ) -> TopicError {
        let problems = unsuitable.iter().map(|(key, needed)| {
            format!("{key} = {} and needs {needed}", found.get(key).unwrap_or("unknown"))
        });
        let problems: Vec<String> = problems.collect();
        let command = topic_settings::to_command(&self.topic.name, unsuitable);
        self.unsuitable(format!("has {}", problems.join(", ")), cause.to_owned(), &command)
    }

    fn unsuitable(&self, problem: String, cause: String, command: &str) -> TopicError {
        TopicError::Unsuitable {
            name: self.topic.name.clone(),
            problem,
            cause,
            command: format!("{command} --bootstrap-server {}", self.brokers.addresses.join(",")),
        }
    }
}

fn options() -> AdminOptions {
    AdminOptions::new()
        .request_timeout(Some(REQUEST_TIMEOUT))
        .operation_timeout(Some(REQUEST_TIMEOUT))
}
