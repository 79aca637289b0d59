//! Decides whether this process is ready for traffic, and if not, what it waits for.

use crate::{
    config::CutOffReadiness,
    membership::{clock_offsets::ClockOffsets, departures::find_successors},
};
use datapath::{
    lookup::replicas::{may_lack_replacement, replica_status::ReplicaStatusMap},
    routing::region_view::RegionView,
};
use gateway::Readiness;
use metadata::group::MetadataGroup;
use proto::{
    environment::Clock as _,
    id::{NodeId, ProcessRunId, ShardId},
    plural::counted,
};
use raft::placement::Placement;
use registry::{
    Catalog,
    region::{Region, RegionState},
};
use runtime::{wait_for_next_period, workers::Workers};
use shards::shard::ShardStatusTable;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};
use store::{LoadProgress, Store};
use tokio::sync::watch;

/// How often a node that is not ready checks whether it is now.
const CHECK_INTERVAL: Duration = Duration::from_millis(20);
/// How often a node that is ready checks whether it still is.
const READY_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// How long a starting node waits to learn that it has all rows of replaced views. If a shard's
/// primary stays away, the node should still serve the other shards and views.
const REPLACEMENT_PATIENCE: Duration = Duration::from_secs(10);

/// The state that decides whether a node is ready.
pub struct ReadinessSources {
    pub region: RegionView,
    /// Identifies this run of the process.
    pub process_run: ProcessRunId,
    /// The status of the node's replicas.
    pub table: ShardStatusTable,
    pub store: Arc<Store>,
    /// The registry, which has the state of the region.
    pub catalogs: watch::Receiver<Arc<Catalog>>,
    /// Whether this process is about to stop.
    pub is_stopping: watch::Receiver<bool>,
    /// The node's clock, and which other nodes it reaches.
    pub clocks: ClockOffsets,
    /// The region's Raft group.
    pub regional: MetadataGroup<Placement>,
    pub when_cut_off: CutOffReadiness,
}

/// Starts to update the node's readiness. The node is ready once the region's group has registered
/// this run of the process, every shard of the region is placed, and the node can read every shard
/// whose in-sync set it is in, including its replaced views. Replicas that are still catching up do not count, as other nodes
/// answer for them. The node is not ready while the cluster is restored from a backup, while the
/// node's clock is wrong, or while it is cut off from its region.
pub fn watch(sources: ReadinessSources, workers: &Workers) -> watch::Receiver<Readiness> {
    let mut catch_up = CatchUp::default();
    let mut replacement_wait = ReplacementWait::NotBegun;
    let first = sources.check_with(&mut replacement_wait, &mut catch_up);
    let (sender, readiness) = watch::channel(first);
    workers.spawn_consumer("readiness", async move {
        let mut is_stopping = sources.is_stopping.clone();
        let mut catalogs = sources.catalogs.clone();
        loop {
            let current = sources.check_with(&mut replacement_wait, &mut catch_up);
            let interval = match current {
                Readiness::Ready | Readiness::CatchingUp(_) => READY_CHECK_INTERVAL,
                Readiness::NotReady(_) => CHECK_INTERVAL,
            };
            sender.send_if_modified(|published| {
                let changed = *published != current;
                *published = current;
                changed
            });
            // Load balancers must learn at once that the node stops, or that its region is evacuated.
            let stops = is_stopping.wait_for(|is_stopping| *is_stopping);
            let is_stopping = tokio::select! {
                biased;
                _ = stops => true,
                Ok(()) = catalogs.changed() => false,
                () = wait_for_next_period(interval) => false,
            };
            if is_stopping {
                sender.send_replace(sources.check());
                return std::future::pending().await;
            }
        }
    });
    readiness
}

/// Returns the reason if the region as a whole accepts no traffic.
fn region_not_ready(region: &Region) -> Option<String> {
    let name = &region.settings.name;
    match region.state {
        RegionState::Active | RegionState::Draining | RegionState::Recovering => None,
        RegionState::Joining => Some(format!(
            "region {name} is joining; it accepts traffic once it has the data of the other regions"
        )),
        RegionState::Evacuated => Some(format!(
            "region {name} is evacuated; run `atoll region rejoin {name}` to use it again"
        )),
        RegionState::Lost | RegionState::Removed => {
            Some(format!("region {name} is no longer part of the cluster"))
        }
    }
}

/// The shards that this node's absence may have left with too few copies: all at its start, and later
/// those whose in-sync set it leaves. While there are any, the next node should not stop.
#[derive(Default)]
struct CatchUp {
    /// The other shards, each with whether the node was in sync at the last check.
    settled: BTreeMap<ShardId, bool>,
}

