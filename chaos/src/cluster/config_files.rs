//! The configuration files of a cluster and of its nodes.

use super::{ClusterShape, NodeProcess, NodeSpec, node_process::REGION};
use std::fmt::Write as _;

/// The configuration file for `atoll init`.
pub fn build_cluster_config(shape: &ClusterShape) -> String {
    let ClusterShape {
        replicas_per_shard: copies,
        shard_count: shards,
        ..
    } = shape;
    format!(
        "[cluster]\nname = \"chaos\"\nshards = {shards}\n\n\
         [[region]]\nname = \"{REGION}\"\ncopies = {copies}\nmin_in_sync = 1\n"
    )
}

/// The configuration file for `atoll serve`.
pub fn build_node_config(node: &NodeProcess, seeds: &[String]) -> String {
    let mut text = format!("[cluster]\nname = \"chaos\"\nseeds = {seeds:?}\n\n");
    let NodeSpec {
        name,
        region,
        roles,
    } = node.spec();
    let data = node.data_dir();
    // The cache is full after some minutes, so that memory that grows later is a leak.
    text.push_str("[store]\nrow_cache = \"64MiB\"\n");
    if node.host().small_filesystem().is_some() {
        // The store reserves disk space in units of segments, so a small disk needs small segments.
        text.push_str("segment_bytes = \"4MiB\"\n\n");
    }
    let _ = writeln!(
        text,
        "[node]\nname = \"{name}\"\nregion = \"{region}\"\nzone = \"zone-{name}\"\n\
         roles = {roles:?}\ndata_dir = {:?}\n\n[listen]",
        data.display().to_string()
    );
    for (index, key) in ["grpc", "http", "peer", "link", "gossip"]
        .iter()
        .enumerate()
    {
        let port = node.first_port() + index as u16;
        let _ = writeln!(text, "{key} = \"{}:{port}\"", node.address());
    }
    if !node.address().is_loopback() {
        text.push_str("allow_insecure = true\n");
    }
    text
}
