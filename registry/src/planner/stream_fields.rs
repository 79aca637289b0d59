//! The fields of a stream in a plan: their types, what may change about them, and which features a
//! corrected expression changes.

use super::{draft::PlanDraft, stream_keys::describe_unfit_keys};
use crate::{
    aggregation::{EventField, EventsDefinition},
    plan::{COMPUTATION_FIELD, DefinitionAction},
    state::{View, feature_id},
    stream::{
        StreamDefinition,
        fields::{FieldExpressions, StreamField, name_field},
    },
};
use expression::{EventProgram, FieldSource};
use proto::{
    id::{FeatureId, ProjectId},
    name::Name,
    reason::ErrorReason,
    types::ScalarType,
};
use std::{collections::BTreeSet, sync::Arc};

impl PlanDraft {
    /// Gives each field of a definition its type. Expressions can also read the `present` fields that
    /// the file no longer lists. Returns `None` if a field is refused.
    pub(super) fn resolve_events(
        &mut self,
        definition: &StreamDefinition,
        present: &EventsDefinition,
    ) -> Option<EventsDefinition> {
        let is_listed =
            |field: &&EventField| definition.fields.iter().any(|listed| listed.name == field.name);
        let unlisted = present.fields.iter().filter(|field| !is_listed(field));
        let mut all = definition.fields.clone();
        all.extend(unlisted.cloned().map(StreamField::from));
        let mut fields = match resolve_types(&all) {
            Ok(fields) => fields,
            Err((field, problem)) => {
                let object = all[usize::from(field.0)].object_name(&definition.name);
                self.refuse(
                    ErrorReason::InvalidDefinition,
                    &object,
                    format!("{object}: {problem}"),
                );
                return None;
            }
        };
        fields.truncate(definition.fields.len());
        fields.iter_mut().for_each(|field| keep_spelling(field, present));
        Some(EventsDefinition {
            sources: definition.sources.clone(),
            event_time: definition.event_time.clone(),
            fields,
            ..EventsDefinition::default()
        })
    }

    /// Adds a line for each derived field of a new stream.
    pub(super) fn show_derived_fields(
        &mut self,
        project: ProjectId,
        events: &EventsDefinition,
        object: &str,
    ) {
        for field in events.fields.iter().filter(|field| field.is_derived()) {
            let change = self.add_change(project, DefinitionAction::Create, object.to_owned());
            change.field = format!("field {}", field.name);
            change.to = Some(describe_field(field));
        }
    }

    /// Fields are never removed, because events contain them by position. A refusal points to `place`.
    pub(super) fn alter_field(
        &mut self,
        project: ProjectId,
        fields: &mut Vec<EventField>,
        wanted: &EventField,
        object: &str,
        place: &str,
    ) {
        let name = &wanted.name;
        let setting = format!("field {name}");
        let Some(present) = fields.iter_mut().find(|field| field.name == *name) else {
            let description = describe_field(wanted);
            self.add_setting_change(project, object, &setting, String::new(), description);
            return fields.push(wanted.clone());
        };
        if let Some(problem) = describe_impossible_change(present, wanted) {
            let message =
                format!("{object}: field {name} {problem}; add a field with another name");
            return self.refuse(ErrorReason::IncompatibleChange, place, message);
        }
        let given = wanted.checks.clone().map(Some);
        let checks = match wanted.lookup {
            Some(_) => None,
            None => self.resolve_setting(given.as_ref(), &present.checks, None),
        };
        let wanted = EventField { checks, ..wanted.clone() };
        let from = describe_field(present);
        self.add_setting_change(project, object, &setting, from, describe_field(&wanted));
        *present = wanted;
    }

    /// An erasure finds the events of a person by the join keys, so the stream must store those.
    pub(super) fn check_erased_fields(
        &mut self,
        project: ProjectId,
        stream: &Name,
        events: &EventsDefinition,
        earlier_fields: &[EventField],
    ) {
        for field in &events.fields[earlier_fields.len()..] {
            let Some(name) = &field.erase_with else { continue };
            let entity = self.registry.entity(project, name.as_str());
            let problem = match entity.filter(|entity| !entity.keys.is_empty()) {
                None => Some("that entity does not exist; define it".to_owned()),
                Some(entity) => describe_unfit_keys(events, entity, &field.keys).or_else(|| {
                    let key_fields = events.find_renamed_key_fields(entity, &field.keys)?;
                    key_fields.iter().find(|key_field| events.is_computed(**key_field))?;
                    Some(
                        "an expression computes its key, which must be a field that writers send"
                            .to_owned(),
                    )
                }),
            };
            if let Some(problem) = problem {
                let relation = match &field.lookup {
                    Some(lookup) => format!("looks up {lookup}"),
                    None => format!("is erased with {name}"),
                };
                let message =
                    format!("stream {stream}: field {} {relation}, but {problem}", field.name);
                self.refuse(
                    ErrorReason::InvalidDefinition,
                    &name_field(&field.name, stream),
                    message,
                );
            }
        }
    }

    /// Treats each feature that reads a corrected expression as corrected. The views of the stream
    /// already have the new expressions.
    pub(super) fn plan_expression_corrections(&mut self, stream_before: &View) {
        let earlier = stream_before.expressions();
        let views: Vec<_> = self.registry.views_of_stream(stream_before.id).cloned().collect();
        for mut view in views {
            let corrected = view.list_corrected_fields(&earlier);
            let features = self.show_corrected_features(&view, &corrected, &earlier);
            if !features.is_empty()
                && let Some(aggregation) = &mut Arc::make_mut(&mut view).aggregation
                && let Some(input) = &mut aggregation.input
            {
                let revision = self.registry.next_revision();
                input.corrected_at.extend(features.into_iter().map(|feature| (feature, revision)));
                // An undo of the view cannot take back this change, which is now the last one.
                input.before_correction.clear();
                self.registry.views.insert(view.id, view);
            }
        }
    }

