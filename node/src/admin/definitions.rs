//! Handles registry calls: reads are answered from the newest committed registry, and changes are
//! proposed to the global group.

mod calls;
mod entities;
mod objects;
mod proposals;
pub mod responses;
mod streams;

use super::monitoring::view_stats::ViewStatsHandler;
use crate::{
    components::Components, endpoints::catalog_feed::CatalogFeed,
    membership::gossip::liveness::Liveness,
};
use async_trait::async_trait;
use datapath::error::ApiError;
use futures::stream::{self, BoxStream, StreamExt};
use gateway::{
    access::{AuditNote, Caller, Permission},
    registry::RegistryBackend,
};
use ingest::{SourceConnector, check_mappings, wait_for_first_offsets};
use metadata::registry_client::{RegistryClient, idempotency_key};
use proto::{
    id::{ProjectId, Revision},
    name::Name,
    reason::{ErrorReason, RequestError},
    state_machine::IdempotencyKey,
    suggestion,
};
use registry::{
    BreakingChanges, Catalog, OmittedObjects, RegistryOutcome, RegistryPlan, RegistryRequest,
    quota::Quota, search::RegistryItem,
};
use shards::shard::storage_quota::ProjectUsageMap;
use std::{collections::BTreeSet, sync::Arc, time::Duration};
use tokio::time::{Instant, timeout_at};
use wire::v1;

/// The limit on history entries in one response.
const MAX_HISTORY_ENTRIES: usize = 1_000;
/// How long after its start an apply waits for the brokers of new sources. The whole call has 10 s.
const FIRST_OFFSETS_TIMEOUT: Duration = Duration::from_secs(7);

/// Handles registry calls.
pub struct RegistryHandler {
    global: Arc<RegistryClient>,
    catalog_feed: Arc<CatalogFeed>,
    /// Finds the schemas of Kafka topics.
    connector: SourceConnector,
    /// Counts rows for plans.
    view_stats: Arc<ViewStatsHandler>,
    /// Tells how much each project stores.
    liveness: Liveness,
    /// Whether a region without an object store keeps a history anyway, as a single server does.
    has_default_store: bool,
}

impl RegistryHandler {
    /// Creates a handler for the registry of `global`. `catalog_feed` has the definitions that this
    /// process uses for requests.
    pub fn new(
        global: Arc<RegistryClient>,
        catalog_feed: Arc<CatalogFeed>,
        connector: SourceConnector,
        view_stats: Arc<ViewStatsHandler>,
        liveness: Liveness,
        components: &Components,
    ) -> Self {
        let has_default_store = components.history_store.is_some();
        Self { global, catalog_feed, connector, view_stats, liveness, has_default_store }
    }

    /// Says for each view whose TTL the definitions would shorten how many rows that hides.
    async fn warn_of_shorter_ttls(
        &self,
        definitions: &[registry::DefinitionFile],
        omitted: OmittedObjects,
    ) -> Vec<String> {
        let catalog = self.catalog();
        let (plan, next) = catalog.registry().draft(definitions, omitted);
        if !plan.is_possible() {
            return Vec::new();
        }
        let mut warnings = Vec::new();
        for after in next.views.values() {
            if let Some(view) = catalog.current_view(after.id)
                && after.settings.ttl < view.definition.settings.ttl
            {
                warnings.push(self.view_stats.describe_shorter_ttl(view, after));
            }
        }
        futures::future::join_all(warnings).await
    }

