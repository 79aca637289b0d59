//! Saves the progress of a load on disk, so that the same command continues an interrupted load.
//!
//! A batch is recorded with its request id before it is sent, and again when it is answered. The
//! next run sends batches without an answer again: with the same request id while the cluster
//! remembers it, and with a new one later. Even then the result is the same, because every row
//! keeps its event time.

use super::rejects_file::RejectCounts;
use crate::time_zone::DeclaredZone;
use proto::{limits::REQUEST_ID_WINDOW, request::RequestId};
use serde::{Deserialize, Serialize};
use std::{
    fs::{self, File},
    io::{self, Read, Write as _},
    path::{Path, PathBuf},
};
use xxhash_rust::xxh3::Xxh3;

const VERSION: u32 = 1;
/// How much of a file is read at once to hash it.
const HASHED_BYTES: usize = 1 << 20;
/// Near the end of the deduplication window, an id could expire before the request arrives, so it
/// is not reused.
const ID_MARGIN_MILLIS: u64 = 60_000;

/// Identifies a load. Two runs with the same identity are the same load.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoadIdentity {
    pub cluster: String,
    pub project: String,
    /// The view as it was named in the command.
    pub view: String,
    /// The revision that created the view. A new view of the same name is another one.
    pub view_revision: u64,
    pub file_bytes: u64,
    /// A hash of the file.
    pub fingerprint: String,
    /// The options that affect how rows are read.
    pub options: String,
}

/// The progress of one load.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoadState {
    version: u32,
    pub identity: LoadIdentity,
    /// The event time of rows that have none: the start of the first run.
    pub event_time_micros: i64,
    /// The region for which features with `combine` are counted. It stays the same if the load
    /// continues through the gateway of another region, which would count rows twice otherwise.
    #[serde(default)]
    pub value_region: String,
    /// The zone in which the runs so far have read times without one. Releases that did not store
    /// it read them as UTC.
    #[serde(default = "utc")]
    time_zone: Option<String>,
    /// All rows up to this one are completed.
    pub done: u64,
    /// The batches that were sent after row `done`.
    pub batches: Vec<SentBatch>,
    /// The number of requests so far. A backfill numbers them, so that later rows win.
    #[serde(default)]
    pub request_count: u64,
    /// The length of the rejects file after the completed rows.
    pub rejects_bytes: u64,
    /// The outcomes of the completed rows.
    pub counts: RowCounts,
    /// The reasons of the rejected rows.
    pub reject_counts: RejectCounts,
}

fn utc() -> Option<String> {
    Some("UTC".to_owned())
}

/// A batch that was sent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SentBatch {
    /// The number of its last row in the file.
    pub last: u64,
    #[serde(with = "as_text")]
    pub request_id: RequestId,
    /// Whether the cluster answered it.
    pub answered: bool,
}

/// The outcomes of rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct RowCounts {
    /// Rows that are durable.
    pub accepted: u64,
    /// Accepted rows that had no effect, because a newer event was stored already.
    pub superseded: u64,
    /// Values that lost to newer ones, also in rows that changed other values.
    #[serde(default)]
    pub superseded_values: u64,
    /// The latest event time that superseded a row, in microseconds since 1970.
    #[serde(default)]
    pub superseded_by_us: Option<i64>,
    /// Accepted rows that are too old to be served.
    pub expired: u64,
    /// Accepted rows that were dropped, because an erasure blocks their keys.
    #[serde(default)]
    pub erased: u64,
    /// Rows that were rejected.
    pub rejected: u64,
}

impl std::ops::Add for RowCounts {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self {
            accepted: self.accepted + other.accepted,
            superseded: self.superseded + other.superseded,
            superseded_values: self.superseded_values + other.superseded_values,
            superseded_by_us: self.superseded_by_us.max(other.superseded_by_us),
            expired: self.expired + other.expired,
            erased: self.erased + other.erased,
            rejected: self.rejected + other.rejected,
        }
    }
}

