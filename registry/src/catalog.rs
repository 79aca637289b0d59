//! One revision of the registry as gateways and nodes read it: immutable, and indexed by name and by id.
//!
//! A request finds its objects by name, through a [`CatalogProject`]. Shards find a [`CatalogView`] by
//! the row set that a record names. The catalog of a new revision shares all unchanged views with
//! the previous one.

mod event_lookups;
mod features;
mod project;
mod service;
mod stream;
mod view;

use super::{
    region::ClusterSettings,
    state::{ALL_REGIONS, Entity, PreviousObject, Registry, View},
};
pub use event_lookups::EventLookup;
pub use features::{CatalogColumn, CatalogFeature, FeatureKeys, FeatureSource, FeatureTable};
pub use project::CatalogProject;
use proto::{
    erasure::{Erasure, ErasureKind},
    id::{FeatureId, ProjectId, RegionId, Revision, RowSetId, SchemaVersion, ViewId},
    name::Name,
    reason::{ErrorReason, RequestError},
    record::RecordView,
    schema::{RowSchema, SchemaProvider},
    shard::Sharding,
    suggestion::suggest_names,
    time::EventTime,
};
pub use service::CatalogService;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};
pub use view::{AggregateView, CatalogView, StreamFeed, ViewKind};

/// One revision of the registry, prepared for reads.
#[derive(Debug, Clone, Default)]
pub struct Catalog {
    registry: Registry,
    projects: BTreeMap<Name, Arc<CatalogProject>>,
    /// Each stored generation of each view, the overlays of aggregate views, the ids of streams, and the
    /// erasure lists.
    views: BTreeMap<RowSetId, Arc<CatalogView>>,
    /// The view of each generation that was served earlier.
    owners: BTreeMap<RowSetId, ViewId>,
    streams: BTreeMap<ViewId, stream::StreamViews>,
    event_lookups: BTreeMap<RowSetId, Vec<EventLookup>>,
    last_switches: BTreeMap<ProjectId, LastSwitch>,
    /// Oldest first, as far back as the registry's history goes.
    version_switches: Vec<VersionSwitch>,
}

/// The last time that the name of one of some views began to lead to other rows. That happens after
/// a replacement, a build or an undo, and when a view is removed, is created again or gets a new
/// version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct LastSwitch {
    pub revision: Revision,
    /// Milliseconds since 1970.
    pub at_millis: u64,
}

/// A change after which the name of a view leads to another version, or to none.
#[derive(Debug, Clone)]
struct VersionSwitch {
    view: Arc<View>,
    switch: LastSwitch,
}

fn find_version_switches(registry: &Registry) -> Vec<VersionSwitch> {
    let mut switches = Vec::new();
    // A view that is created with the name of a removed one starts at version 1 again.
    let mut switched_names = BTreeSet::new();
    for entry in &registry.history {
        for object in &entry.previous_objects {
            let view = if let PreviousObject::View(before) = object {
                // A rollback deprecates a version instead of removing it.
                let is_unchanged = |view: &Arc<View>| view.precedence() == before.precedence();
                (!registry.views.get(&before.id).is_some_and(is_unchanged)).then_some(before)
            } else if let PreviousObject::NoView(id) = object {
                let removed = || registry.removed_views.get(id).map(|removed| &removed.view);
                registry.views.get(id).or_else(removed).filter(|view| {
                    view.version > 1 || switched_names.contains(&(view.project, &view.name))
                })
            } else {
                None
            };
            if let Some(view) = view {
                let switch = LastSwitch { revision: entry.revision, at_millis: entry.at_millis };
                switched_names.insert((view.project, &view.name));
                switches.push(VersionSwitch { view: Arc::clone(view), switch });
            }
        }
    }
    switches
}

