//! Records which erasure lists have got the erasures that release 0.2.0 kept only as tombstones.

use proto::id::{RegionId, ViewId};
use registry::{Registry, RegistryRequest, state::View};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeSet, sync::Arc};

/// Says that a region has copied the tombstones of these views into their deletion lists.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct InheritedDeletions {
    pub region: RegionId,
    pub views: Vec<ViewId>,
}

impl From<InheritedDeletions> for RegistryRequest {
    fn from(deletions: InheritedDeletions) -> Self {
        Self::RecordInheritedDeletions(serde_json::json!(deletions))
    }
}

/// The regions that have yet to copy a view's tombstones into its list. Each one reads its own
/// rows, because its last deletions may not have reached the other regions.
pub(crate) fn regions_with_unlisted_deletions(
    registry: &Registry,
    view: &View,
) -> BTreeSet<RegionId> {
    let list = registry.deletion_list(view).filter(|list| list.is_inheriting);
    let Some(listed) = list.and_then(|list| list.view.as_ref()) else {
        return BTreeSet::new();
    };
    let mut regions = &registry.residency_regions(view.residency) - &listed.inherited_by;
    regions.retain(|region| registry.regions[region].state.accepts_writes());
    regions
}

pub(super) fn record_deletions(
    registry: &mut Registry,
    InheritedDeletions { region, views }: InheritedDeletions,
) -> Vec<String> {
    let mut descriptions = Vec::new();
    for id in views {
        let Some(view) = registry.stored_view(id).cloned() else { continue };
        let mut pending = regions_with_unlisted_deletions(registry, &view);
        if pending.remove(&region)
            && let Some(list_id) = registry.deletion_list(&view).map(|list| list.entity.id)
            && let Some(list) = registry.erasure_lists.get_mut(&list_id).map(Arc::make_mut)
            && let Some(listed) = &mut list.view
        {
            listed.inherited_by.insert(region);
            list.is_inheriting = !pending.is_empty();
            descriptions.push(format!(
                "keep the earlier deletions of view {}/{} in region {}",
                registry.projects[&view.project],
                view.label(),
                registry.regions[&region].settings.name
            ));
        }
    }
    descriptions
}

pub(super) fn record_erasures(registry: &mut Registry) -> Vec<String> {
    let mut descriptions = Vec::new();
    let lists = registry.erasure_lists.values_mut();
    for list in lists.filter(|list| list.is_inheriting && list.view.is_none()) {
        Arc::make_mut(list).is_inheriting = false;
        descriptions.push(format!(
            "copy the earlier erasures of entity {}/{} into its erasure list",
            registry.projects[&list.entity.project], list.entity.name
        ));
    }
    descriptions
}
