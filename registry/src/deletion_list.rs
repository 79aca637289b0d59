//! Deletion lists: the [erasure lists](crate::erasure_list) that cover only one stream. They keep
//! builds and replays from bringing back the events of a deleted key.
//!
//! A stream gets its list once it has a single view, whose entity says what the keys are. A private
//! stream's list is stored under the id of its owner.
//!
//! A list without entries has neither rows nor a table. Like any erasure list, it is never removed,
//! because the view's tables and its later versions outlive the view.

use crate::{
    erasure_list::ErasureList,
    state::{Entity, Registry, View, feature_id},
    stream::{ErasureRule, Stream},
};
use proto::{
    format::ClusterFormat,
    id::{EntityId, RegionId, RowSetId, ViewId},
    name::Name,
};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeSet, sync::Arc};

/// Lists are stored under the ids of entities, and no real entity has such a large one.
const FIRST_LIST_ID: u32 = 1 << 30;
/// Each of these lists costs the view's writes a probe of the index.
const MAX_EARLIER_VERSIONS: usize = 16;

/// The stream that a deletion list covers, or the owner of that stream.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ListedView {
    pub id: ViewId,
    pub name: Name,
    /// The versions whose deletions apply too, because this one may read the same topics and files.
    pub earlier_versions: Vec<ViewId>,
    /// While the list is inheriting: the regions that have copied the view's tombstones into it.
    pub inherited_by: BTreeSet<RegionId>,
}

const fn list_id(view: ViewId) -> EntityId {
    EntityId(FIRST_LIST_ID | view.0)
}

fn new_list(view: &View, entity: &Entity, earlier_versions: Vec<ViewId>) -> ErasureList {
    ErasureList {
        entity: Arc::new(Entity { id: list_id(view.id), ..entity.clone() }),
        owner: None,
        distant_owner_keys: Vec::new(),
        is_inheriting: view.is_unconverted(),
        view: Some(ListedView {
            id: view.id,
            name: view.name.clone(),
            earlier_versions,
            inherited_by: BTreeSet::new(),
        }),
    }
}

impl Registry {
    fn entity_of(&self, view: &View) -> Option<&Arc<Entity>> {
        self.entities.get(&view.entity).or_else(|| Some(&self.removed_views.get(&view.id)?.entity))
    }

    /// The list of a stream, given that stream or one of its views.
    pub fn deletion_list(&self, view: &View) -> Option<&Arc<ErasureList>> {
        if view.private_stream_id().is_none()
            && let Some(stream) = view.stream_id()
        {
            let list = self.deletion_list(self.stored_view(stream)?)?;
            // A view that was added later may have another entity, or take its keys from other fields.
            let has_same_keys = self.entity_of(view)?.has_same_digests(&list.entity)
                && view.key_sources().is_empty();
            return if has_same_keys { Some(list) } else { None };
        }
        let list = self.erasure_lists.get(&list_id(view.owner_id().unwrap_or(view.id)))?;
        // A related cluster may have given the same id to another view.
        (list.entity.project == view.project && list.view.as_ref()?.name == view.name)
            .then_some(list)
    }

    /// The view's own deletion list, followed by those of its earlier versions.
    fn deletion_lists(&self, view: &View) -> Vec<&Arc<ErasureList>> {
        let Some(own) = self.deletion_list(view) else { return Vec::new() };
        let earlier = own.view.iter().flat_map(|listed| &listed.earlier_versions);
        let earlier_lists = earlier.filter_map(|id| self.erasure_lists.get(&list_id(*id)));
        [own].into_iter().chain(earlier_lists).collect()
    }

    /// The deletion lists that apply to the stored rows of a view.
    pub(crate) fn deletion_row_sets(&self, view: &View) -> Vec<RowSetId> {
        if view.aggregation.is_none() {
            return Vec::new();
        }
        self.deletion_lists(view).iter().map(|list| list.row_set()).collect()
    }

    /// Gives a list to each stream with a single view.
    pub(crate) fn add_deletion_lists(&mut self) {
        self.add_lists_of_private_streams();
        if self.format < ClusterFormat::SAFE_DEFAULTS {
            return;
        }
        let mut lists = Vec::new();
        for stream in self.declared_views().filter(|view| view.stream.is_some()) {
            let views: Vec<_> = self.views_of_stream(stream.id).collect();
            if let [view] = views[..]
                && view.key_sources().is_empty()
                && let Some(entity) = self.entity_of(view).filter(|entity| !entity.keys.is_empty())
                && self.deletion_list(stream).is_none()
            {
                lists.push(new_list(stream, entity, Vec::new()));
            }
        }
        self.erasure_lists.extend(lists.into_iter().map(|list| (list.entity.id, Arc::new(list))));
    }

    fn add_lists_of_private_streams(&mut self) {
        let defined = self.views.values().map(|view| (view, &self.entities[&view.entity]));
        let removed = self.removed_views.values().map(|removed| (&removed.view, &removed.entity));
        let mut views: Vec<_> = defined
            .chain(removed)
            .filter(|(view, _)| view.is_unconverted() || view.private_stream_id().is_some())
            .filter(|(view, _)| self.deletion_list(view).is_none())
            .map(|(view, entity)| (Arc::clone(view), Arc::clone(entity)))
            .collect();
        views.sort_by_key(|(view, _)| view.id);
        for (view, entity) in views {
            let list = new_list(&view, &entity, self.find_earlier_versions(&view));
            self.erasure_lists.insert(list.entity.id, Arc::new(list));
        }
    }

    fn find_earlier_versions(&self, view: &View) -> Vec<ViewId> {
        // Without a stream, a view kept what it had counted before a deletion in an earlier version.
        if view.is_unconverted() {
            return Vec::new();
        }
        let defined = self.views.range(..view.id).map(|(_, older)| older);
        let removed = self.removed_views.range(..view.id).map(|(_, removed)| &removed.view);
        let ids: BTreeSet<_> = defined
            .chain(removed)
            .filter(|older| older.aggregation.is_some())
            .filter(|older| older.entity == view.entity && older.name == view.name)
            .flat_map(|older| self.deletion_lists(older))
            .filter_map(|list| Some(list.view.as_ref()?.id))
            .collect();
        ids.into_iter().rev().take(MAX_EARLIER_VERSIONS).collect()
    }

    /// The events of a private stream belong to their key. So only the lists that remove the key's
    /// row apply, and they blank all fields. The rule for the `part_of` entity comes last.
    pub(crate) fn rules_of_private_stream(
        &self,
        view: &View,
        stream: &Stream,
        entity: &Entity,
    ) -> Vec<ErasureRule> {
        let is_of_entity = |list: &&Arc<ErasureList>| list.entity.has_name_and_keys_of(entity);
        // A related cluster may have given the same id to another entity.
        let of_entity = self
            .erasure_list(entity)
            .filter(is_of_entity)
            .or_else(|| self.entity_lists().rfind(is_of_entity));
        let owner = of_entity.and_then(|list| list.owner);
        let of_owner = self.entity_lists().find(|list| Some(list.row_set()) == owner);
        let to_rule = |list: &Arc<ErasureList>| {
            let key_fields = stream.events.find_key_fields(&list.entity)?;
            Some(ErasureRule {
                list: Arc::clone(list),
                label: list.entity.name.to_string(),
                key_inputs: key_fields.iter().copied().collect(),
                key_fields,
                blanked_fields: (0..stream.events.fields.len()).map(feature_id).collect(),
            })
        };
        let of_views = self.deletion_lists(view).into_iter().filter(is_of_entity);
        of_views.chain(of_entity).chain(of_owner).filter_map(to_rule).collect()
    }
}
