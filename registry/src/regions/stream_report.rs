//! Reports of the primaries about their shards' replication streams.

use proto::{
    id::{
        Epoch, Incarnation, NodeId, RegionId, ResidencyId, Revision, Sequence, ShardId, StreamKey,
    },
    token::StreamPosition,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A node's report about the shards whose primary it is.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeStreamReport {
    /// The registry revision that its shards use.
    pub revision: Revision,
    /// The shards whose primary is on the node.
    pub shards: Vec<ShardStreamReport>,
}

/// The replication streams of one shard, according to its primary. All positions are committed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardStreamReport {
    pub shard: ShardId,
    /// The primary's epoch. If two nodes claim to be the primary, the report with the later epoch
    /// counts.
    pub epoch: Epoch,
    /// Whether the shard's own streams have ended.
    pub has_ended: bool,
    /// The streams of its own region and of all others.
    pub streams: Vec<StreamReport>,
}

/// How much of one stream the shard has received.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct StreamReport {
    /// The region that writes the stream.
    pub origin: RegionId,
    /// The regions that receive the stream.
    pub residency: ResidencyId,
    /// The stream's incarnation.
    pub incarnation: Incarnation,
    /// The last sequence that the shard has.
    pub sequence: Sequence,
    /// Whether the shard is up to date with the stream. If the stream is still shipped, it has
    /// received all but the newest entries. Otherwise, it has committed all entries that it
    /// received.
    pub is_up_to_date: bool,
}

impl StreamReport {
    pub(super) const fn key(&self) -> StreamKey {
        StreamKey::new(self.origin, self.residency)
    }

    pub(super) const fn position(&self) -> StreamPosition {
        StreamPosition { incarnation: self.incarnation, sequence: self.sequence }
    }
}

impl ShardStreamReport {
    /// The streams of a region that have at least one entry. A report may also have positions of
    /// streams that have not started.
    pub(super) fn streams_of(&self, origin: RegionId) -> impl Iterator<Item = &StreamReport> {
        self.streams
            .iter()
            .filter(move |stream| stream.origin == origin && stream.sequence > Sequence(0))
    }

    pub(super) fn stream(&self, key: StreamKey) -> Option<&StreamReport> {
        self.streams.iter().find(|stream| stream.key() == key)
    }
}

/// The combined reports of a region's nodes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RegionStreamReport {
    /// The oldest registry revision among the nodes that answered; `None` if none did.
    pub revision: Option<Revision>,
    /// Each shard with its primary's node.
    pub shards: BTreeMap<ShardId, (NodeId, ShardStreamReport)>,
}

impl RegionStreamReport {
    /// Adds a node's report.
    pub fn add(&mut self, node: NodeId, report: NodeStreamReport) {
        let revision = self.revision.unwrap_or(report.revision);
        self.revision = Some(revision.min(report.revision));
        for shard in report.shards {
            let known = self.shards.get(&shard.shard);
            if known.is_none_or(|(_, known)| known.epoch < shard.epoch) {
                self.shards.insert(shard.shard, (node, shard));
            }
        }
    }
}