    /// Plans the application of definition files. Adds how records of Kafka topics become rows, and
    /// the refusal of what cannot become any.
    async fn plan_definitions(
        &self,
        definitions: &[registry::DefinitionFile],
        omitted: OmittedObjects,
        reads_records: impl Fn(&str) -> bool,
    ) -> (RegistryPlan, Vec<v1::SourceMapping>, Vec<String>) {
        let catalog = self.catalog();
        let (mut plan, next) = catalog.registry().draft(definitions, omitted);
        if !plan.is_possible() {
            return (plan, Vec::new(), Vec::new());
        }
        let checked = check_mappings(&self.connector, &catalog, &next, reads_records).await;
        plan.refusals.extend(checked.refusals);
        plan.refusals.extend(self.refuse_forgotten_erasures(catalog.registry(), &next).await);
        plan.refusals.extend(next.refuse_likely_mistakes(catalog.registry()));
        let projects: BTreeSet<_> =
            definitions.iter().filter_map(|file| next.project(file.project.as_str())).collect();
        // Scripts repeat a plan without changes until it no longer warns of a build.
        let of_streams = self.review_projects(catalog.registry(), &next, &plan, &projects);
        plan.refusals.extend(of_streams.refusals);
        let services = next.services.values().filter(|service| projects.contains(&service.project));
        let now = self.connector.clock.now().wall_millis();
        let views = next.views.values().filter(|view| projects.contains(&view.project));
        let of_builds = views.flat_map(|view| next.warn_of_running_builds(view));
        let warnings = of_builds
            .chain(of_streams.warnings)
            .chain(next.warn_of_keys_named_like_features(catalog.registry()))
            .chain(next.warn_of_outdated_wildcards(definitions))
            .chain(definitions.iter().flat_map(|file| next.warn_of_kept_ttls(file, now)))
            .chain(services.flat_map(|service| next.warn_of_partial_windows(service, now)));
        (plan, checked.mappings, warnings.collect())
    }

    fn catalog(&self) -> Arc<Catalog> {
        self.global.catalog()
    }

    fn check_not_managed_by_files<'a>(
        &self,
        mut projects: impl Iterator<Item = &'a Name>,
    ) -> Result<(), RequestError> {
        let catalog = self.catalog();
        projects.try_for_each(|name| catalog.registry().check_not_managed_by_files(name.as_str()))
    }

    pub(super) fn search(
        &self,
        caller: &Caller,
        request: &v1::SearchRequest,
    ) -> Result<v1::SearchResponse, ApiError> {
        let catalog = self.catalog();
        let registry = catalog.registry();
        let projects = if request.project.is_empty() {
            let visible =
                registry.projects.iter().filter(|(_, name)| caller.can_see(name.as_str()));
            visible.map(|(id, _)| *id).collect()
        } else {
            caller.require_in_project(Permission::See, &request.project)?;
            BTreeSet::from([project_id(registry, caller, &request.project)?])
        };
        objects::search(registry, &projects, request)
    }

    /// Proposes a change that definition files describe. An error names the line in `files`.
    async fn change(
        &self,
        author: &str,
        key: Option<IdempotencyKey>,
        request: RegistryRequest,
        files: &[v1::DefinitionFile],
    ) -> Result<v1::ApplyResponse, ApiError> {
        match self.global.propose(author, key, request).await? {
            RegistryOutcome::Done { revision, changed, plan } => {
                // The caller can use the change with its next call.
                self.catalog_feed.wait_for_revision(revision).await;
                let plan = plan.ok_or_else(|| {
                    ApiError::internal("the registry changed definitions without a plan")
                })?;
                let definitions_revision = if changed { revision } else { plan.base_revision };
                let changes = plan.changes.iter().map(responses::change_response);
                Ok(v1::ApplyResponse {
                    revision: definitions_revision.0,
                    changes: changes.collect(),
                })
            }
            RegistryOutcome::Refused { refusals, .. } => {
                Err(responses::refusals_to_error(refusals, files))
            }
        }
    }
}

#[async_trait]
impl RegistryBackend for RegistryHandler {
    async fn plan(
        &self,
        caller: &Caller,
        request: v1::PlanRequest,
    ) -> Result<v1::PlanResponse, ApiError> {
        let definitions = responses::parse_files(&request.files, &request.project)?;
        require_in_projects(caller, Permission::See, &definitions)?;
        let catalog = self.catalog();
        catalog
            .registry()
            .check_revision_of_files(request.expect_revision.map(Revision), &definitions)?;
        let omitted = omitted_objects(request.prune);
        // Warnings quote records. Only a caller who could apply the source and read its rows sees them.
        let reads_records = |project: &str| {
            let is_allowed = |permission| caller.require_in_project(permission, project).is_ok();
            is_allowed(Permission::Define) && is_allowed(Permission::Read)
        };
        let (plan, mappings, warnings) =
            self.plan_definitions(&definitions, omitted, reads_records).await;
        let mut response = responses::plan_response(plan, &request.files, catalog.registry());
        response.mappings = mappings;
        response.warnings.extend(warnings);
        response.warnings.extend(self.warn_of_shorter_ttls(&definitions, omitted).await);
        Ok(response)
    }

