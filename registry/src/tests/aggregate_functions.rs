//! Sketches, decayed totals, comparisons in filters, and long windows.

use super::{apply, check_refused, empty_registry};
use crate::{OmittedObjects, Registry, parse_yaml, testing::catalog_in_format};
use proto::{
    format::ClusterFormat,
    reason::ErrorReason::{IncompatibleChange, InvalidDefinition},
};

const VIEW: &str = "
project: news
entities: [{ name: user, keys: [{ name: user_id, type: int64 }] }]
views:
  - name: engagement
    entity: user
    events:
      fields:
        - { name: device, type: string }
        - { name: dwell, type: float64 }
        - { name: words, type: int32 }
        - { name: liked, type: bool }
    features:
      - { name: total, aggregate: count, window: 1h }
";

const VIEW_OF_TWO_SOURCES: &str = "
project: news
entities: [{ name: user, keys: [{ name: user_id, type: int64 }] }]
sources:
  - { name: feed_eu, topic: feed_eu, region: eu }
  - { name: feed_us, topic: feed_us, region: us }
streams:
  - name: activity
    sources: [feed_eu, feed_us]
    history: 2y
    fields:
      - { name: user_id, type: int64 }
      - { name: category, type: string }
      - { name: dwell, type: float64 }
      - { name: device, type: string, erase_with: user }
views:
  - name: engagement
    entity: user
    stream: activity
    features:
      - { name: devices_24h, aggregate: count_distinct, of: device, window: 24h, n: 32 }
      - { name: topics, aggregate: last_distinct, of: category, window: 90d, n: 10 }
      - { name: dwell_spread, aggregate: stddev, of: dwell, window: 30d }
      - { name: dwell_p90, aggregate: percentile, of: dwell, p: 0.9, window: 30d }
      - name: long_reads
        aggregate: count
        window: 60d
        half_life: 7d
        where: { dwell: { '>=': 30 } }
";

/// Each feature with its description in a plan.
const FEATURES: [(&str, &str); 11] = [
    ("count_distinct, of: device, window: 24h, n: 32", "int64, count_distinct (32) of device"),
    ("last_distinct, of: device, window: 90d, n: 10", "list<string>, last_distinct (10)"),
    ("stddev, of: dwell, window: 30d", "float64, stddev of dwell in 30d"),
    ("percentile, of: words, p: 0.9, window: 30d", "float64, percentile (0.9) of words"),
    ("count, window: 60d, half_life: 7d", "float64, count in 60d with a half-life of 7d"),
    ("sum, of: liked, window: 1h", "int64, sum of liked"),
    ("count, window: 1825d", "int64, count in 1825d"),
    ("count, window: 1h, where: { dwell: 30 }", "where dwell is 30"),
    ("count, window: 1h, where: { device: null }", "where device is null"),
    ("count, window: 1h, where: { device: { '!=': null } }", "where device is not null"),
    ("count, window: 1h, where: { dwell: { '<': 9.5, '>=': 3 } }", "dwell >= 3 and dwell < 9.5"),
];

fn with_features(features: &[impl AsRef<str>]) -> String {
    let mut yaml = VIEW.to_owned();
    for (index, feature) in features.iter().enumerate() {
        yaml += &format!("      - {{ name: new_{index}, aggregate: {} }}\n", feature.as_ref());
    }
    yaml
}

fn registry_with(yaml: &str) -> Registry {
    let mut registry = empty_registry();
    apply(&mut registry, yaml).unwrap();
    registry
}

#[test]
fn each_feature_can_join_an_existing_view() {
    for (feature, description) in FEATURES {
        let yaml = with_features(&[feature]);
        let changes = apply(&mut registry_with(VIEW), &yaml).unwrap();
        assert!(changes.iter().any(|change| change.contains(description)), "{changes:?}");
    }
}

#[test]
fn export_keeps_comparisons_nulls_and_parameters() {
    let registry = registry_with(&with_features(&FEATURES.map(|(feature, _)| feature)));
    let file = registry.export(registry.project("news").unwrap()).unwrap();
    for text in [serde_json::to_string(&file).unwrap(), serde_saphyr::to_string(&file).unwrap()] {
        let definitions = parse_yaml("export.yaml", &text).unwrap();
        assert_eq!(registry.plan(&definitions, OmittedObjects::Remove).changes, []);
    }
}

#[test]
fn view_has_space_for_four_windows_of_each_function() {
    let mut features = Vec::new();
    for window in ["1h", "24h", "7d", "30d"] {
        let functions = [
            "count_distinct, of: device, n: 100",
            "last_distinct, of: device, n: 10",
            "stddev, of: dwell",
            "percentile, of: dwell, p: 0.5",
            "percentile, of: dwell, p: 0.99",
            "avg, of: dwell, half_life: 6h",
        ];
        features.extend(functions.map(|function| format!("{function}, window: {window}")));
    }
    let mut registry = registry_with(&with_features(&features));
    features.push("percentile, of: words, p: 0.5, window: 30d".to_owned());
    let words = ["percentiles and distinct counts", "a view of their own", "about four"];
    check_refused(&mut registry, &with_features(&features), InvalidDefinition, &words);
}

