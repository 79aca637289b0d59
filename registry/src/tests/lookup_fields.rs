//! Fields that are features of other views.

use super::{apply, apply_with, check_refused, registry_in_format};
use crate::{Registry, parse_yaml, state::View};
use proto::{
    format::ClusterFormat,
    reason::ErrorReason::{IncompatibleChange, InvalidDefinition},
    state_machine::StateMachine as _,
};

const SHOP: &str = r#"
project: shop
entities:
  - { name: customer, keys: [{ name: customer_id, type: int64 }] }
  - { name: article, keys: [{ name: article_id, type: int64 }] }
streams:
  - name: purchases
    fields:
      - { name: customer_id, type: int64 }
      - { name: article_id, type: int64 }
      - { name: step, expression: "value - previous" }
      - { name: previous, lookup: "recent:last_value" }
      - { name: value, expression: "quantity * 2" }
      - { name: quantity, type: int64 }
      - { name: department, lookup: "catalog:department" }
      - { name: previous_article, lookup: "recent:last_article" }
views:
  - name: catalog
    entity: article
    features: [{ name: department, type: string }, { name: tags, type: "list<string>" }, { name: stock, type: int32 }]
  - name: recent
    entity: customer
    stream: purchases
    features:
      - { name: last_value, aggregate: last, of: value, window: 1d }
      - { name: last_article, aggregate: last, of: article_id, window: 1d }
      - { name: last_department, aggregate: last, of: department, window: 1d }
      - { name: mean_step, aggregate: avg, of: step, window: 1d }
      - { name: count, aggregate: count, window: 1d, where: { previous: { ">": 0 } } }
"#;

fn new_registry() -> Registry {
    registry_in_format(ClusterFormat::SAFE_DEFAULTS)
}

fn shop() -> Registry {
    let mut registry = new_registry();
    apply(&mut registry, SHOP).unwrap();
    registry
}

fn find<'a>(registry: &'a Registry, name: &str) -> &'a View {
    registry.views.values().find(|view| view.name.as_str() == name).unwrap()
}

fn describe_lookups(registry: &Registry) -> Vec<String> {
    let fields = find(registry, "purchases").events().unwrap().lookup_fields();
    fields.map(|(_, field, lookup)| format!("{lookup} {}", field.ty.as_str())).collect()
}

#[test]
fn field_gets_the_type_of_its_feature_and_keeps_its_version() {
    let mut registry = shop();
    let expected = [
        "recent@1:last_value float64",
        "catalog@1:department string",
        "recent@1:last_article int64",
    ];
    assert_eq!(describe_lookups(&registry), expected);
    assert_eq!(Registry::from_entries(&registry.entries()).unwrap(), registry);

    let second = "  - { name: catalog, version: 2, entity: article, features: [{ name: department, type: string }] }";
    apply(&mut registry, &format!("{SHOP}{second}")).unwrap();
    assert_eq!(describe_lookups(&registry), expected);
    apply(&mut registry, &SHOP.replace("catalog:department", "catalog@2:department")).unwrap();
    assert_eq!(describe_lookups(&registry)[1], "catalog@2:department string");
}

