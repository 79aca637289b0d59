//! Issues certificates to the nodes of a secured cluster.
//!
//! A node that joins sends a join token to a seed. A node with the key of the certificate authority
//! checks the token, has the global group bind it to that node unless it is reusable, and signs the certificate.
//! Members renew their certificates with the certificate that they have. The voters of the global
//! group all have the authority's key, so that the cluster survives the loss of one.

mod client;
mod decommissioned_regions;
mod departed_gateways;
mod renewal;
mod retirement;
mod rotation;

pub use client::{certificate_request, load_credentials, request_credentials, run_reenrollment};
pub use retirement::GatewayRetirement;

use crate::{start_error::NodeRemovedError, storage::NodeStorage};
use anyhow::{Context as _, bail, ensure};
use async_trait::async_trait;
use futures::future::join_all;
use metadata::{group::MetadataGroup, region_directory::RegionDirectory};
use parking_lot::RwLock;
use peer::{
    Call, Dispatcher, Handler, Json, LocalNode, Mesh, PeerHandlerError, TrafficClass,
    security::{
        AuthorityKeys, CERTIFICATE_LIFETIME, CertificateRequest, CredentialsError, NodeCredentials,
        PreviousCertificate, public_key_bytes,
    },
};
use proto::{
    environment::Clock,
    id::{ClusterId, NodeId},
};
use raft::{group::PeerAddress, placement::Placement};
use registry::{
    Registry, RegistryCommand, RegistryOutcome, RegistryRequest,
    access::{JoinScope, JoinedNode, TokenPurpose, TokenSecret},
};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, sync::Arc, time::Duration};

/// How long a voter may take to answer a forwarded request. Several voters may be called in turn.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(8);
/// How long the binding of a join token to a node waits for a quorum.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(6);
/// How long a node may take to say whether it has the authority's key.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the certificate lasts with which a gateway joins. Only a member can renew it, so a
/// gateway that never registers, and that no region would lock out, soon loses its access.
const FIRST_GATEWAY_LIFETIME: Duration = Duration::from_hours(1);
const NO_KEY: &str = "this node does not have the authority's key";

/// The request of a node that joins.
#[derive(Debug, Serialize, Deserialize)]
pub struct EnrollmentRequest {
    token: String,
    /// The certificate that the node requests.
    asks: CertificateRequest,
    /// The last certificate of a member that rejoins, and when it was signed.
    #[serde(default)]
    earlier: Option<(String, u64)>,
    /// The node's region, as its settings say.
    #[serde(default)]
    region: String,
    #[serde(default)]
    is_stateless: bool,
}

impl EnrollmentRequest {
    fn check_scope(&self, JoinScope { region, is_for_gateways }: &JoinScope) -> anyhow::Result<()> {
        ensure!(
            region.as_str() == self.region,
            "the join token is for region {region}, not for {:?}; correct node.region, or use another token",
            self.region
        );
        ensure!(
            self.is_stateless || !is_for_gateways,
            "the join token is for gateways; set node.roles = [\"gateway\"], or use another token"
        );
        Ok(())
    }
}

/// The keys that this node signs certificates with. Clones share them.
#[derive(Clone)]
pub struct SigningAuthority(Arc<RwLock<AuthorityKeys>>);

impl SigningAuthority {
    pub fn load(storage: &dyn NodeStorage) -> Result<Self, CredentialsError> {
        Ok(Self(Arc::new(RwLock::new(AuthorityKeys::load(storage)?))))
    }

    pub fn keys(&self) -> AuthorityKeys {
        self.0.read().clone()
    }

    fn save(&self, keys: AuthorityKeys, storage: &dyn NodeStorage) -> Result<(), CredentialsError> {
        keys.save(storage)?;
        *self.0.write() = keys;
        Ok(())
    }
}

/// Signs certificates, or forwards the request to a node that can.
#[derive(Clone)]
pub struct CertificateIssuer {
    pub me: LocalNode,
    /// The registry, which has the join tokens.
    pub global: MetadataGroup<Registry>,
    /// The members of this region.
    pub regional: MetadataGroup<Placement>,
    /// The members of other regions.
    pub region_directory: RegionDirectory,
    /// The connections to the nodes that can sign.
    pub mesh: Arc<Mesh>,
    pub clock: Arc<dyn Clock>,
    /// The authority's key.
    pub signing: SigningAuthority,
}

impl Call for EnrollmentRequest {
    const NUMBER: u8 = 20;
    const CLASS: TrafficClass = TrafficClass::Metadata;
    type Response = NodeCredentials;
    type Encoding = Json;
}

#[async_trait]
impl Handler<EnrollmentRequest> for CertificateIssuer {
    async fn call(
        &self,
        from: NodeId,
        enrollment: EnrollmentRequest,
    ) -> Result<NodeCredentials, PeerHandlerError> {
        if !self.can_sign() {
            return self.forward_to_voters(from, &enrollment).await;
        }

        self.use_join_token(&enrollment)
            .await
            .map_err(|error| PeerHandlerError(error.to_string()))?;
        let lifetime =
            if enrollment.is_stateless { FIRST_GATEWAY_LIFETIME } else { CERTIFICATE_LIFETIME };
        self.sign(&enrollment.asks, lifetime)
    }
}

