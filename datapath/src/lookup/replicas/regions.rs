//! The regions of a lookup: those whose replicas may answer it, and those whose writes the response
//! may lack. Pure.
//!
//! A region that does not hold a view has none of its rows and must not answer for it. A lookup of
//! views with different residencies is therefore split, and each part goes to the regions that hold
//! all of its views.
//!
//! A response reports its staleness relative to each region that may write to the views that it
//! reads. These are the regions that hold one of the views and may still have writes to replicate.
//! Evacuated and lost regions have no such writes. They are excluded, and the response lists them.

use crate::lookup::{
    fetch::{EntityRead, FetchRequest, KeyBatch},
    staging::RowLayout,
};
use proto::{
    id::{RegionId, ShardId},
    reason::{ErrorReason, RequestError},
};
use registry::{
    Catalog, Registry,
    catalog::CatalogView,
    definition::RemoteReads,
    region::{Region, RegionState},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// The regions that may answer a lookup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EligibleRegions {
    /// Whether this region's replicas may answer.
    pub includes_own_region: bool,
    /// The other regions that may answer.
    pub other_regions: BTreeSet<RegionId>,
    /// Whether rows from other regions may be cached in this region.
    pub is_cacheable: bool,
}

impl EligibleRegions {
    /// Only this region's replicas may answer.
    pub fn own_region_only() -> Self {
        Self { includes_own_region: true, other_regions: BTreeSet::new(), is_cacheable: false }
    }

    /// The regions that may answer for views with this residency, if the gateway is in region
    /// `own_region_id`.
    fn from_residency(
        residency: &BTreeSet<RegionId>,
        registry: &Registry,
        own_region_id: RegionId,
    ) -> Self {
        let state = |region: &RegionId| registry.regions.get(region).map(|region| region.state);
        let mut other_regions = residency.clone();
        other_regions.retain(|region| {
            *region != own_region_id && state(region).is_some_and(RegionState::serves_lookups)
        });
        // A joining region does not have all rows yet. In a new cluster, however, all regions are
        // joining, and there are no rows to copy.
        let is_joining =
            state(&own_region_id) == Some(RegionState::Joining) && !other_regions.is_empty();
        Self {
            includes_own_region: residency.contains(&own_region_id) && !is_joining,
            other_regions,
            is_cacheable: false,
        }
    }
}

/// Whether this region has all rows of the views that a lookup reads. It has not if it does not
/// hold one of the views, or if it is still joining.
pub fn own_region_has_all_rows(
    fetch: &FetchRequest,
    catalog: &Catalog,
    own_region_id: RegionId,
) -> bool {
    let regions = &catalog.registry().regions;
    let is_joining = |region: &Arc<Region>| region.state == RegionState::Joining;
    let holds_view = |layout: &Arc<RowLayout>| {
        let view = catalog.view(layout.row_set());
        view.is_none_or(|view| view.regions.contains(&own_region_id))
    };
    regions.len() < 2
        || (!regions.get(&own_region_id).is_some_and(is_joining)
            && !may_lack_replacement(fetch, catalog.registry(), own_region_id)
            && fetch.groups.iter().all(|group| group.views.iter().all(holds_view)))
}

/// A replacement does not wait for a region that is out of service.
fn may_lack_replacement(fetch: &FetchRequest, registry: &Registry, region: RegionId) -> bool {
    !fetch.replacement_ages.is_empty()
        && registry.regions.get(&region).is_some_and(|region| !region.state.serves_lookups())
}

/// Splits a lookup by the residency of its views. Fails if a view must not be read from this
/// region.
pub fn split_by_residency(
    fetch: &Arc<FetchRequest>,
    catalog: &Catalog,
    own_region_id: RegionId,
) -> Result<Vec<(Arc<FetchRequest>, EligibleRegions)>, RequestError> {
    let registry = catalog.registry();
    // A service can compute all of its features from the request, and then reads no view.
    if registry.regions.len() < 2 || fetch.groups.is_empty() {
        return Ok(vec![(Arc::clone(fetch), EligibleRegions::own_region_only())]);
    }
    let mut groups_by_residency: BTreeMap<BTreeSet<RegionId>, Vec<usize>> = BTreeMap::new();
    for (index, group) in fetch.groups.iter().enumerate() {
        let views = group.views.iter().filter_map(|layout| catalog.view(layout.row_set()));
        let mut residency: BTreeSet<RegionId> = registry.regions.keys().copied().collect();
        for view in views {
            check_readable(view, registry, own_region_id)?;
            residency.retain(|region| view.regions.contains(region));
        }
        groups_by_residency.entry(residency).or_default().push(index);
    }
    let is_single_part = groups_by_residency.len() == 1;
    let parts = groups_by_residency.into_iter().map(|(residency, groups)| {
        let part = if is_single_part {
            Arc::clone(fetch)
        } else {
            Arc::new(select_groups(fetch, &groups))
        };
        let is_cacheable = !residency.contains(&own_region_id) && allows_caching(&part, catalog);
        let mut eligible_regions = EligibleRegions {
            is_cacheable,
            ..EligibleRegions::from_residency(&residency, registry, own_region_id)
        };
        eligible_regions.includes_own_region &=
            !may_lack_replacement(fetch, registry, own_region_id);
        (part, eligible_regions)
    });
    Ok(parts.collect())
}

