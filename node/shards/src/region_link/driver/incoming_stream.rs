//! The incoming replication streams. Passes received records to the links, and carries out the
//! links' effects.

use super::{RegionLinks, entry_batch::EntryBatch, remote_log::RemoteLog};
use crate::{
    region_link::{NodeHeartbeat, RecordOutcome, RemoteLogBatch, RemoteLogEvent, StreamProgress},
    region_log::{LogPartition, PartitionFlow},
    shard::{ShardDriver, step_time},
};
use proto::{
    entry::{EntryKind, EntryView},
    environment::ClockReading,
    hlc::Hlc,
    id::{Sequence, ShardId, StreamId, StreamKey},
    link::{Heartbeat, LinkEntry, LinkRecord, LinkRecordError, LinkRecordHeader},
    schema::SchemaProvider,
    token::StreamPosition,
};
use registry::Catalog;
use replication::{
    MonotonicMicros,
    link::{AppliedWatermark, BlockReason, LinkEffect, LinkEvent, RegionLink},
    streams::{EndedIncarnation, decode_incarnations},
};

/// The shortest time between two warnings about another cluster that writes to the same topic.
const FOREIGN_CLUSTER_WARNING_INTERVAL: MonotonicMicros = MonotonicMicros(600_000_000);

/// The source of received records.
#[derive(Clone, Copy)]
struct RecordSource {
    stream: StreamKey,
    /// See [`RemoteLogBatch::read_generation`].
    read_generation: u64,
}

/// One incoming stream.
pub(super) struct IncomingStream {
    pub(super) link: RegionLink,
    pub(super) partition: LogPartition,
    /// The [generation](RemoteLogBatch::read_generation) of the last read position that the link
    /// requested. Records of older generations are ignored: the link would see a gap in them and
    /// request the position again.
    read_generation: u64,
    /// The stream's position in the shard's log, including uncommitted entries and the pending
    /// batch.
    pub(super) position: StreamPosition,
    /// Received entries that are appended together.
    pub(super) batch: Option<EntryBatch>,
    /// The stream's watermark after a region copy (the rows of another region) that is merged but
    /// not committed yet.
    pub(super) uncommitted_copy: Option<AppliedWatermark>,
    /// While the log refuses an entry: the time at which the link is informed, so that it reads the
    /// entry again. Entries that arrive before then are ignored.
    pub(super) retry_at: Option<MonotonicMicros>,
    pub(super) progress: StreamProgress,
}

impl RegionLinks {
    pub(super) fn open_incoming_stream(
        &mut self,
        shards: &ShardDriver,
        shard: ShardId,
        stream: StreamKey,
    ) -> IncomingStream {
        let (watermark, committed_through) = self.logged_watermark(shards, shard, stream);
        let now = step_time(shards.now());
        let mut effects = Vec::new();
        let mut link = RegionLink::open(watermark, committed_through, now, &mut effects);
        link.set_max_offset(shards.max_offset());
        // Only tests inject bugs: in a release build this does nothing.
        link.inject_bug(self.injected_bug);
        let partition = self.partition(stream.origin, shard);
        let mut read_generation = 0;
        for effect in effects {
            if let LinkEffect::Read(from) = effect {
                read_generation = self.request_read(stream, partition, from);
            }
        }
        IncomingStream {
            link,
            partition,
            read_generation,
            position: watermark.stream_position,
            batch: None,
            uncommitted_copy: None,
            retry_at: None,
            progress: StreamProgress::new(now.monotonic),
        }
    }

    /// Returns the watermark of another region's stream in the shard's log, including uncommitted
    /// entries, and the stream's committed position.
    pub(super) fn logged_watermark(
        &self,
        shards: &ShardDriver,
        shard: ShardId,
        stream: StreamKey,
    ) -> (AppliedWatermark, StreamPosition) {
        let committed = shards.store().applied_watermark(shard, stream).unwrap_or_default();
        let committed_through =
            StreamPosition { incarnation: committed.incarnation, sequence: committed.sequence };
        let mut watermark = AppliedWatermark {
            stream_position: committed_through,
            hlc: committed.hlc,
            transport_position: committed.transport_position,
        };
        for bytes in shards.writer().uncommitted_entries(shard) {
            apply_uncommitted_entry(&mut watermark, &bytes, stream);
        }
        (watermark, committed_through)
    }

