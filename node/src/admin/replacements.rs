//! Replaces the rows of a view, and undoes that. The registry decides each step; this file checks what it cannot know:
//! whether all regions have the new rows, and how many there are.

mod calls;
mod checks;
mod view_restore;

use super::{
    REPORT_TIMEOUT, definitions::RegistryHandler, lag::LagHandler,
    monitoring::view_stats::ViewStatsHandler,
};
use crate::{endpoints::catalog_feed::CatalogFeed, node::Node};
use checks::ReplacementChecks;
use datapath::{error::ApiError, switches::record_last_switch};
use futures::future::join_all;
use gateway::{
    access::{Caller, Permission},
    admin::AdminContext,
};
use metadata::registry_client::idempotency_key;
use proto::{
    event_stream::LoadId,
    id::{Revision, RowSetId},
    injected_bug::InjectedBug,
    plural::counted,
    reason::ErrorReason,
    state_machine::IdempotencyKey,
};
use registry::{
    RegistryRequest,
    backfill::BackfillChange,
    catalog::CatalogView,
    generation::{GenerationChange, Replacement, ended_replacement_error},
};
use shards::backup::restore::RestoreWriter;
use std::{collections::BTreeSet, sync::Arc, time::Duration};
use wire::v1;

const DEFAULT_LEASE: Duration = Duration::from_mins(1);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// Each count is a call to all nodes.
const MAX_COUNTED_REPLACEMENTS: usize = 20;

/// A view that a request names.
struct Target {
    current: Arc<CatalogView>,
    /// The generation of a replacement, if the request names one.
    generation: Option<RowSetId>,
}

impl Target {
    fn require_generation(&self) -> Result<RowSetId, ApiError> {
        let message = "give the `target` that BeginReplacement returned";
        self.generation
            .ok_or_else(|| ApiError::for_field(ErrorReason::InvalidRequest, "target", message))
    }
}

/// Takes a replacement from its beginning to the switch, and undoes it.
pub struct ReplacementHandler {
    pub node: Arc<Node>,
    pub catalog_feed: Arc<CatalogFeed>,
    pub registry: Arc<RegistryHandler>,
    pub lag: Arc<LagHandler>,
    pub view_stats: Arc<ViewStatsHandler>,
    pub restore_writer: RestoreWriter,
    pub replacement_checks: ReplacementChecks,
}

impl ReplacementHandler {
    pub(super) async fn begin_replacement(
        &self,
        context: &AdminContext,
        request: &v1::BeginReplacementRequest,
    ) -> Result<v1::BeginReplacementResponse, ApiError> {
        let target = self.find_target(context, &request.project, &request.view)?;
        self.check_has_one_meaning(&request.project, &request.view)?;
        let view = &target.current.definition;
        if !target.current.regions.contains(&self.node.region.id()) {
            let message =
                format!("this region does not hold view {}; call one that does", view.label());
            return Err(ApiError::new(ErrorReason::NotHeldHere, message));
        }
        if view.batch_schedule().is_some() {
            let message = format!(
                "the rows of view {} cannot be replaced: they come from the periods of its `batch`; \
                 sync a period again, or remove `batch` first",
                view.label()
            );
            return Err(ApiError::for_field(ErrorReason::IncompatibleChange, "view", message));
        }
        let lease = Some(Duration::from_secs(request.lease_seconds.into()))
            .filter(|lease| !lease.is_zero());
        let change = GenerationChange::Begin {
            lease_millis: lease.unwrap_or(DEFAULT_LEASE).as_millis() as u64,
        };
        let key = idempotency_key(&request.request_id, request)?;
        let revision = self.change_generation(context, &target, key, change).await?;

        let replacement =
            self.find_replacement(&target).filter(|replacement| replacement.revision == revision);
        let generation =
            replacement.ok_or_else(|| ended_replacement_error(&view.label()))?.generation;
        Ok(v1::BeginReplacementResponse { target: format!("{}#{generation}", view.label()) })
    }

