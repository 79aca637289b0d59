//! Reads the tables of the history, for restores, imports and builds.

use crate::{
    archiver::baseline::{EVACUATED_REGION, REMOVED_REGION},
    copy_transaction_id,
    data_file::{FileTag, read_batches, read_rows},
    delta::{AddFile, DeltaTable},
    gap::Gap,
    maintenance::rows::Erasures,
    publisher::complete_through_id,
    run_in_background,
    table::{TableDefinition, view_path},
};
use anyhow::{Context as _, ensure};
use arrow_array::{
    Array, RecordBatch,
    cast::AsArray as _,
    types::{Float32Type, Float64Type, Int32Type, Int64Type, TimestampMicrosecondType},
};
use bytes::Bytes;
use net::object_location::ObjectLocation;
use proto::{
    id::{RegionId, ViewId},
    key::EntityKey,
    name::KNOWN_TIME,
    types::ScalarType,
    value::TypedValue,
};
use registry::{Catalog, catalog::CatalogView};
use runtime::BlockingExecutor;
use std::collections::BTreeSet;

pub(crate) type Batches = Box<dyn Iterator<Item = anyhow::Result<RecordBatch>> + Send>;

/// The files of a table below each of the roots, each with its folder.
pub async fn list_files(
    roots: &[ObjectLocation],
    table: &TableDefinition,
) -> anyhow::Result<Vec<(ObjectLocation, AddFile)>> {
    let mut files = Vec::new();
    for root in roots {
        let DeltaTable { folder, snapshot } = DeltaTable::open(root.join(&table.path)).await?;
        crate::store_move::check_not_moved(root).await?;
        files.extend(snapshot.files.into_values().map(|file| (folder.clone(), file)));
    }
    Ok(files)
}

pub async fn read_erasures(
    files: &[(ObjectLocation, AddFile)],
    table: &TableDefinition,
    blocking: BlockingExecutor,
) -> anyhow::Result<Erasures> {
    let mut erasures = Erasures::for_table(table);
    for file in files.iter().filter(|(_, file)| FileTag::ErasedAt.get(file).is_some()) {
        let batches = read_batches(download(file, table).await?, &table.schema)?;
        erasures = scan(blocking, Box::new(batches), erasures, Erasures::add).await?;
    }
    Ok(erasures)
}

pub(crate) async fn scan<S: Send + 'static>(
    blocking: BlockingExecutor,
    batches: Batches,
    mut state: S,
    visit: fn(&mut S, &RecordBatch),
) -> anyhow::Result<S> {
    let scan = move || {
        for batch in batches {
            visit(&mut state, &batch?);
        }
        Ok(state)
    };
    run_in_background(blocking, scan).await
}

pub async fn download(
    (folder, file): &(ObjectLocation, AddFile),
    table: &TableDefinition,
) -> anyhow::Result<Bytes> {
    ensure!(
        FileTag::SchemaVersion.get(file) <= Some(table.schema_version.into()),
        "the view has just changed; try again"
    );
    let location = folder.join(&file.path);
    location.get().await?.with_context(|| {
        format!("{} is missing; if it was just compacted, try again", location.url())
    })
}

pub(crate) fn first_known_micros(file: &AddFile) -> Option<i64> {
    earliest_micros(file, KNOWN_TIME)
}

/// The smallest value of a column of times, rounded down to milliseconds.
pub fn earliest_micros(file: &AddFile, column: &str) -> Option<i64> {
    read_time_statistic(file, "minValues", column)
}

/// The largest value of a column of times, rounded up to milliseconds.
pub(crate) fn latest_micros(file: &AddFile, column: &str) -> Option<i64> {
    read_time_statistic(file, "maxValues", column)
}

fn read_time_statistic(file: &AddFile, statistic: &str, column: &str) -> Option<i64> {
    let stats: serde_json::Value = serde_json::from_str(&file.stats).ok()?;
    Some(stats[statistic][column].as_str()?.parse::<jiff::Timestamp>().ok()?.as_microsecond())
}

/// Returns the gaps of a view. Each has a start.
pub async fn read_gaps(roots: &[ObjectLocation], view: ViewId) -> anyhow::Result<Vec<Gap>> {
    let definition = TableDefinition::gaps();
    let mut tables = Vec::new();
    for root in roots {
        tables.push(DeltaTable::open(root.join(&definition.path)).await?);
    }
    let end_of_tables = |origin| {
        tables
            .iter()
            .find_map(|table| table.snapshot.transactions.get(&complete_through_id(origin)))
            .copied()
            .unwrap_or(0)
    };
    let mut gaps = Vec::new();
    for table in &tables {
        for file in table.snapshot.files.values() {
            let rows =
                read_rows(download(&(table.folder.clone(), file.clone()), &definition).await?)?;
            for row in &rows {
                if row["view_id"] == view.0 {
                    let mut gap = Gap::from_row(row).context("the table of gaps is damaged")?;
                    let start = *gap.start_millis.get_or_insert_with(|| end_of_tables(gap.origin));
                    let is_covered = gap.reason == REMOVED_REGION && start > gap.end_millis
                        || gap.reason == EVACUATED_REGION && start > 0;
                    if !is_covered {
                        gaps.push(gap);
                    }
                }
            }
        }
    }
    Ok(gaps)
}

pub(crate) fn read_key(
    batch: &RecordBatch,
    row: usize,
    view: &CatalogView,
) -> anyhow::Result<EntityKey> {
    let mut key = EntityKey::new();
    for (join_key, values) in view.entity.keys.iter().zip(batch.columns()) {
        key.push(join_key.ty, &read_scalar(values, row, join_key.ty))?;
    }
    Ok(key)
}

pub(crate) fn read_scalar(values: &dyn Array, index: usize, ty: ScalarType) -> TypedValue {
    match ty {
        ScalarType::Bool => TypedValue::Bool(values.as_boolean().value(index)),
        ScalarType::Int32 => TypedValue::Int32(values.as_primitive::<Int32Type>().value(index)),
        ScalarType::Int64 => TypedValue::Int64(values.as_primitive::<Int64Type>().value(index)),
        ScalarType::Float32 => {
            TypedValue::Float32(values.as_primitive::<Float32Type>().value(index))
        }
        ScalarType::Float64 => {
            TypedValue::Float64(values.as_primitive::<Float64Type>().value(index))
        }
        ScalarType::String => TypedValue::String(values.as_string::<i32>().value(index).to_owned()),
        ScalarType::Bytes => TypedValue::Bytes(values.as_binary::<i32>().value(index).to_vec()),
        ScalarType::Timestamp => {
            TypedValue::Timestamp(values.as_primitive::<TimestampMicrosecondType>().value(index))
        }
    }
}

/// Whether the tables of a view still lack files from before a restore that one of these regions has to copy.
pub(crate) async fn lacks_copy(
    roots: &[ObjectLocation],
    view: &CatalogView,
    catalog: &Catalog,
    copiers: &BTreeSet<RegionId>,
) -> anyhow::Result<bool> {
    let Some(earlier) = &catalog.registry().earlier_history else {
        return Ok(false);
    };
    let mut missing = earlier.assign_copies(&view.definition, catalog.registry());
    for root in roots {
        let table = DeltaTable::open(root.join(&view_path(view, catalog))).await?;
        missing.retain(|old, copier| {
            copiers.contains(copier)
                && !table.snapshot.transactions.contains_key(&copy_transaction_id(*old))
        });
    }
    Ok(!missing.is_empty())
}
