//! Tests of parts whose rows need more than one entry: they are written as several entries, exactly
//! once.

use super::{cluster::TestCluster, node::SHARD};
use crate::shard::prepare::tests::set;
use datapath::write::writer::WriteBatch;
use proto::{id::Revision, limits::ROWS_PER_ENTRY};
use replication::deduplication::WriteReceipt;
use std::sync::Arc;

/// A merged row takes two records, so this many rows need one full entry and part of another.
const ROWS: i64 = 5_000;
const FIRST_PIECE: i64 = ROWS_PER_ENTRY as i64 / 2;

/// Creates a cluster in which every row has one feature, and a request that sets the other feature
/// of all rows.
async fn new_cluster() -> (TestCluster, Arc<WriteBatch>) {
    let mut cluster = TestCluster::with_segments(2, 4 << 20).await;
    let first = cluster.request(0..ROWS, &|number| set(&[(0, number)]));
    cluster.send(&first).await;
    cluster.settle().await;
    let second = cluster.request(0..ROWS, &|number| set(&[(1, number)]));
    (cluster, second)
}

/// Returns the request with only its first `rows` rows. It gets another revision, because the
/// fingerprint includes the number of rows and is compared only between requests of one revision.
fn truncated(batch: &Arc<WriteBatch>, rows: i64) -> Arc<WriteBatch> {
    let mut batch = WriteBatch::clone(batch);
    batch.parts[0].rows.truncate(rows as usize);
    batch.revision = Revision(batch.revision.0 + 1);
    Arc::new(batch)
}

fn applied_position(cluster: &TestCluster) -> u64 {
    cluster.nodes[cluster.primary()].running().store.applied_position(SHARD).0
}

/// Returns the numbers of accepted and of rejected rows.
fn row_counts(receipt: &WriteReceipt) -> (u32, usize) {
    (receipt.outcome.accepted, receipt.outcome.rejected.len())
}

#[tokio::test(start_paused = true)]
async fn part_larger_than_an_entry_is_split_and_a_repeat_gets_the_first_response() {
    let (mut cluster, batch) = new_cluster().await;
    let before = applied_position(&cluster);
    let receipt = cluster.send(&batch).await;
    assert_eq!(row_counts(&receipt), (ROWS as u32, 0));
    assert_eq!((receipt.position.0, applied_position(&cluster)), (before + 2, before + 2));
    assert_eq!(cluster.send(&batch).await, receipt);

    cluster.settle().await;
    cluster.promote(1).await;
    assert_eq!(cluster.send(&batch).await, receipt, "after a failover");
    cluster.settle().await;
    cluster.nodes[1].crash();
    cluster.start(1).await;
    assert_eq!(cluster.send(&batch).await, receipt, "after a restart");
    let entries = cluster.entries_of(&batch);
    assert_eq!(entries, 2, "no piece was written twice");
}

#[tokio::test(start_paused = true)]
async fn repeat_continues_after_the_pieces_that_survived() {
    let (cluster, batch) = new_cluster().await;
    // A primary that crashes between the two appends leaves only the first piece.
    let first = cluster.send(&truncated(&batch, FIRST_PIECE)).await;
    assert_eq!(row_counts(&first), (FIRST_PIECE as u32, 0));
    cluster.settle().await;
    cluster.promote(1).await;
    let receipt = cluster.send(&batch).await;
    assert_eq!(row_counts(&receipt), (ROWS as u32, 0));
    assert!(receipt.sequence > first.sequence);
    cluster.settle().await;
    assert_eq!(cluster.entries_of(&batch), 2);
}
