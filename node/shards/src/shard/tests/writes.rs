//! Tests of writes whose rows are prepared before they reach the log thread.

use super::cluster::TestCluster;
use crate::shard::prepare::tests::set;
use proto::{
    environment::Clock as _,
    hlc::Hlc,
    row::{Cell, CellValue, Row},
};
use replication::write::WriteOutcome;
use std::sync::Arc;

/// Creates a cluster with one replica, in which customers 0 and 1 have the values 1 and 1.
async fn new_cluster() -> TestCluster {
    let mut cluster = TestCluster::new(1).await;
    let first = cluster.request(0..2, &|_| set(&[(0, 1), (1, 1)]));
    cluster.send(&first).await;
    cluster
}

fn accepted_rows(response: Option<WriteOutcome>) -> u32 {
    match response {
        Some(WriteOutcome::Written { receipt, .. }) => receipt.outcome.accepted,
        Some(WriteOutcome::Refused { .. } | WriteOutcome::Unknown) | None => 0,
    }
}

fn values(row: &Row) -> Vec<Option<i64>> {
    let value = |cell: &Option<Cell>| match cell {
        Some(Cell::Latest { content: CellValue::Value(bytes), .. }) => {
            Some(i64::from_le_bytes(bytes.as_ref().try_into().unwrap()))
        }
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
    let response = cluster.send_prepared(&prepared_first, prepared, Hlc::ZERO).await;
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
    let response = cluster.send_prepared(&one, prepared, Hlc::ZERO).await;
    assert_eq!(accepted_rows(response), 1);
    let response = cluster.send_prepared(&other, None, Hlc::ZERO).await;
    assert_eq!(accepted_rows(response), 0, "the stored row cannot be read");
}

#[tokio::test(start_paused = true)]
async fn prepared_row_without_an_event_time_is_dated_after_its_token() {
    let mut cluster = new_cluster().await;
    let mut batch = cluster.request(5..6, &|_| set(&[(0, 7)]));
    Arc::get_mut(&mut batch).unwrap().parts[0].rows[0].event_time = None;
    let token = Hlc::from_millis(cluster.clock.now().wall_millis() + 400);
    let preparer = &cluster.nodes[cluster.primary()].running().preparer;
    let prepared = preparer.prepare(&batch, 0).await;
    assert_eq!(accepted_rows(cluster.send_prepared(&batch, prepared, token).await), 1);
    let rows = cluster.rows().remove(0);
    let row = rows.values().find(|row| values(row)[0] == Some(7)).unwrap();
    let Some(Cell::Latest { version, .. }) = &row.cells[0] else {
        panic!("{row:?}");
    };
    assert!(version.event_time >= token.event_time(), "{version:?}");
}
