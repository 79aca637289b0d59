//! Tests of changed definitions: which changes a view version accepts, which need a new version,
//! and which break readers.

use super::{
    SHOP, apply, apply_with, check_refused, command, empty_registry, region, rollback,
    shop_registry,
};
use crate::{
    Catalog, Registry,
    command::{BreakingChanges, RegistryCommand, RegistryOutcome, RegistryRequest},
    parse_yaml,
    plan::{DefinitionAction, OmittedObjects},
    quota::Quota,
    region::RegionState,
};
use proto::{
    id::{FeatureId, NodeId, RegionId, Revision, RowSetId, SchemaVersion, ViewId},
    name::Name,
    reason::ErrorReason,
    schema::SchemaProvider,
    state_machine::StateMachine as _,
    time::EventTime,
};

#[test]
fn applying_the_same_file_twice_changes_nothing() {
    let mut registry = shop_registry();
    assert_eq!(registry.revision, Revision(2));
    let before = registry.clone();
    assert_eq!(apply(&mut registry, SHOP).unwrap(), Vec::<String>::new());
    assert_eq!(registry, before);
}

#[test]
fn service_keeps_the_columns_it_was_created_with() {
    let mut registry = shop_registry();
    let wider = SHOP
        .replace("services:", "      - { name: spend, type: float64, default: 1.5 }\nservices:");
    assert_eq!(
        apply(&mut registry, &wider).unwrap(),
        ["create feature activity@1:spend (float64, default 1.5)"]
    );
    let catalog = Catalog::from_registry(&registry, &Catalog::default());
    let project = catalog.project("shop").unwrap();
    let names: Vec<_> = project
        .service("model_v1")
        .unwrap()
        .columns
        .iter()
        .map(|column| column.label.to_string())
        .collect();
    assert_eq!(names, ["activity:orders", "activity:views", "activity:embedding"]);
    let text = wider.replace("[\"activity:*\"]", "[\"activity:orders\", \"activity:spend\"]");
    check_refused(
        &mut registry,
        &text,
        ErrorReason::IncompatibleChange,
        &[
            "never change",
            "adds activity:spend and leaves out activity:views, activity:embedding",
            "another name",
        ],
    );
}

#[test]
fn service_of_another_store_grows_at_its_end() {
    let mut registry = shop_registry();
    let imported = |features: &str| {
        let service = format!("features: [{features}]\n    add_columns: true");
        let feature = "      - { name: spend, type: float64 }\nservices:";
        SHOP.replace("features: [\"activity:*\"]", &service).replace("services:", feature)
    };
    let grown = imported(
        "\"activity:spend\", \"activity:views\", \"activity:orders\", \"activity:embedding\"",
    );
    let changes = apply(&mut registry, &grown).unwrap();
    assert_eq!(changes[1], "alter service model_v1: new columns (activity:spend)");
    assert_eq!(apply(&mut registry, &grown).unwrap(), Vec::<String>::new());
    let columns = |registry: &Registry| {
        let service = registry.services.values().next().unwrap();
        service.columns.iter().map(|column| column.feature.0).collect::<Vec<_>>()
    };
    assert_eq!(columns(&registry), [0, 1, 2, 3]);
    check_refused(
        &mut registry,
        &imported("\"activity:spend\", \"activity:views\""),
        ErrorReason::IncompatibleChange,
        &["leaves out activity:orders, activity:embedding;"],
    );
    assert!(matches!(rollback(&mut registry, 2), RegistryOutcome::Done { .. }));
    assert_eq!(columns(&registry), [0, 1, 2, 3], "readers may use it");
}

#[test]
fn order_in_a_file_means_nothing_for_an_existing_view() {
    let mut registry = shop_registry();
    let added = SHOP.replace(
        "      - { name: views,",
        "      - { name: spend, type: float64 }\n      - { name: views,",
    );
    assert_eq!(
        apply(&mut registry, &added).unwrap(),
        ["create feature activity@1:spend (float64)"]
    );
    let names = |registry: &Registry| {
        registry.views[&ViewId(1)]
            .features
            .iter()
            .map(|feature| feature.name.to_string())
            .collect::<Vec<_>>()
    };
    let expected = ["orders", "views", "embedding", "spend"];
    assert_eq!(names(&registry), expected);
    assert_eq!(apply(&mut registry, &added).unwrap(), Vec::<String>::new());
    assert_eq!(names(&registry), expected);
}

