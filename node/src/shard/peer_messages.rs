//! Collects the messages to peers during a turn of the driver, in one frame per peer.

use super::message_codec;
use crate::peer::methods;
use bytes::BytesMut;
use proto::id::{NodeId, ShardId};
use replication::ReplicaMessage;
use std::{collections::BTreeMap, sync::Arc};
use transport::peer::{Mesh, TrafficClass};

/// The peer method for frames of replica messages.
const METHOD: u8 = methods::PeerMessage::Replication as u8;
/// A frame is sent when it reaches this size, or at the end of the turn.
const FRAME_BYTES: usize = 1 << 20;

/// The buffer of messages to peers; see the module.
pub struct PeerMessageBuffer {
    mesh: Arc<Mesh>,
    frames: BTreeMap<NodeId, BytesMut>,
}

impl PeerMessageBuffer {
    /// Creates an empty buffer.
    #[must_use]
    pub fn new(mesh: Arc<Mesh>) -> Self {
        Self {
            mesh,
            frames: BTreeMap::new(),
        }
    }

    /// Adds a message to the peer's frame.
    pub fn push(&mut self, to: NodeId, shard: ShardId, message: &ReplicaMessage) {
        let frame = self.frames.entry(to).or_default();
        message_codec::encode(shard, message, frame);
        if frame.len() >= FRAME_BYTES {
            let full = std::mem::take(frame).freeze();
            self.mesh.send(to, TrafficClass::Replication, METHOD, full);
        }
    }

    /// Sends all frames. If a full queue drops one, the replica protocols repeat its messages.
    pub fn flush(&mut self) {
        for (to, frame) in std::mem::take(&mut self.frames) {
            if !frame.is_empty() {
                self.mesh
                    .send(to, TrafficClass::Replication, METHOD, frame.freeze());
            }
        }
    }
}