    /// Stops reading a stream's partition if no shard of this node needs it any more.
    pub(super) fn stop_unused_reader(&mut self, stream: StreamKey, shard: ShardId) {
        let partition = self.partition(stream.origin, shard);
        let is_needed = self.led_shards.values().any(|links| {
            let incoming_stream = links.incoming_streams.get(&stream);
            incoming_stream.is_some_and(|incoming_stream| incoming_stream.partition == partition)
        });
        let remote_log = self.remote_logs.get_mut(&stream);
        if let Some(remote_log) = remote_log.filter(|_| !is_needed) {
            remote_log.stop(partition);
        }
    }

    /// Closes all readers and writers. New ones are opened for the current streams.
    pub(super) fn reset_transports(&mut self) {
        self.remote_logs.clear();
        for outgoing_log in std::mem::take(&mut self.outgoing_logs).into_values() {
            if let Some(logs) = &self.logs {
                logs.close_writer(outgoing_log.writer);
            }
        }
    }

    /// Sends the requested read positions to all readers.
    pub(super) fn send_read_positions(&mut self) {
        self.remote_logs.values_mut().for_each(RemoteLog::send_positions);
    }

    pub(super) fn handle_remote_records(
        &mut self,
        shards: &mut ShardDriver,
        batch: RemoteLogBatch,
    ) {
        let source = RecordSource {
            stream: StreamKey { origin: batch.origin, residency: batch.residency },
            read_generation: batch.read_generation,
        };
        if let Some(remote_log) = self.remote_logs.get_mut(&source.stream) {
            if batch.events.iter().any(|event| matches!(event, RemoteLogEvent::Record { .. })) {
                remote_log.last_record_at = Some(shards.monotonic());
            }
            remote_log.last_error = match batch.events.last() {
                Some(RemoteLogEvent::Warning(error)) => Some(error.as_str().into()),
                Some(
                    RemoteLogEvent::Record { .. }
                    | RemoteLogEvent::PositionUnavailable(_)
                    | RemoteLogEvent::Heartbeat(_),
                )
                | None => None,
            };
        }
        for event in batch.events {
            match event {
                RemoteLogEvent::Record { partition, position, record } => {
                    self.handle_record(shards, source, partition, position, record);
                }
                RemoteLogEvent::PositionUnavailable(partition) => {
                    self.handle_partition_event(
                        shards,
                        source,
                        partition,
                        &LinkEvent::PositionUnavailable,
                    );
                }
                RemoteLogEvent::Heartbeat(NodeHeartbeat { positions, heartbeat }) => {
                    self.handle_heartbeat(shards, source, &heartbeat, |shard| {
                        positions.get(&shard).copied()
                    });
                }
                RemoteLogEvent::Warning(error) => {
                    tracing::debug!(
                        origin = batch.origin.0,
                        error,
                        "reading another region's log continues after a problem"
                    );
                }
            }
        }
        self.append_batches(shards);
        self.send_read_positions();
    }

