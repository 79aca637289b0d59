//! The JSON documents that describe the cluster. HTTP responses and the command line use the same
//! ones.

use crate::message_json::MessageJson;
use proto::duration::format_seconds;
use schemars::JsonSchema;
use serde::Serialize;
use std::time::Duration;
use wire::v1;

/// The state of the cluster, as known by the node that answers.
#[derive(Debug, Serialize, JsonSchema)]
#[schemars(rename = "Status")]
pub struct ClusterStatusJson {
    cluster_name: String,
    cluster_id: String,
    /// The region of the node that answers.
    region: String,
    global_revision: u64,
    regional_revision: u64,
    shards: u32,
    shards_without_primary: u32,
    /// Shards with fewer in-sync replicas than the region requires.
    shards_under_replicated: u32,
    nodes: Vec<MessageJson<v1::NodeStatus>>,
    groups: Vec<MetadataGroupJson>,
    /// What data could be lost now, and by which failures.
    safety: String,
    /// Where the history is, or why there is none.
    history: String,
    /// The views and streams that have a `freshness`.
    freshness: Vec<MessageJson<v1::ViewFreshness>>,
    /// The replicas that are being copied.
    moves: Vec<ReplicaMoveJson>,
    /// Problems that need attention, the most urgent first.
    warnings: Vec<String>,
}

/// A replica that is being copied to a node.
#[derive(Debug, Serialize, JsonSchema)]
pub struct ReplicaMoveJson {
    shard: u32,
    from: String,
    to: String,
    /// The node that this replica is moved away from; null if there is none.
    from_drained_node: Option<String>,
    /// "waiting", "rows" or "log".
    stage: String,
    rows_sent: u64,
    /// The approximate total number of rows.
    rows: u64,
    bytes_sent: u64,
    /// The last log position of the new replica; null while it is unknown.
    position: Option<u64>,
    /// The last log position of the primary; null while it does not answer.
    log_end: Option<u64>,
}

/// A Raft group, which agrees on metadata.
#[derive(Debug, Serialize, JsonSchema)]
pub struct MetadataGroupJson {
    /// "global", or "region" and the region's name.
    group: String,
    /// Null while no leader is known.
    leader: Option<String>,
    voters: Vec<String>,
    term: u64,
    committed: u64,
}

impl ClusterStatusJson {
    /// Converts a response of the gRPC API.
    pub fn from_response(status: &v1::StatusResponse) -> Self {
        Self {
            cluster_name: status.cluster_name.clone(),
            cluster_id: status.cluster_id.clone(),
            region: status.region.clone(),
            global_revision: status.global_revision,
            regional_revision: status.regional_revision,
            shards: status.shards,
            shards_without_primary: status.shards_without_primary,
            shards_under_replicated: status.shards_under_replicated,
            nodes: MessageJson::list(&status.nodes),
            groups: status.groups.iter().map(MetadataGroupJson::from_status).collect(),
            safety: status.safety.clone(),
            history: status.history.clone(),
            freshness: MessageJson::list(&status.freshness),
            moves: status.moves.iter().map(ReplicaMoveJson::from_move).collect(),
            warnings: status.warnings.clone(),
        }
    }
}

impl ReplicaMoveJson {
    fn from_move(replica_move: &v1::ReplicaMove) -> Self {
        Self {
            shard: replica_move.shard,
            from: replica_move.source.clone(),
            to: replica_move.to.clone(),
            from_drained_node: Some(replica_move.from_drained_node.clone())
                .filter(|name| !name.is_empty()),
            stage: replica_move.stage.clone(),
            rows_sent: replica_move.rows_sent,
            rows: replica_move.rows,
            bytes_sent: replica_move.bytes_sent,
            position: replica_move.position,
            log_end: replica_move.log_end,
        }
    }
}

impl MetadataGroupJson {
    fn from_status(group: &v1::GroupStatus) -> Self {
        Self {
            group: group.group.clone(),
            leader: Some(group.leader.clone()).filter(|name| !name.is_empty()),
            voters: group.voters.clone(),
            term: group.term,
            committed: group.committed,
        }
    }
}

/// The shard map of the region.
#[derive(Debug, Serialize, JsonSchema)]
pub struct ShardMapJson {
    /// The regional revision of the map.
    revision: u64,
    shards: Vec<ShardStatusJson>,
}

/// One shard.
#[derive(Debug, Serialize, JsonSchema)]
pub struct ShardStatusJson {
    shard: u32,
    incarnation: u32,
    epoch: u32,
    /// Null if the shard has no primary.
    primary: Option<String>,
    /// The last committed log position, according to the primary; null while it does not answer.
    committed: Option<u64>,
    replicas: Vec<MessageJson<v1::ReplicaStatus>>,
}

impl ShardMapJson {
    /// Converts a response of the gRPC API.
    pub fn from_response(response: &v1::ShardsResponse) -> Self {
        Self {
            revision: response.revision,
            shards: response.shards.iter().map(ShardStatusJson::from_status).collect(),
        }
    }
}

impl ShardStatusJson {
    /// Converts the status of one shard.
    pub fn from_status(shard: &v1::ShardStatus) -> Self {
        Self {
            shard: shard.shard,
            incarnation: shard.incarnation,
            epoch: shard.epoch,
            primary: Some(shard.primary.clone()).filter(|name| !name.is_empty()),
            committed: shard.committed,
            replicas: MessageJson::list(&shard.replicas),
        }
    }
}

