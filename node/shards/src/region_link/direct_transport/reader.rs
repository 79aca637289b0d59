//! Reads the logs of other regions. For each other region and residency, a reader has sessions with
//! the nodes that lead the shards.

use super::{
    protocol::{ReaderFrame, ServerFrame, VERSION},
    session::{OpenSession, SessionEvent, SessionHealth, SessionId, run_session},
};
use crate::{
    region_link::{NodeHeartbeat, ReceiveBacklog, RegionLinkEvent, RemoteLogBatch, RemoteLogEvent},
    region_log::{
        LogPartition, LogReaderHandle, PartitionFlow, PendingReaderCommands, ReaderCommandReceiver,
        RegionLogWriter, RegionLogs,
    },
    shard::LogThreadEvent,
};
use bytes::Bytes;
use metadata::region_directory::RegionDirectory;
use peer::links::LinkEndpoint;
use proto::{
    environment::Clock,
    id::{ClusterId, NodeId, RegionId, ResidencyId, ShardId},
    link::{LinkRecord, decode},
};
use replication::link::ReadStart;
use runtime::BlockingExecutor;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};
use store::Store;
use tokio::{
    runtime::Handle,
    sync::mpsc,
    time::{sleep, timeout},
};

/// How often the reader checks for new commands.
const COMMAND_INTERVAL: Duration = Duration::from_millis(10);
/// How long the reader waits before it requests a shard again.
const REQUEST_RETRY_DELAY: Duration = Duration::from_millis(250);
/// The limit on frames that are queued between the sessions and the reader.
const MAX_QUEUED_FRAMES: usize = 256;
/// The limit on the number of events in one batch for the shards.
const MAX_BATCH_EVENTS: usize = 256;
/// The approximate limit on the size of one batch for the shards.
const MAX_BATCH_BYTES: usize = 256 << 10;

/// Reads the logs of other regions directly from their nodes.
#[derive(Clone)]
pub struct DirectRegionLogs {
    pub cluster: ClusterId,
    pub own_region_id: RegionId,
    pub own_node_id: NodeId,
    /// Has the addresses of other regions' nodes.
    pub region_directory: RegionDirectory,
    /// Opens connections to other regions.
    pub endpoint: Arc<dyn LinkEndpoint>,
    /// Receives the records.
    pub shard_events: mpsc::Sender<LogThreadEvent>,
    /// Has the rows that received records are merged with.
    pub store: Arc<Store>,
    pub blocking: BlockingExecutor,
    pub clock: Arc<dyn Clock>,
    /// Runs the readers. They are started from the log thread, which has no runtime of its own.
    pub runtime: Handle,
}

impl RegionLogs for DirectRegionLogs {
    fn is_shared_log(&self) -> bool {
        false
    }

    fn partition(&self, _: RegionId, shard: ShardId) -> LogPartition {
        LogPartition(shard.0)
    }

    fn start_reader(&self, origin: RegionId, residency: ResidencyId) -> LogReaderHandle {
        let (handle, command_receiver) = LogReaderHandle::new();
        let (session_event_sender, session_events) = mpsc::channel(MAX_QUEUED_FRAMES);
        let reader = DirectLogReader {
            logs: self.clone(),
            origin,
            residency,
            command_receiver,
            session_event_sender,
            next_starts: BTreeMap::new(),
            paused: BTreeSet::new(),
            leader_hints: BTreeMap::new(),
            requested: BTreeMap::new(),
            sessions: BTreeMap::new(),
            last_session: 0,
            read_generation: 0,
            request_rounds: 0,
        };
        self.runtime.spawn(reader.run(session_events));
        handle
    }

    // Other regions read the shard logs directly, so nothing is written to another log.
    fn open_writer(&self, _: ResidencyId) {}

    fn close_writer(&self, _: Option<Box<dyn RegionLogWriter>>) {}
}

struct DirectLogReader {
    logs: DirectRegionLogs,
    origin: RegionId,
    residency: ResidencyId,
    command_receiver: ReaderCommandReceiver,
    session_event_sender: mpsc::Sender<(SessionId, SessionEvent)>,
    /// The position at which reading continues for each shard.
    next_starts: BTreeMap<ShardId, ReadStart>,
    paused: BTreeSet<ShardId>,
    /// The leader of a shard, according to another node of its region.
    leader_hints: BTreeMap<ShardId, String>,
    /// The session in which each shard was last requested, and when.
    requested: BTreeMap<ShardId, (SessionId, Duration)>,
    /// The open sessions by node address.
    sessions: BTreeMap<String, OpenSession>,
    last_session: u64,
    read_generation: u64,
    request_rounds: usize,
}

