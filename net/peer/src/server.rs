//! Serves the connections that other nodes opened to this one.

use super::{
    context::{FrameHandler, LocalNode, NonMember},
    frame::{Frame, FrameKind, Hello, MAX_FRAME_BYTES, PeerHandlerError, TrafficClass},
    frame_io::{
        ConnectionReader, ConnectionWriter, read_frame_limited, split_connection, write_frame,
        write_queued_frames,
    },
    keepalive::Keepalive,
};
use crate::security::{AcceptedPeerConnection, ConnectedRun, PeerProof, Removal, RemovedNodeSet};
use anyhow::bail;
use bytes::Bytes;
use futures::{FutureExt as _, future::BoxFuture};
use net::{
    connection_limits::ConnectionTasks,
    network::{Connection, Listener, accept_next},
};
use proto::id::{ClusterId, NodeId};
use std::{io, net::IpAddr, sync::Arc, time::Duration};
use tokio::{
    sync::{Semaphore, mpsc},
    time::timeout,
};

/// The maximum number of concurrent calls per connection. Further ones are not read until one has
/// ended.
const CONCURRENT_CALLS: usize = 512;
const QUEUED_RESPONSES: usize = 1_024;
/// Of the short calls that arrive together, the task of the connection starts this many itself, and
/// sends their responses together. The others use further threads.
const MAX_INLINE_CALLS: usize = 4;
/// The largest payload of such a call. It has a few hundred keys at most.
const MAX_INLINE_BYTES: usize = 4 << 10;
/// The maximum number of concurrent calls of a caller that is no member of the cluster. It needs
/// only one.
const CONCURRENT_NON_MEMBER_CALLS: usize = 2;
/// The maximum size of a frame from a caller that is not known to be a member.
const NON_MEMBER_FRAME_BYTES: usize = 256 << 10;
/// How long a caller has for its handshake and its first frame.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(30);
/// The response to a connection without TLS in a secure cluster.
pub(super) const TLS_REQUIRED: &str = "the node belongs to a secure cluster and requires TLS; a node joins with a token in cluster.join_token_file (`atoll token create --role join`)";

/// The response to a process whose node is already connected with another process.
pub(super) const SECOND_PROCESS: &str = "another process with this node's id is connected";

/// The refusal by a node that is initializing a cluster.
pub const INITIALIZING: &str = "another `atoll init` is in progress there";

/// Accepts connections until the future is dropped. `max_handshakes` is the maximum number of
/// connections whose caller is not known to be a member of the cluster.
///
/// The future is boxed, so that it is compiled and optimized in this crate.
pub fn serve(
    mut listener: Box<dyn Listener>,
    local_node: LocalNode,
    handler: Arc<dyn FrameHandler>,
    max_handshakes: usize,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let handshakes = ConnectionTasks::new(max_handshakes);
        let own_ip = listener.address().ok().map(|address| address.ip());
        loop {
            let (connection, from) = accept_next(&mut *listener).await;
            let Some(slot) = handshakes.reserve() else {
                continue;
            };
            let local_node = local_node.clone();
            let handler = Arc::clone(&handler);
            slot.spawn(|_| async move {
                let log_end = move |result: io::Result<()>| {
                    if let Err(error) = result {
                        tracing::debug!(%from, %error, "connection from a node ended");
                    }
                };
                let origin = Origin::new(from.ip(), own_ip);
                let handshake =
                    timeout(HANDSHAKE_TIMEOUT, complete_handshake(connection, origin, &local_node));
                match handshake.await.unwrap_or_else(|late| Err(late.into())) {
                    Ok(Some(session)) if matches!(session.peer, ConnectingPeer::Member) => {
                        tokio::spawn(async move { log_end(session.serve(handler).await) });
                    }
                    Ok(Some(session)) => log_end(session.serve(handler).await),
                    Ok(None) => {}
                    Err(error) => log_end(Err(error)),
                }
            });
        }
    })
}

/// A connection whose first frame was answered.
struct PeerSession {
    reader: ConnectionReader,
    writer: ConnectionWriter,
    node: NodeId,
    peer: ConnectingPeer,
    removed_nodes: RemovedNodeSet,
    /// Completes when the caller's certificate may no longer be trusted.
    distrusted: BoxFuture<'static, ()>,
    /// Only for metadata, whose few frames show well enough that the caller runs.
    run: Option<Arc<ConnectedRun>>,
}

