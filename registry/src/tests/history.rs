//! Tests of history, rollback and export.

use super::{SHOP, apply, apply_with, command, empty_registry, rollback, shop_registry};
use crate::{
    BreakingChanges, Registry,
    command::{RegistryOutcome, RegistryRequest},
    history::{HISTORY_BYTES, HISTORY_REVISIONS},
    parse_yaml,
    plan::{OmittedObjects, RegistryPlan},
};
use proto::{
    id::{Revision, ViewId},
    reason::{ErrorReason, RequestError},
};

fn describe_changes(plan: &RegistryPlan) -> Vec<String> {
    plan.changes.iter().map(ToString::to_string).collect()
}

fn roll_back(registry: &mut Registry, to: u64) -> Vec<String> {
    let planned = registry.plan_rollback(Revision(to)).unwrap();
    match rollback(registry, to) {
        RegistryOutcome::Done { plan: Some(plan), .. } => {
            assert_eq!(plan, planned, "the plan that was shown is applied");
            describe_changes(&plan)
        }
        other => panic!("{other:?}"),
    }
}

fn expect_refusal(registry: &mut Registry, request: RegistryRequest) -> Vec<RequestError> {
    let before = registry.clone();
    match registry.apply(command(request)) {
        RegistryOutcome::Refused { refusals, .. } => {
            assert_eq!(*registry, before, "a refused change changes nothing");
            refusals
        }
        RegistryOutcome::Done { plan, .. } => panic!("the command succeeded: {plan:?}"),
    }
}

fn apply_request(yaml: &str, prune: bool, breaking: BreakingChanges) -> RegistryRequest {
    RegistryRequest::Apply {
        definitions: parse_yaml("s.yaml", yaml).unwrap(),
        prune,
        expect_revision: None,
        breaking_changes: breaking,
        keeps_removed_rows: true,
    }
}

/// Checks that applying an export changes nothing in this registry, and that an empty registry
/// exports the same after it.
#[track_caller]
pub fn check_round_trip(registry: &Registry) {
    let project = registry.project("shop").unwrap();
    let exported = registry.export(project).unwrap();
    let text = serde_saphyr::to_string(&exported).unwrap();
    let parsed = parse_yaml("exported.yaml", &text).unwrap();
    assert_eq!(parsed, std::slice::from_ref(&exported), "{text}");
    for omitted_objects in [OmittedObjects::Keep, OmittedObjects::Remove] {
        let plan = registry.plan(&parsed, omitted_objects);
        assert_eq!(plan.changes, [], "{text}");
        assert_eq!(plan.refusals, [], "{text}");
    }
    let mut other = empty_registry();
    apply(&mut other, &text).unwrap();
    let copy = other.export(other.project("shop").unwrap()).unwrap();
    for (definition, service) in copy.services.iter().zip(&exported.services) {
        let columns = |registry: &Registry, name: &str| {
            let project = registry.project("shop").unwrap();
            let service = registry.service(project, name).unwrap();
            registry.column_references(&service.columns)
        };
        let name = service.name.as_str();
        assert_eq!(columns(&other, name), columns(registry, name));
        assert_eq!(definition.features, service.features);
    }
    assert_eq!((copy.entities, copy.views), (exported.entities, exported.views));
}

const OBJECT_INFO: &str =
    "    owner: growth\n    description: \"what it is\"\n    tags: [core, new]\n";

#[test]
fn export_matches_the_registry() {
    let mut registry = shop_registry();
    check_round_trip(&registry);
    let yaml = SHOP
        .replace("    ttl: 30d\n", "    ttl: 30d\n    owner: growth\n    description: d\n    freshness: 10m\n    purge_after: 1d\n    max_late: 1h\n    remote_reads: fetch\n")
        .replace("    copies: every_node\n", &format!("    copies: every_node\n{OBJECT_INFO}"))
        .replace("    features: [\"activity:*\"]\n", &format!("    features: [\"activity:*\"]\n{OBJECT_INFO}"))
        .replace("default: 0,", "default: 5, deprecated: true,");
    let changes = apply(&mut registry, &yaml).unwrap();
    for change in [
        "alter entity article: owner nothing → growth",
        "alter service model_v1: tags nothing → core, new",
        "alter view activity@1: freshness none → 10m",
    ] {
        assert!(changes.contains(&change.to_owned()), "{changes:?}");
    }
    check_round_trip(&registry);
}

