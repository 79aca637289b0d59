//! Tests that equal commands produce equal states on every node, that stored entries restore the
//! state, and that a node stops at an unknown command.

use super::{SHOP, cluster_creation, command, parse_yaml};
use crate::{
    BreakingChanges, Registry, RegistryCommand, command::RegistryRequest,
    history::HISTORY_REVISIONS,
};
use proptest::prelude::*;
use proto::{
    id::{Revision, ViewId},
    state_machine::{StateEntryMap, StateMachine, VersionedCommand},
    time::EventTime,
};

fn sample_requests() -> Vec<RegistryRequest> {
    let apply = |yaml: &str, prune| RegistryRequest::Apply {
        definitions: parse_yaml("s", yaml).unwrap(),
        prune,
        expect_revision: None,
        breaking_changes: BreakingChanges::Allowed,
        keeps_removed_rows: true,
    };
    vec![
        apply(SHOP, false),
        apply(&SHOP.replace("ttl: 30d", "ttl: 7d"), false),
        apply(&SHOP.replace("type: int32", "type: int64"), false),
        apply(
            &SHOP.replace(
                "services:",
                "      - { name: spend, type: float64, default: .nan }\nservices:",
            ),
            false,
        ),
        apply("project: shop\n", true),
        apply("project: other\nentities: [{name: e, keys: [{name: k, type: bytes}]}]\n", false),
        RegistryRequest::Rollback {
            target_revision: Revision(2),
            expect_revision: None,
            breaking_changes: BreakingChanges::Allowed,
        },
        RegistryRequest::Rollback {
            target_revision: Revision(4),
            expect_revision: None,
            breaking_changes: BreakingChanges::Allowed,
        },
        RegistryRequest::RaiseExpiryWatermarks {
            watermarks: vec![(ViewId(1), EventTime::saturating(5))],
        },
    ]
}

/// Applies changes to stored entries, as a node does on disk.
fn apply_changes(entries: &mut StateEntryMap, before: &Registry, after: &Registry) {
    for (key, value) in before.changes_to(after) {
        match value {
            Some(value) => entries.insert(key, value),
            None => entries.remove(&key),
        };
    }
}

proptest! {
    #[test]
    fn entries_updated_after_each_command_restore_the_state(steps in prop::collection::vec(0..9_usize, 0..40)) {
        let requests = sample_requests();
        let commands = std::iter::once(cluster_creation()).chain(steps.iter().map(|step| command(requests[*step].clone())));
        let mut registry = Registry::default();
        let mut replica = Registry::default();
        let mut parts = Registry::default().entries();
        for command in commands {
            let before = registry.clone();
            let stored = RegistryCommand::decode(&command.encode()).unwrap();
            prop_assert_eq!(&stored, &command);
            let outcome = registry.apply(command);
            prop_assert_eq!(outcome, replica.apply(stored));
            apply_changes(&mut parts, &before, &registry);
        }
        prop_assert_eq!(&parts, &registry.entries());
        prop_assert_eq!(&Registry::from_entries(&parts).unwrap(), &registry);
        prop_assert_eq!(&registry, &replica);
    }
}

#[test]
fn history_keeps_the_newest_revisions() {
    let mut registry = Registry::default();
    let mut entries = registry.entries();
    registry.apply(cluster_creation());
    apply_changes(&mut entries, &Registry::default(), &registry);
    for round in 0..=HISTORY_REVISIONS {
        let before = registry.clone();
        let yaml = format!("project: p{round}\n");
        let definitions = parse_yaml("s", &yaml).unwrap();
        registry.apply(command(RegistryRequest::Apply {
            definitions,
            prune: false,
            expect_revision: None,
            breaking_changes: BreakingChanges::Allowed,
            keeps_removed_rows: true,
        }));
        apply_changes(&mut entries, &before, &registry);
    }
    assert_eq!(registry.history.len(), HISTORY_REVISIONS);
    assert_eq!(registry.history.back().unwrap().revision, registry.revision);
    assert_eq!(
        entries,
        registry.entries(),
        "revisions dropped from the history are also dropped on disk"
    );
}

#[test]
fn commands_of_unknown_version_or_form_are_errors() {
    let known = cluster_creation().encode();
    assert!(RegistryCommand::decode(&known).is_ok());
    let version = RegistryCommand::VERSION + 1;
    let newer = format!("{}{}", char::from(version), &known[1..]);
    let error = RegistryCommand::decode(&newer).unwrap_err().to_string();
    let expected = format!("version {version}");
    assert!(error.contains(&expected) && error.contains("the node stops"), "{error}");
    let unknown = known.replace("\"create_cluster\"", "\"dissolve_cluster\"");
    assert_ne!(unknown, known);
    assert!(RegistryCommand::decode(&unknown).is_err());
    let with_unknown_field = known.replacen("\"author\"", "\"urgent\":true,\"author\"", 1);
    assert!(
        RegistryCommand::decode(&with_unknown_field).is_err(),
        "an unknown field is not ignored"
    );
    assert!(RegistryCommand::decode("").is_err());
}
