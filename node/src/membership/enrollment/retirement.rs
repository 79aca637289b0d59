//! Gives up the id and the certificate of a gateway that stops, so that no copy of them lets anybody in.
//!
//! The gateway must be able to start again, so it does this only if its join token admits a new node.

use super::{EnrollmentRequest, certificate_request, client::read_token};
use crate::{components::Components, config::NodeConfig, node::Node, storage::NodeStorage};
use anyhow::{Context as _, bail};
use futures::{StreamExt as _, stream::FuturesUnordered};
use metadata::group::MetadataGroup;
use peer::{
    ClusterMembership, LocalNode, call_address,
    security::{JoinToken, NodeKey, PeerSecurity},
};
use proto::{
    format::ClusterFormat,
    id::{NodeId, ProcessRunId},
};
use registry::{Registry, RegistryCommand, RegistryOutcome, RegistryRequest, access::TokenPurpose};
use std::time::Duration;

/// How long each of the two calls may delay the stop.
const CALL_TIMEOUT: Duration = Duration::from_secs(3);

/// What a gateway needs to retire, after its other parts have stopped.
pub struct GatewayRetirement {
    settings: NodeConfig,
    components: Components,
}

impl GatewayRetirement {
    /// Returns `None` for a node that stores rows or may vote.
    pub fn new(node: &Node) -> Option<Self> {
        let Node { settings, components, .. } = node;
        let is_gateway = settings.node.is_stateless();
        is_gateway.then(|| Self { settings: settings.clone(), components: components.clone() })
    }

    /// Retires a gateway that has left its region, unless it has no reusable join token.
    pub async fn run(
        &self,
        global: &MetadataGroup<Registry>,
        storage: &dyn NodeStorage,
    ) -> anyhow::Result<()> {
        let Some(token) = self.find_reusable_token(&global.latest())? else {
            return Ok(());
        };
        self.check_can_join(&token).await?;
        let node = storage.node();
        // In the other order, a crash would leave a gateway that restarts with a refused id.
        storage.forget_identity()?;
        let command = RegistryCommand {
            idempotency_key: None,
            author: format!("node {node}"),
            at_millis: self.components.clock.now().wall_millis(),
            request: RegistryRequest::RetireGateway { node },
        };
        if let RegistryOutcome::Refused { refusals, .. } =
            global.propose(&command, CALL_TIMEOUT).await?.outcome
        {
            let reasons: Vec<_> = refusals.into_iter().map(|refusal| refusal.message).collect();
            bail!(reasons.join("; "));
        }
        tracing::info!(%node, "this gateway gave up its certificate; it will join again as a new node");
        Ok(())
    }

    fn find_reusable_token(&self, registry: &Registry) -> anyhow::Result<Option<JoinToken>> {
        let file = self.settings.cluster.join_token_file.as_ref();
        let Some(file) = file.filter(|_| registry.format >= ClusterFormat::SAFE_DEFAULTS) else {
            return Ok(None);
        };
        Ok(read_token(file, &drop)?.filter(|token| {
            let known = registry.access.tokens.get(&token.secret.id());
            known.is_some_and(|known| matches!(known.purpose, TokenPurpose::JoinMany(_)))
        }))
    }

    /// Asks the seeds for a certificate as the next start will, but for a key that is discarded. The
    /// token or the seeds may be outdated, because a member needs neither.
    async fn check_can_join(&self, token: &JoinToken) -> anyhow::Result<()> {
        let Self { settings, components } = self;
        let stranger = LocalNode {
            cluster: ClusterMembership::default(),
            node: NodeId(components.entropy.id()),
            process_run: ProcessRunId(components.entropy.id()),
            security: PeerSecurity::default(),
        };
        stranger.security.trust_authority(token.cluster, &token.authority, &components.clock)?;
        let request = EnrollmentRequest {
            token: token.secret.text(),
            asks: certificate_request(&NodeKey::generate()?, stranger.node, settings),
            earlier: None,
            region: settings.node.region.to_string(),
            is_stateless: true,
        };
        let mut calls = FuturesUnordered::new();
        for seed in &settings.cluster.seeds {
            calls.push(call_address(&*components.network, &stranger, seed, &request, CALL_TIMEOUT));
        }
        let mut refusal = None;
        while let Some(response) = calls.next().await {
            match response {
                Ok(_) => return Ok(()),
                Err(error) => refusal = Some(error),
            }
        }
        bail!("no seed would let it join again: {}", refusal.context("cluster.seeds is empty")?)
    }
}
