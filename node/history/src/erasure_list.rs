//! The tables of the erasure lists. Each region archives all entries, whichever region accepted them.
//!
//! Maintenance applies these tables to the other tables. They also bring erasures back after a shard has lost
//! data, and after the restore of an older backup.

use crate::{
    changes::Change,
    data_file::{DataFile, DataFileWriter, FileName, read_batches, times},
    delta::{AddFile, DeltaTable},
    publisher::backlog,
    table::{DIGEST, IS_INHERITED, STATE, TableDefinition},
};
use anyhow::{Context, bail};
use arrow_array::{
    ArrayRef, BinaryArray, BooleanArray, RecordBatch, StringArray, TimestampMicrosecondArray,
    cast::AsArray,
};
use net::object_location::ObjectLocation;
use proto::{
    erasure::{Erasure, ErasureKind, KeyDigest},
    name::EVENT_TIME,
    record::RecordView,
    time::EventTime,
};
use registry::catalog::{Catalog, CatalogView};
use runtime::BlockingExecutor;
use std::sync::Arc;

const BLOCKED: &str = "blocked";
const LIFTING: &str = "lifting";

/// Encodes entries as one file. They count as known when their batch began, because that is what maintenance
/// goes by, and an entry can reach a region long after it was made.
pub(crate) fn encode(
    changes: &[Change],
    list: &CatalogView,
    catalog: &Catalog,
    name: FileName,
) -> anyhow::Result<Option<DataFile>> {
    let mut digests = Vec::new();
    let mut through_micros = Vec::new();
    let mut are_inherited = Vec::new();
    let mut states = Vec::new();
    for change in changes {
        let record = RecordView::parse(&change.record)?;
        if KeyDigest::from_bytes(record.key()).is_some_and(KeyDigest::is_copy) {
            continue;
        }
        let erasure = Erasure::from_record(&record, list.newest_schema())?;
        digests.push(record.key());
        through_micros.push(erasure.through.micros().cast_signed());
        are_inherited.push(erasure.is_inherited());
        states.push(match erasure.kind {
            ErasureKind::Dated | ErasureKind::Inherited => None,
            ErasureKind::Blocking => Some(BLOCKED),
            ErasureKind::Lifting => Some(LIFTING),
        });
    }
    if digests.is_empty() {
        return Ok(None);
    }
    let known_micros = vec![name.began_at_millis.cast_signed() * 1_000; digests.len()];
    let to_times = |micros: Vec<i64>| TimestampMicrosecondArray::from(micros).with_timezone("UTC");
    let columns: Vec<ArrayRef> = vec![
        Arc::new(BinaryArray::from(digests)),
        Arc::new(to_times(through_micros)),
        Arc::new(to_times(known_micros)),
        Arc::new(BooleanArray::from(are_inherited)),
        Arc::new(StringArray::from(states)),
    ];
    let table = TableDefinition::for_view(list, catalog);
    let mut writer = DataFileWriter::new(&table);
    writer.write(&RecordBatch::try_new(table.schema, columns)?)?;
    writer.finish(name)
}

/// One file in the table of an erasure list.
#[derive(Debug, Clone)]
pub struct ErasureFile {
    location: ObjectLocation,
    pub(crate) file: AddFile,
    /// Whether the list covers only one view.
    pub(crate) has_deletions: bool,
}

impl ErasureFile {
    /// Lists the files of an erasure list below the root of a history. A list without entries has no table.
    pub async fn list(
        root: &ObjectLocation,
        list: &CatalogView,
        catalog: &Catalog,
    ) -> anyhow::Result<Vec<Self>> {
        let path = TableDefinition::for_view(list, catalog).path;
        let table = DeltaTable::open(root.join(&path)).await?;
        // The cluster may have stopped while the table was stuck.
        let waiting = backlog::list_waiting_files(&table).await?;
        let DeltaTable { folder, snapshot } = table;
        let files = snapshot.files.into_values().chain(waiting);
        let has_deletions = catalog.is_deletion_list(list);
        Ok(files
            .map(|file| Self { location: folder.join(&file.path), file, has_deletions })
            .collect())
    }

    /// Reads all entries. A key can have several, of which the greatest counts. Fails if the file is missing or
    /// damaged.
    pub async fn read(
        &self,
        blocking: BlockingExecutor,
    ) -> anyhow::Result<Vec<(KeyDigest, Erasure)>> {
        let url = self.location.url();
        let bytes = self.location.get().await?.with_context(|| format!("{url} is missing"))?;
        let decode = move || {
            let mut entries = Vec::new();
            for batch in read_batches(bytes, &TableDefinition::erasure_schema())? {
                decode_batch(&batch?, &mut entries)?;
            }
            anyhow::Ok(entries)
        };
        blocking.run(decode).await.with_context(|| format!("{url} is damaged"))
    }
}

fn decode_batch(
    batch: &RecordBatch,
    entries: &mut Vec<(KeyDigest, Erasure)>,
) -> anyhow::Result<()> {
    let through_micros = times(batch, EVENT_TIME).expect("the schema has this column");
    let digests = batch[DIGEST].as_binary::<i32>().iter();
    for (row, (digest, state)) in digests.zip(batch[STATE].as_string::<i32>()).enumerate() {
        let kind = match state {
            None if batch[IS_INHERITED].as_boolean().value(row) => ErasureKind::Inherited,
            None => ErasureKind::Dated,
            Some(BLOCKED) => ErasureKind::Blocking,
            Some(LIFTING) => ErasureKind::Lifting,
            Some(other) => bail!("a row has the unknown state {other}"),
        };
        let through = EventTime::saturating(through_micros[row].cast_unsigned());
        let erasure = Erasure { through, kind };
        let digest = digest.and_then(KeyDigest::from_bytes).context("a row has no digest")?;
        entries.push((digest, erasure));
    }
    Ok(())
}
