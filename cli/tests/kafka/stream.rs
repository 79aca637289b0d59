//! The sender and the receiver of one replication stream: the link protocols with a Kafka writer
//! and a Kafka reader. The test polls both.

use bytes::Bytes;
use kafka::BrokerConfig;
use proto::{
    entry::{EntryBuilder, EntryHeader, EntryKind, EntryView},
    hlc::Hlc,
    id::{
        ClusterId, Epoch, Incarnation, NodeId, Position, ProcessRunId, RegionId, ResidencyId,
        Sequence, ShardId,
    },
    link::{LinkRecord, decode, encode_entry},
    request::{RequestId, RequestPartNumber},
    token::StreamPosition,
};
use replication::{
    LogEntry, MonotonicMicros, StepTime,
    link::{
        AppliedWatermark, Audience, HeartbeatProtocol, LinkEffect, LinkEvent, LinkState, Outbox,
        OutboxEffect, OutboxEvent, OutgoingClosedTimestamp, ReadStart, RegionLink,
    },
};
use shards::region_log::{
    DeliveryReport, LogPartition, LogReadEvent, RecordSendError, RecordTag, RegionLogReader,
    RegionLogWriter,
    kafka::{KafkaReader, KafkaWriter},
};
use std::{
    collections::BTreeMap,
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

const CLUSTER: ClusterId = ClusterId(7);
const SHARD: ShardId = ShardId(3);
const RESIDENCY: ResidencyId = ResidencyId(1);
const PARTITIONS: u16 = 2;

fn stream_position(sequence: u64) -> StreamPosition {
    StreamPosition { incarnation: Incarnation(1), sequence: Sequence(sequence) }
}

fn wall_millis() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis() as u64
}

fn create_entry(sequence: u64) -> LogEntry {
    let header = EntryHeader {
        shard: SHARD,
        origin: RegionId(1),
        kind: if sequence == 1 { EntryKind::Start } else { EntryKind::Rows },
        epoch: Epoch(1),
        previous_epoch: Epoch(1),
        position: Position(sequence),
        incarnation: Incarnation(1),
        residency: RESIDENCY,
        part: RequestPartNumber(0),
        sequence: Sequence(sequence),
        hlc: Hlc::from_millis(wall_millis()),
        request: RequestId::NONE,
        transport_position: 0,
    };
    let builder = match header.kind {
        EntryKind::Start => EntryBuilder::with_extras(header, &[0; 4]),
        _ => EntryBuilder::new(header),
    };
    LogEntry::decode(builder.finish()).unwrap()
}

pub struct StreamSender {
    brokers: BrokerConfig,
    topic: String,
    outbox: Outbox,
    writer: Option<KafkaWriter>,
    session: u64,
    log: Vec<LogEntry>,
    started: Instant,
    heartbeats: HeartbeatProtocol,
}

impl StreamSender {
    pub fn new(brokers: &BrokerConfig, topic: &str) -> Self {
        let mut sender = Self {
            brokers: brokers.clone(),
            topic: topic.to_owned(),
            outbox: Outbox::new(Audience::AllRegions, stream_start(), stream_start()),
            writer: None,
            session: 0,
            log: Vec::new(),
            started: Instant::now(),
            heartbeats: HeartbeatProtocol::new(CLUSTER, RegionId(1), NodeId(1), ProcessRunId(1)),
        };
        sender.open_session();
        sender
    }

    pub fn written_count(&self) -> u64 {
        self.log.len() as u64
    }

    pub fn confirmed_count(&self) -> u64 {
        self.outbox.delivered().sequence.0
    }

    pub fn write_entry(&mut self) {
        let entry = create_entry(self.written_count() + 1);
        self.log.push(entry.clone());
        self.step(OutboxEvent::Ready(entry));
    }

    /// Opens a new session. The outbox sends every unconfirmed entry again.
    pub fn open_session(&mut self) {
        self.session += 1;
        self.writer = Some(KafkaWriter::open(&self.brokers, &self.topic).unwrap());
        let session = self.session;
        self.step(OutboxEvent::Opened { session, from: None });
    }

    pub fn send_closed_timestamp(&mut self) {
        let position = stream_position(self.written_count());
        let sent_at = self.clock();
        let hlc = Hlc::from_millis(wall_millis());
        self.step(OutboxEvent::Closed { position, hlc, sent_at });
        let (position, hlc, sent_at) = self.outbox.newest_closed_timestamp();
        assert_eq!(position, stream_position(self.written_count()));
        let timestamp =
            OutgoingClosedTimestamp { shard: SHARD, residency: RESIDENCY, position, hlc, sent_at };
        // A heartbeat that reports the receiver's clock.
        let receiver_heartbeat =
            HeartbeatProtocol::new(CLUSTER, RegionId(2), NodeId(2), ProcessRunId(2))
                .next_heartbeat(MonotonicMicros(900_000_000), [], []);
        let now = self.clock();
        self.heartbeats.receive_heartbeat(&receiver_heartbeat, now);
        let heartbeat = self.heartbeats.next_heartbeat(now, [timestamp], []).encode();
        let writer = self.writer.as_mut().unwrap();
        writer.send(LogPartition::for_shard(SHARD, PARTITIONS), RecordTag(0), &heartbeat).unwrap();
    }

    fn clock(&self) -> MonotonicMicros {
        MonotonicMicros(self.started.elapsed().as_micros() as u64)
    }

