//! Tests of project quotas: changes, refusals and storage.

use super::{SHOP, command, shop_registry};
use crate::{Catalog, Registry, RegistryOutcome, RegistryRequest, quota::Quota, tests::apply};
use proto::{name::Name, reason::ErrorReason, state_machine::StateMachine as _};
use std::collections::BTreeMap;

const QUOTA: Quota = Quota {
    lookups: Some(100),
    rows: None,
    bytes: Some(1 << 20),
    stored_rows: Some(5_000),
    stored_bytes: None,
    counts_history: false,
};

fn set_quota(registry: &mut Registry, project: &str, quota: Quota) -> RegistryOutcome {
    let project = Name::new(project).unwrap();
    registry.apply(command(RegistryRequest::SetQuota { project, quota }))
}

fn quota_of(registry: &Registry) -> Quota {
    let catalog = Catalog::from_registry(registry, &Catalog::default());
    catalog.project("shop").unwrap().quota
}

#[test]
fn quota_change_creates_a_revision_and_is_stored() {
    let mut registry = shop_registry();
    let before = registry.clone();
    assert_eq!(quota_of(&registry), Quota::default());
    set_quota(&mut registry, "shop", QUOTA);
    assert_eq!(registry.revision.0, before.revision.0 + 1);
    assert_eq!(quota_of(&registry), QUOTA);
    let entry = registry.history.back().unwrap();
    assert_eq!(
        entry.changes,
        [
            "quota of project shop: 100 lookups a second, 1048576 bytes a second, 5000 stored rows, before no limit"
        ]
    );

    let mut entries: BTreeMap<String, Vec<u8>> = BTreeMap::new();
    for (from, to) in [(Registry::default(), before.clone()), (before, registry.clone())] {
        for (key, value) in from.changes_to(&to) {
            match value {
                Some(bytes) => drop(entries.insert(key, bytes)),
                None => drop(entries.remove(&key)),
            }
        }
    }
    assert_eq!(Registry::from_entries(&entries).unwrap(), registry);

    // Definition files do not contain quotas and leave them unchanged.
    apply(&mut registry, SHOP).unwrap();
    assert_eq!(quota_of(&registry), QUOTA);
    set_quota(&mut registry, "shop", Quota::default());
    assert!(registry.quotas.is_empty());
}

#[test]
fn unchanged_quota_creates_no_revision() {
    let mut registry = shop_registry();
    set_quota(&mut registry, "shop", QUOTA);
    let RegistryOutcome::Done { revision, changed, .. } = set_quota(&mut registry, "shop", QUOTA)
    else {
        panic!("the command was refused")
    };
    assert!(!changed);
    assert_eq!(revision, registry.revision);
}

#[test]
fn quota_of_unknown_project_or_of_zero_is_refused() {
    let mut registry = shop_registry();
    let zero_rows = Quota { rows: Some(0), ..QUOTA };
    for (project, quota, reason, words) in [
        ("shoe", QUOTA, ErrorReason::UnknownProject, "no project shoe"),
        ("shop", zero_rows, ErrorReason::InvalidRequest, "would refuse everything"),
    ] {
        let RegistryOutcome::Refused { refusals, .. } = set_quota(&mut registry, project, quota)
        else {
            panic!("{project} got {quota}")
        };
        assert_eq!(refusals[0].reason, reason);
        assert!(refusals[0].message.contains(words), "{refusals:?}");
    }
    assert!(registry.quotas.is_empty());
}
