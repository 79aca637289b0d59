//! Test harness: one replica with a controlled clock, and helpers to send it events.

use bytes::Bytes;
use proto::{
    entry::{EntryBuilder, EntryHeader, EntryKind},
    hlc::{Hlc, HybridClock},
    id::{
        Epoch, Incarnation, LogPosition, NodeId, Position, ProcessRunId, RegionId, ReplicaId,
        ResidencyId, Revision, Sequence, ShardId, StoreId,
    },
    record::UnsealedRecord,
    request::{RequestFingerprint, RequestId, RequestPartNumber, RowSummary},
};
use replication::{
    FencingToken, InFlightBudget, LogEntry, LogWriteId, MonotonicMicros, PrimaryId, RecoveredLog,
    ReplicaEffect, ReplicaEvent, ReplicaMessage, ReplicaProtocol, ReplicaSetConfig, ShardReplicaId,
    StepContext, StepTime,
    closed_timestamps::CloseRound,
    message::{
        AppendAck, AppendRequest, ClockEcho, CompleteRound, LogEndReport, LogMismatch,
        ReplicaMessageBody,
    },
    write::{PreparedRow, ReplyId, ShardWrite, ShardWriteError, WriteOrder, WriteOutcome},
};

/// The wall clock of every test.
pub const WALL_MILLIS: u64 = 1_795_000_000_000;
pub const RESIDENCY: ResidencyId = ResidencyId(1);

pub fn fence(epoch: u32) -> FencingToken {
    FencingToken { incarnation: Incarnation(1), epoch: Epoch(epoch) }
}

pub fn log_position(epoch: u32, position: u64) -> LogPosition {
    LogPosition { epoch: Epoch(epoch), position: Position(position) }
}

/// The member with a node's first disk.
pub fn member(node: u64) -> ReplicaId {
    ReplicaId { node: NodeId(node), store: StoreId(node * 10), process_run: None }
}

/// Node 1 is always the replica under test, in its process run 1.
pub fn configuration(epoch: u32, primary: u64, in_sync: &[u64]) -> ReplicaSetConfig {
    let joining = (1..=3).filter(|node| !in_sync.contains(node));
    ReplicaSetConfig {
        fence: fence(epoch),
        revision: Revision(u64::from(epoch)),
        primary: PrimaryId { node: NodeId(primary), process_run: ProcessRunId(1) },
        in_sync: in_sync.iter().map(|node| member(*node)).collect(),
        committed: Position(0),
        min_in_sync: 1,
        replication_factor: 2,
        joining: joining.map(member).collect(),
        read_replicas: Vec::new(),
    }
}

/// The member of a node that is identified by its process run.
pub fn member_in_run(node: u64, process_run: u64) -> ReplicaId {
    ReplicaId { process_run: Some(ProcessRunId(process_run)), ..member(node) }
}

/// An entry of `epoch` that follows one of epoch `previous`.
pub fn entry(position: u64, epoch: u32, previous: u32) -> LogEntry {
    let header = EntryHeader {
        shard: ShardId(3),
        origin: RegionId(1),
        kind: EntryKind::Epoch,
        epoch: Epoch(epoch),
        previous_epoch: Epoch(previous),
        position: Position(position),
        incarnation: Incarnation(1),
        residency: ResidencyId(0),
        part: RequestPartNumber(0),
        sequence: Sequence(0),
        hlc: Hlc::from_millis(WALL_MILLIS - 1_000 + position),
        request: RequestId::NONE,
        transport_position: 0,
    };
    LogEntry::decode(EntryBuilder::new(header).finish())
        .expect("the builder produces a valid entry")
}

/// Entries 1 to `count` of epoch 1.
pub fn entries(count: u64) -> Vec<LogEntry> {
    let previous = |position| u32::from(position > 1);
    (1..=count).map(|position| entry(position, 1, previous(position))).collect()
}

pub fn request_id(random: u128) -> RequestId {
    RequestId::from_parts(WALL_MILLIS - 1_000, random)
}

pub struct ReplicaHarness {
    pub replica: ReplicaProtocol,
    pub clock: HybridClock,
    pub budget: InFlightBudget,
    pub now: MonotonicMicros,
    pub wall_millis: u64,
    write_id: LogWriteId,
}

