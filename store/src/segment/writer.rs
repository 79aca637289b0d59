//! The only writer of a log. Appending encodes groups in memory. A batch of groups is then written
//! and synced independently, by the same thread or by another one.

use super::{
    FILE_HEADER_BYTES, GroupAppendError, Segment, SegmentDirectory, SegmentHeader, SegmentId,
    SegmentKind, SegmentWriteError, group,
};
use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

#[derive(Debug)]
pub struct SegmentLogWriter {
    directory: Arc<SegmentDirectory>,
    current: Option<Arc<Segment>>,
    /// The offset of the next group in the current segment. Before the first segment was started,
    /// the end of the last segment that an earlier process wrote.
    end: u64,
    previous: SegmentId,
    next_group: u64,
    synced_through: u64,
    queued_ops: Vec<WriteOp>,
    poisoned: Arc<AtomicBool>,
}

/// Groups that are to be written to the disk. Batches must be written and synced in the order in
/// which they were taken, and each must be written before it is synced. Dropping an unfinished
/// batch poisons the log.
#[derive(Debug)]
pub struct SegmentWriteBatch {
    directory: Arc<SegmentDirectory>,
    ops: Vec<WriteOp>,
    last_segment: Option<Arc<Segment>>,
    /// The segments that the batch has started. The manifest lists them once they are durable.
    started_segments: Vec<SegmentId>,
    bytes: u64,
    last_group: u64,
    poisoned: Arc<AtomicBool>,
    is_finished: bool,
}

/// The location of an appended group.
#[derive(Debug, Clone)]
pub struct WriteGroupLocation {
    pub segment: Arc<Segment>,
    /// The offset of the group in the segment's file.
    pub offset: u64,
    /// The offset of its payload in the file.
    pub payload_offset: u64,
    pub number: u64,
}

/// Proves that the log is durable up to a group. Pass it to [`SegmentLogWriter::note_synced`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SyncReceipt {
    pub last_group: u64,
}

#[derive(Debug)]
enum WriteOp {
    Start {
        segment: Arc<Segment>,
        spare: String,
        previous: Option<Arc<Segment>>,
    },
    /// Groups that follow each other in one segment.
    Write {
        segment: Arc<Segment>,
        offset: u64,
        groups: Vec<Vec<u8>>,
    },
}

impl SegmentLogWriter {
    /// A writer that continues after the segment `previous`, which ends at `end`.
    pub(super) fn new(
        directory: Arc<SegmentDirectory>,
        previous: SegmentId,
        end: u64,
        next_group: u64,
    ) -> Self {
        Self {
            directory,
            current: None,
            end,
            previous,
            next_group,
            synced_through: next_group - 1,
            queued_ops: Vec::new(),
            poisoned: Arc::default(),
        }
    }

    /// The directory, which manages spare files and deletes segments.
    pub fn directory(&self) -> &Arc<SegmentDirectory> {
        &self.directory
    }

    /// The number of the last appended group; 0 if there is none.
    pub fn last_group(&self) -> u64 {
        self.next_group - 1
    }

    /// The last group that is known to be durable.
    pub fn synced_through(&self) -> u64 {
        self.synced_through
    }

    /// Whether a write or sync failed.
    pub fn has_failed(&self) -> bool {
        self.poisoned.load(Ordering::Acquire)
    }

    /// The segment that new groups are appended to, and its current end.
    pub fn current(&self) -> Option<(&Arc<Segment>, u64)> {
        self.current.as_ref().map(|segment| (segment, self.end))
    }

    /// Whether a group of this size would start a new segment.
    pub fn would_start_segment(&self, prefix_bytes: usize, payload_bytes: usize) -> bool {
        let bytes = group::encoded_bytes(prefix_bytes, payload_bytes);
        self.current.as_ref().is_none_or(|segment| self.end + bytes > segment.size_bytes())
    }

