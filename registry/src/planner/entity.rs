//! Entities. Their keys never change, because they determine which shard stores a row.

use super::{
    super::{
        definition::{DefinitionFile, EntityDefinition},
        plan::DefinitionAction,
        state::{Entity, JoinKey, NO_ENTITY},
    },
    draft::{ObjectInfoInput, PlanDraft, new_object_info},
};
use crate::{erasure_list::NO_OWNER, state::Registry};
use proto::{
    format::ClusterFormat,
    id::{EntityId, ProjectId},
    name::Name,
    reason::ErrorReason,
    shard::EntityDistribution,
};
use std::sync::Arc;

impl PlanDraft {
    pub(super) fn plan_entities(&mut self, file: &DefinitionFile) {
        let project = self.find_or_create_project(&file.project);
        for definition in &file.entities {
            if self.named_owner(definition).is_none() {
                self.plan_entity(project, definition);
            }
        }
    }

    /// Plans the entities with an owner. That may be in any file, so this follows [`Self::plan_entities`].
    pub(super) fn plan_parts(&mut self, file: &DefinitionFile) {
        let project = self.find_or_create_project(&file.project);
        for definition in &file.entities {
            let Some(owner) = self.named_owner(definition) else { continue };
            match self.complete_part(project, definition, owner) {
                Ok(definition) => self.plan_entity(project, &definition),
                Err(problem) => {
                    let object = format!("entity {}", definition.name);
                    let message = format!("{object} cannot be part of {owner}: {problem}");
                    self.refuse(ErrorReason::InvalidDefinition, &object, message);
                }
            }
        }
    }

    /// Returns `None` also for `part_of: none`. In earlier formats, that is the name of an entity.
    fn named_owner<'a>(&self, definition: &'a EntityDefinition) -> Option<&'a Name> {
        let owner = definition.part_of.as_ref()?;
        let is_keyword =
            owner.as_str() == NO_OWNER && self.registry.format >= ClusterFormat::SAFE_DEFAULTS;
        if is_keyword { None } else { Some(owner) }
    }

    /// Checks the owner of a part, and fills in `shard_by`. A new part is stored in the shard of its
    /// owner by default, which makes erasures cheaper. Existing rows cannot move.
    fn complete_part(
        &self,
        project: ProjectId,
        part: &EntityDefinition,
        owner: &Name,
    ) -> Result<EntityDefinition, String> {
        const NEEDS_UPGRADE: &str = "finish the upgrade with `atoll upgrade finalize` first";
        let owner = match self.registry.entity(project, owner.as_str()) {
            Some(owner) if owner.part_of.is_none() && !owner.keys.is_empty() => owner,
            None if owner.as_str() == NO_OWNER => return Err(NEEDS_UPGRADE.into()),
            Some(_) | None => {
                return Err("there is no such entity, or it has an owner itself; name an entity \
                            without an owner"
                    .into());
            }
        };
        let has_key =
            |key: &JoinKey| part.keys.iter().any(|own| own.name == key.name && own.ty == key.ty);
        if let Some(key) = owner.keys.iter().find(|key| !has_key(key)) {
            return Err(format!("it needs the join key {} of type {}", key.name, key.ty.as_str()));
        }
        if part.keys.len() == owner.keys.len() {
            let name = &owner.name;
            return Err(format!("it has no join key of its own; use {name} itself in its views"));
        }
        let mut entities = self.registry.entities.values();
        if let Some(owned) = entities
            .find(|other| other.project == project && other.part_of.as_ref() == Some(&part.name))
        {
            return Err(format!(
                "it is the owner of {}, which an erasure of {} would not reach",
                owned.name, owner.name
            ));
        }
        let default: Vec<_> = match self.registry.entity(project, part.name.as_str()) {
            Some(present) if present.keys == to_join_keys(part) => {
                let indexes = present.shard_by.iter();
                indexes.map(|index| present.keys[usize::from(*index)].name.clone()).collect()
            }
            Some(_) | None => owner.keys.iter().map(|key| key.name.clone()).collect(),
        };
        let shard_by = part.shard_by.clone().or(Some(default));
        let part = EntityDefinition { shard_by, ..part.clone() };
        let is_distant =
            !new_entity(EntityId(0), project, &part).find_distant_owner_keys(owner).is_empty();
        if is_distant && self.registry.format < ClusterFormat::SAFE_DEFAULTS {
            return Err(format!("its rows are not in the shard of their owner; {NEEDS_UPGRADE}"));
        }
        Ok(part)
    }

    fn plan_entity(&mut self, project: ProjectId, definition: &EntityDefinition) {
        let object = format!("entity {}", definition.name);
        if !self.register_object(project, &object) {
            return;
        }
        match self.registry.entity(project, definition.name.as_str()).cloned() {
            None => self.create_entity(project, definition, object),
            Some(present) => self.compare_entity(&present, definition, &object),
        }
    }

    fn create_entity(&mut self, project: ProjectId, definition: &EntityDefinition, object: String) {
        let id = self.registry.next_ids.entity;
        self.registry.next_ids.entity = EntityId(id.0 + 1);
        let mut entity = new_entity(id, project, definition);
        entity.info = new_object_info(object_info_input(definition));
        entity.part_of = self.named_owner(definition).cloned();
        entity.has_no_owner = definition.part_of.is_some() && entity.part_of.is_none();
        if let Some(owner) = self.find_earlier_owner(&entity)
            && entity.part_of.as_ref() != Some(&owner)
        {
            let message = format!(
                "{object} was part of {owner} before it was removed, and would still be erased with it; add \
                 `part_of: {owner}`, or choose another name"
            );
            return self.refuse(ErrorReason::IncompatibleChange, &object, message);
        }
        self.add_change(project, DefinitionAction::Create, object).to =
            Some(entity.describe_keys());
        self.registry.entities.insert(id, Arc::new(entity));
    }

    /// An entity that is defined again gets its old erasure list back, together with the owner of that list.
    fn find_earlier_owner(&self, entity: &Entity) -> Option<Name> {
        let owner = self.registry.erasure_list(entity)?.owner?;
        let list = self.registry.erasure_lists.values().find(|list| list.row_set() == owner)?;
        Some(list.entity.name.clone())
    }

    fn compare_entity(
        &mut self,
        present: &Arc<Entity>,
        definition: &EntityDefinition,
        object: &str,
    ) {
        let requested = Entity {
            revisions: present.revisions,
            info: present.info.clone(),
            part_of: present.part_of.clone(),
            has_no_owner: present.has_no_owner,
            ..new_entity(present.id, present.project, definition)
        };
        if requested != **present {
            let message = format!(
                "the keys of {object} are fixed, since they determine where its rows are stored: it has {}, and the file \
                 asks for {}; define an entity with another name",
                present.describe_keys(),
                requested.describe_keys(),
            );
            return self.refuse(ErrorReason::IncompatibleChange, object, message);
        }
        let requested = self.change_owner(requested, definition, object);
        let info = self.merge_object_info(
            present.project,
            object,
            &present.info,
            object_info_input(definition),
        );
        let entity = Entity { info, ..requested };
        if entity != **present {
            self.registry.entities.insert(entity.id, Arc::new(entity));
        }
    }

    /// An entity can get an owner, but never loses it: regions would not agree on which rows were erased before.
    fn change_owner(
        &mut self,
        present: Entity,
        definition: &EntityDefinition,
        object: &str,
    ) -> Entity {
        let Some(stated) = &definition.part_of else { return present };
        if let Some(old) = &present.part_of {
            if old != stated {
                let message = format!(
                    "{object} is part of {old}, which cannot change; define an entity with another name"
                );
                self.refuse(ErrorReason::IncompatibleChange, object, message);
            }
            return present;
        }
        let part_of = self.named_owner(definition).cloned();
        let from = if present.has_no_owner { NO_OWNER } else { "" };
        let to = match &part_of {
            Some(owner) => format!(
                "{owner}; this DELETES the rows and totals of each {owner} that was erased before"
            ),
            None => NO_OWNER.to_owned(),
        };
        if from != to {
            self.add_setting_change(present.project, object, "part_of", from.to_owned(), to);
        }
        Entity { has_no_owner: part_of.is_none(), part_of, ..present }
    }
}

