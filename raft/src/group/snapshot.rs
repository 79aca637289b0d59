//! Snapshots as checksummed files. The log is truncated behind them, and lagging members receive
//! them.
//!
//! A file gets its final name only when it is complete and durable: it is written under a temporary
//! name, synced and renamed, and then the directory is synced. The newest valid file is used.
//!
//! Format, little endian: `ATOLSNAP`, version 2 bytes, CRC-32C of everything after it 4, length of
//! the header 4, header (JSON), body. The body has the state entries, each as a key and a value
//! with their lengths.

use super::types::{RaftGroupId, SnapshotMeta};
use proto::state_machine::StateEntryMap;
use serde::{Deserialize, Serialize};
use std::{io, sync::Arc};
use store::disk::Disk;

const MAGIC: &[u8; 8] = b"ATOLSNAP";
/// The version that this release writes, and the newest that it reads.
pub const VERSION: u16 = 1;
/// The size of magic, version and checksum.
const PREFIX_BYTES: usize = 14;

/// The header of a snapshot file.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SnapshotHeader {
    /// The group whose state it is.
    pub group: RaftGroupId,
    /// The last log entry and the members that the snapshot covers.
    pub meta: SnapshotMeta,
}

/// Why bytes are not a valid snapshot.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SnapshotFormatError {
    /// A later release wrote the snapshot.
    #[error(
        "the snapshot has version {0}, and this release supports {VERSION}; start the newer version"
    )]
    Newer(u16),
    /// The snapshot is corrupt.
    #[error("the snapshot is corrupt: {0}")]
    Damaged(&'static str),
    /// The snapshot belongs to another group.
    #[error("the snapshot belongs to group {found}, not to {expected}")]
    OtherGroup {
        /// The snapshot's group.
        found: RaftGroupId,
        /// The group that opened the file.
        expected: RaftGroupId,
    },
}

/// The snapshot files of one group.
pub struct SnapshotFiles {
    disk: Arc<dyn Disk>,
    directory: String,
    group: RaftGroupId,
}

/// Encodes state entries for files and messages.
pub fn encode_state_entries(entries: &StateEntryMap) -> Vec<u8> {
    let mut body = Vec::new();
    for (key, value) in entries {
        for field in [key.as_bytes(), value] {
            let length = u32::try_from(field.len()).expect("a state entry is far below 4 GiB");
            body.extend(length.to_le_bytes());
            body.extend(field);
        }
    }
    body
}

/// Decodes what [`encode_state_entries`] returned.
pub fn decode_state_entries(mut body: &[u8]) -> Result<StateEntryMap, SnapshotFormatError> {
    let mut next_field = || -> Option<&[u8]> {
        let (length, rest) = body.split_first_chunk::<4>()?;
        let (field, rest) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
        body = rest;
        Some(field)
    };
    let mut entries = StateEntryMap::new();
    while let Some(key) = next_field() {
        let key = String::from_utf8(key.to_vec())
            .map_err(|_| SnapshotFormatError::Damaged("a key is not UTF-8"))?;
        let value =
            next_field().ok_or(SnapshotFormatError::Damaged("a state entry is truncated"))?;
        entries.insert(key, value.to_vec());
    }
    if body.is_empty() {
        Ok(entries)
    } else {
        Err(SnapshotFormatError::Damaged("a state entry is truncated"))
    }
}

fn encode(header: &SnapshotHeader, body: &[u8]) -> Vec<u8> {
    let json = serde_json::to_vec(header).expect("a header is plain data, which JSON can hold");
    let mut rest = u32::try_from(json.len()).expect("a header is small").to_le_bytes().to_vec();
    rest.extend(json);
    rest.extend(body);
    let mut bytes = MAGIC.to_vec();
    bytes.extend(VERSION.to_le_bytes());
    bytes.extend(crc32c::crc32c(&rest).to_le_bytes());
    bytes.extend(rest);
    bytes
}

/// Decodes a snapshot file into its header and its body.
pub fn decode(bytes: &[u8]) -> Result<(SnapshotHeader, &[u8]), SnapshotFormatError> {
    let damaged = SnapshotFormatError::Damaged;
    let (prefix, rest) = bytes.split_at_checked(PREFIX_BYTES).ok_or(damaged("it is too short"))?;
    if !prefix.starts_with(MAGIC) {
        return Err(damaged("it does not begin with the magic bytes"));
    }
    let version = u16::from_le_bytes([prefix[8], prefix[9]]);
    if version > VERSION {
        return Err(SnapshotFormatError::Newer(version));
    }
    if version == 0 || crc32c::crc32c(rest).to_le_bytes() != prefix[10..14] {
        return Err(damaged("its checksum differs"));
    }
    let (length, rest) = rest.split_first_chunk::<4>().ok_or(damaged("it has no header"))?;
    let (json, body) = rest
        .split_at_checked(u32::from_le_bytes(*length) as usize)
        .ok_or(damaged("its header is truncated"))?;
    let header =
        serde_json::from_slice(json).map_err(|_| damaged("its header cannot be decoded"))?;
    Ok((header, body))
}