fn find_last_switches(
    registry: &Registry,
    version_switches: &[VersionSwitch],
) -> BTreeMap<ProjectId, LastSwitch> {
    let mut last_switches = BTreeMap::new();
    let mut record = |view: &View, switch: LastSwitch| {
        let last = last_switches.entry(view.project).or_insert(switch);
        *last = switch.max(*last);
    };
    for (id, generations) in &registry.generations {
        let current = generations.current;
        // The switches of a restored view can have any revision of the cluster that made the backup.
        if let Some(view) = registry.views.get(id)
            && (Revision(1)..=registry.revision).contains(&current.revision)
        {
            record(view, LastSwitch { revision: current.revision, at_millis: current.at_millis });
        }
    }
    for VersionSwitch { view, switch } in version_switches {
        record(view, *switch);
    }
    last_switches
}

impl Catalog {
    /// Builds the catalog of a registry. It shares unchanged views with the catalog `previous`, of an
    /// earlier revision.
    pub fn from_registry(registry: &Registry, previous: &Self) -> Self {
        let defined = registry.views.values().map(|view| (view, &registry.entities[&view.entity]));
        let removed =
            registry.removed_views.values().map(|removed| (&removed.view, &removed.entity));
        let mut views = BTreeMap::new();
        let mut owners = BTreeMap::new();
        for (definition, entity) in defined.chain(removed) {
            for row_set in registry.row_sets(definition) {
                let view = match previous.view(row_set) {
                    Some(view) if view.is_unchanged(registry, definition, entity) => {
                        Arc::clone(view)
                    }
                    Some(_) | None => {
                        Arc::new(CatalogView::new(registry, definition, entity, row_set))
                    }
                };
                views.insert(row_set, view);
            }
            if let Some(generations) = registry.generations.get(&definition.id) {
                owners.extend(
                    generations.earlier.iter().map(|switch| (switch.generation, definition.id)),
                );
            }
        }
        let projects = registry
            .projects
            .iter()
            .map(|(id, name)| {
                (name.clone(), Arc::new(CatalogProject::new(registry, *id, &views, previous)))
            })
            .collect();
        // No name leads to an erasure list, so the projects do not know of them.
        for list in registry.erasure_lists.values() {
            let regions = registry.residency_regions(ALL_REGIONS);
            if let Some(view) = previous.view(list.row_set())
                && Arc::ptr_eq(&view.entity, &list.entity)
                && view.regions == regions
            {
                views.insert(view.row_set, Arc::clone(view));
                continue;
            }
            let definition = Arc::new(list.to_view());
            let view = CatalogView::new(registry, &definition, &list.entity, list.row_set());
            views.insert(view.row_set, Arc::new(view));
        }
        // Nor does a name lead to the ids of a stream.
        let id_sets = views.values().filter_map(|stream| CatalogView::for_ids(registry, stream));
        views.extend(id_sets.map(|ids| (ids.row_set, Arc::new(ids))).collect::<Vec<_>>());
        let version_switches = find_version_switches(registry);
        let last_switches = find_last_switches(registry, &version_switches);
        Self {
            projects,
            streams: stream::index_streams(registry, &views),
            event_lookups: event_lookups::index_lookups(registry),
            views,
            owners,
            last_switches,
            version_switches,
            registry: registry.clone(),
        }
    }

    /// The first change after `revision` that removed this view, or made its name lead to another version.
    pub fn find_version_switch(&self, view: &View, revision: Revision) -> Option<LastSwitch> {
        let newest_first = self.version_switches.iter().rev();
        newest_first
            .take_while(|later| later.switch.revision > revision)
            .filter(|later| later.view.project == view.project && later.view.name == view.name)
            .map(|later| later.switch)
            .min()
    }

    /// The last switch of a view of this project.
    pub fn last_switch_in(&self, project: ProjectId) -> Option<LastSwitch> {
        self.last_switches.get(&project).copied()
    }

    /// The last switch of any view.
    pub fn last_switch(&self) -> Option<LastSwitch> {
        self.last_switches.values().copied().max()
    }

    pub fn revision(&self) -> Revision {
        self.registry.revision
    }

    /// The revision of the last change of definitions. Catalogs with the same one have the same
    /// projects, entities, schemas and services.
    pub fn definitions_revision(&self) -> Revision {
        self.registry.definitions_revision
    }

