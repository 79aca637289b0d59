//! A view in the catalog: its definition, its kind, and one stored set of its rows.

use super::FeatureTable;
use crate::{
    aggregation::{Aggregation, ViewAggregates},
    duration::HumanDuration,
    erasure_list::ErasureList,
    generation::{Generations, being_replaced_error},
    state::{Entity, Registry, View},
    stream::{
        Stream,
        build::{Build, overlay_of},
        load::LoadTimeline,
    },
};
use aggregate::AggregateSchema;
use expression::EventProgram;
use proto::{
    id::{FeatureId, RegionId, Revision, RowSetId, SchemaVersion},
    key::EntityKey,
    reason::{ErrorReason, RequestError},
    schema::RowSchema,
    time::EventTime,
};
use std::{borrow::Cow, collections::BTreeSet, sync::Arc, time::Duration};

/// One row set of one version of a view, with everything that lookups and writes need. Most views
/// have only one row set; [`Registry::row_sets`] lists the others.
#[derive(Debug)]
pub struct CatalogView {
    pub row_set: RowSetId,
    pub definition: Arc<View>,
    pub kind: ViewKind,
    pub entity: Arc<Entity>,
    /// The regions that hold the view.
    pub regions: BTreeSet<RegionId>,
    /// The features that lookups return.
    pub features: FeatureTable,
    /// Set if the view was replaced, or is being replaced.
    pub generations: Option<Arc<Generations>>,
    /// The event time below which the data of this row set no longer exists.
    pub expiry_watermark: EventTime,
    /// The list of the entity's erased keys, unless this row set is that list itself.
    pub erasure_list: Option<Arc<ErasureList>>,
    /// For an aggregate view: the deletion list of its stream, then those of its earlier versions.
    pub deletion_lists: Vec<RowSetId>,
    /// The periods that loads supply now. Empty unless this is a stream.
    pub stream_loads: LoadTimeline,
    /// For a stream with expression fields: computes them as they are defined now.
    pub field_program: Option<Arc<EventProgram>>,
    /// If this row set contains the ids of a stream's events, the row set of that stream.
    pub ids_of_stream: Option<RowSetId>,
    /// The stored schemas of all versions; version 1 has index 0.
    schemas: Vec<RowSchema>,
}

/// Where the features of a view come from. Each stage that treats the kinds differently matches this
/// once, so the compiler lists the places that a new kind must reach.
#[derive(Debug)]
pub enum ViewKind {
    /// Writes set the features, and lookups return them as they are stored.
    Rows,
    /// Writes add events, and lookups compute the features from stored totals.
    Aggregate(Box<AggregateView>),
    /// Writes append events with these fields, which other views count. There are no features.
    Stream(Box<FeatureTable>),
}

/// What only an aggregate view has.
#[derive(Debug)]
pub struct AggregateView {
    pub definition: Aggregation,
    /// How the totals of this generation are stored and read. It lacks the features that are
    /// [not built](CatalogView::is_built) yet.
    pub stored: ViewAggregates,
    /// All features as they are defined now, which is what training sets compute.
    pub defined_schema: Arc<AggregateSchema>,
    /// Set for a view of a stream.
    pub feed: Option<StreamFeed>,
    /// With a private stream, these include the join keys, but no name leads to those.
    pub event_fields: FeatureTable,
}

/// How one generation of a view gets the events of its stream.
#[derive(Debug)]
pub struct StreamFeed {
    pub stream: Arc<View>,
    pub build: Build,
    /// The loads that lookups count in this generation.
    pub loads: LoadTimeline,
    /// The loads of a patch that lookups do not read yet.
    pub patch_loads: Option<LoadTimeline>,
    /// The fields with the view's join keys.
    pub key_fields: Vec<FeatureId>,
    /// Computes the fields of [`Build::expressions`], if there are any.
    pub field_program: Option<Arc<EventProgram>>,
    /// The features that read one of [`Build::overdue_fields`].
    pub withheld_features: BTreeSet<FeatureId>,
}

impl StreamFeed {
    /// The loads that hide the live events of an [era](crate::stream::patch::Patches::era_of).
    pub fn loads_in(&self, era: Revision) -> Cow<'_, LoadTimeline> {
        let patches = &self.build.patches;
        if era == patches.served {
            return Cow::Borrowed(&self.loads);
        }
        match &self.patch_loads {
            Some(loads) if patches.unserved() == Some(era) => Cow::Borrowed(loads),
            Some(_) | None => {
                let revision = era.max(self.build.revision);
                let stream = self.stream.stream.as_ref();
                Cow::Owned(stream.map_or_default(|stream| stream.timeline_at(revision)))
            }
        }
    }

    /// Whether a data loss or a restore may have taken events from this generation.
    pub fn may_lack_events(&self) -> bool {
        self.stream.stream.as_ref().is_some_and(|stream| self.build.is_damaged(stream))
    }
}

