//! Feature views: which changes a version accepts, and which need a new version.
//!
//! A version accepts new, renamed and reordered features, wider types, defaults, deprecations, another TTL, and
//! information for people. All other changes (entity, order_by, residency, removal of features, other
//! types) would alter the meaning of stored rows or the columns of running readers.

use super::{
    super::{
        definition::{DefinitionFile, ViewDefinition, ViewResidency},
        duration::DurationLimit,
        plan::{DEFAULT_VERSION_FIELD, DefinitionAction, OmittedObjects},
        state::{ALL_REGIONS, Entity, Registry, View, ViewOptions},
    },
    draft::{PlanDraft, describe_tags},
    feature::new_feature,
    source::describe_view_source,
};
use crate::plan::{HISTORY_FIELD, TTL_FIELD};
use proto::{
    id::{ProjectId, RegionId, ResidencyId, SchemaVersion, ViewId},
    name::Name,
    reason::{ErrorReason, RequestError},
    suggestion,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

impl PlanDraft {
    pub(super) fn plan_views(&mut self, file: &DefinitionFile) {
        let project = self.find_or_create_project(&file.project);
        for definition in &file.views {
            let object = format!("view {}@{}", definition.name, definition.version);
            if !self.register_object(project, &object) {
                continue;
            }
            if definition.needs_safe_defaults() && !self.registry.has_safe_defaults() {
                let message = format!(
                    "{object}: `keys`, `batch` and the function `last` need cluster format 7; upgrade all \
                     nodes, and run `atoll upgrade finalize`"
                );
                self.refuse(ErrorReason::IncompatibleChange, &object, message);
                continue;
            }
            let Some(entity) = self.resolve_entity(project, definition, &object) else {
                continue;
            };
            let namesake = self.find_view(project, &definition.name, None).cloned();
            if let Some(stream) = namesake.filter(|view| view.stream.is_some()) {
                self.refuse_shared_name(&stream, &object);
                continue;
            }
            let Some(expanded) = self.expand_stream(project, definition, &entity, &object) else {
                continue;
            };
            let mut names = definition
                .features
                .iter()
                .flat_map(|feature| feature.renamed_from.iter().chain([&feature.name]))
                .chain(
                    definition
                        .events
                        .iter()
                        .flat_map(|events| &events.fields)
                        .map(|field| &field.name),
                );
            if let Some(name) = names.find(|name| entity.keys.iter().any(|key| key.name == **name))
            {
                let message = format!(
                    "feature or field {name} has the name of a join key of {}; rename it",
                    entity.name
                );
                self.refuse(ErrorReason::InvalidDefinition, &object, message);
                continue;
            }
            let definition = &expanded.with_types();
            let residency = match self.resolve_residency(definition.regions.as_ref(), &object) {
                Ok(residency) => residency,
                Err(error) => {
                    self.plan.refusals.push(error);
                    continue;
                }
            };
            match self.find_view(project, &definition.name, Some(definition.version)).cloned() {
                None => {
                    self.create_view(definition, &entity, residency.unwrap_or(ALL_REGIONS), object);
                }
                Some(present) => self.alter_view(&present, definition, &entity, residency, &object),
            }
        }
    }

    /// Adds a change for each view whose name without a version means another version after the plan.
    pub(super) fn report_default_versions(&mut self) {
        let after = default_versions(&self.registry);
        for (name, old) in default_versions(&self.original_registry) {
            if let Some(new) = after.get(&name).filter(|new| new.version != old.version) {
                let read_by = self.registry.readers(old.id);
                let is_added = new.version > old.version;
                // Gateways refuse a write without a version while a service reads another version.
                let breaks_writers = is_added && !read_by.is_empty();
                let effect = if !read_by.is_empty() {
                    ", so writes must name their version while the old one is read"
                } else if is_added {
                    ", which breaks writers that name no version unless their rows fit the new one"
                } else {
                    ""
                };
                let change = self.add_change(
                    old.project,
                    DefinitionAction::Alter,
                    format!("view {}", old.name),
                );
                change.field = DEFAULT_VERSION_FIELD.to_owned();
                change.read_by = read_by;
                change.breaks_readers = breaks_writers;
                change.from = Some(old.label());
                change.to = Some(new.label() + effect);
            }
        }
    }

    /// Refuses the view if its entity does not exist.
    fn resolve_entity(
        &mut self,
        project: ProjectId,
        definition: &ViewDefinition,
        object: &str,
    ) -> Option<Arc<Entity>> {
        let Some(entity) = &definition.entity else {
            return Some(self.registry.find_or_create_no_entity(project));
        };
        if let Some(found) = self.registry.entity(project, entity.as_str()) {
            return Some(Arc::clone(found));
        }
        let entities = self.registry.entities.values().filter(|other| other.project == project);
        let names = entities.filter_map(|other| other.declared_name()).map(Name::as_str);
        let hint = self.suggest(|| suggestion::suggest_names(entity.as_str(), names, "entities"));
        let message =
            format!("{object} names entity {entity}, which does not exist; define it ({hint})");
        self.refuse(ErrorReason::UnknownEntity, object, message);
        None
    }

    fn create_view(
        &mut self,
        definition: &ViewDefinition,
        entity: &Entity,
        residency: ResidencyId,
        object: String,
    ) {
        let id = self.registry.next_ids.view;
        self.registry.next_ids.view = ViewId(id.0 + 1);
        let schema = SchemaVersion(1);
        let max_late = definition.max_late.unwrap_or(DurationLimit::Unlimited);
        let mut settings = self.resolve_settings(definition, &ViewOptions::default());
        settings.source = self.resolve_view_source(entity.project, definition, None, &object);
        let mut view = View {
            version: definition.version,
            features: definition
                .features
                .iter()
                .map(|feature| new_feature(feature, schema))
                .collect(),
            order_by: definition.order_by.unwrap_or_default(),
            residency,
            max_late,
            longest_max_late: max_late,
            settings,
            ..View::without_features(id, definition.name.clone(), entity)
        };
        self.add_aggregation(&mut view, definition, &object);
        // A rollback has brought back the views that still had their rows.
        let mut removed = self.registry.removed_views.values();
        let has_kept_rows = removed.any(|removed| {
            (removed.view.project, removed.view.label()) == (view.project, view.label())
        });
        let rows_note = match self.omitted_objects {
            _ if definition.stream.is_some() => "",
            OmittedObjects::Deprecate => "; without the rows that it had",
            _ if has_kept_rows => {
                "; EMPTY and without a history: to get those of the removed view back, use `atoll registry rollback` instead"
            }
            OmittedObjects::Keep | OmittedObjects::Remove => "",
        };
        let kind = match (&definition.stream, &view.aggregation) {
            (Some(stream), _) => {
                let warning = self.warn_of_missing_owner(entity).unwrap_or_default();
                let renamed = view.renamed_keys().into_iter();
                let keys: Vec<_> =
                    renamed.map(|(key, field)| format!(", {key} from {field}")).collect();
                format!("computed from stream {stream}{}{warning}", keys.concat())
            }
            (None, Some(_)) => "computed from events".to_owned(),
            (None, None) => format!("ttl {}", view.settings.ttl),
        };
        let summary = format!(
            "{} features of {}, {kind}{rows_note}",
            view.features.len(),
            describe_entity(entity)
        );
        let batch = view.settings.batch.as_ref().map_or_default(|batch| format!("; from {batch}"));
        self.check_batch(&view, &object);
        self.add_change(entity.project, DefinitionAction::Create, object).to =
            Some(summary + &batch);
        self.add_view(view);
    }

    fn alter_view(
        &mut self,
        present: &Arc<View>,
        definition: &ViewDefinition,
        entity: &Entity,
        residency: Option<ResidencyId>,
        object: &str,
    ) {
        if !self.check_same_computations(present, definition, object) {
            return;
        }
        let mut view = View::clone(present);
        self.check_fixed_settings(present, definition, entity, residency, object);
        self.check_same_keys(present, definition, object);
        let mut settings = self.resolve_settings(definition, &present.settings);
        let present_source = present.settings.source.as_ref();
        settings.source =
            self.resolve_view_source(present.project, definition, present_source, object);
        self.alter_settings(present.project, object, &present.settings, &settings);
        view.settings = settings;
        if view.settings.ttl < present.settings.ttl {
            self.mark_as_breaking(present, object, TTL_FIELD);
        }
        if view.settings.history.span() < present.settings.history.span() {
            self.mark_as_breaking(present, object, HISTORY_FIELD);
        }
        if let (Some(before), Some(after)) = (present.retention(), view.retention()) {
            view.retention_cut = before.saturating_add(present.retention_cut).saturating_sub(after);
        }
        let max_late = self.resolve_fixed_setting(
            definition.max_late.as_ref(),
            &present.max_late,
            DurationLimit::Unlimited,
        );
        self.add_setting_change(
            present.project,
            object,
            "max_late",
            present.max_late.to_string(),
            max_late.to_string(),
        );
        view.max_late = max_late;
        let refusals_before = self.plan.refusals.len();
        self.alter_events(&mut view, definition, object);
        let refusals_with_events = self.plan.refusals.len();
        self.alter_features(&mut view, definition, object);
        // The features of a refused field are refused too, but with conflicting advice.
        if view.private_stream_id().is_some() && refusals_with_events > refusals_before {
            self.plan.refusals.truncate(refusals_with_events);
        }
        if view.stream_id().is_some() {
            self.plan_corrections(present, &mut view, definition, object);
            self.registry.update_private_stream(&view);
        } else if view.is_unconverted() {
            self.rules.alter_unconverted_windows(self, present, &mut view, object);
        }
        self.check_batch(&view, object);
        if view != **present {
            self.registry.views.insert(view.id, Arc::new(view));
        }
    }

    /// A shorter TTL or history takes values from lookups or training sets, so it needs the same confirmation as a removal.
    pub(super) fn mark_as_breaking(&mut self, before: &View, object: &str, field: &str) {
        for change in &mut self.plan.changes {
            let is_of_view = change.object == object
                && change.project == self.registry.projects[&before.project];
            if is_of_view && change.field == field {
                change.breaks_readers = true;
                change.read_by = self.original_registry.readers(before.id);
            }
        }
    }

    /// Refuses to change the settings that are fixed for a version of a view.
    fn check_fixed_settings(
        &mut self,
        present: &View,
        definition: &ViewDefinition,
        entity: &Entity,
        residency: Option<ResidencyId>,
        object: &str,
    ) {
        if present.entity != entity.id {
            let from = describe_entity(&self.registry.entities[&present.entity]);
            let to = describe_entity(entity);
            self.require_new_version(
                present,
                object,
                format!("its entity is {from} and the file asks for {to}"),
            );
        }
        let order_by = self.resolve_fixed_setting(
            definition.order_by.as_ref(),
            &present.order_by,
            Default::default(),
        );
        if order_by != present.order_by && present.aggregation.is_none() {
            self.require_new_version(
                present,
                object,
                "order_by cannot change, because it has already decided which of the stored values were kept".into(),
            );
        }
        if self.resolve_fixed_setting(residency.as_ref(), &present.residency, ALL_REGIONS)
            != present.residency
        {
            self.require_new_version(
                present,
                object,
                "the regions that hold it cannot change".into(),
            );
        }
        let max_late = self.resolve_fixed_setting(
            definition.max_late.as_ref(),
            &present.max_late,
            DurationLimit::Unlimited,
        );
        if max_late > present.max_late {
            let reason = format!(
                "max_late cannot grow from {} to {max_late}: tombstones (records of deletions) \
                 older than the current limit are already gone, so late events could restore \
                 deleted rows",
                present.max_late
            );
            self.require_new_version(present, object, reason);
        }
    }

    pub fn require_new_version(&mut self, view: &View, object: &str, reason: String) {
        let message = if self.omitted_objects == OmittedObjects::Deprecate {
            format!(
                "{object}: {reason}; a rollback cannot undo that; export the definitions of that revision \
                 (atoll registry export --revision), keep the present value of this setting, and apply them"
            )
        } else {
            let newest =
                self.find_view(view.project, &view.name, None).map_or(view.version, |v| v.version);
            let next = newest.saturating_add(1);
            let fill = if view.private_stream_id().is_some() {
                "load its past events"
            } else if view.stream_id().is_some() {
                "wait for its build"
            } else {
                "write its rows"
            };
            format!(
                "{object}: {reason}; define version {next} of the view, {fill}, and switch services to it"
            )
        };
        self.refuse(ErrorReason::IncompatibleChange, object, message);
    }

    /// Resolves all settings except the source.
    fn resolve_settings(&self, definition: &ViewDefinition, present: &ViewOptions) -> ViewOptions {
        let defaults = ViewOptions::default();
        ViewOptions {
            ttl: self.resolve_setting(definition.ttl.as_ref(), &present.ttl, defaults.ttl),
            purge_after: self.resolve_setting(
                definition.purge_after.as_ref(),
                &present.purge_after,
                defaults.purge_after,
            ),
            history: self.resolve_setting(
                definition.history.as_ref(),
                &present.history,
                defaults.history,
            ),
            remote_reads: self.resolve_setting(
                definition.remote_reads.as_ref(),
                &present.remote_reads,
                defaults.remote_reads,
            ),
            owner: self.resolve_setting(definition.owner.as_ref(), &present.owner, defaults.owner),
            description: self.resolve_setting(
                definition.description.as_ref(),
                &present.description,
                defaults.description,
            ),
            tags: self.resolve_setting(definition.tags.as_ref(), &present.tags, defaults.tags),
            freshness: self.resolve_setting(
                definition.freshness.as_ref(),
                &present.freshness,
                defaults.freshness,
            ),
            source: None,
            batch: self.resolve_batch(definition.batch.as_ref(), present),
        }
    }

    pub(super) fn alter_settings(
        &mut self,
        project: ProjectId,
        object: &str,
        from: &ViewOptions,
        to: &ViewOptions,
    ) {
        let remote_reads =
            |settings: &ViewOptions| format!("{:?}", settings.remote_reads).to_lowercase();
        let history_note = match (from.history.span(), to.history.span()) {
            (Some(_), None) => "; this DELETES the view's history",
            (Some(before), Some(after)) if after < before => "; this DELETES the older history",
            _ => "",
        };
        let fields = [
            (TTL_FIELD, from.ttl.to_string(), to.ttl.to_string()),
            ("purge_after", from.purge_after.to_string(), to.purge_after.to_string()),
            (HISTORY_FIELD, from.history.to_string(), format!("{}{history_note}", to.history)),
            ("remote_reads", remote_reads(from), remote_reads(to)),
            ("owner", from.owner.clone(), to.owner.clone()),
            ("description", from.description.clone(), to.description.clone()),
            ("tags", describe_tags(&from.tags), describe_tags(&to.tags)),
            ("freshness", from.freshness.to_string(), to.freshness.to_string()),
            (
                "from",
                describe_view_source(from.source.as_ref()),
                describe_view_source(to.source.as_ref()),
            ),
        ];
        for (field, from, to) in fields {
            self.add_setting_change(project, object, field, from, to);
        }
        self.alter_batch(project, object, from, to);
    }

    /// Returns the residency for the regions that a definition names. A new set of regions gets an
    /// id.
    pub(super) fn resolve_residency(
        &mut self,
        regions: Option<&ViewResidency>,
        object: &str,
    ) -> Result<Option<ResidencyId>, RequestError> {
        let names = match regions {
            None => return Ok(None),
            Some(ViewResidency::All) => return Ok(Some(ALL_REGIONS)),
            Some(ViewResidency::Only(names)) => names,
        };
        let find_region = |name: &Name| {
            self.registry.region(name.as_str()).map(|region| region.id).ok_or_else(|| {
                let known =
                    self.registry.regions.values().map(|region| region.settings.name.as_str());
                let hint = suggestion::suggest_names(name.as_str(), known, "regions");
                let message = format!("{object}: there is no region {name}; {hint}");
                RequestError::for_field(ErrorReason::InvalidDefinition, object, message)
            })
        };
        let set = names.iter().map(find_region).collect::<Result<BTreeSet<RegionId>, _>>()?;
        if let Some((id, _)) =
            self.registry.residencies.iter().find(|(_, present)| **present == set)
        {
            return Ok(Some(*id));
        }
        let id = self.registry.next_ids.residency;
        let next = id.0.checked_add(1).map(ResidencyId).ok_or_else(|| {
            RequestError::for_field(
                ErrorReason::InvalidDefinition,
                object,
                "views use too many different sets of regions; reuse the `regions` of an existing view",
            )
        })?;
        self.registry.next_ids.residency = next;
        self.registry.residencies.insert(id, set);
        Ok(Some(id))
    }
}

/// A plan shows that a view lacks its `entity`, which may be a mistake.
fn describe_entity(entity: &Entity) -> &str {
    entity.declared_name().map_or("no entity (one row for everybody)", Name::as_str)
}

/// The version that each name of a view means.
fn default_versions(registry: &Registry) -> BTreeMap<(ProjectId, Name), Arc<View>> {
    let mut views: Vec<_> = registry.declared_views().cloned().collect();
    views.sort_by_key(|view| view.precedence());
    let mut versions = BTreeMap::new();
    versions.extend(views.into_iter().map(|view| ((view.project, view.name.clone()), view)));
    versions
}
