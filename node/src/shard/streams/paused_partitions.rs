//! Tracks the partitions that are paused because at least one shard cannot accept more of its
//! stream.

use proto::id::ShardId;
use std::collections::{BTreeMap, BTreeSet};
use transport::region_log::{LogPartition, PartitionFlow};

/// The paused partitions, with the shards that pause them.
#[derive(Debug, Default)]
pub(super) struct PausedPartitions(BTreeMap<LogPartition, BTreeSet<ShardId>>);

impl PausedPartitions {
    /// Records whether a shard pauses a partition. Returns the new flow of the partition if it
    /// changes. A shard that no longer reads the partition must open it.
    #[must_use]
    pub(super) fn update(
        &mut self,
        partition: LogPartition,
        shard: ShardId,
        flow: PartitionFlow,
    ) -> Option<PartitionFlow> {
        let paused_shards = self.0.entry(partition).or_default();
        let was_paused = !paused_shards.is_empty();
        match flow {
            PartitionFlow::Paused => paused_shards.insert(shard),
            PartitionFlow::Open => paused_shards.remove(&shard),
        };
        let is_paused = !paused_shards.is_empty();
        if !is_paused {
            self.0.remove(&partition);
        }
        (was_paused != is_paused).then_some(flow)
    }

    pub(super) fn contains(&self, partition: LogPartition) -> bool {
        self.0.contains_key(&partition)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partition_resumes_once_no_shard_pauses_it() {
        let mut flows = PausedPartitions::default();
        let mut set = |shard, flow| flows.update(LogPartition(3), ShardId(shard), flow);
        assert_eq!(set(1, PartitionFlow::Open), None);
        assert_eq!(set(1, PartitionFlow::Paused), Some(PartitionFlow::Paused));
        assert_eq!(set(2, PartitionFlow::Paused), None);
        assert_eq!(set(2, PartitionFlow::Paused), None);
        // Another node leads shard 1 now.
        assert_eq!(set(1, PartitionFlow::Open), None);
        assert_eq!(set(1, PartitionFlow::Open), None);
        assert_eq!(set(2, PartitionFlow::Open), Some(PartitionFlow::Open));
    }
}
