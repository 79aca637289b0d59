//! Encodes and decodes replication messages and shard checkpoints. All numbers are little endian,
//! and each format starts with its version. The driver frames the bytes and names the shard.
//!
//! Decoding checks only whether the bytes are well-formed, which includes the checksums of entries.

mod checkpoint;
mod message;

pub use checkpoint::{decode_checkpoint, encode_checkpoint};
pub use message::{decode_message, encode_message};

use crate::configuration::{FencingToken, PrimaryId, ReplicaSetConfig};
use proto::{
    codec::{ByteReader, DecodeError},
    id::{
        Epoch, Incarnation, LogPosition, NodeId, Position, ProcessRunId, ReplicaId, Revision,
        StoreId,
    },
};

/// The version with which messages start.
const VERSION: u8 = 1;

fn check_version(reader: &mut ByteReader<'_>) -> Result<(), DecodeError> {
    match reader.u8()? {
        VERSION => Ok(()),
        _ => Err(reader.malformed("this release does not support its version; update this node")),
    }
}

fn put_log_position(out: &mut Vec<u8>, position: LogPosition) {
    out.extend(position.epoch.0.to_le_bytes());
    out.extend(position.position.0.to_le_bytes());
}

fn read_log_position(reader: &mut ByteReader<'_>) -> Result<LogPosition, DecodeError> {
    Ok(LogPosition { epoch: Epoch(reader.u32()?), position: Position(reader.u64()?) })
}

fn put_fence(out: &mut Vec<u8>, fence: FencingToken) {
    out.extend(fence.incarnation.0.to_le_bytes());
    out.extend(fence.epoch.0.to_le_bytes());
}

fn read_fence(reader: &mut ByteReader<'_>) -> Result<FencingToken, DecodeError> {
    Ok(FencingToken { incarnation: Incarnation(reader.u32()?), epoch: Epoch(reader.u32()?) })
}

fn put_member(out: &mut Vec<u8>, member: ReplicaId) {
    out.extend(member.node.0.to_le_bytes());
    out.extend(member.store.0.to_le_bytes());
    out.push(u8::from(member.process_run.is_some()));
    out.extend(member.process_run.unwrap_or_default().0.to_le_bytes());
}

fn read_member(reader: &mut ByteReader<'_>) -> Result<ReplicaId, DecodeError> {
    let node = NodeId(reader.u64()?);
    let store = StoreId(reader.u64()?);
    let has_process_run = read_flag(reader)?;
    let process_run = ProcessRunId(reader.u64()?);
    Ok(ReplicaId { node, store, process_run: has_process_run.then_some(process_run) })
}

fn read_flag(reader: &mut ByteReader<'_>) -> Result<bool, DecodeError> {
    match reader.u8()? {
        0 => Ok(false),
        1 => Ok(true),
        _ => Err(reader.malformed("a flag is neither 0 nor 1")),
    }
}

fn put_configuration(out: &mut Vec<u8>, configuration: &ReplicaSetConfig) {
    put_fence(out, configuration.fence);
    out.extend(configuration.revision.0.to_le_bytes());
    out.extend(configuration.primary.node.0.to_le_bytes());
    out.extend(configuration.primary.process_run.0.to_le_bytes());
    out.extend((configuration.min_in_sync as u32).to_le_bytes());
    out.extend((configuration.replication_factor as u32).to_le_bytes());
    out.extend(configuration.committed.0.to_le_bytes());
    let lists = [&configuration.in_sync, &configuration.joining, &configuration.read_replicas];
    for list in lists {
        out.extend((list.len() as u32).to_le_bytes());
        list.iter().for_each(|member| put_member(out, *member));
    }
}

fn read_configuration(reader: &mut ByteReader<'_>) -> Result<ReplicaSetConfig, DecodeError> {
    let fence = read_fence(reader)?;
    let revision = Revision(reader.u64()?);
    let primary =
        PrimaryId { node: NodeId(reader.u64()?), process_run: ProcessRunId(reader.u64()?) };
    let min_in_sync = reader.u32()? as usize;
    let replication_factor = reader.u32()? as usize;
    Ok(ReplicaSetConfig {
        fence,
        revision,
        primary,
        min_in_sync,
        replication_factor,
        committed: Position(reader.u64()?),
        in_sync: read_members(reader)?,
        joining: read_members(reader)?,
        read_replicas: read_members(reader)?,
    })
}

fn read_members(reader: &mut ByteReader<'_>) -> Result<Vec<ReplicaId>, DecodeError> {
    let count = reader.u32()?;
    let mut members = Vec::new();
    for _ in 0..count {
        members.push(read_member(reader)?);
    }
    Ok(members)
}
