//! Trials: training sets with definitions that were never applied.

use super::stream::find_stream;
use crate::admin::definitions::responses::{parse_files, refusals_to_error};
use datapath::error::ApiError;
use proto::{id::FeatureId, reason::ErrorReason, time::EventTime};
use registry::{Catalog, OmittedObjects, catalog::CatalogView};
use wire::v1;

/// The catalog as it would be with the request's definitions, or `None` if it has none. Changes
/// that would break readers are accepted, because nobody else sees this catalog.
pub(super) fn draft_catalog(
    applied: &Catalog,
    request: &v1::DescribeTrainingSetRequest,
) -> Result<Option<Catalog>, ApiError> {
    if request.definitions.is_empty() {
        return Ok(None);
    }
    // Without a project, the files could name projects that the caller may not see.
    let project = applied.project(&request.project)?;
    let files = parse_files(&request.definitions, project.name.as_str())?;
    let (mut plan, drafted) = applied.registry().draft(&files, OmittedObjects::Keep);
    plan.refusals.extend(drafted.refuse_likely_mistakes(applied.registry()));
    if !plan.is_possible() {
        return Err(refusals_to_error(plan.refusals, &request.definitions));
    }
    Ok(Some(Catalog::from_registry(&drafted, applied)))
}

/// If the trial gives a stream its id, all live events so far precede that id, as they would after
/// applying the definitions.
pub(super) fn postpone_new_ids(
    described: &mut v1::TrainingView,
    view: &CatalogView,
    applied: &Catalog,
) {
    let has_applied_ids =
        find_stream(view, applied).is_some_and(|stream| stream.definition.event_ids().is_some());
    if let Some(stream) = &mut described.stream
        && !stream.event_id.is_empty()
        && !has_applied_ids
    {
        stream.ids_since_us = EventTime::MAX.micros().cast_signed();
    }
}

/// Refuses a feature of a drafted view if the history has nothing to compute it from.
pub(super) fn check_has_history(
    view: &CatalogView,
    feature: FeatureId,
    applied: &Catalog,
    drafted: &Catalog,
) -> Result<(), ApiError> {
    let index = usize::from(feature.0);
    let name = &view.definition.features[index].name;
    let problem = if view.definition.stream_id().is_some() {
        describe_missing_events(view, feature, applied, drafted)
    } else {
        let is_archived = applied.current_view(view.definition.id).is_some_and(|present| {
            present.history().is_some() && index < present.definition.features.len()
        });
        (!is_archived).then(|| {
            "only a view with `stream` can compute new features from past events; use such a view, \
             or apply the definitions and write the data first"
                .to_owned()
        })
    };
    let Some(problem) = problem else { return Ok(()) };
    let message = format!("{}:{name} has no history, because {problem}", view.definition.name);
    Err(ApiError::for_field(ErrorReason::InvalidRequest, "definitions", message))
}

fn describe_missing_events(
    view: &CatalogView,
    feature: FeatureId,
    applied: &Catalog,
    drafted: &Catalog,
) -> Option<String> {
    let kind = find_stream(view, drafted)?.definition.kind_name();
    let Some(stream) = find_stream(view, applied) else {
        return Some(format!("its {kind} is new; apply the {kind} and load its events first"));
    };
    if applied.registry().training_history(&stream.definition).is_none() {
        return Some(format!("its {kind} has `history: none`; apply a longer `history` first"));
    }
    let definition = &view.definition;
    let (computations, expressions) = (definition.computations(), definition.expressions());
    let is_read = |field: FeatureId| {
        definition
            .list_features_reading(&[field].into(), &computations, &expressions, &view.entity)
            .contains(&feature)
    };
    let applied_count = stream.definition.events()?.fields.len();
    let mut fields = definition.events()?.stored_fields();
    let (_, field) = fields.find(|(id, _)| usize::from(id.0) >= applied_count && is_read(*id))?;
    Some(format!(
        "no event of {kind} {} contains the new field {}; apply the field and load events with \
         it first",
        stream.definition.name, field.name
    ))
}
