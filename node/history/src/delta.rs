//! The log of a Delta table, as far as the history needs it: protocol 1/2, no partitions, classic checkpoints.
//! It reads only tables that Atoll has written, and refuses one that another tool has changed.
//!
//! The format is that of <https://github.com/delta-io/delta/blob/master/PROTOCOL.md>.
//!
//! No library fits. `delta_kernel` 0.30 and `deltalake-core` 1.1 need `aws-lc-rs`, a second TLS
//! library, and the latter also brings second versions of Arrow and Parquet. `iceberg` 0.11 cannot
//! replace files, and needs a catalog. Switch to `delta_kernel` once it builds without the feature
//! `aws` of `object_store`.

mod actions;
pub(crate) mod json_arrow;

pub use actions::AddFile;
pub use actions::{Action, Metadata, RemoveFile, Transaction};

use actions::{CommitInfo, ENGINE, PROTOCOL};
use anyhow::{Context as _, ensure};
use bytes::Bytes;
use net::object_location::ObjectLocation;
use parquet::arrow::{ArrowWriter, arrow_reader::ParquetRecordBatchReaderBuilder};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};

pub const LOG_FOLDER: &str = "_delta_log";

/// Readers take a second for each thousand commits after the last checkpoint.
const CHECKPOINT_INTERVAL: u64 = 100;
/// Older commits and checkpoints are deleted. It is a multiple of the interval.
const KEPT_VERSIONS: u64 = 1_000;
/// How long checkpoints list a removed file at most. It is Delta's default, and longer than any grace period.
pub(crate) const TOMBSTONE_MILLIS: u64 = 7 * 86_400_000;

/// The state of a table at one version.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Snapshot {
    /// `None` if the table does not exist.
    pub version: Option<u64>,
    pub(crate) metadata: Option<Metadata>,
    /// The files of the table, by their names.
    pub files: BTreeMap<String, AddFile>,
    pub(crate) removed: BTreeMap<String, RemoveFile>,
    /// The last number that each writer has committed.
    pub transactions: BTreeMap<String, u64>,
}

/// A table, with its state as it was last read or written.
#[derive(Debug)]
pub struct DeltaTable {
    pub folder: ObjectLocation,
    pub snapshot: Snapshot,
}

impl Snapshot {
    pub(crate) fn apply(&mut self, action: Action) -> anyhow::Result<()> {
        match action {
            Action::Protocol(protocol) => ensure!(protocol == PROTOCOL, "its protocol was raised"),
            Action::MetaData(metadata) => self.metadata = Some(metadata),
            Action::Add(file) => {
                self.removed.remove(&file.path);
                self.files.insert(file.path.clone(), file);
            }
            Action::Remove(file) => {
                self.files.remove(&file.path);
                self.removed.insert(file.path.clone(), file);
            }
            Action::Txn(txn) => drop(self.transactions.insert(txn.app_id, txn.version)),
            Action::CommitInfo(_) => {}
        }
        Ok(())
    }

    fn to_actions(&self) -> impl Iterator<Item = Action> {
        let transactions = self.transactions.iter().map(|(app_id, version)| {
            Action::Txn(Transaction { app_id: app_id.clone(), version: *version })
        });
        std::iter::once(Action::Protocol(PROTOCOL))
            .chain(self.metadata.clone().map(Action::MetaData))
            .chain(transactions)
            .chain(self.files.values().cloned().map(Action::Add))
            .chain(self.removed.values().cloned().map(Action::Remove))
    }

    fn next_version(&self) -> u64 {
        self.version.map_or(0, |version| version + 1)
    }
}

impl DeltaTable {
    /// Reads the newest version. The table need not exist.
    pub async fn open(folder: ObjectLocation) -> anyhow::Result<Self> {
        let mut table = Self { folder, snapshot: Snapshot::default() };
        table.refresh().await?;
        Ok(table)
    }

    /// Reads what other writers have committed since.
    pub async fn refresh(&mut self) -> anyhow::Result<()> {
        let log = self.log();
        if let Some(known) = self.snapshot.version {
            // Whether the known commit still exists tells a cleaned or deleted log from an unchanged one.
            let commits = versions(&log.list_after(&format!("{known:020}")).await?, ".json");
            if commits.contains(&known) {
                return self.read_commits(&commits).await;
            }
        }
        let names = log.list().await?;
        self.snapshot = Snapshot::default();
        if let Some(version) = versions(&names, ".checkpoint.parquet").pop_last() {
            let bytes = self.read_log_file(&checkpoint_name(version)).await?;
            let snapshot = decode_checkpoint(bytes, version);
            self.snapshot = snapshot.with_context(|| self.describe_foreign_change(version))?;
        }
        self.read_commits(&versions(&names, ".json")).await
    }

    async fn read_commits(&mut self, commits: &BTreeSet<u64>) -> anyhow::Result<()> {
        while commits.last() >= Some(&self.snapshot.next_version()) {
            let version = self.snapshot.next_version();
            let bytes = self.read_log_file(&commit_name(version)).await?;
            let actions =
                decode_commit(&bytes).with_context(|| self.describe_foreign_change(version))?;
            actions.into_iter().try_for_each(|action| self.snapshot.apply(action))?;
            self.snapshot.version = Some(version);
        }
        Ok(())
    }

