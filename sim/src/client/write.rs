//! Converts writes and deletions to messages, and their responses to recorded outcomes.

use super::lookup::to_wire_type;
use crate::{
    history::{
        HexBytes, RecordedRowChange, RecordedRowWrite, RejectedRow, WriteAcknowledgement,
        WriteCallOutcome,
    },
    workload::{WorkloadSchema, WorkloadView},
};
use client::gateway_error::GatewayError;
use proto::{
    id::{FeatureId, RegionId},
    reason::{CallerAction, ErrorReason},
    request::RequestId,
    types::ScalarType,
};
use tonic::Status;
use wire::v1::{self, delete_request::What as DeleteTarget};

/// A write or deletion with the request message and the rows that the history records for it.
#[derive(Debug, Clone, PartialEq)]
pub struct RecordedWrite {
    /// The request id, which is the same for all attempts.
    pub id: RequestId,
    /// The rows in the order of the message.
    pub rows: Vec<RecordedRowWrite>,
    /// The index in `rows` of the first row of each view in the message.
    first_rows: Vec<u32>,
    pub message: WriteMessage,
}

#[derive(Debug, Clone, PartialEq)]
pub enum WriteMessage {
    Write(v1::WriteRequest),
    Delete(v1::DeleteRequest),
}

/// Builds the requests that write `rows`: one for all rows that set cells, and one for each
/// deletion. `next_id` generates the request ids.
pub fn build_requests(
    schema: &WorkloadSchema,
    rows: Vec<RecordedRowWrite>,
    mut next_id: impl FnMut() -> RequestId,
) -> Vec<RecordedWrite> {
    let (deletions, updates): (Vec<_>, Vec<_>) =
        rows.into_iter().partition(|row| row.change == RecordedRowChange::Delete);
    let mut requests = Vec::new();
    if !updates.is_empty() {
        requests.push(build_write(schema, &updates, next_id()));
    }
    requests.extend(deletions.into_iter().map(|row| build_delete(schema, row, next_id())));
    requests
}

fn build_write(schema: &WorkloadSchema, rows: &[RecordedRowWrite], id: RequestId) -> RecordedWrite {
    let mut ordered_rows = Vec::new();
    let mut first_rows = Vec::new();
    let mut writes = Vec::new();
    for view in WorkloadView::ALL {
        let rows_of_view: Vec<RecordedRowWrite> =
            rows.iter().filter(|row| row.row.view == schema.view_id(view)).cloned().collect();
        if !rows_of_view.is_empty() {
            first_rows.push(u32::try_from(ordered_rows.len()).expect("a write has few rows"));
            writes.push(build_view_rows(schema, view, &rows_of_view));
            ordered_rows.extend(rows_of_view);
        }
    }
    let message = v1::WriteRequest {
        project: WorkloadSchema::PROJECT.into(),
        request_id: id.as_bytes().to_vec().into(),
        writes,
        ..v1::WriteRequest::default()
    };
    RecordedWrite { id, rows: ordered_rows, first_rows, message: WriteMessage::Write(message) }
}

fn build_delete(schema: &WorkloadSchema, row: RecordedRowWrite, id: RequestId) -> RecordedWrite {
    let view = WorkloadView::ALL.into_iter().find(|view| schema.view_id(*view) == row.row.view);
    let message = v1::DeleteRequest {
        project: WorkloadSchema::PROJECT.into(),
        what: view.map(|view| DeleteTarget::View(view.name().into())),
        keys: vec![build_key_column(schema, std::slice::from_ref(&row))],
        event_time_us: Some(row.event_time.micros().cast_signed()),
        request_id: id.as_bytes().to_vec().into(),
        ..v1::DeleteRequest::default()
    };
    RecordedWrite {
        id,
        rows: vec![row],
        first_rows: vec![0],
        message: WriteMessage::Delete(message),
    }
}

