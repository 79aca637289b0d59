//! Checks whether the leader that a voter follows still has a majority. Followers that reach a
//! leader without a majority cannot notice it. Only the leader itself knows, so this check calls
//! it.

use super::{MetadataGroup, STATUS_WAIT, StateQuery};
use proto::id::Revision;
use raft::{group::RaftGroupStatus, state_machine::StateMachine};
use std::time::Duration;
use transport::components::wait_for_next_period;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

impl<S: StateMachine> MetadataGroup<S> {
    /// Records the term of a leader that has lost its majority.
    pub(super) async fn monitor_majority(self) {
        let Some(member) = &self.0.member else {
            return;
        };
        let has_other_leader =
            |status: &RaftGroupStatus| status.leader.is_some_and(|leader| leader != self.0.me);
        loop {
            wait_for_next_period(CHECK_INTERVAL).await;
            member.wait_for_status(STATUS_WAIT, has_other_leader).await;
            let term = self.find_term_without_majority().await;
            *self.0.term_without_majority.lock() = term;
        }
    }

    async fn find_term_without_majority(&self) -> Option<u64> {
        let status = self.0.member.as_ref()?.status();
        let leader = status.leader.filter(|leader| *leader != self.0.me)?;
        let query = StateQuery {
            // Only the leader is of interest; the state arrives through Raft.
            known: Revision(u64::MAX),
            wait: Duration::ZERO,
            timeout: CHECK_INTERVAL,
        };
        // If the leader does not answer, an election replaces it.
        let (group_info, _) = self.query_peer(leader, query).await?;
        (group_info.leader.is_none() && group_info.term == status.term).then_some(status.term)
    }
}
