//! The registry as a [`StateMachine`], and the entries that store it.

use super::{
    access::{AccessControl, AuthorityRotation},
    command::{RegistryCommand, RegistryOutcome},
    region::ClusterSettings,
    restore::{RestoreProgress, RestoreWithoutHistory},
    state::{HistoryEntry, NextIds, Registry},
};
use crate::{source::is_default, state::LastBackups};
use proto::{
    format::ClusterFormat,
    id::{
        EntityId, NodeId, ProjectId, RegionId, ResidencyId, Revision, ServiceId, SourceId, TokenId,
        ViewId,
    },
    state_machine::{
        InvalidStateEntryError, StateEntryChanges, StateEntryMap, StateMachine, collect_changes,
        decode_entry, decode_family, encode_entry, entry_key,
    },
};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

const HEAD: &str = "head";

const EARLIER_HISTORY: &str = "earlier_history";

/// The part of the registry that is stored in one entry. The objects have entries of their own.
#[derive(Serialize, Deserialize, Default)]
struct RegistryHeader {
    revision: Revision,
    #[serde(default)]
    definitions_revision: Revision,
    cluster_settings: Option<Arc<ClusterSettings>>,
    next_ids: NextIds,
    /// The certificate of the certificate authority; `None` in an open cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    authority: Option<Arc<str>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    restore_progress: Option<Arc<RestoreProgress>>,
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    removed_nodes: BTreeSet<NodeId>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    retired_gateways: BTreeMap<NodeId, u64>,
    #[serde(default, skip_serializing_if = "ClusterFormat::is_unnamed")]
    format: ClusterFormat,
    #[serde(default, skip_serializing_if = "AuthorityRotation::is_unused")]
    rotation: AuthorityRotation,
    #[serde(default, skip_serializing_if = "is_default")]
    last_backups: LastBackups,
    #[serde(default, skip_serializing_if = "is_default")]
    is_copy: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    restore_without_history: Option<RestoreWithoutHistory>,
}

impl StateMachine for Registry {
    type Command = RegistryCommand;
    type Outcome = RegistryOutcome;

    fn apply(&mut self, command: RegistryCommand) -> RegistryOutcome {
        Registry::apply(self, command)
    }

    fn revision(&self) -> Revision {
        self.revision
    }

    fn changes_to(&self, next: &Self) -> StateEntryChanges {
        let mut changes = Vec::new();
        // The header is written even if everything else is empty: a state without it is not a
        // registry.
        if self.revision != next.revision || next.revision == Revision(0) {
            let head = RegistryHeader {
                revision: next.revision,
                definitions_revision: next.definitions_revision,
                cluster_settings: next.cluster_settings.clone(),
                next_ids: next.next_ids.clone(),
                authority: next.access.authority.clone(),
                restore_progress: next.restore_progress.clone(),
                removed_nodes: next.access.removed_nodes.clone(),
                retired_gateways: next.access.retired_gateways.clone(),
                format: next.format,
                last_backups: next.last_backups,
                is_copy: next.is_copy,
                restore_without_history: next.restore_without_history,
                rotation: next.access.rotation.clone(),
            };
            changes.push((HEAD.to_owned(), Some(encode_entry(&head))));
        }
        if self.earlier_history != next.earlier_history {
            changes.push((
                EARLIER_HISTORY.to_owned(),
                next.earlier_history.as_ref().map(encode_entry),
            ));
        }
        collect_changes(
            "region",
            |id: &RegionId| id.0.into(),
            &self.regions,
            &next.regions,
            &mut changes,
        );
        collect_changes(
            "residency",
            |id: &ResidencyId| id.0.into(),
            &self.residencies,
            &next.residencies,
            &mut changes,
        );
        collect_changes(
            "project",
            |id: &ProjectId| id.0.into(),
            &self.projects,
            &next.projects,
            &mut changes,
        );
        collect_changes(
            "entity",
            |id: &EntityId| id.0.into(),
            &self.entities,
            &next.entities,
            &mut changes,
        );
        collect_changes(
            "source",
            |id: &SourceId| id.0.into(),
            &self.sources,
            &next.sources,
            &mut changes,
        );
        collect_changes(
            "erasure_list",
            |id: &EntityId| id.0.into(),
            &self.erasure_lists,
            &next.erasure_lists,
            &mut changes,
        );
        collect_changes("view", |id: &ViewId| id.0.into(), &self.views, &next.views, &mut changes);
        collect_changes(
            "removed_view",
            |id: &ViewId| id.0.into(),
            &self.removed_views,
            &next.removed_views,
            &mut changes,
        );
        collect_changes(
            "generations",
            |id: &ViewId| id.0.into(),
            &self.generations,
            &next.generations,
            &mut changes,
        );
        collect_changes(
            "service",
            |id: &ServiceId| id.0.into(),
            &self.services,
            &next.services,
            &mut changes,
        );
        collect_changes(
            "project_files",
            |id: &ProjectId| id.0.into(),
            &self.project_files,
            &next.project_files,
            &mut changes,
        );
        collect_changes(
            "proposal",
            |id: &Revision| id.0,
            &self.proposals,
            &next.proposals,
            &mut changes,
        );
        self.collect_model_changes(next, &mut changes);
        self.collect_access_changes(next, &mut changes);
        self.collect_history_changes(next, &mut changes);
        changes
    }

