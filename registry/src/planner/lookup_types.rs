//! Gives each lookup field the version, the type and the entity of its feature.
//!
//! Streams are planned before views, and a stream may read one of its own views. So the types come
//! from the files, and from the registry where the files do not define an object.

use super::draft::PlanDraft;
use crate::{
    aggregation::{EventField, EventsDefinition},
    definition::{DefinitionFile, FeatureDefinition, ViewDefinition},
    state::{View, feature_id},
    stream::{StreamDefinition, fields::StreamField, lookups::FieldLookup},
};
use expression::{EventProgram, FieldSource};
use proto::{
    id::ProjectId,
    name::Name,
    reason::ErrorReason,
    suggestion::suggest_names,
    types::{FeatureType, ScalarType},
};
use std::{collections::BTreeMap, sync::Arc};

/// Longer chains of new fields would exhaust the stack.
const MAX_CHAIN: usize = 128;

impl PlanDraft {
    /// Returns `None` if a field is refused.
    pub(super) fn resolve_lookups(
        &mut self,
        project: ProjectId,
        definition: &StreamDefinition,
        files: &[DefinitionFile],
    ) -> Option<StreamDefinition> {
        let name = &self.registry.projects[&project];
        let mut finder = TypeFinder {
            draft: self,
            project,
            files: files.iter().filter(|file| file.project == *name).collect(),
            path: Vec::new(),
            found: BTreeMap::new(),
        };
        let mut resolved = definition.clone();
        let mut problems = Vec::new();
        for field in resolved.fields.iter_mut().filter(|field| field.lookup.is_some()) {
            finder.path = vec![(definition.name.clone(), field.name.clone())];
            match finder.resolve(&definition.name, field) {
                Ok(complete) => *field = complete,
                Err(problem) => problems.push((field.object_name(&definition.name), problem)),
            }
        }
        for (object, problem) in &problems {
            self.refuse(ErrorReason::InvalidDefinition, object, format!("{object}: {problem}"));
        }
        problems.is_empty().then_some(resolved)
    }
}

struct TypeFinder<'a> {
    draft: &'a PlanDraft,
    project: ProjectId,
    files: Vec<&'a DefinitionFile>,
    /// The stream and the name of each field that waits for the type of the next one.
    path: Vec<(Name, Name)>,
    found: BTreeMap<(Name, Name), ScalarType>,
}

impl<'a> TypeFinder<'a> {
    fn resolve(&mut self, stream: &Name, field: &StreamField) -> Result<StreamField, String> {
        let mut lookup = field.lookup.clone().expect("it is a lookup field");
        lookup.view.version = Some(self.choose_version(stream, field, &lookup)?);
        let (ty, entity) = self.describe_feature(&lookup)?;
        let FeatureType::Scalar(ty) = ty else {
            return Err(format!(
                "{lookup} is {ty}, but a field cannot be a list or a vector; look up a scalar"
            ));
        };
        if field.ty.is_some_and(|given| given != ty) {
            return Err(format!("{lookup} is {}; remove `type`", ty.as_str()));
        }
        if field.erase_with.is_some() && field.erase_with != entity {
            return Err(
                "a lookup field is erased with the entity of its view; remove `erase_with`"
                    .to_owned(),
            );
        }
        let registry = &self.draft.registry;
        let found = entity.as_ref().and_then(|name| registry.entity(self.project, name.as_str()));
        let mut keys = field.keys.clone();
        for key in found.iter().flat_map(|entity| &entity.keys) {
            keys.entry(key.name.clone()).or_insert_with(|| key.name.clone());
        }
        if entity.is_none() && !keys.is_empty() {
            return Err(format!("view {} has no join keys; remove `keys`", lookup.view));
        }
        Ok(StreamField {
            ty: Some(ty),
            lookup: Some(lookup),
            erase_with: entity,
            keys,
            ..field.clone()
        })
    }

    /// A field keeps its version, because a new one may have no rows yet.
    fn choose_version(
        &self,
        stream: &Name,
        field: &StreamField,
        lookup: &FieldLookup,
    ) -> Result<u16, String> {
        let name = &lookup.view.name;
        let present = self.find_present_field(stream, field.name.as_str());
        let kept =
            present.and_then(|field| field.lookup.as_ref().filter(|old| old.view.name == *name));
        let defined = self.defined_views().filter(|view| view.name == *name);
        let stored = self.find_stored_view(name, None);
        let newest = defined.map(|view| view.version).chain(stored.map(|view| view.version)).max();
        let version = lookup.view.version.or_else(|| kept?.view.version).or(newest);
        version.ok_or_else(|| self.describe_missing_view(lookup))
    }

