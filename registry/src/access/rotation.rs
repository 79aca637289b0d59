//! Replaces the certificate authority in steps, so that all nodes trust each other throughout.
//!
//! ```text
//! Complete ──▸ Requested ──▸ Trusting ──▸ Signing ──▸ Complete
//!              old signs     old signs    new signs   new signs
//!                            both trusted both trusted
//! ```
//!
//! Each node renews its credentials at each step. The next step is proposed only when all have, so
//! no two nodes are more than one step apart.

use super::AccessControl;
use proto::reason::{ErrorReason, RequestError};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// Clients may still trust the authority of this many rotations ago. TLS libraries refuse long chains.
const MAX_CROSS_CERTIFICATES: usize = 4;

/// The state of the present rotation, or what the earlier ones have left. Certificates are PEM.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AuthorityRotation {
    /// Rises whenever nodes need other credentials.
    pub step: u64,
    pub phase: RotationPhase,
    /// The key of each authority, signed by its predecessor, the newest first. With them, clients and
    /// join tokens that know only an earlier authority still verify a node. Nodes ignore them.
    pub cross_certificates: Vec<Arc<str>>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum RotationPhase {
    #[default]
    Complete,
    /// The leader of the global group has to create a key.
    Requested,
    /// Nodes also trust the next authority, and voters fetch its key.
    Trusting { next: Arc<str>, cross_certificate: Arc<str> },
    /// The new authority signs, and nodes still trust the previous one.
    Signing { previous: Arc<str> },
}

/// A change of the rotation. `step` is the one that the proposer saw.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum RotationChange {
    /// Asks for a rotation, unless one is in progress.
    Request,
    /// Names the next authority. It may replace one that has signed nothing, and whose key is lost.
    Begin { step: u64, next: Arc<str>, cross_certificate: Arc<str> },
    /// Enters the next phase, because all nodes have the credentials of `step`.
    Advance { step: u64 },
}

impl AuthorityRotation {
    /// Whether no rotation was ever requested.
    pub fn is_unused(&self) -> bool {
        *self == Self::default()
    }
}

impl AccessControl {
    /// The certificates that nodes trust. The first one belongs to the authority that signs.
    pub fn trusted_authorities(&self) -> impl Iterator<Item = &str> {
        let other = match &self.rotation.phase {
            RotationPhase::Complete | RotationPhase::Requested => None,
            RotationPhase::Trusting { next: other, .. }
            | RotationPhase::Signing { previous: other } => Some(other),
        };
        self.authority.iter().chain(other).map(AsRef::as_ref)
    }

    pub(crate) fn rotate_authority(
        &mut self,
        change: RotationChange,
    ) -> Result<Vec<String>, RequestError> {
        let Some(authority) = &mut self.authority else {
            let message = "this cluster is open, so it has no certificate authority";
            return Err(RequestError::new(ErrorReason::IncompatibleChange, message));
        };
        let rotation = &mut self.rotation;
        let (phase, description) = match (change, rotation.phase.clone()) {
            (RotationChange::Request, RotationPhase::Complete) => {
                rotation.phase = RotationPhase::Requested;
                return Ok(vec!["begin to replace the certificate authority".into()]);
            }
            (
                RotationChange::Begin { step, next, cross_certificate },
                RotationPhase::Requested | RotationPhase::Trusting { .. },
            ) if step == rotation.step => (
                RotationPhase::Trusting { next, cross_certificate },
                "trust a new certificate authority",
            ),
            (
                RotationChange::Advance { step },
                RotationPhase::Trusting { next, cross_certificate },
            ) if step == rotation.step => {
                rotation.cross_certificates.insert(0, cross_certificate);
                rotation.cross_certificates.truncate(MAX_CROSS_CERTIFICATES);
                let previous = std::mem::replace(authority, next);
                (RotationPhase::Signing { previous }, "sign with the new certificate authority")
            }
            (RotationChange::Advance { step }, RotationPhase::Signing { .. })
                if step == rotation.step =>
            {
                (RotationPhase::Complete, "stop trusting the previous certificate authority")
            }
            // A repeated request, or a proposal of an earlier leader.
            _ => return Ok(Vec::new()),
        };
        rotation.phase = phase;
        rotation.step += 1;
        Ok(vec![description.into()])
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use RotationChange::{Advance, Request};

    fn begin(step: u64, next: &str) -> RotationChange {
        let cross_certificate = format!("cross {next}").into();
        RotationChange::Begin { step, next: next.into(), cross_certificate }
    }

    /// Returns the trusted authorities after the change.
    fn change(access: &mut AccessControl, change: RotationChange) -> String {
        access.rotate_authority(change).unwrap();
        access.trusted_authorities().collect::<Vec<_>>().join(" ")
    }

    fn secured() -> AccessControl {
        AccessControl { authority: Some("a".into()), ..AccessControl::default() }
    }

    #[test]
    fn signer_of_each_step_is_trusted_in_the_steps_beside_it() {
        let access = &mut secured();
        let steps = [Request, begin(0, "b"), Advance { step: 1 }, Advance { step: 2 }];
        assert_eq!(steps.map(|step| change(access, step)), ["a", "a b", "b a", "b"]);
        assert_eq!(access.rotation.cross_certificates, ["cross b".into()]);
    }

    #[test]
    fn late_proposals_skip_no_step_and_replace_no_signer() {
        let access = &mut secured();
        assert_eq!(change(access, begin(0, "x")), "a");
        change(access, Request);
        change(access, begin(0, "lost"));
        assert_eq!(change(access, begin(1, "b")), "a b");
        for late in [Request, begin(1, "x"), Advance { step: 1 }] {
            assert_eq!(change(access, late), "a b");
        }
        change(access, Advance { step: 2 });
        for late in [Request, begin(3, "x"), Advance { step: 2 }] {
            assert_eq!(change(access, late), "b a");
        }
    }

    #[test]
    fn only_the_newest_cross_certificates_stay() {
        let access = &mut secured();
        for (step, name) in (0..).step_by(3).zip(["b", "c", "d", "e", "f"]) {
            let second = Advance { step: step + 1 };
            let third = Advance { step: step + 2 };
            for next in [Request, begin(step, name), second, third] {
                change(access, next);
            }
        }
        assert_eq!(access.rotation.cross_certificates.join(","), "cross f,cross e,cross d,cross c");
    }
}
