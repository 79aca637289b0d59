//! The credentials that a node presents to Kafka brokers and schema registries. They are only in the
//! node's own file or environment; other settings refer to them by name.

use super::{CredentialsSection, NodeConfig, Password, region::KafkaSecurity};
use kafka::{
    BrokerConfig, BrokerCredentials, BrokerSecurity, BrokerTls, ClientCertificate,
    ClientCredentials, KafkaCompression, SaslMechanism, Secret, TokenLogin, TokenSource,
};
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
        "{owner} needs credentials {name:?}, which this node does not have; add [credentials.{name}] to its settings"
    )]
    MissingSection { owner: String, name: String },
    /// The section does not have a required key.
    #[error(
        "[credentials.{name}] has no {key}, and {owner} needs it; set it in this node's settings"
    )]
    MissingKey { owner: String, name: String, key: &'static str },
    #[error(
        "{owner} logs in with OAUTHBEARER, so [credentials.{name}] needs exactly one of token_file, token_url and \
         aws_region; correct it in this node's settings"
    )]
    TokenSource { owner: String, name: String },
    #[error(
        "credentials.{name}.token_extensions has an entry that is not KEY=VALUE; correct it in this node's settings"
    )]
    TokenExtension { name: String },
    #[error(
        "{owner} needs TLS, SCRAM or OAUTHBEARER to its brokers, and this binary was built without them; use the \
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
        self.tls(name)?;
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

    fn tls(&self, name: &str) -> Result<BrokerTls, CredentialFileError> {
        if let Some(path) = &self.ca_file {
            read_pem(name, "ca_file", path, "CERTIFICATE")?;
        }
        let client_certificate = match (&self.certificate_file, &self.key_file) {
            (None, None) => None,
            (Some(path), None) => {
                return Err(file_error(name, "certificate_file", path, "needs a key_file".into()));
            }
            (None, Some(path)) => {
                return Err(file_error(name, "key_file", path, "needs a certificate_file".into()));
            }
            (Some(certificate_file), Some(key_file)) => {
                let certificate =
                    read_pem(name, "certificate_file", certificate_file, "CERTIFICATE")?;
                let key = read_pem(name, "key_file", key_file, "PRIVATE KEY")?;
                if net::tls::is_key_of_other_certificate(&certificate, &key) {
                    let reason = "does not match the certificate in certificate_file".into();
                    return Err(file_error(name, "key_file", key_file, reason));
                }
                Some(ClientCertificate {
                    certificate_file: certificate_file.clone(),
                    key_file: key_file.clone(),
                })
            }
        };
        Ok(BrokerTls { ca_file: self.ca_file.clone(), client_certificate })
    }
}

