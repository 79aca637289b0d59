//! Writes earlier rows of one view to a replacement, while the cluster runs.
//!
//! The cells and deletions keep their event times, and get new write times. With old ones, a region that has not received them yet
//! would seem to have deleted them.

use super::{RestoreWriter, row_routing::route_row};
use datapath::{
    error::ApiError,
    write::{
        stream::route_stream_row,
        writer::{BatchKind, EventBatch, EventOrigin, EventWrite, WriteContent},
    },
};
use proto::{
    cell_list::CellList,
    codec::DecodeError,
    event_stream::{StreamPartition, StreamRowKey, StreamRowKind},
    id::{FeatureId, Position, RowSetId, SchemaVersion},
    key::EntityKey,
    reason::ErrorReason,
    record::{RecordKind, RecordView, UNKNOWN_WRITE_TIME, encode, seal},
    row::{Cell, Row},
    schema::RowSchema,
    time::EventTime,
    value::widen,
    version::CellVersion,
};
use registry::{
    catalog::CatalogView,
    generation::ended_replacement_error,
    state::{Feature, JoinKey, View},
};
use serde::{Deserialize, Serialize};

/// A view as a backup has it.
#[derive(Debug, Serialize, Deserialize)]
pub struct BackedUpView {
    pub view: View,
    pub keys: Vec<JoinKey>,
}

impl BackedUpView {
    /// Converts concatenated records to the newest schema of `target`. Features are matched by their names.
    pub fn convert(
        &self,
        mut records: &[u8],
        target: &CatalogView,
    ) -> Result<Vec<(EntityKey, Row)>, ApiError> {
        if self.view.stream.is_some() {
            return Err(refuse(target, "in the backup, it is a stream of events"));
        }
        if self.view.aggregation.is_some() {
            return Err(refuse(target, "in the backup, its features are computed from events"));
        }
        let features = self.match_features(target)?;
        let schemas: Vec<_> = self.view.row_schemas(RowSetId::NONE).collect();
        let schema = target.newest_schema();
        // The features of the backup in their order, with the types of the target.
        let columns = features.iter().map(|id| schema.columns()[usize::from(id.0)]);
        let widened = RowSchema::new(RowSetId::NONE, SchemaVersion(u16::MAX), columns.collect());
        let mut rows = Vec::new();
        let malformed = |error: DecodeError| refuse(target, &error.to_string());
        while !records.is_empty() {
            let record = RecordView::parse(records).map_err(malformed)?;
            record.verify().map_err(malformed)?;
            records = &records[record.bytes().len()..];
            let stored = schemas.iter().find(|schema| schema.version() == record.schema_version());
            let stored =
                stored.ok_or_else(|| refuse(target, "a row has a schema that the backup lacks"))?;
            let Row { deletion, cells, .. } =
                record.to_row(stored).map_err(malformed)?.widened(stored, &widened);
            // The erasure list takes the place of an erasure's tombstone, which contains the key.
            let deletion = deletion.filter(|_| !record.is_erasure());
            let mut row = Row { deletion, ..Row::default() };
            for (cell, id) in
                cells.into_iter().zip(&features).filter_map(|(cell, id)| Some((cell?, *id)))
            {
                if matches!(&cell, Cell::Regional(values) if values.len() > 1) {
                    return Err(refuse(
                        target,
                        "its features with `combine` have values of several regions",
                    ));
                }
                row.set(id, cell);
            }
            rows.push((EntityKey::from_canonical(record.key()), row));
        }
        Ok(rows)
    }

    /// For each feature of the backup, that of `target`.
    fn match_features(&self, target: &CatalogView) -> Result<Vec<FeatureId>, ApiError> {
        if self.keys != target.entity.keys {
            return Err(refuse(target, "it has other join keys"));
        }
        let find = |feature: &Feature| {
            let fits = |present: &Feature| {
                let is_as_wide = feature.ty() == present.ty()
                    || widen(feature.ty(), present.ty(), &[0; 4]).is_some();
                is_as_wide && feature.combine == present.combine
            };
            let present = (0..)
                .map(FeatureId)
                .zip(&target.definition.features)
                .find(|(_, candidate)| candidate.has_name(&feature.name));
            let problem = || {
                format!(
                    "it has the feature {} of type {}, and the view has none like it",
                    feature.name,
                    feature.ty()
                )
            };
            present
                .filter(|(_, candidate)| fits(candidate))
                .map(|(id, _)| id)
                .ok_or_else(|| refuse(target, &problem()))
        };
        self.view.features.iter().map(find).collect()
    }
}

