//! The state that a replica has in every role: its identity, configuration, log and closed
//! timestamps.

use crate::{
    closed_timestamps::ReplicaFreshness,
    configuration::{FencingToken, ReplicaSetConfig},
    context::StepContext,
    effect::{InvariantViolation, ReplicaEffect},
    entry::LogEntry,
    log::ReplicaLog,
    message::{ReplicaMessage, ReplicaMessageBody},
};
use proto::{
    hlc::Hlc,
    id::{NodeId, Position, ProcessRunId, RegionId, ReplicaId, ShardId, StoreId},
    injected_bug::{BugInjection, InjectedBug},
};

/// The identity of a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ShardReplicaId {
    pub shard: ShardId,
    pub region: RegionId,
    pub node: NodeId,
    /// The id of the node's disk.
    pub store: StoreId,
    /// The node's process run.
    pub process_run: ProcessRunId,
}

impl ShardReplicaId {
    /// This replica as a member of its shard if only data on disk counts as durable. The id then
    /// has no process run; see [`ReplicaId::process_run`].
    pub const fn member(&self) -> ReplicaId {
        ReplicaId { node: self.node, store: self.store, process_run: None }
    }
}

/// The role of a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ReplicaRole {
    /// It appends entries.
    Primary,
    /// It follows the primary's log, and commits wait for it.
    Secondary,
    /// It follows the primary's log in order to join the in-sync set.
    Joining,
    /// It follows the primary's log only to answer lookups. Commits never wait for it, and it never
    /// becomes primary.
    ReadReplica,
    /// It does not take part in replication.
    Idle,
    /// It stopped after an invariant was violated.
    Stopped,
}

/// A snapshot that is being installed. Meanwhile the log is empty and nothing is appended to it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct PendingSnapshot {
    pub(crate) fence: FencingToken,
    pub(crate) session: u32,
}

#[derive(Debug)]
pub(crate) struct ReplicaCore {
    pub(crate) me: ShardReplicaId,
    pub(crate) configuration: Option<ReplicaSetConfig>,
    pub(crate) log: ReplicaLog,
    pub(crate) freshness: ReplicaFreshness,
    /// Whether the log is known to have everything that earlier process runs acknowledged. A disk
    /// cannot show that by itself: it may be an older copy of the volume.
    pub(crate) is_validated: bool,
    /// Whether the primary has shown that the disk lacked entries that earlier process runs
    /// acknowledged. This only informs the operator.
    pub(crate) has_lost_entries: bool,
    pub(crate) pending_snapshot: Option<PendingSnapshot>,
    /// The store lost data of this shard: the replica answers no requests until it restarts from a
    /// snapshot.
    pub(crate) damaged: bool,
    /// The replica is damaged only because its log lacks committed entries at its end. An operator
    /// may accept that.
    pub(crate) is_outdated: bool,
    pub(crate) injected_bug: BugInjection,
}

impl ReplicaCore {
    /// The fencing token of the newest known configuration. Before the first one, a token that is
    /// smaller than all others.
    pub(crate) fn fence(&self) -> FencingToken {
        self.configuration
            .as_ref()
            .map_or_else(FencingToken::default, |configuration| configuration.fence)
    }

    /// This replica as its configuration identifies it: with its process run if data in memory
    /// counts as durable.
    pub(crate) fn member(&self) -> ReplicaId {
        let mut member = self.me.member();
        let is_in_configuration = |member: &ReplicaId| {
            let configuration = self.configuration.as_ref();
            configuration.is_some_and(|config| config.role_of(*member).is_some())
        };
        if !is_in_configuration(&member) {
            member.process_run = Some(self.me.process_run);
            if !is_in_configuration(&member) {
                member.process_run = None;
            }
        }
        member
    }

    /// The last position that counts as durable here. Depending on the configuration, entries count
    /// once they are on this disk, or once they are written and still in memory.
    pub(crate) fn durable(&self) -> Position {
        let configuration = self.configuration.as_ref();
        if configuration.is_some_and(ReplicaSetConfig::is_memory_durable) {
            self.log.written()
        } else {
            self.log.synced()
        }
    }

    /// Records that the log is proven to lack committed entries.
    pub(crate) const fn mark_outdated(&mut self) {
        self.is_outdated |= !self.damaged;
        self.damaged = true;
    }

    /// Whether a test has disabled the rules that protect against older volumes.
    pub(crate) fn trusts_any_disk(&self) -> bool {
        self.injected_bug.has(InjectedBug::RestartedLogIsTrusted)
    }

    pub(crate) fn send(
        &self,
        to: NodeId,
        body: ReplicaMessageBody,
        effects: &mut Vec<ReplicaEffect>,
    ) {
        if to == self.me.node {
            // A configuration may name an earlier disk of this very node, which never responds.
            return;
        }
        let fence = self.fence();
        let message = ReplicaMessage { fence, body };
        effects.push(ReplicaEffect::Send { to, message });
    }

    /// Appends an entry and advances the clock to its HLC timestamp, unless that is too far ahead.
    pub(crate) fn append(
        &mut self,
        ctx: &mut StepContext<'_>,
        entry: LogEntry,
        effects: &mut Vec<ReplicaEffect>,
    ) -> Result<(), InvariantViolation> {
        let header = *entry.header();
        ctx.observe(header.hlc);
        self.log.append(entry, ctx.budget, effects)?;
        if self.injected_bug.has(InjectedBug::EntryAdvancesClosedTimestamp) {
            self.freshness.record_closed_timestamp(crate::closed_timestamps::ClosedTimestamp {
                residency: header.residency,
                incarnation: header.incarnation,
                sequence: header.sequence,
                hlc: header.hlc,
            });
        }
        Ok(())
    }

    /// Commits the entries through `through` and returns those that are newly committed.
    pub(crate) fn commit(
        &mut self,
        ctx: &mut StepContext<'_>,
        through: Position,
        effects: &mut Vec<ReplicaEffect>,
    ) -> Vec<LogEntry> {
        self.log.commit(through, ctx.now.monotonic, ctx.budget, effects)
    }

    /// Promises that all later timestamps of this node exceed the returned one. That is `hlc`, or
    /// the largest timestamp that this node's clock adopts if `hlc` is too far ahead. Returns None
    /// if the promise would not survive a crash yet: a restarted clock continues from its durable
    /// bound, so this requests a higher bound.
    pub(crate) fn try_promise(
        &self,
        ctx: &mut StepContext<'_>,
        hlc: Hlc,
        effects: &mut Vec<ReplicaEffect>,
    ) -> Option<Hlc> {
        let promised = hlc.min(ctx.clock.largest_adoptable(ctx.now.wall_millis));
        ctx.observe(promised);
        if ctx.clock.bound() > promised || self.injected_bug.has(InjectedBug::PromiseNotPersisted) {
            return Some(promised);
        }
        effects.push(ReplicaEffect::RaiseClockBound { above: promised });
        None
    }
}
