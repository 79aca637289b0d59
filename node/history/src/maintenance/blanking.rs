//! Carries out erasures in the table of a stream, by [blanking](crate::stream_erasure) its events.
//!
//! Until then, notices tell training sets which keys to hide. The archiver blanks the events that
//! arrive later. Each file records how much of the lists was applied to it, so a file that was
//! written while a list was behind or unreadable is found and blanked here.

use super::{
    RowFilter, TableMaintenance,
    files::{Operation, has_erasure, inherit_tags},
    rows::find_unsettled,
};
use crate::{
    History,
    data_file::{DataFile, DataFileWriter, FileTag, read_batches},
    delta::{Action, AddFile},
    publisher::MAX_COMMIT_ATTEMPTS,
    run_in_background,
    stream_erasure::StreamErasures,
    table::TableDefinition,
};
use anyhow::{bail, ensure};
use registry::{Catalog, catalog::CatalogView};
use std::sync::Arc;

impl History {
    /// Applies the archived lists to those files of a stream that lack some of their entries. Entries
    /// without a notice need this, because nothing else tells training sets to hide their keys.
    pub async fn blank_erased_events(
        &self,
        stream: &CatalogView,
        catalog: &Catalog,
    ) -> anyhow::Result<()> {
        let mut table =
            TableMaintenance::open(self, TableDefinition::for_view(stream, catalog)).await?;
        // The lists come second, so that no block is applied to the events that follow its lift.
        let erasures = StreamErasures::read(self, stream, catalog).await?;
        let mut files = table.own_event_files();
        files.retain(|file| FileTag::AppliedEntries.get(file) != Some(erasures.entry_count));
        table.blank_files(files, &Arc::new(erasures)).await?;
        Ok(())
    }
}

impl TableMaintenance {
    pub(super) fn own_event_files(&self) -> Vec<AddFile> {
        self.own_files().into_iter().filter(|file| !has_erasure(file)).collect()
    }

    /// Applies the lists and the table's notices to all events, and then removes the notices from
    /// before `notices_before`. Returns the files that contained no erased key.
    pub(super) async fn blank_all(
        &mut self,
        mut erasures: StreamErasures,
        notices_before: u64,
    ) -> anyhow::Result<Vec<AddFile>> {
        let (notices, events): (Vec<_>, Vec<_>) =
            self.own_files().into_iter().partition(has_erasure);
        for file in &notices {
            erasures = self.scan(file, erasures, StreamErasures::add_notices).await?;
        }
        let unchanged = self.blank_files(events, &Arc::new(erasures)).await?;
        if !notices.is_empty() {
            let filter: RowFilter =
                Arc::new(move |_, _, batch| find_unsettled(batch, notices_before).into());
            self.replace(Operation::Delete, &notices, Some(&filter)).await?;
        }
        Ok(unchanged)
    }

    /// Replaces each of the files that contains an erased key, and returns the others.
    pub(super) async fn blank_files(
        &mut self,
        files: Vec<AddFile>,
        erasures: &Arc<StreamErasures>,
    ) -> anyhow::Result<Vec<AddFile>> {
        let mut unchanged = Vec::new();
        for file in files {
            if erasures.is_empty() || !self.blank_file(&file, Arc::clone(erasures)).await? {
                unchanged.push(file);
            }
        }
        Ok(unchanged)
    }

    /// Returns whether the file had to be replaced.
    async fn blank_file(
        &mut self,
        file: &AddFile,
        erasures: Arc<StreamErasures>,
    ) -> anyhow::Result<bool> {
        let bytes = self.download(file).await?;
        let definition = Arc::clone(&self.definition);
        let entry_count = erasures.entry_count;
        let name = self.new_name();
        let blank = move || {
            let first_change = read_batches(bytes.clone(), &definition.schema)?.find_map(|batch| {
                batch.and_then(|batch| erasures.blank_if_erased(&batch)).transpose()
            });
            if first_change.transpose()?.is_none() {
                return Ok(None);
            }
            let mut writer = DataFileWriter::new(&definition);
            for batch in read_batches(bytes, &definition.schema)? {
                writer.write(&erasures.blank(batch?)?)?;
            }
            writer.finish(name)
        };
        let Some(DataFile { mut add, bytes }) = run_in_background(self.blocking, blank).await?
        else {
            return Ok(false);
        };
        self.table.folder.join(&add.path).put(bytes).await?;
        let old = std::slice::from_ref(file);
        inherit_tags(&mut add, old, 0);
        FileTag::AppliedEntries.set(&mut add, entry_count);
        self.commit_replacement(Operation::Delete, name, old, vec![add]).await?;
        Ok(true)
    }

    /// Records that these files contain no key of so many entries. In a Delta table, adding a file
    /// again only replaces its description.
    pub(super) async fn record_applied_entries(
        &mut self,
        mut files: Vec<AddFile>,
        entry_count: u64,
    ) -> anyhow::Result<()> {
        files.retain(|file| FileTag::AppliedEntries.get(file) != Some(entry_count));
        if files.is_empty() {
            return Ok(());
        }
        for file in &mut files {
            file.data_change = false;
            FileTag::AppliedEntries.set(file, entry_count);
        }
        self.table.refresh().await?;
        for _ in 0..MAX_COMMIT_ATTEMPTS {
            ensure!(
                files.iter().all(|file| self.table.snapshot.files.contains_key(&file.path)),
                "the table has changed meanwhile; the next maintenance repeats this"
            );
            let actions = files.iter().cloned().map(Action::Add).collect();
            if self.table.commit(Operation::Optimize.name(), actions, self.now_millis()).await? {
                return Ok(());
            }
        }
        bail!("other writers keep committing to {}", self.table.folder.url())
    }
}