/// Returns `None` if the connection was rejected.
async fn complete_handshake(
    connection: Box<dyn Connection>,
    origin: Origin,
    local_node: &LocalNode,
) -> io::Result<Option<PeerSession>> {
    let distrusted = local_node.security.wait_until_distrusted();
    let (connection, proof) = match local_node.security.accept(connection).await? {
        AcceptedPeerConnection::Secured(connection, proof) => (connection, proof),
        AcceptedPeerConnection::Plain(connection) => {
            let (mut reader, mut writer) = split_connection(connection);
            // Closing a connection with unread data would discard the response.
            let _ = read_first_frame(&mut reader).await;
            reject(&mut writer, TLS_REQUIRED.into()).await?;
            return Ok(None);
        }
    };
    let (mut reader, mut writer) = split_connection(connection);
    let first = read_first_frame(&mut reader).await?;
    let (hello, peer) = match admit(&first, origin, local_node, &proof) {
        Ok(admitted) => admitted,
        Err(error) => {
            reject(&mut writer, error.to_string()).await?;
            return Ok(None);
        }
    };
    let removed_nodes = local_node.security.removed_nodes().clone();
    // A caller that claims to be no member may name any node, but not with any certificate.
    let removal = removed_nodes.find(proof.certified_node().unwrap_or(hello.node));
    let kind = match removal {
        Some(Removal::Permanent) => FrameKind::Removed,
        Some(Removal::Retired) => FrameKind::Retired,
        None => FrameKind::Hello,
    };
    let is_watched =
        hello.class == TrafficClass::Metadata && matches!(peer, ConnectingPeer::Member);
    let process_runs = local_node.security.process_runs();
    let run = is_watched.then(|| process_runs.add(hello.node, hello.process_run));
    let mut frame = Frame::without_payload(kind);
    frame.payload = local_node.hello(hello.node, hello.class).encode();
    write_frame(&mut writer, &frame).await?;
    Ok(removal.is_none().then_some(PeerSession {
        reader,
        writer,
        node: hello.node,
        peer,
        removed_nodes,
        distrusted,
        run,
    }))
}

impl PeerSession {
    async fn serve(mut self, handler: Arc<dyn FrameHandler>) -> io::Result<()> {
        let (responses, mut queue) = mpsc::channel(QUEUED_RESPONSES);
        let keepalive = Keepalive::default();
        let or_ping =
            |frame: Option<Frame>| frame.unwrap_or(Frame::without_payload(FrameKind::Ping));
        let run = self.run.as_deref();
        tokio::select! {
            written = write_queued_frames(self.writer, &mut queue, &keepalive, or_ping) => written,
            read = handle_frames(&mut self.reader, &keepalive, self.node, self.peer, run, &responses, &handler) => read,
            _ = self.removed_nodes.wait_for(self.node) => Err(io::Error::other("the node was removed")),
            () = self.distrusted => Err(io::Error::other("the certificate authority was replaced")),
        }
    }
}

async fn read_first_frame(reader: &mut ConnectionReader) -> io::Result<Frame> {
    read_frame_limited(reader, NON_MEMBER_FRAME_BYTES, &Keepalive::default()).await
}

async fn reject(writer: &mut ConnectionWriter, reason: String) -> io::Result<()> {
    let mut rejection = Frame::without_payload(FrameKind::Rejected);
    rejection.payload = reason.into();
    write_frame(writer, &rejection).await
}

/// Where a caller runs.
#[derive(Clone, Copy)]
enum Origin {
    ThisMachine,
    OtherMachine,
}

impl Origin {
    /// A listener on one particular address is out of reach for 127.0.0.1. The programs of its machine
    /// connect from that same address, also over the loopback interface.
    fn new(caller: IpAddr, listener: Option<IpAddr>) -> Self {
        if caller.to_canonical().is_loopback() || Some(caller) == listener {
            Self::ThisMachine
        } else {
            Self::OtherMachine
        }
    }
}

#[derive(Clone, Copy)]
enum ConnectingPeer {
    Member,
    NonMember(NonMember, Origin),
}

impl ConnectingPeer {
    fn from_hello(hello: &Hello, proof: &PeerProof, origin: Origin) -> Self {
        match (hello.cluster, proof) {
            (ClusterId(0), PeerProof::Missing) => {
                Self::NonMember(NonMember::Unauthenticated, origin)
            }
            (ClusterId(0), PeerProof::NotRequired | PeerProof::Certificate(..)) => {
                Self::NonMember(NonMember::Authenticated, origin)
            }
            (_, PeerProof::NotRequired | PeerProof::Missing | PeerProof::Certificate(..)) => {
                Self::Member
            }
        }
    }

    fn check_origin(
        self,
        handler: &dyn FrameHandler,
        method: u8,
        payload: &Bytes,
    ) -> Result<(), PeerHandlerError> {
        match self {
            Self::NonMember(_, Origin::OtherMachine) => handler.check_remote_call(method, payload),
            Self::NonMember(_, Origin::ThisMachine) | Self::Member => Ok(()),
        }
    }

    fn limits(self) -> (usize, usize) {
        match self {
            Self::Member => (MAX_FRAME_BYTES, CONCURRENT_CALLS),
            Self::NonMember(..) => (NON_MEMBER_FRAME_BYTES, CONCURRENT_NON_MEMBER_CALLS),
        }
    }
}

