//! Checks that all replicas in all regions have the same rows, and repairs rows that differ.
//!
//! 1. Each replica returns a digest for each hash range of a shard. It caches a digest until a row
//!    in the range is written.
//! 2. Where digests differ, the replicas list their rows. [`replication::link::RowComparer`] uses
//!    each replica's watermarks to distinguish lost writes from writes that are still in transit.
//!    So the check works while streams deliver writes.
//! 3. The records of differing rows are sent from every replica to the primary of every region,
//!    which merges them and logs the result.
//!
//! `atoll verify` checks all shards at once. The leader of the global Raft group also checks one
//! shard after the other in the background.
//!
//! A repair cannot tell whether one replica has lost a row, or another has failed to delete it. In
//! both cases, it brings the row back on all replicas.

mod comparison;
mod handler;
mod local_digests;
mod messages;
mod repair;

use crate::{local_reads::LocalShardReader, shard::LogThreadEvent};
use anyhow::bail;
use comparison::{
    ListingComparison, RegionsByResidency, compare_digests, compare_rows, is_compared,
};
use datapath::routing::region_view::RegionView;
use futures::{
    future::BoxFuture,
    stream::{self, StreamExt},
};
use local_digests::DigestCache;
use messages::{ConsistencyRequest, ConsistencyResponse, RowListing, ShardDigest};
use metadata::{region_directory::RegionDirectory, registry_client::RegistryClient};
use parking_lot::Mutex;
use peer::Mesh;
use proto::{
    environment::Clock,
    hlc::Hlc,
    id::{NodeId, ResidencyId, ShardId},
    plural::counted,
};
use registry::state::ALL_REGIONS;
use runtime::{BlockingExecutor, workers::Workers};
use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};
use store::{HashRangeSet, Store};
use tokio::{sync::mpsc, time::sleep};
use wire::v1::{self, VerifyResult};

/// How long the checker waits before it compares the replicas of a shard again, because writes are
/// in transit or rows were repaired.
const RECHECK_DELAY: Duration = Duration::from_millis(300);
/// The limit on comparisons of a shard in one check.
const MAX_COMPARISONS: usize = 20;
/// How many shards are compared concurrently.
const CONCURRENT_SHARDS: usize = 4;

/// Compares replicas, and answers the requests of other nodes' checkers. All clones share their
/// state.
#[derive(Clone)]
pub struct ConsistencyChecker {
    pub store: Arc<Store>,
    pub reader: LocalShardReader,
    pub region: RegionView,
    region_directory: RegionDirectory,
    pub mesh: Arc<Mesh>,
    pub blocking: BlockingExecutor,
    clock: Arc<dyn Clock>,
    shard_events: mpsc::Sender<LogThreadEvent>,
    caches: Arc<Mutex<BTreeMap<ShardId, Arc<Mutex<DigestCache>>>>>,
    divergent_rows_total: Arc<AtomicU64>,
}

/// A replica of this region, or a node of another region that may have one.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ReplicaNode {
    pub region: String,
    pub name: String,
    pub node: NodeId,
}

/// The result of comparing the replicas of a shard once.
struct ShardComparison {
    shard_result: v1::VerifiedShard,
    /// The rows that differ although no write to them is in transit.
    divergent_rows: Vec<DivergentRows>,
}

/// The rows of one residency that differ between replicas.
struct DivergentRows {
    residency: ResidencyId,
    comparison: ListingComparison,
    /// The nodes whose replicas were compared.
    replicas: Vec<NodeId>,
    /// Those of `replicas` that are the primary in their region.
    primaries: Vec<NodeId>,
}

