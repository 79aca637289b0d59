//! The frames of replica messages between peers. A frame collects the messages to one peer during a
//! turn of the driver. Each has the shard (2 bytes), the length (4 bytes) and the message.

use super::event::LogThreadEvent;
use async_trait::async_trait;
use bytes::{BufMut, Bytes, BytesMut};
use peer::{
    Call, ConnectionEvent, Dispatcher, Encoding, Handler, Mesh, PeerDecodeError, PeerHandlerError,
    TrafficClass,
};
use proto::{
    codec::{ByteReader, DecodeError},
    id::{NodeId, ShardId},
};
use replication::{
    ReplicaMessage,
    codec::{decode_message, encode_message},
};
use std::{collections::BTreeMap, sync::Arc};
use tokio::sync::mpsc;

/// A frame is sent when it reaches this size, or at the end of the turn.
const FRAME_BYTES: usize = 1 << 20;

/// Messages for the replicas on one node. They are encoded one by one, as the replicas produce them.
struct ReplicationFrame(Bytes);

impl Call for ReplicationFrame {
    const NUMBER: u8 = 50;
    const CLASS: TrafficClass = TrafficClass::Replication;
    type Response = ();
    type Encoding = Self;
}

impl Encoding<Self> for ReplicationFrame {
    fn encode(frame: &Self) -> Bytes {
        frame.0.clone()
    }

    fn decode(bytes: Bytes) -> Result<Self, PeerDecodeError> {
        Ok(Self(bytes))
    }
}

impl Encoding<()> for ReplicationFrame {
    fn encode((): &()) -> Bytes {
        Bytes::new()
    }

    fn decode(_: Bytes) -> Result<(), PeerDecodeError> {
        Ok(())
    }
}

struct FrameReceiver(mpsc::Sender<LogThreadEvent>);

#[async_trait]
impl Handler<ReplicationFrame> for FrameReceiver {
    async fn call(&self, from: NodeId, frame: ReplicationFrame) -> Result<(), PeerHandlerError> {
        let messages = decode(&frame.0).map_err(PeerDecodeError::from)?;
        // The thread of the log stops only with the process.
        let _ = self.0.send(LogThreadEvent::Messages { from, messages }).await;
        Ok(())
    }
}

/// Passes the messages of other nodes, and what happens to the connections, to the shards.
pub fn register(peers: &Dispatcher, shard_events: mpsc::Sender<LogThreadEvent>) {
    peers.register(FrameReceiver(shard_events.clone()));
    peers.observe_connections(TrafficClass::Replication, move |node, event| {
        // If the queue is full, the shards detect the change by their ticks.
        let _ = shard_events.try_send(match event {
            ConnectionEvent::Opened => LogThreadEvent::PeerUp(node),
            ConnectionEvent::Lost => LogThreadEvent::PeerDown(node),
        });
    });
}

/// The buffer of messages to peers; see the module.
pub struct PeerMessageBuffer {
    mesh: Arc<Mesh>,
    frames: BTreeMap<NodeId, BytesMut>,
}

impl PeerMessageBuffer {
    /// Creates an empty buffer.
    pub fn new(mesh: Arc<Mesh>) -> Self {
        Self { mesh, frames: BTreeMap::new() }
    }

    /// Adds a message to the peer's frame.
    pub fn push(&mut self, to: NodeId, shard: ShardId, message: &ReplicaMessage) {
        let frame = self.frames.entry(to).or_default();
        encode(shard, message, frame);
        if frame.len() >= FRAME_BYTES {
            let full = std::mem::take(frame).freeze();
            self.mesh.send(to, &ReplicationFrame(full));
        }
    }

    /// Sends all frames. If a full queue drops one, the replica protocols repeat its messages.
    pub fn flush(&mut self) {
        for (to, frame) in std::mem::take(&mut self.frames) {
            if !frame.is_empty() {
                self.mesh.send(to, &ReplicationFrame(frame.freeze()));
            }
        }
    }
}

/// Appends one shard's message to a frame.
fn encode(shard: ShardId, message: &ReplicaMessage, out: &mut BytesMut) {
    let bytes = encode_message(message);
    out.put_u16_le(shard.0);
    out.put_u32_le(u32::try_from(bytes.len()).expect("messages are limited to a few MiB"));
    out.put_slice(&bytes);
}

/// Decodes the messages of a frame, and checks the checksums of their entries.
pub fn decode(frame: &Bytes) -> Result<Vec<(ShardId, ReplicaMessage)>, DecodeError> {
    let mut reader = ByteReader::new(frame, "replication frame");
    let mut messages = Vec::new();
    while !reader.rest().is_empty() {
        let shard = ShardId(reader.u16()?);
        let length = reader.u32()? as usize;
        let bytes = frame.slice_ref(reader.take(length)?);
        messages.push((shard, decode_message(&bytes)?));
    }
    Ok(messages)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proto::id::{Epoch, Incarnation};
    use replication::{FencingToken, message::ReplicaMessageBody};

    #[test]
    fn messages_round_trip_and_a_truncated_frame_is_rejected() {
        let message = |epoch| {
            let fence = FencingToken { incarnation: Incarnation(1), epoch: Epoch(epoch) };
            ReplicaMessage { fence, body: ReplicaMessageBody::RequestConfiguration }
        };
        let sent = vec![(ShardId(3), message(1)), (ShardId(900), message(2))];
        let mut out = BytesMut::new();
        sent.iter().for_each(|(shard, message)| encode(*shard, message, &mut out));
        let frame = out.freeze();
        assert_eq!(decode(&frame).unwrap(), sent);
        assert!(decode(&frame.slice(..frame.len() - 1)).is_err());
    }
}
