//! Expression fields, and join keys that come from fields with other names.

use super::{apply, apply_with, check_refused, registry_in_format};
use crate::{Catalog, Registry, parse_yaml, state::View, stream::ErasureRule};
use proto::{
    format::ClusterFormat,
    id::FeatureId,
    reason::ErrorReason::{IncompatibleChange, InvalidDefinition},
    state_machine::StateMachine as _,
};

const BANK: &str = r#"
project: bank
entities:
  - { name: account, keys: [{ name: account_id, type: int64 }] }
streams:
  - name: transfers
    fields:
      - { name: payer, type: int64 }
      - { name: total, expression: "amount + fee" }
      - { name: payee, type: int64 }
      - { name: amount, type: float64 }
      - { name: fee, type: float64, erase_with: account, keys: { account_id: payer } }
      - { name: is_large, expression: "total > 100" }
views:
  - name: sent
    entity: account
    stream: transfers
    keys: { account_id: payer }
    features:
      - { name: count, aggregate: count, window: 1d }
      - { name: large, aggregate: count, window: 1d, where: { is_large: true } }
  - name: received
    entity: account
    stream: transfers
    keys: { account_id: payee }
    features: [{ name: last_amount, aggregate: last, of: amount, window: 1d }]
"#;

fn new_registry() -> Registry {
    registry_in_format(ClusterFormat::SAFE_DEFAULTS)
}

fn bank() -> Registry {
    let mut registry = new_registry();
    apply(&mut registry, BANK).unwrap();
    registry
}

fn find<'a>(registry: &'a Registry, name: &str) -> &'a View {
    registry.views.values().find(|view| view.name.as_str() == name).unwrap()
}

fn is_being_built(registry: &Registry, name: &str) -> bool {
    registry.generations[&find(registry, name).id].running_build().is_some()
}

fn describe(rules: &[ErasureRule]) -> Vec<(&str, Vec<u16>)> {
    let list_blanked = |rule: &ErasureRule| rule.blanked_fields.iter().map(|id| id.0).collect();
    rules.iter().map(|rule| (rule.label.as_str(), list_blanked(rule))).collect()
}

#[test]
fn mistakes_are_refused_with_their_cause() {
    for (old, new, words) in [
        ("amount + fee", "amount + fees", &["field total of stream transfers", "`fee`?"][..]),
        ("amount + fee", "is_large", &["total → is_large → total"]),
        ("amount + fee", "hour(now())", &["cannot use `now()`"]),
        ("name: total,", "name: total, type: int64,", &["gives float64"]),
        ("    fields:", "    event_id: total\n    fields:", &["must send the id"]),
        ("{ account_id: payee }", "{ payee: account_id }", &["write the join key first"]),
        ("{ account_id: payee }", "{ account_id: amount }", &["its field amount is float64"]),
        ("{ account_id: payee }", "{ account_id: paye }", &["no field \"paye\""]),
        (", keys: { account_id: payer } }", " }", &["fee is erased with account", "`keys`"]),
        ("payer, type: int64", "payer, expression: payee", &["must be a field that writers send"]),
    ] {
        check_refused(&mut new_registry(), &BANK.replace(old, new), InvalidDefinition, words);
    }
    for (old, new) in [
        ("name: total,", "name: total, checks: { min: 0 },"),
        ("name: payee, type: int64", "name: payee"),
        ("name: payee,", "name: payee, keys: { account_id: payer },"),
    ] {
        assert!(parse_yaml("bank.yaml", &BANK.replace(old, new)).is_err(), "{new}");
    }
    assert!(apply(&mut registry_in_format(ClusterFormat::EVENT_STREAMS), BANK).is_err());
}

#[test]
fn kind_and_type_of_a_field_and_the_keys_of_a_view_are_fixed() {
    for (old, new, words) in [
        ("amount + fee", "int(amount)", "the new expression gives int64"),
        ("expression: \"amount + fee\"", "type: float64", "needs its `expression`"),
        ("amount, type: float64", "amount, expression: fee", "cannot get an `expression`"),
        ("{ account_id: payee }", "{ account_id: payer }", "`keys` cannot change"),
    ] {
        check_refused(&mut bank(), &BANK.replace(old, new), IncompatibleChange, &[words]);
    }
}

