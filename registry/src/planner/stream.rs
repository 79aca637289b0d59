//! Streams, and the views that read them. A stream can gain fields, and a view's features can be
//! corrected, because a [build](crate::stream::build) computes the view again.

use super::{draft::PlanDraft, stream_keys::describe_unfit_keys};
use crate::{
    aggregation::{Computation, EventsDefinition},
    definition::{DefinitionFile, ViewDefinition},
    plan::{COMPUTATION_FIELD, DefinitionAction, HISTORY_FIELD},
    state::{ALL_REGIONS, Entity, View, ViewOptions, feature_id},
    stream::{Stream, StreamDefinition, build::StreamInput, fields::name_field},
    validate,
};
use aggregate::limits::FIELDS;
use proto::{
    id::{ProjectId, ResidencyId, SchemaVersion},
    name::Name,
    reason::ErrorReason,
    suggestion::suggest_names,
    version::OrderBy,
};
use serde_json::json;
use std::{collections::BTreeMap, sync::Arc};

impl PlanDraft {
    pub(super) fn plan_streams(&mut self, file: &DefinitionFile, files: &[DefinitionFile]) {
        let project = self.find_or_create_project(&file.project);
        for definition in &file.streams {
            let object = format!("stream {}", definition.name);
            if !self.register_object(project, &object) {
                continue;
            }
            if definition.needs_safe_defaults() && !self.registry.has_safe_defaults() {
                let message = format!(
                    "{object}: event_id, max_late, freshness and batch need cluster format 7, and so do the \
                     `expression`, `lookup` and `keys` of a field; upgrade all nodes, and run `atoll \
                     upgrade finalize`"
                );
                self.refuse(ErrorReason::IncompatibleChange, &object, message);
                continue;
            }
            let Some(definition) = &self.resolve_lookups(project, definition, files) else {
                continue;
            };
            let residency = match self.resolve_residency(definition.regions.as_ref(), &object) {
                Ok(residency) => residency,
                Err(error) => {
                    self.plan.refusals.push(error);
                    continue;
                }
            };
            match self.find_view(project, &definition.name, None).cloned() {
                None => {
                    let residency = residency.unwrap_or(ALL_REGIONS);
                    self.create_stream(project, definition, residency, &object);
                }
                Some(present) if present.stream.is_none() => {
                    self.refuse_shared_name(&present, &object);
                }
                Some(present) if residency.is_some_and(|regions| regions != present.residency) => {
                    let message = format!(
                        "{object}: the regions that hold it cannot change; define another stream"
                    );
                    self.refuse(ErrorReason::IncompatibleChange, &object, message);
                }
                Some(present) => self.alter_stream(&present, definition, &object),
            }
        }
    }

    pub(super) fn refuse_shared_name(&mut self, present: &View, object: &str) {
        let message = format!(
            "{object} has the name of {}, so a write could mean either; choose another name",
            present.object_name()
        );
        self.refuse(ErrorReason::InvalidDefinition, object, message);
    }

    fn create_stream(
        &mut self,
        project: ProjectId,
        definition: &StreamDefinition,
        residency: ResidencyId,
        object: &str,
    ) {
        let Some(events) = self.resolve_events(definition, &EventsDefinition::default()) else {
            return;
        };
        let entity = self.registry.find_or_create_no_entity(project);
        let id = self.registry.next_ids.view;
        self.registry.next_ids.take_row_set();
        let mut stream = self.registry.new_stream(residency);
        stream.events.fields.clone_from(&events.fields);
        self.resolve_event_ids(&mut stream, definition, &BTreeMap::new(), object);
        self.resolve_stream_sources(project, &mut stream, &events, object);
        self.check_erased_fields(project, &definition.name, &stream.events, &[]);
        let view = View {
            stream: Some(stream),
            order_by: OrderBy::WriteTime,
            residency,
            settings: self.resolve_stream_settings(definition, &ViewOptions::default()),
            ..View::without_features(id, definition.name.clone(), &entity)
        };
        let fields: Vec<_> = definition.fields.iter().map(|field| field.name.as_str()).collect();
        let mut summary =
            format!("fields {}; history {}", fields.join(", "), view.settings.history);
        if let Some((name, ids)) = definition.event_id.as_ref().zip(view.event_ids()) {
            summary = format!("{summary}; event_id {name}; max_late {}", ids.max_late);
        }
        if let Some(batch) = &view.settings.batch {
            summary = format!("{summary}; from {batch}");
        }
        self.check_batch(&view, object);
        self.add_change(project, DefinitionAction::Create, object.to_owned()).to = Some(summary);
        self.show_derived_fields(project, &events, object);
        self.add_view(view);
    }

