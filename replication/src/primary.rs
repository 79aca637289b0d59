//! The primary of one epoch. It assigns HLC timestamps, appends entries, sends them, and decides
//! which are committed.
//!
//! It carries out the append and commit steps of a write (`docs/internals/requests.md`). A
//! [`Primary`] exists for one epoch. It starts the epoch with an *epoch entry*, and does not count
//! acknowledgements of earlier epochs.

mod admit;
mod append;
mod commit;
mod drain;
mod heartbeat;
mod membership;
mod open;
mod peer;
mod ship;
mod validate;

use crate::{
    closed_timestamps::CloseRound,
    configuration::FencingToken,
    context::{MonotonicMicros, StepContext},
    effect::{InvariantViolation, ReplicaEffect},
    event::ReplicaEvent,
    limits::PROPOSAL_RETRY,
    message::{CompleteRound, IgnoreReason, LogEndReport, ReplicaMessage, ReplicaMessageBody},
    replica_core::ReplicaCore,
    write::{ReplyId, WriteOutcome},
};
use peer::{JoinProgress, Peer};
use proto::id::{Position, RegionId, ReplicaId};
use std::collections::{BTreeMap, VecDeque};

#[derive(Debug)]
struct SentCloseRound {
    round: CloseRound,
    sent_at: MonotonicMicros,
}

#[derive(Debug)]
pub(crate) struct Primary {
    fence: FencingToken,
    /// The other replicas, by disk and not by node: the in-sync set may still include a wiped disk
    /// of a node that joins with a new one.
    peers: BTreeMap<ReplicaId, Peer>,
    /// Where the logs of the in-sync members end, as far as the validation of this log has asked.
    log_ends: BTreeMap<ReplicaId, LogEndReport>,
    /// The position of the epoch entry. None until the log is validated and the clock permits the
    /// entry's timestamp.
    epoch_entry_position: Option<Position>,
    pending_replies: BTreeMap<Position, Vec<ReplyId>>,
    incomplete_rounds: VecDeque<SentCloseRound>,
    last_sent_round: u64,
    last_complete_round: CompleteRound,
    next_heartbeat: MonotonicMicros,
    last_tick: MonotonicMicros,
    proposed_at: Option<MonotonicMicros>,
    /// The next session number. Each number is used once per epoch, because acknowledgements of a
    /// peer from before it was removed must not count when it rejoins.
    next_session: u32,
    /// Whether a proposed joining replica was removed or lost its disk. Its proposal may still be
    /// committed, so this primary commits no entries and completes no close rounds until a new
    /// epoch begins.
    awaits_new_epoch: bool,
    /// For each other region, the instant before which every write that it acknowledged is in the
    /// log here.
    origins: Vec<(RegionId, MonotonicMicros)>,
}

impl Primary {
    /// Starts the epoch whose configuration names this process run. `previous` is the same primary
    /// in the preceding epoch, if only the in-sync set changed.
    pub(crate) fn new(
        core: &ReplicaCore,
        ctx: &mut StepContext<'_>,
        previous: Option<Self>,
    ) -> Self {
        let now = ctx.now.monotonic;
        let mut primary = Self {
            fence: core.fence(),
            peers: BTreeMap::new(),
            log_ends: BTreeMap::new(),
            epoch_entry_position: None,
            pending_replies: BTreeMap::new(),
            incomplete_rounds: VecDeque::new(),
            last_sent_round: 0,
            last_complete_round: CompleteRound::default(),
            next_heartbeat: now,
            last_tick: now,
            proposed_at: None,
            next_session: 0,
            awaits_new_epoch: false,
            origins: Vec::new(),
        };
        let mut previous = previous.map(|mut previous| {
            primary.pending_replies = std::mem::take(&mut previous.pending_replies);
            previous
        });
        primary.update_peers(core, ctx, previous.as_mut());
        if let Some(previous) = previous {
            previous.release_budget(ctx);
        }
        primary
    }

    /// Updates the peers from the configuration. Known peers stay unchanged. A peer of an earlier
    /// epoch retains its clock and the time of its last response, but not its acknowledgements.
    pub(crate) fn update_peers(
        &mut self,
        core: &ReplicaCore,
        ctx: &mut StepContext<'_>,
        mut previous: Option<&mut Self>,
    ) {
        let Some(configuration) = &core.configuration else {
            return;
        };
        let mut old = std::mem::take(&mut self.peers);
        let next = core.log.end().position.next();
        for (member, role) in configuration.members() {
            if member == core.member() {
                continue;
            }
            let mut peer = old.remove(&member).unwrap_or_else(|| {
                let previous_peer =
                    previous.as_mut().and_then(|primary| primary.peers.get(&member));
                Peer::new(member, role, self.next_session, next, ctx.now.monotonic, previous_peer)
            });
            peer.role = role;
            self.peers.insert(member, peer);
        }
        self.next_session += 1;
        for peer in old.into_values() {
            self.drop_peer(ctx, peer);
        }
    }