#[test]
fn new_functions_of_a_service_wait_for_the_upgrade() {
    let service = "
project: bank
services: [{ name: clock, computed: [{ name: hour, expression: \"hour(now(), 'Asia/Tokyo')\" }] }]";
    let mut registry = registry_in_format(ClusterFormat::EVENT_STREAMS);
    check_refused(&mut registry, service, IncompatibleChange, &["upgrade finalize"]);
    apply(&mut new_registry(), service).unwrap();
}

#[test]
fn correction_builds_only_the_views_that_read_the_field() {
    let mut registry = bank();
    let respelled = apply(&mut registry, &BANK.replace("amount + fee", "(amount+fee)"));
    assert_eq!(respelled.unwrap(), Vec::<String>::new());

    let changes = apply(&mut registry, &BANK.replace("amount + fee", "amount - fee")).unwrap();
    let features: Vec<_> = changes.iter().filter(|change| change.contains("feature ")).collect();
    assert!(matches!(features[..], [change] if change.contains("sent@1:large")), "{changes:?}");
    assert_eq!(["sent", "received"].map(|name| is_being_built(&registry, name)), [true, false]);
    assert_eq!(Registry::from_entries(&registry.entries()).unwrap(), registry);

    let catalog = Catalog::from_registry(&registry, &Catalog::default());
    let generations = catalog.generations_fed_by(find(&registry, "transfers").id);
    let texts: Vec<_> = generations
        .filter(|view| view.definition.name.as_str() == "sent")
        .map(|view| view.feed().unwrap().build.expressions[&FeatureId(1)].as_str())
        .collect();
    assert_eq!(texts, ["amount - fee", "amount + fee"]);

    apply(&mut registry, BANK).unwrap();
    assert!(!is_being_built(&registry, "sent"), "the served generation fits again");
}

#[test]
fn erasure_reaches_both_fields_of_an_account_even_after_their_views_are_removed() {
    let mut registry = bank();
    let expected = [("account(payee)", vec![2]), ("account(payer)", vec![0, 4])];
    assert_eq!(describe(&registry.erasure_rules(find(&registry, "transfers"))), expected);
    let (without_views, _) = BANK.split_once("views:").unwrap();
    apply_with(&mut registry, without_views, true).unwrap();
    assert_eq!(describe(&registry.erasure_rules(find(&registry, "transfers"))), expected);
}

#[test]
fn view_needs_a_build_if_it_reads_what_the_other_party_loses() {
    for (field, expected) in [("amount", 0), ("payer", 1), ("total", 1), ("payee", 0)] {
        let mut registry = new_registry();
        apply(&mut registry, &BANK.replace("of: amount", &format!("of: {field}"))).unwrap();
        let rules = registry.erasure_rules_needing_build(find(&registry, "received"));
        assert_eq!(rules.len(), expected, "{field}");
    }
}

#[test]
fn exported_definitions_change_nothing() {
    let registry = bank();
    let stream = registry.stream_definition(find(&registry, "transfers")).unwrap();
    let views = ["sent", "received"].map(|name| registry.view_definition(find(&registry, name)));
    let file = serde_json::json!({ "project": "bank", "streams": [stream], "views": views });
    assert_eq!(apply(&mut bank(), &file.to_string()).unwrap(), Vec::<String>::new());
}

#[test]
fn erasure_of_a_computed_key_blanks_its_inputs() {
    let mut registry = new_registry();
    let with_key = BANK
        .replace("{ account_id: payee }", "{ account_id: owner }")
        .replace("views:", "      - { name: owner, expression: \"int(payee / 10)\" }\nviews:");
    apply(&mut registry, &with_key).unwrap();
    let expected = [("account(owner)", vec![2]), ("account(payer)", vec![0, 4])];
    assert_eq!(describe(&registry.erasure_rules(find(&registry, "transfers"))), expected);
    assert!(!registry.has_unblanked_keys(find(&registry, "received")));

    for (old, new, count) in [("payee / 10", "payee / 100", 1), ("amount + fee", "amount - fee", 0)]
    {
        let mut next = registry.clone();
        apply(&mut next, &with_key.replace(old, new)).unwrap();
        assert_eq!(registry.list_corrected_keys(&next).len(), count, "{new}");
    }

    apply(&mut registry, &BANK.replace("name: received", "name: later")).unwrap();
    assert!(registry.has_unblanked_keys(find(&registry, "later")));
}
