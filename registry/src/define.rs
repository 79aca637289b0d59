//! Applies changes of definitions: checks the conditions, and records which revision changed each
//! object.
//!
//! The plan is made again for the present state, so that its changes are the ones that were shown.

use super::{
    apply::ChangeSummary,
    command::BreakingChanges,
    object::ObjectRevisions,
    plan::{
        COMPUTATION_FIELD, DEFAULT_VERSION_FIELD, DefinitionAction, HISTORY_FIELD, OmittedObjects,
        RegistryChange, RegistryPlan, TTL_FIELD,
    },
    rules::{PresentRules, Rules},
    state::Registry,
};
use proto::{
    id::Revision,
    reason::{ErrorReason, RequestError},
};
use std::{collections::BTreeMap, sync::Arc};

/// The number of breaking changes that a refusal lists.
const QUOTED_BREAKS: usize = 20;

impl Registry {
    /// Plans the return to an earlier revision.
    pub fn plan_rollback(&self, to: Revision) -> Result<RegistryPlan, RequestError> {
        Ok(self.draft_rollback(to)?.0)
    }

    /// Returns the plan of a return to an earlier revision, and the registry after it.
    pub fn draft_rollback(&self, to: Revision) -> Result<(RegistryPlan, Self), RequestError> {
        self.draft_rollback_by(&PresentRules, to)
    }

    pub(super) fn draft_rollback_by(
        &self,
        rules: &'static dyn Rules,
        to: Revision,
    ) -> Result<(RegistryPlan, Self), RequestError> {
        let past = self.at_revision(to).ok_or_else(|| self.revision_not_retained(to))?;
        let mut present = self.clone();
        let reinstated = present.reinstate_views(&past);
        let (mut plan, mut next) =
            present.draft_by(rules, &past.export_differences(self), OmittedObjects::Deprecate);
        for service in past.services.values() {
            let name = service.name.as_str();
            if plan.is_possible()
                && self.service(service.project, name).is_none()
                && let Some(id) = next.service(service.project, name).map(|recreated| recreated.id)
            {
                next.keep_categories(id, &past, service);
            }
        }
        plan.changes.splice(..0, reinstated);
        Ok((plan, next))
    }

    /// The error for a revision that the history does not have.
    pub fn revision_not_retained(&self, revision: Revision) -> RequestError {
        let oldest = self.history.front();
        let oldest = oldest.map_or(self.revision.0, |entry| entry.revision.0.saturating_sub(1));
        let message = format!(
            "revision {revision} is not available; choose one from {oldest} to {}",
            self.revision
        );
        RequestError::for_field(ErrorReason::InvalidRequest, "revision", message)
    }

    /// Applies a plan if it is possible and either breaks no readers or is allowed to.
    pub(super) fn apply_plan(
        &mut self,
        plan: RegistryPlan,
        mut next: Self,
        breaking_changes: BreakingChanges,
    ) -> Result<ChangeSummary, Vec<RequestError>> {
        if !plan.is_possible() {
            return Err(plan.refusals);
        }
        let breaking_errors = breaking_change_errors(&plan);
        if breaking_changes == BreakingChanges::Refused && !breaking_errors.is_empty() {
            return Err(breaking_errors);
        }
        next.record_revisions(self, Revision(self.revision.0 + 1));
        next.generations.retain(|view, _| {
            next.views.contains_key(view) || next.removed_views.contains_key(view)
        });
        *self = next;
        let descriptions = plan.changes.iter().map(ToString::to_string).collect();
        Ok((descriptions, Some(plan)))
    }

    /// Records `revision` in each object that differs from `previous`.
    fn record_revisions(&mut self, previous: &Self, revision: Revision) {
        let next_revisions = |old: Option<ObjectRevisions>| ObjectRevisions {
            created: old.map_or(revision, |revisions| revisions.created),
            changed: revision,
        };
        for (id, entity) in changed_objects(&mut self.entities, &previous.entities) {
            let revisions = previous.entities.get(&id).map(|old| old.revisions);
            Arc::make_mut(entity).revisions = next_revisions(revisions);
        }
        for (id, source) in changed_objects(&mut self.sources, &previous.sources) {
            let revisions = previous.sources.get(&id).map(|old| old.revisions);
            Arc::make_mut(source).revisions = next_revisions(revisions);
        }
        for (id, view) in changed_objects(&mut self.views, &previous.views) {
            // A stream that a rollback brings back is not new, because it has events already.
            let reinstated = previous.stored_view(id).filter(|old| old.stream.is_some());
            let revisions = previous.views.get(&id).or(reinstated).map(|old| old.revisions);
            Arc::make_mut(view).revisions = next_revisions(revisions);
        }
        for (id, service) in changed_objects(&mut self.services, &previous.services) {
            let revisions = previous.services.get(&id).map(|old| old.revisions);
            Arc::make_mut(service).revisions = next_revisions(revisions);
        }
    }
}

/// The objects of a map that differ from those of an older map.
fn changed_objects<'a, K: Ord + Copy, V>(
    now: &'a mut BTreeMap<K, Arc<V>>,
    before: &'a BTreeMap<K, Arc<V>>,
) -> impl Iterator<Item = (K, &'a mut Arc<V>)> {
    now.iter_mut()
        .filter(|(id, object)| !before.get(id).is_some_and(|old| Arc::ptr_eq(old, object)))
        .map(|(id, object)| (*id, object))
}

/// Returns an error for each change that breaks readers. It names the readers and says how to
/// proceed.
fn breaking_change_errors(plan: &RegistryPlan) -> Vec<RequestError> {
    let broken = plan.changes.iter().filter(|change| change.breaks_readers);
    let refusal = |change: &RegistryChange| {
        RequestError::for_field(
            ErrorReason::IncompatibleChange,
            &change.object,
            explain_break(change),
        )
    };
    broken.take(QUOTED_BREAKS).map(refusal).collect()
}

fn explain_break(change: &RegistryChange) -> String {
    let object = &change.object;
    match (change.field.as_str(), &change.from, &change.to) {
        (DEFAULT_VERSION_FIELD, Some(old), _) => format!(
            "a new version of {object} breaks writers that name no version; change them to write \
             to {old} first, and then apply with --break-readers (break_readers)"
        ),
        (TTL_FIELD, Some(old), Some(new)) => format!(
            "shortening the ttl of {object} from {old} to {new} hides all older values from lookups and training sets; \
             `atoll plan` counts them; if that is intended, add --break-readers (break_readers)"
        ),
        (COMPUTATION_FIELD, Some(old), Some(new)) => format!(
            "{object} changes from {old} to {new}, but the models behind service {} were trained on \
             its present values; add a feature with another name, or add --break-readers \
             (break_readers) if the correction is intended",
            change.read_by.join(", ")
        ),
        // The new value ends with a note on what is deleted.
        (HISTORY_FIELD, Some(old), Some(new)) => format!(
            "the history of {object} changes from {old} to {new}, and a rollback cannot restore \
             the deleted history; if that is intended, add --break-readers (break_readers)"
        ),
        _ => {
            let readers = if !change.read_by.is_empty() {
                format!("services that read it: {}", change.read_by.join(", "))
            } else if object.starts_with("service ") {
                "models that request it".to_owned()
            } else {
                "lookups that name its features".to_owned()
            };
            let verb =
                if change.action == DefinitionAction::Remove { "removing" } else { "changing" };
            format!(
                "{verb} {object} breaks {readers}; keep it in the files, or add --break-readers \
                 (break_readers) if nobody reads it any more"
            )
        }
    }
}