    pub fn poll(&mut self) {
        let session = self.session;
        let reports = self.writer.as_mut().unwrap().take_delivery_reports();
        for report in reports {
            match report {
                DeliveryReport::Delivered(RecordTag(0)) => {}
                DeliveryReport::Delivered(RecordTag(sequence)) => {
                    let through = stream_position(sequence as u64);
                    self.step(OutboxEvent::Delivered { session, through });
                }
                DeliveryReport::Unknown(..) => {
                    self.step(OutboxEvent::Failed { session });
                    return;
                }
            }
        }
        self.step(OutboxEvent::CapacityAvailable);
    }

    fn step(&mut self, event: OutboxEvent) {
        let mut effects = Vec::new();
        self.outbox.step(event, &mut effects);
        let mut refused_at = None;
        for effect in effects {
            match effect {
                OutboxEffect::Send { entry, .. } if refused_at.is_none() => {
                    refused_at = self.send(&entry);
                }
                OutboxEffect::Send { .. } | OutboxEffect::ShareDeliveredPosition(_) => {}
                OutboxEffect::RestartSession => self.open_session(),
                OutboxEffect::ReadLog { after, .. } => {
                    let index = after.sequence.0 as usize;
                    let entries = Some(self.log[index..].iter().take(100).cloned().collect());
                    self.step(OutboxEvent::LogRead { after, entries });
                }
                other => panic!("{other:?}"),
            }
        }
        if let Some(position) = refused_at {
            let session = self.session;
            self.step(OutboxEvent::Full { session, position });
        }
    }

    fn send(&mut self, entry: &LogEntry) -> Option<StreamPosition> {
        let view = EntryView::parse(entry.bytes()).unwrap();
        let record = encode_entry(CLUSTER, &view).unwrap();
        let sequence = entry.header().sequence.0;
        let partition = LogPartition::for_shard(SHARD, PARTITIONS);
        match self.writer.as_mut().unwrap().send(partition, RecordTag(sequence as usize), &record) {
            Ok(()) => None,
            Err(RecordSendError::Full) => Some(stream_position(sequence)),
            Err(error) => panic!("{error}"),
        }
    }
}

const fn stream_start() -> StreamPosition {
    StreamPosition { incarnation: Incarnation(0), sequence: Sequence(0) }
}

pub struct StreamReceiver {
    reader: KafkaReader,
    link: RegionLink,
    heartbeats: HeartbeatProtocol,
    /// The number of times that each entry was applied, by sequence.
    apply_counts: BTreeMap<u64, u32>,
}

impl StreamReceiver {
    pub fn new(brokers: &BrokerConfig, topic: &str) -> Self {
        let mut effects = Vec::new();
        let link = RegionLink::open(
            AppliedWatermark::default(),
            stream_start(),
            step_time(),
            &mut effects,
        );
        let mut receiver = Self {
            reader: KafkaReader::open(brokers, topic).unwrap(),
            link,
            heartbeats: HeartbeatProtocol::new(CLUSTER, RegionId(2), NodeId(2), ProcessRunId(2)),
            apply_counts: BTreeMap::new(),
        };
        receiver.execute(effects);
        receiver
    }

    pub fn state(&self) -> LinkState {
        self.link.state()
    }

    /// Returns the number of applied entries. Checks that no entry is missing or was applied twice.
    pub fn applied_count(&self) -> u64 {
        assert!(self.apply_counts.values().all(|times| *times == 1), "an entry was applied twice");
        let last_sequence = self.apply_counts.last_key_value().map_or(0, |(last, _)| *last);
        assert_eq!(last_sequence, self.apply_counts.len() as u64, "an entry is missing");
        last_sequence
    }

    pub fn poll(&mut self) {
        for event in self.reader.poll(Duration::from_millis(20)) {
            match event {
                LogReadEvent::Record { position, record, .. } => self.receive(position, &record),
                LogReadEvent::PositionUnavailable(_) => self.step(LinkEvent::PositionUnavailable),
                LogReadEvent::Warning(_) => {}
            }
        }
        self.step(LinkEvent::Tick);
    }

    fn receive(&mut self, position: u64, record: &Bytes) {
        match decode(record).unwrap() {
            LinkRecord::Entry(entry) => {
                let block_reason = None;
                self.step(LinkEvent::Entry {
                    entry,
                    position,
                    block_reason,
                    ended_here: Vec::new(),
                });
            }
            LinkRecord::Heartbeat(heartbeat) => {
                let closed_timestamps: Vec<_> =
                    self.heartbeats.closed_timestamps(&heartbeat).collect();
                for (_, closed_timestamp) in closed_timestamps {
                    self.step(LinkEvent::ClosedTimestamp { timestamp: closed_timestamp, position });
                }
            }
        }
    }

    fn step(&mut self, event: LinkEvent) {
        let mut effects = Vec::new();
        self.link.step(step_time(), event, &mut effects);
        self.execute(effects);
    }

    fn execute(&mut self, effects: Vec<LinkEffect>) {
        for effect in effects {
            match effect {
                LinkEffect::Apply { entry, .. } => {
                    let position = entry.stream_position();
                    *self.apply_counts.entry(position.sequence.0).or_default() += 1;
                    self.step(LinkEvent::Committed(position));
                }
                LinkEffect::Read(from) => self.read(from),
                LinkEffect::SaveTransportPosition(_) => {}
                other => panic!("{other:?}"),
            }
        }
    }

    fn read(&mut self, from: ReadStart) {
        self.reader.read(LogPartition::for_shard(SHARD, PARTITIONS), from).unwrap();
    }
}

fn step_time() -> StepTime {
    StepTime { monotonic: MonotonicMicros(1_000_000_000), wall_millis: wall_millis() }
}
