//! The editor of definitions: shows the plan of a text, and applies or proposes exactly that.

use crate::{
    format::{Number as _, Text as _},
    page::{Page, PageResult, to_url},
    request::PageRequest,
};
use askama::Template;
use datapath::error::ApiError;
use gateway::access::Permission;
use proto::{name::Name, reason::ErrorReason};
use registry::DefinitionFile;
use serde::Deserialize;
use std::{collections::BTreeSet, fmt::Display, sync::Arc};
use wire::v1;
use xxhash_rust::xxh3::xxh3_128;

/// Names the text in errors and in the audit log.
const FILE_NAME: &str = "console.yaml";

#[derive(Template)]
#[template(path = "editor.html")]
struct EditorPage<'a> {
    request: &'a PageRequest,
    text: String,
    /// Where the files of the project are, if it is managed by them.
    files: Option<String>,
    plan: Option<v1::PlanResponse>,
    unproposed: Vec<String>,
    /// Identifies the text that `plan` is about.
    digest: String,
    can_apply: bool,
    can_propose: bool,
    error: Option<ApiError>,
}

#[derive(Deserialize)]
struct ProjectDefinition {
    files: Option<String>,
}

/// Begins with the definition of an object, with the files of a proposal, or with an example of a new object.
pub async fn open(request: Arc<PageRequest>) -> PageResult {
    let mut project = request.get("project").to_owned();
    let kind = request.get("kind");
    let text = if let Some(id) = request.number("proposal")? {
        let proposal =
            request.client.call(v1::GetProposalRequest { id, ..Default::default() }).await?;
        project.clone_from(&proposal.project);
        join_files(&proposal)?
    } else if request.get("name").is_empty() {
        if project.is_empty() {
            let mut projects = request.list_projects().await?;
            projects.sort_by_key(|project| !request.can(Permission::Propose, project));
            project = projects.into_iter().next().unwrap_or_else(|| "my_project".into());
        }
        write_example(&request, &project, kind).await
    } else if !["entity", "view", "service", "source", "stream"].contains(&kind) {
        let message = "kind in this address must be entity, view, service, source or stream";
        return Err(ApiError::for_field(ErrorReason::InvalidRequest, "kind", message));
    } else {
        let get = v1::GetRequest {
            project: project.clone(),
            object: kind.into(),
            name: request.get("name").into(),
            include_streams: true,
            in_file_order: true,
        };
        to_yaml(&request.client.get(get).await?)?
    };
    let page = EditorPage {
        files: find_files(&request, [project.as_str()]).await,
        ..EditorPage::new(&request, text)
    };
    Ok(Page::new("Editor", &page))
}

pub async fn submit(request: Arc<PageRequest>) -> PageResult {
    // Browsers send line breaks as CRLF.
    let mut page = EditorPage::new(&request, request.get("text").replace("\r\n", "\n"));
    let files = vec![v1::DefinitionFile { name: FILE_NAME.into(), text: page.text.clone() }];
    match request.get("action") {
        "download" => return Ok(Page::Download(page.text)),
        "apply" | "propose" if request.get("digest") != page.digest => {
            let message = "you have edited the text since its plan was shown, so nothing was changed; check the new plan";
            page.error = Some(ApiError::new(ErrorReason::RevisionChanged, message));
        }
        action @ ("apply" | "propose") => {
            let result = if action == "apply" {
                apply(&request, files.clone()).await
            } else {
                propose(&request, files.clone()).await
            };
            match result {
                Ok(url) => return Ok(Page::Redirect(url)),
                Err(error) => page.error = Some(error),
            }
        }
        _ => {}
    }
    match request.client.plan(v1::PlanRequest { files, ..Default::default() }).await {
        Ok(plan) => {
            let projects: BTreeSet<_> =
                plan.changes.iter().map(|change| change.project.as_str()).collect();
            page.files = find_files(&request, projects.iter().copied()).await;
            let is_offered = |permission| {
                page.files.is_none()
                    && plan.errors.is_empty()
                    && !projects.is_empty()
                    && projects.iter().all(|project| request.can(permission, project))
            };
            page.can_apply = is_offered(Permission::Define);
            page.can_propose = is_offered(Permission::Propose);
            page.unproposed = find_unproposed(&request, &plan).await.unwrap_or_default();
            page.plan = Some(plan);
        }
        Err(error) => page.error = Some(error),
    }
    Ok(Page::form("Editor", &page, page.error.as_ref()))
}