#[test]
fn old_and_new_schemas_are_readable_after_a_type_is_widened() {
    let mut registry = shop_registry();
    let widened = SHOP.replace("type: int32", "type: int64");
    let changes = apply(&mut registry, &widened).unwrap();
    assert_eq!(changes, ["alter feature activity@1:orders: type int32 → int64"]);
    let catalog = Catalog::from_registry(&registry, &Catalog::default());
    let column = |version| {
        catalog
            .schema(RowSetId(1), SchemaVersion(version))
            .map(|schema| schema.columns()[0].ty.to_string())
    };
    assert_eq!(
        [column(1), column(2), column(3)],
        [Some("int32".into()), Some("int64".into()), None]
    );
    let view = catalog.view(RowSetId(1)).unwrap();
    assert_eq!(view.features[FeatureId(0)].default.as_deref().unwrap(), 0_i64.to_le_bytes());
    let service = catalog.project("shop").unwrap().service("model_v1");
    assert_eq!(
        service.unwrap().columns[0].ty.to_string(),
        "int32",
        "a service keeps the types that it had when it was created"
    );
    check_refused(
        &mut registry,
        SHOP,
        ErrorReason::IncompatibleChange,
        &["int64", "int32", "version 2"],
    );
}

#[test]
fn only_changed_columns_create_a_schema_version() {
    let mut registry = shop_registry();
    let yaml = SHOP
        .replace(
            "ttl: 30d",
            "ttl: 7d\n    owner: growth\n    freshness: 10m\n    purge_after: 1d\n    max_late: 1h",
        )
        .replace("default: 0", "default: 5, deprecated: true");
    let changes = apply(&mut registry, &yaml).unwrap();
    let shorter_ttl = "alter view activity@1: ttl 30d → 7d; breaks readers, of services model_v1";
    assert!(changes.contains(&shorter_ttl.to_owned()), "{changes:?}");
    assert!(
        changes.contains(&"alter feature activity@1:orders: default 0 → 5".to_owned()),
        "{changes:?}"
    );
    assert!(
        changes.contains(&"deprecate feature activity@1:orders; read by model_v1".to_owned()),
        "{changes:?}"
    );
    assert_eq!(registry.views[&ViewId(1)].schema, SchemaVersion(1));
}

#[test]
fn changes_of_the_meaning_of_rows_need_a_new_version() {
    let registry = shop_registry();
    let check = |yaml: String, word: &str| {
        check_refused(
            &mut registry.clone(),
            &yaml,
            ErrorReason::IncompatibleChange,
            &[word, "version 2"],
        );
    };
    check(SHOP.replace("ttl: 30d", "order_by: write_time"), "order_by");
    check(SHOP.replace("[eu]", "all"), "regions");
    check(SHOP.replace("entity: customer", "entity: article"), "entity");
    check(SHOP.replace("type: int32", "type: string").replace("default: 0, ", ""), "cannot become");
    check(SHOP.replace("combine: sum", "combine: max"), "combine");
    let mut with_max_late = shop_registry();
    apply(&mut with_max_late, &SHOP.replace("ttl: 30d", "max_late: 1h")).unwrap();
    check_refused(
        &mut with_max_late,
        &SHOP.replace("ttl: 30d", "max_late: 2h"),
        ErrorReason::IncompatibleChange,
        &["max_late", "1h"],
    );
    let keys = SHOP.replace("name: url, type: string", "name: url, type: bytes");
    check_refused(
        &mut registry.clone(),
        &keys,
        ErrorReason::IncompatibleChange,
        &["keys", "another name"],
    );
}

#[test]
fn services_switch_to_a_new_view_version_in_one_revision() {
    let mut registry = shop_registry();
    let second = SHOP.replace(
        "    entity: customer\n",
        "    version: 2\n    entity: customer\n    order_by: write_time\n",
    );
    let retained = registry.plan(&parse_yaml("s", &second).unwrap(), OmittedObjects::Keep).unlisted;
    assert_eq!(retained, Vec::<String>::new(), "the service reads it");
    apply(&mut registry, &second).unwrap();
    let service = |registry: &Registry| registry.services.values().next().unwrap().columns[0].view;
    assert_eq!(service(&registry), ViewId(1), "a service does not switch by itself");
    let switched = second.replace("activity:*", "activity@2:*");
    assert_eq!(
        apply(&mut registry, &switched).unwrap(),
        ["alter service model_v1: features activity:* → activity@2:*"]
    );
    assert_eq!(service(&registry), ViewId(2));
}

