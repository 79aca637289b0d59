//! The information that a node publishes about itself, as key-value pairs for gossip. Pure.

use datapath::admission::quota::{QuotaUsage, QuotaUsageMap};
use proto::id::{NodeId, ProcessRunId, ProjectId, Revision, ShardId};
use raft::placement::RegisteredNode;
use registry::catalog::LastSwitch;
use shards::shard::storage_quota::ProjectUsageMap;
use std::{collections::BTreeSet, time::Duration};
use store::{IndexSpace, StorageUsage};

/// The value of a true boolean in gossip. All other values mean false.
const TRUE: &str = "yes";

/// How much disk and memory a node uses, how stale its data may be, and whom it cannot reach.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct NodeUsage {
    /// The size of the store's files.
    pub store_bytes: u64,
    /// The size of the live rows in those files.
    pub live_bytes: u64,
    /// How many more bytes of live rows fit before the node refuses writes. `None` if it does not say.
    pub room_bytes: Option<u64>,
    /// The memory that the index uses.
    pub index_bytes: u64,
    pub index_space: IndexSpace,
    /// The largest staleness of the node's shards. `None` if it is unknown, or if the node has no
    /// shards.
    pub staleness: Option<Duration>,
    /// Whether the disk is too full for new writes.
    pub is_nearly_full: bool,
    /// How long bulk loads should pause for the node's lookups, in percent of their working time.
    pub load_pause_percent: u64,
    /// The last switch to a view's new rows that the node knows.
    pub last_switch: Option<LastSwitch>,
    /// The members that do not answer the node's own calls.
    pub unreachable_nodes: BTreeSet<NodeId>,
    /// What the node stores as a primary for the projects that have a quota on it.
    pub projects: ProjectUsageMap,
    /// The shards that `projects` counts.
    pub counted_shards: BTreeSet<ShardId>,
    /// The revision of the placement in which the node was the primary of those shards.
    pub counted_at: Revision,
    /// How much of the projects' rate quotas its gateway uses.
    pub rates: QuotaUsageMap,
}

/// The information that a node publishes about itself.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct NodeInfo {
    pub name: String,
    /// Identifies the process run of the node.
    pub process_run: ProcessRunId,
    /// The address for other nodes.
    pub peer: String,
    /// The gRPC address for clients.
    pub grpc: String,
    /// The HTTP address for clients.
    pub http: String,
    /// The failure domain of the node.
    pub zone: String,
    /// The roles of the node, as in its settings.
    pub roles: Vec<String>,
    /// The release that the node runs.
    pub version: String,
    pub usage: NodeUsage,
}

impl NodeInfo {
    pub fn stores_rows(&self) -> bool {
        self.roles.iter().any(|role| role == "node")
    }

