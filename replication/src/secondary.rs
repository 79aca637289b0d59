//! A secondary: an in-sync replica that follows the primary. Every commit waits for it.

use crate::{
    context::StepContext,
    effect::{InvariantViolation, ReplicaEffect},
    event::ReplicaEvent,
    log_receiver::LogReceiver,
    message::{IgnoreReason, ReplicaMessageBody},
    replica_core::ReplicaCore,
};

#[derive(Debug)]
pub(crate) struct Secondary {
    pub(crate) receiver: LogReceiver,
}

impl Secondary {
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
            ReplicaEvent::Durable { .. } | ReplicaEvent::Written { .. } => {
                self.receiver.on_durable(core, ctx, effects);
            }
            ReplicaEvent::ClockBoundRaised => self.receiver.promise(core, ctx, effects),
            // Commits may rely on this replica's log, so it never restarts from a snapshot.
            ReplicaEvent::SnapshotBegun { .. }
            | ReplicaEvent::SnapshotInstalled { .. }
            | ReplicaEvent::SnapshotAborted
            | ReplicaEvent::Configuration(_)
            | ReplicaEvent::Write(_)
            | ReplicaEvent::Remote(_)
            | ReplicaEvent::StreamCommand(..)
            | ReplicaEvent::DrainStateChanged(..)
            | ReplicaEvent::LogRead { .. }
            | ReplicaEvent::SnapshotEnded { .. }
            | ReplicaEvent::PeerUp(_)
            | ReplicaEvent::PeerDown(_)
            | ReplicaEvent::StoreDamaged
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
            ReplicaMessageBody::Append(append) => {
                self.receiver.on_append(core, ctx, append, effects)
            }
            ReplicaMessageBody::RequestClosePromise { session, round, echo, .. } => {
                self.receiver.on_promise_request(core, ctx, session, round, echo, effects);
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
}
