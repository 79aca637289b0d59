//! Three nodes on loopback with two replicas of each shard. Every node is also a gateway.

use crate::{
    cluster::{ALL_ROLES, ClusterBuilder, Roles, TestCluster},
    http,
    node::NodeProcess,
    process::{DEADLINE, wait_for},
};
use serde_json::{Value as Json, json};
use std::ops::{Deref, DerefMut};

const NODES: usize = 3;
/// The number of additional shards for entities with `copies: every_node`.
const REFERENCE_SHARDS: u64 = 4;
/// More bytes than any test writes. With a much larger limit, a store would refuse writes if the
/// tester's disk has less than 5 % of free space.
const NO_LIMIT: u64 = 4 << 30;
const SETTINGS: &str = "
log = { slow_lookup = '1us', slow_write = '1us' }
store.segment_bytes = '8MiB'
# Without a cache, every row is read from disk, so a damaged row has an effect at once.
store.row_cache = '0'
";
const DEFINITIONS: &str = "
project: lab
entities:
  - { name: thing, keys: [{ name: id, type: int64 }] }
  - { name: place, keys: [{ name: code, type: string }], copies: every_node }
views:
  - { name: places, entity: place, features: [{ name: country, type: string }] }
  - { name: state, entity: thing, features: [{ name: a, type: int64 }, { name: b, type: string }] }
  - { name: short_lived, entity: thing, ttl: 1h, features: [{ name: a, type: int64 }] }
  - { name: extra, entity: thing, features: [{ name: c, type: float64 }] }
";

/// The cluster with the views of the project `lab`. It dereferences to its nodes.
pub struct SingleRegionCluster(TestCluster);

impl Deref for SingleRegionCluster {
    type Target = TestCluster;

    fn deref(&self) -> &TestCluster {
        &self.0
    }
}

impl DerefMut for SingleRegionCluster {
    fn deref_mut(&mut self) -> &mut TestCluster {
        &mut self.0
    }
}

impl SingleRegionCluster {
    /// Starts three nodes, creates the cluster, applies the definitions and waits until the cluster
    /// is fully replicated.
    pub fn start() -> Self {
        Self::start_with(|_| {})
    }

    /// As [`Self::start`], with nodes that the test changes.
    pub fn start_with(change: impl Fn(&mut NodeProcess)) -> Self {
        Self::start_with_region_settings("", change)
    }

    /// As [`Self::start_with`], with more lines of the region in the settings of the cluster.
    pub fn start_with_region_settings(lines: &str, change: impl Fn(&mut NodeProcess)) -> Self {
        let cluster = Self::start_nodes(NODES, lines, change);
        cluster.wait_until_balanced();
        cluster
    }

    /// Starts only nodes 0 and 1. Node 0 is the only voter.
    pub fn start_two_nodes() -> Self {
        let cluster = Self::start_nodes(2, "", |_| {});
        cluster.wait_until_fully_replicated();
        cluster
    }

    /// Starts only node 0, which has no other seed. [`Self::add_node`] starts the others.
    pub fn start_one_node() -> Self {
        Self::start_nodes(1, "", |_| {})
    }

    /// As [`Self::start_one_node`], with the arguments of [`Self::start_with_region_settings`].
    pub fn start_one_node_with(lines: &str, change: impl Fn(&mut NodeProcess)) -> Self {
        Self::start_nodes(1, lines, change)
    }

    fn start_nodes(count: usize, region_lines: &str, change: impl Fn(&mut NodeProcess)) -> Self {
        let settings = &format!("{SETTINGS}store.max_bytes = '{NO_LIMIT}'");
        let nodes = &[ALL_ROLES; NODES][..count];
        let mut cluster = ClusterBuilder { nodes, settings, ..Default::default() }.build().unwrap();
        cluster.config += region_lines;
        cluster.iter_mut().for_each(change);
        cluster.start().unwrap();
        let cluster = Self(cluster);
        cluster.apply(DEFINITIONS);
        cluster
    }

    /// Starts one more node, and returns its index. All nodes that start from now on have it as a
    /// seed.
    pub fn add_node(&mut self, roles: Roles) -> usize {
        let node = self.0.add_node(&format!("eu-{}", self.0.len()), "eu", roles).unwrap();
        self.use_all_nodes_as_seeds();
        self.restart(node);
        node
    }

