//! One revision of the registry as gateways and nodes read it: immutable, with lookups by name and
//! id.
//!
//! The catalog of a new revision shares all unchanged objects with the previous one.

use super::{
    aggregation::{Aggregation, ViewAggregates},
    definition::RequestFeature,
    duration::DurationLimit,
    percentage::Percentage,
    quota::Quota,
    region::ClusterSettings,
    state::{Entity, Feature, Registry, Service, ServiceColumn, View, feature_id},
};
use bytes::Bytes;
use proto::{
    id::{EntityId, FeatureId, ProjectId, RegionId, Revision, SchemaVersion, ServiceId, ViewId},
    name::Name,
    reason::{ErrorReason, RequestError},
    schema::{RowSchema, SchemaProvider},
    types::FeatureType,
    version::CellVersion,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

/// One revision of the registry, prepared for reads.
#[derive(Debug, Clone, Default)]
pub struct Catalog {
    registry: Registry,
    projects: BTreeMap<Name, Arc<CatalogProject>>,
    /// Each stored generation of each view, and the overlays of aggregate views, by their ids.
    views: BTreeMap<ViewId, Arc<CatalogView>>,
    /// The view of each generation that was served earlier.
    owners: BTreeMap<ViewId, ViewId>,
}

/// The names of one project's objects.
#[derive(Debug)]
pub struct CatalogProject {
    pub id: ProjectId,
    pub name: Name,
    pub quota: Quota,
    pub entities: BTreeMap<Name, EntityId>,
    /// The current generations of the views, by name and then version.
    pub views: BTreeMap<Name, BTreeMap<u16, ViewId>>,
    pub services: BTreeMap<Name, Arc<CatalogService>>,
}

/// One [generation](super::generation) of one version of a view, with everything that lookups and writes need.
#[derive(Debug)]
pub struct CatalogView {
    /// Its id is that of the generation, which rows have.
    pub view: Arc<View>,
    /// The same with the id that the registry and the history know.
    pub definition: Arc<View>,
    pub entity: Arc<Entity>,
    /// The regions that hold the view.
    pub regions: BTreeSet<RegionId>,
    /// Set for an aggregate view, and for its overlays.
    pub aggregates: Option<ViewAggregates>,
    /// For an aggregate view: the older views with its name and its entity. Some may have been dropped since.
    pub earlier_versions: Vec<ViewId>,
    /// The stored schemas of all versions; version 1 has index 0.
    schemas: Vec<RowSchema>,
    /// The default of each feature, encoded in its newest type.
    defaults: Vec<Option<Bytes>>,
    features: BTreeMap<Name, FeatureId>,
}

/// One service with the names of its columns.
#[derive(Debug)]
pub struct CatalogService {
    pub id: ServiceId,
    pub name: Name,
    /// The columns of a response, in order.
    pub columns: Vec<CatalogColumn>,
    /// The columns that follow them.
    pub request: Vec<RequestFeature>,
    /// The share of its lookups that the history keeps.
    pub log: Percentage,
}

/// One column of a service.
#[derive(Debug, Clone)]
pub struct CatalogColumn {
    /// The generation and feature that the column is read from.
    pub source: ServiceColumn,
    /// The name in responses: `view:feature`.
    pub name: Arc<str>,
    /// The type in responses. The feature may have a wider one by now.
    pub ty: FeatureType,
    /// How many of the feature's categories the service knows.
    pub category_count: usize,
}

impl Catalog {
    /// Builds the catalog of a registry. It shares unchanged views with the catalog `previous`, of an
    /// earlier revision.
    pub fn from_registry(registry: &Registry, previous: &Self) -> Self {
        let (mut views, mut owners) = (BTreeMap::new(), BTreeMap::new());
        let removed = registry.removed_views.iter().map(|(id, it)| (id, &it.view, &it.entity));
        for (id, view, entity) in registry
            .views
            .iter()
            .map(|(id, it)| (id, it, &registry.entities[&it.entity]))
            .chain(removed)
        {
            let regions = registry.residency_regions(view.residency);
            let generations = registry.generations.get(id);
            let stored = generations.map_or(vec![*id], |it| it.stored().collect());
            for generation in
                stored.into_iter().chain(view.aggregation.as_ref().map(|it| it.overlay))
            {
                let present = previous.views.get(&generation);
                let unchanged = present
                    .filter(|old| Arc::ptr_eq(&old.definition, view) && old.regions == regions);
                let build = || {
                    Arc::new(CatalogView {
                        earlier_versions: find_earlier_versions(registry, view),
                        ..catalog_view(view, entity, generation, regions.clone())
                    })
                };
                views.insert(generation, unchanged.cloned().unwrap_or_else(build));
            }
            owners.extend(
                generations.iter().flat_map(|it| &it.earlier).map(|it| (it.generation, *id)),
            );
        }
        let projects = registry
            .projects
            .iter()
            .map(|(id, name)| (name.clone(), Arc::new(catalog_project(registry, *id, name))));
        Self { projects: projects.collect(), views, owners, registry: registry.clone() }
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
        self.cluster_settings().map_or(proto::limits::MAX_FUTURE, |settings| {
            Duration::from_millis(settings.max_future_millis)
        })
    }

    /// Whether a stored deletion is an erasure. Only those are dated further ahead than any write may be.
    pub fn is_dated_as_erasure(&self, deletion: CellVersion) -> bool {
        deletion.event_time
            == deletion.write_time.event_time().plus(self.max_future() + self.max_offset())
    }

    pub fn projects(&self) -> impl Iterator<Item = &Arc<CatalogProject>> {
        self.projects.values()
    }

    /// Finds a project by name.
    pub fn project(&self, name: &str) -> Result<&Arc<CatalogProject>, RequestError> {
        self.projects.get(name).ok_or_else(|| {
            let message = format!("there is no project {name:?} at revision {}", self.revision());
            RequestError::for_field(ErrorReason::UnknownProject, "project", message)
        })
    }

    /// Finds the current generation of a view by the id of its definition.
    pub fn current_view(&self, definition: ViewId) -> Option<&Arc<CatalogView>> {
        let generation = self.registry.current_generation(definition);
        self.views.get(&generation).filter(|it| it.definition.id == definition)
    }

    /// Like [`Self::view`]. For a generation whose rows are dropped, it returns the current one of its view.
    pub fn view_or_successor(&self, id: ViewId) -> Option<&Arc<CatalogView>> {
        self.view(id).or_else(|| self.current_view(*self.owners.get(&id)?))
    }

    /// Finds a stored generation by its id.
    #[inline]
    pub fn view(&self, id: ViewId) -> Option<&Arc<CatalogView>> {
        self.views.get(&id)
    }

    /// Whether a generation existed and was dropped. Data that still arrives for a removed view is
    /// dropped, but data for a view that this revision does not know yet has to wait.
    pub fn was_removed(&self, id: ViewId) -> bool {
        id < self.registry.next_ids.view && id.0 > 0 && !self.views.contains_key(&id)
    }

    /// Refuses a write that was parsed with definitions from before the last replacement or undo of its view. It would
    /// be lost with the old rows, and an erasure would miss the new ones.
    pub fn check_generations_known(
        &self,
        id: ViewId,
        revision: Revision,
    ) -> Result<(), RequestError> {
        let is_newer = |view: &&Arc<CatalogView>| {
            self.registry
                .generations
                .get(&view.definition.id)
                .is_some_and(|it| it.revision() > revision)
        };
        let Some(view) = self.view_or_successor(id).filter(is_newer) else {
            return Ok(());
        };
        let message = format!(
            "this gateway does not know yet of a replacement of view {}; try again",
            view.view.label()
        );
        Err(RequestError::new(ErrorReason::RevisionChanged, message))
    }

    /// The generation of each view that lookups read.
    pub fn current_views(&self) -> impl Iterator<Item = &Arc<CatalogView>> {
        self.registry.views.keys().filter_map(|id| self.current_view(*id))
    }

    /// All stored generations of all views, also of those that were [removed](super::removed_view) within a day.
    pub fn views(&self) -> impl Iterator<Item = &Arc<CatalogView>> {
        self.views.values()
    }
}

impl SchemaProvider for Catalog {
    #[inline]
    fn schema(&self, view: ViewId, version: SchemaVersion) -> Option<&RowSchema> {
        self.views.get(&view)?.schema(version)
    }
}

impl CatalogProject {
    /// Finds a service by name.
    pub fn service(&self, name: &str) -> Result<&Arc<CatalogService>, RequestError> {
        self.services.get(name).ok_or_else(|| {
            let message = format!("project {} has no service {name:?}", self.name);
            RequestError::for_field(ErrorReason::UnknownService, "service", message)
        })
    }
}

impl CatalogView {
    /// The schema under which rows of a version were written.
    #[inline]
    pub fn schema(&self, version: SchemaVersion) -> Option<&RowSchema> {
        self.schemas.get(usize::from(version.0).checked_sub(1)?)
    }

    /// The newest schema.
    #[inline]
    pub fn newest_schema(&self) -> &RowSchema {
        self.schemas.last().expect("a view is created with its first schema")
    }

    /// Whether its rows are the overlays of an aggregate view.
    pub fn is_overlay(&self) -> bool {
        self.aggregates.as_ref().is_some_and(|it| it.overlay == self.view.id)
    }

    /// Finds a feature by name.
    pub fn feature(&self, name: &str) -> Result<(FeatureId, &Feature), RequestError> {
        self.features.get(name).map(|id| (*id, &self.view.features[usize::from(id.0)])).ok_or_else(
            || {
                let message = format!("view {} has no feature {name:?}", self.view.label());
                RequestError::for_field(ErrorReason::UnknownFeature, "feature", message)
            },
        )
    }

    /// The value that is served if a feature is not stored, encoded in its newest type.
    pub fn default_of(&self, feature: FeatureId) -> Option<&Bytes> {
        self.defaults.get(usize::from(feature.0))?.as_ref()
    }
}

fn find_earlier_versions(registry: &Registry, view: &View) -> Vec<ViewId> {
    if view.aggregation.is_none() {
        return Vec::new();
    }
    let removed = registry.removed_views.range(..view.id).map(|(_, it)| &it.view);
    let older = registry.views.range(..view.id).map(|(_, it)| it).chain(removed);
    older.filter(|it| (it.entity, &it.name) == (view.entity, &view.name)).map(|it| it.id).collect()
}

fn catalog_view(
    definition: &Arc<View>,
    entity: &Arc<Entity>,
    id: ViewId,
    regions: BTreeSet<RegionId>,
) -> CatalogView {
    let view = &if id == definition.id {
        Arc::clone(definition)
    } else {
        let mut view = View { id, ..View::clone(definition) };
        if view.aggregation.is_some() {
            // These are its overlays. Its events are archived under its own id.
            view.settings.history = DurationLimit::Unlimited;
        }
        Arc::new(view)
    };
    let default = |feature: &Feature| {
        let value = feature.default.as_ref()?.value(feature.ty()).ok()?;
        value.encode(feature.ty()).ok().map(Bytes::from)
    };
    let names = view.features.iter().enumerate();
    let aggregates = |aggregation: &Aggregation| {
        let schema = view.aggregate_schema().ok().flatten().expect("the planner has checked it");
        ViewAggregates { schema: Arc::new(schema), overlay: aggregation.overlay }
    };
    CatalogView {
        aggregates: view.aggregation.as_ref().map(aggregates),
        earlier_versions: Vec::new(),
        entity: Arc::clone(entity),
        regions,
        schemas: view.row_schemas().collect(),
        defaults: view.features.iter().map(default).collect(),
        features: names.map(|(index, feature)| (feature.name.clone(), feature_id(index))).collect(),
        view: view.clone(),
        definition: definition.clone(),
    }
}

fn catalog_project(registry: &Registry, id: ProjectId, name: &Name) -> CatalogProject {
    let mut project = CatalogProject {
        id,
        name: name.clone(),
        quota: registry.quota(id),
        entities: BTreeMap::new(),
        views: BTreeMap::new(),
        services: BTreeMap::new(),
    };
    for entity in registry
        .entities
        .values()
        .filter(|entity| entity.project == id && entity.declared_name().is_some())
    {
        project.entities.insert(entity.name.clone(), entity.id);
    }
    for view in registry.views.values().filter(|view| view.project == id) {
        let generation = registry.current_generation(view.id);
        project.views.entry(view.name.clone()).or_default().insert(view.version, generation);
    }
    for service in registry.services.values().filter(|service| service.project == id) {
        project.services.insert(service.name.clone(), Arc::new(catalog_service(registry, service)));
    }
    project
}

fn catalog_service(registry: &Registry, service: &Service) -> CatalogService {
    let columns = service.columns.iter().enumerate().map(|(index, source)| CatalogColumn {
        source: ServiceColumn { view: registry.current_generation(source.view), ..source.clone() },
        name: registry.column_name(source).into(),
        ty: service.types[index],
        category_count: registry.count_categories(service, source),
    });
    CatalogService {
        log: service.log,
        request: service.request.clone(),
        id: service.id,
        name: service.name.clone(),
        columns: columns.collect(),
    }
}