    fn handle_record(
        &mut self,
        shards: &mut ShardDriver,
        source: RecordSource,
        partition: LogPartition,
        position: u64,
        record: Result<LinkRecord, LinkRecordError>,
    ) {
        match record {
            Ok(LinkRecord::Entry(entry)) => self.handle_entry(shards, source, entry, position),
            Ok(LinkRecord::Heartbeat(heartbeat)) => {
                self.handle_heartbeat(shards, source, &heartbeat, |_| Some(position));
            }
            Err(LinkRecordError::Malformed(error)) => {
                tracing::warn!(
                    origin = source.stream.origin.0,
                    partition = partition.0,
                    position,
                    %error,
                    "a record of another region is malformed; its streams are read again"
                );
                self.handle_partition_event(
                    shards,
                    source,
                    partition,
                    &LinkEvent::Unreadable(position),
                );
            }
            Err(LinkRecordError::Unsupported { head, .. }) if head.cluster != self.cluster => {
                self.warn_foreign_cluster(shards, source);
            }
            Err(LinkRecordError::Unsupported { head, .. }) => {
                let stream_id = head.stream;
                if stream_id.shard != LinkRecordHeader::NO_SHARD
                    && StreamKey::from(stream_id) == source.stream
                {
                    self.handle_remote_event(
                        shards,
                        source,
                        stream_id.shard,
                        LinkEvent::UnsupportedRecord,
                    );
                }
            }
        }
    }

    fn handle_entry(
        &mut self,
        shards: &mut ShardDriver,
        source: RecordSource,
        entry: LinkEntry,
        position: u64,
    ) {
        if entry.cluster() != self.cluster {
            return self.warn_foreign_cluster(shards, source);
        }
        let stream = source.stream;
        let stream_id = entry.stream();
        // A region's log has only entries that the region itself accepted. Any other entry is
        // ignored.
        if StreamKey::from(stream_id) != stream {
            return;
        }
        let block_reason = find_block_reason(&entry, shards.catalog());
        let stream_position = entry.stream_position();
        let ended_here = find_ended_incarnations(shards, &entry);
        let event = LinkEvent::Entry { entry, position, block_reason, ended_here };
        let was_logged = self.is_logged(stream_id.shard, stream, stream_position);
        self.handle_remote_event(shards, source, stream_id.shard, event);
        let is_logged = self.is_logged(stream_id.shard, stream, stream_position);
        let outcome = match (was_logged, is_logged) {
            (true, _) => RecordOutcome::Duplicate,
            // The entry is counted when it is appended.
            (false, true) => return,
            (false, false) => RecordOutcome::Deferred,
        };
        self.counters.add_records(stream.origin, outcome, 1);
    }

    /// Ignores a record of another cluster that writes to the same topic, and logs a warning at
    /// intervals.
    fn warn_foreign_cluster(&mut self, shards: &ShardDriver, source: RecordSource) {
        let now = shards.monotonic();
        if now < self.next_foreign_cluster_warning_at {
            return;
        }
        self.next_foreign_cluster_warning_at = now.plus(FOREIGN_CLUSTER_WARNING_INTERVAL);
        tracing::warn!(
            origin = source.stream.origin.0,
            "another cluster writes to the topic of the origin region; its records are ignored, but both clusters read \
             them; create one of the two clusters again with another cluster.name"
        );
    }

    /// Whether the shard's log or the pending batch has an entry of a stream.
    fn is_logged(&mut self, shard: ShardId, stream: StreamKey, position: StreamPosition) -> bool {
        let incoming_stream = self.incoming_stream(shard, stream);
        incoming_stream.is_some_and(|incoming_stream| position <= incoming_stream.position)
    }

    /// Handles a heartbeat. `transport_position` returns the transport position at which reading of
    /// a shard's stream continues after this heartbeat.
    fn handle_heartbeat(
        &mut self,
        shards: &mut ShardDriver,
        source: RecordSource,
        heartbeat: &Heartbeat,
        transport_position: impl Fn(ShardId) -> Option<u64>,
    ) {
        let stream = source.stream;
        if heartbeat.cluster != self.cluster {
            return self.warn_foreign_cluster(shards, source);
        }
        if heartbeat.origin != stream.origin {
            return;
        }
        let now = shards.monotonic();
        self.heartbeats.receive_heartbeat(heartbeat, now);
        let region = self.region;
        for report in heartbeat.reports.iter().filter(|report| report.stream.origin == region) {
            let StreamId { shard, residency, .. } = report.stream;
            let confirmations = &self.confirmations;
            confirmations.record((shard, residency), heartbeat.origin, report.position);
            self.handle_confirmed_position(
                shards,
                shard,
                residency,
                heartbeat.origin,
                report.position,
            );
        }
        for report in &heartbeat.reports {
            let shard = report.stream.shard;
            self.tombstone_collectors.record_complete_through(
                shard,
                heartbeat.origin,
                report.closed_timestamp,
            );
        }
        let closed_timestamps: Vec<_> = self.heartbeats.closed_timestamps(heartbeat).collect();
        for (closed_stream, timestamp) in closed_timestamps {
            if closed_stream.residency != stream.residency {
                continue;
            }
            if let Some(position) = transport_position(closed_stream.shard) {
                let event = LinkEvent::ClosedTimestamp { timestamp, position };
                self.handle_remote_event(shards, source, closed_stream.shard, event);
            }
        }
    }

