//! Tests of sources and of the views that they feed.

use super::{
    SHOP, apply, apply_with, check_refused, command, empty_registry, history::check_round_trip,
    raise_format, registry_in_format, restore::restore, rollback,
};
use crate::{
    Registry, RegistryOutcome,
    command::{BreakingChanges, RegistryRequest},
    parse_yaml,
};
use proto::{
    format::ClusterFormat, id::RegionId, reason::ErrorReason, state_machine::VersionedCommand as _,
};

const SOURCE: &str = "sources:
  - { name: activity, topic: shop.activity.v1, region: eu, registry: main, start: latest }
views:";
const FROM: &str = "regions: [eu]
    from:
      source: activity
      event_time: { field: meta.ts, unit: ms }
      keys: { customer_id: user.id }
      features: { orders: orders_30d }";

/// The shop with a topic that feeds the view `activity`.
fn fed_shop() -> String {
    SHOP.replace("views:", SOURCE).replace("regions: [eu]", FROM)
}

fn read_registry() -> Registry {
    let mut registry = empty_registry();
    apply(&mut registry, &fed_shop()).unwrap();
    registry
}

#[test]
fn source_and_the_view_that_it_feeds_are_created_and_exported() {
    let mut registry = empty_registry();
    let changes = apply(&mut registry, &fed_shop()).unwrap();
    let summary = "create source activity (topic shop.activity.v1, read in eu, from latest)";
    assert!(changes.contains(&summary.to_owned()), "{changes:?}");
    assert_eq!(apply(&mut registry, &fed_shop()).unwrap(), Vec::<String>::new());
    check_round_trip(&registry);
}

#[test]
fn another_region_may_read_a_source_but_its_values_count_for_the_first_one() {
    let mut registry = read_registry();
    let moved =
        fed_shop().replace("region: eu", "region: us").replace("regions: [eu]", "regions: all");
    check_refused(
        &mut registry,
        &fed_shop().replace("region: eu", "region: us"),
        ErrorReason::InvalidDefinition,
        &["region us", "does not hold view activity@1"],
    );
    let mut registry = empty_registry();
    let everywhere = fed_shop().replace("regions: [eu]", "regions: all");
    apply(&mut registry, &everywhere).unwrap();
    let changes = apply(&mut registry, &moved).unwrap();
    assert_eq!(changes, ["alter source activity: region eu → us"]);
    let source = registry.sources.values().next().unwrap();
    assert_eq!((source.region, source.value_region), (RegionId(2), RegionId(1)));
}

#[test]
fn contradictions_between_a_source_and_its_views_are_refused() {
    let mut registry = empty_registry();
    for (text, replacement, words) in [
        (", region: eu", "", "add region: eu or us"),
        ("region: eu", "region: ue", "there is no region ue"),
        ("source: activity", "source: activty", "did you mean activity"),
        ("orders: orders_30d", "order: orders_30d", "did you mean orders"),
        ("customer_id: user.id", "customer: user.id", "not one of the join keys"),
        ("start: latest", "schema: a.avsc", "schema file that was not sent"),
    ] {
        let yaml = fed_shop().replace(text, replacement);
        assert_ne!(yaml, fed_shop(), "{text} does not occur");
        check_refused(&mut registry, &yaml, ErrorReason::InvalidDefinition, &[words]);
    }
}

#[test]
fn source_that_feeds_a_view_stays_until_the_view_no_longer_names_it() {
    let mut registry = read_registry();
    let without_source = fed_shop().replace(SOURCE, "views:");
    assert_eq!(apply_with(&mut registry, &without_source, true).unwrap(), Vec::<String>::new());
    assert_eq!(registry.sources.len(), 1);
    let changes = apply_with(&mut registry, SHOP, true).unwrap();
    assert_eq!(changes.last().unwrap(), "remove source activity");
    assert!(registry.sources.is_empty());
    let outcome = rollback(&mut registry, 2);
    assert!(matches!(outcome, RegistryOutcome::Done { .. }), "{outcome:?}");
    assert_eq!(registry.sources.len(), 1, "a rollback restores it");
}

fn with_dead_letters(topic: &str) -> String {
    fed_shop().replace("start:", &format!("dead_letter_topic: {topic}, start:"))
}

#[test]
fn dead_letter_topic_is_planned_and_exported_and_its_move_is_remembered() {
    let source = |registry: &Registry| registry.sources.values().next().unwrap().clone();
    let mut registry = registry_in_format(ClusterFormat::SAFE_DEFAULTS);
    let changes = apply(&mut registry, &with_dead_letters("invalid")).unwrap();
    assert!(
        changes.iter().any(|change| change.ends_with("dead letters in invalid)")),
        "{changes:?}"
    );
    assert!(export(&registry).contains("dead_letter_topic: invalid"));
    assert!(!source(&registry).has_moved_dead_letters);

    let named = registry.revision;
    let changes = apply_with(&mut registry, &fed_shop(), true).unwrap();
    assert_eq!(changes, ["alter source activity: dead_letter_topic invalid → nothing"]);
    assert!(source(&registry).has_moved_dead_letters);
    rollback(&mut registry, named.0);
    assert_eq!(source(&registry).settings.dead_letter_topic.as_deref(), Some("invalid"));
    assert!(source(&registry).has_moved_dead_letters);
}

