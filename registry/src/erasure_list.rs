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
    shard::{EntityDistribution, Sharding},
    types::{FeatureType, ScalarType},
};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// The value of `part_of` for an entity that belongs to no other one.
pub const NO_OWNER: &str = "none";

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ErasureList {
    /// The entity as it was when the list was created.
    pub entity: Arc<Entity>,
    /// For an entity with `part_of`: the list of the other entity, whose erasures apply here too.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<RowSetId>,
    /// If the rows are not in the shard of their owner: the indexes of the owner's join keys. Each
    /// shard then has a copy of the owner's entries in this list.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub distant_owner_keys: Vec<u8>,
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

    /// The indexes of the join keys that identify the owner of a row. Empty without `part_of`.
    pub fn owner_keys(&self) -> &[u8] {
        if self.owner.is_some() && self.distant_owner_keys.is_empty() {
            return &self.entity.shard_by;
        }
        &self.distant_owner_keys
    }

    /// The digests under which this list has the copies of one entry of its owner's list.
    pub fn address_copies(
        &self,
        digest: KeyDigest,
        sharding: Sharding,
    ) -> impl Iterator<Item = KeyDigest> + use<> {
        let shards = sharding.shards_of(self.entity.distribution);
        shards.map(move |shard| digest.with_shard_hash(sharding.copy_hash(shard)))
    }

    /// Describes the list as a view, so that stores, region links and backups need to know nothing about it.
    /// All regions hold it, because a later view of the entity may be held anywhere.
    pub(super) fn to_view(&self) -> View {
        let is_inherited = Feature::for_internal_use(
            Name::new("is_inherited").expect("it is a valid name"),
            vec![(SchemaVersion(1), FeatureType::Scalar(ScalarType::Bool))],
        );
        let name = Name::new("erasure_list").expect("it is a valid name");
        View {
            features: vec![is_inherited],
            revisions: self.entity.revisions,
            ..View::without_features(ViewId(self.row_set().0), name, &self.entity)
        }
    }
}

impl Entity {
    /// The values of a canonical key that choose its shard.
    pub fn shard_key(&self, key: &[u8]) -> EntityKey {
        if self.is_owner_key(key) {
            return EntityKey::from_canonical(key);
        }
        EntityKey::from_values_at(key, &self.shard_by)
    }

    /// Whether a key has only the values of the owner. An erasure writes such a key to the views of its
    /// parts, so that training sets hide all pairs of the owner, including those that are no longer stored.
    pub fn is_owner_key(&self, key: &[u8]) -> bool {
        self.keys.len() > 1 && split_values(key).count() < self.keys.len()
    }

    /// Whether this entity has a join key named like each one of the other entity. The types may
    /// differ, because an `int32` or a text can hold the same person's id.
    pub fn has_keys_of(&self, other: &Self) -> bool {
        other.keys.iter().all(|key| self.keys.iter().any(|own| own.name == key.name))
    }

    /// Whether the join keys of this entity strictly include those of the other one.
    pub fn could_be_part_of(&self, other: &Self) -> bool {
        self.project == other.project
            && (1..self.keys.len()).contains(&other.keys.len())
            && self.has_keys_of(other)
    }

    /// Whether the entity says which entity it is part of, or that there is none.
    pub const fn declares_owner(&self) -> bool {
        self.part_of.is_some() || self.has_no_owner
    }

    /// The value of [`ErasureList::distant_owner_keys`] for a part of this owner.
    pub(crate) fn find_distant_owner_keys(&self, owner: &Self) -> Vec<u8> {
        let index_of =
            |key| (0..).zip(&self.keys).find(|(_, own)| *own == key).map(|(index, _)| index);
        let indexes: Vec<u8> = owner.keys.iter().filter_map(index_of).collect();
        let shares_shard = owner.is_sharded_by_whole_key()
            && self.shard_by == indexes
            && [self.distribution, owner.distribution] == [EntityDistribution::Sharded; 2];
        if shares_shard { Vec::new() } else { indexes }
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

    /// The lists that need copies of the entries of `owner`.
    pub fn lists_of_distant_parts(
        &self,
        owner: RowSetId,
    ) -> impl Iterator<Item = &Arc<ErasureList>> {
        self.entity_lists()
            .filter(move |list| list.owner == Some(owner) && !list.distant_owner_keys.is_empty())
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
            let owner = entity.part_of.as_ref();
            let owner = owner.and_then(|owner| self.entity(entity.project, owner.as_str()));
            let distant_owner_keys =
                owner.map_or_default(|owner| entity.find_distant_owner_keys(owner));
            let owner = owner.and_then(|owner| Some(self.erasure_list(owner)?.row_set()));
            let list = match self.erasure_list(&entity) {
                None => {
                    let is_inheriting = entity.id < first_new;
                    ErasureList { entity, owner, distant_owner_keys, is_inheriting, view: None }
                }
                Some(list) if list.owner != owner && owner.is_some() => {
                    if !self.entities.contains_key(&entity.id) {
                        continue;
                    }
                    ErasureList { owner, distant_owner_keys, ..ErasureList::clone(list) }
                }
                Some(_) => continue,
            };
            self.erasure_lists.insert(list.entity.id, Arc::new(list));
        }
        self.add_deletion_lists();
    }
}
