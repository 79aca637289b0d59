//! Tests which permissions callers have.

use super::*;
use crate::admin::{AdminCalls, AdminContext, AdminStreamHandler, Responses};
use futures::{StreamExt as _, stream};
use proto::name::Name;
use registry::access::TokenHash;
use wire::{
    admin::AdminCall as _,
    v1::{BackUpPage, BackUpPartRequest},
};

fn caller(grants: &[(AccessRole, Option<&str>)]) -> Caller {
    Caller::from_token(token(grants))
}

fn token(grants: &[(AccessRole, Option<&str>)]) -> Arc<AccessToken> {
    let grant = |(role, project): &(AccessRole, Option<&str>)| RoleGrant {
        role: *role,
        project: project.map(|name| Name::new(name).unwrap()),
    };
    Arc::new(AccessToken {
        id: TokenId(7),
        hash: TokenHash([0; 32]),
        name: "ci".into(),
        purpose: TokenPurpose::Access(grants.iter().map(grant).collect()),
        expires_at_millis: None,
        created_at_millis: 0,
        created_by: String::new(),
    })
}

const PERMISSIONS: [Permission; 6] = [
    Permission::See,
    Permission::Read,
    Permission::Write,
    Permission::Define,
    Permission::Administer,
    Permission::Propose,
];

#[test]
fn role_grants_its_permissions_only_in_its_project() {
    let table = [
        (AccessRole::Reader, [true, true, false, false, false, false]),
        (AccessRole::Writer, [true, false, true, false, false, false]),
        (AccessRole::Proposer, [true, false, false, false, false, true]),
        (AccessRole::Registrar, [true, false, false, true, false, true]),
        (AccessRole::Admin, [true; 6]),
    ];
    for (role, expected) in table {
        let project_caller = caller(&[(role, Some("shop"))]);
        let cluster_caller = caller(&[(role, None)]);
        for (permission, is_permitted) in PERMISSIONS.into_iter().zip(expected) {
            assert_eq!(
                project_caller.require_in_project(permission, "shop").is_ok(),
                is_permitted,
                "{role} {permission:?}"
            );
            assert_eq!(
                project_caller.require_in_any_project(permission).is_ok(),
                is_permitted,
                "{role} {permission:?}"
            );
            assert!(
                project_caller.require_in_project(permission, "other").is_err()
                    && project_caller.require_in_project(permission, "").is_err()
            );
            assert!(project_caller.require_in_cluster(permission).is_err());
            assert_eq!(
                cluster_caller.require_in_project(permission, "other").is_ok(),
                is_permitted
            );
            assert_eq!(cluster_caller.require_in_cluster(permission).is_ok(), is_permitted);
        }
    }
}

#[test]
fn error_names_caller_role_and_project() {
    let result =
        caller(&[(AccessRole::Reader, Some("shop"))]).require_in_project(Permission::Write, "shop");
    let failure = result.unwrap_err();
    assert_eq!(failure.reason, ErrorReason::Forbidden);
    assert_eq!(
        failure.message,
        "ci (token 0000000000000007) does not have the role writer in project \"shop\"; ask an administrator for a token that has it"
    );
}

#[test]
fn unauthenticated_has_no_permission_and_unrestricted_has_all() {
    for permission in PERMISSIONS {
        assert!(Caller::unauthenticated().require_in_any_project(permission).is_err());
        assert!(Caller::unrestricted().require_in_cluster(permission).is_ok());
    }
}

#[test]
fn audit_log_has_a_call_whose_caller_left_and_only_the_start_of_a_long_request() {
    let log = Arc::new(AuditLog::new(Default::default()).0);
    let guard =
        AccessGuard::new(Arc::new(runtime::clock::SystemClock)).with_audit_log(Arc::clone(&log));
    let endpoint = find_endpoint("/atoll.v1.AdminService/RemoveNode").unwrap();
    let entry = guard.begin_audit_entry(*endpoint, Caller::unrestricted());
    entry.note.write("node ".repeat(10_000));
    drop(entry);
    let entry = log.newest(2).pop().unwrap();
    assert!(matches!(entry.outcome, AuditOutcome::Refused { reason, .. } if reason == "CANCELLED"));
    assert!(entry.what.starts_with("node ") && entry.what.len() < 9_000, "{}", entry.what.len());
}