/// Whether all views of a lookup allow their rows to be cached.
fn allows_caching(fetch: &FetchRequest, catalog: &Catalog) -> bool {
    fetch.groups.iter().filter(|group| !group.keys.is_empty()).flat_map(|group| &group.views).all(
        |layout| {
            let view = catalog.view(layout.row_set());
            view.is_some_and(|view| view.definition.settings.remote_reads == RemoteReads::Cache)
        },
    )
}

fn check_readable(
    view: &CatalogView,
    registry: &Registry,
    own_region_id: RegionId,
) -> Result<(), RequestError> {
    if view.is_readable_in(own_region_id) {
        return Ok(());
    }
    let names: Vec<&str> = view
        .regions
        .iter()
        .filter_map(|region| registry.regions.get(region))
        .map(|region| region.settings.name.as_str())
        .collect();
    let label = view.definition.label();
    let message = format!(
        "view {label} is held only by {}; send the lookup to a gateway there, or set remote_reads: fetch on the view",
        names.join(", ")
    );
    Err(RequestError::for_field(ErrorReason::NotHeldHere, label, message))
}

/// Reduces a lookup to some of its groups. The other groups are kept without keys, so that the
/// response has the same groups as the full lookup.
fn select_groups(fetch: &FetchRequest, groups: &[usize]) -> FetchRequest {
    let mut shards: Vec<ShardId> = Vec::new();
    let mut new_indexes: BTreeMap<u16, u16> = BTreeMap::new();
    let reduce_group = |(index, group): (usize, &EntityRead)| {
        if !groups.contains(&index) {
            return EntityRead {
                entity: group.entity,
                keys: KeyBatch::default(),
                hashes: Vec::new(),
                shard_indexes: Vec::new(),
                views: group.views.clone(),
            };
        }
        let mut group = group.clone();
        for index in &mut group.shard_indexes {
            let next = shards.len() as u16;
            *index = *new_indexes.entry(*index).or_insert_with_key(|index| {
                shards.push(fetch.shards[usize::from(*index)]);
                next
            });
        }
        group
    };
    let groups = fetch.groups.iter().enumerate().map(reduce_group).collect();
    FetchRequest { groups, shards, ..fetch.clone() }
}

/// The regions that count for the staleness of a response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OriginRegions {
    /// The name of the region that answers; `None` if it holds none of the views.
    pub own_region: Option<String>,
    /// The other regions, ordered by id.
    pub other_regions: Vec<(RegionId, String)>,
    /// The regions that hold a view but have no more writes to replicate.
    pub excluded_regions: Vec<String>,
}

impl OriginRegions {
    /// Finds the origin regions of a lookup. A view that was removed from the catalog may have been
    /// held by any region.
    pub fn for_fetch(
        fetch: &FetchRequest,
        catalog: &Catalog,
        own_region_id: RegionId,
        own_region_name: String,
    ) -> Self {
        let regions = catalog.registry().regions.values();
        let holds_any_view = |region: RegionId| {
            fetch
                .groups
                .iter()
                .flat_map(|group| &group.views)
                .map(|layout| catalog.view(layout.row_set()))
                .any(|view| view.is_none_or(|view| view.regions.contains(&region)))
        };
        let others = regions.filter(|region| {
            region.id != own_region_id && region.state.holds_data() && holds_any_view(region.id)
        });
        let (others, excluded): (Vec<_>, Vec<_>) =
            others.partition(|region| region.state.can_have_unreplicated_writes());
        let name_of = |region: &Region| region.settings.name.to_string();
        Self {
            own_region: holds_any_view(own_region_id).then_some(own_region_name),
            other_regions: others.into_iter().map(|region| (region.id, name_of(region))).collect(),
            excluded_regions: excluded.into_iter().map(|region| name_of(region)).collect(),
        }
    }

    /// The names of the regions that count for the staleness, this region first.
    pub fn region_names(&self) -> impl Iterator<Item = &String> {
        let others = self.other_regions.iter().map(|(_, name)| name);
        self.own_region.iter().chain(others)
    }

    /// The name of a region, or of this region for `None`. Returns `None` if the region does not
    /// count for the staleness.
    pub fn region_name(&self, region: Option<RegionId>) -> Option<&String> {
        let Some(region) = region else {
            return self.own_region.as_ref();
        };
        self.other_regions.iter().find(|(other, _)| *other == region).map(|(_, name)| name)
    }
}

#[cfg(test)]
mod tests;
