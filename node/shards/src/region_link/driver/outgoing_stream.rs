//! The outgoing replication streams, if all other regions read one shared log of this region.
//!
//! All shards of a residency share one writer session. If the outcome of a record is unknown, the
//! session ends, another one begins, and each stream sends its unconfirmed entries again.

use super::{RegionLinks, heartbeat::PROGRESS_TIMEOUT, incarnation_recovery::StreamRecovery};
use crate::{
    failpoint,
    region_link::RecordOutcome,
    region_log::{DeliveryReport, RecordSendError, RecordTag, RegionLogWriter},
    shard::ShardDriver,
};
use proto::{
    entry::{EntryKind, EntryView},
    hlc::Hlc,
    id::{Position, ResidencyId, ShardId, StreamKey},
    token::StreamPosition,
};
use replication::{
    LogEntry, MonotonicMicros, ReplicaEvent, StreamCommand,
    closed_timestamps::CloseRound,
    link::{Outbox, OutboxEffect, OutboxEvent},
};
use std::{collections::BTreeMap, sync::Arc};
use store::LogReader;

/// The tag of heartbeats, whose delivery nobody tracks.
pub(super) const HEARTBEAT_TAG: RecordTag = RecordTag(0);

/// A writer that confirms nothing for this long is replaced. If a Kafka topic is deleted and
/// created again, the client library may wait forever without an error.
const CONFIRMATION_TIMEOUT_MICROS: u64 = 15_000_000;

/// One outgoing stream.
pub(super) struct OutgoingStream {
    pub(super) outbox: Outbox,
    /// How far the stream's entries were read. Its stored position is the shipped position that was last logged.
    pub(super) reader: LogReader,
    /// The log position up to which the stream's entries are shipped: the transport has stored
    /// them, or all regions that read this log directly were sent them some time ago.
    pub(super) shipped_through: Position,

    /// When the shipped position was last logged.
    pub(super) logged_at: MonotonicMicros,
    /// The log position up to which all regions that read this log directly were sent entries.
    pub(super) sent_through: Position,
    /// When `sent_through` was determined.
    pub(super) sent_through_at: MonotonicMicros,
    /// When a *skip* entry was last requested, because unsent entries are no longer in the log.
    pub(super) skip_requested_at: Option<MonotonicMicros>,
    /// The recovery of lost entries from other regions. Until it is complete, the stream has no
    /// closed timestamp.
    pub(super) recovery: Option<StreamRecovery>,
}

/// The writer session of one residency's log.
#[derive(Default)]
pub(super) struct OutgoingLog {
    pub(super) writer: Option<Box<dyn RegionLogWriter>>,
    session: u64,
    next_tag: usize,
    /// The records without a delivery report, by tag.
    in_flight: BTreeMap<usize, InFlightRecord>,
    /// Whether the writer's queue is full. The streams wait for delivery reports.
    is_full: bool,
    /// Why the writer must be replaced.
    pub(super) error: Option<String>,
    /// Since when the writer has had unconfirmed records without confirming any of them.
    unconfirmed_since: Option<MonotonicMicros>,
    /// Why no writer can be opened, or why the writer makes no progress.
    pub(super) unavailable: Option<Arc<str>>,
}

impl OutgoingLog {
    /// Records that the writer accepted a record.
    pub(super) fn record_send(&mut self, now: MonotonicMicros) {
        self.unconfirmed_since.get_or_insert(now);
    }
}

/// A record that the writer accepted and has not confirmed.
#[derive(Debug, Clone, Copy)]
struct InFlightRecord {
    shard: ShardId,
    stream_position: StreamPosition,
    /// The entry's position in the shard's log.
    position: Position,
}

impl RegionLinks {
    /// Opens a writer session, unless there is one.
    pub(super) fn open_writer(&mut self, residency: ResidencyId) {
        let Some(logs) = &self.logs else {
            return;
        };
        self.outgoing_logs.entry(residency).or_insert_with(|| {
            logs.open_writer(residency);
            OutgoingLog::default()
        });
    }

