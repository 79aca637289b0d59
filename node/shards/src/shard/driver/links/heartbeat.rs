//! Heartbeats between regions. Four times a second, each node reports in every partition that it
//! writes: the closed timestamps of its own streams, how far it has applied other regions' streams,
//! and the clock readings that it received.

use super::{
    RegionLinks, ShardDriver, incoming_stream::IncomingStream, outgoing_stream::HEARTBEAT_TAG,
};
use crate::{
    region_log::{LogPartition, RecordSendError},
    shard::{
        event::{LinkReport, OutboxReport},
        streams::{RecordOutcome, StreamProblem},
    },
};
use proto::{
    hlc::Hlc,
    id::{RegionId, ResidencyId, ShardId, StreamId, StreamKey},
    link::DurabilityReport,
};
use replication::{
    MonotonicMicros,
    link::{LinkState, OutgoingClosedTimestamp},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// A stream that does not progress for this long has a problem. Heartbeats arrive four times a
/// second, and reading continues by itself after a short interruption.
const PROGRESS_TIMEOUT: MonotonicMicros = MonotonicMicros(10_000_000);

/// The content of a heartbeat.
#[derive(Default)]
struct HeartbeatContent {
    closed_timestamps: Vec<OutgoingClosedTimestamp>,
    durability_reports: Vec<DurabilityReport>,
}

impl ShardDriver {
    /// Sends a heartbeat to each log that this node writes. A log whose queue is full misses this
    /// heartbeat and gets the next one.
    pub(super) fn send_heartbeats(&mut self) {
        let mut contents: BTreeMap<(ResidencyId, LogPartition), HeartbeatContent> = BTreeMap::new();
        for (shard, links) in &self.links.shards {
            let complete = self.writer.store().tombstone_watermarks(*shard).complete;
            let partition = self.links.partition(self.host.region, *shard);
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
        let now = MonotonicMicros(self.now.monotonic_micros());
        if !self.links.has_shared_log() {
            let reports = contents.into_values().flat_map(|content| content.durability_reports);
            let heartbeat = self.links.heartbeats.next_heartbeat(now, [], reports);
            self.links.own_streams.set_heartbeat(heartbeat);
            let sent_entries = self.links.own_streams.take_sent_entry_count();
            let own_region_id = self.host.region;
            self.status_table.replication_counters().add_records(
                own_region_id,
                RecordOutcome::Sent,
                sent_entries,
            );
            return;
        }
        for ((residency, partition), content) in contents {
            let Some(outgoing_log) = self.links.outgoing_logs.get_mut(&residency) else {
                continue;
            };
            let Some(writer) = outgoing_log.writer.as_mut() else {
                continue;
            };
            let heartbeat = self.links.heartbeats.next_heartbeat(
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

    /// Passes the staleness of other regions' streams to primaries that are about to close their
    /// timestamps. Their secondaries receive it with the closed timestamp.
    pub(super) fn update_primary_staleness(&mut self, now: MonotonicMicros) {
        for (shard, replica) in &mut self.replicas {
            if !replica.is_heartbeat_due(now) {
                continue;
            }
            let Some(links) = self.links.shards.get(shard) else {
                continue;
            };
            let mut origins: BTreeMap<RegionId, Option<MonotonicMicros>> = BTreeMap::new();
            for (key, stream) in &links.incoming_streams {
                let complete_as_of = stream.complete_as_of(self.now);
                let earliest = origins.entry(key.origin).or_insert(complete_as_of);
                *earliest = (*earliest).min(complete_as_of);
            }
            let known_origins = origins
                .into_iter()
                .filter_map(|(origin, complete_as_of)| Some((origin, complete_as_of?)));
            replica.update_origins(known_origins.collect());
        }
    }

    /// Returns the lowest closed timestamp of the streams of `regions` at a shard that this node
    /// leads. It is zero if one of them has no stream here, and `None` if `regions` is empty.
    pub(in crate::shard::driver) fn closed_timestamp(
        &self,
        shard: ShardId,
        regions: &BTreeSet<RegionId>,
    ) -> Option<Hlc> {
        let closed_by = |region: &RegionId| {
            let links = self.links.shards.get(&shard).into_iter();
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
    pub(in crate::shard::driver) fn link_reports(&self, shard: ShardId) -> Vec<LinkReport> {
        let links = self.links.shards.get(&shard).into_iter();
        let streams = links.flat_map(|links| &links.incoming_streams);
        let now = MonotonicMicros(self.now.monotonic_micros());
        streams
            .map(|(key, stream)| LinkReport {
                origin: key.origin,
                residency: key.residency,
                state: stream.link.state(),
                problem: self.links.find_problem(*key, stream, now),
                complete_as_of: stream.complete_as_of(self.now),
                position: stream.link.committed(),
            })
            .collect()
    }

    /// Reports the outgoing streams of a shard that this node leads.
    pub(in crate::shard::driver) fn outbox_reports(&self, shard: ShardId) -> Vec<OutboxReport> {
        // If other regions read this node's log directly, they report what they lack.
        let links = self.links.shards.get(&shard);
        let links = links.filter(|_| self.links.has_shared_log()).into_iter();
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
        let outgoing_log = self.links.outgoing_logs.get(&residency)?;
        let reason = outgoing_log.unavailable.as_ref()?;
        Some(StreamProblem::LogUnavailable(Arc::clone(reason)))
    }

    /// Returns, for each other region that may write to the shard, the instant of this node's clock
    /// before which every write acknowledged there is applied here. `None` means unknown.
    pub(in crate::shard::driver) fn complete_as_of_by_region(
        &self,
        shard: ShardId,
    ) -> Vec<(RegionId, Option<MonotonicMicros>)> {
        let regions = self.links.streams.regions();
        let links = self.links.shards.get(&shard);
        let replica = self.replicas.get(&shard);
        let complete_as_of = |origin: RegionId| match links {
            Some(links) => {
                let streams = links.incoming_streams.iter().filter(|(key, _)| key.origin == origin);
                // `None` is less than every instant, so one unknown stream makes the result
                // unknown.
                streams.map(|(_, stream)| stream.complete_as_of(self.now)).min().flatten()
            }
            None => replica.and_then(|replica| replica.origin_complete_as_of(origin)),
        };
        let to_pair = |origin| (origin, complete_as_of(origin));
        regions.into_iter().map(to_pair).collect()
    }
}

impl RegionLinks {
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
        let is_disconnected = is_overdue(progress.received_at) && !log.is_paused(stream.partition);
        is_disconnected.then(|| StreamProblem::Disconnected(log.last_error.clone()))
    }
}