#[test]
fn export_lists_columns_if_star_would_select_more() {
    let mut registry = shop_registry();
    let wider = SHOP.replace("services:", "      - { name: spend, type: float64 }\nservices:");
    apply(&mut registry, &wider).unwrap();
    let project = registry.project("shop").unwrap();
    let exported = registry.export(project).unwrap();
    let columns = exported.services[0].columns.as_ref().unwrap();
    let texts: Vec<String> = columns.iter().map(ToString::to_string).collect();
    assert_eq!(texts, ["activity@1:orders", "activity@1:views", "activity@1:embedding"]);
    check_round_trip(&registry);
    // The original file changes nothing either.
    assert_eq!(apply(&mut registry, &wider).unwrap(), Vec::<String>::new());
    let explicit = wider.replace(
        "[\"activity:*\"]",
        "[\"activity:orders\", \"activity:views\", \"activity@1:embedding\"]",
    );
    assert_eq!(
        apply(&mut registry, &explicit).unwrap(),
        Vec::<String>::new(),
        "other references to the same columns"
    );
}

#[test]
fn objects_record_the_revisions_that_created_and_changed_them() {
    let mut registry = shop_registry();
    apply(&mut registry, &SHOP.replace("ttl: 30d", "ttl: 7d")).unwrap();
    let revisions = |registry: &Registry| {
        let view = registry.views.values().next().unwrap().revisions;
        let entity = registry.entities.values().next().unwrap().revisions;
        [view.created.0, view.changed.0, entity.created.0, entity.changed.0]
    };
    assert_eq!(revisions(&registry), [2, 3, 2, 2]);
    roll_back(&mut registry, 2);
    assert_eq!(revisions(&registry), [2, 4, 2, 2]);
}

#[test]
fn refusal_of_an_outdated_plan_lists_later_changes() {
    let mut registry = shop_registry();
    apply(&mut registry, &SHOP.replace("ttl: 30d", "ttl: 7d")).unwrap();
    let request = RegistryRequest::Apply {
        definitions: parse_yaml("shop.yaml", SHOP).unwrap(),
        prune: false,
        expect_revision: Some(Revision(2)),
        breaking_changes: BreakingChanges::Allowed,
        keeps_removed_rows: true,
    };
    let refusals = expect_refusal(&mut registry, request);
    assert_eq!(refusals[0].reason, ErrorReason::RevisionChanged);
    assert_eq!(
        refusals[0].message,
        "the registry is at revision 3 and 2 was expected (revision 3 by a person: alter view \
         activity@1: ttl 30d → 7d; breaks readers, of services model_v1); plan again"
    );
}

#[test]
fn removal_of_objects_with_readers_needs_confirmation() {
    let mut registry = shop_registry();
    let bare = SHOP.split("views:").next().unwrap();
    let plan = registry.plan(&parse_yaml("s", bare).unwrap(), OmittedObjects::Remove);
    assert_eq!(
        describe_changes(&plan),
        [
            "remove service model_v1; breaks readers",
            "remove view activity@1; breaks readers, of services model_v1"
        ]
    );
    let refusals =
        expect_refusal(&mut registry, apply_request(bare, true, BreakingChanges::Refused));
    assert_eq!(refusals.len(), 2, "{refusals:?}");
    assert_eq!(refusals[1].reason, ErrorReason::IncompatibleChange);
    assert!(
        refusals[1].message.contains("services that read it: model_v1")
            && refusals[1].message.contains("--break-readers"),
        "{refusals:?}"
    );
    registry.apply(command(apply_request(bare, true, BreakingChanges::Allowed)));
    assert!(registry.views.is_empty() && registry.services.is_empty());
}

#[test]
fn large_export_can_be_applied_again() {
    let mut yaml = SHOP.split("views:").next().unwrap().to_owned() + "views:\n";
    for view in 0..60 {
        yaml += &format!("  - name: wide_{view}\n    entity: customer\n    features:\n");
        for feature in 0..1_000 {
            yaml += &format!("      - {{ name: feature_{feature}, type: float64 }}\n");
        }
    }
    let mut registry = empty_registry();
    apply(&mut registry, &yaml).unwrap();
    let project = registry.project("shop").unwrap();
    let text = serde_saphyr::to_string(&registry.export(project).unwrap()).unwrap();
    assert_eq!(apply(&mut registry, &text).unwrap(), Vec::<String>::new());
}

