//! What all pages share: the frame around them, errors, links, and the paging of lists.

use crate::{
    assets,
    format::{Number as _, Text as _},
    request::{PageRequest, Parameters},
};
use askama::Template;
use axum::{
    http::{StatusCode, header},
    response::{Html, IntoResponse as _, Redirect, Response},
};
use datapath::error::ApiError;
use gateway::access::Permission;
use proto::reason::ErrorReason;
use std::{ops::Range, sync::Arc};
use wire::v1;

/// The rows of one page of a list.
pub const PAGE_ROWS: u32 = 50;

pub type PageResult = Result<Page, ApiError>;

/// What a handler answers with.
pub enum Page {
    Content(Content),
    /// After a change, so that a reload does not repeat it.
    Redirect(String),
    /// A definition file to save.
    Download(String),
}

pub struct Content {
    title: String,
    html: String,
    status: StatusCode,
    is_live: bool,
}

/// A part of the console, as the navigation lists them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Section {
    Overview,
    Catalog,
    Lookup,
    Changes,
    Ingestion,
    Operations,
}

struct NavigationLink {
    section: Section,
    label: &'static str,
    url: &'static str,
    /// The path of its icon, in a square of 16 units.
    icon: &'static str,
}

const NAVIGATION: [NavigationLink; 6] = [
    NavigationLink {
        section: Section::Overview,
        label: "Overview",
        url: "/console/",
        icon: "M1.5 8.5h3l2-5.5 3 10 2-4.5h3",
    },
    NavigationLink {
        section: Section::Catalog,
        label: "Catalog",
        url: "/console/catalog",
        icon: "M2.5 2.5h4v4h-4zm7 0h4v4h-4zm-7 7h4v4h-4zm7 0h4v4h-4z",
    },
    NavigationLink {
        section: Section::Lookup,
        label: "Lookup",
        url: "/console/lookup",
        icon: "M7 2.5a4.5 4.5 0 1 0 0 9 4.5 4.5 0 0 0 0-9zm3.3 7.8 3.4 3.4",
    },
    NavigationLink {
        section: Section::Changes,
        label: "Changes",
        url: "/console/proposals",
        icon: "M8 2v7M4.5 5.5h7M4.5 13h7",
    },
    NavigationLink {
        section: Section::Ingestion,
        label: "Ingestion",
        url: "/console/ingestion",
        icon: "M2 4h7M2 8h12M2 12h7m2-7 3 3-3 3",
    },
    NavigationLink {
        section: Section::Operations,
        label: "Operations",
        url: "/console/operations",
        icon: "M2 2.5h12v4.5H2zM2 9h12v4.5H2zm2.5-4.25h1m-1 6.5h1",
    },
];

#[derive(Template)]
#[template(path = "layout.html")]
struct Layout<'a> {
    assets: String,
    content: &'a Content,
    section: Section,
    links: Vec<&'static NavigationLink>,
    cluster: Option<v1::ClusterIdentity>,
    /// `None` without access control.
    user: Option<String>,
    url: &'a str,
}

#[derive(Template)]
#[template(path = "error.html")]
struct ErrorPage<'a> {
    title: &'a str,
    error: &'a ApiError,
}

impl Page {
    pub fn new(title: impl Into<String>, template: &impl Template) -> Self {
        Self::Content(Content::new(title.into(), template, StatusCode::OK))
    }

    /// A page that the browser fetches again every few seconds.
    pub fn live(title: impl Into<String>, template: &impl Template) -> Self {
        Self::Content(Content {
            is_live: true,
            ..Content::new(title.into(), template, StatusCode::OK)
        })
    }

    /// A form, which may show why it was refused.
    pub fn form(
        title: impl Into<String>,
        template: &impl Template,
        error: Option<&ApiError>,
    ) -> Self {
        Self::Content(Content::new(title.into(), template, error.map_or(StatusCode::OK, status_of)))
    }
}

impl Content {
    fn new(title: String, template: &impl Template, status: StatusCode) -> Self {
        Self { title, html: render(template), status, is_live: false }
    }

    fn from_error(error: &ApiError) -> Self {
        let status = status_of(error);
        let title = match status {
            StatusCode::NOT_FOUND => "Not found",
            StatusCode::FORBIDDEN => "Not allowed",
            _ if error.reason.is_temporary() => "Not available right now",
            _ => "This did not work",
        };
        Self::new(title.into(), &ErrorPage { title, error }, status)
    }
}