/// The state file cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum LoadStateError {
    /// It cannot be read or written.
    #[error("cannot read or write the load's progress in {}: {cause}; choose another file with --state FILE", path.display())]
    Io { path: PathBuf, cause: io::Error },
    /// It is not a state file, or it was written by a newer version.
    #[error("{} does not contain progress that this version can read; start again with --restart", .0.display())]
    Unreadable(PathBuf),
    /// The same file would be stored with the times of two zones.
    #[error(
        "an earlier run began this load in the time zone {0}; continue it with --time-zone {0}, or \
         start again with --restart, which leaves the rows that were written with the earlier times"
    )]
    OtherZone(String),
}

impl LoadState {
    /// The state at the start of a load.
    pub fn begin(identity: LoadIdentity, value_region: String, event_time_micros: i64) -> Self {
        Self {
            version: VERSION,
            identity,
            event_time_micros,
            value_region,
            time_zone: None,
            done: 0,
            batches: Vec::new(),
            request_count: 0,
            rejects_bytes: 0,
            counts: RowCounts::default(),
            reject_counts: RejectCounts::default(),
        }
    }

    /// Reads the state of an earlier run. `None` if there is none, or if it belongs to another load,
    /// such as that of another file, or into a view that was removed and created again.
    pub fn read(path: &Path, identity: &LoadIdentity) -> Result<Option<Self>, LoadStateError> {
        let text = match fs::read(path) {
            Ok(text) => text,
            Err(cause) if cause.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(cause) => return Err(io_error(path, cause)),
        };
        let unreadable = || LoadStateError::Unreadable(path.to_owned());
        let state: Self = serde_json::from_slice(&text).map_err(|_| unreadable())?;
        if state.version != VERSION {
            return Err(unreadable());
        }
        Ok(Some(state).filter(|state| state.identity == *identity))
    }

    /// Records the zone of this run, which must be that of the earlier runs. A run without a zone
    /// agrees with any, because it stops at the first time that needs one.
    pub fn keep_zone(&mut self, zone: &DeclaredZone) -> Result<(), LoadStateError> {
        let Some(name) = zone.name() else {
            return Ok(());
        };
        match self.time_zone.get_or_insert_with(|| name.to_owned()) {
            earlier if earlier == name => Ok(()),
            earlier => Err(LoadStateError::OtherZone(earlier.clone())),
        }
    }

    /// Replaces the file atomically, so that a crash or a power loss leaves either the old state or
    /// the new one.
    pub fn write(&self, path: &Path) -> Result<(), LoadStateError> {
        let text = serde_json::to_vec(self).expect("a state is plain data");
        let mut new_path = path.as_os_str().to_owned();
        new_path.push(".new");
        let replace = || {
            let mut file = File::create(&new_path)?;
            file.write_all(&text)?;
            file.sync_all()?;
            fs::rename(&new_path, path)?;
            let folder = path.parent().filter(|folder| !folder.as_os_str().is_empty());
            File::open(folder.unwrap_or(Path::new(".")))?.sync_all()
        };
        replace().map_err(|cause| io_error(path, cause))
    }

    /// Records a batch that is about to be sent.
    pub fn record_sent(&mut self, last_row: u64, request_id: RequestId) {
        match self.batches.iter_mut().find(|batch| batch.last == last_row) {
            Some(batch) => batch.request_id = request_id,
            None => self.batches.push(SentBatch { last: last_row, request_id, answered: false }),
        }
    }

    /// Records the outcome of a batch. Then `done` advances over all batches that are answered
    /// without a gap.
    pub fn record_answered(&mut self, last_row: u64, counts: RowCounts) {
        self.counts = self.counts + counts;
        if let Some(batch) = self.batches.iter_mut().find(|batch| batch.last == last_row) {
            batch.answered = true;
        }
        while self.batches.first().is_some_and(|batch| batch.answered) {
            self.done = self.batches.remove(0).last;
        }
    }
}

impl SentBatch {
    /// The request id, if the cluster still remembers it at `now_millis`.
    pub fn usable_id(&self, now_millis: u64) -> Option<RequestId> {
        let window =
            u64::try_from(REQUEST_ID_WINDOW.as_millis()).expect("the window fits into a u64");
        let end = self.request_id.issued_millis() + window - ID_MARGIN_MILLIS;
        (now_millis < end).then_some(self.request_id)
    }
}

