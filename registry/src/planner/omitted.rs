//! Objects in the registry that no definition file names: they stay, are removed, or are
//! deprecated.
//!
//! A rollback removes no rows. Entities and views that were created after the target revision stay,
//! with their features deprecated. Services and sources hold no rows, so those created after it are
//! removed.

use super::{
    super::{
        plan::{DefinitionAction, OmittedObjects},
        state::View,
    },
    draft::PlanDraft,
};
use crate::state::Entity;
use proto::id::{ProjectId, ViewId};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

impl PlanDraft {
    /// Removes or keeps the objects that the files' projects have and the files do not name.
    /// Services come before the views that they read, and views before their entities.
    ///
    /// Objects that the files need always stay. So a plan without prune lists exactly what prune
    /// removes.
    pub(super) fn handle_omitted(&mut self) {
        for project in self.projects.clone() {
            self.handle_omitted_services(project);
            let needed_views = self.handle_omitted_views(project);
            self.handle_omitted_sources(project);
            self.handle_omitted_entities(project, &needed_views);
        }
    }

    fn handle_omitted_services(&mut self, project: ProjectId) {
        let services: Vec<_> = self
            .registry
            .services
            .values()
            .filter(|service| service.project == project)
            .cloned()
            .collect();
        for service in services {
            let object = format!("service {}", service.name);
            if self.must_remove(project, &object) {
                self.registry.services.remove(&service.id);
                self.add_change(project, DefinitionAction::Remove, object).breaks_readers = true;
            }
        }
    }

    /// Returns the views that stay because the files define or read them.
    fn handle_omitted_views(&mut self, project: ProjectId) -> Vec<Arc<View>> {
        let views: Vec<_> = self
            .registry
            .declared_views()
            .filter(|view| view.project == project)
            .cloned()
            .collect();
        let mut readers_by_view = self.list_defined_readers(project);
        let mut needed_views = Vec::new();
        for view in views {
            let object = view.object_name();
            let readers = readers_by_view.remove(&view.id).unwrap_or_default();
            if self.is_defined(project, &object) {
                needed_views.push(view);
            } else if self.omitted_objects == OmittedObjects::Deprecate {
                self.deprecate_view(view, object);
            } else if !readers.is_empty() {
                self.note_needed(&object, &format!("read by {}", readers.join(", ")));
                needed_views.push(view);
            } else if self.must_remove(project, &object) {
                self.registry.views.remove(&view.id);
                if let Some(stream) = view.private_stream_id() {
                    self.registry.views.remove(&stream);
                }
                let read_by = self.original_registry.readers(view.id);
                let change = self.add_change(project, DefinitionAction::Remove, object);
                change.breaks_readers = true;
                change.read_by = read_by;
            }
        }
        needed_views
    }

    /// For each view, the names of the services that the files define and that read it.
    fn list_defined_readers(&self, project: ProjectId) -> BTreeMap<ViewId, Vec<String>> {
        let mut readers = BTreeMap::<_, Vec<_>>::new();
        for service in self.registry.services.values().filter(|service| service.project == project)
        {
            if self.is_defined(project, &format!("service {}", service.name)) {
                let views: BTreeSet<_> = service.read_columns().map(|column| column.view).collect();
                for view in views {
                    readers.entry(view).or_default().push(service.name.to_string());
                }
            }
        }
        readers
    }

    /// Deprecates all features of a view that was created after the target revision. Its rows stay.
    fn deprecate_view(&mut self, view: Arc<View>, object: String) {
        let mut deprecated_view = View::clone(&view);
        let mut count = 0;
        for feature in deprecated_view.features.iter_mut().filter(|feature| !feature.deprecated) {
            feature.deprecated = true;
            feature.is_omitted = true;
            count += 1;
        }
        if count > 0 {
            let change = self.add_change(view.project, DefinitionAction::Deprecate, object);
            change.to = Some(format!("all {count} features; its rows stay"));
            self.registry.views.insert(view.id, Arc::new(deprecated_view));
        }
    }

    /// A source holds no rows, so it is also removed by a rollback, unless a view still needs it.
    fn handle_omitted_sources(&mut self, project: ProjectId) {
        let sources: Vec<_> = self
            .registry
            .sources
            .values()
            .filter(|source| source.project == project)
            .cloned()
            .collect();
        for source in sources {
            let object = format!("source {}", source.name);
            let view = self.registry.views_of_source(source.id).next();
            let view = view.map(|view| view.object_name());
            if let Some(view) = view.filter(|_| !self.is_defined(project, &object)) {
                self.note_needed(&object, &format!("feeds {view}"));
            } else if self.must_remove(project, &object) {
                self.registry.sources.remove(&source.id);
                self.add_change(project, DefinitionAction::Remove, object);
            }
        }
    }

    fn handle_omitted_entities(&mut self, project: ProjectId, needed_views: &[Arc<View>]) {
        if self.omitted_objects == OmittedObjects::Deprecate {
            return;
        }
        let entities: Vec<_> = self
            .registry
            .entities
            .values()
            .filter(|entity| entity.project == project && entity.declared_name().is_some())
            .cloned()
            .collect();
        let is_named_by_field = |entity: &Entity| {
            let events = needed_views.iter().filter_map(|view| view.events());
            let mut fields = events.flat_map(|events| &events.fields);
            fields.any(|field| field.erase_with.as_ref() == Some(&entity.name))
        };
        let is_needed = |entity: &&Arc<Entity>| {
            self.is_defined(project, &format!("entity {}", entity.name))
                || needed_views.iter().any(|view| view.entity == entity.id)
                || is_named_by_field(entity)
        };
        let owners: Vec<_> =
            entities.iter().filter(is_needed).filter_map(|part| part.part_of.clone()).collect();
        for entity in entities {
            let object = format!("entity {}", entity.name);
            let view = needed_views.iter().find(|view| view.entity == entity.id);
            if let Some(view) = view.filter(|_| !self.is_defined(project, &object)) {
                self.note_needed(&object, &format!("the entity of view {}", view.label()));
            } else if owners.contains(&entity.name) && !self.is_defined(project, &object) {
                self.note_needed(&object, "another entity is part of it");
            } else if is_named_by_field(&entity) && !self.is_defined(project, &object) {
                self.note_needed(&object, "a field of a stream is erased with it");
            } else if self.must_remove(project, &object) {
                self.registry.entities.remove(&entity.id);
                self.add_change(project, DefinitionAction::Remove, object);
            }
        }
    }

    /// Records an object that prune does not remove, and why.
    fn note_needed(&mut self, object: &str, reason: &str) {
        if self.omitted_objects == OmittedObjects::Remove {
            self.plan.unlisted.push(format!("{object} ({reason})"));
        }
    }

    /// Whether an object has to be removed, because no file defines it. Without prune it stays, and
    /// is recorded.
    fn must_remove(&mut self, project: ProjectId, object: &str) -> bool {
        if self.is_defined(project, object) {
            return false;
        }
        if self.omitted_objects == OmittedObjects::Keep {
            self.plan.unlisted.push(object.to_owned());
            return false;
        }
        true
    }
}
