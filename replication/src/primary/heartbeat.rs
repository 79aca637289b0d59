//! Periodic work of a primary: every 250 ms it sends heartbeats and starts a close round.

use super::{
    Primary, SentCloseRound,
    peer::{Peer, ReportedClock, TransferMode},
    ship,
};
use crate::{
    closed_timestamps::CloseRound,
    context::{MonotonicMicros, StepContext},
    effect::ReplicaEffect,
    limits::{HEARTBEAT_INTERVAL, MAX_CLOSE_ROUNDS, PROCESS_PAUSE_THRESHOLD},
    message::{ClockEcho, ReplicaMessageBody},
    replica_core::ReplicaCore,
};
use proto::id::RegionId;

use super::open::next_clock_timestamps;

impl Primary {
    pub(super) fn on_tick(
        &mut self,
        core: &mut ReplicaCore,
        ctx: &mut StepContext<'_>,
        effects: &mut Vec<ReplicaEffect>,
    ) {
        let now = ctx.now.monotonic;
        let was_paused = now.since(self.last_tick) >= PROCESS_PAUSE_THRESHOLD;
        self.last_tick = now;
        let end = core.log.end().position;
        for peer in self.peers.values_mut() {
            peer.update_progress(end, now);
            if was_paused {
                peer.reset_timers(now);
            }
        }
        // A damaged primary stays silent, so that another replica replaces it.
        if core.damaged {
            return;
        }
        self.replicate_to_all(core, ctx, effects);
        if now < self.next_heartbeat {
            return;
        }
        self.next_heartbeat = now.plus(HEARTBEAT_INTERVAL);
        for peer in self.peers.values_mut() {
            ship::send_progress_or_reconnect(core, peer, self.last_complete_round, effects);
        }
        if self.is_epoch_committed(core) {
            self.start_close_round(core, ctx, effects);
            self.advance(core, ctx, effects);
        }
    }

    /// Updates the instant before which the log contains all writes of each other region. The
    /// driver calls this before each heartbeat.
    pub(crate) fn update_origins(&mut self, origins: Vec<(RegionId, MonotonicMicros)>) {
        self.origins = origins;
    }

    /// Whether the next tick sends a heartbeat.
    pub(crate) fn is_heartbeat_due(&self, now: MonotonicMicros) -> bool {
        now >= self.next_heartbeat
    }

    fn origin_staleness(&self, now: MonotonicMicros) -> Vec<(RegionId, MonotonicMicros)> {
        let staleness = |at: &MonotonicMicros| {
            let elapsed = now.since(*at).0;
            MonotonicMicros(elapsed + elapsed / 1_000 + 1)
        };
        self.origins.iter().map(|(origin, at)| (*origin, staleness(at))).collect()
    }

    fn start_close_round(
        &mut self,
        core: &ReplicaCore,
        ctx: &mut StepContext<'_>,
        effects: &mut Vec<ReplicaEffect>,
    ) {
        // All later timestamps are larger than this one. It comes from the clock and not from the
        // log, because the other replicas could not promise a timestamp that is far ahead.
        let Some(hlc) = next_clock_timestamps(ctx, 1, effects) else {
            // If the clock only waits for its bound to become durable, try again at the next tick,
            // not at the next heartbeat.
            if !ctx.clock.is_stopped() {
                self.next_heartbeat = ctx.now.monotonic;
            }
            return;
        };
        self.last_sent_round += 1;
        let heads = core.log.heads().iter();
        let round = CloseRound {
            number: self.last_sent_round,
            log_end: core.log.end().position,
            hlc,
            heads: heads
                .map(|(residency, head)| (residency, head.incarnation, head.sequence))
                .collect(),
            origin_staleness: self.origin_staleness(ctx.now.monotonic),
        };
        // A peer that waits for a snapshot cannot promise a round. If it received the number of the
        // new session before the snapshot, it would refuse the snapshot, because it accepts each
        // session only once.
        let can_promise = |peer: &&Peer| peer.transfer_mode != TransferMode::Snapshot;
        for peer in self.peers.values().filter(can_promise) {
            let body = ReplicaMessageBody::RequestClosePromise {
                member: peer.member,
                session: peer.session,
                round: round.clone(),
                echo: peer.clock.map(|clock| clock_echo(clock, ctx.now.monotonic)),
            };
            core.send(peer.member.node, body, effects);
        }
        let sent_at = ctx.now.monotonic;
        self.incomplete_rounds.push_back(SentCloseRound { round, sent_at });
        if self.incomplete_rounds.len() > MAX_CLOSE_ROUNDS {
            self.incomplete_rounds.pop_front();
        }
    }
}

/// The peer's clock at this instant: its last reported value plus the time since then, less a
/// thousandth, because this clock may be faster.
fn clock_echo(clock: ReportedClock, now: MonotonicMicros) -> ClockEcho {
    let elapsed = now.since(clock.received_at).0;
    ClockEcho {
        process_run: clock.process_run,
        instant: clock.reading.plus(MonotonicMicros(elapsed.saturating_sub(elapsed / 1_000 + 1))),
    }
}