/// The size of a file, and a hash of all its bytes: somebody may have corrected a row since the
/// load was interrupted.
pub fn fingerprint(path: &Path) -> io::Result<(u64, String)> {
    let mut file = File::open(path)?;
    let mut hasher = Xxh3::new();
    let mut buffer = vec![0; HASHED_BYTES];
    let mut size = 0;
    loop {
        let length = file.read(&mut buffer)?;
        if length == 0 {
            return Ok((size, format!("{:016x}", hasher.digest())));
        }
        hasher.update(&buffer[..length]);
        size += length as u64;
    }
}

/// Removes the state file of a complete load, if it exists.
pub fn remove(path: &Path) -> Result<(), LoadStateError> {
    match fs::remove_file(path) {
        Err(cause) if cause.kind() != io::ErrorKind::NotFound => Err(io_error(path, cause)),
        _ => Ok(()),
    }
}

fn io_error(path: &Path, cause: io::Error) -> LoadStateError {
    LoadStateError::Io { path: path.to_owned(), cause }
}

/// Stores a request id as text, which is the form that people see.
mod as_text {
    use proto::request::RequestId;
    use serde::{Deserialize, Deserializer, Serializer, de::Error};

    pub(super) fn serialize<S: Serializer>(
        id: &RequestId,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        serializer.collect_str(id)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<RequestId, D::Error> {
        let text = String::deserialize(deserializer)?;
        text.parse().map_err(D::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn identity() -> LoadIdentity {
        LoadIdentity {
            cluster: "c".to_owned(),
            project: "shop".to_owned(),
            view: "v".to_owned(),
            view_revision: 1,
            file_bytes: 10,
            fingerprint: "f".to_owned(),
            options: String::new(),
        }
    }

    fn accepted(rows: u64) -> RowCounts {
        RowCounts { accepted: rows, ..RowCounts::default() }
    }

    #[test]
    fn done_advances_over_answered_batches_without_a_gap() {
        let mut state = LoadState::begin(identity(), "eu".into(), 0);
        for last in [10, 20, 30] {
            state.record_sent(last, RequestId::from_parts(1, u128::from(last)));
        }
        state.record_answered(20, accepted(10));
        assert_eq!((state.done, state.batches.len()), (0, 3));
        state.record_answered(10, accepted(9));
        assert_eq!((state.done, state.batches.len()), (20, 1));
        assert_eq!(state.counts.accepted, 19);
    }

    #[test]
    fn state_is_read_back_only_by_the_same_load() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("state");
        assert_eq!(LoadState::read(&path, &identity()).unwrap(), None);
        let mut state = LoadState::begin(identity(), String::new(), 7);
        state.record_sent(10, RequestId::from_parts(1_795_000_000_123, 5));
        state.write(&path).unwrap();
        assert_eq!(LoadState::read(&path, &identity()).unwrap(), Some(state));

        let other_file = LoadIdentity { fingerprint: "g".to_owned(), ..identity() };
        let view_created_again = LoadIdentity { view_revision: 2, ..identity() };
        for other in [other_file, view_created_again] {
            assert_eq!(LoadState::read(&path, &other).unwrap(), None);
        }
        fs::write(&path, "{}").unwrap();
        let message = LoadState::read(&path, &identity()).unwrap_err().to_string();
        assert!(message.ends_with("start again with --restart"), "{message}");
    }

    #[test]
    fn file_with_a_corrected_row_is_another_file() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("rows.csv");
        let mut bytes = vec![b'1'; 3 * HASHED_BYTES];
        fs::write(&path, &bytes).unwrap();
        let (size, hash) = fingerprint(&path).unwrap();
        assert_eq!(size, bytes.len() as u64);
        assert_eq!(fingerprint(&path).unwrap(), (size, hash.clone()));
        bytes[HASHED_BYTES * 3 / 2] = b'2';
        fs::write(&path, &bytes).unwrap();
        let (changed_size, changed_hash) = fingerprint(&path).unwrap();
        assert_eq!(changed_size, size);
        assert_ne!(changed_hash, hash);
    }

    #[test]
    fn request_id_is_reused_only_within_the_deduplication_window() {
        let batch =
            SentBatch { last: 1, request_id: RequestId::from_parts(1_000_000, 0), answered: false };
        assert!(batch.usable_id(1_000_000 + 539_999).is_some());
        assert!(batch.usable_id(1_000_000 + 540_000).is_none());
    }
}
