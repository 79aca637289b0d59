//! An idle replica: its shard is no longer placed on this node, or it is a primary that restarted.
//!
//! A restarted primary must not continue in its epoch: it may have sent entries that it then lost,
//! and would assign their positions again. It proposes itself for the next epoch. The placement
//! controller may propose another primary, and either proposal may win.

use crate::{
    configuration::PrimaryId,
    context::{MonotonicMicros, StepContext},
    effect::ReplicaEffect,
    event::ReplicaEvent,
    limits::{PROPOSAL_RETRY, UNNEEDED_REPLICA_RETENTION},
    message::IgnoreReason,
    replica_core::ReplicaCore,
};

#[derive(Debug, Default)]
pub(crate) struct IdleReplica {
    proposed_at: Option<MonotonicMicros>,
    /// Since when no other replica could need the data of this one.
    unneeded_since: Option<MonotonicMicros>,
}

impl IdleReplica {
    pub(crate) fn step(
        &mut self,
        core: &ReplicaCore,
        ctx: &StepContext<'_>,
        event: ReplicaEvent,
        effects: &mut Vec<ReplicaEffect>,
    ) {
        match event {
            ReplicaEvent::Tick => {
                self.propose_self_as_primary(core, ctx, effects);
                self.update_unneeded_since(core, ctx.now.monotonic);
            }
            ReplicaEvent::Message { .. } => {
                effects.push(ReplicaEffect::MessageIgnored(IgnoreReason::UnexpectedRole));
            }
            ReplicaEvent::Configuration(_)
            | ReplicaEvent::Write(_)
            | ReplicaEvent::Remote(_)
            | ReplicaEvent::StreamCommand(..)
            | ReplicaEvent::DrainStateChanged(..)
            | ReplicaEvent::Durable { .. }
            | ReplicaEvent::Written { .. }
            | ReplicaEvent::ClockBoundRaised
            | ReplicaEvent::LogRead { .. }
            | ReplicaEvent::SnapshotEnded { .. }
            | ReplicaEvent::SnapshotBegun { .. }
            | ReplicaEvent::SnapshotInstalled { .. }
            | ReplicaEvent::SnapshotAborted
            | ReplicaEvent::PeerUp(_)
            | ReplicaEvent::PeerDown(_)
            | ReplicaEvent::StoreDamaged
            | ReplicaEvent::RowsDamaged => {}
        }
    }

    /// The data is unneeded if the configuration does not name this replica, so that no
    /// acknowledged write relies on it, and if the shard is fully replicated, so that this replica
    /// need not join again.
    fn update_unneeded_since(&mut self, core: &ReplicaCore, now: MonotonicMicros) {
        let configuration = core.configuration.as_ref();
        let is_unneeded = configuration.is_some_and(|config| {
            config.role_of(core.member()).is_none() && config.is_fully_replicated()
        });
        self.unneeded_since = self.unneeded_since.or(Some(now)).filter(|_| is_unneeded);
    }

    pub(crate) fn can_be_dropped(&self, now: MonotonicMicros) -> bool {
        self.unneeded_since.is_some_and(|since| now.since(since) >= UNNEEDED_REPLICA_RETENTION)
    }

    /// Only a member of the in-sync set proposes itself, because its log has all acknowledged
    /// writes.
    pub(crate) fn propose_self_as_primary(
        &mut self,
        core: &ReplicaCore,
        ctx: &StepContext<'_>,
        effects: &mut Vec<ReplicaEffect>,
    ) {
        let Some(configuration) = &core.configuration else {
            return;
        };
        let is_restarted_primary = configuration.primary.node == core.me.node
            && configuration.in_sync.contains(&core.member())
            && !core.damaged;
        let now = ctx.now.monotonic;
        let proposed_recently = self.proposed_at.is_some_and(|at| now.since(at) < PROPOSAL_RETRY);
        if is_restarted_primary && !proposed_recently {
            self.proposed_at = Some(now);
            let me = PrimaryId { node: core.me.node, process_run: core.me.process_run };
            effects.push(ReplicaEffect::Propose(configuration.with_primary(me)));
        }
    }
}