fn build_key_column(schema: &WorkloadSchema, rows: &[RecordedRowWrite]) -> v1::KeyColumn {
    let number = |row: &RecordedRowWrite| schema.key_number(&row.row).cast_signed();
    v1::KeyColumn {
        name: WorkloadSchema::KEY.into(),
        ints: rows.iter().map(number).collect(),
        ..v1::KeyColumn::default()
    }
}

fn build_view_rows(
    schema: &WorkloadSchema,
    view: WorkloadView,
    rows: &[RecordedRowWrite],
) -> v1::ViewRows {
    let features = view.features().iter().enumerate();
    let columns = features
        .map(|(index, (name, scalar))| build_column(FeatureId(index as u16), name, *scalar, rows));
    let event_time = |row: &RecordedRowWrite| row.event_time.micros().cast_signed();
    v1::ViewRows {
        view: view.name().into(),
        keys: vec![build_key_column(schema, rows)],
        features: columns.collect(),
        event_times_us: rows.iter().map(event_time).collect(),
    }
}

fn build_column(
    feature: FeatureId,
    name: &str,
    scalar: ScalarType,
    rows: &[RecordedRowWrite],
) -> v1::Column {
    let mut column = v1::Column {
        feature: name.into(),
        r#type: to_wire_type(scalar).into(),
        ..v1::Column::default()
    };
    let mut cells = Vec::new();
    for row in rows {
        let written = match &row.change {
            RecordedRowChange::Set(set) => set.iter().find(|(id, _)| *id == feature),
            RecordedRowChange::Delete => None,
        };
        let value = written.and_then(|(_, value)| value.as_ref());
        cells.push(match (written, value) {
            (None, _) => 0,
            (Some(_), Some(_)) => 1,
            (Some(_), None) => 2,
        });
        let bytes = value.map_or(&[][..], HexBytes::as_slice);
        match scalar {
            ScalarType::Float64 => column.f64.push(f64::from_bits(decode_number(bytes))),
            ScalarType::String => {
                let text = String::from_utf8(bytes.to_vec());
                let text = text.expect("the workload writes only valid text to string features");
                column.strings.push(text);
            }
            _ => column.i64.push(decode_number(bytes).cast_signed()),
        }
    }
    column.cells = cells.into();
    column
}

/// Decodes eight bytes as a number. Without bytes it returns 0, the placeholder for a missing
/// value.
fn decode_number(bytes: &[u8]) -> u64 {
    bytes.try_into().map_or(0, u64::from_le_bytes)
}

impl RecordedWrite {
    /// Converts a response to the outcome that the history records.
    pub fn outcome(&self, response: Result<v1::WriteResponse, Status>) -> WriteCallOutcome {
        match response {
            Ok(response) => self.decode_acknowledgement(response),
            Err(status) => decode_error(&status),
        }
    }

    fn decode_acknowledgement(&self, response: v1::WriteResponse) -> WriteCallOutcome {
        let mut rejected = Vec::new();
        for row in &response.rejected {
            let Some(reason) = ErrorReason::from_name(&row.reason) else {
                return WriteCallOutcome::Unknown(format!(
                    "a row was rejected for the unknown reason {:?}",
                    row.reason
                ));
            };
            let first_row = self.first_rows.get(row.write as usize).copied().unwrap_or(0);
            let row = first_row + row.row;
            rejected.push(RejectedRow { row, reason });
        }
        WriteCallOutcome::Acknowledged(WriteAcknowledgement {
            region: RegionId(1),
            superseded: u32::try_from(response.superseded).unwrap_or(u32::MAX),
            rejected,
            unknown: response.unknown,
            token: (!response.token.is_empty()).then(|| HexBytes::from_slice(&response.token)),
        })
    }
}

/// Converts an error to an outcome. Only an error that blames the request itself proves that
/// nothing was written. After any other error the outcome is unknown.
fn decode_error(status: &Status) -> WriteCallOutcome {
    let error = GatewayError::from_status(status);
    match error.known_reason() {
        Some(reason) if reason.action() == CallerAction::Correct => {
            WriteCallOutcome::Refused(reason)
        }
        _ => WriteCallOutcome::Unknown(error.to_string()),
    }
}
