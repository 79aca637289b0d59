//! A reader's session with a node: the connection, and the requests that the node has not answered
//! yet.

use super::protocol::{FrameReader, ReaderFrame};
use bytes::{Bytes, BytesMut};
use net::network::Connection;
use peer::links::LinkEndpoint;
use proto::id::ShardId;
use replication::link::ReadStart;
use std::{collections::BTreeMap, io, mem, sync::Arc, time::Duration};
use tokio::{
    io::{AsyncWriteExt, split},
    sync::mpsc,
    time::timeout,
};

/// A session without frames for this long is ended. Heartbeats arrive four times a second.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(5);
/// A session is ended after this many heartbeats if the node starts none of the requested shards
/// meanwhile.
const MAX_HEARTBEATS_WITHOUT_START: u32 = 80;
/// A session from which no shard is requested is ended after this many heartbeats. Otherwise each node would in the
/// end get heartbeats from all nodes of the other regions. The delay keeps it while a shard's leader is searched.
const MAX_UNUSED_HEARTBEATS: u32 = 8;
/// The limit on queued frames of one session.
const MAX_QUEUED_FRAMES: usize = 4_096;

/// Identifies one session with a node. A later session with the same node does not continue the
/// requests of this one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct SessionId {
    pub address: String,
    pub number: u64,
}

impl SessionId {
    /// An id that no session has.
    pub const fn empty() -> Self {
        Self { address: String::new(), number: 0 }
    }
}

/// An open session.
pub(super) struct OpenSession {
    number: u64,
    reader_frames: mpsc::Sender<ReaderFrame>,
    /// The number of requests for each shard that were sent and that the node has not started to
    /// answer. Until it starts the last one, records of the shard answer an earlier request, and
    /// the region link would see a gap.
    pending_requests: BTreeMap<ShardId, u32>,
    /// Heartbeats since the last shard was started, while requests are pending.
    heartbeats_without_start: u32,
    /// Heartbeats since a shard was last requested from this session.
    unused_heartbeats: u32,
}

/// What the heartbeats of a session show.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SessionHealth {
    Working,
    /// No shard was requested from it for some time.
    Unused,
    /// The node starts no requested shard. This happens if the network loses everything in one direction only.
    Unresponsive,
}

impl OpenSession {
    /// Creates a session, and returns the queue of frames to send to the node.
    pub fn new(number: u64) -> (Self, mpsc::Receiver<ReaderFrame>) {
        let (reader_frames, frame_queue) = mpsc::channel(MAX_QUEUED_FRAMES);
        let session = Self {
            number,
            reader_frames,
            pending_requests: BTreeMap::new(),
            heartbeats_without_start: 0,
            unused_heartbeats: 0,
        };
        (session, frame_queue)
    }

    pub const fn number(&self) -> u64 {
        self.number
    }

    pub const fn matches(&self, session: &SessionId) -> bool {
        self.number == session.number
    }

    /// Queues a frame. Returns false if the queue is full.
    pub fn send(&self, frame: ReaderFrame) -> bool {
        self.reader_frames.try_send(frame).is_ok()
    }

    /// Whether records of a shard answer the latest request for it.
    pub fn has_started(&self, shard: ShardId) -> bool {
        !self.pending_requests.contains_key(&shard)
    }

    /// Requests a shard. Returns false if the queue is full.
    pub fn request_shard(&mut self, shard: ShardId, start: ReadStart) -> bool {
        // If the queue stays full, the session ends because it becomes silent.
        let is_sent = self.send(ReaderFrame::Read(shard, start));
        if is_sent {
            *self.pending_requests.entry(shard).or_default() += 1;
        }
        is_sent
    }

    /// Notes that the node has started to answer the next request for a shard.
    pub fn record_start(&mut self, shard: ShardId) {
        self.heartbeats_without_start = 0;
        if let Some(count) = self.pending_requests.get_mut(&shard) {
            *count -= 1;
            if *count == 0 {
                self.pending_requests.remove(&shard);
            }
        }
    }

    /// Counts a heartbeat. `is_used` says whether this session has the latest request for any shard.
    pub fn count_heartbeat(&mut self, is_used: bool) -> SessionHealth {
        self.heartbeats_without_start =
            if self.pending_requests.is_empty() { 0 } else { self.heartbeats_without_start + 1 };
        self.unused_heartbeats = if is_used { 0 } else { self.unused_heartbeats + 1 };
        if self.unused_heartbeats >= MAX_UNUSED_HEARTBEATS {
            SessionHealth::Unused
        } else if self.heartbeats_without_start >= MAX_HEARTBEATS_WITHOUT_START {
            SessionHealth::Unresponsive
        } else {
            SessionHealth::Working
        }
    }
}

