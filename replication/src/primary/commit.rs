//! Commits entries and completes close rounds: the commit step of a write.

use super::{Primary, SentCloseRound, peer::Peer, ship};
use crate::{
    context::StepContext,
    deduplication::WriteReceipt,
    effect::ReplicaEffect,
    entry::LogEntry,
    message::{AppendAck, CompleteRound, IgnoreReason},
    replica_core::ReplicaCore,
    write::{Copies, ShardWriteError, WriteOutcome},
};
use proto::{
    hlc::Hlc,
    id::{Position, Sequence},
    injected_bug::InjectedBug,
};

impl Primary {
    pub(super) fn on_ack(
        &mut self,
        core: &mut ReplicaCore,
        ctx: &mut StepContext<'_>,
        ack: AppendAck,
        effects: &mut Vec<ReplicaEffect>,
    ) {
        let last_complete_round = self.last_complete_round;
        let Some(peer) = self.peers.get_mut(&ack.member) else {
            effects.push(ReplicaEffect::MessageIgnored(IgnoreReason::UnknownSender));
            return;
        };
        // The peer has dropped its log since, so its earlier acknowledgement does not count.
        if peer.session != ack.session {
            effects.push(ReplicaEffect::MessageIgnored(IgnoreReason::OlderSession));
            return;
        }
        peer.record_response(ctx.now.monotonic);
        peer.mark_reachable();
        peer.acknowledge(&ack, ctx.now.monotonic, ctx.budget);
        ship::replicate_to(core, ctx, peer, last_complete_round, effects);
        self.advance(core, ctx, effects);
    }

    /// Commits the entries that all required replicas have, this one included, and completes close
    /// rounds. Informs the peers at once, because a lookup with a consistency token may be waiting
    /// on a secondary.
    pub(super) fn advance(
        &mut self,
        core: &mut ReplicaCore,
        ctx: &mut StepContext<'_>,
        effects: &mut Vec<ReplicaEffect>,
    ) {
        // A damaged log does not count, but the peers cannot know that it is damaged. So this
        // primary sends them nothing.
        if core.damaged {
            return;
        }
        let before = (core.log.committed(), self.last_complete_round);
        if let Some(through) = self.last_committable_position(core) {
            for entry in core.commit(ctx, through, effects) {
                self.reply_to_writers(core, &entry, effects);
                if entry.header().sequence > Sequence(0) {
                    effects.push(ReplicaEffect::StreamEntryCommitted(entry));
                }
            }
        }
        self.complete_close_rounds(core, effects);
        if before != (core.log.committed(), self.last_complete_round) {
            for peer in self.peers.values() {
                ship::send_progress(core, peer, self.last_complete_round, effects);
            }
        }
    }

    /// The last position that can be committed. Nothing is committed before all required replicas
    /// have the epoch entry, and therefore all entries before it.
    fn last_committable_position(&self, core: &ReplicaCore) -> Option<Position> {
        if self.awaits_new_epoch && !core.injected_bug.has(InjectedBug::JoiningReplicaNotRequired) {
            return None;
        }
        let through =
            self.required_peers(core).map(|peer| peer.durable).fold(core.durable(), Position::min);
        (through >= self.epoch_entry_position?).then_some(through)
    }

    pub(super) fn required_peers(&self, core: &ReplicaCore) -> impl Iterator<Item = &Peer> {
        let ignores_joining = core.injected_bug.has(InjectedBug::JoiningReplicaNotRequired);
        let is_required = move |peer: &&Peer| {
            peer.is_required()
                && (!ignores_joining || peer.join_progress == super::peer::JoinProgress::None)
        };
        self.peers.values().filter(is_required)
    }

    fn reply_to_writers(
        &mut self,
        core: &ReplicaCore,
        entry: &LogEntry,
        effects: &mut Vec<ReplicaEffect>,
    ) {
        let Some(reply_ids) = self.pending_replies.remove(&entry.header().position) else {
            return;
        };
        let Some(receipt) = WriteReceipt::from_entry(entry) else {
            return;
        };
        for to in reply_ids {
            let outcome = written(core, receipt.clone());
            effects.push(ReplicaEffect::Reply { to, outcome });
        }
    }

    /// A round is complete once all required replicas have promised it and the entries before it
    /// are committed.
    fn complete_close_rounds(&mut self, core: &mut ReplicaCore, effects: &mut Vec<ReplicaEffect>) {
        let mut promised_round = u64::MAX;
        let mut promised = Hlc(u64::MAX);
        if !core.injected_bug.has(InjectedBug::ClosedWithoutPromises) {
            for peer in self.required_peers(core) {
                promised_round = promised_round.min(peer.promised_round);
                promised = promised.min(peer.promised);
            }
        }
        while let Some(sent_close_round) = self.incomplete_rounds.pop_front() {
            let is_committed = sent_close_round.round.log_end <= core.log.committed().position;
            if sent_close_round.round.number > promised_round
                || !is_committed
                || self.awaits_new_epoch
            {
                self.incomplete_rounds.push_front(sent_close_round);
                return;
            }
            let SentCloseRound { round, sent_at } = sent_close_round;
            // What is closed stays closed. A joining replica is required before it has promised
            // what the others have, but it joins only once that binds it.
            let closed_before = self.last_complete_round.closed;
            let round = round.closed_at(promised.max(closed_before));
            for closed_timestamp in round.closed_timestamps() {
                core.freshness.record_closed_timestamp(closed_timestamp);
            }
            core.freshness.update_complete_as_of(sent_at);
            self.last_complete_round =
                CompleteRound { number: round.number, closed: round.hlc.max(closed_before) };
            effects.push(ReplicaEffect::CloseRoundCompleted { round, sent_at });
        }
    }

    /// Whether the epoch entry is committed. From then on the primary may close timestamps and
    /// propose joining replicas.
    pub(crate) fn is_epoch_committed(&self, core: &ReplicaCore) -> bool {
        let committed = core.log.committed().position;
        self.epoch_entry_position.is_some_and(|position| position <= committed)
    }
}

/// The reply to a committed write, which all replicas of the in-sync set hold.
pub(super) fn written(core: &ReplicaCore, receipt: WriteReceipt) -> WriteOutcome<ShardWriteError> {
    let replicas = core.configuration.as_ref().map_or(0, |config| config.in_sync.len() as u32);
    WriteOutcome::Written { receipt, copies: Copies::in_own_region(replicas) }
}
