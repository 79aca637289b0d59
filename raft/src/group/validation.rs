//! Keeps a member that restarts with an older volume from breaking promises that it has forgotten.
//! Pure.
//!
//! Such a member may have voted in a later term, and acknowledged more entries, than its disk says.
//! It cannot tell, so every member that restarts first asks the other voters for their votes and
//! logs: each of its promises was made to one of them. Until then it neither votes nor follows.
//! Afterwards it acts as if it had the highest of these votes and the longest of these logs.
//!
//! A member whose disk names no other voter has nobody to ask, although the group may have grown
//! since. It does not lead until its node has [confirmed](OnlyVoterState) that.
//!
//! A member without a log has nobody to ask either. If a candidate counts it as a voter, it has either
//! just been added or lost its log, so it lets the other voters decide first. Afterwards it supports
//! only the longest log that candidates show it.
//!
//! A voter may be gone for good. So a majority waits only for [`SILENT_VOTER_TIMEOUT`], and then
//! trusts its disks, as Raft does (`docs/internals/metadata.md`).

use super::{
    network::MemberDescription,
    types::{LogId, PeerAddress, Vote},
};
use proto::id::NodeId;
use std::{cmp::Ordering, collections::BTreeMap, time::Duration};

/// How long a majority waits for the other voters, and for a candidate with the longest log.
pub(super) const SILENT_VOTER_TIMEOUT: Duration = Duration::from_secs(10);

/// What is known of a restarted member that is the only voter according to its disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum OnlyVoterState {
    /// Its node is asking other nodes.
    Unconfirmed,
    /// The group has continued without it. It learns the voters from the leader.
    Outdated,
    /// It may lead, but accepts no commands until it has the newest state of the other nodes.
    Resuming,
}

/// What a member knows about the promises of its earlier runs. All times are relative to its start.
#[derive(Debug)]
pub(super) struct VoterValidation {
    node: NodeId,
    /// The latest description of each voter that has responded, this member included.
    descriptions: BTreeMap<NodeId, MemberDescription>,
    /// Since when a majority has responded.
    majority_since: Option<Duration>,
    validated_at: Option<Duration>,
    /// The longest log of a recent candidate, and when that candidate last asked.
    best_candidate: Option<(Option<LogId>, Duration)>,
    /// `None` if the member has other voters, or has resumed.
    pub(super) only_voter: Option<OnlyVoterState>,
}

impl VoterValidation {
    /// A member that has never run made no promises.
    pub(super) fn new(node: NodeId, is_restart: bool) -> Self {
        Self {
            node,
            descriptions: BTreeMap::new(),
            majority_since: None,
            validated_at: (!is_restart).then_some(Duration::ZERO),
            best_candidate: None,
            only_voter: None,
        }
    }

    pub(super) const fn is_validated(&self) -> bool {
        self.validated_at.is_some()
    }

    pub(super) fn record(&mut self, member: NodeId, description: MemberDescription) {
        if !self.is_validated() {
            self.descriptions.insert(member, description);
        }
    }

    /// The voters according to the longest known log.
    fn voters(&self) -> impl Iterator<Item = (&NodeId, &PeerAddress)> {
        let newest = self.descriptions.values().max_by_key(|one| one.last_log);
        newest.into_iter().flat_map(|newest| &newest.voters)
    }

    /// The other voters.
    pub(super) fn peers(&self) -> Vec<(NodeId, PeerAddress)> {
        self.voters()
            .filter(|(node, _)| **node != self.node)
            .map(|(node, peer)| (*node, peer.clone()))
            .collect()
    }

    /// The voters that have not responded.
    pub(super) fn silent_voters(&self) -> Vec<NodeId> {
        self.voters()
            .map(|(node, _)| *node)
            .filter(|node| !self.descriptions.contains_key(node))
            .collect()
    }

    /// Ends the validation if enough voters have responded. Returns whether it has ended.
    pub(super) fn try_finish(&mut self, now: Duration) -> bool {
        let voters = self.voters().count();
        let silent = self.silent_voters().len();
        if !self.peers().is_empty() {
            self.only_voter = None;
        }
        if !self.is_validated() && self.only_voter.is_none() && 2 * silent < voters {
            let majority_since = *self.majority_since.get_or_insert(now);
            if silent == 0 || now >= majority_since + SILENT_VOTER_TIMEOUT {
                self.validated_at = Some(now);
            }
        }
        self.is_validated()
    }

    /// Ends the validation because an operator has accepted the loss of all other voters.
    pub(super) fn trust_disk(&mut self) {
        *self = Self::new(self.node, false);
    }

    /// Records that another member has a later term or a longer log.
    pub(super) fn record_newer_member(&mut self) {
        if self.only_voter == Some(OnlyVoterState::Unconfirmed) {
            self.only_voter = Some(OnlyVoterState::Outdated);
        }
    }

    /// Whether the member may acknowledge entries. One that knows none of the present voters can only
    /// learn from a leader whom to ask.
    pub(super) fn may_follow(&self) -> bool {
        self.is_validated()
            || self.voters().next().is_none()
            || self.only_voter == Some(OnlyVoterState::Outdated)
    }

    /// The highest vote that this member may have cast.
    pub(super) fn highest_vote(&self) -> Option<Vote> {
        let votes = self.descriptions.values().filter_map(|one| one.vote);
        let by_leader = |one: &Vote, other: &Vote| one.leader_id.partial_cmp(&other.leader_id);
        votes.max_by(|one, other| by_leader(one, other).unwrap_or(Ordering::Equal))
    }

    /// Records that a candidate with this last entry asks for a vote or a pre-vote.
    pub(super) fn record_candidate(&mut self, last_log: Option<LogId>, now: Duration) {
        if !self.knows_better_candidate(last_log, now) {
            self.best_candidate = Some((last_log, now));
        }
    }

    /// A candidate that no longer asks may be gone for good, like a silent voter.
    fn knows_better_candidate(&self, last_log: Option<LogId>, now: Duration) -> bool {
        self.best_candidate.is_some_and(|(best, asked_at)| {
            best > last_log && now < asked_at + SILENT_VOTER_TIMEOUT
        })
    }

    /// Whether the member may vote for a candidate with this last entry, which may be itself.
    pub(super) fn may_support(
        &self,
        last_log: Option<LogId>,
        own_last_log: Option<LogId>,
        now: Duration,
    ) -> bool {
        // A group that has never had a leader has only the entry with index 0.
        let may_have_lost_log =
            own_last_log.is_none() && last_log.is_some_and(|last| last.index > 0);
        self.validated_at.is_some_and(|validated_at| {
            self.descriptions.values().map(|one| one.last_log).all(|log| log <= last_log)
                && !may_have_lost_log
                || now >= validated_at + SILENT_VOTER_TIMEOUT
                    && !self.knows_better_candidate(last_log, now)
        })
    }
}
