//! Tests of two regions with real drivers, whose replication streams go through in-memory logs.

use super::{
    cluster::TestCluster,
    logs::Topics,
    node::{SHARD, TestClock},
};
use crate::{
    region_link::{
        CopiedStreamPosition, RegionCopyCommand, RegionCopyError, RegionCopyEvent, StreamProblem,
    },
    shard::prepare::tests::{catalog_of, set},
};
use bytes::Bytes;
use datapath::write::writer::RowChange;
use proto::{
    entry::EntryKind,
    id::{Incarnation, RegionId},
    link::{LinkRecord, decode},
    reason::ErrorReason,
    row::Row,
    tombstone::TombstoneWatermarks,
};
use registry::{Catalog, RegistryCommand, RegistryRequest, regions::RegionOperation};
use replication::{link::RegionCopy, write::WriteOutcome};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};
use tokio::{
    sync::mpsc,
    time::{sleep, timeout},
};

pub const EU: RegionId = RegionId(1);
pub const US: RegionId = RegionId(2);

pub struct LinkedTestRegions {
    pub eu: TestCluster,
    pub us: TestCluster,
    pub topics: Topics,
    /// The commands of eu and us to copy rows from the other region.
    copy_commands: [mpsc::Receiver<RegionCopyCommand>; 2],
}

/// A copy of a shard: the position of a stream, all rows, and the tombstone watermarks.
pub type TestRegionCopy = (CopiedStreamPosition, BTreeMap<u64, Vec<u8>>, TombstoneWatermarks);

/// Applies a copy in the region that requested it, in the same steps as a fetched copy.
pub async fn apply_copy(
    cluster: &TestCluster,
    command: RegionCopyCommand,
    (stream, rows, source_watermarks): TestRegionCopy,
) {
    let own_node = &cluster.nodes[cluster.primary()];
    let own_watermarks = own_node.running().store.tombstone_watermarks(SHARD);
    let copy =
        RegionCopy::begin(own_watermarks, source_watermarks, BTreeSet::from([EU, US])).unwrap();
    let copy = Arc::new(copy);
    let clone_copy = || Arc::clone(&copy);
    while copy.removes_missing_rows()
        && cluster.send_copy_event(command, RegionCopyEvent::Begin(clone_copy())).await.is_err()
    {
        sleep(Duration::from_millis(20)).await;
    }
    let missing_rows = own_node.rows().into_iter().filter(|(hash, _)| !rows.contains_key(hash));
    let missing_at_source = RegionCopyEvent::MissingAtSource {
        rows: missing_rows.map(|(_, row)| row.into()).collect(),
        copy: clone_copy(),
    };
    let page =
        RegionCopyEvent::Rows { page: rows.into_values().flatten().collect(), copy: clone_copy() };
    let complete = RegionCopyEvent::Complete {
        streams: vec![stream],
        tombstone_watermarks: copy.finish(source_watermarks).unwrap(),
        copy: clone_copy(),
    };
    let missing_at_source = copy.removes_missing_rows().then_some(missing_at_source);
    for event in [Some(page), missing_at_source, Some(complete)].into_iter().flatten() {
        cluster.send_copy_event(command, event).await.unwrap();
    }
}

impl LinkedTestRegions {
    pub async fn new() -> Self {
        let topics = Topics::default();
        let clock = TestClock::new();
        let catalog = Arc::new(catalog_of(&["eu", "us"]));
        let new_cluster = async |region, copy_commands| {
            let catalog = Arc::clone(&catalog);
            TestCluster::in_region(region, &clock, catalog, &topics, copy_commands).await
        };
        let (eu_sender, eu_commands) = mpsc::channel(8);
        let (us_sender, us_commands) = mpsc::channel(8);
        Self {
            eu: new_cluster(EU, eu_sender).await,
            us: new_cluster(US, us_sender).await,
            topics,
            copy_commands: [eu_commands, us_commands],
        }
    }

