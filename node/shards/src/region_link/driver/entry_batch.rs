//! Combines entries of one stream that arrived together into one entry of the shard's log, as far
//! as they fit. After a long interruption, catch-up then costs as much as the number of changed
//! rows, and not as the number of writes.

use super::{
    RegionLinks,
    apply::{RETRY_INTERVAL, RowOrigin},
    incoming_stream::find_ended_incarnations,
};
use crate::{
    failpoint,
    region_link::{RecordOutcome, RowMergeError},
    shard::ShardDriver,
};
use proto::{
    hlc::Hlc,
    id::{ShardId, StreamKey},
    limits::ROWS_PER_ENTRY,
    link::LinkEntry,
    token::StreamPosition,
};
use replication::{RemoteEntry, ReplicaEvent, link::follows};
use std::mem;

/// The most bytes of entries in one batch. After merging they fill about one entry of this log.
const BATCH_BYTES: usize = 512 << 10;

/// Consecutive entries of a stream that are not appended yet.
pub(super) struct EntryBatch {
    entries: Vec<LinkEntry>,
    /// The transport position from which reading continues after the last entry.
    transport_position: u64,
    /// The stream's position in the shard's log before this batch.
    previous_position: StreamPosition,
    row_count: usize,
    bytes: usize,
}

impl EntryBatch {
    const fn new(previous_position: StreamPosition) -> Self {
        Self {
            entries: Vec::new(),
            transport_position: 0,
            previous_position,
            row_count: 0,
            bytes: 0,
        }
    }

    fn has_capacity_for(&self, entry: &LinkEntry) -> bool {
        let ends_no_incarnation = |entry: &LinkEntry| entry.ended_incarnations().is_empty();
        let fits = self.row_count + entry.row_count() <= ROWS_PER_ENTRY
            && self.bytes + entry.bytes().len() <= BATCH_BYTES;
        // An entry that starts an incarnation is appended alone, because it lists the incarnations
        // that have ended.
        self.entries.is_empty()
            || fits && ends_no_incarnation(entry) && self.entries.iter().all(ends_no_incarnation)
    }

    fn push(&mut self, entry: LinkEntry, transport_position: u64) {
        self.transport_position = transport_position;
        self.row_count += entry.row_count();
        self.bytes += entry.bytes().len();
        self.entries.push(entry);
    }
}

impl RegionLinks {
    /// Adds the next entry of a stream to its batch.
    pub(super) fn add_to_batch(
        &mut self,
        shards: &mut ShardDriver,
        shard: ShardId,
        stream: StreamKey,
        entry: LinkEntry,
        position: u64,
    ) {
        let Some(incoming_stream) = self.incoming_stream(shard, stream) else {
            return;
        };
        // A copy that was merged in the meantime already has the entry.
        if incoming_stream.retry_at.is_some() || entry.stream_position() <= incoming_stream.position
        {
            return;
        }
        let batch = incoming_stream.batch.as_ref();
        if batch.is_some_and(|batch| !batch.has_capacity_for(&entry)) {
            self.append_batch(shards, shard, stream);
        }
        let retry_at = shards.monotonic().plus(RETRY_INTERVAL);
        let Some(incoming_stream) = self.incoming_stream(shard, stream) else {
            return;
        };
        // The previous batch may just have been refused.
        if incoming_stream.retry_at.is_some() {
            return;
        }
        // The link counts every entry that it passed on, but the log may have refused some. An
        // entry after a gap must not be appended.
        if !follows(incoming_stream.position, &find_ended_incarnations(shards, &entry), &entry) {
            incoming_stream.retry_at = Some(retry_at);
            return;
        }
        let previous_position =
            mem::replace(&mut incoming_stream.position, entry.stream_position());
        let batch = incoming_stream.batch.get_or_insert_with(|| EntryBatch::new(previous_position));
        batch.push(entry, position);
        self.pending_batches.insert((shard, stream));
    }

    /// Appends all batches.
    pub(super) fn append_batches(&mut self, shards: &mut ShardDriver) {
        for (shard, stream) in mem::take(&mut self.pending_batches) {
            self.append_batch(shards, shard, stream);
        }
    }

    /// Appends the batch of a stream. If this fails, the entries are read again after a moment.
    pub(super) fn append_batch(
        &mut self,
        shards: &mut ShardDriver,
        shard: ShardId,
        stream: StreamKey,
    ) {
        let incoming_stream = self.incoming_stream(shard, stream);
        let Some(batch) = incoming_stream.and_then(|incoming_stream| incoming_stream.batch.take())
        else {
            return;
        };
        let Some(last) = batch.entries.last() else {
            return;
        };
        let hlc = batch.entries.iter().map(LinkEntry::hlc).max().unwrap_or(Hlc::ZERO);
        let source = RowOrigin {
            shard,
            origin: stream.origin,
            residency: stream.residency,
            hlc,
            complete_copy: None,
            always_write: false,
        };
        let is_copying = self.paused_shards.contains(&shard);
        let merged_rows = if is_copying {
            Err(RowMergeError::StreamPaused)
        } else {
            let rows = batch.entries.iter().flat_map(LinkEntry::rows);
            self.merge_rows(shards, &source, rows)
        };
        let outcome = match merged_rows {
            Ok(rows) => {
                let remote =
                    RemoteEntry::from_stream_entries(last, hlc, batch.transport_position, rows);
                let arrival = self.arrival(shards, batch.entries[0].hlc());
                shards.step(shard, ReplicaEvent::Remote(remote.with_arrival(arrival)));
                if let Some(incoming_stream) = self.incoming_stream(shard, stream) {
                    incoming_stream.progress.refused = None;
                }
                failpoint::reach("link-appended");
                RecordOutcome::Applied
            }
            Err(error) => {
                let reason = error.to_string();
                tracing::debug!(%shard, origin = stream.origin.0, reason, "entries of another region could not be appended yet");
                let now = shards.monotonic();
                if let Some(incoming_stream) = self.incoming_stream(shard, stream) {
                    incoming_stream.position = batch.previous_position;
                    incoming_stream.retry_at = Some(now.plus(RETRY_INTERVAL));
                    if !is_copying {
                        incoming_stream.progress.record_refusal(now, reason);
                    }
                }
                RecordOutcome::Deferred
            }
        };
        self.counters.add_records(stream.origin, outcome, batch.entries.len() as u64);
    }
}
