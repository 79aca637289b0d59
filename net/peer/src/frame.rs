//! Frames on a connection between nodes.
//!
//! ```text
//! length 4 (of the rest) | kind 1 | method 1 | reserved 2 | call 8 | payload
//! ```
//! The first frame in each direction is a hello. A node rejects a caller of another cluster or of a
//! release that it cannot work with, and a caller that wants to reach another node. The rejection has
//! the reason. A caller that was removed from the cluster is told so, and stops.

use anyhow::anyhow;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use proto::{
    codec::{ByteReader, DecodeError},
    format::{ClusterFormat, FormatRange},
    id::{ClusterId, NodeId, ProcessRunId},
    limits::MESSAGE_BYTES,
};
use std::io;
use tokio::io::{AsyncRead, AsyncReadExt};

/// The version of frames and hellos. It never changes, so that any two releases can tell each other why
/// they do not work together. A [`ClusterFormat`] covers the messages.
pub const WIRE_VERSION: u16 = 7;
const HEADER_BYTES: usize = 12;
/// The largest frame: a complete client message and its envelope.
pub(super) const MAX_FRAME_BYTES: usize = MESSAGE_BYTES + (1 << 20);

/// Kinds of traffic. Each has its own connections, so that none waits for another.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum TrafficClass {
    /// Log entries and acknowledgements of shards.
    Replication = 0,
    /// Raft and membership.
    Metadata = 1,
    Request = 2,
    Bulk = 3,
}

