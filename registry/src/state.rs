//! The state that the global Raft group agrees on: projects, entities, feature views, services,
//! regions.
//!
//! This file has data and read-only queries. `apply` changes the state, and gateways read it as a
//! `catalog`. Objects are shared (`Arc`), so a copy of the registry is cheap, and a comparison of
//! pointers finds the differences between two copies.

use super::{
    access::AccessControl,
    aggregation::{Aggregation, Computation},
    backfill::Backfills,
    batch::{BatchDefinition, BatchProgress},
    checks::Checks,
    computed::ComputedFeature,
    definition::{RemoteReads, RequestFeature},
    duration::{DurationLimit, HumanDuration},
    earlier_history::EarlierHistory,
    erasure_list::ErasureList,
    expiry::{EarlierSettings, Purge},
    generation::Generations,
    literal::Literal,
    model::{Model, SkewReport},
    object::{ObjectInfo, ObjectRevisions},
    percentage::Percentage,
    plan::RegistryPlan,
    proposal::Proposal,
    quota::Quota,
    reference::{FeatureReference, Role},
    region::{ClusterSettings, Region, RegionState},
    removed_view::RemovedView,
    restore::{RestoreProgress, RestoreWithoutHistory},
    source::{Source, ViewSource, is_default},
    stream::Stream,
};
use proto::{
    format::ClusterFormat,
    id::{
        EntityId, FeatureId, ProjectId, RegionId, ResidencyId, Revision, RowSetId, SchemaVersion,
        ServiceId, SourceId, ViewId,
    },
    name::Name,
    schema::{Column, Combine, RowSchema},
    shard::EntityDistribution,
    state_machine::IdempotencyKey,
    time::EventTime,
    types::{FeatureType, ScalarType},
    version::OrderBy,
};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
    time::Duration,
};

/// The residency of views with `regions: all`.
pub const ALL_REGIONS: ResidencyId = ResidencyId(0);

/// The entity without join keys, which a project gets with its first view that names none. Files never show it.
pub const NO_ENTITY: &str = "no_entity";

/// The state of the global group.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct Registry {
    /// Rises by one with each change.
    pub revision: Revision,
    /// The revision of the last change of definitions. What depends on definitions alone, such as a
    /// plan that a person reads, compares this one: tokens, quotas, regions and expiry watermarks
    /// also raise `revision`.
    #[serde(default)]
    pub definitions_revision: Revision,
    /// The settings that were fixed when the cluster was created; `None` before that.
    pub cluster_settings: Option<Arc<ClusterSettings>>,
    /// The format that all nodes write.
    #[serde(default, skip_serializing_if = "ClusterFormat::is_unnamed")]
    pub format: ClusterFormat,
    /// The next free ids. Ids are never reused.
    pub next_ids: NextIds,
    pub regions: BTreeMap<RegionId, Arc<Region>>,
    /// Sets of regions that hold views, besides [`ALL_REGIONS`].
    pub residencies: BTreeMap<ResidencyId, BTreeSet<RegionId>>,
    pub projects: BTreeMap<ProjectId, Name>,
    pub entities: BTreeMap<EntityId, Arc<Entity>>,
    /// By the id of the entity for which each was created.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub erasure_lists: BTreeMap<EntityId, Arc<ErasureList>>,
    /// The Kafka topics that feed views.
    pub sources: BTreeMap<SourceId, Arc<Source>>,
    /// Every version of every view.
    pub views: BTreeMap<ViewId, Arc<View>>,
    /// The views whose rows stay for a rollback.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub removed_views: BTreeMap<ViewId, Arc<RemovedView>>,
    /// Only for the views that were replaced, or are being replaced.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub generations: BTreeMap<ViewId, Arc<Generations>>,
    pub services: BTreeMap<ServiceId, Arc<Service>>,
    /// The registered models of all services, by the revision that registered them.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub models: BTreeMap<Revision, Arc<Model>>,
    /// The latest skew report of each service.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub skew_reports: BTreeMap<ServiceId, Arc<SkewReport>>,
    pub access: AccessControl,
    /// Request limits; a project without an entry has none.
    #[serde(default)]
    pub quotas: BTreeMap<ProjectId, Arc<Quota>>,
    /// The projects that are managed by files, with where those are.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub project_files: BTreeMap<ProjectId, String>,
    /// The open proposals and the last closed ones, by the revision that created them.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub proposals: BTreeMap<Revision, Arc<Proposal>>,
    /// The restore from a backup that is in progress.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restore_progress: Option<Arc<RestoreProgress>>,
    /// Set if the cluster was restored, and the history of the backup's cluster was found.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub earlier_history: Option<Arc<EarlierHistory>>,
    /// Whether the cluster was restored from the backup of one that may still exist. Such a copy
    /// changes nothing that belongs to the original, in its object stores or in Kafka.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_copy: bool,
    /// The last such restore of this cluster, or of a cluster whose history it has copied.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restore_without_history: Option<RestoreWithoutHistory>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub last_backups: LastBackups,
    /// The most recent changes, in the order in which they were applied.
    pub history: VecDeque<Arc<HistoryEntry>>,
}

