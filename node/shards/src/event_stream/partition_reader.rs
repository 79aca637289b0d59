//! Reads what builds need to know about a partition of a stream: how far it has got in its Kafka
//! sources, and whether its duplicates have left something behind.

use crate::shard::{
    prepare::stream::read_stream_row,
    write_preparer::{CommittedRows, DiskAccess},
};
use anyhow::{Context as _, ensure};
use proto::{
    event_stream::{
        KafkaOffsets, Leftovers, LogHead, LogId, StreamPartition, StreamRowKey, StreamRowKind,
    },
    id::{RegionId, Revision, ShardId, SourceId},
};
use raft::placement::Placement;
use registry::{Catalog, catalog::CatalogView};
use store::Store;

/// Reads the partitions of a stream from this node's replicas.
pub struct PartitionReader<'a> {
    pub store: &'a Store,
    pub catalog: &'a Catalog,
    pub placement: &'a Placement,
    pub region: RegionId,
    pub stream: &'a CatalogView,
}

impl PartitionReader<'_> {
    /// Returns the last records of a source that a partition has taken. May wait for the disk.
    ///
    /// # Errors
    /// If the replica lacks the barrier of revision `cut`, and so may lack records from before it.
    pub fn read_offsets(
        &self,
        partition: StreamPartition,
        source: SourceId,
        cut: Revision,
    ) -> anyhow::Result<KafkaOffsets> {
        let (shard, log) = self.locate(partition)?;
        let rows = CommittedRows::new(self.store, shard, DiskAccess::Allowed);
        let read = |kind| read_stream_row(self.stream, &StreamRowKey { partition, kind }, &rows);
        let head = read(StreamRowKind::Head(log))?.map(|row| LogHead::decode(&row.cell));
        ensure!(
            head.transpose()?.unwrap_or_default().revision >= cut,
            "this node's replica of shard {shard} is behind"
        );

        let stored = read(StreamRowKind::Offsets(source))?.map_or_default(|row| row.cell);
        let mut offsets = KafkaOffsets::decode(&stored)?;
        // After a data loss, the history may have records that the shard has forgotten.
        let state = self.stream.definition.stream.as_ref().expect("the caller passes a stream");
        for (&kafka_partition, &archived) in
            state.archived_offsets(source).flat_map(|archived| &archived.0)
        {
            if StreamPartition::for_kafka(kafka_partition) == partition {
                let last = offsets.0.entry(kafka_partition).or_insert(archived);
                if last.topic == archived.topic {
                    last.offset = last.offset.max(archived.offset);
                }
            }
        }
        Ok(offsets)
    }

    /// May wait for the disk.
    pub fn read_leftovers(&self, partition: StreamPartition) -> anyhow::Result<Leftovers> {
        let (shard, log) = self.locate(partition)?;
        let rows = CommittedRows::new(self.store, shard, DiskAccess::Allowed);
        let key = StreamRowKey { partition, kind: StreamRowKind::Leftovers(log) };
        let row = read_stream_row(self.stream, &key, &rows)?;
        Ok(row.map(|row| Leftovers::decode(&row.cell)).transpose()?.unwrap_or_default())
    }

    fn locate(&self, partition: StreamPartition) -> anyhow::Result<(ShardId, LogId)> {
        let shard = partition.shard(self.stream.row_set, self.catalog.sharding()?);
        let cluster = self.catalog.cluster_settings().expect("the cluster has a stream").id;
        let config = self.placement.shards.get(&shard).context("the shard has no replicas")?;
        Ok((shard, LogId::new(cluster, self.region, config.incarnation, partition)))
    }
}
