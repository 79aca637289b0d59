//! A plan under construction: a copy of the registry, the changes made to it, and the refusals.

use super::super::{
    definition::DefinitionFile,
    name_index::NameIndex,
    object::ObjectInfo,
    plan::{DefinitionAction, OmittedObjects, RegistryChange, RegistryPlan},
    rules::Rules,
    state::{Registry, View},
    validate,
};
use proto::{
    id::{FeatureId, ProjectId, ViewId},
    name::Name,
    reason::{ErrorReason, RequestError},
};
use std::{collections::BTreeSet, sync::Arc};

/// Only a plan's first refusals suggest similar names, because each suggestion compares all names.
const REFUSALS_WITH_SUGGESTIONS: usize = 100;

pub struct PlanDraft {
    pub(super) rules: &'static dyn Rules,
    pub registry: Registry,
    pub(super) names: NameIndex,
    /// The registry before the plan. Readers are looked up in it, since the same plan may remove
    /// the services that read an object.
    pub original_registry: Registry,
    pub plan: RegistryPlan,
    pub(super) omitted_objects: OmittedObjects,
    /// The projects that the files name.
    pub(super) projects: BTreeSet<ProjectId>,
    /// The features that stay although the files define their views without them. `*` leaves them out.
    pub(super) omitted_features: BTreeSet<(ViewId, FeatureId)>,
    /// The objects that the files define.
    defined_objects: BTreeSet<(ProjectId, String)>,
}

impl PlanDraft {
    pub(super) fn new(
        registry: &Registry,
        rules: &'static dyn Rules,
        omitted_objects: OmittedObjects,
    ) -> Self {
        let plan = RegistryPlan {
            base_revision: registry.definitions_revision,
            changes: Vec::new(),
            unlisted: Vec::new(),
            refusals: Vec::new(),
        };
        Self {
            rules,
            registry: registry.clone(),
            names: NameIndex::new(registry),
            original_registry: registry.clone(),
            plan,
            omitted_objects,
            projects: BTreeSet::new(),
            omitted_features: BTreeSet::new(),
            defined_objects: BTreeSet::new(),
        }
    }

    pub(super) fn finish(self) -> (RegistryPlan, Registry) {
        (self.plan, self.registry)
    }

    /// Validates one file on its own. The client that sent it may have checked nothing.
    pub(super) fn validate_file(&mut self, file: &DefinitionFile) {
        self.plan.refusals.extend(validate::validate(file).into_iter().map(RequestError::from));
    }

    /// Returns the id of a file's project, and creates the project if it is new.
    pub(super) fn find_or_create_project(&mut self, name: &Name) -> ProjectId {
        let id = self.registry.project(name.as_str()).unwrap_or_else(|| {
            let next = &mut self.registry.next_ids.project;
            let id = *next;
            *next = ProjectId(id.0 + 1);
            self.registry.projects.insert(id, name.clone());
            self.add_change(id, DefinitionAction::Create, format!("project {name}"));
            id
        });
        self.projects.insert(id);
        id
    }

    /// Records that a file defines an object. If another definition did so already, refuses it and
    /// returns false.
    pub(super) fn register_object(&mut self, project: ProjectId, object: &str) -> bool {
        let is_first = self.defined_objects.insert((project, object.to_owned()));
        if !is_first {
            self.refuse(
                ErrorReason::InvalidDefinition,
                object,
                format!("{object} is defined twice; remove one"),
            );
        }
        is_first
    }

    pub(super) fn is_defined(&self, project: ProjectId, object: &str) -> bool {
        self.defined_objects.contains(&(project, object.to_owned()))
    }

    pub fn refuse(&mut self, reason: ErrorReason, object: &str, message: String) {
        self.plan.refusals.push(RequestError::for_field(reason, object, message));
    }

    /// The advice in the refusal of an unknown name.
    pub(super) fn suggest(&self, find_similar_names: impl FnOnce() -> String) -> String {
        if self.plan.refusals.len() < REFUSALS_WITH_SUGGESTIONS {
            return find_similar_names();
        }
        "check its name".to_owned()
    }

    /// Finds a view or a stream as the plan has left it so far.
    pub(super) fn find_view(
        &self,
        project: ProjectId,
        name: &Name,
        version: Option<u16>,
    ) -> Option<&Arc<View>> {
        self.names.view(&self.registry, project, name, version)
    }

