//! The state of one other replica, as the primary knows it in one epoch.

use crate::{
    configuration::MemberRole,
    context::{InFlightBudget, MonotonicMicros},
    limits::{DISCONNECTED_PEER_TIMEOUT, MAX_JOIN_LAG, PEER_PROGRESS_TIMEOUT, PEER_TIMEOUT},
    message::AppendAck,
};
use proto::{
    hlc::Hlc,
    id::{LogPosition, Position, ProcessRunId, ReplicaId},
};
use std::collections::VecDeque;

/// How the primary currently sends entries to a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TransferMode {
    /// It sends entries from the uncommitted part of the log as it appends them.
    Streaming,
    /// It is reading committed entries from the log, from this position on.
    Reading(Position),
    /// It is sending a snapshot.
    Snapshot,
    /// The connection to the peer is down.
    Down,
}

/// The progress of a peer on its way into the in-sync set.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum JoinProgress {
    /// Commits do not require the peer.
    None,
    /// Commits and close rounds require the peer. The primary proposes it once it has the log
    /// through `position`, has promised `round`, which was sent after the peer became required, and
    /// is bound by what was closed before.
    Required { position: Position, round: u64, bound_source: TimestampBoundSource },
    /// The peer is proposed. Commits require it until another epoch begins, because the proposal
    /// may still be committed.
    Proposed,
}

/// What makes a joining peer assign only timestamps above those that were closed before it was
/// required.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TimestampBoundSource {
    /// Its promise.
    Promise,
    /// An entry with a larger timestamp, because the peer's clock is too far behind to promise it.
    Entry,
}

/// The peer's own monotonic clock, as the peer last reported it.
#[derive(Debug, Clone, Copy)]
pub(super) struct ReportedClock {
    pub(super) process_run: ProcessRunId,
    pub(super) reading: MonotonicMicros,
    pub(super) received_at: MonotonicMicros,
}

#[derive(Debug)]
pub(super) struct Peer {
    pub(super) member: ReplicaId,
    pub(super) role: MemberRole,
    pub(super) process_run: Option<ProcessRunId>,
    pub(super) transfer_mode: TransferMode,
    pub(super) join_progress: JoinProgress,
    pub(super) session: u32,
    /// The next position to send.
    pub(super) next: Position,
    /// The peer's log is durable through this position, as acknowledged in this epoch and session.
    pub(super) durable: Position,
    pub(super) promised_round: u64,
    /// All later timestamps of the peer exceed this one, as promised in this epoch and session.
    pub(super) promised: Hlc,
    pub(super) clock: Option<ReportedClock>,
    /// The peer needs entries that the log no longer contains, and must not start from a snapshot.
    pub(super) cannot_catch_up: bool,
    last_response_at: MonotonicMicros,
    /// Since when the peer has made no progress although it lacks entries.
    behind_since: Option<MonotonicMicros>,
    /// A recent commit point that a joining peer has to reach, and when it was set.
    pub(super) join_target: Option<(Position, MonotonicMicros)>,
    in_flight: VecDeque<(LogPosition, usize)>,
    last_rewind: Option<(Position, MonotonicMicros)>,
}

impl Peer {
    pub(super) fn new(
        member: ReplicaId,
        role: MemberRole,
        session: u32,
        next: Position,
        now: MonotonicMicros,
        previous: Option<&Self>,
    ) -> Self {
        let previous = previous.filter(|previous| previous.member == member);
        let is_down = previous.is_some_and(|previous| previous.transfer_mode == TransferMode::Down);
        Self {
            member,
            role,
            process_run: previous.and_then(|previous| previous.process_run),
            transfer_mode: if is_down { TransferMode::Down } else { TransferMode::Streaming },
            join_progress: JoinProgress::None,
            session,
            next,
            durable: Position(0),
            promised_round: 0,
            promised: Hlc::ZERO,
            clock: previous.and_then(|previous| previous.clock),
            cannot_catch_up: false,
            last_response_at: previous.map_or(now, |previous| previous.last_response_at),
            behind_since: None,
            join_target: None,
            in_flight: VecDeque::new(),
            last_rewind: None,
        }
    }

    /// Whether commits and close rounds require the peer.
    pub(super) fn is_required(&self) -> bool {
        match self.role {
            MemberRole::InSync => true,
            MemberRole::Joining => self.join_progress != JoinProgress::None,
            MemberRole::ReadReplica => false,
        }
    }

    /// Whether the peer does not respond, makes no progress, or cannot catch up.
    pub(super) fn is_failed(&self, now: MonotonicMicros) -> bool {
        let stalled = |since| now.since(since) >= PEER_PROGRESS_TIMEOUT;
        let response_timeout = match self.transfer_mode {
            TransferMode::Down => DISCONNECTED_PEER_TIMEOUT,
            TransferMode::Streaming | TransferMode::Reading(_) | TransferMode::Snapshot => {
                PEER_TIMEOUT
            }
        };
        self.cannot_catch_up
            || now.since(self.last_response_at) >= response_timeout
            || self.behind_since.is_some_and(stalled)
    }

