//! One simulated node: its disk, its clocks and its replica.

use super::disk::ModelDisk;
use crate::rng::Rng;
use proto::{
    hlc::{Hlc, HybridClock},
    id::{NodeId, Position, ProcessRunId, RegionId, ReplicaId, ShardId, StoreId},
    injected_bug::BugInjection,
};
use replication::{
    FencingToken, InFlightBudget, LogWriteId, MonotonicMicros, ReplicaEffect, ReplicaEvent,
    ReplicaProtocol, ShardReplicaId, StepContext, StepTime, closed_timestamps::ClosedTimestamp,
    streams::DrainState,
};
use std::{collections::BTreeMap, time::Duration};

/// The time at which every run starts, in milliseconds since 1970.
pub const START_MILLIS: u64 = 1_795_000_000_000;
pub const SHARD: ShardId = ShardId(3);
pub const REGION: RegionId = RegionId(1);

/// How far the HLC may be ahead of the wall clock before it follows the wall clock again.
const MAX_CLOCK_LEAD: Duration = Duration::from_millis(1_500);

/// How members of the in-sync set are identified, which also decides what counts as durable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MemberIdentity {
    /// By the store on their disk. Only synced entries count.
    Disk,
    /// By their process run. Entries in memory count.
    ProcessRun,
}

pub struct Node {
    pub id: NodeId,
    pub disk: ModelDisk,
    pub process_run: ProcessRunId,
    pub identity: MemberIdentity,
    pub replica: Option<ReplicaProtocol>,
    pub is_paused: bool,
    pub backlog: Vec<ReplicaEvent>,
    /// The disk was wiped but kept its store id (only with an injected bug), or it is damaged. The
    /// replica does not count as a copy until it has left the in-sync set.
    pub is_incomplete: bool,
    /// The volume is an older copy, and the replica has not caught up since.
    pub is_rolled_back: bool,
    /// The last log write that was reported to the replica as written.
    pub written_through: LogWriteId,
    pub pending_bound: Hlc,
    /// How often the log was reset for a snapshot.
    pub log_resets: u64,
    pub awaited_snapshot: Option<(FencingToken, u32)>,
    pub clock: HybridClock,
    pub checked_closed_timestamps: BTreeMap<u16, ClosedTimestamp>,
    pub checked_position: Position,
    /// The latest drain state of the region that the node knows.
    pub drain_state: DrainState,
    bound: Hlc,
    budget: InFlightBudget,
    skew_millis: i64,
    /// The error of the monotonic clock in parts per million.
    clock_error_ppm: i64,
    started_at: u64,
}

impl Node {
    pub fn new(number: u64, identity: MemberIdentity, rng: &mut Rng) -> Self {
        Self {
            id: NodeId(number),
            disk: ModelDisk::new(StoreId(number * 100)),
            process_run: ProcessRunId(number * 1_000),
            identity,
            replica: None,
            is_paused: false,
            backlog: Vec::new(),
            is_incomplete: false,
            is_rolled_back: false,
            written_through: LogWriteId(0),
            pending_bound: Hlc::ZERO,
            log_resets: 0,
            awaited_snapshot: None,
            clock: HybridClock::starting_at(Hlc::ZERO),
            checked_closed_timestamps: BTreeMap::new(),
            checked_position: Position(0),
            drain_state: DrainState::default(),
            bound: Hlc::ZERO,
            budget: InFlightBudget::default(),
            skew_millis: 0,
            clock_error_ppm: rng.between(0, 600) as i64 - 300,
            started_at: 0,
        }
    }

    pub fn member(&self) -> ReplicaId {
        ReplicaId {
            node: self.id,
            store: self.disk.store,
            process_run: (self.identity == MemberIdentity::ProcessRun).then_some(self.process_run),
        }
    }

    /// Sets the wall clock up to ten seconds wrong.
    pub fn skew_clock(&mut self, rng: &mut Rng) {
        self.skew_millis = rng.between(0, 20_000) as i64 - 10_000;
    }