    fn alter_stream(&mut self, present: &View, definition: &StreamDefinition, object: &str) {
        let project = present.project;
        let present_events = present.events().expect("a stream has events");
        let Some(wanted) = self.resolve_events(definition, present_events) else { return };
        let mut view = present.clone();
        view.settings = self.resolve_stream_settings(definition, &present.settings);
        self.alter_settings(project, object, &present.settings, &view.settings);
        if view.settings.history.span() < present.settings.history.span() {
            self.mark_as_breaking(present, object, HISTORY_FIELD);
        }
        self.alter_stream_events(&mut view, &wanted, FIELDS, object);
        self.alter_event_ids(&mut view, present, definition, object);
        if let Some(events) = view.events() {
            let readers = self.registry.views.values_mut();
            for reader in readers.filter(|reader| reader.stream_id() == Some(present.id)) {
                if reader.events().is_some_and(|known| known.fields != events.fields)
                    && let Some(aggregation) = &mut Arc::make_mut(reader).aggregation
                {
                    aggregation.events.fields.clone_from(&events.fields);
                }
            }
        }
        self.plan_expression_corrections(present);
        self.check_batch(&view, object);
        if view != *present {
            self.registry.views.insert(view.id, Arc::new(view));
        }
    }

    /// Gives the private stream of a view the fields and the sources of the view's `events`.
    pub(super) fn alter_private_stream(
        &mut self,
        owner: &mut View,
        present: &View,
        wanted: &EventsDefinition,
        object: &str,
    ) {
        let mut stream = present.clone();
        let key_count = self.registry.entities[&owner.entity].keys.len();
        self.alter_stream_events(&mut stream, wanted, FIELDS + key_count, object);
        if let Some((aggregation, events)) = owner.aggregation.as_mut().zip(stream.events()) {
            aggregation.events.fields.clone_from(&events.fields);
        }
        if stream != *present {
            self.registry.views.insert(stream.id, Arc::new(stream));
        }
    }

    fn alter_stream_events(
        &mut self,
        view: &mut View,
        wanted: &EventsDefinition,
        max_fields: usize,
        object: &str,
    ) {
        let project = view.project;
        let stream = view.stream.as_mut().expect("the caller has found a stream");
        let before = stream.events.clone();
        for field in &wanted.fields {
            let place = match stream.owner {
                None => name_field(&field.name, &view.name),
                Some(_) => object.to_owned(),
            };
            self.alter_field(project, &mut stream.events.fields, field, object, &place);
        }
        if stream.events.fields.len() > max_fields {
            let message = format!(
                "{object} can have at most {FIELDS} fields, including those that the file no longer lists"
            );
            self.refuse(ErrorReason::InvalidDefinition, object, message);
        }
        if stream.events.fields.len() > before.fields.len() {
            view.schema = SchemaVersion(view.schema.0 + 1);
        }
        self.resolve_stream_sources(project, stream, wanted, object);
        self.check_erased_fields(project, &view.name, &stream.events, &before.fields);
        let describe_sources = |events: &EventsDefinition| {
            events.sources.iter().map(Name::as_str).collect::<Vec<_>>().join(", ")
        };
        let [from, to] = [&before, wanted].map(describe_sources);
        self.add_setting_change(project, object, "sources", from, to);
        let [from, to] = [&before, wanted].map(|events| json!(events.event_time).to_string());
        self.add_setting_change(project, object, "event_time", from, to);
        let [from, to] = [&before, wanted].map(|events| json!(events.keys).to_string());
        self.add_setting_change(project, object, "keys", from, to);
    }

    fn resolve_stream_sources(
        &mut self,
        project: ProjectId,
        stream: &mut Stream,
        definition: &EventsDefinition,
        object: &str,
    ) {
        stream.events.sources.clone_from(&definition.sources);
        stream.events.event_time.clone_from(&definition.event_time);
        stream.events.keys.clone_from(&definition.keys);
        stream.sources =
            self.find_event_sources(project, &definition.sources, &mut stream.topics, object);
    }

