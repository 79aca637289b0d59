//! Tests that corrupt rows in a sealed segment are repaired one by one, from a replica that has
//! them.

use super::cluster::TestCluster;
use crate::shard::prepare::tests::set;
use replication::ReplicaRole;
use std::time::Duration;
use store::RowState;
use tokio::time::sleep;

const CUSTOMERS: i64 = 400;

/// Creates a cluster with two in-sync replicas whose rows are in sealed segments.
async fn new_cluster() -> TestCluster {
    let mut cluster = TestCluster::new(2).await;
    cluster.write_all(CUSTOMERS).await;
    cluster.settle().await;
    sleep(Duration::from_secs(3)).await;
    cluster.nodes[..2].iter().for_each(super::node::TestNode::run_maintenance);
    cluster
}

#[tokio::test(start_paused = true)]
async fn corrupt_row_of_a_secondary_is_repaired_from_the_primary() {
    let cluster = new_cluster().await;
    let before = cluster.nodes[1].rows();
    cluster.nodes[1].corrupt_rows(&[7, 8, 300]);
    for customer in [7, 8, 300] {
        assert_eq!(cluster.nodes[1].read(customer), RowState::Damaged);
    }
    sleep(Duration::from_secs(2)).await;
    for customer in [7, 8, 300] {
        assert_eq!(cluster.nodes[1].read(customer), RowState::Found, "{customer}");
    }
    assert_eq!(cluster.nodes[1].rows(), before);
    let counts = cluster.nodes[1].running().store.repair_counts();
    assert_eq!((counts.found, counts.repaired), (3, 3));
    assert_eq!(cluster.role(1), Some(ReplicaRole::Secondary));
    assert!(!cluster.nodes[1].has_installed_snapshot());
}

#[tokio::test(start_paused = true)]
async fn write_to_a_corrupt_row_waits_for_repair_from_the_secondary() {
    let mut cluster = new_cluster().await;
    cluster.nodes[0].corrupt_rows(&[7]);
    // The request sets only one feature, so the stored row must be read.
    let batch = cluster.request(7..8, &|_| set(&[(0, 5)]));
    let receipt = cluster.send(&batch).await;
    assert_eq!((receipt.outcome.accepted, receipt.outcome.rejected), (1, vec![]));
    cluster.settle().await;
    assert_eq!(cluster.nodes[0].running().store.repair_counts().repaired, 1);
    assert!(!cluster.nodes[0].has_installed_snapshot());
}

#[tokio::test(start_paused = true)]
async fn corrupt_row_that_is_not_repaired_by_the_deadline_is_rejected_alone() {
    let mut cluster = new_cluster().await;
    cluster.nodes[0].corrupt_rows(&[7]);
    let mut batch = cluster.request(6..9, &|_| set(&[(0, 5)]));
    std::sync::Arc::get_mut(&mut batch).unwrap().deadline = datapath::deadline::Deadline(0);
    let outcome = cluster.send(&batch).await.outcome;
    assert_eq!((outcome.accepted, outcome.rejected.len()), (2, 1));
}

#[tokio::test(start_paused = true)]
async fn row_that_is_corrupt_on_every_replica_is_rejected_alone() {
    let mut cluster = new_cluster().await;
    cluster.nodes[..2].iter().for_each(|node| node.corrupt_rows(&[7]));
    assert_eq!(cluster.nodes[1].read(7), RowState::Damaged);
    let batch = cluster.request(6..9, &|_| set(&[(0, 5)]));
    let receipt = cluster.send(&batch).await;
    let rejected: Vec<_> = receipt.outcome.rejected.iter().map(|row| row.error.reason).collect();
    assert_eq!(
        (receipt.outcome.accepted, rejected),
        (2, vec![proto::reason::ErrorReason::Damaged])
    );
    assert_eq!(
        cluster.nodes[0].read(7),
        RowState::Damaged,
        "a damaged row is never treated as absent"
    );
}

#[tokio::test(start_paused = true)]
async fn overwritten_corrupt_row_needs_no_repair() {
    let mut cluster = new_cluster().await;
    cluster.nodes[1].corrupt_rows(&[7]);
    assert_eq!(cluster.nodes[1].read(7), RowState::Damaged);
    cluster.write_all(20).await;
    cluster.settle().await;
    sleep(Duration::from_secs(2)).await;
    assert_eq!(cluster.nodes[1].read(7), RowState::Found);
    assert!(!cluster.nodes[1].running().store.has_corrupt_rows());
    assert!(!cluster.nodes[1].has_installed_snapshot());
}
