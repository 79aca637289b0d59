//! What region links see of the shards. They read the state of the primaries, append with
//! [`ShardDriver::step`], and receive [`PrimaryEvent`]s. The driver never calls them.

use super::{ReplicaHost, ShardDriver};
use proto::{
    environment::ClockReading,
    id::{Position, RegionId, ResidencyId, ShardId},
    token::StreamPosition,
};
use registry::Catalog;
use replication::{
    LogEntry, MonotonicMicros, ReplicaProtocol, ReplicaRole, closed_timestamps::CloseRound,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::Arc,
    time::Duration,
};
use store::{Store, StoreWriter};

/// What happened in a shard that this node leads.
pub enum PrimaryEvent {
    /// An entry of a replication stream is committed, of this region or of another one.
    Committed(LogEntry),
    /// The in-sync replicas have confirmed a round of closed timestamps.
    RoundClosed { round: CloseRound, sent_at: MonotonicMicros },
    /// The result of [`ShardDriver::read_stream`].
    StreamRead {
        residency: ResidencyId,
        after: StreamPosition,
        /// The positions before `entries`, at which the stream has no entry.
        positions: Range<Position>,
        /// `None` if the log no longer has them.
        entries: Option<Vec<LogEntry>>,
    },
    /// This node is no longer the primary.
    Demoted,
}

/// For each other region, the instant of this node's clock before which every write that the region
/// acknowledged is applied to a shard here. `None` means unknown.
type CompleteAsOf = Vec<(RegionId, Option<MonotonicMicros>)>;

/// How far the shards have the writes of other regions.
#[derive(Default)]
pub struct Origins {
    /// The other regions that may write to the shards.
    pub regions: BTreeSet<RegionId>,
    /// What the links of the shards that this node leads have received.
    pub led_shards: BTreeMap<ShardId, CompleteAsOf>,
}

impl Origins {
    /// A replica without links knows what its primary has told it.
    pub(super) fn of_replica(&self, shard: ShardId, replica: &ReplicaProtocol) -> CompleteAsOf {
        self.led_shards.get(&shard).cloned().unwrap_or_else(|| {
            let regions = self.regions.iter();
            regions.map(|origin| (*origin, replica.origin_complete_as_of(*origin))).collect()
        })
    }
}

impl ShardDriver {
    pub const fn host(&self) -> ReplicaHost {
        self.host
    }

    /// The time of the current event.
    pub const fn now(&self) -> ClockReading {
        self.now
    }

    /// The time of the current event on the monotonic clock.
    pub fn monotonic(&self) -> MonotonicMicros {
        MonotonicMicros(self.now.monotonic_micros())
    }

    /// The largest difference between two clocks that the cluster accepts.
    pub fn max_offset(&self) -> Duration {
        self.clock.max_offset()
    }

    pub const fn catalog(&self) -> &Arc<Catalog> {
        &self.catalog
    }

    /// The committed rows and entries.
    pub fn store(&self) -> &Arc<Store> {
        self.writer.store()
    }

    /// The rows and entries including the uncommitted ones.
    pub const fn writer(&self) -> &StoreWriter {
        &self.writer
    }

    /// The size of the entries of all shards that wait for their commit.
    pub fn uncommitted_bytes(&self) -> usize {
        self.budget.uncommitted_bytes()
    }

    pub fn replica(&self, shard: ShardId) -> Option<&ReplicaProtocol> {
        self.replicas.get(&shard)
    }

    /// The primaries on this node that can append.
    pub fn primaries(&self) -> impl Iterator<Item = (ShardId, &ReplicaProtocol)> {
        self.replicas
            .iter()
            .filter(|(_, replica)| replica.can_append())
            .map(|(shard, replica)| (*shard, replica))
    }

    /// Readers and secondaries see the new instants from the next tick on.
    pub fn set_origins(&mut self, origins: Origins) {
        self.origins = origins;
    }

    /// Passes the staleness of other regions to the primaries that are about to close their
    /// timestamps. Their secondaries receive it with the closed timestamp.
    pub(super) fn pass_origins_to_primaries(&mut self) {
        let now = self.monotonic();
        for (shard, origins) in &self.origins.led_shards {
            if let Some(replica) = self.replicas.get_mut(shard)
                && replica.is_heartbeat_due(now)
            {
                let known = origins.iter().filter_map(|(origin, at)| Some((*origin, (*at)?)));
                replica.update_origins(known.collect());
            }
        }
    }

    /// Returns the oldest event that was not taken yet.
    pub(in crate::shard) fn take_primary_event(&mut self) -> Option<(ShardId, PrimaryEvent)> {
        self.primary_events.pop_front()
    }

    pub(super) fn report(&mut self, shard: ShardId, event: PrimaryEvent) {
        if self.replica(shard).is_some_and(|replica| replica.role() == ReplicaRole::Primary) {
            self.primary_events.push_back((shard, event));
        }
    }

    /// Drops the shard's earlier events too: a link that acted on them could append to the log of a
    /// later epoch, which may lack what the link appended before.
    pub(super) fn report_demotion(&mut self, shard: ShardId) {
        self.origins.led_shards.remove(&shard);
        self.primary_events.retain(|(other, _)| *other != shard);
        self.primary_events.push_back((shard, PrimaryEvent::Demoted));
    }
}
