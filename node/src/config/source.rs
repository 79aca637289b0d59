//! The Kafka brokers and schema registries of sources, which the definitions name.

use super::{
    NodeConfig, SourceBrokersSection, credentials::broker_config, node::is_same_key,
    region::KafkaSection, units::ConfigDuration,
};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use kafka::{BrokerConfig, settings::KafkaSettings};
use registry::region::KafkaConfig;
use reqwest::{
    Certificate, Client,
    header::{AUTHORIZATION, HeaderMap, HeaderValue},
};
use std::{fs, time::Duration};

/// How long a schema registry may take to answer.
const REGISTRY_TIMEOUT: Duration = Duration::from_secs(5);

impl SourceBrokersSection {
    /// Checks the rules that types do not express. The error says what to change.
    pub fn check(&self) -> Result<(), String> {
        self.as_region_kafka().check()
    }

    /// The same brokers as those of a region, which also has settings for its own topics.
    fn as_region_kafka(&self) -> KafkaSection {
        KafkaSection {
            brokers: self.brokers.clone(),
            partitions: 1,
            replication: 1,
            retention: ConfigDuration(Duration::from_hours(1)),
            security: self.security,
            mechanism: self.mechanism,
            credentials: self.credentials.clone(),
        }
    }
}

impl KafkaSettings for NodeConfig {
    fn region_brokers(&self, region: &str, kafka: &KafkaConfig) -> Result<BrokerConfig, String> {
        broker_config(&format!("region {region}"), kafka, self).map_err(|error| error.to_string())
    }

    fn source_brokers(
        &self,
        name: Option<&str>,
        region_kafka: Option<&KafkaConfig>,
    ) -> Result<BrokerConfig, String> {
        let region = &self.node.region;
        let Some(name) = name else {
            return match region_kafka {
                Some(kafka) => self.region_brokers(region.as_str(), kafka),
                None => Err(format!(
                    "the source names no brokers, and region {region} has no Kafka of its own; add brokers: NAME to the \
                     source, and a section [kafka.NAME] to the settings of the region's nodes"
                )),
            };
        };
        let section = self.kafka.iter().find(|(section, _)| is_same_key(section, name));
        let (_, section) = section.ok_or_else(|| {
            format!("this node has no section [kafka.{name}]; add it to the settings of the region's nodes")
        })?;
        let kafka = section.as_region_kafka().to_registry();
        broker_config(&format!("[kafka.{name}]"), &kafka, self).map_err(|error| error.to_string())
    }

    fn schema_registry(&self, name: &str) -> Result<(String, Client), String> {
        let section = self.schema_registry.iter().find(|(section, _)| is_same_key(section, name));
        let (_, section) = section.ok_or_else(|| {
            format!(
                "this node has no section [schema_registry.{name}]; add it to the settings of the region's nodes"
            )
        })?;
        // This fails if the process has installed a provider already. Then that provider is used.
        let _ = rustls::crypto::ring::default_provider().install_default();
        let mut client = Client::builder().timeout(REGISTRY_TIMEOUT);
        if let Some(credentials_name) = &section.credentials {
            let credentials = self.find_credentials(credentials_name).ok_or_else(|| {
                format!(
                    "[schema_registry.{name}] names credentials {credentials_name:?}, which this node does not have; add \
                     [credentials.{credentials_name}]"
                )
            })?;
            let password = credentials.password(credentials_name);
            let password = password.map_err(|error| error.to_string())?;
            if let Some((username, password)) = credentials.username.as_ref().zip(password) {
                client = client.default_headers(basic_authorization(username, &password));
            }
            if let Some(file) = &credentials.ca_file {
                let authorities = fs::read(file).map_err(|error| error.to_string());
                let authorities = authorities.and_then(|pem| {
                    Certificate::from_pem_bundle(&pem).map_err(|error| error.to_string())
                });
                let authorities = authorities.map_err(|error| {
                    format!("credentials.{credentials_name}.ca_file cannot be used: {error}")
                })?;
                client = client.tls_certs_merge(authorities);
            }
        }
        let client = client.build().map_err(|error| error.to_string())?;
        Ok((section.url.clone(), client))
    }
}

fn basic_authorization(username: &str, password: &str) -> HeaderMap {
    let login = STANDARD.encode(format!("{username}:{password}"));
    let mut value =
        HeaderValue::try_from(format!("Basic {login}")).expect("base64 has only plain letters");
    value.set_sensitive(true);
    HeaderMap::from_iter([(AUTHORIZATION, value)])
}