    pub(super) fn handle_writer_opened(
        &mut self,
        shards: &mut ShardDriver,
        residency: ResidencyId,
        writer: Box<dyn RegionLogWriter>,
    ) {
        let Some(outgoing_log) = self.outgoing_logs.get_mut(&residency) else {
            return;
        };
        outgoing_log.session += 1;
        outgoing_log.writer = Some(writer);
        outgoing_log.in_flight.clear();
        outgoing_log.is_full = false;
        outgoing_log.error = None;
        outgoing_log.unconfirmed_since = None;
        outgoing_log.unavailable = None;
        let session = outgoing_log.session;
        tracing::info!(
            residency = residency.0,
            session,
            "a writer session for this region's log was opened"
        );
        let led_shards: Vec<ShardId> = self.led_shards.keys().copied().collect();
        for shard in led_shards {
            let opened = OutboxEvent::Opened { session, from: None };
            self.step_outbox(shards, shard, residency, opened);
        }
    }

    /// Opens the outboxes of a shard for the existing sessions.
    pub(super) fn start_sending(&mut self, shards: &mut ShardDriver, shard: ShardId) {
        let sessions: Vec<(ResidencyId, u64)> = self
            .outgoing_logs
            .iter()
            .filter(|(_, outgoing_log)| outgoing_log.writer.is_some())
            .map(|(residency, outgoing_log)| (*residency, outgoing_log.session))
            .collect();
        for (residency, session) in sessions {
            let opened = OutboxEvent::Opened { session, from: None };
            self.step_outbox(shards, shard, residency, opened);
        }
    }

    /// Handles a committed entry of a replication stream, of this region or of another one.
    pub(super) fn handle_committed_entry(
        &mut self,
        shards: &mut ShardDriver,
        shard: ShardId,
        entry: LogEntry,
    ) {
        let header = *entry.header();
        if !self.led_shards.contains_key(&shard) {
            return;
        }
        if header.origin == self.region && !self.has_shared_log() {
            self.own_streams.notify();
        } else if header.origin == self.region {
            if header.kind == EntryKind::Skip
                && let Some(outgoing_stream) = self.outgoing_stream(shard, header.residency)
            {
                outgoing_stream.skip_requested_at = None;
            }
            let ready = OutboxEvent::Ready(entry);
            self.step_outbox(shards, shard, header.residency, ready);
        } else {
            let position =
                StreamPosition { incarnation: header.incarnation, sequence: header.sequence };
            let stream = StreamKey::from(&header);
            self.handle_committed_remote_entry(shards, shard, stream, position);
        }
    }

    /// Handles a completed round of closed timestamps.
    pub(super) fn handle_closed_round(
        &mut self,
        shards: &mut ShardDriver,
        shard: ShardId,
        round: &CloseRound,
        sent_at: MonotonicMicros,
    ) {
        self.tombstone_collectors.record_closed_timestamp(shard, round.hlc);
        let Some(links) = self.led_shards.get(&shard) else {
            return;
        };
        if !self.has_shared_log() {
            self.own_streams.record_closed_round(shard, round, sent_at);
            return;
        }
        let residencies: Vec<ResidencyId> = links.outgoing_streams.keys().copied().collect();
        for residency in residencies {
            let position = round.position_of(residency);
            let closed = OutboxEvent::Closed { position, hlc: round.hlc, sent_at };
            self.step_outbox(shards, shard, residency, closed);
        }
    }

    /// Handles the delivery reports of all writers.
    pub(super) fn handle_delivery_reports(&mut self, shards: &mut ShardDriver) {
        let residencies: Vec<ResidencyId> = self.outgoing_logs.keys().copied().collect();
        for residency in residencies {
            self.handle_writer_reports(shards, residency);
        }
    }

