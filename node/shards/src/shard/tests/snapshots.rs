//! Tests of replicas that can only join by snapshot, with crashes of either side at each step.

use super::{
    cluster::TestCluster,
    node::{SHARD, TestNode},
};
use crate::{
    move_pace::MovePace,
    shard::{LogThreadEvent, SnapshotEvent, SnapshotId, SnapshotRequest},
    snapshot_transfer,
};
use replication::{ReplicaRole, limits::MAX_MESSAGE_BYTES};
use runtime::BlockingExecutor;
use std::{sync::Arc, time::Duration};
use store::{LogReadOutcome, RowState, ShardHealth, disk::DiskFault};
use tokio::{
    sync::mpsc,
    time::{sleep, timeout},
};

const CUSTOMERS: i64 = 3_000;

/// Creates a cluster whose second node has just started to join. It needs a snapshot, because the
/// start of the primary's log is compacted.
async fn cluster_with_joining_replica() -> TestCluster {
    let mut cluster = TestCluster::new(1).await;
    cluster.compact_log(CUSTOMERS).await;
    let members: Vec<_> = cluster.nodes[..2].iter().map(TestNode::member).collect();
    cluster.region.set_replicas(&members).await;
    cluster
}

#[tokio::test(start_paused = true)]
async fn replica_behind_the_start_of_the_log_joins_by_snapshot_during_writes() {
    let mut cluster = cluster_with_joining_replica().await;
    for first in (0..CUSTOMERS).step_by(10) {
        let batch = cluster.batch(first..first + 10);
        cluster.send(&batch).await;
        sleep(Duration::from_millis(3)).await;
    }
    cluster.settle().await;
    assert_eq!(cluster.role(1), Some(ReplicaRole::Secondary));
    assert_eq!(cluster.nodes[1].rows().len(), CUSTOMERS as usize);
    let files = cluster.nodes[1].disk.files();
    assert!(files.iter().any(|(name, _)| name.ends_with(".attachment")));
}

#[tokio::test(start_paused = true)]
async fn replica_that_joins_from_the_log_is_as_limited_as_by_a_snapshot() {
    const BYTES_PER_SECOND: u64 = 100_000;
    let mut cluster = TestCluster::new(1).await;
    cluster.nodes[0].crash();
    cluster.nodes[0].move_pace = MovePace::new(BYTES_PER_SECOND);
    cluster.start(0).await;
    cluster.promote(0).await;
    for _ in 0..12 {
        cluster.write_all(CUSTOMERS).await;
    }
    let members: Vec<_> = cluster.nodes[..2].iter().map(TestNode::member).collect();
    cluster.region.set_replicas(&members).await;
    let table = cluster.nodes[0].running().table.clone();
    let limit = |seconds: u64| seconds * BYTES_PER_SECOND + MAX_MESSAGE_BYTES as u64;
    for second in 1..=15 {
        let batch = cluster.batch(0..1);
        cluster.send(&batch).await;
        sleep(Duration::from_secs(1)).await;
        assert!(table.catch_up_bytes() <= limit(second + 1), "after {second} s");
    }
    cluster.settle().await;
    assert!(table.catch_up_bytes() > limit(16), "the log is too short to show a limit");
    assert_eq!(cluster.role(1), Some(ReplicaRole::Secondary));
}

#[tokio::test(start_paused = true)]
async fn repair_does_not_wait_for_the_snapshots_of_many_gateways() {
    let cluster = TestCluster::new(1).await;
    let peers = Arc::default();
    let (shard_events, mut events) = mpsc::channel(1);
    let (requests, request_queue) = mpsc::unbounded_channel();
    tokio::spawn(snapshot_transfer::start(
        cluster.nodes[1].new_mesh(&peers),
        &peers,
        shard_events,
        request_queue,
        snapshot_transfer::SnapshotProgressMap::default(),
        MovePace::new(1 << 20),
        BlockingExecutor::Inline,
    ));
    let fence = cluster.region.configuration().fence;
    for session in 0..=100 {
        let request = SnapshotRequest {
            snapshot: SnapshotId { shard: SHARD, fence, session },
            to: cluster.nodes[2].member(),
            process_run: cluster.nodes[2].process_run,
            is_for_read_replica: session < 100,
        };
        requests.send(request).unwrap();
    }

    // No snapshot ends, because nobody answers the requests to open them.
    let mut begun = Vec::new();
    while let Ok(Some(LogThreadEvent::Snapshot(SnapshotEvent::Open { request, reply }))) =
        timeout(Duration::from_secs(1), events.recv()).await
    {
        begun.push((request.snapshot.session, reply));
    }
    assert_eq!(begun.iter().map(|(session, _)| *session).collect::<Vec<_>>(), [0, 1, 100]);
}

