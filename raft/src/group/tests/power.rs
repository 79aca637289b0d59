//! Simulates a power loss at each disk operation. Everything that was acknowledged must still exist
//! afterwards, and nothing that was truncated may return.

use super::{entry, log_id, open};
use crate::{
    group::{applied::MemoryState, types::LogId},
    placement::Placement,
};
use openraft::{
    RaftLogReader, RaftSnapshotBuilder, Vote,
    storage::{RaftLogStorage, RaftLogStorageExt, RaftStateMachine},
};
use std::{collections::BTreeMap, sync::Arc};
use store::disk::{Disk, DiskFault, FaultDisk};

/// The state that was reported to openraft as durable.
#[derive(Default, Clone)]
struct DurableState {
    vote: Option<Vote<u64>>,
    entries: BTreeMap<u64, LogId>,
    purged: Option<LogId>,
    snapshot: Option<LogId>,
    committed: Option<LogId>,
    state: Placement,
    /// The last request, if it was not acknowledged. Its effect may or may not be durable.
    unacknowledged_request: Option<LastRequest>,
}

#[derive(Clone, Copy)]
enum LastRequest {
    Vote(Vote<u64>),
    Append(LogId),
    Truncate(u64),
    Purge(LogId),
    Other,
}

/// Votes, appends, truncates, builds snapshots and purges until the disk fails.
async fn run_until_failure(
    disk: &Arc<dyn Disk>,
    acknowledged: &mut DurableState,
) -> Result<(), Box<dyn std::error::Error>> {
    let (mut log, mut machine) = open(disk, Box::new(MemoryState));
    let mut index = 0;
    for round in 0..6 {
        let term = round + 1;
        let vote = Vote::new(term, 1);
        acknowledged.unacknowledged_request = Some(LastRequest::Vote(vote));
        log.save_vote(&vote).await?;
        acknowledged.vote = Some(vote);
        for _ in 0..25 {
            acknowledged.unacknowledged_request = Some(LastRequest::Append(log_id(term, index)));
            log.blocking_append([entry(term, index)]).await?;
            acknowledged.entries.insert(index, log_id(term, index));
            index += 1;
        }
        let truncated_from = index - 3;
        acknowledged.unacknowledged_request = Some(LastRequest::Truncate(truncated_from));
        log.truncate(log_id(term, truncated_from)).await?;
        acknowledged.entries.split_off(&truncated_from);
        index = truncated_from;

        acknowledged.unacknowledged_request = Some(LastRequest::Other);
        let committed = acknowledged.entries[&(index - 1)];
        log.save_committed(Some(committed)).await?;
        acknowledged.committed = Some(committed);
        let first = machine.last_applied().map_or(0, |last| last.index + 1);
        machine.apply(log.try_get_log_entries(first..index).await?).await?;
        acknowledged.state = Placement::clone(&machine.watch().borrow().state);
        if round % 2 == 1 {
            let snapshot = machine.get_snapshot_builder().await.build_snapshot().await?;
            acknowledged.snapshot = snapshot.meta.last_log_id;
            let purged = acknowledged.entries[&(index - 5)];
            acknowledged.unacknowledged_request = Some(LastRequest::Purge(purged));
            log.purge(purged).await?;
            acknowledged.purged = Some(purged);
            acknowledged.entries = acknowledged.entries.split_off(&(purged.index + 1));
        }
    }
    acknowledged.unacknowledged_request = None;
    Ok(())
}

async fn check_recovery(disk: &Arc<dyn Disk>, acknowledged: &DurableState, operation: u64) {
    let (mut log, mut machine) = open(disk, Box::new(MemoryState));
    let vote = log.read_vote().await.unwrap();
    let is_unacknowledged_vote = matches!(acknowledged.unacknowledged_request, Some(LastRequest::Vote(requested)) if vote == Some(requested));
    assert!(
        vote == acknowledged.vote || is_unacknowledged_vote,
        "operation {operation}: vote {vote:?}, acknowledged {:?}",
        acknowledged.vote
    );

    let entries = log.try_get_log_entries(..).await.unwrap();
    let found: BTreeMap<u64, LogId> =
        entries.iter().map(|entry| (entry.log_id.index, entry.log_id)).collect();
    let mut expected = acknowledged.entries.clone();
    match acknowledged.unacknowledged_request {
        Some(LastRequest::Append(id)) if found.contains_key(&id.index) => {
            expected.insert(id.index, id);
        }
        Some(LastRequest::Truncate(index)) if !found.contains_key(&index) => {
            expected.split_off(&index);
        }
        Some(LastRequest::Purge(id)) if !found.contains_key(&id.index) => {
            expected = expected.split_off(&(id.index + 1));
        }
        _ => {}
    }
    assert_eq!(found, expected, "operation {operation}");

    // The state comes from the snapshot file and the committed part of the log.
    let committed = log.read_committed().await.unwrap();
    assert!(committed >= acknowledged.committed, "operation {operation}: {committed:?}");
    assert!(machine.last_applied() >= acknowledged.snapshot, "operation {operation}");
    let first = machine.last_applied().map_or(0, |last| last.index + 1);
    let last = committed.map_or(0, |last| last.index + 1);
    if first < last {
        machine.apply(log.try_get_log_entries(first..last).await.unwrap()).await.unwrap();
    }
    if committed == acknowledged.committed && committed.is_some() {
        assert_eq!(
            Placement::clone(&machine.watch().borrow().state).policy,
            acknowledged.state.policy,
            "operation {operation}"
        );
    }
    // The log accepts further entries.
    let next = log.last().map_or(0, |last| last.index + 1);
    log.blocking_append([entry(99, next)]).await.unwrap();
}

#[tokio::test]
async fn acknowledged_state_survives_a_power_loss_at_every_operation() {
    let intact_disk = FaultDisk::new(0);
    let mut acknowledged = DurableState::default();
    run_until_failure(&(Arc::new(intact_disk.clone()) as Arc<dyn Disk>), &mut acknowledged)
        .await
        .unwrap();
    let operations = intact_disk.change_count();
    assert!(operations > 300, "{operations}");
    for operation in 0..operations {
        let disk = FaultDisk::new(operation);
        let shared: Arc<dyn Disk> = Arc::new(disk.clone());
        disk.fail_change(operation, DiskFault::PowerLoss);
        let mut acknowledged = DurableState {
            unacknowledged_request: Some(LastRequest::Other),
            ..DurableState::default()
        };
        // At the first operations, even opening the log fails; nothing has been acknowledged by
        // then.
        let result = catch_panic(run_until_failure(&shared, &mut acknowledged)).await;
        assert!(!matches!(result, Some(Ok(()))), "operation {operation} did not fail");
        disk.crash();
        check_recovery(&shared, &acknowledged, operation).await;
    }
}

/// The result of a future, or `None` if it panicked.
async fn catch_panic<F: Future>(future: F) -> Option<F::Output> {
    let mut future = Box::pin(future);
    std::future::poll_fn(move |context| {
        let polled = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            future.as_mut().poll(context)
        }));
        match polled {
            Ok(polled) => polled.map(Some),
            Err(_) => std::task::Poll::Ready(None),
        }
    })
    .await
}
