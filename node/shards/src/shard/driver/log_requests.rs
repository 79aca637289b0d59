//! Queues requests for the thread that reads the log, and passes its results to the replicas and
//! streams that lack the entries.

use super::{PrimaryEvent, ShardDriver};
use crate::shard::{
    log_reads::{CommittedRange, LocalStreamId, LogRead, LogReadResult, LogRequester},
    runner::TICK_INTERVAL,
};
use proto::{
    id::{Position, ReplicaId, ResidencyId, ShardId},
    token::StreamPosition,
};
use replication::{ReadLogResponse, ReplicaEvent, ReplicaProtocol};
use std::sync::Arc;
use tokio::time::Instant;

impl ShardDriver {
    /// Requests committed entries for another replica, and retains the log from there on.
    pub(super) fn read_log_for_replica(
        &mut self,
        shard: ShardId,
        peer: ReplicaId,
        from: Position,
        max_bytes: usize,
    ) {
        let now = self.monotonic();
        self.log_retention.hold_for_reader(self.writer.store(), shard, peer, from, now);
        let Some(replica) = self.replicas.get(&shard) else {
            return;
        };
        // The bytes count once they are read.
        let turn = replica.is_copying_to(peer).then(|| self.log_reads.pace.take_turn(0));
        let reader = LogRequester::Replica { peer, fence: replica.fence(), max_bytes, turn };
        self.request_log_read(shard, from, reader);
    }

    /// Requests the entries of one of this region's streams after a position of the stream. `from`
    /// is the position in the shard's log at which to start. [`PrimaryEvent::StreamRead`] has the result.
    pub(crate) fn read_stream(
        &mut self,
        shard: ShardId,
        residency: ResidencyId,
        after: StreamPosition,
        from: Position,
    ) {
        let stream = LocalStreamId { region: self.host.region, residency };
        self.request_log_read(shard, from, LogRequester::OtherRegions { stream, after });
    }

    fn request_log_read(&mut self, shard: ShardId, from: Position, reader: LogRequester) {
        let waiting = &mut self.log_reads.waiting;
        // A new request supersedes the queued one of the same requester.
        waiting.retain(|other| other.range.shard != shard || !other.reader.is_same(&reader));
        let through = self.replicas.get(&shard).map(ReplicaProtocol::committed);
        waiting.push_back(LogRead {
            store: Arc::clone(self.writer.store()),
            range: CommittedRange { shard, from, through: through.unwrap_or_default().position },
            reader,
        });
    }

    /// Returns the next request for the thread that reads the log, if that thread is idle.
    pub fn take_log_read(&mut self) -> Option<LogRead> {
        let queue = &mut self.log_reads;
        if queue.is_reading {
            return None;
        }
        let is_due = |read: &LogRead| match read.reader {
            // The next chance is the next tick.
            LogRequester::Replica { turn: Some(turn), .. } => {
                turn <= Instant::now() + TICK_INTERVAL
            }
            LogRequester::Replica { turn: None, .. } | LogRequester::OtherRegions { .. } => true,
        };
        let read =
            queue.waiting.iter().position(is_due).and_then(|index| queue.waiting.remove(index));
        queue.is_reading = read.is_some();
        if read.is_none() && !queue.waiting.is_empty() {
            self.request_tick();
        }
        read
    }

    pub(in crate::shard) fn handle_log_read(&mut self, result: LogReadResult) {
        self.log_reads.is_reading = false;
        let LogReadResult { range, reader, entries, next } = result;
        let shard = range.shard;
        let from = range.from;
        match reader {
            LogRequester::Replica { peer, fence, turn, .. } => {
                let replica = self.replicas.get(&shard);
                // A primary of a later epoch has made its own requests.
                if replica.is_none_or(|replica| replica.fence() != fence) {
                    return;
                }
                let response = match entries.filter(|entries| !entries.is_empty()) {
                    Some(entries) => {
                        let bytes = entries.iter().map(|entry| entry.bytes().len()).sum();
                        self.status_table.add_catch_up_bytes(bytes);
                        if turn.is_some() {
                            self.log_reads.pace.take_turn(bytes);
                        }
                        ReadLogResponse::Entries(entries)
                    }
                    None => ReadLogResponse::Compacted,
                };
                let event = ReplicaEvent::LogRead { peer, from, response };
                self.step(shard, event);
            }
            LogRequester::OtherRegions { stream, after } => {
                let residency = stream.residency;
                let positions = from..next;
                self.report(
                    shard,
                    PrimaryEvent::StreamRead { residency, after, positions, entries },
                );
            }
        }
    }
}
