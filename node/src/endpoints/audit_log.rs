//! The audit log of administrative calls on disk: `audit/refused.jsonl` for refused calls, and
//! `audit/audit.jsonl` for all others. Each has one line per entry, in at most eight files of 8 MiB.
//! The newest file has no number.
//!
//! The log is not replicated, because it includes refused calls: a caller without a token could
//! otherwise cause a Raft write with every call.

use crate::config::LogSection;
use gateway::access::{AuditLog, AuditLogEntry, AuditOutcome};
use runtime::{
    BlockingExecutor,
    workers::{Workers, record_error},
};
use std::{
    collections::VecDeque,
    fs::{self, File},
    io::{self, BufRead, BufReader, Write},
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
    sync::Arc,
};
use wire::v1;

/// The newest file. Older files have a number appended.
const FILE_NAME: &str = "audit.jsonl";
/// The same for refused calls.
const REFUSALS_FILE_NAME: &str = "refused.jsonl";
const MAX_FILE_BYTES: u64 = 8 << 20;
/// The number of older files that are retained beside the newest one.
const MAX_OLDER_FILES: usize = 7;
/// The number of entries that a query returns if it sets no limit.
const DEFAULT_LIMIT: usize = 100;

/// Creates a log whose entries are stored in `directory`, or only in memory if there is none.
pub fn start(
    directory: Option<PathBuf>,
    log: LogSection,
    executor: BlockingExecutor,
    workers: &Workers,
) -> Arc<AuditLog> {
    let earlier = directory.as_deref().map_or_else(VecDeque::new, read_newest);
    let (audit_log, mut entries) = AuditLog::new(earlier);
    let stopping = workers.wait_for_stop();
    workers.spawn_server("audit-log", async move {
        tokio::pin!(stopping);
        let mut is_stopping = false;
        loop {
            let entry = tokio::select! {
                biased;
                entry = entries.recv() => entry,
                () = &mut stopping, if !is_stopping => { is_stopping = true; entries.close(); continue }
            };
            let Some(entry) = entry else { return };
            if log.audit {
                write_to_log(&entry);
            }
            let Some(directory) = directory.clone() else {
                continue;
            };
            let written = executor.run(move || append(&directory, &entry)).await;
            if let Err(error) = written {
                record_error(&error);
                tracing::error!(%error, "an audit log entry could not be written");
            }
        }
    });
    Arc::new(audit_log)
}

/// Answers a query for the newest entries.
pub fn list_newest(audit_log: &AuditLog, limit: u32) -> Vec<v1::AuditLogEntry> {
    let limit = match limit as usize {
        0 => DEFAULT_LIMIT,
        limit => limit,
    };
    audit_log.newest(limit).iter().map(encode_entry).collect()
}

fn encode_entry(entry: &AuditLogEntry) -> v1::AuditLogEntry {
    let (outcome, message) = match &entry.outcome {
        AuditOutcome::Done => ("done", ""),
        AuditOutcome::Refused { reason, message } => (reason.as_str(), message.as_str()),
    };
    v1::AuditLogEntry {
        at_us: i64::try_from(entry.at_millis.saturating_mul(1_000)).unwrap_or(i64::MAX),
        caller: entry.who.clone(),
        token_id: entry.token.map_or_default(|id| id.to_string()),
        method: entry.call.clone(),
        request: entry.what.clone(),
        outcome: outcome.into(),
        message: message.into(),
    }
}

fn write_to_log(entry: &AuditLogEntry) {
    let v1::AuditLogEntry { caller, method, request, outcome, message: error, .. } =
        encode_entry(entry);
    tracing::info!(target: LogSection::AUDIT_TARGET, caller, method, request, outcome, error, "an administrative call");
}