    /// Waits until all four replicas have the same rows.
    pub async fn settle(&self) -> BTreeMap<u64, Row> {
        let mut replicas = Vec::new();
        for _ in 0..600 {
            sleep(Duration::from_millis(100)).await;
            replicas = [&self.eu, &self.us].iter().flat_map(|cluster| cluster.rows()).collect();
            if replicas.len() == 4 && replicas.windows(2).all(|pair| pair[0] == pair[1]) {
                return replicas.swap_remove(0);
            }
        }
        let counts: Vec<usize> = replicas.iter().map(BTreeMap::len).collect();
        panic!("the regions differ: {counts:?} rows");
    }

    /// Writes rows in us whose records are deleted from its log before eu has read all of them.
    async fn drop_records_unread_by_eu(&mut self) {
        self.us.write_all(100).await;
        self.settle().await;
        self.topics.set_hidden(US, true);
        self.us.write_all(50).await;
        sleep(Duration::from_secs(1)).await;
        self.topics.truncate(US);
        self.topics.set_hidden(US, false);
    }

    /// Applies requested copies until each region knows its staleness with respect to the other's
    /// writes.
    async fn copy_until_staleness_is_known(&mut self) {
        for _ in 0..600 {
            sleep(Duration::from_millis(100)).await;
            let sides = [(&self.eu, &self.us), (&self.us, &self.eu)];
            for (commands, (target, source)) in self.copy_commands.iter_mut().zip(sides) {
                while let Ok(command) = commands.try_recv() {
                    let copy = source.nodes[source.primary()].region_copy(command.origin);
                    apply_copy(target, command, copy).await;
                }
            }
            let is_known = |cluster: &TestCluster, region_id| {
                let primary = &cluster.nodes[cluster.primary()];
                primary.origin_complete_as_of(region_id).is_some()
            };
            if is_known(&self.eu, US) && is_known(&self.us, EU) {
                return;
            }
        }
        panic!("the staleness stays unknown");
    }

