//! The history of the registry: who changed what and when, for people and for rollbacks.
//!
//! An entry contains the changed objects as they were before. A rollback converts them to
//! definition files and plans with these as usual. An entry also has the outcome of the request
//! that made the change, for clients that repeat it.

use super::{
    command::RegistryOutcome,
    state::{HistoryEntry, PreviousObject, Registry},
};
use proto::{
    id::{ProjectId, Revision},
    reason::{ErrorReason, RequestError},
    state_machine::IdempotencyKey,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// The number of revisions that can be inspected and restored.
pub const HISTORY_REVISIONS: usize = 1_000;
/// The largest stored size of the history, in bytes. A node that joins receives the complete
/// registry, and each process keeps it in memory.
pub const HISTORY_BYTES: u64 = 16 << 20;

impl HistoryEntry {
    /// Adds the changes of an earlier entry to other objects than those of this one.
    fn add_earlier_changes(&mut self, earlier: &Self) {
        let subject = |change: &str| change.rsplit_once(' ').map(|(subject, _)| subject.to_owned());
        let changed: BTreeSet<_> = self.changes.iter().map(|change| subject(change)).collect();
        let others = earlier.changes.iter().filter(|change| !changed.contains(&subject(change)));
        self.changes.extend(others.cloned());
    }
}

impl Registry {
    /// The outcome of a request, if the history has a change that the request made.
    pub fn find_outcome(&self, key: IdempotencyKey) -> Option<RegistryOutcome> {
        let (entry, first) = self.history.iter().rev().find_map(|entry| {
            let first = entry.idempotency_key?;
            (first.request_id == key.request_id).then_some((entry, first))
        })?;
        if first != key {
            let refusal = RequestError::for_field(
                ErrorReason::RequestIdReused,
                "request_id",
                key.describe_reuse(),
            );
            return Some(RegistryOutcome::Refused {
                revision: self.revision,
                refusals: vec![refusal],
            });
        }
        Some(RegistryOutcome::Done {
            revision: entry.revision,
            changed: true,
            plan: entry.plan.clone(),
        })
    }

    /// Adds an entry and drops the oldest ones beyond the limits. The newest entry always stays.
    pub(super) fn record_history(&mut self, mut entry: HistoryEntry) {
        if entry.raises_watermarks
            && let Some(last) = self.history.pop_back_if(|last| last.raises_watermarks)
        {
            entry.add_earlier_changes(&last);
        }
        entry.bytes = proto::state_machine::encode_entry(&entry).len() as u64;
        self.history.push_back(Arc::new(entry));
        let mut bytes: u64 = self.history.iter().map(|entry| entry.bytes).sum();
        while self.history.len() > HISTORY_REVISIONS
            || bytes > HISTORY_BYTES && self.history.len() > 1
        {
            bytes -= self.history.pop_front().map_or(0, |oldest| oldest.bytes);
        }
    }

    /// The entities, sources, views and services that differ in `next`, as they are in `self`.
    pub(super) fn previous_objects(&self, next: &Self) -> Vec<PreviousObject> {
        let mut before = Vec::new();
        visit_differences(&self.entities, &next.entities, |id, old| {
            before.push(old.map_or(PreviousObject::NoEntity(id), PreviousObject::Entity));
        });
        visit_differences(&self.sources, &next.sources, |id, old| {
            before.push(old.map_or(PreviousObject::NoSource(id), PreviousObject::Source));
        });
        visit_differences(&self.views, &next.views, |id, old| {
            before.push(old.map_or(PreviousObject::NoView(id), PreviousObject::View));
        });
        visit_differences(&self.services, &next.services, |id, old| {
            before.push(old.map_or(PreviousObject::NoService(id), PreviousObject::Service));
        });
        before
    }

    /// The projects with objects that differ in `next`.
    pub(super) fn differing_projects(&self, next: &Self) -> BTreeSet<ProjectId> {
        let mut projects = BTreeSet::new();
        visit_differences(&self.entities, &next.entities, |id, old| {
            let either = old.as_ref().or(next.entities.get(&id));
            projects.extend(either.map(|entity| entity.project));
        });
        visit_differences(&self.sources, &next.sources, |id, old| {
            let either = old.as_ref().or(next.sources.get(&id));
            projects.extend(either.map(|source| source.project));
        });
        visit_differences(&self.views, &next.views, |id, old| {
            let either = old.as_ref().or(next.views.get(&id));
            projects.extend(either.map(|view| view.project));
        });
        visit_differences(&self.services, &next.services, |id, old| {
            let either = old.as_ref().or(next.services.get(&id));
            projects.extend(either.map(|service| service.project));
        });
        projects
    }

    /// The registry with the definitions of an earlier revision; `None` if the history does not
    /// reach back that far. Regions and projects are the present ones: neither is ever removed.
    pub fn at_revision(&self, revision: Revision) -> Option<Self> {
        if revision > self.revision || revision < self.oldest_revision()? {
            return None;
        }
        let mut past_registry = self.clone();
        let later = self.history.iter().rev();
        for entry in later.take_while(|entry| entry.revision > revision) {
            entry.previous_objects.iter().for_each(|before| past_registry.restore_object(before));
        }
        past_registry.revision = revision;
        past_registry.definitions_revision = revision;
        Some(past_registry)
    }

    /// The oldest revision that the history can restore.
    pub(super) fn oldest_revision(&self) -> Option<Revision> {
        let oldest = self.history.front()?.revision;
        Some(Revision(oldest.0.saturating_sub(1)))
    }

    /// Restores one object.
    fn restore_object(&mut self, before: &PreviousObject) {
        match before {
            PreviousObject::NoEntity(id) => drop(self.entities.remove(id)),
            PreviousObject::NoSource(id) => drop(self.sources.remove(id)),
            PreviousObject::NoView(id) => drop(self.views.remove(id)),
            PreviousObject::NoService(id) => drop(self.services.remove(id)),
            PreviousObject::Entity(entity) => {
                drop(self.entities.insert(entity.id, Arc::clone(entity)));
            }
            PreviousObject::Source(source) => {
                drop(self.sources.insert(source.id, Arc::clone(source)));
            }
            PreviousObject::View(view) => drop(self.views.insert(view.id, Arc::clone(view))),
            PreviousObject::Service(service) => {
                drop(self.services.insert(service.id, Arc::clone(service)));
            }
        }
    }
}

/// Calls `visit` for each object that differs between two maps, with the value of the older one.
fn visit_differences<K: Ord + Copy, V>(
    old: &BTreeMap<K, Arc<V>>,
    new: &BTreeMap<K, Arc<V>>,
    mut visit: impl FnMut(K, Option<Arc<V>>),
) {
    for (id, object) in old {
        if !new.get(id).is_some_and(|other| Arc::ptr_eq(object, other)) {
            visit(*id, Some(object.clone()));
        }
    }
    for id in new.keys().filter(|id| !old.contains_key(id)) {
        visit(*id, None);
    }
}
