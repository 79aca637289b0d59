//! Tests that a shard accepts rows of a Kafka topic only from the node that reads it now.

use super::{cluster::TestCluster, node::SHARD};
use gateway::write::writer::{ReaderToken, WriteBatch, WritePartOutcome};
use proto::reason::ErrorReason;
use replication::FencingToken;
use std::sync::Arc;

/// Creates a request of the reader that had this token.
fn read_batch(cluster: &mut TestCluster, fence: FencingToken) -> Arc<WriteBatch> {
    let mut batch = WriteBatch::clone(&cluster.batch(0..3));
    batch.reader =
        Some(ReaderToken { shard: SHARD, incarnation: fence.incarnation, epoch: fence.epoch });
    Arc::new(batch)
}

#[tokio::test(start_paused = true)]
async fn rows_of_a_replaced_reader_are_refused_unless_they_were_written_before() {
    let mut cluster = TestCluster::new(2).await;
    let old_fence = cluster.region.configuration().fence;
    let written = read_batch(&mut cluster, old_fence);
    let receipt = cluster.send(&written).await;

    cluster.promote(1).await;
    let new_fence = cluster.region.configuration().fence;
    let next = read_batch(&mut cluster, new_fence);
    cluster.send(&next).await;
    let late = read_batch(&mut cluster, old_fence);
    let Some(WritePartOutcome::Refused { error, retry_after }) = cluster.try_send(&late).await
    else {
        panic!("the rows of a replaced reader were accepted");
    };
    assert_eq!((error.reason, retry_after), (ErrorReason::RevisionChanged, None));
    assert_eq!(cluster.send(&written).await, receipt);
}
