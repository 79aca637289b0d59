//! Encodes and decodes replication messages. Decoding does not copy the entries of an append
//! request.

use super::{
    VERSION, check_version, put_configuration, put_fence, put_log_position, put_member,
    read_configuration, read_fence, read_flag, read_log_position, read_member,
};
use crate::{
    closed_timestamps::CloseRound,
    context::MonotonicMicros,
    entry::LogEntry,
    message::{
        AppendAck, AppendRequest, ClockEcho, CompleteRound, LogEndReport, LogMismatch,
        ReplicaMessage, ReplicaMessageBody,
    },
};
use bytes::Bytes;
use proto::{
    codec::{ByteReader, DecodeError},
    hlc::Hlc,
    id::{Incarnation, Position, ProcessRunId, RegionId, ResidencyId, Sequence},
};

const APPEND: u8 = 1;
/// A promise request whose round lacks the staleness of other regions. Releases that support only
/// one region can read it.
const REQUEST_PROMISE: u8 = 2;
const ACK: u8 = 3;
const MISMATCH: u8 = 4;
const REQUEST_CONFIGURATION: u8 = 6;
const REQUEST_PROMISE_WITH_ORIGINS: u8 = 8;
/// The numbers 5 and 7 were configurations with fewer fields.
const CONFIGURATION: u8 = 9;
const CONFLICT: u8 = 10;
const REQUEST_LOG_END: u8 = 11;
const LOG_END: u8 = 12;

/// Encodes a message.
pub fn encode_message(message: &ReplicaMessage) -> Vec<u8> {
    let mut out = vec![VERSION];
    put_fence(&mut out, message.fence);
    match &message.body {
        ReplicaMessageBody::Append(append) => put_append(&mut out, append),
        ReplicaMessageBody::RequestClosePromise { member, session, round, echo } => {
            let has_no_origins = round.origin_staleness.is_empty();
            out.push(if has_no_origins { REQUEST_PROMISE } else { REQUEST_PROMISE_WITH_ORIGINS });
            put_member(&mut out, *member);
            out.extend(session.to_le_bytes());
            put_round(&mut out, round);
            put_echo(&mut out, *echo);
            if !has_no_origins {
                put_origin_staleness(&mut out, &round.origin_staleness);
            }
        }
        ReplicaMessageBody::Ack(ack) => {
            out.push(ACK);
            put_member(&mut out, ack.member);
            out.extend(ack.process_run.0.to_le_bytes());
            out.extend(ack.session.to_le_bytes());
            for number in [ack.durable.0, ack.promised_round, ack.promised.0, ack.clock.0] {
                out.extend(number.to_le_bytes());
            }
        }
        ReplicaMessageBody::Mismatch(mismatch) => {
            out.push(MISMATCH);
            put_member(&mut out, mismatch.member);
            out.extend(mismatch.process_run.0.to_le_bytes());
            out.extend(mismatch.session.to_le_bytes());
            out.extend(mismatch.resume_from.0.to_le_bytes());
        }
        ReplicaMessageBody::Conflict { member } => {
            out.push(CONFLICT);
            put_member(&mut out, *member);
        }
        ReplicaMessageBody::RequestLogEnd { member } => {
            out.push(REQUEST_LOG_END);
            put_member(&mut out, *member);
        }
        ReplicaMessageBody::LogEnd(report) => put_log_end(&mut out, report),
        ReplicaMessageBody::Configuration(configuration) => {
            out.push(CONFIGURATION);
            put_configuration(&mut out, configuration);
        }
        ReplicaMessageBody::RequestConfiguration => out.push(REQUEST_CONFIGURATION),
    }
    out
}

fn put_append(out: &mut Vec<u8>, append: &AppendRequest) {
    out.push(APPEND);
    put_member(out, append.member);
    out.extend(append.session.to_le_bytes());
    put_log_position(out, append.previous);
    out.extend(append.committed.0.to_le_bytes());
    out.extend(append.last_complete_round.number.to_le_bytes());
    out.extend(append.last_complete_round.closed.0.to_le_bytes());
    out.extend((append.entries.len() as u32).to_le_bytes());
    for entry in &append.entries {
        out.extend((entry.bytes().len() as u32).to_le_bytes());
        out.extend_from_slice(entry.bytes());
    }
}

fn put_log_end(out: &mut Vec<u8>, report: &LogEndReport) {
    out.push(LOG_END);
    put_member(out, report.member);
    out.extend(report.process_run.0.to_le_bytes());
    out.push(u8::from(report.end.is_some()));
    if let Some(end) = report.end {
        put_log_position(out, end);
    }
    out.push(u8::from(report.is_validated));
    out.extend(report.hlc.0.to_le_bytes());
}

fn put_round(out: &mut Vec<u8>, round: &CloseRound) {
    for number in [round.number, round.log_end.0, round.hlc.0] {
        out.extend(number.to_le_bytes());
    }
    out.extend((round.heads.len() as u32).to_le_bytes());
    for (residency, incarnation, sequence) in &round.heads {
        out.extend(residency.0.to_le_bytes());
        out.extend(incarnation.0.to_le_bytes());
        out.extend(sequence.0.to_le_bytes());
    }
}

