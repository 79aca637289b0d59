//! The replica of one shard on one node. It passes events to its current role, and changes its role
//! according to the committed configuration.

use crate::{
    asynchronous::AsynchronousReplica,
    checkpoint::RecoveredLog,
    closed_timestamps::ReplicaFreshness,
    configuration::{FencingToken, MemberRole, ReplicaSetConfig},
    context::{MonotonicMicros, StepContext},
    effect::{InvariantViolation, ReplicaEffect},
    event::ReplicaEvent,
    idle::IdleReplica,
    log::ReplicaLog,
    log_receiver::LogReceiver,
    message::{IgnoreReason, LogEndReport, ReplicaMessage, ReplicaMessageBody},
    primary::Primary,
    replica_core::{PendingSnapshot, ReplicaCore, ReplicaRole, ShardReplicaId},
    secondary::Secondary,
    write::{ShardWrite, ShardWriteError, WriteOutcome},
};
use proto::{
    hlc::Hlc,
    id::{NodeId, RegionId, ReplicaId},
    injected_bug::{BugInjection, InjectedBug},
};

#[derive(Debug)]
enum RoleState {
    Primary(Box<Primary>),
    Secondary(Secondary),
    Asynchronous(AsynchronousReplica),
    Idle(IdleReplica),
    Stopped,
}

/// The replication protocol of one shard's replica on one node.
#[derive(Debug)]
pub struct ReplicaProtocol {
    pub(crate) core: ReplicaCore,
    role: RoleState,
}

impl ReplicaProtocol {
    /// Opens a replica on the log that the store recovered.
    pub fn open(
        me: ShardReplicaId,
        recovered_log: RecoveredLog,
        ctx: &mut StepContext<'_>,
    ) -> Self {
        let log = ReplicaLog::open(recovered_log, ctx);
        ctx.observe(log.hlc());
        let core = ReplicaCore {
            me,
            configuration: None,
            log,
            freshness: ReplicaFreshness::default(),
            is_validated: false,
            has_lost_entries: false,
            pending_snapshot: None,
            damaged: false,
            is_outdated: false,
            injected_bug: BugInjection::NONE,
        };
        let role = RoleState::Idle(IdleReplica::default());
        Self { core, role }
    }

    /// Disables one rule, for a test. A [`BugInjection`] can disable rules only with the cargo
    /// feature `injected-bugs`.
    pub fn inject_bug(&mut self, bug: BugInjection) {
        self.core.injected_bug = bug;
        self.core.is_validated |= self.core.trusts_any_disk();
    }

    /// Makes all later timestamps of this log exceed `hlc`, after the node's clock was
    /// [realigned](proto::hlc::HybridClock::realign). This replica may have promised that.
    pub fn continue_after(&mut self, hlc: Hlc) {
        self.core.log.raise_hlc(hlc);
    }

    /// Returns the bytes of the replica's uncommitted and in-flight entries to the node's budget,
    /// because its shard leaves this node. Waiting callers learn that the outcome of their writes
    /// is unknown.
    pub fn retire(mut self, ctx: &mut StepContext<'_>, effects: &mut Vec<ReplicaEffect>) {
        if let RoleState::Primary(mut primary) = self.role {
            primary.report_unknown_outcomes(effects);
            primary.release_budget(ctx);
        }
        self.core.log.drop_uncommitted(ctx.budget);
    }

    /// Handles an event and adds the resulting effects to `effects`.
    pub fn step(
        &mut self,
        ctx: &mut StepContext<'_>,
        event: ReplicaEvent,
        effects: &mut Vec<ReplicaEffect>,
    ) {
        if matches!(self.role, RoleState::Stopped) {
            return;
        }
        if let Err(violation) = self.handle_event(ctx, event, effects) {
            effects.push(ReplicaEffect::Stop(violation));
            self.role = RoleState::Stopped;
        }
    }

