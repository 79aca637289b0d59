//! The Kafka brokers and schema registries of sources, which the definitions name.

use super::{
    NodeConfig, SourceBrokersSection, credentials::broker_config, node::is_same_key,
    region::KafkaSection, units::ConfigDuration,
};
use anyhow::{Context as _, anyhow, bail};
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
    pub fn check(&self) -> anyhow::Result<()> {
        self.as_region_kafka().check()
    }

    /// The same brokers as those of a region, which also has settings for its own topics.
    fn as_region_kafka(&self) -> KafkaSection {
        KafkaSection {
            brokers: self.brokers.clone(),
            partitions: 1,
            replication: None,
            compression: self.compression,
            retention: ConfigDuration(Duration::from_hours(1)),
            security: self.security,
            mechanism: self.mechanism,
            credentials: self.credentials.clone(),
        }
    }
}

impl KafkaSettings for NodeConfig {
    fn region_brokers(&self, region: &str, kafka: &KafkaConfig) -> anyhow::Result<BrokerConfig> {
        Ok(broker_config(&format!("region {region}"), kafka, self)?)
    }

    fn source_brokers(
        &self,
        name: Option<&str>,
        region_kafka: Option<&KafkaConfig>,
    ) -> anyhow::Result<BrokerConfig> {
        let region = &self.node.region;
        let Some(name) = name else {
            return match region_kafka {
                Some(kafka) => self.region_brokers(region.as_str(), kafka),
                None => bail!(
                    "the source names no brokers, and region {region} has no Kafka of its own; add brokers: NAME to the \
                     source, and a section [kafka.NAME] to the settings of the region's nodes"
                ),
            };
        };
        let section = self.kafka.iter().find(|(section, _)| is_same_key(section, name));
        let (_, section) = section.with_context(|| {
            format!("this node has no section [kafka.{name}]; add it to the settings of the region's nodes")
        })?;
        let kafka = section.as_region_kafka().to_registry();
        Ok(broker_config(&format!("[kafka.{name}]"), &kafka, self)?)
    }

    fn schema_registry(&self, name: &str) -> anyhow::Result<(String, Client)> {
        let section = self.schema_registry.iter().find(|(section, _)| is_same_key(section, name));
        let (_, section) = section.with_context(|| {
            format!(
                "this node has no section [schema_registry.{name}]; add it to the settings of the region's nodes"
            )
        })?;
        net::tls::install_provider();
        let mut client = Client::builder().timeout(REGISTRY_TIMEOUT);
        if let Some(credentials_name) = &section.credentials {
            let credentials = self.find_credentials(credentials_name).with_context(|| {
                format!(
                    "[schema_registry.{name}] names credentials {credentials_name:?}, which this node does not have; add \
                     [credentials.{credentials_name}]"
                )
            })?;
            let password = credentials.password(credentials_name)?;
            if let Some((username, password)) =
                credentials.username(credentials_name)?.zip(password)
            {
                client = client.default_headers(basic_authorization(&username, &password));
            }
            if let Some(file) = &credentials.ca_file {
                let authorities = fs::read(file)
                    .map_err(anyhow::Error::from)
                    .and_then(|pem| Ok(Certificate::from_pem_bundle(&pem)?));
                let authorities = authorities.map_err(|error| {
                    anyhow!("credentials.{credentials_name}.ca_file cannot be used: {error}")
                })?;
                client = client.tls_certs_merge(authorities);
            }
        }
        let client = client.build()?;
        Ok((section.url.clone(), client))
    }

    fn read_credential_files(&self) -> Vec<Option<Vec<u8>>> {
        let files = self.credentials.values();
        let files = files.flat_map(|credentials| {
            // A running client follows its `token_file` by itself.
            [
                &credentials.username_file,
                &credentials.password_file,
                &credentials.ca_file,
                &credentials.certificate_file,
                &credentials.key_file,
            ]
        });
        files.flatten().map(|file| fs::read(file).ok()).collect()
    }
}

fn basic_authorization(username: &str, password: &str) -> HeaderMap {
    let login = STANDARD.encode(format!("{username}:{password}"));
    let mut value =
        HeaderValue::try_from(format!("Basic {login}")).expect("base64 has only plain letters");
    value.set_sensitive(true);
    [(AUTHORIZATION, value)].into_iter().collect::<HeaderMap>()
}