#[test]
fn mistakes_are_refused_with_their_cause() {
    for (old, new, words) in [
        ("catalog:department", "catalg:department", &["field department of stream", "catalog"][..]),
        ("catalog:department", "catalog:departmen", &["has no feature departmen"]),
        ("catalog:department", "catalog:tags", &["cannot be a list"]),
        ("department, lookup", "department, type: int64, lookup", &["is string; remove `type`"]),
        (
            "department, lookup",
            "department, erase_with: customer, lookup",
            &["remove `erase_with`"],
        ),
        ("catalog:department\"", "catalog:department\", keys: { id: quantity }", &["no join key"]),
        (
            "catalog:department\"",
            "catalog:department\", keys: { article_id: previous_article }",
            &["only fields that writers send"],
        ),
        ("recent:last_value", "recent:mean_step", &["previous → step → previous"]),
        (
            "last, of: value, window: 1d",
            "last, of: value, window: 1d, where: { step: 1 }",
            &["cycle"],
        ),
        ("recent:last_article", "recent:count", &["no load could fill both"]),
        ("recent:last_article", "recent:last_department", &["a value of any article"]),
        ("    fields:", "    event_id: department\n    fields:", &["must send the id"]),
    ] {
        check_refused(&mut new_registry(), &SHOP.replace(old, new), InvalidDefinition, words);
    }
    for (old, new) in [
        ("catalog:department", "catalog:*"),
        ("department, lookup", "department, expression: quantity, lookup"),
    ] {
        assert!(parse_yaml("shop.yaml", &SHOP.replace(old, new)).is_err(), "{new}");
    }
    assert!(apply(&mut registry_in_format(ClusterFormat::EVENT_STREAMS), SHOP).is_err());
}

#[test]
fn view_stays_as_it_is_until_no_field_reads_it() {
    let with_stock =
        SHOP.replace("views:", "      - { name: stock, lookup: \"catalog:stock\" }\nviews:");
    let mut registry = new_registry();
    apply(&mut registry, &with_stock).unwrap();
    let widened = with_stock.replace("stock, type: int32", "stock, type: int64");
    check_refused(&mut registry, &widened, IncompatibleChange, &["cannot become int64"]);

    let (start, end) =
        (SHOP.find("  - name: catalog").unwrap(), SHOP.find("  - name: recent").unwrap());
    let without_view = [&SHOP[..start], &SHOP[end..]].concat();
    let refusals = apply_with(&mut shop(), &without_view, true).unwrap_err();
    assert!(refusals[0].message.contains("cannot be removed"), "{refusals:?}");
    let sent = without_view.replace("lookup: \"catalog:department\"", "type: string");
    check_refused(&mut shop(), &sent, IncompatibleChange, &["needs the `erase_with`"]);
    let erased =
        sent.replace("department, type: string", "department, type: string, erase_with: article");
    apply_with(&mut shop(), &erased, true).unwrap();
}

#[test]
fn erasure_reaches_looked_up_values_and_keys() {
    let registry = shop();
    let rules = registry.erasure_rules(find(&registry, "purchases"));
    let mut blanked: Vec<(_, Vec<_>)> = rules
        .iter()
        .map(|rule| (rule.label.as_str(), rule.blanked_fields.iter().map(|id| id.0).collect()))
        .collect();
    // The only view of a stream also has a rule for its deletions.
    blanked.dedup();
    let expected = [
        ("customer", vec![0, 3, 7]),
        ("article", vec![1, 6]),
        ("article(previous_article)", vec![7]),
    ];
    assert_eq!(blanked, expected);
}

#[test]
fn exported_definitions_change_nothing_and_show_the_lineage() {
    let registry = shop();
    let stream = registry.stream_definition(find(&registry, "purchases")).unwrap();
    let file = serde_json::json!({ "project": "shop", "streams": [stream] });
    assert_eq!(apply(&mut shop(), &file.to_string()).unwrap(), Vec::<String>::new());

    let view = registry.view_definition(find(&registry, "recent"));
    let fields = stream.trace_fields(&view, ["customer_id"], &view.features[3..4]);
    let expected = [
        "step = value - previous",
        "previous is recent@1:last_value of customer_id",
        "value = quantity * 2",
    ];
    assert_eq!(fields.iter().map(ToString::to_string).collect::<Vec<_>>(), expected);
}

#[test]
fn wrong_lookup_causes_no_further_errors() {
    let service = "services: [{ name: model, features: ['recent:count'] }]";
    let wrong = SHOP.replace("catalog:department", "catalog:size") + service;
    assert_eq!(apply(&mut new_registry(), &wrong).unwrap_err().len(), 1);
}
