//! Aggregate views: their definitions and their sources.

use super::{apply, apply_with, check_refused, empty_registry, rollback};
use crate::{
    Catalog, OmittedObjects, RegistryOutcome, parse_yaml, region::RegionState, state::Registry,
};
use proto::reason::ErrorReason;
use std::sync::Arc;

const FEED: &str = "
project: feed
entities: [{ name: article, keys: [{ name: article_id, type: int64 }] }]
views:
  - name: engagement
    entity: article
    events:
      fields: [{ name: action, type: string }, { name: dwell, type: int32 }]
    features:
      - { name: ctr_1h, ratio: [clicks_1h, views_1h], default: 0.0 }
      - { name: views_1h, aggregate: count, window: 1h, where: { action: view } }
      - { name: clicks_1h, aggregate: count, window: 1h, where: { action: [click, share] } }
      - { name: dwell_7d, aggregate: avg, of: dwell, window: 7d }
      - { name: longest_7d, aggregate: max, of: dwell, window: 7d }
      - { name: recent, aggregate: last_n, of: event_time, n: 50, window: 30d }
";

fn with_feature(feature: &str) -> String {
    format!("{FEED}      - {{ name: new, {feature} }}\n")
}

fn feed_registry() -> Registry {
    let mut registry = empty_registry();
    apply(&mut registry, FEED).unwrap();
    registry
}

#[test]
fn features_get_their_types_and_the_overlays_an_id_of_their_own() {
    let catalog = Catalog::from_registry(&feed_registry(), &Catalog::default());
    let views: Vec<_> = catalog.views().filter(|view| view.as_aggregate().is_some()).collect();
    let [base, overlay] = views[..] else { panic!("there are two stored views") };
    assert_eq!((base.is_overlay(), overlay.is_overlay()), (false, true));
    let types: Vec<_> =
        base.definition.features.iter().map(|feature| feature.ty().to_string()).collect();
    assert_eq!(types, ["float64", "int64", "int64", "float64", "int32", "list<timestamp>"]);
    assert!(
        overlay.newest_schema().has_aggregates() && overlay.definition.longest_lateness().is_none()
    );
    // The longest window, two of its hops, `max_future`, and margins for clocks.
    assert_eq!(base.definition.retention().unwrap().as_secs(), 32 * 86_400 + 7 * 60);
}

#[test]
fn export_describes_the_same_view() {
    let mut registry = feed_registry();
    let file = registry.export(registry.project("feed").unwrap()).unwrap();
    let text = serde_json::to_string(&file).unwrap();
    let definitions = parse_yaml("export.json", &text).unwrap();
    assert_eq!(registry.plan(&definitions, OmittedObjects::Remove).changes, []);
    assert_eq!(
        empty_registry()
            .draft(&definitions, OmittedObjects::Keep)
            .1
            .export(registry.project("feed").unwrap()),
        Some(file)
    );
    let revision = registry.revision.0;
    apply(&mut registry, &with_feature("ratio: [views_1h, dwell_7d]")).unwrap();
    assert!(matches!(rollback(&mut registry, revision), RegistryOutcome::Done { .. }));
}

#[test]
fn version_accepts_features_that_follow_from_what_it_has_kept() {
    let added =
        apply(&mut feed_registry(), &with_feature("aggregate: sum, of: dwell, window: 60m"))
            .unwrap();
    assert!(added[0].contains("int64, sum of dwell in 1h"), "{added:?}");
    let renamed = FEED.replace("name: views_1h,", "name: seen_1h, renamed_from: views_1h,");
    apply(&mut feed_registry(), &renamed.replace("views_1h]", "seen_1h]")).unwrap();
}

#[test]
fn wrong_definitions_say_what_to_change() {
    let with_setting =
        |setting: &str| FEED.replace("    events:", &format!("    {setting}\n    events:"));
    for (file, words) in [
        (with_feature("aggregate: count, window: 119s"), "a window must be 2m to 5y long"),
        (with_feature("aggregate: count, window: 1828d"), "a window must be 2m to 5y long"),
        (with_feature("aggregate: count"), "needs a `window`"),
        (with_feature("aggregate: sum, window: 1h"), "sum needs `of`"),
        (with_feature("aggregate: sum, of: action, window: 1h"), "sum takes numbers"),
        (with_feature("aggregate: sum, of: dwel, window: 1h"), "dwell"),
        (with_feature("aggregate: sum, of: dwell, window: 1h, n: 3"), "does not take `n`"),
        (with_feature("aggregate: last_n, of: dwell, window: 1h"), "needs `n`"),
        (
            with_feature("aggregate: count, window: 1h, where: { dwell: \"3\" }"),
            "whose type is int32",
        ),
        (
            with_feature("aggregate: count, window: 1h, where: { action: [] }"),
            "one or more valid values",
        ),
        (with_feature("aggregate: count, window: 1h, type: int32"), "gets the type int64"),
        (with_feature("aggregate: count, window: 1h, default: x"), "default"),
        (with_feature("ratio: [ctr_1h, views_1h]"), "ctr_1h is not such a feature"),
        (with_feature("ratio: [recent, views_1h]"), "a ratio divides numbers"),
        (with_feature("ratio: [clicks_1h, views_1h], window: 1h"), "either `ratio`"),
        (with_feature("type: int64"), "computes all its features"),
        (with_setting("ttl: 1h"), "its windows decide"),
        (with_setting("remote_reads: cache"), "use `fetch`"),
        (FEED.replace("    events:\n      fields:", "    #"), "add `events`"),
    ] {
        let errors =
            format!("{:?}", parse_yaml("feed.yaml", &file).unwrap_err()).replace("\\\"", "\"");
        assert!(errors.contains(words), "{words:?} is not in {errors}");
    }
    let lists = ["1h", "2h"].map(|window| {
        format!(
            "      - {{ name: last_{window}, aggregate: last_n, of: action, n: 256, window: {window} }}\n"
        )
    });
    check_refused(
        &mut empty_registry(),
        &(FEED.to_owned() + &lists.concat()),
        ErrorReason::InvalidDefinition,
        &["could grow to", "lower `n`"],
    );
    let field_as_key = FEED
        .replace("name: dwell, type", "name: article_id, type")
        .replace("of: dwell", "of: article_id");
    check_refused(
        &mut empty_registry(),
        &field_as_key,
        ErrorReason::InvalidDefinition,
        &["name of a join key"],
    );
}

