//! `/v1/registry/…`: the registry's definitions as JSON.

use super::{body::JsonBody, error::HttpError, write::parse_request_id};
use crate::{
    Gateway,
    access::{AuditNote, Caller},
    registry::{
        self,
        json::{
            self as registry_json, ApplyResultJson, HistoryEntryJson, PlanJson, RegistryObjectJson,
        },
    },
};
use axum::{
    Json,
    extract::{Path, State},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use wire::v1;

type GatewayState = State<Arc<Gateway>>;
type JsonResult<T> = Result<Json<T>, HttpError>;

/// One definition file.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "DefinitionFile")]
struct DefinitionFileBody {
    /// The name of the file, for messages.
    #[serde(default)]
    name: String,
    /// The definitions in YAML or JSON.
    text: String,
}

/// The definition files to plan or apply. Only apply uses `break_readers` and `request_id`.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "DefinitionFiles")]
pub struct DefinitionsBody {
    files: Vec<DefinitionFileBody>,
    /// The project of files that name none. Files that name another one are refused.
    #[serde(default)]
    project: String,
    /// Whether objects of a project that the files neither contain nor need are removed.
    #[serde(default)]
    prune: bool,
    /// The revision on which the change is based. The request is rejected if definitions have
    /// changed since.
    expect_revision: Option<u64>,
    /// Whether changes that break readers are applied too.
    #[serde(default)]
    break_readers: bool,
    /// A UUID of version 7, which stays the same in retries, also at another gateway. If an earlier
    /// attempt has made the change, a retry only returns the first result.
    request_id: Option<String>,
}

/// The recent revisions of the registry.
#[derive(Debug, Serialize, JsonSchema)]
pub struct RegistryHistoryJson {
    entries: Vec<HistoryEntryJson>,
}

/// Objects of the registry at one revision.
#[derive(Debug, Serialize, JsonSchema)]
pub struct RegistryListJson {
    revision: u64,
    objects: Vec<RegistryObjectJson>,
}

fn new_definition_files(files: Vec<DefinitionFileBody>) -> Vec<v1::DefinitionFile> {
    files.into_iter().map(|file| v1::DefinitionFile { name: file.name, text: file.text }).collect()
}

pub async fn plan(
    State(gateway): GatewayState,
    caller: Caller,
    JsonBody(body): JsonBody<DefinitionsBody>,
) -> JsonResult<PlanJson> {
    let request = v1::PlanRequest {
        files: new_definition_files(body.files),
        project: body.project,
        prune: body.prune,
        expect_revision: body.expect_revision,
    };
    let plan = gateway.registry().plan(&caller, request).await?;
    Ok(Json(registry_json::plan(&plan)))
}

pub async fn apply(
    State(gateway): GatewayState,
    caller: Caller,
    note: AuditNote,
    JsonBody(body): JsonBody<DefinitionsBody>,
) -> JsonResult<ApplyResultJson> {
    let request = v1::ApplyRequest {
        files: new_definition_files(body.files),
        project: body.project,
        prune: body.prune,
        expect_revision: body.expect_revision,
        break_readers: body.break_readers,
        request_id: parse_request_id(body.request_id.as_deref())?,
        is_manual: false,
    };
    note.write(registry::file_names(&request.files));
    let apply_response = gateway.registry().apply(&caller, request).await?;
    Ok(Json(registry_json::apply_result(&apply_response)))
}

pub async fn history(
    State(gateway): GatewayState,
    caller: Caller,
) -> JsonResult<RegistryHistoryJson> {
    let history = gateway.registry().history(&caller, v1::HistoryRequest::default()).await?;
    let entries = history.entries.iter().map(registry_json::history_entry).collect();
    Ok(Json(RegistryHistoryJson { entries }))
}

pub async fn projects(state: GatewayState, caller: Caller) -> JsonResult<RegistryListJson> {
    list(state, caller, String::new()).await
}

pub async fn objects(
    state: GatewayState,
    caller: Caller,
    Path(project): Path<String>,
) -> JsonResult<RegistryListJson> {
    list(state, caller, project).await
}

async fn list(
    State(gateway): GatewayState,
    caller: Caller,
    project: String,
) -> JsonResult<RegistryListJson> {
    let list = gateway
        .registry()
        .list(&caller, v1::ListRequest { project, include_streams: true, ..Default::default() })
        .await?;
    let objects = list.objects.iter().map(registry_json::object).collect();
    Ok(Json(RegistryListJson { revision: list.revision, objects }))
}

pub async fn object(
    State(gateway): GatewayState,
    caller: Caller,
    Path((project, name)): Path<(String, String)>,
) -> JsonResult<RegistryObjectJson> {
    let request = v1::GetRequest {
        project,
        object: String::new(),
        name,
        include_streams: true,
        in_file_order: true,
    };
    let object = gateway.registry().get(&caller, request).await?;
    Ok(Json(registry_json::object(&object)))
}