#[test]
fn dead_letter_topic_needs_format_7() {
    let yaml = with_dead_letters("invalid");
    check_refused(&mut empty_registry(), &yaml, ErrorReason::IncompatibleChange, &["format 7"]);
    for (yaml, format) in
        [(yaml, ClusterFormat::SAFE_DEFAULTS), (fed_shop(), ClusterFormat::EVENT_STREAMS)]
    {
        let request = RegistryRequest::Apply {
            definitions: parse_yaml("shop.yaml", &yaml).unwrap(),
            prune: false,
            expect_revision: None,
            breaking_changes: BreakingChanges::Allowed,
            keeps_removed_rows: true,
        };
        assert_eq!(command(request).required_format(), format);
    }
}

#[test]
fn dead_letter_topic_is_never_one_that_something_else_uses() {
    let mut registry = registry_in_format(ClusterFormat::SAFE_DEFAULTS);
    apply(&mut registry, &with_dead_letters("invalid")).unwrap();
    let of_ads = |settings: &str| {
        format!("project: ads\nsources: [{{ name: clicks, region: eu, {settings} }}]")
    };
    for (settings, words) in [
        ("topic: clicks, dead_letter_topic: clicks", "would read clicks"),
        ("topic: invalid", "would read invalid"),
        ("topic: clicks, dead_letter_topic: Invalid", "another source uses"),
        ("topic: clicks, dead_letter_topic: shop.activity.v1", "another source uses"),
    ] {
        check_refused(&mut registry, &of_ads(settings), ErrorReason::InvalidDefinition, &[words]);
    }
    for topic in
        ["atoll.shop-prod.eu", "atoll.dead.activity", "__consumer_offsets", "a/b", &"a".repeat(201)]
    {
        let yaml = of_ads(&format!("topic: clicks, dead_letter_topic: {topic}"));
        assert!(parse_yaml("ads.yaml", &yaml).is_err(), "{topic}");
    }
    apply(&mut registry, &of_ads("topic: shop.activity.v1, dead_letter_topic: other")).unwrap();
}

fn time_zone(registry: &Registry) -> Option<&str> {
    registry.sources.values().next().unwrap().time_zone()
}

fn export(registry: &Registry) -> String {
    serde_saphyr::to_string(&registry.export(registry.project("shop").unwrap()).unwrap()).unwrap()
}

#[test]
fn new_source_has_only_the_time_zone_that_it_names() {
    let mut registry = registry_in_format(ClusterFormat::SAFE_DEFAULTS);
    apply(&mut registry, &fed_shop()).unwrap();
    assert_eq!(time_zone(&registry), None);
    assert!(!export(&registry).contains("time_zone"));
    let changes = apply(&mut registry, &fed_shop().replace("start:", "time_zone: UTC, start:"));
    assert_eq!(changes.unwrap(), ["alter source activity: time_zone nothing → UTC"]);
    assert_eq!(time_zone(&registry), Some("UTC"));
}

#[test]
fn source_from_before_format_7_keeps_utc() {
    let mut upgraded = registry_in_format(ClusterFormat::EVENT_STREAMS);
    apply(&mut upgraded, &fed_shop()).unwrap();
    assert!(!upgraded.to_backup().contains("time_zone"), "release 0.3.0 stores the same");
    let mut restored = registry_in_format(ClusterFormat::SAFE_DEFAULTS);
    restore(&mut restored, &upgraded, 0).unwrap();
    raise_format(&mut upgraded, ClusterFormat::SAFE_DEFAULTS);

    for mut registry in [upgraded, restored] {
        let exported = export(&registry);
        for (yaml, prune) in [(&fed_shop(), false), (&fed_shop(), true), (&exported, true)] {
            assert_eq!(apply_with(&mut registry, yaml, prune).unwrap(), Vec::<String>::new());
            assert_eq!(time_zone(&registry), Some("UTC"));
        }
        let mut copy = registry_in_format(ClusterFormat::SAFE_DEFAULTS);
        apply(&mut copy, &exported).unwrap();
        assert_eq!(time_zone(&copy), Some("UTC"));

        let before_removal = registry.revision;
        apply_with(&mut registry, SHOP, true).unwrap();
        rollback(&mut registry, before_removal.0);
        assert_eq!(time_zone(&registry), Some("UTC"));
    }
}

#[test]
fn only_the_newer_of_two_sources_with_one_name_gets_another_name_in_kafka() {
    let names = |registry: &Registry| -> Vec<String> {
        registry.sources.values().map(|source| source.kafka_name().to_owned()).collect()
    };
    let of_project =
        |project: &str| fed_shop().replace("project: shop", &format!("project: {project}"));
    let mut registry = registry_in_format(ClusterFormat::EVENT_STREAMS);
    apply(&mut registry, &fed_shop()).unwrap();
    apply(&mut registry, &of_project("ads")).unwrap();
    assert_eq!(names(&registry), ["activity", "activity"]);
    raise_format(&mut registry, ClusterFormat::SAFE_DEFAULTS);
    apply(&mut registry, &of_project("news")).unwrap();
    assert_eq!(names(&registry), ["activity", "activity-ads", "activity-news"]);
    apply_with(&mut registry, SHOP, true).unwrap();
    assert_eq!(names(&registry), ["activity-ads", "activity-news"]);
}