    fn defined_views(&self) -> impl Iterator<Item = &'a ViewDefinition> {
        self.files.iter().flat_map(|file| &file.views)
    }

    fn find_stored_view(&self, name: &Name, version: Option<u16>) -> Option<&'a Arc<View>> {
        self.draft.find_view(self.project, name, version).filter(|view| view.stream.is_none())
    }

    fn find_present_field(&self, stream: &Name, name: &str) -> Option<&'a EventField> {
        let stream = self.draft.find_view(self.project, stream, None)?.stream.as_ref()?;
        stream.events.fields.iter().find(|field| field.name.as_str() == name)
    }

    fn describe_missing_view(&self, lookup: &FieldLookup) -> String {
        let stored = self.draft.registry.declared_views();
        let stored = stored.filter(|view| view.project == self.project && view.stream.is_none());
        let defined = self.defined_views().map(|view| view.name.as_str());
        let mut names: Vec<_> = stored.map(|view| view.name.as_str()).chain(defined).collect();
        names.sort_unstable();
        names.dedup();
        let hint = self
            .draft
            .suggest(|| suggest_names(lookup.view.name.as_str(), names.into_iter(), "views"));
        format!("it looks up view {}, which does not exist; define it ({hint})", lookup.view)
    }

    /// Returns the type of a feature, and the entity of its view.
    fn describe_feature(
        &mut self,
        lookup: &FieldLookup,
    ) -> Result<(FeatureType, Option<Name>), String> {
        let FieldLookup { view: reference, feature: name } = lookup;
        let defined = self
            .defined_views()
            .find(|view| view.name == reference.name && Some(view.version) == reference.version);
        let has_name =
            |own: &&FeatureDefinition| own.name == *name || own.renamed_from.contains(name);
        if let Some(view) = defined
            && let Some(feature) = view.features.iter().find(has_name)
        {
            return Ok((self.type_of_feature(view, feature)?, view.entity.clone()));
        }
        let stored = self.find_stored_view(&reference.name, reference.version);
        if let Some(view) = stored
            && let Some((_, feature)) = view.feature(name)
        {
            let entity = self.draft.registry.entities[&view.entity].declared_name();
            return Ok((feature.ty(), entity.cloned()));
        }
        let names: Vec<_> = match (defined, stored) {
            (Some(view), _) => view.features.iter().map(|own| own.name.as_str()).collect(),
            (None, Some(view)) => view.features.iter().map(|own| own.name.as_str()).collect(),
            (None, None) => return Err(self.describe_missing_view(lookup)),
        };
        let hint =
            self.draft.suggest(|| suggest_names(name.as_str(), names.into_iter(), "its features"));
        Err(format!("view {reference} has no feature {name}; {hint}"))
    }

    fn type_of_feature(
        &mut self,
        view: &ViewDefinition,
        feature: &FeatureDefinition,
    ) -> Result<FeatureType, String> {
        let mut view_with_events = view.clone();
        if let Some(stream) = &view.stream {
            let fields = self.find_types(stream, view.list_field_names(feature))?;
            view_with_events.events =
                Some(EventsDefinition { fields, ..EventsDefinition::default() });
        }
        let ty = view_with_events.type_of(feature);
        ty.map_err(|error| format!("{}:{} has no type, because {error}", view.name, feature.name))
    }

    /// Returns those of the named fields that a stream has.
    fn find_types(&mut self, stream: &Name, names: Vec<&str>) -> Result<Vec<EventField>, String> {
        let streams = self.files.iter().flat_map(|file| &file.streams);
        let listed: Vec<&'a StreamField> =
            streams.filter(|own| own.name == *stream).flat_map(|own| &own.fields).collect();
        let mut fields = Vec::<EventField>::new();
        for name in names {
            if fields.iter().any(|field| field.name.as_str() == name) {
                continue;
            }
            if let Some(present) = self.find_present_field(stream, name) {
                fields.push(present.clone());
            } else if let Some(&field) = listed.iter().find(|field| field.name.as_str() == name) {
                fields.push(field.clone().with_type(self.type_of_new_field(stream, field)?));
            }
        }
        Ok(fields)
    }

    fn type_of_new_field(
        &mut self,
        stream: &Name,
        field: &StreamField,
    ) -> Result<ScalarType, String> {
        let step = (stream.clone(), field.name.clone());
        if let Some(ty) = self.found.get(&step) {
            return Ok(*ty);
        }
        if let Some(start) = self.path.iter().position(|earlier| *earlier == step) {
            let names = self.path[start..].iter().chain([&step]).map(|(_, name)| name.as_str());
            return Err(describe_cycle(&names.collect::<Vec<_>>()));
        }
        if self.path.len() == MAX_CHAIN {
            return Err(format!(
                "it ends a chain of more than {MAX_CHAIN} derived fields; shorten it"
            ));
        }
        self.path.push(step.clone());
        let ty = match (&field.expression, &field.lookup) {
            (Some(text), _) => Some(self.type_of_expression(stream, &field.name, text)?),
            (None, Some(_)) => self.resolve(stream, field)?.ty,
            (None, None) => field.ty,
        };
        self.path.pop();
        Ok(*self.found.entry(step).or_insert(ty.expect("the file was validated")))
    }

    fn type_of_expression(
        &mut self,
        stream: &Name,
        name: &Name,
        text: &str,
    ) -> Result<ScalarType, String> {
        let inputs = self.find_types(stream, expression::list_names(text))?;
        let stored =
            inputs.iter().map(|field| (field.name.as_str(), FieldSource::Stored(field.ty)));
        let sources = stored.chain([(name.as_str(), FieldSource::Expression(text))]).enumerate();
        let sources = sources.map(|(index, (name, source))| (feature_id(index), name, source));
        let program = EventProgram::compile(&sources.collect::<Vec<_>>()).map_err(|error| {
            format!("it depends on the field {name} of stream {stream}: {}", error.message)
        })?;
        Ok(program.type_of(feature_id(inputs.len())).expect("it is the expression field"))
    }
}

pub(super) fn describe_cycle(fields: &[&str]) -> String {
    format!(
        "fields depend on each other in a cycle ({}); look up a feature that does not read this field",
        fields.join(" → ")
    )
}
