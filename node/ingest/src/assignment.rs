//! Decides which partitions of which topics this node reads, and where it starts. Pure.
//!
//! A partition belongs to a shard of the region, and the shard's primary reads it. Readers thus
//! move with their shards. Hashing partitions over the nodes would need a second mechanism that
//! decides which nodes are alive, and that fences replaced readers.

use crate::{record::ViewFeature, topic::TopicDescription};
use datapath::write::writer::ReaderToken;
use proto::{
    event_stream::KafkaOffsets,
    id::{RegionId, RowSetId, SchemaVersion, SourceId, SourcePartition},
    injected_bug::{BugInjection, InjectedBug},
    name::Name,
    time::EventTime,
    types::{FeatureType, ScalarType},
};
use raft::placement::{
    Placement,
    source::{EventPass, SourceCheckpoint, SourceState, TopicIdentity},
};
use registry::{
    Catalog,
    aggregation::{EventField, EventsStart},
    catalog::CatalogView,
    source::{Source, SourceStart, ViewSourceDefinition},
    state::Feature,
};
use replication::PrimaryId;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// A source with the views that it feeds. If any of this changes, its readers start again.
#[derive(Debug, Clone, PartialEq)]
pub struct SourceReadPlan {
    pub source: Arc<Source>,
    pub project: Name,
    pub views: Vec<FedView>,
}

/// A view of rows or a stream that a source feeds.
#[derive(Debug, Clone, PartialEq)]
pub struct FedView {
    /// The row set to which the records are written.
    pub id: RowSetId,
    /// `name@version`.
    pub label: String,
    /// The name in messages, such as `view popularity@1` or `stream activity`.
    pub object_name: String,
    /// What messages call it: `view` or `stream`.
    pub kind_name: &'static str,
    pub schema: SchemaVersion,
    /// For a stream: the fields without which it skips a record. They are among `features` too.
    pub keys: Vec<(String, ScalarType)>,
    /// The features, in the order of their ids.
    pub features: Vec<ViewFeature>,
    pub mapping: ViewSourceDefinition,
    /// Set for a stream: the time of its first events. Their fields take the place of `features`.
    pub events_since: Option<EventTime>,
    /// Whether the stream has an `event_id`, which decides where its records go.
    pub has_event_ids: bool,
}

/// The last records of a source in the history, by the row set of each stream.
pub type ArchivedOffsets<'a> = BTreeMap<RowSetId, Vec<&'a KafkaOffsets>>;

impl SourceReadPlan {
    /// Whether the records are events. A source never feeds both events and rows.
    pub fn has_events(&self) -> bool {
        self.views.iter().any(|view| view.events_since.is_some())
    }

    /// Whether the source must not be read, because the registry does not say yet where it begins.
    pub fn awaits_first_offsets(&self, catalog: &Catalog) -> bool {
        self.source.lacks_first_offsets() && catalog.registry().has_safe_defaults()
    }

    /// The timestamp before which records are skipped. Only a replay of rows can reach back beyond
    /// the source's start.
    pub fn earliest_millis(&self, state: &SourceState) -> u64 {
        let start_millis = match self.source.settings.start {
            SourceStart::Earliest | SourceStart::Latest => 0,
            SourceStart::At(_) => self.source.start_millis().unwrap_or(0),
        };
        let replay = state.replay.filter(|_| !self.has_events());
        replay.map_or(start_millis, |replay| replay.from_millis.min(start_millis))
    }