    /// Waits until the cluster is fully replicated and every node is a voter with its share of the
    /// shards. A node that starts late receives them only after some seconds.
    pub fn wait_until_balanced(&self) {
        wait_for("every node to vote and have its share of the shards", || {
            let status = self.run_command(0, &["status"]);
            let nodes = status["nodes"].as_array()?;
            let count = |node: &Json, name: &str| node[name].as_u64().unwrap();
            let replicas = |node| count(node, "primaries") + count(node, "secondaries");
            let most_replicas = nodes.iter().map(replicas).max()?;
            let has_share = |node| {
                replicas(node) + 1 >= most_replicas
                    && count(node, "primaries") > REFERENCE_SHARDS
                    && count(node, "joining_replicas") == 0
                    && node["is_voter"] == true
            };
            (nodes.len() == NODES && nodes.iter().all(has_share)).then_some(())
        });
        self.wait_until_fully_replicated();
    }

    /// Waits until every gateway is ready and reports two in-sync replicas of each shard.
    pub fn wait_until_fully_replicated(&self) {
        self.iter().for_each(|node| node.wait_until_replicated(2, DEADLINE).unwrap());
    }

    /// Kills a node if it runs, and starts it again.
    pub fn restart(&mut self, node: usize) {
        self.restart_with_max_bytes(node, NO_LIMIT);
    }

    /// As [`Self::restart`], with the given setting `store.max_bytes`.
    pub fn restart_with_max_bytes(&mut self, node: usize, max_bytes: u64) {
        self[node].configure(&format!("store.max_bytes = '{max_bytes}'"));
        self[node].start().unwrap();
    }

    /// Applies definitions through node 0.
    pub fn apply(&self, definitions: &str) {
        self[0].apply_definitions_with_retries(definitions).unwrap();
    }

    /// Returns the output of `atoll shards` through a gateway, one record for each shard.
    pub fn shards(&self, node: usize) -> Vec<Json> {
        let text = self[node].atoll(&["shards", "--output", "json"]).stdout;
        text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
    }

    /// Exports a view through a gateway, and returns the number of exported rows.
    pub fn count_exported_rows(&self, node: usize, view: &str) -> Json {
        let folder = self[node].file(view).display().to_string();
        let export = ["export", "--project", "lab", "--view", view, "--to", &folder];
        self[node].run_json(&export).unwrap()[0]["rows"].clone()
    }

    /// Returns the indexes of all nodes.
    pub fn nodes() -> impl Iterator<Item = usize> {
        0..NODES
    }

    pub fn post(&self, node: usize, path: &str, body: &Json) -> Json {
        let (status, response) = self.try_post(node, path, body).expect("the gateway responds");
        assert_eq!(status, 200, "{response}");
        response
    }

    /// Sends a `POST` to a node and returns the status and body of the response, or `None` if the
    /// node does not respond.
    pub fn try_post(&self, node: usize, path: &str, body: &Json) -> Option<(u16, Json)> {
        http::post(self[node].http_port(), path, &body.to_string())
    }

    /// Runs a command through a node and returns the JSON that it prints. If it prints no JSON, the
    /// result contains the text of both output streams.
    pub fn run_command(&self, node: usize, arguments: &[&str]) -> Json {
        let output = self[node].atoll(&[arguments, &["--output", "json"]].concat());
        serde_json::from_str(&output.stdout)
            .unwrap_or_else(|_| json!({ "stdout": output.stdout, "stderr": output.stderr }))
    }

    /// Writes rows of a view through a node, and returns the consistency token.
    pub fn write_rows(&self, node: usize, view: &str, rows: &Json) -> Json {
        let body = json!({ "project": "lab", "view": view, "rows": rows, "deadline": "30s" });
        let response = self.post(node, "/v1/write", &body);
        let nothing = (&json!([]), &json!([]));
        assert_eq!((&response["rejected"], &response["unknown"]), nothing, "{response}");
        response["token"].clone()
    }

    /// Looks up all features of these ids through a node.
    pub fn lookup(&self, node: usize, ids: &[i64], token: &Json) -> Json {
        let mut body = json!({
            "project": "lab", "features": ["state:*", "extra:*"], "rows": { "id": ids },
            "deadline": "10s",
        });
        if !token.is_null() {
            body["token"] = token.clone();
        }
        self.post(node, "/v1/lookup", &body)
    }
}