    pub(super) async fn renew_replacement(
        &self,
        context: &AdminContext,
        request: &v1::RenewReplacementRequest,
    ) -> Result<Revision, ApiError> {
        let target = self.find_target(context, &request.project, &request.target)?;
        let generation = target.require_generation()?;
        let catalog = self.node.global.catalog();
        // Each of the thousands of tasks of a job may call this.
        let now_millis = self.node.clock().now().wall_millis();
        let is_fresh = |replacement: Replacement| {
            replacement.generation == generation
                && replacement.expires_at_millis > now_millis + replacement.lease_millis / 10 * 9
        };
        if self.find_replacement(&target).is_some_and(is_fresh) {
            return Ok(catalog.revision());
        }
        let change = GenerationChange::Renew { generation };
        self.change_generation(context, &target, None, change).await
    }

    pub(super) async fn complete_replacement(
        &self,
        context: &AdminContext,
        request: &v1::CompleteReplacementRequest,
    ) -> Result<v1::CompleteReplacementResponse, ApiError> {
        let target = self.find_target(context, &request.project, &request.target)?;
        let generation = target.require_generation()?;
        let current = target.current.row_set;
        let respond = |revision: Revision, rows, previous_rows| {
            let mut token = request.token.clone();
            let project = target.current.definition.project;
            record_last_switch(&mut token, &self.node.global.catalog(), project);
            v1::CompleteReplacementResponse { revision: revision.0, rows, previous_rows, token }
        };
        if generation == current {
            let revision = self.node.global.catalog().revision();
            let rows = self.count_rows(generation, RESPONSE_TIMEOUT).await;
            return Ok(respond(revision, rows, None));
        }
        // That also fails early if it has ended.
        self.change_generation(context, &target, None, GenerationChange::Renew { generation })
            .await?;
        if self.node.components.injected_bug.has(InjectedBug::SwitchBeforeArrival) {
            let change = GenerationChange::Complete { generation, complete_at_millis: 0 };
            let revision = self.change_generation(context, &target, None, change).await?;
            return Ok(respond(revision, None, None));
        }
        let complete_at_millis = self.lag.wait_until_ready_to_switch(&target.current).await?;

        let rows = self.count_rows(generation, RESPONSE_TIMEOUT).await;
        let previous_rows = self.count_rows(current, RESPONSE_TIMEOUT).await;
        if !request.allow_smaller {
            check_size(&target.current, rows, previous_rows)?;
        }
        self.check_replacement(&target.current, generation).await?;
        let change = GenerationChange::Complete { generation, complete_at_millis };
        let revision = self.change_generation(context, &target, None, change).await?;
        Ok(respond(revision, rows, previous_rows))
    }

    pub(super) async fn cancel_replacement(
        &self,
        context: &AdminContext,
        request: &v1::CancelReplacementRequest,
    ) -> Result<Revision, ApiError> {
        let target = self.find_target(context, &request.project, &request.view)?;
        let view = &target.current.definition;
        let in_progress = self.find_replacement(&target);
        let Some(generation) =
            target.generation.or(in_progress.map(|replacement| replacement.generation))
        else {
            let message = format!("view {} is not being replaced", view.label());
            return Err(ApiError::for_field(ErrorReason::InvalidRequest, "view", message));
        };
        self.change_generation(context, &target, None, GenerationChange::Cancel { generation })
            .await
    }

