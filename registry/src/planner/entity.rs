//! Entities. Their keys never change, because they determine which shard stores a row.

use super::{
    super::{
        definition::{DefinitionFile, EntityDefinition},
        plan::DefinitionAction,
        state::{Entity, JoinKey, NO_ENTITY},
    },
    draft::{ObjectInfoInput, PlanDraft, new_object_info},
};
use crate::state::Registry;
use proto::{
    id::{EntityId, ProjectId},
    name::Name,
    reason::ErrorReason,
    shard::EntityDistribution,
};
use std::sync::Arc;

impl PlanDraft {
    pub(super) fn plan_entities(&mut self, file: &DefinitionFile) {
        let project = self.find_or_create_project(&file.project);
        for definition in file.entities.iter().filter(|entity| entity.part_of.is_none()) {
            self.plan_entity(project, definition);
        }
    }

    /// Plans the entities with `part_of`. Their owners may be in any file, so this follows [`Self::plan_entities`].
    pub(super) fn plan_parts(&mut self, file: &DefinitionFile) {
        let project = self.find_or_create_project(&file.project);
        for definition in &file.entities {
            let Some(owner) = &definition.part_of else { continue };
            match self.find_owner_keys(project, definition, owner) {
                Ok(keys) => {
                    let shard_by = Some(keys);
                    self.plan_entity(project, &EntityDefinition { shard_by, ..definition.clone() });
                }
                Err(problem) => {
                    let object = format!("entity {}", definition.name);
                    let message = format!("{object} cannot be part of {owner}: {problem}");
                    self.refuse(ErrorReason::InvalidDefinition, &object, message);
                }
            }
        }
    }

    /// A part is sharded by the join keys of its owner, so that one shard has everything that an erasure removes.
    fn find_owner_keys(
        &self,
        project: ProjectId,
        part: &EntityDefinition,
        owner: &Name,
    ) -> Result<Vec<Name>, String> {
        let Some(owner) = self.registry.entity(project, owner.as_str()) else {
            return Err(
                "there is no such entity, or it has a `part_of` itself; define it as an entity \
                 without `part_of`"
                    .into(),
            );
        };
        let name = &owner.name;
        if [owner.distribution, part.copies].contains(&EntityDistribution::EveryNode) {
            return Err("neither entity may have `copies: every_node`".into());
        }
        if !owner.is_sharded_by_whole_key() {
            return Err(format!(
                "{name} has a `part_of` or `shard_by` itself; name the entity that owns those join keys instead"
            ));
        }
        let has_key =
            |key: &JoinKey| part.keys.iter().any(|own| own.name == key.name && own.ty == key.ty);
        if let Some(key) = owner.keys.iter().find(|key| !has_key(key)) {
            return Err(format!("it needs the join key {} of type {}", key.name, key.ty.as_str()));
        }
        if part.keys.len() == owner.keys.len() {
            return Err(format!("it has no join key of its own; use {name} itself in its views"));
        }
        let keys: Vec<_> = owner.keys.iter().map(|key| key.name.clone()).collect();
        if part.shard_by.as_ref().is_some_and(|given| *given != keys) {
            return Err(format!(
                "it must be sharded by the join keys of {name}; remove `shard_by`"
            ));
        }
        Ok(keys)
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
            Some(describe_keys(&entity));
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
            ..new_entity(present.id, present.project, definition)
        };
        if let (None, Some(owner)) = (&present.part_of, &definition.part_of)
            && requested.keys == present.keys
            && requested.shard_by != present.shard_by
        {
            let message = format!(
                "{object} cannot get `part_of: {owner}`, because its rows are not sharded by the \
                 keys of {owner}; define an entity with another name and with `part_of`, and \
                 define new views for it"
            );
            return self.refuse(ErrorReason::IncompatibleChange, object, message);
        }
        if requested != **present {
            let message = format!(
                "the keys of {object} are fixed, since they determine where its rows are stored: it has {}, and the file \
                 asks for {}; define an entity with another name",
                describe_keys(present),
                describe_keys(&requested),
            );
            return self.refuse(ErrorReason::IncompatibleChange, object, message);
        }
        let part_of = self.resolve_owner(present, definition, object);
        let info = self.merge_object_info(
            present.project,
            object,
            &present.info,
            object_info_input(definition),
        );
        if info != present.info || part_of != present.part_of {
            let entity = Entity { info, part_of, ..requested };
            self.registry.entities.insert(entity.id, Arc::new(entity));
        }
    }

    /// An entity can get an owner, but never loses it: regions would not agree on which rows were erased before.
    fn resolve_owner(
        &mut self,
        present: &Entity,
        definition: &EntityDefinition,
        object: &str,
    ) -> Option<Name> {
        match (&present.part_of, &definition.part_of) {
            (None, Some(owner)) => {
                let to = format!(
                    "{owner}; this DELETES the rows and totals of each {owner} that was erased before"
                );
                self.add_setting_change(present.project, object, "part_of", String::new(), to);
            }
            (Some(old), Some(new)) if old != new => {
                let message = format!(
                    "{object} is part of {old}, which cannot change; define an entity with another name"
                );
                self.refuse(ErrorReason::IncompatibleChange, object, message);
            }
            (Some(_), _) | (None, None) => {}
        }
        present.part_of.clone().or_else(|| definition.part_of.clone())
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

fn new_entity(id: EntityId, project: ProjectId, definition: &EntityDefinition) -> Entity {
    let keys: Vec<_> =
        definition.keys.iter().map(|key| JoinKey { name: key.name.clone(), ty: key.ty }).collect();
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
        part_of: definition.part_of.clone(),
        info: Default::default(),
        revisions: Default::default(),
    }
}

fn describe_keys(entity: &Entity) -> String {
    let keys: Vec<_> =
        entity.keys.iter().map(|key| format!("{} {}", key.name, key.ty.as_str())).collect();
    let shard_by: Vec<_> = entity
        .shard_by
        .iter()
        .map(|index| entity.keys[usize::from(*index)].name.as_str())
        .collect();
    let copies = match entity.distribution {
        EntityDistribution::Sharded => format!("sharded by {}", shard_by.join(", ")),
        EntityDistribution::EveryNode => "on every node".to_owned(),
    };
    let owner = entity.part_of.as_ref().map(|owner| format!("; part of {owner}"));
    format!("{}; {copies}{}", keys.join(", "), owner.unwrap_or_default())
}