    /// Creates the information of a node at its start.
    pub fn from_member(member: &RegisteredNode) -> Self {
        let roles = roles(member).into_iter().map(str::to_owned);
        Self {
            name: member.name.clone(),
            process_run: member.process_run,
            peer: member.addresses.peer.clone(),
            grpc: member.addresses.grpc.clone(),
            http: member.addresses.http.clone(),
            zone: member.zone.clone(),
            roles: roles.collect(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            usage: NodeUsage::default(),
        }
    }

    /// Converts the information into key-value pairs.
    pub fn to_pairs(&self) -> Vec<(String, String)> {
        let mut pairs = vec![
            ("name", self.name.clone()),
            ("boot", self.process_run.to_string()),
            ("peer", self.peer.clone()),
            ("grpc", self.grpc.clone()),
            ("http", self.http.clone()),
            ("zone", self.zone.clone()),
            ("roles", self.roles.join(",")),
            ("version", self.version.clone()),
        ];
        pairs.extend(self.usage.to_pairs());
        let to_owned_pair = |(name, text): (&str, String)| (name.to_owned(), text);
        pairs.into_iter().map(to_owned_pair).collect()
    }

    /// Reads the information from key-value pairs. Missing or invalid values get their defaults,
    /// because other releases may send fewer or other pairs.
    pub fn from_pairs<'a>(value: impl Fn(&str) -> Option<&'a str>) -> Self {
        let string = |name: &str| value(name).unwrap_or_default().to_owned();
        let number = |name: &str| value(name).and_then(|text| text.parse().ok());
        let list = |name: &str| value(name).unwrap_or_default().split(',');
        Self {
            name: string("name"),
            process_run: value("boot")
                .and_then(|process_run| process_run.parse().ok())
                .unwrap_or_default(),
            peer: string("peer"),
            grpc: string("grpc"),
            http: string("http"),
            zone: string("zone"),
            roles: list("roles").filter(|role| !role.is_empty()).map(str::to_owned).collect(),
            version: string("version"),
            usage: NodeUsage {
                store_bytes: number("store_bytes").unwrap_or(0),
                live_bytes: number("live_bytes").unwrap_or(0),
                room_bytes: number("room_bytes"),
                counted_shards: list("counted_shards")
                    .filter_map(|shard| shard.parse().ok().map(ShardId))
                    .collect(),
                counted_at: Revision(number("counted_at").unwrap_or(0)),
                index_bytes: number("index_bytes").unwrap_or(0),
                index_space: match value("index_space") {
                    Some("nearly_full") => IndexSpace::NearlyFull,
                    Some("full") => IndexSpace::Full,
                    Some(_) | None => IndexSpace::Enough,
                },
                staleness: number("age_ms").map(Duration::from_millis),
                is_nearly_full: value("nearly_full") == Some(TRUE),
                load_pause_percent: number("load_pause").unwrap_or(0),
                last_switch: value("switch").and_then(parse_switch),
                projects: list("projects").filter_map(parse_project_usage).collect(),
                rates: list("rates").filter_map(parse_quota_usage).collect(),
                unreachable_nodes: list("unreachable")
                    .filter_map(|node| node.parse().ok())
                    .collect(),
            },
        }
    }
}

impl NodeUsage {
    /// Converts the usage into key-value pairs. These values change while the node runs.
    pub fn to_pairs(&self) -> [(&'static str, String); 14] {
        let staleness = self.staleness.map(|staleness| staleness.as_millis().to_string());
        let nearly_full = if self.is_nearly_full { TRUE } else { "" };
        let index_space = match self.index_space {
            IndexSpace::Enough => "",
            IndexSpace::NearlyFull => "nearly_full",
            IndexSpace::Full => "full",
        };
        let projects = self
            .projects
            .iter()
            .map(|(project, usage)| format!("{}:{}:{}", project.0, usage.rows, usage.bytes));
        let rates = self.rates.iter().map(|(project, usage)| {
            format!("{}:{}", project.0, usage.map(|part| part.to_string()).join(":"))
        });
        let switch =
            self.last_switch.map(|switch| format!("{}:{}", switch.revision.0, switch.at_millis));
        let unreachable = self.unreachable_nodes.iter().map(NodeId::to_string);
        let counted_shards = self.counted_shards.iter().map(|shard| shard.0.to_string());
        [
            ("store_bytes", self.store_bytes.to_string()),
            ("live_bytes", self.live_bytes.to_string()),
            ("room_bytes", self.room_bytes.map_or_default(|bytes| bytes.to_string())),
            ("index_bytes", self.index_bytes.to_string()),
            ("index_space", index_space.to_owned()),
            ("age_ms", staleness.unwrap_or_default()),
            ("nearly_full", nearly_full.to_owned()),
            ("load_pause", self.load_pause_percent.to_string()),
            ("switch", switch.unwrap_or_default()),
            ("projects", projects.collect::<Vec<_>>().join(",")),
            ("counted_shards", counted_shards.collect::<Vec<_>>().join(",")),
            ("counted_at", self.counted_at.0.to_string()),
            ("rates", rates.collect::<Vec<_>>().join(",")),
            ("unreachable", unreachable.collect::<Vec<_>>().join(",")),
        ]
    }
}

/// Parses `REVISION:MILLISECONDS`.
fn parse_switch(text: &str) -> Option<LastSwitch> {
    let (revision, at_millis) = text.split_once(':')?;
    Some(LastSwitch {
        revision: Revision(revision.parse().ok()?),
        at_millis: at_millis.parse().ok()?,
    })
}

/// Parses `PROJECT:ROWS:BYTES`.
fn parse_project_usage(text: &str) -> Option<(ProjectId, StorageUsage)> {
    let mut fields = text.split(':');
    let project = ProjectId(fields.next()?.parse().ok()?);
    let rows = fields.next()?.parse().ok()?;
    let bytes = fields.next()?.parse().ok()?;
    Some((project, StorageUsage { rows, bytes }))
}

/// Parses a project and its usage of each unit, with colons between them.
fn parse_quota_usage(text: &str) -> Option<(ProjectId, QuotaUsage)> {
    let mut fields = text.split(':');
    let project = ProjectId(fields.next()?.parse().ok()?);
    let mut usage = QuotaUsage::default();
    for part in &mut usage {
        *part = fields.next()?.parse().ok()?;
    }
    Some((project, usage))
}

/// The roles of a member, by their names in the settings.
pub fn roles(member: &RegisteredNode) -> Vec<&'static str> {
    let roles = [
        (member.store.is_some(), "node"),
        (member.is_gateway, "gateway"),
        (member.can_vote, "voter"),
        (member.reference_store.is_some(), "reference"),
    ];
    roles.into_iter().filter(|(is_assigned, _)| *is_assigned).map(|(_, role)| role).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;

