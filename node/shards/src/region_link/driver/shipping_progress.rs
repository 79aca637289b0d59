//! Tracks how far this region's own streams are shipped to other regions, and reads their entries
//! from the log. The progress is logged from time to time, as a position of the shard's log. A new
//! primary continues from there, and the log is retained from there on.

use super::{RegionLinks, outgoing_stream::OutgoingStream};
use crate::{
    failpoint,
    shard::{
        ShardDriver,
        log_reads::{CommittedRange, LocalStreamId, read_stream},
    },
};
use proto::{
    entry::EntryView,
    id::{Position, ResidencyId, Sequence, ShardId, StreamKey},
    token::StreamPosition,
};
use replication::{
    LogEntry, MonotonicMicros, RemoteEntry, ReplicaEvent, ReplicaProtocol,
    limits::TRANSPORT_POSITION_INTERVAL,
    link::{Audience, Outbox, OutboxEvent},
    streams::decode_incarnations,
};
use std::ops::Range;
use store::LogReader;

/// If a stream has no new entries, its progress is logged after this many entries of the shard's
/// log.
const IDLE_ENTRIES: u64 = 4_096;
/// Or after this time. An idle shard still logs how far it has read other regions, a few entries in
/// each segment. All shards share the segments, so none could be deleted while these are retained.
const IDLE_INTERVAL: MonotonicMicros = MonotonicMicros(60_000_000);
/// The shortest time for which entries are retained after they were sent, unless `erase_within` is too short for that.
const RETENTION_AFTER_SEND: MonotonicMicros = MonotonicMicros(60_000_000);
/// How long to wait before a *skip* entry is requested again. The clock's bound may have prevented
/// it.
const SKIP_RETRY_INTERVAL: MonotonicMicros = MonotonicMicros(2_000_000);

impl RegionLinks {
    /// Opens an outgoing stream after the last entry that is known to be sent.
    pub(super) fn open_outgoing_stream(
        &mut self,
        shards: &ShardDriver,
        shard: ShardId,
        residency: ResidencyId,
    ) -> OutgoingStream {
        let watermark = shards
            .store()
            .applied_watermark(shard, StreamKey::new(self.region, residency))
            .unwrap_or_default();
        let head = shards.replica(shard).and_then(|replica| replica.head(residency));
        let end = head.map_or_else(StreamPosition::default, |head| StreamPosition {
            incarnation: head.incarnation,
            sequence: head.sequence,
        });
        let shipped = Position(watermark.transport_position);
        let now = shards.monotonic();
        let reader = LogReader::open(shards.store(), shard, shipped);
        // If other regions read this log directly, they know the position from which to continue.
        let position = if self.has_shared_log() {
            self.last_shipped_entry(shards, shard, residency, shipped, end)
        } else {
            end
        };
        OutgoingStream {
            outbox: Outbox::new(Audience::AllRegions, position, end),
            reader,
            shipped_through: shipped,

            logged_at: now,
            sent_through: shipped,
            sent_through_at: now,
            skip_requested_at: None,
            recovery: None,
        }
    }

    /// Returns the last entry of a stream at or below a log position: the one before the first
    /// entry after the position.
    fn last_shipped_entry(
        &self,
        shards: &ShardDriver,
        shard: ShardId,
        residency: ResidencyId,
        through: Position,
        end: StreamPosition,
    ) -> StreamPosition {
        let committed = shards.replica(shard).map(ReplicaProtocol::committed);
        let mut range = CommittedRange {
            shard,
            from: through.next(),
            through: committed.unwrap_or_default().position,
        };
        let stream = LocalStreamId { region: self.region, residency };
        match read_stream(shards.store(), &mut range, stream) {
            // The log no longer has these entries. The outbox requests them again and then reports
            // the gap.
            None => StreamPosition::default(),
            Some(entries) => entries.first().map_or(end, previous_entry),
        }
    }

    /// Requests the stream's next entries that were not read yet.
    pub(super) fn request_next_entries(
        &mut self,
        shards: &mut ShardDriver,
        shard: ShardId,
        residency: ResidencyId,
        after: StreamPosition,
    ) {
        if let Some(stream) = self.outgoing_stream(shard, residency) {
            let from = stream.next_log_position();
            shards.read_stream(shard, residency, after, from);
        }
    }

    /// Handles the response to [`Self::request_next_entries`]. There is no entry of the stream at
    /// `positions`, which precede the returned ones.
    pub(super) fn handle_stream_entries(
        &mut self,
        shards: &mut ShardDriver,
        shard: ShardId,
        residency: ResidencyId,
        after: StreamPosition,
        positions: Range<Position>,
        entries: Option<Vec<LogEntry>>,
    ) {
        let Some(stream) = self.outgoing_stream(shard, residency) else {
            return;
        };
        // The stream was opened again in the meantime, and has made its own request.
        if stream.next_log_position() != positions.start {
            return;
        }
        // The outbox may accept only some of the entries, so only its window knows where to
        // continue after them.
        stream.reader.seek(Position(positions.end.0 - 1));
        self.step_outbox(shards, shard, residency, OutboxEvent::LogRead { after, entries });
    }

