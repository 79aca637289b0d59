//! Groups the events of a build by the hashes of their keys, so that the build can compute one group at a time.
//!
//! The history is ordered by time, so each file contains events of all keys, and the totals of all keys rarely fit
//! into memory. A shuffle appends each event to one of 256 buckets, and moves full blocks to a temporary file. The
//! build therefore reads the history once, and needs memory only for the keys of one bucket.

use anyhow::{Context as _, ensure};
use std::{
    io,
    ops::Range,
    sync::{Arc, Mutex},
};
use store::disk::{Disk, DiskFile, is_resource_exhausted};
use xxhash_rust::xxh3::xxh3_64;

pub(super) const BUCKET_COUNT: usize = 256;
const HASHES_PER_BUCKET: u128 = u128::MAX / BUCKET_COUNT as u128 + 1;
/// The name exists only for a moment, during which a build holds [`FILE_NAME_LOCK`].
const FILE_NAME: &str = "build-shuffle";
static FILE_NAME_LOCK: Mutex<()> = Mutex::new(());
/// If the operating system wrote gigabytes at once, lookups would wait for the disk.
const SYNC_STEP_BYTES: u64 = 4 << 20;
/// The list of blocks is in memory, so it limits the file too.
const MAX_BLOCKS: usize = 1 << 18;

#[derive(Debug, Clone, Copy)]
pub(super) struct ShuffleLimits {
    /// For the unfinished blocks of all buckets together.
    pub memory_bytes: usize,
    pub disk_bytes: u64,
}

#[derive(Debug, thiserror::Error)]
#[error("the events do not fit into the build's temporary file")]
pub(super) struct ShuffleFullError;

pub(super) struct Shuffle {
    disk: Arc<dyn Disk>,
    block_bytes: usize,
    max_file_bytes: u64,
    buckets: Vec<Bucket>,
    /// Created with the first full block, so a small build does not touch the disk.
    file: Option<Arc<dyn DiskFile>>,
    file_bytes: u64,
}

#[derive(Default, Clone)]
struct Bucket {
    stored: Vec<StoredBlock>,
    unfinished: Vec<u8>,
}

#[derive(Clone)]
struct StoredBlock {
    place: Range<u64>,
    checksum: u64,
}

pub(super) const fn bucket_of(key_hash: u128) -> usize {
    (key_hash / HASHES_PER_BUCKET) as usize
}

pub(super) const fn last_hash_of(bucket: usize) -> u128 {
    bucket as u128 * HASHES_PER_BUCKET + (HASHES_PER_BUCKET - 1)
}

impl Shuffle {
    pub fn new(disk: Arc<dyn Disk>, limits: ShuffleLimits) -> Self {
        let block_bytes = limits.memory_bytes.div_ceil(BUCKET_COUNT);
        Self {
            disk,
            block_bytes,
            max_file_bytes: limits.disk_bytes.min((MAX_BLOCKS * block_bytes) as u64),
            buckets: vec![Bucket::default(); BUCKET_COUNT],
            file: None,
            file_bytes: 0,
        }
    }

    /// Adds a record to a bucket. No record is divided between two blocks.
    ///
    /// # Errors
    /// [`ShuffleFullError`], or an error of the disk. The shuffle is incomplete afterwards, and must be dropped.
    pub fn push(&mut self, bucket: usize, record: &[u8]) -> anyhow::Result<()> {
        let unfinished = &mut self.buckets[bucket].unfinished;
        let needed = unfinished.len() + record.len();
        if needed > self.block_bytes {
            let block = [&unfinished[..], record].concat();
            unfinished.clear();
            let stored = self.store(&block)?;
            self.buckets[bucket].stored.push(stored);
            return Ok(());
        }
        if needed > unfinished.capacity() {
            // A vector would double its capacity even beyond the limit.
            unfinished.reserve_exact((2 * needed).min(self.block_bytes) - unfinished.len());
        }
        unfinished.extend_from_slice(record);
        Ok(())
    }

