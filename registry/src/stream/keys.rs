//! Where the events of a stream have the join keys of an entity.
//!
//! A field with the name and the type of a join key always has that key. With `keys`, a view says that
//! another field has it too, such as the payee beside the payer. An erasure then reaches both.

use super::Stream;
use crate::{
    aggregation::EventsDefinition,
    state::{Entity, JoinKey, Registry, View, feature_id},
};
use proto::{id::FeatureId, name::Name};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, sync::Arc};

/// The field for each join key. A key that is not listed is in the field of its own name.
pub type KeySources = BTreeMap<Name, Name>;

/// Says that the events of a stream contain keys of an entity under other names.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct KeyRole {
    pub entity: Name,
    pub keys: KeySources,
}

impl EventsDefinition {
    /// The fields with the names and types of an entity's join keys. `None` if one is missing.
    pub fn find_key_fields(&self, entity: &Entity) -> Option<Vec<FeatureId>> {
        self.find_renamed_key_fields(entity, &KeySources::new())
    }

    pub(crate) fn find_renamed_key_fields(
        &self,
        entity: &Entity,
        sources: &KeySources,
    ) -> Option<Vec<FeatureId>> {
        entity.keys.iter().map(|key| self.find_key_field(key, sources)).collect()
    }

    pub(crate) fn find_key_field(&self, key: &JoinKey, sources: &KeySources) -> Option<FeatureId> {
        let name = sources.get(&key.name).unwrap_or(&key.name);
        let mut fields = self.fields.iter();
        fields.position(|field| field.name == *name && field.ty == key.ty).map(feature_id)
    }
}

impl Stream {
    /// Each set of fields that contains a key of the entity. That with the keys' own names is first.
    pub(crate) fn list_key_fields(&self, entity: &Entity) -> Vec<Vec<FeatureId>> {
        let mut sets = Vec::from_iter(self.events.find_key_fields(entity));
        for role in self.key_roles.iter().filter(|role| role.entity == entity.name) {
            if let Some(fields) = self.events.find_renamed_key_fields(entity, &role.keys)
                && !sets.contains(&fields)
            {
                sets.push(fields);
            }
        }
        sets
    }

    /// Notes that events have keys of an entity in these fields, unless the keys have their own names.
    pub(crate) fn add_key_role(&mut self, entity: &Entity, sources: &KeySources) {
        let mut keys = sources.clone();
        keys.retain(|key, field| key != field && entity.keys.iter().any(|own| own.name == *key));
        if !keys.is_empty() {
            self.key_roles.insert(KeyRole { entity: entity.name.clone(), keys });
        }
    }
}

impl View {
    /// The join keys of a stream's view that are in a field with another name, or in an expression field.
    pub fn key_sources(&self) -> &KeySources {
        static NONE: KeySources = KeySources::new();
        let input = self.aggregation.as_ref().and_then(|aggregation| aggregation.input.as_ref());
        input.map_or(&NONE, |input| &input.keys)
    }

    /// The setting `keys` in the definition of a view.
    pub fn renamed_keys(&self) -> KeySources {
        let mut keys = self.key_sources().clone();
        keys.retain(|key, field| key != field);
        keys
    }

    /// The fields in which an aggregate view finds the join keys of its entity, or of that entity's owner.
    pub fn find_key_fields(&self, entity: &Entity) -> Option<Vec<FeatureId>> {
        self.events()?.find_renamed_key_fields(entity, self.key_sources())
    }
}

impl Registry {
    /// Whether erased keys can still be in the fields from which a view takes its keys. Erasures reach
    /// such a field only once a view names it, and that view's build then applies the earlier ones.
    pub fn has_unblanked_keys(&self, view: &View) -> bool {
        let is_built = |other: &Arc<View>| {
            let served = self.generations.get(&other.id).and_then(|all| all.served_build());
            (other.entity, other.key_sources()) == (view.entity, view.key_sources())
                && served.is_some_and(|build| !build.computations.is_empty())
        };
        !view.key_sources().is_empty()
            && view.stream_id().is_some_and(|stream| !self.views_of_stream(stream).any(is_built))
    }
}