    /// Whether the source must not be read, because one of its streams does not know yet which
    /// records it has, or which keys were deleted.
    pub fn awaits_recovery(&self, catalog: &Catalog, placement: &Placement) -> bool {
        let registry = catalog.registry();
        self.views.iter().filter_map(|view| catalog.view(view.id)).any(|view| {
            let Some(stream) = &view.definition.stream else {
                return view.definition.is_unconverted();
            };
            let rules = registry.erasure_rules(&view.definition);
            if stream.is_importing()
                || rules.iter().any(|rule| rule.list.is_inheriting)
                || stream.ids.as_ref().is_some_and(|ids| ids.awaits_offsets_in(self.source.region))
            {
                return true;
            }
            // If the source has moved here, only the heir of its earlier region may know its last
            // records.
            let heir = registry.builder_of(&view.definition, self.source.value_region);
            let is_heir_recovering = heir.is_some_and(|heir| {
                let recovered_from = stream.recoveries.get(&heir).map(|last| last.disrupted_at);
                registry.regions[&heir].state.accepts_writes()
                    && recovered_from.unwrap_or_default() != stream.disrupted_at
            });
            is_heir_recovering || stream.needs_recovery(self.source.region, placement.losses())
        })
    }

    /// The archived records of each stream, which need not be read again. A stream that replays
    /// Kafka is left out, because its views need those records too.
    pub fn archived_offsets<'a>(&self, catalog: &'a Catalog) -> ArchivedOffsets<'a> {
        self.views
            .iter()
            .filter_map(|view| Some((view.id, catalog.view(view.id)?.definition.stream.as_ref()?)))
            .filter(|(_, stream)| !stream.replays_kafka_in(self.source.region))
            .map(|(id, stream)| (id, stream.archived_offsets(self.source.id).collect()))
            .collect()
    }

    /// Whether a reader continues at its checkpoint after a data loss. Without a history, a stream with
    /// ids or lookup fields could count records twice if it read them again.
    pub fn skips_replay(&self, catalog: &Catalog) -> bool {
        self.views.iter().all(|view| {
            let stream = catalog.view(view.id).and_then(|view| view.definition.stream.as_ref());
            let region = self.source.region;
            stream.is_some_and(|stream| {
                stream.has_recovered_without_history(region) && !stream.replays_kafka_in(region)
            })
        })
    }

    /// The streams for which no record that has been read by `now` can be an event.
    pub fn future_views(&self, now: EventTime, catalog: &Catalog) -> BTreeSet<RowSetId> {
        let latest = now.plus(catalog.max_future() + catalog.max_offset());
        self.views
            .iter()
            .filter(|view| view.events_since > Some(latest))
            .map(|view| view.id)
            .collect()
    }
}

impl FedView {
    fn new(view: &CatalogView, mut mapping: ViewSourceDefinition) -> Self {
        let events = view.definition.events();
        let mut keys = view.entity.keys.as_slice();
        if view.is_stream() {
            keys = view.definition.required_keys();
            mapping.features.extend(mapping.keys.clone());
        }
        let to_feature = |feature: &Feature| ViewFeature {
            name: feature.name.to_string(),
            ty: feature.ty(),
            former_names: feature.former_names().map(Name::to_string).collect(),
            is_deprecated: feature.deprecated,
            is_computed: false,
        };
        let field_to_feature = |field: &EventField| ViewFeature {
            is_computed: field.is_derived(),
            ..ViewFeature::new(field.name.as_str(), FeatureType::Scalar(field.ty))
        };
        let (features, events_since) = match events {
            None => (view.definition.features.iter().map(to_feature).collect(), None),
            Some(events) => {
                let since = events.since.map_or_default(EventsStart::event_time);
                (events.fields.iter().map(field_to_feature).collect(), Some(since))
            }
        };
        Self {
            id: view.row_set,
            label: view.definition.label(),
            object_name: view.definition.object_name(),
            kind_name: view.definition.kind_name(),
            schema: view.definition.schema,
            keys: keys.iter().map(|key| (key.name.to_string(), key.ty)).collect(),
            features,
            mapping,
            events_since,
            has_event_ids: view.definition.event_ids().is_some(),
        }
    }
}

/// The sources that a region reads. There are none while a backup is restored. A source that feeds
/// no view is not read, so that the first view gets all its records. It only finds its first offsets.
pub fn plan_sources(
    catalog: &Catalog,
    region: RegionId,
    bug: BugInjection,
) -> BTreeMap<SourceId, SourceReadPlan> {
    let registry = catalog.registry();
    registry
        .sources
        .values()
        .filter(|source| {
            source.region == region || bug.has(InjectedBug::SourceReadInSeveralRegions)
        })
        .filter(|_| registry.restore_progress.is_none())
        .map(|source| (source.id, plan_source(catalog, source)))
        .filter(|(_, plan)| !plan.views.is_empty() || plan.awaits_first_offsets(catalog))
        .collect()
}

