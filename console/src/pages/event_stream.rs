//! The page of an event stream: its fields, the builds of its views, and its loads.

use super::{
    batch_source::find_batch_source, editor::to_yaml, revisions::list_changes_of,
    view::describe_regions,
};
use crate::{
    format::{Now, Number as _, Text as _, Time as _},
    page::{Page, PageResult, Pager, object_url},
    request::PageRequest,
};
use askama::Template;
use datapath::error::ApiError;
use registry::{state::ViewOptions, stream::StreamDefinition};
use std::sync::Arc;
use wire::v1;

#[derive(Template)]
#[template(path = "event_stream.html")]
struct StreamPage<'a> {
    object: &'a v1::RegistryObject,
    stream: &'a StreamDefinition,
    history: String,
    regions: String,
    batch: Option<v1::BatchSource>,
    builds: &'a [v1::ViewBuildStatus],
    pager: Pager,
    yaml: String,
    changes: Vec<v1::HistoryEntry>,
    now: Now,
}

pub async fn show(request: Arc<PageRequest>) -> PageResult {
    let (object, stream): (_, StreamDefinition) =
        request.get_object(request.get("project"), "stream", request.get("name")).await?;
    let builds = list_builds(&request, &object).await?;
    let changes = list_changes_of(&request, &object).await?;
    let pager = Pager::new(&request, builds.len())?;
    let page = StreamPage {
        object: &object,
        stream: &stream,
        history: stream.history.unwrap_or_else(|| ViewOptions::default().history).to_string(),
        regions: describe_regions(stream.regions.as_ref()),
        batch: find_batch_source(&request, &object).await?,
        builds: pager.select(&builds),
        pager,
        yaml: to_yaml(&object)?,
        changes,
        now: request.now(),
    };
    if builds.iter().any(|build| build.is_building) {
        return Ok(Page::live(&object.name, &page));
    }
    Ok(Page::new(&object.name, &page))
}

/// The state of all views of a stream, or of one such view.
pub(super) async fn list_builds(
    request: &PageRequest,
    object: &v1::RegistryObject,
) -> Result<Vec<v1::ViewBuildStatus>, ApiError> {
    let list = v1::ListBuildsRequest {
        project: object.project.clone(),
        name: object.name.clone(),
        ..Default::default()
    };
    Ok(request.client.call(list).await?.views)
}