    fn resolve_stream_settings(
        &self,
        definition: &StreamDefinition,
        present: &ViewOptions,
    ) -> ViewOptions {
        let defaults = ViewOptions::default();
        let StreamDefinition { history, freshness, owner, description, tags, .. } = definition;
        ViewOptions {
            freshness: self.resolve_setting(
                freshness.as_ref(),
                &present.freshness,
                defaults.freshness,
            ),
            history: self.resolve_setting(history.as_ref(), &present.history, defaults.history),
            owner: self.resolve_setting(owner.as_ref(), &present.owner, String::new()),
            description: self.resolve_setting(
                description.as_ref(),
                &present.description,
                String::new(),
            ),
            tags: self.resolve_setting(tags.as_ref(), &present.tags, Vec::new()),
            batch: self.resolve_batch(definition.batch.as_ref(), present),
            ..defaults
        }
    }

    /// Gives a view the fields and the regions of its stream, so that it can be planned like a view
    /// with `events`. Returns `None` if the view is refused.
    pub(super) fn expand_stream(
        &mut self,
        project: ProjectId,
        definition: &ViewDefinition,
        entity: &Entity,
        object: &str,
    ) -> Option<ViewDefinition> {
        let Some(name) = &definition.stream else {
            return Some(definition.clone());
        };
        let found = self.find_view(project, name, None).cloned();
        if found.is_none() && self.is_defined(project, &format!("stream {name}")) {
            // The stream's own refusal says what is wrong.
            return None;
        }
        let Some((view, stream)) =
            found.as_ref().and_then(|view| Some((view, view.stream.as_ref()?)))
        else {
            let message = if found.is_some() {
                format!(
                    "{object} names {name} as its stream, but {name} is a view, and no view can \
                     read another one; add the features to {name}, or declare a stream"
                )
            } else {
                let views = self.registry.declared_views();
                let streams = views.filter(|view| view.project == project && view.stream.is_some());
                let hint = self.suggest(|| {
                    suggest_names(name.as_str(), streams.map(|view| view.name.as_str()), "streams")
                });
                format!("{object} names stream {name}, which does not exist; define it ({hint})")
            };
            self.refuse(ErrorReason::InvalidDefinition, object, message);
            return None;
        };
        let expanded = ViewDefinition {
            events: Some(EventsDefinition {
                fields: stream.events.fields.clone(),
                ..EventsDefinition::default()
            }),
            regions: self.registry.view_regions(view),
            ..definition.clone()
        };
        let mut problems = validate::validate_computed_features(&expanded);
        problems.extend(describe_unfit_keys(&stream.events, entity, &definition.keys));
        for problem in &problems {
            self.refuse(ErrorReason::InvalidDefinition, object, format!("{object}: {problem}"));
        }
        problems.is_empty().then_some(expanded)
    }

    /// Ends the description of a new view whose entity may need a `part_of`. The warning is in the
    /// description so that an apply without a plan shows it. The Python client logs its "WARNING".
    pub(super) fn warn_of_missing_owner(&self, entity: &Entity) -> Option<String> {
        let entities = self.registry.entities.values();
        let owners: Vec<_> = entities
            .filter(|other| other.part_of.is_none() && entity.could_be_part_of(other))
            .map(|other| other.name.as_str())
            .collect();
        (!entity.declares_owner() && !owners.is_empty()).then(|| {
            format!(
                "; WARNING: entity {} has no `part_of`, so Atoll refuses to erase a {}; name its \
                 owner, or add `part_of: none`",
                entity.name,
                owners.join(" or ")
            )
        })
    }

    /// The stream of a definition that [`Self::expand_stream`] has accepted.
    pub(super) fn find_input(
        &self,
        project: ProjectId,
        definition: &ViewDefinition,
    ) -> Option<StreamInput> {
        let stream = self.find_view(project, definition.stream.as_ref()?, None)?.id;
        Some(StreamInput::new(stream))
    }