/// Finds the views that a source feeds.
pub fn plan_source(catalog: &Catalog, source: &Arc<Source>) -> SourceReadPlan {
    let fed_view =
        |view: &Arc<CatalogView>| Some(FedView::new(view, view.definition.mapping(source)?));
    SourceReadPlan {
        source: Arc::clone(source),
        project: catalog.registry().projects[&source.project].clone(),
        views: catalog.current_views().filter_map(fed_view).collect(),
    }
}

/// A partition that this node reads. If any of this changes, a new reader starts at the checkpoint.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PartitionAssignment {
    /// The right to read the partition.
    pub token: ReaderToken,
    pub topic: TopicIdentity,
    /// The number of the newest replay that was requested; 0 for none.
    pub replay: u32,
    /// Set if the records are events.
    pub events: Option<EventPass>,
}

impl PartitionAssignment {
    /// Identifies the topic in the offsets that shards and streams store.
    pub fn topic_hash(&self) -> u32 {
        self.topic.hash()
    }

    /// Whether the fencing token is still current.
    pub fn is_current(
        &self,
        placement: &Placement,
        source: SourceId,
        partition: SourcePartition,
    ) -> bool {
        placement.reader_of_source(source, partition).is_some_and(|(_, config)| {
            (config.incarnation, config.epoch) == (self.token.incarnation, self.token.epoch)
        })
    }
}

/// Lists the partitions that a primary reads, unless the source is paused.
pub fn assign_partitions(
    placement: &Placement,
    own_id: PrimaryId,
    plan: &SourceReadPlan,
    topic: &TopicDescription,
) -> BTreeMap<SourcePartition, PartitionAssignment> {
    let source = plan.source.id;
    let events = plan.has_events().then(|| EventPass {
        views: plan.views.iter().map(|view| view.id).collect(),
        incarnations: placement.incarnations(),
    });
    let state = placement.sources.get(&source);
    let replay = state.and_then(|state| state.replay);
    let assign = |partition| {
        let (shard, config) = placement.reader_of_source(source, partition)?;
        let is_own = (config.primary.node, config.process_run) == (own_id.node, own_id.process_run);
        let assignment = PartitionAssignment {
            token: ReaderToken { shard, incarnation: config.incarnation, epoch: config.epoch },
            events: events.clone(),
            topic: topic.identity.clone(),
            replay: replay.map_or(0, |replay| replay.number),
        };
        is_own.then_some((partition, assignment))
    };
    let partitions = (0..topic.partitions).map(SourcePartition);
    partitions.filter_map(assign).collect()
}

/// Where the reader of a partition starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StartPosition {
    /// At the checkpoint.
    Offset(u64),
    /// At the first record that the topic still has.
    Beginning,
    /// At the first record of this time or later, but at this offset at the latest.
    Time { millis: u64, latest_offset: Option<u64> },
}

impl StartPosition {
    /// The position from which a reader gets all records of both positions.
    fn earliest(self, other: Self) -> Self {
        match (self, other) {
            (Self::Beginning, _) | (_, Self::Beginning) => Self::Beginning,
            (Self::Offset(one), Self::Offset(other)) => Self::Offset(one.min(other)),
            (Self::Time { millis, latest_offset }, Self::Offset(offset))
            | (Self::Offset(offset), Self::Time { millis, latest_offset }) => {
                let offset = latest_offset.map_or(offset, |latest| latest.min(offset));
                Self::Time { millis, latest_offset: Some(offset) }
            }
            (
                Self::Time { millis, latest_offset },
                Self::Time { millis: other_millis, latest_offset: other_offset },
            ) => Self::Time {
                millis: millis.min(other_millis),
                latest_offset: latest_offset.into_iter().chain(other_offset).min(),
            },
        }
    }
}

