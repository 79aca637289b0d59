//! Entities. Their keys never change, because they determine which shard stores a row.

use super::{
    super::{
        definition::{DefinitionFile, EntityDefinition},
        plan::DefinitionAction,
        state::{Entity, JoinKey, NO_ENTITY},
    },
    draft::{ObjectInfoInput, PlanDraft, new_object_info},
};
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
        for definition in &file.entities {
            let object = format!("entity {}", definition.name);
            if !self.register_object(project, &object) {
                continue;
            }
            match self.registry.entity(project, definition.name.as_str()).cloned() {
                None => self.create_entity(project, definition, object),
                Some(present) => self.compare_entity(&present, definition, &object),
            }
        }
    }

    /// Every lookup of its views reads the same row, so that is on every node.
    pub(super) fn find_or_create_no_entity(&mut self, project: ProjectId) -> Arc<Entity> {
        if let Some(entity) = self.registry.entity(project, NO_ENTITY) {
            return Arc::clone(entity);
        }
        let id = self.registry.next_ids.entity;
        self.registry.next_ids.entity = EntityId(id.0 + 1);
        let entity = Arc::new(Entity {
            id,
            project,
            name: Name::new(NO_ENTITY).expect("it is a valid name"),
            keys: Vec::new(),
            shard_by: Vec::new(),
            distribution: EntityDistribution::EveryNode,
            info: Default::default(),
            revisions: Default::default(),
        });
        self.registry.entities.insert(id, Arc::clone(&entity));
        entity
    }

    fn create_entity(&mut self, project: ProjectId, definition: &EntityDefinition, object: String) {
        let id = self.registry.next_ids.entity;
        self.registry.next_ids.entity = EntityId(id.0 + 1);
        let mut entity = new_entity(id, project, definition);
        entity.info = new_object_info(object_info_input(definition));
        self.add_change(project, DefinitionAction::Create, object).to =
            Some(describe_keys(&entity));
        self.registry.entities.insert(id, Arc::new(entity));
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
            ..new_entity(present.id, present.project, definition)
        };
        if requested != **present {
            let message = format!(
                "the keys of {object} are fixed, since they determine where its rows are stored: it has {}, and the file \
                 asks for {}; define an entity with another name",
                describe_keys(present),
                describe_keys(&requested),
            );
            return self.refuse(ErrorReason::IncompatibleChange, object, message);
        }
        let info = self.merge_object_info(
            present.project,
            object,
            &present.info,
            object_info_input(definition),
        );
        if info != present.info {
            let entity = Entity { info, ..requested };
            self.registry.entities.insert(entity.id, Arc::new(entity));
        }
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
    format!("{}; {copies}", keys.join(", "))
}
