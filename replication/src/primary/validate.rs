//! Validates the log of a restarted primary before it opens its epoch.
//!
//! A process cannot tell from its disk whether that disk still has all entries that an earlier
//! process acknowledged: the volume may be an older copy. So it asks the other in-sync members where
//! their logs end. They answer under the fencing token of the new epoch, and accept no entries of
//! earlier epochs afterwards. If one member is intact, the longest log has all committed entries.

use super::Primary;
use crate::{
    configuration::{MemberRole, PrimaryId},
    context::StepContext,
    effect::ReplicaEffect,
    event::ReplicaEvent,
    limits::HEARTBEAT_INTERVAL,
    message::{LogEndReport, ReplicaMessageBody},
    replica_core::ReplicaCore,
};
use proto::id::{Epoch, ReplicaId};

impl Primary {
    /// Makes the next step of the validation, and sets [`ReplicaCore::is_validated`] at its end.
    pub(super) fn validate_log(
        &mut self,
        core: &mut ReplicaCore,
        ctx: &mut StepContext<'_>,
        event: &ReplicaEvent,
        effects: &mut Vec<ReplicaEffect>,
    ) {
        let now = ctx.now.monotonic;
        if let ReplicaEvent::Message { message, .. } = event
            && let ReplicaMessageBody::LogEnd(report) = message.body
        {
            self.record_log_end(ctx, report);
        }
        if self.has_longest_log(core) {
            let configuration = core.configuration.as_ref();
            if configuration.is_some_and(|config| core.log.end().position < config.committed) {
                // The entries are only on replicas that have left the in-sync set.
                core.mark_outdated();
                return;
            }
            core.is_validated = true;
            self.peers.values_mut().for_each(|peer| peer.reset_timers(now));
        } else if now >= self.next_heartbeat || matches!(event, ReplicaEvent::PeerUp(_)) {
            self.next_heartbeat = now.plus(HEARTBEAT_INTERVAL);
            for member in self.other_in_sync_members() {
                let request = ReplicaMessageBody::RequestLogEnd { member };
                core.send(member.node, request, effects);
            }
        }
        self.propose_longer_log(core, ctx, effects);
    }

    fn record_log_end(&mut self, ctx: &mut StepContext<'_>, report: LogEndReport) {
        if self.other_in_sync_members().any(|member| member == report.member) {
            // An older volume also has an older bound of the clock, which may be below a promise.
            let adoptable = ctx.clock.largest_adoptable(ctx.now.wall_millis);
            ctx.observe(report.hlc.min(adoptable));
            self.log_ends.insert(report.member, report);
        }
    }

    fn other_in_sync_members(&self) -> impl Iterator<Item = ReplicaId> {
        self.peers.values().filter(|peer| peer.role == MemberRole::InSync).map(|peer| peer.member)
    }

    /// Whether this log is at least as long as a validated one, or as those of all members.
    fn has_longest_log(&self, core: &ReplicaCore) -> bool {
        // The first epoch belongs to this process run, and nothing was committed before it.
        if self.fence.epoch == Epoch(1) {
            return true;
        }
        let covers = |report: &LogEndReport| report.end <= Some(core.log.end());
        // A member on this node is an earlier disk of it, and lost.
        let is_covered = |member: ReplicaId| {
            member.node == core.me.node || self.log_ends.get(&member).is_some_and(covers)
        };
        self.log_ends.values().any(|report| report.is_validated && covers(report))
            || self.other_in_sync_members().all(is_covered)
    }

    /// Proposes the member with the longest log as primary, if that log is longer than this one.
    fn propose_longer_log(
        &mut self,
        core: &ReplicaCore,
        ctx: &StepContext<'_>,
        effects: &mut Vec<ReplicaEffect>,
    ) {
        let now = ctx.now.monotonic;
        let longest = self.log_ends.values().max_by_key(|report| report.end);
        if let Some(longer) = longest.filter(|report| report.end > Some(core.log.end()))
            && let Some(configuration) = &core.configuration
            && !core.is_validated
            && !self.has_proposed_recently(now)
        {
            self.proposed_at = Some(now);
            let successor = PrimaryId { node: longer.member.node, process_run: longer.process_run };
            effects.push(ReplicaEffect::Propose(configuration.with_primary(successor)));
        }
    }
}