    /// Returns the position that the peer has to reach before commits wait for it: the commit point
    /// of at most [`MAX_JOIN_LAG`] ago. Under continuous writes it would never reach the present
    /// one, which advances while its acknowledgement is on the way.
    pub(super) fn update_join_target(
        &mut self,
        committed: Position,
        now: MonotonicMicros,
    ) -> Position {
        self.join_target.take_if(|(_, set_at)| now.since(*set_at) > MAX_JOIN_LAG);
        self.join_target.get_or_insert((committed, now)).0
    }

    pub(super) fn record_response(&mut self, now: MonotonicMicros) {
        self.last_response_at = now;
    }

    /// Records which process run has responded. The disk of a new one may lack entries that the
    /// earlier one acknowledged, and these must be sent again.
    pub(super) fn record_process_run(&mut self, process_run: ProcessRunId) {
        let previous = self.process_run.replace(process_run);
        if previous.is_some_and(|previous| previous != process_run) {
            self.durable = Position(0);
        }
    }

    /// Records that the peer responded, so its connection works whatever was reported before. If
    /// the response is an old one, the next message reveals the gap.
    pub(super) fn mark_reachable(&mut self) {
        if self.transfer_mode == TransferMode::Down {
            self.transfer_mode = TransferMode::Streaming;
        }
    }

    /// Restarts all timeouts, because this process itself was paused.
    pub(super) fn reset_timers(&mut self, now: MonotonicMicros) {
        self.last_response_at = now;
        self.behind_since = self.behind_since.map(|_| now);
    }

    /// Records an acknowledgement. All its values are cumulative.
    pub(super) fn acknowledge(
        &mut self,
        ack: &AppendAck,
        now: MonotonicMicros,
        budget: &mut InFlightBudget,
    ) {
        self.record_process_run(ack.process_run);
        self.promised_round = self.promised_round.max(ack.promised_round);
        self.promised = self.promised.max(ack.promised);
        let is_newer = |clock: &ReportedClock| {
            clock.process_run != ack.process_run || clock.reading <= ack.clock
        };
        if self.clock.as_ref().is_none_or(is_newer) {
            self.clock = Some(ReportedClock {
                process_run: ack.process_run,
                reading: ack.clock,
                received_at: now,
            });
        }
        if ack.durable > self.durable {
            self.durable = ack.durable;
            self.behind_since = self.behind_since.map(|_| now);
        }
        self.next = self.next.max(self.durable.next());
        while let Some((sent, bytes)) = self.in_flight.front().copied() {
            if sent.position > self.durable {
                break;
            }
            budget.remove_in_flight(self.member.node, bytes);
            self.in_flight.pop_front();
        }
    }

    /// Records whether the peer lacks entries of a log that ends at `end`.
    pub(super) fn update_progress(&mut self, end: Position, now: MonotonicMicros) {
        self.behind_since = if self.durable < end { self.behind_since.or(Some(now)) } else { None };
    }

    /// Records that an entry of `bytes` bytes was sent.
    pub(super) fn record_sent(
        &mut self,
        sent: LogPosition,
        bytes: usize,
        budget: &mut InFlightBudget,
    ) {
        self.in_flight.push_back((sent, bytes));
        self.next = sent.position.next();
        budget.add_in_flight(self.member.node, bytes);
    }

    /// The last entry that was sent, unless the peer has acknowledged it.
    pub(super) fn last_in_flight(&self) -> Option<LogPosition> {
        self.in_flight.back().map(|(sent, _)| *sent)
    }

    /// Continues sending from `resume_from`. Returns false if it did so a moment ago, because
    /// several messages in flight can report the same gap.
    pub(super) fn rewind(
        &mut self,
        resume_from: Position,
        now: MonotonicMicros,
        interval: MonotonicMicros,
        budget: &mut InFlightBudget,
    ) -> bool {
        let resume_from = resume_from.max(self.durable.next());
        let is_repeated = |(position, at): (Position, MonotonicMicros)| {
            position == resume_from && self.next > resume_from && now.since(at) < interval
        };
        if self.last_rewind.is_some_and(is_repeated) {
            return false;
        }
        self.clear_in_flight(budget);
        self.last_rewind = Some((resume_from, now));
        self.next = resume_from;
        true
    }

    /// Opens a new session. Earlier acknowledgements no longer count.
    pub(super) fn open_session(&mut self, session: u32, budget: &mut InFlightBudget) {
        self.clear_in_flight(budget);
        self.session = session;
        self.transfer_mode = TransferMode::Snapshot;
        self.join_progress = JoinProgress::None;
        self.durable = Position(0);
        self.promised_round = 0;
        self.promised = Hlc::ZERO;
        self.last_rewind = None;
    }

    /// Stops counting the bytes that are in flight to the peer.
    pub(super) fn clear_in_flight(&mut self, budget: &mut InFlightBudget) {
        for (_, bytes) in self.in_flight.drain(..) {
            budget.remove_in_flight(self.member.node, bytes);
        }
    }
}
