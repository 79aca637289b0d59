//! Heartbeats between regions. Four times a second, each node reports in every partition that it
//! writes: the closed timestamps of its own streams, how far it has applied other regions' streams,
//! and the clock readings that it received. Writes may be waiting for that report, so a shard that
//! has applied further entries sends it at once.

use super::{
    RegionLinks, ShardLinks, incoming_stream::IncomingStream, outgoing_stream::HEARTBEAT_TAG,
};
use crate::{
    region_link::stream_problem::SILENT_PARTITION,
    region_link::{RecordOutcome, StreamProblem},
    region_log::{LogPartition, RecordSendError},
    shard::{LinkReport, Origins, OutboxReport, ShardDriver},
};
use proto::{
    hlc::Hlc,
    id::{RegionId, ResidencyId, ShardId, StreamId, StreamKey},
    link::DurabilityReport,
    pace::Pace,
};
use replication::{
    MonotonicMicros,
    link::{LinkState, OutgoingClosedTimestamp},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

/// A stream that does not progress for this long has a problem. Heartbeats arrive four times a
/// second, and reading continues by itself after a short interruption.
pub(super) const PROGRESS_TIMEOUT: MonotonicMicros = MonotonicMicros(10_000_000);

/// Limits the reports between heartbeats, so that they cost little under load.
pub(super) const REPORT_PACE: Pace = Pace::new(Duration::from_millis(20), 8);

/// The content of a heartbeat.
#[derive(Default)]
struct HeartbeatContent {
    closed_timestamps: Vec<OutgoingClosedTimestamp>,
    durability_reports: Vec<DurabilityReport>,
}

type HeartbeatContents = BTreeMap<(ResidencyId, LogPartition), HeartbeatContent>;

impl RegionLinks {
    /// Sends a heartbeat to each log that this node writes. A log whose queue is full misses this
    /// heartbeat and gets the next one.
    pub(super) fn send_heartbeats(&mut self, shards: &ShardDriver) {
        self.unreported_shards.clear();
        self.send_contents(shards, self.collect_contents(shards));
    }

    /// Tells the other regions that their entries are committed here.
    pub fn send_reports(&mut self, shards: &ShardDriver) {
        let now = shards.monotonic().0;
        if self.unreported_shards.is_empty() || !self.report_pace.allows(now) {
            return;
        }
        self.report_pace.record(now);
        let unreported = std::mem::take(&mut self.unreported_shards);
        let mut contents = self.collect_contents(shards);
        if self.has_shared_log() {
            contents.retain(|_, content| {
                content.closed_timestamps.clear();
                content
                    .durability_reports
                    .retain(|report| unreported.contains(&report.stream.shard));
                !content.durability_reports.is_empty()
            });
        }
        self.send_contents(shards, contents);
        self.own_streams.announce_reports();
    }

    fn collect_contents(&self, shards: &ShardDriver) -> HeartbeatContents {
        let mut contents = HeartbeatContents::new();
        for (shard, links) in &self.led_shards {
            let complete = shards.store().tombstone_watermarks(*shard).complete;
            let partition = self.partition(self.region, *shard);
            for (residency, outgoing_stream) in &links.outgoing_streams {
                let content = contents.entry((*residency, partition)).or_default();
                let (position, hlc, sent_at) = outgoing_stream.newest_closed_timestamp();
                content.closed_timestamps.push(OutgoingClosedTimestamp {
                    shard: *shard,
                    residency: *residency,
                    position,
                    hlc,
                    sent_at,
                });
            }
            for (key, stream) in &links.incoming_streams {
                if let Some(content) = contents.get_mut(&(key.residency, partition)) {
                    content.durability_reports.push(DurabilityReport {
                        stream: StreamId {
                            origin: key.origin,
                            shard: *shard,
                            residency: key.residency,
                        },
                        position: stream.link.committed(),
                        closed_timestamp: complete,
                    });
                }
            }
        }
        contents
    }

    fn send_contents(&mut self, shards: &ShardDriver, contents: HeartbeatContents) {
        let now = shards.monotonic();
        if !self.has_shared_log() {
            let reports = contents.into_values().flat_map(|content| content.durability_reports);
            let heartbeat = self.heartbeats.next_heartbeat(now, [], reports);
            self.own_streams.set_heartbeat(heartbeat);
            let sent_entries = self.own_streams.take_sent_entry_count();
            self.counters.add_records(self.region, RecordOutcome::Sent, sent_entries);
            return;
        }
        for ((residency, partition), content) in contents {
            let Some(outgoing_log) = self.outgoing_logs.get_mut(&residency) else {
                continue;
            };
            let Some(writer) = outgoing_log.writer.as_mut() else {
                continue;
            };
            let heartbeat = self.heartbeats.next_heartbeat(
                now,
                content.closed_timestamps,
                content.durability_reports,
            );
            match writer.send(partition, HEARTBEAT_TAG, &heartbeat.encode()) {
                Ok(()) => outgoing_log.record_send(now),
                Err(RecordSendError::Full) => {}
                Err(RecordSendError::Broken(error)) => outgoing_log.error = Some(error),
            }
        }
    }

    /// Tells the shards how far each that this node leads has the writes of each other region.
    pub(super) fn share_staleness(&self, shards: &mut ShardDriver) {
        let now = shards.now();
        let regions = self.streams.regions();
        let complete_as_of = |links: &ShardLinks, origin: RegionId| {
            let streams = links.incoming_streams.iter().filter(|(key, _)| key.origin == origin);
            // `None` is less than every instant, so one unknown stream makes the result unknown.
            streams.map(|(_, stream)| stream.complete_as_of(now)).min().flatten()
        };
        let origins = |links| regions.iter().map(|at| (*at, complete_as_of(links, *at))).collect();
        let led_shards =
            self.led_shards.iter().map(|(shard, links)| (*shard, origins(links))).collect();
        shards.set_origins(Origins { regions, led_shards });
    }

    /// Returns the lowest closed timestamp of the streams of `regions` at a shard that this node
    /// leads. It is zero if one of them has no stream here, and `None` if `regions` is empty.
    pub(super) fn closed_timestamp(
        &self,
        shard: ShardId,
        regions: &BTreeSet<RegionId>,
    ) -> Option<Hlc> {
        let closed_by = |region: &RegionId| {
            let links = self.led_shards.get(&shard).into_iter();
            links
                .flat_map(|links| &links.incoming_streams)
                .filter(|(key, _)| key.origin == *region)
                .map(|(_, stream)| stream.closed_timestamp())
                .min()
                .unwrap_or_default()
        };
        regions.iter().map(closed_by).min()
    }

    /// Reports the incoming streams of a shard that this node leads.
    pub fn link_reports(&self, shards: &ShardDriver, shard: ShardId) -> Vec<LinkReport> {
        let links = self.led_shards.get(&shard).into_iter();
        let streams = links.flat_map(|links| &links.incoming_streams);
        let now = shards.monotonic();
        streams
            .map(|(key, stream)| LinkReport {
                origin: key.origin,
                residency: key.residency,
                state: stream.link.state(),
                problem: self.find_problem(*key, stream, now),
                complete_as_of: stream.complete_as_of(shards.now()),
                position: stream.link.committed(),
            })
            .collect()
    }

    /// Reports the outgoing streams of a shard that this node leads.
    pub fn outbox_reports(&self, shard: ShardId) -> Vec<OutboxReport> {
        // If other regions read this node's log directly, they report what they lack.
        let links = self.led_shards.get(&shard);
        let links = links.filter(|_| self.has_shared_log()).into_iter();
        links
            .flat_map(|links| &links.outgoing_streams)
            .map(|(residency, stream)| OutboxReport {
                residency: *residency,
                end: stream.outbox.end(),
                position: stream.outbox.delivered(),
                backlog_bytes: stream.outbox.backlog_bytes(),
                problem: self.find_log_problem(*residency),
            })
            .collect()
    }

    /// Returns why this region's log of a residency cannot be written, if it cannot.
    fn find_log_problem(&self, residency: ResidencyId) -> Option<StreamProblem> {
        let outgoing_log = self.outgoing_logs.get(&residency)?;
        let reason = outgoing_log.unavailable.as_ref()?;
        Some(StreamProblem::LogUnavailable(Arc::clone(reason)))
    }

    /// Returns why an incoming stream makes no progress, if it makes none.
    fn find_problem(
        &self,
        key: StreamKey,
        stream: &IncomingStream,
        now: MonotonicMicros,
    ) -> Option<StreamProblem> {
        let is_overdue = |since| now.since(since) >= PROGRESS_TIMEOUT;
        let progress = &stream.progress;
        match stream.link.state() {
            LinkState::Blocked(reason) => {
                let is_overdue = progress.blocked_since.is_some_and(is_overdue);
                return is_overdue.then_some(StreamProblem::Blocked(reason));
            }
            // The link waits for a copy of the rows, and reads nothing meanwhile.
            LinkState::Snapshot => return None,
            LinkState::Live | LinkState::Replay | LinkState::Gap => {}
        }
        if let Some((since, reason)) = &progress.refused
            && is_overdue(*since)
        {
            return Some(StreamProblem::Refused(Arc::clone(reason)));
        }
        let log = self.remote_logs.get(&key)?;
        if !is_overdue(progress.received_at) || log.is_paused(stream.partition) {
            return None;
        }
        let is_recent = |at| now.since(at).0 < PROGRESS_TIMEOUT.0 / 2;
        if self.has_shared_log() && log.last_record_at.is_some_and(is_recent) {
            return Some(StreamProblem::Disconnected(Some(SILENT_PARTITION.into())));
        }
        Some(StreamProblem::Disconnected(log.last_error.clone()))
    }
}
