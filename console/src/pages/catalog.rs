//! The search of the catalog, and the page of an entity.

use super::{editor::to_yaml, revisions::list_changes_of};
use crate::{
    format::{Now, Number as _, Text as _, Time as _},
    page::{PAGE_ROWS, Page, PageResult, Pager, object_url, to_url},
    request::PageRequest,
};
use askama::Template;
use registry::definition::EntityDefinition;
use std::sync::Arc;
use wire::v1;

#[derive(Template)]
#[template(path = "catalog.html")]
struct CatalogPage<'a> {
    search: &'a v1::SearchRequest,
    projects: Vec<String>,
    tabs: Vec<KindTab>,
    hits: Vec<v1::SearchHit>,
    pager: Pager,
}

struct KindTab {
    label: &'static str,
    hits: Option<u32>,
    url: String,
    is_current: bool,
}

#[derive(Template)]
#[template(path = "entity.html")]
struct EntityPage {
    object: v1::RegistryObject,
    entity: EntityDefinition,
    yaml: String,
    pager: Pager,
    changes: Vec<v1::HistoryEntry>,
    now: Now,
}

pub async fn search(request: Arc<PageRequest>) -> PageResult {
    let search = v1::SearchRequest {
        project: request.get("project").into(),
        query: request.get("q").into(),
        object: request.get("kind").into(),
        offset: Pager::offset(&request)?,
        limit: PAGE_ROWS,
    };
    let found = request.client.call(search.clone()).await?;
    let url_of_kind = |kind| {
        to_url(
            "/console/catalog",
            [("q", &*search.query), ("project", &search.project), ("kind", kind)],
        )
    };
    if found.hits.is_empty() && search.offset > 0 {
        return Ok(Page::Redirect(url_of_kind(&search.object)));
    }
    let kinds = [
        ("", "All"),
        ("view", "Views"),
        ("feature", "Features"),
        ("service", "Services"),
        ("entity", "Entities"),
        ("stream", "Streams"),
        ("source", "Sources"),
    ];
    let tabs = kinds.map(|(kind, label)| KindTab {
        label,
        hits: found.counts.iter().find(|count| count.object == kind).map(|count| count.hits),
        url: url_of_kind(kind),
        is_current: kind == search.object,
    });
    let page = CatalogPage {
        search: &search,
        projects: request.list_projects().await?,
        tabs: tabs.into(),
        hits: found.hits,
        pager: Pager::around(&request, search.offset as usize, found.total as usize),
    };
    Ok(Page::new("Catalog", &page))
}

pub async fn show_entity(request: Arc<PageRequest>) -> PageResult {
    let (object, entity) =
        request.get_object(request.get("project"), "entity", request.get("name")).await?;
    let changes = list_changes_of(&request, &object).await?;
    let page = EntityPage {
        yaml: to_yaml(&object)?,
        pager: Pager::new(&request, object.views.len())?,
        object,
        entity,
        changes,
        now: request.now(),
    };
    Ok(Page::new(&page.object.name, &page))
}
