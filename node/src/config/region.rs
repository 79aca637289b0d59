//! The Kafka and the object store of a region, as `cluster.toml` configures them.

use super::units::ConfigDuration;
use anyhow::{bail, ensure};
use kafka::{KafkaCompression, SaslMechanism};
use registry::region;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The default retention of records.
const DEFAULT_RETENTION: Duration = Duration::from_secs(7 * 24 * 60 * 60);
/// The supported URL schemes of object stores.
const SCHEMES: [&str; 4] = ["s3://", "gs://", "az://", "file://"];

/// A region's Kafka.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct KafkaSection {
    /// The bootstrap brokers, each as `HOST:PORT`.
    pub brokers: Vec<String>,
    /// The number of partitions in each of the region's topics, from 1 to 65,535. Cannot be changed
    /// later.
    #[serde(default = "default_partitions")]
    pub partitions: u32,
    /// The topics' replication factor: how many brokers store each partition. Defaults to the
    /// brokers' `default.replication.factor`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replication: Option<u16>,
    /// How Atoll compresses the records that it writes: `"lz4"`, `"zstd"`, `"gzip"` or `"none"`.
    /// Defaults to `"lz4"`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schemars(with = "Option<String>"))]
    pub compression: Option<KafkaCompression>,
    /// How long Kafka retains records.
    #[serde(default = "default_retention")]
    pub retention: ConfigDuration,
    /// The security protocol of connections to the brokers.
    #[serde(default)]
    pub security: KafkaSecurity,
    /// The SASL mechanism, if `security` is a `sasl_…` protocol: `"PLAIN"`, `"SCRAM-SHA-256"`,
    /// `"SCRAM-SHA-512"` or `"OAUTHBEARER"`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schemars(with = "Option<String>"))]
    pub mechanism: Option<SaslMechanism>,
    /// The name of the `[credentials.NAME]` section to connect with. Define that section in each
    /// node's `node.toml`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub credentials: Option<String>,
}

/// The security protocol of connections to the brokers, with Kafka's names.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum KafkaSecurity {
    /// No encryption, no authentication.
    #[default]
    Plaintext,
    /// TLS encryption, with a client certificate if the credentials have one.
    Ssl,
    /// SASL authentication without encryption.
    SaslPlaintext,
    /// SASL authentication with TLS encryption.
    SaslSsl,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(
    deny_unknown_fields,
    expecting = "a table, such as object_store = { url = \"file:///PATH\" }"
)]
pub struct ObjectStoreSection {
    /// The URL of the bucket or folder, beginning with `s3://`, `gs://`, `az://` or `file://`.
    /// `s3://BUCKET@REGION/PATH` names the AWS region, and `az://CONTAINER@ACCOUNT/PATH` the Azure
    /// account. By default, Atoll records the one in the environment of the region's nodes.
    pub url: String,
    /// A custom endpoint URL, for example for a self-hosted S3-compatible server. Defaults to the
    /// endpoint in the node's environment, or else to the cloud provider's endpoint.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub endpoint: Option<String>,
}

fn default_partitions() -> u32 {
    64
}

fn default_retention() -> ConfigDuration {
    ConfigDuration(DEFAULT_RETENTION)
}

impl KafkaSecurity {
    pub const ALL: [Self; 4] = [Self::Plaintext, Self::Ssl, Self::SaslPlaintext, Self::SaslSsl];

    /// The name in settings and in the registry.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Plaintext => "plaintext",
            Self::Ssl => "ssl",
            Self::SaslPlaintext => "sasl_plaintext",
            Self::SaslSsl => "sasl_ssl",
        }
    }

    const fn uses_sasl(self) -> bool {
        match self {
            Self::Plaintext | Self::Ssl => false,
            Self::SaslPlaintext | Self::SaslSsl => true,
        }
    }
}

