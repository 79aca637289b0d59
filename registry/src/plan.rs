//! A plan: the difference between definition files and the registry. It has the changes, the
//! readers that they break, and the refusals with what to do instead. `planner` makes it.

use super::computed::ComputedFeature;
use proto::{id::Revision, name::Name, reason::RequestError};
use serde::{Deserialize, Serialize};
use std::fmt;

/// The [`RegistryChange::field`] that says which version a view's name means.
pub const DEFAULT_VERSION_FIELD: &str = "without a version, the name means";
pub(super) const COMPUTATION_FIELD: &str = "computation";
pub(super) const ORDER_FIELD: &str = "order of features";
pub const TTL_FIELD: &str = "ttl";
pub const HISTORY_FIELD: &str = "history";

/// What happens to objects and settings that the files omit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OmittedObjects {
    /// They stay as they are.
    Keep,
    /// Settings return to their defaults. Objects are removed unless the files need them. Features
    /// and settings that are fixed for a view stay; the features are deprecated.
    Remove,
    /// For a rollback: settings return to their defaults and services are removed. Objects that
    /// hold rows stay, with their features deprecated.
    Deprecate,
}

/// The effects of applying definition files.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RegistryPlan {
    /// The revision of the definitions that the files were compared with.
    pub base_revision: Revision,
    /// The changes, in the order in which they are made.
    pub changes: Vec<RegistryChange>,
    /// The objects that the files omit and that stay: without prune, those that prune would remove;
    /// with prune, those that the files need, with the reason.
    pub unlisted: Vec<String>,
    /// The reasons why the plan cannot be applied; empty if it can.
    pub refusals: Vec<RequestError>,
}

/// One change of an object or of one of its settings.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RegistryChange {
    pub project: Name,
    pub action: DefinitionAction,
    /// The changed object, such as `view customer_activity@1` or `feature
    /// customer_activity@1:orders_30d`.
    pub object: String,
    /// The changed setting; empty if the complete object changes.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub field: String,
    /// The previous value as text.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<String>,
    /// The new value as text.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to: Option<String>,
    /// Whether requests that work now will fail.
    pub breaks_readers: bool,
    /// The services that read the object.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub read_by: Vec<String>,
}

/// What happens to an object.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DefinitionAction {
    /// The object is created.
    Create,
    /// One of its settings changes.
    Alter,
    /// Readers are asked to stop using the object.
    Deprecate,
    /// The object is removed.
    Remove,
}

impl RegistryChange {
    /// Whether it changes this object, or a feature of it.
    pub fn belongs_to(&self, object: &str) -> bool {
        let view =
            self.object.strip_prefix("feature ").and_then(|reference| reference.split(':').next());
        self.object == object || view.is_some() && view == object.strip_prefix("view ")
    }

    /// The change as it is shown to people.
    ///
    /// The planner's own wording must stay the same in all releases. A proposal stores its changes,
    /// and each node compares them with a new plan when it applies the approval, so nodes with
    /// different wording would disagree on whether the proposal was approved.
    pub fn for_display(&self) -> Self {
        let mut change = self.clone();
        if self.field.is_empty() {
            change.to = self.to.as_deref().map(correct_plurals);
        }
        change
    }

    /// A change of a complete object, which breaks no readers.
    pub(super) const fn new(project: Name, action: DefinitionAction, object: String) -> Self {
        Self {
            project,
            action,
            object,
            field: String::new(),
            from: None,
            to: None,
            breaks_readers: false,
            read_by: Vec::new(),
        }
    }
}

impl RegistryPlan {
    /// Whether the plan can be applied.
    pub fn is_possible(&self) -> bool {
        self.refusals.is_empty()
    }

    /// Whether a request that works now would fail.
    pub fn breaks_readers(&self) -> bool {
        self.changes.iter().any(|change| change.breaks_readers)
    }
}

