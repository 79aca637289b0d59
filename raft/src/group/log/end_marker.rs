//! A small file that says how many records the log had when it was last synced. Nothing in the log
//! itself tells a lost end from a write that a power loss has interrupted.
//!
//! The marker is written after the log's sync and is not synced itself, so it costs no second sync. A
//! power loss can leave it behind the log or invalid, but never ahead.

use std::{io, sync::Arc};
use store::disk::{Disk, DiskFile, read_file};

const FILE: &str = "end";

pub(super) struct EndMarker {
    disk: Arc<dyn Disk>,
    path: String,
    /// The file, once this process has written it.
    file: Option<Arc<dyn DiskFile>>,
}

impl EndMarker {
    pub(super) fn new(disk: Arc<dyn Disk>, directory: &str) -> Self {
        Self { disk, path: format!("{directory}/{FILE}"), file: None }
    }

    /// The number of the last record that is known to have been durable; 0 if none is known.
    pub(super) fn read(&self) -> io::Result<u64> {
        let bytes = read_file(&*self.disk, &self.path)?.unwrap_or_default();
        let record = bytes.first_chunk().map_or(0, |number| u64::from_le_bytes(*number));
        Ok(if bytes == encode(record) { record } else { 0 })
    }

    /// Notes that the log is durable through this record. A failure only leaves the marker behind.
    pub(super) fn advance(&mut self, record: u64) {
        if let Err(error) = self.write(record) {
            tracing::debug!(%error, "the end of the raft log could not be marked");
        }
    }

    /// Durably moves the marker back, for a log that continues without its lost records.
    pub(super) fn reset(&mut self, record: u64) -> io::Result<()> {
        self.write(record)?.sync()
    }

    fn write(&mut self, record: u64) -> io::Result<&dyn DiskFile> {
        let file = match self.file.take() {
            Some(file) => file,
            None => match self.disk.open(&self.path) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => {
                    self.disk.create(&self.path, encode(0).len() as u64)?
                }
                opened => opened?,
            },
        };
        let file = self.file.insert(file);
        file.write_at(0, &encode(record))?;
        Ok(&**file)
    }
}

/// The number and its CRC-32C, little endian.
fn encode(record: u64) -> Vec<u8> {
    let number = record.to_le_bytes();
    [&number[..], &crc32c::crc32c(&number).to_le_bytes()].concat()
}
