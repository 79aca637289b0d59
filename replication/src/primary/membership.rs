//! Grows and shrinks the in-sync set, one proposal at a time.
//!
//! Only the next configuration reveals the outcome of a proposal: a response may be lost, and a
//! copy of the proposal may still be in transit. Commits therefore wait for the acknowledgement of
//! a joining replica from its first proposal until another epoch begins. If it fails, the primary
//! proposes an epoch without it, and whichever proposal is committed first wins.

use super::{
    Primary,
    open::{assign_timestamps, epoch_entry},
    peer::{JoinProgress, Peer, TimestampBoundSource},
};
use crate::{
    configuration::{ConfigProposal, MemberRole, ReplicaSetConfig},
    context::{MonotonicMicros, StepContext},
    effect::{InvariantViolation, ReplicaEffect},
    replica_core::ReplicaCore,
};
use proto::id::{Position, ReplicaId};

impl Primary {
    /// Whether a replica is joining, and still so far behind that no commit waits for it.
    pub(crate) fn is_copying_to(&self, member: ReplicaId) -> bool {
        self.peers
            .get(&member)
            .is_some_and(|peer| peer.role == MemberRole::Joining && !peer.is_required())
    }

    /// The members of the in-sync set that do not respond or make no progress.
    pub(super) fn failed_in_sync_members(&self, now: MonotonicMicros) -> Vec<ReplicaId> {
        let is_failed_member =
            |peer: &&Peer| peer.role == MemberRole::InSync && peer.is_failed(now);
        self.peers.values().filter(is_failed_member).map(|peer| peer.member).collect()
    }

    /// Proposes the next change of the in-sync set, at limited intervals.
    pub(super) fn propose(
        &mut self,
        core: &ReplicaCore,
        ctx: &StepContext<'_>,
        effects: &mut Vec<ReplicaEffect>,
    ) {
        let now = ctx.now.monotonic;
        let Some(configuration) = &core.configuration else {
            return;
        };
        if core.damaged || self.epoch_entry_position.is_none() {
            return;
        }
        self.update_join_progress(core, now);
        if self.has_proposed_recently(now) {
            return;
        }
        if let Some(proposal) = self.next_proposal(configuration, now) {
            self.proposed_at = Some(now);
            effects.push(ReplicaEffect::Propose(proposal));
        }
    }

    /// Makes commits wait for a joining replica that has nearly caught up, and no longer for one
    /// that fails or stays behind before it is proposed. Only one replica joins at a time.
    ///
    /// If the epoch entry waits for a failed member that cannot be removed because of
    /// `min_in_sync`, a joining replica that has the entry can replace that member. This is safe:
    /// no close round was completed in the epoch, and every replica that has the epoch entry
    /// assigns larger timestamps than all earlier ones.
    fn update_join_progress(&mut self, core: &ReplicaCore, now: MonotonicMicros) {
        let is_epoch_committed = self.is_epoch_committed(core);
        let position = core.log.end().position;
        let round = if is_epoch_committed { self.last_sent_round + 1 } else { 0 };
        let committed = core.log.committed().position;
        let epoch_entry_position = self.epoch_entry_position.unwrap_or_default();
        let mut is_another_joining = self
            .peers
            .values()
            .any(|peer| peer.join_progress != JoinProgress::None && !peer.is_failed(now));
        for peer in self.peers.values_mut() {
            let cannot_join = peer.is_failed(now) || peer.role != MemberRole::Joining;
            let target = peer.update_join_target(committed, now);
            let is_near = !cannot_join && has_log_through(peer, target.max(epoch_entry_position));
            if cannot_join {
                peer.join_target = None;
            }
            match peer.join_progress {
                JoinProgress::Required { .. } if !is_near => {
                    peer.join_progress = JoinProgress::None;
                }
                JoinProgress::None if is_near && !is_another_joining => {
                    // When this target expires, the next one is the commit point that waits for it.
                    peer.join_target = Some((target, now));
                    peer.join_progress = JoinProgress::Required {
                        position,
                        round,
                        bound_source: TimestampBoundSource::Promise,
                    };
                    is_another_joining = true;
                }
                JoinProgress::None | JoinProgress::Required { .. } | JoinProgress::Proposed => {}
            }
        }
    }

    /// If a joining replica's clock is behind the closed timestamp, appends an entry that forces
    /// the replica's later timestamps above it.
    pub(super) fn append_timestamp_barrier(
        &mut self,
        core: &mut ReplicaCore,
        ctx: &mut StepContext<'_>,
        effects: &mut Vec<ReplicaEffect>,
    ) -> Result<(), InvariantViolation> {
        let closed = self.last_complete_round.closed;
        let needs_barrier = |peer: &&mut Peer| {
            bound_source_if_caught_up(peer) == Some(TimestampBoundSource::Promise)
                && peer.promised < closed
        };
        let Some(peer) = self.peers.values_mut().find(needs_barrier) else {
            return Ok(());
        };
        let Some(hlc) = assign_timestamps(core, ctx, 1, effects) else {
            return Ok(());
        };
        let entry = epoch_entry(core, hlc);
        peer.join_progress = JoinProgress::Required {
            position: entry.header().position,
            round: peer.promised_round,
            bound_source: TimestampBoundSource::Entry,
        };
        core.append(ctx, entry, effects)?;
        self.replicate_to_all(core, ctx, effects);
        Ok(())
    }

    fn next_proposal(
        &mut self,
        configuration: &ReplicaSetConfig,
        now: MonotonicMicros,
    ) -> Option<ConfigProposal> {
        // Removes as many failed members as `min_in_sync` allows. Only a removed member can rejoin.
        let mut lost_member_ids = self.failed_in_sync_members(now);
        lost_member_ids.truncate(configuration.removable_member_count());
        if !lost_member_ids.is_empty() {
            return Some(configuration.without_members(&lost_member_ids));
        }
        if self.awaits_new_epoch {
            return Some(configuration.with_next_epoch());
        }
        let is_proposed = |peer: &&mut Peer| peer.join_progress == JoinProgress::Proposed;
        if let Some(peer) = self.peers.values_mut().find(is_proposed) {
            return Some(if peer.is_failed(now) {
                configuration.with_next_epoch()
            } else {
                configuration.with_member(peer.member)
            });
        }
        let closed = self.last_complete_round.closed;
        let is_ready = |peer: &&mut Peer| {
            bound_source_if_caught_up(peer).is_some_and(|bound_source| match bound_source {
                TimestampBoundSource::Promise => peer.promised >= closed,
                TimestampBoundSource::Entry => true,
            })
        };
        let peer = self.peers.values_mut().find(is_ready)?;
        peer.join_progress = JoinProgress::Proposed;
        Some(configuration.with_member(peer.member))
    }
}

/// Whether a required peer has the log and the promise that it needs to join, and what keeps its
/// timestamps above the closed ones.
fn bound_source_if_caught_up(peer: &Peer) -> Option<TimestampBoundSource> {
    match peer.join_progress {
        JoinProgress::Required { position, round, bound_source }
            if has_log_through(peer, position) && peer.promised_round >= round =>
        {
            Some(bound_source)
        }
        JoinProgress::None | JoinProgress::Required { .. } | JoinProgress::Proposed => None,
    }
}

fn has_log_through(peer: &Peer, position: Position) -> bool {
    peer.durable >= position
}
