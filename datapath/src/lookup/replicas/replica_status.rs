//! The state of this node's replicas, by which a lookup decides whether to read them.

use proto::id::{RegionId, ShardId};
use replication::{MonotonicMicros, ReplicaRole};
use std::time::Duration;

/// The state of one shard on this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplicaStatus {
    /// The role of this replica.
    pub role: ReplicaRole,
    /// Whether lookups may read from this replica.
    pub is_readable: bool,
    /// Every write that this region acknowledged before this instant, on this node's monotonic
    /// clock, is applied here. `None` means unknown.
    pub complete_as_of: Option<MonotonicMicros>,
    /// The same instant for each other region that may write to the shard.
    pub origins: Vec<(RegionId, Option<MonotonicMicros>)>,
}

impl ReplicaStatus {
    /// Returns the instant before which every write that `region` acknowledged is applied here.
    /// `None` means unknown, also for a region that is not listed.
    pub fn origin_complete_as_of(&self, region: RegionId) -> Option<MonotonicMicros> {
        let listed = self.origins.iter().find(|(origin, _)| *origin == region);
        listed.and_then(|(_, complete_as_of)| *complete_as_of)
    }

    /// Returns the staleness with respect to this region's writes: every write that was
    /// acknowledged longer ago is applied. `None` means unknown.
    pub fn staleness(&self, now_micros: u64) -> Option<Duration> {
        staleness_at(self.complete_as_of, now_micros)
    }

    /// Returns the staleness with respect to the writes of each other region.
    pub fn staleness_by_region(
        &self,
        now_micros: u64,
    ) -> impl Iterator<Item = (RegionId, Option<Duration>)> + '_ {
        self.origins.iter().map(move |(origin, complete_as_of)| {
            (*origin, staleness_at(*complete_as_of, now_micros))
        })
    }
}

/// Converts an instant before which everything is applied to a staleness.
fn staleness_at(complete_as_of: Option<MonotonicMicros>, now_micros: u64) -> Option<Duration> {
    let elapsed_micros = now_micros.saturating_sub(complete_as_of?.0);
    // The clocks of two machines run at slightly different rates.
    Some(Duration::from_micros(elapsed_micros + elapsed_micros / 1_000 + 1))
}

/// The status of each shard of this node. It is an array, because each lookup needs dozens of them.
#[derive(Debug, Default)]
pub struct ReplicaStatusMap(Vec<Option<ReplicaStatus>>);

impl ReplicaStatusMap {
    /// Returns `None` if the node has no replica of the shard.
    pub fn get(&self, shard: ShardId) -> Option<&ReplicaStatus> {
        self.0.get(usize::from(shard.0))?.as_ref()
    }

    /// The shards in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = (ShardId, &ReplicaStatus)> {
        self.0
            .iter()
            .zip(0..=u16::MAX)
            .filter_map(|(status, shard)| Some((ShardId(shard), status.as_ref()?)))
    }

    pub fn values(&self) -> impl Iterator<Item = &ReplicaStatus> {
        self.0.iter().flatten()
    }
}

impl FromIterator<(ShardId, ReplicaStatus)> for ReplicaStatusMap {
    fn from_iter<I: IntoIterator<Item = (ShardId, ReplicaStatus)>>(statuses: I) -> Self {
        let mut by_shard = Vec::new();
        for (shard, status) in statuses {
            let index = usize::from(shard.0);
            by_shard.resize(by_shard.len().max(index + 1), None);
            by_shard[index] = Some(status);
        }
        Self(by_shard)
    }
}