#[test]
fn omitted_objects_stay_without_prune() {
    let mut registry = shop_registry();
    let only_project = "project: shop\n";
    let plan = registry.plan(&parse_yaml("s", only_project).unwrap(), OmittedObjects::Keep);
    assert!(plan.changes.is_empty() && plan.unlisted.len() == 5, "{plan:?}");
    let fewer = SHOP
        .replace("      - { name: views, type: int64, combine: sum }\n", "")
        .replace("    ttl: 30d\n", "");
    assert_eq!(apply(&mut registry, &fewer).unwrap(), Vec::<String>::new());
    assert_eq!(
        apply_with(&mut registry, &fewer, true).unwrap(),
        [
            "alter view activity@1: ttl 30d → none",
            "deprecate feature activity@1:views; read by model_v1"
        ],
        "a feature is never removed"
    );
    let again = apply_with(&mut registry, &fewer, true).unwrap();
    assert_eq!(again, Vec::<String>::new());

    let no_service = SHOP.split("services:").next().unwrap();
    let plan = registry.plan(&parse_yaml("s", no_service).unwrap(), OmittedObjects::Remove);
    let removal = plan.changes.last().unwrap();
    assert!(removal.breaks_readers && removal.action == DefinitionAction::Remove);
    let no_view = SHOP.split("views:").next().unwrap().to_owned()
        + "services: [{name: model_v1, features: [\"activity:*\"]}]";
    let no_view = parse_yaml("s", &no_view).unwrap();
    assert_eq!(registry.plan(&no_view, OmittedObjects::Keep).unlisted, [""; 0]);
    let plan = registry.plan(&no_view, OmittedObjects::Remove);
    assert!(plan.changes.is_empty() && plan.is_possible(), "{plan:?}");
    assert_eq!(plan.unlisted, ["view activity@1 (read by model_v1)"]);
    let changes = apply_with(&mut registry, only_project, true).unwrap();
    assert_eq!(changes.len(), 5, "{changes:?}");
    let changes = apply(&mut registry, SHOP).unwrap();
    assert!(changes.concat().contains("use `atoll registry rollback` instead"), "{changes:?}");
    let catalog = Catalog::from_registry(&registry, &Catalog::default());
    assert_eq!(catalog.current_views().map(|view| view.row_set).collect::<Vec<_>>(), [RowSetId(2)]);
    assert_eq!(registry.views.keys().next(), Some(&ViewId(2)), "ids are never reused");
}

#[test]
fn rollback_creates_a_revision_with_the_old_definitions() {
    let mut registry = shop_registry();
    let changed = SHOP
        .replace("ttl: 30d", "ttl: 7d")
        .replace("services:", "      - { name: spend, type: float64 }\nservices:\n  - { name: two, features: [\"activity:spend\"] }");
    apply(&mut registry, &changed).unwrap();
    let outcome = rollback(&mut registry, 2);
    let RegistryOutcome::Done { revision, plan: Some(plan), .. } = outcome else {
        panic!("{outcome:?}")
    };
    let changes: Vec<_> = plan.changes.iter().map(ToString::to_string).collect();
    assert_eq!(revision, Revision(4));
    assert_eq!(changes[0], "alter view activity@1: ttl 7d → 30d");
    assert!(changes[1].starts_with("deprecate feature activity@1:spend"), "{changes:?}");
    assert!(changes[2].starts_with("remove service two"), "{changes:?}");
    assert!(matches!(rollback(&mut registry, 9), RegistryOutcome::Refused { .. }));
}

#[test]
fn plan_for_an_earlier_revision_is_refused() {
    let mut registry = shop_registry();
    let request = RegistryRequest::Apply {
        definitions: vec![],
        prune: false,
        expect_revision: Some(Revision(1)),
        breaking_changes: BreakingChanges::Allowed,
        keeps_removed_rows: true,
    };
    let RegistryOutcome::Refused { refusals, .. } = registry.apply(command(request)) else {
        panic!("the command succeeded")
    };
    assert_eq!(refusals[0].reason, ErrorReason::RevisionChanged);
}