    /// Passes a received event to a link. Ignores an event that was read before the link last
    /// requested a read position, because it belongs to an older read generation.
    fn handle_remote_event(
        &mut self,
        shards: &mut ShardDriver,
        source: RecordSource,
        shard: ShardId,
        event: LinkEvent,
    ) {
        // A refused entry may be due for a retry. Report it first: the link then restarts reading,
        // which makes this event obsolete.
        self.report_refused_entry(shards, shard, source.stream);
        let now = shards.monotonic();
        let Some(stream) = self.incoming_stream(shard, source.stream) else {
            return;
        };
        stream.progress.received_at = now;
        if stream.read_generation <= source.read_generation {
            self.step_link_protocol(shards, shard, source.stream, event);
        }
    }

    /// Passes an event of a partition to the links of all streams in it.
    fn handle_partition_event(
        &mut self,
        shards: &mut ShardDriver,
        source: RecordSource,
        partition: LogPartition,
        event: &LinkEvent,
    ) {
        let affected = self.led_shards.iter().filter(|(_, links)| {
            let stream = links.incoming_streams.get(&source.stream);
            stream.is_some_and(|stream| stream.partition == partition)
        });
        let led_shards: Vec<ShardId> = affected.map(|(shard, _)| *shard).collect();
        for shard in led_shards {
            self.handle_remote_event(shards, source, shard, event.clone());
        }
    }

    /// Passes a local event to a link.
    pub(super) fn handle_local_event(
        &mut self,
        shards: &mut ShardDriver,
        shard: ShardId,
        stream: StreamKey,
        event: LinkEvent,
    ) {
        self.report_refused_entry(shards, shard, stream);
        self.step_link_protocol(shards, shard, stream, event);
    }

    /// Reports a refused entry to its link, once it is time to retry.
    fn report_refused_entry(
        &mut self,
        shards: &mut ShardDriver,
        shard: ShardId,
        stream: StreamKey,
    ) {
        let now = shards.monotonic();
        let incoming_stream = self.incoming_stream(shard, stream);
        let is_due = |incoming_stream: &&mut IncomingStream| {
            incoming_stream.retry_at.is_some_and(|retry_at| now >= retry_at)
        };
        if let Some(incoming_stream) = incoming_stream.filter(is_due) {
            incoming_stream.retry_at = None;
            let event = LinkEvent::Refused(incoming_stream.position);
            self.step_link_protocol(shards, shard, stream, event);
        }
    }

