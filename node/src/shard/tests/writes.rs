//! Tests of writes whose rows are prepared before they reach the log thread.

use super::cluster::TestCluster;
use crate::shard::{PartWriteResponse, prepare::tests::set};
use proto::row::{Cell, CellValue, Row};

/// Creates a cluster with one replica, in which customers 0 and 1 have the values 1 and 1.
async fn new_cluster() -> TestCluster {
    let mut cluster = TestCluster::new(1).await;
    let first = cluster.request(0..2, &|_| set(&[(0, 1), (1, 1)]));
    cluster.send(&first).await;
    cluster
}

fn accepted_rows(response: Option<PartWriteResponse>) -> u32 {
    match response {
        Some(PartWriteResponse::Written { receipt, .. }) => receipt.outcome.accepted,
        Some(PartWriteResponse::Refused { .. } | PartWriteResponse::Unknown) | None => 0,
    }
}

fn values(row: &Row) -> Vec<Option<i64>> {
    let value = |cell: &Option<Cell>| match cell {
        Some(Cell::Latest {
            content: CellValue::Value(bytes),
            ..
        }) => Some(i64::from_le_bytes(bytes.as_ref().try_into().unwrap())),
        _ => None,
    };
    row.cells.iter().map(value).collect()
}

#[tokio::test(start_paused = true)]
async fn row_that_changed_after_it_was_prepared_is_merged_again() {
    let mut cluster = new_cluster().await;
    let prepared_first = cluster.request(0..2, &|_| set(&[(0, 7)]));
    let written_first = cluster.request(1..2, &|_| set(&[(1, 8)]));
    let preparer = &cluster.nodes[cluster.primary()].running().preparer;
    let prepared = preparer.prepare(&prepared_first, 0).await;
    assert!(prepared.is_some());
    cluster.send(&written_first).await;
    let response = cluster.send_prepared(&prepared_first, prepared).await;
    assert_eq!(accepted_rows(response), 2);
    let mut rows: Vec<_> = cluster.rows()[0].values().map(values).collect();
    rows.sort();
    assert_eq!(rows, [[Some(7), Some(1)], [Some(7), Some(8)]]);
}

#[tokio::test(start_paused = true)]
async fn log_thread_does_not_read_rows_that_were_prepared() {
    let mut cluster = new_cluster().await;
    let one = cluster.request(0..1, &|_| set(&[(0, 7)]));
    let other = cluster.request(1..2, &|_| set(&[(0, 7)]));
    let primary = &cluster.nodes[cluster.primary()];
    let prepared = primary.running().preparer.prepare(&one, 0).await;
    primary.corrupt_rows(&[0, 1]);
    let response = cluster.send_prepared(&one, prepared).await;
    assert_eq!(accepted_rows(response), 1);
    let response = cluster.send_prepared(&other, None).await;
    assert_eq!(accepted_rows(response), 0, "the stored row cannot be read");
}
