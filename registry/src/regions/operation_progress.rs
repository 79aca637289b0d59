//! Evaluates which conditions an operation on a region still waits for, from the reports of all
//! regions.
//!
//! - *Draining*: the region's streams have ended, and every required region has received them
//!   completely.
//! - *Joining*: the region follows the streams of all others. Streams that are no longer shipped
//!   may be incomplete in some regions; the region has as much of each as any other region.
//! - *Lost*: no region reads its streams any more, and all regions have the same end of each
//!   stream: the largest position that any of them has.
//!
//! Before a region joins or is removed as lost, all required regions must have applied the registry
//! revision that says so. Otherwise a region could ignore the timestamps of the joining region, or
//! continue to read the streams of the lost one.

use super::stream_report::{RegionStreamReport, ShardStreamReport};
use crate::{
    Registry,
    region::{Region, RegionState},
};
use proto::{
    id::{NodeId, RegionId, ResidencyId, ShardId, StreamKey},
    plural::counted,
    token::StreamPosition,
};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

/// A condition that an operation still waits for.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum OperationBlocker {
    /// No node of a region answers.
    NoResponse(String),
    /// A region uses a registry that is older than the operation.
    OutdatedRegistry(String),
    /// This number of shards of a region has no primary that answers.
    NoPrimary(String, usize),
    /// This number of shards of a region still accepts writes.
    Writes(String, usize),
    /// A region has not received all writes of another one.
    MissingWrites {
        /// The region that is missing writes.
        region: String,
        /// The region that accepted the writes.
        origin: String,
        /// The number of shards concerned.
        shards: usize,
    },
}

impl fmt::Display for OperationBlocker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoResponse(region) => write!(f, "region {region} does not answer"),
            Self::OutdatedRegistry(region) => {
                write!(f, "region {region} has not applied the change yet")
            }
            Self::NoPrimary(region, shards) => write!(
                f,
                "region {region} has {} without a primary that answers",
                counted(*shards, "shard")
            ),
            Self::Writes(region, shards) => {
                write!(f, "region {region} still accepts writes, in {}", counted(*shards, "shard"))
            }
            Self::MissingWrites { region, origin, shards } => write!(
                f,
                "region {region} is missing writes from {origin}, in {}",
                counted(*shards, "shard")
            ),
        }
    }
}

/// Requests that a region copies the rest of a stream from another region. Such streams are no
/// longer shipped.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct StreamCopyRequest {
    pub shard: ShardId,
    /// The region whose stream it is.
    pub origin: RegionId,
    /// The regions that receive the stream.
    pub residency: ResidencyId,
    /// The region to copy from: it has the most of the stream.
    pub source_region: RegionId,
    /// The node to copy to. It has the primary of the shard.
    pub target_node: NodeId,
}

/// The progress of an operation on a region.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct OperationProgress {
    /// The conditions that are not met yet. Once this is empty, the region can enter the target
    /// state.
    pub blockers: BTreeSet<OperationBlocker>,
    /// The copies that the operation needs to complete streams.
    pub copies: BTreeSet<StreamCopyRequest>,
}

/// Evaluates the progress of the operation on `region`. Without an operation, the result is empty.
pub fn evaluate_progress(
    registry: &Registry,
    region: &Region,
    reports: &BTreeMap<RegionId, RegionStreamReport>,
) -> OperationProgress {
    let evaluator = ProgressEvaluator { registry, region, reports };
    let mut progress = OperationProgress::default();
    match region.state {
        RegionState::Draining => evaluator.evaluate_drain(&mut progress),
        RegionState::Joining if region.operation.is_some() => {
            evaluator.evaluate_join(&mut progress);
        }
        RegionState::Lost => evaluator.evaluate_loss(&mut progress),
        RegionState::Joining
        | RegionState::Active
        | RegionState::Evacuated
        | RegionState::Recovering
        | RegionState::Removed => {}
    }
    progress
}

/// The largest position of a stream in any region.
#[derive(Clone, Copy)]
struct LongestStream {
    position: StreamPosition,
    region: RegionId,
}