    pub(super) async fn undo_replacement(
        &self,
        context: &AdminContext,
        request: &v1::UndoReplacementRequest,
    ) -> Result<v1::ReplacementResponse, ApiError> {
        let target = self.find_target(context, &request.project, &request.view)?;
        self.check_has_one_meaning(&request.project, &request.view)?;
        let key = idempotency_key(&request.request_id, request)?;
        let view = &target.current.definition;
        if request.backfill.is_some() || self.node.global.catalog().registry().undoes_backfill(view)
        {
            let last = view.backfills.recent.back().map(|backfill| backfill.id);
            let id = request.backfill.map(LoadId);
            let command = RegistryRequest::ChangeBackfills {
                view: view.id,
                change: BackfillChange::Undo { id },
            };
            let revision = self.node.global.change(&context.caller.author(), key, command).await?;
            self.catalog_feed.wait_for_revision(revision).await;
            let undone_backfill = id.or(last).map(|id| id.0);
            return Ok(v1::ReplacementResponse { revision: revision.0, undone_backfill });
        }
        if view.stream_id().is_some() {
            // Undoing a correction changes the view's definition.
            context.caller.require_in_project(Permission::Define, &request.project)?;
            if !request.break_readers {
                self.node.global.catalog().registry().check_undo_breaks_no_readers(view)?;
            }
        }
        if view.stream.is_some() || view.stream_id().is_some() {
            self.registry.check_can_build(view)?;
        }
        let revision =
            self.change_generation(context, &target, key, GenerationChange::Undo).await?;
        Ok(v1::ReplacementResponse { revision: revision.0, undone_backfill: None })
    }

    /// Drops what `undo` and a rollback would bring back: of the view, and of removed views with its name.
    pub(super) async fn purge_view(
        &self,
        context: &AdminContext,
        request: &v1::PurgeViewRequest,
    ) -> Result<Revision, ApiError> {
        let v1::PurgeViewRequest { project, view: name } = request;
        context.caller.require_in_project(Permission::Define, project)?;
        context.note.write(format!("view {project}/{name}"));
        let catalog = self.catalog_feed.current();
        let project = catalog.project(project)?;
        let removed = project.removed_views.iter().filter(|view| {
            view.definition.name.as_str() == name || view.definition.label() == *name
        });
        let mut views: BTreeSet<_> = removed.map(|view| view.definition.id).collect();
        match project.view(name) {
            Ok(view) => drop(views.insert(view.definition.id)),
            Err(error) if views.is_empty() => return Err(error.into()),
            Err(_) => {}
        }
        let mut revision = Revision(0);
        for view in views {
            let request =
                RegistryRequest::ChangeGeneration { view, change: GenerationChange::Purge };
            revision = self.node.global.change(&context.caller.author(), None, request).await?;
        }
        self.catalog_feed.wait_for_revision(revision).await;
        Ok(revision)
    }

    /// The generation that a replacement in progress writes.
    pub(super) fn find_replacement_rows(
        &self,
        context: &AdminContext,
        project: &str,
        target: &str,
    ) -> Result<Arc<CatalogView>, ApiError> {
        let target = self.find_target(context, project, target)?;
        let generation = target.require_generation()?;
        let catalog = self.node.global.catalog();
        let is_in_progress = self
            .find_replacement(&target)
            .is_some_and(|replacement| replacement.generation == generation);
        let view = catalog.view(generation).filter(|_| is_in_progress).cloned();
        view.ok_or_else(|| ended_replacement_error(&target.current.definition.label()).into())
    }

    fn find_target(
        &self,
        context: &AdminContext,
        project: &str,
        reference: &str,
    ) -> Result<Target, ApiError> {
        context.caller.require_in_project(Permission::Write, project)?;
        context.note.write(format!("view {project}/{reference}"));
        let (name, generation) =
            match reference.rsplit_once('#').map(|(name, id)| (name, id.parse())) {
                Some((name, Ok(id))) => (name, Some(RowSetId(id))),
                Some(_) | None => (reference, None),
            };
        let id = self.catalog_feed.current().project(project)?.view(name)?.row_set;
        let catalog = self.node.global.catalog();
        let current =
            catalog.view_or_successor(id).and_then(|view| catalog.current_view(view.definition.id));
        let removed =
            || ApiError::new(ErrorReason::UnknownView, format!("view {name} was removed"));
        Ok(Target { current: Arc::clone(current.ok_or_else(removed)?), generation })
    }

