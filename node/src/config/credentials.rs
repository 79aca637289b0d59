//! The credentials that a node presents to Kafka brokers and schema registries. They are only in the
//! node's own file or environment; other settings refer to them by name.

use super::{CredentialsSection, NodeConfig, Password, region::KafkaSecurity};
use kafka::{BrokerAuthority, BrokerConfig, BrokerCredentials, BrokerSecurity, SaslMechanism};
use registry::region::KafkaConfig;
use std::{
    fs,
    path::{Path, PathBuf},
};

/// The node cannot connect to brokers because a setting is missing or unknown. `owner` is what needs
/// the brokers, such as `region eu` or `[kafka.shop]`.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BrokerConfigError {
    /// The registry has a value that this release does not know.
    #[error(
        "{owner}: the Kafka setting {key} is {found:?}, which this release does not know; upgrade this node"
    )]
    UnknownValue { owner: String, key: &'static str, found: String },
    /// The node has no section with the name that the region gives, or the region gives none.
    #[error(
        "{owner} needs credentials {name:?}, which this node does not have; add [credentials.{name}] \
         with username and password_file to its settings"
    )]
    MissingSection { owner: String, name: String },
    /// The section does not have a required key.
    #[error(
        "[credentials.{name}] has no {key}, and {owner} needs it; set it in this node's settings"
    )]
    MissingKey { owner: String, name: String, key: &'static str },
    #[error(
        "{owner} needs TLS or SCRAM to its brokers, and this binary was built without them; use the \
         package or the image, or build with `cargo build --release --features kafka-tls`"
    )]
    NotSupported { owner: String },
    #[error(transparent)]
    File(#[from] CredentialFileError),
}

/// A file that a credentials section names cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("credentials.{name}.{key} is {path}, which {reason}; correct it in this node's settings", path = path.display())]
pub struct CredentialFileError {
    name: String,
    key: &'static str,
    path: PathBuf,
    reason: String,
}

impl CredentialsSection {
    /// Checks that the files exist and are valid.
    pub fn check(&self, name: &str) -> Result<(), CredentialFileError> {
        self.username(name)?;
        self.password(name)?;
        self.authority(name)?;
        Ok(())
    }

    pub(super) fn username(&self, name: &str) -> Result<Option<String>, CredentialFileError> {
        match (&self.username, &self.username_file) {
            (Some(_), Some(path)) => {
                Err(file_error(name, "username_file", path, "contradicts the key username".into()))
            }
            (None, Some(path)) => read_line(name, "username_file", path).map(Some),
            (username, None) => Ok(username.clone()),
        }
    }

    pub(super) fn password(&self, name: &str) -> Result<Option<String>, CredentialFileError> {
        if let Some(Password(text)) = &self.password {
            return Ok(Some(text.clone()));
        }
        self.password_file.as_ref().map(|path| read_line(name, "password_file", path)).transpose()
    }

    fn authority(&self, name: &str) -> Result<BrokerAuthority, CredentialFileError> {
        if let Some(path) = &self.ca_file {
            let to_error = |reason: String| file_error(name, "ca_file", path, reason);
            let text =
                fs::read_to_string(path).map_err(|error| to_error(format_read_error(&error)))?;
            if !text.contains("-----BEGIN CERTIFICATE-----") {
                return Err(to_error("has no PEM certificate".into()));
            }
        }
        Ok(BrokerAuthority(self.ca_file.clone()))
    }
}

fn read_line(name: &str, key: &'static str, path: &Path) -> Result<String, CredentialFileError> {
    let to_error = |reason: String| file_error(name, key, path, reason);
    let text = fs::read_to_string(path).map_err(|error| to_error(format_read_error(&error)))?;
    let text = text.trim_end_matches(['\r', '\n']);
    if text.is_empty() { Err(to_error("is empty".into())) } else { Ok(text.to_owned()) }
}

fn format_read_error(error: &std::io::Error) -> String {
    format!("cannot be read ({error})")
}

fn file_error(name: &str, key: &'static str, path: &Path, reason: String) -> CredentialFileError {
    CredentialFileError { name: name.into(), key, path: path.into(), reason }
}