    fn read(pairs: &BTreeMap<String, String>) -> NodeInfo {
        NodeInfo::from_pairs(|name| pairs.get(name).map(String::as_str))
    }

    #[test]
    fn node_info_round_trips_and_missing_values_get_defaults() {
        let mut node_info = NodeInfo {
            name: "eu-1".into(),
            process_run: ProcessRunId(0xabc),
            peer: "eu-1:6572".into(),
            grpc: "eu-1:6570".into(),
            http: "eu-1:6571".into(),
            zone: "a".into(),
            roles: vec!["node".into(), "voter".into()],
            version: "0.1.0".into(),
            usage: NodeUsage {
                store_bytes: 7 << 30,
                live_bytes: 5 << 30,
                room_bytes: Some(0),
                counted_shards: [ShardId(0), ShardId(12)].into(),
                counted_at: Revision(8),
                index_bytes: 9,
                index_space: IndexSpace::NearlyFull,
                staleness: Some(Duration::from_millis(12)),
                is_nearly_full: true,
                load_pause_percent: 700,
                last_switch: Some(LastSwitch { revision: Revision(31), at_millis: 90_000 }),
                rates: [(ProjectId(4), [250_000, 0, 7, 0])].into(),
                unreachable_nodes: [NodeId(2), NodeId(0xf3)].into(),
                projects: [1, 4]
                    .map(|id| (ProjectId(id), StorageUsage { rows: 3, bytes: 192 }))
                    .into(),
            },
        };
        assert_eq!(read(&node_info.to_pairs().into_iter().collect()), node_info);
        node_info.usage.staleness = None;
        node_info.roles.clear();
        let mut pairs: BTreeMap<String, String> = node_info.to_pairs().into_iter().collect();
        assert_eq!(read(&pairs), node_info);
        pairs.retain(|name, _| !name.ends_with("_bytes") && !name.starts_with("counted_"));
        pairs.remove("nearly_full");
        pairs.insert("projects".into(), "1:3".into());
        pairs.insert("rates".into(), "4:3".into());
        pairs.remove("index_space");
        pairs.remove("unreachable");
        pairs.remove("load_pause");
        pairs.remove("switch");
        pairs.insert("index_bytes".into(), "many".into());
        node_info.usage = NodeUsage::default();
        assert_eq!(read(&pairs), node_info);
    }
}
