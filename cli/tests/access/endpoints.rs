//! Calls every endpoint with every kind of caller, both with and without the required permission.

use super::{
    raw_calls::{self, CallOutcome},
    secured_node::{DEFINITIONS, SecuredNode},
};
use gateway::access::{AccessRequirement, AuditLogging, Endpoint, Permission, grpc_endpoints};
use prost::Message as _;
use std::collections::BTreeMap;
use wire::v1;

/// The project in which the callers have permissions.
const CALLERS_PROJECT: &str = "shop";
const OTHER_PROJECT: &str = "bank";

/// Whether a request names a project.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ProjectScope {
    /// The request names one project.
    Project,
    /// The request names no project; the response covers the projects that the caller may see.
    AllVisible,
}

fn definitions(project: &str) -> Vec<v1::DefinitionFile> {
    vec![v1::DefinitionFile {
        name: "x.yaml".into(),
        text: DEFINITIONS.replace(CALLERS_PROJECT, project),
    }]
}

fn set_quota_request(project: &str) -> v1::SetQuotaRequest {
    v1::SetQuotaRequest {
        quota: Some(v1::Quota {
            project: project.into(),
            lookups_per_second: Some(1_000_000),
            ..Default::default()
        }),
        ..Default::default()
    }
}

fn create_reader_request(project: &str) -> v1::CreateTokenRequest {
    v1::CreateTokenRequest {
        grants: vec![v1::Grant { role: "reader".into(), project: project.into() }],
        ..Default::default()
    }
}

/// Methods that back up and restore the whole cluster.
const BACKUP_METHODS: [&str; 6] = [
    "BackUpRegistry",
    "BackUpPart",
    "BeginRestore",
    "RestoreRows",
    "RestoreViewRows",
    "ReportRestoreProgress",
];

/// Returns the body of a gRPC request that names the project. The request may fail after the access
/// check.
fn grpc_body(path: &str, project: &str) -> (ProjectScope, Vec<u8>) {
    let project_name = || project.to_owned();
    let method = path.rsplit('/').next().unwrap();
    let body = match method {
        // The project is the first field of each of these requests.
        "Lookup"
        | "Write"
        | "WriteStream"
        | "Delete"
        | "Explain"
        | "ListSources"
        | "OperateSource"
        | "PeekSource"
        | "HistoryStatus"
        | "FlushHistory"
        | "ShareHistoryTable"
        | "SignHistoryFiles"
        | "ReadHistoryFile"
        | "BeginReplacement"
        | "RenewReplacement"
        | "CompleteReplacement"
        | "CancelReplacement"
        | "UndoReplacement"
        | "BeginLoad"
        | "CompleteLoad"
        | "BeginBackfill"
        | "CompleteBackfill"
        | "ListBatchSources"
        | "FinishEmptyPeriod"
        | "ServePeriods"
        | "ListBuilds"
        | "PurgeView"
        | "RestoreViewFromHistory"
        | "ViewStats"
        | "ServiceStats"
        | "FeatureStatistics"
        | "RegisterModel"
        | "UnregisterModel"
        | "CheckManifest"
        | "ListModels"
        | "Drift"
        | "RecordSkewReport"
        | "ListActivity"
        | "ListReplacements"
        | "Search"
        | "ListProposals"
        | "GetProposal"
        | "ApproveProposal"
        | "RejectProposal"
        | "ManageProject"
        | "DescribeTrainingSet" => {
            v1::LookupRequest { project: project_name(), ..Default::default() }.encode_to_vec()
        }
        "Erase" | "ErasureStatus" | "LiftErasure" => erase_request(project).encode_to_vec(),
        "Plan" | "Apply" => {
            v1::ApplyRequest { files: definitions(project), ..Default::default() }.encode_to_vec()
        }
        "CreateProposal" => {
            v1::CreateProposalRequest { files: definitions(project), ..Default::default() }
                .encode_to_vec()
        }
        "History" => {
            v1::HistoryRequest { project: project_name(), ..Default::default() }.encode_to_vec()
        }
        "Get" => {
            v1::GetRequest { project: project_name(), name: "state".into(), ..Default::default() }
                .encode_to_vec()
        }
        "List" => v1::ListRequest { project: project_name(), ..Default::default() }.encode_to_vec(),
        "Scan" => {
            v1::ScanRequest { project: project_name(), view: "state".into(), ..Default::default() }
                .encode_to_vec()
        }
        "CreateToken" => create_reader_request(project).encode_to_vec(),
        // `EndpointTest::call` fills in the id of a token of the project.
        "RevokeToken" => Vec::new(),
        "SetQuota" => set_quota_request(project).encode_to_vec(),
        "ListTokens" => return (ProjectScope::AllVisible, Vec::new()),
        "Rollback" | "PlanRollback" => {
            v1::RollbackRequest { revision: 1, ..Default::default() }.encode_to_vec()
        }
        "Watch"
        | "Traffic"
        | "NodeLoad"
        | "RegionHealth"
        | "FailureImpact"
        | "Recover"
        | "DrainNode"
        | "RemoveNode"
        | "AddRegion"
        | "OperateRegion"
        | "SetObjectStore"
        | "RecordBackup"
        | "Status"
        | "Shards"
        | "Lag"
        | "Verify"
        | "AuditLog"
        | "DebugBundle"
        | "ListQuotas"
        | "ListWorkers"
        | "ListIssuers"
        | "DescribeAuthority"
        | "RotateAuthority"
        | "DescribeUpgrade"
        | "FinalizeUpgrade"
        | "ListRegions"
        | "Check"
        | "ServerReflectionInfo"
        | "GetCluster" => Vec::new(),
        _ if BACKUP_METHODS.contains(&method) => Vec::new(),
        _ => panic!("this test has no request for {path}: give it one that names the project"),
    };
    (ProjectScope::Project, body)
}