    async fn apply(
        &self,
        caller: &Caller,
        request: v1::ApplyRequest,
    ) -> Result<v1::ApplyResponse, ApiError> {
        let definitions = responses::parse_files(&request.files, &request.project)?;
        require_in_projects(caller, Permission::Define, &definitions)?;
        if request.is_manual {
            self.check_not_managed_by_files(definitions.iter().map(|file| &file.project))?;
        }
        let omitted = omitted_objects(request.prune);
        let deadline = Instant::now() + FIRST_OFFSETS_TIMEOUT;
        let projects: Vec<_> = definitions.iter().map(|file| file.project.clone()).collect();
        let (plan, ..) = self.plan_definitions(&definitions, omitted, |_| false).await;
        if !plan.is_possible() {
            return Err(responses::refusals_to_error(plan.refusals, &request.files));
        }
        let key = idempotency_key(&request.request_id, &request)?;
        let command = RegistryRequest::Apply {
            definitions,
            prune: request.prune,
            expect_revision: request.expect_revision.map(Revision),
            breaking_changes: breaking_changes(request.break_readers),
            keeps_removed_rows: true,
        };
        let response = self.change(&caller.author(), key, command, &request.files).await?;
        let _ =
            timeout_at(deadline, wait_for_first_offsets(self.global.catalogs(), &projects)).await;
        Ok(response)
    }

    async fn get(
        &self,
        caller: &Caller,
        request: v1::GetRequest,
    ) -> Result<v1::RegistryObject, ApiError> {
        let is_project = request.object == "project";
        caller.require_in_project(
            Permission::See,
            if is_project { &request.name } else { &request.project },
        )?;
        let catalog = self.catalog();
        let registry = catalog.registry();
        if is_project {
            let project = objects::projects(registry)
                .into_iter()
                .find(|project| project.name == request.name);
            return project.ok_or_else(|| unknown_project(registry, caller, &request.name));
        }
        let project = project_id(registry, caller, &request.project)?;
        // A write names a stream in the same way as a view, so its sender cannot know the kind.
        if ["view", "stream"].contains(&request.object.as_str()) {
            let name = request.name.strip_suffix("@1").unwrap_or(&request.name);
            let stream = registry.view(project, name, None).filter(|view| view.stream.is_some());
            if let Some(stream) = stream {
                return Ok(objects::describe(registry, RegistryItem::Stream(stream)));
            }
        }
        let objects = objects::list(registry, project, &request.object);
        let view_label = registry.view(project, &request.name, None).map(|view| view.label());
        let names: Vec<_> = objects.iter().map(|object| object.label()).collect();
        let index = names
            .iter()
            .rposition(|name| *name == request.name || Some(name) == view_label.as_ref());
        let Some(index) = index else {
            let streams = objects::list(registry, project, "stream").into_iter();
            let streams = streams.filter(|_| request.object == "view").map(RegistryItem::label);
            let names: Vec<_> = names.into_iter().chain(streams).collect();
            return Err(unknown_object(&request, &names));
        };
        if let RegistryItem::View(view) = objects[index]
            && !request.in_file_order
        {
            return Ok(objects::describe_in_stored_order(registry, view));
        }
        Ok(objects::describe(registry, objects[index]))
    }

    async fn newest(&self) -> Result<Revision, ApiError> {
        // An empty list of watermarks changes nothing. The command is applied after all earlier
        // ones, so its revision is the newest.
        let no_op = RegistryRequest::RaiseExpiryWatermarks { watermarks: Vec::new() };
        let (RegistryOutcome::Done { revision, .. } | RegistryOutcome::Refused { revision, .. }) =
            self.global.propose("atoll", None, no_op).await?;
        self.catalog_feed.wait_for_revision(revision).await;
        Ok(revision)
    }

