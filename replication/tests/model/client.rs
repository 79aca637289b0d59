//! Clients that send new write requests and repeat old ones, whether or not these were answered.

use super::{
    node::START_MILLIS,
    oracle::Oracle,
    simulation::{ReplicaSimulation, ReplicaSimulationAction},
};
use bytes::Bytes;
use proto::{
    hlc::Hlc,
    id::{FeatureId, RegionId, ResidencyId, Revision, RowSetId, SchemaVersion},
    record::{RecordKind, UNKNOWN_WRITE_TIME, UnsealedRecord, encode},
    request::{RequestFingerprint, RequestId, RequestPartNumber, RowSummary},
    row::{Cell, CellValue, Row},
    schema::{Column, RowSchema},
    time::EventTime,
    version::CellVersion,
};
use replication::{
    ReplicaEvent,
    write::{PreparedRow, ReplyId, ShardWrite, ShardWriteError, WriteOrder, WriteOutcome},
};

pub struct Request {
    id: RequestId,
    part: RequestPartNumber,
    residency: ResidencyId,
    rows: u32,
    pub is_done: bool,
}

pub struct ModelClient {
    pub requests: Vec<Request>,
    /// The index of the request for each reply id.
    replies: Vec<usize>,
    row: UnsealedRecord,
}

impl ModelClient {
    pub fn new() -> Self {
        Self { requests: Vec::new(), replies: Vec::new(), row: row() }
    }

    /// Records the outcome of a write.
    pub fn record_outcome(
        &mut self,
        now: u64,
        oracle: &mut Oracle,
        to: ReplyId,
        outcome: WriteOutcome<ShardWriteError>,
    ) -> Result<(), String> {
        let request = &mut self.requests[self.replies[to.0 as usize]];
        match outcome {
            WriteOutcome::Written { receipt, .. } => {
                request.is_done = true;
                oracle.record_acknowledgement(now, (request.id, request.part), &receipt)
            }
            WriteOutcome::Refused { .. } | WriteOutcome::Unknown => Ok(()),
        }
    }
}

impl ReplicaSimulation {
    pub fn write(&mut self) -> Result<(), String> {
        if self.fault_rates.write_interval == 0 {
            return Ok(());
        }
        // Writes come in bursts with long pauses. An outdated log tail does most harm when a
        // timestamp was closed during a pause.
        let interval = if self.rng.chance_per_mille(100) {
            1_500_000
        } else {
            self.fault_rates.write_interval
        };
        let delay = self.rng.between(interval / 10, interval);
        self.schedule(delay, ReplicaSimulationAction::SendWrite);
        let existing = self.client.requests.len();
        let request = if existing > 0 && self.rng.chance_per_mille(400) {
            let recent = self.rng.between(1, existing.min(12) as u64) as usize;
            existing - recent
        } else {
            self.add_request();
            existing
        };
        let node = if self.rng.chance_per_mille(850) {
            self.index_of(self.placement_group.current.primary.node)
        } else {
            self.rng.index(3)
        };
        let event = ReplicaEvent::Write(self.prepare_write(request, node));
        self.step(node, event)
    }

    fn add_request(&mut self) {
        let random = (u128::from(self.rng.next()) << 64) | u128::from(self.rng.next());
        // The clients' clocks are behind all others, so that no request id is in the future.
        let request = Request {
            id: RequestId::from_parts(START_MILLIS - 15_000 + self.now / 1_000, random),
            part: RequestPartNumber(self.rng.between(0, 1) as u16),
            residency: ResidencyId(self.rng.between(1, 2) as u16),
            rows: self.rng.between(0, 3) as u32,
            is_done: false,
        };
        self.client.requests.push(request);
    }

    fn prepare_write(&mut self, number: usize, node: usize) -> ShardWrite {
        let fence = self.fence(node);
        let client = &mut self.client;
        let reply_to = ReplyId(client.replies.len() as u64);
        client.replies.push(number);
        let request = &client.requests[number];
        let row = || PreparedRow {
            records: [client.row.clone()].into_iter().collect(),
            order: WriteOrder::WriteTime,
        };
        ShardWrite {
            reply_to,
            fence,
            request: request.id,
            part: request.part,
            residency: request.residency,
            rows: (0..request.rows).map(|_| row()).collect(),
            outcome: RowSummary { accepted: request.rows, ..RowSummary::default() },
            fingerprint: RequestFingerprint { revision: Revision(1), digest: number as u64 },
            max_write_time: Hlc(u64::MAX),
        }
    }
}

fn row() -> UnsealedRecord {
    let column = Column::new("int32".parse().expect("int32 is a type"));
    let schema = RowSchema::new(RowSetId(1), SchemaVersion(1), vec![column]);
    let mut row = Row::default();
    let version = CellVersion {
        event_time: EventTime::saturating(0),
        write_time: UNKNOWN_WRITE_TIME,
        origin: RegionId(1),
    };
    let content = CellValue::Value(Bytes::from_static(&[1, 0, 0, 0]));
    row.set(FeatureId(0), Cell::Latest { version, content });
    encode(&row, RecordKind::ImageAndDelta, b"key", &schema).expect("the row is small")
}
