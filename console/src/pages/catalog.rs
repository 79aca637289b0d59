//! The search of the catalog, and the page of an entity.

use super::{editor::to_yaml, revisions::list_changes_of};
use crate::{
    format::{Now, Number as _, Text as _, Time as _},
    page::{PAGE_ROWS, Page, PageResult, Pager, object_url, to_url},
    request::PageRequest,
};
use askama::Template;
use datapath::error::ApiError;
use registry::definition::EntityDefinition;
use std::{cmp::Reverse, collections::BTreeMap, sync::Arc};
use wire::v1;

/// The columns by which the table can be sorted: their names in the address, and their headings.
const COLUMNS: [(&str, &str); 5] = [
    ("name", "Name"),
    ("kind", "Kind"),
    ("age", "Newest event"),
    ("rows", "Rows"),
    ("lookups", "Lookups in the last hour"),
];
/// The most hits that one search returns, and the most that are sorted.
const HITS_PER_SEARCH: u32 = 1_000;
const MAX_SORTED_HITS: u32 = 5_000;

#[derive(Template)]
#[template(path = "catalog.html")]
struct CatalogPage<'a> {
    search: &'a v1::SearchRequest,
    projects: Vec<String>,
    tabs: Vec<KindTab>,
    headings: Vec<Heading>,
    rows: Vec<CatalogRow<'a>>,
    sort: &'a str,
    /// Whether there are more hits than are sorted.
    is_cut: bool,
    pager: Pager,
    now: Now,
}

struct Heading {
    label: &'static str,
    url: String,
    /// The value of `aria-sort`, if the table is sorted by this column.
    order: Option<&'static str>,
}

struct CatalogRow<'a> {
    hit: v1::SearchHit,
    view: Option<&'a v1::ViewActivity>,
    service: Option<&'a v1::ServiceActivity>,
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
    let sort = request.get("sort");
    let is_sorted = COLUMNS.iter().any(|(name, _)| *name == sort.trim_start_matches('-'));
    let find_hits = async {
        if is_sorted {
            search_all(&request, &search).await
        } else {
            request.client.call(search.clone()).await
        }
    };
    let (found, activity) = tokio::try_join!(
        find_hits,
        request.client.call(v1::ListActivityRequest { project: search.project.clone() }),
    )?;
    let total = if is_sorted { found.hits.len() } else { found.total as usize };
    let url_of_kind = |kind| {
        to_url(
            "/console/catalog",
            [("q", &*search.query), ("project", &search.project), ("kind", kind)],
        )
    };
    if search.offset > 0 && search.offset as usize >= total {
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
    let mut rows = add_activity(found.hits, &activity);
    let pager = Pager::around(&request, search.offset as usize, total);
    if is_sorted {
        sort_rows(&mut rows, sort);
        rows = rows.drain(pager.rows.clone()).collect();
    }
    let page = CatalogPage {
        search: &search,
        projects: request.list_projects().await?,
        tabs: tabs.into(),
        headings: COLUMNS.map(|column| Heading::new(column, &search, sort)).into(),
        rows,
        sort,
        is_cut: total < found.total as usize,
        pager,
        now: request.now(),
    };
    Ok(Page::new("Catalog", &page))
}

/// Returns the hits of all pages, so that they can be sorted.
async fn search_all(
    request: &PageRequest,
    search: &v1::SearchRequest,
) -> Result<v1::SearchResponse, ApiError> {
    let search_from = |offset| {
        request.client.call(v1::SearchRequest { offset, limit: HITS_PER_SEARCH, ..search.clone() })
    };
    let mut found = search_from(0).await?;
    for offset in
        (HITS_PER_SEARCH..found.total.min(MAX_SORTED_HITS)).step_by(HITS_PER_SEARCH as usize)
    {
        found.hits.extend(search_from(offset).await?.hits);
    }
    Ok(found)
}

fn add_activity(
    hits: Vec<v1::SearchHit>,
    activity: &v1::ListActivityResponse,
) -> Vec<CatalogRow<'_>> {
    let views: BTreeMap<_, _> =
        activity.views.iter().map(|view| ((&view.project, &view.view), view)).collect();
    let services: BTreeMap<_, _> = activity
        .services
        .iter()
        .map(|service| ((&service.project, &service.service), service))
        .collect();
    let to_row = |hit: v1::SearchHit| {
        let name = (&hit.project, &hit.name);
        let view = views.get(&name).copied().filter(|_| hit.object == "view");
        let service = services.get(&name).copied().filter(|_| hit.object == "service");
        CatalogRow { hit, view, service }
    };
    hits.into_iter().map(to_row).collect()
}

/// A column with a minus before its name is sorted downwards. Rows without a value come last.
fn sort_rows(rows: &mut [CatalogRow<'_>], sort: &str) {
    let column = sort.trim_start_matches('-');
    let to_key = |row: &CatalogRow<'_>| match column {
        "name" => Some((0, row.hit.name.clone())),
        "kind" => Some((0, row.hit.object.clone())),
        "age" => row.view?.newest_event_time_us.map(|time| (-time, String::new())),
        "rows" => row.row_count().map(|rows| (rows.cast_signed(), String::new())),
        _ => row.lookups().map(|lookups| (lookups.cast_signed(), String::new())),
    };
    if sort.starts_with('-') {
        rows.sort_by_cached_key(|row| Reverse(to_key(row)));
    } else {
        rows.sort_by_cached_key(|row| to_key(row).ok_or(()));
    }
}

impl CatalogRow<'_> {
    fn row_count(&self) -> Option<u64> {
        self.view?.rows
    }

    fn lookups(&self) -> Option<u64> {
        self.view
            .map(|view| view.lookups_last_hour)
            .or(self.service.map(|service| service.lookups_last_hour))
    }
}

impl Heading {
    /// The first click sorts names upwards and numbers downwards, and the second reverses that.
    fn new((name, label): (&str, &'static str), search: &v1::SearchRequest, sort: &str) -> Self {
        let downwards = format!("-{name}");
        let (order, next) = match name {
            _ if sort == name => (Some("ascending"), downwards.as_str()),
            _ if sort == downwards => (Some("descending"), name),
            "name" | "kind" => (None, name),
            _ => (None, downwards.as_str()),
        };
        let query = [
            ("q", &*search.query),
            ("project", &search.project),
            ("kind", &search.object),
            ("sort", next),
        ];
        Self { label, url: to_url("/console/catalog", query), order }
    }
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