#[test]
fn plan_stays_valid_while_only_other_things_change() {
    let mut registry = shop_registry();
    let file = SHOP.replace("ttl: 30d", "ttl: 60d");
    let definitions = parse_yaml("shop.yaml", &file).unwrap();
    let planned = registry.plan(&definitions, OmittedObjects::Keep);
    for request in [
        RegistryRequest::SetQuota {
            project: Name::new("shop").unwrap(),
            quota: Quota { rows: Some(10), ..Quota::default() },
        },
        RegistryRequest::AddRegion { settings: region("ap") },
        RegistryRequest::RaiseExpiryWatermarks {
            watermarks: vec![(ViewId(1), EventTime::saturating(5))],
        },
    ] {
        let outcome = registry.apply(command(request));
        assert!(matches!(outcome, RegistryOutcome::Done { changed: true, .. }), "{outcome:?}");
        assert_eq!(registry.plan(&definitions, OmittedObjects::Keep), planned);
    }
    let apply_planned = RegistryRequest::Apply {
        definitions,
        prune: false,
        expect_revision: Some(planned.base_revision),
        breaking_changes: BreakingChanges::Allowed,
        keeps_removed_rows: true,
    };
    let outcome = registry.apply(command(apply_planned.clone()));
    assert!(matches!(outcome, RegistryOutcome::Done { changed: true, .. }), "{outcome:?}");
    assert_eq!(registry.definitions_revision, registry.revision);
    // The plan's own change makes it outdated.
    let outcome = registry.apply(command(apply_planned));
    assert!(matches!(outcome, RegistryOutcome::Refused { .. }), "{outcome:?}");
}

#[test]
fn references_to_missing_objects_are_refused() {
    let mut registry = empty_registry();
    check_refused(
        &mut registry,
        &SHOP.replace("entity: customer\n", "entity: nobody\n"),
        ErrorReason::UnknownEntity,
        &["nobody"],
    );
    check_refused(
        &mut registry,
        &SHOP.replace("activity:*", "activity@2:*"),
        ErrorReason::UnknownView,
        &["activity@2"],
    );
    check_refused(
        &mut registry,
        &SHOP.replace("activity:*", "activity:nothing"),
        ErrorReason::UnknownFeature,
        &["nothing"],
    );
    check_refused(
        &mut registry,
        &SHOP.replace("[eu]", "[mars]"),
        ErrorReason::InvalidDefinition,
        &["mars", "regions are us, eu"],
    );
    let clash = SHOP.replace("name: orders", "name: customer_id");
    check_refused(&mut registry, &clash, ErrorReason::InvalidDefinition, &["join key"]);
}

#[test]
fn views_with_equal_region_sets_share_a_residency() {
    let mut registry = shop_registry();
    let more = SHOP.replace("services:", "  - { name: other, entity: customer, regions: [us, eu], features: [{ name: a, type: bool }] }\n  - { name: third, entity: customer, regions: [eu, us], features: [{ name: a, type: bool }] }\nservices:");
    apply(&mut registry, &more).unwrap();
    let residencies: Vec<_> = registry.views.values().map(|view| view.residency.0).collect();
    assert_eq!(residencies, [1, 2, 2]);
    assert_eq!(registry.residency_regions(registry.views[&ViewId(1)].residency).len(), 1);
}

#[test]
fn expiry_watermarks_only_rise_and_respect_the_ttl() {
    let mut registry = shop_registry();
    let day = 86_400_000_000_i64;
    let now = 1_700_000_000_000_000_i64;
    let mut raise = |watermark: i64| {
        let watermarks = vec![
            (ViewId(1), EventTime::from_micros(watermark).unwrap()),
            (ViewId(9), EventTime::MAX),
        ];
        registry.apply(command(RegistryRequest::RaiseExpiryWatermarks { watermarks }));
        registry.views[&ViewId(1)].expiry_watermark.micros().cast_signed()
    };
    assert_eq!(raise(now - 36 * day), 0, "30 days of ttl and 7 of purge_after are not over");
    assert_eq!(raise(now - 37 * day), now - 37 * day);
    assert_eq!(raise(now - 40 * day), now - 37 * day);
}