    /// Appends a group to the queue. Its payload is the concatenation of the parts.
    pub fn append(
        &mut self,
        prefix: &[u8],
        payload: &[&[u8]],
        entries: u32,
    ) -> Result<WriteGroupLocation, GroupAppendError> {
        if self.has_failed() {
            return Err(GroupAppendError::EarlierWriteFailed);
        }
        let payload_bytes = payload.iter().map(|part| part.len()).sum();
        let bytes = group::encoded_bytes(prefix.len(), payload_bytes);
        let segment_bytes = self.directory.settings.segment_bytes;
        if bytes + FILE_HEADER_BYTES > segment_bytes {
            return Err(GroupAppendError::TooLarge { bytes, segment_bytes });
        }
        self.directory.note_segment_end(self.end + bytes);
        if self.would_start_segment(prefix.len(), payload_bytes) {
            self.start_segment_for(bytes)?;
        }
        let segment = Arc::clone(
            self.current.as_ref().expect("a segment was started above if there was none"),
        );
        let offset = self.end;
        let number = self.next_group;
        let with_crc = self.directory.settings.payload_crc;
        let encoded = group::encode(
            segment.id,
            number,
            self.synced_through,
            prefix,
            payload,
            entries,
            with_crc,
        );
        self.end += encoded.len() as u64;
        self.next_group += 1;
        let payload_offset = offset + bytes - proto::codec::align16(payload_bytes) as u64;
        match self.queued_ops.last_mut() {
            Some(WriteOp::Write { groups, .. }) => groups.push(encoded),
            Some(WriteOp::Start { .. }) | None => self.queued_ops.push(WriteOp::Write {
                segment: Arc::clone(&segment),
                offset,
                groups: vec![encoded],
            }),
        }
        Ok(WriteGroupLocation { segment, offset, payload_offset, number })
    }

    /// Starts a new segment that holds groups of these sizes, each given as that of its prefix and of its payload.
    pub fn start_segment_for_groups(
        &mut self,
        groups: impl Iterator<Item = (usize, usize)>,
    ) -> Result<(), GroupAppendError> {
        let bytes: u64 =
            groups.map(|(prefix, payload)| group::encoded_bytes(prefix, payload)).sum();
        let segment_bytes = self.directory.settings.segment_bytes;
        if bytes + FILE_HEADER_BYTES > segment_bytes {
            return Err(GroupAppendError::TooLarge { bytes, segment_bytes });
        }
        self.start_segment_for(bytes)
    }

    fn start_segment_for(&mut self, group_bytes: u64) -> Result<(), GroupAppendError> {
        if self.has_failed() {
            return Err(GroupAppendError::EarlierWriteFailed);
        }
        let (spare, size_bytes) = self
            .directory
            .take_spare(FILE_HEADER_BYTES + group_bytes)
            .map_err(GroupAppendError::NoFile)?;
        let id = self.directory.next_id();
        let header = SegmentHeader {
            kind: SegmentKind::Log,
            id,
            previous: self.previous,
            previous_end: self.end,
            first_group: self.next_group,
            created_after_group: self.next_group - 1,
            owner: self.directory.owner(),
        };
        let path = self.directory.path(id, "log");
        let segment = Arc::new(Segment::new_unwritten(header, path, size_bytes));
        let previous = self.current.replace(Arc::clone(&segment));
        self.queued_ops.push(WriteOp::Start { segment, spare, previous });
        self.previous = id;
        self.end = FILE_HEADER_BYTES;
        Ok(())
    }

    /// Takes the groups that were appended since the last batch, for another thread to write.
    pub fn take_batch(&mut self) -> SegmentWriteBatch {
        let ops = std::mem::take(&mut self.queued_ops);
        let bytes = ops.iter().map(|op| match op {
            WriteOp::Start { .. } => 0,
            WriteOp::Write { groups, .. } => groups.iter().map(|group| group.len() as u64).sum(),
        });
        let started_segments = ops.iter().filter_map(|op| match op {
            WriteOp::Start { segment, .. } => Some(segment.id),
            WriteOp::Write { .. } => None,
        });
        SegmentWriteBatch {
            started_segments: started_segments.collect(),
            bytes: bytes.sum(),
            is_finished: ops.is_empty(),
            directory: Arc::clone(&self.directory),
            ops,
            last_segment: self.current.clone(),
            last_group: self.last_group(),
            poisoned: Arc::clone(&self.poisoned),
        }
    }

    /// Records that a batch was synced.
    pub fn note_synced(&mut self, synced: SyncReceipt) {
        self.synced_through = self.synced_through.max(synced.last_group);
    }

