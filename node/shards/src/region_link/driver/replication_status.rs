//! Reports the replication streams of the shards that this node leads. Operations on whole regions,
//! such as a drain, use the report.

use super::RegionLinks;
use crate::shard::ShardDriver;
use proto::{
    entry::EntryView,
    id::{RegionId, ShardId, StreamKey},
};
use registry::regions::{NodeStreamReport, ShardStreamReport, StreamReport};
use replication::{ReplicaProtocol, link::LinkState};
use std::collections::BTreeMap;
use store::StoredWatermark;

impl RegionLinks {
    /// Returns the report for all shards that this node leads.
    pub fn replication_status(&self, shards: &ShardDriver) -> NodeStreamReport {
        let primaries = shards.primaries();
        NodeStreamReport {
            revision: shards.catalog().revision(),
            shards: primaries
                .map(|(shard, replica)| self.shard_status(shards, shard, replica))
                .collect(),
        }
    }

    fn shard_status(
        &self,
        shards: &ShardDriver,
        shard: ShardId,
        replica: &ReplicaProtocol,
    ) -> ShardStreamReport {
        let link_states: BTreeMap<StreamKey, LinkState> = self
            .link_reports(shards, shard)
            .into_iter()
            .map(|link| {
                let stream = StreamKey { origin: link.origin, residency: link.residency };
                (stream, link.state)
            })
            .collect();
        let mut watermarks: BTreeMap<StreamKey, StoredWatermark> =
            shards.store().applied_watermarks(shard).into_iter().collect();
        for stream in link_states.keys() {
            watermarks.entry(*stream).or_default();
        }
        let to_stream_report = |(stream, watermark): (StreamKey, StoredWatermark)| {
            let is_settled = match link_states.get(&stream) {
                Some(state) => *state == LinkState::Live,
                None => {
                    self.has_region_stopped_writing(shards, stream.origin)
                        && !self.has_uncommitted_entries(shards, shard, stream)
                }
            };
            StreamReport {
                origin: stream.origin,
                residency: stream.residency,
                incarnation: watermark.incarnation,
                sequence: watermark.sequence,
                is_up_to_date: is_settled,
            }
        };
        ShardStreamReport {
            shard,
            epoch: replica.fence().epoch,
            has_ended: replica.has_ended_all_streams(),
            streams: watermarks.into_iter().map(to_stream_report).collect(),
        }
    }

    /// Whether a region no longer sends entries, as far as this node knows.
    pub(super) fn has_region_stopped_writing(
        &self,
        shards: &ShardDriver,
        origin: RegionId,
    ) -> bool {
        let region = shards.catalog().registry().regions.get(&origin);
        region.is_some_and(|region| !region.state.can_have_unreplicated_writes())
    }

    /// Whether the shard's log has uncommitted entries of a stream.
    fn has_uncommitted_entries(
        &self,
        shards: &ShardDriver,
        shard: ShardId,
        stream: StreamKey,
    ) -> bool {
        shards.writer().uncommitted_entries(shard).any(|bytes| {
            let view =
                EntryView::parse(&bytes).expect("entries are validated when they are received");
            StreamKey::from(view.header()) == stream
        })
    }
}
