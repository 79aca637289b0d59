//! Copies the table of a stream. The copy includes the events after the backup, because the restored
//! cluster builds the stream's views again from it.

use super::{Source, TableCopy, download, translation::map_regions};
use crate::{
    data_file::{DataFileWriter, FileName, FileTag, read_batches, read_column, times},
    delta::AddFile,
    maintenance::{
        TableMaintenance,
        files::{archived_at, has_erasure},
        find_erasure_lists,
    },
    reading::scan,
    stream_erasure::StreamErasures,
    table::{ARCHIVED_BY, ORIGIN, REVISION, STREAM_COLUMNS},
};
use anyhow::Context as _;
use arrow_array::{
    ArrayRef, Int32Array, Int64Array, RecordBatch, cast::AsArray as _, types::Int32Type,
};
use arrow_buffer::BooleanBuffer;
use arrow_schema::{Field, Schema, SchemaRef};
use arrow_select::filter::filter_record_batch;
use bytes::Bytes;
use proto::{id::RegionId, name::KNOWN_TIME};
use registry::earlier_history::{EarlierHistory, HistoryFolder};
use std::{collections::BTreeSet, sync::Arc};

struct StreamTranslation {
    earlier: Arc<EarlierHistory>,
    /// The columns that the backup defines. A later field may mean something else in the old cluster.
    shared: SchemaRef,
    target: SchemaRef,
    erasures: Arc<StreamErasures>,
    /// The old cluster may still be running, and its later events do not belong to this one.
    through_micros: i64,
    /// Becomes the origin of the events of regions that joined the old cluster after the backup.
    default_origin: RegionId,
}

/// Returns the old region with whose files a file is copied, given the regions that share its table.
/// The old cluster may rewrite a removed region's files between two copies. That changes the region
/// in their names but not the one in their tags, so only the tags put each event in exactly one copy.
fn assign_file(file: &AddFile, sharing_regions: &BTreeSet<RegionId>) -> Option<RegionId> {
    let writer = FileName::parse(&file.path)?.region;
    let archiver = FileTag::CopyBy.get(file).or_else(|| FileTag::EventOrigin.get(file));
    let archiver = archiver.map(|id| RegionId(id as u16));
    Some(archiver.filter(|region| sharing_regions.contains(region)).unwrap_or(writer))
}