    fn handle_event(
        &mut self,
        ctx: &mut StepContext<'_>,
        event: ReplicaEvent,
        effects: &mut Vec<ReplicaEffect>,
    ) -> Result<(), InvariantViolation> {
        match event {
            ReplicaEvent::Configuration(configuration) => {
                self.configure(ctx, configuration, effects);
                self.act_on_configuration(ctx, effects)
            }
            ReplicaEvent::Write(write) if !matches!(self.role, RoleState::Primary(_)) => {
                self.refuse(&write, effects);
                Ok(())
            }
            ReplicaEvent::Message { from, message } => self.on_message(ctx, from, message, effects),
            // Another member has all acknowledged rows, so this replica replaces its rows with a
            // snapshot from there.
            ReplicaEvent::RowsDamaged if self.has_other_in_sync_member() => {
                self.handle_event(ctx, ReplicaEvent::StoreDamaged, effects)
            }
            event => {
                self.update_core(ctx, &event);
                self.dispatch(ctx, event, effects)
            }
        }
    }

    /// Lets the current role act on a new configuration at once. A primary appends the first entry
    /// of its epoch. Other replicas answer requests to close a timestamp that had to wait until a
    /// higher upper bound of the HLC timestamps was durable. The event for such a bound triggers
    /// both, so it is reused here, although the bound has not changed.
    fn act_on_configuration(
        &mut self,
        ctx: &mut StepContext<'_>,
        effects: &mut Vec<ReplicaEffect>,
    ) -> Result<(), InvariantViolation> {
        self.dispatch(ctx, ReplicaEvent::ClockBoundRaised, effects)
    }

    /// Whether the in-sync set has another member, which then has everything that was acknowledged.
    fn has_other_in_sync_member(&self) -> bool {
        let is_other = |member: &&ReplicaId| **member != self.core.member();
        let configuration = self.core.configuration.as_ref();
        configuration.is_some_and(|config| config.in_sync.iter().any(|member| is_other(&member)))
    }

    /// Updates the state that all roles share.
    fn update_core(&mut self, ctx: &mut StepContext<'_>, event: &ReplicaEvent) {
        match event {
            ReplicaEvent::Durable { through } => self.core.log.update_synced(*through),
            ReplicaEvent::Written { through } => self.core.log.update_written(*through),
            ReplicaEvent::StoreDamaged => {
                self.core.damaged = true;
                self.core.is_outdated = false;
            }
            ReplicaEvent::SnapshotAborted => self.core.pending_snapshot = None,
            ReplicaEvent::SnapshotInstalled { fence, session, base } => {
                let fence = *fence;
                let session = *session;
                if self.core.pending_snapshot == Some(PendingSnapshot { fence, session }) {
                    ctx.observe(base.hlc);
                    self.core.log.install(base.clone(), ctx);
                    self.core.pending_snapshot = None;
                }
            }
            ReplicaEvent::Configuration(_)
            | ReplicaEvent::Write(_)
            | ReplicaEvent::Remote(_)
            | ReplicaEvent::StreamCommand(..)
            | ReplicaEvent::DrainStateChanged(..)
            | ReplicaEvent::Message { .. }
            | ReplicaEvent::ClockBoundRaised
            | ReplicaEvent::LogRead { .. }
            | ReplicaEvent::SnapshotEnded { .. }
            | ReplicaEvent::SnapshotBegun { .. }
            | ReplicaEvent::PeerUp(_)
            | ReplicaEvent::PeerDown(_)
            | ReplicaEvent::RowsDamaged
            | ReplicaEvent::Tick => {}
        }
    }

    fn dispatch(
        &mut self,
        ctx: &mut StepContext<'_>,
        event: ReplicaEvent,
        effects: &mut Vec<ReplicaEffect>,
    ) -> Result<(), InvariantViolation> {
        let core = &mut self.core;
        match &mut self.role {
            RoleState::Primary(primary) => primary.step(core, ctx, event, effects),
            RoleState::Secondary(secondary) => secondary.step(core, ctx, event, effects),
            RoleState::Asynchronous(asynchronous) => asynchronous.step(core, ctx, event, effects),
            RoleState::Idle(idle) => {
                idle.step(core, ctx, event, effects);
                Ok(())
            }
            RoleState::Stopped => Ok(()),
        }
    }

