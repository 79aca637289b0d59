//! Converts the registry's catalog to the gateway's. This happens once for each revision, not for
//! each request.

use super::{
    GatewayCatalog, GatewayEntity, GatewayFeature, GatewayJoinKey, GatewayProject,
    GatewayServiceColumn, GatewayView, REQUEST_VIEW, ViewGenerations, ViewKind,
};
use crate::error::ApiError;
use proto::{
    id::{EntityId, FeatureId, SchemaVersion, ViewId},
    name::Name,
    reason::ErrorReason,
    schema::{Column, RowSchema},
    shard::EntityDistribution,
    types::FeatureType,
};
use registry::{
    aggregation::EventField,
    catalog::{CatalogProject, CatalogView},
    definition::RequestFeature,
    duration::HumanDuration,
    reference::Role,
    state::{ALL_REGIONS, ServiceColumn},
};
use std::{collections::BTreeMap, sync::Arc};

impl GatewayCatalog {
    /// Converts one revision of the registry. Fails if the cluster is not initialized yet.
    pub fn from_registry(catalog: &registry::Catalog) -> Result<Self, ApiError> {
        let record = catalog.cluster_settings().ok_or_else(|| {
            ApiError::new(
                ErrorReason::NotReady,
                "there is no cluster yet; create it with atoll init",
            )
        })?;
        let registry = catalog.registry();
        let entities: BTreeMap<EntityId, Arc<GatewayEntity>> = registry
            .removed_views
            .values()
            .map(|removed| &removed.entity)
            .chain(registry.entities.values())
            .map(|source_entity| (source_entity.id, Arc::new(new_entity(source_entity))))
            .collect();
        let views: BTreeMap<ViewId, Arc<GatewayView>> = catalog
            .current_views()
            .map(|source_view| {
                let generations = list_generations(source_view, catalog, &entities);
                (
                    source_view.view.id,
                    Arc::new(GatewayView {
                        generations,
                        ..new_view(source_view, catalog, &entities)
                    }),
                )
            })
            .collect();
        let regions =
            registry.regions.values().map(|region| (region.settings.name.clone(), region.id));
        let projects = registry.projects.values().map(|name| {
            Ok((
                name.clone(),
                new_project(catalog, &**catalog.project(name.as_str())?, &entities, &views),
            ))
        });
        Ok(Self {
            revision: catalog.revision(),
            definitions_revision: catalog.definitions_revision(),
            expiry_watermarks: catalog
                .views()
                .map(|it| (it.view.id, it.view.expiry_watermark))
                .collect(),
            sharding: record.sharding,
            regions: regions.collect(),
            projects: projects.collect::<Result<_, ApiError>>()?,
            restore_message: registry.restore_progress.as_ref().map(|progress| progress.describe()),
            is_secure: registry.access.authority.is_some(),
        })
    }
}

fn new_entity(source_entity: &registry::state::Entity) -> GatewayEntity {
    let keys =
        source_entity.keys.iter().map(|key| GatewayJoinKey { name: key.name.clone(), ty: key.ty });
    GatewayEntity {
        id: source_entity.id,
        name: source_entity.name.clone(),
        keys: keys.collect(),
        shard_by: source_entity.shard_by.iter().map(|index| usize::from(*index)).collect(),
        distribution: source_entity.distribution,
    }
}

fn new_view(
    source_view: &CatalogView,
    catalog: &registry::Catalog,
    entities: &BTreeMap<EntityId, Arc<GatewayEntity>>,
) -> GatewayView {
    let (view, stored) = (&source_view.view, new_stored_view(source_view, entities));
    let (Some(aggregates), Some(aggregation)) = (&source_view.aggregates, &view.aggregation) else {
        return stored;
    };
    let events = Arc::new(with_event_fields(
        new_stored_view(source_view, entities),
        &aggregation.events.fields,
    ));
    let registry = catalog.registry();
    let with_region =
        |id| (id, registry.regions[&registry.sources[&id].region].settings.name.clone());
    let sources = view.sources().map(with_region).collect();
    GatewayView {
        schema: Arc::new(aggregates.schema.feature_schema(view.id, view.schema)),
        kind: ViewKind::Aggregate { aggregates: aggregates.clone(), events, sources },
        ..stored
    }
}