    async fn list(
        &self,
        caller: &Caller,
        request: v1::ListRequest,
    ) -> Result<v1::ListResponse, ApiError> {
        let catalog = self.catalog();
        let registry = match request.at_revision.map(Revision) {
            None => catalog.registry().clone(),
            Some(revision) => {
                let past = catalog.registry().at_revision(revision);
                past.ok_or_else(|| catalog.registry().revision_not_retained(revision))?
            }
        };
        let objects = if request.project.is_empty() {
            let mut visible = objects::projects(&registry);
            visible.retain(|project| caller.can_see(&project.name));
            visible
        } else {
            caller.require_in_project(Permission::See, &request.project)?;
            let project = project_id(&registry, caller, &request.project)?;
            let objects = objects::list(&registry, project, &request.object);
            objects.into_iter().map(|object| objects::describe(&registry, object)).collect()
        };
        Ok(v1::ListResponse { revision: registry.definitions_revision.0, objects })
    }

    async fn history(
        &self,
        caller: &Caller,
        request: v1::HistoryRequest,
    ) -> Result<v1::HistoryResponse, ApiError> {
        let catalog = self.catalog();
        if request.project.is_empty() {
            caller.require_in_cluster(Permission::See)?;
            if !request.object.is_empty() {
                return Err(ApiError::for_field(
                    ErrorReason::InvalidRequest,
                    "project",
                    "name the project of the object",
                ));
            }
        } else {
            caller.require_in_project(Permission::See, &request.project)?;
            project_id(catalog.registry(), caller, &request.project)?;
        }
        let limit = match request.limit as usize {
            0 => MAX_HISTORY_ENTRIES,
            limit => limit.min(MAX_HISTORY_ENTRIES),
        };
        let before = Revision(request.before_revision.unwrap_or(u64::MAX));
        let entries =
            catalog.registry().history.iter().rev().filter(|entry| entry.revision < before);
        let entries = entries.filter_map(|entry| responses::history_entry(entry, &request));
        Ok(v1::HistoryResponse { entries: entries.take(limit).collect() })
    }

    async fn rollback(
        &self,
        caller: &Caller,
        request: v1::RollbackRequest,
    ) -> Result<v1::ApplyResponse, ApiError> {
        // A rollback may change any project.
        caller.require_in_cluster(Permission::Define)?;
        if request.is_manual {
            let plan = self.catalog().registry().plan_rollback(Revision(request.revision))?;
            self.check_not_managed_by_files(plan.changes.iter().map(|change| &change.project))?;
        }
        let catalog = self.catalog();
        if let Ok((plan, next)) = catalog.registry().draft_rollback(Revision(request.revision)) {
            let mut review = self.review_streams(catalog.registry(), &next, &plan);
            review.refusals.extend(self.refuse_forgotten_erasures(catalog.registry(), &next).await);
            review.check(&[])?;
        }
        let key = idempotency_key(&request.request_id, &request)?;
        let command = RegistryRequest::Rollback {
            target_revision: Revision(request.revision),
            expect_revision: request.expect_revision.map(Revision),
            breaking_changes: breaking_changes(request.break_readers),
        };
        self.change(&caller.author(), key, command, &[]).await
    }

    async fn plan_rollback(
        &self,
        request: v1::RollbackRequest,
    ) -> Result<v1::PlanResponse, ApiError> {
        let catalog = self.catalog();
        catalog.registry().check_revision(request.expect_revision.map(Revision))?;
        let (mut plan, next) = catalog.registry().draft_rollback(Revision(request.revision))?;
        let of_streams = self.review_streams(catalog.registry(), &next, &plan);
        plan.refusals.extend(of_streams.refusals);
        if request.is_manual {
            let projects = plan.changes.iter().map(|change| &change.project);
            plan.refusals.extend(self.check_not_managed_by_files(projects).err());
        }
        let response = responses::plan_response(plan, &[], catalog.registry());
        Ok(v1::PlanResponse {
            warnings: [response.warnings, of_streams.warnings].concat(),
            ..response
        })
    }

    fn watch(&self, request: v1::WatchRequest) -> BoxStream<'static, v1::RevisionNotice> {
        let start = (self.global.catalogs(), request.after_revision);
        stream::unfold(start, |(mut catalogs, last_revision)| async move {
            loop {
                let revision = catalogs.borrow_and_update().definitions_revision().0;
                if revision > last_revision {
                    return Some((v1::RevisionNotice { revision }, (catalogs, revision)));
                }
                catalogs.changed().await.ok()?;
            }
        })
        .boxed()
    }
}

