//! Counts how often views and services were read in the last hour, and what they served.

use super::{FeatureSelection, SelectedView};
use crate::lookup::assemble::ValueCounts;
use parking_lot::Mutex;
use proto::{
    hourly_count::HourlyCount,
    id::{ProjectId, ViewId},
};
use registry::{
    Catalog,
    catalog::{CatalogProject, FeatureSource},
};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// The recent lookups of views and services.
#[derive(Debug, Default)]
pub struct LookupCounts {
    /// By the id of the view's definition.
    views: Mutex<BTreeMap<ViewId, Arc<HourlyCount>>>,
    services: Mutex<BTreeMap<(ProjectId, String), ServiceCounts>>,
}

/// By the label of the view, or the name of its role.
type ServiceCounts = BTreeMap<String, Arc<ServedCounts>>;

#[derive(Debug, Default)]
pub(super) struct ServedCounts {
    lookups: HourlyCount,
    values: HourlyCount,
    missing: HourlyCount,
    defaults: HourlyCount,
}

/// What a service has served of one view in the last hour.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub struct ServedValues {
    pub lookups: u64,
    pub values: u64,
    pub missing: u64,
    pub defaults: u64,
}

impl LookupCounts {
    pub fn last_hour(&self, view: ViewId, now_millis: u64) -> u64 {
        self.views.lock().get(&view).map_or(0, |count| count.sum(now_millis))
    }

    /// What a service has served, by the label of each view or the name of its role.
    pub fn served_last_hour(
        &self,
        project: ProjectId,
        service: &str,
        now_millis: u64,
    ) -> BTreeMap<String, ServedValues> {
        let sum = |counts: &ServedCounts| ServedValues {
            lookups: counts.lookups.sum(now_millis),
            values: counts.values.sum(now_millis),
            missing: counts.missing.sum(now_millis),
            defaults: counts.defaults.sum(now_millis),
        };
        let services = self.services.lock();
        let views = services.get(&(project, service.to_owned())).into_iter().flatten();
        views.map(|(view, counts)| (view.clone(), sum(counts))).collect()
    }

    pub(super) fn find_or_create_served(
        &self,
        project: &CatalogProject,
        service: &str,
        selection: &FeatureSelection,
    ) -> Vec<Arc<ServedCounts>> {
        let mut services = self.services.lock();
        let key = (project.id, service.to_owned());
        if !services.contains_key(&key) {
            services.retain(|(id, name), _| {
                *id != project.id || project.services.contains_key(name.as_str())
            });
        }
        let counts = services.entry(key).or_default();
        let find = |selected: &SelectedView| {
            let name = match &selected.source {
                FeatureSource::View { role: Some(role), .. } => role.to_string(),
                FeatureSource::View { view, .. } => view.definition.label(),
                FeatureSource::Request(_) | FeatureSource::Computed(_) => return Arc::default(),
            };
            Arc::clone(counts.entry(name).or_default())
        };
        selection.views.iter().map(find).collect()
    }

    pub(super) fn find_or_create(
        &self,
        catalog: &Catalog,
        selection: &FeatureSelection,
    ) -> Vec<Arc<HourlyCount>> {
        let mut counts = self.views.lock();
        let existing = &catalog.registry().views;
        if counts.len() > 2 * existing.len() {
            counts.retain(|view, _| existing.contains_key(view));
        }
        let views: BTreeSet<ViewId> = selection
            .views
            .iter()
            .filter_map(|selected| Some(selected.source.view()?.definition.id))
            .collect();
        views.into_iter().map(|view| Arc::clone(counts.entry(view).or_default())).collect()
    }
}

impl FeatureSelection {
    /// Notes that the views are being read.
    pub(crate) fn count_use(&self, now_millis: u64) {
        self.lookup_counts.iter().for_each(|count| count.add(1, now_millis));
    }

    pub(crate) fn count_lookup(&self, values: &ValueCounts, now_millis: u64) {
        self.count_use(now_millis);
        for (index, counts) in self.served_counts.iter().enumerate() {
            counts.lookups.add(1, now_millis);
            counts.values.add(values.values_by_view[index], now_millis);
            if let missing @ 1.. = values.missing_by_view[index] {
                counts.missing.add(missing, now_millis);
                counts.defaults.add(values.defaults_by_view[index], now_millis);
            }
        }
    }
}
