//! The settings of `atoll serve --single`: one node in one region `local`, with default values and
//! without a settings file.

use super::{
    AdvertiseSection, ClusterConfig, ClusterJoinSection, CutOffReadiness, FeastSection,
    HistorySection, ListenSection, LogSection, NodeConfig, NodeRole, NodeSection,
    RemoteReadCacheSection, StoreSection,
};
use proto::name::Name;
use std::path::Path;

/// Returns the node's settings, and those of the cluster that it initializes if its data directory
/// is empty.
pub fn config(data_dir: &Path, port: u16) -> (NodeConfig, ClusterConfig) {
    let cluster_config = ClusterConfig::single();
    let node = NodeConfig {
        cluster: ClusterJoinSection {
            name: cluster_config.cluster.name.clone(),
            ..ClusterJoinSection::default()
        },
        node: NodeSection {
            name: "local-1".into(),
            region: Name::new("local").expect("a valid name"),
            zone: "local".into(),
            roles: vec![NodeRole::Node, NodeRole::Gateway, NodeRole::Voter],
            data_dir: data_dir.to_owned(),
            memory: None,
            when_cut_off: CutOffReadiness::default(),
        },
        listen: ListenSection::with_ports_from(port),
        advertise: AdvertiseSection::default(),
        tls: None,
        store: StoreSection::default(),
        history: HistorySection::default(),
        remote_read_cache: RemoteReadCacheSection::default(),
        feast: FeastSection::default(),
        log: LogSection::default(),
        kafka: std::collections::BTreeMap::new(),
        schema_registry: std::collections::BTreeMap::new(),
        credentials: std::collections::BTreeMap::new(),
    };
    (node, cluster_config)
}
