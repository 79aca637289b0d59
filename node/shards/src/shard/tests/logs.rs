//! In-memory logs of all regions, with one partition each. Tests can make a log unavailable, lose
//! records whose outcome was reported as unknown, or drop old records.

use crate::{
    region_link::{ReceiveBacklog, RegionLinkEvent, RemoteLogBatch, RemoteLogEvent},
    region_log::{
        DeliveryReport, LogPartition, LogReadEvent, LogReaderHandle, PartitionFlow,
        PartitionReadError, ReaderLoop, RecordSendError, RecordTag, RegionLogReader,
        RegionLogWriter, RegionLogs,
    },
    shard::LogThreadEvent,
};
use bytes::Bytes;
use parking_lot::Mutex;
use proto::{
    environment::Clock,
    id::{RegionId, ResidencyId, ShardId},
};
use replication::link::ReadStart;
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio::{
    sync::mpsc,
    time::{Instant, sleep},
};

#[derive(Default)]
struct Topic {
    /// The records, with the millisecond at which each was written.
    records: Vec<(u64, Bytes)>,
    /// The position of the first record that still exists.
    first: u64,
    /// Whether the log accepts and returns nothing.
    is_down: bool,
    /// Whether the log returns nothing.
    is_hidden: bool,
    /// Writers up to this session fail.
    broken_through: u64,
    /// Writers up to this session accept records, but never deliver or report them.
    mute_through: u64,
    sessions: u64,
}

/// The logs of all regions; see the module. Clones share the same logs.
#[derive(Clone, Default)]
pub struct Topics(Arc<Mutex<BTreeMap<RegionId, Topic>>>);

impl Topics {
    fn with_topic<T>(&self, region: RegionId, change: impl FnOnce(&mut Topic) -> T) -> T {
        change(self.0.lock().entry(region).or_default())
    }

    /// Sets whether a region's log accepts and returns nothing.
    pub fn set_down(&self, region: RegionId, is_down: bool) {
        self.with_topic(region, |topic| topic.is_down = is_down);
    }

    /// Sets whether a region's log returns nothing, although it accepts records.
    pub fn set_hidden(&self, region: RegionId, is_hidden: bool) {
        self.with_topic(region, |topic| topic.is_hidden = is_hidden);
    }

    /// Makes the unconfirmed records of the current writer sessions end with an unknown outcome.
    pub fn break_writers(&self, region: RegionId) {
        self.with_topic(region, |topic| topic.broken_through = topic.sessions);
    }

    /// Makes the current writer sessions deliver and report nothing, as if the topic had been
    /// created again.
    pub fn mute_writers(&self, region: RegionId) {
        self.with_topic(region, |topic| topic.mute_through = topic.sessions);
    }

    /// Drops all records of a region's log.
    pub fn truncate(&self, region: RegionId) {
        self.with_topic(region, |topic| topic.first = topic.records.len() as u64);
    }

    /// Returns every record that was ever written to a region's log.
    pub fn written(&self, region: RegionId) -> Vec<Bytes> {
        let record = |(_, record): &(u64, Bytes)| record.clone();
        self.with_topic(region, |topic| topic.records.iter().map(record).collect())
    }
}

/// The logs of all regions, as one node accesses them.
pub struct MemoryLogs {
    pub own_region_id: RegionId,
    pub topics: Topics,
    pub event_sender: mpsc::Sender<LogThreadEvent>,
    pub clock: Arc<dyn Clock>,
}

impl RegionLogs for MemoryLogs {
    fn partition(&self, _: RegionId, _: ShardId) -> LogPartition {
        LogPartition(0)
    }

    fn start_reader(&self, origin: RegionId, residency: ResidencyId) -> LogReaderHandle {
        let (reader, commands) = LogReaderHandle::new();
        let topics = self.topics.clone();
        let open = move || Ok(MemoryReader { topics: topics.clone(), region: origin, next: None });
        let mut reader_loop = ReaderLoop::new(commands, Arc::clone(&self.clock), open);
        let event_sender = self.event_sender.clone();
        let backlog = ReceiveBacklog::default();
        tokio::spawn(async move {
            while let Some(turn) = reader_loop.run_once(Duration::ZERO) {
                let batch = RemoteLogBatch {
                    origin,
                    residency,
                    read_generation: turn.read_generation,
                    events: turn.events.into_iter().map(RemoteLogEvent::from_read_event).collect(),
                    backlog: backlog.add(1),
                };
                if event_sender
                    .send(LogThreadEvent::Link(RegionLinkEvent::Received(batch)))
                    .await
                    .is_err()
                {
                    return;
                }
                sleep(turn.pause.max(Duration::from_millis(5))).await;
            }
        });
        reader
    }

