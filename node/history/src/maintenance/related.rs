//! Finds the tables that a cluster erases in besides its own: those of the clusters that it has replaced, and of those
//! that have replaced it. Once such a cluster has stopped, nobody else would remove a person from them.
//!
//! A copy has replaced no cluster. The tables of a cluster that still runs are left alone, whatever a restore has declared.

use super::to_millis;
use crate::{History, RegionRecord, ViewRecord, batch::MANIFESTS, data_file::FileName};
use net::object_location::ObjectLocation;
use proto::id::RegionId;
use registry::{Catalog, Registry, catalog::CatalogView, earlier_history::HistoryFolder};
use std::sync::Arc;

/// What the files of a related region say about its cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Activity {
    /// Its history no longer exists.
    Deleted,
    /// It has published since the restore, and recently.
    Running,
    /// It has not published since the restore, but that was too recent to tell.
    Unknown,
    /// It has been silent for as long as an erasure can wait.
    Stopped,
}

/// Each folder belongs to the region of the same name, or else to the first one.
pub(super) fn list_assigned(
    registry: &Registry,
    own: RegionId,
    successors: &[HistoryFolder],
) -> Vec<HistoryFolder> {
    let holders = || registry.regions.values().filter(|region| region.state.holds_data());
    let is_assigned = |folder: &&HistoryFolder| {
        let namesake = holders().find(|region| region.settings.name == folder.region_name);
        namesake.or_else(|| holders().next()).is_some_and(|region| region.id == own)
    };
    let replaced = if registry.is_copy { None } else { registry.earlier_history.as_deref() };
    replaced
        .into_iter()
        .flat_map(|earlier| &earlier.related)
        .chain(successors)
        .filter(is_assigned)
        .cloned()
        .collect()
}

pub(super) async fn read_activity(
    history: &History,
    root: &ObjectLocation,
    region: RegionId,
    registry: &Registry,
) -> anyhow::Result<Activity> {
    let manifests = root.join(MANIFESTS).list().await?;
    if manifests.is_empty() {
        return Ok(Activity::Deleted);
    }
    let restored_at = registry
        .earlier_history
        .as_ref()
        .map_or(0, |earlier| earlier.restored_at_millis.unwrap_or_else(|| history.now_millis()));
    // The manifests tell of regions without a record, and of those that have taken over the files of a removed one.
    let record = RegionRecord::read(root, region).await?;
    let batches = manifests.iter().filter_map(|name| FileName::parse(name));
    let last_sign = batches
        .map(|name| name.began_at_millis)
        .max()
        .max(record.as_ref().map(|record| record.written_at_millis));
    let patience = to_millis(history.config.erase_within / 4)
        .max(record.map_or(0, |record| 3 * record.interval_millis));
    Ok(if history.now_millis() > last_sign.unwrap_or(0).max(restored_at) + patience {
        Activity::Stopped
    } else if last_sign > Some(restored_at) {
        Activity::Running
    } else {
        Activity::Unknown
    })
}

/// Returns the views as the related cluster defined them last. If it has no records, the restored views
/// stand in for its own.
pub(super) async fn list_views(
    root: &ObjectLocation,
    region: RegionId,
    catalog: &Catalog,
) -> anyhow::Result<Vec<Arc<CatalogView>>> {
    Ok(describe_views(&ViewRecord::read_all(root, region).await?, catalog))
}

/// Like [`list_views`], with the definitions that can read the files of all regions in the folder.
pub(super) async fn list_newest_views(
    root: &ObjectLocation,
    catalog: &Catalog,
) -> anyhow::Result<Vec<Arc<CatalogView>>> {
    Ok(describe_views(&ViewRecord::read_newest(root).await?, catalog))
}

fn describe_views(records: &[ViewRecord], catalog: &Catalog) -> Vec<Arc<CatalogView>> {
    let registry = catalog.registry();
    if records.is_empty() {
        let restored = registry.earlier_history.iter().flat_map(|earlier| earlier.views.keys());
        return restored.filter_map(|id| catalog.current_view(*id)).cloned().collect();
    }
    let describe = |record: &ViewRecord| {
        let mut view = catalog.dropped_view(&record.view, &record.entity);
        // The two clusters may have given one id to different entities.
        view.erasure_list = registry
            .entity_lists()
            .rfind(|list| list.entity.has_name_and_keys_of(&record.entity))
            .cloned();
        Arc::new(view)
    };
    records
        .iter()
        .filter(|record| registry.projects.contains_key(&record.view.project))
        .map(describe)
        .collect()
}
