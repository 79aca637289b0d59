//! Keeps the commits that a stuck table has missed, so that the other tables can go on and nothing is lost.
//!
//! The backlog is in the table's own folder. If an operator moves that folder away, the backlog goes with its files.

use super::plan::Commit;
use crate::{
    delta::{AddFile, DeltaTable},
    table::TableDefinition,
};
use anyhow::Context as _;
use net::object_location::ObjectLocation;
use serde::{Deserialize, Serialize};

const FOLDER: &str = "_backlog";

pub(super) struct Backlog<'a> {
    folder: ObjectLocation,
    definition: &'a TableDefinition,
}

#[derive(Serialize, Deserialize)]
struct MissedCommit {
    writer: String,
    through_batch: u64,
    files: Vec<(u64, AddFile)>,
}

impl MissedCommit {
    async fn read(location: &ObjectLocation) -> anyhow::Result<Self> {
        let bytes =
            location.get().await?.context("a publisher is working on the backlog; try again")?;
        serde_json::from_slice(&bytes).with_context(|| format!("{} is damaged", location.url()))
    }
}

impl<'a> Backlog<'a> {
    /// Returns the backlog of a commit's writer and table.
    pub fn for_commit(root: &ObjectLocation, commit: &Commit<'a>) -> Self {
        let folder = root.join(&commit.definition.path).join(FOLDER).join(&commit.writer);
        Self { folder, definition: commit.definition }
    }

    pub async fn add(&self, commit: Commit<'_>) -> anyhow::Result<()> {
        let Commit { writer, through_batch, files, .. } = commit;
        let bytes = serde_json::to_vec(&MissedCommit { writer, through_batch, files })?;
        Ok(self.folder.join(&format!("{through_batch:020}.json")).put(bytes.into()).await?)
    }

    /// Returns the names of the commits, oldest first.
    pub async fn list(&self) -> anyhow::Result<Vec<String>> {
        Ok(self.folder.list().await?)
    }

    pub async fn read(&self, name: &str) -> anyhow::Result<Commit<'a>> {
        let MissedCommit { writer, through_batch, files } =
            MissedCommit::read(&self.folder.join(name)).await?;
        Ok(Commit { definition: self.definition, writer, through_batch, files })
    }

    pub async fn remove(&self, name: &str) -> anyhow::Result<()> {
        Ok(self.folder.join(name).delete().await?)
    }
}

/// Returns the files that wait in the backlogs of all writers of a table.
pub(crate) async fn list_waiting_files(table: &DeltaTable) -> anyhow::Result<Vec<AddFile>> {
    let folder = table.folder.join(FOLDER);
    let mut files = Vec::new();
    for name in folder.list().await? {
        let missed = MissedCommit::read(&folder.join(&name)).await?;
        let published = table.snapshot.transactions.get(&missed.writer).copied();
        files.extend(
            missed
                .files
                .into_iter()
                .filter(|(batch, _)| Some(*batch) > published)
                .map(|(_, file)| file),
        );
    }
    Ok(files)
}