/// When the newest backups began, in milliseconds since 1970. A backup has all writes that were acknowledged before it began.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct LastBackups {
    pub complete_millis: Option<u64>,
    pub verified_millis: Option<u64>,
}

impl LastBackups {
    pub(super) fn record(&mut self, began_at_millis: u64, is_verified: bool) -> Vec<String> {
        let before = *self;
        self.complete_millis = self.complete_millis.max(Some(began_at_millis));
        self.verified_millis = self.verified_millis.max(is_verified.then_some(began_at_millis));
        if *self == before { Vec::new() } else { vec!["record a backup".into()] }
    }
}

/// The next free id of each kind.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NextIds {
    pub project: ProjectId,
    pub entity: EntityId,
    /// Row sets take their ids from this counter too; see [`ViewId::first_generation`].
    pub view: ViewId,
    pub service: ServiceId,
    pub source: SourceId,
    pub residency: ResidencyId,
    pub region: RegionId,
}

impl NextIds {
    /// The id that the next row set will get. All smaller ones have been assigned.
    pub const fn row_set(&self) -> RowSetId {
        self.view.first_generation()
    }

    /// Assigns an id to a later generation of a view, or to the overlays of an aggregate view.
    pub(super) const fn take_row_set(&mut self) -> RowSetId {
        let id = self.row_set();
        self.view.0 += 1;
        id
    }
}

impl Default for NextIds {
    fn default() -> Self {
        Self {
            project: ProjectId(1),
            entity: EntityId(1),
            view: ViewId(1),
            service: ServiceId(1),
            source: SourceId(1),
            residency: ResidencyId(1),
            region: RegionId(1),
        }
    }
}

/// The kind of object that features describe.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entity {
    pub id: EntityId,
    pub project: ProjectId,
    /// Unique within the project.
    pub name: Name,
    /// The join keys, in the order in which the entity key encodes them.
    pub keys: Vec<JoinKey>,
    /// The join keys that choose the shard, as indexes into `keys`, in the order of the definition.
    pub shard_by: Vec<u8>,
    /// Whether the rows are sharded or stored on every node.
    pub distribution: EntityDistribution,
    /// The entity that owns the rows of this one. Its erasures apply here too.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub part_of: Option<Name>,
    /// Set by `part_of: none`, which says that no other entity's erasure has to reach these rows.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_no_owner: bool,
    #[serde(default)]
    pub info: ObjectInfo,
    #[serde(default)]
    pub revisions: ObjectRevisions,
}

/// One join key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinKey {
    pub name: Name,
    pub ty: ScalarType,
}