    /// Adds a view or a stream that a file declares.
    pub(super) fn add_view(&mut self, view: View) {
        self.names.add_view(&view);
        self.registry.views.insert(view.id, Arc::new(view));
    }

    /// Adds a change of a complete object and returns it, so that the caller can add details.
    pub(super) fn add_change(
        &mut self,
        project: ProjectId,
        action: DefinitionAction,
        object: String,
    ) -> &mut RegistryChange {
        self.plan.changes.push(RegistryChange::new(
            self.registry.projects[&project].clone(),
            action,
            object,
        ));
        self.plan.changes.last_mut().expect("a change was just pushed")
    }

    /// Adds a change of one setting, if its value changes.
    ///
    /// Different values must have different texts: a plan without changes is not applied, and an approval covers
    /// only what its plan lists.
    pub fn add_setting_change(
        &mut self,
        project: ProjectId,
        object: &str,
        field: &str,
        from: String,
        to: String,
    ) {
        if from != to {
            let or_nothing = |text: String| {
                if text.is_empty() { "nothing".to_owned() } else { text }
            };
            let change = self.add_change(project, DefinitionAction::Alter, object.to_owned());
            field.clone_into(&mut change.field);
            change.from = Some(or_nothing(from));
            change.to = Some(or_nothing(to));
        }
    }

    /// The new value of a setting: the one in the file. If the file omits the setting, it is the
    /// present one, or the default if the plan resets omitted settings.
    pub(super) fn resolve_setting<T: Clone>(
        &self,
        requested: Option<&T>,
        present: &T,
        default: T,
    ) -> T {
        match (requested, self.omitted_objects) {
            (Some(given), _) => given.clone(),
            (None, OmittedObjects::Keep) => present.clone(),
            (None, OmittedObjects::Remove | OmittedObjects::Deprecate) => default,
        }
    }

    /// Like [`Self::resolve_setting`], for a setting that cannot return to its default later.
    pub(super) fn resolve_fixed_setting<T: Clone>(
        &self,
        requested: Option<&T>,
        present: &T,
        default: T,
    ) -> T {
        match (requested, self.omitted_objects) {
            (Some(given), _) => given.clone(),
            (None, OmittedObjects::Keep | OmittedObjects::Remove) => present.clone(),
            (None, OmittedObjects::Deprecate) => default,
        }
    }

    /// Merges the information for people about an entity or service, and adds the changes to the
    /// plan.
    pub(super) fn merge_object_info(
        &mut self,
        project: ProjectId,
        object: &str,
        present: &ObjectInfo,
        input: ObjectInfoInput<'_>,
    ) -> ObjectInfo {
        let ObjectInfoInput { owner, description, tags } = input;
        let info = ObjectInfo {
            owner: self.resolve_setting(owner.as_ref(), &present.owner, String::new()),
            description: self.resolve_setting(
                description.as_ref(),
                &present.description,
                String::new(),
            ),
            tags: self.resolve_setting(tags.as_ref(), &present.tags, Vec::new()),
        };
        let fields = [
            ("owner", present.owner.clone(), info.owner.clone()),
            ("description", present.description.clone(), info.description.clone()),
            ("tags", describe_tags(&present.tags), describe_tags(&info.tags)),
        ];
        for (field, from, to) in fields {
            self.add_setting_change(project, object, field, from, to);
        }
        info
    }
}

/// Quotes a tag that could be taken for several, or for none.
pub(super) fn describe_tags(tags: &[String]) -> String {
    let describe = |tag: &String| {
        if tag.is_empty() || tag.contains([',', '"']) { format!("{tag:?}") } else { tag.clone() }
    };
    tags.iter().map(describe).collect::<Vec<_>>().join(", ")
}

/// The owner, description and tags in a definition file.
#[derive(Clone, Copy)]
pub(super) struct ObjectInfoInput<'a> {
    pub(super) owner: &'a Option<String>,
    pub(super) description: &'a Option<String>,
    pub(super) tags: &'a Option<Vec<String>>,
}

/// The information about a new object.
pub(super) fn new_object_info(input: ObjectInfoInput<'_>) -> ObjectInfo {
    ObjectInfo {
        owner: input.owner.clone().unwrap_or_default(),
        description: input.description.clone().unwrap_or_default(),
        tags: input.tags.clone().unwrap_or_default(),
    }
}
