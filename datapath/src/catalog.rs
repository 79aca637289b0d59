//! The part of the registry that the gateway needs, at one revision, indexed by name.
//!
//! It is built once for each revision, shared, and never changes.
//!
//! It exists beside [`registry::Catalog`], from which it is built, because that one contains
//! the whole registry and links its objects by id. Here a name leads straight to the view, and a
//! service's column to its view, so a request resolves no ids. An unknown name is an [`ApiError`]
//! with suggestions, and tests of the gateway can build a catalog without a registry.

mod from_registry;

use crate::{admission::quota::ProjectQuota, error::ApiError};
use proto::{
    id::{EntityId, FeatureId, ProjectId, RegionId, ResidencyId, Revision, SourceId, ViewId},
    name::Name,
    reason::ErrorReason,
    schema::RowSchema,
    shard::{EntityDistribution, Sharding},
    suggestion,
    time::EventTime,
    types::{FeatureType, ScalarType},
};
use registry::{
    aggregation::ViewAggregates,
    generation::{being_replaced_error, ended_replacement_error},
    percentage::Percentage,
    quota::Quota,
};
use std::{collections::BTreeMap, sync::Arc, time::Duration};

/// All definitions at one revision.
#[derive(Debug)]
pub struct GatewayCatalog {
    /// Rises with every change of the registry.
    pub revision: Revision,
    /// The revision of the last change of definitions. Responses name it, and what the gateway
    /// derives from definitions alone stays valid while it is the same.
    pub definitions_revision: Revision,
    /// How keys spread over shards.
    pub sharding: Sharding,
    /// Region ids by name, for regional values and responses.
    pub regions: BTreeMap<Name, RegionId>,
    pub projects: BTreeMap<Name, GatewayProject>,
    /// For each view, the event time below which its data no longer exists. They rise without a
    /// change of definitions, so they are not part of the views.
    pub expiry_watermarks: BTreeMap<ViewId, EventTime>,
    /// Set while the cluster is being restored from a backup: the message with which lookups and
    /// writes are refused.
    pub restore_message: Option<String>,
    /// Whether callers need tokens, which may hide projects from them.
    pub is_secure: bool,
}

/// One project.
#[derive(Debug)]
pub struct GatewayProject {
    pub id: ProjectId,
    pub name: Name,
    /// The limits of its requests per second.
    pub quota: Quota,
    /// Entities by name.
    pub entities: BTreeMap<Name, Arc<GatewayEntity>>,
    /// Views by name, each with its versions. The last one is what the name alone means.
    pub views: BTreeMap<Name, Vec<Arc<GatewayView>>>,
    /// All generations of the removed views whose rows are still stored. Only erasures reach them.
    pub removed_views: Vec<Arc<GatewayView>>,
    /// Services by name.
    pub services: BTreeMap<Name, Vec<GatewayServiceColumn>>,
    /// The services with `log`, and the share of their lookups that the history keeps.
    pub logged_services: BTreeMap<Name, Percentage>,
}

/// An entity: what features describe.
#[derive(Debug)]
pub struct GatewayEntity {
    pub id: EntityId,
    pub name: Name,
    /// Its join keys in order.
    pub keys: Vec<GatewayJoinKey>,
    /// The indexes in `keys` of the join keys that determine the shard.
    pub shard_by: Vec<usize>,
    /// Whether its rows are sharded or on every node.
    pub distribution: EntityDistribution,
}

/// One join key.
#[derive(Debug, PartialEq, Eq)]
pub struct GatewayJoinKey {
    pub name: Name,
    pub ty: ScalarType,
}

/// One version of a feature view.
#[derive(Debug)]
pub struct GatewayView {
    /// The id of its generation.
    pub id: ViewId,
    /// The id that all its generations share.
    pub definition: ViewId,
    pub generations: ViewGenerations,
    /// The name under which a service reads it. Its entity then has the names of the role's join keys.
    pub role: Option<Name>,
    pub name: Name,
    /// The version number, from 1.
    pub version: u32,
    /// The entity that it describes.
    pub entity: Arc<GatewayEntity>,
    /// The maximum age of values that lookups return.
    pub ttl: Option<Duration>,
    /// The regions that hold the view.
    pub residency: ResidencyId,
    pub kind: ViewKind,
    /// The newest schema of its features.
    pub schema: Arc<RowSchema>,
    /// The features; the feature with id *i* has index *i*.
    pub features: Vec<GatewayFeature>,
    /// Feature ids by name.
    pub feature_ids_by_name: BTreeMap<Name, FeatureId>,
    /// The ids of renamed features, by the names that they had.
    pub feature_ids_by_former_name: BTreeMap<Name, FeatureId>,
}

