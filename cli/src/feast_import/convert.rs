//! Converts Feast's objects into definitions, and notes what it could not convert.

mod batch;
mod on_demand;
mod order;
mod types;

use super::registry::{
    DataSource, EntitySpec, FeastRegistry, Field, Projection, ServiceSpec, ViewMeta, ViewSpec,
};
use proto::name::Name;
use serde::Serialize;
use serde_json::{Map, Value, json};
use std::collections::{BTreeMap, BTreeSet};
use types::{feature_type, key_type, ttl, type_name};

/// The entity that Feast adds to views without one.
const NO_ENTITY: &str = "__dummy";

/// A definition file, and notes for the user.
#[derive(Debug)]
pub struct ImportResult {
    pub definitions: DefinitionFileBuilder,
    /// A line for each object that was renamed or could not be imported.
    pub notes: Vec<String>,
}

/// The content of a definition file. The registry validates it later.
#[derive(Debug, Serialize)]
pub struct DefinitionFileBuilder {
    project: String,
    #[serde(serialize_with = "order::serialize")]
    entities: Vec<Value>,
    #[serde(serialize_with = "order::serialize")]
    views: Vec<Value>,
    #[serde(serialize_with = "order::serialize")]
    services: Vec<Value>,
}

impl DefinitionFileBuilder {
    /// Whether nothing could be imported.
    pub fn is_empty(&self) -> bool {
        self.views.is_empty()
    }
}

/// Converts the objects of Feast's project `project`.
pub fn convert(registry: FeastRegistry, project: &str) -> ImportResult {
    let mut conversion = Conversion::default();
    let name = conversion.names.convert("project", project);
    conversion.note_unsupported_views(&registry, project);
    let streamed =
        registry.stream_feature_views.into_iter().filter_map(|view| view.spec).map(ViewSpec::from);
    let views = registry.feature_views.into_iter().filter_map(|view| Some((view.spec?, view.meta)));
    let views = views.chain(streamed.map(|view| (view, None)));
    let entities = registry
        .entities
        .into_iter()
        .filter_map(|entity| entity.spec)
        .filter(|entity| entity.project == project);
    let specs: BTreeMap<String, EntitySpec> =
        entities.map(|entity| (entity.name.clone(), entity)).collect();
    let views = views.filter(|(view, _)| view.project == project).collect();
    for (view, meta) in
        conversion.names.keep_distinct("feature view", views, |(view, _)| &view.name)
    {
        conversion.convert_view(&view, &meta.unwrap_or_default(), &specs);
    }
    let on_demand_views = registry.on_demand_feature_views.into_iter().filter_map(|view| view.spec);
    let on_demand_views = on_demand_views.filter(|view| view.project == project).collect();
    let mut view_services: Vec<_> = conversion
        .names
        .keep_distinct("on-demand feature view", on_demand_views, |view| &view.name)
        .into_iter()
        .filter_map(|view| conversion.convert_on_demand_view(view))
        .collect();
    if !view_services.is_empty() {
        conversion.names.notes.extend(on_demand::CAVEATS.map(str::to_owned));
    }
    let mut services: Vec<_> = registry
        .feature_services
        .into_iter()
        .filter_map(|service| service.spec)
        .filter(|service| service.project == project)
        .collect();
    // A feature service keeps its name if an on-demand view has the same name.
    let taken: BTreeSet<_> =
        services.iter().map(|service| Name::from_foreign(&service.name)).collect();
    view_services.retain(|service| !taken.contains(&Name::from_foreign(&service.name)));
    services.extend(view_services);
    for service in
        conversion.names.keep_distinct("feature service", services, |service| &service.name)
    {
        conversion.convert_service(&service);
    }
    ImportResult {
        definitions: DefinitionFileBuilder {
            project: name,
            entities: conversion.entities.into_values().map(|entity| entity.definition).collect(),
            views: conversion.views.into_values().collect(),
            services: conversion.services.into_values().collect(),
        },
        notes: conversion.names.notes,
    }
}

#[derive(Default)]
struct Conversion {
    names: NameConverter,
    entities: BTreeMap<String, ConvertedEntity>,
    views: BTreeMap<String, Value>,
    services: BTreeMap<String, Value>,
    /// The imported features of each of Feast's views.
    imported: BTreeMap<String, BTreeSet<String>>,
    /// The on-demand views that became computed features, by their names in Feast.
    translated: BTreeMap<String, on_demand::TranslatedView>,
}