fn erase_request(project: &str) -> v1::EraseRequest {
    v1::EraseRequest { project: project.to_owned(), entity: "thing".into(), ..Default::default() }
}

fn to_json(method: &wire::admin::AdminMethod, request: &[u8]) -> String {
    let request = prost_reflect::DynamicMessage::decode(method.descriptor().input(), request);
    serde_json::to_string(&request.unwrap()).unwrap()
}

/// Returns the path and body of an HTTP request that names the project.
fn http_body(endpoint: &Endpoint, project: &str) -> (ProjectScope, String, String) {
    let path = endpoint.path.replace("{project}", project).replace("{name}", "state");
    if let Some(method) = wire::admin::METHODS.iter().find(|method| method.http_path == path) {
        let (scope, request) = grpc_body(method.grpc_path, project);
        return (scope, path, to_json(method, &request));
    }
    let body_with_project = || serde_json::json!({ "project": project });
    let mut scope = ProjectScope::Project;
    let body = match endpoint.path {
        "/v1/lookup" => {
            let mut body = body_with_project();
            body["service"] = "model".into();
            body.to_string()
        }
        "/v1/write" => {
            let mut body = body_with_project();
            body["view"] = "state".into();
            body["rows"] = serde_json::json!([]);
            body.to_string()
        }
        "/v1/erase" => {
            let mut body = body_with_project();
            body["entity"] = "nobody".into();
            body["keys"] = serde_json::json!([]);
            body.to_string()
        }
        "/v1/delete" => {
            let mut body = body_with_project();
            body["view"] = "state".into();
            body["keys"] = serde_json::json!([]);
            body.to_string()
        }
        "/v1/registry/plan" | "/v1/registry/apply" => {
            let text = DEFINITIONS.replace(CALLERS_PROJECT, project);
            serde_json::json!({ "files": [{ "name": "x", "text": text }] }).to_string()
        }
        "/v1/registry/projects" => {
            scope = ProjectScope::AllVisible;
            String::new()
        }
        "/v1/registry/projects/{project}"
        | "/v1/registry/projects/{project}/{name}"
        | "/v1/registry/history"
        | "/v1/status"
        | "/v1/shards"
        | "/v1/topology"
        | "/v1/lag"
        | "/healthz"
        | "/readyz"
        | "/syncz"
        | "/metrics"
        | "/openapi.json"
        | "/health"
        | "/feast/{project}/health"
        | "/materialize"
        | "/materialize-incremental"
        | "/feast/{project}/materialize"
        | "/feast/{project}/materialize-incremental" => String::new(),
        // Endpoints without a project in their path use the project of the setting `feast.project`,
        // which is the callers' project.
        "/get-online-features" | "/feast/{project}/get-online-features" => {
            serde_json::json!({ "entities": { "id": [1] }, "features": ["state:a"] }).to_string()
        }
        "/push" | "/feast/{project}/push" => {
            serde_json::json!({ "push_source_name": "state", "df": { "id": [], "a": [] } })
                .to_string()
        }
        "/write-to-online-store" | "/feast/{project}/write-to-online-store" => {
            serde_json::json!({ "feature_view_name": "state", "df": { "id": [], "a": [] } })
                .to_string()
        }
        path => panic!("this test has no request for {path}: give it one that names the project"),
    };
    (scope, path, body)
}

