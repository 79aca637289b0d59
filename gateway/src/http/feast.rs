//! The HTTP interface of Feast's feature server, so that Feast clients work unchanged.
//!
//! Feast requests do not name a project: it comes from the path or from the settings, or is the only
//! one that the caller can see. Names in Feast may have capitals and other characters that names in
//! Atoll cannot have, so all names are converted as `atoll import feast` does.
//! `docs/how-to/from-feast.md` explains how `spec` and `python` differ, and which parts of Feast are
//! missing.

mod data_frame;
mod describe;
mod error;
mod names;
mod read;
mod time;
mod validate;
mod value;
mod write;

pub(super) use describe::{error_responses, operations};

use super::error::HttpError;
use crate::{
    FeastCompatibility, Gateway,
    access::{Caller, Permission},
};
use axum::{
    Json,
    body::Body,
    extract::{FromRequestParts, RawPathParams, State},
    http::{StatusCode, request::Parts},
    response::{IntoResponse, Response},
};
use error::FeastError;
use proto::name::Name;
use std::sync::Arc;

type GatewayState = State<Arc<Gateway>>;

/// The project and caller of a request, and which behaviour to follow.
#[derive(Debug)]
struct FeastCall {
    project: String,
    caller: Caller,
    compat: FeastCompatibility,
}

impl FeastCall {
    /// Rejects a caller without permission, and all callers if this process does not accept client
    /// traffic. This comes before any lookup in the catalog, so that callers without permission
    /// cannot find out whether a project exists.
    fn rejection(&self, gateway: &Gateway, permission: Permission) -> Option<Response> {
        if let Err(failure) = self.caller.require_in_project(permission, &self.project) {
            return Some(HttpError::from(failure).into_response());
        }
        let traffic_check = gateway.client_traffic().check();
        let failure = traffic_check.err()?;
        Some(FeastError::from(failure).into_response(self.compat))
    }
}

impl FromRequestParts<Arc<Gateway>> for FeastCall {
    type Rejection = Response;

    async fn from_request_parts(
        parts: &mut Parts,
        gateway: &Arc<Gateway>,
    ) -> Result<Self, Response> {
        let settings = &gateway.settings().feast;
        let compat = settings.compat;
        let path_parameters = RawPathParams::from_request_parts(parts, gateway).await;
        let path_parameters = path_parameters.map_err(IntoResponse::into_response)?;
        let path_project = path_parameters.iter().find(|(name, _)| *name == "project");
        let project_from_path =
            path_project.map(|(_, project)| Name::from_foreign(project).to_string());
        let mut caller = Caller::from_extensions(&parts.extensions);
        // Feast's clients send no timeout. Each part of a data frame has its own, from its start.
        caller.arrived_at = None;
        let project = match project_from_path.or_else(|| settings.project.clone()) {
            Some(project) => Ok(project),
            None => find_only_project(gateway, &caller, parts.uri.path()),
        };
        match project {
            Ok(project) => Ok(Self { project, caller, compat }),
            Err(error) => Err(error.into_response(compat)),
        }
    }
}

/// Returns the only project that the caller can see.
fn find_only_project(gateway: &Gateway, caller: &Caller, path: &str) -> Result<String, FeastError> {
    let catalog = gateway.catalog()?;
    let visible: Vec<&str> = catalog
        .projects()
        .map(|project| project.name.as_str())
        .filter(|name| caller.can_see(name))
        .collect();
    if let [project] = visible.as_slice() {
        return Ok((*project).to_owned());
    }
    let message = format!(
        "this request does not name a project, and there are {}: call /feast/<project>{path}, or set feast.project in \
         the node's settings",
        visible.len()
    );
    Err(FeastError::text(StatusCode::NOT_FOUND, message))
}

async fn get_online_features(
    State(gateway): GatewayState,
    call: FeastCall,
    body: Body,
) -> Response {
    if let Some(rejection) = call.rejection(&gateway, Permission::Read) {
        return rejection;
    }
    match read::get_online_features(&gateway, &call, body).await {
        Ok(response) => Json(response).into_response(),
        Err(error) => error.into_response(call.compat),
    }
}

async fn push(State(gateway): GatewayState, call: FeastCall, body: Body) -> Response {
    if let Some(rejection) = call.rejection(&gateway, Permission::Write) {
        return rejection;
    }
    match write::push(&gateway, &call, body).await {
        Ok(counts) => (StatusCode::OK, counts.to_headers()).into_response(),
        Err(error) => error.into_response(call.compat),
    }
}

async fn write_to_online_store(
    State(gateway): GatewayState,
    call: FeastCall,
    body: Body,
) -> Response {
    if let Some(rejection) = call.rejection(&gateway, Permission::Write) {
        return rejection;
    }
    match write::write(&gateway, &call, body).await {
        Ok(counts) => (counts.to_headers(), Json(())).into_response(),
        Err(error) => error.into_response(call.compat),
    }
}

/// Says how rows get into Atoll instead. Feast's clients show this text.
async fn materialize() -> Response {
    let message = "Atoll has no offline store to materialize from: load the Parquet files of the batch source with \
                   `atoll load --project PROJECT --view VIEW --file FILE.parquet`, or call \
                   store.write_to_online_store(VIEW, data_frame) in the batch job";
    (StatusCode::NOT_IMPLEMENTED, Json(message)).into_response()
}

async fn health(State(gateway): GatewayState) -> StatusCode {
    match gateway.check_ready() {
        Ok(()) => StatusCode::OK,
        Err(_) => StatusCode::SERVICE_UNAVAILABLE,
    }
}
