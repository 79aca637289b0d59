//! A channel to one other node for one class of traffic. It reconnects when its connection breaks.

use super::{
    context::{ConnectionEvent, LocalNode, MeshContext, PeerCallError},
    frame::{Frame, FrameKind, Hello, MAX_FRAME_BYTES, PeerHandlerError, TrafficClass},
    frame_io::{
        ConnectionReader, ConnectionWriter, read_frame, read_frame_limited, split_connection,
        write_frame, write_queued_frames,
    },
    keepalive::Keepalive,
    server::SECOND_PROCESS,
};
use crate::security::{PeerProof, PeerSecurity, Removal};
use bytes::Bytes;
use parking_lot::Mutex;
use proto::{backoff::Backoff, id::NodeId};
use std::{
    collections::BTreeMap,
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio::{
    sync::{mpsc, oneshot},
    time::timeout,
};

/// The maximum number of queued frames. The protocols limit the bytes that they have in flight.
/// Further messages are dropped, as if the connection had broken.
const QUEUE_FRAMES: usize = 4_096;
const CONNECT_TIMEOUT: Duration = Duration::from_millis(1_000);
const MIN_RETRY_PAUSE: Duration = Duration::from_millis(50);
const MAX_RETRY_PAUSE: Duration = Duration::from_secs(1);

type PendingCalls = Mutex<BTreeMap<u64, oneshot::Sender<Result<Bytes, PeerCallError>>>>;

#[derive(Clone)]
pub(super) struct PeerChannel {
    queue: mpsc::Sender<Frame>,
    pending_calls: Arc<PendingCalls>,
    /// The address of the connection, or the one that is being tried.
    address: Arc<Mutex<String>>,
    /// Whether the last connection that ended or failed was refused.
    was_refused: Arc<AtomicBool>,
}

impl PeerChannel {
    /// Opens a channel to a node. `address` is tried first, and then the node's other addresses.
    pub(super) fn open(
        shared: Arc<MeshContext>,
        address: String,
        node: NodeId,
        class: TrafficClass,
    ) -> Self {
        let (queue, frames) = mpsc::channel(QUEUE_FRAMES);
        let channel = Self {
            queue,
            pending_calls: Arc::default(),
            address: Arc::new(Mutex::new(address)),
            was_refused: Arc::default(),
        };
        let address = &channel.address;
        let pending_calls = &channel.pending_calls;
        shared.runtime.clone().spawn(maintain(
            shared,
            Arc::clone(address),
            node,
            class,
            frames,
            Arc::clone(pending_calls),
            Arc::clone(&channel.was_refused),
        ));
        channel
    }

    /// Whether the channel is connected to `address`, or is trying to.
    pub(super) fn uses(&self, address: &str) -> bool {
        *self.address.lock() == address
    }

    pub(super) fn was_refused(&self) -> bool {
        self.was_refused.load(Ordering::Relaxed)
    }

    pub(super) fn is_closed(&self) -> bool {
        self.queue.is_closed()
    }

    /// Queues a message, or drops it if the queue is full.
    pub(super) fn send(&self, method: u8, payload: Bytes) -> bool {
        self.queue.try_send(Frame { kind: FrameKind::Message, method, call: 0, payload }).is_ok()
    }

    pub(super) async fn call(
        &self,
        number: u64,
        method: u8,
        payload: Bytes,
        call_timeout: Duration,
    ) -> Result<Bytes, PeerCallError> {
        let (response, response_receiver) = oneshot::channel();
        self.pending_calls.lock().insert(number, response);
        let guard = PendingCallGuard { pending_calls: &self.pending_calls, number };
        let frame = Frame { kind: FrameKind::Call, method, call: number, payload };
        if self.queue.try_send(frame).is_err() {
            return Err(PeerCallError::Busy);
        }
        let outcome = timeout(call_timeout, response_receiver).await;
        drop(guard);
        match outcome {
            Ok(Ok(result)) => result,
            Ok(Err(_)) => Err(PeerCallError::ConnectionLost),
            Err(_) => Err(PeerCallError::Deadline),
        }
    }
}

/// Removes a call from the table when its caller gives up, so that the table does not grow.
struct PendingCallGuard<'a> {
    pending_calls: &'a PendingCalls,
    number: u64,
}

impl Drop for PendingCallGuard<'_> {
    fn drop(&mut self) {
        self.pending_calls.lock().remove(&self.number);
    }
}