    fn drop_peer(&mut self, ctx: &mut StepContext<'_>, mut peer: Peer) {
        peer.clear_in_flight(ctx.budget);
        self.awaits_new_epoch |= peer.join_progress == JoinProgress::Proposed;
    }

    /// Releases this primary's share of the node's limits.
    pub(crate) fn release_budget(mut self, ctx: &mut StepContext<'_>) {
        for peer in self.peers.values_mut() {
            peer.clear_in_flight(ctx.budget);
        }
    }

    /// Tells waiting callers that the outcome of their writes is unknown.
    pub(crate) fn report_unknown_outcomes(&mut self, effects: &mut Vec<ReplicaEffect>) {
        for to in std::mem::take(&mut self.pending_replies).into_values().flatten() {
            let outcome = WriteOutcome::Unknown;
            effects.push(ReplicaEffect::Reply { to, outcome });
        }
    }

    pub(crate) fn step(
        &mut self,
        core: &mut ReplicaCore,
        ctx: &mut StepContext<'_>,
        event: ReplicaEvent,
        effects: &mut Vec<ReplicaEffect>,
    ) -> Result<(), InvariantViolation> {
        if !core.is_validated && !core.damaged {
            self.validate_log(core, ctx, &event, effects);
        }
        // A primary does not append to a damaged log, which can happen if no other replica was
        // available to lead.
        if self.epoch_entry_position.is_none() && core.is_validated && !core.damaged {
            self.open(core, ctx, effects)?;
        }
        match event {
            // No peer may follow a log that may lack committed entries.
            ReplicaEvent::Message { .. } | ReplicaEvent::PeerUp(_) | ReplicaEvent::Tick
                if !core.is_validated => {}
            ReplicaEvent::Write(write) => self.write(core, ctx, write, effects)?,
            ReplicaEvent::Remote(remote) => self.append_remote(core, ctx, remote, effects)?,
            ReplicaEvent::StreamCommand(residency, command) => {
                self.append_stream_command(core, ctx, residency, command, effects)?;
            }
            ReplicaEvent::DrainStateChanged(drain_state, residency) => {
                self.change_drain_state(core, ctx, drain_state, residency, effects)?;
            }
            ReplicaEvent::Message { message, .. } => self.on_message(core, ctx, message, effects),
            ReplicaEvent::Durable { .. } | ReplicaEvent::Written { .. } => {
                self.advance(core, ctx, effects);
            }
            ReplicaEvent::LogRead { peer, from, response } => {
                self.on_log_read(core, ctx, peer, from, response, effects);
            }
            ReplicaEvent::SnapshotEnded { peer } => {
                self.probe(core, ctx, |member| member == peer, effects);
            }
            ReplicaEvent::PeerUp(node) => {
                self.probe(core, ctx, |member| member.node == node, effects);
            }
            ReplicaEvent::PeerDown(node) => self.on_peer_down(ctx, node),
            ReplicaEvent::Tick => self.on_tick(core, ctx, effects),
            ReplicaEvent::Configuration(_)
            | ReplicaEvent::ClockBoundRaised
            | ReplicaEvent::StoreDamaged
            | ReplicaEvent::RowsDamaged
            | ReplicaEvent::SnapshotBegun { .. }
            | ReplicaEvent::SnapshotInstalled { .. }
            | ReplicaEvent::SnapshotAborted => {}
        }
        if !core.damaged && self.is_epoch_committed(core) {
            self.append_timestamp_barrier(core, ctx, effects)?;
        }
        self.propose(core, ctx, effects);
        Ok(())
    }

    fn has_proposed_recently(&self, now: MonotonicMicros) -> bool {
        self.proposed_at.is_some_and(|at| now.since(at) < PROPOSAL_RETRY)
    }

    fn on_message(
        &mut self,
        core: &mut ReplicaCore,
        ctx: &mut StepContext<'_>,
        message: ReplicaMessage,
        effects: &mut Vec<ReplicaEffect>,
    ) {
        match message.body {
            ReplicaMessageBody::Ack(ack) => self.on_ack(core, ctx, ack, effects),
            ReplicaMessageBody::Mismatch(mismatch) => {
                self.on_mismatch(core, ctx, mismatch, effects);
            }
            ReplicaMessageBody::Conflict { member } if self.peers.contains_key(&member) => {
                core.mark_outdated();
            }
            ReplicaMessageBody::Conflict { .. } => {
                effects.push(ReplicaEffect::MessageIgnored(IgnoreReason::UnknownSender));
            }
            // The validation has ended.
            ReplicaMessageBody::LogEnd(_) => {}
            // No other replica appends entries or closes timestamps in this epoch.
            ReplicaMessageBody::Append(_)
            | ReplicaMessageBody::RequestLogEnd { .. }
            | ReplicaMessageBody::RequestClosePromise { .. }
            | ReplicaMessageBody::Configuration(_)
            | ReplicaMessageBody::RequestConfiguration => {
                effects.push(ReplicaEffect::MessageIgnored(IgnoreReason::UnexpectedRole));
            }
        }
    }
}