#[test]
fn expiry_watermarks_rise_in_steps() {
    let mut registry = shop_registry();
    let day = 86_400_000;
    let now = 1_700_000_000_000;
    let due = |registry: &Registry, at| {
        registry
            .due_expiry_watermarks(at)
            .into_iter()
            .find(|(view, _)| *view == ViewId(1))
            .map(|(_, watermark)| watermark.micros() / 1_000)
    };
    assert_eq!(due(&registry, now), Some(now - 37 * day));
    let watermarks = registry.due_expiry_watermarks(now);
    registry.apply(command(RegistryRequest::RaiseExpiryWatermarks { watermarks }));
    assert_eq!(due(&registry, now + 2 * day), None, "the step is too small");
    assert_eq!(due(&registry, now + 3 * day), Some(now - 34 * day));
}

#[test]
fn expiry_watermark_of_a_short_retention_keeps_up_with_the_time() {
    let mut registry = empty_registry();
    let short = SHOP.replace("ttl: 30d\n", "ttl: 10s\n    purge_after: 1s\n");
    apply(&mut registry, &short).unwrap();
    for at_millis in [1_700_000_000_000, 1_700_000_010_000, 1_700_000_020_000] {
        assert_eq!(raise_watermark(&mut registry, at_millis), at_millis - 11_000);
    }
}

#[test]
fn expiry_watermark_follows_a_shortened_retention_in_one_step() {
    let mut registry = shop_registry();
    let now = 1_700_000_000_000;
    raise_watermark(&mut registry, now);
    let short = SHOP.replace("ttl: 30d\n", "ttl: 10s\n    purge_after: 1s\n");
    apply(&mut registry, &short).unwrap();
    // The old TTL still counts for `purge_after`.
    let now = now + 1_000;
    assert_eq!(raise_watermark(&mut registry, now), now - 11_000);
    let with_wrong_clock = raise_watermark(&mut registry, now + 86_400_000);
    assert_eq!(with_wrong_clock, now - 11_000 + 60_000);
}

/// Raises the watermarks that are due. Returns that of the first view, in milliseconds.
fn raise_watermark(registry: &mut Registry, at_millis: u64) -> u64 {
    let watermarks = registry.due_expiry_watermarks(at_millis);
    registry.apply(RegistryCommand {
        at_millis,
        ..command(RegistryRequest::RaiseExpiryWatermarks { watermarks })
    });
    registry.views[&ViewId(1)].expiry_watermark.micros() / 1_000
}

#[test]
fn expiry_watermark_of_a_clock_that_is_far_ahead_rises_by_one_step_and_stands_in_the_history() {
    let mut registry = shop_registry();
    let day = 86_400_000;
    let now = 1_700_000_000_000;
    let first = raise_watermark(&mut registry, now);
    let entries = registry.history.len();
    let second = raise_watermark(&mut registry, now + 90 * day);
    assert_eq!(second - first, 37 * day / 8, "an eighth of the retention time");
    assert_eq!(registry.history.len(), entries, "successive entries are combined");
    let changes = &registry.history.back().unwrap().changes;
    let expected = "with event times before 2023-10-13T";
    assert!(changes.iter().any(|change| change.contains(expected)), "{changes:?}");
    let far = EventTime::saturating((now + 10 * day) * 1_000);
    registry.apply(RegistryCommand {
        at_millis: now + 90 * day,
        ..command(RegistryRequest::RaiseExpiryWatermarks { watermarks: vec![(ViewId(1), far)] })
    });
    let unchanged = registry.views[&ViewId(1)].expiry_watermark.micros() / 1_000;
    assert_eq!(unchanged, second, "a larger step is ignored");
}

#[test]
fn regional_group_is_created_once_and_replaced_by_number() {
    let mut registry = empty_registry();
    let mut create_group = |expected_number, node| {
        let request = RegistryRequest::CreateRegionalGroup {
            region: RegionId(1),
            expected_number,
            created_by: NodeId(node),
        };
        matches!(registry.apply(command(request)), RegistryOutcome::Done { .. })
    };
    assert!(create_group(None, 1) && create_group(None, 1), "the same node may repeat its request");
    assert!(!create_group(None, 2), "another node is refused");
    assert!(create_group(Some(1), 2) && !create_group(Some(1), 3));
}