/// The events that a session sends to its reader.
pub(super) enum SessionEvent {
    /// The node sent a frame.
    Frame(Bytes),
    /// The connection failed, for this reason.
    Ended(String),
}

/// Runs a session with a node until the connection fails, or the reader drops its [`OpenSession`].
pub(super) async fn run_session(
    endpoint: Arc<dyn LinkEndpoint>,
    session_id: SessionId,
    hello: ReaderFrame,
    reader_frames: mpsc::Receiver<ReaderFrame>,
    events: mpsc::Sender<(SessionId, SessionEvent)>,
) {
    let result = match endpoint.connect(&session_id.address).await {
        Ok(connection) => {
            exchange_frames(connection, &session_id, hello, reader_frames, &events).await
        }
        Err(error) => Err(error),
    };
    if let Err(error) = result {
        // This fails only if the reader has stopped.
        let _ = events.send((session_id, SessionEvent::Ended(error.to_string()))).await;
    }
}

async fn exchange_frames(
    connection: Box<dyn Connection>,
    session_id: &SessionId,
    hello: ReaderFrame,
    mut reader_frames: mpsc::Receiver<ReaderFrame>,
    events: &mpsc::Sender<(SessionId, SessionEvent)>,
) -> io::Result<()> {
    let (read, mut write) = split(connection);
    let mut frames = FrameReader::new(read);
    let mut out = BytesMut::new();
    hello.encode(&mut out);
    write.write_all(&mem::take(&mut out)).await?;
    let sending = async {
        while let Some(reader_frame) = reader_frames.recv().await {
            reader_frame.encode(&mut out);
            while let Ok(reader_frame) = reader_frames.try_recv() {
                reader_frame.encode(&mut out);
            }
            write.write_all(&mem::take(&mut out)).await?;
            write.flush().await?;
        }
        Ok(())
    };
    let receiving = async {
        loop {
            let frame = timeout(SILENCE_TIMEOUT, frames.next()).await??;
            let frame = (session_id.clone(), SessionEvent::Frame(frame));
            if events.send(frame).await.is_err() {
                return Ok(());
            }
        }
    };
    tokio::select! {
        result = sending => result,
        result = receiving => result,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHARD: ShardId = ShardId(3);

    #[test]
    fn records_count_once_the_latest_request_has_started() {
        let (mut session, _frames) = OpenSession::new(1);
        assert!(
            session.request_shard(SHARD, ReadStart::Beginning)
                && session.request_shard(SHARD, ReadStart::Position(7))
        );
        session.record_start(SHARD);
        assert!(!session.has_started(SHARD), "this answers the first request");
        session.record_start(SHARD);
        assert!(session.has_started(SHARD));
        // A start that nobody requested changes nothing.
        session.record_start(SHARD);
        assert!(session.has_started(SHARD));
    }

    fn keeps_working(session: &mut OpenSession, heartbeats: u32, is_used: bool) -> bool {
        (0..heartbeats).all(|_| session.count_heartbeat(is_used) == SessionHealth::Working)
    }

    #[test]
    fn session_with_heartbeats_but_no_started_shard_is_unresponsive() {
        let (mut session, _frames) = OpenSession::new(1);
        assert!(keeps_working(&mut session, 2 * MAX_HEARTBEATS_WITHOUT_START, true));
        assert!(session.request_shard(SHARD, ReadStart::Beginning));
        assert!(keeps_working(&mut session, MAX_HEARTBEATS_WITHOUT_START - 1, true));
        assert_eq!(session.count_heartbeat(true), SessionHealth::Unresponsive);
        session.record_start(SHARD);
        assert!(keeps_working(&mut session, 1, true));
    }

    #[test]
    fn session_is_unused_only_after_many_heartbeats_in_a_row_without_a_shard() {
        let (mut session, _frames) = OpenSession::new(1);
        assert!(keeps_working(&mut session, MAX_UNUSED_HEARTBEATS - 1, false));
        assert!(keeps_working(&mut session, 1, true));
        assert!(keeps_working(&mut session, MAX_UNUSED_HEARTBEATS - 1, false));
        assert_eq!(session.count_heartbeat(false), SessionHealth::Unused);
    }
}