/// Tokens of every kind.
struct CallerTokens {
    /// Valid tokens by role and project. An empty project means the whole cluster.
    tokens: BTreeMap<(&'static str, &'static str), String>,
    /// A token that was valid and then expired.
    expired: String,
    revoked: String,
    /// A valid token id with a wrong secret.
    forged: String,
}

const ROLES: [(&str, &[Permission]); 5] = [
    ("reader", &[Permission::See, Permission::Read]),
    ("writer", &[Permission::See, Permission::Write]),
    ("proposer", &[Permission::See, Permission::Propose]),
    ("registrar", &[Permission::See, Permission::Propose, Permission::Define]),
    (
        "admin",
        &[
            Permission::See,
            Permission::Read,
            Permission::Write,
            Permission::Propose,
            Permission::Define,
            Permission::Administer,
        ],
    ),
];

impl CallerTokens {
    async fn create(node: &SecuredNode) -> Self {
        let mut tokens = BTreeMap::new();
        for (role, _) in ROLES {
            for project in [CALLERS_PROJECT, OTHER_PROJECT, ""] {
                tokens.insert((role, project), node.create_valid_token(role, project).await);
            }
        }
        let (revoked, id) = node.create_token("admin", "", None).await.unwrap();
        node.revoke_token(&id).await.unwrap();
        let (expired, _) = node.create_token("admin", "", Some(0)).await.unwrap();
        let valid = &tokens[&("admin", "")];
        let last_digit = if valid.ends_with('A') { "E" } else { "A" };
        let forged = format!("{}{last_digit}", &valid[..valid.len() - 1]);
        Self { tokens, expired, revoked, forged }
    }

    fn token(&self, role: &'static str, project: &'static str) -> Option<&str> {
        Some(&self.tokens[&(role, project)])
    }
}

/// One endpoint under test.
struct EndpointTest<'a> {
    node: &'a SecuredNode,
    endpoint: Endpoint,
    is_http: bool,
}

