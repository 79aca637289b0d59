//! Follows a primary's log: appends its entries, acknowledges them and promises its close rounds.
//! Secondaries and joining replicas share this code, which is the replicate step of a write.
//!
//! The central state is `matched`: the last position up to which this log is known to equal the log
//! of this epoch's primary. The replica acknowledges and commits only entries up to there. Entries
//! of an earlier epoch count only once they are compared with the primary's log. That includes
//! committed ones: a primary with an older volume may lack them.

use crate::{
    closed_timestamps::CloseRound,
    context::StepContext,
    effect::{InvariantViolation, ReplicaEffect},
    entry::LogEntry,
    limits::MAX_CLOSE_ROUNDS,
    message::{
        AppendAck, AppendRequest, ClockEcho, CompleteRound, IgnoreReason, LogMismatch,
        ReplicaMessageBody,
    },
    replica_core::ReplicaCore,
};
use proto::{
    hlc::Hlc,
    id::{LogPosition, NodeId, Position},
    injected_bug::InjectedBug,
};
use std::{cmp::Ordering, collections::VecDeque};

#[derive(Debug)]
struct ReceivedRound {
    round: CloseRound,
    echo: Option<ClockEcho>,
}

#[derive(Debug)]
pub(crate) struct LogReceiver {
    primary: NodeId,
    session: u32,
    matched: Position,
    committed: Position,
    rounds: VecDeque<ReceivedRound>,
    promised_round: u64,
    promised: Hlc,
    last_complete_round: CompleteRound,
    acknowledged: Position,
    /// Where the primary's log ended after it had heard from this process run. No earlier run can
    /// have acknowledged more, so the log is validated once it matches through there.
    validation_target: Option<Position>,
}

impl LogReceiver {
    /// Starts to follow a primary.
    pub(crate) fn new(core: &ReplicaCore, primary: NodeId) -> Self {
        Self {
            primary,
            session: 0,
            matched: Position(0),
            committed: core.log.committed().position,
            rounds: VecDeque::new(),
            promised_round: 0,
            promised: Hlc::ZERO,
            last_complete_round: CompleteRound::default(),
            acknowledged: Position(0),
            validation_target: None,
        }
    }

    pub(crate) const fn session(&self) -> u32 {
        self.session
    }

    pub(crate) const fn update_session(&mut self, session: u32) {
        self.session = session;
    }

    /// Returns why this replica must ignore a message of the primary in a session, if it must.
    fn find_ignore_reason(&self, core: &ReplicaCore, session: u32) -> Option<IgnoreReason> {
        if session < self.session {
            Some(IgnoreReason::OlderSession)
        } else if core.pending_snapshot.is_some() {
            Some(IgnoreReason::InstallingSnapshot)
        } else {
            core.damaged.then_some(IgnoreReason::UnusableLog)
        }
    }

    pub(crate) fn on_append(
        &mut self,
        core: &mut ReplicaCore,
        ctx: &mut StepContext<'_>,
        append: AppendRequest,
        effects: &mut Vec<ReplicaEffect>,
    ) -> Result<(), InvariantViolation> {
        if let Some(reason) = self.find_ignore_reason(core, append.session) {
            effects.push(ReplicaEffect::MessageIgnored(reason));
            return Ok(());
        }
        self.session = append.session;
        if !core.is_validated && append.committed > core.log.end().position {
            // The primary commits only what all in-sync members have acknowledged.
            let is_in_sync = core
                .configuration
                .iter()
                .flat_map(|config| &config.in_sync)
                .copied()
                .any(|member| member == core.member());
            core.has_lost_entries |= is_in_sync;
        }
        let committed = core.log.committed();
        let mut positions =
            append.entries.iter().map(LogEntry::log_position).chain([append.previous]);
        if positions.any(|sent| contradicts(sent, committed)) && !core.trusts_any_disk() {
            self.on_conflict(core, effects);
            return Ok(());
        }
        let known = self.matched.max(committed.position);
        let follows_log = append.previous.position <= known
            || core.log.epoch_at(append.previous.position) == Some(append.previous.epoch);
        if !follows_log {
            self.send_mismatch(core, known.next(), effects);
            return Ok(());
        }
        let has_written =
            self.append_entries(core, ctx, append.previous, append.entries, effects)?;
        self.update_validation(core);
        self.committed = self.committed.max(append.committed);
        if append.last_complete_round.number > self.last_complete_round.number {
            self.last_complete_round = append.last_complete_round;
        }
        self.advance(core, ctx, effects);
        if !has_written {
            // Newly written entries are acknowledged once they are durable.
            self.acknowledge(core, ctx, effects);
        }
        Ok(())
    }