impl DirectLogReader {
    async fn run(mut self, mut session_events: mpsc::Receiver<(SessionId, SessionEvent)>) {
        let receive_backlog = ReceiveBacklog::default();
        loop {
            let Some(commands) = self.command_receiver.take_commands() else {
                return;
            };
            self.apply_commands(commands);
            self.request_missing_shards();
            while receive_backlog.is_full() {
                sleep(ReceiveBacklog::PAUSE).await;
            }
            let mut log_events = Vec::new();
            let mut bytes = 0;
            let first = timeout(COMMAND_INTERVAL, session_events.recv()).await.ok().flatten();
            let mut next = first;
            while let Some((session, event)) = next {
                bytes += self.handle_session_event(&session, event, &mut log_events);
                next = (log_events.len() < MAX_BATCH_EVENTS && bytes < MAX_BATCH_BYTES)
                    .then(|| session_events.try_recv().ok())
                    .flatten();
            }
            if log_events.is_empty() {
                continue;
            }
            let batch = RemoteLogBatch {
                origin: self.origin,
                residency: self.residency,
                read_generation: self.read_generation,
                events: log_events,
                backlog: receive_backlog.add(bytes),
            };
            let event = RegionLinkEvent::Received(batch);
            event.preload_rows(&self.logs.store, self.logs.blocking).await;
            if self.logs.shard_events.send(LogThreadEvent::Link(event)).await.is_err() {
                return;
            }
        }
    }

    fn apply_commands(&mut self, commands: PendingReaderCommands) {
        self.read_generation = commands.read_generation.unwrap_or(self.read_generation);
        for (partition, start) in commands.reads {
            let shard = ShardId(partition.0);
            let earlier_session = self.requested.remove(&shard).map(|(session, _)| session);
            match start {
                Some(start) => {
                    self.next_starts.insert(shard, start);
                    // The shard is requested again, in the session in which it was read before.
                    if let Some(session) = earlier_session.filter(|session| self.is_open(session)) {
                        self.leader_hints.insert(shard, session.address);
                    }
                }
                None => {
                    self.next_starts.remove(&shard);
                    self.send_to_all(ReaderFrame::Stop(shard));
                }
            }
        }
        for (partition, flow) in commands.flows {
            let shard = ShardId(partition.0);
            match flow {
                PartitionFlow::Paused => self.paused.insert(shard),
                PartitionFlow::Open => self.paused.remove(&shard),
            };
            self.send_to_all(ReaderFrame::Flow(shard, flow == PartitionFlow::Open));
        }
    }

    fn send_to_all(&mut self, frame: ReaderFrame) {
        self.sessions.retain(|_, session| session.send(frame));
    }

    /// Requests each shard that no open session reads.
    fn request_missing_shards(&mut self) {
        let now = self.logs.clock.now().monotonic;
        let is_requested = |shard: &ShardId| {
            let request = self.requested.get(shard);
            request.is_some_and(|(session, _)| self.is_open(session))
        };
        let was_just_requested = |shard: &ShardId| {
            let request = self.requested.get(shard);
            request.is_some_and(|(_, requested_at)| {
                now.saturating_sub(*requested_at) < REQUEST_RETRY_DELAY
            })
        };
        let missing: Vec<ShardId> = self
            .next_starts
            .keys()
            .filter(|shard| !is_requested(shard))
            .filter(|shard| !was_just_requested(shard))
            .copied()
            .collect();
        if missing.is_empty() {
            return;
        }
        let Some(region_members) = self.logs.region_directory.members_of(self.origin) else {
            return;
        };
        let addresses: Vec<String> = region_members
            .members
            .values()
            .filter(|member| member.store.is_some())
            .map(|member| member.addresses.link.clone())
            .collect();
        self.request_rounds += 1;
        for shard in missing {
            let next_address = addresses
                .get((self.request_rounds + usize::from(shard.0)) % addresses.len().max(1));
            let Some(address) = self.leader_hints.remove(&shard).or_else(|| next_address.cloned())
            else {
                continue;
            };
            self.request_shard(shard, address, now);
        }
    }

    fn is_open(&self, id: &SessionId) -> bool {
        let session = self.sessions.get(&id.address);
        session.is_some_and(|session| session.matches(id))
    }

    fn request_shard(&mut self, shard: ShardId, address: String, now: Duration) {
        let start = self.next_starts[&shard];
        if !self.sessions.contains_key(&address) {
            self.open_new_session(&address);
        }
        let Some(session) = self.sessions.get_mut(&address) else {
            return;
        };
        let number = session.number();
        let mut is_sent = session.request_shard(shard, start);
        if self.paused.contains(&shard) {
            is_sent &= session.send(ReaderFrame::Flow(shard, false));
        }
        if is_sent {
            let session = SessionId { address, number };
            self.requested.insert(shard, (session, now));
        }
    }

    fn open_new_session(&mut self, address: &str) {
        let hello = ReaderFrame::Hello {
            version: VERSION,
            cluster: self.logs.cluster,
            region: self.logs.own_region_id,
            residency: self.residency,
            node: self.logs.own_node_id,
        };
        self.last_session += 1;
        let session_id = SessionId { address: address.to_owned(), number: self.last_session };
        let endpoint = Arc::clone(&self.logs.endpoint);
        let (session, reader_frames) = OpenSession::new(self.last_session);
        tokio::spawn(run_session(
            endpoint,
            session_id,
            hello,
            reader_frames,
            self.session_event_sender.clone(),
        ));
        self.sessions.insert(address.to_owned(), session);
    }