/// Decides where the reader of a partition starts: at the earliest record that any of its views and
/// streams needs. `start_millis` is [`Source::start_millis`].
pub fn start_position(
    state: &SourceState,
    partition: SourcePartition,
    assignment: &PartitionAssignment,
    start_millis: Option<u64>,
    future_views: &BTreeSet<RowSetId>,
    archived: &ArchivedOffsets<'_>,
) -> StartPosition {
    let without_archive = |assignment: &PartitionAssignment| {
        start_without_archive(state, partition, assignment, start_millis, future_views)
    };
    let Some(pass) = &assignment.events else { return without_archive(assignment) };
    let starts = pass.views.difference(future_views).map(|view| {
        let events = Some(EventPass { views: [*view].into(), incarnations: pass.incarnations });
        let of_view = PartitionAssignment { events, ..assignment.clone() };
        let offsets = archived.get(view).into_iter().flatten().copied();
        start_after_archive(state, partition, &of_view, offsets)
            .unwrap_or_else(|| without_archive(&of_view))
    });
    starts.reduce(StartPosition::earliest).unwrap_or_else(|| without_archive(assignment))
}

/// Finds the start from the checkpoints, the requested replay and the source's own start.
///
/// A topic that was deleted and created again has the same name and another id. Its records are all
/// new, and an offset of the old topic would skip some of them without an error.
///
/// Events are read from the source's start after a data loss, and for a new view that is not among the
/// `future_views`. The primaries skip those that they have. No replay of events begins earlier, because those records would count
/// only for keys without later ones.
fn start_without_archive(
    state: &SourceState,
    partition: SourcePartition,
    assignment: &PartitionAssignment,
    start_millis: Option<u64>,
    future_views: &BTreeSet<RowSetId>,
) -> StartPosition {
    let same_name = |checkpoint: &&SourceCheckpoint| checkpoint.topic.name == assignment.topic.name;
    let checkpoint = state.checkpoints.get(&partition).filter(same_name);
    let resumable = checkpoint.filter(|checkpoint| checkpoint.topic.id == assignment.topic.id);
    let first_millis = start_millis.filter(|_| assignment.events.is_some()).unwrap_or(0);
    if let Some(checkpoint) = resumable
        && let Some(pass) = &assignment.events
        && !checkpoint.events.as_ref().is_some_and(|earlier| pass.continues(earlier, future_views))
    {
        let latest_offset = Some(checkpoint.next_offset);
        return start_millis.map_or(StartPosition::Beginning, |millis| StartPosition::Time {
            millis,
            latest_offset,
        });
    }
    let replay_millis = state.replay.map(|replay| replay.from_millis.max(first_millis));
    let began_replay = |checkpoint: &SourceCheckpoint| checkpoint.replay == assignment.replay;
    if let Some(millis) = replay_millis
        && let Some(checkpoint) = checkpoint.filter(|checkpoint| !began_replay(checkpoint))
    {
        return StartPosition::Time {
            millis,
            latest_offset: resumable.map(|_| checkpoint.next_offset),
        };
    }
    if let Some(checkpoint) = resumable {
        return StartPosition::Offset(checkpoint.next_offset);
    }
    let was_added = state
        .checkpoints
        .values()
        .filter(same_name)
        .any(|other| other.known_partitions <= partition.0);
    match start_millis.filter(|_| checkpoint.is_none() && !was_added) {
        None => StartPosition::Beginning,
        Some(millis) => StartPosition::Time {
            millis: replay_millis.map_or(millis, |replay_millis| replay_millis.min(millis)),
            latest_offset: None,
        },
    }
}

