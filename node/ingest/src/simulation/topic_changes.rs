//! Where a source begins, and what it does when Kafka deletes or truncates records.

use super::{DEFINITIONS, LAST_MESSAGES, QuietRegion, new_record};
use crate::{
    FactRecorder as _, SourceConnector,
    assignment::plan_source,
    losses::{FoundLosses, find_losses},
    topic::{MemoryTopics, TopicRecord},
    wait_for_first_offsets,
};
use proto::{
    format::ClusterFormat,
    id::{RegionId, SourcePartition},
    row::CellValue,
};
use raft::placement::{
    PlacementCommand,
    source::{
        CheckpointUpdate, SourceCheckpoint, SourceCommand, SourcePause, SourceState, TopicIdentity,
    },
};
use registry::{
    Catalog,
    source::{
        Source,
        positions::{TopicFact, TopicLosses},
    },
    testing::catalog_in_format,
};
use std::{collections::BTreeSet, ops::Range, sync::Arc, time::Duration};
use tokio::time::sleep;

pub(super) const PARTITION: SourcePartition = SourcePartition(0);
/// The time at which each test begins, and applies its source.
pub(super) const NOW_MILLIS: i64 = 1_795_000_000_000;

/// Each record has a key of its own, so that no record hides another.
pub(super) fn publish(topics: &MemoryTopics, numbers: Range<u64>, timestamp_millis: i64) {
    for number in numbers {
        let timestamp_millis = Some(timestamp_millis);
        let record = TopicRecord { timestamp_millis, ..new_record(number, number) };
        topics.publish("activity", PARTITION, record).unwrap();
    }
}

pub(super) fn new_topic() -> MemoryTopics {
    let topics = MemoryTopics::default();
    topics.create("activity", 1);
    topics
}

pub(super) async fn start(topics: &MemoryTopics, start: &str) -> QuietRegion {
    let definitions =
        DEFINITIONS.replace("topic: activity", &format!("topic: activity, start: {start}"));
    let catalog = catalog_in_format(ClusterFormat::SAFE_DEFAULTS, &["eu"], &definitions);
    let mut registry = catalog.registry().clone();
    for source in registry.sources.values_mut() {
        Arc::make_mut(source).topic_since_millis = Some(NOW_MILLIS.cast_unsigned());
    }
    let catalog = Catalog::from_registry(&registry, &catalog);
    let quiet = QuietRegion::start_with(topics.clone(), catalog);
    sleep(LAST_MESSAGES).await;
    quiet
}

impl QuietRegion {
    pub(super) fn source(&self) -> Arc<Source> {
        Arc::clone(self.catalogs.borrow().registry().sources.values().next().unwrap())
    }

    pub(super) fn state(&self) -> Arc<SourceState> {
        Arc::clone(&self.region.placements(0).borrow().sources[&self.source().id])
    }

    async fn operate(&self, command: SourceCommand) {
        self.region.apply(PlacementCommand::ChangeSource { source: self.source().id, command });
        sleep(LAST_MESSAGES).await;
    }

    async fn resume(&self) {
        self.operate(SourceCommand::Resume { accepted_refusals: [].into() }).await;
    }

    /// Does what `atoll ingest resume` does after a loss.
    pub(super) async fn accept_losses(&self) -> TopicLosses {
        let connector = SourceConnector {
            region: RegionId(1),
            settings: Arc::new(super::NoKafka),
            topics: Arc::new(self.topics.clone()),
            catalogs: self.catalogs.subscribe(),
            clock: Arc::new(super::PausedClock(tokio::time::Instant::now())),
            dead_letter_retention: kafka::retention::TopicRetention::from_millis(0),
        };
        let source = self.source();
        let plan = plan_source(&self.catalogs.borrow(), &source);
        let topic = connector.open_topic(&plan).unwrap();
        let losses = find_losses(&*topic, &source, &self.state()).await.unwrap();
        let FoundLosses { topic_id, found } = losses.unwrap();
        let fact = TopicFact::Losses(found.losses.clone());
        self.catalogs.record(source.id, topic_id, fact).await.unwrap();
        self.resume().await;
        found
    }

    #[track_caller]
    fn assert_stopped(&self, words: &str) {
        let pause = self.state().pause.clone();
        let has_words =
            matches!(&pause, Some(SourcePause::Refused { reason }) if reason.contains(words));
        assert!(has_words, "{pause:?}");
    }

