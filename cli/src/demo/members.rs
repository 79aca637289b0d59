//! The members of the demo's cluster: regions, nodes and gateways, with their settings and ports.
//!
//! With only two voters, losing one would lose the quorum. So each region with several nodes also
//! has a gateway that votes. A region with one node cannot lose it anyway, so that node is also the
//! gateway.

use node::config::{
    ClusterConfig, ClusterJoinSection, ListenSection, NodeConfig, NodeRole, NodeSection,
    RegionSection, StoreSection,
};
use proto::name::Name;
use std::{collections::BTreeMap, fmt, path::Path, str::FromStr};

const CLUSTER: &str = "demo";
/// The distance between the ports of two gateways, and of two nodes of a region.
const PORTS_PER_MEMBER: u16 = 10;
/// The distance between the first node ports of two regions, and between the first gateway's port
/// and the first node's.
const PORTS_PER_REGION: u16 = 100;
/// Replicas of each shard in a region with several nodes.
const COPIES: u8 = 2;
/// A small number, because all replicas of all regions share one machine.
const SHARDS: u16 = 16;
/// Small segments, so that a demo uses little disk space.
const SEGMENT_BYTES: u64 = 8 << 20;
/// The cache of each node. All rows of the demo fit.
const ROW_CACHE_BYTES: u64 = 32 << 20;

/// The regions, in the order in which they are added to a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum DemoRegion {
    /// Europe.
    Eu,
    /// America.
    Us,
    /// Asia and the Pacific.
    Ap,
}

impl DemoRegion {
    pub const ALL: [Self; 3] = [Self::Eu, Self::Us, Self::Ap];

    pub const fn name(self) -> &'static str {
        match self {
            Self::Eu => "eu",
            Self::Us => "us",
            Self::Ap => "ap",
        }
    }

    fn index(self) -> u16 {
        self as u16
    }
}

impl fmt::Display for DemoRegion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

/// The text does not name a region or a node.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct UnknownMemberError(&'static str);

impl FromStr for DemoRegion {
    type Err = UnknownMemberError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Self::ALL
            .into_iter()
            .find(|region| region.name() == text)
            .ok_or(UnknownMemberError("is not a region; the regions are eu, us and ap"))
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum MemberKind {
    /// Stores rows. The number starts at 1.
    Node(u16),
    /// Votes, and stores no rows.
    Gateway,
}

/// One member of the cluster: `eu/1`, `eu/gateway`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct DemoMember {
    pub region: DemoRegion,
    pub kind: MemberKind,
}

impl fmt::Display for DemoMember {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.kind {
            MemberKind::Node(number) => write!(f, "{}/{number}", self.region),
            MemberKind::Gateway => write!(f, "{}/gateway", self.region),
        }
    }
}

/// Parses nodes only, because the demo cannot stop gateways.
impl FromStr for DemoMember {
    type Err = UnknownMemberError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let node = text.split_once('/').and_then(|(region, number)| {
            Some(Self {
                region: region.parse().ok()?,
                kind: MemberKind::Node(number.parse().ok()?),
            })
        });
        node.ok_or(UnknownMemberError("is not a node; nodes are named eu/1, eu/2, us/1"))
    }
}

/// The size of the cluster and its ports.
#[derive(Debug, Clone, Copy)]
pub struct ClusterLayout {
    /// The gRPC port of the first region's gateway.
    pub port: u16,
    /// The number of regions.
    pub regions: usize,
    /// The number of nodes in each region.
    pub nodes: u16,
}

