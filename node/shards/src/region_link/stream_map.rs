//! Derives the replication streams from the cluster's regions and the residencies of views.

use proto::id::{RegionId, ResidencyId, StreamKey};
use registry::{Registry, region::Region, state::ALL_REGIONS};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// For each residency that includes this region, the other regions in it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct StreamMap(BTreeMap<ResidencyId, BTreeSet<RegionId>>);

impl StreamMap {
    /// Derives the streams of region `own_region_id` from the registry. Regions whose streams have
    /// ended are omitted. A region that is lost or removed has no streams at all.
    pub fn from_registry(registry: &Registry, own_region_id: RegionId) -> Self {
        let has_stream = |region: &RegionId| {
            let region = registry.regions.get(region);
            region.is_some_and(|region| region.state.can_have_unreplicated_writes())
        };
        let is_lost = |region: &Arc<Region>| region.state.is_lost_or_removed();
        if registry.regions.get(&own_region_id).is_some_and(is_lost) {
            return Self::default();
        }
        let residencies = registry.residencies.keys().copied();
        let streams = std::iter::once(ALL_REGIONS).chain(residencies).filter_map(|residency| {
            let mut regions = registry.residency_regions(residency);
            let is_resident = regions.remove(&own_region_id);
            regions.retain(has_stream);
            (is_resident && !regions.is_empty()).then_some((residency, regions))
        });
        Self(streams.collect())
    }

    /// Whether there is no other region to replicate with.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the residencies of this region's own streams.
    pub fn own_residencies(&self) -> impl Iterator<Item = ResidencyId> + '_ {
        self.0.keys().copied()
    }

    /// Returns the streams of other regions.
    pub fn remote_streams(&self) -> impl Iterator<Item = StreamKey> + '_ {
        self.0.iter().flat_map(|(residency, regions)| {
            regions.iter().map(|origin| StreamKey { origin: *origin, residency: *residency })
        })
    }

    /// Returns the other regions that exchange streams with this region.
    pub fn regions(&self) -> BTreeSet<RegionId> {
        self.0.values().flatten().copied().collect()
    }
}
