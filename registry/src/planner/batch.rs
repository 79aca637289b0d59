//! The batch source of a view or a stream: what it needs, and how a plan shows it.

use super::draft::PlanDraft;
use crate::{
    batch::BatchDefinition,
    state::{View, ViewOptions},
};
use proto::{
    id::ProjectId, reason::ErrorReason, schema::Combine, time::EventTime, version::OrderBy,
};
use std::time::Duration;

/// Every node keeps the query in memory.
const QUERY_BYTES: usize = 64 << 10;
/// Each period is a change of the registry. Fresher features need a stream with a live source.
const MIN_PERIOD: Duration = Duration::from_mins(1);
/// Each period of a stream is a load, and a stream can consist of only so many.
const MAX_PERIODS_IN_HISTORY: u128 = 9_000;

impl PlanDraft {
    pub(super) fn resolve_batch(
        &self,
        requested: Option<&BatchDefinition>,
        present: &ViewOptions,
    ) -> Option<BatchDefinition> {
        self.resolve_setting(requested.cloned().map(Some).as_ref(), &present.batch, None)
    }

    /// Refuses a `batch` that no sync could run, given the other settings of its view or stream.
    pub(super) fn check_batch(&mut self, view: &View, object: &str) {
        if let Some(batch) = &view.settings.batch
            && let Some(problem) =
                describe_unfit_source(batch).or_else(|| describe_unfit_target(batch, view))
        {
            self.refuse(ErrorReason::InvalidDefinition, object, format!("{object}: {problem}"));
        }
    }

    pub(super) fn alter_batch(
        &mut self,
        project: ProjectId,
        object: &str,
        from: &ViewOptions,
        to: &ViewOptions,
    ) {
        let batches = [from, to].map(|settings| settings.batch.as_ref());
        let [old, new] =
            batches.map(|batch| batch.map_or_else(|| "none".to_owned(), ToString::to_string));
        self.add_setting_change(project, object, "batch", old, new);
        let [old, mut new] = batches.map(|batch| batch.map_or_default(|batch| batch.query.clone()));
        if old != new
            && batches.iter().all(|batch| batch.is_some_and(|batch| batch.every.is_some()))
        {
            new += "; finished periods keep their rows until you sync them again by name";
        }
        self.add_setting_change(project, object, "batch.query", old, new);
    }
}

fn describe_unfit_source(batch: &BatchDefinition) -> Option<String> {
    let has_bounds = ["$start", "$end"].map(|name| batch.query.contains(name));
    let problem = match batch.every {
        _ if batch.query.trim().is_empty() => "batch.query is empty; write a SELECT statement",
        _ if batch.query.len() > QUERY_BYTES => {
            return Some(format!(
                "batch.query can have at most {QUERY_BYTES} bytes; move its logic into a view in the warehouse"
            ));
        }
        None if batch.start.is_some()
            || batch.ready_after.is_some()
            || has_bounds.contains(&true) =>
        {
            "`start`, `ready_after`, $start and $end describe periods; add batch.every, such as 1d, or \
             remove them to read the whole table in each sync"
        }
        None => return None,
        Some(every) if every.duration() < MIN_PERIOD => "batch.every must be at least 1m",
        Some(_) if batch.start.is_none() => {
            "batch.every needs batch.start, the beginning of the first period, such as 2026-01-01"
        }
        Some(_)
            if batch.start.is_some_and(|start| start.event_time() < EventTime::FIRST_ACCEPTED) =>
        {
            "batch.start must not be before 1971; name the first day that you need"
        }
        Some(_) if batch.event_time.is_none() => {
            "batch.every needs batch.event_time, the column that says to which period a row belongs"
        }
        Some(_) if has_bounds.contains(&false) => {
            "batch.query must select one period, as in `WHERE day >= $start AND day < $end`; or remove \
             batch.every to read the whole table in each sync"
        }
        Some(_) => return None,
    };
    Some(problem.to_owned())
}

fn describe_unfit_target(batch: &BatchDefinition, view: &View) -> Option<String> {
    let has_periods = batch.every.is_some();
    let problem = if view.stream_id().is_some() && view.private_stream_id().is_none() {
        "a view with `stream` gets its events from the stream; move `batch` there"
    } else if view.events().is_some() {
        let Some(every) = batch.every else {
            return Some(
                "events are synced period by period; add batch.start and batch.every".into(),
            );
        };
        let period_count =
            view.history().unwrap_or_default().as_millis() / u128::from(every.millis());
        if period_count <= MAX_PERIODS_IN_HISTORY {
            return None;
        }
        return Some(format!(
            "its `history` would contain {period_count} periods, but the limit is \
             {MAX_PERIODS_IN_HISTORY}; choose a longer batch.every or a shorter `history`"
        ));
    } else if view.settings.source.is_some() {
        "a view cannot have both `batch` and `from`; keep batch and streaming features in separate views"
    } else if view.features.iter().any(|feature| feature.combine != Combine::Latest) {
        "a sync in another region would add to the features with `combine`; remove `combine` or `batch`"
    } else if has_periods && view.order_by == OrderBy::WriteTime {
        "periods consist of event times, which a view with `order_by: write_time` does not keep"
    } else if has_periods && view.history().is_none() {
        "periods are served from the history; set `history` to a retention period"
    } else {
        return None;
    };
    Some(problem.to_owned())
}
