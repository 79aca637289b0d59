//! Messages of Raft and of a shard's replicas, and stored checkpoints.
#![no_main]

use raft::group::{RaftRequest, RaftResponse};
use replication::codec::{decode_checkpoint, decode_message, encode_checkpoint, encode_message};

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    let _ = postcard::from_bytes::<RaftRequest>(bytes);
    let _ = postcard::from_bytes::<RaftResponse>(bytes);
    if let Ok(message) = decode_message(&bytes.to_vec().into()) {
        assert_eq!(decode_message(&encode_message(&message).into()), Ok(message));
    }
    if let Ok(checkpoint) = decode_checkpoint(bytes) {
        assert_eq!(decode_checkpoint(&encode_checkpoint(&checkpoint)), Ok(checkpoint));
    }
});
