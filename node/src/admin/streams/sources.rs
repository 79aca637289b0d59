//! Decides which sources a caller of `atoll ingest …` may see and operate. The work itself is done by
//! [`ingest::SourceOperator`].

use crate::node::Node;
use datapath::error::ApiError;
use gateway::{
    access::{Caller, Permission},
    admin::{AdminCallHandler, AdminContext},
};
use history::{
    gap::{Gap, SOURCE_LOSS},
    maintenance::publish_gaps,
};
use ingest::{FactRecorder as _, FoundLosses, SourceOperator};
use proto::{reason::ErrorReason, suggestion};
use registry::{
    Catalog,
    source::{Source, positions::TopicFact},
};
use std::sync::Arc;
use wire::v1;

/// Answers the calls about sources.
pub struct SourceHandler {
    pub node: Arc<Node>,
    pub source_operator: Arc<SourceOperator>,
}

impl AdminCallHandler<v1::ListSourcesRequest> for SourceHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::ListSourcesRequest,
    ) -> Result<v1::ListSourcesResponse, ApiError> {
        self.list_sources(&context.caller, &request).await
    }
}

impl AdminCallHandler<v1::OperateSourceRequest> for SourceHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::OperateSourceRequest,
    ) -> Result<v1::SourceStatus, ApiError> {
        context.note.write(format!("{} source {}", request.operation, request.source));
        self.operate_source(&context.caller, &request).await
    }
}

impl AdminCallHandler<v1::PeekSourceRequest> for SourceHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::PeekSourceRequest,
    ) -> Result<v1::PeekSourceResponse, ApiError> {
        self.peek_source(&context.caller, &request).await
    }
}

impl SourceHandler {
    /// Lists the sources of the projects that the caller may see.
    pub(super) async fn list_sources(
        &self,
        caller: &Caller,
        request: &v1::ListSourcesRequest,
    ) -> Result<v1::ListSourcesResponse, ApiError> {
        if !request.project.is_empty() {
            caller.require_in_project(Permission::See, &request.project)?;
        }
        let catalog = self.node.global.catalog();
        let sources: Vec<_> = visible_sources(&catalog, caller, &request.project).collect();
        let statuses = self.source_operator.list(&catalog, &sources).await;
        Ok(v1::ListSourcesResponse {
            region: self.source_operator.region.name(),
            sources: statuses.into_iter().map(|status| redact(status, caller)).collect(),
        })
    }

    pub(super) async fn operate_source(
        &self,
        caller: &Caller,
        request: &v1::OperateSourceRequest,
    ) -> Result<v1::SourceStatus, ApiError> {
        let catalog = self.node.global.catalog();
        let source = self.find_own_source(
            &catalog,
            caller,
            Permission::Define,
            &request.project,
            &request.source,
        )?;
        if request.operation == "resume" {
            self.accept_losses(&catalog, source).await?;
        }
        let status = self.source_operator.operate(&catalog, source, request).await?;
        Ok(redact(status, caller))
    }

    /// Lets a source pass the records that Kafka has lost. The gap comes first, so that no failure
    /// leaves the history incomplete without one.
    async fn accept_losses(&self, catalog: &Catalog, source: &Arc<Source>) -> Result<(), ApiError> {
        let Some(FoundLosses { topic_id, found }) =
            self.source_operator.find_losses(catalog, source).await?
        else {
            return Ok(());
        };
        let now_millis = self.node.global.wall_millis();
        let views = catalog.registry().views_of_source(source.id);
        let gaps: Vec<_> = views
            .filter(|view| view.history().is_some())
            .map(|view| Gap {
                start_millis: Some(found.since_millis.min(now_millis)),
                ..Gap::until(view.id, source.region, now_millis, SOURCE_LOSS)
            })
            .collect();
        if !gaps.is_empty()
            && !found.losses.is_empty()
            && let Some(history) = self.node.history.current()
        {
            publish_gaps(&history, gaps).await.map_err(|error| {
                let message = format!(
                    "the source stays stopped, because its gap cannot be recorded: {error:#}"
                );
                ApiError::new(ErrorReason::NotReady, message)
            })?;
        }
        self.node.global.record(source.id, topic_id, TopicFact::Losses(found.losses)).await
    }

    pub(super) async fn peek_source(
        &self,
        caller: &Caller,
        request: &v1::PeekSourceRequest,
    ) -> Result<v1::PeekSourceResponse, ApiError> {
        let catalog = self.node.global.catalog();
        let source = self.find_own_source(
            &catalog,
            caller,
            Permission::Read,
            &request.project,
            &request.source,
        )?;
        self.source_operator.peek(&catalog, source, request).await
    }

    /// Finds a source that this region reads, and for whose project the caller has `permission`. No
    /// error reveals a source that the caller may not see.
    fn find_own_source<'a>(
        &self,
        catalog: &'a Catalog,
        caller: &Caller,
        permission: Permission,
        project: &str,
        name: &str,
    ) -> Result<&'a Arc<Source>, ApiError> {
        if !project.is_empty() {
            caller.require_in_project(permission, project)?;
        }
        let registry = catalog.registry();
        let sources = visible_sources(catalog, caller, project);
        let mut named = sources.clone().filter(|source| source.name.as_str() == name);
        let invalid =
            |message: String| ApiError::for_field(ErrorReason::InvalidRequest, "source", message);
        let Some(source) = named.next() else {
            let names = sources.map(|source| source.name.as_str());
            let hint = suggestion::suggest_names(name, names, "sources");
            return Err(invalid(format!("there is no source {name:?}; {hint}")));
        };
        if named.next().is_some() {
            return Err(invalid(format!(
                "several projects have a source {name}; name the project with --project"
            )));
        }
        caller.require_in_project(permission, registry.projects[&source.project].as_str())?;
        if source.region != self.source_operator.region.id() {
            let region = &registry.regions[&source.region].settings.name;
            return Err(ApiError::for_field(
                ErrorReason::NotHeldHere,
                "source",
                format!(
                    "region {region} reads source {name}; send the command to one of its gateways (`atoll region list`)"
                ),
            ));
        }
        Ok(source)
    }
}

/// The sources that the caller may see in `project`, or in all projects if `project` is empty.
fn visible_sources<'a>(
    catalog: &'a Catalog,
    caller: &Caller,
    project: &str,
) -> impl Iterator<Item = &'a Arc<Source>> + Clone {
    let registry = catalog.registry();
    registry.sources.values().filter(move |source| {
        let owner = registry.projects[&source.project].as_str();
        caller.can_see(owner) && (project.is_empty() || owner == project)
    })
}

/// Hides why records were refused from a caller who may not read rows, because the reasons can quote values.
fn redact(mut status: v1::SourceStatus, caller: &Caller) -> v1::SourceStatus {
    if caller.require_in_project(Permission::Read, &status.project).is_ok() {
        return status;
    }
    let refusals = status.recent_refusals.iter_mut().chain(&mut status.last_refusal);
    for reason in refusals.map(|refusal| &mut refusal.message).chain([&mut status.reason]) {
        if !reason.is_empty() {
            *reason = "the reason needs a token with the role reader".to_owned();
        }
    }
    status
}