/// Where the values of a view come from.
#[derive(Debug, Default)]
pub enum ViewKind {
    /// They are written and stored.
    #[default]
    Stored,
    /// They are computed from events. Writes see the view as `events`. Each source has the region that reads it.
    Aggregate {
        aggregates: ViewAggregates,
        events: Arc<GatewayView>,
        sources: Vec<(SourceId, Name)>,
    },
    /// The events of an aggregate view. Their fields take the place of the features.
    Events,
}

/// What the current generation of a view knows about the others; see [`registry::generation`].
#[derive(Debug, Default)]
pub struct ViewGenerations {
    /// If it is a replacement: the time, in milliseconds since 1970, through which a replica must be complete.
    pub complete_at_millis: Option<u64>,
    pub replacement: Option<Arc<GatewayView>>,
    pub retired: Vec<Arc<GatewayView>>,
    /// Ids from this one on were not assigned yet.
    pub next_id: u32,
}

/// One feature.
#[derive(Debug)]
pub struct GatewayFeature {
    pub name: Name,
    /// The encoded default value.
    pub default: Option<Vec<u8>>,
    /// Whether the default replaces a null too.
    pub has_default_for_null: bool,
    /// Whether `*` omits the feature.
    pub is_deprecated: bool,
    /// The expected values of a string, in order.
    pub categories: Vec<String>,
}

/// The request features of a service form a view with this id, which no stored view has.
pub const REQUEST_VIEW: ViewId = ViewId(0);

/// One column of a feature service.
#[derive(Debug, Clone)]
pub struct GatewayServiceColumn {
    /// The version of the view.
    pub view: Arc<GatewayView>,
    pub feature: FeatureId,
    /// The column's name in responses.
    pub label: Arc<str>,
    /// The column's type in responses: the one that the feature had when the service was created,
    /// or its present one if the request lists features.
    pub ty: FeatureType,
    /// How many categories the feature had when the service was created. `None` means all of them.
    pub category_count: Option<usize>,
}

impl GatewayServiceColumn {
    /// The categories of the column, in the order of their codes.
    pub fn categories(&self) -> &[String] {
        let declared = &self.view.features[usize::from(self.feature.0)].categories;
        &declared[..self.category_count.unwrap_or(declared.len())]
    }
}

impl GatewayEntity {
    /// Whether all join keys, in their order, determine the shard.
    pub fn is_sharded_by_whole_key(&self) -> bool {
        self.shard_by.iter().copied().eq(0..self.keys.len())
    }
}

impl GatewayView {
    /// Whether its values come with the lookup.
    pub fn is_request(&self) -> bool {
        self.id == REQUEST_VIEW
    }

    /// The view as writes see it.
    pub fn as_written(self: &Arc<Self>) -> &Arc<Self> {
        match &self.kind {
            ViewKind::Aggregate { events, .. } => events,
            ViewKind::Stored | ViewKind::Events => self,
        }
    }