struct EndlessBackup;

impl AdminStreamHandler<BackUpPartRequest> for EndlessBackup {
    async fn handle(
        &self,
        _: &AdminContext,
        _: BackUpPartRequest,
    ) -> Result<Responses<BackUpPage>, ApiError> {
        Ok(stream::repeat_with(|| Ok(BackUpPage::default())).boxed())
    }
}

#[tokio::test]
async fn backup_sends_no_page_after_its_token_is_revoked() {
    let token = token(&[(AccessRole::Admin, None)]);
    let snapshot = |tokens| TokenSnapshot::Tokens { cluster: ClusterId(1), tokens };
    let guard = AccessGuard::new(Arc::new(runtime::clock::SystemClock));
    guard.update_tokens(snapshot([(token.id, Arc::clone(&token))].into()));
    let mut calls = AdminCalls::default();
    calls.register_stream(&Arc::new(EndlessBackup));

    let context = AdminContext::new(Caller::from_token(token), AuditNote::empty());
    let call = calls.call(&guard, BackUpPartRequest::METHOD, context, bytes::Bytes::new());
    let mut pages = call.await.unwrap();
    assert!(pages.next().await.unwrap().is_ok());
    guard.update_tokens(snapshot(HashMap::new()));
    let error = pages.next().await.unwrap().unwrap_err();
    assert_eq!(error.reason, ErrorReason::Unauthenticated);
}

#[test]
fn refused_calls_displace_no_other_entry_of_the_audit_log() {
    let (log, mut queue) = AuditLog::new(Default::default());
    let append = |what: &str, outcome| {
        log.append(AuditLogEntry {
            at_millis: 0,
            who: "a person".into(),
            token: None,
            call: "POST /x".into(),
            what: what.into(),
            outcome,
        });
    };
    append("before", AuditOutcome::Done);
    for _ in 0..3_000 {
        append("refused", AuditOutcome::from(&unauthenticated("no token")));
    }
    append("after", AuditOutcome::Done);

    let in_memory = log.newest(usize::MAX);
    assert_eq!(in_memory.len(), AuditLog::MAX_ENTRIES_IN_MEMORY + 2);
    assert_eq!((&*in_memory[0].what, &*in_memory.last().unwrap().what), ("after", "before"));
    let stored = std::iter::from_fn(|| queue.try_recv().ok()).map(|entry| entry.what);
    let stored: Vec<String> = stored.filter(|what| what != "refused").collect();
    assert_eq!(stored, ["before", "after"]);
}

#[test]
fn outdated_tokens_are_refused_in_new_and_running_calls() {
    let cluster = ClusterId(1);
    let secret = TokenSecret::new(TokenId(7), [1; 32]);
    let token = AccessToken { hash: secret.hash(cluster), ..(*token(&[])).clone() };
    let guard = AccessGuard::new(Arc::new(runtime::clock::SystemClock));
    let tokens = [(token.id, Arc::new(token))].into();
    guard.update_tokens(TokenSnapshot::Tokens { cluster, tokens });
    let mut headers = HeaderMap::new();
    headers.insert(AUTHORIZATION, format!("Bearer {}", secret.text()).parse().unwrap());
    let caller = guard.authenticate(&headers).unwrap();

    guard.mark_tokens_outdated();
    assert_eq!(guard.authenticate(&headers).unwrap_err().reason, ErrorReason::NotReady);
    assert_eq!(guard.recheck(&caller).unwrap_err().reason, ErrorReason::NotReady);
    guard.mark_tokens_current();
    guard.authenticate(&headers).unwrap();
}