async fn maintain(
    shared: Arc<MeshContext>,
    shared_address: Arc<Mutex<String>>,
    node: NodeId,
    class: TrafficClass,
    mut frames: mpsc::Receiver<Frame>,
    pending_calls: Arc<PendingCalls>,
    was_refused: Arc<AtomicBool>,
) {
    let mut backoff = Backoff::new(MIN_RETRY_PAUSE, MAX_RETRY_PAUSE);
    while !frames.is_closed() || !frames.is_empty() {
        // Created for each connection: the node may have joined its cluster since the last one.
        let hello = shared.local_node.hello(node, class);
        let address = shared_address.lock().clone();
        let was_open = match run_connection(&shared, &address, &hello, &mut frames, &pending_calls)
            .await
        {
            Ok(()) => return,
            Err(ConnectionLost { error, was_open }) => {
                let is_refused = error.kind() == io::ErrorKind::ConnectionRefused;
                was_refused.store(is_refused, Ordering::Relaxed);
                if error.kind() == io::ErrorKind::PermissionDenied {
                    tracing::warn!(%address, %node, ?class, %error, "a connection to another node was refused, by that node or by this one; the error gives the reason");
                }
                tracing::debug!(%address, ?class, %error, "the connection to a node broke");
                if was_open {
                    backoff.reset();
                    shared.handler.connection_changed(node, class, ConnectionEvent::Lost);
                } else if let Some(next) = shared.addresses.lock().next_address(node, &address) {
                    next.clone_into(&mut shared_address.lock());
                }
                was_open
            }
        };
        // Queued messages are outdated by now, and calls should fail rather than arrive late. A
        // frame that is still in the queue was never sent, and its caller learns that. The queue is
        // emptied before the table: a call is in the table before its frame is queued, so no caller
        // is left waiting.
        while let Ok(frame) = frames.try_recv() {
            reject(&frame, &pending_calls);
        }
        // Without a connection, the table has only calls that are about to be queued. They were not
        // sent, and a write with an unknown outcome could no longer go to another region.
        if was_open {
            pending_calls.lock().clear();
        }
        let reject_all = async {
            while let Some(frame) = frames.recv().await {
                reject(&frame, &pending_calls);
            }
        };
        let _ = timeout(backoff.next_pause(), reject_all).await;
    }
}

/// Handles a frame while there is no connection. A call fails at once, so that its caller can try
/// another node. A message is lost.
fn reject(frame: &Frame, pending_calls: &PendingCalls) {
    if let Some(response) = pending_calls.lock().remove(&frame.call) {
        let _ = response.send(Err(PeerCallError::NotSent));
    }
}

struct ConnectionLost {
    error: io::Error,
    was_open: bool,
}

async fn run_connection(
    shared: &MeshContext,
    address: &str,
    hello: &Hello,
    frames: &mut mpsc::Receiver<Frame>,
    pending_calls: &PendingCalls,
) -> Result<(), ConnectionLost> {
    let connect_error = |error| ConnectionLost { error, was_open: false };
    let connected = timeout(CONNECT_TIMEOUT, shared.network.connect(address)).await;
    let connection = connected
        .map_err(|_| connect_error(io::ErrorKind::TimedOut.into()))?
        .map_err(connect_error)?;
    let secured = shared.local_node.security.connect(connection).await;
    let (connection, proof) = secured.map_err(connect_error)?;
    let (mut reader, mut writer) = split_connection(connection);
    let security = &shared.local_node.security;
    let frame =
        exchange_hellos(&mut reader, &mut writer, hello, security).await.map_err(connect_error)?;
    let peer =
        check_hello_response(&frame, hello, &proof, &shared.local_node).map_err(connect_error)?;
    shared.handler.connection_changed(peer, hello.class, ConnectionEvent::Opened);
    let connection_error = |error| ConnectionLost { error, was_open: true };
    let keepalive = Keepalive::default();
    let next_frame = |queued: Option<Frame>| {
        if queued.is_none()
            && pending_calls.lock().is_empty()
            && !shared.local_node.watches(peer, hello.class)
        {
            return Frame { call: keepalive.uses(), ..Frame::without_payload(FrameKind::Pause) };
        }
        keepalive.record_use();
        queued.unwrap_or(Frame::without_payload(FrameKind::Ping))
    };
    tokio::select! {
        written = write_queued_frames(writer, frames, &keepalive, next_frame) => written.map_err(connection_error),
        read = receive_responses(&mut reader, &keepalive, pending_calls) => read.map_err(connection_error),
    }
}

/// Sends a hello and reads the response. A peer reports what is wrong with this node's certificate
/// only at this point, and it may have closed the connection before the hello arrived.
pub(super) async fn exchange_hellos(
    reader: &mut ConnectionReader,
    writer: &mut ConnectionWriter,
    hello: &Hello,
    security: &PeerSecurity,
) -> io::Result<Frame> {
    let mut hello_frame = Frame::without_payload(FrameKind::Hello);
    hello_frame.payload = hello.encode();
    let sent = write_frame(writer, &hello_frame).await;
    let response = read_frame(reader).await;
    match response.map_err(|error| security.explain_error(error)) {
        Err(error) if error.kind() != io::ErrorKind::PermissionDenied => {
            Err(sent.err().unwrap_or(error))
        }
        frame => frame,
    }
}

