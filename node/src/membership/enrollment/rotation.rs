//! Takes the steps of the authority's rotation, on the leader of the global group. The registry has the
//! phases ([`RotationPhase`]).

use super::{CertificateIssuer, PROPOSE_TIMEOUT};
use crate::{membership::survey::Survey, storage::NodeStorage};
use anyhow::Context as _;
use peer::security::CertificateAuthority;
use registry::{
    RegistryCommand, RegistryRequest,
    access::{AccessControl, RotationChange, RotationPhase},
};
use std::time::Duration;
use tokio::time::Instant;

/// The least time of a step. Within it, a node that has just received a certificate registers, so that
/// the survey includes it, and listeners for clients load their new certificates.
const MIN_STEP_TIME: Duration = Duration::from_secs(6);

pub(super) struct RotationDriver<'a> {
    issuer: &'a CertificateIssuer,
    /// The newest step, and when this node has first seen it.
    step: (u64, Instant),
}

impl<'a> RotationDriver<'a> {
    pub(super) fn new(issuer: &'a CertificateIssuer) -> Self {
        Self { issuer, step: (issuer.global.latest().access.rotation.step, Instant::now()) }
    }

    /// Proposes the next step if all nodes have completed this one.
    pub(super) async fn take_step(&mut self, storage: &dyn NodeStorage) -> anyhow::Result<()> {
        let CertificateIssuer { global, clock, .. } = self.issuer;
        let registry = global.latest();
        let access = &registry.access;
        let step = registry.access.rotation.step;
        if self.step.0 != step {
            self.step = (step, Instant::now());
        }
        if !global.status().is_leader || self.step.1.elapsed() < MIN_STEP_TIME {
            return Ok(());
        }
        let change = match access.rotation.phase {
            RotationPhase::Complete => return Ok(()),
            // The previous leader has failed before any other voter had the new key.
            RotationPhase::Trusting { .. } if !self.issuer.can_sign() => {
                self.begin(access, storage)?
            }
            _ if self.has_laggards(step).await => return Ok(()),
            RotationPhase::Requested => self.begin(access, storage)?,
            RotationPhase::Trusting { .. } | RotationPhase::Signing { .. } => {
                RotationChange::Advance { step }
            }
        };
        let command = RegistryCommand {
            idempotency_key: None,
            author: "atoll".into(),
            at_millis: clock.now().wall_millis(),
            request: RegistryRequest::RotateAuthority { change },
        };
        global.propose(&command, PROPOSE_TIMEOUT).await?;
        Ok(())
    }

    async fn has_laggards(&self, step: u64) -> bool {
        let CertificateIssuer { global, region_directory, mesh, signing, .. } = self.issuer.clone();
        let survey = Survey { global, region_directory, mesh, signing };
        !survey.find_older_credentials(step).await.all().is_empty()
    }

    /// Creates the next authority. Its key is on disk before any node trusts it.
    fn begin(
        &self,
        access: &AccessControl,
        storage: &dyn NodeStorage,
    ) -> anyhow::Result<RotationChange> {
        let mut keys = self.issuer.signing.keys();
        let present = access.authority.as_deref().and_then(|certificate| keys.find(certificate));
        let present =
            present.context("the leader of the global group lacks the authority's key")?;
        let next = CertificateAuthority::generate()?;
        let change = RotationChange::Begin {
            step: access.rotation.step,
            next: next.certificate()?.into(),
            cross_certificate: present.cross_sign(&next)?.into(),
        };
        keys.add(next);
        self.issuer.signing.save(keys, storage)?;
        Ok(change)
    }
}
