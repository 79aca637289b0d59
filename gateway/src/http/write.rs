//! `POST /v1/write` and `POST /v1/delete`.
//!
//! Converts rows of JSON into columns. An invalid row is rejected with its reason and keeps its
//! number, and the other rows are written.

pub(super) mod column_buffer;
pub(super) mod columns;
pub(super) mod erase;
mod response;

use super::{
    body::{
        JsonObject, RowJson, ShortList, TextBody, count_elements, for_each_element, parse,
        parse_row,
    },
    text::{RequestZone, parse_optional_bytes, parse_optional_duration},
};
use crate::{
    Gateway,
    access::{Caller, Permission},
};
use bytes::Bytes;
use columns::{KeyColumnsBuilder, ViewRowsBuilder};
use datapath::{
    admission::PendingRequest,
    api_method::ApiMethod,
    error::{ApiError, guard},
    write::check_row_total,
};
use proto::{
    conversion::input,
    limits::{ROW_BYTES, ROWS_PER_WRITE},
    reason::{ErrorReason, RequestError},
    request::{RequestId, RowRejection},
};
pub use response::{WriteJsonResponse, WriteResponseBody};
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::{Value as Json, value::RawValue};
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use wire::packed::{self, delete_request::What as DeleteTarget};

/// A write to one view with `view` and `rows`, or to several views with `writes`.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "WriteRequest")]
pub struct WriteBody<'a> {
    project: String,
    /// "view" or "view@version".
    view: Option<String>,
    #[serde(borrow)]
    #[schemars(with = "Option<Vec<RowBody>>")]
    rows: Option<&'a RawValue>,
    /// Rows of several views, instead of `view` and `rows`.
    #[serde(borrow)]
    #[schemars(with = "Option<Vec<ViewRowsBody<'a>>>")]
    writes: Option<ShortList<ViewRowsBody<'a>, ROWS_PER_WRITE>>,
    /// A UUID of version 7. Use the same one in retries. It is generated if it is omitted.
    request_id: Option<String>,
    #[serde(default)]
    ack: AckLevelBody,
    /// How long to wait, for example "200ms"; 5s if it is omitted.
    deadline: Option<String>,
    /// The token of an earlier lookup or write that this write must follow.
    token: Option<String>,
    /// For features that combine values of several regions: the region whose value is written. The
    /// default is the gateway's region.
    value_region: Option<String>,
    /// The zone of times without one, for example "America/New_York". Without it, they are refused.
    time_zone: Option<String>,
}

/// Rows of one view.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct ViewRowsBody<'a> {
    /// "view" or "view@version".
    view: String,
    #[serde(borrow)]
    #[schemars(with = "Vec<RowBody>")]
    rows: &'a RawValue,
}

/// The join keys, `event_time` (RFC 3339) and features of a row, by name. An omitted feature keeps
/// its value, while null is stored as a value. Without `event_time`, the time of the write is used.
#[derive(JsonSchema)]
#[schemars(transparent)]
#[expect(dead_code, reason = "only its schema is used: rows are parsed one by one")]
struct RowBody(BTreeMap<String, Json>);

/// A deletion of rows in one view, or in all views of an entity.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "DeleteRequest")]
pub struct DeleteBody<'a> {
    project: String,
    view: Option<String>,
    entity: Option<String>,
    /// The join keys of each row.
    #[serde(borrow)]
    #[schemars(with = "Vec<BTreeMap<String, Json>>")]
    keys: &'a RawValue,
    /// RFC 3339. If it is null or omitted, the time of the deletion is used.
    event_time: Option<Json>,
    /// The zone of times without one, for example "America/New_York". Without it, they are refused.
    time_zone: Option<String>,
    /// A UUID of version 7. Use the same one in retries. It is generated if it is omitted.
    request_id: Option<String>,
    #[serde(default)]
    ack: AckLevelBody,
    /// How long to wait, for example "200ms"; 5s if it is omitted.
    deadline: Option<String>,
}

/// When the write is acknowledged: when it is durable in the region that accepted it, in one other
/// region too, or in all regions that hold the view.
#[derive(Debug, Clone, Copy, Default, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
enum AckLevelBody {
    #[default]
    Region,
    OneOther,
    All,
}

