//! Renews a member's credentials before they expire, when its addresses change, and at each step of a
//! rotation. It also gives the node the authority's keys while it is a voter.

use super::{
    CertificateIssuer, FORWARD_TIMEOUT, FetchAuthorityKey, RenewCertificate, certificate_request,
    rotation::RotationDriver,
};
use crate::{config::NodeConfig, storage::NodeStorage};
use anyhow::ensure;
use metadata::region_directory::peer_address;
use peer::security::{
    AuthorityKeys, CERTIFICATE_LIFETIME, CertificateRequest, NodeCredentials, NodeIdentity, NodeKey,
};
use proto::id::NodeId;
use registry::access::RotationPhase;
use runtime::workers::record_error;
use std::{sync::Weak, time::Duration};
use tokio::time::timeout;

/// How often the node checks whether it needs new credentials or the authority's key.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The same during a rotation.
const ROTATION_CHECK_INTERVAL: Duration = Duration::from_secs(1);

impl CertificateIssuer {
    /// Runs for as long as the node does. This task alone changes the node's keys, so it also takes the
    /// steps of a rotation.
    pub async fn run_renewal(self, storage: Weak<dyn NodeStorage>, settings: NodeConfig) {
        let mut registries = self.global.watch();
        let mut driver = RotationDriver::new(&self);
        loop {
            let rotation = self.global.latest().access.rotation.clone();
            let interval = if self.is_rotated() { CHECK_INTERVAL } else { ROTATION_CHECK_INTERVAL };
            let _ = timeout(
                interval,
                registries.wait_for(|registry| registry.access.rotation != rotation),
            )
            .await;
            let Some(storage) = storage.upgrade() else {
                return;
            };
            let results = [
                self.update_keys(&*storage).await,
                self.renew_if_needed(&*storage, &settings).await,
                driver.take_step(&*storage).await,
            ];
            for reason in results.into_iter().filter_map(Result::err) {
                // As text, so that the worker's status does not repeat the causes.
                record_error(reason.to_string());
                tracing::warn!(%reason, "the node's credentials could not be updated; retrying");
            }
        }
    }

    /// Whether no rotation is in progress, and this node has the credentials of the last one.
    fn is_rotated(&self) -> bool {
        let rotation = &self.global.latest().access.rotation;
        rotation.phase == RotationPhase::Complete
            && rotation.step == self.me.security.rotation_step()
    }

    async fn renew_if_needed(
        &self,
        storage: &dyn NodeStorage,
        settings: &NodeConfig,
    ) -> anyhow::Result<()> {
        let Some(NodeIdentity { credentials, .. }) = NodeIdentity::load(storage)? else {
            return Ok(());
        };
        let step = self.global.latest().access.rotation.step.max(credentials.rotation_step);
        // Whoever has stolen the authority's key has this node's too, and certificates are public.
        let key = if credentials.rotation_step == step {
            NodeKey::load_or_create(storage)?
        } else {
            NodeKey::generate()?
        };
        let request = certificate_request(&key, self.me.node, settings);
        // After a change of addresses in the settings, clients need a certificate for the new ones.
        if !credentials.needs_renewal(self.clock.now().wall_millis())
            && credentials.names == request.names
            && credentials.rotation_step == step
        {
            return Ok(());
        }
        let renewed = self.renew(&request).await?;
        ensure!(renewed.rotation_step >= step, "the node that signs lags behind the rotation");
        self.me.security.use_identity(&NodeIdentity::save(storage, &key, renewed)?, &self.clock)?;
        tracing::info!("the node's certificate was renewed");
        Ok(())
    }

    async fn renew(&self, request: &CertificateRequest) -> anyhow::Result<NodeCredentials> {
        if self.can_sign() {
            return self.issue_credentials(request, CERTIFICATE_LIFETIME);
        }
        // Node 0 stands for no caller, so the request is forwarded even if this node is a voter.
        Ok(self.forward_to_voters(NodeId(0), &RenewCertificate(request.clone())).await?)
    }

    /// Deletes the keys of replaced authorities, and fetches those that a voter lacks.
    async fn update_keys(&self, storage: &dyn NodeStorage) -> anyhow::Result<()> {
        let keys = self.signing.keys();
        let mut trusted = AuthorityKeys::default();
        let registry = self.global.latest();
        trusted.add_trusted(&keys, &registry.access);
        let is_unchanged = || self.global.latest().access.rotation == registry.access.rotation;
        if self.is_rotated() && is_unchanged() && trusted.count() < keys.count() {
            self.signing.save(trusted, storage)?;
        }
        if !self.can_sign() && self.global.voters().contains_key(&self.me.node) {
            self.fetch_keys(storage).await?;
        }
        Ok(())
    }

    async fn fetch_keys(&self, storage: &dyn NodeStorage) -> anyhow::Result<()> {
        // A voter that is drained may lose its vote before any other one has fetched the key. It still
        // has the key if the drain is cancelled.
        let mut signers = self.global.voters();
        let others = self.region_directory.others().into_iter();
        let own_region = self.region_directory.members_of(self.region_directory.region());
        for region in others.chain(own_region) {
            let possible_voters = region.members.values().filter(|member| member.can_vote);
            signers.extend(possible_voters.map(|member| peer_address(member)));
        }
        signers.remove(&self.me.node);
        let mut keys = self.signing.keys();
        for (node, peer) in signers {
            self.mesh.suggest_address(node, &peer.address);
            let Ok(pem) = self.mesh.call(node, &FetchAuthorityKey, FORWARD_TIMEOUT).await else {
                continue;
            };
            let count = keys.count();
            keys.add_trusted(&AuthorityKeys::from_pem(&pem)?, &self.global.latest().access);
            if keys.count() > count {
                self.signing.save(keys.clone(), storage)?;
                tracing::info!("this node is a voter and has received the authority's key");
            }
            if self.can_sign() {
                break;
            }
        }
        Ok(())
    }
}
