//! Compares definition files with the registry, and makes the plan.
//!
//! Planning makes the changes in a copy of the registry. Applying the plan replaces the registry by
//! that copy, so a plan shows exactly what will happen. Nothing here writes to the registry itself.

mod aggregation;
mod batch;
mod computed;
pub(crate) mod draft;
mod entity;
mod event_ids;
mod feature;
mod lookup_checks;
mod lookup_types;
mod omitted;
mod service;
mod service_columns;
mod source;
mod stream;
mod stream_fields;
mod stream_keys;
mod view;

use super::{
    definition::DefinitionFile,
    plan::{OmittedObjects, RegistryPlan},
    rules::{PresentRules, Rules},
    state::Registry,
};
use draft::PlanDraft;

impl Registry {
    /// Plans the application of `files` to the present state.
    pub fn plan(&self, files: &[DefinitionFile], omitted_objects: OmittedObjects) -> RegistryPlan {
        self.draft(files, omitted_objects).0
    }

    /// Returns the plan and the registry after it. That registry is only valid if the plan is
    /// possible.
    pub fn draft(
        &self,
        files: &[DefinitionFile],
        omitted_objects: OmittedObjects,
    ) -> (RegistryPlan, Self) {
        self.draft_by(&PresentRules, files, omitted_objects)
    }

    pub(crate) fn draft_by(
        &self,
        rules: &'static dyn Rules,
        files: &[DefinitionFile],
        omitted_objects: OmittedObjects,
    ) -> (RegistryPlan, Self) {
        let mut draft = PlanDraft::new(self, rules, omitted_objects);
        for file in files {
            draft.validate_file(file);
        }
        if draft.plan.is_possible() {
            files.iter().for_each(|file| draft.plan_entities(file));
            files.iter().for_each(|file| draft.plan_parts(file));
            files.iter().for_each(|file| draft.plan_sources(file));
            files.iter().for_each(|file| draft.plan_streams(file, files));
            files.iter().for_each(|file| draft.plan_views(file));
            files.iter().for_each(|file| draft.plan_services(file));
            for service in self.services.values() {
                draft.registry.keep_categories(service.id, self, service);
            }
            draft.handle_omitted();
            draft.check_view_sources();
            draft.check_dead_letter_topics();
            draft.check_views_of_streams();
            draft.record_key_roles();
            draft.check_lookup_fields();
            draft.report_default_versions();
        }
        rules.finish_plan(&mut draft);
        draft.finish()
    }
}
