//! Implements openraft's log interface.
//!
//! Entries that are not purged stay in memory. The group builds a snapshot every few thousand
//! entries, and members that lag further behind receive the snapshot. Writes are durable before
//! they are reported to openraft.

use super::{
    LogRecord, LogState,
    file::{DurableSnapshotIndex, LogFile, LogFileError, MissingSegments, SharedLogFile},
};
use crate::group::{
    runtime::RaftRuntime,
    types::{LogId, RaftEntry, StorageError, StorageIoError, Types, Vote},
};
use openraft::{
    AsyncRuntime as _, LogState as LogEnds, OptionalSend, RaftLogReader,
    entry::RaftPayload as _,
    raft::AppendEntriesRequest,
    storage::{LogFlushed, RaftLogStorage},
};
use parking_lot::{Mutex, RwLock};
use runtime::BlockingExecutor;
use std::{
    collections::{BTreeMap, VecDeque},
    fmt::Debug,
    io,
    ops::RangeBounds,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use store::{disk::Disk, segment::SegmentLogConfig};

/// How often a write that found no disk space is tried again.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// The log of one group on one node.
#[derive(Clone)]
pub struct RaftLog {
    view: Arc<RwLock<LogView>>,
    file: SharedLogFile,
    blocking: BlockingExecutor,
    is_stopping: Arc<AtomicBool>,
    has_missing_segments: bool,
}

/// Ends writes that wait for disk space.
#[derive(Clone)]
pub(crate) struct LogStopHandle(Arc<AtomicBool>);

impl LogStopHandle {
    /// From now on, a write without disk space fails.
    pub(crate) fn stop_waiting(&self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Reads the log's entries.
#[derive(Clone)]
pub struct LogReader {
    view: Arc<RwLock<LogView>>,
}

#[derive(Default)]
struct LogView {
    entries: BTreeMap<u64, RaftEntry>,
    state: LogState,
}

impl LogView {
    fn last(&self) -> Option<LogId> {
        self.entries.last_key_value().map(|(_, entry)| entry.log_id).or(self.state.purged)
    }
}

impl RaftLog {
    /// Opens the log in a directory of a disk, and replays it.
    pub fn open(
        disk: Arc<dyn Disk>,
        settings: SegmentLogConfig,
        durable_snapshot: DurableSnapshotIndex,
        missing_segments: MissingSegments,
        blocking: BlockingExecutor,
    ) -> Result<Self, LogFileError> {
        let (file, replayed) = LogFile::open(disk, settings, durable_snapshot, missing_segments)?;
        let view = LogView { entries: replayed.entries, state: replayed.state };
        Ok(Self {
            view: Arc::new(RwLock::new(view)),
            file: Arc::new(Mutex::new(file)),
            blocking,
            is_stopping: Arc::default(),
            has_missing_segments: replayed.has_missing_segments,
        })
    }

    /// Whether segments that the manifest lists were missing when the log was opened.
    pub(crate) const fn has_missing_segments(&self) -> bool {
        self.has_missing_segments
    }

    /// Fails if a current leader has another entry at an index that this member has committed.
    /// openraft assumes that such entries are equal, and does not compare them.
    pub(crate) fn check_committed_entries(
        &self,
        request: &AppendEntriesRequest<Types>,
    ) -> Result<(), LogFileError> {
        let view = self.view.read();
        let own_vote = view.state.vote.unwrap_or_default();
        if request.vote.leader_id < own_vote.leader_id {
            return Ok(());
        }
        let differs = |log_id: &LogId| {
            let own = view.entries.get(&log_id.index).map(|entry| entry.log_id);
            own.is_some_and(|own| own != *log_id)
                && Some(log_id.index) <= view.state.committed.map(|id| id.index)
        };
        let sent = request.entries.iter().map(|entry| entry.log_id);
        match request.prev_log_id.into_iter().chain(sent).find(differs) {
            Some(log_id) => Err(LogFileError::CommittedEntryLost(log_id.index)),
            None => Ok(()),
        }
    }

    /// The last vote of this member.
    pub(crate) fn vote(&self) -> Option<Vote> {
        self.view.read().state.vote
    }

    /// The number of voters according to the newest entry that names them, if the log has one.
    pub(crate) fn voter_count(&self) -> Option<usize> {
        let view = self.view.read();
        view.entries
            .values()
            .rev()
            .find_map(|entry| Some(entry.get_membership()?.voter_ids().count()))
    }

    /// Makes a member that was the leader of other voters start as a candidate. openraft would let it
    /// lead on in its old term, and with an older volume it would give old log ids to new entries.
    pub(crate) fn give_up_leadership(&self, node: u64) {
        let vote = &mut self.view.write().state.vote;
        if let Some(vote) = vote.as_mut().filter(|vote| vote.leader_id.node_id == node) {
            vote.committed = false;
        }
    }

    /// The last entry, including purged ones.
    pub fn last(&self) -> Option<LogId> {
        self.view.read().last()
    }

    /// The number of segments.
    #[cfg(test)]
    pub(crate) fn segment_count(&self) -> usize {
        self.file.lock().segment_count()
    }

    /// Makes records durable. While there is no disk space for a new segment, it waits: the group
    /// makes no progress on this node, but the node continues to serve what it knows.
    async fn write(&self, records: Vec<LogRecord>) -> Result<(), LogFileError> {
        let mut records = VecDeque::from(records);
        let mut is_delayed = false;
        loop {
            let file = Arc::clone(&self.file);
            let write = move || {
                let result = file.lock().write(&mut records);
                (records, result)
            };
            let (remaining, result) = self.blocking.run(write).await;
            match result {
                Err(error) if error.is_temporary() && !self.is_stopping.load(Ordering::Relaxed) => {
                    if !is_delayed {
                        tracing::error!(%error, "the raft log cannot grow; this node takes no part in the group until it can");
                    }
                    is_delayed = true;
                    RaftRuntime::sleep(RETRY_INTERVAL).await;
                    records = remaining;
                }
                result => {
                    if is_delayed && result.is_ok() {
                        tracing::info!("the raft log can grow again");
                    }
                    return result;
                }
            }
        }
    }

    /// Returns a handle that ends writes that wait for disk space, so that the group can stop.
    pub(crate) fn stop_handle(&self) -> LogStopHandle {
        LogStopHandle(Arc::clone(&self.is_stopping))
    }
}

impl RaftLogReader<Types> for LogReader {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<RaftEntry>, StorageError> {
        Ok(self.view.read().entries.range(range).map(|(_, entry)| entry.clone()).collect())
    }
}

impl RaftLogReader<Types> for RaftLog {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<RaftEntry>, StorageError> {
        Ok(self.view.read().entries.range(range).map(|(_, entry)| entry.clone()).collect())
    }
}

impl RaftLogStorage<Types> for RaftLog {
    type LogReader = LogReader;

    async fn get_log_state(&mut self) -> Result<LogEnds<Types>, StorageError> {
        let view = self.view.read();
        Ok(LogEnds { last_purged_log_id: view.state.purged, last_log_id: view.last() })
    }

    async fn get_log_reader(&mut self) -> Self::LogReader {
        LogReader { view: Arc::clone(&self.view) }
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), StorageError> {
        self.write(vec![LogRecord::Vote(*vote)])
            .await
            .map_err(|error| StorageIoError::write_vote(&error))?;
        self.view.write().state.vote = Some(*vote);
        Ok(())
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, StorageError> {
        Ok(self.view.read().state.vote)
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), StorageError> {
        let Some(committed) = committed else {
            return Ok(());
        };
        // This lets a region that starts without a quorum serve the state that it knew to be
        // committed.
        self.write(vec![LogRecord::Committed(committed)])
            .await
            .map_err(|error| StorageIoError::write_logs(&error))?;
        self.view.write().state.committed = Some(committed);
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, StorageError> {
        let view = self.view.read();
        Ok(view.state.committed.min(view.last()))
    }

    async fn append<I>(
        &mut self,
        entries: I,
        callback: LogFlushed<Types>,
    ) -> Result<(), StorageError>
    where
        I: IntoIterator<Item = RaftEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<RaftEntry> = entries.into_iter().collect();
        let records = entries.iter().cloned().map(LogRecord::Entry).collect();
        self.view
            .write()
            .entries
            .extend(entries.into_iter().map(|entry| (entry.log_id.index, entry)));
        match self.write(records).await {
            Ok(()) => {
                callback.log_io_completed(Ok(()));
                Ok(())
            }
            Err(error) => {
                callback.log_io_completed(Err(io::Error::other(error.to_string())));
                Err(StorageIoError::write_logs(&error).into())
            }
        }
    }

    async fn truncate(&mut self, log_id: LogId) -> Result<(), StorageError> {
        self.write(vec![LogRecord::Truncate(log_id.index)])
            .await
            .map_err(|error| StorageIoError::write_logs(&error))?;
        self.view.write().entries.split_off(&log_id.index);
        Ok(())
    }

    async fn purge(&mut self, log_id: LogId) -> Result<(), StorageError> {
        self.write(vec![LogRecord::Purge(log_id)])
            .await
            .map_err(|error| StorageIoError::write_logs(&error))?;
        let state = {
            let mut view = self.view.write();
            view.state.purged = Some(log_id);
            view.entries = view.entries.split_off(&(log_id.index + 1));
            view.state
        };
        let file = Arc::clone(&self.file);
        let result = self.blocking.run(move || file.lock().delete_purged_segments(state)).await;
        result.map_err(|error| StorageIoError::write_logs(&error).into())
    }
}
