//! A single call to an address, over its own connection. A node uses it before it knows the id of
//! the node at that address.

use super::{
    call::{Call, decode_response, encode},
    context::{LocalNode, PeerCallError},
    frame::{Frame, FrameKind, Hello, PeerHandlerError, TrafficClass},
    frame_io::{ConnectionReader, ConnectionWriter, read_frame, split_connection, write_frame},
    keepalive::PING_INTERVAL,
    peer_channel::{check_hello_response, exchange_hellos},
    server::TLS_REQUIRED,
};
use crate::security::PeerSecurity;
use bytes::Bytes;
use net::network::Network;
use proto::id::{ClusterId, NodeId};
use std::{io, time::Duration};
use tokio::time::{sleep, timeout};

#[derive(Debug, thiserror::Error)]
pub enum SingleCallError {
    /// The node could not be reached. The call was not sent.
    #[error("{0}")]
    Unreachable(io::Error),
    /// The call was sent and failed.
    #[error(transparent)]
    Call(#[from] PeerCallError),
}

/// Calls the node at `address`. Returns its id and the response.
pub async fn call_address<C: Call>(
    network: &dyn Network,
    local_node: &LocalNode,
    address: &str,
    call: &C,
    timeout: Duration,
) -> Result<(NodeId, C::Response), SingleCallError> {
    let (node, response) =
        call_address_with_frame(network, local_node, address, C::NUMBER, encode(call), timeout)
            .await?;
    Ok((node, decode_response::<C>(response)?))
}

pub(super) async fn call_address_with_frame(
    network: &dyn Network,
    local_node: &LocalNode,
    address: &str,
    method: u8,
    payload: Bytes,
    call_timeout: Duration,
) -> Result<(NodeId, Bytes), SingleCallError> {
    let result = timeout(call_timeout, call(network, local_node, address, method, payload)).await;
    result.unwrap_or(Err(SingleCallError::Call(PeerCallError::Deadline)))
}

/// What a node tells a caller without credentials about its cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ClusterProbeOutcome {
    NoCluster,
    OpenCluster(ClusterId),
    /// The node requires TLS, and says no more.
    SecureCluster,
    /// The node refused for this reason, for example because it runs another release.
    Refused(String),
}

/// Asks the node at `address` whether it belongs to a cluster.
pub async fn probe_cluster(
    network: &dyn Network,
    local_node: &LocalNode,
    address: &str,
) -> io::Result<ClusterProbeOutcome> {
    let (mut reader, mut writer) = split_connection(network.connect(address).await?);
    let hello =
        Hello { cluster: ClusterId(0), ..local_node.hello(NodeId(0), TrafficClass::Metadata) };
    let frame = exchange_hellos(&mut reader, &mut writer, &hello, &PeerSecurity::default()).await?;
    if frame.kind != FrameKind::Hello {
        return Ok(match &*String::from_utf8_lossy(&frame.payload) {
            TLS_REQUIRED => ClusterProbeOutcome::SecureCluster,
            reason => ClusterProbeOutcome::Refused(reason.to_owned()),
        });
    }
    let response = Hello::decode(&frame.payload).map_err(io::Error::other)?;
    Ok(match response.cluster {
        ClusterId(0) => ClusterProbeOutcome::NoCluster,
        cluster => ClusterProbeOutcome::OpenCluster(cluster),
    })
}

async fn call(
    network: &dyn Network,
    local_node: &LocalNode,
    address: &str,
    method: u8,
    payload: Bytes,
) -> Result<(NodeId, Bytes), SingleCallError> {
    let unreachable = SingleCallError::Unreachable;
    let connection = network.connect(address).await.map_err(unreachable)?;
    let secured = local_node.security.connect(connection).await;
    let (connection, proof) = secured.map_err(unreachable)?;
    let (mut reader, mut writer) = split_connection(connection);
    let hello = local_node.hello(NodeId(0), TrafficClass::Metadata);
    let security = &local_node.security;
    let hello_response = exchange_hellos(&mut reader, &mut writer, &hello, security).await;
    let hello_frame = hello_response.map_err(unreachable)?;
    let node =
        check_hello_response(&hello_frame, &hello, &proof, local_node).map_err(unreachable)?;
    let broken = |_| SingleCallError::Call(PeerCallError::ConnectionLost);
    let frame = Frame { kind: FrameKind::Call, method, call: 1, payload };
    write_frame(&mut writer, &frame).await.map_err(broken)?;
    let result = tokio::select! {
        response = receive_response(&mut reader) => response,
        error = ping(&mut writer) => Err(error),
    };
    Ok((node, result?))
}

async fn receive_response(reader: &mut ConnectionReader) -> Result<Bytes, PeerCallError> {
    loop {
        let frame = read_frame(reader).await.map_err(|_| PeerCallError::ConnectionLost)?;
        match frame.kind {
            FrameKind::Response => return Ok(frame.payload),
            FrameKind::Failure => {
                let text = String::from_utf8_lossy(&frame.payload).into_owned();
                return Err(PeerCallError::Failed(PeerHandlerError(text)));
            }
            FrameKind::Ping | FrameKind::Pause => {}
            FrameKind::Hello
            | FrameKind::Rejected
            | FrameKind::Removed
            | FrameKind::Retired
            | FrameKind::Message
            | FrameKind::Call => {
                return Err(PeerCallError::ConnectionLost);
            }
        }
    }
}

/// Sends pings, because the other node closes a silent connection. Returns an error once that
/// fails.
async fn ping(writer: &mut ConnectionWriter) -> PeerCallError {
    loop {
        sleep(PING_INTERVAL).await;
        if write_frame(writer, &Frame::without_payload(FrameKind::Ping)).await.is_err() {
            return PeerCallError::ConnectionLost;
        }
    }
}
