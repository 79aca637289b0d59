//! What all Kafka clients of a node share: the brokers, their credentials, and the errors of librdkafka.

mod client;
pub mod retention;
mod security;
pub mod settings;
mod token;

pub use client::KafkaClient;
pub use security::{
    BrokerCredentials, BrokerSecurity, BrokerTls, ClientCertificate, SaslMechanism, Secret,
};
pub use token::{ClientCredentials, TokenLogin, TokenSource};
pub mod topic_settings;

use parking_lot::Mutex;
use rdkafka::{
    ClientConfig, ClientContext,
    config::RDKafkaLogLevel,
    consumer::ConsumerContext,
    error::{KafkaError, RDKafkaErrorCode},
};
use serde::{Deserialize, Serialize};

/// The addresses of a region's brokers, and how to connect to them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BrokerConfig {
    /// Some of the brokers, as `HOST:PORT`.
    pub addresses: Vec<String>,
    pub security: BrokerSecurity,
    /// How producers compress their records.
    pub compression: KafkaCompression,
}

/// A compression codec of Kafka.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum KafkaCompression {
    /// The default, because zstd takes three times the CPU time.
    #[default]
    Lz4,
    Zstd,
    Gzip,
    None,
}

impl KafkaCompression {
    pub const ALL: [Self; 4] = [Self::Lz4, Self::Zstd, Self::Gzip, Self::None];

    /// The name in settings, in the registry and in the library.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Lz4 => "lz4",
            Self::Zstd => "zstd",
            Self::Gzip => "gzip",
            Self::None => "none",
        }
    }
}

impl BrokerConfig {
    /// One broker without encryption and authentication.
    pub fn plaintext(address: String) -> Self {
        Self {
            addresses: vec![address],
            security: BrokerSecurity::Plaintext,
            compression: KafkaCompression::default(),
        }
    }

    /// The settings that all clients share. Pass them to [`Self::connect`], which also supplies tokens.
    pub fn config(&self) -> ClientConfig {
        let mut config = ClientConfig::new();
        config
            .set("bootstrap.servers", self.addresses.join(","))
            .set("client.id", "atoll")
            // In their default configuration, brokers create a topic that a client asks for, with
            // one partition.
            .set("allow.auto.create.topics", "false")
            // Detects a frozen broker within seconds, and reconnects soon after it recovers.
            .set("socket.timeout.ms", "4000")
            .set("reconnect.backoff.max.ms", "1000")
            // Detects a deleted topic within seconds, not minutes.
            .set("topic.metadata.refresh.interval.ms", "5000");
        self.security.configure(&mut config);
        config
    }
}

/// Removes the elapsed time and the number of repetitions that the library appends to connection
/// errors. Without them, repeated errors are equal.
pub fn without_repetitions(reason: &str) -> &str {
    reason.split_once(" (after ").map_or(reason, |(message, _)| message)
}

/// Logs messages of the library. While a broker is unreachable the library repeats them twenty
/// times per second, so all of them have level `debug`. Errors that matter are returned as delivery
/// reports and read events.
pub struct KafkaLogContext;

impl ClientContext for KafkaLogContext {
    fn log(&self, _: RDKafkaLogLevel, facility: &str, message: &str) {
        tracing::debug!(facility, message, "librdkafka");
    }

    fn error(&self, error: KafkaError, reason: &str) {
        tracing::debug!(%error, reason, "librdkafka");
    }
}

impl ConsumerContext for KafkaLogContext {}

/// Records the description of the last error. The error itself has only a code.
#[derive(Default)]
pub struct LastError(Mutex<String>);

impl LastError {
    pub fn message(&self) -> String {
        self.0.lock().clone()
    }
}

impl ClientContext for LastError {
    fn log(&self, level: RDKafkaLogLevel, facility: &str, message: &str) {
        KafkaLogContext.log(level, facility, message);
    }

    fn error(&self, error: KafkaError, reason: &str) {
        let mut message = self.0.lock();
        // "All brokers are down" follows the error that says why.
        let is_summary = error == KafkaError::Global(RDKafkaErrorCode::AllBrokersDown);
        let is_end = error.rdkafka_error_code() == Some(RDKafkaErrorCode::PartitionEOF)
            || matches!(error, KafkaError::PartitionEOF(_));
        if !is_end && (!is_summary || message.is_empty()) {
            without_repetitions(reason).clone_into(&mut message);
        }
        KafkaLogContext.error(error, reason);
    }
}

impl ConsumerContext for LastError {}