    /// The registry itself, for everything that is not on the path of a request.
    pub fn registry(&self) -> &Registry {
        &self.registry
    }

    /// The settings that were fixed when the cluster was created.
    pub fn cluster_settings(&self) -> Option<&ClusterSettings> {
        self.registry.cluster_settings.as_deref()
    }

    /// How far the clocks of two nodes may differ.
    pub fn max_offset(&self) -> Duration {
        self.cluster_settings().map_or(proto::limits::MAX_CLOCK_OFFSET, |settings| {
            Duration::from_millis(settings.max_offset_millis)
        })
    }

    /// How far an event time may lie ahead of the write time.
    pub fn max_future(&self) -> Duration {
        self.registry.max_future()
    }

    /// How far an erasure is dated ahead. It includes the clock offset, because another region may have admitted an
    /// event that is dated `max_future` ahead of its own clock.
    pub fn erasure_lead(&self) -> Duration {
        self.max_future() + self.max_offset()
    }

    /// How far the deletion of an aggregate view's key is dated ahead. It covers the events that were
    /// accepted until that time, so it must allow for the fastest clock. Nodes of the previous release
    /// judge events by their event times alone.
    pub fn deletion_lead(&self) -> Duration {
        if self.registry.has_safe_defaults() { self.max_offset() } else { self.erasure_lead() }
    }

    /// Recognizes the tombstone of an erasure that is older than the lists, until it is copied into one.
    /// Merging has dropped the flag of most, but only an erasure is dated further ahead than any write may be.
    pub fn unlisted_erasure(&self, view: &CatalogView, record: &RecordView<'_>) -> Option<Erasure> {
        let deletion = record.deletion().filter(|_| view.may_have_unlisted_erasures())?;
        let latest = deletion.write_time.event_time().plus(self.erasure_lead());
        (record.is_erasure() || deletion.event_time == latest)
            .then_some(Erasure { through: deletion.event_time, kind: ErasureKind::Inherited })
    }

    /// Whether a row set is an erasure list that covers only one stream.
    pub fn is_deletion_list(&self, list: &CatalogView) -> bool {
        self.registry.erasure_lists.get(&list.entity.id).is_some_and(|list| list.view.is_some())
    }

    /// Describes a view that the registry has dropped, for those who still have its files.
    pub fn dropped_view(&self, definition: &Arc<View>, entity: &Arc<Entity>) -> CatalogView {
        CatalogView::new(&self.registry, definition, entity, definition.id.first_generation())
    }

    pub fn projects(&self) -> impl Iterator<Item = &Arc<CatalogProject>> {
        self.projects.values()
    }

    pub fn find_project(&self, name: &str) -> Option<&Arc<CatalogProject>> {
        self.projects.get(name)
    }

    /// Finds a project by name. The error suggests other names, unless tokens may hide projects from callers.
    pub fn project(&self, name: &str) -> Result<&Arc<CatalogProject>, RequestError> {
        self.find_project(name).ok_or_else(|| {
            let hint = if self.registry.access.authority.is_some() {
                "`atoll registry list` shows the projects that this token can access".into()
            } else {
                suggest_names(name, self.projects.keys().map(Name::as_str), "projects")
            };
            let message =
                format!("there is no project {name:?} (`atoll apply` creates projects); {hint}");
            RequestError::for_field(ErrorReason::UnknownProject, "project", message)
        })
    }

    /// Finds a region by name; an error names the request field `field`.
    pub fn region(&self, name: &str, field: &str) -> Result<RegionId, RequestError> {
        self.registry.region(name).map(|region| region.id).ok_or_else(|| {
            let names: BTreeSet<&str> = self
                .registry
                .regions
                .values()
                .map(|region| region.settings.name.as_str())
                .collect();
            let hint = suggest_names(name, names.iter().copied(), "regions");
            let message = format!("there is no region {name:?}; {hint}");
            RequestError::for_field(ErrorReason::InvalidRequest, field, message)
        })
    }

