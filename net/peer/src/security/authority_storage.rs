//! Stores the keys of a cluster's certificate authority, and creates the first one with the first token
//! when the cluster is initialized.

use super::{
    CertificateAuthority, FIRST_TOKEN,
    node_identity::{AUTHORITY, CertificateRequest, NodeCredentials, SecretStore},
    random_bits,
};
use data_encoding::HEXLOWER;
use net::tls::{CredentialsError, credentials_error};
use proto::id::{ClusterId, TokenId};
use registry::access::{
    AccessControl, AccessRole, AccessToken, ClusterSecurity, RoleGrant, TokenPurpose, TokenSecret,
};
use std::{sync::Arc, time::Duration};

/// The secret with the [`AuthorityKeys`]. Only nodes that may sign have it.
pub const AUTHORITY_KEY: &str = "authority.key";

/// The private keys of the authority that a node has: none, one, or two during a rotation.
#[derive(Clone, Default)]
pub struct AuthorityKeys(Vec<Arc<CertificateAuthority>>);

impl AuthorityKeys {
    pub fn load(storage: &dyn SecretStore) -> Result<Self, CredentialsError> {
        let pem = storage.secret(AUTHORITY_KEY).map_err(credentials_error("read a secret"))?;
        Self::from_pem(&pem.unwrap_or_default())
    }

    pub fn save(&self, storage: &dyn SecretStore) -> Result<(), CredentialsError> {
        let written = storage.write_secret(AUTHORITY_KEY, &self.to_pem());
        written.map_err(credentials_error("write a secret"))
    }

    /// Parses keys in the format PKCS #8.
    pub fn from_pem(pem: &str) -> Result<Self, CredentialsError> {
        let keys = pem.trim().split_inclusive("-----END PRIVATE KEY-----");
        let keys = keys.map(|key| CertificateAuthority::from_key_pem(key).map(Arc::new));
        keys.collect::<Result<_, _>>().map(Self)
    }

    pub fn to_pem(&self) -> String {
        self.0.iter().map(|authority| authority.key_pem()).collect()
    }

    pub fn count(&self) -> usize {
        self.0.len()
    }

    pub fn add(&mut self, authority: CertificateAuthority) {
        self.0.push(Arc::new(authority));
    }

    /// Adds those of `others` that are missing here and that `access` trusts.
    pub fn add_trusted(&mut self, others: &Self, access: &AccessControl) {
        for certificate in access.trusted_authorities() {
            if self.find(certificate).is_none() {
                self.0.extend(others.find(certificate).cloned());
            }
        }
    }

    /// The authority whose certificate this is.
    pub fn find(&self, certificate: &str) -> Option<&Arc<CertificateAuthority>> {
        self.0.iter().find(|authority| authority.owns(certificate))
    }

    /// Whether these keys suffice to issue credentials in this state of the rotation.
    pub fn can_issue(&self, access: &AccessControl) -> bool {
        access.trusted_authorities().all(|certificate| self.find(certificate).is_some())
    }

    /// Issues the credentials of a node for this state of the rotation.
    pub fn issue_credentials(
        &self,
        access: &AccessControl,
        cluster: ClusterId,
        request: &CertificateRequest,
        at_millis: u64,
        lifetime: Duration,
    ) -> Result<NodeCredentials, CredentialsError> {
        let trusted: Option<Vec<_>> =
            access.trusted_authorities().map(|authority| self.find(authority)).collect();
        let Some([signer, others @ ..]) = trusted.as_deref() else {
            let reason = "the authority's key is not in secrets/";
            return Err(credentials_error("sign the node's certificate")(reason));
        };
        let issued = signer.issue_credentials(cluster, request, at_millis, lifetime)?;
        Ok(NodeCredentials {
            // The authority signs its certificate anew each time. All nodes get the registry's copy.
            authority: access.trusted_authorities().collect(),
            certificate: issued.certificate + &access.rotation.cross_certificates.concat(),
            other_gossip: others.first().map(|other| HEXLOWER.encode(&other.gossip_key())),
            rotation_step: access.rotation.step,
            ..issued
        })
    }
}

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
    let mut keys = AuthorityKeys::load(storage)?;
    if keys.0.is_empty() {
        keys.add(CertificateAuthority::generate()?);
        keys.save(storage)?;
    }
    let certificate = keys.0[0].certificate()?;
    write(AUTHORITY, &certificate)?;
    let first_token = match read(FIRST_TOKEN)? {
        Some(text) => {
            TokenSecret::parse(text.trim()).map_err(credentials_error("read the first token"))?
        }
        None => {
            let id = random_bits();
            let bits = random_bits();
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

/// Loads the authority's certificate. Every node that has received credentials has it.
pub fn load_authority_certificate(
    storage: &dyn SecretStore,
) -> Result<Option<String>, CredentialsError> {
    storage.secret(AUTHORITY).map_err(credentials_error("read a secret"))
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