/// The definition of an object as a file of its own.
pub fn to_yaml(object: &v1::RegistryObject) -> Result<String, ApiError> {
    let list = if object.object == "entity" {
        "entities".to_owned()
    } else {
        format!("{}s", object.object)
    };
    let json = format!(r#"{{"project": "{}", "{list}": [{}]}}"#, object.project, object.definition);
    // The parsed file has its fields in the order in which people write them.
    let file: DefinitionFile = serde_json::from_str(&json).map_err(to_yaml_error)?;
    serde_saphyr::to_string(&file).map_err(to_yaml_error)
}

/// The editor has one text, and removes nothing.
pub fn can_edit(proposal: &v1::Proposal) -> bool {
    !proposal.prune
        && !proposal.files.iter().any(|file| registry::source::is_schema_file(&file.name))
}

/// The files of a proposal as one text. They keep their comments unless they leave out their project.
fn join_files(proposal: &v1::Proposal) -> Result<String, ApiError> {
    if !can_edit(proposal) {
        let message = "this proposal removes objects or has schema files; make a new one with `atoll proposal create`";
        return Err(ApiError::new(ErrorReason::InvalidRequest, message));
    }
    let project = Name::new(&proposal.project).ok();
    let mut documents = Vec::new();
    for v1::DefinitionFile { name, text } in &proposal.files {
        if registry::parse_yaml(name, text).is_ok() {
            documents.push(text.trim_start_matches("---\n").to_owned());
            continue;
        }
        for file in registry::parse_yaml_for(name, text, project.as_ref()).map_err(to_yaml_error)? {
            documents.push(serde_saphyr::to_string(&file).map_err(to_yaml_error)?);
        }
    }
    Ok(documents.join("\n---\n"))
}

fn to_yaml_error(error: impl Display) -> ApiError {
    ApiError::internal(format!("the definition cannot be shown as YAML: {error}"))
}

/// The changes of a plan that the proposal did not have, if the text began as one. Unless the user has made them,
/// they undo what others have changed since.
async fn find_unproposed(request: &PageRequest, plan: &v1::PlanResponse) -> Option<Vec<String>> {
    let get =
        v1::GetProposalRequest { id: request.number("proposal").ok()??, ..Default::default() };
    let proposed = request.client.call(get).await.ok()?.plan?.changes;
    let proposed: BTreeSet<_> =
        proposed.iter().map(|change| (&change.object, &change.field, &change.from)).collect();
    let others = plan
        .changes
        .iter()
        .filter(|change| !proposed.contains(&(&change.object, &change.field, &change.from)));
    Some(others.map(|change| change.summary.clone()).collect())
}

impl<'a> EditorPage<'a> {
    fn new(request: &'a PageRequest, text: String) -> Self {
        let digest = format!("{:x}", xxh3_128(text.as_bytes()));
        Self {
            request,
            text,
            digest,
            files: None,
            plan: None,
            unproposed: Vec::new(),
            can_apply: false,
            can_propose: false,
            error: None,
        }
    }

    fn example_url(&self, kind: &str) -> String {
        to_url("/console/edit", [("project", self.request.get("project")), ("kind", kind)])
    }
}

/// Returns the address of the new revision.
async fn apply(request: &PageRequest, files: Vec<v1::DefinitionFile>) -> Result<String, ApiError> {
    let apply = v1::ApplyRequest {
        files,
        expect_revision: request.number("revision")?,
        break_readers: !request.get("break_readers").is_empty(),
        is_manual: true,
        ..Default::default()
    };
    let applied = request.client.apply(apply).await?;
    let project = applied.changes.first().filter(|_| !request.can_in_cluster(Permission::See));
    let project = project.map_or("", |change| change.project.as_str());
    Ok(to_url(
        &format!("/console/revisions/{}", applied.revision),
        [("project", project), ("applied", "1")],
    ))
}

/// Returns the address of the proposal.
async fn propose(
    request: &PageRequest,
    files: Vec<v1::DefinitionFile>,
) -> Result<String, ApiError> {
    let reason = request.get("reason").trim().into();
    let proposal = v1::CreateProposalRequest {
        files,
        reason,
        expect_revision: request.number("revision")?,
        ..Default::default()
    };
    Ok(format!("/console/proposals/{}", request.client.call(proposal).await?.id))
}

async fn find_files(
    request: &PageRequest,
    projects: impl IntoIterator<Item = &str>,
) -> Option<String> {
    for project in projects.into_iter().collect::<Vec<_>>() {
        if let Ok((_, ProjectDefinition { files: Some(files) })) =
            request.get_object(project, "project", project).await
        {
            return Some(files);
        }
    }
    None
}

/// An example that is valid as it is, because it refers to objects that exist, or brings them along.
async fn write_example(request: &PageRequest, project: &str, kind: &str) -> String {
    let find_first = async |kind: &str| {
        let search = v1::SearchRequest {
            project: project.into(),
            object: kind.into(),
            limit: 1,
            ..Default::default()
        };
        request.client.call(search).await.ok()?.hits.pop().map(|hit| hit.name)
    };
    let new_entity = "entities:\n  - name: my_entity\n    description: What a row is about\n    keys:\n      - { name: my_id, type: int64 }\n";
    let new_stream = "\
streams:
  - name: my_events
    fields:
      - { name: my_id, type: int64 }
      - { name: my_value, type: float64 }
views:
  - name: my_totals
    entity: my_entity
    stream: my_events
    features:
      - { name: count_24h, aggregate: count, window: 24h }
      - { name: sum_7d, aggregate: sum, of: my_value, window: 7d }
";
    let new_view = |entity: &str| {
        format!(
            "views:\n  - name: my_view\n    entity: {entity}\n    owner: my-team\n    description: What these features say\n    \
             ttl: 30d  # older values are not served\n    features:\n      - {{ name: my_count, type: int64, default: 0 }}\n      \
             - {{ name: my_label, type: string }}\n"
        )
    };
    let new_service = |view: &str| {
        format!(
            "services:\n  - name: my_model_v1\n    owner: my-team\n    features:  # the columns of the model, in order\n      - \"{view}:*\"\n"
        )
    };
    let view = match find_first("entity").await {
        Some(entity) => new_view(&entity),
        None => format!("{new_entity}{}", new_view("my_entity")),
    };
    let objects = match (kind, find_first("view").await) {
        ("entity", _) => new_entity.to_owned(),
        ("stream", _) => format!("{new_entity}{new_stream}"),
        ("service", Some(existing)) => new_service(&existing),
        ("service", None) => view + &new_service("my_view"),
        _ => view,
    };
    format!("project: {project}\n{objects}")
}