    fn refuse(&self, write: &ShardWrite, effects: &mut Vec<ReplicaEffect>) {
        let configuration = self.core.configuration.as_ref();
        let primary = configuration
            .map(|config| config.primary.node)
            .filter(|node| *node != self.core.me.node);
        effects.push(ReplicaEffect::Reply {
            to: write.reply_to,
            outcome: WriteOutcome::refused(ShardWriteError::NotPrimary { primary }),
        });
    }

    /// A message counts only under the fencing token with which it was sent. The side with the
    /// older token gets the newer configuration, which is committed.
    fn on_message(
        &mut self,
        ctx: &mut StepContext<'_>,
        from: NodeId,
        message: ReplicaMessage,
        effects: &mut Vec<ReplicaEffect>,
    ) -> Result<(), InvariantViolation> {
        let core = &self.core;
        if let ReplicaMessageBody::Configuration(configuration) = message.body {
            let known = core.configuration.as_ref();
            if known.is_some_and(|known| known.version() >= configuration.version()) {
                effects.push(ReplicaEffect::MessageIgnored(IgnoreReason::OlderConfiguration));
            }
            self.configure(ctx, configuration, effects);
            return self.act_on_configuration(ctx, effects);
        }
        let accepts_old_ack = core.injected_bug.has(InjectedBug::OldEpochAckCounts)
            && matches!(message.body, ReplicaMessageBody::Ack(_));
        if message.fence > core.fence() {
            core.send(from, ReplicaMessageBody::RequestConfiguration, effects);
            effects.push(ReplicaEffect::MessageIgnored(IgnoreReason::UnknownEpoch));
            return Ok(());
        }
        if message.fence < core.fence() && !accepts_old_ack {
            if let Some(configuration) = &core.configuration {
                let body = ReplicaMessageBody::Configuration(configuration.clone());
                core.send(from, body, effects);
            }
            effects.push(ReplicaEffect::MessageIgnored(IgnoreReason::OlderEpoch));
            return Ok(());
        }
        let receiver = match &message.body {
            ReplicaMessageBody::Append(append) => Some(append.member),
            ReplicaMessageBody::RequestClosePromise { member, .. } => Some(*member),
            ReplicaMessageBody::RequestLogEnd { member } => {
                self.report_log_end(ctx, from, *member, effects);
                return Ok(());
            }
            ReplicaMessageBody::Ack(_)
            | ReplicaMessageBody::Mismatch(_)
            | ReplicaMessageBody::Conflict { .. }
            | ReplicaMessageBody::LogEnd(_)
            | ReplicaMessageBody::Configuration(_)
            | ReplicaMessageBody::RequestConfiguration => None,
        };
        if receiver.is_some_and(|receiver| receiver != core.member()) {
            effects.push(ReplicaEffect::MessageIgnored(IgnoreReason::OtherReceiver));
            return Ok(());
        }
        self.dispatch(ctx, ReplicaEvent::Message { from, message }, effects)
    }

    /// Answers in any role, because a node with a new disk has to say that `member` is lost.
    fn report_log_end(
        &self,
        ctx: &StepContext<'_>,
        primary: NodeId,
        member: ReplicaId,
        effects: &mut Vec<ReplicaEffect>,
    ) {
        let core = &self.core;
        let is_intact = member == core.member() && !core.damaged;
        let report = LogEndReport {
            member,
            process_run: core.me.process_run,
            end: is_intact.then(|| core.log.end()),
            is_validated: is_intact && core.is_validated,
            hlc: ctx.clock.last(),
        };
        core.send(primary, ReplicaMessageBody::LogEnd(report), effects);
    }

