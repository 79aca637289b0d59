//! The logs of other regions. One reader per log serves all shards of this node.

use super::RegionLinks;
use crate::region_log::{LogPartition, LogReaderHandle, PartitionFlow, ReaderCommand};
use proto::id::{ShardId, StreamKey};
use replication::{MonotonicMicros, link::ReadStart};
use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    sync::Arc,
};

/// The log of another region, with its reader.
pub(super) struct RemoteLog {
    reader: LogReaderHandle,
    /// The positions that the reader is sent at the end of this turn.
    read_starts: BTreeMap<LogPartition, ReadStart>,
    /// The number of times that the reader was sent positions.
    read_generation: u64,
    paused_partitions: PausedPartitions,
    /// The last error of the reader since something arrived.
    pub(super) last_error: Option<Arc<str>>,
    /// When a record of any partition last arrived.
    pub(super) last_record_at: Option<MonotonicMicros>,
}

impl RemoteLog {
    pub(super) fn is_paused(&self, partition: LogPartition) -> bool {
        self.paused_partitions.contains(partition)
    }

    /// Requests that a partition is read from `from` on. Returns the read generation of the
    /// request. Records of an older generation were read for another shard of the partition, so the
    /// link must ignore them.
    fn request_read(&mut self, partition: LogPartition, from: ReadStart) -> u64 {
        let start = self.read_starts.entry(partition).or_insert(from);
        *start = earlier(*start, from);
        self.read_generation + 1
    }

    /// Sends the requested positions to the reader.
    pub(super) fn send_positions(&mut self) {
        if !self.read_starts.is_empty() {
            self.read_generation += 1;
            self.reader.set_positions(mem::take(&mut self.read_starts), self.read_generation);
        }
    }

    /// Stops reading a partition that no shard needs.
    pub(super) fn stop(&mut self, partition: LogPartition) {
        self.read_starts.remove(&partition);
        self.reader.send(ReaderCommand::Stop(partition));
    }
}

/// Returns the start from which both streams can be read, as far as it is known: a position and a
/// time cannot be compared. If the start is too late for a stream, its link finds a gap and
/// requests an earlier time.
fn earlier(one: ReadStart, other: ReadStart) -> ReadStart {
    match (one, other) {
        (ReadStart::Beginning, _) | (_, ReadStart::Beginning) => ReadStart::Beginning,
        (ReadStart::Position(one), ReadStart::Position(other)) => {
            ReadStart::Position(one.min(other))
        }
        (ReadStart::Time(one), ReadStart::Time(other)) => ReadStart::Time(one.min(other)),
        (time @ ReadStart::Time(_), ReadStart::Position(_))
        | (ReadStart::Position(_), time @ ReadStart::Time(_)) => time,
    }
}

impl RegionLinks {
    /// Starts a reader for a log, unless it has one.
    pub(super) fn start_reader(&mut self, stream: StreamKey) {
        let Some(logs) = &self.logs else {
            return;
        };
        self.remote_logs.entry(stream).or_insert_with(|| RemoteLog {
            reader: logs.start_reader(stream.origin, stream.residency),
            read_starts: BTreeMap::new(),
            read_generation: 0,
            paused_partitions: PausedPartitions::default(),
            last_error: None,
            last_record_at: None,
        });
    }

    /// Requests that a partition is read from `from` on after this turn. Returns the read
    /// generation; the link ignores records of older ones.
    pub(super) fn request_read(
        &mut self,
        stream: StreamKey,
        partition: LogPartition,
        from: ReadStart,
    ) -> u64 {
        self.start_reader(stream);
        let remote_log = self.remote_logs.get_mut(&stream);
        remote_log.map_or(0, |remote_log| remote_log.request_read(partition, from))
    }

    /// Pauses or resumes a partition for one shard. The partition is open if no shard of this node
    /// pauses it.
    pub(super) fn set_partition_flow(
        &mut self,
        shard: ShardId,
        stream: StreamKey,
        flow: PartitionFlow,
    ) {
        let incoming_stream = self.incoming_stream(shard, stream);
        let Some(partition) = incoming_stream.map(|incoming_stream| incoming_stream.partition)
        else {
            return;
        };
        let Some(remote_log) = self.remote_logs.get_mut(&stream) else {
            return;
        };
        if let Some(flow) = remote_log.paused_partitions.update(partition, shard, flow) {
            remote_log.reader.send(ReaderCommand::Flow(partition, flow));
        }
    }
}

/// The paused partitions, with the shards that pause them.
#[derive(Debug, Default)]
pub(super) struct PausedPartitions(BTreeMap<LogPartition, BTreeSet<ShardId>>);

impl PausedPartitions {
    /// Records whether a shard pauses a partition. Returns the new flow of the partition if it
    /// changes. A shard that no longer reads the partition must open it.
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
