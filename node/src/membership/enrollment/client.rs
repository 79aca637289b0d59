//! Obtains the credentials of this node: loads them from its storage, or requests them from a seed
//! with a join token.

use super::EnrollmentRequest;
use crate::{
    components::Components, config::NodeConfig, start_error::StartError, storage::NodeStorage,
};
use anyhow::{Context as _, anyhow, bail};
use peer::{
    LocalNode, call_address,
    security::{
        CertificateRequest, CredentialsError, JoinToken, NodeCredentials, NodeIdentity, NodeKey,
        PeerSecurity, load_authority_certificate,
    },
};
use proto::{environment::Clock, id::NodeId};
use std::{fmt::Display, io, path::Path, sync::Arc, time::Duration};
use tokio::time::sleep;

/// How long a seed may take. It may have to call another node and the global group.
const ENROLLMENT_TIMEOUT: Duration = Duration::from_secs(10);
/// The pause before the seeds are called again.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Uses the credentials in `storage`. A member of a secured cluster whose credentials have expired
/// or are missing trusts only the authority until it has new ones.
pub fn load_credentials(
    security: &PeerSecurity,
    storage: &dyn NodeStorage,
    clock: &Arc<dyn Clock>,
) -> Result<(), StartError> {
    let cluster = storage.cluster()?;
    let Some(identity) = NodeIdentity::load(storage)? else {
        if let (Some(cluster), Some(authority)) = (cluster, load_authority_certificate(storage)?) {
            security.trust_authority_pem(cluster, &authority, clock)?;
        }
        return Ok(());
    };
    let credentials = &identity.credentials;
    if cluster.is_some_and(|cluster| cluster != credentials.cluster) {
        return Err(StartError::Setting(anyhow!(
            "secrets/identity.json belongs to cluster {}, but the data directory belongs to another one; restore both from the same node",
            credentials.cluster
        )));
    }
    if credentials.is_expired(clock.now().wall_millis()) {
        security.trust_authority_pem(credentials.cluster, &credentials.authority, clock)?;
    } else {
        security.use_identity(&identity, clock)?;
    }
    Ok(())
}

/// Builds the request for a certificate. It names the addresses where clients reach this node:
/// those that it listens on and those that it advertises.
pub fn certificate_request(
    storage: &dyn NodeStorage,
    node: NodeId,
    settings: &NodeConfig,
) -> Result<CertificateRequest, CredentialsError> {
    let key = NodeKey::load_or_create(storage)?;
    let (listen, advertise) = (&settings.listen, &settings.advertise);
    let host = |address: &String| {
        let host = address.rsplit_once(':').map_or(address.as_str(), |(host, _)| host);
        host.trim_matches(['[', ']']).to_owned()
    };
    let advertised = [&advertise.grpc, &advertise.http, &advertise.peer];
    let advertised = advertised.into_iter().flatten().map(host);
    let listening = [listen.grpc, listen.http].map(|address| address.ip());
    let mut names: Vec<String> = listening
        .iter()
        .filter(|ip| !ip.is_unspecified())
        .map(ToString::to_string)
        .chain(advertised)
        .collect();
    names.extend(["localhost".to_owned(), "127.0.0.1".to_owned()]);
    names.sort();
    names.dedup();
    Ok(CertificateRequest { node, public_key: key.public_key_hex(), names })
}

/// Requests credentials from the seeds with the join token of the settings, until one issues them.
/// Passes reasons for waiting to `report`.
pub async fn request_credentials(
    settings: &NodeConfig,
    components: &Components,
    me: &LocalNode,
    storage: &dyn NodeStorage,
    report: impl Fn(String),
) -> anyhow::Result<()> {
    let file = settings.cluster.join_token_file.as_ref();
    let file = file.context("cluster.join_token_file is not set")?;
    let request = certificate_request(storage, me.node, settings)?;
    let previous = NodeIdentity::load(storage)?;
    let previous = previous
        .map(|identity| (identity.credentials.certificate, identity.credentials.signed_at_millis));
    loop {
        if let Some(token) = read_token(file, &report)? {
            me.security.trust_authority(token.cluster, &token.authority, &components.clock)?;
            let enrollment = EnrollmentRequest {
                token: token.secret.text(),
                asks: request.clone(),
                earlier: previous.clone(),
            };
            match request_from_seeds(settings, components, me, &token, &enrollment).await {
                Ok(credentials) => {
                    let identity = NodeIdentity::save(storage, credentials)?;
                    return Ok(me.security.use_identity(&identity, &components.clock)?);
                }
                Err(error) => report(error.to_string()),
            }
        }
        sleep(RETRY_INTERVAL).await;
    }
}

/// Reads the join token; `None` if the file does not exist yet.
fn read_token(file: &Path, report: &impl Fn(String)) -> anyhow::Result<Option<JoinToken>> {
    let with_file =
        |reason: &dyn Display| anyhow!("cluster.join_token_file {}: {reason}", file.display());
    match std::fs::read_to_string(file) {
        Ok(text) => {
            let token = JoinToken::parse(&text);
            token.map(Some).map_err(|error| with_file(&error))
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            report(with_file(&"the file does not exist").to_string());
            Ok(None)
        }
        Err(error) => Err(with_file(&error)),
    }
}

/// Calls each seed once. The error says why each seed issued no credentials.
async fn request_from_seeds(
    settings: &NodeConfig,
    components: &Components,
    me: &LocalNode,
    token: &JoinToken,
    enrollment: &EnrollmentRequest,
) -> anyhow::Result<NodeCredentials> {
    let mut errors = Vec::new();
    for seed in &settings.cluster.seeds {
        match call_address(&*components.network, me, seed, enrollment, ENROLLMENT_TIMEOUT).await {
            Ok((_, credentials)) if token.trusts_issuer_of(&credentials) => return Ok(credentials),
            Ok(_) => errors.push(format!("{seed}: its credentials belong to another cluster")),
            Err(error) => errors.push(format!("{seed}: {error}")),
        }
    }
    bail!(errors.join("; "))
}
