//! Begins and completes backfills, and reports and records the periods of batch sources.

use super::{
    history::NO_OBJECT_STORE,
    streams::loads::{describe_period, to_period},
};
use crate::{endpoints::catalog_feed::CatalogFeed, node::Node};
use datapath::error::ApiError;
use gateway::{
    access::Permission,
    admin::{AdminCallHandler, AdminContext},
};
use proto::{
    duration::format_in_words,
    event_stream::LoadId,
    id::{Revision, ViewId},
    reason::ErrorReason,
};
use registry::{
    Catalog, Registry, RegistryRequest,
    backfill::{BackfillChange, BackfillScope},
    batch::{BatchChange, Unserved},
    state::View,
};
use std::{sync::Arc, time::Duration};
use tokio::time::timeout;
use wire::v1;

/// How long one call waits for periods to be served. Callers repeat it.
const SERVE_WAIT: Duration = Duration::from_secs(5);
/// A sync asks again once it has run so many periods.
const MAX_LISTED_PERIODS: usize = 10_000;

pub struct BackfillHandler {
    pub node: Arc<Node>,
    pub catalog_feed: Arc<CatalogFeed>,
}

impl BackfillHandler {
    /// Finds the view or the stream that takes the writes which name `name`.
    fn find_target(
        &self,
        context: &AdminContext,
        project: &str,
        name: &str,
    ) -> Result<Arc<View>, ApiError> {
        context.caller.require_in_project(Permission::Write, project)?;
        context.note.write(format!("view {project}/{name}"));
        let catalog = self.catalog_feed.current();
        let target = catalog.project(project)?.view_to_load(name)?;
        if !target.regions.contains(&self.node.region.id()) {
            let object = target.definition.object_name();
            let message = format!("this region does not hold {object}; call one that does");
            return Err(ApiError::new(ErrorReason::NotHeldHere, message));
        }
        Ok(Arc::clone(&target.definition))
    }

    /// Returns the revision of the change, and the view as it is afterwards.
    async fn change(
        &self,
        context: &AdminContext,
        view: ViewId,
        request: RegistryRequest,
    ) -> Result<(Revision, Arc<View>), ApiError> {
        let revision = self.node.global.change(&context.caller.author(), None, request).await?;
        self.catalog_feed.wait_for_revision(revision).await;
        let catalog = self.catalog_feed.current();
        let view = catalog.registry().views.get(&view).filter(|_| catalog.revision() >= revision);
        let message = "this gateway does not know the outcome of the change yet; try again";
        Ok((
            revision,
            Arc::clone(view.ok_or_else(|| ApiError::new(ErrorReason::NotReady, message))?),
        ))
    }
}

impl AdminCallHandler<v1::BeginBackfillRequest> for BackfillHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::BeginBackfillRequest,
    ) -> Result<v1::BeginBackfillResponse, ApiError> {
        let view = self.find_target(context, &request.project, &request.view)?.id;
        let refuse = |message: String| Err(ApiError::new(ErrorReason::InvalidRequest, message));
        if !self.catalog_feed.current().registry().has_safe_defaults() {
            return refuse(
                "backfills need cluster format 7; upgrade all nodes, and run `atoll upgrade finalize`".into(),
            );
        }
        if self.node.history.current().is_none() {
            return refuse(format!("there is no history to add the rows to: {NO_OBJECT_STORE}"));
        }
        let scope = match &request.period {
            Some(period) => BackfillScope::Period(to_period(period)),
            None if request.replace => BackfillScope::ReplacesRows,
            None => BackfillScope::Adds,
        };
        let change = BackfillChange::Begin { scope, is_repeat: request.is_repeat };
        let (revision, view) =
            self.change(context, view, RegistryRequest::ChangeBackfills { view, change }).await?;
        let begun = view.backfills.open.iter().rfind(|(_, open)| open.began_in == revision);
        let (id, _) = begun.ok_or_else(|| ApiError::internal("the backfill has got no id"))?;
        Ok(v1::BeginBackfillResponse { id: id.0 })
    }
}

impl AdminCallHandler<v1::CompleteBackfillRequest> for BackfillHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::CompleteBackfillRequest,
    ) -> Result<v1::CompleteBackfillResponse, ApiError> {
        let view = self.find_target(context, &request.project, &request.view)?.id;
        let id = LoadId(request.id);
        let change = BackfillChange::Complete { id, region: self.node.region.id() };
        let (revision, view) =
            self.change(context, view, RegistryRequest::ChangeBackfills { view, change }).await?;
        let is_void = view.backfills.void.contains(&id);
        Ok(v1::CompleteBackfillResponse { revision: revision.0, is_void })
    }
}

impl AdminCallHandler<v1::FinishEmptyPeriodRequest> for BackfillHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::FinishEmptyPeriodRequest,
    ) -> Result<v1::ReplacementResponse, ApiError> {
        let view = self.find_target(context, &request.project, &request.name)?.id;
        let change = BatchChange::FinishEmptyPeriod(to_period(&request.period.unwrap_or_default()));
        let (revision, _) =
            self.change(context, view, RegistryRequest::ChangeBatch { view, change }).await?;
        Ok(v1::ReplacementResponse { revision: revision.0, ..Default::default() })
    }
}