impl fmt::Display for RegistryChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let action = match self.action {
            DefinitionAction::Create => "create",
            DefinitionAction::Alter => "alter",
            DefinitionAction::Deprecate => "deprecate",
            DefinitionAction::Remove => "remove",
        };
        write!(f, "{action} {}", self.object)?;
        if !self.field.is_empty() {
            write!(f, ": {}", self.field)?;
        }
        // A service can have thousands of columns. The commas of an expression do not make a list.
        let is_list =
            self.object.starts_with("service ") && !self.field.starts_with(ComputedFeature::PREFIX);
        let shorten = |text: &String| {
            if is_list { shorten_list(text) } else { text.clone() }
        };
        match (self.from.as_ref().map(shorten), self.to.as_ref().map(shorten)) {
            (Some(from), Some(to)) => {
                let [from, to] = shorten_around_difference(&from, &to, 300);
                write!(f, " {from} → {to}")?;
            }
            (None, Some(to)) => write!(f, " ({to})")?,
            (Some(from), None) => write!(f, " (was {from})")?,
            (None, None) => {}
        }
        match (self.read_by.is_empty(), self.breaks_readers) {
            (_, true) if self.field == DEFAULT_VERSION_FIELD => {
                let services = self.read_by.join(", ");
                write!(f, "; read by {services}; breaks writers that name no version")
            }
            (true, true) => write!(f, "; breaks readers"),
            (false, true) => write!(f, "; breaks readers, of services {}", self.read_by.join(", ")),
            (false, false) => write!(f, "; read by {}", self.read_by.join(", ")),
            (true, false) => Ok(()),
        }
    }
}

/// Corrects "1 features" and the like in the stored description of a change.
/// [`RegistryChange::for_display`] explains why the stored text cannot be corrected.
pub fn correct_plurals(stored: &str) -> String {
    let mut text = format!(" {stored}");
    for (wrong, right) in [
        (" all 1 features;", " its only feature;"),
        ("(all 1 features;", "(its only feature;"),
        (" 1 features of ", " 1 feature of "),
        ("(1 features of ", "(1 feature of "),
        (" with 1 categories", " with 1 category"),
        (" 1 views of ", " 1 view of "),
        (" 1 projects from ", " 1 project from "),
    ] {
        text = text.replace(wrong, right);
    }
    text.split_off(1)
}

/// Shortens two texts to the same range of `characters`, which has their first difference.
pub fn shorten_around_difference(from: &str, to: &str, characters: usize) -> [String; 2] {
    let texts = [from, to];
    let equal = from.chars().zip(to.chars()).take_while(|(one, other)| one == other).count();
    let is_long = texts.iter().any(|text| text.chars().nth(characters).is_some());
    let start = if is_long { equal.saturating_sub(characters / 4) } else { 0 };
    texts.map(|text| {
        let mut rest = text.chars().skip(start);
        let shown: String = rest.by_ref().take(characters).collect();
        let mark = |is_cut: bool| if is_cut { "…" } else { "" };
        format!("{}{shown}{}", mark(start > 0), mark(rest.next().is_some()))
    })
}

/// Shortens a long list with commas to its first items and the number of the others.
pub fn shorten_list(text: &str) -> String {
    const MAX_ITEMS: usize = 8;
    const SHOWN_ITEMS: usize = 5;
    let items: Vec<&str> = text.split(", ").collect();
    if items.len() <= MAX_ITEMS {
        return text.to_owned();
    }
    let shown = items[..SHOWN_ITEMS].join(", ");
    format!("{shown} and {} more", items.len() - SHOWN_ITEMS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn single_feature_is_shown_in_the_singular() {
        for (stored, shown) in [
            ("1 features of user, ttl 1d", "1 feature of user, ttl 1d"),
            ("11 features of user, ttl 1d", "11 features of user, ttl 1d"),
            ("create view a (1 features of user)", "create view a (1 feature of user)"),
            ("all 1 features; its rows stay", "its only feature; its rows stay"),
        ] {
            assert_eq!(correct_plurals(stored), shown);
        }
    }
}