    /// Steps one link and carries out its effects.
    fn step_link_protocol(
        &mut self,
        shards: &mut ShardDriver,
        shard: ShardId,
        stream: StreamKey,
        event: LinkEvent,
    ) {
        let now = step_time(shards.now());
        let mut effects = Vec::new();
        let Some(incoming_stream) = self.incoming_stream(shard, stream) else {
            return;
        };
        let before = incoming_stream.link.state();
        incoming_stream.link.step(now, event, &mut effects);
        let after = incoming_stream.link.state();
        let partition = incoming_stream.partition;
        incoming_stream.progress.record_state(after, now.monotonic);
        if before != after {
            tracing::info!(
                %shard,
                origin = stream.origin.0,
                residency = stream.residency.0,
                ?before,
                ?after,
                "a region link changed its state"
            );
        }
        for effect in effects {
            match effect {
                LinkEffect::Apply { entry, position } => {
                    self.add_to_batch(shards, shard, stream, entry, position);
                }
                LinkEffect::SaveTransportPosition(position) => {
                    self.append_transport_position(shards, shard, stream, position);
                }
                LinkEffect::Read(from) => {
                    let read_generation = self.request_read(stream, partition, from);
                    if let Some(incoming_stream) = self.incoming_stream(shard, stream) {
                        incoming_stream.read_generation = read_generation;
                    }
                }
                LinkEffect::Pause => {
                    self.set_partition_flow(shard, stream, PartitionFlow::Paused);
                }
                LinkEffect::Resume => {
                    self.set_partition_flow(shard, stream, PartitionFlow::Open);
                }
                LinkEffect::RequestRegionCopy => self.request_copy(shards, shard, stream),
            }
        }
    }

    pub(super) fn incoming_stream(
        &mut self,
        shard: ShardId,
        stream: StreamKey,
    ) -> Option<&mut IncomingStream> {
        self.led_shards.get_mut(&shard)?.incoming_streams.get_mut(&stream)
    }
}

/// Advances `watermark` by an uncommitted entry of the shard's log.
fn apply_uncommitted_entry(watermark: &mut AppliedWatermark, entry: &[u8], stream: StreamKey) {
    let view = EntryView::parse(entry).expect("entries are validated when they are received");
    let header = view.header();
    if StreamKey::from(header) != stream {
        return;
    }
    match header.kind {
        // An entry with sequence 0 belongs to no stream, and leaves the watermark unchanged.
        EntryKind::Remote if header.sequence > Sequence(0) => {
            watermark.stream_position =
                StreamPosition { incarnation: header.incarnation, sequence: header.sequence };
            watermark.hlc = watermark.hlc.max(header.hlc);
            watermark.transport_position = header.transport_position;
        }
        EntryKind::TransportPosition => watermark.transport_position = header.transport_position,
        _ => {}
    }
}

/// For a *start* entry, returns the ended incarnations that the committed part of its stream builds
/// on.
pub(super) fn find_ended_incarnations(
    shards: &ShardDriver,
    entry: &LinkEntry,
) -> Vec<EndedIncarnation> {
    if entry.kind() != EntryKind::Start {
        return Vec::new();
    }
    let stream = entry.stream();
    let start = shards.store().stream_start(stream.shard, stream.into());
    start.and_then(|extras| decode_incarnations(&extras).ok()).unwrap_or_default()
}

/// Returns why an entry cannot be applied yet. Rows of removed views do not block it, because
/// nobody reads them.
fn find_block_reason(entry: &LinkEntry, catalog: &Catalog) -> Option<BlockReason> {
    let origin = entry.stream().origin;
    if !catalog.registry().regions.contains_key(&origin) {
        return Some(BlockReason::UnknownRegion(origin));
    }
    entry.rows().find_map(|row| {
        let view = row.row_set();
        let version = row.schema_version();
        if catalog.was_removed(view) || catalog.schema(view, version).is_some() {
            None
        } else if catalog.view(view).is_none() {
            Some(BlockReason::UnknownView(view))
        } else {
            Some(BlockReason::UnknownSchema(view, version))
        }
    })
}

impl IncomingStream {
    /// Returns the instant before which every write that the origin acknowledged is applied here,
    /// as known at `now`. `None` means unknown.
    pub(super) fn complete_as_of(&self, now: ClockReading) -> Option<MonotonicMicros> {
        let now = step_time(now);
        let staleness = self.link.staleness(now)?;
        now.monotonic.0.checked_sub(staleness.0).map(MonotonicMicros)
    }

    /// Returns the closed timestamp of the stream.
    pub(super) fn closed_timestamp(&self) -> Hlc {
        self.link.closed_timestamp()
    }
}
