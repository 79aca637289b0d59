//! The configuration of the nodes and of the cluster.

use node::config::{
    self, ClusterConfig, ClusterSection, ConfigDuration, KafkaSection, KafkaSecurity,
    ListenSection, RegionSection,
};
use proto::name::Name;
use std::{net::SocketAddr, path::Path, time::Duration};
use test_harness::broker::TransportArgument;

/// The names of the regions. Rows are written in the first one and read in the second.
pub const REGIONS: [&str; 2] = ["a", "b"];
const CLUSTER: &str = "benches";
/// The default number of partitions.
const PARTITIONS: u32 = 64;
/// Longer than any run.
const RETENTION: Duration = Duration::from_secs(24 * 60 * 60);

/// The configuration file of a region's only node. The node joins the cluster through `seed`, or
/// waits until the cluster is created on it. Other regions connect to it at `link_address`.
pub fn node(
    region: &str,
    listen: &ListenSection,
    link_address: SocketAddr,
    seed: Option<SocketAddr>,
    data_dir: &Path,
) -> String {
    let seeds = seed.map_or_else(String::new, |seed| format!("\"{seed}\""));
    format!(
        "[cluster]\nname = \"{CLUSTER}\"\nseeds = [{seeds}]\n[node]\nname = \"{region}-1\"\nregion = \"{region}\"\n\
         data_dir = {data_dir:?}\n[listen]\ngrpc = \"{}\"\nhttp = \"{}\"\npeer = \"{}\"\nlink = \"{}\"\n\
         gossip = \"{}\"\n[advertise]\nlink = \"{link_address}\"\n",
        listen.grpc, listen.http, listen.peer, listen.link, listen.gossip,
    )
}

/// The configuration of the cluster: two regions with one replica of each shard. With the Kafka
/// transport, each region has one broker.
pub fn build_cluster_config(transport: TransportArgument, brokers: &[String]) -> ClusterConfig {
    let region = |(index, name): (usize, &&str)| RegionSection {
        copies: 1,
        kafka: brokers.get(index).cloned().map(build_kafka_config),
        ..RegionSection::with_name(Name::new(name).expect("a valid name"))
    };
    ClusterConfig {
        cluster: ClusterSection {
            name: CLUSTER.to_owned(),
            transport: match transport {
                TransportArgument::Direct => config::LinkTransport::Direct,
                TransportArgument::Kafka => config::LinkTransport::Kafka,
            },
            ..ClusterConfig::single().cluster
        },
        regions: REGIONS.iter().enumerate().map(region).collect(),
    }
}

fn build_kafka_config(broker: String) -> KafkaSection {
    KafkaSection {
        brokers: vec![broker],
        partitions: PARTITIONS,
        replication: 1,
        retention: ConfigDuration(RETENTION),
        security: KafkaSecurity::Plaintext,
        mechanism: None,
        credentials: None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use node::config::NodeConfig;

    #[test]
    fn atoll_can_read_the_node_config() {
        let folder = tempfile::tempdir().unwrap();
        let (file, data_dir) = (folder.path().join("b.toml"), folder.path().join("b"));
        let listen = ListenSection::with_ports_from(14_005);
        let seed = ListenSection::with_ports_from(14_000).peer;
        let link = SocketAddr::from(([127, 0, 0, 1], 40_000));
        let text = node("b", &listen, link, Some(seed), &data_dir);
        std::fs::write(&file, text).unwrap();
        let (config, _): (NodeConfig, _) = config::load(&file, std::iter::empty()).unwrap();
        assert_eq!(config.listen, listen);
        assert_eq!(config.cluster.seeds, ["127.0.0.1:14002"]);
        assert_eq!(config.advertise.link.as_deref(), Some("127.0.0.1:40000"));
        assert_eq!((config.node.region.as_str(), config.node.data_dir), ("b", data_dir));
    }

    #[test]
    fn cluster_config_is_valid_with_either_transport() {
        let direct = build_cluster_config(TransportArgument::Direct, &[]);
        direct.check().unwrap();
        let kafka =
            build_cluster_config(TransportArgument::Kafka, &vec!["127.0.0.1:9092".to_owned(); 2]);
        kafka.check().unwrap();
        assert!(build_cluster_config(TransportArgument::Kafka, &[]).check().is_err());
    }
}
