//! What a training set needs to know about a stream: its loads, its erasure rules, and what each
//! generation of a view has contained.

use aggregate::Precision;
use datapath::error::ApiError;
use history::table::lookups_path;
use proto::{id::FeatureId, reason::ErrorReason};
use registry::{
    Catalog,
    aggregation::{EventsDefinition, WindowComputation},
    catalog::CatalogView,
    generation::Switch,
    stream::{
        ErasureRule, Stream,
        load::{Hole, Load},
    },
};
use wire::v1;

/// The stream of a view. Unlike [`CatalogView::feed`], this also works for a view of a trial.
pub(super) fn find_stream<'a>(view: &CatalogView, catalog: &'a Catalog) -> Option<&'a CatalogView> {
    Some(catalog.current_view(view.definition.stream_id()?)?)
}

fn find_state<'a>(view: &CatalogView, catalog: &'a Catalog) -> Option<&'a Stream> {
    find_stream(view, catalog)?.definition.stream.as_ref()
}

/// During an import, neither the view's old table nor its new one has all events.
pub(super) fn check_is_not_importing(
    view: &CatalogView,
    catalog: &Catalog,
) -> Result<(), ApiError> {
    view.definition.check_is_converted()?;
    if !find_state(view, catalog).is_some_and(Stream::is_importing) {
        return Ok(());
    }
    let message = format!(
        "the earlier history of view {} is being imported; try again when `atoll \
         upgrade status` no longer lists the view",
        view.definition.label()
    );
    Err(ApiError::new(ErrorReason::NotReady, message))
}

/// Whether these windows select events that the view did not archive before its conversion.
pub(super) fn lacks_inherited_events(
    view: &CatalogView,
    windows: &[WindowComputation],
    catalog: &Catalog,
) -> bool {
    let Some(inherited) = find_state(view, catalog).and_then(|stream| stream.inherited.as_ref())
    else {
        return false;
    };
    windows.iter().any(|window| inherited.lacks_events_of(&view.definition, window))
}

/// The events that a converted view has taken in the old way are all dated before this time.
fn find_end_of_inherited_events(view: &CatalogView, catalog: &Catalog) -> Option<i64> {
    let conversion = view.definition.aggregation.as_ref()?.conversion.as_ref()?;
    let lead = catalog.max_future() + catalog.max_offset();
    Some((conversion.closed_at_millis? + lead.as_millis() as u64).cast_signed() * 1_000)
}

pub(super) fn describe_stream(view: &CatalogView, catalog: &Catalog) -> Option<v1::TrainingStream> {
    let definition = &find_stream(view, catalog)?.definition;
    let stream = definition.stream.as_ref()?;
    let fields = &stream.events.fields;
    let name_of = |field: &FeatureId| fields[usize::from(field.0)].name.to_string();
    let own_keys = view.definition.find_key_fields(&view.entity).unwrap_or_default();
    let ids = stream.ids.as_ref();
    let describe_rule = |rule: &ErasureRule| {
        let mut blanked_fields = rule.blanked_fields.clone();
        // The view skips an event without its key, whatever the other fields are. Only its id
        // still matters, because the event can win against a copy with another key.
        if !rule.has_computed_key() && rule.key_fields.iter().all(|field| own_keys.contains(field))
        {
            blanked_fields.retain(|field| {
                rule.key_fields.contains(field) || ids.is_some_and(|ids| ids.field == *field)
            });
        }
        v1::TrainingErasureRule {
            entity: rule.label.clone(),
            key_fields: rule.key_fields.iter().map(name_of).collect(),
            blanked_fields: blanked_fields.iter().map(name_of).collect(),
        }
    };
    let mut erasure_rules: Vec<_> =
        catalog.registry().erasure_rules(definition).iter().map(describe_rule).collect();
    // The notices of deletions look like those of the entity's erasures.
    erasure_rules.dedup();
    Some(v1::TrainingStream {
        name: definition.name.to_string(),
        lookups_path: lookups_path(view, catalog),
        fields_added_at_us: fields
            .iter()
            .zip(&stream.fields_added_at_millis)
            .map(|(field, millis)| (field.name.to_string(), millis.cast_signed() * 1_000))
            .collect(),
        loads: stream.loads.iter().map(describe_load).collect(),
        builds: describe_builds(view, stream),
        since_us: stream.events.since.map_or(0, |since| since.event_time().micros().cast_signed()),
        inherited_before_us: find_end_of_inherited_events(view, catalog).unwrap_or(0),
        erasure_rules,
        event_id: ids.map_or_default(|ids| name_of(&ids.field)),
        max_late_us: ids.map_or(0, |ids| {
            i64::try_from(ids.max_late.duration().as_micros()).unwrap_or(i64::MAX)
        }),
        ids_since_us: ids.map_or(0, |ids| ids.since_millis.cast_signed() * 1_000),
    })
}

