//! How release 0.2.0 planned definitions, as far as the present planner differs.
//!
//! An approval is refused unless its plan equals that of the proposal, so the texts of the changes
//! matter too. Those of refusals do not, because nobody reads them in a replay.

use super::EarlierRules;
use crate::format::REPRODUCIBLE_TRAINING;
use aggregate::FloatSums;
use proto::{
    format::ClusterFormat,
    reason::{ErrorReason, RequestError},
};
use registry::{
    Registry, RegistryRequest,
    aggregation::EventsDefinition,
    definition::{RequestFeature, ServiceDefinition, ViewDefinition},
    plan::{DEFAULT_VERSION_FIELD, HISTORY_FIELD, TTL_FIELD},
    rules::{PlanDraft, PresentRules, Rules},
    state::{Service, View},
    stream::inherited::RegionBuilds,
};
use std::sync::Arc;

impl Rules for EarlierRules {
    fn execute_migration(
        &self,
        registry: &mut Registry,
        request: RegistryRequest,
        at_millis: u64,
    ) -> Result<Vec<String>, RequestError> {
        super::execute_migration(registry, request, at_millis)
    }

    fn complete_aggregate_view(&self, draft: &mut PlanDraft, view: &mut View, object: &str) {
        let format = draft.registry.format;
        if format >= ClusterFormat::EVENT_STREAMS {
            return PresentRules.complete_aggregate_view(draft, view, object);
        }
        if format < REPRODUCIBLE_TRAINING
            && let Some(aggregation) = &mut view.aggregation
        {
            aggregation.float_sums = FloatSums::Plain;
        }
        fit_rows(draft, view, object);
    }

    fn check_unconverted_view(
        &self,
        draft: &mut PlanDraft,
        present: &View,
        definition: &ViewDefinition,
        object: &str,
    ) -> bool {
        let is_same = has_same_computations(present, definition);
        if !is_same {
            refuse(draft, object, "its events and features cannot change before its upgrade");
        }
        is_same
    }

    fn alter_unconverted_events(
        &self,
        draft: &mut PlanDraft,
        view: &mut View,
        definition: &ViewDefinition,
        object: &str,
    ) {
        let (Some(aggregation), Some(events)) = (&mut view.aggregation, &definition.events) else {
            return;
        };
        let describe = |events| serde_json::to_string(events).expect("a definition is plain data");
        let from = describe(&aggregation.events);
        draft.add_setting_change(view.project, object, "events", from, describe(events));
        aggregation.events = events.clone();
        draft.resolve_event_sources(view, object);
    }

    /// New windows were filled from the view's table.
    fn alter_unconverted_windows(
        &self,
        draft: &mut PlanDraft,
        present: &View,
        view: &mut View,
        object: &str,
    ) {
        let (Ok(Some(before)), Ok(Some(after))) =
            (present.aggregate_schema(), view.aggregate_schema())
        else {
            return;
        };
        if view.history().is_none() && !draft.registry.warn_of_running_builds(present).is_empty() {
            refuse(draft, object, "new features are still being computed from its history");
        }
        if before.has_same_state(&after) {
            return;
        }
        let has_history = present.history().and(view.history()).is_some();
        let aggregation = view.aggregation.as_mut().expect("it has a schema for aggregates");
        let has_repeats = aggregation.load.as_ref().is_some_and(|load| load.was_repeated_late);
        if !has_history || has_repeats || before.check_window_build(&after).is_err() {
            return refuse(draft, object, "its new features cannot get the earlier events");
        }
        aggregation.window_builds.insert(view.schema, RegionBuilds::new());
        let max_future = draft.registry.max_future();
        if after.retention(max_future) > aggregation.retention
            && view.expiry_watermark > aggregation.halted_watermark
        {
            aggregation.forgotten_before = before.forgotten_by(view.expiry_watermark, max_future);
            aggregation.halted_watermark = view.expiry_watermark;
        }
        fit_rows(draft, view, object);
    }

    /// Request features could get further categories.
    fn alter_request_features(
        &self,
        draft: &mut PlanDraft,
        present: &Service,
        definition: &ServiceDefinition,
        object: &str,
    ) -> Vec<RequestFeature> {
        let (old, new) = (&present.request, &definition.request);
        if draft.registry.format >= REPRODUCIBLE_TRAINING || !RequestFeature::all_continue(old, new)
        {
            return PresentRules.alter_request_features(draft, present, definition, object);
        }
        let [from, to] = [old, new].map(|features| RequestFeature::describe_all(features));
        draft.add_setting_change(present.project, object, "request", from, to);
        new.clone()
    }

    fn finish_plan(&self, draft: &mut PlanDraft) {
        let format = draft.registry.format;
        if format >= ClusterFormat::EVENT_STREAMS {
            return;
        }
        for change in &mut draft.plan.changes {
            if [TTL_FIELD, HISTORY_FIELD].contains(&change.field.as_str()) {
                change.breaks_readers = false;
                change.read_by.clear();
            }
        }
        if format >= REPRODUCIBLE_TRAINING {
            return;
        }
        remove_category_counts(&mut draft.registry, &draft.original_registry);
        for change in &mut draft.plan.changes {
            if change.field.starts_with("new categories") {
                "new categories".clone_into(&mut change.field);
            } else if change.field == DEFAULT_VERSION_FIELD {
                change.breaks_readers = false;
                if let Some(to) = &mut change.to
                    && let Some(label_length) = to.find(", which breaks writers")
                {
                    to.truncate(label_length);
                }
            }
        }
    }
}

/// Services got the new categories of their features, and did not count as changed by that.
pub(super) fn remove_category_counts(registry: &mut Registry, before: &Registry) {
    for (id, service) in &mut registry.services {
        if service.category_counts.is_empty() {
            continue;
        }
        Arc::make_mut(service).category_counts.clear();
        if let Some(same) = before.services.get(id).filter(|earlier| *earlier == service) {
            *service = Arc::clone(same);
        }
    }
}

/// Whether a definition leaves a view's events, and the computations of its features, as they are.
fn has_same_computations(present: &View, definition: &ViewDefinition) -> bool {
    let (Some(old), Some(new)) = (&present.aggregation, &definition.events) else {
        return false;
    };
    if old.conversion.is_some() && old.events != *new {
        return false;
    }
    let list_fields = |events: &EventsDefinition| -> Vec<_> {
        events.fields.iter().map(|field| (field.name.clone(), field.ty)).collect()
    };
    let has_same_keys = old.topics.is_empty() || old.events.keys == new.keys;
    if !has_same_keys
        || old.events.since != new.since
        || list_fields(&old.events) != list_fields(new)
    {
        return false;
    }
    definition.features.iter().all(|feature| {
        let mut names = [&feature.name].into_iter().chain(&feature.renamed_from);
        let before = names.find_map(|name| present.find_computation(name));
        before.zip(definition.find_computation(&feature.name)).is_none_or(|(before, after)| {
            old.events.resolve(&before, |name| present.find_computation(name))
                == old.events.resolve(&after, |name| definition.find_computation(name))
        })
    })
}

fn fit_rows(draft: &mut PlanDraft, view: &mut View, object: &str) {
    draft.fit_retention(view);
    if let Some(problem) = view.describe_exceeded_limit(draft.registry.max_future()) {
        refuse(draft, object, &problem);
    }
}

fn refuse(draft: &mut PlanDraft, object: &str, problem: &str) {
    draft.refuse(ErrorReason::IncompatibleChange, object, format!("{object}: {problem}"));
}