impl Registry {
    /// Every lookup of a view without an entity reads the same row, so that is on every node.
    pub(crate) fn find_or_create_no_entity(&mut self, project: ProjectId) -> Arc<Entity> {
        if let Some(entity) = self.entity(project, NO_ENTITY) {
            return Arc::clone(entity);
        }
        let id = self.next_ids.entity;
        self.next_ids.entity = EntityId(id.0 + 1);
        let entity = Arc::new(Entity {
            id,
            project,
            name: Name::new(NO_ENTITY).expect("it is a valid name"),
            keys: Vec::new(),
            shard_by: Vec::new(),
            distribution: EntityDistribution::EveryNode,
            part_of: None,
            has_no_owner: false,
            info: Default::default(),
            revisions: Default::default(),
        });
        self.entities.insert(id, Arc::clone(&entity));
        entity
    }
}

fn object_info_input(definition: &EntityDefinition) -> ObjectInfoInput<'_> {
    let EntityDefinition { owner, description, tags, .. } = definition;
    ObjectInfoInput { owner, description, tags }
}

fn to_join_keys(definition: &EntityDefinition) -> Vec<JoinKey> {
    definition.keys.iter().map(|key| JoinKey { name: key.name.clone(), ty: key.ty }).collect()
}

/// The caller adds the owner.
fn new_entity(id: EntityId, project: ProjectId, definition: &EntityDefinition) -> Entity {
    let keys = to_join_keys(definition);
    let key_index = |name: &Name| {
        let index = keys
            .iter()
            .position(|key| key.name == *name)
            .expect("validation found every shard_by key");
        u8::try_from(index).expect("validation allows at most 8 keys")
    };
    let shard_by = match &definition.shard_by {
        Some(names) => names.iter().map(key_index).collect(),
        None => keys.iter().map(|key| key_index(&key.name)).collect(),
    };
    Entity {
        id,
        project,
        name: definition.name.clone(),
        keys,
        shard_by,
        distribution: definition.copies,
        part_of: None,
        has_no_owner: false,
        info: Default::default(),
        revisions: Default::default(),
    }
}

impl Entity {
    /// Describes the join keys and how the rows are distributed, for plans and errors.
    pub fn describe_keys(&self) -> String {
        let keys: Vec<_> =
            self.keys.iter().map(|key| format!("{} {}", key.name, key.ty.as_str())).collect();
        let shard_by: Vec<_> = self
            .shard_by
            .iter()
            .map(|index| self.keys[usize::from(*index)].name.as_str())
            .collect();
        let copies = match self.distribution {
            EntityDistribution::Sharded => format!("sharded by {}", shard_by.join(", ")),
            EntityDistribution::EveryNode => "on every node".to_owned(),
        };
        let owner = self.part_of.as_ref().map(|owner| format!("; part of {owner}"));
        format!("{}; {copies}{}", keys.join(", "), owner.unwrap_or_default())
    }
}
