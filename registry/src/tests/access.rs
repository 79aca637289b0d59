//! Tests of tokens: refusals, the single use of join tokens, and storage.

use super::{cluster_creation, command};
use crate::{
    Registry, RegistryCommand, RegistryOutcome, RegistryRequest,
    access::{
        AccessRole, AccessToken, ClusterSecurity, JoinedNode, RoleGrant, TokenHash, TokenPurpose,
    },
};
use proto::{
    format::ClusterFormat,
    id::{NodeId, TokenId},
    state_machine::{StateMachine as _, VersionedCommand as _},
};

const NOW: u64 = 1_700_000_000_000;

pub(super) fn token(id: u64, purpose: TokenPurpose) -> AccessToken {
    AccessToken {
        id: TokenId(id),
        hash: TokenHash([id as u8; 32]),
        name: format!("token {id}"),
        purpose,
        expires_at_millis: None,
        created_at_millis: NOW,
        created_by: "a person".into(),
    }
}

pub(super) fn grant_role(role: AccessRole) -> TokenPurpose {
    TokenPurpose::Access(vec![RoleGrant { role, project: None }])
}

pub(super) fn secured_registry() -> Registry {
    let mut command = cluster_creation();
    if let RegistryRequest::CreateCluster { security, .. } = &mut command.request {
        *security = Some(ClusterSecurity {
            authority: "PEM".into(),
            administrator: token(1, grant_role(AccessRole::Admin)),
        });
    }
    let mut registry = Registry::default();
    registry.apply(RegistryCommand::decode(&command.encode()).unwrap());
    registry
}

#[track_caller]
fn expect_refusal(registry: &mut Registry, request: RegistryRequest) -> String {
    let before = registry.clone();
    match registry.apply(command(request)) {
        RegistryOutcome::Refused { refusals, .. } => {
            assert_eq!(*registry, before);
            refusals[0].message.clone()
        }
        outcome => panic!("{outcome:?}"),
    }
}

#[track_caller]
fn expect_success(registry: &mut Registry, request: RegistryRequest) {
    let outcome = registry.apply(command(request));
    assert!(matches!(outcome, RegistryOutcome::Done { .. }), "{outcome:?}");
}

pub(super) fn create(token: AccessToken) -> RegistryRequest {
    RegistryRequest::CreateToken { token }
}

fn join(id: u64, node: u64, key: &str) -> RegistryRequest {
    RegistryRequest::UseJoinToken {
        id: TokenId(id),
        node: JoinedNode { node: NodeId(node), public_key: key.into() },
    }
}

#[test]
fn open_cluster_refuses_tokens() {
    let mut registry = Registry::default();
    registry.apply(cluster_creation());
    let reason = expect_refusal(&mut registry, create(token(2, grant_role(AccessRole::Reader))));
    assert!(reason.contains("cluster.secure = true"), "{reason}");
}

#[test]
fn join_token_admits_one_node_until_it_expires() {
    let mut registry = secured_registry();
    expect_success(&mut registry, create(token(2, TokenPurpose::Join { used_by: None })));
    expect_success(&mut registry, join(2, 7, "aa"));
    // A node that lost the response repeats its request with the same key.
    expect_success(&mut registry, join(2, 7, "aa"));
    for (node, key) in [(8, "aa"), (7, "bb")] {
        let reason = expect_refusal(&mut registry, join(2, node, key));
        assert!(reason.contains("was used by node 0000000000000007 already"), "{reason}");
    }
    // A second token does not admit a node that has joined with another key.
    expect_success(&mut registry, create(token(4, TokenPurpose::Join { used_by: None })));
    let reason = expect_refusal(&mut registry, join(4, 7, "bb"));
    assert!(reason.contains("has joined with another key"), "{reason}");
    expect_success(&mut registry, join(4, 7, "aa"));
    // An expired token is refused even for the node that used it, so that a stored token does not
    // admit the node for ever.
    let mut short = token(5, TokenPurpose::Join { used_by: None });
    short.expires_at_millis = Some(NOW + 1);
    expect_success(&mut registry, create(short));
    expect_success(&mut registry, join(5, 9, "dd"));
    let repeated = RegistryCommand { at_millis: NOW + 1, ..command(join(5, 9, "dd")) };
    let outcome = registry.apply(repeated);
    assert!(matches!(outcome, RegistryOutcome::Refused { .. }), "{outcome:?}");
    let mut late = token(3, TokenPurpose::Join { used_by: None });
    late.expires_at_millis = Some(NOW);
    expect_success(&mut registry, create(late));
    assert!(expect_refusal(&mut registry, join(3, 8, "cc")).contains("has expired"));
    let reason = expect_refusal(&mut registry, join(1, 8, "cc"));
    assert!(reason.contains("is not a join token"), "{reason}");
}

#[test]
fn last_administrator_token_cannot_be_revoked() {
    let mut registry = secured_registry();
    let revoke = |id| RegistryRequest::RevokeToken { id: TokenId(id) };
    let mut expiring = token(2, grant_role(AccessRole::Admin));
    expiring.expires_at_millis = Some(NOW + 1);
    expect_success(&mut registry, create(expiring));
    assert!(expect_refusal(&mut registry, revoke(1)).contains("last token that administers"));
    expect_success(&mut registry, create(token(3, grant_role(AccessRole::Admin))));
    expect_success(&mut registry, revoke(1));
    assert!(expect_refusal(&mut registry, revoke(1)).contains("there is no token"));
}

#[test]
fn tokens_are_stored_and_removed_as_state_entries() {
    let mut registry = secured_registry();
    expect_success(&mut registry, create(token(2, grant_role(AccessRole::Writer))));
    assert_eq!(Registry::from_entries(&registry.entries()).unwrap(), registry);
    let before = registry.clone();
    let revoke = RegistryRequest::RevokeToken { id: TokenId(2) };
    expect_success(&mut registry, revoke);
    let changes = before.changes_to(&registry);
    assert!(changes.iter().any(|(key, value)| key.starts_with("token/") && value.is_none()));
}

#[test]
fn retired_gateway_is_stored_until_its_certificate_has_expired() {
    let mut registry = secured_registry();
    let history = registry.history.clone();
    for (node, day) in [(1, 0), (2, 2), (3, 32)] {
        let mut retirement = command(RegistryRequest::RetireGateway { node: NodeId(node) });
        retirement.at_millis = NOW + day * 86_400_000;
        assert_eq!(retirement.required_format(), ClusterFormat::SAFE_DEFAULTS);
        registry.apply(retirement);
    }
    let retired: Vec<_> = registry.access.retired_gateways.keys().copied().collect();
    assert_eq!(retired, [NodeId(2), NodeId(3)]);
    assert_eq!(registry.history, history);
    assert_eq!(Registry::from_entries(&registry.entries()).unwrap(), registry);
}

#[test]
fn token_roles_and_names_are_limited() {
    let mut registry = secured_registry();
    let reason = expect_refusal(&mut registry, create(token(2, TokenPurpose::Access(Vec::new()))));
    assert!(reason.contains("1 to 64 roles"), "{reason}");
    let mut access_token = token(2, grant_role(AccessRole::Reader));
    access_token.name = "a\nb".into();
    assert!(expect_refusal(&mut registry, create(access_token)).contains("a single line"));
    let reason = expect_refusal(&mut registry, create(token(1, grant_role(AccessRole::Reader))));
    assert!(reason.contains("already"), "{reason}");
}
