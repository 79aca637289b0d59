//! Encodes the registry for a backup, and restores the backup of another cluster: its definitions
//! at once, its rows part by part.
//!
//! A cluster without definitions has no rows either, so the restored data cannot mix with its own.
//! Regions are matched by name: a region of this cluster continues the regional values and
//! residencies of the region of the same name in the backup, and [`RestoreProgress::region_ids`]
//! translates the ids in the backup's rows. A region that this cluster does not have is added in
//! the state `Removed`.

use super::{
    access::AccessControl,
    region::{LinkTransport, Region, RegionState},
    restore::{RestoreProgress, RestoreSource, RestoreWithoutHistory},
    state::{NextIds, Registry, View},
};
use proto::{
    format::ClusterFormat,
    id::{RegionId, ResidencyId, SchemaVersion},
    reason::{ErrorReason, RequestError},
    state_machine::{InvalidStateEntryError, StateEntryMap, StateMachine},
};
use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
};

impl Registry {
    /// Encodes the registry for a backup: one entry per line, its key before its JSON. The backup
    /// contains no history, proposals or tokens, because they are valid in one cluster only.
    pub fn to_backup(&self) -> String {
        let registry = Self {
            access: AccessControl::default(),
            format: ClusterFormat::default(),
            history: VecDeque::new(),
            proposals: BTreeMap::new(),
            restore_progress: None,
            last_backups: Default::default(),
            ..self.clone()
        };
        let mut text = String::new();
        for (key, json) in registry.entries() {
            text.push_str(&key);
            text.push(' ');
            text.push_str(&String::from_utf8(json).expect("entries are JSON"));
            text.push('\n');
        }
        text
    }

    /// Decodes the output of [`Self::to_backup`].
    pub fn from_backup(text: &str) -> Result<Self, InvalidStateEntryError> {
        let parse_entry = |line: &str| {
            let (key, json) = line
                .split_once(' ')
                .ok_or_else(|| InvalidStateEntryError::new(line, "it has no value"))?;
            Ok((key.to_owned(), json.as_bytes().to_vec()))
        };
        let entries = text.lines().map(parse_entry).collect::<Result<StateEntryMap, _>>()?;
        Self::from_entries(&entries)
    }

    /// Announces a restore, so that the cluster accepts no clients before the restore begins.
    pub(super) fn announce_restore(
        &mut self,
        source: RestoreSource,
    ) -> Result<Vec<String>, RequestError> {
        let announced = self.restore_progress.as_ref();
        if announced.is_some_and(|progress| progress.source == source) {
            return Ok(Vec::new());
        }
        self.check_can_restore()?;
        let description = format!("wait for the restore of backup {}", source.id);
        self.restore_progress = Some(Arc::new(RestoreProgress {
            source,
            loaded_parts: 0,
            region_ids: BTreeMap::new(),
        }));
        Ok(vec![description])
    }