/// One version of a feature view.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct View {
    /// Identifies this version of the view.
    pub id: ViewId,
    pub project: ProjectId,
    pub name: Name,
    pub version: u16,
    pub entity: EntityId,
    /// The newest schema version.
    pub schema: SchemaVersion,
    /// The features; the id of a feature is its index here.
    pub features: Vec<Feature>,
    /// The first features in the order in which its file lists them. The others follow in the order
    /// of their ids. Most callers need [`Self::listed_features`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub feature_order: Vec<FeatureId>,
    /// Set if its features are computed from events.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub aggregation: Option<Aggregation>,
    /// Set if this is no feature view, but an [event stream](super::stream).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stream: Option<Stream>,
    /// Decides which of two writes wins.
    pub order_by: OrderBy,
    /// The regions that hold the view.
    pub residency: ResidencyId,
    /// The allowed lateness: how long after its event time a row may still be written.
    pub max_late: DurationLimit,
    /// The longest `max_late` that the view ever had. Tombstones are kept for that long, because a
    /// primary with an older registry revision may still accept writes by the longer limit.
    pub longest_max_late: DurationLimit,
    /// The event time below which the view's data no longer exists in any generation. Most callers need
    /// [`Self::watermark_of`].
    pub expiry_watermark: EventTime,
    /// By how much definitions have shortened the retention since the watermark last rose. Its next
    /// step may be larger by that much, because no clock is the cause.
    #[serde(default, skip_serializing_if = "Duration::is_zero")]
    pub retention_cut: Duration,
    /// The TTLs and defaults that the view had before, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub earlier_settings: Vec<EarlierSettings>,
    /// What earlier generations have lost under a shorter TTL, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub purges: Vec<Purge>,
    #[serde(default, skip_serializing_if = "Backfills::is_empty")]
    pub backfills: Backfills,
    #[serde(default, skip_serializing_if = "BatchProgress::is_default")]
    pub batch_progress: BatchProgress,
    /// Only [`RecordReplacedBackfill`](crate::RegistryRequest::RecordReplacedBackfill) reads this.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_replaced_backfills: bool,
    /// The settings that may change at any time.
    pub settings: ViewOptions,
    #[serde(default)]
    pub revisions: ObjectRevisions,
}

/// The settings of a view that can change at any time: they affect neither stored rows nor the
/// columns of readers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ViewOptions {
    /// Values older than this are not served.
    pub ttl: DurationLimit,
    /// How long expired rows stay stored, so that a longer TTL can make them visible again.
    pub purge_after: HumanDuration,
    /// How long changes are kept for training sets. Here `none` means that none are kept.
    #[serde(default = "default_history", skip_serializing_if = "is_default_history")]
    pub history: DurationLimit,
    /// How regions that do not hold the view answer lookups of it.
    pub remote_reads: RemoteReads,
    /// The person or team to contact.
    pub owner: String,
    pub description: String,
    pub tags: Vec<String>,
    /// The age that the newest event time should not exceed.
    pub freshness: DurationLimit,
    /// The source that feeds the view.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source: Option<ViewSource>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub batch: Option<BatchDefinition>,
}

const fn default_history() -> DurationLimit {
    DurationLimit::Within(HumanDuration::days(365))
}

fn is_default_history(history: &DurationLimit) -> bool {
    *history == default_history()
}

impl View {
    /// How long changes are kept for training sets. `None` if the view has no history.
    pub fn history(&self) -> Option<Duration> {
        self.settings.history.span().map(HumanDuration::duration)
    }

    /// The sources that feed the view.
    pub fn sources(&self) -> impl Iterator<Item = SourceId> {
        let of_events =
            self.aggregation.iter().flat_map(|aggregation| aggregation.sources.iter().copied());
        let of_stream = self.stream.iter().flat_map(|stream| stream.sources.iter().copied());
        self.settings.source.iter().map(|source| source.id).chain(of_events).chain(of_stream)
    }

    /// The longest time after its event time at which a row may still arrive, by any limit that the
    /// view ever had. Tombstones must exist for that long. `None` if there is no limit.
    pub fn longest_lateness(&self) -> Option<Duration> {
        match self.order_by {
            // A tombstone must hide the events of a replay until they are older than all windows.
            _ if self.aggregation.is_some() => None,
            // The write time is the event time.
            OrderBy::WriteTime => Some(Duration::ZERO),
            OrderBy::EventTime => self.longest_max_late.span().map(HumanDuration::duration),
        }
    }
}

impl Default for ViewOptions {
    fn default() -> Self {
        Self {
            ttl: DurationLimit::Unlimited,
            purge_after: HumanDuration::days(7),
            history: default_history(),
            remote_reads: RemoteReads::Refuse,
            owner: String::new(),
            description: String::new(),
            tags: Vec::new(),
            freshness: DurationLimit::Unlimited,
            source: None,
            batch: None,
        }
    }
}