impl CatchUp {
    fn count_awaited(
        &mut self,
        placement: &Placement,
        me: NodeId,
        statuses: &ReplicaStatusMap,
    ) -> usize {
        let own = placement.nodes.get(&me).filter(|own| own.store.is_some() && !own.draining);
        let Some((own, policy)) = own.zip(placement.policy) else {
            return 0;
        };
        let predecessors: BTreeSet<_> =
            find_successors(placement, own).map(|successor| successor.node).collect();
        let mut settled = BTreeMap::new();
        for (shard, config) in &placement.shards {
            let replicas = config.in_sync.iter().filter(|replica| placement.is_current(**replica));
            let nodes: Vec<_> = replicas
                .map(|replica| replica.node)
                .filter(|node| !predecessors.contains(node))
                .collect();
            let is_in_sync = nodes.contains(&me);
            let is_complete = if is_in_sync {
                statuses.get(*shard).is_some_and(|status| status.complete_as_of.is_some())
            } else {
                nodes.len() >= policy.copies.into()
            };
            let stays_settled =
                self.settled.get(shard).is_some_and(|was_in_sync| is_in_sync || !was_in_sync);
            if is_complete || stays_settled {
                settled.insert(*shard, is_in_sync);
            }
        }
        self.settled = settled;
        placement.shards.len() - self.settled.len()
    }
}

/// A restarted replica does not know its staleness at first, so lookups withhold its replaced views.
/// The node waits for that once, after everything else is ready.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ReplacementWait {
    NotBegun,
    Until { micros: u64 },
    Over,
}

impl ReplacementWait {
    /// Returns whether the node goes on waiting.
    fn advance(&mut self, unproven_shards: usize, now_micros: u64) -> bool {
        *self = match *self {
            _ if unproven_shards == 0 => Self::Over,
            Self::NotBegun => {
                Self::Until { micros: now_micros + REPLACEMENT_PATIENCE.as_micros() as u64 }
            }
            Self::Until { micros } if now_micros < micros => Self::Until { micros },
            Self::Until { .. } | Self::Over => Self::Over,
        };
        *self != Self::Over
    }
}

impl ReadinessSources {
    fn check_with(
        &self,
        replacement_wait: &mut ReplacementWait,
        catch_up: &mut CatchUp,
    ) -> Readiness {
        let readiness = self.check();
        if readiness != Readiness::Ready {
            return readiness;
        }
        let placement = self.region.placement();
        let me = self.region.node_id();
        if *replacement_wait != ReplacementWait::Over {
            let count = self.count_shards_that_may_lack_replacements(&placement);
            if replacement_wait.advance(count, self.clocks.clock().now().monotonic_micros()) {
                return Readiness::NotReady(format!(
                    "this node has {} whose replaced views are not readable yet",
                    counted(count, "shard")
                ));
            }
        }
        match catch_up.count_awaited(&placement, me, &self.table.read()) {
            0 => Readiness::Ready,
            count => Readiness::CatchingUp(format!(
                "this node is still catching up on {}",
                counted(count, "shard")
            )),
        }
    }

    fn check(&self) -> Readiness {
        if *self.is_stopping.borrow() {
            return Readiness::NotReady("the node is stopping".into());
        }
        if let Some(fault) = self.clocks.clock().fault() {
            return Readiness::NotReady(fault);
        }
        let LoadProgress { loaded_shards, total_shards } = self.store.load_progress();
        if loaded_shards < total_shards {
            return Readiness::NotReady(format!(
                "the indexes of {loaded_shards} of {total_shards} shards are loaded"
            ));
        }
        let catalog = Arc::clone(&self.catalogs.borrow());
        if let Some(progress) = &catalog.registry().restore_progress {
            return Readiness::NotReady(progress.describe());
        }
        let region = catalog.registry().regions.get(&self.region.id());
        if let Some(reason) = region.and_then(|region| region_not_ready(region)) {
            return Readiness::NotReady(reason);
        }
        let placement = self.region.placement();
        let Some(policy) = placement.policy else {
            return Readiness::NotReady("the region has no placement yet".into());
        };
        if !is_registered(&placement, self.region.node_id(), self.process_run) {
            let reason = "the region's Raft group has not registered this node since it started: the group may have no leader; \
                          start more of its voters, and list their addresses in cluster.seeds if they have changed";
            return Readiness::NotReady(reason.into());
        }
        if self.when_cut_off == CutOffReadiness::NotReady && self.is_cut_off(&placement) {
            let reason = "this node reaches no other node of its region, so its values may be stale and its writes fail; \
                          check the network and the other nodes, or set node.when_cut_off = \"ready\" to serve stale values";
            return Readiness::NotReady(reason.into());
        }
        let missing = (0..policy.shards)
            .filter(|shard| !placement.shards.contains_key(&ShardId(*shard)))
            .count();
        if missing > 0 {
            return Readiness::NotReady(format!(
                "{missing} of {} shards have no replicas yet",
                policy.shards
            ));
        }
        match count_unreadable_shards(&placement, self.region.node_id(), &self.table.read()) {
            0 => Readiness::Ready,
            count => Readiness::NotReady(format!(
                "this node has {} whose rows are not readable yet",
                counted(count, "shard")
            )),
        }
    }

    fn count_shards_that_may_lack_replacements(&self, placement: &Placement) -> usize {
        let catalog = Arc::clone(&self.catalogs.borrow());
        let views = catalog.current_views().filter(|view| view.regions.contains(&self.region.id()));
        let Some(newest) = views.filter_map(|view| view.complete_at_millis()).max() else {
            return 0;
        };
        let now = self.clocks.clock().now();
        let age = Duration::from_millis(now.wall_millis().saturating_sub(newest));
        let statuses = self.table.read();
        list_in_sync_shards(placement, self.region.node_id())
            .filter_map(|shard| statuses.get(shard))
            .filter(|status| may_lack_replacement(status.staleness(now.monotonic_micros()), age))
            .count()
    }