#[test]
fn region_states_follow_the_lifecycle() {
    let mut registry = empty_registry();
    registry.apply(command(RegistryRequest::AddRegion { settings: region("ap") }));
    let mut change_state = |expected_state, new_state| {
        let request =
            RegistryRequest::SetRegionState { region: RegionId(3), expected_state, new_state };
        matches!(registry.apply(command(request)), RegistryOutcome::Done { changed: true, .. })
    };
    assert!(!change_state(RegionState::Active, RegionState::Draining), "the region is joining");
    assert!(change_state(RegionState::Joining, RegionState::Active));
    assert!(!change_state(RegionState::Active, RegionState::Removed));
    assert!(
        change_state(RegionState::Active, RegionState::Draining)
            && change_state(RegionState::Draining, RegionState::Evacuated)
    );
    assert!(change_state(RegionState::Evacuated, RegionState::Removed));
    assert!(!change_state(RegionState::Removed, RegionState::Active));
}

#[test]
fn definitions_are_refused_before_the_cluster_is_created() {
    let mut registry = Registry::default();
    let request = RegistryRequest::Apply {
        definitions: vec![],
        prune: false,
        expect_revision: None,
        breaking_changes: BreakingChanges::Allowed,
        keeps_removed_rows: true,
    };
    assert!(matches!(registry.apply(command(request)), RegistryOutcome::Refused { .. }));
    let mut registry = empty_registry();
    assert!(
        matches!(registry.apply(super::cluster_creation()), RegistryOutcome::Refused { .. }),
        "a cluster is created only once"
    );
}

#[test]
fn categories_are_only_appended_and_request_features_never_change() {
    let define = |categories: &str, request: &str| {
        format!(
            "project: p\nviews: [{{ name: v, features: [{{ name: tier, type: string, categories: [{categories}] }}] }}]\n\
             services: [{{ name: s, features: ['v:*'], request: [{request}] }}]"
        )
    };
    let registry = &mut empty_registry();
    let device = "{ name: device, type: string, categories: [a] }";
    let created = apply(registry, &define("x, y", device)).unwrap();
    assert!(created.iter().any(|change| change.contains("no entity")), "{created:?}");
    for (categories, request) in [
        ("y, x", device),
        ("x", device),
        ("x, y", ""),
        ("x, y", &device.replace("[a]", "[a, b]")),
        ("x, y", &device.replace("[a]", "[b, a]")),
    ] {
        check_refused(
            registry,
            &define(categories, request),
            ErrorReason::IncompatibleChange,
            &["categories"],
        );
    }
    let earlier = registry.revision;
    let more = define("x, y, z", device);
    assert_eq!(apply(registry, &more).unwrap().len(), 1);
    assert!(matches!(rollback(registry, earlier.0), RegistryOutcome::Done { .. }));
    assert_eq!(
        apply_with(registry, &more, true).unwrap(),
        [""; 0],
        "a rollback keeps the categories"
    );
    assert_eq!(Registry::from_entries(&registry.entries()).unwrap(), *registry);
}

#[test]
fn service_keeps_its_categories_through_a_rollback() {
    let define = |categories: &str, service: &str| {
        format!(
            "project: p\nviews: [{{ name: v, features: [{{ name: tier, type: string, categories: [{categories}] }}] }}]\n\
             services: [{{ name: {service}, features: ['v:*'] }}]"
        )
    };
    let count = |registry: &Registry, name| {
        let service = registry.service(registry.project("p").unwrap(), name).unwrap();
        registry.count_categories(service, &service.columns[0])
    };
    let registry = &mut empty_registry();
    apply(registry, &define("a, b", "old")).unwrap();
    let with_two = registry.revision;
    apply(registry, &define("a, b, c", "new")).unwrap();
    assert_eq!([count(registry, "old"), count(registry, "new")], [2, 3]);
    assert_eq!(Registry::from_entries(&registry.entries()).unwrap(), *registry);

    apply_with(registry, &define("a, b, c, d", "new"), true).unwrap();
    assert_eq!(count(registry, "new"), 3);
    assert!(matches!(rollback(registry, with_two.0), RegistryOutcome::Done { .. }));
    assert_eq!(count(registry, "old"), 2);
}

#[test]
fn second_version_of_a_view_breaks_writers() {
    let second = "project: shop\n\
        views: [{ name: activity, version: 2, entity: customer, features: [{ name: x, type: int64 }] }]";
    let second = parse_yaml("second.yaml", second).unwrap();
    let registry = &mut shop_registry();
    let plan = registry.plan(&second, OmittedObjects::Keep);
    assert!(plan.breaks_readers());
    assert!(
        plan.changes.last().unwrap().to_string().ends_with("breaks writers that name no version")
    );
}