impl ClusterLayout {
    pub fn regions(&self) -> &'static [DemoRegion] {
        &DemoRegion::ALL[..self.regions]
    }

    /// All members. The first one initializes the cluster.
    pub fn members(&self) -> Vec<DemoMember> {
        let members_of_region = |region: &DemoRegion| {
            let region = *region;
            let nodes = (1..=self.nodes).map(MemberKind::Node);
            let gateway = self.has_gateways().then_some(MemberKind::Gateway);
            nodes.chain(gateway).map(move |kind| DemoMember { region, kind })
        };
        self.regions().iter().flat_map(members_of_region).collect()
    }

    /// Describes the cluster for people.
    pub fn describe(&self) -> String {
        let regions: Vec<&str> = self.regions().iter().map(|region| region.name()).collect();
        let regions = match regions[..] {
            [only] => format!("region {only}"),
            _ => format!("regions {}, each", regions.join(", ")),
        };
        if self.has_gateways() {
            format!(
                "{regions} with {} nodes, {COPIES} replicas of each shard and a voting gateway",
                self.nodes
            )
        } else {
            format!("{regions} with one node")
        }
    }

    /// The gRPC port of a region's gateway. HTTP is on the next port.
    pub fn gateway_port(&self, region: DemoRegion) -> u16 {
        self.port + PORTS_PER_MEMBER * region.index()
    }

    /// The address of the first region's console.
    pub fn console_url(&self) -> String {
        format!("http://127.0.0.1:{}/console/", self.port + 1)
    }

    /// The region of each port on which members listen for each other.
    pub fn ports(&self) -> BTreeMap<u16, DemoRegion> {
        let ports_of_member = |member: DemoMember| {
            let listen = ListenSection::with_ports_from(self.first_port(member));
            let addresses = [listen.peer, listen.link, listen.gossip];
            addresses.map(|address| (address.port(), member.region))
        };
        self.members().into_iter().flat_map(ports_of_member).collect()
    }

    const fn has_gateways(&self) -> bool {
        self.nodes > 1
    }

    /// The configuration of the new cluster, for the member that initializes it. `None` for the
    /// members that join.
    pub fn initial_config(&self, member: DemoMember) -> Option<ClusterConfig> {
        let mut config = ClusterConfig::single();
        config.cluster.name = CLUSTER.into();
        config.cluster.shards = SHARDS;
        let region = |region: &DemoRegion| RegionSection {
            name: region_name(*region),
            copies: if self.has_gateways() { COPIES } else { 1 },
            min_in_sync: None,
            kafka: None,
            object_store: None,
        };
        config.regions = self.regions().iter().map(region).collect();
        (self.members().first() == Some(&member)).then_some(config)
    }

    /// The settings of a member that stores its data below `data_dir`.
    pub fn settings(&self, member: DemoMember, data_dir: &Path) -> NodeConfig {
        let seeds = self
            .members()
            .into_iter()
            .filter(|other| *other != member)
            .map(|other| ListenSection::with_ports_from(self.first_port(other)).peer.to_string())
            .collect();
        let roles = match (member.kind, self.has_gateways()) {
            (MemberKind::Gateway, _) => vec![NodeRole::Gateway, NodeRole::Voter],
            (MemberKind::Node(_), true) => vec![NodeRole::Node, NodeRole::Voter],
            (MemberKind::Node(_), false) => {
                vec![NodeRole::Node, NodeRole::Gateway, NodeRole::Voter]
            }
        };
        let directory_name = member.to_string().replace('/', "-");
        let folder = data_dir.join(&directory_name);
        let node = NodeSection::new(directory_name.clone(), region_name(member.region), folder);
        NodeConfig {
            cluster: ClusterJoinSection {
                name: CLUSTER.into(),
                seeds,
                ..ClusterJoinSection::default()
            },
            listen: ListenSection::with_ports_from(self.first_port(member)),
            store: StoreSection {
                segment_bytes: node::config::ByteSize(SEGMENT_BYTES),
                row_cache: Some(node::config::ByteSize(ROW_CACHE_BYTES)),
                ..StoreSection::default()
            },
            // The console should have something to show in the demo's first minute.
            statistics: node::config::StatisticsSection {
                enabled: true,
                interval: node::config::ConfigDuration(std::time::Duration::from_secs(10)),
            },
            ..NodeConfig::new(NodeSection { zone: directory_name, roles, ..node })
        }
    }

    fn first_port(&self, member: DemoMember) -> u16 {
        match member.kind {
            MemberKind::Node(number) if self.has_gateways() => {
                let first_node = self.port + PORTS_PER_REGION * (1 + member.region.index());
                first_node + PORTS_PER_MEMBER * (number - 1)
            }
            MemberKind::Node(_) | MemberKind::Gateway => self.gateway_port(member.region),
        }
    }
}

fn region_name(region: DemoRegion) -> Name {
    Name::new(region.name()).expect("a valid name")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(layout: &ClusterLayout) -> Vec<String> {
        layout.members().iter().map(ToString::to_string).collect()
    }

    #[test]
    fn region_with_two_nodes_has_a_voting_gateway_and_single_node_has_all_roles() {
        let layout = ClusterLayout { port: 6570, regions: 2, nodes: 2 };
        let expected = ["eu/1", "eu/2", "eu/gateway", "us/1", "us/2", "us/gateway"];
        assert_eq!(names(&layout), expected);
        let members = layout.members();
        let dir = Path::new("d");
        let initial_copies = |member: &DemoMember| {
            let config = layout.initial_config(*member)?;
            Some(config.regions.iter().map(|region| region.copies).sum())
        };
        let copies_by_member: Vec<Option<u8>> = members.iter().map(initial_copies).collect();
        assert_eq!(copies_by_member, [Some(4), None, None, None, None, None]);
        let gateway = layout.settings(members[5], dir);
        assert_eq!(gateway.listen.grpc.port(), 6580);
        assert_eq!(gateway.node.roles, [NodeRole::Gateway, NodeRole::Voter]);
        assert_eq!(layout.settings(members[1], dir).listen.grpc.port(), 6680);

        let single = ClusterLayout { port: 7000, regions: 1, nodes: 1 };
        assert_eq!(names(&single), ["eu/1"]);
        let only = single.members()[0];
        let dir = Path::new("d");
        assert_eq!(single.settings(only, dir).listen.grpc.port(), 7000);
        assert_eq!(single.initial_config(only).unwrap().regions[0].copies, 1);
    }

    #[test]
    fn members_listen_on_different_ports() {
        let layout = ClusterLayout { port: 6570, regions: 3, nodes: 5 };
        let mut ports: Vec<u16> = layout
            .members()
            .into_iter()
            .flat_map(|member| {
                let first = layout.first_port(member);
                first..first + 5
            })
            .collect();
        ports.sort_unstable();
        let all = ports.len();
        ports.dedup();
        assert_eq!((all, ports.len()), (90, 90));
        assert_eq!(layout.ports().len(), 54);
        assert_eq!(layout.ports()[&6592], DemoRegion::Ap);
    }

    #[test]
    fn node_names_have_region_and_number() {
        let member: DemoMember = "us/2".parse().unwrap();
        assert_eq!((member.region, member.kind), (DemoRegion::Us, MemberKind::Node(2)));
        for bad in ["us", "us/", "us/gateway", "mars/1", "2"] {
            assert!(bad.parse::<DemoMember>().is_err(), "{bad}");
        }
    }
}