/// One feature of a view.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Feature {
    pub name: Name,
    /// All its names in the order of their first use, with the present one. Empty if it has only that.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub names: Vec<Name>,
    /// The types, each with the schema version from which it applies. The first entry is the
    /// version that added the feature.
    pub types: Vec<(SchemaVersion, FeatureType)>,
    /// Set in an aggregate view.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub computation: Option<Computation>,
    /// How the values of several regions are combined.
    pub combine: Combine,
    /// The value that is served if nothing is stored.
    pub default: Option<Literal>,
    /// Whether the default is served for a null too.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub default_for_null: bool,
    /// The expected values of a string, each of which is its index in a matrix.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub categories: Vec<String>,
    #[serde(default, skip_serializing_if = "Checks::is_empty")]
    pub checks: Checks,
    /// Asks readers to stop using the feature.
    pub deprecated: bool,
    /// Whether it is deprecated only because a prune or a rollback omitted it. A file that lists it ends that.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_omitted: bool,
    pub description: String,
}

/// A feature service: the ordered list of features that one model version reads.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Service {
    pub id: ServiceId,
    pub project: ProjectId,
    /// Unique within the project.
    pub name: Name,
    /// The references as the definition file lists them.
    pub references: Vec<FeatureReference>,
    /// The columns that the references selected when the definition was applied, in order.
    pub columns: Vec<ServiceColumn>,
    /// The type of each column in responses. It stays the same if its feature is widened.
    pub types: Vec<FeatureType>,
    /// For each column whose feature has got further categories since: how many of them the service knows.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub category_counts: BTreeMap<String, usize>,
    /// The columns that follow, whose values the caller gives.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub request: Vec<RequestFeature>,
    /// The inputs as the definition file lists them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub input_references: Vec<FeatureReference>,
    /// The stored features that are read but not returned. None of them is in `columns`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub inputs: Vec<ServiceColumn>,
    /// Like `types`, for `inputs`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub input_types: Vec<FeatureType>,
    /// The last columns, which each lookup computes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub computed: Vec<ComputedFeature>,
    /// The share of its lookups that the history keeps.
    #[serde(default, skip_serializing_if = "is_default")]
    pub log: Percentage,
    #[serde(default)]
    pub info: ObjectInfo,
    #[serde(default)]
    pub revisions: ObjectRevisions,
}

/// One column of a service's response.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceColumn {
    /// The view version that the column is read from.
    pub view: ViewId,
    pub feature: FeatureId,
    /// The index in [`Feature::names`] of the name that the column has, whatever the feature is called now.
    #[serde(default, skip_serializing_if = "is_default")]
    pub name: usize,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub role: Option<Role>,
}

/// One recorded change.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct HistoryEntry {
    /// The revision that the change created.
    pub revision: Revision,
    /// The caller, as the gateway identified them.
    pub author: String,
    /// When the gateway accepted the request, by its clock.
    pub at_millis: u64,
    /// The changes as text.
    pub changes: Vec<String>,
    /// The plan, for changes of definitions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub plan: Option<RegistryPlan>,
    /// The request that made the change, if its client may repeat it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub idempotency_key: Option<IdempotencyKey>,
    /// The changed objects as they were before, for a rollback.
    pub previous_objects: Vec<PreviousObject>,
    /// Whether the system raised expiry watermarks. Successive entries of this kind are combined.
    #[serde(default)]
    pub raises_watermarks: bool,
    /// The stored size of this entry, measured when it was recorded; 0 in entries without this
    /// field.
    #[serde(default)]
    pub bytes: u64,
}

/// An entity, source, view or service as it was before a change.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum PreviousObject {
    /// The entity did not exist.
    NoEntity(EntityId),
    /// The source did not exist.
    NoSource(SourceId),
    /// The view did not exist.
    NoView(ViewId),
    /// The service did not exist.
    NoService(ServiceId),
    Entity(Arc<Entity>),
    Source(Arc<Source>),
    View(Arc<View>),
    Service(Arc<Service>),
}

impl Entity {
    /// Whether all join keys, in their order, determine the shard.
    pub fn is_sharded_by_whole_key(&self) -> bool {
        self.shard_by.iter().copied().map(usize::from).eq(0..self.keys.len())
    }

    /// Its name in files; `None` for [`NO_ENTITY`].
    pub fn declared_name(&self) -> Option<&Name> {
        (!self.keys.is_empty()).then_some(&self.name)
    }
}

