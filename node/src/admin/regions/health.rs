//! Asks each region which of its nodes run, and how far it is behind the others.

use super::RegionHandler;
use crate::{admin::REPORT_TIMEOUT, node::Node};
use async_trait::async_trait;
use futures::{StreamExt as _, future::join_all, stream::FuturesUnordered};
use peer::{Call, Handler, PeerHandlerError, Postcard, TrafficClass};
use proto::id::{NodeId, RegionId};
use registry::region::Region;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, time::Duration};
use tokio::time::{sleep, timeout};
use wire::v1;

/// How many nodes of another region are asked. The next one is asked if the last has not answered after the delay.
const MAX_CONTACTS: usize = 3;
const HEDGE_DELAY: Duration = Duration::from_millis(150);
/// How long a region waits for its own nodes. One silent node must not make the whole region look silent.
const LOCAL_TIMEOUT: Duration = Duration::from_millis(400);

#[derive(Serialize, Deserialize)]
pub struct ReportRegion;

#[derive(Serialize, Deserialize)]
pub struct RegionReport {
    /// The state of each node, by its id.
    nodes: BTreeMap<String, String>,
    /// The staleness in microseconds, by the name of the other region.
    behind: Vec<(String, Option<u64>)>,
}

impl Call for ReportRegion {
    const NUMBER: u8 = 58;
    const CLASS: TrafficClass = TrafficClass::Metadata;
    type Response = RegionReport;
    type Encoding = Postcard;
}

#[async_trait]
impl Handler<ReportRegion> for RegionHandler {
    async fn call(&self, _: NodeId, _: ReportRegion) -> Result<RegionReport, PeerHandlerError> {
        Ok(self.report_own_region().await)
    }
}

impl RegionHandler {
    pub(super) async fn region_health(&self) -> v1::RegionHealthResponse {
        let catalog = self.node.global.catalog();
        let regions =
            catalog.registry().regions.values().filter(|region| region.state.holds_data());
        v1::RegionHealthResponse {
            region: self.node.region.name(),
            regions: join_all(regions.map(|region| self.report_region(region))).await,
        }
    }

    async fn report_region(&self, region: &Region) -> v1::RegionReport {
        let report = if region.id == self.node.region.id() {
            Some(self.report_own_region().await)
        } else {
            self.node.call_region(region.id, &ReportRegion, REPORT_TIMEOUT).await
        };
        let members = self.node.region_directory.members_of(region.id);
        let mut nodes: Vec<_> = members
            .iter()
            .flat_map(|group| group.members.values())
            .map(|member| {
                let state =
                    report.as_ref().and_then(|report| report.nodes.get(&member.node.to_string()));
                v1::RegionNode {
                    name: member.name.clone(),
                    state: state.map_or("unknown", String::as_str).to_owned(),
                    http_address: if member.is_gateway {
                        member.addresses.http.clone()
                    } else {
                        String::new()
                    },
                }
            })
            .collect();
        nodes.sort_by(|one, other| one.name.cmp(&other.name));
        let has_answered = report.is_some();
        let behind = report.map_or_else(
            || {
                let catalog = self.node.global.catalog();
                let origins = crate::admin::lag::writing_regions(catalog.registry(), region.id);
                origins
                    .map(|id| (catalog.registry().regions[&id].settings.name.to_string(), None))
                    .collect()
            },
            |report| report.behind,
        );
        let behind = behind
            .into_iter()
            .map(|(origin, staleness_us)| v1::NodeStaleness { origin, staleness_us });
        v1::RegionReport {
            name: region.settings.name.to_string(),
            state: region.state.name().into(),
            has_answered,
            nodes,
            behind: behind.collect(),
        }
    }

    async fn report_own_region(&self) -> RegionReport {
        let placement = self.node.region.placement();
        let lag = self
            .lag
            .collect_lag_within(self.members.live_nodes_with_store(), &placement, LOCAL_TIMEOUT)
            .await;
        let others = lag.origins.into_iter().filter(|origin_lag| origin_lag.origin != lag.region);
        RegionReport {
            nodes: self
                .members
                .nodes(&placement)
                .into_iter()
                .map(|node| (node.id, node.state))
                .collect(),
            behind: others.map(|origin_lag| (origin_lag.origin, origin_lag.staleness_us)).collect(),
        }
    }
}

impl Node {
    /// Returns the first response of a node of another region. The call must be safe to make several times at once.
    pub(crate) async fn call_region<C: Call + Sync>(
        &self,
        region: RegionId,
        request: &C,
        limit: Duration,
    ) -> Option<C::Response> {
        let members = self.region_directory.members_of(region)?;
        let mut calls = FuturesUnordered::new();
        for (node, index) in members.members.keys().take(MAX_CONTACTS).zip(0..) {
            calls.push(async move {
                sleep(HEDGE_DELAY * index).await;
                self.mesh.call(*node, request, limit).await
            });
        }
        let first_response = async {
            loop {
                if let Ok(response) = calls.next().await? {
                    return Some(response);
                }
            }
        };
        timeout(limit, first_response).await.ok()?
    }
}
