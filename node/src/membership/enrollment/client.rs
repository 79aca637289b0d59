//! Obtains the credentials of this node: loads them from its storage, or requests them from a seed
//! with a join token.

use super::EnrollmentRequest;
use crate::{
    components::Components, config::NodeConfig, start_error::StartError, storage::NodeStorage,
};
use anyhow::{Context as _, anyhow};
use peer::{
    ClusterMembership, LocalNode, call_address,
    security::{
        CertificateRequest, JoinToken, NodeIdentity, NodeKey, PeerSecurity,
        load_authority_certificate,
    },
};
use proto::{environment::Clock, id::NodeId};
use runtime::workers::record_error;
use std::{
    fmt::Display,
    io,
    path::Path,
    sync::{Arc, Weak},
    time::Duration,
};
use tokio::time::sleep;

/// How long a seed may take. It may have to call another node and the global group.
const ENROLLMENT_TIMEOUT: Duration = Duration::from_secs(10);
/// The pause before the seeds are called again.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The pause after a running node has asked for new credentials. Anybody can cause that.
const REENROLLMENT_INTERVAL: Duration = Duration::from_secs(10);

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

/// Builds the request for a certificate. It names the hosts at which clients reach this node.
pub fn certificate_request(
    key: &NodeKey,
    node: NodeId,
    settings: &NodeConfig,
) -> CertificateRequest {
    CertificateRequest { node, public_key: key.public_key_hex(), names: settings.host_names() }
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
    loop {
        if let Some(token) = read_token(file, &report)? {
            match enroll(settings, components, me, &token, storage).await? {
                Ok(identity) => {
                    return Ok(me.security.use_identity(&identity, &components.clock)?);
                }
                Err(refusals) => report(refusals),
            }
        }
        sleep(RETRY_INTERVAL).await;
    }
}

/// Asks the seeds for new credentials whenever other nodes no longer know the authority of this one's.
/// That happens to a gateway that was cut off and forgotten during a rotation. It also asks when the
/// certificate has expired, because a gateway may wait for its region longer than its first one lasts.
pub async fn run_reenrollment(
    (settings, components, me, storage): (NodeConfig, Components, LocalNode, Weak<dyn NodeStorage>),
) {
    loop {
        tokio::select! {
            biased;
            () = me.security.wait_until_authority_refused() => {}
            () = wait_until_expired(&me.security, &*components.clock) => {}
        }
        let attempt = async {
            let file = settings.cluster.join_token_file.as_ref();
            let file = file.context("cluster.join_token_file is not set")?;
            let token =
                read_token(file, &drop)?.context("cluster.join_token_file does not exist")?;
            let storage = storage.upgrade().context("the node is stopping")?;
            // The present credentials stay in use until there are better ones.
            let stranger = LocalNode {
                cluster: ClusterMembership::default(),
                security: PeerSecurity::default(),
                ..me.clone()
            };
            let identity = enroll(&settings, &components, &stranger, &token, &*storage).await?;
            if let Some(removal) = stranger.security.removed_nodes().find(me.node) {
                me.security.removed_nodes().insert(me.node, removal);
            }
            let identity = identity.map_err(anyhow::Error::msg)?;
            anyhow::Ok(me.security.use_identity(&identity, &components.clock)?)
        };
        if me.security.has_certificate() {
            attempt.await.unwrap_or_else(record_error);
        }
        sleep(REENROLLMENT_INTERVAL).await;
    }
}

async fn wait_until_expired(security: &PeerSecurity, clock: &dyn Clock) {
    while security
        .certificate_expiry_millis()
        .is_none_or(|expiry| clock.now().wall_millis() < expiry)
    {
        sleep(REENROLLMENT_INTERVAL).await;
    }
}

/// Reads the join token; `None` if the file does not exist yet.
pub(super) fn read_token(
    file: &Path,
    report: &impl Fn(String),
) -> anyhow::Result<Option<JoinToken>> {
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

/// Calls each seed once, and saves the credentials. The inner error says why each seed issued none.
async fn enroll(
    settings: &NodeConfig,
    components: &Components,
    caller: &LocalNode,
    token: &JoinToken,
    storage: &dyn NodeStorage,
) -> anyhow::Result<Result<NodeIdentity, String>> {
    if let Some(cluster) = storage.cluster()?.filter(|cluster| *cluster != token.cluster) {
        return Ok(Err(format!(
            "the join token is not for cluster {cluster} of the data directory"
        )));
    }
    let previous = NodeIdentity::load(storage)?.map(|identity| identity.credentials);
    let key = NodeKey::load_or_create(storage)?;
    let request = EnrollmentRequest {
        token: token.secret.text(),
        asks: certificate_request(&key, caller.node, settings),
        earlier: previous.map(|previous| (previous.certificate, previous.signed_at_millis)),
        region: settings.node.region.to_string(),
        is_stateless: settings.node.is_stateless(),
    };
    caller.security.trust_authority(token.cluster, &token.authority, &components.clock)?;
    let mut errors = Vec::new();
    for seed in &settings.cluster.seeds {
        match call_address(&*components.network, caller, seed, &request, ENROLLMENT_TIMEOUT).await {
            Ok((_, credentials)) if credentials.cluster == token.cluster => {
                return Ok(Ok(NodeIdentity::save(storage, &key, credentials)?));
            }
            Ok(_) => errors.push(format!("{seed}: its credentials belong to another cluster")),
            Err(error) => errors.push(format!("{seed}: {error}")),
        }
    }
    Ok(Err(errors.join("; ")))
}