impl CatalogView {
    /// Whether the view's residency lets the gateways of a region return its values, in lookups and in training sets.
    pub fn is_readable_in(&self, region: RegionId) -> bool {
        self.regions.contains(&region)
            || self.definition.settings.remote_reads != crate::definition::RemoteReads::Refuse
    }

    pub(super) fn new(
        registry: &Registry,
        definition: &Arc<View>,
        entity: &Arc<Entity>,
        row_set: RowSetId,
    ) -> Self {
        let (kind, feature_schema) = match (&definition.stream, &definition.aggregation) {
            (Some(stream), _) => {
                let fields = FeatureTable::for_events(definition, &stream.events.fields);
                (
                    ViewKind::Stream(Box::new(fields)),
                    RowSchema::new(row_set, definition.schema, Vec::new()),
                )
            }
            (None, None) => (ViewKind::Rows, definition.row_schema(row_set, definition.schema)),
            (None, Some(aggregation)) => {
                let aggregate =
                    AggregateView::new(registry, definition, aggregation, entity, row_set);
                let schema = aggregate.defined_schema.feature_schema(row_set, definition.schema);
                (ViewKind::Aggregate(Box::new(aggregate)), schema)
            }
        };
        Self {
            row_set,
            definition: Arc::clone(definition),
            kind,
            entity: Arc::clone(entity),
            regions: registry.residency_regions(definition.residency),
            features: FeatureTable::for_view(definition, feature_schema),
            generations: registry.generations.get(&definition.id).cloned(),
            expiry_watermark: definition.watermark_of(row_set),
            erasure_list: registry
                .erasure_list(entity)
                .filter(|_| !row_set.is_erasure_list())
                .cloned(),
            deletion_lists: registry.deletion_row_sets(definition),
            stream_loads: definition
                .stream
                .as_ref()
                .map_or_default(|stream| stream.timeline_at(registry.revision)),
            field_program: definition.stream.as_ref().and_then(|Stream { events, .. }| {
                events.compile(&events.expressions()).expect("the planner has checked it")
            }),
            ids_of_stream: None,
            schemas: definition.row_schemas(row_set).collect(),
        }
    }

    /// Describes the row set with the ids of a stream, if it has an `event_id`.
    pub(super) fn for_ids(registry: &Registry, stream: &Self) -> Option<Self> {
        let ids = stream.definition.event_ids()?;
        let definition = Arc::new(ids.to_view(&stream.definition, &stream.entity));
        let view = Self::new(registry, &definition, &stream.entity, ids.row_set);
        Some(Self { ids_of_stream: Some(stream.row_set), ..view })
    }

    /// Whether the catalog of a later registry can share this view.
    pub(super) fn is_unchanged(
        &self,
        registry: &Registry,
        definition: &Arc<View>,
        entity: &Arc<Entity>,
    ) -> bool {
        Arc::ptr_eq(&self.definition, definition)
            && self.entity == *entity
            && self.feed().is_none_or(|feed| {
                registry
                    .stored_view(feed.stream.id)
                    .is_some_and(|stream| Arc::ptr_eq(stream, &feed.stream))
            })
            && self.erasure_list.as_ref() == registry.erasure_list(entity)
            && self.deletion_lists == registry.deletion_row_sets(definition)
            && self.generations.as_ref() == registry.generations.get(&definition.id)
            && self.regions == registry.residency_regions(definition.residency)
    }

    /// The schema under which rows of a version were written.
    #[inline]
    pub fn schema(&self, version: SchemaVersion) -> Option<&RowSchema> {
        self.schemas.get(usize::from(version.0).checked_sub(1)?)
    }

    /// The schema under which rows are written now.
    #[inline]
    pub fn newest_schema(&self) -> &RowSchema {
        self.schemas.last().expect("a view is created with its first schema")
    }

    /// The columns that a write sets: the features, or the fields of an event.
    pub fn written_columns(&self) -> &FeatureTable {
        match &self.kind {
            ViewKind::Rows => &self.features,
            ViewKind::Aggregate(aggregate) => &aggregate.event_fields,
            ViewKind::Stream(fields) => fields,
        }
    }

    /// For code that only concerns aggregate views. Other code matches [`Self::kind`].
    pub fn as_aggregate(&self) -> Option<&AggregateView> {
        match &self.kind {
            ViewKind::Rows | ViewKind::Stream(_) => None,
            ViewKind::Aggregate(aggregate) => Some(aggregate),
        }
    }

    pub const fn is_stream(&self) -> bool {
        matches!(self.kind, ViewKind::Stream(_))
    }