impl ReplicaHarness {
    /// A replica whose disk has only these uncommitted entries.
    pub fn with_tail(tail: Vec<LogEntry>) -> Self {
        Self::open(RecoveredLog { tail, ..RecoveredLog::default() })
    }

    pub fn open(log: RecoveredLog) -> Self {
        let mut clock = HybridClock::starting_at(Hlc::ZERO);
        clock.raise_bound(Hlc::from_millis(WALL_MILLIS + 10_000));
        let mut budget = InFlightBudget::default();
        let now = MonotonicMicros(5_000_000);
        let mut ctx = StepContext {
            now: StepTime { monotonic: now, wall_millis: WALL_MILLIS },
            clock: &mut clock,
            budget: &mut budget,
        };
        let me = ShardReplicaId {
            shard: ShardId(3),
            region: RegionId(1),
            node: NodeId(1),
            store: StoreId(10),
            process_run: ProcessRunId(1),
        };
        let replica = ReplicaProtocol::open(me, log, &mut ctx);
        Self { replica, clock, budget, now, wall_millis: WALL_MILLIS, write_id: LogWriteId(0) }
    }

    pub fn step(&mut self, event: ReplicaEvent) -> Vec<ReplicaEffect> {
        let mut effects = Vec::new();
        let mut ctx = StepContext {
            now: StepTime { monotonic: self.now, wall_millis: self.wall_millis },
            clock: &mut self.clock,
            budget: &mut self.budget,
        };
        self.replica.step(&mut ctx, event, &mut effects);
        for effect in &effects {
            if let ReplicaEffect::Append { write_id, .. }
            | ReplicaEffect::Truncate { write_id, .. }
            | ReplicaEffect::Reset { write_id } = effect
            {
                self.write_id = *write_id;
            }
        }
        effects
    }

    /// Retires the replica, and checks that it no longer counts against the node's limits.
    pub fn retire(mut self) -> Vec<ReplicaEffect> {
        let mut effects = Vec::new();
        let mut ctx = StepContext {
            now: StepTime { monotonic: self.now, wall_millis: self.wall_millis },
            clock: &mut self.clock,
            budget: &mut self.budget,
        };
        self.replica.retire(&mut ctx, &mut effects);
        assert_eq!(self.budget.uncommitted_bytes(), 0);
        assert_eq!(self.budget.in_flight_bytes(NodeId(2)), 0);
        effects
    }

    /// Applies a configuration. If the replica validates its log, the other members have empty ones.
    pub fn configure(&mut self, configuration: ReplicaSetConfig) -> Vec<ReplicaEffect> {
        let fence = configuration.fence;
        let mut effects = self.step(ReplicaEvent::Configuration(configuration));
        for member in log_end_requests(&effects) {
            effects.extend(self.report_log_end(member, fence, Some(LogPosition::default())));
        }
        effects
    }

    /// Receives the log end of a member that has restarted too.
    pub fn report_log_end(
        &mut self,
        member: ReplicaId,
        fence: FencingToken,
        end: Option<LogPosition>,
    ) -> Vec<ReplicaEffect> {
        let body = ReplicaMessageBody::LogEnd(LogEndReport {
            member,
            process_run: ProcessRunId(1),
            end,
            is_validated: false,
            hlc: Hlc::ZERO,
        });
        let from = member.node;
        let message = ReplicaMessage { fence, body };
        self.step(ReplicaEvent::Message { from, message })
    }

    pub fn can_be_dropped(&self) -> bool {
        self.replica.can_be_dropped(self.now)
    }

    pub fn is_readable(&self) -> bool {
        self.replica.is_readable()
    }

    /// Advances the time in ticks of 50 ms.
    pub fn advance_time(&mut self, millis: u64) -> Vec<ReplicaEffect> {
        let mut effects = Vec::new();
        for _ in 0..millis.div_ceil(50) {
            self.now = self.now.plus(MonotonicMicros(50_000));
            self.wall_millis += 50;
            effects.extend(self.step(ReplicaEvent::Tick));
        }
        effects
    }

    pub fn receive(
        &mut self,
        from: u64,
        epoch: u32,
        body: ReplicaMessageBody,
    ) -> Vec<ReplicaEffect> {
        let message = ReplicaMessage { fence: fence(epoch), body };
        let from = NodeId(from);
        self.step(ReplicaEvent::Message { from, message })
    }