    /// Sets the wall clock an hour ahead.
    pub const fn set_clock_far_ahead(&mut self) {
        self.skew_millis = 3_600_000;
    }

    pub fn wall_millis(&self, now: u64) -> u64 {
        (START_MILLIS + now / 1_000).saturating_add_signed(self.skew_millis)
    }

    /// The node's monotonic clock, which starts with its process run.
    pub fn monotonic(&self, now: u64) -> MonotonicMicros {
        let elapsed = (now - self.started_at) as i64;
        MonotonicMicros((1_000_000 + elapsed + elapsed * self.clock_error_ppm / 1_000_000) as u64)
    }

    pub fn start(&mut self, now: u64, bug: BugInjection) {
        self.process_run.0 += 1;
        self.started_at = now;
        self.clock = HybridClock::starting_at(self.bound);
        self.written_through = LogWriteId(0);
        self.pending_bound = Hlc::ZERO;
        self.awaited_snapshot = None;
        self.budget = InFlightBudget::default();
        self.checked_closed_timestamps.clear();
        let id = ShardReplicaId {
            shard: SHARD,
            region: REGION,
            node: self.id,
            store: self.disk.store,
            process_run: self.process_run,
        };
        let log = self.disk.recover();
        let mut ctx = self.context(now).1;
        let mut replica = ReplicaProtocol::open(id, log, &mut ctx);
        replica.inject_bug(bug);
        self.checked_position = replica.committed().position;
        self.replica = Some(replica);
    }

    fn context(&mut self, now: u64) -> (Option<&mut ReplicaProtocol>, StepContext<'_>) {
        let step_time =
            StepTime { monotonic: self.monotonic(now), wall_millis: self.wall_millis(now) };
        let ctx = StepContext { now: step_time, clock: &mut self.clock, budget: &mut self.budget };
        (self.replica.as_mut(), ctx)
    }

    pub fn crash(&mut self, rng: &mut Rng) {
        self.replica = None;
        self.is_paused = false;
        self.backlog.clear();
        self.disk.crash(rng);
    }

    pub fn step(&mut self, now: u64, event: ReplicaEvent) -> Vec<ReplicaEffect> {
        let mut effects = Vec::new();
        let (replica, mut ctx) = self.context(now);
        let ahead = ctx.clock.realign(ctx.now.wall_millis, MAX_CLOCK_LEAD);
        if let Some(replica) = replica {
            if let Some(ahead) = ahead {
                replica.continue_after(ahead);
            }
            replica.step(&mut ctx, event, &mut effects);
            // Entries that it has received again count once they are durable, as the commit shows.
            let has_caught_up = replica.is_validated() && replica.complete_as_of().is_some();
            self.is_rolled_back &= !has_caught_up;
        }
        effects
    }

    /// The next clock bound to make durable. It is above `above`.
    pub fn bound_above(&self, now: u64, above: Hlc) -> Hlc {
        let next_bound = self.clock.next_bound(self.wall_millis(now), Duration::from_secs(1));
        next_bound.max(Hlc(above.0 + 1))
    }

    /// Whether the bound should be raised now, so that no write has to wait for it.
    pub fn is_bound_near(&self, now: u64) -> bool {
        let soon = self.clock.next_bound(self.wall_millis(now), Duration::from_millis(300));
        self.clock.bound() < soon
    }

    pub fn raise_bound(&mut self, bound: Hlc) {
        self.bound = self.bound.max(bound);
        self.pending_bound = Hlc::ZERO;
        self.clock.raise_bound(bound);
    }

    /// Bytes that still count as in flight or uncommitted. Must be 0 without further writes.
    pub fn leaked_bytes(&self) -> usize {
        let peers = (1..=3).map(|node| self.budget.in_flight_bytes(NodeId(node)));
        self.budget.uncommitted_bytes() + peers.sum::<usize>()
    }
}
