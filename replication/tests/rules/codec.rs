//! Messages and checkpoints round-trip, and damaged ones are rejected.

use super::harness::{
    ReplicaHarness, close_round, complete_round, configuration, entries, fence, log_position,
    member, request_id,
};
use bytes::Bytes;
use proto::{
    hlc::Hlc,
    id::{Incarnation, Position, ProcessRunId},
};
use replication::{
    MonotonicMicros, ReplicaMessage, ShardCheckpoint,
    codec::{decode_checkpoint, decode_message, encode_checkpoint, encode_message},
    message::{AppendAck, AppendRequest, ClockEcho, LogEndReport, LogMismatch, ReplicaMessageBody},
};

fn messages() -> Vec<ReplicaMessage> {
    let mut by_run = member(2);
    by_run.process_run = Some(ProcessRunId(9));
    let bodies = [
        ReplicaMessageBody::Append(AppendRequest {
            member: by_run,
            session: 3,
            previous: log_position(1, 7),
            entries: entries(3),
            committed: Position(5),
            last_complete_round: complete_round(8),
        }),
        ReplicaMessageBody::RequestClosePromise {
            member: member(1),
            session: 1,
            round: close_round(4, 9, Hlc(77)),
            echo: Some(ClockEcho { process_run: ProcessRunId(5), instant: MonotonicMicros(123) }),
        },
        ReplicaMessageBody::RequestClosePromise {
            member: member(1),
            session: 1,
            round: close_round(4, 9, Hlc(77)),
            echo: None,
        },
        ReplicaMessageBody::Ack(AppendAck {
            member: by_run,
            process_run: ProcessRunId(4),
            session: 2,
            durable: Position(6),
            promised_round: 7,
            promised: Hlc(70),
            clock: MonotonicMicros(8),
        }),
        ReplicaMessageBody::Mismatch(LogMismatch {
            member: member(3),
            process_run: ProcessRunId(4),
            session: 2,
            resume_from: Position(6),
        }),
        ReplicaMessageBody::Configuration(configuration(4, 2, &[1, 2])),
        ReplicaMessageBody::RequestConfiguration,
        ReplicaMessageBody::Conflict { member: by_run },
        ReplicaMessageBody::RequestLogEnd { member: member(2) },
        ReplicaMessageBody::LogEnd(LogEndReport {
            member: member(2),
            process_run: ProcessRunId(4),
            end: Some(log_position(3, 9)),
            is_validated: true,
            hlc: Hlc(70),
        }),
    ];
    let fence = fence(4);
    bodies.map(|body| ReplicaMessage { fence, body }).into()
}

/// All copies of `bytes` in which one bit differs.
fn flip_each_bit(bytes: &[u8]) -> impl Iterator<Item = Vec<u8>> {
    (0..8 * bytes.len()).map(|bit| {
        let mut damaged = bytes.to_vec();
        damaged[bit / 8] ^= 1 << (bit % 8);
        damaged
    })
}

#[test]
fn damaged_message_is_rejected_or_is_another_valid_one() {
    for bytes in messages().iter().map(encode_message) {
        for message in flip_each_bit(&bytes).flat_map(|bytes| decode_message(&bytes.into())) {
            assert_eq!(decode_message(&encode_message(&message).into()), Ok(message));
        }
    }
}

#[test]
fn messages_round_trip_and_truncated_ones_are_rejected() {
    for message in messages() {
        let bytes = Bytes::from(encode_message(&message));
        assert_eq!(decode_message(&bytes), Ok(message));
        for end in 0..bytes.len() {
            assert!(decode_message(&bytes.slice(..end)).is_err(), "at {end}");
        }
    }
}

#[test]
fn changed_byte_of_an_entry_is_detected() {
    let bytes = encode_message(&messages()[0]);
    let first = bytes.len() - entries(3).iter().map(|e| e.bytes().len() + 4).sum::<usize>();
    for index in first..bytes.len() {
        let mut broken = bytes.clone();
        broken[index] ^= 0x10;
        assert!(decode_message(&Bytes::from(broken)).is_err(), "index {index}");
    }
}

#[test]
fn newer_version_is_rejected() {
    let mut bytes = encode_message(&messages()[6]);
    bytes[0] = 2;
    assert!(decode_message(&Bytes::from(bytes)).is_err());
}

#[test]
fn checkpoint_round_trips_with_requests_and_incarnations() {
    let mut harness = ReplicaHarness::with_tail(entries(2));
    harness.configure(configuration(2, 1, &[1]));
    harness.write(2, request_id(1), 2, 1);
    harness.write(2, request_id(2), 0, 1);
    harness.complete_syncs();
    let mut next = configuration(3, 1, &[1]);
    next.fence.incarnation = Incarnation(2);
    harness.configure(next);
    harness.complete_syncs();
    let base = harness.replica.checkpoint().clone();
    assert_eq!(base.requests.len(), 2);
    let bytes = encode_checkpoint(&base);
    assert_eq!(decode_checkpoint(&bytes), Ok(base));
    for end in 0..bytes.len() {
        assert!(decode_checkpoint(&bytes[..end]).is_err(), "at {end}");
    }
    for other in flip_each_bit(&bytes).flat_map(|bytes| decode_checkpoint(&bytes)) {
        assert_eq!(decode_checkpoint(&encode_checkpoint(&other)), Ok(other));
    }
}

#[test]
fn checkpoint_of_another_version_is_refused() {
    let mut bytes = encode_checkpoint(&ShardCheckpoint::default());
    assert_eq!(bytes[0], 3);
    for version in [2, 4] {
        bytes[0] = version;
        assert!(decode_checkpoint(&bytes).is_err());
    }
}