/// Replaces the features of a view by the fields of its events.
fn with_event_fields(view: GatewayView, fields: &[EventField]) -> GatewayView {
    let columns = fields.iter().map(|field| Column::new(FeatureType::Scalar(field.ty)));
    let new_feature = |field: &EventField| GatewayFeature {
        name: field.name.clone(),
        default: None,
        has_default_for_null: false,
        is_deprecated: false,
        categories: Vec::new(),
    };
    GatewayView {
        kind: ViewKind::Events,
        schema: Arc::new(RowSchema::new(view.id, view.schema.version(), columns.collect())),
        features: fields.iter().map(new_feature).collect(),
        feature_ids_by_name: fields
            .iter()
            .map(|it| it.name.clone())
            .zip((0..).map(FeatureId))
            .collect(),
        feature_ids_by_former_name: BTreeMap::new(),
        ..view
    }
}

fn new_stored_view(
    source_view: &CatalogView,
    entities: &BTreeMap<EntityId, Arc<GatewayEntity>>,
) -> GatewayView {
    let view = &source_view.view;
    let feature_ids = || (0..).map(FeatureId);
    let features = view.features.iter().zip(feature_ids()).map(|(feature, id)| GatewayFeature {
        name: feature.name.clone(),
        default: source_view.default_of(id).map(|bytes| bytes.to_vec()),
        has_default_for_null: feature.default_for_null,
        is_deprecated: feature.deprecated,
        categories: feature.categories.clone(),
    });
    GatewayView {
        id: view.id,
        definition: source_view.definition.id,
        generations: ViewGenerations::default(),
        role: None,
        name: view.name.clone(),
        version: view.version.into(),
        entity: Arc::clone(&entities[&view.entity]),
        ttl: view.settings.ttl.span().map(HumanDuration::duration),
        residency: view.residency,
        kind: ViewKind::Stored,
        schema: Arc::new(source_view.newest_schema().clone()),
        features: features.collect(),
        feature_ids_by_name: view
            .features
            .iter()
            .zip(feature_ids())
            .map(|(feature, id)| (feature.name.clone(), id))
            .collect(),
        feature_ids_by_former_name: (view.features.iter().zip(feature_ids()))
            .flat_map(|(feature, id)| feature.former_names().map(move |name| (name.clone(), id)))
            .collect(),
    }
}

/// The view with an entity of its own, whose join keys have the names that lookups give.
fn new_role(
    id: ViewId,
    role: &Role,
    catalog: &registry::Catalog,
    entities: &BTreeMap<EntityId, Arc<GatewayEntity>>,
) -> GatewayView {
    let view = catalog.view(id).expect("a service reads only views that exist");
    let mut entity = new_entity(&view.entity);
    entity.keys.iter_mut().for_each(|key| key.name = role.key_name(&key.name).clone());
    GatewayView {
        entity: Arc::new(entity),
        role: Some(role.name.clone()),
        generations: list_generations(view, catalog, entities),
        ..new_view(view, catalog, entities)
    }
}

