//! How connections to brokers are encrypted, and how a node proves who it is.

use crate::TokenLogin;
use rdkafka::ClientConfig;
use serde::{Deserialize, Serialize};
use std::{fmt, path::PathBuf};

/// The security protocol of connections to the brokers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BrokerSecurity {
    /// No encryption, no authentication.
    Plaintext,
    Ssl(BrokerTls),
    /// No encryption; authentication by SASL.
    SaslPlaintext(BrokerCredentials),
    /// TLS; authentication by SASL.
    SaslSsl(BrokerTls, BrokerCredentials),
}

/// The certificates of TLS connections.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct BrokerTls {
    /// The certificate authorities that sign the brokers' certificates. `None` means the machine's
    /// own list.
    pub ca_file: Option<PathBuf>,
    pub client_certificate: Option<ClientCertificate>,
}

/// The PEM files with which a node authenticates itself in mutual TLS.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClientCertificate {
    pub certificate_file: PathBuf,
    pub key_file: PathBuf,
}

/// What a node presents in SASL.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BrokerCredentials {
    Password { mechanism: SaslMechanism, username: String, password: Secret },
    Token(Box<TokenLogin>),
}

/// A password or a token. It is never printed.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(pub String);

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(hidden)")
    }
}

/// A SASL mechanism.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum SaslMechanism {
    /// Sends the password itself.
    #[serde(rename = "PLAIN")]
    Plain,
    #[serde(rename = "SCRAM-SHA-256")]
    ScramSha256,
    #[serde(rename = "SCRAM-SHA-512")]
    ScramSha512,
    /// Sends a token instead of a password.
    #[serde(rename = "OAUTHBEARER")]
    OAuthBearer,
}

impl SaslMechanism {
    pub const ALL: [Self; 4] =
        [Self::Plain, Self::ScramSha256, Self::ScramSha512, Self::OAuthBearer];

    /// The name in settings and in the registry.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Plain => "PLAIN",
            Self::ScramSha256 => "SCRAM-SHA-256",
            Self::ScramSha512 => "SCRAM-SHA-512",
            Self::OAuthBearer => "OAUTHBEARER",
        }
    }
}

impl BrokerSecurity {
    /// Whether this build can connect in this way. TLS, SCRAM and OAUTHBEARER need the feature
    /// `kafka-tls`.
    pub fn is_supported(&self) -> bool {
        let needs_openssl = match self {
            Self::Plaintext => false,
            Self::SaslPlaintext(credentials) => credentials.mechanism() != SaslMechanism::Plain,
            Self::Ssl(_) | Self::SaslSsl(..) => true,
        };
        !needs_openssl || cfg!(feature = "tls")
    }

    pub(crate) const fn credentials(&self) -> Option<&BrokerCredentials> {
        match self {
            Self::Plaintext | Self::Ssl(_) => None,
            Self::SaslPlaintext(credentials) | Self::SaslSsl(_, credentials) => Some(credentials),
        }
    }

    pub(crate) fn configure(&self, config: &mut ClientConfig) {
        let (protocol, tls) = match self {
            Self::Plaintext => ("plaintext", None),
            Self::Ssl(tls) => ("ssl", Some(tls)),
            Self::SaslPlaintext(_) => ("sasl_plaintext", None),
            Self::SaslSsl(tls, _) => ("sasl_ssl", Some(tls)),
        };
        config.set("security.protocol", protocol);
        if let Some(tls) = tls {
            tls.configure(config);
        }
        if let Some(credentials) = self.credentials() {
            credentials.configure(config);
        }
    }
}

impl BrokerTls {
    fn configure(&self, config: &mut ClientConfig) {
        let ca_file = self.ca_file.as_ref().map(|file| file.display().to_string());
        // With `probe`, the library searches the usual directories of all distributions.
        config.set("ssl.ca.location", ca_file.as_deref().unwrap_or("probe"));
        if let Some(ClientCertificate { certificate_file, key_file }) = &self.client_certificate {
            config
                .set("ssl.certificate.location", certificate_file.display().to_string())
                .set("ssl.key.location", key_file.display().to_string());
        }
    }
}

impl BrokerCredentials {
    const fn mechanism(&self) -> SaslMechanism {
        match self {
            Self::Password { mechanism, .. } => *mechanism,
            Self::Token(_) => SaslMechanism::OAuthBearer,
        }
    }

    fn configure(&self, config: &mut ClientConfig) {
        config.set("sasl.mechanism", self.mechanism().name());
        if let Self::Password { username, password, .. } = self {
            config.set("sasl.username", username).set("sasl.password", &password.0);
        }
    }
}