/// Renews the caller's credentials.
#[derive(Serialize, Deserialize)]
struct RenewCertificate(CertificateRequest);

impl Call for RenewCertificate {
    const NUMBER: u8 = 21;
    const CLASS: TrafficClass = TrafficClass::Metadata;
    type Response = NodeCredentials;
    type Encoding = Json;
}

#[async_trait]
impl Handler<RenewCertificate> for CertificateIssuer {
    async fn call(
        &self,
        from: NodeId,
        RenewCertificate(request): RenewCertificate,
    ) -> Result<NodeCredentials, PeerHandlerError> {
        if request.node != from {
            return Err(PeerHandlerError(format!(
                "node {from} requested a certificate for node {}",
                request.node
            )));
        }
        if self.is_removed(from) {
            return Err(PeerHandlerError(format!("node {from} is no longer a member")));
        }
        self.sign(&request, CERTIFICATE_LIFETIME)
    }
}

/// Fetches the certificate authority's keys, as PEM. Only voters of the global group receive them.
#[derive(Serialize, Deserialize)]
struct FetchAuthorityKey;

impl Call for FetchAuthorityKey {
    const NUMBER: u8 = 22;
    const CLASS: TrafficClass = TrafficClass::Metadata;
    type Response = String;
    type Encoding = Json;
}

#[async_trait]
impl Handler<FetchAuthorityKey> for CertificateIssuer {
    async fn call(&self, from: NodeId, _: FetchAuthorityKey) -> Result<String, PeerHandlerError> {
        if !self.me.security.has_certificate() || !self.global.voters().contains_key(&from) {
            return Err(PeerHandlerError(
                "only voters of the global group receive the authority's key".into(),
            ));
        }
        let keys = Some(self.signing.keys()).filter(|keys| keys.count() > 0);
        Ok(keys.ok_or_else(|| PeerHandlerError(NO_KEY.into()))?.to_pem())
    }
}

/// Asks whether the callee has the certificate authority's key.
#[derive(Serialize, Deserialize)]
struct ProbeAuthorityKey;

impl Call for ProbeAuthorityKey {
    const NUMBER: u8 = 40;
    const CLASS: TrafficClass = TrafficClass::Metadata;
    type Response = bool;
    type Encoding = Json;
}

#[async_trait]
impl Handler<ProbeAuthorityKey> for CertificateIssuer {
    async fn call(&self, _: NodeId, _: ProbeAuthorityKey) -> Result<bool, PeerHandlerError> {
        Ok(self.can_sign())
    }
}

/// Whether one of `nodes` answers that it has the authority's key.
pub async fn has_authority_key(mesh: &Mesh, nodes: &BTreeMap<NodeId, PeerAddress>) -> bool {
    let calls = nodes.iter().map(|(node, peer)| {
        mesh.suggest_address(*node, &peer.address);
        mesh.call(*node, &ProbeAuthorityKey, PROBE_TIMEOUT)
    });
    join_all(calls).await.contains(&Ok(true))
}

impl CertificateIssuer {
    /// Answers the calls of nodes that need a certificate or the authority's key.
    pub fn register(&self, peers: &Dispatcher) {
        peers.register::<EnrollmentRequest>(self.clone());
        peers.register::<RenewCertificate>(self.clone());
        peers.register::<FetchAuthorityKey>(self.clone());
        peers.register::<ProbeAuthorityKey>(self.clone());
    }

    fn can_sign(&self) -> bool {
        self.signing.keys().can_issue(&self.global.latest().access)
    }

    fn sign(
        &self,
        request: &CertificateRequest,
        lifetime: Duration,
    ) -> Result<NodeCredentials, PeerHandlerError> {
        let credentials = self
            .issue_credentials(request, lifetime)
            .map_err(|error| PeerHandlerError(error.to_string()))?;

        tracing::info!(node = %request.node, "signed a node's certificate");
        Ok(credentials)
    }

    fn issue_credentials(
        &self,
        request: &CertificateRequest,
        lifetime: Duration,
    ) -> anyhow::Result<NodeCredentials> {
        if self.has_removal_record(request.node) {
            bail!(NodeRemovedError(request.node));
        }
        let cluster = self.me.cluster.cluster().context("this node belongs to no cluster yet")?;
        let now = self.clock.now().wall_millis();
        let registry = self.global.latest();
        Ok(self.signing.keys().issue_credentials(
            &registry.access,
            cluster,
            request,
            now,
            lifetime,
        )?)
    }

