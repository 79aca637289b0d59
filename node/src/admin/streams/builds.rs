//! Reports what this gateway serves for the views of streams, and how far their builds are.

use crate::{
    admin::definitions::RegistryHandler, endpoints::catalog_feed::CatalogFeed, node::Node,
};
use aggregate::limits::LIST_STRING_BYTES;
use datapath::error::ApiError;
use gateway::{
    access::{Caller, Permission},
    admin::{AdminCallHandler, AdminContext},
    registry::RegistryBackend as _,
};
use proto::{
    id::{RegionId, Revision},
    reason::ErrorReason,
    time::EventTime,
};
use raft::placement::archive::CopyState;
use registry::{
    Catalog,
    catalog::{CatalogView, StreamFeed},
    region::RegionState,
    stream::build::Build,
};
use std::{collections::BTreeSet, sync::Arc};
use wire::v1;

/// Reports the builds of views.
pub struct BuildHandler {
    pub node: Arc<Node>,
    pub catalog_feed: Arc<CatalogFeed>,
    pub registry: Arc<RegistryHandler>,
}

impl AdminCallHandler<v1::ListBuildsRequest> for BuildHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::ListBuildsRequest,
    ) -> Result<v1::ListBuildsResponse, ApiError> {
        self.list_builds(&context.caller, &request).await
    }
}

impl BuildHandler {
    pub(super) async fn list_builds(
        &self,
        caller: &Caller,
        request: &v1::ListBuildsRequest,
    ) -> Result<v1::ListBuildsResponse, ApiError> {
        if !request.project.is_empty() {
            caller.require_in_project(Permission::See, &request.project)?;
        }
        let listed = self.list_known_builds(caller, request, request.min_revision).await;
        let is_building =
            listed.as_ref().is_ok_and(|listed| listed.views.iter().any(|view| view.is_building));
        if is_building || !request.confirm_completion {
            return listed;
        }
        // This gateway may not have heard of an apply or a load in another region yet.
        let newest = self.registry.newest().await?;
        let listed = self.list_known_builds(caller, request, newest.0).await?;
        if let Some(switch) = self.catalog_feed.current().last_switch() {
            self.node.wait_until_switch_is_known(switch).await;
        }
        Ok(listed)
    }

    async fn list_known_builds(
        &self,
        caller: &Caller,
        request: &v1::ListBuildsRequest,
        min_revision: u64,
    ) -> Result<v1::ListBuildsResponse, ApiError> {
        let v1::ListBuildsRequest { project, name, .. } = request;
        self.catalog_feed.wait_for_revision(Revision(min_revision)).await;
        let catalog = self.catalog_feed.current();
        if catalog.revision().0 < min_revision {
            let message =
                format!("this gateway does not know revision {min_revision} yet; try again");
            return Err(ApiError::new(ErrorReason::Deadline, message));
        }
        // A misspelled name must not look like a stream whose builds are done.
        if !project.is_empty() {
            let known = catalog.project(project)?;
            if !name.is_empty() {
                known.view(name)?;
            }
        } else if !name.is_empty() {
            let has_name = |project: &str| {
                caller.can_see(project)
                    && catalog.project(project).is_ok_and(|known| known.view(name).is_ok())
            };
            if !catalog.registry().projects.values().any(|project| has_name(project.as_str())) {
                let message = format!("no project has a stream or view {name:?}; check the name");
                return Err(ApiError::for_field(ErrorReason::UnknownView, "name", message));
            }
        }
        let stream_name = name.strip_suffix("@1").unwrap_or(name);
        let is_selected = |status: &v1::ViewBuildStatus| {
            let without_version = status.view.split('@').next().unwrap_or_default();
            let names = ["", status.view.as_str(), without_version];
            caller.can_see(&status.project)
                && (project.is_empty() || *project == status.project)
                && (status.stream == stream_name || names.contains(&name.as_str()))
        };
        let statuses =
            catalog.current_views().filter_map(|view| self.describe_build(view, &catalog));
        Ok(v1::ListBuildsResponse { views: statuses.filter(is_selected).collect() })
    }

    /// The warnings of `atoll status` about recoveries, and about builds that make no progress.
    pub(crate) fn warn_of_streams(&self, catalog: &Catalog) -> Vec<String> {
        let mut warnings = Vec::new();
        for view in catalog.current_views() {
            let project = &catalog.registry().projects[&view.definition.project];
            if self.is_recovering(view) {
                warnings.push(format!(
                    "{} is being recovered, so its sources wait and its totals may lack events; if \
                     this lasts, see `stream-build` in `atoll status --workers`",
                    catalog.registry().qualified_name(&view.definition)
                ));
            }
            if view.feed().is_some_and(|feed| !feed.withheld_features.is_empty()) {
                warnings.push(format!(
                    "features of view {project}/{} are UNAVAILABLE until its build has removed \
                     erased values; see `atoll view builds`",
                    view.definition.label()
                ));
            }
            if let Some(status) = self.describe_build(view, catalog)
                && !status.problem.is_empty()
            {
                warnings.push(format!(
                    "the build of view {project}/{} makes no progress: {}",
                    status.view, status.problem
                ));
            }
        }
        warnings
    }

    fn is_recovering(&self, stream: &CatalogView) -> bool {
        let region = self.node.region.id();
        stream.definition.stream.as_ref().is_some_and(|state| {
            stream.regions.contains(&region)
                && state.needs_recovery(region, self.node.regional.latest().losses())
        })
    }

