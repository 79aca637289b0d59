//! A join token: a secret that lets a node join, and the authority's certificate. With the
//! certificate the node recognises the cluster, so that it reveals the secret to no one else.

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use proto::id::ClusterId;
use registry::access::TokenSecret;
use rustls::pki_types::CertificateDer;
use serde::{Deserialize, Serialize};

const PREFIX: &str = "atoll-join_";

pub struct JoinToken {
    pub secret: TokenSecret,
    pub cluster: ClusterId,
    /// The certificate of the cluster's authority.
    pub authority: CertificateDer<'static>,
}

/// The content of a token's text.
#[derive(Serialize, Deserialize)]
struct JoinTokenFields {
    secret: String,
    cluster: String,
    authority: String,
}

/// The text is not a join token.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("it is not a join token; create one with `atoll token create --role join`")]
pub struct JoinTokenError;

impl JoinToken {
    /// Encodes the token as text, which is shown only once.
    pub fn encode(&self) -> String {
        let fields = JoinTokenFields {
            secret: self.secret.text(),
            cluster: self.cluster.to_string(),
            authority: URL_SAFE_NO_PAD.encode(&self.authority),
        };
        let json = serde_json::to_vec(&fields).expect("the fields serialize to JSON");
        format!("{PREFIX}{}", URL_SAFE_NO_PAD.encode(json))
    }

    /// Parses the text of a token.
    pub fn parse(text: &str) -> Result<Self, JoinTokenError> {
        let decode = || {
            let json = URL_SAFE_NO_PAD.decode(text.trim().strip_prefix(PREFIX)?).ok()?;
            let fields: JoinTokenFields = serde_json::from_slice(&json).ok()?;
            Some(Self {
                secret: TokenSecret::parse(&fields.secret).ok()?,
                cluster: fields.cluster.parse().ok()?,
                authority: URL_SAFE_NO_PAD.decode(fields.authority).ok()?.into(),
            })
        };
        decode().ok_or(JoinTokenError)
    }

    /// Creates a token to join `cluster`, whose authority has the certificate `pem`.
    pub fn new(
        secret: TokenSecret,
        cluster: ClusterId,
        pem: &str,
    ) -> Result<Self, super::CredentialsError> {
        Ok(Self { secret, cluster, authority: super::peer_tls::parse_certificate(pem)? })
    }
}