    /// Calls the other voters until one succeeds. The request of a voter is not forwarded again.
    async fn forward_to_voters<C: Call>(
        &self,
        from: NodeId,
        call: &C,
    ) -> Result<C::Response, PeerHandlerError> {
        let voters = self.global.voters();
        if voters.contains_key(&from) {
            return Err(PeerHandlerError("this node cannot sign certificates".into()));
        }
        let mut last_error =
            PeerHandlerError("this node knows no other node that can sign certificates yet".into());
        for (node, peer) in voters.iter().filter(|(node, _)| **node != self.me.node) {
            self.mesh.suggest_address(*node, &peer.address);
            match self.mesh.call(*node, call, FORWARD_TIMEOUT).await {
                Ok(response) => return Ok(response),
                Err(error) => last_error = PeerHandlerError(error.to_string()),
            }
        }
        Err(last_error)
    }

    /// Whether a joining node may use its node id. A join token admits a new node. It must not let
    /// the node take the id of an existing one, which may be a voter with more access.
    fn may_use_node_id(
        &self,
        registry: &Registry,
        cluster: ClusterId,
        enrollment: &EnrollmentRequest,
    ) -> bool {
        let request = &enrollment.asks;
        let mut same_id = registry
            .access
            .tokens
            .values()
            .filter_map(|token| token.joined_node())
            .filter(|joined| joined.node == request.node);
        let has_first_key = same_id.next().map(|joined| joined.public_key == request.public_key);
        let is_member = self.global.voters().contains_key(&request.node)
            || self.regional.latest().nodes.contains_key(&request.node)
            || self.region_directory.find_remote_node(request.node).is_some()
            || request.node == self.me.node;
        // A rotation replaces the keys of all members, because the first ones may have been stolen.
        let is_rotated = is_member && registry.access.rotation.step > 0;
        has_first_key.map_or(!is_member, |has_key| has_key && !is_rotated)
            || has_valid_previous_certificate(
                registry,
                cluster,
                request,
                enrollment.earlier.as_ref(),
            )
    }

    /// Whether a node was removed from the cluster. A removal in another region reaches the registry
    /// later, so a node also counts as removed if the members of all regions are known and it is none of them.
    fn is_removed(&self, node: NodeId) -> bool {
        if self.has_removal_record(node) {
            return true;
        }
        let is_in_this_region = self.regional.latest().nodes.contains_key(&node);
        self.region_directory.is_complete()
            && !is_in_this_region
            && self.region_directory.find_remote_node(node).is_none()
    }

    fn has_removal_record(&self, node: NodeId) -> bool {
        let registry = self.global.latest();
        self.regional.latest().removed_nodes.contains(&node)
            || registry.access.removed_nodes.contains(&node)
            || registry.access.retired_gateways.contains_key(&node)
    }

    /// Checks the join token of a node, and binds one that is not reusable to that node in the registry.
    async fn use_join_token(&self, enrollment: &EnrollmentRequest) -> anyhow::Result<()> {
        let cluster = self.me.cluster.cluster().context("this node belongs to no cluster yet")?;
        let secret = TokenSecret::parse(&enrollment.token)?;
        let registry = self.global.latest();
        let token = registry.access.tokens.get(&secret.id());
        let token = token.filter(|token| secret.matches(&token.hash, cluster));
        let token = token.filter(|token| !matches!(token.purpose, TokenPurpose::Access(_)));
        let unknown = "the join token is unknown or revoked; create another one";
        let token = token.context(unknown)?;
        ensure!(
            self.may_use_node_id(&registry, cluster, enrollment),
            "node {} is already a member, and the caller has neither its key nor its last certificate; empty the caller's \
                 data directory, so that it joins as a new node",
            enrollment.asks.node
        );
        if let TokenPurpose::JoinMany(scope) = &token.purpose {
            let is_expired = token.is_expired(self.clock.now().wall_millis());
            ensure!(!is_expired, "the join token has expired; create another one");
            return enrollment.check_scope(scope);
        }
        let joined_node = JoinedNode {
            node: enrollment.asks.node,
            public_key: enrollment.asks.public_key.clone(),
        };
        let command = RegistryCommand {
            idempotency_key: None,
            author: format!("node {}", enrollment.asks.node),
            at_millis: self.clock.now().wall_millis(),
            request: RegistryRequest::UseJoinToken { id: token.id, node: joined_node },
        };
        let applied = self.global.propose(&command, PROPOSE_TIMEOUT).await?;
        match applied.outcome {
            RegistryOutcome::Done { .. } => Ok(()),
            RegistryOutcome::Refused { refusals, .. } => {
                let reasons: Vec<_> =
                    refusals.iter().map(|request_error| request_error.message.as_str()).collect();
                bail!(reasons.join("; "))
            }
        }
    }
}

/// Whether `previous` is a certificate that the authority signed for the same node and key.
/// `previous` has the certificate and the time of its signature.
fn has_valid_previous_certificate(
    registry: &Registry,
    cluster: ClusterId,
    request: &CertificateRequest,
    previous: Option<&(String, u64)>,
) -> bool {
    let check = || {
        let (certificate, at_millis) = previous?;
        let key = public_key_bytes(&request.public_key)?;
        let authorities: String = registry.access.trusted_authorities().collect();
        let previous = PreviousCertificate { certificate, at_millis: *at_millis };
        Some(previous.is_signed_by(&authorities, cluster, request.node, &key))
    };
    check().unwrap_or(false)
}