    /// Set for a view of a stream.
    pub fn feed(&self) -> Option<&StreamFeed> {
        self.as_aggregate()?.feed.as_ref()
    }

    /// Whether this generation stores a feature. A new feature of a stream's view has to wait for a build.
    pub fn is_built(&self, feature: FeatureId) -> bool {
        self.as_aggregate().is_none_or(|aggregate| {
            usize::from(feature.0) < aggregate.stored.schema.feature_count()
        })
    }

    /// Whether reads may return a feature: it is built, and is not withheld because of an erasure.
    pub fn is_available(&self, feature: FeatureId) -> bool {
        self.is_built(feature)
            && self.feed().is_none_or(|feed| !feed.withheld_features.contains(&feature))
    }

    /// Refuses a read that has no way to report one of these features as unavailable.
    pub fn check_is_available(
        &self,
        features: impl IntoIterator<Item = FeatureId>,
    ) -> Result<(), RequestError> {
        let Some(feature) = features.into_iter().find(|feature| !self.is_available(*feature))
        else {
            return Ok(());
        };
        let state = if self.is_built(feature) {
            "is withheld, because it may contain erased values"
        } else {
            "has no values yet"
        };
        let message = format!(
            "view {} is being built, so its feature {} {state}; try again when the build has \
             finished",
            self.definition.label(),
            self.features[feature].name
        );
        Err(RequestError::for_field(ErrorReason::IncompatibleChange, "view", message))
    }

    /// Refuses a write that the next build would undo. A view with inline `events` takes writes,
    /// because they reach its private stream.
    pub fn check_is_not_fed_by_stream(&self) -> Result<(), RequestError> {
        let Some(feed) = self.feed().filter(|feed| feed.stream.owner_id().is_none()) else {
            return Ok(());
        };
        let stream = &feed.stream.name;
        let message = format!(
            "view {} is computed from stream {stream}; write or load events to {stream} instead, and \
             use `atoll erase` to remove a person",
            self.definition.name
        );
        Err(RequestError::for_field(ErrorReason::InvalidRequest, "view", message))
    }

    /// The second row set that a reader of a key needs, if the view has one.
    pub fn overlay(&self) -> Option<RowSetId> {
        self.as_aggregate().map(|aggregate| aggregate.stored.overlay)
    }

    /// The lists whose entries name whole keys of this view.
    pub fn lists_of_keys(&self) -> impl Iterator<Item = RowSetId> {
        let of_entity = self.erasure_list.as_ref().map(|list| list.row_set());
        of_entity.into_iter().chain(self.deletion_lists.iter().copied())
    }

    /// If the view's entity has `part_of`, the erasure list of that other entity.
    pub fn list_of_owners(&self) -> Option<RowSetId> {
        self.erasure_list.as_ref()?.owner
    }

    /// The list in which a row's own shard has the entry of the row's owner, or a copy of it.
    pub fn local_list_of_owners(&self) -> Option<RowSetId> {
        let list = self.erasure_list.as_ref()?;
        if list.distant_owner_keys.is_empty() { list.owner } else { Some(list.row_set()) }
    }

    /// The indexes of the join keys that identify the owner of a row. Empty without `part_of`.
    pub fn owner_keys(&self) -> &[u8] {
        self.erasure_list.as_ref().map_or(&[], |list| list.owner_keys())
    }

    /// The key of the owner of a canonical key, if the view's entity has `part_of`.
    pub fn owner_key(&self, key: &[u8]) -> EntityKey {
        if self.entity.is_owner_key(key) {
            return EntityKey::from_canonical(key);
        }
        EntityKey::from_values_at(key, self.owner_keys())
    }

    pub const fn is_erasure_list(&self) -> bool {
        self.row_set.is_erasure_list()
    }

    pub const fn is_id_set(&self) -> bool {
        self.ids_of_stream.is_some()
    }

    /// Whether tombstones of this view may know erasures that no list has, which is so while the
    /// list is inheriting. Those of aggregate views never count, because there a deletion looks like an erasure.
    pub fn may_have_unlisted_erasures(&self) -> bool {
        self.erasure_list.as_ref().is_none_or(|list| list.is_inheriting)
            && matches!(self.kind, ViewKind::Rows)
            && !self.is_erasure_list()
            && !self.entity.keys.is_empty()
    }

    /// Whether this row set contains the overlays of an aggregate view.
    pub fn is_overlay(&self) -> bool {
        self.overlay() == Some(self.row_set)
    }

