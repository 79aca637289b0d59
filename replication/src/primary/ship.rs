//! Sends to each peer the entries that it needs next: from the uncommitted part of the log, from
//! the store's log, or as a snapshot.

use super::{
    Primary,
    peer::{JoinProgress, Peer, TransferMode},
};
use crate::{
    configuration::MemberRole,
    context::StepContext,
    effect::ReplicaEffect,
    entry::LogEntry,
    event::ReadLogResponse,
    limits::{MAX_IN_FLIGHT_BYTES, MAX_MESSAGE_BYTES, REWIND_INTERVAL},
    message::{AppendRequest, CompleteRound, IgnoreReason, LogMismatch, ReplicaMessageBody},
    replica_core::ReplicaCore,
};
use proto::id::{LogPosition, NodeId, Position, ReplicaId};

impl Primary {
    /// Sends each peer the entries that it lacks, within the limit of bytes in flight.
    pub(super) fn replicate_to_all(
        &mut self,
        core: &ReplicaCore,
        ctx: &mut StepContext<'_>,
        effects: &mut Vec<ReplicaEffect>,
    ) {
        let last_complete_round = self.last_complete_round;
        for peer in self.peers.values_mut() {
            replicate_to(core, ctx, peer, last_complete_round, effects);
        }
    }

    /// Sends the end of the log to some peers. A peer whose log does not match responds with the
    /// position from which to continue.
    pub(super) fn probe(
        &mut self,
        core: &ReplicaCore,
        ctx: &mut StepContext<'_>,
        is_selected: impl Fn(ReplicaId) -> bool,
        effects: &mut Vec<ReplicaEffect>,
    ) {
        let last_complete_round = self.last_complete_round;
        for peer in self.peers.values_mut().filter(|peer| is_selected(peer.member)) {
            peer.clear_in_flight(ctx.budget);
            peer.transfer_mode = TransferMode::Streaming;
            peer.next = core.log.end().position.next();
            send_progress(core, peer, last_complete_round, effects);
        }
    }

    pub(super) fn on_peer_down(&mut self, ctx: &mut StepContext<'_>, node: NodeId) {
        let is_on_node = |peer: &&mut Peer| peer.member.node == node;
        for peer in self.peers.values_mut().filter(is_on_node) {
            peer.clear_in_flight(ctx.budget);
            peer.transfer_mode = TransferMode::Down;
        }
    }

    pub(super) fn on_mismatch(
        &mut self,
        core: &ReplicaCore,
        ctx: &mut StepContext<'_>,
        mismatch: LogMismatch,
        effects: &mut Vec<ReplicaEffect>,
    ) {
        let last_complete_round = self.last_complete_round;
        let Some(peer) = self.peers.get_mut(&mismatch.member) else {
            effects.push(ReplicaEffect::MessageIgnored(IgnoreReason::UnknownSender));
            return;
        };
        if peer.session != mismatch.session {
            effects.push(ReplicaEffect::MessageIgnored(IgnoreReason::OlderSession));
            return;
        }
        let now = ctx.now.monotonic;
        peer.record_response(now);
        peer.record_process_run(mismatch.process_run);
        if matches!(peer.transfer_mode, TransferMode::Snapshot | TransferMode::Reading(_)) {
            effects.push(ReplicaEffect::MessageIgnored(IgnoreReason::AlreadySending));
            return;
        }
        peer.transfer_mode = TransferMode::Streaming;
        if mismatch.resume_from == Position(0) {
            start_snapshot(core, ctx, peer, &mut self.next_session, effects);
        } else if mismatch.resume_from <= core.log.end().position.next()
            && peer.rewind(mismatch.resume_from, now, REWIND_INTERVAL, ctx.budget)
        {
            replicate_to(core, ctx, peer, last_complete_round, effects);
        } else {
            effects.push(ReplicaEffect::MessageIgnored(IgnoreReason::AlreadySending));
        }
    }

    pub(super) fn on_log_read(
        &mut self,
        core: &ReplicaCore,
        ctx: &mut StepContext<'_>,
        member: ReplicaId,
        from: Position,
        response: ReadLogResponse,
        effects: &mut Vec<ReplicaEffect>,
    ) {
        let last_complete_round = self.last_complete_round;
        let Some(peer) = self.peers.get_mut(&member) else {
            return;
        };
        // This is the response to an earlier request.
        if peer.transfer_mode != TransferMode::Reading(from) {
            return;
        }
        peer.transfer_mode = TransferMode::Streaming;
        // The peer has acknowledged some of the entries in the meantime.
        if peer.next != from {
            replicate_to(core, ctx, peer, last_complete_round, effects);
            return;
        }
        match response {
            ReadLogResponse::Entries(entries) => {
                send_entries(core, ctx, peer, entries, last_complete_round, effects);
                replicate_to(core, ctx, peer, last_complete_round, effects);
            }
            ReadLogResponse::Compacted => {
                start_snapshot(core, ctx, peer, &mut self.next_session, effects);
            }
        }
    }
}

