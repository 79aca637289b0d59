//! Rebuilds a group that has lost its majority for good, on an operator's command.
//!
//! The survivor gives itself entries as if a leader of a far later term had sent them. The first
//! makes it the only voter. It then wins an election alone, and commits its whole log. The upper
//! half of a term counts these rebuilds, so that former voters who return are recognized.

use super::RaftGroup;
use crate::group::{
    network::{MemberDescription, RaftMemberError, RaftRequest, RaftResponse},
    outcome::RaftGroupStatus,
    types::{EncodedCommand, EntryPayload, LogId, NO_NODE, PeerAddress, RaftEntry, Vote},
};
use anyhow::{Context as _, bail};
use openraft::{
    CommittedLeaderId, LogIdOptionExt as _, Membership,
    raft::{AppendEntriesRequest, AppendEntriesResponse},
};
use proto::state_machine::StateMachine;
use std::{collections::BTreeMap, iter};

/// The number of low bits of a term that count elections.
const ELECTION_BITS: u32 = 32;

impl<S: StateMachine> RaftGroup<S> {
    pub(super) fn describe(&self) -> MemberDescription {
        MemberDescription {
            last_log: self.elections.log.last(),
            vote: self.elections.log.vote(),
            revision: self.committed_state().state.revision(),
            voters: self.voters(),
        }
    }

    pub(super) async fn rebuild(
        &self,
        address: PeerAddress,
        commands: Vec<EncodedCommand>,
    ) -> anyhow::Result<()> {
        let limit = self.settings.max_command_bytes();
        if commands.iter().any(|command| command.0.len() > limit) {
            bail!("the newest metadata is larger than {limit} bytes");
        }
        let term = (self.rebuild_count() + 1) << ELECTION_BITS;
        let last = self.elections.log.last();
        let voters = BTreeMap::from([(self.node.0, address)]);
        let membership = Membership::new(vec![[self.node.0].into()], voters);
        let payloads = iter::once(EntryPayload::Membership(membership))
            .chain(commands.into_iter().map(EntryPayload::Normal));
        let to_entry = |(payload, index)| RaftEntry {
            log_id: LogId::new(CommittedLeaderId::new(term, NO_NODE), index),
            payload,
        };
        let request = AppendEntriesRequest {
            vote: Vote::new_committed(term, NO_NODE),
            prev_log_id: last,
            entries: payloads.zip(last.next_index()..).map(to_entry).collect(),
            leader_commit: None,
        };
        match self.raft.append_entries(request).await? {
            AppendEntriesResponse::Success => {}
            response => bail!("its log changed meanwhile: {response}"),
        }
        tracing::warn!(group = %self.id, "this node is the only voter of the rebuilt metadata group");
        self.elections.validation.lock().trust_disk();
        self.elections.elect().await;
        let has_applied_all = |status: &RaftGroupStatus| {
            status.is_leader && status.applied_index >= status.last_index
        };
        let applied = self.wait_for_status(super::FORWARDED_REQUEST_TIMEOUT, has_applied_all);
        applied.await.map(drop).context("it does not lead the group yet")
    }

    fn rebuild_count(&self) -> u64 {
        self.raft.metrics().borrow().current_term >> ELECTION_BITS
    }

    /// Refuses a leader or candidate from before the last rebuild. The usual response would tell it
    /// the new term, and a former majority could then elect a leader that overwrites this log.
    pub(super) fn refuse_former_group(&self, request: &RaftRequest) -> Option<RaftResponse> {
        let is_former = |vote: &Vote| vote.leader_id.term >> ELECTION_BITS < self.rebuild_count();
        match request {
            RaftRequest::Append(request) if is_former(&request.vote) => {
                Some(RaftResponse::Append(Err(RaftMemberError::Stopped)))
            }
            RaftRequest::Vote(request) if is_former(&request.vote) => {
                Some(RaftResponse::Vote(Err(RaftMemberError::Stopped)))
            }
            RaftRequest::Snapshot(request) if is_former(&request.vote) => {
                Some(RaftResponse::Snapshot(Err(RaftMemberError::Stopped)))
            }
            _ => None,
        }
    }
}