    /// Handles a primary whose log lacks entries that are committed here. This replica keeps them,
    /// unless an operator has accepted their loss.
    fn on_conflict(&self, core: &mut ReplicaCore, effects: &mut Vec<ReplicaEffect>) {
        effects.push(ReplicaEffect::MessageIgnored(IgnoreReason::ConflictingLog));
        if core.log.incarnation() < core.fence().incarnation {
            core.damaged = true;
        } else {
            let member = core.member();
            core.send(self.primary, ReplicaMessageBody::Conflict { member }, effects);
        }
    }

    fn update_validation(&self, core: &mut ReplicaCore) {
        let target = self.validation_target;
        core.is_validated |= target.is_some_and(|target| self.matched >= target);
    }

    /// Appends missing entries and truncates the log where it differs. Returns whether it wrote
    /// anything.
    fn append_entries(
        &mut self,
        core: &mut ReplicaCore,
        ctx: &mut StepContext<'_>,
        previous: LogPosition,
        entries: Vec<LogEntry>,
        effects: &mut Vec<ReplicaEffect>,
    ) -> Result<bool, InvariantViolation> {
        let mut last = previous;
        let mut has_written = false;
        for entry in entries {
            let log_position = entry.log_position();
            if entry.previous() != last {
                effects.push(ReplicaEffect::MessageIgnored(IgnoreReason::MalformedEntries));
                break;
            }
            last = log_position;
            if log_position.position <= core.log.committed().position {
                continue;
            }
            if core.log.epoch_at(log_position.position) != Some(log_position.epoch) {
                if log_position.position <= self.matched {
                    let position = log_position.position;
                    return Err(InvariantViolation::ConflictingEntry { position });
                }
                if log_position.position <= core.log.end().position {
                    core.log.truncate(entry.previous().position, ctx.budget, effects)?;
                }
                core.append(ctx, entry, effects)?;
                has_written = true;
            }
        }
        self.matched = self.matched.max(last.position);
        Ok(has_written)
    }

    /// Commits the entries that the primary has committed, that equal the primary's and that are
    /// durable here.
    fn advance(
        &mut self,
        core: &mut ReplicaCore,
        ctx: &mut StepContext<'_>,
        effects: &mut Vec<ReplicaEffect>,
    ) {
        let mut through = self.committed.min(self.matched).min(core.durable());
        if core.injected_bug.has(InjectedBug::AppliedBeforeCommit) {
            through = core.log.written();
        }
        core.commit(ctx, through, effects);
        self.apply_complete_rounds(core);
    }

    /// Applies the close rounds that are complete and whose entries are committed here.
    fn apply_complete_rounds(&mut self, core: &mut ReplicaCore) {
        while let Some(received) = self.rounds.front() {
            let is_complete = received.round.number <= self.last_complete_round.number;
            if !is_complete || received.round.log_end > core.log.committed().position {
                return;
            }
            let ReceivedRound { round, echo } = self.rounds.pop_front().expect("it is the first");
            let round = round.closed_at(self.last_complete_round.closed);
            for closed_timestamp in round.closed_timestamps() {
                core.freshness.record_closed_timestamp(closed_timestamp);
            }
            if let Some(echo) = echo.filter(|echo| echo.process_run == core.me.process_run) {
                core.freshness.update_complete_as_of(echo.instant);
                core.freshness.update_origins(echo.instant, &round.origin_staleness);
            }
        }
    }

