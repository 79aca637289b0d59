//! What a restored cluster knows about the history of the cluster that its backup came from.
//!
//! `atoll restore` collects these facts, and sends them with the definitions. The regions then copy the old tables into
//! their own. `docs/internals/history.md` says why they copy the tables instead of writing to them.

use crate::{
    Registry,
    generation::{Generations, Switch},
    region::Region,
    source::is_default,
    state::View,
};
use proto::{
    hlc::Hlc,
    id::{FeatureId, RegionId, ResidencyId, RowSetId, SchemaVersion, ShardId, ViewId},
    name::Name,
    shard::Sharding,
};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Display,
    sync::Arc,
};

/// The history from before a restore. Times are milliseconds since 1970.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct EarlierHistory {
    /// The regions of the old cluster, by the ids that they had there.
    pub regions: BTreeMap<RegionId, EarlierRegion>,
    /// The views that had a history when the backup was made.
    pub views: BTreeMap<ViewId, EarlierView>,
    /// The histories of the old cluster, of its predecessors, and of the other clusters that were restored from it.
    /// All of them can have the data of people whom this cluster erases.
    pub related: BTreeSet<HistoryFolder>,
    /// Those of them that the restore could not read.
    pub missing_urls: BTreeSet<String>,
    pub last_events: Vec<LastEvent>,
    pub backup_began_millis: u64,
    /// When the old cluster was itself restored, or 0.
    pub previous_restore_millis: u64,
    /// The regions that this cluster had at the restore. Later ones never copy, so no table is copied twice.
    pub first_regions: BTreeSet<RegionId>,
    /// When this cluster began to serve. `None` while its rows are being loaded.
    pub restored_at_millis: Option<u64>,
    /// Whether the copies divide a shared table by the origins of its rows, and not by the names of its files.
    /// All copies must use one rule, so an upgrade does not change it. Since format 7.
    #[serde(default, skip_serializing_if = "is_default")]
    pub divides_by_origin: bool,
    /// Whether the old cluster is known to have had the same number of shards. Since format 7.
    #[serde(default, skip_serializing_if = "is_default")]
    pub has_same_shards: bool,
}

/// Where one region of some cluster keeps its history. Several regions can share a folder.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct HistoryFolder {
    pub url: String,
    pub endpoint: Option<String>,
    /// The store's AWS region or Azure account. Since format 7.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scope: Option<String>,
    /// The region's id in that cluster, which is in the names of its files.
    pub region: RegionId,
    pub region_name: Name,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct EarlierRegion {
    /// The id of the region of the same name in this cluster.
    pub successor: RegionId,
    /// `None` if its history was not found.
    pub folder: Option<HistoryFolder>,
    /// Whether it had been decommissioned. The other regions have then recorded what its tables lack.
    pub was_removed: bool,
    /// Its tables have all its writes before this time. `None` if the old cluster did not record that.
    pub complete_through_millis: Option<u64>,
    /// The paths of the tables that are complete only through an earlier time.
    pub stuck_tables: BTreeMap<String, u64>,
    /// Whether it had not finished copying the history from before the previous restore.
    pub was_copying: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct EarlierView {
    /// The schema in the backup. Both clusters may have added different features since.
    pub schema: SchemaVersion,
    /// The replacements in the old cluster, including those after the backup. `None` if it did not record them.
    pub switches: Option<Vec<Switch>>,
    /// Whether the old cluster turned the history off after the backup, and so dropped its files.
    pub was_turned_off: bool,
    /// Whether the old cluster changed the TTL after the backup.
    pub had_other_ttl: bool,
    /// The features whose defaults it changed after the backup.
    pub other_defaults: Vec<FeatureId>,
    /// The id that each generation of the old cluster has in the tables of this one.
    pub generations: BTreeMap<RowSetId, RowSetId>,
}

/// The newest event of one origin in a part of the backup. A part is read at one position of its log, so its totals
/// contain all earlier events of that origin, and no later one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LastEvent {
    pub shard: ShardId,
    pub residency: ResidencyId,
    pub origin: RegionId,
    pub write_time: Hlc,
}

impl HistoryFolder {
    /// The folder of a cluster's history within an object store.
    pub fn path_of(cluster: impl Display) -> String {
        format!("history/{cluster}")
    }

    /// Returns `None` if the region's settings name no object store.
    pub fn of_region(region: &Region, cluster: impl Display) -> Option<Self> {
        let objects = region.settings.objects.as_ref()?;
        let url = format!("{}/{}", objects.url.trim_end_matches('/'), Self::path_of(cluster));
        Some(Self {
            endpoint: objects.endpoint.clone(),
            scope: objects.scope.clone(),
            ..Self::new(region, url)
        })
    }