impl From<AckLevelBody> for i32 {
    fn from(ack: AckLevelBody) -> Self {
        match ack {
            AckLevelBody::Region => packed::Ack::Region,
            AckLevelBody::OneOther => packed::Ack::OneOther,
            AckLevelBody::All => packed::Ack::All,
        }
        .into()
    }
}

/// A body whose rows are in columns.
struct ParsedBody<T> {
    request: T,
    rejected: Vec<RowRejection>,
    deadline: Option<Duration>,
    has_several_writes: bool,
}

/// Executes a write.
pub async fn write(
    gateway: &Arc<Gateway>,
    caller: &Caller,
    TextBody(text, mut pending): TextBody,
) -> Result<WriteJsonResponse, ApiError> {
    let body = guard(|| parse_write(gateway, caller, &text, &mut pending))
        .inspect_err(|failure| gateway.trace_refusal(ApiMethod::Write, caller, failure))?;
    // A large text should not wait for the replicas.
    drop(text);
    let response = gateway.write(caller, &body.request, body.rejected, body.deadline).await?;
    Ok(WriteJsonResponse { response, has_several_writes: body.has_several_writes })
}

/// Converts a write into columns, whose memory it adds to `pending`.
fn parse_write(
    gateway: &Gateway,
    caller: &Caller,
    text: &[u8],
    pending: &mut PendingRequest,
) -> Result<ParsedBody<packed::WriteRequest>, ApiError> {
    let body: WriteBody<'_> = parse(text)?;
    // Check the permission first, so that callers without it cannot find out whether the project
    // exists.
    caller.require_in_project(Permission::Write, &body.project)?;
    let has_several_writes = body.writes.is_some();
    let writes = match (body.view, body.rows, body.writes) {
        (Some(view), Some(rows), None) => vec![ViewRowsBody { view, rows }],
        (None, None, Some(writes)) => {
            // Each view needs at least one row.
            check_row_total(writes.length)?;
            writes.elements
        }
        _ => {
            let message = "give a view with its rows, or writes: a list of views with their rows";
            return Err(ApiError::new(ErrorReason::InvalidRequest, message));
        }
    };
    let catalog = gateway.catalog()?;
    let project = catalog.project(&body.project)?;
    let zone = RequestZone::parse(body.time_zone.as_deref())?;
    let mut rejected = Vec::new();
    let mut view_rows = Vec::new();
    let mut row_total = 0;
    for (write_index, view_body) in (0..).zip(&writes) {
        let path = if has_several_writes {
            format!("writes[{write_index}].rows")
        } else {
            "rows".to_owned()
        };
        let row_count = count_elements(view_body.rows, &path)?;
        row_total += row_count;
        check_row_total(row_total)?;
        let view = project.view(&view_body.view)?;
        view.check_is_not_fed_by_stream()?;
        let mut columns = ViewRowsBuilder::new(view, row_count, zone.rules());
        for_each_row(view_body.rows, &path, |row, object| {
            let pushed = match object {
                RowJson::Object(object) => columns.push(row, &object),
                RowJson::TooLarge => {
                    // An empty row is invalid too, and reserves the place of this one.
                    let _ = columns.push(row, &JsonObject::default());
                    Err(row_too_large())
                }
            };
            if let Err(error) = pushed {
                rejected.push(new_rejection(write_index, row, error));
            }
            pending.add_bytes(columns.take_new_bytes())
        })?;
        view_rows.push(columns.finish(view_body.view.clone())?);
    }
    let request = packed::WriteRequest {
        project: body.project,
        request_id: parse_request_id(body.request_id.as_deref())?,
        writes: view_rows,
        ack: body.ack.into(),
        token: parse_optional_bytes("token", body.token.as_deref())?.into(),
        value_region: body.value_region.unwrap_or_default(),
        backfill: None,
    };
    Ok(ParsedBody {
        request,
        rejected,
        deadline: parse_optional_duration("deadline", body.deadline.as_deref())?,
        has_several_writes,
    })
}

/// Executes a deletion.
pub async fn delete(
    gateway: &Arc<Gateway>,
    caller: &Caller,
    TextBody(text, _pending): TextBody,
) -> Result<WriteJsonResponse, ApiError> {
    let body = guard(|| parse_deletion(gateway, caller, &text))
        .inspect_err(|failure| gateway.trace_refusal(ApiMethod::Delete, caller, failure))?;
    drop(text);
    let response = gateway.delete(caller, &body.request, body.rejected, body.deadline).await?;
    Ok(WriteJsonResponse { response, has_several_writes: body.has_several_writes })
}