    fn open_writer(&self, residency: ResidencyId) {
        let session = self.topics.with_topic(self.own_region_id, |topic| {
            topic.sessions += 1;
            topic.sessions
        });
        let writer = Box::new(MemoryWriter {
            topics: self.topics.clone(),
            region: self.own_region_id,
            session,
            unreported: Vec::new(),
            started: Instant::now(),
        });
        let event_sender = self.event_sender.clone();
        tokio::spawn(async move {
            sleep(Duration::from_millis(20)).await;
            let opened = RegionLinkEvent::WriterOpened { residency, writer };
            let _ = event_sender.send(LogThreadEvent::Link(opened)).await;
        });
    }

    fn close_writer(&self, writer: Option<Box<dyn RegionLogWriter>>) {
        drop(writer);
    }
}

struct MemoryWriter {
    topics: Topics,
    region: RegionId,
    session: u64,
    unreported: Vec<(RecordTag, Bytes)>,
    started: Instant,
}

impl RegionLogWriter for MemoryWriter {
    fn send(
        &mut self,
        _: LogPartition,
        tag: RecordTag,
        record: &Bytes,
    ) -> Result<(), RecordSendError> {
        if self.unreported.len() >= 200 {
            return Err(RecordSendError::Full);
        }
        self.unreported.push((tag, record.clone()));
        Ok(())
    }

    fn take_delivery_reports(&mut self) -> Vec<DeliveryReport> {
        let millis = self.started.elapsed().as_millis() as u64;
        let session = self.session;
        let unreported = &mut self.unreported;
        self.topics.with_topic(self.region, |topic| {
            if topic.is_down || topic.mute_through >= session {
                return Vec::new();
            }
            let is_broken = topic.broken_through >= session;
            unreported
                .drain(..)
                .enumerate()
                .map(|(index, (tag, record))| {
                    // In a broken session, only every second record arrives.
                    if !is_broken || index % 2 == 0 {
                        topic.records.push((millis, record));
                    }
                    if is_broken {
                        DeliveryReport::Unknown(tag, "the connection broke".into())
                    } else {
                        DeliveryReport::Delivered(tag)
                    }
                })
                .collect()
        })
    }
}

struct MemoryReader {
    topics: Topics,
    region: RegionId,
    next: Option<u64>,
}

impl RegionLogReader for MemoryReader {
    fn read(&mut self, _: LogPartition, from: ReadStart) -> Result<(), PartitionReadError> {
        self.next = Some(self.topics.with_topic(self.region, |topic| match from {
            ReadStart::Position(position) => position,
            ReadStart::Beginning | ReadStart::Time(_) => topic.first,
        }));
        Ok(())
    }

    fn set_flow(&mut self, _: LogPartition, _: PartitionFlow) -> Result<(), PartitionReadError> {
        Ok(())
    }

    fn poll(&mut self, _: Duration) -> Vec<LogReadEvent> {
        let partition = LogPartition(0);
        let Some(next) = self.next else {
            return Vec::new();
        };
        let (arrivals, next_position) = self.topics.with_topic(self.region, |topic| {
            if topic.is_down || topic.is_hidden {
                return (Vec::new(), Some(next));
            }
            if next < topic.first {
                return (vec![LogReadEvent::PositionUnavailable(partition)], None);
            }
            let records: Vec<_> = topic
                .records
                .iter()
                .skip(next as usize)
                .map(|(_, record)| record.clone())
                .collect();
            let next_position = next + records.len() as u64;
            let arrival = |(index, record)| LogReadEvent::Record {
                partition,
                position: next + index as u64 + 1,
                record,
            };
            let arrivals = records.into_iter().enumerate().map(arrival).collect();
            (arrivals, Some(next_position))
        });
        self.next = next_position;
        arrivals
    }
}
