//! Converts the registry's objects for listings, with their definitions as in definition files.

use proto::{
    id::{ProjectId, Revision},
    name::Name,
};
use registry::{
    Registry,
    definition::{EntityDefinition, RequestFeature, ServiceDefinition, ViewDefinition},
    object::ObjectRevisions,
    reference::FeatureReference,
    source::SourceDefinition,
};
use serde::Serialize;
use serde_json::Value as Json;
use wire::v1;

/// Lists all projects.
pub fn projects(registry: &Registry) -> Vec<v1::RegistryObject> {
    let to_object = |(id, name): (&ProjectId, &Name)| {
        let views = registry.views.values().filter(|view| view.project == *id);
        let since = views.clone().map(|view| view.revisions);
        let since = ObjectRevisions {
            created: since.clone().map(|since| since.created).min().unwrap_or_default(),
            changed: since.map(|since| since.changed).max().unwrap_or_default(),
        };
        let definition = serde_json::json!({ "name": name });
        let summary = format!("{} view versions", views.count());
        ObjectDescription {
            object: "project",
            project: name.as_str(),
            name: name.to_string(),
            since,
            read_by: Vec::new(),
        }
        .into_object(&definition, summary)
    };
    registry.projects.iter().map(to_object).collect()
}

/// Lists a project's entities, sources, views and services; of every kind if `kind` is empty. Older view
/// versions come first.
pub fn objects(registry: &Registry, project: ProjectId, kind: &str) -> Vec<v1::RegistryObject> {
    let Some(file) = registry.export(project) else {
        return Vec::new();
    };
    let context = ProjectContext { registry, id: project, name: &file.project };
    let mut objects = Vec::new();
    if ["", "entity"].contains(&kind) {
        let entities = file.entities.iter();
        objects.extend(entities.filter_map(|entity| context.entity(entity)));
    }
    if ["", "source"].contains(&kind) {
        let sources = file.sources.iter();
        objects.extend(sources.filter_map(|source| context.source(source)));
    }
    if ["", "view"].contains(&kind) {
        let views = file.views.iter();
        objects.extend(views.filter_map(|view| context.view(view)));
    }
    if ["", "service"].contains(&kind) {
        let services = file.services.iter();
        objects.extend(services.filter_map(|service| context.service(service)));
    }
    objects
}

struct ProjectContext<'a> {
    registry: &'a Registry,
    id: ProjectId,
    name: &'a Name,
}

impl ProjectContext<'_> {
    fn entity(&self, definition: &EntityDefinition) -> Option<v1::RegistryObject> {
        let entity = self.registry.entity(self.id, definition.name.as_str())?;
        let keys: Vec<String> =
            definition.keys.iter().map(|key| format!("{} {}", key.name, key.ty.as_str())).collect();
        let description = ObjectDescription {
            object: "entity",
            project: self.name.as_str(),
            name: definition.name.to_string(),
            since: entity.revisions,
            read_by: Vec::new(),
        };
        let summary = with_owner(format!("keys {}", keys.join(", ")), &entity.info.owner);
        Some(description.into_object(definition, summary))
    }

    fn source(&self, definition: &SourceDefinition) -> Option<v1::RegistryObject> {
        let source = self.registry.source(self.id, definition.name.as_str())?;
        let description = ObjectDescription {
            object: "source",
            project: self.name.as_str(),
            name: definition.name.to_string(),
            since: source.revisions,
            read_by: Vec::new(),
        };
        Some(description.into_object(definition, format!("topic {}", definition.topic)))
    }

    fn view(&self, definition: &ViewDefinition) -> Option<v1::RegistryObject> {
        let (name, version) = (definition.name.as_str(), definition.version);
        let view = self.registry.view(self.id, name, Some(version))?;
        let description = ObjectDescription {
            object: "view",
            project: self.name.as_str(),
            name: view.label(),
            since: view.revisions,
            read_by: self.registry.readers(view.id),
        };
        let mut summary = format!(
            "{} features of {}",
            view.features.len(),
            definition.entity.as_ref().map_or("no entity", Name::as_str)
        );
        if let count @ 1.. = view.features.iter().filter(|it| it.deprecated).count() {
            summary += &format!(", {count} deprecated");
        }
        let summary = with_owner(summary, &view.settings.owner);
        Some(description.into_object(definition, summary))
    }

    fn service(&self, definition: &ServiceDefinition) -> Option<v1::RegistryObject> {
        let service = self.registry.service(self.id, definition.name.as_str())?;
        let description = ObjectDescription {
            object: "service",
            project: self.name.as_str(),
            name: definition.name.to_string(),
            since: service.revisions,
            read_by: Vec::new(),
        };
        let summary = format!("{} columns", service.columns.len() + service.request.len());
        let summary = with_owner(summary, &service.info.owner);
        let columns = self.registry.column_references(&service.columns);
        let request =
            service.request.iter().map(|it| format!("{}:{}", RequestFeature::PREFIX, it.name));
        Some(v1::RegistryObject {
            columns: columns.iter().map(FeatureReference::without_role).chain(request).collect(),
            ..description.into_object(definition, summary)
        })
    }
}

fn with_owner(summary: String, owner: &str) -> String {
    if owner.is_empty() { summary } else { format!("{summary}; owner {owner}") }
}

/// An object without its definition.
struct ObjectDescription<'a> {
    object: &'static str,
    project: &'a str,
    name: String,
    since: ObjectRevisions,
    read_by: Vec<String>,
}

impl ObjectDescription<'_> {
    fn into_object(self, definition: &impl Serialize, summary: String) -> v1::RegistryObject {
        let ObjectRevisions { created: Revision(revision), changed: Revision(changed_revision) } =
            self.since;
        let definition: Json =
            serde_json::to_value(definition).expect("definitions are plain data");
        v1::RegistryObject {
            object: self.object.to_owned(),
            project: self.project.to_owned(),
            name: self.name,
            revision,
            changed_revision,
            definition: definition.to_string(),
            summary,
            read_by: self.read_by,
            columns: Vec::new(),
        }
    }
}