    async fn read_log_file(&self, name: &str) -> anyhow::Result<Bytes> {
        let file = self.log().join(name);
        let advice = "put it back, or move the table's folder away, so that Atoll begins a new one";
        file.get().await?.with_context(|| format!("{} is missing; {advice}", file.url()))
    }

    fn describe_foreign_change(&self, version: u64) -> String {
        format!(
            "another tool has changed {} in version {version}; delete the files of that and of \
             later versions from its _delta_log, and the data files that the tool has added. If \
             it has deleted data files, as VACUUM does, move the table's folder away, so that \
             Atoll begins a new one; Atoll cannot erase keys from the moved folder",
            self.folder.url()
        )
    }

    /// Commits the actions after the version of the snapshot. Returns false, with a new snapshot, if that
    /// version exists already.
    pub async fn commit(
        &mut self,
        operation: &str,
        mut actions: Vec<Action>,
        now_millis: u64,
    ) -> anyhow::Result<bool> {
        let version = self.snapshot.next_version();
        if version == 0 {
            actions.insert(0, Action::Protocol(PROTOCOL));
        }
        let info = CommitInfo {
            timestamp: now_millis,
            operation: operation.into(),
            engine_info: ENGINE.into(),
        };
        actions.insert(0, Action::CommitInfo(info));
        let lines: String = actions.iter().map(|action| format!("{}\n", json!(action))).collect();
        if !self.log().join(&commit_name(version)).put_if_absent(lines.into()).await? {
            self.refresh().await?;
            return Ok(false);
        }
        actions.into_iter().try_for_each(|action| self.snapshot.apply(action))?;
        self.snapshot.version = Some(version);
        if version > 0 && version.is_multiple_of(CHECKPOINT_INTERVAL) {
            self.write_checkpoint(version, now_millis).await.context("write a checkpoint")?;
        }
        Ok(true)
    }

    async fn write_checkpoint(&mut self, version: u64, now_millis: u64) -> anyhow::Result<()> {
        // A tombstone only says when its file may be deleted. With a short `history.interval`, those of a whole week
        // would make up most of each checkpoint.
        let stored: BTreeSet<_> = self.folder.list().await?.into_iter().collect();
        self.snapshot.removed.retain(|name, file| {
            stored.contains(name) && file.deletion_timestamp + TOMBSTONE_MILLIS > now_millis
        });
        let rows: Vec<_> = self.snapshot.to_actions().map(|action| json!(action)).collect();
        let batch = json_arrow::to_batch(&actions::checkpoint_schema(), &rows)?;
        let mut writer = ArrowWriter::try_new(Vec::new(), batch.schema(), None)?;
        writer.write(&batch)?;
        let log = self.log();
        log.join(&checkpoint_name(version)).put(writer.into_inner()?.into()).await?;
        let pointer = json!({ "version": version, "size": rows.len() });
        log.join("_last_checkpoint").put(pointer.to_string().into()).await?;

        let first_kept = format!("{:020}", version.saturating_sub(KEPT_VERSIONS));
        for name in log.list().await?.iter().filter(|name| **name < first_kept) {
            log.join(name).delete().await?;
        }
        Ok(())
    }

    pub(crate) async fn check_files_exist(&self) -> anyhow::Result<()> {
        let stored = self.folder.list_with_sizes().await?;
        for (name, file) in &self.snapshot.files {
            ensure!(
                stored.get(name) == Some(&file.size),
                "{} is missing or incomplete",
                self.folder.join(name).url()
            );
        }
        Ok(())
    }

    /// Whether this table is a copy of `original`, with all of its commits and perhaps with later ones.
    pub(crate) async fn continues(&self, original: &Self) -> anyhow::Result<bool> {
        let Some(version) = original.snapshot.version else {
            return Ok(true);
        };
        let id_of =
            |table: &Self| table.snapshot.metadata.as_ref().map(|metadata| metadata.id.clone());
        if id_of(self) != id_of(original) || self.snapshot.version < Some(version) {
            return Ok(false);
        }
        // The number of a lost commit is used again. A commit that is absent here was cleaned up after a checkpoint.
        let last_commit = original.read_log_file(&commit_name(version)).await?;
        Ok(self
            .log()
            .join(&commit_name(version))
            .get()
            .await?
            .is_none_or(|copy| copy == last_commit))
    }

    fn log(&self) -> ObjectLocation {
        self.folder.join(LOG_FOLDER)
    }
}