/// Reads a file that must have a PEM block whose label ends with `label`.
fn read_pem(
    name: &str,
    key: &'static str,
    path: &Path,
    label: &str,
) -> Result<String, CredentialFileError> {
    let to_error = |reason: String| file_error(name, key, path, reason);
    let text = fs::read_to_string(path).map_err(|error| to_error(format_read_error(&error)))?;
    if !text.contains(&format!(" {label}-----")) {
        return Err(to_error(format!("has no PEM {}", label.to_lowercase())));
    }
    Ok(text)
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
        Ok(BrokerConfig {
            addresses: self.kafka.brokers.clone(),
            security: self.security()?,
            compression: self.compression()?,
        })
    }

    fn compression(&self) -> Result<KafkaCompression, BrokerConfigError> {
        let Some(name) = &self.kafka.compression else {
            return Ok(KafkaCompression::default());
        };
        let known_codec = KafkaCompression::ALL.into_iter().find(|codec| codec.name() == name);
        known_codec.ok_or_else(|| self.unknown_value_error("compression", name))
    }

    fn security(&self) -> Result<BrokerSecurity, BrokerConfigError> {
        let security_name = &self.kafka.security;
        let known_protocol =
            KafkaSecurity::ALL.into_iter().find(|security| security.name() == security_name);
        match known_protocol.ok_or_else(|| self.unknown_value_error("security", security_name))? {
            KafkaSecurity::Plaintext => Ok(BrokerSecurity::Plaintext),
            KafkaSecurity::Ssl => Ok(BrokerSecurity::Ssl(self.tls()?)),
            KafkaSecurity::SaslPlaintext => Ok(BrokerSecurity::SaslPlaintext(self.credentials()?)),
            KafkaSecurity::SaslSsl => Ok(BrokerSecurity::SaslSsl(self.tls()?, self.credentials()?)),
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

    fn tls(&self) -> Result<BrokerTls, BrokerConfigError> {
        match self.section()? {
            Some((name, section)) => Ok(section.tls(name)?),
            None => Ok(BrokerTls::default()),
        }
    }

    fn credentials(&self) -> Result<BrokerCredentials, BrokerConfigError> {
        let missing = || BrokerConfigError::MissingSection {
            owner: self.owner.to_owned(),
            name: "NAME".into(),
        };
        let (name, section) = self.section()?.ok_or_else(missing)?;
        let mechanism = self.mechanism()?;
        if mechanism == SaslMechanism::OAuthBearer {
            return Ok(BrokerCredentials::Token(Box::new(self.token_login(name, section)?)));
        }
        let (username, password) = self.username_and_password(name, section)?;
        Ok(BrokerCredentials::Password { mechanism, username, password })
    }

    fn username_and_password(
        &self,
        name: &str,
        section: &CredentialsSection,
    ) -> Result<(String, Secret), BrokerConfigError> {
        let missing_key = |key| BrokerConfigError::MissingKey {
            owner: self.owner.to_owned(),
            name: name.into(),
            key,
        };
        let username = section.username(name)?.ok_or_else(|| missing_key("username"))?;
        let password = section.password(name)?.ok_or_else(|| missing_key("password_file"))?;
        Ok((username, Secret(password)))
    }

    fn token_login(
        &self,
        name: &str,
        section: &CredentialsSection,
    ) -> Result<TokenLogin, BrokerConfigError> {
        let source = match (&section.token_file, &section.token_url, &section.aws_region) {
            (Some(path), None, None) => TokenSource::File(path.clone()),
            (None, Some(token_url), None) => {
                let (client_id, client_secret) = self.username_and_password(name, section)?;
                TokenSource::ClientCredentials(ClientCredentials {
                    token_url: token_url.clone(),
                    client_id,
                    client_secret,
                    scope: section.scope.clone(),
                    ca_file: section.ca_file.clone(),
                })
            }
            (None, None, Some(aws_region)) => TokenSource::Msk { aws_region: aws_region.clone() },
            _ => {
                let owner = self.owner.to_owned();
                return Err(BrokerConfigError::TokenSource { owner, name: name.into() });
            }
        };
        let extensions = section.token_extensions.iter().map(|extension| {
            extension.split_once('=').map(|(key, value)| (key.to_owned(), value.to_owned()))
        });
        let extensions: Option<Vec<_>> = extensions.collect();
        let extensions =
            extensions.ok_or_else(|| BrokerConfigError::TokenExtension { name: name.into() })?;
        Ok(TokenLogin { source, extensions })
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
            replication: None,
            compression: None,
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
        if BrokerSecurity::Ssl(BrokerTls::default()).is_supported() {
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
        let credentials = BrokerCredentials::Password {
            mechanism: SaslMechanism::ScramSha512,
            username: "atoll".into(),
            password: Secret("s3 cret".into()),
        };
        let authority =
            BrokerTls { ca_file: Some(dir.path().join("ca.pem")), client_certificate: None };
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
    fn oauthbearer_needs_exactly_one_source_of_tokens() {
        let kafka = KafkaConfig { mechanism: Some("OAUTHBEARER".into()), ..sasl("sasl_plaintext") };
        let security = |section: &str| {
            let settings = config_with_credentials(Some(toml::from_str(section).unwrap()));
            resolve(&kafka, &settings).map(|brokers| brokers.security)
        };
        let login = TokenLogin {
            source: TokenSource::Msk { aws_region: "eu-west-1".into() },
            extensions: vec![("pool".into(), "a=b".into())],
        };
        assert_eq!(
            security("aws_region = 'eu-west-1'\ntoken_extensions = ['pool=a=b']"),
            Ok(BrokerSecurity::SaslPlaintext(BrokerCredentials::Token(Box::new(login))))
        );
        for (section, expected) in [
            ("", "needs exactly one of"),
            ("token_file = '/token'\naws_region = 'eu-west-1'", "needs exactly one of"),
            ("token_url = 'https://login.example/token'", "has no username"),
            ("token_file = '/token'\ntoken_extensions = ['pool']", "is not KEY=VALUE"),
        ] {
            let error = security(section).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn node_does_not_start_with_an_incomplete_token_login() {
        let section = toml::from_str("token_url = 'https://login.example/token'").unwrap();
        let mut settings = config_with_credentials(Some(section));
        let brokers = "brokers = ['kafka:9093']\nsecurity = 'sasl_ssl'\nmechanism = 'OAUTHBEARER'\ncredentials = 'kafka-eu'";
        settings.kafka.insert("shop".into(), toml::from_str(brokers).unwrap());
        let error = crate::check_settings(&settings).unwrap_err().to_string();
        assert!(error.contains("has no username"), "{error}");
    }

    #[test]
    fn client_certificate_needs_its_key() {
        let dir = tempfile::tempdir().unwrap();
        let certificate = dir.path().join("client.pem");
        fs::write(&certificate, "-----BEGIN CERTIFICATE-----\n").unwrap();
        for (key_file, expected) in
            [(None, "needs a key_file"), (Some(certificate.clone()), "has no PEM private key")]
        {
            let certificate_file = Some(certificate.clone());
            let section =
                CredentialsSection { certificate_file, key_file, ..CredentialsSection::default() };
            let error = section.check("eu").unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn key_must_match_its_certificate() {
        let dir = tempfile::tempdir().unwrap();
        let file = |name: &str, text: String| {
            fs::write(dir.path().join(name), text).unwrap();
            Some(dir.path().join(name))
        };
        let [own, other] =
            [(); 2].map(|()| peer::security::CertificateAuthority::generate().unwrap());
        let check = |key| {
            let section = CredentialsSection {
                certificate_file: file("client.pem", own.certificate().unwrap()),
                key_file: file("client.key", key),
                ..CredentialsSection::default()
            };
            section.check("eu").map_err(|error| error.to_string())
        };
        assert_eq!(check(own.key_pem()), Ok(()));
        let error = check(other.key_pem()).unwrap_err();
        assert!(
            error.starts_with("credentials.eu.key_file") && error.contains("does not match"),
            "{error}"
        );
    }

    #[test]
    fn compression_comes_from_the_region() {
        let settings = config_with_credentials(None);
        let kafka = KafkaConfig { compression: Some("gzip".into()), ..sasl("plaintext") };
        assert_eq!(resolve(&kafka, &settings).unwrap().compression, KafkaCompression::Gzip);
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
