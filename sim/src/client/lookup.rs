//! Converts lookups to messages, and their responses to recorded cells.

use crate::{
    history::{
        HexBytes, LookupCallOutcome, LookupValues, OriginStaleness, ReadCell, ReadCellStatus,
        RequestedCells, TokenBytes,
    },
    workload::{WorkloadSchema, WorkloadView},
};
use client::gateway_error::GatewayError;
use proto::{
    id::{FeatureId, RegionId},
    reason::ErrorReason,
    time::EventTime,
    types::ScalarType,
};
use std::collections::BTreeSet;
use wire::v1::{self, lookup_request::Select};

/// A lookup with the request message and the cells that the history records for it.
#[derive(Debug, Clone, PartialEq)]
pub struct RecordedLookup {
    /// The requested cells in the order of the history: view by view, and within a view key by key.
    pub requested_cells: Vec<RequestedCells>,
    pub message: v1::LookupRequest,
    key_count: usize,
    columns: Vec<(WorkloadView, FeatureId)>,
}

/// Builds a lookup that includes all requested cells. A response is a table, so the lookup requests
/// every requested feature for every requested key, also in combinations that were not requested.
pub fn build_lookup(
    schema: &WorkloadSchema,
    requested_cells: &[RequestedCells],
    token: Option<&TokenBytes>,
    with_event_times: bool,
) -> RecordedLookup {
    let key_numbers: BTreeSet<u64> =
        requested_cells.iter().map(|cells| schema.key_number(&cells.row)).collect();
    let mut columns = BTreeSet::new();
    for view in WorkloadView::ALL {
        let cells_of_view =
            requested_cells.iter().filter(|cells| cells.row.view == schema.view_id(view));
        columns.extend(
            cells_of_view.flat_map(|cells| cells.features.iter().map(|feature| (view, *feature))),
        );
    }
    let names = columns.iter().map(|(view, feature)| feature_name(*view, *feature));
    let features = v1::Features { names: names.collect() };
    let key = v1::KeyColumn {
        name: WorkloadSchema::KEY.into(),
        ints: key_numbers.iter().map(|number| number.cast_signed()).collect(),
        ..v1::KeyColumn::default()
    };
    let message = v1::LookupRequest {
        project: WorkloadSchema::PROJECT.into(),
        select: Some(Select::Features(features)),
        rows: vec![key],
        token: token.map_or_else(Vec::new, |token| token.as_slice().to_vec()).into(),
        event_times: with_event_times,
        on_unavailable: v1::OnUnavailable::Serve.into(),
        ..v1::LookupRequest::default()
    };
    RecordedLookup {
        requested_cells: build_requested_cells(schema, &key_numbers, &columns),
        message,
        key_count: key_numbers.len(),
        columns: columns.into_iter().collect(),
    }
}

fn build_requested_cells(
    schema: &WorkloadSchema,
    key_numbers: &BTreeSet<u64>,
    columns: &BTreeSet<(WorkloadView, FeatureId)>,
) -> Vec<RequestedCells> {
    let mut table = Vec::new();
    for view in WorkloadView::ALL {
        let features: Vec<FeatureId> = columns
            .iter()
            .filter(|(column_view, _)| *column_view == view)
            .map(|(_, feature)| *feature)
            .collect();
        if !features.is_empty() {
            table.extend(key_numbers.iter().map(|number| RequestedCells {
                row: schema.row(view, *number),
                features: features.clone(),
            }));
        }
    }
    table
}

fn feature_name(view: WorkloadView, feature: FeatureId) -> String {
    let (feature, _) = view.features()[usize::from(feature.0)];
    format!("{}:{feature}", view.name())
}

/// The protobuf type that corresponds to a scalar type of the workload.
pub fn to_wire_type(scalar: ScalarType) -> v1::Type {
    match scalar {
        ScalarType::Float64 => v1::Type::Float64,
        ScalarType::String => v1::Type::String,
        _ => v1::Type::Int64,
    }
}

