//! A view in the catalog: its definition, its kind, and one stored set of its rows.

use super::FeatureTable;
use crate::{
    aggregation::{Aggregation, ViewAggregates},
    duration::HumanDuration,
    erasure_list::ErasureList,
    generation::{Generations, being_replaced_error},
    state::{Entity, Registry, View},
};
use proto::{
    id::{RegionId, RowSetId, SchemaVersion, ViewId},
    reason::RequestError,
    schema::RowSchema,
    time::EventTime,
};
use std::{collections::BTreeSet, sync::Arc, time::Duration};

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
}

/// What only an aggregate view has.
#[derive(Debug)]
pub struct AggregateView {
    pub definition: Aggregation,
    /// How the totals are stored and read.
    pub stored: ViewAggregates,
    pub event_fields: FeatureTable,
    /// The older views with the same name and entity. Some may have been dropped since.
    pub earlier_versions: Vec<ViewId>,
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
        let (kind, feature_schema) = match &definition.aggregation {
            None => (ViewKind::Rows, definition.row_schema(row_set, definition.schema)),
            Some(aggregation) => {
                let aggregate = AggregateView::new(registry, definition, aggregation);
                let schema = aggregate.stored.schema.feature_schema(row_set, definition.schema);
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
            schemas: definition.row_schemas(row_set).collect(),
        }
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
            && self.erasure_list.as_ref() == registry.erasure_list(entity)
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
        }
    }

    /// For code that only concerns aggregate views. Other code matches [`Self::kind`].
    pub fn as_aggregate(&self) -> Option<&AggregateView> {
        match &self.kind {
            ViewKind::Rows => None,
            ViewKind::Aggregate(aggregate) => Some(aggregate),
        }
    }

    /// The second row set that a reader of a key needs, if the view has one.
    pub fn overlay(&self) -> Option<RowSetId> {
        self.as_aggregate().map(|aggregate| aggregate.stored.overlay)
    }

    pub const fn is_erasure_list(&self) -> bool {
        self.row_set.is_erasure_list()
    }

    /// Whether tombstones of this view may know erasures that no list has, which is so during an upgrade from
    /// release 0.2.0. Those of aggregate views never count, because there a deletion looks like an erasure.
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
    /// because events are archived with the view's other row set.
    pub fn history(&self) -> Option<Duration> {
        self.definition.history().filter(|_| !self.is_overlay())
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
        Some(self.generations.as_ref()?.replacement?.generation)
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
    fn new(registry: &Registry, view: &View, aggregation: &Aggregation) -> Self {
        let schema = view.aggregate_schema().ok().flatten().expect("the planner has checked it");
        let defined = registry.views.range(..view.id).map(|(_, older)| older);
        let removed = registry.removed_views.range(..view.id).map(|(_, removed)| &removed.view);
        Self {
            definition: aggregation.clone(),
            stored: ViewAggregates { schema: Arc::new(schema), overlay: aggregation.overlay },
            event_fields: FeatureTable::for_events(view, &aggregation.events.fields),
            earlier_versions: defined
                .chain(removed)
                .filter(|older| older.entity == view.entity && older.name == view.name)
                .map(|older| older.id)
                .collect(),
        }
    }
}
