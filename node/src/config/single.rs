//! The settings of `atoll serve --single`: one node in one region `local`, with default values and
//! without a settings file.

use super::{ClusterConfig, ListenSection, NodeConfig, NodeSection};
use proto::name::Name;
use std::path::Path;

/// Returns the node's settings, and those of the cluster that it initializes if its data directory
/// is empty.
pub fn config(data_dir: &Path, port: u16) -> (NodeConfig, ClusterConfig) {
    let cluster_config = ClusterConfig::single();
    let region = Name::new("local").expect("a valid name");
    let mut node = NodeConfig::new(NodeSection::new("local-1".into(), region, data_dir.to_owned()));
    node.cluster.name.clone_from(&cluster_config.cluster.name);
    node.node.zone = "local".into();
    node.listen = ListenSection::with_ports_from(port);
    (node, cluster_config)
}