fn append(directory: &Path, entry: &AuditLogEntry) -> io::Result<()> {
    fs::create_dir_all(directory)?;
    let name = if entry.outcome.is_refusal() { REFUSALS_FILE_NAME } else { FILE_NAME };
    let path = directory.join(name);
    if fs::metadata(&path).is_ok_and(|file| file.len() >= MAX_FILE_BYTES) {
        rotate_files(directory, name)?;
    }
    let mut line = serde_json::to_vec(entry)?;
    line.push(b'\n');
    let mut file = File::options().create(true).append(true).mode(0o600).open(&path)?;
    file.write_all(&line)?;
    file.sync_data()
}

/// Renames each file to the next number. The oldest file is overwritten.
fn rotate_files(directory: &Path, name: &str) -> io::Result<()> {
    let numbered = |number: usize| directory.join(format!("{name}.{number}"));
    for number in (1..MAX_OLDER_FILES).rev() {
        if numbered(number).exists() {
            fs::rename(numbered(number), numbered(number + 1))?;
        }
    }
    fs::rename(directory.join(name), numbered(1))
}

/// Reads the entries of earlier process runs, the oldest first.
fn read_newest(directory: &Path) -> VecDeque<AuditLogEntry> {
    let mut entries = read_newest_of(directory, FILE_NAME);
    entries.extend(read_newest_of(directory, REFUSALS_FILE_NAME));
    entries.make_contiguous().sort_by_key(|entry| entry.at_millis);
    entries
}

/// Skips lines that cannot be parsed, such as one that was only partly written.
fn read_newest_of(directory: &Path, name: &str) -> VecDeque<AuditLogEntry> {
    let files = [directory.join(format!("{name}.1")), directory.join(name)];
    let mut newest = VecDeque::new();
    for file in files.iter().filter_map(|path| File::open(path).ok()) {
        for line in BufReader::new(file).lines().map_while(Result::ok) {
            if let Ok(entry) = serde_json::from_str(&line) {
                newest.push_back(entry);
                if newest.len() > AuditLog::MAX_ENTRIES_IN_MEMORY {
                    newest.pop_front();
                }
            }
        }
    }
    newest
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(number: u64) -> AuditLogEntry {
        AuditLogEntry {
            at_millis: number,
            who: "a person".into(),
            token: None,
            call: "POST /x".into(),
            what: "y".repeat(100),
            outcome: AuditOutcome::Done,
        }
    }

    #[test]
    fn truncated_line_is_skipped_when_entries_are_read_back() {
        let folder = tempfile::tempdir().unwrap();
        for number in 0..3 {
            append(folder.path(), &entry(number)).unwrap();
        }
        let path = folder.path().join(FILE_NAME);
        let mut text = fs::read_to_string(&path).unwrap();
        text.truncate(text.len() - 5);
        fs::write(&path, text).unwrap();
        let read: Vec<u64> =
            read_newest(folder.path()).iter().map(|entry| entry.at_millis).collect();
        assert_eq!(read, [0, 1]);
    }

    #[test]
    fn number_and_size_of_files_are_limited() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join(FILE_NAME);
        for number in 0..10 {
            append(folder.path(), &entry(number)).unwrap();
            File::options().write(true).open(&path).unwrap().set_len(MAX_FILE_BYTES).unwrap();
        }
        append(folder.path(), &entry(10)).unwrap();
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 1 + MAX_OLDER_FILES);
        assert!(fs::metadata(&path).unwrap().len() < 1_000);
    }

    #[test]
    fn refused_calls_rotate_only_their_own_files() {
        let folder = tempfile::tempdir().unwrap();
        let outcome = AuditOutcome::Refused { reason: "FORBIDDEN".into(), message: String::new() };
        let refusal = |number| AuditLogEntry { outcome: outcome.clone(), ..entry(number) };
        append(folder.path(), &entry(0)).unwrap();
        for number in 1..=10 {
            append(folder.path(), &refusal(number)).unwrap();
            let file = File::options().write(true).open(folder.path().join(REFUSALS_FILE_NAME));
            file.unwrap().set_len(MAX_FILE_BYTES).unwrap();
        }
        append(folder.path(), &entry(11)).unwrap();
        assert_eq!(read_newest(folder.path()), [entry(0), refusal(9), refusal(10), entry(11)]);
    }
}