#[tokio::test(start_paused = true)]
async fn replica_that_loses_power_during_a_snapshot_joins_by_the_next_one() {
    let mut cluster = cluster_with_joining_replica().await;
    let mut joined_count = 0;
    for failing_change in 0.. {
        cluster.nodes[1].wipe();
        cluster.start(1).await;
        let disk = cluster.nodes[1].disk.clone();
        disk.fail_change(disk.change_count() + failing_change, DiskFault::PowerLoss);
        let members = [cluster.nodes[0].member(), cluster.nodes[1].member()];
        cluster.region.set_replicas(&members).await;
        sleep(Duration::from_secs(3)).await;
        let joined = cluster.nodes[1].member();
        let has_joined = cluster.region.configuration().in_sync.contains(&joined);
        cluster.nodes[1].crash();
        cluster.start(1).await;
        cluster.settle().await;
        assert_eq!(cluster.nodes[1].rows().len(), CUSTOMERS as usize, "change {failing_change}");
        joined_count += usize::from(has_joined);
        if joined_count == 3 {
            assert!(
                failing_change > 20,
                "a snapshot changes the disk more often than {failing_change} times"
            );
            return;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn primary_that_crashes_during_a_snapshot_sends_another_one() {
    for delay_millis in (0..240).step_by(10) {
        let mut cluster = cluster_with_joining_replica().await;
        sleep(Duration::from_millis(delay_millis)).await;
        cluster.nodes[0].crash();
        sleep(Duration::from_millis(300)).await;
        cluster.start(0).await;
        cluster.settle().await;
        assert_eq!(cluster.nodes[1].rows().len(), CUSTOMERS as usize, "after {delay_millis} ms");
        assert_eq!(cluster.role(1), Some(ReplicaRole::Secondary), "after {delay_millis} ms");
    }
}

#[tokio::test(start_paused = true)]
async fn replica_restored_by_snapshot_deduplicates_requests_after_a_restart() {
    let mut cluster = TestCluster::new(1).await;
    cluster.compact_log(CUSTOMERS).await;
    let batch = cluster.batch(0..3);
    let first = cluster.send(&batch).await;
    let members: Vec<_> = cluster.nodes[..2].iter().map(TestNode::member).collect();
    cluster.region.set_replicas(&members).await;
    cluster.settle().await;
    let store = &cluster.nodes[1].running().store;
    let entry = store.read_log(SHARD, first.position, 1).unwrap();
    assert_eq!(entry, LogReadOutcome::Unavailable, "the response must come from the snapshot");
    cluster.promote(1).await;
    assert_eq!(cluster.send(&batch).await, first, "after a failover");
    cluster.nodes[1].crash();
    cluster.start(1).await;
    assert_eq!(cluster.send(&batch).await, first, "after a restart too");
}

#[tokio::test(start_paused = true)]
async fn log_after_a_snapshot_is_retained_for_its_receiver_for_a_limited_time() {
    let mut cluster = cluster_with_joining_replica().await;
    let primary = Arc::clone(&cluster.nodes[0].running().store);
    let next = primary.applied_position(SHARD).next();
    sleep(Duration::from_millis(500)).await;
    cluster.nodes[1].crash();
    cluster.expire_requests(CUSTOMERS).await;
    let entry = primary.read_log(SHARD, next, 1).unwrap();
    assert!(matches!(entry, LogReadOutcome::Entries(_)), "{entry:?}");
    sleep(Duration::from_secs(60)).await;
    cluster.expire_requests(CUSTOMERS).await;
    assert_eq!(primary.read_log(SHARD, next, 1).unwrap(), LogReadOutcome::Unavailable);
}

#[tokio::test(start_paused = true)]
async fn shard_that_is_reset_for_a_snapshot_is_not_readable() {
    let cluster = cluster_with_two_replicas().await;
    // The replica stays readable until a snapshot of the surviving rows arrives.
    let members: Vec<_> = cluster.nodes[..2].iter().map(TestNode::member).collect();
    let process_run = cluster.nodes[0].process_run;
    let table = cluster.nodes[1].running().table.clone();
    // The reads must fall between two ticks.
    sleep(Duration::from_millis(3)).await;
    let mut found = 0;
    let mut missing = 0;
    cluster.region.accept_loss_among(&members, process_run).await;
    for _ in 0..1_000 {
        sleep(Duration::from_millis(1)).await;
        let resets_before = table.reset_count();
        let is_readable = table.read().get(SHARD).is_some_and(|status| status.is_readable);
        let is_found = cluster.nodes[1].read(CUSTOMERS - 1) == RowState::Found;
        missing += usize::from(!is_found);
        if is_readable && table.reset_count() == resets_before {
            assert!(is_found, "a shard without its rows is shown as readable");
            found += 1;
        }
    }
    assert!(missing > 0 && found > 0, "missing {missing} times, found {found} times");
}

/// Creates a cluster with two in-sync replicas.
async fn cluster_with_two_replicas() -> TestCluster {
    let mut cluster = TestCluster::new(2).await;
    cluster.write_all(CUSTOMERS).await;
    cluster.settle().await;
    cluster
}

#[tokio::test(start_paused = true)]
async fn secondary_with_a_corrupt_log_is_quarantined_and_restored_by_snapshot() {
    let mut cluster = cluster_with_two_replicas().await;
    cluster.nodes[1].crash();
    let disk = &cluster.nodes[1].disk;
    let (log, _) = disk.files().into_iter().find(|(name, _)| name.ends_with(".log")).unwrap();
    disk.flip_bit(&log, 20_000, 3);
    cluster.start(1).await;
    let store = Arc::clone(&cluster.nodes[1].running().store);
    assert_eq!(store.health(SHARD), ShardHealth::Quarantined);
    cluster.write_all(100).await;
    cluster.settle().await;
    assert_eq!(store.health(SHARD), ShardHealth::Complete);
    assert_eq!(cluster.role(1), Some(ReplicaRole::Secondary));
    assert_eq!(cluster.nodes[1].rows().len(), CUSTOMERS as usize);
}

#[tokio::test(start_paused = true)]
async fn primary_with_a_corrupt_log_does_not_lead_before_it_has_caught_up() {
    let mut cluster = cluster_with_two_replicas().await;
    cluster.nodes[0].crash();
    let disk = &cluster.nodes[0].disk;
    let (log, _) = disk.files().into_iter().find(|(name, _)| name.ends_with(".log")).unwrap();
    disk.flip_bit(&log, 20_000, 3);
    cluster.start(0).await;
    sleep(Duration::from_secs(5)).await;
    assert_eq!(cluster.role(0), Some(ReplicaRole::Idle), "the replica proposes nothing");
    assert!(cluster.nodes[0].reports_damage().await);
    cluster.promote(1).await;
    cluster.settle().await;
    assert!(!cluster.nodes[0].reports_damage().await);
    assert_eq!(cluster.nodes[0].rows().len(), CUSTOMERS as usize);
}

#[tokio::test(start_paused = true)]
async fn secondary_with_a_corrupt_row_takes_a_snapshot_if_no_replica_can_repair_the_row() {
    let mut cluster = cluster_with_two_replicas().await;
    cluster.nodes[0].crash();
    cluster.nodes[0].serves_repairs = false;
    cluster.start(0).await;
    cluster.promote(0).await;
    cluster.write_all(100).await;
    cluster.settle().await;
    cluster.nodes[1].run_maintenance();
    let before = cluster.nodes[1].rows();
    cluster.nodes[1].corrupt_rows(&[7]);
    assert_eq!(cluster.nodes[1].read(7), RowState::Damaged);
    sleep(Duration::from_secs(15)).await;
    cluster.settle().await;
    assert_eq!(cluster.nodes[1].read(7), RowState::Found);
    assert_eq!(cluster.nodes[1].rows(), before);
    assert!(cluster.nodes[1].has_installed_snapshot());
}

#[tokio::test(start_paused = true)]
async fn rows_of_a_moved_shard_are_dropped_and_restored_when_it_returns() {
    let mut cluster = cluster_with_two_replicas().await;
    let members: Vec<_> = cluster.nodes.iter().map(TestNode::member).collect();
    cluster.region.set_replicas(&members).await;
    cluster.settle().await;
    cluster.region.remove(members[1]).await;
    sleep(Duration::from_secs(50)).await;
    assert_eq!(cluster.nodes[1].rows().len(), CUSTOMERS as usize, "the rows are not dropped yet");
    sleep(Duration::from_secs(15)).await;
    assert_eq!((cluster.nodes[1].rows().len(), cluster.role(1)), (0, None));
    cluster.nodes[1].crash();
    cluster.start(1).await;
    sleep(Duration::from_secs(1)).await;
    assert_eq!((cluster.nodes[1].rows().len(), cluster.role(1)), (0, None));
    cluster.region.set_replicas(&members).await;
    cluster.write_all(100).await;
    cluster.settle().await;
    assert_eq!(cluster.role(1), Some(ReplicaRole::Secondary));
    assert_eq!(cluster.nodes[1].rows().len(), CUSTOMERS as usize);
}
