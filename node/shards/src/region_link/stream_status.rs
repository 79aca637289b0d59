//! Caches the latest status of the replication streams whose shards have their primary on this
//! node: the streams received from other regions, and those sent to them.
//!
//! The placement driver collects reports from the shards several times a second. The streams' part
//! is stored here, so that status requests cause no work for the shards.

use crate::{
    region_link::StreamProblem,
    shard::{LinkReport, NodeReport, OutboxReport},
};
use parking_lot::RwLock;
use proto::id::{RegionId, ShardId};
use registry::Registry;
use replication::ReplicaRole;
use std::{collections::BTreeMap, sync::Arc};

/// The replication streams of one shard whose primary is this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShardStreamReports {
    pub shard: ShardId,
    /// The streams from other regions.
    pub links: Vec<LinkReport>,
    /// The streams to other regions.
    pub outboxes: Vec<OutboxReport>,
}

impl ShardStreamReports {
    /// Returns why streams make no progress, each with the region that writes the stream.
    pub fn problems(
        &self,
        own_region: RegionId,
    ) -> impl Iterator<Item = (RegionId, &StreamProblem)> {
        let links = self.links.iter().map(|link| (link.origin, link.problem.as_ref()));
        let outboxes =
            self.outboxes.iter().map(move |outbox| (own_region, outbox.problem.as_ref()));
        links.chain(outboxes).filter_map(|(origin, problem)| Some((origin, problem?)))
    }
}

/// The latest status of the replication streams. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct StreamStatusCache(Arc<RwLock<Option<Arc<Vec<ShardStreamReports>>>>>);

impl StreamStatusCache {
    /// Stores the streams' part of a report. Logs each new reason why streams of another region make
    /// no progress.
    pub fn update(&self, report: &NodeReport, registry: &Registry) {
        let streams =
            report.shards.iter().filter(|shard| shard.role == ReplicaRole::Primary).map(|shard| {
                ShardStreamReports {
                    shard: shard.shard,
                    links: shard.links.clone(),
                    outboxes: shard.outboxes.clone(),
                }
            });
        let streams: Vec<ShardStreamReports> = streams.collect();
        let problems = incoming_problems(&streams);
        let previous = self.0.write().replace(Arc::new(streams));
        let previous = previous.map_or_default(|streams| incoming_problems(&streams));
        let region_name = |origin: &RegionId| {
            let region = registry.regions.get(origin);
            region.map_or_else(|| origin.to_string(), |region| region.settings.name.to_string())
        };
        for (key, problem) in &problems {
            if !previous.contains_key(key) {
                tracing::warn!(
                    region = region_name(&key.0),
                    reason = %problem,
                    "writes of another region do not arrive"
                );
            }
        }
        for (origin, reason) in previous.keys().filter(|key| !problems.contains_key(key)) {
            tracing::info!(
                region = region_name(origin),
                solved = reason,
                "a problem of the replication from another region is solved"
            );
        }
    }

    /// Removes the status, because the shards do not answer and it may be outdated.
    pub fn clear(&self) {
        *self.0.write() = None;
    }

    /// The streams of the shards whose primary is this node; `None` while unknown.
    pub fn read(&self) -> Option<Arc<Vec<ShardStreamReports>>> {
        self.0.read().clone()
    }
}

/// Returns the reasons why streams of other regions make no progress, by region and label.
fn incoming_problems(
    streams: &[ShardStreamReports],
) -> BTreeMap<(RegionId, &'static str), StreamProblem> {
    streams
        .iter()
        .flat_map(|streams| &streams.links)
        .filter_map(|link| {
            let problem = link.problem.clone()?;
            Some(((link.origin, problem.label()), problem))
        })
        .collect()
}
