//! Generates the sequence of faults from a seed. Each round has a target role. The node with this
//! role is selected when the round begins.

use crate::cluster::ClusterState;
use anyhow::{Context as _, Result};
use sim::random::Random;
use std::fmt;

/// A fault of a round.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum RoundFault {
    /// SIGKILL, then a restart.
    Kill,
    /// SIGSTOP, then SIGCONT after some time.
    Freeze,
    /// SIGKILL, deletion of the data directory, then a restart.
    Wipe,
    /// SIGKILL to all nodes at the same time, then a restart.
    KillAll,
}

/// The role of the node into which a fault is injected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum RoundTarget {
    /// The leader of the region's Raft group.
    Leader,
    /// The follower in the region's Raft group that is the primary of the most shards.
    Follower,
}

/// The fault and the target of a round.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct RoundPlan {
    pub fault: RoundFault,
    pub target: RoundTarget,
}

/// Generates `rounds` kills and freezes, one wiped disk and one kill of all nodes, in random order.
pub fn generate_schedule(rounds: usize, seed: u64) -> Vec<RoundPlan> {
    let mut random = Random::for_purpose(seed, "rounds");
    let kills_and_freezes = [
        (RoundFault::Kill, RoundTarget::Leader),
        (RoundFault::Freeze, RoundTarget::Follower),
        (RoundFault::Freeze, RoundTarget::Leader),
        (RoundFault::Kill, RoundTarget::Follower),
    ];
    let mut plan: Vec<RoundPlan> = kills_and_freezes
        .into_iter()
        .cycle()
        .take(rounds)
        .map(|(fault, victim)| RoundPlan { fault, target: victim })
        .collect();
    plan.push(RoundPlan {
        fault: RoundFault::Wipe,
        target: *random.pick(&[RoundTarget::Leader, RoundTarget::Follower]),
    });
    plan.push(RoundPlan { fault: RoundFault::KillAll, target: RoundTarget::Leader });
    for index in (1..plan.len()).rev() {
        plan.swap(index, random.next_below(index as u64 + 1) as usize);
    }
    plan
}

impl RoundTarget {
    /// Returns the name of the node that has this role now.
    pub fn select_node(self, state: &ClusterState) -> Result<String> {
        let leader = state.regional_leader().context("the region's group has no leader")?;
        match self {
            Self::Leader => Ok(leader.to_owned()),
            Self::Follower => {
                let node_with_most_primaries = state
                    .nodes
                    .iter()
                    .filter(|node| node.reachable && node.name != leader)
                    .max_by_key(|node| node.primaries);
                Ok(node_with_most_primaries.context("only the leader is reachable")?.name.clone())
            }
        }
    }
}

impl fmt::Display for RoundFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Kill => "kill",
            Self::Freeze => "freeze",
            Self::Wipe => "kill and wipe",
            Self::KillAll => "kill all incl.",
        })
    }
}

impl fmt::Display for RoundPlan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let target = match self.target {
            RoundTarget::Leader => "the leader",
            RoundTarget::Follower => "a follower",
        };
        write!(f, "{} {target}", self.fault)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn twenty_rounds_contain_every_fault_and_target() {
        let plan = generate_schedule(20, 1);
        assert_eq!(plan.len(), 22);
        for fault in [RoundFault::Kill, RoundFault::Freeze] {
            for target in [RoundTarget::Leader, RoundTarget::Follower] {
                assert!(plan.contains(&RoundPlan { fault, target }), "{fault} {target:?}");
            }
        }
        let count = |fault| plan.iter().filter(|round| round.fault == fault).count();
        assert_eq!([count(RoundFault::Wipe), count(RoundFault::KillAll)], [1, 1]);
    }

    #[test]
    fn schedule_depends_only_on_the_seed() {
        assert_eq!(generate_schedule(20, 1), generate_schedule(20, 1));
        assert_ne!(generate_schedule(20, 1), generate_schedule(20, 2));
    }
}