    /// Gives the features of a stream's view the computations of its definition.
    pub(super) fn plan_corrections(
        &mut self,
        present: &View,
        view: &mut View,
        definition: &ViewDefinition,
        object: &str,
    ) {
        for feature in &mut view.features {
            if let Some(computation) = definition.find_computation(&feature.name) {
                feature.computation = Some(computation);
            }
        }
        // `check_views_of_streams` reports features that no longer fit together.
        let (Ok(Some(before)), Ok(Some(after))) =
            (present.aggregate_schema(), view.aggregate_schema())
        else {
            return;
        };
        let mut has_corrections = false;
        for (index, old) in present.features.iter().enumerate() {
            let id = feature_id(index);
            let new = &view.features[index];
            if old.ty() != new.ty() || before.list_length(id) != after.list_length(id) {
                let message = format!(
                    "{object}: the type and the `n` of {} cannot change, because models rely on \
                     them; add a feature with another name",
                    new.name
                );
                self.refuse(ErrorReason::IncompatibleChange, object, message);
            }
            let has_same_events = present.resolve_feature(old) == view.resolve_feature(new);
            if has_same_events && before.list_columns(id) == after.list_columns(id) {
                // Another spelling of the same computation needs no build.
                // But the old operands of a ratio may mean something else now.
                if view.resolve_feature(old) == view.resolve_feature(new) {
                    view.features[index].computation.clone_from(&old.computation);
                }
                continue;
            }
            has_corrections |= !has_same_events;
            let describe = |view: &View| {
                let parts = view.window_computations(&old.name).into_iter();
                parts
                    .map(|part| Computation::Window(part).to_string())
                    .collect::<Vec<_>>()
                    .join(" / ")
            };
            let note = if has_same_events { ", lined up with other lists than before" } else { "" };
            let read_by = self.original_registry.readers_of_feature(view.id, id);
            let label = format!("feature {}:{}", view.label(), new.name);
            let change = self.add_change(view.project, DefinitionAction::Alter, label);
            change.field = COMPUTATION_FIELD.to_owned();
            change.from = Some(describe(present));
            change.to = Some(describe(view) + note);
            change.breaks_readers = !read_by.is_empty();
            change.read_by = read_by;
        }
        let changed_features = view.list_changed_features(present);
        let input = view.aggregation.as_mut().and_then(|aggregation| aggregation.input.as_mut());
        let Some(input) = input else { return };
        for feature in changed_features {
            input.corrected_at.insert(feature, self.registry.next_revision());
        }
        if has_corrections {
            input.before_correction = present.computations();
        }
    }

    /// Each region and each source has its own sketches in a key's row. Only a change of the
    /// features or the sources is checked, so that a new region does not block all later plans.
    fn describe_too_many_sketches(&self, view: &View, stream: &View) -> Option<String> {
        let count_sources = |view: &View| view.stream.as_ref().map_or(0, |own| own.sources.len());
        let source_count = count_sources(stream);
        let before = &self.original_registry.views;
        if before.get(&view.id).is_some_and(|old| old.computations() == view.computations())
            && before.get(&stream.id).is_some_and(|old| count_sources(old) >= source_count)
        {
            return None;
        }
        let region_count = self.registry.residency_regions(view.residency).len();
        view.describe_too_many_sketches(region_count, source_count, self.registry.max_future())
    }

    /// Checks each view against its stream, after both have got their changes.
    pub(super) fn check_views_of_streams(&mut self) {
        let registry = self.registry.clone();
        for view in registry.views.values() {
            let Some(id) = view.stream_id() else { continue };
            let object = view.object_name();
            let problem = match registry.views.get(&id) {
                Some(stream) => view
                    .find_obstacle_to_build(stream, registry.max_future())
                    .or_else(|| self.describe_too_many_sketches(view, stream)),
                None => Some(format!(
                    "it reads {}, which therefore cannot be removed; keep the stream in the files, \
                     or remove its views too",
                    self.original_registry.views[&id].object_name()
                )),
            };
            if let Some(problem) = problem {
                self.refuse(
                    ErrorReason::InvalidDefinition,
                    &object,
                    format!("{object}: {problem}"),
                );
            }
        }
    }
}

impl StreamDefinition {
    /// Whether nodes of the previous release could not read the definition.
    pub(crate) fn needs_safe_defaults(&self) -> bool {
        self.event_id.is_some()
            || self.max_late.is_some()
            || self.freshness.is_some()
            || self.batch.is_some()
            || self.fields.iter().any(|field| {
                field.expression.is_some() || field.lookup.is_some() || !field.keys.is_empty()
            })
    }
}
