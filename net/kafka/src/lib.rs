//! What all Kafka clients of a node share: the brokers, their credentials, and the errors of librdkafka.

pub mod retention;
pub mod settings;
pub mod topic_settings;

use parking_lot::Mutex;
use rdkafka::{
    ClientConfig, ClientContext,
    config::RDKafkaLogLevel,
    consumer::ConsumerContext,
    error::{KafkaError, RDKafkaErrorCode},
};
use serde::{Deserialize, Serialize};
use std::{fmt, path::PathBuf};

/// The addresses of a region's brokers, and how to connect to them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BrokerConfig {
    /// Some of the brokers, as `HOST:PORT`.
    pub addresses: Vec<String>,
    pub security: BrokerSecurity,
}

/// The security protocol of connections to the brokers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BrokerSecurity {
    /// No encryption, no authentication.
    Plaintext,
    Ssl(BrokerAuthority),
    /// No encryption; authentication by password.
    SaslPlaintext(BrokerCredentials),
    /// TLS; authentication by password.
    SaslSsl(BrokerAuthority, BrokerCredentials),
}

impl BrokerSecurity {
    /// Whether this build can connect in this way. TLS and SCRAM need the feature `kafka-tls`.
    pub fn is_supported(&self) -> bool {
        let needs_openssl = match self {
            Self::Plaintext => false,
            Self::SaslPlaintext(credentials) => credentials.mechanism != SaslMechanism::Plain,
            Self::Ssl(_) | Self::SaslSsl(..) => true,
        };
        !needs_openssl || cfg!(feature = "tls")
    }
}

/// A file with the certificate authorities that sign the brokers' certificates. `None` means the
/// machine's own list.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct BrokerAuthority(pub Option<PathBuf>);

/// A user name and a password. The password is never printed.
#[derive(Clone, PartialEq, Eq)]
pub struct BrokerCredentials {
    pub mechanism: SaslMechanism,
    pub username: String,
    pub password: String,
}

impl fmt::Debug for BrokerCredentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} by {}", self.username, self.mechanism.name())
    }
}

/// The SASL mechanism that proves the password.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum SaslMechanism {
    /// Sends the password itself.
    #[serde(rename = "PLAIN")]
    Plain,
    #[serde(rename = "SCRAM-SHA-256")]
    ScramSha256,
    #[serde(rename = "SCRAM-SHA-512")]
    ScramSha512,
}

impl SaslMechanism {
    pub const ALL: [Self; 3] = [Self::Plain, Self::ScramSha256, Self::ScramSha512];

    /// The name in settings and in the registry.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Plain => "PLAIN",
            Self::ScramSha256 => "SCRAM-SHA-256",
            Self::ScramSha512 => "SCRAM-SHA-512",
        }
    }
}

impl BrokerConfig {
    /// One broker without encryption and authentication.
    pub fn plaintext(address: String) -> Self {
        Self { addresses: vec![address], security: BrokerSecurity::Plaintext }
    }

    /// The settings that all clients share.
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
        match &self.security {
            BrokerSecurity::Plaintext => config.set("security.protocol", "plaintext"),
            BrokerSecurity::Ssl(authority) => authority.set(&mut config, "ssl"),
            BrokerSecurity::SaslPlaintext(credentials) => {
                config.set("security.protocol", "sasl_plaintext");
                credentials.set(&mut config)
            }
            BrokerSecurity::SaslSsl(authority, credentials) => {
                authority.set(&mut config, "sasl_ssl");
                credentials.set(&mut config)
            }
        };
        config
    }
}

impl BrokerAuthority {
    fn set<'a>(&self, config: &'a mut ClientConfig, protocol: &str) -> &'a mut ClientConfig {
        config.set("security.protocol", protocol);
        let file = self.0.as_ref().map(|file| file.display().to_string());
        // With `probe`, the library searches the usual directories of all distributions.
        config.set("ssl.ca.location", file.as_deref().unwrap_or("probe"))
    }
}

impl BrokerCredentials {
    fn set<'a>(&self, config: &'a mut ClientConfig) -> &'a mut ClientConfig {
        config
            .set("sasl.mechanism", self.mechanism.name())
            .set("sasl.username", &self.username)
            .set("sasl.password", &self.password)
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
