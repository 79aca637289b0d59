//! The inputs, keys from features and computed features of a service in a plan. What a service
//! computes never changes, but the layout of an expression and its description may.

use super::{
    super::{
        computed::ComputedFeature,
        definition::ServiceDefinition,
        plan::{DefinitionAction, shorten_list},
        state::Service,
    },
    draft::PlanDraft,
};
use expression::Program;
use proto::reason::{ErrorReason, RequestError};
use std::collections::BTreeSet;

impl PlanDraft {
    /// Adds a line for a new service's inputs, for each key from a feature, and for each computed
    /// feature.
    pub(super) fn show_computation(&mut self, service: &Service, program: Option<&Program>) {
        let mut lines = Vec::new();
        let mut inputs = self.describe_columns(service.project, &service.inputs);
        inputs.extend(service.hidden_request_labels());
        if !inputs.is_empty() {
            lines.push(("inputs".to_owned(), inputs.join(", ")));
        }
        let roles: BTreeSet<_> =
            service.read_columns().filter_map(|column| column.role.as_ref()).collect();
        for role in roles {
            for key in role.keys.keys() {
                if let Some(label) = role.key_feature(key) {
                    lines.push((format!("key {key} of {}", role.name), format!("from {label}")));
                }
            }
        }
        let outputs = program.into_iter().flat_map(Program::outputs);
        for (feature, output) in service.computed.iter().zip(outputs) {
            let expression: Vec<&str> = feature.expression.lines().map(str::trim).collect();
            let mut parts = vec![output.ty.as_str().to_owned(), expression.join(" ")];
            parts.extend(feature.default.as_ref().map(|default| format!("default {default}")));
            lines.push((feature.label(), parts.join(", ")));
        }
        for (field, text) in lines {
            let object = format!("service {}", service.name);
            let change = self.add_change(service.project, DefinitionAction::Create, object);
            change.field = field;
            change.to = Some(text);
        }
    }

    /// Returns the computed features of an existing service, with the texts that the file gives.
    pub(super) fn merge_computed_features(
        &mut self,
        present: &Service,
        definition: &ServiceDefinition,
        object: &str,
    ) -> Vec<ComputedFeature> {
        if let Err(error) = self.check_same_computation(present, &definition.computed, object) {
            self.plan.refusals.push(error);
            return present.computed.clone();
        }
        let mut merged = present.computed.clone();
        for (feature, requested) in merged.iter_mut().zip(&definition.computed) {
            // Quotes make a change of white space visible.
            self.add_setting_change(
                present.project,
                object,
                &format!("{} expression", feature.label()),
                serde_json::json!(feature.expression).to_string(),
                serde_json::json!(requested.expression).to_string(),
            );
            feature.expression.clone_from(&requested.expression);
            let old = feature.description.clone().unwrap_or_default();
            let new = self.resolve_setting(requested.description.as_ref(), &old, String::new());
            if old != new {
                feature.description = (!new.is_empty()).then(|| new.clone());
                let field = format!("{} description", feature.label());
                self.add_setting_change(present.project, object, &field, old, new);
            }
        }
        merged
    }

    fn check_same_computation(
        &self,
        present: &Service,
        requested: &[ComputedFeature],
        object: &str,
    ) -> Result<(), RequestError> {
        if present.computed == requested {
            return Ok(());
        }
        let [old_names, new_names] = [present.computed.as_slice(), requested].map(|features| {
            features.iter().map(|feature| feature.name.as_str()).collect::<Vec<_>>()
        });
        if old_names != new_names {
            let names = shorten_list(&old_names.join(", "));
            return Err(refuse_change(&format!("list of computed features [{names}]"), object));
        }
        let Some(program) = self.registry.compile_service(present)? else { return Ok(()) };
        for (index, (old, new)) in present.computed.iter().zip(requested).enumerate() {
            let ty = program.outputs()[index].ty;
            let setting = if old.expression != new.expression
                && !self.has_same_meaning(present, &program, index, &new.expression)
            {
                "expression"
            } else if old.default.is_some() != new.default.is_some()
                || old.encode_default(ty) != new.encode_default(ty)
            {
                "default"
            } else if old.categories != new.categories {
                "list of categories"
            } else {
                continue;
            };
            return Err(refuse_change(setting, &old.object_name(&present.name)));
        }
        Ok(())
    }

    /// Whether a service keeps its program if the computed feature at `index` gets another text.
    fn has_same_meaning(
        &self,
        present: &Service,
        program: &Program,
        index: usize,
        text: &str,
    ) -> bool {
        let mut edited = present.clone();
        text.clone_into(&mut edited.computed[index].expression);
        self.registry.compile_service(&edited).is_ok_and(|other| other.as_ref() == Some(program))
    }

    /// Checks a service that reads other versions of its views, whose join keys may differ.
    pub(super) fn check_switched_service(
        &self,
        present: &Service,
        switched: &Service,
        object: &str,
    ) -> Result<(), RequestError> {
        if self.registry.check_service(switched)? != self.registry.compile_service(present)? {
            return Err(refuse_change("type of a join key in the expressions", object));
        }
        Ok(())
    }
}

pub(super) fn refuse_change(setting: &str, object: &str) -> RequestError {
    let message = format!(
        "the {setting} of {object} never changes, because a model must get the inputs that it was \
         trained on; define a service with another name"
    );
    RequestError::for_field(ErrorReason::IncompatibleChange, object, message)
}