    /// How keys spread over shards. Fails if the cluster is not initialized yet.
    pub fn sharding(&self) -> Result<&Sharding, RequestError> {
        self.cluster_settings().map(|settings| &settings.sharding).ok_or_else(|| {
            let message = "there is no cluster yet; create it with atoll init";
            RequestError::new(ErrorReason::NotReady, message)
        })
    }

    /// The event time below which the data of a row set no longer exists. It rises without a change of
    /// definitions, so whoever keeps a [`CatalogView`] for longer must ask the newest catalog for it.
    pub fn expiry_watermark(&self, row_set: RowSetId) -> EventTime {
        self.view(row_set).map_or_default(|view| view.expiry_watermark)
    }

    /// Finds the current generation of a view by the id of its definition.
    pub fn current_view(&self, definition: ViewId) -> Option<&Arc<CatalogView>> {
        let generation = self.registry.current_generation(definition);
        self.views.get(&generation).filter(|view| view.definition.id == definition)
    }

    /// Like [`Self::view`]. For a generation whose rows are dropped, it returns the current one of its view.
    pub fn view_or_successor(&self, id: RowSetId) -> Option<&Arc<CatalogView>> {
        self.view(id).or_else(|| self.current_view(*self.owners.get(&id)?))
    }

    /// Finds the view whose rows are stored in a row set.
    #[inline]
    pub fn view(&self, id: RowSetId) -> Option<&Arc<CatalogView>> {
        self.views.get(&id)
    }

    /// All stored generations of a view, beginning with the current one.
    pub fn generations_of(&self, view: &CatalogView) -> impl Iterator<Item = &Arc<CatalogView>> {
        let row_sets = self.registry.row_sets(&view.definition);
        row_sets.into_iter().filter_map(|id| self.view(id)).filter(|view| !view.is_overlay())
    }

    /// Whether a generation existed and was dropped. Data that still arrives for a removed view is
    /// dropped, but data for a view that this revision does not know yet has to wait.
    pub fn was_removed(&self, id: RowSetId) -> bool {
        id < self.registry.next_ids.row_set()
            && id != RowSetId::NONE
            && !self.views.contains_key(&id)
    }

    /// Refuses a write that was parsed with definitions from before the last replacement or undo of its view. It would
    /// be lost with the old rows, and an erasure would miss the new ones.
    pub fn check_generations_known(
        &self,
        id: RowSetId,
        revision: Revision,
    ) -> Result<(), RequestError> {
        let is_newer = |view: &&Arc<CatalogView>| {
            view.generations.as_ref().is_some_and(|generations| generations.revision() > revision)
        };
        let Some(view) = self.view_or_successor(id).filter(is_newer) else {
            return Ok(());
        };
        let message = format!(
            "this gateway has not yet learned that the rows of view {} were replaced; try again",
            view.definition.label()
        );
        Err(RequestError::new(ErrorReason::RevisionChanged, message))
    }

    /// The streams that are defined.
    pub fn streams(&self) -> impl Iterator<Item = &Arc<CatalogView>> {
        self.current_views().filter(|view| view.is_stream())
    }

    /// All stored generations that count the events of a stream, the newest first.
    pub fn generations_fed_by(&self, stream: ViewId) -> impl Iterator<Item = &Arc<CatalogView>> {
        self.views.values().rev().filter(move |view| {
            view.definition.stream_id() == Some(stream)
                && !view.is_overlay()
                && view.is_built(FeatureId(0))
        })
    }

    /// The generation of each view that lookups read, and the streams.
    pub fn current_views(&self) -> impl Iterator<Item = &Arc<CatalogView>> {
        self.registry.views.keys().filter_map(|id| self.current_view(*id))
    }

    /// All stored generations of all views, also of those that were [removed](super::removed_view) within a day.
    /// The erasure lists come last.
    pub fn views(&self) -> impl Iterator<Item = &Arc<CatalogView>> {
        self.views.values()
    }
}

impl SchemaProvider for Catalog {
    #[inline]
    fn schema(&self, row_set: RowSetId, version: SchemaVersion) -> Option<&RowSchema> {
        self.views.get(&row_set)?.schema(version)
    }
}