#[test]
fn rollback_removes_no_rows() {
    let mut registry = shop_registry();
    let more = SHOP
        .replace("services:", "      - { name: spend, type: float64 }\n  - name: later\n    entity: article\n    features: [{ name: a, type: bool }, { name: b, type: bool }]\nservices:\n  - { name: two, features: [\"later:a\"] }")
        .replace("entities:", "entities:\n  - { name: later_entity, keys: [{ name: k, type: int64 }] }");
    apply(&mut registry, &more).unwrap();
    let request = |breaking| RegistryRequest::Rollback {
        target_revision: Revision(2),
        expect_revision: None,
        breaking_changes: breaking,
    };
    let refusals = expect_refusal(&mut registry, request(BreakingChanges::Refused));
    assert!(refusals[0].message.contains("removing service two breaks"), "{refusals:?}");
    assert_eq!(
        roll_back(&mut registry, 2),
        [
            "deprecate feature activity@1:spend",
            "remove service two; breaks readers",
            "deprecate view later@1 (all 2 features; its rows stay)",
        ]
    );
    assert_eq!((registry.views.len(), registry.entities.len()), (2, 4));
    // A return to the newer revision undoes the deprecations.
    assert_eq!(
        roll_back(&mut registry, 3),
        [
            "alter feature activity@1:spend: deprecated true → false",
            "alter feature later@1:a: deprecated true → false",
            "alter feature later@1:b: deprecated true → false",
            "create service two (later:a)",
        ]
    );
    check_round_trip(&registry);
}

#[test]
fn rollback_restores_removed_views_with_their_rows() {
    let mut registry = shop_registry();
    let wider = SHOP.replace("services:", "      - { name: spend, type: float64 }\nservices:");
    apply(&mut registry, &wider).unwrap();
    apply_with(&mut registry, "project: shop\n", true).unwrap();
    let changes = roll_back(&mut registry, 3);
    let view = changes.iter().find(|change| change.starts_with("create view")).unwrap();
    assert!(view.contains("with the rows that it had"), "{view}");
    let service = changes.last().unwrap();
    assert_eq!(
        service, "create service model_v1 (activity:orders, activity:views, activity:embedding)",
        "the service has the columns that the star selected then"
    );
    assert_eq!(registry.views.keys().next(), Some(&ViewId(1)));
    assert_eq!(registry.services.values().next().unwrap().references[0].to_string(), "activity:*");
}

#[test]
fn rollback_of_a_widened_type_is_refused_with_a_workaround() {
    let mut registry = shop_registry();
    apply(&mut registry, &SHOP.replace("type: int32", "type: int64")).unwrap();
    let refusals = expect_refusal(
        &mut registry,
        RegistryRequest::Rollback {
            target_revision: Revision(2),
            expect_revision: None,
            breaking_changes: BreakingChanges::Allowed,
        },
    );
    assert_eq!(refusals[0].reason, ErrorReason::IncompatibleChange);
    for word in ["orders was widened from int32 to int64", "may hold values", "--revision"] {
        assert!(refusals[0].message.contains(word), "{refusals:?}");
    }
    // The workaround: the earlier definitions with the present type.
    let past = registry.at_revision(Revision(2)).unwrap();
    let mut file = past.export(past.project("shop").unwrap()).unwrap();
    assert_eq!(file.views[0].features[0].ty, Some("int32".parse().unwrap()));
    file.views[0].features[0].ty = Some("int64".parse().unwrap());
    assert!(registry.plan(&[file], OmittedObjects::Keep).is_possible());
}

#[test]
fn revisions_outside_the_history_are_not_available() {
    let mut registry = shop_registry();
    assert!(
        registry.at_revision(Revision(0)).is_some() && registry.at_revision(Revision(3)).is_none()
    );
    for round in 0..HISTORY_REVISIONS {
        apply(&mut registry, &format!("project: p{round}\n")).unwrap();
    }
    let error = registry.plan_rollback(Revision(1)).unwrap_err();
    assert_eq!(error.message, "revision 1 is not available; choose one from 2 to 1002");
    assert!(registry.at_revision(Revision(2)).is_some());
}

#[test]
fn large_changes_shorten_the_history() {
    let mut registry = shop_registry();
    let text = "x".repeat(4_000);
    let features: Vec<String> = (0..2_000)
        .map(|n| format!("      - {{ name: f{n}, type: bool, description: \"{text}\" }}\n"))
        .collect();
    let views = |ttl: u32| {
        let features = features[..1_000].concat();
        format!(
            "project: shop\nviews:\n  - name: wide\n    entity: customer\n    ttl: {ttl}d\n    features:\n{features}"
        )
    };
    for ttl in 1..=6 {
        apply(&mut registry, &views(ttl)).unwrap();
    }
    let bytes: u64 = registry.history.iter().map(|entry| entry.bytes).sum();
    assert!(bytes <= HISTORY_BYTES, "{bytes}");
    assert!(registry.history.len() < 7, "{}", registry.history.len());
    assert_eq!(registry.history.back().unwrap().revision, registry.revision);
}
