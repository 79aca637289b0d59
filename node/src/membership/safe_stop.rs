//! Delays the stop of a node while the region needs it. Orchestrators stop a healthy node while another
//! one is down, and several nodes at once.
//!
//! A node first marks itself as leaving, and then asks the others. So of two nodes that try at the same
//! time, at least one sees the mark of the other. A node that may not leave takes its mark back.

use crate::{admin::status::replica_positions::PositionCollector, node::Node};
use async_trait::async_trait;
use futures::future::{join, join_all};
use metadata::group::MetadataGroup;
use peer::{Call, Handler, Json, Mesh, PeerHandlerError, TrafficClass};
use proto::{
    environment::Entropy,
    id::{NodeId, RegionId, ShardId},
};
use raft::{group::RaftGroupStatus, placement::Placement};
use registry::{Registry, region::RegionState};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio::time::{Instant, sleep};

const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

/// A silent voter of another region may only be restarting. After this time its region is taken to be down, and a stop no
/// longer waits for it. Without the global group's majority, definitions cannot change, but lookups and writes continue.
const OTHER_REGION_PATIENCE: Duration = Duration::from_secs(5);

/// The pause between two attempts is a random multiple of this, so that they do not meet again.
const RETRY_UNIT: Duration = Duration::from_millis(50);

#[derive(Serialize, Deserialize)]
pub struct AskIntention;

impl Call for AskIntention {
    const NUMBER: u8 = 62;
    const CLASS: TrafficClass = TrafficClass::Metadata;
    type Response = Intention;
    type Encoding = Json;
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Intention {
    is_leaving: bool,
    /// Whether the node knows a leader of its region's group, and of the global group.
    has_leader: [bool; 2],
}

/// Finds the moment at which this node can stop, and answers other nodes that look for theirs.
#[derive(Clone)]
pub struct SafeStop {
    region: RegionId,
    global: MetadataGroup<Registry>,
    regional: MetadataGroup<Placement>,
    mesh: Arc<Mesh>,
    positions: PositionCollector,
    entropy: Arc<dyn Entropy>,
    is_leaving: Arc<AtomicBool>,
}

#[async_trait]
impl Handler<AskIntention> for SafeStop {
    async fn call(&self, _: NodeId, _: AskIntention) -> Result<Intention, PeerHandlerError> {
        let has_leader = |status: RaftGroupStatus| status.leader.is_some() && status.has_quorum;
        Ok(Intention {
            is_leaving: self.is_leaving.load(Ordering::SeqCst),
            has_leader: [self.regional.status(), self.global.status()].map(has_leader),
        })
    }
}

impl SafeStop {
    pub fn new(node: &Node) -> Self {
        let shards = node.shard_events.clone();
        let progress = node.snapshot_progress.clone();
        Self {
            region: node.region.id(),
            global: node.global.group().clone(),
            regional: node.regional.clone(),
            mesh: Arc::clone(&node.mesh),
            positions: PositionCollector::new(shards, Arc::clone(&node.mesh), progress),
            entropy: Arc::clone(&node.components.entropy),
            is_leaving: Arc::default(),
        }
    }

    /// Tells other nodes not to count on this one.
    pub fn mark_as_leaving(&self) {
        self.is_leaving.store(true, Ordering::SeqCst);
    }

    /// Waits until all shards accept writes, and both groups keep their majority, without this node.
    pub async fn wait_until_safe(&self) {
        let started = Instant::now();
        let mut logged = None;
        loop {
            self.mark_as_leaving();
            let Some(reason) = self.find_obstacle(started.elapsed()).await else {
                return;
            };
            self.is_leaving.store(false, Ordering::SeqCst);
            if logged.replace(reason) != Some(reason) {
                tracing::info!(reason, "this node keeps serving before it stops");
            }
            sleep(RETRY_UNIT * (2 + self.entropy.id() % 16) as u32).await;
        }
    }

