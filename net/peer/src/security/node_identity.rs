//! The identity of a node in a secure cluster: its key pair and the credentials that the authority
//! issued.

use super::CERTIFICATE_LIFETIME;
use data_encoding::{HEXLOWER, HEXLOWER_PERMISSIVE};
use net::tls::{CredentialsError, credentials_error};
use proto::id::{ClusterId, NodeId};
use rcgen::{KeyPair, PKCS_ECDSA_P256_SHA256, PublicKeyData as _};
use serde::{Deserialize, Serialize};
use std::io;

/// The secret with the node's private key.
const KEY: &str = "node.key";
/// The secret with the node's credentials.
const IDENTITY: &str = "identity.json";
/// The secrets with which a node proves who it is.
pub const OWN_SECRETS: [&str; 2] = [IDENTITY, KEY];

/// The authority's certificate, for administrators who give it to clients. The registry has it as
/// well.
pub const AUTHORITY: &str = "authority.pem";

/// The credentials that the authority issues to a node.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeCredentials {
    pub cluster: ClusterId,
    /// The certificates of the trusted authorities, as PEM: two during a rotation.
    pub authority: String,
    /// The node's certificate and the cross certificates of earlier authorities, as PEM.
    pub certificate: String,
    /// The names that the node requested for clients.
    pub names: Vec<String>,
    /// When the certificate expires.
    pub not_after_millis: u64,
    /// When the authority signed the certificate.
    pub signed_at_millis: u64,
    /// The key that authenticates gossip, as hexadecimal digits.
    pub gossip: String,
    /// The key that other nodes may use for gossip during a rotation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub other_gossip: Option<String>,
    /// The step of the authority's rotation in which these credentials were issued.
    #[serde(default)]
    pub rotation_step: u64,
}

/// Where a node keeps its secrets. Other users of the machine cannot read them.
pub trait SecretStore {
    /// Returns `None` if the secret does not exist.
    fn secret(&self, name: &str) -> io::Result<Option<String>>;

    /// Writes or replaces a secret.
    fn write_secret(&self, name: &str, text: &str) -> io::Result<()>;
}

/// A node's private key and credentials.
#[derive(Clone)]
pub struct NodeIdentity {
    /// The private key, as PEM.
    pub key: String,
    pub credentials: NodeCredentials,
}

/// The content of [`IDENTITY`]. It has the key too, so that one write replaces both.
#[derive(Serialize)]
struct StoredIdentity<'a> {
    #[serde(flatten)]
    credentials: &'a NodeCredentials,
    key: &'a str,
}

/// Read by itself, because serde cannot read the cluster's id from a flattened struct.
#[derive(Deserialize)]
struct StoredKey {
    key: String,
}

impl NodeIdentity {
    /// Loads the identity from `storage`. Returns `None` if the node has not joined a secure
    /// cluster yet.
    pub fn load(storage: &dyn SecretStore) -> Result<Option<Self>, CredentialsError> {
        let read = |name| storage.secret(name).map_err(credentials_error("read a secret"));
        let Some(stored) = read(IDENTITY)? else {
            return Ok(None);
        };
        let parsed = serde_json::from_str(&stored)
            .and_then(|credentials| Ok((credentials, serde_json::from_str(&stored)?)));
        let (credentials, StoredKey { key }) =
            parsed.map_err(credentials_error("read the node's credentials"))?;
        Ok(Some(Self { key, credentials }))
    }

    /// Saves new credentials with the key that they were issued for.
    pub fn save(
        storage: &dyn SecretStore,
        key: &NodeKey,
        credentials: NodeCredentials,
    ) -> Result<Self, CredentialsError> {
        let key = key.0.serialize_pem();
        let stored = StoredIdentity { credentials: &credentials, key: &key };
        let json = serde_json::to_string(&stored).expect("credentials serialize to JSON");
        let write = |name, text: &str| {
            storage.write_secret(name, text).map_err(credentials_error("write a secret"))
        };
        write(AUTHORITY, &credentials.authority)?;
        write(IDENTITY, &json)?;
        write(KEY, &key)?;
        Ok(Self { key, credentials })
    }
}

