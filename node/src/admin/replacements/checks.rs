//! Applies a view's `checks` to all rows of a replacement, before lookups switch to them.
//!
//! Reading a large view takes longer than one call may. The node then remembers how far it has got,
//! and the caller's next `CompleteReplacement` continues from there.

use super::ReplacementHandler;
use crate::monitoring::check_report::CheckReport;
use datapath::{
    error::ApiError,
    scan::{RecordStream, ViewScanner as _},
};
use gateway::scan::{find_shards, visit_values};
use parking_lot::Mutex;
use proto::{
    id::{RowSetId, ShardId},
    plural::counted,
    reason::{ErrorReason, RequestError},
    time::EventTime,
};
use registry::{Catalog, catalog::CatalogView, generation::ended_replacement_error};
use std::{collections::BTreeMap, mem, sync::Arc, time::Duration};
use tokio::time::Instant;

/// How long one call reads rows.
const TIME_PER_CALL: Duration = Duration::from_secs(8);
/// A caller who returns later than this may have written more rows, so the check begins again.
const MAX_PAUSE: Duration = Duration::from_secs(20);
const DESCRIBED_FEATURES: usize = 10;

/// The checks that wait for the next call, by the generation of their replacement.
#[derive(Default)]
pub struct ReplacementChecks(Mutex<BTreeMap<RowSetId, (Instant, Progress)>>);

struct Progress {
    view: Arc<CatalogView>,
    remaining_shards: Vec<ShardId>,
    open_scan: Option<Box<dyn RecordStream>>,
    report: CheckReport,
}

impl ReplacementChecks {
    fn take(&self, view: &CatalogView) -> Option<Progress> {
        let mut paused = self.0.lock();
        paused.retain(|_, (paused_at, _)| paused_at.elapsed() < MAX_PAUSE);
        let (_, progress) = paused.remove(&view.row_set)?;
        (progress.view.definition.features == view.definition.features).then_some(progress)
    }
}

impl ReplacementHandler {
    /// Fails with `CHECK_FAILED` if a row fails a check, and with `DEADLINE` if rows are left to read.
    pub(super) async fn check_replacement(
        &self,
        current: &CatalogView,
        generation: RowSetId,
    ) -> Result<(), ApiError> {
        let catalog = self.node.global.catalog();
        let label = current.definition.label();
        let view = catalog.view(generation).ok_or_else(|| ended_replacement_error(&label))?;
        if !view.features.has_checks {
            return Ok(());
        }
        let mut progress = match self.replacement_checks.take(view) {
            Some(progress) => progress,
            None => Progress {
                view: Arc::clone(view),
                remaining_shards: find_shards(catalog.sharding()?, view.entity.distribution),
                open_scan: None,
                report: CheckReport::default(),
            },
        };
        let started = Instant::now();
        while self.check_next_rows(&catalog, &mut progress).await? {
            if started.elapsed() > TIME_PER_CALL {
                self.replacement_checks.0.lock().insert(generation, (Instant::now(), progress));
                let message = format!("the new rows of view {label} are still being checked");
                return Err(ApiError::new(ErrorReason::Deadline, message));
            }
        }
        refuse_failed_features(&label, &progress)
    }

    /// Takes one step, and returns whether there may be more rows.
    async fn check_next_rows(
        &self,
        catalog: &Arc<Catalog>,
        progress: &mut Progress,
    ) -> Result<bool, ApiError> {
        let Some(scan) = &mut progress.open_scan else {
            let Some(shard) = progress.remaining_shards.pop() else { return Ok(false) };
            progress.open_scan =
                Some(self.node.new_scanner().scan(progress.view.row_set, shard).await?);
            return Ok(true);
        };
        let Some(records) = scan.next().await? else {
            progress.open_scan = None;
            return Ok(true);
        };
        let catalog = Arc::clone(catalog);
        let view = Arc::clone(&progress.view);
        let mut report = mem::take(&mut progress.report);
        let now = EventTime::saturating(self.node.clock().now().wall_micros);
        let check = move || {
            let add = |id, value: Option<&[u8]>| report.add(&view.features, id, value);
            visit_values(&records, &catalog, &view, now, add).map(|()| report)
        };
        progress.report = self.node.components.blocking.run(check).await?;
        Ok(true)
    }
}

fn refuse_failed_features(label: &str, progress: &Progress) -> Result<(), ApiError> {
    let failed = progress.report.list_failed(&progress.view.features);
    let Some(first) = failed.first() else { return Ok(()) };
    let mut problems: Vec<_> =
        failed.iter().take(DESCRIBED_FEATURES).map(|feature| feature.description.clone()).collect();
    if failed.len() > problems.len() {
        problems
            .push(format!("and so do {}", counted(failed.len() - problems.len(), "more feature")));
    }
    let message = format!(
        "the new rows of view {label} fail their checks, so lookups keep the old rows: {}; correct \
         the data, or change the checks",
        problems.join("; ")
    );
    Err(RequestError::for_field(ErrorReason::CheckFailed, &first.name, message).into())
}