    /// The numbers of the written records, each as often as it was written.
    fn written_numbers(&self) -> Vec<u64> {
        let catalog = Arc::clone(&self.catalogs.borrow());
        let view = catalog.views().find(|view| view.definition.label() == "log@1").unwrap();
        let mut numbers = Vec::new();
        for row in self.region.rows_of(view.row_set) {
            for (_, cell) in row.content.cells().unwrap().to_values() {
                let CellValue::Value(bytes) = cell else { panic!("a cell has no value") };
                numbers.push(u64::from_le_bytes(bytes[..].try_into().unwrap()));
            }
        }
        numbers.sort_unstable();
        numbers
    }

    /// How long ago the partition had only records that are written.
    fn staleness(&self, seconds_since_start: Duration) -> Duration {
        let now = Duration::from_secs(100) + seconds_since_start;
        self.table.sources()[0].1.watermarks(now.as_micros() as u64, 0)[0].age
    }
}

#[tokio::test(start_paused = true)]
async fn source_stops_at_deleted_records_until_their_loss_is_accepted() {
    let began = tokio::time::Instant::now();
    let topics = new_topic();
    publish(&topics, 0..2, NOW_MILLIS - 7);
    let quiet = start(&topics, "earliest").await;
    assert!(quiet.staleness(began.elapsed()) <= Duration::from_secs(2));
    quiet.operate(SourceCommand::Pause).await;
    publish(&topics, 2..102, NOW_MILLIS);
    topics.keep_only("activity", PARTITION, 100..102);
    quiet.resume().await;
    quiet.assert_stopped("deleted those before offset 100");
    assert_eq!(quiet.written_numbers(), [0, 1]);
    assert!(quiet.staleness(began.elapsed()) >= LAST_MESSAGES);

    let found = quiet.accept_losses().await;
    assert_eq!(found.since_millis.cast_signed(), NOW_MILLIS - 7);
    assert_eq!(quiet.written_numbers(), [0, 1, 100, 101]);
    assert!(quiet.staleness(began.elapsed()) <= Duration::from_secs(2));

    quiet.operate(SourceCommand::Pause).await;
    publish(&topics, 102..104, NOW_MILLIS);
    topics.keep_only("activity", PARTITION, 103..104);
    quiet.resume().await;
    quiet.assert_stopped("deleted those before offset 103");
}