    /// Receives an append request from the primary, node 2.
    pub fn append(
        &mut self,
        epoch: u32,
        previous: LogPosition,
        entries: Vec<LogEntry>,
        committed: u64,
    ) -> Vec<ReplicaEffect> {
        let append = AppendRequest {
            member: member(1),
            session: 0,
            previous,
            entries,
            committed: Position(committed),
            last_complete_round: CompleteRound::default(),
        };
        self.receive(2, epoch, ReplicaMessageBody::Append(append))
    }

    /// Receives a complete close round from the primary, node 2, whose log ends at `end`. It proves
    /// that this process run has everything that was acknowledged.
    pub fn complete_close_round(&mut self, epoch: u32, end: LogPosition) {
        let request = ReplicaMessageBody::RequestClosePromise {
            member: member(1),
            session: 0,
            round: close_round(1, end.position.0, Hlc::from_millis(WALL_MILLIS)),
            echo: Some(ClockEcho { process_run: ProcessRunId(1), instant: self.now }),
        };
        self.receive(2, epoch, request);
        let append = AppendRequest {
            member: member(1),
            session: 0,
            previous: end,
            entries: Vec::new(),
            committed: end.position,
            last_complete_round: complete_round(1),
        };
        self.receive(2, epoch, ReplicaMessageBody::Append(append));
    }

    /// Reports that everything appended so far is written, but not synced.
    pub fn complete_writes(&mut self) -> Vec<ReplicaEffect> {
        let through = self.write_id;
        self.step(ReplicaEvent::Written { through })
    }

    /// Reports that everything appended so far is durable.
    pub fn complete_syncs(&mut self) -> Vec<ReplicaEffect> {
        let through = self.write_id;
        self.step(ReplicaEvent::Durable { through })
    }

    /// An acknowledgement of a replica that promises everything that it is asked for.
    pub fn ack(
        &mut self,
        from: ReplicaId,
        epoch: u32,
        durable: u64,
        promised_round: u64,
    ) -> Vec<ReplicaEffect> {
        self.ack_with_promise(from, epoch, durable, promised_round, self.clock.last())
    }

    pub fn ack_with_promise(
        &mut self,
        from: ReplicaId,
        epoch: u32,
        durable: u64,
        promised_round: u64,
        promised: Hlc,
    ) -> Vec<ReplicaEffect> {
        let ack = AppendAck {
            member: from,
            process_run: ProcessRunId(1),
            session: 0,
            durable: Position(durable),
            promised_round,
            promised,
            clock: MonotonicMicros(77_000_000),
        };
        self.receive(from.node.0, epoch, ReplicaMessageBody::Ack(ack))
    }

    pub fn mismatch(
        &mut self,
        from: u64,
        epoch: u32,
        session: u32,
        resume_from: u64,
    ) -> Vec<ReplicaEffect> {
        let mismatch = LogMismatch {
            member: member(from),
            process_run: ProcessRunId(1),
            session,
            resume_from: Position(resume_from),
        };
        self.receive(from, epoch, ReplicaMessageBody::Mismatch(mismatch))
    }

    /// Sends a write of `rows` rows.
    pub fn write(
        &mut self,
        epoch: u32,
        request: RequestId,
        rows: usize,
        to: u64,
    ) -> Vec<ReplicaEffect> {
        let write = write(epoch, request, rows, to);
        self.step(ReplicaEvent::Write(write))
    }

    pub fn committed(&self) -> u64 {
        self.replica.committed().position.0
    }
}

pub fn write(epoch: u32, request: RequestId, rows: usize, reply_to: u64) -> ShardWrite {
    let row =
        || PreparedRow { records: [row()].into_iter().collect(), order: WriteOrder::WriteTime };
    ShardWrite {
        reply_to: ReplyId(reply_to),
        fence: fence(epoch),
        request,
        part: RequestPartNumber(0),
        residency: RESIDENCY,
        rows: (0..rows).map(|_| row()).collect(),
        outcome: RowSummary { accepted: rows as u32, ..RowSummary::default() },
        fingerprint: fingerprint(1, rows as u64),
        max_write_time: Hlc(u64::MAX),
    }
}

/// The fingerprint of rows with this digest, prepared under this registry revision.
pub fn fingerprint(revision: u64, digest: u64) -> RequestFingerprint {
    RequestFingerprint { revision: Revision(revision), digest }
}