fn admit(
    first: &Frame,
    origin: Origin,
    local_node: &LocalNode,
    proof: &PeerProof,
) -> anyhow::Result<(Hello, ConnectingPeer)> {
    if first.kind != FrameKind::Hello {
        bail!("the first frame is not a hello");
    }
    let hello = Hello::decode(&first.payload)?;
    // A node may be its own seed.
    if local_node.cluster.is_initializing() && hello.node != local_node.node {
        bail!(INITIALIZING);
    }
    let own_cluster_id = local_node.cluster.id_or_zero();
    if hello.cluster != own_cluster_id && hello.cluster != ClusterId(0) {
        match local_node.cluster.cluster() {
            Some(own_cluster_id) => {
                bail!("this node belongs to cluster {own_cluster_id}, not to {}", hello.cluster)
            }
            None => bail!("this node belongs to no cluster yet"),
        }
    }
    let peer = ConnectingPeer::from_hello(&hello, proof, origin);
    hello.check_formats(&local_node.hello(hello.node, hello.class))?;
    if matches!(peer, ConnectingPeer::Member) && !proof.proves_node(hello.node) {
        bail!(
            "node {} did not present its certificate; a node joins with a token in cluster.join_token_file",
            hello.node
        );
    }
    if hello.target != local_node.node && hello.target != NodeId(0) {
        bail!("this is node {}, not {}", local_node.node, hello.target);
    }
    if matches!(peer, ConnectingPeer::Member)
        && local_node.hears_other_run(hello.node, hello.process_run)
    {
        bail!(SECOND_PROCESS);
    }
    Ok((hello, peer))
}

async fn handle_frames(
    reader: &mut ConnectionReader,
    keepalive: &Keepalive,
    from: NodeId,
    peer: ConnectingPeer,
    run: Option<&ConnectedRun>,
    responses: &mpsc::Sender<Frame>,
    handler: &Arc<dyn FrameHandler>,
) -> io::Result<()> {
    let (max_bytes, max_calls) = peer.limits();
    let call_permits = Arc::new(Semaphore::new(max_calls));
    let mut inline_count = 0;
    loop {
        if reader.buffer().is_empty() {
            inline_count = 0;
        }
        let frame = read_frame_limited(reader, max_bytes, keepalive).await?;
        keepalive.record_use();
        run.inspect(|run| run.record_frame());
        let is_allowed = match peer {
            ConnectingPeer::Member => true,
            ConnectingPeer::NonMember(non_member, _) => {
                handler.accepts_non_member(non_member, frame.method)
            }
        };
        match frame.kind {
            FrameKind::Message | FrameKind::Call if !is_allowed => {
                return Err(io::Error::new(
                    io::ErrorKind::PermissionDenied,
                    "a caller that is no member of the cluster may only join it or initialize one",
                ));
            }
            FrameKind::Message => {
                // A message reaches the same handler as a call.
                let checked = peer.check_origin(&**handler, frame.method, &frame.payload);
                checked
                    .map_err(|error| io::Error::new(io::ErrorKind::PermissionDenied, error.0))?;
                handler.message(from, frame.method, frame.payload).await;
            }
            FrameKind::Call => {
                let permit = Arc::clone(&call_permits)
                    .acquire_owned()
                    .await
                    .expect("the semaphore is never closed");
                let is_inline = inline_count < MAX_INLINE_CALLS
                    && frame.payload.len() <= MAX_INLINE_BYTES
                    && handler.is_short_call(frame.method);
                inline_count += usize::from(is_inline);
                let response_sender = responses.clone();
                let handler = Arc::clone(handler);
                let mut call = Box::pin(async move {
                    let response = handle_call(&*handler, from, peer, frame).await;
                    // If the connection is closed, the caller notices that itself.
                    let _ = response_sender.send(response).await;
                    drop(permit);
                });
                // A call that has to wait continues on a task of its own.
                if !is_inline || call.as_mut().now_or_never().is_none() {
                    tokio::spawn(call);
                }
            }
            // Others than members must not keep a connection without using it.
            FrameKind::Pause if matches!(peer, ConnectingPeer::Member) => {
                keepalive.pause(keepalive.uses());
                // If the queue is full, the caller asks again.
                let _ = responses.try_send(frame);
            }
            FrameKind::Pause | FrameKind::Ping => {}
            FrameKind::Hello
            | FrameKind::Rejected
            | FrameKind::Removed
            | FrameKind::Retired
            | FrameKind::Response
            | FrameKind::Failure => {
                return Err(io::Error::new(
                    io::ErrorKind::InvalidData,
                    "a message or call was expected",
                ));
            }
        }
    }
}

async fn handle_call(
    handler: &dyn FrameHandler,
    from: NodeId,
    peer: ConnectingPeer,
    frame: Frame,
) -> Frame {
    let result = match peer.check_origin(handler, frame.method, &frame.payload) {
        Ok(()) => handler.call(from, frame.method, frame.payload).await,
        Err(refusal) => Err(refusal),
    };
    let (kind, payload) = match result {
        Ok(payload) => (FrameKind::Response, payload),
        Err(failure) => (FrameKind::Failure, failure.0.into()),
    };
    Frame { kind, method: frame.method, call: frame.call, payload }
}
