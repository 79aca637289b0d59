//! Keeps the rows of a removed view for a day, so that a rollback brings them back.
//!
//! Stores, links and the history treat such a view as any other, and erasures reach it. No name leads to it.

use super::{
    generation::UNDO_MILLIS,
    plan::{DefinitionAction, RegistryChange},
    state::{Entity, Registry, View},
};
use proto::id::ViewId;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// Beyond this number, those that were removed first are dropped early.
const MAX_REMOVED_VIEWS: usize = 1_000;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RemovedView {
    /// Without its source, which may have been removed too.
    pub view: Arc<View>,
    /// The registry may no longer have it, or have another one of its name.
    pub entity: Arc<Entity>,
    pub drop_at_millis: u64,
}

impl Registry {
    /// Keeps the views that only `previous` has.
    pub(super) fn keep_removed_views(&mut self, previous: &Self, now_millis: u64) {
        for (id, view) in previous.views.iter().filter(|(id, _)| !self.views.contains_key(id)) {
            let mut view = View::clone(view);
            view.settings.source = None;
            if let Some(aggregation) = &mut view.aggregation {
                aggregation.sources.clear();
                aggregation.events.sources.clear();
            }
            if let Some(stream) = &mut view.stream {
                stream.sources.clear();
                stream.events.sources.clear();
            }
            let entity = Arc::clone(&previous.entities[&view.entity]);
            let removed = RemovedView {
                view: Arc::new(view),
                entity,
                drop_at_millis: now_millis + UNDO_MILLIS,
            };
            self.removed_views.insert(*id, Arc::new(removed));
            if let Some(generations) = self.generations.get_mut(id) {
                Arc::make_mut(generations).cancel_unfinished();
            }
        }
        let declared =
            self.removed_views.iter().filter(|(_, removed)| removed.view.owner_id().is_none());
        let mut by_age: Vec<_> =
            declared.map(|(id, removed)| (removed.drop_at_millis, *id)).collect();
        by_age.sort_unstable();
        for (_, id) in by_age.into_iter().rev().skip(MAX_REMOVED_VIEWS) {
            self.drop_removed_view(id);
        }
    }

    /// Brings back the removed views that `past` has, unless others have taken their names.
    pub(super) fn reinstate_views(&mut self, past: &Self) -> Vec<RegistryChange> {
        let mut changes = Vec::new();
        for id in past.declared_views().map(|view| &view.id) {
            let Some(RemovedView { view, entity, .. }) =
                self.removed_views.get(id).map(|removed| RemovedView::clone(removed))
            else {
                continue;
            };
            let present_entity =
                self.entity(view.project, entity.name.as_str()).map(|entity| entity.id);
            let private_stream = view.private_stream_id();
            let declared_stream = view.stream_id().filter(|_| private_stream.is_none());
            if present_entity.is_some_and(|id| id != entity.id)
                || self.view(view.project, view.name.as_str(), Some(view.version)).is_some()
                || self.residency_regions(view.residency).is_empty()
                || declared_stream.is_some_and(|stream| !self.views.contains_key(&stream))
                || self
                    .view(view.project, view.name.as_str(), None)
                    .is_some_and(|other| other.stream.is_some() != view.stream.is_some())
            {
                continue;
            }
            let mut create = |object, to| {
                let project = self.projects[&view.project].clone();
                changes.push(RegistryChange {
                    to,
                    ..RegistryChange::new(project, DefinitionAction::Create, object)
                });
            };
            if present_entity.is_none() {
                create(format!("entity {}", entity.name), None);
                self.entities.insert(entity.id, entity);
            }
            create(view.object_name(), Some("with the rows that it had".to_owned()));
            self.removed_views.remove(id);
            self.views.insert(*id, view);
            if let Some(stream) = private_stream.and_then(|id| self.removed_views.remove(&id)) {
                self.views.insert(stream.view.id, Arc::clone(&stream.view));
            }
        }
        changes
    }

    /// Drops a removed view with all its rows, and describes that.
    pub(super) fn drop_removed_view(&mut self, id: ViewId) -> Option<String> {
        let view = &self.removed_views.remove(&id)?.view;
        self.generations.remove(&id);
        if let Some(stream) = view.private_stream_id() {
            self.removed_views.remove(&stream);
        }
        Some(format!(
            "drop the rows of the removed view {}/{}",
            self.projects[&view.project],
            view.label()
        ))
    }
}