/// The regions and gateways of the cluster, with the addresses for clients.
#[derive(Debug, Serialize, JsonSchema)]
pub struct TopologyJson {
    /// The revision of the registry that the regions are taken from.
    revision: u64,
    /// The region of the node that answers.
    region: String,
    regions: Vec<RegionStatusJson>,
    /// The gateways that are known to the node that answers.
    gateways: Vec<GatewayJson>,
}

/// One region.
#[derive(Debug, Serialize, JsonSchema)]
pub struct RegionStatusJson {
    name: String,
    /// "joining", "active", "draining", "evacuated", "lost", "recovering" or "decommissioned".
    state: String,
    copies: u32,
    min_in_sync: u32,
    /// The known nodes of the region; 0 while nothing is known about the region.
    nodes: u32,
    /// The number of shards that the region must have; 0 while nothing is known about the region.
    shards: u32,
    /// The number of shards that have a primary.
    shards_with_primary: u32,
    /// The nodes of the region that are voters of the global Raft group.
    voters: Vec<String>,
    /// The target state, which an operator requested; null if none was requested.
    goal: Option<String>,
    /// The operator's reason for the request.
    reason: Option<String>,
    /// The measured round-trip time from the node that answers to this region; null for its own
    /// region, and for a region that does not answer.
    round_trip: Option<String>,
}

/// One gateway.
#[derive(Debug, Serialize, JsonSchema)]
pub struct GatewayJson {
    node: String,
    region: String,
    zone: String,
    grpc_address: String,
    http_address: String,
    /// Whether the gateway sent a heartbeat recently; null for gateways of other regions, whose
    /// heartbeats do not arrive here.
    reachable: Option<bool>,
}

impl TopologyJson {
    /// Converts a response of the gRPC API.
    pub fn from_response(response: &v1::ListRegionsResponse) -> Self {
        let gateways = response.regions.iter().flat_map(GatewayJson::from_region);
        Self {
            revision: response.revision,
            region: response.region.clone(),
            regions: response.regions.iter().map(RegionStatusJson::from_status).collect(),
            gateways: gateways.collect(),
        }
    }
}

impl RegionStatusJson {
    fn from_status(region: &v1::RegionStatus) -> Self {
        Self {
            name: region.name.clone(),
            state: region.state.clone(),
            copies: region.copies,
            min_in_sync: region.min_in_sync,
            nodes: region.nodes,
            shards: region.shards,
            shards_with_primary: region.shards_with_primary,
            voters: region.voters.clone(),
            goal: non_empty(&region.goal),
            reason: non_empty(&region.reason),
            round_trip: region
                .round_trip_us
                .map(|micros| format_seconds(Duration::from_micros(micros))),
        }
    }
}

fn non_empty(text: &str) -> Option<String> {
    (!text.is_empty()).then(|| text.to_owned())
}

impl GatewayJson {
    fn from_region(region: &v1::RegionStatus) -> impl Iterator<Item = Self> {
        region.gateways.iter().map(|gateway| Self {
            node: gateway.node.clone(),
            region: region.name.clone(),
            zone: gateway.zone.clone(),
            grpc_address: gateway.grpc_address.clone(),
            http_address: gateway.http_address.clone(),
            reachable: gateway.reachable,
        })
    }
}

/// A region with its gateways, as `atoll region list` prints it.
#[derive(Debug, Serialize)]
pub struct RegionWithGatewaysJson {
    #[serde(flatten)]
    region: RegionStatusJson,
    /// What must still happen before the region reaches its target state.
    waits_for: Vec<String>,
    gateways: Vec<GatewayJson>,
}

impl RegionWithGatewaysJson {
    /// Converts the status of a region.
    pub fn from_status(region: &v1::RegionStatus) -> Self {
        Self {
            region: RegionStatusJson::from_status(region),
            waits_for: region.waiting_for.clone(),
            gateways: GatewayJson::from_region(region).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gateways_of_all_regions_are_named_with_their_region() {
        let gateway = |node: &str, reachable| v1::GatewayAddress {
            node: node.into(),
            reachable,
            ..Default::default()
        };
        let region = |name: &str, gateways| v1::RegionStatus {
            name: name.into(),
            gateways,
            ..Default::default()
        };
        let response = v1::ListRegionsResponse {
            regions: vec![
                region("eu", vec![gateway("eu-1", Some(true))]),
                region("us", vec![gateway("us-1", None)]),
            ],
            ..Default::default()
        };
        let topology = serde_json::to_value(TopologyJson::from_response(&response)).unwrap();
        let region_and_reachability = |index: usize| {
            let gateway = &topology["gateways"][index];
            (gateway["region"].clone(), gateway["reachable"].clone())
        };
        assert_eq!(region_and_reachability(0), ("eu".into(), true.into()));
        assert_eq!(region_and_reachability(1), ("us".into(), serde_json::Value::Null));
        let listed =
            serde_json::to_value(RegionWithGatewaysJson::from_status(&response.regions[0]))
                .unwrap();
        assert_eq!(listed["name"], "eu");
        assert_eq!(listed["gateways"][0]["node"], "eu-1");
    }
}