/// The key pair of a node. The first one is saved before its use, so that a node that repeats a request
/// after a crash is recognised.
pub struct NodeKey(KeyPair);

impl NodeKey {
    /// Creates a key that is not saved.
    pub fn generate() -> Result<Self, CredentialsError> {
        generate_key().map(Self).map_err(credentials_error("create the node's key"))
    }

    /// Loads the key from `storage`, or creates it there.
    pub fn load_or_create(storage: &dyn SecretStore) -> Result<Self, CredentialsError> {
        let saved = match NodeIdentity::load(storage)? {
            Some(identity) => Some(identity.key),
            None => storage.secret(KEY).map_err(credentials_error("read a secret"))?,
        };
        if let Some(pem) = saved {
            let key = KeyPair::from_pem(&pem).map_err(credentials_error("read the node's key"))?;
            return Ok(Self(key));
        }
        let key = Self::generate()?;
        let written = storage.write_secret(KEY, &key.0.serialize_pem());
        written.map_err(credentials_error("write a secret"))?;
        Ok(key)
    }

    /// The public key, as hexadecimal digits.
    pub fn public_key_hex(&self) -> String {
        HEXLOWER.encode(self.0.der_bytes())
    }
}

/// Creates a key pair. Returns the private key as PEM and the public key as hexadecimal digits.
#[cfg(test)]
pub(crate) fn generate_key_pair() -> Result<(String, String), CredentialsError> {
    let key = generate_key().map_err(credentials_error("create a key"))?;
    Ok((key.serialize_pem(), HEXLOWER.encode(key.der_bytes())))
}

impl NodeCredentials {
    /// Whether the certificate has expired.
    pub fn is_expired(&self, now_millis: u64) -> bool {
        now_millis >= self.not_after_millis
    }

    /// Whether at most a third of a member's full validity remains. That is always true of the short
    /// certificate with which a gateway joins.
    pub fn needs_renewal(&self, now_millis: u64) -> bool {
        now_millis + CERTIFICATE_LIFETIME.as_millis() as u64 / 3 >= self.not_after_millis
    }
}

/// A node's request for a certificate.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct CertificateRequest {
    pub node: NodeId,
    /// The node's public key, as hexadecimal digits.
    pub public_key: String,
    /// The host names and addresses under which clients reach the node.
    pub names: Vec<String>,
}

/// Decodes a public key from hexadecimal digits. Returns `None` if it is not an uncompressed P-256
/// point.
pub fn public_key_bytes(digits: &str) -> Option<Vec<u8>> {
    decode_hex(digits).filter(|bytes| bytes.len() == 65 && bytes[0] == 4)
}

/// Nodes exchange their public keys without the name of the curve, so all keys must use the same one.
pub(super) fn generate_key() -> Result<KeyPair, rcgen::Error> {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)
}

pub(super) fn decode_hex(digits: &str) -> Option<Vec<u8>> {
    HEXLOWER_PERMISSIVE.decode(digits.as_bytes()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_are_renewed_when_ten_days_remain() {
        const DAY: u64 = 24 * 3_600_000;
        let credentials = NodeCredentials {
            cluster: ClusterId(1),
            authority: String::new(),
            certificate: String::new(),
            names: Vec::new(),
            not_after_millis: 30 * DAY,
            signed_at_millis: 0,
            gossip: String::new(),
            other_gossip: None,
            rotation_step: 0,
        };
        for (now, due) in [(0, false), (20 * DAY - 1, false), (20 * DAY, true), (40 * DAY, true)] {
            assert_eq!(credentials.needs_renewal(now), due, "{now}");
        }
        assert!(!credentials.is_expired(30 * DAY - 1) && credentials.is_expired(30 * DAY));
    }
}