    pub(super) fn begin_restore(
        &mut self,
        source: RestoreSource,
        backup_registry: Self,
        now_millis: u64,
    ) -> Result<Vec<String>, RequestError> {
        let begun = self.restore_progress.as_ref();
        if begun.is_some_and(|progress| progress.has_definitions() && progress.source == source) {
            if self.is_copy != backup_registry.is_copy {
                let word = if self.is_copy { "without" } else { "with" };
                let message = format!(
                    "this restore was begun {word} --replaces-original; continue it in the same \
                     way, or restore into a new cluster"
                );
                return Err(RequestError::new(ErrorReason::IncompatibleChange, message));
            }
            return Ok(Vec::new());
        }
        self.check_can_restore()?;
        if backup_registry.is_copy
            && let Some(cluster) = &self.cluster_settings
        {
            let regions = self.regions.values().map(|region| &region.settings);
            let kafka = regions.filter_map(|settings| settings.kafka.as_ref());
            let brokers = kafka.flat_map(|kafka| &kafka.brokers);
            backup_registry.check_copy_has_own_topics(&cluster.name, cluster.transport, brokers)?;
        }
        if !backup_registry.is_consistent() {
            let message =
                "the definitions in the backup contradict each other; restore another backup";
            return Err(RequestError::new(ErrorReason::InvalidRequest, message));
        }
        let region_ids = self.map_backup_regions(&backup_registry)?;
        let summary = format!(
            "restore {} views of {} projects from backup {}",
            backup_registry.declared_views().count(),
            backup_registry.projects.len(),
            source.id
        );
        self.replace_definitions(backup_registry, &region_ids)?;
        if self.earlier_history.is_none() && self.has_safe_defaults() {
            self.restore_without_history = Some(RestoreWithoutHistory {
                revision: self.revision,
                began_at_millis: now_millis,
                ended_at_millis: now_millis,
            });
        }
        let part_count = source.part_count;
        let progress = RestoreProgress { source, loaded_parts: 0, region_ids };
        self.restore_progress = (part_count > 0).then(|| Arc::new(progress));
        if part_count == 0 {
            self.switch_to_restored_rows(now_millis);
        }
        Ok(vec![summary])
    }

