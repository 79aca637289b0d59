//! Refuses a change if somebody else has changed definitions since its plan was made.

use super::{
    definition::DefinitionFile,
    state::{HistoryEntry, PreviousObject, Registry},
};
use proto::{
    id::{ProjectId, Revision},
    name::Name,
    plural::counted,
    reason::{ErrorReason, RequestError},
};
use std::collections::BTreeSet;

/// The number of revisions that a refusal describes, since it is one line.
const QUOTED_REVISIONS: usize = 3;
/// The number of changes that a refusal quotes for each revision.
const QUOTED_CHANGES: usize = 3;

impl Registry {
    /// Fails if the definitions of the files' projects have changed since the expected revision.
    /// The error quotes only changes of these projects, because the caller may see no others.
    pub fn check_revision_of_files(
        &self,
        expected: Option<Revision>,
        files: &[DefinitionFile],
    ) -> Result<(), RequestError> {
        self.check_revision_of(expected, &files.iter().map(|file| &file.project).collect())
    }

    /// Fails if the definitions of any project have changed since the expected revision.
    pub fn check_revision(&self, expected: Option<Revision>) -> Result<(), RequestError> {
        self.check_revision_of(expected, &self.projects.values().collect())
    }

    fn check_revision_of(
        &self,
        expected: Option<Revision>,
        projects: &BTreeSet<&Name>,
    ) -> Result<(), RequestError> {
        let same_definitions = self.definitions_revision..=self.revision;
        let Some(expected) = expected.filter(|expected| !same_definitions.contains(expected))
        else {
            return Ok(());
        };
        let changes = self.describe_changes_since(expected, projects);
        let detail = if !changes.is_empty() {
            format!(" ({})", shorten(changes))
        } else if expected > self.revision || !self.has_safe_defaults() {
            String::new()
        } else if self.oldest_revision().is_none_or(|oldest| expected < oldest) {
            ", which is too old to tell what has changed since".to_owned()
        } else {
            return Ok(());
        };
        let message = format!(
            "the registry is at revision {} and {expected} was expected{detail}; plan again",
            self.definitions_revision
        );
        Err(RequestError::new(ErrorReason::RevisionChanged, message))
    }

    /// Describes each later revision that has changed definitions of these projects, the newest first.
    fn describe_changes_since(
        &self,
        revision: Revision,
        projects: &BTreeSet<&Name>,
    ) -> Vec<String> {
        let later = || self.history.iter().rev().take_while(|entry| entry.revision > revision);
        let planned: Vec<_> = later()
            .filter_map(|entry| {
                let changes = entry.plan.as_ref()?.changes.iter();
                let own = changes.filter(|change| projects.contains(&change.project));
                quote(entry, own.map(|change| change.for_display().to_string()))
            })
            .collect();
        if !planned.is_empty() {
            return planned;
        }
        later()
            .filter(|entry| {
                entry.plan.is_none() && self.changes_definitions_without_plan(entry, projects)
            })
            .filter_map(|entry| quote(entry, entry.changes.iter().cloned()))
            .collect()
    }

    /// Whether an entry is a restore, or the undo of a corrected feature. Loads and builds change
    /// views too, but not their features.
    fn changes_definitions_without_plan(
        &self,
        entry: &HistoryEntry,
        projects: &BTreeSet<&Name>,
    ) -> bool {
        let is_own = |project: ProjectId| projects.contains(&self.projects[&project]);
        entry.previous_objects.iter().any(|previous| match previous {
            PreviousObject::View(before) => {
                is_own(before.project)
                    && self
                        .views
                        .get(&before.id)
                        .is_some_and(|view| view.features != before.features)
            }
            PreviousObject::NoEntity(id) => self
                .entities
                .get(id)
                .is_some_and(|entity| is_own(entity.project) && entity.declared_name().is_some()),
            PreviousObject::NoSource(_)
            | PreviousObject::NoView(_)
            | PreviousObject::NoService(_)
            | PreviousObject::Entity(_)
            | PreviousObject::Source(_)
            | PreviousObject::Service(_) => false,
        })
    }
}

/// Describes a revision by its first changes. Returns `None` if there are no changes.
fn quote(entry: &HistoryEntry, mut changes: impl Iterator<Item = String>) -> Option<String> {
    let mut shown: Vec<_> = changes.by_ref().take(QUOTED_CHANGES).collect();
    if shown.is_empty() {
        return None;
    }
    let more = changes.count();
    if more > 0 {
        shown.push(format!("and {more} more"));
    }
    Some(format!("revision {} by {}: {}", entry.revision, entry.author, shown.join(", ")))
}

fn shorten(mut revisions: Vec<String>) -> String {
    let more = revisions.len().saturating_sub(QUOTED_REVISIONS);
    if more > 0 {
        revisions.truncate(QUOTED_REVISIONS);
        revisions.push(format!("and {}", counted(more, "earlier revision")));
    }
    revisions.join("; ")
}