    fn handle_writer_reports(&mut self, shards: &mut ShardDriver, residency: ResidencyId) {
        let Some(outgoing_log) = self.outgoing_logs.get_mut(&residency) else {
            return;
        };
        let session = outgoing_log.session;
        if let Some(error) = outgoing_log.error.take() {
            tracing::warn!(
                residency = residency.0,
                error,
                "the writer of this region's log failed; a new one is opened"
            );
            self.end_session(shards, residency, session);
            return;
        }
        let reports = outgoing_log.writer.as_mut().map(|writer| writer.take_delivery_reports());
        if reports.as_ref().is_some_and(|reports| !reports.is_empty()) {
            outgoing_log.unconfirmed_since = None;
            outgoing_log.unavailable = None;
        }
        let now = shards.monotonic();
        let unconfirmed_since = outgoing_log.unconfirmed_since;
        if unconfirmed_since.is_some_and(|since| now.since(since) >= PROGRESS_TIMEOUT) {
            let reason = "this region's own Kafka brokers confirm no records; check that they run";
            outgoing_log.unavailable.get_or_insert_with(|| reason.into());
        }
        if unconfirmed_since.is_some_and(|since| now.since(since).0 >= CONFIRMATION_TIMEOUT_MICROS)
        {
            tracing::warn!(
                residency = residency.0,
                "the writer of this region's log confirms nothing; a new one is opened"
            );
            self.end_session(shards, residency, session);
            return;
        }
        let mut records: BTreeMap<ShardId, InFlightRecord> = BTreeMap::new();
        for report in reports.unwrap_or_default() {
            match report {
                DeliveryReport::Delivered(tag) => {
                    // The broker has the record, but this node has not recorded it yet.
                    failpoint::reach("link-delivered");
                    if let Some(record) = outgoing_log.in_flight.remove(&tag.0) {
                        records.insert(record.shard, record);
                        self.counters.add_records(self.region, RecordOutcome::Sent, 1);
                    }
                }
                DeliveryReport::Unknown(_, error) => {
                    tracing::warn!(
                        residency = residency.0,
                        error,
                        "the outcome of a record is unknown; all unconfirmed records are sent again"
                    );
                    self.end_session(shards, residency, session);
                    return;
                }
            }
        }
        for (shard, record) in records {
            if let Some(stream) = self.outgoing_stream(shard, residency) {
                stream.shipped_through = stream.shipped_through.max(record.position);
            }
            let through = record.stream_position;
            self.step_outbox(shards, shard, residency, OutboxEvent::Delivered { session, through });
        }
        self.resume_outboxes(shards, residency);
    }

    fn resume_outboxes(&mut self, shards: &mut ShardDriver, residency: ResidencyId) {
        let outgoing_log = self.outgoing_logs.get_mut(&residency);
        if !outgoing_log.is_some_and(|outgoing_log| std::mem::take(&mut outgoing_log.is_full)) {
            return;
        }
        let led_shards: Vec<ShardId> = self.led_shards.keys().copied().collect();
        for shard in led_shards {
            self.step_outbox(shards, shard, residency, OutboxEvent::CapacityAvailable);
        }
    }

    /// Ends a session and opens another one. Each stream sends its unconfirmed entries again.
    pub(super) fn end_session(
        &mut self,
        shards: &mut ShardDriver,
        residency: ResidencyId,
        session: u64,
    ) {
        let Some(outgoing_log) = self.outgoing_logs.get_mut(&residency) else {
            return;
        };
        if outgoing_log.session != session || outgoing_log.writer.is_none() {
            return;
        }
        let writer = outgoing_log.writer.take();
        outgoing_log.unconfirmed_since = None;
        outgoing_log.in_flight.clear();
        if let Some(logs) = &self.logs {
            logs.close_writer(writer);
            logs.open_writer(residency);
        }
        let led_shards: Vec<ShardId> = self.led_shards.keys().copied().collect();
        for shard in led_shards {
            self.step_outbox(shards, shard, residency, OutboxEvent::Failed { session });
        }
    }