    /// What messages call one of its [`Self::features`].
    pub const fn column_kind(&self) -> &'static str {
        match self.kind {
            ViewKind::Events => "event field",
            ViewKind::Stored | ViewKind::Aggregate { .. } => "feature",
        }
    }

    pub const fn aggregates(&self) -> Option<&ViewAggregates> {
        match &self.kind {
            ViewKind::Aggregate { aggregates, .. } => Some(aggregates),
            ViewKind::Stored | ViewKind::Events => None,
        }
    }

    /// The largest length of a list, if the feature has one.
    pub fn max_length_of(&self, feature: FeatureId) -> Option<usize> {
        self.aggregates()?.schema.list_length(feature)
    }

    /// The sources of an aggregate view, each with the region that reads it.
    pub fn event_sources(&self) -> &[(SourceId, Name)] {
        match &self.kind {
            ViewKind::Aggregate { sources, .. } => sources,
            ViewKind::Stored | ViewKind::Events => &[],
        }
    }

    /// Whether a lookup reads both with the same keys.
    pub fn is_same_read(&self, other: &Self) -> bool {
        (self.id, &self.role) == (other.id, &other.role)
    }

    /// This generation, and the others whose rows are stored.
    pub fn with_other_generations(self: &Arc<Self>) -> impl Iterator<Item = &Arc<Self>> {
        [self].into_iter().chain(&self.generations.replacement).chain(&self.generations.retired)
    }

    /// Refuses a write that the switch to a replacement would drop.
    pub fn check_not_being_replaced(&self) -> Result<(), ApiError> {
        match self.generations.replacement {
            Some(_) => {
                Err(being_replaced_error(self.name.as_str(), "this write would be lost").into())
            }
            None => Ok(()),
        }
    }

    fn find_replacement(&self, generation: &str) -> Result<&Arc<Self>, ApiError> {
        let id = generation.parse::<u32>().ok();
        if id >= Some(self.generations.next_id) {
            let message = "this gateway does not know the replacement yet; try again";
            return Err(ApiError::new(ErrorReason::NotReady, message));
        }
        let replacement = self.generations.replacement.as_ref().filter(|it| Some(it.id.0) == id);
        replacement.ok_or_else(|| ended_replacement_error(self.name.as_str()).into())
    }

    pub fn type_of(&self, feature: FeatureId) -> FeatureType {
        self.schema.columns()[usize::from(feature.0)].ty
    }

    /// Finds a feature by its present name or a former one.
    pub fn find_feature(&self, name: &str) -> Option<FeatureId> {
        let found = self.feature_ids_by_name.get(name);
        found.or_else(|| self.feature_ids_by_former_name.get(name)).copied()
    }

    /// Like [`Self::find_feature`], with an error that suggests names.
    pub fn feature(&self, name: &str) -> Result<FeatureId, ApiError> {
        self.find_feature(name).ok_or_else(|| {
            let kind = self.column_kind();
            let hint = suggestion::suggest_names(
                name,
                self.feature_ids_by_name.keys().map(Name::as_str),
                &format!("{kind}s of the view"),
            );
            ApiError::for_field(
                ErrorReason::UnknownFeature,
                format!("{}:{name}", self.name),
                format!("view {} has no {kind} {name:?}; {hint}", self.name),
            )
        })
    }
}

impl GatewayCatalog {
    /// Finds a project by name.
    pub fn project(&self, name: &str) -> Result<&GatewayProject, ApiError> {
        self.projects.get(name).ok_or_else(|| {
            let hint = if self.is_secure {
                "`atoll registry list` shows those of this token".into()
            } else {
                suggestion::suggest_names(name, self.projects.keys().map(Name::as_str), "projects")
            };
            let message = format!("there is no project {name:?}; {hint}");
            ApiError::for_field(ErrorReason::UnknownProject, "project", message)
        })
    }

    /// Finds a region by name; an error names the request field `field`.
    pub fn region(&self, name: &str, field: &str) -> Result<RegionId, ApiError> {
        self.regions.get(name).copied().ok_or_else(|| {
            let hint =
                suggestion::suggest_names(name, self.regions.keys().map(Name::as_str), "regions");
            let message = format!("there is no region {name:?}; {hint}");
            ApiError::for_field(ErrorReason::InvalidRequest, field, message)
        })
    }
}

impl GatewayCatalog {
    /// The event time below which a view's data no longer exists.
    pub fn expiry_watermark(&self, view: ViewId) -> EventTime {
        let watermark = self.expiry_watermarks.get(&view);
        watermark.copied().unwrap_or_default()
    }

    /// The quota of a project, if it limits requests.
    pub fn project_quota(&self, project: &str) -> Option<ProjectQuota<'_>> {
        let project = self.projects.get(project)?;
        project.quota.limits_requests().then(|| project.quota())
    }
}