struct ProgressEvaluator<'a> {
    registry: &'a Registry,
    region: &'a Region,
    reports: &'a BTreeMap<RegionId, RegionStreamReport>,
}

impl<'a> ProgressEvaluator<'a> {
    fn region_name(&self, region: RegionId) -> String {
        let known_region = self.registry.regions.get(&region);
        known_region.map_or_else(
            || region.to_string(),
            |known_region| known_region.settings.name.to_string(),
        )
    }

    /// The other regions whose agreement is required.
    fn other_required_regions(&self) -> impl Iterator<Item = &'a Region> + use<'a> {
        let own_region_id = self.region.id;
        self.registry.regions.values().map(AsRef::as_ref).filter(move |region| {
            region.id != own_region_id && region.state.is_required_for_operations()
        })
    }

    fn shard_report(
        &self,
        region: RegionId,
        shard: ShardId,
    ) -> Option<&'a (NodeId, ShardStreamReport)> {
        self.reports.get(&region)?.shards.get(&shard)
    }

    fn shards(&self) -> impl Iterator<Item = ShardId> + use<'a> {
        self.registry.cluster_settings.iter().flat_map(|record| record.sharding.shard_ids())
    }

    /// Adds a blocker if no node of a region answers, or if some of its shards have no primary that
    /// answers.
    fn require_responses(&self, region: RegionId, progress: &mut OperationProgress) {
        let name = self.region_name(region);
        if self.reports.get(&region).is_none_or(|report| report.revision.is_none()) {
            progress.blockers.insert(OperationBlocker::NoResponse(name));
            return;
        }
        let without_primary =
            self.shards().filter(|shard| self.shard_report(region, *shard).is_none());
        match without_primary.count() {
            0 => {}
            missing_primaries => {
                progress.blockers.insert(OperationBlocker::NoPrimary(name, missing_primaries));
            }
        }
    }

    /// Adds a blocker for each required region whose registry is older than the region's current
    /// state.
    fn require_current_registry(&self, progress: &mut OperationProgress) {
        for region in self.other_required_regions() {
            let revision = self.reports.get(&region.id).and_then(|report| report.revision);
            if revision.is_some_and(|revision| revision < self.region.state_revision) {
                progress
                    .blockers
                    .insert(OperationBlocker::OutdatedRegistry(self.region_name(region.id)));
            }
        }
    }

    fn evaluate_drain(&self, progress: &mut OperationProgress) {
        let own_region_id = self.region.id;
        self.require_responses(own_region_id, progress);
        let own_reports =
            || self.shards().filter_map(|shard| self.shard_report(own_region_id, shard));
        let writes = own_reports().filter(|(_, shard)| !shard.has_ended).count();
        if writes > 0 {
            progress
                .blockers
                .insert(OperationBlocker::Writes(self.region_name(own_region_id), writes));
        }
        for other in self.other_required_regions() {
            self.require_responses(other.id, progress);
            let incomplete =
                own_reports().filter(|(_, shard)| self.is_missing_writes(other.id, shard));
            self.add_missing_writes(other.id, own_region_id, incomplete.count(), progress);
        }
    }

    /// Whether a region is missing writes of this shard.
    fn is_missing_writes(&self, other: RegionId, shard: &ShardStreamReport) -> bool {
        let own_streams = shard.streams_of(self.region.id);
        let mut shipped =
            own_streams.filter(|stream| self.is_in_residency(other, stream.residency));
        let other_report = self.shard_report(other, shard.shard);
        shipped.any(|stream| {
            let copy = other_report.and_then(|(_, report)| report.stream(stream.key()));
            copy.is_none_or(|copy| copy.position() < stream.position())
        })
    }

    fn is_in_residency(&self, region: RegionId, residency: ResidencyId) -> bool {
        let set = self.registry.residencies.get(&residency);
        set.is_none_or(|set| set.contains(&region))
    }

    fn add_missing_writes(
        &self,
        region: RegionId,
        origin: RegionId,
        shards: usize,
        progress: &mut OperationProgress,
    ) {
        if shards > 0 {
            progress.blockers.insert(OperationBlocker::MissingWrites {
                region: self.region_name(region),
                origin: self.region_name(origin),
                shards,
            });
        }
    }

    fn evaluate_join(&self, progress: &mut OperationProgress) {
        let own_region_id = self.region.id;
        self.require_responses(own_region_id, progress);
        self.require_current_registry(progress);
        for other in self.other_required_regions() {
            self.require_responses(other.id, progress);
            let incomplete = self.shards().filter(|shard| !self.is_following(*shard, other.id));
            self.add_missing_writes(own_region_id, other.id, incomplete.count(), progress);
        }
        // A region that rejoins may have entries that a lost region shipped only to it.
        let all: Vec<RegionId> =
            self.other_required_regions().map(|other| other.id).chain([own_region_id]).collect();
        for region in self.registry.regions.values() {
            if region.id != own_region_id && !region.state.can_have_unreplicated_writes() {
                self.require_equal_streams(region.id, &all, progress);
            }
        }
    }

    /// Whether the region is up to date with all streams that `other` writes in a shard and that
    /// both regions receive.
    fn is_following(&self, shard: ShardId, other: RegionId) -> bool {
        let Some((_, report)) = self.shard_report(self.region.id, shard) else {
            return false;
        };
        let mut streams = report.streams.iter().filter(|stream| stream.origin == other);
        let is_followed = streams.clone().next().is_some();
        is_followed && streams.all(|stream| stream.is_up_to_date)
    }

    fn evaluate_loss(&self, progress: &mut OperationProgress) {
        self.require_current_registry(progress);
        let others: Vec<RegionId> = self.other_required_regions().map(|other| other.id).collect();
        for other in &others {
            self.require_responses(*other, progress);
        }
        self.require_equal_streams(self.region.id, &others, progress);
    }

    /// Compares how much the regions have of the streams of `origin`, which ships nothing any more.
    /// The largest position that any of them has is the stream's end, and all of them must reach
    /// it. Requests the missing copies.
    fn require_equal_streams(
        &self,
        origin: RegionId,
        all: &[RegionId],
        progress: &mut OperationProgress,
    ) {
        let mut incomplete: BTreeMap<RegionId, usize> = BTreeMap::new();
        for shard in self.shards() {
            for (residency, stream) in self.longest_streams(shard, origin, all) {
                for region in all.iter().filter(|region| self.is_in_residency(**region, residency))
                {
                    let Some((to, report)) = self.shard_report(*region, shard) else {
                        continue;
                    };
                    let copy = report.stream(StreamKey::new(origin, residency));
                    let is_complete = copy.is_some_and(|there| there.position() >= stream.position);
                    let is_settled = copy.is_some_and(|there| there.is_up_to_date);
                    if !is_complete {
                        progress.copies.insert(StreamCopyRequest {
                            shard,
                            origin,
                            residency,
                            source_region: stream.region,
                            target_node: *to,
                        });
                    }
                    if !is_complete || !is_settled {
                        *incomplete.entry(*region).or_default() += 1;
                    }
                }
            }
        }
        for (region, shards) in incomplete {
            self.add_missing_writes(region, origin, shards, progress);
        }
    }

    /// The largest position, and the region that has it, of each stream that `origin` wrote in a
    /// shard.
    fn longest_streams(
        &self,
        shard: ShardId,
        origin: RegionId,
        all: &[RegionId],
    ) -> BTreeMap<ResidencyId, LongestStream> {
        let mut longest: BTreeMap<ResidencyId, LongestStream> = BTreeMap::new();
        for region in all {
            let report = self.shard_report(*region, shard);
            let streams = report.into_iter();
            for stream in streams.flat_map(|(_, shard)| shard.streams_of(origin)) {
                let position = stream.position();
                let region = *region;
                let longest_stream = LongestStream { position, region };
                let most = longest.entry(stream.residency).or_insert(longest_stream);
                if position > most.position {
                    *most = longest_stream;
                }
            }
        }
        longest
    }
}