    /// Logs how far streams are shipped. A new primary, or this node after a restart, continues
    /// from there.
    pub(super) fn log_shipping_progress(&mut self, shards: &mut ShardDriver) {
        let now = shards.monotonic();
        let streams: Vec<(ShardId, ResidencyId)> = self
            .led_shards
            .iter()
            .flat_map(|(shard, links)| {
                links.outgoing_streams.keys().map(|residency| (*shard, *residency))
            })
            .collect();
        for (shard, residency) in streams {
            self.log_stream_progress(shards, shard, residency, now);
        }
    }

    /// Updates the shipped position if other regions read this log directly. Entries then count as
    /// shipped some time after they were sent to all regions. Until then, a region can read again
    /// what was lost on the way.
    fn update_shipped_position(
        &mut self,
        shards: &ShardDriver,
        shard: ShardId,
        residency: ResidencyId,
        now: MonotonicMicros,
    ) {
        if self.has_shared_log() {
            return;
        }
        let streams = self.streams.remote_streams();
        let region_count = streams.filter(|stream| stream.residency == residency).count();
        let own_streams = &self.own_streams;
        let Some(position) = own_streams.sent_to_all(shard, residency, region_count) else {
            return;
        };
        let Some(stream) = self.outgoing_stream(shard, residency) else {
            return;
        };
        // An entry waits for up to two of these periods, and the log contains erased values too.
        let limit =
            MonotonicMicros((shards.store().settings().erase_within / 8).as_micros() as u64);
        if now.since(stream.sent_through_at) >= RETENTION_AFTER_SEND.min(limit) {
            stream.shipped_through = stream.shipped_through.max(stream.sent_through);
            stream.sent_through = position;
            stream.sent_through_at = now;
        }
    }

    fn log_stream_progress(
        &mut self,
        shards: &mut ShardDriver,
        shard: ShardId,
        residency: ResidencyId,
        now: MonotonicMicros,
    ) {
        let has_shared_log = self.has_shared_log();
        let replica = shards.replica(shard).filter(|replica| replica.can_append());
        let Some(committed) = replica.map(|replica| replica.committed().position) else {
            return;
        };
        self.update_shipped_position(shards, shard, residency, now);
        let Some(stream) = self.outgoing_stream(shard, residency) else {
            return;
        };
        if stream
            .skip_requested_at
            .is_some_and(|requested_at| now.since(requested_at) >= SKIP_RETRY_INTERVAL)
        {
            self.append_skip_entry(shards, shard, residency);
            return;
        }
        if now.since(stream.logged_at) < TRANSPORT_POSITION_INTERVAL {
            return;
        }
        let has_progress = stream.shipped_through > stream.reader.stored_position();
        let is_drained = has_shared_log && stream.outbox.is_drained();
        let new_entries = committed.0.saturating_sub(stream.reader.stored_position().0);
        let is_position_old = is_position_old(new_entries, now.since(stream.logged_at));
        if !(has_progress || is_drained && is_position_old) {
            return;
        }
        let through = if is_drained { committed } else { stream.shipped_through };
        stream.reader.record_stored(through);
        stream.logged_at = now;
        let remote = RemoteEntry::shipped_position(self.region, residency, through);
        shards.step(shard, ReplicaEvent::Remote(remote));
        failpoint::reach("link-shipped");
    }
}

/// Whether the position of a stream without new entries must be logged again. It was logged `age`
/// ago, and the shard's log has `new_entries` after it.
fn is_position_old(new_entries: u64, age: MonotonicMicros) -> bool {
    new_entries > IDLE_ENTRIES || new_entries > 0 && age >= IDLE_INTERVAL
}

/// Returns the position of the entry before `entry` in its stream.
fn previous_entry(entry: &LogEntry) -> StreamPosition {
    let header = entry.header();
    if header.sequence > Sequence(1) {
        return StreamPosition {
            incarnation: header.incarnation,
            sequence: Sequence(header.sequence.0 - 1),
        };
    }
    let view =
        EntryView::parse(entry.bytes()).expect("entries are validated when they are received");
    let incarnations = decode_incarnations(view.extras()).unwrap_or_default();
    incarnations.last().map_or_else(StreamPosition::default, |incarnation| StreamPosition {
        incarnation: incarnation.incarnation,
        sequence: incarnation.last_sequence,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use proto::limits::REQUEST_ID_WINDOW;

    /// The log is retained for request ids anyway. `chaos soak` checks that segments are deleted.
    #[test]
    fn idle_stream_retains_the_log_no_longer_than_request_ids_do() {
        assert!(is_position_old(1, MonotonicMicros::from(REQUEST_ID_WINDOW / 2)));
        assert!(!is_position_old(0, MonotonicMicros::from(REQUEST_ID_WINDOW)));
        assert!(!is_position_old(IDLE_ENTRIES, TRANSPORT_POSITION_INTERVAL));
        assert!(is_position_old(IDLE_ENTRIES + 1, TRANSPORT_POSITION_INTERVAL));
    }
}
