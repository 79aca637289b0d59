//! `POST /push` and `POST /write-to-online-store`.
//!
//! If a row of a data frame cannot be parsed, no row is written, because Feast has no notion of
//! rejected rows. A large frame becomes several writes, because Feast's clients send it in one
//! request, whatever its size is.

use super::{
    FeastCall,
    data_frame::DataFrame,
    error::FeastError,
    names::find_foreign_view,
    validate::{BodyValidator, Flag},
};
use crate::{FeastCompatibility, Gateway, http::write::columns::ViewRowsBuilder};
use axum::{body::Body, http::StatusCode};
use datapath::{
    admission::PendingRequest,
    error::{ApiError, guard},
};
use proto::{conversion::input::Rules, limits::ROWS_PER_WRITE, reason::ErrorReason};
use registry::catalog::CatalogView;
use std::{ops::Range, sync::Arc, time::Duration};
use tokio::time::sleep;
use wire::packed;

/// How long the parts of a data frame wait in total until they can be written.
const MAX_WAIT: Duration = Duration::from_secs(60);
const MIN_RETRY_DELAY: Duration = Duration::from_millis(50);
/// The deadline of each part of a data frame. Feast's clients wait as long as it takes, and the rows
/// of one key are written one after the other.
const PART_TIMEOUT: Duration = Duration::from_secs(30);

/// Writes a push. The name of the push source is the name of the view.
pub async fn push(
    gateway: &Arc<Gateway>,
    call: &FeastCall,
    body: Body,
) -> Result<FrameCounts, FeastError> {
    let (mut validator, mut pending) = BodyValidator::read(gateway, body).await?;
    let source = validator.text("push_source_name");
    let frame = validator.object("df");
    validator.flag("allow_registry_cache", Flag::Yes);
    let target_store = validator.text_or("to", "online");
    validator.flag("transform_on_write", Flag::Yes);
    validator.check()?;
    let frame = guard(|| DataFrame::from_columns(frame))?;
    check_target(&target_store)?;
    let view = find_view(gateway, call, &source, || {
        let message = format!("Unable to find push source '{source}'.");
        let status = StatusCode::UNPROCESSABLE_ENTITY;
        FeastError::feast(status, "PushSourceNotFoundException", message)
    })?;
    write_frame(gateway, call, &view, frame, &mut pending).await
}

/// Writes rows to a feature view.
pub async fn write(
    gateway: &Arc<Gateway>,
    call: &FeastCall,
    body: Body,
) -> Result<FrameCounts, FeastError> {
    let (mut validator, mut pending) = BodyValidator::read(gateway, body).await?;
    let name = validator.text("feature_view_name");
    let frame = validator.object("df");
    validator.flag("allow_registry_cache", Flag::Yes);
    validator.flag("transform_on_write", Flag::Yes);
    validator.check()?;
    let frame = guard(|| DataFrame::from_columns(frame))?;
    let view = find_view(gateway, call, &name, || {
        let message = format!("Can't recognize feast object with a name {name}");
        FeastError::feast(StatusCode::NOT_FOUND, "FeastObjectNotFoundException", message)
    })?;
    write_frame(gateway, call, &view, frame, &mut pending).await
}

/// Rejects pushes to an offline store, because Atoll has none. Writing only the online part would
/// look like success.
fn check_target(target_store: &str) -> Result<(), FeastError> {
    match target_store {
        "online" => Ok(()),
        "offline" | "online_and_offline" => Err(FeastError::caller(format!(
            "Atoll has no offline store: push to \"online\", and write offline rows to your offline store ({target_store} \
             was requested)"
        ))),
        other => Err(FeastError::caller(format!(
            "{other} is not a supported push format. Please specify one of these ['online', 'offline', \
             'online_and_offline']."
        ))),
    }
}

fn find_view(
    gateway: &Gateway,
    call: &FeastCall,
    name: &str,
    not_found: impl Fn() -> FeastError,
) -> Result<Arc<CatalogView>, FeastError> {
    let catalog = gateway.catalog().map_err(|_| not_found())?;
    let project = catalog.project(&call.project).map_err(|_| not_found())?;
    let view = find_foreign_view(project, name, not_found)?;
    view.check_is_not_fed_by_stream()?;
    if !name.contains('@') {
        project.view_to_write(view.definition.name.as_str())?;
    }
    Ok(Arc::clone(view))
}

async fn write_frame(
    gateway: &Arc<Gateway>,
    call: &FeastCall,
    view: &CatalogView,
    mut frame: DataFrame,
    pending: &mut PendingRequest,
) -> Result<FrameCounts, FeastError> {
    if frame.row_count() == 0 {
        return Ok(FrameCounts::default());
    }
    guard(|| frame.assign_columns(view, call.compat))?;
    guard(|| frame.check_columns(view, call.compat))?;
    // An event counts even if all its fields are null.
    if call.compat == FeastCompatibility::Python && !view.is_stream() && frame.has_only_nulls(view)
    {
        return Ok(FrameCounts::default());
    }
    let row_count = frame.row_count();
    let first_rows = (0..row_count).step_by(ROWS_PER_WRITE);
    let requests = first_rows.map(|first| {
        let rows = first..row_count.min(first + ROWS_PER_WRITE);
        guard(|| build_request(call, view, &frame, rows, pending))
    });
    // No row is written before all rows are parsed.
    let requests: Vec<packed::WriteRequest> = requests.collect::<Result<_, _>>()?;
    drop(frame);
    let mut outcome = FrameOutcome::default();
    let mut waited = Duration::ZERO;
    for (index, request) in requests.iter().enumerate() {
        let first_row = index * ROWS_PER_WRITE;
        let response = if first_row == 0 {
            gateway.write(&call.caller, request, Vec::new(), Some(PART_TIMEOUT)).await
        } else {
            write_when_possible(gateway, call, request, &mut waited).await
        };
        let response = response.map_err(|mut failure| {
            if first_row > 0 {
                let progress = format!(
                    "; the first {first_row} of {row_count} rows were written; {}",
                    retry_advice(view)
                );
                failure.message.push_str(&progress);
            }
            failure
        })?;
        outcome.add(first_row, &response);
    }
    outcome.check(row_count, view)
}