/// Offset 2 is deleted. It was a marker if the consumer group has passed it, and otherwise a record.
#[tokio::test(start_paused = true)]
async fn expired_marker_after_the_checkpoint_of_an_earlier_release_is_no_loss() {
    for (source_format, committed, is_lost) in [
        (ClusterFormat::EVENT_STREAMS, Some(3), false),
        (ClusterFormat::EVENT_STREAMS, Some(2), true),
        (ClusterFormat::EVENT_STREAMS, None, true),
        (ClusterFormat::SAFE_DEFAULTS, Some(3), true),
    ] {
        let catalog = catalog_in_format(source_format, &["eu"], DEFINITIONS);
        let mut registry = catalog.registry().clone();
        registry.format = ClusterFormat::SAFE_DEFAULTS;
        let topics = MemoryTopics::default();
        let quiet =
            QuietRegion::start_with(topics.clone(), Catalog::from_registry(&registry, &catalog));
        let source = quiet.source().id;
        let placement = Arc::clone(&quiet.region.placements(0).borrow());
        let (_, shard) = placement.reader_of_source(source, PARTITION).unwrap();
        let checkpoint = SourceCheckpoint {
            topic: TopicIdentity { name: "activity".into(), id: uuid::Uuid::nil().to_string() },
            next_offset: 2,
            replay: 0,
            known_partitions: 1,
            key_checks: Default::default(),
            seen_features: Default::default(),
            whole_rows: Default::default(),
            events: None,
            read_mark: None,
        };
        let fence = (shard.incarnation, shard.epoch);
        let checkpoints =
            vec![CheckpointUpdate { source, partition: PARTITION, fence, checkpoint }];
        quiet.region.apply(PlacementCommand::SaveCheckpoints { checkpoints });
        sleep(LAST_MESSAGES).await;

        topics.create_with_id("activity", 1, 0);
        publish(&topics, 0..4, NOW_MILLIS);
        topics.keep_only("activity", PARTITION, 3..4);
        if let Some(offset) = committed {
            topics.commit("activity", PARTITION, offset);
        }
        sleep(LAST_MESSAGES).await;
        if is_lost {
            quiet.assert_stopped("deleted those before offset 3");
        } else {
            assert_eq!((quiet.written_numbers(), &quiet.state().pause), (vec![3], &None));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn first_record_is_written_only_after_a_checkpoint() {
    let topics = new_topic();
    publish(&topics, 0..1, NOW_MILLIS);
    let catalog = catalog_in_format(ClusterFormat::SAFE_DEFAULTS, &["eu"], DEFINITIONS);
    let quiet = QuietRegion::start_with(topics, catalog);
    while quiet.written_numbers().is_empty() {
        sleep(Duration::from_millis(1)).await;
    }
    assert!(quiet.state().checkpoints.contains_key(&PARTITION));
}

#[tokio::test(start_paused = true)]
async fn new_topic_stops_the_source_only_if_the_old_one_had_unread_records() {
    let topics = new_topic();
    publish(&topics, 0..2, NOW_MILLIS);
    let quiet = start(&topics, "earliest").await;
    topics.create("activity", 1);
    sleep(LAST_MESSAGES).await;
    publish(&topics, 2..4, NOW_MILLIS - 7);
    sleep(LAST_MESSAGES).await;
    assert_eq!(quiet.written_numbers(), [0, 1, 2, 3]);

    quiet.operate(SourceCommand::Pause).await;
    publish(&topics, 4..6, NOW_MILLIS);
    sleep(LAST_MESSAGES).await;
    topics.create("activity", 1);
    publish(&topics, 6..8, NOW_MILLIS);
    sleep(LAST_MESSAGES).await;
    quiet.resume().await;
    quiet.assert_stopped("the topic was deleted and created again");
    assert_eq!(quiet.written_numbers(), [0, 1, 2, 3]);

    let found = quiet.accept_losses().await;
    assert_eq!(found.since_millis.cast_signed(), NOW_MILLIS - 7);
    assert_eq!(quiet.written_numbers(), [0, 1, 2, 3, 6, 7]);
    assert_eq!(quiet.state().pause, None);
}

#[tokio::test(start_paused = true)]
async fn new_topic_stops_the_source_if_the_old_one_was_deleted_while_it_was_unreachable() {
    let topics = new_topic();
    publish(&topics, 0..2, NOW_MILLIS);
    let quiet = start(&topics, "earliest").await;
    // Neither an earlier outage, nor one after the topic is gone, hides any record.
    topics.while_unreachable(sleep(Duration::from_secs(5))).await;
    sleep(LAST_MESSAGES).await;
    topics.delete("activity");
    sleep(3 * LAST_MESSAGES).await;
    topics.while_unreachable(sleep(Duration::from_secs(5))).await;
    topics.create("activity", 1);
    sleep(LAST_MESSAGES).await;
    publish(&topics, 2..3, NOW_MILLIS);
    sleep(LAST_MESSAGES).await;
    assert_eq!((quiet.written_numbers(), &quiet.state().pause), (vec![0, 1, 2], &None));

    let outage = async {
        publish(&topics, 3..5, NOW_MILLIS);
        sleep(Duration::from_secs(5)).await;
        topics.create("activity", 1);
    };
    topics.while_unreachable(outage).await;
    sleep(LAST_MESSAGES).await;
    quiet.assert_stopped("the topic was deleted and created again");
}

#[tokio::test(start_paused = true)]
async fn source_that_was_stopped_for_lost_records_stops_again_after_a_restore() {
    let topics = new_topic();
    publish(&topics, 0..2, NOW_MILLIS - 7);
    let quiet = start(&topics, "earliest").await;
    quiet.operate(SourceCommand::Pause).await;
    publish(&topics, 2..5, NOW_MILLIS);
    topics.keep_only("activity", PARTITION, 4..5);
    quiet.resume().await;
    let restore = async |original: &QuietRegion| {
        let registry = original.catalogs.borrow().registry().clone();
        let catalog = Catalog::from_registry(&registry, &Catalog::default());
        let restored = QuietRegion::start_with(topics.clone(), catalog);
        sleep(LAST_MESSAGES).await;
        restored
    };

    let restored = restore(&quiet).await;
    restored.assert_stopped("deleted those before offset 4");
    let found = restored.accept_losses().await;
    assert_eq!(found.since_millis.cast_signed(), NOW_MILLIS - 7);
    assert_eq!(restored.written_numbers(), [4]);
    assert_eq!(restore(&restored).await.written_numbers(), [4]);
}

#[tokio::test(start_paused = true)]
async fn unread_records_of_a_partition_that_the_new_topic_lacks_stop_the_source() {
    for has_unread_record in [false, true] {
        let topics = MemoryTopics::default();
        topics.create("activity", 2);
        publish(&topics, 0..1, NOW_MILLIS);
        topics.publish("activity", SourcePartition(1), new_record(1, 1)).unwrap();
        let quiet = start(&topics, "earliest").await;
        quiet.operate(SourceCommand::Pause).await;
        if has_unread_record {
            topics.publish("activity", SourcePartition(1), new_record(2, 2)).unwrap();
        }
        sleep(LAST_MESSAGES).await;
        topics.create("activity", 1);
        publish(&topics, 3..4, NOW_MILLIS);
        sleep(LAST_MESSAGES).await;
        quiet.resume().await;
        if has_unread_record {
            quiet.assert_stopped("the topic was deleted and created again");
            quiet.accept_losses().await;
        }
        assert_eq!(quiet.written_numbers(), [0, 1, 3]);
    }
}

#[tokio::test(start_paused = true)]
async fn records_that_replace_truncated_ones_are_written_once() {
    for (kept, new_count) in [(0, 3), (4, 2), (4, 30), (9, 2)] {
        let topics = new_topic();
        publish(&topics, 0..10, NOW_MILLIS);
        let quiet = start(&topics, "earliest").await;
        quiet.operate(SourceCommand::Pause).await;
        topics.keep_only("activity", PARTITION, 0..kept);
        publish(&topics, 10..10 + new_count, NOW_MILLIS);
        quiet.resume().await;
        quiet.assert_stopped(&format!("truncated the partition at offset {kept},"));
        quiet.accept_losses().await;
        assert_eq!(quiet.written_numbers(), Vec::from_iter(0..10 + new_count));
        assert_eq!(quiet.state().pause, None);
        assert!(quiet.state().checkpoints[&PARTITION].next_offset > 10 + new_count);
    }
}

#[tokio::test(start_paused = true)]
async fn new_leader_and_deleted_records_that_were_read_stop_nothing() {
    let topics = new_topic();
    publish(&topics, 0..10, NOW_MILLIS);
    let quiet = start(&topics, "earliest").await;
    for (kept, new) in [(0..10, 10..12), (12..12, 12..14)] {
        topics.keep_only("activity", PARTITION, kept);
        publish(&topics, new, NOW_MILLIS);
        sleep(LAST_MESSAGES).await;
    }
    assert_eq!(quiet.written_numbers(), Vec::from_iter(0..14));
    assert_eq!(quiet.state().pause, None);
}

#[tokio::test(start_paused = true)]
async fn latest_means_the_same_records_whatever_their_timestamps() {
    let topics = new_topic();
    publish(&topics, 0..1, NOW_MILLIS + 240_000);
    publish(&topics, 1..51, NOW_MILLIS - 1);
    let quiet = start(&topics, "latest").await;
    publish(&topics, 51..52, NOW_MILLIS - 60_000);
    publish(&topics, 52..53, NOW_MILLIS + 1);
    sleep(LAST_MESSAGES).await;
    assert_eq!(quiet.written_numbers(), [51, 52]);

    // A restored cluster has the registry, but no checkpoints.
    let registry = quiet.catalogs.borrow().registry().clone();
    let restored =
        QuietRegion::start_with(topics, Catalog::from_registry(&registry, &Catalog::default()));
    sleep(LAST_MESSAGES).await;
    assert_eq!(restored.written_numbers(), [51, 52]);
}

#[tokio::test(start_paused = true)]
async fn latest_includes_records_that_arrive_before_the_topic_is_reached() {
    let topics = new_topic();
    publish(&topics, 0..2, NOW_MILLIS - 1);
    publish(&topics, 2..3, NOW_MILLIS);
    assert_eq!(start(&topics, "latest").await.written_numbers(), [2]);
}

#[tokio::test(start_paused = true)]
async fn latest_includes_backdated_records_after_the_apply_even_if_the_first_view_comes_later() {
    let topics = new_topic();
    publish(&topics, 0..2, NOW_MILLIS - 1);
    let definitions = DEFINITIONS.replace("topic: activity", "topic: activity, start: latest");
    let catalog = catalog_in_format(ClusterFormat::SAFE_DEFAULTS, &["eu"], &definitions);
    let mut registry = catalog.registry().clone();
    for source in registry.sources.values_mut() {
        Arc::make_mut(source).topic_since_millis = Some(NOW_MILLIS.cast_unsigned());
    }
    let views = std::mem::take(&mut registry.views);
    let without_views = Catalog::from_registry(&registry, &Catalog::default());
    let quiet = QuietRegion::start_with(topics.clone(), without_views);
    let projects: Vec<_> = registry.projects.values().cloned().collect();
    let wait = wait_for_first_offsets(quiet.catalogs.subscribe(), &projects);
    tokio::time::timeout(LAST_MESSAGES, wait).await.unwrap();

    publish(&topics, 2..3, NOW_MILLIS - 60_000);
    sleep(LAST_MESSAGES).await;
    let mut registry = quiet.catalogs.borrow().registry().clone();
    registry.views = views;
    quiet.catalogs.send_replace(Arc::new(Catalog::from_registry(&registry, &Catalog::default())));
    sleep(LAST_MESSAGES).await;
    assert_eq!(quiet.written_numbers(), [2]);
}

#[tokio::test(start_paused = true)]
async fn records_before_a_given_start_are_skipped_unless_a_replay_asks_for_them() {
    let topics = new_topic();
    publish(&topics, 0..1, NOW_MILLIS - 40_000);
    publish(&topics, 1..3, NOW_MILLIS - 40_001);
    let quiet = start(&topics, "2026-11-18T11:06:00Z").await;
    assert_eq!(quiet.written_numbers(), [0]);
    assert_eq!(quiet.state().checkpoints[&PARTITION].next_offset, 3);
    quiet.operate(SourceCommand::Replay { from_millis: 0 }).await;
    assert_eq!(quiet.written_numbers(), [0, 0, 1, 2]);
}

#[tokio::test(start_paused = true)]
async fn only_records_that_are_read_for_the_first_time_count_as_superseded() {
    let topics = new_topic();
    let publish_late_update = |key| {
        for at in [NOW_MILLIS, NOW_MILLIS - 1] {
            let value = Some(format!(r#"{{"id": {key}, "at": {at}, "n": 1}}"#).into());
            let timestamp_millis = Some(NOW_MILLIS);
            let record = TopicRecord { value, timestamp_millis, ..TopicRecord::default() };
            topics.publish("activity", PARTITION, record).unwrap();
        }
    };
    publish_late_update(1);
    let quiet = start(&topics, "earliest").await;
    let superseded = || quiet.table.sources()[0].1.report(0).unserved.superseded;
    assert_eq!(superseded(), 1);
    quiet.operate(SourceCommand::Replay { from_millis: 0 }).await;
    assert_eq!((quiet.written_numbers().len(), superseded()), (2, 1));
    publish_late_update(2);
    sleep(LAST_MESSAGES).await;
    assert_eq!(superseded(), 2);
}

#[tokio::test(start_paused = true)]
async fn primaries_check_only_the_upserts_that_no_reader_can_have_written() {
    let topics = new_topic();
    let publish_upsert = |key: u64| {
        let record = TopicRecord {
            key: Some(key.to_string().into()),
            timestamp_millis: Some(NOW_MILLIS),
            ..new_record(key, key)
        };
        topics.publish("activity", PARTITION, record).unwrap();
    };
    publish_upsert(1);
    let quiet = start(&topics, "earliest").await;
    publish_upsert(2);
    sleep(LAST_MESSAGES).await;
    quiet.operate(SourceCommand::Pause).await;
    publish_upsert(3);
    quiet.resume().await;
    quiet.operate(SourceCommand::Replay { from_millis: 0 }).await;
    assert_eq!(BTreeSet::from_iter(quiet.region.new_upserts()), BTreeSet::from([1, 2]));
    assert_eq!(quiet.region.new_upserts().len(), 2);
}