/// Builds the configuration with which this node connects to the brokers of `owner`. It reads the
/// files on each call, so a changed password applies to the next client.
pub fn broker_config(
    owner: &str,
    kafka: &KafkaConfig,
    settings: &NodeConfig,
) -> Result<BrokerConfig, BrokerConfigError> {
    let input = BrokerConfigInput { owner, kafka, settings };
    let config = input.read()?;
    if !config.security.is_supported() {
        let owner = owner.to_owned();
        return Err(BrokerConfigError::NotSupported { owner });
    }
    Ok(config)
}

struct BrokerConfigInput<'a> {
    owner: &'a str,
    kafka: &'a KafkaConfig,
    settings: &'a NodeConfig,
}

impl BrokerConfigInput<'_> {
    fn read(&self) -> Result<BrokerConfig, BrokerConfigError> {
        Ok(BrokerConfig { addresses: self.kafka.brokers.clone(), security: self.security()? })
    }

    fn security(&self) -> Result<BrokerSecurity, BrokerConfigError> {
        let security_name = &self.kafka.security;
        let known_protocol =
            KafkaSecurity::ALL.into_iter().find(|security| security.name() == security_name);
        match known_protocol.ok_or_else(|| self.unknown_value_error("security", security_name))? {
            KafkaSecurity::Plaintext => Ok(BrokerSecurity::Plaintext),
            KafkaSecurity::Ssl => Ok(BrokerSecurity::Ssl(self.authority()?)),
            KafkaSecurity::SaslPlaintext => Ok(BrokerSecurity::SaslPlaintext(self.credentials()?)),
            KafkaSecurity::SaslSsl => {
                Ok(BrokerSecurity::SaslSsl(self.authority()?, self.credentials()?))
            }
        }
    }

    fn unknown_value_error(&self, key: &'static str, found: &str) -> BrokerConfigError {
        BrokerConfigError::UnknownValue { owner: self.owner.to_owned(), key, found: found.into() }
    }

    /// The section that the region names, with its name, or `None` if the region names none.
    fn section(&self) -> Result<Option<(&str, &CredentialsSection)>, BrokerConfigError> {
        let Some(name) = &self.kafka.credentials else {
            return Ok(None);
        };
        let missing = || BrokerConfigError::MissingSection {
            owner: self.owner.to_owned(),
            name: name.clone(),
        };
        let matching_section = self.settings.find_credentials(name);
        Ok(Some((name, matching_section.ok_or_else(missing)?)))
    }

    fn authority(&self) -> Result<BrokerAuthority, BrokerConfigError> {
        match self.section()? {
            Some((name, section)) => Ok(section.authority(name)?),
            None => Ok(BrokerAuthority::default()),
        }
    }

    fn credentials(&self) -> Result<BrokerCredentials, BrokerConfigError> {
        let missing = || BrokerConfigError::MissingSection {
            owner: self.owner.to_owned(),
            name: "NAME".into(),
        };
        let (name, section) = self.section()?.ok_or_else(missing)?;
        let missing_key = |key| BrokerConfigError::MissingKey {
            owner: self.owner.to_owned(),
            name: name.into(),
            key,
        };
        let username = section.username(name)?.ok_or_else(|| missing_key("username"))?;
        let password = section.password(name)?;
        Ok(BrokerCredentials {
            mechanism: self.mechanism()?,
            username,
            password: password.ok_or_else(|| missing_key("password_file"))?,
        })
    }

    fn mechanism(&self) -> Result<SaslMechanism, BrokerConfigError> {
        let mechanism_name = self.kafka.mechanism.as_deref().unwrap_or_default();
        let known_mechanism =
            SaslMechanism::ALL.into_iter().find(|mechanism| mechanism.name() == mechanism_name);
        known_mechanism.ok_or_else(|| self.unknown_value_error("mechanism", mechanism_name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::single;

    fn sasl(security: &str) -> KafkaConfig {
        KafkaConfig {
            brokers: vec!["kafka:9092".into()],
            partitions: 4,
            replication: 1,
            retention_millis: 1_000,
            security: security.into(),
            mechanism: Some("SCRAM-SHA-512".into()),
            credentials: Some("kafka-eu".into()),
        }
    }

    fn config_with_credentials(section: Option<CredentialsSection>) -> NodeConfig {
        let (mut settings, _) = single::config(Path::new("/tmp/x"), 6570);
        let sections = section.map(|section| ("kafka-eu".to_owned(), section));
        settings.credentials = sections.into_iter().collect();
        settings
    }

    fn resolve(kafka: &KafkaConfig, settings: &NodeConfig) -> Result<BrokerConfig, String> {
        let owner = "region eu";
        let input = BrokerConfigInput { owner, kafka, settings };
        input.read().map_err(|error| error.to_string())
    }

    #[test]
    fn build_without_tls_says_how_to_get_it() {
        let settings = config_with_credentials(Some(CredentialsSection::default()));
        let config = broker_config("region eu", &sasl("ssl"), &settings);
        if BrokerSecurity::Ssl(BrokerAuthority::default()).is_supported() {
            config.unwrap();
        } else {
            let message = config.unwrap_err().to_string();
            assert!(message.contains("--features kafka-tls"), "{message}");
        }
    }

    #[test]
    fn broker_config_combines_region_settings_and_node_credentials() {
        let dir = tempfile::tempdir().unwrap();
        let file = |name: &str, text: &str| {
            fs::write(dir.path().join(name), text).unwrap();
            Some(dir.path().join(name))
        };
        let settings = config_with_credentials(Some(CredentialsSection {
            username: Some("atoll".into()),
            password_file: file("password", "s3 cret\n"),
            ca_file: file("ca.pem", "-----BEGIN CERTIFICATE-----\n"),
            ..CredentialsSection::default()
        }));
        let credentials = BrokerCredentials {
            mechanism: SaslMechanism::ScramSha512,
            username: "atoll".into(),
            password: "s3 cret".into(),
        };
        let authority = BrokerAuthority(Some(dir.path().join("ca.pem")));
        let security = |kafka: &str| resolve(&sasl(kafka), &settings).unwrap().security;
        assert_eq!(
            security("sasl_ssl"),
            BrokerSecurity::SaslSsl(authority.clone(), credentials.clone())
        );
        assert_eq!(security("sasl_plaintext"), BrokerSecurity::SaslPlaintext(credentials));
        assert_eq!(security("ssl"), BrokerSecurity::Ssl(authority));
        assert_eq!(security("plaintext"), BrokerSecurity::Plaintext);
    }

    #[test]
    fn error_names_the_missing_setting_and_where_to_set_it() {
        let refused =
            |section| resolve(&sasl("sasl_ssl"), &config_with_credentials(section)).unwrap_err();
        let section = |username: Option<&str>, file: Option<&str>| {
            Some(CredentialsSection {
                username: username.map(str::to_owned),
                password_file: file.map(PathBuf::from),
                ..CredentialsSection::default()
            })
        };
        let none = refused(None);
        assert!(none.contains("add [credentials.kafka-eu]"), "{none}");
        let no_name = refused(section(None, None));
        assert!(no_name.contains("has no username"), "{no_name}");
        let no_password = refused(section(Some("atoll"), None));
        assert!(no_password.contains("has no password_file"), "{no_password}");
        let no_file = refused(section(Some("atoll"), Some("/missing/file")));
        assert!(
            no_file.contains("credentials.kafka-eu.password_file is /missing/file"),
            "{no_file}"
        );
        let newer = resolve(&sasl("quic"), &config_with_credentials(None)).unwrap_err();
        assert!(newer.contains("upgrade this node"), "{newer}");
    }

    #[test]
    fn password_is_never_printed() {
        let settings = config_with_credentials(Some(CredentialsSection {
            username: Some("atoll".into()),
            password: Some(Password("hunter2".into())),
            ..CredentialsSection::default()
        }));
        let shown = [
            format!("{settings:?}"),
            toml::to_string(&settings).unwrap(),
            super::super::print_with_sources(&settings, &std::collections::BTreeMap::new()),
            format!("{:?}", resolve(&sasl("sasl_ssl"), &settings).unwrap()),
        ];
        for text in shown {
            assert!(text.contains("atoll") && !text.contains("hunter2"), "{text}");
        }
    }
}