impl TableCopy<'_> {
    /// Lists the files that belong to this copy, oldest first.
    pub(super) fn list_stream_files(&self, source: &Source) -> Vec<AddFile> {
        let url_of =
            |id: RegionId| self.earlier.regions[&id].folder.as_ref().map(HistoryFolder::full_url);
        let holders = self.earlier.assign_copies(&self.view.definition, self.catalog.registry());
        let sharing_regions: BTreeSet<_> =
            holders.into_keys().filter(|id| url_of(*id) == url_of(self.id)).collect();
        let mut files: Vec<_> = source.table.snapshot.files.values().cloned().collect();
        files.retain(|file| assign_file(file, &sharing_regions) == Some(self.id));
        files.sort_by_key(archived_at);
        files
    }

    /// Uploads the files of events with their erased keys blanked, and returns them.
    pub(super) async fn copy_stream(
        &self,
        source: &Source,
        target: &mut TableMaintenance,
    ) -> anyhow::Result<Vec<AddFile>> {
        self.history.check_space(source.files.iter().map(|file| file.size).sum())?;
        let schema = Arc::clone(&target.definition.schema);
        let column_count = STREAM_COLUMNS.len() + self.count_backed_up_fields();
        let shared = Arc::new(Schema::new(&schema.fields()[..column_count]));
        let erasures = Arc::new(self.read_stream_erasures(source, &shared).await?);

        // The chunks in the backup may have been archived before the lists, and they have no notices.
        // Their tags do not cover the erasures that only the related clusters know so far.
        let mut restored = target.own_event_files();
        restored.retain(|file| {
            archived_at(file) >= self.earlier.backup_began_millis
                || FileTag::AppliedEntries.get(file) != Some(erasures.entry_count)
        });
        target.blank_files(restored, &erasures).await?;

        let translation = Arc::new(StreamTranslation {
            earlier: Arc::clone(self.earlier),
            shared,
            target: schema,
            erasures: Arc::clone(&erasures),
            through_micros: self.restored_at_millis.cast_signed() * 1_000,
            default_origin: self.choose_default_origin().context("no region held the stream")?,
        });
        let mut copies = Vec::new();
        for file in &source.files {
            if has_erasure(file) {
                continue;
            }
            let translation = Arc::clone(&translation);
            let translate = move |bytes, writer: &mut _| translation.copy(bytes, writer);
            if let Some(mut copy) = self.copy_file(source, file, target, translate).await? {
                FileTag::AppliedEntries.set(&mut copy, erasures.entry_count);
                copies.push(copy);
            }
        }
        Ok(copies)
    }

    /// The definitions cannot change during a restore, so all earlier fields are from the backup.
    fn count_backed_up_fields(&self) -> usize {
        let definition = &self.view.definition;
        let is_unchanged = definition.schema == self.earlier_view().schema;
        let added_at = definition.stream.iter().flat_map(|stream| &stream.fields_added_at_millis);
        added_at.take_while(|millis| is_unchanged || **millis < self.restored_at_millis).count()
    }

    /// All regions choose the same one, or else each copy of such an event would count.
    fn choose_default_origin(&self) -> Option<RegionId> {
        let holders = self.earlier.assign_copies(&self.view.definition, self.catalog.registry());
        let regions = holders.into_keys().map(|id| &self.earlier.regions[&id]);
        regions.min_by_key(|region| region.was_removed).map(|region| region.successor)
    }

    async fn read_stream_erasures(
        &self,
        source: &Source,
        shared: &SchemaRef,
    ) -> anyhow::Result<StreamErasures> {
        let blocking = self.history.blocking;
        let mut erasures = StreamErasures::read(self.history, self.view, self.catalog).await?;
        for list in find_erasure_lists(self.view, self.catalog) {
            for file in self.list_related_erasure_files(list).await? {
                erasures.add_entries(list.row_set, &file.read(blocking).await?);
            }
        }
        for file in source.table.snapshot.files.values() {
            if has_erasure(file) {
                let batches = Box::new(read_batches(download(source, file).await?, shared)?);
                erasures = scan(blocking, batches, erasures, StreamErasures::add_notices).await?;
            }
        }
        Ok(erasures)
    }
}

impl StreamTranslation {
    fn copy(&self, bytes: Bytes, writer: &mut DataFileWriter) -> anyhow::Result<()> {
        for batch in read_batches(bytes, &self.shared)? {
            let batch = batch?;
            let known = times(&batch, KNOWN_TIME).expect("the table of a stream has it");
            let is_copied: BooleanBuffer =
                known.iter().map(|micros| *micros <= self.through_micros).collect();
            let batch = filter_record_batch(&batch, &is_copied.into())?;
            let columns = self.target.fields().iter().map(|field| self.translate(&batch, field));
            let translated = RecordBatch::try_new(
                Arc::clone(&self.target),
                columns.collect::<anyhow::Result<_>>()?,
            )?;
            writer.write(&self.erasures.blank(translated)?)?;
        }
        Ok(())
    }

    fn translate(&self, batch: &RecordBatch, field: &Field) -> anyhow::Result<ArrayRef> {
        Ok(match field.name().as_str() {
            name @ (ORIGIN | ARCHIVED_BY) => {
                let successors = map_regions(&self.earlier, &batch[name]);
                let default = i32::from(self.default_origin.0);
                let ids = successors.as_primitive::<Int32Type>().iter();
                Arc::new(Int32Array::from_iter_values(ids.map(|id| id.unwrap_or(default))))
            }
            REVISION => Arc::new(Int64Array::from_value(0, batch.num_rows())),
            _ => read_column(batch, field)?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rewritten_file_of_a_removed_region_stays_in_the_same_copy() {
        let file_by =
            |writer| crate::testing::file_of_region(writer, 0).with(FileTag::EventOrigin, 3);
        let both = [RegionId(1), RegionId(3)].into();
        assert_eq!(assign_file(&file_by(3), &both), Some(RegionId(3)));
        assert_eq!(assign_file(&file_by(1), &both), Some(RegionId(3)));
        assert_eq!(assign_file(&file_by(1).with(FileTag::CopyBy, 1), &both), Some(RegionId(1)));
        assert_eq!(assign_file(&file_by(1), &[RegionId(1)].into()), Some(RegionId(1)));
    }
}
