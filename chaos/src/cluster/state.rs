//! Parses the output of `atoll status` and `atoll shards`, and checks whether the cluster is fully
//! replicated.

use super::ClusterShape;
use anyhow::{Context as _, Result};
use serde::Deserialize;
use serde_json::Value as Json;
use std::collections::BTreeSet;

/// A node in the output of `atoll status`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct NodeOutput {
    pub name: String,
    pub id: String,
    /// Whether the node responds.
    pub reachable: bool,
    /// The number of shards that have their primary on the node.
    pub primaries: u32,
}

/// A Raft group of the metadata.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct GroupOutput {
    /// Either `global` or `region` with the name of the region.
    pub group: String,
    /// The name of the leader.
    pub leader: Option<String>,
    /// The names of the voters.
    pub voters: Vec<String>,
}

/// A replica of a shard.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct ReplicaOutput {
    /// The name of the node that holds it.
    pub node: String,
    /// Whether the replica must have a write before the write is acknowledged.
    pub in_sync: bool,
}

/// A shard in the output of `atoll shards`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct ShardOutput {
    /// The shard number.
    pub shard: u32,
    /// The name of the primary's node.
    pub primary: Option<String>,
    pub replicas: Vec<ReplicaOutput>,
}

#[derive(Deserialize)]
struct StatusOutput {
    cluster_id: String,
    shards_without_primary: u32,
    shards_under_replicated: u32,
    nodes: Vec<NodeOutput>,
    groups: Vec<GroupOutput>,
    warnings: Vec<String>,
}

/// The state of a cluster, as one gateway reports it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterState {
    /// The cluster id.
    pub cluster_id: String,
    /// Number of shards without a primary.
    pub shards_without_primary: u32,
    /// Number of shards with fewer replicas in sync than configured.
    pub shards_under_replicated: u32,
    /// The nodes. After a node has lost its disk, the list may contain two nodes with its name: the
    /// old one and the new one.
    pub nodes: Vec<NodeOutput>,
    pub groups: Vec<GroupOutput>,
    pub shards: Vec<ShardOutput>,
    pub warnings: Vec<String>,
}

impl ClusterState {
    /// Parses the output of the two commands.
    pub fn parse(status: Vec<Json>, shards: Vec<Json>) -> Result<Self> {
        let status = status.into_iter().next().context("atoll status printed nothing")?;
        let status: StatusOutput = serde_json::from_value(status).context("read the status")?;
        let shards = shards.into_iter().map(serde_json::from_value);
        Ok(Self {
            cluster_id: status.cluster_id,
            shards_without_primary: status.shards_without_primary,
            shards_under_replicated: status.shards_under_replicated,
            nodes: status.nodes,
            groups: status.groups,
            warnings: status.warnings,
            shards: shards.collect::<Result<_, _>>().context("read the shards")?,
        })
    }

    /// Returns the reason why the cluster does not have the nodes, voters and replicas of `shape`.
    /// Returns `None` if it has them all.
    pub fn find_problem(&self, shape: &ClusterShape) -> Option<String> {
        if self.shards_without_primary + self.shards_under_replicated > 0 {
            return Some(format!(
                "{} shards without a primary, {} with too few replicas in sync",
                self.shards_without_primary, self.shards_under_replicated
            ));
        }
        let reachable: BTreeSet<&str> = self
            .nodes
            .iter()
            .filter(|node| node.reachable)
            .map(|node| node.name.as_str())
            .collect();
        if reachable.len() < shape.node_count {
            return Some(format!("only {reachable:?} are reachable"));
        }
        if let Some(group) = self.groups.iter().find(|group| group.leader.is_none()) {
            return Some(format!("group {} has no leader", group.group));
        }
        let expected_voters = shape.node_count.min(3);
        if let Some(group) = self.groups.iter().find(|group| group.voters.len() < expected_voters) {
            return Some(format!("group {} has only the voters {:?}", group.group, group.voters));
        }
        // If a voter lost its disk, the new node has the same name, so the names do not show that a
        // voter is missing. A warning does.
        let mut warnings = self.warnings.iter();
        if let Some(warning) = warnings.find(|warning| warning.contains("voters cannot be reached"))
        {
            return Some(warning.clone());
        }
        if self.shards.len() < usize::from(shape.shard_count) {
            return Some(format!("only {} shards have replicas", self.shards.len()));
        }
        self.shards.iter().find_map(|shard| shard.find_problem(shape))
    }

