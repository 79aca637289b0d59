//! Lets a member that has restarted as the only voter lead again, or keeps it from that because its
//! volume is from before the group grew.

use super::RaftGroup;
use crate::group::{
    network::MemberDescription, outcome::RaftGroupStatus, state_machine::encode_newer_state,
    validation::OnlyVoterState,
};
use proto::state_machine::StateMachine;
use std::time::Duration;

/// How long the only voter waits for its own election before it starts another one.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(10);

impl<S: StateMachine> RaftGroup<S> {
    /// Whether this member waits for [`Self::resume_as_only_voter`].
    pub fn needs_confirmation(&self) -> bool {
        self.elections.validation.lock().only_voter == Some(OnlyVoterState::Unconfirmed)
    }

    /// Whether this member's disk names it as the only voter, and that may be or is out of date.
    pub fn has_doubtful_voters(&self) -> bool {
        self.elections.validation.lock().only_voter.is_some()
    }

    /// Returns whether another member has a longer log with other voters. This member then only follows.
    pub fn compare_only_voter_with(&self, other: &MemberDescription) -> bool {
        let has_continued = other.last_log > self.elections.log.last()
            && other.voters.keys().any(|voter| *voter != self.node);
        if has_continued && self.needs_confirmation() {
            tracing::warn!(
                group = %self.id,
                "this node probably has a volume from when it was the only voter; it waits for a leader of the other voters"
            );
            self.elections.validation.lock().record_newer_member();
        }
        has_continued
    }

    /// Leads the group, if this member still [needs confirmation](Self::needs_confirmation).
    /// `newest` is the newest state that any node has. If the log ends before it, it replaces the state
    /// before any other command is accepted.
    pub async fn resume_as_only_voter(&self, newest: &S) {
        {
            let mut validation = self.elections.validation.lock();
            if validation.only_voter != Some(OnlyVoterState::Unconfirmed) {
                return;
            }
            validation.trust_disk();
            validation.only_voter = Some(OnlyVoterState::Resuming);
        }
        let has_applied_all = |status: &RaftGroupStatus| {
            status.is_leader && status.applied_index >= status.last_index
        };
        while self.status().stop_reason.is_none() {
            self.elections.elect().await;
            let applied = self.wait_for_status(ELECTION_TIMEOUT, has_applied_all);
            if applied.await.is_some() {
                break;
            }
        }
        let revision = self.committed_state().state.revision();
        if newest.revision() > revision {
            tracing::warn!(
                group = %self.id,
                %revision,
                newest = %newest.revision(),
                "another node has newer metadata than the only voter, which probably has an older copy of its volume; \
                 the group continues from the newer metadata"
            );
            let command = encode_newer_state(newest);
            let fits = command.0.len() <= self.settings.max_command_bytes();
            if !fits || self.raft.client_write(command).await.is_err() {
                // Any further command would fork the metadata.
                tracing::error!(group = %self.id, "the newer metadata could not be stored; put the newest volume back");
                return;
            }
        }
        self.elections.validation.lock().only_voter = None;
    }
}