/// The columns of request features, which belong to a view of their own.
fn new_request_columns(features: &[RequestFeature]) -> impl Iterator<Item = GatewayServiceColumn> {
    let name = Name::new(RequestFeature::PREFIX).expect("it is a valid name");
    let columns = features.iter().map(|it| Column::new(FeatureType::Scalar(it.ty)));
    let new_feature = |feature: &RequestFeature| GatewayFeature {
        name: feature.name.clone(),
        default: None,
        has_default_for_null: false,
        is_deprecated: false,
        categories: feature.categories().to_vec(),
    };
    let view = Arc::new(GatewayView {
        id: REQUEST_VIEW,
        definition: REQUEST_VIEW,
        generations: ViewGenerations::default(),
        role: None,
        name: name.clone(),
        version: 1,
        entity: Arc::new(GatewayEntity {
            id: EntityId(0),
            name,
            keys: Vec::new(),
            shard_by: Vec::new(),
            distribution: EntityDistribution::EveryNode,
        }),
        ttl: None,
        residency: ALL_REGIONS,
        kind: ViewKind::Stored,
        schema: Arc::new(RowSchema::new(REQUEST_VIEW, SchemaVersion(1), columns.collect())),
        features: features.iter().map(new_feature).collect(),
        feature_ids_by_name: BTreeMap::new(),
        feature_ids_by_former_name: BTreeMap::new(),
    });
    features.iter().zip(0..).map(move |(feature, id)| GatewayServiceColumn {
        view: Arc::clone(&view),
        feature: FeatureId(id),
        label: format!("{}:{}", view.name, feature.name).into(),
        ty: FeatureType::Scalar(feature.ty),
        category_count: None,
    })
}

fn list_generations(
    current: &CatalogView,
    catalog: &registry::Catalog,
    entities: &BTreeMap<EntityId, Arc<GatewayEntity>>,
) -> ViewGenerations {
    let next_id = catalog.registry().next_ids.view.0;
    let Some(generations) = catalog.registry().generations.get(&current.definition.id) else {
        return ViewGenerations { next_id, ..ViewGenerations::default() };
    };
    let convert = |id| catalog.view(id).map(|view| Arc::new(new_view(view, catalog, entities)));
    ViewGenerations {
        complete_at_millis: generations.current.complete_at_millis,
        replacement: generations.replacement.and_then(|it| convert(it.generation)),
        retired: generations
            .retired
            .iter()
            .filter_map(|it| convert(it.switch.generation))
            .collect(),
        next_id,
    }
}

fn new_project(
    catalog: &registry::Catalog,
    source_project: &CatalogProject,
    entities: &BTreeMap<EntityId, Arc<GatewayEntity>>,
    views: &BTreeMap<ViewId, Arc<GatewayView>>,
) -> GatewayProject {
    let collect_versions = |versions: &BTreeMap<u16, ViewId>| {
        let mut versions: Vec<_> = versions.values().map(|id| Arc::clone(&views[id])).collect();
        versions.sort_by_key(|view| catalog.view(view.id).map(|it| it.view.precedence()));
        versions
    };
    let new_columns = |service: &registry::catalog::CatalogService| {
        let mut roles = BTreeMap::new();
        let mut find_view = |ServiceColumn { view, role, .. }: &ServiceColumn| match role {
            Some(role) => Arc::clone(
                roles
                    .entry((*view, role.clone()))
                    .or_insert_with(|| Arc::new(new_role(*view, role, catalog, entities))),
            ),
            None => Arc::clone(&views[view]),
        };
        let columns = service.columns.iter().map(|column| GatewayServiceColumn {
            view: find_view(&column.source),
            feature: column.source.feature,
            label: Arc::clone(&column.name),
            ty: column.ty,
            category_count: Some(column.category_count),
        });
        columns.chain(new_request_columns(&service.request)).collect()
    };
    let removed_views = catalog.views().filter(|it| {
        it.view.project == source_project.id
            && !it.is_overlay()
            && catalog.registry().removed_views.contains_key(&it.definition.id)
    });
    GatewayProject {
        id: source_project.id,
        name: source_project.name.clone(),
        quota: source_project.quota,
        entities: source_project
            .entities
            .iter()
            .map(|(name, id)| (name.clone(), Arc::clone(&entities[id])))
            .collect(),
        views: source_project
            .views
            .iter()
            .map(|(name, versions)| (name.clone(), collect_versions(versions)))
            .collect(),
        removed_views: removed_views.map(|it| Arc::new(new_view(it, catalog, entities))).collect(),
        logged_services: source_project
            .services
            .iter()
            .map(|(name, service)| (name.clone(), service.log))
            .filter(|(_, share)| !share.is_zero())
            .collect(),
        services: source_project
            .services
            .iter()
            .map(|(name, service)| (name.clone(), new_columns(service)))
            .collect(),
    }
}