impl Feature {
    /// The only feature of a view that no name leads to.
    pub(crate) fn for_internal_use(name: Name, types: Vec<(SchemaVersion, FeatureType)>) -> Self {
        Self {
            name,
            names: Vec::new(),
            types,
            computation: None,
            combine: Combine::Latest,
            default: None,
            default_for_null: false,
            categories: Vec::new(),
            checks: Default::default(),
            deprecated: false,
            is_omitted: false,
            description: String::new(),
        }
    }

    /// The names that it had, and that still lead to it.
    pub fn former_names(&self) -> impl Iterator<Item = &Name> {
        self.names.iter().filter(|name| **name != self.name)
    }

    /// Whether this is its present name or a former one.
    pub fn has_name(&self, name: &Name) -> bool {
        self.name == *name || self.names.contains(name)
    }

    /// The newest type.
    pub fn ty(&self) -> FeatureType {
        self.types.last().expect("a feature is created with a type, and types are only added").1
    }

    /// The type under a schema version; `None` if the feature did not exist yet.
    pub fn type_at(&self, version: SchemaVersion) -> Option<FeatureType> {
        self.types.iter().rev().find(|(since, _)| *since <= version).map(|(_, ty)| *ty)
    }
}

impl View {
    /// Creates a view that all regions hold, with default settings.
    pub(super) fn without_features(id: ViewId, name: Name, entity: &Entity) -> Self {
        Self {
            id,
            project: entity.project,
            name,
            version: 1,
            entity: entity.id,
            schema: SchemaVersion(1),
            features: Vec::new(),
            feature_order: Vec::new(),
            aggregation: None,
            stream: None,
            order_by: OrderBy::EventTime,
            residency: ALL_REGIONS,
            max_late: DurationLimit::Unlimited,
            longest_max_late: DurationLimit::Unlimited,
            expiry_watermark: EventTime::default(),
            retention_cut: Duration::ZERO,
            earlier_settings: Vec::new(),
            purges: Vec::new(),
            backfills: Backfills::default(),
            batch_progress: BatchProgress::default(),
            has_replaced_backfills: false,
            settings: ViewOptions::default(),
            revisions: ObjectRevisions::default(),
        }
    }

    /// Whether one of its features or fields has checks.
    pub fn has_checks(&self) -> bool {
        let mut fields = self.events().into_iter().flat_map(|events| &events.fields);
        self.features.iter().any(|feature| !feature.checks.is_empty())
            || fields.any(|field| field.checks.is_some())
    }

    /// `name@version`.
    pub fn label(&self) -> String {
        format!("{}@{}", self.name, self.version)
    }

    /// Of the versions of a view, a name alone means the one for which this is greatest: the newest
    /// that is not deprecated as a whole, as a rollback leaves one.
    pub fn precedence(&self) -> (bool, u16) {
        let is_in_use = self.features.iter().any(|feature| !feature.deprecated);
        (is_in_use, self.version)
    }

    /// Finds a version among those of one view; without a version, by [`Self::precedence`].
    pub(super) fn choose_version<'a>(
        mut versions: impl Iterator<Item = &'a Arc<Self>>,
        version: Option<u16>,
    ) -> Option<&'a Arc<Self>> {
        match version {
            Some(version) => versions.find(|view| view.version == version),
            None => versions.max_by_key(|view| view.precedence()),
        }
    }

    /// Finds a feature by its present name or a former one.
    pub fn feature(&self, name: &Name) -> Option<(FeatureId, &Feature)> {
        let index = self.features.iter().position(|feature| feature.has_name(name))?;
        Some((feature_id(index), &self.features[index]))
    }

    /// The features in the order in which the view's file lists them, which is the order of `view:*`.
    pub fn listed_features(&self) -> impl Iterator<Item = (FeatureId, &Feature)> {
        let later = (self.feature_order.len()..self.features.len()).map(feature_id);
        let ids = self.feature_order.iter().copied().chain(later);
        ids.map(|id| (id, &self.features[usize::from(id.0)]))
    }

    /// The stored columns of a schema version. New features are added at the end, so these are the
    /// first ones.
    pub fn row_schema(&self, row_set: RowSetId, version: SchemaVersion) -> RowSchema {
        if self.aggregation.is_some() {
            return RowSchema::for_aggregates(row_set, version);
        }
        if self.stream.is_some() {
            return RowSchema::new(
                row_set,
                version,
                vec![Column::new(FeatureType::Scalar(ScalarType::Bytes))],
            );
        }
        let columns = self.features.iter().map_while(|feature| {
            feature.type_at(version).map(|ty| Column { ty, combine: feature.combine })
        });
        RowSchema::new(row_set, version, columns.collect())
    }

    /// The schemas of all versions, starting with version 1.
    pub fn row_schemas(&self, row_set: RowSetId) -> impl Iterator<Item = RowSchema> + '_ {
        (1..=self.schema.0).map(move |version| self.row_schema(row_set, SchemaVersion(version)))
    }
}