impl RecordedLookup {
    /// Converts a response to the outcome that the history records.
    pub fn outcome(
        &self,
        response: Result<v1::LookupResponse, tonic::Status>,
    ) -> LookupCallOutcome {
        let status = match response {
            Ok(response) => {
                let unexpected_table =
                    || LookupCallOutcome::Failed("the response is not the requested table".into());
                return self
                    .values(&response)
                    .map_or_else(unexpected_table, LookupCallOutcome::Values);
            }
            Err(status) => status,
        };
        let error = GatewayError::from_status(&status);
        match error.known_reason() {
            Some(ErrorReason::Stale) => LookupCallOutcome::Stale,
            _ => LookupCallOutcome::Failed(error.to_string()),
        }
    }

    fn values(&self, response: &v1::LookupResponse) -> Option<LookupValues> {
        if response.columns.len() != self.columns.len()
            || response.row_count as usize != self.key_count
        {
            return None;
        }
        let mut rows: Vec<Vec<ReadCell>> = vec![Vec::new(); self.requested_cells.len()];
        let mut first_row_of_view = 0;
        let mut last_view = None;
        for ((view, feature), column) in self.columns.iter().zip(&response.columns) {
            if last_view.replace(*view).is_some_and(|last| last != *view) {
                first_row_of_view += self.key_count;
            }
            if column.feature != feature_name(*view, *feature) {
                return None;
            }
            let (_, scalar) = view.features()[usize::from(feature.0)];
            for row in 0..self.key_count {
                rows[first_row_of_view + row].push(decode_cell(response, column, scalar, row)?);
            }
        }
        let staleness = response
            .staleness
            .iter()
            .map(|origin| OriginStaleness { origin: RegionId(1), micros: origin.micros });
        Some(LookupValues {
            rows,
            region: RegionId(1),
            replica: String::new(),
            stale: response.stale,
            staleness: staleness.collect(),
            token: (!response.token.is_empty()).then(|| HexBytes::from_slice(&response.token)),
        })
    }
}

/// Reads one value. Returns `None` if the response is inconsistent.
fn decode_cell(
    response: &v1::LookupResponse,
    column: &v1::Column,
    scalar: ScalarType,
    row: usize,
) -> Option<ReadCell> {
    let status = match (column.statuses as usize).checked_sub(1) {
        None => ReadCellStatus::Present,
        Some(index) => decode_status(*response.statuses.get(index)?.get(row)?)?,
    };
    let value = match (status, scalar) {
        (ReadCellStatus::Present, ScalarType::Float64) => {
            Some(HexBytes::from_slice(&column.f64.get(row)?.to_bits().to_le_bytes()))
        }
        (ReadCellStatus::Present, ScalarType::String) => {
            Some(HexBytes::from_slice(column.strings.get(row)?.as_bytes()))
        }
        (ReadCellStatus::Present, _) => {
            Some(HexBytes::from_slice(&column.i64.get(row)?.to_le_bytes()))
        }
        _ => None,
    };
    let event_time = match (column.times as usize).checked_sub(1) {
        None => None,
        // 0 means that there is no row.
        Some(index) => Some(*response.times.get(index)?.micros.get(row)?).filter(|time| *time != 0),
    };
    Some(ReadCell { status, value, event_time: event_time.and_then(EventTime::from_micros) })
}

/// Decodes a status. No feature of the workload has a default, so the status for a default value
/// does not occur.
const fn decode_status(byte: u8) -> Option<ReadCellStatus> {
    match byte {
        1 => Some(ReadCellStatus::Present),
        2 => Some(ReadCellStatus::NullValue),
        3 => Some(ReadCellStatus::NotFound),
        4 => Some(ReadCellStatus::OutsideMaxAge),
        5 => Some(ReadCellStatus::Unavailable),
        _ => None,
    }
}