/// Where the reader of a stream can start if a data loss, a restore, a move or a conversion has
/// left it without a valid checkpoint. The primaries would skip all earlier records, because the
/// history has them.
fn start_after_archive<'a>(
    state: &SourceState,
    partition: SourcePartition,
    assignment: &PartitionAssignment,
    archived: impl IntoIterator<Item = &'a KafkaOffsets>,
) -> Option<StartPosition> {
    let can_resume = state.checkpoints.get(&partition).is_some_and(|checkpoint| {
        let passes = assignment.events.as_ref().zip(checkpoint.events.as_ref());
        checkpoint.topic == assignment.topic
            && passes.is_some_and(|(pass, earlier)| pass.continues(earlier, &BTreeSet::new()))
    });
    if can_resume {
        return None;
    }
    let records = archived.into_iter().filter_map(|offsets| offsets.0.get(&partition));
    let of_topic = records.filter(|record| record.topic == assignment.topic_hash());
    of_topic.map(|record| record.offset + 1).max().map(StartPosition::Offset)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proto::{
        event_stream::KafkaOffset,
        id::{Epoch, Incarnation, ShardId},
    };
    use raft::placement::source::SourceReplay;

    fn topic(id: &str) -> TopicIdentity {
        TopicIdentity { name: "activity".into(), id: id.into() }
    }

    /// Where partition 1 of topic `a` starts, after partition 0 and these checkpoints.
    fn start(
        checkpoints: &[(u32, SourceCheckpoint)],
        replay: Option<SourceReplay>,
    ) -> StartPosition {
        start_of_pass(checkpoints, replay, None)
    }

    fn start_of_pass(
        checkpoints: &[(u32, SourceCheckpoint)],
        replay: Option<SourceReplay>,
        events: Option<EventPass>,
    ) -> StartPosition {
        let checkpoints = checkpoints.iter();
        let state = SourceState {
            replay,
            checkpoints: checkpoints
                .map(|(partition, checkpoint)| (SourcePartition(*partition), checkpoint.clone()))
                .collect(),
            ..SourceState::default()
        };
        let assignment = PartitionAssignment {
            token: ReaderToken { shard: ShardId(1), incarnation: Incarnation(1), epoch: Epoch(1) },
            events,
            topic: topic("a"),
            replay: replay.map_or(0, |replay| replay.number),
        };
        // View 7 begins in the future. Streams 40 and 90 have archived the records before the
        // offsets 40 and 90.
        let partition = SourcePartition(1);
        let offsets = [39, 89].map(|offset| {
            let record = KafkaOffset { topic: assignment.topic_hash(), offset };
            KafkaOffsets([(partition, record)].into())
        });
        let archived = [(RowSetId(40), vec![&offsets[0]]), (RowSetId(90), vec![&offsets[1]])];
        let future_views = [RowSetId(7)].into();
        start_position(&state, partition, &assignment, Some(9_000), &future_views, &archived.into())
    }

    fn checkpoint(topic_id: &str, known_partitions: u32) -> SourceCheckpoint {
        SourceCheckpoint {
            read_mark: None,
            key_checks: Default::default(),
            seen_features: Default::default(),
            whole_rows: Default::default(),
            events: None,
            topic: topic(topic_id),
            next_offset: 70,
            replay: 0,
            known_partitions,
        }
    }

    #[test]
    fn reader_continues_at_the_checkpoint_and_reads_new_topics_and_partitions_completely() {
        let configured = StartPosition::Time { millis: 9_000, latest_offset: None };
        assert_eq!(start(&[], None), configured);
        assert_eq!(start(&[(0, checkpoint("a", 2))], None), configured);
        let resumed = start(&[(1, checkpoint("a", 2))], None);
        assert_eq!(resumed, StartPosition::Offset(70));
        let created_again = start(&[(1, checkpoint("b", 2))], None);
        assert_eq!(created_again, StartPosition::Beginning);
        let added_partition = start(&[(0, checkpoint("a", 1))], None);
        assert_eq!(added_partition, StartPosition::Beginning);
    }

    #[test]
    fn events_are_read_from_the_start_after_a_data_loss_or_for_other_views_and_never_from_earlier()
    {
        let pass = |views: &[u32], incarnations| {
            Some(EventPass { views: views.iter().copied().map(RowSetId).collect(), incarnations })
        };
        let saved = [(1, SourceCheckpoint { events: pass(&[1, 3], 8), ..checkpoint("a", 2) })];
        let from_start = StartPosition::Time { millis: 9_000, latest_offset: Some(70) };
        assert_eq!(start_of_pass(&saved, None, pass(&[3, 7], 8)), StartPosition::Offset(70));
        assert_eq!(start_of_pass(&saved, None, pass(&[3, 5], 8)), from_start);
        assert_eq!(start_of_pass(&saved, None, pass(&[1, 3], 9)), from_start);
        assert_eq!(start_of_pass(&saved, None, pass(&[5], 8)), from_start);
        assert_eq!(start_of_pass(&[(1, checkpoint("a", 2))], None, pass(&[5], 8)), from_start);
        let replay = Some(SourceReplay { number: 1, from_millis: 5_000 });
        assert_eq!(start_of_pass(&saved, replay, pass(&[1, 3], 8)), from_start);
    }

    #[test]
    fn stream_continues_after_the_archived_records_of_its_topic_unless_its_checkpoint_is_valid() {
        let partition = SourcePartition(1);
        let pass = |incarnations| Some(EventPass { views: [RowSetId(1)].into(), incarnations });
        let assignment = |topic_id, incarnations| PartitionAssignment {
            token: ReaderToken { shard: ShardId(1), incarnation: Incarnation(1), epoch: Epoch(1) },
            events: pass(incarnations),
            topic: topic(topic_id),
            replay: 0,
        };
        let archived = [40, 30].map(|offset| {
            let record = KafkaOffset { topic: assignment("a", 8).topic_hash(), offset };
            KafkaOffsets([(partition, record)].into())
        });
        let saved = SourceCheckpoint { events: pass(8), ..checkpoint("a", 2) };
        let state =
            SourceState { checkpoints: [(partition, saved)].into(), ..SourceState::default() };
        let find = |assignment| start_after_archive(&state, partition, &assignment, &archived);
        assert_eq!(find(assignment("a", 8)), None);
        assert_eq!(find(assignment("a", 9)), Some(StartPosition::Offset(41)));
        assert_eq!(find(assignment("b", 9)), None);
    }

    #[test]
    fn reader_of_several_streams_starts_at_the_earliest_record_that_one_of_them_needs() {
        let pass = |views: &[u32], incarnations| {
            Some(EventPass { views: views.iter().copied().map(RowSetId).collect(), incarnations })
        };
        let find = |saved, wanted| {
            let saved = SourceCheckpoint { events: saved, ..checkpoint("a", 2) };
            start_of_pass(&[(1, saved)], None, wanted)
        };
        // Stream 40 takes the place of row set 1, while stream 3 keeps its checkpoint at offset 70.
        assert_eq!(find(pass(&[1, 3], 8), pass(&[3, 40], 8)), StartPosition::Offset(40));
        assert_eq!(find(pass(&[1, 3], 8), pass(&[3, 90], 8)), StartPosition::Offset(70));
        assert_eq!(find(pass(&[3, 40], 8), pass(&[7, 40], 8)), StartPosition::Offset(70));
        // After a data loss, the checkpoint is valid for none of them.
        assert_eq!(find(pass(&[40, 90], 8), pass(&[7, 40, 90], 9)), StartPosition::Offset(40));
        let from_start = StartPosition::Time { millis: 9_000, latest_offset: Some(40) };
        assert_eq!(find(pass(&[3, 40], 8), pass(&[3, 40], 9)), from_start);
    }

    #[test]
    fn replay_begins_once_and_never_skips_records() {
        let replay = Some(SourceReplay { number: 1, from_millis: 5_000 });
        let expected = StartPosition::Time { millis: 5_000, latest_offset: Some(70) };
        assert_eq!(start(&[(1, checkpoint("a", 2))], replay), expected);
        let without_checkpoint = StartPosition::Time { millis: 5_000, latest_offset: None };
        assert_eq!(start(&[], replay), without_checkpoint);
        let mut replayed = checkpoint("a", 2);
        replayed.replay = 1;
        assert_eq!(start(&[(1, replayed)], replay), StartPosition::Offset(70));
    }
}