    /// The URL, with the account if it is in Azure. Two accounts can have the same container, and
    /// Delta readers understand this form.
    pub fn full_url(&self) -> String {
        let parts = self.url.strip_prefix("az://").and_then(|rest| rest.split_once('/'));
        match parts.zip(self.scope.as_ref()) {
            Some(((container, path), account)) => {
                format!("az://{container}@{account}.blob.core.windows.net/{path}")
            }
            None => self.url.clone(),
        }
    }

    pub fn new(region: &Region, url: String) -> Self {
        let region_name = region.settings.name.clone();
        Self { url, endpoint: None, scope: None, region: region.id, region_name }
    }
}

impl EarlierHistory {
    /// The time since which the shards that the history names are those of this cluster.
    pub fn same_shards_since_millis(&self) -> u64 {
        if self.has_same_shards {
            self.previous_restore_millis
        } else {
            self.restored_at_millis.unwrap_or(self.backup_began_millis)
        }
    }

    /// Returns the old regions that held a view, each with the region of this cluster that copies its files.
    pub fn assign_copies(&self, view: &View, registry: &Registry) -> BTreeMap<RegionId, RegionId> {
        let residency = registry.residencies.get(&view.residency);
        let holds = |region: &RegionId| residency.is_none_or(|regions| regions.contains(region));
        let substitute = self.first_regions.iter().copied().find(holds);
        let Some(substitute) = substitute.filter(|_| self.views.contains_key(&view.id)) else {
            return BTreeMap::new();
        };
        let holders = self.regions.iter().filter(|(_, region)| holds(&region.successor));
        holders
            .map(|(id, region)| {
                (*id, *self.first_regions.get(&region.successor).unwrap_or(&substitute))
            })
            .collect()
    }

    /// Whether a region only stands for one of the backup, and has never accepted a write in this cluster.
    pub fn is_only_in_backup(&self, region: RegionId) -> bool {
        !self.first_regions.contains(&region)
            && self.regions.values().any(|earlier| earlier.successor == region)
    }
}

impl Registry {
    pub(super) fn adopt_earlier_history(
        &mut self,
        earlier: Option<Arc<EarlierHistory>>,
        old_sharding: Option<Sharding>,
        region_ids: &BTreeMap<RegionId, RegionId>,
    ) {
        // A finished restore is that of the backup's own cluster.
        self.earlier_history = earlier.filter(|earlier| earlier.restored_at_millis.is_none());
        let has_safe_defaults = self.has_safe_defaults();
        let sharding = self.cluster_settings.as_ref().map(|settings| settings.sharding);
        if let Some(earlier) = self.earlier_history.as_mut().map(Arc::make_mut) {
            earlier.divides_by_origin = has_safe_defaults;
            earlier.has_same_shards = has_safe_defaults && sharding == old_sharding;
            for (id, region) in &mut earlier.regions {
                region.successor = *region_ids.get(id).unwrap_or(id);
            }
            let holders = self.regions.values().filter(|region| region.state.holds_data());
            earlier.first_regions = holders.map(|region| region.id).collect();
        }
    }

    /// Makes the end of a restore a switch in each view that stores rows. The restored rows keep the id of their
    /// generation, so it is the generations of the old cluster that get new ids.
    pub(super) fn switch_to_restored_rows(&mut self, now_millis: u64) {
        let Some(mut earlier) = self.earlier_history.take().map(Arc::unwrap_or_clone) else {
            return;
        };
        earlier.restored_at_millis = Some(now_millis);
        for (id, view) in &mut earlier.views {
            if self.views.get(id).is_none_or(|view| view.events().is_some()) {
                continue;
            }
            let mut generations = Generations::new(self.current_generation(*id));
            generations.current.at_millis = now_millis;
            let never_replaced = [Switch::initial(id.first_generation())];
            let switches = view.switches.as_deref().unwrap_or(&never_replaced);
            for switch in switches.iter().filter(|switch| switch.at_millis < now_millis) {
                let renamed = view.generations.entry(switch.generation);
                generations.earlier.push(Switch {
                    at_millis: switch.at_millis,
                    copy_of: Some(switch.original_generation()),
                    ..Switch::initial(*renamed.or_insert_with(|| self.next_ids.take_row_set()))
                });
            }
            self.generations.insert(*id, Arc::new(generations));
        }
        self.earlier_history = Some(Arc::new(earlier));
    }
}
