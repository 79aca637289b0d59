//! Divides records into buckets, and moves them to a temporary file whenever the buffers are full.
//!
//! ```text
//! a record: group 4 | place 8 | length of the payload 4 | payload
//! ```

use super::sort::SortKey;
use crate::error::{Error, Result};
use parking_lot::Mutex;
use proto::codec::array_at;
use std::{
    fs::File,
    io::{Read as _, Seek as _, SeekFrom, Write as _},
    mem::take,
    path::Path,
    sync::Arc,
};

const HEADER_BYTES: usize = 16;

/// Unsorted records.
#[derive(Default)]
pub(super) struct Bucket {
    pub blocks: Vec<Block>,
    pub bytes: usize,
    pub count: usize,
}

/// Whole records. A file has no name, and disappears with its last block.
pub(super) enum Block {
    Memory(Vec<u8>),
    File { file: Arc<Mutex<File>>, offset: u64, length: usize },
}

impl Bucket {
    pub fn append(&mut self, other: Self) {
        self.blocks.extend(other.blocks);
        self.bytes += other.bytes;
        self.count += other.count;
    }
}

impl Block {
    /// Appends the records to `out`.
    pub fn read(&self, out: &mut Vec<u8>) -> Result {
        match self {
            Self::Memory(bytes) => out.extend_from_slice(bytes),
            Self::File { file, offset, length } => {
                let start = out.len();
                out.resize(start + length, 0);
                let mut file = file.lock();
                file.seek(SeekFrom::Start(*offset))?;
                file.read_exact(&mut out[start..])?;
            }
        }
        Ok(())
    }
}

/// The key and the payload of the record at an offset.
#[inline]
pub(super) fn read_record(bytes: &[u8], offset: usize) -> (SortKey, &[u8]) {
    let header: [u8; HEADER_BYTES] = array_at(bytes, offset);
    let group = u32::from_le_bytes(array_at(&header, 0));
    let place = i64::from_le_bytes(array_at(&header, 4));
    let length = u32::from_le_bytes(array_at(&header, 12)) as usize;
    (SortKey { group, place }, &bytes[offset + HEADER_BYTES..][..length])
}

/// The offset, the key and the payload of each record.
pub(super) fn list_records(bytes: &[u8]) -> impl Iterator<Item = (usize, SortKey, &[u8])> {
    let mut next = 0;
    std::iter::from_fn(move || {
        let offset = Some(next).filter(|offset| *offset < bytes.len())?;
        let (key, payload) = read_record(bytes, offset);
        next += HEADER_BYTES + payload.len();
        Some((offset, key, payload))
    })
}

pub(super) struct Spiller {
    buffers: Vec<Vec<u8>>,
    buckets: Vec<Bucket>,
    buffered_bytes: usize,
    max_bytes: usize,
    folder: Arc<Path>,
    file: Option<Arc<Mutex<File>>>,
    file_bytes: u64,
}

impl Spiller {
    pub fn new(bucket_count: usize, max_bytes: usize, folder: Arc<Path>) -> Self {
        Self {
            buffers: vec![Vec::new(); bucket_count],
            buckets: (0..bucket_count).map(|_| Bucket::default()).collect(),
            buffered_bytes: 0,
            max_bytes,
            folder,
            file: None,
            file_bytes: 0,
        }
    }

    /// Creates an empty spiller with the same limit and folder.
    pub fn with_buckets(&self, bucket_count: usize) -> Self {
        Self::new(bucket_count, self.max_bytes, Arc::clone(&self.folder))
    }

    /// Adds a record to the bucket of its group. The number of buckets must be a power of two.
    #[inline]
    pub fn spread(&mut self, key: SortKey, write: impl FnOnce(&mut Vec<u8>)) -> Result {
        self.push(key.group as usize & (self.buckets.len() - 1), key, write)
    }

    #[inline]
    pub fn push(
        &mut self,
        bucket: usize,
        key: SortKey,
        write: impl FnOnce(&mut Vec<u8>),
    ) -> Result {
        let buffer = &mut self.buffers[bucket];
        let start = buffer.len();
        let mut header = [0; HEADER_BYTES];
        header[..4].copy_from_slice(&key.group.to_le_bytes());
        header[4..12].copy_from_slice(&key.place.to_le_bytes());
        buffer.extend_from_slice(&header);
        write(buffer);
        let length = u32::try_from(buffer.len() - start - HEADER_BYTES)
            .map_err(|_| Error::Damaged("a row has more than 4 GB".into()))?;
        buffer[start + 12..][..4].copy_from_slice(&length.to_le_bytes());
        self.buckets[bucket].count += 1;
        self.buffered_bytes += buffer.len() - start;
        if self.buffered_bytes >= self.max_bytes { self.spill() } else { Ok(()) }
    }

    #[cold]
    fn spill(&mut self) -> Result {
        let file = match &self.file {
            Some(file) => file,
            None => self.file.insert(Arc::new(Mutex::new(tempfile::tempfile_in(&self.folder)?))),
        };
        let fair_share = self.max_bytes / self.buffers.len();
        let filled =
            self.buffers.iter_mut().zip(&mut self.buckets).filter(|(buffer, _)| !buffer.is_empty());
        for (buffer, bucket) in filled {
            file.lock().write_all(buffer)?;
            let length = buffer.len();
            bucket.blocks.push(Block::File {
                file: Arc::clone(file),
                offset: self.file_bytes,
                length,
            });
            bucket.bytes += length;
            self.file_bytes += length as u64;
            buffer.clear();
            // Each bucket in turn could be the one that gets all records.
            buffer.shrink_to(2 * fair_share);
        }
        self.buffered_bytes = 0;
        Ok(())
    }

    /// Returns the buckets, after which the spiller has none. A small job never needs a file.
    pub fn finish(&mut self) -> Result<Vec<Bucket>> {
        if self.file.is_some() {
            self.spill()?;
            self.file = None;
        }
        for (buffer, bucket) in take(&mut self.buffers).into_iter().zip(&mut self.buckets) {
            if !buffer.is_empty() {
                bucket.bytes += buffer.len();
                bucket.blocks.push(Block::Memory(buffer));
            }
        }
        Ok(take(&mut self.buckets))
    }
}