    pub(crate) fn on_promise_request(
        &mut self,
        core: &mut ReplicaCore,
        ctx: &mut StepContext<'_>,
        session: u32,
        round: CloseRound,
        echo: Option<ClockEcho>,
        effects: &mut Vec<ReplicaEffect>,
    ) {
        let newest = self.rounds.back().map_or(0, |last| last.round.number);
        let is_outdated = round.number <= newest.max(self.promised_round);
        let ignore_reason = self
            .find_ignore_reason(core, session)
            .or_else(|| is_outdated.then_some(IgnoreReason::OlderCloseRound));
        if let Some(reason) = ignore_reason {
            effects.push(ReplicaEffect::MessageIgnored(reason));
            return;
        }
        self.session = session;
        if echo.is_some_and(|echo| echo.process_run == core.me.process_run) {
            self.validation_target.get_or_insert(round.log_end);
            self.update_validation(core);
        }
        if self.rounds.len() == MAX_CLOSE_ROUNDS {
            self.rounds.pop_front();
        }
        self.rounds.push_back(ReceivedRound { round, echo });
        self.promise(core, ctx, effects);
    }

    /// Promises all received rounds by promising the newest one, which has the largest HLC
    /// timestamp.
    pub(crate) fn promise(
        &mut self,
        core: &ReplicaCore,
        ctx: &mut StepContext<'_>,
        effects: &mut Vec<ReplicaEffect>,
    ) {
        let Some(newest) = self.rounds.back().map(|received| &received.round) else {
            return;
        };
        let number = newest.number;
        let hlc = newest.hlc;
        if number > self.promised_round
            && let Some(promised) = core.try_promise(ctx, hlc, effects)
        {
            self.promised_round = number;
            self.promised = self.promised.max(promised);
            self.acknowledge(core, ctx, effects);
        }
    }

    /// Commits and acknowledges entries after more of the log is written or durable.
    pub(crate) fn on_durable(
        &mut self,
        core: &mut ReplicaCore,
        ctx: &mut StepContext<'_>,
        effects: &mut Vec<ReplicaEffect>,
    ) {
        self.advance(core, ctx, effects);
        if self.durable(core) > self.acknowledged {
            self.acknowledge(core, ctx, effects);
        }
    }

    fn durable(&self, core: &ReplicaCore) -> Position {
        self.matched.min(core.durable())
    }

    fn acknowledge(
        &mut self,
        core: &ReplicaCore,
        ctx: &StepContext<'_>,
        effects: &mut Vec<ReplicaEffect>,
    ) {
        if core.pending_snapshot.is_some() || core.damaged {
            return;
        }
        self.acknowledged = self.durable(core);
        let ack = AppendAck {
            member: core.member(),
            process_run: core.me.process_run,
            session: self.session,
            durable: self.acknowledged,
            promised_round: self.promised_round,
            promised: self.promised,
            clock: ctx.now.monotonic,
        };
        core.send(self.primary, ReplicaMessageBody::Ack(ack), effects);
    }

    /// Tells the primary from which position to continue.
    pub(crate) fn send_mismatch(
        &self,
        core: &ReplicaCore,
        resume_from: Position,
        effects: &mut Vec<ReplicaEffect>,
    ) {
        let mismatch = LogMismatch {
            member: core.member(),
            process_run: core.me.process_run,
            session: self.session,
            resume_from,
        };
        core.send(self.primary, ReplicaMessageBody::Mismatch(mismatch), effects);
    }

    /// Continues under a new session, from an empty log or from an installed snapshot.
    pub(crate) fn restart(&mut self, core: &ReplicaCore, session: u32) {
        let promised_round = self.promised_round;
        let promised = self.promised;
        *self = Self::new(core, self.primary);
        self.session = session;
        self.promised_round = promised_round;
        self.promised = promised;
    }
}

/// Whether a log that has the entry `sent` cannot have the entry `committed`. Epochs never fall
/// within a log. A primary sends the first entry of its epoch before it commits anything, so a log
/// that is too short shows itself by that entry.
fn contradicts(sent: LogPosition, committed: LogPosition) -> bool {
    match sent.position.cmp(&committed.position) {
        Ordering::Less => sent.epoch > committed.epoch,
        Ordering::Equal => sent.epoch != committed.epoch,
        Ordering::Greater => false,
    }
}