    fn from_entries(entries: &StateEntryMap) -> Result<Self, InvalidStateEntryError> {
        let head: RegistryHeader = match entries.get(HEAD) {
            Some(bytes) => decode_entry(HEAD, bytes)?,
            None => return Err(InvalidStateEntryError::new(HEAD, "it is missing")),
        };
        Ok(Self {
            revision: head.revision,
            definitions_revision: head.definitions_revision,
            cluster_settings: head.cluster_settings,
            format: head.format,
            next_ids: head.next_ids,
            regions: decode_family(entries, "region", |id| convert_id(id).map(RegionId))?,
            residencies: decode_family(entries, "residency", |id| convert_id(id).map(ResidencyId))?,
            projects: decode_family(entries, "project", |id| convert_id(id).map(ProjectId))?,
            entities: decode_family(entries, "entity", |id| convert_id(id).map(EntityId))?,
            erasure_lists: decode_family(entries, "erasure_list", |id| {
                convert_id(id).map(EntityId)
            })?,
            sources: decode_family(entries, "source", |id| convert_id(id).map(SourceId))?,
            views: decode_family(entries, "view", |id| convert_id(id).map(ViewId))?,
            removed_views: decode_family(entries, "removed_view", |id| convert_id(id).map(ViewId))?,
            generations: decode_family(entries, "generations", |id| convert_id(id).map(ViewId))?,
            services: decode_family(entries, "service", |id| convert_id(id).map(ServiceId))?,
            models: decode_family(entries, "model", |id| Some(Revision(id)))?,
            skew_reports: decode_family(entries, "skew_report", |id| {
                convert_id(id).map(ServiceId)
            })?,
            access: AccessControl {
                authority: head.authority,
                removed_nodes: head.removed_nodes,
                retired_gateways: head.retired_gateways,
                rotation: head.rotation,
                tokens: decode_family(entries, "token", |id| Some(TokenId(id)))?,
            },
            restore_progress: head.restore_progress,
            last_backups: head.last_backups,
            is_copy: head.is_copy,
            restore_without_history: head.restore_without_history,
            earlier_history: entries
                .get(EARLIER_HISTORY)
                .map(|json| decode_entry(EARLIER_HISTORY, json))
                .transpose()?,
            quotas: decode_family(entries, "quota", |id| convert_id(id).map(ProjectId))?,
            project_files: decode_family(entries, "project_files", |id| {
                convert_id(id).map(ProjectId)
            })?,
            proposals: decode_family(entries, "proposal", |id| Some(Revision(id)))?,
            history: decode_family::<u64, Arc<HistoryEntry>>(entries, "history", Some)?
                .into_values()
                .collect(),
        })
    }
}

impl Registry {
    fn collect_model_changes(&self, next: &Self, changes: &mut StateEntryChanges) {
        collect_changes("model", |id: &Revision| id.0, &self.models, &next.models, changes);
        let to_number = |id: &ServiceId| id.0.into();
        collect_changes("skew_report", to_number, &self.skew_reports, &next.skew_reports, changes);
    }

    /// Collects the changed tokens and quotas.
    fn collect_access_changes(&self, next: &Self, changes: &mut StateEntryChanges) {
        collect_changes(
            "token",
            |id: &TokenId| id.0,
            &self.access.tokens,
            &next.access.tokens,
            changes,
        );
        collect_changes("quota", |id: &ProjectId| id.0.into(), &self.quotas, &next.quotas, changes);
    }

    fn collect_history_changes(&self, next: &Self, changes: &mut StateEntryChanges) {
        let oldest = next.history.front().map_or(u64::MAX, |entry| entry.revision.0);
        let newest = self.history.back().map_or(0, |entry| entry.revision.0);
        for entry in self.history.iter().take_while(|entry| entry.revision.0 < oldest) {
            changes.push((entry_key("history", entry.revision.0), None));
        }
        // The next entry may have replaced the last one.
        let is_retained = |revision| {
            let found = next.history.binary_search_by_key(&revision, |entry| entry.revision);
            found.is_ok()
        };
        if newest >= oldest && !is_retained(Revision(newest)) {
            changes.push((entry_key("history", newest), None));
        }
        for entry in next.history.iter().filter(|entry| entry.revision.0 > newest) {
            changes.push((entry_key("history", entry.revision.0), Some(encode_entry(entry))));
        }
    }
}

fn convert_id<T: TryFrom<u64>>(id: u64) -> Option<T> {
    T::try_from(id).ok()
}