    /// Adds a line for each feature and each corrected field that it reads. Returns those features.
    fn show_corrected_features(
        &mut self,
        view: &View,
        corrected: &BTreeSet<FeatureId>,
        earlier: &FieldExpressions,
    ) -> BTreeSet<FeatureId> {
        let entity = Arc::clone(&self.registry.entities[&view.entity]);
        let fields = view.events().map_or_default(|events| events.fields.as_slice());
        let computations = view.computations();
        let mut features = BTreeSet::new();
        for &id in corrected {
            let EventField { name, expression, .. } = &fields[usize::from(id.0)];
            let describe = |text: &String| format!("with {name} = {}", to_one_line(text));
            for feature in view.list_features_reading(&[id].into(), &computations, earlier, &entity)
            {
                let read_by = self.original_registry.readers_of_feature(view.id, feature);
                let feature_name = &view.features[usize::from(feature.0)].name;
                let label = format!("feature {}:{feature_name}", view.label());
                let change = self.add_change(view.project, DefinitionAction::Alter, label);
                change.field = COMPUTATION_FIELD.to_owned();
                change.from = earlier.get(&id).map(describe);
                change.to = expression.as_ref().map(describe);
                change.breaks_readers = !read_by.is_empty();
                change.read_by = read_by;
                features.insert(feature);
            }
        }
        features
    }
}

/// Fails with the index of a field, and with what is wrong with it.
fn resolve_types(fields: &[StreamField]) -> Result<Vec<EventField>, (FeatureId, String)> {
    let sources = fields.iter().enumerate().map(|(index, field)| {
        let source = match &field.expression {
            Some(text) => FieldSource::Expression(text),
            None => FieldSource::Stored(field.ty.expect("the file was validated")),
        };
        (feature_id(index), field.name.as_str(), source)
    });
    let program = EventProgram::compile(&sources.collect::<Vec<_>>())
        .map_err(|error| (error.field, error.message))?;
    let resolve = |(index, field): (usize, &StreamField)| {
        let id = feature_id(index);
        let ty = program.type_of(id).or(field.ty).expect("the file was validated");
        if field.ty.is_some_and(|given| given != ty) {
            return Err((id, format!("its expression gives {}; remove `type`", ty.as_str())));
        }
        Ok(field.clone().with_type(ty))
    };
    fields.iter().enumerate().map(resolve).collect()
}

/// Another spelling of the same expression needs no build, so the stream keeps the one that it has.
fn keep_spelling(wanted: &mut EventField, present: &EventsDefinition) {
    let Some(text) = &wanted.expression else { return };
    let Ok((id, _)) = present.find_field(wanted.name.as_str()) else { return };
    let before = present.expressions();
    let mut edited = before.clone();
    if edited.insert(id, text.clone()).is_some_and(|earlier| earlier != *text)
        && present.compile(&edited) == present.compile(&before)
    {
        wanted.expression = before.get(&id).cloned();
    }
}

fn describe_impossible_change(present: &EventField, wanted: &EventField) -> Option<String> {
    let [from, to] = [present.ty, wanted.ty].map(ScalarType::as_str);
    let find_owner = |field: &EventField| {
        let mut keys = field.keys.clone();
        keys.retain(|key, source| key != source);
        (field.erase_with.clone(), keys)
    };
    let has_other_owner = find_owner(present) != find_owner(wanted);
    Some(match (&present.expression, &wanted.expression) {
        (None, Some(_)) => "is stored in the events, and cannot get an `expression`".to_owned(),
        (Some(_), None) => "is missing in the stored events, and needs its `expression`".to_owned(),
        (Some(_), Some(_)) if from != to => format!("is {from}, but the new expression gives {to}"),
        (None, None) if from != to => {
            format!("is {from} in the stored events, and cannot become {to}")
        }
        _ if has_other_owner && wanted.lookup.is_some() => {
            "can look up only the entity and the keys with which it is erased".to_owned()
        }
        _ if has_other_owner && present.lookup.is_some() => {
            "keeps the values that were looked up, and therefore needs the `erase_with` and the `keys` that `atoll registry show` prints".to_owned()
        }
        _ if has_other_owner => {
            "cannot change its `erase_with`, because the events of erased people can no longer be found"
                .to_owned()
        }
        _ => return None,
    })
}

fn describe_field(field: &EventField) -> String {
    let expression = field.expression.as_ref().map(|text| format!(", {}", to_one_line(text)));
    let lookup = field.lookup.as_ref().map(|lookup| format!(", looked up in {lookup}"));
    let path = field.field.as_ref().map(|path| format!(" from {path}"));
    let owner = field.erase_with.as_ref().map(|entity| format!(", erased with {entity}"));
    let keys = field.keys.values().map(|key_field| format!(" in {key_field}"));
    let checks = field.checks.as_ref().filter(|checks| !checks.is_empty());
    let checks = checks.map(|checks| format!(", checks {{ {checks} }}"));
    let parts =
        [Some(field.ty.as_str().to_owned()), expression, lookup, path, owner].into_iter().flatten();
    parts.chain(keys).chain(checks).collect()
}

fn to_one_line(expression: &str) -> String {
    expression.lines().map(str::trim).collect::<Vec<_>>().join(" ")
}
