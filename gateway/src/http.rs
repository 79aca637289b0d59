//! The HTTP server of the gateway: JSON for people and for clients without gRPC. It is not the hot
//! path.
//!
//! It converts JSON bodies into the messages of the gRPC API and handles them in the same way.

mod admin;
mod endpoints;
mod openapi;
mod operation;

mod access_control;
mod local_hosts;
mod request_body_guard;
mod server;

mod body;
mod error;
mod read_body;

mod feast;

mod arrow;
pub(crate) mod lookup;
mod lookup_format;
pub(crate) mod lookup_response;
mod registry;
mod text;
pub(crate) mod values;
mod write;

pub use access_control::check_origin;
pub use endpoints::document;
pub use local_hosts::accept_only_local_hosts;
pub use server::{DEFAULT_IDLE_TIMEOUT, serve};

use crate::{
    Gateway, Readiness,
    access::{AuditNote, Caller, Endpoint},
};
pub use axum::{Router, serve::Listener};
use axum::{
    extract::State,
    http::header,
    response::{IntoResponse, Response},
    routing::get,
};
use body::TextBody;
use datapath::error::ApiError;
use error::HttpError;
use lookup_format::LookupFormat;
use std::sync::Arc;
use tokio::sync::watch;

type GatewayState = State<Arc<Gateway>>;

/// The gateway's routes. The process can merge others with them.
pub fn router(gateway: &Arc<Gateway>) -> Router {
    let mut router = Router::new();
    for operation in endpoints::operations() {
        let path = operation.endpoint.path;
        router = router.route(path, access_control::require_access(gateway, operation));
    }
    router
        .fallback(error::path_not_found)
        .method_not_allowed_fallback(error::method_not_allowed)
        .with_state(Arc::clone(gateway))
}

/// All endpoints of the router, with the access that each requires.
pub fn endpoints() -> Vec<Endpoint> {
    endpoints::operations().into_iter().map(|operation| operation.endpoint).collect()
}

/// The routes of a process that is not ready yet. It is alive, and answers every other request with
/// the reason why it is not ready, so that clients try again or call another gateway.
pub fn not_ready_router(readiness: watch::Receiver<Readiness>) -> Router {
    let not_ready = move || {
        let readiness = readiness.clone();
        async move {
            let checked = readiness.borrow().check();
            checked.map(|()| "ready\n").map_err(HttpError::from)
        }
    };
    Router::new().route("/healthz", get(alive)).fallback(not_ready)
}

/// The routes for the probes of an orchestrator, which need neither TLS nor a token.
pub fn probe_router(readiness: impl Fn() -> Readiness + Clone + Send + Sync + 'static) -> Router {
    let probe = |check: fn(&Readiness) -> Result<(), ApiError>, text: &'static str| {
        let readiness = readiness.clone();
        get(move || std::future::ready(check(&readiness()).map(|()| text).map_err(HttpError::from)))
    };
    Router::new()
        .route("/healthz", get(alive))
        .route("/readyz", probe(Readiness::check, "ready\n"))
        .route("/syncz", probe(Readiness::check_in_sync, "in sync\n"))
}

async fn handle_lookup(
    State(gateway): GatewayState,
    caller: Caller,
    format: LookupFormat,
    body: TextBody,
) -> Result<Response, HttpError> {
    Ok(lookup::lookup(&gateway, &caller, format, body).await?)
}

async fn handle_write(
    State(gateway): GatewayState,
    caller: Caller,
    body: TextBody,
) -> Result<Response, HttpError> {
    let response = write::write(&gateway, &caller, body).await?;
    Ok(response.into_response())
}

async fn handle_erase(
    State(gateway): GatewayState,
    caller: Caller,
    note: AuditNote,
    body: TextBody,
) -> Result<Response, HttpError> {
    Ok(axum::Json(write::erase::erase(&gateway, &caller, &note, body).await?).into_response())
}

async fn handle_delete(
    State(gateway): GatewayState,
    caller: Caller,
    body: TextBody,
) -> Result<Response, HttpError> {
    let response = write::delete(&gateway, &caller, body).await?;
    Ok(response.into_response())
}

async fn ready(State(gateway): GatewayState) -> Result<&'static str, HttpError> {
    gateway.check_ready()?;
    Ok("ready\n")
}

async fn in_sync(State(gateway): GatewayState) -> Result<&'static str, HttpError> {
    gateway.readiness().borrow().check_in_sync()?;
    Ok("in sync\n")
}

async fn metrics(State(gateway): GatewayState) -> Result<Response, HttpError> {
    let text = gateway
        .metrics_text()
        .map_err(|_| ApiError::internal("the metrics cannot be encoded as text"))?;
    let kind = "application/openmetrics-text; version=1.0.0; charset=utf-8";
    Ok(([(header::CONTENT_TYPE, kind)], text).into_response())
}

/// Reports that the process is alive.
async fn alive() -> &'static str {
    "alive\n"
}