    /// Applies what a new configuration says about the log.
    fn update_validation(&mut self, new: &ReplicaSetConfig) {
        let core = &mut self.core;
        let is_loss_accepted = new.fence.incarnation > core.fence().incarnation;
        if is_loss_accepted && core.is_outdated {
            core.damaged = false;
            core.is_outdated = false;
        }
        let member_in_this_run =
            ReplicaId { process_run: Some(core.me.process_run), ..core.me.member() };
        // No earlier process run has acknowledged anything for such a member.
        core.is_validated |= new.in_sync.contains(&member_in_this_run);
    }

    fn configure(
        &mut self,
        ctx: &mut StepContext<'_>,
        new: ReplicaSetConfig,
        effects: &mut Vec<ReplicaEffect>,
    ) {
        let config = self.core.configuration.as_ref();
        if config.is_some_and(|config| config.version() >= new.version()) {
            return;
        }
        // After a restart, an outdated configuration may arrive first. Its primary does not know the
        // entries of later epochs, and they may be committed.
        let newest_logged = FencingToken {
            incarnation: self.core.log.incarnation(),
            epoch: self.core.log.end().epoch,
        };
        if new.fence < newest_logged {
            return;
        }
        let same_fence = config.is_some_and(|config| config.fence == new.fence);
        if new.role_of(self.core.member()).is_none() {
            // No more messages will arrive. If this replica joins again, it must catch up before it
            // answers lookups, because it would report missing rows as absent.
            self.core.freshness.reset();
        }
        self.update_validation(&new);
        self.core.configuration = Some(new);
        let assigned_role = self.assigned_role();
        if same_fence && assigned_role == self.role() {
            // Only joining replicas or read replicas changed.
            if let RoleState::Primary(primary) = &mut self.role {
                primary.update_peers(&self.core, ctx, None);
                // A joining replica accepts messages only once it has the configuration that names
                // it.
                self.send_configuration(effects);
            }
            return;
        }
        self.change_role(ctx, assigned_role, effects);
    }

    /// The role that the configuration assigns to this replica.
    fn assigned_role(&self) -> ReplicaRole {
        let Some(configuration) = &self.core.configuration else {
            return ReplicaRole::Idle;
        };
        let me = self.core.me;
        match configuration.role_of(self.core.member()) {
            Some(MemberRole::InSync) => {
                let is_same_process_run = configuration.primary.process_run == me.process_run
                    || self.core.injected_bug.has(InjectedBug::RestartKeepsEpoch);
                match configuration.primary.node == me.node {
                    true if is_same_process_run => ReplicaRole::Primary,
                    // A restarted primary waits for a new epoch.
                    true => ReplicaRole::Idle,
                    false => ReplicaRole::Secondary,
                }
            }
            Some(MemberRole::Joining) => ReplicaRole::Joining,
            Some(MemberRole::ReadReplica) => ReplicaRole::ReadReplica,
            None => ReplicaRole::Idle,
        }
    }

    fn change_role(
        &mut self,
        ctx: &mut StepContext<'_>,
        assigned_role: ReplicaRole,
        effects: &mut Vec<ReplicaEffect>,
    ) {
        let previous_primary = match std::mem::replace(&mut self.role, RoleState::Stopped) {
            RoleState::Primary(primary) => Some(*primary),
            RoleState::Secondary(_)
            | RoleState::Asynchronous(_)
            | RoleState::Idle(_)
            | RoleState::Stopped => None,
        };
        self.role = if assigned_role == ReplicaRole::Primary {
            let primary = Primary::new(&self.core, ctx, previous_primary);
            self.send_configuration(effects);
            RoleState::Primary(Box::new(primary))
        } else {
            if let Some(mut previous_primary) = previous_primary {
                previous_primary.report_unknown_outcomes(effects);
                previous_primary.release_budget(ctx);
            }
            self.create_role_state(ctx, assigned_role, effects)
        };
    }

