//! Warns of windows that undercount, because their view lacks earlier events.

use super::{
    duration::HumanDuration,
    source::SourceStart,
    state::{Registry, Service, View},
    stream::{inherited::RegionBuilds, load::INHERITED_LOAD},
};
use proto::{
    duration::format_in_words,
    id::{FeatureId, SchemaVersion, ViewId},
    name::Name,
};
use std::{collections::BTreeMap, sync::Arc, time::Duration};

impl Registry {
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
                     the new features",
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

    /// Warns of each view in which a service reads a window that begins before the view's first events.
    pub fn warn_of_partial_windows(&self, service: &Service, now_millis: u64) -> Vec<String> {
        // For each view: when its last window is full, that window, and whether its history is the cause.
        let mut latest = BTreeMap::<ViewId, (u64, HumanDuration, bool)>::new();
        for column in service.read_columns() {
            let view = &self.views[&column.view];
            let build = view
                .private_stream_id()
                .and_then(|_| self.generations.get(&view.id)?.served_build())
                .filter(|build| !build.has_old_layout);
            let of_builds = match build {
                Some(build) => Some(build.lacks_before_millis),
                None => lacks_before_millis(view, column.feature),
            };
            let Some(first) = self.first_event_millis(view, now_millis).max(of_builds) else {
                continue;
            };
            for computation in
                view.window_computations(&view.features[usize::from(column.feature.0)].name)
            {
                let own = (
                    first + computation.window.millis(),
                    computation.window,
                    of_builds == Some(first),
                );
                latest.entry(view.id).and_modify(|known| *known = own.max(*known)).or_insert(own);
            }
        }
        let warn = |(id, (full_at, window, is_of_build)): (ViewId, (u64, HumanDuration, bool))| {
            let view = &self.views[&id];
            let remaining =
                format_in_words(Duration::from_millis(full_at.checked_sub(now_millis)?));
            let advice = if is_of_build {
                "those events were missing from the view's history"
            } else {
                "fill it with `atoll load`"
            };
            Some(format!(
                "service {} reads a window of {window} in view {}, which lacks earlier events and \
                 will undercount for up to {remaining}; {advice}",
                service.name,
                view.label(),
            ))
        };
        latest.into_iter().filter_map(warn).collect()
    }

    /// From when on a view has all events. `None` if nothing says that it lacks any.
    fn first_event_millis(&self, view: &View, now_millis: u64) -> Option<u64> {
        let aggregation = view.aggregation.as_ref().filter(|aggregation| {
            !aggregation.load.as_ref().is_some_and(|load| load.is_complete)
        })?;
        let fed = self.private_stream_of(view).map_or(view, Arc::as_ref);
        let mut loads = fed.stream.iter().flat_map(|stream| &stream.loads);
        if loads.any(|load| load.undone_at.is_none() && load.request.id != INHERITED_LOAD) {
            return None;
        }
        let sources = fed.sources().filter_map(|id| self.sources.get(&id));
        let starts = sources
            .filter(|source| source.settings.start != SourceStart::Earliest)
            .map(|source| source.start_millis().unwrap_or(now_millis));
        starts
            .chain(aggregation.events.since.map(|since| since.event_time().micros() / 1_000))
            .max()
    }
}

/// The time before which the history may have lacked events when it filled a feature.
fn lacks_before_millis(view: &View, feature: FeatureId) -> Option<u64> {
    let window_builds = &view
        .aggregation
        .as_ref()
        .filter(|aggregation| !aggregation.window_builds.is_empty())?
        .window_builds;
    let versions = view.aggregate_schema().ok()??.versions_of(feature);
    let progress =
        versions.iter().filter_map(|version| window_builds.get(version)).flat_map(BTreeMap::values);
    progress.map(|progress| progress.lacks_before_millis).max()
}
