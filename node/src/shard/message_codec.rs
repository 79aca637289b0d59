//! Encodes the messages of many shards in one frame. Each has the shard (2 bytes), the length (4
//! bytes) and the message.

use bytes::{BufMut, Bytes, BytesMut};
use proto::{
    codec::{ByteReader, DecodeError},
    id::ShardId,
};
use replication::{
    ReplicaMessage,
    codec::{decode_message, encode_message},
};

/// Appends one shard's message to a frame.
pub fn encode(shard: ShardId, message: &ReplicaMessage, out: &mut BytesMut) {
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
            let fence = FencingToken {
                incarnation: Incarnation(1),
                epoch: Epoch(epoch),
            };
            ReplicaMessage {
                fence,
                body: ReplicaMessageBody::RequestConfiguration,
            }
        };
        let sent = vec![(ShardId(3), message(1)), (ShardId(900), message(2))];
        let mut out = BytesMut::new();
        sent.iter()
            .for_each(|(shard, message)| encode(*shard, message, &mut out));
        let frame = out.freeze();
        assert_eq!(decode(&frame).unwrap(), sent);
        assert!(decode(&frame.slice(..frame.len() - 1)).is_err());
    }
}