    /// Steps one outbox and carries out its effects.
    pub(super) fn step_outbox(
        &mut self,
        shards: &mut ShardDriver,
        shard: ShardId,
        residency: ResidencyId,
        event: OutboxEvent,
    ) {
        let mut next_event = Some(event);
        while let Some(event) = next_event.take() {
            let Some(stream) = self.outgoing_stream(shard, residency) else {
                return;
            };
            let mut effects = Vec::new();
            stream.outbox.step(event, &mut effects);
            for effect in effects {
                match effect {
                    OutboxEffect::Send { entry, session } if next_event.is_none() => {
                        next_event = self.send_entry(shards, shard, residency, session, &entry);
                    }
                    // `end_session` has already requested a new session, and the progress is logged
                    // periodically.
                    OutboxEffect::Send { .. }
                    | OutboxEffect::RestartSession
                    | OutboxEffect::ShareDeliveredPosition(_)
                    | OutboxEffect::ReportCompacted { .. } => {}
                    OutboxEffect::ReadLog { after, .. } => {
                        self.request_next_entries(shards, shard, residency, after);
                    }
                    OutboxEffect::AppendSkipEntry => {
                        self.append_skip_entry(shards, shard, residency);
                    }
                }
            }
        }
    }

    /// Passes an entry to the session's writer. Returns the event for the outbox if the writer does not
    /// accept the entry.
    fn send_entry(
        &mut self,
        shards: &ShardDriver,
        shard: ShardId,
        residency: ResidencyId,
        session: u64,
        entry: &LogEntry,
    ) -> Option<OutboxEvent> {
        let header = *entry.header();
        let stream_position =
            StreamPosition { incarnation: header.incarnation, sequence: header.sequence };
        let cluster = self.cluster;
        let partition = self.partition(self.region, shard);
        let outgoing_log = self.outgoing_logs.get_mut(&residency)?;
        let full = OutboxEvent::Full { session, position: stream_position };
        let writer = outgoing_log.writer.as_mut().filter(|_| !outgoing_log.is_full);
        let Some(writer) = writer else {
            return Some(full);
        };
        let view =
            EntryView::parse(entry.bytes()).expect("entries are validated when they are received");
        let record = proto::link::encode_entry(cluster, &view)?;
        outgoing_log.next_tag += 1;
        let tag = outgoing_log.next_tag;
        match writer.send(partition, RecordTag(tag), &record) {
            Ok(()) => {
                let position = header.position;
                let in_flight_record = InFlightRecord { shard, stream_position, position };
                outgoing_log.in_flight.insert(tag, in_flight_record);
                outgoing_log.record_send(shards.monotonic());
                failpoint::reach("link-sent");
                None
            }
            Err(RecordSendError::Full) => {
                outgoing_log.is_full = true;
                Some(full)
            }
            Err(RecordSendError::Broken(error)) => {
                outgoing_log.is_full = true;
                outgoing_log.error = Some(error);
                Some(full)
            }
        }
    }

    /// Requests a *skip* entry, because entries that were not sent are no longer in the log.
    pub(super) fn append_skip_entry(
        &mut self,
        shards: &mut ShardDriver,
        shard: ShardId,
        residency: ResidencyId,
    ) {
        tracing::warn!(
            %shard,
            residency = residency.0,
            "the log no longer has entries that were not sent; other regions must copy the rows"
        );
        let now = shards.monotonic();
        if let Some(stream) = self.outgoing_stream(shard, residency) {
            stream.skip_requested_at = Some(now);
        }
        shards.step(shard, ReplicaEvent::StreamCommand(residency, StreamCommand::Skip));
    }

    pub(super) fn outgoing_stream(
        &mut self,
        shard: ShardId,
        residency: ResidencyId,
    ) -> Option<&mut OutgoingStream> {
        self.led_shards.get_mut(&shard)?.outgoing_streams.get_mut(&residency)
    }
}

impl OutgoingStream {
    /// The position in the shard's log from which the next entries are read.
    pub(super) fn next_log_position(&self) -> Position {
        let last = self.outbox.last_log_position();
        last.unwrap_or_default().max(self.reader.position()).next()
    }

    /// Returns the newest closed timestamp that may be reported, see
    /// [`Outbox::newest_closed_timestamp`]. While other regions may return entries of a lost
    /// incarnation, the stream has no closed timestamp.
    pub(super) fn newest_closed_timestamp(&self) -> (StreamPosition, Hlc, Option<MonotonicMicros>) {
        let (position, hlc, sent_at) = self.outbox.newest_closed_timestamp();
        match self.recovery {
            Some(_) => (position, Hlc::ZERO, None),
            None => (position, hlc, sent_at),
        }
    }
}
