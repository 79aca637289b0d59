//! Fills a replacement with the rows that a view had at a time, or in a backup. The caller begins and completes it.

use super::ReplacementHandler;
use crate::{admin::history::NO_OBJECT_STORE, node::Node};
use datapath::error::ApiError;
use futures::{FutureExt as _, StreamExt as _, stream};
use gateway::{
    access::Caller,
    admin::{AdminContext, Responses},
};
use history::{PastRows, RestoreError};
use proto::{
    conversion::value_text::format_micros, key::EntityKey, reason::ErrorReason, row::Row,
    time::EventTime,
};
use registry::{
    catalog::{CatalogView, ViewKind},
    duration::DurationLimit,
};
use shards::backup::restore::{RestoreWriter, view_rows::BackedUpView};
use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::time::{Instant, sleep, timeout};
use wire::v1;

const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
/// How long rows are sent again. Primaries may be replaced meanwhile.
const RETRY_TIMEOUT: Duration = Duration::from_mins(1);
const RETRY_PAUSE: Duration = Duration::from_millis(500);

impl ReplacementHandler {
    pub(super) async fn restore_view_rows(
        &self,
        context: &AdminContext,
        request: v1::RestoreViewRowsRequest,
    ) -> Result<u64, ApiError> {
        let view = self.find_replacement_rows(context, &request.project, &request.target)?;
        view.check_is_not_fed_by_stream()?;
        let backed_up: BackedUpView = serde_json::from_slice(request.definition.as_bytes())
            .map_err(|error| {
                ApiError::for_field(ErrorReason::InvalidRequest, "definition", error.to_string())
            })?;
        let target = Arc::clone(&view);
        let old_ttl = backed_up.view.settings.ttl;
        let rows = self
            .node
            .components
            .blocking
            .run(move || backed_up.convert(&request.records, &target))
            .await?;
        check_not_purged(&self.node, &view, &rows, old_ttl)?;
        self.restore_writer.write_to_replacement(&view, &rows).await
    }

    pub(super) fn restore_view_from_history(
        &self,
        context: &AdminContext,
        request: &v1::RestoreViewFromHistoryRequest,
    ) -> Result<Responses<v1::RestoreViewProgress>, ApiError> {
        let view = self.find_replacement_rows(context, &request.project, &request.target)?;
        view.check_is_not_fed_by_stream()?;
        let now_micros = self.node.clock().now().wall_micros;
        if request.as_of_us > now_micros {
            let message = format!(
                "that time has not come yet: it is {}; check its time zone",
                format_micros(now_micros.cast_signed())
            );
            return Err(ApiError::for_field(ErrorReason::InvalidRequest, "as_of_us", message));
        }
        let node = Arc::clone(&self.node);
        let writer = self.restore_writer.clone();
        let rows = Arc::new(AtomicU64::new(0));
        let work = copy_past_rows(
            node,
            context.caller.clone(),
            writer,
            view,
            request.as_of_us.cast_signed(),
            Arc::clone(&rows),
        )
        .boxed();
        // The work ends if the caller goes away.
        let responses = stream::unfold(Some((work, rows)), async |state| {
            let (mut work, rows) = state?;
            let result = timeout(PROGRESS_INTERVAL, &mut work).await;
            let progress = v1::RestoreViewProgress {
                rows: rows.load(Ordering::Relaxed),
                is_complete: result.is_ok(),
            };
            Some(match result {
                Ok(result) => (result.map(|()| progress), None),
                Err(_) => (Ok(progress), Some((work, rows))),
            })
        });
        Ok(responses.boxed())
    }
}

async fn copy_past_rows(
    node: Arc<Node>,
    caller: Caller,
    writer: RestoreWriter,
    view: Arc<CatalogView>,
    at_micros: i64,
    written: Arc<AtomicU64>,
) -> Result<(), ApiError> {
    let without_history = |reason: &str| {
        let message = format!(
            "view {} has no history, so only a backup can restore it: {reason}",
            view.definition.label()
        );
        ApiError::new(ErrorReason::InvalidRequest, message)
    };
    match view.kind {
        ViewKind::Rows => {}
        ViewKind::Aggregate(_) | ViewKind::Stream(_) => {
            let message = format!(
                "view {} computes its features from events, so only a backup can restore it",
                view.definition.label()
            );
            return Err(ApiError::new(ErrorReason::InvalidRequest, message));
        }
    }
    view.history().ok_or_else(|| without_history("it has `history: none`"))?;
    let history = &node.history.current().ok_or_else(|| without_history(NO_OBJECT_STORE))?;
    let own = history.root.as_ref().map_err(|problem| without_history(problem))?;
    let roots = node.complete_history_of(&view, own, Some(&caller)).await?;
    let catalog = node.global.catalog();
    let mut past = PastRows::open(history, &roots, Arc::clone(&view), &catalog, at_micros, &[])
        .await
        .map_err(to_api_error)?;
    while let Some(rows) = past.next().await.map_err(|error| to_api_error(error.into()))? {
        check_not_purged(
            &node,
            &view,
            &rows,
            view.definition.ttl_at(at_micros.cast_unsigned() / 1_000),
        )?;
        let started = Instant::now();
        let count = loop {
            match writer.write_to_replacement(&view, &rows).await {
                Err(error) if error.reason.is_temporary() && started.elapsed() < RETRY_TIMEOUT => {
                    sleep(RETRY_PAUSE).await;
                }
                result => break result?,
            }
        };
        written.fetch_add(count, Ordering::Relaxed);
    }
    Ok(())
}

/// Refuses values that only a TTL which was shortened since would keep from being restored.
fn check_not_purged(
    node: &Node,
    view: &CatalogView,
    rows: &[(EntityKey, Row)],
    old_ttl: DurationLimit,
) -> Result<(), ApiError> {
    let now = EventTime::saturating(node.clock().now().wall_micros);
    let served_since = old_ttl.span().map_or_default(|ttl| now.minus(ttl.duration()));
    let lost_times = served_since..node.global.catalog().expiry_watermark(view.row_set);
    let mut cells = rows.iter().flat_map(|(_, row)| row.cells.iter().flatten());
    if !cells.any(|cell| lost_times.contains(&cell.version().event_time)) {
        return Ok(());
    }
    let message = format!(
        "view {} had a ttl of {old_ttl} then, and its ttl of {} would drop rows of this restore; apply the old ttl, and \
         restore again",
        view.definition.label(),
        view.definition.settings.ttl
    );
    Err(ApiError::new(ErrorReason::IncompatibleChange, message))
}

fn to_api_error(error: RestoreError) -> ApiError {
    let reason = match error {
        RestoreError::NotInHistory { .. } => ErrorReason::InvalidRequest,
        RestoreError::Failed(_) => ErrorReason::NotReady,
    };
    ApiError::new(reason, error.to_string())
}