    /// The leader of the region's Raft group.
    pub fn regional_leader(&self) -> Option<&str> {
        let regional = self.groups.iter().find(|group| group.group.starts_with("region"))?;
        regional.leader.as_deref()
    }
}

impl ShardOutput {
    fn find_problem(&self, shape: &ClusterShape) -> Option<String> {
        let number = self.shard;
        if self.primary.is_none() {
            return Some(format!("shard {number} has no primary"));
        }
        let count = self.replicas.iter().filter(|replica| replica.in_sync).count();
        (count < usize::from(shape.replicas_per_shard)).then(|| {
            let names: Vec<&str> =
                self.replicas.iter().map(|replica| replica.node.as_str()).collect();
            format!("shard {number} has {count} in-sync replicas; it has replicas on {names:?}")
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    const SHAPE: ClusterShape =
        ClusterShape { node_count: 3, replicas_per_shard: 2, shard_count: 2 };

    fn fully_replicated_state() -> ClusterState {
        let node =
            |name: &str| json!({ "name": name, "id": name, "reachable": true, "primaries": 1 });
        let group = |name: &str| json!({ "group": name, "leader": "eu-2", "voters": ["eu-1", "eu-2", "eu-3"] });
        let status = json!({
            "cluster_id": "x", "shards_without_primary": 0, "shards_under_replicated": 0,
            "nodes": (["eu-1", "eu-2", "eu-3"].map(node)), "groups": (["global", "region eu"].map(group)),
            "warnings": [],
        });
        let replica = |name: &str| json!({ "node": name, "in_sync": true, "role": "secondary", "position": 4 });
        let shard = |number: u32| {
            json!({
                "shard": number, "primary": "eu-1", "epoch": 1, "replicas": (["eu-1", "eu-3"].map(replica)),
            })
        };
        ClusterState::parse(vec![status], [0, 1].map(shard).into()).unwrap()
    }

    fn find_problem_after(change: impl FnOnce(&mut ClusterState)) -> String {
        let mut state = fully_replicated_state();
        change(&mut state);
        state.find_problem(&SHAPE).expect("a problem is reported")
    }

    #[test]
    fn fully_replicated_cluster_has_no_problem() {
        assert_eq!(fully_replicated_state().find_problem(&SHAPE), None);
        assert_eq!(fully_replicated_state().regional_leader(), Some("eu-2"));
    }

    #[test]
    fn problem_names_the_missing_part() {
        let output = find_problem_after(|state| state.shards[1].replicas[1].in_sync = false);
        assert!(output.contains("shard 1 has 1 in-sync replicas"), "{output}");
        let output = find_problem_after(|state| state.shards[0].primary = None);
        assert!(output.contains("shard 0 has no primary"), "{output}");
        let output = find_problem_after(|state| state.nodes[2].reachable = false);
        assert!(output.contains("reachable"), "{output}");
        let output = find_problem_after(|state| state.groups[0].voters.truncate(1));
        assert!(output.contains("global"), "{output}");
        let output = find_problem_after(|state| state.groups[1].leader = None);
        assert!(output.contains("no leader"), "{output}");
        let output = find_problem_after(|state| {
            state.warnings = vec!["region eu: eu-1 of its 3 voters cannot be reached".into()];
        });
        assert!(output.contains("eu-1 of its 3 voters"), "{output}");
        let output = find_problem_after(|state| state.shards_under_replicated = 1);
        assert!(output.contains("too few replicas"), "{output}");
        let output = find_problem_after(|state| state.shards.truncate(1));
        assert!(output.contains("only 1 shards"), "{output}");
    }

    #[test]
    fn lost_node_listed_beside_its_successor_is_no_problem() {
        let mut state = fully_replicated_state();
        let mut lost_node = state.nodes[0].clone();
        lost_node.reachable = false;
        state.nodes.push(lost_node);
        assert_eq!(state.find_problem(&SHAPE), None);
    }
}
