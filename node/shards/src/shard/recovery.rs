//! Converts the shards that a store recovered into the form that the replication protocols need.

use proto::{
    codec::DecodeError,
    id::{Incarnation, LogPosition, RegionId, ShardId},
};
use replication::{
    LogEntry, RecoveredLog, ShardCheckpoint,
    codec::decode_checkpoint,
    deduplication::{DeduplicationTable, WriteReceipt},
    streams::{StreamHead, StreamHeadMap},
};
use std::collections::BTreeMap;
use store::{RecentRequest, RecoveredShard, ShardState, Store, StoredWatermark};

/// The shards of a store that was opened.
#[derive(Debug, Default)]
pub struct RecoveredShards {
    /// The recovered log of each shard.
    pub shards: BTreeMap<ShardId, RecoveredLog>,
    /// Shards that lost durable data on this disk. Their remaining data is not used: they start
    /// empty and outside the in-sync set, and catch up from another replica.
    pub damaged: Vec<ShardId>,
    /// Whether segment files are missing, which may have held further shards.
    pub has_missing_segments: bool,
}

/// Why the state of the shards cannot be recovered from the store.
#[derive(Debug, thiserror::Error)]
pub enum RecoveryError {
    #[error("shard {shard}: {error}")]
    Decode { shard: ShardId, error: DecodeError },
}

/// Recovers the state and the uncommitted tail of each shard in the store.
pub fn recover_shards(
    store: &Store,
    shards: BTreeMap<ShardId, RecoveredShard>,
    region: RegionId,
) -> Result<RecoveredShards, RecoveryError> {
    let mut recovered = RecoveredShards {
        has_missing_segments: store.has_missing_segments(),
        ..RecoveredShards::default()
    };
    for (shard, recovered_shard) in shards {
        if is_dropped(&recovered_shard) {
            continue;
        }
        let recovered_log = if recovered_shard.needs_snapshot() {
            recovered.damaged.push(shard);
            recover_damaged_shard(&recovered_shard)
        } else {
            recover_shard(shard, &recovered_shard, region)?
        };
        recovered.shards.insert(shard, recovered_log);
    }
    Ok(recovered)
}

/// Whether the shard was dropped from this node. Then its state is empty, and it has no tail.
fn is_dropped(recovered: &RecoveredShard) -> bool {
    !recovered.needs_snapshot()
        && recovered.tail.is_empty()
        && recovered.state.commit == LogPosition::default()
}

/// Recovers only the shard's largest HLC timestamp, because the clock must never fall behind it.
fn recover_damaged_shard(recovered: &RecoveredShard) -> RecoveredLog {
    let base = ShardCheckpoint { hlc: recovered.state.largest_hlc, ..ShardCheckpoint::default() };
    RecoveredLog { base, tail: Vec::new() }
}

fn recover_shard(
    shard: ShardId,
    recovered: &RecoveredShard,
    region: RegionId,
) -> Result<RecoveredLog, RecoveryError> {
    let state = &recovered.state;
    let tail = recovered
        .tail
        .iter()
        .map(|bytes| LogEntry::decode(bytes.clone()))
        .collect::<Result<_, _>>()
        .map_err(|error| RecoveryError::Decode { shard, error })?;
    let checkpoint = decode_snapshot_checkpoint(recovered)
        .map_err(|error| RecoveryError::Decode { shard, error })?;
    let base = ShardCheckpoint {
        committed: state.commit,
        incarnation: find_incarnation(state, region).max(checkpoint.incarnation),
        heads: restore_stream_heads(state, region),
        requests: restore_requests(recovered, checkpoint.requests),
        hlc: state.largest_hlc.max(checkpoint.hlc),
    };
    Ok(RecoveredLog { base, tail })
}

/// Decodes the checkpoint of the snapshot from which the shard's log started. Its values are still
/// valid unless the log has newer ones.
fn decode_snapshot_checkpoint(recovered: &RecoveredShard) -> Result<ShardCheckpoint, DecodeError> {
    recovered
        .snapshot_attachment
        .as_ref()
        .map_or(Ok(ShardCheckpoint::default()), |attachment| decode_checkpoint(attachment))
}

/// Restores the heads of this region's own streams. Other streams need none, because their origin
/// numbers their entries.
fn restore_stream_heads(state: &ShardState, region: RegionId) -> StreamHeadMap {
    let mut heads = StreamHeadMap::default();
    for (stream, watermark) in &state.streams {
        if stream.origin == region {
            let start = state.stream_starts.get(stream);
            heads.restore(stream.residency, stream_head(watermark, start.map(AsRef::as_ref)));
        }
    }
    heads
}

/// Builds the head of a stream from its watermark and from the extras of the entry that started its
/// incarnation.
pub fn stream_head(watermark: &StoredWatermark, start: Option<&[u8]>) -> StreamHead {
    let incarnation = watermark.incarnation;
    let sequence = watermark.sequence;
    let head = start.and_then(|extras| StreamHead::from_extras(incarnation, sequence, extras).ok());
    head.unwrap_or_else(|| StreamHead { incarnation, sequence, ..StreamHead::default() })
}

/// Returns the newest incarnation of the shard. A shard with entries has at least the first one,
/// even if none of its streams has entries.
fn find_incarnation(state: &ShardState, region: RegionId) -> Incarnation {
    let newest = state
        .streams
        .iter()
        .filter(|(stream, _)| stream.origin == region)
        .map(|(_, watermark)| watermark.incarnation)
        .max()
        .unwrap_or_default();
    newest.max(Incarnation(u32::from(state.commit.position.0 > 0)))
}

/// Adds the responses of the recent requests in this log to those from the snapshot.
fn restore_requests(
    recovered: &RecoveredShard,
    mut table: DeduplicationTable,
) -> DeduplicationTable {
    if let Some(millis) = recovered.requests_omitted_through {
        table.mark_evicted_through(millis);
    }
    for RecentRequest { header, extras } in &recovered.requests {
        if let Some(receipt) = WriteReceipt::from_head(header, extras) {
            table.restore((header.request, header.part), receipt);
        }
    }
    table
}
