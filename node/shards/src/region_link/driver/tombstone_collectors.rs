//! Decides how far tombstones may be collected. Each shard that this node leads has a
//! [`TombstoneCollector`], which receives the closed timestamps of all regions and proposes
//! watermarks, which are written to the shard's log.

use super::RegionLinks;
use crate::{region_link::CompletePosition, shard::ShardDriver};
use proto::{
    hlc::Hlc,
    id::{RegionId, ShardId},
};
use registry::{Catalog, state::ALL_REGIONS};
use replication::{
    RemoteEntry, ReplicaEvent,
    link::{LatenessBounds, TombstoneCollector, TombstoneCollectorInput},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// The tombstone collectors of the shards that this node leads; see the module.
#[derive(Default)]
pub(super) struct TombstoneCollectorMap {
    shards: BTreeMap<ShardId, LedShard>,
    /// The bounds on late events. `None` if no view ever collects tombstones.
    lateness: Option<LatenessBounds>,
    /// The other regions that hold rows.
    remote_regions: BTreeSet<RegionId>,
}

#[derive(Default)]
struct LedShard {
    collector: TombstoneCollector,
    /// The closed timestamp of this region's own streams.
    closed_timestamp: Hlc,
}

impl TombstoneCollectorMap {
    /// Updates the bounds on late events and the other regions that hold rows.
    pub(super) fn update_catalog(&mut self, catalog: &Catalog, own_region_id: RegionId) {
        self.remote_regions = catalog.registry().residency_regions(ALL_REGIONS);
        self.remote_regions.remove(&own_region_id);
        let lateness_limits: Vec<Duration> =
            catalog.views().filter_map(|view| view.definition.longest_lateness()).collect();
        let shortest = lateness_limits.iter().filter(|late| !late.is_zero()).min();
        self.lateness = lateness_limits.iter().max().map(|longest| LatenessBounds {
            shortest: shortest.copied().unwrap_or(Duration::MAX),
            longest: *longest + catalog.max_future(),
        });
    }

    /// Drops the collector of a shard that this node no longer leads.
    pub(super) fn remove(&mut self, shard: ShardId) {
        self.shards.remove(&shard);
    }

    /// Records the closed timestamp of a shard's own streams.
    pub(super) fn record_closed_timestamp(&mut self, shard: ShardId, through: Hlc) {
        self.shards.entry(shard).or_default().closed_timestamp = through;
    }

    /// Records the HLC timestamp up to which another region reports to have all writes.
    pub(super) fn record_complete_through(
        &mut self,
        shard: ShardId,
        region: RegionId,
        complete_through: Hlc,
    ) {
        if let Some(led_shard) = self.shards.get_mut(&shard) {
            led_shard.collector.update_region(region, complete_through);
        }
    }
}

impl RegionLinks {
    /// Logs new tombstone watermarks for the shards that this node leads.
    pub(super) fn log_tombstone_watermarks(&mut self, shards: &mut ShardDriver) {
        // Rows of a backup have old write times, so no watermark may cover them before the restore
        // is complete.
        if shards.catalog().registry().restore_progress.is_some() {
            return;
        }
        let Some(lateness) = self.tombstone_collectors.lateness else {
            return;
        };
        let now = shards.monotonic();
        // The history is like a region that lags: a baseline would miss a collected deletion for ever.
        let archived = (self.archive)().map_or(Hlc(u64::MAX), |archive| {
            let millis = archive.published_through_millis;
            Hlc::from_millis(millis.saturating_sub(shards.max_offset().as_millis() as u64))
        });
        let shard_ids: Vec<ShardId> = self.tombstone_collectors.shards.keys().copied().collect();
        for shard in shard_ids {
            let Some(own_closed) = self.own_closed_timestamp(shards, shard) else {
                continue;
            };
            let store = shards.store();
            let newest_write = store
                .applied_watermarks(shard)
                .into_iter()
                .map(|(_, watermark)| watermark.hlc)
                .max();
            let regions = &self.tombstone_collectors.remote_regions;
            let input = TombstoneCollectorInput {
                watermarks: store.tombstone_watermarks(shard),
                last_write_time: newest_write.unwrap_or_default(),
                own_closed: own_closed.min(archived),
                others_closed: self.closed_timestamp(shard, regions).unwrap_or(own_closed),
                regions,
            };
            let led_shard = self.tombstone_collectors.shards.get_mut(&shard);
            let next = led_shard
                .and_then(|led_shard| led_shard.collector.next_watermarks(now, &input, lateness));
            if let Some(mut watermarks) = next {
                if self.history_awaits_recovery(shards, shard) {
                    watermarks.collected = input.watermarks.collected;
                }
                let remote = RemoteEntry::tombstone_watermarks(self.region, watermarks);
                shards.step(shard, ReplicaEvent::Remote(remote));
            }
        }
    }

    /// After a data loss, the history tells lost deletions from collected ones by the tombstone watermark. So the
    /// watermark must not pass the lost ones before the archiver has read it.
    fn history_awaits_recovery(&self, shards: &ShardDriver, shard: ShardId) -> bool {
        (self.archive)().zip(shards.replica(shard)).is_some_and(|(archive, replica)| {
            archive.awaits_recovery(shard, replica.fence().incarnation)
        })
    }

    /// Returns how far this shard has all writes of all regions. `None` if another node leads the
    /// shard, or if the position is unknown.
    pub(super) fn complete_position(
        &self,
        shards: &ShardDriver,
        shard: ShardId,
    ) -> Option<CompletePosition> {
        let is_known = shards.catalog().registry().restore_progress.is_none()
            && !self.are_other_streams_paused(shard);
        let own_closed = self.own_closed_timestamp(shards, shard).filter(|_| is_known)?;
        let others_closed = self.closed_timestamp(shard, &self.tombstone_collectors.remote_regions);
        Some(CompletePosition {
            through: own_closed.min(others_closed.unwrap_or(own_closed)),
            applied: shards.replica(shard)?.committed().position,
        })
    }

    /// Returns the closed timestamp of this region's own streams. `None` while other regions may
    /// have writes that this region lost.
    fn own_closed_timestamp(&self, shards: &ShardDriver, shard: ShardId) -> Option<Hlc> {
        let replica = shards.replica(shard)?;
        let is_complete = replica.can_append() && !self.is_recovering(shard);
        let led_shard = self.tombstone_collectors.shards.get(&shard);
        led_shard.filter(|_| is_complete).map(|led_shard| led_shard.closed_timestamp)
    }
}