/// Each file names the project that it changes, so the caller needs the permission in all of them.
fn require_in_projects(
    caller: &Caller,
    permission: Permission,
    files: &[registry::DefinitionFile],
) -> Result<(), ApiError> {
    files
        .iter()
        .map(|file| file.project.as_str())
        .try_for_each(|project| caller.require_in_project(permission, project))
}

const fn omitted_objects(prune: bool) -> OmittedObjects {
    if prune { OmittedObjects::Remove } else { OmittedObjects::Keep }
}

const fn breaking_changes(is_allowed: bool) -> BreakingChanges {
    if is_allowed { BreakingChanges::Allowed } else { BreakingChanges::Refused }
}

fn project_id(
    registry: &registry::Registry,
    caller: &Caller,
    name: &str,
) -> Result<ProjectId, ApiError> {
    registry.project(name).ok_or_else(|| unknown_project(registry, caller, name))
}

fn unknown_project(registry: &registry::Registry, caller: &Caller, name: &str) -> ApiError {
    let names =
        registry.projects.values().map(Name::as_str).filter(|project| caller.can_see(project));
    let hint = suggestion::suggest_names(name, names, "projects");
    let message = format!("there is no project {name:?} (`atoll apply` creates projects); {hint}");
    ApiError::for_field(ErrorReason::UnknownProject, "project", message)
}

fn unknown_object(request: &v1::GetRequest, names: &[String]) -> ApiError {
    let (reason, kind, kind_plural) = match request.object.as_str() {
        "entity" => (ErrorReason::UnknownEntity, "entity", "entities"),
        "service" => (ErrorReason::UnknownService, "feature service", "feature services"),
        "view" => (ErrorReason::UnknownView, "view", "views"),
        "stream" => (ErrorReason::UnknownView, "stream", "streams"),
        _ => (ErrorReason::UnknownView, "entity, view or feature service", "objects"),
    };
    let names = names.iter().map(String::as_str);
    let message = format!(
        "project {} has no {kind} {:?}; {}",
        request.project,
        request.name,
        suggestion::suggest_names(&request.name, names, kind_plural)
    );
    ApiError::for_field(reason, "name", message)
}

/// Sets the quota of a project.
pub async fn set_quota(
    global: &RegistryClient,
    caller: &Caller,
    note: &AuditNote,
    request: v1::SetQuotaRequest,
) -> Result<v1::SetQuotaResponse, ApiError> {
    let invalid = |message: String| {
        ApiError::for_field(ErrorReason::InvalidRequest, "quota.project", message)
    };
    let key = idempotency_key(&request.request_id, &request)?;
    let requested =
        request.quota.ok_or_else(|| invalid("give a quota with a project name".into()))?;
    let project = Name::new(&requested.project).map_err(|error| invalid(error.to_string()))?;
    let quota = Quota {
        lookups: requested.lookups_per_second,
        rows: requested.rows_per_second,
        bytes: requested.bytes_per_second,
        stored_rows: requested.stored_rows,
        stored_bytes: requested.stored_bytes,
        counts_history: requested.stored_bytes.is_some(),
    };
    note.write(format!("project {project}: {quota}"));
    let request = RegistryRequest::SetQuota { project, quota };
    let revision = global.change(&caller.author(), key, request).await?.0;
    Ok(v1::SetQuotaResponse { revision })
}

/// Lists the quotas of all projects that have one.
pub fn list_quotas(catalog: &Catalog, stored: &ProjectUsageMap) -> v1::ListQuotasResponse {
    let registry = catalog.registry();
    let quotas = registry.quotas.iter().filter_map(|(project, quota)| {
        Some(v1::Quota {
            project: registry.projects.get(project)?.to_string(),
            lookups_per_second: quota.lookups,
            rows_per_second: quota.rows,
            bytes_per_second: quota.bytes,
            stored_rows: quota.stored_rows,
            stored_bytes: quota.stored_bytes,
        })
    });
    let limited = (registry.quotas.iter()).filter(|(_, quota)| quota.limits_storage());
    let stored = limited.filter_map(|(project, _)| {
        let usage = stored.get(project).copied().unwrap_or_default();
        Some(v1::StoredData {
            project: registry.projects.get(project)?.to_string(),
            rows: usage.rows,
            bytes: usage.bytes,
        })
    });
    v1::ListQuotasResponse { quotas: quotas.collect(), stored: stored.collect() }
}