    fn store(&mut self, block: &[u8]) -> anyhow::Result<StoredBlock> {
        let place = self.file_bytes..self.file_bytes + block.len() as u64;
        if place.end > self.max_file_bytes {
            return Err(ShuffleFullError.into());
        }
        match self.write(&place, block) {
            Err(error) if is_resource_exhausted(&error) => return Err(ShuffleFullError.into()),
            result => result.context("write the build's temporary file")?,
        }
        self.file_bytes = place.end;
        Ok(StoredBlock { place, checksum: xxh3_64(block) })
    }

    fn write(&mut self, place: &Range<u64>, block: &[u8]) -> io::Result<()> {
        let file = match &mut self.file {
            Some(file) => file,
            none => none.insert(create_unnamed_file(&*self.disk)?),
        };
        file.write_at(place.start, block)?;
        if place.start / SYNC_STEP_BYTES < place.end / SYNC_STEP_BYTES {
            file.sync()?;
        }
        Ok(())
    }

    /// Visits the blocks of a bucket. Together they contain its records in the order in which they were added.
    pub fn read(
        &self,
        bucket: usize,
        mut visit: impl FnMut(&[u8]) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let mut block = Vec::new();
        for StoredBlock { place, checksum } in &self.buckets[bucket].stored {
            let file = self.file.as_ref().expect("a block was stored in it");
            block.resize((place.end - place.start) as usize, 0);
            file.read_at(place.start, &mut block).context("read the build's temporary file")?;
            ensure!(
                xxh3_64(&block) == *checksum,
                "the build's temporary file is corrupt; check this node's disk"
            );
            visit(&block)?;
        }
        visit(&self.buckets[bucket].unfinished)
    }
}

/// The file loses its name before it gets any events, so even a crash leaves no personal data behind.
fn create_unnamed_file(disk: &dyn Disk) -> io::Result<Arc<dyn DiskFile>> {
    let _guard = FILE_NAME_LOCK.lock().expect("a panic ends the process");
    match disk.delete(FILE_NAME) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        Ok(()) | Err(_) => {}
    }
    let file = disk.create(FILE_NAME, 0)?;
    disk.delete(FILE_NAME)?;
    disk.sync_dir("")?;
    Ok(file)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::{collection::vec, prelude::*};
    use store::disk::FaultDisk;

    /// Each block has ten bytes.
    const LIMITS: ShuffleLimits =
        ShuffleLimits { memory_bytes: 10 * BUCKET_COUNT, disk_bytes: 10_000 };

    fn read_all(shuffle: &Shuffle, bucket: usize) -> anyhow::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        shuffle.read(bucket, |block| {
            bytes.extend(block);
            Ok(())
        })?;
        Ok(bytes)
    }

    proptest! {
        #[test]
        fn buckets_return_their_records_and_stay_within_their_memory(
            records in vec((0..3_usize, vec(any::<u8>(), 1..15)), 0..60),
        ) {
            let mut shuffle = Shuffle::new(Arc::new(FaultDisk::new(1)), LIMITS);
            let mut expected = vec![Vec::<u8>::new(); 3];
            for (bucket, record) in records {
                shuffle.push(bucket, &record).unwrap();
                expected[bucket].extend(record);
                prop_assert!(shuffle.buckets[bucket].unfinished.capacity() <= 10);
            }
            for (bucket, expected) in expected.into_iter().enumerate() {
                prop_assert_eq!(read_all(&shuffle, bucket).unwrap(), expected);
            }
        }
    }

    #[test]
    fn file_has_no_name_even_if_a_crash_has_left_one() {
        let disk = FaultDisk::new(1);
        disk.create(FILE_NAME, 0).unwrap();
        let mut shuffle = Shuffle::new(Arc::new(disk.clone()), LIMITS);
        shuffle.push(0, &[7; 11]).unwrap();
        assert!(disk.open(FILE_NAME).is_err());
        assert_eq!(read_all(&shuffle, 0).unwrap(), [7; 11]);
    }

    #[test]
    fn corrupt_block_is_an_error() {
        let mut shuffle = Shuffle::new(Arc::new(FaultDisk::new(1)), LIMITS);
        shuffle.push(0, &[7; 11]).unwrap();
        shuffle.file.as_ref().unwrap().write_at(3, &[8]).unwrap();
        assert!(read_all(&shuffle, 0).unwrap_err().to_string().contains("corrupt"));
    }
}
