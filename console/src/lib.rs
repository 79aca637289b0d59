//! The web console, which each node serves at `/console/`.
//!
//! A page is a function in `pages` and a template in `templates/`. It calls the API through a
//! [`gateway::local_client::LocalClient`], with the token of whoever is logged in, and decides nothing itself.
//! Templates escape all text.

mod assets;
mod format;
mod login;
mod page;
mod pages;
mod plot;
mod request;
mod shared_calls;
mod single_sign_on;

use axum::{
    Router,
    extract::{RawPathParams, Request, State},
    http::{HeaderValue, header},
    middleware::map_response,
    response::{Redirect, Response},
    routing::{MethodFilter, MethodRouter, get, on, post},
};
use gateway::Gateway;
use page::{PageResult, Section};
use pages::{
    catalog, editor, event_stream, explain, ingestion, lookup, operations, overview, proposals,
    revisions, service, view,
};
use request::PageRequest;
use shared_calls::SharedCalls;
use std::sync::Arc;

/// Pages run only our script files, load nothing from elsewhere, and appear in no frame.
const CONTENT_SECURITY_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
    connect-src 'self'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'";

/// Whether the node's listeners have TLS.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scheme {
    Http,
    Https,
}

/// What all requests share.
struct Console {
    gateway: Arc<Gateway>,
    scheme: Scheme,
    shared_calls: SharedCalls,
}

/// The routes of the console, to merge with those of the API.
pub fn router(gateway: &Arc<Gateway>, scheme: Scheme) -> Router {
    use Section::{Catalog, Changes, Ingestion, Lookup, Operations, Overview};
    let to_overview = || get(async || Redirect::temporary("/console/"));
    let console =
        Console { gateway: Arc::clone(gateway), scheme, shared_calls: SharedCalls::default() };
    Router::new()
        .route("/", to_overview())
        .route("/console", to_overview())
        .route("/console/", show(Overview, overview::show))
        .route("/console/catalog", show(Catalog, catalog::search))
        .route("/console/projects/{project}/entities/{name}", show(Catalog, catalog::show_entity))
        .route("/console/projects/{project}/views/{name}", show(Catalog, view::show))
        .route("/console/projects/{project}/streams/{name}", show(Catalog, event_stream::show))
        .route("/console/projects/{project}/services/{name}", show(Catalog, service::show))
        .route(
            "/console/projects/{project}/sources/{name}",
            show(Ingestion, ingestion::show_source),
        )
        .route("/console/lookup", show(Lookup, lookup::show))
        .route("/console/explain", show(Lookup, explain::show))
        .route("/console/edit", show(Changes, editor::open).merge(submit(Changes, editor::submit)))
        .route("/console/proposals", show(Changes, proposals::list))
        .route(
            "/console/proposals/{id}",
            show(Changes, proposals::show).merge(submit(Changes, proposals::review)),
        )
        .route("/console/revisions", show(Changes, revisions::list))
        .route("/console/revisions/{revision}", show(Changes, revisions::show))
        .route(
            "/console/rollback",
            show(Changes, revisions::plan_rollback).merge(submit(Changes, revisions::roll_back)),
        )
        .route("/console/ingestion", show(Ingestion, ingestion::show_sources))
        .route("/console/ingestion/history", show(Ingestion, ingestion::show_history))
        .route("/console/operations", show(Operations, operations::show_nodes))
        .route("/console/operations/nodes/{name}", show(Operations, operations::show_node))
        .route("/console/operations/shards", show(Operations, operations::show_shards))
        .route("/console/operations/workers", show(Operations, operations::show_workers))
        .route("/console/operations/quotas", show(Operations, operations::show_quotas))
        .route("/console/operations/audit", show(Operations, operations::show_audit_log))
        .route("/console/login", get(login::show).post(login::log_in))
        .route("/console/login/oidc", get(single_sign_on::start))
        .route(single_sign_on::CALLBACK_PATH, get(single_sign_on::finish))
        .route("/console/logout", post(login::log_out))
        .route("/console/assets/{version}/{name}", get(assets::serve))
        .route("/console/{*path}", show(Overview, page::show_not_found))
        .layer(map_response(add_security_headers))
        .with_state(Arc::new(console))
}

fn show<F>(section: Section, handler: fn(Arc<PageRequest>) -> F) -> MethodRouter<Arc<Console>>
where
    F: Future<Output = PageResult> + Send + 'static,
{
    route(MethodFilter::GET, section, handler)
}

fn submit<F>(section: Section, handler: fn(Arc<PageRequest>) -> F) -> MethodRouter<Arc<Console>>
where
    F: Future<Output = PageResult> + Send + 'static,
{
    route(MethodFilter::POST, section, handler)
}

/// Serves a page to a caller who is logged in.
fn route<F>(
    method: MethodFilter,
    section: Section,
    handler: fn(Arc<PageRequest>) -> F,
) -> MethodRouter<Arc<Console>>
where
    F: Future<Output = PageResult> + Send + 'static,
{
    on(method, move |State(console), path: RawPathParams, request: Request| async move {
        match PageRequest::read(console, &path, request).await {
            Ok(request) => {
                let request = Arc::new(request);
                page::respond(&request, section, handler(Arc::clone(&request)).await)
            }
            Err(response) => response,
        }
    })
}

async fn add_security_headers(mut response: Response) -> Response {
    let headers = [
        (header::CONTENT_SECURITY_POLICY, CONTENT_SECURITY_POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        // Addresses contain keys. With `no-referrer`, browsers would send forms without their origin.
        (header::REFERRER_POLICY, "same-origin"),
        (header::CACHE_CONTROL, "no-store"),
    ];
    for (name, value) in headers {
        response.headers_mut().entry(name).or_insert(HeaderValue::from_static(value));
    }
    response
}