    /// The only voter of a region is never cut off, because no primary is replaced without it.
    fn is_cut_off(&self, placement: &Placement) -> bool {
        let me = self.region.node_id();
        self.clocks.reachability().is_cut_off(placement, me)
            && !self.regional.voters().keys().eq([&me])
    }
}

/// Whether the placement has this run of the process. It then had a leader with a majority since the
/// process started. A later loss of the leader does not matter, because lookups do not need it.
fn is_registered(placement: &Placement, me: NodeId, process_run: ProcessRunId) -> bool {
    let registered = placement.nodes.get(&me);
    registered.is_some_and(|registered| registered.process_run == process_run)
}

/// Counts the shards whose in-sync set has this node, but that it cannot read. The role does not
/// matter: a restarted primary waits for its next epoch, which needs a quorum.
pub fn count_unreadable_shards(
    placement: &Placement,
    me: NodeId,
    statuses: &ReplicaStatusMap,
) -> usize {
    list_in_sync_shards(placement, me)
        .filter(|shard| statuses.get(*shard).is_none_or(|status| !status.is_readable))
        .count()
}

fn list_in_sync_shards(placement: &Placement, me: NodeId) -> impl Iterator<Item = ShardId> {
    placement
        .shards
        .iter()
        .filter(move |(_, config)| config.in_sync.iter().any(|member| member.node == me))
        .map(|(shard, _)| *shard)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::test_fixtures::region;
    use datapath::lookup::replicas::replica_status::ReplicaStatus;
    use replication::ReplicaRole;

    #[test]
    fn only_the_registered_run_of_the_process_counts_as_registered() {
        let placement = region(2, &[]);
        let registered = placement.nodes[&NodeId(1)].process_run;
        assert!(is_registered(&placement, NodeId(1), registered));
        let restarted = ProcessRunId(registered.0 + 1);
        assert!(!is_registered(&placement, NodeId(1), restarted));
        assert!(!is_registered(&placement, NodeId(3), registered));
    }

    #[test]
    fn node_is_ready_once_it_can_read_its_in_sync_shards_in_any_role() {
        let placement = region(2, &[&[1, 2], &[2, 1], &[2]]);
        let count_unreadable = |shards: &[(u16, bool)]| {
            let to_status = |(shard, is_readable): &(u16, bool)| {
                let status = ReplicaStatus {
                    role: ReplicaRole::Idle,
                    is_readable: *is_readable,
                    complete_as_of: None,
                    origins: Vec::new(),
                };
                (ShardId(*shard), status)
            };
            count_unreadable_shards(&placement, NodeId(1), &shards.iter().map(to_status).collect())
        };
        assert_eq!(count_unreadable(&[]), 2);
        assert_eq!(count_unreadable(&[(0, true), (1, false)]), 1);
        assert_eq!(count_unreadable(&[(0, true), (1, true), (2, false)]), 0);
    }

    #[test]
    fn node_waits_for_its_replaced_views_once_and_for_a_limited_time() {
        let follow = |steps: &[(usize, u64)]| {
            let mut wait = ReplacementWait::NotBegun;
            let waits =
                steps.iter().map(|(shards, seconds)| wait.advance(*shards, seconds * 1_000_000));
            waits.collect::<Vec<_>>()
        };
        assert_eq!(follow(&[(2, 5), (1, 6), (0, 7), (1, 8)]), [true, true, false, false]);
        assert_eq!(follow(&[(1, 5), (1, 14), (1, 15), (1, 16)]), [true, true, false, false]);
    }

    #[test]
    fn node_catches_up_until_it_is_in_sync_or_the_shard_has_its_copies_elsewhere() {
        let status = ReplicaStatus {
            role: ReplicaRole::Idle,
            is_readable: true,
            complete_as_of: Some(replication::MonotonicMicros(1)),
            origins: Vec::new(),
        };
        let statuses: ReplicaStatusMap = [(ShardId(0), status)].into_iter().collect();
        let mut catch_up = CatchUp::default();
        let mut count =
            |in_sync: &[u64]| catch_up.count_awaited(&region(3, &[in_sync]), NodeId(1), &statuses);
        // It is not held responsible for the loss of another node, but for its own.
        let steps: [(&[u64], usize); 6] =
            [(&[2], 1), (&[2, 3], 0), (&[2], 0), (&[2, 1], 0), (&[2], 1), (&[2, 1], 0)];
        assert_eq!(steps.map(|(in_sync, _)| count(in_sync)), steps.map(|(_, awaited)| awaited));

        let mut replaced = region(3, &[&[2, 3]]);
        Arc::make_mut(replaced.nodes.get_mut(&NodeId(3)).unwrap()).name = "eu-1".into();
        assert_eq!(CatchUp::default().count_awaited(&replaced, NodeId(1), &statuses), 1);
    }
}
