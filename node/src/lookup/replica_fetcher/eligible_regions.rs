//! Decides which regions' replicas may answer a lookup. Pure.
//!
//! A region that does not hold a view has none of its rows and must not answer for it. A lookup of
//! views with different residencies is therefore split, and each part goes to the regions that hold
//! all of its views.

use gateway::lookup::{
    fetch::{EntityRead, FetchRequest, KeyBatch},
    layout::RowLayout,
};
use proto::{
    id::{RegionId, ShardId},
    reason::{ErrorReason, RequestError},
};
use raft::registry::{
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
    #[must_use]
    pub fn own_region_only() -> Self {
        Self {
            includes_own_region: true,
            other_regions: BTreeSet::new(),
            is_cacheable: false,
        }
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
        let view = catalog.view(layout.view());
        view.is_none_or(|view| view.regions.contains(&own_region_id))
    };
    regions.len() < 2
        || (!regions.get(&own_region_id).is_some_and(is_joining)
            && fetch
                .groups
                .iter()
                .all(|group| group.views.iter().all(holds_view)))
}

/// Splits a lookup by the residency of its views. Fails if a view must not be read from this
/// region.
pub fn split_by_residency(
    fetch: &Arc<FetchRequest>,
    catalog: &Catalog,
    own_region_id: RegionId,
) -> Result<Vec<(Arc<FetchRequest>, EligibleRegions)>, RequestError> {
    let registry = catalog.registry();
    if registry.regions.len() < 2 {
        return Ok(vec![(
            Arc::clone(fetch),
            EligibleRegions::own_region_only(),
        )]);
    }
    let mut groups_by_residency: BTreeMap<BTreeSet<RegionId>, Vec<usize>> = BTreeMap::new();
    for (index, group) in fetch.groups.iter().enumerate() {
        let views = group.views.iter();
        let views = views.filter_map(|layout| catalog.view(layout.view()));
        let mut residency: BTreeSet<RegionId> = registry.regions.keys().copied().collect();
        for view in views {
            check_readable(view, registry, own_region_id)?;
            residency.retain(|region| view.regions.contains(region));
        }
        groups_by_residency
            .entry(residency)
            .or_default()
            .push(index);
    }
    let is_single_part = groups_by_residency.len() == 1;
    let parts = groups_by_residency.into_iter().map(|(residency, groups)| {
        let part = match is_single_part {
            true => Arc::clone(fetch),
            false => Arc::new(select_groups(fetch, &groups)),
        };
        let is_cacheable = !residency.contains(&own_region_id) && allows_caching(&part, catalog);
        let eligible_regions = EligibleRegions {
            is_cacheable,
            ..EligibleRegions::from_residency(&residency, registry, own_region_id)
        };
        (part, eligible_regions)
    });
    Ok(parts.collect())
}

/// Whether all views of a lookup allow their rows to be cached.
fn allows_caching(fetch: &FetchRequest, catalog: &Catalog) -> bool {
    let groups = fetch.groups.iter().filter(|group| !group.keys.is_empty());
    let mut views = groups.flat_map(|group| &group.views);
    views.all(|layout| {
        let view = catalog.view(layout.view());
        view.is_some_and(|view| view.view.settings.remote_reads == RemoteReads::Cache)
    })
}