impl KafkaSection {
    /// Checks the rules that types do not express. The error says what to change, without the
    /// region's name.
    pub(super) fn check(&self) -> anyhow::Result<()> {
        if self.brokers.is_empty() {
            bail!("kafka.brokers is empty; name some brokers, as in [\"kafka-1:9092\"]");
        }
        if let Some(broker) = self.brokers.iter().find(|broker| !is_host_and_port(broker)) {
            bail!(
                "kafka.brokers has {broker:?}, which is not HOST:PORT; write it as \"kafka-1:9092\""
            );
        }
        ensure!(
            (1..=u32::from(u16::MAX)).contains(&self.partitions),
            "kafka.partitions is {}; choose 1 to {}",
            self.partitions,
            u16::MAX
        );
        if self.replication == Some(0) {
            bail!("kafka.replication is 0; choose 1 or more brokers for each partition");
        }
        if self.retention.0 < Duration::from_secs(60) {
            bail!(
                "kafka.retention is {}; choose 1m or more: regions that are cut off for longer catch up by snapshot",
                self.retention
            );
        }
        self.check_security()
    }

    fn check_security(&self) -> anyhow::Result<()> {
        let security = self.security.name();
        match (self.security.uses_sasl(), self.mechanism) {
            (true, None) => bail!(
                "kafka.security is \"{security}\" and kafka.mechanism is not set; choose {}",
                SaslMechanism::ALL
                    .map(|mechanism| format!("\"{}\"", mechanism.name()))
                    .join(" or ")
            ),
            (false, Some(mechanism)) => bail!(
                "kafka.mechanism is \"{}\" and kafka.security \"{security}\", which uses no password; set \
                 kafka.security to \"sasl_ssl\" or \"sasl_plaintext\", or leave kafka.mechanism out",
                mechanism.name()
            ),
            (true, Some(_)) if self.credentials.as_ref().is_none_or(String::is_empty) => {
                bail!(
                    "kafka.security is \"{security}\" and kafka.credentials is not set; set it to the NAME of a [credentials.NAME] section in the \
                 nodes' own files"
                )
            }
            (true, Some(_)) | (false, None) => Ok(()),
        }
    }

    /// The registry's form of these settings.
    pub(crate) fn to_registry(&self) -> region::KafkaConfig {
        region::KafkaConfig {
            brokers: self.brokers.clone(),
            partitions: u16::try_from(self.partitions).expect("`check` limits it to 65,535"),
            replication: self.replication,
            compression: self.compression.map(|compression| compression.name().into()),
            retention_millis: u64::try_from(self.retention.0.as_millis()).unwrap_or(u64::MAX),
            security: self.security.name().into(),
            mechanism: self.mechanism.map(|mechanism| mechanism.name().into()),
            credentials: self.credentials.clone(),
        }
    }
}

impl ObjectStoreSection {
    /// Checks the rules that types do not express. The error says what to change, without the
    /// region's name.
    pub(crate) fn check(&self) -> anyhow::Result<()> {
        let rest = SCHEMES.iter().find_map(|scheme| self.url.strip_prefix(scheme));
        if rest.is_none_or(str::is_empty) {
            bail!(
                "object_store.url is {:?}; write s3://BUCKET/PATH, gs://BUCKET/PATH, az://CONTAINER/PATH or file:///PATH",
                self.url
            );
        }
        let has_http_scheme = |endpoint: &String| {
            ["http://", "https://"].iter().any(|scheme| endpoint.starts_with(scheme))
        };
        match &self.endpoint {
            Some(endpoint) if !has_http_scheme(endpoint) => bail!(
                "object_store.endpoint is {endpoint:?}; write it as \"http://HOST:PORT\" or \"https://HOST\", or leave it out"
            ),
            Some(_) | None => Ok(()),
        }
    }

    /// The registry's form of these settings.
    pub(crate) fn to_registry(&self) -> region::ObjectStoreConfig {
        let (url, scope) = net::object_location::split_scope(&self.url);
        let scope = scope.map(str::to_owned);
        region::ObjectStoreConfig { url, endpoint: self.endpoint.clone(), scope }
    }
}

fn is_host_and_port(text: &str) -> bool {
    text.rsplit_once(':').is_some_and(|(host, port)| {
        !host.is_empty() && port.parse::<u16>().is_ok_and(|port| port > 0) && !text.contains(',')
    })
}
