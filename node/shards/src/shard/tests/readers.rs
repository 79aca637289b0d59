//! Tests that a shard accepts rows of a Kafka topic only from the node that reads it now.

use super::{cluster::TestCluster, node::SHARD};
use crate::shard::RegionFences;
use datapath::write::writer::{BatchKind, ReaderToken, WriteBatch};
use proto::{
    id::{Epoch, Incarnation, ShardId},
    reason::ErrorReason,
};
use replication::{FencingToken, write::WriteOutcome};
use std::sync::Arc;

/// Creates a request of the reader that had this token.
fn read_batch(cluster: &mut TestCluster, fence: FencingToken) -> Arc<WriteBatch> {
    let mut batch = WriteBatch::clone(&cluster.batch(0..3));
    batch.kind = BatchKind::Rows {
        reader: ReaderToken { shard: SHARD, incarnation: fence.incarnation, epoch: fence.epoch },
    };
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
    let Some(WriteOutcome::Refused { error, retry_after }) = cluster.try_send(&late).await else {
        panic!("the rows of a replaced reader were accepted");
    };
    assert_eq!((error.reason, retry_after), (ErrorReason::RevisionChanged, None));
    assert_eq!(cluster.send(&written).await, receipt);
}

#[test]
fn sender_of_events_is_refused_after_a_data_loss_of_any_shard() {
    let fence =
        |incarnation| FencingToken { incarnation: Incarnation(incarnation), epoch: Epoch(1) };
    let mut fences = RegionFences::default();
    fences.update([(ShardId(0), fence(1)), (ShardId(1), fence(2))]);
    let check = |incarnations| {
        fences.check_no_loss_since(incarnations).err().map(|refusal| refusal.error.reason)
    };
    assert_eq!(
        [2, 3, 4].map(check),
        [Some(ErrorReason::RevisionChanged), None, Some(ErrorReason::NotReady)]
    );
}