    /// Fails if a copy with these settings would replicate through the topics of this cluster, whose
    /// names consist of the names of the cluster and its regions.
    pub fn check_copy_has_own_topics<'a>(
        &self,
        name: &str,
        transport: LinkTransport,
        mut brokers: impl Iterator<Item = &'a String>,
    ) -> Result<(), RequestError> {
        let has_same_names = self.cluster_settings.as_ref().is_some_and(|original| {
            original.name == name && [original.transport, transport] == [LinkTransport::Kafka; 2]
        });
        let kafka = self.regions.values().filter_map(|region| region.settings.kafka.as_ref());
        let own_brokers: BTreeSet<_> = kafka.flat_map(|kafka| &kafka.brokers).collect();
        if has_same_names && brokers.any(|broker| own_brokers.contains(broker)) {
            let message = format!(
                "the new cluster has the name {name} and the Kafka brokers of the original, so both \
                 would replicate through the same topics; create it with another cluster.name, or \
                 add --replaces-original if the original is gone for good"
            );
            return Err(RequestError::new(ErrorReason::IncompatibleChange, message));
        }
        Ok(())
    }

    /// What a copy appends to the names of its consumer groups and dead-letter topics, so that they
    /// differ from those of the original and of other copies. It is empty for any other cluster.
    pub fn copy_suffix(&self) -> String {
        match &self.cluster_settings {
            Some(cluster) if self.is_copy => format!(".copy-{}", cluster.id),
            Some(_) | None => String::new(),
        }
    }

    /// Fails if this cluster has other data than the backup that is to be restored.
    fn check_can_restore(&self) -> Result<(), RequestError> {
        let progress = self.restore_progress.as_ref();
        if progress.is_some_and(|progress| progress.has_definitions()) {
            let message =
                "another backup is being restored here; restore this one into a new cluster";
            return Err(RequestError::new(ErrorReason::IncompatibleChange, message));
        }
        let initial = NextIds { region: self.next_ids.region, ..NextIds::default() };
        if self.next_ids != initial {
            let message =
                "this cluster has, or had, definitions of its own; restore into a new cluster";
            return Err(RequestError::new(ErrorReason::IncompatibleChange, message));
        }
        Ok(())
    }

    /// Whether the references between objects are valid. All readers of the registry rely on that.
    pub(crate) fn is_consistent(&self) -> bool {
        let entities = self.entities.iter().all(|(id, entity)| {
            let mut key_indexes = entity.shard_by.iter();
            *id < self.next_ids.entity
                && self.projects.contains_key(&entity.project)
                && key_indexes.all(|index| usize::from(*index) < entity.keys.len())
        });
        let views = self.views.iter().all(|(id, view)| {
            let mut features = view.features.iter();
            let entity = self.entities.get(&view.entity);
            *id < self.next_ids.view
                && *id == view.id
                && entity.is_some_and(|entity| entity.project == view.project)
                && view.schema > SchemaVersion(0)
                && has_valid_feature_order(view)
                && view.aggregate_schema().is_ok()
                && view.events().is_none_or(|events| events.compile(&events.expressions()).is_ok())
                && self.has_stream_and_builds_of(view)
                && view.event_ids().zip(view.events()).is_none_or(|(ids, events)| {
                    ids.row_set < self.next_ids.row_set()
                        && usize::from(ids.field.0) < events.fields.len()
                })
                && view.sources().all(|source| self.sources.contains_key(&source))
                && features.all(|feature| !feature.types.is_empty())
        });
        let sources = self.sources.iter().all(|(id, source)| {
            *id < self.next_ids.source
                && self.projects.contains_key(&source.project)
                && self.regions.contains_key(&source.region)
                && self.regions.contains_key(&source.value_region)
        });
        let services = self.services.values().all(|service| {
            let mut columns = service.read_columns();
            self.projects.contains_key(&service.project)
                && service.types.len() == service.columns.len()
                && service.input_types.len() == service.inputs.len()
                && columns.all(|column| {
                    let view = self.views.get(&column.view);
                    view.is_some_and(|view| usize::from(column.feature.0) < view.features.len())
                })
        });
        let generations = self.generations.iter().all(|(view, generations)| {
            self.views.contains_key(view)
                && generations.stored().all(|id| id < self.next_ids.row_set())
        });
        let erasure_lists = self.erasure_lists.iter().all(|(id, list)| {
            *id == list.entity.id && self.projects.contains_key(&list.entity.project)
        });
        let last = self.projects.keys().last();
        entities
            && erasure_lists
            && sources
            && views
            && generations
            && services
            && self.services.values().all(|service| self.check_service(service).is_ok())
            && last.is_none_or(|last| *last < self.next_ids.project)
    }

    fn has_stream_and_builds_of(&self, view: &View) -> bool {
        let Some(id) = view.stream_id() else { return true };
        let has_builds = self.generations.get(&view.id).is_some_and(|generations| {
            let mut builds =
                generations.stored().map(|generation| generations.builds.get(&generation));
            builds.all(|build| {
                build.is_some_and(|build| {
                    view.stored_schema(build).is_ok()
                        && view
                            .events()
                            .is_some_and(|events| events.compile(&build.expressions).is_ok())
                })
            })
        });
        has_builds && self.views.get(&id).is_some_and(|stream| stream.stream.is_some())
    }

    /// Maps the regions of the backup to those of this cluster, and adds missing ones as removed.
    fn map_backup_regions(
        &mut self,
        backup_registry: &Self,
    ) -> Result<BTreeMap<RegionId, RegionId>, RequestError> {
        let mut region_ids = BTreeMap::new();
        for region in backup_registry.regions.values() {
            let name = region.settings.name.as_str();
            if self.region(name).is_none() {
                self.add_region(region.settings.clone(), RegionState::Removed)?;
            }
            let own_region: Option<&Arc<Region>> = self.region(name);
            region_ids.extend(own_region.map(|successor| (region.id, successor.id)));
        }
        Ok(region_ids)
    }

    fn replace_definitions(
        &mut self,
        backup_registry: Self,
        regions: &BTreeMap<RegionId, RegionId>,
    ) -> Result<(), RequestError> {
        let translate_regions = |(id, region_ids): (ResidencyId, BTreeSet<RegionId>)| {
            let region_ids = region_ids.iter().filter_map(|region| regions.get(region));
            (id, region_ids.copied().collect())
        };
        self.residencies = backup_registry.residencies.into_iter().map(translate_regions).collect();
        for view in backup_registry.views.values() {
            if self.residency_regions(view.residency).is_empty() {
                let region_ids = self.residencies.get(&view.residency);
                let names: Vec<&str> = region_ids
                    .into_iter()
                    .flatten()
                    .filter_map(|id| self.regions.get(id))
                    .map(|region| region.settings.name.as_str())
                    .collect();
                let message = format!(
                    "view {} is held by {} alone, which this cluster does not have; restore into a cluster that has a region of this name",
                    view.label(),
                    names.join(" and ")
                );
                return Err(RequestError::new(ErrorReason::IncompatibleChange, message));
            }
        }
        self.next_ids = NextIds { region: self.next_ids.region, ..backup_registry.next_ids };
        self.is_copy = backup_registry.is_copy;
        self.restore_without_history = backup_registry.restore_without_history;
        self.projects = backup_registry.projects;
        self.entities = backup_registry.entities;
        self.sources = backup_registry.sources;
        for source in self.sources.values_mut() {
            let source = Arc::make_mut(source);
            for region in [&mut source.region, &mut source.value_region] {
                *region = regions.get(region).copied().unwrap_or(*region);
            }
        }
        self.views = backup_registry.views;
        self.generations = backup_registry.generations;
        self.services = backup_registry.services;
        self.models = backup_registry.models;
        self.skew_reports = backup_registry.skew_reports;
        self.quotas = backup_registry.quotas;
        self.project_files = backup_registry.project_files;
        // Objects name the revisions that created them, so the numbering continues.
        self.revision = self.revision.max(backup_registry.revision);
        self.history.clear();
        self.adopt_restored_streams(regions);
        self.adopt_restored_backfills();
        // An erasure list knows the shard of a key only by a hash with the seed of its cluster.
        let old_sharding = backup_registry.cluster_settings.map(|settings| settings.sharding);
        if let Some((own, old)) = self.cluster_settings.as_mut().zip(old_sharding) {
            Arc::make_mut(own).sharding.seed = old.seed;
        }
        self.erasure_lists = backup_registry.erasure_lists;
        self.add_erasure_lists(self.next_ids.entity);
        self.adopt_earlier_history(backup_registry.earlier_history, old_sharding, regions);
        Ok(())
    }

    pub(super) fn record_restore_progress(
        &mut self,
        backup_id: &str,
        loaded_parts: u32,
        now_millis: u64,
    ) -> Result<Vec<String>, RequestError> {
        let begun = self.restore_progress.as_mut();
        let Some(progress) = begun.filter(|progress| progress.has_definitions()) else {
            let message = "no restore is in progress; start it again";
            return Err(RequestError::new(ErrorReason::IncompatibleChange, message));
        };
        if progress.source.id != backup_id || loaded_parts > progress.source.part_count {
            let message = "this backup is not the one that is being restored";
            return Err(RequestError::new(ErrorReason::IncompatibleChange, message));
        }
        if loaded_parts <= progress.loaded_parts {
            return Ok(Vec::new());
        }
        let summary = format!("restored {loaded_parts} of {} parts", progress.source.part_count);
        if loaded_parts == progress.source.part_count {
            self.restore_progress = None;
            self.switch_to_restored_rows(now_millis);
        } else {
            Arc::make_mut(progress).loaded_parts = loaded_parts;
        }
        if self.earlier_history.is_none()
            && let Some(restore) = &mut self.restore_without_history
        {
            restore.ended_at_millis = now_millis;
        }
        Ok(vec![summary])
    }

    /// Fails during a restore, since the rows that it loads rely on the present definitions.
    pub fn check_not_restoring(&self) -> Result<(), RequestError> {
        match &self.restore_progress {
            Some(progress) => Err(RequestError::new(ErrorReason::NotReady, progress.describe())),
            None => Ok(()),
        }
    }
}

/// Whether the order of a view names each of its first features once.
fn has_valid_feature_order(view: &View) -> bool {
    let count = view.feature_order.len();
    let ids: BTreeSet<_> = view.feature_order.iter().map(|id| usize::from(id.0)).collect();
    count <= view.features.len() && ids.into_iter().eq(0..count)
}