    async fn find_obstacle(&self, waited: Duration) -> Option<&'static str> {
        use RegionState::{Evacuated, Lost, Removed};
        let me = self.mesh.local_node().node;
        let placement = self.regional.latest();
        let state = self.global.latest().regions.get(&self.region)?.state;
        if placement.nodes.get(&me)?.is_stateless() || matches!(state, Evacuated | Lost | Removed) {
            return None;
        }
        let voters = [self.regional.voters(), self.global.voters()];
        let members = placement
            .nodes
            .values()
            .filter(|member| !member.is_stateless())
            .map(|member| member.node);
        let mut others: BTreeSet<_> = members.into_iter().collect();
        others.remove(&me);
        let validated = self.positions.collect_validated(others.iter().copied().collect());
        for (voter, peer) in voters[1].iter().filter(|(voter, _)| **voter != me) {
            self.mesh.suggest_address(*voter, &peer.address);
            others.insert(*voter);
        }
        let intentions = join_all(others.into_iter().map(|node| self.ask(node)));
        let (validated, intentions) = join(validated, intentions).await;
        let situation = Situation {
            me,
            placement: &placement,
            voters: voters.map(|voters| voters.into_keys().collect()),
            intentions: intentions.into_iter().flatten().collect(),
            validated,
            waited,
        };
        situation.find_obstacle()
    }

    async fn ask(&self, node: NodeId) -> Option<(NodeId, Intention)> {
        Some((node, self.mesh.call(node, &AskIntention, ANSWER_TIMEOUT).await.ok()?))
    }
}

/// What a node has learned in one attempt.
struct Situation<'a> {
    me: NodeId,
    placement: &'a Placement,
    /// Those of the region's group, and of the global group.
    voters: [BTreeSet<NodeId>; 2],
    /// Of the other nodes that have answered.
    intentions: BTreeMap<NodeId, Intention>,
    /// The shards of which each of them has all acknowledged writes.
    validated: BTreeMap<NodeId, BTreeSet<ShardId>>,
    /// How long this node has wanted to stop.
    waited: Duration,
}

impl Situation<'_> {
    fn find_obstacle(&self) -> Option<&'static str> {
        let obstacles = [
            (self.has_needed_replica(), "some of its shards have too few other replicas in sync"),
            (self.has_needed_vote(0), "the region's Raft group would lose its majority"),
            (self.has_needed_vote(1), "the global Raft group would lose its majority"),
        ];
        obstacles.into_iter().find_map(|(applies, reason)| applies.then_some(reason))
    }

    fn staying(&self, node: NodeId) -> Option<&Intention> {
        self.intentions.get(&node).filter(|intention| !intention.is_leaving)
    }

    fn has_needed_replica(&self) -> bool {
        let Some(policy) = self.placement.policy else {
            return false;
        };
        // No waiting brings more replicas than the region has room for.
        let stores = self.placement.nodes.values().filter(|member| member.store.is_some());
        let other_stores = stores.filter(|member| member.node != self.me).count();
        let needed = other_stores.min(policy.min_in_sync.min(policy.copies - 1).into());
        self.placement.shards.iter().any(|(shard, config)| {
            let remaining = config.in_sync.iter().filter(|replica| {
                self.placement.is_current(**replica)
                    && self.staying(replica.node).is_some()
                    && self
                        .validated
                        .get(&replica.node)
                        .is_some_and(|shards| shards.contains(shard))
            });
            config.in_sync.iter().any(|replica| replica.node == self.me)
                && remaining.count() < needed
        })
    }

    fn has_needed_vote(&self, group: usize) -> bool {
        let voters = &self.voters[group];
        if !voters.contains(&self.me) {
            return false;
        }
        if voters.len() < 3 {
            // The group tolerates no loss, but it grows within seconds if it can.
            let candidates =
                self.placement.nodes.values().filter(|member| self.placement.may_vote(member));
            return candidates.filter(|member| self.staying(member.node).is_some()).count() >= 2;
        }
        let may_be_there_soon = |voter: &&NodeId| {
            self.waited < OTHER_REGION_PATIENCE
                || self.placement.nodes.contains_key(voter)
                || self.intentions.contains_key(voter)
        };
        let others = voters.iter().filter(|voter| **voter != self.me);
        if others.filter(may_be_there_soon).count() <= voters.len() / 2 {
            return false;
        }
        let answering = voters.iter().filter(|voter| self.intentions.contains_key(voter)).count();
        let remaining = voters.iter().filter_map(|voter| self.staying(*voter));
        let remaining = remaining.filter(|intention| intention.has_leader[group]).count();
        // A group that has no majority even with this node loses nothing.
        remaining <= voters.len() / 2 && answering + 1 > voters.len() / 2
    }
}

#[cfg(test)]
mod tests;