impl ConsistencyChecker {
    /// Creates a checker that reads the shards of `store` that `reader` reports as readable, and
    /// calls other nodes over `mesh`.
    pub fn new(
        reader: LocalShardReader,
        region: RegionView,
        region_directory: RegionDirectory,
        mesh: Arc<Mesh>,
        shard_events: mpsc::Sender<LogThreadEvent>,
        clock: Arc<dyn Clock>,
        blocking: BlockingExecutor,
    ) -> Self {
        Self {
            store: Arc::clone(reader.store()),
            reader,
            region,
            region_directory,
            mesh,
            blocking,
            clock,
            shard_events,
            caches: Arc::default(),
            divergent_rows_total: Arc::default(),
        }
    }

    /// The number of differing rows that this node has found since it started.
    pub fn divergent_row_count(&self) -> u64 {
        self.divergent_rows_total.load(Ordering::Relaxed)
    }

    /// Compares all shards in all regions that can be reached. With `ignore_cache`, every replica
    /// reads all its rows instead of using cached digests.
    pub fn check_all_shards(&self, ignore_cache: bool) -> BoxFuture<'_, v1::VerifyResponse> {
        Box::pin(async move {
            let checks = stream::iter(0..self.shard_count())
                .map(|shard| self.check_shard(ShardId(shard), ignore_cache))
                .buffer_unordered(CONCURRENT_SHARDS);
            let mut shards: Vec<v1::VerifiedShard> = checks.collect().await;
            shards.sort_unstable_by_key(|shard| shard.shard);
            v1::VerifyResponse { shards }
        })
    }

    fn shard_count(&self) -> u16 {
        let placement = self.region.placement();
        placement.policy.map_or(0, |policy| policy.shards)
    }

    /// Lists the nodes that may have a replica of a shard: in this region those in sync, in other
    /// regions all that store rows. Tells the mesh the addresses of the nodes in other regions.
    pub fn list_replicas(&self, shard: ShardId) -> Vec<ReplicaNode> {
        let placement = self.region.placement();
        let config = placement.shards.get(&shard);
        let own_replicas =
            config.into_iter().flat_map(|config| &config.in_sync).filter_map(|replica| {
                let member = placement.nodes.get(&replica.node)?;
                Some(ReplicaNode {
                    region: self.region.name(),
                    name: member.name.clone(),
                    node: member.node,
                })
            });
        let mut replica_nodes: Vec<ReplicaNode> = own_replicas.collect();
        let catalog = self.reader.catalog();
        let regions = &catalog.registry().regions;
        for region_members in self.region_directory.others() {
            // Evacuated, lost and decommissioned regions receive no more writes and may have old
            // rows, so they are not compared.
            let region = regions.get(&region_members.region);
            let Some(region) = region.filter(|region| region.state.can_have_unreplicated_writes())
            else {
                continue;
            };
            for member in region_members.members.values().filter(|member| member.store.is_some()) {
                self.mesh.suggest_address(member.node, &member.addresses.peer);
                replica_nodes.push(ReplicaNode {
                    region: region.settings.name.to_string(),
                    name: member.name.clone(),
                    node: member.node,
                });
            }
        }
        replica_nodes
    }

    /// The regions of each residency, by name, and whether each region is compared.
    fn regions_by_residency(&self) -> RegionsByResidency {
        let catalog = self.reader.catalog();
        let registry = catalog.registry();
        let residencies = registry.residencies.keys().copied();
        let all_residencies = std::iter::once(ALL_REGIONS).chain(residencies);
        let with_regions = |residency| {
            let regions = registry
                .residency_regions(residency)
                .into_iter()
                .filter_map(|region| registry.regions.get(&region))
                .map(|region| {
                    let is_compared = region.state.can_have_unreplicated_writes();
                    (region.settings.name.to_string(), is_compared)
                });
            (residency, regions.collect())
        };
        all_residencies.map(with_regions).collect()
    }

    /// Compares a shard until everything written before the check has arrived at all replicas, and
    /// repairs rows that differ.
    async fn check_shard(&self, shard: ShardId, ignore_cache: bool) -> v1::VerifiedShard {
        let check_started_at = Hlc::from_millis(self.clock.now().wall_millis());
        let mut shard_repair = repair::ShardRepair::new(shard);
        let mut last_result = v1::VerifiedShard::default();
        for attempt in 0..MAX_COMPARISONS {
            if attempt > 0 {
                sleep(RECHECK_DELAY).await;
            }
            let comparison =
                self.compare_replicas(shard, ignore_cache && attempt == 0, check_started_at).await;
            last_result = comparison.shard_result;
            let is_finished = comparison.divergent_rows.is_empty()
                && last_result.result() != VerifyResult::Incomplete;
            if is_finished {
                break;
            }
            for divergent_rows in &comparison.divergent_rows {
                self.repair_rows(divergent_rows, &mut shard_repair).await;
            }
        }
        self.divergent_rows_total.fetch_add(shard_repair.divergent_row_count(), Ordering::Relaxed);
        shard_repair.into_result(last_result)
    }

    /// Compares the replicas of a shard once. Ignores writes in transit that began after
    /// `check_started_at`.
    async fn compare_replicas(
        &self,
        shard: ShardId,
        ignore_cache: bool,
        check_started_at: Hlc,
    ) -> ShardComparison {
        let replica_nodes = self.list_replicas(shard);
        let regions_by_residency = self.regions_by_residency();
        let responses = self
            .request_all(shard, &replica_nodes, &ConsistencyRequest::Digests { ignore_cache })
            .await;
        let mut digests: BTreeMap<ReplicaNode, ShardDigest> = BTreeMap::new();
        let mut unavailable = Vec::new();
        for (replica, response) in responses {
            match response {
                ConsistencyResponse::Digests(digest) => drop(digests.insert(replica, digest)),
                // A replica that is listed as in sync becomes readable within a moment.
                ConsistencyResponse::NoReadableReplica => {
                    unavailable.push((replica, "its replica is not readable yet".into()));
                }
                ConsistencyResponse::Failed(reason) => unavailable.push((replica, reason)),
                _ => unavailable.push((replica, UNEXPECTED_RESPONSE.into())),
            }
        }
        let unavailable: Vec<String> = unavailable
            .into_iter()
            .filter(|(replica, _)| may_be_in_sync(replica, &digests))
            .map(|(replica, reason)| format!("{}: {reason}", replica.name))
            .collect();
        let digest_comparison = compare_digests(&digests, &regions_by_residency, &unavailable);
        let mut incomplete_reasons = digest_comparison.incomplete_reasons;
        let mut divergent_rows = Vec::new();
        for (residency, hash_ranges) in digest_comparison.differing_ranges {
            let compared = digests
                .keys()
                .filter(|replica| is_compared(&regions_by_residency, residency, replica));
            let compared_nodes: Vec<ReplicaNode> = compared.cloned().collect();
            match self.list_and_compare_rows(shard, &compared_nodes, residency, hash_ranges).await {
                Ok(rows) if !rows.comparison.divergent.is_empty() => divergent_rows.push(rows),
                // All writes up to the start of the check were compared. The check does not wait
                // for later ones.
                Ok(rows)
                    if rows.comparison.in_transit == 0
                        || rows.comparison.compared_through >= check_started_at => {}
                Ok(rows) => incomplete_reasons.push(format!(
                    "writes to {} are in transit",
                    counted(rows.comparison.in_transit, "row")
                )),
                Err(error) => incomplete_reasons.push(error.to_string()),
            }
        }
        let (result, reason) = match digest_comparison.misplaced_rows_reason {
            Some(reason) => (VerifyResult::Different, reason),
            None if !divergent_rows.is_empty() => (VerifyResult::Different, String::new()),
            None if !incomplete_reasons.is_empty() => {
                (VerifyResult::Incomplete, incomplete_reasons.join("; "))
            }
            None => (VerifyResult::Equal, String::new()),
        };
        let to_verified_replica =
            |(replica, digest): (&ReplicaNode, &ShardDigest)| v1::VerifiedReplica {
                region: replica.region.clone(),
                node: replica.name.clone(),
                rows: digest.total().rows.into(),
                digest: format!("{:016x}", digest.total().hash),
            };
        ShardComparison {
            shard_result: v1::VerifiedShard {
                shard: shard.0.into(),
                result: result.into(),
                reason,
                replicas: digests.iter().map(to_verified_replica).collect(),
                ..v1::VerifiedShard::default()
            },
            divergent_rows,
        }
    }

    /// Requests lists of the rows in some hash ranges from replicas, and compares them.
    async fn list_and_compare_rows(
        &self,
        shard: ShardId,
        replica_nodes: &[ReplicaNode],
        residency: ResidencyId,
        hash_ranges: HashRangeSet,
    ) -> anyhow::Result<DivergentRows> {
        let request = ConsistencyRequest::Rows { residency, hash_ranges };
        let mut listings: BTreeMap<ReplicaNode, RowListing> = BTreeMap::new();
        for (replica, response) in self.request_all(shard, replica_nodes, &request).await {
            match response {
                ConsistencyResponse::Rows(listing) => drop(listings.insert(replica, listing)),
                ConsistencyResponse::Failed(reason) => {
                    bail!("{}: {reason}", replica.name);
                }
                _ => bail!("{}: {UNEXPECTED_RESPONSE}", replica.name),
            }
        }
        let comparison = compare_rows(&listings)?;
        // Only primaries know up to which position they have all writes.
        let primaries = listings.iter().filter(|(_, listing)| listing.complete.is_some());
        Ok(DivergentRows {
            residency,
            comparison,
            primaries: primaries.map(|(replica, _)| replica.node).collect(),
            replicas: listings.keys().map(|replica| replica.node).collect(),
        })
    }
}