impl SnapshotFiles {
    /// Opens the snapshot files in a directory of a disk.
    pub fn open(disk: Arc<dyn Disk>, directory: String, group: RaftGroupId) -> io::Result<Self> {
        disk.create_dir(&directory)?;
        Ok(Self { disk, directory, group })
    }

    /// Writes a snapshot and deletes all others. The snapshot is durable on return.
    pub fn write(&self, meta: &SnapshotMeta, body: &[u8]) -> io::Result<()> {
        let header = SnapshotHeader { group: self.group, meta: meta.clone() };
        let bytes = encode(&header, body);
        let name = format!(
            "{:020}-{:08x}.snapshot",
            last_index(meta),
            crc32c::crc32c(meta.snapshot_id.as_bytes())
        );
        let temporary = format!("{}/{name}.new", self.directory);
        if self.disk.list(&self.directory)?.iter().any(|found| temporary.ends_with(found.as_str()))
        {
            self.disk.delete(&temporary)?;
        }
        let file = self.disk.create(&temporary, bytes.len() as u64)?;
        file.write_at(0, &bytes)?;
        file.sync()?;
        self.disk.rename(&temporary, &format!("{}/{name}", self.directory))?;
        self.disk.sync_dir(&self.directory)?;
        self.delete_all_except(&name)
    }

    /// The newest valid snapshot. Corrupt files are skipped. Whether an older snapshot is
    /// sufficient depends on the log, which must reach back to it.
    pub fn newest(&self) -> Result<Option<(SnapshotMeta, Vec<u8>)>, SnapshotReadError> {
        let mut newest: Option<(SnapshotMeta, Vec<u8>)> = None;
        let mut last_error = None;
        for name in
            self.disk.list(&self.directory)?.iter().rev().filter(|name| name.ends_with(".snapshot"))
        {
            match self.read(name) {
                Ok(found)
                    if newest
                        .as_ref()
                        .is_none_or(|(meta, _)| meta.last_log_id < found.0.last_log_id) =>
                {
                    newest = Some(found);
                }
                Ok(_) => {}
                Err(SnapshotReadError::Format {
                    error: SnapshotFormatError::Newer(version),
                    path,
                }) => {
                    return Err(SnapshotReadError::Format {
                        error: SnapshotFormatError::Newer(version),
                        path,
                    });
                }
                Err(error) => last_error = Some(error),
            }
        }
        match (newest, last_error) {
            (None, Some(fault)) => Err(fault),
            (newest, _) => Ok(newest),
        }
    }

    fn read(&self, name: &str) -> Result<(SnapshotMeta, Vec<u8>), SnapshotReadError> {
        let path = format!("{}/{name}", self.directory);
        let file = self.disk.open(&path)?;
        let mut bytes = vec![0; usize::try_from(file.size_bytes()?).map_err(io::Error::other)?];
        file.read_at(0, &mut bytes)?;
        let format = |error| SnapshotReadError::Format { path: path.clone(), error };
        let (header, body) = decode(&bytes).map_err(format)?;
        if header.group != self.group {
            return Err(format(SnapshotFormatError::OtherGroup {
                found: header.group,
                expected: self.group,
            }));
        }
        Ok((header.meta, body.to_vec()))
    }

    fn delete_all_except(&self, retained: &str) -> io::Result<()> {
        for name in self.disk.list(&self.directory)?.iter().filter(|name| *name != retained) {
            self.disk.delete(&format!("{}/{name}", self.directory))?;
        }
        self.disk.sync_dir(&self.directory)
    }
}

/// Why no snapshot is readable although there are files.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotReadError {
    /// The disk failed.
    #[error("read a snapshot file: {0}")]
    Disk(#[from] io::Error),
    /// The file is not a valid snapshot.
    #[error("read {path}: {error}")]
    Format {
        /// The path of the file.
        path: String,
        /// The problem.
        error: SnapshotFormatError,
    },
}

/// The index of a snapshot's last entry.
pub fn last_index(meta: &SnapshotMeta) -> u64 {
    meta.last_log_id.map_or(0, |log_id| log_id.index)
}