pub(super) fn describe_expressions(
    events: &EventsDefinition,
) -> impl Iterator<Item = (String, v1::FieldExpression)> {
    let name_of = |field: FeatureId| events.fields[usize::from(field.0)].name.to_string();
    events.expressions().into_iter().map(move |(field, text)| {
        let inputs = events.list_inputs(&text).into_iter().map(name_of).collect();
        (name_of(field), v1::FieldExpression { text, inputs })
    })
}

/// A feature that the served build lacks will get the precision of a new build.
pub(super) fn serves_full_precision(view: &CatalogView, catalog: &Catalog) -> bool {
    let served = view.generations.as_ref().and_then(|generations| generations.served_build());
    is_more_precise(view, catalog.registry().precision())
        && !served.is_some_and(|build| view.definition.has_rounded_statistics(build))
}

/// Older clients refuse a plan with a field that they do not know, so it is set only where it matters.
fn is_more_precise(view: &CatalogView, precision: Precision) -> bool {
    precision == Precision::Full
        && view.as_aggregate().is_some_and(|view| view.defined_schema.depends_on_precision())
}

fn describe_load(load: &Load) -> v1::TrainingLoad {
    let request = &load.request;
    v1::TrainingLoad {
        id: request.id.0,
        start_us: request.period.start.micros().cast_signed(),
        end_us: request.period.end.micros().cast_signed(),
        known_after_us: request.known_after_micros,
        has_known_times: request.has_known_times,
        known_at_us: request.known_at().map_or(0, |time| time.micros().cast_signed()),
        holes: request.holes.iter().map(describe_hole).collect(),
        event_count: request.event_count,
        written_before_us: request.written_before.micros().cast_signed(),
        abandoned_parts: request.abandoned_parts.iter().copied().collect(),
        completed_at: load.completed_at.0,
        undone_at: load.undone_at.map(|revision| revision.0),
    }
}

fn describe_hole(hole: &Hole) -> v1::LoadHole {
    let [start_us, end_us] =
        [hole.period.start, hole.period.end].map(|time| time.micros().cast_signed());
    v1::LoadHole {
        period: Some(v1::EventPeriod { start_us, end_us }),
        field: hole.field.as_ref().map_or_default(ToString::to_string),
    }
}

fn describe_builds(view: &CatalogView, stream: &Stream) -> Vec<v1::TrainingBuild> {
    let Some(generations) = &view.generations else {
        return Vec::new();
    };
    let definition = &view.definition;
    let defined = definition.computations();
    let input = definition.aggregation.as_ref().and_then(|aggregation| aggregation.input.as_ref());
    let built_from = |switch: &Switch| switch.built_from.unwrap_or_default();
    let damaged = generations.switches().rfind(|switch| {
        let stored = generations.builds.get(&switch.generation);
        built_from(switch) < stream.damaged_at || stored.is_some_and(|build| build.has_lost_history)
    });
    let list_corrected_features = |switch: &Switch| {
        // After an undo, an older generation can match the definitions again.
        let stored = generations.builds.get(&switch.generation);
        if stored.is_some_and(|build| {
            defined.starts_with(&build.computations)
                && definition.has_same_expressions(&build.computations, &build.expressions)
        }) {
            return Vec::new();
        }
        let corrections = input.into_iter().flat_map(|input| &input.corrected_at);
        corrections
            .filter(|(_, revision)| built_from(switch) < **revision)
            .map(|(feature, _)| definition.features[usize::from(feature.0)].name.to_string())
            .collect()
    };
    let describe = |switch: &Switch| v1::TrainingBuild {
        at_us: switch.at_millis.cast_signed() * 1_000,
        revision: switch.revision.0,
        built_from: switch.patch.unwrap_or_else(|| built_from(switch)).0,
        corrected_features: list_corrected_features(switch),
        may_have_erased_values: input.is_some_and(|input| built_from(switch) < input.erased_at),
        may_lack_events: damaged == Some(switch),
        has_full_precision: is_more_precise(view, switch.precision),
        began_at_us: generations
            .builds
            .get(&switch.generation)
            .map_or(0, |build| build.began_at_millis.cast_signed() * 1_000),
    };
    generations.switches().map(describe).collect()
}