/// Feast's requests have no id, so only an `event_id` can reveal a repeated event.
fn retry_advice(view: &CatalogView) -> &'static str {
    if view.definition.events().is_some() && view.definition.event_ids().is_none() {
        "sending these events again may count them twice; for safe retries, use /v1/write with a \
         request_id"
    } else {
        "write all of them again, which is safe"
    }
}

/// Writes a later part of a frame. If a quota or the load does not allow it now, it waits: the client
/// cannot split the frame, and its first rows are written already.
async fn write_when_possible(
    gateway: &Arc<Gateway>,
    call: &FeastCall,
    request: &packed::WriteRequest,
    waited: &mut Duration,
) -> Result<packed::WriteResponse, ApiError> {
    loop {
        let response = gateway.write(&call.caller, request, Vec::new(), Some(PART_TIMEOUT)).await;
        let retry_after = response.as_ref().err().and_then(|error| error.retry_after);
        let Some(delay) = retry_after.map(|delay| delay.max(MIN_RETRY_DELAY)) else {
            return response;
        };
        *waited += delay;
        if *waited > MAX_WAIT {
            return response;
        }
        sleep(delay).await;
    }
}

fn build_request(
    call: &FeastCall,
    view: &CatalogView,
    frame: &DataFrame,
    rows: Range<usize>,
    pending: &mut PendingRequest,
) -> Result<packed::WriteRequest, FeastError> {
    let mut columns = ViewRowsBuilder::new(view, rows.len(), Rules::REQUEST);
    for (index, row) in rows.enumerate() {
        let object = frame.to_row_object(row, view, call.compat)?;
        let push_result = columns.push(index, &object);
        push_result.map_err(|error| FeastError::caller(format!("row {row}: {error}")))?;
        pending.add_bytes(columns.take_new_bytes())?;
    }
    Ok(packed::WriteRequest {
        project: call.project.clone(),
        writes: vec![
            columns.finish(format!("{}@{}", view.definition.name, view.definition.version))?,
        ],
        ..Default::default()
    })
}

/// The rows of a data frame that were accepted and that no lookup returns.
#[derive(Default)]
pub struct FrameCounts {
    superseded: u64,
    expired: u64,
    erased: u64,
    duplicates: u64,
}

impl FrameCounts {
    /// Returns the counts as headers, because Feast's responses have no place for them.
    pub fn to_headers(&self) -> [(&'static str, String); 4] {
        [
            ("atoll-superseded", self.superseded.to_string()),
            ("atoll-expired", self.expired.to_string()),
            ("atoll-erased", self.erased.to_string()),
            ("atoll-duplicates", self.duplicates.to_string()),
        ]
    }
}

/// What became of the rows of a data frame.
#[derive(Default)]
struct FrameOutcome {
    counts: FrameCounts,
    rejected_count: usize,
    /// The first rejected row, and why it was rejected.
    first_rejection: Option<String>,
    unknown_count: usize,
}

impl FrameOutcome {
    /// Adds the response to the write whose first row is `first_row`.
    fn add(&mut self, first_row: usize, response: &packed::WriteResponse) {
        self.counts.superseded += response.superseded;
        self.counts.expired += response.expired;
        self.counts.erased += response.erased;
        self.counts.duplicates += response.duplicates;
        // Nothing is wrong with a row for which the time was too short.
        let rejections = response.rejected.iter();
        let (late, rejected): (Vec<_>, Vec<_>) =
            rejections.partition(|row| row.reason == ErrorReason::Deadline.as_str());
        self.rejected_count += rejected.len();
        self.unknown_count += response.unknown.len() + late.len();
        if let (None, Some(first)) = (&self.first_rejection, rejected.first()) {
            let row = first_row + first.row as usize;
            let text = format!("row {row}: {} [{}]", first.message, first.reason);
            self.first_rejection = Some(text);
        }
    }

    /// Returns an error unless all rows are durable.
    fn check(self, row_count: usize, view: &CatalogView) -> Result<FrameCounts, FeastError> {
        if let Some(rejection) = self.first_rejection {
            return Err(FeastError::caller(format!(
                "{} of {row_count} rows were rejected and the others written; {rejection}",
                self.rejected_count
            )));
        }
        if self.unknown_count == 0 {
            return Ok(self.counts);
        }
        let message = format!(
            "{} of {row_count} rows were not confirmed by the deadline: {}",
            self.unknown_count,
            retry_advice(view)
        );
        Err(FeastError::text(StatusCode::GATEWAY_TIMEOUT, message))
    }
}
