//! Reads how far a partition of a stream has got in its Kafka sources.

use crate::shard::{
    prepare::stream::read_stream_row,
    write_preparer::{CommittedRows, DiskAccess},
};
use anyhow::{Context as _, ensure};
use proto::{
    event_stream::{KafkaOffsets, LogHead, LogId, StreamPartition, StreamRowKey, StreamRowKind},
    id::{RegionId, Revision, SourceId},
};
use raft::placement::Placement;
use registry::{Catalog, catalog::CatalogView};
use store::Store;

/// Reads the Kafka offsets of a stream from this node's replicas.
pub struct PartitionOffsets<'a> {
    pub store: &'a Store,
    pub catalog: &'a Catalog,
    pub placement: &'a Placement,
    pub region: RegionId,
    pub stream: &'a CatalogView,
}

impl PartitionOffsets<'_> {
    /// Returns the last records of a source that a partition has taken. May wait for the disk.
    ///
    /// # Errors
    /// If the replica lacks the barrier of revision `cut`, and so may lack records from before it.
    pub fn read(
        &self,
        partition: StreamPartition,
        source: SourceId,
        cut: Revision,
    ) -> anyhow::Result<KafkaOffsets> {
        let shard = partition.shard(self.stream.row_set, self.catalog.sharding()?);
        let rows = CommittedRows::new(self.store, shard, DiskAccess::Allowed);
        let read = |kind| read_stream_row(self.stream, &StreamRowKey { partition, kind }, &rows);

        let cluster = self.catalog.cluster_settings().expect("the cluster has a stream").id;
        let config = self.placement.shards.get(&shard).context("the shard has no replicas")?;
        let log = LogId::new(cluster, self.region, config.incarnation, partition);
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
}