fn parse_deletion(
    gateway: &Gateway,
    caller: &Caller,
    text: &[u8],
) -> Result<ParsedBody<packed::DeleteRequest>, ApiError> {
    let body: DeleteBody<'_> = parse(text)?;
    // Check the permission first, so that callers without it cannot find out whether the project
    // exists.
    caller.require_in_project(Permission::Write, &body.project)?;
    let catalog = gateway.catalog()?;
    let project = catalog.project(&body.project)?;
    let zone = RequestZone::parse(body.time_zone.as_deref())?;
    let (entity, target, views) = match (body.view, body.entity) {
        (Some(view), None) => {
            let target = project.view(&view)?;
            catalog.check_can_delete(target)?;
            (Arc::clone(&target.entity), DeleteTarget::View(view), 1)
        }
        (None, Some(name)) => {
            let entity = Arc::clone(project.entity(&name)?);
            let views =
                project.views.values().flatten().filter(|view| view.entity.id == entity.id).count();
            (entity, DeleteTarget::Entity(name), views)
        }
        _ => {
            return Err(ApiError::new(
                ErrorReason::InvalidRequest,
                "name either a view or an entity",
            ));
        }
    };
    let mut keys = KeyColumnsBuilder::new(&entity, zone.rules());
    let mut rejected = Vec::new();
    let row_count = count_elements(body.keys, "keys")?;
    check_row_total(row_count)?;
    if entity.keys.is_empty() && row_count != 1 {
        let message = "the view has no entity; give keys: [{}] for its one row";
        return Err(ApiError::for_field(ErrorReason::InvalidRequest, "keys", message));
    }
    for_each_row(body.keys, "keys", |row, object| {
        let pushed = match object {
            RowJson::Object(object) => {
                let name_check = keys.reject_unknown_names(&object);
                keys.push(&object).and(name_check)
            }
            RowJson::TooLarge => {
                let _ = keys.push(&JsonObject::default());
                Err(row_too_large())
            }
        };
        if let Err(error) = pushed {
            // The deletion of an entity consists of one write per view, and the row is rejected in
            // each of them.
            let write_indexes = 0..u32::try_from(views).expect("views are limited");
            rejected.extend(
                write_indexes.map(|write_index| new_rejection(write_index, row, error.clone())),
            );
        }
        Ok(())
    })?;
    let event_time = body
        .event_time
        .filter(|time| !time.is_null())
        .map(|time| input::convert_time(&time, &zone.rules()))
        .transpose();
    let request = packed::DeleteRequest {
        project: body.project,
        what: Some(target),
        keys: keys.finish(),
        event_time_us: event_time
            .map_err(|fault| ApiError::for_field(ErrorReason::WrongType, "event_time", fault.0))?,
        request_id: parse_request_id(body.request_id.as_deref())?,
        ack: body.ack.into(),
    };
    Ok(ParsedBody {
        request,
        rejected,
        deadline: parse_optional_duration("deadline", body.deadline.as_deref())?,
        has_several_writes: false,
    })
}

/// Parses the rows of a list one after the other, so that only one is in memory.
fn for_each_row(
    rows: &RawValue,
    path: &str,
    mut handle: impl FnMut(usize, RowJson) -> Result<(), ApiError>,
) -> Result<(), ApiError> {
    let mut row = 0;
    for_each_element(rows, path, |text| {
        handle(row, parse_row(text, || format!("{path}[{row}]"))?)?;
        row += 1;
        Ok(())
    })
}

fn row_too_large() -> RequestError {
    let message = format!("the row has more values than fit into {ROW_BYTES} bytes; split it");
    RequestError::new(ErrorReason::TooLarge, message)
}

fn new_rejection(write: u32, row: usize, error: RequestError) -> RowRejection {
    RowRejection { write, row: u32::try_from(row).unwrap_or(u32::MAX), error }
}

pub(super) fn parse_request_id(text: Option<&str>) -> Result<Bytes, RequestError> {
    let Some(text) = text else {
        return Ok(Bytes::new());
    };
    let id: RequestId = text.parse().map_err(|error: proto::request::InvalidRequestIdError| {
        RequestError::for_field(ErrorReason::InvalidRequest, "request_id", error.to_string())
    })?;
    Ok(Bytes::copy_from_slice(id.as_bytes()))
}