impl EndpointTest<'_> {
    async fn call(&self, token: Option<&str>, project: &str) -> CallOutcome {
        let endpoint = &self.endpoint;
        if self.is_http {
            let (_, path, mut body) = http_body(endpoint, project);
            if path.ends_with("/RevokeToken") {
                let (_, id) = self.node.create_token("reader", project, None).await.unwrap();
                body = serde_json::json!({ "id": id }).to_string();
            }
            let address = self.node.node.http_address();
            let method = endpoint.method;
            let token = token.map(str::to_owned);
            let send =
                move || raw_calls::call_http(address, method, &path, token.as_deref(), &body);
            return tokio::task::spawn_blocking(send).await.unwrap();
        }
        let (_, mut body) = grpc_body(endpoint.path, project);
        if endpoint.path.ends_with("/RevokeToken") {
            let (_, id) = self.node.create_token("reader", project, None).await.unwrap();
            body = v1::RevokeTokenRequest { id, ..Default::default() }.encode_to_vec();
        }
        raw_calls::call_grpc(&self.node.channel, endpoint.path, token, &body).await
    }

    fn project_scope(&self) -> ProjectScope {
        if self.is_http {
            http_body(&self.endpoint, CALLERS_PROJECT).0
        } else {
            grpc_body(self.endpoint.path, CALLERS_PROJECT).0
        }
    }

    async fn assert_refused(&self, caller: &str, token: Option<&str>, project: &str, reason: &str) {
        let outcome = self.call(token, project).await;
        let call =
            format!("{} {} as {caller}: {outcome:?}", self.endpoint.method, self.endpoint.path);
        assert_eq!(outcome.reason(), reason, "{call}");
        assert!(outcome.0.unwrap().1.len() > 10, "the message must say what to do: {call}");
    }

    async fn assert_accepted(&self, caller: &str, token: Option<&str>, project: &str) {
        let outcome = self.call(token, project).await;
        let endpoint = &self.endpoint;
        assert!(
            outcome.is_authorized(),
            "{} {} as {caller}: {outcome:?}",
            endpoint.method,
            endpoint.path
        );
    }

    async fn check(&self, callers: &CallerTokens) {
        if self.endpoint.requirement == AccessRequirement::Open {
            return self.assert_accepted("anonymous caller", None, CALLERS_PROJECT).await;
        }
        let unauthenticated = [
            ("anonymous caller", None),
            ("caller with an expired token", Some(callers.expired.as_str())),
            ("caller with a revoked token", Some(&callers.revoked)),
            ("caller with a forged token", Some(&callers.forged)),
            ("caller with a malformed token", Some("letmein")),
        ];
        for (caller, token) in unauthenticated {
            self.assert_refused(caller, token, CALLERS_PROJECT, "UNAUTHENTICATED").await;
        }
        for (role, permissions) in ROLES {
            match self.endpoint.requirement {
                AccessRequirement::Open => {}
                AccessRequirement::Token => {
                    self.assert_accepted(role, callers.token(role, OTHER_PROJECT), CALLERS_PROJECT)
                        .await;
                }
                AccessRequirement::InProject(permission) => {
                    self.check_project(role, permissions.contains(&permission), callers).await;
                }
                AccessRequirement::InCluster(permission) => {
                    let caller = format!("{role} of one project");
                    let token = callers.token(role, CALLERS_PROJECT);
                    self.assert_refused(&caller, token, CALLERS_PROJECT, "FORBIDDEN").await;
                    self.check_role(role, permissions.contains(&permission), callers, "").await;
                }
            }
        }
    }

    async fn check_project(
        &self,
        role: &'static str,
        has_permission: bool,
        callers: &CallerTokens,
    ) {
        self.check_role(role, has_permission, callers, CALLERS_PROJECT).await;
        self.check_role(role, has_permission, callers, "").await;
        if self.project_scope() == ProjectScope::Project {
            let token = callers.token(role, OTHER_PROJECT);
            self.assert_refused("caller of another project", token, CALLERS_PROJECT, "FORBIDDEN")
                .await;
        }
    }

    async fn check_role(
        &self,
        role: &'static str,
        has_permission: bool,
        callers: &CallerTokens,
        project: &'static str,
    ) {
        let caller = format!("{role} of {project:?}");
        let token = callers.token(role, project);
        if has_permission {
            self.assert_accepted(&caller, token, CALLERS_PROJECT).await;
        } else {
            self.assert_refused(&caller, token, CALLERS_PROJECT, "FORBIDDEN").await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_endpoint_accepts_only_callers_with_its_permission() {
    let node = SecuredNode::start().await;
    let callers = CallerTokens::create(&node).await;
    let http_endpoints = gateway::http::endpoints();
    assert!(http_endpoints.len() >= 25, "{}", http_endpoints.len());
    let all_endpoints = grpc_endpoints()
        .iter()
        .copied()
        .map(|endpoint| (endpoint, false))
        .chain(http_endpoints.into_iter().map(|endpoint| (endpoint, true)));
    // `Watch` never ends. It requires the same access as `Check`, which is tested.
    let tested_endpoints =
        all_endpoints.filter(|(endpoint, _)| endpoint.path != "/grpc.health.v1.Health/Watch");
    for (endpoint, is_http) in tested_endpoints {
        let test = EndpointTest { node: &node, endpoint, is_http };
        test.check(&callers).await;
        check_audit_log(&node, endpoint, &callers).await;
    }
    drop(callers);
}

/// Checks the newest entries, right after the calls of an endpoint. Those of an audited one name the
/// caller, the request and the outcome. No entry contains a secret.
async fn check_audit_log(node: &SecuredNode, endpoint: Endpoint, callers: &CallerTokens) {
    let request =
        super::secured_node::with_token(v1::AuditLogRequest { limit: 100 }, &node.admin_token);
    let log = node.admin().audit_log(request).await.unwrap().into_inner();
    let text = format!("{:?}", log.entries);
    assert!(callers.tokens.values().all(|secret| !text.contains(secret.as_str())));
    if endpoint.audit_logging == AuditLogging::Record {
        let call = format!("{} {}", endpoint.method, endpoint.path);
        let mut entries = log.entries.iter().filter(|entry| entry.method == call);
        let has_refusal = entries.clone().any(|entry| entry.outcome == "FORBIDDEN");
        assert!(has_refusal, "the audit log has no refused call of {call}");
        let has_note =
            entries.any(|entry| !entry.request.is_empty() && entry.caller.contains("(token "));
        assert!(
            has_note,
            "the audit log has no caller or no request for {call}: write an audit note in its handler"
        );
    }
}