impl GatewayProject {
    /// The project's quota, with the name and id that it applies to.
    pub fn quota(&self) -> ProjectQuota<'_> {
        ProjectQuota { id: self.id, name: &self.name, quota: &self.quota }
    }

    /// Finds a view by a reference: `view@version`, or `view` for the newest version that is not
    /// deprecated as a whole, as a rollback leaves one. `view@version#generation` is a replacement in progress.
    pub fn view(&self, reference: &str) -> Result<&Arc<GatewayView>, ApiError> {
        if let Some((view, generation)) = reference.split_once('#') {
            return self.view(view)?.find_replacement(generation);
        }
        let (name, version) = match reference.split_once('@') {
            Some((name, version)) => (name, Some(version)),
            None => (reference, None),
        };
        let unknown = |message| ApiError::for_field(ErrorReason::UnknownView, reference, message);
        let versions =
            self.views.get(name).filter(|versions| !versions.is_empty()).ok_or_else(|| {
                let hint =
                    suggestion::suggest_names(name, self.views.keys().map(Name::as_str), "views");
                unknown(format!("project {} has no view {name:?}; {hint}", self.name))
            })?;
        let Some(version) = version else {
            return Ok(versions.last().expect("the catalog has no views without a version"));
        };
        let requested = version.parse().ok();
        versions.iter().find(|view| Some(view.version) == requested).ok_or_else(|| {
            let known: Vec<String> = versions.iter().map(|view| view.version.to_string()).collect();
            unknown(format!(
                "view {name} has no version {version:?}; its versions are {}",
                known.join(", ")
            ))
        })
    }

    /// Like [`Self::view_to_change`], for a write or deletion.
    pub fn view_to_write(&self, reference: &str) -> Result<&Arc<GatewayView>, ApiError> {
        let view = self.view_to_change(reference)?;
        view.check_not_being_replaced().map(|()| view)
    }

    /// Like [`Self::view`], for a change of rows. Refuses a name without a version while a service
    /// reads another version, because the change would never reach that service.
    pub fn view_to_change(&self, reference: &str) -> Result<&Arc<GatewayView>, ApiError> {
        let view = self.view(reference)?;
        if reference.contains('@') || self.views[&view.name].len() == 1 {
            return Ok(view);
        }
        for (service, columns) in &self.services {
            let mut read_views = columns.iter().map(|column| &column.view);
            if let Some(other) =
                read_views.find(|it| it.name == view.name && it.id != view.id && !it.is_request())
            {
                let message = format!(
                    "{reference} means {reference}@{}, but service {service} reads {reference}@{}; name the version to write, \
                     and write both while services read both",
                    view.version, other.version
                );
                return Err(ApiError::for_field(ErrorReason::InvalidRequest, "view", message));
            }
        }
        Ok(view)
    }

    /// Finds an entity by name.
    pub fn entity(&self, name: &str) -> Result<&Arc<GatewayEntity>, ApiError> {
        self.entities.get(name).ok_or_else(|| {
            let hint =
                suggestion::suggest_names(name, self.entities.keys().map(Name::as_str), "entities");
            let message = format!("project {} has no entity {name:?}; {hint}", self.name);
            ApiError::for_field(ErrorReason::UnknownEntity, "entity", message)
        })
    }

    /// The columns of a feature service.
    pub fn service(&self, name: &str) -> Result<&[GatewayServiceColumn], ApiError> {
        self.services.get(name).map(Vec::as_slice).ok_or_else(|| {
            let hint =
                suggestion::suggest_names(name, self.services.keys().map(Name::as_str), "services");
            let message = format!("project {} has no feature service {name:?}; {hint}", self.name);
            ApiError::for_field(ErrorReason::UnknownService, "service", message)
        })
    }

    /// The columns that feature references select: `view:feature`, `view@version:feature`, or
    /// `view:*` for all features of a view that are not deprecated.
    pub fn features(&self, references: &[String]) -> Result<Vec<GatewayServiceColumn>, ApiError> {
        let mut columns = Vec::with_capacity(references.len());
        for reference in references {
            let Some((view_reference, feature)) = reference.split_once(':') else {
                let message = format!(
                    "{reference:?} is not a feature; write view:feature, or view:* for all of a view"
                );
                return Err(ApiError::for_field(ErrorReason::InvalidRequest, "features", message));
            };
            let view = self.view(view_reference)?;
            let mut push = |feature: FeatureId, name: &str| {
                let label = format!("{view_reference}:{name}").into();
                columns.push(GatewayServiceColumn {
                    view: Arc::clone(view),
                    feature,
                    label,
                    ty: view.type_of(feature),
                    category_count: None,
                });
            };
            if feature == "*" {
                view.features
                    .iter()
                    .zip(0..)
                    .filter(|(feature, _)| !feature.is_deprecated)
                    .for_each(|(feature, index)| push(FeatureId(index), feature.name.as_str()));
            } else {
                push(view.feature(feature)?, feature);
            }
        }
        Ok(columns)
    }
}
