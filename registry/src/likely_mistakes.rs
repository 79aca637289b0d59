//! Finds definitions that are valid, but probably do not mean what their author intended.
//!
//! Raft logs contain them, and all nodes must keep reaching the same result for a command. So
//! these checks run before a change is proposed, and they leave existing definitions alone.

use super::{
    aggregation::Computation,
    reference::KeySource,
    state::{Registry, Service, ServiceColumn, View},
};
use proto::reason::{ErrorReason, RequestError};
use std::collections::BTreeSet;

impl Registry {
    /// Refuses the likely mistakes that are new since `earlier`.
    pub fn refuse_likely_mistakes(&self, earlier: &Self) -> Vec<RequestError> {
        let mut problems = BTreeSet::new();
        for view in self.views.values() {
            let known = earlier.views.get(&view.id).map(|view| describe_comparisons_in_texts(view));
            let new = &describe_comparisons_in_texts(view) - &known.unwrap_or_default();
            problems.extend(new.into_iter().map(|problem| (view.object_name(), problem)));
        }
        // A service cannot be corrected later. Its inputs have always been checked, so these can be refused.
        for service in self.services_new_since(earlier) {
            for problem in self.describe_keys_named_like(service, &service.inputs) {
                let problem = format!("{problem}, or choose another name for the caller's key");
                problems.insert((format!("service {}", service.name), problem));
            }
        }
        let to_refusal = |(object, problem): (String, String)| {
            let message = format!("{object}: {problem}");
            RequestError::for_field(ErrorReason::InvalidDefinition, object, message)
        };
        problems.into_iter().map(to_refusal).collect()
    }

    /// Warns of each new service that takes a key from the caller, although it returns a feature
    /// with that name.
    pub fn warn_of_keys_named_like_features(&self, earlier: &Self) -> Vec<String> {
        let warn = |service: &Service| {
            let problems = self.describe_keys_named_like(service, &service.columns).into_iter();
            problems
                .map(|problem| format!("service {}: {problem}", service.name))
                .collect::<Vec<_>>()
        };
        self.services_new_since(earlier).flat_map(warn).collect()
    }

    fn services_new_since(&self, earlier: &Self) -> impl Iterator<Item = &Service> {
        let services = self.services.values().map(AsRef::as_ref);
        services.filter(|service: &&Service| !earlier.services.contains_key(&service.id))
    }

    /// Describes each key that a role takes from the caller under the name of one of these columns.
    fn describe_keys_named_like(
        &self,
        service: &Service,
        columns: &[ServiceColumn],
    ) -> BTreeSet<String> {
        let labels: Vec<_> = columns.iter().map(|column| self.column_name(column)).collect();
        let roles: BTreeSet<_> =
            service.read_columns().filter_map(|column| column.role.as_ref()).collect();
        let mut problems = BTreeSet::new();
        for role in roles {
            for (key, source) in &role.keys {
                let KeySource::Given(name) = source else { continue };
                let suffix = format!(":{name}");
                if let Some(label) = labels.iter().find(|label| label.ends_with(&suffix)) {
                    problems.insert(format!(
                        "each lookup would have to send {name} as the key of role {}; to take the \
                         key from the feature instead, write keys: {{ {key}: \"{label}\" }}",
                        role.name
                    ));
                }
            }
        }
        problems
    }
}

/// Describes conditions such as `country: "!= de"`, with which a feature would count nothing.
fn describe_comparisons_in_texts(view: &View) -> BTreeSet<String> {
    let mut problems = BTreeSet::new();
    for feature in &view.features {
        let Some(Computation::Window(computation)) = &feature.computation else { continue };
        for (field, condition) in &computation.filters {
            if let Some(comparison) = condition.rewrite_comparison_in_text() {
                problems.insert(format!(
                    "the condition {} matches only that exact text; write the comparison as \
                     {field}: {comparison}, or put the text in a list if events really contain it",
                    condition.describe(field.as_str())
                ));
            }
        }
    }
    problems
}
