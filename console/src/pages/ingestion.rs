//! The sources with their progress, the archive, and the replacements of views.

use super::editor::to_yaml;
use crate::{
    format::{Now, Number as _, Text as _, Time as _},
    page::{Page, PageResult, Pager, object_url},
    request::PageRequest,
};
use askama::Template;
use datapath::error::ApiError;
use proto::reason::ErrorReason;
use std::sync::Arc;
use wire::v1;

const PEEKED_RECORDS: u32 = 5;
const LISTED_REPLACEMENTS: usize = 50;

#[derive(Template)]
#[template(path = "sources.html")]
struct SourcesPage<'a> {
    region: &'a str,
    sources: &'a [v1::SourceStatus],
    pager: Pager,
}

#[derive(Template)]
#[template(path = "source.html")]
struct SourcePage {
    source: v1::SourceStatus,
    yaml: String,
    /// `None` until somebody asks for it, because it reads from the brokers.
    peek: Option<Result<v1::PeekSourceResponse, ApiError>>,
    now: Now,
}

#[derive(Template)]
#[template(path = "archive.html")]
struct ArchivePage<'a> {
    regions: &'a [v1::HistoryRegion],
    tables: &'a [v1::HistoryTable],
    replacements: &'a [v1::ReplacementStatus],
    hidden_replacements: usize,
    pager: Pager,
    now: Now,
}

pub async fn show_sources(request: Arc<PageRequest>) -> PageResult {
    let v1::ListSourcesResponse { region, mut sources } =
        request.client.call(v1::ListSourcesRequest::default()).await?;
    sources.sort_by_key(|source| (source.state != "stopped", source.problems.is_empty()));
    let pager = Pager::new(&request, sources.len())?;
    Ok(Page::live(
        "Sources",
        &SourcesPage { region: &region, sources: pager.select(&sources), pager },
    ))
}

pub async fn show_source(request: Arc<PageRequest>) -> PageResult {
    let project = request.get("project");
    let name = request.get("name");
    let sources =
        request.client.call(v1::ListSourcesRequest { project: project.into() }).await?.sources;
    let source = sources.into_iter().find(|source| source.name == name).ok_or_else(|| {
        ApiError::new(ErrorReason::UnknownView, format!("project {project} has no source {name:?}"))
    })?;
    let object = request
        .client
        .get(v1::GetRequest {
            project: project.into(),
            object: "source".into(),
            name: name.into(),
            ..Default::default()
        })
        .await?;
    let mut page = SourcePage { source, yaml: to_yaml(&object)?, peek: None, now: request.now() };
    if request.get("peek").is_empty() {
        return Ok(Page::live(name, &page));
    }
    page.peek = Some(
        request
            .client
            .call(v1::PeekSourceRequest {
                project: project.into(),
                source: name.into(),
                limit: PEEKED_RECORDS,
            })
            .await,
    );
    Ok(Page::new(name, &page))
}

pub async fn show_history(request: Arc<PageRequest>) -> PageResult {
    let (history, v1::ListReplacementsResponse { replacements }) = tokio::try_join!(
        request.client.call(v1::HistoryStatusRequest::default()),
        request.client.call(v1::ListReplacementsRequest::default()),
    )?;
    let pager = Pager::new(&request, history.tables.len())?;
    let (replacements, hidden) = replacements.split_at(replacements.len().min(LISTED_REPLACEMENTS));
    let page = ArchivePage {
        regions: &history.regions,
        tables: pager.select(&history.tables),
        replacements,
        hidden_replacements: hidden.len(),
        pager,
        now: request.now(),
    };
    Ok(Page::live("History and replacements", &page))
}
