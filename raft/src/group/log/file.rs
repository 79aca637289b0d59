//! The files of the log: appends and syncs records, replays them when the group starts, and deletes
//! old segments.
//!
//! A segment is deleted once a durable snapshot file covers all its entries. The vote and the log
//! positions in it are written again first. Corruption of the log is final, and so is a lost end: a
//! vote or an entry that this node acknowledged may be lost, so the node must not participate any more.

use super::{LogRecord, LogRecordError, LogState, end_marker::EndMarker};
use crate::group::{REPLACE_ADVICE, types::RaftEntry};
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, VecDeque},
    io,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};
use store::{
    disk::{Disk, is_resource_exhausted},
    segment::{
        GroupAppendError, LogOpenError, ScannedGroup, Segment, SegmentLogConfig, SegmentLogWriter,
        SegmentWriteError, WriteGroup,
    },
};

/// The index up to which a snapshot file is durable; 0 if there is none. The writer of snapshots
/// raises it, and the log deletes segments behind it.
#[derive(Debug, Clone, Default)]
pub struct DurableSnapshotIndex(Arc<AtomicU64>);

/// What to do if the log has lost its end together with whole segment files.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MissingSegments {
    /// No other node has the entries.
    Refuse,
    /// The member asks other nodes before it votes or leads, as it does for an older volume.
    Refetch,
}