#[test]
fn row_must_have_space_for_all_regions_and_sources_and_for_a_build() {
    let mut yaml = VIEW_OF_TWO_SOURCES.to_owned();
    let catalog = catalog_in_format(ClusterFormat::EVENT_STREAMS, &["eu", "us", "ap"], &yaml);
    let mut registry = catalog.registry().clone();
    apply(&mut registry, &yaml).unwrap();
    // Each partial aggregate can then take about 107 KiB, so eight of them would fit, but not nine.
    for window in ["2d", "3d", "4d"] {
        let feature = format!("aggregate: count_distinct, of: device, n: 850, window: {window}");
        yaml += &format!("      - {{ name: devices_{window}, {feature} }}\n");
    }
    check_refused(&mut registry, &yaml, InvalidDefinition, &["its regions and sources"]);
}

#[test]
fn half_life_can_be_corrected_but_not_removed_from_a_count() {
    let yaml = with_features(&["count, window: 60d, half_life: 7d"]);
    let mut registry = registry_with(&yaml);
    let changes = apply(&mut registry, &yaml.replace("7d", "3d")).unwrap();
    assert!(changes.iter().any(|change| change.contains("half-life of 3d")), "{changes:?}");
    check_refused(&mut registry, &yaml.replace(", half_life: 7d", ""), IncompatibleChange, &[]);
}

#[test]
fn wrong_parameters_and_filters_say_what_to_change() {
    for (feature, words) in [
        ("count_distinct, of: device", "needs `n`, from 1 to 1000"),
        ("percentile, of: dwell, p: 90", "needs `p`, from 0 to 1"),
        ("stddev, of: device", "stddev takes numbers"),
        ("max, of: dwell, half_life: 1d", "max does not take `half_life`"),
        ("count, half_life: 1h", "at most 400 half-lives"),
        ("count, where: { device: { '<': m } }", "whose type is string"),
        ("count, where: { words: { '<': 1.5 } }", "whose type is int32"),
        ("count, where: { words: { '<': [1, 2] } }", "take one number"),
        ("count, where: { words: { '<': null } }", "take one number"),
        ("count, where: { words: { '>': 10, '<': 5 } }", "no event can meet"),
        ("count, where: { words: { '>': 4, '<': 5 } }", "words > 4 and words < 5"),
        ("count, where: { dwell: { '>': -0.0, '<=': 0 } }", "no event can meet"),
        ("count, where: { dwell: { '=': [1, 2], '>': 2 } }", "no event can meet"),
        ("count, where: { words: { '>': 2147483647 } }", "no event can meet"),
        ("count, where: { words: { '>=': 1, '<=': 2, '!=': [2, 1] } }", "no event can meet"),
        ("count, where: { device: { '=': tv, '!=': tv } }", "no event can meet"),
        ("count, where: { liked: { '!=': [true, false] } }", "no event can meet"),
        ("count, where: { device: != tv }", "an unquoted != as a tag"),
        ("count, where: { device: { != : tv } }", "an unquoted != as a tag"),
        ("count, where: { device: ! tv }", "an unquoted ! as a tag"),
        ("count, where: { device: !tv }", "an unquoted !tv as a tag"),
        ("count, where: { words: '>= 10' }", "words: { \">=\": 10 }"),
        ("count, where: { words: {} }", "one or more valid values"),
        ("count, where: { words: { '=>': 1 } }", "the comparisons"),
        ("count, where: 'words > 5'", "where maps fields to conditions"),
        ("median, of: dwell", "add p: 0.5"),
    ] {
        let yaml = with_features(&[format!("{feature}, window: 30d")]);
        let error = parse_yaml("news.yaml", &yaml).unwrap_err().to_string();
        assert!(error.contains(words), "{words:?} is not in {error}");
    }
}

#[test]
fn range_with_one_value_is_accepted() {
    registry_with(&with_features(&[
        "count, window: 1h, where: { words: { '>': 4, '<': 6 } }",
        "count, window: 1h, where: { words: { '>=': 1, '<=': 2, '!=': 1 } }",
        "count, window: 1h, where: { liked: { '!=': false } }",
        "count, window: 1h, where: { dwell: { '>': -5, '<': -4 } }",
        "count, window: 1h, where: { dwell: { '>=': 0, '<=': -0.0 } }",
        "count, window: 1h, where: { dwell: { '=': [1, 3], '>': 2 } }",
    ]));
}

#[test]
fn comparison_inside_a_text_is_refused_unless_the_view_already_has_it() {
    let earlier = registry_with(VIEW);
    let with_condition = |condition: &str| {
        let feature = format!("count, window: 1h, where: {{ device: {condition} }}");
        registry_with(&with_features(&[feature]))
    };
    let mistaken = with_condition("'!= tv'");
    let refusals = mistaken.refuse_likely_mistakes(&earlier);
    assert!(refusals[0].message.contains(r#"device: { "!=": "tv" }"#), "{refusals:?}");
    assert_eq!(mistaken.refuse_likely_mistakes(&mistaken), []);
    let refusals = with_condition("IS NOT NULL").refuse_likely_mistakes(&earlier);
    assert!(refusals[0].message.contains(r#"device: { "!=": null }"#), "{refusals:?}");
    for condition in ["['!= tv']", "'!='", "'>50K'", "is not known", "!!str 5"] {
        assert_eq!(with_condition(condition).refuse_likely_mistakes(&earlier), []);
    }
}
