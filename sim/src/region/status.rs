//! Asks the gateways of a simulated region for its status, and waits for changes of it.

use super::faults::NODES;
use crate::{faults::Host, shared_history, simulation::node};
use std::{error::Error, time::Duration};
use tokio::time::{sleep, timeout};
use wire::v1::{
    ListQuotasRequest, ShardsRequest, ShardsResponse, StatusRequest, StatusResponse,
    admin_service_client::AdminServiceClient,
};

const STATUS_INTERVAL: Duration = Duration::from_millis(100);
const STATUS_TIMEOUT: Duration = Duration::from_millis(500);
/// The gateway asks each node for the progress of its replicas. It waits one second for a node that
/// is down, so this timeout must be longer.
const SHARDS_TIMEOUT: Duration = Duration::from_millis(1_500);

/// The gRPC address of a node's gateway.
pub fn gateway_address(index: usize) -> String {
    format!("{}:{}", node::node_name(index), node::GRPC_PORT)
}

/// Waits until every gateway reports that every shard is fully replicated.
pub async fn wait_until_in_sync(time_limit: Duration) -> Result<(), Box<dyn Error>> {
    let mut last_problem = String::new();
    let waiting = async {
        for index in 0..NODES {
            loop {
                match fetch_status(index).await {
                    Ok(status) if reports_full_replication(&status) => break,
                    Ok(status) => {
                        last_problem = format!(
                            "{}: {} shards without a primary, {} under-replicated; {:?} {:?}",
                            node::node_name(index),
                            status.shards_without_primary,
                            status.shards_under_replicated,
                            status.warnings,
                            status.groups,
                        );
                    }
                    Err(error) => last_problem = format!("{}: {error}", node::node_name(index)),
                }
                sleep(STATUS_INTERVAL).await;
            }
        }
    };
    let waited = timeout(time_limit, waiting).await;
    waited.map_err(|_| {
        format!("the shards are not in sync after {time_limit:?}: {last_problem}").into()
    })
}

/// Returns whether every gateway currently reports that every shard is fully replicated.
pub async fn is_fully_replicated() -> bool {
    for index in 0..NODES {
        if !fetch_status(index).await.is_ok_and(|status| reports_full_replication(&status)) {
            return false;
        }
    }
    true
}

const fn reports_full_replication(status: &StatusResponse) -> bool {
    status.shards_without_primary == 0 && status.shards_under_replicated == 0
}

/// Waits until one of these nodes leads the Raft group of the region. Returns this node.
pub async fn wait_for_leader_among(hosts: impl Iterator<Item = Host> + Clone) -> Host {
    loop {
        for host in hosts.clone() {
            let Ok(status) = fetch_status(host.0).await else {
                continue;
            };
            let region = status.groups.into_iter().find(|group| group.group.starts_with("region"));
            let leads = |host: &Host| {
                region.as_ref().is_some_and(|group| group.leader == node::node_name(host.0))
            };
            if let Some(leader) = hosts.clone().find(leads) {
                return leader;
            }
        }
        sleep(STATUS_INTERVAL).await;
    }
}

pub async fn fetch_status(index: usize) -> Result<StatusResponse, Box<dyn Error>> {
    let mut admin =
        AdminServiceClient::new(shared_history::gateway_channel(&gateway_address(index))?);
    let response = timeout(STATUS_TIMEOUT, admin.status(StatusRequest {})).await??;
    Ok(response.into_inner())
}

/// Whether a node answers a call for which it needs no other node.
pub async fn is_answering(index: usize) -> bool {
    let Ok(channel) = shared_history::gateway_channel(&gateway_address(index)) else {
        return false;
    };
    let mut admin = AdminServiceClient::new(channel);
    matches!(timeout(STATUS_TIMEOUT, admin.list_quotas(ListQuotasRequest {})).await, Ok(Ok(_)))
}

pub async fn fetch_shards(index: usize) -> Option<ShardsResponse> {
    let mut admin =
        AdminServiceClient::new(shared_history::gateway_channel(&gateway_address(index)).ok()?);
    let response = timeout(SHARDS_TIMEOUT, admin.shards(ShardsRequest::default())).await;
    Some(response.ok()?.ok()?.into_inner())
}
