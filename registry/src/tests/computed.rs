//! Tests of services with inputs, computed features, keys from features and vectors in the request.

use super::*;
use crate::{
    Catalog, ObjectPositions,
    catalog::{CatalogColumn, CatalogService},
};
use proto::state_machine::StateMachine as _;
use std::sync::Arc;

const VIEWS: &str = "project: news
entities:
  - { name: user, keys: [{ name: user_id, type: int64 }] }
  - { name: article, keys: [{ name: url, type: string }] }
views:
  - name: profile
    entity: user
    features: [{ name: age, type: int64 }, { name: friend, type: int64 }]
  - name: content
    entity: article
    features:
      - { name: words, type: int32 }
      - { name: author, type: int64 }
      - { name: readers, type: list<int64> }
      - { name: topic, type: string, categories: [art] }
      - { name: embedding, type: 'vector<float32, 2>' }
";
const FEED: &str = "services:
  - name: feed
    features:
      - profile:age
      - { features: 'profile:age', as: author, keys: { user_id: 'content:author' } }
    inputs: ['content:*', 'profile:age', 'request:query']
    request: [{ name: query, type: 'vector<float32, 2>' }, { name: slot, type: int32 }]
    computed:
      - { name: score, expression: 'dot(query, content:embedding)', default: 0 }
      - { name: is_home, expression: 'url = \"a b\" and content:words > 9' }
";

fn news() -> String {
    [VIEWS, FEED].concat()
}

fn with_service(settings: &str) -> String {
    format!("{VIEWS}services: [{{ name: other, {settings} }}]")
}

fn role(name: &str, key: &str) -> String {
    format!("{{ features: 'profile:*', as: {name}, keys: {{ user_id: '{key}' }} }}")
}

fn registry_with(yaml: &str) -> Registry {
    let mut registry = empty_registry();
    apply(&mut registry, yaml).unwrap();
    registry
}

fn to_catalog(registry: &Registry) -> Catalog {
    Catalog::from_registry(registry, &Catalog::default())
}

fn find_feed(catalog: &Catalog) -> &CatalogService {
    catalog.project("news").unwrap().service("feed").unwrap()
}

fn list_labels(columns: &[CatalogColumn]) -> String {
    columns.iter().map(|column| &*column.label).collect::<Vec<_>>().join(" ")
}

/// What a model depends on: the names, types and categories of all that the service reads.
fn describe_feed(registry: &Registry) -> Vec<String> {
    let catalog = to_catalog(registry);
    let describe = |column: &CatalogColumn| {
        format!("{} {} {:?}", column.label, column.ty, column.categories())
    };
    find_feed(&catalog).read_columns().map(describe).collect()
}

#[test]
fn catalog_hides_inputs_and_returns_computed_features_last() {
    let catalog = to_catalog(&registry_with(&news()));
    let CatalogService { columns, inputs, .. } = find_feed(&catalog);
    assert_eq!(
        list_labels(columns),
        "profile:age author:age request:slot computed:score computed:is_home"
    );
    assert_eq!(
        list_labels(inputs),
        "content:words content:author content:readers content:topic content:embedding request:query"
    );
    let keys = columns[1].source.feature_keys().unwrap();
    assert_eq!((keys.labels[0].as_deref(), keys.round), (Some("content:author"), 1));
    assert!(columns[1].source.keys().is_empty());
    assert!(!columns[2].source.is_same_read(&inputs[5].source));
    assert!(columns[3].source.is_same_read(&columns[4].source));
}

#[test]
fn plan_shows_each_computed_feature_with_its_type() {
    let changes = apply(&mut registry_with(VIEWS), &news()).unwrap();
    for line in [
        "key user_id of author (from content:author)",
        "computed:score (float64, dot(query, content:embedding), default 0)",
    ] {
        assert!(changes.contains(&format!("create service feed: {line}")), "{changes:?}");
    }
}

#[test]
fn refusal_of_a_computed_feature_leads_to_its_line() {
    let line = news().lines().position(|line| line.contains("name: score")).unwrap() + 1;
    for (from, to, message) in [
        ("content:embedding", "content:embeddings", "^"),
        ("default: 0", "default: high", "the expression's type, float64"),
        ("default: 0", "default: -.inf", "the default must be finite"),
        ("default: 0", "default: .nan", "the default must be finite"),
        ("default: 0", "categories: [a]", "only a string feature"),
    ] {
        let yaml = news().replace(from, to);
        let refusal = apply(&mut empty_registry(), &yaml).unwrap_err().remove(0);
        assert!(refusal.message.contains(message), "{refusal:?}");
        let positions = ObjectPositions::new([("news.yaml", yaml.as_str())]);
        assert_eq!(positions.find(&refusal.field).unwrap().line, line as u64);
    }
}

#[test]
fn keys_that_cannot_be_read_are_refused_with_advice() {
    let registry = &mut registry_with(VIEWS);
    let define = |roles: &str| {
        with_service(&format!(
            "inputs: ['content:*', {roles}], computed: [{{ name: one, expression: '1' }}]"
        ))
    };
    let chain = [role("a", "content:author"), role("b", "a:friend"), role("c", "b:friend")];
    for (roles, message) in [
        (role("a", "a:friend"), "cycle (a → a)"),
        ([role("a", "b:friend"), role("b", "a:friend")].join(", "), "cycle (a → b → a)"),
        (chain.join(", "), "role c ends a chain of more than 3 views"),
        (role("a", "content:words"), "is int32 and the key is int64"),
        (role("a", "content:readers"), "a list cannot be a key"),
        (role("a", "computed:on"), "does not compute that feature; did you mean"),
        (role("a", "request:buyer"), "write keys: { user_id: buyer }"),
        (role("a", "profile:friend"), "add it to inputs"),
        (role("a", "url"), "url is string for content, but int64 for a"),
        (role("computed", "buyer"), "would look like a computed feature"),
    ] {
        check_refused(registry, &define(&roles), ErrorReason::InvalidDefinition, &[message]);
    }
    apply(registry, &define(&chain[..2].join(", "))).unwrap();
}