    /// Writes and syncs all appended groups.
    pub fn write_and_sync(&mut self) -> Result<SyncReceipt, SegmentWriteError> {
        let mut batch = self.take_batch();
        batch.write()?;
        let synced = batch.sync()?;
        self.note_synced(synced);
        Ok(synced)
    }
}

impl SegmentWriteBatch {
    /// Whether there is nothing to write and sync.
    pub fn is_empty(&self) -> bool {
        self.is_finished
    }

    /// The number of the last group in the batch.
    pub fn last_group(&self) -> u64 {
        self.last_group
    }

    /// Writes all groups. They can be read after that, but a power loss may destroy them.
    pub fn write(&mut self) -> Result<(), SegmentWriteError> {
        self.check_not_poisoned()?;
        for op in std::mem::take(&mut self.ops) {
            self.execute(op)?;
        }
        Ok(())
    }

    /// The size of the batch's groups, and of the batches merged into it, in bytes.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Merges an earlier batch into this one. Both must be written. Syncing this batch makes the
    /// earlier one durable too: each segment is synced before the next one begins, and syncing the
    /// last one covers all its groups.
    pub fn merge(&mut self, mut earlier: Self) {
        debug_assert!(
            self.ops.is_empty() && earlier.ops.is_empty() && earlier.last_group <= self.last_group,
            "batches are written in order before they are merged"
        );
        self.bytes += earlier.bytes;
        self.started_segments.append(&mut earlier.started_segments);
        earlier.is_finished = true;
    }

    /// Makes the written groups durable.
    pub fn sync(mut self) -> Result<SyncReceipt, SegmentWriteError> {
        self.check_not_poisoned()?;
        debug_assert!(self.ops.is_empty(), "a batch is written before it is synced");
        if let Some(last) = self.last_segment.clone() {
            self.poison_on_error("syncing a segment", sync(&last))?;
        }
        for id in &self.started_segments {
            // A store begins each segment with the states of its shards, which record what they lost.
            let manifest = &self.directory.manifest;
            let updated = manifest.add(*id).and_then(|()| manifest.remove_missing());
            self.poison_on_error("updating the manifest", updated)?;
        }
        self.directory.note_sync(self.bytes);
        self.is_finished = true;
        Ok(SyncReceipt { last_group: self.last_group })
    }

    fn execute(&self, op: WriteOp) -> Result<(), SegmentWriteError> {
        match op {
            WriteOp::Start { segment, spare, previous } => {
                // The new header records where the old segment ends, so that segment must be
                // durable first.
                if let Some(previous) = previous {
                    self.poison_on_error("syncing a segment", sync(&previous))?;
                }
                self.poison_on_error(
                    "starting a segment",
                    self.create_segment_file(&segment, &spare),
                )
            }
            WriteOp::Write { segment, offset, groups } => {
                let written = segment.file().and_then(|file| file.write_pieces_at(offset, &groups));
                self.poison_on_error("writing a group", written)
            }
        }
    }

    fn create_segment_file(&self, segment: &Segment, spare: &str) -> io::Result<()> {
        let disk = &self.directory.disk;
        disk.rename(spare, segment.path())?;
        self.directory.sync()?;
        let file = disk.open(segment.path())?;
        file.write_at(0, &segment.header.encode())?;
        segment.set_file(file);
        Ok(())
    }

    fn check_not_poisoned(&self) -> Result<(), SegmentWriteError> {
        if self.poisoned.load(Ordering::Acquire) {
            Err(SegmentWriteError::EarlierWriteFailed)
        } else {
            Ok(())
        }
    }

    fn poison_on_error(
        &self,
        operation: &'static str,
        result: io::Result<()>,
    ) -> Result<(), SegmentWriteError> {
        result.map_err(|error| {
            self.poisoned.store(true, Ordering::Release);
            SegmentWriteError::Disk { operation, error }
        })
    }
}

impl Drop for SegmentWriteBatch {
    fn drop(&mut self) {
        if !self.is_finished {
            self.poisoned.store(true, Ordering::Release);
        }
    }
}

fn sync(segment: &Segment) -> io::Result<()> {
    segment.file()?.sync()
}