    /// Handles an event of a session, and adds the resulting log events to the batch. Returns the
    /// size of the frame.
    fn handle_session_event(
        &mut self,
        session: &SessionId,
        event: SessionEvent,
        log_events: &mut Vec<RemoteLogEvent>,
    ) -> usize {
        let address = &session.address;
        let frame = match event {
            SessionEvent::Frame(frame) => frame,
            SessionEvent::Ended(reason) => {
                if self.is_open(session) {
                    self.sessions.remove(address);
                }
                log_events.push(RemoteLogEvent::Warning(format!("{address}: {reason}")));
                return 0;
            }
        };
        let bytes = frame.len();
        match ServerFrame::decode(&frame) {
            Ok(ServerFrame::Record { shard, position, record }) => {
                if self.is_current(shard, session) {
                    self.next_starts.insert(shard, ReadStart::Position(position));
                    log_events.push(RemoteLogEvent::Record {
                        partition: LogPartition(shard.0),
                        position,
                        record: decode(&record),
                    });
                }
            }
            Ok(ServerFrame::Heartbeat { positions, heartbeat }) => {
                self.handle_heartbeat(session, positions, &heartbeat, log_events);
            }
            Ok(ServerFrame::Started(shard)) => {
                if let Some(session) = self.find_open_session(session) {
                    session.record_start(shard);
                }
            }
            Ok(ServerFrame::PositionUnavailable(shard)) => {
                if self.is_current(shard, session) {
                    self.next_starts.remove(&shard);
                    self.requested.remove(&shard);
                    log_events.push(RemoteLogEvent::PositionUnavailable(LogPartition(shard.0)));
                }
            }
            Ok(ServerFrame::Redirect(shard, leader)) => {
                if self.is_current(shard, session) {
                    self.follow_redirect(shard, address, leader);
                }
            }
            Err(error) => log_events.push(RemoteLogEvent::Warning(format!("{address}: {error}"))),
        }
        bytes
    }

    /// Adds the heartbeat of a node to the batch. Ends the session if it is unused, or if the node
    /// does not answer read requests.
    fn handle_heartbeat(
        &mut self,
        session: &SessionId,
        mut positions: Vec<(ShardId, u64)>,
        heartbeat: &Bytes,
        log_events: &mut Vec<RemoteLogEvent>,
    ) {
        let address = &session.address;
        positions.retain(|(shard, _)| self.is_current(*shard, session));
        let is_used = self.requested.values().any(|(requested_in, _)| requested_in == session);
        match self.find_open_session(session).map(|open| open.count_heartbeat(is_used)) {
            Some(SessionHealth::Working) | None => {}
            Some(SessionHealth::Unused) => drop(self.sessions.remove(address)),
            Some(SessionHealth::Unresponsive) => {
                self.sessions.remove(address);
                let reason =
                    format!("{address}: the node does not answer read requests; connecting again");
                log_events.push(RemoteLogEvent::Warning(reason));
            }
        }
        for (shard, position) in &positions {
            self.next_starts.insert(*shard, ReadStart::Position(*position));
        }
        match decode(heartbeat) {
            Ok(LinkRecord::Heartbeat(heartbeat)) => {
                log_events.push(RemoteLogEvent::Heartbeat(NodeHeartbeat {
                    positions: positions.into_iter().collect(),
                    heartbeat,
                }));
            }
            Ok(LinkRecord::Entry(_)) | Err(_) => {
                log_events.push(RemoteLogEvent::Warning(format!(
                    "{address}: the node sent an invalid heartbeat"
                )));
            }
        }
    }

    /// Whether frames of a shard in this session answer the latest request for the shard.
    fn is_current(&self, shard: ShardId, id: &SessionId) -> bool {
        let request = self.requested.get(&shard);
        let is_requested = request.is_some_and(|(requested_in, _)| requested_in == id);
        let session = self.sessions.get(&id.address);
        let has_started = |session: &OpenSession| session.matches(id) && session.has_started(shard);
        self.next_starts.contains_key(&shard) && is_requested && session.is_some_and(has_started)
    }

    /// Returns the session if it is still open.
    fn find_open_session(&mut self, id: &SessionId) -> Option<&mut OpenSession> {
        let session = self.sessions.get_mut(&id.address);
        session.filter(|session| session.matches(id))
    }

    fn follow_redirect(&mut self, shard: ShardId, address: &str, leader: String) {
        let request = self.requested.remove(&shard);
        if leader.is_empty() || leader == address {
            // No node leads the shard now, so the reader waits before it asks again.
            let requested_at = request.map_or(Duration::ZERO, |(_, requested_at)| requested_at);
            self.requested.insert(shard, (SessionId::empty(), requested_at));
        } else {
            self.leader_hints.insert(shard, leader);
        }
    }
}