    /// How long the changes of this row set are kept for training sets. Overlays have no history,
    /// because events are archived with the view's other row set. The views of a stream have
    /// none either, because the stream's history contains their events. A converted view keeps
    /// archiving its direct writes until its old table is imported.
    pub fn history(&self) -> Option<Duration> {
        let has_table = self.definition.stream_id().is_none()
            || self.is_importing() && self.row_set == self.definition.id.first_generation();
        self.definition.history().filter(|_| has_table && !self.is_overlay())
    }

    /// Whether this is a converted view whose stream still lacks the events of its old table.
    pub fn is_importing(&self) -> bool {
        let stream = self.feed().and_then(|feed| feed.stream.stream.as_ref());
        stream.is_some_and(Stream::is_importing)
    }

    /// The maximum age of the values that lookups return.
    pub fn ttl(&self) -> Option<Duration> {
        self.definition.settings.ttl.span().map(HumanDuration::duration)
    }

    /// If these are the current rows, and came from a replacement: the time, in milliseconds since 1970,
    /// through which a replica must be complete in order to have them all.
    pub fn complete_at_millis(&self) -> Option<u64> {
        let current = self.generations.as_ref()?.current;
        current.complete_at_millis.filter(|_| current.generation == self.row_set)
    }

    /// The generation that a job is writing, if the view is being replaced.
    pub fn replacement(&self) -> Option<RowSetId> {
        let generations =
            self.generations.as_ref().filter(|generations| generations.builds.is_empty())?;
        Some(generations.replacement?.generation)
    }

    /// Whether this is a generation that a build or a replacement is still writing.
    pub fn is_unfinished(&self) -> bool {
        let unfinished = self.generations.as_ref().and_then(|generations| generations.replacement);
        unfinished.is_some_and(|unfinished| unfinished.generation == self.row_set)
    }

    /// The cut of the patch that is being written to this generation.
    pub fn running_patch(&self) -> Option<Revision> {
        let generations = self.generations.as_ref()?;
        let patch = generations.patch.as_ref()?;
        (generations.current.generation == self.row_set).then_some(patch.revision)
    }

    /// The whole build or the patch that is writing this generation.
    pub fn running_build(&self) -> Option<&Build> {
        let (generation, build) = self.generations.as_ref()?.running_build()?;
        (generation == self.row_set).then_some(build)
    }

    /// Refuses a write that the switch to a replacement would drop.
    pub fn check_not_being_replaced(&self) -> Result<(), RequestError> {
        if self.replacement().is_none_or(|replacement| replacement == self.row_set) {
            return Ok(());
        }
        Err(being_replaced_error(self.definition.name.as_str(), "this write would be lost"))
    }
}

impl AggregateView {
    /// The event time below which an event that arrives now is reported as expired.
    pub fn expired_before(&self, now: EventTime) -> EventTime {
        let window = self.defined_schema.longest_window();
        let start = window.start(now.minus(aggregate::limits::CLOCK_MARGIN));
        start.max(self.stored.schema.forgotten_before)
    }

    fn new(
        registry: &Registry,
        view: &View,
        aggregation: &Aggregation,
        entity: &Entity,
        row_set: RowSetId,
    ) -> Self {
        let schema = view.aggregate_schema().ok().flatten().expect("the planner has checked it");
        let defined_schema = Arc::new(schema);
        let mut builds = registry
            .generations
            .get(&view.id)
            .into_iter()
            .flat_map(|generations| &generations.builds);
        let build = builds
            .find(|(generation, _)| [**generation, overlay_of(**generation)].contains(&row_set));
        let stored = match build {
            Some((generation, build)) => ViewAggregates {
                schema: Arc::new(view.stored_schema(build).expect("the planner has checked it")),
                overlay: overlay_of(*generation),
                patch: build.patches.served,
            },
            None => ViewAggregates {
                schema: Arc::clone(&defined_schema),
                overlay: aggregation.overlay,
                patch: Revision(0),
            },
        };
        let feed = build.and_then(|(_, build)| {
            let stream = registry.stored_view(view.stream_id()?)?;
            let state = stream.stream.as_ref()?;
            Some(StreamFeed {
                stream: Arc::clone(stream),
                build: build.clone(),
                loads: state.timeline_at(build.loads_revision()),
                patch_loads: build.patches.unserved().map(|cut| state.timeline_at(cut)),
                key_fields: view.find_key_fields(entity)?,
                field_program: aggregation
                    .events
                    .compile(&build.expressions)
                    .expect("the planner has checked it"),
                withheld_features: view.list_features_reading(
                    &build.overdue_fields,
                    &build.computations,
                    &build.expressions,
                    entity,
                ),
            })
        });
        let mut event_fields = FeatureTable::for_events(view, &aggregation.events.fields);
        if view.private_stream_id().is_some() {
            event_fields.hide_names_of(&entity.keys);
        }
        Self { definition: aggregation.clone(), stored, defined_schema, feed, event_fields }
    }
}