    /// Returns `None` for a view that has no stream.
    fn describe_build(&self, view: &CatalogView, catalog: &Catalog) -> Option<v1::ViewBuildStatus> {
        let registry = catalog.registry();
        let feed = view.feed()?;
        let unavailable = view.features.iter().filter(|(id, _)| !view.is_available(*id));
        let withheld = feed.withheld_features.iter().map(|id| view.features[*id].name.to_string());
        let mut status = v1::ViewBuildStatus {
            project: registry.projects[&view.definition.project].to_string(),
            view: view.definition.label(),
            stream: registry.stream_setting(&view.definition).map_or_default(ToString::to_string),
            progress: 1.0,
            unavailable_features: unavailable
                .map(|(_, feature)| feature.name.to_string())
                .collect(),
            withheld_features: withheld.collect(),
            warnings: warn_of_long_texts(view, &feed.build),
            complete_from_us: find_complete_from(view, catalog)
                .map(|time| time.micros().cast_signed()),
            ..Default::default()
        };
        if self.is_recovering(catalog.current_view(feed.stream.id)?) {
            status.is_building = true;
            status.progress = 0.0;
            status.waiting_for = vec![self.node.region.name()];
            if matches!(self.node.regional.latest().archive.copy, Some(CopyState::Failed(_))) {
                status.problem = "the history from before the restore could not be copied; see \
                    `atoll history status`"
                    .into();
            }
        } else if let Some((_, build)) = view.generations.as_ref()?.running_build() {
            status.is_building = true;
            status.progress = build.progress();
            status.began_at_us = Some(build.began_at_millis.cast_signed() * 1_000);
            status.waiting_for = list_pending_origins(build)
                .map(|origin| registry.regions[&origin].settings.name.to_string())
                .collect();
            status.problem = describe_absent_builder(build, feed, catalog)
                .or_else(|| build.problem.clone())
                .unwrap_or_default();
            let adds_precision = !build.precision.is_rounded()
                && view.definition.has_rounded_statistics(&feed.build);
            if adds_precision && !status.problem.is_empty() {
                status.problem += ". Until the build ends, the view's `stddev` and `percentile` \
                    features keep the lower precision of release 0.3.0";
            }
        }
        Some(status)
    }
}

fn warn_of_long_texts(view: &CatalogView, build: &Build) -> Vec<String> {
    let lists = build.lists_with_long_texts.iter().map(|id| {
        format!(
            "the build of view {} has left events out of the list {}, because their texts have more \
             than {LIST_STRING_BYTES} bytes; to keep them, list a field with a shorter id or a hash",
            view.definition.label(),
            view.features[*id].name
        )
    });
    lists.collect()
}

fn list_pending_origins(build: &Build) -> impl Iterator<Item = RegionId> {
    build.pending_slices.iter().filter(|(_, slices)| !slices.is_empty()).map(|(origin, _)| *origin)
}

/// A region that is out of service cannot report this problem itself.
fn describe_absent_builder(build: &Build, feed: &StreamFeed, catalog: &Catalog) -> Option<String> {
    let registry = catalog.registry();
    let region = list_pending_origins(build)
        .filter_map(|origin| registry.regions.get(&registry.builder_of(&feed.stream, origin)?))
        .find(|region| !region.state.accepts_writes() && region.state != RegionState::Joining)?;
    Some(format!(
        "region {} is {}, so it cannot add up its events; return the region to service, or \
         decommission it so that another region takes over",
        region.settings.name,
        region.state.name()
    ))
}

/// The time from which a generation is known to contain all events. `None` if it has no features.
fn find_complete_from(view: &CatalogView, catalog: &Catalog) -> Option<EventTime> {
    let to_time = |millis: u64| EventTime::saturating(millis * 1_000);
    let feed = view.feed().filter(|feed| !feed.build.computations.is_empty())?;
    let stream = feed.stream.stream.as_ref()?;
    let mut used_fields = view.as_aggregate()?.stored.schema.used_fields();
    used_fields.extend(&feed.key_fields);
    let stored_fields = stream.events.list_stored_inputs(used_fields, &feed.build.expressions);
    // Fields are added at the end, and the first one is as old as the stream.
    let newest_field = stored_fields.last().map(|field| field.0);
    let has_fields_since =
        to_time(*stream.fields_added_at_millis.get(usize::from(newest_field.unwrap_or(0)))?);
    // A source may have read older records, but nothing tells which ones its topic still had.
    let sources = stream.sources.iter().filter_map(|id| catalog.registry().sources.get(id));
    let last_start = sources.filter_map(|source| source.start_millis()).max();
    let mut complete_from = has_fields_since.max(to_time(last_start.unwrap_or(0)));
    if let Some(since) = stream.events.since {
        complete_from = complete_from.max(since.event_time());
    }

    let loads_with_fields: BTreeSet<_> = stream
        .loads
        .iter()
        .filter(|load| load.request.written_before > has_fields_since)
        .map(|load| load.request.id)
        .collect();
    let periods: Vec<_> = feed.loads.periods().collect();
    for (period, load) in periods.iter().rev() {
        if period.end >= complete_from && loads_with_fields.contains(load) {
            complete_from = complete_from.min(period.start);
        }
    }
    let expired_before = to_time(feed.build.began_at_millis).minus(feed.stream.history()?);
    Some(complete_from.max(expired_before).max(to_time(feed.build.lacks_before_millis)))
}
