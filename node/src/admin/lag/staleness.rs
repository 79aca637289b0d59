//! Waits until all regions have the writes that were acknowledged so far. Replacements, builds and
//! loads need that before they take effect.

use super::LagHandler;
use async_trait::async_trait;
use datapath::error::ApiError;
use futures::future::join_all;
use parking_lot::Mutex;
use peer::{Call, Handler, PeerHandlerError, Postcard, TrafficClass};
use proto::{
    id::{NodeId, RegionId, ViewId},
    reason::ErrorReason,
};
use registry::{Registry, catalog::CatalogView, region::Region};
use serde::{Deserialize, Serialize};
use shards::event_stream::ReplicationLag;
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};
use tokio::time::{Instant, sleep};

/// How long one call waits for the other regions. Callers repeat it.
const ARRIVAL_WAIT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// The number of nodes of another region that are asked, one after the other.
const MAX_CONTACTS: usize = 3;
/// More than the staleness of a healthy secondary. Without that pause before a switch, only primaries could answer.
const SECONDARY_PAUSE: Duration = Duration::from_millis(500);
/// A wait that no caller has repeated during this time was given up, or has ended on another node.
const WAIT_LEASE: Duration = Duration::from_secs(30);

/// The views for which a call on this node has waited in vain, each with its warning.
#[derive(Default)]
pub struct RegionWaits(Mutex<BTreeMap<ViewId, (Instant, String)>>);

impl RegionWaits {
    fn record(&self, view: ViewId, warning: String) {
        self.0.lock().insert(view, (Instant::now(), warning));
    }

    fn end(&self, view: ViewId) {
        self.0.lock().remove(&view);
    }

    fn warnings(&self) -> Vec<String> {
        let mut waits = self.0.lock();
        waits.retain(|_, (recorded_at, _)| recorded_at.elapsed() < WAIT_LEASE);
        waits.values().map(|(_, warning)| warning.clone()).collect()
    }
}

/// Asks for the warnings of the callee's [`RegionWaits`].
#[derive(Serialize, Deserialize)]
pub struct ReportRegionWaits;

impl Call for ReportRegionWaits {
    const NUMBER: u8 = 99;
    const CLASS: TrafficClass = TrafficClass::Metadata;
    type Response = Vec<String>;
    type Encoding = Postcard;
}

#[async_trait]
impl Handler<ReportRegionWaits> for LagHandler {
    async fn call(&self, _: NodeId, _: ReportRegionWaits) -> Result<Vec<String>, PeerHandlerError> {
        Ok(self.region_waits.warnings())
    }
}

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
        let (mut late, ignored) = divide_regions(view, catalog.registry());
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
                self.region_waits.end(view.definition.id);
                return Ok(());
            }
            if elapsed > ARRIVAL_WAIT {
                let names: Vec<_> =
                    late.iter().map(|region| region.settings.name.as_str()).collect();
                let warning = format!(
                    "a load or build of {} waits until region {} has all new rows; see `atoll lag` \
                     there",
                    catalog.registry().qualified_name(&view.definition),
                    names.join(", ")
                );
                self.region_waits.record(view.definition.id, warning);
                let message = format!(
                    "region {} may not have all new rows of {} yet; see `atoll lag` there",
                    names.join(", "),
                    view.definition.object_name()
                );
                return Err(ApiError::new(ErrorReason::Deadline, message));
            }
        }
    }

    /// The largest staleness of a view's writes in the regions that serve it. `None` if one is unknown.
    pub(crate) async fn find_largest_staleness(&self, view: &CatalogView) -> Option<Duration> {
        if self.node.is_only_node() {
            return Some(Duration::ZERO);
        }
        let catalog = self.node.global.catalog();
        let (serving, ignored) = divide_regions(view, catalog.registry());
        let stalenesses = serving.iter().map(|region| self.fetch_staleness(region.id, &ignored));
        join_all(stalenesses).await.into_iter().collect::<Option<Vec<_>>>()?.into_iter().max()
    }

    /// The warnings of `atoll status` about what waits for a region. Any node may have the caller.
    pub(crate) async fn describe_region_waits(&self) -> Vec<String> {
        if self.node.global.catalog().registry().regions.len() == 1 {
            return Vec::new();
        }
        let own = || self.region_waits.warnings();
        let reports = self.members.ask_live_nodes(&ReportRegionWaits, own).await;
        let warnings: BTreeSet<String> = reports.into_values().flatten().collect();
        warnings.into_iter().collect()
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

/// Returns the regions that serve a view, and the names of those that do not hold it. The latter have
/// accepted none of its rows, so nobody has to wait for their writes.
fn divide_regions<'a>(
    view: &CatalogView,
    registry: &'a Registry,
) -> (Vec<&'a Region>, Vec<String>) {
    let (mut holders, others): (Vec<&Region>, Vec<_>) = registry
        .regions
        .values()
        .map(|region| &**region)
        .partition(|region| view.regions.contains(&region.id));
    holders.retain(|region| region.state.serves_lookups());
    (holders, others.iter().map(|region| region.settings.name.to_string()).collect())
}

#[async_trait]
impl ReplicationLag for LagHandler {
    async fn measure(&self) -> BTreeMap<RegionId, Duration> {
        let placement = self.node.regional.latest();
        let lag = self.collect_lag(self.members.live_nodes_with_store(), &placement).await;
        let catalog = self.node.global.catalog();
        let known = lag.origins.iter().filter_map(|origin| {
            let region = catalog.registry().region(&origin.origin)?;
            Some((region.id, Duration::from_micros(origin.staleness_us?)))
        });
        known.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn wait_is_reported_until_it_ends_or_is_no_longer_repeated() {
        let waits = RegionWaits::default();
        for (view, warning) in [(1, "ended"), (2, "given up"), (3, "repeated")] {
            waits.record(ViewId(view), warning.into());
        }
        waits.end(ViewId(1));
        sleep(WAIT_LEASE / 2).await;
        assert_eq!(waits.warnings(), ["given up", "repeated"]);
        waits.record(ViewId(3), "repeated".into());
        sleep(WAIT_LEASE / 2).await;
        assert_eq!(waits.warnings(), ["repeated"]);
    }
}