fn row() -> UnsealedRecord {
    padded_row(4)
}

pub fn padded_row(bytes: usize) -> UnsealedRecord {
    use proto::{
        id::{FeatureId, RowSetId, SchemaVersion},
        record::{RecordKind, UNKNOWN_WRITE_TIME, encode},
        row::{Cell, CellValue, Row},
        schema::{Column, RowSchema},
        time::EventTime,
        version::CellVersion,
    };
    let column = Column::new("bytes".parse().expect("the type exists"));
    let schema = RowSchema::new(RowSetId(1), SchemaVersion(1), vec![column]);
    let version = CellVersion {
        event_time: EventTime::saturating(0),
        write_time: UNKNOWN_WRITE_TIME,
        origin: RegionId(1),
    };
    let content = CellValue::Value(Bytes::from(vec![7; bytes]));
    let mut row = Row::default();
    row.set(FeatureId(0), Cell::Latest { version, content });
    encode(&row, RecordKind::ImageAndDelta, b"key", &schema).expect("the row is small enough")
}

pub fn message_bodies(effects: &[ReplicaEffect], to: u64) -> Vec<&ReplicaMessageBody> {
    let sent = effects.iter().filter_map(|effect| match effect {
        ReplicaEffect::Send { to: node, message } if *node == NodeId(to) => Some(&message.body),
        _ => None,
    });
    sent.collect()
}

/// The members that are asked where their logs end.
pub fn log_end_requests(effects: &[ReplicaEffect]) -> Vec<ReplicaId> {
    let bodies = (2..=3).flat_map(|node| message_bodies(effects, node));
    bodies
        .filter_map(|body| match body {
            ReplicaMessageBody::RequestLogEnd { member } => Some(*member),
            _ => None,
        })
        .collect()
}

pub fn append_requests(effects: &[ReplicaEffect], to: u64) -> Vec<&AppendRequest> {
    let mut appends = Vec::new();
    for body in message_bodies(effects, to) {
        if let ReplicaMessageBody::Append(append) = body {
            appends.push(append);
        }
    }
    appends
}

/// The durable position and the promised round of each acknowledgement that is sent.
pub fn acks(effects: &[ReplicaEffect]) -> Vec<(u64, u64)> {
    let to_ack = |effect: &ReplicaEffect| match effect {
        ReplicaEffect::Send { message, .. } => match &message.body {
            ReplicaMessageBody::Ack(ack) => Some((ack.durable.0, ack.promised_round)),
            _ => None,
        },
        _ => None,
    };
    effects.iter().filter_map(to_ack).collect()
}

/// The outcomes that callers receive, each with the caller's reply id.
pub fn replies(effects: &[ReplicaEffect]) -> Vec<(u64, &WriteOutcome<ShardWriteError>)> {
    let mut replies = Vec::new();
    for effect in effects {
        if let ReplicaEffect::Reply { to, outcome } = effect {
            replies.push((to.0, outcome));
        }
    }
    replies
}

pub fn appended_headers(effects: &[ReplicaEffect]) -> Vec<EntryHeader> {
    let to_header = |effect: &ReplicaEffect| match effect {
        ReplicaEffect::Append { entry, .. } => Some(*entry.header()),
        _ => None,
    };
    effects.iter().filter_map(to_header).collect()
}

/// The nodes of each proposed in-sync set.
pub fn proposed_in_sync_sets(effects: &[ReplicaEffect]) -> Vec<Vec<u64>> {
    let to_in_sync_set = |effect: &ReplicaEffect| match effect {
        ReplicaEffect::Propose(proposal) => {
            let nodes = proposal.in_sync.iter().map(|member| member.node.0);
            Some(nodes.collect())
        }
        _ => None,
    };
    effects.iter().filter_map(to_in_sync_set).collect()
}

/// A complete round whose replicas promised everything that it asked for.
pub const fn complete_round(number: u64) -> CompleteRound {
    CompleteRound { number, closed: Hlc(u64::MAX) }
}

pub fn close_round(number: u64, position: u64, hlc: Hlc) -> CloseRound {
    CloseRound {
        number,
        log_end: Position(position),
        hlc,
        heads: vec![(RESIDENCY, Incarnation(1), Sequence(9))],
        origin_staleness: Vec::new(),
    }
}