const UNEXPECTED_RESPONSE: &str = "the node sent a response of an unexpected type";

/// Whether a node that sent no digests may have an in-sync replica: false if a replica of its
/// region reports an in-sync set without it. So a failed node that was not removed yet does not
/// prevent the check.
fn may_be_in_sync(unavailable: &ReplicaNode, digests: &BTreeMap<ReplicaNode, ShardDigest>) -> bool {
    digests
        .iter()
        .filter(|(replica, _)| replica.region == unavailable.region)
        .all(|(_, digest)| digest.in_sync.contains(&unavailable.node))
}

/// A node that has just started needs its time for other work.
const SCRUBBER_START_DELAY: Duration = Duration::from_secs(60);
/// The minimum pause between two shards. The pause is also at least `SCRUBBER_PAUSE_FACTOR` times
/// as long as the last check took.
const SCRUBBER_MIN_PAUSE: Duration = Duration::from_secs(2);
const SCRUBBER_PAUSE_FACTOR: u32 = 20;

impl ConsistencyChecker {
    /// Runs the scrubber until the node stops.
    pub fn start_scrubber(self, global: Arc<RegistryClient>, workers: &Workers) {
        workers.spawn("scrubber", self, move |checker| checker.run_scrubber(Arc::clone(&global)));
    }

    /// Runs the check in the background until the node stops: the leader of the global Raft group
    /// checks one shard after the other, with a small share of its time.
    pub async fn run_scrubber(self, global: Arc<RegistryClient>) {
        sleep(SCRUBBER_START_DELAY).await;
        let mut next = 0;
        loop {
            let count = self.shard_count();
            let leads = global.group().status().is_leader;
            let started = self.clock.now().monotonic_micros();
            if leads && count > 0 {
                let shard = ShardId(next % count);
                // A shard with a single replica has nothing to compare.
                if self.list_replicas(shard).len() > 1 {
                    self.check_shard(shard, false).await;
                }
                next = (next + 1) % count;
            }
            let elapsed = self.clock.now().monotonic_micros().saturating_sub(started);
            sleep(SCRUBBER_MIN_PAUSE.max(Duration::from_micros(elapsed) * SCRUBBER_PAUSE_FACTOR))
                .await;
        }
    }
}

#[cfg(test)]
mod tests;