    fn create_role_state(
        &self,
        ctx: &StepContext<'_>,
        assigned_role: ReplicaRole,
        effects: &mut Vec<ReplicaEffect>,
    ) -> RoleState {
        let core = &self.core;
        let configuration = core.configuration.as_ref();
        let primary = configuration.map_or(core.me.node, |config| config.primary.node);
        let receiver = LogReceiver::new(core, primary);
        match assigned_role {
            ReplicaRole::Secondary => RoleState::Secondary(Secondary { receiver }),
            ReplicaRole::Joining | ReplicaRole::ReadReplica => {
                RoleState::Asynchronous(AsynchronousReplica::new(core, receiver, assigned_role))
            }
            ReplicaRole::Idle | ReplicaRole::Primary | ReplicaRole::Stopped => {
                let mut idle = IdleReplica::default();
                idle.propose_self_as_primary(core, ctx, effects);
                RoleState::Idle(idle)
            }
        }
    }

    /// Sends the configuration to all members, which may not know the epoch yet.
    fn send_configuration(&self, effects: &mut Vec<ReplicaEffect>) {
        let Some(configuration) = &self.core.configuration else {
            return;
        };
        for (member, _) in configuration.members() {
            let body = ReplicaMessageBody::Configuration(configuration.clone());
            self.core.send(member.node, body, effects);
        }
    }

    /// Whether entries can be appended now: this replica is a primary that has committed the first
    /// entry of its epoch, and the store is intact.
    pub fn can_append(&self) -> bool {
        match &self.role {
            RoleState::Primary(primary) => {
                !self.core.damaged && primary.is_epoch_committed(&self.core)
            }
            RoleState::Secondary(_)
            | RoleState::Asynchronous(_)
            | RoleState::Idle(_)
            | RoleState::Stopped => false,
        }
    }

    /// Whether this replica is a primary, and `peer` a joining replica that can be slowed down without delaying a write.
    pub fn is_copying_to(&self, peer: ReplicaId) -> bool {
        matches!(&self.role, RoleState::Primary(primary) if primary.is_copying_to(peer))
    }

    /// Whether this replica is a primary that sends a heartbeat with the next tick and asks the
    /// in-sync replicas to close a timestamp. The driver passes it the current [state of other
    /// regions' streams](Self::update_origins) before that tick.
    pub fn is_heartbeat_due(&self, now: MonotonicMicros) -> bool {
        match &self.role {
            RoleState::Primary(primary) => primary.is_heartbeat_due(now),
            RoleState::Secondary(_)
            | RoleState::Asynchronous(_)
            | RoleState::Idle(_)
            | RoleState::Stopped => false,
        }
    }

    /// Tells a primary that every write acknowledged in another region before the given instant, on
    /// this node's clock, is committed here. The staleness of regions that are not listed becomes
    /// unknown.
    pub fn update_origins(&mut self, origins: Vec<(RegionId, MonotonicMicros)>) {
        if let RoleState::Primary(primary) = &mut self.role {
            primary.update_origins(origins);
        }
    }

    /// Whether the driver may drop the replica and its data.
    pub fn can_be_dropped(&self, now: MonotonicMicros) -> bool {
        match &self.role {
            RoleState::Idle(idle) => idle.can_be_dropped(now),
            RoleState::Primary(_)
            | RoleState::Secondary(_)
            | RoleState::Asynchronous(_)
            | RoleState::Stopped => false,
        }
    }

    /// Whether the replica acts when time passes: a primary sends heartbeats, and an idle replica
    /// proposes itself or becomes unneeded. All other roles only react to events and ignore ticks.
    pub const fn needs_ticks(&self) -> bool {
        match self.role {
            RoleState::Primary(_) | RoleState::Idle(_) => true,
            RoleState::Secondary(_) | RoleState::Asynchronous(_) | RoleState::Stopped => false,
        }
    }

    /// The replica's current role.
    pub const fn role(&self) -> ReplicaRole {
        match &self.role {
            RoleState::Primary(_) => ReplicaRole::Primary,
            RoleState::Secondary(_) => ReplicaRole::Secondary,
            RoleState::Asynchronous(asynchronous) => asynchronous.role,
            RoleState::Idle(_) => ReplicaRole::Idle,
            RoleState::Stopped => ReplicaRole::Stopped,
        }
    }
}
