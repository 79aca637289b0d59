//! Heartbeats between nodes of different regions. A node sends its own clock and echoes the clocks
//! of the others.
//!
//! An echo is the receiver's own clock, advanced by the time since the other node received it. It
//! is an instant no later than when the heartbeat was sent. Staleness is therefore the difference
//! of two readings of one clock, and the clocks of two machines are never compared.

use super::freshness::ReceivedClosedTimestamp;
use crate::{context::MonotonicMicros, limits::CLOCK_ECHO_RETENTION};
use proto::{
    hlc::Hlc,
    id::{ClusterId, NodeId, ProcessRunId, RegionId, ResidencyId, ShardId, StreamId},
    injected_bug::{BugInjection, InjectedBug},
    limits::{LINK_CLOSED_TIMESTAMPS, LINK_ECHOES, LINK_REPORTS},
    link::{DurabilityReport, Heartbeat, HeartbeatClosedTimestamp, NodeClockEcho},
    token::StreamPosition,
};
use std::collections::BTreeMap;

/// A closed timestamp of one of this region's own streams, or the minimum position of the stream.
/// The outbox passed the covered entries to the transport beforehand.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OutgoingClosedTimestamp {
    pub shard: ShardId,
    pub residency: ResidencyId,
    /// The last entry that it covers.
    pub position: StreamPosition,
    /// No later entry has an HLC timestamp at or below this one.
    pub hlc: Hlc,
    /// When its round was sent to the replicas, on this node's clock. None if this is not a closed
    /// timestamp.
    pub sent_at: Option<MonotonicMicros>,
}

#[derive(Debug, Clone, Copy)]
struct PeerClock {
    reading: MonotonicMicros,
    received_at: MonotonicMicros,
}

impl PeerClock {
    /// An instant no later than the current reading of that clock, which may run slower than this
    /// one by a thousandth.
    fn instant(self, now: MonotonicMicros) -> MonotonicMicros {
        let elapsed = now.since(self.received_at).0;
        self.reading.plus(MonotonicMicros(elapsed.saturating_sub(elapsed / 1_000 + 1)))
    }
}

/// The heartbeats of one process run, and the clocks that it received.
#[derive(Debug)]
pub struct HeartbeatProtocol {
    cluster: ClusterId,
    region: RegionId,
    node: NodeId,
    process_run: ProcessRunId,
    clocks: BTreeMap<(NodeId, ProcessRunId), PeerClock>,
    injected_bug: BugInjection,
}

impl HeartbeatProtocol {
    /// Starts without any clocks of other nodes.
    pub const fn new(
        cluster: ClusterId,
        region: RegionId,
        node: NodeId,
        process_run: ProcessRunId,
    ) -> Self {
        Self {
            cluster,
            region,
            node,
            process_run,
            clocks: BTreeMap::new(),
            injected_bug: BugInjection::NONE,
        }
    }

    /// Disables a rule, for a test.
    pub const fn inject_bug(&mut self, bug: BugInjection) {
        self.injected_bug = bug;
    }

    /// Records the clock of another node.
    pub fn receive_heartbeat(&mut self, heartbeat: &Heartbeat, now: MonotonicMicros) {
        let run = (heartbeat.node, heartbeat.process_run);
        let received =
            PeerClock { reading: MonotonicMicros(heartbeat.clock_micros), received_at: now };
        if self.clocks.len() >= LINK_ECHOES && !self.clocks.contains_key(&run) {
            return;
        }
        // A heartbeat that was delayed, or is read a second time, is older than the recorded one.
        let known = self.clocks.entry(run).or_insert(received);
        if known.instant(now) < received.reading {
            *known = received;
        }
    }

    /// Creates the next heartbeat. Elements beyond a list's limit have to wait for a later one.
    pub fn next_heartbeat(
        &mut self,
        now: MonotonicMicros,
        closed_timestamps: impl IntoIterator<Item = OutgoingClosedTimestamp>,
        reports: impl IntoIterator<Item = DurabilityReport>,
    ) -> Heartbeat {
        self.clocks.retain(|_, clock| now.since(clock.received_at) < CLOCK_ECHO_RETENTION);
        let echo =
            |((node, process_run), clock): (&(NodeId, ProcessRunId), &PeerClock)| NodeClockEcho {
                node: *node,
                process_run: *process_run,
                clock_micros: clock.instant(now).0,
            };
        let closed_timestamps = closed_timestamps
            .into_iter()
            .map(|timestamp| self.closed_timestamp_with_age(now, timestamp));
        Heartbeat {
            cluster: self.cluster,
            origin: self.region,
            node: self.node,
            process_run: self.process_run,
            clock_micros: now.0,
            echoes: self.clocks.iter().map(echo).collect(),
            closed_timestamps: closed_timestamps.take(LINK_CLOSED_TIMESTAMPS).collect(),
            reports: reports.into_iter().take(LINK_REPORTS).collect(),
        }
    }

    /// Converts a closed timestamp for a heartbeat, which states its age. An age that does not fit
    /// into its field is omitted; a newer timestamp will follow.
    fn closed_timestamp_with_age(
        &self,
        now: MonotonicMicros,
        timestamp: OutgoingClosedTimestamp,
    ) -> HeartbeatClosedTimestamp {
        let omits_age = self.injected_bug.has(InjectedBug::ClosedTimestampDatedWhenSent);
        let age = |sent_at| if omits_age { 0 } else { now.since(sent_at).0 };
        HeartbeatClosedTimestamp {
            shard: timestamp.shard,
            residency: timestamp.residency,
            position: timestamp.position,
            hlc: timestamp.hlc,
            elapsed_micros: timestamp.sent_at.and_then(|at| u32::try_from(age(at)).ok()),
        }
    }

    /// The closed timestamps of another node's heartbeat, converted to this node's clock.
    pub fn closed_timestamps<'a>(
        &'a self,
        heartbeat: &'a Heartbeat,
    ) -> impl Iterator<Item = (StreamId, ReceivedClosedTimestamp)> + 'a {
        let accepts_any_run = self.injected_bug.has(InjectedBug::EchoOfAnotherProcessRun);
        let is_for_this_run = |echo: &&NodeClockEcho| {
            echo.node == self.node && (echo.process_run == self.process_run || accepts_any_run)
        };
        let echo = heartbeat.echoes.iter().find(is_for_this_run).map(|echo| echo.clock_micros);
        heartbeat.closed_timestamps.iter().map(move |timestamp| {
            let stream = StreamId {
                origin: heartbeat.origin,
                shard: timestamp.shard,
                residency: timestamp.residency,
            };
            let closed_timestamp = ReceivedClosedTimestamp {
                position: timestamp.position,
                hlc: timestamp.hlc,
                instant: echo
                    .zip(timestamp.elapsed_micros)
                    .and_then(|(instant, age)| subtract_age(instant, age)),
            };
            (stream, closed_timestamp)
        })
    }
}

/// The instant `age` before another one, less a thousandth, because this clock may run faster than
/// the one that measured the age. None if the result lies before this process run.
fn subtract_age(instant: u64, age: u32) -> Option<MonotonicMicros> {
    let age = u64::from(age);
    instant.checked_sub(age + age / 1_000 + 1).map(MonotonicMicros)
}
