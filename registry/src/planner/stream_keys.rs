//! The fields from which the views of a stream take their join keys.

use super::draft::PlanDraft;
use crate::{
    aggregation::EventsDefinition,
    definition::ViewDefinition,
    state::{Entity, JoinKey, Registry, View},
    stream::{Stream, keys::KeySources},
};
use proto::{name::Name, suggestion::suggest_names};
use std::{collections::BTreeSet, sync::Arc};

impl PlanDraft {
    /// Refuses to take the join keys of a view from other fields than before.
    pub(super) fn check_same_keys(
        &mut self,
        present: &View,
        definition: &ViewDefinition,
        object: &str,
    ) {
        let mut wanted = definition.keys.clone();
        wanted.retain(|key, field| key != field);
        if wanted != present.renamed_keys() {
            self.require_new_version(present, object, "its `keys` cannot change".into());
        }
    }

    /// Tells each stream which of its fields have the keys of an entity, so that erasures reach them.
    pub(super) fn record_key_roles(&mut self) {
        // A lookup field can hand a key on from one stream to the next.
        let mut has_changed = true;
        while has_changed {
            has_changed = false;
            let registry = self.registry.clone();
            for view in registry.views.values() {
                let Some(state) = &view.stream else { continue };
                let changed = add_key_roles(&registry, view, state.clone());
                if changed.key_roles != state.key_roles {
                    let view = View { stream: Some(changed), ..View::clone(view) };
                    self.registry.views.insert(view.id, Arc::new(view));
                    has_changed = true;
                }
            }
        }
    }
}

fn add_key_roles(registry: &Registry, stream: &View, mut state: Stream) -> Stream {
    let find_entity = |name: &Name| registry.entity(stream.project, name.as_str());
    let mut add = |entity: &Entity, keys: &KeySources| {
        state.add_key_role(entity, keys);
        if let Some(owner) = entity.part_of.as_ref().and_then(find_entity) {
            state.add_key_role(owner, keys);
        }
    };
    for field in stream.events().iter().flat_map(|events| &events.fields) {
        if let Some(owner) = field.erase_with.as_ref().and_then(find_entity) {
            add(owner, &field.keys);
        }
        let read =
            field.lookup.as_ref().and_then(|own| registry.find_looked_up(stream.project, own));
        let copied = read.and_then(|(view, feature)| registry.find_copied_data(view, feature));
        for entity in copied.unwrap_or_default().keys_of {
            add(entity, &[(entity.keys[0].name.clone(), field.name.clone())].into());
        }
    }
    for reader in registry.views_of_stream(stream.id) {
        if let Some(entity) = registry.entities.get(&reader.entity) {
            add(entity, reader.key_sources());
        }
    }
    state
}

/// The [`View::key_sources`] of a new view, whose `keys` are valid.
pub(super) fn list_key_sources(
    events: &EventsDefinition,
    entity: &Entity,
    keys: &KeySources,
) -> KeySources {
    let find_source = |key: &JoinKey| {
        let id = events.find_key_field(key, keys)?;
        let field = &events.fields[usize::from(id.0)];
        let is_plain = field.name == key.name && field.expression.is_none();
        if is_plain { None } else { Some((key.name.clone(), field.name.clone())) }
    };
    entity.keys.iter().filter_map(find_source).collect()
}

/// Says why the events do not have an entity's join keys where `keys` expects them, if they do not.
pub(super) fn describe_unfit_keys(
    events: &EventsDefinition,
    entity: &Entity,
    keys: &KeySources,
) -> Option<String> {
    let key_names = || entity.keys.iter().map(|key| key.name.as_str());
    if let Some(name) = keys.keys().find(|name| key_names().all(|key| key != name.as_str())) {
        let hint = suggest_names(name.as_str(), key_names(), "join keys");
        return Some(format!(
            "`keys` names {name}, which is no join key of its entity; write the join key first, as \
             in {{ KEY: FIELD }} ({hint})"
        ));
    }
    let mut used = BTreeSet::new();
    entity.keys.iter().find_map(|key| match events.find_key_field(key, keys) {
        Some(field) if used.insert(field) => None,
        Some(field) => Some(format!(
            "two join keys would come from the field {}; give each of them its own field",
            events.fields[usize::from(field.0)].name
        )),
        None => Some(describe_missing_key(events, entity, key, keys)),
    })
}

fn describe_missing_key(
    events: &EventsDefinition,
    entity: &Entity,
    JoinKey { name, ty }: &JoinKey,
    keys: &KeySources,
) -> String {
    let ty = ty.as_str();
    let Some(field) = keys.get(name) else {
        return format!(
            "the stream has no field {name} of type {ty}, which is a join key of {}; add it to the \
             stream's `fields`, or name another field in `keys`",
            entity.name
        );
    };
    match events.find_field(field.as_str()) {
        Ok((_, found)) => format!(
            "the join key {name} is {ty}, but its field {field} is {}; choose a field of type {ty}",
            found.as_str()
        ),
        Err(error) => format!("the join key {name} should come from {field}, but {error}"),
    }
}
