//! The one load that an aggregate view of release 0.2.0 accepts. Only nodes of that release still
//! begin such a load, but all nodes must record it in the same way during an upgrade.
//!
//! It is a writer like a source, and the numbers of its rows are their offsets. So it can be repeated, but only
//! with the same rows, and by one region at a time.

use super::{
    duration::HumanDuration,
    source::SourceStart,
    state::{Registry, Service, View},
    stream::load::INHERITED_LOAD,
};
use proto::{
    duration::format_in_words,
    id::{FeatureId, RegionId, ViewId},
    name::Name,
    reason::{ErrorReason, RequestError},
};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, sync::Arc, time::Duration};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventLoad {
    /// The region that accepts its events.
    pub region: Name,
    /// A hash of its files, and of how they are read.
    pub fingerprint: u32,
    pub is_complete: bool,
    /// How long after its own time each event counts in training sets.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub known_after_micros: Option<u64>,
    /// Until then, no row with its offsets expires. In milliseconds since 1970.
    pub offsets_kept_until_millis: u64,
    /// Whether it was sent again after that, so that the history may have its events twice.
    pub was_repeated_late: bool,
}

impl Registry {
    pub(super) fn record_event_load(
        &mut self,
        id: ViewId,
        region: RegionId,
        fingerprint: u32,
        is_complete: bool,
        known_after_micros: Option<u64>,
        now_millis: u64,
    ) -> Result<Vec<String>, RequestError> {
        let removed = || RequestError::new(ErrorReason::UnknownView, "the view was removed");
        let mut view = View::clone(self.views.get(&id).ok_or_else(removed)?);
        let label = view.label();
        let refuse = |problem: &str| {
            Err(RequestError::new(ErrorReason::InvalidRequest, format!("view {label} {problem}")))
        };
        if !self.writable_regions(view.residency).contains(&region) {
            return refuse(
                "accepts no writes in this region; send the backfill to a region that holds the view",
            );
        }
        let Some(aggregation) = &mut view.aggregation else {
            return refuse("is not an aggregate view, so it accepts rows and not events");
        };
        if aggregation.input.is_some() || aggregation.conversion.is_some() {
            return refuse("was upgraded; repeat the load with the new `atoll` program");
        }
        let region = self.regions[&region].settings.name.clone();
        let is_writing = |name: &Name| {
            self.region(name.as_str()).is_some_and(|region| !region.state.has_handed_over())
        };
        let first = aggregation.load.as_ref();
        let offsets_kept_until_millis = first
            .map_or(now_millis + aggregation.retention.as_millis() as u64, |load| {
                load.offsets_kept_until_millis
            });
        let is_late = !is_complete && now_millis > offsets_kept_until_millis;
        match (aggregation.events.since, first) {
            (None, _) => {
                return refuse(
                    "has no `events.since`, so past events could count twice; define its next \
                     version with `events.since` set to the time at which the files end and the \
                     stream begins",
                );
            }
            (Some(since), _) if since.event_time().micros() / 1_000 > now_millis => {
                return refuse(&format!(
                    "needs all events before {}; wait until the files have them",
                    String::from(since)
                ));
            }
            (_, Some(first)) if first.fingerprint != fingerprint => {
                return refuse(
                    "already has a backfill from other files or with other options, so this load \
                     could count events twice; repeat the original load, or define the next \
                     version of the view",
                );
            }
            (_, Some(first)) if first.region != region && is_writing(&first.region) => {
                return refuse(&format!(
                    "began its backfill in region {}; send the load to that region",
                    first.region
                ));
            }
            _ if is_late && !aggregation.window_builds.is_empty() => {
                return refuse(
                    "no longer tracks which backfill rows it has counted, so its newer features \
                     would count them twice; define the next version of the view",
                );
            }
            _ => {}
        }
        let is_complete = is_complete || first.is_some_and(|load| load.is_complete);
        let was_repeated_late = is_late || first.is_some_and(|load| load.was_repeated_late);
        let load = EventLoad {
            region,
            fingerprint,
            is_complete,
            known_after_micros: known_after_micros.or_else(|| first?.known_after_micros),
            offsets_kept_until_millis,
            was_repeated_late,
        };
        if aggregation.load.replace(load.clone()) == Some(load) {
            return Ok(Vec::new());
        }
        let step = if is_complete { "complete" } else { "begin" };
        let change =
            format!("{step} the backfill of view {}/{label}", self.projects[&view.project]);
        self.views.insert(id, Arc::new(view));
        Ok(vec![change])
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