/// Lists the files of the log that describe a table's newest version, with their sizes. Their paths begin at `folder`.
pub async fn list_current_log(folder: &ObjectLocation) -> anyhow::Result<Vec<(String, u64)>> {
    let sizes = folder.join(LOG_FOLDER).list_with_sizes().await?;
    let names: Vec<_> = sizes.keys().cloned().collect();
    let checkpoint = versions(&names, ".checkpoint.parquet").pop_last();
    let commits = versions(&names, ".json").split_off(&checkpoint.unwrap_or(0));
    let current =
        checkpoint.map(checkpoint_name).into_iter().chain(commits.into_iter().map(commit_name));
    Ok(current
        .filter_map(|name| Some((format!("{LOG_FOLDER}/{name}"), *sizes.get(&name)?)))
        .collect())
}

fn commit_name(version: u64) -> String {
    format!("{version:020}.json")
}

fn checkpoint_name(version: u64) -> String {
    format!("{version:020}.checkpoint.parquet")
}

/// The versions of the log's files with this ending.
fn versions(names: &[String], ending: &str) -> BTreeSet<u64> {
    names.iter().filter_map(|name| name.strip_suffix(ending)?.parse().ok()).collect()
}

fn decode_commit(bytes: &[u8]) -> anyhow::Result<Vec<Action>> {
    let actions: Vec<Action> =
        serde_json::Deserializer::from_slice(bytes).into_iter().collect::<Result<_, _>>()?;
    let is_ours =
        |action: &Action| matches!(action, Action::CommitInfo(info) if info.engine_info == ENGINE);
    ensure!(actions.iter().any(is_ours), "the commit is not Atoll's");
    Ok(actions)
}

fn decode_checkpoint(bytes: Bytes, version: u64) -> anyhow::Result<Snapshot> {
    let mut snapshot = Snapshot { version: Some(version), ..Snapshot::default() };
    for batch in ParquetRecordBatchReaderBuilder::try_new(bytes)?.build()? {
        for row in json_arrow::to_rows(&batch?) {
            snapshot.apply(serde_json::from_value(row)?)?;
        }
    }
    Ok(snapshot)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::table::TableDefinition;
    use object_store::memory::InMemory;
    use std::sync::Arc;

    fn add(number: u64) -> Action {
        let tags = [("a".to_owned(), number.to_string())].into();
        Action::Add(AddFile {
            path: format!("{number}.parquet"),
            size: number,
            tags,
            ..AddFile::default()
        })
    }

    async fn create() -> DeltaTable {
        let folder = ObjectLocation::in_store(Arc::new(InMemory::new()), "memory://").join("table");
        let mut table = DeltaTable::open(folder).await.unwrap();
        let metadata = Metadata::new(&TableDefinition::gaps(), 7, 0);
        assert!(table.commit("CREATE TABLE", vec![Action::MetaData(metadata)], 0).await.unwrap());
        table
    }

    #[tokio::test]
    async fn second_writer_of_a_version_loses_and_learns_the_first_commit() {
        let mut table = create().await;
        let mut other = DeltaTable::open(table.folder.clone()).await.unwrap();
        assert!(table.commit("WRITE", vec![add(1)], 0).await.unwrap());
        assert!(!other.commit("WRITE", vec![add(2)], 0).await.unwrap());
        assert_eq!(other.snapshot, table.snapshot);
    }

    #[tokio::test]
    async fn table_is_read_from_its_checkpoint_after_old_commits_are_deleted() {
        let mut table = create().await;
        let mut outdated = DeltaTable::open(table.folder.clone()).await.unwrap();
        for number in 1..=1_105 {
            let mut actions =
                vec![add(number), Action::Txn(Transaction { app_id: "a".into(), version: number })];
            let oldest = table.snapshot.files.values().next().filter(|_| number % 50 != 0);
            actions.extend(oldest.map(|file| Action::Remove(file.to_removal(number, false))));
            assert!(table.commit("WRITE", actions, number).await.unwrap());
        }
        assert_eq!(table.log().list().await.unwrap()[0], checkpoint_name(100));
        outdated.refresh().await.unwrap();
        assert_eq!((outdated.snapshot.files.len(), &outdated.snapshot), (23, &table.snapshot));
    }

    #[tokio::test]
    async fn checkpoint_lists_a_removed_file_only_until_it_is_deleted() {
        let mut table = create().await;
        table.folder.join("7.parquet").put("rows".into()).await.unwrap();
        for number in 1..=CHECKPOINT_INTERVAL {
            let mut actions = vec![add(number)];
            let previous = table.snapshot.files.values();
            actions.extend(previous.map(|file| Action::Remove(file.to_removal(number, false))));
            assert!(table.commit("WRITE", actions, number).await.unwrap());
        }
        let reopened = DeltaTable::open(table.folder).await.unwrap();
        assert!(reopened.snapshot.removed.keys().eq(["7.parquet"]));
    }

    #[tokio::test]
    async fn commit_of_another_tool_is_refused_with_its_version() {
        let mut table = create().await;
        let commit = r#"{"commitInfo":{"timestamp":1,"operation":"DELETE","engineInfo":"other"}}"#;
        table.log().join(&commit_name(1)).put(commit.into()).await.unwrap();
        let message = table.refresh().await.unwrap_err().to_string();
        assert!(
            message.contains("another tool has changed memory:///table in version 1"),
            "{message}"
        );
    }
}
