//! The erasure lists that exist. Each entity has one, and its entries are rows in the entity's shards.
//!
//! A list is never removed. An entity that is removed and later defined again with the same keys gets its
//! old list back, because the files that it is loaded from may still contain the erased people.

use crate::{
    deletion_list::ListedView,
    state::{Entity, Feature, Registry, View},
};
use proto::{
    erasure::KeyDigest,
    id::{EntityId, RowSetId, SchemaVersion, ViewId},
    key::{EntityKey, split_values},
    name::Name,
    schema::Combine,
    shard::Sharding,
    types::{FeatureType, ScalarType},
};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ErasureList {
    /// The entity as it was when the list was created.
    pub entity: Arc<Entity>,
    /// For an entity with `part_of`: the list of the other entity, whose erasures apply here too.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<RowSetId>,
    /// Whether the entity is older than its list, and the erasures that its tombstones know have not been
    /// copied into the list yet.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_inheriting: bool,
    /// Set for a [deletion list](crate::deletion_list), whose `entity` has an id of its own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub view: Option<ListedView>,
}

impl ErasureList {
    pub fn row_set(&self) -> RowSetId {
        self.entity.id.erasure_list()
    }

    /// Describes the list as a view, so that stores, region links and backups need to know nothing about it.
    /// All regions hold it, because a later view of the entity may be held anywhere.
    pub(super) fn to_view(&self) -> View {
        let schema = SchemaVersion(1);
        let is_inherited = Feature {
            name: Name::new("is_inherited").expect("it is a valid name"),
            names: Vec::new(),
            types: vec![(schema, FeatureType::Scalar(ScalarType::Bool))],
            computation: None,
            combine: Combine::Latest,
            default: None,
            default_for_null: false,
            categories: Vec::new(),
            checks: Default::default(),
            deprecated: false,
            is_omitted: false,
            description: String::new(),
        };
        let name = Name::new("erasure_list").expect("it is a valid name");
        View {
            features: vec![is_inherited],
            revisions: self.entity.revisions,
            ..View::without_features(ViewId(self.row_set().0), name, &self.entity)
        }
    }
}

impl Entity {
    /// The values of a canonical key that choose its shard. With `part_of`, they are the key of the owner.
    pub fn shard_key(&self, key: &[u8]) -> EntityKey {
        if self.is_owner_key(key) {
            return EntityKey::from_canonical(key);
        }
        EntityKey::from_values_at(key, &self.shard_by)
    }

    /// Whether a key has only the values of the owner. An erasure writes such a key to the views of its
    /// parts, so that training sets hide all pairs of the owner, including those that are no longer stored.
    pub fn is_owner_key(&self, key: &[u8]) -> bool {
        self.shard_by.len() < self.keys.len() && split_values(key).count() == self.shard_by.len()
    }

    pub fn digest(&self, key: &[u8], sharding: &Sharding) -> KeyDigest {
        KeyDigest::new(key, sharding.hash(self.project, &self.shard_key(key)))
    }

    /// Whether both describe the same things, although one may have been removed since.
    pub fn has_name_and_keys_of(&self, other: &Self) -> bool {
        self.project == other.project && self.name == other.name && self.keys == other.keys
    }

    /// Whether one list can serve both, because they also give each key the same shard.
    pub(crate) fn has_same_digests(&self, other: &Self) -> bool {
        self.has_name_and_keys_of(other)
            && self.shard_by == other.shard_by
            && self.distribution == other.distribution
    }
}

impl Registry {
    /// The lists that cover all views of their entity.
    pub fn entity_lists(&self) -> impl DoubleEndedIterator<Item = &Arc<ErasureList>> {
        self.erasure_lists.values().filter(|list| list.view.is_none())
    }

    /// Returns `None` for the entity without keys.
    pub fn erasure_list(&self, entity: &Entity) -> Option<&Arc<ErasureList>> {
        let own = self.erasure_lists.get(&entity.id);
        own.or_else(|| self.entity_lists().find(|list| list.entity.has_same_digests(entity)))
    }

    /// Gives each entity a list. Entities with an id below `first_new` may have rows and tombstones already.
    pub fn add_erasure_lists(&mut self, first_new: EntityId) {
        let removed = self.removed_views.values().map(|removed| &removed.entity);
        let mut entities: Vec<_> = self.entities.values().chain(removed).cloned().collect();
        entities.retain(|entity| !entity.keys.is_empty());
        // The list of an owner must exist before its parts can name it.
        entities.sort_by_key(|entity| entity.part_of.is_some());
        for entity in entities {
            let owner = entity.part_of.as_ref().and_then(|owner| {
                Some(self.erasure_list(self.entity(entity.project, owner.as_str())?)?.row_set())
            });
            let list = match self.erasure_list(&entity) {
                None => {
                    ErasureList { is_inheriting: entity.id < first_new, entity, owner, view: None }
                }
                Some(list) if list.owner != owner && owner.is_some() => {
                    if !self.entities.contains_key(&entity.id) {
                        continue;
                    }
                    ErasureList { owner, ..ErasureList::clone(list) }
                }
                Some(_) => continue,
            };
            self.erasure_lists.insert(list.entity.id, Arc::new(list));
        }
        self.add_deletion_lists();
    }
}
