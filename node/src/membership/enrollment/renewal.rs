//! Renews a member's credentials before they expire or when its addresses change, and fetches the
//! authority's key once the node is a voter.

use super::{CertificateIssuer, FetchAuthorityKey, RenewCertificate, certificate_request};
use crate::{config::NodeConfig, storage::NodeStorage};
use anyhow::ensure;
use peer::security::{
    CertificateAuthority, CertificateRequest, NodeCredentials, NodeIdentity, save_authority,
};
use proto::id::NodeId;
use raft::group::PeerAddress;
use runtime::workers::record_error;
use std::{
    sync::{Arc, Weak},
    time::Duration,
};
use tokio::time::sleep;

/// How often the node checks whether it needs new credentials and whether it needs the
/// authority's key.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

impl CertificateIssuer {
    /// Renews the node's credentials for as long as it runs, and fetches the authority's key if the
    /// node is a voter.
    pub async fn run_renewal(self, storage: Weak<dyn NodeStorage>, settings: NodeConfig) {
        loop {
            sleep(CHECK_INTERVAL).await;
            let Some(storage) = storage.upgrade() else {
                return;
            };
            if let Err(reason) = self.renew_if_needed(&*storage, &settings).await {
                // As text, so that the worker's status does not repeat the causes.
                record_error(reason.to_string());
                tracing::warn!(%reason, "the node's certificate could not be renewed; retrying");
            }
        }
    }

    async fn renew_if_needed(
        &self,
        storage: &dyn NodeStorage,
        settings: &NodeConfig,
    ) -> anyhow::Result<()> {
        let identity = NodeIdentity::load(storage)?;
        let Some(identity) = identity else {
            return Ok(());
        };
        if self.signing.authority().is_none() && self.global.voters().contains_key(&self.me.node) {
            self.fetch_authority(storage, &identity).await;
        }
        let now = self.clock.now().wall_millis();
        let request = certificate_request(storage, self.me.node, settings)?;
        // After a change of addresses in the settings, clients need a certificate for the new ones.
        if !identity.credentials.needs_renewal(now) && identity.credentials.names == request.names {
            return Ok(());
        }
        let credentials = self.renew(&request).await?;
        let renewed = NodeIdentity::save(storage, credentials)?;
        let result = self.me.security.use_identity(&renewed, &self.clock);
        tracing::info!("the node's certificate was renewed");
        Ok(result?)
    }

    async fn renew(&self, request: &CertificateRequest) -> anyhow::Result<NodeCredentials> {
        if let Some(authority) = self.signing.authority() {
            return self.issue_credentials(&authority, request);
        }

        // Node 0 stands for no caller, so the request is forwarded even if this node is a voter.
        Ok(self.forward_to_voters(NodeId(0), &RenewCertificate(request.clone())).await?)
    }

    /// Fetches the authority's key from another voter. Refuses the key if it did not sign this
    /// node's credentials.
    async fn fetch_authority(&self, storage: &dyn NodeStorage, identity: &NodeIdentity) {
        // A voter that is drained may lose its vote before any other one has fetched the key. It still
        // has the key if the drain is cancelled.
        let mut signers = self.global.voters();
        let others = self.region_directory.others().into_iter();
        let own_region = self.region_directory.members_of(self.region_directory.region());
        for region in others.chain(own_region) {
            let possible_voters = region.members.values().filter(|member| member.can_vote);
            signers.extend(possible_voters.map(|member| {
                let address = member.addresses.peer.clone();
                (member.node, PeerAddress { address, location: member.zone.clone() })
            }));
        }
        let response = self.call_in_turn(&signers, &FetchAuthorityKey).await;
        let fetched = response.map_err(anyhow::Error::from).and_then(|pem| {
            let authority = CertificateAuthority::from_key_pem(&pem)?;
            ensure!(
                authority.has_signed(&identity.credentials),
                "the key belongs to another authority"
            );
            save_authority(storage, &authority)?;
            *self.signing.0.write() = Some(Arc::new(authority));
            Ok(())
        });
        match fetched {
            Ok(()) => tracing::info!("this node is a voter and has received the authority's key"),
            Err(reason) => {
                tracing::debug!(%reason, "the authority's key could not be fetched; retrying");
            }
        }
    }
}