#[test]
fn only_the_layout_and_description_of_a_computed_feature_can_change() {
    let registry = &mut registry_with(&news());
    for (from, to, message) in [
        ("dot(", "cosine(", "expression of computed:score"),
        ("\"a b\"", "\"ab\"", "expression of computed:is_home"),
        ("default: 0", "default: 1", "default of computed:score"),
        (", default: 0", "", "default of computed:score"),
        ("is_home", "home", "list of computed features"),
        ("'profile:age', 'request", "'profile:*', 'request", "adds profile:friend"),
        (", 'request:query'", "", "request features in the inputs"),
        ("'content:author'", "'profile:age'", "changes author:age"),
    ] {
        let changed = news().replace(from, to);
        check_refused(registry, &changed, ErrorReason::IncompatibleChange, &[message]);
    }
    assert!(apply(registry, &news().replace("default: 0", "default: 0.0")).unwrap().is_empty());
    let edited = news().replace("dot(", "dot( ").replace("default:", "description: fit, default:");
    assert_eq!(apply(registry, &edited).unwrap().len(), 2);
    assert!(apply(registry, &edited).unwrap().is_empty());
}

#[test]
fn inputs_keep_their_names_types_and_categories_through_an_export_and_a_rollback() {
    let registry = &mut registry_with(&news());
    let original = describe_feed(registry);
    let views = VIEWS
        .replace("name: words, type: int32", "name: size, renamed_from: words, type: int64")
        .replace("[art]", "[art, sport]")
        + "      - { name: added, type: bool }\n";
    apply(registry, &[views.as_str(), FEED].concat()).unwrap();
    assert_eq!(describe_feed(registry), original);
    assert_eq!(Registry::from_entries(&registry.entries()).unwrap(), *registry);

    let exported = registry.export(registry.project("news").unwrap()).unwrap();
    let exported = serde_json::to_string(&exported).unwrap();
    assert_eq!(describe_feed(&registry_with(&exported)), original);
    assert!(apply(registry, &exported).unwrap().is_empty());

    let before_removal = registry.revision;
    apply_with(registry, &views, true).unwrap();
    rollback(registry, before_removal.0);
    assert_eq!(describe_feed(registry), original);
}

#[test]
fn inputs_count_as_readers_and_can_switch_to_another_version() {
    let registry = &mut registry_with(&news());
    let readers = |registry: &Registry, version| {
        let view = registry.view(registry.project("news").unwrap(), "content", Some(version));
        registry.readers(view.unwrap().id)
    };
    let second = news().replace("entity: article", "entity: article\n    version: 2");
    apply_with(registry, &second, true).unwrap();
    assert_eq!(readers(registry, 1), ["feed"]);
    assert!(to_catalog(registry).project("news").unwrap().view_to_change("content").is_err());

    let before_switch = registry.revision;
    apply(registry, &second.replace("content:*", "content@2:*")).unwrap();
    assert_eq!(readers(registry, 2), ["feed"]);
    rollback(registry, before_switch.0);
    assert_eq!(readers(registry, 1), ["feed"]);

    let without_url = news()
        .replace("entity: article", "entity: user\n    version: 3")
        .replace("content:*", "content@3:*");
    check_refused(registry, &without_url, ErrorReason::InvalidDefinition, &["computed:is_home"]);
}

#[test]
fn catalog_compiles_a_service_once_and_survives_one_that_does_not_compile() {
    let registry = &mut registry_with(&news());
    let first = to_catalog(registry);
    apply(registry, &with_service("features: ['profile:*']")).unwrap();
    let second = Catalog::from_registry(registry, &first);
    let [old, new] = [&first, &second].map(|catalog| find_feed(catalog).program.clone().unwrap());
    assert!(Arc::ptr_eq(&old, &new));

    let service = registry.services.values_mut().next().unwrap();
    Arc::make_mut(service).computed[0].expression.push('(');
    let third = Catalog::from_registry(registry, &second);
    let project = third.project("news").unwrap();
    assert!(project.service("feed").unwrap_err().message.contains("computed:score"));
    assert!(project.service("other").is_ok());
}

#[test]
fn computed_key_follows_the_round_of_its_inputs_and_needs_the_type_of_the_key() {
    let define = |expression: &str| {
        let roles = [role("a", "content:author"), role("b", "computed:key")].join(", ");
        with_service(&format!(
            "inputs: ['content:*', {roles}], computed: [{{ name: key, expression: '{expression}' }}]"
        ))
    };
    let registry = &mut registry_with(VIEWS);
    for (expression, message) in
        [("b:friend", "cycle (b → b)"), ("a:friend / 2", "is float64 and the key is int64")]
    {
        check_refused(registry, &define(expression), ErrorReason::InvalidDefinition, &[message]);
    }
    for (expression, round) in [("7", 1), ("content:author", 1), ("coalesce(a:friend, 0)", 2)] {
        let mut registry = registry.clone();
        registry.format = ClusterFormat::SAFE_DEFAULTS;
        apply(&mut registry, &define(expression)).unwrap();
        let service = registry.services.values().last().unwrap();
        assert_eq!(registry.assign_rounds(service).unwrap()["b"], round, "{expression}");
    }
}