/// Sends entries from the peer's next position on, within the limit of bytes in flight. Committed
/// entries are read from the store's log; uncommitted entries are in memory.
pub(super) fn replicate_to(
    core: &ReplicaCore,
    ctx: &mut StepContext<'_>,
    peer: &mut Peer,
    last_complete_round: CompleteRound,
    effects: &mut Vec<ReplicaEffect>,
) {
    while peer.transfer_mode == TransferMode::Streaming && peer.next <= core.log.end().position {
        if ctx.budget.in_flight_bytes(peer.member.node) >= MAX_IN_FLIGHT_BYTES {
            return;
        }
        if peer.next <= core.log.committed().position {
            peer.transfer_mode = TransferMode::Reading(peer.next);
            effects.push(ReplicaEffect::ReadLog {
                peer: peer.member,
                from: peer.next,
                bytes: MAX_MESSAGE_BYTES,
            });
            return;
        }
        let mut bytes = 0;
        let fits = |entry: &&LogEntry| {
            let begins_within = bytes < MAX_MESSAGE_BYTES;
            bytes += entry.bytes().len();
            begins_within
        };
        let entries = core.log.tail_from(peer.next).take_while(fits).cloned().collect();
        send_entries(core, ctx, peer, entries, last_complete_round, effects);
    }
}

fn send_entries(
    core: &ReplicaCore,
    ctx: &mut StepContext<'_>,
    peer: &mut Peer,
    entries: Vec<LogEntry>,
    last_complete_round: CompleteRound,
    effects: &mut Vec<ReplicaEffect>,
) {
    let Some(previous) = entries.first().map(LogEntry::previous) else {
        return;
    };
    for entry in &entries {
        peer.record_sent(entry.log_position(), entry.bytes().len(), ctx.budget);
    }
    send_append_request(core, peer, previous, entries, last_complete_round, effects);
}

/// Sends the commit point and the closed timestamps without entries. A peer that missed entries
/// detects it by the log position.
pub(super) fn send_progress(
    core: &ReplicaCore,
    peer: &Peer,
    last_complete_round: CompleteRound,
    effects: &mut Vec<ReplicaEffect>,
) {
    let position = Position(peer.next.0 - 1);
    let in_log = core.log.epoch_at(position).map(|epoch| LogPosition { epoch, position });
    // The log in memory begins at the commit point. A peer that is further behind must notice lost
    // entries too: they count as in flight until it does, and may block all shards of its node.
    if peer.transfer_mode == TransferMode::Streaming
        && let Some(previous) = in_log.or_else(|| peer.last_in_flight())
    {
        send_append_request(core, peer, previous, Vec::new(), last_complete_round, effects);
    }
}

/// Does the same as [`send_progress`], but also tries a peer whose connection was reported as down.
/// The report that the connection is up again may be lost under load, and then only a response of
/// the peer reveals it.
pub(super) fn send_progress_or_reconnect(
    core: &ReplicaCore,
    peer: &mut Peer,
    last_complete_round: CompleteRound,
    effects: &mut Vec<ReplicaEffect>,
) {
    if peer.transfer_mode == TransferMode::Down {
        peer.next = core.log.end().position.next();
        send_append_request(core, peer, core.log.end(), Vec::new(), last_complete_round, effects);
    } else {
        send_progress(core, peer, last_complete_round, effects);
    }
}

fn send_append_request(
    core: &ReplicaCore,
    peer: &Peer,
    previous: LogPosition,
    entries: Vec<LogEntry>,
    last_complete_round: CompleteRound,
    effects: &mut Vec<ReplicaEffect>,
) {
    let body = ReplicaMessageBody::Append(AppendRequest {
        member: peer.member,
        session: peer.session,
        previous,
        entries,
        committed: core.log.committed().position,
        last_complete_round,
    });
    core.send(peer.member.node, body, effects);
}

/// Starts a snapshot for a joining replica that needs entries which the log no longer contains. A
/// replica that commits rely on never restarts from a snapshot.
fn start_snapshot(
    core: &ReplicaCore,
    ctx: &mut StepContext<'_>,
    peer: &mut Peer,
    next_session: &mut u32,
    effects: &mut Vec<ReplicaEffect>,
) {
    let is_required =
        peer.role == MemberRole::InSync || peer.join_progress == JoinProgress::Proposed;
    let Some(process_run) = peer.process_run.filter(|_| !is_required) else {
        peer.cannot_catch_up |= is_required;
        return;
    };
    peer.open_session(*next_session, ctx.budget);
    *next_session += 1;
    effects.push(ReplicaEffect::StartSnapshot {
        to: peer.member,
        process_run,
        fence: core.fence(),
        session: peer.session,
    });
}
