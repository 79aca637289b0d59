//! Finds definitions that are valid, but probably do not mean what their author intended.
//!
//! Release 0.2.0 accepted them, and all nodes must keep reaching the same result for a command. So
//! these checks run before a change is proposed, and they leave existing definitions alone.

use super::{
    aggregation::Computation,
    reference::KeySource,
    state::{Registry, Service, View},
};
use proto::reason::{ErrorReason, RequestError};
use std::collections::BTreeSet;

impl Registry {
    /// Refuses conditions such as `country: "!= de"` that are new since `earlier`. They would match
    /// only that very text, so the feature would silently count nothing.
    pub fn refuse_comparisons_in_texts(&self, earlier: &Self) -> Vec<RequestError> {
        let mut refusals = Vec::new();
        for view in self.views.values() {
            let known = earlier.views.get(&view.id).map(|view| describe_comparisons_in_texts(view));
            let object = view.object_name();
            for problem in
                describe_comparisons_in_texts(view).difference(&known.unwrap_or_default())
            {
                let message = format!("{object}: {problem}");
                let reason = ErrorReason::InvalidDefinition;
                refusals.push(RequestError::for_field(reason, &object, message));
            }
        }
        refusals
    }

    /// Warns of each role of a new service that takes a key from the caller, although the service
    /// reads a feature with that name.
    pub fn warn_of_keys_named_like_features(&self, earlier: &Self) -> Vec<String> {
        let is_new = |service: &&Service| !earlier.services.contains_key(&service.id);
        let mut warnings = BTreeSet::new();
        for service in self.services.values().map(AsRef::as_ref).filter(is_new) {
            let labels: Vec<_> =
                service.read_columns().map(|column| self.column_name(column)).collect();
            for role in service.read_columns().filter_map(|column| column.role.as_ref()) {
                for (key, source) in &role.keys {
                    let KeySource::Given(name) = source else { continue };
                    let suffix = format!(":{name}");
                    if let Some(label) = labels.iter().find(|label| label.ends_with(&suffix)) {
                        warnings.insert(format!(
                            "service {}: each lookup must send {name} as the key of role {}; to \
                             take the key from the feature instead, write keys: {{ {key}: \
                             \"{label}\" }}",
                            service.name, role.name
                        ));
                    }
                }
            }
        }
        warnings.into_iter().collect()
    }
}

fn describe_comparisons_in_texts(view: &View) -> BTreeSet<String> {
    let mut problems = BTreeSet::new();
    for feature in &view.features {
        let Some(Computation::Window(computation)) = &feature.computation else { continue };
        for (field, condition) in &computation.filters {
            if let Some((operator, operand)) = condition.find_comparison_in_text() {
                problems.insert(format!(
                    "the condition {} matches only that exact text; write the comparison as \
                     {field}: {{ \"{operator}\": {operand:?} }}, or put the text in a list if \
                     events really contain it",
                    condition.describe(field.as_str())
                ));
            }
        }
    }
    problems
}
