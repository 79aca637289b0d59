//! Says in the object store how complete a region's tables are. The regional group knows that too, but restores and
//! training sets need it when that group is gone or does not answer.

use crate::{batch::MANIFESTS, data_file::FileName, delta::DeltaTable};
use anyhow::{Context as _, ensure};
use net::object_location::ObjectLocation;
use proto::id::RegionId;
use raft::placement::archive::Archive;
use registry::earlier_history::HistoryFolder;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The state of a region at its last publication. Times are milliseconds since 1970.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct RegionRecord {
    pub written_at_millis: u64,
    /// While the region runs, it writes the record again after about this time.
    pub interval_millis: u64,
    pub complete_through_millis: u64,
    /// The paths of the tables that are complete only through an earlier time.
    pub stuck_tables: BTreeMap<String, u64>,
    /// False in the record of a cluster that had no erasure lists yet.
    pub has_erasure_lists: bool,
    /// The number of regions that its cluster has ever had.
    pub region_count: usize,
    /// Whether its tables still lack the history from before a restore.
    pub is_copying: bool,
    /// The URL of another object store that has copies of its files, because a move is not finished.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub other_store: Option<String>,
    /// See [`Archive::last_batch_with_rows`].
    #[serde(default)]
    pub last_batch_with_rows: Option<u64>,
    /// The version that each table had at least, by its path.
    #[serde(default)]
    pub table_versions: BTreeMap<String, u64>,
    /// The last batch that was committed to each table, by the writer's id and the table's path. The Python client
    /// reads this field too, when it accesses the store directly.
    #[serde(default)]
    pub committed_batches: BTreeMap<String, u64>,
}

impl RegionRecord {
    /// Returns `None` if the region has never written a record to this folder.
    pub async fn read(root: &ObjectLocation, region: RegionId) -> anyhow::Result<Option<Self>> {
        let location = locate(root, region);
        let record = location.get().await?.map(|bytes| serde_json::from_slice(&bytes)).transpose();
        record.with_context(|| format!("{} is damaged", location.url()))
    }

    /// Reads how complete some tables were at a region's last publication. No paths stand for all tables.
    pub async fn read_complete_through(
        folder: &HistoryFolder,
        paths: &[String],
    ) -> anyhow::Result<u64> {
        let record = Self::read(&crate::open_folder(folder)?, folder.region).await?;
        let record = record.context("the region has published nothing")?;
        let stuck = record.stuck_tables.iter();
        let stuck = stuck.filter(|(path, _)| paths.is_empty() || paths.contains(path));
        Ok(stuck.map(|(_, millis)| *millis).fold(record.complete_through_millis, u64::min))
    }

    /// Returns the last batch that each of the region's writers has committed to a table, by the writer's id.
    pub fn list_committed_batches(&self, path: &str) -> impl Iterator<Item = (String, u64)> {
        self.committed_batches.iter().filter_map(move |(key, batch)| {
            let writer = key.strip_suffix(path)?.strip_suffix('/')?;
            Some((writer.to_owned(), *batch))
        })
    }

    /// Fails unless the folder has all that the region has published. A copy of a bucket can lag in any of its tables.
    pub async fn check_store_is_current(
        root: &ObjectLocation,
        region: RegionId,
        archive: &Archive,
    ) -> anyhow::Result<()> {
        let is_current = |record: &Self| {
            record.complete_through_millis >= archive.published_through_millis
                && record.last_batch_with_rows >= archive.last_batch_with_rows
        };
        let record = Self::read(root, region)
            .await?
            .filter(is_current)
            .context("it lacks the region's last publication")?;
        for (path, version) in record.table_versions {
            let table = DeltaTable::open(root.join(&path)).await?;
            ensure!(
                table.snapshot.version >= Some(version),
                "its table {path} lacks version {version}"
            );
            table.check_files_exist().await?;
        }
        Ok(())
    }

    pub(crate) async fn write(
        &self,
        root: &ObjectLocation,
        region: RegionId,
    ) -> anyhow::Result<()> {
        Ok(locate(root, region).put(serde_json::to_vec(self)?.into()).await?)
    }
}

/// Whether this region has written to the history in a folder. If not, the folder's URL may mean
/// another store here than in that region, such as a container of another Azure account.
pub async fn has_published(root: &ObjectLocation, region: RegionId) -> anyhow::Result<bool> {
    if locate(root, region).get().await?.is_some() {
        return Ok(true);
    }
    // A history from an early release has no record.
    let manifests = root.join(MANIFESTS).list().await?;
    Ok(manifests.iter().filter_map(|name| FileName::parse(name)).any(|name| name.region == region))
}

/// Returns the folder in `known` that a region shares, if any. The region's settings name `root`.
/// Equal URLs do not prove that two folders are the same.
pub async fn find_shared_folder(
    known: &[ObjectLocation],
    root: &ObjectLocation,
    region: RegionId,
) -> anyhow::Result<Option<ObjectLocation>> {
    for folder in known {
        if folder.is_certainly_same_as(root)
            || folder.url() == root.url() && has_published(folder, region).await?
        {
            return Ok(Some(folder.clone()));
        }
    }
    Ok(None)
}

fn locate(root: &ObjectLocation, region: RegionId) -> ObjectLocation {
    root.join("regions").join(&format!("region-{region}.json"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn folder_of_another_region_does_not_count_as_published() {
        let files = tempfile::tempdir().unwrap();
        let root = ObjectLocation::in_folder(files.path()).unwrap();
        locate(&root, RegionId(1)).put("{}".into()).await.unwrap();
        assert!(has_published(&root, RegionId(1)).await.unwrap());
        assert!(!has_published(&root, RegionId(2)).await.unwrap());
    }
}
