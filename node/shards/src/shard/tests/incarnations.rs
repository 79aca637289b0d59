//! Tests that consistency tokens for entries beyond an accepted loss are reported as *lost*, also
//! after restarts and by replicas that joined later.

use super::{
    cluster::TestCluster,
    node::{SHARD, TestNode},
};
use crate::shard::stream_head;
use proto::{
    id::{Incarnation, RegionId, ResidencyId, Sequence, StreamKey},
    token::StreamPosition,
};
use replication::token::{TokenCoverage, check_coverage};

const CUSTOMERS: i64 = 3_000;

/// Checks three tokens against a node's store: the last surviving entry of the first incarnation,
/// the entry after it, and an entry of the second incarnation.
fn token_coverages(node: &TestNode, last_sequence: Sequence) -> [TokenCoverage; 3] {
    let stream = StreamKey::new(RegionId(1), ResidencyId(0));
    let store = &node.running().store;
    let watermark = store.applied_watermark(SHARD, stream).unwrap();
    let applied = stream_head(&watermark, store.stream_start(SHARD, stream).as_deref());
    let positions = [(1, last_sequence), (1, last_sequence.next()), (2, Sequence(2))];
    positions.map(|(incarnation, sequence)| {
        let incarnation = Incarnation(incarnation);
        let position = StreamPosition { incarnation, sequence };
        check_coverage(Some(&applied), position)
    })
}

#[tokio::test(start_paused = true)]
async fn tokens_beyond_an_accepted_loss_stay_lost_after_restarts_and_snapshots() {
    let expected = [TokenCoverage::Covered, TokenCoverage::Lost, TokenCoverage::Covered];
    let mut cluster = TestCluster::new(1).await;
    cluster.write_all(CUSTOMERS).await;
    let batch = cluster.batch(0..3);
    let sequence = cluster.send(&batch).await.sequence;
    let survivor = &cluster.nodes[0];
    cluster.region.accept_loss(survivor.member(), survivor.process_run).await;
    let batch = cluster.batch(0..3);
    let next = cluster.send(&batch).await;
    assert_eq!((next.incarnation, next.sequence), (Incarnation(2), Sequence(2)));
    assert_eq!(token_coverages(&cluster.nodes[0], sequence), expected);

    cluster.nodes[0].crash();
    cluster.start(0).await;
    cluster.write_all(100).await;
    assert_eq!(token_coverages(&cluster.nodes[0], sequence), expected, "from the entry in the log");

    cluster.compact_log(CUSTOMERS).await;
    cluster.nodes[0].crash();
    cluster.start(0).await;
    cluster.write_all(100).await;
    assert_eq!(
        token_coverages(&cluster.nodes[0], sequence),
        expected,
        "after the entry was compacted"
    );

    let members: Vec<_> = cluster.nodes[..2].iter().map(TestNode::member).collect();
    cluster.region.set_replicas(&members).await;
    cluster.settle().await;
    assert_eq!(token_coverages(&cluster.nodes[1], sequence), expected, "from a snapshot");
    cluster.nodes[1].crash();
    cluster.start(1).await;
    cluster.settle().await;
    assert_eq!(
        token_coverages(&cluster.nodes[1], sequence),
        expected,
        "after a snapshot and a restart"
    );
    cluster.promote(1).await;
    let batch = cluster.batch(0..3);
    assert_eq!(cluster.send(&batch).await.incarnation, Incarnation(2));
}