/// Returns the node that has responded. If it says that this node was removed, `local_node` records
/// that.
pub(super) fn check_hello_response(
    frame: &Frame,
    hello: &Hello,
    proof: &PeerProof,
    local_node: &LocalNode,
) -> io::Result<NodeId> {
    let security = &local_node.security;
    let refused = |text: String| io::Error::new(io::ErrorKind::PermissionDenied, text);
    let process_runs = security.process_runs();
    if !matches!(frame.kind, FrameKind::Hello | FrameKind::Removed | FrameKind::Retired) {
        if frame.payload == SECOND_PROCESS {
            process_runs.record_refusal();
        }
        return Err(refused(String::from_utf8_lossy(&frame.payload).into_owned()));
    }
    let response = Hello::decode(&frame.payload).map_err(|error| refused(error.to_string()))?;
    let other = response.node;
    if hello.target != NodeId(0) && hello.target != other {
        return Err(refused(format!("the address belongs to node {other}")));
    }
    if !proof.proves_node(other) {
        return Err(refused(format!(
            "the other node claims to be node {other}, but it presents the certificate of another node"
        )));
    }
    if security.removed_nodes().contains(other) {
        return Err(refused(format!("node {other} was removed from the cluster")));
    }
    // This comes last: only a member is believed, because this node then deletes its secrets.
    if frame.kind != FrameKind::Hello {
        let removal =
            if frame.kind == FrameKind::Retired { Removal::Retired } else { Removal::Permanent };
        security.removed_nodes().insert(hello.node, removal);
        return Err(refused("this node was removed from the cluster".into()));
    }
    if local_node.hears_other_run(other, response.process_run) {
        return Err(refused(format!("a second process answers as node {other}")));
    }
    // A node is among its own seeds.
    if other != hello.node {
        process_runs.record_acceptance();
    }
    Ok(other)
}

async fn receive_responses(
    reader: &mut ConnectionReader,
    keepalive: &Keepalive,
    pending_calls: &PendingCalls,
) -> io::Result<()> {
    loop {
        let frame = read_frame_limited(reader, MAX_FRAME_BYTES, keepalive).await?;
        let result = match frame.kind {
            FrameKind::Response => Ok(frame.payload),
            FrameKind::Failure => Err(PeerCallError::Failed(PeerHandlerError(
                String::from_utf8_lossy(&frame.payload).into_owned(),
            ))),
            FrameKind::Ping => continue,
            FrameKind::Pause => {
                keepalive.pause(frame.call);
                continue;
            }
            FrameKind::Hello
            | FrameKind::Rejected
            | FrameKind::Removed
            | FrameKind::Retired
            | FrameKind::Message
            | FrameKind::Call => {
                return Err(io::Error::new(
                    io::ErrorKind::InvalidData,
                    "the other node sent no response where one was expected",
                ));
            }
        };
        if let Some(response) = pending_calls.lock().remove(&frame.call) {
            // It is no error if the caller has stopped waiting.
            let _ = response.send(result);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{Recorder, TIMEOUT, local_node, start_server};
    use net::network::TcpNetwork;

    #[tokio::test]
    async fn call_that_is_queued_just_after_a_failed_connection_was_not_sent() {
        let (events, _receiver) = mpsc::unbounded_channel();
        let (address_of_other_cluster, _server) =
            start_server(local_node(5, 2), events.clone()).await;
        let shared = Arc::new(MeshContext {
            local_node: local_node(1, 1),
            network: Arc::new(TcpNetwork),
            handler: Arc::new(Recorder(events)),
            runtime: tokio::runtime::Handle::current(),
            addresses: Mutex::default(),
        });
        let channel =
            PeerChannel::open(shared, address_of_other_cluster, NodeId(2), TrafficClass::Request);

        // The caller's thread is interrupted between its two steps, while an attempt to connect fails.
        let (sender, response) = oneshot::channel();
        channel.pending_calls.lock().insert(1, sender);
        assert_eq!(channel.call(2, 1, Bytes::new(), TIMEOUT).await, Err(PeerCallError::NotSent));
        let frame = Frame { kind: FrameKind::Call, method: 1, call: 1, payload: Bytes::new() };
        assert!(channel.queue.try_send(frame).is_ok());

        assert_eq!(response.await, Ok(Err(PeerCallError::NotSent)));
    }
}
