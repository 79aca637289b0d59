//! How release 0.2.0 recorded the past events of an aggregate view: its one load, and the windows
//! that were added later and filled from the view's table.

use proto::{
    id::{RegionId, SchemaVersion, ViewId},
    name::Name,
    reason::{ErrorReason, RequestError},
};
use registry::{
    Registry,
    state::View,
    stream::inherited::{BuildProgress, EventLoad},
};
use serde::Deserialize;
use std::sync::Arc;

/// Begins, continues or completes the load of a view.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct LoadStep {
    view: ViewId,
    region: RegionId,
    fingerprint: u32,
    is_complete: bool,
    known_after_micros: Option<u64>,
}

/// Says that the windows of one version of a view's schema have the earlier events of a region.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct FilledWindows {
    view: ViewId,
    version: SchemaVersion,
    origin: RegionId,
    progress: BuildProgress,
}

/// A load could be repeated, but only with the same rows, and by one region at a time.
pub(super) fn record_event_load(
    registry: &mut Registry,
    LoadStep { view: id, region, fingerprint, is_complete, known_after_micros }: LoadStep,
    now_millis: u64,
) -> Result<Vec<String>, RequestError> {
    let removed = || RequestError::new(ErrorReason::UnknownView, "the view was removed");
    let mut view = View::clone(registry.views.get(&id).ok_or_else(removed)?);
    let label = view.label();
    // Nobody reads the reasons of a replayed refusal.
    let refuse = || Err(RequestError::new(ErrorReason::InvalidRequest, "the load is refused"));
    let is_writable = registry.writable_regions(view.residency).contains(&region);
    let Some(aggregation) = &mut view.aggregation else { return refuse() };
    if !is_writable || aggregation.input.is_some() || aggregation.conversion.is_some() {
        return refuse();
    }
    let region = registry.regions[&region].settings.name.clone();
    let is_writing = |name: &Name| {
        registry.region(name.as_str()).is_some_and(|region| !region.state.has_handed_over())
    };
    let first = aggregation.load.as_ref();
    let offsets_kept_until_millis = first
        .map_or(now_millis + aggregation.retention.as_millis() as u64, |load| {
            load.offsets_kept_until_millis
        });
    let is_late = !is_complete && now_millis > offsets_kept_until_millis;
    let has_begun = aggregation
        .events
        .since
        .is_some_and(|since| since.event_time().micros() / 1_000 <= now_millis);
    let is_another_load = first.is_some_and(|first| {
        first.fingerprint != fingerprint || first.region != region && is_writing(&first.region)
    });
    if !has_begun || is_another_load || is_late && !aggregation.window_builds.is_empty() {
        return refuse();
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
        format!("{step} the backfill of view {}/{label}", registry.projects[&view.project]);
    registry.views.insert(id, Arc::new(view));
    Ok(vec![change])
}

pub(super) fn record_window_build(
    registry: &mut Registry,
    FilledWindows { view: id, version, origin, progress }: FilledWindows,
) -> Option<String> {
    let mut view = View::clone(registry.views.get(&id)?);
    let region = &registry.regions.get(&origin)?.settings.name;
    let window_builds = view.aggregation.as_mut()?.window_builds.get_mut(&version)?;
    let present = window_builds.insert(region.clone(), progress);
    if present.is_some_and(|earlier| earlier.before_millis >= progress.before_millis) {
        return None;
    }
    let project = &registry.projects[&view.project];
    let label = view.label();
    registry.views.insert(id, Arc::new(view));
    Some(format!(
        "fill the new features of view {project}/{label} with the events of region {region}"
    ))
}