/// The id of the feature at an index.
pub fn feature_id(index: usize) -> FeatureId {
    FeatureId(u16::try_from(index).expect("views are limited to 2,048 features"))
}

impl Registry {
    /// Whether all nodes know the rules of [`ClusterFormat::SAFE_DEFAULTS`]. Until then, each node must
    /// plan and apply a change exactly as release 0.3.0 does.
    pub fn has_safe_defaults(&self) -> bool {
        self.format >= ClusterFormat::SAFE_DEFAULTS
    }

    /// How far an event time may lie ahead of the write time.
    pub fn max_future(&self) -> Duration {
        self.cluster_settings.as_ref().map_or(proto::limits::MAX_FUTURE, |settings| {
            Duration::from_millis(settings.max_future_millis)
        })
    }

    /// Finds a project by name.
    pub fn project(&self, name: &str) -> Option<ProjectId> {
        self.projects.iter().find(|(_, project)| project.as_str() == name).map(|(id, _)| *id)
    }

    /// Finds an entity by name.
    pub fn entity(&self, project: ProjectId, name: &str) -> Option<&Arc<Entity>> {
        self.entities
            .values()
            .find(|entity| entity.project == project && entity.name.as_str() == name)
    }

    /// Finds a view by name and version; without a version, by [`View::precedence`].
    pub fn view(&self, project: ProjectId, name: &str, version: Option<u16>) -> Option<&Arc<View>> {
        let named = self
            .declared_views()
            .filter(|view| view.project == project && view.name.as_str() == name);
        View::choose_version(named, version)
    }

    /// Finds a service by name.
    pub fn service(&self, project: ProjectId, name: &str) -> Option<&Arc<Service>> {
        self.services
            .values()
            .find(|service| service.project == project && service.name.as_str() == name)
    }

    /// Finds a source by name.
    pub fn source(&self, project: ProjectId, name: &str) -> Option<&Arc<Source>> {
        self.sources
            .values()
            .find(|source| source.project == project && source.name.as_str() == name)
    }

    /// The views that a source feeds.
    pub fn views_of_source(&self, id: SourceId) -> impl Iterator<Item = &Arc<View>> {
        self.views.values().filter(move |view| view.sources().any(|source| source == id))
    }

    /// The request limits of a project.
    pub fn quota(&self, project: ProjectId) -> Quota {
        self.quotas.get(&project).map_or_else(Quota::default, |quota| **quota)
    }

    /// Finds a region by name.
    pub fn region(&self, name: &str) -> Option<&Arc<Region>> {
        self.regions.values().find(|region| region.settings.name.as_str() == name)
    }

    /// The regions that hold the views of a residency. Removed regions hold nothing.
    pub fn residency_regions(&self, residency: ResidencyId) -> BTreeSet<RegionId> {
        let holding = self
            .regions
            .values()
            .filter(|region| region.state.holds_data())
            .map(|region| region.id);
        match self.residencies.get(&residency) {
            Some(set) => holding.filter(|id| set.contains(id)).collect(),
            None => holding.collect(),
        }
    }

    /// The regions of a residency that accept writes. If none does yet, the joining ones, which
    /// will accept them soon.
    pub fn writable_regions(&self, residency: ResidencyId) -> BTreeSet<RegionId> {
        let all_regions = self.residency_regions(residency);
        let filter_by_state = |matches: &dyn Fn(RegionState) -> bool| {
            let mut region_ids = all_regions.clone();
            region_ids.retain(|region| matches(self.regions[region].state));
            region_ids
        };
        let region_ids = filter_by_state(&RegionState::accepts_writes);
        if region_ids.is_empty() {
            return filter_by_state(&|state| state == RegionState::Joining);
        }
        region_ids
    }
}
