//! Creates and stores a cluster's certificate authority and its first token when the cluster is
//! initialized.

use super::{
    CertificateAuthority, FIRST_TOKEN,
    node_identity::{AUTHORITY, SecretStore},
    random_bits,
};
use net::tls::{CredentialsError, credentials_error};
use proto::id::{ClusterId, TokenId};
use registry::access::{
    AccessRole, AccessToken, ClusterSecurity, RoleGrant, TokenPurpose, TokenSecret,
};

/// The authority's private key. Only nodes that may sign have it.
pub(super) const AUTHORITY_KEY: &str = "authority.key";

/// Creates the authority of `cluster` and the first token, or loads those that an earlier attempt
/// left in `storage`. The token remains there as text until an administrator removes it.
pub fn create_authority(
    storage: &dyn SecretStore,
    cluster: ClusterId,
    at_millis: u64,
) -> Result<ClusterSecurity, CredentialsError> {
    let write = |name: &str, text: &str| {
        let written = storage.write_secret(name, text);
        written.map_err(credentials_error("write a secret"))
    };
    let read = |name: &str| storage.secret(name).map_err(credentials_error("read a secret"));
    let authority = match load_authority(storage)? {
        Some(authority) => authority,
        None => {
            let authority = CertificateAuthority::generate()?;
            save_authority(storage, &authority)?;
            authority
        }
    };
    let certificate = authority.certificate()?;
    write(AUTHORITY, &certificate)?;
    let first_token = match read(FIRST_TOKEN)? {
        Some(text) => {
            TokenSecret::parse(text.trim()).map_err(credentials_error("read the first token"))?
        }
        None => {
            let (id, bits) = (random_bits(), random_bits());
            let id = u64::from_le_bytes(*id.first_chunk().expect("256 bits have 64"));
            let secret = TokenSecret::new(TokenId(id), bits);
            write(FIRST_TOKEN, &format!("{}\n", secret.text()))?;
            secret
        }
    };
    Ok(ClusterSecurity {
        authority: certificate.into(),
        administrator: administrator(&first_token, cluster, at_millis),
    })
}

/// Loads the authority. Returns `None` if this node may not sign.
pub fn load_authority(
    storage: &dyn SecretStore,
) -> Result<Option<CertificateAuthority>, CredentialsError> {
    let pem = storage.secret(AUTHORITY_KEY).map_err(credentials_error("read a secret"))?;
    pem.map(|pem| CertificateAuthority::from_key_pem(&pem)).transpose()
}

/// Loads the authority's certificate. Every node that has received credentials has it.
pub fn load_authority_certificate(
    storage: &dyn SecretStore,
) -> Result<Option<String>, CredentialsError> {
    storage.secret(AUTHORITY).map_err(credentials_error("read a secret"))
}

/// Saves the authority's key, so that this node may sign.
pub fn save_authority(
    storage: &dyn SecretStore,
    authority: &CertificateAuthority,
) -> Result<(), CredentialsError> {
    let written = storage.write_secret(AUTHORITY_KEY, &authority.key_pem());
    written.map_err(credentials_error("write a secret"))
}

fn administrator(secret: &TokenSecret, cluster: ClusterId, at_millis: u64) -> AccessToken {
    AccessToken {
        id: secret.id(),
        hash: secret.hash(cluster),
        name: "first administrator".into(),
        purpose: TokenPurpose::Access(vec![RoleGrant { role: AccessRole::Admin, project: None }]),
        expires_at_millis: None,
        created_at_millis: at_millis,
        created_by: "atoll init".into(),
    }
}