impl TrafficClass {
    fn from_number(number: u8) -> Option<Self> {
        [Self::Replication, Self::Metadata, Self::Request, Self::Bulk]
            .into_iter()
            .find(|class| *class as u8 == number)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum FrameKind {
    Hello = 0,
    Rejected = 1,
    Message = 2,
    Call = 3,
    Response = 4,
    Failure = 5,
    Ping = 6,
    /// Stops the pings of an unused connection. `call` has a number that the response repeats.
    Pause = 7,
    /// A hello in response to a caller that was removed from the cluster. The connection ends.
    Removed = 8,
    /// The same for a gateway that has left, and may join again under another id. Since format 7.
    Retired = 9,
}

impl FrameKind {
    fn from_number(number: u8) -> Option<Self> {
        use FrameKind::{
            Call, Failure, Hello, Message, Pause, Ping, Rejected, Removed, Response, Retired,
        };
        let all =
            [Hello, Rejected, Message, Call, Response, Failure, Ping, Pause, Removed, Retired];
        all.into_iter().find(|kind| *kind as u8 == number)
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Frame {
    pub(super) kind: FrameKind,
    pub(super) method: u8,
    pub(super) call: u64,
    pub(super) payload: Bytes,
}

impl Frame {
    pub(super) fn without_payload(kind: FrameKind) -> Self {
        Self { kind, method: 0, call: 0, payload: Bytes::new() }
    }

    /// Encodes the header. The payload follows it unchanged.
    pub(super) fn header(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(4 + HEADER_BYTES);
        let length =
            u32::try_from(HEADER_BYTES + self.payload.len()).expect("payloads are limited");
        out.put_u32_le(length);
        out.put_u8(self.kind as u8);
        out.put_u8(self.method);
        out.put_u16_le(0);
        out.put_u64_le(self.call);
        out.freeze()
    }

    /// Reads the next frame of a stream.
    pub(super) async fn read(
        stream: &mut (impl AsyncRead + Unpin),
        max_bytes: usize,
    ) -> io::Result<Self> {
        let length = stream.read_u32_le().await? as usize;
        if !(HEADER_BYTES..=max_bytes).contains(&length) {
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                "the length of a frame is invalid",
            ));
        }
        let mut bytes = BytesMut::with_capacity(length);
        while bytes.len() < length {
            let missing = length - bytes.len();
            if stream.read_buf(&mut (&mut bytes).limit(missing)).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        let kind = FrameKind::from_number(bytes.get_u8()).ok_or_else(|| {
            io::Error::new(io::ErrorKind::InvalidData, "the kind of a frame is unknown")
        })?;
        let method = bytes.get_u8();
        bytes.advance(2);
        let call = bytes.get_u64_le();
        Ok(Self { kind, method, call, payload: bytes.freeze() })
    }
}

/// The first frame of a connection: who calls, and which node it wants to reach.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Hello {
    /// The caller's cluster. 0 while it belongs to none and wants to join.
    pub cluster: ClusterId,
    pub node: NodeId,
    pub process_run: ProcessRunId,
    /// The node that the caller wants to reach. 0 if it knows only an address.
    pub target: NodeId,
    pub class: TrafficClass,
    /// The formats that the sender's release reads.
    pub formats: FormatRange,
    /// The format of the sender's cluster, if the sender knows it.
    pub used_format: Option<ClusterFormat>,
}

impl Hello {
    pub(super) fn encode(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(64);
        out.put_slice(b"atoll");
        out.put_u16_le(WIRE_VERSION);
        out.put_u128_le(self.cluster.0);
        out.put_u64_le(self.node.0);
        out.put_u64_le(self.process_run.0);
        out.put_u64_le(self.target.0);
        out.put_u8(self.class as u8);
        out.put_u16_le(self.formats.oldest.0);
        out.put_u16_le(self.formats.newest.0);
        out.put_u16_le(self.used_format.map_or(0, |format| format.0));
        out.freeze()
    }

    /// Fails with the reason for the caller, if the node that sends `own` cannot work with the caller.
    pub(super) fn check_formats(&self, own: &Self) -> anyhow::Result<()> {
        // Formats only rise, so the node that knows a lower one has missed a change.
        let known = self.used_format.max(own.used_format);
        // Two nodes that have just started know no format yet, but they must have one in common.
        let used = known.unwrap_or_else(|| self.formats.newest.min(own.formats.newest));
        self.formats
            .check(used)
            .map_err(|error| anyhow!("the release of node {} {error}", self.node))?;
        own.formats.check(used).map_err(|error| anyhow!("the release of node {} {error}", own.node))
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = ByteReader::new(bytes, "hello");
        if reader.take(5)? != b"atoll" {
            return Err(reader.malformed("the other side is not a node of Atoll"));
        }
        if reader.u16()? != WIRE_VERSION {
            return Err(reader.malformed(
                "the other side uses another wire version; run the same release on both nodes",
            ));
        }
        // Later releases may append more fields.
        Ok(Self {
            cluster: ClusterId(u128::from_le_bytes(reader.array()?)),
            node: NodeId(reader.u64()?),
            process_run: ProcessRunId(reader.u64()?),
            target: NodeId(reader.u64()?),
            class: TrafficClass::from_number(reader.u8()?)
                .ok_or(reader.malformed("the traffic class is unknown"))?,
            formats: Self::decode_formats(&mut reader)?,
            used_format: Some(ClusterFormat(reader.u16()?)).filter(|format| format.0 > 0),
        })
    }

    fn decode_formats(reader: &mut ByteReader<'_>) -> Result<FormatRange, DecodeError> {
        if reader.rest().is_empty() {
            return Err(reader.malformed("the other side is older than the first release; run the same release on both nodes"));
        }
        Ok(FormatRange {
            oldest: ClusterFormat(reader.u16()?),
            newest: ClusterFormat(reader.u16()?),
        })
    }
}

/// The class of an unencrypted connection whose caller sent `first_bytes`; `None` until they contain its hello.
pub fn announced_class(first_bytes: &[u8]) -> Option<TrafficClass> {
    Some(Hello::decode(first_bytes.get(4 + HEADER_BYTES..)?).ok()?.class)
}

/// The called node executed the call, and it failed there.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct PeerHandlerError(pub String);

#[cfg(test)]
mod tests {
    use super::*;

    fn hello(node: u64, oldest: u16, newest: u16, used: Option<u16>) -> Hello {
        Hello {
            cluster: ClusterId(1),
            node: NodeId(node),
            process_run: ProcessRunId(1),
            target: NodeId(0),
            class: TrafficClass::Metadata,
            formats: FormatRange { oldest: ClusterFormat(oldest), newest: ClusterFormat(newest) },
            used_format: used.map(ClusterFormat),
        }
    }

    #[test]
    fn hello_is_read_with_more_fields_and_refused_without_formats() {
        let sent = hello(1, 4, 5, Some(4));
        let bytes = sent.encode();
        assert_eq!(Hello::decode(&[&bytes[..], b"more"].concat()), Ok(sent));
        let error = Hello::decode(&bytes[..bytes.len() - 6]).unwrap_err();
        assert!(error.to_string().contains("older than the first release"), "{error}");
    }

    #[test]
    fn refusal_names_the_node_that_is_too_old_or_too_new() {
        let check = |caller: Hello, own: Hello| {
            caller.check_formats(&own).map_err(|error| error.to_string())
        };
        assert_eq!(check(hello(1, 3, 4, None), hello(2, 4, 5, Some(4))), Ok(()));
        assert_eq!(check(hello(1, 4, 5, Some(5)), hello(2, 4, 5, Some(4))), Ok(()));
        for (caller, own, node, fault) in [
            (hello(1, 3, 4, Some(4)), hello(2, 4, 5, Some(5)), 1, "too old"),
            (hello(1, 4, 5, Some(5)), hello(2, 3, 4, Some(4)), 2, "too old"),
            (hello(1, 6, 7, None), hello(2, 5, 6, Some(5)), 1, "too new"),
            (hello(1, 3, 4, None), hello(2, 6, 7, None), 2, "too new"),
        ] {
            let reason = check(caller, own).unwrap_err();
            assert!(reason.contains(&format!("node {} is {fault}", NodeId(node))), "{reason}");
        }
    }
}
