//! Waits until all regions have the writes that were acknowledged so far. Replacements, builds and
//! loads need that before they take effect.

use super::LagHandler;
use async_trait::async_trait;
use datapath::error::ApiError;
use futures::future::join_all;
use peer::{Call, Handler, PeerHandlerError, Postcard, TrafficClass};
use proto::{
    id::{NodeId, RegionId},
    reason::ErrorReason,
};
use registry::catalog::CatalogView;
use serde::{Deserialize, Serialize};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How long one call waits for the other regions. Callers repeat it.
const ARRIVAL_WAIT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// The number of nodes of another region that are asked, one after the other.
const MAX_CONTACTS: usize = 3;
/// More than the staleness of a healthy secondary. Without that pause before a switch, only primaries could answer.
const SECONDARY_PAUSE: Duration = Duration::from_millis(500);

/// Asks for the largest staleness in the callee's region, against all regions except these. `None` means unknown.
#[derive(Serialize, Deserialize)]
pub struct ReportStalenessWithout(Vec<String>);

impl Call for ReportStalenessWithout {
    const NUMBER: u8 = 67;
    const CLASS: TrafficClass = TrafficClass::Metadata;
    type Response = Option<Duration>;
    type Encoding = Postcard;
}

#[async_trait]
impl Handler<ReportStalenessWithout> for LagHandler {
    async fn call(
        &self,
        _: NodeId,
        ReportStalenessWithout(ignored): ReportStalenessWithout,
    ) -> Result<Option<Duration>, PeerHandlerError> {
        Ok(self.measure_staleness(&ignored).await)
    }
}

#[async_trait]
impl migrate::events::Replication for LagHandler {
    async fn wait_until_complete(&self, view: &CatalogView) -> anyhow::Result<()> {
        Ok(self.wait_until_all_regions_are_complete(view).await?)
    }
}

impl LagHandler {
    /// Waits until all healthy replicas can serve the rows that were written so far. Returns the
    /// time through which a replica must be complete to have them, in milliseconds since 1970.
    pub(crate) async fn wait_until_ready_to_switch(
        &self,
        view: &CatalogView,
    ) -> Result<u64, ApiError> {
        // The only replica has all rows, however stale it may seem.
        if self.node.is_only_node() {
            return Ok(0);
        }
        self.wait_until_all_regions_are_complete(view).await?;
        let max_offset = self.node.global.catalog().max_offset();
        let complete_at_millis =
            self.node.clock().now().wall_millis() + max_offset.as_millis() as u64;
        sleep(max_offset + SECONDARY_PAUSE).await;
        Ok(complete_at_millis)
    }

    /// Waits until each region that serves the view has every write that was acknowledged before this call.
    pub(crate) async fn wait_until_all_regions_are_complete(
        &self,
        view: &CatalogView,
    ) -> Result<(), ApiError> {
        let started = Instant::now();
        let catalog = self.node.global.catalog();
        let regions = view.regions.iter().map(|id| &catalog.registry().regions[id]);
        let mut late: Vec<_> = regions.filter(|region| region.state.serves_lookups()).collect();
        // A region that does not hold the view has accepted none of its rows, so nobody has to wait for its writes.
        let others =
            catalog.registry().regions.values().filter(|region| !view.regions.contains(&region.id));
        let ignored: Vec<_> = others.map(|region| region.settings.name.to_string()).collect();
        loop {
            sleep(POLL_INTERVAL).await;
            let elapsed = started.elapsed();
            let mut stalenesses =
                join_all(late.iter().map(|region| self.fetch_staleness(region.id, &ignored)))
                    .await
                    .into_iter();
            late.retain(|_| {
                stalenesses.next().flatten().is_none_or(|staleness| staleness > elapsed)
            });
            if late.is_empty() {
                return Ok(());
            }
            if elapsed > ARRIVAL_WAIT {
                let names: Vec<_> =
                    late.iter().map(|region| region.settings.name.as_str()).collect();
                let message = format!(
                    "region {} may not have all new rows of {} yet; see `atoll lag` there",
                    names.join(", "),
                    view.definition.object_name()
                );
                return Err(ApiError::new(ErrorReason::Deadline, message));
            }
        }
    }

    async fn fetch_staleness(&self, region: RegionId, ignored: &[String]) -> Option<Duration> {
        if region == self.node.region.id() {
            return self.measure_staleness(ignored).await;
        }
        let members = self.node.region_directory.members_of(region)?;
        for node in members.members.keys().take(MAX_CONTACTS) {
            let request = ReportStalenessWithout(ignored.to_vec());
            if let Ok(staleness) = self.node.mesh.call(*node, &request, RESPONSE_TIMEOUT).await {
                return staleness;
            }
        }
        None
    }

    async fn measure_staleness(&self, ignored: &[String]) -> Option<Duration> {
        let placement = self.node.regional.latest();
        let origins =
            self.collect_lag(self.members.live_nodes_with_store(), &placement).await.origins;
        let micros: Option<Vec<u64>> = origins
            .iter()
            .filter(|origin| !ignored.contains(&origin.origin))
            .map(|origin| origin.staleness_us)
            .collect();
        micros?.into_iter().max().map(Duration::from_micros)
    }
}