struct ConvertedEntity {
    /// The Feast entities from which it was converted, in order.
    entities: Vec<String>,
    /// Their join keys, with types.
    keys: EntityJoinKeys,
    definition: Value,
}

type EntityJoinKeys = Vec<(String, &'static str)>;

impl Conversion {
    fn note_unsupported_views(&mut self, registry: &FeastRegistry, project: &str) {
        let labels = registry.label_views.iter().filter_map(|view| view.spec.as_ref());
        for view in labels.filter(|view| view.project == project) {
            self.names.note(format!(
                "label view {:?} was not imported: labels serve training, not lookups",
                view.name
            ));
        }
    }

    fn convert_view(
        &mut self,
        view: &ViewSpec,
        meta: &ViewMeta,
        specs: &BTreeMap<String, EntitySpec>,
    ) {
        let object = format!("feature view {:?}", view.name);
        let Some(keys) = self.convert_keys(&object, view, specs) else {
            return;
        };
        let (features, imported) = self.convert_features(&object, view);
        if features.is_empty() {
            self.names
                .note(format!("{object} was not imported: none of its features could be imported"));
            return;
        }
        let source = view.batch_source.as_ref().filter(|_| view.transformation.is_none());
        let columns = keys.iter().map(|(key, _)| key).chain(&imported);
        let batch = source.and_then(|source| batch::convert_batch_source(source, meta, columns));
        let entity = (!keys.is_empty()).then(|| self.convert_entity(view, specs, keys));
        let name = self.names.convert("feature view", &view.name);
        self.check_source(&object, view);
        let mut definition = Map::new();
        definition.insert("name".into(), name.clone().into());
        definition.extend(entity.map(|entity| ("entity".into(), entity.into())));
        if let Some(ttl) = ttl(view.ttl.as_ref()) {
            definition.insert("ttl".into(), ttl.into());
        } else if view.ttl.as_ref().is_some_and(|ttl| ttl.seconds > 0) {
            self.names.note(format!(
                "{object} has no ttl in Atoll, because its ttl is longer than 100 years"
            ));
        }
        let tags = record_name(&view.tags, &view.name);
        add_metadata(&mut definition, &view.owner, &view.description, &tags);
        definition.insert("features".into(), features.into());
        if let Some(batch) = batch {
            definition.insert("batch".into(), batch);
            self.names.note(batch::ADVICE.to_owned());
        }
        self.imported.insert(view.name.clone(), imported);
        self.views.insert(name, definition.into());
    }

    /// Converts the features whose type is supported. Returns them with their names in Feast.
    fn convert_features(
        &mut self,
        object: &str,
        view: &ViewSpec,
    ) -> (Vec<Value>, BTreeSet<String>) {
        let mut features = Vec::new();
        let mut imported = BTreeSet::new();
        let fields = view.features.iter().collect();
        for field in
            self.names.keep_distinct(&format!("{object}: feature"), fields, |field| &field.name)
        {
            let Some(ty) = feature_type(field) else {
                self.names.note(format!(
                    "{object}: feature {:?} was not imported: its type, {}, is not supported",
                    field.name,
                    type_name(field.value_type)
                ));
                continue;
            };
            imported.insert(field.name.clone());
            let mut feature = Map::new();
            feature.insert("name".into(), self.names.convert("feature", &field.name).into());
            feature.insert("type".into(), ty.into());
            put_text(&mut feature, "description", &describe_feature(field));
            features.push(feature.into());
        }
        (features, imported)
    }

    /// Notes a push source whose name differs from the view's, because in Atoll clients push rows
    /// to the view itself.
    fn check_source(&mut self, object: &str, view: &ViewSpec) {
        let view_name = &view.name;
        if let Some(DataSource { name, .. }) = &view.stream_source
            && !name.is_empty()
            && name != view_name
        {
            self.names.note(format!(
                "{object}: push to {view_name:?} instead of its push source {name:?}"
            ));
        }
    }

    /// Returns the join keys of a view with their types, in the order of its entities.
    fn convert_keys(
        &mut self,
        object: &str,
        view: &ViewSpec,
        specs: &BTreeMap<String, EntitySpec>,
    ) -> Option<EntityJoinKeys> {
        let mut keys = EntityJoinKeys::new();
        let entities = view.entities.iter().filter(|name| *name != NO_ENTITY);
        for entity in entities.filter_map(|name| specs.get(name)) {
            let column = view.entity_columns.iter().find(|column| column.name == entity.join_key);
            let number = column.map_or(entity.value_type, |column| column.value_type);
            let Some(ty) = key_type(number) else {
                self.names.note(format!(
                    "{object} was not imported: its join key {:?} has type {}, which keys cannot have",
                    entity.join_key,
                    type_name(number)
                ));
                return None;
            };
            keys.push((entity.join_key.clone(), ty));
        }
        if keys.is_empty() && view.entities.iter().any(|name| name != NO_ENTITY) {
            self.names
                .note(format!("{object} was not imported: the registry does not have its entity"));
            return None;
        }
        Some(keys)
    }

    /// Returns the name of a view's entity, and adds the entity if it does not exist yet. Several
    /// entities in Feast become one with several keys.
    fn convert_entity(
        &mut self,
        view: &ViewSpec,
        specs: &BTreeMap<String, EntitySpec>,
        keys: EntityJoinKeys,
    ) -> String {
        let name = self.names.convert("entity", &view.entities.join("_"));
        let is_same = |converted_entity: &ConvertedEntity| {
            converted_entity.entities == view.entities && converted_entity.keys == keys
        };
        if let Some(known) =
            self.entities.iter().find(|(_, converted_entity)| is_same(converted_entity))
        {
            return known.0.clone();
        }
        let name = self.choose_unused_name(view, name);
        let mut key_definitions = Vec::new();
        for (key, ty) in &keys {
            key_definitions
                .push(json!({ "name": self.names.convert("join key", key), "type": ty }));
        }
        let mut definition = Map::new();
        definition.insert("name".into(), name.clone().into());
        definition.insert("keys".into(), key_definitions.into());
        match view.entities.as_slice() {
            [entity] => {
                if let Some(entity) = specs.get(entity) {
                    let owner = &entity.owner;
                    let description = &entity.description;
                    add_metadata(&mut definition, owner, description, &entity.tags);
                }
            }
            several => self.names.note(format!(
                "entities {} of feature view {:?} became one entity {name:?} with several keys; give it a `part_of` if you erase people",
                several.join(" and "),
                view.name
            )),
        }
        let converted_entity = ConvertedEntity {
            entities: view.entities.clone(),
            keys,
            definition: definition.into(),
        };
        self.entities.insert(name.clone(), converted_entity);
        name
    }

    /// Returns `name`, or a numbered variant if another entity has that name.
    fn choose_unused_name(&mut self, view: &ViewSpec, name: String) -> String {
        if !self.entities.contains_key(&name) {
            return name;
        }
        let numbered = |number: u32| format!("{name}_{number}");
        let free = (2..)
            .map(numbered)
            .find(|name| !self.entities.contains_key(name))
            .expect("there are more numbers than entities");
        self.names.note(format!(
            "the entity of feature view {:?} was named {free:?}, because {name:?} has other keys or types",
            view.name
        ));
        free
    }

    fn convert_service(&mut self, service: &ServiceSpec) {
        let object = format!("feature service {:?}", service.name);
        // With fewer columns, it would give its model other inputs under the same name.
        let missing = service.features.iter().find_map(|part| {
            let Some(imported) = self.imported.get(&part.view) else {
                return Some(format!("{:?}", part.view));
            };
            let field = part.features.iter().find(|field| !imported.contains(&field.name))?;
            Some(format!("{:?} of {:?}", field.name, part.view))
        });
        if let Some(missing) = missing {
            return self.names.note(format!(
                "{object} was not imported: it reads {missing}, which was not imported"
            ));
        }
        let computed = match self.convert_computed_features(service) {
            Ok(computed) => computed,
            Err(reason) => return self.names.note(format!("{object} was not imported: {reason}")),
        };
        let mut references = Vec::new();
        for part in &service.features {
            if !self.translated.contains_key(&part.view) {
                references.extend(self.convert_references(part));
            }
        }
        if references.is_empty() && computed.is_empty() {
            return self.names.note(format!("{object} was not imported: it has no features"));
        }
        let name = self.names.convert("feature service", &service.name);
        let mut definition = Map::new();
        definition.insert("name".into(), name.clone().into());
        let owner = &service.owner;
        let description = &service.description;
        let tags = record_name(&service.tags, &service.name);
        add_metadata(&mut definition, owner, description, &tags);
        definition.insert("features".into(), references.into());
        // Clients ask for a service by its name in Feast, so a service that grew keeps its name.
        // Computed features must stay the last columns, so their services cannot grow.
        if computed.is_empty() {
            definition.insert("add_columns".into(), true.into());
        }
        definition.extend(computed);
        self.services.insert(name, definition.into());
    }

    /// An alias or a join key map becomes a role. Feast ignores the entries of a map that name no join key.
    fn convert_references(&mut self, part: &Projection) -> Vec<Value> {
        let view = self.names.convert("feature view", &part.view);
        let entity =
            self.views.get(&view).and_then(|view| self.entities.get(view["entity"].as_str()?));
        let own_keys = entity
            .and_then(|entity| entity.definition["keys"].as_array().cloned())
            .unwrap_or_default();
        let mut keys = Map::new();
        for (from, to) in part.join_key_map.iter().filter(|(from, to)| from != to) {
            let from = Name::from_foreign(from);
            if own_keys.iter().any(|key| key["name"] == from.as_str()) {
                keys.insert(from.to_string(), self.names.convert("join key", to).into());
            }
        }
        let role = match part.alias.as_str() {
            alias if alias.is_empty() || alias == part.view => view.clone(),
            alias => self.names.convert("alias", alias),
        };
        let convert = |field: &Field| {
            let features = format!("{view}:{}", self.names.convert("feature", &field.name));
            if role == view && keys.is_empty() {
                return features.into();
            }
            json!({ "features": features, "as": role, "keys": keys })
        };
        part.features.iter().map(convert).collect()
    }
}

/// Adds the tag with which the Feast API refuses other names that are the same in Atoll.
fn record_name(tags: &BTreeMap<String, String>, name: &str) -> BTreeMap<String, String> {
    let mut tags = tags.clone();
    tags.insert("feast:name".to_owned(), name.to_owned());
    tags
}

/// A feature has no tags, so its description records a name that changes, as the plugin does.
fn describe_feature(Field { name, description, .. }: &Field) -> String {
    if Name::new(name).is_ok() {
        return description.clone();
    }
    format!("{description} (in Feast: {name})").trim_start().to_owned()
}

fn put_text(definition: &mut Map<String, Value>, field: &str, text: &str) {
    if !text.is_empty() {
        definition.insert(field.to_owned(), text.into());
    }
}

fn add_metadata(
    definition: &mut Map<String, Value>,
    owner: &str,
    description: &str,
    tags: &BTreeMap<String, String>,
) {
    put_text(definition, "owner", owner);
    put_text(definition, "description", description);
    let tag = |(tag, value): (&String, &String)| match value.as_str() {
        "" => tag.clone(),
        value => format!("{tag}={value}"),
    };
    let tags: Vec<String> = tags.iter().map(tag).collect();
    if !tags.is_empty() {
        definition.insert("tags".into(), tags.into());
    }
}

/// Converts names and collects notes for the user.
#[derive(Debug, Default)]
pub struct NameConverter {
    /// The notes, in the order in which they were added.
    pub notes: Vec<String>,
}

impl NameConverter {
    /// Adds a note, unless it exists already.
    pub fn note(&mut self, note: String) {
        if !self.notes.contains(&note) {
            self.notes.push(note);
        }
    }

    /// Leaves out the objects that would share a name in Atoll, and with it their values.
    fn keep_distinct<T>(
        &mut self,
        kind: &str,
        objects: Vec<T>,
        name_of: impl Fn(&T) -> &String,
    ) -> Vec<T> {
        let mut counts = BTreeMap::<Name, usize>::new();
        for object in &objects {
            *counts.entry(Name::from_foreign(name_of(object))).or_default() += 1;
        }
        let is_distinct = |object: &T| {
            let in_feast = name_of(object);
            let name = Name::from_foreign(name_of(object));
            if counts[&name] > 1 {
                self.note(format!(
                    "{kind} {in_feast:?} was not imported: another {kind} also has the name \
                     {name} in Atoll; rename one of them in Feast"
                ));
            }
            counts[&name] == 1
        };
        objects.into_iter().filter(is_distinct).collect()
    }

    /// Converts the name of an object. `kind` is used in the note if the name has to change.
    pub fn convert(&mut self, kind: &str, name_in_feast: &str) -> String {
        if Name::new(name_in_feast).is_ok() {
            return name_in_feast.to_owned();
        }
        let name = Name::from_foreign(name_in_feast).to_string();
        self.note(format!(
            "{kind} {name_in_feast:?} has the name {name:?} in Atoll; Feast's clients need no change"
        ));
        name
    }
}

#[cfg(test)]
mod tests;
