//! Reads the tables of the history, for restores and fills.

use crate::{
    data_file::{FileTag, read_batches, read_rows},
    delta::{AddFile, DeltaTable},
    maintenance::rows::Erasures,
    publisher::complete_through_id,
    run_in_background,
    table::TableDefinition,
};
use anyhow::{Context as _, ensure};
use arrow_array::{
    Array, RecordBatch,
    cast::AsArray as _,
    types::{Float32Type, Float64Type, Int32Type, Int64Type, TimestampMicrosecondType},
};
use bytes::Bytes;
use net::object_location::ObjectLocation;
use proto::{id::ViewId, key::EntityKey, name::KNOWN_TIME, types::ScalarType, value::TypedValue};
use registry::catalog::CatalogView;
use runtime::BlockingExecutor;
use std::ops::RangeInclusive;

pub(crate) type Batches = Box<dyn Iterator<Item = anyhow::Result<RecordBatch>> + Send>;

/// A row of the table of gaps.
#[derive(Debug)]
pub(crate) struct ListedGap {
    pub origin: Option<i64>,
    pub shard: Option<i64>,
    /// The known times at which changes may be missing.
    pub micros: RangeInclusive<i64>,
    pub reason: String,
}

/// The files of a table below each of the roots, each with its folder.
pub(crate) async fn list_files(
    roots: &[ObjectLocation],
    table: &TableDefinition,
) -> anyhow::Result<Vec<(ObjectLocation, AddFile)>> {
    let mut files = Vec::new();
    for root in roots {
        let DeltaTable { folder, snapshot } = DeltaTable::open(root.join(&table.path)).await?;
        files.extend(snapshot.files.into_values().map(|file| (folder.clone(), file)));
    }
    Ok(files)
}

pub(crate) async fn read_erasures(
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

pub(crate) async fn download(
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
pub(crate) fn earliest_micros(file: &AddFile, column: &str) -> Option<i64> {
    let stats: serde_json::Value = serde_json::from_str(&file.stats).ok()?;
    Some(stats["minValues"][column].as_str()?.parse::<jiff::Timestamp>().ok()?.as_microsecond())
}

pub(crate) async fn read_gaps(
    roots: &[ObjectLocation],
    view: ViewId,
) -> anyhow::Result<Vec<ListedGap>> {
    let definition = TableDefinition::gaps();
    let mut tables = Vec::new();
    for root in roots {
        tables.push(DeltaTable::open(root.join(&definition.path)).await?);
    }
    let end_of_tables = |origin: &serde_json::Value| {
        let millis = tables
            .iter()
            .find_map(|table| table.snapshot.transactions.get(&complete_through_id(origin)));
        millis.map_or(0, |millis| millis.cast_signed() * 1_000)
    };
    let to_gap = |row: &serde_json::Value| ListedGap {
        origin: row["origin"].as_i64(),
        shard: row["shard"].as_i64(),
        micros: row["start_time"].as_i64().unwrap_or_else(|| end_of_tables(&row["origin"]))
            ..=row["end_time"].as_i64().unwrap_or(i64::MAX),
        reason: row["reason"].as_str().unwrap_or_default().to_owned(),
    };
    let mut gaps = Vec::new();
    for table in &tables {
        for file in table.snapshot.files.values() {
            let rows =
                read_rows(download(&(table.folder.clone(), file.clone()), &definition).await?)?;
            gaps.extend(rows.iter().filter(|row| row["view_id"] == view.0).map(to_gap));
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
