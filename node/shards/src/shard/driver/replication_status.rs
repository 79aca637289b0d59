//! Reports the replication streams of the shards that this node leads. Operations on whole regions,
//! such as a drain, use the report.

use super::ShardDriver;
use proto::{
    entry::EntryView,
    id::{RegionId, ShardId, StreamKey},
};
use registry::regions::{NodeStreamReport, ShardStreamReport, StreamReport};
use replication::{ReplicaProtocol, link::LinkState};
use std::collections::BTreeMap;
use store::StoredWatermark;

impl ShardDriver {
    /// Returns the report for all shards that this node leads.
    pub(super) fn replication_status(&self) -> NodeStreamReport {
        let primaries = self.replicas.iter().filter(|(_, replica)| replica.can_append());
        NodeStreamReport {
            revision: self.catalog.revision(),
            shards: primaries.map(|(shard, replica)| self.shard_status(*shard, replica)).collect(),
        }
    }

    fn shard_status(&self, shard: ShardId, replica: &ReplicaProtocol) -> ShardStreamReport {
        let link_states: BTreeMap<StreamKey, LinkState> = self
            .link_reports(shard)
            .into_iter()
            .map(|link| {
                let stream = StreamKey { origin: link.origin, residency: link.residency };
                (stream, link.state)
            })
            .collect();
        let mut watermarks: BTreeMap<StreamKey, StoredWatermark> =
            self.writer.store().applied_watermarks(shard).into_iter().collect();
        for stream in link_states.keys() {
            watermarks.entry(*stream).or_default();
        }
        let to_stream_report = |(stream, watermark): (StreamKey, StoredWatermark)| {
            let is_settled = match link_states.get(&stream) {
                Some(state) => *state == LinkState::Live,
                None => {
                    self.has_region_stopped_writing(stream.origin)
                        && !self.has_uncommitted_entries(shard, stream)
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
    pub(super) fn has_region_stopped_writing(&self, origin: RegionId) -> bool {
        let region = self.catalog.registry().regions.get(&origin);
        region.is_some_and(|region| !region.state.can_have_unreplicated_writes())
    }

    /// Whether the shard's log has uncommitted entries of a stream.
    fn has_uncommitted_entries(&self, shard: ShardId, stream: StreamKey) -> bool {
        self.writer.uncommitted_entries(shard).any(|bytes| {
            let view =
                EntryView::parse(&bytes).expect("entries are validated when they are received");
            StreamKey::from(view.header()) == stream
        })
    }
}