pub fn respond(request: &PageRequest, section: Section, result: PageResult) -> Response {
    let content = match result {
        Ok(Page::Content(content)) => content,
        Ok(Page::Redirect(url)) => return Redirect::to(&url).into_response(),
        Ok(Page::Download(yaml)) => {
            let headers = [
                (header::CONTENT_TYPE, "application/yaml"),
                (header::CONTENT_DISPOSITION, "attachment; filename=definitions.yaml"),
            ];
            return (headers, yaml).into_response();
        }
        Err(error) => Content::from_error(&error),
    };
    let caller = request.client.caller();
    let sees_cluster = request.can_in_cluster(Permission::See);
    let is_listed = |link: &&NavigationLink| {
        sees_cluster || !matches!(link.section, Section::Overview | Section::Operations)
    };
    let layout = Layout {
        assets: assets::folder(),
        content: &content,
        section,
        links: NAVIGATION.iter().filter(is_listed).collect(),
        cluster: request.client.identity().ok(),
        user: caller.display_name(),
        url: request.uri.path_and_query().map_or("", |path| path.as_str()),
    };
    (content.status, Html(render(&layout))).into_response()
}

/// Shows an error to somebody who may know nothing about the cluster.
pub fn respond_without_caller(error: &ApiError) -> Response {
    let content = Content::from_error(error);
    let layout = Layout {
        assets: assets::folder(),
        content: &content,
        section: Section::Overview,
        links: Vec::new(),
        cluster: None,
        user: None,
        url: "",
    };
    (content.status, Html(render(&layout))).into_response()
}

pub async fn show_not_found(_: Arc<PageRequest>) -> PageResult {
    let error =
        ApiError::new(ErrorReason::InvalidRequest, "the console has no page at this address");
    let title = "Not found";
    Ok(Page::Content(Content::new(
        title.into(),
        &ErrorPage { title, error: &error },
        StatusCode::NOT_FOUND,
    )))
}

pub fn status_of(error: &ApiError) -> StatusCode {
    StatusCode::from_u16(error.reason.http_status()).expect("reasons have valid statuses")
}

pub fn render(template: &impl Template) -> String {
    template.render().expect("our templates format nothing that can fail")
}

/// An address with a query. Empty parameters are left out.
pub fn to_url<'a>(path: &str, parameters: impl IntoIterator<Item = (&'a str, &'a str)>) -> String {
    let parameters: Vec<_> =
        parameters.into_iter().filter(|(_, value)| !value.is_empty()).collect();
    match serde_urlencoded::to_string(parameters).expect("pairs of texts can be encoded").as_str() {
        "" => path.to_owned(),
        query => format!("{path}?{query}"),
    }
}

/// The address of an object, which is named as in the API. That of a feature leads to its row in its view.
pub fn object_url(project: &str, kind: &str, name: &str) -> String {
    match (kind, name.split_once(':')) {
        ("feature", Some((view, feature))) => {
            format!("/console/projects/{project}/views/{view}?feature={feature}#f-{feature}")
        }
        ("entity", _) => format!("/console/projects/{project}/entities/{name}"),
        _ => format!("/console/projects/{project}/{kind}s/{name}"),
    }
}

/// One page of a list, and the links to its neighbors.
pub struct Pager {
    pub rows: Range<usize>,
    pub total: usize,
    pub previous: Option<String>,
    pub next: Option<String>,
}

impl Pager {
    /// The first row of the page that the parameter `page` names.
    pub fn offset(request: &PageRequest) -> Result<u32, ApiError> {
        Ok(request.number::<u32>("page")?.unwrap_or(1).saturating_sub(1).saturating_mul(PAGE_ROWS))
    }

    /// The page that the request names, or the last one if the list has become shorter.
    pub fn new(request: &PageRequest, total: usize) -> Result<Self, ApiError> {
        Ok(Self::around(
            request,
            (Self::offset(request)? as usize).min(total.saturating_sub(1)),
            total,
        ))
    }

    /// The page with this row.
    pub fn around(request: &PageRequest, row: usize, total: usize) -> Self {
        let size = PAGE_ROWS as usize;
        let query = Parameters::from_query(&request.uri);
        let link = |index: usize| {
            let page = (index + 1).to_string();
            let others =
                query.iter().filter(|(name, _)| !["page", "feature", "applied"].contains(name));
            to_url(request.uri.path(), others.chain([("page", page.as_str())]))
        };
        let index = row / size;
        let rows = (index * size).min(total)..((index + 1) * size).min(total);
        Self {
            previous: index.checked_sub(1).map(link),
            next: (rows.end < total).then(|| link(index + 1)),
            rows,
            total,
        }
    }

    pub fn select<'a, T>(&self, all: &'a [T]) -> &'a [T] {
        &all[self.rows.clone()]
    }

    /// Such as "51–100 of 1,024".
    pub fn describe(&self) -> String {
        format!(
            "{}–{} of {}",
            (self.rows.start + 1).min(self.total).grouped(),
            self.rows.end.grouped(),
            self.total.grouped()
        )
    }
}
