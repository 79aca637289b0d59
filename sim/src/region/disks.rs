//! Reads the disks after a run, so that the checker can compare the committed entries and the rows
//! of every shard. Each disk is opened as a starting node opens it.

use crate::{
    history::{EntryCommittedEvent, EntryShippedEvent, HistoryEvent, ReplicaContentEvent},
    simulation::{SimulatedMachine, node},
};
use proto::{
    entry::{EntryKind, EntryView},
    id::{NodeId, Position, RegionId, ShardId, StreamId},
};
use std::{collections::BTreeMap, sync::Arc};
use store::{LogReadOutcome, ShardHealth, SnapshotChunk, Store};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

/// The id of the only region.
pub const REGION: RegionId = RegionId(1);
/// The maximum number of log bytes per read.
const READ_BYTES: usize = 1 << 20;
/// If a read finds nothing because segments were compacted away, the next read starts this many
/// positions later.
const COMPACTED_GAP_STEP: u64 = 16;

#[derive(Debug)]
pub struct UnreadableDiskError {
    pub host: String,
    pub reason: String,
}

/// Reads the content of all disks.
pub fn read_disks(machines: &[SimulatedMachine]) -> Result<Vec<HistoryEvent>, UnreadableDiskError> {
    let mut events = Vec::new();
    for (index, machine) in machines.iter().enumerate() {
        let host = node::node_name(index);
        let read = read_machine(&host, NodeId(index as u64 + 1), machine, &mut events);
        read.map_err(|reason| UnreadableDiskError { host, reason })?;
    }
    Ok(events)
}

fn read_machine(
    host: &str,
    id: NodeId,
    machine: &SimulatedMachine,
    events: &mut Vec<HistoryEvent>,
) -> Result<(), String> {
    let to_text = |error: &dyn std::error::Error| error.to_string();
    let disk = Arc::new(machine.disk_after_run());
    let (store, _writer, recovered_store) =
        Store::open(disk, node::store_config()).map_err(|error| to_text(&error))?;
    for (shard, recovered_shard) in recovered_store.shards {
        if recovered_shard.state.health != ShardHealth::Complete {
            continue;
        }
        let committed = recovered_shard.state.commit.position;
        read_entries(&store, id, shard, committed, events).map_err(|error| to_text(&error))?;
        let (rows, digest) = digest_rows(&store, shard).map_err(|error| to_text(&error))?;
        events.push(HistoryEvent::ReplicaContent(ReplicaContentEvent {
            replica: host.to_owned(),
            region: REGION,
            shard,
            position: committed,
            rows,
            digest,
        }));
    }
    Ok(())
}

/// Adds events for the committed entries of a shard that its log still has.
fn read_entries(
    store: &Store,
    node: NodeId,
    shard: ShardId,
    committed: Position,
    events: &mut Vec<HistoryEvent>,
) -> std::io::Result<()> {
    let mut next_position = Position(1);
    while next_position <= committed {
        let LogReadOutcome::Entries(read) = store.read_log(shard, next_position, READ_BYTES)?
        else {
            next_position.0 += COMPACTED_GAP_STEP;
            continue;
        };
        next_position.0 += read.len() as u64;
        for bytes in read {
            let view = EntryView::parse(&bytes).expect("the store validated the entry");
            let header = view.header();
            if header.position > committed {
                return Ok(());
            }
            let digest = xxh3_64(&bytes);
            events.push(HistoryEvent::Committed(EntryCommittedEvent {
                region: REGION,
                shard,
                epoch: header.epoch,
                position: header.position,
                digest,
                node,
            }));
            if header.kind == EntryKind::Rows {
                events.push(HistoryEvent::Shipped(EntryShippedEvent {
                    stream: StreamId { origin: header.origin, shard, residency: header.residency },
                    incarnation: header.incarnation,
                    sequence: header.sequence,
                    digest,
                    hlc: Some(header.hlc),
                }));
            }
        }
    }
    Ok(())
}

/// Returns the number of rows of a shard and their digest. Tombstones are ignored, because each
/// store collects them at a different time.
fn digest_rows(store: &Arc<Store>, shard: ShardId) -> Result<(u64, u64), store::ScanError> {
    let mut rows_by_key = BTreeMap::new();
    let mut snapshot = store.snapshot(shard)?;
    while let Some(bytes) = snapshot.next_chunk(READ_BYTES)? {
        let chunk = SnapshotChunk::parse(&bytes).expect("the store just encoded the chunk");
        let SnapshotChunk::Rows(rows) = chunk else {
            continue;
        };
        for row in rows.iter() {
            let record = row.expect("the store just encoded the row");
            if !record.kind().is_tombstone() {
                let key = (record.row_set(), record.key().to_vec());
                rows_by_key.insert(key, (record.crc(), record.position()));
            }
        }
    }
    let mut digest = 0;
    for ((view, key), (crc, position)) in &rows_by_key {
        digest = xxh3_64_with_seed(key, digest ^ u64::from(view.0));
        digest = xxh3_64_with_seed(&position.0.to_le_bytes(), digest ^ u64::from(*crc));
    }
    Ok((rows_by_key.len() as u64, digest))
}
