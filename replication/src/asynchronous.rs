//! A replica outside the in-sync set: a joining replica or a read replica. It follows the primary's
//! log like a secondary. Commits do not wait for it, except for a joining replica that the primary
//! is about to add to the in-sync set. It may start from a snapshot.
//!
//! Dropping a log is dangerous, because earlier acknowledgements from it may still count. A replica
//! therefore accepts a snapshot only under a session that the primary opened for this process run,
//! and each session only once. The primary ignores acknowledgements of earlier sessions.

use crate::{
    configuration::FencingToken,
    context::StepContext,
    effect::{InvariantViolation, ReplicaEffect},
    event::ReplicaEvent,
    log_receiver::LogReceiver,
    message::{AppendRequest, IgnoreReason, ReplicaMessageBody},
    replica_core::{PendingSnapshot, ReplicaCore, ReplicaRole},
};
use proto::id::{LogPosition, Position, ProcessRunId};

#[derive(Debug)]
pub(crate) struct AsynchronousReplica {
    pub(crate) receiver: LogReceiver,
    /// Either [`ReplicaRole::Joining`] or [`ReplicaRole::ReadReplica`].
    pub(crate) role: ReplicaRole,
    /// The log is damaged or belongs to an earlier incarnation, so the primary cannot compare it
    /// with its own.
    pub(crate) needs_snapshot: bool,
}

impl AsynchronousReplica {
    pub(crate) fn new(core: &ReplicaCore, receiver: LogReceiver, role: ReplicaRole) -> Self {
        let needs_snapshot = has_unusable_log(core);
        Self { receiver, role, needs_snapshot }
    }

    pub(crate) fn step(
        &mut self,
        core: &mut ReplicaCore,
        ctx: &mut StepContext<'_>,
        event: ReplicaEvent,
        effects: &mut Vec<ReplicaEffect>,
    ) -> Result<(), InvariantViolation> {
        match event {
            ReplicaEvent::Message { message, .. } => {
                return self.on_message(core, ctx, message.body, effects);
            }
            ReplicaEvent::Durable { .. } | ReplicaEvent::Written { .. } if !self.needs_snapshot => {
                self.receiver.on_durable(core, ctx, effects);
            }
            ReplicaEvent::ClockBoundRaised if !self.needs_snapshot => {
                self.receiver.promise(core, ctx, effects);
            }
            ReplicaEvent::SnapshotBegun { fence, process_run, session } => {
                self.begin_snapshot(core, ctx, fence, process_run, session, effects);
            }
            ReplicaEvent::SnapshotInstalled { .. } => self.resume_after_snapshot(core, effects),
            ReplicaEvent::StoreDamaged => self.needs_snapshot = true,
            ReplicaEvent::Durable { .. }
            | ReplicaEvent::Written { .. }
            | ReplicaEvent::ClockBoundRaised
            | ReplicaEvent::Configuration(_)
            | ReplicaEvent::Write(_)
            | ReplicaEvent::Remote(_)
            | ReplicaEvent::StreamCommand(..)
            | ReplicaEvent::DrainStateChanged(..)
            | ReplicaEvent::LogRead { .. }
            | ReplicaEvent::SnapshotEnded { .. }
            | ReplicaEvent::SnapshotAborted
            | ReplicaEvent::PeerUp(_)
            | ReplicaEvent::PeerDown(_)
            | ReplicaEvent::RowsDamaged
            | ReplicaEvent::Tick => {}
        }
        Ok(())
    }

    fn on_message(
        &mut self,
        core: &mut ReplicaCore,
        ctx: &mut StepContext<'_>,
        body: ReplicaMessageBody,
        effects: &mut Vec<ReplicaEffect>,
    ) -> Result<(), InvariantViolation> {
        match body {
            ReplicaMessageBody::Append(append) if self.needs_snapshot => {
                self.request_snapshot(core, &append, effects);
                Ok(())
            }
            ReplicaMessageBody::Append(append) => {
                self.receiver.on_append(core, ctx, append, effects)?;
                self.needs_snapshot = core.damaged;
                Ok(())
            }
            ReplicaMessageBody::RequestClosePromise { session, round, echo, .. }
                if !self.needs_snapshot =>
            {
                self.receiver.on_promise_request(core, ctx, session, round, echo, effects);
                Ok(())
            }
            ReplicaMessageBody::RequestClosePromise { .. } => {
                effects.push(ReplicaEffect::MessageIgnored(IgnoreReason::UnusableLog));
                Ok(())
            }
            ReplicaMessageBody::Ack(_)
            | ReplicaMessageBody::Mismatch(_)
            | ReplicaMessageBody::Conflict { .. }
            | ReplicaMessageBody::RequestLogEnd { .. }
            | ReplicaMessageBody::LogEnd(_)
            | ReplicaMessageBody::Configuration(_)
            | ReplicaMessageBody::RequestConfiguration => {
                effects.push(ReplicaEffect::MessageIgnored(IgnoreReason::UnexpectedRole));
                Ok(())
            }
        }
    }

    fn request_snapshot(
        &mut self,
        core: &ReplicaCore,
        append: &AppendRequest,
        effects: &mut Vec<ReplicaEffect>,
    ) {
        if core.pending_snapshot.is_some() {
            effects.push(ReplicaEffect::MessageIgnored(IgnoreReason::InstallingSnapshot));
        } else if append.session < self.receiver.session() {
            effects.push(ReplicaEffect::MessageIgnored(IgnoreReason::OlderSession));
        } else {
            self.receiver.update_session(append.session);
            self.receiver.send_mismatch(core, Position(0), effects);
        }
    }

    fn begin_snapshot(
        &mut self,
        core: &mut ReplicaCore,
        ctx: &mut StepContext<'_>,
        fence: FencingToken,
        process_run: ProcessRunId,
        session: u32,
        effects: &mut Vec<ReplicaEffect>,
    ) {
        let is_for_this_run = fence == core.fence() && process_run == core.me.process_run;
        if !is_for_this_run || session <= self.receiver.session() {
            return;
        }
        core.log.reset(ctx.budget, effects);
        core.freshness.reset();
        core.pending_snapshot = Some(PendingSnapshot { fence, session });
        core.damaged = false;
        core.is_outdated = false;
        self.needs_snapshot = false;
        self.receiver.restart(core, session);
    }

    /// The log now equals the snapshot. That holds even for a snapshot of an earlier epoch, because
    /// its content is committed.
    fn resume_after_snapshot(&mut self, core: &ReplicaCore, effects: &mut Vec<ReplicaEffect>) {
        let session = self.receiver.session();
        self.receiver.restart(core, session);
        self.needs_snapshot = has_unusable_log(core);
        if !self.needs_snapshot {
            let resume_from = core.log.committed().position.next();
            self.receiver.send_mismatch(core, resume_from, effects);
        }
    }
}

fn has_unusable_log(core: &ReplicaCore) -> bool {
    let is_empty = core.log.end() == LogPosition::default();
    let is_older = core.log.incarnation() < core.fence().incarnation;
    core.damaged || is_older && !is_empty
}