fn put_origin_staleness(out: &mut Vec<u8>, origins: &[(RegionId, MonotonicMicros)]) {
    out.extend((origins.len() as u32).to_le_bytes());
    for (origin, staleness) in origins {
        out.extend(origin.0.to_le_bytes());
        out.extend(staleness.0.to_le_bytes());
    }
}

fn put_echo(out: &mut Vec<u8>, echo: Option<ClockEcho>) {
    out.push(u8::from(echo.is_some()));
    if let Some(echo) = echo {
        out.extend(echo.process_run.0.to_le_bytes());
        out.extend(echo.instant.0.to_le_bytes());
    }
}

/// Decodes a message, and verifies the checksums of its entries.
pub fn decode_message(bytes: &Bytes) -> Result<ReplicaMessage, DecodeError> {
    let reader = &mut ByteReader::new(bytes, "replication message");
    check_version(reader)?;
    let fence = read_fence(reader)?;
    let body = match reader.u8()? {
        APPEND => ReplicaMessageBody::Append(read_append_request(reader, bytes)?),
        kind @ (REQUEST_PROMISE | REQUEST_PROMISE_WITH_ORIGINS) => {
            read_promise_request(reader, kind)?
        }
        ACK => ReplicaMessageBody::Ack(AppendAck {
            member: read_member(reader)?,
            process_run: ProcessRunId(reader.u64()?),
            session: reader.u32()?,
            durable: Position(reader.u64()?),
            promised_round: reader.u64()?,
            promised: Hlc(reader.u64()?),
            clock: MonotonicMicros(reader.u64()?),
        }),
        MISMATCH => ReplicaMessageBody::Mismatch(LogMismatch {
            member: read_member(reader)?,
            process_run: ProcessRunId(reader.u64()?),
            session: reader.u32()?,
            resume_from: Position(reader.u64()?),
        }),
        CONFLICT => ReplicaMessageBody::Conflict { member: read_member(reader)? },
        REQUEST_LOG_END => ReplicaMessageBody::RequestLogEnd { member: read_member(reader)? },
        LOG_END => ReplicaMessageBody::LogEnd(LogEndReport {
            member: read_member(reader)?,
            process_run: ProcessRunId(reader.u64()?),
            end: read_flag(reader)?.then(|| read_log_position(reader)).transpose()?,
            is_validated: read_flag(reader)?,
            hlc: Hlc(reader.u64()?),
        }),
        CONFIGURATION => ReplicaMessageBody::Configuration(read_configuration(reader)?),
        REQUEST_CONFIGURATION => ReplicaMessageBody::RequestConfiguration,
        _ => return Err(reader.malformed("its kind is unknown")),
    };
    reader.finish()?;
    Ok(ReplicaMessage { fence, body })
}

fn read_promise_request(
    reader: &mut ByteReader<'_>,
    kind: u8,
) -> Result<ReplicaMessageBody, DecodeError> {
    let member = read_member(reader)?;
    let session = reader.u32()?;
    let mut round = read_round(reader)?;
    let echo = read_echo(reader)?;
    if kind == REQUEST_PROMISE_WITH_ORIGINS {
        round.origin_staleness = read_origin_staleness(reader)?;
    }
    Ok(ReplicaMessageBody::RequestClosePromise { member, session, round, echo })
}

fn read_origin_staleness(
    reader: &mut ByteReader<'_>,
) -> Result<Vec<(RegionId, MonotonicMicros)>, DecodeError> {
    let count = reader.u32()?;
    let mut origin_staleness = Vec::new();
    for _ in 0..count {
        origin_staleness.push((RegionId(reader.u16()?), MonotonicMicros(reader.u64()?)));
    }
    Ok(origin_staleness)
}

fn read_append_request(
    reader: &mut ByteReader<'_>,
    bytes: &Bytes,
) -> Result<AppendRequest, DecodeError> {
    let member = read_member(reader)?;
    let session = reader.u32()?;
    let previous = read_log_position(reader)?;
    let committed = Position(reader.u64()?);
    let last_complete_round = CompleteRound { number: reader.u64()?, closed: Hlc(reader.u64()?) };
    let count = reader.u32()?;
    let mut entries = Vec::new();
    for _ in 0..count {
        let length = reader.u32()? as usize;
        let entry = bytes.slice_ref(reader.take(length)?);
        entries.push(LogEntry::decode(entry)?);
    }
    Ok(AppendRequest { member, session, previous, entries, committed, last_complete_round })
}

fn read_round(reader: &mut ByteReader<'_>) -> Result<CloseRound, DecodeError> {
    let number = reader.u64()?;
    let log_end = reader.u64()?;
    let hlc = reader.u64()?;
    let count = reader.u32()?;
    let mut heads = Vec::new();
    for _ in 0..count {
        let residency = ResidencyId(reader.u16()?);
        let incarnation = Incarnation(reader.u32()?);
        heads.push((residency, incarnation, Sequence(reader.u64()?)));
    }
    Ok(CloseRound {
        number,
        log_end: Position(log_end),
        hlc: Hlc(hlc),
        heads,
        origin_staleness: Vec::new(),
    })
}

fn read_echo(reader: &mut ByteReader<'_>) -> Result<Option<ClockEcho>, DecodeError> {
    if !read_flag(reader)? {
        return Ok(None);
    }
    Ok(Some(ClockEcho {
        process_run: ProcessRunId(reader.u64()?),
        instant: MonotonicMicros(reader.u64()?),
    }))
}
