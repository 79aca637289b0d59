//! Checks the records from the logs and disks of nodes: an epoch has one primary process, a
//! committed position and a shipped sequence have one content, and replicas with the same commit
//! position have equal rows.

use super::report::{CheckerReport, Invariant};
use crate::history::{
    EntryCommittedEvent, EntryShippedEvent, History, HistoryEvent, PrimaryEvent,
    ReplicaContentEvent,
};
use proto::id::{
    Epoch, Incarnation, NodeId, Position, ProcessRunId, RegionId, Sequence, ShardId, StreamId,
};
use std::collections::BTreeMap;

pub fn check(history: &History, report: &mut CheckerReport) {
    let (mut processes, mut positions, mut sequences, mut rows) = Default::default();
    for entry in history.entries() {
        let (invariant, (contradiction, subject)) = match &entry.event {
            HistoryEvent::Primary(event) => {
                (Invariant::OnePrimaryPerEpoch, check_primary(&mut processes, event))
            }
            HistoryEvent::Committed(event) => {
                (Invariant::EntriesNeverChange, check_committed(&mut positions, event))
            }
            HistoryEvent::Shipped(event) => {
                (Invariant::EntriesNeverChange, check_shipped(&mut sequences, event))
            }
            HistoryEvent::ReplicaContent(event) => {
                (Invariant::ReplicasConverge, check_replica_content(&mut rows, event))
            }
            HistoryEvent::LossAccepted => {
                // The log of the shard restarts, and its positions restart with it.
                positions.clear();
                rows.clear();
                continue;
            }
            _ => continue,
        };
        report.counts.node_records += 1;
        if let Some((first, later)) = contradiction {
            let message = format!("{subject} was {first}, and now it is {later}");
            report.add(&[invariant], entry.at.0, None, message);
        }
    }
}

/// The first and the later value, if they differ, and a description of the object that they belong
/// to.
type Contradiction = (Option<(String, String)>, String);

fn check_primary(
    processes: &mut BTreeMap<(RegionId, ShardId, Epoch), (NodeId, ProcessRunId)>,
    event: &PrimaryEvent,
) -> Contradiction {
    let key = (event.region, event.shard, event.epoch);
    let subject =
        format!("a primary of region {} shard {} epoch {}", event.region, event.shard, event.epoch);
    (find_difference(processes, key, (event.node, event.process_run)), subject)
}

/// Checks that a committed position has one content in all epochs: a promoted replica keeps
/// everything that is committed.
fn check_committed(
    positions: &mut BTreeMap<(RegionId, ShardId, Position), (Epoch, u64)>,
    event: &EntryCommittedEvent,
) -> Contradiction {
    let key = (event.region, event.shard, event.position);
    let subject = format!(
        "the entry of region {} shard {} at position {}",
        event.region, event.shard, event.position
    );
    (find_difference(positions, key, (event.epoch, event.digest)), subject)
}

fn check_shipped(
    sequences: &mut BTreeMap<(StreamId, Incarnation, Sequence), u64>,
    event: &EntryShippedEvent,
) -> Contradiction {
    let key = (event.stream, event.incarnation, event.sequence);
    let subject = format!(
        "the entry of origin {} shard {} at incarnation {} sequence {}",
        event.stream.origin, event.stream.shard, event.incarnation, event.sequence
    );
    (find_difference(sequences, key, event.digest), subject)
}

fn check_replica_content(
    rows: &mut BTreeMap<(RegionId, ShardId, Position), (u64, u64)>,
    event: &ReplicaContentEvent,
) -> Contradiction {
    let key = (event.region, event.shard, event.position);
    let subject = format!(
        "the content (rows and digest) of region {} shard {} at position {} (now read from {})",
        event.region, event.shard, event.position, event.replica
    );
    (find_difference(rows, key, (event.rows, event.digest)), subject)
}

/// Returns the first value recorded under this key and the new one, if they differ.
fn find_difference<K: Ord, V: PartialEq + Clone + std::fmt::Debug>(
    first_values: &mut BTreeMap<K, V>,
    key: K,
    value: V,
) -> Option<(String, String)> {
    let first = first_values.entry(key).or_insert_with(|| value.clone());
    (*first != value).then(|| (format!("{first:?}"), format!("{value:?}")))
}
