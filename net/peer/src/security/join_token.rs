//! A join token: a secret that lets a node join, and the authority's certificate. With the
//! certificate the node recognises the cluster, so that it reveals the secret to no one else.

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use proto::id::ClusterId;
use registry::access::TokenSecret;
use rustls::pki_types::CertificateDer;
use serde::{Deserialize, Serialize};
use webpki::anchor_from_trusted_cert;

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
#[error("it is not a join token; create one for each node with `atoll token create --role join`")]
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

    /// Whether the token's authority issued `credentials`, for the token's cluster.
    pub fn trusts_issuer_of(&self, credentials: &super::NodeCredentials) -> bool {
        let Ok(issuer) = super::peer_tls::parse_certificate(&credentials.authority) else {
            return false;
        };
        // Compares name and key only: the authority signs its own certificate anew each time.
        let (authority, issuer) =
            (anchor_from_trusted_cert(&self.authority), anchor_from_trusted_cert(&issuer));
        credentials.cluster == self.cluster
            && authority.is_ok_and(|authority| issuer.is_ok_and(|issuer| issuer == authority))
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