fn check_readable(
    view: &CatalogView,
    registry: &Registry,
    own_region_id: RegionId,
) -> Result<(), RequestError> {
    if view.regions.contains(&own_region_id)
        || view.view.settings.remote_reads != RemoteReads::Refuse
    {
        return Ok(());
    }
    let holders = view.regions.iter();
    let holders = holders.filter_map(|region| registry.regions.get(region));
    let names: Vec<&str> = holders
        .map(|region| region.settings.name.as_str())
        .collect();
    let label = view.view.label();
    let message = format!(
        "view {label} is held only by {}; send the lookup to a gateway there, or set remote_reads: fetch on the view",
        names.join(", ")
    );
    Err(RequestError::for_field(
        ErrorReason::NotHeldHere,
        label,
        message,
    ))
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
    FetchRequest {
        groups,
        shards,
        ..fetch.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::{super::origin_regions::tests, *};
    use RegionState::{Draining, Evacuated, Lost};
    use proto::key::{EntityKey, KeyHash};

    const REGIONS: [&str; 3] = ["eu", "us", "ap"];
    const ALL_ACTIVE: &[(u16, &[RegionState])] = &[(1, &[]), (2, &[]), (3, &[])];

    /// A lookup with one group for each view; each group has one key, in shard 10, 11 and so on.
    fn fetch(catalog: &Catalog, views: &[&str]) -> Arc<FetchRequest> {
        let mut fetch = tests::fetch(&[]);
        fetch.groups.clear();
        for (index, name) in (0..).zip(views) {
            let found = catalog
                .views()
                .find(|view| view.view.name.as_str() == *name);
            let mut group = tests::fetch(&[found.unwrap().view.id]).groups.remove(0);
            group.keys.push(&EntityKey::new());
            group.hashes.push(KeyHash(0));
            group.shard_indexes.push(index);
            fetch.groups.push(group);
            fetch.shards.push(ShardId(10 + index));
        }
        Arc::new(fetch)
    }

    /// For each part: whether this region may answer, which other regions may, and its shards.
    fn split(catalog: &Catalog, views: &[&str], own: u16) -> Vec<(bool, Vec<u16>, Vec<u16>)> {
        let parts = split_by_residency(&fetch(catalog, views), catalog, RegionId(own)).unwrap();
        let summaries = parts.iter().map(|(fetch, regions)| {
            let others = regions.other_regions.iter().map(|region| region.0);
            let shards = fetch.shards.iter().map(|shard| shard.0);
            (
                regions.includes_own_region,
                others.collect(),
                shards.collect(),
            )
        });
        summaries.collect()
    }

    #[test]
    fn local_views_are_read_locally_and_others_in_regions_that_hold_them() {
        let catalog = tests::catalog(&REGIONS, ALL_ACTIVE);
        assert_eq!(split(&catalog, &["all"], 2), [(true, vec![1, 3], vec![10])]);
        assert_eq!(split(&catalog, &["eu_us"], 2), [(true, vec![1], vec![10])]);
        assert_eq!(
            split(&catalog, &["eu_fetch"], 2),
            [(false, vec![1], vec![10])]
        );
        assert_eq!(
            split(&catalog, &["eu_fetch"], 1),
            [(true, vec![], vec![10])]
        );
    }

    #[test]
    fn lookup_of_several_residencies_is_split_into_parts_that_match_the_full_lookup() {
        let catalog = tests::catalog(&REGIONS, ALL_ACTIVE);
        let full_fetch = fetch(&catalog, &["all", "eu_fetch", "all"]);
        let parts = split_by_residency(&full_fetch, &catalog, RegionId(2)).unwrap();
        let keys = |fetch: &FetchRequest| -> Vec<usize> {
            let groups = fetch.groups.iter();
            groups.map(|group| group.keys.len()).collect()
        };
        let summaries: Vec<_> = parts
            .iter()
            .map(|(fetch, _)| (keys(fetch), fetch.shards.clone()))
            .collect();
        let shard_ids = |shards: &[u16]| shards.iter().copied().map(ShardId).collect::<Vec<_>>();
        assert_eq!(
            summaries,
            [
                (vec![0, 1, 0], shard_ids(&[11])),
                (vec![1, 0, 1], shard_ids(&[10, 12]))
            ]
        );
        assert_eq!(parts[1].0.groups[2].shard_indexes, [1]);
    }

    #[test]
    fn view_without_remote_reads_is_refused_with_the_regions_that_hold_it() {
        let catalog = tests::catalog(&REGIONS, ALL_ACTIVE);
        let result =
            split_by_residency(&fetch(&catalog, &["all", "eu_only"]), &catalog, RegionId(3));
        let error = result.unwrap_err();
        assert_eq!(
            (error.reason, &*error.field),
            (ErrorReason::NotHeldHere, "eu_only@1")
        );
        assert!(error.message.contains("held only by eu"), "{error}");
        assert!(!own_region_has_all_rows(
            &fetch(&catalog, &["eu_only"]),
            &catalog,
            RegionId(3)
        ));
        assert!(own_region_has_all_rows(
            &fetch(&catalog, &["eu_only"]),
            &catalog,
            RegionId(1)
        ));
    }

    #[test]
    fn regions_without_all_rows_are_not_eligible() {
        let transitions: &[(u16, &[RegionState])] = &[(1, &[Draining]), (2, &[]), (3, &[Lost])];
        let catalog = tests::catalog(&REGIONS, transitions);
        assert_eq!(split(&catalog, &["all"], 2), [(true, vec![1], vec![10])]);
        let transitions: &[(u16, &[RegionState])] = &[(1, &[Draining, Evacuated]), (2, &[])];
        let catalog = tests::catalog(&REGIONS, transitions);
        // Region 3 is still joining.
        assert_eq!(split(&catalog, &["all"], 2), [(true, vec![], vec![10])]);
        assert_eq!(split(&catalog, &["all"], 3), [(false, vec![2], vec![10])]);
        assert!(!own_region_has_all_rows(
            &fetch(&catalog, &["all"]),
            &catalog,
            RegionId(3)
        ));
    }

    #[test]
    fn regions_of_a_new_cluster_answer_for_themselves() {
        let catalog = tests::catalog(&REGIONS, &[]);
        assert_eq!(split(&catalog, &["all"], 2), [(true, vec![], vec![10])]);
    }
}
