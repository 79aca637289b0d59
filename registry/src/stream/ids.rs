//! The ids of a stream's events, and how long they are kept.
//!
//! The cutoff trails the slowest source by `max_late`. Events from before it are rejected, because their
//! ids may be forgotten. The ids themselves are dropped one step later, so that two regions that
//! accept an event just before the cutoff passes it still find each other's copy.

use super::{Stream, load::Load};
use crate::{
    duration::{DurationLimit, HumanDuration},
    state::{Entity, Feature, Registry, View},
};
use proto::{
    event_stream::{KafkaOffsets, PARTITION_COUNT},
    id::{FeatureId, RegionId, Revision, RowSetId, SchemaVersion, SourceId, ViewId},
    name::Name,
    time::EventTime,
    types::{FeatureType, ScalarType},
};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

pub const DEFAULT_MAX_LATE: HumanDuration = HumanDuration::days(1);
/// The cutoff rises in this many steps for each `max_late`, since each step reaches every node.
pub const STEPS_PER_MAX_LATE: u32 = 16;
const MIN_STEP: Duration = Duration::from_secs(1);

/// What only a stream with an `event_id` has.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct EventIds {
    pub field: FeatureId,
    pub max_late: HumanDuration,
    /// The revision that last changed `max_late`, or 0. Earlier totals may count other copies than
    /// the history does now.
    pub max_late_changed_at: Revision,
    /// Has a row for each id, in the shard of the id's partition.
    pub row_set: RowSetId,
    /// The revision that gave the stream its id. The Kafka records in chunks of this revision and
    /// later ones were sent to the partitions of their ids.
    pub since: Revision,
    /// When that was, in milliseconds since 1970. It is 0 if the stream has always had its id.
    pub since_millis: u64,
    pub cutoff: EventTime,
    /// The previous cutoff, and the expiry watermark of `row_set`.
    pub dropped_before: EventTime,
    /// The last Kafka records that the stream took before it had an id. A reader that repeats them
    /// now sends them to other partitions, which know neither their offsets nor their ids.
    pub earlier_offsets: BTreeMap<SourceId, KafkaOffsets>,
    /// The partitions whose offsets `earlier_offsets` still lacks. A region's sources wait for them.
    pub unreported_partitions: BTreeMap<RegionId, BTreeSet<u8>>,
}

impl EventIds {
    /// Whether two events with the same id and these times are copies of each other. The history
    /// remembers all ids, and must not merge events that lookups have counted separately.
    pub fn are_copies(&self, one: EventTime, other: EventTime) -> bool {
        one.min(other).plus(self.max_late.duration()) >= one.max(other)
    }

    /// The cutoff once all regions have all events through a time, unless it is too small a step.
    pub fn next_cutoff(&self, complete_through: EventTime) -> Option<EventTime> {
        let max_late = self.max_late.duration();
        let cutoff = complete_through.minus(max_late);
        let step = (max_late / STEPS_PER_MAX_LATE).max(MIN_STEP);
        (cutoff >= self.cutoff.plus(step)).then_some(cutoff)
    }

    /// Whether the history now counts other copies than a build that began at a revision.
    pub(super) fn has_other_rule_than(&self, build: Revision, loads: &[Load]) -> bool {
        let has_loaded_duplicates =
            build < self.since && loads.iter().any(|load| load.counts_at(build));
        has_loaded_duplicates || build < self.max_late_changed_at
    }

    pub fn awaits_offsets_in(&self, region: RegionId) -> bool {
        self.unreported_partitions.contains_key(&region)
    }

    /// Returns whether the cutoff has risen.
    pub(super) fn raise_cutoff(&mut self, complete_through: EventTime) -> bool {
        let Some(cutoff) = self.next_cutoff(complete_through) else { return false };
        self.dropped_before = std::mem::replace(&mut self.cutoff, cutoff);
        true
    }

    /// Returns whether the report was still needed. A later one could include records with ids.
    pub(super) fn record_earlier_offsets(
        &mut self,
        region: RegionId,
        partitions: &BTreeSet<u8>,
        offsets: BTreeMap<SourceId, KafkaOffsets>,
    ) -> bool {
        let Some(unreported) = self.unreported_partitions.get_mut(&region) else { return false };
        *unreported = &*unreported - partitions;
        if unreported.is_empty() {
            self.unreported_partitions.remove(&region);
        }
        for (source, offsets) in offsets {
            self.earlier_offsets.entry(source).or_default().0.extend(offsets.0);
        }
        true
    }

    /// Describes the ids as a view, so that stores and backups need to know nothing about them.
    pub(crate) fn to_view(&self, stream: &View, entity: &Entity) -> View {
        let name = |text| Name::new(text).expect("it is a valid name");
        let types = vec![(SchemaVersion(1), FeatureType::Scalar(ScalarType::Bytes))];
        let mut view = View {
            features: vec![Feature::for_internal_use(name("copy"), types)],
            residency: stream.residency,
            expiry_watermark: self.dropped_before,
            revisions: stream.revisions,
            ..View::without_features(ViewId(self.row_set.0), name("event_ids"), entity)
        };
        view.settings.history = DurationLimit::Unlimited;
        view
    }
}

impl Stream {
    /// The name of the `event_id`.
    pub fn id_field(&self) -> Option<&Name> {
        Some(&self.events.fields[usize::from(self.ids.as_ref()?.field.0)].name)
    }
}

impl View {
    /// Set for a stream with an `event_id`.
    pub fn event_ids(&self) -> Option<&EventIds> {
        self.stream.as_ref()?.ids.as_ref()
    }

    /// The time before which a stream with ids rejects live events at `now`. Without sources,
    /// nothing but the clock holds it back.
    pub fn id_cutoff(&self, now: EventTime) -> Option<EventTime> {
        let ids = self.event_ids()?;
        if self.sources().next().is_some() {
            return Some(ids.cutoff);
        }
        Some(ids.cutoff.max(now.minus(ids.max_late.duration())))
    }
}

impl Registry {
    /// Gives ids to a stream that has already read the sources in `topics`.
    pub(crate) fn new_event_ids(
        &mut self,
        field: FeatureId,
        topics: &BTreeMap<String, SourceId>,
    ) -> EventIds {
        let sources = topics.values().filter_map(|source| self.sources.get(source));
        let unreported_partitions =
            sources.map(|source| (source.region, (0..PARTITION_COUNT).collect())).collect();
        EventIds {
            field,
            max_late: DEFAULT_MAX_LATE,
            max_late_changed_at: Revision(0),
            row_set: self.next_ids.take_row_set(),
            since: self.next_revision(),
            since_millis: 0,
            cutoff: EventTime::default(),
            dropped_before: EventTime::default(),
            earlier_offsets: BTreeMap::new(),
            unreported_partitions,
        }
    }
}