fn refuse(target: &CatalogView, problem: &str) -> ApiError {
    let message = format!(
        "the backup does not fit view {}: {problem}; restore it into a new cluster, and export the view there",
        target.definition.label()
    );
    ApiError::new(ErrorReason::IncompatibleChange, message)
}

/// Leaves the write times of a row to its primary. The row keeps its deletion, without which a replay of an older write
/// would bring the key back.
fn without_write_times(row: &Row) -> Row {
    // With equal write times, the deletion would hide the values that were written after it with the same event time.
    let oldest_value = row.cells.iter().flatten().map(|cell| cell.version().event_time).min();
    let deletion = row.deletion.and_then(|deletion| {
        let event_time = match oldest_value {
            Some(oldest) if oldest <= deletion.event_time => {
                EventTime::saturating(oldest.micros().checked_sub(1)?)
            }
            Some(_) | None => deletion.event_time,
        };
        Some(CellVersion { event_time, write_time: UNKNOWN_WRITE_TIME, ..deletion })
    });
    Row { deletion, ..row.clone().cells_written_at(UNKNOWN_WRITE_TIME) }
}

impl RestoreWriter {
    /// Writes rows that have the newest schema of `view`, and returns the number of those with cells. Repeating it
    /// changes no value.
    pub async fn write_to_replacement(
        &self,
        view: &CatalogView,
        rows: &[(EntityKey, Row)],
    ) -> Result<u64, ApiError> {
        let catalog = self.global.catalog();
        let generations = catalog.registry().generations.get(&view.definition.id);
        let in_progress =
            generations.and_then(|generations| Some(generations.replacement?.generation));
        if in_progress != Some(view.row_set) {
            return Err(ended_replacement_error(&view.definition.label()).into());
        }
        self.write_cells(view, rows, BatchKind::Request).await
    }

    /// Makes sure that all further chunks of a stream in this region have at least the revision that
    /// this node knows. Fails while a shard is getting lost rows back, and after a data loss.
    pub async fn write_barriers(
        &self,
        stream: &CatalogView,
        incarnations: u64,
    ) -> Result<(), ApiError> {
        let sharding = *self.global.catalog().sharding()?;
        let barriers = StreamPartition::all().map(|partition| {
            let key = StreamRowKey { partition, kind: StreamRowKind::Barrier };
            let content = WriteContent::Event(EventWrite {
                fields: CellList::default(),
                offset: None,
                accepted_at: None,
                era: Default::default(),
                blanking: None,
            });
            route_stream_row(stream, &key, content, &sharding)
        });
        let origin =
            EventOrigin::WindowBuild { origin: self.region.id(), version: SchemaVersion(1) };
        let kind = BatchKind::Events(EventBatch { origin, incarnations });
        self.write_project(stream.definition.project, barriers.collect(), kind).await
    }

    /// Like [`Self::write_to_replacement`], for any view. Primaries refuse a batch of events after a data loss.
    pub async fn write_cells(
        &self,
        view: &CatalogView,
        rows: &[(EntityKey, Row)],
        kind: BatchKind,
    ) -> Result<u64, ApiError> {
        let sharding =
            self.global.catalog().cluster_settings().expect("the cluster has a view").sharding;
        let invalid = |message: String| ApiError::new(ErrorReason::InvalidRequest, message);
        let mut routed = Vec::with_capacity(rows.len());
        for (key, row) in rows.iter().filter(|(_, row)| !row.is_empty()) {
            let row = without_write_times(row);
            let record =
                encode(&row, RecordKind::ImageAndDelta, key.as_bytes(), view.newest_schema());
            let mut record = record.map_err(|error| invalid(error.to_string()))?;
            seal(&mut record.bytes, Position(0));
            let mut row = route_row(record.bytes.into(), view, &sharding)
                .map_err(|error| invalid(error.to_string()))?;
            row.row.row = routed.len() as u32;
            routed.push(row);
        }
        let count = rows.iter().filter(|(_, row)| row.has_cells()).count() as u64;
        self.write_project(view.definition.project, routed, kind).await.map(|()| count)
    }
}
