//! One process run of a primary: its protocols, and the state that a driver keeps for them.

use super::rows::{CLUSTER, stream};
use proto::id::{Incarnation, NodeId, ProcessRunId, RegionId};
use replication::{
    MonotonicMicros, StepTime,
    link::{HeartbeatProtocol, IncarnationRecovery, Outbox, RegionLink},
};
use std::collections::BTreeMap;

pub struct Reader {
    pub cursor: u64,
    pub generation: u64,
    pub is_paused: bool,
}

pub struct Primary {
    pub process_run: ProcessRunId,
    pub epoch: u32,
    pub incarnation: Incarnation,
    pub outbox: Outbox,
    pub heartbeats: HeartbeatProtocol,
    pub links: BTreeMap<RegionId, RegionLink>,
    pub readers: BTreeMap<RegionId, Reader>,
    pub incarnation_recovery: IncarnationRecovery,
    pub session: u64,
    /// A delivery of the session failed, so no further deliveries are confirmed.
    pub is_broken: bool,
    pub paused_until: u64,
    /// The earliest time at which the next record of the session reaches the topic.
    pub next_delivery_at: u64,
    clock_start: u64,
    clock_ppm: u64,
}

/// The initial values of a primary.
pub struct PrimaryStart {
    pub region: RegionId,
    pub process_run: u64,
    pub epoch: u32,
    pub incarnation: Incarnation,
    pub outbox: Outbox,
    pub incarnation_recovery: IncarnationRecovery,
    pub clock_start: u64,
    pub clock_ppm: u64,
}

impl Primary {
    pub fn new(start: PrimaryStart) -> Self {
        let node = NodeId(u64::from(start.region.0) * 10 + start.process_run % 2);
        Self {
            process_run: ProcessRunId(start.process_run),
            epoch: start.epoch,
            incarnation: start.incarnation,
            outbox: start.outbox,
            heartbeats: HeartbeatProtocol::new(
                CLUSTER,
                start.region,
                node,
                ProcessRunId(start.process_run),
            ),
            links: BTreeMap::new(),
            readers: BTreeMap::new(),
            incarnation_recovery: start.incarnation_recovery,
            session: 0,
            is_broken: false,
            paused_until: 0,
            next_delivery_at: 0,
            clock_start: start.clock_start,
            clock_ppm: start.clock_ppm,
        }
    }

    /// The primary's monotonic clock. It starts at a random value and is slightly too fast.
    pub fn monotonic(&self, now: u64) -> MonotonicMicros {
        MonotonicMicros(self.clock_start + now + now * self.clock_ppm / 1_000_000)
    }

    pub fn step_time(&self, now: u64, wall_millis: u64) -> StepTime {
        StepTime { monotonic: self.monotonic(now), wall_millis }
    }

    /// The applied and closed position of each stream, which heartbeats report to the origins.
    pub fn reports(&self) -> Vec<proto::link::DurabilityReport> {
        let report = |(origin, link): (&RegionId, &RegionLink)| proto::link::DurabilityReport {
            stream: stream(*origin),
            position: link.committed(),
            closed_timestamp: link.closed_timestamp(),
        };
        self.links.iter().map(report).collect()
    }
}