const SOURCES: &str = "sources:
  - { name: feed_eu, topic: feed, region: eu }
  - { name: feed_us, topic: feed-us, region: us }
  - { name: copy, topic: feed, region: eu }
views:";

fn fed_by(sources: &str) -> String {
    FEED.replace("views:", SOURCES)
        .replace("    events:", &format!("    events:\n      sources: [{sources}]"))
}

fn fed_registry() -> Registry {
    let mut registry = empty_registry();
    apply(&mut registry, &fed_by("feed_eu")).unwrap();
    registry
}

#[test]
fn sources_and_fields_of_records_can_change_unless_events_would_count_twice() {
    let mut registry = fed_registry();
    let corrected =
        fed_by("feed_eu, feed_us").replace("type: int32", "type: int32, field: stats.dwell");
    assert!(apply(&mut registry, &corrected).unwrap()[0].contains("stats.dwell"));
    let exported = registry.export(registry.project("feed").unwrap()).unwrap();
    assert_eq!(registry.plan(&[exported], OmittedObjects::Remove).changes, []);
    apply(&mut registry, &fed_by("feed_us")).unwrap();
    let invalid = ErrorReason::InvalidDefinition;
    check_refused(&mut registry, &fed_by("copy"), invalid, &["would count those records again"]);
    check_refused(&mut registry, &fed_by("feed_ap"), invalid, &["does not exist"]);
    let detached = fed_by("feed_us").replace("feed_eu, topic: feed,", "feed_eu, topic: other,");
    check_refused(&mut registry, &detached, ErrorReason::IncompatibleChange, &["by their offsets"]);
    apply(&mut registry, &fed_by("feed_eu")).unwrap();
    for (from, to, words) in [
        ("feed_eu, topic: feed,", "feed_eu, topic: mirror,", "by their offsets"),
        ("feed_eu, topic: feed,", "feed_eu, topic: feed, start: latest,", "by their offsets"),
        ("feed_eu, topic: feed, region: eu", "feed_eu, topic: feed, region: us", "evacuate"),
        (
            "    events:",
            "    events:\n      keys: { article_id: id }",
            "`events.keys` cannot change",
        ),
        (
            "    events:",
            "    events:\n      since: 2030-01-01T00:00:00Z",
            "`events.since` cannot change",
        ),
    ] {
        check_refused(
            &mut registry,
            &fed_by("feed_eu").replace(from, to),
            ErrorReason::IncompatibleChange,
            &[words],
        );
    }
    let eu = registry.region("eu").unwrap().id;
    Arc::make_mut(registry.regions.get_mut(&eu).unwrap()).state = RegionState::Evacuated;
    apply(&mut registry, &fed_by("feed_eu").replacen("region: eu", "region: us", 1)).unwrap();
}

#[test]
fn view_joins_a_source_that_is_being_read_only_from_a_stated_time() {
    let with_row_set = |settings: &str, feature: &str| {
        let view = format!(
            "  - {{ name: other, entity: article, {settings}, features: [{{ name: n, {feature} }}] }}"
        );
        fed_by("feed_eu") + &view
    };
    let count = "aggregate: count, window: 1h";
    let invalid = ErrorReason::InvalidDefinition;
    let joining = with_row_set("events: { sources: [feed_eu] }", count);
    check_refused(&mut fed_registry(), &joining, invalid, &["is being read", "events.since"]);
    let rows = with_row_set("from: { source: feed_eu }", "type: int64");
    check_refused(&mut fed_registry(), &rows, invalid, &["both rows and events"]);
    apply(&mut empty_registry(), &joining).unwrap();
    apply(&mut fed_registry(), &with_row_set("events: { sources: [copy] }", count)).unwrap();
    apply(
        &mut fed_registry(),
        &joining.replace("[feed_eu] }", "[feed_eu], since: 2030-01-01T00:00:00Z }"),
    )
    .unwrap();
}

#[test]
fn rollback_brings_back_a_removed_view_with_its_source() {
    let mut registry = fed_registry();
    let revision = registry.revision.0;
    let file = fed_by("feed_eu");
    apply_with(&mut registry, file.split_once("views:").unwrap().0, true).unwrap();
    assert!(matches!(rollback(&mut registry, revision), RegistryOutcome::Done { .. }));
    assert_eq!(registry.views.values().flat_map(|view| view.sources()).count(), 1);
}