impl AdminCallHandler<v1::ServePeriodsRequest> for BackfillHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::ServePeriodsRequest,
    ) -> Result<v1::ReplacementResponse, ApiError> {
        let view = self.find_target(context, &request.project, &request.view)?.id;
        let change = BatchChange::ServeNow;
        let (_, definition) =
            self.change(context, view, RegistryRequest::ChangeBatch { view, change }).await?;
        let find_unserved = |catalog: &Catalog| -> Option<Unserved> {
            catalog.registry().views.get(&view)?.batch_progress.unserved.clone()
        };
        let mut catalogs = self.catalog_feed.subscribe();
        let served = catalogs.wait_for(|catalog| find_unserved(catalog).is_none());
        // The catalog is read again in either case.
        drop(timeout(SERVE_WAIT, served).await);
        let catalog = self.catalog_feed.current();
        let label = definition.label();
        match find_unserved(&catalog).map(|unserved| unserved.problem) {
            None => {
                Ok(v1::ReplacementResponse { revision: catalog.revision().0, ..Default::default() })
            }
            Some(None) => {
                let message =
                    format!("the new rows of view {label} are still being written for lookups");
                Err(ApiError::new(ErrorReason::Deadline, message))
            }
            Some(Some(problem)) => {
                let message = format!(
                    "lookups of view {label} lack its new rows, and Atoll keeps trying to write them: {problem}"
                );
                Err(ApiError::new(ErrorReason::IncompatibleChange, message))
            }
        }
    }
}

impl AdminCallHandler<v1::ListBatchSourcesRequest> for BackfillHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::ListBatchSourcesRequest,
    ) -> Result<v1::ListBatchSourcesResponse, ApiError> {
        self.catalog_feed.wait_for_revision(Revision(request.min_revision)).await;
        let catalog = self.catalog_feed.current();
        if !request.project.is_empty() {
            context.caller.require_in_project(Permission::See, &request.project)?;
            catalog.project(&request.project)?;
        }
        let registry = catalog.registry();
        let now_millis = self.node.clock().now().wall_millis();
        let is_selected = |view: &&Arc<View>| {
            let project = registry.projects[&view.project].as_str();
            context.caller.can_see(project) && ["", project].contains(&request.project.as_str())
        };
        let sources = registry.list_batch_sources().filter(is_selected);
        Ok(v1::ListBatchSourcesResponse {
            sources: sources
                .filter_map(|view| describe_source(view, registry, now_millis))
                .collect(),
            now_us: now_millis.cast_signed() * 1_000,
        })
    }
}

fn describe_source(view: &View, registry: &Registry, now_millis: u64) -> Option<v1::BatchSource> {
    let batch = view.settings.batch.as_ref()?;
    let progress = &view.batch_progress;
    let mut due = view.list_due_periods(now_millis);
    let mut source = v1::BatchSource {
        project: registry.projects[&view.project].to_string(),
        name: view.reference(),
        connection: batch.connection.to_string(),
        query: batch.query.clone(),
        event_time: batch.event_time.clone().unwrap_or_default(),
        due: due.by_ref().take(MAX_LISTED_PERIODS).map(describe_period).collect(),
        has_more_due: due.next().is_some(),
        overdue: view.find_overdue_period(now_millis).map(|(period, _)| describe_period(period)),
        last_empty: progress.last_empty.map(describe_period),
        is_unserved: progress.unserved.is_some(),
        problem: progress.unserved.as_ref().and_then(|one| one.problem.clone()).unwrap_or_default(),
        ..Default::default()
    };
    if let Some(schedule) = batch.schedule() {
        source.start_us = schedule.start.micros().cast_signed();
        source.every_us = schedule.every.as_micros() as u64;
        source.ready_after_us = schedule.ready_after.as_micros() as u64;
        source.synced_through_us =
            progress.finished_through().map(|time| time.micros().cast_signed());
    } else {
        let replaced_at = registry.generations.get(&view.id).map(|all| all.current.at_millis);
        source.synced_through_us =
            replaced_at.filter(|millis| *millis > 0).map(|millis| millis.cast_signed() * 1_000);
    }
    Some(source)
}

/// The warnings of `atoll status` about periods that are overdue, or that lookups cannot get.
pub(super) fn warn_of_batch_sources(registry: &Registry, now_millis: u64) -> Vec<String> {
    let mut warnings = Vec::new();
    for view in registry.list_batch_sources() {
        let name = registry.qualified_name(view);
        if let Some((period, delay)) = view.find_overdue_period(now_millis) {
            warnings.push(format!(
                "the period {period} of {name} has been overdue for {}; run `python -m atoll sync`, \
                 or see why its job fails",
                format_in_words(delay)
            ));
        }
        if let Some(Unserved { problem: Some(problem), .. }) = &view.batch_progress.unserved {
            warnings.push(format!("lookups of {name} lack its last synced periods: {problem}"));
        }
    }
    warnings
}