    /// Checks that each region's log has only entries that the region itself accepted.
    fn check_logs(&self) {
        for region in [EU, US] {
            for record in self.topics.written(region) {
                let origin = match decode(&record).unwrap() {
                    LinkRecord::Entry(entry) => entry.stream().origin,
                    LinkRecord::Heartbeat(heartbeat) => heartbeat.origin,
                };
                assert_eq!(origin, region);
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn writes_in_two_regions_converge() {
    let mut regions = LinkedTestRegions::new().await;
    regions.eu.write_all(300).await;
    regions.us.write_all(500).await;
    let partial: &dyn Fn(i64) -> RowChange = &|customer| set(&[(0, -customer)]);
    let batch = regions.eu.request(250..320, partial);
    regions.eu.send(&batch).await;
    let deletion = regions.us.request(10..20, &|_| RowChange::Delete);
    regions.us.send(&deletion).await;
    let rows = regions.settle().await;
    assert_eq!(rows.len(), 500);
    let deleted = rows.values().filter(|row| !row.has_cells()).count();
    assert_eq!(deleted, 10);
    regions.check_logs();
}

/// Both regions share one clock, so the reported staleness can be compared with the real one.
#[tokio::test(start_paused = true)]
async fn staleness_is_small_while_streams_flow_and_grows_while_they_stop() {
    let mut regions = LinkedTestRegions::new().await;
    regions.us.write_all(100).await;
    regions.settle().await;
    sleep(Duration::from_secs(2)).await;
    let staleness_per_node = |regions: &LinkedTestRegions| {
        let now = regions.eu.now();
        let staleness = |index: usize| {
            let complete_as_of = regions.eu.nodes[index].origin_complete_as_of(US)?;
            Some(now - complete_as_of.0)
        };
        [staleness(0), staleness(1)]
    };
    for staleness in staleness_per_node(&regions) {
        let staleness = staleness.expect("the primary and the secondary know it");
        assert!((1..2_000_000).contains(&staleness), "{staleness} µs");
    }
    regions.topics.set_down(US, true);
    let stopped_at = regions.eu.now();
    sleep(Duration::from_secs(5)).await;
    regions.us.write_all(10).await;
    for staleness in staleness_per_node(&regions) {
        let staleness = staleness.expect("a known staleness stays known");
        assert!(staleness >= 5_000_000, "{staleness} µs, although nothing arrived for 5 s");
    }
    // The primary also says why it is so old.
    sleep(Duration::from_secs(6)).await;
    let problems = regions.eu.nodes[0].link_problems().await;
    assert_eq!(problems, [StreamProblem::Disconnected(None)]);
    regions.topics.set_down(US, false);
    regions.settle().await;
    sleep(Duration::from_secs(2)).await;
    assert_eq!(regions.eu.nodes[0].link_problems().await, []);
    for index in [0, 1] {
        let complete_as_of = regions.eu.nodes[index].origin_complete_as_of(US).unwrap();
        assert!(complete_as_of.0 > stopped_at);
    }
}

/// A new primary has no proof that its link is up to date until a heartbeat arrives.
#[tokio::test(start_paused = true)]
async fn staleness_is_unknown_from_a_failover_until_the_partition_ends() {
    let mut regions = LinkedTestRegions::new().await;
    regions.us.write_all(10).await;
    regions.settle().await;
    sleep(Duration::from_secs(2)).await;
    let is_known = || regions.eu.nodes[1].origin_complete_as_of(US).is_some();
    regions.topics.set_down(US, true);
    sleep(Duration::from_secs(1)).await;
    assert!(is_known());
    regions.eu.promote(1).await;
    sleep(Duration::from_secs(11)).await;
    assert!(!is_known());
    assert_eq!(regions.eu.nodes[1].link_problems().await, [StreamProblem::Disconnected(None)]);
    regions.topics.set_down(US, false);
    sleep(Duration::from_secs(10)).await;
    assert!(is_known());
}

/// If a region's log no longer has unread entries, no staleness is reported until a copy is merged.
/// Meanwhile the region accepts writes and deletions, and receives entries.
#[tokio::test(start_paused = true)]
async fn records_truncated_before_they_were_read_arrive_by_a_copy() {
    let mut regions = LinkedTestRegions::new().await;
    regions.drop_records_unread_by_eu().await;
    regions.us.write_all(20).await;
    sleep(Duration::from_secs(15)).await;
    assert_eq!(regions.eu.nodes[0].origin_complete_as_of(US), None);
    let batch = regions.us.request(30..35, &|_| RowChange::Delete);
    regions.us.send(&batch).await;
    regions.eu.write_all(60).await;
    let command = regions.copy_commands[0].try_recv().unwrap();
    assert_eq!((command.shard, command.origin), (SHARD, US));
    let copy = regions.us.nodes[0].region_copy(US);
    regions.us.write_all(10).await;
    apply_copy(&regions.eu, command, copy).await;
    let rows = regions.settle().await;
    assert_eq!(rows.len(), 100);
    sleep(Duration::from_secs(2)).await;
    assert!(regions.eu.nodes[0].origin_complete_as_of(US).is_some(), "the link is live again");
    // The stream continues after the copy, also after a failover.
    regions.us.write_all(40).await;
    regions.eu.promote(1).await;
    regions.us.write_all(20).await;
    regions.settle().await;
    regions.check_logs();
}

/// While a copy that deletes rows is merged, other entries are read but not applied. The copy then
/// contains some of them.
#[tokio::test(start_paused = true)]
async fn records_that_arrive_during_a_copy_are_read_again() {
    let mut regions = LinkedTestRegions::new().await;
    regions.drop_records_unread_by_eu().await;
    sleep(Duration::from_secs(15)).await;
    let command = regions.copy_commands[0].try_recv().unwrap();
    let copy = regions.us.nodes[0].region_copy(US);
    apply_copy(&regions.eu, command, copy).await;
    regions.settle().await;

    let tombstone_watermarks =
        |cluster: &TestCluster| cluster.nodes[0].running().store.tombstone_watermarks(SHARD);
    let region_copy = RegionCopy::begin(
        tombstone_watermarks(&regions.eu),
        tombstone_watermarks(&regions.us),
        BTreeSet::from([EU, US]),
    );
    let region_copy = Arc::new(region_copy.unwrap());
    let begin = RegionCopyEvent::Begin(Arc::clone(&region_copy));
    regions.eu.send_copy_event(command, begin).await.unwrap();
    regions.us.write_all(10).await;
    let (stream, rows, source_watermarks) = regions.us.nodes[0].region_copy(US);
    // These rows are not written again.
    let batch = regions.us.batch(200..220);
    regions.us.send(&batch).await;
    sleep(Duration::from_millis(50)).await;
    let events = [
        RegionCopyEvent::Rows {
            page: rows.into_values().flatten().collect(),
            copy: Arc::clone(&region_copy),
        },
        RegionCopyEvent::Complete {
            streams: vec![stream],
            tombstone_watermarks: region_copy.finish(source_watermarks).unwrap(),
            copy: region_copy,
        },
    ];
    for event in events {
        regions.eu.send_copy_event(command, event).await.unwrap();
    }
    regions.us.write_all(10).await;
    assert_eq!(regions.settle().await.len(), 120);
}

#[tokio::test(start_paused = true)]
async fn primary_changes_and_broken_sessions_lose_and_duplicate_nothing() {
    let mut regions = LinkedTestRegions::new().await;
    for round in 0..6 {
        regions.eu.write_all(200).await;
        regions.topics.break_writers(EU);
        regions.us.write_all(150).await;
        regions.eu.promote(round % 2).await;
        regions.topics.set_down(US, round % 3 == 0);
        regions.us.promote((round + 1) % 2).await;
    }
    regions.topics.set_down(US, false);
    let rows = regions.settle().await;
    assert_eq!(rows.len(), 200);
    regions.check_logs();
}

#[tokio::test(start_paused = true)]
async fn writer_that_confirms_nothing_is_replaced() {
    let mut regions = LinkedTestRegions::new().await;
    regions.eu.write_all(100).await;
    regions.settle().await;
    regions.topics.mute_writers(EU);
    regions.eu.write_all(200).await;
    let rows = regions.settle().await;
    assert_eq!(rows.len(), 200);
    regions.check_logs();
}

#[tokio::test(start_paused = true)]
async fn region_resumes_its_streams_after_a_power_loss() {
    let mut regions = LinkedTestRegions::new().await;
    regions.eu.write_all(200).await;
    regions.us.write_all(100).await;
    for node in &mut regions.us.nodes[..2] {
        node.crash();
    }
    regions.eu.write_all(300).await;
    for index in 0..2 {
        regions.us.start(index).await;
    }
    regions.us.promote(1).await;
    regions.us.write_all(50).await;
    let rows = regions.settle().await;
    assert_eq!(rows.len(), 300);
    regions.check_logs();
}

/// A region loses all disks, and an operator accepts the loss. The rows that the other region still
/// has are copied back and sent again. Only then does the region report closed timestamps.
#[tokio::test(start_paused = true)]
async fn lost_rows_are_recovered_from_the_other_region_and_sent_again() {
    let mut regions = LinkedTestRegions::new().await;
    regions.eu.write_all(150).await;
    regions.us.write_all(50).await;
    let before = regions.settle().await;
    for node in &mut regions.eu.nodes[..2] {
        node.wipe();
    }
    regions.eu.start(0).await;
    let survivor = &regions.eu.nodes[0];
    let member = survivor.member();
    let process_run = survivor.process_run;
    regions.eu.region.accept_loss(member, process_run).await;
    // This write is accepted before any row is recovered.
    let batch = regions.eu.batch(140..160);
    assert_eq!(regions.eu.send(&batch).await.incarnation, Incarnation(2));
    sleep(Duration::from_secs(2)).await;
    assert_eq!(regions.us.nodes[0].origin_complete_as_of(EU), None);

    regions.copy_until_staleness_is_known().await;
    let replicas: Vec<_> =
        [&regions.eu, &regions.us].iter().flat_map(|cluster| cluster.rows()).collect();
    assert!(replicas.windows(2).all(|pair| pair[0] == pair[1]));
    assert_eq!(replicas[0].len(), 160);
    let recovered = before.iter().filter(|(key, row)| replicas[0].get(key) == Some(row));
    assert_eq!(recovered.count(), 140);
    regions.check_logs();
    let entries = regions.topics.written(EU).into_iter().filter_map(|record| {
        match decode(&record).unwrap() {
            LinkRecord::Entry(entry) if entry.kind() == EntryKind::Reissued => {
                Some(entry.rows().count())
            }
            LinkRecord::Entry(_) | LinkRecord::Heartbeat(_) => None,
        }
    });
    // The other region wrote the newest versions of the first 50 rows.
    assert_eq!(entries.sum::<usize>(), 90);

    // Later primaries have nothing to recover.
    regions.eu.nodes[0].crash();
    regions.eu.start(0).await;
    regions.eu.promote(0).await;
    regions.eu.write_all(10).await;
    regions.copy_until_staleness_is_known().await;
    assert!(regions.copy_commands[0].try_recv().is_err());
}

/// The second recovery continues from a log that lacks the incarnation that us has applied. By then,
/// us has collected tombstones that this log does not cover, so it would refuse a copy.
#[tokio::test(start_paused = true)]
async fn region_recovers_twice_from_the_same_old_volume() {
    let watermarks =
        |cluster: &TestCluster| cluster.nodes[0].running().store.tombstone_watermarks(SHARD);
    let mut regions = LinkedTestRegions::new().await;
    regions.eu.write_all(20).await;
    regions.us.write_all(10).await;
    regions.settle().await;
    let volume = regions.eu.nodes[0].disk.snapshot();
    let complete_in_volume = watermarks(&regions.eu).complete;
    regions.eu.nodes[1].wipe();
    for (incarnation, customers) in [(2, 20..30), (3, 30..40)] {
        if incarnation == 3 {
            let collected = async {
                while watermarks(&regions.us).collected <= complete_in_volume {
                    sleep(Duration::from_secs(1)).await;
                }
            };
            timeout(Duration::from_mins(10), collected).await.unwrap();
        }
        let survivor = &mut regions.eu.nodes[0];
        survivor.crash();
        survivor.disk.restore(&volume);
        regions.eu.start(0).await;
        let survivor = &regions.eu.nodes[0];
        regions.eu.region.accept_loss(survivor.member(), survivor.process_run).await;
        let batch = regions.eu.batch(customers.clone());
        assert_eq!(regions.eu.send(&batch).await.incarnation, Incarnation(incarnation));
        sleep(Duration::from_secs(2)).await;
        regions.copy_until_staleness_is_known().await;
        let rows = regions.eu.rows().remove(0);
        assert_eq!(rows.len() as i64, customers.end);
        assert_eq!(rows, regions.us.rows()[0]);
    }
}

/// A replica joins while the copy is in progress. This ends the epoch of the copy, but the same
/// primary still needs it.
#[tokio::test(start_paused = true)]
async fn recovery_copy_is_requested_again_in_the_next_epoch() {
    let mut regions = LinkedTestRegions::new().await;
    regions.eu.write_all(50).await;
    regions.settle().await;
    for node in &mut regions.eu.nodes[..2] {
        node.wipe();
    }
    regions.eu.start(0).await;
    let members = [0, 1].map(|index| regions.eu.nodes[index].member());
    let process_run = regions.eu.nodes[0].process_run;
    regions.eu.region.accept_loss(members[0], process_run).await;
    // us must learn about the loss first, and may need a copy for that.
    let command = loop {
        let copy = |cluster: &TestCluster| cluster.nodes[cluster.primary()].region_copy(EU);
        let [eu_commands, us_commands] = &mut regions.copy_commands;
        tokio::select! {
            command = eu_commands.recv() => break command.unwrap(),
            command = us_commands.recv() => {
                apply_copy(&regions.us, command.unwrap(), copy(&regions.eu)).await;
            }
        }
    };

    regions.eu.start(1).await;
    let joined = regions.eu.nodes[1].member();
    regions.eu.region.set_replicas(&[members[0], joined]).await;
    while regions.eu.region.configuration().in_sync.len() < 2 {
        sleep(Duration::from_millis(20)).await;
    }
    let region_copy = RegionCopy::begin(
        TombstoneWatermarks::default(),
        TombstoneWatermarks::default(),
        BTreeSet::from([EU, US]),
    );
    let event = RegionCopyEvent::Rows { page: Bytes::new(), copy: Arc::new(region_copy.unwrap()) };
    let result = regions.eu.send_copy_event(command, event).await;
    assert!(matches!(result, Err(RegionCopyError::Superseded)));
    regions.copy_until_staleness_is_known().await;
    assert_eq!(regions.settle().await.len(), 50);
}

/// Returns the catalog after an operator started an operation on eu.
fn catalog_after(catalog: &Catalog, operation: RegionOperation) -> Arc<Catalog> {
    let mut registry = catalog.registry().clone();
    let planned = operation.plan(&registry, &registry.regions[&EU], "");
    registry.apply(RegistryCommand {
        idempotency_key: None,
        author: "operator".into(),
        at_millis: 1,
        request: RegistryRequest::StartRegionOperation {
            region: EU,
            change: planned.unwrap().change,
        },
    });
    Arc::new(Catalog::from_registry(&registry, catalog))
}

#[tokio::test(start_paused = true)]
async fn drained_region_refuses_writes_under_every_primary_until_it_rejoins() {
    let mut regions = LinkedTestRegions::new().await;
    regions.eu.write_all(100).await;
    let batch = regions.eu.batch(0..10);
    let first = regions.eu.send(&batch).await;
    let drained = catalog_after(&regions.eu.catalog, RegionOperation::Drain);
    regions.eu.update_catalog(&[0], &drained).await;
    let is_refused = |response: Option<WriteOutcome>| match response {
        Some(WriteOutcome::Refused { error, .. }) => error.reason == ErrorReason::NoWritesHere,
        _ => false,
    };
    let rejected_batch = regions.eu.batch(0..10);
    assert!(is_refused(regions.eu.try_send(&rejected_batch).await));
    assert_eq!(regions.eu.send(&batch).await, first, "a repeated request gets its first response");
    sleep(Duration::from_secs(2)).await;
    // The next primary has an older catalog, but its log records the drain.
    regions.eu.promote(1).await;
    for _ in 0..40 {
        let response = regions.eu.try_send(&rejected_batch).await;
        assert!(!matches!(response, Some(WriteOutcome::Written { .. })));
        sleep(Duration::from_millis(50)).await;
    }
    assert!(is_refused(regions.eu.try_send(&rejected_batch).await));
    // Entries of other regions still arrive.
    regions.us.write_all(150).await;
    assert_eq!(regions.settle().await.len(), 150);
    let rejoined = catalog_after(&drained, RegionOperation::Rejoin);
    regions.eu.update_catalog(&[0, 1, 2], &rejoined).await;
    regions.eu.write_all(200).await;
    assert_eq!(regions.settle().await.len(), 200);
    regions.check_logs();
}
