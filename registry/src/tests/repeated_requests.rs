//! Tests that a request which a client repeats is carried out once.

use super::{
    SHOP,
    access::{create, grant_role, secured_registry, token},
    command, parse_yaml,
};
use crate::{
    BreakingChanges, Registry, RegistryCommand, RegistryOutcome, RegistryRequest,
    access::AccessRole, quota::Quota,
};
use proto::{
    id::{Revision, TokenId},
    name::Name,
    reason::ErrorReason,
    request::RequestId,
    state_machine::{IdempotencyKey, StateMachine as _},
};

pub(super) fn identified_command(number: u128, request: RegistryRequest) -> RegistryCommand {
    let key =
        IdempotencyKey { request_id: RequestId::from_parts(1_700_000_000_000, number), digest: 7 };
    RegistryCommand { idempotency_key: Some(key), ..command(request) }
}

fn apply_request(yaml: &str, expect_revision: u64) -> RegistryRequest {
    RegistryRequest::Apply {
        definitions: parse_yaml("shop.yaml", yaml).unwrap(),
        prune: false,
        expect_revision: Some(Revision(expect_revision)),
        breaking_changes: BreakingChanges::Allowed,
        keeps_removed_rows: true,
    }
}

#[test]
fn repeated_requests_get_their_first_outcomes_and_change_nothing() {
    let mut registry = secured_registry();
    let requests = [
        create(token(2, grant_role(AccessRole::Reader))),
        RegistryRequest::RevokeToken { id: TokenId(2) },
        apply_request(SHOP, 1),
        apply_request(&SHOP.replace("ttl: 30d", "ttl: 7d"), 4),
        RegistryRequest::Rollback {
            target_revision: Revision(4),
            expect_revision: Some(Revision(5)),
            breaking_changes: BreakingChanges::Allowed,
        },
        RegistryRequest::SetQuota {
            project: Name::new("shop").unwrap(),
            quota: Quota { lookups: Some(100), ..Quota::default() },
        },
    ];
    let commands = (0..).zip(requests);
    let commands: Vec<RegistryCommand> =
        commands.map(|(number, request)| identified_command(number, request)).collect();
    let outcomes: Vec<RegistryOutcome> =
        commands.iter().map(|command| registry.apply(command.clone())).collect();
    // A replica that received a snapshot recognizes them too.
    let mut replica = Registry::from_entries(&registry.entries()).unwrap();
    for (command, first) in commands.iter().zip(&outcomes) {
        assert!(matches!(first, RegistryOutcome::Done { changed: true, .. }), "{first:?}");
        assert_eq!(&replica.apply(command.clone()), first);
    }
    assert_eq!(replica, registry);
}

#[test]
fn request_id_of_another_request_is_refused() {
    let mut registry = secured_registry();
    registry.apply(identified_command(1, apply_request(SHOP, 1)));
    let mut other = identified_command(1, RegistryRequest::RevokeToken { id: TokenId(1) });
    other.idempotency_key.as_mut().unwrap().digest += 1;
    let before = registry.clone();
    let RegistryOutcome::Refused { refusals, .. } = registry.apply(other) else {
        panic!("the command succeeded")
    };
    assert_eq!(refusals[0].reason, ErrorReason::RequestIdReused);
    assert_eq!(registry, before);
}

#[test]
fn refused_request_is_evaluated_again() {
    let mut registry = secured_registry();
    let new_token = create(token(2, grant_role(AccessRole::Reader)));
    let revocation = identified_command(1, RegistryRequest::RevokeToken { id: TokenId(2) });
    let refused = registry.apply(revocation.clone());
    assert!(matches!(refused, RegistryOutcome::Refused { .. }), "{refused:?}");
    registry.apply(command(new_token));
    let done = registry.apply(revocation);
    assert!(matches!(done, RegistryOutcome::Done { changed: true, .. }), "{done:?}");
}
