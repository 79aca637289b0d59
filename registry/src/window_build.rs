//! Window builds: how far the totals and lists that were added to an aggregate view have got its earlier events. Each region
//! reads those that it had accepted from its history.

use super::state::{Registry, View};
use proto::{
    id::{FeatureId, RegionId, SchemaVersion, ViewId},
    name::Name,
};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, sync::Arc};

/// The window build of what one version of the schema has added, by the region that had accepted the events.
pub type RegionBuilds = BTreeMap<Name, BuildProgress>;

/// A window build that is complete, unless a node goes on adding events by an earlier version. Times are since 1970.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct BuildProgress {
    /// It has the events that were accepted before this time.
    pub before_millis: u64,
    /// The history may have lacked the events before this time.
    pub lacks_before_millis: u64,
}

impl Registry {
    pub(super) fn record_window_build(
        &mut self,
        id: ViewId,
        version: SchemaVersion,
        origin: RegionId,
        progress: BuildProgress,
    ) -> Vec<String> {
        let mut record = || {
            let mut view = View::clone(self.views.get(&id)?);
            let region = &self.regions.get(&origin)?.settings.name;
            let window_builds = view.aggregation.as_mut()?.window_builds.get_mut(&version)?;
            let present = window_builds.insert(region.clone(), progress);
            if present.is_some_and(|earlier| earlier.before_millis >= progress.before_millis) {
                return None;
            }
            let project = &self.projects[&view.project];
            let label = view.label();
            self.views.insert(id, Arc::new(view));
            Some(format!(
                "fill the new features of view {project}/{label} with the events of region {region}"
            ))
        };
        record().into_iter().collect::<Vec<_>>()
    }

    /// Warns of the features that still lack the earlier events of some region.
    pub fn warn_of_running_builds(&self, view: &View) -> Vec<String> {
        let (Some(aggregation), Ok(Some(schema))) = (&view.aggregation, view.aggregate_schema())
        else {
            return Vec::new();
        };
        let served =
            self.generations.get(&view.id).and_then(|generations| generations.served_build());
        let schema = match served.zip(aggregation.input.as_ref()) {
            None => schema,
            Some((build, input)) => match view.stored_schema(build) {
                Ok(stored) if build.has_old_layout && input.has_unfinished_fill => stored,
                Ok(_) | Err(_) => return Vec::new(),
            },
        };
        let advice = if self.has_private_streams() {
            ""
        } else {
            "; upgraded nodes continue with that only after `atoll upgrade finalize`"
        };
        let warn = |(version, window_builds): (&SchemaVersion, &RegionBuilds)| {
            // Other regions fill in the events of a removed one.
            let holders = self.residency_regions(view.residency);
            let origins = self
                .regions
                .values()
                .filter(|region| holders.contains(&region.id) || !region.state.holds_data());
            let names = origins.map(|region| &region.settings.name);
            let missing: Vec<_> =
                names.filter(|name| !window_builds.contains_key(*name)).map(Name::as_str).collect();
            let features = (0..).map(FeatureId).zip(&view.features).take(schema.feature_count());
            let features = features.filter(|(id, _)| schema.versions_of(*id).contains(version));
            (!missing.is_empty()).then(|| {
                format!(
                    "view {} is still computing {} from its history, so earlier events of region \
                     {} are not counted yet; wait until this warning is gone before models read \
                     the new features{advice}",
                    view.label(),
                    features
                        .map(|(_, feature)| feature.name.as_str())
                        .collect::<Vec<_>>()
                        .join(", "),
                    missing.join(", ")
                )
            })
        };
        aggregation.window_builds.iter().filter_map(warn).collect()
    }
}