/// Why the log cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum LogFileError {
    /// The files cannot be opened.
    #[error("open the raft log: {0}")]
    Open(#[from] LogOpenError),
    /// A record cannot be decoded.
    #[error("read the raft log: {0}")]
    Record(#[from] LogRecordError),
    /// A durable record is corrupt or missing.
    #[error(
        "the raft log in {directory} is corrupt (damaged places: {count}) and may have lost votes or entries that this node \
         acknowledged; {REPLACE_ADVICE}"
    )]
    Damaged {
        /// The log's directory.
        directory: String,
        /// The number of corrupt places.
        count: usize,
    },
    /// The newest durable records are missing.
    #[error(
        "the raft log in {directory} was cut short (lost records: {count}) and has lost votes or entries that this node \
         acknowledged; {REPLACE_ADVICE}"
    )]
    CutShort {
        /// The log's directory.
        directory: String,
        /// The least number of lost records.
        count: u64,
    },
    /// The file that marks the log's end cannot be used.
    #[error("check the end of the raft log: {0}")]
    EndMarker(#[source] io::Error),
    /// An entry is missing.
    #[error("the raft log has entry {found} where {expected} should follow; {REPLACE_ADVICE}")]
    MissingEntry {
        /// The expected index.
        expected: u64,
        /// The index found.
        found: u64,
    },
    /// The leader has another entry at an index that this member has committed.
    #[error(
        "the leader lacks entry {0} of the raft log, which this node has committed: a voter was started from an older \
         volume while this node was down; {REPLACE_ADVICE}"
    )]
    CommittedEntryLost(u64),
    /// A record was rejected.
    #[error("append to the raft log: {0}")]
    Append(#[from] GroupAppendError),
    /// A write or sync failed. The log cannot be used after that.
    #[error("write the raft log: {0}")]
    Write(#[from] SegmentWriteError),
}

impl LogFileError {
    /// Whether the same write can succeed later: no file could be created for a new segment, because
    /// the disk is full or the process has too many files open.
    pub(super) fn is_temporary(&self) -> bool {
        matches!(self, Self::Append(GroupAppendError::NoFile(error)) if is_resource_exhausted(error))
    }
}

/// The result of replaying the files.
#[derive(Debug, Default)]
pub(super) struct RaftLogReplay {
    pub(super) state: LogState,
    pub(super) entries: BTreeMap<u64, RaftEntry>,
    pub(super) has_missing_segments: bool,
}

/// The writer, and the state needed to delete old segments.
pub(super) struct LogFile {
    writer: SegmentLogWriter,
    end_marker: EndMarker,
    durable_snapshot: DurableSnapshotIndex,
    /// The segments, oldest first, each with the highest index of its entries. The last segment is
    /// being written.
    segments: VecDeque<(Arc<Segment>, u64)>,
}

impl DurableSnapshotIndex {
    /// Records that a durable snapshot file covers everything up to `index`.
    pub fn raise(&self, index: u64) {
        self.0.fetch_max(index, Ordering::AcqRel);
    }

    /// The index up to which a durable snapshot file covers everything.
    pub fn index(&self) -> u64 {
        self.0.load(Ordering::Acquire)
    }
}

impl LogFile {
    pub(super) fn open(
        disk: Arc<dyn Disk>,
        settings: SegmentLogConfig,
        durable_snapshot: DurableSnapshotIndex,
        missing_segments: MissingSegments,
    ) -> Result<(Self, RaftLogReplay), LogFileError> {
        let directory = settings.directory.clone();
        let mut end_marker = EndMarker::new(Arc::clone(&disk), &directory);
        let settings = SegmentLogConfig { payload_crc: true, ..settings };
        let mut groups: Vec<(Arc<Segment>, WriteGroup)> = Vec::new();
        let mut damaged_groups = 0;
        let opened =
            SegmentLogWriter::open(disk, settings, &|_| true, &mut |scanned| match scanned {
                ScannedGroup::Group(segment, group) => groups.push((Arc::clone(segment), group)),
                ScannedGroup::Damaged(..) => damaged_groups += 1,
            })?;
        let count = damaged_groups.max(opened.corrupt_ranges.len());
        if count > 0 {
            return Err(LogFileError::Damaged { directory, count });
        }
        let has_missing_segments = opened.writer.directory().has_missing_segments();
        let last_record = opened.writer.last_group();
        let marked_record = end_marker.read().map_err(LogFileError::EndMarker)?;
        if marked_record > last_record {
            if !has_missing_segments || missing_segments == MissingSegments::Refuse {
                return Err(LogFileError::CutShort {
                    directory,
                    count: marked_record - last_record,
                });
            }
            end_marker.reset(last_record).map_err(LogFileError::EndMarker)?;
        }
        if has_missing_segments {
            tracing::error!(
                directory,
                "segments of the raft log are missing; this node gets their entries from the other voters, \
                 and if there are none, the files must be put back"
            );
        }
        let mut replayed = RaftLogReplay { has_missing_segments, ..RaftLogReplay::default() };
        let mut highest: BTreeMap<u64, u64> = BTreeMap::new();
        for (segment, write_group) in &groups {
            let record = LogRecord::decode(write_group.payload())?;
            if let LogRecord::Entry(entry) = &record {
                let index = highest.entry(segment_id(segment)).or_default();
                *index = (*index).max(entry.log_id.index);
            }
            replayed.apply(record)?;
        }
        drop(groups);
        let segments = opened.segments.into_iter().map(|(segment, _)| {
            let index = highest.get(&segment_id(&segment)).copied().unwrap_or(0);
            (segment, index)
        });
        Ok((
            Self {
                segments: segments.collect(),
                writer: opened.writer,
                end_marker,
                durable_snapshot,
            },
            replayed,
        ))
    }

    /// Appends records and makes them durable. Removes each record that was appended from
    /// `records`, so that the caller can try again with the others if there is no disk space.
    pub(super) fn write(&mut self, records: &mut VecDeque<LogRecord>) -> Result<(), LogFileError> {
        while let Some(record) = records.front() {
            self.append(record)?;
            records.pop_front();
        }
        self.writer.write_and_sync()?;
        self.end_marker.advance(self.writer.synced_through());
        self.reserve_segment();
        Ok(())
    }

    /// Creates a spare file for the next segment unless there is one, so that the log can grow while
    /// something else fills the disk.
    fn reserve_segment(&self) {
        let directory = self.writer.directory();
        let segment_bytes = directory.settings().segment_bytes;
        let free_bytes = || {
            let capacity = directory.disk().capacity();
            capacity.map_or(0, |capacity| capacity.free_bytes)
        };
        // Without enough space, the attempt would use up the rest of the disk for a moment.
        if directory.spare_count() == 0
            && free_bytes() >= 2 * segment_bytes
            && let Err(error) = directory.prepare_spare()
        {
            tracing::debug!(%error, "no spare segment of the raft log could be created");
        }
    }

    fn append(&mut self, record: &LogRecord) -> Result<(), LogFileError> {
        let location = self.writer.append(b"", &[&record.encode()], 1)?;
        let index = if let LogRecord::Entry(entry) = record { entry.log_id.index } else { 0 };
        match self.segments.back_mut() {
            Some((segment, highest)) if Arc::ptr_eq(segment, &location.segment) => {
                *highest = index.max(*highest);
            }
            Some(_) | None => self.segments.push_back((location.segment, index)),
        }
        Ok(())
    }

    /// Deletes the oldest segments whose entries are purged and covered by a durable snapshot file.
    pub(super) fn delete_purged_segments(&mut self, state: LogState) -> Result<(), LogFileError> {
        let purged = state.purged.map_or(0, |log_id| log_id.index);
        let covered = purged.min(self.durable_snapshot.index());
        let is_covered = |(_, highest): &(Arc<Segment>, u64)| *highest <= covered;
        let last = self.segments.len().saturating_sub(1);
        let count =
            self.segments.iter().take(last).take_while(|segment| is_covered(segment)).count();
        if count == 0 || covered == 0 {
            return Ok(());
        }
        // The deleted segments may contain the latest vote and the purge and commit positions.
        match self.write(&mut VecDeque::from([LogRecord::State(state)])) {
            // The next purge tries again.
            Err(error) if error.is_temporary() => return Ok(()),
            written => written?,
        }
        for _ in 0..count {
            if let Some((segment, _)) = self.segments.pop_front() {
                let directory = Arc::clone(self.writer.directory());
                directory.remove_segment(segment).map_err(|error| SegmentWriteError::Disk {
                    operation: "deleting an old segment of the raft log",
                    error,
                })?;
            }
        }
        Ok(())
    }

    /// The number of segments.
    #[cfg(test)]
    pub(super) fn segment_count(&self) -> usize {
        self.segments.len()
    }
}

fn segment_id(segment: &Segment) -> u64 {
    segment.id.0
}

impl RaftLogReplay {
    fn apply(&mut self, record: LogRecord) -> Result<(), LogFileError> {
        match record {
            LogRecord::Vote(vote) => self.state.vote = Some(vote),
            LogRecord::Committed(log_id) => self.state.committed = Some(log_id),
            LogRecord::State(state) => {
                self.state = state;
                self.drop_purged();
            }
            LogRecord::Purge(log_id) => {
                self.state.purged = Some(log_id);
                self.drop_purged();
            }
            LogRecord::Truncate(index) => {
                self.entries.split_off(&index);
            }
            LogRecord::Entry(entry) => self.append(entry)?,
        }
        Ok(())
    }

    fn append(&mut self, entry: RaftEntry) -> Result<(), LogFileError> {
        let found = entry.log_id.index;
        // The first retained entry may have any index; each later one must follow its predecessor.
        let last = self.entries.last_key_value();
        let expected = last.map_or(found, |(last, _)| last.saturating_add(1));
        if found != expected {
            return Err(LogFileError::MissingEntry { expected, found });
        }
        self.entries.insert(found, entry);
        Ok(())
    }

    fn drop_purged(&mut self) {
        if let Some(purged) = self.state.purged {
            let next = purged.index.checked_add(1);
            self.entries = next.map_or_else(BTreeMap::new, |next| self.entries.split_off(&next));
        }
    }
}

/// The log file behind a lock. openraft writes one request at a time, and readers do not use the
/// file.
pub(super) type SharedLogFile = Arc<Mutex<LogFile>>;
