//! Converts the replicas' records of a row to a readable report. Pure.

use super::{ReplicaRowRequest, ReplicaRowResponse, aggregates::ExplainedKey};
use anyhow::{Context as _, anyhow};
use proto::{
    conversion::value_json,
    id::RegionId,
    record::RecordView,
    row::{Cell, CellValue, Row},
    types::FeatureType,
    value::TypedValue,
    version::CellVersion,
};
use registry::catalog::{Catalog, CatalogView, ViewKind};
use shards::maintenance::consistency_check::ReplicaNode;
use wire::v1;

/// The definitions and the time that the report uses.
pub(super) struct ExplainContext<'a> {
    pub(super) catalog: &'a Catalog,
    pub(super) now_micros: u64,
}

/// The requested row and the replicas' responses.
pub(super) struct ExplainReport {
    pub(super) request: ReplicaRowRequest,
    pub(super) responses: Vec<ReplicaRows>,
}

pub(super) struct ReplicaRows {
    pub(super) replica: ReplicaNode,
    pub(super) row: ReplicaRowResponse,
    /// Only aggregate views have one.
    pub(super) overlay: ReplicaRowResponse,
}

impl ExplainReport {
    pub(super) fn into_response(self, context: &ExplainContext<'_>) -> v1::ExplainResponse {
        let view = context.catalog.view(self.request.view);
        let mut response =
            v1::ExplainResponse { shard: self.request.shard.0.into(), ..Default::default() };
        let Some(view) = view else {
            return response;
        };
        response.view = view.definition.label();
        response.served_from_us = oldest_served_event_time(view, context.now_micros);
        response.retained_from_us =
            i64::try_from(view.expiry_watermark.micros()).unwrap_or(i64::MAX);
        // Leaves out nodes of other regions that have no replica of the shard.
        for rows in
            self.responses.into_iter().filter(|rows| rows.row != ReplicaRowResponse::NoReplica)
        {
            let mut replica = v1::ExplainedReplica {
                region: rows.replica.region,
                node: rows.replica.name,
                ..Default::default()
            };
            let explain = || {
                let row = decode_response(rows.row, view)?;
                replica.deletion = row.deletion.map(|version| encode_version(version, context));
                match &view.kind {
                    ViewKind::Rows => replica.cells = explain_cells(&row, view, context),
                    ViewKind::Stream(_) => {}
                    ViewKind::Aggregate(aggregate) => {
                        let layers = [row, decode_response(rows.overlay, view)?];
                        let key =
                            ExplainedKey { layers, view, aggregates: &aggregate.stored, context };
                        replica.cells = key.explain_cells()?;
                        if response.tiles.is_empty() {
                            response.tiles = key.explain_tiles()?;
                        }
                    }
                }
                anyhow::Ok(())
            };
            replica.error = explain().err().map_or_default(|error| error.to_string());
            response.replicas.push(replica);
        }
        response
    }
}

/// The oldest event time whose values lookups still return; `None` if values never expire.
fn oldest_served_event_time(view: &CatalogView, now_micros: u64) -> Option<i64> {
    let ttl = view.definition.settings.ttl.span()?.duration();
    let ttl = u64::try_from(ttl.as_micros()).unwrap_or(u64::MAX);
    i64::try_from(now_micros.saturating_sub(ttl)).ok()
}

fn decode_response(response: ReplicaRowResponse, view: &CatalogView) -> anyhow::Result<Row> {
    match response {
        ReplicaRowResponse::Row(record) => decode_row(&record, view),
        ReplicaRowResponse::Absent | ReplicaRowResponse::NoReplica => Ok(Row::default()),
        ReplicaRowResponse::Unreadable(reason) => Err(anyhow!(reason)),
    }
}

fn decode_row(record: &[u8], view: &CatalogView) -> anyhow::Result<Row> {
    let record = RecordView::parse(record)?;
    record.verify()?;
    let version = record.schema_version();
    let schema = view
        .schema(version)
        .with_context(|| format!("this node does not know schema version {version} yet"))?;
    let row = record.to_row(schema)?;
    Ok(row.widened(schema, view.newest_schema()))
}

fn explain_cells(
    row: &Row,
    view: &CatalogView,
    context: &ExplainContext<'_>,
) -> Vec<v1::ExplainedCell> {
    let mut cells = Vec::new();
    for (feature, cell) in view.definition.features.iter().zip(&row.cells) {
        let mut add = |region, version, content: &CellValue| {
            cells.push(v1::ExplainedCell {
                feature: feature.name.to_string(),
                value_region: region,
                writer: String::new(),
                value: render_value(content, feature.ty()),
                version: Some(encode_version(version, context)),
                status: find_status(version, content, view, context).as_str_name().into(),
            });
        };
        match cell {
            Some(Cell::Latest { version, content }) => add(String::new(), *version, content),
            Some(Cell::Regional(regional_values)) => {
                for regional_value in regional_values {
                    add(
                        region_name(regional_value.region, context),
                        regional_value.version,
                        &regional_value.content,
                    );
                }
            }
            Some(Cell::Aggregates(_)) | None => {}
        }
    }
    cells
}

fn find_status(
    version: CellVersion,
    content: &CellValue,
    view: &CatalogView,
    context: &ExplainContext<'_>,
) -> v1::ValueStatus {
    let served_from = oldest_served_event_time(view, context.now_micros);
    if version.event_time < view.expiry_watermark {
        v1::ValueStatus::NotFound
    } else if served_from.is_some_and(|from| version.event_time.micros().cast_signed() < from) {
        v1::ValueStatus::OutsideMaxAge
    } else if *content == CellValue::Null {
        v1::ValueStatus::NullValue
    } else {
        v1::ValueStatus::Present
    }
}

pub(super) fn render_value(content: &CellValue, ty: FeatureType) -> String {
    match content {
        CellValue::Null => "null".into(),
        CellValue::Value(bytes) => match TypedValue::decode(ty, bytes) {
            Ok(value) => value_json::render(&value).to_string(),
            Err(error) => format!("invalid value: {error}"),
        },
    }
}

pub(super) fn encode_version(
    version: CellVersion,
    context: &ExplainContext<'_>,
) -> v1::ExplainedVersion {
    v1::ExplainedVersion {
        event_time_us: i64::try_from(version.event_time.micros()).unwrap_or(i64::MAX),
        write_time_ms: version.write_time.millis(),
        origin: region_name(version.origin, context),
    }
}

pub(super) fn region_name(region: RegionId, context: &ExplainContext<'_>) -> String {
    let known_region = context.catalog.registry().regions.get(&region);
    known_region
        .map_or_else(|| region.to_string(), |known_region| known_region.settings.name.to_string())
}