    fn find_replacement(&self, target: &Target) -> Option<Replacement> {
        self.node
            .global
            .catalog()
            .registry()
            .generations
            .get(&target.current.definition.id)?
            .replacement
    }

    fn check_has_one_meaning(&self, project: &str, reference: &str) -> Result<(), ApiError> {
        self.catalog_feed.current().project(project)?.view_to_change(reference)?;
        Ok(())
    }

    async fn change_generation(
        &self,
        context: &AdminContext,
        target: &Target,
        key: Option<IdempotencyKey>,
        change: GenerationChange,
    ) -> Result<Revision, ApiError> {
        let request =
            RegistryRequest::ChangeGeneration { view: target.current.definition.id, change };
        let revision = self.node.global.change(&context.caller.author(), key, request).await?;
        // The caller's next request through this gateway sees the change.
        self.catalog_feed.wait_for_revision(revision).await;
        let last_switch = self.catalog_feed.current().last_switch();
        if let Some(switch) = last_switch.filter(|switch| switch.revision >= revision) {
            self.node.wait_until_switch_is_known(switch).await;
        }
        Ok(revision)
    }

    pub(super) async fn list_replacements(
        &self,
        caller: &Caller,
        project: &str,
    ) -> Result<v1::ListReplacementsResponse, ApiError> {
        if !project.is_empty() {
            caller.require_in_project(Permission::See, project)?;
        }
        let catalog = self.node.global.catalog();
        let registry = catalog.registry();
        let mut writing = Vec::new();
        let mut complete = Vec::new();
        for (id, generations) in &registry.generations {
            // The generations of a stream's view come from builds, which `ListBuilds` reports.
            let view = registry.views.get(id).filter(|view| view.stream_id().is_none());
            let Some(view) = view else { continue };
            let name = registry.projects[&view.project].as_str();
            if !caller.can_see(name) || !project.is_empty() && project != name {
                continue;
            }
            let new_status = |state: &str, until_millis: u64| v1::ReplacementStatus {
                project: name.to_owned(),
                view: view.label(),
                state: state.to_owned(),
                until_us: until_millis.cast_signed() * 1_000,
                ..Default::default()
            };
            let previous = generations.retired.iter().filter(|retired| retired.is_previous);
            complete.extend(previous.map(|retired| new_status("complete", retired.drop_at_millis)));
            let Some(replacement) = generations.replacement else { continue };
            let mut status = new_status("writing", replacement.expires_at_millis);
            let is_counted = writing.len() < MAX_COUNTED_REPLACEMENTS;
            writing.push(async move {
                if is_counted {
                    (status.rows, status.current_rows) = tokio::join!(
                        self.count_rows(replacement.generation, REPORT_TIMEOUT),
                        self.count_rows(generations.current.generation, REPORT_TIMEOUT)
                    );
                }
                status
            });
        }
        Ok(v1::ListReplacementsResponse {
            replacements: [join_all(writing).await, complete].concat(),
        })
    }

    async fn count_rows(&self, generation: RowSetId, timeout: Duration) -> Option<u64> {
        Some(
            self.view_stats
                .count_shards(generation, timeout)
                .await
                .ok()?
                .values()
                .map(|(_, count)| count.rows)
                .sum(),
        )
    }
}

/// A job whose input was missing or cut off must not empty a view.
fn check_size(
    view: &CatalogView,
    rows: Option<u64>,
    previous_rows: Option<u64>,
) -> Result<(), ApiError> {
    let problem = match rows.zip(previous_rows) {
        Some((rows, previous)) if rows > 0 && 2 * rows >= previous => return Ok(()),
        Some((rows, previous)) => {
            format!("has {}, and the view has {previous}", counted(rows, "row"))
        }
        None => "could not be counted, so it may be much smaller than the view".to_owned(),
    };
    let message = format!(
        "the replacement of view {} {problem}; check its input, or accept that with --allow-smaller (allow_smaller)",
        view.definition.label()
    );
    Err(ApiError::for_field(ErrorReason::InvalidRequest, "allow_smaller", message))
}
