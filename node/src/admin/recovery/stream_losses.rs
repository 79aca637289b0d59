//! Tells an operator what accepting a data loss means for streams. Events and totals are in
//! different shards, so the build after a loss can drop events that lookups have already counted.

use super::RecoveryHandler;
use crate::admin::regions::RegionHandler;
use datapath::error::ApiError;
use gateway::access::Caller;
use proto::{
    conversion::value_text::format_micros,
    id::{RegionId, ShardId, ViewId},
};
use registry::{Catalog, RegistryRequest, region::Region, stream::StreamChange};
use std::collections::BTreeMap;

/// For each stream of a region, the time through which its events are safe, in milliseconds since
/// 1970. `None` if that is unknown.
pub(crate) type SafeTimes = BTreeMap<ViewId, Option<u64>>;

impl RegionHandler {
    /// Events are safe from the loss of a region if they have arrived in this one.
    pub(crate) async fn find_arrived_events(&self, lost: &Region, catalog: &Catalog) -> SafeTimes {
        let streams: Vec<_> =
            catalog.streams().filter(|stream| stream.regions.contains(&lost.id)).collect();
        if streams.is_empty() || !lost.state.can_have_unreplicated_writes() {
            return SafeTimes::new();
        }
        let own = self.node.region.id();
        let now_micros = self.node.clock().now().wall_micros;
        let placement = self.node.regional.latest();
        let lags =
            self.lag.collect_lag(self.members.live_nodes_with_store(), &placement).await.origins;
        let arrived_through = lags
            .iter()
            .find(|lag| lost.id != own && lag.origin == lost.settings.name.as_str())
            .and_then(|lag| now_micros.checked_sub(lag.staleness_us?))
            .and_then(|micros| allow_for_clocks(micros / 1_000, catalog));
        streams
            .into_iter()
            .map(|stream| {
                (stream.definition.id, arrived_through.filter(|_| stream.regions.contains(&own)))
            })
            .collect()
    }

    /// Records the times, so that the gap in each stream's history begins there.
    pub(crate) async fn record_lost_region(
        &self,
        caller: &Caller,
        region: RegionId,
        times: SafeTimes,
    ) -> Result<(), ApiError> {
        for (stream, arrived_through_millis) in times {
            let change = StreamChange::RecordLostRegion { region, arrived_through_millis };
            let request = RegistryRequest::ChangeStream { stream, change };
            self.node.global.change(&caller.author(), None, request).await?;
        }
        Ok(())
    }
}

impl RecoveryHandler {
    /// Events are safe from the loss of this region's shards if they are archived. The archiver
    /// begins its gaps at the same times.
    pub(super) fn describe_shard_loss(&self, shards: impl Iterator<Item = ShardId>) -> Vec<String> {
        let catalog = self.node.global.catalog();
        let placement = self.node.regional.latest();
        let find_archived_through = |shard: ShardId| {
            let position = placement.archive.positions.get(&shard)?;
            allow_for_clocks(position.complete_through_millis, &catalog)
        };
        let Some(earliest) = shards.map(find_archived_through).min() else { return Vec::new() };
        let times: SafeTimes = catalog
            .streams()
            .filter(|stream| stream.regions.contains(&self.node.region.id()))
            .map(|stream| (stream.definition.id, earliest))
            .collect();
        describe_loss(&self.node.region.name(), &times, &catalog)
    }
}

fn allow_for_clocks(millis: u64, catalog: &Catalog) -> Option<u64> {
    millis.checked_sub(2 * catalog.max_offset().as_millis() as u64)
}

/// Returns one note for all streams that have the same time.
pub(crate) fn describe_loss(region: &str, times: &SafeTimes, catalog: &Catalog) -> Vec<String> {
    let registry = catalog.registry();
    let mut names_by_time = BTreeMap::<Option<u64>, Vec<String>>::new();
    for (id, time) in times {
        let Some(stream) = registry.stored_view(*id) else { continue };
        names_by_time.entry(*time).or_default().push(registry.describe_views_of(stream));
    }
    let describe = |(time, names): (Option<u64>, Vec<String>)| {
        let period = time.map_or_else(
            || "at any time, because this gateway cannot tell which ones are safe".to_owned(),
            |millis| format!("after {}", format_micros(millis.cast_signed() * 1_000)),
        );
        format!(
            "{} will be built again from the history, if there is one. The counts \
             can fall by events that region {region} accepted {period}. `atoll view builds` will \
             show from when they are complete, and training sets will report a gap, until you \
             load that period again",
            names.join(", ")
        )
    };
    names_by_time.into_iter().map(describe).collect()
}
